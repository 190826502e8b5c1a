//! System calls for connections.

use std::io;
use std::os::fd::AsFd;

use rustix::ioctl::{Getter, ioctl};

/// The request `SIOCOUTQ`, which is the same as `TIOCOUTQ`.
const OUTPUT_QUEUE: rustix::ioctl::Opcode = 0x5411;

/// Returns whether the peer of a Unix socket has read everything that was sent.
///
/// # Errors
///
/// If the descriptor is not such a socket.
pub fn is_read(socket: impl AsFd) -> io::Result<bool> {
    // SAFETY: the kernel writes an int for this request, and nothing else.
    let waiting = unsafe { ioctl(socket, Getter::<OUTPUT_QUEUE, i32>::new()) }?;
    Ok(waiting == 0)
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn sent_data_counts_as_read_once_the_peer_has_read_it() {
        let (mut ours, mut theirs) = UnixStream::pair().unwrap();
        assert!(is_read(&ours).unwrap());
        ours.write_all(b"HTTP").unwrap();
        assert!(!is_read(&ours).unwrap());
        theirs.read_exact(&mut [0; 4]).unwrap();
        assert!(is_read(&ours).unwrap());
    }
}
