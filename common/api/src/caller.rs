//! Metadata that says on whose behalf a call is made.

use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Name of the daemon's second socket, in its run folder. Calls on it fail without a token or a limit.
pub const TEAM_SOCKET: &str = "rswarm-team.sock";

/// `Bearer TOKEN`. A call with this key has only the rights that both the token and the calling node have.
pub const TOKEN_KEY: &str = "authorization";

/// Limits the call. Only the daemon sets it. A manager refuses values that it does not know.
pub const LIMIT_KEY: &str = "rswarm-limit";
/// Value of [`LIMIT_KEY`]: the call fails without a valid token, unless it is a step of a sign-in.
pub const NEEDS_TOKEN: &str = "token";
/// Value of [`LIMIT_KEY`]: the call comes from the read-only Docker socket.
pub const READ_ONLY: &str = "read-only";

/// `unix:NAME` or `certificate:NAME`, in UTF-8. The daemon sets it for callers without a token.
pub const AUTHOR_KEY: &str = "rswarm-author-bin";
/// Start of an author with the number of a Unix user. The daemon replaces the number with the user's name.
pub const UID_PREFIX: &str = "uid:";
/// The IP address of a remote client, as seen by Docker's API or the dashboard.
pub const ADDRESS_KEY: &str = "rswarm-address";
/// `rswarm`, `docker` or `dashboard`; absent = `rswarm`.
pub const CLIENT_KEY: &str = "rswarm-client";

/// Returns the value of [`AUTHOR_KEY`] for a client with this DER certificate: its common name, or else its serial number.
pub fn certificate_author(der: &[u8]) -> String {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return "certificate:unreadable".to_owned() };
    let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    match name.filter(|name| !name.is_empty()) {
        Some(name) => format!("certificate:{name}"),
        None => format!("certificate:{}", certificate.raw_serial_as_string()),
    }
}
