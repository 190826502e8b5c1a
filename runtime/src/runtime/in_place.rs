//! Finds the containers that write a project's folders and data files. The gates treat them as users of a volume.
//!
//! Only paths count, and no spec, because standalone containers and those of older releases can write a folder too.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use rswarm_types::spec::ARCHIVE_ROOT;
use rswarm_types::volume::FolderInPlace;
use rustix::fs::{Mode, OFlags, ResolveFlags};

use super::{ContainerState, Inner, Runtime};
use crate::host_path::HostPaths;
use crate::plan::{ContainerPlan, MountSource};

/// A folder or file that has left its path while a container writes it.
pub struct ReplacedFolder {
    pub volume: String,
    pub path: PathBuf,
    container: String,
    /// Nobody can move it back.
    pub is_deleted: bool,
}

impl fmt::Display for ReplacedFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let advice = match self.is_deleted {
            true => "that is deleted, so restart the container, or restore a backup",
            false => "move that back",
        };
        let (path, container) = (self.path.display(), &self.container);
        write!(f, "{path} was replaced, and container {container} still writes the earlier one; {advice}")
    }
}

/// The writable bind mounts of a container.
#[derive(Clone, Default)]
pub(super) struct Binds {
    mounts: Vec<Bind>,
    /// The folders of its writable volumes. One with the option `bind` shows a path of the host.
    of_volumes: Vec<PathBuf>,
    /// Volume names of the folders in place that these mounts reach.
    pub volumes: Vec<String>,
}

#[derive(Clone)]
struct Bind {
    source: PathBuf,
    target: String,
}

/// A container that mounts a single file.
struct FileUser {
    id: String,
    targets: Vec<String>,
    /// The container's root folder, or its own layer after it has ended.
    root: PathBuf,
    started_ns: u64,
    ended_ns: u64,
}

impl Runtime {
    pub fn host_paths(&self) -> HostPaths {
        HostPaths(self.inner.config.containers_dir.clone())
    }

    /// Sets the folders in place. From now on, every container that can write one uses its volume. Blocks the thread.
    ///
    /// # Errors
    /// Returns an error if the plan of a container cannot be read.
    pub fn guard_folders(&self, folders: Vec<FolderInPlace>) -> io::Result<()> {
        let inner = &self.inner;
        if *inner.gates.folders.read().unwrap_or_else(PoisonError::into_inner) == folders {
            return Ok(());
        }
        let mut guarded = inner.gates.folders.write().unwrap_or_else(PoisonError::into_inner);
        inner.read_binds()?;
        let all = inner.table().binds.clone();
        for (id, binds) in all {
            let volumes = binds.reached(&folders, inner.live_root(&id).as_deref());
            if let Some(known) = inner.table().binds.get_mut(&id) {
                known.volumes = volumes;
            }
        }
        *guarded = folders;
        inner.update_starts();
        Ok(())
    }

    /// Returns the folders of these volumes that a container still writes, although they have left their paths, as after
    /// a fresh clone of a project. A copy of such a path would lack the data. Blocks the thread.
    ///
    /// # Errors
    /// If the files of a container cannot be read.
    pub fn replaced_folders(&self, volumes: &[String]) -> io::Result<Vec<ReplacedFolder>> {
        let mut folders = self.inner.gates.folders.read().unwrap_or_else(PoisonError::into_inner).clone();
        folders.retain(|folder| volumes.contains(&folder.volume));
        let (all, mut replaced) = (self.inner.table().binds.clone(), Vec::new());
        for (id, binds) in all {
            let Some(root) = self.inner.live_root(&id) else { continue };
            for bind in &binds.mounts {
                let mut around = folders.iter().filter(|own| bind.source.starts_with(&own.path)).peekable();
                if around.peek().is_none() || bind.shows(&bind.source, Some(&root)) {
                    continue;
                }
                // A container that ends meanwhile shows nothing at all.
                let Some(seen) = examine(&root, &bind.target)? else { continue };
                if bind.may_lack(&seen)
                    || seen.is_dir() && writes_deleted_file(&self.processes(&id).unwrap_or_default(), seen.dev())
                {
                    replaced.extend(around.map(|folder| ReplacedFolder {
                        volume: folder.volume.clone(),
                        path: bind.source.clone(),
                        container: id.clone(),
                        is_deleted: seen.nlink() == 0,
                    }));
                }
            }
        }
        Ok(replaced)
    }

    /// Looks beside the mount points of a volume's single file for a non-empty file with one of these suffixes, as
    /// SQLite creates them, that no copy can include. Returns its container and its path there. Blocks the thread.
    ///
    /// A copy includes a journal in the recorded layer of the file's only writer. With several writers, the copy could
    /// not say which of them gets the journal back.
    ///
    /// # Errors
    /// Returns an error if the files of a container cannot be read.
    pub fn find_stray_journal(
        &self,
        volume: &str,
        database: &Path,
        suffixes: &[&str],
    ) -> io::Result<Option<(String, String)>> {
        let users = self.inner.file_users(volume)?;
        // The journal of a container that has a successor no longer fits the file.
        let last_start_ns = users.iter().map(|user| user.started_ns).max().unwrap_or(0);
        let is_shared = users.iter().filter(|user| user.ended_ns == u64::MAX).count() > 1;
        for user in users.iter().filter(|user| user.ended_ns >= last_start_ns) {
            for target in &user.targets {
                for path in suffixes.iter().map(|suffix| format!("{target}{suffix}")) {
                    let has_content = || examine(&user.root, &path).map(|found| found.is_some_and(|it| it.len() > 0));
                    if !has_content()? {
                        continue;
                    }
                    let is_included = !is_shared && super::layers::has_journal(&self.inner, &user.id, database)?;
                    // The journal may have ended or moved to its shelf meanwhile.
                    if !is_included && has_content()? {
                        return Ok(Some((user.id.clone(), path)));
                    }
                }
            }
        }
        Ok(None)
    }
}

impl Inner {
    /// Notes which folders in place a container will be able to write.
    pub(super) fn note_binds(&self, plan: &ContainerPlan) {
        let mut binds = Binds::of(plan);
        if binds.mounts.is_empty() && binds.of_volumes.is_empty() {
            return;
        }
        let folders = self.gates.folders.read().unwrap_or_else(PoisonError::into_inner);
        binds.volumes = binds.reached(&folders, None);
        self.table().binds.insert(plan.id.clone(), binds);
    }

    /// Reads the bind mounts of the containers that an earlier daemon has started.
    fn read_binds(&self) -> io::Result<()> {
        let states = self.table().states().clone();
        for id in states.keys() {
            let is_known = self.table().binds.contains_key(id);
            if !is_known && let Some(plan) = self.stored_plan(id)? {
                self.table().binds.insert(id.clone(), Binds::of(&plan));
            }
        }
        Ok(())
    }

    /// Returns `None` for a container that has just been removed, or that is lost because its plan is damaged.
    fn stored_plan(&self, id: &str) -> io::Result<Option<ContainerPlan>> {
        match self.dir(id).order() {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => Ok(None),
            order => Ok(Some(order?.plan)),
        }
    }

    fn live_root(&self, id: &str) -> Option<PathBuf> {
        match self.state_of(id)? {
            ContainerState::Running { pid, .. } => Some(format!("/proc/{pid}/root").into()),
            _ => None,
        }
    }

    fn file_users(&self, volume: &str) -> io::Result<Vec<FileUser>> {
        let folders = self.gates.folders.read().unwrap_or_else(PoisonError::into_inner).clone();
        let file = folders.iter().find(|folder| folder.volume == volume && folder.is_file);
        let states = self.table().states().clone();
        let mut users = Vec::new();
        for (id, state) in &states {
            if self.table().volumes_of(id).all(|name| name != volume) {
                continue;
            }
            let Some(plan) = self.stored_plan(id)? else { continue };
            let live_root = self.live_root(id);
            let targets = match file {
                Some(file) => Binds::of(&plan).targets_of(Path::new(&file.path), live_root.as_deref()),
                None => targets_of_item(&plan, volume),
            };
            if targets.is_empty() {
                continue;
            }
            let started_ns = self.dir(id).started_at_ns()?.unwrap_or(0);
            let ended_ns = match state {
                ContainerState::Running { .. } => u64::MAX,
                ContainerState::Exited(exit) => exit.at_ns.max(started_ns),
                ContainerState::Lost(_) => started_ns,
            };
            let root = live_root.unwrap_or_else(|| self.dir(id).join("upper"));
            users.push(FileUser { id: id.clone(), targets, root, started_ns, ended_ns });
        }
        Ok(users)
    }
}

impl Binds {
    fn of(plan: &ContainerPlan) -> Self {
        let (mut mounts, mut of_volumes) = (Vec::new(), Vec::new());
        for mount in plan.mounts.iter().filter(|mount| !mount.read_only) {
            if let MountSource::Volume { path, .. } = &mount.source {
                of_volumes.push(path.clone());
            }
            // Monitors and agents mount the whole host. They would otherwise block every move.
            if let MountSource::Bind { path, .. } = &mount.source
                && path.parent().is_some()
            {
                mounts.push(Bind { source: path.clone(), target: mount.target.clone() });
            }
        }
        Self { mounts, of_volumes, volumes: Vec::new() }
    }

    /// Returns the volumes that the mounts reach. Known ones stay, because a mount follows a folder that is renamed.
    fn reached(&self, folders: &[FolderInPlace], live_root: Option<&Path>) -> Vec<String> {
        let mut volumes = Vec::new();
        for FolderInPlace { volume, path, is_of_host, .. } in folders {
            let path = Path::new(path);
            let inode = |path: &Path| fs::metadata(path).ok().map(|about| (about.dev(), about.ino()));
            let is_volume = |own: &PathBuf| *is_of_host && inode(own).is_some_and(|seen| Some(seen) == inode(path));
            let reaches = |bind: &Bind| overlap(&bind.source, path) || bind.shows(path, live_root);
            if self.volumes.contains(volume) || self.mounts.iter().any(reaches) || self.of_volumes.iter().any(is_volume)
            {
                volumes.push(volume.clone());
            }
        }
        volumes
    }

    /// Returns the paths in the container at which it sees a file of the host.
    fn targets_of(&self, file: &Path, live_root: Option<&Path>) -> Vec<String> {
        let mut targets = Vec::new();
        for bind in &self.mounts {
            match resolved(file).strip_prefix(resolved(&bind.source)) {
                Ok(rest) if rest != Path::new("") => targets.push(format!("{}/{}", bind.target, rest.display())),
                Err(_) if !bind.shows(file, live_root) => {}
                _ => targets.push(bind.target.clone()),
            }
        }
        targets
    }
}

impl Bind {
    /// Returns whether what is at the source now may lack writes to what a container has. Editors replace single files,
    /// and builds delete their folder, in which no file can be created afterwards.
    fn may_lack(&self, seen: &fs::Metadata) -> bool {
        let is_later = |own: fs::Metadata| (own.ctime(), own.ctime_nsec()) >= (seen.mtime(), seen.mtime_nsec());
        let has_entries = || fs::read_dir(&self.source).is_ok_and(|mut all| all.next().is_some());
        let is_rebuilt = seen.is_dir() && seen.nlink() == 0 && has_entries();
        !(is_rebuilt || seen.is_file() && fs::metadata(&self.source).is_ok_and(is_later))
    }

    /// Returns whether a running container has this very folder or file at the mount point, whatever its path once was.
    fn shows(&self, path: &Path, live_root: Option<&Path>) -> bool {
        match (live_root.map(|root| examine(root, &self.target)), fs::metadata(path)) {
            (Some(Ok(Some(seen))), Ok(own)) => (seen.dev(), seen.ino()) == (own.dev(), own.ino()),
            _ => false,
        }
    }
}

/// Returns whether one of these processes has a deleted file of this device open for writing.
fn writes_deleted_file(pids: &[u32], device: u64) -> bool {
    let mut open = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok()).flatten().flatten();
    open.any(|link| {
        // The mode of such a link says how its file was opened.
        link.metadata().is_ok_and(|link| !link.permissions().readonly())
            && fs::metadata(link.path()).is_ok_and(|file| file.nlink() == 0 && file.dev() == device)
    })
}

/// Returns the mount points of a single file that has become a real volume.
fn targets_of_item(plan: &ContainerPlan, volume: &str) -> Vec<String> {
    let is_item = |source: &MountSource| matches!(source, MountSource::Volume { name, subpath, .. } if name == volume && subpath == ARCHIVE_ROOT);
    let mounts = plan.mounts.iter().filter(|mount| !mount.read_only && is_item(&mount.source));
    mounts.map(|mount| mount.target.clone()).collect()
}

/// Returns whether two paths are equal, or one is inside the other.
fn overlap(one: &Path, other: &Path) -> bool {
    let (one, other) = (resolved(one), resolved(other));
    one.starts_with(&other) || other.starts_with(&one)
}

/// Follows the links in a path, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let from = |outer: &Path| Some(fs::canonicalize(outer).ok()?.join(path.strip_prefix(outer).ok()?));
    path.ancestors().find_map(from).unwrap_or_else(|| path.to_owned())
}

/// Looks at a path of a container, if it exists. The container's links cannot lead out of its root.
fn examine(root: &Path, path: &str) -> io::Result<Option<fs::Metadata>> {
    /// The kernel gives up if anything on the host is renamed while it follows a link with `..`.
    const ATTEMPTS: usize = 16;
    let look = || {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        File::from(rustix::fs::openat2(File::open(root)?, path, flags, Mode::empty(), ResolveFlags::IN_ROOT)?)
            .metadata()
    };
    for _ in 0..ATTEMPTS {
        match look() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            about => return about.map(Some),
        }
    }
    Err(ErrorKind::WouldBlock.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::PlannedMount;

    #[test]
    fn every_writable_mount_in_or_around_a_folder_uses_its_volume() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("shop/data")).unwrap();
        std::os::unix::fs::symlink(at("shop"), at("link")).unwrap();
        let folders = [FolderInPlace {
            volume: "v".into(),
            path: at("link/data").display().to_string(),
            is_file: false,
            is_of_host: false,
        }];
        let uses = |source: &str, read_only| {
            let mut plan = crate::plan::tests::plan();
            plan.mounts =
                vec![PlannedMount { target: "/x".into(), read_only, source: MountSource::of_host(at(source)) }];
            Binds::of(&plan).reached(&folders, None) == ["v"]
        };
        for source in ["shop/data", "link/data", "shop", "link/data/not/yet"] {
            assert!(uses(source, false) && !uses(source, true), "{source}");
        }
        assert!(!uses("shop/data2", false) && !uses("/", false));
    }

    #[test]
    fn a_deleted_file_counts_only_while_it_is_open_for_writing() {
        let folder = tempfile::tempdir().unwrap();
        let (path, device) = (folder.path().join("rows"), folder.path().metadata().unwrap().dev());
        for is_written in [true, false] {
            let writer = File::create(&path).unwrap();
            let file = if is_written { writer } else { File::open(&path).unwrap() };
            let mut command = std::process::Command::new("sleep");
            command.arg("99").stdin(file).stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null());
            let mut child = command.spawn().unwrap();
            let before = writes_deleted_file(&[child.id()], device);
            fs::remove_file(&path).unwrap();
            let after = writes_deleted_file(&[child.id()], device);
            child.kill().and_then(|()| child.wait()).unwrap();
            assert_eq!((before, after), (false, is_written));
        }
    }
}
