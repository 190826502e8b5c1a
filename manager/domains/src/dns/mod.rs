//! Sets the TXT records of DNS challenges, on a name server or through an HTTP service.

mod alias;
mod update;

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::{Method, StatusCode, Url};
use rswarm_types::edge::domain::check_name;
use rswarm_types::parse::parse_go_duration;
use serde_json::json;

use crate::acme::connection::Http;
use crate::certificates::{AcmeError, ErrorKind};
use alias::Lookup;
use update::Server;

/// Default time for a new record to reach all name servers of its zone.
const WAIT: Duration = Duration::from_secs(60);
const WAIT_MAX: Duration = Duration::from_secs(3_600);
const KEYS: [&str; 7] = ["algorithm", "hook", "key", "key-name", "server", "wait", "zone"];

/// Content of the secret that `--acme-dns` names.
pub struct Provider {
    kind: Kind,
    pub wait: Duration,
}

enum Kind {
    Update(Server),
    /// Service with the interface of lego's provider `httpreq`.
    Hook(Url),
}

impl Provider {
    /// Parses lines of the form `KEY=VALUE`. Errors never contain a value.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let text = String::from_utf8_lossy(text);
        let mut pairs = Vec::new();
        for (number, line) in
            (1..).zip(text.lines().map(str::trim)).filter(|(_, l)| !l.is_empty() && !l.starts_with('#'))
        {
            let pair = line.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
            let wrong = || format!("line {number} is not KEY=VALUE with one of the keys {}", KEYS.join(", "));
            pairs.push(pair.filter(|(key, _)| KEYS.contains(key)).ok_or_else(wrong)?);
        }
        let get = |key: &str| pairs.iter().find(|(other, _)| *other == key).map(|(_, value)| *value);
        let need = |key: &str| get(key).ok_or(format!("{key} is missing; set hook, or server, zone, key-name and key"));
        let wait = get("wait").map_or(Some(WAIT), |text| parse_go_duration(text).ok()).filter(|wait| *wait <= WAIT_MAX);
        let wait = wait.ok_or("wait must be a duration of at most 1h")?;
        if let Some(hook) = get("hook") {
            if let Some((key, _)) = pairs.iter().find(|(key, _)| !["hook", "wait"].contains(key)) {
                return Err(format!("{key} cannot be combined with hook"));
            }
            let url = Url::parse(hook).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
            return Ok(Self { kind: Kind::Hook(url.ok_or("hook must be a URL with http:// or https://")?), wait });
        }
        let key_name = dns_name(need("key-name")?).map_err(|_| "key-name must be a domain name")?;
        let zones: Result<_, _> = need("zone")?.split(',').map(|zone| dns_name(zone.trim())).collect();
        let server = Server {
            address: need("server")?.into(),
            zones: zones.map_err(|_| "zone must contain domain names, separated by commas")?,
            key_name,
            key: STANDARD.decode(need("key")?).map_err(|_| "key must be in base64")?,
            algorithm: update::algorithm(get("algorithm").unwrap_or("hmac-sha256"))?,
        };
        Ok(Self { kind: Kind::Update(server), wait })
    }

    /// Adds or removes one value of a TXT record, at the end of the name's CNAME records. Doing so twice has no further
    /// effect.
    pub async fn set(
        &self,
        name: &str,
        value: &str,
        is_set: bool,
        http: &dyn Http,
        resolvers: &[SocketAddr],
    ) -> Result<(), AcmeError> {
        let primary = if let Kind::Update(server) = &self.kind { Some(server) } else { None };
        let target = Lookup { primary, resolvers }.follow(name).await?;
        let result = match &self.kind {
            Kind::Update(server) => server.set(&target, value, is_set).await,
            Kind::Hook(url) => call_hook(http, url.clone(), &target, value, is_set).await,
        };
        result.map_err(|error| match target == name {
            true => error,
            false => AcmeError { reason: format!("{name} is an alias of {target}: {}", error.reason), ..error },
        })
    }
}

/// Returns the resolvers of this host.
pub async fn host_resolvers() -> Vec<SocketAddr> {
    alias::resolvers(&String::from_utf8_lossy(&tokio::fs::read("/etc/resolv.conf").await.unwrap_or_default()))
}

async fn call_hook(http: &dyn Http, mut url: Url, name: &str, value: &str, is_set: bool) -> Result<(), AcmeError> {
    url.set_path(&format!("{}/{}", url.path().trim_end_matches('/'), if is_set { "present" } else { "cleanup" }));
    let body = json!({"fqdn": format!("{name}."), "value": value}).to_string();
    // The client sends a user name and a password in the URL as basic authentication.
    let answer = http.send(Method::POST, url.as_str(), Some(("application/json", body))).await?;
    if answer.status.is_success() {
        return Ok(());
    }
    let may_pass = answer.status.is_server_error() || answer.status == StatusCode::TOO_MANY_REQUESTS;
    let kind = if may_pass { ErrorKind::Transient } else { ErrorKind::Refused };
    let reason = format!("the DNS hook answers {}", answer.summary());
    Err(AcmeError { retry_after: answer.retry_after(), ..AcmeError::new(kind, reason) })
}

/// Checks the name of a key or zone, and returns it in lower case. Unlike a host's name, it may contain underscores.
fn dns_name(text: &str) -> Result<String, String> {
    let name = text.trim_end_matches('.').to_ascii_lowercase();
    check_name(&name.replace('_', "x")).map(|_| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_key_but_never_a_value() {
        let good = "server=ns.a.org\nzone=a.org, _acme-challenge.b.org.\n# comment\nkey-name=acme_1\nkey=c2VjcmV0\n";
        assert_eq!(Provider::parse(good.as_bytes()).map(|provider| provider.wait), Ok(WAIT));
        for (text, problem) in [
            ("hunter2", "line 1 is not KEY=VALUE"),
            ("hook=hunter2", "hook must be a URL"),
            ("hook=https://a.org\nkey=hunter2", "key cannot be combined"),
            ("hook=https://a.org\nwait=2h", "at most 1h"),
            (&good.replace("c2VjcmV0", "hunter2"), "base64"),
            (&good.replace("server", "#"), "server is missing"),
            (&format!("{good}algorithm=hunter2"), "algorithm must be"),
        ] {
            let error = Provider::parse(text.as_bytes()).err().expect(text);
            assert!(error.contains(problem) && !error.contains("hunter2"), "{error}");
        }
    }
}
