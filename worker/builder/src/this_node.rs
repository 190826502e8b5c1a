//! The parts of this node's worker that builds use.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rswarm_types::NodeId;
use rswarm_types::spec::ServiceSpec;
use rswarm_worker::{BuildSandbox, ClusterImages, Worker};

use crate::failure::{Failure, Result};

type OpenNetwork = dyn Fn(String, ServiceSpec) -> BoxFuture<'static, Result<BuildSandbox>> + Send + Sync;

/// The node on which a build runs. It has functions in place of a worker, so that tests can build without one. Cheap to
/// clone.
#[derive(Clone)]
pub struct ThisNode {
    /// 0 if the node is in no cluster.
    pub id: NodeId,
    /// Returns the images of the cluster, or `None` while the node has no manager.
    pub cluster_images: Arc<dyn Fn() -> Option<ClusterImages> + Send + Sync>,
    /// Creates a sandbox on the network with this name. The spec provides the host names.
    pub open_network: Arc<OpenNetwork>,
    /// Reports that the container with this id has run out of memory.
    pub note_kill: Arc<dyn Fn(&str) + Send + Sync>,
}

impl ThisNode {
    pub fn of(worker: Worker) -> Self {
        let (id, for_images, for_kills) = (worker.node(), worker.clone(), worker.clone());
        let open_network = move |name: String, spec: ServiceSpec| {
            let worker = worker.clone();
            async move { worker.build_sandbox(&name, &spec).await.map_err(|error| Failure::new(error.to_string())) }
                .boxed()
        };
        Self {
            id,
            cluster_images: Arc::new(move || for_images.cluster_images()),
            open_network: Arc::new(open_network),
            note_kill: Arc::new(move |container| for_kills.note_killed_build(container)),
        }
    }
}
