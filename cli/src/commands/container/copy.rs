//! The command `cp`.

use std::io::{self, BufWriter, IsTerminal as _, Read, Write};
use std::path::Path;

use rswarm_api::pb::enter_message::{Message, Nothing};
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::{ReadFilesOrder, WriteFilesOrder};
use rswarm_client::message;
use rswarm_image::{CopyError, Destination, pack_files, unpack_files};
use tokio::sync::mpsc;

use crate::args::enter::Cp;
use crate::client::Client;
use crate::enter::ContainerCall;
use crate::errors::{Error, Result};
use crate::human::size;
use crate::output::{note, write};
use crate::patience::hush;

/// Size of the chunks in which an archive is sent, in bytes.
const CHUNK_BYTES: usize = 64 * 1_024;
/// Maximum number of chunks in the queue.
const QUEUE: usize = 4;

/// Source or destination of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    Container {
        name: String,
        path: String,
    },
    /// A path on this host.
    Here(String),
    /// A tar archive on standard input or output.
    Archive,
}

impl End {
    /// Parses an argument like Docker: a path that is absolute or starts with a dot is always on this host.
    fn read(text: &str) -> Self {
        match text.split_once(':') {
            _ if text == "-" => Self::Archive,
            Some((name, path)) if !name.is_empty() && !name.starts_with(['/', '.']) => {
                Self::Container { name: name.to_owned(), path: path.to_owned() }
            }
            _ => Self::Here(text.to_owned()),
        }
    }
}

pub async fn run(client: &Client, args: Cp) -> Result<()> {
    let copied = match (End::read(&args.source), End::read(&args.destination)) {
        (End::Container { .. }, End::Container { .. }) => {
            return Err(Error::Usage(
                "copying between containers is not supported: copy to this host, and from there".into(),
            ));
        }
        (End::Container { name, path }, to) => read(client, &args, &name, path, to).await?,
        (from, End::Container { name, path }) => send(client, &args, from, &name, path).await?,
        _ => {
            let text = "neither path is in a container\n       allowed: CONTAINER:PATH on one side, e.g. rswarm cp web:/etc/hosts .";
            return Err(Error::Usage(text.into()));
        }
    };
    if !args.quiet && args.destination != "-" && io::stderr().is_terminal() {
        note(&format!("Successfully copied {} to {}\n", size(copied), args.destination));
    }
    Ok(())
}

/// Makes a path on this host absolute. An ending such as `/.` stays, because it changes what is copied.
fn absolute(path: &str) -> Result<String> {
    if path.starts_with('/') {
        return Ok(path.to_owned());
    }
    let here = std::env::current_dir().map_err(|e| Error::Failed(format!("cannot find the working directory: {e}")))?;
    let here =
        here.to_str().ok_or_else(|| Error::Failed("the name of the working directory is not valid UTF-8".into()))?;
    Ok(format!("{}/{path}", here.trim_end_matches('/')))
}

/// Returns the error with all its causes.
pub fn failed(error: &CopyError) -> Error {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(below) = source {
        text = format!("{text}: {below}");
        source = below.source();
    }
    match error {
        CopyError::NotFound(_) => Error::NotFound(text),
        _ => Error::Failed(text),
    }
}

/// Copies from a container, and returns the number of bytes received.
async fn read(client: &Client, args: &Cp, name: &str, path: String, to: End) -> Result<u64> {
    let order = ReadFilesOrder { path, follows: args.follow_link };
    let mut call = ContainerCall::open(client, name, What::ReadFiles(order)).await?;
    hush();
    let mut copied = 0;
    let End::Here(path) = to else {
        while let Message::Output(bytes) = call.next().await? {
            copied += bytes.len() as u64;
            write(&bytes)?;
        }
        return Ok(copied);
    };
    let path = absolute(&path)?;
    let owner = (!args.archive).then(|| (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw()));
    let (sender, chunks) = mpsc::channel(QUEUE);
    let unpacking = tokio::task::spawn_blocking(move || {
        let to = Destination { root: Path::new("/"), path: &path, is_whole: false, owner, replaces_folders: false };
        unpack_files(to, Chunks { chunks, rest: Vec::new() })
    });
    while let Message::Output(bytes) = call.next().await? {
        copied += bytes.len() as u64;
        if sender.send(bytes.to_vec()).await.is_err() {
            // Unpacking has ended before the transfer. Its result is returned below.
            break;
        }
    }
    drop(sender);
    let unpacked = unpacking.await.map_err(|e| Error::Failed(e.to_string()))?;
    unpacked.map(|()| copied).map_err(|e| failed(&e))
}

/// Copies to a container, and returns the number of bytes sent.
async fn send(client: &Client, args: &Cp, from: End, name: &str, path: String) -> Result<u64> {
    let order =
        WriteFilesOrder { path, keeps_owner: args.archive, is_whole: from == End::Archive, ..Default::default() };
    let (sender, mut chunks) = mpsc::channel::<Result<Vec<u8>>>(QUEUE);
    let follows = args.follow_link;
    let source = match &from {
        End::Here(path) => Some(absolute(path)?),
        _ => None,
    };
    let mut call = ContainerCall::open(client, name, What::WriteFiles(order)).await?;
    hush();
    // Do not wait for this thread, because standard input may never end.
    std::thread::spawn(move || {
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, Sender(sender.clone()));
        let packed = match source {
            Some(path) => pack_files(Path::new("/"), &path, follows, &mut out).map_err(|e| failed(&e)),
            None => io::copy(&mut io::stdin().lock(), &mut out)
                .map(drop)
                .map_err(|e| Error::Failed(format!("cannot read standard input: {e}"))),
        };
        let packed = packed.and_then(|()| out.flush().map_err(|e| Error::Failed(e.to_string())));
        if let Err(error) = packed {
            // Ignore errors: the receiver is gone if the container has rejected the copy.
            let _ = sender.blocking_send(Err(error));
        }
    });
    let sender = call.sender();
    let (mut waiting, mut is_over, mut copied) = (None, false, 0);
    loop {
        // All branches are cancel-safe: the channels lose no messages, and `call` keeps each message until `next`
        // returns it.
        tokio::select! {
            heard = call.next() => if let Message::End(_) = heard? { return Ok(copied) },
            chunk = chunks.recv(), if waiting.is_none() && !is_over => match chunk.transpose()? {
                Some(bytes) => {
                    copied += bytes.len() as u64;
                    waiting = Some(Message::Input(bytes.into()));
                }
                None => (waiting, is_over) = (Some(Message::InputEnd(Nothing {})), true),
            },
            permit = sender.reserve(), if waiting.is_some() => {
                // If the channel is closed, `call.next()` will return the reason.
                if let (Ok(permit), Some(next)) = (permit, waiting.take()) {
                    permit.send(message(next));
                }
            }
        }
    }
}

/// A writer that sends an archive to a channel, piece by piece.
struct Sender(mpsc::Sender<Result<Vec<u8>>>);

impl Write for Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Ok(bytes.to_vec())).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader that receives the pieces of an archive from a channel.
struct Chunks {
    chunks: mpsc::Receiver<Vec<u8>>,
    rest: Vec<u8>,
}

impl Read for Chunks {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.rest.is_empty() {
            self.rest = self.chunks.blocking_recv().unwrap_or_default();
        }
        let count = into.len().min(self.rest.len());
        into[..count].copy_from_slice(&self.rest[..count]);
        self.rest.drain(..count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_marks_a_container_unless_the_text_is_clearly_a_path() {
        let container = |name: &str, path: &str| End::Container { name: name.into(), path: path.into() };
        for (text, expected) in [
            ("web:/etc", container("web", "/etc")),
            ("web.1:a:b", container("web.1", "a:b")),
            ("-", End::Archive),
            ("/a:b", End::Here("/a:b".into())),
            ("./a:b", End::Here("./a:b".into())),
            ("file", End::Here("file".into())),
        ] {
            assert_eq!(End::read(text), expected, "{text}");
        }
        assert!(absolute("a/.").unwrap().ends_with("/a/."));
    }
}
