//! Finds tasks that do not listen on the ports to which their visitors are sent.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader};
use std::time::Duration;

use rswarm_types::assignment::AssignedTask;
use rswarm_types::edge::table::EdgeTable;
use rswarm_types::node::Symptom;
use rswarm_types::spec::Protocol;
use rswarm_types::table::Table;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{TaskId, TimestampMs};

use crate::host::{Container, Containers};

/// Time that a program gets to open its ports.
const START: Duration = Duration::from_secs(20);
/// The state `TCP_LISTEN` in the kernel's list of sockets.
const LISTENS: &str = "0A";

/// The ports on which tasks have listened. They are not checked again, because the kernel needs milliseconds for a list.
#[derive(Default)]
pub struct Listeners(BTreeSet<(TaskId, u16)>);

impl Listeners {
    /// Checks one more task of each service. Blocks, but does not wait for anything.
    pub fn closed(
        &mut self,
        tasks: &Table<AssignedTask>,
        containers: &Containers,
        table: &EdgeTable,
        wall: TimestampMs,
    ) -> Vec<Symptom> {
        self.0.retain(|(id, _)| tasks.get(*id).is_some());
        let (mut checked, mut found) = (BTreeSet::new(), Vec::new());
        let serves = |task: &AssignedTask| (task.state, task.desired) == (TaskState::Running, DesiredState::Running);
        for task in tasks.iter().filter(|task| !task.is_standalone() && serves(task)) {
            let Some(Container::Running { pid, started_at_ms }) = containers.get(&task.id) else { continue };
            if wall.since(TimestampMs(*started_at_ms)) < START || checked.contains(&task.service) {
                continue;
            }
            let mut ports = targets(task, table);
            ports.retain(|port| !self.0.contains(&(task.id, *port)));
            // An error says nothing about the ports: the container may just have ended.
            let Some(Ok(open)) = (!ports.is_empty()).then(|| of_process(*pid)) else { continue };
            checked.insert(task.service);
            self.0.extend(ports.intersection(&open).map(|port| (task.id, *port)));
            found.extend(ports.difference(&open).map(|&port| Symptom {
                service: task.service,
                task: Some(task.id),
                port,
            }));
        }
        found
    }
}

/// Returns the TCP ports that visitors use. Programs open the ports of a range only when they need them.
fn targets(task: &AssignedTask, table: &EdgeTable) -> BTreeSet<u16> {
    let tcp = task.spec.endpoint.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    let published: BTreeSet<u16> = tcp.map(|port| port.target).collect();
    let is_alone = |port: &u16| published.range(port.saturating_sub(2)..=port.saturating_add(2)).count() < 3;
    let backends = table.routes.iter().filter_map(|route| route.backend.as_ref());
    let routed =
        backends.filter(|backend| backend.service == task.service && backend.port != 0).map(|backend| backend.port);
    published.iter().copied().filter(is_alone).chain(routed).collect()
}

fn of_process(pid: u32) -> io::Result<BTreeSet<u16>> {
    let read = |name: &str| listening(BufReader::new(std::fs::File::open(format!("/proc/{pid}/net/{name}"))?));
    let of_ipv6 = match read("tcp6") {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
        other => other?,
    };
    Ok(&of_ipv6 | &read("tcp")?)
}

/// Reads the ports that other hosts can reach. The kernel lists the listening sockets first.
fn listening(list: impl BufRead) -> io::Result<BTreeSet<u16>> {
    let mut ports = BTreeSet::new();
    for line in list.lines().skip(1) {
        let line = line?;
        let [_, local, _, LISTENS, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { break };
        let Some((address, port)) = local.split_once(':') else { continue };
        // 127.0.0.1, also mapped to IPv6, and ::1, with the bytes of each word reversed.
        if !address.ends_with("0100007F") && address != "00000000000000000000000001000000" {
            ports.extend(u16::from_str_radix(port, 16).ok());
        }
    }
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_port_counts_only_if_other_hosts_can_reach_it() {
        let sockets = ["0.0.0.0:0", "127.0.0.1:0"].map(|address| TcpListener::bind(address).unwrap());
        let open = of_process(std::process::id()).unwrap();
        assert_eq!(sockets.each_ref().map(|socket| open.contains(&socket.local_addr().unwrap().port())), [true, false]);
    }
}
