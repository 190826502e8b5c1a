//! Conversions for specs.

use rswarm_types::spec::container::DnsConfig;
use rswarm_types::spec::*;

use crate::pb;
use crate::wire::{Wire, WireError, wire_enum, wire_struct};

wire_enum!(Role { Worker = 0, Manager = 1 });
wire_enum!(Availability { Active = 0, Pause = 1, Drain = 2 });
wire_enum!(Control { None = 0, Read = 1, Full = 2 });
wire_enum!(MacvlanMode { Bridge = 0, Private = 1, Vepa = 2, Passthru = 3 });
wire_struct!(MacvlanParent => pb::MacvlanParent { interface, mode });
wire_enum!(NetworkDriver { Overlay = 0, Host = 1, Null = 2, Bridge = 3, Macvlan = 4 });
wire_enum!(HookPoint { PostStart = 0, PreStop = 1 });
wire_enum!(MountKind { Volume = 0, Bind = 1, Tmpfs = 2, Image = 3 });
wire_enum!(RestartCondition { None = 0, OnFailure = 1, Any = 2 });
wire_enum!(UpdateOrder { StopFirst = 0, StartFirst = 1 });
wire_enum!(FailureAction { Pause = 0, Continue = 1, Rollback = 2 });
wire_enum!(DependencyCondition { Started = 0, Healthy = 1, Completed = 2 });
wire_enum!(EndpointMode { Vip = 0, DnsRr = 1 });
wire_enum!(Protocol { Tcp = 0, Udp = 1, Sctp = 2 });
wire_enum!(PublishMode { Ingress = 0, Host = 1 });

wire_struct!(ClusterSpec => pb::ClusterSpec {
    name, labels, address_pools, subnet_bits, data_path_port, encrypted_port, cert_expiry, task_history_limit, snapshot_interval,
    heartbeat, moves_per_hour, autolock, notify, entries_kept, roots_counted, edge, ui, traffic, cleanup
});
wire_struct!(NodeSpec => pb::NodeSpec { name, labels, role, availability, control });
wire_struct!(SubnetSpec => pb::SubnetSpec { subnet, gateway, range, aux_addresses });
wire_struct!(Ipam => pb::Ipam { subnets, options });
wire_struct!(NetworkSpec => pb::NetworkSpec {
    name, labels, driver, driver_opts, ipv6, internal, attachable, ingress, config_only, config_from,
    is_clusterwide; ipam
});
wire_struct!(DnsConfig => pb::DnsConfig { nameservers, search, options });
wire_struct!(Privileges => pb::Privileges { no_new_privileges, seccomp_unconfined, selinux_disabled, apparmor, shares_users });
wire_struct!(HostEntry => pb::HostEntry { name, address });
wire_struct!(Healthcheck => pb::Healthcheck { test, interval, timeout, start_period, start_interval, retries });
wire_struct!(LifecycleHook => pb::LifecycleHook { point, command, env, user, dir, is_privileged });
wire_struct!(Ulimit => pb::Ulimit { name, soft, hard });
wire_struct!(BindOptions => pb::BindOptions { propagation, non_recursive, create_source, writable_below, project_path, volume });
wire_struct!(VolumeOptions => pb::VolumeOptions { no_copy, labels, subpath, driver, options });
wire_struct!(TmpfsOptions => pb::TmpfsOptions { size, mode, options });
wire_struct!(Mount => pb::Mount { kind, source, target, read_only, image_subpath; bind, volume, tmpfs });
wire_struct!(ContainerSpec => pb::ContainerSpec {
    image, labels, command, args, env, hostname, dir, user, groups, tty, open_stdin, read_only, stop_signal,
    stop_grace, healthcheck, mounts, hosts, init, sysctls, cap_add, cap_drop, ulimits, oom_score_adj, files, devices, host,
    hooks;
    privileges, dns
});
wire_struct!(Resources => pb::Resources {
    limit_cpu, limit_memory, limit_swap, swappiness, limit_pids, reserve_cpu, reserve_memory
});
wire_struct!(RestartPolicy => pb::RestartPolicy { condition, delay, max_attempts, window });
wire_struct!(SpreadPreference => pb::SpreadPreference { descriptor });
wire_struct!(Platform => pb::Platform { os, architecture });
wire_struct!(Placement => pb::Placement {
    constraints, preferences, max_replicas_per_node, platforms, volume_wait
});
wire_struct!(NetworkAttachment => pb::NetworkAttachment { target, aliases, driver_opts });
wire_struct!(LogDriver => pb::LogDriver { name, options });
wire_struct!(TaskSpec => pb::TaskSpec {
    networks, log_driver, force_update, generic_resources; container, resources, restart, placement
});
wire_struct!(UpdateConfig => pb::UpdateConfig {
    parallelism, delay, failure_action, monitor, max_failure_ratio, order, progress_deadline
});
wire_struct!(PortRange => pb::PortRange { first, last });
wire_struct!(PortConfig => pb::PortConfig { protocol, target, published, mode, address, range });
wire_struct!(rswarm_types::spec::port_access::LeftAccess => pb::LeftAccess { service, domains; endpoint });
wire_struct!(EndpointSpec => pb::EndpointSpec { mode, balance, ports, access });
wire_struct!(rswarm_types::spec::ComposeService => pb::ComposeService { key, container_name, restarts_with, exposed, is_single, runs_once });
wire_struct!(rswarm_types::spec::OneOff => pb::OneOff { service, is_removed_at_end, is_attached });
wire_struct!(Dependency => pb::Dependency { service, condition });
wire_enum!(Overlap { Wait = 0, Replace = 1 });
wire_struct!(Schedule => pb::Schedule { cron, time_zone, overlap });
wire_struct!(ScheduledMin => pb::ScheduledMin { cron, min });
wire_struct!(Autoscale => pb::Autoscale { min, max, cpu, requests, active, at, time_zone, idle });
wire_struct!(ServiceSpec => pb::ServiceSpec as Box<pb::ServiceSpec> {
    name, labels, autoscale, update, rollback, canary, depends_on, schedule, is_stateful, starts_in_parallel, priority,
    allow_from, egress,
    as_given, shows_uname, compose, one_off;
    task, mode, endpoint
});

impl Wire for Canary {
    type Pb = pb::Canary;

    fn to_pb(&self) -> pb::Canary {
        let Self { tasks, traffic_percent, duration, max_errors, header, cookie } = self;
        let selector = |(name, value)| pb::canary::Selector { name, value };
        pb::Canary {
            tasks: match tasks {
                CanaryTasks::Count(count) => *count,
                CanaryTasks::All => 0,
            },
            traffic_percent: traffic_percent.to_pb(),
            duration: duration.to_pb(),
            max_errors: max_errors.to_pb(),
            header: header.clone().map(selector),
            cookie: cookie.clone().map(selector),
        }
    }

    fn from_pb(pb: pb::Canary) -> Result<Self, WireError> {
        let pair = |selector: pb::canary::Selector| (selector.name, selector.value);
        Ok(Self {
            tasks: if pb.tasks == 0 { CanaryTasks::All } else { CanaryTasks::Count(pb.tasks) },
            traffic_percent: Wire::from_pb(pb.traffic_percent)?,
            duration: Wire::from_pb(pb.duration)?,
            max_errors: Wire::from_pb(pb.max_errors)?,
            header: pb.header.map(pair),
            cookie: pb.cookie.map(pair),
        })
    }
}

impl Wire for Clients {
    type Pb = String;
    fn to_pb(&self) -> String {
        self.to_string()
    }
    fn from_pb(pb: String) -> Result<Self, WireError> {
        pb.parse().map_err(|_| WireError::Unknown { what: "client of a port", value: pb })
    }
}

/// The default value is omitted from the message.
impl Wire for PortAccess {
    type Pb = Option<pb::PortAccess>;
    fn to_pb(&self) -> Self::Pb {
        let allow = self.allow.iter().map(ToString::to_string).collect();
        (!self.is_empty()).then(|| pb::PortAccess { allow, sites: self.sites.clone() })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::PortAccess { allow: texts, sites } = pb.unwrap_or_default();
        let mut allow = Vec::new();
        for text in texts {
            let rules = port_access::parse_port_allow(&text);
            allow.extend(rules.map_err(|_| WireError::Unknown { what: "client of a port", value: text })?);
        }
        allow.sort_unstable();
        allow.dedup();
        Ok(Self { allow, sites })
    }
}

/// The default value is omitted from the message.
impl Wire for TrafficSpec {
    type Pb = Option<pb::TrafficSpec>;
    fn to_pb(&self) -> Self::Pb {
        let (port_allow, Self { encrypts_public, awaits_tunnels, .. }) = (self.port_allow.to_pb(), self.clone());
        (*self != Self::default()).then_some(pb::TrafficSpec { port_allow, encrypts_public, awaits_tunnels })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::TrafficSpec { port_allow, encrypts_public, awaits_tunnels } = pb.unwrap_or_default();
        Ok(Self { port_allow: Wire::from_pb(port_allow)?, encrypts_public, awaits_tunnels })
    }
}

/// The default value is omitted from the message.
impl Wire for Balance {
    type Pb = Option<pb::Balance>;
    fn to_pb(&self) -> Self::Pb {
        let Self { by_client, prefers_local, ignores_sites } = *self;
        (*self != Self::default()).then_some(pb::Balance { by_client, prefers_local, ignores_sites })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::Balance { by_client, prefers_local, ignores_sites } = pb.unwrap_or_default();
        Ok(Self { by_client, prefers_local, ignores_sites })
    }
}

impl Wire for ServiceMode {
    type Pb = pb::ServiceMode;

    fn to_pb(&self) -> pb::ServiceMode {
        use pb::service_mode::Mode;
        pb::ServiceMode {
            mode: Some(match *self {
                Self::Replicated { replicas } => Mode::Replicated(pb::Replicated { replicas }),
                Self::Global => Mode::Global(pb::Global {}),
                Self::ReplicatedJob { completions, max_concurrent } => {
                    Mode::ReplicatedJob(pb::ReplicatedJob { completions, max_concurrent })
                }
                Self::GlobalJob => Mode::GlobalJob(pb::Global {}),
            }),
        }
    }

    fn from_pb(pb: pb::ServiceMode) -> Result<Self, WireError> {
        use pb::service_mode::Mode;
        match pb.mode.ok_or(WireError::Missing("ServiceMode.mode"))? {
            Mode::Replicated(r) => Ok(Self::Replicated { replicas: r.replicas }),
            Mode::Global(_) => Ok(Self::Global),
            Mode::ReplicatedJob(pb::ReplicatedJob { completions, max_concurrent }) => {
                Ok(Self::ReplicatedJob { completions, max_concurrent })
            }
            Mode::GlobalJob(_) => Ok(Self::GlobalJob),
        }
    }
}
