//! Names of interfaces, tables and files.

use std::sync::LazyLock;

/// Replaces the VXLAN device if the network is encrypted in user space.
pub use rswarm_netd::tunnel::tap::NAME as TAP;
use rswarm_types::{NetworkId, TaskId};

use super::NamespaceKey;
use super::ruleset::{Family, TableName};

/// Prefix of all our interfaces in the host's namespace.
pub const HOST_PREFIX: &str = "rsw";
/// Prefix of the interfaces that forward packets between the host and containers.
pub const FORWARD_PREFIX: &str = "rswarm_";
/// Start of the names of the chains and sets that hold the lists of a port's clients.
pub const CLIENTS_PREFIX: &str = "allow";
/// The chain in which administrators and fail2ban filter Docker's published ports.
pub const USER_CHAIN: &str = "DOCKER-USER";
/// Interface between this host and its containers: the host's end of a pair.
pub const GATEWAY: &str = "rswarm_gw";
/// The other end of this pair, on which the containers' interfaces are created.
pub const GATEWAY_INNER: &str = "rswarm_gwp";
/// VXLAN device of the ingress network in the host's namespace.
pub const INGRESS: &str = "rswarm_vxi";
/// Device in the host's namespace that leads through the tunnels to the hosts of other sites.
pub const SITE_LINK: &str = "rswarm_vxs";
/// Prefix of [`INGRESS`] and [`SITE_LINK`], which both carry the routing mesh.
pub const MESH_PREFIX: &str = "rswarm_vx";
/// Second VXLAN device of an unencrypted network, which leads through the kernel's tunnels to other sites.
pub const FAR_VXLAN: &str = "vxlan1";
/// Bridge of a network in its namespace.
pub const BRIDGE: &str = "br0";
/// VXLAN device of an overlay network in its namespace.
pub const VXLAN: &str = "vxlan0";
/// Interface in a network's namespace through which the fast path exchanges frames with the host.
pub const FAST: &str = "rswfast";
/// Port of a bridge network that leads to the host.
pub const TO_HOST: &str = "rswhost";
/// WireGuard device in the namespace of the tunnels.
pub const WIREGUARD: &str = "wg0";
pub const LOOPBACK: &str = "lo";
/// Interface of a standalone container to the gateway.
pub const STANDALONE_GATEWAY: &str = "gw0";
/// Interface of a container on the edge's network.
pub const EDGE: &str = "edge0";
/// Alias that marks interfaces of the host which we created, but whose names do not have our prefix.
pub const OURS: &str = "rswarm";
/// Group of our interfaces in a container whose names the user has chosen. A new interface pair cannot have an alias.
pub const OUR_GROUP: u32 = 0x7273;

/// Returns whether this is one of the names that rswarm chooses for the interfaces in a container.
pub fn is_usual_inner(name: &str) -> bool {
    name.strip_prefix("eth").is_some_and(|n| n.parse::<u8>().is_ok()) || name == STANDALONE_GATEWAY || name == EDGE
}
/// Temporary name of a new device in a namespace other than the host's.
pub const UNNAMED: &str = "rswnew";

/// Start of the part of an id that is used in interface names. The names have 15 characters: a prefix of 4, and the
/// last 11 (56 bits) of the id.
const ID_TAIL: usize = 14;

/// Returns the name of the host's end of a task's interface in a network.
pub fn network_veth(task: TaskId) -> String {
    format!("rswv{}", &task.to_string()[ID_TAIL..])
}

/// Returns the name of the host's end of the pair whose other end is [`FAST`].
pub fn fast_veth(network: NetworkId) -> String {
    format!("rswx{}", &network.to_string()[ID_TAIL..])
}

/// Returns the name of the host's interface on a bridge network, whose other end is [`TO_HOST`]. It starts with
/// [`GATEWAY`], so that the same rules apply to it.
pub fn bridge_veth(network: NetworkId) -> String {
    format!("{GATEWAY}{}", &network.to_string()[ID_TAIL + 5..])
}

const TUNNELS_PIN: &str = "tunnels";

/// Returns the name of a task's nth interface in its sandbox.
pub fn inner(index: usize) -> String {
    format!("eth{index}")
}

/// Returns the table in the host's namespace for filters, published ports and masquerading.
pub fn host_table() -> TableName {
    TableName::new(Family::Inet, "rswarm")
}

/// Returns the table in the host's namespace that sends replies back to the ingress node.
pub fn return_table() -> TableName {
    TableName::new(Family::Netdev, "rswarm")
}

/// Returns the table in the tunnels' namespace that sets source addresses during a change of keys.
pub fn sender_table() -> TableName {
    TableName::new(Family::Ip, "rswarm_senders")
}

/// Returns the table in a network's namespace that checks the senders of each port.
pub fn guard_table() -> TableName {
    TableName::new(Family::Bridge, "rswarm")
}

/// Returns the table for virtual addresses, in a sandbox or in a network's namespace.
pub fn balancer_table() -> TableName {
    static NAME: LazyLock<TableName> = LazyLock::new(|| TableName::new(Family::Inet, "rswarm_lb"));
    NAME.clone()
}

/// Returns the table in a sandbox that records the backends of its connections.
pub fn met_table() -> TableName {
    static NAME: LazyLock<TableName> = LazyLock::new(|| TableName::new(Family::Inet, "rswarm_met"));
    NAME.clone()
}

/// Returns the table in a sandbox for port 53 of 127.0.0.11.
pub fn dns_table() -> TableName {
    static NAME: LazyLock<TableName> = LazyLock::new(|| TableName::new(Family::Inet, "rswarm_dns"));
    NAME.clone()
}

/// Returns the table in a sandbox for `allow_from`.
pub fn callers_table() -> TableName {
    static NAME: LazyLock<TableName> = LazyLock::new(|| TableName::new(Family::Inet, "rswarm_callers"));
    NAME.clone()
}

/// Returns the table in the host's namespace for `egress`.
pub fn egress_table() -> TableName {
    TableName::new(Family::Inet, "rswarm_egress")
}

/// Returns our tables in a namespace.
pub fn tables(of: NamespaceKey) -> Vec<TableName> {
    match of {
        NamespaceKey::Host => vec![host_table(), return_table(), egress_table()],
        NamespaceKey::Tunnels => vec![sender_table()],
        NamespaceKey::Network(_) => vec![guard_table(), balancer_table()],
        NamespaceKey::Sandbox(_) => vec![balancer_table(), met_table(), dns_table(), callers_table()],
    }
}

/// Returns the name of the file on which a namespace is mounted.
pub fn pin(of: NamespaceKey) -> Option<String> {
    match of {
        NamespaceKey::Host => None,
        NamespaceKey::Tunnels => Some(TUNNELS_PIN.into()),
        NamespaceKey::Network(id) => Some(format!("net-{id}")),
        NamespaceKey::Sandbox(id) => Some(format!("task-{id}")),
    }
}

/// Returns the namespace for a file name of [`pin`].
pub fn unpin(file: &str) -> Option<NamespaceKey> {
    if file == TUNNELS_PIN {
        return Some(NamespaceKey::Tunnels);
    }
    if let Some(id) = file.strip_prefix("net-") {
        return id.parse::<NetworkId>().ok().map(NamespaceKey::Network);
    }
    file.strip_prefix("task-")?.parse::<TaskId>().ok().map(NamespaceKey::Sandbox)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_names_fit_fifteen_characters() {
        let task = TaskId(u128::MAX);
        assert_eq!(bridge_veth(NetworkId(u128::MAX)).len(), 15);
        for name in
            [network_veth(task), fast_veth(NetworkId(u128::MAX)), GATEWAY.into(), GATEWAY_INNER.into(), INGRESS.into()]
        {
            assert!(name.len() <= 15 && name.starts_with(HOST_PREFIX), "{name}");
        }
    }

    #[test]
    fn pins_name_their_namespace() {
        for key in
            [NamespaceKey::Tunnels, NamespaceKey::Network(NetworkId(7)), NamespaceKey::Sandbox(TaskId(u128::MAX))]
        {
            assert_eq!(unpin(&pin(key).unwrap()), Some(key));
        }
        assert_eq!(pin(NamespaceKey::Host), None);
        assert_eq!(unpin("task-x"), None);
    }
}
