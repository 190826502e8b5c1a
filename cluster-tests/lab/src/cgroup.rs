//! Cgroups of a lab: `/rswarm-lab/LAB/HOST` in every hierarchy, v1 and v2.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

/// CPU weight of all labs together. The default for other cgroups is 1,024 shares (v1) or a weight of 100 (v2).
///
/// Labs need more, because they simulate many machines, and other programs on this machine must not slow them down too
/// much.
const CPU_SHARES: &str = "16384";
const CPU_WEIGHT: &str = "1600";

/// Returns the value for the daemon's `--cgroup-parent`.
pub fn parent(lab: &str, host: &str) -> String {
    format!("/rswarm-lab/{lab}/{host}")
}

/// Creates the cgroup `system` for a host's own processes. Returns the files to which a process writes its pid to join
/// it.
///
/// Leaves out cpuset v1, where a new cgroup accepts no process until CPUs are assigned to it.
pub fn make(lab: &str, host: &str) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for hierarchy in hierarchies()?.iter().filter(|h| !h.ends_with("cpuset")) {
        let leaf = below(hierarchy, &parent(lab, host)).join("system");
        std::fs::create_dir_all(&leaf).with_context(|| format!("cannot make {}", leaf.display()))?;
        let labs = below(hierarchy, "/rswarm-lab");
        write_existing(&labs.join("cpu.shares"), CPU_SHARES)?;
        write_existing(&labs.join("cpu.weight"), CPU_WEIGHT)?;
        files.push(leaf.join("cgroup.procs"));
    }
    Ok(files)
}

/// Limits all processes of a host together to a share of one core. `None` removes the limit.
pub fn limit_cpu(lab: &str, host: &str, percent: Option<u32>) -> Result<()> {
    // Both versions use periods of 100 ms by default.
    let quota_us = percent.map(|percent| (percent * 1_000).to_string());
    let (v1, v2) = (quota_us.as_deref().unwrap_or("-1"), quota_us.as_deref().unwrap_or("max"));
    set_cpu(lab, host, [("cpu.cfs_quota_us", v1), ("cpu.max", v2)])
}

/// Gives a host the CPU weight of several hosts.
pub fn weigh_cpu(lab: &str, host: &str, hosts: u32) -> Result<()> {
    let (v1, v2) = ((1_024 * hosts).to_string(), (100 * hosts).to_string());
    set_cpu(lab, host, [("cpu.shares", v1.as_str()), ("cpu.weight", v2.as_str())])
}

/// Writes the one of a host's files that this machine's version of cgroups has.
fn set_cpu(lab: &str, host: &str, settings: [(&str, &str); 2]) -> Result<()> {
    for hierarchy in hierarchies()? {
        let labs = below(&hierarchy, "/rswarm-lab");
        let offered = std::fs::read_to_string(labs.join("cgroup.controllers")).unwrap_or_default();
        if offered.split_whitespace().any(|controller| controller == "cpu") {
            for above in [labs.clone(), labs.join(lab)] {
                std::fs::write(above.join("cgroup.subtree_control"), "+cpu")
                    .with_context(|| format!("cannot enable the controller cpu in {}", above.display()))?;
            }
        }
        let folder = below(&hierarchy, &parent(lab, host));
        if let Some((file, value)) = settings.iter().find(|(file, _)| folder.join(file).exists()) {
            return std::fs::write(folder.join(file), value).with_context(|| format!("cannot set {file} of {host}"));
        }
    }
    bail!("the cgroup of {host} has no controller for the CPU")
}

/// Returns all processes in a cgroup and below it, in all hierarchies.
pub fn processes(path: &str) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    for folder in folders(path).unwrap_or_default() {
        let text = std::fs::read_to_string(folder.join("cgroup.procs")).unwrap_or_default();
        found.extend(text.lines().filter_map(|line| line.parse::<u32>().ok()));
    }
    found
}

/// Returns the cgroups of a lab, except those of its hosts' own processes, in the hierarchy that can freeze them.
pub(crate) fn containers(lab: &str) -> Result<Vec<PathBuf>> {
    let all = hierarchies()?;
    let hierarchy = all.iter().find(|hierarchy| hierarchy.ends_with("freezer")).or(all.first());
    let mut found = tree(below(hierarchy.context("no cgroup file system is mounted")?, &parent(lab, "")));
    found.retain(|folder| !folder.ends_with("system"));
    Ok(found)
}

/// Returns the threads in one of the [`containers`]. Returns none if version 1 has frozen them, because they would seem to
/// wait for a disk.
pub(crate) fn thawed_threads(folder: &Path) -> Vec<u32> {
    let read = |file: &str| std::fs::read_to_string(folder.join(file));
    if read("freezer.state").is_ok_and(|state| state.trim() != "THAWED") {
        return Vec::new();
    }
    let threads = read("tasks").or_else(|_| read("cgroup.threads")).unwrap_or_default();
    threads.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Unfreezes the processes in a cgroup, so that they can be killed.
pub fn thaw(path: &str) {
    for folder in folders(path).unwrap_or_default() {
        // Each hierarchy has at most one of these files.
        let _ = write_existing(&folder.join("freezer.state"), "THAWED");
        let _ = write_existing(&folder.join("cgroup.freeze"), "0");
    }
}

/// Removes a cgroup and those below it. Waits for their processes to end.
pub fn remove(path: &str) -> Result<()> {
    let began = Instant::now();
    loop {
        let mut left = folders(path)?;
        left.retain(|folder| std::fs::remove_dir(folder).is_err() && folder.exists());
        let Some(folder) = left.first() else { return Ok(()) };
        if began.elapsed() > crate::wait::REMOVAL_WAIT {
            bail!("cannot remove cgroup {}", folder.display());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Removes the common parent cgroup if no lab is left.
pub fn remove_root_if_empty() {
    for hierarchy in hierarchies().unwrap_or_default() {
        let _ = std::fs::remove_dir(below(&hierarchy, "/rswarm-lab"));
    }
}

/// Returns the folders of a cgroup in all hierarchies, children before parents.
fn folders(path: &str) -> Result<Vec<PathBuf>> {
    Ok(hierarchies()?.iter().flat_map(|hierarchy| tree(below(hierarchy, path))).collect())
}

/// Returns a folder and all below it, children before parents.
fn tree(top: PathBuf) -> Vec<PathBuf> {
    let (mut found, mut open) = (Vec::new(), vec![top]);
    while let Some(folder) = open.pop() {
        let Ok(entries) = std::fs::read_dir(&folder) else { continue };
        open.extend(entries.flatten().filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| e.path()));
        found.push(folder);
    }
    found.reverse();
    found
}

fn below(hierarchy: &Path, path: &str) -> PathBuf {
    hierarchy.join(path.trim_start_matches('/'))
}

fn write_existing(path: &Path, text: &str) -> std::io::Result<()> {
    if path.exists() { std::fs::write(path, text) } else { Ok(()) }
}

/// Returns where the hierarchies are mounted. Every command asks, so the long list of mounts is read only once.
fn hierarchies() -> Result<Vec<PathBuf>> {
    static FOUND: OnceLock<Vec<PathBuf>> = OnceLock::new();
    if let Some(found) = FOUND.get() {
        return Ok(found.clone());
    }
    let mounts = std::fs::read_to_string("/proc/self/mounts").context("cannot read /proc/self/mounts")?;
    Ok(FOUND.get_or_init(|| cgroup_mounts(&mounts)).clone())
}

fn cgroup_mounts(mounts: &str) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = Vec::new();
    for line in mounts.lines() {
        let mut words = line.split(' ').skip(1);
        if let (Some(path), Some("cgroup" | "cgroup2")) = (words.next(), words.next()) {
            found.push(PathBuf::from(path));
        }
    }
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hierarchies_of_both_versions_are_found() {
        let mounts = "tmpfs /sys/fs/cgroup tmpfs rw 0 0\ncgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\ncgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        let wanted: Vec<PathBuf> = vec!["/sys/fs/cgroup/cpu".into(), "/sys/fs/cgroup/unified".into()];
        assert_eq!(cgroup_mounts(mounts), wanted);
    }
}
