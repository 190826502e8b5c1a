//! The daemon that a command talks to: on this machine, over SSH, at a TCP port, or at the dashboard's domain.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use rswarm_api::tls;
use rswarm_docker_api::tcp_listener::Certificates;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStdout, Command};

use crate::args::compose;
use crate::config::{self, Config};
use crate::docker_context::DockerContexts;
use crate::errors::{Error, Result};
use crate::https::Site;

/// Default address of the daemon.
pub const DEFAULT: &str = "unix:///run/rswarm/rswarm.sock";
pub const VARIABLE: &str = "RSWARM_HOST";
/// Name of the context that always exists. It stands for [`VARIABLE`], or for this machine's daemon.
pub const DEFAULT_CONTEXT: &str = "default";
pub const CONTEXT_VARIABLE: &str = "RSWARM_CONTEXT";
/// Variable of Docker's client. It applies if nothing else names a daemon.
const DOCKER_VARIABLE: &str = "DOCKER_HOST";
/// File names of the daemon's two sockets, for this program and for Docker's clients. Both are in the same folder.
const OWN_SOCKET: &str = "rswarm.sock";
const DOCKER_SOCKET: &str = "docker.sock";
/// Folders in which Docker's own daemon creates its socket.
const DOCKER_FOLDERS: [&str; 2] = ["/var/run", "/run"];
/// Docker's port for clients with certificates.
const PORT: u16 = 2_376;
/// ALPN protocol of clients that do not use Docker's API.
const PROTOCOL: &[u8] = b"rswarm";

/// The address of a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Socket(PathBuf),
    /// Connects over SSH, and runs `rswarm system dial-stdio` on that machine.
    Ssh {
        /// `[USER@]HOST`.
        target: String,
        port: Option<u16>,
    },
    /// A TCP port that the daemon opens with `--host`, for clients with a certificate.
    Port {
        name: String,
        port: u16,
        certificates: Certificates,
        /// Do not verify the daemon's certificate.
        skips_verify: bool,
    },
    /// The dashboard's domain, for clients with a token.
    Domain(Site),
}

/// Certificate files for [`Host::Port`]. A file that is not set has the same default path as in Docker's client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Proofs {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// Do not verify the daemon's certificate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_verify: bool,
}

impl Proofs {
    fn certificates(&self) -> Certificates {
        let given = std::env::var_os("DOCKER_CERT_PATH").filter(|path| !path.is_empty()).map(PathBuf::from);
        let folder = given.or_else(config::docker_folder).unwrap_or_default();
        let file = |named: &Option<PathBuf>, name: &str| named.clone().unwrap_or_else(|| folder.join(name));
        Certificates {
            ca: file(&self.ca, "ca.pem"),
            cert: file(&self.cert, "cert.pem"),
            key: file(&self.key, "key.pem"),
        }
    }
}

/// Splits a host from its port, if there is one. IPv6 addresses are in brackets, so their colons do not count.
fn split_port(text: &str) -> Option<(String, Option<u16>)> {
    let text = text.trim_end_matches('/');
    let (host, port) = match text.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (text, None),
    };
    Some((host.replace(['[', ']'], ""), port))
}

/// A connection to a daemon.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(path) => write!(f, "{}", path.display()),
            Self::Ssh { target, port: None } => write!(f, "ssh://{target}"),
            Self::Ssh { target, port: Some(port) } => write!(f, "ssh://{target}:{port}"),
            Self::Port { name, port, .. } if name.contains(':') => write!(f, "tcp://[{name}]:{port}"),
            Self::Port { name, port, .. } => write!(f, "tcp://{name}:{port}"),
            Self::Domain(site) => write!(f, "{site}"),
        }
    }
}

impl Host {
    /// Parses `unix:///run/rswarm/rswarm.sock`, `ssh://root@m1:22`, `tcp://m1:2376` or `https://ui.example.org`.
    ///
    /// # Errors
    /// Returns an error for another scheme, a relative path or a missing host.
    pub fn parse(text: &str, proofs: &Proofs) -> Result<Self> {
        let wrong = || {
            let is_bare = !text.is_empty() && !text.contains(['/', ':']);
            let meant = if is_bare { format!("; did you mean \"ssh://{text}\"?") } else { String::new() };
            Error::Usage(format!(
                "invalid host \"{text}\"{meant}\n       allowed: unix:///PATH, or for the daemon of another machine ssh://[USER@]HOST[:PORT], tcp://HOST[:PORT] or https://DOMAIN"
            ))
        };
        if let Some(rest) = text.strip_prefix("ssh://") {
            let (target, port) = split_port(rest).ok_or_else(wrong)?;
            let host = target.rsplit('@').next().unwrap_or_default();
            // SSH would read a name that starts with `-` as an option.
            if host.is_empty() || host.starts_with('-') || target.starts_with('-') || target.contains('/') {
                return Err(wrong());
            }
            return Ok(Self::Ssh { target, port });
        }
        if let Some(rest) = text.strip_prefix("tcp://") {
            let (name, port) = split_port(rest).filter(|(name, _)| !name.is_empty()).ok_or_else(wrong)?;
            let (port, certificates) = (port.unwrap_or(PORT), proofs.certificates());
            return Ok(Self::Port { name, port, certificates, skips_verify: proofs.skips_verify });
        }
        if let Some(rest) = text.strip_prefix("https://") {
            let (name, port) = split_port(rest).unwrap_or_default();
            return Site::new(&name, port, proofs).map(Self::Domain);
        }
        let path = text.strip_prefix("unix://").unwrap_or(text);
        if path.starts_with('/') { Ok(Self::Socket(path.into())) } else { Err(wrong()) }
    }

    /// Returns the daemon for a command. The order of precedence is `--context`, `--host`, their variables, `context
    /// use`, and Docker's variable. Under Compose's name, Docker's context follows.
    ///
    /// # Errors
    /// Returns an error if the context does not exist or its host is invalid.
    pub fn of(context: Option<&str>, host: Option<&str>, proofs: &Proofs) -> Result<Self> {
        let found = match (context, host) {
            (None | Some(DEFAULT_CONTEXT), Some(host)) => Self::parse(host, proofs),
            // `docker --context NAME compose` passes its flag on, and rswarm may have another context of that name.
            (Some(name), _) => match docker_contexts().map(|docker| docker.host(name)) {
                None | Some(Err(Error::NotFound(_))) => Self::of_context(name),
                Some(of_docker) => of_docker,
            },
            (None, None) => match (chosen_context()?, variable(DOCKER_VARIABLE)) {
                (None, Some(host)) => Self::of_docker(&host, proofs),
                (None, None) => Self::of_docker_context(),
                (Some(name), _) => Self::of_context(&name),
            },
        };
        found.map(Self::for_own_calls)
    }

    /// Parses the value of `DOCKER_HOST`. If it names a socket that is not rswarm's, for example that of Docker's
    /// daemon, returns the default socket of rswarm.
    fn of_docker(text: &str, proofs: &Proofs) -> Result<Self> {
        let host = Self::parse(text, proofs)
            .map_err(|error| Error::Usage(format!("{error}\n       it comes from the variable {DOCKER_VARIABLE}")))?;
        match host.for_own_calls() {
            Self::Socket(path) if path.file_name() != Some(OWN_SOCKET.as_ref()) => Self::parse(DEFAULT, proofs),
            host => Ok(host),
        }
    }

    /// If this is a socket for Docker's clients, returns the socket that rswarm's daemon has for this program.
    fn for_own_calls(self) -> Self {
        let Self::Socket(path) = &self else { return self };
        let own = path.with_file_name(OWN_SOCKET);
        let is_dockers =
            path.parent().is_some_and(|folder| DOCKER_FOLDERS.iter().any(|known| folder == Path::new(known)));
        match path.file_name() == Some(DOCKER_SOCKET.as_ref()) {
            true if own.exists() => Self::Socket(own),
            true if is_dockers => Self::Socket(DEFAULT.trim_start_matches("unix://").into()),
            _ => self,
        }
    }

    fn of_context(name: &str) -> Result<Self> {
        if name == DEFAULT_CONTEXT {
            return Self::parse(DEFAULT, &Proofs::default());
        }
        let config = Config::load(&config::path()?)?;
        match (config.contexts.get(name), docker_contexts()) {
            (Some(context), _) => Self::parse(&context.host, &context.proofs),
            // After `docker --config FOLDER`, both programs read the current context from the same file.
            (None, Some(docker)) => docker.host(name),
            (None, None) => {
                Err(Error::NotFound(format!("no context \"{name}\"\n       these exist: rswarm context ls")))
            }
        }
    }

    /// Returns the daemon of the context that the user has chosen for Docker's client, or else this machine's.
    fn of_docker_context() -> Result<Self> {
        if let Some(docker) = docker_contexts()
            && let Some(name) = variable("DOCKER_CONTEXT").or_else(|| docker.current())
            && name != DEFAULT_CONTEXT
        {
            return docker.host(&name);
        }
        Self::of_context(DEFAULT_CONTEXT)
    }

    /// Opens a connection to the daemon.
    ///
    /// # Errors
    /// Returns the operating system's error. SSH prints its own messages.
    pub async fn open(&self) -> io::Result<Box<dyn Stream>> {
        let (target, port) = match self {
            Self::Socket(path) => return Ok(Box::new(UnixStream::connect(path).await?)),
            Self::Port { name, port, certificates, skips_verify: false } => {
                return Ok(Box::new(certificates.dial(name, *port).await?));
            }
            Self::Port { name, port, certificates, skips_verify: true } => {
                // Ignore missing files, because the daemon may not ask for a client certificate.
                let identity =
                    std::fs::read(&certificates.cert).and_then(|cert| Ok((cert, std::fs::read(&certificates.key)?)));
                let dialled = tls::dial_unverified(name, *port, PROTOCOL, identity.ok()).await?;
                return Ok(Box::new(dialled));
            }
            Self::Domain(site) => return Ok(Box::new(site.dial().await?)),
            Self::Ssh { target, port } => (target, port),
        };
        let mut command = ssh(target, *port, &[]);
        command.args(["rswarm", "system", "dial-stdio"]);
        let mut ssh = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (Some(reader), Some(writer)) = (ssh.stdout.take(), ssh.stdin.take()) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let reader = SshOutput { reader, ssh: Some(ssh), end: None };
        Ok(Box::new(tokio::io::join(reader, writer)))
    }
}

/// Returns the user's own `ssh` with a destination. The caller adds the command for the other machine.
pub fn ssh(target: &str, port: Option<u16>, options: &[&str]) -> Command {
    let mut command = Command::new("ssh");
    if let Some(port) = port {
        command.arg("-p").arg(port.to_string());
    }
    command.args(options).args(["-T", "-o", "ConnectTimeout=30", "--", target]);
    command
}

thread_local! {
    /// The reason why SSH ended before the daemon sent anything. HTTP would only report a lost connection.
    static SSH_END: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Returns why SSH could not reach the daemon. A retry would fail in the same way.
pub fn ssh_end() -> Option<&'static str> {
    SSH_END.get()
}

/// The daemon's output over SSH. If SSH ends before the first byte, this records the reason in [`SSH_END`].
struct SshOutput {
    reader: ChildStdout,
    /// The SSH process, until the first byte arrives. After that, nobody needs to wait for the process, because it ends
    /// when its input is closed.
    ssh: Option<Child>,
    end: Option<BoxFuture<'static, io::Result<ExitStatus>>>,
}

impl AsyncRead for SshOutput {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.end.is_none() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.reader).poll_read(cx, buffer))?;
            if self.ssh.is_some() && buffer.filled().len() > before {
                // Skip the text of login scripts. The daemon's first HTTP/2 frame starts with a zero byte.
                let text = buffer.filled()[before..].iter().take_while(|byte| **byte != 0).count();
                buffer.filled_mut().copy_within(before + text.., before);
                buffer.set_filled(buffer.filled().len() - text);
                if buffer.filled().len() == before {
                    continue;
                }
            }
            let ssh = self.ssh.take();
            let Some(mut ssh) = ssh.filter(|_| buffer.filled().len() == before) else { return Poll::Ready(Ok(())) };
            self.end = Some(Box::pin(async move { ssh.wait().await }));
        }
        let Some(end) = &mut self.end else { return Poll::Ready(Ok(())) };
        let status = ready!(end.as_mut().poll(cx))?;
        self.end = None;
        let why = match status.code() {
            Some(255) => "ssh does not get there",
            Some(127) => "rswarm is not installed there",
            _ => "rswarm does not get to it there",
        };
        SSH_END.set(Some(why));
        Poll::Ready(Err(io::Error::other(why)))
    }
}

/// Returns a variable of the environment, unless it is empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the address for which the default context stands.
pub fn default_address() -> String {
    variable(VARIABLE).or_else(|| variable(DOCKER_VARIABLE)).unwrap_or_else(|| DEFAULT.into())
}

/// Returns the context that applies if no flag names a context or a host.
///
/// # Errors
/// Returns an error if the configuration file cannot be read.
pub fn current_context() -> Result<String> {
    Ok(chosen_context()?.unwrap_or_else(|| DEFAULT_CONTEXT.into()))
}

/// Returns the context that the user has selected with a variable or with `context use`.
fn chosen_context() -> Result<Option<String>> {
    if variable(VARIABLE).is_some() {
        return Ok(Some(DEFAULT_CONTEXT.into()));
    }
    if let Some(name) = variable(CONTEXT_VARIABLE) {
        return Ok(Some(name));
    }
    // Without a home folder, the user cannot have selected a context.
    let Ok(path) = config::path() else { return Ok(None) };
    Ok(Some(Config::load(&path)?.current_context).filter(|name| !name.is_empty()))
}

/// Returns Docker's contexts if this program runs under Compose's name.
fn docker_contexts() -> Option<DockerContexts> {
    // Without `HOME`, as in a unit of systemd, Docker's client looks the user's folder up.
    let of_account = || Some(std::env::home_dir()?.join(".docker"));
    let folder = || config::chosen_folder().or_else(config::docker_folder).or_else(of_account).unwrap_or_default();
    compose::is_link(&std::env::args_os().next()?).then(|| DockerContexts(folder()))
}

/// Connects standard input and output with the daemon. [`Host::Ssh`] runs this on the other machine.
///
/// # Errors
/// Returns an error if no daemon listens on the socket.
pub async fn dial_stdio(host: &Host) -> Result<()> {
    let stream =
        host.open().await.map_err(|e| Error::NoManager(format!("cannot connect to the daemon at {host}: {e}")))?;
    let (mut reader, mut writer) = tokio::io::split(stream);
    let (mut input, mut output) = (tokio::io::stdin(), tokio::io::stdout());
    tokio::select! {
        // End as soon as the client or the daemon closes its side.
        _ = tokio::io::copy(&mut input, &mut writer) => {}
        _ = tokio::io::copy(&mut reader, &mut output) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_socket_paths_select_the_daemon_on_that_host() {
        let folder = tempfile::tempdir().unwrap();
        let socket = |name: &str| folder.path().join(name);
        std::fs::write(socket("rswarm.sock"), "").unwrap();
        let (given, own) = (format!("unix://{}", socket("docker.sock").display()), Host::Socket(socket("rswarm.sock")));
        let local = Host::Socket("/run/rswarm/rswarm.sock".into());
        let proofs = Proofs::default();
        assert_eq!(Host::of(None, Some(&given), &proofs).unwrap(), own);
        assert_eq!(Host::of(None, Some("unix:///var/run/docker.sock"), &proofs).unwrap(), local);
        let typo = Host::Socket("/nowhere/docker.sock".into());
        assert_eq!(Host::of(None, Some("/nowhere/docker.sock"), &proofs).unwrap(), typo);
        for (text, host) in [
            (given.as_str(), own),
            ("unix:///var/run/docker.sock", local.clone()),
            ("unix:///run/user/1000/docker.sock", local.clone()),
            ("unix:///run/podman/podman.sock", local),
            ("ssh://root@n1", Host::Ssh { target: "root@n1".into(), port: None }),
        ] {
            assert_eq!(Host::of_docker(text, &proofs).unwrap(), host, "{text}");
        }
        assert_eq!(Host::of_docker("tcp://n1:2376", &proofs).unwrap().to_string(), "tcp://n1:2376");
        assert!(Host::of_docker("npipe:////./pipe/x", &proofs).unwrap_err().to_string().contains("DOCKER_HOST"));
    }

    #[test]
    fn hosts_are_sockets_or_other_machines() {
        let (ca, cert, key) = (Some("/ca".into()), Some("/cert".into()), Some("/key".into()));
        let proofs = Proofs { ca, cert, key, skips_verify: true };
        let port = |name: &str, port| Host::Port {
            name: name.into(),
            port,
            certificates: proofs.certificates(),
            skips_verify: true,
        };
        let ssh = |target: &str, port| Host::Ssh { target: target.into(), port };
        for (text, host) in [
            ("unix:///run/a.sock", Host::Socket("/run/a.sock".into())),
            ("/run/a.sock", Host::Socket("/run/a.sock".into())),
            ("ssh://m1", ssh("m1", None)),
            ("ssh://root@m1:2222/", ssh("root@m1", Some(2222))),
            ("ssh://root@[2001:db8::1]:22", ssh("root@2001:db8::1", Some(22))),
            ("ssh://[2001:db8::1]", ssh("2001:db8::1", None)),
            ("tcp://m1", port("m1", 2376)),
            ("tcp://[2001:db8::1]:99", port("2001:db8::1", 99)),
        ] {
            assert_eq!(Host::parse(text, &proofs).unwrap(), host);
        }
        for wrong in [
            "http://10.0.0.1:2377",
            "tcp://:1",
            "https://",
            "unix://a.sock",
            "",
            "ssh://",
            "ssh://-oProxyCommand=x",
            "ssh://m1:ssh",
        ] {
            assert_eq!(Host::parse(wrong, &proofs).unwrap_err().code(), 2, "{wrong}");
        }
    }
}
