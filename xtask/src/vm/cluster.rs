//! Tests a cluster of two virtual machines, a manager and a worker. Each has its own kernel. Also checks what remains
//! after a power failure.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use super::emulator::Emulator;
use super::lan::{Lan, SUBNET_V4, SUBNET_V6};
use super::machine::{Machine, Output, Size};
use super::steps::{ensure, step, until};
use super::wire::Message;
use crate::{Result, images, lab};

const SIZE: Size = Size { memory_mib: 1024, cpus: 1, counts_instructions: false };
/// Names and numbers of the machines and the host, for /etc/hosts.
const HOSTS: &str = "m1:1,w1:2,registry:254";
pub const IMAGE: &str = "busybox:1.35";
const PORT: u16 = 8080;
/// Exit code of `join` if no manager answers in time.
const UNAVAILABLE: u8 = 4;
/// Text that must not be readable on the network.
const CANARY: &str = "a-canary-in-a-coal-mine";

/// Lifetime of the keys for encrypted networks. Nodes must learn a new key within an eighth of this time.
const KEY_LIFE_S: u32 = 120;
/// Value for a port that the kernel uses: `ss` prints no program for it.
const KERNEL: &str = "";
/// Script that writes the daemon's configuration and kills the daemon. The loop in boot.sh then starts it again.
const RESTART: &str = r#"
echo "$0" > /etc/rswarm/config.toml
pid=$(cat /run/daemon.pid)
kill "$pid"
while [ -e "/proc/$pid" ]; do sleep 0.2; done
"#;

/// Both machines, with everything needed to start them.
pub struct Cluster<'a> {
    pub lan: &'a Lan,
    manager_emulator: &'a Emulator,
    worker_emulator: &'a Emulator,
    pub manager: Machine,
    pub worker: Machine,
}

/// Runs all steps in order. Each step depends on the previous ones.
pub fn run(lan: &mut Lan, emulator: &Emulator) -> Result<()> {
    std::fs::hard_link(lab::binary("rswarm"), lan.daemon())?;
    let mut cluster = Cluster::new(lan, emulator, emulator)?;
    step("two machines start, each with a daemon", || cluster.start())?;
    step("the machines use only cgroup v2", || cluster.has_only_cgroup_v2())?;
    step("the worker is configured to encrypt in user space", || cluster.configure())?;
    step("init on the manager, and join on the worker", || cluster.form(&[]))?;
    step("a service runs a container with a memory limit on each machine", || cluster.deploy())?;
    step("containers on both machines reach the service by its name", || cluster.names())?;
    step("the published port works on both machines with IPv4 and IPv6, and shows the client's address", || {
        cluster.port()
    })?;
    step("an encrypted network works, and its data is not readable on the wire", || cluster.encrypted())?;
    step("the manager uses the kernel's WireGuard, and the worker netd's", || {
        cluster.ensure_sealed_by(&[(&cluster.manager, KERNEL), (&cluster.worker, "rswarm")])
    })?;
    cluster.worker_without_power()?;
    cluster.manager_without_power()?;
    step("both nodes replace their keys for the encrypted network without packet loss", || cluster.new_keys())?;
    step("at two sites, the machines reach each other directly, through the relay, and directly again", || {
        cluster.sites()
    })
}

impl<'a> Cluster<'a> {
    /// Creates the machines, without turning them on.
    pub fn new(lan: &'a mut Lan, manager_emulator: &'a Emulator, worker_emulator: &'a Emulator) -> Result<Self> {
        let manager = Machine::new(lan, "m1", 1, SIZE)?;
        let worker = Machine::new(lan, "w1", 2, SIZE)?;
        Ok(Cluster { lan, manager_emulator, worker_emulator, manager, worker })
    }

    /// Turns both machines on, and waits until their daemons answer.
    pub fn turn_on(&mut self) -> Result<()> {
        let booting = [
            self.manager.turn_on(self.lan, self.manager_emulator, HOSTS)?,
            self.worker.turn_on(self.lan, self.worker_emulator, HOSTS)?,
        ];
        booting.into_iter().try_for_each(|machine| machine.wait().map(drop))?;
        [&self.manager, &self.worker].into_iter().try_for_each(Self::until_daemon_answers)
    }

    /// Restarts a machine's daemon with these settings.
    pub fn restart(machine: &Machine, settings: &str) -> Result<()> {
        machine.ask(&["sh", "-c", RESTART, settings])?;
        Self::until_daemon_answers(machine)
    }

    fn until_daemon_answers(machine: &Machine) -> Result<()> {
        until(|| machine.ask(&["rswarm", "info"]).map(|_| true))
    }

    fn start(&mut self) -> Result<()> {
        self.turn_on()?;
        for machine in [&self.manager, &self.worker] {
            let archive = images::archive("busybox").display().to_string();
            machine.ask(&["rswarm", "image", "load", "--input", &archive])?;
        }
        Ok(())
    }

    fn has_only_cgroup_v2(&self) -> Result<()> {
        for machine in [&self.manager, &self.worker] {
            let kinds = machine.ask(&["sh", "-c", "awk '$3 ~ /^cgroup/ { print $3 }' /proc/mounts"])?;
            ensure(kinds == "cgroup2\n", || format!("{} has {kinds:?}", machine.name))?;
        }
        Ok(())
    }

    /// Configures the daemons. This must happen before they join a cluster, because the type of encryption does not
    /// change while encrypted networks are in use.
    fn configure(&self) -> Result<()> {
        let keys = format!("tunnel-key-life = \"{KEY_LIFE_S}s\"");
        for (machine, settings) in
            [(&self.manager, keys.clone()), (&self.worker, format!("{keys}\nuser-space-tunnels = true"))]
        {
            Self::restart(machine, &settings)?;
        }
        Ok(())
    }

    /// Creates the cluster with these options of `init`, and joins the worker.
    pub fn form(&self, options: &[&str]) -> Result<()> {
        self.manager.ask(&[&["rswarm", "init"], options].concat())?;
        let token = self.manager.ask(&["rswarm", "join-token", "--quiet", "worker"])?;
        let join = ["rswarm", "join", "--token", token.trim(), &format!("{SUBNET_V4}1:2377")];
        // An emulated manager can be busy with its first networks for longer than `join` waits.
        let mut output = Output::default();
        let has_ended = until(|| {
            output = self.worker.run(&join)?;
            Ok(output.code != UNAVAILABLE)
        });
        let said = String::from_utf8_lossy(&output.err);
        has_ended.map_err(|error| format!("{error}: {said}"))?;
        ensure(output.code == 0, || format!("join ended with {}: {said}", output.code))?;
        self.until_ready()
    }

    /// Waits until both nodes are ready.
    fn until_ready(&self) -> Result<()> {
        until(|| {
            let nodes = self.manager.ask(&["rswarm", "node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
            let ready: BTreeSet<&str> = nodes.lines().map(str::trim).collect();
            ensure(ready == BTreeSet::from(["m1 Ready", "w1 Ready"]), || format!("{ready:?}"))?;
            Ok(true)
        })
    }

    pub fn deploy(&self) -> Result<()> {
        self.create_network("back", &["--ipv6"])?;
        // A node whose daemon has just restarted gets no task yet.
        self.until_ready()?;
        let publish = format!("{PORT}:80");
        let service = ["--name", "web", "--replicas", "2", "--network", "back", "--publish", &publish];
        self.create_service(&[&service[..], &["--limit-memory", "64M", IMAGE]].concat())?;
        self.until_running(&["m1", "w1"])?;
        for machine in [&self.manager, &self.worker] {
            let limits = machine.ask(&["sh", "-c", "find /sys/fs/cgroup -name memory.max | xargs cat"])?;
            ensure(limits.lines().any(|limit| limit == "67108864"), || format!("{} has no such limit", machine.name))?;
        }
        Ok(())
    }

    pub fn create_network(&self, name: &str, options: &[&str]) -> Result<()> {
        let command = ["rswarm", "network", "create", "--driver", "overlay", "--attachable"];
        self.manager.ask(&[&command[..], options, &[name]].concat()).map(drop)
    }

    /// Creates a service with a web server that returns the names of the container and the client.
    fn create_service(&self, options: &[&str]) -> Result<()> {
        let command = ["rswarm", "service", "create", "--detach", "--no-resolve-image"];
        let server = ["httpd", "-f", "-p", "80", "-h", "/www"];
        self.manager.ask(&[&command[..], options, &server].concat()).map(drop)
    }

    /// Waits until the service's tasks run on exactly these machines.
    pub fn until_running(&self, machines: &[&str]) -> Result<()> {
        let list = ["rswarm", "service", "ps", "--no-trunc", "--filter", "desired-state=running"];
        until(|| {
            let tasks = self
                .manager
                .ask(&[&list[..], &["--format", "{{.Node}} {{.CurrentState}} {{.Error}}", "web"]].concat())?;
            let mut running: Vec<&str> =
                tasks.lines().filter_map(|task| task.split_once(" Running")).map(|(node, _)| node).collect();
            running.sort_unstable();
            ensure(running == machines, || format!("the tasks are: {tasks}"))?;
            Ok(true)
        })
    }

    /// Returns a web page, requested from a new container on `machine`.
    fn fetch(machine: &Machine, network: &str, url: &str) -> Result<String> {
        let run = ["rswarm", "run", "--rm", "--network", network, IMAGE];
        machine.ask(&[&run[..], &["timeout", "20", "wget", "-q", "-O", "-", url]].concat())
    }

    pub fn names(&self) -> Result<()> {
        for machine in [&self.manager, &self.worker] {
            let mut seen = BTreeSet::new();
            until(|| {
                seen.insert(Self::fetch(machine, "back", "http://web/cgi-bin/hostname")?);
                Ok(seen.len() == 2)
            })?;
        }
        Ok(())
    }

    pub fn port(&self) -> Result<()> {
        for number in [1, 2] {
            for (url, client) in [
                (format!("http://{SUBNET_V4}{number}:{PORT}/cgi-bin/client"), format!("{SUBNET_V4}254\n")),
                (format!("http://[{SUBNET_V6}{number}]:{PORT}/cgi-bin/client"), format!("{SUBNET_V6}254\n")),
            ] {
                // Request the page several times, so that both tasks answer, including the one on the other machine.
                for _ in 0..4 {
                    until(|| self.visit(&url).map(|_| true))?;
                    // For IPv6 clients, the page contains the opening bracket of the address.
                    let seen = self.visit(&url)?.replace('[', "");
                    ensure(seen == client, || format!("{url} saw {seen:?}, not {client:?}"))?;
                }
            }
        }
        Ok(())
    }

    /// Returns a web page, requested from a client outside of the cluster.
    fn visit(&self, url: &str) -> Result<String> {
        let arguments = ["--silent", "--show-error", "--fail", "--max-time", "20", url];
        crate::sh::output(self.lan.command("curl").args(arguments))
    }

    fn encrypted(&self) -> Result<()> {
        self.create_network("sealed", &["--opt", "encrypted"])?;
        // `sealed-guest` keeps the manager on the network between the requests.
        for (name, network, node) in
            [("clear-web", "back", "w1"), ("sealed-web", "sealed", "w1"), ("sealed-guest", "sealed", "m1")]
        {
            let constraint = format!("node.hostname=={node}");
            self.create_service(&["--name", name, "--network", network, "--constraint", &constraint, IMAGE])?;
        }
        for (network, name, is_read) in [("back", "clear-web", true), ("sealed", "sealed-web", false)] {
            until(|| Self::fetch(&self.manager, network, &format!("http://{name}/")).map(|_| true))?;
            let seen = self.on_the_wire(|| Self::fetch(&self.manager, network, &format!("http://{name}/?{CANARY}")))?;
            let was_read = seen.windows(CANARY.len()).any(|window| window == CANARY.as_bytes());
            ensure(seen.len() > 1_000 && was_read == is_read, || {
                format!("of network {network} {} bytes were captured; read on the wire: {was_read}", seen.len())
            })?;
        }
        self.manager.ask(&["rswarm", "service", "rm", "clear-web"]).map(drop)
    }

    /// Runs `body` and returns all network traffic of the worker during this time.
    fn on_the_wire<T>(&self, body: impl FnOnce() -> Result<T>) -> Result<Vec<u8>> {
        let capture = self.lan.folder.join("capture");
        let mut command = self.lan.command("tcpdump");
        command
            .args(["-Z", "root", "-i", &self.worker.port(), "-s", "0", "-U", "-w"])
            .arg(&capture)
            .stderr(Stdio::null());
        let mut sniffer = command.spawn()?;
        let began = until(|| Ok(capture.metadata().is_ok_and(|file| file.len() > 0)));
        let done = began.and_then(|()| body());
        std::thread::sleep(Duration::from_secs(1));
        sniffer.kill()?;
        sniffer.wait()?;
        done?;
        let bytes = std::fs::read(&capture)?;
        std::fs::remove_file(&capture)?;
        Ok(bytes)
    }

    /// Checks which program uses the port for encrypted networks on each machine. [`KERNEL`] stands for the kernel.
    fn ensure_sealed_by(&self, expected: &[(&Machine, &str)]) -> Result<()> {
        for (machine, program) in expected {
            let sockets = machine.ask(&["ss", "-Hlunp", "sport = :51820"])?;
            let holder = sockets.split('"').nth(1).unwrap_or(KERNEL);
            ensure(!sockets.is_empty() && holder == *program, || format!("{} has {sockets:?}", machine.name))?;
        }
        Ok(())
    }

    fn new_keys(&self) -> Result<()> {
        let list = ["rswarm", "node", "inspect", "--format", "{{json .Description.TunnelKeys}}", "m1", "w1"];
        let keys = || -> Result<BTreeSet<String>> {
            // Keys are 32 bytes in base64, which has 44 characters.
            let text = self.manager.ask(&list)?;
            Ok(text.split('"').filter(|part| part.len() == 44).map(str::to_owned).collect())
        };
        let before = keys()?;
        let seconds = (KEY_LIFE_S * 5 / 4).to_string();
        let run = ["rswarm", "run", "--rm", "--network", "sealed", IMAGE];
        let pings = self.manager.ask(&[&run[..], &["ping", "-q", "-c", &seconds, "tasks.sealed-web"]].concat())?;
        ensure(pings.contains(" 0% packet loss"), || pings)?;
        let after = keys()?;
        ensure(before.len() >= 2 && before.is_disjoint(&after), || format!("the keys were {before:?}, are {after:?}"))
    }

    fn sites(&self) -> Result<()> {
        self.manager.ask(&["rswarm", "node", "update", "--site", "far", "w1"])?;
        let firewall = |rule: &str| {
            let table = format!(
                "table inet wan; delete table inet wan; table inet wan {{ chain in {{ type filter hook input priority 0; {rule} }}; }}"
            );
            self.worker.ask(&["nft", &table])
        };
        for (rule, path) in [("", "direct"), ("iif != lo udp dport 51820 drop;", "relayed"), ("", "direct")] {
            firewall(rule)?;
            until(|| {
                Ok(self.manager.ask(&["rswarm", "node", "ls", "--format", "{{.Paths}}"])?.matches(path).count() == 2)
            })?;
            self.manager.ask(&[
                "rswarm",
                "service",
                "update",
                "--detach",
                "--no-resolve-image",
                "--endpoint-prefer",
                "any",
                "web",
            ])?;
            let seen = self.on_the_wire(|| self.names())?;
            ensure(!seen.windows(b"cgi-bin".len()).any(|window| window == b"cgi-bin"), || {
                format!("a {path} request was readable")
            })?;
            self.port()?;
        }
        Ok(())
    }

    fn worker_without_power(&mut self) -> Result<()> {
        let volumes = step("the worker loses power while it creates volumes", || {
            let made = acknowledged(&self.worker, "rswarm volume create")?;
            self.worker.cut_power()?;
            Ok(made)
        })?;
        step("its tasks run on the manager, and the port answers there", || {
            self.until_running(&["m1", "m1"])?;
            until(|| self.visit(&format!("http://{SUBNET_V4}1:{PORT}/")).map(|_| true))
        })?;
        step("turned on again, it is a member as before, with each volume that it had said was made", || {
            self.worker.turn_on(self.lan, self.worker_emulator, HOSTS)?.wait()?;
            self.until_ready()?;
            has_all(&self.worker, "rswarm volume ls --quiet", &volumes)
        })?;
        step("the worker runs tasks again, and the published port works on it", || {
            let spread = ["--detach", "--force", "--replicas-max-per-node", "1", "web"];
            self.manager.ask(&[&["rswarm", "service", "update"][..], &spread].concat())?;
            self.until_running(&["m1", "w1"])?;
            self.port()
        })
    }

    fn manager_without_power(&mut self) -> Result<()> {
        let networks = step("the only manager loses power while it creates networks", || {
            let made = acknowledged(&self.manager, "rswarm network create --driver overlay")?;
            self.manager.cut_power()?;
            Ok(made)
        })?;
        step("without a manager, the published port still works on the worker", || {
            until(|| self.visit(&format!("http://{SUBNET_V4}2:{PORT}/")).map(|_| true))
        })?;
        step("after a restart, the manager has the cluster, the service and all acknowledged networks", || {
            self.manager.turn_on(self.lan, self.manager_emulator, HOSTS)?.wait()?;
            self.until_ready()?;
            has_all(&self.manager, "rswarm network ls --format {{.Name}}", &networks)?;
            self.until_running(&["m1", "w1"])?;
            self.port()
        })
    }
}

/// Runs `create NAME` in a loop, and returns the names of the created objects as soon as there are a few. The next
/// command is still running then.
fn acknowledged(machine: &Machine, create: &str) -> Result<BTreeSet<String>> {
    const ENOUGH: usize = 8;
    let script = format!("i=0; while i=$((i+1)); {create} made$i > /dev/null; do echo made$i; done");
    let (mut said, mut errors) = (String::new(), String::new());
    for message in machine.start(&["sh", "-c", &script])? {
        match message {
            Message::Out(_, bytes) => said.push_str(&String::from_utf8_lossy(&bytes)),
            Message::Err(_, bytes) => errors.push_str(&String::from_utf8_lossy(&bytes)),
            _ => {}
        }
        if said.lines().count() >= ENOUGH {
            return Ok(said.lines().map(str::to_owned).collect());
        }
    }
    Err(format!("{} created {} objects, then failed: {}", machine.name, said.lines().count(), errors.trim()).into())
}

fn has_all(machine: &Machine, list: &str, names: &BTreeSet<String>) -> Result<()> {
    let found = machine.ask(&list.split(' ').collect::<Vec<_>>())?;
    let found: BTreeSet<String> = found.lines().map(|name| name.trim().to_owned()).collect();
    let lost: Vec<&String> = names.difference(&found).collect();
    ensure(lost.is_empty(), || format!("{} lost {lost:?} of {names:?}", machine.name))
}
