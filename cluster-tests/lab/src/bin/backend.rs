//! The web server that tests of the edge run in containers, on port 80. It ends at once on SIGTERM, without answering its
//! open requests.

#[path = "../../../../overlay/edge/tests/proxy/backend.rs"]
mod backend;

use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::io::Result<()> {
    let name = std::fs::read_to_string("/etc/hostname")?;
    let mut terminate = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind("0.0.0.0:80").await?;
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => {
                let (stream, _) = accepted?;
                stream.set_nodelay(true)?;
                connections.spawn(backend::serve(stream, name.trim().to_owned()));
            }
        }
    }
}
