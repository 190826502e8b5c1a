//! Removes network interfaces of this host.

use std::io;

use futures::TryStreamExt as _;
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};

/// Deletes the interfaces with a matching name.
pub async fn remove_links(matches: fn(&str) -> bool) -> io::Result<()> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    let remove = async {
        let links: Vec<LinkMessage> = handle.link().get().execute().try_collect().await?;
        for link in links {
            if link.attributes.iter().any(|one| matches!(one, LinkAttribute::IfName(name) if matches(name))) {
                handle.link().del(link.header.index).execute().await?;
            }
        }
        Ok::<(), rtnetlink::Error>(())
    };
    tokio::select! {
        removed = remove => removed.map_err(io::Error::other),
        () = connection => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}
