//! Sends the result of a build to a BuildKit client, for `--output`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
use rswarm_api::pb::channel_message::Message;
use rustix::fs::FileType;
use tar::EntryType;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;
use tonic::Status;

use super::call::{Inbox, PART_BYTES, QUEUE_LENGTH, ended, wrapped};
use super::folder::{go_mode, packet};
use super::grpc;
use super::messages::{Packet, Stat};
use super::session::{Session, metadata};

const METHOD: &str = "/moby.filesync.v1.FileSend/DiffCopy";

/// A destination on the client.
#[derive(Clone, Debug, PartialEq)]
pub struct Export {
    /// Position among the client's exporters.
    pub id: usize,
    /// True if the client wants single files instead of an archive.
    pub is_folder: bool,
}

/// A file in an archive.
#[derive(Clone)]
struct Member {
    stat: Stat,
    /// Position of the content in the archive. Hard links have the same one.
    offset: u64,
}

/// Passes the daemon's archive on, and waits until the client has stored it.
pub async fn send(session: &Session, export: &Export, inbox: Inbox) -> Result<(), Status> {
    let metadata = metadata(&[("buildkit-attachable-exporter-id", &[&export.id.to_string()])])?;
    if !export.is_folder {
        return session.call(METHOD, metadata, wrapped(inbox)).try_for_each(async |_| Ok(())).await;
    }
    let unusable = |error: io::Error| Status::internal(format!("cannot prepare the files for the client: {error}"));
    let archive = store(inbox).await.map_err(unusable)?;
    let listed = tokio::task::spawn_blocking(move || members(&archive).map(|members| (members, archive))).await;
    let (members, archive) = listed.map_err(io::Error::other).flatten().map_err(unusable)?;
    send_files(session, metadata, &members, archive.into()).await
}

/// Stores the archive in a file without a name, because the client requests its files in any order.
async fn store(mut inbox: Inbox) -> io::Result<File> {
    // /tmp is often in memory.
    let mut file = tokio::fs::File::from(tempfile::tempfile_in("/var/tmp").or_else(|_| tempfile::tempfile())?);
    loop {
        match inbox.recv().await {
            Some(Message::Data(data)) => file.write_all(&data).await?,
            Some(Message::End(_)) => break,
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
    file.flush().await?;
    Ok(file.into_std().await)
}

/// Lists an archive in the order that clients require: sorted, with the content of each folder right after it.
fn members(mut file: &File) -> io::Result<Vec<Member>> {
    let clean = |path: &Path| -> PathBuf { path.components().filter(|c| matches!(c, Component::Normal(_))).collect() };
    file.rewind()?;
    let mut sorted: BTreeMap<PathBuf, Member> = BTreeMap::new();
    for entry in tar::Archive::new(file).entries_with_seek()? {
        let mut entry = entry?;
        let member = match entry.header().entry_type() {
            EntryType::Link => {
                let target = entry.link_name()?.and_then(|target| sorted.get(&clean(&target)));
                target.cloned().ok_or_else(|| io::Error::other("a hard link has no target"))?
            }
            _ => Member { offset: entry.raw_file_position(), stat: stat(&mut entry)? },
        };
        sorted.insert(clean(&entry.path()?), member);
    }
    sorted.remove(Path::new(""));
    let mut first_names: BTreeMap<u64, Bytes> = BTreeMap::new();
    let named = sorted.into_iter().map(|(path, mut member)| {
        member.stat.path = Bytes::copy_from_slice(path.as_os_str().as_bytes());
        let first = first_names.entry(member.offset).or_insert_with(|| member.stat.path.clone());
        if *first != member.stat.path && member.stat.link.is_empty() {
            (member.stat.link, member.stat.size) = (first.clone(), 0);
        }
        member
    });
    Ok(named.collect())
}

fn stat(entry: &mut tar::Entry<'_, &File>) -> io::Result<Stat> {
    let mut xattrs = BTreeMap::new();
    for extension in entry.pax_extensions()?.into_iter().flatten().flatten() {
        let name = extension.key().ok().and_then(|key| key.strip_prefix("SCHILY.xattr."));
        xattrs.extend(name.map(|name| (name.to_owned(), Bytes::copy_from_slice(extension.value_bytes()))));
    }
    let header = entry.header();
    let kind = match header.entry_type() {
        EntryType::Directory => FileType::Directory,
        EntryType::Symlink => FileType::Symlink,
        EntryType::Char => FileType::CharacterDevice,
        EntryType::Block => FileType::BlockDevice,
        EntryType::Fifo => FileType::Fifo,
        _ => FileType::RegularFile,
    };
    let device = |number: io::Result<Option<u32>>| number.ok().flatten().unwrap_or_default().into();
    // The client makes its user the owner of all files.
    Ok(Stat {
        mode: go_mode(kind, header.mode()?),
        size: entry.size(),
        modified_ns: i64::try_from(header.mtime()?).unwrap_or_default().saturating_mul(1_000_000_000),
        link: entry.link_name_bytes().map(|link| Bytes::copy_from_slice(&link)).unwrap_or_default(),
        major: device(header.device_major()),
        minor: device(header.device_minor()),
        xattrs,
        ..Stat::default()
    })
}

async fn send_files(
    session: &Session,
    metadata: HeaderMap,
    members: &[Member],
    mut archive: tokio::fs::File,
) -> Result<(), Status> {
    let (sender, packets) = mpsc::channel::<Packet>(QUEUE_LENGTH);
    let mut replies = session.call(METHOD, metadata, ReceiverStream::new(packets).map(|p| grpc::encode(&p)).boxed());
    // The client requests each file once, already while it receives the list. It must never wait for this queue.
    let (requests, mut requested) = mpsc::channel(members.len() + 1);
    let receiving = async move {
        while let Some(message) = replies.try_next().await? {
            requests.try_send(packet(message)?).map_err(|_| Status::aborted("the client requests too many files"))?;
        }
        Ok(())
    };
    let sending = async move {
        // If the client has gone, the other half reports the reason.
        let send = async |packet| drop(sender.send(packet).await);
        for stat in members.iter().map(|member| Some(member.stat.clone())).chain([None]) {
            send(Packet { stat, ..Packet::new(Packet::ENTRY, 0) }).await;
        }
        while let Packet { kind: Packet::REQUEST, id, .. } = requested.recv().await.ok_or_else(ended)? {
            let member =
                members.get(id as usize).ok_or_else(|| Status::aborted("the client requests an unknown file"))?;
            archive.seek(io::SeekFrom::Start(member.offset)).await?;
            let capacity = usize::try_from(member.stat.size).map_or(PART_BYTES, |size| size.clamp(1, PART_BYTES));
            let mut parts = ReaderStream::with_capacity((&mut archive).take(member.stat.size), capacity);
            while let Some(data) = parts.try_next().await? {
                send(Packet { data, ..Packet::new(Packet::DATA, id) }).await;
            }
            send(Packet::new(Packet::DATA, id)).await;
        }
        send(Packet::new(Packet::END, 0)).await;
        Ok::<_, Status>(())
    };
    tokio::try_join!(receiving, sending).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_sorted_and_hard_links_point_backwards() {
        let mut archive = tar::Builder::new(tempfile::tempfile().unwrap());
        for (path, kind, link) in [
            ("./", EntryType::Directory, ""),
            ("z", EntryType::Regular, ""),
            ("a.b", EntryType::Symlink, "z"),
            ("a/", EntryType::Directory, ""),
            ("a/same", EntryType::Link, "z"),
        ] {
            let content: &[u8] = if kind == EntryType::Regular { b"abc" } else { b"" };
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(0o755);
            header.set_size(content.len() as u64);
            header.set_link_name_literal(link).unwrap();
            archive.append_data(&mut header, path, content).unwrap();
        }
        let members = members(&archive.into_inner().unwrap()).unwrap();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let shown = members
            .iter()
            .map(|Member { stat, .. }| format!("{} {} {}", text(&stat.path), stat.size, text(&stat.link)));
        assert_eq!(shown.collect::<Vec<_>>(), ["a 0 ", "a/same 3 ", "a.b 0 z", "z 0 a/same"]);
    }
}
