//! Sets the firewall policy that Docker leaves out if rswarm has enabled forwarding first.
//!
//! Docker sets the policy of `FORWARD` to `DROP` only when it enables forwarding itself. Without that policy, other machines
//! reach the unpublished ports of its containers. Like Docker, rswarm sets the policy once, so an administrator can change
//! it afterwards. A file in the run folder tells the next daemon that it was set.

use std::collections::BTreeMap;
use std::{fs, io};

use super::kernel::{Kernel, KernelError};
use super::routing;
use crate::model::{ForeignChain, NamespaceKey, Version};
use crate::netlink::Socket;
use crate::nfnl::{NETLINK_NETFILTER, transaction};

const DOCKER_SETTINGS: &str = "/etc/docker/daemon.json";

impl Kernel {
    /// Sets the policy of those of Docker's `chains` that are new. Returns whether there were any.
    ///
    /// # Errors
    ///
    /// If the kernel refuses, or the run folder cannot be written.
    pub fn set_docker_policy(&self, chains: &BTreeMap<Version, ForeignChain>) -> Result<bool, KernelError> {
        let pins = &self.pins;
        self.enter(NamespaceKey::Host, || {
            let mut is_changed = false;
            for version in routing::opened_by_us() {
                let done = pins.with_file_name(match version {
                    Version::V4 => "docker-policy-v4",
                    Version::V6 => "docker-policy-v6",
                });
                match (chains.get(&version), done.exists()) {
                    (Some(ForeignChain { table, chain, .. }), false)
                        if docker_would_drop(&fs::read(DOCKER_SETTINGS).unwrap_or_default()) =>
                    {
                        let mut socket = Socket::open(NETLINK_NETFILTER).map_err(io::Error::other)?;
                        transaction::drop_by_default(&mut socket, table, chain).map_err(io::Error::other)?;
                        tracing::info!(?version, chain, "set the policy to DROP, to protect Docker's containers");
                        is_changed = true;
                        fs::write(done, "")?;
                    }
                    // The ruleset was flushed, so Docker's next chain needs the policy again.
                    (None, true) => fs::remove_file(done)?,
                    _ => {}
                }
            }
            Ok(is_changed)
        })
    }
}

fn docker_would_drop(settings: &[u8]) -> bool {
    let settings: serde_json::Value = serde_json::from_slice(settings).unwrap_or_default();
    settings["ip-forward-no-drop"] != true && settings["ip-forward"] != false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dockers_own_settings_turn_the_policy_off() {
        let settings =
            ["", "[1", r#"{"ip-forward": true}"#, r#"{"ip-forward": false}"#, r#"{"ip-forward-no-drop": true}"#];
        assert_eq!(settings.map(|text| docker_would_drop(text.as_bytes())), [true, true, true, false, false]);
    }
}
