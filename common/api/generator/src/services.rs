//! Generates a client and a server for each service, with the same names as tonic's generator. Their methods only call
//! `common/api/src/grpc/`, where tonic's generator would repeat the whole path of a call for each method.

use std::collections::BTreeSet;

use prost_build::{Comments, Method, Service, ServiceGenerator};

#[derive(Default)]
pub struct Generator {
    /// The requests and replies of all methods.
    messages: BTreeSet<String>,
    /// The requests that managers may hash, to recognise a repeated call.
    requests: BTreeSet<String>,
}

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, code: &mut String) {
        let types = service.methods.iter().flat_map(|method| [&method.input_type, &method.output_type]);
        self.messages.extend(types.cloned());
        if service.name == "ControlApi" {
            self.requests.extend(service.methods.iter().map(|method| method.input_type.clone()));
        }
        code.push_str(&client(&service));
        code.push_str(&server(&service));
    }

    fn finalize_package(&mut self, _: &str, code: &mut String) {
        code.extend(self.messages.iter().map(|message| format!("crate::grpc::coded!({message});")));
        code.extend(self.requests.iter().map(|message| format!("crate::encoded::encoded!({message});")));
    }
}

fn client(service: &Service) -> String {
    let (name, module, docs) = (&service.name, snake_case(&service.name), docs(&service.comments));
    let methods: String = service.methods.iter().map(|method| client_method(service, method)).collect();
    format!(
        "pub mod {module}_client {{
            use crate::grpc::{{Caller, Reply, RetryRule}};
            use tonic::transport::Channel;
            {docs}
            #[derive(Clone)]
            pub struct {name}Client<C = Channel>(Caller<C>);
            impl {name}Client {{
                pub fn new(channel: Channel) -> Self {{ Self(Caller::new(channel)) }}
                /// Limits the size of each reply. The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0.max_decoding_message_size(bytes))
                }}
                /// Limits the size of each request. The default is no limit.
                #[must_use]
                pub fn max_encoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0.max_encoding_message_size(bytes))
                }}
                /// Retries failed calls by this rule, except those that send a stream.
                #[must_use]
                pub fn retrying(self, rule: RetryRule) -> Self {{ Self(self.0.retrying(rule)) }}
                /// Adds metadata to every call. It replaces earlier values of the same keys.
                #[must_use]
                pub fn with_metadata(self, metadata: tonic::metadata::MetadataMap) -> Self {{
                    Self(self.0.with_metadata(metadata))
                }}
                {methods}
            }}
        }}"
    )
}

/// The inner function of a method is not generic, so only the crate `api` compiles it.
fn client_method(service: &Service, method: &Method) -> String {
    let Method { name, input_type: input, output_type: output, .. } = method;
    let (docs, path, kind) = (docs(&method.comments), path(service, method), kind(method));
    let reply = streaming_if(method.server_streaming, output);
    let (bound, message, request) = match method.client_streaming {
        true => (
            format!("IntoStreamingRequest<Message = super::{input}>"),
            format!("crate::grpc::Messages<super::{input}>"),
            "request.into_streaming_request().map(|stream| Box::pin(stream) as _)",
        ),
        false => (format!("IntoRequest<super::{input}>"), format!("super::{input}"), "request.into_request()"),
    };
    format!(
        "{docs}
        pub fn {name}(&mut self, request: impl tonic::{bound}) -> Reply<'static, {reply}> {{
            fn call(caller: &Caller<Channel>, request: tonic::Request<{message}>) -> Reply<'static, {reply}> {{
                caller.{kind}({path:?}, request)
            }}
            call(&self.0, {request})
        }}"
    )
}

fn server(service: &Service) -> String {
    let (name, module, docs) = (&service.name, snake_case(&service.name), docs(&service.comments));
    let full_name = format!("{}.{}", service.package, service.proto_name);
    let methods: String = service.methods.iter().map(trait_method).collect();
    let arm = |method: &Method| {
        let (path, kind, name) = (path(service, method), kind(method), &method.name);
        format!("{path:?} => call.{kind}(|service, request| service.{name}(request)),")
    };
    let arms: String = service.methods.iter().map(arm).collect();
    format!(
        "pub mod {module}_server {{
            use crate::grpc::{{Limits, Reply, Responder}};
            use std::sync::Arc;
            use std::task::{{Context, Poll}};
            use tonic::body::Body;
            {docs}
            pub trait {name}: Send + Sync + 'static {{ {methods} }}
            /// Serves an implementation of [`{name}`].
            pub struct {name}Server<T> {{ service: Arc<T>, limits: Limits }}
            impl<T> {name}Server<T> {{
                pub fn new(service: T) -> Self {{ Self {{ service: Arc::new(service), limits: Limits::default() }} }}
                /// Limits the size of each request. The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {{
                    self.limits.decoding = Some(bytes);
                    self
                }}
                /// Limits the size of each reply. The default is no limit.
                #[must_use]
                pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {{
                    self.limits.encoding = Some(bytes);
                    self
                }}
            }}
            impl<T> Clone for {name}Server<T> {{
                fn clone(&self) -> Self {{ Self {{ service: Arc::clone(&self.service), limits: self.limits }} }}
            }}
            impl<T> tonic::server::NamedService for {name}Server<T> {{ const NAME: &'static str = {full_name:?}; }}
            impl<T: {name}> tower::Service<http::Request<Body>> for {name}Server<T> {{
                type Response = http::Response<Body>;
                type Error = std::convert::Infallible;
                type Future = tonic::codegen::BoxFuture<Self::Response, Self::Error>;
                fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {{ Poll::Ready(Ok(())) }}
                fn call(&mut self, request: http::Request<Body>) -> Self::Future {{
                    let call = Responder {{ service: Arc::clone(&self.service), limits: self.limits, request }};
                    match call.request.uri().path() {{ {arms} _ => call.unknown() }}
                }}
            }}
        }}"
    )
}

/// The method returns a boxed future. With `async_trait`, the compiler would prove `Send` again for each method.
fn trait_method(method: &Method) -> String {
    let Method { name, proto_name, output_type: output, .. } = method;
    let (docs, request) = (docs(&method.comments), streaming_if(method.client_streaming, &method.input_type));
    let (stream, reply) = match method.server_streaming {
        true => (
            format!(
                "type {proto_name}Stream:
                    tokio_stream::Stream<Item = Result<super::{output}, tonic::Status>> + Send + 'static;"
            ),
            format!("Self::{proto_name}Stream"),
        ),
        false => (String::new(), format!("super::{output}")),
    };
    format!(
        "{stream}
        {docs}
        fn {name}(&self, request: tonic::Request<{request}>) -> Reply<'_, {reply}>;"
    )
}

/// Returns the name of the function that makes or handles this kind of call.
fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (false, true) => "server_streaming",
        (true, false) => "client_streaming",
        (true, true) => "streaming",
    }
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

fn streaming_if(is_stream: bool, message: &str) -> String {
    if is_stream { format!("tonic::Streaming<super::{message}>") } else { format!("super::{message}") }
}

fn docs(comments: &Comments) -> String {
    let mut docs = String::new();
    comments.append_with_indent(0, &mut docs);
    docs
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
