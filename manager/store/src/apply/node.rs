//! Commands for nodes: admission, sessions, status, roles and removal.
//!
//! Only decisions of users and of the role reconciler change a node's version. Sessions and status changes do not, so
//! that `node update` is not refused because of a short connection loss.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rswarm_types::command::{Answer, RetiredNumber};
use rswarm_types::host_network::HostNetwork;
use rswarm_types::limits::NODE_NUMBER_REST_MS;
use rswarm_types::message::TaskFailure;
use rswarm_types::node::SYMPTOMS_MAX;
use rswarm_types::node::{Membership, Node, NodeDescription, NodeState, NodeStatus};
use rswarm_types::site::SiteChange;
use rswarm_types::spec::{Availability, NodeSpec, Role};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{MemberId, NodeId, Refusal, TaskId, TimestampMs, level};

use super::{Draft, check_version};

/// Period in which a repeated certificate request with the same key gets the same node.
const SAME_KEY_WINDOW: Duration = Duration::from_secs(3_600);

/// The data that a worker sends when it opens a session.
pub(super) struct Session<'a> {
    pub boot_id: &'a str,
    pub description: &'a NodeDescription,
    pub address: Option<IpAddr>,
    pub raft_lost: bool,
}

impl Draft {
    pub(super) fn admit(
        &mut self,
        id: NodeId,
        role: Role,
        key_hash: &[u8; 32],
        address: Option<IpAddr>,
        availability: Availability,
    ) -> Result<Answer, Refusal> {
        if let Some(known) = self.state.node_of_key(key_hash) {
            if known.membership.role != role {
                return Err(Refusal::Conflict(format!(
                    "node {} already joined with this key as a {}\n       join with a new key",
                    known.id, known.membership.role,
                )));
            }
            if self.at.since(known.admitted) > SAME_KEY_WINDOW {
                return Err(Refusal::Conflict(format!(
                    "node {} joined with this key more than an hour ago\n       join with a new key",
                    known.id,
                )));
            }
            return Ok(Answer::Node(known.id));
        }
        if self.state.node(id).is_some() {
            return Err(Refusal::Conflict(format!("node id {id} is already in use")));
        }
        let number = self.next_node_number()?;
        let ingress = self.next_node_ingress()?;
        self.put_node(Node {
            id,
            meta: self.made(),
            spec: NodeSpec { role, availability, ..NodeSpec::default() },
            status: NodeStatus { address, since: self.at, ..NodeStatus::default() },
            membership: Membership { role, ..Membership::default() },
            number,
            ingress,
            admitted: self.at,
            key_hash: *key_hash,
            ..Node::default()
        });
        Ok(Answer::Node(id))
    }

    pub(super) fn update_node(&mut self, id: NodeId, version: u64, spec: &NodeSpec) -> Result<Answer, Refusal> {
        let mut node = self.node(id)?;
        check_version("node", &node.display_name(), node.meta.version, version)?;
        let is_demotion = node.spec.role == Role::Manager && spec.role == Role::Worker;
        // A manager without a vote cannot lead the cluster alone, so a voter is demoted only if another voter stays.
        // Feature level 1 does not check votes.
        let needs_vote = node.membership.is_voter && self.state.level() >= 2;
        let stays = |other: &Arc<Node>| {
            other.id != id && other.spec.role == Role::Manager && (other.membership.is_voter || !needs_vote)
        };
        if is_demotion && !self.state.nodes().any(stays) {
            return Err(last_manager(&node));
        }
        if node.spec != *spec {
            node.spec = spec.clone();
            self.touch(&mut node.meta);
            self.put_node(node);
        }
        Ok(Answer::Done)
    }

    pub(super) fn set_site(&mut self, change: &SiteChange) -> Result<Answer, Refusal> {
        let mut node = self.node(change.node)?;
        if let Some(site) = &change.site {
            node.site.clone_from(site);
        }
        if let Some(address) = change.public_address {
            node.public_address = Some(address).filter(|address| !address.is_unspecified());
        }
        node.seen_address = change.seen_address.or(node.seen_address);
        node.doubt = change.doubt.or(node.doubt).filter(|_| !change.is_proved);
        self.put_node(node);
        Ok(Answer::Done)
    }

    pub(super) fn set_membership(
        &mut self,
        id: NodeId,
        role: Role,
        member: MemberId,
        is_voter: bool,
    ) -> Result<Answer, Refusal> {
        let mut node = self.node(id)?;
        let is_demotion = role == Role::Worker && node.membership.role == Role::Manager;
        let is_other_manager = |other: &Arc<Node>| other.id != id && other.membership.role == Role::Manager;
        if is_demotion && !self.state.nodes().any(is_other_manager) {
            return Err(last_manager(&node));
        }
        let is_taken = |other: &&Arc<Node>| other.id != id && other.membership.member == member;
        if member != MemberId(0)
            && let Some(other) = self.state.nodes().find(is_taken)
        {
            return Err(Refusal::Conflict(format!("member id {:x} belongs to node {}", member.0, other.id)));
        }
        // With a new member id, the node starts with an empty Raft folder, so it has not lost any data.
        let raft_lost = node.membership.raft_lost && node.membership.member == member;
        let membership = Membership { role, member, is_voter, raft_lost };
        if node.membership != membership {
            node.membership = membership;
            self.touch(&mut node.meta);
            self.put_node(node);
        }
        Ok(Answer::Done)
    }

    pub(super) fn remove_node(&mut self, id: NodeId, force: bool) -> Result<Answer, Refusal> {
        let node = self.node(id)?;
        // If the host has joined again, two nodes may have the same name. The error message then contains the id
        // instead.
        let is_only = self.state.nodes().filter(|other| other.display_name() == node.display_name()).count() == 1;
        let name = if is_only { node.display_name() } else { node.id.to_string() };
        if node.spec.role == Role::Manager || node.membership.role == Role::Manager || node.membership.member.0 != 0 {
            return Err(Refusal::Conflict(format!(
                "node {name} is a cluster manager and is a member of the raft cluster\n       \
                 demote it to a worker first: rswarm node demote {name}",
            )));
        }
        let has_joined_again = self.state.level() >= 2 && self.state.host_of(id) != Some(id);
        let is_gone = matches!(node.status.state, NodeState::Down | NodeState::Disconnected) || has_joined_again;
        if !force && !is_gone {
            return Err(Refusal::Conflict(format!(
                "node {name} is {} and not down: it can't be removed\n       \
                 have it leave, by typing there: rswarm leave; or if it is gone for good: rswarm node rm --force {name}",
                node.status.state,
            )));
        }
        if !force {
            self.check_owner_removal(id, &name)?;
        }
        self.forget_holder(id, &name);
        self.forget_reported(id);
        self.changed.nodes.insert(id);
        self.state.remove_node(id);
        let until = TimestampMs(self.at.0.saturating_add(NODE_NUMBER_REST_MS));
        self.state.put_retired(RetiredNumber { number: node.number, until });
        let tasks: Vec<Task> = self.state.tasks_on_node(id).map(|task| task.as_ref().clone()).collect();
        for task in tasks {
            self.orphan(task, "the node was removed");
        }
        Ok(Answer::Done)
    }

    pub(super) fn open_session(
        &mut self,
        id: NodeId,
        session: Session<'_>,
        sandboxes: &[TaskId],
    ) -> Result<Answer, Refusal> {
        let mut node = self.node(id)?;
        let known = session.description.feature_range.1;
        if known > 0 {
            level::admit(known, self.state.level())?;
        }
        if node.status.state != NodeState::Ready {
            node.status.since = self.at;
        }
        node.status.state = NodeState::Ready;
        node.status.message.clear();
        (node.status.grace_until, node.status.is_awaited, node.status.is_left_behind) = (TimestampMs(0), false, false);
        node.status.address = session.address;
        // A manager with a new address, such as a restored one, is no longer where other sites saw it.
        if node
            .description
            .control_address
            .zip(session.description.control_address)
            .is_some_and(|(old, new)| old != new)
        {
            node.seen_address = None;
        }
        node.description = self.understood(session.description);
        session.boot_id.clone_into(&mut node.boot_id);
        // Only a Raft member can lose its Raft data. Below feature level 2, managers from older releases set the flag
        // for other nodes too, and all managers must compute the same state.
        let is_noted = node.membership.member != MemberId(0) || self.state.level() < 2;
        node.membership.raft_lost = session.raft_lost && is_noted;
        node.session_epoch = self.index;
        self.put_node(node);
        self.locate_reported(id, session.description);

        let listed: BTreeSet<TaskId> = sandboxes.iter().copied().collect();
        let is_gone = |task: &&Arc<Task>| {
            task.status.state.is_terminal() && !task.status.sandbox_gone && !listed.contains(&task.id)
        };
        let gone: Vec<Task> = self.state.tasks_on_node(id).filter(is_gone).map(|t| t.as_ref().clone()).collect();
        for mut task in gone {
            task.status.sandbox_gone = true;
            self.put_task(task);
        }
        Ok(Answer::Epoch(self.index))
    }

    pub(super) fn describe_node(&mut self, id: NodeId, description: &NodeDescription) -> Result<Answer, Refusal> {
        let mut node = self.node(id)?;
        self.locate_reported(id, description);
        let description = self.understood(description);
        if node.description != description {
            node.description = description;
            self.put_node(node);
        }
        Ok(Answer::Done)
    }

    pub(super) fn set_edge_version(&mut self, id: NodeId, version: u64) -> Result<Answer, Refusal> {
        let mut node = self.node(id)?;
        if node.description.edge.version != version {
            node.description.edge.version = version;
            self.put_node(node);
        }
        Ok(Answer::Done)
    }

    /// Removes the fields that managers from older releases cannot read, until the cluster has reached the feature
    /// level that introduced them.
    fn understood(&self, description: &NodeDescription) -> NodeDescription {
        let mut known = NodeDescription { volumes: None, ..description.clone() };
        known.symptoms.truncate(if self.state.level() < level::stored::SYMPTOMS_LEVEL { 0 } else { SYMPTOMS_MAX });
        known.pressure.limit();
        let has_addresses = self.state.level() >= level::SAFE_DEFAULTS_LEVEL;
        known.floating.truncate(if has_addresses { rswarm_types::floating::ADDRESSES_MAX } else { 0 });
        known.has_address_hook &= has_addresses;
        if self.state.level() < level::stored::PRESSURE_LEVEL {
            known.pressure = Default::default();
        }
        known.site_paths.truncate(if self.state.has_far_nodes() { self.state.nodes.len() } else { 0 });
        if self.state.level() < 4 {
            known.ports_max = 0;
        }
        if self.state.level() < level::stored::IMAGE_NAMES_LEVEL {
            known.images.iter_mut().for_each(|image| image.namings.clear());
        }
        if self.state.level() < 3 {
            known.network = HostNetwork::default();
            known.edge = Default::default();
        }
        if self.state.level() < 2 {
            (known.is_leaving, known.manager_trouble) = (false, String::new());
            known.volume_plugins.clear();
            known.images.clear();
            known.generic_resources.clear();
            known.devices.clear();
            known.roots = None;
        }
        known
    }

    pub(super) fn set_node_state(
        &mut self,
        id: NodeId,
        epoch: u64,
        state: NodeState,
        message: &str,
        grace_until: TimestampMs,
        (is_awaited, is_left_behind): (bool, bool),
    ) -> Result<Answer, Refusal> {
        let node = self.node(id)?;
        if node.session_epoch != epoch {
            return Ok(Answer::Done);
        }
        let mut status =
            NodeStatus { state, message: message.into(), grace_until, is_left_behind, ..node.status.clone() };
        status.is_awaited |= is_awaited;
        if node.status.state != state {
            status.since = self.at;
        }
        if grace_until > self.at && grace_until != node.status.grace_until {
            status.grace_at = self.at;
        }
        if status != node.status {
            self.put_node(Node { status, ..node });
        }
        Ok(Answer::Done)
    }

    /// Marks a task as orphaned and its sandbox as gone, because its agent will never report again.
    pub(super) fn orphan(&mut self, mut task: Task, reason: &str) {
        if task.is_attachment() {
            return self.drop_place(&task);
        }
        if task.status.state < TaskState::Assigned || task.status.sandbox_gone {
            return;
        }
        if !task.status.state.is_terminal() {
            task.status.state = TaskState::Orphaned;
            task.status.message = "orphaned".into();
            (task.status.error, task.status.error_kind) = (reason.into(), self.state.storable(TaskFailure::Other));
            task.status.at = self.wall;
            task.status.applied = self.at;
        }
        task.status.sandbox_gone = true;
        self.put_task(task);
    }
}

fn last_manager(node: &Node) -> Refusal {
    Refusal::Conflict(format!(
        "node {} is the last manager of the cluster: it can't be demoted\n       \
         promote another node first: rswarm node promote NODE",
        node.display_name(),
    ))
}
