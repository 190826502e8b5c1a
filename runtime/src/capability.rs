//! Computes the Linux capabilities of a container.

use std::io;

use rswarm_types::sort::SortExt;
use rswarm_types::validate::{CAPABILITIES, DEFAULT_CAPABILITIES, DOCKER_ADDS};
use rustix::thread::CapabilitySet;

/// Selects the default capabilities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DefaultCapabilities {
    /// 12 capabilities: Docker's without MKNOD and AUDIT_WRITE.
    #[default]
    Own,
    /// Docker's 14 capabilities.
    Docker,
}

impl DefaultCapabilities {
    /// Returns the names, sorted.
    #[must_use]
    pub fn names(self) -> Vec<&'static str> {
        let added: &[&'static str] = match self {
            Self::Own => &[],
            Self::Docker => &DOCKER_ADDS,
        };
        let mut names: Vec<&'static str> = DEFAULT_CAPABILITIES.iter().chain(added).copied().collect();
        names.order();
        names
    }
}

/// Returns `defaults` without `drop` and with `add`, sorted. As in Docker, `ALL` means all capabilities, combined with
/// the others in the list. These are the capabilities of this host, which may itself be a container.
pub(crate) fn resolve(defaults: DefaultCapabilities, add: &[String], drop: &[String]) -> Vec<String> {
    let is_all = |names: &[String]| names.iter().any(|name| name == "ALL");
    let is_kept = |name: &&str| !drop.iter().any(|dropped| dropped == name);
    let mut all: Vec<String> = if is_all(add) {
        let lent = all_own().unwrap_or_else(|_| CAPABILITIES.map(str::to_owned).into());
        lent.into_iter().filter(|name| is_kept(&name.as_str())).collect()
    } else if is_all(drop) {
        add.to_vec()
    } else {
        defaults.names().into_iter().filter(is_kept).map(str::to_owned).chain(add.iter().cloned()).collect()
    };
    all.order();
    all.dedup();
    all
}

/// Returns all capabilities of this process. The host may itself be a container, and can only pass on what it has.
pub(crate) fn all_own() -> io::Result<Vec<String>> {
    let own = rustix::thread::capabilities(None)?.permitted;
    let is_own = |name: &&str| CapabilitySet::from_name(name).is_some_and(|one| own.contains(one));
    Ok(CAPABILITIES.into_iter().filter(is_own).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_and_drops_combine_as_docker_does() {
        let all = all_own().unwrap().len();
        let own = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        for (add, drop, expected) in [
            (&[][..], &[][..], 12),
            (&["NET_ADMIN", "NET_RAW"], &[], 13),
            (&["CHOWN"], &["KILL"], 11),
            (&["KILL"], &["KILL"], 12),
            (&[], &["ALL"], 0),
            (&["NET_BIND_SERVICE"], &["ALL"], 1),
            (&["ALL"], &[], all),
            (&["ALL"], &["SYS_ADMIN"], all - 1),
        ] {
            let got = resolve(DefaultCapabilities::Own, &own(add), &own(drop));
            assert_eq!(got.len(), expected, "add {add:?}, drop {drop:?}");
        }
        assert_eq!(resolve(DefaultCapabilities::Docker, &[], &[]).len(), 14);
    }
}
