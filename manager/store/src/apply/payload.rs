//! Commands for secrets and configs. Services follow new versions; unused versions are removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::command::{Answer, Fate, NewPayload, StackOutcome};
use rswarm_types::conflict::NameInUse;
use rswarm_types::level::{
    SAFE_DEFAULTS_LEVEL,
    stored::{KEPT_PAYLOADS_LEVEL, ROLLBACK_LEVEL},
};
use rswarm_types::limits::{PAYLOAD_VERSIONS_KEPT, PAYLOAD_VERSIONS_MAX};
use rswarm_types::message::USED_BY;
use rswarm_types::payload::{Content, Payload, PayloadKind, Version};
use rswarm_types::service::Service;
use rswarm_types::spec::{FileRef, OnUpdate, STACK_LABEL, ServiceSpec};
use rswarm_types::stack::ListedService;
use rswarm_types::task::Task;
use rswarm_types::{PayloadId, Refusal, ServiceId};
use sha2::{Digest as _, Sha256};

use super::{Draft, check_version, later_changes, revisions};
use crate::State;

/// Maximum number of services listed in an error message.
const USERS_NAMED: usize = 5;

impl State {
    /// Returns a task's spec with the versions of secrets and configs that its container has. Old tasks get no version
    /// that belongs to an update on trial.
    pub fn running_spec(&self, task: &Task) -> Arc<ServiceSpec> {
        let Some(service) = self.service(task.service) else { return Arc::clone(&task.spec) };
        let is_old = task.spec_version != service.spec_version && !task.spec.task.container.files.is_empty();
        let old = is_old.then(|| self.spec_beside_canaries(service)).flatten();
        with_newest_files(&task.spec, old.as_ref().unwrap_or(&service.spec))
    }

    /// Returns whether a restart gives a service's file the content of `new`. Compose mounts the files of secrets and
    /// configs too, so a restart shows their changes.
    #[must_use]
    pub fn follows_edits(&self, spec: &ServiceSpec, file: &FileRef, new: &NewPayload) -> bool {
        let is_its = !file.is_archive && (file.kind, &file.source) == (new.spec.kind, &new.spec.name);
        file.travels_in(&new.spec)
            || is_its && spec.is_compose() && self.level() >= SAFE_DEFAULTS_LEVEL && !self.keeps_updated_payload(new)
    }

    /// Returns whether a service has a task that mounts a copy of a project's file, and not the original.
    #[must_use]
    pub fn mounts_copy(&self, service: ServiceId, file: &FileRef) -> bool {
        let is_away = |task: &Arc<Task>, home| task.node.is_some_and(|node| node != home) && task.is_live();
        file.original.as_ref().is_none_or(|own| self.tasks_of_service(service).any(|task| is_away(task, own.node)))
    }

    /// Returns whether a deploy leaves this secret or config as it is, because somebody has updated it by hand and the
    /// stack's file has not changed since the last deploy.
    #[must_use]
    pub fn keeps_updated_payload(&self, new: &NewPayload) -> bool {
        let known = self.indexes.payload_names.get(&(new.spec.kind, new.spec.name.clone()));
        known.and_then(|id| self.payload(*id)).is_some_and(|payload| is_replaced_deploy(payload, &new.content))
    }
}

/// Returns the task's spec. Secrets and configs that can be replaced while the task runs get the version that the
/// service uses now.
fn with_newest_files(spec: &Arc<ServiceSpec>, of_service: &ServiceSpec) -> Arc<ServiceSpec> {
    let newest = |file: &FileRef| {
        let is_exchanged = matches!(file.on_update, OnUpdate::Exchange { .. });
        let same = |other: &&FileRef| (other.id, &other.target) == (file.id, &file.target);
        of_service.task.container.files.iter().find(same).filter(|_| is_exchanged).map_or(file.version, |f| f.version)
    };
    if spec.task.container.files.iter().all(|file| newest(file) == file.version) {
        return Arc::clone(spec);
    }
    let mut spec = spec.as_ref().clone();
    spec.task.container.files.iter_mut().for_each(|file| file.version = newest(file));
    Arc::new(spec)
}

fn is_replaced_deploy(payload: &Payload, content: &Content) -> bool {
    !payload.replaced_deploy.is_empty() && payload.replaced_deploy == digest(payload.id, content)
}

/// Includes the id, so that equal passwords have different digests.
fn digest(id: PayloadId, content: &Content) -> String {
    let hash = Sha256::new().chain_update(id.0.to_be_bytes()).chain_update([u8::from(content.is_template)]);
    hex::encode(hash.chain_update(&content.bytes).finalize())
}

/// Returns [`Payload::replaced_deploy`] after the payload gets this content.
fn replaced_deploy(payload: &Payload, content: &Content, is_deploy: bool) -> String {
    let is_of_stack = payload.spec.labels.contains_key(STACK_LABEL);
    if is_deploy || !is_of_stack || is_replaced_deploy(payload, content) {
        return String::new();
    }
    match payload.versions.last() {
        Some(last) if payload.replaced_deploy.is_empty() && last.content != *content => {
            digest(payload.id, &last.content)
        }
        _ => payload.replaced_deploy.clone(),
    }
}

/// Returns the number of the last version that no deploy has brought, also if it is from before level 8.
fn updated_by_hand(payload: &Payload) -> Option<u64> {
    payload.updated_by_hand.or((!payload.replaced_deploy.is_empty()).then(|| payload.latest()))
}

impl Draft {
    /// Gives a spec that a stack's rollback restores the later versions of its secrets, unless the stack's deploys have
    /// brought them. An update by hand may have replaced a leaked password.
    pub(super) fn with_rotated_secrets(&self, stack: &str, spec: &Arc<ServiceSpec>) -> Arc<ServiceSpec> {
        let rotated = |file: &FileRef| {
            let follows = file.kind == PayloadKind::Secret && file.on_update != OnUpdate::Keep;
            let payload =
                self.state.payload(file.id).filter(|_| follows && self.state.level() >= SAFE_DEFAULTS_LEVEL)?;
            let is_own = payload.spec.labels.get(STACK_LABEL).is_some_and(|owner| owner == stack);
            let oldest = if is_own { updated_by_hand(payload)? } else { payload.latest() };
            let mut kept = payload.versions.iter().map(|version| version.number);
            kept.find(|number| *number >= oldest).filter(|_| oldest > file.version)
        };
        let mut restored = Arc::clone(spec);
        for (at, version) in
            spec.task.container.files.iter().enumerate().filter_map(|(at, file)| Some((at, rotated(file)?)))
        {
            Arc::make_mut(&mut restored).task.container.files[at].version = version;
        }
        restored
    }

    pub(super) fn create_payload(&mut self, new: &NewPayload) -> Result<Answer, Refusal> {
        let (kind, name) = (new.spec.kind, &new.spec.name);
        if let Some(other) = self.state.indexes.payload_names.get(&(kind, name.clone())) {
            let (kind, user) = (kind.to_string(), format!("{kind} {}", other.short()));
            return Err(Refusal::Conflict(NameInUse { kind: &kind, name, user: &user }.to_string()));
        }
        if new.id == PayloadId::default() || self.state.payload(new.id).is_some() {
            return Err(Refusal::Conflict(format!("{kind} id {} is taken", new.id)));
        }
        let version = Version { number: 1, content: new.content.clone(), made_at: self.wall };
        let spec = new.spec.clone();
        let (meta, versions) = (self.made(), vec![version]);
        self.put_payload(Payload {
            id: new.id,
            meta,
            spec,
            versions,
            replaced_deploy: String::new(),
            updated_by_hand: None,
        });
        Ok(Answer::Payload { id: new.id, latest: 1 })
    }

    pub(super) fn update_payload(
        &mut self,
        id: PayloadId,
        version: u64,
        labels: &BTreeMap<String, String>,
        content: Option<&Content>,
        is_deploy: bool,
    ) -> Result<Answer, Refusal> {
        let payload = self.payload(id)?;
        check_version(&payload.spec.kind.to_string(), &payload.spec.name, payload.meta.version, version)?;
        self.change_payload(payload, labels, content, is_deploy)?;
        self.follow(id, &[])?;
        Ok(Answer::Payload { id, latest: self.payload(id)?.latest() })
    }

    /// Sets labels and content. Returns the number of the latest version, or `None` if nothing changed.
    fn change_payload(
        &mut self,
        mut payload: Payload,
        labels: &BTreeMap<String, String>,
        content: Option<&Content>,
        is_deploy: bool,
    ) -> Result<Option<u64>, Refusal> {
        let latest = payload.latest();
        let content = content.filter(|content| !(is_deploy && is_replaced_deploy(&payload, content)));
        let replaced = content
            .filter(|_| self.state.level() >= KEPT_PAYLOADS_LEVEL)
            .map(|content| replaced_deploy(&payload, content, is_deploy))
            .filter(|replaced| *replaced != payload.replaced_deploy);
        let is_news = |content: &&Content| payload.versions.last().is_none_or(|last| last.content != **content);
        let new = content.filter(is_news).cloned();
        if new.is_none() && replaced.is_none() && payload.spec.labels == *labels {
            return Ok(None);
        }
        if self.state.level() >= SAFE_DEFAULTS_LEVEL {
            let new_by_hand = (new.is_some() && !is_deploy).then_some(latest + 1);
            payload.updated_by_hand = new_by_hand.or_else(|| updated_by_hand(&payload));
        }
        if let Some(replaced) = replaced {
            payload.replaced_deploy = replaced;
        }
        if let Some(content) = new {
            // The history of a stack must never block a new version.
            if payload.versions.len() - self.only_in_history(&payload).len() >= PAYLOAD_VERSIONS_MAX {
                return Err(Refusal::Exhausted(format!(
                    "{} \"{}\" has {PAYLOAD_VERSIONS_MAX} versions that services and their tasks still use\n       \
                     let their updates come to an end first",
                    payload.spec.kind, payload.spec.name,
                )));
            }
            payload.versions.push(Version { number: latest + 1, content, made_at: self.wall });
            self.state.indexes.outdated.insert(payload.id);
        }
        payload.spec.labels.clone_from(labels);
        let latest = payload.latest();
        self.touch(&mut payload.meta);
        self.put_payload(payload);
        Ok(Some(latest))
    }

    /// Updates the services that use this secret or config to its latest version, except for files with
    /// `OnUpdate::Keep`.
    fn follow(&mut self, id: PayloadId, spared: &[ListedService]) -> Result<(), Refusal> {
        let latest = self.payload(id)?.latest();
        let lags = |file: &FileRef| file.id == id && file.version != latest && file.on_update != OnUpdate::Keep;
        let is_behind = |service: &&Arc<Service>| {
            // A new version would run a one-off job again.
            let is_spared = service.spec.is_one_off() || spared.iter().any(|own| own.name == service.spec.name);
            !service.removing && !is_spared && service.spec.task.container.files.iter().any(lags)
        };
        let behind: Vec<(ServiceId, Arc<ServiceSpec>)> = self
            .state
            .services_with_payload(id)
            .filter(is_behind)
            .map(|service| (service.id, Arc::clone(&service.spec)))
            .collect();
        for (service, spec) in behind {
            let mut spec = spec.as_ref().clone();
            spec.task.container.files.iter_mut().filter(|file| lags(file)).for_each(|file| file.version = latest);
            self.change_service(service, &Arc::new(spec), None, None)?;
            self.keep_rotation(service, id, latest)?;
        }
        Ok(())
    }

    /// Lets a new version outlast the rollback of another update that is open. A config that needs new tasks does not,
    /// because it may be the reason why they fail.
    fn keep_rotation(&mut self, service: ServiceId, id: PayloadId, version: u64) -> Result<(), Refusal> {
        let mut service = self.service(service)?;
        let stays = |file: &&FileRef| {
            (file.id, file.version) == (id, version)
                && (file.kind == PayloadKind::Secret || file.on_update != OnUpdate::Restart)
        };
        if self.state.level() >= ROLLBACK_LEVEL
            && service.has_open_update()
            && let Some(file) = service.spec.task.container.files.iter().find(stays).cloned()
        {
            let is_previous = service.previous == revisions::last_good(&service);
            let good = revisions::amend_last_good(&mut service, &|spec| later_changes::copy_version(spec, &file));
            if is_previous {
                service.previous = good;
            }
            self.put_service(service);
        }
        Ok(())
    }

    pub(super) fn remove_payload(&mut self, id: PayloadId) -> Result<(), Refusal> {
        let payload = self.payload(id)?;
        let users = self.state.services_with_payload(id).filter(|service| !service.removing);
        let users: Vec<&str> = users.map(|service| service.spec.name.as_str()).collect();
        if !users.is_empty() {
            let (kind, name) = (payload.spec.kind, &payload.spec.name);
            let plural = if users.len() == 1 { "" } else { "s" };
            let more = users.len().saturating_sub(USERS_NAMED);
            let rest = if more > 0 { format!(", and {more} more") } else { String::new() };
            let named = users[..users.len() - more].join(", ");
            return Err(Refusal::Conflict(format!(
                "{kind} \"{name}\" is in use{USED_BY}{plural}: {named}{rest}\n       \
                 take it off first: rswarm service update --{kind}-rm {name} {}",
                users[0],
            )));
        }
        if payload.spec.kind == PayloadKind::Secret {
            self.check_edge_secret(&payload.spec.name)?;
            self.check_target_secret(&payload.spec.name)?;
        }
        self.changed.payloads.insert(id);
        self.state.remove_payload(id);
        Ok(())
    }

    /// Creates or updates the secrets and configs of a stack, before its services change. Services do not use the new
    /// versions yet.
    ///
    /// Returns the outcomes, and the ids with new content for [`Self::follow_all`].
    pub(super) fn deploy_payloads(
        &mut self,
        payloads: &[NewPayload],
    ) -> Result<(Vec<StackOutcome>, Vec<PayloadId>), Refusal> {
        let (mut outcomes, mut updated) = (Vec::new(), Vec::new());
        for new in payloads {
            let (kind, name) = (new.spec.kind, new.spec.name.clone());
            let known = self.state.indexes.payload_names.get(&(kind, name.clone())).copied();
            let Some(id) = known else {
                self.create_payload(new)?;
                outcomes.push(StackOutcome::Payload { kind, name, id: new.id, fate: Fate::Created });
                continue;
            };
            let payload = self.payload(id)?;
            let before = payload.latest();
            let after = self.change_payload(payload, &new.spec.labels, Some(&new.content), true)?;
            if after.is_some_and(|latest| latest != before) {
                outcomes.push(StackOutcome::Payload { kind, name, id, fate: Fate::Updated });
                updated.push(id);
            }
        }
        Ok((outcomes, updated))
    }

    /// Gives a service that restarts the edited files of its project. Other services get them with their own restart.
    pub(super) fn take_edited_files(&mut self, id: ServiceId, edited: &[NewPayload]) -> Result<(), Refusal> {
        let service = self.service(id)?;
        let mut spec = Arc::clone(&service.spec);
        for (at, file) in service.spec.task.container.files.iter().enumerate() {
            let Some(new) = edited.iter().find(|new| self.state.follows_edits(&service.spec, file, new)) else {
                continue;
            };
            let payload = self.payload(file.id)?;
            let labels = payload.spec.labels.clone();
            let is_own = labels.get(STACK_LABEL).map(String::as_str) == service.spec.stack();
            if is_own && service.takes_edited_files() && self.state.mounts_copy(id, file) {
                self.change_payload(payload, &labels, Some(&new.content), true)?;
                Arc::make_mut(&mut spec).task.container.files[at].version = self.payload(file.id)?.latest();
            }
        }
        if spec != service.spec {
            self.change_service(id, &spec, None, None)?;
        }
        Ok(())
    }

    /// Updates services that still use an old version after a stack deploy, such as services outside the stack.
    /// The `spared` services get the new version with their own next deploy.
    pub(super) fn follow_all(&mut self, updated: &[PayloadId], spared: &[ListedService]) -> Result<(), Refusal> {
        updated.iter().try_for_each(|id| self.follow(*id, spared))
    }

    /// Fills in the id, name and version of the secret or config behind each file of a service.
    pub(super) fn found_files(&self, files: &[FileRef]) -> Result<Vec<FileRef>, Refusal> {
        let found = |file: &FileRef| {
            let payload = match file.id {
                PayloadId(0) => self.state.find_payload(file.kind, &file.source)?,
                id => self
                    .state
                    .payload(id)
                    .filter(|payload| payload.spec.kind == file.kind)
                    .ok_or_else(|| Refusal::not_found(&file.kind.to_string(), &file.source))?,
            };
            let version = if file.version == 0 { payload.latest() } else { file.version };
            let Some(Version { content, .. }) = payload.version(version) else {
                return Err(Refusal::Conflict(format!(
                    "{} \"{}\" has no version {version} any more; the latest is {}",
                    file.kind,
                    payload.spec.name,
                    payload.latest(),
                )));
            };
            if let Some(Err(why)) = file.env.as_ref().map(|env| env.text(&content.bytes)) {
                let why = format!("cannot be a variable, because {why}; change its content, or use it only as a file");
                return Err(Refusal::invalid(format!("secret {}", payload.spec.name), why));
            }
            Ok(FileRef { id: payload.id, source: payload.spec.name.clone(), version, ..file.clone() })
        };
        files.iter().map(found).collect()
    }

    /// Removes versions that nothing uses any more. The latest version always stays.
    pub(super) fn drop_unused_versions(&mut self) {
        for id in std::mem::take(&mut self.state.indexes.outdated) {
            let Some(payload) = self.state.payload(id).cloned() else { continue };
            let used = payload.versions.iter().filter(|version| self.is_used(&payload, version)).count();
            let mut of_history = self.only_in_history(&payload);
            of_history.truncate(PAYLOAD_VERSIONS_KEPT.saturating_sub(used));
            let is_kept = |version: &Version| self.is_used(&payload, version) || of_history.contains(&version.number);
            if !payload.versions.iter().all(is_kept) {
                let kept = payload.versions.iter().filter(|version| is_kept(version)).cloned().collect();
                self.put_payload(Payload { versions: kept, ..payload.as_ref().clone() });
            }
        }
    }

    fn is_used(&self, payload: &Payload, version: &Version) -> bool {
        version.number == payload.latest()
            || self.state.indexes.payload_users.contains_key(&(payload.id, version.number))
    }

    /// Returns the numbers of the versions that only the rollback of a stack needs, newest first.
    fn only_in_history(&self, payload: &Payload) -> Vec<u64> {
        let unused = payload.versions.iter().rev().filter(|version| !self.is_used(payload, version));
        unused.map(|version| version.number).filter(|number| self.state.is_in_history(payload.id, *number)).collect()
    }

    fn payload(&self, id: PayloadId) -> Result<Payload, Refusal> {
        let payload = self.state.payload(id).ok_or_else(|| Refusal::not_found("secret or config", id))?;
        Ok(payload.as_ref().clone())
    }
}
