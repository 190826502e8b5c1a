//! Validation of network specs.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::name::check_name;
use super::{Found, Violation, duplicates};
use crate::limits;
use crate::network::{DEFAULT_BRIDGE, first_host, overlap};
use crate::spec::{
    ENCRYPTED_OPTION, ICC_OPTION, MASQUERADE_OPTION, MODE_OPTION, MTU_OPTION, MacvlanMode, NetworkDriver, NetworkSpec,
    PARENT_OPTION, SubnetSpec,
};

/// Allowed prefix lengths of IPv4 subnets. Smaller subnets have too little room for a gateway and tasks.
const SUBNET_PREFIXES: RangeInclusive<u8> = 8..=29;

/// Allowed prefix lengths of IPv6 subnets: from a whole site's prefix down to 65536 addresses.
const SUBNET_PREFIXES_IPV6: RangeInclusive<u8> = 48..=112;

/// Docker's option that chooses the VXLAN ids of an overlay network.
const VNI_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// Returns the violation in the name of a network that belongs to a single node, if any.
///
/// Docker accepts almost any name for such networks, and existing compose files rely on this.
fn check_local_name(name: &str) -> Option<Violation> {
    let is_good = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && !name.ends_with(' ')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ' '));
    let max = limits::NAME_LENGTH_MAX;
    (!is_good || name.len() > max).then(|| {
        let shown: String = name.chars().take(max).collect();
        let rule = "letters, digits, \"-\", \"_\", \".\" and spaces, starting with a letter or digit";
        Violation::of_value("name", shown, format!("must be 1-{max} {rule}"))
    })
}

/// Returns all violations in a network spec.
pub fn network_spec(spec: &NetworkSpec) -> Vec<Violation> {
    if spec.config_only {
        return configuration(spec);
    }
    let mut found = Found::default();
    if !spec.config_from.is_empty() {
        configured(&mut found, spec);
        return found.0;
    }
    found.0.extend(match spec.driver.is_local() {
        true => check_local_name(&spec.name),
        false => check_name("name", &spec.name),
    });
    found.labels("label", spec.labels.keys());
    let predefined = match spec.name.as_str() {
        "host" => Some(NetworkDriver::Host),
        "none" => Some(NetworkDriver::Null),
        DEFAULT_BRIDGE => Some(NetworkDriver::Bridge),
        _ => None,
    };
    match (spec.driver, predefined) {
        (driver, Some(own)) => {
            found.check_value(driver == own, "name", &spec.name, || {
                "this network is predefined; choose another name".into()
            });
        }
        (NetworkDriver::Overlay | NetworkDriver::Bridge | NetworkDriver::Macvlan, None) => {}
        (driver, None) => {
            let rule = "only one instance of this network is allowed, and it is predefined";
            found.add(format!("driver \"{driver}\""), format!("{rule}; choose overlay, bridge or macvlan"));
        }
    }
    if spec.ingress {
        found.check(!spec.internal, "internal", || "the ingress network cannot be internal".into());
        found.check(!spec.attachable, "attachable", || "the ingress network cannot be attachable".into());
        found.check(spec.driver == NetworkDriver::Overlay, "driver", || {
            "the ingress network must be an overlay network".into()
        });
    }
    // These options change how Docker assigns addresses. It ignores all others.
    for key in spec.ipam.options.keys().filter(|key| key.starts_with("com.docker.network.ipam.")) {
        found.add(format!("ipam-opt \"{key}\""), "this option is not supported");
    }
    if spec.driver == NetworkDriver::Macvlan {
        macvlan(&mut found, spec);
    }
    if matches!(spec.driver, NetworkDriver::Host | NetworkDriver::Null) {
        found.check(!spec.ipv6, "ipv6", || format!("the {} network has no addresses of its own", spec.driver));
        found.check(spec.ipam.subnets.is_empty(), "subnet", || {
            format!("the {} network has no addresses of its own", spec.driver)
        });
    }
    for (key, value) in &spec.driver_opts {
        driver_option(&mut found, spec, key, value);
    }
    subnets(&mut found, spec);
    found.0
}

/// Returns the violations in a network that only contains settings (`--config-only`). Its options depend on the driver
/// of the networks that use it, so they are checked later.
fn configuration(spec: &NetworkSpec) -> Vec<Violation> {
    let mut found = Found::default();
    found.0.extend(check_local_name(&spec.name));
    found.labels("label", spec.labels.keys());
    let is_plain = !(spec.internal || spec.attachable || spec.ingress);
    found.check(is_plain, "config-only", || {
        "a configuration contains only subnets, options and labels; set internal, attachable and ingress for the networks \
         that use it"
            .into()
    });
    found.check(spec.config_from.is_empty(), "config-only", || {
        "a configuration cannot depend on another one; remove config-from".into()
    });
    subnets(&mut found, spec);
    found.0
}

/// Checks a network whose settings are in a configuration on each node (`--config-from`).
fn configured(found: &mut Found, spec: &NetworkSpec) {
    found.0.extend(check_local_name(&spec.name));
    let from = &spec.config_from;
    found.check_value(spec.driver.is_local(), "config-from", from, || {
        format!("{} networks have the same settings on all nodes; use --driver macvlan or bridge", spec.driver)
    });
    let has_none = spec.ipam.subnets.is_empty() && spec.driver_opts.is_empty() && spec.labels.is_empty() && !spec.ipv6;
    found.check_value(has_none, "config-from", from, || {
        "subnets, options, labels and ipv6 come from this configuration; remove them here".into()
    });
    found.check(!spec.ingress, "ingress", || "the ingress network must be an overlay network".into());
}

/// A macvlan network needs a parent interface and a subnet. There are no defaults, because both depend on the user's
/// LAN.
fn macvlan(found: &mut Found, spec: &NetworkSpec) {
    found.check(spec.parent().is_some(), "opt", || {
        format!(
            "a macvlan network needs a parent interface of this host: --opt {PARENT_OPTION}=eth0, or \
             {PARENT_OPTION}=eth0.100 for a VLAN; if containers only need to reach each other, use --driver bridge --internal"
        )
    });
    found.check(!spec.ipam.subnets.is_empty(), "subnet", || {
        "a macvlan network needs the subnet of its parent's LAN: --subnet, and --gateway for the LAN's router".into()
    });
    let has_v6 = spec.ipam.subnets.iter().any(|given| given.subnet.addr().is_ipv6());
    found.check(!spec.ipv6 || has_v6, "ipv6", || "add the LAN's IPv6 subnet: --subnet".into());
}

/// Returns the options that a network driver supports.
fn known_options(driver: NetworkDriver) -> &'static [&'static str] {
    match driver {
        NetworkDriver::Overlay => &[MTU_OPTION, ENCRYPTED_OPTION],
        NetworkDriver::Bridge => &[MTU_OPTION, ICC_OPTION, MASQUERADE_OPTION],
        NetworkDriver::Macvlan => &[MTU_OPTION, PARENT_OPTION, MODE_OPTION],
        NetworkDriver::Host | NetworkDriver::Null => &[],
    }
}

/// Returns what to use instead of an option that Docker has but rswarm does not need.
fn instead_of(key: &str) -> Option<&'static str> {
    match key {
        "com.docker.network.bridge.name" => {
            Some("the bridge is in a separate network namespace, where the host's firewall rules do not apply")
        }
        "com.docker.network.bridge.host_binding_ipv4" => {
            Some("specify the address with the port: --publish 192.0.2.1:8080:80")
        }
        "com.docker.network.bridge.default_bridge" => Some("the default network is predefined"),
        "com.docker.network.bridge.inhibit_ipv4" => Some("the host never has an address on the bridge"),
        _ => None,
    }
}

/// Returns whether an option has no effect in Docker either. Docker accepts and stores any option.
#[must_use]
pub fn is_ignored_option(driver: NetworkDriver, key: &str) -> bool {
    let is_dockers = match driver {
        NetworkDriver::Bridge => key.starts_with("com.docker.network."),
        NetworkDriver::Overlay => key == VNI_OPTION,
        NetworkDriver::Macvlan | NetworkDriver::Host | NetworkDriver::Null => false,
    };
    !is_dockers && key != ENCRYPTED_OPTION && !known_options(driver).contains(&key)
}

fn driver_option(found: &mut Found, spec: &NetworkSpec, key: &str, value: &str) {
    if is_ignored_option(spec.driver, key) {
        return;
    }
    if let Some(instead) = instead_of(key) {
        found.add("opt", format!("\"{key}\" is not supported: {instead}"));
        return;
    }
    let known = known_options(spec.driver);
    // `ENCRYPTED_OPTION` is checked below.
    if !known.contains(&key) && key != ENCRYPTED_OPTION {
        found.add("opt", format!("\"{key}\" is not supported; allowed: {}", known.join(", ")));
        return;
    }
    match key {
        ICC_OPTION | MASQUERADE_OPTION => {
            found.check(matches!(value, "true" | "false"), "opt", || {
                format!("{key} is \"{value}\"; must be true or false")
            });
            found.check(key == ICC_OPTION || value != "false", "opt", || {
                format!(
                    "{key} cannot be false, because other hosts have no route to the containers; to give containers \
                     addresses in the LAN, use --driver macvlan"
                )
            });
        }
        PARENT_OPTION => found.check(is_interface_name(value), "opt", || {
            format!("{key} is \"{value}\"; must be the name of an interface of this host, e.g. eth0 or eth0.100")
        }),
        MODE_OPTION => found.check(MacvlanMode::ALL.iter().any(|mode| mode.to_string() == value), "opt", || {
            let allowed = MacvlanMode::ALL.map(|mode| mode.to_string()).join(", ");
            format!("{key} is \"{value}\"; must be one of {allowed}")
        }),
        MTU_OPTION => {
            let minimum = if spec.has_ipv6() { limits::OVERLAY_MTU_MIN_IPV6 } else { limits::OVERLAY_MTU_MIN };
            let range = minimum..=limits::OVERLAY_MTU_MAX;
            found.check(value.parse().is_ok_and(|mtu: u32| range.contains(&mtu)), "opt", || {
                format!("{MTU_OPTION} is \"{value}\"; must be {}-{}", range.start(), range.end())
            });
        }
        ENCRYPTED_OPTION => {
            found.check(matches!(value, "" | "true" | "false"), "opt", || {
                format!("{ENCRYPTED_OPTION} is \"{value}\"; must be true, false, or no value for true")
            });
            found.check(spec.driver == NetworkDriver::Overlay || !spec.is_encrypted(), "opt", || {
                format!("a {} network cannot be encrypted; use --driver overlay", spec.driver)
            });
        }
        _ => {}
    }
}

/// Returns whether Linux accepts the name for an interface.
fn is_interface_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_graphic() && !matches!(c, '/' | ':');
    (1..=15).contains(&name.len()) && name.chars().all(is_allowed) && !matches!(name, "." | "..")
}

fn subnets(found: &mut Found, spec: &NetworkSpec) {
    let subnets = &spec.ipam.subnets;
    for (index, SubnetSpec { subnet, gateway, range, aux_addresses }) in subnets.iter().enumerate() {
        let is_v4 = subnet.addr().is_ipv4();
        let prefixes = if is_v4 { SUBNET_PREFIXES } else { SUBNET_PREFIXES_IPV6 };
        found.check_value(is_v4 || spec.has_ipv6(), "subnet", subnet, || {
            "the network does not use IPv6; add --ipv6 (in a stack: enable_ipv6: true)".into()
        });
        found.check_value(prefixes.contains(&subnet.prefix_len()), "subnet", subnet, || {
            format!("must have a prefix length of {}-{}", prefixes.start(), prefixes.end())
        });
        found.check_value(subnet.addr() == subnet.network(), "subnet", subnet, || {
            format!("it has host bits set; use {}", subnet.trunc())
        });
        found.check_value(is_for_hosts(subnet.network()), "subnet", subnet, || {
            "containers cannot have loopback, link-local or multicast addresses".into()
        });
        for other in &subnets[..index] {
            found.check_value(!overlap(*subnet, other.subnet), "subnet", subnet, || {
                format!("it overlaps {}", other.subnet)
            });
        }
        if let Some(gateway) = gateway {
            found.check_value(is_host(*subnet, *gateway), "gateway", gateway, || {
                format!("it is not a host address in {subnet}")
            });
        }
        if let Some(range) = range {
            found.check_value(subnet.contains(range), "ip-range", range, || format!("it is not inside {subnet}"));
        }
        for (name, address) in aux_addresses {
            let value = format!("{name}={address}");
            found.check_value(is_host(*subnet, *address), "aux-address", &value, || {
                format!("it is not a host address in {subnet}")
            });
            found.check_value(
                *address != gateway.unwrap_or_else(|| first_host(*subnet)),
                "aux-address",
                &value,
                || "this is the address of the gateway".into(),
            );
        }
        for address in duplicates(aux_addresses.values()) {
            found.add(format!("aux-address \"{address}\""), "it is specified more than once");
        }
    }
}

fn is_host(subnet: IpNet, address: IpAddr) -> bool {
    subnet.contains(&address) && address != subnet.network() && address != subnet.broadcast()
}

fn is_for_hosts(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !address.is_loopback() && !address.is_multicast() && !address.is_unspecified() && !is_link_local
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(subnets: &[&str]) -> NetworkSpec {
        let mut spec = NetworkSpec { name: "front".into(), ..NetworkSpec::default() };
        spec.ipam.subnets = subnets.iter().map(|s| s.parse::<IpNet>().unwrap().into()).collect();
        spec
    }

    fn dual(subnets: &[&str]) -> NetworkSpec {
        NetworkSpec { ipv6: true, ..net(subnets) }
    }

    #[test]
    fn each_broken_rule_of_a_network_is_named() {
        type Edit = fn(&mut NetworkSpec);
        let cases: &[(Edit, &str)] = &[
            (|n| n.name = "a b".into(), "invalid name \"a b\": must be 1-63"),
            (|n| n.name = "host".into(), "invalid name \"host\": this network is predefined"),
            (|n| n.name = "bridge".into(), "invalid name \"bridge\": this network is predefined"),
            (|n| n.driver = NetworkDriver::Host, "invalid driver \"host\": only one instance"),
            (
                |n| {
                    n.ingress = true;
                    n.attachable = true;
                },
                "invalid attachable:",
            ),
            (
                |n| {
                    n.ingress = true;
                    n.internal = true;
                },
                "invalid internal:",
            ),
            (
                |n| {
                    n.driver_opts.insert("encrypted".into(), "maybe".into());
                },
                "encrypted is \"maybe\"; must be true, false, or no value for true",
            ),
            (
                |n| {
                    n.driver_opts.insert(VNI_OPTION.into(), String::new());
                },
                "vxlanid_list\" is not supported",
            ),
            (
                |n| {
                    n.driver_opts.insert(MTU_OPTION.into(), "9".into());
                },
                "is \"9\"; must be 576-",
            ),
            (|n| n.ipam = net(&["10.1.0.0/30"]).ipam, "must have a prefix length of 8-29"),
            (|n| n.ipam = net(&["10.1.0.1/24"]).ipam, "host bits set; use 10.1.0.0/24"),
            (|n| n.ipam = net(&["10.1.0.0/16", "10.1.4.0/24"]).ipam, "\"10.1.4.0/24\": it overlaps 10.1.0.0/16"),
            (
                |n| {
                    n.ipam = net(&["10.1.0.0/24"]).ipam;
                    n.ipam.subnets[0].gateway = Some([10, 1, 1, 1].into());
                },
                "invalid gateway \"10.1.1.1\"",
            ),
            (
                |n| {
                    n.ipam = net(&["10.1.0.0/24"]).ipam;
                    n.ipam.subnets[0].range = Some("10.2.0.0/25".parse().unwrap());
                },
                "invalid ip-range \"10.2.0.0/25\"",
            ),
            (
                |n| n.ipam = net(&["fd00::/64"]).ipam,
                "invalid subnet \"fd00::/64\": the network does not use IPv6; add --ipv6",
            ),
            (|n| *n = dual(&["fd00::/113"]), "\"fd00::/113\": must have a prefix length of 48-112"),
            (|n| *n = dual(&["fd00::1/64"]), "host bits set; use fd00::/64"),
            (|n| *n = dual(&["fd00::/64", "fd00::/80"]), "\"fd00::/80\": it overlaps fd00::/64"),
            (|n| *n = dual(&["fe80::/64"]), "\"fe80::/64\": containers cannot have loopback, link-local"),
            (|n| n.ipam = net(&["224.0.0.0/8"]).ipam, "\"224.0.0.0/8\": containers cannot have loopback, link-local"),
            (
                |n| {
                    *n = dual(&["fd00::/64"]);
                    n.ipam.subnets[0].gateway = Some("10.1.0.1".parse().unwrap());
                },
                "invalid gateway \"10.1.0.1\": it is not a host address in fd00::/64",
            ),
            (
                |n| {
                    *n = dual(&["fd00::/64"]);
                    n.ipam.subnets[0].range = Some("fd00:1::/80".parse().unwrap());
                },
                "invalid ip-range \"fd00:1::/80\"",
            ),
            (
                |n| {
                    *n = dual(&["fd00::/64"]);
                    n.ipam.subnets[0].aux_addresses.insert("router".into(), "10.0.0.1".parse().unwrap());
                },
                "invalid aux-address \"router=10.0.0.1\": it is not a host address in fd00::/64",
            ),
            (
                |n| {
                    *n = net(&["10.1.0.0/24"]);
                    let subnet = &mut n.ipam.subnets[0];
                    subnet.gateway = Some([10, 1, 0, 7].into());
                    subnet.aux_addresses.insert("router".into(), [10, 1, 0, 7].into());
                },
                "\"router=10.1.0.7\": this is the address of the gateway",
            ),
            (
                |n| {
                    *n = net(&["10.1.0.0/24"]);
                    let aux = &mut n.ipam.subnets[0].aux_addresses;
                    aux.extend(["a", "b"].map(|name| (name.to_owned(), [10, 1, 0, 7].into())));
                },
                "invalid aux-address \"10.1.0.7\": it is specified more than once",
            ),
            (
                |n| {
                    *n = dual(&[]);
                    n.driver_opts.insert(MTU_OPTION.into(), "1279".into());
                },
                "is \"1279\"; must be 1280-",
            ),
            (
                |n| *n = NetworkSpec { name: "host".into(), driver: NetworkDriver::Host, ipv6: true, ..net(&[]) },
                "invalid ipv6: the host network has no addresses",
            ),
        ];
        assert_eq!(network_spec(&dual(&[])), []);
        assert_eq!(network_spec(&dual(&["10.1.0.0/24", "fd00::/64", "10.2.0.0/24", "fd00:0:0:1::/112"])), []);
        assert_eq!(network_spec(&net(&["10.1.0.0/24", "10.2.0.0/24"])), []);
        for (edit, expected) in cases {
            let mut spec = net(&[]);
            edit(&mut spec);
            let report: Vec<String> = network_spec(&spec).iter().map(ToString::to_string).collect();
            assert_eq!(report.len(), 1, "{expected}: {report:?}");
            assert!(report[0].contains(expected), "expected {expected}, got {report:?}");
        }
    }

    fn local(driver: NetworkDriver, subnets: &[&str], options: &[(&str, &str)]) -> NetworkSpec {
        let mut spec = NetworkSpec { driver, ..net(subnets) };
        spec.driver_opts = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        spec
    }

    #[test]
    fn options_of_local_networks_are_taken_or_refused_by_name() {
        let bridge = |options: &[(&str, &str)]| local(NetworkDriver::Bridge, &[], options);
        let macvlan = |options: &[(&str, &str)]| local(NetworkDriver::Macvlan, &["192.0.2.0/24"], options);
        for valid in [
            bridge(&[]),
            bridge(&[(ICC_OPTION, "false"), (MASQUERADE_OPTION, "true"), (MTU_OPTION, "9000")]),
            macvlan(&[(PARENT_OPTION, "eth0")]),
            macvlan(&[(PARENT_OPTION, "enp3s0f1.4094"), (MODE_OPTION, "passthru")]),
        ] {
            assert_eq!(network_spec(&valid), [], "{valid:?}");
        }
        let no_v6 = NetworkSpec { ipv6: true, ..macvlan(&[(PARENT_OPTION, "eth0")]) };
        let mesh = NetworkSpec { ingress: true, ..bridge(&[]) };
        for (spec, expected) in [
            (bridge(&[(ICC_OPTION, "no")]), "is \"no\"; must be true or false"),
            (bridge(&[(MASQUERADE_OPTION, "false")]), "cannot be false, because other hosts have no route"),
            (
                bridge(&[("com.docker.network.bridge.name", "br7")]),
                "is not supported: the bridge is in a separate network namespace",
            ),
            (
                bridge(&[("com.docker.network.bridge.host_binding_ipv4", "10.0.0.1")]),
                "specify the address with the port",
            ),
            (
                bridge(&[("com.docker.network.host_ipv4", "192.0.2.1")]),
                "is not supported; allowed: com.docker.network.driver.mtu",
            ),
            (bridge(&[("encrypted", "")]), "a bridge network cannot be encrypted"),
            (macvlan(&[]), "needs a parent interface of this host: --opt parent=eth0"),
            (macvlan(&[(PARENT_OPTION, "a/b")]), "parent is \"a/b\""),
            (
                macvlan(&[(PARENT_OPTION, "eth0"), (MODE_OPTION, "source")]),
                "must be one of bridge, private, vepa, passthru",
            ),
            (
                local(NetworkDriver::Macvlan, &[], &[(PARENT_OPTION, "eth0")]),
                "needs the subnet of its parent's LAN: --subnet",
            ),
            (no_v6, "invalid ipv6: add the LAN's IPv6 subnet"),
            (mesh, "invalid driver: the ingress network must be an overlay network"),
        ] {
            let report: Vec<String> = network_spec(&spec).iter().map(ToString::to_string).collect();
            assert_eq!(report.len(), 1, "{expected}: {report:?}");
            assert!(report[0].contains(expected), "expected {expected}, got {report:?}");
        }
    }

    #[test]
    fn the_predefined_networks_are_valid() {
        let all = [("host", NetworkDriver::Host), ("none", NetworkDriver::Null), ("bridge", NetworkDriver::Bridge)];
        for (name, driver) in all {
            assert_eq!(network_spec(&NetworkSpec { name: name.into(), driver, ..Default::default() }), []);
        }
    }
}
