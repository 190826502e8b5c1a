//! Validation of the cluster's and the nodes' settings.

use std::time::Duration;

use ipnet::IpNet;

use super::{Found, Violation};
use crate::limits;
use crate::network::overlap;
use crate::parse::format_duration;
use crate::spec::{ClusterSpec, NodeSpec};

/// Allowed UDP ports for VXLAN (Docker's range) and for encrypted networks, which commonly use a higher port.
const DATA_PATH_PORTS: std::ops::RangeInclusive<u16> = 1_024..=49_151;
const ENCRYPTED_PORTS: std::ops::RangeInclusive<u16> = 1_024..=65_535;

/// Allowed prefix lengths for subnets from the address pools.
const SUBNET_BITS: std::ops::RangeInclusive<u8> = 8..=29;

/// Returns all violations in the cluster's settings.
pub fn cluster_spec(spec: &ClusterSpec) -> Vec<Violation> {
    let mut found = Found::default();
    found.check_value(spec.name == "default", "name", &spec.name, || "must be \"default\"".into());
    found.labels("label", spec.labels.keys());
    let bits = spec.subnet_bits;
    found.check_value(SUBNET_BITS.contains(&bits), "default-addr-pool-mask-length", bits, || {
        format!("must be {}-{}", SUBNET_BITS.start(), SUBNET_BITS.end())
    });
    pools(&mut found, spec);
    super::edge::settings(&mut found, &spec.edge);
    super::ui::settings(&mut found, &spec.ui);
    super::notify::settings(&mut found, &spec.notify);
    let entries_max = crate::spec::port_access::LIST_ENTRIES_MAX;
    let percent = spec.cleanup.clean_at.unwrap_or(1);
    found.check_value((1..=100).contains(&percent), "clean-at", percent, || "must be 1% to 99%, or off".into());
    found.check(spec.traffic.port_allow.len() <= entries_max, "port-allow", || {
        format!("a list can have {entries_max} entries; use larger subnets")
    });
    for (field, port, allowed, other) in [
        ("data-path-port", spec.data_path_port, DATA_PATH_PORTS, spec.encrypted_port),
        ("encrypted-port", spec.encrypted_port, ENCRYPTED_PORTS, limits::CONTROL_PORT),
    ] {
        found.check_value(allowed.contains(&port), field, port, || {
            format!("must be {}-{}", allowed.start(), allowed.end())
        });
        found.check_value(port != limits::GOSSIP_PORT && port != other, field, port, || {
            "the cluster already uses this port for other traffic".into()
        });
    }
    let minimum = Duration::from_millis(limits::CERT_EXPIRY_MIN_MS);
    found.check_value(spec.cert_expiry >= minimum, "cert-expiry", format_duration(spec.cert_expiry), || {
        format!("the minimum is {}", format_duration(minimum))
    });
    let (least, most) =
        [limits::HEARTBEAT_PERIOD_MS, limits::HEARTBEAT_PERIOD_MAX_MS].map(Duration::from_millis).into();
    let period = spec.heartbeat_period();
    found.check_value((least..=most).contains(&period), "dispatcher-heartbeat", format_duration(period), || {
        format!("must be {} to {}", format_duration(least), format_duration(most))
    });
    found.check_value(spec.snapshot_interval > 0, "snapshot-interval", 0, || "the minimum is 1".into());
    found.0
}

fn pools(found: &mut Found, spec: &ClusterSpec) {
    let is_v4 = |pool: &IpNet| pool.addr().is_ipv4();
    found.check(spec.address_pools.iter().any(is_v4), "default-addr-pool", || {
        "there is no IPv4 pool; add one, e.g. 10.0.0.0/8".into()
    });
    for (index, pool) in spec.address_pools.iter().enumerate() {
        let bits = if is_v4(pool) { spec.subnet_bits } else { limits::SUBNET_BITS_IPV6 };
        found.check_value(pool.prefix_len() <= bits, "default-addr-pool", pool, || {
            format!("the pool is smaller than one subnet (/{bits})")
        });
        found.check_value(pool.addr() == pool.network(), "default-addr-pool", pool, || {
            format!("it has host bits set; use {}", pool.trunc())
        });
        for other in &spec.address_pools[..index] {
            found.check_value(!overlap(*pool, *other), "default-addr-pool", pool, || format!("it overlaps {other}"));
        }
    }
}

/// Returns all violations in a node's settings.
pub fn node_spec(spec: &NodeSpec) -> Vec<Violation> {
    let mut found = Found::default();
    if !spec.name.is_empty() {
        found.0.extend(super::name::check_name("name", &spec.name));
    }
    found.labels("label", spec.labels.keys());
    found.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broken_rule_of_the_cluster_is_named() {
        type Edit = fn(&mut ClusterSpec);
        let cases: &[(Edit, &str)] = &[
            (|c| c.name = "x".into(), "invalid name \"x\": must be \"default\""),
            (|c| c.subnet_bits = 30, "invalid default-addr-pool-mask-length \"30\": must be 8-29"),
            (|c| c.address_pools.clear(), "invalid default-addr-pool: there is no IPv4 pool"),
            (|c| c.address_pools = vec!["fd00::/48".parse().unwrap()], "there is no IPv4 pool"),
            (
                |c| c.address_pools.push("fd00::/65".parse().unwrap()),
                "\"fd00::/65\": the pool is smaller than one subnet (/64)",
            ),
            (
                |c| c.address_pools.extend(["fd00::/48", "fd00:0:0:5::/64"].map(|p| p.parse::<IpNet>().unwrap())),
                "\"fd00:0:0:5::/64\": it overlaps fd00::/48",
            ),
            (
                |c| c.address_pools = vec!["10.0.0.0/26".parse().unwrap()],
                "\"10.0.0.0/26\": the pool is smaller than one subnet (/24)",
            ),
            (|c| c.address_pools = vec!["10.0.1.0/16".parse().unwrap()], "use 10.0.0.0/16"),
            (
                |c| c.address_pools = vec!["10.0.0.0/8".parse().unwrap(), "10.9.0.0/16".parse().unwrap()],
                "\"10.9.0.0/16\": it overlaps 10.0.0.0/8",
            ),
            (|c| c.data_path_port = 80, "invalid data-path-port \"80\": must be 1024-49151"),
            (|c| c.data_path_port = 7946, "invalid data-path-port \"7946\": the cluster already uses this port"),
            (|c| c.encrypted_port = 7946, "invalid encrypted-port \"7946\": the cluster already uses this port"),
            (|c| c.encrypted_port = 2377, "invalid encrypted-port \"2377\": the cluster already uses this port"),
            (|c| c.encrypted_port = 4789, "invalid data-path-port \"4789\": the cluster already uses this port"),
            (|c| c.encrypted_port = 53, "invalid encrypted-port \"53\": must be 1024-65535"),
            (
                |c| c.cert_expiry = std::time::Duration::from_secs(60),
                "invalid cert-expiry \"1m0s\": the minimum is 1h0m0s",
            ),
            (
                |c| c.heartbeat = Some(std::time::Duration::from_millis(100)),
                "invalid dispatcher-heartbeat \"100ms\": must be 500ms to 1h0m0s",
            ),
            (|c| c.snapshot_interval = 0, "invalid snapshot-interval"),
        ];
        assert_eq!(cluster_spec(&ClusterSpec::default()), []);
        let mut dual = ClusterSpec::default();
        dual.address_pools.push("fd00::/48".parse().unwrap());
        assert_eq!(cluster_spec(&dual), []);
        for (edit, expected) in cases {
            let mut spec = ClusterSpec::default();
            edit(&mut spec);
            let report: Vec<String> = cluster_spec(&spec).iter().map(ToString::to_string).collect();
            assert_eq!(report.len(), 1, "{expected}: {report:?}");
            assert!(report[0].contains(expected), "expected {expected}, got {report:?}");
        }
    }

    #[test]
    fn node_labels_need_a_key() {
        let mut spec = NodeSpec::default();
        assert_eq!(node_spec(&spec), []);
        spec.labels.insert(String::new(), "x".into());
        assert_eq!(node_spec(&spec)[0].to_string(), "invalid label: no label key");
    }
}
