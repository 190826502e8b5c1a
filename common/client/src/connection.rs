//! Connections to a daemon.

use std::io;
use std::path::Path;

use rswarm_api::grpc::{self, Accepted, Duplex, Opening};
use rswarm_api::pb::control_api_server::{ControlApi, ControlApiServer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::UdsConnectInfo;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Status};

/// Maximum size of a response in bytes: enough for ten thousand tasks, but not for a million.
pub(crate) const ANSWER_BYTES_MAX: usize = 256 << 20;
/// Bytes that the daemon may send ahead in all calls together. Each call that is read slowly, such as a flooded
/// terminal, holds up to 2 MiB of them, so three would use up the default and block all other calls.
const CONNECTION_WINDOW_BYTES: u32 = 512 << 20;
/// Size of HTTP/2's frames to and from a daemon. With the default of 16 KiB, streams spend their time on system calls.
pub const FRAME_BYTES: u32 = 256 << 10;

/// Returns the settings of a connection to a daemon. The function that opens the connection ignores the address.
pub fn endpoint() -> Endpoint {
    Endpoint::from_static("http://rswarm")
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
}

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
    grpc::channel(&endpoint(), Box::new(open))
}

/// Creates a connection to the socket of a daemon on this machine.
pub fn socket_channel(socket: &Path) -> Channel {
    let socket = socket.to_owned();
    channel(move || UnixStream::connect(socket.clone()))
}

/// Creates a connection to a manager in this process, for the simulator. Calls arrive like those from the local socket.
/// The returned future serves them, so the caller must poll it meanwhile.
pub fn in_process<C: ControlApi>(control: C) -> (Channel, impl Future<Output = Result<(), tonic::transport::Error>>) {
    const BUFFER_BYTES: usize = 1 << 20;
    fn mark_as_local(mut request: Request<()>) -> Result<Request<()>, Status> {
        request.extensions_mut().insert(UdsConnectInfo { peer_addr: None, peer_cred: None });
        Ok(request)
    }
    let (connections, incoming) = tokio::sync::mpsc::channel(1);
    let open = move || {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        let sent = connections.try_send(Ok(Box::new(server) as Box<dyn Accepted>));
        std::future::ready(sent.map(|()| client).map_err(|_| io::ErrorKind::ConnectionRefused.into()))
    };
    let routes = Routes::new(InterceptedService::new(ControlApiServer::new(control), mark_as_local));
    (channel(open), grpc::serve(Server::builder(), routes, Box::pin(ReceiverStream::new(incoming)), Default::default()))
}

#[cfg(test)]
mod tests {
    use rswarm_api::pb;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::UnixListener;

    use super::*;
    use crate::Daemon;

    #[tokio::test]
    async fn a_hundred_unread_calls_do_not_use_up_the_window_of_the_connection() {
        const WINDOW_UPDATE: u8 = 8;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("daemon.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let mut control = Daemon::new(socket_channel(&path)).control();
        let offered = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            // RFC 9113: a preface of 24 bytes, and then frames with a head of 9 bytes.
            let (mut preface, mut head) = ([0; 24], [0; 9]);
            stream.read_exact(&mut preface).await.unwrap();
            loop {
                stream.read_exact(&mut head).await.unwrap();
                if head[3] == WINDOW_UPDATE {
                    break stream.read_u32().await.unwrap();
                }
                let mut body = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
                stream.read_exact(&mut body).await.unwrap();
            }
        };
        tokio::select! {
            _ = control.get_caller(pb::Empty {}) => panic!("the call has ended without an answer"),
            bytes = offered => assert!(bytes > 100 * (2 << 20), "{bytes}"),
        }
    }
}
