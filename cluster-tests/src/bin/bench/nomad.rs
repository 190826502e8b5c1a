//! Nomad agents, one on each host of a lab. They use TLS among themselves, and look for nothing outside the lab.

use std::io::BufReader;
use std::net::TcpStream;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use rswarm_lab::{Host, Lab, within};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::{self, Connection};
use crate::scheduling::Scheduler;
use crate::swarm::{Quorum, await_until};

const SERVERS: [&str; 3] = ["m1", "m2", "m3"];
const PROCESS: &str = "nomad";

pub struct Nomad {
    lab: Lab,
    workers: Vec<&'static str>,
    /// Holds the certificates, the settings, and the only program of the tasks.
    folder: TempDir,
    _cgroups: Cgroups,
}

impl Nomad {
    pub fn new(workers: usize) -> Result<Self> {
        let workers = Vec::from_iter(["w1", "w2"].into_iter().take(workers));
        let lab = Lab::builder().hosts(SERVERS.iter().chain(&workers).copied()).build()?;
        let nomad = Self { lab, workers, folder: tempfile::tempdir_in("/var/tmp")?, _cgroups: Cgroups };
        let script = "mkdir bin; cp $(command -v busybox) bin; nomad tls ca create; nomad tls cert create -server; nomad tls cert create -client";
        let made = Command::new("sh")
            .args(["-ec", script])
            .env("CHECKPOINT_DISABLE", "1")
            .current_dir(&nomad.folder)
            .output()?;
        ensure!(made.status.success(), "cannot prepare Nomad: {}", String::from_utf8_lossy(&made.stderr));
        SERVERS.iter().try_for_each(|host| nomad.start(host))?;
        // A worker that comes earlier waits for up to 30 s.
        let has_keys =
            |host: &&str| nomad.get(host, "/.well-known/jwks.json").is_ok_and(|all| !all["keys"][0].is_null());
        await_until("the servers have keys", || SERVERS.iter().all(has_keys))?;
        nomad.workers.iter().try_for_each(|host| nomad.start(host))?;
        nomad.await_whole()?;
        Ok(nomad)
    }

    fn get(&self, host: &str, path: &str) -> Result<Value> {
        self.connect(host)?.ask("GET", path, None)
    }

    fn settings(&self, host: &Host) -> Value {
        let (folder, is_server) = (self.folder.path().display(), SERVERS.contains(&host.name()));
        let (role, servers) =
            (if is_server { "server" } else { "client" }, SERVERS.map(|name| self.lab.host(name).address()));
        json!({
            "name": host.name(), "data_dir": "/var/lib/rswarm/nomad", "bind_addr": host.address(),
            "disable_update_check": true, "limits": {"http_max_conns_per_client": 0},
            "consul": {"address": "unix:///var/lib/rswarm/none", "auto_advertise": false, "server_auto_join": false, "client_auto_join": false},
            "vault": {"enabled": false},
            "tls": {
                "rpc": true, "verify_server_hostname": true, "ca_file": format!("{folder}/nomad-agent-ca.pem"),
                "cert_file": format!("{folder}/global-{role}-nomad.pem"), "key_file": format!("{folder}/global-{role}-nomad-key.pem"),
            },
            "server": {"enabled": is_server, "bootstrap_expect": 3, "server_join": {"retry_join": servers, "retry_interval": "1s"}},
            "client": {
                "enabled": !is_server, "servers": servers, "cpu_total_compute": 4000, "chroot_env": {format!("{folder}/bin"): "/bin"},
                "options": {"fingerprint.denylist": "env_aws,env_gce,env_azure,env_digitalocean,consul,vault", "driver.allowlist": "exec"},
            },
        })
    }
}

fn job(name: &str, count: usize, value: &str) -> Value {
    let task = json!({
        "Name": "t", "Driver": "exec", "Config": {"command": "/bin/busybox", "args": ["sleep", "100000"]}, "KillSignal": "SIGKILL",
        "Resources": {"CPU": 10, "MemoryMB": 32}, "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
    });
    let group = json!({"Name": "g", "Count": count, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [task]});
    json!({"Job": {"ID": name, "Meta": {"value": value}, "TaskGroups": [group]}})
}

impl Quorum for Nomad {
    fn name(&self) -> &'static str {
        PROCESS
    }

    fn lab(&self) -> &Lab {
        &self.lab
    }

    fn members(&self) -> Vec<&str> {
        SERVERS.to_vec()
    }

    fn leader(&self, asked: &str) -> Result<String> {
        let address = self.get(asked, "/v1/status/leader")?;
        let is_it = |name: &&str| address == format!("{}:4647", self.lab.host(name).address());
        Ok(SERVERS.into_iter().find(is_it).context("no server is the leader")?.to_owned())
    }

    fn is_whole(&self) -> bool {
        let count = |all: &Value, key: &str, value: Value| {
            all.as_array().into_iter().flatten().filter(|own| own[key] == value).count()
        };
        SERVERS.iter().all(|host| {
            let [raft, nodes] =
                ["/v1/operator/raft/configuration", "/v1/nodes"].map(|path| self.get(host, path).unwrap_or_default());
            count(&raft["Servers"], "Voter", json!(true)) == SERVERS.len()
                && count(&nodes, "Status", json!("ready")) == self.workers.len()
        })
    }

    fn write(&self, host: &str, name: &str) -> Result<()> {
        self.submit(&mut self.connect(host)?, name, 0)
    }

    fn kill(&self, host: &str) -> Result<()> {
        self.lab.find(host)?.kill(PROCESS)
    }

    fn start(&self, name: &str) -> Result<()> {
        let (host, file) = (self.lab.find(name)?, self.folder.path().join(format!("{name}.json")));
        std::fs::write(&file, self.settings(host).to_string())?;
        let (path, config) = (format!("PATH={}", std::env::var("PATH")?), format!("-config={}", file.display()));
        host.spawn(PROCESS, &["env", "-i", &path, "CHECKPOINT_DISABLE=1", PROCESS, "agent", &config])
    }
}

impl Scheduler for Nomad {
    fn connect(&self, host: &str) -> Result<Connection> {
        let address = format!("{}:4646", self.lab.find(host)?.address());
        let stream = within(&self.lab.client().network(), move || Ok(TcpStream::connect(address)?))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(http::TIMEOUT))?;
        Ok(Connection(BufReader::new(Box::new(stream))))
    }

    fn submit(&self, api: &mut Connection, name: &str, tasks: usize) -> Result<()> {
        api.fetch("POST", "/v1/jobs", Some(&job(name, tasks, ""))).map(drop)
    }

    fn relabel(&self, api: &mut Connection, name: &str, value: &str) -> Result<()> {
        api.fetch("POST", "/v1/jobs", Some(&job(name, 0, value))).map(drop)
    }

    fn running_tasks(&self, name: &str) -> Result<u64> {
        Ok(self.get("m1", &format!("/v1/job/{name}/summary"))?["Summary"]["g"]["Running"].as_u64().unwrap_or(0))
    }
}

/// Nomad's cgroups are outside the lab's. Dropping this removes the empty ones.
struct Cgroups;

impl Drop for Cgroups {
    fn drop(&mut self) {
        let script = "find /sys/fs/cgroup/*/nomad /sys/fs/cgroup/nomad.slice -depth -type d -exec rmdir {} +";
        drop(Command::new("sh").args(["-c", script]).output());
    }
}
