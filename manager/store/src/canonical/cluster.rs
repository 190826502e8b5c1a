//! The bytes of the cluster and its nodes.

use rswarm_types::TunnelKey;
use rswarm_types::cluster::{Cluster, GossipKey, GossipKeys, JoinTokens, Meta, RootCa, RootChange};
use rswarm_types::command::RetiredNumber;
use rswarm_types::host_network::HostNetwork;
use rswarm_types::node::Symptom;
use rswarm_types::node::{
    GenericResource, HeldImage, Membership, Naming, Node, NodeDescription, NodeState, NodeStatus, PortProblem, Roots,
};
use rswarm_types::pressure::{CleanupSpec, MemoryKill, Pressure, Priority, Resource, Shortage};
use rswarm_types::site::{Doubt, PathState, SitePath};
use rswarm_types::spec::{Availability, ClusterSpec, Control, NodeSpec, Platform, Role};
use rswarm_types::volume::{HeldVolume, VolumeLocation};

use super::Canonical;

unit_enums! {
    Role { Worker = 0, Manager = 1 }
    Availability { Active = 0, Pause = 1, Drain = 2 }
    Control { None = 0, Read = 1, Full = 2 }
    Priority { Normal = 0, Low = 1, High = 2 }
    Resource { Memory = 0, Disk = 1, Inodes = 2, Processes = 3 }
    Doubt { Unchecked = 0, Unproved = 1 }
    PathState { Direct = 0, Relayed = 1, Unreachable = 2 }
    NodeState { Unknown = 0, Down = 1, Ready = 2, Disconnected = 3 }
}

records! {
    Meta { version, created_at, updated_at }
    RootCa { certificate, key }
    RootChange { next, cross, count }
    JoinTokens { worker, manager }
    ClusterSpec {
        name, labels, address_pools, subnet_bits, data_path_port, encrypted_port, cert_expiry, task_history_limit,
        snapshot_interval, heartbeat, moves_per_hour, autolock, notify, entries_kept, roots_counted, edge, ui;;;
        traffic, cleanup
    }
    GossipKey { id, secret }
    GossipKeys { keys, primary, changed }
    Cluster {
        id, meta, spec, root, tokens, gossip, era, feature_level, unlock_key, former_unlock_key, root_change;;;
        open_names
    }
    NodeSpec { name, labels, role, availability, control }
    Platform { os, architecture }
    PortProblem { port, protocol, reason }
    NodeDescription {
        hostname, platform, cpus, memory, engine_version, engine_labels, data_path_address, control_address,
        addresses, port_problems, feature_range, tunnel_keys, is_leaving, manager_trouble,
        volume_plugins, images, generic_resources, devices, roots, path_mtu, former, network, edge, ports_max;
        volumes;; symptoms, site_paths, pressure
    }
    Symptom { service, task, port }
    Pressure { shortages, kills, tightness }
    Shortage { resource, is_exhausted, largest, growing;; is_other_disk }
    MemoryKill { service, task, is_at_limit }
    CleanupSpec { clean_at, keep_logs }
    SitePath { site, state }
    HeldVolume { name, stack, storage, containers, covered }
    VolumeLocation { volume, service, slot, node, at, has_run, force_update, left, had_data, is_guest, containers, covered; is_on_own_disk;; stack, storage }
    HostNetwork { routes, resolvers, gateways }
    Roots { trusted, signed_by }
    GenericResource { kind, count, names }
    HeldImage { names, digest, platform, is_local, namings }
    Naming { name, at, is_local, is_untrusted }
    NodeStatus { state, message, address, since, grace_until, grace_at;; is_awaited, is_left_behind }
    Membership { role, member, is_voter, raft_lost }
    Node {
        id, meta, spec, description, status, membership, number, ingress, admitted, session_epoch, boot_id, key_hash;
        public_address, seen_address, doubt;; site
    }
    RetiredNumber { number, until }
}

impl Canonical for TunnelKey {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }
}
