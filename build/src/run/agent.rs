//! Forwards a socket on this node to the client's ssh agent.

use std::convert::Infallible;
use std::path::Path;

use bytes::BytesMut;
use futures::stream::{FuturesUnordered, StreamExt as _};
use rswarm_api::pb::channel_message::Message;
use rswarm_api::pb::open_channel::Wants;
use rswarm_dockerfile::Access;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::mounts::set_access;
use crate::client::Client;
use crate::failure::Result;

/// Maximum number of connections to an agent at the same time. Further ones wait.
const CONNECTIONS_MAX: usize = 64;
const READ_BYTES: usize = 16 << 10;

pub struct Agent {
    client: Client,
    id: String,
    listener: UnixListener,
}

impl Agent {
    /// Creates the socket, or returns `None` if the client has no agent with this id.
    pub async fn open(client: &Client, id: &str, socket: &Path, access: Access) -> Result<Option<Self>> {
        if client.ask(Wants::HasAgent(id.to_owned()), 0).await?.is_none() {
            return Ok(None);
        }
        let listener = UnixListener::bind(socket)?;
        set_access(socket, access)?;
        Ok(Some(Self { client: client.clone(), id: id.to_owned(), listener }))
    }

    /// Forwards the connections to these agents until the future is dropped.
    pub async fn serve_all(agents: &[Self]) -> Infallible {
        futures::future::join_all(agents.iter().map(Self::serve)).await;
        std::future::pending().await
    }

    async fn serve(&self) {
        let mut connections = FuturesUnordered::new();
        loop {
            // Cancel safe: accepting loses no connection, and the set keeps its futures.
            tokio::select! {
                accepted = self.listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => connections.push(self.forward(stream)),
                    Err(error) => return tracing::warn!(%error, "cannot accept a connection to a build's ssh agent"),
                },
                // The program that connected reports errors of its connection.
                Some(_) = connections.next() => {}
            }
        }
    }

    async fn forward(&self, mut stream: UnixStream) -> Result<()> {
        let mut channel = self.client.open(Wants::Agent(self.id.clone()));
        let mut buffer = BytesMut::new();
        let forwarding = async {
            loop {
                buffer.reserve(READ_BYTES);
                // Cancel safe: neither read loses data.
                tokio::select! {
                    read = stream.read_buf(&mut buffer) => match read? {
                        0 => return Ok(()),
                        _ => channel.send(buffer.split().freeze()).await?,
                    },
                    answer = channel.next() => match answer? {
                        Message::Data(data) => stream.write_all(&data).await?,
                        _ => return Ok(()),
                    },
                }
            }
        };
        let ended = forwarding.await;
        channel.end();
        ended
    }
}
