//! Sends open descriptors through a Unix socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Maximum number of descriptors in one message (`SCM_MAX_FD` in the kernel).
const DESCRIPTORS_MAX: usize = 253;
const SPACE: usize = rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX));

/// Sends copies of descriptors. They are attached to one byte of data, because Linux does not send them alone
/// (unix(7)). Sends nothing if there are no descriptors.
///
/// # Errors
/// Returns an error if the connection is broken, or if there are more than 253 descriptors.
pub async fn send(stream: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    if descriptors.is_empty() {
        return Ok(());
    }
    let sending = || -> io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); SPACE];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        if !ancillary.push(SendAncillaryMessage::ScmRights(descriptors)) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(sendmsg(stream, &[IoSlice::new(&[0])], &mut ancillary, SendFlags::NOSIGNAL)?)
    };
    stream.async_io(Interest::WRITABLE, sending).await.map(drop)
}

/// Receives the descriptors that the other side sends with [`send`].
///
/// # Errors
/// Returns an error if the connection is broken, or if another number of descriptors arrives.
pub async fn receive(stream: &UnixStream, count: usize) -> io::Result<Vec<OwnedFd>> {
    if count == 0 {
        return Ok(Vec::new());
    }
    let receiving = || -> io::Result<Vec<OwnedFd>> {
        let mut octet = [0];
        let mut space = [MaybeUninit::uninit(); SPACE];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        recvmsg(stream, &mut [IoSliceMut::new(&mut octet)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
        let mut found = Vec::new();
        for message in ancillary.drain() {
            if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                found.extend(descriptors);
            }
        }
        Ok(found)
    };
    let found = stream.async_io(Interest::READABLE, receiving).await?;
    match found.len() == count {
        true => Ok(found),
        false => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} descriptors arrived instead of {count}", found.len()),
        )),
    }
}
