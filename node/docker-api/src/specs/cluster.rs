//! Reads Docker's `SwarmSpec` and `NodeSpec` objects.

use bollard_stubs::models::{NodeSpec as GivenNode, SwarmInitRequest, SwarmSpec};
use rswarm_api::pb;
use rswarm_types::spec::{ClusterSpec, NodeSpec};

use super::{Read, duration, later, map, parsed, word};
use crate::answer::ApiError;

/// Returns the settings of a new cluster. Empty fields stand for the defaults.
///
/// # Errors
/// If a field has an invalid value, or rswarm does not support it.
pub fn first_cluster_spec(given: SwarmInitRequest, is_locked: bool) -> Read<ClusterSpec> {
    let given_spec = given.spec.unwrap_or_default();
    // Clients change `ForceRotate` to request a new root certificate. For a new cluster, the client's value is only the
    // initial one, and requests nothing.
    let count = given_spec.ca_config.as_ref().and_then(|ca| ca.force_rotate).unwrap_or_default();
    later(next_root(&given_spec, count).is_some(), "setting SigningCACert and SigningCAKey for a new cluster")?;
    let mut spec = cluster_spec(given_spec, &ClusterSpec::default())?;
    spec.roots_counted = count;
    spec.autolock |= is_locked;
    let pools = given.default_addr_pool.unwrap_or_default();
    let pools: Vec<ipnet::IpNet> =
        pools.iter().map(|text| parsed("default address pool", text)).collect::<Read<_>>()?;
    if pools.iter().any(|pool| pool.addr().is_ipv4()) {
        spec.address_pools = pools;
    } else {
        spec.address_pools.extend(pools);
    }
    let number = |field: &str, given: u32| format!("invalid {field} {given}");
    if let Some(bits) = given.subnet_size.filter(|bits| *bits != 0) {
        spec.subnet_bits = u8::try_from(bits).map_err(|_| ApiError::invalid(number("SubnetSize", bits)))?;
    }
    if let Some(port) = given.data_path_port.filter(|port| *port != 0) {
        spec.data_path_port = u16::try_from(port).map_err(|_| ApiError::invalid(number("DataPathPort", port)))?;
    }
    Ok(spec)
}

/// Returns the flags for the settings in an `init` request. An existing cluster keeps all other settings. Zero, false
/// and empty values do not count, because Docker's client always sends them.
pub fn given_settings(given: &SwarmInitRequest, is_locked: bool) -> Vec<String> {
    let spec = given.spec.clone().unwrap_or_default();
    let (raft, ca) = (spec.raft.unwrap_or_default(), spec.ca_config.unwrap_or_default());
    let has_pool = given.default_addr_pool.as_ref().is_some_and(|pools| !pools.is_empty());
    let history = spec.orchestration.and_then(|orchestration| orchestration.task_history_retention_limit);
    let period = spec.dispatcher.and_then(|dispatcher| dispatcher.heartbeat_period);
    let lock = spec.encryption_config.and_then(|config| config.auto_lock_managers);
    let flags = [
        ("label", spec.labels.is_some_and(|labels| !labels.is_empty())),
        ("default-addr-pool", has_pool),
        // Docker's client always sends this value, but it only matters together with an address pool.
        ("default-addr-pool-mask-length", has_pool && given.subnet_size.is_some_and(|bits| bits != 0)),
        ("data-path-port", given.data_path_port.is_some_and(|port| port != 0)),
        ("cert-expiry", ca.node_cert_expiry.is_some_and(|expiry| expiry != 0)),
        ("dispatcher-heartbeat", period.is_some_and(|period| period != 0)),
        ("task-history-limit", history.is_some()),
        ("snapshot-interval", raft.snapshot_interval.is_some_and(|interval| interval != 0)),
        ("entries-kept", raft.log_entries_for_slow_followers.is_some_and(|kept| kept != 0)),
        ("autolock", is_locked || lock == Some(true)),
    ];
    flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag.to_owned()).collect()
}

/// Returns the cluster's settings after a change. Settings that the request does not contain are copied from `now`, the
/// current settings.
///
/// # Errors
/// If a field has an invalid value, or rswarm does not support it.
pub fn cluster_spec(given: SwarmSpec, now: &ClusterSpec) -> Read<ClusterSpec> {
    let ca = given.ca_config.unwrap_or_default();
    later(ca.external_cas.is_some_and(|all| !all.is_empty()), "ExternalCAs (--external-ca)")?;
    let some = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let driver = given.task_defaults.and_then(|defaults| defaults.log_driver).unwrap_or_default();
    let has_options = driver.options.is_some_and(|options| !options.is_empty());
    later(has_options || some(&driver.name), "a log driver for all services (TaskDefaults.LogDriver)")?;
    if given.name.is_some_and(|name| !name.is_empty() && name != now.name) {
        return Err(ApiError::invalid(
            "rpc error: code = InvalidArgument desc = modification of cluster name is not allowed",
        ));
    }
    let history = given.orchestration.and_then(|orchestration| orchestration.task_history_retention_limit);
    let raft = given.raft.unwrap_or_default();
    later(raft.keep_old_snapshots.is_some_and(|kept| kept != 0), "KeepOldSnapshots (--max-snapshots)")?;
    // Accept Docker's default values, because clients send them back.
    let is_other = |ticks: Option<i64>, usual: i64| ticks.is_some_and(|ticks| ticks != 0 && ticks != usual);
    later(is_other(raft.election_tick, 10), "ElectionTick")?;
    later(is_other(raft.heartbeat_tick, 1), "HeartbeatTick")?;
    let interval = raft.snapshot_interval.filter(|interval| *interval != 0);
    let kept = raft.log_entries_for_slow_followers.filter(|kept| *kept != now.entries_kept());
    let period = given.dispatcher.and_then(|dispatcher| dispatcher.heartbeat_period);
    let period = duration("HeartbeatPeriod", period)?;
    Ok(ClusterSpec {
        labels: given.labels.map_or_else(|| now.labels.clone(), |labels| map(Some(labels))),
        task_history_limit: history.unwrap_or(now.task_history_limit),
        snapshot_interval: interval.unwrap_or(now.snapshot_interval),
        entries_kept: kept.unwrap_or(now.entries_kept),
        cert_expiry: duration("NodeCertExpiry", ca.node_cert_expiry)?.unwrap_or(now.cert_expiry),
        autolock: given.encryption_config.and_then(|config| config.auto_lock_managers).unwrap_or(now.autolock),
        heartbeat: if period == Some(now.heartbeat_period()) { now.heartbeat } else { period.or(now.heartbeat) },
        ..now.clone()
    })
}

/// Returns the request for a new root certificate, if the client wants one. `changes` is the value of `ForceRotate`
/// after the last change.
pub fn next_root(given: &SwarmSpec, changes: u64) -> Option<pb::ChangeRootRequest> {
    let ca = given.ca_config.as_ref()?;
    // Clients increase the current value. Clients that do not know the field leave it out.
    let is_forced = ca.force_rotate.is_some_and(|count| count > 0 && count != changes);
    let text = |given: &Option<String>| given.clone().unwrap_or_default();
    let asked = pb::ChangeRootRequest { certificate: text(&ca.signing_ca_cert), key: text(&ca.signing_ca_key) };
    (is_forced || asked != pb::ChangeRootRequest::default()).then_some(asked)
}

/// Returns a node's spec after a change.
///
/// # Errors
/// If the role or the availability is unknown.
pub fn node_spec(given: GivenNode, now: &NodeSpec) -> Read<NodeSpec> {
    let role = given.role.filter(|role| !role.as_ref().is_empty());
    let availability = given.availability.filter(|availability| !availability.as_ref().is_empty());
    Ok(NodeSpec {
        name: given.name.unwrap_or_default(),
        labels: map(given.labels),
        role: role.map_or(Ok(now.role), |role| word("Role", Some(role)))?,
        availability: availability.map_or(Ok(now.availability), |word| self::word("Availability", Some(word)))?,
        control: now.control,
    })
}
