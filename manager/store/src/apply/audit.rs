//! Describes a command and its result for the audit log.
//!
//! The texts become part of the replicated state, so a change in them needs a new feature level.

use std::collections::BTreeSet;

use rswarm_types::access::audit::{AuditEntry, Author, FieldChange, Note, printable};
use rswarm_types::access::fields::{Fields, joined};
use rswarm_types::access::{AccessChange, Grant, Holder, SubjectKind, Token, changes};
use rswarm_types::command::{Answer, Body, Change, Command, Fate, StackOutcome};
use rswarm_types::edge::certificate::EdgeChange;
use rswarm_types::floating::AddressVerb;
use rswarm_types::follow::{FollowChange, FollowVerb};
use rswarm_types::payload::PayloadKind;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{STACK_LABEL, ServiceMode, ServiceSpec};
use rswarm_types::volume::{Step, VolumeChange};
use rswarm_types::{GroupId, NetworkId, NodeId, PayloadId, Refusal, ServiceId, TokenId};

use crate::rules;
use crate::state::State;

/// Returns the entry for a command. After a refusal, both states are the same.
pub(super) fn entry(
    before: &State,
    after: &State,
    command: &Command,
    author: &Author,
    result: &Result<Answer, Refusal>,
) -> Option<AuditEntry> {
    // Clients read the object again and repeat such a change by themselves.
    if matches!(result, Err(Refusal::Stale { .. })) {
        return None;
    }
    let outcomes = match result {
        Ok(Answer::Stack(outcomes)) => outcomes.as_slice(),
        _ => &[],
    };
    let mut entry = Compared { before, after }.command(&command.body, outcomes)?;
    let accepted = match &command.body {
        Body::DeployStack(change) => &change.accept_data[..],
        Body::RollBackStack(rollback) => &rollback.accept_data,
        Body::UpdateService { accept_data, .. } => accept_data,
        _ => &[],
    };
    entry.changes.splice(..0, accepted.iter().map(|path| field("Accepted data", "", path)));
    (entry.index, entry.at, entry.count, entry.author) = (after.index(), command.wall, 1, author.clone());
    let mut token = author.token.and_then(|id| before.token(id)).map(|token| &**token);
    if let Body::Access(change) = &command.body
        && let AccessChange::SignIn { session, .. } = &**change
        && result.is_ok()
    {
        entry.author = session.author(author.address.clone(), author.client.clone());
        token = Some(session);
    }
    if let Some(Holder::Oidc { subject, .. }) = token.map(|token| &token.holder) {
        entry.subject.clone_from(subject);
    }
    if let Err(refusal) = result {
        (entry.note.refusal, entry.is_change, entry.changes) = (refusal.to_string(), false, Vec::new());
    } else if after.level() >= rswarm_types::level::SAFE_DEFAULTS_LEVEL {
        entry.work = super::audit_work::begun_by(&command.body);
    }
    Some(entry)
}

#[derive(Clone, Copy)]
struct Compared<'a> {
    before: &'a State,
    after: &'a State,
}

impl<'a> Compared<'a> {
    fn command(self, body: &Body, outcomes: &[StackOutcome]) -> Option<AuditEntry> {
        let of_cluster = |action: &str, changes| changed(action, "", None, changes);
        Some(match body {
            Body::Note(note) => AuditEntry { note: note.as_ref().clone(), ..AuditEntry::default() },
            Body::Access(change) => self.access(change),
            Body::UpdateCluster { .. } => {
                let changes = self.changes("", &|state| state.cluster().map(|cluster| Fields::of_cluster(cluster)));
                of_cluster("cluster.update", changes)
            }
            Body::RotateTokens { worker, manager, .. } => {
                let tokens = [(*worker, "Join token of workers"), (*manager, "Join token of managers")];
                let rotated = tokens.into_iter().filter(|(is_rotated, _)| *is_rotated);
                of_cluster("cluster.rotate-tokens", rotated.map(|(_, name)| field(name, "", "")).collect())
            }
            Body::ChangeRoot { .. } => of_cluster("cluster.rotate-ca", Vec::new()),
            Body::UpdateNode { node, .. } => self.node("node.update", *node),
            Body::SetSite(change) => self.node("node.update", change.node),
            Body::RemoveNode { node, .. } => self.node("node.remove", *node),
            Body::CreateNetwork { id, spec } => self.network("network.create", *id, &spec.name),
            Body::MoveIngress(_) => self.network("network.update", self.after.ingress_network()?.id, "ingress"),
            Body::Address(change) => {
                let action = match change.verb {
                    AddressVerb::Create => "address.create",
                    AddressVerb::Move => "address.move",
                    AddressVerb::Remove => "address.remove",
                };
                let name = |node: Option<NodeId>| node.map(|id| self.before.node_name(id)).unwrap_or_default();
                let holder = change.to.map(|_| field("Node", &name(change.from), &name(change.to)));
                changed(action, &change.address.to_string(), None, Vec::from_iter(holder))
            }
            Body::RemoveNetwork { id } => self.network("network.remove", *id, &id.to_string()),
            Body::CreatePayload(new) => self
                .payload("create", new.id)
                .unwrap_or_else(|| changed(&format!("{}.create", new.spec.kind), &new.spec.name, None, Vec::new())),
            Body::UpdatePayload { id, .. } => self.payload("update", *id)?,
            Body::RemovePayload { id } => self.payload("remove", *id)?,
            Body::CreateService { id, spec, .. } => self.service("service.create", *id).unwrap_or_else(|| {
                changed("service.create", &spec.name, spec.labels.get(STACK_LABEL).map(String::as_str), Vec::new())
            }),
            Body::UpdateService { id, rollback: true, .. } => self.service("service.rollback", *id)?,
            Body::UpdateService { id, .. } => {
                let mut entry = self.service("service.update", *id)?;
                if matches!(&entry.changes[..], [only] if only.field == "Replicas") {
                    entry.note.action = "service.scale".into();
                }
                entry
            }
            Body::PromoteService { id, .. } => self.service("service.promote", *id)?,
            Body::RemoveService { id } => self.service("service.remove", *id)?,
            Body::DeployStack(stack) => {
                let action = if stack.takeover.is_some() { "stack.takeover" } else { "stack.deploy" };
                let mut entry = self.stack(action, &stack.name, outcomes);
                let [old, new] = [self.before, self.after]
                    .map(|state| state.follow(&stack.name).map_or("", |follow| &follow.commit));
                entry.changes.splice(..0, (old != new).then(|| field("Commit", "", new)));

                entry.changes.extend((!stack.backup.is_empty()).then(|| field("Backup target", "", &stack.backup)));
                entry.changes.extend(stack.copy.as_ref().map(|_| field("Data from", "", &stack.data_from)));
                entry
            }
            Body::EditStack(edit) => {
                use rswarm_types::stack::StackVerb;
                let action = match edit.verb {
                    StackVerb::ManageFolders | StackVerb::SetHome => "stack.move",
                    StackVerb::AwaitRestores => "stack.restore",
                    StackVerb::SkipSavePoint => "stack.skip-backup",
                    StackVerb::Forget => "stack.forget",
                    StackVerb::Stop => "stack.stop",
                    StackVerb::Start => "stack.start",
                    StackVerb::Restart => "stack.restart",
                    StackVerb::RemoveWithVolumes => "stack.remove",
                    StackVerb::Expire => "stack.expire",
                };
                let home = edit.node.map(|node| field("Home", "", &self.after.node_name(node)));
                let kind = if edit.verb.switches_services() { "Service" } else { "Data" };
                let removal = self.after.stack(&edit.stack).and_then(|own| own.removal.as_ref());
                let deleted = removal.into_iter().flat_map(|own| &own.volumes).map(|name| field("Volume", name, ""));
                let data = edit.names.iter().map(|name| field(kind, "", name)).chain(deleted);
                changed(action, &edit.stack, Some(&edit.stack), data.chain(home).collect())
            }
            Body::Follow(change) => {
                let FollowChange { stack, verb, spec, once: _ } = &**change;
                let action = match verb {
                    FollowVerb::Start => "stack.follow",
                    FollowVerb::Sync | FollowVerb::Poll => "stack.sync",
                    FollowVerb::Stop => "stack.unfollow",
                };
                changed(
                    action,
                    stack,
                    Some(stack),
                    spec.iter().map(|spec| field("Repository", "", &spec.url)).collect(),
                )
            }
            Body::ReportImage(report) => self.service("service.update", report.service)?,
            Body::RemoveStack { name } => self.stack("stack.remove", name, outcomes),
            Body::RollBackStack(rollback) => {
                let mut entry = self.stack("stack.rollback", &rollback.name, outcomes);
                if let Ok(target) = self.before.rollback_target(&rollback.name, rollback.to) {
                    entry.changes.insert(0, field("Restored deploy", "", &target.number.to_string()));
                }
                entry
            }
            Body::Reconcile(changes) => self.rebalance(changes)?,
            Body::Edge(EdgeChange::SetCertificate(record)) => {
                changed("certificate.retry", &record.name, None, Vec::new())
            }
            Body::Volume(change) => self.volume(change)?,
            // The node notes the pull or the removal itself.
            Body::RecordPull(_) | Body::ForgetImages { .. } => return None,
            // Only managers and nodes propose these, and they name no author.
            Body::Init { .. }
            | Body::Tick
            | Body::RaiseLevel { .. }
            | Body::AdoptRoot { .. }
            | Body::EndDeploy { .. }
            | Body::ReportFollow(_)
            | Body::SetGossipKeys { .. }
            | Body::SetAlerts(_)
            | Body::Admit { .. }
            | Body::OpenSession { .. }
            | Body::DescribeNode { .. }
            | Body::SetEdgeVersion { .. }
            | Body::SetNodeState { .. }
            | Body::SetMembership { .. }
            | Body::SetPlace(_)
            | Body::Edge(EdgeChange::RemoveCertificate { .. } | EdgeChange::SetKeys(_))
            | Body::Batch(_)
            | Body::Report { .. } => return None,
        })
    }

    /// Returns the state that has an object: the later one, unless the command has removed the object.
    fn having(self, has: &dyn Fn(&State) -> bool) -> &'a State {
        if has(self.after) { self.after } else { self.before }
    }

    /// Returns the changed fields of an object that still exists.
    fn changes(self, object: &str, fields: &dyn Fn(&State) -> Option<Fields>) -> Vec<FieldChange> {
        let Some(after) = fields(self.after) else { return Vec::new() };
        fields(self.before).unwrap_or_default().changes(&after, object)
    }

    fn node(self, action: &str, id: NodeId) -> AuditEntry {
        let changes = self.changes("", &|state| state.node(id).map(|node| Fields::of_node(node)));
        changed(action, &self.before.node_name(id), None, changes)
    }

    fn network(self, action: &str, id: NetworkId, name: &str) -> AuditEntry {
        match self.having(&|state| state.network(id).is_some()).network(id) {
            Some(network) => changed(action, &network.spec.name, rules::stack_of_network(network), Vec::new()),
            None => changed(action, name, None, Vec::new()),
        }
    }

    fn payload(self, verb: &str, id: PayloadId) -> Option<AuditEntry> {
        let payload = self.having(&|state| state.payload(id).is_some()).payload(id)?;
        let (action, stack) = (format!("{}.{verb}", payload.spec.kind), rules::stack_of_payload(payload));
        Some(changed(&action, &payload.spec.name, stack, self.payload_changes(id, "")))
    }

    fn payload_changes(self, id: PayloadId, object: &str) -> Vec<FieldChange> {
        self.changes(object, &|state| state.payload(id).map(|payload| Fields::of_payload(payload, self.after.level())))
    }

    fn service(self, action: &str, id: ServiceId) -> Option<AuditEntry> {
        let service = self.after.service(id)?;
        Some(changed(action, &service.spec.name, rules::stack_of_service(service), self.service_changes(id, "")))
    }

    fn service_changes(self, id: ServiceId, object: &str) -> Vec<FieldChange> {
        let Some(new) = self.after.service(id) else { return Vec::new() };
        let old = self.before.service(id);
        let network_name = |target: &str| {
            let network = target.parse().ok().and_then(|id: NetworkId| self.after.network(id));
            network.map_or_else(|| target.to_owned(), |network| network.spec.name.clone())
        };
        // A new service lists what differs from the defaults, and always its number of replicas.
        let nothing = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..ServiceSpec::default() };
        let old_spec = old.map_or(&nothing, |old| &*old.spec);
        let mut changes = Vec::new();
        if *old_spec != *new.spec {
            changes = changes::of_service([old_spec, &new.spec], object, &network_name, self.after.level());
            if changes.is_empty() {
                changes.push(part(object, field("Other settings", "", "")));
            }
        }
        if let Some(old) = old {
            if old.registry_auth != new.registry_auth {
                changes.push(part(object, field("Registry login", "", "")));
            }
            if old.revision != new.revision {
                let [before, after] = [old, new].map(|service| service.revision.max(1).to_string());
                changes.insert(0, part(object, field("Revision", &before, &after)));
            }
        }
        changes
    }

    /// Lists only the stack's own objects, because its viewers read the entry.
    fn stack(self, action: &str, name: &str, outcomes: &[StackOutcome]) -> AuditEntry {
        // The objects come before their fields, because a long entry loses its end.
        let (mut changes, mut fields) = (Vec::new(), Vec::new());
        for outcome in outcomes {
            let (object, kind, fate) = match outcome {
                StackOutcome::NetworkCreated { name, .. } => (name, "Network", "created"),
                StackOutcome::NetworkRemoved { name, .. } => (name, "Network", "removed"),
                StackOutcome::ServiceRemoved { name, .. } => (name, "Service", "removed"),
                StackOutcome::ServiceCreated { name, id } => {
                    fields.extend(self.service_changes(*id, name));
                    (name, "Service", "created")
                }
                StackOutcome::ServiceUpdated { name, id, .. } => {
                    let own = self.service_changes(*id, name);
                    if own.is_empty() {
                        continue;
                    }
                    fields.extend(own);
                    (name, "Service", "updated")
                }
                StackOutcome::Payload { kind, name, id, fate } => {
                    let kind = match kind {
                        PayloadKind::Secret => "Secret",
                        PayloadKind::Config => "Config",
                    };
                    let fate = match fate {
                        Fate::Created => "created",
                        Fate::Removed => "removed",
                        Fate::Updated => {
                            fields.extend(self.payload_changes(*id, name));
                            "updated"
                        }
                    };
                    (name, kind, fate)
                }
            };
            changes.push(part(object, field(kind, "", fate)));
        }
        let policies = self.before.volume_policies().chain(self.after.volume_policies());
        let volumes: BTreeSet<&str> =
            policies.filter(|policy| policy.stack == name).map(|policy| policy.name.as_str()).collect_tree();
        changes.extend(volumes.into_iter().flat_map(|volume| self.policy_changes(volume, volume)));
        if let Some(new) = self.after.stack(name) {
            changes.extend(changes::of_stack(self.before.stack(name), new, self.after.level()));
        }
        changes.extend(fields);
        changed(action, name, Some(name), changes)
    }

    fn rebalance(self, changes: &[Change]) -> Option<AuditEntry> {
        let services = changes.iter().filter_map(|change| match change {
            Change::SetRebalance { service, .. } => self.after.service(*service),
            _ => None,
        });
        let stack = rules::stack_of_service(services.clone().next()?);
        let is_one_stack = services.clone().all(|service| rules::stack_of_service(service) == stack);
        let names = joined(services.map(|service| &service.spec.name));
        Some(changed("service.rebalance", &names, stack.filter(|_| is_one_stack), Vec::new()))
    }

    fn policy_changes(self, name: &str, object: &str) -> Vec<FieldChange> {
        // A volume without a record has the default settings.
        self.changes(object, &|state| {
            Some(state.policies.get(name).map(|row| Fields::of_volume(&row.record.settings)).unwrap_or_default())
        })
    }

    fn volume(self, change: &VolumeChange) -> Option<AuditEntry> {
        let of_volumes = |action: &str, names: &[String], changes| {
            // An entry about the volumes of several stacks belongs to none of them.
            let stack_of = |name: &String| rules::stack_of_volume(self.before, name);
            let stack = names.first().and_then(stack_of);
            let stack = stack.filter(|stack| names.iter().all(|name| stack_of(name) == Some(*stack)));
            changed(action, &joined(names), stack, changes)
        };
        let volumes_of = |id: GroupId| self.before.volume_group(id).map(|group| group.volumes.as_slice());
        Some(match change {
            VolumeChange::SetPolicy(policy) => {
                of_volumes("volume.update", std::slice::from_ref(&policy.name), self.policy_changes(&policy.name, ""))
            }
            VolumeChange::Adopt { volumes, .. } => of_volumes("volume.manage", volumes, Vec::new()),
            VolumeChange::Step { group, step, .. } => {
                let (action, to) = step_action(step);
                let owner = self.before.volume_group(*group)?.owner;
                let to = to
                    .filter(|to| Some(*to) != owner || self.before.level() < rswarm_types::level::SAFE_DEFAULTS_LEVEL);
                let from = owner.map(|node| self.before.node_name(node));
                let node = to.map(|to| field("Node", &from.unwrap_or_default(), &self.before.node_name(to)));
                of_volumes(action, volumes_of(*group)?, node.into_iter().collect())
            }
            VolumeChange::Verified { group, .. } => of_volumes("volume.verify", volumes_of(*group)?, Vec::new()),
            VolumeChange::RemoveKept { id } => {
                let kept = self.before.volume_groups().flat_map(|group| &group.kept).find(|kept| kept.id == *id)?;
                of_volumes(
                    "volume.remove-copy",
                    &kept.volumes,
                    vec![field("Node", &self.before.node_name(kept.node), "")],
                )
            }
            VolumeChange::SetTarget(target) => {
                let name = &target.name;
                let old = self.before.backup_target(name).map(AsRef::as_ref);
                let fields =
                    self.after.backup_target(name).map(|new| changes::of_backup_target(old, new, self.after.level()));
                changed("backup-target.set", name, None, fields.unwrap_or_default())
            }
            VolumeChange::RemoveTarget { name } => changed("backup-target.remove", name, None, Vec::new()),
            VolumeChange::ClusterBackup { target, .. } => changed("cluster.backup", target, None, Vec::new()),
            VolumeChange::AskRound { stack } => changed("stack.backup", stack, Some(stack), Vec::new()),
            VolumeChange::BeginOperation(new) => {
                let (stack, operation) = (&new.stack, &new.operation);
                let home = operation.home.map(|node| field("Home", "", &self.after.node_name(node)));
                let deploy = operation.rollback.as_ref().map(|own| field("Deploy", "", &own.to.to_string()));
                let changes = [field("Data", "", &joined(&operation.volumes))].into_iter().chain(home).chain(deploy);
                let changes =
                    changes.chain((!operation.from.is_empty()).then(|| field("Data from", "", &operation.from)));
                changed(&format!("stack.{}", operation.noun()), stack, Some(stack), changes.collect())
            }
            VolumeChange::Operate { stack, .. } => changed("stack.cancel", stack, Some(stack), Vec::new()),
            VolumeChange::Report { .. }
            | VolumeChange::StartRound(_)
            | VolumeChange::Deleted { .. }
            | VolumeChange::EndRemoval { .. } => return None,
        })
    }

    fn access(self, change: &AccessChange) -> AuditEntry {
        let token_name = |id: TokenId| self.before.token(id).map_or_else(|| id.to_string(), |token| token.name.clone());
        let regranted = |object: &str, add: &[Grant], grants: &dyn Fn(&State) -> String| {
            let action = if add.is_empty() { "role.revoke" } else { "role.grant" };
            changed(action, object, None, vec![field("Roles", &grants(self.before), &grants(self.after))])
        };
        match change {
            AccessChange::CreateUser { name, grants, .. } => {
                changed("user.create", name, None, vec![field("Roles", "", &joined(grants))])
            }
            AccessChange::SetPassword { name, .. } => changed("user.set-password", name, None, Vec::new()),
            AccessChange::RemoveUser { name } => changed("user.remove", name, None, Vec::new()),
            AccessChange::CreateToken(token) => {
                let changes = vec![field("Roles", "", &own_grants(token)), field("Valid for", "", &lifetime(token))];
                changed("token.create", &token.name, None, changes)
            }
            AccessChange::SignIn { session, .. } => {
                let mut changes = vec![field("Valid for", "", &lifetime(session))];
                if let Holder::Oidc { groups, .. } = &session.holder {
                    let known = groups.iter().filter(|name| self.before.subject(SubjectKind::Group, name).is_some());
                    changes.push(field("Groups with roles", "", &joined(known)));
                }
                AuditEntry { is_change: false, ..changed("user.sign-in", &session.name, None, changes) }
            }
            AccessChange::RemoveToken { id } if self.before.token(*id).is_some_and(|token| token.is_session()) => {
                AuditEntry { is_change: false, ..changed("user.sign-out", &token_name(*id), None, Vec::new()) }
            }
            AccessChange::RemoveToken { id } => changed("token.remove", &token_name(*id), None, Vec::new()),
            AccessChange::GrantSubject { kind, name, add, .. } => {
                regranted(&format!("{} {name}", kind.noun()), add, &|state| {
                    state.subject(*kind, name).map(|subject| joined(&subject.grants)).unwrap_or_default()
                })
            }
            AccessChange::GrantToken { id, add, .. } => {
                regranted(&format!("token {}", token_name(*id)), add, &|state| {
                    state.token(*id).map(|token| own_grants(token)).unwrap_or_default()
                })
            }
            AccessChange::Keys { stack, add, remove } => {
                let removed = remove.iter().map(|recipient| field("Key", &printable(recipient), ""));
                let added = add.iter().map(|key| field("Key", "", &key.recipient));
                changed("stack.key", stack, Some(stack.as_str()), removed.chain(added).collect())
            }
            AccessChange::Allow { stack, add, remove } => {
                let removed = remove.iter().map(|allowed| field("Allowance", &allowed.to_string(), ""));
                let added = add.iter().map(|allowed| field("Allowance", "", &allowed.to_string()));
                changed("stack.allow", stack, Some(stack.as_str()), removed.chain(added).collect())
            }
        }
    }
}

/// Returns the action of a step, and the node that gets the volumes.
fn step_action(step: &Step) -> (&'static str, Option<NodeId>) {
    match step {
        Step::Begin { to, .. } => ("volume.move", Some(*to)),
        Step::BeginRestore { to, .. } => ("volume.restore", Some(*to)),
        Step::Revoke { to } | Step::Promote { to, .. } => ("volume.failover", Some(*to)),
        Step::Confirm { owner } => ("volume.confirm", Some(*owner)),
        Step::Cancel { .. } => ("volume.cancel", None),
        Step::StartBackup { .. } => ("volume.backup", None),
        Step::Release { removes_data: true } => ("volume.remove", None),
        Step::Release { removes_data: false } => ("volume.release", None),
        Step::Extend { .. }
        | Step::Split { .. }
        | Step::SetReplicas { .. }
        | Step::Stop
        | Step::Switch
        | Step::FailBackup { .. } => ("volume.update", None),
    }
}

fn own_grants(token: &Token) -> String {
    match &token.holder {
        Holder::Itself(grants) => joined(grants),
        Holder::User(_) | Holder::Oidc { .. } => String::new(),
    }
}

fn lifetime(token: &Token) -> String {
    let seconds = token.expires_at.since(token.created_at).as_secs();
    match [(86_400, "d"), (3_600, "h"), (60, "m")].into_iter().find(|(unit, _)| seconds >= 2 * *unit) {
        _ if token.expires_at.0 == 0 => "unlimited".into(),
        Some((unit, symbol)) => format!("{}{symbol}", seconds / unit),
        None => format!("{seconds}s"),
    }
}

fn changed(action: &str, object: &str, stack: Option<&str>, changes: Vec<FieldChange>) -> AuditEntry {
    let stack = stack.unwrap_or_default().into();
    let note = Note { action: action.into(), object: object.into(), stack, refusal: String::new() };
    AuditEntry { note, is_change: true, changes, ..AuditEntry::default() }
}

fn field(name: &str, before: &str, after: &str) -> FieldChange {
    FieldChange { object: String::new(), field: name.into(), before: before.into(), after: after.into() }
}

/// Marks a field as belonging to one object of a stack.
fn part(object: &str, change: FieldChange) -> FieldChange {
    FieldChange { object: object.into(), ..change }
}
