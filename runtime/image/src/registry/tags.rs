//! Lists the tags of a repository in a registry.

use reqwest::header::LINK;
use reqwest::{Method, Response, Url};
use serde::Deserialize;

use crate::auth::RegistryAuth;
use crate::config::null_is_default;
use crate::error::ImageError;
use crate::limits::{JSON_MAX, TAGS_MAX};
use crate::reference::Reference;
use crate::registry::error::RegistryError;
use crate::registry::source::Source;
use crate::registry::{Purpose, Session};
use crate::store::ImageStore;

#[derive(Deserialize)]
struct Page {
    #[serde(default, deserialize_with = "null_is_default")]
    tags: Vec<String>,
}

impl ImageStore {
    /// Returns the image names for all tags of a repository, in the registry's order.
    ///
    /// # Errors
    ///
    /// If the name is not valid, or if the registry is unreachable or refuses the request.
    pub async fn tags(&self, repository: &str, auth: Option<&RegistryAuth>) -> Result<Vec<String>, ImageError> {
        let reference = Reference::parse(repository)?;
        let tags = Source::new(&self.inner, &reference, auth, Purpose::Pull, None).tags().await?;
        Ok(tags.iter().map(|tag| format!("{}:{tag}", reference.name())).collect())
    }
}

impl Session {
    /// Returns the tags of the repository, which the registry sends in pages.
    pub(crate) async fn tags(&self) -> Result<Vec<String>, RegistryError> {
        let (mut url, mut tags) = (format!("{}/tags/list{}", self.repository, self.query), Vec::new());
        loop {
            let (page, next) = self.retry(&|_| {}, || self.page(&url)).await?;
            let is_empty = page.is_empty();
            tags.extend(page);
            match next {
                Some(next) if !is_empty && tags.len() < TAGS_MAX => url = next,
                _ => return Ok(tags),
            }
        }
    }

    async fn page(&self, url: &str) -> Result<(Vec<String>, Option<String>), RegistryError> {
        let answer = self.send(Method::GET, url, |request| request).await?;
        if !answer.status().is_success() {
            return Err(self.refusal(answer).await);
        }
        let next = next_page(&answer);
        let body = self.endpoint.body(answer, JSON_MAX).await?;
        let page: Page =
            serde_json::from_slice(&body).map_err(|_| self.protocol("its answer is not a list of tags".to_owned()))?;
        Ok((page.tags, next))
    }
}

/// Returns the URL of the next page from a header such as `</v2/app/tags/list?last=b&n=2>; rel="next"`, if it belongs
/// to the same registry.
fn next_page(answer: &Response) -> Option<String> {
    let link = answer.headers().get(LINK)?.to_str().ok()?;
    let (target, rest) = link.trim().strip_prefix('<')?.split_once('>')?;
    let next: Url = answer.url().join(target).ok()?;
    let is_next = rest.replace('"', "").split(';').any(|part| part.trim().eq_ignore_ascii_case("rel=next"));
    (is_next && next.origin() == answer.url().origin()).then(|| next.into())
}
