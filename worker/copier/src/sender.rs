//! The sending process.

use std::fs::File;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::frames::Writer;
use crate::index::Cursor;
use crate::limits::{BLOCK_BYTES, DRAFT_SHORT, DRAFTS_MAX, HASH_BYTES, OPAQUE_MAX_BYTES, VERSION};
use crate::link::Link;
use crate::process::{Daemon, Request};
use crate::record::{self, End, Hello, PassId, Record, Sink, Source, new_pass_id};
use crate::scan::{Done, Pass};
use crate::space::{self, Space};
use crate::state::State;
use crate::{Error, Kind, Order, Progress, Result, Sent, Stage, Volume, extents, folder, sys};

/// The sender's progress, which another thread reports.
#[derive(Default)]
pub struct Meter {
    /// The stage, and the size of the group.
    stage: Mutex<(Stage, u64)>,
    done: Done,
}

impl Meter {
    pub fn read(&self, sent_bytes: u64) -> Progress {
        let (stage, total_bytes) = *self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        let (done_bytes, done_files) =
            (self.done.bytes.load(Ordering::Relaxed), self.done.files.load(Ordering::Relaxed));
        let total_bytes = if total_bytes == 0 { 0 } else { total_bytes.max(done_bytes) };
        Progress { stage, total_bytes, done_bytes, done_files, sent_bytes }
    }

    fn begin(&self, stage: Stage, total_bytes: u64) {
        self.done.bytes.store(0, Ordering::Relaxed);
        self.done.files.store(0, Ordering::Relaxed);
        self.done.work_bytes.store(0, Ordering::Relaxed);
        *self.stage.lock().unwrap_or_else(PoisonError::into_inner) = (stage, total_bytes);
    }
}

pub fn run(order: &Order, link: &mut Link, daemon: &Daemon, meter: &Meter) -> Result<Sent> {
    record::check_volumes(&order.volumes)?;
    if order.is_compressed {
        link.compress()?;
    }
    let state = State::open(&order.state)?;
    let mut sender = Sender { order, link, daemon, meter, state, base: 0, sent: Sent::default() };
    let was_known = sender.compare()?;
    // The drafts before a move have checked the space already, and its last pass must be quick.
    if !was_known || order.kind != Kind::Still {
        sender.check_space(was_known)?;
    }
    match order.kind {
        Kind::Draft => {
            sender.drafts(DRAFT_SHORT)?;
            sender.link.say(Record::Bye(()))?;
            sender.link.wait_until_done()?;
        }
        Kind::Paused { max_pause } => sender.paused(max_pause)?,
        Kind::Still | Kind::Unpaused => sender.unfrozen()?,
    }
    Ok(Sent { sent_bytes: sender.sent_bytes(), ..sender.sent })
}

struct Sender<'a> {
    order: &'a Order,
    link: &'a mut Link,
    daemon: &'a Daemon,
    meter: &'a Meter,
    state: State,
    /// The pass that the receiver is at.
    base: PassId,
    sent: Sent,
}

/// A pass in progress.
struct Begun {
    id: PassId,
    at: Instant,
    /// The second before the pass's freeze.
    barrier_s: i64,
    has_snapshots: bool,
    log: Writer<File>,
}

impl Sender<'_> {
    /// Brings the index up to what the receiver has. Returns whether an existing index was of use.
    fn compare(&mut self) -> Result<bool> {
        let known = self.state.known()?;
        self.link.say(Record::Hello(Hello { version: VERSION, key: self.state.key.to_vec(), known: known.clone() }))?;
        let welcome = match self.link.next()? {
            Record::Welcome(welcome) if welcome.base == 0 || known.contains(&welcome.base) => welcome,
            _ => return Err(Error::invalid("unexpected answer")),
        };
        self.base = welcome.base;
        for _ in 0..welcome.trees {
            self.state.keep_only(self.base)?;
            self.base = self.state.advance(self.base, Cursor::new(Described(self.link, &self.meter.done)))?;
        }
        self.state.keep_only(self.base)?;
        Ok(welcome.base != 0)
    }

    /// Fails early if the group does not fit. The receiver also checks its space for each record.
    fn check_space(&mut self, was_known: bool) -> Result<()> {
        let volumes = &self.order.volumes;
        let disk_bytes = volumes.iter().map(|it| space::used_on_disk(&it.folder)).sum::<Result<u64>>()?;
        // Measuring looks at every file, and is needless while the disk is about as full as it was the last time.
        let is_current = |&(bytes, on_disk): &(u64, u64)| was_known && disk_bytes.abs_diff(on_disk) <= bytes / 10;
        let known = self.state.measured()?.filter(is_current);
        self.sent.total_bytes = match known {
            Some((bytes, _)) => bytes,
            None => volumes.iter().map(|it| folder::usage(&it.folder)).sum::<Result<u64>>()?,
        };
        self.link.say(Record::Expect(self.sent.total_bytes))?;
        // After a refusal, the user may delete only a few files, which the next attempt must notice.
        self.link.wait_until_done().inspect_err(|_| self.state.forget_measured())?;
        if known.is_none() { self.state.set_measured(self.sent.total_bytes, disk_bytes) } else { Ok(()) }
    }

    /// Sends drafts until one is short, finds little, or is not much faster than the one before.
    fn drafts(&mut self, short: Duration) -> Result<()> {
        let mut before = Duration::MAX;
        for number in 1..=DRAFTS_MAX {
            let mut pass = self.begin(Stage::Draft(number))?;
            self.daemon.ask(Request::Barrier)?;
            self.snapshot(&mut pass)?;
            self.scan(&mut pass, false, None)?;
            self.end(pass, None)?;
            let found_little = self.meter.done.work_bytes.load(Ordering::Relaxed) <= crate::limits::DRAFT_LITTLE_BYTES;
            if found_little || self.sent.last_pass <= short || self.sent.last_pass > before / 3 * 2 {
                break;
            }
            before = self.sent.last_pass;
        }
        Ok(())
    }

    fn paused(&mut self, max_pause: Duration) -> Result<()> {
        // A snapshot writes the volume's dirty pages first. This one keeps most of that work out of the pause.
        let trial = self.state.snapshots(0);
        let has_snapshots = extents::snapshot(&self.order.volumes, &trial)?;
        loop {
            if !has_snapshots {
                self.drafts(DRAFT_SHORT.min(max_pause / 2))?;
            }
            if self.daemon.ask(Request::Drafted)?.is_empty() {
                break;
            }
        }
        self.daemon.ask(Request::Before)?;
        let mut pass = self.begin(Stage::LastPass)?;
        let mut spool = Spool { file: self.state.scratch()?, space: Space::new(&self.state.folder) };
        let cpu_before = sys::cpu_time();
        let label = self.label()?;
        self.snapshot(&mut pass)?;
        if !pass.has_snapshots {
            self.scan(&mut pass, true, Some(&mut spool))?;
        }
        self.sent.pause_cpu = sys::cpu_time().saturating_sub(cpu_before);
        self.daemon.ask(Request::After)?;

        if pass.has_snapshots {
            self.scan(&mut pass, true, None)?;
        }
        spool.file.put(Record::End(End::default()))?;
        let mut spooled = self.state.rewind(spool.file)?;
        loop {
            match spooled.next()? {
                Record::End(_) => return self.end(pass, Some(label)),
                record => self.link.put(record)?,
            }
        }
    }

    fn unfrozen(&mut self) -> Result<()> {
        self.daemon.ask(Request::Before)?;
        let mut pass = self.begin(Stage::LastPass)?;
        let label = self.label()?;
        self.snapshot(&mut pass)?;
        if pass.has_snapshots {
            self.daemon.ask(Request::After)?;
        }
        self.scan(&mut pass, self.order.kind == Kind::Still, None)?;
        if !pass.has_snapshots {
            self.daemon.ask(Request::After)?;
        }
        self.end(pass, Some(label))
    }

    fn label(&self) -> Result<Vec<u8>> {
        let label = self.daemon.ask(Request::Instant)?;
        if label.len() > OPAQUE_MAX_BYTES {
            return Err(Error::invalid(format_args!("the label exceeds {OPAQUE_MAX_BYTES} bytes")));
        }
        Ok(label)
    }

    fn begin(&self, stage: Stage) -> Result<Begun> {
        self.meter.begin(stage, self.sent.total_bytes);
        let barrier_s = UNIX_EPOCH.elapsed().map_or(0, |now| now.as_secs().cast_signed());
        Ok(Begun {
            id: new_pass_id()?,
            at: Instant::now(),
            barrier_s,
            has_snapshots: false,
            log: self.state.scratch()?,
        })
    }

    fn snapshot(&self, pass: &mut Begun) -> Result<()> {
        pass.has_snapshots = extents::snapshot(&self.order.volumes, &self.state.snapshots(pass.id))?;
        Ok(())
    }

    /// Writes the changes to the spool, or else to the link.
    fn scan(&mut self, pass: &mut Begun, is_still: bool, spool: Option<&mut Spool>) -> Result<()> {
        let (snapshots, previous) = (self.state.snapshots(pass.id), self.state.snapshots(self.base));
        let in_snapshot = |volume: &Volume| Volume { folder: snapshots.join(&volume.name), ..volume.clone() };
        let volumes = match pass.has_snapshots {
            true => self.order.volumes.iter().map(in_snapshot).collect(),
            false => self.order.volumes.clone(),
        };
        let is_weak = self.order.kind == Kind::Unpaused;
        // Trusting a live file's stamp means writing the file to disk, which would lengthen the pause. Snapshots need
        // no weak stamps, and the next pass relies on the index matching them exactly.
        let trusts_stamps = if pass.has_snapshots { !is_weak } else { !is_still };
        let settings = Pass {
            id: pass.id,
            key: self.state.key,
            barrier_s: trusts_stamps.then_some(pass.barrier_s),
            is_weak: is_weak && !pass.has_snapshots,
            is_still,
            previous: (pass.has_snapshots && self.base != 0).then_some(&*previous),
            scratch: &self.state.folder,
            done: &self.meter.done,
        };
        let changes: &mut dyn Sink = match spool {
            Some(spool) => spool,
            None => self.link,
        };
        settings.run(&volumes, self.state.index(self.base)?, &mut pass.log, Some(changes))
    }

    /// Ends a pass. Both indexes stay until the receiver answers, because it may be at either.
    fn end(&mut self, mut pass: Begun, label: Option<Vec<u8>>) -> Result<()> {
        self.link.say(Record::End(End { pass: pass.id, label: label.clone() }))?;
        pass.log.put(Record::End(End { pass: pass.id, label: None }))?;
        self.base = match self.meter.done.work_bytes.load(Ordering::Relaxed) {
            0 if self.base != 0 => self.state.repeat(self.base, pass.id)?,
            _ => self.state.advance(self.base, Cursor::new(self.state.rewind(pass.log)?))?,
        };
        self.link.wait_until_done()?;
        self.state.keep_only(self.base)?;
        let total_bytes = self.meter.done.bytes.load(Ordering::Relaxed);
        self.sent =
            Sent { label, total_bytes, passes: self.sent.passes + 1, last_pass: pass.at.elapsed(), ..self.sent };
        Ok(())
    }

    fn sent_bytes(&self) -> u64 {
        self.link.sent_bytes.load(Ordering::Relaxed)
    }
}

/// Holds the changes of the last pass until the containers run again.
struct Spool {
    file: Writer<File>,
    space: Space,
}

impl Sink for Spool {
    fn put(&mut self, record: Record) -> Result<()> {
        self.space.claim(space::to_store(&record))?;
        self.file.put(record)
    }
}

/// The receiver's description of its content, which counts as progress.
struct Described<'a>(&'a mut Link, &'a Done);

impl Source for Described<'_> {
    fn next(&mut self) -> Result<Record> {
        let mut record = self.0.next()?;
        match &mut record {
            Record::Entry(entry) => {
                // Only this end can tell that one of its files is unchanged.
                entry.stamp = None;
                self.1.files.fetch_add(1, Ordering::Relaxed);
            }
            Record::Hashes(run) => {
                self.1.bytes.fetch_add((run.bytes.len() / HASH_BYTES) as u64 * BLOCK_BYTES, Ordering::Relaxed);
            }
            _ => {}
        }
        Ok(record)
    }
}
