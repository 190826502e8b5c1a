//! Reads and hashes blocks on all cores, and writes the results of a pass in their original order.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::{self, Scope};

use bytes::Bytes;

use crate::error::Context as _;
use crate::limits::{BLOCK_BYTES, HASH_BYTES};
use crate::record::{Entry, Hole, Record, Run, Sink, Type};
use crate::{Error, Result};

/// Number of blocks up to which handing a chunk to another thread costs more than hashing it.
const SMALL_BLOCKS: usize = 2;
/// Number of steps per thread that may wait for their turn.
const STEPS_PER_THREAD: usize = 8;
/// More threads would only wait for memory.
const THREADS_MAX: usize = 64;

pub type Key = [u8; 32];
pub type Hash = [u8; HASH_BYTES];

pub fn hash(key: &Key, block: &[u8]) -> Hash {
    let mut hash = [0; HASH_BYTES];
    hash.copy_from_slice(&blake3::keyed_hash(key, block).as_bytes()[..HASH_BYTES]);
    hash
}

/// A file that is being read.
pub struct Opened {
    pub file: File,
    pub size: u64,
    pub name: String,
    /// Whether it is an error if the file shrinks.
    pub is_still: bool,
}

/// Consecutive blocks of a file, with the hashes that the receiver has for them.
pub struct Chunk {
    pub file: Arc<Opened>,
    pub first: u64,
    pub known: Vec<Option<Hash>>,
}

/// The hashes and the content of consecutive blocks that differ.
pub struct Changed {
    first: u64,
    hashes: Vec<u8>,
    data: Bytes,
}

pub enum Step {
    /// An entry, and whether it differs from the receiver's.
    Entry(Box<Entry>, bool),
    Hole(Hole),
    Blocks(Vec<Changed>),
    Hashing(mpsc::Receiver<Result<Vec<Changed>>>),
}

type Job = (Chunk, mpsc::SyncSender<Result<Vec<Changed>>>);

pub struct Output<'a> {
    key: Key,
    /// Receives the changes to the index.
    log: &'a mut dyn Sink,
    /// Receives the changes to the copy.
    changes: Option<&'a mut dyn Sink>,
    /// Entries on the current path that the receiver needs only if something in them has changed.
    unsent: Vec<Entry>,
    steps: VecDeque<Step>,
    steps_max: usize,
    jobs: mpsc::Sender<Job>,
    buffer: Vec<u8>,
}

impl<'a> Output<'a> {
    /// Starts threads that end when the value is dropped.
    pub fn start<'scope>(
        scope: &'scope Scope<'scope, '_>,
        key: Key,
        log: &'a mut dyn Sink,
        changes: Option<&'a mut dyn Sink>,
    ) -> Output<'a> {
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let (jobs, queue) = mpsc::channel::<Job>();
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..threads {
            let queue = Arc::clone(&queue);
            scope.spawn(move || {
                let mut buffer = Vec::new();
                let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).recv();
                while let Ok((chunk, result)) = next() {
                    // Nobody waits for the result if the pass has already failed.
                    let _ = result.send(compare(&key, &chunk, &mut buffer));
                }
            });
        }
        let (steps, steps_max) = (VecDeque::new(), threads * STEPS_PER_THREAD);
        Output { key, log, changes, unsent: Vec::new(), steps, steps_max, jobs, buffer: Vec::new() }
    }

    pub fn hash(&mut self, chunk: Chunk) -> Result<()> {
        if chunk.known.len() <= SMALL_BLOCKS {
            let changed = compare(&self.key, &chunk, &mut self.buffer)?;
            return self.add(Step::Blocks(changed));
        }
        let (result, hashing) = mpsc::sync_channel(1);
        self.jobs.send((chunk, result)).map_err(|_| thread_failed())?;
        self.add(Step::Hashing(hashing))
    }

    pub fn add(&mut self, step: Step) -> Result<()> {
        self.steps.push_back(step);
        // Writing half of the steps at once wakes this thread less often.
        if self.steps.len() >= self.steps_max { self.write_until(self.steps_max / 2) } else { Ok(()) }
    }

    pub fn finish(mut self) -> Result<()> {
        self.write_until(0)
    }

    fn write_until(&mut self, remaining: usize) -> Result<()> {
        while self.steps.len() > remaining
            && let Some(step) = self.steps.pop_front()
        {
            self.write(step)?;
        }
        Ok(())
    }

    fn write(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Hashing(result) => self.write(Step::Blocks(result.recv().map_err(|_| thread_failed())??)),
            Step::Entry(entry, differs) => {
                while self.unsent.pop_if(|unsent| unsent.depth >= entry.depth).is_some() {}
                if differs || matches!(entry.r#type(), Type::Folder | Type::File) {
                    self.unsent.push(Entry { stamp: None, ..(*entry).clone() });
                }
                self.log.put(Record::Entry(*entry))?;
                if differs { self.send(None) } else { Ok(()) }
            }
            Step::Hole(hole) => {
                self.log.put(Record::Hole(hole.clone()))?;
                self.send(Some(Record::Hole(hole)))
            }
            Step::Blocks(runs) => runs.into_iter().try_for_each(|Changed { first, hashes, data }| {
                self.log.put(Record::Hashes(Run { first, bytes: hashes.into() }))?;
                self.send(Some(Record::Data(Run { first, bytes: data })))
            }),
        }
    }

    fn send(&mut self, blocks: Option<Record>) -> Result<()> {
        let mut records = self.unsent.drain(..).map(Record::Entry).chain(blocks);
        self.changes.as_mut().map_or(Ok(()), |changes| records.try_for_each(|record| changes.put(record)))
    }
}

fn thread_failed() -> Error {
    Error::Process("a thread that hashes has failed".to_owned())
}

fn compare(key: &Key, chunk: &Chunk, buffer: &mut Vec<u8>) -> Result<Vec<Changed>> {
    const BLOCK: usize = BLOCK_BYTES as usize;
    let start = chunk.first * BLOCK_BYTES;
    let length = (chunk.file.size - start).min((chunk.known.len() * BLOCK) as u64) as usize;
    if buffer.len() < length {
        *buffer = vec![0; length];
    }
    let buffer = &mut buffer[..length];
    match chunk.file.file.read_exact_at(buffer, start) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            if chunk.file.is_still {
                return Err(Error::Changed(chunk.file.name.clone()));
            }
            // The file has shrunk, so the next pass reads it again. The rest of the buffer belongs to another file.
            buffer.fill(0);
            chunk.file.file.read_at(buffer, start).cannot("read", &chunk.file.name)?;
        }
        read => read.cannot("read", &chunk.file.name)?,
    }
    let mut runs: Vec<(usize, Vec<u8>)> = Vec::new();
    for (index, (block, known)) in buffer.chunks(BLOCK).zip(&chunk.known).enumerate() {
        let hash = hash(key, block);
        match runs.last_mut() {
            _ if *known == Some(hash) => {}
            Some((first, hashes)) if *first + hashes.len() / HASH_BYTES == index => hashes.extend_from_slice(&hash),
            _ => runs.push((index, hash.to_vec())),
        }
    }
    let changed = |(first, hashes): (usize, Vec<u8>)| {
        let end = length.min((first + hashes.len() / HASH_BYTES) * BLOCK);
        Changed { first: chunk.first + first as u64, hashes, data: Bytes::copy_from_slice(&buffer[first * BLOCK..end]) }
    };
    Ok(runs.into_iter().map(changed).collect())
}
