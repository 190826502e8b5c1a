//! Forwards control calls from the local socket to this node's manager or to a manager on another node.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use rswarm_api::Reason;
use rswarm_api::tls::Credentials;
use rswarm_manager::cluster::consensus::Consensus;
use rswarm_worker::Worker;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::transport::Channel;
use tower::{Service, ServiceExt};

use crate::errors::with_reason;

/// Calls that return a stream.
const STREAMS: [&str; 8] =
    ["/Logs", "/EdgeLogs", "/WatchService", "/WatchCluster", "/Diagnose", "/Enter", "/Events", "/ReadAudit"];

/// Current destination of control calls.
#[derive(Clone)]
pub enum Target {
    /// No destination, because the node is not in a cluster or cannot resume its membership. The text contains the
    /// reason and the fix.
    Nowhere(String, Option<Reason>),
    /// This node's manager. While it does not hear from a leader, calls go to the manager to which the node's worker is
    /// connected.
    Here(Routes, Option<Arc<Detour>>),
    /// The manager to which the node's worker is connected.
    There(Elsewhere),
}

/// Connections to a manager on another host.
#[derive(Clone)]
pub struct Elsewhere {
    calls: Channel,
    credentials: Credentials,
    address: SocketAddr,
}

impl Elsewhere {
    pub fn new(credentials: &Credentials, address: SocketAddr) -> Self {
        Self { calls: credentials.channel(address), credentials: credentials.clone(), address }
    }

    async fn ask(&self, request: http::Request<Body>) -> http::Response<Body> {
        let answer = self.channel(request.uri().path()).oneshot(request).await;
        answer.unwrap_or_else(|_| {
            let text = format!("manager {} does not answer; containers keep running", self.address);
            tonic::Status::unavailable(text).into_http()
        })
    }

    /// Returns the connection for a call. Streams have a separate connection, because their readers may pause.
    fn channel(&self, call: &str) -> Channel {
        let is_stream = STREAMS.iter().any(|name| call.ends_with(name));
        if is_stream { self.credentials.bulk_channel(self.address) } else { self.calls.clone() }
    }
}

/// Alternative route to the cluster while this node's manager cannot reach the leader, but another manager can.
pub struct Detour {
    pub consensus: Consensus,
    pub worker: Worker,
    pub credentials: Credentials,
    /// Address of this node's manager.
    pub address: SocketAddr,
}

impl Detour {
    /// Returns the manager on another node to which the worker is connected, or `None` if this node's manager hears
    /// from a leader itself. The other manager must have a leader, because managers without one close their sessions.
    fn manager(&self) -> Option<Elsewhere> {
        let other =
            self.worker.connected().filter(|address| *address != self.address && !self.consensus.hears_leader());
        other.map(|address| Elsewhere::new(&self.credentials, address))
    }
}

/// A gRPC service that forwards calls. Clones are cheap.
#[derive(Clone)]
pub struct Gateway {
    target: Arc<ArcSwap<Target>>,
}

impl Gateway {
    pub fn new(target: Target) -> Self {
        Self { target: Arc::new(ArcSwap::from_pointee(target)) }
    }

    /// Sets the destination for all following calls.
    pub fn set(&self, target: Target) {
        self.target.store(Arc::new(target));
    }
}

impl NamedService for Gateway {
    const NAME: &'static str = "rswarm.v1.ControlApi";
}

impl Service<http::Request<Body>> for Gateway {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let target = self.target.load_full();
        Box::pin(async move {
            match target.as_ref().clone() {
                Target::Nowhere(why, reason) => {
                    Ok(with_reason(tonic::Status::failed_precondition(why), reason).into_http())
                }
                Target::Here(service, detour) => match detour.and_then(|detour| detour.manager()) {
                    Some(manager) => Ok(manager.ask(request).await),
                    None => service.oneshot(request).await,
                },
                Target::There(manager) => Ok(manager.ask(request).await),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_that_returns_a_stream_gets_its_own_connection() {
        let (_, api) = include_str!("../../common/api/proto/control.proto").split_once("service ControlApi {").unwrap();
        let calls = api.lines().take_while(|line| *line != "}").filter(|line| line.contains("returns (stream "));
        let names = calls.filter_map(|line| line.trim().strip_prefix("rpc ")?.split_once('('));
        let names: Vec<String> = names.map(|(name, _)| format!("/{name}")).collect();
        assert!(names.len() == STREAMS.len() && names.iter().all(|name| STREAMS.contains(&name.as_str())), "{names:?}");
    }
}
