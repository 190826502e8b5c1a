//! Orders a second copy of each image that no registry has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb;
use rswarm_api::pb::enter_order::What;
use rswarm_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::aside::{aside, is_large};
use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::core::Core;
use crate::cluster::images::names::order_node;
use rswarm_reconcile::images::copies::{Shortage, shortages, target};

/// Minimum time between two checks, and the time between them while an image lacks a copy. It grows with the
/// cluster.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of copies that are made at the same time.
const COPIES_AT_ONCE: usize = 4;
/// Maximum time for one copy. The next attempt continues with the data that has arrived.
const COPY_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Maximum time until a new copy appears in its node's description.
const LISTED_WITHIN: Duration = Duration::from_secs(10);
/// Time after which a node is asked again for an image that it could not copy.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The leader's attempts for an image that lacks a copy.
#[derive(Default)]
struct Attempts {
    /// Time before which no further copy is ordered.
    rests_until: Option<Instant>,
    /// The end of each node's last attempt.
    ended: BTreeMap<NodeId, Instant>,
}

/// Orders the missing copies while this manager is the leader. Never returns while the manager runs.
pub async fn keep_copies(core: Core, peers: GrpcPeers) {
    let mut changes = core.consensus.watch();
    let (mut attempts, mut copying) = (BTreeMap::<String, Attempts>::new(), BTreeSet::new());
    let mut orders = FuturesUnordered::new();
    loop {
        changes.mark_unchanged();
        let state = core.consensus.local().state;
        let is_due = core.consensus.leads();
        let (mut short, pause) = (Vec::new(), CHECK_PAUSE * state.size_factor());
        if is_due {
            let state = state.clone();
            short = aside(is_large(&state), move || shortages(&state)).await;
        }
        attempts.retain(|digest, _| short.iter().any(|shortage| shortage.digest == *digest));
        for shortage in short.iter().filter(|shortage| !shortage.holders.is_empty()) {
            let (now, tried) = (Instant::now(), attempts.entry(shortage.digest.clone()).or_default());
            let rests = tried.rests_until.is_some_and(|until| now < until);
            if rests || copying.len() >= COPIES_AT_ONCE || copying.contains(&shortage.digest) {
                continue;
            }
            let may = |node| tried.ended.get(&node).is_none_or(|ended| now >= *ended + RETRY_AFTER);
            if let Some(node) = target(&state, shortage, may) {
                copying.insert(shortage.digest.clone());
                orders.push(copy(&core, &peers, node, shortage.clone()).boxed());
            }
        }
        drop(state);
        let is_idle = attempts.is_empty();
        let next_check = async {
            if is_idle && changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            sleep(pause).await;
        };
        // Cancel safe: the orders stay in their set, and the next turn reads the state again.
        tokio::select! {
            () = next_check => {}
            Some((digest, node, is_copied)) = orders.next() => {
                copying.remove(&digest);
                let (now, tried) = (Instant::now(), attempts.entry(digest).or_default());
                tried.ended.insert(node, now);
                tried.rests_until = Some(now + if is_copied { LISTED_WITHIN } else { CHECK_PAUSE });
            }
        }
    }
}

/// Tells a node to copy an image. Returns the image's digest, the node, and whether it has the image now.
async fn copy(core: &Core, peers: &GrpcPeers, node: NodeId, shortage: Shortage) -> (String, NodeId, bool) {
    let image = format!("{}@{}", shortage.name, shortage.digest);
    let order = What::KeepImage(pb::ImageOrder { image: image.clone() });
    let copied = timeout(COPY_TIMEOUT, order_node(core, peers, node, order)).await;
    let copied = copied.unwrap_or_else(|_| Err("it takes too long".to_owned()));
    match &copied {
        Ok(_) => tracing::info!(node.id = %node, image, "image copied to a second node"),
        Err(why) => tracing::warn!(node.id = %node, image, why, "cannot copy an image to a second node; retrying"),
    }
    (shortage.digest, node, copied.is_ok())
}
