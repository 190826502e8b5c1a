//! Reads the edges' numbers for the services that try canaries, and commits the verdicts.

use std::time::Duration;

use rswarm_raft::in_step;
use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::command::Change;
use rswarm_types::limits::BATCH_CHANGES_MAX;
use rswarm_types::service::{Split, Tally};

use super::{commit, reigns};
use crate::cluster::core::Core;
use crate::cluster::load::{self, Outcomes, SplitLoad};
use rswarm_reconcile::deploy_watch::canaries::{Counts, is_judged, judge, with_unanswered};

/// Time between two verdicts. A bad version gets its share of the requests for about this much longer than necessary.
const PERIOD: Duration = Duration::from_secs(1);

pub(super) async fn try_out(core: &Core, term: u64) {
    while reigns(&core.consensus, term) {
        let changes = verdicts(core).await;
        for batch in changes.chunks(BATCH_CHANGES_MAX) {
            if reigns(&core.consensus, term) {
                commit(&core.consensus, batch.to_vec()).await;
            }
        }
        tokio::time::sleep(in_step(PERIOD)).await;
    }
}

async fn verdicts(core: &Core) -> Vec<Change> {
    let consensus = &core.consensus;
    let (now, before) = (consensus.now(), consensus.local());
    if !before.state.services().any(|service| is_judged(service)) {
        return Vec::new();
    }
    let splits = counted(&before.state, &before.edge().table.splits);
    let mut loads = load::of_splits(core, consensus.peers().as_ref(), &splits).await;
    // The state drops a verdict if somebody has changed its service meanwhile.
    let (state, mut changes) = (consensus.local().state, Vec::new());
    for service in before.state.services().filter(|service| is_judged(service)) {
        changes.extend(judge(&state, service, &counts(loads.remove(&service.id).unwrap_or_default()), now));
    }
    changes
}

/// Returns the trials whose requests the edges count. This includes login servers, which have no domain of their own.
fn counted(state: &State, splits: &[(ServiceId, Split)]) -> Vec<(ServiceId, u64)> {
    let tried = splits.iter().filter(|(id, _)| state.service(*id).is_some_and(|service| is_judged(service)));
    tried.map(|(id, split)| (*id, split.spec_version)).collect()
}

fn counts(load: SplitLoad) -> Counts {
    let answers = |outcomes: Outcomes| Tally { requests: outcomes.requests, errors: outcomes.errors };
    Counts {
        canaries: answers(load.canaries),
        unanswered: load.canaries.unanswered,
        old: with_unanswered(answers(load.old), load.old.unanswered),
        not_found: [load.canaries, load.old].map(|side| Tally { requests: side.requests, errors: side.not_found }),
        missing: load.missing,
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::ServiceSpec;

    use super::*;
    use crate::harness::{Lab, replicated};

    #[test]
    fn the_edges_are_asked_about_every_trial_in_their_table() {
        let (mut lab, mut splits) = (Lab::new(1), Vec::new());
        for (id, name) in [(50, "login"), (51, "undone")] {
            let id = lab.create(id, ServiceSpec { canary: Some(Default::default()), ..replicated(name, 1) });
            lab.settle();
            lab.update(id, |spec| spec.task.force_update += 1);
            splits.push((id, lab.service(id).traffic_split().unwrap()));
        }
        lab.rollback(ServiceId(51));
        assert_eq!(counted(&lab.state, &splits), [(ServiceId(50), lab.service(ServiceId(50)).spec_version)]);
        assert!(counted(&lab.state, &[]).is_empty());
    }
}
