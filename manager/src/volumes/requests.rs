//! Turns a client's request about a volume into log entries, or refuses it with the reason. Pure.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use rswarm_api::pb::change_volume_request::{self as asked, Action};
use rswarm_api::{Wire, pb};
use rswarm_store::{Applied, State};
use rswarm_types::command::{Body, Caller, Command};
use rswarm_types::node::NodeState;
use rswarm_types::parse::format_duration;
use rswarm_types::validate::{self, Violation};
use rswarm_types::volume::{
    DrainPolicy, KeptCopy, Phase, Purpose, RestoreSource, Step, VolumeChange, VolumeGroup, VolumePolicy, VolumeSettings,
};
use rswarm_types::{Bytes, GroupId, NodeId, Refusal, RequestId, TimestampMs};

use super::usage;
use super::views::{Call, Seen};
use super::{backups, repositories, target};
use crate::schedule;

/// Number of managers that automatic failover needs. With fewer, the loss of one would freeze the volume's tasks.
const MANAGERS_MIN: usize = 3;

/// A client's request, with the facts from outside the state.
#[derive(Clone, Copy)]
pub(crate) struct Wish<'a> {
    pub request: &'a pb::ChangeVolumeRequest,
    pub seen: &'a Seen,
    pub call: Call,
    /// Id for a new group.
    pub new_group: GroupId,
}

/// The log entries for a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Plan {
    /// Creates the volume's record. `change` is then only valid for the trial, and must be planned again afterwards.
    pub adoption: Option<VolumeChange>,
    pub change: Option<VolumeChange>,
    pub answer: pb::VolumeAnswer,
}

/// Plans a request, and tries the plan on a copy of the state, so that a refusal comes before the first change.
///
/// # Errors
/// Returns the reason why the request cannot be carried out.
pub(crate) fn plan(state: &State, wish: Wish<'_>) -> Result<Plan, Refusal> {
    let mut planner =
        Planner { state: state.without_requests(), wish, name: &wish.request.name, plan: Plan::default() };
    let change = match wish.request.action.as_ref() {
        None => return Err(Refusal::Unsupported("this manager does not know the requested change".into())),
        Some(Action::BeginMove(wanted)) => planner.begin_move(wanted)?,
        Some(Action::Cancel(_)) => planner.cancel()?,
        Some(Action::Update(wanted)) => Some(planner.update(wanted)?),
        Some(Action::Backup(_)) => Some(planner.backup()?),
        Some(Action::Restore(wanted)) => Some(planner.restore(wanted)?),
        Some(Action::Failover(wanted)) => planner.failover(wanted)?,
        Some(Action::Confirm(wanted)) => {
            let group = planner.managed()?;
            Some(step(&group, Step::Confirm { owner: planner.node(&wanted.node)? }))
        }
        Some(Action::Unmanage(_)) => Some(planner.unmanage()?),
        Some(Action::Remove(wanted)) => Some(planner.remove(&wanted.named)?),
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
pub(crate) fn question(state: &State, request: &pb::ChangeVolumeRequest) -> Option<(Vec<String>, Option<NodeId>)> {
    let group = state.group_of_volume(&request.name);
    let name = match request.action.as_ref()? {
        Action::Restore(wanted) if !wanted.new_name.is_empty() => &wanted.new_name,
        Action::BeginMove(_) | Action::Restore(_) | Action::Failover(_) | Action::Remove(_) => &request.name,
        Action::Update(_) if group.is_none() => &request.name,
        _ => return None,
    };
    match state.group_of_volume(name) {
        Some(group) => Some((group.volumes.clone(), Some(group.owner?))),
        None => usage::unmanaged(state, name).ok(),
    }
}

/// Applies a command to a copy of the state, as the next log entry would.
pub(crate) fn try_out(state: &mut State, body: Body, wall: TimestampMs) -> Applied {
    let at = state.now();
    try_out_at(state, body, at, wall)
}

/// Like [`try_out`], at a later cluster time.
pub(crate) fn try_out_at(state: &mut State, body: Body, at: TimestampMs, wall: TimestampMs) -> Applied {
    let command = Command {
        at,
        wall,
        request: RequestId::default(),
        caller: Caller::default(),
        needs_level: body.needs_level(),
        asked: None,
        body,
    };
    let index = state.index() + 1;
    state.apply(index, &command, [0; 32])
}

/// Returns the violations of a policy, including those of the rules that depend on the cluster.
pub(crate) fn violations(state: &State, policy: &VolumePolicy) -> Vec<Violation> {
    let mut found = validate::volume_policy(policy);
    let mut add =
        |field: String, message| found.push(Violation { field: format!("{field} of volume {}", policy.name), message });
    let settings = &policy.settings;
    if let Some(backup) = &settings.backup {
        if state.backup_target(&backup.target).is_none() {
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
pub(super) fn time(wall: TimestampMs) -> String {
    let time = i64::try_from(wall.0 / 1_000).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.map_or_else(|| wall.0.to_string(), |time| time.to_string())
}

/// Formats the time since `at` in whole seconds.
pub(super) fn age(at: TimestampMs, now: TimestampMs) -> String {
    format_duration(Duration::from_secs(now.since(at).as_secs()))
}

struct Planner<'a> {
    /// A copy of the state with the changes so far.
    state: State,
    wish: Wish<'a>,
    name: &'a str,
    plan: Plan,
}

impl Planner<'_> {
    fn try_change(&mut self, change: &VolumeChange) -> Result<(), Refusal> {
        try_out(&mut self.state, Body::Volume(Box::new(change.clone())), self.wish.call.wall).result.map(drop)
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
            None => seen.standalone_use(&group.volumes, owner),
        };
        why.map_or(Ok(()), |why| Err(self.cannot(verb, &why)))
    }

    fn begin_move(&mut self, wanted: &asked::Move) -> Result<Option<VolumeChange>, Refusal> {
        let to = Some(wanted.node.as_str()).filter(|text| !text.is_empty()).map(|text| self.node(text)).transpose()?;
        let group = match self.state.group_of_volume(self.name).cloned() {
            Some(group) => group,
            None => match self.locate_latest("move")? {
                (_, None) if usage::named(&self.state).contains(self.name) => {
                    return Err(self.cannot("move", "no task has used it yet, so it has no data"));
                }
                (_, None) => return Err(self.unknown()),
                (volumes, home) => self.adopt(volumes, home)?,
            },
        };
        self.move_group(&group, to, Bytes(wanted.limit))
    }

    fn move_group(
        &mut self,
        group: &VolumeGroup,
        to: Option<NodeId>,
        limit: Bytes,
    ) -> Result<Option<VolumeChange>, Refusal> {
        let name = self.name;
        if let Phase::Copying(moving) | Phase::Stopping(moving) = &group.phase {
            let text = format!("already moving to {}", self.state.node_name(moving.to));
            if to.is_some_and(|to| to != moving.to) || limit.0 > 0 && limit != moving.limit {
                return Err(self.cannot(
                    "move",
                    &format!("it is {text}\n       cancel that first: rswarm volume move --cancel {name}"),
                ));
            }
            self.note(format!("volume {name} is {text}"));
            return Ok(None);
        }
        let Some(owner) = group.owner else {
            return Err(
                self.cannot("move", &format!("no node has its data\n       restore it: rswarm volume restore {name}"))
            );
        };
        if to == Some(owner) && group.phase == Phase::Ready {
            self.note(format!("volume {name} is already on {}", self.state.node_name(owner)));
            self.plan.adoption = None;
            self.plan.answer.is_unchanged = true;
            return Ok(None);
        }
        self.check_owner("move", group)?;
        let to = match to {
            Some(to) => target::fits(&self.state, &group.volumes, to).map(|()| to),
            None => target::choose(&self.state, &group.volumes, Some(owner)),
        };
        let to = to.map_err(|why| self.cannot("move", &why))?;
        self.note_others(group, "move");
        Ok(Some(step(group, Step::Begin { to, limit, is_drain: false })))
    }

    /// Tells the user about the other volumes of the group.
    fn note_others(&mut self, group: &VolumeGroup, what: &str) {
        if group.volumes.len() > 1 {
            self.note(format!("volumes {} share a task, so they {what} together", group.volumes.join(", ")));
        }
    }

    fn cancel(&mut self) -> Result<Option<VolumeChange>, Refusal> {
        let group = self.managed()?;
        match &group.phase {
            Phase::Ready | Phase::Unconfirmed { .. } | Phase::Releasing { .. } => {
                let on = group.owner.map(|owner| format!("; it is on {}", self.state.node_name(owner)));
                let why = format!("no move, restore or failover is under way{}", on.unwrap_or_default());
                return Err(self.cannot("cancel the work on", &why));
            }
            Phase::Copying(moving) | Phase::Stopping(moving) if moving.is_drain => {
                self.note("the drain will try again; to end it: rswarm node update --availability active NODE".into());
            }
            _ => {}
        }
        Ok(Some(step(&group, Step::Cancel { reason: "a user cancelled it".into() })))
    }

    fn update(&mut self, wanted: &asked::Update) -> Result<VolumeChange, Refusal> {
        let read = |settings: &Option<pb::VolumeSettings>| {
            let settings = Option::<VolumeSettings>::from_pb(settings.clone());
            settings.map(Option::unwrap_or_default).map_err(|error| Refusal::invalid("settings", error.to_string()))
        };
        let (name, old) = (self.name, self.state.volume_policy(self.name).cloned());
        if old.as_ref().map(|old| old.settings.clone()).unwrap_or_default() != read(&wanted.before)? {
            return Err(Refusal::Stale { kind: "volume".into(), name: name.into(), at: self.state.index(), from: 0 });
        }
        let policy = VolumePolicy { name: name.into(), stack: String::new(), settings: read(&wanted.after)? };
        let found = violations(&self.state, &policy);
        if !found.is_empty() {
            return Err(Refusal::Invalid(found));
        }
        let settings = &policy.settings;
        let is_empty = *settings == VolumeSettings::default();
        match &old {
            Some(old) if old.name != name && is_empty => {
                let why = format!("it would have the settings of {} again; change them in the stack's file", old.name);
                return Err(self.cannot("update", &why));
            }
            Some(old) if old.name == name && !old.stack.is_empty() => {
                self.note(format!(
                    "warning: the next deploy of stack {} replaces these settings with those in its file",
                    old.stack
                ));
            }
            _ => {}
        }
        match self.state.group_of_volume(name).cloned() {
            Some(group) => self.note_others(&group, "are copied and backed up"),
            None if is_empty && old.is_some() => {}
            None if settings.drain == Some(DrainPolicy::Leave) && usage::named(&self.state).contains(name) => {}
            None => match self.locate_latest("manage")? {
                (_, None) if !usage::named(&self.state).contains(name) => return Err(self.unknown()),
                (volumes, Some(home)) if !is_empty && settings.drain != Some(DrainPolicy::Leave) => {
                    let group = self.adopt(volumes, Some(home))?;
                    self.note_others(&group, "are copied and backed up");
                }
                _ => {}
            },
        }
        self.note_overruled(&policy)?;
        let others = self.state.nodes().count().saturating_sub(1);
        if settings.standby.as_ref().is_some_and(|standby| standby.copies as usize > others) {
            self.note(
                "warning: the cluster has too few nodes for the standby copies; they start when nodes join".into(),
            );
        }
        Ok(VolumeChange::SetPolicy(Box::new(policy)))
    }

    /// Warns about the settings that other volumes of the group would decide in spite of this policy.
    fn note_overruled(&mut self, policy: &VolumePolicy) -> Result<(), Refusal> {
        let (mut after, change) = (self.state.clone(), VolumeChange::SetPolicy(Box::new(policy.clone())));
        try_out(&mut after, Body::Volume(Box::new(change)), self.wish.call.wall).result?;
        let Some(group) = after.group_of_volume(self.name) else { return Ok(()) };
        let own = policy.settings.listed();
        let others = after.volume_settings(group).listed().into_iter().filter(|setting| !own.contains(setting));
        let others: Vec<String> = others.map(|(key, value)| format!("{key}={value}")).collect();
        if !others.is_empty() {
            self.note(format!("warning: other volumes of its group decide these settings: {}", others.join(", ")));
        }
        Ok(())
    }

    fn backup(&self) -> Result<VolumeChange, Refusal> {
        let (state, name) = (&self.state, self.name);
        let refuse = |why: &str| self.cannot("back up", why);
        let group = state.group_of_volume(name);
        let settings = group.and_then(|group| state.volume_settings(group).backup);
        let (Some(group), Some(settings)) = (group, settings) else {
            return Err(match state.volume_policy(name).is_some_and(|policy| policy.settings.backup.is_some()) {
                true => refuse(&usage::unmanaged(state, name).err().unwrap_or_else(|| "it has no data yet".into())),
                false => refuse(&format!(
                    "it has no backup target\n       set one: rswarm volume update --backup TARGET {name}{}",
                    usage::suggestion(state, name)
                )),
            });
        };
        let target = &settings.target;
        if state.backup_target(target).is_some_and(|target| target.is_paused) {
            return Err(refuse(&format!(
                "target {target} is paused\n       resume it: rswarm backup-target resume {target}"
            )));
        }
        let node = group.owner.filter(|owner| self.is_up(*owner)).and_then(|_| backups::runner(state, group));
        let node = node.ok_or_else(|| refuse(&format!("its node, or the node of target {target}, is not ready")))?;
        Ok(step(group, Step::StartBackup { node, maintains: false }))
    }

    fn restore(&mut self, wanted: &asked::Restore) -> Result<VolumeChange, Refusal> {
        let is_new = !wanted.new_name.is_empty();
        let (source, source_node) = self.source(wanted, is_new.then(|| self.name.to_owned()))?;
        let name = if is_new { wanted.new_name.as_str() } else { self.name };
        if let Some(problem) = validate::volume_name(name) {
            return Err(Refusal::invalid("volume", problem));
        }
        let group = match self.state.group_of_volume(name).cloned() {
            Some(group) => group,
            None => {
                let (volumes, home) = self.locate("restore", name)?;
                self.adopt(volumes, home)?
            }
        };
        if is_new && (group.owner.is_some() || group.volumes.len() > 1) {
            return Err(self.cannot("restore", &format!("volume {name} exists already; choose another name for --as")));
        }
        // The state decides whether an unconfirmed volume may be restored without its former node.
        let owner = group.owner.filter(|owner| self.is_up(*owner));
        if owner.is_some() || group.phase == Phase::Ready {
            self.check_owner("restore", &group)?;
        }
        let given =
            Some(wanted.node.as_str()).filter(|text| !text.is_empty()).map(|text| self.node(text)).transpose()?;
        if let Some(node) = source_node.filter(|node| given.is_some_and(|given| given != *node)) {
            let why = format!(
                "only node {} can read that data; restore it there, and then move it",
                self.state.node_name(node)
            );
            return Err(self.cannot("restore", &why));
        }
        let fits = |node: NodeId| target::fits(&self.state, &group.volumes, node).map(|()| node);
        let to = match given.or(source_node).or(owner) {
            Some(node) if Some(node) == owner => Ok(node),
            // No other node can read the data, so the tasks may have to wait for a move.
            Some(node) if owner.is_none() && Some(node) == source_node && self.is_up(node) => Ok(node),
            Some(node) => fits(node),
            // A container that examines the new volume most likely runs where the user is.
            None if is_new && fits(self.wish.call.node).is_ok() => Ok(self.wish.call.node),
            None => target::choose(&self.state, &group.volumes, None),
        };
        let to = to.map_err(|why| self.cannot("restore", &why))?;
        if owner != Some(to)
            && let Err(why) = target::fits(&self.state, &group.volumes, to)
        {
            self.note(format!("warning: {why}; afterwards: rswarm volume move {name} NODE"));
        }
        self.note_others(&group, "are restored");
        if owner != Some(to) {
            self.note(format!("volume {name} will be on {}", self.state.node_name(to)));
        }
        let paths = repositories::of_volume(&self.state, self.name).0.map(|backup| backup.paths).unwrap_or_default();
        let is_whole = |path: &String| path.split('/').all(|part| matches!(part, "" | "."));
        if wanted.kept.is_empty() && !paths.is_empty() && !paths.iter().any(is_whole) {
            // The state refuses to restore an unconfirmed volume while a node has its newest data.
            if group.owner.is_some() && !matches!(group.phase, Phase::Unconfirmed { .. }) {
                let why = format!(
                    "only {} is backed up, so its tasks would start without their other files\n       \
                     restore into a new volume: rswarm volume restore --as NAME {name}",
                    paths.join(", ")
                );
                return Err(self.cannot("restore", &why));
            }
            self.note(format!(
                "warning: only {} is backed up, so the restored volume has nothing else",
                paths.join(", ")
            ));
        }
        if owner.is_some() {
            self.note(format!("the present data of volume {name} will stay as a kept copy"));
        }
        Ok(step(&group, Step::BeginRestore { to, source }))
    }

    /// Returns the data to restore, and its node if no other one can read it.
    fn source(
        &self,
        wanted: &asked::Restore,
        volume: Option<String>,
    ) -> Result<(RestoreSource, Option<NodeId>), Refusal> {
        let (state, name) = (&self.state, self.name);
        if !wanted.kept.is_empty() {
            let (_, kept) = find_kept(state, &wanted.kept)?;
            if !kept.volumes.iter().any(|own| own == name) {
                return Err(self.cannot("restore", &format!("that kept copy is of {}", kept.volumes.join(", "))));
            }
            return Ok((RestoreSource::Kept { id: kept.id, volume }, Some(kept.node)));
        }
        let (settings, repository) = repositories::of_volume(state, name);
        let given = Some(wanted.target.clone()).filter(|target| !target.is_empty());
        let target = given.or(settings.map(|backup| backup.target)).ok_or_else(|| {
            let meant = usage::suggestion(state, name);
            self.cannot(
                "restore",
                &format!("it has no backup target; name the one with its backups: --target NAME{meant}"),
            )
        })?;
        let Some(record) = state.backup_target(&target) else {
            return Err(Refusal::invalid(format!("--target \"{target}\""), no_target(state)));
        };
        if record.node.is_some_and(|node| state.node(node).is_none()) {
            let why = format!(
                "the node with the folder of target {target} was removed\n       \
                 name the node that has it now: rswarm backup-target update --node NODE {target}"
            );
            return Err(self.cannot("restore", &why));
        }
        Ok((RestoreSource::Backup { target, repository, at: wanted.at.map(TimestampMs), volume }, record.node))
    }

    fn failover(&mut self, wanted: &asked::Failover) -> Result<Option<VolumeChange>, Refusal> {
        let (group, name) = (self.managed()?, self.name);
        let is_unconfirmed = matches!(group.phase, Phase::Unconfirmed { .. });
        let is_fencing = matches!(group.phase, Phase::Fencing { .. });
        let is_move = !is_unconfirmed && !is_fencing && group.owner.is_some_and(|owner| self.is_up(owner));
        let owner = group.owner.map_or_else(|| "its former node".into(), |owner| self.state.node_name(owner));
        // Otherwise, a repeated command would stop the tasks on their new node.
        if is_move && wanted.is_owner_off {
            let why = format!(
                "it is on {owner}, which is up\n       if you have just switched {owner} off, try again in a few \
                 seconds; to move the volume, leave out --owner-is-off"
            );
            return Err(self.cannot("fail over", &why));
        }
        let to = match &group.phase {
            _ if !wanted.node.is_empty() => self.node(&wanted.node)?,
            Phase::Fencing { to } => *to,
            _ => self.best_standby(&group)?,
        };
        let node = self.state.node_name(to);
        if is_move {
            if group.owner != Some(to) {
                self.note(format!("nothing will be lost: {owner} is up, so volume {name} moves to {node}"));
            }
            return self.move_group(&group, Some(to), Bytes(0));
        }
        let copy = group.usable_copy(to).filter(|_| self.is_up(to));
        let copy = copy
            .ok_or_else(|| self.cannot("fail over", &format!("node {node} is not ready, or has no complete copy")))?;
        let loss = format!(
            "writes after {} ({} ago) will be missing: the copy on {node} is of that time",
            time(copy.wall),
            age(copy.at, self.wish.call.now)
        );
        let has_stopped = group.owner.is_none_or(|owner| group.answer(owner).is_some());
        let is_safe = wanted.is_owner_off || group.has_lease || has_stopped;
        let advice =
            format!("rswarm cannot stop the tasks on {owner}: switch that host off, and then add --owner-is-off");
        if !is_safe && !self.wish.request.is_dry_run {
            return Err(self.cannot("fail over", &format!("{advice}\n       {loss}")));
        }
        self.note(loss);
        self.note(format!("if {owner} returns with later writes, they stay there as a kept copy"));
        if let Err(why) = target::fits(&self.state, &group.volumes, to) {
            self.note(format!("warning: the tasks may have to wait: {why}"));
        }
        if !is_safe {
            self.note(advice);
        }
        let promote = Step::Promote { to, copy: copy.id, is_owner_off: wanted.is_owner_off || !is_safe };
        Ok(match group.phase {
            _ if wanted.is_owner_off || is_unconfirmed || !group.has_lease => Some(step(&group, promote)),
            Phase::Fencing { to: chosen } if chosen == to => None,
            _ => Some(step(&group, Step::Revoke { to })),
        })
    }

    /// Returns the ready node with the newest copy. Of equal copies, prefers a standby that can run the tasks.
    fn best_standby(&self, group: &VolumeGroup) -> Result<NodeId, Refusal> {
        let others =
            group.replicas.iter().filter(|replica| Some(replica.node) != group.owner && self.is_up(replica.node));
        let ranked = others.filter_map(|replica| {
            let fits = target::fits(&self.state, &group.volumes, replica.node).is_ok();
            Some((group.usable_copy(replica.node)?.id, fits, replica.purpose == Purpose::Standby, replica.node))
        });
        ranked.max().map(|(.., node)| node).ok_or_else(|| {
            let why = format!(
                "no ready node has a complete copy\n       use a backup instead: rswarm volume restore {}",
                self.name
            );
            self.cannot("fail over", &why)
        })
    }

    fn unmanage(&mut self) -> Result<VolumeChange, Refusal> {
        let name = self.name;
        if self.state.group_of_volume(name).is_none()
            && self.state.volume_policy(name).is_some_and(|own| own.name == name)
        {
            let change = VolumeChange::SetPolicy(Box::new(VolumePolicy { name: name.into(), ..Default::default() }));
            return self.lasting(change, &[name.to_owned()], None);
        }
        let group = self.managed()?;
        let mut policies = group.volumes.iter().filter_map(|name| self.state.volume_policy(name));
        if let Some(policy) = policies.find(|policy| !policy.stack.is_empty())
            && !usage::services(&self.state, &group.volumes).is_empty()
        {
            let why =
                format!("stack {} has settings for it; remove x-rswarm from the volume and deploy first", policy.stack);
            return Err(self.cannot("stop managing", &why));
        }
        self.note_others(&group, "become unmanaged");
        self.lasting(step(&group, Step::Release { removes_data: false }), &group.volumes, group.owner)
    }

    /// Returns a change that ends the management of volumes, unless the leader would manage them again at once.
    fn lasting(&self, change: VolumeChange, volumes: &[String], on: Option<NodeId>) -> Result<VolumeChange, Refusal> {
        let mut after = self.state.clone();
        try_out(&mut after, Body::Volume(Box::new(change.clone())), self.wish.call.wall).result?;
        super::adopt::cause(&after, volumes, on).map_or(Ok(change), |why| Err(self.cannot("stop managing", &why)))
    }

    fn remove(&mut self, named: &[String]) -> Result<VolumeChange, Refusal> {
        let group = self.managed()?;
        if group.volumes.iter().any(|name| !named.contains(name)) {
            let all = group.volumes.join(" ");
            let why =
                format!("it is managed together with others\n       remove them all: rswarm volume rm --cluster {all}");
            return Err(self.cannot("remove", &why));
        }
        let service = usage::services(&self.state, &group.volumes).first().map(|service| service.spec.name.clone());
        let task =
            group.volumes.iter().flat_map(|name| usage::users(&self.state, name)).next().map(|task| task.short_name());
        match (group.owner, service, task) {
            // This is how a user gives up data that is lost.
            (None, Some(service), _) => self.note(format!("service {service} will start with an empty volume")),
            (_, Some(service), _) => return Err(self.cannot("remove", &format!("service {service} uses it"))),
            (Some(_), _, Some(task)) => return Err(self.cannot("remove", &format!("task {task} has not stopped yet"))),
            _ => {}
        }
        self.check_owner("remove", &group)?;
        Ok(step(&group, Step::Release { removes_data: true }))
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::{BackupSettings, BackupTarget, FailoverSettings, StandbySettings};

    use super::*;
    use crate::volumes::views::tests::{seen, with_database};

    fn planned(state: &State, name: &str, action: Action, seen: &Seen) -> Result<Plan, String> {
        let request = pb::ChangeVolumeRequest { name: name.into(), is_dry_run: false, action: Some(action) };
        let wish = Wish { request: &request, seen, call: Call::default(), new_group: GroupId(9) };
        plan(state, wish).map_err(|refusal| refusal.to_string())
    }

    fn move_to(node: NodeId) -> Action {
        Action::BeginMove(asked::Move { node: node.to_string(), limit: 0 })
    }

    #[test]
    fn the_first_move_records_where_the_data_is_unless_it_has_nothing_to_do() {
        let (lab, home, other) = with_database();
        let plan = planned(&lab.state, "pgdata", move_to(other), &Seen::default()).unwrap();
        let adoption = VolumeChange::Adopt { id: GroupId(9), volumes: vec!["pgdata".into()], owner: Some(home) };
        assert_eq!(plan.adoption, Some(adoption));
        assert!(matches!(plan.change, Some(VolumeChange::Step { step: Step::Begin { to, .. }, .. }) if to == other));
        let plan = planned(&lab.state, "pgdata", move_to(home), &Seen::default()).unwrap();
        assert!(plan.adoption.is_none() && plan.change.is_none() && plan.answer.is_unchanged);
    }

    #[test]
    fn a_move_is_refused_with_the_reason() {
        let (mut lab, home, other) = with_database();
        let refused = |state: &State, name: &str, seen: &Seen| planned(state, name, move_to(other), seen).unwrap_err();
        let text = refused(&lab.state, "pgdata", &seen(&[(home, "pgdata", 1, &["psql"])]));
        assert!(text.contains("a standalone container uses volume pgdata") && text.ends_with("psql"), "{text}");
        let silent = Seen { silent: [(home, "it does not answer".to_owned())].into(), ..Seen::default() };
        assert!(refused(&lab.state, "pgdata", &silent).contains("which containers use it"));
        assert!(refused(&lab.state, "pgdatta", &Seen::default()).contains("did you mean \"pgdata\""));
        let backup = planned(&lab.state, "pgdatta", Action::Backup(asked::Plain {}), &Seen::default());
        assert!(backup.unwrap_err().contains("did you mean \"pgdata\""));
        let twice = seen(&[(home, "old", 1, &[]), (other, "old", 1, &[])]);
        assert!(refused(&lab.state, "old", &twice).contains("all have a volume old"));
        lab.lose(home);
        assert!(refused(&lab.state, "pgdata", &Seen::default()).contains("is not ready"));
    }

    #[test]
    fn a_folder_is_not_taken_for_the_latest_data_while_a_node_is_silent() {
        let (lab, home, other) = with_database();
        let mut seen = seen(&[(home, "old", 1, &[])]);
        assert!(planned(&lab.state, "old", move_to(home), &seen).is_ok());
        seen.silent.insert(other, "it is down".into());
        assert!(planned(&lab.state, "old", move_to(home), &seen).unwrap_err().contains("may have newer data"));
        assert!(planned(&lab.state, "pgdata", move_to(home), &seen).is_ok());
    }

    #[test]
    fn an_update_says_which_settings_another_volume_of_the_group_decides() {
        let (mut lab, home, _) = with_database();
        let volumes = vec!["logs".into(), "pgdata".into()];
        lab.run(Body::Volume(Box::new(VolumeChange::Adopt { id: GroupId(1), volumes, owner: Some(home) }))).unwrap();
        let drain = |drain| VolumeSettings { drain: Some(drain), ..VolumeSettings::default() };
        let policy = VolumePolicy { name: "logs".into(), stack: String::new(), settings: drain(DrainPolicy::Wait) };
        lab.run(Body::Volume(Box::new(VolumeChange::SetPolicy(Box::new(policy))))).unwrap();
        let is_warned = |wanted| {
            let update = Action::Update(asked::Update { before: None, after: Some(drain(wanted).to_pb()) });
            let notes = planned(&lab.state, "pgdata", update, &Seen::default()).unwrap().answer.notes;
            notes.iter().any(|note| note.ends_with("these settings: drain=wait"))
        };
        assert!(is_warned(DrainPolicy::Move) && !is_warned(DrainPolicy::Wait));
    }

    #[test]
    fn settings_that_the_cluster_cannot_honour_are_refused_together() {
        let (lab, ..) = with_database();
        let settings = VolumeSettings {
            backup: Some(BackupSettings::new("offsite".into())),
            standby: Some(StandbySettings::new(1)),
            failover: Some(FailoverSettings::DEFAULT),
            ..VolumeSettings::default()
        };
        let update = Action::Update(asked::Update { before: None, after: Some(settings.to_pb()) });
        let text = planned(&lab.state, "pgdata", update, &Seen::default()).unwrap_err();
        assert!(text.contains("has no backup target") && text.contains("needs 3 managers"), "{text}");
    }

    #[test]
    fn a_failover_from_a_host_that_is_off_does_not_move_the_volume_from_one_that_is_up() {
        let (mut lab, home, other) = with_database();
        let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: Some(home) };
        lab.run(Body::Volume(Box::new(adoption))).unwrap();
        let failover = Action::Failover(asked::Failover { node: other.to_string(), is_owner_off: true });
        let text = planned(&lab.state, "pgdata", failover, &Seen::default()).unwrap_err();
        assert!(text.contains("which is up"), "{text}");
    }

    #[test]
    fn a_volume_that_a_service_uses_is_not_removed() {
        let (mut lab, home, _) = with_database();
        let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: Some(home) };
        lab.run(Body::Volume(Box::new(adoption))).unwrap();
        let remove = Action::Remove(asked::Remove { named: vec!["pgdata".into()] });
        assert!(planned(&lab.state, "pgdata", remove, &Seen::default()).unwrap_err().ends_with("uses it"));
    }

    #[test]
    fn a_backup_of_some_paths_does_not_replace_a_volume_that_has_data() {
        let restore = |path: &str, has_data: bool, new_name: &str| {
            let (mut lab, home, _) = with_database();
            let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
            let backup = Some(BackupSettings { paths: vec![path.into()], ..BackupSettings::new("far".into()) });
            let settings = VolumeSettings { backup, ..VolumeSettings::default() };
            for change in [
                VolumeChange::SetTarget(Box::new(target)),
                VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: has_data.then_some(home) },
                VolumeChange::SetPolicy(Box::new(VolumePolicy {
                    name: "pgdata".into(),
                    stack: String::new(),
                    settings,
                })),
            ] {
                lab.run(Body::Volume(Box::new(change))).unwrap();
            }
            let wanted = asked::Restore { new_name: new_name.into(), node: home.to_string(), ..Default::default() };
            planned(&lab.state, "pgdata", Action::Restore(wanted), &Seen::default()).err()
        };
        assert!(restore("dump", true, "").unwrap().contains("only dump is backed up"));
        assert_eq!(
            [restore("./", true, ""), restore("dump", false, ""), restore("dump", true, "new")],
            [None, None, None]
        );
    }
}
