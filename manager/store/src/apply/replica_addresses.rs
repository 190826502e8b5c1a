//! Passes the addresses of a stateful replica from one task to the next.
//!
//! An address has one holder at a time: a task until its sandbox is gone, then the service, then the slot's next task.
//! A task that is created earlier gets other addresses, and exchanges them when it gets its node. It uses them only if
//! the old task's node is lost, because that sandbox may still exist.

use std::sync::Arc;

use rswarm_types::NetworkId;
use rswarm_types::level::stored::REPLICAS_LEVEL;
use rswarm_types::network::Addresses;
use rswarm_types::service::KeptAddresses;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::{Attachment, Task};
use rswarm_types::task_state::TaskState;

use super::Draft;
use crate::state::State;

impl State {
    /// Returns the ending task whose addresses this task must take over before it gets a node.
    pub fn address_holder(&self, task: &Task) -> Option<&Arc<Task>> {
        if !task.spec.is_stateful || task.status.state >= TaskState::Assigned || self.level() < REPLICAS_LEVEL {
            return None;
        }
        self.tasks_of_slot(task.service, task.slot).find(|old| {
            let is_awaited = |own: &Attachment| uses(old, own.network) && keeps_addresses(&task.spec, own.network);
            let is_reachable = old.node.and_then(|id| self.node(id)).is_some_and(|node| !node.is_lost());
            !old.is_live() && is_reachable && task.attachments.iter().any(is_awaited)
        })
    }

    /// Returns the addresses that the service keeps for the task's slot.
    pub(crate) fn kept_addresses(&self, task: &Task, network: NetworkId) -> Option<Addresses> {
        let mut all = self.service(task.service)?.kept_addresses.iter();
        all.find(|kept| (kept.slot, kept.network) == (task.slot, network)).map(|kept| kept.addresses)
    }
}

/// Returns whether the replicas of a service keep their addresses on this network.
pub(super) fn keeps_addresses(spec: &ServiceSpec, network: NetworkId) -> bool {
    spec.is_stateful && spec.task.networks.iter().any(|own| own.target.parse().ok() == Some(network))
}

/// Returns whether the task may have a sandbox on this network.
fn uses(task: &Task, network: NetworkId) -> bool {
    task.status.state >= TaskState::Assigned
        && !task.status.sandbox_gone
        && task.attachments.iter().any(|own| own.network == network)
}

impl Draft {
    /// Gives the service the addresses that a task has just released. `task` is the record before that change.
    pub(super) fn keep_addresses(&mut self, task: &Task) {
        if task.status.sandbox_gone || self.state.level() < REPLICAS_LEVEL {
            return;
        }
        for &Attachment { network, addresses, .. } in &task.attachments {
            // The other replicas know the addresses of the latest task that got a node.
            let is_better =
                |other: &Arc<Task>| uses(other, network) && (other.created >= task.created || !uses(task, network));
            if self.state.service(task.service).is_some_and(|service| keeps_addresses(&service.spec, network))
                && self.state.kept_addresses(task, network).is_none()
                && !self.state.tasks_of_slot(task.service, task.slot).any(is_better)
                && let Ok(mut service) = self.service(task.service)
            {
                service.kept_addresses.push(KeptAddresses { slot: task.slot, network, addresses });
                self.put_service(service);
            }
        }
    }

    /// Moves the kept addresses of a slot to its task, which has no node yet. The caller writes the task.
    pub(super) fn hand_over_addresses(&mut self, task: &mut Task) {
        for at in 0..task.attachments.len() {
            let network = task.attachments[at].network;
            if let Some(addresses) = self.state.kept_addresses(task, network)
                && let Ok(mut service) = self.service(task.service)
            {
                task.attachments[at].addresses = addresses;
                service.kept_addresses.retain(|kept| (kept.slot, kept.network) != (task.slot, network));
                self.put_service(service);
            }
        }
    }
}
