//! Settings of the whole cluster.

use std::time::Duration;

use ipnet::IpNet;

use crate::access::ui::UiSpec;
use crate::alert::NotifySpec;
use crate::edge::settings::EdgeSpec;
use crate::limits;
use crate::validate::Violation;

/// Settings of the cluster, as set by `rswarm init` and `rswarm swarm update`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClusterSpec {
    /// Always "default", as in Swarm.
    pub name: String,
    pub labels: std::collections::BTreeMap<String, String>,
    /// Address pools for networks without `--subnet`. At least one is IPv4; the default is 10.0.0.0/8.
    ///
    /// Without an IPv6 pool, IPv6 subnets come from a unique local prefix that the cluster generates (RFC 4193).
    pub address_pools: Vec<IpNet>,
    /// Prefix length of IPv4 subnets from the pools, default 24. IPv6 subnets use [`limits::SUBNET_BITS_IPV6`].
    pub subnet_bits: u8,
    /// UDP port for VXLAN. It cannot change after `init`.
    pub data_path_port: u16,
    /// UDP port for encrypted networks. It cannot change after `init`.
    pub encrypted_port: u16,
    /// Validity period of node certificates.
    pub cert_expiry: Duration,
    /// Number of finished tasks kept per slot; negative = all.
    pub task_history_limit: i64,
    /// Number of log entries between two snapshots.
    pub snapshot_interval: u64,
    /// Heartbeat period, which scales the timeouts for silent nodes; `None` = [`limits::HEARTBEAT_PERIOD_MS`].
    pub heartbeat: Option<Duration>,
    /// Maximum number of tasks per hour that the cluster moves automatically to nodes that joined or came back; 0 =
    /// none.
    pub moves_per_hour: u64,
    /// After a restart, managers need the unlock key before they can continue.
    pub autolock: bool,
    pub notify: NotifySpec,
    /// Number of log entries kept after a snapshot for slow managers; 0 = [`limits::LOG_KEPT_ENTRIES`].
    pub entries_kept: u64,
    /// Initial value of Docker's `ForceRotate` counter. Clients request a new root certificate by sending a higher
    /// value.
    pub roots_counted: u64,
    pub edge: EdgeSpec,
    pub ui: UiSpec,
    pub traffic: super::TrafficSpec,
    pub cleanup: crate::pressure::CleanupSpec,
}

impl ClusterSpec {
    /// Returns the number of log entries to keep after a snapshot.
    pub fn entries_kept(&self) -> u64 {
        if self.entries_kept == 0 { limits::LOG_KEPT_ENTRIES } else { self.entries_kept }
    }

    /// Returns these settings with some values replaced by those in `given`. `flags` contains the names of the changed
    /// settings, as command-line flags without dashes.
    ///
    /// # Errors
    /// Returns a violation for each changed setting that is fixed after `init`.
    pub fn with_given(&self, given: &Self, flags: &[String]) -> Result<Self, Vec<Violation>> {
        let mut next = self.clone();
        let mut refused = Vec::new();
        for flag in flags {
            match flag.as_str() {
                "label" => next.labels.clone_from(&given.labels),
                "cert-expiry" => next.cert_expiry = given.cert_expiry,
                "task-history-limit" => next.task_history_limit = given.task_history_limit,
                "snapshot-interval" => next.snapshot_interval = given.snapshot_interval,
                "entries-kept" => next.entries_kept = given.entries_kept,
                "dispatcher-heartbeat" => next.heartbeat = given.heartbeat,
                "auto-rebalance" => next.moves_per_hour = given.moves_per_hour,
                "autolock" => next.autolock = given.autolock,
                _ => refused.extend(self.refuse_fixed(given, flag)),
            }
        }
        if refused.is_empty() { Ok(next) } else { Err(refused) }
    }

    /// Returns a violation if the setting `flag` is fixed after `init`, and `given` contains a different value for it.
    fn refuse_fixed(&self, given: &Self, flag: &str) -> Option<Violation> {
        let (is_same, now) = match flag {
            "data-path-port" => (given.data_path_port == self.data_path_port, self.data_path_port.to_string()),
            "encrypted-port" => (given.encrypted_port == self.encrypted_port, self.encrypted_port.to_string()),
            "default-addr-pool-mask-length" => (given.subnet_bits == self.subnet_bits, self.subnet_bits.to_string()),
            "default-addr-pool" => {
                // If the default pool overlaps the host's own network, `init` uses another pool. Accept the default
                // pool in this case too.
                let default = Self::default().address_pools;
                let is_here = |pool| self.address_pools.contains(pool) || default.contains(pool);
                let pools: Vec<String> = self.address_pools.iter().map(ToString::to_string).collect();
                (given.address_pools.iter().all(is_here), pools.join(", "))
            }
            _ => (false, "a value of its own".to_owned()),
        };
        let message = format!("this cluster has {now}, which cannot be changed after init");
        (!is_same).then(|| Violation { field: flag.to_owned(), message })
    }

    pub fn heartbeat_period(&self) -> Duration {
        self.heartbeat.unwrap_or(Duration::from_millis(limits::HEARTBEAT_PERIOD_MS))
    }
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            name: "default".into(),
            labels: Default::default(),
            address_pools: vec![IpNet::new_assert([10, 0, 0, 0].into(), 8)],
            subnet_bits: 24,
            data_path_port: limits::DATA_PATH_PORT,
            encrypted_port: limits::ENCRYPTED_PORT,
            cert_expiry: Duration::from_millis(limits::CERT_EXPIRY_MS),
            task_history_limit: limits::TASK_HISTORY_LIMIT,
            snapshot_interval: limits::SNAPSHOT_INTERVAL,
            heartbeat: None,
            moves_per_hour: 0,
            autolock: false,
            notify: NotifySpec::default(),
            entries_kept: 0,
            roots_counted: 0,
            edge: EdgeSpec::default(),
            ui: UiSpec::default(),
            traffic: super::TrafficSpec::default(),
            cleanup: crate::pressure::CleanupSpec::default(),
        }
    }
}

/// Returns the reason why a UDP port cannot be published while the tunnels have it.
#[must_use]
pub fn port_of_tunnels(port: u16) -> String {
    format!(
        "port {port}/udp is reserved for the cluster's tunnels\n       publish another port, or move the tunnels: rswarm swarm update --encrypted-port PORT"
    )
}

/// Returns whether the port of the tunnels may not be published. Version 0.4.0 reserved only the default one.
#[must_use]
pub fn is_reserved(encrypted_port: u16, has_sites: bool) -> bool {
    encrypted_port == limits::ENCRYPTED_PORT || has_sites
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_settings_change_and_fixed_ones_are_refused_by_name() {
        let now = ClusterSpec { task_history_limit: 9, data_path_port: 7_000, ..ClusterSpec::default() };
        let given = ClusterSpec { autolock: true, ..ClusterSpec::default() };
        let with = |flags: &[&str]| now.with_given(&given, &flags.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(with(&[]), Ok(now.clone()));
        assert_eq!(with(&["autolock"]), Ok(ClusterSpec { autolock: true, ..now.clone() }));
        assert_eq!(with(&["task-history-limit"]).map(|spec| spec.task_history_limit), Ok(5));
        assert_eq!(with(&["encrypted-port", "default-addr-pool"]), Ok(now.clone()), "given again as they are");
        let refused = with(&["autolock", "data-path-port"]).expect_err("fixed");
        let texts: Vec<String> = refused.iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["invalid data-path-port: this cluster has 7000, which cannot be changed after init"]);
    }
}
