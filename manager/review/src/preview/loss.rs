//! Finds out what would stop, move or be lost if some nodes failed now.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_reconcile::floating;
use rswarm_reconcile::images::copies::shortages;
use rswarm_reconcile::volumes::{steps, usage};
use rswarm_store::State;
use rswarm_types::floating::FloatingAddress;
use rswarm_types::parse::format_duration;
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, Refusal, ServiceId, TimestampMs};

use super::effects::left_data;
use super::trial::Trial;
use crate::diagnose::shorten;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Some tasks never stop.
    Continues,
    /// Other nodes start it again.
    Moves,
    /// Like `Moves`, but its data stays behind.
    StartsEmpty,
    FailsOver,
    Freezes,
    Stops,
}

impl Fate {
    fn row(self, object: &str, detail: String) -> pb::LossRow {
        let fate = match self {
            Self::Continues => "continues",
            Self::Moves | Self::StartsEmpty => "moves",
            Self::FailsOver => "fails over",
            Self::Freezes => "freezes",
            Self::Stops => "stops",
        };
        let stops = matches!(self, Self::StartsEmpty | Self::Freezes | Self::Stops);
        pb::LossRow { object: object.into(), fate: fate.into(), detail, stops }
    }
}

/// The cluster before and after the loss.
struct Loss<'a> {
    before: &'a State,
    trial: Trial,
    nodes: &'a BTreeSet<NodeId>,
    began: TimestampMs,
    has_majority: bool,
    /// The services whose image only lost nodes have.
    without_image: BTreeSet<ServiceId>,
}

/// Returns a row for each service and floating address that the loss concerns, and one if it includes managers.
///
/// # Errors
/// If a node does not exist.
pub fn plan(before: &State, nodes: &BTreeSet<NodeId>, now: TimestampMs, work: usize) -> Result<pb::LossPlan, Refusal> {
    let mut trial = Trial::new(before.clone(), now);
    for id in nodes {
        trial.lose(before.node(*id).ok_or_else(|| Refusal::not_found("node", id))?)?;
    }
    let voters = Vec::from_iter(trial.state.manager_nodes().filter(|node| node.membership.is_voter).cloned());
    let left = voters.iter().filter(|node| !node.is_lost()).count();
    let has_majority = 2 * left > voters.len();
    let on_nodes = nodes.iter().flat_map(|id| before.tasks_on_node(*id));
    let mut watched: BTreeSet<ServiceId> = on_nodes
        .filter(|task| serves(before, task) && !task.spec.mode.is_job())
        .map(|task| task.service)
        .collect_tree();
    let lost_images = shortages(&trial.state).into_iter().filter(|image| image.holders.is_empty());
    let (began, without_image) = (trial.now, lost_images.flat_map(|image| image.users).collect_tree());
    let frozen = if has_majority { BTreeSet::new() } else { usage::with_leases(before) };
    if has_majority {
        trial.run(&watched, work);
    }
    watched.extend(frozen.iter().filter_map(|name| before.service_named(name)).map(|service| service.id));

    let loss = Loss { before, trial, nodes, began, has_majority, without_image };
    let services = watched.iter().filter_map(|id| before.service(*id));
    let mut rows = Vec::from_iter(services.filter_map(|own| loss.of_service(own, frozen.contains(&own.spec.name))));
    rows.order_by(|one, other| one.object.cmp(&other.object));
    if voters.iter().any(|node| nodes.contains(&node.id)) {
        let count = format!("{left} of {}", voters.len());
        rows.push(match has_majority {
            true => pb::LossRow { fate: "continue".into(), ..Fate::Continues.row("managers", count) },
            false => {
                let detail = format!("{count} are no majority, so nothing is replaced or changed");
                pb::LossRow { fate: "stop".into(), ..Fate::Stops.row("managers", detail) }
            }
        });
    }
    rows.extend(floating::all(before).iter().filter_map(|own| loss.of_address(own)));
    Ok(pb::LossPlan { rows, is_estimate: loss.trial.is_cut_short })
}

fn serves(state: &State, task: &Task) -> bool {
    let is_up = task.node.and_then(|id| state.node(id)).is_some_and(|node| !node.is_lost());
    let is_running = task.status.state == TaskState::Running && state.frozen_by(task).is_none();
    task.is_live() && is_running && is_up && !task.is_attachment()
}

impl Loss<'_> {
    fn of_service(&self, service: &Service, is_frozen: bool) -> Option<pb::LossRow> {
        let (before, after, name) = (self.before, &self.trial.state, &service.spec.name);
        let running = before.tasks_of_service(service.id).filter(|task| serves(before, task));
        let (gone, staying): (Vec<_>, Vec<_>) =
            running.partition(|task| task.node.is_some_and(|id| self.nodes.contains(&id)));
        if is_frozen && !staying.is_empty() {
            return Some(
                Fate::Freezes.row(name, "its volumes have automatic failover, which needs the managers".into()),
            );
        }
        let lacks_image = self.has_majority && staying.is_empty() && self.without_image.contains(&service.id);
        let successor = |old: &Arc<Task>| {
            after.tasks_of_slot(service.id, old.slot).find(|new| serves(after, new)).filter(|_| !lacks_image)
        };
        let next = Vec::from_iter(gone.iter().filter_map(|old| successor(old)));
        let hosts: BTreeSet<String> = next.iter().filter_map(|task| Some(after.node_name(task.node?))).collect_tree();
        let (verb, hosts) = (if hosts.len() == 1 { "takes" } else { "take" }, shorten(&Vec::from_iter(hosts)));
        let stuck = gone.iter().find(|old| successor(old).is_none()).filter(|_| !service.spec.mode.is_global());
        let why = stuck.map(|old| if lacks_image { "no other node has its image".into() } else { self.obstacle(old) });
        let waiting = why.as_ref().map(|why| format!("; {} cannot start: {why}", gone.len() - next.len()));
        let waiting = waiting.unwrap_or_default();

        if !staying.is_empty() {
            // Replicas that are missing already count too, because a database may need a majority of all.
            let wanted = if let ServiceMode::Replicated { replicas } = service.spec.mode { replicas } else { 0 };
            let (count, all) = (staying.len(), wanted.max((staying.len() + gone.len()) as u64));
            let moved = match next.len() {
                0 => String::new(),
                moved => format!("; {hosts} {verb} {moved} more"),
            };
            let detail = format!("{count} of {all} tasks run elsewhere{moved}{waiting}");
            return (!gone.is_empty()).then(|| Fate::Continues.row(name, detail));
        }
        let Some(first) = next.iter().min_by_key(|task| task.running_since) else {
            return (!gone.is_empty()).then(|| Fate::Stops.row(name, why.unwrap_or("it has no other node".into())));
        };
        let delay = match first.running_since.since(self.began).as_secs() {
            0 | 1 => String::new(),
            seconds => format!(" after about {}", format_duration(Duration::from_secs(seconds))),
        };
        let (fate, data) = match (self.lost_writes(first), left_data(before, after, first)) {
            (Some(time), _) => (Fate::FailsOver, format!(", and loses up to {} of writes", format_duration(time))),
            (None, names) if names.is_empty() => (Fate::Moves, String::new()),
            (None, names) => (Fate::StartsEmpty, format!(", without its data in {}", shorten(&names))),
        };
        Some(fate.row(name, format!("to {hosts}{delay}{data}{waiting}")))
    }

    /// Returns how many writes a task lacks, if its volumes have failed over.
    fn lost_writes(&self, task: &Task) -> Option<Duration> {
        let groups = self.before.groups_of(task.service, task.slot, &task.spec).into_iter().map(|(_, group)| group);
        let ages = groups.filter(|group| group.owner != task.node).filter_map(|group| {
            let age = self.began.since(group.usable_copy(task.node?)?.at);
            Some(Duration::from_secs(age.as_secs()).max(self.before.volume_settings(group).standby?.every))
        });
        ages.max()
    }

    /// Returns why no task takes the place of this one.
    fn obstacle(&self, old: &Task) -> String {
        let after = &self.trial.state;
        let Some(node) = old.node.and_then(|id| after.node(id)).filter(|_| self.has_majority) else {
            return "the managers cannot replace it".into();
        };
        let (host, data) = (node.display_name(), shorten(&old.data_on(node)));
        let groups = after.groups_of(old.service, old.slot, &old.spec).into_iter().map(|(_, group)| group);
        let mut copied = groups.filter(|group| after.volume_settings(group).standby.is_some());
        if let Some(why) = copied.find_map(|group| steps::failover(after, group).err()) {
            return format!("{data} has no automatic failover, because {why}");
        }
        let live = after.tasks_of_slot(old.service, old.slot).filter(|task| task.is_live());
        match live.max_by_key(|task| task.created) {
            Some(next) if next.is_unplaced() => next.status.error.clone(),
            Some(next) if next.node != old.node => "its next task does not start soon".into(),
            Some(_) if data.is_empty() => format!("its container stays on {host}"),
            Some(_) => format!("its data in {data} is only on {host}"),
            None => "its restart policy does not replace it".into(),
        }
    }

    fn of_address(&self, address: &FloatingAddress) -> Option<pb::LossRow> {
        address.holder.filter(|holder| self.nodes.contains(holder))?;
        let (after, name) = (&self.trial.state, address.address.to_string());
        let next = floating::all(after).iter().find(|own| own.address == address.address)?.holder;
        Some(match next.filter(|next| !self.nodes.contains(next)) {
            Some(next) => Fate::Moves.row(&name, format!("to {}", after.node_name(next))),
            None if self.has_majority => Fate::Stops.row(&name, "no other node is suitable".into()),
            None => Fate::Stops.row(&name, "the managers cannot move it".into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::limits::PREVIEW_WORK_MAX;

    use super::*;
    use crate::harness::world::World;
    use crate::harness::{Lab, MANAGER, database, global, replicated};

    fn rows(lab: &Lab, nodes: &[NodeId]) -> Vec<pb::LossRow> {
        let plan = plan(&lab.state, &nodes.iter().copied().collect(), TimestampMs(lab.now), PREVIEW_WORK_MAX).unwrap();
        assert!(!plan.is_estimate);
        plan.rows
    }

    fn lines(lab: &Lab, nodes: &[NodeId]) -> Vec<String> {
        rows(lab, nodes).into_iter().map(|row| format!("{} {} {}", row.object, row.fate, row.detail)).collect()
    }

    #[test]
    fn each_service_on_the_node_gets_its_fate_with_the_reason() {
        let mut lab = Lab::new(1);
        lab.create(50, database(1));
        lab.create(51, replicated("single", 1));
        lab.settle();
        lab.join(3);
        lab.create(52, global("agent"));
        lab.create(53, replicated("web", 2));
        lab.settle();
        let expected = [
            "agent continues 1 of 2 tasks run elsewhere",
            "db stops its data in pgdata is only on n2",
            "single moves to n3",
            "web continues 1 of 2 tasks run elsewhere; n3 takes 1 more",
        ];
        assert_eq!(lines(&lab, &[NodeId(2)]), expected);
        let without_managers = lines(&lab, &[MANAGER, NodeId(2)]);
        assert_eq!(without_managers[2], "single stops the managers cannot replace it");
        assert!(without_managers[4].starts_with("managers stop 0 of 1"), "{without_managers:?}");
    }

    #[test]
    fn replicas_that_are_missing_already_are_counted() {
        let mut lab = Lab::new(2);
        let mut spec = replicated("etcd", 3);
        spec.task.placement.max_replicas_per_node = 1;
        spec.task.placement.constraints = vec!["node.role==worker".into()];
        lab.create(50, spec);
        lab.settle();
        let told = lines(&lab, &[NodeId(2)]).remove(0);
        assert!(told.starts_with("etcd continues 1 of 3 tasks run elsewhere"), "{told}");
    }

    #[test]
    fn a_failover_names_its_time_and_its_loss_or_why_it_cannot_happen() {
        let mut world = World::leased();
        let mut spec = database(1);
        spec.task.container.mounts[0].source = "db".into();
        let db = world.lab.create(50, spec);
        world.lab.settle();
        let owner = [NodeId(2)];
        assert_eq!(lines(&world.lab, &owner), ["db fails over to n3 after about 20s, and loses up to 10s of writes"]);
        assert!(lines(&world.lab, &[MANAGER])[0].starts_with("db freezes"));
        world.lab.update(db, |spec| spec.task.placement.constraints = vec!["node.hostname!=n3".into()]);
        world.lab.settle();
        let told = lines(&world.lab, &owner).remove(0);
        assert!(told.starts_with("db stops db has no automatic failover, because node n3 cannot run"), "{told}");
    }
}
