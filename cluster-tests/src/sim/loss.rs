//! Compares the answers of `status --without` with what happens when each node of a random cluster loses its power.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::pb::LossRow;
use rswarm_review::preview::plan_loss;
use rswarm_types::command::Body;
use rswarm_types::limits::{PREVIEW_WORK_MAX, STANDBY_EVERY_MIN_MS};
use rswarm_types::spec::{Mount, MountKind, RestartCondition, ServiceMode, ServiceSpec};
use rswarm_types::volume::{FailoverSettings, StandbySettings, VolumeChange, VolumePolicy, VolumeSettings};
use rswarm_types::{Bytes, ServiceId};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::dice::Dice;
use super::host::Host;
use super::volumes::Storage;
use crate::invariants::Violation;

const NAME: &str = "loss";
const SERVICES: usize = 5;
/// Time in which the managers notice a loss, and a failover ends.
const WATCHED_FOR: Duration = Duration::from_secs(32);
/// Time in which a node returns, its tasks start, and their standbys get copies.
const RESTS_FOR: Duration = Duration::from_secs(12);

/// Returns the numbers of managers and workers.
pub fn size(seed: u64) -> (u8, u8) {
    [(3, 1), (1, 2), (3, 0), (1, 3)][(seed % 4) as usize]
}

pub async fn play(cluster: &Cluster) {
    let (witness, trace, dice) = (cluster.witness.clone(), cluster.network.trace().clone(), cluster.dice.fork());
    let storage = Storage::new(cluster.hosts.iter().map(|host| host.id), cluster.dice.fork(), witness, trace);
    cluster.hosts.iter().for_each(|host| host.kernel.attach(storage.clone()));
    cluster.form().await;
    let mut services = Vec::new();
    for number in 0..SERVICES {
        let (spec, settings) = random_service(cluster, &dice, format!("s{number}"));
        let spec = Arc::new(spec);
        let policy = settings.map(|settings| VolumePolicy { name: spec.name.clone(), stack: String::new(), settings });
        let policy = policy.map(|policy| Body::Volume(Box::new(VolumeChange::SetPolicy(Box::new(policy)))));
        let create = Body::CreateService { id: ServiceId(dice.wide()), spec: spec.clone(), auth: Default::default() };
        for body in policy.into_iter().chain([create]) {
            if !cluster.order(body).await {
                return cluster.witness.accuse(Violation::new(NAME, format!("{} cannot be created", spec.name)));
            }
        }
        services.push(spec.name.clone());
    }
    let mut victims = cluster.hosts.clone();
    dice.shuffle(&mut victims);
    for victim in victims {
        sleep(RESTS_FOR).await;
        if let Err(why) = lose(cluster, &storage, &services, &victim).await {
            return cluster.witness.accuse(Violation::new(NAME, format!("without {}: {why}", victim.name)));
        }
        cluster.heal().await;
    }
}

/// Returns a service that may be unable to move, because of its size, constraints, data or policy. Its volume has the
/// service's name, and these settings.
fn random_service(cluster: &Cluster, dice: &Dice, name: String) -> (ServiceSpec, Option<VolumeSettings>) {
    let mut spec = ServiceSpec { name, mode: ServiceMode::Replicated { replicas: 1 }, ..ServiceSpec::default() };
    spec.task.container.image = "image:1".into();
    let mut settings = None;
    match dice.below(6) {
        0 => spec.mode = ServiceMode::Global,
        1 | 2 => {
            let (source, target) = (spec.name.clone(), "/data".into());
            spec.task.container.mounts = vec![Mount { kind: MountKind::Volume, source, target, ..Mount::default() }];
            let every = Duration::from_millis(STANDBY_EVERY_MIN_MS);
            settings = dice.chance(70).then(|| VolumeSettings {
                standby: Some(StandbySettings { copies: 1, every, constraints: Vec::new() }),
                failover: dice.chance(70).then_some(FailoverSettings { max_loss: Duration::from_secs(60) }),
                ..VolumeSettings::default()
            });
        }
        _ => spec.mode = ServiceMode::Replicated { replicas: dice.between(1, 3) },
    }
    let host = dice.pick(&cluster.hosts).map(|host| host.name.as_str()).unwrap_or_default();
    match dice.below(9) {
        0 => spec.task.placement.constraints = vec![format!("node.hostname=={host}")],
        1 => spec.task.placement.constraints = vec![format!("node.hostname!={host}")],
        2 | 3 => spec.task.resources.reserve_memory = Bytes(dice.between(2, 5) << 30),
        4 => spec.task.placement.volume_wait = Some(Duration::from_secs(10)),
        5 => spec.task.restart.condition = RestartCondition::None,
        _ => {}
    }
    (spec, settings)
}

/// Asks what would happen without a host, cuts its power, and compares.
async fn lose(cluster: &Cluster, storage: &Storage, services: &[String], victim: &Host) -> Result<(), String> {
    let leader = cluster.leader().ok_or("no manager leads")?;
    let (state, now) = (leader.core.consensus.local().state, leader.core.consensus.now());
    drop(leader);
    let plan =
        plan_loss(&state, &BTreeSet::from([victim.node()]), now, PREVIEW_WORK_MAX).map_err(|why| why.to_string())?;
    let working = |service: &String| {
        let thawed = cluster.hosts.iter().filter(|host| !storage.is_frozen(host.id, service));
        let count = |host: &Host| host.kernel.running().iter().filter(|(task, ..)| task.spec.name == *service).count();
        Vec::from_iter(thawed.flat_map(|host| std::iter::repeat_n(host.name.as_str(), count(host))))
    };
    let before = Vec::from_iter(services.iter().map(working));
    cluster.network.trace().note(format!("{} loses its power: {:#?}", victim.name, plan.rows));
    victim.cut_power();
    sleep(WATCHED_FOR).await;
    for (service, before) in services.iter().zip(before) {
        let (after, row) = (working(service), plan.rows.iter().find(|row| row.object == *service));
        let has_failed_over = || {
            let newest = cluster.witness.newest();
            newest.group_of_volume(service).is_some_and(|group| group.owner != Some(victim.node()))
        };
        let happened = match (before.iter().filter(|host| **host == victim.name).count(), after.len()) {
            (0, 0) if !before.is_empty() => Some("freezes"),
            (0, _) => None,
            (_, 0) => Some("stops"),
            (lost, _) if lost < before.len() => Some("continues"),
            _ if has_failed_over() => Some("fails over"),
            _ => Some("moves"),
        };
        let is_global = state.service_named(service).is_some_and(|own| own.spec.mode.is_global());
        if row.map(|row| row.fate.as_str()) != happened || !is_global && !has_right_details(row, &before, &after) {
            return Err(format!("{service} ran on {before:?}, and now runs on {after:?}; the answer was {row:?}"));
        }
    }
    let has_leader = cluster.leader().is_some();
    match plan.rows.iter().any(|row| row.object == "managers" && row.stops) == has_leader {
        true => Err(format!("the answer about the managers is wrong: {:?}", plan.rows)),
        false => Ok(()),
    }
}

/// Returns whether a row tells of the tasks that cannot start, and names the nodes that get the others.
fn has_right_details(row: Option<&LossRow>, before: &[&str], after: &[&str]) -> bool {
    let detail = row.map_or("", |row| &row.detail);
    let count = |hosts: &[&str], name: &str| hosts.iter().filter(|host| **host == name).count();
    let mut takers = after.iter().filter(|host| count(after, host) > count(before, host));
    detail.contains("cannot start") == (1..before.len()).contains(&after.len())
        && takers.all(|host| detail.contains(host))
}
