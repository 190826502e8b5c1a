//! This node's worker: in its cluster, or without managers.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rswarm_types::limits::CONTROL_PORT;
use rswarm_types::node::NodeDescription;
use rswarm_worker::{ClusterPlace, Worker, WorkerConfig, WorkerEvent};
use tokio::sync::mpsc;

use crate::address::{Local, local_addresses};
use crate::daemon::Daemon;
use crate::describe;
use crate::files::NodeFile;
use crate::kernel;
use crate::membership::MembershipError;
use crate::membership::resume::{Identity, current_addresses};

/// The worker of a node in a cluster.
pub struct RunningWorker {
    pub worker: Worker,
    events: mpsc::Receiver<WorkerEvent>,
    /// Whether the first attempt to open a session has ended, with or without success.
    pub has_tried: bool,
}

impl RunningWorker {
    /// Starts the worker. With `has_lost_raft`, it tells the cluster that this node's manager needs a new Raft member
    /// id. With `is_near`, it tries this node's own manager first.
    ///
    /// # Errors
    ///
    /// If the host does not support containers.
    pub async fn start(
        daemon: &Daemon,
        identity: &Identity,
        has_lost_raft: bool,
        is_near: bool,
        is_first: bool,
    ) -> Result<Self, MembershipError> {
        let file = &identity.file;
        let mut managers = file.managers.clone();
        if file.member != 0 && !has_lost_raft {
            managers.retain(|manager| *manager != file.advertise);
            if is_near {
                managers.insert(0, file.advertise);
            }
        }
        if let Some(local) = file.behind_router() {
            identity.credentials.set_own_address(file.advertise, local);
        }
        let place = ClusterPlace { credentials: identity.credentials.clone(), managers, raft_lost: has_lost_raft };
        let mut config = config(daemon, Some(place), file.advertise, file.data_path, is_first);
        config.description.roots = daemon.data.certificates()?.and_then(|files| files.roots());
        let (worker, events) = Worker::start(config).await?;
        Ok(Self { worker, events, has_tried: false })
    }

    /// Waits for the next event of the worker, if there is one.
    ///
    /// # Cancel safety
    ///
    /// No event is lost.
    pub async fn event(running: &mut Option<Self>) -> WorkerEvent {
        if let Some(running) = running
            && let Some(event) = running.events.recv().await
        {
            running.has_tried |= matches!(event, WorkerEvent::Connected(_) | WorkerEvent::Disconnected);
            return event;
        }
        std::future::pending().await
    }
}

/// The worker of a node without managers, because it is in no cluster, is locked, or has no address.
pub struct OwnWorker {
    pub worker: Worker,
    /// Address whose interface connects the container networks to the outside.
    pub address: IpAddr,
    /// The node's address in its cluster is missing, so the networks reach no other node.
    pub lacks_address: bool,
}

impl OwnWorker {
    /// Starts the worker. If the node has an identity `file`, the worker keeps the containers of services as they are.
    ///
    /// # Errors
    ///
    /// If the host does not support containers.
    pub async fn start(daemon: &Daemon, file: Option<NodeFile>, is_first: bool) -> Result<Self, MembershipError> {
        kernel::ensure()?;
        let address = own_address(&local_addresses());
        let in_cluster = file.as_ref().map(|file| (file.advertise, data_path_now(daemon, file)));
        let (advertise, data_path) = match in_cluster {
            Some((advertise, data_path)) => (advertise, data_path.unwrap_or(Ipv4Addr::LOCALHOST.into())),
            None => (SocketAddr::new(address, CONTROL_PORT), address),
        };
        let mut config = config(daemon, None, advertise, data_path, is_first);
        config.shut_out = file.and_then(|file| file.node.parse().ok());
        let (worker, _) = Worker::start(config).await?;
        Ok(Self { worker, address, lacks_address: matches!(in_cluster, Some((_, None))) })
    }
}

/// Returns the address for a node's VXLAN packets, or `None` if the host has lost it and has no replacement.
pub fn data_path_now(daemon: &Daemon, file: &NodeFile) -> Option<IpAddr> {
    let stored = local_addresses().into_iter().map(|local| local.address).find(|address| *address == file.data_path);
    stored.or_else(|| current_addresses(daemon, file, &mut None).map(|now| now.data_path))
}

fn config(
    daemon: &Daemon,
    place: Option<ClusterPlace>,
    advertise: SocketAddr,
    data_path_address: IpAddr,
    is_first: bool,
) -> WorkerConfig {
    let settings = &daemon.settings;
    WorkerConfig {
        place,
        shut_out: None,
        is_first,
        data_dir: daemon.data.path().to_owned(),
        run_dir: settings.run_dir.clone(),
        docker_sockets: settings.docker.sockets.clone(),
        cgroup_parent: settings.cgroup_parent.clone(),
        exe: daemon.exe.clone(),
        port_owners: daemon.port_owners.clone(),
        tunnel_key_life: settings.tunnel_key_life,
        user_space_tunnels: settings.user_space_tunnels,
        no_fast_path: settings.no_fast_path.then(|| "the daemon runs with --no-fast-path".to_owned()),
        address_hook: settings.address_hook.clone(),
        data_path_address,
        runtime: daemon.runtime.clone(),
        images: daemon.images.clone(),
        volumes: daemon.volumes.clone(),
        events: daemon.events.clone(),
        builds: daemon.build_orders.clone(),
        networks: daemon.networks.clone(),
        description: NodeDescription {
            former: daemon.data.former_nodes(),
            ..describe::describe(settings, advertise, data_path_address)
        },
        boot_id: describe::boot_id(daemon.data.path()),
    }
}

/// Returns an address of this host that can reach others, preferably IPv4.
fn own_address(there: &[Local]) -> IpAddr {
    let visible = there.iter().filter(|local| local.is_visible()).map(|local| local.address);
    visible.min_by_key(|address| !address.is_ipv4()).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_a_cluster_uses_any_of_its_addresses() {
        let local = |interface: &str, address: &str| Local {
            interface: interface.into(),
            address: address.parse().expect("an address"),
            is_loopback: interface == "lo",
        };
        let there = [local("lo", "127.0.0.1"), local("eth0", "2001:db8::1"), local("rsw0", "172.18.0.1")];
        assert_eq!(own_address(&there).to_string(), "2001:db8::1");
        assert_eq!(own_address(&[&there[..], &[local("eth1", "10.0.0.7")]].concat()).to_string(), "10.0.0.7");
        assert_eq!(own_address(&there[..1]).to_string(), "127.0.0.1");
    }
}
