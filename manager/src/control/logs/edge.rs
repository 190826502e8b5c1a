//! Reads the access log of all edges.

use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::edge::domain;
use rswarm_types::edge::network::edge_of;
use rswarm_types::session::LogSource;
use rswarm_types::task_state::TaskState;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Request, Status};

use super::merge::{Merge, Order};
use super::tap::Tap;
use super::{Asked, LogStream, Reading, TAP_QUEUE, Target};
use crate::control::access::authorize::Permit;
use crate::control::{ControlService, refuse};

impl ControlService {
    /// Streams the requests that the edges remember in order of time. With `follow`, continues with new ones.
    pub(in crate::control) async fn edge_log_stream(
        &self,
        request: Request<pb::LogsRequest>,
    ) -> Result<LogStream, Status> {
        let permit = self.permit(&request, "EdgeLogs")?;
        let mut wanted = request.into_inner();
        if !wanted.name.is_empty() {
            wanted.name = domain::check_name(&wanted.name).map_err(|why| refuse(Refusal::invalid("domain", why)))?;
        }
        let mut batches = self.start_reading(wanted, Target::Edges);
        if !permit.sees(None) {
            let (permit, consensus) = (permit.clone(), self.core.consensus.clone());
            let only_own = move |batch: Result<pb::StreamData, Status>| {
                let own = batch.map(|batch| own_lines(&permit, &consensus.local().state, batch));
                std::future::ready(own.transpose())
            };
            batches = batches.filter_map(only_own).boxed();
        }
        Ok(self.while_permitted(&permit, batches))
    }
}

/// Keeps the requests that went to services of the caller. Several stacks can share a domain.
fn own_lines(permit: &Permit, state: &State, mut batch: pb::StreamData) -> Option<pb::StreamData> {
    let had_lines = !batch.lines.is_empty();
    batch.lines.retain(|line| {
        let service = std::str::from_utf8(&line.text).ok().and_then(service_of);
        service.is_some_and(|name| {
            state.find_service(name).is_ok_and(|it| it.spec.name == name && permit.sees_service(it))
        })
    });
    (!had_lines || !batch.lines.is_empty()).then_some(batch)
}

/// Returns the service in a line of the access log: `CLIENT "REQUEST" STATUS SIZE DURATION service=NAME …`. Quotes
/// that a client sends are escaped.
fn service_of(line: &str) -> Option<&str> {
    let (end, _) = line.match_indices("\" ").find(|(at, _)| !line[..*at].ends_with('\\'))?;
    line[end + 2..].split_whitespace().nth(3)?.strip_prefix("service=")
}

impl Reading {
    /// Requests the log from each node with an edge that has not been asked yet.
    pub(super) fn ask_edges(&mut self, state: &State, is_first: bool, merge: &mut Merge, taps: &mut JoinSet<()>) {
        let Some(cluster) = state.cluster() else { return };
        // A node that has never connected has no log.
        let nodes = state.nodes().filter(|node| node.description.feature_range.1 > 0);
        for node in nodes.filter(|node| cluster.spec.edge.selects(node)).map(|node| node.id) {
            let task = edge_of(node);
            if self.asked.insert(task, Asked { at: TaskState::Running, is_early: false }).is_some() {
                continue;
            }
            let source = LogSource {
                task,
                tail: self.wanted.tail.filter(|_| is_first),
                since_ns: self.wanted.since_ns,
                known: 0,
            };
            let (out, receiver) = mpsc::channel(TAP_QUEUE);
            merge.add(receiver, if is_first { Order::ByTime } else { Order::Current });
            let tap = Tap {
                core: self.service.core.clone(),
                peers: self.service.peers.clone(),
                node,
                sources: [(task, source)].into(),
                follow: self.wanted.follow,
                with_details: false,
                has_history: false,
                selection: Default::default(),
                edge_domain: Some(self.wanted.name.clone()),
                out,
            };
            taps.spawn(tap.run().boxed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::access::visible::tests::two_stacks;

    #[test]
    fn a_viewer_of_one_stack_gets_only_the_requests_to_its_services() {
        let state = two_stacks().state;
        let is_seen = |text: &str| {
            let line = pb::LogLine { text: text.as_bytes().to_vec().into(), ..pb::LogLine::default() };
            let batch = pb::StreamData { lines: vec![line], ..pb::StreamData::default() };
            own_lines(&Permit::with(&["viewer:shop"]), &state, batch).is_some()
        };
        assert!(is_seen(r#"10.0.0.1 "GET http://a.test/ HTTP/1.1" 200 5 1ms service=shop_web task=shop_web.1"#));
        assert!(!is_seen(r#"10.0.0.1 "GET http://a.test/ HTTP/1.1" 200 5 1ms service=shot_web"#));
        assert!(!is_seen(r#"10.0.0.1 "GET http://a.test/ HTTP/1.1" 404 - 1ms"#));
        assert!(!is_seen(r#"10.0.0.1 "GET http://a\" 1 2 3 service=shop_web / HTTP/1.1" 200 5 1ms service=shot_web"#));
    }
}
