//! Registry logins that the cluster stores for stacks. Each is a secret outside all stacks, so only admins change it.

use crate::payload::{PayloadKind, PayloadSpec};
use crate::spec::{STACK_LABEL, short_hash};

/// Start of the names of these secrets.
pub const PREFIX: &str = "registry-login.";
const LABELS: [&str; 3] = ["rswarm.registry", "rswarm.registry.user", "rswarm.registry.stacks"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegistryLogin<'a> {
    pub registry: &'a str,
    pub user: &'a str,
    /// Names with commas between them; `*` = all services.
    pub stacks: &'a str,
}

/// Returns `HOST[:PORT]` of a registry's address, with one name for Docker Hub.
#[must_use]
pub fn host(registry: &str) -> &str {
    match registry.split_once("://").map_or(registry, |(_, rest)| rest).split('/').next().unwrap_or_default() {
        "" | "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    }
}

impl<'a> RegistryLogin<'a> {
    #[must_use]
    pub fn of(spec: &'a PayloadSpec) -> Option<Self> {
        let [registry, user, stacks] = LABELS.map(|key| spec.labels.get(key));
        let is_login =
            spec.kind == PayloadKind::Secret && spec.name.starts_with(PREFIX) && !spec.labels.contains_key(STACK_LABEL);
        is_login.then_some(Self { registry: registry?, user: user?, stacks: stacks? })
    }

    #[must_use]
    pub fn spec(self) -> PayloadSpec {
        let name = format!("{PREFIX}{}", short_hash(&format!("{} {}", self.registry, self.user)));
        let labels = LABELS
            .into_iter()
            .zip([self.registry, self.user, self.stacks])
            .map(|(key, value)| (key.into(), value.into()));
        PayloadSpec { kind: PayloadKind::Secret, name, labels: labels.collect() }
    }

    /// Returns whether the list of stacks has this entry.
    #[must_use]
    pub fn names(self, stack: &str) -> bool {
        self.stacks.split(',').any(|own| own == stack)
    }
}
