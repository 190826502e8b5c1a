//! Checks the kernel version.

use crate::membership::MembershipError;

/// Oldest supported kernel. It has everything that containers and networks need: nftables maps over several fields,
/// `openat2`, and mounts by descriptor.
const OLDEST: (u32, u32) = (5, 10);

/// Returns an error if the kernel is too old. An unknown version is accepted.
pub fn ensure() -> Result<(), MembershipError> {
    let names = rustix::system::uname();
    match too_old(&names.release().to_string_lossy()) {
        Some(problem) => Err(MembershipError::Refused(problem)),
        None => Ok(()),
    }
}

/// Describes the problem if a kernel with this release is too old.
pub fn too_old(release: &str) -> Option<String> {
    let (major, minor) = OLDEST;
    let is_old = version(release).is_some_and(|version| version < OLDEST);
    is_old.then(|| {
        format!(
            "this node runs Linux {release}, and rswarm needs {major}.{minor} or newer: \
             containers and their networks do not work on older ones"
        )
    })
}

/// Parses a release such as `5.10.0-46-amd64` or `6.1-rc2`.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_before_5_10_is_refused_with_both_versions() {
        for release in ["5.10.0-46-amd64", "5.15.0-1051-aws", "6.1-rc2", "10.0.1", "unknown", ""] {
            assert_eq!(too_old(release), None, "{release}");
        }
        for release in ["5.9.16", "5.4.0-200-generic", "4.19.0-27-amd64", "3.10.0-1160.el7.x86_64", "2.6.78"] {
            let problem = too_old(release).unwrap();
            assert!(problem.contains(release) && problem.contains("needs 5.10"), "{problem}");
        }
    }
}
