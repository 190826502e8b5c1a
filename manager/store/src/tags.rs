//! Finds nodes and services by a property, without a look at all of them.

use std::sync::Arc;

use imbl::OrdSet;
use ipnet::IpNet;
use rswarm_types::edge::has_labels;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::site::{self, Doubt};
use rswarm_types::spec::{PublishMode, STACK_LABEL};
use rswarm_types::{NetworkId, NodeId, PayloadId, ServiceId};

use crate::state::State;

/// A property by which nodes or services are found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tag {
    /// The node's host was this node before it joined again.
    Former(NodeId),
    /// The node's address for VXLAN is public.
    Public,
    /// The node's site is in doubt.
    Doubted,
    /// The service has a label that the edge reads.
    Edge,
    /// The service has the label of this stack.
    Stack(String),
    /// The service's spec names this network.
    Network(String),
    /// The service's spec uses this secret or config.
    Payload(PayloadId),
    /// The service publishes a port through the routing mesh.
    Ingress,
    /// The node is at this site. The variant comes last, so that the sites end the set.
    Site(String),
}

/// Tags with the ids of the nodes or services that have them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tags(OrdSet<(Tag, u128)>);

impl Tags {
    pub fn replace_node(&mut self, old: Option<&Node>, new: Option<&Node>) {
        let Some(node) = new.or(old) else { return };
        self.replace(node.id.0, old.map(of_node).unwrap_or_default(), new.map(of_node).unwrap_or_default());
    }

    pub fn replace_service(&mut self, old: Option<&Service>, new: Option<&Service>) {
        let Some(service) = new.or(old) else { return };
        self.replace(service.id.0, old.map(of_service).unwrap_or_default(), new.map(of_service).unwrap_or_default());
    }

    fn replace(&mut self, id: u128, old: Vec<Tag>, new: Vec<Tag>) {
        if old == new {
            return;
        }
        for tag in old {
            self.0.remove(&(tag, id));
        }
        for tag in new {
            self.0.insert((tag, id));
        }
    }

    fn ids(&self, tag: Tag) -> impl Iterator<Item = u128> {
        let range = (tag.clone(), 0)..=(tag, u128::MAX);
        self.0.range(range).map(|(_, id)| *id)
    }
}

impl State {
    /// Returns the stored names of the sites, sorted.
    pub fn sites(&self) -> impl Iterator<Item = &str> {
        let from = |name: &str, id| match self.indexes.tags.0.get_next(&(Tag::Site(name.to_owned()), id)) {
            Some((Tag::Site(next), _)) => Some(next.as_str()),
            _ => None,
        };
        std::iter::successors(from("", 0), move |last| from(last, u128::MAX).filter(|next| next != last))
    }

    /// Returns whether the cluster has more than one site.
    #[must_use]
    pub fn has_sites(&self) -> bool {
        self.sites().nth(1).is_some()
    }

    /// Returns whether nodes with public addresses use the tunnels within their site.
    #[must_use]
    pub fn encrypts_public(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.spec.traffic.encrypts_public)
    }

    /// Returns whether the nodes try the tunnels that [`Self::encrypts_public`] would need.
    #[must_use]
    pub fn tries_tunnels(&self) -> bool {
        self.cluster().map(|cluster| &cluster.spec).is_some_and(|spec| {
            let mut publishers = self.services_of_port(spec.encrypted_port, rswarm_types::spec::Protocol::Udp);
            spec.traffic.awaits_tunnels && !spec.traffic.encrypts_public && publishers.next().is_none()
        })
    }

    /// Returns whether two nodes reach each other only through the tunnels.
    #[must_use]
    pub fn has_far_nodes(&self) -> bool {
        let has_public = || self.encrypts_public() && self.nodes_with(Tag::Public).next().is_some();
        let has_unproved = || self.doubted_nodes().any(|node| node.doubt == Some(Doubt::Unproved));
        self.has_sites() || self.nodes.len() > 1 && (has_public() || has_unproved())
    }

    /// Returns the nodes whose site is in doubt, ordered by id.
    pub fn doubted_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes_with(Tag::Doubted)
    }

    /// Returns the nodes of a site, ordered by id.
    pub fn nodes_at<'a>(&'a self, site: &str) -> impl Iterator<Item = &'a Arc<Node>> + use<'a> {
        self.nodes_with(Tag::Site(site.to_owned()))
    }

    /// Returns the services with a label that the edge reads, including those being removed, ordered by id.
    pub fn edge_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services_with(Tag::Edge)
    }

    /// Returns the services with the label of this stack, including those being removed, ordered by id.
    pub fn services_labelled_with_stack<'a>(&'a self, stack: &str) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        self.services_with(Tag::Stack(stack.to_owned()))
    }

    /// Returns the services whose current spec names the network, including those being removed, ordered by id.
    pub fn services_on_network(&self, network: NetworkId) -> impl Iterator<Item = &Arc<Service>> {
        self.services_with(Tag::Network(network.to_string()))
    }

    /// Returns the services whose current spec uses the secret or config, including those being removed, ordered by id.
    pub fn services_with_payload(&self, payload: PayloadId) -> impl Iterator<Item = &Arc<Service>> {
        self.services_with(Tag::Payload(payload))
    }

    pub(crate) fn nodes_with(&self, tag: Tag) -> impl Iterator<Item = &Arc<Node>> {
        self.indexes.tags.ids(tag).filter_map(|id| self.node(NodeId(id)))
    }

    pub(crate) fn services_with(&self, tag: Tag) -> impl Iterator<Item = &Arc<Service>> {
        self.indexes.tags.ids(tag).filter_map(|id| self.service(ServiceId(id)))
    }
}

/// Returns the subnets and addresses that a node uses outside the cluster's networks.
pub(crate) fn host_subnets(node: &Node) -> impl Iterator<Item = IpNet> {
    let own = node.description.addresses.iter().chain(&node.status.address);
    own.map(|address| IpNet::from(*address)).chain(node.description.network.subnets())
}

fn of_node(node: &Node) -> Vec<Tag> {
    node.description
        .former
        .iter()
        .map(|id| Tag::Former(*id))
        .chain(node.data_path().is_some_and(site::is_public).then_some(Tag::Public))
        .chain(node.doubt.map(|_| Tag::Doubted))
        .chain(node.has_site().then(|| Tag::Site(node.site.clone())))
        .collect()
}

fn of_service(service: &Service) -> Vec<Tag> {
    let spec = &service.spec;
    let mut tags: Vec<Tag> = spec.task.networks.iter().map(|network| Tag::Network(network.target.clone())).collect();
    tags.extend(spec.task.container.files.iter().map(|file| Tag::Payload(file.id)));
    tags.extend(spec.labels.get(STACK_LABEL).cloned().map(Tag::Stack));
    tags.extend(has_labels(spec).then_some(Tag::Edge));
    tags.extend(service.ports.iter().any(|port| port.mode == PublishMode::Ingress).then_some(Tag::Ingress));
    tags
}
