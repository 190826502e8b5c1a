//! Docker's `Swarm` object: the settings of the cluster.

use rswarm_types::cluster::Cluster;

use super::{nanos, object};
use crate::json::{Object, list};
use crate::trust::Trusts;

/// Returns the cluster without its join tokens.
pub fn cluster(cluster: &Cluster) -> Object {
    let spec = &cluster.spec;
    let change = cluster.root_change.as_ref();
    let shown = Object::new()
        .with("Name", &spec.name)
        .with("Labels", &spec.labels)
        .with_some("PortAllow", &spec.traffic.port_allow.iter().map(ToString::to_string).collect::<Vec<_>>())
        .with_some("CleanAt", spec.cleanup.clean_at)
        .with_some("KeepLogs", spec.cleanup.keep_logs.map(rswarm_types::parse::format_duration))
        .with_some("EncryptPublic", spec.traffic.encrypts_public.then_some(true))
        .with(
            "Orchestration",
            Object::new()
                .with("TaskHistoryRetentionLimit", spec.task_history_limit)
                .with_some("AutoRebalance", spec.moves_per_hour),
        )
        .with(
            "Raft",
            Object::new()
                .with("SnapshotInterval", spec.snapshot_interval)
                .with("KeepOldSnapshots", 0u64)
                .with("LogEntriesForSlowFollowers", spec.entries_kept()),
        )
        .with("Dispatcher", Object::new().with("HeartbeatPeriod", nanos(spec.heartbeat_period())))
        .with(
            "CAConfig",
            Object::new()
                .with("NodeCertExpiry", nanos(spec.cert_expiry))
                .with_some("ForceRotate", cluster.roots_counted()),
        )
        .with("TaskDefaults", Object::new())
        .with("EncryptionConfig", Object::new().with("AutoLockManagers", spec.autolock));
    object(&cluster.id.to_string(), &cluster.meta)
        .with("Spec", shown)
        .with("TLSInfo", Trusts::of(cluster).wanted().shown())
        .with("RootRotationInProgress", change.is_some_and(|change| change.next.is_some()))
        .with("DefaultAddrPool", list(&spec.address_pools, ToString::to_string))
        .with("SubnetSize", u32::from(spec.subnet_bits))
        .with("DataPathPort", spec.data_path_port)
}
