//! Reads the containers and volumes that Docker has on this host: from its socket, or else from its data folder.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::docker_call::get;
use crate::errors::Result;
use crate::host::Host;
use crate::patience::waits_for;

/// Maximum time for all answers of one daemon. After that, its data folder answers.
const ANSWER_WAIT: Duration = Duration::from_secs(15);
const USUAL_ROOTS: [&str; 2] = ["/var/lib/docker", "/var/snap/docker/common/var-lib-docker"];
/// Files that may contain dockerd's flags, and a folder with more of them.
const FLAG_FILES: [&str; 3] =
    ["/etc/default/docker", "/etc/systemd/system/docker.service", "/lib/systemd/system/docker.service"];
const DROP_INS: &str = "/etc/systemd/system/docker.service.d";

#[derive(Default)]
pub struct Docker {
    pub containers: Vec<Container>,
    /// The folder of each volume, by its name.
    pub volumes: BTreeMap<String, PathBuf>,
    /// Reasons why these lists may be incomplete.
    pub gaps: Vec<String>,
}

pub struct Container {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub state: State,
    pub mounts: Vec<Mounted>,
    pub origin: Origin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Running {
        pid: u64,
    },
    /// Docker starts the container when dockerd starts.
    Returns,
    Stopped,
}

pub struct Mounted {
    /// Empty for a bind mount.
    pub volume: String,
    pub source: PathBuf,
    pub target: PathBuf,
    pub is_writable: bool,
}

impl Mounted {
    /// Returns whether Docker has chosen the volume's name.
    pub fn is_anonymous(&self) -> bool {
        self.volume.len() == 64 && self.volume.bytes().all(|digit| digit.is_ascii_hexdigit())
    }
}

pub enum Origin {
    Socket(PathBuf),
    /// The container's `hostconfig.json`.
    File(PathBuf),
}

impl Docker {
    pub async fn on_this_host() -> Self {
        let before = waits_for("Docker on this host has not answered yet");
        let (mut docker, running) = (Self::default(), running_daemons());
        let (mut answered, mut failures) = (Vec::new(), Vec::new());
        for socket in sockets() {
            // On a connection, systemd would start a stopped dockerd, and with it the old containers.
            if super::systemd::is_running() && running.is_empty() && !socket.with_extension("pid").exists() {
                continue;
            }
            match tokio::time::timeout(ANSWER_WAIT, docker.ask(&socket)).await {
                Ok(Ok(root)) => answered.extend(root),
                Ok(Err(error)) => failures.push(error.to_string()),
                Err(_) => failures.push(format!("{} does not answer", socket.display())),
            }
        }
        let mut unread = roots(running);
        // With `userns-remap`, the daemon names a folder inside its root.
        unread.retain(|root| !answered.iter().any(|known: &PathBuf| known.starts_with(root)));
        if unread.is_empty() {
            docker.gaps = failures;
        }
        for root in unread {
            if let Err(error) = docker.read_root(&root) {
                docker.gaps.push(format!("cannot read {}: {error}", root.display()));
            }
        }
        waits_for(before);
        docker
    }

    /// Adds a daemon's objects, and returns its data folder. `None` if nobody listens, or rswarm itself does.
    async fn ask(&mut self, socket: &Path) -> Result<Option<PathBuf>> {
        let host = Host::Socket(socket.to_owned());
        if host.open().await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
            || text(&get(&host, "/version").await?["Platform"]["Name"]).starts_with("rswarm")
        {
            return Ok(None);
        }
        let mut containers = Vec::new();
        for listed in items(&get(&host, "/containers/json?all=1").await?) {
            match get(&host, &format!("/containers/{}/json", text(&listed["Id"]))).await {
                Ok(found) => {
                    containers.push(Container::of(&found, &found["HostConfig"], Origin::Socket(socket.into())))
                }
                Err(error) if error.to_string().contains("No such container") => {}
                Err(error) => return Err(error),
            }
        }
        for volume in items(&get(&host, "/volumes").await?["Volumes"]) {
            self.volumes.insert(text(&volume["Name"]).into(), text(&volume["Mountpoint"]).into());
        }
        let root = PathBuf::from(text(&get(&host, "/info").await?["DockerRootDir"]));
        self.containers.append(&mut containers);
        Ok(Some(root.canonicalize().unwrap_or(root)))
    }

    fn read_root(&mut self, root: &Path) -> io::Result<()> {
        for (name, folder) in entries(&root.join("volumes"))? {
            if folder.is_dir() {
                self.volumes.entry(name).or_insert(folder.join("_data"));
            }
        }
        for (_, folder) in entries(&root.join("containers"))? {
            let file = folder.join("hostconfig.json");
            self.containers.push(Container::of(
                &json(&folder.join("config.v2.json"))?,
                &json(&file)?,
                Origin::File(file),
            ));
        }
        // With `userns-remap`, the data is in a folder named UID.GID.
        for (name, folder) in entries(root)? {
            if name.split_once('.').is_some_and(|(user, group)| user.parse::<u32>().and(group.parse::<u32>()).is_ok()) {
                self.read_root(&folder)?;
            }
        }
        Ok(())
    }
}

impl Container {
    /// Reads the answer of `docker inspect`, or the similar files on disk.
    pub fn of(config: &Value, host_config: &Value, origin: Origin) -> Self {
        let pid = config["State"]["Pid"].as_u64().unwrap_or(0);
        let was_running = config["State"]["Running"] == true;
        // After a crash, the files still say that the container runs, and another process may have its pid.
        let is_alive = matches!(origin, Origin::Socket(_))
            || std::fs::read_to_string(format!("/proc/{pid}/cgroup"))
                .is_ok_and(|groups| groups.contains(text(&config["ID"])));
        // Only the files have this field. A daemon that answers has already restarted such containers.
        let was_interrupted = config["HasBeenManuallyStopped"] == false;
        let state = match text(&host_config["RestartPolicy"]["Name"]) {
            _ if was_running && is_alive => State::Running { pid },
            "always" => State::Returns,
            "unless-stopped" if was_interrupted => State::Returns,
            "on-failure" if was_interrupted && (was_running || config["State"]["ExitCode"] != 0) => State::Returns,
            _ => State::Stopped,
        };
        let on_disk = config["MountPoints"].as_object().into_iter().flat_map(|all| all.values());
        let mounts = items(&config["Mounts"]).iter().chain(on_disk).map(|mount| Mounted {
            volume: text(&mount["Name"]).into(),
            source: text(&mount["Source"]).into(),
            target: text(&mount["Destination"]).into(),
            is_writable: mount["RW"] != false,
        });
        let labels = config["Config"]["Labels"].as_object().into_iter().flatten();
        Self {
            name: text(&config["Name"]).trim_start_matches('/').into(),
            labels: labels.map(|(key, value)| (key.clone(), text(value).into())).collect(),
            state,
            mounts: mounts.collect(),
            origin,
        }
    }
}

/// Returns the sockets that exist, including that of a rootless daemon.
fn sockets() -> BTreeSet<PathBuf> {
    let mut all = rswarm_types::spec::DOCKER_SOCKETS.map(PathBuf::from).to_vec();
    all.extend(std::env::var("DOCKER_HOST").unwrap_or_default().strip_prefix("unix://").map(PathBuf::from));
    all.extend(std::env::var_os("XDG_RUNTIME_DIR").map(|folder| Path::new(&folder).join("docker.sock")));
    all.iter().filter_map(|path| path.canonicalize().ok()).collect()
}

/// Returns the command line of each dockerd.
fn running_daemons() -> Vec<String> {
    let mut processes = entries(Path::new("/proc")).unwrap_or_default();
    processes.retain(|(_, process)| fs::read(process.join("comm")).is_ok_and(|name| name == b"dockerd\n"));
    processes.iter().filter_map(|(_, process)| fs::read_to_string(process.join("cmdline")).ok()).collect()
}

/// Returns the data folders that exist. The usual ones count only if Docker's settings name no other.
fn roots(mut commands: Vec<String>) -> BTreeSet<PathBuf> {
    let drop_ins = entries(Path::new(DROP_INS)).unwrap_or_default().into_iter().map(|(_, path)| path);
    commands.extend(drop_ins.chain(FLAG_FILES.map(PathBuf::from)).filter_map(|path| fs::read_to_string(path).ok()));
    let mut all = flag_values(&commands, "--data-root");
    for file in flag_values(&commands, "--config-file").into_iter().chain(["/etc/docker/daemon.json".into()]) {
        all.extend(json(&file).unwrap_or_default()["data-root"].as_str().map(PathBuf::from));
    }
    if !all.iter().any(|root| root.exists()) {
        all.extend(USUAL_ROOTS.map(PathBuf::from));
    }
    all.extend(std::env::var_os("HOME").map(|home| Path::new(&home).join(".local/share/docker")));
    all.iter().filter_map(|path| path.canonicalize().ok()).collect()
}

/// Returns whether a running dockerd has the setting `iptables: false`. Its ports then pass the chain `INPUT`.
pub fn leaves_iptables_alone() -> bool {
    let commands = running_daemons();
    let mut files = flag_values(&commands, "--config-file").into_iter().chain(["/etc/docker/daemon.json".into()]);
    flag_values(&commands, "--iptables").iter().any(|value| ["false", "0"].map(Path::new).contains(&value.as_path()))
        || files.any(|file| json(&file).unwrap_or_default()["iptables"] == false)
}

fn flag_values(commands: &[String], flag: &str) -> Vec<PathBuf> {
    let lines = commands.iter().flat_map(|text| text.lines()).filter(|line| !line.trim_start().starts_with('#'));
    let words: Vec<&str> =
        lines.flat_map(|line| line.split([' ', '\t', '\0', '=', '"', '\''])).filter(|word| !word.is_empty()).collect();
    words.windows(2).filter(|pair| pair[0] == flag).map(|pair| pair[1].into()).collect()
}

/// Returns the names and paths in a folder. A missing folder is empty.
fn entries(folder: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        all => {
            all?.map(|entry| entry.map(|entry| (entry.file_name().to_string_lossy().into(), entry.path()))).collect()
        }
    }
}

/// Reads a JSON file. A missing file is null.
fn json(path: &Path) -> io::Result<Value> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Value::Null),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
