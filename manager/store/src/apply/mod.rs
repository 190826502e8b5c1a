//! Applies one log entry: checks it, then applies or refuses it as a whole, and remembers the answer for retries.

mod access;
mod audit;
mod audit_work;
mod canary;
mod cluster;
mod compose;
mod container_networks;
mod edge;
mod edge_network;
mod failover;
mod floating;
mod folders;
mod follow;
mod guards;
mod history;
mod later_changes;
mod locations;
mod migrations;
mod network;
mod node;
mod payload;
mod previews;
mod reconcile;
mod removed;
mod replaced_networks;
mod replica_addresses;
mod report;
mod revisions;
mod run_state;
mod save_points;
mod service;
mod service_data;
mod stack;
mod stack_record;
mod stack_rollback;
mod tag_records;
mod task;
mod traefik_guards;
pub(crate) mod upgrade;
mod volume;

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::access::AccessChange;
use rswarm_types::access::audit::{AuditEntry, Author, printable};
use rswarm_types::cluster::Meta;
use rswarm_types::command::{Answer, Body, Command, RequestRecord};
use rswarm_types::edge::has_labels;
use rswarm_types::limits::{REQUESTS_KEPT_MIN, REQUESTS_KEPT_MS};
use rswarm_types::network::Network;
use rswarm_types::node::Node;
use rswarm_types::payload::Payload;
use rswarm_types::service::Service;
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, NodeId, Refusal, RequestId, ServiceId, TaskId, TimestampMs, TokenId, level};
use sha2::{Digest as _, Sha256};

pub(crate) use revisions::last_good;
use service::Wanted;
pub use service::makes_same_tasks;
pub use task::kept_spec;

use crate::changed::Changed;
use crate::state::State;

/// The result of applying a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The answer for the proposer. A refused command changes nothing except the cluster time and the audit log.
    pub result: Result<Answer, Refusal>,
    pub changed: Changed,
    /// The entry of the audit log that the command added, or in which it was counted as a repeat.
    pub audit: Option<Arc<AuditEntry>>,
    /// The entries of the audit log whose work has ended with this command.
    pub completed: Vec<Arc<AuditEntry>>,
}

/// A working copy of the state that one entry changes. Discarded if the entry is refused.
pub(crate) struct Draft {
    pub state: State,
    pub changed: Changed,
    /// Log index of the entry.
    pub index: u64,
    pub at: TimestampMs,
    pub wall: TimestampMs,
    /// Name of the command's author; empty = it has none.
    pub author: String,
    pub token: Option<TokenId>,
    /// Fixed addresses of the services in this entry, which must not become the virtual address of an earlier one.
    pub fixed: Vec<std::net::IpAddr>,
    /// The stacks whose records or specs may be out of step.
    pub touched_stacks: BTreeSet<String>,
}

impl State {
    /// Applies the log entry at `index`. `body_hash` detects a request id that is reused for a different command.
    ///
    /// # Panics
    /// Panics if `index` is not higher than that of the last entry, because the log would then be applied twice.
    pub fn apply(&mut self, index: u64, command: &Command, body_hash: [u8; 32]) -> Applied {
        assert!(index > self.position.index, "entry {index} was applied after entry {}", self.position.index);
        self.position.index = index;
        if command.at < self.position.at {
            return refused(Refusal::Conflict(format!(
                "command rejected: its time ({} ms) is before the cluster's time ({} ms)",
                command.at.0, self.position.at.0,
            )));
        }
        self.position.at = command.at;
        self.forget_what_expired();
        let level = self.level();
        if command.needs_level > level {
            return refused(Refusal::Unsupported(format!(
                "this command needs feature level {}, but the cluster is at {level}\n       upgrade every node to {} first",
                command.needs_level,
                level::version_of(command.needs_level),
            )));
        }
        let author = command.author.as_deref().filter(|_| level >= level::stored::ACCESS_LEVEL);
        let token = author.and_then(|author| author.token);
        if let Some(result) = self.answered(command.caller.node, command.request, body_hash, token) {
            return Applied { result, changed: Changed::default(), audit: None, completed: Vec::new() };
        }
        let applied = self.apply_body(index, command, author);
        if command.request != RequestId(0) {
            self.put_request(RequestRecord {
                caller: command.caller.node,
                request: command.request,
                body_hash: bound_to(token, body_hash),
                at: command.at,
                answer: applied.result.clone(),
            });
        }
        applied
    }

    /// Returns the earlier answer if this request was already applied, or a refusal if its body or its token was
    /// different then.
    pub fn answered(
        &self,
        caller: NodeId,
        request: RequestId,
        body_hash: [u8; 32],
        token: Option<TokenId>,
    ) -> Option<Result<Answer, Refusal>> {
        let earlier = &self.requests.get(&(caller, request))?.record;
        Some(if earlier.body_hash == bound_to(token, body_hash) {
            earlier.answer.clone()
        } else {
            Err(Refusal::Unsupported(format!("request id {request} was already used for a different request")))
        })
    }

    fn apply_body(&mut self, index: u64, command: &Command, author: Option<&Author>) -> Applied {
        // Commands from reconcilers and agents are never refused as a whole; outdated parts are dropped. They change
        // the state in place, which avoids copying parts of the tables.
        let never_refused = author.is_none()
            && matches!(command.body, Body::Reconcile(_) | Body::Report { .. } | Body::Batch(_) | Body::Tick);
        let state = if never_refused { std::mem::take(self) } else { self.clone() };
        let name = author.map(|author| printable(&author.name)).unwrap_or_default();
        let mut draft = Draft {
            state,
            changed: Changed::default(),
            index,
            at: command.at,
            wall: command.wall,
            author: name,
            token: author.and_then(|author| author.token),
            fixed: Vec::new(),
            touched_stacks: BTreeSet::new(),
        };
        if author.is_some() {
            draft.remove_expired_tokens();
        }
        let mut result = draft.run(&command.body);
        if result.is_ok() {
            let rights = draft.token.and_then(|token| self.rights_of(self.token(token)?, command.wall));
            let is_of_deployer = rights.is_some_and(|rights| !rights.is_admin());
            if is_of_deployer {
                draft.note_deployers_change(self);
            }
            draft.refresh_stacks();
            if author.is_some() && !is_of_deployer {
                draft.note_admin_lists(self);
            }
            draft.note_typed_guards(self, matches!(command.body, Body::UpdateService { rollback: false, .. }));
            draft.open_save_points(self, &command.body);
            draft.refresh_stacks();
        }
        if let Some(token) = author.and_then(|author| author.token) {
            result = result.and_then(|answer| draft.check_rights(self, token, &command.body).map(|()| answer));
        }
        if !never_refused {
            result = result.and_then(|answer| draft.check_domains(self).map(|()| answer));
        }
        if author.is_some() && (draft.changed.concerns_volume_settings() || !draft.changed.services.is_empty()) {
            result = result.and_then(|answer| draft.state.check_writers(self).map(|()| answer));
        }
        // Plans have no author. The leader's rollbacks and new versions of secrets must always pass.
        let asks_for_tasks = match command.body {
            Body::CreateService { .. } | Body::UpdateService { .. } | Body::DeployStack(_) => true,
            Body::UpdatePayload { .. } => false,
            _ => author.is_some(),
        };
        if asks_for_tasks {
            let (after, changed) = (&draft.state, &draft.changed.services);
            result = result.and_then(|answer| after.check_quotas(self, changed).map(|()| answer));
            result = result.and_then(|answer| after.check_firewalls(self, changed).map(|()| answer));
        }
        let is_kept = never_refused || result.is_ok();
        let after = if is_kept { &draft.state } else { &*self };
        let entry = author.and_then(|author| audit::entry(self, after, command, author, &result));
        let mut changed = Changed::default();
        if is_kept {
            draft.drop_unused_versions();
            draft.follow_edge_network();
            (*self, changed) = (draft.state, draft.changed);
        }
        let audit = entry.map(|entry| self.add_to_audit_log(entry));
        let concerns_work = !changed.groups.is_empty() || changed.concerns_volume_settings();
        let completed = if concerns_work { self.record_results(command.wall) } else { Vec::new() };
        Applied { result, changed, audit, completed }
    }

    /// Removes answers to old requests, and node numbers that are no longer reserved.
    fn forget_what_expired(&mut self) {
        let now = self.position.at;
        while self.requests.len() > REQUESTS_KEPT_MIN
            && let Some((at, caller, request)) = self.indexes.requests_by_time.get_min().copied()
            && now.0.saturating_sub(at.0) > REQUESTS_KEPT_MS
        {
            self.remove_request(caller, request);
        }
        while let Some((until, number)) = self.indexes.retired_by_time.get_min().copied()
            && until <= now
        {
            self.remove_retired(number);
        }
    }
}

impl Draft {
    /// Creates a draft to test whether an operation would succeed.
    pub(crate) fn scratch(state: &State) -> Self {
        let index = state.index() + 1;
        let (at, wall, author) = (state.now(), TimestampMs(0), String::new());
        Self {
            state: state.clone(),
            changed: Changed::default(),
            index,
            at,
            wall,
            author,
            token: None,
            fixed: Vec::new(),
            touched_stacks: BTreeSet::new(),
        }
    }

    /// Checks that a token allows what the body has done. The token or its grants may have changed since the manager
    /// checked the call.
    fn check_rights(&self, before: &State, token: TokenId, body: &Body) -> Result<(), Refusal> {
        // Everybody may sign in, but a session that has just ended must not live on in a copy.
        let is_sign_in = matches!(body, Body::Access(change) if matches!(**change, AccessChange::SignIn { .. }));
        if is_sign_in && before.token(token).and_then(|token| before.rights_of(token, self.wall)).is_none() {
            return Err(Refusal::Denied("the session has ended; sign in again".into()));
        }
        crate::rules::check(before, &self.state, token, self.wall, body)
    }

    fn run(&mut self, body: &Body) -> Result<Answer, Refusal> {
        match body {
            Body::Init { cluster, node, networks } => return self.init(cluster, node, networks),
            Body::Tick => return Ok(Answer::Done),
            _ if self.state.cluster.is_none() => {
                return Err(Refusal::Conflict("there is no cluster yet\n       create one: rswarm init".into()));
            }
            _ => {}
        }
        match body {
            Body::Init { .. } | Body::Tick => Ok(Answer::Done),
            Body::UpdateCluster { version, spec, unlock_key } => {
                self.update_cluster(*version, spec, unlock_key.as_ref())
            }
            Body::SetGossipKeys { since, keys, primary } => self.set_gossip_keys(*since, keys, *primary),
            Body::SetAlerts(alerts) => self.set_alerts(alerts),
            Body::RaiseLevel { level, open_names, is_jump: false } => self.raise_level(*level, open_names),
            Body::RaiseLevel { level, is_jump: true, .. } => self.jump_to_level(*level),
            Body::RotateTokens { tokens, worker, manager } => self.rotate_tokens(tokens, *worker, *manager),
            Body::ChangeRoot { next, cross } => self.change_root(next, cross),
            Body::AdoptRoot { tokens } => self.adopt_root(tokens),
            Body::Admit { node, role, key_hash, address, availability } => {
                self.admit(*node, *role, key_hash, *address, *availability)
            }
            Body::UpdateNode { node, version, spec } => self.update_node(*node, *version, spec),
            Body::RemoveNode { node, force } => self.remove_node(*node, *force),
            Body::OpenSession { node, boot_id, description, address, raft_lost, sandboxes } => {
                let session = node::Session { boot_id, description, address: *address, raft_lost: *raft_lost };
                self.open_session(*node, session, sandboxes)
            }
            Body::DescribeNode { node, description } => self.describe_node(*node, description),
            Body::SetSite(change) => self.set_site(change),
            Body::SetEdgeVersion { node, version } => self.set_edge_version(*node, *version),
            Body::SetNodeState { node, epoch, state, message, grace_until, is_awaited, is_left_behind } => {
                self.set_node_state(*node, *epoch, *state, message, *grace_until, (*is_awaited, *is_left_behind))
            }
            Body::SetMembership { node, role, member, is_voter } => {
                self.set_membership(*node, *role, *member, *is_voter)
            }
            Body::CreateNetwork { id, spec } => self.create_network(*id, spec).map(Answer::Network),
            Body::RemoveNetwork { id } => self.remove_network(*id).map(|()| Answer::Done),
            Body::CreatePayload(new) => self.create_payload(new),
            Body::UpdatePayload { id, version, labels, content, is_deploy } => {
                self.update_payload(*id, *version, labels, content.as_ref(), *is_deploy)
            }
            Body::RemovePayload { id } => self.remove_payload(*id).map(|()| Answer::Done),
            Body::CreateService { id, spec, auth } => {
                self.renew_expiry_for(spec)?;
                let answer = self.create_service(*id, spec, auth)?;
                self.accept_data(&spec.name, &[], true);
                Ok(answer)
            }
            Body::UpdateService { id, version, spec, auth, rollback, revision, accept_data } => {
                let wanted = if *rollback { Wanted::Former(*revision) } else { Wanted::Spec(spec) };
                let has_new_mounts = !*rollback
                    && self
                        .state
                        .service(*id)
                        .is_some_and(|old| old.spec.task.container.mounts != spec.task.container.mounts);
                let answer = self.update_service(*id, *version, wanted, auth.as_ref())?;
                if let Some(spec) = self.state.service(*id).map(|service| Arc::clone(&service.spec)) {
                    self.renew_expiry_for(&spec)?;
                    self.accept_data(&spec.name, accept_data, has_new_mounts);
                    if *rollback {
                        self.follow_rollback(&spec.name);
                    }
                }
                Ok(answer)
            }
            Body::RemoveService { id } => self.remove_single_service(*id),
            Body::PromoteService { id, spec_version } => self.promote_service(*id, *spec_version),
            Body::DeployStack(stack) => self.deploy_stack(stack),
            Body::EditStack(edit) => self.edit_stack(edit),
            Body::Follow(change) => self.change_follow(change),
            Body::ReportFollow(report) => self.report_follow(report),
            Body::ReportImage(report) => self.report_image(report),
            Body::MoveIngress(subnet) => self.move_ingress(*subnet).map(Answer::Network),
            Body::Address(change) => self.change_address(change),
            Body::RecordPull(pull) => Ok(self.record_pull(pull)),
            Body::ForgetImages { node, digests } => Ok(self.forget_images(*node, digests)),
            Body::RemoveStack { name } => self.remove_stack(name),
            Body::RollBackStack(rollback) => self.roll_back_stack(rollback),
            Body::EndDeploy { stack, number, index, failure } => {
                self.end_deploy(stack, *number, *index, failure);
                Ok(Answer::Done)
            }
            Body::Edge(change) => self.change_edge(change),
            Body::Volume(change) => self.change_volume(change),
            Body::Access(change) => self.change_access(change),
            Body::Note(_) => Ok(Answer::Done),
            Body::SetPlace(place) => self.set_place(place),
            Body::Reconcile(changes) => {
                changes.iter().for_each(|change| self.reconcile(change));
                Ok(Answer::Done)
            }
            Body::Report { node, epoch, statuses } => {
                self.report(*node, *epoch, statuses);
                Ok(Answer::Done)
            }
            Body::Batch(bodies) => Ok(Answer::Batch(self.run_batch(bodies))),
        }
    }

    /// Runs the bodies of a batch on this one draft. That is safe because each of the allowed bodies makes all its
    /// checks before its first change.
    ///
    /// A node gets only one body, because two of its sessions would otherwise have the same epoch.
    fn run_batch(&mut self, bodies: &[Body]) -> Vec<Result<Answer, Refusal>> {
        let mut nodes = BTreeSet::new();
        let run = |body: &Body| match body.batched_node() {
            Some(node) if nodes.insert(node) => self.run(body),
            Some(node) => Err(Refusal::Conflict(format!("this log entry already has a command for node {node}"))),
            None => Err(Refusal::Unsupported("this command cannot share a log entry with others".into())),
        };
        bodies.iter().map(run).collect()
    }

    /// Returns the metadata of an object that this entry creates.
    fn made(&self) -> Meta {
        Meta { version: self.index, created_at: self.wall, updated_at: self.wall }
    }

    /// Marks an object as changed by this entry.
    fn touch(&self, meta: &mut Meta) {
        meta.version = self.index;
        meta.updated_at = self.wall;
    }

    fn put_node(&mut self, node: Node) {
        self.changed.nodes.insert(node.id);
        self.state.put_node(node);
    }

    pub(crate) fn put_network(&mut self, network: Network) {
        self.changed.networks.insert(network.id);
        self.state.put_network(network);
    }

    fn put_payload(&mut self, payload: Payload) {
        self.changed.payloads.insert(payload.id);
        self.state.put_payload(payload);
    }

    fn put_service(&mut self, service: Service) {
        self.changed.services.insert(service.id);
        // A route can name any service for its logins, so it matters whether a service without labels exists or
        // has canaries. That needs a route, and so a service with labels.
        let is_plain =
            |service: &Service| !service.removing && !has_labels(&service.spec) && service.traffic_split().is_none();
        let stays_plain = is_plain(&service) && self.state.service(service.id).is_some_and(|old| is_plain(old));
        let has_routes = has_labels(&service.spec) || self.state.edge_services().next().is_some();
        self.changed.routes |= has_routes && !stays_plain;
        self.state.put_service(service);
    }

    fn put_task(&mut self, mut task: Task) {
        self.touch(&mut task.meta);
        self.note_task(&task);
        self.locate_task(&task);
        self.follow_task_data(&task);
        if task.status.state.is_terminal() && self.state.is_unprepared(&task.spec) {
            self.touch_stack(task.spec.stack().unwrap_or_default());
        }
        let old = task.status.sandbox_gone.then(|| self.state.task(task.id).cloned()).flatten();
        self.state.put_task(task);
        if let Some(old) = old {
            self.keep_addresses(&old);
        }
    }

    fn note_task(&mut self, task: &Task) {
        self.changed.tasks.insert(task.id);
        self.changed.task_services.insert(task.service);
        self.changed.task_nodes.extend(task.node);
    }

    fn node(&self, id: NodeId) -> Result<Node, Refusal> {
        let node = self.state.node(id).ok_or_else(|| Refusal::not_found("node", id))?;
        Ok(node.as_ref().clone())
    }

    fn network(&self, id: NetworkId) -> Result<Network, Refusal> {
        let network = self.state.network(id).filter(|n| !n.removing);
        Ok(network.ok_or_else(|| Refusal::not_found("network", id))?.as_ref().clone())
    }

    fn service(&self, id: ServiceId) -> Result<Service, Refusal> {
        let service = self.state.service(id).filter(|s| !s.removing);
        Ok(service.ok_or_else(|| Refusal::not_found("service", id))?.as_ref().clone())
    }

    fn task(&self, id: TaskId) -> Option<Task> {
        self.state.task(id).map(|task| task.as_ref().clone())
    }
}

/// Refuses a change that is based on an outdated version of the object.
fn check_version(kind: &str, name: &str, at: u64, from: u64) -> Result<(), Refusal> {
    if at == from {
        return Ok(());
    }
    Err(Refusal::Stale { kind: kind.into(), name: name.into(), at, from })
}

fn refused(refusal: Refusal) -> Applied {
    Applied { result: Err(refusal), changed: Changed::default(), audit: None, completed: Vec::new() }
}

/// Returns the hash under which an answer is stored. It includes the token, so that nobody gets the answer of another
/// caller by repeating its request.
fn bound_to(token: Option<TokenId>, body_hash: [u8; 32]) -> [u8; 32] {
    token.map_or(body_hash, |token| {
        Sha256::new().chain_update(body_hash).chain_update(token.to_bytes()).finalize().into()
    })
}
