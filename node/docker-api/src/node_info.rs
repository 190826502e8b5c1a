//! Describes the node and its cluster in Docker's format, as in `docker info`.

use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_client::Daemon;
use rswarm_types::cluster::Cluster;
use tokio::time::timeout;
use tonic::Status;

use crate::docker_json;
use crate::json::Json;

/// Maximum time to wait for details of the cluster. If they arrive later, the response does not contain them.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

/// Returns this node in Docker's format. Includes details of the cluster if the managers answer within
/// `PATIENCE`.
///
/// # Errors
/// Returns the daemon's error.
pub async fn whole_info(daemon: &Daemon) -> Result<Json, Status> {
    let info = daemon.info().await?;
    let of_cluster = async {
        let cluster = daemon.control().get_cluster(pb::Empty {}).await.ok()?.into_inner();
        let managers = pb::ListNodesRequest { managers: true, without_images: true, ..Default::default() };
        let nodes = daemon.control().list_nodes(managers).await.ok()?.into_inner().nodes;
        let cluster: Cluster = Wire::from_pb(cluster).ok()?;
        let managers = nodes.into_iter().filter_map(|view| {
            let node = view.node?;
            Some((docker_json::id(&node.id), node.description?.control_address?))
        });
        Some((cluster, managers.collect::<Vec<_>>()))
    };
    let known = match info.cluster.is_empty() {
        true => None,
        false => timeout(PATIENCE, of_cluster).await.ok().flatten(),
    };
    let (cluster, managers) = known.unzip();
    Ok(docker_json::info(&info, cluster.as_ref(), &managers.unwrap_or_default()))
}
