//! Reads tar files, for layers and archives.
//!
//! The rules are those of Go's `archive/tar`, which wrote most of these files. Entries that other programs could read
//! differently are rejected.

pub(crate) mod compression;
pub(crate) mod frame;
pub(crate) mod pack;
pub(crate) mod pax;
pub(crate) mod sparse;
pub(crate) mod tree;

use std::io::{self, Read};

use tar::{EntryType, Header};

use crate::limits::PATH_MAX;
use crate::tarball::frame::{Content, content_size, is_blank, next_header};
use crate::tarball::pax::Extension;
use crate::tarball::sparse::Map;

/// Kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    File,
    HardLink,
    Symlink,
    Directory,
    CharDevice,
    BlockDevice,
    Fifo,
}

/// An entry of an archive, including its long names and extended attributes.
#[derive(Clone, Debug)]
pub struct Member {
    pub path: Vec<u8>,
    pub link: Vec<u8>,
    pub kind: Kind,
    pub size: u64,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds and nanoseconds since 1970.
    pub modified: (i64, i64),
    pub device: (u32, u32),
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Reasons to reject an archive.
#[derive(Debug, thiserror::Error)]
pub enum TarError {
    /// The data cannot be read, or is not a tar file.
    #[error("cannot read the archive")]
    Read(#[from] io::Error),
    /// The header of an entry is not valid.
    #[error("cannot read an entry's header: {0}")]
    Header(&'static str),
    /// An entry is ambiguous or cannot be created.
    #[error("entry \"{path}\" is refused: {reason}")]
    Refused {
        /// Printable form of the entry's name.
        path: String,
        reason: &'static str,
    },
}

impl TarError {
    pub(crate) fn refused(path: &[u8], reason: &'static str) -> Self {
        Self::Refused { path: printable(path), reason }
    }
}

/// Returns a printable form of a name, with control characters escaped and at most 200 characters.
pub(crate) fn printable(name: &[u8]) -> String {
    String::from_utf8_lossy(name).chars().take(200).flat_map(char::escape_debug).collect()
}

/// Calls `visit` for each entry of a tar stream and its content. Unread content is skipped.
pub(crate) fn each_member<E: From<TarError>>(
    mut reader: impl Read,
    mut visit: impl FnMut(&Member, &mut dyn Read) -> Result<(), E>,
) -> Result<(), E> {
    let mut extension = Extension::default();
    while let Some(header) = next_header(&mut reader)? {
        if is_extension(header.entry_type()) {
            let size = header.entry_size().map_err(TarError::Read)?;
            let mut content = Content::new(&mut reader, size);
            extension.read(&header, size, &mut content)?;
            content.finish()?;
            continue;
        }
        let mut extension = std::mem::take(&mut extension);
        let path = extension.path.take().unwrap_or_else(|| header.path_bytes().into_owned());
        let refused = |reason| TarError::refused(&path, reason);
        let stored = content_size(&header, extension.size).map_err(refused)?;
        let map = match header.entry_type() {
            EntryType::GNUSparse => Some(Map::of_header(&header, stored, &mut reader)?.map_err(refused)?),
            _ => None,
        };
        let mut content = Content::new(&mut reader, stored);
        let (path, map) = match extension.sparse.take() {
            Some(records) if map.is_none() => {
                let path = records.name.clone().unwrap_or_else(|| path.clone());
                (path, Some(Map::of_records(records, &mut content, Content::left)?.map_err(refused)?))
            }
            _ => (path.clone(), map),
        };
        let size = map.as_ref().map_or(stored, |map| map.size);
        let member = member(&header, path, size, extension)?;
        match map {
            Some(map) => visit(&member, &mut map.expand(&mut content))?,
            None => visit(&member, &mut content)?,
        }
        content.finish()?;
    }
    if !extension.is_empty() {
        return Err(TarError::refused(b"", "the archive ends after an extension header").into());
    }
    Ok(())
}

fn is_extension(kind: EntryType) -> bool {
    matches!(kind, EntryType::XHeader | EntryType::XGlobalHeader | EntryType::GNULongName | EntryType::GNULongLink)
}

fn member(header: &Header, path: Vec<u8>, size: u64, extension: Extension) -> Result<Member, TarError> {
    let refused = |reason| TarError::refused(&path, reason);
    let kind = match header.entry_type() {
        EntryType::Regular | EntryType::Continuous if path.ends_with(b"/") => Kind::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => Kind::File,
        EntryType::Link => Kind::HardLink,
        EntryType::Symlink => Kind::Symlink,
        EntryType::Directory => Kind::Directory,
        EntryType::Char => Kind::CharDevice,
        EntryType::Block => Kind::BlockDevice,
        EntryType::Fifo => Kind::Fifo,
        _ => return Err(refused("its type is unknown")),
    };
    let link = match kind {
        Kind::HardLink | Kind::Symlink => {
            let link = extension.link.or_else(|| header.link_name_bytes().map(std::borrow::Cow::into_owned));
            link.filter(|link| !link.is_empty()).ok_or_else(|| refused("its link has no target"))?
        }
        _ => Vec::new(),
    };
    for name in [&path, &link] {
        if name.len() > PATH_MAX {
            return Err(refused("its path is longer than 4096 bytes"));
        }
        if name.contains(&0) {
            return Err(refused("its path has a NUL byte"));
        }
    }
    let owner = |claimed: Option<u64>, field: &[u8], own: io::Result<u64>| -> Result<u32, TarError> {
        let id = match claimed {
            Some(id) => id,
            None if is_blank(field) => 0,
            None => own?,
        };
        // For `chown`, the highest number means "do not change".
        u32::try_from(id).ok().filter(|id| *id != u32::MAX).ok_or_else(|| refused("its owner is out of range"))
    };
    let device = match kind {
        Kind::CharDevice | Kind::BlockDevice => {
            let (major, minor) = (header.device_major()?, header.device_minor()?);
            major.zip(minor).ok_or_else(|| refused("its device number is missing"))?
        }
        _ => (0, 0),
    };
    let fields = header.as_old();
    let own_time = || header.mtime().ok().and_then(|seconds| i64::try_from(seconds).ok()).map(|seconds| (seconds, 0));
    Ok(Member {
        link,
        kind,
        size,
        mode: if is_blank(&fields.mode) { 0 } else { header.mode()? & 0o7777 },
        uid: owner(extension.uid, &fields.uid, header.uid())?,
        gid: owner(extension.gid, &fields.gid, header.gid())?,
        modified: extension.modified.or_else(own_time).unwrap_or((0, 0)),
        device,
        xattrs: extension.xattrs.into_iter().collect(),
        path,
    })
}

/// Splits the path of an entry into its components. A leading slash is ignored, as in GNU tar. `..` removes the
/// previous component, and is rejected if there is none.
pub(crate) fn parts(path: &[u8]) -> Result<Vec<&[u8]>, TarError> {
    let mut parts = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop().ok_or_else(|| TarError::refused(path, "\"..\" would leave its folder"))?),
            _ if part.len() > 255 => {
                return Err(TarError::refused(path, "a part of its path is longer than 255 bytes"));
            }
            _ => parts.push(part),
        }
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_components_never_escape_the_folder() {
        assert_eq!(parts(b"./a//b/").expect("parts"), [&b"a"[..], b"b"]);
        assert_eq!(parts(b"/etc/passwd").expect("parts"), [&b"etc"[..], b"passwd"]);
        assert!(parts(b"./").expect("parts").is_empty());
        assert_eq!(parts(b"usr/../bin/./sh").expect("parts"), [&b"bin"[..], b"sh"]);
        for path in [&b"../x"[..], b"a/../../x", b"/..", b".."] {
            assert!(parts(path).is_err());
        }
    }
}
