//! Puts joining nodes into sites, and learns the addresses under which the sites see each other.

mod proof;

use std::net::IpAddr;
use std::sync::Arc;

use rswarm_api::{Wire, pb, status};
use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::Refusal;
use rswarm_types::assignment::Peer;
use rswarm_types::command::Body;
use rswarm_types::node::{Node, NodeDescription, NodeState};
use rswarm_types::site::{self, SiteChange, is_translated};
use rswarm_types::spec::Protocol;
use rswarm_types::spec::cluster::port_of_tunnels;
use tonic::Status;

use crate::cluster::consensus::Consensus;
pub use proof::{Prover, Step, after_move, change_of_site};
use rswarm_reconcile::assign::peer;

/// Number of nodes of each site that a joining node probes.
const PROBED_PER_SITE: usize = 3;

pub fn own_node(consensus: &Consensus) -> Option<Arc<Node>> {
    let member = consensus.engine().status().member.0;
    consensus.peek(|now| now.state.manager_nodes().find(|node| node.membership.member.0 == member).cloned())
}

fn is_ready(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

fn may_return(state: &State, node: &Node) -> bool {
    node.session_epoch > 0 && state.host_of(node.id) == Some(node.id)
}

/// Returns another node of a site whose address is public while this one is private, or the other way round.
fn of_other_kind<'a>(state: &'a State, site: &str, id: NodeId, address: IpAddr) -> Option<&'a Arc<Node>> {
    let differs = |theirs| site::is_public(theirs) != site::is_public(address);
    state
        .nodes_at(site)
        .find(|other| other.id != id && may_return(state, other) && other.data_path().is_some_and(differs))
}

/// Returns the nodes that a joining node probes, starting with this manager.
pub fn neighbours(consensus: &Consensus) -> Vec<Peer> {
    let state = consensus.local().state;
    let Some(own) = own_node(consensus) else { return Vec::new() };
    // A site whose nodes are down must not look like a free name.
    let some = |site| {
        let all = || state.nodes_at(site).filter(|node| may_return(&state, node) && node.id != own.id);
        let is_sure = |node: &&Arc<Node>| is_ready(node) && node.doubt.is_none();
        all().filter(is_sure).chain(all().filter(|node| !is_ready(node))).take(PROBED_PER_SITE)
    };
    [&own].into_iter().chain(state.sites().flat_map(some)).filter_map(|node| peer(&state, node)).collect()
}

/// Returns the change that records the source of a session from another site or through a router, if it is new.
pub fn sighting(consensus: &Consensus, node: &Node, own: &[IpAddr], source: Option<IpAddr>) -> Option<SiteChange> {
    let seen_address = Some(source?.to_canonical());
    // A private source, such as a VPN's, leads nowhere from a third site.
    let is_usable = seen_address.is_some_and(site::is_public) || !node.seen_address.is_some_and(site::is_public);
    let is_first_router = node.seen_address.is_none() && is_translated(seen_address?, own);
    let is_new = node.seen_address != seen_address
        && is_usable
        && (is_first_router || own_node(consensus)?.is_far_from(node, false));
    is_new.then(|| SiteChange { node: node.id, seen_address, ..SiteChange::default() })
}

/// Returns the change that records this manager's new public address, once all sessions from other sites have dialled
/// it. Nodes that have joined by a host name find it by themselves. One session at the old address prevents the change.
pub fn new_public_address(consensus: &Consensus, dialled: &[(NodeId, Option<IpAddr>)]) -> Option<SiteChange> {
    let (state, own) = (consensus.local().state, own_node(consensus)?);
    let known = own.seen_address?;
    let far = dialled.iter().filter(|(node, _)| state.node(*node).is_some_and(|node| node.site != own.site));
    let mut all = far.map(|(_, address)| *address).filter(|own| own.is_none_or(|own| own.is_ipv4() == known.is_ipv4()));
    let new = all
        .next()?
        .filter(|first| *first != known && site::is_public(*first) && all.all(|other| other == Some(*first)))?;
    let is_usable = learns(&Node { seen_address: None, ..Node::clone(&own) }, new);
    is_usable.then(|| SiteChange { node: own.id, seen_address: Some(new), ..SiteChange::default() })
}

/// Checks a site's name, and that a node with this address could exchange VXLAN packets there. Returns the stored name.
/// `ids` are the node and its predecessors.
pub fn check_site(state: &State, name: &str, ids: &[NodeId], data_path: Option<IpAddr>) -> Result<String, Refusal> {
    let stored = site::parse_name(name).map_err(|why| Refusal::invalid("site", why))?;
    let port = state.cluster().map_or(0, |cluster| cluster.spec.encrypted_port);
    if state.sites().any(|other| other != stored) && state.services_of_port(port, Protocol::Udp).next().is_some() {
        return Err(Refusal::Conflict(format!(
            "sites need a port that a service publishes: {}",
            port_of_tunnels(port)
        )));
    }
    let mut others = state.nodes_at(&stored).filter(|other| !ids.contains(&other.id) && !other.is_lost());
    let clash = others.find_map(|other| {
        let (own, theirs) = data_path.zip(other.description.data_path_address)?;
        (own == theirs || own.is_ipv4() != theirs.is_ipv4()).then(|| {
            format!(
                "a node with the address {own} cannot reach {} at {theirs}, so it cannot be at site {name}",
                other.display_name()
            )
        })
    });
    clash.map_or(Ok(stored), |text| Err(Refusal::Conflict(text)))
}

/// Refuses a move that puts public and private addresses into one site. A router is usually between them, so their
/// frames would cross the internet in clear text. Only `join` can prove that there is none.
fn check_move(state: &State, node: &Node, name: &str) -> Result<String, Refusal> {
    let stored = check_site(state, name, &[node.id], node.data_path())?;
    match node.data_path().filter(|_| node.site != stored).and_then(|own| of_other_kind(state, &stored, node.id, own)) {
        Some(other) => Err(Refusal::Conflict(format!(
            "a router may be between {} and {} at site {name}, because only one has a public address\n       \
             to test the path, let the node leave and join with --site {name}",
            node.display_name(),
            other.display_name()
        ))),
        None => Ok(stored),
    }
}

/// Returns a name that only former nodes of the same host have.
fn free_name(state: &State, hostname: &str, former: &[NodeId]) -> String {
    names_for(hostname).find(|name| state.nodes_at(name).all(|node| former.contains(&node.id))).unwrap_or_default()
}

/// Returns a site for a machine that restores a cluster, if the default site would open limited ports on it. Nothing
/// proves that the machine is where they were open, unless it has the name and the address of a node there.
pub(crate) fn of_heir(state: &State, heir: &NodeDescription) -> Option<String> {
    let mut lists: Vec<&Vec<String>> = state.services().map(|service| &service.spec.endpoint.access.sites).collect();
    for stack in state.stacks() {
        lists.push(&stack.port_sites);
        lists.extend(stack.left_ports.iter().map(|left| &left.endpoint.access.sites));
    }
    let is_listed = |name: &str| lists.iter().any(|sites| sites.iter().any(|own| own == name));
    let was_there = state.nodes_at("").any(|node| {
        node.description.hostname == heir.hostname
            && heir.data_path_address.is_some()
            && node.description.data_path_address == heir.data_path_address
    });
    if was_there || !is_listed(site::DEFAULT) {
        return None;
    }
    names_for(&heir.hostname).find(|name| !is_listed(name.as_str()) && state.nodes_at(name).next().is_none())
}

/// Returns the names that a host's own site may get, the best one first.
fn names_for(hostname: &str) -> impl Iterator<Item = String> + use<> {
    const SUFFIX_BYTES: usize = 6;
    let short = hostname.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let is_usable = |name: &String| (1..=site::NAME_BYTES_MAX - SUFFIX_BYTES).contains(&name.len());
    let base = site::parse_name(&short).ok().filter(is_usable).unwrap_or_else(|| "site".into());
    [base.clone()].into_iter().chain((2..=u16::MAX).map(move |number| format!("{base}-{number}")))
}

/// Returns whether a manager takes the address that a joining node has dialled as its public one. No worker can
/// replace a public address that is known.
fn learns(manager: &Node, dialled: IpAddr) -> bool {
    let own = &manager.description.addresses;
    let mut known = own.iter().filter(|own| own.is_ipv4() == dialled.is_ipv4()).chain(&manager.seen_address);
    !(dialled.is_loopback()
        || site::is_on_link(dialled)
        || own.contains(&dialled)
        || known.any(|own| site::is_public(*own)))
}

/// Stores the site of a node that has no session yet. `source` is the address from which it calls.
pub async fn enter(
    consensus: &Consensus,
    id: NodeId,
    source: Option<IpAddr>,
    request: pb::EnterSiteRequest,
) -> Result<pb::EnterSiteReply, Status> {
    // Two hosts with the same name must not both find that name free.
    static NAMING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _turn = if request.site.is_none() { Some(NAMING.lock().await) } else { None };
    let (state, source) = (consensus.read().await?.state, source.map(|address| address.to_canonical()));
    let node = state.node(id).filter(|node| node.session_epoch == 0);
    let node = node.ok_or_else(|| Status::permission_denied("only an administrator can change a node's site"))?;
    let former: Vec<NodeId> = Wire::from_pb(request.former).map_err(status::from_wire)?;
    // Constraints may name the site that this host had for itself before it left.
    let mut earlier = former.iter().filter_map(|id| state.node(*id)).map(|old| &old.site);
    let earlier = earlier.find(|name| state.nodes_at(name).all(|other| former.contains(&other.id)));
    let is_chosen = !request.data_path.is_empty();
    let name = earlier
        .filter(|_| !is_chosen)
        .cloned()
        .or(request.site)
        .unwrap_or_else(|| free_name(&state, &request.hostname, &former));
    let site = check_site(&state, &name, &[&former[..], &[id]].concat(), request.data_path.parse().ok())
        .map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
    let mut changes = Vec::new();
    // The node that has answered may be a manager that is not at its site any more.
    let doubt = state.doubted_nodes().any(|other| other.site == site).then_some(site::Doubt::Unproved);
    let change = SiteChange { node: id, site: Some(site.clone()), doubt, ..SiteChange::default() };
    changes.extend((site != node.site || doubt.is_some()).then_some(change));
    // A manager has no session with another site, so only this call shows its public address.
    if let Some((own, dialled)) = own_node(consensus).zip(request.dialled.parse().ok())
        && own.site != site
        && learns(&own, dialled)
    {
        changes.push(SiteChange { node: own.id, seen_address: Some(dialled), ..SiteChange::default() });
    }
    for change in changes {
        consensus.propose_own(Body::SetSite(change)).await.map_err(|error| Status::unavailable(error.to_string()))?;
    }
    let has_others = state.sites().any(|other| other != site && state.nodes_at(other).any(|node| is_ready(node)));
    let is_new = state.nodes_at(&site).all(|other| other.id == id || former.contains(&other.id));
    let encrypted_port = state.cluster().map_or(0, |cluster| cluster.spec.encrypted_port.into());
    let encrypts_public = state.encrypts_public();
    Ok(pb::EnterSiteReply { site, is_new, has_others, source: source.to_pb(), encrypted_port, encrypts_public })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::Lab;

    #[test]
    fn public_and_private_addresses_do_not_end_up_in_one_site() {
        let mut lab = Lab::new(2);
        let (public, private) = (IpAddr::from([203, 0, 113, 8]), IpAddr::from([192, 168, 1, 2]));
        for (node, address, site) in [(NodeId(2), public, "cloud"), (NodeId(3), private, "attic")] {
            let mut description = Box::new(lab.node(node).description.clone());
            description.data_path_address = Some(address);
            let (boot_id, sandboxes) = Default::default();
            lab.run(Body::OpenSession { node, boot_id, description, address: None, raft_lost: false, sandboxes })
                .unwrap();
            lab.run(Body::SetSite(SiteChange { node, site: Some(site.into()), ..SiteChange::default() })).unwrap();
        }
        assert!(check_move(&lab.state, lab.node(NodeId(2)), "attic").is_err());
        assert!(check_move(&lab.state, lab.node(NodeId(3)), "cloud").is_err());
        assert!(check_move(&lab.state, lab.node(NodeId(3)), "cellar").is_ok());
        let neighbour = Node { id: NodeId(9), ..Node::clone(lab.node(NodeId(2))) };
        let site_at = |address| {
            let now = rswarm_types::node::NodeDescription { data_path_address: Some(address), ..Default::default() };
            after_move(&lab.state, &neighbour, &now).unwrap().site
        };
        assert_eq!((site_at([203, 0, 113, 9].into()), site_at(private)), (None, Some("n2".into())));
    }
}
