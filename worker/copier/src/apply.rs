//! Applies a pass to the folders of a copy. Applying it again after a crash gives the same result.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{self, AtFlags, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::attributes::{self, Handle};
use crate::error::Context as _;
use crate::limits::{BLOCK_BYTES, SYNCED_FILES_MAX};
use crate::record::{Checker, Entry, Hole, Record, Sink, Type, show};
use crate::{Copy, Error, Result, folder, sys};

pub struct Applier<'a> {
    copy: &'a Copy,
    volumes: File,
    checker: Checker,
    /// The folders on the current path, and perhaps a file. They get their attributes once their content is done.
    open: Vec<(File, Entry)>,
    /// The files to sync, or `None` if there are too many.
    unsynced: Option<Vec<File>>,
    /// An open folder or file that receives the first entry of its type, instead of a new one in the copy.
    target: Option<(Type, File)>,
}

impl Applier<'_> {
    pub fn new(copy: &Copy) -> Result<Applier<'_>> {
        let volumes = File::open(copy.volumes_folder()).cannot("open", copy.volumes_folder().display())?;
        Ok(Applier {
            copy,
            volumes,
            checker: Checker::default(),
            open: Vec::new(),
            unsynced: Some(Vec::new()),
            target: None,
        })
    }

    /// Writes the pass's only volume, or its only file, into `target`.
    pub fn redirect(&mut self, r#type: Type, target: File) {
        self.target = Some((r#type, target));
    }

    /// Returns once all changes are on disk.
    pub fn finish(mut self) -> Result<()> {
        self.close_until(0)?;
        let synced = match &self.unsynced {
            Some(files) => files.iter().chain([&self.volumes]).try_for_each(File::sync_all),
            None => fs::syncfs(&self.volumes).map_err(io::Error::from),
        };
        synced.cannot("sync", self.copy.root().display())?;
        folder::sync(&self.copy.metadata_folder())
    }

    fn close_until(&mut self, depth: usize) -> Result<()> {
        while self.open.len() > depth
            && let Some((file, entry)) = self.open.pop()
        {
            let path = &self.checker.path()[..=self.open.len()];
            attributes::set(Handle::Open(&file), &entry).cannot("set the attributes of", show(path))?;
            self.unsynced.take_if(|files| files.len() == SYNCED_FILES_MAX);
            if let Some(files) = &mut self.unsynced {
                sys::start_write_back(file.as_fd()).cannot("sync", show(path))?;
                files.push(file);
            }
        }
        Ok(())
    }

    fn entry(&mut self, entry: Entry) -> Result<()> {
        if let Some((r#type, target)) = self.target.take_if(|(r#type, _)| *r#type == entry.r#type()) {
            if r#type == Type::File {
                target.set_len(entry.size).cannot("write", show(self.checker.path()))?;
            }
            self.open.push((target, entry));
            return Ok(());
        }
        if entry.depth == 0 {
            self.metadata(&entry)?;
        }
        let parent = self.open.last().map_or(&self.volumes, |(folder, _)| folder);
        let made = match entry.r#type() {
            Type::Removed => folder::remove_at(parent.as_fd(), &entry.name).map(|()| None),
            Type::Folder => make_folder(parent, &entry).map(Some),
            Type::File => make_file(parent, &entry).map(Some),
            Type::Symlink | Type::Special => make_node(parent, &entry).map(|()| None),
            Type::HardLink => make_hard_link(&self.open[0].0, parent, &entry).map(|()| None),
        };
        match made {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Error::Damaged(show(self.checker.path()).to_string()));
            }
            made => self.open.extend(made.cannot("write", show(self.checker.path()))?.map(|file| (file, entry))),
        }
        Ok(())
    }

    fn metadata(&self, volume: &Entry) -> Result<()> {
        let path = self.copy.metadata_file(&String::from_utf8_lossy(&volume.name));
        if volume.r#type() == Type::Removed {
            folder::remove_folder(&path)
        } else if folder::read_if_exists(&path)?.as_ref() == Some(&volume.target) {
            Ok(())
        } else {
            folder::write_atomically(&path, &volume.target)
        }
    }
}

impl Sink for Applier<'_> {
    fn put(&mut self, record: Record) -> Result<()> {
        if let Record::Entry(entry) = &record {
            self.close_until(entry.depth as usize)?;
        }
        self.checker.check(&record)?;
        let written = match (record, self.open.last()) {
            (Record::Entry(entry), _) => return self.entry(entry),
            (Record::Data(run), Some((file, _))) => file.write_all_at(&run.bytes, run.first * BLOCK_BYTES),
            (Record::Hole(hole), Some((file, entry))) => punch(file, &hole, entry.size),
            _ => return Err(Error::invalid("unexpected record")),
        };
        written.cannot("write", show(self.checker.path()))
    }
}

fn type_at(parent: &File, name: &[u8]) -> io::Result<Option<FileType>> {
    match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        stat => Ok(Some(FileType::from_raw_mode(stat?.st_mode))),
    }
}

/// Creates a name, in place of whatever has it.
fn replace<T>(parent: &File, name: &[u8], create: impl Fn() -> Result<T, Errno>) -> io::Result<T> {
    match create() {
        Err(Errno::EXIST) => folder::remove_at(parent.as_fd(), name).and_then(|()| Ok(create()?)),
        created => Ok(created?),
    }
}

fn make_folder(parent: &File, entry: &Entry) -> io::Result<File> {
    let name = &*entry.name;
    if type_at(parent, name)? != Some(FileType::Directory) {
        if !entry.is_new {
            return Err(io::ErrorKind::NotFound.into());
        }
        folder::remove_at(parent.as_fd(), name)?;
        match entry.depth {
            0 => folder::create_at(parent.as_fd(), name)?,
            _ => fs::mkdirat(parent, name, Mode::RWXU)?,
        }
    }
    Ok(folder::open_folder(parent, name)?)
}

fn make_file(parent: &File, entry: &Entry) -> io::Result<File> {
    let name = &*entry.name;
    let file = if entry.is_new {
        replace(parent, name, || folder::open_at(parent, name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL))?
    } else if type_at(parent, name)? == Some(FileType::RegularFile) {
        folder::open_at(parent, name, OFlags::WRONLY)?
    } else {
        return Err(io::ErrorKind::NotFound.into());
    };
    file.set_len(entry.size)?;
    Ok(file)
}

fn make_node(parent: &File, entry: &Entry) -> io::Result<()> {
    let name = &*entry.name;
    replace(parent, name, || match entry.r#type() {
        Type::Symlink => fs::symlinkat(&*entry.target, parent, name),
        _ => fs::mknodat(parent, name, FileType::from_raw_mode(entry.mode), Mode::empty(), entry.size),
    })?;
    attributes::set(Handle::Path(&folder::open_at(parent, name, OFlags::PATH)?), entry)
}

fn make_hard_link(volume: &File, parent: &File, entry: &Entry) -> io::Result<()> {
    let mut names = entry.target.split(|byte| *byte == b'/');
    let target = names.next_back().unwrap_or_default();
    let mut folder = volume.try_clone()?;
    for name in names {
        folder = match folder::open_folder(&folder, name) {
            Err(Errno::NOTDIR | Errno::LOOP) => return Err(io::ErrorKind::NotFound.into()),
            inner => inner?,
        };
    }
    if type_at(&folder, target)? == Some(FileType::Directory) {
        return Err(io::ErrorKind::NotFound.into());
    }
    replace(parent, &entry.name, || fs::linkat(&folder, target, parent, &*entry.name, AtFlags::empty()))
}

fn punch(file: &File, hole: &Hole, size: u64) -> io::Result<()> {
    let (start, length) = (hole.first * BLOCK_BYTES, hole.count * BLOCK_BYTES);
    match fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, length) {
        Err(Errno::OPNOTSUPP) => (start..start + length).step_by(BLOCK_BYTES as usize).try_for_each(|at| {
            file.write_all_at(&[0; BLOCK_BYTES as usize][..BLOCK_BYTES.min(size - at) as usize], at)
        }),
        punched => Ok(punched?),
    }
}
