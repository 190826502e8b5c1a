//! Reads the counters of network interfaces from `/proc/…/net/dev`.

/// Beginnings of the names of interfaces that only connect containers.
const CONTAINER_PREFIXES: [&str; 4] = ["rsw", "veth", "docker", "br-"];
const LOOPBACK: &str = "lo";

/// Bytes that passed through interfaces since they exist.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    pub received_bytes: f64,
    pub sent_bytes: f64,
}

/// Interface with its counters, in the order of the file.
#[derive(Clone, Debug, PartialEq)]
pub struct Device<'a> {
    pub name: &'a str,
    pub counters: [f64; 16],
}

impl Device<'_> {
    /// Returns whether the interface only connects containers, and not the host with others.
    pub fn is_internal(&self) -> bool {
        CONTAINER_PREFIXES.iter().any(|prefix| self.name.starts_with(prefix))
    }

    fn traffic(&self) -> Traffic {
        Traffic { received_bytes: self.counters[0], sent_bytes: self.counters[8] }
    }
}

/// Returns all interfaces in the file.
pub fn devices(table: &str) -> impl Iterator<Item = Device<'_>> {
    table.lines().filter_map(|line| {
        let (name, counters) = line.split_once(':')?;
        let counters: Vec<f64> =
            counters.split_whitespace().map_while(|word| word.parse::<u64>().ok()).map(|count| count as f64).collect();
        Some(Device { name: name.trim(), counters: counters.get(..16)?.try_into().ok()? })
    })
}

/// Returns the traffic of a container, from the file of one of its processes. `None`: the file is empty, because the
/// process has ended.
#[must_use]
pub fn container_traffic(table: &str) -> Option<Traffic> {
    (!table.is_empty()).then(|| sum(devices(table).filter(|device| device.name != LOOPBACK)))
}

/// Returns the traffic between the host and others, from the file of a process on the host.
#[must_use]
pub fn host_traffic(table: &str) -> Option<Traffic> {
    let is_external = |device: &Device<'_>| device.name != LOOPBACK && !device.is_internal();
    (!table.is_empty()).then(|| sum(devices(table).filter(is_external)))
}

fn sum<'a>(devices: impl Iterator<Item = Device<'a>>) -> Traffic {
    let add = |sum: Traffic, device: Device<'_>| Traffic {
        received_bytes: sum.received_bytes + device.traffic().received_bytes,
        sent_bytes: sum.sent_bytes + device.traffic().sent_bytes,
    };
    devices.fold(Traffic::default(), add)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:    9000      10    0    0    0     0          0         0     9000      10    0    0    0     0       0          0
  eth0:    1000      10    1    2    0     0          0         0     2000      20    3    4    0     0       0          0
  eth1:       5       1    0    0    0     0          0         0        7       1    0    0    0     0       0          0
rswarm_gw:  300       3    0    0    0     0          0         0      400       4    0    0    0     0       0          0
";

    #[test]
    fn traffic_within_the_host_does_not_count() {
        assert_eq!(host_traffic(TABLE), Some(Traffic { received_bytes: 1_005.0, sent_bytes: 2_007.0 }));
        assert_eq!(container_traffic(TABLE), Some(Traffic { received_bytes: 1_305.0, sent_bytes: 2_407.0 }));
        assert_eq!(container_traffic(""), None);
        let eth0 = devices(TABLE).find(|device| device.name == "eth0").unwrap();
        assert_eq!(eth0.counters[..12], [1000., 10., 1., 2., 0., 0., 0., 0., 2000., 20., 3., 4.]);
    }
}
