//! A checksum of a stack, with which a deploy notices that its plan is outdated.

use std::collections::BTreeMap;

use rswarm_types::level::stored::BASIS_LEVEL;
use rswarm_types::spec::STACK_LABEL;
use sha2::{Digest as _, Sha256};

use crate::canonical::Canonical;
use crate::state::State;

impl State {
    /// Returns a checksum of a stack's services, networks, secrets, configs and settings of volumes. Tasks and the
    /// progress of updates do not change it. It is empty while older managers could not check it.
    ///
    /// `apply` compares it, so another formula needs a new feature level. It covers versions and not contents, so that
    /// nobody can use it to guess a secret.
    pub fn stack_basis(&self, stack: &str) -> String {
        if self.level() < BASIS_LEVEL {
            return String::new();
        }
        let is_own = |labels: &BTreeMap<String, String>| labels.get(STACK_LABEL).is_some_and(|name| name == stack);
        let mut bytes = Vec::new();
        stack.write(&mut bytes);
        for service in self.members(stack) {
            (service.id, service.meta.version).write(&mut bytes);
        }
        for network in self.networks().filter(|network| !network.removing && is_own(&network.spec.labels)) {
            (network.id, network.meta.version).write(&mut bytes);
        }
        for payload in self.payloads().filter(|payload| is_own(&payload.spec.labels)) {
            (payload.id, payload.meta.version).write(&mut bytes);
        }
        // A deploy can change the files alone, for example a comment.
        if let Some(source) = self.deploys_of(stack).pop().and_then(|latest| latest.source.as_ref()) {
            source.write(&mut bytes);
        }
        // Settings from `volume update` name no stack, but a deploy replaces them too.
        let prefix = format!("{stack}_");
        for policy in self.volume_policies().filter(|policy| policy.stack == stack || policy.name.starts_with(&prefix))
        {
            policy.write(&mut bytes);
        }
        hex::encode(&Sha256::digest(&bytes)[..16])
    }
}
