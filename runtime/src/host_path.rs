//! Resolves the sources of bind mounts without following links that deployers may have made.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, mkdirat, openat, readlinkat};
use rustix::io::Errno;

/// Name of the list in the folder of the containers. No container can have this id.
const LIST: &str = ".deployer-folders.json";
/// Maximum number of links in one path, as in Linux.
const LINKS_MAX: usize = 40;

/// The folders of this host that deployers can write, or once could: a link outlives the allowance.
#[derive(Default)]
pub(crate) struct DeployerFolders {
    /// The device and inode of each outermost folder, with its path.
    known: Vec<((u64, u64), PathBuf)>,
}

/// An open file or folder, which no later link can replace.
pub(crate) struct Pinned {
    file: OwnedFd,
    pub is_created: bool,
}

impl Pinned {
    /// Returns a path that works in this process while the value exists.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }
}

/// Lets the daemon itself read and write the sources of bind mounts. The field is the folder of the containers.
#[derive(Clone, Debug)]
pub struct HostPaths(pub PathBuf);

/// A path that leads through no link of a deployer.
pub struct HostPath {
    /// Works while this value exists, also in the daemon's child processes.
    pub path: PathBuf,
    _pinned: Option<Pinned>,
}

impl HostPath {
    /// Opens a file in a folder that containers can write.
    ///
    /// # Errors
    /// Returns an error if the path is a link, or anything else but a regular file.
    pub fn of_regular_file(path: &Path) -> io::Result<Self> {
        let file = openat(CWD, path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        if FileType::from_raw_mode(fstat(&file)?.st_mode) != FileType::RegularFile {
            return Err(io::Error::other(format!("{} is not a regular file", path.display())));
        }
        Ok(Self { path: path_for_children(&file)?, _pinned: Some(Pinned { file, is_created: false }) })
    }
}

/// Returns a path of an open file that also works in child processes.
pub(crate) fn path_for_children(file: &impl AsRawFd) -> io::Result<PathBuf> {
    Ok(fs::canonicalize("/proc/self")?.join(format!("fd/{}", file.as_raw_fd())))
}

impl HostPaths {
    /// Resolves a path as a container's start would. Blocks the thread.
    ///
    /// # Errors
    /// Returns an error if the path does not exist, or has a link that a deployer may have made.
    pub fn open(&self, path: &Path) -> io::Result<HostPath> {
        let pinned = DeployerFolders::read(&self.0)?.pin(path, false)?;
        let path = match &pinned {
            Some(pinned) => path_for_children(&pinned.file)?,
            None => fs::canonicalize(path)?,
        };
        Ok(HostPath { path, _pinned: pinned })
    }

    /// Creates a missing folder as a container's start would, for the root of these users. Blocks the thread.
    ///
    /// # Errors
    /// Returns an error if the disk refuses, or if the path has a link that a deployer may have made.
    pub fn create(&self, path: &Path, users: Option<&crate::UserMap>) -> io::Result<()> {
        let pinned = DeployerFolders::read(&self.0)?.pin(path, true)?;
        let created = match &pinned {
            Some(pinned) if pinned.is_created => pinned.path().join("."),
            None if !path.exists() => fs::create_dir_all(path).map(|()| path.to_owned())?,
            _ => return Ok(()),
        };
        let Some((user, group)) = users.map(|map| map.owner(0, 0)).transpose().map_err(io::Error::other)? else {
            return Ok(());
        };
        std::os::unix::fs::lchown(created, Some(user), Some(group))
    }
}

impl DeployerFolders {
    /// Adds folders to the list in `containers`.
    pub fn add(containers: &Path, folders: &[String]) -> io::Result<()> {
        let mut all = listed(containers)?;
        let before = all.len();
        all.extend(folders.iter().map(PathBuf::from));
        if all.len() == before {
            return Ok(());
        }
        let list = containers.join(LIST);
        rswarm_files::replace(
            &list,
            &list.with_extension("tmp"),
            &serde_json::to_vec(&all)?,
            rswarm_files::DEFAULT_MODE,
        )
    }

    pub fn read(containers: &Path) -> io::Result<Self> {
        let mut folders = Self::default();
        // Outer folders come first. An inner one adds nothing, and may itself be a deployer's link.
        for path in listed(containers)? {
            if folders.known.iter().any(|(_, outer)| path.starts_with(outer)) {
                continue;
            }
            match rustix::fs::stat(&path) {
                Ok(stat) => folders.known.push(((stat.st_dev, stat.st_ino), path)),
                Err(Errno::NOMEM) => return Err(Errno::NOMEM.into()),
                // `pin` cannot pass through this folder either.
                Err(_) => {}
            }
        }
        Ok(folders)
    }

    /// Opens `path` if it leads through one of the folders. With `creates`, creates missing folders there. Returns `None`
    /// for other paths, which are safe to use as they are.
    ///
    /// # Errors
    /// Returns an error if the path has a link below one of the folders, or does not exist there.
    pub fn pin(&self, path: &Path, creates: bool) -> io::Result<Option<Pinned>> {
        if self.known.is_empty() {
            return Ok(None);
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let parts = |path: &Path| path.iter().rev().map(OsStr::to_owned).collect::<Vec<OsString>>();
        let (mut rest, mut file) = (parts(path), openat(CWD, "/", flags, Mode::empty())?);
        let (mut folder, mut links, mut is_created) = (None, 0, false);
        while let Some(name) = rest.pop() {
            let here = fstat(&file)?;
            folder = folder.or_else(|| self.known.iter().find(|(id, _)| *id == (here.st_dev, here.st_ino)));
            let next = match openat(&file, &name, flags, Mode::empty()) {
                Err(Errno::NOENT | Errno::NOTDIR) if folder.is_none() => return Ok(None),
                Err(Errno::NOENT) if creates => {
                    match mkdirat(&file, &name, Mode::from_raw_mode(0o755)) {
                        Err(Errno::EXIST) => {}
                        made => is_created = made.map(|()| true)?,
                    }
                    openat(&file, &name, flags, Mode::empty())?
                }
                opened => opened?,
            };
            if FileType::from_raw_mode(fstat(&next)?.st_mode) != FileType::Symlink {
                file = next;
                continue;
            }
            if let Some((_, folder)) = folder {
                let (path, name, folder) = (path.display(), name.display(), folder.display());
                let problem =
                    format!("{path} leads through the link \"{name}\", which a deployer of {folder} may have made");
                return Err(io::Error::new(ErrorKind::PermissionDenied, problem + "; mount the link's target instead"));
            }
            links += 1;
            if links > LINKS_MAX {
                return Err(Errno::LOOP.into());
            }
            rest.extend(parts(Path::new(OsStr::from_bytes(readlinkat(&next, "", Vec::new())?.as_bytes()))));
        }
        Ok(folder.map(|_| Pinned { file, is_created }))
    }
}

fn listed(containers: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let path = containers.join(LIST);
    match fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
        read => read.map_err(|error| io::Error::other(format!("cannot read {}: {error}", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_link_below_a_deployers_folder_is_followed() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        for folder in ["app/real", "private/key"] {
            fs::create_dir_all(at(folder)).unwrap();
        }
        for (link, target) in [("app/up", "../private".into()), ("alias", at("app")), ("deep", "app/up".into())] {
            symlink(target, at(link)).unwrap();
        }
        for folder in ["app/up", "app", "missing"] {
            DeployerFolders::add(root.path(), &[at(folder).display().to_string()]).unwrap();
        }
        let folders = DeployerFolders::read(root.path()).unwrap();
        for path in ["app/up", "app/up/key", "app/up/new", "app/real/../up", "alias/up", "deep"] {
            let refusal = folders.pin(&at(path), true).err().map(|error| error.kind());
            assert_eq!(refusal, Some(ErrorKind::PermissionDenied), "{path}");
        }
        assert!(!at("private/new").exists());
        for path in ["app", "alias", "private/key", "missing"] {
            assert!(folders.pin(&at(path), false).unwrap().is_none(), "{path}");
        }
        let pinned = folders.pin(&at("alias/real/new"), true).unwrap().unwrap();
        fs::rename(at("app/real/new"), at("app/moved")).unwrap();
        symlink(at("private"), at("app/real/new")).unwrap();
        assert!(pinned.is_created && !pinned.path().join("key").exists());
    }
}
