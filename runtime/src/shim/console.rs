//! The terminal of a process. It is created inside the container, and its master end reaches the shim over a socket.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use nix::sys::statfs::{DEVPTS_SUPER_MAGIC, fstatfs};
use rswarm_image::rootfs::Root;
use rustix::fs::OFlags;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};

use super::detached::Detached;
use super::embedded::give_to;
use crate::enter::WindowSize;
use crate::sys;

/// Creates a terminal in the container that this process has entered, and makes it the controlling terminal and the
/// standard streams. Returns its master end. With `is_console`, the terminal also becomes `/dev/console`.
pub(super) fn create(root: &Root, is_console: bool) -> io::Result<File> {
    let master = File::from(root.open_in("/dev/pts/ptmx", OFlags::RDWR | OFlags::NOCTTY)?);
    // The shim later changes the owner of this terminal, so the container must not substitute another file.
    if fstatfs(&master)?.filesystem_type() != DEVPTS_SUPER_MAGIC {
        return Err(io::Error::other("/dev/pts is not a file system of terminals"));
    }
    sys::unlock_terminal(&master)?;
    let terminal = sys::terminal_of(&master)?;
    if is_console {
        root.make_file("/dev/console")?;
        Detached::of_file(&terminal)?.put_over(&root.open_in("/dev/console", OFlags::PATH | OFlags::NOFOLLOW)?)?;
    }
    rustix::process::ioctl_tiocsctty(&terminal)?;
    rustix::stdio::dup2_stdin(&terminal)?;
    rustix::stdio::dup2_stdout(&terminal)?;
    rustix::stdio::dup2_stderr(&terminal)?;
    Ok(master)
}

/// Sets the size and the owner of a terminal, from its master end.
pub(super) fn set_up(master: &File, size: WindowSize, owner: u32) -> io::Result<()> {
    sys::set_window(master.as_fd(), size)?;
    give_to(sys::terminal_of(master)?, owner)
}

/// Sends one byte, and with it the master end of a terminal.
pub(super) fn send(stream: &UnixStream, byte: u8, master: Option<&File>) -> io::Result<()> {
    let descriptors = master.map(File::as_fd);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if descriptors.is_some() {
        ancillary.push(SendAncillaryMessage::ScmRights(descriptors.as_slice()));
    }
    rustix::net::sendmsg(stream, &[IoSlice::new(&[byte])], &mut ancillary, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives one byte, or `None` at the end of the stream, and the master end that was sent with it.
pub(super) fn receive(stream: &UnixStream) -> io::Result<(Option<u8>, Option<File>)> {
    let mut byte = [0];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let got = rustix::net::recvmsg(stream, &mut [IoSliceMut::new(&mut byte)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    let master = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok(((got.bytes > 0).then_some(byte[0]), master.map(File::from)))
}

/// A socket on which an OCI runtime sends the master end of a terminal.
pub(super) struct Listener {
    socket: UnixListener,
    path: PathBuf,
}

impl Drop for Listener {
    fn drop(&mut self) {
        // The socket accepts only one connection, so it is no longer needed.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Listener {
    /// Creates the socket. `path` must be short: the path of a socket can have at most 107 bytes.
    pub fn bind(path: PathBuf) -> io::Result<Self> {
        Ok(Self { socket: UnixListener::bind(&path)?, path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Receives the terminal of a container's first process, and sets its initial size.
    pub fn accept_sized(&self, size: WindowSize) -> io::Result<File> {
        let master = self.accept()?;
        if size != WindowSize::default() {
            sys::set_window(master.as_fd(), size)?;
        }
        Ok(master)
    }

    /// Receives the terminal. Call this after the process has been created, because the descriptor is then available
    /// immediately.
    pub fn accept(&self) -> io::Result<File> {
        let (stream, _) = self.socket.accept()?;
        receive(&stream)?.1.ok_or_else(|| io::Error::other("the runtime did not send a terminal"))
    }
}
