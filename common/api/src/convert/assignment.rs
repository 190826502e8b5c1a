//! Conversions for the desired state of a node.

use rswarm_types::NetworkId;
use rswarm_types::assignment::*;
use rswarm_types::delta::{Delta, Digests, Gone};
use rswarm_types::network::Addresses;

use crate::pb;
use crate::wire::{Wire, WireError, required, wire_struct};

wire_struct!(LogId => pb::LogId { era, term, index });
wire_struct!(AssignedTask => pb::AssignedTask {
    files_version, deploy, leaves_container, allow_from, egress,
    id, service, desired, state, stop_at, attachments, ingress, ports, access, is_pinned, may_resume, starts_alone, priority,
    source_files, moved_container, project_labels, exposed, registry_auth, fallback_auth, next_image, host;
    slot, spec
});
wire_struct!(AssignedNetwork => pb::AssignedNetwork {
    id, name, driver, vni, blocks, internal, ingress, mtu, encrypted, is_isolating, parent, config_from
});
wire_struct!(AssignedService => pb::AssignedService { id, name, mode, balance, vips, aliases, ports, access, is_stateful, stack, port_home, container_prefix, caller_name });
wire_struct!(Endpoint => pb::Endpoint {
    task, service, node, node_number, spec_version, state, addresses, ingress, hostname, container; slot
});
wire_struct!(Peer => pb::Peer { id, number, address, addresses, is_up, ingress, tunnel_keys, path_mtu, site, is_apart, public, control });
wire_struct!(NodeOrders => pb::NodeOrders {
    id, number, ingress, role, member, control, data_path_port, encrypted_port, cluster, level, deployer_folders,
    site, has_sites, is_apart, port_allow, cleanup, tries_tunnels, floating
});
wire_struct!(Assignments => pb::Assignments {
    tasks, payloads, networks, services, endpoints, peers, edge, volumes, managers, now; log_id, node
});
wire_struct!(Digests => pb::Digests { peers, endpoints, edge });

impl Wire for Delta {
    type Pb = pb::AssignmentChanges;
    fn to_pb(&self) -> pb::AssignmentChanges {
        let Gone { tasks, networks, services, endpoints, peers, payloads, volumes, edge } = &self.gone;
        pb::AssignmentChanges {
            from: Some(self.from.to_pb()),
            changed: Some(self.changed.to_pb()),
            gone_tasks: tasks.to_pb(),
            gone_networks: networks.to_pb(),
            gone_services: services.to_pb(),
            gone_endpoints: endpoints.to_pb(),
            gone_peers: peers.to_pb(),
            gone_payloads: payloads.to_pb(),
            gone_volumes: volumes.to_pb(),
            gone_edge: *edge,
            edge: self.edge.to_pb(),
        }
    }
    fn from_pb(pb: pb::AssignmentChanges) -> Result<Self, WireError> {
        Ok(Self {
            from: required(pb.from, "AssignmentChanges.from")?,
            changed: required(pb.changed, "AssignmentChanges.changed")?,
            gone: Gone {
                tasks: Wire::from_pb(pb.gone_tasks)?,
                networks: Wire::from_pb(pb.gone_networks)?,
                services: Wire::from_pb(pb.gone_services)?,
                endpoints: Wire::from_pb(pb.gone_endpoints)?,
                peers: Wire::from_pb(pb.gone_peers)?,
                payloads: Wire::from_pb(pb.gone_payloads)?,
                volumes: Wire::from_pb(pb.gone_volumes)?,
                edge: pb.gone_edge,
            },
            edge: Wire::from_pb(pb.edge)?,
        })
    }
}

/// Addresses on a network.
impl Wire for (NetworkId, Addresses) {
    type Pb = pb::VirtualIp;
    fn to_pb(&self) -> pb::VirtualIp {
        pb::VirtualIp { network: self.0.to_pb(), addresses: self.1.to_pb() }
    }
    fn from_pb(pb: pb::VirtualIp) -> Result<Self, WireError> {
        Ok((Wire::from_pb(pb.network)?, Wire::from_pb(pb.addresses)?))
    }
}

/// Aliases on a network.
impl Wire for (NetworkId, Vec<String>) {
    type Pb = pb::NetworkAliases;
    fn to_pb(&self) -> pb::NetworkAliases {
        pb::NetworkAliases { network: self.0.to_pb(), aliases: self.1.clone() }
    }
    fn from_pb(pb: pb::NetworkAliases) -> Result<Self, WireError> {
        Ok((Wire::from_pb(pb.network)?, pb.aliases))
    }
}
