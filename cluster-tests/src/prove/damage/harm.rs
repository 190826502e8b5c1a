//! Chooses a place in a stopped node's files, and damages it.
//!
//! The log's format is read here without the product's code, so that an error in that code cannot hide a place.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::sim::dice::Dice;

/// Sizes and values from `raft/src/log/record.rs`.
const GROUP_HEADER_BYTES: usize = 48;
const RECORD_HEADER_BYTES: usize = 24;
const KIND_VOTE: u8 = 17;
/// Size of a block on a disk.
const BLOCK_BYTES: usize = 4096;

/// A part of a node's data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The last groups of the newest segment.
    LogTail,
    LogMiddle,
    LogHeader,
    Vote,
    /// The count of the log's flushed groups.
    LogCount,
    Snapshot,
    LogKeys,
    /// With autolock, the key that encrypts the other keys.
    Lock,
    /// A manager's certificates or its TLS key.
    Certificate,
    Identity,
    WorkerCertificate,
    Ledger,
}

/// The kind of damage to a file, starting at a chosen byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    Flip { mask: u8 },
    Zero { bytes: usize },
    Cut,
    Remove,
}

impl Target {
    pub const ALL: [Target; 12] = [
        Target::LogTail,
        Target::LogMiddle,
        Target::LogHeader,
        Target::Vote,
        Target::LogCount,
        Target::Snapshot,
        Target::LogKeys,
        Target::Lock,
        Target::Certificate,
        Target::Identity,
        Target::WorkerCertificate,
        Target::Ledger,
    ];

    pub fn is_in_segments(self) -> bool {
        matches!(self, Target::LogTail | Target::LogMiddle | Target::LogHeader | Target::Vote)
    }

    pub fn is_on_worker(self) -> bool {
        matches!(self, Target::WorkerCertificate | Target::Ledger)
    }

    /// Returns whether this damage justifies the printed steps. A backup would hide that the node has lost its log.
    pub fn may_need(self, steps: &str) -> bool {
        match self {
            Target::LogCount | Target::Identity | Target::Ledger => false,
            Target::Certificate => !steps.contains("backup restore"),
            _ => true,
        }
    }

    /// Returns the target's files in a data folder, sorted by name.
    pub fn files(self, data: &Path) -> Vec<PathBuf> {
        let (folder, ending) = match self {
            Target::LogTail | Target::LogMiddle | Target::LogHeader | Target::Vote => ("raft/log", ".seg"),
            Target::LogCount => ("raft/log", "flushed"),
            Target::Snapshot => ("raft/snapshot", ".snap"),
            Target::LogKeys => ("raft", "keys.json"),
            Target::Lock => ("", "autolock.json"),
            Target::Certificate | Target::WorkerCertificate => ("certificates", ""),
            Target::Identity => ("", "node.json"),
            Target::Ledger => ("ledger", ""),
        };
        let paths = std::fs::read_dir(data.join(folder)).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut files: Vec<PathBuf> =
            paths.filter(|path| path.is_file() && path.to_string_lossy().ends_with(ending)).collect();
        files.sort();
        files
    }

    /// Returns the parts of a file in which the damage may start.
    fn places(self, content: &[u8]) -> Vec<Range<usize>> {
        let groups = groups(content);
        match self {
            Target::LogTail => groups.into_iter().rev().take(4).collect(),
            Target::LogMiddle => groups,
            Target::LogHeader => groups.iter().map(|group| group.start..group.start + GROUP_HEADER_BYTES).collect(),
            Target::Vote => {
                let all = groups.into_iter().flat_map(|group| records(content, group));
                all.filter(|record| content[record.start] == KIND_VOTE).collect()
            }
            _ => content.iter().rposition(|byte| *byte != 0).map(|last| 0..last + 1).into_iter().collect(),
        }
    }
}

/// Damages the target in a data folder, and returns the name of the figure that counts this kind of damage.
pub fn damage(data: &Path, target: Target, dice: &Dice) -> Result<&'static str> {
    let mut files = target.files(data);
    if target != Target::LogTail {
        dice.shuffle(&mut files);
    }
    while let Some(path) = files.pop() {
        let mut content = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let places = target.places(&content);
        let Some(place) = dice.pick(&places) else { continue };
        let at = dice.between(place.start as u64, place.end as u64) as usize;
        let harm = match dice.below(8) {
            0..3 => Harm::Flip { mask: 1 << dice.below(8) },
            3 => Harm::Zero { bytes: 1 + dice.below(64) as usize },
            4 => Harm::Zero { bytes: BLOCK_BYTES },
            5 | 6 => Harm::Cut,
            _ => Harm::Remove,
        };
        eprintln!("damage: {harm:?} at byte {at} of {}", path.display());
        let figure = match harm {
            Harm::Flip { mask } => {
                content[at] ^= mask;
                "flipped bits"
            }
            Harm::Zero { bytes } => {
                // Files have gaps, in which zeros would change nothing.
                content[at..].iter_mut().skip_while(|byte| **byte == 0).take(bytes).for_each(|byte| *byte = 0);
                "zeroed ranges"
            }
            Harm::Cut => {
                content.truncate(at);
                "cut files"
            }
            Harm::Remove => "removed files",
        };
        let done = if harm == Harm::Remove { std::fs::remove_file(&path) } else { std::fs::write(&path, content) };
        return done.map(|()| figure).with_context(|| format!("cannot damage {}", path.display()));
    }
    anyhow::bail!("{} has no place for {target:?}", data.display())
}

/// Returns the groups in a segment.
fn groups(content: &[u8]) -> Vec<Range<usize>> {
    let (mut all, mut at) = (Vec::new(), 0);
    while content[at..].starts_with(b"RSLG")
        && let Some(end) = end_of(content, at, GROUP_HEADER_BYTES)
    {
        all.push(at..end);
        at = end;
    }
    all
}

/// Returns the records in a group.
fn records(content: &[u8], group: Range<usize>) -> Vec<Range<usize>> {
    let (mut all, mut at) = (Vec::new(), group.start + GROUP_HEADER_BYTES);
    while let Some(end) = end_of(&content[..group.end], at, RECORD_HEADER_BYTES) {
        all.push(at..end);
        at = end;
    }
    all
}

/// Returns the end of a complete group or record. Both have the length of their body at byte 4.
fn end_of(content: &[u8], at: usize, header_bytes: usize) -> Option<usize> {
    let length = content.get(at + 4..)?.first_chunk::<4>()?;
    Some(at + header_bytes + u32::from_le_bytes(*length) as usize).filter(|end| *end <= content.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a group with one record of each kind. A record has 27 bytes.
    fn group(kinds: &[u8]) -> Vec<u8> {
        let mut body: Vec<u8> =
            kinds.iter().flat_map(|kind| [&[*kind, 0, 0, 0, 3, 0, 0, 0][..], &[9; 19][..]].concat()).collect();
        body.resize(body.len().next_multiple_of(8), 0);
        [&b"RSLG"[..], &(body.len() as u32).to_le_bytes()[..], &[9; 40][..], &body[..]].concat()
    }

    #[test]
    fn places_are_found_in_complete_groups_only() {
        let segment = [group(&[2, KIND_VOTE]), group(&[KIND_VOTE]), group(&[2])[..60].to_vec()].concat();
        assert_eq!(Target::LogMiddle.places(&segment), [0..104, 104..184]);
        assert_eq!(Target::LogHeader.places(&segment), [0..48, 104..152]);
        assert_eq!(Target::Vote.places(&segment), [75..102, 152..179]);
    }

    #[test]
    fn each_kind_of_damage_changes_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.json");
        let (mut kinds, content) = (std::collections::BTreeSet::new(), format!("a{}b", "\0".repeat(10_000)));
        for seed in 0..100 {
            std::fs::write(&path, &content).unwrap();
            kinds.insert(damage(folder.path(), Target::Identity, &Dice::new(seed)).unwrap());
            assert_ne!(std::fs::read(&path).unwrap_or_default(), content.as_bytes());
        }
        assert_eq!(kinds.len(), 4);
        assert!(damage(folder.path(), Target::Snapshot, &Dice::new(0)).is_err());
    }
}
