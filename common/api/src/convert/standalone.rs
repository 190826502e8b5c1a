//! Conversions for standalone containers.

use rswarm_types::disk::{DiskLimit, DiskMeasure};
use rswarm_types::host_access::HostAccess;
use rswarm_types::standalone::*;

use crate::pb;
use crate::wire::{Wire, WireError, wire_enum, wire_struct};

wire_enum!(WantedState { Created = 0, Running = 1, Stopped = 2, Removed = 3 });
wire_enum!(DiskMeasure { Weight = 0, DiskWeight = 1, ReadBytes = 2, WriteBytes = 3, ReadOperations = 4, WriteOperations = 5 });
wire_struct!(DiskLimit => pb::DiskLimit { measure, disk, value });
wire_struct!(StopOrder => pb::StopOrder { signal, grace });
wire_struct!(RunEnd => pb::RunEnd { code, error, at, is_failed_start });
wire_struct!(Standalone => pb::Standalone {
    id, image, auto_remove, closes_input, wanted_state, created, runs, restarts, streak, last, host; spec, restart, stop
});
wire_struct!(ContainerNetworks => pb::Place { task, node, name, networks });

impl Wire for RestartRule {
    type Pb = pb::RestartRule;

    fn to_pb(&self) -> pb::RestartRule {
        use pb::RestartRuleKind as Kind;
        let (kind, max) = match *self {
            Self::No => (Kind::RestartRuleNo, 0),
            Self::OnFailure { max } => (Kind::RestartRuleOnFailure, max),
            Self::Always => (Kind::RestartRuleAlways, 0),
            Self::UnlessStopped => (Kind::RestartRuleUnlessStopped, 0),
        };
        pb::RestartRule { kind: kind.into(), max }
    }

    fn from_pb(pb: pb::RestartRule) -> Result<Self, WireError> {
        use pb::RestartRuleKind as Kind;
        let unknown = |_| WireError::Unknown { what: "restart rule", value: pb.kind.to_string() };
        Ok(match Kind::try_from(pb.kind).map_err(unknown)? {
            Kind::RestartRuleNo => Self::No,
            Kind::RestartRuleOnFailure => Self::OnFailure { max: pb.max },
            Kind::RestartRuleAlways => Self::Always,
            Kind::RestartRuleUnlessStopped => Self::UnlessStopped,
        })
    }
}

/// The default value is omitted from the message.
impl Wire for HostAccess {
    type Pb = Option<Box<pb::HostAccess>>;

    fn to_pb(&self) -> Self::Pb {
        (!self.is_empty()).then(|| {
            Box::new(pb::HostAccess {
                privileged: self.privileged,
                device_rules: self.device_rules.clone(),
                shares_pid: self.shares_pid,
                shares_ipc: self.shares_ipc,
                shares_uts: self.shares_uts,
                shares_cgroups: self.shares_cgroups,
                shared_memory: self.shared_memory.to_pb(),
                domain: self.domain.clone(),
                cpu_shares: self.cpu_shares,
                cpu_period_us: self.cpu_period_us,
                cpu_quota_us: self.cpu_quota_us,
                cpus: self.cpus.clone(),
                memory_nodes: self.memory_nodes.clone(),
                volumes_from: self.volumes_from.clone(),
                volume_driver: self.volume_driver.clone(),
                exposed: self.exposed.clone(),
                links: self.links.clone(),
                disk_limits: self.disk_limits.to_pb(),
                masked_paths: self.masked_paths.clone().map(|paths| pb::Paths { paths }),
                read_only_paths: self.read_only_paths.clone().map(|paths| pb::Paths { paths }),
                annotations: self.annotations.clone(),
                window_rows: self.window.0,
                window_columns: self.window.1,
                cgroup_parent: self.cgroup_parent.clone(),
                keeps_out_of_memory: self.keeps_out_of_memory,
                disk_size: self.disk_size.to_pb(),
                ipc: self.ipc.clone(),
                pid: self.pid.clone(),
                seccomp_profile: self.seccomp_profile.clone(),
                leader: self.leader.clone(),
                joins_network: self.joins_network,
            })
        })
    }

    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let Some(pb) = pb else { return Ok(Self::default()) };
        Ok(Self {
            privileged: pb.privileged,
            device_rules: pb.device_rules,
            shares_pid: pb.shares_pid,
            shares_ipc: pb.shares_ipc,
            shares_uts: pb.shares_uts,
            shares_cgroups: pb.shares_cgroups,
            shared_memory: Wire::from_pb(pb.shared_memory)?,
            domain: pb.domain,
            cpu_shares: pb.cpu_shares,
            cpu_period_us: pb.cpu_period_us,
            cpu_quota_us: pb.cpu_quota_us,
            cpus: pb.cpus,
            memory_nodes: pb.memory_nodes,
            volumes_from: pb.volumes_from,
            volume_driver: pb.volume_driver,
            exposed: pb.exposed,
            links: pb.links,
            disk_limits: Wire::from_pb(pb.disk_limits)?,
            masked_paths: pb.masked_paths.map(|all| all.paths),
            read_only_paths: pb.read_only_paths.map(|all| all.paths),
            annotations: pb.annotations,
            window: (pb.window_rows, pb.window_columns),
            cgroup_parent: pb.cgroup_parent,
            keeps_out_of_memory: pb.keeps_out_of_memory,
            disk_size: Wire::from_pb(pb.disk_size)?,
            ipc: pb.ipc,
            pid: pb.pid,
            seccomp_profile: pb.seccomp_profile,
            leader: pb.leader,
            joins_network: pb.joins_network,
        })
    }
}
