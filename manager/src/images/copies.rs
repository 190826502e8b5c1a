//! Keeps each image that a service needs and that no registry has on two nodes, so that the service survives the loss
//! of one.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb;
use rswarm_api::pb::enter_order::What;
use rswarm_store::State;
use rswarm_types::constraint::{Constraint, go_arch};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::parse::ImageName;
use rswarm_types::sort::CollectExt;
use rswarm_types::{NodeId, ServiceId};
use tokio::time::{Instant, sleep, timeout};

use crate::aside::{aside, is_large};
use crate::consensus::grpc_peers::GrpcPeers;
use crate::core::Core;
use crate::images::names::{Holdings, order_node};

/// Number of nodes that must have an image.
const COPIES: usize = 2;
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

/// An image that services need, that no registry has, and that too few nodes have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shortage {
    pub name: String,
    pub digest: String,
    /// The services that need the image, now or for a rollback.
    pub services: BTreeSet<ServiceId>,
    /// The services that need it now.
    pub users: BTreeSet<ServiceId>,
    /// Nodes that have the image and are up.
    pub holders: BTreeSet<NodeId>,
    /// Nodes that have the image and are down.
    pub lost: BTreeSet<NodeId>,
}

/// Returns the images that lack a copy. A cluster of one node has none, because no copy can be made there.
pub fn shortages(state: &State) -> Vec<Shortage> {
    if state.nodes().nth(COPIES - 1).is_none() {
        return Vec::new();
    }
    let local = || {
        let held = state.nodes().flat_map(|node| node.description.images.iter().map(move |image| (node, image)));
        held.filter(|(_, image)| image.is_local)
    };
    if local().next().is_none() {
        return Vec::new();
    }
    let names_of = local().flat_map(|(_, image)| image.names.iter().chain(image.namings.iter().map(|it| &it.name)));
    let (local_names, holdings): (BTreeSet<&String>, _) = (names_of.collect(), Holdings::listed(state));
    let mut needed: BTreeMap<String, Shortage> = BTreeMap::new();
    // The search for a name reads the images of all nodes, and many services use the same name.
    let mut digests: BTreeMap<String, Option<String>> = BTreeMap::new();
    for service in state.services().filter(|service| !service.removing) {
        for (spec, is_current) in
            [(&service.spec, true)].into_iter().chain(service.previous.iter().map(|it| (it, false)))
        {
            let wanted = ImageName::of(&spec.task.container.image);
            let newest = || {
                let newest =
                    local_names.contains(&wanted.name).then(|| holdings.newest(&wanted, NodeId::default()))??;
                newest.naming.is_local.then(|| newest.image.digest.clone())
            };
            let known = || digests.entry(wanted.name.clone()).or_insert_with(newest).clone();
            let Some(digest) = wanted.digest.clone().or_else(known) else { continue };
            let new = || Shortage { name: wanted.name, digest: digest.clone(), ..Shortage::default() };
            let shortage = needed.entry(digest.clone()).or_insert_with(new);
            shortage.services.insert(service.id);
            shortage.users.extend(is_current.then_some(service.id));
        }
    }
    for (node, image) in local() {
        if let Some(shortage) = needed.get_mut(&image.digest) {
            if node.is_lost() { &mut shortage.lost } else { &mut shortage.holders }.insert(node.id);
        }
    }
    let is_short = |it: &Shortage| it.holders.len() < COPIES && !(it.holders.is_empty() && it.lost.is_empty());
    needed.into_values().filter(is_short).collect()
}

/// Selects the node for another copy: preferably one that has a task with the image, or else could get one. Among equal
/// nodes, the digest decides, which spreads the copies.
fn target(state: &State, shortage: &Shortage, may: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let services = || shortage.services.iter().filter_map(|id| state.service(*id));
    let tasks = services().flat_map(|service| state.tasks_of_service(service.id));
    let tasks = tasks.filter(|task| task.is_live() && task.spec.task.container.image.ends_with(&shortage.digest));
    let with_task: BTreeSet<NodeId> = tasks.filter_map(|task| task.node).collect_tree();
    let could_run = |node: &Node| {
        services().map(|service| &service.spec.task.placement).any(|placement| {
            let own = go_arch(&node.description.platform.architecture);
            let mut constraints = placement.constraints.iter().map(|text| Constraint::parse(text));
            (placement.platforms.is_empty() || placement.platforms.iter().any(|it| go_arch(&it.architecture) == own))
                && constraints.all(|constraint| constraint.is_ok_and(|it| it.matches(node)))
        })
    };
    let rank = |node: &Node| {
        let mut hasher = DefaultHasher::new();
        (&shortage.digest, node.id).hash(&mut hasher);
        (with_task.contains(&node.id), could_run(node), node.is_schedulable(), hasher.finish())
    };
    let is_free = |node: &Node| {
        node.status.state == NodeState::Ready && !node.description.is_leaving && !shortage.holders.contains(&node.id)
    };
    state.nodes().filter(|node| is_free(node) && may(node.id)).max_by_key(|node| rank(node)).map(|node| node.id)
}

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

#[cfg(test)]
mod tests {
    use rswarm_types::node::HeldImage;

    use super::*;
    use crate::images::names::tests::{hold, image};
    use crate::orchestrate::harness::{Lab, replicated};

    fn create(lab: &mut Lab, id: u128, image: &str, constraints: &[&str]) -> ServiceId {
        let mut spec = replicated(&format!("app{id}"), 0);
        spec.task.container.image = image.into();
        spec.task.placement.constraints = constraints.iter().map(|text| (*text).to_owned()).collect();
        lab.create(id, spec)
    }

    fn digest(digit: &str) -> String {
        format!("sha256:{}", digit.repeat(64))
    }

    fn short(lab: &Lab) -> Vec<(String, usize)> {
        shortages(&lab.state).into_iter().map(|shortage| (shortage.digest, shortage.holders.len())).collect()
    }

    #[test]
    fn an_image_lacks_a_copy_until_two_nodes_are_up_with_it() {
        let (mut lab, a) = (Lab::new(3), digest("a"));
        hold(&mut lab, 2, image("web:1", &a, 10));
        hold(&mut lab, 2, image("unused:1", &digest("b"), 10));
        hold(&mut lab, 2, HeldImage { is_local: false, ..image("pulled:1", &digest("c"), 0) });
        create(&mut lab, 50, &format!("web:1@{a}"), &["node.hostname!=n3"]);
        create(&mut lab, 51, &format!("pulled:1@{}", digest("c")), &[]);
        assert_eq!(short(&lab), [(a.clone(), 1)]);
        let next = |lab: &Lab, except: &[u128]| {
            target(&lab.state, &shortages(&lab.state)[0], |node| !except.contains(&node.0)).map(|node| node.0)
        };
        assert_eq!(next(&lab, &[]), Some(4), "the service could run there");
        assert_eq!(next(&lab, &[1, 4]), Some(3));
        hold(&mut lab, 4, HeldImage { digest: a.clone(), is_local: true, ..HeldImage::default() });
        assert_eq!(short(&lab), []);
        lab.lose(NodeId(2));
        assert_eq!((short(&lab), next(&lab, &[1])), (vec![(a.clone(), 1)], Some(3)));
        lab.lose(NodeId(4));
        assert_eq!(short(&lab), [(a, 0)]);
    }

    #[test]
    fn a_service_needs_the_newest_image_of_a_name_and_the_one_for_its_rollback() {
        let (mut lab, [a, b, c]) = (Lab::new(2), ["a", "b", "c"].map(digest));
        hold(&mut lab, 2, image("web:1", &a, 10));
        hold(&mut lab, 2, image("web:2", &b, 10));
        hold(&mut lab, 3, image("web:2", &c, 20));
        let app = create(&mut lab, 50, &format!("web:1@{a}"), &[]);
        lab.update(app, |spec| spec.task.container.image = "web:2".into());
        assert_eq!(short(&lab), [(a, 1), (c, 1)]);
        let users: Vec<usize> = shortages(&lab.state).iter().map(|shortage| shortage.users.len()).collect();
        assert_eq!(users, [0, 1]);
    }

    #[test]
    fn a_single_node_lacks_no_copy() {
        let mut lab = Lab::new(0);
        hold(&mut lab, 1, image("web:1", &digest("a"), 10));
        create(&mut lab, 50, "web:1", &[]);
        assert_eq!(short(&lab), []);
    }
}
