//! The index, which lists what the receiver has: each entry, and a hash of each block.

use std::cmp::Ordering;

use bytes::Buf as _;

use crate::blocks::Hash;
use crate::limits::{BLOCK_BYTES, HASH_BYTES};
use crate::record::{Checker, End, Entry, PassId, Record, Run, Sink, Source, Type};
use crate::{Error, Result};

/// Maximum size of one record with hashes.
const RUN_BYTES: usize = 64 << 10;
/// Stands for a block whose content is unknown. No block has this hash.
const UNKNOWN: Hash = [0; HASH_BYTES];

/// Reads a tree with hashes from its start to its end.
pub struct Cursor<'a> {
    source: Box<dyn Source + 'a>,
    checker: Checker,
    ahead: Option<Record>,
}

impl<'a> Cursor<'a> {
    pub fn new(source: impl Source + 'a) -> Cursor<'a> {
        Cursor { source: Box::new(source), checker: Checker::default(), ahead: None }
    }

    pub fn empty() -> Cursor<'a> {
        struct Empty;
        impl Source for Empty {
            fn next(&mut self) -> Result<Record> {
                Ok(Record::End(End::default()))
            }
        }
        Cursor::new(Empty)
    }

    /// Takes the next entry if it meets a condition. Skips the remaining blocks of the current file in any case.
    pub fn entry_if(&mut self, is_wanted: impl FnOnce(&Entry) -> bool) -> Result<Option<Entry>> {
        while self.blocks()?.is_some() {}
        match self.ahead.take() {
            Some(Record::Entry(entry)) if is_wanted(&entry) => return Ok(Some(entry)),
            other => self.ahead = other,
        }
        Ok(None)
    }

    /// Skips the content of the entry that was just taken.
    pub fn skip_below(&mut self, depth: u32) -> Result<()> {
        while self.entry_if(|entry| entry.depth > depth)?.is_some() {}
        Ok(())
    }

    /// Takes the current file's next block with a hash, if it comes before block `end`.
    pub fn block_before(&mut self, end: u64) -> Result<Option<(u64, Hash)>> {
        let Record::Hashes(run) = self.peek()? else { return Ok(None) };
        if run.first >= end {
            return Ok(None);
        }
        let (block, mut hash) = (run.first, UNKNOWN);
        run.bytes.copy_to_slice(&mut hash);
        run.first += 1;
        if run.bytes.is_empty() {
            self.ahead = None;
        }
        Ok(Some((block, hash)))
    }

    /// Takes the next record of the current file.
    fn blocks(&mut self) -> Result<Option<Record>> {
        match self.peek()? {
            Record::Hashes(_) | Record::Hole(_) => Ok(self.ahead.take()),
            Record::Entry(_) | Record::End(_) => Ok(None),
            _ => Err(Error::invalid("a list of hashes contains data")),
        }
    }

    /// Returns the path of the next entry.
    fn next_path(&mut self) -> Result<Option<&[Vec<u8>]>> {
        while self.blocks()?.is_some() {}
        Ok(matches!(self.ahead, Some(Record::Entry(_))).then(|| self.checker.path()))
    }

    fn peek(&mut self) -> Result<&mut Record> {
        match &mut self.ahead {
            Some(record) => Ok(record),
            none => {
                let record = self.source.next()?;
                self.checker.check(&record)?;
                Ok(none.insert(record))
            }
        }
    }
}

/// Writes the index that results from applying `changes` to `old`, and returns the pass that the changes end with.
pub fn merge(mut old: Cursor<'_>, mut changes: Cursor<'_>, out: &mut dyn Sink) -> Result<PassId> {
    loop {
        let order = match (old.next_path()?, changes.next_path()?) {
            (None, None) => break,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(old), Some(changed)) => old.cmp(changed),
        };
        let before = old.entry_if(|_| order.is_le())?;
        match (before, changes.entry_if(|_| order.is_ge())?) {
            (before, Some(entry)) => change(before.as_ref(), entry, &mut old, &mut changes, out)?,
            (Some(entry), None) => {
                out.put(Record::Entry(entry))?;
                while let Some(record) = old.blocks()? {
                    out.put(record)?;
                }
            }
            (None, None) => break,
        }
    }
    let Record::End(End { pass, .. }) = *changes.peek()? else { return Err(Error::invalid("a tree has no end")) };
    out.put(Record::End(End { pass, label: None }))?;
    Ok(pass)
}

fn change(
    before: Option<&Entry>,
    entry: Entry,
    old: &mut Cursor<'_>,
    changes: &mut Cursor<'_>,
    out: &mut dyn Sink,
) -> Result<()> {
    let (r#type, size, blocks) = (entry.r#type(), entry.size, entry.blocks());
    let kept = before.filter(|before| before.r#type() == r#type && (r#type == Type::Folder || !entry.is_new));
    if before.is_some() && kept.is_none() {
        old.skip_below(entry.depth)?;
    }
    if r#type != Type::Removed {
        out.put(Record::Entry(entry))?;
    }
    if r#type != Type::File {
        return Ok(());
    }
    // An interrupted pass may have cut a block short without replacing it.
    let cut = kept.is_some_and(|before| before.size > size).then_some(size / BLOCK_BYTES);
    let mut runs = Runs { out, first: 0, hashes: Vec::new() };
    loop {
        let record = changes.blocks()?;
        let (first, count) = match &record {
            Some(Record::Hashes(run)) => (run.first, (run.bytes.len() / HASH_BYTES) as u64),
            Some(Record::Hole(hole)) => (hole.first, hole.count),
            _ => (blocks, 0),
        };
        while kept.is_some()
            && let Some((block, hash)) = old.block_before(first + count)?
        {
            if block < first {
                runs.add(block, if cut == Some(block) { &UNKNOWN } else { &hash })?;
            }
        }
        match record {
            Some(Record::Hashes(run)) => runs.add(first, &run.bytes)?,
            Some(_) => {}
            None => return runs.flush(),
        }
    }
}

/// Joins the hashes of consecutive blocks.
struct Runs<'a> {
    out: &'a mut dyn Sink,
    first: u64,
    hashes: Vec<u8>,
}

impl Runs<'_> {
    fn add(&mut self, first: u64, hashes: &[u8]) -> Result<()> {
        if first != self.first + (self.hashes.len() / HASH_BYTES) as u64 || self.hashes.len() >= RUN_BYTES {
            self.flush()?;
            self.first = first;
        }
        self.hashes.extend_from_slice(hashes);
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        if self.hashes.is_empty() {
            return Ok(());
        }
        self.out.put(Record::Hashes(Run { first: self.first, bytes: std::mem::take(&mut self.hashes).into() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Source for std::vec::IntoIter<Record> {
        fn next(&mut self) -> Result<Record> {
            Ok(Iterator::next(self).unwrap_or(Record::End(End::default())))
        }
    }

    impl Sink for Vec<Record> {
        fn put(&mut self, record: Record) -> Result<()> {
            self.push(record);
            Ok(())
        }
    }

    #[test]
    fn a_block_that_an_interrupted_pass_cut_short_matches_nothing() {
        let tree = |size, hashes: &[Hash]| {
            let volume = Entry { name: b"v".to_vec(), r#type: Type::Folder.into(), ..Entry::default() };
            let file = Entry { depth: 1, r#type: Type::File.into(), size, ..volume.clone() };
            let mut records = vec![Record::Entry(volume), Record::Entry(file)];
            records
                .extend((!hashes.is_empty()).then(|| Record::Hashes(Run { first: 0, bytes: hashes.concat().into() })));
            records.push(Record::End(End::default()));
            records
        };
        let (old, changes) = (tree(3 * BLOCK_BYTES, &[[1; 16], [2; 16], [3; 16]]), tree(BLOCK_BYTES + 5, &[]));
        let mut merged = Vec::new();
        merge(Cursor::new(old.into_iter()), Cursor::new(changes.into_iter()), &mut merged).unwrap();
        assert!(merged == tree(BLOCK_BYTES + 5, &[[1; 16], UNKNOWN]));
    }
}
