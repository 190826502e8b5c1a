//! Many nodes open their sessions at once.

use std::collections::BTreeSet;

use futures::future::join_all;
use rswarm_manager::cluster::consensus::ProposeError;
use rswarm_types::command::{Answer, Body};
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::spec::{Availability, Role};
use rswarm_types::{NodeId, Refusal};

use super::{described, start};

const NODES: u8 = 40;

// With one thread, most bodies are queued before the first entry is proposed.
#[tokio::test]
async fn sessions_share_log_entries() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, _) = start(folder.path()).await;
    let consensus = &manager.core().consensus;
    let id = |number: u8| NodeId(number.into());
    for number in 1..=NODES {
        let (node, role, availability) = (id(number), Role::Worker, Availability::Active);
        let admit = Body::Admit { node, role, key_hash: [number; 32], address: None, availability };
        consensus.propose_own(admit).await.unwrap();
    }
    let open = |number: u8| Body::OpenSession {
        node: id(number),
        boot_id: "boot".into(),
        description: Box::new(described(FEATURE_LEVEL)),
        address: None,
        raft_lost: false,
        sandboxes: Vec::new(),
    };
    let mut outcomes = join_all((1..=NODES + 1).map(|number| consensus.propose_collected(open(number)))).await;
    assert!(matches!(outcomes.pop(), Some(Err(ProposeError::Refused(Refusal::NotFound { .. })))));
    let (state, mut entries) = (consensus.local().state, BTreeSet::new());
    for (number, outcome) in (1..=NODES).zip(outcomes) {
        let epoch = state.node(id(number)).unwrap().session_epoch;
        assert_eq!(outcome, Ok((epoch, Answer::Epoch(epoch))));
        entries.insert(epoch);
    }
    assert!(entries.len() <= 3, "{entries:?}");
    manager.stop().await;
}
