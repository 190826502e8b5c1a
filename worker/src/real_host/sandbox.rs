//! Prepares the network of a container: its namespace, names and files.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use rswarm_metrics::host_file;
use rswarm_overlay::desired::{Isolation, isolation};
use rswarm_runtime::{NetNs, Sandbox};
use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::host_access::{HostAccess, SHAREABLE, joined_container};
use rswarm_types::parse::network::CONTAINER_PREFIX;
use rswarm_types::spec::HostAddress;

use super::RealHost;
use crate::files;
use crate::host::Host;
use crate::plan::Container;

/// Maximum length of a chain of containers that share a sandbox.
const SHARED_MAX: usize = 8;

impl RealHost {
    /// Returns the network settings and files for a task. Its host name comes from the id of its `container`.
    pub(super) async fn sandbox_of(
        &self,
        task: &AssignedTask,
        container: TaskId,
        assignments: &Assignments,
    ) -> Result<Sandbox, String> {
        let mut sandbox = self.network_of(task, container, assignments).await?;
        sandbox.host = Arc::clone(&task.host);
        let hosts = &task.spec.task.container.hosts;
        if hosts.iter().any(|entry| entry.address == HostAddress::Node) {
            let addresses = match sandbox.netns {
                NetNs::Host => vec![Ipv4Addr::LOCALHOST.into()],
                _ => self.overlay.gateway().await.map(|net| net.addr().into()).into_iter().collect(),
            };
            sandbox.hosts.push_str(&files::node_hosts(hosts, &addresses));
        }
        Ok(sandbox)
    }

    async fn network_of(
        &self,
        task: &AssignedTask,
        container: TaskId,
        assignments: &Assignments,
    ) -> Result<Sandbox, String> {
        let (mut task, mut container) = (task, container);
        // Limit the steps, because the chain may be a cycle.
        for _ in 0..=SHARED_MAX {
            match isolation(task, &assignments.networks) {
                Isolation::Shared => {
                    task = self.sharer(task, assignments)?;
                    container = self.container_of(task.id);
                }
                kind => return Ok(self.own_sandbox(task, container, kind).await),
            }
        }
        Err("containers share their networks in a loop".into())
    }

    /// Returns the container whose network this task joins (`--network container:NAME`). That container must be
    /// running.
    fn sharer<'a>(&self, task: &AssignedTask, assignments: &'a Assignments) -> Result<&'a AssignedTask, String> {
        let target = task.spec.task.networks.iter().find_map(|n| n.target.strip_prefix(CONTAINER_PREFIX));
        let target = target.unwrap_or_default();
        let found = assignments.tasks.joined_task(target);
        let found = found
            .ok_or_else(|| format!("cannot join the network of container {target}: no such container, or several"))?;
        if !self.containers().get(&found.id).is_some_and(Container::is_running) {
            return Err(format!("cannot join the network of container {}: it is not running", found.spec.name));
        }
        Ok(found)
    }

    /// Checks that a container can join the IPC and PID namespaces of other containers. Both must be running, and the
    /// one with the IPC namespace must have been started with a `--ipc` mode that allows it.
    pub(super) fn check_joined(&self, task: &AssignedTask, assignments: &Assignments) -> Result<(), String> {
        for (kind, mode) in [("IPC", &task.host.ipc), ("PID", &task.host.pid)] {
            let Some(name) = joined_container(mode) else { continue };
            let cannot = |why: &str| Err(format!("cannot join the {kind} namespace of container {name}: {why}"));
            let Some(other) = name.parse().ok().and_then(|id| assignments.tasks.get(id)) else {
                return cannot("no such container");
            };
            if !self.containers().get(&other.id).is_some_and(Container::is_running) {
                return cannot("it is not running");
            }
            // Use the same words as Docker's error message.
            if kind == "IPC" && !is_shareable(&other.host) {
                return cannot("non-shareable IPC (hint: use IpcMode:shareable for the donor container)");
            }
        }
        Ok(())
    }

    async fn own_sandbox(&self, task: &AssignedTask, container: TaskId, kind: Isolation) -> Sandbox {
        let spec = &task.spec.task.container;
        if kind == Isolation::Host {
            let own = host_file("/proc/sys/kernel/hostname").trim().to_owned();
            return Sandbox {
                netns: NetNs::Host,
                hostname: if spec.hostname.is_empty() { own } else { spec.hostname.clone() },
                resolv_conf: files::host_resolv_conf(&spec.dns, &host_file("/etc/resolv.conf")),
                hosts: host_file("/etc/hosts"),
                host: Arc::default(),
            };
        }
        let hostname = if spec.hostname.is_empty() { container.short() } else { spec.hostname.clone() };
        let mut addresses: Vec<IpAddr> = task.chosen_attachments().flat_map(|a| a.addresses.iter()).collect();
        // Some programs only listen on the address of their hostname. Use the one at which their clients arrive.
        if addresses.is_empty() && task.ports.is_empty() {
            addresses.extend(task.attachments.iter().flat_map(|a| a.addresses.iter()));
        }
        if addresses.is_empty() {
            addresses.extend(self.overlay.address_on_gateway(task.id).await.map(IpAddr::V4));
        }
        Sandbox {
            netns: NetNs::Path(self.overlay.sandbox_path(task.id)),
            hosts: files::hosts(&hostname, &addresses),
            resolv_conf: match kind {
                Isolation::Alone => String::new(),
                _ => files::resolv_conf(&spec.dns, &host_file("/etc/resolv.conf")),
            },
            hostname,
            host: Arc::default(),
        }
    }
}

/// Returns whether other containers can join this container's IPC namespace.
fn is_shareable(host: &HostAccess) -> bool {
    host.shares_ipc || host.ipc == SHAREABLE || joined_container(&host.ipc).is_some()
}

/// Returns a placeholder for the sandbox of a stopped container.
pub(super) fn no_sandbox(task: &AssignedTask) -> Sandbox {
    Sandbox {
        netns: NetNs::None,
        hostname: task.id.short(),
        resolv_conf: String::new(),
        hosts: String::new(),
        host: Arc::clone(&task.host),
    }
}
