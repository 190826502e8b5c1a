//! Processes the managers' orders for this node.

use std::sync::Arc;

use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::Agent;
use crate::floating::Ordered;
use crate::ledger::{is_of_cluster, may_follow};
use crate::plan::Orders;

impl Agent {
    pub(super) async fn take_orders(&mut self, mut orders: Assignments, is_first: bool) {
        let seen = *self.shared.seen.borrow();
        if !may_follow(seen, orders.log_id) {
            tracing::warn!(known = seen.index, got = orders.log_id.index, "ignored outdated orders");
            return;
        }
        let was_fresh = self.trust == Orders::Fresh;
        // Clients wait for a floating address, so it does not wait for the ledger.
        self.shared.floating.send_if_modified(|known| {
            let is_news = is_first || known.addresses != orders.node.floating;
            if is_news {
                *known = Ordered { addresses: orders.node.floating.clone(), since: orders.log_id.index };
            }
            is_news
        });
        // Also flush the ledger if only the managers have changed. Otherwise, the node might not find them after a
        // restart.
        let is_same = |known: &Assignments| same_tasks(known, &orders) && known.managers == orders.managers;
        let is_same_work = self.orders.as_ref().is_some_and(|known| is_same(known));
        self.ledger.put_orders(&orders);
        if !is_same_work {
            self.ledger.flush().await;
        }
        self.detach_ended(&mut orders);
        // The ledger must know of a move or a restore before the keeper acts on it.
        self.shared.volumes.order(&orders, Orders::Fresh);
        if !orders.managers.is_empty() {
            // Keep a working address that managers do not advertise, such as a router's. It may be the only one.
            let is_listed = |address: &std::net::SocketAddr| {
                self.orders.as_deref().into_iter().chain([&orders]).any(|own| own.managers.contains(address))
            };
            let working = self.shared.news.borrow().connected.filter(|address| !is_listed(address));
            self.shared.managers.send_if_modified(|known| {
                let earlier = known.iter().copied().find(|address| self.orders.is_some() && !is_listed(address));
                let kept = working.filter(|address| known.contains(address)).or(earlier);
                let all: Vec<_> = orders.managers.iter().copied().chain(kept).collect();
                std::mem::replace(known, all) != *known
            });
        }
        self.shared.seen.send_replace(orders.log_id);
        self.trust = Orders::Fresh;
        let folders = &orders.node.deployer_folders;
        let is_known = was_fresh && self.orders.as_ref().is_some_and(|known| known.node.deployer_folders == *folders);
        if !is_known && let Err(error) = self.host.add_deployer_folders(folders) {
            tracing::warn!(%error, "cannot record the deployers' folders; containers with mounts cannot start");
        }
        self.host.set_edge_table(&orders.edge);
        self.adopt(orders, was_fresh);
        self.hold_tasks();
        if is_first {
            self.say_again(was_fresh);
        }
    }

    /// Applies new orders. `was_fresh` tells whether the previous orders came from a manager.
    pub(super) fn adopt(&mut self, orders: Assignments, was_fresh: bool) {
        let now = self.now_ms();
        let is_fresh = self.trust == Orders::Fresh;
        let last = self.orders.take().filter(|_| was_fresh).unwrap_or_default();
        let changed = orders.tasks.changes(&last.tasks).filter_map(|change| change.after());
        for task in changed.filter(|task| !task.is_standalone()) {
            let local = self.tasks.entry(task.id);
            if local.status.state < task.state && (task.state.is_terminal() || !local.is_reviving) {
                // If the managers know a later state than this node, the ledger was lost. The time of the change is
                // then unknown, so use the current time.
                (local.status.state, local.status.at) = (task.state, self.host.wall());
            }
            if task.desired >= DesiredState::Shutdown && is_fresh && local.stop_heard_ms.is_none() {
                local.stop_heard_ms = Some(now);
            }
            local.is_reviving &= !task.state.is_terminal();
            let has_outlived = task.state.is_terminal() && (local.is_running() || local.work.is_some());
            if task.desired >= DesiredState::Shutdown && local.revivals > 0 || has_outlived && task.spec.is_compose() {
                self.note_predecessor(task, &orders);
            }
        }
        self.follow_next_images(&orders, &last);
        self.shared.networks.send_replace(orders.networks.clone());
        self.shared.cleanup.send_replace(is_of_cluster(&orders).then_some(orders.node.cleanup));
        self.orders = Some(Arc::new(orders));
        self.merge_anew();
        self.table();
    }

    /// Lets the next task of a slot wait for one that this node has restarted. The managers have stopped waiting for it
    /// when they lost this node.
    fn note_predecessor(&mut self, old: &AssignedTask, orders: &Assignments) {
        for next in orders.tasks.iter().filter(|next| (next.service, next.slot) == (old.service, old.slot)) {
            if next.desired <= DesiredState::Running {
                self.tasks.entry(next.id).predecessor = Some(old.id);
            }
        }
    }

    /// Reports the tasks again to a new session, because an earlier report may not have arrived.
    fn say_again(&self, was_fresh: bool) {
        for (id, task) in self.assigned.iter().filter(|(_, task)| !task.is_standalone()) {
            let Some(local) = self.tasks.get(*id) else { continue };
            let state = local.status.state;
            let may_be_newer = state == task.state && (!was_fresh || task.next_image.is_some()) && !state.is_terminal();
            // A container that this node has started again may be in an earlier state than its task.
            let is_news = state > task.state || may_be_newer || local.status.switched.is_some();
            if state > TaskState::Assigned && is_news {
                self.shared.reports.put(*id, local.status.clone());
            }
        }
    }
}

/// Returns whether two orders have the same tasks for this node.
fn same_tasks(a: &Assignments, b: &Assignments) -> bool {
    let key = |task: &AssignedTask| (task.desired, task.stop_at, task.may_resume, task.starts_alone);
    b.tasks.changes(&a.tasks).all(|change| change.before().map(key) == change.after().map(key))
}
