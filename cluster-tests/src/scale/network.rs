//! The hollow workers' part of the lab's network. All settings apply only to the lab's namespaces.

use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use rswarm_hollow::{Request, SUBNET, address};

use super::{HOLLOW, Scale};
use rswarm_lab::cluster::Cluster;
use rswarm_lab::feed;
use rswarm_lab::switch;

/// Settings of the client host.
///
/// - All namespaces share one small neighbour table, so ARP requests must not name the workers' addresses.
/// - They also share the memory for TCP, which thousands of receive buffers of the default maximum would exceed.
const SETTINGS: &str = "\
echo 2 > /proc/sys/net/ipv4/conf/all/arp_announce
echo 4096 65536 131072 > /proc/sys/net/ipv4/tcp_rmem
";

/// Gives the workers' addresses to the client host, and routes them through its own address.
pub fn route(cluster: &Cluster) -> Result<()> {
    // The hollow workers' addresses count as public, so each real node would ping each of them through a tunnel.
    // The benchmark also runs older releases, which lack this setting.
    if cluster.run("swarm update --help").contains("--encrypt-public") {
        cluster.run("swarm update --encrypt-public=false");
    }
    let client = cluster.lab.client();
    client.exec(&["sh", "-e", "-c", SETTINGS])?.text()?;
    client.exec(&["ip", "route", "add", "local", SUBNET, "dev", "lo"])?.text()?;
    for name in cluster.names() {
        cluster.host(name).exec(&["ip", "route", "add", SUBNET, "via", &client.address()])?.text()?;
    }
    Ok(())
}

impl Scale {
    /// Lets the switch drop all packets from and to the hollow workers with these numbers.
    pub fn cut(&self, numbers: Range<u32>) -> Result<()> {
        ensure!(!numbers.is_empty(), "no workers to cut off");
        let (first, last) = (address(numbers.start), address(numbers.end - 1));
        self.on_switch(&format!(
            "table bridge hollow {{
                chain forward {{
                    type filter hook forward priority 0; policy accept;
                    ip saddr >= {first} ip saddr <= {last} drop
                    ip daddr >= {first} ip daddr <= {last} drop
                }}
            }}\n"
        ))?;
        self.ask(&Request::Unreachable(numbers))
    }

    /// Ends a [`Scale::cut`].
    pub fn heal(&self) -> Result<()> {
        self.on_switch("delete table bridge hollow\n")?;
        self.ask(&Request::Unreachable(0..0))
    }

    fn on_switch(&self, script: &str) -> Result<()> {
        feed(&["ip", "netns", "exec", &switch::namespace(self.cluster.lab.name()), "nft", "-f", "-"], script)
    }

    /// Returns the bytes that all hollow workers have sent and received, with all headers, as the kernel counts them.
    pub fn traffic_bytes(&self) -> Result<u64> {
        let pid = self.cluster.lab.client().pid(HOLLOW)?;
        let table = std::fs::read_to_string(format!("/proc/{pid}/net/dev"))?;
        let line =
            table.lines().find_map(|line| line.trim().strip_prefix("eth0:")).context("the client has no eth0")?;
        // Eight columns describe received packets, and eight sent ones. Both groups start with the bytes.
        line.split_whitespace().step_by(8).map(|bytes| Ok(bytes.parse::<u64>()?)).sum()
    }
}
