//! The paths and requirements of a node's machine. The daemon shares them with `node add`, which may run elsewhere.

use std::net::{IpAddr, SocketAddr};

/// Folder for persistent data.
pub const DATA_DIR: &str = "/var/lib/rswarm";
/// File beside the daemon's socket that says what the daemon waits for before it starts.
pub const WAITING_FILE: &str = "waiting";
/// Default configuration file, which is optional.
pub const CONFIG_FILE: &str = "/etc/rswarm/config.toml";
/// Oldest supported kernel. It has everything that containers and networks need: nftables maps over several fields,
/// `openat2`, and mounts by descriptor.
const OLDEST_KERNEL: (u32, u32) = (5, 10);

/// Returns whether the text is an IP address, not the name of an interface or host.
pub fn is_address(text: &str) -> bool {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    bare.parse::<IpAddr>().is_ok() || text.parse::<SocketAddr>().is_ok()
}

/// Describes the problem if a kernel with this release is too old.
pub fn kernel_problem(release: &str) -> Option<String> {
    let (major, minor) = OLDEST_KERNEL;
    let is_old = version(release).is_some_and(|version| version < OLDEST_KERNEL);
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
            assert_eq!(kernel_problem(release), None, "{release}");
        }
        for release in ["5.9.16", "5.4.0-200-generic", "4.19.0-27-amd64", "3.10.0-1160.el7.x86_64", "2.6.78"] {
            let problem = kernel_problem(release).unwrap();
            assert!(problem.contains(release) && problem.contains("needs 5.10"), "{problem}");
        }
    }
}
