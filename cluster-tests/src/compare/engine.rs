//! A host with Docker or with one release of rswarm, and the shell of its user.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use rswarm_lab::docker::ImageStore;
use rswarm_lab::{Host, Output, backup, docker, patience, shown, until};
use serde_json::Value;

use super::{previous_program, registry};

/// Name of the main process in all containers.
pub const SERVER: &str = "httpd";
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Time limit of a step. A deploy may wait for two backups.
const STEP_MAX: Duration = Duration::from_secs(180);

/// Gives a host its own `/srv`, with a line in fstab for an optional disk that never arrives.
const EQUIP: &str = r#"
mount -n --bind "$0" /srv
mkdir -p /srv/disk /srv/.disk /srv/.backups /srv/media/usb
echo 'UUID=0000-1111 /srv/media/usb ext4 nofail 0 2' > /run/fstab
[ ! -e /etc/fstab ] || mount -n --bind /run/fstab /etc/fstab
ln -s "$1" /run/lab/bin/"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dockerd {
    /// Debian 12's, which all tests have.
    Usual,
    /// That of Debian's unstable release, with the newest Compose.
    Newest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Docker(Dockerd),
    Present,
    Earlier,
}

pub struct Engine<'a> {
    pub host: &'a Host,
    pub program: Program,
}

impl<'a> Engine<'a> {
    pub fn start(host: &'a Host, program: Program) -> Result<Self> {
        let engine = Self { host, program };
        std::fs::create_dir_all(engine.outside("/srv/shop"))?;
        std::fs::write(engine.outside("/srv/.folder"), "/srv/shop")?;
        engine.boot(true)?;
        Ok(engine)
    }

    /// Returns the place of a path below the host's `/srv`, as seen from outside of the host.
    pub fn outside(&self, path: &str) -> PathBuf {
        self.host.data_dir().with_file_name("root").join(path.trim_start_matches('/'))
    }

    /// Returns the user's working folder.
    pub fn folder(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.outside("/srv/.folder"))?.trim_end().to_owned())
    }

    pub fn has_disk(&self) -> Result<bool> {
        Ok(self.host.exec(&["grep", "-q", " /srv/disk ", "/proc/self/mounts"])?.is_success())
    }

    fn boot(&self, has_disk: bool) -> Result<()> {
        self.host.exec(&["sh", "-ec", EQUIP, &shown(&self.outside("/srv")), &shown(&backup::restic()?)])?.text()?;
        if has_disk {
            self.host.exec(&["mount", "-n", "--bind", "/srv/.disk", "/srv/disk"])?.text()?;
        }
        self.start_daemon()
    }

    fn start_daemon(&self) -> Result<()> {
        let program = match self.program {
            Program::Docker(Dockerd::Usual) => return self.host.start_docker().map(drop),
            Program::Docker(Dockerd::Newest) => return self.host.start_newest_docker(ImageStore::Classic).map(drop),
            Program::Present => shown(&rswarm_lab::binary()?),
            Program::Earlier => shown(&previous_program()?),
        };
        self.host.exec(&["ln", "-sf", &program, "/run/lab/bin/rswarm"])?.text()?;
        self.host.spawn("daemon", &[&program, "daemon", "--insecure-registry", registry::ADDRESS])?;
        self.host.await_socket(PATIENCE).map(drop)
    }

    /// Cuts the power, and boots. A disk that was missing stays so.
    pub fn reboot(&self) -> Result<()> {
        let has_disk = self.has_disk()?;
        self.host.power_off()?;
        self.host.power_on()?;
        self.boot(has_disk)
    }

    /// Replaces the daemon with the present program, and waits until the cluster uses its features.
    pub fn upgrade(&mut self) -> Result<()> {
        self.host.stop_daemon(PATIENCE)?;
        self.program = Program::Present;
        self.start_daemon()?;
        let line = format!("rswarm info | grep -i 'feature level: {}'", rswarm_types::limits::FEATURE_LEVEL);
        until("the feature level has risen", PATIENCE, || self.run(&line).is_ok_and(|it| it.is_success())).map(drop)
    }

    /// Kills the main process of each container.
    pub fn crash(&self) -> Result<()> {
        let servers = self.host.container_processes(SERVER);
        for server in &servers {
            // The child for a request may have ended meanwhile. The wait below notices any other failure.
            let _ = server.signal(Signal::SIGKILL);
        }
        until("the servers have ended", PATIENCE, || servers.iter().all(|server| !server.is_alive())).map(drop)
    }

    /// Runs a line in the user's shell, where `docker` is the stock client for this engine.
    pub fn run(&self, line: &str) -> Result<Output> {
        let compose = match self.program {
            Program::Docker(Dockerd::Usual) => format!("'{}'", docker::compose()?),
            Program::Docker(Dockerd::Newest) => format!("'{}'", docker::newest_compose()?),
            Program::Present | Program::Earlier => "rswarm compose".to_owned(),
        };
        let script = format!(
            r#"export REGISTRY={} DOCKER_HOST=unix:///run/rswarm/docker.sock HOME=/run
            docker() {{ if [ "$1" = compose ]; then shift; {compose} "$@"; else command docker "$@"; fi; }}
            cd "$0" || exit; trap 'echo "$PWD" > /srv/.folder' EXIT
            {line}"#,
            registry::ADDRESS
        );
        self.host.exec_within(&["sh", "-c", &script, &self.folder()?], STEP_MAX)
    }

    /// Returns the body of an answer from Docker's API.
    pub fn get(&self, path: &str) -> Result<String> {
        let mut socket = UnixStream::connect(self.host.socket().with_file_name("docker.sock"))?;
        socket.set_read_timeout(Some(PATIENCE * patience()))?;
        write!(socket, "GET {path} HTTP/1.0\r\n\r\n")?;
        let mut answer = Vec::new();
        socket.read_to_end(&mut answer)?;
        let answer = String::from_utf8_lossy(&answer);
        let (head, body) = answer.split_once("\r\n\r\n").context("the answer has no body")?;
        ensure!(head.split(' ').nth(1) == Some("200"), "GET {path}: {body}");
        Ok(body.to_owned())
    }

    /// Returns the list at this JSON pointer in an answer from Docker's API.
    pub fn list(&self, path: &str, pointer: &str) -> Result<Vec<Value>> {
        let answer: Value = serde_json::from_str(&self.get(path)?)?;
        Ok(answer.pointer(pointer).and_then(Value::as_array).cloned().unwrap_or_default())
    }
}
