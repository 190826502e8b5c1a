//! Closes a node's connections soon after the node has been removed, and thereby ends all calls on them.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use rswarm_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

use crate::cluster::consensus::Consensus;

/// Time between a node's removal and the end of its connections. The node can still be notified in this time.
const LAST_WORD: Duration = Duration::from_millis(300);

/// Closes the connections of removed nodes. Clones share the same connections.
#[derive(Clone, Debug, Default)]
pub struct Ties {
    nodes: Arc<Mutex<BTreeMap<NodeId, CancellationToken>>>,
}

impl Ties {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, CancellationToken>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wraps a connection, so that `Ties::cut` closes it. Connections without a node stay open.
    pub fn tie<S>(&self, node: Option<NodeId>, stream: S) -> Tied<S> {
        let cut = node.map(|node| Box::pin(self.lock().entry(node).or_default().clone().cancelled_owned()));
        Tied { stream, cut }
    }

    /// Closes the node's current connections. The node can still open new ones, on which it learns why its calls are
    /// rejected.
    fn cut(&self, node: NodeId) {
        if let Some(token) = self.lock().remove(&node) {
            token.cancel();
        }
    }
}

/// Closes the connections of nodes that were removed from the replicated state. Runs on every manager until `stop` is
/// cancelled.
pub async fn cut_removed(consensus: Consensus, ties: Ties, stop: CancellationToken) {
    let changed = consensus.subscribe_to_nodes();
    loop {
        let nodes = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = changed.changed() => changed.nodes,
        };
        let state = consensus.local().state;
        let removed: Vec<NodeId> = nodes.into_iter().filter(|node| state.node(*node).is_none()).collect();
        if removed.is_empty() {
            continue;
        }
        tokio::time::sleep(LAST_WORD).await;
        removed.into_iter().for_each(|node| ties.cut(node));
    }
}

/// A connection that is closed when its node is removed.
#[derive(Debug)]
pub struct Tied<S> {
    stream: S,
    cut: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl<S> Tied<S> {
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.cut.as_mut().is_some_and(|cut| cut.as_mut().poll(cx).is_ready()) {
            let text = "the node was removed from the cluster";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, text));
        }
        Ok(())
    }
}

impl<S: Connected> Connected for Tied<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Tied<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Tied<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn disconnecting_a_node_aborts_only_its_own_connections() {
        let ties = Ties::default();
        let tie = |node| {
            let (near, far) = duplex(64);
            (ties.tie(Some(NodeId(node)), near), far)
        };
        let ((mut one, _far_one), (mut two, mut far_two)) = (tie(1), tie(2));
        let waiting = tokio::spawn(async move { one.read_u8().await });
        tokio::task::yield_now().await;
        ties.cut(NodeId(1));
        assert_eq!(waiting.await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        far_two.write_u8(7).await.unwrap();
        assert_eq!(two.read_u8().await.unwrap(), 7);
        let (mut again, mut far) = tie(1);
        far.write_u8(8).await.unwrap();
        assert_eq!(again.read_u8().await.unwrap(), 8, "a later connection is a new one");
    }
}
