//! The bytes of the specs of services.

use rswarm_types::disk::{DiskLimit, DiskMeasure};
use rswarm_types::host_access::HostAccess;
use rswarm_types::node::GenericResource;
use rswarm_types::payload::PayloadKind;
use rswarm_types::pressure::Priority;
use rswarm_types::spec::AsEnv;
use rswarm_types::spec::autoscale::{Autoscale, ScheduledMin};
use rswarm_types::spec::container::DnsConfig;
use rswarm_types::spec::firewall::{Caller, Destination};
use rswarm_types::spec::{
    Balance, BindOptions, Canary, CanaryTasks, Clients, ComposeService, ContainerSpec, Dependency, DependencyCondition,
    EndpointMode, EndpointSpec, FailureAction, FileRef, Healthcheck, HookPoint, HostAddress, HostEntry, LifecycleHook,
    LogDriver, Mount, MountKind, NetworkAttachment, OnUpdate, OneOff, Original, Overlap, Placement, Platform,
    PortAccess, PortConfig, PortRange, PortRule, Privileges, Protocol, PublishMode, Resources, RestartCondition,
    RestartPolicy, Schedule, ServiceMode, ServiceSpec, SpreadPreference, TaskSpec, TmpfsOptions, Ulimit, UpdateConfig,
    UpdateOrder, VolumeOptions,
};

use super::Canonical;

unit_enums! {
    DiskMeasure { Weight = 0, DiskWeight = 1, ReadBytes = 2, WriteBytes = 3, ReadOperations = 4, WriteOperations = 5 }
    HookPoint { PostStart = 0, PreStop = 1 }
    MountKind { Volume = 0, Bind = 1, Tmpfs = 2, Image = 3 }
    RestartCondition { None = 0, OnFailure = 1, Any = 2 }
    UpdateOrder { StopFirst = 0, StartFirst = 1 }
    FailureAction { Pause = 0, Continue = 1, Rollback = 2 }
    Overlap { Wait = 0, Replace = 1 }
    DependencyCondition { Started = 0, Healthy = 1, Completed = 2 }
    EndpointMode { Vip = 0, DnsRr = 1 }
    Protocol { Tcp = 0, Udp = 1, Sctp = 2 }
    PublishMode { Ingress = 0, Host = 1 }
    PayloadKind { Secret = 0, Config = 1 }
    Priority { Normal = 0, Low = 1, High = 2 }
}

records! {
    DnsConfig { nameservers, search, options }
    Privileges { no_new_privileges, seccomp_unconfined, selinux_disabled, apparmor, shares_users }
    HostEntry { name, address }
    Healthcheck { test, interval, timeout, start_period, start_interval, retries }
    LifecycleHook { point, command, env, user, dir, is_privileged }
    Ulimit { name, soft, hard }
    BindOptions { propagation, non_recursive, create_source, writable_below;;; project_path, volume }
    VolumeOptions { no_copy, labels, subpath, driver, options }
    TmpfsOptions { size, mode, options }
    Mount { kind, source, target, read_only, bind, volume, tmpfs;;; image_subpath }
    ContainerSpec {
        image, labels, command, args, env, hostname, dir, user, groups, privileges, tty, open_stdin, read_only,
        stop_signal, stop_grace, healthcheck, mounts, hosts, dns, init, sysctls, cap_add, cap_drop, ulimits,
        oom_score_adj, files, devices;;; host, hooks
    }
    FileRef { kind, source, id, version, target, uid, gid, mode, on_update; original, env; is_archive; fills }
    DiskLimit { measure, disk, value }
    HostAccess {
        privileged, device_rules, shares_pid, shares_ipc, shares_uts, shares_cgroups, shared_memory, domain, cpu_shares,
        cpu_period_us, cpu_quota_us, cpus, memory_nodes, volumes_from, volume_driver, exposed, links, disk_limits,
        masked_paths, read_only_paths, annotations, window, cgroup_parent, keeps_out_of_memory, disk_size, ipc, pid,
        seccomp_profile, leader, joins_network,
    }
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
    Balance { by_client, prefers_local;; ignores_sites }
    EndpointSpec { mode, balance, ports;;; access }
    PortAccess { allow, sites }
    PortRule { port, clients }
    Dependency { service, condition }
    Schedule { cron, time_zone, overlap }
    ScheduledMin { cron, min }
    Autoscale { min, max, cpu, requests, active, at, time_zone, idle }
    ServiceSpec {
        name, labels, task, mode, update, rollback, endpoint, depends_on, schedule, is_stateful, as_given, shows_uname;
        autoscale, canary, compose, one_off; starts_in_parallel; priority, allow_from, egress
    }
    ComposeService { key, container_name, restarts_with;; is_single, runs_once; exposed }
    OneOff { service, is_removed_at_end, is_attached }
    Original { node, path, is_writable }
    Platform { os, architecture }
    GenericResource { kind, count, names }
    Canary { tasks, traffic_percent, duration, max_errors, header, cookie }
}

impl Canonical for CanaryTasks {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Count(count) => Some(*count).write(out),
            Self::All => None::<u32>.write(out),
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

macro_rules! texts {
    ($($type:ty),*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            self.to_string().write(out);
        }
    })* };
}
texts!(AsEnv, Caller, Destination);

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

impl Canonical for Clients {
    fn write(&self, out: &mut Vec<u8>) {
        self.to_string().write(out);
    }
}
