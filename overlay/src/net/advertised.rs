//! Interfaces that get their IPv6 routes from a router. A host that forwards packets ignores routers unless this is
//! explicitly enabled. The changed interfaces are recorded, so that the setting can be restored when rswarm is removed.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use rswarm_types::sort::CollectExt;

use super::namespaces::{read_sysctl, write_sysctl};
use crate::model::names;

fn setting(interface: &str) -> String {
    format!("net/ipv6/conf/{interface}/accept_ra")
}

/// Returns the interfaces in the calling thread's namespace and those that earlier daemons have recorded, and records
/// all of them.
///
/// # Errors
///
/// If the settings cannot be listed or recorded.
pub fn noted(file: &Path) -> io::Result<BTreeSet<String>> {
    let known: BTreeSet<String> =
        fs::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect_tree();
    let found: BTreeSet<String> = listening()?.union(&known).cloned().collect_tree();
    if found != known {
        fs::write(file, found.iter().map(|name| format!("{name}\n")).collect::<String>())?;
    }
    Ok(found)
}

fn listening() -> io::Result<BTreeSet<String>> {
    if read_sysctl("net/ipv6/conf/all/forwarding").as_deref() != Some("0") {
        return Ok(BTreeSet::new());
    }
    let mut found = BTreeSet::new();
    for entry in fs::read_dir("/proc/sys/net/ipv6/conf")? {
        let Ok(name) = entry?.file_name().into_string() else { continue };
        let listens = read_sysctl(&setting(&name)).as_deref() == Some("1");
        if listens && name != names::LOOPBACK && !name.starts_with(names::HOST_PREFIX) {
            found.insert(name);
        }
    }
    Ok(found)
}

/// Restores the setting of the recorded interfaces: they accept routers only while the host does not forward.
pub fn restore(file: &Path) {
    for name in fs::read_to_string(file).unwrap_or_default().lines() {
        if read_sysctl(&setting(name)).as_deref() == Some("2") {
            // Ignore errors: the interface may no longer exist.
            let _ = write_sysctl(&setting(name), "1");
        }
    }
    let _ = fs::remove_file(file);
}
