//! Errors of registries, with a suggested fix.

use std::path::PathBuf;

use rustls::CertificateError;

use crate::digest::Digest;
use crate::registry::proxy::PROXIES;

/// A request to a registry failed.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The registry does not have the image.
    #[error("image \"{reference}\" not found at registry {registry} ({status})")]
    NotFound { reference: String, registry: String, status: u16 },
    /// The registry has the image's manifest, but not one of its layers or its configuration.
    #[error("registry {registry} lacks layer {} of image \"{reference}\": push the image again", blob.short())]
    MissingBlob { reference: String, registry: String, blob: Digest },
    /// The registry requires a login.
    #[error("registry {registry} wants authentication for \"{reference}\": run rswarm login {registry}")]
    LoginNeeded { reference: String, registry: String },
    /// The registry hides whether the repository exists, as Docker Hub does.
    #[error(
        "image \"{reference}\" does not exist at registry {registry}, or needs a login with access to it: check the name, or run rswarm login {registry}"
    )]
    OutOfScope { reference: String, registry: String },
    /// The registry rejected the credentials.
    #[error("registry {registry} rejected the credentials{}: run rswarm login {registry}", explain(answer))]
    LoginRefused { registry: String, answer: String },
    /// The user does not have the required permission.
    #[error("registry {registry} denied access to \"{reference}\"{}", explain(answer))]
    Denied { reference: String, registry: String, answer: String },
    /// The connection failed.
    #[error("cannot reach registry {registry}: {reason}")]
    Unreachable {
        registry: String,
        /// The root cause.
        reason: String,
    },
    /// The registry uses HTTP instead of HTTPS.
    #[error(
        "registry {registry} does not support TLS: for plain HTTP, start the daemon with --insecure-registry {registry}"
    )]
    PlainHttp { registry: String },
    /// The registry's certificate is not trusted.
    #[error(
        "cannot trust registry {registry}: {reason}; put the certificate of its CA into \
         /etc/rswarm/certs.d/{registry}/ca.crt, or start the daemon with --insecure-registry {registry}"
    )]
    Certificate {
        registry: String,
        /// Message of the certificate check.
        reason: String,
    },
    /// The registry closed the TLS connection, usually because it requires a client certificate.
    #[error(
        "registry {registry} refuses the TLS connection ({alert}): if it wants a certificate, put it into \
         /etc/rswarm/certs.d/{registry}/client.cert, with client.key"
    )]
    Unwelcome {
        registry: String,
        /// Name of the TLS alert.
        alert: String,
    },
    /// The registry returned another error status.
    #[error("registry {registry} answered {status} for \"{reference}\"{}", explain(answer))]
    Answer {
        reference: String,
        registry: String,
        status: u16,
        answer: String,
        /// `Retry-After` in seconds.
        retry_after_s: Option<u64>,
    },
    /// The content does not match the digest.
    #[error("registry {registry} sent {actual} for {expected}")]
    Digest {
        registry: String,
        /// Requested digest.
        expected: Digest,
        /// Digest of the content.
        actual: Digest,
    },
    /// The response is longer than allowed or than the manifest states.
    #[error("registry {registry} sent more than {max} bytes")]
    TooLong { registry: String, max: u64 },
    /// The response violates the protocol.
    #[error("registry {registry}: {answer}")]
    Protocol {
        registry: String,
        /// Description of the violation.
        answer: String,
    },
    /// A certificate file of the administrator cannot be used.
    #[error("cannot use {}: {reason}", path.display())]
    CertificateFile { path: PathBuf, reason: String },
}

fn explain(answer: &str) -> String {
    if answer.is_empty() { String::new() } else { format!(" ({answer})") }
}

impl RegistryError {
    /// Returns whether the error is temporary, so that a retry can succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Answer { status, .. } => matches!(status, 408 | 429 | 500..),
            _ => false,
        }
    }

    /// Returns whether another login may help.
    #[must_use]
    pub fn lacks_login(&self) -> bool {
        matches!(
            self,
            Self::LoginNeeded { .. } | Self::OutOfScope { .. } | Self::LoginRefused { .. } | Self::Denied { .. }
        )
    }

    /// Returns the message for a service, which never has the login of `rswarm login` on its node.
    #[must_use]
    pub fn for_service(&self) -> String {
        let problem = match self {
            Self::LoginNeeded { reference, registry } => {
                format!("registry {registry} wants authentication for \"{reference}\"")
            }
            Self::OutOfScope { reference, registry } => {
                format!(
                    "image \"{reference}\" does not exist at registry {registry}, or needs a login with access to it"
                )
            }
            Self::LoginRefused { registry, answer } => {
                format!("registry {registry} rejected the credentials{}", explain(answer))
            }
            Self::Denied { .. } => self.to_string(),
            _ => return self.to_string(),
        };
        format!("{problem}: log in and add --with-registry-auth, or store a login with rswarm login --stack")
    }

    /// Returns whether the registry rejected the request because of too many requests.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self, Self::Answer { status: 429, .. })
    }

    pub(crate) fn retry_after_s(&self) -> Option<u64> {
        match self {
            Self::Answer { retry_after_s, .. } => *retry_after_s,
            _ => None,
        }
    }

    pub(crate) fn from_http(registry: &str, error: &reqwest::Error) -> Self {
        let (registry, is_timeout) = (registry.to_owned(), error.is_timeout());
        let proxy = error.url().and_then(|url| PROXIES.name_for(url));
        let unreachable = |registry, reason: &str| match &proxy {
            Some(proxy) => Self::Unreachable { registry, reason: format!("{reason}, through the proxy {proxy}") },
            None => Self::Unreachable { registry, reason: reason.to_owned() },
        };
        let error: &(dyn std::error::Error + 'static) = error;
        let (mut innermost, mut refused, mut tls) = (error, false, None);
        let mut next = Some(error);
        while let Some(current) = next {
            innermost = current;
            tls = tls.or_else(|| current.downcast_ref::<rustls::Error>());
            let io = current.downcast_ref::<std::io::Error>();
            refused |= io.is_some_and(|io| io.kind() == std::io::ErrorKind::ConnectionRefused);
            // An I/O error does not return its inner error as its source, so look inside.
            let content = io.and_then(std::io::Error::get_ref).map(|inner| inner as &(dyn std::error::Error + 'static));
            next = content.or_else(|| current.source());
        }
        match tls {
            Some(rustls::Error::InvalidMessage(_)) => Self::PlainHttp { registry },
            Some(rustls::Error::InvalidCertificate(reason)) => Self::Certificate { registry, reason: distrust(reason) },
            Some(rustls::Error::AlertReceived(alert)) => Self::Unwelcome { registry, alert: format!("{alert:?}") },
            _ if refused => unreachable(registry, "connection refused"),
            _ if is_timeout => unreachable(registry, "timed out"),
            _ => unreachable(registry, &innermost.to_string()),
        }
    }
}

/// Describes a certificate error for users.
fn distrust(reason: &CertificateError) -> String {
    match reason {
        CertificateError::UnknownIssuer => "its certificate is from a CA that this node does not trust".to_owned(),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "its certificate has expired".to_owned(),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "its certificate is for a different host name".to_owned()
        }
        other => other.to_string(),
    }
}

/// The registry and image of a request, for error messages.
pub(crate) struct Asking {
    pub reference: String,
    pub registry: String,
    pub with_credentials: bool,
}

impl Asking {
    pub(crate) fn out_of_scope(&self) -> RegistryError {
        RegistryError::OutOfScope { reference: self.reference.clone(), registry: self.registry.clone() }
    }

    /// Converts the status and body of a response to an error.
    pub(crate) fn refused(&self, status: u16, body: &[u8], retry_after_s: Option<u64>) -> RegistryError {
        let answer = words(body);
        let (reference, registry) = (self.reference.clone(), self.registry.clone());
        match status {
            401 if self.with_credentials => RegistryError::LoginRefused { registry, answer },
            401 => RegistryError::LoginNeeded { reference, registry },
            403 => RegistryError::Denied { reference, registry, answer },
            404 => RegistryError::NotFound { reference, registry, status },
            _ => RegistryError::Answer { reference, registry, status, answer, retry_after_s },
        }
    }
}

/// Returns the messages in a registry's error document as one short line, or the beginning of another response.
pub(crate) fn words(body: &[u8]) -> String {
    #[derive(serde::Deserialize)]
    struct Envelope {
        #[serde(default)]
        errors: Vec<Fault>,
        #[serde(default)]
        details: Option<String>,
    }
    #[derive(serde::Deserialize)]
    struct Fault {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    let text = match serde_json::from_slice::<Envelope>(body) {
        Ok(envelope) if !envelope.errors.is_empty() => {
            let faults = envelope
                .errors
                .into_iter()
                .map(|fault| if fault.message.is_empty() { fault.code } else { fault.message });
            faults.collect::<Vec<_>>().join(", ")
        }
        Ok(Envelope { details: Some(details), .. }) => details,
        _ => String::from_utf8_lossy(body).trim().to_owned(),
    };
    text.chars().take(300).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_image_the_registry_and_the_fix() {
        let asking = |with_credentials| Asking {
            reference: "host:5000/app:v1".into(),
            registry: "host:5000".into(),
            with_credentials,
        };
        let body = br#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown","detail":{}}]}"#;
        for (status, with_credentials, expected) in [
            (404, false, "image \"host:5000/app:v1\" not found at registry host:5000 (404)"),
            (
                401,
                false,
                "registry host:5000 wants authentication for \"host:5000/app:v1\": run rswarm login host:5000",
            ),
            (401, true, "registry host:5000 rejected the credentials (manifest unknown): run rswarm login host:5000"),
            (403, true, "registry host:5000 denied access to \"host:5000/app:v1\" (manifest unknown)"),
            (503, true, "registry host:5000 answered 503 for \"host:5000/app:v1\" (manifest unknown)"),
        ] {
            assert_eq!(asking(with_credentials).refused(status, body, None).to_string(), expected);
        }
    }

    #[test]
    fn only_transient_errors_are_retried() {
        let asking = Asking { reference: "a".into(), registry: "b".into(), with_credentials: false };
        for (status, retry_after_s, expected) in [
            (429, None, true),
            (429, Some(30), true),
            (500, None, true),
            (503, None, true),
            (404, None, false),
            (401, None, false),
            (400, None, false),
        ] {
            assert_eq!(
                asking.refused(status, b"", retry_after_s).is_transient(),
                expected,
                "{status} {retry_after_s:?}"
            );
        }
    }

    #[test]
    fn a_long_or_garbled_response_becomes_one_short_line() {
        assert_eq!(words(b"a\nb\x1b[2J"), "a b [2J");
        assert_eq!(words(&[b'x'; 1000]).len(), 300);
        assert_eq!(words(br#"{"details":"incorrect username or password"}"#), "incorrect username or password");
    }
}
