//! The receiving process.
//!
//! It writes a first copy straight into the folders. Beside a complete copy, it writes journals.

use std::fs::File;

use crate::apply::Applier;
use crate::blocks::{self, Key};
use crate::copy::Instant;
use crate::error::Context as _;
use crate::folder::{self, Lock};
use crate::index::Cursor;
use crate::limits::{BLOCK_BYTES, DRAFT_JOURNALS_MAX, VERSION};
use crate::link::Link;
use crate::record::{Checker, End, PassId, Record, Run, Sink, Source as _, Welcome, new_pass_id, show};
use crate::scan::{Done, Pass};
use crate::space::{self, Space};
use crate::{Copy, Error, Received, Result, attributes, journal};

pub fn run(copy: &Copy, link: &mut Link) -> Result<Received> {
    let Record::Hello(hello) = link.next()? else { return Err(Error::invalid("the stream has no greeting")) };
    if hello.version != VERSION {
        return Err(Error::invalid(format_args!("the stream has version {}, not {VERSION}", hello.version)));
    }
    let key = Key::try_from(hello.key).map_err(|_| Error::invalid("the key has the wrong length"))?;
    copy.create()?;
    let _transfer = copy.lock_transfer()?;
    copy.refuse_taken()?;
    copy.recover()?;
    // No other process applies journals during the transfer.
    let steady = Lock::shared(&copy.folders_lock())?;
    let is_complete = copy.label()?.is_some();
    prepare(copy, is_complete)?;
    describe(copy, &key, &hello.known, link)?;

    let label = match receive(copy, is_complete, link) {
        // Drafts that cannot be completed would only keep the disk full.
        Err(error @ Error::NoSpace { .. }) => return copy.discard_drafts().and(Err(error)),
        received => received?,
    };
    drop(steady);
    copy.recover()?;
    link.say(Record::Done(()))?;
    Ok(Received { label })
}

/// Cleans up after earlier transfers, and gives the folders' content a name if it has none.
fn prepare(copy: &Copy, is_complete: bool) -> Result<()> {
    let applied = copy.applied()?;
    if is_complete && applied.label.is_none() {
        return Err(Error::Busy(copy.folder().display().to_string()));
    }
    if !is_complete || copy.drafts()?.len() >= DRAFT_JOURNALS_MAX {
        copy.discard_drafts()?;
    }
    journal::rescue(&copy.journals_folder())?;
    if applied.pass != 0 {
        return Ok(());
    }
    if !is_complete && !copy.volumes()?.is_empty() {
        // An interrupted pass has written files that it did not sync, and nothing tells which ones.
        File::open(copy.root()).and_then(|disk| Ok(rustix::fs::syncfs(disk)?)).cannot("sync", copy.root().display())?;
    }
    copy.set_applied(&Instant { pass: new_pass_id()?, ..applied })
}

/// Sends the hashes of everything that came after the latest pass that the sender knows.
fn describe(copy: &Copy, key: &Key, known: &[PassId], link: &mut Link) -> Result<()> {
    let (applied, journals) = (copy.applied()?.pass, journal::list(&copy.journals_folder())?);
    let passes: Vec<PassId> = [applied].into_iter().chain(journals.iter().map(|journal| journal.pass)).collect();
    let base = passes.iter().rposition(|pass| known.contains(pass));
    let journals = &journals[base.unwrap_or(0)..];
    let trees = journals.len() as u32 + u32::from(base.is_none());
    link.say(Record::Welcome(Welcome { base: base.map_or(0, |base| passes[base]), trees }))?;
    if base.is_none() {
        let (scratch, done) = (copy.folder(), &Done::default());
        let pass =
            Pass { id: 0, key: *key, barrier_s: None, is_weak: false, is_still: true, previous: None, scratch, done };
        pass.run(&copy.volumes()?, Cursor::empty(), link, None)?;
        link.say(Record::End(End { pass: applied, label: None }))?;
    }
    for journal in journals {
        journal.replay(&mut Hashing { key, link })?;
        link.say(Record::End(End { pass: journal.pass, label: None }))?;
    }
    Ok(())
}

/// Receives passes until the sender's last record, which the caller answers. Returns the label of a complete copy.
fn receive(copy: &Copy, is_complete: bool, link: &mut Link) -> Result<Option<Vec<u8>>> {
    loop {
        match link.next()? {
            Record::Bye(()) => return Ok(None),
            Record::Expect(bytes) => {
                // Measuring takes time, and is needless if the whole group fits once more.
                if let Err(Error::NoSpace { .. }) = Space::new(copy.folder()).claim(bytes) {
                    Space::new(copy.folder()).claim(bytes.saturating_sub(folder::usage(&copy.root())?))?;
                }
            }
            first => {
                let End { pass, label } =
                    if is_complete { into_journal(copy, first, link) } else { into_folders(copy, first, link) }?;
                if label.is_some() {
                    copy.commit(&Instant { pass, label: label.clone() })?;
                    return Ok(label);
                }
            }
        }
        link.say(Record::Done(()))?;
    }
}

fn into_folders(copy: &Copy, mut record: Record, link: &mut Link) -> Result<End> {
    copy.set_applied(&Instant::default())?;
    let (mut applier, mut space) = (Applier::new(copy)?, Space::new(copy.folder()));
    while !matches!(record, Record::End(_)) {
        space.claim(space::to_apply(&record))?;
        applier.put(record)?;
        record = link.next()?;
    }
    let end = check_end(copy, record)?;
    applier.finish()?;
    copy.set_applied(&Instant { pass: end.pass, label: end.label.clone() })?;
    Ok(end)
}

fn into_journal(copy: &Copy, mut record: Record, link: &mut Link) -> Result<End> {
    let (journals, mut space) = (copy.journals_folder(), Space::new(copy.folder()));
    // Once a journal is committed, there must be room to apply it.
    for waiting in journal::list(&journals)? {
        space.hold(waiting.bytes()?)?;
    }
    let spare = folder::scratch_file(copy.folder())?;
    let (mut journal, mut checker) = (journal::begin(&journals)?, Checker::default());
    while !matches!(record, Record::End(_)) {
        checker.check(&record)?;
        match &record {
            Record::Entry(entry) => attributes::try_out(&spare, entry).cannot("store", show(checker.path()))?,
            Record::Hashes(_) => return Err(Error::invalid("a pass contains hashes")),
            _ => {}
        }
        space.hold(space::to_apply(&record))?;
        space.claim(space::to_store(&record))?;
        journal.put(record)?;
        record = link.next()?;
    }
    let end = check_end(copy, record)?;
    journal::finish(&journals, journal, end.pass)?;
    Ok(end)
}

/// A repeated pass would make a draft look committed.
fn check_end(copy: &Copy, record: Record) -> Result<End> {
    Checker::default().check(&record)?;
    let mut used: Vec<PassId> = journal::list(&copy.journals_folder())?.iter().map(|journal| journal.pass).collect();
    used.extend([0, copy.committed()?.pass]);
    match record {
        Record::End(end) if !used.contains(&end.pass) => Ok(end),
        _ => Err(Error::invalid("a pass has the number of an earlier one")),
    }
}

/// Replaces data with its hashes.
struct Hashing<'a> {
    key: &'a Key,
    link: &'a mut Link,
}

impl Sink for Hashing<'_> {
    fn put(&mut self, record: Record) -> Result<()> {
        self.link.put(match record {
            Record::Data(Run { first, bytes }) => {
                let hashes = bytes.chunks(BLOCK_BYTES as usize).flat_map(|block| blocks::hash(self.key, block));
                Record::Hashes(Run { first, bytes: hashes.collect() })
            }
            other => other,
        })
    }
}
