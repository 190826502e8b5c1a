//! Reads the blocks of a tar archive: headers, and the content between them.
//!
//! Links, folders and devices never have content, whatever size their header states. If a size does not fit into the
//! header, it is in an extension header. The readers of Go and GNU tar follow the same rules.

use std::io::{self, Read};

use tar::{EntryType, Header};

use crate::tarball::TarError;

const BLOCK: usize = 512;

/// Reads the next header. Returns `None` at the end marker, or if the archive ends without one.
pub(crate) fn next_header(reader: &mut impl Read) -> Result<Option<Header>, TarError> {
    let mut block = [0; BLOCK];
    match fill(reader, &mut block)? {
        0 => return Ok(None),
        BLOCK => {}
        _ => return Err(TarError::Header("the archive ends in the middle of it")),
    }
    if block.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let mut header = Header::new_old();
    *header.as_mut_bytes() = block;
    let sums = checksums(&block);
    match header.cksum() {
        Ok(sum) if i64::from(sum) == sums.0 || i64::from(sum) == sums.1 => Ok(Some(header)),
        _ => Err(TarError::Header("its checksum is wrong")),
    }
}

/// Computes the checksum of a header from unsigned bytes, as in POSIX, and from signed bytes, as some old programs did.
fn checksums(block: &[u8; BLOCK]) -> (i64, i64) {
    let mut sums = (0, 0);
    for (place, byte) in block.iter().enumerate() {
        // The checksum field itself counts as spaces.
        let byte = if (148..156).contains(&place) { b' ' } else { *byte };
        sums = (sums.0 + i64::from(byte), sums.1 + i64::from(byte.cast_signed()));
    }
    sums
}

fn cut_off() -> TarError {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the archive ends in the middle of an entry").into()
}

/// Reads until the buffer is full or the source ends, and returns the number of bytes.
pub(crate) fn fill(reader: &mut (impl Read + ?Sized), buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match reader.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Reads one complete block.
pub(crate) fn block(reader: &mut (impl Read + ?Sized)) -> Result<[u8; BLOCK], TarError> {
    let mut block = [0; BLOCK];
    if fill(reader, &mut block)? == BLOCK { Ok(block) } else { Err(cut_off()) }
}

/// Returns the number of content bytes after a header. `extended` is the size in the extension header.
pub(crate) fn content_size(header: &Header, extended: Option<u64>) -> Result<u64, &'static str> {
    if matches!(
        header.entry_type(),
        EntryType::Link
            | EntryType::Symlink
            | EntryType::Char
            | EntryType::Block
            | EntryType::Directory
            | EntryType::Fifo
    ) {
        return Ok(0);
    }
    let field = &header.as_old().size;
    let own = if is_blank(field) { 0 } else { header.entry_size().map_err(|_| "its size is not a number")? };
    match extended {
        // Eleven octal digits can express at most 8 GiB. For larger files, programs write 0 into the header.
        Some(extended) if own != extended && own != 0 => Err("its header and its PAX record name different sizes"),
        Some(extended) => Ok(extended),
        None => Ok(own),
    }
}

/// Returns whether a numeric field of the header is empty. Other tar programs treat an empty field as 0 too.
pub(crate) fn is_blank(field: &[u8]) -> bool {
    field.iter().all(|byte| matches!(byte, 0 | b' '))
}

/// The content of one entry.
pub(crate) struct Content<'a, R> {
    reader: &'a mut R,
    left: u64,
    padding: u64,
}

impl<'a, R: Read> Content<'a, R> {
    pub(crate) fn new(reader: &'a mut R, size: u64) -> Self {
        Self { reader, left: size, padding: size.wrapping_neg() % BLOCK as u64 }
    }

    /// Returns the number of bytes that were not read yet.
    pub(crate) fn left(&self) -> u64 {
        self.left
    }

    /// Skips the rest of the content and the padding, up to the next header.
    pub(crate) fn finish(self) -> Result<(), TarError> {
        let skipped = io::copy(&mut (&mut *self.reader).take(self.left), &mut io::sink())?;
        if skipped < self.left {
            return Err(cut_off());
        }
        // The padding of the last entry may be missing.
        io::copy(&mut self.reader.take(self.padding), &mut io::sink())?;
        Ok(())
    }
}

impl<R: Read> Read for Content<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = buffer.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        if wanted == 0 {
            // Some decoders treat a read with an empty buffer as the end of their input.
            return Ok(0);
        }
        let read = self.reader.read(&mut buffer[..wanted])?;
        self.left -= read as u64;
        Ok(read)
    }
}
