//! Sends requests to an ACME authority: its directory, nonces and error documents (RFC 8555, sections 6 and 7.1).

use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use reqwest::header::{CONTENT_TYPE, HeaderMap, LOCATION, RETRY_AFTER};
use reqwest::{Client, RequestBuilder, StatusCode};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;

use super::jws::Signer;
use crate::certificates::{Trouble, TroubleKind};

/// Maximum time for one request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of an answer, in bytes.
const ANSWER_BYTES_MAX: usize = 256 * 1_024;
/// Maximum number of attempts of a request whose nonce the authority rejects.
const NONCE_ATTEMPTS: usize = 10;
/// Maximum number of nonces to keep. Old ones expire.
const NONCES_MAX: usize = 8;

/// An authority with its directory.
pub struct Connection {
    pub http: Client,
    pub directory: Value,
    nonces: Mutex<Vec<String>>,
}

/// Answer of the authority.
pub struct Answer {
    pub status: StatusCode,
    headers: HeaderMap,
    pub body: Vec<u8>,
}

/// Returns a client that trusts the host's root certificates and those in `roots`.
pub fn client(roots: &str) -> Result<Client, String> {
    let mut store = rustls::RootCertStore::empty();
    store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    store.add_parsable_certificates(CertificateDer::pem_slice_iter(roots.as_bytes()).filter_map(Result::ok));
    let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let tls = tls.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let builder = Client::builder().user_agent(concat!("rswarm/", env!("CARGO_PKG_VERSION"))).timeout(TIMEOUT);
    let builder = builder.tls_backend_preconfigured(tls.with_root_certificates(store).with_no_client_auth());
    builder.build().map_err(|error| cause(&error))
}

/// Returns the innermost cause of an error. The outer ones only repeat the URL.
pub fn cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

impl Connection {
    pub async fn open(url: &str, roots: &str) -> Result<Self, Trouble> {
        let http = client(roots)?;
        let directory = fetch(http.get(url)).await?.checked()?.json()?;
        Ok(Self { http, directory, nonces: Mutex::default() })
    }

    /// Returns a URL from the directory.
    pub fn url(&self, name: &str) -> Result<&str, Trouble> {
        self.directory[name].as_str().ok_or_else(|| format!("the ACME directory has no {name}").into())
    }

    /// Sends a signed request. The answer may be an error document.
    pub async fn post(
        &self,
        signer: &Signer,
        account: &str,
        url: &str,
        payload: Option<&Value>,
    ) -> Result<Answer, Trouble> {
        let mut nonce = self.nonces.lock().unwrap_or_else(PoisonError::into_inner).pop();
        for _ in 0..NONCE_ATTEMPTS {
            let fresh = match nonce {
                Some(nonce) => nonce,
                None => fetch(self.http.head(self.url("newNonce")?)).await?.checked()?.nonce().unwrap_or_default(),
            };
            let body = signer.sign(account, url, &fresh, payload)?;
            let answer = fetch(self.http.post(url).header(CONTENT_TYPE, "application/jose+json").body(body)).await?;
            nonce = answer.nonce();
            if answer.problem() != "badNonce" {
                let mut nonces = self.nonces.lock().unwrap_or_else(PoisonError::into_inner);
                if nonces.len() < NONCES_MAX {
                    nonces.extend(nonce);
                }
                return Ok(answer);
            }
        }
        Err(Trouble::new(TroubleKind::Passing, "the authority rejects all its nonces"))
    }
}

pub async fn fetch(request: RequestBuilder) -> Result<Answer, Trouble> {
    let unreachable = |error: reqwest::Error| {
        let (host, cause) = (error.url().and_then(|url| url.host_str()).unwrap_or("the server"), cause(&error));
        let advice = if cause.contains("UnknownIssuer") { "; name its root with --acme-ca" } else { "" };
        Trouble::new(TroubleKind::Passing, format!("cannot reach {host}: {cause}{advice}"))
    };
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

impl Answer {
    pub fn json(&self) -> Result<Value, Trouble> {
        serde_json::from_slice(&self.body)
            .map_err(|_| "the authority's answer is not JSON; check --acme-directory".to_owned().into())
    }

    pub fn location(&self) -> Result<String, Trouble> {
        self.header(LOCATION.as_str()).ok_or_else(|| "the authority's answer has no Location".to_owned().into())
    }

    /// Returns the type of the error without its prefix; empty = none.
    pub fn problem(&self) -> String {
        let document = self.json().ok().filter(|_| !self.status.is_success()).unwrap_or_default();
        document["type"].as_str().and_then(|kind| kind.rsplit(':').next()).unwrap_or_default().to_owned()
    }

    /// Converts an error document to an error.
    pub fn checked(self) -> Result<Self, Trouble> {
        if self.status.is_success() {
            return Ok(self);
        }
        let (problem, retry_after) = (self.problem(), self.retry_after());
        let detail = self.json().ok().and_then(|document| document["detail"].as_str().map(String::from));
        let advice = if problem == "externalAccountRequired" { "; set --acme-eab" } else { "" };
        let reason = format!("the authority answers: {}{advice}", detail.unwrap_or_else(|| self.status.to_string()));
        let kind = match problem.as_str() {
            "accountDoesNotExist" => TroubleKind::AccountGone,
            "badCSR" => TroubleKind::OrderEnded,
            _ if self.status.is_server_error() && retry_after.is_zero() => TroubleKind::Passing,
            _ => TroubleKind::Refused,
        };
        Err(Trouble { kind, reason, retry_after })
    }

    fn retry_after(&self) -> Duration {
        let Some(text) = self.header(RETRY_AFTER.as_str()) else { return Duration::ZERO };
        let until = || httpdate::parse_http_date(&text).ok()?.duration_since(SystemTime::now()).ok();
        text.parse().ok().map(Duration::from_secs).or_else(until).unwrap_or_default()
    }

    fn nonce(&self) -> Option<String> {
        self.header("replay-nonce")
    }

    fn header(&self, name: &str) -> Option<String> {
        self.headers.get(name)?.to_str().ok().map(String::from)
    }
}
