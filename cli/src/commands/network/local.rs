//! Networks that belong to this node. The daemon manages them, so they do not depend on the cluster.

use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_types::network::{LocalNetwork, Network, without_cluster};

use crate::client::{Client, is_missing, reference};
use crate::commands::networks;
use crate::errors::{Error, Result};
use crate::output::note;

/// Maximum time that a list of networks waits for the cluster's networks.
const CLUSTER_PATIENCE: Duration = Duration::from_secs(5);

/// A network of this node or of the cluster.
pub enum Found {
    Local(Box<LocalNetwork>),
    Cluster(Box<Network>),
}

/// Returns the networks that belong to this node.
pub async fn all(client: &Client) -> Result<Vec<LocalNetwork>> {
    let list = client.node(pb::Empty {}, async |mut c, r| c.list_networks(r).await).await?;
    Ok(Wire::from_pb(list.networks)?)
}

/// Returns this node's network with this name, id or id prefix.
async fn local(client: &Client, name: &str) -> Result<Option<LocalNetwork>> {
    match client.node(reference(name), async |mut c, r| c.get_network(r).await).await {
        Ok(found) => Ok(Some(Wire::from_pb(found)?)),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the network with this name or id. If it belongs to this node, the managers are not asked. An id prefix
/// selects a network of this node only if the cluster does not return one.
///
/// # Errors
/// Returns an error if there is no such network, or if the cluster does not answer.
pub async fn find(client: &Client, name: &str) -> Result<Found> {
    let local = local(client, name).await?.map(Box::new);
    if let Some(local) = &local
        && [&local.network.spec.name, &local.network.id.to_string()].into_iter().any(|own| own == name)
    {
        return Ok(Found::Local(local.clone()));
    }
    let asked = client.read(reference(name), async |mut c, r| c.get_network(r).await).await;
    match (asked, local) {
        (Ok(network), _) => Ok(Found::Cluster(Box::new(Wire::from_pb(network)?))),
        (Err(Error::NotFound(_) | Error::NoManager(_) | Error::Denied(_)), Some(local)) => Ok(Found::Local(local)),
        (Err(Error::NoManager(why)), None) if !is_in_swarm(client).await? => {
            let found = without_cluster().into_iter().find(|network| network.spec.name == name);
            found
                .map(|network| Found::Cluster(Box::new(network)))
                .ok_or_else(|| Error::NotFound(format!("network \"{name}\" not found on this node, and {why}")))
        }
        (Err(error), _) => Err(error),
    }
}

/// Rejects a name for a new cluster network if a network of this node already has it.
///
/// # Errors
/// Returns [`Error::Conflict`] if the name is in use.
pub async fn check_name(client: &Client, name: &str) -> Result<()> {
    match local(client, name).await? {
        Some(local) if local.network.spec.name == name => Err(Error::Conflict(format!(
            "network name \"{name}\" is already in use by a {} network of this node ({})",
            local.network.spec.driver,
            local.network.id.short()
        ))),
        _ => Ok(()),
    }
}

pub async fn is_in_swarm(client: &Client) -> Result<bool> {
    let info = client.brief_info().await?;
    Ok(!info.cluster.is_empty())
}

/// Returns the cluster's networks. If they are not available, prints a warning and returns none, so that this node's
/// networks are still shown.
///
/// # Errors
/// Returns an error if the daemon does not answer.
pub async fn of_cluster(client: &Client) -> Result<Vec<Network>> {
    if !is_in_swarm(client).await? {
        return Ok(without_cluster().into());
    }
    let why = match tokio::time::timeout(CLUSTER_PATIENCE, networks(client)).await {
        Ok(Ok(networks)) => return Ok(networks.into_values().collect()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no manager answered within {} s", CLUSTER_PATIENCE.as_secs()),
    };
    note(&format!("warning: the cluster's networks are left out: {why}\n"));
    Ok(Vec::new())
}
