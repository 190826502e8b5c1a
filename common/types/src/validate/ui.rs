//! Validation of the dashboard's domain and of the settings for sign-ins.

use std::net::Ipv4Addr;

use super::Found;
use crate::access::ui::{UiSpec, is_provider_url};
use crate::edge::domain::{self, Tls};
use crate::limits::{OIDC_SCOPES_MAX, OIDC_SETTING_BYTES_MAX};

pub(super) fn settings(found: &mut Found, ui: &UiSpec) {
    let UiSpec { domain, tls, oidc_issuer, oidc_client_id, oidc_secret, oidc_groups_claim, oidc_scopes } = ui;
    if !domain.is_empty() {
        found.add_some("ui-domain", domain_problem(domain));
    }
    found.check(ui.certificate() != Tls::Off, "ui-tls", || {
        "passwords and tokens need TLS; use acme, internal or the name of a secret".into()
    });
    let texts = [
        ("ui-tls", tls),
        ("oidc-issuer", oidc_issuer),
        ("oidc-client-id", oidc_client_id),
        ("oidc-client-secret", oidc_secret),
        ("oidc-groups-claim", oidc_groups_claim),
    ];
    for (field, text) in texts.into_iter().chain(oidc_scopes.iter().map(|scope| ("oidc-scope", scope))) {
        let is_plain = text.len() <= OIDC_SETTING_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
        found.check(is_plain, field, || {
            format!("it must have at most {OIDC_SETTING_BYTES_MAX} ASCII characters, and no spaces")
        });
    }
    found.check(oidc_scopes.len() <= OIDC_SCOPES_MAX && !oidc_scopes.contains(&String::new()), "oidc-scope", || {
        format!("the limit is {OIDC_SCOPES_MAX} scopes, and none may be empty")
    });
    if !oidc_issuer.is_empty() {
        let is_url = is_provider_url(oidc_issuer, oidc_issuer) && !oidc_issuer.contains(['?', '#', '@']);
        found.check(is_url, "oidc-issuer", || "it must be a URL with https://, without a user or a query".into());
        found.check(!oidc_client_id.is_empty(), "oidc-client-id", || "--oidc-issuer needs it".into());
    }
}

fn domain_problem(text: &str) -> Option<String> {
    match domain::check_name(text) {
        Err(problem) => Some(format!("{problem}; use a name such as ui.example.org, without https:// or a port")),
        Ok(name) if name.starts_with('*') => Some("it must be one name, not a wildcard".into()),
        Ok(name) if name.parse::<Ipv4Addr>().is_ok() => Some("it must be a name, not an IP address".into()),
        Ok(name) => (name != text).then(|| format!("write it as {name}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ClusterSpec;
    use crate::validate::cluster_spec;

    fn check(ui: UiSpec, fields: &[&str]) {
        let spec = ClusterSpec { ui, ..ClusterSpec::default() };
        let found: Vec<String> = cluster_spec(&spec).into_iter().map(|violation| violation.field).collect();
        assert_eq!(found, fields, "{:?}", spec.ui);
    }

    #[test]
    fn the_domain_is_one_name_with_tls() {
        let ui = |domain: &str, tls: &str| UiSpec { domain: domain.into(), tls: tls.into(), ..UiSpec::default() };
        check(ui("ui.example.org", "my-certificate"), &[]);
        check(ui("ui.example.org", "off"), &["ui-tls"]);
        for name in ["*.example.org", "192.0.2.1", "UI.example.org", "https://ui.example.org", "ui.example.org:8443"] {
            check(ui(name, ""), &["ui-domain"]);
        }
    }

    #[test]
    fn a_provider_needs_tls_and_a_client_id() {
        let ui = |issuer: &str, id: &str| UiSpec {
            oidc_issuer: issuer.into(),
            oidc_client_id: id.into(),
            ..UiSpec::default()
        };
        check(ui("https://id.example.org/realms/a", "rswarm"), &[]);
        check(ui("http://id.example.org", ""), &["oidc-issuer", "oidc-client-id"]);
        check(ui("https://id.example.org/?a", &"x".repeat(513)), &["oidc-client-id", "oidc-issuer"]);
        check(UiSpec { oidc_scopes: vec!["email groups".into()], ..UiSpec::default() }, &["oidc-scope"]);
    }
}
