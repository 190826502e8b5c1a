//! Reads the files and folders that travel with a compose project.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flate2::write::GzEncoder;
use rswarm_stack::Found;
use rswarm_types::limits::PROJECT_PATH_BYTES_MAX;
use rswarm_types::spec::ARCHIVE_ROOT;
use tar::{Builder, EntryType, Header};

/// Size that an entry has in a node's memory, in addition to its content.
const ENTRY_BYTES: u64 = 4_096;

/// See [`rswarm_stack::Compose::look`].
///
/// # Errors
/// If the path is unreadable.
pub fn look(project: &Path, path: &Path) -> io::Result<Found> {
    let exists = |path: &&Path| !path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
    let existing = path.ancestors().find(exists).unwrap_or(path);
    if !existing.canonicalize()?.starts_with(project.canonicalize()?) {
        return Ok(Found::Foreign);
    }
    Ok(match existing.metadata()? {
        _ if existing != path => Found::Nothing,
        about if about.is_dir() => Found::Folder,
        about if about.is_file() => Found::File,
        _ => Found::Foreign,
    })
}

/// See [`rswarm_stack::Compose::pack`]. The archive has no times, so that the same files give the same bytes.
///
/// # Errors
/// If a file is unreadable, or the files are too large.
pub fn pack(path: &Path, folders: &[PathBuf]) -> io::Result<Vec<u8>> {
    let mut archive = Archive { builder: Builder::new(GzEncoder::new(Vec::new(), Default::default())), size: 0 };
    if path.try_exists()? {
        archive.add(path, Path::new(ARCHIVE_ROOT), &path.metadata()?)?;
    }
    let all: BTreeSet<&Path> = folders.iter().flat_map(|folder| folder.ancestors()).chain([Path::new("")]).collect();
    for folder in all.into_iter().filter(|folder| !path.is_file() && !path.join(folder).exists()) {
        let name = Path::new(ARCHIVE_ROOT).join(folder);
        archive.builder.append_data(&mut header(EntryType::Directory, [0o755, 0, 0]), name, io::empty())?;
    }
    archive.builder.into_inner()?.finish()
}

/// See [`crate::deploy::Caller::tracked`].
///
/// # Errors
/// If the folder is unreadable, or Git fails.
pub fn tracked(folder: &Path, is_commit: bool) -> io::Result<Option<Vec<PathBuf>>> {
    if is_commit {
        return all_files(folder, Path::new("")).map(Some);
    }
    if !folder.ancestors().any(|outer| outer.join(".git").exists()) {
        return Ok(None);
    }
    if !folder.is_dir() {
        return Ok(Some(Vec::new()));
    }
    // A pipeline's checkout often belongs to another user. Without a file monitor, this runs nothing from the repository.
    let settings = ["-c", "safe.directory=*", "-c", "core.fsmonitor=false"];
    let mut git = std::process::Command::new("git");
    git.args(settings).arg("-C").arg(folder).args(["ls-files", "-z", "--recurse-submodules"]);
    // A hook of another repository may run this deploy.
    git.env_remove("GIT_DIR").env_remove("GIT_INDEX_FILE").env_remove("GIT_WORK_TREE");
    let output = git
        .output()
        .map_err(|error| io::Error::other(format!("cannot run git, which lists its tracked files: {error}")))?;
    if !output.status.success() {
        return Err(io::Error::other(format!("git ls-files: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    let names = output.stdout.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    Ok(Some(names.map(|name| PathBuf::from(std::ffi::OsStr::from_bytes(name))).collect()))
}

/// Returns the files and links below a folder of a commit.
fn all_files(folder: &Path, inner: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in folder.is_dir().then(|| fs::read_dir(folder.join(inner))).transpose()?.into_iter().flatten() {
        let entry = entry?;
        match inner.join(entry.file_name()) {
            _ if entry.file_name() == ".git" => {}
            path if entry.file_type()?.is_dir() => all.extend(all_files(folder, &path)?),
            path => all.push(path),
        }
    }
    Ok(all)
}

/// See [`rswarm_stack::source::Uploads::pack`]. Browsers send no modes, so only scripts become executable.
pub(crate) fn pack_uploads(files: &[(PathBuf, &[u8])], folders: &[PathBuf]) -> io::Result<Vec<u8>> {
    let parents = files.iter().filter_map(|(path, _)| path.parent());
    let folders: BTreeSet<&Path> =
        parents.chain(folders.iter().map(PathBuf::as_path)).flat_map(Path::ancestors).collect();
    let content_bytes: u64 = files.iter().map(|(_, content)| content.len() as u64).sum();
    check_size(content_bytes + ENTRY_BYTES * (files.len() + folders.len()) as u64)?;
    let name = |path: &Path| Path::new(ARCHIVE_ROOT).join(path).components().collect::<PathBuf>();
    let mut builder = Builder::new(GzEncoder::new(Vec::new(), Default::default()));
    for folder in folders {
        builder.append_data(&mut header(EntryType::Directory, [0o755, 0, 0]), name(folder), io::empty())?;
    }
    for (path, content) in files {
        let mode = if content.starts_with(b"#!") { 0o755 } else { 0o644 };
        let mut header = header(EntryType::Regular, [mode, 0, 0]);
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, name(path), *content)?;
    }
    builder.into_inner()?.finish()
}

fn check_size(bytes: u64) -> io::Result<()> {
    if bytes > PROJECT_PATH_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {} MiB", PROJECT_PATH_BYTES_MAX >> 20)));
    }
    Ok(())
}

fn header(kind: EntryType, [mode, user, group]: [u32; 3]) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode & 0o7777);
    header.set_uid(user.into());
    header.set_gid(group.into());
    header.set_size(0);
    header
}

struct Archive {
    builder: Builder<GzEncoder<Vec<u8>>>,
    size: u64,
}

impl Archive {
    /// Adds a path with everything below it. Links stay links.
    fn add(&mut self, path: &Path, name: &Path, about: &Metadata) -> io::Result<()> {
        self.size += ENTRY_BYTES + if about.is_file() { about.len() } else { 0 };
        check_size(self.size)?;
        let named = |error: io::Error| io::Error::other(format!("{}: {error}", path.display()));
        let header = |kind| header(kind, [about.mode(), about.uid(), about.gid()]);
        if about.is_symlink() {
            return self.builder.append_link(
                &mut header(EntryType::Symlink),
                name,
                fs::read_link(path).map_err(named)?,
            );
        }
        if about.is_file() {
            let (content, mut header) = (fs::read(path).map_err(named)?, header(EntryType::Regular));
            header.set_size(content.len() as u64);
            return self.builder.append_data(&mut header, name, &content[..]);
        }
        if !about.is_dir() {
            return Err(named(io::Error::other("it is neither a file nor a folder")));
        }
        self.builder.append_data(&mut header(EntryType::Directory), name, io::empty())?;
        let names = fs::read_dir(path)
            .and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect::<io::Result<BTreeSet<_>>>());
        names.map_err(named)?.iter().try_for_each(|inner| {
            let path = path.join(inner);
            self.add(&path, &name.join(inner), &path.symlink_metadata().map_err(named)?)
        })
    }
}
