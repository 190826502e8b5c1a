//! The cluster's settings for the dashboard's domain and for sign-ins.

/// The default means that the dashboard has no domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
