//! Recovery of a simulated cluster that has lost its managers.

use std::sync::Arc;
use std::time::Duration;

use rswarm_manager::cluster::recover::Saved;
use rswarm_raft::End;
use rswarm_types::cluster::UnlockKey;
use rswarm_types::command::Body;
use rswarm_types::spec::ClusterSpec;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::dice::Dice;
use super::host::{Host, Order};

/// Pause before a failed command is repeated.
const RETRY: Duration = Duration::from_millis(500);

impl Cluster {
    /// Returns a backup of the cluster's state.
    pub fn backup(&self) -> Option<Saved> {
        let snapshot = self.leader()?.core.consensus.local();
        Some(Saved { state: snapshot.state, end: End { at: snapshot.at, term: snapshot.at.term } })
    }

    /// Turns on autolock, or changes the unlock key.
    pub async fn lock_managers(&self, dice: &Dice) {
        let mut key = [0; UnlockKey::BYTES];
        key[..16].copy_from_slice(&dice.wide().to_be_bytes());
        let Some(cluster) = self.leader().and_then(|leader| leader.core.consensus.local().state.cluster().cloned())
        else {
            return;
        };
        let spec = ClusterSpec { autolock: true, ..cluster.spec.clone() };
        self.network.trace().note("the managers get an unlock key");
        self.order(Body::UpdateCluster { version: cluster.meta.version, spec, unlock_key: Some(UnlockKey(key)) }).await;
    }

    /// Cuts the power of all managers but one, which then recreates the cluster. Returns `false` if the remaining host
    /// is no longer a manager, because its simulated user made it leave at the same time.
    pub async fn force(&self, dice: &Dice) -> bool {
        let managers: Vec<Arc<Host>> = self.managers().cloned().collect();
        let Some(last) = dice.pick(&managers) else { return false };
        for manager in managers.iter().filter(|manager| manager.id != last.id) {
            manager.cut_power();
        }
        self.network.trace().note(format!("{} is the last manager", last.name));
        while !last.ask(Order::Force).await {
            sleep(RETRY).await;
            last.start().await;
            if !last.is_manager() {
                return false;
            }
        }
        true
    }

    /// Cuts the power of all managers. A worker then leaves the cluster, and restores it from a backup.
    pub async fn restore(&self, backup: Saved, dice: &Dice) {
        let (managers, workers): (Vec<_>, Vec<_>) = self.hosts.iter().cloned().partition(|host| host.is_manager());
        managers.iter().for_each(|manager| manager.cut_power());
        let Some(heir) = dice.pick(&workers) else { return };
        self.network.trace().note(format!("all managers are lost; {} restores the cluster", heir.name));
        heir.start().await;
        heir.ask(Order::Leave { force: true }).await;
        while !heir.ask(Order::Restore(Box::new(backup.clone()))).await {
            sleep(RETRY).await;
            heir.start().await;
        }
    }
}
