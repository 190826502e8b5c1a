//! Options that check or change requests on their way to a service: logins, limits and headers.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use regex::bytes::{Regex, RegexBuilder};

use crate::limits::DOMAIN_TEXT_BYTES_MAX;
use crate::parse::csv::split_csv;
use crate::parse::{ParseError, parse_bytes, parse_go_bool, parse_go_duration};

/// Keys of the options.
pub const KEYS: [&str; 9] = [
    "allow",
    "auth",
    "compress",
    "forward_auth",
    "forward_auth_header",
    "header",
    "max_body",
    "rate",
    "request_header",
];
/// Text of a rule that lets every request pass unchanged.
const NONE: &str = "none";
/// Maximum size of a compiled regular expression. It limits the time and memory of a match.
const PATTERN_BYTES_MAX: usize = 256 * 1024;

/// Options of a domain or of `rswarm edge rule create`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Networks of the allowed clients; empty = all.
    pub allow: Vec<IpNet>,
    /// Number of requests that one client may send in a period.
    pub rate: Option<(u32, Duration)>,
    /// Name of the secret with htpasswd lines; empty = no login.
    pub auth: String,
    /// URL of the server that decides about each request; empty = none.
    pub forward_auth: String,
    /// Headers of that server's answer that the service gets.
    pub forward_auth_headers: Vec<String>,
    pub request_headers: Vec<(String, String)>,
    pub response_headers: Vec<(String, String)>,
    /// Whether to compress responses; `None` = the key is absent, which means no.
    pub compresses: Option<bool>,
    /// Maximum size of a request's body.
    pub body_bytes_max: Option<u64>,
}

impl Rule {
    /// Parses `KEY=VALUE[,KEY=VALUE…]`, or `none`.
    ///
    /// # Errors
    /// Returns the first problem.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let read = || {
            let mut rule = Self::default();
            for field in fields(text)?.iter().filter(|_| text != NONE) {
                let (key, value) = option(field).ok_or_else(|| format!("\"{field}\" is not KEY=VALUE"))?;
                rule.set(&key, value)?;
            }
            rule.check().map(|()| rule)
        };
        let allowed = || format!("{NONE}, or KEY=VALUE[,KEY=VALUE…] with the keys {}", KEYS.join(", "));
        read().map_err(|problem: String| ParseError::new(shortened(text), problem, allowed()))
    }

    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "allow" => self.allow.push(parse_clients(value)?),
            "rate" => self.rate = Some(parse_rate(value)?),
            "auth" if value.is_empty() => return Err("auth needs the name of a secret".into()),
            // Passwords and their hashes must not end up in a label, which every reader of the service sees.
            "auth" if value.contains(':') => return Err("auth takes the name of a secret with htpasswd lines".into()),
            "auth" => self.auth = value.into(),
            "forward_auth" => self.forward_auth = check_url(value)?.into(),
            "forward_auth_header" => self.forward_auth_headers.push(check_header(value, "")?.0),
            "header" => self.response_headers.push(parse_header(value)?),
            "request_header" => self.request_headers.push(parse_header(value)?),
            "compress" => self.compresses = Some(parse_flag(key, value)?),
            "max_body" => {
                let size = parse_bytes(value).ok().map(|size| size.0).filter(|size| *size > 0);
                self.body_bytes_max =
                    Some(size.ok_or_else(|| format!("max_body is \"{value}\"; use a size such as 10m"))?);
            }
            _ => return Err(format!("unknown key \"{key}\"")),
        }
        Ok(())
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.forward_auth.is_empty() && !self.forward_auth_headers.is_empty() {
            return Err("forward_auth_header has no effect without forward_auth".into());
        }
        Ok(())
    }
}

/// Splits a text at its commas.
pub(crate) fn fields(text: &str) -> Result<Vec<String>, String> {
    if text.len() > DOMAIN_TEXT_BYTES_MAX {
        return Err(format!("it has {} bytes; the limit is {DOMAIN_TEXT_BYTES_MAX}", text.len()));
    }
    Ok(split_csv(text)?.iter().map(|field| field.trim().to_owned()).collect())
}

/// Splits `KEY=VALUE`. Keys may be written with dashes, like flags, or with underscores, like compose keys.
pub(crate) fn option(field: &str) -> Option<(String, &str)> {
    let (key, value) = field.split_once('=').filter(|(key, _)| !key.contains('/'))?;
    Some((key.trim().to_ascii_lowercase().replace('-', "_"), value.trim()))
}

/// Returns the start of a text, for an error message.
pub(super) fn shortened(text: &str) -> String {
    const SHOWN: usize = 200;
    text.char_indices().nth(SHOWN).map_or_else(|| text.to_owned(), |(at, _)| format!("{}…", &text[..at]))
}

/// Joins fields so that [`Rule::parse`] and [`super::domain::parse`] split them again.
pub fn join(fields: impl IntoIterator<Item = String>) -> String {
    let quoted = |field: String| match field.contains([',', '"']) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field,
    };
    fields.into_iter().map(quoted).collect::<Vec<_>>().join(",")
}

pub(super) fn parse_flag(key: &str, value: &str) -> Result<bool, String> {
    parse_go_bool(value).ok_or_else(|| format!("{key} is \"{value}\"; must be true or false"))
}

/// Compiles a regular expression for URLs or header names.
///
/// # Errors
/// Returns the problem.
pub fn pattern(text: &str) -> Result<Regex, String> {
    let built = RegexBuilder::new(text).unicode(false).size_limit(PATTERN_BYTES_MAX).build();
    built.map_err(|error| {
        let error = error.to_string();
        let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("\"{}\" is not a usable regular expression: {reason}", shortened(text))
    })
}

/// Parses a subnet or a single address.
///
/// # Errors
/// Returns the problem.
pub fn parse_clients(text: &str) -> Result<IpNet, String> {
    let net = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    net.map(|net| net.trunc()).map_err(|_| format!("\"{text}\" is not an address or a subnet such as 10.0.0.0/8"))
}

/// Parses `COUNT` (per second) or `COUNT/PERIOD`, e.g. `100/m` or `5/10s`.
fn parse_rate(text: &str) -> Result<(u32, Duration), String> {
    let (count, period) = text.split_once('/').unwrap_or((text, "s"));
    let period = parse_go_duration(period).or_else(|_| parse_go_duration(&format!("1{period}")));
    match (count.parse(), period) {
        (Ok(count @ 1..), Ok(period)) if !period.is_zero() => Ok((count, period)),
        _ => Err(format!("rate is \"{text}\"; use requests per second, or COUNT/PERIOD such as 100/1m")),
    }
}

fn parse_header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once(':').ok_or_else(|| format!("header \"{text}\" is not NAME:VALUE"))?;
    check_header(name.trim(), value.trim())
}

/// Returns a header if HTTP allows it (RFC 9110, section 5) and if it does not delimit messages.
///
/// # Errors
/// Returns the problem.
pub fn check_header(name: &str, value: &str) -> Result<(String, String), String> {
    let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    if name.is_empty() || !name.chars().all(is_token) {
        return Err(format!("\"{name}\" is not the name of a header"));
    }
    if ["content-length", "transfer-encoding"].iter().any(|framing| name.eq_ignore_ascii_case(framing)) {
        return Err(format!("the header {name} cannot be changed"));
    }
    if value.chars().any(|c| c.is_control() && c != '\t') {
        return Err(format!("the value of the header {name} contains a control character"));
    }
    Ok((name.into(), value.into()))
}

/// Returns the text if it is an HTTP or HTTPS URL.
///
/// # Errors
/// Returns the problem.
pub fn check_url(text: &str) -> Result<&str, String> {
    let is_good = url_host(text).is_some_and(|host| !host.is_empty()) && text.chars().all(|c| c.is_ascii_graphic());
    if is_good { Ok(text) } else { Err(format!("\"{text}\" is not a URL that starts with http:// or https://")) }
}

/// Returns the host of an HTTP or HTTPS URL, without the port.
#[must_use]
pub fn url_host(url: &str) -> Option<&str> {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    let authority = rest.split(['/', '?', '#']).next()?;
    Some(authority.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(authority, |(host, _)| host))
}
