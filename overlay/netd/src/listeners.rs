//! Unix sockets of the daemon that stay open while it is not running, because netd has copies of their descriptors.
//!
//! Containers may have mounted such a socket. They would lose their connection to Docker's API if the next daemon
//! created a new socket at the same path. Containers that connect while no daemon is running wait for the next one.
//!
//! While no daemon is running, the socket has another name. An older version of the daemon, which does not know about
//! kept sockets, can therefore create its own at the usual path.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::{UnixListener, UnixStream as StdStream};
use std::path::{Path, PathBuf};

use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use super::client::{Client, Launch};
use super::descriptors::{receive, send};
use super::layout::Layout;
use super::limits::{KEEP_PERIOD, KEEP_TIMEOUT};
use super::protocol::{KeptSocket, Request, Response, read_frame, write_frame};

/// Subfolder of the run folder for a second netd that only keeps sockets. It is needed if the node's netd is too old to
/// keep them.
const SPARE: &str = "sockets";

/// The daemon's sockets.
#[derive(Debug)]
pub struct Listeners {
    launch: Launch,
    sockets: Vec<(KeptSocket, UnixListener)>,
}

/// A socket cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {}", path.display())]
pub struct ListenError {
    pub path: PathBuf,
    pub source: io::Error,
}

impl KeptSocket {
    fn at(path: &Path) -> io::Result<Self> {
        let file = std::fs::symlink_metadata(path)?;
        Ok(Self { path: path.to_owned(), device: file.dev(), inode: file.ino() })
    }

    /// Returns whether the path still leads to this socket.
    fn is_there(&self) -> bool {
        Self::at(&self.path).is_ok_and(|now| now == *self)
    }

    /// Returns the hidden name, in the same folder, that the socket has while no daemon is running.
    fn aside(&self) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.path.with_file_name(format!(".{name}.kept"))
    }

    /// Renames the socket, so that its usual path is free. Containers that have mounted it can still connect, because a
    /// mount follows the file and not the path.
    fn put_aside(&self) {
        if self.is_there()
            && let Err(error) = std::fs::rename(&self.path, self.aside())
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot rename a socket");
        }
    }

    /// Moves the socket back to its path, unless another program uses the path. Returns whether the socket is there.
    fn put_back(&self) -> bool {
        if self.is_there() {
            return true;
        }
        let aside = self.aside();
        let is_aside = Self::at(&aside).is_ok_and(|now| (now.device, now.inode) == (self.device, self.inode));
        let is_free = match std::fs::symlink_metadata(&self.path) {
            Ok(file) => file.file_type().is_socket() && StdStream::connect(&self.path).is_err(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if is_aside && is_free {
            // If this fails, the daemon creates a new socket.
            let _ = std::fs::rename(&aside, &self.path);
        } else if is_aside {
            let _ = std::fs::remove_file(&aside);
        }
        self.is_there()
    }

    /// Removes the file, unless another socket has replaced it.
    fn remove(&self) {
        if self.is_there()
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a socket");
        }
    }
}

impl Listeners {
    /// Opens a socket at each path. `open` gets the socket of the last daemon if it still exists, and otherwise creates a
    /// new one. It also sets the permissions.
    ///
    /// Sockets of the last daemon at other paths are removed. Call this before anything else uses netd, because an older
    /// netd may be replaced.
    ///
    /// # Errors
    /// Returns the first error of `open`.
    pub async fn open(
        launch: Launch,
        paths: &[PathBuf],
        open: impl Fn(&Path, Option<UnixListener>) -> io::Result<UnixListener>,
    ) -> Result<Self, ListenError> {
        let mut kept = take(&launch).await;
        let spare = spare(&launch);
        kept.extend(take(&spare).await);
        end_spare(spare).await;
        kept.retain(|(socket, _)| socket.put_back());
        let mut sockets = Vec::with_capacity(paths.len());
        for path in paths {
            let last = kept.iter().position(|(socket, _)| socket.path == *path).map(|at| kept.swap_remove(at).1);
            let opened = open(path, last).and_then(|listener| Ok((KeptSocket::at(path)?, listener)));
            sockets.push(opened.map_err(|source| ListenError { path: path.clone(), source })?);
        }
        // Both netds may have kept the same socket.
        kept.iter().filter(|(socket, _)| !paths.contains(&socket.path)).for_each(|(socket, _)| socket.remove());
        Ok(Self { launch, sockets })
    }

    /// Returns copies of all sockets.
    ///
    /// # Errors
    /// Returns an error if no descriptors are left.
    pub fn copies(&self) -> io::Result<Vec<UnixListener>> {
        self.sockets.iter().map(|(_, listener)| listener.try_clone()).collect()
    }

    /// Gives netd copies of the sockets, and again after each restart of netd. Runs until the future is dropped.
    pub async fn keep(&self) {
        loop {
            match self.hand_over().await {
                // netd sends nothing, so this waits until it has ended.
                Ok(mut netd) => drop(netd.read_u8().await),
                Err(error) => tracing::trace!(%error, "netd does not keep the daemon's sockets yet"),
            }
            sleep(KEEP_PERIOD).await;
        }
    }

    /// Call this when the daemon stops. With `stays`, netd keeps the sockets, and containers that connect wait for the
    /// next daemon. Without `stays`, or if netd cannot keep the sockets, removes them, because clients would wait
    /// forever.
    pub async fn close(&self, stays: bool) {
        if stays {
            match self.hand_over().await {
                Ok(_) => {
                    self.sockets.iter().for_each(|(socket, _)| socket.put_aside());
                    return;
                }
                Err(error) => tracing::warn!(%error, "netd cannot keep the daemon's sockets; removing them"),
            }
        }
        self.sockets.iter().for_each(|(socket, _)| socket.remove());
        // Ignore errors: netd may not be running.
        let _ = offer(&self.launch, &[]).await;
        end_spare(spare(&self.launch)).await;
    }

    /// Gives netd copies of the sockets. Returns a connection that ends when netd ends.
    async fn hand_over(&self) -> io::Result<UnixStream> {
        if let Some(netd) = offer(&self.launch, &self.sockets).await? {
            return Ok(netd);
        }
        let spare = spare(&self.launch);
        Client::ensure(spare.clone()).await.map_err(io::Error::other)?;
        offer(&spare, &self.sockets).await?.ok_or_else(|| io::ErrorKind::Unsupported.into())
    }
}

fn spare(launch: &Launch) -> Launch {
    Launch { run_dir: launch.run_dir.join(SPARE), ..launch.clone() }
}

/// Stops the second netd, if there is one.
async fn end_spare(spare: Launch) {
    let run_dir = spare.run_dir.clone();
    if !run_dir.exists() {
        return;
    }
    let ended = Client::new(spare).stop().await.map_err(io::Error::other);
    if let Err(error) = ended.and_then(|()| std::fs::remove_dir(&run_dir)) {
        tracing::warn!(%error, "cannot stop the second netd");
    }
}

/// Gives a netd copies of sockets, which replace those that it had. Returns `None` if its version does not support this.
async fn offer(launch: &Launch, sockets: &[(KeptSocket, UnixListener)]) -> io::Result<Option<UnixStream>> {
    let offering = async {
        let mut netd = UnixStream::connect(Layout::new(&launch.run_dir).socket()).await?;
        let request = Request::KeepSockets { sockets: sockets.iter().map(|(socket, _)| socket.clone()).collect() };
        write_frame(&mut netd, &request).await?;
        match read_frame(&mut netd).await? {
            Some(Response::Done) => {}
            Some(Response::Refused(_)) => return Ok(None),
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
        let descriptors: Vec<BorrowedFd<'_>> = sockets.iter().map(|(_, listener)| listener.as_fd()).collect();
        send(&netd, &descriptors).await?;
        match read_frame(&mut netd).await? {
            Some(Response::Done) => Ok(Some(netd)),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    };
    timeout(KEEP_TIMEOUT, offering).await?
}

/// Returns copies of the sockets that a netd keeps, or none if it is not running or does not answer.
async fn take(launch: &Launch) -> Vec<(KeptSocket, UnixListener)> {
    let taking = async {
        let mut netd = UnixStream::connect(Layout::new(&launch.run_dir).socket()).await?;
        write_frame(&mut netd, &Request::GiveSockets).await?;
        let Some(Response::Sockets(sockets)) = read_frame(&mut netd).await? else { return Ok(Vec::new()) };
        let descriptors = receive(&netd, sockets.len()).await?;
        Ok::<_, io::Error>(sockets.into_iter().zip(descriptors.into_iter().map(UnixListener::from)).collect())
    };
    match timeout(KEEP_TIMEOUT, taking).await {
        Ok(Ok(sockets)) => sockets,
        Ok(Err(error)) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
            Vec::new()
        }
        failed => {
            tracing::warn!(?failed, "netd does not return the sockets of the last daemon");
            // Kill a netd that hangs. Its copies of the sockets still accept connections, so the paths would count as
            // in use.
            Client::new(launch.clone()).end_if_silent().await;
            Vec::new()
        }
    }
}
