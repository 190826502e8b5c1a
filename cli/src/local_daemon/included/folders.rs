//! Copies and reads folders on this host, for `rswarm takeover`.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_client::human::size;
use rswarm_copier::{Copy, Kind, Order, Pause, Progress, Volume};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::mount::UnmountFlags;
use tokio::process::Command;

use crate::local_daemon::Barrier;
use crate::patience::waits_for;

/// Makes a copy of named folders in `work`, which later calls bring up to date. With a barrier, programs may still write,
/// and the copy is only a draft.
pub async fn mirror(folders: Vec<(String, PathBuf)>, work: &Path, barrier: Option<Barrier<'_>>) -> io::Result<()> {
    let volumes = folders
        .into_iter()
        .map(|(name, folder)| Volume { name, folder, metadata: Vec::new(), except: Vec::new() })
        .collect();
    let kind = if barrier.is_some() { Kind::Draft } else { Kind::Still };
    let order = Order { volumes, state: work.join("state"), kind, limit_bytes_per_s: None, is_compressed: false };
    std::fs::create_dir_all(work)?;
    let program = || {
        let mut program = Command::new("/proc/self/exe");
        // In a group of its own, the copier does not get the hangup of a lost terminal.
        program.arg("copier").process_group(0);
        program
    };
    let progress = |now: Progress| {
        waits_for(format!(
            "copying the volumes: {} of {}",
            size(now.done_bytes),
            size(now.total_bytes.max(now.done_bytes))
        ));
    };
    let (links, mut writers, copy) = (tokio::net::UnixStream::pair()?, Writers(barrier), work.join("copy"));
    let sending = rswarm_copier::send(program(), &order, links.0, &mut writers, progress);
    let (sent, received) = tokio::join!(sending, rswarm_copier::receive(program(), &copy, links.1));
    sent.and(received).map_err(io::Error::other)?;
    if kind == Kind::Still {
        Copy::new(copy).take().map_err(io::Error::other)?;
    }
    Ok(())
}

/// Returns the folder in which [`mirror`] has the complete copy with this name.
pub fn mirrored(work: &Path, name: &str) -> PathBuf {
    Copy::new(work.join("copy")).volume_folder(name)
}

/// Gives `target` the content and attributes of `source`, and empties `source`. Can be repeated after a crash.
pub fn move_content(source: &Path, target: &Path, work: &Path) -> io::Result<()> {
    let scratch = work.join("scratch");
    remove_folder(&scratch)?;
    std::fs::create_dir_all(target)?;
    rswarm_copier::refill(source, target, &[], &scratch)
        .and_then(|()| rswarm_copier::clear(source, &[]))
        .map_err(io::Error::other)
}

pub fn remove_folder(folder: &Path) -> io::Result<()> {
    rswarm_copier::remove_folder(folder).map_err(io::Error::other)
}

/// Removes the mount at a path, if there is one.
pub fn unmount(path: &Path) -> io::Result<()> {
    match rustix::mount::unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Err(rustix::io::Errno::INVAL) => Ok(()),
        result => Ok(result?),
    }
}

/// Returns the number of bytes that a folder takes on its disk.
pub fn usage(folder: &Path) -> io::Result<u64> {
    rswarm_copier::usage(folder).map_err(io::Error::other)
}

/// Reads a regular file of a container. No link leads out of its root.
pub fn read_in_container(pid: u64, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let root = File::open(format!("/proc/{pid}/root"))?;
    let (flags, resolve) =
        (OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS);
    let file = File::from(rustix::fs::openat2(root, path, flags, Mode::empty(), resolve)?);
    let found = file.metadata()?;
    if !found.is_file() || found.len() > bytes_max {
        return Err(io::Error::other("it is no regular file, or too large"));
    }
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// A draft thaws right after its freeze, so a barrier does both.
struct Writers<'a>(Option<Barrier<'a>>);

impl Pause for Writers<'_> {
    async fn freeze(&mut self, _: Duration) -> Result<(), String> {
        match self.0 {
            Some(barrier) => barrier().await,
            None => Ok(()),
        }
    }

    async fn thaw(&mut self) -> Result<(), String> {
        Ok(())
    }

    async fn before_last_pass(&mut self) -> Result<(), String> {
        Ok(())
    }

    async fn after_last_pass(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn label(&mut self) -> Vec<u8> {
        b"takeover".to_vec()
    }
}
