//! Writes the history of stacks, and keeps it within its limits.
//!
//! The texts become part of the replicated state, so a change in them needs a new feature level.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::access::audit::{AuditEntry, FieldChange};
use rswarm_types::access::changes::of_service;
use rswarm_types::command::{Answer, NetworkSpecWithId};
use rswarm_types::history::{Deploy, DeployState, DeployedService, FATE_FIELD, IMAGE_FIELD, Origin};
use rswarm_types::level::stored::HISTORY_LEVEL;
use rswarm_types::limits::{DEPLOY_BYTES_MAX, DEPLOYS_KEPT, STACK_HISTORY_BYTES_MAX};
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{STACK_LABEL, ServiceSpec};
use rswarm_types::{NetworkId, Refusal, ServiceId};

use super::stack::is_of_stack;
use super::{Draft, makes_same_tasks, revisions};
use crate::canonical::Canonical;

/// The command that has changed a stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Deploy,
    /// A deploy with `--rollback-on-failure`.
    WatchedDeploy,
    /// An automatic update, which is watched if the history can hold it.
    AutoUpdate,
    /// A rollback to the entry with this number.
    Rollback(u64),
}

impl Draft {
    /// Returns the stack's present services as an entry that has no number yet.
    pub(super) fn present_entry(&self, stack: &str) -> Deploy {
        let mut services = self.services_of_stack(stack);
        services.order_by(|a, b| a.spec.name.cmp(&b.spec.name));
        let attachments = services.iter().flat_map(|service| &service.spec.task.networks);
        let ids: BTreeSet<NetworkId> =
            attachments.filter_map(|one| one.target.parse::<NetworkId>().ok()).collect_tree();
        let networks = ids.into_iter().filter_map(|id| self.state.network(id));
        Deploy {
            stack: stack.to_owned(),
            index: self.index,
            started: self.at,
            at: services.iter().map(|service| service.meta.updated_at).max().unwrap_or(self.wall),
            origin: Origin::Other,
            networks: networks
                .map(|network| NetworkSpecWithId { id: network.id, spec: network.spec.clone() })
                .collect(),
            services: services
                .into_iter()
                .map(|it| DeployedService { auth: it.login_for(&it.spec), spec: it.spec })
                .collect(),
            ..Deploy::default()
        }
    }

    /// Gives the services that try canaries their former specs. A rollback would otherwise hand all requests to a
    /// version that was never promoted.
    pub(super) fn leave_out_canaries(&self, entry: &mut Deploy) {
        for own in &mut entry.services {
            let service = self.state.find_service(&own.spec.name).ok().filter(|service| service.canary().is_some());
            if let Some(former) = service.and_then(|service| revisions::former(service, 0).ok()) {
                own.spec = former;
            }
        }
    }

    /// Marks the entries with a service's current version, which ends before it has had all requests.
    pub(super) fn abandon_entries(&mut self, service: &Service) {
        let Some(stack) = service.spec.stack() else { return };
        let has_version = |entry: &&Arc<Deploy>| {
            entry.state == DeployState::Unwatched
                && entry.index >= service.spec_version
                && entry.spec(&service.spec.name).is_some_and(|spec| makes_same_tasks(spec, &service.spec))
        };
        let entries: Vec<Arc<Deploy>> = self.state.deploys_of(stack).into_iter().filter(has_version).cloned().collect();
        for entry in entries {
            self.state.put_deploy(Deploy { state: DeployState::Replaced, ..entry.as_ref().clone() });
        }
    }

    /// Returns the services of a stack whose versions have not had all requests yet.
    pub(super) fn unproven_services(&self, stack: &str) -> Vec<Service> {
        self.services_of_stack(stack).into_iter().filter(|service| self.is_unproven(service)).collect()
    }

    /// Like [`Self::abandon_entries`], for the stack before this command, which has no entry in the history yet.
    pub(super) fn abandon_before(&self, before: &mut Deploy, unproven: &[Service]) {
        let is_current = |old: &Service| self.service(old.id).is_ok_and(|now| now.spec_version == old.spec_version);
        if unproven.iter().any(|old| before.has(&old.spec) && !is_current(old)) {
            before.state = DeployState::Replaced;
        }
    }

    /// Adds the result of a command to the history, unless it changes nothing. `before` is the stack before the command.
    /// It gets an entry too if the history lacks it, so that a rollback can undo exactly this command.
    pub(super) fn record(
        &mut self,
        mut before: Deploy,
        cause: Cause,
        (source, commit): (Option<Arc<rswarm_types::source::StackSource>>, String),
    ) -> Result<(), Refusal> {
        if self.state.level() < HISTORY_LEVEL {
            return Ok(());
        }
        let stack = before.stack.clone();
        let mut after = Deploy { at: self.wall, author: self.author.clone(), ..self.present_entry(&stack) };
        let size = bytes(&before).max(bytes(&after));
        if size > DEPLOY_BYTES_MAX && cause == Cause::WatchedDeploy {
            return Err(Refusal::Exhausted(format!(
                "the services of stack \"{stack}\" take {size} bytes, but its history can hold only {DEPLOY_BYTES_MAX} \
                 for one deploy\n       leave out --rollback-on-failure, or split the stack"
            )));
        }
        // With a gap in the history, a rollback would undo more than the last deploy.
        if size > DEPLOY_BYTES_MAX || after.services.is_empty() {
            self.forget_history(&stack);
            return Ok(());
        }
        let latest = self.latest_entry(&stack);
        (after.source, after.commit) = (source, commit);
        after.is_auto_update = cause == Cause::AutoUpdate;
        if let Some(latest) = &latest {
            (before.source, before.commit) = (latest.source.clone(), latest.commit.clone());
        }
        let is_known = |entry: &Deploy| latest.as_ref().is_some_and(|latest| latest.is_like(entry));
        let adds_before = !before.services.is_empty() && !is_known(&before) && !before.is_like(&after);
        // The warning about a failed deploy ends with the next entry, so even the restored files get one.
        if !adds_before && is_known(&after) && self.state.undone_deploy(&stack).is_none() {
            // The entry gets the newest files, and keeps the commit that has changed the services.
            if let Some(latest) = latest.filter(|latest| {
                after.source.is_some() && latest.source != after.source
                    || latest.commit.is_empty() && !after.commit.is_empty()
            }) {
                let commit = if latest.commit.is_empty() { after.commit } else { latest.commit.clone() };
                self.state.put_deploy(Deploy { source: after.source, commit, ..Deploy::clone(&latest) });
            }
            return Ok(());
        }
        // A deploy without a verdict is no safe place to return to.
        let inherited = self.state.pending_rollback(&stack).map(|target| target.number);
        if let Some(latest) = latest.filter(|latest| latest.state == DeployState::Watched) {
            self.state.put_deploy(Deploy { state: DeployState::Replaced, ..latest.as_ref().clone() });
        }
        let is_unchanged = before.is_like(&after);
        // If none of the stack's services has ever worked, a failure has nothing to return to.
        let has_way_back = !before.services.is_empty() || before.state != DeployState::Replaced;
        if adds_before {
            self.append(before);
        }
        let previous = self.latest_entry(&stack).filter(|_| has_way_back).map_or(0, |entry| entry.number);
        (after.origin, after.state, after.restores) = match cause {
            Cause::Rollback(number) => (Origin::Rollback, DeployState::Unwatched, number),
            Cause::WatchedDeploy | Cause::AutoUpdate if !is_unchanged || inherited.is_some() => {
                (Origin::Deploy, DeployState::Watched, inherited.unwrap_or(previous))
            }
            // If the files only confirm what other commands have changed, this deploy has nothing to undo.
            Cause::Deploy | Cause::WatchedDeploy | Cause::AutoUpdate => (Origin::Deploy, DeployState::Unwatched, 0),
        };
        self.append(after);
        self.trim_history(&stack);
        Ok(())
    }

    /// Removes a stack's history. Returns whether it had one.
    pub(super) fn forget_history(&mut self, stack: &str) -> bool {
        let numbers: Vec<u64> = self.state.deploys_of(stack).iter().map(|deploy| deploy.number).collect();
        numbers.iter().for_each(|number| self.state.remove_deploy(stack, *number));
        self.touch_stack(stack);
        !numbers.is_empty()
    }

    /// Ends the history of a stack that loses all its services. Returns whether it has removed entries.
    pub(super) fn close_history(&mut self, stack: &str) -> bool {
        if !self.state.keeps_history(stack) {
            return self.forget_history(stack);
        }
        // A later verdict would bring the services back.
        if let Some(latest) = self.latest_entry(stack).filter(|latest| latest.state == DeployState::Watched) {
            self.state.put_deploy(Deploy { state: DeployState::Replaced, ..Deploy::clone(&latest) });
        }
        self.touch_stack(stack);
        false
    }

    /// Adds an entry if other commands have changed images since the last deploy. Call this before removing services.
    pub(super) fn record_last_images(&mut self, stack: &str) {
        let Some(latest) = self.latest_entry(stack).filter(|_| self.state.keeps_history(stack)) else { return };
        let present = self.present_entry(stack);
        let is_known = |spec: &Arc<ServiceSpec>| {
            latest.spec(&spec.name).is_some_and(|old| old.task.container.image == spec.task.container.image)
        };
        if latest.state != DeployState::Watched && !present.specs().all(is_known) {
            self.append(Deploy { source: latest.source.clone(), ..present });
            self.trim_history(stack);
        }
    }

    /// Points the entries from before a `down` to the networks, secrets and configs that a deploy has created again.
    pub(super) fn reconnect_history(&mut self, stack: &str) {
        if !self.state.keeps_history(stack) {
            return;
        }
        let state = self.state.clone();
        for old in state.deploys_of(stack) {
            let mut entry = Deploy::clone(old);
            let mut ids = BTreeMap::new();
            for network in &mut entry.networks {
                if let Some(id) = state.indexes.network_names.get(&network.spec.name) {
                    ids.insert(network.id.to_string(), id.to_string());
                    network.id = *id;
                }
            }
            for own in &mut entry.services {
                let task = &mut Arc::make_mut(&mut own.spec).task;
                for one in &mut task.networks {
                    one.target = ids.get(&one.target).unwrap_or(&one.target).clone();
                }
                for file in task.container.files.iter_mut().filter(|file| state.payload(file.id).is_none()) {
                    let new = state.find_payload(file.kind, &file.source).ok();
                    if let Some(new) = new.filter(|new| is_of_stack(&new.spec.labels, stack)) {
                        (file.id, file.version) = (new.id, new.latest());
                    }
                }
            }
            if entry != **old {
                self.state.put_deploy(entry);
            }
        }
    }

    /// Removes a service. The history ends with a stack's last one, because Docker's clients remove a stack one service
    /// at a time.
    pub(super) fn remove_single_service(&mut self, id: ServiceId) -> Result<Answer, Refusal> {
        let spec = self.state.service(id).map(|service| Arc::clone(&service.spec)).unwrap_or_default();
        if let Some(stack) = spec.stack().filter(|_| !spec.is_one_off()) {
            self.record_last_images(stack);
        }
        self.remove_service(id)?;
        let stack = spec.labels.get(STACK_LABEL).cloned();
        if let Some(stack) = stack.filter(|stack| self.services_of_stack(stack).is_empty()) {
            self.close_history(&stack);
            self.pause_following(Some(&stack), "its services were removed");
        }
        Ok(Answer::Done)
    }

    /// Returns the number of the newest entry with these services, and adds one if there is none; 0 = no history.
    pub(super) fn entry_number(&mut self, entry: Deploy) -> u64 {
        if let Some(known) = self.state.deploys_of(&entry.stack).into_iter().rfind(|known| known.is_like(&entry)) {
            return known.number;
        }
        let Some(latest) = self.latest_entry(&entry.stack) else { return 0 };
        // Only the latest entry can wait for a verdict.
        if entry.services.is_empty() || latest.index == self.index || latest.state == DeployState::Watched {
            return 0;
        }
        self.append(Deploy {
            index: self.index,
            source: latest.source.clone(),
            commit: latest.commit.clone(),
            ..entry
        });
        self.trim_history(&latest.stack);
        latest.number + 1
    }

    pub(super) fn latest_entry(&self, stack: &str) -> Option<Arc<Deploy>> {
        self.state.deploys_of(stack).pop().cloned()
    }

    fn append(&mut self, entry: Deploy) {
        let previous = self.latest_entry(&entry.stack).unwrap_or_default();
        self.state.put_deploy(Deploy {
            number: previous.number + 1,
            changes: changes(&previous, &entry, self.state.level()),
            ..entry
        });
    }

    /// Removes the oldest entries. The last two stay, and so do those to which a failed upgrade would return.
    fn trim_history(&mut self, stack: &str) {
        let needed =
            [self.state.pending_rollback(stack).map(|target| target.number), self.deploy_before_attempts(stack)];
        let measured =
            |deploy: &Arc<Deploy>| (deploy.number, usize::from(deploy.origin != Origin::Other), bytes(deploy));
        let all: Vec<(u64, usize, usize)> = self.state.deploys_of(stack).into_iter().map(measured).collect();
        let (mut count, mut size) = all.iter().fold((0, 0), |sum, one| (sum.0 + one.1, sum.1 + one.2));
        for (number, own_count, own_size) in all.iter().copied().take(all.len().saturating_sub(2)) {
            if (count > DEPLOYS_KEPT || size > STACK_HISTORY_BYTES_MAX) && !needed.contains(&Some(number)) {
                self.state.remove_deploy(stack, number);
                (count, size) = (count - own_count, size - own_size);
            }
        }
    }
}

fn bytes(deploy: &Deploy) -> usize {
    let mut bytes = Vec::new();
    deploy.write(&mut bytes);
    bytes.len()
}

/// Returns the differences between two entries, in the words and within the limits of the audit log.
fn changes(old: &Deploy, new: &Deploy, level: u32) -> Vec<FieldChange> {
    let network_name = |target: &str| {
        let network = new.networks.iter().chain(&old.networks).find(|network| network.id.to_string() == target);
        network.map_or_else(|| target.to_owned(), |network| network.spec.name.clone())
    };
    let change = |spec: &ServiceSpec, field: &str, after: &str| FieldChange {
        object: spec.name.clone(),
        field: field.into(),
        before: String::new(),
        after: after.into(),
    };
    let removed = old.specs().filter(|spec| new.spec(&spec.name).is_none());
    let mut changes: Vec<FieldChange> = removed.map(|spec| change(spec, FATE_FIELD, "removed")).collect();
    // The services and their images come first, because a long list loses its end.
    let mut settings = Vec::new();
    for spec in new.specs().filter(|spec| !old.has(spec)) {
        let Some(former) = old.spec(&spec.name) else {
            changes.push(change(spec, FATE_FIELD, "created"));
            changes.push(change(spec, IMAGE_FIELD, &spec.task.container.image));
            continue;
        };
        changes.push(change(spec, FATE_FIELD, "updated"));
        let own = of_service([former, spec], &spec.name, &network_name, level);
        settings.extend(own.is_empty().then(|| change(spec, "Other settings", "")));
        for one in own {
            if one.field == IMAGE_FIELD { &mut changes } else { &mut settings }.push(one);
        }
    }
    changes.extend(settings);
    AuditEntry { changes, ..AuditEntry::default() }.limited().changes
}
