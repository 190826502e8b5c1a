//! Calls to the daemon. Calls to the cluster are retried while it cannot answer.

use std::convert::Infallible;
use std::error::Error as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use rswarm_api::container::ContainerView;
use rswarm_api::pb;
use rswarm_client::{Attempts, Behalf, Control, Daemon, Next, Node, STALE_TRIES, channel};
use rswarm_types::limits::CONTROL_PORT;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

pub use rswarm_client::reference;

use crate::errors::{Error, Result};
use crate::host::{Host, Stream, ssh_end};
use crate::local_daemon::{self, USE_A_CONTEXT};
use crate::patience::{SILENCE_MAX, waits_for};

/// Time after which the client asks this node why the cluster has not answered yet.
///
/// Together with [`LOOK_TIMEOUT`], it is shorter than [`SILENCE_MAX`], so that the first progress message contains the
/// reason.
const LOOK_AFTER: Duration = Duration::from_millis(1_100);
const LOOK_TIMEOUT: Duration = Duration::from_millis(600);
const _: () = assert!(LOOK_AFTER.as_millis() + LOOK_TIMEOUT.as_millis() < SILENCE_MAX.as_millis());
pub const NO_ANSWER: &str = "the managers have not answered yet";
/// Progress message while a manager waits for the subnets of a new network. A removed network keeps its subnets until
/// its last container has stopped.
const SUBNETS: &str = "containers on a removed network may still have a subnet that is asked for";
/// Part of the TLS error that a client without a certificate receives.
const NO_CERTIFICATE: &str = "CertificateRequired";
/// Parts of tonic's messages about an answer from a plain web server. The HTTP status follows them.
const NO_GRPC: [&str; 2] = ["mapped from HTTP status code ", "while receiving response with status: "];
/// After a call to the cluster has timed out, further calls fail immediately for this long. Otherwise, a command with
/// several calls would wait for the full timeout each time.
const JUST_NOW: Duration = Duration::from_secs(1);

/// A connection to the daemon. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    daemon: Daemon,
    host: Host,
    /// Progress message during a call, e.g. `db stops`.
    doing: Option<String>,
    /// When a call to the cluster last timed out, and its error.
    in_vain: Arc<Mutex<Option<(Instant, Status)>>>,
}

impl Client {
    /// Connects to the daemon, with the token of the variable or of the host's session if there is one.
    ///
    /// # Errors
    /// Returns an error with a suggested fix if the daemon cannot be reached. With `ssh://`, only the first call
    /// connects.
    pub async fn connect(host: &Host) -> Result<Self> {
        let (host, token) = crate::token::for_host(host)?;
        Self::connect_with(&host, token).await
    }

    /// Connects to the daemon with exactly this token.
    ///
    /// # Errors
    /// Like [`Client::connect`].
    pub async fn connect_with(host: &Host, token: Option<String>) -> Result<Self> {
        if !matches!(host, Host::Ssh { .. }) {
            // Test the connection here, because this returns the operating system's own error.
            host.open().await.map_err(|e| no_daemon(host, &e))?;
        }
        let to = host.clone();
        let channel = match host {
            Host::Domain(site) => site.channel()?,
            _ => channel(move || {
                let to = to.clone();
                async move { to.open().await }
            }),
        };
        let daemon = Daemon::new(channel).on_behalf(Behalf { token, ..Behalf::default() });
        Ok(Self { daemon, host: host.clone(), doing: None, in_vain: Arc::default() })
    }

    /// Uses a connection that is already open. If it breaks, all further calls fail.
    pub fn over(host: Host, stream: Box<dyn Stream>) -> Self {
        let stream = Mutex::new(Some(stream));
        let channel = channel(move || {
            let stream = stream.lock().unwrap_or_else(PoisonError::into_inner).take();
            std::future::ready(stream.ok_or_else(|| std::io::Error::other("the connection was lost")))
        });
        Self { daemon: Daemon::new(channel), host, doing: None, in_vain: Arc::default() }
    }

    /// Returns the address of the daemon.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Returns a client that shows this progress message during its calls, e.g. `db stops`.
    #[must_use]
    pub fn waiting_for(&self, what: String) -> Self {
        Self { doing: Some(what), ..self.clone() }
    }

    /// Returns a client for a change that creates these networks. If they name subnets, the progress message says why
    /// the change may take a moment.
    #[must_use]
    pub fn making<'a>(&self, mut networks: impl Iterator<Item = &'a pb::NetworkSpec>) -> Self {
        let names_subnets = networks.any(|network| network.ipam.as_ref().is_some_and(|ipam| !ipam.subnets.is_empty()));
        if names_subnets { self.waiting_for(SUBNETS.into()) } else { self.clone() }
    }

    /// Calls this node. The call is never retried, because it may not be safe to repeat.
    ///
    /// # Errors
    /// Returns the daemon's error, or the reason why the connection failed.
    pub async fn node<Q, A, F>(&self, question: Q, call: F) -> Result<A>
    where
        F: AsyncFnOnce(Node, Request<Q>) -> std::result::Result<Response<A>, Status>,
    {
        let before = waits_for(self.doing.as_deref().unwrap_or("this node's daemon has not answered yet"));
        match call(self.daemon.local(), Request::new(question)).await {
            Ok(answer) => {
                waits_for(before);
                Ok(answer.into_inner())
            }
            Err(status) => Err(self.explain(status)),
        }
    }

    /// Returns the underlying client, for functions that the Docker API uses too.
    pub fn daemon(&self) -> &Daemon {
        &self.daemon
    }

    pub async fn info(&self) -> Result<pb::NodeInfo> {
        self.node(pb::InfoRequest::default(), async |mut c, r| c.info(r).await).await
    }

    /// Like [`Self::info`], without the facts that take time to find.
    pub async fn brief_info(&self) -> Result<pb::NodeInfo> {
        self.node(pb::InfoRequest { is_brief: true }, async |mut c, r| c.info(r).await).await
    }

    /// Returns the containers of this node.
    ///
    /// # Errors
    /// Like [`Client::node`].
    pub async fn list_containers(&self, request: pb::ContainersRequest) -> Result<Vec<ContainerView>> {
        let list = self.node(request, async |mut c, r| c.containers(r).await).await?;
        Ok(rswarm_api::Wire::from_pb(list.containers)?)
    }

    /// Reads from the cluster, and retries while it cannot answer.
    ///
    /// # Errors
    /// Returns the cluster's error, or the reason why it cannot answer, e.g. that it has no leader.
    pub fn read<Q, A, F>(&self, question: Q, call: F) -> impl Future<Output = Result<A>>
    where
        F: AsyncFnOnce(Control, Request<Q>) -> std::result::Result<Response<A>, Status>,
    {
        self.repeat(question, false, call)
    }

    /// Changes the cluster, and retries with the same request id while it cannot answer.
    ///
    /// # Errors
    /// Returns the cluster's error, the reason why it cannot answer, or [`Error::OutcomeUnknown`] if the change may
    /// have succeeded.
    pub fn change<Q, A, F>(&self, question: Q, call: F) -> impl Future<Output = Result<A>>
    where
        F: AsyncFnOnce(Control, Request<Q>) -> std::result::Result<Response<A>, Status>,
    {
        self.repeat(question, true, call)
    }

    /// The compiler copies this function for each call in the program, so the work is in those that are not generic.
    async fn repeat<Q, A, F>(&self, question: Q, is_change: bool, call: F) -> Result<A>
    where
        F: AsyncFnOnce(Control, Request<Q>) -> std::result::Result<Response<A>, Status>,
    {
        let waiting = Waiting::begin(self, is_change)?;
        let request = waiting.tries().attempts.request(question);
        let Either::Left((answer, _)) = select(Box::pin(call(waiting.control(), request)), waiting.look()).await;
        match answer {
            Ok(answer) => {
                waits_for(waiting.before.as_str());
                Ok(answer.into_inner())
            }
            Err(status) => Err(waiting.error(status)),
        }
    }

    fn in_vain(&self) -> MutexGuard<'_, Option<(Instant, Status)>> {
        self.in_vain.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the reason why a call has no answer yet, as far as this node knows it.
    async fn why_no_answer(&self) -> String {
        match tokio::time::timeout(LOOK_TIMEOUT, self.daemon.info()).await {
            Ok(Ok(info)) if info.is_manager && info.leader.is_empty() => format!("no leader: {}", info.swarm_error),
            Ok(Ok(info)) if !info.swarm_error.is_empty() => info.swarm_error,
            _ => self.doing.as_deref().unwrap_or(NO_ANSWER).into(),
        }
    }

    /// Converts a status to an error for users. If the connection failed, the error suggests a fix, e.g. how to start
    /// the daemon.
    pub fn explain(&self, status: Status) -> Error {
        if let Some(why) = ssh_end() {
            return no_daemon(&self.host, &std::io::Error::other(why));
        }
        if let Host::Domain(site) = &self.host
            && let Some((_, answer)) = NO_GRPC.iter().find_map(|words| status.message().split_once(*words))
        {
            return site.unreachable(&std::io::Error::other(format!("the server answers with HTTP status {answer}")));
        }
        let mut source = status.source();
        while let Some(error) = source {
            if let Some(io) = error.downcast_ref::<std::io::Error>() {
                return if was_cut(io) {
                    Error::OutcomeUnknown("this node's daemon ended before it answered".into())
                } else {
                    no_daemon(&self.host, io)
                };
            }
            source = error.source();
        }
        status.into()
    }

    /// Watches the progress of one service.
    ///
    /// # Errors
    /// Like [`Client::read`].
    pub async fn watch_service(&self, id: &str) -> Result<tonic::Streaming<pb::ServiceProgress>> {
        self.read(reference(id), async |mut control, request| control.watch_service(request).await).await
    }
}

/// A call to the cluster that has no answer yet.
struct Waiting<'a> {
    client: &'a Client,
    /// The progress message from before the call.
    before: String,
    tries: Arc<Mutex<Tries>>,
}

struct Tries {
    attempts: Attempts,
    /// The decision after the latest failed attempt.
    last: Option<Next>,
}

impl<'a> Waiting<'a> {
    fn begin(client: &'a Client, is_change: bool) -> Result<Self> {
        let last = client.in_vain().clone();
        if let Some((_, status)) = last.filter(|(at, _)| at.elapsed() < JUST_NOW) {
            return Err(client.explain(status));
        }
        let attempts = Attempts::new(is_change).map_err(|status| client.explain(status))?;
        let before = waits_for(client.doing.as_deref().unwrap_or(NO_ANSWER));
        // A command that asks repeatedly keeps its own message, until `look` finds that an answer is late.
        if client.doing.is_none() && !before.is_empty() {
            waits_for(before.as_str());
        }
        Ok(Self { client, before, tries: Arc::new(Mutex::new(Tries { attempts, last: None })) })
    }

    fn tries(&self) -> MutexGuard<'_, Tries> {
        self.tries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a client that retries the call, and shows the reason as the progress message.
    fn control(&self) -> Control {
        let tries = Arc::clone(&self.tries);
        self.client.daemon.control().retrying(Arc::new(move |status| {
            let mut tries = tries.lock().unwrap_or_else(PoisonError::into_inner);
            let is_hopeless = ssh_end().is_some() || is_turned_away(status);
            let next = if is_hopeless { Next::Fail } else { tries.attempts.next(status) };
            tries.last = Some(next);
            let Next::Retry(pause) = next else { return None };
            waits_for(status.message());
            Some(pause)
        }))
    }

    /// Finds out why the first attempt takes so long. A manager without a leader waits for one before it replies.
    fn look(&self) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            tokio::time::sleep(LOOK_AFTER).await;
            let is_first = || self.tries().last.is_none();
            if is_first() {
                let why = self.client.why_no_answer().await;
                if is_first() {
                    waits_for(why);
                }
            }
            std::future::pending().await
        })
    }

    fn error(&self, status: Status) -> Error {
        let tries = self.tries();
        if tries.last != Some(Next::GiveUp) {
            return self.client.explain(status);
        }
        *self.client.in_vain() = Some((Instant::now(), status.clone()));
        match self.client.explain(status) {
            Error::OutcomeUnknown(why) => Error::OutcomeUnknown(why),
            error if tries.attempts.is_uncertain() => Error::OutcomeUnknown(error.to_string()),
            error => error,
        }
    }
}

/// Repeats a change if the object was changed between reading and writing it. `change` must read the object again.
///
/// # Errors
/// Returns the error of the change, which is [`Error::Stale`] if the object changed during every attempt.
pub async fn retry_stale<A>(mut change: impl AsyncFnMut() -> Result<A>) -> Result<A> {
    for _ in 1..STALE_TRIES {
        match change().await {
            Err(Error::Stale(_)) => {}
            other => return other,
        }
    }
    change().await
}

/// Returns whether an existing connection broke.
fn was_cut(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Returns whether the server closed the connection because it requires a client certificate.
fn is_turned_away(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.to_string().contains(NO_CERTIFICATE) {
            return true;
        }
        source = error.source();
    }
    false
}

/// Returns the error for a failed connection to a TCP port, with a suggested fix.
fn no_port(host: &Host, port: u16, error: &std::io::Error) -> Error {
    let said = error.to_string();
    let what = if said.contains("invalid peer certificate") {
        "use a name from its certificate, or turn verification off: --tlsverify=false".into()
    } else if said.contains(".pem: ") || said.contains(NO_CERTIFICATE) {
        "this port needs certificates: --tlscacert FILE --tlscert FILE --tlskey FILE; SSH needs none: --host ssh://USER@HOST".into()
    } else if said.contains("InvalidContentType") {
        "that port has no TLS, and is for Docker's clients alone; by ssh: --host ssh://USER@HOST".into()
    } else if port == CONTROL_PORT {
        format!("{CONTROL_PORT} is where nodes meet; commands go by ssh: --host ssh://USER@HOST, or to port 2376")
    } else {
        format!("it listens there after: rswarm daemon --host tcp://0.0.0.0:{port} --tlsverify …")
    };
    Error::NoManager(format!("cannot connect to the daemon at {host}: {error}\n       {what}"))
}

fn no_daemon(host: &Host, error: &std::io::Error) -> Error {
    match host {
        Host::Socket(_) => {}
        Host::Ssh { target, port } => {
            let port = port.map(|port| format!("-p {port} ")).unwrap_or_default();
            return Error::NoManager(format!(
                "cannot connect to the daemon at {host}: {error}\n       check that this works: ssh {port}{target} rswarm version"
            ));
        }
        Host::Domain(site) => return site.unreachable(error),
        Host::Port { port, .. } => return no_port(host, *port, error),
    }
    if error.kind() == std::io::ErrorKind::PermissionDenied {
        let group = match host {
            Host::Socket(path) => group_of(path),
            _ => None,
        };
        let help = match group {
            Some(group) => format!(
                "run the command as root, or add yourself to the group {group}: usermod --append --groups {group} NAME"
            ),
            None => "run the command as root".into(),
        };
        return Error::Denied(format!("cannot open the daemon's socket {host}: {error}\n       {help}"));
    }
    if let Host::Socket(path) = host
        && let Ok(status) = std::fs::read_to_string(path.with_file_name(rswarm_types::machine::WAITING_FILE))
    {
        return Error::NoManager(format!(
            "cannot connect to the daemon at {host}: {error}\n       its last status: {status}"
        ));
    }
    if !local_daemon::IS_INCLUDED {
        return Error::NoManager(format!(
            "cannot connect to the daemon at {host}: {error}\n       \
             this program is only a client for nodes on other machines\n       {USE_A_CONTEXT}\n       \
             to sign in at its dashboard's domain: rswarm sign-in https://DOMAIN\n       \
             to create one: rswarm node add --init --program FILE USER@HOST"
        ));
    }
    Error::NoManager(format!(
        "cannot connect to the daemon at {host}: {error}\n       is it running? start it with: systemctl start rswarm, or: rswarm daemon"
    ))
}

/// Returns the name of a file's group, or `None` if it is root's.
fn group_of(path: &Path) -> Option<String> {
    let number = std::fs::metadata(path).ok()?.gid();
    let number = (number != 0).then(|| number.to_string())?;
    let groups = std::fs::read_to_string("/etc/group").ok()?;
    let line = groups.lines().find(|line| line.split(':').nth(2) == Some(&number))?;
    line.split(':').next().map(str::to_owned)
}

/// Returns whether an error means that the object does not exist.
pub fn is_missing(refusal: &Error) -> bool {
    matches!(refusal, Error::NotFound(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_types::Refusal;

    #[tokio::test]
    async fn a_socket_without_a_daemon_says_how_to_start_it() {
        let dir = tempfile::tempdir().unwrap();
        let Err(error) = Client::connect(&Host::Socket(dir.path().join("none.sock"))).await else {
            panic!("nobody listens")
        };
        assert_eq!(error.code(), 5);
        let text = error.to_string();
        assert!(text.contains("rswarm daemon") && text.contains("systemctl start rswarm"), "{text}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_call_says_why_it_waits_and_still_returns_its_answer() {
        let silent = channel(std::future::pending::<std::io::Result<tokio::io::DuplexStream>>);
        let host = Host::Socket("unused".into());
        let client = Client { daemon: Daemon::new(silent), host, doing: None, in_vain: Arc::default() };
        let shown_after = async |time| {
            let call = async |_, _| {
                waits_for("nothing new");
                tokio::time::sleep(time).await;
                Ok(Response::new(waits_for("")))
            };
            client.read((), call).await.unwrap()
        };
        assert_eq!(shown_after(LOOK_AFTER / 2).await, "nothing new");
        assert_eq!(shown_after(SILENCE_MAX).await, NO_ANSWER);
        waits_for("copying");
        let at_once = async |_, _| Ok(Response::new(waits_for("")));
        assert_eq!(client.read((), at_once).await.unwrap(), "copying");
    }

    #[tokio::test]
    async fn a_stale_change_is_computed_again_and_retried() {
        let mut tries = 0;
        let answer = retry_stale(async || {
            tries += 1;
            let stale = Refusal::Stale { kind: "service".into(), name: "web".into(), at: 2, from: 1 };
            if tries < 3 { Err(stale.into()) } else { Ok(tries) }
        });
        assert_eq!(answer.await.unwrap(), 3);
    }
}
