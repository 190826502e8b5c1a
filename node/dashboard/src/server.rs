//! Answers HTTP requests.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{self, HeaderName};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rswarm_client::{Behalf, Daemon, socket_channel};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Code;

use crate::calls::explain;
use crate::door::{Door, Links, Rates};
use crate::feed::{Context, Feeds};
use crate::files::Files;
use crate::limits::{
    ACTION_BYTES_MAX, ACTIONS_MAX, BODY_BYTES_MAX, CLOSE_TIMEOUT, CONNECTIONS_MAX, RECONNECT_PAUSE, SOCKETS_MAX,
    TRANSFER_TIMEOUT,
};
use crate::{actions, search, sign_in, socket, tab, terminal};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'";

/// Every answer has these headers, unless it sets them itself.
const HEADERS: &[(&str, &str)] = &[
    ("content-security-policy", POLICY),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// The dashboard's server.
pub struct Dashboard {
    daemon: Daemon,
    /// The daemon's socket, if several users share this server.
    team_socket: Option<PathBuf>,
    door: Door,
    files: Files,
    feeds: Arc<Feeds>,
    rates: Rates,
    sockets: Arc<Semaphore>,
    actions: Arc<Semaphore>,
    tasks: TaskTracker,
    closing: CancellationToken,
}

/// The status and the text of an answer that refuses a request.
type Refused = (StatusCode, String);

impl Dashboard {
    /// Creates the server of `rswarm ui`, which listens on `address`. Whoever opens a link has the rights of `daemon`.
    ///
    /// # Errors
    /// When the operating system has no random bits.
    pub fn local(daemon: Daemon, address: SocketAddr) -> io::Result<Arc<Self>> {
        Ok(Self::with(daemon, None, Door::Local(Links::new(address)?), cfg!(debug_assertions)))
    }

    /// Creates the server for a domain. Each call on the socket carries the token of a user who has signed in.
    pub fn for_domain(team_socket: &Path, domain: String) -> Arc<Self> {
        let daemon = Daemon::new(socket_channel(team_socket));
        Self::with(daemon, Some(team_socket.to_owned()), Door::Domain(domain), false)
    }

    fn with(daemon: Daemon, team_socket: Option<PathBuf>, door: Door, reads_disk: bool) -> Arc<Self> {
        let (tasks, closing) = (TaskTracker::new(), CancellationToken::new());
        Arc::new(Self {
            daemon,
            team_socket,
            door,
            files: Files::new(reads_disk),
            feeds: Arc::new(Feeds::new(tasks.clone(), closing.clone())),
            rates: Rates::default(),
            sockets: Arc::new(Semaphore::new(SOCKETS_MAX)),
            actions: Arc::new(Semaphore::new(ACTIONS_MAX)),
            tasks,
            closing,
        })
    }

    /// Returns a new URL that works once.
    ///
    /// # Errors
    /// When the operating system has no random bits, or the server is for a domain.
    pub fn link(&self) -> io::Result<String> {
        match &self.door {
            Door::Local(links) => links.create(Instant::now()),
            Door::Domain(domain) => Err(io::Error::other(format!("{domain} has no links; users sign in"))),
        }
    }

    /// Answers connections until `stop` is cancelled, and then closes the server.
    pub async fn serve(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) {
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection to the dashboard");
                    sleep(RECONNECT_PAUSE).await;
                    continue;
                }
            };
            let Ok(place) = connections.clone().try_acquire_owned() else { continue };
            // Without the option, keystrokes in a terminal are only slower.
            let _ = stream.set_nodelay(true);
            let dashboard = self.clone();
            let service = service_fn(move |request| {
                let answer = dashboard.clone().answer(request, Some(peer.ip()));
                async move { Ok::<_, Infallible>(answer.await) }
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(TRANSFER_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades();
            let closing = self.closing.clone();
            self.tasks.spawn(async move {
                if let Some(Err(error)) = closing.run_until_cancelled(connection).await {
                    tracing::debug!(%error, "a connection to the dashboard failed");
                }
                drop(place);
            });
        }
        self.close().await;
    }

    /// Closes all sockets, and waits a short time for actions that still run.
    pub async fn close(&self) {
        self.closing.cancel();
        self.tasks.close();
        if timeout(CLOSE_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!(tasks = self.tasks.len(), "the dashboard closed before its actions ended");
        }
    }

    /// Answers a request from the address `client`. The connection must allow upgrades.
    pub fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        client: Option<IpAddr>,
    ) -> BoxFuture<'static, Response<Full<Bytes>>> {
        // The future is boxed, so that other crates do not compile the routes again.
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let mut response = match self.route(head, body, client).await {
                Ok(response) => response,
                Err((status, text)) => respond(status, "text/plain; charset=utf-8", text),
            };
            for &(name, value) in HEADERS {
                response.headers_mut().entry(HeaderName::from_static(name)).or_insert(HeaderValue::from_static(value));
            }
            response.map(Full::new)
        })
    }

    async fn route(&self, head: Parts, body: Incoming, client: Option<IpAddr>) -> Result<Response<Bytes>, Refused> {
        // A webhook has a signature, and no origin.
        if let Some(stack) = head.uri.path().strip_prefix("/hooks/").filter(|_| head.method == Method::POST) {
            return self.webhook(stack, &head.headers, body, client).await;
        }
        self.door.check(&head).map_err(|why| (StatusCode::FORBIDDEN, why))?;
        let path = head.uri.path().to_owned();
        if !path.starts_with("/api/") && !path.starts_with("/auth/") {
            return self.file(&head);
        }
        self.check_rate(client)?;
        if let Door::Domain(domain) = &self.door
            && path.starts_with("/auth/")
        {
            let request = Request::from_parts(head, read(body, BODY_BYTES_MAX).await?);
            return Ok(sign_in::answer(&self.daemon, domain, request, client).await);
        }
        let method = head.method.clone();
        match (method.as_str(), path.as_str()) {
            ("POST", "/api/session") => self.session(&head, body, client).await,
            ("POST", "/api/search") => {
                #[derive(Deserialize)]
                struct Search {
                    text: String,
                }
                let context = self.admit(&head, client).await?;
                let Search { text } = parse(&read(body, BODY_BYTES_MAX).await?)?;
                let mirror = context.mirror().map_err(|status| unavailable(&status))?;
                Ok(respond_json(&json!(search::find(&mirror, &text))))
            }
            ("POST", "/api/preview" | "/api/run") => {
                let context = self.admit(&head, client).await?;
                self.act(context, body, path == "/api/run").await
            }
            ("GET", "/api/socket" | "/api/terminal") => {
                let context = self.admit(&head, client).await?;
                self.upgrade(context, head, path == "/api/terminal")
            }
            _ => Err((StatusCode::NOT_FOUND, format!("the dashboard does not answer {method} {path}"))),
        }
    }

    async fn webhook(
        &self,
        stack: &str,
        headers: &http::HeaderMap,
        body: Incoming,
        client: Option<IpAddr>,
    ) -> Result<Response<Bytes>, Refused> {
        self.check_rate(client)?;
        let header = |names: &[&str]| {
            names.iter().find_map(|name| headers.get(*name)?.to_str().ok()).unwrap_or_default().to_owned()
        };
        let (signature, token) =
            (header(&["x-hub-signature-256", "x-gitea-signature", "x-hub-signature"]), header(&["x-gitlab-token"]));
        let hook = rswarm_api::pb::Webhook {
            stack: stack.to_owned(),
            body: read(body, crate::limits::WEBHOOK_BYTES_MAX).await?,
            signature,
            token,
            id: header(&["webhook-id"]),
            timestamp: header(&["webhook-timestamp"]),
            signatures: header(&["webhook-signature"]),
        };
        match self.daemon.read(hook, |mut c, r| c.send_webhook(r)).await {
            Ok(_) => Ok(respond(StatusCode::ACCEPTED, "text/plain; charset=utf-8", "accepted\n".to_owned())),
            Err(status) if status.code() == Code::NotFound => Err((StatusCode::FORBIDDEN, status.message().to_owned())),
            Err(status) => Err(unavailable(&status)),
        }
    }

    fn check_rate(&self, client: Option<IpAddr>) -> Result<(), Refused> {
        self.rates
            .admits(client, Instant::now())
            .then_some(())
            .ok_or_else(|| (StatusCode::TOO_MANY_REQUESTS, "too many requests from your address; wait a moment".into()))
    }

    fn file(&self, head: &Parts) -> Result<Response<Bytes>, Refused> {
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err((StatusCode::METHOD_NOT_ALLOWED, format!("pages and files do not allow {}", head.method)));
        }
        // All pages have the same document, which also says if a page does not exist.
        let name = head.uri.path().strip_prefix("/web/").unwrap_or("index.html");
        match self.files.answer(name, &head.headers) {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err((StatusCode::NOT_FOUND, format!("the dashboard has no file {name:?}"))),
            Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, format!("cannot compress {name:?}: {error}"))),
        }
    }

    /// Exchanges a link for the secret, and says what the user needs to continue. A page asks before it opens its
    /// socket, because browsers do not tell scripts why a socket was refused.
    async fn session(&self, head: &Parts, body: Incoming, client: Option<IpAddr>) -> Result<Response<Bytes>, Refused> {
        #[derive(Deserialize)]
        struct Session {
            code: Option<String>,
        }
        let Session { code } = parse(&read(body, BODY_BYTES_MAX).await?)?;
        let (secret, lack) = match &self.door {
            Door::Local(links) => (code.and_then(|code| links.redeem(&code, Instant::now())), "link"),
            Door::Domain(_) => (None, "sign-in"),
        };
        let needs = match self.admit(head, client).await {
            Ok(_) => None,
            Err((StatusCode::UNAUTHORIZED, _)) => secret.is_none().then_some(lack),
            Err(refused) => return Err(refused),
        };
        let has_session = matches!(self.door, Door::Domain(_));
        Ok(respond_json(&json!({ "needs": needs, "secret": secret, "has_session": has_session })))
    }

    /// Checks the secret or the cookie.
    async fn admit(&self, head: &Parts, address: Option<IpAddr>) -> Result<Context, Refused> {
        let unauthorized = |text: &str| (StatusCode::UNAUTHORIZED, text.to_owned());
        let token = match &self.door {
            Door::Local(links) if links.admits(&head.headers) => None,
            Door::Local(_) => return Err(unauthorized("this link has expired; run rswarm ui for a new one")),
            Door::Domain(_) => Some(sign_in::token(&head.headers).ok_or_else(|| unauthorized("sign in first"))?),
        };
        // The address of the user's own browser would say nothing in the audit log.
        let address = address.filter(|address| token.is_some() || !address.is_loopback());
        // On a shared connection, terminals with more output than they can show would block all other users.
        let own = self.team_socket.as_deref().map(socket_channel).map(Daemon::new);
        let daemon = own.as_ref().unwrap_or(&self.daemon).on_behalf(Behalf {
            token: token.clone(),
            address,
            client: "dashboard",
        });
        self.feeds.context(daemon, token).await.map_err(|status| match status.code() {
            Code::Unauthenticated => unauthorized("your session has ended; sign in again"),
            _ => unavailable(&status),
        })
    }

    async fn act(&self, context: Context, body: Incoming, runs: bool) -> Result<Response<Bytes>, Refused> {
        // Users wait for their own places first, so that one cannot occupy those of all users.
        let mut places = Vec::new();
        for semaphore in [context.feed.actions.clone(), self.actions.clone()] {
            let Ok(Ok(place)) = timeout(TRANSFER_TIMEOUT, semaphore.acquire_owned()).await else {
                return Err((StatusCode::SERVICE_UNAVAILABLE, "too many actions are running; try again".into()));
            };
            places.push(place);
        }
        let request = parse(&read(body, ACTION_BYTES_MAX).await?)?;
        // An action must not stop halfway because the user closes the tab.
        let task = self.tasks.spawn(async move {
            let outcome = actions::perform(&context, request, runs).await;
            drop(places);
            outcome
        });
        let failed = |error| (StatusCode::INTERNAL_SERVER_ERROR, format!("the action ended unexpectedly: {error}"));
        Ok(respond_json(&json!(task.await.map_err(failed)?)))
    }

    fn upgrade(&self, context: Context, head: Parts, is_terminal: bool) -> Result<Response<Bytes>, Refused> {
        let response = socket::handshake(&head.headers)
            .ok_or_else(|| (StatusCode::BAD_REQUEST, "this path needs a WebSocket".to_owned()))?;
        let (Ok(own), Ok(shared)) =
            (context.feed.sockets.clone().try_acquire_owned(), self.sockets.clone().try_acquire_owned())
        else {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "too many tabs and terminals are open; close some".into()));
        };
        let upgrade = hyper::upgrade::on(Request::from_parts(head, ()));
        let ended = context.feed.ended.clone();
        let serve = async move {
            let Ok(Ok(connection)) = timeout(TRANSFER_TIMEOUT, upgrade).await else { return };
            let socket = socket::Socket::open(connection).await;
            if is_terminal { terminal::serve(context, socket).await } else { tab::serve(context, socket).await }
        };
        self.tasks.spawn(async move {
            ended.run_until_cancelled(serve).await;
            drop((own, shared));
        });
        Ok(response)
    }
}

async fn read(body: Incoming, bytes_max: usize) -> Result<Bytes, Refused> {
    match timeout(TRANSFER_TIMEOUT, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let limit = rswarm_types::Bytes(bytes_max as u64);
            Err((StatusCode::PAYLOAD_TOO_LARGE, format!("the request is larger than {limit}")))
        }
        Ok(Err(error)) => Err((StatusCode::BAD_REQUEST, format!("cannot read the request: {error}"))),
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "the request did not arrive in time".into())),
    }
}

fn parse<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, Refused> {
    serde_json::from_slice(body).map_err(|error| (StatusCode::BAD_REQUEST, format!("invalid request: {error}")))
}

fn unavailable(status: &tonic::Status) -> Refused {
    (StatusCode::SERVICE_UNAVAILABLE, explain(status))
}

fn respond_json(value: &Value) -> Response<Bytes> {
    respond(StatusCode::OK, "application/json", value.to_string())
}

fn respond(status: StatusCode, kind: &'static str, text: String) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use futures::{SinkExt as _, StreamExt as _};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

    use super::*;

    async fn post(address: SocketAddr, path: &str, secret: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: {address}\r\norigin: http://{address}\r\nrswarm-secret: {secret}\r\n\
             connection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn the_users_of_a_domain_share_no_connection_to_the_daemon() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("team.sock");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let dashboard = Dashboard::for_domain(&path, "ui.test".into());
        let head = |cookie: &str| Request::get("/").header(header::COOKIE, cookie).body(()).unwrap().into_parts().0;
        let (first, second) = (head("__Host-rswarm=a"), head("__Host-rswarm=b"));
        let asking = futures::future::join(dashboard.admit(&first, None), dashboard.admit(&second, None));
        let accepting = async { (listener.accept().await.unwrap(), listener.accept().await.unwrap()) };
        tokio::select! {
            _ = asking => panic!("the second user has not connected"),
            _ = accepting => {}
        }
    }

    #[tokio::test]
    async fn a_link_opens_a_socket_that_says_why_the_daemon_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        let daemon = Daemon::new(rswarm_client::socket_channel(&folder.path().join("none.sock")));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let dashboard = Dashboard::local(daemon, address).unwrap();
        let code = json!({ "code": dashboard.link().unwrap().split_once("#link=").unwrap().1 }).to_string();
        let stop = CancellationToken::new();
        let server = tokio::spawn(dashboard.serve(listener, stop.clone()));

        for path in ["/api/search", "/api/preview", "/api/run"] {
            let answer = post(address, path, "wrong", "").await;
            assert!(answer.starts_with("HTTP/1.1 401") && answer.contains(POLICY), "{answer}");
        }
        let answer = post(address, "/api/session", "", &code).await;
        let session: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
        assert!(post(address, "/api/session", "", &code).await.contains(r#""needs":"link""#));

        let open = async |secret: &str| {
            let mut request = format!("ws://{address}/api/socket").into_client_request().unwrap();
            request.headers_mut().insert(header::ORIGIN, format!("http://{address}").parse().unwrap());
            let protocols = format!("rswarm,secret.{secret}").parse().unwrap();
            request.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, protocols);
            tokio_tungstenite::client_async(request, TcpStream::connect(address).await.unwrap()).await.ok()
        };
        assert!(open("wrong").await.is_none());
        let (mut socket, _) = open(session["secret"].as_str().unwrap()).await.unwrap();
        socket.send(Message::text(r#"{"type":"show","url":"/"}"#)).await.unwrap();
        let told = async { while !socket.next().await.unwrap().unwrap().to_string().contains("reach the daemon") {} };
        timeout(TRANSFER_TIMEOUT, told).await.unwrap();

        stop.cancel();
        server.await.unwrap();
        timeout(TRANSFER_TIMEOUT, async { while let Some(Ok(_)) = socket.next().await {} }).await.unwrap();
    }
}
