//! netd keeps copies of the edge's listening sockets. Ports 80 and 443 therefore stay reserved, and clients wait in
//! their queues, while neither the edge nor the daemon runs.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

use tokio::net::UnixStream;
use tokio::time::timeout;

use super::descriptors::{receive, send};
use super::layout::Layout;
use super::limits::KEEP_TIMEOUT;
use super::protocol::{Request, Response, read_frame, write_frame};

/// Replaces the sockets that netd keeps. Returns a connection that ends when netd ends.
///
/// # Errors
/// Returns an error if netd does not answer in time, or is too old to keep the sockets.
pub async fn keep(run_dir: &Path, sockets: &[BorrowedFd<'_>]) -> io::Result<UnixStream> {
    let keeping = async {
        let mut netd = UnixStream::connect(Layout::new(run_dir).socket()).await?;
        write_frame(&mut netd, &Request::KeepEdgeSockets { count: sockets.len() }).await?;
        let Some(Response::Done) = read_frame(&mut netd).await? else { return Err(io::ErrorKind::Unsupported.into()) };
        send(&netd, sockets).await?;
        read_frame::<Response, _>(&mut netd).await.map(|_| netd)
    };
    timeout(KEEP_TIMEOUT, keeping).await?
}

/// Returns copies of the sockets that netd keeps.
///
/// # Errors
/// Returns an error if netd does not answer in time.
pub async fn take(run_dir: &Path) -> io::Result<Vec<OwnedFd>> {
    let taking = async {
        let mut netd = UnixStream::connect(Layout::new(run_dir).socket()).await?;
        write_frame(&mut netd, &Request::GiveEdgeSockets).await?;
        let Some(Response::EdgeSockets { count }) = read_frame(&mut netd).await? else { return Ok(Vec::new()) };
        receive(&netd, count).await
    };
    timeout(KEEP_TIMEOUT, taking).await?
}
