//! The cluster's settings for the dashboard's domain and for sign-ins.

use std::net::IpAddr;

use crate::edge::domain::Tls;
use crate::edge::rule::{check_url, url_host};

/// Sockets of the dashboard's process in the edge's root folder: for browsers, Docker's API and the control API.
pub const PAGES_SOCKET: &str = "/pages.sock";
pub const DOCKER_SOCKET: &str = "/docker.sock";
pub const CONTROL_SOCKET: &str = "/control.sock";

/// The default means that the dashboard has no domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UiSpec {
    /// `--ui-domain`; empty = none.
    pub domain: String,
    /// `--ui-tls`: the source of the certificate, as in a service's `tls=`; empty = the same default.
    pub tls: String,
    /// `--oidc-issuer`; empty = no provider.
    pub oidc_issuer: String,
    /// `--oidc-client-id`.
    pub oidc_client_id: String,
    /// `--oidc-client-secret`: the name of the cluster's secret that contains it; empty = a public client.
    pub oidc_secret: String,
    /// `--oidc-groups-claim`; empty = `groups`.
    pub oidc_groups_claim: String,
    /// `--oidc-scope`: scopes in addition to `openid` and `profile`.
    pub oidc_scopes: Vec<String>,
}

impl UiSpec {
    /// Returns the source of the domain's certificate.
    #[must_use]
    pub fn certificate(&self) -> Tls {
        match self.tls.as_str() {
            "" => Tls::Automatic,
            "acme" => Tls::Acme,
            "internal" => Tls::Internal,
            "off" | "false" => Tls::Off,
            secret => Tls::Secret(secret.into()),
        }
    }

    /// Returns the names of the secrets that these settings use, each after its flag.
    pub fn secrets(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let tls = if matches!(self.certificate(), Tls::Secret(_)) { self.tls.as_str() } else { "" };
        let all = [("--ui-tls", tls), ("--oidc-client-secret", self.oidc_secret.as_str())];
        all.into_iter().filter(|(_, name)| !name.is_empty())
    }

    #[must_use]
    pub fn groups_claim(&self) -> &str {
        if self.oidc_groups_claim.is_empty() { "groups" } else { &self.oidc_groups_claim }
    }
}

/// Returns the URL to which the provider sends the browser back.
#[must_use]
pub fn callback_url(domain: &str) -> String {
    format!("https://{domain}/auth/callback")
}

/// Returns whether codes and secrets may be sent to a URL of the provider `issuer`. Only a provider on the loopback
/// interface may do without TLS.
#[must_use]
pub fn is_provider_url(url: &str, issuer: &str) -> bool {
    let is_loopback = |url: &str| {
        let host = url_host(url).unwrap_or_default().trim_matches(['[', ']']);
        // The host of `http://localhost:1@example.org` is example.org.
        !url.contains('@') && (host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()))
    };
    check_url(url).is_ok() && (url.starts_with("https://") || is_loopback(url) && is_loopback(issuer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_provider_on_the_loopback_interface_works_without_tls() {
        let (far, near) = ("https://id.example.org", "http://127.0.0.1:9000");
        for (url, issuer, is_allowed) in [
            ("https://keys.example.org/jwks", far, true),
            ("http://[::1]:9000/token", near, true),
            ("http://localhost/token", near, true),
            ("http://127.0.0.1:9000/token", far, false),
            ("http://id.example.org/token", near, false),
            ("http://localhost:1@example.org/", near, false),
            ("javascript:alert(1)", near, false),
        ] {
            assert_eq!(is_provider_url(url, issuer), is_allowed, "{url}");
        }
    }
}
