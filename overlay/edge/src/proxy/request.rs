//! One request: checks it, finds its route, and forwards it.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use http::header::{
    ACCEPT, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, PROXY_AUTHORIZATION, SET_COOKIE, TE,
    TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use rswarm_types::edge::path;
use rswarm_types::edge::table::{self, Scheme};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::connection::Client;
use super::record::Record;
use super::{Port, lan};
use crate::body::{Download, Received, Source, Upload, failure, text};
use crate::counts::{is_error, is_grpc_error};
use crate::headers::{self, FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP};
use crate::limits::{CONNECTION_BYTES, HEAD_BYTES_MAX, LARGE_PART_BYTES, UPLOAD_WINDOW_BYTES};
use crate::memory::Charge;
use crate::metrics::{Kind, Open};
use crate::middleware::{Visit, compress};
use crate::routes::{Arrival, Backend, Found, Route};
use crate::upstream::sticky::Affinity;
use crate::upstream::{Answer, Owner, Target, Unanswered};

const GRPC: &str = "application/grpc";
const EVENT_STREAM: &str = "text/event-stream";

/// Request on its way to a task.
struct Call {
    head: Parts,
    body: Received,
    visit: Visit,
    kind: Kind,
    /// Number of the request on its connection.
    number: u64,
    /// The client's version of HTTP.
    version: Version,
    /// Protocol to which the client wants to switch.
    upgrade: Option<HeaderValue>,
    wants_trailers: bool,
}

/// Returns the future that answers a request. The request counts as open from this call on.
pub fn answer(client: Arc<Client>, request: Request<Incoming>) -> impl Future<Output = Response<Download>> {
    let (open, number) = client.activity.begin();
    let mut request = request.map(Received::new);
    if request.version() == Version::HTTP_2 {
        request.body_mut().discard_rest(&client.proxy.clients, client.proxy.timeouts.unread);
    }
    async move {
        let (began, version) = (Instant::now(), request.version());
        let is_head = request.method() == Method::HEAD;
        let kind = Kind::new(request.method(), protocol(request.headers()));
        let mut record = Record {
            log: Some(&client.proxy.log),
            began,
            client: client.address,
            method: request.method().clone(),
            version,
            is_secure: client.port == Port::Https,
            host: None,
            uri: request.uri().clone(),
            route: None,
        };
        let accepted = admit(&client, &request, number).and_then(|charge| {
            Ok((accept(&client, request, kind, number).map_err(|reason| (StatusCode::BAD_REQUEST, reason))?, charge))
        });
        let must_close = accepted.is_err();
        let mut response = match accepted {
            Ok((call, charge)) => route(&client, call, charge, &mut record).await,
            Err((status, reason)) => text(status, reason),
        };
        let is_last = must_close || client.proxy.retired.is_cancelled();
        if is_last && version < Version::HTTP_2 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        *response.version_mut() = Version::HTTP_11;
        let duration = began.elapsed();
        client.proxy.metrics.of_port(client.port).count(response.status(), kind, duration);
        record.finish(&response, duration);
        // An answer to HEAD has no body, but hyper removes it only in HTTP/1.
        if is_head && version == Version::HTTP_2 {
            response.body_mut().drop_text();
        }
        response.body_mut().open[0] = Some(open);
        if version == Version::HTTP_11 {
            client.activity.interim.finish(number).await;
        }
        response
    }
}

/// Checks the sizes of a request, and charges its memory.
fn admit(client: &Client, request: &Request<Received>, number: u64) -> Result<Charge, (StatusCode, &'static str)> {
    if client.activity.has_two_lengths(number) {
        return Err((StatusCode::BAD_REQUEST, "the request has both Content-Length and Transfer-Encoding\n"));
    }
    let head_bytes = head_bytes(request);
    if head_bytes > HEAD_BYTES_MAX {
        return Err((StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "the headers of the request are too large\n"));
    }
    let charge =
        |bytes| client.account.charge(bytes).ok_or((StatusCode::TOO_MANY_REQUESTS, "too many open requests\n"));
    let is_small = |body: &Received| {
        body.is_end_stream() || body.size_hint().exact().is_some_and(|bytes| bytes <= LARGE_PART_BYTES as u64)
    };
    if request.version() == Version::HTTP_2 && !is_small(request.body()) && client.upload_window.get().is_none() {
        // If another request has charged the window meanwhile, this charge ends at once.
        drop(client.upload_window.set(charge(UPLOAD_WINDOW_BYTES)?));
    }
    charge(CONNECTION_BYTES + 2 * head_bytes)
}

/// Returns the size of a request's path and headers. hyper's limit only applies to a head that is still incomplete.
fn head_bytes(request: &Request<Received>) -> usize {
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
fn accept(client: &Client, request: Request<Received>, kind: Kind, number: u64) -> Result<Call, &'static str> {
    let (mut head, body) = request.into_parts();
    let target = head.uri.path_and_query().filter(|target| target.path().starts_with('/'));
    let target = target.filter(|_| head.method != Method::CONNECT).ok_or("the request has no path\n")?.clone();
    let (authority, host) = host(&head).ok_or("the request needs one valid Host header\n")?;
    let (version, headers) = (head.version, &mut head.headers);
    if !headers::is_only_chunked(headers) {
        return Err("the only allowed Transfer-Encoding is chunked\n");
    }
    // After a switch to HTTP/2, further requests would reach the task without passing the routes.
    let may_upgrade = headers::has_item(headers, CONNECTION, "upgrade") && !headers::has_item(headers, UPGRADE, "h2c");
    let upgrade = headers.get(UPGRADE).filter(|_| may_upgrade && version == Version::HTTP_11).cloned();
    let wants_trailers = headers::has_item(headers, TE, "trailers");
    if headers::logs_in_connection(headers) {
        client.logged_in_task.get_or_init(AtomicU64::default);
    }
    let proxy_login = headers.get(PROXY_AUTHORIZATION).cloned();
    let (address, is_secure) = set_forwarded(client, headers, authority.clone(), &client.proxy.routes.load().trusted);
    headers::join_cookies(headers);
    headers.insert(HOST, authority.clone());
    (head.uri, head.version) = (target.clone().into(), Version::HTTP_11);
    let owner = client.logged_in_task.get().map(|_| Owner { connection: client.number, client: address });
    let visit = Visit { client: address, is_secure, host, authority, target, owner, proxy_login, cookies: Vec::new() };
    Ok(Call { head, body, visit, kind, number, version, upgrade, wants_trailers })
}

/// Returns the request's host as the client wrote it, and its name in lower case.
fn host(head: &Parts) -> Option<(HeaderValue, HeaderValue)> {
    let mut values = head.headers.get_all(HOST).iter();
    let header: HeaderValue = match (head.uri.authority(), values.next(), values.next()) {
        (Some(authority), _, None) => authority.as_str().parse().ok()?,
        (None, Some(header), None) => header.clone(),
        _ => return None,
    };
    // Most requests have just the name, which then needs no copy.
    let is_plain = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
    if header.as_bytes().iter().all(is_plain) && header.as_bytes().last().is_some_and(|last| *last != b'.') {
        return Some((header.clone(), header));
    }
    let authority = Authority::try_from(header.as_bytes()).ok()?;
    let port = authority.as_str().strip_prefix(authority.host())?;
    let is_valid = !authority.as_str().contains('@') && (port.is_empty() || authority.port_u16().is_some());
    let name = HeaderValue::try_from(authority.host().trim_end_matches('.').to_ascii_lowercase()).ok()?;
    is_valid.then_some((header, name))
}

/// Replaces the headers of the client's connection with `X-Forwarded-*` and `X-Real-IP`. Returns the client's address
/// and whether it uses HTTPS.
fn set_forwarded(client: &Client, headers: &mut HeaderMap, host: HeaderValue, trusted: &[IpNet]) -> (IpAddr, bool) {
    let (mut address, mut is_secure) = (client.address, client.port == Port::Https);
    let (mut chain, mut real_ip) = (client.header.clone(), client.header.clone());
    if headers::is_in(trusted, address) {
        // Read the forwarding headers first, because a visitor could have them removed by naming them in `Connection`.
        address = headers::client_behind(headers, address, trusted);
        is_secure |=
            headers::items(headers, FORWARDED_PROTO).next_back().is_some_and(|s| s.eq_ignore_ascii_case("https"));
        headers::join(headers, FORWARDED_FOR, b", ", Some(&client.header));
        chain = headers.remove(FORWARDED_FOR).unwrap_or(chain);
        real_ip = HeaderValue::try_from(address.to_string()).unwrap_or(real_ip);
        headers::remove_own(headers);
    } else {
        headers::remove_forwarded(headers);
    }
    headers::remove_hop_by_hop(headers);
    let (scheme, port) = if is_secure { ("https", "443") } else { ("http", "80") };
    let named_port = host.to_str().ok().and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
    headers.reserve(5);
    headers.insert(FORWARDED_FOR, chain);
    headers.insert(REAL_IP, real_ip);
    headers.insert(FORWARDED_PORT, named_port.map_or(HeaderValue::from_static(port), HeaderValue::from));
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(scheme));
    headers.insert(FORWARDED_HOST, host);
    (address, is_secure)
}

async fn route(client: &Client, call: Call, charge: Charge, record: &mut Record<'_>) -> Response<Download> {
    let (route, guards) = {
        let (routes, visit) = (client.proxy.routes.load(), &call.visit);
        (record.client, record.is_secure, record.host) = (visit.client, visit.is_secure, Some(visit.host.clone()));
        let (host, written) = (visit.host(), visit.target.path());
        let Some(path) = path::canonical(written) else {
            return text(StatusCode::BAD_REQUEST, "the path must not contain the segments . and ..\n");
        };
        if let Some(answer) = routes.answer(host, &path) {
            return text(StatusCode::OK, answer.clone());
        }
        let arrival = match client.port {
            Port::Https => Arrival::Secure,
            Port::Http if visit.is_secure => Arrival::Offloaded,
            Port::Http => Arrival::Plain,
        };
        match routes.find(host, &path, written, arrival) {
            Found::Route(route, guards) => (Arc::clone(route), guards),
            Found::ToHttps => return visit.redirect_to_https(true),
            Found::Nothing => return text(StatusCode::NOT_FOUND, "no service has this domain and path\n"),
        }
    };
    follow(client, record.route.insert(route), &guards, call, charge).await
}

/// Passes the checks of `guards` and the steps of the route, and forwards the request.
async fn follow(
    client: &Client,
    route: &Route,
    guards: &[Arc<Route>],
    mut call: Call,
    charge: Charge,
) -> Response<Download> {
    let all = || guards.iter().map(AsRef::as_ref).chain([route]);
    if let Some(refused) = all().find(|route| route.is_refused()) {
        let cause = format!("route {} is refused; see: rswarm edge ls", refused.spec.name);
        return failure(StatusCode::SERVICE_UNAVAILABLE, "the settings of this domain are invalid\n", cause);
    }
    if all().any(|route| lan::refuses(&route.spec, call.visit.host(), call.visit.client, client.contacted)) {
        return text(StatusCode::FORBIDDEN, lan::REFUSAL);
    }
    if !guards.is_empty()
        && let Some(refusal) = pass_guards(route, guards, &mut call).boxed().await
    {
        return refusal;
    }
    let (steps, body_bytes_max) = (route.steps.as_deref().unwrap_or_default(), route.body_bytes_max);
    let (mut passed, mut early) = (0, None);
    while let Some(step) = steps.get(passed).filter(|_| early.is_none()) {
        early = step.on_request(&mut call.head, &mut call.visit).await;
        passed += 1;
    }
    let compression = route.compression.as_ref().map(|settings| (settings, compress::is_accepted(&call.head)));
    let Call { mut head, body, mut visit, kind, number, version, upgrade, wants_trailers } = call;
    let mut response = match (early, route.backend.as_ref().zip(route.spec.backend.as_ref())) {
        (Some(response), _) => response,
        (None, None) => Unanswered::NoTask.response(),
        (None, _) if body.size_hint().lower() > body_bytes_max => {
            Unanswered::Upload(StatusCode::PAYLOAD_TOO_LARGE).response()
        }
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
            let (mut request, signals) = with_body(client, head, body, version, spec, body_bytes_max);
            if version == Version::HTTP_11 && spec.scheme != Scheme::H2c {
                pass_interim_responses(client, &mut request, number, signals.wanted.clone());
            }
            let began = Instant::now();
            let response = signals.correct(forward(client, backend, spec.drain, request, visit.owner).await);
            let duration = began.elapsed();
            backend.requests.count(response.status(), kind, duration);
            backend.upstream.answers.count(response.status(), duration);
            response
        }
    };
    response.body_mut().hold(charge);
    for cookie in visit.cookies.drain(..) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    steps[..passed].iter().rev().for_each(|step| step.on_response(response.headers_mut(), &visit));
    if let Some((settings, is_accepted)) = compression {
        compress::apply(settings, is_accepted, &mut response);
    }
    response
}

/// Returns a response unless the request passes the checks of routes that protect another spelling of its path.
async fn pass_guards(route: &Route, guards: &[Arc<Route>], call: &mut Call) -> Option<Response<Download>> {
    // A check that runs twice could fail the second time, because the first one has removed the password.
    let mut known: Vec<&table::Middleware> = route.spec.middlewares.iter().collect();
    for guard in guards {
        for (middleware, step) in guard.spec.middlewares.iter().zip(guard.steps.as_deref().unwrap_or_default()) {
            let is_check = middleware.protects() || matches!(middleware, table::Middleware::RateLimit { .. });
            // A password must not be asked for without TLS.
            let redirects = matches!(middleware, table::Middleware::RedirectToHttps { .. });
            if redirects || is_check && !known.contains(&middleware) {
                known.push(middleware);
                if let Some(refusal) = step.on_request(&mut call.head, &mut call.visit).await {
                    return Some(refusal);
                }
            }
        }
    }
    None
}

/// Events of a request's body while the edge sends it to the task.
#[derive(Default)]
struct Signals {
    /// Set if the client waits for `100 Continue`. Cancelled when it gets that.
    wanted: Option<CancellationToken>,
    /// Set if the body has a limit. Cancelled when the body exceeds it.
    exceeded: Option<CancellationToken>,
}

impl Signals {
    fn correct(self, mut response: Response<Download>) -> Response<Download> {
        if self.exceeded.is_some_and(|exceeded| exceeded.is_cancelled()) {
            return Unanswered::Upload(StatusCode::PAYLOAD_TOO_LARGE).response();
        }
        // The client may or may not send its body now, so no other request can follow (RFC 9110 §10.1.1).
        if self.wanted.is_some_and(|wanted| !wanted.is_cancelled()) && !response.status().is_informational() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

/// Returns the request for the task. `version` is the client's.
fn with_body(
    client: &Client,
    mut head: Parts,
    body: Received,
    version: Version,
    backend: &table::Backend,
    bytes_max: u64,
) -> (Request<Upload>, Signals) {
    let (timeouts, mut signals) = (client.proxy.timeouts, Signals::default());
    if body.is_end_stream() {
        // Some servers answer 411 without it (RFC 9110 §8.6).
        if [Method::POST, Method::PUT, Method::PATCH].contains(&head.method) {
            head.headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        return (Request::from_parts(head, Upload::default()), signals);
    }
    // Without this header, hyper would drop the body of a GET request that has no known length.
    if body.size_hint().exact().is_none() {
        head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    // A gRPC stream may be silent for any time. It needs HTTP/2 on both sides.
    let is_grpc =
        version == Version::HTTP_2 && backend.scheme != Scheme::Http && starts_with(&head.headers, CONTENT_TYPE, GRPC);
    let mut source = Source::new(body, client.account.empty_charge(), (!is_grpc).then_some(timeouts.body));
    if bytes_max < u64::MAX {
        source.limit = Some((bytes_max, signals.exceeded.insert(CancellationToken::new()).clone()));
    }
    if version == Version::HTTP_11
        && backend.scheme != Scheme::H2c
        && headers::has_item(&head.headers, EXPECT, "100-continue")
    {
        let wanted = signals.wanted.insert(CancellationToken::new()).clone();
        let gate = async move {
            // Many servers never answer the question, and just wait for the body.
            let _ = timeout(timeouts.proceed, wanted.cancelled()).await;
            wanted.cancel();
        };
        source.gate = Some(gate.boxed());
    }
    (Request::from_parts(head, source.into()), signals)
}

fn pass_interim_responses(
    client: &Client,
    request: &mut Request<Upload>,
    number: u64,
    wanted: Option<CancellationToken>,
) {
    let activity = Arc::clone(&client.activity);
    hyper::ext::on_informational(request, move |response| match response.status() {
        StatusCode::CONTINUE => wanted.iter().for_each(CancellationToken::cancel),
        status => activity.interim.add(number, status, response.headers()),
    });
}

async fn forward(
    client: &Client,
    backend: &Backend,
    drain: Duration,
    mut request: Request<Upload>,
    owner: Option<Owner>,
) -> Response<Download> {
    let open = backend.requests.open.open();
    let switching = request.extensions_mut().remove::<OnUpgrade>().filter(|_| request.headers().contains_key(UPGRADE));
    let of_cookie = backend.sticky.as_ref().and_then(|sticky| sticky.wanted(request.headers()));
    let logged_in = client.logged_in_task.get();
    let of_login = logged_in.map(|mark| mark.load(Relaxed)).filter(|mark| *mark != 0);
    let wanted = of_cookie.or(of_login.map(|mark| Affinity { mark, canary_version: 0 }));
    let Answer { mut response, lease } = match backend.upstream.send(request, wanted, owner).await {
        Ok(answer) => answer,
        Err(problem) => return problem.response(),
    };
    let target = Arc::clone(&lease.target);
    logged_in.inspect(|mark| mark.store(target.mark, Relaxed));
    if let Some(sticky) = backend.sticky.as_ref().filter(|_| of_cookie != Some(target.affinity())) {
        sticky.cookie(target.affinity()).map(|cookie| response.headers_mut().append(SET_COOKIE, cookie));
    }
    // The upstream learns that its tasks drain for as long as something holds it, even after its route is gone.
    let end = |target: Arc<Target>| {
        let upstream = Arc::clone(&backend.upstream);
        target.drained(drain).map(|()| drop(upstream))
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let Some(of_client) = switching else {
            return Unanswered::Broken("the task switched protocols without being asked".into()).response();
        };
        let Some(charge) = client.account.charge(CONNECTION_BYTES) else {
            return Unanswered::Upload(StatusCode::TOO_MANY_REQUESTS).response();
        };
        let of_port = client.proxy.metrics.of_port(client.port).open.open();
        let all_open = [open, target.counters.open.open(), client.activity.switch(), of_port];
        let (of_task, linger) = (hyper::upgrade::on(&mut response), client.proxy.timeouts.body);
        client.proxy.clients.spawn(tunnel(of_client, of_task, end(target), linger, (all_open, charge)));
        return response.map(|_| Download::default());
    }
    headers::remove_hop_by_hop(response.headers_mut());
    let is_event_stream = starts_with(response.headers(), CONTENT_TYPE, EVENT_STREAM);
    let mut response = response.map(|body| Download::new(body, lease));
    match is_error(response.status()) {
        true => {}
        false if is_grpc_error(response.headers()) => backend.upstream.count_error(&target),
        false => response.body_mut().upstream = Some(Arc::clone(&backend.upstream)),
    }
    response.body_mut().end = is_event_stream.then(|| end(target).boxed());
    response.body_mut().open[1] = Some(open);
    response
}

/// Copies bytes in both directions after a switch of protocols, until both sides have closed or `end` completes. After
/// the task has closed its side, the client has `linger` to do the same.
async fn tunnel(
    client: OnUpgrade,
    task: OnUpgrade,
    end: impl Future<Output = ()>,
    linger: Duration,
    _held: ([Open; 4], Charge),
) {
    let Ok((client, task)) = tokio::try_join!(client, task) else { return };
    let (from_client, to_client) = tokio::io::split(TokioIo::new(client));
    let (from_task, to_task) = tokio::io::split(TokioIo::new(task));
    let copying = async {
        let (mut up, mut down) = (pin!(copy(from_client, to_task)), pin!(copy(from_task, to_client)));
        // Cancel safe: both futures are kept.
        tokio::select! {
            ended = &mut up => if ended.is_ok() { drop(down.await) },
            ended = &mut down => if ended.is_ok() { drop(timeout(linger, up).await) },
        }
    };
    tokio::select! {
        () = copying => {}
        () = end => {}
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> std::io::Result<()> {
    tokio::io::copy(&mut from, &mut to).await?;
    to.shutdown().await
}
