//! Turns a client's request to restore or move a stack into one log entry, or refuses it with the reasons. Pure.

use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::history::StackRollback;
use rswarm_types::stack::{FolderState, ProjectFolder, StackEdit, StackVerb};
use rswarm_types::volume::{
    Adoption, GroupRestore, NewOperation, Operation, RestoreSource, SnapshotPart, Step, VolumeChange,
};
use rswarm_types::{NodeId, Refusal, TimestampMs};

use super::{Plan, Wish, plan_for, time};

/// A checked request for an operation, with the notes for its user.
#[derive(Clone, Default)]
pub struct StackPlan {
    pub new: NewOperation,
    pub notes: Vec<String>,
}

impl StackPlan {
    pub fn body(self) -> Body {
        Body::Volume(Box::new(VolumeChange::BeginOperation(Box::new(self.new))))
    }

    /// Plans the request for one volume. `state` gets the group that this creates, which the next ones must see.
    fn add(&mut self, state: &mut State, wish: Wish<'_>) -> Result<Option<VolumeChange>, Refusal> {
        let Plan { adoption, change, answer } = plan_for(state, wish, Some(&self.new.stack))?;
        if let Some(VolumeChange::Adopt { id, volumes, owner }) = adoption.clone() {
            self.new.adoptions.push(Adoption { id, volumes, owner });
        }
        adoption.map(|change| apply(state, Body::Volume(Box::new(change)))).transpose()?;
        self.notes.extend(answer.notes);
        Ok(change)
    }
}

/// Plans the restore of a stack, from a request for each of its snapshots. `home` replaces a lost home.
///
/// # Errors
/// Returns the reasons of all volumes that cannot be restored.
pub fn restore(
    state: &State,
    stack: &str,
    wishes: &[Wish<'_>],
    (rollback, home): (Option<StackRollback>, Option<NodeId>),
) -> Result<StackPlan, Refusal> {
    let operation = Operation { rollback, home, ..Operation::default() };
    let mut plan =
        StackPlan { new: NewOperation { stack: stack.to_owned(), operation, ..Default::default() }, notes: Vec::new() };
    let (mut trial, mut refusals) = (state.clone().without_logs(), Vec::new());
    if home.is_some() {
        let edit = StackEdit { stack: stack.to_owned(), verb: StackVerb::SetHome, node: home, ..StackEdit::default() };
        apply(&mut trial, Body::EditStack(edit))?;
    }
    for wish in wishes {
        match plan.add(&mut trial, *wish) {
            Ok(Some(VolumeChange::Step { group, step: Step::BeginRestore { to, source }, .. })) => {
                let from = trial.volume_group(group).and_then(|group| group.owner);
                refusals.extend(add_restore(&mut plan.new, GroupRestore { group, from, to, source }, wish).err());
            }
            Ok(_) => {}
            Err(Refusal::Conflict(why)) => refusals.push(why),
            Err(other) => return Err(other),
        }
    }
    if !refusals.is_empty() {
        return Err(Refusal::Conflict(refusals.join("\nerror: ")));
    }
    let is_large = |wish: &&Wish<'_>| state.group_of_volume(&wish.request.name).is_some_and(|own| own.is_large_path());
    plan.notes.extend(mixed_rounds(&Vec::from_iter(wishes.iter().filter(|wish| !is_large(wish)).copied())));
    apply(&mut state.clone().without_logs(), plan.clone().body())?;
    Ok(plan)
}

/// Adds the restore of a group. A second snapshot for the same group brings the volumes that the first one lacks.
fn add_restore(new: &mut NewOperation, restore: GroupRestore, wish: &Wish<'_>) -> Result<(), String> {
    let name = &wish.request.name;
    let Some(first) = new.restores.iter_mut().find(|known| known.group == restore.group) else {
        new.operation.volumes.push(name.clone());
        new.restores.push(restore);
        return Ok(());
    };
    let (RestoreSource::Snapshot(first), RestoreSource::Snapshot(second)) = (&mut first.source, restore.source) else {
        return Ok(());
    };
    let volumes: Vec<String> = second.volumes.into_iter().filter(|name| !first.volumes.contains(name)).collect();
    if !volumes.is_empty() && (&first.target, &first.repository) != (&second.target, &second.repository) {
        return Err(format!(
            "{name} shares a task with other volumes now; restore them one by one: rswarm volume restore --snapshot {} {name}",
            second.id
        ));
    }
    first.volumes.extend_from_slice(&volumes);
    first.older.extend((!volumes.is_empty()).then_some(SnapshotPart { id: second.id, volumes }));
    Ok(())
}

/// Returns a warning unless all backups show one instant.
fn mixed_rounds(wishes: &[Wish<'_>]) -> Option<String> {
    let backups = wishes.iter().filter_map(|wish| Some((wish.seen.backup.as_ref()?, &wish.request.name)));
    let time_of = |(backup, _): &(&pb::StoredBackup, _)| backup.at;
    let (oldest, newest) = backups.clone().min_by_key(time_of).zip(backups.max_by_key(time_of))?;
    let [old, new] = [oldest, newest].map(|(backup, name)| format!("{name} from {}", time(TimestampMs(backup.at))));
    (oldest.0.at != newest.0.at).then(|| format!("warning: these backups do not show one instant: {old}, {new}"))
}

/// Plans the move of a stack, from a request for each of its volumes. Nothing moves unless everything can.
///
/// # Errors
/// Returns the reason why a volume cannot move.
pub fn move_to(state: &State, stack: &str, wishes: &[Wish<'_>], to: NodeId) -> Result<StackPlan, Refusal> {
    let operation = Operation { is_move: true, home: Some(to), ..Operation::default() };
    let mut plan =
        StackPlan { new: NewOperation { stack: stack.to_owned(), operation, ..Default::default() }, notes: Vec::new() };
    let mut trial = state.clone().without_logs();
    for wish in wishes {
        let name = &wish.request.name;
        let group = trial.group_of_volume(name);
        if !group.is_some_and(|group| plan.new.operation.volumes.iter().any(|other| group.volumes.contains(other))) {
            plan.add(&mut trial, *wish)?;
            plan.new.operation.volumes.push(name.clone());
        }
    }
    apply(&mut state.clone().without_logs(), plan.clone().body())?;
    if let Some(stack) = state.stack(stack).filter(|own| own.home.and_then(|home| state.host_of(home)) == Some(to)) {
        // An occupied path stays untouched.
        let returns = |folder: &&ProjectFolder| {
            folder.state == FolderState::Away
                && folder.why_away.is_empty()
                && state.why_stays_volume(stack, folder).is_none()
        };
        plan.notes.extend(stack.folders.iter().filter(returns).map(|ProjectFolder { source, .. }| {
            format!("files that have stayed in {source}, or were added since, will go into a kept copy")
        }));
    }
    Ok(plan)
}

fn apply(state: &mut State, body: Body) -> Result<(), Refusal> {
    state.try_out(body, TimestampMs(0)).result.map(drop)
}
