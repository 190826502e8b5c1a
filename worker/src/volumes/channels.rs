//! What the keeper of volumes exchanges with the agent and the session.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::session::Up;
use rswarm_types::volume::{EntryId, Lease, VolumeOrders, VolumeReport};
use rswarm_types::{ClusterId, GroupId, Table, TimestampMs};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::limits::{RESEND_AFTER, VOLUME_REPORTS_MAX};

/// The latest report about each group.
pub(crate) type Reports = BTreeMap<GroupId, VolumeReport>;

/// Each field has one writer, which its comment names.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    /// Written by the agent.
    pub(super) orders: watch::Sender<Option<Orders>>,
    /// Notified by the agent when a container may have ended.
    pub(crate) containers: Notify,
    /// Groups whose tasks may start, with the entry of the orders that allow it; written by the keeper.
    pub(crate) open: watch::Sender<BTreeMap<GroupId, EntryId>>,
    /// Written by the keeper.
    pub(crate) reports: watch::Sender<Reports>,
    /// Uptime at which the keeper last asked for leases; `None` = it needs none.
    pub(crate) asks: watch::Sender<Option<Duration>>,
    /// The last leases, with the uptime of their request; written by the session.
    pub(crate) leases: watch::Sender<(Duration, Vec<Lease>)>,
    /// A cluster time and a later moment; written by the session.
    pub(crate) clock: watch::Sender<Option<(TimestampMs, Instant)>>,
}

/// The part of a node's orders that concerns volumes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Orders {
    /// The orders come from the ledger, so another node may be the owner by now.
    pub is_remembered: bool,
    pub cluster: ClusterId,
    pub level: u32,
    pub era: u64,
    pub volumes: Table<VolumeOrders>,
    pub tasks: Table<AssignedTask>,
}

impl Channels {
    pub(crate) fn order(&self, orders: &Assignments, trust: crate::plan::Orders) {
        let is_remembered = trust == crate::plan::Orders::Remembered;
        let tasks = if orders.volumes.is_empty() { Table::default() } else { orders.tasks.clone() };
        let (cluster, level) = (orders.node.cluster, orders.node.level);
        let next = Some(Orders {
            is_remembered,
            cluster,
            level,
            era: orders.log_id.era,
            volumes: orders.volumes.clone(),
            tasks,
        });
        publish(&self.orders, next);
    }
}

/// Changes a value, and wakes its readers only if it differs.
pub(super) fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|known| {
        let is_news = *known != value;
        *known = value;
        is_news
    });
}

/// The reports of one session. A new session sends all of them again.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    stored: Reports,
    number: u64,
    /// The batch that is not confirmed yet, and the time at which it was sent.
    under_way: Option<(Vec<VolumeReport>, Instant)>,
}

impl Outbox {
    /// Returns a message with the reports that managers lack, unless one is under way.
    pub fn next(&mut self, reports: &Reports, now: Instant) -> Option<Up> {
        if self.under_way.as_ref().is_some_and(|(_, sent)| now < *sent + RESEND_AFTER) {
            return None;
        }
        self.stored.retain(|id, stored| reports.get(id) == Some(&*stored));
        let lacking = reports.values().filter(|report| !self.stored.contains_key(&report.group));
        let batch: Vec<VolumeReport> = lacking.take(VOLUME_REPORTS_MAX).cloned().collect();
        self.under_way = None;
        if batch.is_empty() {
            return None;
        }
        self.number += 1;
        self.under_way = Some((batch.clone(), now));
        Some(Up::Volumes { number: self.number, reports: batch })
    }

    /// Notes that managers have stored the batch with this number.
    pub fn confirm(&mut self, number: u64) {
        if number == self.number
            && let Some((batch, _)) = self.under_way.take()
        {
            self.stored.extend(batch.into_iter().map(|report| (report.group, report)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(problem: &str) -> Reports {
        [(GroupId(1), VolumeReport { group: GroupId(1), problem: problem.into(), ..VolumeReport::default() })].into()
    }

    #[test]
    fn a_report_is_repeated_until_it_is_confirmed_and_then_only_if_it_changes() {
        let (mut outbox, now) = (Outbox::default(), Instant::now());
        let later = now + RESEND_AFTER;
        assert!(outbox.next(&Reports::new(), now).is_none());
        assert!(outbox.next(&reports("a"), now).is_some());
        assert!(outbox.next(&reports("a"), now).is_none());
        assert!(matches!(outbox.next(&reports("a"), later), Some(Up::Volumes { number: 2, .. })));
        outbox.confirm(2);
        assert!(outbox.next(&reports("a"), later + RESEND_AFTER).is_none());
        assert!(outbox.next(&reports("b"), later).is_some());
        // Managers may have stored "b", although no confirmation arrived.
        assert!(outbox.next(&reports("a"), later + RESEND_AFTER).is_some());
    }
}
