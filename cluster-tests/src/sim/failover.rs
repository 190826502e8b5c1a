//! Faults that aim at the moments in which consensus is most fragile. Random faults seldom hit them.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rswarm_raft::{Fault as DiskFault, Operation};
use rswarm_types::command::Body;
use rswarm_types::limits::GOSSIP_ALIVE_TIMEOUT_MS;
use rswarm_types::service::RegistryAuth;
use rswarm_types::spec::{PortConfig, PublishMode, Role, ServiceMode, ServiceSpec, UpdateConfig};
use rswarm_types::{ServiceId, TaskId};
use tokio::time::{Instant, sleep, sleep_until};

use super::cluster::Cluster;
use super::dice::Dice;
use super::host::Host;
use super::{clients, faults};
use crate::invariants::Violation;

const NAME: &str = "failover";
const REPLICAS: usize = 5;
/// Time limit for a new leader, and for the replacement of a lost worker's tasks.
const PATIENCE: Duration = Duration::from_secs(15);
/// Time in which the other managers elect a leader and use it, or in which a node restarts its failed manager.
const FAULT_LASTS: Duration = Duration::from_millis(2_500);
/// Time between two looks. It is shorter than the round trip of a vote.
const LOOK: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// All managers lose their power right after a write.
    Blackout,
    /// The leader is cut off, and then gets a write.
    LeaderCutOff,
    /// The leader is killed, and another manager loses its power right after its vote.
    Election,
    /// A write or a flush fails once on a manager's disk.
    DiskError,
    /// A manager restarts without its Raft folder.
    LostFolder,
}

/// Starts a service on the workers. Checks that it survives the loss of a worker, and that faults of the managers stop
/// none of its containers (I15).
pub async fn disturb_service(cluster: &Cluster) {
    let (formed, dice) = (Instant::now(), cluster.dice.fork());
    if !cluster.order(create_service(&dice)).await {
        return cluster.witness.accuse(Violation::new(NAME, "the service cannot be created"));
    }
    cluster.settle().await;
    lose_worker(cluster).await;
    // A node that has just joined cannot have been silent for long enough to count as down.
    sleep_until(formed + Duration::from_millis(GOSSIP_ALIVE_TIMEOUT_MS)).await;
    let before = containers(cluster);
    inflict(cluster, dice).await;
    cluster.settle().await;
    if let Some(task) = before.difference(&containers(cluster)).next() {
        let text = format!("the container of task {task} has stopped, although only managers have failed");
        cluster.witness.accuse(Violation::new("I15", text));
    }
}

/// Causes each fault once, in a random order. Meanwhile, reads through every manager.
pub async fn inflict(cluster: &Cluster, dice: Dice) {
    let managers = cluster.hosts.iter().filter(|host| host.role == Role::Manager);
    let readers = join_all(managers.map(|host| keep_reading(host, dice.fork())));
    let mut all = [Fault::Blackout, Fault::LeaderCutOff, Fault::Election, Fault::DiskError, Fault::LostFolder];
    dice.shuffle(&mut all);
    let hurt = async {
        for fault in all {
            sleep(dice.millis(300, 1_500)).await;
            one(cluster, fault, &dice).await;
            cluster.heal().await;
        }
    };
    tokio::select! {
        biased;
        () = hurt => {}
        _ = readers => {}
    }
}

async fn keep_reading(host: &Host, dice: Dice) {
    loop {
        sleep(dice.millis(20, 200)).await;
        clients::read(host).await;
    }
}

async fn one(cluster: &Cluster, fault: Fault, dice: &Dice) {
    let leads = |host: &&Arc<Host>| host.serving().is_some_and(|serving| serving.core.consensus.leads());
    until(PATIENCE, || cluster.leader().is_some()).await;
    let Some(leader) = cluster.managers().find(leads) else {
        return cluster.witness.accuse(Violation::new(NAME, format!("no manager leads {PATIENCE:?} after a fault")));
    };
    let managers: Vec<&Arc<Host>> = cluster.managers().collect();
    let Some(any) = dice.pick(&managers).copied() else { return };
    cluster.network.trace().note(format!("fault {fault:?}"));
    match fault {
        Fault::Blackout => {
            cluster.order(Body::Tick).await;
            managers.iter().for_each(|manager| manager.cut_power());
            sleep(dice.millis(100, 1_000)).await;
        }
        Fault::LeaderCutOff => {
            let cut = faults::isolate(cluster, leader.id, dice, Instant::now() + FAULT_LASTS);
            tokio::join!(cut, cluster.order(Body::Tick));
        }
        Fault::Election => {
            let others: Vec<&Arc<Host>> = cluster.managers().filter(|host| host.id != leader.id).collect();
            let Some(voter) = dice.pick(&others).copied() else { return };
            let term = || voter.serving().map(|serving| serving.raft.status().term);
            let before = term();
            leader.kill();
            until(FAULT_LASTS, || term() != before).await;
            voter.cut_power();
            sleep(dice.millis(10, 500)).await;
        }
        Fault::DiskError => {
            let operation = if dice.chance(50) { Operation::Write } else { Operation::Sync };
            cluster.network.trace().note(format!("{operation:?} fails on {}", any.name));
            any.disk().raft.set_fault(Some(DiskFault { operation, skip: 0, kind: ErrorKind::StorageFull }));
            tokio::join!(sleep(FAULT_LASTS), cluster.order(Body::Tick));
            any.disk().raft.set_fault(None);
        }
        Fault::LostFolder => faults::lose_folder(cluster, any).await,
    }
}

/// Switches a worker off until its tasks run elsewhere.
async fn lose_worker(cluster: &Cluster) {
    let Some(worker) = cluster.hosts.iter().find(|host| !host.kernel.actual().running.is_empty()) else {
        return cluster.witness.accuse(Violation::new(NAME, "the service has no container"));
    };
    worker.cut_power();
    if !until(PATIENCE, || containers(cluster).len() == REPLICAS).await {
        let text = format!("the tasks of {} are not replaced {PATIENCE:?} after it lost its power", worker.name);
        cluster.witness.accuse(Violation::new(NAME, text));
    }
    cluster.heal().await;
    cluster.settle().await;
}

/// Waits for a condition, and returns whether it came true in time.
async fn until(limit: Duration, holds: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + limit;
    while !holds() && Instant::now() < deadline {
        sleep(LOOK).await;
    }
    holds()
}

/// Returns the running containers of all hosts.
fn containers(cluster: &Cluster) -> BTreeSet<TaskId> {
    cluster.hosts.iter().flat_map(|host| host.kernel.actual().running).collect()
}

/// The times are short, because clients change this service later. The port gives each task an address.
fn create_service(dice: &Dice) -> Body {
    let brief = Duration::from_millis(300);
    let mut spec = ServiceSpec {
        name: "steady".to_owned(),
        mode: ServiceMode::Replicated { replicas: REPLICAS as u64 },
        update: Some(UpdateConfig { delay: Duration::ZERO, monitor: brief, ..UpdateConfig::default() }),
        ..ServiceSpec::default()
    };
    spec.task.container.image = "image:1".to_owned();
    spec.task.container.stop_grace = Some(brief);
    spec.task.restart.delay = brief;
    spec.task.placement.constraints = vec!["node.role==worker".to_owned()];
    spec.endpoint.ports =
        vec![PortConfig { target: 80, published: 8_080, mode: PublishMode::Ingress, ..PortConfig::default() }];
    Body::CreateService { id: ServiceId(dice.wide()), spec: Arc::new(spec), auth: RegistryAuth::default() }
}
