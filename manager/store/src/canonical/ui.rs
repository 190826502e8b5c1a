//! The bytes of the dashboard's settings.

use rswarm_types::access::ui::UiSpec;

use super::Canonical;

/// The default has no bytes, so that older states keep their digests.
impl Canonical for UiSpec {
    fn write(&self, out: &mut Vec<u8>) {
        if *self == Self::default() {
            return;
        }
        let Self { domain, tls, oidc_issuer, oidc_client_id, oidc_secret, oidc_groups_claim, oidc_scopes } = self;
        // No text has this length, so the next field cannot be mistaken for these settings.
        u64::MAX.write(out);
        for text in [domain, tls, oidc_issuer, oidc_client_id, oidc_secret, oidc_groups_claim] {
            text.write(out);
        }
        oidc_scopes.write(out);
    }
}
