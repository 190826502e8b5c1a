//! The side of a manager: forwards datagrams between the current nodes of the cluster.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;

use rswarm_types::limits::GOSSIP_PORT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use super::wire::{self, Frame, MARK, Queue};
use super::{Relay, RelayPlan};
use crate::limits::{RELAY_QUEUE, RELAY_STRANGERS_MAX, RELAY_TIMEOUT};
use crate::tunnel::SecretKey;

#[derive(Debug, Default)]
pub(super) struct Server {
    /// Dropping a queue closes its connection.
    guests: BTreeMap<u16, Queue>,
    strangers: VecDeque<AbortHandle>,
    tasks: JoinSet<()>,
}

impl Server {
    pub fn follow(&mut self, plan: &RelayPlan) {
        self.guests.retain(|number, _| plan.guests.iter().any(|guest| guest.number == *number));
    }
}

impl Relay {
    pub(super) async fn listen(&self, address: IpAddr) -> io::Result<Infallible> {
        let listener = TcpListener::bind((address, GOSSIP_PORT)).await?;
        loop {
            self.accept(listener.accept().await?.0, false);
        }
    }

    /// Serves a connection, if this node is a relay. With `is_marked`, the caller has already read [`MARK`].
    pub fn accept(&self, stream: TcpStream, is_marked: bool) {
        let (relay, mut state) = (self.clone(), self.lock());
        if state.plan.guests.is_empty() {
            return;
        }
        let Server { strangers, tasks, .. } = &mut state.server;
        while tasks.try_join_next().is_some() {}
        strangers.push_back(tasks.spawn(async move {
            if let Ok(Err(error)) = timeout(RELAY_TIMEOUT, relay.admit(stream, is_marked)).await {
                tracing::debug!(%error, "refused a connection to the relay");
            }
        }));
        strangers.drain(..strangers.len().saturating_sub(RELAY_STRANGERS_MAX)).for_each(|oldest| oldest.abort());
    }

    async fn admit(&self, mut stream: TcpStream, is_marked: bool) -> io::Result<()> {
        if !is_marked && stream.read_u32().await? != MARK {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let (number, challenge) = (stream.read_u16().await?, SecretKey::generate()?);
        let own = self.lock().plan.own;
        stream.write_all(&[&own.to_be_bytes()[..], &challenge.public().0].concat()).await?;
        let mut proof = [0; blake3::OUT_LEN];
        stream.read_exact(&mut proof).await?;
        let (relay, mut state) = (self.clone(), self.lock());
        let guest = state.plan.guests.iter().find(|guest| guest.number == number);
        if !guest.is_some_and(|guest| guest.keys.iter().any(|key| wire::proof(&challenge, *key, own) == proof)) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let (queue, frames) = mpsc::channel(RELAY_QUEUE);
        state.server.guests.insert(number, queue);
        state.server.tasks.spawn(async move {
            let forward = |frames: &[Frame<'_>]| {
                let guests = &relay.lock().server.guests;
                for (to, datagram) in frames {
                    guests.get(to).into_iter().for_each(|queue| wire::send(queue, number, datagram));
                }
            };
            let Err(error) = wire::exchange(stream, frames, || relay.present(), forward).await;
            tracing::debug!(number, %error, "a node has left the relay");
        });
        Ok(())
    }

    fn present(&self) -> Vec<u8> {
        self.lock()
            .server
            .guests
            .iter()
            .filter(|(_, queue)| !queue.is_closed())
            .flat_map(|(number, _)| number.to_be_bytes())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::Guest;

    async fn connect(relay: &Relay, number: u16, key: &SecretKey) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        relay.accept(listener.accept().await.unwrap().0, true);
        stream.write_u16(number).await.unwrap();
        let (own, mut challenge) = (stream.read_u16().await.unwrap(), key.public());
        stream.read_exact(&mut challenge.0).await.unwrap();
        stream.write_all(wire::proof(key, challenge, own).as_bytes()).await.unwrap();
        stream
    }

    #[tokio::test]
    async fn a_relay_serves_only_current_nodes_with_their_own_keys() {
        let (relay, keys) = (Relay::default(), [(); 2].map(|()| SecretKey::generate().unwrap()));
        let guests = (1..).zip(&keys).map(|(number, key)| Guest { number, keys: vec![key.public()] }).collect();
        let mut plan = RelayPlan { own: 1, guests, ..RelayPlan::default() };
        relay.hold(Some(&plan));
        assert!(connect(&relay, 2, &keys[0]).await.read_u16().await.is_err());
        let mut admitted = connect(&relay, 2, &keys[1]).await;
        assert_eq!(admitted.read_u16().await.unwrap(), wire::HEARTBEAT);
        assert_eq!(relay.present(), [0, 2]);
        plan.guests.pop();
        relay.hold(Some(&plan));
        assert!(relay.present().is_empty());
        assert!(connect(&relay, 2, &keys[1]).await.read_u16().await.is_err());
    }
}
