//! Raft's log and snapshots.
//!
//! No search finds a correct checksum or seal, so this file writes both formats itself, around content from the input.
//! The first four bytes of an input describe how the file is damaged afterwards.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead as _, KeyInit as _, Payload};
use crc32c::crc32c;
use rswarm_raft::{
    ClusterTag, Disk, End, Halt, LogPosition, MemberId, Membership, MemoryDisk, SnapshotSource, StateMachine, replay,
};

use crate::target::Target;

/// The input has records: kind, term, index and length in one byte each, then the content. Kind 0 starts a new group.
pub const LOG: Target =
    Target { name: "raft-log", input_bytes: 512, seeds: log_seeds, check: check_log, ..Target::BASE };

/// The input has the length of the snapshot's description in one byte, the description, and the state.
pub const SNAPSHOT: Target =
    Target { name: "raft-snapshot", input_bytes: 512, seeds: snapshot_seeds, check: check_snapshot, ..Target::BASE };

/// The key, the salt and the ids of the cluster and the member consist of zeros.
const KEYS: &str = r#"{"version": 1, "current": 1, "keys": [
    {"id": 1, "wrapped_by": "none", "key": "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="}]}"#;
const SALT: [u8; 12] = [0; 12];
const GROUP_HEADER_BYTES: usize = 48;
const KIND_COMMAND: u8 = 2;
/// The record with which a segment starts.
const START: Record<'static> = Record { kind: 16, term: 0, index: 0, content: &[0; 25] };
/// One voter with the id 1 and the address `a`.
const MEMBERS: &[u8] = b"\x01\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0a";

#[derive(Clone, Copy)]
struct Record<'a> {
    kind: u8,
    term: u64,
    index: u64,
    content: &'a [u8],
}

/// A change to a file: `count` bytes from position `at` on are combined with `mask`.
struct Damage {
    at: usize,
    mask: u8,
    count: usize,
}

impl Damage {
    fn of(head: [u8; 4], length: usize) -> Self {
        let at = usize::from(u16::from_le_bytes([head[0], head[1]])) % length;
        Self { at, mask: head[2].max(1), count: usize::from(head[3] % 8) + 1 }
    }

    /// Changes only the first byte, which a checksum is certain to notice.
    fn of_one_byte(&self, file: &[u8]) -> Vec<u8> {
        Self { count: 1, ..*self }.apply(file)
    }

    fn apply(&self, file: &[u8]) -> Vec<u8> {
        let mut file = file.to_vec();
        file.iter_mut().skip(self.at).take(self.count).for_each(|byte| *byte ^= self.mask);
        file
    }
}

/// Everything that a member reads from its files.
#[derive(Debug, Default, PartialEq)]
struct History {
    state: Vec<u8>,
    commands: Vec<(LogPosition, Vec<u8>)>,
    members: Vec<(LogPosition, Membership)>,
    end: End,
}

impl StateMachine for History {
    fn apply(&mut self, at: LogPosition, command: &[u8]) -> Result<Bytes, Halt> {
        self.commands.push((at, command.to_vec()));
        Ok(Bytes::new())
    }

    fn applied_blank(&mut self, _: LogPosition) {}

    fn applied_membership(&mut self, at: LogPosition, membership: &Membership) {
        self.members.push((at, membership.clone()));
    }

    fn snapshot(&self) -> Box<dyn SnapshotSource> {
        unreachable!("a replay takes no snapshot")
    }

    fn restore(&mut self, at: LogPosition, membership: &Membership, snapshot: &mut dyn io::Read) -> io::Result<()> {
        self.applied_membership(at, membership);
        snapshot.read_to_end(&mut self.state).map(drop)
    }
}

/// Returns what a member reads from these files, or `None` if it refuses them.
fn history(segment: &[u8], snapshot: Option<&[u8]>) -> Option<History> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let files = [("keys.json", KEYS.as_bytes()), ("log/0000000000000001.seg", segment)];
    for (name, content) in files.into_iter().chain(snapshot.map(|content| ("snapshot/1.snap", content))) {
        disk.create(name).and_then(|file| file.write_at(0, content)).expect("a disk in memory");
    }
    let mut history = History::default();
    history.end = replay(&disk, (ClusterTag([0; 16]), MemberId(0)), None, &mut history).ok()?;
    Some(history)
}

fn seal(number: u64, place: u32, about: &[u8], plain: &[u8]) -> Vec<u8> {
    let nonce = [&SALT[..], &number.to_le_bytes(), &place.to_le_bytes()].concat();
    let nonce: [u8; 24] = nonce.try_into().expect("24 bytes");
    let cipher = XChaCha20Poly1305::new(&[0_u8; 32].into());
    cipher.encrypt(&nonce.into(), Payload { msg: plain, aad: about }).expect("a short text")
}

fn length(bytes: usize) -> [u8; 4] {
    (bytes as u32).to_le_bytes()
}

fn group(number: u64, records: &[Record<'_>]) -> Vec<u8> {
    let mut body = Vec::new();
    for (place, record) in (0..).zip(records) {
        let id = [record.index.to_le_bytes(), record.term.to_le_bytes()].concat();
        let sealed = seal(number, place, &[&[record.kind][..], &id].concat(), record.content);
        body.extend([&[record.kind, 0, 0, 0][..], &length(sealed.len()), &id, &sealed].concat());
    }
    body.resize(body.len().next_multiple_of(8), 0);
    let (key, count) = (1_u32.to_le_bytes(), length(records.len()));
    let all = [&b"RSLG"[..], &length(body.len()), &number.to_le_bytes(), &key, &count, &SALT, &[0; 12], &body];
    with_checksums(all.concat())
}

fn with_checksums(mut group: Vec<u8>) -> Vec<u8> {
    let of_body = crc32c(&group[GROUP_HEADER_BYTES..]);
    group[40..44].copy_from_slice(&of_body.to_le_bytes());
    let of_header = crc32c(&group[..44]);
    group[44..GROUP_HEADER_BYTES].copy_from_slice(&of_header.to_le_bytes());
    group
}

fn log_seeds() -> Vec<Vec<u8>> {
    let members = [&[3, 1, 0, MEMBERS.len() as u8][..], MEMBERS].concat();
    let entries = b"\x11\x01\x01\x01\x01\x01\x01\x01\0\x02\x01\x02\x03one\0\0\0\0\x02\x01\x03\x03two\x14\x01\x02\0";
    let (cut, purge) = (b"\0\0\0\0\x12\x01\x02\x01\x01\x02\x02\x03\x05three", b"\x13\x01\x01\0");
    // The segment claims to follow the highest index.
    let highest = [&[0, 0, 0, 0, 16, 0, 0, 41][..], &[0; 24], &[1], &[0xff; 16], b"\x02\x01\0\0"].concat();
    let first = [&[200, 0, 1, 0][..], &members, entries].concat();
    vec![[&first[..], cut].concat(), [&first[..], purge].concat(), first, highest]
}

/// Returns whether the log has a command.
fn check_log(input: &[u8]) -> bool {
    let Some((head, mut rest)) = input.split_first_chunk::<4>() else { return false };
    let (mut records, mut current) = (Vec::new(), vec![START]);
    while let Some((&[kind, term, index, bytes], after)) = rest.split_first_chunk::<4>() {
        let content;
        (content, rest) = after.split_at(after.len().min(bytes.into()));
        match kind {
            0 => records.push(std::mem::take(&mut current)),
            _ => current.push(Record { kind, term: term.into(), index: index.into(), content }),
        }
    }
    records.push(current);
    let mut groups: Vec<Vec<u8>> = (0..).zip(&records).map(|(number, records)| group(number, records)).collect();
    let read = |segment: &[u8]| {
        let history = history(segment, None)?;
        for (at, command) in &history.commands {
            let is_same = |record: &Record<'_>| {
                (record.kind, record.term, record.index, record.content) == (KIND_COMMAND, at.term, at.index, command)
            };
            assert!(records.iter().flatten().any(is_same), "the command at {at:?} was never written");
        }
        Some(history)
    };
    let segment = groups.concat();
    let has_commands = read(&segment).is_some_and(|history| !history.commands.is_empty());

    let damage = Damage::of(*head, segment.len());
    let (mut hit, mut start) = (0, 0);
    while start + groups[hit].len() <= damage.at {
        (hit, start) = (hit + 1, start + groups[hit].len());
    }
    let before = read(&segment[..start]);
    assert_eq!(read(&segment[..damage.at]), before, "an unfinished write counts, or takes earlier ones with it");
    let expected = before.filter(|_| hit + 1 == groups.len());
    assert_eq!(read(&damage.of_one_byte(&segment)), expected, "only a damaged last group may be dropped");

    // Correct checksums let the damage reach the code behind them.
    groups[hit] = with_checksums(Damage { at: damage.at - start, ..damage }.apply(&groups[hit]));
    read(&groups.concat());
    has_commands
}

fn snapshot_seeds() -> Vec<Vec<u8>> {
    let seed = |damage: [u8; 4], index: u64| {
        let id = [&[1][..], &2_u64.to_le_bytes(), &index.to_le_bytes()].concat();
        let description = [&id[..], &id, MEMBERS].concat();
        [&damage[..], &[description.len() as u8], &description, b"state"].concat()
    };
    // The damage hits the description, its length, and the length of the state.
    let damaged = [[40, 0, 1, 0], [24, 0, 0xff, 3], [132, 0, 0xff, 7]].map(|damage| seed(damage, 7));
    damaged.into_iter().chain([seed([0; 4], u64::MAX)]).collect()
}

fn check_snapshot(input: &[u8]) -> bool {
    let Some((head, [bytes, rest @ ..])) = input.split_first_chunk::<4>() else { return false };
    let (description, state) = rest.split_at(rest.len().min(usize::from(*bytes)));
    let (description, frame) = (seal(u64::MAX, 0, b"meta", description), seal(0, 1, b"frame", state));
    let one = 1_u32.to_le_bytes();
    let header = [&b"RSSN"[..], &one, &one, &SALT, &length(description.len()), &description].concat();
    let content = [&header[..], &frame, &(state.len() as u64).to_le_bytes(), &crc32c(state).to_le_bytes()].concat();
    let with_checksum = |content: &[u8]| [content, &crc32c(content).to_le_bytes()].concat();
    let (file, segment) = (with_checksum(&content), group(0, &[START]));
    let read = |file: &[u8]| history(&segment, Some(file));

    let whole = read(&file);
    assert!(whole.as_ref().is_none_or(|history| history.state == state), "the state has changed");
    let damage = Damage::of(*head, file.len());
    assert_eq!(read(&damage.of_one_byte(&file)), None, "a wrong checksum is accepted");
    assert_eq!(read(&file[..damage.at]), None, "a part of the file is accepted");
    let forged = read(&with_checksum(&damage.apply(&content)));
    assert!(forged.is_none() || forged == whole, "a correct checksum lets changed data pass");
    whole.is_some()
}
