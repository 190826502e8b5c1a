//! A log file, which may be compressed.
//!
//! The compressed content is in a separate file, `<19 digits>.gz`, named after the time of the first record. The
//! original file then keeps only these 19 digits, which lead to the compressed file. Rotation can therefore rename the
//! original file, and readers that have it open can continue in the middle. After a crash, either the original or the
//! compressed file is complete.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use flate2::{Compression, GzBuilder};

use super::{FILES_MAX, HEADER_BYTES_MAX, Parsed, Record};

/// Number of bytes that remain in the original file after it has been compressed.
const MARK_BYTES: usize = 19;
/// Temporary name of an incomplete compressed file.
const UNFINISHED: &str = "packed.tmp";
const ENDING: &str = ".gz";

/// A file and the current position.
pub(super) struct LogFile {
    logs: PathBuf,
    file: File,
    /// Identifies the file after a rotation.
    pub inode: u64,
    at: u64,
    packed: Option<GzDecoder<File>>,
}

impl LogFile {
    /// Opens a rotated file by its number, if it exists.
    pub fn open(logs: &Path, place: u32) -> io::Result<Option<Self>> {
        let Some(file) = there(File::open(logs.join(place.to_string())))? else { return Ok(None) };
        let inode = file.metadata()?.ino();
        Ok(Some(Self { logs: logs.to_owned(), file, inode, at: 0, packed: None }))
    }

    /// Reads up to `step` or `left` bytes, and returns whether there was more data.
    pub fn read(&mut self, into: &mut Vec<u8>, step: u64, left: &mut u64) -> io::Result<bool> {
        let most = step.min(*left);
        let mut read = self.read_plain_or_packed(into, most)?;
        if read == 0 && most > 0 && self.packed.is_none() {
            // The file may have been compressed after it was opened.
            self.packed = packed(&self.logs, &self.file)?;
            if let Some(packed) = &mut self.packed {
                io::copy(&mut packed.take(self.at), &mut io::sink())?;
                read = self.read_plain_or_packed(into, most)?;
            }
        }
        self.at += read;
        *left -= read;
        Ok(read > 0)
    }

    fn read_plain_or_packed(&mut self, into: &mut Vec<u8>, most: u64) -> io::Result<u64> {
        let read = match &mut self.packed {
            Some(packed) => packed.take(most).read_to_end(into),
            None => self.file.by_ref().take(most).read_to_end(into),
        };
        read.map(|read| read as u64)
    }

    /// Returns the uncompressed size of the records in bytes.
    pub fn length(&self) -> io::Result<u64> {
        let packed = packed(&self.logs, &self.file)?;
        let comment = packed.as_ref().and_then(|packed| packed.header()?.comment());
        match comment.and_then(|comment| std::str::from_utf8(comment).ok()?.parse().ok()) {
            Some(length) => Ok(length),
            None => Ok(self.file.metadata()?.len()),
        }
    }

    /// Returns the time of the first record in nanoseconds since 1970, if the file has one.
    pub fn start_ns(&self) -> Option<u64> {
        mark(&self.file)?.parse().ok()
    }

    /// Returns the position from which this many bytes are left. A compressed file can only be read from its beginning.
    pub fn before_end(&self, bytes: u64) -> io::Result<u64> {
        Ok(self.file.metadata()?.len().saturating_sub(bytes))
    }

    pub fn seek(&mut self, at: u64) -> io::Result<()> {
        (self.at, self.packed) = (at, None);
        self.file.seek(SeekFrom::Start(at)).map(|_| ())
    }

    /// Returns the size of the log before the current position, if that is behind the file's header.
    pub fn passed(&self) -> Option<u64> {
        let mut header = [0; HEADER_BYTES_MAX];
        let length = self.file.read_at(&mut header, 0).ok()?;
        match Record::parse(&header[..length]) {
            Parsed::Start { before, .. } if self.at > 0 => Some(before.saturating_add(self.at)),
            _ => None,
        }
    }

    /// Returns whether the file is shorter than the current position, because a log with a single file restarts in
    /// place.
    pub fn has_begun_anew(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.len() < self.at)
    }
}

/// Converts a missing file to `None`.
fn there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

/// Returns the time of the first record, as written in the file.
fn mark(file: &File) -> Option<String> {
    let mut mark = [0; MARK_BYTES];
    file.read_exact_at(&mut mark, 0).ok()?;
    let is_time = mark.iter().all(u8::is_ascii_digit);
    String::from_utf8(mark.to_vec()).ok().filter(|_| is_time)
}

fn is_packed(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.len() == MARK_BYTES as u64)
}

/// Opens the compressed content of a file, if it is compressed.
fn packed(logs: &Path, file: &File) -> io::Result<Option<GzDecoder<File>>> {
    match mark(file) {
        Some(mark) if is_packed(file)? => Ok(there(File::open(logs.join(mark + ENDING)))?.map(GzDecoder::new)),
        _ => Ok(None),
    }
}

/// Compresses the finished files of a log, and removes the compressed content of deleted files.
pub(crate) fn pack(logs: &Path) -> io::Result<()> {
    let mut marks = BTreeSet::new();
    // If the files are rotated in the meantime, a file may appear twice, but none is missed.
    for place in 1..FILES_MAX {
        let path = logs.join(place.to_string());
        let Some(file) = there(OpenOptions::new().read(true).write(true).open(path))? else { break };
        let Some(mark) = mark(&file) else { continue };
        // Two files with the same start time would have the same name.
        if !is_packed(&file)? && !marks.contains(&mark) {
            pack_one(logs, &file, &mark)?;
        }
        marks.insert(mark);
    }
    for entry in fs::read_dir(logs)? {
        let name = entry?.file_name();
        let mark = name.to_str().and_then(|name| name.strip_suffix(ENDING));
        if mark.is_some_and(|mark| !marks.contains(mark)) {
            there(fs::remove_file(logs.join(name)))?;
        }
    }
    Ok(())
}

fn pack_one(logs: &Path, mut file: &File, mark: &str) -> io::Result<()> {
    let unfinished = logs.join(UNFINISHED);
    let length = file.metadata()?.len();
    let target = File::create(&unfinished)?;
    let mut packer = GzBuilder::new().comment(length.to_string()).write(target, Compression::fast());
    io::copy(&mut file, &mut packer)?;
    packer.finish()?.sync_all()?;
    fs::rename(&unfinished, logs.join(format!("{mark}{ENDING}")))?;
    File::open(logs)?.sync_all()?;
    file.set_len(MARK_BYTES as u64)
}
