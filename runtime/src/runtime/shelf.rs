//! Keeps the journals of a single file while no layer has them: after `down`, a move or a restore.
//!
//! A shelf is a folder with `item-wal` or `item-journal`, and a note that says which state of the file they fit. The
//! volume of a single file is its own shelf, so the journals go wherever that volume goes. Other files have theirs in
//! `containers/.shelves/`, because SQLite would apply a journal in the project's folder to any file of that name.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use rswarm_files::sync_parent;
use rswarm_image::rootfs::{Root, check_space};
use rswarm_types::spec::{ARCHIVE_ROOT, path_name};
use serde::{Deserialize, Serialize};

use super::gone;
use super::journals::{self, ASIDE, Journal, MountedFile, Stamp, UNFINISHED, last_write};
use crate::disks::{entries, naming};
use crate::volume::data_path;

const SHELVES: &str = ".shelves";
const NOTE: &str = "item-note.json";

/// The place for the journals of one file. All methods block the thread.
pub struct Shelf {
    containers: PathBuf,
    pub(super) database: PathBuf,
    folder: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Note {
    database: PathBuf,
    /// See [`super::LayerSlot::owner`]. Journals from a copy have none.
    owner: Option<String>,
    fit: Fit,
}

/// The state of the database to which journals belong.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Fit {
    Exactly(Stamp),
    /// The file had already left its path, so only its state at the container's start is known.
    AsLeft {
        start: Stamp,
        exit_ns: i64,
    },
}

impl Fit {
    fn allows(self, now: Stamp) -> bool {
        match self {
            Self::Exactly(stamp) => stamp.has_same_content(now),
            Self::AsLeft { start, exit_ns } => {
                start.has_same_content(now) || start.is_same_file(now) && start.is_as_left(now, Some(exit_ns))
            }
        }
    }
}

impl Shelf {
    /// Returns the shelf of a file on this host.
    pub fn of(containers: &Path, database: &Path) -> Self {
        let folder = match database.parent() {
            Some(volume) if Self::is_in_own_volume(database) => volume.to_owned(),
            _ => containers.join(SHELVES).join(path_name(database)),
        };
        Self { containers: containers.to_owned(), database: database.to_owned(), folder }
    }

    /// Returns whether this is the path of a project's single file that has become a volume.
    pub fn is_in_own_volume(database: &Path) -> bool {
        let Some(name) = database.iter().nth_back(2).and_then(|name| name.to_str()) else { return false };
        name.contains("_file.") && database.ends_with(data_path(Path::new(""), name).join(ARCHIVE_ROOT))
    }

    /// Returns whether a volume's folder has its single file, and otherwise only the files of a shelf.
    ///
    /// # Errors
    /// If the folder cannot be listed.
    pub fn has_only_its_file(volume: &Path) -> io::Result<bool> {
        let own = [ARCHIVE_ROOT, "item-wal", "item-journal", NOTE, UNFINISHED];
        let is_own = |path: &PathBuf| own.iter().any(|name| path.ends_with(name)) && !path.is_symlink();
        Ok(entries(volume)?.iter().all(is_own) && volume.join(ARCHIVE_ROOT).is_file())
    }

    /// Checks the free space for [`Self::restore`].
    ///
    /// # Errors
    /// If the journals do not fit, or cannot be read.
    pub fn check_restore(&self, copy: &Path) -> io::Result<()> {
        let journals = journals::find(copy, Path::new(ARCHIVE_ROOT))?;
        check_space(&self.containers, journals.iter().map(Journal::bytes).sum::<io::Result<u64>>()?)
    }

    /// Replaces the journals with those in the copy from which the file has just been restored. It can be repeated.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn restore(&self, copy: &Path) -> io::Result<()> {
        self.clear()?;
        for journal in journals::find(copy, Path::new(ARCHIVE_ROOT))? {
            self.write_note(None, Fit::Exactly(Stamp::of(&self.database)?.ok_or(ErrorKind::NotFound)?))?;
            journal.copy_to(&self.place_of(&journal))?;
        }
        Ok(())
    }

    /// Returns the shelves that a file may have had at other paths, before the user moved its project.
    pub(super) fn former_ones(containers: &Path, file: &MountedFile) -> io::Result<Vec<Self>> {
        let mut shelves = Vec::new();
        for folder in entries(&containers.join(SHELVES))? {
            let Some(Note { database, fit, .. }) = Note::read(&folder)? else { continue };
            if database != file.source && database.file_name() == file.source.file_name() && fit.allows(file.stamp) {
                shelves.push(Self::of(containers, &database));
            }
        }
        Ok(shelves)
    }

    /// Takes the journals out of the layer of a container that has started with the file in the state `start`.
    pub(super) fn put(&self, journals: &[Journal], owner: &str, start: Stamp, exit_ns: Option<i64>) -> io::Result<()> {
        let fit = match Stamp::of(&self.database)? {
            Some(now) if !start.is_as_left(now, exit_ns) => return self.set_aside(journals),
            Some(now) if last_write(&self.fitting(now)?) > last_write(journals) => return self.set_aside(journals),
            Some(now) => Fit::Exactly(now),
            None if Self::is_in_own_volume(&self.database) => return self.set_aside(journals),
            None => Fit::AsLeft { start, exit_ns: exit_ns.unwrap_or_else(|| journals::lost_at_ns(journals)) },
        };
        self.set_aside(&self.journals()?)?;
        self.write_note(Some(owner.to_owned()), fit)?;
        journals.iter().try_for_each(|journal| journal.move_to(&self.place_of(journal)))
    }

    /// Ties the journals that have arrived with a volume to the present state of its file.
    pub(super) fn note_arrival(&self) -> io::Result<()> {
        if self.journals()?.is_empty() || Note::read(&self.folder)?.is_some() {
            return Ok(());
        }
        Stamp::of(&self.database)?.map_or(Ok(()), |now| self.write_note(None, Fit::Exactly(now)))
    }

    pub(super) fn owner(&self) -> io::Result<Option<String>> {
        Ok(Note::read(&self.folder)?.and_then(|note| note.owner))
    }

    /// Returns the journals, unless the file has changed. Without a note, they have just arrived together with it.
    pub(super) fn fitting(&self, now: Stamp) -> io::Result<Vec<Journal>> {
        let fits = Note::read(&self.folder)?.is_none_or(|note| note.fit.allows(now));
        if fits { self.journals() } else { Ok(Vec::new()) }
    }

    /// Moves the journals into the layer of a starting container. Sets them aside if they do not fit its file, or if
    /// the layer has its own.
    pub(super) fn hand_out(&self, file: &MountedFile, upper: &Path, image_layers: &[PathBuf]) -> io::Result<()> {
        if journals::find(upper, &file.target)?.is_empty() {
            for journal in self.fitting(file.stamp)? {
                journal.copy_to_layer(upper, &file.target, image_layers)?;
                journal.remove()?;
            }
        }
        self.set_aside(&self.journals()?)?;
        self.clear()
    }

    fn journals(&self) -> io::Result<Vec<Journal>> {
        journals::find(&self.folder, Path::new(ARCHIVE_ROOT))
    }

    fn place_of(&self, journal: &Journal) -> PathBuf {
        journal.beside(&self.folder.join(ARCHIVE_ROOT))
    }

    fn set_aside(&self, journals: &[Journal]) -> io::Result<()> {
        let name = format!("{}.{}", path_name(&self.database), UNIX_EPOCH.elapsed().unwrap_or_default().as_micros());
        journals.iter().try_for_each(|journal| journal.set_aside(&self.containers.join(ASIDE).join(&name)))
    }

    /// Removes the note last, because journals without one fit any file.
    fn clear(&self) -> io::Result<()> {
        self.journals()?.iter().try_for_each(Journal::remove)?;
        gone(fs::remove_file(self.folder.join(NOTE)))?;
        if Self::is_in_own_volume(&self.database) { Ok(()) } else { gone(fs::remove_dir_all(&self.folder)) }
    }

    fn write_note(&self, owner: Option<String>, fit: Fit) -> io::Result<()> {
        if !Self::is_in_own_volume(&self.database) {
            fs::create_dir_all(&self.folder)?;
            self.folder.ancestors().take(2).try_for_each(sync_parent)?;
        }
        let text = serde_json::to_vec(&Note { database: self.database.clone(), owner, fit })?;
        let unfinished = self.folder.join(UNFINISHED);
        gone(fs::remove_file(&unfinished))?;
        rswarm_files::replace_exclusive(&self.folder.join(NOTE), &unfinished, &text, rswarm_files::PRIVATE)
    }
}

impl Note {
    fn read(folder: &Path) -> io::Result<Option<Self>> {
        // In a volume, a container may have put a link or a pipe in the note's place.
        match Root::open(folder).and_then(|root| root.text(NOTE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Ok(text) if text.is_empty() => Ok(None),
            read => read
                .and_then(|text| Ok(serde_json::from_str(&text)?))
                .map_err(|error| naming(&folder.join(NOTE), &error)),
        }
    }
}
