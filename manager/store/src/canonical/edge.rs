//! The bytes of the edge's settings and certificates.

use rswarm_types::edge::certificate::{Account, Backoff, EdgeKeys, Issued, ManagedCertificate, Method, Order, Proof};
use rswarm_types::edge::settings::{AcmeSpec, EdgeSpec};
use rswarm_types::edge::table::{EdgeStatus, PortState};

use super::Canonical;

unit_enums! {
    Method { Http01 = 0, TlsAlpn01 = 1, Dns01 = 2 }
}

records! {
    EdgeSpec { is_off, constraints, reads_traefik_labels, trusted, rules, acme }
    AcmeSpec { email, directory, roots, eab, profile, challenge, dns }
    EdgeStatus { version, http, https, errors }
    ManagedCertificate { name, version, issued, order, backoff, history, directory, order_times }
    Issued { authority, chain, key, not_before, not_after, renew_at, renewal_id }
    Order { directory, started, key, url, proof }
    Proof { method, url, token, key_authorization, placed }
    Backoff { count, reason, retry_at, settings, failed_challenge }
    EdgeKeys { version, root, accounts }
    Account { directory, key, url, email }
}

impl Canonical for PortState {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Closed => out.push(0),
            Self::Open => out.push(1),
            Self::Taken(holder) => {
                out.push(2);
                holder.write(out);
            }
        }
    }
}
