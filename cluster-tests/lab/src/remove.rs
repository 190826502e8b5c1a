//! Removes labs by their name. The process that created a lab is not needed for this.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use nix::mount::{MntFlags, umount2};

use super::command::tool_within;
use super::host::{namespace, network_file};
use super::wait::REMOVAL_WAIT;
use super::{cgroup, files, process, switch};

/// Words in the error for a lab that was not removed completely.
pub const NOT_GONE: &str = "is not gone";

/// Returns the names of all labs.
#[must_use]
pub fn names() -> Vec<String> {
    let entries = std::fs::read_dir(files::STATES).into_iter().flatten().flatten();
    let mut found: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    found.sort();
    found
}

/// Removes labs whose owner has ended without removing them. Labs with a running owner and kept labs stay.
///
/// # Errors
/// Returns an error if something could not be removed.
pub fn gc() -> Result<()> {
    let _lock = files::lock()?;
    let stale = names().into_iter().filter(|lab| files::is_stale(lab));
    stale.into_iter().try_for_each(|lab| remove_locked(&lab))
}

/// Removes the processes, namespaces, mounts, cgroups and folders of a lab. Does nothing if the lab does not exist.
///
/// # Errors
/// Returns an error that lists everything that could not be removed.
pub fn remove(lab: &str) -> Result<()> {
    super::check_name("lab", lab)?;
    let _lock = files::lock()?;
    remove_locked(lab)
}

fn remove_locked(lab: &str) -> Result<()> {
    let hosts = if files::state(lab).is_dir() { files::hosts(lab)? } else { Vec::new() };
    let mut errors: Vec<String> = Vec::new();
    let mut attempt = |result: Result<()>| errors.extend(result.err().map(|e| format!("{e:#}")));
    attempt(kill(&format!("/rswarm-lab/{lab}"), &hosts.iter().map(|h| (lab, h.as_str())).collect::<Vec<_>>()));
    attempt(unmount(&files::state(lab)));
    for name in hosts.iter().map(|host| namespace(lab, host)).chain([switch::namespace(lab)]) {
        attempt(delete_namespace(&name));
    }
    attempt(cgroup::remove(&format!("/rswarm-lab/{lab}")));
    attempt(unmount(&files::disk(lab)));
    for folder in [files::disk(lab), files::state(lab)] {
        attempt(remove_folder(&folder));
    }
    if names().is_empty() {
        cgroup::remove_root_if_empty();
        // Remove the common folders last: while a lab is running, its hosts have their own folders mounted there.
        for folder in [files::STATES, files::DISKS, files::DATA_DIR, files::CONFIG_DIR] {
            let _ = std::fs::remove_dir(folder);
        }
    }
    if errors.is_empty() { Ok(()) } else { bail!("lab {lab} {NOT_GONE}: {}", errors.join("; ")) }
}

/// Removes all processes and namespaces of a host, like a power failure. Its disk stays.
pub fn power_off(lab: &str, host: &str) -> Result<()> {
    let parent = cgroup::parent(lab, host);
    ensure!(network_file(lab, host).exists(), "host {host} is off already");
    switch::unplug(lab, host)?;
    kill(&parent, &[(lab, host)])?;
    unmount(&files::state(lab).join(host))?;
    delete_namespace(&namespace(lab, host))?;
    cgroup::remove(&parent)
}

/// Kills all processes in the cgroup and in the namespaces of these hosts.
fn kill(cgroup: &str, hosts: &[(&str, &str)]) -> Result<()> {
    cgroup::thaw(cgroup);
    let holders: Vec<PathBuf> = hosts
        .iter()
        .flat_map(|(lab, host)| [network_file(lab, host), files::state(lab).join(host).join("mnt")])
        // If the host was not created completely, there may be no namespace mounted on the file.
        .filter(|file| is_mount(file))
        .collect();
    process::kill_all(|| {
        let mut found: BTreeSet<u32> = cgroup::processes(cgroup);
        found.extend(process::in_namespaces(&holders));
        found
    })
}

fn is_mount(path: &Path) -> bool {
    mounts().iter().any(|mount| mount == path)
}

/// Unmounts all mounts at or below `path`, latest first.
fn unmount(path: &Path) -> Result<()> {
    for mount in mounts().into_iter().rev().filter(|mount| mount.starts_with(path)) {
        umount2(&mount, MntFlags::MNT_DETACH).with_context(|| format!("cannot unmount {}", mount.display()))?;
    }
    Ok(())
}

fn mounts() -> Vec<PathBuf> {
    let text = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    text.lines().filter_map(|line| line.split(' ').nth(1)).map(PathBuf::from).collect()
}

fn delete_namespace(name: &str) -> Result<()> {
    if Path::new("/run/netns").join(name).exists() {
        tool_within(&["ip", "netns", "delete", name], REMOVAL_WAIT)?;
    }
    Ok(())
}

fn remove_folder(path: &Path) -> Result<()> {
    if path.exists() {
        tool_within(&["rm", "-rf", "--one-file-system", &super::shown(path)], REMOVAL_WAIT)?;
    }
    Ok(())
}
