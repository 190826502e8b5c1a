//! Conversions for the objects of the replicated state.

use rswarm_types::TaskId;
use rswarm_types::cluster::{Cluster, GossipKey, GossipKeys, JoinTokens, Meta, RootCa, RootChange, UnlockKey};
use rswarm_types::floating::{AddressChange, AddressReport, AddressVerb, FloatingAddress};
use rswarm_types::host_network::HostNetwork;
use rswarm_types::message::{StopReason, TaskFailure, UpdateResult};
use rswarm_types::network::{Addresses, Lease, LocalNetwork, Network, SubnetBlock};
use rswarm_types::node::{
    GenericResource, HeldImage, Membership, Naming, Node, NodeDescription, NodeState, NodeStatus, PortProblem, Roots,
};
use rswarm_types::service::{
    KeptAddresses, Rebalance, RegistryAuth, Revision, RunState, Scaling, Service, SlotFailure, Tally, Trial,
    UpdateState, UpdateStatus, VirtualIp,
};
use rswarm_types::site::{Doubt, PathState, SiteChange, SitePath, SiteProbe};
use rswarm_types::task::{Attachment, EndpointState, Failover, Slot, Switch, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};

use crate::pb;
use crate::wire::{Wire, WireError, required, wire_enum, wire_struct};

wire_enum!(NodeState { Unknown = 0, Down = 1, Ready = 2, Disconnected = 3 });
wire_enum!(UpdateState {
    Updating = 0, Paused = 1, Completed = 2, RollbackStarted = 3, RollbackPaused = 4, RollbackCompleted = 5
});
wire_enum!(DesiredState { Ready = 0, Running = 1, Shutdown = 2, Remove = 3 });
wire_enum!(StopReason {
    Other = 0, Replaced = 1, Volume = 2, VolumeDrained = 3, NodeDrained = 4,
    NodeUnavailable = 5, WaitsForData = 6, WaitsForServices = 7, Held = 8, WaitsForBackup = 9,
    WaitsForImage = 10, StoppedByUser = 11, RestartedByUser = 12, UpdateWaitsForServices = 13, Frozen = 14, NodeLost = 15,
    WaitsForJobs = 16
});
wire_enum!(UpdateResult { Other = 0, RolledBack = 1 });
wire_enum!(Switch { Stop = 0, Start = 1 });
wire_enum!(Failover { StandIn = 0, Return = 1 });
wire_enum!(TaskFailure {
    Other = 0, Exit = 1, HostRestarted = 2, Unhealthy = 3, Held = 4, StopHook = 5
});
wire_enum!(EndpointState { Starting = 0, Ready = 1, Draining = 2, Dead = 3 });

wire_struct!(Meta => pb::Meta { version, created_at, updated_at });
wire_struct!(RootCa => pb::RootCa { certificate, key });
wire_struct!(JoinTokens => pb::JoinTokens { worker, manager });
wire_struct!(GossipKey => pb::GossipKey { id, secret });
wire_struct!(GossipKeys => pb::GossipKeys { keys, primary, changed });
wire_struct!(RootChange => pb::RootChange { next, cross, count });
impl Wire for UnlockKey {
    type Pb = bytes::Bytes;
    fn to_pb(&self) -> bytes::Bytes {
        self.0.to_pb()
    }
    fn from_pb(pb: bytes::Bytes) -> Result<Self, WireError> {
        <[u8; Self::BYTES]>::from_pb(pb).map(Self)
    }
}
wire_struct!(Cluster => pb::Cluster { id, era, feature_level, unlock_key, former_unlock_key, root_change, open_names, addresses; meta, spec, root, tokens, gossip });
wire_struct!(Roots => pb::Roots { trusted, signed_by });
wire_struct!(FloatingAddress => pb::FloatingAddress { address, constraints, holder, is_paused });
wire_enum!(AddressVerb { Create = 0, Move = 1, Remove = 2 });
wire_struct!(AddressChange => pb::AddressChange { verb, address, constraints, to, from });
wire_struct!(AddressReport => pb::AddressReport { address, problem });
wire_struct!(PortProblem => pb::PortProblem { port, protocol, reason });
wire_struct!(GenericResource => pb::GenericResource { kind, count, names });
wire_struct!(HeldImage => pb::HeldImage { names, digest, is_local, namings; platform });
wire_struct!(Naming => pb::Naming { name, at, is_local, is_untrusted });
wire_struct!(NodeStatus => pb::NodeStatus { state, message, address, since, grace_until, grace_at, is_awaited, is_left_behind });
wire_enum!(PathState { Direct = 0, Relayed = 1, Unreachable = 2 });
wire_struct!(SitePath => pb::SitePath { site, state });
wire_struct!(SiteProbe => pb::SiteProbe { state, round_trip_us, mtu });
wire_enum!(Doubt { Unchecked = 0, Unproved = 1 });
wire_struct!(SiteChange => pb::SiteChange { node, site, public_address, seen_address, doubt, is_proved });
wire_struct!(Membership => pb::Membership { role, member, is_voter, raft_lost });
wire_struct!(Node => pb::Node {
    id, number, session_epoch, boot_id, key_hash, ingress, admitted, site, public_address, seen_address, doubt;
    meta, spec, description, status, membership
});
wire_struct!(SubnetBlock => pb::SubnetBlock { subnet, gateway, range });
wire_struct!(Network => pb::Network { id, vni, blocks, removing; meta, spec });
impl Wire for LocalNetwork {
    type Pb = pb::LocalNetwork;
    fn to_pb(&self) -> pb::LocalNetwork {
        let user = |(task, addresses): (&TaskId, &Addresses)| pb::NetworkUser {
            task: task.to_pb(),
            addresses: addresses.to_pb(),
        };
        pb::LocalNetwork {
            network: Some(self.network.to_pb()),
            users: self.users.iter().map(user).collect(),
            last: self.last.to_pb(),
            leases: self.leases.to_pb(),
        }
    }
    fn from_pb(pb: pb::LocalNetwork) -> Result<Self, WireError> {
        let user = |user: pb::NetworkUser| Ok((Wire::from_pb(user.task)?, Wire::from_pb(user.addresses)?));
        Ok(Self {
            network: required(pb.network, "LocalNetwork.network")?,
            users: pb.users.into_iter().map(user).collect::<Result<_, _>>()?,
            last: Wire::from_pb(pb.last)?,
            leases: Wire::from_pb(pb.leases)?,
        })
    }
}

wire_struct!(Lease => pb::AddressLease { name, addresses });

wire_struct!(SlotFailure => pb::SlotFailure { at; slot });
wire_struct!(Tally => pb::Tally { requests, errors });
wire_struct!(Trial => pb::Trial { is_promoted, since, counted_at, unanswered_at_start; canaries, old });
wire_struct!(UpdateStatus => pb::UpdateStatus {
    state, message, started, last_slot, started_at, completed_at, failures, trial, rejected, placed, result,
    stop_grace
});
wire_struct!(Rebalance => pb::Rebalance { started, limit, moved, is_over, message });
wire_struct!(Revision => pb::Revision { number, replaced_at, was_up, author; spec });
wire_struct!(Scaling => pb::Scaling { at, from, to, reason });
wire_struct!(VirtualIp => pb::VirtualIp { network, addresses });
wire_struct!(KeptAddresses => pb::KeptAddresses { network, addresses; slot });
wire_struct!(Service => pb::Service {
    id, previous, spec_version, revision, revisions, last_run, scalings, ports, vips, update, rebalance, removing,
    image_port, registry_auth, author, skips_run, is_unchanged, login_registries, kept_addresses, image_watch, run_state;
    meta, spec
});

/// Services from before feature level 6 have no such message.
impl crate::Wire for RunState {
    type Pb = Option<pb::RunState>;

    fn to_pb(&self) -> Self::Pb {
        let Self { is_stopped, restarted, order, is_restart, created_version } = self;
        let own = || pb::RunState {
            is_stopped: *is_stopped,
            restarted: restarted.0,
            order: Some(order.to_pb()),
            is_restart: *is_restart,
            created_version: *created_version,
        };
        (*self != Self::default()).then(own)
    }

    fn from_pb(pb: Self::Pb) -> Result<Self, crate::WireError> {
        let pb::RunState { is_stopped, restarted, order, is_restart, created_version } = pb.unwrap_or_default();
        let order = crate::Wire::from_pb(order.unwrap_or_default())?;
        Ok(Self { is_stopped, restarted: rswarm_types::TimestampMs(restarted), order, is_restart, created_version })
    }
}

wire_struct!(TaskStatus => pb::TaskStatus {
    state, message, error, exit_code, pid, at, applied, host_ports, sandbox_gone, lacks_space, image_port,
    image_volumes, fetch, error_kind, container, switched, shared_mounts, disk_mounts, is_only_created,
    is_checked
});
wire_struct!(Attachment => pb::Attachment { network, addresses, aliases });

/// Empty addresses are omitted from the message.
impl Wire for Addresses {
    type Pb = Option<pb::Addresses>;
    fn to_pb(&self) -> Self::Pb {
        (!self.is_empty()).then(|| pb::Addresses { v4: self.v4.to_pb(), v6: self.v6.to_pb() })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::Addresses { v4, v6 } = pb.unwrap_or_default();
        Ok(Self { v4: Wire::from_pb(v4)?, v6: Wire::from_pb(v6)? })
    }
}

/// The message is absent if the node does not report its network.
impl Wire for HostNetwork {
    type Pb = Option<pb::HostNetwork>;
    fn to_pb(&self) -> Self::Pb {
        let Self { routes, resolvers, gateways } = self;
        let is_known = *self != Self::default();
        is_known.then(|| pb::HostNetwork {
            routes: routes.to_pb(),
            resolvers: resolvers.to_pb(),
            gateways: gateways.to_pb(),
        })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::HostNetwork { routes, resolvers, gateways } = pb.unwrap_or_default();
        Ok(Self {
            routes: Wire::from_pb(routes)?,
            resolvers: Wire::from_pb(resolvers)?,
            gateways: Wire::from_pb(gateways)?,
        })
    }
}

impl Wire for RegistryAuth {
    type Pb = String;
    fn to_pb(&self) -> String {
        self.0.clone()
    }
    fn from_pb(pb: String) -> Result<Self, WireError> {
        Ok(Self(pb))
    }
}

impl Wire for TaskState {
    type Pb = u32;
    fn to_pb(&self) -> u32 {
        u32::from(*self as u16)
    }
    fn from_pb(pb: u32) -> Result<Self, WireError> {
        u16::try_from(pb)
            .ok()
            .and_then(Self::from_number)
            .ok_or_else(|| WireError::Unknown { what: "task state", value: pb.to_string() })
    }
}

impl Wire for Slot {
    type Pb = pb::Slot;
    fn to_pb(&self) -> pb::Slot {
        match self {
            Self::Number(number) => pb::Slot { number: *number, node: Default::default() },
            Self::Node(node) => pb::Slot { number: 0, node: node.to_pb() },
        }
    }
    fn from_pb(pb: pb::Slot) -> Result<Self, WireError> {
        if pb.node.is_empty() { Ok(Self::Number(pb.number)) } else { Wire::from_pb(pb.node).map(Self::Node) }
    }
}

impl Wire for NodeDescription {
    type Pb = pb::NodeDescription;
    fn to_pb(&self) -> pb::NodeDescription {
        pb::NodeDescription {
            hostname: self.hostname.clone(),
            platform: Some(self.platform.to_pb()),
            cpus: self.cpus.to_pb(),
            memory: self.memory.to_pb(),
            engine_version: self.engine_version.clone(),
            engine_labels: self.engine_labels.clone(),
            data_path_address: self.data_path_address.to_pb(),
            control_address: self.control_address.to_pb(),
            port_problems: self.port_problems.to_pb(),
            addresses: self.addresses.to_pb(),
            tunnel_keys: self.tunnel_keys.to_pb(),
            feature_min: self.feature_range.0,
            feature_max: self.feature_range.1,
            is_leaving: self.is_leaving,
            manager_trouble: self.manager_trouble.clone(),
            volume_plugins: self.volume_plugins.clone(),
            volumes: self.volumes.as_ref().map(|all| pb::HeldVolumes { all: all.to_pb() }),
            images: self.images.to_pb(),
            generic_resources: self.generic_resources.to_pb(),
            devices: self.devices.clone(),
            roots: self.roots.to_pb(),
            path_mtu: self.path_mtu,
            ports_max: self.ports_max,
            symptoms: self.symptoms.to_pb(),
            pressure: self.pressure.to_pb(),
            site_paths: self.site_paths.to_pb(),
            has_address_hook: self.has_address_hook,
            floating: self.floating.to_pb(),
            former: self.former.to_pb(),
            network: self.network.to_pb(),
            edge: self.edge.to_pb(),
        }
    }
    fn from_pb(pb: pb::NodeDescription) -> Result<Self, WireError> {
        Ok(Self {
            hostname: pb.hostname,
            platform: required(pb.platform, "NodeDescription.platform")?,
            cpus: Wire::from_pb(pb.cpus)?,
            memory: Wire::from_pb(pb.memory)?,
            engine_version: pb.engine_version,
            engine_labels: pb.engine_labels,
            data_path_address: Wire::from_pb(pb.data_path_address)?,
            control_address: Wire::from_pb(pb.control_address)?,
            port_problems: Wire::from_pb(pb.port_problems)?,
            addresses: Wire::from_pb(pb.addresses)?,
            tunnel_keys: Wire::from_pb(pb.tunnel_keys)?,
            feature_range: (pb.feature_min, pb.feature_max),
            is_leaving: pb.is_leaving,
            manager_trouble: pb.manager_trouble,
            volume_plugins: pb.volume_plugins,
            volumes: pb.volumes.map(|held| Wire::from_pb(held.all)).transpose()?,
            images: Wire::from_pb(pb.images)?,
            generic_resources: Wire::from_pb(pb.generic_resources)?,
            devices: pb.devices,
            roots: Wire::from_pb(pb.roots)?,
            path_mtu: pb.path_mtu,
            ports_max: pb.ports_max,
            symptoms: Wire::from_pb(pb.symptoms)?,
            pressure: Wire::from_pb(pb.pressure)?,
            site_paths: Wire::from_pb(pb.site_paths)?,
            has_address_hook: pb.has_address_hook,
            floating: Wire::from_pb(pb.floating)?,
            former: Wire::from_pb(pb.former)?,
            edge: Wire::from_pb(pb.edge)?,
            network: Wire::from_pb(pb.network)?,
        })
    }
}

/// A task with the status that its worker reported.
impl Wire for (TaskId, TaskStatus) {
    type Pb = pb::TaskReport;
    fn to_pb(&self) -> pb::TaskReport {
        pb::TaskReport { task: self.0.to_pb(), status: Some(self.1.to_pb()) }
    }
    fn from_pb(pb: pb::TaskReport) -> Result<Self, WireError> {
        Ok((Wire::from_pb(pb.task)?, required(pb.status, "TaskReport.status")?))
    }
}
