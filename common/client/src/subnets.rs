//! Warns about new networks whose subnets the hosts already use for other machines.

use rswarm_api::{Wire, pb};
use rswarm_types::host_network::HostNetwork;
use rswarm_types::spec::{NetworkDriver, NetworkSpec};
use rswarm_types::validate::is_ignored_option;

use crate::Daemon;

impl Daemon {
    /// Returns the warnings about a new network.
    pub async fn network_warnings(&self, spec: &NetworkSpec) -> Vec<String> {
        // The options of a configuration are for the drivers of other networks.
        let ignored = spec.driver_opts.keys().filter(|key| !spec.config_only && is_ignored_option(spec.driver, key));
        let mut all: Vec<String> = ignored.map(|key| format!("the option \"{key}\" has no effect")).collect();
        all.extend(self.subnet_warnings(spec).await);
        all
    }

    /// Returns a warning for each subnet in the spec that overlaps with addresses that a host of the network uses.
    /// Returns none if the hosts are unknown, because the network works regardless.
    async fn subnet_warnings(&self, spec: &NetworkSpec) -> Vec<String> {
        // A macvlan network is meant to have the subnet of the LAN, and a configuration is usually for such a network.
        let is_separate = matches!(spec.driver, NetworkDriver::Bridge | NetworkDriver::Overlay) && !spec.config_only;
        if !is_separate || spec.ipam.subnets.is_empty() {
            return Vec::new();
        }
        let hosts = if spec.is_of_node() { self.own_host().await } else { self.hosts_of_cluster().await };
        let warning = |subnet| {
            let (name, part) = hosts.iter().find_map(|(name, host)| Some((name, host.overlapping(subnet)?)))?;
            Some(format!(
                "subnet {subnet} overlaps with the {part} of node {name}, so machines there may become unreachable; \
                 to avoid this, recreate the network with another subnet, or without --subnet"
            ))
        };
        spec.ipam.subnets.iter().filter_map(|given| warning(given.subnet)).collect()
    }

    async fn own_host(&self) -> Vec<(String, HostNetwork)> {
        let host = |info: pb::NodeInfo| Some((info.hostname, Wire::from_pb(info.network).ok()?));
        self.info().await.ok().and_then(host).into_iter().collect()
    }

    async fn hosts_of_cluster(&self) -> Vec<(String, HostNetwork)> {
        let list = self.control().list_nodes(pb::ListNodesRequest { without_images: true, ..Default::default() }).await;
        let host = |view: pb::NodeView| {
            let description = view.node?.description?;
            Some((description.hostname, Wire::from_pb(description.network).ok()?))
        };
        list.into_iter().flat_map(|list| list.into_inner().nodes).filter_map(host).collect()
    }
}
