//! Lets nodes prove their sites, and follows this manager's public address. `manager/src/cluster/sites/` has the rules.

use std::time::Duration;

use futures::future::join_all;
use rswarm_types::command::Body;
use rswarm_types::examination::ExamineRequest;
use rswarm_types::site::SiteChange;

use crate::cluster::sites::{Prover, Step, new_public_address};
use crate::control::ControlService;
use rswarm_raft::in_step;

const LOOK_PERIOD: Duration = Duration::from_secs(1);

impl ControlService {
    /// Never returns.
    pub(crate) async fn follow_sites(self) {
        let (consensus, mut prover) = (&self.core.consensus, Prover::default());
        loop {
            tokio::time::sleep(in_step(LOOK_PERIOD)).await;
            let mut changes = if consensus.leads() { self.prove_sites(&mut prover).await } else { Vec::new() };
            if consensus.peek(|at| at.state.has_sites()) {
                changes.extend(new_public_address(consensus, &self.core.sessions.dialled()));
            }
            for change in changes {
                tracing::info!(node.id = %change.node, change.is_proved, ?change.doubt, ?change.seen_address, "changing a node's paths");
                if let Err(error) = consensus.propose_own(Body::SetSite(change)).await {
                    tracing::warn!(%error, "cannot change a node's paths; retrying");
                }
            }
        }
    }

    async fn prove_sites(&self, prover: &mut Prover) -> Vec<SiteChange> {
        let consensus = &self.core.consensus;
        let (state, mut changes, mut probes) = (consensus.local().state, Vec::new(), Vec::new());
        for step in prover.steps(&state, consensus.now()) {
            match step {
                Step::Change(change) => changes.push(change),
                Step::Probe(node, site_peers) => {
                    let request = ExamineRequest {
                        run: consensus.environment().random(),
                        node,
                        site_peers,
                        ..Default::default()
                    };
                    probes
                        .push(async move { (node, self.examine(request).await.is_ok_and(|found| found.reaches_site)) });
                }
            }
        }
        for (node, is_answered) in join_all(probes).await {
            let judged =
                |asked: &std::sync::Arc<_>| prover.judge(&consensus.local().state, asked, is_answered, consensus.now());
            changes.extend(state.node(node).and_then(judged));
        }
        changes
    }
}
