//! Writes the files that a deploy has changed into a project's writable folder, as `git pull` would. All functions block.
//!
//! Containers write that folder meanwhile, and a deployer may have made the list by hand, so no path leads through a link.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use flate2::read::GzDecoder;
use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::tracked::{Kind, checksum, is_same_content};
use rswarm_runtime::volume::VolumeFolder;
use rswarm_runtime::{HostPath, HostPaths};
use rswarm_types::limits::PROJECT_PATH_BYTES_MAX;
use rswarm_types::spec::{Mount, MountKind};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;

/// Name of the folder with the records of all paths, among the containers. No container can have this id.
const RECORDS: &str = ".tracked";
/// Name under which a file is written before it replaces another one.
const UNFINISHED: &str = ".rswarm-writing";
/// Stands for the checksum of a folder, a device or a socket.
const NO_FILE: &str = "-";

/// Size above which a file counts as changed by a service.
const COMPARED_BYTES_MAX: u64 = 1 << 30;

/// The occasion of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A deploy asks for the conflicts, and changes nothing.
    Check,
    Deploy {
        overwrites: bool,
    },
    /// A task starts, perhaps after a rollback. What a service has changed stays.
    Start,
    /// A task starts on a volume that has just got the content of the stack's first deploy.
    FirstStart,
}

/// The folder of a node's volumes, and the access to its host's paths.
pub struct Places<'a> {
    pub volumes: &'a Path,
    pub host: &'a HostPaths,
}

/// Brings the files behind a mount to the state of a service's version. Returns those that a service has changed too.
///
/// # Errors
/// If the secret is invalid, or the disk refuses.
pub fn deliver(places: &Places<'_>, mount: &Mount, packed: &[u8], version: u64, step: Step) -> io::Result<Vec<String>> {
    let mut bytes = Vec::new();
    GzDecoder::new(packed).take(2 * PROJECT_PATH_BYTES_MAX).read_to_end(&mut bytes)?;
    let wanted = pb::TrackedFiles::decode(&bytes[..]).map_err(io::Error::other)?;
    let record = places.host.0.join(RECORDS).join(checksum(Kind::Plain, mount.data_name().as_bytes())?);
    // The old version keeps its files until the new one starts, so that a deploy that fails before changes nothing.
    let has_all = wanted.files.keys().all(|name| wanted.contents.contains_key(name));
    if step == (Step::Deploy { overwrites: false }) && has_all && !wanted.is_baseline && !mount.read_only {
        return Ok(Vec::new());
    }
    fs::create_dir_all(places.host.0.join(RECORDS))?;
    let turn = File::create(record.with_extension("lock"))?;
    turn.lock()?;
    let last = found(fs::read(&record))?.and_then(|bytes| pb::DeliveredFiles::decode(&bytes[..]).ok());
    let is_done =
        |last: &pb::DeliveredFiles| last.version > version || last.version == version && last.files == wanted.files;
    if step == Step::Start && last.as_ref().is_some_and(is_done) {
        return Ok(Vec::new());
    }
    // The first start fills a new volume, and then comes here.
    let Some(root) = Root::open(places, mount)? else { return Ok(Vec::new()) };
    let mut previous = wanted.files.clone();
    previous.extend(wanted.previous.clone());
    previous.retain(|_, checksum| !checksum.is_empty());
    let base =
        last.filter(|_| step == Step::Start || !wanted.is_baseline).map_or_else(|| previous.clone(), |last| last.files);
    let base = if step == Step::FirstStart { BTreeMap::new() } else { base };
    let delivery = Delivery { root, wanted: &wanted, known: [&base, &previous], step };
    // A file that has become a folder must go first.
    let gone = base.keys().filter(|name| !wanted.files.contains_key(*name));
    let changed = wanted.files.iter().filter(|(name, new)| base.get(*name) != Some(new)).map(|(name, _)| name);
    // The secret of a large folder has only the changes of its own deploy, so a rollback leaves the folder as it is.
    let lacking = changed.clone().filter(|name| !wanted.contents.contains_key(*name));
    if step == Step::Start && lacking.clone().next().is_some() {
        return Ok(lacking.cloned().collect());
    }
    let (mut removed, mut conflicts) = (BTreeSet::new(), Vec::new());
    for name in gone {
        removed.extend(delivery.remove(name).map_err(|error| naming(name, &error))?.then_some(name.as_str()));
    }
    for name in changed {
        conflicts
            .extend((!delivery.update(name, &removed).map_err(|error| naming(name, &error))?).then(|| name.clone()));
    }
    if step != Step::Check {
        let delivered = pb::DeliveredFiles { files: wanted.files.clone(), version }.encode_to_vec();
        rswarm_files::replace(&record, &record.with_extension("tmp"), &delivered, rswarm_files::PRIVATE)?;
    }
    conflicts.retain(|_| !wanted.keeps_conflicts);
    Ok(conflicts)
}

struct Delivery<'a> {
    root: Root,
    wanted: &'a pb::TrackedFiles,
    /// The checksums that this node has written last, and those of the deploy before.
    known: [&'a BTreeMap<String, String>; 2],
    step: Step,
}

impl Delivery<'_> {
    fn is_as_deployed(&self, name: &str, present: &str) -> bool {
        self.known.iter().any(|files| files.get(name).is_some_and(|known| is_same_content(known, present)))
    }

    /// Removes a file that is no longer tracked, and returns whether it goes. One that a service has changed is its data.
    fn remove(&self, name: &str) -> io::Result<bool> {
        let Located::Entry(entry) = self.root.locate(name, false)? else { return Ok(false) };
        let goes = !name.is_empty() && entry.checksum()?.is_some_and(|present| self.is_as_deployed(name, &present));
        if goes && self.step != Step::Check {
            rustix::fs::unlinkat(&entry.folder, &entry.name, AtFlags::empty())?;
            entry.folder.sync_all()?;
            self.root.remove_empty_folders(name)?;
        }
        Ok(goes)
    }

    /// Gives a file its new content. Returns `false` if a service has changed it, so that it stays.
    fn update(&self, name: &str, removed: &BTreeSet<&str>) -> io::Result<bool> {
        let new = &self.wanted.files[name];
        let makes_way = |other: &&str| Path::new(name).starts_with(other) || Path::new(other).starts_with(name);
        let present = match self.root.locate(name, false)? {
            Located::Entry(entry) => entry.checksum()?,
            Located::Itself(file) => Some(checksum_of(File::open(file)?)?),
            Located::Blocked => Some(NO_FILE.to_owned()),
            Located::Missing => None,
        };
        let present =
            present.filter(|own| own != NO_FILE || self.step != Step::Check || !removed.iter().any(makes_way));
        let has_same_mode = self.known[0].get(name).is_none_or(|old| Kind::of(old) == Kind::of(new));
        let overwrites = matches!(self.step, Step::Deploy { overwrites: true } | Step::FirstStart);
        match present {
            Some(present) if is_same_content(&present, new) && has_same_mode => return Ok(true),
            Some(present) if !overwrites && !is_same_content(&present, new) && !self.is_as_deployed(name, &present) => {
                return Ok(false);
            }
            _ => {}
        }
        let Some(content) = self.wanted.contents.get(name) else {
            return if self.step == Step::FirstStart {
                Ok(false)
            } else {
                Err(io::Error::other("the deploy lacks its content"))
            };
        };
        if self.step == Step::Check {
            return Ok(true);
        }
        match self.root.locate(name, true)? {
            Located::Entry(entry) if name.is_empty() => rewrite(entry.open(OFlags::WRONLY)?, content)?,
            Located::Entry(entry) => entry.replace(Kind::of(new), content, has_same_mode)?,
            Located::Itself(file) => rewrite(File::options().write(true).open(file)?, content)?,
            Located::Blocked | Located::Missing => {
                return Err(io::Error::other("a file or link is in place of its folder"));
            }
        }
        Ok(true)
    }
}

/// Returns the checksum of a file that a service may have made endless.
fn checksum_of(file: File) -> io::Result<String> {
    checksum(Kind::Plain, file.take(COMPARED_BYTES_MAX))
}

/// Replaces the content of a single mounted file. Containers would not see a new one.
fn rewrite(mut file: File, content: &[u8]) -> io::Result<()> {
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    file.sync_all()
}

/// The source of a mount.
struct Root {
    path: PathBuf,
    /// The mount's path in its volume.
    subpath: PathBuf,
    _opened: Option<HostPath>,
}

enum Located<'a> {
    Entry(Entry),
    /// The mount is a single file of the host.
    Itself(&'a Path),
    /// A folder on the way is missing.
    Missing,
    /// Something else is in place of a folder on the way.
    Blocked,
}

impl Root {
    fn open(places: &Places<'_>, mount: &Mount) -> io::Result<Option<Self>> {
        if mount.kind == MountKind::Bind {
            let opened = found(places.host.open(Path::new(&mount.source)))?;
            return Ok(opened.map(|own| Self { path: own.path.clone(), subpath: PathBuf::new(), _opened: Some(own) }));
        }
        if !mount.is_plain_volume() || rswarm_types::validate::volume_name(&mount.source).is_some() {
            return Err(io::Error::other("only a folder or a plain volume gets tracked files"));
        }
        let path = VolumeFolder(places.volumes.join(&mount.source)).data();
        Ok(path.is_dir().then(|| Self { path, subpath: mount.volume.subpath.clone().into(), _opened: None }))
    }

    /// Opens the folder of a file. With `creates`, the missing folders get the owner of the one around them.
    fn locate(&self, name: &str, creates: bool) -> io::Result<Located<'_>> {
        let whole = self.subpath.join(name);
        let parts = whole.components().map(|part| if let Component::Normal(name) = part { Some(name) } else { None });
        let parts: Vec<&OsStr> =
            parts.collect::<Option<_>>().ok_or_else(|| io::Error::other("it leaves its folder"))?;
        let Some((last, folders)) = parts.split_last() else {
            return Ok(if self.path.is_file() { Located::Itself(&self.path) } else { Located::Blocked });
        };
        if !self.path.is_dir() {
            return Ok(Located::Blocked);
        }
        let mut folder = File::open(&self.path)?;
        for name in folders {
            let entry = Entry { folder, name: name.into() };
            if creates && entry.stat()?.is_none() {
                rustix::fs::mkdirat(&entry.folder, *name, Mode::from_raw_mode(0o755))?;
                entry.give_owner(&entry.name, None)?;
                entry.folder.sync_all()?;
            }
            folder = match entry.stat()?.map(|stat| FileType::from_raw_mode(stat.st_mode)) {
                Some(FileType::Directory) => entry.open(OFlags::DIRECTORY)?,
                Some(_) => return Ok(Located::Blocked),
                None => return Ok(Located::Missing),
            };
        }
        Ok(Located::Entry(Entry { folder, name: last.into() }))
    }

    /// Removes the folders around a removed file, as long as they are empty.
    fn remove_empty_folders(&self, name: &str) -> io::Result<()> {
        for outer in Path::new(name).ancestors().skip(1).filter_map(Path::to_str).filter(|outer| !outer.is_empty()) {
            let Located::Entry(entry) = self.locate(outer, false)? else { break };
            if rustix::fs::unlinkat(&entry.folder, &entry.name, AtFlags::REMOVEDIR).is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// A name in an open folder.
struct Entry {
    folder: File,
    name: PathBuf,
}

impl Entry {
    fn stat(&self) -> io::Result<Option<Stat>> {
        match rustix::fs::statat(&self.folder, &self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(None),
            stat => Ok(Some(stat?)),
        }
    }

    /// Opens a file or folder. Opening a device or a pipe has effects, so the kind is checked on a mere handle.
    fn open(&self, flags: OFlags) -> io::Result<File> {
        let handle = rustix::fs::openat(
            &self.folder,
            &self.name,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        if ![FileType::RegularFile, FileType::Directory]
            .contains(&FileType::from_raw_mode(rustix::fs::fstat(&handle)?.st_mode))
        {
            return Err(io::Error::other("it is no file and no folder"));
        }
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&handle));
        Ok(rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    /// Returns `None` if the entry is missing.
    fn checksum(&self) -> io::Result<Option<String>> {
        let of_stat = |stat: Stat| match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => checksum_of(self.open(OFlags::RDONLY)?),
            FileType::Symlink => {
                checksum(Kind::Link, rustix::fs::readlinkat(&self.folder, &self.name, Vec::new())?.as_bytes())
            }
            _ => Ok(NO_FILE.to_owned()),
        };
        self.stat()?.map(of_stat).transpose()
    }

    /// Replaces the entry atomically. It keeps its owner and its mode, apart from a change of the right to execute it.
    fn replace(&self, kind: Kind, content: &[u8], has_same_mode: bool) -> io::Result<()> {
        let old = self.stat()?;
        match rustix::fs::unlinkat(&self.folder, UNFINISHED, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        if kind == Kind::Link {
            rustix::fs::symlinkat(OsStr::from_bytes(content), &self.folder, UNFINISHED)?;
        } else {
            let of_file = old.filter(|old| FileType::from_raw_mode(old.st_mode) == FileType::RegularFile);
            let mode = match of_file.map(|old| old.st_mode & 0o777) {
                Some(mode) if has_same_mode => mode,
                mode if kind == Kind::Executable => mode.map_or(0o755, |mode| mode | (mode & 0o444) >> 2),
                mode => mode.map_or(0o644, |mode| mode & 0o666),
            };
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = File::from(rustix::fs::openat(&self.folder, UNFINISHED, flags, Mode::RUSR)?);
            rustix::fs::fchmod(&file, Mode::from_raw_mode(mode))?;
            rewrite(file, content)?;
        }
        self.give_owner(Path::new(UNFINISHED), old)?;
        rustix::fs::renameat(&self.folder, UNFINISHED, &self.folder, &self.name)?;
        self.folder.sync_all()
    }

    /// Gives a name in the folder the owner of an earlier entry, or else that of the folder.
    fn give_owner(&self, name: &Path, like: Option<Stat>) -> io::Result<()> {
        let around = self.folder.metadata()?;
        let (user, group) = like.map_or((around.uid(), around.gid()), |old| (old.st_uid, old.st_gid));
        let (user, group) = (Some(Uid::from_raw(user)), Some(Gid::from_raw(group)));
        Ok(rustix::fs::chownat(&self.folder, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn naming(name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), if name.is_empty() { error.to_string() } else { format!("{name}: {error}") })
}

#[cfg(test)]
mod tests {
    use flate2::write::GzEncoder;

    use super::*;

    type Files<'a> = &'a [(&'a str, &'a str)];

    struct Node(tempfile::TempDir);

    impl Node {
        fn with(files: Files<'_>) -> Self {
            let node = Self(tempfile::tempdir().unwrap());
            for (name, text) in files {
                fs::create_dir_all(node.at(name).parent().unwrap()).unwrap();
                fs::write(node.at(name), text).unwrap();
            }
            node
        }

        fn at(&self, name: &str) -> PathBuf {
            VolumeFolder(self.0.path().join("conf")).data().join(name)
        }

        fn text(&self, name: &str) -> Option<String> {
            fs::read_to_string(self.at(name)).ok()
        }

        fn deliver(&self, (old, new): (Files<'_>, Files<'_>), version: u64, step: Step) -> io::Result<Vec<String>> {
            let sums = |files: Files<'_>| -> BTreeMap<String, String> {
                files
                    .iter()
                    .map(|(name, text)| ((*name).into(), checksum(Kind::Plain, text.as_bytes()).unwrap()))
                    .collect()
            };
            let mut previous: BTreeMap<_, _> = sums(new).into_keys().map(|name| (name, String::new())).collect();
            previous.extend(sums(old));
            let contents = new.iter().map(|(name, text)| ((*name).into(), text.as_bytes().to_vec().into())).collect();
            let mut packer = GzEncoder::new(Vec::new(), Default::default());
            packer.write_all(
                &pb::TrackedFiles { files: sums(new), previous, contents, ..Default::default() }.encode_to_vec(),
            )?;
            let mount = rswarm_types::parse::parse_mount("type=volume,src=conf,dst=/conf").unwrap();
            let places = Places { volumes: self.0.path(), host: &HostPaths(self.0.path().join("containers")) };
            deliver(&places, &mount, &packer.finish()?, version, step)
        }
    }

    #[test]
    fn only_the_files_that_a_deploy_changes_are_written() {
        let old = [("changed", "1"), ("edited", "1"), ("gone/a", "1"), ("gone but edited", "1"), ("shape", "1")];
        let new = [("changed", "2"), ("edited", "1"), ("added/a", "2"), ("shape/a", "2")];
        let node =
            Node::with(&[&old[..], &[("edited", "own"), ("gone but edited", "own"), ("untracked", "own")]].concat());
        assert_eq!(node.deliver((&old, &new), 1, Step::Check).unwrap(), [""; 0]);
        node.deliver((&old, &new), 1, Step::Deploy { overwrites: false }).unwrap();
        assert_eq!(node.text("changed").unwrap(), "1");
        assert_eq!(node.deliver((&old, &new), 1, Step::Start).unwrap(), [""; 0]);
        let texts = ["changed", "added/a", "shape/a", "edited", "gone but edited", "untracked"]
            .map(|name| node.text(name).unwrap());
        assert_eq!(texts, ["2", "2", "2", "own", "own", "own"]);
        assert!(!node.at("gone").exists());
    }

    #[test]
    fn a_file_that_both_sides_have_changed_is_replaced_only_on_request() {
        let (node, change) =
            (Node::with(&[("a", "own"), ("b", "own")]), (&[("a", "1")][..], &[("a", "2"), ("b", "2")][..]));
        assert_eq!(node.deliver(change, 1, Step::Check).unwrap(), ["a", "b"]);
        assert_eq!(node.deliver(change, 1, Step::Deploy { overwrites: true }).unwrap(), [""; 0]);
        assert_eq!(node.text("a").unwrap(), "2");
    }

    #[test]
    fn a_rollback_brings_files_back_and_a_restart_of_an_old_task_does_not() {
        let (first, second) = (&[("a", "1")][..], &[("a", "2")][..]);
        let node = Node::with(first);
        node.deliver((first, second), 5, Step::Start).unwrap();
        node.deliver((first, first), 3, Step::Start).unwrap();
        assert_eq!(node.text("a").unwrap(), "2");
        node.deliver((first, first), 7, Step::Start).unwrap();
        assert_eq!(node.text("a").unwrap(), "1");
    }

    #[test]
    fn a_new_volume_gets_the_changes_of_all_earlier_deploys() {
        let node = Node::with(&[("a", "1"), ("b", "1")]);
        node.deliver((&[("a", "2"), ("b", "2")], &[("a", "3"), ("b", "2")]), 5, Step::FirstStart).unwrap();
        assert_eq!(["a", "b"].map(|name| node.text(name).unwrap()), ["3", "2"]);
    }

    #[test]
    fn no_file_is_written_outside_the_folder() {
        let (node, outside) = (Node::with(&[("a", "1")]), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(outside.path(), node.at("link")).unwrap();
        let absolute = outside.path().join("a").display().to_string();
        for name in ["link/a", "../a", &absolute] {
            assert!(node.deliver((&[], &[(name, "2")]), 1, Step::Deploy { overwrites: true }).is_err(), "{name}");
        }
        assert!(fs::read_dir(outside.path()).unwrap().next().is_none() && !node.at("../a").exists());
    }
}
