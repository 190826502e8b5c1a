//! Decides which commands a token may run. A deployer must not become root or reach another stack.
//!
//! The rules judge the state after a command, in which names are resolved and rollbacks have chosen their spec. `apply`
//! runs them, so a change to them needs a new feature level.

mod changes;
mod generated;
mod owners;
mod review;
mod traefik;

use std::collections::BTreeSet;

use rswarm_types::access::Holder;
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::confine;
use rswarm_types::access::fields::joined;
use rswarm_types::access::{AccessChange, AccessRole, Rights, scope};
use rswarm_types::command::{Body, StackChange};
use rswarm_types::level::stored::TEAMS_LEVEL;
use rswarm_types::spec::{Role, STACK_LABEL, ServiceSpec};
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, PayloadId, Refusal, ServiceId, TimestampMs, TokenId, validate};

use crate::admin_lists::Places;
use crate::state::State;
pub use changes::{allows_copies, fits_only_managers, has_image, needs_workers, runs_on_manager};
pub use generated::keep_capabilities;
pub use owners::{stack_of_network, stack_of_payload, stack_of_service, stack_of_volume};
use review::{Findings, allowed, payload_allowance};
pub use review::{allows_network, locked, missing_allowances, overlaps};
pub use traefik::prefix_traefik_names;

/// Constraint that keeps a deployer's tasks off the managers.
pub const WORKERS_ONLY: &str = "node.role==worker";
/// Maximum number of reasons in one refusal.
const REASONS_MAX: usize = 20;

/// Checks that a token may run a command. `after` is `before` with the command's changes.
///
/// # Errors
/// Returns `Denied`, with each refused setting and the command that allows it.
pub fn check(before: &State, after: &State, token: TokenId, wall: TimestampMs, body: &Body) -> Result<(), Refusal> {
    let known = before.token(token);
    let is_session = known.is_some_and(|token| token.is_session());
    let needs_no_role = match body {
        Body::Note(_) => true,
        Body::Access(change) => match **change {
            AccessChange::SignIn { .. } => true,
            AccessChange::SetPassword { ref name, .. } if before.level() >= TEAMS_LEVEL => {
                known.is_some_and(|token| token.holder == Holder::User(name.clone()))
            }
            AccessChange::RemoveToken { id } => id == token && is_session,
            _ => false,
        },
        _ => false,
    };
    if needs_no_role {
        return Ok(());
    }
    match known.and_then(|token| before.rights_of(token, wall)) {
        Some(rights) if rights.is_admin() => Ok(()),
        Some(rights) => Deployer { before, after, rights: &rights }.command(body),
        None => Err(Refusal::Denied("the token has expired or was revoked".into())),
    }
}

/// Checks that a stack's deployers may run commands in a task's container, or copy its files.
///
/// # Errors
/// Returns `Denied` if the stack is locked, or if the task has ended and had more than the stack is allowed.
pub fn check_enter(state: &State, task: &Task) -> Result<(), Refusal> {
    let stack = of_service(state, task.service).ok_or_else(outside_stacks)?;
    check_unlocked(state, stack)?;
    let mut findings = Findings::new(state, stack);
    findings.review(&format!("task {}", task.name()), |review| {
        review.task(&generated::without_own(state, &task.spec).task)
    });
    denied(&format!("only admins can enter this task of stack \"{stack}\""), findings.lines)
}

/// Adapts a deployer's spec to the rules, where the deployer has not asked for the opposite. A second call changes
/// nothing.
pub fn prepare(state: &State, stack: &str, spec: &mut ServiceSpec) {
    // Docker's API shows this text in place of the real settings, and an admin's client sends what it was shown back
    // with each update. The text could thus add a bind mount to an admin's `docker service scale`.
    spec.as_given.clear();
    generated::drop_new_aliases(state, stack, spec, false, &|_| true);
    let known = generated::predecessor(state, stack, spec).and_then(|old| old.spec.compose.as_ref());
    // An admin's `exec NAME` must not lead into a container whose deployer has chosen another stack's name.
    if let Some(own) = &mut spec.compose
        && known.is_none_or(|known| known.container_name != own.container_name)
        && !own.container_name.strip_prefix(stack).is_some_and(|rest| rest.starts_with(['_', '-']))
    {
        own.container_name.clear();
    }
    let placement = &mut spec.task.placement;
    let has_role = [Role::Worker, Role::Manager].into_iter().any(|role| confine::is_limited_to(placement, role));
    if needs_workers(state, stack) && !has_role {
        placement.constraints.push(WORKERS_ONLY.to_owned());
    }
    prefix_traefik_names(state, stack, &mut [spec]);
}

/// Adapts the specs from an admin's file, so that a file which deployers may deploy does not lock their stack.
pub fn prepare_for_admin(state: &State, stack: &str, specs: &mut [&mut ServiceSpec]) {
    let allowed = allowed(state, stack);
    for spec in specs.iter_mut() {
        generated::drop_new_aliases(state, stack, spec, true, &|name| allowed.contains(&Allowed::Network(name.into())));
    }
    if allowed.iter().any(|allowed| matches!(allowed, Allowed::Domain(_)))
        && !traefik::shares_names(state, stack, specs)
    {
        prefix_traefik_names(state, stack, specs);
    }
}

/// Keeps the constraint that [`prepare`] has added, if an admin's file has the same constraints as the deployer's,
/// unless it leaves the service without a node.
pub fn keep_on_workers(state: &State, stack: &str, spec: &mut ServiceSpec) {
    let Ok(known) = state.find_service(&spec.name) else { return };
    if fits_only_managers(state, spec) {
        return;
    }
    let (old, new) = (&known.spec.task.placement.constraints, &mut spec.task.placement.constraints);
    if old.split_last().is_some_and(|(last, rest)| last == WORKERS_ONLY && rest == &new[..])
        && needs_workers(state, stack)
    {
        new.clone_from(old);
    }
}

/// A command of a caller who is not an admin.
struct Deployer<'a> {
    before: &'a State,
    after: &'a State,
    rights: &'a Rights,
}

impl Deployer<'_> {
    fn command(&self, body: &Body) -> Result<(), Refusal> {
        let (before, after) = (self.before, self.after);
        match body {
            Body::CreateService { id, spec: _, auth } => self.change(of_service(after, *id), &|findings| {
                after
                    .service(*id)
                    .into_iter()
                    .for_each(|service| findings.changed_service(before, service, Some(auth)));
            }),
            Body::UpdateService { id, version: _, spec: _, auth, rollback: _, revision: _, accept_data: _ } => self
                .change(of_service(before, *id), &|findings| {
                    if let Some(service) = after.service(*id) {
                        findings.changed_service(before, service, auth.as_ref());
                    }
                }),
            Body::PromoteService { id, spec_version: _ } | Body::RemoveService { id } => {
                self.change(of_service(before, *id), &|_| {})
            }
            Body::CreateNetwork { id, spec } => self.change(of_network(after, *id), &|findings| {
                findings.review(&format!("network {}", spec.name), |review| review.network(spec));
            }),
            Body::RemoveNetwork { id } => self.change(of_network(before, *id), &|_| {}),
            Body::CreatePayload(new) => self.change(of_payload(after, new.id), &|findings| {
                after.payload(new.id).into_iter().for_each(|payload| findings.changed_payload(payload));
            }),
            Body::UpdatePayload { id, version: _, labels: _, content: _, is_deploy: _ }
            | Body::RemovePayload { id } => self.change(of_payload(before, *id), &|findings| {
                let payload = after.payload(*id).or(before.payload(*id));
                payload.into_iter().for_each(|payload| findings.changed_payload(payload));
                findings.followers(before, &BTreeSet::new());
            }),
            Body::DeployStack(change) => self
                .change(Some(&change.name), &|findings| self.deploy(findings, change))
                .and_then(|()| check_data_from(before, change)),
            Body::Follow(change)
                if change.verb == rswarm_types::follow::FollowVerb::Sync
                    && before.follow(&change.stack).is_some_and(|own| {
                        // A sync ends a dry run, and uses the record that returns.
                        before.is_of_admin(own.replaced.first().filter(|_| own.is_dry_run()).unwrap_or(own))
                    }) =>
            {
                Err(Refusal::Denied("only admins can sync a stack that is deployed with an admin's rights".into()))
            }
            Body::Follow(change) => self.change(Some(&change.stack), &|_| {}),
            Body::RemoveStack { name } => self.change(Some(name), &|findings| self.removals(findings)),
            Body::EditStack(edit) if edit.verb == rswarm_types::stack::StackVerb::RemoveWithVolumes => {
                self.change(Some(&edit.stack), &|findings| {
                    self.removals(findings);
                    findings.deleted_volumes();
                })
            }
            Body::RollBackStack(rollback) => self.change(Some(&rollback.name), &|findings| self.rollback(findings)),
            Body::EditStack(edit) if edit.verb.switches_services() => self.change(Some(&edit.stack), &|findings| {
                for name in edit.names.iter().filter(|name| {
                    before.service_named(name).is_none_or(|own| stack_of_service(own) != Some(&edit.stack))
                }) {
                    findings.refuse(&format!("service {name}"), "its name lacks the stack's prefix", "ask an admin");
                }
                if !edit.files.is_empty() {
                    let sent =
                        edit.files.iter().filter_map(|new| after.find_payload(new.spec.kind, &new.spec.name).ok());
                    sent.for_each(|payload| findings.changed_payload(payload));
                    findings.followers(before, &BTreeSet::new());
                }
            }),
            Body::Note(_) => Ok(()),
            Body::Access(change) if self.creates_first_key(change) => Ok(()),
            Body::Init { .. }
            | Body::Tick
            | Body::UpdateCluster { .. }
            | Body::RaiseLevel { .. }
            | Body::RotateTokens { .. }
            | Body::ChangeRoot { .. }
            | Body::AdoptRoot { .. }
            | Body::EditStack(_)
            | Body::EndDeploy { .. }
            | Body::SetGossipKeys { .. }
            | Body::SetAlerts(_)
            | Body::Admit { .. }
            | Body::UpdateNode { .. }
            | Body::RemoveNode { .. }
            | Body::OpenSession { .. }
            | Body::DescribeNode { .. }
            | Body::SetEdgeVersion { .. }
            | Body::SetSite(_)
            | Body::ReportFollow(_)
            | Body::ReportImage(_)
            | Body::RecordPull(_)
            | Body::ForgetImages { .. }
            | Body::MoveIngress(_)
            | Body::Address(_)
            | Body::SetNodeState { .. }
            | Body::SetMembership { .. }
            | Body::Reconcile(_)
            | Body::SetPlace(_)
            | Body::Edge(_)
            | Body::Volume(_)
            | Body::Access(_)
            | Body::Batch(_)
            | Body::Report { .. } => Err(Refusal::Denied("this change needs the role admin".into())),
        }
    }

    /// Returns whether a deployer asks for the first key of its stack, or of a pattern that an admin has set up.
    fn creates_first_key(&self, change: &AccessChange) -> bool {
        let AccessChange::Keys { stack, add: Some(_), remove } = change else { return false };
        let is_first = self.before.allowance(stack).map_or(!scope::is_pattern(stack), |own| own.keys.is_empty());
        is_first && remove.is_empty() && self.rights.role_within(stack) >= Some(AccessRole::Deployer)
    }

    /// Checks the caller's role and the lock of a stack, and then what `look` finds in the new state.
    fn change(&self, stack: Option<&str>, look: &dyn Fn(&mut Findings<'_>)) -> Result<(), Refusal> {
        let stack = stack.filter(|stack| validate::stack_name(stack).is_none()).ok_or_else(outside_stacks)?;
        if !self.rights.has(AccessRole::Deployer, Some(stack)) {
            return Err(Refusal::Denied(format!("this change needs the role deployer:{stack}")));
        }
        check_unlocked(self.before, stack)?;
        let mut findings = Findings::new(self.after, stack);
        look(&mut findings);
        if let Some(lists) = self.before.stack(stack).map(|own| &own.admin_lists).filter(|lists| !lists.is_empty()) {
            for (place, list) in Places::of(self.before, stack).widened(&Places::of(self.after, stack), lists) {
                let problem = format!("an admin has limited it to {}", joined(list));
                findings.refuse(&place, &problem, "keep that list, or ask an admin to widen it");
            }
        }
        denied(&format!("deployers of stack \"{stack}\" may not use these settings"), findings.lines)
    }

    fn deploy(&self, findings: &mut Findings<'_>, change: &StackChange) {
        let (before, after) = (self.before, self.after);
        let is_set =
            |name: &String| !before.indexes.network_names.contains_key(name) || change.replaced_networks.contains(name);
        for network in change.networks.iter().filter(|new| is_set(&new.spec.name)) {
            findings.review(&format!("network {}", network.spec.name), |review| review.network(&network.spec));
        }
        for new in &change.payloads {
            let (kind, name) = (new.spec.kind, &new.spec.name);
            let Some(payload) =
                after.indexes.payload_names.get(&(kind, name.clone())).and_then(|id| after.payload(*id))
            else {
                continue;
            };
            // A deploy replaces the labels, so only the earlier state shows the owner.
            let old = before.payload(payload.id);
            let is_foreign = old.is_some_and(|old| stack_of_payload(old) != Some(change.name.as_str()));
            let is_same = old.is_some_and(|old| {
                (&old.spec, old.latest(), &old.replaced_deploy)
                    == (&payload.spec, payload.latest(), &payload.replaced_deploy)
            });
            // Without the allowance, an unchanged secret is refused too. Otherwise, a deploy would confirm a guess.
            if is_foreign && !(is_same && allowed(before, &change.name).contains(&payload_allowance(kind, name))) {
                findings.refuse(&format!("{kind} {name}"), "it exists outside the stack", "declare it as external");
            } else if !is_same {
                findings.changed_payload(payload);
            }
        }
        let mut listed = BTreeSet::new();
        for wanted in &change.services {
            // The first spec would become the previous one without a review, and an admin's rollback would run it.
            if !listed.insert(wanted.spec.name.as_str()) {
                findings.refuse(&format!("service {}", wanted.spec.name), "the deploy has it twice", "remove one");
            }
            let service = after.indexes.service_names.get(&wanted.spec.name).and_then(|id| after.service(*id));
            let auth = Some(&wanted.auth).filter(|auth| !auth.0.is_empty());
            service.into_iter().for_each(|service| findings.changed_service(before, service, auth));
        }
        findings.followers(before, &listed);
        // The leader's rollback selects by the label alone, and the deployer chooses its moment.
        for service in after.services().filter(|service| change.rolls_back_on_failure && !service.removing) {
            if service.spec.labels.get(STACK_LABEL) == Some(&change.name) && stack_of_service(service).is_none() {
                let problem = "it has the stack's label without its prefix, and a rollback would also restore it";
                findings.refuse(&format!("service {}", service.spec.name), problem, "leave out --rollback-on-failure");
            }
        }
        let [old, new] = [before, after].map(|state| state.stack(&change.name).cloned().unwrap_or_default());
        let object = format!("stack {}", change.name);
        let gets_default = before.stack(&change.name).is_none()
            && before.backup_target(&new.backup).is_some_and(|target| target.is_default);
        // A new stack has no backups that its deployer could end.
        let is_target = |target: &str| !["", rswarm_types::stack::NO_BACKUP].contains(&target);
        let has_backups = !old.backup.is_empty() || old.mount_backups.iter().any(|own| is_target(&own.target));
        let chosen = |stack: &rswarm_types::stack::StackRecord| {
            let counts = |target: &str| is_target(target) || has_backups && !target.is_empty();
            Vec::from_iter(stack.mount_backups.iter().filter(|own| counts(&own.target)).cloned())
        };
        if chosen(&old) != chosen(&new)
            || old.backup != new.backup && !gets_default
            || !old.backup.is_empty() && old.without_backup != new.without_backup
        {
            findings.refuse(&object, "the deploy changes its backups", "let an admin deploy that change");
        }
        if change.takeover.is_some() {
            findings.refuse(&object, "the deploy takes data over from Docker", "let an admin run the takeover");
        }
        if !old.backup.is_empty() {
            findings.changed_backups(before, &old.backup);
        }
        // The record also changes the stack's services that are not in this deploy.
        let is_moved = |folder: &rswarm_types::stack::ProjectFolder| {
            new.folders.iter().any(|now| now.path == folder.path && now.source != folder.source)
        };
        if old.folders.iter().any(is_moved) || old.uses_home && old.home != new.home {
            findings.refuse(&object, "the deploy moves its home or its folders", "let an admin deploy that change");
        }
        findings.changed_policies(before, &change.volumes);
        self.removals(findings);
    }

    /// Checks what a rollback of a stack has restored like a deploy, because an admin may have deployed it.
    fn rollback(&self, findings: &mut Findings<'_>) {
        let (before, after) = (self.before, self.after);
        for network in after.networks().filter(|new| before.network(new.id).is_none()) {
            findings.review(&format!("network {}", network.spec.name), |review| review.network(&network.spec));
        }
        for service in after.services() {
            if before.service(service.id).is_none_or(|old| old.spec != service.spec) {
                findings.changed_service(before, service, None);
            }
        }
        self.removals(findings);
    }

    /// Finds removed objects that have the stack's label but do not belong to it. `--prune` and `stack rm` select by
    /// the label alone.
    fn removals(&self, findings: &mut Findings<'_>) {
        let (before, after, stack) = (self.before, self.after, findings.stack);
        let services = before.services().filter(|old| !old.removing);
        let services = services.filter(|old| after.service(old.id).is_none_or(|new| new.removing));
        let networks = before.networks().filter(|old| !old.removing && old.spec.labels.contains_key(STACK_LABEL));
        let networks = networks.filter(|old| after.network(old.id).is_none_or(|new| new.removing));
        let removed = (services.map(|old| ("service", &old.spec.name, stack_of_service(old))))
            .chain(networks.map(|old| ("network", &old.spec.name, stack_of_network(old))));
        for (kind, name, _) in removed.filter(|(.., owner)| *owner != Some(stack)) {
            findings.refuse(
                &format!("{kind} {name}"),
                "its name lacks the stack's prefix",
                "ask an admin to remove it",
            );
        }
        for payload in before.payloads().filter(|old| after.payload(old.id).is_none()) {
            findings.changed_payload(payload);
        }
    }
}

fn of_service(state: &State, id: ServiceId) -> Option<&str> {
    stack_of_service(state.service(id)?)
}

fn of_network(state: &State, id: NetworkId) -> Option<&str> {
    stack_of_network(state.network(id)?)
}

fn of_payload(state: &State, id: PayloadId) -> Option<&str> {
    stack_of_payload(state.payload(id)?)
}

/// Checks that a stack's deployers may copy the data that a deploy asks for.
///
/// # Errors
/// Returns `Denied`, whether the other stack exists or not.
pub fn check_data_from(state: &State, change: &StackChange) -> Result<(), Refusal> {
    let (stack, wanted) = (&change.name, Allowed::DataFrom(change.data_from.clone()));
    if change.data_from.is_empty() || allowed(state, stack).contains(&wanted) {
        return Ok(());
    }
    Err(Refusal::Denied(format!(
        "deployers of stack \"{stack}\" may not copy the data of stack \"{}\"\n       \
         an admin can allow it with: rswarm stack allow {wanted} {stack}",
        change.data_from
    )))
}

/// Checks that deployers may change a stack.
///
/// # Errors
/// Returns `Denied` with the settings that lock it.
pub fn check_unlocked(state: &State, stack: &str) -> Result<(), Refusal> {
    denied(&format!("only admins can change or enter stack \"{stack}\""), locked(state, stack))
}

fn denied(summary: &str, mut reasons: Vec<String>) -> Result<(), Refusal> {
    if reasons.is_empty() {
        return Ok(());
    }
    if reasons.len() > REASONS_MAX {
        let more = format!("and {} more", reasons.len() - REASONS_MAX);
        reasons.truncate(REASONS_MAX);
        reasons.push(more);
    }
    Err(Refusal::Denied(format!("{summary}:\n       {}", reasons.join("\n       "))))
}

fn outside_stacks() -> Refusal {
    Refusal::Denied(format!(
        "objects outside stacks need the role admin\n       \
         a stack's objects have the label {STACK_LABEL}=STACK and a name that starts with STACK_"
    ))
}
