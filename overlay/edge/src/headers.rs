//! Headers that the edge removes or sets on each request.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::header::{AUTHORIZATION, CONNECTION, COOKIE, FORWARDED, PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;

pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
pub const FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
pub const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
pub const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub const REPLACED_PATH: HeaderName = HeaderName::from_static("x-replaced-path");
pub const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// Stands for a client whose address a trusted proxy has not named readably.
pub const UNKNOWN_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Returns the items of all headers with this name, which contain lists with commas.
pub fn items(headers: &HeaderMap, name: HeaderName) -> impl DoubleEndedIterator<Item = &str> {
    let items = headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    items.map(|item| str::from_utf8(item.trim_ascii()).unwrap_or_default())
}

/// Returns the names and values of a request's cookies.
pub fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let cookies = headers.get_all(COOKIE).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
}

/// Returns whether a list in a header contains a word.
pub fn has_item(headers: &HeaderMap, name: HeaderName, word: &str) -> bool {
    items(headers, name).any(|item| item.eq_ignore_ascii_case(word))
}

/// Returns whether a message has no transfer coding but one `chunked`.
pub fn is_only_chunked(headers: &HeaderMap) -> bool {
    let mut codings = items(headers, TRANSFER_ENCODING);
    codings.next().is_none_or(|first| first.eq_ignore_ascii_case("chunked")) && codings.next().is_none()
}

/// Returns whether a header only concerns one connection (RFC 9110 §7.6.1).
pub fn is_hop_by_hop(name: &HeaderName) -> bool {
    [CONNECTION, TE, TRANSFER_ENCODING, UPGRADE].contains(name)
        || matches!(name.as_str(), "keep-alive" | "proxy-connection" | "proxy-authorization" | "http2-settings")
}

/// Removes the headers that only concern one connection, including those that `Connection` names.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let others = items(headers, CONNECTION).filter(|name| !name.eq_ignore_ascii_case("keep-alive"));
    let named: Vec<HeaderName> = others.filter_map(|name| name.parse().ok()).collect();
    // Most messages have only this one, and then need no list.
    headers.remove(CONNECTION);
    remove_if(headers, |name| is_hop_by_hop(name) || named.contains(name));
}

pub fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&HeaderName) -> bool) {
    let unwanted: Vec<HeaderName> = headers.keys().filter(|name| is_unwanted(name)).cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

/// Returns whether a header's name starts with `prefix`. An underscore counts as a hyphen, as it does for PHP and other
/// programs that get headers as variables.
fn starts_like(name: &HeaderName, prefix: &str) -> bool {
    let same = |(a, b): (u8, u8)| a == b || matches!((a, b), (b'_', b'-') | (b'-', b'_'));
    name.as_str().len() >= prefix.len() && name.as_str().bytes().zip(prefix.bytes()).all(same)
}

/// Returns whether a program may take two names for the same header.
pub fn is_like(name: &HeaderName, other: &HeaderName) -> bool {
    name.as_str().len() == other.as_str().len() && starts_like(name, other.as_str())
}

/// Sets a header, and removes those that a program may take for it.
pub fn replace(headers: &mut HeaderMap, name: HeaderName, value: HeaderValue) {
    remove_if(headers, |other| is_like(other, &name));
    headers.insert(name, value);
}

/// Returns whether a request logs in its whole connection, as NTLM and Negotiate do.
pub fn logs_in_connection(headers: &HeaderMap) -> bool {
    let is_bound = |value: &HeaderValue| {
        let scheme = value.as_bytes().trim_ascii_start().split(u8::is_ascii_whitespace).next().unwrap_or_default();
        ["ntlm", "negotiate", "kerberos"].iter().any(|bound| scheme.eq_ignore_ascii_case(bound.as_bytes()))
    };
    headers.get_all(AUTHORIZATION).iter().chain(headers.get_all(PROXY_AUTHORIZATION)).any(is_bound)
}

/// Removes the headers that only the edge may set. A trusted proxy may have passed them on from its client.
pub fn remove_own(headers: &mut HeaderMap) {
    let own = [FORWARDED_HOST, FORWARDED_METHOD, FORWARDED_PORT, FORWARDED_PROTO, FORWARDED_URI, REAL_IP];
    let imitates = |name: &HeaderName| name != FORWARDED_FOR && is_like(name, &FORWARDED_FOR);
    remove_if(headers, |name| imitates(name) || own.iter().any(|own| is_like(name, own)));
}

/// Removes what a client claims about earlier proxies.
pub fn remove_forwarded(headers: &mut HeaderMap) {
    remove_if(headers, |name| starts_like(name, "x-forwarded-") || is_like(name, &REAL_IP) || name == FORWARDED);
}

/// Returns the client behind a trusted proxy: the last address in `X-Forwarded-For` that is not trusted itself.
pub fn client_behind(headers: &HeaderMap, proxy: IpAddr, trusted: &[IpNet]) -> IpAddr {
    let mut client = proxy;
    for item in items(headers, FORWARDED_FOR).rev() {
        let with_port = || item.parse::<SocketAddr>().map(|both| both.ip());
        let Ok(address) = item.trim_matches(['[', ']']).parse::<IpAddr>().or_else(|_| with_port()) else {
            return UNKNOWN_CLIENT;
        };
        client = address.to_canonical();
        if !is_in(trusted, client) {
            break;
        }
    }
    client
}

pub fn is_in(networks: &[IpNet], address: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&address))
}

/// Replaces all headers with this name by one that contains their values, and then `more`.
pub fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8], more: Option<&HeaderValue>) {
    let values: Vec<&[u8]> = headers.get_all(&name).iter().chain(more).map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&values.join(separator)) {
        headers.insert(name, joined);
    }
}

/// Joins the cookies, which HTTP/2 sends as separate headers (RFC 9113 §8.2.3).
pub fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        join(headers, COOKIE, b"; ", None);
    }
}
