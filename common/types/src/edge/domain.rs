//! Domains of a service. They are stored in its labels, so that Docker's clients can set them and never lose them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::rule::{self, Rule};
use super::table::Scheme;
use crate::parse::{ParseError, parse_go_duration};

/// Key of the label with a service's domains. Further labels add a suffix: `rswarm.domain.2`, `rswarm.domain.api`.
pub const LABEL: &str = "rswarm.domain";
/// Keys of the options, besides [`rule::KEYS`].
pub const KEYS: [&str; 11] =
    ["affinity", "drain", "name", "path", "port", "redirect_to", "rule", "scheme", "strip_path", "tls", "tls_default"];
/// Keys that are reserved for later releases.
pub const LATER_KEYS: [&str; 2] = ["proxy_protocol", "weight"];
/// Endings of names that are reserved for local networks or for tests (RFC 2606), or that are commonly used there.
const PRIVATE_ENDINGS: [&str; 12] = [
    "corp",
    "example",
    "home",
    "home.arpa",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "test",
];

/// Name and path that a service answers, with options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Domain {
    /// Host name in lower case. A wildcard starts with `*.`.
    pub name: String,
    /// Path without a slash at the end; empty = all paths.
    pub path: String,
    /// Port in the container; 0 = the default.
    pub port: u16,
    pub strips_path: bool,
    pub scheme: Scheme,
    pub tls: Tls,
    /// Whether clients that send no name get this domain's certificate; `None` = the key is absent, which means no.
    pub is_tls_default: Option<bool>,
    /// Host name to which the edge redirects all requests; empty = none.
    pub redirect_to: String,
    /// A cookie keeps each client with one task.
    pub is_sticky: bool,
    /// Time for which WebSockets and event streams delay the stop of a task.
    pub drain: Duration,
    /// Names of the cluster's rules that apply before [`Self::own`].
    pub rules: Vec<String>,
    pub own: Rule,
}

/// Source of a domain's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Tls {
    /// [`Self::Internal`] for private names, otherwise [`Self::Acme`].
    #[default]
    Automatic,
    Acme,
    Internal,
    Off,
    /// Name of a secret with the certificates and the key as PEM.
    Secret(String),
}

/// Prints the name and the path.
impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.name, self.path)
    }
}

impl Domain {
    /// Returns the names of the secrets that the options refer to.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        let own = if let Tls::Secret(name) = &self.tls { name.as_str() } else { "" };
        [own, &self.own.auth].into_iter().filter(|name| !name.is_empty())
    }

    /// Returns whether both have the same name and path.
    #[must_use]
    pub fn meets(&self, other: &Self) -> bool {
        self.name == other.name && self.path == other.path
    }

    /// Returns the name with the next shorter path, if the domain has a path.
    #[must_use]
    pub fn parent(&self) -> Option<Self> {
        let (path, _) = self.path.rsplit_once('/')?;
        Some(Self { name: self.name.clone(), path: path.into(), ..Self::default() })
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let wrong = |allowed: &str| format!("{key} is \"{value}\"; must be {allowed}");
        match (key, value) {
            ("path", _) => self.path = check_path(value)?,
            ("port", _) => self.port = parse_port(value)?,
            ("strip_path", _) => self.strips_path = rule::parse_flag(key, value)?,
            ("tls_default", _) => self.is_tls_default = Some(rule::parse_flag(key, value)?),
            ("scheme", _) => self.scheme = parse_scheme(value)?,
            ("tls", "acme") => self.tls = Tls::Acme,
            ("tls", "internal") => self.tls = Tls::Internal,
            ("tls", "off" | "false") => self.tls = Tls::Off,
            ("tls", "" | "on" | "true") => return Err(wrong("acme, internal, off or the name of a secret")),
            ("tls", _) => self.tls = Tls::Secret(value.into()),
            ("redirect_to", _) if value.starts_with('*') => return Err(wrong("a name without a wildcard")),
            ("redirect_to", _) => self.redirect_to = check_name(value)?,
            ("affinity", "cookie" | "none") => self.is_sticky = value == "cookie",
            ("affinity", _) => return Err(wrong("cookie or none")),
            ("drain", _) => self.drain = parse_go_duration(value).map_err(|_| wrong("a duration such as 10m"))?,
            ("rule", "") => return Err("rule needs a name".into()),
            ("rule", _) => self.rules.push(value.into()),
            _ if LATER_KEYS.contains(&key) => return Err(format!("{key} is not supported")),
            _ => self.own.set(key, value)?,
        }
        Ok(())
    }

    /// Returns these options for `NAME[/PATH][:PORT]`.
    fn named(&self, text: &str) -> Result<Self, String> {
        if text.contains("://") {
            return Err("write the name without http:// or https://".into());
        }
        let mut domain = self.clone();
        let (place, port) = text.rsplit_once(':').map_or((text, None), |(place, port)| (place, Some(port)));
        let (name, path) = place.split_at(place.find('/').unwrap_or(place.len()));
        if port.is_some_and(|port| port.contains('/')) {
            return Err("the port comes after the path".into());
        }
        domain.name = check_name(name)?;
        if !path.is_empty() {
            domain.path = check_path(path)?;
        }
        domain.port = port.map_or(Ok(self.port), parse_port)?;
        if domain.name.parse::<Ipv4Addr>().is_ok() && domain.tls != Tls::Off {
            return Err("an IP address needs tls=off, because TLS clients send only names".into());
        }
        if domain.is_tls_default == Some(true) && domain.tls == Tls::Off {
            return Err("tls_default has no effect with tls=off".into());
        }
        if domain.strips_path && domain.path.is_empty() {
            return Err("strip_path has no effect without a path".into());
        }
        if domain.redirect_to == domain.name {
            return Err(format!("{} redirects to itself", domain.name));
        }
        Ok(domain)
    }
}

/// Parses `NAME[/PATH][:PORT][,NAME…][,KEY=VALUE…]`. The options apply to all names.
///
/// # Errors
/// Returns the first problem.
pub fn parse(text: &str) -> Result<Vec<Domain>, ParseError> {
    let read = || {
        let (mut names, mut shared) = (Vec::new(), Domain::default());
        for field in rule::fields(text)? {
            match rule::option(&field) {
                Some((key, value)) if key == "name" => names.push(value.to_owned()),
                Some((key, value)) => shared.set(&key, value)?,
                None => names.push(field),
            }
        }
        shared.own.check()?;
        if names.is_empty() {
            return Err("no name".to_owned());
        }
        names.iter().map(|name| shared.named(name)).collect()
    };
    read().map_err(|problem| {
        let keys = [&KEYS[..], &rule::KEYS].concat().join(", ");
        let allowed = format!("NAME[/PATH][:PORT][,KEY=VALUE…], e.g. shop.example.org:8080, with the keys {keys}");
        ParseError::new(rule::shortened(text), problem, allowed)
    })
}

/// Returns the names and paths that can be read in a text which [`parse`] refuses.
#[must_use]
pub fn places(text: &str) -> Vec<Domain> {
    let (mut names, mut shared) = (Vec::new(), Domain { tls: Tls::Off, ..Domain::default() });
    for field in text.split(',').map(str::trim) {
        match rule::option(field) {
            Some((key, value)) if key == "name" => names.push(value),
            Some((key, value)) if key == "path" => shared.path = check_path(value).unwrap_or_default(),
            Some(_) => {}
            None => names.push(field),
        }
    }
    names.iter().filter_map(|name| shared.named(name.split(':').next()?).ok()).collect()
}

/// Returns the keys and values of the labels that contain domains.
pub fn labels(all: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    let from = (std::ops::Bound::Included(LABEL), std::ops::Bound::Unbounded);
    let near = all.range::<str, _>(from).take_while(|(key, _)| key.starts_with(LABEL));
    near.filter(|(key, _)| key.len() == LABEL.len() || key[LABEL.len()..].starts_with('.'))
}

/// Returns the valid domains in a service's labels.
pub fn of_labels(all: &BTreeMap<String, String>) -> Vec<Domain> {
    labels(all).filter_map(|(_, text)| parse(text).ok()).flatten().collect()
}

/// Returns each valid domain with the options that follow its name and path in a text of its own.
#[must_use]
pub fn with_options(all: &BTreeMap<String, String>) -> Vec<(Domain, Vec<String>)> {
    let mut found = Vec::new();
    for (_, text) in labels(all) {
        let (Ok(domains), Ok(mut fields)) = (parse(text), rule::fields(text)) else { continue };
        fields.retain(|field| rule::option(field).is_some_and(|(key, _)| !["name", "path", "port"].contains(&&*key)));
        for one in domains {
            let port = (one.port != 0).then(|| format!("port={}", one.port));
            found.push((one, fields.iter().cloned().chain(port).collect()));
        }
    }
    found
}

/// Stores a text for [`parse`] in the first free label.
pub fn add(all: &mut BTreeMap<String, String>, text: &str) {
    let mut keys = std::iter::once(LABEL.to_owned()).chain((2..).map(|number: u64| format!("{LABEL}.{number}")));
    if let Some(key) = keys.find(|key| !all.contains_key(key)) {
        all.insert(key, text.to_owned());
    }
}

/// Removes the domains for which `is_gone` holds. Other names in the same label keep their options.
pub fn remove(all: &mut BTreeMap<String, String>, is_gone: impl Fn(&Domain) -> bool) {
    let found: Vec<(String, String)> = labels(all).map(|(key, text)| (key.clone(), text.clone())).collect();
    for (key, text) in found {
        let (Ok(domains), Ok(mut fields)) = (parse(&text), rule::fields(&text)) else { continue };
        if domains.iter().all(&is_gone) {
            all.remove(&key);
        } else if domains.iter().any(&is_gone) {
            // The names among the fields have the same order as the domains.
            let mut domains = domains.iter();
            let is_name = |field: &str| rule::option(field).is_none_or(|(key, _)| key == "name");
            fields.retain(|field| !(is_name(field) && domains.next().is_some_and(&is_gone)));
            all.insert(key, rule::join(fields));
        }
    }
}

/// Returns whether no public certificate authority serves a name.
#[must_use]
pub fn is_private(name: &str) -> bool {
    !name.trim_start_matches("*.").contains('.') || has_ending(name, &PRIVATE_ENDINGS)
}

/// Returns whether a name or an IP address has a meaning only in a local network.
#[must_use]
pub fn is_lan_name(name: &str) -> bool {
    match name.parse() {
        Ok(address) => !crate::site::is_public(address),
        Err(_) => is_private(name),
    }
}

fn has_ending(name: &str, endings: &[&str]) -> bool {
    endings.iter().filter_map(|ending| name.strip_suffix(ending)).any(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Returns whether a name is private or an IP address. Edges serve it only at the sites of its service's ports.
#[must_use]
pub fn is_local(name: &str) -> bool {
    is_private(name) || name.parse::<std::net::IpAddr>().is_ok()
}

/// Returns whether a certificate for `pattern`, which may be a wildcard, is valid for `name`.
#[must_use]
pub fn covers(pattern: &str, name: &str) -> bool {
    let parent = name.split_once('.').map(|(_, parent)| parent);
    pattern == name || pattern.strip_prefix("*.").is_some_and(|base| parent == Some(base))
}

/// Returns a host name or a wildcard in lower case and without a dot at the end.
///
/// # Errors
/// Returns the problem if RFC 1123 does not allow the name.
pub fn check_name(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        let is_plain = label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        is_plain && (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-')
    };
    if name.is_empty() {
        Err("no name".into())
    } else if !name.is_ascii() {
        Err(format!("write \"{text}\" in its ASCII form, which starts with xn--"))
    } else if name.len() > 253 || !name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label) {
        Err(format!("\"{}\" is not a domain name", rule::shortened(text)))
    } else {
        Ok(name)
    }
}

fn check_path(text: &str) -> Result<String, String> {
    let is_plain = text.chars().all(|c| c.is_ascii_graphic() && !"?#*\\".contains(c));
    let path = text.trim_end_matches('/');
    if !text.starts_with('/') || !is_plain || path.split('/').skip(1).any(|part| matches!(part, "" | "." | "..")) {
        return Err(format!("\"{text}\" is not a path such as /api"));
    }
    Ok(path.into())
}

/// Parses a port number.
///
/// # Errors
/// Returns the problem.
pub fn parse_port(text: &str) -> Result<u16, String> {
    text.parse().ok().filter(|port| *port != 0).ok_or_else(|| format!("port is \"{text}\"; must be 1-65535"))
}

/// Parses the protocol between the edge and a task.
///
/// # Errors
/// Returns the problem.
pub fn parse_scheme(text: &str) -> Result<Scheme, String> {
    match text {
        "http" => Ok(Scheme::Http),
        "h2c" => Ok(Scheme::H2c),
        "https" => Ok(Scheme::Https),
        _ => Err(format!("scheme is \"{text}\"; must be http, h2c or https")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_apply_to_all_names() {
        let text = "Shop.Example.org./api/:8080,b.test,port=81,tls=off,rate=5/m,\"header=Cache-Control: a, b\"";
        let domains = parse(text).expect("valid");
        let places: Vec<_> = domains.iter().map(|d| (d.to_string(), d.port, d.tls.clone())).collect();
        assert_eq!(places, [("shop.example.org/api".into(), 8080, Tls::Off), ("b.test".into(), 81, Tls::Off)]);
        assert_eq!(domains[1].own.rate, Some((5, Duration::from_secs(60))));
        assert_eq!(domains[1].own.response_headers, [("Cache-Control".into(), "a, b".into())]);
    }

    #[test]
    fn invalid_domains_name_their_problem() {
        for (text, problem) in [
            ("", "no name"),
            ("tls=off", "no name"),
            ("https://a.test", "without http://"),
            ("a.test:80/api", "the port comes after the path"),
            ("a.test:0", "port is \"0\""),
            ("a_b.test", "not a domain name"),
            ("a.*.test", "not a domain name"),
            ("bücher.test", "xn--"),
            ("a.test/a/../b", "not a path"),
            ("10.0.0.1", "needs tls=off"),
            ("a.test,strip_path=true", "without a path"),
            ("a.test,redirect_to=a.test", "to itself"),
            ("a.test,auth=admin:secret", "name of a secret"),
            ("a.test,weight=2", "not supported"),
            ("a.test,header=Content-Length:1", "cannot be changed"),
            ("a.test,header=A:b\rc", "control character"),
            ("a.test,rate=0", "rate is"),
            ("a.test,max_body=0", "max_body is"),
            ("a.test,compress=gzip", "true or false"),
            ("a.test,tls=off,tls_default=true", "no effect"),
            ("a.test,colour=red", "unknown key"),
            (&"a".repeat(100_000), "the limit is"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.problem.contains(problem), "{text}: {error}");
        }
    }

    #[test]
    fn removing_a_name_keeps_the_others_with_their_options() {
        let mut all = BTreeMap::from([("rswarm.domains".to_owned(), "other".to_owned())]);
        add(&mut all, "a.test,tls=off,name=b.test");
        add(&mut all, "c.test");
        remove(&mut all, |domain| domain.name != "b.test");
        assert_eq!(labels(&all).map(|(_, text)| text.as_str()).collect::<Vec<_>>(), ["tls=off,name=b.test"]);
    }

    #[test]
    fn private_names_and_wildcards_are_recognised() {
        assert!(["db", "a.localhost", "*.test", "nas.home.arpa"].into_iter().all(is_private));
        assert!(!["contest.org", "a.latest", "test.example.org"].into_iter().any(is_private));
        assert!(["db", "*.lan", "nas.home.arpa", "a.localhost", "*.test", "192.168.1.10"].into_iter().all(is_lan_name));
        assert!(!["example.org", "a.plan", "203.0.113.1"].into_iter().any(is_lan_name));
        assert!(covers("*.a.org", "b.a.org") && !covers("*.a.org", "a.org") && !covers("*.a.org", "c.b.a.org"));
    }
}
