//! The caller for whom a client makes its calls.

use std::net::IpAddr;

use rswarm_api::caller::{ADDRESS_KEY, CLIENT_KEY, TOKEN_KEY};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// A caller. It does not implement `Debug`, so that no token ends up in a log.
#[derive(Clone, Default)]
pub struct Behalf {
    pub token: Option<String>,
    /// The address of a remote caller.
    pub address: Option<IpAddr>,
    /// `rswarm`, `docker` or `dashboard`; empty = `rswarm`.
    pub client: &'static str,
}

impl Behalf {
    /// Returns the metadata of the caller's calls.
    pub fn metadata(&self) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        if let Some(token) = &self.token {
            // A token that does not fit into a header must fail. Without the key, the call would have all rights.
            let value = format!("Bearer {token}").parse::<MetadataValue<Ascii>>();
            let mut value = value.unwrap_or_else(|_| MetadataValue::from_static("Bearer invalid"));
            value.set_sensitive(true);
            metadata.insert(TOKEN_KEY, value);
        }
        let address = self.address.map(|address| address.to_canonical().to_string()).unwrap_or_default();
        for (key, text) in [(ADDRESS_KEY, address.as_str()), (CLIENT_KEY, self.client)] {
            if let Some(value) = text.parse::<MetadataValue<Ascii>>().ok().filter(|value| !value.is_empty()) {
                metadata.insert(key, value);
            }
        }
        metadata
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_token_becomes_metadata_even_if_it_is_malformed() {
        for (token, expected) in [("rswarm_a", "Bearer rswarm_a"), ("a\nb", "Bearer invalid"), ("", "Bearer ")] {
            let metadata = Behalf { token: Some(token.into()), ..Behalf::default() }.metadata();
            assert_eq!(metadata.get(TOKEN_KEY).unwrap().to_str().unwrap(), expected);
        }
        assert!(Behalf::default().metadata().is_empty());
    }

    #[test]
    fn an_ipv4_address_from_an_ipv6_socket_is_written_as_ipv4() {
        let metadata = Behalf { token: None, address: "::ffff:192.0.2.1".parse().ok(), client: "docker" }.metadata();
        let text = |key: &str| metadata.get(key).unwrap().to_str().unwrap();
        assert_eq!((text(ADDRESS_KEY), text(CLIENT_KEY)), ("192.0.2.1", "docker"));
    }
}
