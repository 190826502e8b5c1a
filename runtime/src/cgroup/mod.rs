//! Creates, limits, kills, reads and removes cgroups.
//!
//! Works with cgroup version 1, version 2 and hybrid systems. The hierarchies are read from this process's mount table.

mod devices;
mod disks;
mod join;
mod usage;

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rswarm_types::sort::SortExt;
use rustix::process::{Pid, Signal, kill_process};

use crate::plan::{ContainerPlan, PlannedResources};

pub(crate) use devices::DeviceRule;
pub use usage::{DeviceUsage, InterfaceUsage, NS_PER_TICK, Packets, Usage, interfaces};

/// The folder in which hosts and containers mount cgroups.
pub(crate) const CGROUPS: &str = "/sys/fs/cgroup";
/// Maximum time until a cgroup is empty after SIGKILL, or can be removed after that.
const SETTLE_MAX: Duration = Duration::from_secs(5);
const STEP: Duration = Duration::from_millis(4);
/// Maximum number of attempts to create a folder if another process removes its parent in the meantime.
const MAKE_TRIES: u32 = 50;

/// The mounted cgroup hierarchies of this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hierarchies {
    /// Hierarchies of version 1: controllers (or `name=…`) and mount point.
    pub v1: Vec<(String, PathBuf)>,
    pub v2: Option<PathBuf>,
}

impl Hierarchies {
    pub fn of_this_machine() -> io::Result<Self> {
        Ok(Self::parse(&crate::proc::text("/proc/self/mountinfo")?))
    }

    fn parse(mountinfo: &str) -> Self {
        let mut found = Self::default();
        let mut devices = Vec::new();
        for line in mountinfo.lines() {
            let Some((left, right)) = line.split_once(" - ") else { continue };
            let left: Vec<&str> = left.split(' ').collect();
            let right: Vec<&str> = right.split(' ').collect();
            let (Some(device), Some(root), Some(point)) = (left.get(2), left.get(3), left.get(4)) else { continue };
            let (Some(kind), Some(options)) = (right.first(), right.get(2)) else { continue };
            // A host that is itself a container may have only a part of each hierarchy of version 1.
            let is_usable =
                *root == "/" || (*kind == "cgroup" && Path::new(point).parent() == Some(Path::new(CGROUPS)));
            if !is_usable || !kind.starts_with("cgroup") || devices.contains(device) {
                continue;
            }
            devices.push(device);
            if *kind == "cgroup2" {
                found.v2 = Some(PathBuf::from(point));
            } else {
                let generic = ["rw", "ro", "xattr", "noprefix", "clone_children"];
                let controllers: Vec<&str> =
                    options.split(',').filter(|o| !generic.contains(o) && !o.starts_with("release_agent")).collect();
                found.v1.push((controllers.join(","), PathBuf::from(point)));
            }
        }
        found
    }

    /// Returns the mount point of version 2 if that is the host's main hierarchy. Some programs mount a single
    /// controller of version 1 on such hosts.
    pub fn unified(&self) -> Option<&Path> {
        self.v2.as_deref().filter(|point| self.v1.is_empty() || *point == Path::new(CGROUPS))
    }

    fn points(&self) -> impl Iterator<Item = &PathBuf> {
        self.v1.iter().map(|(_, point)| point).chain(&self.v2)
    }

    fn v1_with(&self, controller: &str) -> Option<&PathBuf> {
        self.v1.iter().find(|(all, _)| all.split(',').any(|c| c == controller)).map(|(_, point)| point)
    }

    /// Returns whether the memory controller is off, as it is by default in Raspberry Pi OS.
    fn lacks_memory(&self) -> bool {
        let is_missing = |point: &PathBuf| {
            let listed = fs::read_to_string(point.join("cgroup.controllers"));
            listed.is_ok_and(|names| !names.split_whitespace().any(|name| name == "memory"))
        };
        self.v1_with("memory").is_none() && self.v2.as_ref().is_none_or(is_missing)
    }

    /// Refuses a memory limit that this host cannot enforce.
    fn check_memory_limit(&self, wanted: &PlannedResources) -> io::Result<()> {
        if wanted.memory_bytes > 0 && self.lacks_memory() {
            return Err(io::Error::other(
                "a memory limit needs the cgroup controller memory: add cgroup_enable=memory to the kernel's command line",
            ));
        }
        Ok(())
    }

    /// Creates the cgroup in all hierarchies, so that its parent is not removed while a container starts.
    pub fn make(&self, cgroup: &str) -> io::Result<()> {
        for point in self.points() {
            let path = below(point, cgroup);
            let mut tries = 0;
            while let Err(error) = fs::create_dir_all(&path) {
                tries += 1;
                if error.kind() != ErrorKind::NotFound || tries > MAKE_TRIES {
                    return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
                }
            }
        }
        if let Some(v2) = self.unified() {
            share_controllers(v2, &below(v2, cgroup));
        }
        Ok(())
    }

    /// Returns whether the kernel ignores memory reservations. Newer kernels accept the soft limit of version 1, but do
    /// not store it. `probe` is an unused cgroup, which this function creates and removes.
    pub fn ignores_memory_reservation(&self, probe: &str) -> bool {
        const BYTES: &str = "33554432";
        let Some(folder) = self.v1_with("memory").map(|point| below(point, probe)) else { return self.lacks_memory() };
        let file = folder.join("memory.soft_limit_in_bytes");
        let stored = fs::create_dir(&folder).map(|()| fs::write(&file, BYTES).and_then(|()| fs::read_to_string(&file)));
        let _ = fs::remove_dir(&folder);
        stored.is_ok_and(|stored| !stored.is_ok_and(|text| text.trim() == BYTES))
    }

    /// Applies the limits of a new container that OCI runtimes omit or set differently.
    ///
    /// # Errors
    ///
    /// Names the limit that the kernel rejects.
    pub fn limit_rest(&self, cgroup: &str, plan: &ContainerPlan) -> Result<(), String> {
        self.limit_swap(cgroup, &plan.resources).map_err(|error| format!("cannot set the swap limit: {error}"))?;
        // Some OCI runtimes convert the CPU shares to another weight than `container update`.
        let shared = self.set_cpu_shares(cgroup, plan.resources.cpu_shares);
        shared.map_err(|error| format!("cannot set the CPU shares: {error}"))?;
        // Version 2 always kills processes that run out of memory. The client has printed a warning about this.
        if let Some(point) = self.v1_with("memory").filter(|_| plan.host.keeps_out_of_memory) {
            let path = below(point, cgroup).join("memory.oom_control");
            fs::write(&path, "1").map_err(|error| format!("--oom-kill-disable: {}: {error}", path.display()))?;
        }
        if plan.resources.processes == 0 {
            self.spare_processes(cgroup);
        }
        self.limit_disks(cgroup, &plan.host.disk_limits)
    }

    /// Keeps a quarter of the host's processes from a container without a limit, so that a fork bomb leaves room for the
    /// others. A lower limit could stop a program with many threads on a small host.
    fn spare_processes(&self, cgroup: &str) {
        let above: Vec<_> =
            Path::new(cgroup).ancestors().skip(1).map(|own| self.counters(&own.to_string_lossy())).collect();
        let total = rswarm_metrics::Room::of_processes(&above).total;
        let file = self.v1_with("pids").or(self.v2.as_ref()).map(|point| below(point, cgroup).join("pids.max"));
        // Nobody has asked for this limit, so a host without the controller still runs the container.
        if let Some(file) = file.filter(|file| total > 0 && file.exists()) {
            let _ = fs::write(file, (total - total / 4).to_string());
        }
    }

    /// Sets the swap limit of a container with a memory limit, which OCI runtimes omit or set incorrectly. Kernels
    /// without swap accounting do not have the file, and the limit is then ignored, as in Docker.
    ///
    /// # Errors
    ///
    /// If the kernel rejects the limit.
    fn limit_swap(&self, cgroup: &str, wanted: &PlannedResources) -> io::Result<()> {
        let (memory, swap) = (wanted.memory_bytes, wanted.swap_bytes);
        let (folder, limits) = match (self.v1_with("memory"), &self.v2) {
            (Some(point), _) => {
                // Version 1 limits memory and swap together, and only version 1 has this file.
                let together = swap.filter(|_| memory > 0).map(|swap| memory.saturating_add(swap));
                let swappiness = wanted.swappiness.map(u64::from);
                (below(point, cgroup), [("memory.memsw.limit_in_bytes", together), ("memory.swappiness", swappiness)])
            }
            (None, Some(point)) => {
                let swap = swap.filter(|_| memory > 0);
                (below(point, cgroup), [("memory.swap.max", swap), ("memory.swappiness", None)])
            }
            (None, None) => return Ok(()),
        };
        for (file, value) in limits {
            let path = folder.join(file);
            if let Some(value) = value.filter(|_| path.exists()) {
                fs::write(&path, value.to_string())
                    .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
            }
        }
        Ok(())
    }

    /// On hybrid systems, moves this process to the cgroup in the unified hierarchy, so that all processes that an
    /// OCI runtime starts can be killed at once. Returns the previous cgroup.
    pub fn enter_unified(&self, cgroup: &str) -> io::Result<Option<PathBuf>> {
        let (Some(v2), false) = (&self.v2, self.v1.is_empty()) else { return Ok(None) };
        let own = crate::proc::text("/proc/self/cgroup")?;
        let own = own.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
        fs::write(below(v2, cgroup).join("cgroup.procs"), "0")?;
        Ok(Some(below(v2, own)))
    }

    /// Kills all processes in the cgroup and waits until it is empty. A missing cgroup counts as empty.
    ///
    /// # Errors
    ///
    /// `TimedOut` if a process survives SIGKILL.
    pub fn kill(&self, cgroup: &str) -> io::Result<()> {
        let since = Instant::now();
        let freezer = self.v1_with("freezer").map(|point| below(point, cgroup).join("freezer.state"));
        loop {
            if let Some(v2) = &self.v2 {
                let _ = fs::write(below(v2, cgroup).join("cgroup.kill"), "1");
            }
            if self.processes(cgroup)?.is_empty() {
                return Ok(());
            }
            // Freeze the cgroup, so that no new processes are created between listing and killing them.
            let set = |state: &str| freezer.as_ref().map(|path| fs::write(path, state));
            set("FROZEN");
            let listed = self.processes(cgroup);
            for pid in listed.iter().flatten() {
                let _ = kill_process(*pid, Signal::KILL);
            }
            set("THAWED");
            if since.elapsed() > SETTLE_MAX {
                return Err(io::Error::new(
                    ErrorKind::TimedOut,
                    format!("processes of cgroup {cgroup} survive SIGKILL: {:?}", listed?),
                ));
            }
            sleep(STEP);
        }
    }

    /// Returns all processes in the cgroup and below it, in all hierarchies.
    ///
    /// # Errors
    ///
    /// If an existing list cannot be read.
    pub fn processes(&self, cgroup: &str) -> io::Result<Vec<Pid>> {
        let (mut all, mut failure) = (Vec::new(), None);
        for point in self.points() {
            walk(&below(point, cgroup), &mut |folder| {
                match fs::read_to_string(folder.join("cgroup.procs")) {
                    Ok(listed) => all.extend(listed.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?))),
                    // A threaded cgroup has no list. Its parent lists its processes.
                    Err(error) if crate::proc::is_gone(&error) || error.raw_os_error() == Some(libc::EOPNOTSUPP) => {}
                    Err(error) => failure = Some(error),
                }
            });
        }
        all.order_by_key(|pid| pid.as_raw_nonzero());
        all.dedup();
        failure.map_or(Ok(all), Err)
    }

    /// Returns how many processes of the cgroup the kernel has killed for lack of memory.
    pub fn oom_kills(&self, cgroup: &str) -> u64 {
        let count = |path: PathBuf| -> u64 {
            let text = fs::read_to_string(path).unwrap_or_default();
            text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok()).unwrap_or(0)
        };
        match self.v1_with("memory") {
            Some(point) => count(below(point, cgroup).join("memory.oom_control")),
            None => self.v2.as_ref().map_or(0, |point| count(below(point, cgroup).join("memory.events"))),
        }
    }

    /// Removes the cgroup, and with `and_parents` all parents that become empty. Kills the processes that are left.
    ///
    /// # Errors
    ///
    /// If a process survives SIGKILL.
    pub fn remove(&self, cgroup: &str, and_parents: bool) -> io::Result<()> {
        for point in self.points() {
            let path = below(point, cgroup);
            let mut folders = Vec::new();
            // The kernel removes only an empty cgroup, so there is usually no need to look for processes.
            if fs::remove_dir(&path).is_err_and(|error| error.kind() != ErrorKind::NotFound) {
                self.kill(cgroup)?;
                walk(&path, &mut |folder| folders.push(folder.to_owned()));
            }
            let since = Instant::now();
            for folder in folders.into_iter().rev() {
                loop {
                    match fs::remove_dir(&folder) {
                        Ok(()) => break,
                        Err(e) if e.kind() == ErrorKind::NotFound => break,
                        // The last process is still exiting.
                        Err(e) if e.kind() == ErrorKind::ResourceBusy && since.elapsed() < SETTLE_MAX => sleep(STEP),
                        Err(e) => return Err(io::Error::new(e.kind(), format!("{}: {e}", folder.display()))),
                    }
                }
            }
            let mut above = path.parent().filter(|_| and_parents);
            while let Some(folder) = above.filter(|folder| *folder != point) {
                if fs::remove_dir(folder).is_err() {
                    break;
                }
                above = folder.parent();
            }
        }
        Ok(())
    }
}

/// Returns the absolute path of a parent cgroup that a user has named: a path, or a slice of systemd such as
/// `a-b.slice`, which is in `a.slice`.
pub(crate) fn parent_path(name: &str) -> String {
    let Some(slice) = name.strip_suffix(".slice").filter(|slice| !slice.contains('/')) else {
        return format!("/{}", name.trim_matches('/'));
    };
    // The name of the root slice is `-`.
    let ends = slice.match_indices('-').map(|(at, _)| at).chain([slice.len()]).filter(|at| *at > 0 && slice != "-");
    ends.map(|end| format!("/{}.slice", &slice[..end])).collect()
}

/// Enables all controllers for a cgroup, starting at the root. In version 2, a cgroup only has the files for a limit if
/// its parent enables the controller.
///
/// Errors are ignored here, because setting the limit reports them.
fn share_controllers(root: &Path, cgroup: &Path) {
    let mut above: Vec<&Path> = cgroup.ancestors().skip(1).take_while(|folder| folder.starts_with(root)).collect();
    above.reverse();
    for folder in above {
        let controllers = fs::read_to_string(folder.join("cgroup.controllers")).unwrap_or_default();
        let enabled = fs::read_to_string(folder.join("cgroup.subtree_control")).unwrap_or_default();
        // Enable them one by one, because an error would affect all controllers in the request.
        for controller in controllers.split_whitespace().filter(|one| !enabled.split_whitespace().any(|on| on == *one))
        {
            let _ = fs::write(folder.join("cgroup.subtree_control"), format!("+{controller}"));
        }
    }
}

fn below(point: &Path, cgroup: &str) -> PathBuf {
    point.join(cgroup.trim_start_matches('/'))
}

/// Visits a folder and all its subfolders, parents first.
fn walk(path: &Path, visit: &mut dyn FnMut(&Path)) {
    let Some(folder) = fs::metadata(path).ok().filter(fs::Metadata::is_dir) else { return };
    visit(path);
    // Each subfolder adds a link to these two. Most cgroups have no subfolder, but dozens of files.
    if folder.nlink() == 2 {
        return;
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            walk(&entry.path(), visit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::PlannedHost;
    use crate::plan::tests::plan;

    #[test]
    fn a_new_cgroup_gets_the_controllers_of_its_parents() {
        let root = tempfile::tempdir().unwrap();
        let file = |path: &str| root.path().join(path);
        fs::create_dir(file("p")).unwrap();
        fs::write(file("cgroup.controllers"), "cpu memory\n").unwrap();
        fs::write(file("p/cgroup.controllers"), "memory\n").unwrap();
        let unified = Hierarchies { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        unified.make("/p/t").unwrap();
        // A regular file only contains the last value.
        assert_eq!(fs::read_to_string(file("cgroup.subtree_control")).unwrap(), "+memory");
        assert_eq!(fs::read_to_string(file("p/cgroup.subtree_control")).unwrap(), "+memory");
        assert!(file("p/t").is_dir() && !file("p/t/cgroup.subtree_control").exists());
    }

    #[test]
    fn parents_are_paths_or_slices_of_systemd() {
        for (name, path) in [
            ("/jobs/", "/jobs"),
            ("jobs/night", "/jobs/night"),
            ("/", "/"),
            ("user.slice", "/user.slice"),
            ("user-1000.slice", "/user.slice/user-1000.slice"),
            ("a-b-c.slice", "/a.slice/a-b.slice/a-b-c.slice"),
            ("-.slice", ""),
        ] {
            assert_eq!(parent_path(name), path, "{name}");
        }
    }

    #[test]
    fn swap_is_limited_where_the_kernel_counts_it() {
        let check = |version: u32, files: &[&str], swap: Option<u64>, expected: &[&str]| {
            let root = tempfile::tempdir().unwrap();
            let folder = root.path().join("p/t");
            fs::create_dir_all(&folder).unwrap();
            files.iter().for_each(|file| fs::write(folder.join(file), "").unwrap());
            let point = root.path().to_owned();
            let hierarchies = match version {
                1 => Hierarchies { v1: vec![("memory".into(), point)], v2: None },
                _ => Hierarchies { v1: Vec::new(), v2: Some(point) },
            };
            let wanted = PlannedResources {
                memory_bytes: 100,
                swap_bytes: swap,
                swappiness: Some(7),
                ..PlannedResources::default()
            };
            hierarchies.limit_swap("/p/t", &wanted).unwrap();
            let texts: Vec<String> = files.iter().map(|file| fs::read_to_string(folder.join(file)).unwrap()).collect();
            assert_eq!(texts, expected, "version {version}, {swap:?}");
            assert_eq!(fs::read_dir(&folder).unwrap().count(), files.len());
        };
        let version_1 = ["memory.memsw.limit_in_bytes", "memory.swappiness"];
        check(1, &version_1, Some(100), &["200", "7"]);
        check(1, &version_1, Some(0), &["100", "7"]);
        check(1, &version_1, None, &["", "7"]);
        check(1, &[], Some(100), &[]);
        check(2, &["memory.swap.max"], Some(0), &["0"]);
        check(2, &["memory.swap.max"], None, &[""]);
        check(2, &[], Some(100), &[]);
    }

    #[test]
    fn the_oom_killer_can_be_disabled_where_the_kernel_supports_it() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("p/t")).unwrap();
        let host = PlannedHost { keeps_out_of_memory: true, ..PlannedHost::default() };
        let plan = ContainerPlan { host, ..plan() };
        let point = root.path().to_owned();
        Hierarchies { v1: Vec::new(), v2: Some(point.clone()) }.limit_rest("/p/t", &plan).unwrap();
        assert_eq!(fs::read_dir(root.path().join("p/t")).unwrap().count(), 0);
        Hierarchies { v1: vec![("memory".into(), point)], v2: None }.limit_rest("/p/t", &plan).unwrap();
        assert_eq!(fs::read_to_string(root.path().join("p/t/memory.oom_control")).unwrap(), "1");
    }

    #[test]
    fn where_version_1_has_the_controllers_version_2_is_left_as_it_is() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cgroup.controllers"), "rdma\n").unwrap();
        let v1 = tempfile::tempdir().unwrap();
        let hybrid = Hierarchies { v1: vec![("cpu".into(), v1.path().to_owned())], v2: Some(root.path().to_owned()) };
        hybrid.make("/p/t").unwrap();
        assert!(!root.path().join("cgroup.subtree_control").exists());
    }

    #[test]
    fn hierarchies_are_read_from_the_mount_table() {
        let hybrid = "\
25 30 0:22 / /sys/fs/cgroup ro,nosuid - tmpfs tmpfs rw,mode=755
26 25 0:23 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct
27 25 0:24 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,release_agent=/x,name=systemd
28 25 0:25 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw,nsdelegate
29 25 0:23 / /mnt/again rw - cgroup cgroup rw,cpu,cpuacct
30 25 0:26 /sub /mnt/part rw - cgroup cgroup rw,pids
31 25 0:26 /sub /sys/fs/cgroup/pids rw - cgroup cgroup rw,pids
";
        let found = Hierarchies::parse(hybrid);
        assert_eq!(
            found.v1,
            [
                ("cpu,cpuacct".to_owned(), PathBuf::from("/sys/fs/cgroup/cpu,cpuacct")),
                ("name=systemd".to_owned(), PathBuf::from("/sys/fs/cgroup/systemd")),
                ("pids".to_owned(), PathBuf::from("/sys/fs/cgroup/pids")),
            ]
        );
        assert_eq!(found.v2, Some(PathBuf::from("/sys/fs/cgroup/unified")));
        let unified = Hierarchies::parse("28 25 0:25 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n");
        assert!(unified.v1.is_empty() && unified.unified().is_some() && found.unified().is_none());
        assert!(Hierarchies { v1: found.v1, ..unified }.unified().is_some());
    }
}
