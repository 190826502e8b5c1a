//! Sends a context to the node: first a list of its entries, then the files that the node asks for.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use rswarm_api::pb::channel_message::{Entries, FilePart, FileParts, Message};
use rswarm_api::pb::open_channel::ReadFolder;
use rswarm_client::deploy::lfs_refusal;
use rustix::fs::{FileType, Mode, OFlags, RawMode, openat};

use super::channel::{CHUNK_BYTES, Channel};
use super::listing::{self, unreadable};

/// Serves the folder `root` until the node has everything. Blocks the thread.
pub fn serve(
    root: &Path,
    wanted: &ReadFolder,
    is_checkout: bool,
    Channel { to_node, mut from_node }: Channel,
) -> io::Result<()> {
    let folder = OwnedFd::from(File::open(root).map_err(unreadable(root))?);
    // The path of each entry that is a regular file. The node can only ask for these.
    let mut files: Vec<Option<Bytes>> = Vec::new();
    let (mut entries, mut bytes) = (Vec::new(), 0);
    listing::list(root, wanted, &mut |entry| {
        files.push(
            (FileType::from_raw_mode(entry.mode as RawMode) == FileType::RegularFile).then(|| entry.path.clone()),
        );
        bytes += entry.encoded_len();
        entries.push(entry);
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            to_node
                .send_blocking(Message::Entries(Entries { entries: std::mem::take(&mut entries), is_last: false }))?;
        }
        Ok(())
    })?;
    to_node.send_blocking(Message::Entries(Entries { entries, is_last: true }))?;

    while let Some(Message::Wanted(wanted)) = from_node.blocking_recv() {
        let (mut parts, mut bytes) = (Vec::new(), 0);
        for entry in wanted.entries {
            let path = files.get(entry as usize).and_then(Option::as_ref);
            let path = Path::new(OsStr::from_bytes(
                path.ok_or_else(|| io::Error::other(format!("entry {entry} is not a file")))?,
            ));
            let (file, mut rest) = open(&folder, path).map_err(|error| unreadable(&root.join(path))(error))?;
            let (mut is_first, mut is_last) = (true, false);
            while !is_last {
                let mut data = Vec::with_capacity(rest.min(CHUNK_BYTES));
                let read = (&file).take(rest.min(CHUNK_BYTES) as u64).read_to_end(&mut data);
                rest -= read.map_err(|error| unreadable(&root.join(path))(error))?;
                if let Some(refusal) = (is_checkout && is_first).then(|| lfs_refusal(path, &data)).flatten() {
                    return Err(io::Error::other(refusal));
                }
                (is_first, is_last) = (false, rest == 0 || data.is_empty());
                let part = FilePart { entry, data: data.into(), is_last };
                bytes += part.encoded_len();
                parts.push(part);
                if bytes >= CHUNK_BYTES {
                    bytes = 0;
                    to_node.send_blocking(Message::File(FileParts { parts: std::mem::take(&mut parts) }))?;
                }
            }
        }
        if !parts.is_empty() {
            to_node.send_blocking(Message::File(FileParts { parts }))?;
        }
    }
    Ok(())
}

/// Opens a regular file and returns it with its size. Fails if a symlink has replaced a part of its path since it was
/// listed.
fn open(folder: &OwnedFd, path: &Path) -> io::Result<(File, usize)> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    // `NOFOLLOW` only covers the last name, so each name is opened by itself. Listed paths are relative and have no `..`.
    let mut parent = None;
    for name in path.parent().into_iter().flatten() {
        parent = Some(openat(parent.as_ref().unwrap_or(folder), name, flags | OFlags::DIRECTORY, Mode::empty())?);
    }
    let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let file = File::from(openat(parent.as_ref().unwrap_or(folder), name, flags, Mode::empty())?);
    let found = file.metadata()?;
    if !found.is_file() {
        return Err(io::Error::other("it is no longer a regular file"));
    }
    Ok((file, usize::try_from(found.len()).map_err(io::Error::other)?))
}

#[cfg(test)]
mod tests {
    use rswarm_api::pb::build_input::Input;
    use rswarm_api::pb::channel_message::Wanted;
    use tokio::sync::mpsc;

    use super::*;

    #[test]
    fn files_arrive_in_batches_and_a_replaced_folder_leads_nowhere() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("context");
        for folder in ["context/d", "outside"] {
            std::fs::create_dir_all(dir.path().join(folder)).unwrap();
            std::fs::write(dir.path().join(folder).join("f"), folder).unwrap();
        }
        std::fs::write(root.join("empty"), "").unwrap();
        std::fs::write(root.join("large"), vec![7; CHUNK_BYTES + 1]).unwrap();
        let (call, mut sent) = mpsc::channel(8);
        let (channel, to_client) = Channel::new(1, None, call);
        let mut next = || match sent.blocking_recv().unwrap().input {
            Some(Input::Channel(message)) => message.message.unwrap(),
            other => panic!("{other:?}"),
        };
        let want =
            |entries: &[u32]| to_client.blocking_send(Message::Wanted(Wanted { entries: entries.into() })).unwrap();
        std::thread::scope(|scope| {
            let served = scope.spawn(|| serve(&root, &ReadFolder::default(), false, channel));
            assert!(matches!(next(), Message::Entries(list) if list.entries.len() == 4 && list.is_last));
            want(&[1, 2, 3]);
            for expected in [&[(1, 9, true), (2, 0, true), (3, CHUNK_BYTES, false)][..], &[(3, 1, true)]] {
                let Message::File(FileParts { parts }) = next() else { panic!() };
                assert_eq!(parts.iter().map(|it| (it.entry, it.data.len(), it.is_last)).collect::<Vec<_>>(), expected);
            }
            std::fs::remove_dir_all(root.join("d")).unwrap();
            std::os::unix::fs::symlink("../outside", root.join("d")).unwrap();
            want(&[1]);
            assert!(served.join().unwrap().unwrap_err().to_string().contains("context/d/f"));
        });
    }
}
