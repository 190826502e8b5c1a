//! Data that the tasks of a service keep on their nodes, and how long a slot waits for it.

use std::path::Path;
use std::time::Duration;

use super::{Mount, MountKind, Platform, ServiceSpec, VolumeOptions};
use crate::id::{NodeId, ServiceId, TaskId};
use crate::parse::{ParseError, format_duration, parse_duration};
use crate::task::Slot;
use crate::template::{self, Subject};

/// Value of `--volume-wait forever`: no time limit.
pub const FOREVER: Duration = Duration::from_nanos(u64::MAX);
const FOREVER_WORD: &str = "forever";
/// Template that stands for the slot number of a task.
pub const SLOT: &str = "{{.Task.Slot}}";

/// Returns whether a volume has this name, in which the slot template stands for any number.
#[must_use]
pub fn is_instance_of(source: &str, volume: &str) -> bool {
    let Some((start, end)) = source.split_once(SLOT) else { return source == volume };
    let number = volume.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
    number.is_some_and(|number| number.parse::<u64>().is_ok())
}
/// Paths that services often mount for writing, although they store nothing there.
const WITHOUT_DATA: [&str; 7] = ["/dev", "/etc/localtime", "/etc/timezone", "/proc", "/run", "/sys", "/var/run"];
/// File systems on a server, with the same content on every node.
const FILE_SERVERS: [&str; 8] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "lustre", "9p"];
/// Cluster file systems and further file servers, as the kernel's list of mounts names them.
#[rustfmt::skip]
const CLUSTER_FILE_SYSTEMS: [&str; 19] = [
    "afs", "beegfs", "gfs2", "gpfs", "ocfs2", "virtiofs", "fuse.ceph", "fuse.ceph-fuse", "fuse.gcsfuse", "fuse.glusterfs",
    "fuse.juicefs", "fuse.lizardfs", "fuse.mfs", "fuse.moosefs", "fuse.rclone", "fuse.s3fs", "fuse.seaweedfs", "fuse.sshfs",
    "smbfs",
];
/// Paths that belong to the system, although the paths inside them may have data.
const SYSTEM_PATHS: [&str; 4] = ["/", "/etc/hostname", "/etc/localtime", "/etc/timezone"];
/// Folders whose whole content belongs to the system, except for the disks that are mounted there.
const SYSTEM_TREES: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/var/lib/docker", "/var/run"];

/// Returns whether other nodes find the same files in a file system of this type.
#[must_use]
pub fn is_shared_file_system(kind: &str) -> bool {
    FILE_SERVERS.contains(&kind) || CLUSTER_FILE_SYSTEMS.contains(&kind)
}

/// Returns the folder of the system that contains a path of the host.
#[must_use]
pub fn system_tree(path: &str) -> Option<&'static str> {
    SYSTEM_TREES.into_iter().find(|tree| Path::new(path).starts_with(tree))
}

/// Returns the paths and folders that belong to the system.
pub fn system_paths() -> impl Iterator<Item = &'static str> {
    SYSTEM_PATHS.into_iter().chain(SYSTEM_TREES)
}

/// Returns whether a path of the host has no user's data, as far as its name shows that.
#[must_use]
pub fn is_system_path(path: &str) -> bool {
    SYSTEM_PATHS.iter().any(|own| Path::new(path) == Path::new(own))
        || system_tree(path).is_some()
        || path.ends_with(".sock")
}

/// Returns whether a volume of the local driver with this [`storage`](crate::volume::storage) is on a file server.
#[must_use]
pub fn is_file_server(storage: &str) -> bool {
    storage.split_once(' ').is_some_and(|(kind, _)| FILE_SERVERS.contains(&kind))
}

impl ServiceSpec {
    /// Returns the mounts whose data stays on the node when a task moves to another one.
    ///
    /// These are named volumes, except volumes on a file server. Folders of the host count only if the user sets
    /// `--volume-wait`: otherwise, they may be shared storage or have the same content on every node.
    pub fn data(&self) -> impl Iterator<Item = &Mount> {
        let waits = self.task.placement.volume_wait.is_some();
        let is_kept = move |mount: &&Mount| match mount.kind {
            MountKind::Volume if mount.source.is_empty() => false,
            MountKind::Volume => match mount.volume.content() {
                Content::Node => true,
                Content::HostFolder => waits,
                Content::Elsewhere => false,
            },
            MountKind::Bind => waits,
            MountKind::Tmpfs | MountKind::Image => false,
        };
        self.task.container.mounts.iter().filter(is_kept)
    }

    /// Returns the mounts of volumes that have a name.
    pub fn named_volumes(&self) -> impl Iterator<Item = &Mount> {
        self.task.container.mounts.iter().filter(|mount| mount.is_named_volume())
    }

    /// Returns the mounts that can belong to a group of volumes: named volumes, and folders that stand for one.
    pub fn volume_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.task.container.mounts.iter().filter(|mount| mount.is_named_volume() || !mount.bind.volume.is_empty())
    }

    /// Returns the mount at a path in the container.
    pub fn mount_at(&self, path: &str) -> Option<&Mount> {
        self.task.container.mounts.iter().find(|mount| mount.is_at(path))
    }

    /// Returns whether the service's constraints allow a node.
    pub fn allows(&self, node: &crate::node::Node) -> bool {
        let matches = |text: &String| crate::constraint::Constraint::parse(text).is_ok_and(|rule| rule.matches(node));
        self.task.placement.constraints.iter().all(matches)
    }

    /// Returns the names of a slot's volumes, except those that differ from node to node or from task to task.
    pub fn volume_names(&self, service: ServiceId, slot: Slot) -> Vec<String> {
        self.volume_mounts().filter_map(|mount| self.volume_name(mount, service, slot)).collect()
    }

    /// Returns the name of a mount's volume in a slot. `None` if it depends on the node or the task.
    pub fn volume_name(&self, mount: &Mount, service: ServiceId, slot: Slot) -> Option<String> {
        let source = mount.volume_source();
        if !source.contains("{{") {
            return Some(source.clone());
        }
        let rest = if matches!(slot, Slot::Number(_)) { source.replace(".Task.Slot", "") } else { source.clone() };
        if rest.contains(".Task") || rest.contains(".Node") {
            return None;
        }
        // The template engine is slow, and stateful services do not need it.
        let name = source.replace(SLOT, &slot.to_string());
        if !name.contains("{{") {
            return Some(name);
        }
        let (node, task, platform) = (NodeId(0), TaskId(0), &Platform::default());
        Some(template::source(&Subject { node, hostname: "", platform, service, spec: self, task, slot }, mount))
    }

    /// Returns the volumes whose location the cluster records for a slot, with their mounts.
    ///
    /// A global service has a volume on each node. A plugin may have the same data everywhere. The read-only volume of a
    /// stateful service must not tie all its replicas to one node.
    pub fn located_volumes(&self, service: ServiceId, slot: Slot) -> Vec<(String, &Mount)> {
        let counts = |mount: &&Mount| {
            mount.is_plain_volume() && !self.mode.is_global() && !(self.is_stateful && mount.read_only)
        };
        self.named_volumes()
            .filter(counts)
            .filter_map(|mount| Some((self.volume_name(mount, service, slot)?, mount)))
            .collect()
    }

    /// Returns the host's folders in which tasks may keep data.
    pub fn written_folders(&self) -> impl Iterator<Item = &str> {
        let paths = self.task.container.mounts.iter().filter(|mount| !mount.read_only).filter_map(Mount::host_path);
        let is_of_system = |path: &str| WITHOUT_DATA.iter().any(|system| Path::new(path).starts_with(system));
        paths.map(String::as_str).filter(move |path| *path != "/" && !path.ends_with(".sock") && !is_of_system(path))
    }

    /// Returns the writable mounts of host paths that belong to no project, with these paths.
    pub fn written_host_paths(&self) -> impl Iterator<Item = (&Mount, &String)> {
        let is_of_host = |mount: &&Mount| mount.bind.project_path.is_empty() && mount.bind.volume.is_empty();
        let mounts = self.task.container.mounts.iter().filter(is_of_host);
        mounts
            .filter(|mount| !mount.read_only && !mount.is_time_zone())
            .filter_map(|mount| Some((mount, mount.host_path()?)))
    }

    /// Returns whether tasks can write this path of their host, or a part of it. A mount of `/` does not count.
    pub fn reaches(&self, path: &str) -> bool {
        let sources = self.task.container.mounts.iter().filter(|mount| !mount.read_only).filter_map(Mount::host_path);
        sources.filter(|source| *source != "/").any(|source| match source.split_once("{{") {
            Some((start, _)) => path.starts_with(start) || Path::new(start).starts_with(path),
            None => Path::new(source).starts_with(path) || Path::new(path).starts_with(source),
        })
    }

    /// Returns whether the service's deployers can change the files behind a mount, through this mount or another one.
    pub fn may_change(&self, mount: &Mount) -> bool {
        let is_of_project = |stack: &str| mount.is_named_volume() && super::is_project_volume(stack, &mount.source);
        !mount.read_only || self.stack().is_some_and(is_of_project)
    }

    /// Returns whether each slot is the only one with the data of a mount. Interchangeable replicas can do without
    /// the volume of their node.
    pub fn has_slots_own(&self, mount: &Mount) -> bool {
        let is_alone = self.tasks_at_most() <= 1 || self.mode == super::ServiceMode::Replicated { replicas: 1 };
        !self.mode.is_global()
            && (is_alone || self.is_stateful && !mount.read_only || mount.source.contains(".Task.Slot"))
            && self.volume_name(mount, ServiceId::NONE, Slot::Number(1)).is_some()
    }

    /// Returns the mounts in which each slot writes data of its own to its node's disk, as far as the spec shows that.
    pub fn own_data(&self) -> impl Iterator<Item = &Mount> {
        let written = self.task.container.mounts.iter().filter(|mount| !mount.read_only);
        written.filter(|mount| mount.seems_on_own_disk() && self.has_slots_own(mount))
    }

    /// Returns the writable named volume that an image's `VOLUME` is a part of. A project keeps such a `VOLUME` apart.
    pub fn volume_around(&self, path: &str) -> Option<&Mount> {
        let path = Path::new(path);
        let around = self.task.container.mounts.iter().filter(|mount| path.starts_with(&mount.target));
        let nearest = around.max_by_key(|mount| Path::new(&mount.target).components().count())?;
        let is_inside = nearest.is_named_volume() && !nearest.read_only && Path::new(&nearest.target) != path;
        (is_inside && !self.is_compose()).then_some(nearest)
    }

    /// Returns whether a slot of this spec and one of another write the same volume or folder, if they are on one node.
    pub fn writes_with(&self, own: (ServiceId, Slot), other: &Self, theirs: (ServiceId, Slot)) -> bool {
        let written = |spec: &Self, (service, slot)| -> Vec<String> {
            let volumes = spec.named_volumes().filter(|mount| !mount.read_only);
            let names = volumes.filter_map(|mount| spec.volume_name(mount, service, slot));
            names.chain(spec.written_folders().map(|path| path.replace(SLOT, &slot.to_string()))).collect()
        };
        let own = written(self, own);
        written(other, theirs).iter().any(|name| own.contains(name)) || self.shares_project_path(other)
    }

    /// Returns whether two services write one path of their project, whose folder may have been renamed in between.
    fn shares_project_path(&self, other: &Self) -> bool {
        let is_written = |mount: &&Mount| !mount.read_only && !mount.bind.project_path.is_empty();
        let is_shared = |own: &Mount| {
            let mut theirs = other.task.container.mounts.iter().filter(is_written);
            theirs.any(|mount| mount.bind.project_path == own.bind.project_path && mount.source != own.source)
        };
        self.stack() == other.stack() && self.task.container.mounts.iter().filter(is_written).any(is_shared)
    }

    /// Returns how many tasks may run at once; for a global service, on one node.
    pub fn tasks_at_most(&self) -> u64 {
        match self.mode {
            super::ServiceMode::Replicated { replicas } => {
                self.autoscale.as_ref().map_or(replicas, |scale| scale.max.into())
            }
            super::ServiceMode::ReplicatedJob { completions, max_concurrent: 0 } => completions,
            super::ServiceMode::ReplicatedJob { completions, max_concurrent } => completions.min(max_concurrent),
            super::ServiceMode::Global | super::ServiceMode::GlobalJob => 1,
        }
    }

    /// Returns the volumes that several replicas write under one name.
    pub fn written_by_replicas(&self, service: ServiceId) -> Vec<String> {
        if self.tasks_at_most() < 2 {
            return Vec::new();
        }
        let [first, second] = [1, 2].map(|slot| self.located_volumes(service, Slot::Number(slot)));
        first.into_iter().filter(|one| !one.1.read_only && second.contains(one)).map(|(name, _)| name).collect()
    }

    /// Returns whether a task comes back to the data of a mount. A job may write to another backup disk each time,
    /// and interchangeable replicas may use a scratch disk that each boot formats, unless they are databases.
    #[must_use]
    pub fn needs_same_disk(&self, mount: &Mount) -> bool {
        let is_interchangeable = (self.mode.is_global() || self.tasks_at_most() > 1) && self.asked_wait().is_none();
        let is_service = !self.mode.is_job();
        is_service && !is_interchangeable || (is_service || self.is_one_off()) && self.may_have_database_in(mount)
    }

    /// Returns whether tasks write to storage that other nodes may reach too: a file server, or a plugin's volume.
    pub fn writes_to_file_server(&self) -> bool {
        self.named_volumes().filter(|mount| !mount.read_only).any(|Mount { volume, .. }| {
            !volume.driver.is_empty() || volume.options.get("type").is_some_and(|kind| FILE_SERVERS.contains(&&**kind))
        })
    }

    /// Returns whether tasks write no volume and no folder of the host, so that two of them can run at once.
    pub fn is_stateless(&self) -> bool {
        let mut written = self.task.container.mounts.iter().filter(|mount| !mount.read_only);
        written.all(|mount| mount.kind != MountKind::Volume) && self.written_folders().next().is_none()
    }

    /// Returns whether two tasks on one node would write to the same files.
    pub fn writes_data(&self) -> bool {
        self.data().any(|mount| !mount.read_only)
    }

    /// Returns how long a slot waits for its data if the user made its node unavailable, for example with `drain`.
    /// `None` = it does not wait.
    ///
    /// Replicas of a stateful service always wait, because they cannot work without their data.
    pub fn asked_wait(&self) -> Option<Duration> {
        let is_bound = || self.is_stateful && self.data().next().is_some();
        self.task.placement.volume_wait.or_else(|| is_bound().then_some(FOREVER))
    }

    /// Makes a new service stateful: each replica gets its own volumes and the hostname `name-1`, `name-2`, …
    ///
    /// A hostname in the spec takes precedence. The service must not have any tasks yet.
    pub fn make_stateful(&mut self, name: &str) {
        self.is_stateful = true;
        let container = &mut self.task.container;
        if container.hostname.is_empty() {
            container.hostname = format!("{name}-{SLOT}");
        }
        container.mounts.iter_mut().for_each(Mount::divide);
    }
}

impl Mount {
    /// Returns the path of the host behind a bind mount, or behind a volume with `o=bind`.
    pub fn host_path(&self) -> Option<&String> {
        match self.kind {
            MountKind::Bind => Some(&self.source),
            MountKind::Volume if self.volume.content() == Content::HostFolder => self.volume.options.get("device"),
            MountKind::Volume | MountKind::Tmpfs | MountKind::Image => None,
        }
    }

    /// Returns whether the mount's data is on its node's own disk. Only the node sees what a path really leads to.
    pub fn seems_on_own_disk(&self) -> bool {
        if let Some(path) = self.host_path() {
            return !is_system_path(path) && !self.is_time_zone();
        }
        let is_shared = self.volume.options.get("type").is_some_and(|kind| is_shared_file_system(kind));
        self.is_named_volume() && self.volume.driver.is_empty() && self.volume.content() == Content::Node && !is_shared
    }

    /// Returns the volume that the mount's data belongs to, or else its source.
    pub fn volume_source(&self) -> &String {
        if self.bind.volume.is_empty() { &self.source } else { &self.bind.volume }
    }

    /// Returns a text that is equal for mounts of the same data; empty = the data has no name.
    pub fn data_name(&self) -> String {
        let whole = Path::new(&self.source).join(&self.volume.subpath);
        whole.components().collect::<std::path::PathBuf>().display().to_string()
    }

    /// Returns whether file systems may appear here while the container runs, perhaps through the container itself.
    #[must_use]
    pub fn receives_mounts(&self) -> bool {
        ["shared", "rshared", "slave", "rslave"].contains(&self.bind.propagation.as_str())
    }

    pub fn is_at(&self, path: &str) -> bool {
        Path::new(&self.target) == Path::new(path)
    }

    /// Returns whether this mounts the host's time zone, which every node has.
    pub fn is_time_zone(&self) -> bool {
        let is_zone = ["/etc/localtime", "/etc/timezone"].contains(&&*self.source)
            || self.source.starts_with("/usr/share/zoneinfo");
        self.kind == MountKind::Bind && is_zone
    }

    /// Returns whether this mounts a volume that is not anonymous.
    pub fn is_named_volume(&self) -> bool {
        self.kind == MountKind::Volume && !self.source.is_empty()
    }

    /// Returns whether this mounts a named volume that is a folder of rswarm on the node. Only those can be managed.
    pub fn is_plain_volume(&self) -> bool {
        let mounts_other = ["type", "device"].iter().any(|option| self.volume.options.contains_key(*option));
        self.is_named_volume() && self.volume.driver.is_empty() && !mounts_other
    }

    /// Gives each slot its own volume if tasks write to it: `data-1`, `data-2`, … instead of `data`.
    ///
    /// Volume names that already contain a template stay as they are.
    pub fn divide(&mut self) {
        let is_shared = self.read_only || self.source.is_empty() || self.source.contains("{{");
        if self.kind == MountKind::Volume && !is_shared && self.volume.content() == Content::Node {
            self.source = format!("{}-{SLOT}", self.source);
        }
    }
}

/// Location of a volume's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    /// On the node's disk. Volumes of plugins also count as such, because rswarm cannot tell where a plugin stores its
    /// data.
    Node,
    /// In a folder of the host that the user chose.
    HostFolder,
    /// On a file server or in memory. No data stays on the node.
    Elsewhere,
}

impl VolumeOptions {
    fn content(&self) -> Content {
        let option = |name: &str| self.options.get(name).map_or("", String::as_str);
        if !self.driver.is_empty() {
            return Content::Node;
        }
        match option("type") {
            "tmpfs" | "ramfs" => Content::Elsewhere,
            kind if FILE_SERVERS.contains(&kind) => Content::Elsewhere,
            _ if option("o").split(',').any(|word| matches!(word, "bind" | "rbind")) => Content::HostFolder,
            _ => Content::Node,
        }
    }
}

/// Parses `--volume-wait`: a duration or `forever`.
///
/// # Errors
/// Returns an error if the text is neither.
pub fn parse_wait(text: &str) -> Result<Duration, ParseError> {
    if text.eq_ignore_ascii_case(FOREVER_WORD) {
        return Ok(FOREVER);
    }
    parse_duration(text)
        .map_err(|error| ParseError { allowed: format!("{FOREVER_WORD}, or {}", error.allowed), ..error })
}

/// Formats a wait in the syntax of [`parse_wait`].
pub fn format_wait(wait: Duration) -> String {
    if wait == FOREVER { FOREVER_WORD.into() } else { format_duration(wait) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_mount;

    fn spec(mount: &str, volume_wait: Option<Duration>) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.task.container.mounts = vec![parse_mount(mount).unwrap()];
        spec.task.placement.volume_wait = volume_wait;
        spec
    }

    #[test]
    fn a_single_replica_owns_what_it_writes_to_its_nodes_disk() {
        for (mount, is_own, is_data_with_wait) in [
            ("src=db,target=/data", true, true),
            ("src=db,target=/data,readonly", false, false),
            ("src=db-{{.Node.Hostname}},target=/data", false, true),
            ("target=/cache", false, false),
            ("type=tmpfs,target=/run", false, false),
            ("type=bind,src=/srv/db,target=/data", true, true),
            ("type=bind,src=/etc/app,target=/data", true, true),
            ("type=bind,src=/,target=/host", false, true),
            ("type=bind,src=/etc/hostname,target=/name", false, true),
            ("type=bind,src=/var/lib/docker/volumes,target=/volumes", false, true),
            ("type=bind,src=/srv/agent.sock,target=/agent.sock", false, true),
            ("src=db,target=/data,volume-opt=type=nfs,volume-opt=device=:/db,volume-opt=o=addr=nas", false, false),
            ("src=db,target=/data,volume-opt=type=gfs2,volume-opt=device=/dev/san", false, true),
            ("src=db,target=/data,volume-opt=type=none,volume-opt=device=/srv,volume-opt=o=bind", true, true),
            ("src=db,target=/data,volume-opt=type=ext4,volume-opt=device=/dev/vdb", true, true),
            ("src=db,target=/data,volume-driver=rexray", false, true),
        ] {
            assert_eq!(spec(mount, None).own_data().count(), usize::from(is_own), "{mount}");
            assert_eq!(spec(mount, Some(FOREVER)).writes_data(), is_data_with_wait, "{mount}");
        }
        let replicas = ServiceSpec {
            mode: super::super::ServiceMode::Replicated { replicas: 2 },
            ..spec("src=db,target=/data", None)
        };
        assert_eq!(replicas.own_data().count(), 0);
    }

    #[test]
    fn an_images_volume_is_a_part_of_the_writable_named_volume_around_it() {
        for (mount, is_part) in [
            ("src=db,target=/var/lib", true),
            ("src=db,target=/var/lib/data/", false),
            ("src=db,target=/var/li", false),
            ("src=db,target=/var/lib,readonly", false),
            ("type=bind,src=/srv,target=/var/lib", false),
        ] {
            assert_eq!(spec(mount, None).volume_around("/var/lib/data").is_some(), is_part, "{mount}");
        }
    }

    #[test]
    fn replicas_of_a_stateful_service_have_volumes_of_their_own_and_wait_for_them() {
        let shared = ["src=a,target=/a,readonly", "type=bind,src=/a,target=/a", "src=a-{{.Node.Hostname}},target=/a"];
        for (mount, source) in [
            ("src=data,target=/data", "data-{{.Task.Slot}}"),
            (shared[0], "a"),
            (shared[1], "/a"),
            (shared[2], "a-{{.Node.Hostname}}"),
            ("src=db,target=/a,volume-opt=type=nfs,volume-opt=device=:/db,volume-opt=o=addr=nas", "db"),
        ] {
            let mut spec = spec(mount, None);
            spec.make_stateful("db");
            assert_eq!(spec.task.container.mounts[0].source, source);
            assert_eq!(spec.task.container.hostname, "db-{{.Task.Slot}}");
        }
        let mut db = spec("src=data,target=/data", None);
        db.make_stateful("db");
        db.mode = super::super::ServiceMode::Replicated { replicas: 3 };
        assert_eq!((db.own_data().count(), db.asked_wait()), (1, Some(FOREVER)));
    }

    #[test]
    fn a_volume_has_one_name_in_the_cluster_unless_it_depends_on_the_node_or_the_task() {
        for (source, expected) in [
            ("data", "data"),
            ("data-{{.Task.Slot}}", "data-2"),
            ("{{.Service.Name}}-{{ .Task.Slot }}", "db-2"),
            ("data-{{.Node.Hostname}}", ""),
            ("data-{{.Task.Slot}}-{{.Task.ID}}", ""),
        ] {
            let mut spec = ServiceSpec { name: "db".into(), ..spec("src=data,target=/data", None) };
            spec.task.container.mounts[0].source = source.into();
            assert_eq!(spec.volume_names(ServiceId(1), Slot::Number(2)).concat(), expected, "{source}");
        }
    }

    #[test]
    fn a_wait_is_a_duration_or_forever() {
        for text in ["15s", "1h0m0s", "0s", "forever"] {
            assert_eq!(format_wait(parse_wait(text).unwrap()), text);
        }
        assert_eq!(parse_wait("Forever").unwrap(), FOREVER);
        let error = parse_wait("always").unwrap_err().to_string();
        assert!(error.contains("allowed: forever, or a sequence of numbers"), "{error}");
    }
}
