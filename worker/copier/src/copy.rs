//! The receiver's folder.
//!
//! | Path | Content |
//! |---|---|
//! | `current/volumes/NAME`, `current/metadata/NAME` | the volumes |
//! | `applied` | the pass that `current` reflects |
//! | `committed` | the last complete pass and its label; missing while the first copy is incomplete |
//! | `journals/` | the passes after `applied`; those after `committed` are drafts |
//! | `taken` | exists after [`Copy::take`] |

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use prost::Message;

use crate::apply::Applier;
use crate::error::Context as _;
use crate::folder::{self, Lock, remove_folder};
use crate::journal::{self, Journal};
use crate::record::{self, PassId};
use crate::{Error, Result, Volume};

/// The copy of a group in a folder. The value is only a path, so several processes can use the same copy.
#[derive(Clone, Debug)]
pub struct Copy {
    folder: PathBuf,
}

/// Keeps the folders of a copy at one complete instant. New copies wait in journals until the next [`Copy::recover`],
/// [`Copy::read`], [`Copy::take`] or transfer after the guard is dropped.
#[derive(Debug)]
pub struct ReadGuard {
    label: Vec<u8>,
    _lock: Lock,
}

impl ReadGuard {
    /// Returns the label of the instant that the folders show.
    pub fn label(&self) -> &[u8] {
        &self.label
    }
}

/// The content of `applied` and `committed`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Instant {
    /// 0 if no sender can know the content.
    #[prost(fixed64, tag = "1")]
    pub pass: PassId,
    /// `None` if the content is no complete copy.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub label: Option<Vec<u8>>,
}

impl Copy {
    /// Names a copy, which need not exist. The folder belongs to the copier alone.
    pub fn new(folder: impl Into<PathBuf>) -> Copy {
        Copy { folder: folder.into() }
    }

    /// Returns the label of the last complete copy, or `None` while the first copy is incomplete. It never waits.
    pub fn label(&self) -> Result<Option<Vec<u8>>> {
        Ok(self.committed()?.label)
    }

    /// Returns the folder that contains only `volumes/NAME` and `metadata/NAME`. Unchanged files keep their inodes and
    /// times between transfers.
    pub fn root(&self) -> PathBuf {
        self.folder.join("current")
    }

    /// Returns the parent of all volumes' folders.
    pub fn volumes_folder(&self) -> PathBuf {
        self.root().join("volumes")
    }

    /// Returns the folder of a volume.
    pub fn volume_folder(&self, name: &str) -> PathBuf {
        self.volumes_folder().join(name)
    }

    /// Returns the file with a volume's [`Volume::metadata`].
    pub fn metadata_file(&self, name: &str) -> PathBuf {
        self.metadata_folder().join(name)
    }

    /// Returns the volumes whose folders are in the copy, sorted by name.
    pub fn volumes(&self) -> Result<Vec<Volume>> {
        let volume = |name: String| {
            let metadata = folder::read_if_exists(&self.metadata_file(&name))?.unwrap_or_default();
            Ok(Volume { folder: self.volume_folder(&name), name, metadata, except: Vec::new() })
        };
        folder::names(&self.volumes_folder())?.into_iter().map(volume).collect()
    }

    /// Applies the committed journals that a crash or a reader left waiting. It does nothing while the copy is being
    /// read or another process applies them.
    pub fn recover(&self) -> Result<()> {
        if self.waiting()?.is_empty() {
            return Ok(());
        }
        match Lock::try_exclusive(&self.folders_lock())? {
            Some(_lock) => self.apply(),
            None => Ok(()),
        }
    }

    /// Applies waiting journals if no other reader prevents it, and then keeps the folders as they are.
    ///
    /// # Errors
    /// [`Error::Incomplete`], [`Error::Taken`], or [`Error::Busy`] if another process applies journals for too long.
    pub fn read(&self) -> Result<ReadGuard> {
        self.require_complete()?;
        self.recover()?;
        let lock = Lock::shared(&self.folders_lock())?;
        self.refuse_taken()?;
        match self.applied()?.label {
            Some(label) => Ok(ReadGuard { label, _lock: lock }),
            None => Err(Error::Busy(self.name())),
        }
    }

    /// Discards drafts and applies all committed journals, so that the caller can rename the volumes' folders away.
    /// Returns the label and the volumes that are still here, so it can be repeated after a crash. From now on the copy
    /// refuses transfers and readers, until [`Copy::put_back`], [`Copy::remove`] or [`Copy::from_folders`].
    ///
    /// # Errors
    /// [`Error::Incomplete`], or [`Error::Busy`] if a transfer or a reader does not end within 10 s.
    pub fn take(&self) -> Result<(Vec<u8>, Vec<Volume>)> {
        self.require_complete()?;
        let _locks = self.lock_all()?;
        self.apply()?;
        self.discard_drafts()?;
        let label = self.require_complete()?;
        folder::write_atomically(&self.folder.join("taken"), &[])?;
        Ok((label, self.volumes()?))
    }

    /// Undoes [`Copy::take`], if it was called. The caller must not have renamed any folder away.
    pub fn put_back(&self) -> Result<()> {
        match fs::remove_file(self.folder.join("taken")) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.cannot("put back", self.name()),
        }
    }

    /// Renames folders that nothing writes to into a complete copy in `folder`, on the same file system. The next
    /// transfer sends only the differences. It can be repeated after a crash.
    ///
    /// # Errors
    /// Fails if `folder` already holds other data for one of these volumes, or any other volume.
    pub fn from_folders(folder: impl Into<PathBuf>, volumes: &[Volume], label: &[u8]) -> Result<Copy> {
        let copy = Copy::new(folder);
        record::check_volumes(volumes)?;
        copy.create()?;
        let _locks = copy.lock_all()?;
        let exists = |path: &Path| path.try_exists().cannot("find", path.display());
        let present = folder::names(&copy.volumes_folder())?;
        for name in &present {
            match volumes.iter().find(|volume| volume.name == *name) {
                Some(volume) if !exists(&volume.folder)? => {}
                _ => return Err(Error::invalid(format_args!("{} already holds a copy of {name}", copy.name()))),
            }
        }
        let missing: Vec<&Volume> = volumes.iter().filter(|volume| !present.contains(&volume.name)).collect();
        let is_taken = exists(&copy.folder.join("taken"))?;
        if missing.is_empty() && !is_taken && copy.label()?.is_some() {
            return Ok(copy);
        }
        for volume in &missing {
            fs::metadata(&volume.folder).cannot("find", volume.folder.display())?;
        }
        copy.mark_incomplete()?;
        remove_folder(&copy.metadata_folder())?;
        copy.create()?;
        for volume in volumes {
            folder::write_atomically(&copy.metadata_file(&volume.name), &volume.metadata)?;
        }
        for volume in missing {
            fs::rename(&volume.folder, copy.volume_folder(&volume.name)).cannot("move", volume.folder.display())?;
        }
        remove_folder(&copy.folder.join("taken"))?;
        // The last writer need not have synced its files, and nothing tells which ones it wrote.
        File::open(&copy.folder).and_then(|disk| Ok(rustix::fs::syncfs(disk)?)).cannot("sync", copy.name())?;
        let instant = Instant { pass: 0, label: Some(label.to_vec()) };
        copy.set_applied(&instant)?;
        copy.commit(&instant)?;
        Ok(copy)
    }

    /// Deletes the copy, if it exists. A crash leaves an incomplete copy.
    ///
    /// # Errors
    /// [`Error::Busy`] if a transfer or a reader does not end within 10 s.
    pub fn remove(&self) -> Result<()> {
        if !self.folder.try_exists().cannot("find", self.name())? {
            return Ok(());
        }
        let _locks = self.lock_all()?;
        self.mark_incomplete()?;
        remove_folder(&self.folder)
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn metadata_folder(&self) -> PathBuf {
        self.root().join("metadata")
    }

    pub(crate) fn journals_folder(&self) -> PathBuf {
        self.folder.join("journals")
    }

    /// Returns the lock that readers share, and that a process holds alone while it applies journals.
    pub(crate) fn folders_lock(&self) -> PathBuf {
        self.folder.join("folders.lock")
    }

    pub(crate) fn lock_transfer(&self) -> Result<Lock> {
        Lock::exclusive(&self.folder.join("transfer.lock"))
    }

    pub(crate) fn create(&self) -> Result<()> {
        [self.volumes_folder(), self.metadata_folder(), self.journals_folder()]
            .iter()
            .try_for_each(|path| folder::create_private(path))
    }

    pub(crate) fn refuse_taken(&self) -> Result<()> {
        match folder::read_if_exists(&self.folder.join("taken"))? {
            Some(_) => Err(Error::Taken(self.name())),
            None => Ok(()),
        }
    }

    pub(crate) fn applied(&self) -> Result<Instant> {
        self.instant("applied")
    }

    pub(crate) fn set_applied(&self, instant: &Instant) -> Result<()> {
        folder::write_atomically(&self.folder.join("applied"), &instant.encode_to_vec())
    }

    pub(crate) fn commit(&self, instant: &Instant) -> Result<()> {
        folder::write_atomically(&self.folder.join("committed"), &instant.encode_to_vec())
    }

    /// Returns the journals after the last complete copy.
    pub(crate) fn drafts(&self) -> Result<Vec<Journal>> {
        let committed = self.committed()?.pass;
        let mut journals = journal::list(&self.journals_folder())?;
        let first = journals.iter().position(|journal| journal.pass == committed).map_or(0, |last| last + 1);
        Ok(journals.split_off(first))
    }

    pub(crate) fn discard_drafts(&self) -> Result<()> {
        journal::discard_partial(&self.journals_folder())?;
        // Each journal builds on the previous one, so a crash must not leave a gap.
        self.drafts()?.iter().rev().try_for_each(Journal::remove)
    }

    pub(crate) fn committed(&self) -> Result<Instant> {
        self.instant("committed")
    }

    fn instant(&self, file: &str) -> Result<Instant> {
        let path = self.folder.join(file);
        let bytes = folder::read_if_exists(&path)?.unwrap_or_default();
        Instant::decode(&*bytes).map_err(|_| Error::invalid(format_args!("{} is damaged", path.display())))
    }

    /// Returns the journals that lead to the last complete copy.
    fn waiting(&self) -> Result<Vec<Journal>> {
        Ok(up_to(journal::list(&self.journals_folder())?, self.committed()?.pass))
    }

    /// Applies the committed journals. The caller holds the folders' lock alone.
    fn apply(&self) -> Result<()> {
        let committed = self.committed()?;
        for journal in up_to(journal::list(&self.journals_folder())?, committed.pass) {
            self.set_applied(&Instant::default())?;
            let mut applier = Applier::new(self)?;
            let applied = journal.replay(&mut applier).and_then(|()| applier.finish());
            if let Err(Error::Damaged(_) | Error::Invalid(_)) = applied {
                // Another attempt would fail too, and the folders are between two instants.
                self.mark_incomplete()?;
            }
            applied?;
            let label = committed.label.clone().filter(|_| journal.pass == committed.pass);
            self.set_applied(&Instant { pass: journal.pass, label })?;
            journal.remove()?;
        }
        Ok(())
    }

    fn mark_incomplete(&self) -> Result<()> {
        self.commit(&Instant::default())?;
        self.set_applied(&Instant::default())?;
        self.discard_drafts()
    }

    fn require_complete(&self) -> Result<Vec<u8>> {
        self.label()?.ok_or_else(|| Error::Incomplete(self.name()))
    }

    fn lock_all(&self) -> Result<[Lock; 2]> {
        Ok([self.lock_transfer()?, Lock::exclusive(&self.folders_lock())?])
    }

    fn name(&self) -> String {
        self.folder.display().to_string()
    }
}

fn up_to(mut journals: Vec<Journal>, pass: PassId) -> Vec<Journal> {
    journals.truncate(journals.iter().position(|journal| journal.pass == pass).map_or(0, |last| last + 1));
    journals
}
