//! Downloads files from web servers, for `import` and for builds.

use std::io;
use std::time::SystemTime;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use reqwest::Url;
use reqwest::header::LAST_MODIFIED;
use tokio_util::io::StreamReader;

use crate::digest::ImageId;
use crate::error::ImageError;
use crate::registry::endpoint::clients;
use crate::registry::error::RegistryError;
use crate::registry::trust::Trust;
use crate::store::ImageStore;
use crate::store::make::NewImage;

/// Parses a URL. Without a scheme, plain HTTP is used, as in Docker.
fn parse(text: &str) -> Result<Url, ImageError> {
    let whole = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let refused = |reason: String| ImageError::Download { url: text.to_owned(), reason };
    let url: Url = whole.parse().map_err(|error| refused(format!("{error}")))?;
    match url.scheme() {
        "http" | "https" if url.has_host() => Ok(url),
        scheme => Err(refused(format!("{scheme} is not supported; use http or https"))),
    }
}

/// A file that is being downloaded.
pub struct Download {
    pub content: StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>,
    /// Size in bytes, if the server states it.
    pub size: Option<u64>,
    /// Value of the header `Last-Modified`.
    pub modified: Option<SystemTime>,
}

impl ImageStore {
    /// Like [`ImageStore::import`], for an archive from a web server.
    ///
    /// # Errors
    ///
    /// Like [`ImageStore::import`], and if the download fails.
    ///
    /// # Cancel safety
    ///
    /// Like [`ImageStore::import`].
    pub async fn import_from(&self, url: &str, platform: &str, new: NewImage) -> Result<ImageId, ImageError> {
        self.import(self.download(url).await?.content, platform, new).await
    }

    /// Starts a download. The certificates and exceptions for registries also apply to this server.
    ///
    /// # Errors
    ///
    /// If the URL is not valid, or the server is unreachable or refuses the request.
    pub async fn download(&self, url: &str) -> Result<Download, ImageError> {
        let target = parse(url)?;
        let refused = |reason: String| ImageError::Download { url: without_password(url), reason };
        let port = target.port().map(|port| format!(":{port}")).unwrap_or_default();
        let server = format!("{}{port}", target.host_str().unwrap_or_default());
        let policy = &self.inner.policy;
        let [http, _] =
            clients(&server, Trust::read(&policy.certificates, &server)?, policy.is_insecure(&server).await)?;
        let answer = http.get(target).send().await;
        let answer = answer.map_err(|error| RegistryError::from_http(&server, &error))?;
        if !answer.status().is_success() {
            return Err(refused(format!("{server} answered {}", answer.status())));
        }
        let modified =
            answer.headers().get(LAST_MODIFIED).and_then(|text| httpdate::parse_http_date(text.to_str().ok()?).ok());
        let size = answer.content_length();
        Ok(Download {
            content: StreamReader::new(answer.bytes_stream().map_err(io::Error::other).boxed()),
            size,
            modified,
        })
    }
}

/// Returns a URL without user name and password, for messages.
#[must_use]
pub fn without_password(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let login = rest.split('/').next().and_then(|server| server.rfind('@'));
    format!("{scheme}://{}", &rest[login.map_or(0, |at| at + 1)..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_http_and_https_urls_are_downloaded() {
        assert_eq!(parse("example.com/a.tar").expect("a URL").as_str(), "http://example.com/a.tar");
        assert_eq!(parse("https://example.com:1/a").expect("a URL").port(), Some(1));
        for wrong in ["file:///etc/passwd", "ftp://example.com/a", "http://"] {
            parse(wrong).expect_err(wrong);
        }
    }
}
