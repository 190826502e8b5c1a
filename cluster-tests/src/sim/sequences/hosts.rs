//! The administrator's work on simulated hosts.

use std::time::Duration;

use rswarm_manager::cluster::recover::restore::{self, Source};
use rswarm_types::cluster::RootCa;
use rswarm_types::command::Body;
use rswarm_types::node::NodeState;
use rswarm_types::spec::Role;
use tokio::time::sleep;

use super::{Simulated, TARGET_FOLDER};
use crate::sequences::TARGET;
use crate::sim::host::{Host, Order};

const LOOK: Duration = Duration::from_millis(100);
/// Number of looks after which work on a host must be done.
const LOOKS_MAX: usize = 1_200;

/// Waits for something that every working cluster does.
pub(super) async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    for _ in 0..LOOKS_MAX {
        sleep(LOOK).await;
        if condition().await {
            return;
        }
    }
    panic!("not in time: {what}");
}

impl Simulated {
    pub(super) async fn boot(&self, name: &str) {
        self.host(name).start().await;
        self.await_node(self.host(name)).await;
    }

    async fn await_node(&self, host: &Host) {
        let is_ready = async || {
            let Ok(node) = self.node(&host.node().to_string()).await else { return false };
            let has_role = host.role == Role::Worker || node.membership.is_voter && host.serving().is_some();
            node.status.state == NodeState::Ready && has_role
        };
        until("the node is ready", is_ready).await;
    }

    /// The host's simulated user lets it join as soon as it has left or was removed.
    pub(super) async fn rejoin(&self, name: &str, is_removed_first: bool) {
        let (host, cluster) = (self.host(name), &self.cluster);
        let old = host.node();
        let is_worker = async || {
            let Some(node) = cluster.record(old) else { return false };
            if node.spec.role == Role::Manager {
                cluster.set_role(&node, Role::Worker).await;
            }
            node.membership.role == Role::Worker && !host.is_manager()
        };
        until("the node is a worker", is_worker).await;
        host.disk().former.push(old);
        let is_removed = async || {
            cluster.order(Body::RemoveNode { node: old, force: true }).await;
            cluster.leader().is_some() && cluster.record(old).is_none()
        };
        if is_removed_first {
            until("the old node is removed", &is_removed).await;
        } else {
            until("the node leaves", async || host.ask(Order::Leave { force: true }).await).await;
        }
        until("the host is another node", async || host.node() != old).await;
        self.await_node(host).await;
        until("the old node is removed", is_removed).await;
    }

    /// Returns the notes of `backup restore`.
    pub(super) async fn lose_all(&self, names: &[String]) -> Vec<String> {
        until("a manager leads", async || self.cluster.leader().is_some()).await;
        let saved = self.cluster.backup().expect("a leader");
        for host in names.iter().map(|name| self.host(name)) {
            host.cut_power();
            host.disk().former.clear();
            host.disk().forget();
            host.kernel.wipe();
            self.storage.wipe(host.id);
        }
        let root = Some(RootCa { certificate: "the root of a restored simulation".into(), key: "none".into() });
        let source = Source { target: TARGET.into(), url: TARGET_FOLDER.into(), root, ..Source::default() };
        self.desk().start().await;
        let restore = async || self.desk().ask(Order::Revive(Box::new((saved.clone(), source.clone())))).await;
        until("the cluster is restored", restore).await;
        for name in names {
            self.boot(name).await;
        }
        restore::notes(&saved.state)
    }

    /// Returns the volumes that `volume prune --all` has deleted.
    pub(super) fn prune(&self, name: &str) -> Vec<String> {
        let (host, state) = (self.host(name), self.cluster.witness.newest());
        let Some(node) = state.node(host.node()) else { return Vec::new() };
        let mut names = self.storage.names(host.id);
        let needed = rswarm_reconcile::volumes::needed(&state, node, names.clone());
        names.retain(|name| !needed.contains(name) && host.kernel.users(name).is_empty());
        names.retain(|name| self.storage.remove_volume(host.id, name));
        host.kernel.tell();
        names
    }

    pub(super) fn rename_folder(&self, from: &str, to: &str) {
        let (from, to) = (format!("/{from}"), format!("/{to}"));
        self.storage.rename_folder(self.desk().id, &from, &to);
        self.desk().kernel.rename_folder(&from, &to);
    }
}
