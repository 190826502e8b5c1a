//! Reads sparse files in archives of `tar --sparse`, which contain only the data between the holes and a map of its
//! positions.
//!
//! GNU tar has stored the map in different places: in the header, in PAX records (0.0 and 0.1), and before the content
//! (1.0).

use std::io::{self, Read};

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use crate::limits::SPARSE_SEGMENTS_MAX;
use crate::tarball::TarError;
use crate::tarball::frame::block;

/// PAX records of a sparse file.
#[derive(Default)]
pub(crate) struct Records {
    /// Major version of the format. In version 1, the map comes before the content.
    pub major: u64,
    /// Real name of the file. The name in the entry is artificial.
    pub name: Option<Vec<u8>>,
    pub size: Option<u64>,
    segments: Vec<(u64, u64)>,
    offset: Option<u64>,
}

impl Records {
    /// Reads a record `GNU.sparse.KEY=value`. Returns `None` if it is malformed.
    pub(crate) fn read(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let whole = |digits: &[u8]| std::str::from_utf8(digits).ok()?.parse::<u64>().ok();
        match key {
            b"major" => self.major = whole(value)?,
            b"name" => self.name = Some(value.to_vec()),
            b"size" | b"realsize" => self.size = Some(whole(value)?),
            b"offset" => self.offset = Some(whole(value)?),
            b"numbytes" => self.segments.push((self.offset.take()?, whole(value)?)),
            b"map" => {
                let numbers = value.split(|byte| *byte == b',').filter(|number| !number.is_empty());
                self.segments = pairs(&numbers.map(whole).collect::<Option<Vec<_>>>()?)?;
            }
            _ => {}
        }
        Some(())
    }
}

fn pairs(numbers: &[u64]) -> Option<Vec<(u64, u64)>> {
    let (pairs, rest) = numbers.as_chunks::<2>();
    rest.is_empty().then(|| pairs.iter().map(|pair| (pair[0], pair[1])).collect())
}

/// Positions of the data in a file, as sorted pairs of offset and length.
#[derive(Debug)]
pub(crate) struct Map {
    /// Size of the file in bytes, including holes.
    pub size: u64,
    segments: Vec<(u64, u64)>,
}

const MALFORMED: &str = "its sparse file map is malformed";

impl Map {
    /// `stored` is the number of bytes in the archive.
    fn new(size: u64, segments: Vec<(u64, u64)>, stored: u64) -> Result<Self, &'static str> {
        let (mut end, mut sum) = (0, 0_u64);
        for (offset, length) in &segments {
            let next = offset.checked_add(*length).filter(|next| *next <= size && *offset >= end);
            end = next.ok_or(MALFORMED)?;
            sum += length;
        }
        if sum == stored { Ok(Self { size, segments }) } else { Err(MALFORMED) }
    }

    /// Reads the map from an old GNU header and the blocks after it.
    pub(crate) fn of_header(
        header: &Header,
        stored: u64,
        reader: &mut impl Read,
    ) -> Result<Result<Self, &'static str>, TarError> {
        let Some(gnu) = header.as_gnu() else { return Ok(Err(MALFORMED)) };
        let mut segments = Vec::new();
        let mut goes_on = gnu.is_extended();
        read_segments(&gnu.sparse, &mut segments)?;
        while goes_on && segments.len() < SPARSE_SEGMENTS_MAX {
            let mut more = GnuExtSparseHeader::new();
            more.as_mut_bytes().copy_from_slice(&block(reader)?);
            read_segments(more.sparse(), &mut segments)?;
            goes_on = more.is_extended();
        }
        let size = gnu.real_size()?;
        Ok(if goes_on { Err(MALFORMED) } else { Self::new(size, segments, stored) })
    }

    /// Reads the map from PAX records or the beginning of the content. `left` returns the number of remaining bytes.
    pub(crate) fn of_records<R: Read>(
        records: Records,
        content: &mut R,
        left: impl Fn(&R) -> u64,
    ) -> Result<Result<Self, &'static str>, TarError> {
        let segments = if records.major == 1 {
            match read_text(content)? {
                Some(segments) => segments,
                None => return Ok(Err(MALFORMED)),
            }
        } else {
            records.segments
        };
        Ok(records.size.ok_or(MALFORMED).and_then(|size| Self::new(size, segments, left(content))))
    }

    /// Returns a reader for the complete file, including holes.
    pub(crate) fn expand<R: Read>(self, content: R) -> Expanded<R> {
        Expanded { content, size: self.size, at: 0, segments: self.segments.into_iter().peekable() }
    }
}

fn read_segments(headers: &[GnuSparseHeader], segments: &mut Vec<(u64, u64)>) -> io::Result<()> {
    for header in headers.iter().take_while(|header| !header.is_empty()) {
        segments.push((header.offset()?, header.length()?));
    }
    Ok(())
}

/// Reads a map of version 1.0: the number of segments, then the offset and length of each, one number per line, padded
/// to whole blocks.
fn read_text(content: &mut impl Read) -> Result<Option<Vec<(u64, u64)>>, TarError> {
    let (mut numbers, mut digits) = (Vec::new(), None);
    loop {
        for byte in block(content)? {
            match byte {
                b'0'..=b'9' => {
                    let next =
                        digits.unwrap_or(0_u64).checked_mul(10).and_then(|n| n.checked_add(u64::from(byte - b'0')));
                    digits = match next {
                        Some(next) => Some(next),
                        None => return Ok(None),
                    };
                }
                b'\n' => match digits.take() {
                    Some(number) => numbers.push(number),
                    None => return Ok(None),
                },
                _ => return Ok(None),
            }
            let Some(count) = numbers.first() else { continue };
            match usize::try_from(*count) {
                Ok(count) if count <= SPARSE_SEGMENTS_MAX => {
                    if numbers.len() == 1 + 2 * count {
                        return Ok(pairs(&numbers[1..]));
                    }
                }
                _ => return Ok(None),
            }
        }
    }
}

/// A reader that returns zeros for the holes of a file.
pub(crate) struct Expanded<R> {
    content: R,
    size: u64,
    at: u64,
    segments: std::iter::Peekable<std::vec::IntoIter<(u64, u64)>>,
}

impl<R: Read> Read for Expanded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.segments.next_if(|(offset, length)| offset + length <= self.at).is_some() {}
        let (offset, length) = self.segments.peek().copied().unwrap_or((self.size, 0));
        let is_hole = self.at < offset;
        let left = if is_hole { offset - self.at } else { offset + length - self.at };
        let wanted = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        let read = if is_hole {
            buffer[..wanted].fill(0);
            wanted
        } else {
            self.content.read(&mut buffer[..wanted])?
        };
        self.at += read as u64;
        Ok(read)
    }
}
