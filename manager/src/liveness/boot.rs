//! Tells a host that boots later than its managers from one that has failed.

use std::collections::BTreeSet;

use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::command::Body;
use rswarm_types::level::AWAITED_LEVEL;
use rswarm_types::node::NodeState;

#[derive(Debug, Default)]
pub(super) struct Boot {
    /// This leader has known no other since its daemon started, so the whole cluster may have lost its power.
    pub is_first_leader: bool,
    /// The nodes that it has heard since then.
    pub connected: BTreeSet<NodeId>,
}

impl Boot {
    /// Marks the nodes that are down without having connected. The mark is in the state, so a later leader knows it too.
    pub fn await_hosts(&self, state: &State, verdicts: &mut Vec<Body>) {
        if !self.is_first_leader || state.level() < AWAITED_LEVEL {
            return;
        }
        // A manager may have outlived a host by some seconds. The wait counts from the first verdict.
        for node in state.nodes().filter(|node| node.status.state == NodeState::Down && !node.status.is_awaited) {
            if !self.connected.contains(&node.id) {
                verdicts.push(super::set_state(
                    node,
                    NodeState::Down,
                    node.status.message.clone(),
                    node.status.grace_until,
                ));
            }
        }
        for verdict in verdicts {
            if let Body::SetNodeState { node, is_awaited, .. } = verdict {
                *is_awaited = !self.connected.contains(node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::orchestrate::harness::{Lab, database};

    /// Returns whether a database has left its lost node after one minute, and after six.
    fn moves(is_first_leader: bool, has_connected: bool) -> [bool; 2] {
        let mut lab = Lab::new(2);
        let db = lab.create(50, database(1));
        lab.settle();
        let home = lab.running(db)[0].node.unwrap();
        lab.lose(home);
        let (connected, mut verdicts) = (BTreeSet::from_iter(has_connected.then_some(home)), Vec::new());
        Boot { is_first_leader, connected }.await_hosts(&lab.state, &mut verdicts);
        for verdict in verdicts {
            lab.run(verdict).unwrap();
        }
        let moved = [60, 300].map(|seconds| {
            lab.run_for(Duration::from_secs(seconds));
            lab.running(db).iter().any(|task| task.node != Some(home))
        });
        lab.connect(home);
        assert!(!lab.node(home).status.is_awaited);
        moved
    }

    #[test]
    fn only_a_cluster_that_boots_waits_for_a_host_with_data() {
        assert_eq!(moves(true, false), [false, true]);
        assert_eq!([moves(true, true), moves(false, false)], [[true, true]; 2]);
    }
}
