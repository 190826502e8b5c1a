//! TAP device that connects the bridge of an encrypted network with netd.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, IoSlice, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use super::gather::{Frame, Group};
use super::sys;
use crate::mac::Mac;

/// Name of the device in its network's namespace.
pub const NAME: &str = "tap0";

/// Attached TAP device.
#[derive(Debug)]
pub struct Tap {
    file: File,
    joins_udp: bool,
}

impl Tap {
    /// Creates a persistent TAP device in the calling thread's namespace.
    ///
    /// # Errors
    /// Returns the same errors as [`Tap::attach`].
    pub fn make(name: &str) -> io::Result<()> {
        sys::open_tap(name).map(drop)
    }

    /// Attaches to a TAP device in the calling thread's namespace.
    ///
    /// # Errors
    /// Returns an error if the TUN driver is missing, if the name belongs to another type of device, or if another
    /// process is attached.
    pub fn attach(name: &str) -> io::Result<Self> {
        let (file, joins_udp) = sys::open_tap(name)?;
        Ok(Self { file, joins_udp })
    }

    /// Returns whether the device accepts joined UDP datagrams. Kernels before 6.2 do not.
    pub fn joins_udp(&self) -> bool {
        self.joins_udp
    }

    /// Reads a frame with its virtio header, without blocking.
    ///
    /// # Errors
    /// Returns `WouldBlock` if there is no frame, or another error if the device no longer exists.
    pub fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.file).read(buffer)
    }

    /// Writes a group of frames to the bridge as a single frame.
    ///
    /// # Errors
    /// Returns an error if the device no longer exists or is down.
    pub fn write(&self, buffer: &[u8], frames: &[Frame], group: &Group) -> io::Result<()> {
        let header = group.vnet.bytes();
        let mut parts = Vec::with_capacity(1 + group.frames.len());
        parts.push(IoSlice::new(&header));
        for (index, frame) in frames[group.frames.clone()].iter().enumerate() {
            let from = if index == 0 { frame.range.start } else { frame.range.start + group.payload_at };
            parts.push(IoSlice::new(&buffer[from..frame.range.end]));
        }
        (&self.file).write_vectored(&parts).map(drop)
    }
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Encrypted network on this node.
#[derive(Clone)]
pub struct Network {
    pub tap: Arc<Tap>,
    /// Node of each endpoint on another node, as the node's address inside the tunnels.
    pub remotes: Arc<HashMap<Mac, Ipv4Addr>>,
}
