//! Turns a client's request about a volume into log entries, or refuses it with the reason. Pure.

mod moves;
mod restores;
mod settings;
pub mod stacks;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use rswarm_api::pb;
use rswarm_api::pb::change_volume_request::Action;
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::node::NodeState;
use rswarm_types::parse::format_duration;
use rswarm_types::validate::{self, Violation};
use rswarm_types::volume::{KeptCopy, Step, VolumeChange, VolumeGroup, VolumePolicy};
use rswarm_types::{GroupId, NodeId, Refusal, TimestampMs};

pub(super) use settings::may_have_old_mark;

use super::usage;
use super::views::{Call, Seen};
use crate::jobs::schedule;

/// Number of managers that automatic failover needs. With fewer, the loss of one would freeze the volume's tasks.
const MANAGERS_MIN: usize = 3;

/// A client's request, with the facts from outside the state.
#[derive(Clone, Copy)]
pub struct Wish<'a> {
    pub request: &'a pb::ChangeVolumeRequest,
    pub seen: &'a Seen,
    pub call: Call,
    /// Id for a new group.
    pub new_group: GroupId,
}

/// The log entries for a request.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Creates the volume's record. `change` is then only valid for the trial, and must be planned again afterwards.
    pub adoption: Option<VolumeChange>,
    pub change: Option<VolumeChange>,
    pub answer: pb::VolumeAnswer,
}

/// Plans a request, and tries the plan on a copy of the state, so that a refusal comes before the first change.
///
/// # Errors
/// Returns the reason why the request cannot be carried out.
pub fn plan(state: &State, wish: Wish<'_>) -> Result<Plan, Refusal> {
    plan_for(state, wish, None)
}

/// Like [`plan`], for a request that may be a part of a stack's restore.
fn plan_for(state: &State, wish: Wish<'_>, stack: Option<&str>) -> Result<Plan, Refusal> {
    let name = &wish.request.name;
    let mut planner = Planner { state: state.clone().without_logs(), wish, name, stack, plan: Plan::default() };
    let change = match wish.request.action.as_ref() {
        None => return Err(Refusal::Unsupported("this manager does not know the requested change".into())),
        Some(Action::BeginMove(wanted)) => planner.begin_move(wanted)?,
        Some(Action::Convert(_)) => planner.convert()?,
        Some(Action::Cancel(_)) => planner.cancel()?,
        Some(Action::Update(wanted)) => Some(planner.update(wanted)?),
        Some(Action::Backup(_)) => Some(planner.backup()?),
        Some(Action::Restore(wanted)) if wanted.only_if_missing && !planner.is_missing() => {
            planner.note(format!("volume {} is no longer missing, and stays as it is", planner.name));
            planner.plan.answer.is_unchanged = true;
            None
        }
        Some(Action::Restore(wanted)) => Some(planner.restore(wanted)?),
        Some(Action::Failover(wanted)) => planner.failover(wanted)?,
        Some(Action::Confirm(wanted)) => Some(planner.confirm(&wanted.node)?),
        Some(Action::Unmanage(_)) => Some(planner.unmanage()?),
        Some(Action::Remove(wanted)) => Some(planner.remove(&wanted.named)?),
        Some(Action::Separate(wanted)) => planner.separate(&wanted.named)?,
        Some(Action::RemoveKept(_)) => {
            let (group, kept) = find_kept(state, planner.name)?;
            planner.plan.answer.volume = group.volumes.first().cloned().unwrap_or_default();
            Some(VolumeChange::RemoveKept { id: kept.id })
        }
    };
    if let Some(change) = &change {
        planner.try_change(change)?;
    }
    Ok(Plan { change, ..planner.plan })
}

/// Returns the volumes about which the plan needs the nodes' answers, and the node to ask; `None` = all nodes.
pub fn question(state: &State, request: &pb::ChangeVolumeRequest) -> Option<(Vec<String>, Option<NodeId>)> {
    let group = state.group_of_volume(&request.name);
    let name = match request.action.as_ref()? {
        Action::Restore(wanted) if !wanted.new_name.is_empty() => &wanted.new_name,
        Action::BeginMove(_) | Action::Restore(_) | Action::Failover(_) | Action::Remove(_) => &request.name,
        Action::Convert(_) | Action::Separate(_) => &request.name,
        Action::Update(_) if group.is_none() => &request.name,
        _ => return None,
    };
    match state.group_of_volume(name) {
        Some(group) => Some((group.volumes.clone(), Some(group.owner?))),
        None => usage::unmanaged(state, name).ok(),
    }
}

/// Returns the violations of a policy, including those of the rules that depend on the cluster.
pub fn violations(state: &State, policy: &VolumePolicy) -> Vec<Violation> {
    let mut found = validate::volume_policy(policy);
    let mut add =
        |field: String, message| found.push(Violation { field: format!("{field} of volume {}", policy.name), message });
    let settings = &policy.settings;
    if let Some(host) = state.group_of_volume(&policy.name).and_then(|group| group.host_path.as_ref())
        && (settings.standby.is_some() || settings.failover.is_some())
    {
        add("standby".into(), format!("{} is a path of its host, so it stays where it is", host.path));
    }
    if let Some(backup) = &settings.backup {
        // `control::stack::volumes` checks the target that a stack's file leaves to its stack.
        let has_stack = !policy.stack.is_empty() || state.protector_of(&policy.name).is_some();
        if state.backup_target(&backup.target).is_none() && !(settings.inherits_target() && has_stack) {
            add(format!("backup \"{}\"", backup.target), no_target(state));
        }
        if let Err(message) = schedule::time_zone(&backup.schedule.time_zone) {
            add("backup-time-zone".into(), message);
        }
        for hook in backup.before.iter().chain(&backup.after).filter(|hook| !hook.service.is_empty()) {
            // The services of a stack may not exist yet. Its file was checked instead.
            if policy.stack.is_empty() && state.services().all(|service| service.spec.name != hook.service) {
                add(format!("backup-hook-service \"{}\"", hook.service), "there is no such service".into());
            }
        }
    }
    let managers = state.nodes().filter(|node| node.membership.is_voter).count();
    let is_on = state.volume_policy(&policy.name).is_some_and(|old| old.settings.failover.is_some());
    if settings.failover.is_some() && !is_on && managers < MANAGERS_MIN {
        let message = format!(
            "it needs {MANAGERS_MIN} managers, because the tasks freeze without a majority, and the cluster has \
             {managers}\n       add managers: rswarm node promote NODE"
        );
        add("auto-failover".into(), message);
    }
    found
}

fn no_target(state: &State) -> String {
    let names: Vec<&str> = state.backup_targets().map(|target| target.name.as_str()).collect();
    match names.is_empty() {
        true => "the cluster has no backup target; create one: rswarm backup-target create NAME URL".into(),
        false => format!("there is no such backup target; must be one of {}", names.join(", ")),
    }
}

fn step(group: &VolumeGroup, step: Step) -> VolumeChange {
    VolumeChange::Step { group: group.id, after: group.entry, step }
}

/// Finds a kept copy by its id, or by a unique prefix of it.
fn find_kept<'a>(state: &'a State, text: &str) -> Result<(&'a VolumeGroup, &'a KeptCopy), Refusal> {
    let all = state.volume_groups().flat_map(|group| group.kept.iter().map(move |kept| (&**group, kept)));
    let mut found = all.filter(|(_, kept)| !text.is_empty() && kept.id.to_string().starts_with(text));
    match (found.next(), found.next()) {
        (Some(one), None) => Ok(one),
        (Some(_), Some(_)) => Err(Refusal::Conflict(format!("the ids of several kept copies start with \"{text}\""))),
        (None, _) => Err(Refusal::not_found("kept copy", text)),
    }
}

/// Formats a wall time in UTC, rounded down to a second.
pub fn time(wall: TimestampMs) -> String {
    let time = i64::try_from(wall.0 / 1_000).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.map_or_else(|| wall.0.to_string(), |time| time.to_string())
}

/// Formats the time since `at` in whole seconds.
pub fn age(at: TimestampMs, now: TimestampMs) -> String {
    format_duration(Duration::from_secs(now.since(at).as_secs()))
}

struct Planner<'a> {
    /// A copy of the state with the changes so far.
    state: State,
    wish: Wish<'a>,
    name: &'a str,
    /// The stack whose restore the request belongs to.
    stack: Option<&'a str>,
    plan: Plan,
}

impl Planner<'_> {
    fn try_change(&mut self, change: &VolumeChange) -> Result<(), Refusal> {
        self.state.try_out(Body::Volume(Box::new(change.clone())), self.wish.call.wall).result.map(drop)
    }

    fn note(&mut self, text: String) {
        self.plan.answer.notes.push(text);
    }

    /// Returns a refusal: "cannot VERB volume NAME: WHY".
    fn cannot(&self, verb: &str, why: &str) -> Refusal {
        Refusal::Conflict(format!("cannot {verb} volume {}: {why}", self.name))
    }

    fn node(&self, text: &str) -> Result<NodeId, Refusal> {
        if text == "self" { Ok(self.wish.call.node) } else { self.state.find_node(text).map(|node| node.id) }
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.state.node(node).is_some_and(|node| node.status.state == NodeState::Ready)
    }

    fn managed(&self) -> Result<Arc<VolumeGroup>, Refusal> {
        self.state.group_of_volume(self.name).cloned().ok_or_else(|| self.not_found("managed volume"))
    }

    fn unknown(&self) -> Refusal {
        self.not_found("volume")
    }

    fn not_found(&self, kind: &str) -> Refusal {
        let near = usage::similar(&self.state, self.name).unwrap_or_default();
        Refusal::NotFound { kind: kind.into(), name: self.name.into(), near }
    }

    /// Returns the group of an unmanaged volume and the node with its data, if any.
    fn locate(&self, verb: &str, name: &str) -> Result<(Vec<String>, Option<NodeId>), Refusal> {
        let (volumes, home) = usage::unmanaged(&self.state, name).map_err(|why| self.cannot(verb, &why))?;
        let nodes: Vec<NodeId> =
            self.wish.seen.folders.get(name).into_iter().flat_map(|on| on.keys()).copied().collect();
        if home.is_none() && nodes.len() > 1 {
            let nodes: Vec<String> = nodes.iter().map(|node| self.state.node_name(*node)).collect();
            let why = format!("nodes {} all have a volume {name}; remove the outdated ones first", nodes.join(", "));
            return Err(self.cannot(verb, &why));
        }
        Ok((volumes, home.or(nodes.first().copied())))
    }

    /// Like [`Self::locate`], for a caller that takes the data for the latest. No task shows where that is after its
    /// service was removed, so a folder only counts if no other node can have one.
    fn locate_latest(&self, verb: &str) -> Result<(Vec<String>, Option<NodeId>), Refusal> {
        let (volumes, home) = self.locate(verb, self.name)?;
        let is_guess = home.is_some() && usage::unmanaged(&self.state, self.name).is_ok_and(|(_, on)| on.is_none());
        if let Some((node, why)) = self.wish.seen.silent.iter().next().filter(|_| is_guess) {
            let node = self.state.node_name(*node);
            let why = format!(
                "node {node} may have newer data of it, and cannot be asked: {why}\n       \
                 wait for that node; if it is lost for good: rswarm node rm --force {node}"
            );
            return Err(self.cannot(verb, &why));
        }
        Ok((volumes, home))
    }

    fn adopt(&mut self, volumes: Vec<String>, owner: Option<NodeId>) -> Result<Arc<VolumeGroup>, Refusal> {
        let id = self.wish.new_group;
        let change = VolumeChange::Adopt { id, volumes, owner };
        self.try_change(&change)?;
        self.plan.adoption = Some(change);
        self.state.volume_group(id).cloned().ok_or_else(|| self.unknown())
    }

    /// Checks that the owner is up, and that no standalone container there mounts the group's volumes.
    fn check_owner(&self, verb: &str, group: &VolumeGroup) -> Result<(), Refusal> {
        let Some(owner) = group.owner else { return Ok(()) };
        let (seen, node) = (self.wish.seen, self.state.node_name(owner));
        let why = match seen.silent.get(&owner) {
            _ if !self.is_up(owner) => Some(format!(
                "its node {node} is not ready\n       wait for the node, or continue with a standby copy: rswarm volume \
                 failover {}\n       if the node is lost for good: rswarm node rm --force {node}",
                self.name
            )),
            Some(why) => Some(format!("cannot ask node {node} which containers use it: {why}")),
            // A stopped container finds the restored data under the same name.
            None if verb == "restore" => seen.running_use(&group.volumes, owner),
            None => seen.standalone_use(&group.volumes, owner),
        };
        why.map_or(Ok(()), |why| Err(self.cannot(verb, &why)))
    }

    /// Tells the user about the other volumes of the group.
    fn note_others(&mut self, group: &VolumeGroup, what: &str) {
        if group.volumes.len() > 1 {
            self.note(format!("volumes {} share a task, so they {what} together", group.volumes.join(", ")));
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
