//! Sends requests to an ACME authority: its directory, nonces and signatures (RFC 8555, sections 6 and 7.1).

use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, ClientBuilder, Method};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;

use super::answer::Answer;
use super::jws::Signer;
use crate::certificates::{AcmeError, ErrorKind};

/// Maximum time for one request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of an answer, in bytes.
const ANSWER_BYTES_MAX: usize = 256 * 1_024;
/// Maximum number of attempts of a request whose nonce the authority rejects.
const NONCE_ATTEMPTS: usize = 10;
/// Maximum number of nonces to keep. Old ones expire.
const NONCES_MAX: usize = 8;

/// An HTTP client, or the simulator's replacement.
#[async_trait::async_trait]
pub trait Http: Send + Sync {
    /// Sends a request. `body` is the media type and the content.
    async fn send(&self, method: Method, url: &str, body: Option<(&str, String)>) -> Result<Answer, AcmeError>;
}

/// An authority with its directory.
pub struct Connection {
    pub http: Arc<dyn Http>,
    pub directory: Value,
    nonces: Mutex<Vec<String>>,
}

/// Returns a client that trusts the host's root certificates and those in `roots`.
pub fn client(roots: &str) -> Result<Client, String> {
    client_builder(roots)?.build().map_err(|error| cause(&error))
}

/// Like [`client`], for callers that need other options.
pub fn client_builder(roots: &str) -> Result<ClientBuilder, String> {
    let mut store = rustls::RootCertStore::empty();
    store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    store.add_parsable_certificates(CertificateDer::pem_slice_iter(roots.as_bytes()).filter_map(Result::ok));
    let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let tls = tls.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let builder = Client::builder().user_agent(concat!("rswarm/", env!("CARGO_PKG_VERSION"))).timeout(TIMEOUT);
    Ok(builder.tls_backend_preconfigured(tls.with_root_certificates(store).with_no_client_auth()))
}

/// Returns the innermost cause of an error. The outer ones only repeat the URL.
pub fn cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

impl Connection {
    pub async fn open(http: Arc<dyn Http>, url: &str) -> Result<Self, AcmeError> {
        let directory = http.send(Method::GET, url, None).await?.checked()?.json()?;
        Ok(Self { http, directory, nonces: Mutex::default() })
    }

    /// Returns a URL from the directory.
    pub fn url(&self, name: &str) -> Result<&str, AcmeError> {
        self.directory[name].as_str().ok_or_else(|| format!("the ACME directory has no {name}").into())
    }

    /// Sends a signed request. The answer may be an error document.
    pub async fn post(
        &self,
        signer: &Signer,
        account: &str,
        url: &str,
        payload: Option<&Value>,
    ) -> Result<Answer, AcmeError> {
        let mut nonce = self.nonces.lock().unwrap_or_else(PoisonError::into_inner).pop();
        for _ in 0..NONCE_ATTEMPTS {
            let fresh = match nonce {
                Some(nonce) => nonce,
                None => self.new_nonce().await?,
            };
            let body = signer.sign(account, url, &fresh, payload)?;
            let answer = self.http.send(Method::POST, url, Some(("application/jose+json", body))).await?;
            nonce = answer.nonce();
            if answer.problem() != "badNonce" {
                let mut nonces = self.nonces.lock().unwrap_or_else(PoisonError::into_inner);
                if nonces.len() < NONCES_MAX {
                    nonces.extend(nonce);
                }
                return Ok(answer);
            }
        }
        Err(AcmeError::new(ErrorKind::Transient, "the authority rejects all its nonces"))
    }

    async fn new_nonce(&self) -> Result<String, AcmeError> {
        let answer = self.http.send(Method::HEAD, self.url("newNonce")?, None).await?.checked()?;
        answer.nonce().ok_or_else(|| "the authority's answer has no Replay-Nonce".to_owned().into())
    }
}

#[async_trait::async_trait]
impl Http for Client {
    async fn send(&self, method: Method, url: &str, body: Option<(&str, String)>) -> Result<Answer, AcmeError> {
        let unreachable = |error: reqwest::Error| {
            let (host, cause) = (error.url().and_then(|url| url.host_str()).unwrap_or("the server"), cause(&error));
            let advice = if cause.contains("UnknownIssuer") { "; name its root with --acme-ca" } else { "" };
            AcmeError::new(ErrorKind::Transient, format!("cannot reach {host}: {cause}{advice}"))
        };
        let mut request = self.request(method, url);
        if let Some((media_type, content)) = body {
            request = request.header(CONTENT_TYPE, media_type).body(content);
        }
        let mut response = request.send().await.map_err(unreachable)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            body.extend_from_slice(&chunk);
            if body.len() > ANSWER_BYTES_MAX {
                return Err(format!("the server's answer has more than {ANSWER_BYTES_MAX} bytes").into());
            }
        }
        Ok(Answer { status: response.status(), headers: std::mem::take(response.headers_mut()), body })
    }
}
