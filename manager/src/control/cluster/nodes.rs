//! API calls for nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::{Wire, pb, roots, status};
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::examination::ExamineRequest;
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::node::{Node, NodeState, Roots};
use rswarm_types::site::SiteChange;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::Role;
use rswarm_types::{NodeId, Refusal, level, validate};
use tonic::{Request, Status};

use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::consensus::standings;
use crate::control::access::authorize::{Ask, Permit};
use crate::control::page::page;
use crate::control::{ControlService, node_named, refuse};
use rswarm_review::diagnose::Standing;

/// Maximum time to wait for a demoted node to leave the managers.
const DEMOTED_WITHIN: Duration = Duration::from_secs(5);

impl ControlService {
    /// Describes a node. `roots` are the root certificates that all nodes should have.
    pub(in crate::control) fn node_view(
        &self,
        permit: &Permit,
        snapshot: &Snapshot,
        node: &Node,
        roots: Option<&Roots>,
    ) -> pb::NodeView {
        let status = self.core.consensus.engine().status();
        let member = node.membership.member.0;
        let standings = self.core.standings.all();
        let standing = standings.get(&node.membership.member);
        let is_leader = member != 0 && status.leader.as_ref().is_some_and(|(id, _)| id.0 == member);
        let votes = snapshot.membership.voters.keys().any(|m| m.0 == member);
        let mut shown = node.to_pb();
        if let Some(description) = shown.description.as_mut().filter(|_| !permit.sees(None)) {
            // These fields name the images, ports and routes of all stacks.
            description.images.clear();
            description.port_problems.clear();
            description.symptoms.clear();
            description.pressure = None;
            description.edge.iter_mut().for_each(|edge| edge.errors.clear());
        }
        pb::NodeView {
            node: Some(shown),
            is_leader,
            is_reachable: node.status.state == NodeState::Ready && votes && standing.is_none_or(Standing::is_heard),
            is_self: node.id == permit.node,
            manager_note: standings::note(node, &status, standing).filter(|_| !is_leader).unwrap_or_default(),
            awaits_certificate: roots.is_some() && node.description.roots.as_ref() != roots,
        }
    }

    pub(in crate::control) async fn nodes(
        &self,
        request: Request<pb::ListNodesRequest>,
    ) -> Result<pb::NodeList, Status> {
        let permit = self.permit(&request, "ListNodes")?;
        let (snapshot, wanted, service) = (self.read().await?, request.into_inner(), self.clone());
        let nodes = selected(&snapshot.state, &wanted, permit.node);
        let listed = self.threads.run(nodes.len(), move || -> Result<pb::NodeList, Status> {
            let roots = snapshot.state.cluster().and_then(|cluster| roots::wanted(cluster));
            let view = |node: Arc<Node>| {
                let mut view = service.node_view(&permit, &snapshot, &node, roots.as_ref());
                let description = view.node.as_mut().and_then(|node| node.description.as_mut());
                if let Some(description) = description.filter(|_| wanted.without_images) {
                    description.images = Vec::new();
                }
                view
            };
            let (nodes, next) = page(nodes.into_iter().map(|node| (node.id.0, node)), wanted.from.clone(), view)?;
            Ok(pb::NodeList { nodes, next })
        });
        listed.await?
    }

    pub(in crate::control) async fn node(&self, request: Request<pb::Ref>) -> Result<pb::NodeView, Status> {
        let permit = self.permit(&request, "GetNode")?;
        let snapshot = self.read().await?;
        let node = node_named(&snapshot.state, &request.into_inner().name, permit.node)?;
        let roots = snapshot.state.cluster().and_then(|cluster| roots::wanted(cluster));
        Ok(self.node_view(&permit, &snapshot, node, roots.as_ref()))
    }

    pub(in crate::control) async fn change_node(
        &self,
        request: Request<pb::UpdateNodeRequest>,
    ) -> Result<pb::Empty, Status> {
        let ask = self.ask("UpdateNode", &request)?;
        let (this, message) = (ask.permit.node, request.into_inner());
        if let Some(change) = message.site {
            let change = SiteChange::from_pb(change).map_err(status::from_wire)?;
            let decide = |state: &State| {
                let node = node_named(state, &message.name, this)?;
                let moved = change.site.map(|name| crate::cluster::sites::change_of_site(state, node, &name));
                let moved = moved.transpose().map_err(refuse)?.unwrap_or_default();
                Ok(Body::SetSite(SiteChange { node: node.id, public_address: change.public_address, ..moved }))
            };
            return self.change(ask, decide).await.map(|_| pb::Empty {});
        }
        let spec = message.spec.ok_or_else(|| Status::invalid_argument("no spec"))?;
        let spec = Wire::from_pb(spec).map_err(status::from_wire)?;
        let violations = validate::node_spec(&spec);
        if !violations.is_empty() {
            return Err(refuse(Refusal::Invalid(violations)));
        }
        if spec.role == Role::Manager {
            self.check_promotion(&message.name, this).await?;
        }
        let decide = |state: &State| {
            let node = node_named(state, &message.name, this)?.id;
            Ok(Body::UpdateNode { node, version: message.version, spec })
        };
        self.change(ask, decide).await?;
        Ok(pb::Empty {})
    }

    /// Refuses to promote a worker behind a router unless the managers at other sites can connect to it.
    async fn check_promotion(&self, name: &str, this: NodeId) -> Result<(), Status> {
        let state = self.core.consensus.local().state;
        let node = node_named(&state, name, this).ok().filter(|node| node.spec.role == Role::Worker);
        let Some((node, control)) = node.and_then(|node| Some((node, node.description.control_address?))) else {
            return Ok(());
        };
        let refusal =
            |why: String| refuse(Refusal::Conflict(format!("node {} cannot be a manager: {why}", node.display_name())));
        for manager in state.manager_nodes().filter(|manager| manager.site != node.site) {
            let other = manager.display_name();
            if manager.description.control_address == Some(control) {
                return Err(refusal(format!(
                    "{other} advertises {control} too\n       let it leave, and join it with the token for managers"
                )));
            }
            let public = node.public().filter(|address| !node.description.addresses.contains(address));
            let Some(public) = public.filter(|_| !manager.is_lost()) else { continue };
            // A worker does not listen on the control port yet. It gets no vote until the leader reaches that port too.
            let (run, managers) = (self.core.consensus.environment().random(), vec![(public, GOSSIP_PORT).into()]);
            let found = self.examine(ExamineRequest { run, node: manager.id, managers, ..Default::default() }).await;
            let found = found.map_err(|why| refusal(format!("{other} cannot check the way to it: {why}")))?;
            if let Some(failed) = found.managers.iter().find(|reach| !reach.error.is_empty()) {
                return Err(refusal(format!(
                    "{other} cannot connect to {} ({})\n       forward {}/tcp and {GOSSIP_PORT}/tcp from {public} to {}",
                    failed.address,
                    failed.error,
                    control.port(),
                    control.ip()
                )));
            }
        }
        Ok(())
    }

    pub(in crate::control) async fn drop_node(
        &self,
        request: Request<pb::RemoveNodeRequest>,
    ) -> Result<pb::Empty, Status> {
        let permit = self.permit_removal(&request, &request.get_ref().name)?;
        let ask = Ask::new(permit, "RemoveNode", request.get_ref());
        let (this, message) = (ask.permit.node, request.into_inner());
        self.await_demotion(&message.name, this).await;
        let decide = |state: &State| {
            let (name, named) = (&message.name, node_named(state, &message.name, this));
            let node = match (state.former_node_named(name), named) {
                // The user may want to shut the new node out, for example because it is compromised.
                (Some(former), Ok(new)) if message.force && new.id != former.id => {
                    let (old, new) = (former.id.short(), new.id.short());
                    let text =
                        format!("{name} has left as node {old} and joined again as {new}; name one of these ids");
                    return Err(refuse(Refusal::Conflict(text)));
                }
                (Some(former), _) => former.id,
                (None, named) => named?.id,
            };
            Ok(Body::RemoveNode { node, force: message.force })
        };
        self.change(ask, decide).await?;
        Ok(pb::Empty {})
    }

    pub(in crate::control) async fn loss_plan(
        &self,
        request: Request<pb::LossRequest>,
    ) -> Result<pb::LossPlan, Status> {
        let permit = self.permit(&request, "PlanLoss")?;
        let (state, mut nodes) = (self.read().await?.state, BTreeSet::new());
        for name in &request.get_ref().names {
            let of_site =
                || state.nodes().filter(|node| rswarm_types::site::shown(&node.site) == name).map(|node| node.id);
            match node_named(&state, name, permit.node) {
                Ok(node) => nodes.extend([node.id]),
                Err(_) if of_site().next().is_some() => nodes.extend(of_site()),
                Err(error) => return Err(error),
            }
        }
        crate::control::preview::of_loss(state, nodes, self.core.consensus.now()).await
    }

    /// Waits until a node that was demoted has left the managers. Scripts remove a node right after demoting it.
    async fn await_demotion(&self, name: &str, this: NodeId) {
        let is_leaving = |node: &Node| {
            node.spec.role == Role::Worker && (node.membership.role == Role::Manager || node.membership.member.0 != 0)
        };
        let has_left = |Snapshot { state, .. }: &Snapshot| {
            !state.former_node_named(name).or(node_named(state, name, this).ok()).is_some_and(|node| is_leaving(node))
        };
        // Without a current state or after the time limit, the command is rejected with the reason.
        if self.read().await.is_ok() {
            let _ = tokio::time::timeout(DEMOTED_WITHIN, self.core.consensus.watch().wait_for(has_left)).await;
        }
    }
}

/// Returns the nodes that a request selects, ordered by id. `this` is the caller's node.
fn selected(state: &State, wanted: &pb::ListNodesRequest, this: NodeId) -> Vec<Arc<Node>> {
    if wanted.names.is_empty() && !wanted.managers && wanted.older_than == 0 && !wanted.with_port_problems {
        return state.nodes().cloned().collect();
    }
    let mut nodes: Vec<&Arc<Node>> = Vec::new();
    for name in &wanted.names {
        let id = if name == "self" { Some(this) } else { name.parse().ok() };
        nodes.extend(id.and_then(|id| state.node(id)).into_iter().chain(state.nodes_named(name)));
    }
    if wanted.managers {
        nodes.extend(state.manager_nodes());
    }
    // All nodes support the cluster's level.
    if wanted.older_than > state.level() {
        nodes.extend(state.nodes().filter(|node| level::is_older(node, wanted.older_than)));
    }
    if wanted.with_port_problems {
        nodes.extend(state.nodes_with_port_problems());
    }
    nodes.order_by_cached_key(|node| node.id);
    nodes.dedup_by_key(|node| node.id);
    nodes.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Lab, MANAGER};

    #[test]
    fn a_request_selects_the_nodes_that_meet_one_of_its_conditions() {
        let (lab, none) = (Lab::new(4), pb::ListNodesRequest::default);
        let ids = |wanted: pb::ListNodesRequest| {
            selected(&lab.state, &wanted, NodeId(5)).iter().map(|node| node.id.0).collect::<Vec<_>>()
        };
        let hostname = lab.node(NodeId(2)).description.hostname.clone();
        let names = vec!["self".into(), NodeId(3).to_string(), hostname, NodeId(2).to_string(), "gone".into()];
        assert_eq!(ids(pb::ListNodesRequest { names, managers: true, ..none() }), [MANAGER.0, 2, 3, 5]);
        assert!(ids(pb::ListNodesRequest { with_port_problems: true, ..none() }).is_empty());
        assert_eq!(ids(none()).len(), 5);
    }
}
