//! Connections to a daemon.

use std::io;
use std::path::Path;

use rswarm_api::grpc::{self, Duplex, Opening};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

/// Maximum size of a response in bytes: enough for ten thousand tasks, but not for a million.
pub(crate) const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Creates a connection to a daemon. It is opened on first use, and again after it was lost.
pub fn channel<S, F>(open: impl Fn() -> F + Send + Sync + 'static) -> Channel
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
{
    let open = move || -> Opening {
        let opened = open();
        Box::pin(async move { Ok(Box::new(opened.await?) as Box<dyn Duplex>) })
    };
    // `open` ignores this address.
    grpc::channel(&Endpoint::from_static("http://rswarm"), Box::new(open))
}

/// Creates a connection to the socket of a daemon on this machine.
pub fn socket_channel(socket: &Path) -> Channel {
    let socket = socket.to_owned();
    channel(move || UnixStream::connect(socket.clone()))
}
