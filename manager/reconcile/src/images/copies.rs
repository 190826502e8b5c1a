//! Finds the images that a service needs, that no registry has, and that only one node has. A second copy lets the
//! service survive the loss of that node.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use rswarm_store::State;
use rswarm_types::constraint::{Constraint, go_arch};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::parse::ImageName;
use rswarm_types::sort::CollectExt;
use rswarm_types::{NodeId, ServiceId};

use super::names::Holdings;

/// Number of nodes that must have an image.
const COPIES: usize = 2;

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
        let previous = service.previous.iter().flat_map(|spec| spec.task.container.images()).map(|it| (it, false));
        for (image, is_current) in service.spec.task.container.images().map(|it| (it, true)).chain(previous) {
            let wanted = ImageName::of(image);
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
pub fn target(state: &State, shortage: &Shortage, may: impl Fn(NodeId) -> bool) -> Option<NodeId> {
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

#[cfg(test)]
mod tests {
    use rswarm_types::node::HeldImage;

    use super::*;
    use crate::harness::{Lab, replicated};
    use crate::harness::{hold, image};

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
