//! The checksums by which clients and nodes compare the tracked files of a project.

use std::io::{self, Read};

use ring::digest::{Context, SHA256};

/// The kinds of files that Git tracks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Plain,
    Executable,
    /// The content is the link's target.
    Link,
}

impl Kind {
    /// Returns the kind of the file with this checksum.
    #[must_use]
    pub fn of(checksum: &str) -> Self {
        match checksum.chars().last() {
            Some('x') => Self::Executable,
            Some('@') => Self::Link,
            _ => Self::Plain,
        }
    }
}

/// Returns the first 64 bits of a content's SHA-256, followed by a sign for its kind.
///
/// # Errors
/// If the content is unreadable.
pub fn checksum(kind: Kind, mut content: impl Read) -> io::Result<String> {
    let (mut context, mut buffer) = (Context::new(&SHA256), vec![0; 64 << 10]);
    while let length @ 1.. = content.read(&mut buffer)? {
        context.update(&buffer[..length]);
    }
    let start = context.finish().as_ref().first_chunk().copied().map(u64::from_be_bytes).unwrap_or_default();
    let sign = match kind {
        Kind::Plain => "",
        Kind::Executable => "x",
        Kind::Link => "@",
    };
    Ok(format!("{start:016x}{sign}"))
}

/// Returns whether two checksums differ at most in the file's mode, which many programs set at each start.
#[must_use]
pub fn is_same_content(one: &str, other: &str) -> bool {
    one.trim_end_matches('x') == other.trim_end_matches('x')
}
