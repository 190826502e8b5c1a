//! Replaces the content of a folder or file that must keep its inode, because it may be a mount point or a link's target.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::apply::Applier;
use crate::attributes::{self, Handle};
use crate::blocks::Key;
use crate::error::Context as _;
use crate::folder::remove_folder;
use crate::index::Cursor;
use crate::record::Xattr;
use crate::record::{Record, Sink, Type};
use crate::scan::{Done, Pass};
use crate::space::Space;
use crate::{Copy, Result, Volume};

/// Checks that [`refill`] may write `target`, and that its disk has room for `more_bytes`.
pub fn check_refill(target: &Path, more_bytes: u64) -> Result<()> {
    // Read-only and network file systems may refuse an owner. For a file, this would also clear its setuid bit.
    let about = fs::metadata(target).cannot("examine", target.display())?;
    if about.is_dir() {
        std::os::unix::fs::chown(target, Some(about.uid()), Some(about.gid())).cannot("write", target.display())?;
    } else {
        File::options().write(true).open(target).cannot("write", target.display())?;
    }
    Space::new(target).claim(more_bytes)
}

/// Durably deletes everything in a folder but the paths in `except`, which are relative to it. It follows no link there.
pub fn clear(folder: &Path, except: &[PathBuf]) -> Result<()> {
    for name in entries(folder)?.into_iter().filter(|name| !except.contains(name)) {
        match exceptions_in(folder, &name, except) {
            Some(inner) => clear(&folder.join(&name), &inner)?,
            None => remove_folder(&folder.join(&name))?,
        }
    }
    sync_disk(folder)
}

/// Returns whether a folder has anything but the paths in `except`, and the folders around these.
pub fn has_entries(folder: &Path, except: &[PathBuf]) -> Result<bool> {
    for name in entries(folder)?.into_iter().filter(|name| !except.contains(name)) {
        if exceptions_in(folder, &name, except).map_or(Ok(true), |inner| has_entries(&folder.join(&name), &inner))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes what would replace the paths in `except` when the folder `source` fills another one.
pub fn spare(source: &Path, except: &[PathBuf]) -> Result<()> {
    for name in entries(source)?.into_iter().filter(|name| except.iter().any(|path| path.starts_with(name))) {
        match exceptions_in(source, &name, except).filter(|_| !except.contains(&name)) {
            Some(inner) => spare(&source.join(&name), &inner)?,
            None => remove_folder(&source.join(&name))?,
        }
    }
    sync_disk(source)
}

/// Returns the paths of `except` inside an entry, if it has any and is a folder, and no link to one.
fn exceptions_in(folder: &Path, name: &Path, except: &[PathBuf]) -> Option<Vec<PathBuf>> {
    let inner: Vec<PathBuf> = except.iter().filter_map(|path| Some(path.strip_prefix(name).ok()?.to_owned())).collect();
    (!inner.is_empty() && fs::symlink_metadata(folder.join(name)).is_ok_and(|about| about.is_dir())).then_some(inner)
}

/// Renames the entries of a folder into the folder `kept`, which gets its attributes too. Unlike [`refill`], this never
/// copies, so it fails if the two are on different mounts. The paths in `except` stay.
pub fn keep(folder: &Path, kept: &Path, except: &[PathBuf]) -> Result<()> {
    for name in entries(folder)?.into_iter().filter(|name| !except.contains(name)) {
        let (from, to) = (folder.join(&name), kept.join(&name));
        match exceptions_in(folder, &name, except) {
            Some(inner) => {
                fs::create_dir_all(&to).cannot("create", to.display())?;
                keep(&from, &to, &inner)?;
            }
            None => fs::rename(&from, to).cannot("set aside", from.display())?,
        }
    }
    let copy_attributes = || {
        let (from, to) = (File::open(folder)?, File::open(kept)?);
        let about = from.metadata()?;
        std::os::unix::fs::fchown(&to, Some(about.uid()), Some(about.gid()))?;
        for Xattr { name, value } in attributes::xattrs(Handle::Open(&from))? {
            rustix::fs::fsetxattr(&to, &*name, &value, rustix::fs::XattrFlags::empty())?;
        }
        to.set_permissions(about.permissions())
    };
    copy_attributes().cannot("write", kept.display())?;
    sync_disk(kept)
}

/// Gives `target` the content and attributes of `source`, which may lose its entries. Both are files, or both are
/// folders. Call [`clear`] once for a folder; after that, a crash only requires another call of this function.
///
/// The paths in `except` stay; call [`spare`] once for them. `scratch` is a folder for temporary files, which the caller
/// deletes.
pub fn refill(source: &Path, target: &Path, except: &[PathBuf], scratch: &Path) -> Result<()> {
    if !except.is_empty() {
        refill_around(source, target, except, (&source.with_file_name(".placed"), scratch))?;
    }
    refill_rest(source, target, scratch)
}

/// Fills the folders around the paths in `except`, which must not be replaced, and takes them out of `source`.
fn refill_around(source: &Path, target: &Path, except: &[PathBuf], (aside, scratch): (&Path, &Path)) -> Result<()> {
    for name in entries(source)?.into_iter().filter(|name| !except.contains(name)) {
        let inner = exceptions_in(source, &name, except).and(exceptions_in(target, &name, except));
        let Some((inner, from, to)) = inner.map(|inner| (inner, source.join(&name), target.join(&name))) else {
            continue;
        };
        refill_around(&from, &to, &inner, (aside, scratch))?;
        refill_rest(&from, &to, scratch)?;
        // After a crash, a half-deleted folder would replace the complete one.
        remove_folder(aside)?;
        fs::rename(&from, aside).cannot("set aside", from.display())?;
        sync_disk(source)?;
    }
    remove_folder(aside)
}

fn refill_rest(source: &Path, target: &Path, scratch: &Path) -> Result<()> {
    let spare = Copy::new(scratch);
    spare.create()?;
    let mut applier = Applier::new(&spare)?;
    if source.is_dir() {
        rename_entries(source, target)?;
        applier.redirect(Type::Folder, File::open(target).cannot("open", target.display())?);
    } else {
        let file = File::options().write(true).truncate(true).open(target);
        applier.redirect(Type::File, file.cannot("open", target.display())?);
    }
    let (key, done) = (Key::default(), &Done::default());
    let pass = Pass { id: 1, key, barrier_s: None, is_weak: false, is_still: true, previous: None, scratch, done };
    let volume =
        Volume { name: "restored".to_owned(), folder: source.to_owned(), metadata: Vec::new(), except: Vec::new() };
    pass.run(&[volume], Cursor::empty(), &mut Discard, Some(&mut applier))?;
    applier.finish()?;
    sync_disk(target)
}

/// Moves the entries of a folder without copying them, if both folders are on the same mount.
fn rename_entries(source: &Path, target: &Path) -> Result<()> {
    for name in entries(source)? {
        match fs::rename(source.join(&name), target.join(&name)) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => break,
            renamed => renamed.cannot("write", target.join(&name).display())?,
        }
    }
    Ok(())
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>> {
    let listing = fs::read_dir(folder).cannot("list", folder.display())?;
    listing.map(|entry| Ok(entry.cannot("list", folder.display())?.file_name().into())).collect()
}

fn sync_disk(path: &Path) -> Result<()> {
    File::open(path).and_then(|disk| Ok(rustix::fs::syncfs(disk)?)).cannot("sync", path.display())
}

/// Receives the hashes of a pass that no other pass follows.
struct Discard;

impl Sink for Discard {
    fn put(&mut self, _: Record) -> Result<()> {
        Ok(())
    }
}
