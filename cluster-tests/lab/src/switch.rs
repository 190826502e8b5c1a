//! The switch: a bridge in its own namespace, with rules that cut links. The rules are not on the hosts, because a host
//! may delete its own firewall rules.

use anyhow::Result;

use super::command::{feed, tool};
use super::{GATEWAY, SUBNET_V4, SUBNET_V6};

/// Rules that drop IP packets between cut ports.
///
/// ARP and neighbour discovery still work. Otherwise, a link that is cut in one direction would soon fail in both.
const RULES: &str = "\
table bridge lab {
    set cut {
        type ifname . ifname
    }
    chain forward {
        type filter hook forward priority 0; policy accept;
        icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
        iifname . oifname @cut ether type { ip, ip6 } counter drop
    }
}
";

/// Returns the name of the switch's network namespace.
pub fn namespace(lab: &str) -> String {
    format!("{lab}-switch")
}

/// Creates the switch.
pub fn make(lab: &str) -> Result<()> {
    let namespace = namespace(lab);
    tool(&["ip", "netns", "add", &namespace])?;
    let script = format!(
        "link set lo up\n\
         link add br0 address 02:99:00:00:00:fe type bridge\n\
         link set br0 up\n\
         address add {SUBNET_V4}.{GATEWAY}/24 dev br0\n\
         address add {SUBNET_V6}{GATEWAY}/64 dev br0 nodad\n"
    );
    feed(&["ip", "-n", &namespace, "-batch", "-"], &script)?;
    // Do not apply iptables rules to bridged frames, which is the default in a new namespace.
    let quiet = "for f in /proc/sys/net/bridge/bridge-nf-call-*; do [ ! -e $f ] || echo 0 > $f; done";
    tool(&["ip", "netns", "exec", &namespace, "sh", "-c", quiet])?;
    feed(&["ip", "netns", "exec", &namespace, "nft", "-f", "-"], RULES)
}

/// Connects a host to the switch. The port on the switch has the name of the host, and the host's end is called `eth0`.
pub fn plug(lab: &str, host: &str, host_namespace: &str, number: u8) -> Result<()> {
    let namespace = namespace(lab);
    tool(&[
        "ip",
        "-n",
        &namespace,
        "link",
        "add",
        "name",
        host,
        "type",
        "veth",
        "peer",
        "name",
        "eth0",
        "netns",
        host_namespace,
    ])?;
    tool(&["ip", "-n", &namespace, "link", "set", "dev", host, "master", "br0", "up"])?;
    let script = format!(
        "link set lo up\n\
         link set eth0 up\n\
         address add {SUBNET_V4}.{number}/24 dev eth0\n\
         address add {SUBNET_V6}{number}/64 dev eth0 nodad\n\
         route add default via {SUBNET_V4}.{GATEWAY}\n\
         route add ::/0 via {SUBNET_V6}{GATEWAY}\n"
    );
    feed(&["ip", "-n", host_namespace, "-batch", "-"], &script)
}

/// Removes a host's link at both ends immediately. Deleting the host's namespace would not be enough, because the
/// kernel may remove it later.
pub fn unplug(lab: &str, host: &str) -> Result<()> {
    tool(&["ip", "-n", &namespace(lab), "link", "delete", "dev", host]).map(drop)
}

/// Drops packets from one port to another.
pub fn cut(lab: &str, from: &str, to: &str) -> Result<()> {
    nft(lab, &format!("add element bridge lab cut {{ \"{from}\" . \"{to}\" }}\n"))
}

/// Restores all links.
pub fn heal(lab: &str) -> Result<()> {
    nft(lab, "flush set bridge lab cut\n")
}

fn nft(lab: &str, script: &str) -> Result<()> {
    feed(&["ip", "netns", "exec", &namespace(lab), "nft", "-f", "-"], script)
}
