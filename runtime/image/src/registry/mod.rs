//! Client for one repository of a registry: downloads and uploads manifests and blobs, using the protocol of the OCI
//! distribution specification.

pub(crate) mod arriving;
pub(crate) mod documents;
pub(crate) mod endpoint;
pub(crate) mod error;
pub(crate) mod hosts;
pub(crate) mod hub;
pub(crate) mod identity;
pub(crate) mod policy;
pub(crate) mod proxy;
pub(crate) mod pull;
pub(crate) mod push;
pub(crate) mod retry;
pub(crate) mod search;
pub(crate) mod source;
pub(crate) mod tags;
pub(crate) mod token;
pub(crate) mod trust;

use std::path::Path;
use std::time::Duration;

use futures::TryStreamExt as _;
use reqwest::header::{
    ACCEPT, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderValue, LOCATION, RANGE, WWW_AUTHENTICATE,
};
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};

use crate::auth::RegistryAuth;
use crate::digest::Digest;
use crate::error::ImageError;
use crate::limits::{ANSWER_MAX, JSON_MAX, PROGRESS_STEP, READ_TIMEOUT_MS, UPLOAD_ANSWER_TIMEOUT_MS};
use crate::manifest::{ACCEPTED, Descriptor};
use crate::reference::Reference;
use crate::registry::arriving::Arriving;
use crate::registry::endpoint::{Endpoint, retry_after};
use crate::registry::error::{Asking, RegistryError};
use crate::registry::hosts::HostSettings;
use crate::registry::policy::RegistryPolicy;
use crate::registry::retry::{Patience, news, retry};
use crate::registry::token::{Pass, Passes, Scope};

/// Maximum number of new tokens for one request. A token can expire while other requests are waiting for it.
const RENEWALS_MAX: u32 = 2;
/// Size of the pieces of an upload, in bytes. An upload has stalled if none is sent within [`READ_TIMEOUT_MS`].
const UPLOAD_PIECE: usize = 128 << 10;

/// Reason for accessing a repository, which decides the required permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Only resolve a name to a digest.
    Resolve,
    Pull,
    /// Read a newer version of an image, which nobody should wait for.
    Refresh,
    Push,
}

/// A connection to a repository with permission to read or write it.
pub(crate) struct Session {
    pub(crate) endpoint: Endpoint,
    passes: Passes,
    /// Tokens for a registry to which this one redirects. They never come from a password.
    guest: Passes,
    /// URL of the repository, e.g. `https://host/v2/library/nginx`.
    pub(crate) repository: String,
    /// Query for mirrors that names the original registry: `?ns=docker.io`.
    pub(crate) query: String,
    asking: Asking,
    patience: Patience,
}

/// A downloaded manifest.
pub(crate) struct Fetched {
    pub bytes: Vec<u8>,
    pub digest: Digest,
}

/// Progress of a request.
pub(crate) enum News {
    /// Number of bytes of a blob that were transferred.
    Moved(u64),
    /// The request is repeated because of this error.
    Retrying(String),
}

pub(crate) type Report<'a> = &'a (dyn Fn(News) + Sync);

impl Session {
    /// Connects to the registry.
    pub(crate) async fn open(
        policy: &RegistryPolicy,
        reference: &Reference,
        auth: Option<&RegistryAuth>,
        purpose: Purpose,
        report: Report<'_>,
    ) -> Result<Self, RegistryError> {
        let patience = Patience::of(purpose);
        let told = |why| report(News::Retrying(why));
        let endpoint = retry(patience.clone(), told, || Endpoint::connect(policy, reference.registry())).await?;
        Ok(Self::at(endpoint, reference, auth, Scope::Known(scope(reference, purpose)), patience))
    }

    /// Connects to a mirror, without sending credentials.
    pub(crate) async fn open_mirror(settings: &HostSettings, reference: &Reference) -> Result<Self, RegistryError> {
        Ok(Self::at_mirror(Endpoint::mirror(settings).await?, reference, Purpose::Pull, Patience::short()))
    }

    /// Like [`Self::open`], for a server that replaces the registry.
    pub(crate) async fn open_instead(
        settings: &HostSettings,
        reference: &Reference,
        purpose: Purpose,
        report: Report<'_>,
    ) -> Result<Self, RegistryError> {
        let patience = Patience::of(purpose);
        let told = |why| report(News::Retrying(why));
        let endpoint = retry(patience.clone(), told, || Endpoint::mirror(settings)).await?;
        Ok(Self::at_mirror(endpoint, reference, purpose, patience))
    }

    fn at_mirror(endpoint: Endpoint, reference: &Reference, purpose: Purpose, patience: Patience) -> Self {
        let session = Self::at(endpoint, reference, None, Scope::Named(scope(reference, purpose)), patience);
        Self { query: format!("?ns={}", reference.registry()), ..session }
    }

    fn at(
        endpoint: Endpoint,
        reference: &Reference,
        auth: Option<&RegistryAuth>,
        scope: Scope,
        patience: Patience,
    ) -> Self {
        Self {
            guest: Passes::new(&endpoint, None, Scope::Named(self::scope(reference, Purpose::Pull))),
            passes: Passes::new(&endpoint, auth, scope),
            repository: format!("{}/{}", endpoint.api, reference.repository()),
            query: String::new(),
            asking: Asking {
                reference: reference.familiar(),
                registry: endpoint.registry.clone(),
                with_credentials: auth.is_some(),
            },
            endpoint,
            patience,
        }
    }

    pub(crate) async fn retry<T, F: Future<Output = Result<T, RegistryError>>>(
        &self,
        report: Report<'_>,
        attempt: impl FnMut() -> F,
    ) -> Result<T, RegistryError> {
        retry(self.patience.clone(), |why| report(News::Retrying(why)), attempt).await
    }

    /// Sends a request, and gets a new token if the old one has expired.
    pub(crate) async fn send(
        &self,
        method: Method,
        url: &str,
        dress: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, RegistryError> {
        self.send_with(&self.endpoint.http, method, url, dress).await
    }

    async fn send_with(
        &self,
        http: &reqwest::Client,
        method: Method,
        url: &str,
        dress: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, RegistryError> {
        let mut renewals = 0;
        loop {
            let pass = match self.passes.current(&self.endpoint).await {
                Err(RegistryError::LoginRefused { .. }) if !self.asking.with_credentials => {
                    return Err(self.asking.refused(401, b"", None));
                }
                other => other?,
            };
            // The registry can redirect uploads to other servers, which must not see our credentials.
            let shown = if is_same_origin(url, &self.endpoint.base) { &pass } else { &Pass::Nothing };
            let request = shown.show(dress(http.request(method.clone(), url)));
            let answer = request.send().await.map_err(|error| self.endpoint.failed(&error))?;
            // Accept authentication challenges only from the registry itself, because the answer contains the password.
            let is_own = is_same_origin(answer.url().as_str(), &self.endpoint.base);
            let is_redirected = !is_own && is_same_origin(url, &self.endpoint.base);
            if is_redirected && matches!(method, Method::GET | Method::HEAD) {
                return self.send_as_guest(method, answer, dress).await;
            }
            let is_refused = answer.status() == StatusCode::UNAUTHORIZED && is_own && renewals < RENEWALS_MAX;
            if !is_refused || !self.passes.renew(&pass, &answer).await {
                return Ok(answer);
            }
            renewals += 1;
        }
    }

    /// Repeats a request that a redirect has led to another registry, which wants a token even for public images.
    async fn send_as_guest(
        &self,
        method: Method,
        mut answer: Response,
        dress: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, RegistryError> {
        let (url, mut pass) = (answer.url().clone(), Pass::Nothing);
        for _ in 0..RENEWALS_MAX {
            let asks = answer.status() == StatusCode::UNAUTHORIZED && answer.url().origin() == url.origin();
            if !asks || !self.endpoint.may_lead_to(&url) || !self.guest.renew(&pass, &answer).await {
                break;
            }
            pass = match self.guest.current(&self.endpoint).await {
                Err(RegistryError::LoginRefused { .. }) => break,
                other => other?,
            };
            let request = pass.show(dress(self.endpoint.http.request(method.clone(), url.clone())));
            answer = request.send().await.map_err(|error| self.endpoint.failed(&error))?;
        }
        Ok(answer)
    }

    /// Converts an unexpected response to an error.
    pub(crate) async fn refusal(&self, answer: Response) -> RegistryError {
        let (status, wait) = (answer.status(), retry_after(answer.headers()));
        let mut challenges = answer.headers().get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        if status == StatusCode::UNAUTHORIZED && challenges.any(|text| text.contains("insufficient_scope")) {
            return self.asking.out_of_scope();
        }
        let body = self.endpoint.body(answer, ANSWER_MAX).await.unwrap_or_default();
        self.asking.refused(status.as_u16(), &body, wait)
    }

    pub(crate) fn protocol(&self, answer: String) -> RegistryError {
        RegistryError::Protocol { registry: self.endpoint.registry.clone(), answer }
    }

    /// Downloads the manifest or index of a tag or digest, and verifies its digest.
    pub(crate) async fn manifest(&self, selector: &str, report: Report<'_>) -> Result<Fetched, RegistryError> {
        self.retry(report, || self.manifest_once(selector)).await
    }

    /// Returns the digest of a tag, or confirms a digest, with a request that does not count as a pull.
    pub(crate) async fn digest(&self, selector: &str) -> Result<Digest, RegistryError> {
        self.retry(&|_| {}, || self.digest_once(selector)).await
    }

    async fn digest_once(&self, selector: &str) -> Result<Digest, RegistryError> {
        let url = format!("{}/manifests/{selector}{}", self.repository, self.query);
        let answer = self.send(Method::HEAD, &url, |request| request.header(ACCEPT, ACCEPTED)).await?;
        match (answer.status(), selector.parse().ok().or_else(|| claimed_digest(&answer))) {
            (StatusCode::TOO_MANY_REQUESTS, _) => Err(self.refusal(answer).await),
            (status, Some(digest)) if status.is_success() => Ok(digest),
            // Some registries lack HEAD or its header, and only the answer to GET explains an error.
            _ => Ok(self.manifest_once(selector).await?.digest),
        }
    }

    async fn manifest_once(&self, selector: &str) -> Result<Fetched, RegistryError> {
        let url = format!("{}/manifests/{selector}{}", self.repository, self.query);
        let answer = self.send(Method::GET, &url, |request| request.header(ACCEPT, ACCEPTED)).await?;
        if !answer.status().is_success() {
            return Err(self.refusal(answer).await);
        }
        let claimed = claimed_digest(&answer);
        let bytes = self.endpoint.body(answer, JSON_MAX).await?;
        let digest = Digest::of(&bytes);
        match selector.parse().ok().or(claimed) {
            Some(expected) if expected != digest => {
                Err(RegistryError::Digest { registry: self.endpoint.registry.clone(), expected, actual: digest })
            }
            _ => Ok(Fetched { bytes, digest }),
        }
    }

    /// Downloads a blob to `partial`, and continues an earlier download. On return, the file is complete and verified,
    /// but not yet synced to disk.
    ///
    /// # Cancel safety
    ///
    /// The written data stays, and the next call continues from there.
    pub(crate) async fn download(
        &self,
        blob: &Descriptor,
        partial: &Path,
        report: Report<'_>,
    ) -> Result<(), ImageError> {
        let mut patience = self.patience.clone().for_blob();
        let mut is_whole_tried = false;
        loop {
            let before = tokio::fs::metadata(partial).await.map_or(0, |metadata| metadata.len());
            let error = match self.download_once(blob, partial, report).await {
                Ok(()) => return Ok(()),
                Err(ImageError::Registry(error)) => error,
                Err(error) => return Err(error),
            };
            if matches!(error, RegistryError::Digest { .. } | RegistryError::TooLong { .. }) {
                // The content is wrong, so discard all of it.
                tokio::fs::remove_file(partial).await.map_err(ImageError::io("remove", partial))?;
                // If the download was resumed, the error may be in the older part, so try once more from the beginning.
                if before > 0 && !is_whole_tried {
                    is_whole_tried = true;
                    report(News::Retrying(error.to_string()));
                    continue;
                }
                return Err(error.into());
            }
            if tokio::fs::metadata(partial).await.is_ok_and(|metadata| metadata.len() > before) {
                patience.renew();
            }
            let Some(pause) = patience.pause(&error) else { return Err(error.into()) };
            report(News::Retrying(news(&error, pause)));
            tokio::time::sleep(pause).await;
        }
    }

    async fn download_once(&self, blob: &Descriptor, partial: &Path, report: Report<'_>) -> Result<(), ImageError> {
        let (digest, size) = (blob.digest, blob.size);
        let mut arriving = Arriving::open(partial, size).await?;
        let done = arriving.done;
        if done < size {
            let url = format!("{}/blobs/{digest}{}", self.repository, self.query);
            let from = |request: RequestBuilder| match done {
                0 => request,
                _ => request.header(RANGE, format!("bytes={done}-")),
            };
            let mut answer = self.send(Method::GET, &url, from).await?;
            if answer.status() == StatusCode::NOT_FOUND {
                let is_safe = |url: &&String| Url::parse(url).is_ok_and(|url| self.endpoint.may_lead_to(&url));
                for url in blob.urls.iter().filter(is_safe) {
                    let other = self.send(Method::GET, url, from).await?;
                    if other.status().is_success() {
                        answer = other;
                        break;
                    }
                }
            }
            match answer.status() {
                StatusCode::PARTIAL_CONTENT if begins_at(&answer, done) => {}
                StatusCode::PARTIAL_CONTENT => {
                    return Err(self.protocol("it sent a different part of the blob than requested".to_owned()).into());
                }
                // The server does not support ranges, so start from the beginning.
                status if status.is_success() => arriving.begin_again(),
                StatusCode::RANGE_NOT_SATISFIABLE => {
                    let registry = self.endpoint.registry.clone();
                    return Err(RegistryError::TooLong { registry, max: done }.into());
                }
                StatusCode::NOT_FOUND => {
                    let (reference, registry) = (self.asking.reference.clone(), self.asking.registry.clone());
                    return Err(RegistryError::MissingBlob { reference, registry, blob: digest }.into());
                }
                _ => return Err(self.refusal(answer).await.into()),
            }
            arriving.prepare().await?;
            let received = self.receive(answer, &mut arriving, size, report).await;
            arriving.flush().await?;
            received?;
        }
        let registry = self.endpoint.registry.clone();
        if arriving.done < size {
            let reason = format!("it stopped sending blob {} after {} of {size} bytes", digest.short(), arriving.done);
            return Err(RegistryError::Unreachable { registry, reason }.into());
        }
        let actual = arriving.digest();
        if actual == digest { Ok(()) } else { Err(RegistryError::Digest { registry, expected: digest, actual }.into()) }
    }

    async fn receive(
        &self,
        mut answer: Response,
        arriving: &mut Arriving,
        size: u64,
        report: Report<'_>,
    ) -> Result<(), ImageError> {
        let mut reported = arriving.done;
        while let Some(chunk) = answer.chunk().await.map_err(|error| self.endpoint.failed(&error))? {
            if arriving.done + chunk.len() as u64 > size {
                return Err(RegistryError::TooLong { registry: self.endpoint.registry.clone(), max: size }.into());
            }
            arriving.write(&chunk).await?;
            if arriving.done - reported >= PROGRESS_STEP || arriving.done == size {
                reported = arriving.done;
                report(News::Moved(reported));
            }
        }
        Ok(())
    }

    /// Uploads a blob, unless the repository already has it. Returns whether it was uploaded.
    pub(crate) async fn upload(&self, digest: Digest, blob: &Path, report: Report<'_>) -> Result<bool, ImageError> {
        if self.retry(report, || self.has(digest)).await? {
            return Ok(false);
        }
        let size = tokio::fs::metadata(blob).await.map_err(ImageError::io("read the blob", blob))?.len();
        self.retry(report, || self.upload_once(digest, size, blob, report)).await?;
        Ok(true)
    }

    async fn has(&self, digest: Digest) -> Result<bool, RegistryError> {
        let url = format!("{}/blobs/{digest}", self.repository);
        let answer = self.send(Method::HEAD, &url, |request| request).await?;
        match answer.status() {
            StatusCode::NOT_FOUND => Ok(false),
            status if status.is_success() => Ok(true),
            _ => Err(self.refusal(answer).await),
        }
    }

    async fn upload_once(
        &self,
        digest: Digest,
        size: u64,
        blob: &Path,
        report: Report<'_>,
    ) -> Result<(), RegistryError> {
        let begin = format!("{}/blobs/uploads/", self.repository);
        let begun = self.send(Method::POST, &begin, |request| request.header(CONTENT_LENGTH, 0)).await?;
        if !begun.status().is_success() {
            return Err(self.refusal(begun).await);
        }
        let mut place = self.place(&begun)?;
        place.query_pairs_mut().append_pair("digest", &digest.to_string());
        let (sent, mut progress) = tokio::sync::watch::channel(0_u64);
        let with_body = |request: RequestBuilder| {
            let (blob, sent) = (blob.to_owned(), sent.clone());
            let opened = async move {
                let file = tokio::fs::File::open(blob).await?;
                Ok::<_, std::io::Error>(tokio_util::io::ReaderStream::with_capacity(file, UPLOAD_PIECE))
            };
            let mut done = 0;
            let chunks = futures::stream::once(opened).try_flatten().inspect_ok(move |chunk| {
                done += chunk.len() as u64;
                sent.send_replace(done);
            });
            request
                .header(CONTENT_TYPE, "application/octet-stream")
                .header(CONTENT_LENGTH, size)
                .body(reqwest::Body::wrap_stream(chunks))
        };
        let mut put = std::pin::pin!(self.send_with(&self.endpoint.uploads, Method::PUT, place.as_str(), with_body));
        let (mut done, mut reported) = (0, 0);
        let answer = loop {
            let patience_ms = if done < size { READ_TIMEOUT_MS } else { UPLOAD_ANSWER_TIMEOUT_MS };
            tokio::select! {
                // Cancel safe: the request and the channel continue in the next iteration.
                answer = &mut put => break answer?,
                Ok(()) = progress.changed() => done = *progress.borrow_and_update(),
                () = tokio::time::sleep(Duration::from_millis(patience_ms)) => {
                    let reason = format!("the upload has made no progress for {} s", patience_ms / 1_000);
                    return Err(RegistryError::Unreachable { registry: self.endpoint.registry.clone(), reason });
                }
            }
            if done.abs_diff(reported) >= PROGRESS_STEP || done == size {
                reported = done;
                report(News::Moved(done));
            }
        };
        if answer.status().is_success() {
            return Ok(());
        }
        let (status, refusal) = (answer.status().as_u16(), self.refusal(answer));
        let refusal = tokio::time::timeout(Duration::from_millis(READ_TIMEOUT_MS), refusal).await;
        Err(refusal.unwrap_or_else(|_| self.asking.refused(status, b"", None)))
    }

    /// Returns the URL for the next request of an upload.
    fn place(&self, begun: &Response) -> Result<Url, RegistryError> {
        let wrong = || self.protocol("it did not return a valid upload address".to_owned());
        let location = begun.headers().get(LOCATION).and_then(|value| value.to_str().ok()).ok_or_else(wrong)?;
        let mut place = begun.url().join(location).map_err(|_| wrong())?;
        // A registry behind a TLS proxy may return `http` URLs, because it does not know about the proxy.
        if place.scheme() == "http" && begun.url().scheme() == "https" && place.host() == begun.url().host() {
            let (port, is_set) = (begun.url().port(), place.set_scheme("https").is_ok());
            if !is_set || place.set_port(port).is_err() {
                return Err(wrong());
            }
        }
        Ok(place)
    }

    /// Uploads a manifest with a tag.
    pub(crate) async fn put_manifest(
        &self,
        tag: &str,
        bytes: Vec<u8>,
        media_type: &str,
        report: Report<'_>,
    ) -> Result<(), RegistryError> {
        let media_type = HeaderValue::from_str(media_type)
            .map_err(|_| self.protocol(format!("the manifest's {CONTENT_TYPE} is not printable")))?;
        let url = format!("{}/manifests/{tag}", self.repository);
        let bytes = bytes::Bytes::from(bytes);
        let put = async || {
            let with_body =
                |request: RequestBuilder| request.header(CONTENT_TYPE, media_type.clone()).body(bytes.clone());
            let answer = self.send(Method::PUT, &url, with_body).await?;
            if answer.status().is_success() { Ok(()) } else { Err(self.refusal(answer).await) }
        };
        self.retry(report, put).await
    }
}

/// Returns the scope of a repository for this purpose.
fn scope(reference: &Reference, purpose: Purpose) -> String {
    let actions = if purpose == Purpose::Push { "pull,push" } else { "pull" };
    format!("repository:{}:{actions}", reference.repository())
}

fn is_same_origin(one: &str, other: &str) -> bool {
    let origin = |url: &str| Url::parse(url).ok().map(|url| url.origin());
    origin(one).is_some_and(|one| Some(one) == origin(other))
}

/// Returns whether a partial response starts at the requested byte.
fn begins_at(answer: &Response, done: u64) -> bool {
    let range = answer.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
    let first = range.and_then(|range| range.strip_prefix("bytes ")?.split('-').next()?.parse::<u64>().ok());
    first.is_none_or(|first| first == done)
}

fn claimed_digest(answer: &Response) -> Option<Digest> {
    answer.headers().get("docker-content-digest")?.to_str().ok()?.parse().ok()
}
