//! A cluster with running clients and a running service, and the faults that it suffers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::check::Operation;
use super::clients::Clients;
use crate::prove::{Case, Counts, ensure_no_panic, log_of};
use crate::sim::dice::Dice;
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, load, rswarm};
use rswarm_lab::disk::Disk;
use rswarm_lab::{Host, Lab, Process};

pub const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
pub const WORKERS: [&str; 2] = ["w1", "w2"];
/// Size of a manager's disk. The log's segments have 16 MiB each.
const DISK_MEGABYTES: u32 = 512;
/// Maximum time for a daemon to start or stop.
const DAEMON: Duration = Duration::from_secs(60);
/// A manager logs this when it cannot write its log or a snapshot. Other errors start with a capital letter.
const NO_SPACE: &str = "no space left on device";
/// Tasks of failed nodes are replaced, so only workers run tasks.
const ON_WORKERS: &str = "--detach --no-resolve-image --constraint node.role==worker";
const REPLICAS: usize = 4;

/// A fault that a case injects while clients read and write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    Pause,
    Isolate,
    /// The leader receives packets, but its own are dropped.
    CutOutgoing,
    /// The leader's packets arrive, but it receives none.
    CutIncoming,
    /// It cannot reach one follower. The third manager reaches both.
    CutFollower,
    /// All managers lose their power, and their unflushed writes.
    PowerFailure,
    FullDisk,
}

impl Fault {
    pub const ALL: [Fault; 8] = [
        Fault::Kill,
        Fault::Pause,
        Fault::Isolate,
        Fault::CutOutgoing,
        Fault::CutIncoming,
        Fault::CutFollower,
        Fault::PowerFailure,
        Fault::FullDisk,
    ];

    fn figure(self) -> &'static str {
        match self {
            Fault::Kill => "leaders killed",
            Fault::Pause => "leaders paused",
            Fault::Isolate | Fault::CutFollower => "leaders cut off",
            Fault::CutOutgoing | Fault::CutIncoming => "leaders cut off in one direction",
            Fault::PowerFailure => "power failures",
            Fault::FullDisk => "full disks",
        }
    }
}

pub struct Stage<'a> {
    cluster: &'a Cluster,
    clients: Clients,
    /// Program of each host.
    programs: BTreeMap<&'static str, PathBuf>,
    containers: BTreeSet<(String, Process)>,
    probes: u32,
    dice: Dice,
    counts: Counts,
}

/// Creates the hosts. `program` is their command line.
pub fn hosts(program: &Path) -> Result<Cluster> {
    Ok(Cluster::on_disks(Lab::builder().hosts(MANAGERS.into_iter().chain(WORKERS)).binary(program).build()?))
}

impl<'a> Stage<'a> {
    /// Forms a cluster in which all nodes run `program`, and starts the service and the clients.
    pub fn new(cluster: &'a Cluster, program: &Path, case: &Case, dice: Dice) -> Result<Stage<'a>> {
        let managers = MANAGERS.map(|name| cluster.host(name));
        for host in managers {
            Disk(host).create(DISK_MEGABYTES)?;
        }
        for name in cluster.names() {
            start(cluster.host(name), program)?;
            load(cluster.host(name), "busybox")?;
        }
        // Frequent snapshots let the faults also meet managers that write one or start from one.
        cluster.run(&format!("init --advertise-addr {} --snapshot-interval 200", managers[0].address()));
        for name in cluster.names().skip(1) {
            cluster.join(name)?;
        }
        await_all_nodes(cluster);
        cluster.create(&format!("{ON_WORKERS} --name web --replicas {REPLICAS} --publish 8080:80 {BUSYBOX} {HTTPD}"));
        cluster.await_running("web", REPLICAS);
        cluster.until("the containers have started", || cluster.processes("httpd").len() == REPLICAS);
        let containers = cluster.processes("httpd");
        let clients = Clients::start(&managers, &dice, case.folder.join("history.log"))?;
        let programs = MANAGERS.into_iter().chain(WORKERS).map(|name| (name, program.to_path_buf())).collect();
        let stage = Stage { cluster, clients, programs, containers, probes: 0, dice, counts: Counts::default() };
        stage.await_recovery()?;
        Ok(stage)
    }

    /// Causes a fault, ends it, and waits until the cluster has recovered. Meanwhile, one node may get another program.
    pub fn suffer(&mut self, fault: Fault, mut change: Option<(&'static str, &Path)>) -> Result<()> {
        let cluster = self.cluster;
        let mut leader = None;
        cluster.until("there is a leader", || {
            leader = cluster.leader().and_then(|name| MANAGERS.iter().position(|manager| *manager == name));
            leader.is_some()
        });
        let leader = leader.context("there is no leader")?;
        // The order of the followers decides which of them `CutFollower` cuts off.
        let mut followers = [1, 2].map(|step| (leader + step) % MANAGERS.len());
        self.dice.shuffle(&mut followers);
        self.note(&format!("{fault:?} of {}", MANAGERS[leader]));
        self.begin(fault, MANAGERS[leader], followers)?;
        let is_hit =
            |name: &str| name == MANAGERS[leader] || (fault == Fault::PowerFailure && MANAGERS.contains(&name));
        if let Some((name, program)) = change.take_if(|(name, _)| !is_hit(name)) {
            self.replace(name, program)?;
        }
        if fault != Fault::PowerFailure {
            let majority = self.clients.await_writes(&followers[1..], 5);
            majority.with_context(|| format!("during {fault:?} of {}", MANAGERS[leader]))?;
        }
        std::thread::sleep(self.dice.millis(0, 1_500));
        self.note("the fault ends");
        self.end(fault, MANAGERS[leader])?;
        if let Some((name, program)) = change {
            self.replace(name, program)?;
        }
        self.await_recovery().with_context(|| format!("after {fault:?} of {}", MANAGERS[leader]))?;
        self.counts.add(fault.figure(), 1);
        Ok(())
    }

    fn begin(&self, fault: Fault, leader: &str, followers: [usize; 2]) -> Result<()> {
        let (lab, host) = (&self.cluster.lab, self.cluster.host(leader));
        let mut others = self.cluster.names().filter(|name| *name != leader);
        match fault {
            Fault::Kill => host.sigkill_daemon(),
            Fault::Pause => host.pause(),
            Fault::Isolate => lab.isolate(leader),
            Fault::CutOutgoing => others.try_for_each(|other| lab.cut_oneway(leader, other)),
            Fault::CutIncoming => others.try_for_each(|other| lab.cut_oneway(other, leader)),
            Fault::CutFollower => lab.cut(leader, MANAGERS[followers[0]]),
            Fault::PowerFailure => {
                // Turning a host off takes a moment. The pause stops all managers at once, in the middle of writes.
                MANAGERS.iter().try_for_each(|name| lab.host(name).pause())?;
                MANAGERS.iter().try_for_each(|name| Disk(lab.host(name)).power_off())
            }
            Fault::FullDisk => {
                let before = log_of(host)?.matches(NO_SPACE).count();
                let mut filled = Ok(());
                // The log has reserved its current segment, so the manager notices the full disk only at the next one.
                self.cluster.until("the manager runs out of space", || {
                    // The manager frees space whenever it removes an old segment or snapshot.
                    filled = Disk(host).fill();
                    self.clients.write_ballast(followers[0]);
                    filled.is_err() || log_of(host).is_ok_and(|log| log.matches(NO_SPACE).count() > before)
                });
                filled
            }
        }
    }

    fn end(&self, fault: Fault, leader: &str) -> Result<()> {
        let (lab, host) = (&self.cluster.lab, self.cluster.host(leader));
        match fault {
            Fault::Kill => start(host, &self.programs[leader]),
            Fault::Pause => host.resume(),
            Fault::Isolate | Fault::CutOutgoing | Fault::CutIncoming | Fault::CutFollower => lab.heal(),
            Fault::PowerFailure => {
                // The first two managers can elect a leader without the third, which may have the longest log.
                let mut order = MANAGERS;
                self.dice.shuffle(&mut order);
                order.into_iter().try_for_each(|name| {
                    Disk(lab.host(name)).power_on()?;
                    start(lab.host(name), &self.programs[name])
                })
            }
            Fault::FullDisk => Disk(host).free(),
        }
    }

    /// Stops or kills a node's daemon, and starts another program on its disk.
    fn replace(&mut self, name: &'static str, program: &Path) -> Result<()> {
        let host = self.cluster.host(name);
        let is_killed = self.dice.chance(50);
        self.note(&format!("{name} changes to {}, killed: {is_killed}", program.display()));
        if is_killed {
            host.sigkill_daemon()?;
        } else {
            host.stop_daemon(DAEMON)?;
        }
        self.programs.insert(name, program.to_path_buf());
        self.counts.add("programs replaced", 1);
        start(host, program)
    }

    fn await_recovery(&self) -> Result<()> {
        self.clients.await_writes(&[0, 1, 2], 2)?;
        await_all_nodes(self.cluster);
        let now = self.cluster.processes("httpd");
        ensure!(now == self.containers, "containers were restarted: {:?} became {now:?}", self.containers);
        Ok(())
    }

    /// Checks that all managers have the same state, and returns its feature level.
    pub fn compare_states(&mut self) -> Result<u32> {
        self.counts.add("digest comparisons", 1);
        // The number of attempts varies, and must not change later choices.
        self.clients.compare_states(&self.dice.fork())
    }

    pub fn await_level(&self, level: u32) {
        let shown = || rswarm(self.cluster.manager(), "info --format '{{.Swarm.FeatureLevel}}'").stdout;
        self.cluster.until("the feature level rises", || shown().trim() == level.to_string());
    }

    /// Checks that both workers still start new tasks.
    pub fn start_tasks(&mut self) {
        self.probes += 1;
        let name = format!("probe-{}", self.probes);
        self.cluster
            .create(&format!("{ON_WORKERS} --name {name} --mode global --stop-signal KILL {BUSYBOX} sleep 9999"));
        self.cluster.await_running(&name, WORKERS.len());
        self.cluster.run(&format!("service rm {name}"));
    }

    /// Makes the last checks of the cluster, and returns the history and the figures.
    pub fn finish(mut self) -> Result<(Vec<Operation>, Counts)> {
        self.start_tasks();
        self.await_recovery()?;
        let history = self.clients.finish()?;
        self.compare_states()?;
        let tasks = self.cluster.tasks("web");
        ensure!(tasks.len() == REPLICAS, "tasks were replaced: {tasks:?}");
        ensure_no_panic(self.cluster)?;
        Ok((history, self.counts))
    }

    fn note(&self, text: &str) {
        eprintln!("at {} us: {text}", self.clients.now_us());
    }
}

fn start(host: &Host, program: &Path) -> Result<()> {
    host.spawn("daemon", &[&program.to_string_lossy(), "daemon"])?;
    host.await_socket(DAEMON).map(drop)
}

fn await_all_nodes(cluster: &Cluster) {
    cluster.until("every node is ready, and every manager votes", || {
        let nodes = cluster.nodes_as_seen_by("m1");
        let voters = nodes.iter().filter(|node| node.manager == "Leader" || node.manager == "Reachable").count();
        voters == MANAGERS.len()
            && nodes.iter().filter(|node| node.status == "Ready").count() == cluster.names().count()
    });
}
