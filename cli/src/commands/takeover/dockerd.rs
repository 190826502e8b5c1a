//! Stops and starts Docker's daemon. It never leaves its swarm, which is the way back.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rswarm_types::limits::DATA_PATH_PORT;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::docker::Docker;
use super::{cannot, until};
use crate::commands::docker_call::get;
use crate::commands::docker_state::text;
use crate::commands::systemd::{self, systemctl};
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::local_daemon::{folders, remove_links};

/// Maximum time until dockerd and its containers have ended, or until it answers again.
const PATIENCE: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Dockerd {
    /// Units of systemd. They are masked, or else a reboot or a `docker` command would start the old services.
    Units(Vec<String>),
    /// A process that systemd has not started.
    Process { program: PathBuf, arguments: Vec<String>, folder: PathBuf, search_path: String },
}

/// Returns the id of the dockerd that serves a socket. With socket activation, the socket's peer is systemd.
async fn pid_of(socket: &Path) -> Option<i32> {
    let peer = tokio::net::UnixStream::connect(socket).await.ok().and_then(|stream| stream.peer_cred().ok()?.pid());
    let written = fs::read_to_string(socket.with_extension("pid")).ok().and_then(|text| text.trim().parse().ok());
    peer.into_iter().chain(written).find(|pid| is_dockerd(*pid))
}

fn is_dockerd(pid: i32) -> bool {
    // A process that has ended has no program, even before its parent has collected it.
    fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"dockerd\n")
        && fs::read_link(format!("/proc/{pid}/exe")).is_ok()
}

fn words(pid: i32, file: &str) -> Result<Vec<String>> {
    let path = PathBuf::from(format!("/proc/{pid}/{file}"));
    let bytes = fs::read(&path).map_err(cannot("read", &path))?;
    Ok(String::from_utf8_lossy(&bytes).split_terminator(['\0', '\n']).map(str::to_owned).collect())
}

impl Dockerd {
    pub async fn find(socket: &Path) -> Result<Self> {
        let unknown = || Error::Failed(format!("cannot find the process dockerd behind {}", socket.display()));
        let pid = pid_of(socket).await.ok_or_else(unknown)?;
        let groups = words(pid, "cgroup")?;
        let unit = groups.iter().filter_map(|line| line.rsplit('/').next()).find(|name| name.ends_with(".service"));
        if let Some(unit) = unit.filter(|_| systemd::is_running()) {
            let property =
                async |name, units: &[String]| systemctl(&["show", "--value", "--property", name], units).await;
            let mut units = vec![unit.to_owned()];
            if property("MainPID", &units).await?.trim() == pid.to_string() {
                let sockets = property("TriggeredBy", &units).await?;
                units.splice(..0, sockets.split_whitespace().map(str::to_owned));
                return match property("FragmentPath", &units).await?.lines().find(|path| path.starts_with("/etc/")) {
                    Some(path) => Err(Error::Failed(format!(
                        "systemd cannot mask {path}; move it to /usr/local/lib/systemd/system, and reenable the unit"
                    ))),
                    None => Ok(Self::Units(units)),
                };
            }
        }
        let link = |name: &str| fs::read_link(format!("/proc/{pid}/{name}")).map_err(|_| unknown());
        let search_path = words(pid, "environ")?.iter().find_map(|entry| Some(entry.strip_prefix("PATH=")?.to_owned()));
        let arguments = words(pid, "cmdline")?.into_iter().skip(1).collect();
        Ok(Self::Process {
            program: link("exe")?,
            arguments,
            folder: link("cwd")?,
            search_path: search_path.unwrap_or_default(),
        })
    }

    /// Returns what happens to the daemon, for the plan.
    pub fn fate(&self) -> String {
        match self {
            Self::Units(units) => format!("Docker stops, and {} will be masked.", units.join(" and ")),
            Self::Process { .. } => {
                "Docker stops. systemd has not started it, so you must keep it from starting at the next boot.".into()
            }
        }
    }

    /// Stops the daemon, and waits until its containers have ended.
    pub async fn stop(&self, socket: &Path) -> Result<()> {
        let (docker, pid) = (Docker::read(socket).await?, pid_of(socket).await);
        let pid = pid.ok_or_else(|| Error::Failed("cannot find the process dockerd any more".into()))?;
        match self {
            Self::Units(units) => {
                systemctl(&["mask"], units).await?;
                systemctl(&["stop"], units).await?;
            }
            Self::Process { .. } => {
                let sent = Pid::from_raw(pid).map_or(Ok(()), |pid| kill_process(pid, Signal::TERM));
                sent.map_err(|error| Error::Failed(format!("cannot stop dockerd: {error}")))?;
            }
        }
        until("dockerd has ended", PATIENCE, async || !is_dockerd(pid)).await?;
        // Services that mount Docker's socket get rswarm's only if the file is missing.
        if let Ok(file) = socket.canonicalize() {
            fs::remove_file(&file).map_err(cannot("remove", &file))?;
        }
        for container in &docker.containers {
            let Some(pid) = container.pid() else { continue };
            let runs = || {
                fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|own| own.contains(container.id()))
                    && fs::read_link(format!("/proc/{pid}/exe")).is_ok()
            };
            until(&format!("Docker's container {} has ended", container.facts.name), PATIENCE, async || !runs())
                .await?;
        }
        remove_networks(&docker).await
    }

    /// Starts the daemon, unless it runs. A process writes its messages to `log`.
    pub async fn start(&self, socket: &Path, log: &Path) -> Result<()> {
        let host = Host::Socket(socket.to_owned());
        let answers = async || get(&host, "/version").await.is_ok();
        match self {
            Self::Units(units) => {
                systemctl(&["unmask"], units).await?;
                systemctl(&["start"], units).await?;
            }
            Self::Process { program, arguments, folder, search_path } => {
                // A daemon that is shutting down answers no more, but still has its files.
                until("dockerd answers or has ended", PATIENCE, async || {
                    answers().await || pid_of(socket).await.is_none()
                })
                .await?;
                if answers().await {
                    return Ok(());
                }
                let output = File::create(log).map_err(cannot("create", log))?;
                let mut command = Command::new(program);
                command.args(arguments).current_dir(folder).env("PATH", search_path).process_group(0);
                command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output);
                let mut child = command.spawn().map_err(cannot("start", program))?;
                return tokio::select! {
                    answered = until("dockerd answers", PATIENCE, answers) => answered,
                    _ = child.wait() => Err(Error::Failed(format!("dockerd has ended at once; look at {}", log.display()))),
                };
            }
        }
        until("dockerd answers", PATIENCE, answers).await
    }
}

/// Removes the network namespaces that a stopped dockerd leaves. Their VXLAN devices would keep the port of overlay
/// networks. dockerd creates them again at its next start.
async fn remove_networks(docker: &Docker) -> Result<()> {
    // dockerd moves a device to the host before it deletes it, and may end in between. The device keeps its VXLAN id.
    let removed = remove_links(is_dockers_vxlan).await;
    removed.map_err(|error| Error::Failed(format!("cannot remove Docker's VXLAN devices: {error}")))?;
    let keys =
        docker.containers.iter().map(|container| Path::new(text(&container.json["NetworkSettings"]["SandboxKey"])));
    let folder = keys.filter_map(Path::parent).next().unwrap_or(Path::new("/var/run/docker/netns"));
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(cannot("read", folder))?,
    };
    for entry in entries {
        let path = entry.map_err(cannot("read", folder))?.path();
        folders::unmount(&path).and_then(|()| fs::remove_file(&path)).map_err(cannot("remove", &path))?;
    }
    // The kernel frees a namespace in the background.
    let is_free = async || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, DATA_PATH_PORT)).is_ok();
    until(&format!("port {DATA_PATH_PORT}/udp is free"), Duration::from_secs(30), is_free).await
}

/// Returns whether an interface has a name such as `vx-001001-uuyt5`: a VXLAN id, and the start of a network's id.
fn is_dockers_vxlan(name: &str) -> bool {
    let parts = name.strip_prefix("vx-").and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(id, network)| id.len() == 6 && u32::from_str_radix(id, 16).is_ok() && network.len() == 5)
}
