//! Reads and writes files for commands. A device such as `/dev/zero` has no end, so each file has a maximum size.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a text file, in bytes. The kernel accepts at most 6 MiB of environment variables for a program.
const TEXT_BYTES_MAX: u64 = 8 << 20;

/// Reads a file of up to `max` bytes.
///
/// # Errors
/// Returns an error if the file cannot be read or is larger.
pub fn read(path: &Path, max: u64) -> io::Result<Vec<u8>> {
    read_all(File::open(path)?, max)
}

/// Reads up to `max` bytes, until the end.
///
/// # Errors
/// Returns an error if there is more to read.
pub fn read_all(from: impl Read, max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(max + 1).read_to_end(&mut bytes)?;
    match bytes.len() as u64 > max {
        true => Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it has more than {max} bytes"))),
        false => Ok(bytes),
    }
}

/// Reads a text file in UTF-8 or UTF-16, because some editors and shells write UTF-16.
///
/// # Errors
/// Returns an error if the file cannot be read, is too large, or is not text.
pub fn read_text(path: &Path) -> io::Result<String> {
    rswarm_stack::decode(&read(path, TEXT_BYTES_MAX)?).map_err(io::Error::other)
}

/// Reads UTF-8 until the end, and changes nothing in it, because it may be a password.
///
/// # Errors
/// Returns an error if there is too much to read, or if it is not text.
pub fn read_password(from: impl Read) -> io::Result<String> {
    let bytes = read_all(from, TEXT_BYTES_MAX)?;
    String::from_utf8(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.utf8_error()))
}

/// Creates or replaces a file, completely or not at all. The new file has the permissions `mode`.
///
/// # Errors
/// Returns an error if the file or its folder cannot be written.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let temporary = path.with_file_name(format!(".{}.{}.tmp", name.to_string_lossy(), std::process::id()));
    rswarm_files::replace_exclusive(path, &temporary, bytes, mode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_an_error() {
        let error = read_text(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.to_string(), "it has more than 8388608 bytes");
        assert_eq!(read_all(&b"abc"[..], 3).unwrap(), b"abc");
        assert!(read_all(&b"abcd"[..], 3).is_err());
    }
}
