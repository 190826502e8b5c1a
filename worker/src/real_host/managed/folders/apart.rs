//! Finds the parts of a folder in place that a backup or a restore leaves alone, and takes the first look at a host path.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_copier::Size;
use rswarm_runtime::disks::{self, UsedDisks};
use rswarm_types::limits::LARGE_HOST_PATH_BYTES;
use rswarm_types::units::Bytes;
use rswarm_types::volume::{FoundPath, PathKind};
use rswarm_types::{GroupId, KeptId};

use super::{Folders, found, make_folder, names};

/// Start of the name of a restore's work folder. The id of a kept copy follows.
pub(super) const WORK_FOLDER: &str = ".rswarm-";

/// File systems that show the kernel's state or other mounts, and have no files of their own.
#[rustfmt::skip]
const WITHOUT_FILES: [&str; 16] = [
    "autofs", "binfmt_misc", "bpf", "cgroup", "cgroup2", "debugfs", "devpts", "devtmpfs", "fuse.gvfsd-fuse", "fuse.lxcfs",
    "mqueue", "nsfs", "overlay", "proc", "rpc_pipefs", "sysfs",
];

/// The parts of a folder that are not its content, relative to it.
#[derive(Default)]
pub struct Apart {
    pub paths: Vec<PathBuf>,
    /// The mount points of disks. Nothing in `paths` covers them.
    pub disks: Vec<PathBuf>,
}

impl Apart {
    pub fn all(self) -> Vec<PathBuf> {
        [self.paths, self.disks].concat()
    }
}

impl Folders {
    /// Returns what exists in a folder of the `listed` paths, of the node's own state and of other mounts.
    pub fn apart(&self, folder: &Path, listed: &[String]) -> io::Result<Apart> {
        let (root, mut apart) = (fs::canonicalize(folder)?, Apart::default());
        if !root.is_dir() {
            return Ok(apart);
        }
        let inside =
            |path: PathBuf| path.strip_prefix(&root).ok().filter(|rest| *rest != Path::new("")).map(Path::to_owned);
        let mut missing = Vec::new();
        for path in listed.iter().map(Path::new).chain(self.own_state()) {
            // A link stays together with its target.
            let link = path.parent().zip(path.file_name()).map(|(parent, name)| disks::resolve(parent).join(name));
            let both = link.into_iter().chain([disks::resolve(path)]).filter_map(inside);
            for rest in both {
                if root.join(&rest).symlink_metadata().is_ok() { &mut apart.paths } else { &mut missing }.push(rest);
            }
        }
        for (point, kind) in disks::file_systems_of(std::process::id()) {
            let is_covered =
                |rest: &PathBuf| apart.paths.iter().chain(&apart.disks).any(|outer| rest.starts_with(outer));
            if let Some(rest) = inside(point).filter(|rest| !is_covered(rest)) {
                if WITHOUT_FILES.contains(&kind.as_str()) { &mut apart.paths } else { &mut apart.disks }.push(rest);
            }
        }
        // The restores of those parts have their work folders and their kept copies nearby.
        let mut around: Vec<&Path> =
            apart.paths.iter().chain(&apart.disks).chain(&missing).flat_map(|path| path.ancestors().skip(1)).collect();
        around.retain(|outer| root.join(outer).is_dir());
        around.sort();
        around.dedup();
        let is_work_folder =
            |name: &String| name.strip_prefix(WORK_FOLDER).is_some_and(|id| id.parse::<KeptId>().is_ok());
        let mut work = Vec::new();
        for outer in around {
            work.extend(names(&root.join(outer))?.into_iter().filter(is_work_folder).map(|name| outer.join(name)));
        }
        apart.paths.extend(work);
        apart.paths.sort();
        apart.paths.dedup();
        Ok(apart)
    }

    /// Returns the node's data folder, and its volumes, which may be elsewhere.
    fn own_state(&self) -> impl Iterator<Item = &Path> {
        self.1.0.parent().into_iter().chain([self.0.as_path()]).filter(|path| path.is_absolute())
    }

    /// Finds out what a host path is, and whether it is large. A missing path counts as an empty folder.
    pub fn survey(&self, group: GroupId, path: &Path) -> io::Result<FoundPath> {
        let Some(opened) = found(self.1.open(path))? else { return Ok(FoundPath::default()) };
        let (real, about) = (fs::canonicalize(&opened.path)?, fs::metadata(&opened.path)?);
        if !(about.is_dir() || about.is_file()) || self.own_state().any(|own| real.starts_with(disks::resolve(own))) {
            return Ok(FoundPath { kind: PathKind::WithoutData, size: Bytes(0) });
        }
        // Without its disk, the path would later look like an empty folder.
        UsedDisks::new(&self.1.0).remember(path)?;
        if about.is_file() {
            let size = rswarm_copier::usage(&opened.path).map_err(io::Error::other)?;
            return Ok(FoundPath { kind: PathKind::File, size: Bytes(size) });
        }
        make_folder(&self.of(group))?;
        let (except, limit) =
            (self.apart(&opened.path, &[])?.all(), Size { bytes: LARGE_HOST_PATH_BYTES, ..Size::UNLIMITED });
        let size = Size::of(&opened.path, &except, limit, &self.of(group)).map_err(io::Error::other)?;
        Ok(FoundPath { kind: PathKind::Folder, size: Bytes(size.bytes) })
    }
}
