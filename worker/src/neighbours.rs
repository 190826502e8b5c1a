//! Transfers images between nodes. A manager selects the sender, and forwards the data unless the sender can connect to
//! the receiver ([`crate::direct`]).

use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt as _;
use futures::stream::{self, BoxStream, TryStreamExt as _};
use rswarm_api::pb::dispatcher_client::DispatcherClient;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_image::{Arrival, Digest, ImageStore, NeighbourError, Neighbours, Piece, WantedPart};
use rswarm_netd::handover::{Expected, Handover};
use rswarm_types::NodeId;
use rswarm_types::sort::SortExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use crate::direct;
use crate::enter::Caller;
use crate::limits::{
    DIRECT_OPEN_TIMEOUT, NEEDED_AT_ONCE, NEEDED_PERIOD, NEEDED_TIMEOUT, PART_STORED_POLL, PART_STORED_WITHIN,
};
use crate::worker::Worker;

type Pieces = BoxStream<'static, Result<Piece, NeighbourError>>;

/// Access to the other nodes that have an image.
#[derive(Clone)]
pub struct OtherNodes {
    pub credentials: Credentials,
    pub managers: watch::Receiver<Vec<SocketAddr>>,
    pub handover: Handover,
    /// Set after a direct transfer has failed. The rest of the image then passes through managers, because the path
    /// between the nodes may be the cause.
    pub needs_manager: Arc<AtomicBool>,
    /// Name of the image in the task.
    pub image: String,
    /// No registry has the image, and `image` has a digest. This node then needs no task that uses it.
    pub is_local: bool,
}

impl Neighbours for OtherNodes {
    fn part(&self, wanted: WantedPart) -> Pieces {
        stream::once(self.clone().fetch(wanted)).try_flatten().boxed()
    }
}

impl OtherNodes {
    async fn fetch(self, wanted: WantedPart) -> Result<Pieces, NeighbourError> {
        let mut expected = None;
        if wanted.digest.is_some() && !self.needs_manager.load(Ordering::Relaxed) {
            match self.handover.expect().await {
                Ok(registered) => expected = Some(registered),
                Err(error) => tracing::debug!(%error, "cannot receive an image directly"),
            }
        }
        let ticket = expected.as_ref().map(|expected| expected.ticket.to_vec()).unwrap_or_default();
        let forwarded = self.ask(wanted, ticket).await?;
        let Some(expected) = expected else { return Ok(forwarded) };
        Ok(self.either(expected, forwarded).await)
    }

    /// Asks for a part, and returns the data that the manager forwards.
    async fn ask(&self, wanted: WantedPart, ticket: Vec<u8>) -> Result<Pieces, NeighbourError> {
        let digest = wanted.digest.map(|digest| digest.to_string()).unwrap_or_default();
        let except = wanted.except.iter().filter_map(|node| node.parse::<NodeId>().ok()).map(|id| id.to_pb()).collect();
        // All nodes ask the same manager for a part, because only that one knows who is downloading it.
        let of_part = wanted.digest.and_then(|digest| u128::from_str_radix(digest.hex().get(..32)?, 16).ok());
        let managers = in_turn(self.managers.borrow().clone(), of_part.unwrap_or(self.credentials.identity().node.0));
        let (image, is_local, ticket) = (self.image.clone(), self.is_local, ticket.into());
        let request = pb::FetchBlobRequest { image, digest, offset: wanted.offset, except, is_local, ticket };
        let mut trouble = NeighbourError::Nobody;
        for manager in managers {
            // Use a separate connection, because a large part blocks it.
            match DispatcherClient::new(self.credentials.bulk_channel(manager)).fetch_blob(request.clone()).await {
                Ok(parts) => return Ok(parts.into_inner().map(|part| part.map_err(why).and_then(piece)).boxed()),
                Err(status) => trouble = why(status),
            }
            if trouble == NeighbourError::Nobody {
                break;
            }
        }
        Err(trouble)
    }

    /// Returns the data from the sender's connection, or from the manager if that comes first.
    async fn either(self, expected: Expected, mut forwarded: Pieces) -> Pieces {
        let accepting = async { direct::accept(&self.credentials, expected.arrived().await?).await };
        // Cancel safe: if a sender loses its connection before it is accepted, it sends through the manager.
        let pieces = tokio::select! {
            biased;
            Ok(pieces) = accepting => pieces,
            first = forwarded.next() => return match first {
                Some(first) => stream::iter([first]).chain(forwarded).boxed(),
                None => stream::empty().boxed(),
            },
        };
        let needs_manager = Arc::clone(&self.needs_manager);
        let pieces = pieces.map_err(move |error| {
            needs_manager.store(true, Ordering::Relaxed);
            NeighbourError::Broken(format!("the connection to the sending node failed: {error}"))
        });
        // The manager must see the end of the transfer, or else it sends no other nodes to this one.
        let ending = stream::once(async move {
            let _ = timeout(DIRECT_OPEN_TIMEOUT, forwarded.next()).await;
        });
        pieces.chain(ending.filter_map(|()| std::future::ready(None))).boxed()
    }
}

/// Returns the managers in the order in which a node asks them. Random numbers spread the requests evenly.
fn in_turn(mut managers: Vec<SocketAddr>, number: u128) -> Vec<SocketAddr> {
    managers.order();
    let first = number.checked_rem(managers.len() as u128).unwrap_or(0);
    managers.rotate_left(first as usize);
    managers
}

fn why(status: Status) -> NeighbourError {
    match status.code() {
        Code::NotFound | Code::PermissionDenied => NeighbourError::Nobody,
        Code::Aborted => NeighbourError::Coming,
        _ => NeighbourError::Broken(status.message().to_owned()),
    }
}

fn piece(part: pb::BlobPart) -> Result<Piece, NeighbourError> {
    let from = NodeId::from_pb(part.from).map_err(|error| NeighbourError::Broken(error.to_string()))?;
    Ok(Piece { from: from.to_string(), bytes: part.data })
}

/// Sends a part of an image to another node: directly if that is possible, and otherwise through the calling manager.
pub async fn give(
    images: &ImageStore,
    handover: &Handover,
    credentials: Option<&Credentials>,
    mut order: pb::ReadBlobOrder,
    caller: Caller,
) {
    let file = match open_part(images, &order).await {
        Ok(file) => file,
        Err(failure) => return caller.refuse(failure, "this node does not have the image".to_owned()).await,
    };
    let file = tokio::fs::File::from_std(file);
    if let Some((receiver, credentials)) = order.receiver.take().zip(credentials) {
        match direct::open(handover, credentials, receiver).await {
            Ok(connection) => return direct::send(file, connection, caller).await,
            Err(error) => tracing::debug!(%error, "cannot connect to the other node; sending through the manager"),
        }
    }
    caller.send(file).await;
}

/// Opens a part, and waits for a while if it is about to arrive.
async fn open_part(images: &ImageStore, order: &pb::ReadBlobOrder) -> Result<File, pb::EnterFailure> {
    let missing = pb::EnterFailure::NoContainer;
    let digest = (!order.digest.is_empty()).then(|| order.digest.parse::<Digest>()).transpose().map_err(|_| missing)?;
    let asked = Instant::now();
    loop {
        let arrival = digest.and_then(|digest| images.arrival(&order.image, digest));
        let may_come = arrival.is_some_and(|arrival| order.is_claimed || arrival == Arrival::Flowing);
        let (store, image, offset) = (images.clone(), order.image.clone(), order.offset);
        if let Ok(Ok(file)) = rswarm_runtime::blocking(move || store.open_part(&image, digest, offset)).await {
            return Ok(file);
        }
        if !may_come || asked.elapsed() >= PART_STORED_WITHIN {
            return Err(if may_come && order.is_claimed { pb::EnterFailure::StillDownloading } else { missing });
        }
        sleep(PART_STORED_POLL).await;
    }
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

    /// Returns the cluster's records that concern this node's own containers.
    ///
    /// # Errors
    ///
    /// Returns the reason if no manager answers.
    pub async fn look_up(&self, request: pb::LookupRequest) -> Result<pb::LookupReply, String> {
        self.ask_any_manager(|manager| self.inner.link.look_up(manager, request.clone())).await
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
            ..Default::default()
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
    fn requests_spread_evenly_over_the_managers() {
        let managers: Vec<SocketAddr> = (1..=3).map(|n| SocketAddr::from(([10, 0, 0, n], 2377))).collect();
        let firsts: Vec<_> = (0..99).map(|node| in_turn(managers.clone(), node)[0]).collect();
        for manager in &managers {
            assert_eq!(firsts.iter().filter(|first| *first == manager).count(), 33);
        }
        assert_eq!(in_turn(managers, 1).len(), 3);
        assert!(in_turn(Vec::new(), 1).is_empty());
    }
}
