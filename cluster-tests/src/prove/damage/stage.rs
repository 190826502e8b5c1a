//! A cluster with acknowledged writes and a running service, and a user who follows the steps that rswarm prints.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::harm::{Target, damage};
use crate::prove::{Counts, ensure_no_panic};
use crate::sim::dice::Dice;
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, load, must, rswarm, start};
use rswarm_lab::page::type_lines;
use rswarm_lab::{Host, Lab, Process};

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
const WORKER: &str = "w1";
/// Maximum time for a daemon to stop.
const DAEMON: Duration = Duration::from_secs(60);
/// Files on each manager. The passphrase is also the content of the small configs.
const PASSPHRASE: &str = "/run/lab/passphrase";
const BALLAST: &str = "/run/lab/ballast";
const BACKUP: &str = "/run/lab/cluster.backup";

/// Starts of the lines with steps to recover.
const WITH_PEERS: &str = "if most managers still work";
const ALONE: &str = "if this is the only manager";
const AFTERWARDS: &str = "then, on a manager";

pub struct Stage<'a> {
    cluster: &'a Cluster,
    managers: Vec<&'a Host>,
    has_autolock: bool,
    /// Whether a log gets a second segment before it is damaged.
    has_ballast: bool,
    unlock_key: String,
    /// Id, name and label of each acknowledged config.
    configs: BTreeSet<String>,
    replicas: usize,
    containers: BTreeSet<(String, Process)>,
    pub counts: Counts,
}

/// Creates the hosts for this many managers and one worker.
pub fn hosts(managers: usize) -> Result<Cluster> {
    Ok(Cluster::on_disks(Lab::builder().hosts(MANAGERS.into_iter().take(managers).chain([WORKER])).build()?))
}

impl<'a> Stage<'a> {
    /// Forms the cluster, and starts the service.
    pub fn new(cluster: &'a Cluster, has_autolock: bool, has_ballast: bool) -> Result<Stage<'a>> {
        let managers: Vec<&Host> =
            cluster.names().filter(|name| *name != WORKER).map(|name| cluster.host(name)).collect();
        cluster.names().try_for_each(|name| start(cluster.host(name)))?;
        for host in &managers {
            let files =
                format!("echo the-passphrase-of-the-case > {PASSPHRASE}; head -c 900000 /dev/urandom > {BALLAST}");
            host.exec(&["sh", "-c", &files])?.text()?;
        }
        load(cluster.host(WORKER), "busybox")?;
        let autolock = if has_autolock { "--autolock" } else { "" };
        cluster.run(&format!("init --advertise-addr {} --snapshot-interval 20 {autolock}", managers[0].address()));
        cluster.names().skip(1).try_for_each(|name| cluster.join(name))?;
        let flags = format!("--detach --no-resolve-image --constraint node.hostname=={WORKER} --stop-signal KILL");
        cluster.create(&format!("{flags} --name web {BUSYBOX} {HTTPD}"));
        let mut stage = Stage {
            cluster,
            managers,
            has_autolock,
            has_ballast,
            unlock_key: String::new(),
            configs: BTreeSet::new(),
            replicas: 1,
            containers: BTreeSet::new(),
            counts: Counts::default(),
        };
        stage.await_all_nodes();
        stage.note_containers();
        Ok(stage)
    }

    /// Damages one file, brings its node back, and checks that nothing is lost.
    pub fn suffer(&mut self, target: Target, dice: &Dice) -> Result<()> {
        let mut managers = self.managers.clone();
        dice.shuffle(&mut managers);
        let victim = if target.is_on_worker() { self.cluster.host(WORKER) } else { managers[0] };
        let old_id = must(victim, "info --format '{{.Swarm.NodeID}}'");
        self.prepare(target, managers[0], dice);

        // A manager that misses the last writes. With the victim's vote, it could become the leader and drop them.
        let behind = managers.get(2).copied().filter(|_| target.is_in_segments() && dice.chance(50));
        if let Some(behind) = behind {
            behind.stop_daemon(DAEMON)?;
        }
        for _ in 0..dice.between(1, 5) {
            self.write(managers[0]);
        }
        if managers.len() == 1 && !target.is_on_worker() {
            must(victim, &format!("backup save --passphrase-file {PASSPHRASE} {BACKUP}"));
        }
        // Managers would correct an outdated ledger at once, and would replace the tasks of a worker that is away.
        let absent = match behind {
            Some(_) => &managers[1..2],
            None if target.is_on_worker() => &managers[..],
            None => &managers[..0],
        };
        absent.iter().try_for_each(|host| host.sigkill_daemon())?;
        if dice.chance(50) {
            victim.sigkill_daemon()?;
        } else {
            victim.stop_daemon(DAEMON)?;
        }
        self.counts.add(damage(&victim.data_dir(), target, dice)?, 1);

        let unlocked = self.start(victim)?;
        if let Some(behind) = behind {
            self.start(behind)?;
            if self.steps(victim, &unlocked).is_none() {
                self.check_configs(behind).context("without the manager that has the last writes")?;
            }
            self.counts.add("elections with a manager that is behind", 1);
        }
        if target == Target::Ledger {
            self.cluster.until("the worker lists its containers", || rswarm(victim, "ps").is_success());
        }
        for host in absent {
            self.start(host)?;
        }
        match self.steps(victim, &unlocked) {
            Some(steps) => {
                ensure!(target.may_need(&steps), "{} must not need these steps: {steps}", victim.name());
                self.follow(&steps, victim, old_id.trim())?;
            }
            None => self.counts.add("starts without help", 1),
        }
        self.check(target)
    }

    /// Makes sure that the target exists, and that it has changed lately.
    fn prepare(&mut self, target: Target, manager: &Host, dice: &Dice) {
        let (cluster, data) = (self.cluster, manager.data_dir());
        if target == Target::Ledger {
            self.replicas = 1 + (self.replicas + dice.below(2) as usize) % 3;
            must(manager, &format!("service scale --detach web={}", self.replicas));
            self.note_containers();
        } else if target == Target::Snapshot {
            cluster.until("the manager has a snapshot", || {
                for _ in 0..5 {
                    self.write(manager);
                }
                !target.files(&data).is_empty()
            });
        } else if target.is_in_segments() && self.has_ballast {
            cluster.until("the log has two segments", || {
                must(manager, &format!("config create ballast {BALLAST}"));
                must(manager, "config rm ballast");
                target.files(&data).len() > 1
            });
        }
    }

    fn write(&mut self, manager: &Host) {
        let number = self.configs.len();
        let id = must(manager, &format!("config create --label value={number} c{number} {PASSPHRASE}"));
        self.configs.insert(format!("{} c{number} value={number}", id.trim()));
        self.counts.add("acknowledged writes", 1);
    }

    /// Starts a daemon, and returns the error of `unlock`, if any.
    fn start(&self, host: &Host) -> Result<String> {
        start(host)?;
        self.unlock(host)
    }

    fn unlock(&self, host: &Host) -> Result<String> {
        if !self.has_autolock || host.name() == WORKER {
            return Ok(String::new());
        }
        let output = host.exec(&["sh", "-c", &format!("echo {} | rswarm unlock", self.unlock_key)])?;
        if !output.is_success() {
            eprintln!("{} cannot be unlocked: {}", host.name(), output.stderr);
        }
        Ok(output.stderr)
    }

    /// Returns the start of the line with the steps for this host.
    fn situation(&self, host: &Host) -> &'static str {
        if self.managers.len() == 1 && host.name() != WORKER { ALONE } else { WITH_PEERS }
    }

    /// Waits until a node has its role again or prints steps to recover. Returns the text with the steps.
    fn steps(&self, host: &Host, unlocked: &str) -> Option<String> {
        let works = if host.name() == WORKER { "Swarm: active" } else { "Is Manager: true" };
        let (situation, mut text) = (self.situation(host), String::new());
        self.cluster.until(&format!("{} works or prints steps", host.name()), || {
            text = format!("{unlocked}\n{}", rswarm(host, "info").stdout);
            text.contains(works) || text.contains(situation)
        });
        text.contains(situation).then_some(text)
    }

    /// Types the printed commands. Only their placeholders are replaced.
    fn follow(&mut self, text: &str, victim: &Host, old_id: &str) -> Result<()> {
        eprintln!("{} says: {text}", victim.name());
        let situation = self.situation(victim);
        let mut line = commands(text, situation).context("the steps have no commands")?.to_owned();
        let figure = match &line {
            line if line.contains("backup restore") => "restored backups",
            line if line.contains("force-new-cluster") => "certificates issued again",
            line if line.contains("rswarm join") => "nodes joined again",
            _ => "logs replaced by peers",
        };
        let peer = self.managers.iter().copied().find(|host| host.name() != victim.name());
        if let Some(peer) = peer {
            // A user checks first that most managers work.
            self.check_configs(peer)?;
            let role = if victim.name() == WORKER { "worker" } else { "manager" };
            let token = must(peer, &format!("join-token --quiet {role}"));
            line = line.replace("ADDRESS", &peer.address()).replace("TOKEN", token.trim());
        }
        line = line.replace("FILE", &format!("--passphrase-file {PASSPHRASE} {BACKUP}"));
        type_lines(victim, &line.split("; ").collect::<Vec<_>>());
        if line.contains("systemctl start") {
            self.unlock(victim)?;
        }
        if let Some((peer, line)) = peer.zip(commands(text, AFTERWARDS)) {
            type_lines(peer, &line.replace("OLD_ID", old_id).split("; ").collect::<Vec<_>>());
        }
        if victim.name() == WORKER {
            // The worker is a new node, so its old containers must be gone.
            let old = std::mem::take(&mut self.containers);
            self.note_containers();
            ensure!(old.is_disjoint(&self.containers), "containers of the former node still run: {old:?}");
        }
        self.counts.add(figure, 1);
        Ok(())
    }

    fn check(&mut self, target: Target) -> Result<()> {
        self.await_all_nodes();
        self.managers.iter().try_for_each(|host| self.check_configs(host))?;
        if target.is_on_worker() {
            self.cluster.await_running("web", self.replicas);
        }
        let now = self.cluster.processes("httpd");
        ensure!(now == self.containers, "containers were restarted: {:?} became {now:?}", self.containers);
        ensure_no_panic(self.cluster)
    }

    /// Checks that a manager's first answer has exactly the acknowledged configs.
    fn check_configs(&self, manager: &Host) -> Result<()> {
        let mut listed = BTreeSet::new();
        self.cluster.until(&format!("{} answers", manager.name()), || {
            let output = rswarm(manager, "config ls --format '{{.ID}} {{.Name}} {{.Labels}}'");
            listed = output.stdout.lines().map(str::to_owned).collect();
            output.is_success()
        });
        let wrong: Vec<&String> = listed.symmetric_difference(&self.configs).collect();
        ensure!(wrong.is_empty(), "on {}, these configs are lost or wrong: {wrong:?}", manager.name());
        Ok(())
    }

    /// Waits until each node has its role, and notes the unlock key.
    fn await_all_nodes(&mut self) {
        let cluster = self.cluster;
        for name in cluster.names() {
            let host = cluster.host(name);
            let is_sealed = || {
                let keys = std::fs::read_to_string(host.data_dir().join("raft/keys.json"));
                keys.is_ok_and(|keys| keys.contains("\"lock\""))
            };
            cluster.until(&format!("{name} has its role"), || {
                let info = rswarm(host, "info").stdout;
                let is_manager = info.contains("Is Manager: true") && (!self.has_autolock || is_sealed());
                info.contains("Swarm: active") && (name == WORKER || is_manager)
            });
        }
        cluster.until("every node is ready, and every manager votes", || {
            let nodes = cluster.nodes_as_seen_by("m1");
            let voters = nodes.iter().filter(|node| node.manager == "Leader" || node.manager == "Reachable").count();
            let is_ready = |name: &str| nodes.iter().any(|node| node.name == name && node.status == "Ready");
            voters == self.managers.len() && cluster.names().all(is_ready)
        });
        if self.has_autolock {
            self.unlock_key = cluster.run("unlock-key --quiet").trim().to_owned();
        }
    }

    /// Waits until exactly the service's containers run, and remembers their processes.
    fn note_containers(&mut self) {
        self.cluster.await_running("web", self.replicas);
        self.cluster.until("no other containers run", || self.cluster.processes("httpd").len() == self.replicas);
        self.containers = self.cluster.processes("httpd");
    }
}

/// Returns the commands in the line that starts with `start`.
fn commands<'t>(text: &'t str, start: &str) -> Option<&'t str> {
    let line = text.lines().find(|line| line.trim_start().starts_with(start))?;
    line.split_once(", run: ").map(|(_, commands)| commands.trim_end())
}
