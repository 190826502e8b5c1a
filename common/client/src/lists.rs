//! Reads lists page by page, and builds the requests that select only what a command needs.
//!
//! The functions that read are the `call` of [`crate::Daemon::read`].

use std::collections::BTreeSet;

use rswarm_api::lists::{Specs, first_page, turn_page};
use rswarm_api::{Wire, pb};
use rswarm_types::network::Network;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::PublishMode;
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, NodeId};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};

use crate::daemon::{Control, unreadable};
use crate::view::{NodeView, ServiceView};

fn request<Q: Clone>(metadata: &MetadataMap, question: &Q) -> Request<Q> {
    Request::from_parts(metadata.clone(), Extensions::default(), question.clone())
}

/// Returns the nodes on all pages, without their images.
///
/// # Errors
/// If the managers do not answer.
pub async fn nodes(
    mut control: Control,
    asked: Request<pb::ListNodesRequest>,
) -> Result<Response<Vec<NodeView>>, Status> {
    let (metadata, _, question) = asked.into_parts();
    let mut question = pb::ListNodesRequest { from: first_page(), without_images: true, ..question };
    let mut all = Vec::new();
    loop {
        let page = control.list_nodes(request(&metadata, &question)).await?.into_inner();
        for view in page.nodes {
            all.push(NodeView::read(view).map_err(unreadable)?);
        }
        if !turn_page(&mut question.from, page.next) {
            return Ok(Response::new(all));
        }
    }
}

/// Returns the request for the services with a stack's label.
pub fn of_stack(stack: &str) -> pb::ListServicesRequest {
    pb::ListServicesRequest { labels: vec![format!("{STACK_LABEL}={stack}")], ..Default::default() }
}

/// Returns the services on all pages.
///
/// # Errors
/// If the managers do not answer.
pub async fn services(
    mut control: Control,
    asked: Request<pb::ListServicesRequest>,
) -> Result<Response<Vec<ServiceView>>, Status> {
    let (metadata, _, question) = asked.into_parts();
    let (mut question, mut all) = (pb::ListServicesRequest { from: first_page(), ..question }, Vec::new());
    loop {
        let page = control.list_services(request(&metadata, &question)).await?.into_inner();
        for view in page.services {
            all.push(ServiceView::read(view).map_err(unreadable)?);
        }
        if !turn_page(&mut question.from, page.next) {
            return Ok(Response::new(all));
        }
    }
}

/// Returns the tasks on all pages.
///
/// # Errors
/// If the request names an object that does not exist, or the managers do not answer.
pub async fn tasks(mut control: Control, asked: Request<pb::ListTasksRequest>) -> Result<Response<Vec<Task>>, Status> {
    let (metadata, _, question) = asked.into_parts();
    let (mut question, mut all) = (pb::ListTasksRequest { from: first_page(), ..question }, Vec::new());
    let mut specs = Specs::default();
    loop {
        let mut page = control.list_tasks(request(&metadata, &question)).await?.into_inner();
        let has_more = turn_page(&mut question.from, page.next.take());
        all.extend(specs.tasks(page).map_err(unreadable)?);
        if !has_more {
            return Ok(Response::new(all));
        }
    }
}

/// Returns the request for the nodes of these tasks, and for the caller's own node.
pub fn nodes_of(tasks: &[Task]) -> pb::ListNodesRequest {
    let ids: BTreeSet<NodeId> = tasks.iter().filter_map(|task| task.node).collect_tree();
    let names = ids.iter().map(NodeId::to_string).chain(["self".to_owned()]).collect();
    pb::ListNodesRequest { names, ..Default::default() }
}

/// Returns the request for the tasks on a network.
pub fn tasks_on(network: &Network) -> pb::ListTasksRequest {
    let filter = pb::TaskFilter { networks: vec![network.id.to_pb()], ..Default::default() };
    pb::ListTasksRequest { filter: Some(filter), ..Default::default() }
}

/// Returns the request for the networks that these services and tasks use. `None`: they use none.
pub fn networks_of(services: &[ServiceView], tasks: &[Task]) -> Option<pb::ListNetworksRequest> {
    let (mut ids, mut ingress) = (BTreeSet::<NetworkId>::new(), false);
    for view in services {
        let Service { spec, vips, ports, .. } = &view.service;
        ids.extend(spec.task.networks.iter().filter_map(|attachment| attachment.target.parse::<NetworkId>().ok()));
        ids.extend(vips.iter().map(|vip| vip.network));
        ingress |= ports.iter().any(|port| port.mode == PublishMode::Ingress);
    }
    for task in tasks {
        ids.extend(task.attachments.iter().map(|attachment| attachment.network));
        ingress |= !task.ingress.is_empty();
    }
    let ids: Vec<_> = ids.iter().map(NetworkId::to_pb).collect();
    (ingress || !ids.is_empty()).then_some(pb::ListNetworksRequest { ids, ingress })
}

#[cfg(test)]
mod tests {
    use rswarm_types::network::Addresses;
    use rswarm_types::task::Attachment;

    use super::*;

    #[test]
    fn tasks_that_use_nothing_never_cause_a_request_for_everything() {
        assert_eq!(nodes_of(&[Task::default()]).names, ["self"]);
        assert_eq!(networks_of(&[ServiceView::default()], &[Task::default()]), None);
    }

    #[test]
    fn a_request_names_each_network_once() {
        let addresses = Addresses { v4: Some([10, 0, 0, 2].into()), v6: None };
        let attachments = vec![Attachment { network: NetworkId(7), addresses, aliases: Vec::new() }];
        let task = Task { attachments, ingress: addresses, ..Task::default() };
        let expected = pb::ListNetworksRequest { ids: vec![NetworkId(7).to_pb()], ingress: true };
        assert_eq!(networks_of(&[], &[task.clone(), task]), Some(expected));
    }
}
