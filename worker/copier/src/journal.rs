//! Journals, which hold the passes that wait beside a complete copy.
//!
//! A journal is called `partial` while it is written, and then gets its position and its pass as its name.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::error::Context as _;
use crate::frames::{Reader, Writer, blame};
use crate::record::{End, PassId, Record, Sink, Source as _, new_pass_id};
use crate::{Error, Result, folder};

const PARTIAL: &str = "partial";

pub struct Journal {
    path: PathBuf,
    position: u64,
    pub pass: PassId,
}

impl Journal {
    /// Writes all records except the end.
    pub fn replay(&self, sink: &mut dyn Sink) -> Result<()> {
        let mut reader = reader(&self.path, File::open(&self.path).cannot("open", self.path.display())?);
        loop {
            match reader.next()? {
                Record::End(_) => return Ok(()),
                record => sink.put(record)?,
            }
        }
    }

    pub fn bytes(&self) -> Result<u64> {
        Ok(fs::metadata(&self.path).cannot("examine", self.path.display())?.len())
    }

    pub fn remove(&self) -> Result<()> {
        fs::remove_file(&self.path).cannot("remove", self.path.display())?;
        self.path.parent().map_or(Ok(()), folder::sync)
    }
}

/// Returns the finished journals in their order.
pub fn list(folder: &Path) -> Result<Vec<Journal>> {
    let parse = |name: &String| {
        let (position, pass) = name.split_once('-')?;
        let (position, pass) = (position.parse().ok()?, u64::from_str_radix(pass, 16).ok()?);
        Some(Journal { path: folder.join(name), position, pass })
    };
    Ok(folder::names(folder)?.iter().filter_map(parse).collect())
}

pub fn begin(folder: &Path) -> Result<Writer<File>> {
    let path = folder.join(PARTIAL);
    Ok(writer(&path, File::create(&path).cannot("create", path.display())?))
}

pub fn finish(folder: &Path, mut journal: Writer<File>, pass: PassId) -> Result<()> {
    let path = folder.join(PARTIAL);
    journal.put(Record::End(End { pass, label: None }))?;
    journal.finish()?.sync_all().cannot("sync", path.display())?;
    let position = list(folder)?.last().map_or(0, |last| last.position + 1);
    fs::rename(&path, folder.join(format!("{position:020}-{pass:x}"))).cannot("rename", path.display())?;
    folder::sync(folder)
}

/// Turns the intact start of an interrupted journal into a draft.
pub fn rescue(folder: &Path) -> Result<()> {
    let path = folder.join(PARTIAL);
    let file = match File::options().read(true).append(true).open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file.cannot("open", path.display())?,
    };
    let mut frames = reader(&path, &file);
    loop {
        match frames.frame() {
            Ok(_) => {}
            Err(Error::Invalid(_)) => break,
            Err(error) => return Err(error),
        }
    }
    if frames.valid_bytes == 0 {
        return discard_partial(folder);
    }
    file.set_len(frames.valid_bytes).cannot("shorten", path.display())?;
    finish(folder, writer(&path, file), new_pass_id()?)
}

pub fn discard_partial(folder: &Path) -> Result<()> {
    folder::remove_folder(&folder.join(PARTIAL))
}

fn reader<R: io::Read>(path: &Path, file: R) -> Reader<R> {
    Reader::new(file, blame(format!("read {}", path.display())))
}

fn writer(path: &Path, file: File) -> Writer<File> {
    Writer::new(file, blame(format!("write {}", path.display())))
}
