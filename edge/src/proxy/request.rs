//! One request: checks it, finds its route, and forwards it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use http::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HOST, SET_COOKIE, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;

use super::Port;
use super::connection::Client;
use crate::body::{Download, Upload, text};
use crate::headers::{self, FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP};
use crate::limits::HEAD_BYTES_MAX;
use crate::metrics::{Kind, Open};
use crate::middleware::Visit;
use crate::path;
use crate::routes::{Backend, Route};
use crate::upstream::{Answer, Target, Unanswered};

const GRPC: &str = "application/grpc";
const EVENT_STREAM: &str = "text/event-stream";

/// Request on its way to a task.
struct Call {
    head: Parts,
    body: Incoming,
    visit: Visit,
    kind: Kind,
    /// Protocol to which the client wants to switch.
    upgrade: Option<HeaderValue>,
    wants_trailers: bool,
}

/// Returns the future that answers a request. The request counts as open from this call on.
pub fn answer(client: Arc<Client>, request: Request<Incoming>) -> impl Future<Output = Response<Download>> {
    let (open, has_two_lengths) = client.activity.begin(request.headers().contains_key(TRANSFER_ENCODING));
    async move {
        let (began, is_http1) = (Instant::now(), request.version() < Version::HTTP_2);
        let kind = Kind::new(request.method(), protocol(request.headers()));
        let invalid = |reason| (StatusCode::BAD_REQUEST, reason);
        let accepted = if has_two_lengths {
            Err(invalid("the request has both Content-Length and Transfer-Encoding\n"))
        } else if head_bytes(&request) > HEAD_BYTES_MAX {
            Err((StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "the headers of the request are too large\n"))
        } else {
            accept(&client, request, kind).map_err(invalid)
        };
        let must_close = accepted.is_err();
        let mut response = match accepted {
            Ok(call) => route(&client, call).await,
            Err((status, reason)) => text(status, reason),
        };
        let is_last = must_close || client.proxy.retired.is_cancelled();
        if is_last && is_http1 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        *response.version_mut() = Version::HTTP_11;
        client.proxy.metrics.of_port(client.port).count(response.status(), kind, began.elapsed());
        response.body_mut().open[0] = Some(open);
        response
    }
}

/// Returns the size of a request's path and headers. hyper's limit only applies to a head that is still incomplete.
fn head_bytes(request: &Request<Incoming>) -> usize {
    let headers: usize = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    headers + request.uri().path_and_query().map_or(0, |target| target.as_str().len())
}

fn starts_with(headers: &HeaderMap, name: HeaderName, start: &str) -> bool {
    headers.get(name).is_some_and(|value| value.as_bytes().starts_with(start.as_bytes()))
}

fn protocol(headers: &HeaderMap) -> &'static str {
    match () {
        () if headers::has_item(headers, UPGRADE, "websocket") => "websocket",
        () if starts_with(headers, CONTENT_TYPE, GRPC) => "grpc",
        () if starts_with(headers, ACCEPT, EVENT_STREAM) => "sse",
        () => "http",
    }
}

/// Checks a request, and gives it the headers that a task expects from a proxy. Returns the reason for a refusal.
fn accept(client: &Client, request: Request<Incoming>, kind: Kind) -> Result<Call, &'static str> {
    let (mut head, body) = request.into_parts();
    let target = head.uri.path_and_query().filter(|target| target.path().starts_with('/'));
    let target = target.filter(|_| head.method != Method::CONNECT).ok_or("the request has no path\n")?.clone();
    let (host_header, host) = host(&head).ok_or("the request needs one valid Host header\n")?;
    let headers = &mut head.headers;
    let mut encodings = headers::items(headers, TRANSFER_ENCODING);
    if encodings.next().is_some_and(|first| !first.eq_ignore_ascii_case("chunked")) || encodings.count() > 0 {
        return Err("the only allowed Transfer-Encoding is chunked\n");
    }
    // After a switch to HTTP/2, further requests would reach the task without passing the routes.
    let may_upgrade = headers::has_item(headers, CONNECTION, "upgrade") && !headers::has_item(headers, UPGRADE, "h2c");
    let upgrade = headers.get(UPGRADE).filter(|_| may_upgrade && head.version == Version::HTTP_11).cloned();
    let wants_trailers = headers::has_item(headers, TE, "trailers");
    headers::remove_hop_by_hop(headers);
    headers::join_cookies(headers);
    headers.insert(HOST, host_header.clone());
    let (address, is_secure) = set_forwarded(client, headers, host_header, &client.proxy.routes.load().trusted);
    (head.uri, head.version) = (target.clone().into(), Version::HTTP_11);
    Ok(Call { head, body, visit: Visit { client: address, is_secure, host, target }, kind, upgrade, wants_trailers })
}

/// Returns the request's host as the client wrote it, and its name in lower case.
fn host(head: &Parts) -> Option<(HeaderValue, String)> {
    let mut values = head.headers.get_all(HOST).iter();
    let header = match (head.uri.authority(), values.next(), values.next()) {
        (Some(authority), _, None) => authority.as_str().parse().ok()?,
        (None, Some(header), None) => header.clone(),
        _ => return None,
    };
    let authority = Authority::try_from(header.as_bytes()).ok()?;
    let port = authority.as_str().strip_prefix(authority.host())?;
    let is_valid = !authority.as_str().contains('@') && (port.is_empty() || authority.port_u16().is_some());
    is_valid.then(|| (header, authority.host().trim_end_matches('.').to_ascii_lowercase()))
}

/// Sets `X-Forwarded-*` and `X-Real-IP`. Returns the client's address and whether it uses HTTPS.
fn set_forwarded(
    client: &Client,
    headers: &mut HeaderMap,
    host: HeaderValue,
    trusted: &[IpNet],
) -> (std::net::IpAddr, bool) {
    let (mut address, mut is_secure) = (client.address, client.port == Port::Https);
    headers.reserve(5);
    if headers::is_in(trusted, address) {
        address = headers::client_behind(headers, address, trusted);
        is_secure |= headers.get(FORWARDED_PROTO).is_some_and(|scheme| scheme == "https");
        headers::join(headers, FORWARDED_FOR, b", ", Some(&client.header));
        headers.extend(address.to_string().parse().map(|address| (REAL_IP, address)));
    } else {
        headers::remove_forwarded(headers);
        headers.insert(FORWARDED_FOR, client.header.clone());
        headers.insert(REAL_IP, client.header.clone());
    }
    let (scheme, port) = if is_secure { ("https", "443") } else { ("http", "80") };
    let named_port = host.to_str().ok().and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
    headers.entry(FORWARDED_PORT).or_insert(named_port.map_or(HeaderValue::from_static(port), HeaderValue::from));
    headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
    headers.entry(FORWARDED_HOST).or_insert(host);
    (address, is_secure)
}

async fn route(client: &Client, call: Call) -> Response<Download> {
    let route = {
        let (routes, visit) = (client.proxy.routes.load(), &call.visit);
        let Some(path) = path::canonical(visit.target.path()) else {
            return text(StatusCode::BAD_REQUEST, "the path must not contain the segments . and ..\n");
        };
        if let Some(answer) = routes.answer(&visit.host, &path) {
            return text(StatusCode::OK, answer.clone());
        }
        match routes.find(&visit.host, &path, visit.is_secure) {
            Some(route) => Arc::clone(route),
            None if !visit.is_secure && routes.find(&visit.host, &path, true).is_some() => {
                return visit.redirect_to_https(true);
            }
            None => return text(StatusCode::NOT_FOUND, "no service has this domain and path\n"),
        }
    };
    follow(client, &route, call).await
}

async fn follow(client: &Client, route: &Route, mut call: Call) -> Response<Download> {
    let Some(steps) = &route.steps else {
        return text(StatusCode::SERVICE_UNAVAILABLE, "the settings of this domain are invalid\n");
    };
    let (mut passed, mut early) = (0, None);
    while let Some(step) = steps.get(passed).filter(|_| early.is_none()) {
        early = step.on_request(&mut call.head, &call.visit).await;
        passed += 1;
    }
    let Call { mut head, body, visit, kind, upgrade, wants_trailers } = call;
    let mut response = match (early, route.backend.as_ref().zip(route.spec.backend.as_ref())) {
        (Some(response), _) => response,
        (None, None) => Unanswered::NoTask.response(),
        (None, Some((backend, spec))) => {
            let headers = &mut head.headers;
            if spec.replaces_host {
                headers.remove(HOST);
            }
            if wants_trailers {
                headers.insert(TE, HeaderValue::from_static("trailers"));
            }
            if let Some(protocol) = upgrade {
                headers.extend([(CONNECTION, HeaderValue::from_static("upgrade")), (UPGRADE, protocol)]);
            }
            // Without this header, hyper would drop the body of a GET request that has no known length.
            if !body.is_end_stream() && body.size_hint().exact().is_none() {
                headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            }
            // A gRPC stream may be silent for any time.
            let timeout = (!starts_with(headers, CONTENT_TYPE, GRPC)).then_some(client.proxy.timeouts.body);
            let began = Instant::now();
            let response = forward(client, backend, spec.drain, Request::from_parts(head, Upload::new(body, timeout)));
            let response = response.await;
            backend.requests.count(response.status(), kind, began.elapsed());
            response
        }
    };
    steps[..passed].iter().rev().for_each(|step| step.on_response(response.headers_mut(), &visit));
    response
}

async fn forward(
    client: &Client,
    backend: &Backend,
    drain: Duration,
    mut request: Request<Upload>,
) -> Response<Download> {
    let open = backend.requests.open.open();
    let switching = request.extensions_mut().remove::<OnUpgrade>().filter(|_| request.headers().contains_key(UPGRADE));
    let wanted = backend.sticky.as_ref().and_then(|sticky| sticky.wanted(request.headers()));
    let Answer { mut response, lease } = match backend.upstream.send(request, wanted).await {
        Ok(answer) => answer,
        Err(problem) => return problem.response(),
    };
    let target = Arc::clone(&lease.target);
    if let Some(sticky) = backend.sticky.as_ref().filter(|_| wanted != Some(target.mark)) {
        sticky.cookie(target.mark).map(|cookie| response.headers_mut().append(SET_COOKIE, cookie));
    }
    // The upstream learns that its tasks drain for as long as something holds it, even after its route is gone.
    let end = |target: Arc<Target>| {
        let upstream = Arc::clone(&backend.upstream);
        target.drained(drain).map(|()| drop(upstream))
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let Some(of_client) = switching else { return Unanswered::Broken.response() };
        let all_open = [open, client.activity.begin(false).0, client.proxy.metrics.of_port(client.port).open.open()];
        client.proxy.clients.spawn(tunnel(of_client, hyper::upgrade::on(&mut response), end(target), all_open));
        return response.map(|_| Download::default());
    }
    headers::remove_hop_by_hop(response.headers_mut());
    let is_event_stream = starts_with(response.headers(), CONTENT_TYPE, EVENT_STREAM);
    let mut response = response.map(|body| Download::new(body, lease));
    response.body_mut().end = is_event_stream.then(|| end(target).boxed());
    response.body_mut().open[1] = Some(open);
    response
}

/// Copies bytes in both directions after a switch of protocols, until one side closes or `end` completes.
async fn tunnel(client: OnUpgrade, task: OnUpgrade, end: impl Future<Output = ()>, _open: [Open; 3]) {
    let Ok((client, task)) = tokio::try_join!(client, task) else { return };
    let (mut client, mut task) = (TokioIo::new(client), TokioIo::new(task));
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut client, &mut task) => {}
        () = end => {}
    }
}
