//! The command `port-forward`.

use std::net::{IpAddr, SocketAddr};

use futures::StreamExt as _;
use futures::stream::SelectAll;
use rswarm_api::pb::ConnectOrder;
use rswarm_api::pb::enter_message::{Message, Nothing};
use rswarm_api::pb::enter_order::What;
use rswarm_client::message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_stream::wrappers::TcpListenerStream;

use crate::args::enter::PortForward;
use crate::client::Client;
use crate::enter::ContainerCall;
use crate::errors::{Error, Result};
use crate::output::{line, note};
use crate::patience::hush;

const READ_BYTES: usize = 32 * 1_024;

pub async fn run(client: &Client, args: PortForward) -> Result<()> {
    let ports = args.ports.iter().map(|text| read_port(text)).collect::<Result<Vec<_>>>()?;
    let addresses = args.address.iter().map(|text| read_address(text)).collect::<Result<Vec<_>>>()?;
    // Fail now if the container is not running. With port 0, the node checks this without connecting to a port.
    ContainerCall::open(client, &args.container, What::Connect(ConnectOrder { port: 0 })).await?.next().await?;
    let mut callers = SelectAll::new();
    for (local, port) in ports {
        let (mut bound, mut refused) = (0, None);
        for address in &addresses {
            match TcpListener::bind(SocketAddr::new(*address, local)).await {
                Ok(listener) => {
                    let at = listener.local_addr().map_err(|e| Error::Failed(e.to_string()))?;
                    line(&format!("Forwarding from {at} -> {port}"))?;
                    callers.push(TcpListenerStream::new(listener).map(move |caller| (caller, port)).boxed());
                    bound += 1;
                }
                Err(error) => refused = Some(format!("cannot listen on {}: {error}", SocketAddr::new(*address, local))),
            }
        }
        // One working address is enough, because the host may support only IPv4 or only IPv6.
        if let (0, Some(why)) = (bound, refused) {
            return Err(Error::Conflict(why));
        }
    }
    hush();
    let mut calls = JoinSet::new();
    loop {
        tokio::select! {
            Some((caller, port)) = callers.next() => {
                let Ok(caller) = caller else { continue };
                let (client, container) = (client.clone(), args.container.clone());
                calls.spawn(async move { carry(&client, &container, port, caller).await });
            }
            Some(done) = calls.join_next() => {
                if let Ok(Err(error)) = done {
                    note(&error.report());
                }
            }
            else => return Ok(()),
        }
    }
}

/// Parses `[LOCAL:]PORT`, and returns the local port first.
fn read_port(text: &str) -> Result<(u16, u16)> {
    let (local, port) = text.split_once(':').unwrap_or((text, text));
    let wrong = || Error::Usage(format!("invalid port \"{text}\"\n       allowed: [LOCAL:]PORT, e.g. 8080:80 or 80"));
    let port: u16 = port.parse().ok().filter(|port| *port > 0).ok_or_else(wrong)?;
    let local = if local.is_empty() { "0" } else { local };
    Ok((local.parse().map_err(|_| wrong())?, port))
}

fn read_address(text: &str) -> Result<IpAddr> {
    let text = if text == "localhost" { "127.0.0.1" } else { text };
    text.parse().map_err(|_| Error::Usage(format!("invalid --address \"{text}\": not an IP address")))
}

/// Forwards one connection until it ends.
async fn carry(client: &Client, container: &str, port: u16, mut caller: TcpStream) -> Result<()> {
    let mut call = ContainerCall::open(client, container, What::Connect(ConnectOrder { port: port.into() })).await?;
    let (mut reader, mut writer) = caller.split();
    let sender = call.sender();
    let speak = async {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let next = match reader.read(&mut buffer).await {
                Ok(got @ 1..) => Message::Input(buffer[..got].to_vec().into()),
                _ => Message::InputEnd(Nothing {}),
            };
            let is_last = matches!(next, Message::InputEnd(_));
            if sender.send(message(next)).await.is_err() || is_last {
                // Never finish this branch: the container may still send data.
                std::future::pending::<()>().await;
            }
        }
    };
    let hear = async {
        loop {
            match call.next().await? {
                // The local client has closed the connection, so nobody needs the rest.
                Message::Output(bytes) if writer.write_all(&bytes).await.is_err() => return Ok(()),
                Message::End(_) => return Ok(()),
                _ => {}
            }
        }
    };
    tokio::select! {
        () = speak => Ok(()),
        heard = hear => heard,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_port_may_differ_from_the_containers_port() {
        for (text, expected) in [
            ("80", Some((80, 80))),
            ("8080:80", Some((8080, 80))),
            (":80", Some((0, 80))),
            ("0:80", Some((0, 80))),
            ("80:0", None),
            ("80:", None),
            ("web", None),
            ("99999", None),
        ] {
            assert_eq!(read_port(text).ok(), expected, "{text}");
        }
    }
}
