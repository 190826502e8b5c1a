//! Waits for programs to listen, also for those outside containers.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::Result;

use super::{Host, cgroup, until};

const DEADLINE: Duration = Duration::from_secs(90);
/// State of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// Waits until a TCP port has a listener in `count` network namespaces: those of the hosts, and of their containers.
/// Asks the kernel and sends nothing, so a test can still demand that its first request succeeds.
///
/// # Errors
/// Returns an error if the time runs out.
pub fn await_listeners(hosts: &[&Host], port: u16, count: usize) -> Result<Duration> {
    until(&format!("{count} listen on port {port}"), DEADLINE, || listeners(hosts, port) >= count)
}

fn listeners(hosts: &[&Host], port: u16) -> usize {
    let processes = hosts.iter().flat_map(|host| cgroup::processes(&host.cgroup_parent()));
    let mut sockets = BTreeSet::new();
    let mut seen = BTreeSet::new();
    for pid in processes {
        let Ok(namespace) = fs::read_link(format!("/proc/{pid}/ns/net")) else { continue };
        if seen.insert(namespace) {
            let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")));
            sockets.extend(tables.iter().flatten().find_map(|table| listener(table, port)).map(str::to_owned));
        }
    }
    // A process may enter another namespace between the two reads, so one socket can appear twice.
    sockets.len()
}

/// Returns the inode of a socket that listens on the port.
fn listener(table: &str, port: u16) -> Option<&str> {
    let suffix = format!(":{port:04X}");
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, LISTEN, _, _, _, _, _, inode, ..] if local.ends_with(&suffix) => Some(inode),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_no_listener() {
        let table = "0: 00000000:1FA3 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 71 1
                     1: 0100007F:0050 0100007F:0051 01 00000000:00000000 00:00000000 00000000 0 0 72 1";
        assert_eq!([8099, 80, 81].map(|port| listener(table, port)), [Some("71"), None, None]);
    }
}
