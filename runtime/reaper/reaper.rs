//! Runs next to each container: writes its output to rotated log files, reaps processes, and stores the exit status.
//!
//! The shim becomes this program with execve, in the container's state folder: `reaper INIT_PID STDOUT_FD STDERR_FD
//! FILE_BYTES FILES LISTENER_FD INPUT_FD IS_AWAITED IS_BLOCKING`. Open descriptors stay open, such as the lock that
//! marks the container as supervised, and a terminal's master.
//!
//! A STDERR_FD of -1 means that STDOUT_FD is a terminal. With FILES = 0, no log is kept. An INPUT_FD of -1 means that
//! there is no pipe to stdin. With IS_AWAITED, nothing is read before a client has connected. With IS_BLOCKING, a full
//! file is only dropped after the daemon has allowed it by creating `logs/free`, and until then nothing more is read.
//!
//! A log record is `<19 digits of ns> <o|e><F|P|U> <length>\n<bytes>\n`. P means that the line continues in the next
//! record, and U that it ended without a newline. Each file begins with `<19 digits of ns> # <bytes>\n`: the time of
//! its first record, and the number of log bytes before this file.
//!
//! `exit` contains `<wait status> <ns>\n`, and is created atomically.
#![no_std]
#![no_main]

mod nolibc;
mod readers;
use nolibc::*;
use readers::Readers;

const CARRY: usize = 8 * 1024;
/// Additional bytes per record: 19 digits, a space, two letters, a space, up to 5 digits, a newline, and the newline
/// after the text.
const RECORD_OVERHEAD: usize = 30;
/// Maximum length of the first line: 19 digits, a space, a mark, a space, up to 20 digits, and a newline.
const START: usize = 43;
/// The record that stands for lost output, after its time.
const GAP_NOTE: &[u8] = b" eF 61\nrswarm: output is missing here, because the log was not saved\n";
const _: () = assert!(GAP_NOTE.len() == " eF 61\n".len() + 61 + 1);
const SECOND: u64 = 1_000_000_000;
/// Maximum time to wait for the client that has created the container.
const AWAITED_MAX: u64 = 10 * SECOND;
/// Maximum time to wait for slow clients when the container has exited, as in Docker.
const REST_MAX: u64 = 3 * SECOND;
/// Maximum time to wait for the last output of a terminal.
const LAST_WORDS: u64 = SECOND / 2;
/// Interval for checking the time while waiting for a client.
const STEP: TimeSpec = TimeSpec { seconds: 0, nanos: 50_000_000 };

/// An output stream, and the beginning of its current line.
struct Stream {
    fd: i32,
    letter: u8,
    /// Whether to wait for a client before reading.
    is_awaited: bool,
    held: usize,
    carry: [u8; CARRY],
}

/// The state of a gap in the log: a failed write loses records, and a later note tells readers so.
enum Gap {
    None,
    Unnoted,
    Noted,
}

/// The current log file.
struct Log {
    fd: i32,
    size: u64,
    /// Number of log bytes before this file.
    before: u64,
    file_bytes: u64,
    files: u64,
    is_blocking: bool,
    gap: Gap,
    waiting: usize,
    buffer: [u8; CARRY + RECORD_OVERHEAD],
    /// Holds the output of a container without a log. A client's socket accepts this much in one piece.
    passing: [u8; 4 * CARRY],
}

// Initialized with zeros, so that they need no space in the file, and no memory until they are used.
static mut STREAMS: [Stream; 2] =
    [const { Stream { fd: 0, letter: 0, is_awaited: false, held: 0, carry: [0; CARRY] } }; 2];
static mut READERS: Readers = Readers::NONE;
static mut LOG: Log = Log {
    fd: 0,
    size: 0,
    before: 0,
    file_bytes: 0,
    files: 0,
    is_blocking: false,
    gap: Gap::None,
    waiting: 0,
    buffer: [0; CARRY + RECORD_OVERHEAD],
    passing: [0; 4 * CARRY],
};

/// # Safety
/// `stack` must be the stack pointer at the program's entry point, where the kernel has stored the arguments.
unsafe extern "C" fn main(stack: *const usize) -> ! {
    // SAFETY: by the ABI, the stack contains argc and then the array argv. Only the first ten arguments are read, after
    // checking that there are ten.
    let args: [i64; 10] = unsafe {
        if *stack != 10 {
            exit(64);
        }
        core::array::from_fn(|i| parse(bytes_of(*stack.add(1 + i) as *const u8)))
    };
    let [_, init, stdout, stderr, file_bytes, files, listener, input, is_awaited, is_blocking] = args;
    // SAFETY: no other references to these three statics exist, and the program has only one thread.
    let (streams, log, readers) = unsafe {
        let (streams, log) = (&mut *core::ptr::addr_of_mut!(STREAMS), &mut *core::ptr::addr_of_mut!(LOG));
        (streams, log, &mut *core::ptr::addr_of_mut!(READERS))
    };
    // Block all signals, because a SIGTERM during a shutdown must not prevent storing the exit status.
    set_signal_mask(u64::MAX);
    set_name(b"rswarm-reaper\0");
    for (stream, (fd, letter)) in streams.iter_mut().zip([(stdout, b'o'), (stderr, b'e')]) {
        stream.letter = letter;
        stream.is_awaited = is_awaited != 0;
        stream.fd = fd as i32;
        if stream.fd >= 0 {
            set_nonblocking(stream.fd);
        }
    }
    log.file_bytes = file_bytes as u64;
    log.files = files as u64;
    log.is_blocking = is_blocking != 0;
    log.fd = -1;
    log.open();
    log.before = bytes_before();
    readers.open(listener as i32, input as i32);
    let status = watch(init as i32, streams, log, readers);
    write_exit(status, now_ns());
    exit(0)
}

/// Processes output until the container's init process has exited and the pipes are empty. Returns the wait status.
fn watch(init: i32, streams: &mut [Stream; 2], log: &mut Log, readers: &mut Readers) -> i32 {
    let awaited_until = now_ns() + AWAITED_MAX;
    let init_fd = pidfd_open(init);
    let is_terminal = streams[1].fd < 0;
    let mut ended: Option<(i32, u64)> = None;
    loop {
        readers.look();
        let now = now_ns();
        for stream in streams.iter_mut() {
            stream.is_awaited &= now < awaited_until && !readers.has(stream.letter);
        }
        let is_awaited = streams.iter().any(|stream| stream.fd >= 0 && stream.is_awaited);
        if ended.is_some_and(|(_, at)| now > at + REST_MAX) {
            readers.forget();
        }
        let mut fds = [const { PollFd { fd: -1, events: POLLIN, revents: 0 } }; 3 + readers::FDS];
        fds[0].fd = if ended.is_none() { init_fd } else { -1 };
        let mut must_wait = ended.is_none() && log.is_held();
        let is_held = must_wait;
        for (stream, polled) in streams.iter().zip(&mut fds[1..3]) {
            if stream.fd >= 0 && (is_held || stream.is_awaited || readers.rest(stream.letter)) {
                must_wait = true;
            } else {
                polled.fd = stream.fd;
            }
        }
        readers.watch(&mut fds[3..]);
        // After the init process has exited, read only the data in the pipes, and do not wait for processes that still
        // have them open.
        must_wait |= is_terminal && streams[0].fd >= 0 && ended.is_some_and(|(_, at)| now < at + LAST_WORDS);
        let at_once = TimeSpec { seconds: 0, nanos: 0 };
        let patience = match (ended, must_wait) {
            (Some(_), false) => Some(&at_once),
            (None, _) if !is_awaited && !is_held => None,
            _ => Some(&STEP),
        };
        let ready = poll(&mut fds, patience);
        if ready == EINTR {
            continue;
        }
        for (stream, polled) in streams.iter_mut().zip(&fds[1..3]) {
            if polled.revents != 0 {
                stream.pump(log, readers);
            }
        }
        log.flush();
        readers.serve(&fds[3..]);
        if ready <= 0
            && !must_wait
            && let Some((status, _)) = ended
        {
            for stream in streams {
                stream.end(log);
            }
            log.flush();
            return status;
        }
        // Also reap orphaned processes, because the shim is a subreaper.
        loop {
            let (pid, wait_status) = wait(WNOHANG);
            if pid <= 0 {
                break;
            }
            if pid == init as isize {
                ended = Some((wait_status, now_ns()));
            }
        }
        if init_fd < 0 && ended.is_none() {
            // The init process no longer existed when this program started, and this program has not reaped it. Its
            // exit status is therefore unknown. This has never been observed.
            exit(70);
        }
    }
}

impl Stream {
    /// Reads once, forwards the data to clients, and logs complete lines.
    fn pump(&mut self, log: &mut Log, readers: &mut Readers) {
        let into = if log.files == 0 { &mut log.passing[..] } else { &mut self.carry[self.held..] };
        let got = read(self.fd, into);
        if got == EAGAIN || got == EINTR {
            return;
        }
        if got <= 0 {
            // The stream has ended, or all processes have closed the terminal (EIO).
            self.end(log);
            close(self.fd);
            self.fd = -1;
            return;
        }
        readers.give(self.letter, &into[..got as usize]);
        if log.files == 0 {
            return;
        }
        let (now, end) = (now_ns(), self.held + got as usize);
        let mut start = 0;
        for i in self.held..end {
            if self.carry[i] == b'\n' {
                log.record(now, self.letter, b'F', &self.carry[start..i]);
                start = i + 1;
            }
        }
        if start == 0 && end == CARRY {
            log.record(now, self.letter, b'P', &self.carry);
            start = end;
        }
        self.carry.copy_within(start..end, 0);
        self.held = end - start;
    }

    /// Logs the last line if it has no newline.
    fn end(&mut self, log: &mut Log) {
        if self.held > 0 {
            log.record(now_ns(), self.letter, b'U', &self.carry[..self.held]);
            self.held = 0;
        }
    }
}

impl Log {
    fn open(&mut self) {
        if self.files > 0 {
            self.fd = open(b"logs/0\0", O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0o640);
            self.size = if self.fd >= 0 { end_of(self.fd) } else { 0 };
        }
    }

    fn record(&mut self, now: u64, stream: u8, flag: u8, bytes: &[u8]) {
        if self.waiting + bytes.len() + RECORD_OVERHEAD > self.buffer.len() {
            self.flush();
        }
        let mut at = put_number(&mut self.buffer, self.waiting, now, 19);
        for byte in [b' ', stream, flag, b' '] {
            self.buffer[at] = byte;
            at += 1;
        }
        at = put_number(&mut self.buffer, at, bytes.len() as u64, 1);
        self.buffer[at] = b'\n';
        at += 1;
        self.buffer[at..at + bytes.len()].copy_from_slice(bytes);
        at += bytes.len();
        self.buffer[at] = b'\n';
        self.waiting = at + 1;
    }

    /// Writes the buffered records. If the disk is full, these records are lost, but the format stays intact and the
    /// container continues.
    fn flush(&mut self) {
        let length = self.waiting;
        self.waiting = 0;
        if length == 0 || self.files == 0 {
            return;
        }
        if self.fd < 0 {
            self.open();
        }
        if !self.is_blocking && self.size > 0 && self.size + length as u64 > self.file_bytes {
            self.rotate();
        }
        if self.fd < 0 {
            self.gap = Gap::Unnoted;
            return;
        }
        if self.size == 0 {
            self.start();
        }
        self.note_gap();
        let wrote = write(self.fd, &self.buffer[..length]);
        if wrote == length as isize {
            self.size += length as u64;
            if matches!(self.gap, Gap::Noted) {
                self.gap = Gap::None;
            }
        } else {
            truncate(self.fd, self.size);
            if matches!(self.gap, Gap::None) {
                self.gap = Gap::Unnoted;
            }
        }
    }

    /// Says in the log that records are missing, with the time of the first buffered record.
    fn note_gap(&mut self) {
        if !matches!(self.gap, Gap::Unnoted) {
            return;
        }
        let mut text = [0u8; 19 + GAP_NOTE.len()];
        text[..19].copy_from_slice(&self.buffer[..19]);
        text[19..].copy_from_slice(GAP_NOTE);
        if write(self.fd, &text) == text.len() as isize {
            self.size += text.len() as u64;
            self.gap = Gap::Noted;
        } else {
            truncate(self.fd, self.size);
        }
    }

    /// Writes the first line of a file.
    fn start(&mut self) {
        let mut text = [0u8; START];
        text[..22].copy_from_slice(b"0000000000000000000 # ");
        text[..19].copy_from_slice(&self.buffer[..19]);
        let end = put_number(&mut text, 22, self.before, 1);
        text[end] = b'\n';
        if write(self.fd, &text[..=end]) == end as isize + 1 {
            self.size = end as u64 + 1;
        } else {
            truncate(self.fd, 0);
        }
    }

    /// Returns whether the container must wait, because the log file is full and the daemon has not allowed the
    /// rotation yet. As soon as the daemon has allowed it, this function rotates the files.
    fn is_held(&mut self) -> bool {
        if !self.is_blocking || self.size < self.file_bytes {
            return false;
        }
        if rename(b"logs/free\0", b"logs/used\0") != 0 {
            return true;
        }
        self.rotate();
        false
    }

    /// Renames `logs/0` to `logs/1` and so on. The oldest file is deleted.
    fn rotate(&mut self) {
        close(self.fd);
        self.fd = -1;
        self.before += self.size;
        for i in (1..self.files).rev() {
            let (mut from, mut to) = ([0u8; 28], [0u8; 28]);
            for (path, number) in [(&mut from, i - 1), (&mut to, i)] {
                path[..5].copy_from_slice(b"logs/");
                put_number(path, 5, number, 1);
            }
            rename(&from, &to);
        }
        if self.files == 1 {
            // Replace the old file, so that readers with an open descriptor can still read it to its end.
            close(open(b"logs/new\0", O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0o640));
            if rename(b"logs/new\0", b"logs/0\0") != 0 {
                close(open(b"logs/0\0", O_WRONLY | O_TRUNC | O_CLOEXEC, 0));
            }
        }
        self.open();
    }
}

/// Returns the number of log bytes before the current file, if it exists from an earlier run.
fn bytes_before() -> u64 {
    let mut text = [0u8; START];
    let fd = open(b"logs/0\0", O_RDONLY | O_CLOEXEC, 0);
    let got = read(fd, &mut text);
    close(fd);
    // Files of earlier versions do not contain this number.
    if got > 22 && text[19..22] == *b" # " { parse(&text[22..]) as u64 } else { 0 }
}

/// Writes `exit` atomically, so that it is either complete or missing, even after a power failure.
fn write_exit(status: i32, now: u64) {
    let mut text = [0u8; 48];
    let mut at = put_number(&mut text, 0, status as u32 as u64, 1);
    text[at] = b' ';
    at = put_number(&mut text, at + 1, now, 1);
    text[at] = b'\n';
    at += 1;
    let fd = open(b"exit.tmp\0", O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0o640);
    if fd < 0 || write(fd, &text[..at]) != at as isize {
        // If the disk is full, the daemon finds no exit file and correctly reports the container as lost.
        exit(74);
    }
    fsync(fd);
    close(fd);
    rename(b"exit.tmp\0", b"exit\0");
    let folder = open(b".\0", O_RDONLY | O_CLOEXEC, 0);
    fsync(folder);
}
