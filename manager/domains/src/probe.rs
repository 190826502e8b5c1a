//! Checks whether a domain name leads to this cluster, in the way that a certificate authority does.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use rswarm_types::ClusterId;
use rswarm_types::edge::domain::is_private;
use rswarm_types::edge::table::{Challenge, ChallengeKind};
use rswarm_types::sort::CollectExt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::acme::hashed;
use crate::routes::{Routing, Source};

/// Token of the challenge that each edge always answers.
const TOKEN: &str = "rswarm-doctor";
/// Maximum time for the lookup of a name, and again for each of its addresses.
const TIMEOUT: Duration = Duration::from_secs(3);
const ADDRESSES_MAX: usize = 16;
const ANSWER_BYTES_MAX: u64 = 8 * 1_024;

/// Result of a request to port 80 of an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    Cluster,
    OtherServer,
    /// No connection, for this reason.
    Closed(String),
}

/// Result for one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probed {
    pub name: String,
    /// Empty = the name has no DNS record.
    pub addresses: Vec<(IpAddr, Reach)>,
}

/// Returns the names to check. Private names are left out, because often only their clients can resolve them.
pub fn names(routing: &Routing) -> BTreeSet<&str> {
    let is_public = |name: &&String| !is_private(name) || routing.sources.get(*name) == Some(&Source::Acme);
    let hosts = routing.served().flat_map(|entry| &entry.hosts).filter(|name| !name.starts_with('*'));
    hosts.filter(is_public).map(String::as_str).collect()
}

/// Returns a challenge whose answer identifies the cluster without revealing its id.
pub(crate) fn challenge(cluster: ClusterId, name: &str) -> Challenge {
    let key_authorization = format!("{TOKEN}.{}", hashed(&cluster.to_string()));
    Challenge { kind: ChallengeKind::Http01, name: name.into(), token: TOKEN.into(), key_authorization }
}

/// Resolves a name on this host, and asks each address.
pub async fn probe(cluster: ClusterId, name: &str) -> Probed {
    let found = timeout(TIMEOUT, lookup_host((name, 80))).await.ok().and_then(Result::ok);
    let found: BTreeSet<SocketAddr> = found.into_iter().flatten().collect_tree();
    let expected = &challenge(cluster, name).key_authorization;
    let reach = |address: SocketAddr| async move {
        let reach = match timeout(TIMEOUT, ask(address, name)).await {
            Ok(Ok(answer)) if answer.contains(expected) => Reach::Cluster,
            Ok(Ok(_)) => Reach::OtherServer,
            Ok(Err(error)) => Reach::Closed(error.kind().to_string()),
            Err(_) => Reach::Closed("no answer".into()),
        };
        (address.ip(), reach)
    };
    Probed { name: name.into(), addresses: join_all(found.into_iter().take(ADDRESSES_MAX).map(reach)).await }
}

async fn ask(address: SocketAddr, name: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request =
        format!("GET /.well-known/acme-challenge/{TOKEN} HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
