//! Decides which requests the server looks at: by `Host`, `Origin` and rate, and for `rswarm ui` by link and secret.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};

use http::header::{HOST, ORIGIN, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, Method};
use subtle::ConstantTimeEq as _;
use tokio::time::Instant;

use crate::limits::{ADDRESSES_MAX, LINK_LIFETIME, LINKS_MAX, REQUEST_BURST, REQUEST_GAP};

pub enum Door {
    Local(Links),
    /// Users sign in at this domain.
    Domain(String),
}

impl Door {
    /// Returns why a request is refused, unless it names this server and comes from one of its own pages.
    pub fn check(&self, head: &Parts) -> Result<(), String> {
        let named = head.headers.get(HOST).and_then(|value| value.to_str().ok());
        let host = head.uri.authority().map(Authority::as_str).or(named).unwrap_or_default();
        let authority = host.parse::<Authority>().ok().filter(|_| !host.contains('@'));
        let name = authority.as_ref().map_or("", Authority::host);
        let (scheme, allowed, is_ours) = match self {
            // Another site can point its own name at this machine, but not an address or `localhost`. The port is free,
            // because a tunnel may change it.
            Self::Local(_) => {
                let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
                ("http", "an IP address or localhost", is_address || name.eq_ignore_ascii_case("localhost"))
            }
            Self::Domain(domain) => ("https", domain.as_str(), name.eq_ignore_ascii_case(domain)),
        };
        if !is_ours {
            return Err(format!("the dashboard does not answer for the host {host:?}; allowed: {allowed}"));
        }
        let only_reads = matches!(head.method, Method::GET | Method::HEAD) && !head.headers.contains_key(UPGRADE);
        let own = format!("{scheme}://{host}");
        let origin = head.headers.get(ORIGIN).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if only_reads || origin.eq_ignore_ascii_case(&own) {
            Ok(())
        } else {
            Err(format!("the request has the origin {origin:?}; allowed: {own}"))
        }
    }
}

/// The links of `rswarm ui`. Other users of the machine can see a link in the browser's arguments, so it works only
/// once, and the page exchanges it for the secret.
pub struct Links {
    address: SocketAddr,
    secret: String,
    /// The codes of unused links with their expiry, oldest first.
    codes: Mutex<Vec<(String, Instant)>>,
}

impl Links {
    pub fn new(mut address: SocketAddr) -> io::Result<Self> {
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        Ok(Self { address, secret: random()?, codes: Mutex::default() })
    }

    pub fn create(&self, now: Instant) -> io::Result<String> {
        let code = random()?;
        // Browsers do not send the part after `#`, so the code appears in no request's URL.
        let link = format!("http://{}/#link={code}", self.address);
        let mut codes = self.codes.lock().unwrap_or_else(PoisonError::into_inner);
        if codes.len() >= LINKS_MAX {
            codes.remove(0);
        }
        codes.push((code, now + LINK_LIFETIME));
        Ok(link)
    }

    /// Uses up a link, and returns the secret.
    pub fn redeem(&self, code: &str, now: Instant) -> Option<&str> {
        let mut codes = self.codes.lock().unwrap_or_else(PoisonError::into_inner);
        let position = codes.iter().position(|(known, _)| is_equal(known, code))?;
        let (_, expiry) = codes.remove(position);
        (now < expiry).then_some(self.secret.as_str())
    }

    /// Returns whether a request has the secret. A WebSocket has it among its protocols, its only free header.
    pub fn admits(&self, headers: &HeaderMap) -> bool {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let mut protocols = header(SEC_WEBSOCKET_PROTOCOL.as_str()).split(',');
        let given = protocols.find_map(|protocol| protocol.trim().strip_prefix("secret."));
        is_equal(&self.secret, given.unwrap_or(header("rswarm-secret")))
    }
}

fn is_equal(a: &str, b: &str) -> bool {
    a.as_bytes().ct_eq(b.as_bytes()).into()
}

fn random() -> io::Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(format!("no random bits: {error}")))?;
    Ok(rswarm_types::id::to_base36(u128::from_be_bytes(bytes)))
}

/// Limits the requests of one sender. Contains the time at which its earlier requests no longer count.
pub struct Rate(pub Instant);

impl Rate {
    pub fn admits(&mut self, now: Instant) -> bool {
        let is_within = self.0 < now + REQUEST_BURST;
        if is_within {
            self.0 = self.0.max(now) + REQUEST_GAP;
        }
        is_within
    }
}

/// Limits the requests of each address.
#[derive(Default)]
pub struct Rates(Mutex<BTreeMap<Option<IpAddr>, Rate>>);

impl Rates {
    pub fn admits(&self, client: Option<IpAddr>, now: Instant) -> bool {
        // One machine usually has a whole /64.
        let sender = client.map(|address| match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64))),
            address => address,
        });
        let mut rates = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if rates.len() >= ADDRESSES_MAX {
            rates.retain(|_, rate| rate.0 > now);
        }
        (rates.len() < ADDRESSES_MAX || rates.contains_key(&sender))
            && rates.entry(sender).or_insert(Rate(now)).admits(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links() -> Links {
        Links::new("0.0.0.0:8080".parse().unwrap()).unwrap()
    }

    fn head(method: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = http::Request::builder().method(method);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn only_our_own_host_is_answered() {
        let (local, domain) = (Door::Local(links()), Door::Domain("ui.example.org".into()));
        for (host, expected) in [
            ("127.0.0.1:8080", (true, false)),
            ("[::1]:9000", (true, false)),
            ("localhost", (true, false)),
            ("UI.example.org:8443", (false, true)),
            ("localhost.example.org", (false, false)),
            ("shop.example.org@ui.example.org", (false, false)),
            ("", (false, false)),
        ] {
            let head = head("GET", &[("host", host)]);
            assert_eq!((local.check(&head).is_ok(), domain.check(&head).is_ok()), expected, "{host}");
        }
    }

    #[test]
    fn changes_and_sockets_need_our_own_origin() {
        let door = Door::Domain("ui.example.org".into());
        let host = ("host", "ui.example.org");
        assert!(door.check(&head("POST", &[host])).is_err());
        for (origin, expected) in [
            ("https://ui.example.org", true),
            ("http://ui.example.org", false),
            ("https://ui.example.org:8443", false),
            ("https://shop.example.org", false),
            ("null", false),
        ] {
            assert_eq!(door.check(&head("POST", &[host, ("origin", origin)])).is_ok(), expected, "{origin}");
            let socket = head("GET", &[host, ("origin", origin), ("upgrade", "websocket")]);
            assert_eq!(door.check(&socket).is_ok(), expected, "{origin}");
        }
    }

    #[test]
    fn a_link_gives_the_secret_once_and_expires() {
        let (links, now) = (links(), Instant::now());
        let code = || links.create(now).unwrap().strip_prefix("http://127.0.0.1:8080/#link=").unwrap().to_owned();
        let (first, second) = (code(), code());
        assert_eq!(links.redeem("", now), None);
        let secret = links.redeem(&first, now).unwrap();
        assert_eq!(links.redeem(&first, now), None);
        assert_eq!(links.redeem(&second, now + LINK_LIFETIME), None);

        let admits = |name: &str, value: &str| links.admits(&head("GET", &[(name, value)]).headers);
        assert!(admits("rswarm-secret", secret));
        assert!(admits("sec-websocket-protocol", &format!("rswarm, secret.{secret}")));
        assert!(!admits("rswarm-secret", &first) && !admits("rswarm-secret", "") && !admits("cookie", secret));
    }

    #[test]
    fn a_busy_address_waits_and_others_do_not() {
        let (rates, now) = (Rates::default(), Instant::now());
        let from = |address: &str, at| rates.admits(address.parse().ok(), at);
        assert_eq!((0..300).filter(|n| from(&format!("2001:db8::{n}"), now)).count(), 200);
        assert!(from("192.0.2.1", now));
        assert!(from("2001:db8::1", now + REQUEST_GAP));
    }
}
