//! Searches a registry for images. Docker Hub and some other registries still use version 1 of Docker's protocol for
//! this.

use reqwest::StatusCode;
use serde::Deserialize;

use crate::auth::RegistryAuth;
use crate::config::null_is_default;
use crate::error::ImageError;
use crate::limits::JSON_MAX;
use crate::reference::is_registry;
use crate::registry::endpoint::{Endpoint, retry_after};
use crate::registry::error::{RegistryError, words};
use crate::registry::retry::{Patience, retry};
use crate::registry::token::{Passes, Scope};
use crate::store::ImageStore;

/// Server that answers searches on Docker Hub.
const HUB: &str = "index.docker.io";

/// An image in the search results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct HubImage {
    pub name: String,
    #[serde(deserialize_with = "null_is_default")]
    pub description: String,
    #[serde(rename = "star_count")]
    pub stars: u64,
    pub is_official: bool,
    pub is_automated: bool,
}

#[derive(Deserialize)]
struct Found {
    #[serde(default, deserialize_with = "null_is_default")]
    results: Vec<HubImage>,
}

/// Splits a search term of the form `[HOST[:PORT]/]WORDS`.
fn split(term: &str) -> (&str, &str) {
    match term.split_once('/') {
        Some((host, words)) if (host.contains(['.', ':']) || host == "localhost") && is_registry(host) => {
            (if host == "docker.io" { HUB } else { host }, words)
        }
        _ => (HUB, term),
    }
}

impl ImageStore {
    /// Searches for images whose name or description contains the given words, and returns up to `limit` results. The
    /// search uses Docker Hub, or the registry before the first slash of the term.
    ///
    /// # Errors
    ///
    /// If the registry is unreachable or does not support searches.
    pub async fn search_registry(
        &self,
        term: &str,
        limit: u32,
        auth: Option<&RegistryAuth>,
    ) -> Result<Vec<HubImage>, ImageError> {
        let (registry, term) = split(term);
        let policy = &self.inner.policy;
        let endpoint = retry(Patience::short(), |_| {}, || Endpoint::connect(policy, registry)).await?;
        Ok(retry(Patience::short(), |_| {}, || ask(&endpoint, term, limit, auth)).await?)
    }
}

async fn ask(
    endpoint: &Endpoint,
    term: &str,
    limit: u32,
    auth: Option<&RegistryAuth>,
) -> Result<Vec<HubImage>, RegistryError> {
    let protocol =
        |answer: &str| RegistryError::Protocol { registry: endpoint.registry.clone(), answer: answer.into() };
    let query = [("q", term.to_owned()), ("n", limit.to_string())];
    let url = reqwest::Url::parse_with_params(&format!("{}/v1/search", endpoint.base), query);
    let mut request = endpoint.http.get(url.map_err(|_| protocol("its address is not valid"))?);
    if let Some(auth) = auth {
        request = Passes::new(endpoint, Some(auth), Scope::Login).current(endpoint).await?.show(request);
    }
    let answer = request.send().await.map_err(|error| endpoint.failed(&error))?;
    let (status, retry_after_s) = (answer.status(), retry_after(answer.headers()));
    let body = endpoint.body(answer, JSON_MAX).await?;
    match status {
        StatusCode::NOT_FOUND => Err(protocol("it does not support searches; its website may have a search")),
        status if status.is_success() => {
            let found: Found =
                serde_json::from_slice(&body).map_err(|_| protocol("its answer is not a list of images"))?;
            Ok(found.results)
        }
        status => Err(RegistryError::Answer {
            reference: term.to_owned(),
            registry: endpoint.registry.clone(),
            status: status.as_u16(),
            answer: words(&body),
            retry_after_s,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_part_before_the_first_slash_is_a_registry_if_it_looks_like_a_host() {
        for (term, expected) in [
            ("nginx", (HUB, "nginx")),
            ("library/nginx", (HUB, "library/nginx")),
            ("docker.io/nginx", (HUB, "nginx")),
            ("localhost:5000/web", ("localhost:5000", "web")),
            ("hub.example/a/b", ("hub.example", "a/b")),
        ] {
            assert_eq!(split(term), expected);
        }
    }
}
