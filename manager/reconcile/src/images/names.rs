//! Decides which image a name means if no registry has it: the one that got the name last, on any node.
//!
//! A name from a node that may not change the cluster counts only if no other node has the name. Otherwise, a worker
//! could make every other node run its own code.

use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::limits::HELD_IMAGES_MAX;
use rswarm_types::node::{HeldImage, Naming, Node, NodeState};
use rswarm_types::parse::ImageName;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{Control, Role};
use rswarm_types::{NodeId, TimestampMs};

/// The images on the cluster's nodes.
pub struct Holdings<'a> {
    state: &'a State,
    /// Images that are missing in the descriptions of their nodes.
    pub unlisted: Vec<(&'a Node, HeldImage)>,
    /// Nodes that may have further such images, but did not answer.
    pub silent: Vec<&'a Node>,
}

/// An image that has a certain name on a node.
#[derive(Clone)]
pub struct Named<'a> {
    pub node: &'a Node,
    pub image: &'a HeldImage,
    pub naming: Naming,
}

impl Named<'_> {
    fn is_trusted(&self) -> bool {
        may_change(self.node) && !self.naming.is_untrusted
    }
}

impl<'a> Holdings<'a> {
    /// Returns the images in the nodes' descriptions.
    pub fn listed(state: &'a State) -> Self {
        Self { state, unlisted: Vec::new(), silent: Vec::new() }
    }

    /// Returns the nodes that may have the wanted image without listing it. A list starts with the named images.
    pub fn may_hide(&self, wanted: &ImageName) -> Vec<&'a Node> {
        if wanted.digest.iter().any(|it| !self.up_with(it).is_empty()) {
            return Vec::new();
        }
        let may_hide = |node: &&Node| {
            let images = &node.description.images;
            let has_name = |image: &HeldImage| !image.names.is_empty() || !image.namings.is_empty();
            let lacks_name = || images.iter().all(|image| naming_of(image, &wanted.name).is_none());
            let last = images.get(HELD_IMAGES_MAX - 1);
            last.is_some_and(|last| wanted.digest.is_some() || has_name(last) && lacks_name())
        };
        let nodes = self.state.nodes().map(AsRef::as_ref);
        nodes.filter(|node| node.status.state == NodeState::Ready).filter(may_hide).collect()
    }

    fn all(&self) -> impl Iterator<Item = (&Node, &HeldImage)> {
        let listed = self.state.nodes().flat_map(|node| node.description.images.iter().map(|image| (&**node, image)));
        listed.chain(self.unlisted.iter().map(|(node, image)| (*node, image)))
    }

    /// Returns the nodes that have the image with this digest, also those that are down. With `is_local`, returns only
    /// those that say that no registry has it.
    pub fn with(&self, digest: &str, is_local: bool) -> Vec<&Node> {
        let held = self.all().filter(|(_, image)| image.digest == digest && (image.is_local || !is_local));
        let mut nodes: Vec<&Node> = held.map(|(node, _)| node).collect();
        nodes.order_by_key(|node| node.id);
        nodes.dedup_by_key(|node| node.id);
        nodes
    }

    /// Returns the nodes that have the image with this digest and are not down.
    pub fn up_with(&self, digest: &str) -> Vec<&Node> {
        self.with(digest, false).into_iter().filter(|node| !node.is_lost()).collect()
    }

    /// Returns the images with this name. A node that is down counts if its name is known to be in no registry,
    /// because the name must not fall back to an older image while the node is away.
    fn named(&self, name: &str) -> Vec<Named<'_>> {
        let named = self.all().filter_map(|(node, image)| Some(Named { node, image, naming: naming_of(image, name)? }));
        named.filter(|it| !it.node.is_lost() || it.naming.is_local && it.naming.at > TimestampMs(0)).collect()
    }

    /// Returns the image that a service gets for this name.
    pub fn newest(&self, wanted: &ImageName, asker: NodeId) -> Option<Named<'_>> {
        let mut named = self.named(&wanted.name);
        named.retain(|it| wanted.digest.as_ref().is_none_or(|digest| *digest == it.image.digest));
        best(&named, asker, "").cloned()
    }

    /// Returns what a user must know who gets `newest` for its name.
    pub fn warnings(&self, newest: &Named<'_>) -> Vec<String> {
        let (name, mut warnings) = (&newest.naming.name, Vec::new());
        if self.up_with(&newest.image.digest).is_empty() {
            let node = newest.node.display_name();
            warnings
                .push(format!("the newest image {name} is on node {node}, which is down; its tasks cannot start yet"));
        }
        let is_ignored = |it: &&Named<'_>| {
            it.naming.at > newest.naming.at
                && !may_change(it.node)
                && it.naming.is_local
                && !it.naming.is_untrusted
                && it.image.digest != newest.image.digest
        };
        if let Some(ignored) = self.named(name).iter().filter(is_ignored).max_by_key(|it| it.naming.at) {
            let node = ignored.node.display_name();
            warnings.push(format!(
                "the newer image {name} on node {node} is ignored, because that node may not change the cluster\n         \
                 to use it: rswarm node update --control full {node}"
            ));
        }
        let silent = self.silent.iter().map(|node| node.display_name());
        warnings.extend(silent.map(|node| format!("node {node} does not answer, and may have a newer image {name}")));
        warnings
    }

    /// Answers a node that wants to know whether other nodes have a newer image than its own.
    pub fn for_node(&self, request: &pb::NewestImageRequest, asker: NodeId) -> pb::NewestImageReply {
        let wanted = ImageName::of(&request.image);
        // The node knows its own images better than the managers do, which may still list a name that it has removed.
        let (own, mut others): (Vec<_>, Vec<_>) =
            self.named(&wanted.name).into_iter().partition(|it| it.node.id == asker);
        let is_trusted = own.iter().any(Named::is_trusted);
        let may_win = self.state.node(asker).is_some_and(|node| may_change(node));
        let rivals = others.iter().filter(|it| it.is_trusted() || !may_win);
        let mut reply = pb::NewestImageReply {
            own_at: own.iter().map(|it| it.naming.at.0).max().unwrap_or(0),
            rival_at: rivals.map(|it| it.naming.at.0).max().unwrap_or(0),
            ..Default::default()
        };
        others.retain(|it| it.is_trusted() || request.trusts_all && !is_trusted && wanted.digest.is_none());
        let newest = best(&others, asker, &request.architecture).filter(|it| it.naming.is_local);
        let Some(digest) = wanted.digest.as_ref().or(newest.map(|it| &it.image.digest)) else { return reply };
        let holders = self.with(digest, true).into_iter().filter(|node| node.id != asker);
        let (lost, up): (Vec<&Node>, Vec<&Node>) = holders.partition(|node| node.is_lost());
        if lost.is_empty() && up.is_empty() {
            return reply;
        }
        if let Some(newest) = newest.filter(|it| it.image.digest == *digest) {
            reply.naming = Some(Naming { is_untrusted: !newest.is_trusted(), ..newest.naming.clone() }.to_pb());
            reply.platform = Some(newest.image.platform.to_pb());
        }
        let names = |nodes: Vec<&Node>| nodes.into_iter().map(Node::display_name).collect();
        pb::NewestImageReply { digest: digest.clone(), nodes: names(up), lost: names(lost), ..reply }
    }
}

fn may_change(node: &Node) -> bool {
    node.membership.role == Role::Manager || node.spec.control == Control::Full
}

/// Returns when an image got a name, if it has it. Earlier releases did not record the time.
fn naming_of(image: &HeldImage, name: &str) -> Option<Naming> {
    let unknown = || Naming { name: name.to_owned(), is_local: image.is_local, ..Naming::default() };
    let known = image.namings.iter().find(|naming| naming.name == name).cloned();
    known.or_else(|| image.names.iter().any(|own| own == name).then(unknown))
}

/// Selects the newest image. Without known times, that is the one on the asking node, or else the most common one.
fn best<'b, 'a>(named: &'b [Named<'a>], asker: NodeId, architecture: &str) -> Option<&'b Named<'a>> {
    let rank = |it: &Named<'_>| (it.is_trusted(), it.image.platform.architecture == architecture, it.naming.at);
    let top = named.iter().map(rank).max()?;
    let count = |digest: &str| named.iter().filter(|it| it.image.digest == digest).count();
    let equal = named.iter().filter(|it| rank(it) == top);
    equal.max_by_key(|it| (it.node.id == asker, count(&it.image.digest), &it.image.digest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Lab, hold, image};

    /// Returns a cluster with these images. Workers 2 to 4 may change the cluster, and worker 5 may not.
    fn with(images: &[(u128, HeldImage)]) -> Lab {
        let mut lab = Lab::new(4);
        (2..=4).for_each(|node| lab.update_node(NodeId(node), |spec| spec.control = Control::Full));
        images.iter().for_each(|(node, image)| hold(&mut lab, *node, image.clone()));
        lab
    }

    /// Returns the digest that a service gets, with the warnings.
    fn for_service(lab: &Lab, name: &str, asker: u128) -> Option<(String, String)> {
        let holdings = Holdings::listed(&lab.state);
        let newest = holdings.newest(&ImageName::of(name), NodeId(asker))?;
        Some((newest.image.digest.clone(), holdings.warnings(&newest).join("; ")))
    }

    fn for_node(lab: &Lab, image: &str, asker: u128, trusts_all: bool) -> pb::NewestImageReply {
        let request = pb::NewestImageRequest { image: image.into(), architecture: "amd64".into(), trusts_all };
        Holdings::listed(&lab.state).for_node(&request, NodeId(asker))
    }

    #[test]
    fn a_name_means_the_newest_image_for_every_node() {
        let lab = with(&[(2, image("web:1", "a", 10)), (3, image("web:1", "a", 10)), (4, image("web:1", "b", 20))]);
        for asker in [1, 2, 3, 5] {
            assert_eq!(for_service(&lab, "docker.io/library/web:1", asker), Some(("b".into(), String::new())));
            let reply = for_node(&lab, "web:1", asker, false);
            assert_eq!((reply.digest.as_str(), reply.nodes, reply.rival_at), ("b", vec!["n4".to_owned()], 20));
        }
        assert_eq!(for_service(&lab, "web:1@a", 4), Some(("a".into(), String::new())));
        assert_eq!(for_service(&lab, "web:2", 2), None);
        let older = for_node(&lab, "web:1@a", 5, true);
        assert_eq!((older.digest.as_str(), older.naming), ("a", None), "a copy of an older image gets no name");
    }

    #[test]
    fn without_times_a_name_means_what_the_asker_has_else_what_most_have() {
        let lab = with(&[(2, image("web:1", "a", 0)), (3, image("web:1", "b", 0)), (4, image("web:1", "b", 0))]);
        assert_eq!([5, 2].map(|asker| for_service(&lab, "web:1", asker).unwrap().0), ["b", "a"]);
    }

    #[test]
    fn a_name_does_not_fall_back_to_an_older_image_while_a_node_is_down() {
        let mut lab = with(&[(2, image("web:1", "a", 10)), (3, image("web:1", "b", 20))]);
        lab.lose(NodeId(3));
        let (digest, warning) = for_service(&lab, "web:1", 2).unwrap();
        assert!(digest == "b" && warning.contains("on node n3, which is down"), "{digest}: {warning}");
        let reply = for_node(&lab, "web:1", 2, false);
        assert_eq!((reply.digest.as_str(), reply.nodes.len(), reply.lost), ("b", 0, vec!["n3".to_owned()]));
    }

    #[test]
    fn a_worker_without_control_takes_no_name_from_other_nodes() {
        let lab = with(&[(2, image("web:1", "a", 10)), (5, image("web:1", "b", 20)), (5, image("own:1", "c", 20))]);
        let (digest, warning) = for_service(&lab, "web:1", 1).unwrap();
        assert!(digest == "a" && warning.contains("rswarm node update --control full n5"), "{digest}: {warning}");
        assert_eq!(for_node(&lab, "web:1", 3, true).digest, "a");
        assert_eq!(for_node(&lab, "web:1", 2, true).digest, "", "node 2 keeps its own image");
        assert_eq!(for_service(&lab, "own:1", 1).unwrap().0, "c");
        assert_eq!(for_node(&lab, "own:1", 1, false).digest, "", "only tasks use it");
        assert!(for_node(&lab, "own:1", 1, true).naming.unwrap().is_untrusted);
        assert_eq!(for_node(&lab, "own:1@c", 1, true).naming, None);
    }

    #[test]
    fn nodes_get_no_image_that_came_from_a_registry() {
        let mut pulled = HeldImage { is_local: false, ..image("web:1", "b", 20) };
        pulled.namings[0].is_local = false;
        let lab = with(&[(2, image("web:1", "a", 10)), (3, pulled)]);
        assert_eq!(["web:1", "web:1@b"].map(|image| for_node(&lab, image, 4, true).digest), ["", ""]);
    }

    #[test]
    fn only_nodes_with_a_full_list_are_asked_for_further_images() {
        let mut lab = with(&[(2, image("web:1", "a", 10))]);
        for number in 0..HELD_IMAGES_MAX {
            hold(&mut lab, 3, image(&format!("app:{number}"), &format!("c{number}"), 20));
            hold(&mut lab, 4, HeldImage { digest: format!("d{number}"), ..HeldImage::default() });
        }
        let asked = |name| {
            let nodes = Holdings::listed(&lab.state).may_hide(&ImageName::of(name));
            nodes.iter().map(|node| node.id.0).collect::<Vec<_>>()
        };
        assert_eq!(["web:1", "app:7", "web:1@a", "web:1@b"].map(asked), [vec![3], vec![], vec![], vec![3, 4]]);
    }
}
