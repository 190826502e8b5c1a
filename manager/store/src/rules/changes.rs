//! Rules for the objects that a deployer changes. Unlike those of the review, they never lock a stack: an admin may
//! run a stack's tasks on managers, choose any image, and share the stack's objects with other services.

use std::collections::BTreeSet;

use rswarm_types::access::allowance::{Allowed, repository};
use rswarm_types::access::confine::{Reference, Review, has_prefix, is_limited_to};
use rswarm_types::edge::domain;
use rswarm_types::edge::rule::Rule;
use rswarm_types::level::stored::{GENERATED_LEVEL, TEAMS_LEVEL};
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::service::{RegistryAuth, Revision, Service};
use rswarm_types::spec::{Role, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::volume::{BackupSettings, Hook, VolumePolicy, VolumeSettings};

use super::generated::{predecessor, without_kept};
use super::owners::{services_of, services_outside, stack_of_service};
use super::review::{Findings, allowed, rolls_back};
use crate::makes_same_tasks;
use crate::state::State;

/// Returns whether a service of the stack uses exactly this image, or can roll back to it.
pub fn has_image(state: &State, stack: &str, image: &str) -> bool {
    let is_it = |spec: &ServiceSpec| spec.task.container.images().any(|own| own == image);
    let mut deployed = state.deploys_of(stack).into_iter().flat_map(|deploy| deploy.specs());
    services_of(state, stack).into_iter().flat_map(specs).any(is_it)
        || deployed.any(|spec| has_prefix(&spec.name, stack) && is_it(spec))
}

/// Returns whether the stack may use the nodes' copies of an image with this name, without a registry.
pub fn allows_copies(state: &State, stack: &str, image: &str) -> bool {
    allowed(state, stack).iter().any(|allowed| allowed.covers_image(image))
}

/// Returns whether the tasks of a stack's deployers must stay on workers.
#[must_use]
pub fn needs_workers(state: &State, stack: &str) -> bool {
    state.nodes().any(|node| node.membership.role == Role::Worker)
        && !allowed(state, stack).contains(&Allowed::Managers)
}

/// Returns whether a service's constraints allow a manager, but no worker.
#[must_use]
pub fn fits_only_managers(state: &State, spec: &ServiceSpec) -> bool {
    let fits = |role: Role| state.nodes().any(|node| node.membership.role == role && spec.allows(node));
    !fits(Role::Worker) && fits(Role::Manager)
}

/// Returns whether a service runs on a manager, which it would have to leave after a deployer's change.
#[must_use]
pub fn runs_on_manager(state: &State, service: &Service) -> bool {
    let running = state.tasks_of_service(service.id).filter(|task| task.is_live() && task.is_active());
    let mut nodes = running.filter_map(|task| state.node(task.node?));
    !service.spec.mode.is_job() && nodes.any(|node| node.membership.role == Role::Manager)
}

impl Findings<'_> {
    /// Checks a created or updated service. `auth` is the registry login that the command brings.
    pub fn changed_service(&mut self, before: &State, service: &Service, auth: Option<&RegistryAuth>) {
        self.container_name(before, service);
        let (state, stack, spec) = (self.state, self.stack, &*service.spec);
        let (object, login_of) = (format!("service {}", spec.name), kept_login(before, service, auth));
        self.review(&object, |review| {
            review.service(&without_kept(state, spec, predecessor(before, stack, spec).map(|old| &*old.spec)));
            check_login(review, login_of.as_deref(), spec);
            check_claims(before, review);
            for image in spec.task.container.images() {
                if !image.contains('@') && !has_image(before, stack, image) && !allows_copies(state, stack, image) {
                    review.need(format!("image {image:?} without a digest"), &Allowed::Image(repository(image)));
                }
            }
            let has_role = [Role::Worker, Role::Manager].map(|role| is_limited_to(&spec.task.placement, role));
            if needs_workers(state, stack) && !has_role.contains(&true) {
                review.need("tasks without the constraint node.role==worker".into(), &Allowed::Managers);
            }
        });
        self.revisions(service, login_of.as_deref());
    }

    /// Refuses a new name that another stack's container could have, because admins enter containers by their names.
    fn container_name(&mut self, before: &State, service: &Service) {
        let name_of = |spec: &ServiceSpec| spec.is_compose().then(|| spec.container_name(Slot::Number(1)));
        let old = before.service(service.id).and_then(|old| name_of(&old.spec));
        let Some(name) = name_of(&service.spec).filter(|name| old.as_ref() != Some(name)) else { return };
        let is_claimed = |other: &str| name.strip_prefix(other).is_some_and(|rest| rest.starts_with(['-', '_']));
        if self.state.stacks().any(|other| other.name.len() > self.stack.len() && is_claimed(&other.name)) {
            let problem = format!("its container's name {name} belongs to another stack");
            self.refuse(&format!("service {}", service.spec.name), &problem, "choose another name");
        }
    }

    /// Checks the services that get a new version of a secret or config, except those in `listed`. Their updates can
    /// fail like any other.
    pub fn followers(&mut self, before: &State, listed: &BTreeSet<&str>) {
        for service in services_of(self.state, self.stack) {
            let has_changed = before.service(service.id).is_some_and(|old| old.spec != service.spec);
            if has_changed && !listed.contains(service.spec.name.as_str()) {
                self.revisions(service, kept_login(before, service, None).as_deref());
            }
        }
    }

    /// Checks the revisions to which a failed update returns. The managers' own rollback has no author, and a deployer
    /// can make an update fail.
    fn revisions(&mut self, service: &Service, login_of: Option<&str>) {
        let (state, spec) = (self.state, &service.spec);
        let updates_itself = self.state.level() >= rswarm_types::level::stored::SOURCES_LEVEL && spec.updates_itself();
        if !rolls_back(spec) && spec.canary.is_none() && !updates_itself {
            return;
        }
        let cause = if rolls_back(spec) {
            "failure_action rollback"
        } else if updates_itself {
            "a failed automatic update"
        } else {
            "a failed canary"
        };
        // No failure leads back beyond the last other version that has worked. An automatic update can make the spec
        // equal to that version without a review, and its failure then leads further back.
        let is_spec_final = state.level() >= GENERATED_LEVEL && !updates_itself;
        let has_worked = |revision: &Revision| revision.was_up && !makes_same_tasks(&revision.spec, spec);
        let oldest = service.revisions.iter().rposition(has_worked).filter(|_| is_spec_final);
        for revision in &service.revisions[oldest.unwrap_or(0)..] {
            let object = format!("service {}, which {cause} can return to revision {}", spec.name, revision.number);
            self.review(&object, |review| {
                review.service(&without_kept(state, &revision.spec, Some(spec)));
                check_login(review, login_of, &revision.spec);
            });
        }
    }

    /// Checks a created, updated or removed secret or config.
    pub fn changed_payload(&mut self, payload: &Payload) {
        let (kind, name) = (payload.spec.kind, &payload.spec.name);
        let is_secret = kind == PayloadKind::Secret;
        let uses = |service: &&Service| {
            let names_it = |domain: &domain::Domain| domain.secrets().any(|secret| secret == name);
            service.spec.task.container.files.iter().any(|file| file.id == payload.id)
                || is_secret && domain::of_labels(&service.spec.labels).iter().any(names_it)
        };
        let is_shared =
            services_outside(self.state, self.stack).iter().any(uses) || is_secret && is_of_settings(self.state, name);
        self.review(&format!("{kind} {name}"), |review| {
            review.owned(name, &payload.spec.labels);
            if is_shared {
                review.refuse("it is in use outside the stack".into(), "ask an admin to change it");
            }
        });
    }

    /// Refuses each change to the backups that an admin has set up for the whole stack on `target`, except keeping more
    /// of them. A new volume counts too, because its settings may come to apply to an older group.
    pub fn changed_backups(&mut self, before: &State, target: &str) {
        let (state, mut problems) = (self.state, BTreeSet::new());
        let mut compare = |name: &str, settings: [Option<BackupSettings>; 2]| {
            let [old, new] = settings.map(|own| own.unwrap_or_else(|| BackupSettings::new(target.to_owned())));
            if old.keep.counts().into_iter().zip(new.keep.counts()).any(|(old, new)| new < old) {
                problems.insert((name.to_owned(), "it would keep fewer backups"));
            } else if old != (BackupSettings { keep: old.keep, ..new }) {
                problems.insert((name.to_owned(), "its backups would get other settings"));
            }
        };
        for policy in before.volume_policies().chain(state.volume_policies()) {
            let own = |state: &State| state.volume_policy(&policy.name).and_then(|it| it.settings.backup.clone());
            compare(&policy.name, [before, state].map(own));
        }
        // Even the default settings of one volume can replace those of another volume in its group.
        for group in before.volume_groups() {
            let settings = [before, state].map(|state| state.volume_settings(group).backup);
            if settings.iter().all(Option::is_some) {
                compare(&group.name, settings);
            }
        }
        for (name, problem) in problems {
            self.refuse(&format!("volume {name}"), problem, "let an admin deploy that change");
        }
    }

    /// Checks the volumes of a stack that is being removed with them. An admin's deploy may have created any volume.
    pub fn deleted_volumes(&mut self) {
        let (state, stack) = (self.state, self.stack);
        let is_allowed = |name: &String| {
            state.allowed_for(stack).any(|own| matches!(own, Allowed::Volume { name: allowed, .. } if allowed == name))
        };
        let removal = state.stack(stack).and_then(|own| own.removal.as_ref());
        for name in
            removal.into_iter().flat_map(|own| &own.volumes).filter(|it| !has_prefix(it, stack) && !is_allowed(it))
        {
            self.refuse(&format!("volume {name}"), "its name lacks the stack's prefix", "ask an admin to remove it");
        }
    }

    /// Checks the settings of volumes in a deploy.
    pub fn changed_policies(&mut self, before: &State, policies: &[VolumePolicy]) {
        let (state, stack) = (self.state, self.stack);
        let is_own = |name: &str| {
            let names_it = |allowed: &Allowed| matches!(allowed, Allowed::Volume { name: own, .. } if own == name);
            has_prefix(name, stack) || allowed(state, stack).iter().any(names_it)
        };
        for VolumePolicy { name, stack: _, settings } in policies {
            let VolumeSettings { drain: _, max_pause: _, backup, standby: _, failover: _, writers: _ } = settings;
            self.review(&format!("volume {name}"), |review| {
                if state.level() >= TEAMS_LEVEL && !has_prefix(name, stack) {
                    review.refuse("settings for a volume outside the stack".into(), "ask an admin to change them");
                } else if !is_own(name) {
                    review.need("settings for a volume outside the stack".into(), &plain_volume(name));
                } else if has_prefix(name, stack) {
                    review.references.push(Reference::Volume(name.clone()));
                    check_claims(before, review);
                }
                let Some(backup) = backup else { return };
                let BackupSettings { target: _, schedule: _, keep: _, consistency: _, paths: _, before, after } =
                    backup;
                // Without a name, a hook runs in any service that mounts the volume, now or later.
                for Hook { service, command: _, timeout: _ } in before.iter().chain(after) {
                    let found = state.indexes.service_names.get(service).and_then(|id| state.service(*id));
                    if found.and_then(|found| stack_of_service(found)) != Some(stack) {
                        review.refuse("a backup hook without a service of the stack".into(), "set the hook's service");
                    }
                }
            });
        }
        // The settings of one volume apply to its whole group.
        for group in state.volume_groups().filter(|group| !group.volumes.iter().all(|name| is_own(name))) {
            if before.volume_settings(group) != state.volume_settings(group) {
                let problem = "new settings would also apply to a volume outside the stack";
                self.refuse(&format!("volume {}", group.name), problem, "ask an admin to change them");
            }
        }
    }
}

/// Returns the registry of a service's stored login, unless the command brings a login of its own.
fn kept_login(before: &State, service: &Service, auth: Option<&RegistryAuth>) -> Option<String> {
    let is_kept = auth.is_none() && !service.registry_auth.0.is_empty();
    before.service(service.id).filter(|_| is_kept).map(|old| old.spec.registry())
}

/// A login names no registry, so nodes would send an admin's password to the deployer's own one.
fn check_login(review: &mut Review<'_>, login_of: Option<&str>, spec: &ServiceSpec) {
    if login_of.is_some_and(|known| known != spec.registry()) {
        let advice = "log in to the new registry and add --with-registry-auth, or remove the service first";
        review.refuse("the stored login for an image of another registry".into(), advice);
    }
}

/// Refuses volumes and host names that are new to the stack, and that a service outside it already has. An allowance
/// for exactly that name permits them.
fn check_claims(before: &State, review: &mut Review<'_>) {
    let is_claim = |reference: &&Reference| matches!(reference, Reference::Volume(_) | Reference::Host(_));
    let mut new: Vec<Reference> = review.references.iter().filter(is_claim).cloned().collect();
    if new.is_empty() {
        return;
    }
    let own = claims(review.stack, &services_of(before, review.stack));
    new.retain(|claim| !own.contains(claim));
    if new.is_empty() {
        return;
    }
    let taken = claims(review.stack, &services_outside(before, review.stack));
    for claim in &new {
        let is_taken = taken.iter().any(|other| match (claim, other) {
            (Reference::Volume(name), Reference::Volume(other)) => may_be_same(name, other),
            (Reference::Host(name), Reference::Host(other)) => domain::covers(other, name),
            _ => false,
        });
        match claim {
            Reference::Volume(name) if is_taken => {
                review.need(format!("volume {name:?}, which a service outside the stack uses"), &plain_volume(name));
            }
            Reference::Volume(name) if is_of_other_stack(before, review.stack, name) => {
                review.need(format!("volume {name:?}, which another stack has created"), &plain_volume(name));
            }
            // Without any allowance, the review has refused the name already.
            Reference::Host(name) if is_taken && review.allows_domain(name) => {
                let field = format!("domain {name:?}, which a service outside the stack serves");
                review.need(field, &Allowed::Domain(name.clone()));
            }
            _ => {}
        }
    }
}

/// Returns whether a node has a volume of this name with the label of another stack.
fn is_of_other_stack(state: &State, stack: &str, name: &str) -> bool {
    state.volume_locations().any(|one| !one.stack.is_empty() && one.stack != stack && may_be_same(name, &one.volume))
}

/// Returns the named volumes and the host names of services, among their other references.
fn claims(stack: &str, services: &[&Service]) -> Vec<Reference> {
    let mut review = Review::new(stack, &[]);
    for service in services {
        review.service(&service.spec);
        let volumes = service.spec.named_volumes().map(|mount| Reference::Volume(mount.source.clone()));
        review.references.extend(volumes);
    }
    review.references
}

/// Returns whether two names of volumes can be equal once their templates are expanded.
fn may_be_same(a: &str, b: &str) -> bool {
    let can_become = |template: &str, name: &str| {
        template.split_once("{{").is_some_and(|(start, _)| !start.is_empty() && name.starts_with(start))
    };
    a == b || can_become(a, b) || can_become(b, a)
}

fn plain_volume(name: &str) -> Allowed {
    Allowed::Volume { name: name.to_owned(), driver: String::new(), options: Default::default() }
}

fn specs(service: &Service) -> impl Iterator<Item = &ServiceSpec> {
    let earlier = service.revisions.iter().map(|revision| &revision.spec).chain(&service.previous);
    earlier.chain([&service.spec]).map(|spec| &**spec)
}

/// Returns whether a setting of the cluster names a secret.
fn is_of_settings(state: &State, name: &str) -> bool {
    let Some(cluster) = state.cluster() else { return false };
    let (edge, ui) = (&cluster.spec.edge, &cluster.spec.ui);
    let named = [&edge.acme.eab, &edge.acme.dns, &ui.oidc_secret, &ui.tls, &cluster.spec.notify.secret];
    named.iter().any(|secret| secret.as_str() == name)
        || edge.rules.values().any(|text| Rule::parse(text).is_ok_and(|rule| rule.auth == name))
        || state
            .follows()
            .flat_map(|own| own.replaced.iter().chain([&**own]))
            .any(|own| (own.spec.credentials == name || own.spec.webhook == name) && state.is_of_admin(own))
        || state.backup_targets().any(|target| target.credentials == name)
}
