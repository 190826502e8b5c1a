//! Writes the tar archive of a layer from its folder.
//!
//! Stored images contain the digest of this archive, but not the archive. The same folder must therefore give the same
//! bytes in every release.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::FileType;

use crate::layer::layered::{is_opaque, look, names, open_folder};
use crate::limits::DEPTH_MAX;
use crate::tarball::pack::{Found, Packer};
use crate::tarball::printable;
use crate::tarball::tree::is_whiteout;

/// Writes the archive of a folder in the format of overlayfs. Returns the total size of its files in bytes.
pub(super) fn write(folder: &Path, out: impl Write) -> io::Result<u64> {
    let mut packer = Packer::new(out, true);
    let size = write_folder(&mut packer, &File::open(folder)?.into(), Path::new(""), 0)?;
    packer.finish().map(|()| size)
}

/// Returns a pipe with the archive of a folder. If the folder cannot be read, the pipe ends early.
pub(super) fn stream(folder: PathBuf) -> io::Result<File> {
    let (reader, writer) = io::pipe()?;
    // The thread ends when the reader closes the pipe.
    std::thread::Builder::new().name("layer".into()).spawn(move || {
        match write(&folder, BufWriter::with_capacity(super::BUFFER, writer)) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                tracing::warn!(folder = %folder.display(), %error, "cannot read a layer");
            }
            _ => {}
        }
    })?;
    Ok(OwnedFd::from(reader).into())
}

fn refused(path: &Path, reason: &str) -> io::Error {
    io::Error::other(format!("a layer cannot contain \"/{}\": {reason}", printable(path.as_os_str().as_bytes())))
}

fn write_folder(packer: &mut Packer<impl Write>, folder: &OwnedFd, path: &Path, depth: usize) -> io::Result<u64> {
    if depth > DEPTH_MAX {
        return Err(refused(path, &format!("folders are nested more than {DEPTH_MAX} deep")));
    }
    let mut size = 0;
    for name in names(folder)? {
        let path = path.join(OsStr::from_bytes(name.to_bytes()));
        let stat = look(folder, &name)?.ok_or(io::ErrorKind::NotFound)?;
        if name.to_bytes().starts_with(b".wh.") {
            return Err(refused(&path, "names that start with .wh. mark deleted files in images"));
        }
        match FileType::from_raw_mode(stat.st_mode) {
            _ if is_whiteout(&stat) => packer.whiteout(&path)?,
            FileType::Socket => {}
            FileType::Directory => {
                packer.entry(&Found::In(folder, &name), &stat, &path)?;
                let inside = open_folder(folder, &name)?;
                if is_opaque(&inside) {
                    packer.whiteout(&path.join(".wh..opq"))?;
                }
                size += write_folder(packer, &inside, &path, depth + 1)?;
            }
            kind => {
                packer.entry(&Found::In(folder, &name), &stat, &path)?;
                size += if kind == FileType::RegularFile { u64::try_from(stat.st_size).unwrap_or(0) } else { 0 };
            }
        }
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use rustix::fs::Stat;

    use super::*;
    use crate::Digest;

    /// If this test fails, images that earlier releases built can no longer be pushed or sent to other nodes.
    #[test]
    fn entries_are_packed_as_in_every_earlier_release() {
        let root = tempfile::tempdir().expect("a folder");
        let long = "n".repeat(120);
        std::fs::create_dir(root.path().join("folder")).expect("created");
        std::fs::write(root.path().join(&long), "content").expect("written");
        std::fs::hard_link(root.path().join(&long), root.path().join("second")).expect("linked");
        std::os::unix::fs::symlink(&long, root.path().join("symlink")).expect("linked");
        let folder: OwnedFd = File::open(root.path()).expect("opened").into();
        let mut bytes = Vec::new();
        let mut packer = Packer::new(&mut bytes, true);
        for name in names(&folder).expect("listed") {
            // Owner, mode and time depend on who runs the test.
            let mut stat: Stat = look(&folder, &name).expect("found").expect("a file");
            (stat.st_uid, stat.st_gid, stat.st_mtime) = (7, 8, 1_000_000_000);
            stat.st_mode = stat.st_mode & !0o7777 | 0o750;
            let path = Path::new(OsStr::from_bytes(name.to_bytes()));
            packer.entry(&Found::In(&folder, &name), &stat, path).expect("packed");
        }
        packer.whiteout(Path::new("folder/gone")).expect("packed");
        packer.finish().expect("finished");
        assert_eq!(Digest::of(&bytes).short(), "28251a1f5b83");
    }

    #[test]
    fn a_file_that_looks_like_a_whiteout_is_refused() {
        let root = tempfile::tempdir().expect("a folder");
        std::fs::write(root.path().join(".wh.passwd"), "").expect("written");
        let error = write(root.path(), io::sink()).expect_err("refused").to_string();
        assert!(error.contains("\"/.wh.passwd\""), "{error}");
    }
}
