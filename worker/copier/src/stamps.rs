//! Tells whether a folder that another program has read beside its writers was still as at one pause of these writers.
//!
//! A list of stamps proves that, with the three precautions of `scan.rs`: the pause ends all writes in progress, the
//! stamps are old enough, and mapped pages are written to the disk after the list was made.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write as _};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, FileType, Statx, StatxFlags, StatxTimestamp};
use rustix::io::Errno;

use crate::error::Context as _;
use crate::limits::{DEPTH_MAX, STAMP_AGE_S};
use crate::listing::Listing;
use crate::{Error, Result, folder};

/// The most by which a file's times lag behind the clock.
const TICK: Duration = Duration::from_millis(10);
/// Separates the names in a path, so that paths sort in the order of a walk.
const SEPARATOR: u8 = 0;

/// The amount of data in a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Space on the disk.
    pub bytes: u64,
    pub files: u64,
}

impl Size {
    pub const UNLIMITED: Self = Self { bytes: u64::MAX, files: u64::MAX };

    /// Measures a folder without the paths in `except`, and stops as soon as it exceeds a limit.
    /// `scratch` is a folder for temporary files.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be read, or contains a mount point.
    pub fn of(folder: &Path, except: &[PathBuf], limit: Self, scratch: &Path) -> Result<Self> {
        let mut size = Self::default();
        walk(folder, except, scratch, &mut |_, stat| {
            size.add(stat);
            Ok(if size.exceeds(limit) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(size)
    }

    pub fn exceeds(self, limit: Self) -> bool {
        self.bytes > limit.bytes || self.files > limit.files
    }

    fn add(&mut self, stat: &Statx) {
        let names = if is_folder(stat) { 1 } else { u64::from(stat.stx_nlink.max(1)) };
        (self.bytes, self.files) = (self.bytes + stat.stx_blocks * 512 / names, self.files + 1);
    }
}

/// Returns whether every change of a file in this folder changes its stamp.
///
/// # Errors
/// Returns an error if the folder cannot be opened.
pub fn has_reliable_stamps(folder: &Path) -> Result<bool> {
    File::open(folder).and_then(folder::has_reliable_stamps).cannot("examine", folder.display())
}

/// The stamps of all files in a folder, in a temporary file.
pub struct Stamps {
    pub size: Size,
    folder: PathBuf,
    except: Vec<PathBuf>,
    scratch: PathBuf,
    list: File,
}

#[derive(PartialEq, Eq)]
struct Stamp {
    inode: u64,
    /// The change time in nanoseconds; 0 for a folder, which changes with each new file.
    changed_ns: i128,
}

impl Stamps {
    /// Lists a folder, and syncs it. Call this shortly before the pause.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be read, or contains a mount point.
    pub fn list(folder: &Path, except: &[PathBuf], scratch: &Path) -> Result<Self> {
        let list = folder::scratch_file(scratch)?;
        let (mut out, mut size, mut youngest_ns) = (BufWriter::new(&list), Size::default(), 0);
        walk(folder, except, scratch, &mut |path, stat| {
            let stamp = Stamp::of(stat);
            youngest_ns = youngest_ns.max(stamp.changed_ns);
            size.add(stat);
            stamp.write(path, &mut out).cannot("write to", scratch.display()).map(ControlFlow::Continue)
        })?;
        out.flush().cannot("write to", scratch.display())?;
        drop(out);
        // A stamp from the future changes with the next write anyway.
        let age = Duration::from_secs(STAMP_AGE_S.unsigned_abs());
        let lacking_ns = youngest_ns + age.as_nanos().cast_signed() - nanoseconds(SystemTime::now());
        std::thread::sleep(Duration::from_nanos(u64::try_from(lacking_ns).unwrap_or(0)).min(age));
        File::open(folder).and_then(|disk| Ok(rustix::fs::syncfs(disk)?)).cannot("sync", folder.display())?;
        Ok(Self { size, folder: folder.to_owned(), except: except.to_vec(), scratch: scratch.to_owned(), list })
    }

    /// Returns up to `most` files that may differ from what they were at the pause. Files that are younger than the
    /// pause do not count.
    ///
    /// # Errors
    /// Returns an error if the folder or the list cannot be read.
    pub fn changed(&self, paused_at: SystemTime, most: usize) -> Result<Vec<String>> {
        let unreadable = |error: io::Error| Error::invalid(format_args!("cannot read the list of stamps: {error}"));
        (&self.list).rewind().map_err(unreadable)?;
        let mut listed = BufReader::new(&self.list);
        let (mut next, mut changed) = (Stamp::read(&mut listed).map_err(unreadable)?, Vec::new());
        walk(&self.folder, &self.except, &self.scratch, &mut |path, stat| {
            let mut is_listed = false;
            while let Some((old, stamp)) = next.take_if(|(old, _)| **old <= *path && changed.len() < most) {
                is_listed = old == path;
                changed.extend((!is_listed || stamp != Stamp::of(stat)).then(|| shown(&old)));
                next = Stamp::read(&mut listed).map_err(unreadable)?;
            }
            changed.extend((!is_listed && spans(stat, paused_at)).then(|| shown(path)));
            Ok(if changed.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        while let Some((old, _)) = next.filter(|_| changed.len() < most) {
            changed.push(shown(&old));
            next = Stamp::read(&mut listed).map_err(unreadable)?;
        }
        changed.truncate(most);
        Ok(changed)
    }
}

impl Stamp {
    fn of(stat: &Statx) -> Self {
        Self { inode: stat.stx_ino, changed_ns: if is_folder(stat) { 0 } else { time_ns(stat.stx_ctime) } }
    }

    fn write(&self, path: &[u8], out: &mut impl io::Write) -> io::Result<()> {
        out.write_all(&(path.len() as u64).to_le_bytes())?;
        out.write_all(path)?;
        out.write_all(&self.inode.to_le_bytes())?;
        out.write_all(&self.changed_ns.to_le_bytes())
    }

    fn read(list: &mut BufReader<&File>) -> io::Result<Option<(Vec<u8>, Self)>> {
        if io::BufRead::fill_buf(list)?.is_empty() {
            return Ok(None);
        }
        let (mut length, mut inode, mut changed, mut path) = ([0; 8], [0; 8], [0; 16], Vec::new());
        list.read_exact(&mut length)?;
        list.take(u64::from_le_bytes(length)).read_to_end(&mut path)?;
        list.read_exact(&mut inode)?;
        list.read_exact(&mut changed)?;
        Ok(Some((path, Self { inode: u64::from_le_bytes(inode), changed_ns: i128::from_le_bytes(changed) })))
    }
}

/// Returns whether a file may have been born before the pause, and changed after it. A folder changes with each new
/// file, so only a rename counts, which leaves its modification time alone.
fn spans(stat: &Statx, paused_at: SystemTime) -> bool {
    let has_birth = stat.stx_mask & StatxFlags::BTIME.bits() != 0;
    let is_older = !has_birth || time_ns(stat.stx_btime) <= nanoseconds(paused_at);
    let counts = !is_folder(stat) || time_ns(stat.stx_ctime) != time_ns(stat.stx_mtime);
    counts && is_older && time_ns(stat.stx_ctime) >= nanoseconds(paused_at - TICK)
}

type Visitor<'a> = dyn FnMut(&[u8], &Statx) -> Result<ControlFlow<()>> + 'a;

/// Visits everything below a folder in the order of the paths. It follows no link, and skips what vanishes meanwhile.
fn walk(root: &Path, except: &[PathBuf], scratch: &Path, visit: &mut Visitor<'_>) -> Result<()> {
    let folder = File::open(root).cannot("open", root.display())?;
    let stat = stat(&folder, b"").cannot("examine", root.display())?;
    let except =
        except.iter().map(|path| Vec::from_iter(path.iter().map(OsStrExt::as_bytes)).join(&SEPARATOR)).collect();
    let walk = Walk { root, except, scratch, device: (stat.stx_dev_major, stat.stx_dev_minor) };
    walk.folder(&folder, &mut Vec::new(), 0, visit).map(drop)
}

struct Walk<'a> {
    root: &'a Path,
    except: Vec<Vec<u8>>,
    scratch: &'a Path,
    device: (u32, u32),
}

impl Walk<'_> {
    fn folder(
        &self,
        folder: &File,
        path: &mut Vec<u8>,
        depth: usize,
        visit: &mut Visitor<'_>,
    ) -> Result<ControlFlow<()>> {
        let (length, full) = (path.len(), |path: &[u8]| self.root.join(shown(path)).display().to_string());
        if depth > DEPTH_MAX {
            return Err(Error::invalid(format_args!("{} has over {DEPTH_MAX} nested folders", self.root.display())));
        }
        let mut names = Listing::new(folder, self.scratch).cannot("list", self.root.display())?;
        while let Some(name) = names.next().cannot("list", self.root.display())? {
            path.truncate(length);
            path.extend((depth > 0).then_some(SEPARATOR).iter().chain(&name));
            if self.except.contains(path) {
                continue;
            }
            let stat = match stat(folder, &name) {
                Err(Errno::NOENT) => continue,
                stat => stat.cannot("examine", self.root.display())?,
            };
            if (stat.stx_dev_major, stat.stx_dev_minor) != self.device && is_folder(&stat) {
                return Err(Error::MountPoint(full(path)));
            }
            if visit(path, &stat)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            let inner = match is_folder(&stat).then(|| folder::open_folder(folder, &name)) {
                None | Some(Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)) => continue,
                Some(Err(Errno::XDEV)) => return Err(Error::MountPoint(full(path))),
                Some(inner) => inner.cannot("open", full(path))?,
            };
            if self.folder(&inner, path, depth + 1, visit)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

fn stat(parent: &File, name: &[u8]) -> Result<Statx, Errno> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::EMPTY_PATH;
    rustix::fs::statx(parent, name, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME)
}

fn is_folder(stat: &Statx) -> bool {
    FileType::from_raw_mode(stat.stx_mode.into()) == FileType::Directory
}

fn shown(path: &[u8]) -> String {
    String::from_utf8_lossy(path).replace(char::from(SEPARATOR), "/")
}

fn time_ns(time: StatxTimestamp) -> i128 {
    i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
}

fn nanoseconds(time: SystemTime) -> i128 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos().cast_signed())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Lists a folder with three files, lets `before` write, pauses, lets `after` write, and returns what has changed.
    fn changed(before: impl Fn(&Path), after: impl Fn(&Path)) -> Vec<String> {
        let (dir, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::create_dir(dir.path().join("a")).unwrap();
        for name in ["a/one", "a.b", "z"] {
            fs::write(dir.path().join(name), "old").unwrap();
        }
        let stamps = Stamps::list(dir.path(), &[], scratch.path()).unwrap();
        assert_eq!(stamps.size.files, 4);
        before(dir.path());
        std::thread::sleep(3 * TICK);
        let paused_at = SystemTime::now();
        std::thread::sleep(3 * TICK);
        after(dir.path());
        stamps.changed(paused_at, 5).unwrap()
    }

    #[test]
    fn new_files_do_not_count() {
        let write = |name: &'static str| move |dir: &Path| fs::write(dir.join(name), "new").unwrap();
        assert_eq!(changed(write("a/early"), write("a/late")), [""; 0]);
    }

    #[test]
    fn files_that_were_changed_replaced_or_deleted_count() {
        let after = |dir: &Path| {
            fs::write(dir.join("a/one"), "new").unwrap();
            fs::rename(dir.join("z"), dir.join("a.b")).unwrap();
        };
        assert_eq!(changed(|_| {}, after), ["a/one", "a.b", "z"]);
    }

    #[test]
    fn a_file_that_was_begun_before_the_pause_and_finished_after_it_counts() {
        let write = |dir: &Path| fs::write(dir.join("upload"), "part").unwrap();
        assert_eq!(changed(write, write), ["upload"]);
    }

    #[test]
    fn a_folder_that_was_filled_before_the_pause_and_renamed_after_it_counts() {
        let fill = |dir: &Path| fs::create_dir_all(dir.join("block.tmp/chunks")).unwrap();
        assert_eq!(changed(fill, |dir| fs::rename(dir.join("block.tmp"), dir.join("block")).unwrap()), ["block"]);
        assert_eq!(changed(fill, |dir| fs::write(dir.join("block.tmp/late"), "").unwrap()), [""; 0]);
    }

    #[test]
    fn measuring_stops_at_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        (0..10).for_each(|number| fs::write(dir.path().join(number.to_string()), "").unwrap());
        let measured = |files| Size::of(dir.path(), &[], Size { files, ..Size::UNLIMITED }, dir.path()).unwrap().files;
        assert_eq!((measured(3), measured(100)), (4, 10));
    }
}
