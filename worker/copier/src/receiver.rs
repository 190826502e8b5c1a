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

    let label = match receive(copy, is_complete, steady, link) {
        // Drafts that cannot be completed would only keep the disk full.
        Err(error @ Error::NoSpace { .. }) => return copy.discard_drafts().and(Err(error)),
        received => received?,
    };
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
fn receive(copy: &Copy, is_complete: bool, steady: Lock, link: &mut Link) -> Result<Option<Vec<u8>>> {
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
                    // A reader that sees the new label must be able to apply its journals.
                    drop(steady);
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

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt as _;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::frames::{Writer, blame};
    use crate::record::{Entry, Hello, Hole, Type, Xattr};

    fn entry(depth: u32, name: &str, r#type: Type) -> Entry {
        let (uid, gid) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
        Entry {
            depth,
            name: name.into(),
            r#type: r#type.into(),
            is_new: true,
            mode: 0o700,
            uid,
            gid,
            ..Entry::default()
        }
    }

    /// Encodes a whole transfer of the volume `v`.
    fn stream(records: Vec<Record>) -> Vec<u8> {
        let mut out = Writer::new(Vec::new(), blame(String::new()));
        let start = [
            Record::Hello(Hello { version: VERSION, key: vec![0; 32], known: Vec::new() }),
            Record::Entry(entry(0, "v", Type::Folder)),
        ];
        let end = Record::End(End { pass: new_pass_id().unwrap(), label: Some(vec![records.len() as u8]) });
        start.into_iter().chain(records).chain([end]).for_each(|record| out.put(record).unwrap());
        out.finish().unwrap()
    }

    fn feed(copy: &Copy, bytes: &[u8]) -> Result<Received> {
        let (mut near, far) = UnixStream::pair().unwrap();
        near.write_all(bytes).unwrap();
        run(copy, &mut Link::start(far, None).unwrap())
    }

    #[test]
    fn invalid_streams_are_refused_and_change_no_complete_copy() {
        let file = |name: &str| Record::Entry(Entry { size: 10, ..entry(1, name, Type::File) });
        let link = |r#type, target: &str| Record::Entry(Entry { target: target.into(), ..entry(1, "link", r#type) });
        let data = |first, length| Record::Data(Run { first, bytes: vec![1; length].into() });
        let mut streams: Vec<_> = [
            vec![file("..")],
            vec![file("../../escaped")],
            vec![file("/escaped")],
            vec![file("")],
            vec![file("b"), file("a")],
            vec![Record::Entry(entry(0, "w", Type::Symlink))],
            vec![Record::Entry(entry(3, "deep", Type::File))],
            vec![link(Type::Symlink, ".."), Record::Entry(entry(2, "escaped", Type::File))],
            vec![link(Type::Symlink, "../escaped"), data(0, 10)],
            vec![link(Type::HardLink, "../../applied")],
            vec![data(0, 10)],
            vec![file("a"), data(0, 11)],
            vec![file("a"), data(u64::MAX, 10)],
            vec![file("a"), Record::Hole(Hole { first: 0, count: u64::MAX })],
            vec![Record::Entry(Entry { size: u64::MAX, ..entry(1, "a", Type::File) })],
            vec![Record::Entry(Entry { mode: libc::S_IFREG, ..entry(1, "a", Type::Special) })],
        ]
        .map(stream)
        .into();
        let mut flipped = stream(vec![file("a")]);
        flipped[20] ^= 1;
        streams.extend([flipped, vec![0xff; 100]]);

        let folder = tempfile::tempdir().unwrap();
        let (first, complete) = (Copy::new(folder.path().join("first")), Copy::new(folder.path().join("complete")));
        feed(&complete, &stream(Vec::new())).unwrap();
        for (number, bytes) in streams.iter().enumerate() {
            for copy in [&first, &complete] {
                assert!(matches!(feed(copy, bytes), Err(Error::Invalid(_))), "stream {number}");
            }
        }
        // The file system decides about this one, but before the journal is committed.
        let xattrs = vec![Xattr { name: b"unknown.name".to_vec(), value: Vec::new() }];
        let refused = feed(&complete, &stream(vec![Record::Entry(Entry { xattrs, ..entry(1, "a", Type::File) })]));
        assert!(matches!(refused, Err(Error::Io { .. })), "{refused:?}");

        assert_eq!((first.label().unwrap(), complete.read().unwrap().label()), (None, &[0][..]));
        assert!(folder::names(&complete.volume_folder("v")).unwrap().is_empty());
        assert_eq!(folder::names(&first.volumes_folder()).unwrap(), ["v"]);
    }

    #[test]
    fn nothing_is_written_or_linked_through_a_symbolic_link() {
        let folder = tempfile::tempdir().unwrap();
        let (copy, outside) = (Copy::new(folder.path().join("copy")), folder.path().join("outside"));
        std::fs::create_dir(&outside).and_then(|()| std::fs::write(outside.join("file"), "kept")).unwrap();
        let link = Entry { target: outside.to_str().unwrap().into(), ..entry(1, "a", Type::Symlink) };
        for entries in [
            vec![Entry { is_new: false, ..entry(1, "a", Type::Folder) }, entry(2, "file", Type::File)],
            vec![Entry { is_new: false, ..entry(1, "a", Type::File) }],
            vec![Entry { target: b"a/file".to_vec(), ..entry(1, "b", Type::HardLink) }],
        ] {
            feed(&copy, &stream(vec![Record::Entry(link.clone())])).unwrap();
            let refused = feed(&copy, &stream(entries.into_iter().map(Record::Entry).collect()));
            assert!(matches!(refused, Err(Error::Damaged(_))), "{refused:?}");
            assert_eq!(outside.join("file").metadata().map(|it| (it.len(), it.nlink())).unwrap(), (4, 1));
        }
    }
}
