//! Keeps a copied stack closed until its jobs have completed, and removes a stack with its volumes.
//! `docs/internals/design/backups.md` explains both.

use std::time::Duration;

use rswarm_types::command::{Answer, StackChange};
use rswarm_types::preview::{Expiry, Removal, Unprepared};
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::{FolderState, StackRecord};
use rswarm_types::task::Task;
use rswarm_types::volume::{Operation, VolumeLocation};
use rswarm_types::{NodeId, Refusal};

use super::Draft;
use crate::State;

impl State {
    /// Returns the state in which these folders of a stack can join a group, as the entry that begins a copy makes it.
    #[must_use]
    pub fn with_copied_folders(&self, stack: &str, paths: &[String]) -> Self {
        let mut trial = Draft::scratch(self);
        trial.take_folders(stack, paths);
        trial.refresh_stacks();
        trial.state
    }
}

impl Draft {
    /// Lets folders belong to groups, although no task may have written them yet.
    pub(super) fn take_folders(&mut self, stack: &str, paths: &[String]) {
        let mut record = self.own_stack(stack);
        for folder in record.folders.iter_mut().filter(|folder| paths.contains(&folder.path)) {
            (folder.state, folder.is_written) = (FolderState::InPlace, true);
        }
        // The node writes as root, so a deployer's copy goes into a volume.
        record.is_changed_by_deployer |= !paths.is_empty() && self.is_by_deployer();
        self.put_stack(record);
    }

    /// Returns the services that must not run on a stack's new data before its jobs have.
    pub(super) fn stopped_for_copy(&self, stack: &str) -> Vec<String> {
        let jobs = self.state.awaited_jobs(stack);
        let needed = self.state.with_dependencies(&jobs);
        let names = self.state.members(stack).into_iter().map(|own| &own.spec.name);
        names.filter(|name| !jobs.is_empty() && !needed.contains(name)).cloned().collect()
    }

    /// Closes a stack whose `volumes` have just got the data of another one, and lets its jobs run on that data.
    pub(super) fn await_jobs(
        &mut self,
        stack: &str,
        operation: &Operation,
        volumes: Vec<String>,
    ) -> Result<(), Refusal> {
        let mut record = self.own_stack(stack);
        let mut copy = record.unprepared.take().unwrap_or_default();
        copy.from.clone_from(&operation.from);
        add_new(&mut copy.volumes, volumes);
        add_new(&mut copy.jobs, self.state.awaited_jobs(stack));
        for job in self.present(&copy.jobs) {
            // The gate has held the jobs of the deploy that began the copy.
            if !(operation.is_of_deploy && job.spec_version >= operation.began.index && !job.skips_run) {
                self.run_again(job)?;
            }
        }
        self.put_stack(StackRecord { unprepared: Some(copy), ..record });
        Ok(())
    }

    /// Takes the jobs of an unprepared copy from a new deploy, and retries those that have failed.
    pub(super) fn retry_jobs(&mut self, change: &StackChange) -> Result<(), Refusal> {
        let mut record = self.own_stack(&change.name);
        let Some(copy) = &mut record.unprepared else { return Ok(()) };
        let known = copy.jobs.clone();
        copy.jobs = self.state.awaited_jobs(&change.name);
        // A deploy of some services may leave out those that wait.
        let is_off =
            |name: &str| change.services.iter().any(|new| new.spec.name == name && new.spec.tasks_at_most() == 0);
        add_new(&mut copy.jobs, known.iter().filter(|name| change.lists(name) && !is_off(name)).cloned().collect());
        for job in self.present(&copy.jobs).into_iter().filter(|job| job.spec_version < self.index).collect::<Vec<_>>()
        {
            let is_on_its_way =
                self.state.has_run_to_its_end(&job) || self.state.present_tasks(&job).any(Task::is_live);
            if job.skips_run || !is_on_its_way || !known.contains(&job.spec.name) {
                self.run_again(job)?;
            }
        }
        self.put_stack(record);
        Ok(())
    }

    fn present(&self, names: &[String]) -> Vec<Service> {
        names.iter().filter_map(|name| self.state.service_named(name)).map(|own| Service::clone(own)).collect()
    }

    /// Begins a new run of a job, or of a service that ends by itself. A stopped one runs at its next start.
    fn run_again(&mut self, mut job: Service) -> Result<(), Refusal> {
        (job.skips_run, job.spec_version) = (false, self.index);
        if job.is_stopped() {
            self.put_service(job);
            return Ok(());
        }
        self.resume_service(job, &Default::default())
    }

    /// Returns whether a copy no longer needs to stay closed: its jobs have completed, or its data is gone.
    pub(super) fn is_prepared(&self, stack: &str, copy: &Unprepared) -> bool {
        let exists = |name: &String| {
            self.state.group_of_volume(name).is_some() || self.state.locations_of(name).next().is_some()
        };
        match self.state.members(stack).is_empty() {
            true => !copy.volumes.iter().any(exists),
            false => self.state.unfinished_jobs(copy).is_empty(),
        }
    }

    /// Lets the tasks of a stack start again once no service needs the data of its failed copy.
    pub(super) fn drop_unneeded_copy(&self, stack: &mut StackRecord) {
        if stack.operation.as_ref().is_some_and(|own| own.is_of_deploy && !own.is_open()) {
            let volumes = self.state.declared_volumes(&stack.name).into_iter().map(|(name, ..)| name);
            let needed = Vec::from_iter(volumes.chain(stack.folders.iter().map(|folder| stack.volume_of(folder))));
            stack.restoring.retain(|name| needed.contains(name));
        }
    }

    /// Gives a stack its time again. `wanted` is the value of `--expires`. Call this before its services change.
    pub(super) fn renew_expiry(&mut self, name: &str, wanted: Option<Duration>) -> Result<(), Refusal> {
        let known = self.state.stack(name);
        let old = known.and_then(|stack| stack.expiry);
        let is_other_stack = || self.state.members(name).is_empty() && self.state.follow(name).is_none();
        let after = match wanted {
            None if old.is_none() => return Ok(()),
            // A new stack may take the name and the volumes of a removed preview, and has not asked for its end.
            None => old.filter(|_| !is_other_stack()).map(|old| old.after),
            Some(Duration::ZERO) => None,
            Some(_) if old.is_none() && !self.is_new_stack(name) => {
                return Err(Refusal::Conflict(format!(
                    "only the deploy that creates a stack can make it expire, and stack {name} has services or data\n       \
                     leave out --expires, or delete the stack first: rswarm stack rm --volumes {name}"
                )));
            }
            wanted => wanted,
        };
        let expiry = after.map(|after| Expiry { after, at: self.wall.after(after), era: self.state.era() });
        self.put_stack(StackRecord { expiry, ..self.own_stack(name) });
        Ok(())
    }

    fn is_new_stack(&self, name: &str) -> bool {
        let mut paths = self.state.data_of_stack(name).into_iter().flat_map(|data| &data.paths);
        self.state.members(name).is_empty()
            && self.state.volumes_created_by(name).is_empty()
            && paths.all(|path| {
                self.state.volumes_behind(path).iter().all(|own| self.state.user_outside(name, own).is_some())
            })
    }

    /// Counts a change of one service as a deploy, because Docker's client deploys a file service by service.
    pub(super) fn renew_expiry_for(&mut self, spec: &ServiceSpec) -> Result<(), Refusal> {
        spec.stack().filter(|_| !self.author.is_empty()).map_or(Ok(()), |stack| self.renew_expiry(stack, None))
    }

    /// Refuses a new service while nodes still have to delete its stack's volumes. It would get a part of the old data.
    pub(super) fn check_no_removal(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        let Some((stack, removal)) = self.state.stack_of(spec).and_then(|own| Some((own, own.removal.as_ref()?)))
        else {
            return Ok(());
        };
        let why = if removal.problem.is_empty() { String::new() } else { format!(": {}", removal.problem) };
        Err(Refusal::Conflict(format!(
            "the volumes of the removed stack {0} are still being deleted{why}\n       \
             wait for that: rswarm stack rm --volumes {0}",
            stack.name
        )))
    }

    pub(super) fn expire_stack(&mut self, name: &str) -> Result<Answer, Refusal> {
        match self.state.stack(name).and_then(|stack| self.state.expiry_of(stack)) {
            Some(at) if at <= self.wall => self.remove_with_volumes(name),
            _ => Err(Refusal::Conflict(format!("stack {name} has not expired"))),
        }
    }

    pub(super) fn remove_with_volumes(&mut self, name: &str) -> Result<Answer, Refusal> {
        let (known, mut volumes) = (self.state.stack(name).cloned(), self.state.volumes_created_by(name));
        volumes.retain(|volume| self.state.user_outside(name, volume).is_none());
        let earlier = known.iter().flat_map(|stack| &stack.removal).filter(|own| own.era == self.state.era());
        volumes.extend(earlier.flat_map(|own| &own.volumes).cloned());
        let answer = match self.remove_stack(name) {
            Err(Refusal::NotFound { .. }) if known.is_some() || !volumes.is_empty() => Answer::Stack(Vec::new()),
            removed => removed?,
        };
        self.abandon_operation(name);
        let removal = Removal { volumes: volumes.into_iter().collect(), era: self.state.era(), problem: String::new() };
        self.put_stack(StackRecord { removal: Some(removal), ..self.own_stack(name) });
        Ok(answer)
    }

    /// Records that a node has deleted volumes of a removed stack, or why it has not.
    pub(super) fn note_deletion(&mut self, stack: &str, node: NodeId, volumes: &[String], problem: &str) {
        let mut record = self.own_stack(stack);
        let Some(removal) = &mut record.removal else { return };
        problem.clone_into(&mut removal.problem);
        let state = &self.state;
        let unmanaged = volumes.iter().filter(|name| problem.is_empty() && state.group_of_volume(name).is_none());
        let is_gone = |one: &&VolumeLocation| {
            state.host_of(one.node) == Some(node) && state.may_have_created(stack, &one.volume, one.node)
        };
        let gone: Vec<_> = unmanaged.flat_map(|name| state.locations_of(name)).filter(is_gone).cloned().collect();
        self.put_stack(record);
        self.forget_locations(&gone);
    }

    /// Ends the deletion of a stack's volumes. Of a stack that expires, only the limits for its clients stay on record.
    pub(super) fn end_removal(&mut self, name: &str) {
        let mut record = self.own_stack(name);
        let Some(removal) = record.removal.take() else { return };
        if record.expiry.take().is_some() && removal.era == self.state.era() {
            // Backups of host paths, or of a folder in another stack's group, go on and need the record.
            if let Ok(empty) = self.forget_stack(&record) {
                let StackRecord { admin_lists, typed_guards, left_ports, .. } = record;
                record = StackRecord { admin_lists, typed_guards, left_ports, ..empty };
            }
        }
        self.put_stack(record);
    }
}

fn add_new(all: &mut Vec<String>, mut more: Vec<String>) {
    more.retain(|name| !all.contains(name));
    all.append(&mut more);
}
