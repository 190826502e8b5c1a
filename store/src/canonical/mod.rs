//! Converts records to bytes for the digest. These bytes are never written to disk or sent to other nodes.
//!
//! Each implementation destructures its type without `..`. A new field therefore does not compile until it is part of
//! the digest.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use rswarm_types::cluster::{Cluster, GossipKey, GossipKeys, JoinTokens, Meta, RootCa, RootChange, UnlockKey};
use rswarm_types::command::{Answer, Fate, Home, RequestRecord, RestartHistory, RetiredNumber, StackOutcome};
use rswarm_types::edge::certificate::{Account, Backoff, EdgeKeys, Issued, ManagedCertificate, Method, Order, Proof};
use rswarm_types::edge::settings::{AcmeSpec, EdgeSpec};
use rswarm_types::edge::table::{Confidential, EdgeStatus, PortState};
use rswarm_types::host_network::HostNetwork;
use rswarm_types::network::{Addresses, Network, SubnetBlock};
use rswarm_types::node::{
    GenericResource, HeldImage, Membership, Naming, Node, NodeDescription, NodeState, NodeStatus, PortProblem, Roots,
};
use rswarm_types::payload::{Content, Payload, PayloadKind, PayloadSpec, Version};
use rswarm_types::service::{Rebalance, RegistryAuth, Revision, Scaling, Service, SlotFailure, UpdateState, VirtualIp};
use rswarm_types::spec::autoscale::{Autoscale, ScheduledMin};
use rswarm_types::spec::container::DnsConfig;
use rswarm_types::spec::{
    Availability, Balance, BindOptions, ClusterSpec, ContainerSpec, Control, Dependency, DependencyCondition,
    EndpointMode, EndpointSpec, FailureAction, FileRef, Healthcheck, HostAddress, HostEntry, Ipam, LogDriver, Mount,
    MountKind, NetworkAttachment, NetworkDriver, NetworkSpec, NodeSpec, OnUpdate, Overlap, Placement, Platform,
    PortConfig, PortRange, Privileges, Protocol, PublishMode, Resources, RestartCondition, RestartPolicy, Role,
    Schedule, ServiceMode, ServiceSpec, SpreadPreference, SubnetSpec, TaskSpec, TmpfsOptions, Ulimit, UpdateConfig,
    UpdateOrder, VolumeOptions,
};
use rswarm_types::task::{Attachment, Slot, Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::validate::Violation;
use rswarm_types::{
    Bytes, ClusterId, MemberId, NanoCpus, NetworkId, NodeId, PayloadId, Ratio, Refusal, RequestId, ServiceId, TaskId,
    TimestampMs, TunnelKey,
};

use crate::digest::RowHash;

/// A type with a unique byte representation: different values always give different bytes.
pub(crate) trait Canonical {
    fn write(&self, out: &mut Vec<u8>);
}

macro_rules! integers {
    ($($type:ty),*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            out.extend_from_slice(&self.to_le_bytes());
        }
    })* };
}
integers!(u8, u16, u32, u64, u128, i32, i64);

macro_rules! wrappers {
    ($($type:ty),*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            let Self(inner) = self;
            inner.write(out);
        }
    })* };
}
wrappers!(
    ClusterId,
    NodeId,
    ServiceId,
    TaskId,
    NetworkId,
    PayloadId,
    RequestId,
    MemberId,
    Ratio,
    TimestampMs,
    Bytes,
    NanoCpus,
    RegistryAuth,
    Confidential,
    UnlockKey
);

/// The options after a semicolon have no bytes if they are `None`, so that older states keep their digests.
macro_rules! records {
    ($($type:ty { $($field:ident),* $(,)? $(; $($option:ident),*)? })*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            let Self { $($field,)* $($($option),*)? } = self;
            $($field.write(out);)*
            $($(if let Some(value) = $option {
                stringify!($option).write(out);
                value.write(out);
            })*)?
        }
    })* };
}

macro_rules! unit_enums {
    ($($type:ident { $($variant:ident = $number:literal),* $(,)? })*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            out.push(match self { $(Self::$variant => $number),* });
        }
    })* };
}

// The modules use the macros above.
mod access;
mod alerts;
mod canaries;
mod history;
mod ui;
mod volumes;

impl Canonical for bool {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
}

impl Canonical for str {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        out.extend_from_slice(self.as_bytes());
    }
}

impl Canonical for String {
    fn write(&self, out: &mut Vec<u8>) {
        self.as_str().write(out);
    }
}

impl<const N: usize> Canonical for [u8; N] {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
}

impl<T: Canonical> Canonical for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        self.iter().for_each(|item| item.write(out));
    }
}

impl<T: Canonical> Canonical for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        self.iter().for_each(|item| item.write(out));
    }
}

impl<T: Canonical> Canonical for Arc<T> {
    fn write(&self, out: &mut Vec<u8>) {
        T::write(self, out);
    }
}

impl<A: Canonical, B: Canonical> Canonical for (A, B) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }
}

impl<K: Canonical, V: Canonical> Canonical for BTreeMap<K, V> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        for (key, value) in self {
            key.write(out);
            value.write(out);
        }
    }
}

impl Canonical for Duration {
    fn write(&self, out: &mut Vec<u8>) {
        self.as_nanos().write(out);
    }
}

impl Canonical for Ipv4Addr {
    fn write(&self, out: &mut Vec<u8>) {
        self.octets().write(out);
    }
}

impl Canonical for Ipv6Addr {
    fn write(&self, out: &mut Vec<u8>) {
        self.octets().write(out);
    }
}

impl Canonical for TunnelKey {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }
}

impl Canonical for IpAddr {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::V4(address) => {
                out.push(4);
                address.write(out);
            }
            Self::V6(address) => {
                out.push(6);
                address.write(out);
            }
        }
    }
}

impl Canonical for HostAddress {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ip(address) => address.write(out),
            Self::Node => out.push(0),
        }
    }
}

impl Canonical for Content {
    fn write(&self, out: &mut Vec<u8>) {
        let Self { bytes, is_template } = self;
        (bytes.len() as u64).write(out);
        out.extend_from_slice(bytes);
        is_template.write(out);
    }
}

impl Canonical for Arc<[u8]> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        out.extend_from_slice(self);
    }
}

impl Canonical for PortState {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Closed => out.push(0),
            Self::Open => out.push(1),
            Self::Taken(holder) => {
                out.push(2);
                holder.write(out);
            }
        }
    }
}

impl Canonical for OnUpdate {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Restart => out.push(0),
            Self::Exchange { signal } => {
                out.push(1);
                signal.write(out);
            }
            Self::Keep => out.push(2),
        }
    }
}

impl Canonical for SocketAddr {
    fn write(&self, out: &mut Vec<u8>) {
        self.ip().write(out);
        self.port().write(out);
        if let Self::V6(v6) = self {
            v6.scope_id().write(out);
        }
    }
}

impl Canonical for IpNet {
    fn write(&self, out: &mut Vec<u8>) {
        self.addr().write(out);
        self.prefix_len().write(out);
    }
}

impl Canonical for TaskState {
    fn write(&self, out: &mut Vec<u8>) {
        (*self as u16).write(out);
    }
}

impl Canonical for Slot {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Number(number) => {
                out.push(0);
                number.write(out);
            }
            Self::Node(node) => {
                out.push(1);
                node.write(out);
            }
        }
    }
}

impl Canonical for ServiceMode {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Replicated { replicas } => {
                out.push(0);
                replicas.write(out);
            }
            Self::Global => out.push(1),
            Self::ReplicatedJob { completions, max_concurrent } => {
                out.push(2);
                completions.write(out);
                max_concurrent.write(out);
            }
            Self::GlobalJob => out.push(3),
        }
    }
}

unit_enums! {
    Method { Http01 = 0, TlsAlpn01 = 1, Dns01 = 2 }
    Role { Worker = 0, Manager = 1 }
    Availability { Active = 0, Pause = 1, Drain = 2 }
    Control { None = 0, Read = 1, Full = 2 }
    NodeState { Unknown = 0, Down = 1, Ready = 2, Disconnected = 3 }
    NetworkDriver { Overlay = 0, Host = 1, Null = 2, Bridge = 3, Macvlan = 4 }
    MountKind { Volume = 0, Bind = 1, Tmpfs = 2 }
    RestartCondition { None = 0, OnFailure = 1, Any = 2 }
    UpdateOrder { StopFirst = 0, StartFirst = 1 }
    FailureAction { Pause = 0, Continue = 1, Rollback = 2 }
    Overlap { Wait = 0, Replace = 1 }
    DependencyCondition { Started = 0, Healthy = 1, Completed = 2 }
    EndpointMode { Vip = 0, DnsRr = 1 }
    Protocol { Tcp = 0, Udp = 1, Sctp = 2 }
    PublishMode { Ingress = 0, Host = 1 }
    PayloadKind { Secret = 0, Config = 1 }
    Fate { Created = 0, Updated = 1, Removed = 2 }
    DesiredState { Ready = 0, Running = 1, Shutdown = 2, Remove = 3 }
    UpdateState { Updating = 0, Paused = 1, Completed = 2, RollbackStarted = 3, RollbackPaused = 4, RollbackCompleted = 5 }
}

records! {
    Meta { version, created_at, updated_at }
    RootCa { certificate, key }
    RootChange { next, cross, count }
    JoinTokens { worker, manager }
    ClusterSpec {
        name, labels, address_pools, subnet_bits, data_path_port, encrypted_port, cert_expiry, task_history_limit,
        snapshot_interval, heartbeat, moves_per_hour, autolock, notify, entries_kept, roots_counted, edge, ui,
    }
    EdgeSpec { is_off, constraints, reads_traefik_labels, trusted, rules, acme }
    AcmeSpec { email, directory, roots, eab, profile, challenge, dns }
    EdgeStatus { version, http, https, errors }
    ManagedCertificate { name, version, issued, order, backoff, history, directory, order_times }
    Issued { authority, chain, key, not_before, not_after, renew_at, renewal_id }
    Order { directory, started, key, url, proof }
    Proof { method, url, token, key_authorization, placed }
    Backoff { count, reason, retry_at, settings, failed_challenge }
    EdgeKeys { version, root, accounts }
    Account { directory, key, url, email }
    GossipKey { id, secret }
    GossipKeys { keys, primary, changed }
    Cluster { id, meta, spec, root, tokens, gossip, era, feature_level, unlock_key, former_unlock_key, root_change }

    NodeSpec { name, labels, role, availability, control }
    Platform { os, architecture }
    PortProblem { port, protocol, reason }
    NodeDescription {
        hostname, platform, cpus, memory, engine_version, engine_labels, data_path_address, control_address,
        addresses, port_problems, feature_range, tunnel_keys, is_leaving, manager_trouble,
        volume_plugins, images, generic_resources, devices, roots, path_mtu, former, network, edge, ports_max,
    }
    HostNetwork { routes, resolvers, gateways }
    Roots { trusted, signed_by }
    GenericResource { kind, count, names }
    HeldImage { names, digest, platform, is_local, namings }
    Naming { name, at, is_local, is_untrusted }
    NodeStatus { state, message, address, since, grace_until, grace_at }
    Membership { role, member, is_voter, raft_lost }
    Node {
        id, meta, spec, description, status, membership, number, ingress, admitted, session_epoch, boot_id, key_hash,
    }

    SubnetSpec { subnet, gateway, range, aux_addresses }
    Ipam { subnets, options }
    NetworkSpec {
        name, labels, driver, driver_opts, ipam, ipv6, internal, attachable, ingress, config_only, config_from,
        is_clusterwide,
    }
    Addresses { v4, v6 }
    SubnetBlock { subnet, gateway, range }
    Network { id, meta, spec, vni, blocks, removing }

    DnsConfig { nameservers, search, options }
    Privileges { no_new_privileges, seccomp_unconfined, selinux_disabled, apparmor, shares_users }
    HostEntry { name, address }
    Healthcheck { test, interval, timeout, start_period, start_interval, retries }
    Ulimit { name, soft, hard }
    BindOptions { propagation, non_recursive, create_source, writable_below }
    VolumeOptions { no_copy, labels, subpath, driver, options }
    TmpfsOptions { size, mode, options }
    Mount { kind, source, target, read_only, bind, volume, tmpfs }
    ContainerSpec {
        image, labels, command, args, env, hostname, dir, user, groups, privileges, tty, open_stdin, read_only,
        stop_signal, stop_grace, healthcheck, mounts, hosts, dns, init, sysctls, cap_add, cap_drop, ulimits,
        oom_score_adj, files, devices,
    }
    FileRef { kind, source, id, version, target, uid, gid, mode, on_update }
    PayloadSpec { kind, name, labels }
    Version { number, content, made_at }
    Payload { id, meta, spec, versions, replaced_deploy }
    Resources { limit_cpu, limit_memory, limit_swap, swappiness, limit_pids, reserve_cpu, reserve_memory }
    RestartPolicy { condition, delay, max_attempts, window }
    SpreadPreference { descriptor }
    Placement { constraints, preferences, max_replicas_per_node, platforms, volume_wait }
    NetworkAttachment { target, aliases, driver_opts }
    LogDriver { name, options }
    TaskSpec { container, resources, generic_resources, restart, placement, networks, log_driver, force_update }
    UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order, progress_deadline }
    PortRange { first, last }
    PortConfig { protocol, target, published, mode, address, range }
    Balance { by_client, prefers_local }
    EndpointSpec { mode, balance, ports }
    Dependency { service, condition }
    Schedule { cron, time_zone, overlap }
    ScheduledMin { cron, min }
    Autoscale { min, max, cpu, requests, active, at, time_zone, idle }
    ServiceSpec {
        name, labels, task, mode, update, rollback, endpoint, depends_on, schedule, is_stateful, as_given, shows_uname;
        autoscale, canary
    }

    Scaling { at, from, to, reason }
    SlotFailure { slot, at }
    Rebalance { started, limit, moved, is_over, message }
    VirtualIp { network, addresses }
    Attachment { network, addresses, aliases }
    TaskStatus { state, message, error, exit_code, pid, at, applied, host_ports, sandbox_gone, lacks_space, image_port }

    Home { node, at, sources }
    RestartHistory { service, slot, spec_version, attempts, times, failures, full_nodes, home, succeeded_at, failed_at }
    RequestRecord { caller, request, body_hash, at, answer }
    RetiredNumber { number, until }
    Violation { field, message }
}

impl Canonical for Revision {
    fn write(&self, out: &mut Vec<u8>) {
        // The service writes the authors of its revisions.
        let Self { number, spec, replaced_at, was_up, author: _ } = self;
        number.write(out);
        spec.write(out);
        replaced_at.write(out);
        was_up.write(out);
    }
}

/// A record that is written with the hash of its spec instead of the spec itself, because many records share one spec.
pub(crate) struct WithSpec<'a, T>(pub &'a T, pub &'a RowHash);

impl Canonical for WithSpec<'_, Service> {
    fn write(&self, out: &mut Vec<u8>) {
        let Service {
            id,
            meta,
            spec: _,
            previous,
            spec_version,
            revision,
            author,
            revisions,
            last_run,
            scalings,
            ports,
            vips,
            image_port,
            update,
            rebalance,
            removing,
            registry_auth,
        } = self.0;
        id.write(out);
        meta.write(out);
        self.1.write(out);
        previous.write(out);
        spec_version.write(out);
        revision.write(out);
        revisions.write(out);
        last_run.write(out);
        ports.write(out);
        vips.write(out);
        update.write(out);
        rebalance.write(out);
        removing.write(out);
        registry_auth.write(out);
        // Only services of feature level 4 have this port.
        if *image_port != 0 {
            image_port.write(out);
        }
        // Authors come last and only if there are any, so that older services keep their digests.
        let authors = || revisions.iter().map(|revision| &revision.author).chain([author]);
        if authors().any(|name| !name.is_empty()) {
            authors().for_each(|name| name.write(out));
        }
        if !scalings.is_empty() {
            "scalings".write(out);
            scalings.write(out);
        }
    }
}

impl Canonical for WithSpec<'_, Task> {
    fn write(&self, out: &mut Vec<u8>) {
        let Task {
            id,
            meta,
            service,
            slot,
            node,
            spec: _,
            spec_version,
            status,
            desired,
            desired_reason,
            stop_at,
            attachments,
            ingress,
            allocated,
            start_after,
            replaces,
            created,
            running_since,
        } = self.0;
        id.write(out);
        meta.write(out);
        service.write(out);
        slot.write(out);
        node.write(out);
        self.1.write(out);
        spec_version.write(out);
        status.write(out);
        desired.write(out);
        desired_reason.write(out);
        stop_at.write(out);
        attachments.write(out);
        ingress.write(out);
        allocated.write(out);
        start_after.write(out);
        replaces.write(out);
        created.write(out);
        running_since.write(out);
    }
}

impl Canonical for StackOutcome {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::NetworkCreated { name, id } => {
                out.push(0);
                name.write(out);
                id.write(out);
            }
            Self::ServiceCreated { name, id } => {
                out.push(1);
                name.write(out);
                id.write(out);
            }
            Self::ServiceUpdated { name, id, changed } => {
                out.push(2);
                name.write(out);
                id.write(out);
                changed.write(out);
            }
            Self::ServiceRemoved { name, id } => {
                out.push(3);
                name.write(out);
                id.write(out);
            }
            Self::NetworkRemoved { name, id } => {
                out.push(4);
                name.write(out);
                id.write(out);
            }
            Self::Payload { kind, name, id, fate } => {
                out.push(5);
                kind.write(out);
                name.write(out);
                id.write(out);
                fate.write(out);
            }
        }
    }
}

impl Canonical for Answer {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Done => out.push(0),
            Self::Node(id) => {
                out.push(1);
                id.write(out);
            }
            Self::Network(id) => {
                out.push(2);
                id.write(out);
            }
            Self::Service { id, version } => {
                out.push(3);
                id.write(out);
                version.write(out);
            }
            Self::Epoch(epoch) => {
                out.push(4);
                epoch.write(out);
            }
            Self::Stack(outcomes) => {
                out.push(5);
                outcomes.write(out);
            }
            Self::Tokens(tokens) => {
                out.push(6);
                tokens.write(out);
            }
            Self::Place(networks) => {
                out.push(7);
                networks.write(out);
            }
            Self::Payload { id, latest } => {
                out.push(8);
                id.write(out);
                latest.write(out);
            }
        }
    }
}

impl Canonical for Refusal {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Invalid(violations) => {
                out.push(0);
                violations.write(out);
            }
            // `apply` never suggests a similar name, so `near` is always empty here.
            Self::NotFound { kind, name, near: _ } => {
                out.push(1);
                kind.write(out);
                name.write(out);
            }
            Self::Conflict(text) => {
                out.push(2);
                text.write(out);
            }
            Self::Stale { kind, name, at, from } => {
                out.push(3);
                kind.write(out);
                name.write(out);
                at.write(out);
                from.write(out);
            }
            Self::Denied(text) => {
                out.push(4);
                text.write(out);
            }
            Self::Exhausted(text) => {
                out.push(5);
                text.write(out);
            }
            Self::Unsupported(text) => {
                out.push(6);
                text.write(out);
            }
        }
    }
}

impl Canonical for Result<Answer, Refusal> {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Ok(answer) => {
                out.push(0);
                answer.write(out);
            }
            Err(refusal) => {
                out.push(1);
                refusal.write(out);
            }
        }
    }
}
