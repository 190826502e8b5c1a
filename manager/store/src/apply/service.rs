//! Commands for services: create, update, roll back and remove.
//!
//! A service's version does not change with the progress of an update. Otherwise `service update` could be refused
//! because a task was replaced in the meantime.

use std::sync::Arc;

use rswarm_types::command::Answer;
use rswarm_types::conflict::NameInUse;
use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::level::stored::TEAMS_LEVEL;
use rswarm_types::level::{
    SAFE_DEFAULTS_LEVEL,
    stored::{ROLLBACK_LEVEL, SLEEP_LEVEL},
};
use rswarm_types::limits::SCALINGS_KEPT;
use rswarm_types::message::UpdateResult;
use rswarm_types::network::is_known_to_node;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::{Rebalance, RegistryAuth, Scaling, Service, UpdateState, UpdateStatus};
use rswarm_types::spec::{
    EndpointSpec, FileRef, NetworkDriver, OnUpdate, PublishMode, ServiceMode, ServiceSpec, TaskSpec,
};
use rswarm_types::tag::TagSource;
use rswarm_types::{Refusal, ServiceId, TimestampMs};

use super::replica_addresses::keeps_addresses;
use super::{Draft, check_version, revisions};

/// The reason for refusing a rollback that has nothing else to undo.
pub(super) const ONLY_WIDENS: &str = "would only admit more clients to its ports or domains";

/// The spec that an update requests.
pub(super) enum Wanted<'a> {
    Spec(&'a Arc<ServiceSpec>),
    /// The revision with this number; 0 = the spec before the last change.
    Former(u64),
}

/// Returns whether both specs result in identical tasks, so that no task needs to be replaced.
///
/// Ignores the service's labels, mode, update settings, load balancing and lists of ports. Also ignores the placement, because tasks
/// stay on nodes that still match, and versions of secrets and configs that running containers receive in place.
pub fn makes_same_tasks(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    let made_of = |spec: &'_ ServiceSpec| {
        let EndpointSpec { mode, balance: _, ports, access: _ } = spec.endpoint.clone();
        let TaskSpec {
            mut container,
            resources,
            generic_resources,
            restart,
            placement: _,
            networks,
            log_driver,
            force_update,
        } = spec.task.clone();
        // Ignore the versions of these files, because running containers receive new versions without a restart.
        let exchanged = container.files.iter_mut().filter(|file| matches!(file.on_update, OnUpdate::Exchange { .. }));
        exchanged.for_each(|file| file.version = 0);
        ((container, resources, generic_resources, restart, networks, log_driver, force_update), (mode, ports))
    };
    (&a.task, &a.endpoint) == (&b.task, &b.endpoint) || made_of(a) == made_of(b)
}

/// Sets whether the service's templates show the architecture as `uname` does, for example `x86_64` instead of `amd64`.
/// Each service keeps the setting with which it was created, whatever clients send.
fn with_uname(mut spec: Arc<ServiceSpec>, shows_uname: bool) -> Arc<ServiceSpec> {
    if spec.shows_uname != shows_uname {
        Arc::make_mut(&mut spec).shows_uname = shows_uname;
    }
    spec
}

/// Gives a spec with autoscaling the current number of tasks. A sleeping service wakes up to try a new version.
fn with_number(mut spec: Arc<ServiceSpec>, current: Option<&ServiceSpec>) -> Arc<ServiceSpec> {
    let mode = spec.mode_after(current);
    if spec.mode != mode {
        Arc::make_mut(&mut spec).mode = mode;
    }
    if spec.is_asleep() && current.is_some_and(|current| !makes_same_tasks(current, &spec)) {
        Arc::make_mut(&mut spec).mode = ServiceMode::Replicated { replicas: 1 };
    }
    spec
}

/// Keeps a project's service on one host through a rollback, which would otherwise open its ports on every node.
fn with_single_host(mut spec: Arc<ServiceSpec>, current: &ServiceSpec) -> Arc<ServiceSpec> {
    if current.compose.as_ref().is_some_and(|own| own.is_single) && spec.is_compose() {
        Arc::make_mut(&mut spec).compose.get_or_insert_default().is_single = true;
    }
    spec
}

/// The origin of a rollback, with the message for the service's update status.
#[derive(Clone, Copy)]
pub(super) enum Rollback<'a> {
    Requested(&'a str),
    Automatic(&'a str),
}

impl Draft {
    pub(super) fn create_service(
        &mut self,
        id: ServiceId,
        spec: &Arc<ServiceSpec>,
        auth: &RegistryAuth,
    ) -> Result<Answer, Refusal> {
        if let Some(other) = self.state.indexes.service_names.get(&spec.name) {
            let user = format!("service {}", other.short());
            return Err(Refusal::Conflict(NameInUse { kind: "service", name: &spec.name, user: &user }.to_string()));
        }
        if id == ServiceId::NONE || self.state.service(id).is_some() {
            return Err(Refusal::Conflict(format!("service id {id} is taken")));
        }
        self.check_replicas_names(id, spec)?;
        self.check_no_removal(spec)?;
        self.inherit_data(spec);
        self.touch_stack(spec.stack().unwrap_or_default());
        let spec = with_uname(self.state.settled(&self.resolved(spec)?), self.state.level() >= 3);
        let spec = self.state.with_default_limits(with_number(spec, None), None);
        let ports = self.published_ports(id, &spec, &[])?;
        let vips = self.virtual_ips(&spec, &[])?;
        let has_login = !auth.0.is_empty() && self.state.level() >= TEAMS_LEVEL;
        let image_watch = self.former_watch(&spec);
        self.record_tags(&spec, None, TagSource::Given);
        self.put_service(Service {
            id,
            login_registries: has_login.then(|| spec.registry()).into_iter().collect(),
            meta: self.made(),
            spec,
            previous: None,
            spec_version: self.index,
            revision: if self.state.level() >= 2 { 1 } else { 0 },
            author: self.author.clone(),
            revisions: Vec::new(),
            last_run: TimestampMs(0),
            skips_run: false,
            is_unchanged: false,
            scalings: Vec::new(),
            ports,
            vips,
            kept_addresses: Vec::new(),
            image_port: 0,
            image_watch,
            update: None,
            rebalance: None,
            removing: false,
            registry_auth: auth.clone(),
            run_state: Default::default(),
        });
        Ok(Answer::Service { id, version: self.index })
    }

    pub(super) fn update_service(
        &mut self,
        id: ServiceId,
        version: u64,
        wanted: Wanted<'_>,
        auth: Option<&RegistryAuth>,
    ) -> Result<Answer, Refusal> {
        let service = self.service(id)?;
        check_version("service", &service.spec.name, service.meta.version, version)?;
        let is_changed = match wanted {
            Wanted::Spec(spec) => self.change_or_resume(id, spec, auth, None)?,
            Wanted::Former(revision) => {
                let spec = revisions::former(&service, revision)?;
                self.pause_following(
                    service.spec.stack(),
                    &format!("service {} was rolled back by hand", service.spec.name),
                );
                // Clients send the login for the image that they know, which is the current one.
                let (of_current, auth) = if self.state.level() >= TEAMS_LEVEL { (auth, None) } else { (None, auth) };
                self.set_login(id, of_current, &service.spec)?;
                let before = self.state.clone();
                let is_changed =
                    self.change_or_resume(id, &spec, auth, Some(Rollback::Requested("manually requested rollback")))?;
                self.keep_closed(&before);
                let reach = |spec: &'_ ServiceSpec| (spec.endpoint.clone(), spec.labels.clone());
                if self.state.level() >= SAFE_DEFAULTS_LEVEL
                    && reach(&spec) != reach(&service.spec)
                    && self.service(id)?.spec == service.spec
                {
                    return Err(Refusal::Conflict(format!(
                        "the rollback of service \"{}\" {ONLY_WIDENS}\n       to do that, use rswarm service update",
                        spec.name
                    )));
                }
                is_changed
            }
        };
        if !is_changed && self.state.level() >= 2 {
            // Docker's clients expect the version to change after each accepted update, even if the spec is the same.
            let mut service = self.service(id)?;
            service.is_unchanged = self.state.level() >= ROLLBACK_LEVEL;
            self.touch(&mut service.meta);
            self.put_service(service);
        }
        let version = self.service(id)?.meta.version;
        Ok(Answer::Service { id, version })
    }

    /// Like [`Self::change_service`], and resumes a paused update unless the change replaces it.
    pub(super) fn change_or_resume(
        &mut self,
        id: ServiceId,
        spec: &Arc<ServiceSpec>,
        auth: Option<&RegistryAuth>,
        rollback: Option<Rollback<'_>>,
    ) -> Result<bool, Refusal> {
        // A version that was resumed first would no longer count as failed.
        if self.state.level() < ROLLBACK_LEVEL {
            self.resume(id)?;
        }
        let is_changed = self.change_service(id, spec, auth, rollback)?;
        self.resume(id).map(|()| is_changed)
    }

    /// Stores a login for the registry of `spec`. No other registry gets it.
    fn set_login(&mut self, id: ServiceId, auth: Option<&RegistryAuth>, spec: &ServiceSpec) -> Result<(), Refusal> {
        let service = self.service(id)?;
        let registry_auth = auth.unwrap_or(&service.registry_auth).clone();
        let is_same = registry_auth == service.registry_auth;
        let mut login_registries = if is_same { service.login_registries.clone() } else { Vec::new() };
        if self.state.level() >= TEAMS_LEVEL && !registry_auth.0.is_empty() {
            // A login from an earlier level belongs to the image that the service has now.
            login_registries.extend((is_same && login_registries.is_empty()).then(|| service.spec.registry()));
            login_registries.extend(auth.map(|_| spec.registry()).filter(|new| !login_registries.contains(new)));
        }
        if !is_same || login_registries != service.login_registries {
            self.put_service(Service { registry_auth, login_registries, ..service });
        }
        Ok(())
    }

    /// Resumes a paused update or rollback. As in Swarm, any update of the service does this.
    pub(super) fn resume(&mut self, id: ServiceId) -> Result<(), Refusal> {
        let service = self.service(id)?;
        let Some(status) = &service.update else { return Ok(()) };
        let lacks_image = |task: &Arc<rswarm_types::task::Task>| {
            matches!(self.state.image_wait(task), Some(crate::ImageWait::Failed(_)))
        };
        let (state, message) = match status.state {
            UpdateState::Paused => (UpdateState::Updating, "update resumed"),
            UpdateState::RollbackPaused => (UpdateState::RollbackStarted, "rollback resumed"),
            // With the failure action `continue`, slots without the image have kept their old tasks.
            UpdateState::Completed if self.state.tasks_of_service(id).any(lacks_image) => {
                (UpdateState::Updating, "update resumed")
            }
            _ => return Ok(()),
        };
        // Failures before the pause no longer count.
        let status = UpdateStatus { started: self.at, failures: Vec::new(), ..status.after(state, message) };
        self.put_service(Service { update: Some(status), ..service });
        Ok(())
    }

    /// Changes the service's spec, and returns whether it differs from the current one. `rollback` is set if this
    /// returns to an earlier spec.
    pub(super) fn change_service(
        &mut self,
        id: ServiceId,
        spec: &Arc<ServiceSpec>,
        auth: Option<&RegistryAuth>,
        rollback: Option<Rollback<'_>>,
    ) -> Result<bool, Refusal> {
        if !matches!(rollback, Some(Rollback::Automatic(_))) {
            self.accept_rollback(id)?;
        }
        if rollback.is_some() {
            self.check_restored_folders(spec)?;
        }
        self.set_login(id, auth, spec)?;
        let mut service = self.service(id)?;
        let spec = with_uname(self.state.settled(&self.resolved(spec)?), service.spec.shows_uname);
        let spec = self.state.with_default_limits(with_number(spec, Some(&service.spec)), Some(&service));
        let spec = match rollback {
            Some(_) => {
                with_single_host(self.with_present_limits(self.with_restored_files(spec), &service.spec), &service.spec)
            }
            None => spec,
        };
        if service.spec.is_one_off() != spec.is_one_off() {
            return Err(Refusal::Conflict(format!(
                "only the command run makes or changes one-off jobs: {}",
                spec.name
            )));
        }
        if *service.spec == *spec {
            return Ok(false);
        }
        if service.spec.name != spec.name {
            return Err(Refusal::Conflict(format!(
                "service \"{}\" can't be renamed to \"{}\": make a new one",
                service.spec.name, spec.name,
            )));
        }
        let (old, new) = (service.spec.mode, spec.mode);
        if (old.is_global(), old.is_job()) != (new.is_global(), new.is_job()) {
            return Err(Refusal::Conflict(format!(
                "the mode of service \"{}\" can't change between {old} and {new}: make a new one",
                service.spec.name,
            )));
        }
        self.check_replicas_names(id, &spec)?;
        service.ports = self.published_ports(id, &spec, &service.ports)?;
        service.vips = self.virtual_ips(&spec, &service.vips)?;
        service.kept_addresses.retain(|kept| keeps_addresses(&spec, kept.network));
        let is_everywhere =
            self.state.level() >= ROLLBACK_LEVEL && service.has_open_update() && !self.is_unproven(&service);
        let was_on_trial = self.state.spec_beside_canaries(&service).is_some();
        self.remember_previous(&mut service, &spec);
        if rollback.is_some() && self.state.level() >= rswarm_types::level::stored::SOURCES_LEVEL {
            super::follow::reject_image(&mut service, &spec);
        }
        let source = if rollback.is_some() { TagSource::Rollback } else { TagSource::Given };
        self.record_tags(&spec, Some(&service.spec), source);
        self.remember_ports(&service.spec, Some(&spec));
        if !makes_same_tasks(&service.spec, &spec) {
            let rejected = self.rejected_versions(&service);
            if self.state.level() >= 2 {
                self.remember_revision(&mut service, &spec);
                self.keep_alike_tasks(&service, &spec);
            }
            let is_on_demand = self.runs_on_demand(&service);
            if is_on_demand && spec.canary.is_some() && rollback.is_none() {
                self.wake_old_version(&service);
            }
            service.spec_version = self.index;
            let is_restored = rollback.is_some() && self.state.level() >= ROLLBACK_LEVEL;
            service.skips_run = is_restored && spec.mode.is_job() && !self.precedes_first_start(&spec);
            // After a change, a scheduled job waits for its next scheduled time. A forced update counts as a run that
            // starts now.
            let is_forced = service.spec.task.force_update != spec.task.force_update && !is_restored;
            service.last_run = if spec.schedule.is_some() && is_forced { self.wall } else { TimestampMs(0) };
            let has_tasks =
                is_on_demand && !service.is_stopped() || self.state.tasks_of_service(id).any(|task| task.is_live());
            // The failed version may have left no live task, but its rollback still needs a status.
            let is_watched = has_tasks || is_restored && service.has_open_update();
            // Jobs have no rolling update: the new version starts a new run.
            service.update = (is_watched && !spec.mode.is_job()).then(|| self.started_update(id, rollback, rejected));
            service.update.iter_mut().for_each(|status| self.begin_trial(id, &spec, is_on_demand, status));
            self.stop_rejected(&service);
        } else if service.canary().is_some() && spec.canary.is_none() {
            service.update.iter_mut().for_each(|status| status.promote(self.at));
        }
        let old = std::mem::replace(&mut service.spec, spec);
        service.is_unchanged = false;
        if rollback.is_none() && service.spec_version == self.index {
            if was_on_trial {
                // The routes of the replaced trial were in force for all visitors.
                let is_previous = service.previous == revisions::last_good(&service);
                let good =
                    revisions::amend_last_good(&mut service, &|good| super::later_changes::copy_routes(good, &old));
                service.previous = if is_previous { good } else { service.previous };
            }
            self.check_trial(&service)?;
            // All tasks have these versions, so the failure of the next update must not bring older ones back.
            for file in old.task.container.files.iter().filter(|file| is_everywhere && file.kind == PayloadKind::Secret)
            {
                revisions::amend_last_good(&mut service, &|good| super::later_changes::copy_version(good, file));
            }
        }
        self.touch(&mut service.meta);
        // Without old tasks, nothing could bring the old version back, and the next start would ship the canaries.
        let is_emptied = was_on_trial && service.canary().is_some() && service.spec.tasks_at_most() == 0;
        let version = service.meta.version;
        self.put_service(service);
        if is_emptied {
            self.roll_back(id, version, "because the service was scaled to 0 before its canaries were promoted");
        }
        Ok(true)
    }

    /// Lets a rollback mount the archives of the files that a later deploy has changed, in place of their originals.
    fn with_restored_files(&self, mut spec: Arc<ServiceSpec>) -> Arc<ServiceSpec> {
        let is_outdated = |file: &FileRef| {
            file.original.is_some() && self.state.payload(file.id).is_some_and(|own| own.latest() != file.version)
        };
        if spec.task.container.files.iter().any(is_outdated) {
            let files = &mut Arc::make_mut(&mut spec).task.container.files;
            files.iter_mut().filter(|file| is_outdated(file)).for_each(|file| file.original = None);
        }
        spec
    }

    /// Returns whether the service counts as running even without tasks, because a request would start one.
    pub(super) fn runs_on_demand(&self, service: &Service) -> bool {
        self.state.level() >= SLEEP_LEVEL && service.spec.can_sleep()
    }

    /// Changes the number of tasks of a service that scales automatically. The version and the previous spec stay, so
    /// that a user's update is not refused, and a rollback still undoes the user's last change.
    pub(super) fn scale(&mut self, id: ServiceId, version: u64, (from, to): (u64, u64), reason: &str) {
        let Ok(mut service) = self.service(id) else { return };
        let Some((autoscale, tasks)) = service.spec.autoscaled() else { return };
        if service.meta.version != version || tasks != from || tasks == to || autoscale.within(to) != to {
            return;
        }
        Arc::make_mut(&mut service.spec).mode = ServiceMode::Replicated { replicas: to };
        service.scalings.push(Scaling { at: self.wall, from, to, reason: reason.to_owned() });
        if service.scalings.len() > SCALINGS_KEPT {
            service.scalings.remove(0);
        }
        self.put_service(service);
    }

    /// Starts the next run of a scheduled job.
    pub(super) fn start_run(&mut self, id: ServiceId, version: u64) {
        if let Ok(service) = self.service(id)
            && service.meta.version == version
            && service.spec.schedule.is_some()
        {
            self.put_service(Service { spec_version: self.index, last_run: self.wall, skips_run: false, ..service });
        }
    }

    /// Returns the number of a service's slots that have a node. Those that a running update has cost their node count
    /// too, or each further version that fits nowhere would stop another task.
    fn placed_slots(&self, id: ServiceId) -> Option<u64> {
        let status = self.state.service(id).and_then(|service| service.update.as_ref());
        let unfinished = status.filter(|own| matches!(own.state, UpdateState::Updating | UpdateState::RollbackStarted));
        let placed = self.state.tasks_of_service(id).filter(|task| task.is_live() && !task.is_unplaced());
        let slots: std::collections::BTreeSet<_> = placed.map(|task| task.slot).collect();
        let count = unfinished.and_then(|own| own.placed).unwrap_or(0).max(slots.len() as u64);
        (self.state.level() >= rswarm_types::level::stored::PRESSURE_LEVEL).then_some(count)
    }

    fn started_update(&self, id: ServiceId, rollback: Option<Rollback<'_>>, rejected: Vec<u64>) -> UpdateStatus {
        let (state, message, result) = match rollback {
            Some(Rollback::Automatic(reason)) => (UpdateState::RollbackStarted, reason, UpdateResult::RolledBack),
            Some(Rollback::Requested(reason)) => (UpdateState::RollbackStarted, reason, UpdateResult::Other),
            None => (UpdateState::Updating, "update in progress", UpdateResult::Other),
        };
        UpdateStatus {
            state,
            message: message.into(),
            started: self.at,
            last_slot: TimestampMs(0),
            started_at: self.wall,
            completed_at: TimestampMs(0),
            failures: Vec::new(),
            trial: None,
            rejected,
            placed: self.placed_slots(id),
            stop_grace: None,
            result: (self.state.level() >= rswarm_types::level::stored::KINDS_LEVEL).then_some(result),
        }
    }

    /// Marks the service as being removed. Its name and ports are free at once, its virtual addresses when its last
    /// task is gone.
    pub(super) fn remove_service(&mut self, id: ServiceId) -> Result<(), Refusal> {
        let mut service = self.service(id)?;
        if self.is_unproven(&service) {
            self.abandon_entries(&service);
        }
        self.record_removal(&service);
        self.remember_ports(&service.spec, None);
        service.removing = true;
        self.touch(&mut service.meta);
        self.put_service(service);
        Ok(())
    }

    /// Completes the removal of a service, unless it still has tasks.
    pub(super) fn forget_service(&mut self, id: ServiceId) {
        let is_removing = self.state.service(id).is_some_and(|service| service.removing);
        if !is_removing || self.state.tasks_of_service(id).next().is_some() {
            return;
        }
        self.changed.services.insert(id);
        let slots: Vec<_> = self.state.restarts_of_service(id).map(|history| history.slot).collect();
        for slot in slots {
            self.state.remove_restarts(id, slot);
        }
        let spec = self.state.service(id).map(|service| Arc::clone(&service.spec)).unwrap_or_default();
        self.state.remove_service(id);
        self.forget_missing_data(&spec.name);
        self.touch_stack(spec.stack().unwrap_or_default());
    }

    pub(super) fn set_update_status(&mut self, id: ServiceId, version: u64, status: &UpdateStatus) {
        if let Ok(service) = self.service(id)
            && service.meta.version == version
            && service.update.as_ref() != Some(status)
        {
            self.put_service(Service { update: Some(status.clone()), ..service });
        }
    }

    /// Records the progress of moving the service's tasks to less busy nodes.
    pub(super) fn set_rebalance(&mut self, id: ServiceId, version: u64, rebalance: &Rebalance) {
        if let Ok(service) = self.service(id)
            && service.meta.version == version
            && service.rebalance.as_ref() != Some(rebalance)
        {
            self.put_service(Service { rebalance: Some(rebalance.clone()), ..service });
        }
    }

    /// Refuses names that clash with a replica of a stateful service. For example, `db-1` can be a service or a replica
    /// of stateful service `db`, but not both.
    fn check_replicas_names(&self, id: ServiceId, spec: &ServiceSpec) -> Result<(), Refusal> {
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        let names = &self.state.indexes.service_names;
        let clash = |of: &str, other: &str| {
            Refusal::Conflict(format!("\"{other}\" is the name of a replica of stateful service \"{of}\" already"))
        };
        if let Some((base, number)) = spec.name.rsplit_once('-')
            && is_number(number)
            && names.get(base).and_then(|id| self.state.service(*id)).is_some_and(|service| service.spec.is_stateful)
        {
            return Err(clash(base, &spec.name));
        }
        if !spec.is_stateful {
            return Ok(());
        }
        let prefix = format!("{}-", spec.name);
        let near =
            names.range(prefix.clone()..).map_while(|(name, other)| Some((*other, name, name.strip_prefix(&prefix)?)));
        match near.filter(|(other, _, rest)| *other != id && is_number(rest)).min() {
            Some((_, name, _)) => Err(clash(&spec.name, name)),
            None => Ok(()),
        }
    }

    /// Replaces the names of networks, secrets and configs in the spec with their ids. Refuses networks that tasks
    /// cannot join.
    fn resolved(&self, spec: &Arc<ServiceSpec>) -> Result<Arc<ServiceSpec>, Refusal> {
        let mut targets: Vec<String> = Vec::new();
        for wanted in &spec.task.networks {
            if is_known_to_node(&wanted.target) {
                // A bridge has no id in the cluster, because each node has its own.
                targets.push(wanted.target.clone());
                continue;
            }
            let network = self.state.find_network(&wanted.target)?;
            if network.id == EDGE_NETWORK {
                return Err(super::edge_network::is_not_for_users(&network.spec.name));
            }
            if network.spec.ingress {
                return Err(Refusal::invalid(
                    "network",
                    format!("\"{}\" is the ingress network: it is joined by publishing a port", network.spec.name),
                ));
            }
            if network.spec.driver == NetworkDriver::Host
                && spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress)
            {
                return Err(Refusal::invalid(
                    "publish",
                    "on the host network ports can only be published with mode=host",
                ));
            }
            targets.push(network.id.to_string());
        }
        let files = self.found_files(&spec.task.container.files)?;
        let has_targets = targets.iter().eq(spec.task.networks.iter().map(|network| &network.target));
        if has_targets && files == spec.task.container.files {
            return Ok(Arc::clone(spec));
        }
        let mut spec = spec.as_ref().clone();
        spec.task.container.files = files;
        for (wanted, target) in spec.task.networks.iter_mut().zip(targets) {
            wanted.target = target;
        }
        Ok(Arc::new(spec))
    }
}
