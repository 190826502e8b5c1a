//! The administrator's settings for registries.

use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;

use crate::error::ImageError;
use crate::reference::{is_registry, split_port};

/// Folders with certificates for registries: our own, and those of Docker and containerd.
const CERTIFICATE_FOLDERS: [&str; 3] = ["/etc/rswarm/certs.d", "/etc/docker/certs.d", "/etc/containerd/certs.d"];

/// The administrator's settings for registries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryPolicy {
    /// Registries without a valid certificate, or with plain HTTP: `HOST[:PORT]`, or a network such as `10.0.0.0/8`.
    /// Without a port, the entry applies to all ports of the host. Loopback addresses are always allowed.
    pub insecure: Vec<String>,
    /// Folders that contain a subfolder for each registry (`HOST[:PORT]`), with CA certificates in `*.crt` and client
    /// certificates in `*.cert` and `*.key`.
    pub certificates: Vec<PathBuf>,
    /// Maximum size of an unpacked layer in bytes. `None` means the size of the disk.
    pub layer_max: Option<u64>,
}

impl Default for RegistryPolicy {
    fn default() -> Self {
        Self { insecure: Vec::new(), certificates: CERTIFICATE_FOLDERS.map(PathBuf::from).to_vec(), layer_max: None }
    }
}

impl RegistryPolicy {
    /// Returns whether a string is valid for [`Self::insecure`].
    #[must_use]
    pub fn is_valid_insecure(text: &str) -> bool {
        is_registry(text) || text.parse::<IpNet>().is_ok()
    }

    pub(crate) fn check(&self) -> Result<(), ImageError> {
        match self.insecure.iter().find(|registry| !Self::is_valid_insecure(registry)) {
            Some(registry) => Err(ImageError::Insecure(registry.clone())),
            None => Ok(()),
        }
    }

    /// Returns whether the registry's certificate is not checked. The host name is resolved only if the settings
    /// contain networks.
    pub(crate) async fn is_insecure(&self, registry: &str) -> bool {
        let host = bare_host(registry);
        if is_loopback(registry) || self.insecure.iter().any(|allowed| is_named(allowed, registry)) {
            return true;
        }
        let networks: Vec<IpNet> = self.insecure.iter().filter_map(|allowed| allowed.parse().ok()).collect();
        if networks.is_empty() {
            return false;
        }
        let addresses: Vec<IpAddr> = match host.parse() {
            Ok(address) => vec![address],
            // `lookup_host` needs a port, but the result does not depend on it.
            Err(_) => match tokio::net::lookup_host((host, 443)).await {
                Ok(found) => found.map(|socket| socket.ip()).collect(),
                Err(_) => Vec::new(),
            },
        };
        addresses.iter().any(|address| networks.iter().any(|network| network.contains(&address.to_canonical())))
    }
}

fn is_named(allowed: &str, registry: &str) -> bool {
    match split_port(allowed) {
        (_, Some(_)) => allowed.eq_ignore_ascii_case(registry),
        (host, None) => host.eq_ignore_ascii_case(split_port(registry).0),
    }
}

fn bare_host(registry: &str) -> &str {
    split_port(registry).0.trim_start_matches('[').trim_end_matches(']')
}

pub(crate) fn is_loopback(registry: &str) -> bool {
    let host = bare_host(registry);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn loopback_and_listed_registries_and_networks_may_be_insecure() {
        let insecure = ["10.0.0.1:5000", "lab.example", "[fd00::1]", "192.168.0.0/16", "fd01::/16"];
        let policy = RegistryPolicy { insecure: insecure.map(str::to_owned).to_vec(), ..RegistryPolicy::default() };
        for registry in [
            "localhost",
            "localhost:5000",
            "127.0.0.1",
            "127.9.9.9:80",
            "[::1]:5000",
            "10.0.0.1:5000",
            "lab.example",
            "LAB.example:443",
            "[fd00::1]:5000",
            "192.168.7.7:5000",
            "[fd01::7]",
        ] {
            assert!(policy.is_insecure(registry).await, "{registry}");
        }
        for registry in ["10.0.0.1", "10.0.0.1:5001", "10.0.0.10:5000", "192.169.0.1", "[fd00::2]:5000"] {
            assert!(!policy.is_insecure(registry).await, "{registry}");
        }
        let policy = RegistryPolicy { insecure: vec!["lab.example".into()], ..RegistryPolicy::default() };
        for registry in ["docker.io", "localhost.example", "x.lab.example", "127.0.0.1.example"] {
            assert!(!policy.is_insecure(registry).await, "{registry}");
        }
    }

    #[test]
    fn an_insecure_registry_must_be_a_host_or_a_network() {
        for registry in ["http://x", "x/y", "", "x:0", "x:y", "10.0.0.0/99"] {
            let policy = RegistryPolicy { insecure: vec![registry.into()], ..RegistryPolicy::default() };
            let error = policy.check().expect_err(registry).to_string();
            assert!(error.contains("must be HOST[:PORT]"), "{error}");
        }
        let insecure = ["x:5000", "[::1]", "10.0.0.0/8"].map(str::to_owned).to_vec();
        assert!(RegistryPolicy { insecure, ..RegistryPolicy::default() }.check().is_ok());
    }
}
