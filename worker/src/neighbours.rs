//! Transfers images between nodes through the managers, because nodes do not accept connections from each other.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream, TryStreamExt as _};
use rswarm_api::pb::dispatcher_client::DispatcherClient;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_image::{ImageStore, NeighbourError, Neighbours, Piece, WantedPart};
use rswarm_types::NodeId;
use rswarm_types::sort::SortExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::enter::Caller;
use crate::limits::{NEEDED_AT_ONCE, NEEDED_PERIOD, NEEDED_TIMEOUT};
use crate::worker::Worker;

/// Access to the other nodes that have an image.
pub struct OtherNodes {
    pub credentials: Credentials,
    pub managers: watch::Receiver<Vec<SocketAddr>>,
    /// Name of the image in the task.
    pub image: String,
    /// No registry has the image, and `image` has a digest. This node then needs no task that uses it.
    pub is_local: bool,
}

impl Neighbours for OtherNodes {
    fn part(&self, wanted: WantedPart) -> BoxStream<'static, Result<Piece, NeighbourError>> {
        let digest = wanted.digest.map(|digest| digest.to_string()).unwrap_or_default();
        let except = wanted.except.iter().filter_map(|node| node.parse::<NodeId>().ok()).map(|id| id.to_pb()).collect();
        let managers = in_turn(self.managers.borrow().clone(), if digest.is_empty() { &self.image } else { &digest });
        let (image, is_local) = (self.image.clone(), self.is_local);
        let request = pb::FetchBlobRequest { image, digest, offset: wanted.offset, except, is_local };
        let credentials = self.credentials.clone();
        let pieces = async move {
            let mut trouble = NeighbourError::Nobody;
            for manager in managers {
                // Use a separate connection, because a large part blocks it.
                match DispatcherClient::new(credentials.bulk_channel(manager)).fetch_blob(request.clone()).await {
                    Ok(parts) => return Ok(parts.into_inner().map(|part| part.map_err(why).and_then(piece))),
                    Err(status) => trouble = why(status),
                }
                if trouble == NeighbourError::Nobody {
                    break;
                }
            }
            Err(trouble)
        };
        stream::once(pieces).try_flatten().boxed()
    }
}

/// Returns the managers in the order in which to ask them. The order depends only on the part, so that all nodes ask
/// the same manager first, which then knows who has the part.
fn in_turn(mut managers: Vec<SocketAddr>, part: &str) -> Vec<SocketAddr> {
    managers.order();
    if !managers.is_empty() {
        let sum: usize = part.bytes().map(usize::from).sum();
        let first = sum % managers.len();
        managers.rotate_left(first);
    }
    managers
}

fn why(status: Status) -> NeighbourError {
    match status.code() {
        // Managers with feature level 1 do not support this call.
        Code::NotFound | Code::PermissionDenied | Code::Unimplemented => NeighbourError::Nobody,
        _ => NeighbourError::Broken(status.message().to_owned()),
    }
}

fn piece(part: pb::BlobPart) -> Result<Piece, NeighbourError> {
    let from = NodeId::from_pb(part.from).map_err(|error| NeighbourError::Broken(error.to_string()))?;
    Ok(Piece { from: from.to_string(), bytes: part.data })
}

/// Sends a part of an image to another node.
pub async fn give(images: &ImageStore, order: pb::ReadBlobOrder, caller: Caller) {
    let store = images.clone();
    let opened = rswarm_runtime::blocking(move || {
        let digest = if order.digest.is_empty() { None } else { Some(order.digest.parse().ok()?) };
        store.open_part(&order.image, digest, order.offset).ok()
    });
    let Some(file) = opened.await.ok().flatten() else {
        return caller.refuse(pb::EnterFailure::NoContainer, "this node does not have the image".to_owned()).await;
    };
    caller.send(tokio::fs::File::from_std(file)).await;
}

impl Worker {
    /// Returns which of these images services use, as indexes in `images`.
    ///
    /// # Errors
    ///
    /// Returns the reason if no manager answers.
    pub async fn needed_images(&self, images: Vec<pb::OwnImage>) -> Result<BTreeSet<usize>, String> {
        self.ask_any_manager(|manager| self.inner.link.needed_images(manager, images.clone())).await
    }

    /// Returns which of these volumes services use or wait for.
    ///
    /// # Errors
    ///
    /// Returns the reason if no manager answers.
    pub async fn needed_volumes(&self, names: Vec<String>) -> Result<Vec<String>, String> {
        self.ask_any_manager(|manager| self.inner.link.needed_volumes(manager, names.clone())).await
    }

    async fn ask_any_manager<T, F>(&self, ask: impl Fn(SocketAddr) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        let mut trouble = "no manager is known".to_owned();
        let connected = self.connected();
        for manager in connected.into_iter().chain(self.managers().into_iter().filter(|m| Some(*m) != connected)) {
            match timeout(NEEDED_TIMEOUT, ask(manager)).await {
                Ok(Ok(needed)) => return Ok(needed),
                Ok(Err(why)) => trouble = format!("manager {manager}: {why}"),
                Err(_) => trouble = format!("manager {manager} does not answer"),
            }
        }
        Err(trouble)
    }
}

/// Reports the images of this node to the managers after each change.
pub async fn tell_images(images: ImageStore, worker: Worker) {
    let (mut changes, mut needed) = (images.changes(), BTreeSet::new());
    loop {
        changes.mark_unchanged();
        let (store, listed) = (images.clone(), needed.clone());
        let read = rswarm_runtime::blocking(move || (store.held(&listed), store.unlisted())).await;
        let Ok((held, unlisted)) = read else { return };
        worker.inner.shared.description.send_if_modified(|known| {
            let is_news = known.images != held;
            known.images = held;
            is_news
        });
        // Cancel safe: the next turn asks again.
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            others = other_needs(&worker, &unlisted, &needed) => needed = others,
        }
    }
}

/// Waits until services need other unlisted images than the `known` ones, and returns their digests. The managers must
/// see these images to keep two copies of them.
async fn other_needs(
    worker: &Worker,
    unlisted: &[(String, Vec<String>)],
    known: &BTreeSet<String>,
) -> BTreeSet<String> {
    if unlisted.is_empty() {
        return std::future::pending().await;
    }
    loop {
        match needed_among(worker, unlisted).await {
            Ok(needed) if needed != *known => return needed,
            Ok(_) => {}
            Err(why) => tracing::debug!(why, "cannot ask which images the services need; retrying"),
        }
        sleep(NEEDED_PERIOD).await;
    }
}

async fn needed_among(worker: &Worker, images: &[(String, Vec<String>)]) -> Result<BTreeSet<String>, String> {
    let mut needed = BTreeSet::new();
    for images in images.chunks(NEEDED_AT_ONCE) {
        let own = |(digest, names): &(String, Vec<String>)| pb::OwnImage {
            names: names.clone(),
            digests: vec![digest.clone()],
        };
        let places = worker.needed_images(images.iter().map(own).collect()).await?;
        needed.extend(places.into_iter().filter_map(|place| Some(images.get(place)?.0.clone())));
    }
    Ok(needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_tries_the_managers_in_the_same_order_for_a_part() {
        let managers: Vec<SocketAddr> = (1..=3).map(|n| SocketAddr::from(([10, 0, 0, n], 2377))).collect();
        let mut others = managers.clone();
        others.reverse();
        let firsts: std::collections::BTreeSet<_> = ["sha256:a", "sha256:b", "sha256:c"]
            .into_iter()
            .map(|part| {
                assert_eq!(in_turn(managers.clone(), part), in_turn(others.clone(), part));
                in_turn(managers.clone(), part)[0]
            })
            .collect();
        assert_eq!(firsts.len(), 3);
        assert!(in_turn(Vec::new(), "sha256:a").is_empty());
    }
}
