//! The items that restic reads where they are, and the check that shows whether it has read them as at the pause.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rswarm_copier::Stamps;

/// Number of changed files that a backup names for each item.
const NAMED_MAX: usize = 3;
/// Maximum length of such a name, in characters. It goes to the log and into a tag.
const NAME_CHARS_MAX: usize = 200;

/// An item that has only an empty folder in the copy for a backup.
#[derive(Clone)]
pub struct LiveItem {
    pub volume: String,
    pub folder: PathBuf,
    /// The paths inside that the backup leaves out.
    pub except: Vec<PathBuf>,
    /// Space on the disk.
    pub bytes: u64,
    pub check: Check,
    /// A change rejects the snapshot. Otherwise, it makes the snapshot inexact.
    pub must_be_exact: bool,
}

/// How a backup learns whether an item has changed.
#[derive(Clone)]
pub enum Check {
    /// The user has asked for no single instant.
    None,
    /// The item's file system does not show every change, so the item counts as changed.
    Impossible,
    /// The stamps are not listed yet.
    Pending,
    Stamps(Arc<Stamps>),
}

/// The items of one copy that restic reads where they are.
#[derive(Clone)]
pub struct Live {
    pub items: Vec<LiveItem>,
    pub paused_at: SystemTime,
}

/// What has changed since the pause.
#[derive(Default)]
pub struct Verdict {
    /// Some of the files, as `VOLUME/PATH`.
    pub changed: Vec<String>,
    pub is_rejected: bool,
}

impl Live {
    /// Returns the mounts that put the items into the copy at `root`.
    pub fn binds(&self, root: &Path) -> Vec<(PathBuf, PathBuf)> {
        self.items.iter().map(|item| (item.folder.clone(), root.join("volumes").join(&item.volume))).collect()
    }

    /// Returns the paths in the copy that restic must leave out.
    pub fn excluded(&self) -> Vec<String> {
        let of_item = |item: &LiveItem| {
            Vec::from_iter(item.except.iter().map(|path| format!("volumes/{}/{}", item.volume, path.display())))
        };
        self.items.iter().flat_map(of_item).collect()
    }

    pub fn needs_check(&self) -> bool {
        self.items.iter().any(|item| !matches!(item.check, Check::None))
    }

    /// Compares the items with their stamps. Blocks the thread.
    pub fn check(&self) -> rswarm_copier::Result<Verdict> {
        let mut verdict = Verdict::default();
        for LiveItem { volume, check, must_be_exact, .. } in &self.items {
            let changed = match check {
                Check::None => Vec::new(),
                Check::Impossible | Check::Pending => vec!["*".to_owned()],
                Check::Stamps(stamps) => stamps.changed(self.paused_at, NAMED_MAX)?,
            };
            verdict.is_rejected |= *must_be_exact && !changed.is_empty();
            for path in changed {
                let printable = path.chars().take(NAME_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c });
                verdict.changed.push(format!("{volume}/{}", String::from_iter(printable).trim_end()));
            }
        }
        Ok(verdict)
    }
}
