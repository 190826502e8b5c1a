//! Prepares the cgroups of a new container for the embedded runtime, and lets processes join them.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::usage::{text, write};
use super::{Hierarchies, below};
use crate::plan::{ContainerPlan, is_at_or_below};

impl Hierarchies {
    /// Applies the limits that an OCI runtime would read from `config.json`; see also [`Self::limit_rest`]. A
    /// controller is needed only if the plan has a limit for it.
    pub fn limit_new(&self, cgroup: &str, plan: &ContainerPlan) -> io::Result<()> {
        let (wanted, host) = (&plan.resources, &plan.host);
        self.check_memory_limit(wanted)?;
        if let Some(point) = self.v1_with("cpuset") {
            for name in ["cpuset.cpus", "cpuset.mems"] {
                inherit(&below(point, cgroup), name)?;
            }
        }
        let [cpus, memory_nodes] =
            [&host.cpus, &host.memory_nodes].map(|list| (!list.is_empty()).then_some(list.as_str()));
        if cpus.or(memory_nodes).is_some() {
            self.place(cgroup, cpus, memory_nodes)?;
        }
        if wanted.cpu_quota_us > 0 {
            self.set_cpu_quota(cgroup, wanted.cpu_quota_us)?;
        }
        for (controller, version_1, version_2, value) in [
            ("memory", "memory.limit_in_bytes", "memory.max", wanted.memory_bytes),
            ("memory", "memory.soft_limit_in_bytes", "memory.low", wanted.memory_reservation_bytes),
            ("pids", "pids.max", "pids.max", wanted.processes),
        ] {
            match (self.v1_with(controller), &self.v2) {
                _ if value == 0 => {}
                // A reservation still guides the scheduler.
                _ if controller == "memory" && self.lacks_memory() => {}
                (Some(point), _) => write(&below(point, cgroup).join(version_1), value)?,
                (None, Some(point)) => write(&below(point, cgroup).join(version_2), value)?,
                (None, None) => {
                    return Err(io::Error::other(format!("this host has no cgroup controller {controller}")));
                }
            }
        }
        Ok(())
    }

    /// Returns the cgroup for an additional process of a container whose first process has the cgroups `of_init`, as
    /// listed in `/proc`.
    ///
    /// In version 2, a cgroup accepts no process after it has passed controllers to its children, as systemd and Docker
    /// do in a container. The process then joins the first one.
    pub fn for_exec(&self, cgroup: &str, of_init: &str) -> String {
        let is_divided = |point: &&Path| !text(&below(point, cgroup).join("cgroup.subtree_control")).trim().is_empty();
        let divided = self.v2.as_deref().filter(|_| self.v1.is_empty()).filter(is_divided);
        let inner = divided.and_then(|_| of_init.lines().find_map(|line| line.strip_prefix("0::")));
        inner.filter(|inner| is_at_or_below(inner, cgroup)).unwrap_or(cgroup).to_owned()
    }

    /// Opens the cgroup's folder in version 2, if a process can be created there directly.
    pub fn open_unified(&self, cgroup: &str) -> io::Result<Option<File>> {
        // Before Linux 6.3, such a process can keep the processors and memory nodes of its parent.
        let is_free = |folder: &PathBuf| {
            ["cpuset.cpus", "cpuset.mems"].iter().all(|name| text(&folder.join(name)).trim().is_empty())
        };
        self.v2.as_ref().map(|point| below(point, cgroup)).filter(is_free).map(File::open).transpose()
    }

    /// Moves this process, which must have only one thread, to the cgroup in all hierarchies.
    pub fn join(&self, cgroup: &str, is_in_unified: bool) -> io::Result<()> {
        for (controllers, point) in &self.v1 {
            // A thread that moves only itself needs no global lock, unlike a process that writes to `cgroup.procs`.
            match write(&below(point, cgroup).join("tasks"), 0) {
                // Containers of 0.3.0 have no process in systemd's hierarchy, so systemd may have removed their folder.
                Err(error) if error.kind() == ErrorKind::NotFound && controllers.starts_with("name=") => {}
                other => other?,
            }
        }
        match &self.v2 {
            Some(point) if !is_in_unified => write(&below(point, cgroup).join("cgroup.procs"), 0),
            _ => Ok(()),
        }
    }
}

/// Fills an empty list of processors or memory nodes from the parent cgroup, and returns the list. In version 1, a new
/// cgroup has empty lists, and accepts no process.
fn inherit(folder: &Path, name: &str) -> io::Result<String> {
    let path = folder.join(name);
    let own = fs::read_to_string(&path).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))?;
    let Some(parent) = folder.parent().filter(|_| own.trim().is_empty()) else { return Ok(own) };
    let list = inherit(parent, name)?;
    write(&path, &list).map(|()| list)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::plan;
    use crate::plan::{PlannedHost, PlannedResources};

    #[test]
    fn version_2_gets_only_the_limits_that_are_set() {
        let root = tempfile::tempdir().unwrap();
        let unified = Hierarchies { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        unified.limit_new("/", &plan()).unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        let resources = PlannedResources {
            cpu_quota_us: 50_000,
            memory_bytes: 200,
            memory_reservation_bytes: 100,
            processes: 9,
            ..PlannedResources::default()
        };
        let host = PlannedHost { cpus: "1".into(), ..PlannedHost::default() };
        let limited = ContainerPlan { resources, host, ..plan() };
        unified.limit_new("/", &limited).unwrap();
        let files = ["cpu.max", "memory.max", "memory.low", "pids.max", "cpuset.cpus"];
        let texts = files.map(|file| fs::read_to_string(root.path().join(file)).unwrap());
        assert_eq!(texts, ["50000 100000", "200", "100", "9", "1"]);
        let resources = PlannedResources { processes: 9, ..PlannedResources::default() };
        assert!(Hierarchies::default().limit_new("/", &ContainerPlan { resources, ..plan() }).is_err());
    }

    #[test]
    fn a_process_is_moved_to_a_cgroup_that_limits_its_processors() {
        let root = tempfile::tempdir().unwrap();
        let unified = Hierarchies { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        for (list, is_direct) in [("\n", true), ("1\n", false)] {
            fs::write(root.path().join("cpuset.cpus"), list).unwrap();
            assert_eq!(unified.open_unified("/").unwrap().is_some(), is_direct, "{list}");
        }
    }

    #[test]
    fn an_exec_joins_the_first_process_if_the_container_has_divided_its_cgroup() {
        let root = tempfile::tempdir().unwrap();
        let unified = Hierarchies { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        fs::create_dir(root.path().join("t")).unwrap();
        assert_eq!(unified.for_exec("/t", "0::/t/init\n"), "/t");
        fs::write(root.path().join("t/cgroup.subtree_control"), "memory\n").unwrap();
        assert_eq!(unified.for_exec("/t", "0::/t/init\n"), "/t/init");
        assert_eq!(unified.for_exec("/t", "0::/two\n"), "/t");
    }

    #[test]
    fn empty_lists_of_processors_are_filled_from_the_nearest_parent() {
        let root = tempfile::tempdir().unwrap();
        let files = [("", "0-7\n"), ("a", "2-3\n"), ("a/b", "\n"), ("a/b/c", "\n")];
        for (folder, list) in files {
            fs::create_dir_all(root.path().join(folder)).unwrap();
            fs::write(root.path().join(folder).join("cpus"), list).unwrap();
        }
        inherit(&root.path().join("a/b/c"), "cpus").unwrap();
        let lists = files.map(|(folder, _)| fs::read_to_string(root.path().join(folder).join("cpus")).unwrap());
        assert_eq!(lists, ["0-7\n", "2-3\n", "2-3\n", "2-3\n"]);
    }

    #[test]
    fn a_host_without_the_memory_controller_refuses_only_memory_limits() {
        let root = tempfile::tempdir().unwrap();
        let unified = Hierarchies { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        fs::write(root.path().join("cgroup.controllers"), "cpuset cpu io pids\n").unwrap();
        let reserved = PlannedResources { memory_reservation_bytes: 100, ..PlannedResources::default() };
        unified.limit("/", &reserved).unwrap();
        unified.limit_new("/", &ContainerPlan { resources: reserved, ..plan() }).unwrap();
        assert!(!root.path().join("memory.low").exists() && !root.path().join("memory.max").exists());
        assert!(unified.ignores_memory_reservation("/probe"));

        let limited = PlannedResources { memory_bytes: 200, cpu_quota_us: 50_000, ..PlannedResources::default() };
        let updated = unified.limit("/", &limited);
        for result in [updated, unified.limit_new("/", &ContainerPlan { resources: limited, ..plan() })] {
            assert!(result.unwrap_err().to_string().contains("cgroup_enable=memory"));
        }
        assert!(text(&root.path().join("cpu.max")).starts_with("max"), "a refused update changes nothing");
    }
}
