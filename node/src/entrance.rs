//! Decides who a call on the daemon's sockets comes from, and writes that into its metadata.
//!
//! Everything behind the entrance trusts this metadata. Only the daemon's own process, which serves Docker's API, may
//! name an author itself.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Weak;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::HeaderValue;
use http::{Extensions, HeaderMap, HeaderName};
use http_body_util::BodyExt as _;
use nix::unistd::{Uid, User};
use rswarm_api::caller::{
    ADDRESS_KEY, AUTHOR_KEY, CLIENT_KEY, LIMIT_KEY, NEEDS_TOKEN, READ_ONLY, TOKEN_KEY, UID_PREFIX, certificate_author,
};
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::server::NamedService;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo, UdsConnectInfo};
use tower::{Service, ServiceExt as _};

/// Calls that need no token, because they lead to one or have a signature.
pub const SIGN_IN_CALLS: [&str; 3] =
    ["/rswarm.v1.ControlApi/GetSignInOptions", "/rswarm.v1.ControlApi/SignIn", "/rswarm.v1.ControlApi/SendWebhook"];
/// Maximum number of calls and streams that one token has open at one service of a socket. A deploy watches each
/// of its services.
const OPEN_CALLS_MAX: usize = 3_000;
const CLIENTS: [&str; 3] = ["rswarm", "docker", "dashboard"];
/// Maximum time to look up a user's name, which may need a directory server. The user's number is used after that.
const LOOKUP_MAX: Duration = Duration::from_secs(1);
/// Time for which a user's name is remembered. It is short, because a new user may get the number of a removed one.
const NAME_LIFETIME: Duration = Duration::from_secs(10);

/// One of the daemon's two sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Socket {
    /// Callers without a token have all rights.
    First,
    /// Callers without a token have no rights.
    Team,
}

/// The other end of a connection, as the kernel or TLS reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Origin {
    /// The daemon's own process.
    Own,
    /// Another process, with its user's number if that is known.
    Unix(Option<u32>),
    /// A client on the TLS port of Docker's API.
    Remote { author: String, address: Option<IpAddr> },
}

impl Origin {
    fn of(extensions: &Extensions) -> Self {
        if let Some(tls) = extensions.get::<TlsConnectInfo<TcpConnectInfo>>() {
            let chain = tls.peer_certs().unwrap_or_default();
            let author = certificate_author(chain.first().map_or(&[][..], |leaf| &leaf[..]));
            return Self::Remote { author, address: tls.get_ref().remote_addr().map(|from| from.ip().to_canonical()) };
        }
        match extensions.get::<UdsConnectInfo>().and_then(|unix| unix.peer_cred) {
            Some(peer) if peer.pid().and_then(|pid| u32::try_from(pid).ok()) == Some(std::process::id()) => Self::Own,
            peer => Self::Unix(peer.map(|peer| peer.uid())),
        }
    }
}

/// Removes what the caller may not claim from the metadata, and sets the limit. Returns the author of a call without a
/// limit, if it is known.
fn check(socket: Socket, origin: Origin, path: &str, metadata: &mut MetadataMap) -> Result<Option<String>, Status> {
    let claimed = metadata.remove_bin(AUTHOR_KEY).and_then(|value| value.to_bytes().ok());
    let limit = metadata.remove(LIMIT_KEY);
    if metadata.get(CLIENT_KEY).is_some_and(|client| CLIENTS.iter().all(|known| client != known)) {
        metadata.remove(CLIENT_KEY);
    }
    let has_token = metadata.contains_key(TOKEN_KEY);
    let is_read_only = origin == Origin::Own && !has_token && limit.as_ref().is_some_and(|limit| limit == READ_ONLY);
    let author = match origin {
        Origin::Own => claimed.map(|name| String::from_utf8_lossy(&name).into_owned()),
        Origin::Unix(uid) => {
            // On the second socket, the dashboard's server reports the addresses of its clients.
            if socket == Socket::First {
                metadata.remove(ADDRESS_KEY);
            }
            uid.map(|uid| format!("{UID_PREFIX}{uid}"))
        }
        Origin::Remote { author, address } => {
            metadata.remove(ADDRESS_KEY);
            if let Some(address) = address.and_then(|ip| ip.to_string().parse::<MetadataValue<Ascii>>().ok()) {
                metadata.insert(ADDRESS_KEY, address);
            }
            Some(author)
        }
    };
    if socket == Socket::First && !has_token && limit.is_none() {
        return Ok(author);
    }
    if !has_token && !is_read_only && !SIGN_IN_CALLS.contains(&path) {
        return Err(Status::unauthenticated(
            "this call needs a token\n       set RSWARM_TOKEN, or sign in with: rswarm sign-in URL",
        ));
    }
    metadata.insert(LIMIT_KEY, MetadataValue::from_static(if is_read_only { READ_ONLY } else { NEEDS_TOKEN }));
    Ok(None)
}

/// Returns the metadata for a further call on behalf of a request's token.
pub fn token_metadata(headers: &HeaderMap) -> MetadataMap {
    let pair = |key: &'static str| Some((HeaderName::from_static(key), headers.get(key)?.clone()));
    MetadataMap::from_headers([TOKEN_KEY, ADDRESS_KEY, CLIENT_KEY].into_iter().filter_map(pair).collect())
}

/// Names of Unix users, with the time of their lookup.
type Names = BTreeMap<u32, (String, Instant)>;

#[derive(Default)]
struct Users(Mutex<Names>);

impl Users {
    fn lock(&self) -> MutexGuard<'_, Names> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known(&self, uid: u32) -> Option<String> {
        let mut names = self.lock();
        names.retain(|_, (_, since)| since.elapsed() < NAME_LIFETIME);
        names.get(&uid).map(|(name, _)| name.clone())
    }

    /// Replaces a user's number in an author with the user's name.
    async fn named(&self, author: String) -> String {
        let Some(uid) = author.strip_prefix(UID_PREFIX).and_then(|uid| uid.parse::<u32>().ok()) else { return author };
        if let Some(name) = self.known(uid) {
            return name;
        }
        let lookup = tokio::task::spawn_blocking(move || User::from_uid(Uid::from_raw(uid)));
        let name = match timeout(LOOKUP_MAX, lookup).await {
            Ok(Ok(Ok(Some(user)))) => format!("unix:{}", user.name),
            _ => format!("unix:{uid}"),
        };
        self.lock().insert(uid, (name.clone(), Instant::now()));
        name
    }
}

/// The calls that each token has in progress. A call keeps a reference until its answer has ended.
#[derive(Default)]
struct OpenCalls(Mutex<BTreeMap<HeaderValue, Weak<()>>>);

impl OpenCalls {
    fn add(&self, token: &HeaderValue) -> Result<Arc<()>, Status> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, calls| calls.strong_count() > 0);
        let place = all.get(token).and_then(Weak::upgrade).unwrap_or_default();
        if Arc::strong_count(&place) > OPEN_CALLS_MAX {
            return Err(Status::resource_exhausted(format!(
                "this token has {OPEN_CALLS_MAX} open calls on this node; end some"
            )));
        }
        all.insert(token.clone(), Arc::downgrade(&place));
        Ok(place)
    }
}

/// A gRPC service behind the checks of a socket.
#[derive(Clone)]
pub struct Entrance<S> {
    service: S,
    socket: Socket,
    users: Arc<Users>,
    open: Arc<OpenCalls>,
}

impl<S> Entrance<S> {
    pub fn new(service: S, socket: Socket) -> Self {
        Self { service, socket, users: Arc::default(), open: Arc::default() }
    }
}

async fn admit(socket: Socket, users: Arc<Users>, request: http::Request<Body>) -> Result<http::Request<Body>, Status> {
    let (mut parts, body) = request.into_parts();
    let mut metadata = MetadataMap::from_headers(std::mem::take(&mut parts.headers));
    let author = check(socket, Origin::of(&parts.extensions), parts.uri.path(), &mut metadata)?;
    if let Some(author) = author {
        let author = users.named(author).await;
        metadata.insert_bin(AUTHOR_KEY, MetadataValue::from_bytes(author.as_bytes()));
    }
    parts.headers = metadata.into_headers();
    // A manager would take the certificate of a remote client for that of a node. Such clients count as local.
    if parts.extensions.remove::<TlsConnectInfo<TcpConnectInfo>>().is_some() {
        parts.extensions.insert(UdsConnectInfo { peer_addr: None, peer_cred: None });
    }
    Ok(http::Request::from_parts(parts, body))
}

impl<S: NamedService> NamedService for Entrance<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Entrance<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let place = match request.headers().get(TOKEN_KEY).map(|token| self.open.add(token)).transpose() {
            Ok(place) => place,
            Err(status) => return Box::pin(std::future::ready(Ok(status.into_http()))),
        };
        let (service, admitting) = (self.service.clone(), admit(self.socket, Arc::clone(&self.users), request));
        Box::pin(async move {
            match admitting.await {
                Ok(request) if place.is_none() => service.oneshot(request).await,
                Ok(request) => {
                    let keep = move |frame| {
                        let _place = &place;
                        frame
                    };
                    Ok(service.oneshot(request).await?.map(|body| Body::new(body.map_frame(keep))))
                }
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use tonic::transport::server::Connected as _;

    use super::*;

    const LIST: &str = "/rswarm.v1.ControlApi/ListServices";
    const TOKEN: (&str, &str) = (TOKEN_KEY, "Bearer rswarm_a");
    const USER: Origin = Origin::Unix(Some(1_000));

    /// Checks a call that claims to be from root at 192.0.2.1. Returns its author, limit and address, or `refused`.
    fn checked(socket: Socket, origin: Origin, path: &str, given: &[(&'static str, &'static str)]) -> String {
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(AUTHOR_KEY, MetadataValue::from_bytes(b"unix:root"));
        metadata.insert(ADDRESS_KEY, MetadataValue::from_static("192.0.2.1"));
        for &(key, value) in given {
            metadata.append(key, MetadataValue::from_static(value));
        }
        let Ok(author) = check(socket, origin, path, &mut metadata) else { return "refused".into() };
        assert!(metadata.get_bin(AUTHOR_KEY).is_none());
        let text = |key: &str| metadata.get(key).map_or("-", |value| value.to_str().unwrap());
        format!("{} {} {}", author.as_deref().unwrap_or("-"), text(LIMIT_KEY), text(ADDRESS_KEY))
    }

    #[test]
    fn a_token_with_too_many_open_calls_blocks_only_itself() {
        let (open, [one, other]) = (OpenCalls::default(), ["a", "b"].map(HeaderValue::from_static));
        let mut calls: Vec<_> = (0..OPEN_CALLS_MAX).map(|_| open.add(&one).unwrap()).collect();
        assert!(open.add(&one).is_err() && open.add(&other).is_ok());
        calls.pop();
        assert!(open.add(&one).is_ok());
    }

    #[test]
    fn only_the_daemon_itself_can_name_an_author() {
        let remote = Origin::Remote { author: "certificate:ada".into(), address: "2001:db8::1".parse().ok() };
        assert_eq!(checked(Socket::First, USER, LIST, &[]), "uid:1000 - -");
        assert_eq!(checked(Socket::First, remote, LIST, &[]), "certificate:ada - 2001:db8::1");
        assert_eq!(checked(Socket::First, Origin::Own, LIST, &[]), "unix:root - 192.0.2.1");
    }

    #[test]
    fn a_token_limits_a_call_on_both_sockets() {
        assert_eq!(checked(Socket::First, USER, LIST, &[TOKEN]), "- token -");
        assert_eq!(checked(Socket::Team, USER, LIST, &[TOKEN]), "- token 192.0.2.1");
        assert_eq!(checked(Socket::Team, Origin::Own, LIST, &[TOKEN, (LIMIT_KEY, READ_ONLY)]), "- token 192.0.2.1");
    }

    #[test]
    fn without_a_token_the_second_socket_only_lets_callers_sign_in() {
        for origin in [USER, Origin::Own] {
            assert_eq!(checked(Socket::Team, origin.clone(), LIST, &[]), "refused");
            assert_eq!(checked(Socket::Team, origin.clone(), "/rswarm.v1.NodeApi/SignIn", &[]), "refused");
            assert_eq!(checked(Socket::Team, origin, SIGN_IN_CALLS[1], &[]), "- token 192.0.2.1");
        }
    }

    #[test]
    fn only_the_daemon_itself_can_call_for_the_read_only_socket() {
        let limit = [(LIMIT_KEY, READ_ONLY)];
        assert_eq!(checked(Socket::Team, Origin::Own, LIST, &limit), "- read-only 192.0.2.1");
        assert_eq!(checked(Socket::Team, USER, LIST, &limit), "refused");
        assert_eq!(checked(Socket::First, USER, LIST, &limit), "refused");
    }

    #[test]
    fn an_unknown_kind_of_client_is_dropped() {
        for (client, is_kept) in [("dashboard", true), ("root", false)] {
            let mut metadata = MetadataMap::new();
            metadata.insert(CLIENT_KEY, MetadataValue::from_static(client));
            check(Socket::First, USER, LIST, &mut metadata).unwrap();
            assert_eq!(metadata.contains_key(CLIENT_KEY), is_kept);
        }
    }

    #[tokio::test]
    async fn the_daemon_recognizes_its_own_connections() {
        let (near, _far) = tokio::net::UnixStream::pair().unwrap();
        let mut extensions = Extensions::new();
        assert_eq!(Origin::of(&extensions), Origin::Unix(None));
        extensions.insert(near.connect_info());
        assert_eq!(Origin::of(&extensions), Origin::Own);
    }

    #[tokio::test]
    async fn a_user_without_a_name_keeps_its_number() {
        let users = Users::default();
        assert_eq!(users.named("uid:4123456789".into()).await, "unix:4123456789");
        assert_eq!(users.named("certificate:uid:0".into()).await, "certificate:uid:0");
    }
}
