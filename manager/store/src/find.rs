//! Finds objects by what users type: an id, a name, or the first characters of an id.

use std::sync::Arc;

use imbl::OrdMap;
use rswarm_types::access::Token;
use rswarm_types::access::{Holder, SubjectKind};
use rswarm_types::id::{ID_LENGTH, from_base36};
use rswarm_types::network::Network;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::service::Service;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NetworkId, NodeId, PayloadId, Refusal, ServiceId, TaskId, TimestampMs, TokenId};

use crate::rows::Row;
use crate::state::State;

/// Maximum number of matches listed in an error message.
const MATCHES_NAMED: usize = 3;

impl State {
    /// Finds a service by id, name or prefix of its id. Ignores services that are being removed.
    ///
    /// # Errors
    /// Returns `NotFound` if nothing matches, and `Conflict` if the prefix matches several services.
    pub fn find_service(&self, text: &str) -> Result<&Arc<Service>, Refusal> {
        let exact = text.parse().ok().and_then(|id: ServiceId| self.service(id)).filter(|s| !s.removing);
        let named = || self.indexes.service_names.get(text).and_then(|id| self.service(*id));
        if let Some(service) = exact.or_else(named) {
            return Ok(service);
        }
        let found = by_prefix(&self.services, text, ServiceId).filter(|s| !s.removing);
        one("service", text, found, |s| format!("{} {}", s.id.short(), s.spec.name))
    }

    /// Finds a network by id, name or prefix of its id. Ignores networks that are being removed.
    ///
    /// # Errors
    /// Returns `NotFound` if nothing matches, and `Conflict` if the prefix matches several networks.
    pub fn find_network(&self, text: &str) -> Result<&Arc<Network>, Refusal> {
        let exact = text.parse().ok().and_then(|id: NetworkId| self.network(id)).filter(|n| !n.removing);
        let named = || self.indexes.network_names.get(text).and_then(|id| self.network(*id));
        if let Some(network) = exact.or_else(named) {
            return Ok(network);
        }
        let found = by_prefix(&self.networks, text, NetworkId).filter(|n| !n.removing);
        one("network", text, found, |n| format!("{} {}", n.id.short(), n.spec.name))
    }

    /// Finds a secret or config by id, name or prefix of its id.
    ///
    /// # Errors
    /// Returns `NotFound` if nothing matches, and `Conflict` if the prefix matches several objects.
    pub fn find_payload(&self, kind: PayloadKind, text: &str) -> Result<&Arc<Payload>, Refusal> {
        let exact = text.parse().ok().and_then(|id: PayloadId| self.payload(id)).filter(|p| p.spec.kind == kind);
        let named = || self.indexes.payload_names.get(&(kind, text.to_owned())).and_then(|id| self.payload(*id));
        if let Some(payload) = exact.or_else(named) {
            return Ok(payload);
        }
        let found = by_prefix(&self.payloads, text, PayloadId).filter(|p| p.spec.kind == kind);
        one(&kind.to_string(), text, found, |p| format!("{} {}", p.id.short(), p.spec.name))
    }

    /// Returns the sessions of a provider's user.
    pub fn oidc_sessions<'a>(&'a self, user: &'a str) -> impl Iterator<Item = &'a Token> {
        let all = self.tokens().map(AsRef::as_ref);
        all.filter(move |token: &&Token| matches!(&token.holder, Holder::Oidc { subject, .. } if subject == user))
    }

    /// Returns the subject of a provider's user. Only sessions know a user's name, and users may choose their names.
    ///
    /// # Errors
    /// Returns an error if no user or several users have this subject or name.
    pub fn find_oidc_user<'a>(&'a self, text: &'a str) -> Result<&'a str, Refusal> {
        if self.subject(SubjectKind::Oidc, text).is_some() || self.oidc_sessions(text).next().is_some() {
            return Ok(text);
        }
        let mut named = self.tokens().filter_map(|token| match &token.holder {
            Holder::Oidc { subject, .. } if token.name == text => Some(subject.as_str()),
            _ => None,
        });
        let first = named.next().ok_or_else(|| Refusal::not_found("user", text))?;
        match named.find(|other| *other != first) {
            Some(other) => {
                Err(Refusal::Conflict(format!("several users have the name {text:?}; use {first:?} or {other:?}")))
            }
            None => Ok(first),
        }
    }

    /// Finds a token by name, id or prefix of its id. Sessions have only an id, because their names are those of users.
    ///
    /// # Errors
    /// Returns `NotFound` if nothing matches, and `Conflict` if the prefix matches several tokens.
    pub fn find_token(&self, text: &str) -> Result<&Arc<Token>, Refusal> {
        match self.tokens().find(|token| !token.is_session() && token.name == text) {
            Some(token) => Ok(token),
            None => {
                one("token", text, by_prefix(&self.tokens, text, TokenId), |t| format!("{} {}", t.id.short(), t.name))
            }
        }
    }

    /// Finds a node by id, hostname or prefix of its id. The name of a host that has joined again means its new node.
    ///
    /// # Errors
    /// Returns `NotFound` if nothing matches, and `Conflict` if the hostname or prefix matches several nodes.
    pub fn find_node(&self, text: &str) -> Result<&Arc<Node>, Refusal> {
        let print = |node: &Node| format!("{} {}", node.id.short(), node.display_name());
        if let Some(node) = text.parse().ok().and_then(|id: NodeId| self.node(id)) {
            return Ok(node);
        }
        // While the old node is a manager, `node demote NAME` may mean either.
        let is_past = |node: &&Arc<Node>| self.has_left(node) && node.spec.role == rswarm_types::spec::Role::Worker;
        let (left, staying): (Vec<_>, Vec<_>) = self.nodes_named(text).partition(is_past);
        match if staying.is_empty() { left } else { staying } {
            named if named.is_empty() => one("node", text, by_prefix(&self.nodes, text, NodeId), print),
            named => one("node", text, named.into_iter(), print),
        }
    }

    /// Returns the node with this hostname that has left the cluster first, if its host or another one has the name now.
    pub fn former_node_named(&self, name: &str) -> Option<&Arc<Node>> {
        self.nodes_named(name).nth(1)?;
        self.nodes_named(name).filter(|node| self.has_left(node)).min_by_key(|node| node.admitted)
    }

    fn has_left(&self, node: &Node) -> bool {
        node.status.state == NodeState::Disconnected || self.host_of(node.id) != Some(node.id)
    }

    /// Finds a slot by `SERVICE.NUMBER`, by `SERVICE.NODE` for a global service, or by Compose's name for its container.
    pub fn find_slot(&self, text: &str) -> Option<(&Arc<Service>, Slot)> {
        self.numbered_slot(text).or_else(|| self.compose_slot(text))
    }

    /// Finds nothing if several projects have chosen the name.
    fn compose_slot(&self, name: &str) -> Option<(&Arc<Service>, Slot)> {
        let number = name.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
        let services = self.services().filter(|service| !service.removing && service.spec.is_compose());
        let mut found = services.filter_map(|service| {
            let mut slots = [1].into_iter().chain(number).map(Slot::Number);
            Some((service, slots.find(|slot| service.spec.container_name(*slot) == name)?))
        });
        found.next().filter(|_| found.next().is_none())
    }

    fn numbered_slot(&self, text: &str) -> Option<(&Arc<Service>, Slot)> {
        let (name, slot) = text.rsplit_once('.')?;
        let service = self.find_service(name).ok().filter(|s| s.spec.name == name || s.id.to_string() == name)?;
        let slot = match slot.parse() {
            Ok(number) => Slot::Number(number),
            Err(_) => Slot::Node(self.find_node(slot).ok()?.id),
        };
        Some((service, slot))
    }

    /// Finds a service's task by id, its container's id, full name (`service.slot.id`), prefix of its id, or slot. For a
    /// slot, returns the running task, or else the latest one that ran.
    ///
    /// # Errors
    /// Returns `NotFound` if nothing matches, and `Conflict` if the prefix matches several tasks.
    pub fn find_task(&self, text: &str) -> Result<&Arc<Task>, Refusal> {
        let text = text.trim_start_matches('/');
        let id = text.rsplit('.').next().unwrap_or(text);
        let is_named = |task: &&Arc<Task>| !task.is_attachment() && (id.len() == text.len() || task.name() == text);
        let id = id.parse().ok().or_else(|| TaskId::from_container_id(id));
        if let Some(task) = id.and_then(|id| self.task(id)).filter(is_named) {
            return Ok(task);
        }
        if let Some((service, slot)) = self.find_slot(text) {
            let age = |task: &&Arc<Task>| (task.running_since > TimestampMs(0), task.created, task.id);
            let key = |task: &&Arc<Task>| (task.status.state == TaskState::Running, age(task));
            if let Some(task) = self.tasks_of_slot(service.id, slot).max_by_key(key) {
                return Ok(task);
            }
        }
        let short = TaskId::in_short_name(text);
        let named = by_prefix(&self.tasks, short, TaskId)
            .filter(|task| short == text || text.starts_with(&format!("{}.", task.spec.name)));
        // Docker's clients print the start of the container's id. Fewer digits could also mean another task's own id.
        let bound = |fill: &str| {
            u128::from_str_radix(&[text, &fill.repeat(32usize.checked_sub(text.len())?)].concat(), 16).ok().map(TaskId)
        };
        let bounds = bound("0").zip(bound("f")).filter(|_| text.len() >= rswarm_types::id::SHORT_ID_LENGTH);
        let others =
            bounds.into_iter().flat_map(|(first, last)| self.tasks.range(first..=last)).map(|(_, row)| &row.record);
        let found = named
            .chain(others.filter(|task| !task.id.to_string().starts_with(text)))
            .filter(|task| !task.is_attachment());
        match one("task", text, found, |t| t.name()) {
            // The record of a container's first task is removed after some restarts.
            Err(Refusal::NotFound { .. }) => {
                let is_named = |task: &&Arc<Task>| task.status.container.is_some_and(|id| id.is_named_by(text));
                let latest = self.tasks().filter(is_named).filter(|task| self.latest_run(task).id == task.id);
                one("task", text, latest, |t| t.name())
            }
            found => found,
        }
    }

    /// Returns the task that runs this task's container now, or that ran it last.
    pub fn latest_run<'a>(&'a self, task: &'a Arc<Task>) -> &'a Arc<Task> {
        let runs = self.tasks_of_slot(task.service, task.slot).filter(|run| run.container() == task.container());
        runs.max_by_key(|run| (run.is_active(), run.created)).unwrap_or(task)
    }
}

/// Returns the records whose printed id starts with the text.
pub(crate) fn by_prefix<'a, K: Ord + Clone, T>(
    table: &'a OrdMap<K, Row<T>>,
    text: &str,
    id: fn(u128) -> K,
) -> impl Iterator<Item = &'a Arc<T>> {
    let bounds = prefix_bounds(text).map(|(first, last)| (id(first), id(last)));
    bounds.into_iter().flat_map(|(first, last)| table.range(first..=last)).map(|(_, row)| &row.record)
}

/// Returns the lowest and the highest id that start with the text.
fn prefix_bounds(text: &str) -> Option<(u128, u128)> {
    let missing = ID_LENGTH.checked_sub(text.len()).filter(|missing| *missing < ID_LENGTH)?;
    let first = from_base36(&format!("{text}{}", "0".repeat(missing))).ok()?;
    let width = u32::try_from(missing).ok().and_then(|m| 36u128.checked_pow(m))?;
    Some((first, first.saturating_add(width - 1)))
}

/// Returns the only match, or an error that explains why there is none.
fn one<'a, T>(
    kind: &str,
    text: &str,
    mut found: impl Iterator<Item = &'a Arc<T>>,
    print: impl Fn(&T) -> String,
) -> Result<&'a Arc<T>, Refusal> {
    let Some(first) = found.next() else {
        return Err(Refusal::not_found(kind, text));
    };
    let Some(second) = found.next() else {
        return Ok(first);
    };
    let mut names = vec![print(first), print(second)];
    names.extend(found.by_ref().take(MATCHES_NAMED - 2).map(|t| print(t)));
    let rest = found.count();
    let count = names.len() + rest;
    let more = if rest > 0 { format!(", and {rest} more") } else { String::new() };
    Err(Refusal::Conflict(format!(
        "{kind} \"{text}\" is ambiguous: {count} match ({}{more})\n       give more characters of the id",
        names.join(", "),
    )))
}
