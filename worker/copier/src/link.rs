//! A process's end of the link, with the bandwidth limit and heartbeats.

use std::io::{self, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::error::Context as _;
use crate::frames::{self, Reader, Writer};
use crate::limits::{HEARTBEAT_PERIOD, SILENCE_TIMEOUT};
use crate::record::{Record, Sink, Source};
use crate::{Error, Result};

/// Number of received frames that may wait for the process.
const WAITING_FRAMES: usize = 4;
/// Unused time for which the limit still grants bytes. It makes up for sleeps that last too long.
const BURST: Duration = Duration::from_millis(50);

pub struct Link {
    writer: Writer<Outlet>,
    frames: mpsc::Receiver<Bytes>,
    rest: Bytes,
    failure: Arc<OnceLock<Error>>,
    pub sent_bytes: Arc<AtomicU64>,
}

impl Link {
    /// Starts the link's threads, which run until the link breaks or the process exits.
    pub fn start(socket: UnixStream, limit_bytes_per_s: Option<u64>) -> Result<Link> {
        socket.set_read_timeout(Some(SILENCE_TIMEOUT)).cannot("prepare", "the link")?;
        let (socket, failure) = (Arc::new(socket), Arc::new(OnceLock::new()));
        let (queue, frames) = mpsc::sync_channel(WAITING_FRAMES);
        thread::spawn({
            let (socket, failure) = (Arc::clone(&socket), Arc::clone(&failure));
            move || {
                if let Err(error) = listen(&socket, &queue) {
                    failure.get_or_init(|| error);
                }
                // This wakes a writer that waits for a dead link. It can only fail if the socket is closed already.
                let _ = socket.shutdown(Shutdown::Both);
            }
        });
        let sent_bytes = Arc::new(AtomicU64::new(0));
        let free_at = Arc::new(Mutex::new(Instant::now()));
        let outlet = Outlet { socket, limit_bytes_per_s, free_at, sent_bytes: Arc::clone(&sent_bytes) };
        let mut heart = Writer::new(outlet.clone(), Box::new(lost));
        thread::spawn(move || -> Result<()> {
            loop {
                thread::sleep(HEARTBEAT_PERIOD);
                heart.put(Record::Alive(()))?;
                heart.flush()?;
            }
        });
        let known = Arc::clone(&failure);
        let writer = Writer::new(outlet, Box::new(move |error| known.get().cloned().unwrap_or_else(|| lost(error))));
        Ok(Link { writer, frames, rest: Bytes::new(), failure, sent_bytes })
    }

    pub fn compress(&mut self) -> Result<()> {
        self.writer.compress()
    }

    /// Sends a record and all that wait before it.
    pub fn say(&mut self, record: Record) -> Result<()> {
        self.writer.put(record)?;
        self.writer.flush()
    }

    pub fn wait_until_done(&mut self) -> Result<()> {
        match self.next()? {
            Record::Done(()) => Ok(()),
            _ => Err(Error::invalid("unexpected answer")),
        }
    }

    /// Tells the other end why this one gives up, if the link still works.
    pub fn report(&mut self, error: &Error) {
        // The caller returns the first error; one from the link would only hide it.
        let _ = self.writer.flush().and_then(|()| self.say(Record::Failed(error.to_string())));
    }
}

impl Sink for Link {
    fn put(&mut self, record: Record) -> Result<()> {
        self.writer.put(record)
    }
}

impl Source for Link {
    fn next(&mut self) -> Result<Record> {
        if self.rest.is_empty() {
            let failure = |_| self.failure.get().cloned().unwrap_or_else(|| Error::Link("it is closed".to_owned()));
            self.rest = self.frames.recv().map_err(failure)?;
        }
        frames::decode(&mut self.rest)
    }
}

/// Queues the frames from the other end. Heartbeats and failures have frames of their own, and are handled here, so
/// that a process notices them even while it only writes.
fn listen(socket: &UnixStream, queue: &mpsc::SyncSender<Bytes>) -> Result<()> {
    let mut reader = Reader::new(socket, Box::new(lost));
    loop {
        let frame = reader.frame()?;
        match frames::decode(&mut frame.clone())? {
            Record::Alive(()) => {}
            Record::Failed(message) => return Err(Error::Peer(message)),
            _ if queue.send(frame).is_err() => return Ok(()),
            _ => {}
        }
    }
}

fn lost(error: io::Error) -> Error {
    Error::Link(match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe => "it was closed".to_owned(),
        io::ErrorKind::WouldBlock => format!("nothing arrived for {SILENCE_TIMEOUT:?}"),
        _ => error.to_string(),
    })
}

/// Writes whole frames, so that two threads can share the socket.
#[derive(Clone)]
struct Outlet {
    socket: Arc<UnixStream>,
    limit_bytes_per_s: Option<u64>,
    /// The time until which the bytes so far use up the limit.
    free_at: Arc<Mutex<Instant>>,
    sent_bytes: Arc<AtomicU64>,
}

impl Write for Outlet {
    fn write(&mut self, frame: &[u8]) -> io::Result<usize> {
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        let piece_bytes = self.limit_bytes_per_s.map_or(usize::MAX, |limit| (limit / 20).clamp(1, 1 << 20) as usize);
        for piece in frame.chunks(piece_bytes) {
            if let Some(limit) = self.limit_bytes_per_s {
                let now = Instant::now();
                *free_at = (*free_at).max(now.checked_sub(BURST).unwrap_or(now));
                *free_at += Duration::from_secs_f64(piece.len() as f64 / limit.max(1) as f64);
                thread::sleep(free_at.saturating_duration_since(now));
            }
            (&*self.socket).write_all(piece)?;
            self.sent_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        }
        Ok(frame.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
