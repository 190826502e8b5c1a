use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::UnixStream;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, Request, Response, Status};

use super::*;
use crate::identity::Peer;
use crate::pb::ca_client::CaClient;
use crate::pb::ca_server::{Ca, CaServer};
use crate::pb::{self, GetRootCaReply, GetRootCaRequest, IssueCertificateReply, IssueCertificateRequest};

const REQUEST_BYTES_MAX: usize = 100;

/// Fails twice, and then replies with the metadata `id` of all attempts.
#[derive(Default)]
struct Flaky(Mutex<Vec<String>>);

impl Ca for Flaky {
    fn get_root_ca(&self, request: Request<GetRootCaRequest>) -> Reply<'_, GetRootCaReply> {
        Box::pin(async move {
            let mut ids = self.0.lock().unwrap();
            ids.push(request.metadata().get("id").map_or("none", |id| id.to_str().unwrap()).to_owned());
            match ids.len() {
                1 | 2 => Err(Status::unavailable(format!("attempt {}", ids.len()))),
                _ => Ok(Response::new(GetRootCaReply { certificate: ids.join(" "), source: Default::default() })),
            }
        })
    }

    fn issue_certificate(&self, request: Request<IssueCertificateRequest>) -> Reply<'_, IssueCertificateReply> {
        Box::pin(async move {
            assert!(matches!(Peer::of(&request)?, Peer::Local));
            Ok(Response::new(IssueCertificateReply { chain: request.into_inner().token, ..Default::default() }))
        })
    }

    fn enter_site(&self, _: tonic::Request<pb::EnterSiteRequest>) -> Reply<'_, pb::EnterSiteReply> {
        Box::pin(async move { Err(Status::unimplemented("no sites")) })
    }

    fn certificate_status(&self, _: Request<pb::CertificateStatusRequest>) -> Reply<'_, IssueCertificateReply> {
        Box::pin(async move { Err(Status::not_found("no such node")) })
    }
}

/// Runs a test with a connection to a new server.
async fn with_server(test: impl AsyncFnOnce(Channel)) {
    let (near, far) = UnixStream::pair().unwrap();
    let incoming = tokio_stream::once(Ok(Box::new(far) as Box<dyn Accepted>)).chain(tokio_stream::pending());
    let routes = Routes::new(CaServer::new(Flaky::default()).max_decoding_message_size(REQUEST_BYTES_MAX));
    let near = Mutex::new(Some(near));
    let open = move || -> Opening {
        let near = near.lock().unwrap().take().unwrap();
        Box::pin(async move { Ok(Box::new(near) as Box<dyn Duplex>) })
    };
    tokio::select! {
        ended = serve(Server::builder(), routes, Box::pin(incoming), CancellationToken::new()) => panic!("{ended:?}"),
        () = test(channel(&Endpoint::from_static("http://test"), Box::new(open))) => {}
    }
}

#[tokio::test]
async fn a_retry_sends_the_same_metadata() {
    with_server(async |channel| {
        let mut request = Request::new(GetRootCaRequest {});
        request.metadata_mut().insert("id", "7".parse().unwrap());
        let mut client = CaClient::new(channel).retrying(Arc::new(|_| Some(Duration::ZERO)));
        assert_eq!(client.get_root_ca(request).await.unwrap().get_ref().certificate, "7 7 7");
    })
    .await;
}

#[tokio::test]
async fn the_metadata_of_a_client_stays_when_more_is_added_and_replaces_that_of_a_call() {
    with_server(async |channel| {
        let one = |key: &'static str, value: &str| {
            let mut metadata = tonic::metadata::MetadataMap::new();
            metadata.insert(key, value.parse().unwrap());
            metadata
        };
        let request = Request::from_parts(one("id", "7"), http::Extensions::new(), GetRootCaRequest {});
        let client = CaClient::new(channel).with_metadata(one("id", "8")).with_metadata(one("other", "9"));
        let mut client = client.retrying(Arc::new(|_| Some(Duration::ZERO)));
        assert_eq!(client.get_root_ca(request).await.unwrap().get_ref().certificate, "8 8 8");
    })
    .await;
}

#[tokio::test]
async fn a_call_returns_the_error_that_its_rule_does_not_retry() {
    with_server(async |channel| {
        let rule: RetryRule = Arc::new(|status| (status.message() == "attempt 1").then_some(Duration::ZERO));
        let status = CaClient::new(channel).retrying(rule).get_root_ca(GetRootCaRequest {}).await.unwrap_err();
        assert_eq!(status.message(), "attempt 2");
    })
    .await;
}

#[tokio::test]
async fn a_server_knows_its_client_and_refuses_large_requests() {
    with_server(async |channel| {
        let mut client = CaClient::new(channel);
        let request = |token| IssueCertificateRequest { token, ..Default::default() };
        assert_eq!(client.issue_certificate(request("small".into())).await.unwrap().get_ref().chain, "small");
        let status = client.issue_certificate(request("x".repeat(REQUEST_BYTES_MAX))).await.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange);
    })
    .await;
}

#[tokio::test]
async fn a_method_of_a_newer_version_is_unimplemented() {
    with_server(async |channel| {
        let request = Request::new(GetRootCaRequest {});
        let reply: Reply<'_, GetRootCaReply> = Caller::new(channel).unary("/rswarm.v1.Ca/Newer", request);
        assert_eq!(reply.await.unwrap_err().code(), Code::Unimplemented);
    })
    .await;
}
