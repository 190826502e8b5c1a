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
use tokio::time::{sleep, timeout};

use super::mounts::set_access;
use crate::client::Client;
use crate::failure::Result;
use crate::limits::AGENT_TIMEOUT;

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
        let has_agent = client.ask(Wants::HasAgent(id.to_owned()), 0).await?;
        has_agent.map(|_| Self::listen(client, id, socket, access)).transpose()
    }

    /// Creates the socket for an agent that the client has.
    pub fn listen(client: &Client, id: &str, socket: &Path, access: Access) -> Result<Self> {
        let listener = UnixListener::bind(socket)?;
        set_access(socket, access)?;
        Ok(Self { client: client.clone(), id: id.to_owned(), listener })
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
        let (mut buffer, mut awaits_answer) = (BytesMut::new(), false);
        let forwarding = async {
            loop {
                buffer.reserve(READ_BYTES);
                // Cancel safe: neither read loses data.
                tokio::select! {
                    read = stream.read_buf(&mut buffer) => match read? {
                        0 => return Ok(()),
                        _ => {
                            let sending = timeout(AGENT_TIMEOUT, channel.send(buffer.split().freeze()));
                            let Ok(sent) = sending.await else { return Ok(()) };
                            sent?;
                            awaits_answer = true;
                        }
                    },
                    answer = channel.next() => match answer? {
                        Message::Data(data) => {
                            awaits_answer = false;
                            stream.write_all(&data).await?;
                        }
                        _ => return Ok(()),
                    },
                    () = sleep(AGENT_TIMEOUT), if awaits_answer => return Ok(()),
                }
            }
        };
        let ended = forwarding.await;
        channel.end();
        ended
    }
}
