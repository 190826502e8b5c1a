//! Restores and moves of whole stacks. `docs/internals/design/backups.md` explains their phases.

use std::collections::BTreeMap;

use rswarm_types::history::StackRollback;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::stack::{FolderState, StackRecord};
use rswarm_types::volume::{
    EntryId, Invariant, NewOperation, Operation, OperationPhase, OperationStep, Phase, Restore, RestoreSource, Step,
    VolumeGroup,
};
use rswarm_types::{GroupId, Refusal};

use crate::apply::{Draft, makes_same_tasks};

impl Draft {
    pub(in crate::apply) fn begin_operation(&mut self, new: &NewOperation) -> Result<(), Refusal> {
        let name = &new.stack;
        check_turn(self.state.stack(name).ok_or_else(|| Refusal::not_found("stack", name))?, &new.operation)?;
        let mut operation = Operation { began: self.entry(), author: self.author.clone(), ..new.operation.clone() };
        operation.home.map(|node| self.node(node)).transpose()?;
        self.take_folders(name, &new.folders);
        if operation.is_of_deploy {
            let restoring = new.adoptions.iter().flat_map(|own| &own.volumes).cloned().collect();
            self.put_stack(StackRecord { restoring, ..self.own_stack(name) });
        }
        for adoption in &new.adoptions {
            self.adopt(adoption.id, &adoption.volumes, adoption.owner)?;
            operation.created.extend(adoption.volumes.first().filter(|_| adoption.owner.is_none()).cloned());
        }
        for wanted in &new.restores {
            let known =
                self.state.volume_group(wanted.group).ok_or_else(|| Refusal::not_found("volume", wanted.group))?;
            let mut group = VolumeGroup::clone(known);
            if !matches!(group.phase, Phase::Ready | Phase::Unconfirmed { .. }) {
                return Err(self.out_of_turn(&group));
            }
            if group.owner != wanted.from {
                return Err(Refusal::Stale { kind: "volume".into(), name: group.name, at: group.entry.index, from: 0 });
            }
            let home = operation.home.map(|home| (name.as_str(), home));
            self.begin_restore(&mut group, wanted.to, &wanted.source, home)?;
            if let Phase::Restoring(restore) = &mut group.phase {
                restore.stack.clone_from(name);
            }
            self.put_group(group);
        }
        if let Some(rollback) = &operation.rollback {
            operation.replaced = self.replaced_by(rollback)?;
        }
        let phase = if operation.is_move { OperationPhase::Moving } else { OperationPhase::Filling };
        self.put_operation(name, operation, phase);
        Ok(())
    }

    /// Returns the services whose tasks a rollback would replace or remove.
    fn replaced_by(&self, rollback: &StackRollback) -> Result<Vec<String>, Refusal> {
        let mut trial = Self::scratch(&self.state);
        trial.roll_back_stack(rollback)?;
        let specs = self.state.members(&rollback.name).into_iter().map(|service| &service.spec);
        let replaced = specs
            .filter(|old| trial.state.service_named(&old.name).is_none_or(|new| !makes_same_tasks(old, &new.spec)));
        Ok(replaced.map(|spec| spec.name.clone()).collect())
    }

    pub(super) fn operate(&mut self, stack: &str, began: EntryId, step: &OperationStep) -> Result<(), Refusal> {
        let known = self.state.stack(stack).and_then(|own| own.operation.clone()).filter(|own| own.began == began);
        let stale = || Refusal::Stale { kind: "stack".into(), name: stack.to_owned(), at: 0, from: began.index };
        let mut operation = known.ok_or_else(stale)?;
        let all_restores = |holds: fn(&VolumeGroup, &Restore) -> bool| {
            operation.volumes.iter().all(|name| self.state.restore_of(name, began).is_some_and(|(g, r)| holds(g, r)))
        };
        match (step, operation.phase) {
            (OperationStep::Stop, OperationPhase::Filling) if all_restores(|_, restore| restore.is_full) => {
                self.stop_for_restores(&operation);
                if !operation.from.is_empty() {
                    operation.replaced = self.stopped_for_copy(stack);
                }
                self.put_operation(stack, operation, OperationPhase::Stopping);
            }
            (OperationStep::Switch, OperationPhase::Stopping) if all_restores(is_ready_to_switch) => {
                let (before, changed) = (self.state.clone(), self.changed.clone());
                if let Err(refusal) = self.switch_all(stack, &operation).and_then(|()| self.check_domains(&before)) {
                    (self.state, self.changed) = (before, changed);
                    self.cancel_operation(stack, operation, &refusal.to_string());
                }
            }
            (OperationStep::Finish { moves_home }, OperationPhase::Placing | OperationPhase::Moving) => {
                if operation.is_move {
                    let mut record = self.own_stack(stack);
                    record.home = operation.home.filter(|node| *moves_home && self.node(*node).is_ok()).or(record.home);
                    self.ask_folders_home(&mut record, None);
                    self.put_stack(record);
                }
                self.put_operation(stack, operation, OperationPhase::Done);
            }
            (OperationStep::Cancel { reason }, _) if operation.is_open() || reason.is_empty() => {
                self.cancel_operation(stack, operation, reason);
            }
            _ => return Err(stale()),
        }
        Ok(())
    }

    fn stop_for_restores(&mut self, operation: &Operation) {
        for mut group in self.groups_in(operation) {
            if let Phase::Restoring(restore) = group.phase.clone() {
                // The owner seals its folders for this entry.
                let restore = Restore { is_filled: true, is_sealed: false, ..restore };
                group.enter(Phase::Restoring(restore), self.entry(), self.at);
                self.put_group(group);
            }
        }
    }

    /// The one entry in which the restored data, the rollback and the new home begin to count.
    fn switch_all(&mut self, stack: &str, operation: &Operation) -> Result<(), Refusal> {
        let replaces_unprepared = !operation.from.is_empty() && self.own_stack(stack).unprepared.is_some();
        self.put_operation(stack, Operation { replaces_unprepared, ..operation.clone() }, OperationPhase::Placing);
        if let Some(home) = operation.home {
            let home = Some(self.node(home)?.id);
            self.put_stack(StackRecord { home, ..self.own_stack(stack) });
        }
        let mut copied = Vec::new();
        for group in self.groups_in(operation) {
            if let Phase::Restoring(Restore { source: RestoreSource::Snapshot(source), .. }) = &group.phase {
                copied.extend(source.copies.iter().map(|copy| copy.volume.clone()));
            }
            self.step(group.id, group.entry, &Step::Switch)?;
        }
        if !copied.is_empty() {
            self.await_jobs(stack, operation, copied)?;
        }
        let Some(rollback) = &operation.rollback else { return Ok(()) };
        // The earlier specs must know the present places of the folders.
        self.refresh_stacks();
        let author = std::mem::replace(&mut self.author, operation.author.clone());
        let result = self.roll_back_stack(rollback);
        self.author = author;
        result.map(drop)
    }

    /// Refuses to switch one group of a stack's restore before the others.
    pub(super) fn check_switch(&self, group: &VolumeGroup, restore: &Restore) -> Result<(), Refusal> {
        let operation = self.state.stack(&restore.stack).and_then(|stack| stack.operation.as_ref());
        let is_turn = operation.is_some_and(|own| own.began == restore.began && own.phase == OperationPhase::Placing);
        if restore.stack.is_empty() || is_turn || !Invariant::RestoreSwitchesAll.is_on() {
            return Ok(());
        }
        Err(self.out_of_turn(group))
    }

    /// Ends an operation without success. An empty reason means that the user knows.
    fn cancel_operation(&mut self, stack: &str, operation: Operation, reason: &str) {
        let noun = operation.noun();
        for mut group in self.groups_in(&operation).into_iter().filter(|_| operation.is_open()) {
            let is_its = match &group.phase {
                Phase::Restoring(restore) => restore.began == operation.began,
                Phase::Copying(moving) | Phase::Stopping(moving) => {
                    operation.is_move && !moving.is_drain && Some(moving.to) == operation.home
                }
                _ => false,
            };
            if is_its {
                self.cancel(&mut group, &format!("the {noun} of stack {stack} was cancelled"));
                self.put_group(group);
            }
        }
        for name in operation.created.iter().filter(|_| operation.is_before_switch()) {
            let empty = self.state.group_of_volume(name).filter(|group| group.owner.is_none());
            if let Some((id, entry, volumes)) = empty.map(|group| (group.id, group.entry, group.volumes.clone())) {
                if !operation.from.is_empty() {
                    self.edit_folders(&volumes, |_, _, own| (own.state, own.is_written) = (FolderState::Plain, false));
                }
                // The next deploy would wait for the data of this record. If a user has taken it over, it stays.
                drop(self.step(id, entry, &Step::Release { removes_data: true }));
            }
        }
        let has_switched = matches!(operation.phase, OperationPhase::Placing | OperationPhase::Done);
        let phase = if has_switched { OperationPhase::Done } else { OperationPhase::Failed };
        self.put_operation(stack, Operation { failure: reason.to_owned(), ..operation }, phase);
    }

    /// Lets a user's change of a stack's services overrule a rollback that has not happened yet, and dismisses an
    /// earlier failure. After a failed restore, the wanted data is still missing, so that failure stays.
    pub(in crate::apply) fn overrule_operation(&mut self, stack: &str, by: &str) {
        let Some(operation) = self.state.stack(stack).and_then(|own| own.operation.clone()) else { return };
        let is_kept = !operation.is_move && operation.rollback.is_none() && self.state.level() >= SAFE_DEFAULTS_LEVEL;
        if operation.rollback.is_some() && operation.is_before_switch() {
            self.cancel_operation(stack, operation, &format!("{by} has cancelled it"));
        } else if !operation.failure.is_empty() && !is_kept {
            self.cancel_operation(stack, operation, "");
        }
    }

    /// Ends and forgets the operation of a stack that no longer wants its data.
    pub(in crate::apply) fn abandon_operation(&mut self, stack: &str) {
        if let Some(operation) = self.state.stack(stack).and_then(|own| own.operation.clone()) {
            self.cancel_operation(stack, operation, "");
            self.put_stack(StackRecord { operation: None, restoring: Vec::new(), ..self.own_stack(stack) });
        }
    }

    fn groups_in(&self, operation: &Operation) -> Vec<VolumeGroup> {
        let all = operation.volumes.iter().filter_map(|name| self.state.group_of_volume(name));
        let distinct: BTreeMap<GroupId, VolumeGroup> = all.map(|group| (group.id, VolumeGroup::clone(group))).collect();
        distinct.into_values().collect()
    }

    fn put_operation(&mut self, stack: &str, operation: Operation, phase: OperationPhase) {
        let operation = Some(Operation { phase, wall: self.wall, ..operation });
        self.put_stack(StackRecord { operation, ..self.own_stack(stack) });
    }
}

fn is_ready_to_switch(group: &VolumeGroup, restore: &Restore) -> bool {
    restore.is_filled && (restore.is_sealed || group.owner.is_none())
}

/// Refuses a second operation, unless it continues a move, or replaces data that its nodes cannot put in place.
fn check_turn(stack: &StackRecord, new: &Operation) -> Result<(), Refusal> {
    let Some(open) = stack.open_operation() else { return Ok(()) };
    let continues = open.is_move && new.is_move && open.home == new.home;
    if continues || open.phase == OperationPhase::Placing && !new.is_move {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "a {} of stack {1} is under way\n       watch it: rswarm volume ls --cluster; cancel it: rswarm stack restore --cancel {1}",
        open.noun(),
        stack.name
    )))
}
