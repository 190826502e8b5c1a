//! Reads the records of stacks that are copies, or that end with their volumes. `apply/previews.rs` writes them.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::limits::VOLUME_GROUPS_MAX;
use rswarm_types::preview::Unprepared;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{DependencyCondition, Mount, STACK_LABEL, ServiceMode, ServiceSpec, is_project_volume};
use rswarm_types::stack::StackRecord;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, TimestampMs};

use crate::State;
use crate::volumes::is_instance_of;

impl State {
    /// Returns the tasks of a service's present version since its last restart.
    pub fn present_tasks<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Task> {
        let tasks = self.tasks_of_service(service.id).map(AsRef::as_ref);
        tasks.filter(|task: &&Task| task.spec_version == service.spec_version && !service.has_restarted_since(task))
    }

    /// Returns whether each slot of a service has a present task that has completed.
    pub fn has_run_to_its_end(&self, service: &Service) -> bool {
        let done = self.present_tasks(service).filter(|task| task.status.state == TaskState::Complete);
        let done = done.map(|task| task.slot).collect_tree::<BTreeSet<_>>().len() as u64;
        match service.spec.mode {
            ServiceMode::Replicated { replicas: wanted } | ServiceMode::ReplicatedJob { completions: wanted, .. } => {
                done >= wanted
            }
            ServiceMode::Global | ServiceMode::GlobalJob => done > 0 && !self.present_tasks(service).any(Task::is_live),
        }
    }

    /// Returns the services of a stack for whose completion another one waits.
    pub fn awaited_jobs(&self, stack: &str) -> Vec<String> {
        let members = self.members(stack);
        let all = members.iter().flat_map(|own| &own.spec.depends_on);
        let names = all.filter(|on| on.condition == DependencyCondition::Completed).map(|on| &on.service);
        let names: BTreeSet<&String> = names.collect_tree();
        let jobs = members.iter().filter(|own| {
            names.contains(&own.spec.name) && own.spec.schedule.is_none() && own.spec.tasks_at_most() > 0
        });
        jobs.map(|own| own.spec.name.clone()).collect()
    }

    /// Returns these jobs, and all services that they depend on.
    pub(crate) fn with_dependencies<'a>(&'a self, jobs: &'a [String]) -> BTreeSet<&'a String> {
        let (mut all, mut open) = (BTreeSet::new(), Vec::from_iter(jobs));
        while let Some(name) = open.pop() {
            if let Some(service) = self.service_named(name).filter(|_| all.insert(name)) {
                open.extend(service.spec.depends_on.iter().map(|on| &on.service));
                open.extend(self.leader_of(&service.spec).map(|leader| &leader.spec.name));
            }
        }
        all
    }

    /// Returns the jobs that have yet to complete on a copy.
    pub fn unfinished_jobs<'a>(&self, copy: &'a Unprepared) -> Vec<&'a str> {
        let is_done = |name: &str| {
            self.service_named(name)
                .is_some_and(|job| !job.skips_run && job.spec.tasks_at_most() > 0 && self.has_run_to_its_end(job))
        };
        copy.jobs.iter().map(String::as_str).filter(|name| !is_done(name)).collect()
    }

    /// Returns whether a service belongs to a copy that must serve nobody yet.
    pub fn is_unprepared(&self, spec: &ServiceSpec) -> bool {
        self.stack_of(spec).is_some_and(|stack| stack.unprepared.is_some())
    }

    /// Returns the copy whose jobs a service waits for. Only they, their dependencies and one-off jobs see its data.
    pub fn awaited_copy(&self, spec: &ServiceSpec) -> Option<&Unprepared> {
        let copy = self.stack_of(spec)?.unprepared.as_ref()?;
        (!spec.is_one_off() && !self.with_dependencies(&copy.jobs).contains(&spec.name)).then_some(copy)
    }

    /// Returns the stack whose jobs have yet to prepare one of these volumes.
    pub fn preparer_of(&self, volumes: &[String]) -> Option<&StackRecord> {
        let has_one = |copy: &Unprepared| copy.volumes.iter().any(|name| volumes.contains(name));
        self.stacks_near(volumes).into_iter().find(|stack| stack.unprepared.as_ref().is_some_and(has_one))
    }

    /// Returns the wall time at which a stack is removed with its volumes.
    pub fn expiry_of(&self, stack: &StackRecord) -> Option<TimestampMs> {
        stack.expiry.filter(|expiry| expiry.era == self.era() && stack.removal.is_none()).map(|expiry| expiry.at)
    }

    pub fn era(&self) -> u64 {
        self.cluster().map_or(0, |cluster| cluster.era)
    }

    /// Returns the volumes that a stack's files define and its services mount, each with one mount and its slot.
    pub fn declared_volumes(&self, stack: &str) -> Vec<(String, &Service, Slot, &Mount)> {
        let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
        for service in self.members(stack) {
            let is_own = |mount: &&Mount| mount.volume.labels.get(STACK_LABEL).is_some_and(|own| own == stack);
            for mount in service.spec.named_volumes().filter(is_own) {
                let count = if mount.source.contains("{{") { service.spec.tasks_at_most() } else { 1 };
                for slot in (1..=count.clamp(1, VOLUME_GROUPS_MAX as u64)).map(Slot::Number) {
                    let name = service.spec.volume_name(mount, service.id, slot);
                    all.extend(
                        name.filter(|name| seen.insert(name.clone())).map(|name| (name, &**service, slot, mount)),
                    );
                }
            }
        }
        all
    }

    /// Returns the volumes that a stack has created. The project's folders count only if the stack expires.
    pub fn volumes_created_by(&self, stack: &str) -> BTreeSet<String> {
        let reported = self.volume_locations().filter(|one| one.is_report() && one.stack == stack);
        let mut all: BTreeSet<String> = reported.map(|one| one.volume.clone()).collect_tree();
        // A node reports a volume a moment after its creation.
        let declared: BTreeSet<String> = self.declared_volumes(stack).into_iter().map(|(name, ..)| name).collect_tree();
        let may_be_new = |name: &&String| {
            let mut places = self.locations_of(name);
            self.group_of_volume(name).is_some() || places.any(|one| self.may_have_created(stack, name, one.node))
        };
        all.extend(declared.iter().filter(|name| !is_project_volume(stack, name)).filter(may_be_new).cloned());
        let (members, history) = (self.members(stack), self.deploys_of(stack));
        let last = history.iter().rfind(|own| members.is_empty() && !own.services.is_empty());
        let specs = members.iter().map(|own| &own.spec).chain(last.into_iter().flat_map(|own| own.specs()));
        let mounts = specs.flat_map(|spec| spec.named_volumes());
        let external =
            Vec::from_iter(mounts.filter(|own| own.volume.labels.get(STACK_LABEL).is_none_or(|it| it != stack)));
        all.retain(|name| {
            // The files may have given a volume up. A managed volume is what its owner has, whatever other nodes report.
            let is_given_up = !declared.contains(name) && external.iter().any(|own| is_instance_of(&own.source, name));
            let owner = self.group_of_volume(name).and_then(|group| group.owner);
            !is_given_up && owner.is_none_or(|owner| self.may_have_created(stack, name, owner))
        });
        if let Some(record) = self.stack(stack).filter(|record| record.expiry.is_some()) {
            let folders = record.folders.iter().map(|folder| record.volume_of(folder));
            all.extend(folders.filter(|name| self.group_of_volume(name).is_some()));
        }
        all
    }

    /// Returns `false` if a node has reported a volume without this stack's label.
    pub fn may_have_created(&self, stack: &str, volume: &str, node: NodeId) -> bool {
        self.report_on(volume, node).is_none_or(|report| report.stack == stack)
    }

    /// Returns a service outside a stack that mounts a volume, or has data in it.
    pub fn user_outside(&self, stack: &str, volume: &str) -> Option<&String> {
        let mounts_it = |own: &&Arc<Service>| {
            let mut mounts = own.spec.volume_mounts();
            !own.removing
                && own.spec.stack() != Some(stack)
                && mounts.any(|it| is_instance_of(it.volume_source(), volume))
        };
        let present = self.services_near(&[volume]).into_iter().find(mounts_it).map(|own| &own.spec.name);
        let records = self.records_near(volume).into_iter().filter(|data| data.stack != stack);
        let mut former =
            records.filter(|data| data.paths.iter().any(|it| is_instance_of(it.mount.volume_source(), volume)));
        present.or_else(|| former.next().filter(|_| self.belongs_elsewhere(volume, stack)).map(|data| &data.service))
    }
}
