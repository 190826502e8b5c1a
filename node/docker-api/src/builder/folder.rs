//! Reads a folder from a BuildKit client. The client lists all entries, and then sends the files that are requested.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::pb::channel_message::{Entries, FilePart, FileParts, Message};
use rswarm_api::pb::open_channel::ReadFolder;
use rustix::fs::FileType;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::call::{Inbox, Outbox, PART_BYTES, ended};
use super::grpc::{self, Messages};
use super::messages::{Packet, Stat};
use super::session::{Session, metadata};

/// Maximum size of a Dockerfile or its ignore file in bytes. Both must fit into one request to the daemon.
const FILE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of entries that a client may list in reply to a request for a Dockerfile.
const LISTED_MAX: usize = 10_000;
/// Maximum number of symlinks on the way to a file, as in Linux.
const LINKS_MAX: usize = 40;
/// Maximum number of packets that become one message to the daemon.
const PACKETS_AT_ONCE: usize = 512;

/// Bits of Go's `FileMode` for the types of files. A character device has both of the device bits.
const TYPES: [(u32, FileType); 6] = [
    (1 << 31, FileType::Directory),
    (1 << 27, FileType::Symlink),
    (1 << 26 | 1 << 21, FileType::CharacterDevice),
    (1 << 26, FileType::BlockDevice),
    (1 << 25, FileType::Fifo),
    (1 << 24, FileType::Socket),
];
/// Bits of Go's `FileMode` for setuid, setgid and sticky, with those of Linux.
const FLAGS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];

fn file_type(go_mode: u32) -> FileType {
    TYPES.iter().find(|(bits, _)| go_mode & bits == *bits).map_or(FileType::RegularFile, |(_, kind)| *kind)
}

fn linux_mode(go_mode: u32) -> u32 {
    let flags: u32 = FLAGS.iter().filter(|(go, _)| go_mode & go != 0).map(|(_, linux)| linux).sum();
    // The mode has only 16 bits on macOS.
    let kind: u32 = file_type(go_mode).as_raw_mode() as _;
    kind | flags | go_mode & 0o777
}

/// Converts a type and permissions to Go's `FileMode`.
pub fn go_mode(kind: FileType, permissions: u32) -> u32 {
    let flags: u32 = FLAGS.iter().filter(|(_, linux)| permissions & linux != 0).map(|(go, _)| go).sum();
    TYPES.iter().find(|(_, other)| *other == kind).map_or(0, |(bits, _)| *bits) | flags | permissions & 0o777
}

pub fn path_of(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Decodes a packet, and converts one that reports an error.
pub fn packet(message: Bytes) -> Result<Packet, Status> {
    let packet: Packet = grpc::decode(message)?;
    match packet.kind {
        Packet::ERROR => Err(Status::aborted(String::from_utf8_lossy(&packet.data))),
        _ => Ok(packet),
    }
}

/// Starts a transfer. The sender takes the lists of files to request, and dropping it ends the transfer.
///
/// The queue has no limit, because the client may read no requests while it sends. It holds at most one number for each
/// file.
fn open(session: &Session, folder: &ReadFolder) -> Result<(mpsc::UnboundedSender<Vec<u32>>, Messages), Status> {
    let [paths, excludes] =
        [&folder.paths, &folder.excludes].map(|all| all.iter().map(String::as_str).collect::<Vec<_>>());
    let metadata =
        metadata(&[("dir-name", &[&folder.name]), ("followpaths", &paths), ("exclude-patterns", &excludes)])?;
    let (sender, wanted) = mpsc::unbounded_channel();
    let requests =
        UnboundedReceiverStream::new(wanted).flat_map(stream::iter).map(|id| Packet::new(Packet::REQUEST, id));
    let packets = requests.chain(stream::iter([Packet::new(Packet::END, 0)])).map(|packet| grpc::encode(&packet));
    Ok((sender, session.call("/moby.filesync.v1.FileSync/DiffCopy", metadata, packets.boxed())))
}

/// Passes a folder on to the daemon.
pub async fn forward(session: &Session, folder: &ReadFolder, outbox: &Outbox, mut inbox: Inbox) -> Result<(), Status> {
    let (requests, packets) = open(session, folder)?;
    let asking = async move {
        while let Some(Message::Wanted(wanted)) = inbox.recv().await {
            // If the client has gone, the other half reports the reason.
            let _ = requests.send(wanted.entries);
        }
        Ok(())
    };
    let sending = async {
        let mut batches = packets.ready_chunks(PACKETS_AT_ONCE);
        while let Some(batch) = batches.next().await {
            let packets = batch.into_iter().map(|message| packet(message?)).collect::<Result<Vec<_>, _>>()?;
            let is_last = packets.iter().any(|packet| packet.kind == Packet::END);
            for message in messages(packets) {
                outbox.send(message).await?;
            }
            if is_last {
                return Ok(());
            }
        }
        Err(Status::aborted(format!("the client has stopped sending folder {:?}", folder.name)))
    };
    tokio::try_join!(asking, sending).map(drop)
}

/// Combines packets into as few messages for the daemon as their size allows.
fn messages(packets: Vec<Packet>) -> Vec<Message> {
    let (mut messages, mut bytes) = (Vec::new(), 0);
    for packet in packets {
        bytes += packet.encoded_len();
        let last = messages.last_mut().filter(|_| bytes <= PART_BYTES);
        let length = packet.encoded_len();
        let new = match (packet.kind, last) {
            (Packet::ENTRY, Some(Message::Entries(listed))) => {
                listed.is_last = packet.stat.is_none();
                listed.entries.extend(packet.stat.map(entry));
                continue;
            }
            (Packet::ENTRY, _) => Message::Entries(Entries {
                is_last: packet.stat.is_none(),
                entries: packet.stat.map(entry).into_iter().collect(),
            }),
            (Packet::DATA, Some(Message::File(file))) => {
                file.parts.push(part(packet));
                continue;
            }
            (Packet::DATA, _) => Message::File(FileParts { parts: vec![part(packet)] }),
            _ => continue,
        };
        messages.push(new);
        bytes = length;
    }
    messages
}

fn entry(stat: Stat) -> pb::ContextEntry {
    let Stat { path, mode, size, modified_ns, link, xattrs, .. } = stat;
    // BuildKit's clients tell neither the inode nor the time of its last change.
    pb::ContextEntry { path, mode: linux_mode(mode), size, modified_ns, link, xattrs, inode: 0, changed_ns: 0 }
}

fn part(packet: Packet) -> FilePart {
    FilePart { entry: packet.id, is_last: packet.data.is_empty(), data: packet.data }
}

/// Reads small files from a folder of the client. Returns those that exist, by their paths.
pub async fn read(session: &Session, name: &str, paths: Vec<String>) -> Result<BTreeMap<String, Bytes>, Status> {
    let folder = ReadFolder { name: name.to_owned(), paths, excludes: Vec::new() };
    let (requests, mut packets) = open(session, &folder)?;
    let mut next = async || packet(packets.try_next().await?.ok_or_else(ended)?);
    let (mut listed, mut id) = (BTreeMap::new(), 0);
    while let Some(stat) = next().await?.stat {
        if listed.len() == LISTED_MAX {
            return Err(Status::invalid_argument(format!("{} is not a file", folder.paths[0])));
        }
        listed.insert(path_of(&stat.path).to_owned(), (id, stat));
        id += 1;
    }
    let (mut contents, mut files) = (BTreeMap::<u32, Bytes>::new(), BTreeMap::new());
    for path in &folder.paths {
        let Some(id) = resolve(&listed, Path::new(path)) else { continue };
        // The client sends each file only once, even if it has two of the names.
        if let Entry::Vacant(free) = contents.entry(id) {
            requests.send(vec![id]).map_err(|_| ended())?;
            let mut content = BytesMut::new();
            while let Some(data) = Some(next().await?.data).filter(|data| !data.is_empty()) {
                content.extend_from_slice(&data);
                if content.len() > FILE_BYTES_MAX {
                    return Err(Status::invalid_argument(format!("{path} is larger than {FILE_BYTES_MAX} bytes")));
                }
            }
            free.insert(content.freeze());
        }
        files.extend(contents.get(&id).map(|content| (path.clone(), content.clone())));
    }
    drop(requests);
    next().await?;
    Ok(files)
}

/// Returns the id of the regular file to which a path leads.
fn resolve(listed: &BTreeMap<PathBuf, (u32, Stat)>, path: &Path) -> Option<u32> {
    let mut path = path.to_owned();
    'links: for _ in 0..LINKS_MAX {
        let (mut reached, mut rest) = (PathBuf::new(), path.components());
        while let Some(component) = rest.next() {
            match component {
                Component::Normal(name) => reached.push(name),
                Component::ParentDir => drop(reached.pop()),
                _ => {}
            }
            let link = listed.get(&reached).map(|(_, stat)| stat).filter(|stat| !stat.link.is_empty());
            if let Some(stat) = link {
                // The target of a hard link is relative to the top of the folder.
                let base = if file_type(stat.mode) == FileType::Symlink { reached.parent()? } else { Path::new("") };
                path = base.join(path_of(&stat.link)).join(rest.as_path());
                continue 'links;
            }
        }
        return listed
            .get(&reached)
            .filter(|(_, stat)| file_type(stat.mode) == FileType::RegularFile)
            .map(|(id, _)| *id);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(path: &'static str, kind: FileType, link: &'static str) -> Stat {
        Stat { path: path.into(), mode: go_mode(kind, 0o644), link: link.into(), ..Stat::default() }
    }

    #[test]
    fn modes_are_converted_in_both_directions() {
        for (go, linux) in [
            (0o644, 0o100_644),
            (0x8010_01ff, 0o041_777),
            (0x00c0_01ed, 0o106_755),
            (0x0800_01ff, 0o120_777),
            (0x0420_01b6, 0o020_666),
            (0x0400_01b0, 0o060_660),
        ] {
            assert_eq!(linux_mode(go), linux);
            assert_eq!(go_mode(FileType::from_raw_mode(linux), linux), go);
        }
    }

    #[test]
    fn links_lead_to_the_file_and_stay_in_the_folder() {
        let entries = [
            stat("Dockerfile", FileType::Symlink, "linked/../../linked/real"),
            stat("docker", FileType::Directory, ""),
            stat("docker/real", FileType::RegularFile, ""),
            stat("docker/same", FileType::RegularFile, "docker/real"),
            stat("linked", FileType::Symlink, "/docker"),
            stat("loop", FileType::Symlink, "loop"),
        ];
        let listed = (0..).zip(entries).map(|(id, stat)| (path_of(&stat.path).to_owned(), (id, stat))).collect();
        for (path, id) in [("Dockerfile", Some(2)), ("docker/same", Some(2)), ("docker", None), ("loop", None)] {
            assert_eq!(resolve(&listed, Path::new(path)), id, "{path}");
        }
    }

    #[test]
    fn packets_are_combined_up_to_the_size_of_a_message() {
        let data = |length| Packet { data: vec![0; length].into(), ..Packet::new(Packet::DATA, 7) };
        let listed = Packet { stat: Some(stat("a", FileType::RegularFile, "")), ..Packet::default() };
        let large = PART_BYTES * 2 / 3;
        let packets = vec![listed.clone(), listed, Packet::default(), data(large), data(large), data(0)];
        let shapes = messages(packets).into_iter().map(|message| match message {
            Message::Entries(listed) => (listed.entries.len(), listed.is_last),
            Message::File(file) => (file.parts.len(), file.parts.last().unwrap().is_last),
            other => panic!("{other:?}"),
        });
        assert_eq!(shapes.collect::<Vec<_>>(), [(2, true), (1, false), (2, true)]);
    }
}
