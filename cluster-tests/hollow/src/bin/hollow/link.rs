//! The real link to the managers, from the worker's own address and with counters.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use rswarm_api::{pb, source};
use rswarm_types::examination::Examination;
use rswarm_types::session::{Down, LogBatch, StreamRequest};
use rswarm_types::standalone::ContainerNetworks;
use rswarm_types::{NetworkId, RequestId};
use rswarm_worker::link::{Connection, GrpcLink, Link, PlaceError};

use crate::node::Node;

pub struct CountingLink {
    pub link: GrpcLink,
    pub node: Arc<Node>,
}

/// Watches the messages of one session, and is dropped with its stream.
struct Watcher {
    node: Arc<Node>,
    manager: IpAddr,
    has_orders: bool,
}

impl Watcher {
    fn note(&mut self, message: &Down) {
        let mut facts = self.node.facts();
        facts.messages += u64::from(!matches!(message, Down::Heartbeat { .. }));
        // An overloaded manager may open sessions without ever sending orders, so only orders count.
        if matches!(message, Down::Orders(_)) {
            self.has_orders = true;
            (facts.manager, facts.moved_at) = (Some(self.manager), None);
        }
        // A manager closes an open session with a `retry_after` only to move it to another manager.
        if self.has_orders && matches!(message, Down::Closed { retry_after, .. } if !retry_after.is_zero()) {
            facts.moved_at = Some(facts.attempts);
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        if self.has_orders {
            let mut facts = self.node.facts();
            facts.manager = None;
            facts.lost += u64::from(facts.moved_at.is_none());
        }
    }
}

#[async_trait]
impl Link for CountingLink {
    async fn connect(&self, manager: SocketAddr) -> Result<Connection, String> {
        self.node.note_attempt();
        let mut connection = source::with(self.node.address(), self.link.connect(manager)).await?;
        let mut watcher = Watcher { node: Arc::clone(&self.node), manager: manager.ip(), has_orders: false };
        let down = connection.down.inspect_ok(move |message| watcher.note(message));
        connection.down = down.boxed();
        Ok(connection)
    }

    fn bytes_received(&self) -> Option<u64> {
        self.link.bytes_received()
    }

    async fn stream(
        &self,
        manager: SocketAddr,
        wanted: StreamRequest,
        lines: BoxStream<'static, LogBatch>,
    ) -> Result<(), String> {
        source::with(self.node.address(), self.link.stream(manager, wanted, lines)).await
    }

    async fn examined(&self, manager: SocketAddr, run: u128, examination: Examination) -> Result<(), String> {
        source::with(self.node.address(), self.link.examined(manager, run, examination)).await
    }

    async fn report_load(&self, manager: SocketAddr, run: u128, samples: pb::NodeSamples) -> Result<(), String> {
        source::with(self.node.address(), self.link.report_load(manager, run, samples)).await
    }

    async fn set_place(
        &self,
        manager: SocketAddr,
        request: RequestId,
        place: &ContainerNetworks,
    ) -> Result<Vec<NetworkId>, PlaceError> {
        source::with(self.node.address(), self.link.set_place(manager, request, place)).await
    }
}
