//! Reads and writes files of containers as tar archives, for `docker cp`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt as _;
use rswarm_api::pb;
use rswarm_api::pb::enter_message::{End, Message, Nothing};
use rswarm_api::pb::enter_order::What;
use rswarm_client::message;
use rswarm_types::TimestampMs;

use super::containers::{details, facts};
use crate::answer::{ApiError, BoxError, Response, empty, stream as streamed};
use crate::container_call::{ContainerCall, refusal};
use crate::json::{Json, Object};
use crate::request::Request;
use crate::server::Engine;
use crate::time::rfc3339;

/// Response header that describes the requested path.
const STAT_HEADER: &str = "x-docker-container-path-stat";
/// Size of a block in a tar archive, in bytes.
const BLOCK: usize = 512;
/// Maximum size of the records before the first file, such as its long name, in bytes.
const BEFORE_MAX: usize = 64 * 1_024;
/// Bits in Go's file modes for directories and symbolic links.
const GO_DIR: u64 = 1 << 31;
const GO_SYMLINK: u64 = 1 << 27;

/// Metadata of the first file in an archive.
#[derive(Debug, Default, PartialEq, Eq)]
struct Stat {
    name: String,
    size: u64,
    mode: u64,
    mtime: u64,
    link: String,
}

impl Stat {
    /// Reads the beginning of an archive. Returns `None` if more data is needed.
    fn read(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        loop {
            let block = rest.get(..BLOCK)?;
            let text = |from: usize, length: usize| {
                let field = &block[from..from + length];
                String::from_utf8_lossy(field.split(|b| *b == 0).next().unwrap_or_default()).into_owned()
            };
            let number = |from, length| u64::from_str_radix(text(from, length).trim(), 8).unwrap_or_default();
            let (size, kind) = (number(124, 12), block[156]);
            // A name that is too long for its field is stored in a separate record before the file.
            if matches!(kind, b'x' | b'g' | b'L' | b'K') {
                let length = usize::try_from(size).ok()?.div_ceil(BLOCK) * BLOCK;
                rest = rest.get(BLOCK + length..)?;
                continue;
            }
            let what = match kind {
                b'5' => GO_DIR,
                b'2' => GO_SYMLINK,
                _ => 0,
            };
            return Some(Self {
                name: text(0, 100),
                size,
                mode: (number(100, 8) & 0o777) | what,
                mtime: number(136, 12),
                link: text(157, 100),
            });
        }
    }

    /// Returns the header's value. The name comes from the requested path, because the archive may contain another one.
    fn header(&self, path: &str) -> HeaderValue {
        let last = path.trim_end_matches(['/', '.']).rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or("/");
        let shown = Object::new()
            .with("name", last)
            .with("size", self.size)
            .with("mode", self.mode)
            .with("mtime", rfc3339(TimestampMs(self.mtime.max(1) * 1_000)))
            .with("linkTarget", &self.link);
        // Base64 is ASCII.
        HeaderValue::from_str(&STANDARD.encode(Json::from(shown).compact())).unwrap_or(HeaderValue::from_static(""))
    }
}

/// Converts an error from reading or writing files.
fn refused(end: &End, container: &str, path: &str) -> ApiError {
    let refused = refusal(end, container);
    let text = refused.text.to_ascii_lowercase();
    let is_missing =
        ["no such file", "not found", "does not exist", "there is no"].iter().any(|word| text.contains(word));
    match refused.code {
        StatusCode::INTERNAL_SERVER_ERROR if is_missing => {
            ApiError::not_found(format!("Could not find the file {path} in container {container}"))
        }
        StatusCode::INTERNAL_SERVER_ERROR => ApiError::invalid(refused.text),
        _ => refused,
    }
}

/// Returns an archive of a path or, for `HEAD`, only the header that describes the path.
pub async fn read(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let path = asked.option("path").to_owned();
    let (id, _) = facts(&details(engine, name).await?);
    let what = What::ReadFiles(pb::ReadFilesOrder { path: path.clone(), follows: false });
    let mut call = ContainerCall::open(&engine.daemon, &id, what).await?;
    let (mut begin, mut is_over) = (BytesMut::new(), false);
    let stat = loop {
        match call.next().await {
            Message::Output(bytes) => begin.extend_from_slice(&bytes),
            Message::End(end) if end.failure != 0 || !end.error.is_empty() => return Err(refused(&end, name, &path)),
            Message::End(_) => is_over = true,
            _ => continue,
        }
        match Stat::read(&begin) {
            Some(stat) => break stat,
            None if is_over || begin.len() > BEFORE_MAX => {
                return Err(ApiError::internal(format!("cannot read the first file in the archive of {path}")));
            }
            None => {}
        }
    };
    let mut answer = match asked.method == http::Method::HEAD {
        true => empty(StatusCode::OK),
        false => {
            let rest = stream::unfold((call, is_over), |(mut call, is_over)| async move {
                if is_over {
                    return None;
                }
                loop {
                    match call.next().await {
                        Message::Output(bytes) => return Some((Ok(bytes), (call, false))),
                        Message::End(end) if !end.error.is_empty() => {
                            return Some((Err(BoxError::from(end.error)), (call, true)));
                        }
                        Message::End(_) => return None,
                        _ => {}
                    }
                }
            });
            streamed("application/x-tar", stream::iter([Ok(begin.freeze())]).chain(rest))
        }
    };
    answer.headers_mut().insert(STAT_HEADER, stat.header(&path));
    Ok(answer)
}

/// Extracts an archive into a directory of the container.
pub async fn write(engine: &Engine, asked: Request, name: &str) -> Result<Response, ApiError> {
    let path = asked.option("path").to_owned();
    let (id, _) = facts(&details(engine, name).await?);
    let order = pb::WriteFilesOrder {
        path: path.clone(),
        keeps_owner: true,
        is_for_user: asked.is("copyUIDGID"),
        is_whole: true,
        replaces_folders: !asked.is("noOverwriteDirNonDir"),
    };
    let mut call = ContainerCall::open(&engine.daemon, &id, What::WriteFiles(order)).await?;
    let sender = call.sender();
    let feed = async {
        let mut chunks = asked.into_body().into_data_stream();
        while let Some(chunk) = chunks.next().await {
            let chunk: Bytes =
                chunk.map_err(|error| ApiError::invalid(format!("the archive is incomplete: {error}")))?;
            if sender.send(message(Message::Input(chunk))).await.is_err() {
                // The `End` message contains the reason.
                return Ok(());
            }
        }
        let _ = sender.send(message(Message::InputEnd(Nothing {}))).await;
        Ok::<_, ApiError>(())
    };
    let hear = async {
        loop {
            if let Message::End(end) = call.next().await {
                return end;
            }
        }
    };
    tokio::pin!(hear);
    let end = tokio::select! {
        end = &mut hear => end,
        fed = feed => {
            fed?;
            hear.await
        }
    };
    if end.failure != 0 || !end.error.is_empty() {
        return Err(refused(&end, name, &path));
    }
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(name: &str, size: usize, kind: u8) -> Vec<u8> {
        let mut block = vec![0; BLOCK];
        block[..name.len()].copy_from_slice(name.as_bytes());
        block[100..107].copy_from_slice(b"0000755");
        block[124..135].copy_from_slice(format!("{size:011o}").as_bytes());
        block[136..147].copy_from_slice(b"00000000012");
        block[156] = kind;
        block
    }

    #[test]
    fn the_first_entry_of_an_archive_describes_the_path() {
        let folder = Stat::read(&block("etc/", 0, b'5')).unwrap();
        assert_eq!((folder.name.as_str(), folder.mode, folder.mtime), ("etc/", GO_DIR | 0o755, 10));
        let long = [block("PaxHeaders/x", 20, b'x'), vec![b'.'; BLOCK], block("f", 5, b'0')].concat();
        assert_eq!(Stat::read(&long[..BLOCK * 2]), None, "the file is yet to come");
        assert_eq!(Stat::read(&long).unwrap().size, 5);
        let header = folder.header("/etc/");
        let text = String::from_utf8(STANDARD.decode(header.as_bytes()).unwrap()).unwrap();
        assert!(text.contains(r#""name":"etc","size":0,"mode":2147484141,"mtime":"1970-01-01T00:00:10Z""#), "{text}");
    }
}
