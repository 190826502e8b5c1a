//! Gives a container's first process its namespaces, and sets their names and sysctls.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;

use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{Mode, OFlags};
use rustix::mount::MountAttrFlags;
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use super::Failure;
use super::bundle::{Config, NamespaceKind};
use super::detached::Detached;
use crate::sys;

/// Namespaces that have sysctls, by their names in `/proc`, with the beginnings of these sysctls.
const SYSCTLS: [(&str, &[&str]); 3] = [
    ("net", &["net."]),
    ("ipc", &["fs.mqueue.", "kernel.msg", "kernel.sem", "kernel.shm"]),
    ("uts", &["kernel.domainname"]),
];

/// Creates or joins all namespaces except that for pids, which a process only gets when it is created.
///
/// The process must already be in the container's cgroups, because they become the roots of a new cgroup namespace.
pub(super) fn enter(config: &Config, sysctls: &BTreeMap<String, String>) -> Result<(), Failure> {
    let of_host = sysctls.keys().map(|key| namespace_of(key)).collect::<Result<Vec<_>, _>>()?;
    let mut new = CloneFlags::empty();
    for namespace in &config.linux.namespaces {
        let flag = match namespace.kind {
            NamespaceKind::Pid => continue,
            NamespaceKind::Mount => CloneFlags::CLONE_NEWNS,
            NamespaceKind::Ipc => CloneFlags::CLONE_NEWIPC,
            NamespaceKind::Uts => CloneFlags::CLONE_NEWUTS,
            NamespaceKind::Cgroup => CloneFlags::CLONE_NEWCGROUP,
            NamespaceKind::Network => CloneFlags::CLONE_NEWNET,
        };
        match &namespace.path {
            Some(path) => File::open(path)
                .and_then(|file| Ok(setns(file, flag)?))
                .map_err(|e| Failure::of(&format!("cannot join the namespace {}", path.display()), &e))?,
            None => new |= flag,
        }
    }
    unshare(new).map_err(|e| Failure::of("cannot create the container's namespaces", &e))?;
    if new.contains(CloneFlags::CLONE_NEWNET) {
        loopback_up().map_err(|e| Failure::of("cannot enable the loopback device", &e))?;
    }
    if let Some(name) = &config.hostname {
        rustix::system::sethostname(name.as_bytes())
            .map_err(|e| Failure::of(&format!("cannot set the host name \"{name}\""), &e))?;
    }
    if let Some(name) = &config.domainname {
        rustix::system::setdomainname(name.as_bytes())
            .map_err(|e| Failure::of(&format!("cannot set the domain name \"{name}\""), &e))?;
    }
    if sysctls.is_empty() {
        return Ok(());
    }
    // The host's `/proc/sys` may be read-only.
    let proc = Detached::new("proc", &[], MountAttrFlags::empty()).map_err(|e| Failure::of("mount /proc", &e))?;
    for ((key, value), of_host) in sysctls.iter().zip(of_host) {
        if namespace_of(key)? == of_host {
            return Err(changes_host(key));
        }
        set(&proc, key, value).map_err(|e| Failure::of(&format!("cannot set sysctl \"{key}={value}\""), &e))?;
    }
    Ok(())
}

/// Returns the number of the namespace in which this process would set a sysctl.
fn namespace_of(key: &str) -> Result<u64, Failure> {
    let dotted = key.replace('/', ".");
    let found = SYSCTLS.iter().find(|(_, starts)| starts.iter().any(|start| dotted.starts_with(start)));
    let (kind, _) = found.ok_or_else(|| changes_host(key))?;
    Ok(fs::metadata(format!("/proc/self/ns/{kind}"))?.ino())
}

fn changes_host(key: &str) -> Failure {
    Failure::other(format!("sysctl \"{key}\" would change the host: the container has no namespace of its own for it"))
}

fn set(proc: &Detached, key: &str, value: &str) -> io::Result<()> {
    let path = format!("sys/{}", key.replace('.', "/"));
    let file = rustix::fs::openat(proc, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    File::from(file).write_all(value.as_bytes())
}

fn loopback_up() -> io::Result<()> {
    sys::loopback_up(&rustix::net::socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sysctls_of_namespaces_are_accepted() {
        let own = |kind: &str| Ok(fs::metadata(format!("/proc/self/ns/{kind}")).unwrap().ino());
        assert_eq!(namespace_of("net/core/somaxconn"), own("net"));
        assert_eq!(namespace_of("kernel.shmmax"), own("ipc"));
        for key in ["vm.swappiness", "kernel.core_pattern", "network"] {
            assert_eq!(namespace_of(key), Err(changes_host(key)));
        }
    }
}
