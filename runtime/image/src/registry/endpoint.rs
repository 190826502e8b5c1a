//! Connects to a registry over HTTPS or HTTP.

use std::time::Duration;

use reqwest::header::{HeaderMap, RETRY_AFTER, WWW_AUTHENTICATE};
use reqwest::{StatusCode, Url};
use rswarm_types::sort::SortExt;

use crate::limits::{CONNECT_TIMEOUT_MS, READ_TIMEOUT_MS};
use crate::registry::error::RegistryError;
use crate::registry::hosts::{self, HostSettings};
use crate::registry::policy::{RegistryPolicy, is_loopback};
use crate::registry::proxy::PROXIES;
use crate::registry::token::Challenge;
use crate::registry::trust::Trust;

const USER_AGENT: &str = concat!("rswarm/", env!("CARGO_PKG_VERSION"));

/// The HTTP connection to a registry.
pub(crate) struct Endpoint {
    pub registry: String,
    /// URL of the server, e.g. `http://10.0.0.1:5000`.
    pub base: String,
    /// URL of the registry API, e.g. `http://10.0.0.1:5000/v2`.
    pub api: String,
    pub http: reqwest::Client,
    /// Has no limit for the time until the answer, which includes sending the whole body.
    pub uploads: reqwest::Client,
    /// Response to the first request: whether the server supports the protocol, and how it wants clients to
    /// authenticate.
    pub greeting: (StatusCode, Option<Challenge>),
}

impl Endpoint {
    /// Connects to a registry over HTTPS, or over HTTP if the policy allows it.
    pub(crate) async fn connect(policy: &RegistryPolicy, registry: &str) -> Result<Self, RegistryError> {
        let host = if registry == "docker.io" { "registry-1.docker.io" } else { registry };
        let own: Vec<HostSettings> = hosts::read(&policy.certificates, registry)?;
        let own: Vec<HostSettings> = own.into_iter().filter(|settings| settings.is_of(host)).collect();
        let is_insecure = policy.is_insecure(registry).await || own.iter().any(|settings| settings.is_insecure);
        let trust = Trust::read(&policy.certificates, registry)?.with_hosts(&own)?;
        let http = clients(registry, trust, is_insecure)?;
        let at = async |scheme| {
            let base = format!("{scheme}://{host}");
            Self::greeted(registry, http.clone(), format!("{base}/v2"), base).await
        };
        match at("https").await {
            Err(secure) if is_insecure => match at("http").await {
                // Servers that expect HTTPS answer a plain HTTP request with this status. The HTTPS error is then the
                // real problem.
                Ok(plain) if plain.greeting.0 == StatusCode::BAD_REQUEST => Err(secure),
                Ok(plain) => Ok(plain),
                Err(plain) if matches!(secure, RegistryError::PlainHttp { .. }) => Err(plain),
                Err(_) => Err(secure),
            },
            other => other,
        }
    }

    /// Connects to a mirror of a registry.
    pub(crate) async fn mirror(settings: &HostSettings) -> Result<Self, RegistryError> {
        let name = settings.name();
        let trust = Trust::default().with_hosts(std::slice::from_ref(settings))?;
        let http = clients(&name, trust, settings.is_insecure || is_loopback(&name))?;
        let base = settings.url.origin().ascii_serialization();
        Self::greeted(&name, http, settings.api(), base).await
    }

    async fn greeted(
        registry: &str,
        [http, uploads]: [reqwest::Client; 2],
        api: String,
        base: String,
    ) -> Result<Self, RegistryError> {
        let greeting = greet(&http, &api).await.map_err(|error| RegistryError::from_http(registry, &error))?;
        Ok(Self { registry: registry.to_owned(), base, api, http, uploads, greeting })
    }

    /// Returns whether a URL from the registry may be used. A registry with HTTPS may not redirect to plain HTTP.
    pub(crate) fn may_lead_to(&self, url: &Url) -> bool {
        url.scheme() == "https" || (url.scheme() == "http" && self.base.starts_with("http://"))
    }

    pub(crate) fn failed(&self, error: &reqwest::Error) -> RegistryError {
        RegistryError::from_http(&self.registry, error)
    }

    /// Reads the body of a response, up to `max` bytes.
    pub(crate) async fn body(&self, mut answer: reqwest::Response, max: u64) -> Result<Vec<u8>, RegistryError> {
        let mut body = Vec::new();
        while let Some(chunk) = answer.chunk().await.map_err(|error| self.failed(&error))? {
            if body.len() as u64 + chunk.len() as u64 > max {
                return Err(RegistryError::TooLong { registry: self.registry.clone(), max });
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

/// Creates [`Endpoint::http`] and [`Endpoint::uploads`]. The server does not have to be a registry.
pub(crate) fn clients(registry: &str, trust: Trust, is_insecure: bool) -> Result<[reqwest::Client; 2], RegistryError> {
    let tls = trust
        .into_client(is_insecure)
        .map_err(|error| RegistryError::Certificate { registry: registry.to_owned(), reason: error.to_string() })?;
    let builder = || {
        reqwest::Client::builder()
            .user_agent(USER_AGENT)
            .connect_timeout(Duration::from_millis(CONNECT_TIMEOUT_MS))
            .proxy(reqwest::Proxy::custom(|url| PROXIES.of(url).cloned()))
            .tls_backend_preconfigured(tls.clone())
    };
    let failed = |error| RegistryError::from_http(registry, &error);
    let http = builder().read_timeout(Duration::from_millis(READ_TIMEOUT_MS)).build().map_err(failed)?;
    Ok([http, builder().build().map_err(failed)?])
}

async fn greet(http: &reqwest::Client, api: &str) -> Result<(StatusCode, Option<Challenge>), reqwest::Error> {
    let answer = http.get(format!("{api}/")).send().await?;
    Ok((answer.status(), challenge(answer.headers())))
}

/// Returns the authentication method that a response requests. If it offers several, a token is preferred to a
/// password.
pub(crate) fn challenge(headers: &HeaderMap) -> Option<Challenge> {
    let all = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let mut known: Vec<_> = all.flat_map(Challenge::read_all).collect();
    known.order_by_key(|challenge| matches!(challenge, Challenge::Basic));
    known.into_iter().next()
}

/// Returns the pause in seconds that a response requests with `Retry-After`, which contains a number of seconds or a
/// date.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<u64> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = value.parse() {
        return Some(seconds);
    }
    let until = httpdate::parse_http_date(value).ok()?;
    // Compare the date with the registry's own clock if possible, because this host's clock may differ.
    let now = headers.get("date").and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    let wait = until.duration_since(now.unwrap_or_else(std::time::SystemTime::now)).unwrap_or_default();
    Some(wait.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_parsed_as_seconds_or_a_date() {
        let wait = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("date", "Sun, 06 Nov 1994 08:49:37 GMT".parse().expect("a value"));
            headers.insert(RETRY_AFTER, value.parse().expect("a value"));
            retry_after(&headers)
        };
        assert_eq!(wait("8"), Some(8));
        assert_eq!(wait("Sun, 06 Nov 1994 08:50:07 GMT"), Some(30));
        assert_eq!(wait("Sun, 06 Nov 1994 08:00:00 GMT"), Some(0));
        assert_eq!(wait("soon"), None);
    }
}
