//! Reads the edges' numbers for the services that try canaries, and commits the verdicts.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rswarm_raft::in_step;
use rswarm_types::edge::has_labels;
use rswarm_types::service::{Service, Tally};

use super::{commit, reigns};
use crate::canaries::{Counts, is_judged, judge, with_unanswered};
use crate::core::Core;
use crate::load::{self, Outcomes};

/// Time between two verdicts. A bad version gets its share of the requests for about this much longer than necessary.
const PERIOD: Duration = Duration::from_secs(1);

pub(super) async fn try_out(core: &Core, term: u64) {
    while reigns(&core.consensus, term) {
        let services: Vec<Arc<Service>> =
            core.consensus.local().state.services().filter(|service| is_judged(service)).cloned().collect();
        let mut steps = Vec::new();
        for service in &services {
            steps.push(step(core, service, term));
        }
        join_all(steps).await;
        tokio::time::sleep(in_step(PERIOD)).await;
    }
}

async fn step(core: &Core, service: &Service, term: u64) {
    let consensus = &core.consensus;
    let (now, mut counts) = (consensus.now(), Counts::default());
    // No edge serves a service without a domain.
    if has_labels(&service.spec) {
        let load = load::of_split(core, consensus.peers().as_ref(), service.id, service.spec_version).await;
        let answers = |outcomes: &Outcomes| Tally { requests: outcomes.requests, errors: outcomes.errors };
        counts = Counts {
            canaries: answers(&load.canaries),
            unanswered: load.canaries.unanswered,
            old: with_unanswered(answers(&load.old), load.old.unanswered),
            missing: load.missing,
        };
    }
    // The state drops the verdict if somebody has changed the service meanwhile.
    let verdict = judge(&consensus.local().state, service, &counts, now);
    if let Some(change) = verdict
        && reigns(consensus, term)
    {
        commit(consensus, vec![change]).await;
    }
}
