//! Follows CNAME records, with which the owner of a domain moves its challenges to another zone.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::update::Server;
use crate::certificates::AcmeError;

/// Maximum number of CNAME records in a chain.
const ALIASES_MAX: usize = 8;
/// Maximum time for one query.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of times that each resolver is asked, because datagrams get lost.
const ROUNDS: usize = 2;
/// Maximum number of resolvers, as in the C library.
const RESOLVERS_MAX: usize = 3;
const ANSWER_BYTES_MAX: usize = 4_096;
/// Label that no zone has, so that only a wildcard can answer for it.
const UNUSED_LABEL: &str = "_rswarm-wildcard-check";

/// The servers that know the aliases.
pub struct Lookup<'a> {
    /// Asked first for its zones, because the host may see a private copy of them.
    pub primary: Option<&'a Server>,
    pub resolvers: &'a [SocketAddr],
}

/// Returns the resolvers in the text of a resolv.conf.
pub fn resolvers(conf: &str) -> Vec<SocketAddr> {
    let named = conf.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    let addresses = named.filter_map(|address| address.parse::<IpAddr>().ok());
    addresses.map(|address| SocketAddr::new(address, 53)).take(RESOLVERS_MAX).collect()
}

impl Lookup<'_> {
    /// Returns the name at which the authority will look for the TXT record of `name`.
    pub async fn follow(&self, name: &str) -> Result<String, AcmeError> {
        let mut current = name.to_owned();
        for _ in 0..=ALIASES_MAX {
            let Some(target) = self.alias(&current).await else { return Ok(current) };
            // A wildcard's CNAME is no delegation. It stops answering for the name as soon as the TXT record exists.
            let parent = current.split_once('.').map_or("", |(_, parent)| parent);
            if self.alias(&format!("{UNUSED_LABEL}.{parent}")).await.as_ref() == Some(&target) {
                return Ok(current);
            }
            current = target;
        }
        Err(format!("the CNAME records of {name} form a loop, or a chain of more than {ALIASES_MAX}").into())
    }

    /// Returns the target of a name's CNAME record. A host without a working resolver can still set plain records.
    async fn alias(&self, name: &str) -> Option<String> {
        let answer = self.ask(name).await;
        answer.inspect_err(|error| tracing::warn!(name, %error, "cannot look for a CNAME record")).ok()?
    }

    async fn ask(&self, name: &str) -> io::Result<Option<String>> {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        let owner = Name::from_ascii(format!("{name}.")).map_err(io::Error::other)?;
        query.add_query(Query::query(owner, RecordType::CNAME));
        let bytes = query.to_vec().map_err(io::Error::other)?;
        let mut result = Err(io::Error::other("/etc/resolv.conf names no server"));
        if let Some(primary) = self.primary.filter(|primary| primary.zone_of(name).is_some()) {
            result = target(&query, primary.exchange(&bytes)).await;
        }
        for resolver in self.resolvers.iter().cycle().take(self.resolvers.len() * ROUNDS) {
            if result.is_ok() {
                break;
            }
            result = target(&query, exchange(*resolver, &bytes)).await;
        }
        result
    }
}

/// Waits for the answer to a query, and returns the target of its CNAME record.
async fn target(query: &Message, answer: impl Future<Output = io::Result<Vec<u8>>>) -> io::Result<Option<String>> {
    let answer = Message::from_vec(&timeout(TIMEOUT, answer).await??).map_err(io::Error::other)?;
    let head = answer.metadata;
    if head.id != query.metadata.id || head.message_type != MessageType::Response || head.truncation {
        return Err(io::Error::other("the answer is incomplete or belongs to another query"));
    }
    if !matches!(head.response_code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return Err(io::Error::other(format!("the server answers {}", head.response_code)));
    }
    let mut records = answer.answers.iter().filter(|record| query.queries.iter().any(|q| *q.name() == record.name));
    Ok(records.find_map(|record| match &record.data {
        RData::CNAME(target) => Some(target.0.to_ascii().trim_end_matches('.').to_ascii_lowercase()),
        _ => None,
    }))
}

async fn exchange(resolver: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = if resolver.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(resolver).await?;
    socket.send(query).await?;
    let mut answer = vec![0; ANSWER_BYTES_MAX];
    let length = socket.recv(&mut answer).await?;
    answer.truncate(length);
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::CNAME;

    use super::*;

    const ALIASES: [(&str, &str); 6] = [
        ("_acme-challenge.a.org.", "a.Proofs.net."),
        ("a.proofs.net.", "last.proofs.net."),
        ("_acme-challenge.loop.org.", "_acme-challenge.loop.org."),
        ("_acme-challenge.both.org.", "both.proofs.net."),
        (".both.org.", "balancer.net."),
        (".wild.org.", "balancer.net."),
    ];

    /// Answers from [`ALIASES`], where a name that starts with a dot is a wildcard.
    async fn serve(socket: &UdpSocket) {
        let mut buffer = [0; 512];
        loop {
            let (length, client) = socket.recv_from(&mut buffer).await.expect("a query");
            let mut message = Message::from_vec(&buffer[..length]).expect("a valid query").into_response();
            let name = message.queries[0].name().clone();
            let text = name.to_ascii();
            match ALIASES.iter().find(|(owner, _)| text == *owner || owner.starts_with('.') && text.ends_with(owner)) {
                Some((_, target)) => {
                    let data = RData::CNAME(CNAME(Name::from_ascii(target).expect("a name")));
                    message.add_answer(Record::from_rdata(name, 1, data));
                }
                None if text.ends_with("broken.org.") => message.metadata.response_code = ResponseCode::ServFail,
                None => message.metadata.response_code = ResponseCode::NXDomain,
            }
            socket.send_to(&message.to_vec().expect("a valid answer"), client).await.expect("the client listens");
        }
    }

    #[tokio::test]
    async fn aliases_are_followed_unless_they_come_from_a_wildcard() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let lookup = Lookup { primary: None, resolvers: &[socket.local_addr().expect("an address")] };
        let client = async {
            for (domain, expected) in [
                ("a.org", "last.proofs.net"),
                ("plain.org", "_acme-challenge.plain.org"),
                ("wild.org", "_acme-challenge.wild.org"),
                ("both.org", "both.proofs.net"),
                ("broken.org", "_acme-challenge.broken.org"),
            ] {
                assert_eq!(lookup.follow(&format!("_acme-challenge.{domain}")).await, Ok(expected.into()));
            }
            let error = lookup.follow("_acme-challenge.loop.org").await.expect_err("a loop");
            assert!(error.reason.contains("form a loop"), "{error:?}");
        };
        tokio::select! {
            biased;
            () = serve(&socket) => {}
            () = client => {}
        }
    }

    #[test]
    fn resolvers_of_both_families_are_read() {
        let found = resolvers("# nameserver 192.0.2.9\nsearch a.org\nnameserver 192.0.2.1 # first\nnameserver\t::1\n");
        assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), ["192.0.2.1:53", "[::1]:53"]);
    }
}
