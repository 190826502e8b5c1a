//! The objects that a log entry changed. Reconcilers and dispatchers look only at these.

use std::collections::BTreeSet;

use rswarm_types::{GroupId, NetworkId, NodeId, PayloadId, ServiceId, TaskId};

use crate::State;

/// Ids of the records that a log entry created, changed or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    pub cluster: bool,
    pub nodes: BTreeSet<NodeId>,
    pub networks: BTreeSet<NetworkId>,
    pub services: BTreeSet<ServiceId>,
    pub tasks: BTreeSet<TaskId>,
    /// Services of [`Self::tasks`]. Listed separately because the record of a removed task no longer exists.
    pub task_services: BTreeSet<ServiceId>,
    /// Nodes of [`Self::tasks`].
    pub task_nodes: BTreeSet<NodeId>,
    pub payloads: BTreeSet<PayloadId>,
    /// Whether a certificate or a key of the edge was created, changed or removed.
    pub certificates: bool,
    /// Whether one of [`Self::services`] has or had labels for the edge, or was created or removed while another one
    /// has them.
    pub routes: bool,
    /// Groups of volumes whose record or settings changed.
    pub groups: BTreeSet<GroupId>,
    /// Whether the settings of a volume or a backup target were created, changed or removed.
    pub policies: bool,
    /// Stacks whose data may have other settings now, or may need to be managed.
    pub stacks: BTreeSet<String>,
    /// Whether a user, group, token or allowance was created, changed or removed. The audit log does not count.
    pub access: bool,
}

impl Changed {
    /// Returns all objects of a state as changed. A new leader needs this, and every subscriber after a snapshot was
    /// installed.
    pub fn everything(state: &State) -> Self {
        Self {
            cluster: true,
            nodes: state.nodes().map(|n| n.id).collect(),
            networks: state.networks().map(|n| n.id).collect(),
            services: state.services().map(|s| s.id).collect(),
            tasks: state.tasks().map(|t| t.id).collect(),
            task_services: state.tasks().map(|t| t.service).collect(),
            task_nodes: state.tasks().filter_map(|t| t.node).collect(),
            payloads: state.payloads().map(|payload| payload.id).collect(),
            certificates: true,
            routes: true,
            groups: state.volume_groups().map(|group| group.id).collect(),
            policies: true,
            stacks: state.stacks().map(|stack| stack.name.clone()).collect(),
            access: true,
        }
    }

    /// Returns whether the entry changed nothing except the cluster time.
    pub fn is_empty(&self) -> bool {
        !self.cluster
            && self.nodes.is_empty()
            && self.networks.is_empty()
            && self.services.is_empty()
            && self.tasks.is_empty()
            && self.payloads.is_empty()
            && !self.certificates
            && self.groups.is_empty()
            && !self.concerns_volume_settings()
            && !self.access
    }

    /// Returns whether the settings of any volume may have changed.
    pub fn concerns_volume_settings(&self) -> bool {
        self.policies || !self.stacks.is_empty()
    }

    /// Returns whether the routes or certificates of the edge may have changed.
    pub fn concerns_edge(&self) -> bool {
        self.cluster || !self.payloads.is_empty() || self.certificates || self.routes
    }

    /// Adds the changes of another entry.
    pub fn merge(&mut self, other: &Self) {
        self.cluster |= other.cluster;
        self.nodes.extend(&other.nodes);
        self.networks.extend(&other.networks);
        self.services.extend(&other.services);
        self.tasks.extend(&other.tasks);
        self.task_services.extend(&other.task_services);
        self.task_nodes.extend(&other.task_nodes);
        self.payloads.extend(&other.payloads);
        self.certificates |= other.certificates;
        self.routes |= other.routes;
        self.groups.extend(&other.groups);
        self.policies |= other.policies;
        self.stacks.extend(other.stacks.iter().cloned());
        self.access |= other.access;
    }
}
