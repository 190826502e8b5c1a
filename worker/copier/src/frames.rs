//! Packs records into frames: a length, a checksum, a flag for compression, and the records.

use std::io::{self, Read, Write};

use bytes::Bytes;
use prost::Message as _;

use crate::limits::{FRAME_BYTES, FRAME_MAX_BYTES};
use crate::record::{Envelope, Record, Sink, Source};
use crate::{Error, Result};

const HEADER_BYTES: usize = 9;
/// The fastest normal level of zstd, because the processor limits a copy on a fast network.
const LEVEL: i32 = 1;

/// Converts the error of a file or a link.
pub type Blame = Box<dyn Fn(io::Error) -> Error + Send>;

pub fn blame(action: String) -> Blame {
    Box::new(move |error| match error.kind() {
        io::ErrorKind::UnexpectedEof => Error::invalid(format_args!("cannot {action}: it ends too early")),
        _ => Error::Io { action: action.clone(), cause: error.to_string() },
    })
}

pub struct Writer<W> {
    out: W,
    blame: Blame,
    frame: Vec<u8>,
    compressor: Option<(zstd::bulk::Compressor<'static>, Vec<u8>)>,
}

impl<W: Write> Writer<W> {
    pub fn new(out: W, blame: Blame) -> Writer<W> {
        Writer { out, blame, frame: vec![0; HEADER_BYTES], compressor: None }
    }

    pub fn compress(&mut self) -> Result<()> {
        self.compressor = Some((zstd::bulk::Compressor::new(LEVEL).map_err(&self.blame)?, Vec::new()));
        Ok(())
    }

    /// Writes the waiting records, with a single `write_all`.
    pub fn flush(&mut self) -> Result<()> {
        if self.frame.len() == HEADER_BYTES {
            return Ok(());
        }
        self.frame[8] = 0;
        if let Some((compressor, packed)) = &mut self.compressor {
            packed.clear();
            packed.reserve(zstd::zstd_safe::compress_bound(self.frame.len()));
            compressor.compress_to_buffer(&self.frame[HEADER_BYTES..], packed).map_err(&self.blame)?;
            if HEADER_BYTES + packed.len() < self.frame.len() {
                self.frame.truncate(HEADER_BYTES);
                self.frame.extend_from_slice(packed);
                self.frame[8] = 1;
            }
        }
        let (length, checksum) = ((self.frame.len() - HEADER_BYTES) as u32, crc32c::crc32c(&self.frame[8..]));
        self.frame[..4].copy_from_slice(&length.to_le_bytes());
        self.frame[4..8].copy_from_slice(&checksum.to_le_bytes());
        let written = self.out.write_all(&self.frame);
        self.frame.truncate(HEADER_BYTES);
        written.map_err(&self.blame)
    }

    pub fn finish(mut self) -> Result<W> {
        self.flush()?;
        Ok(self.out)
    }
}

impl<W: Write> Sink for Writer<W> {
    fn put(&mut self, record: Record) -> Result<()> {
        Envelope { record: Some(record) }.encode_length_delimited(&mut self.frame).map_err(Error::invalid)?;
        if self.frame.len() >= FRAME_BYTES { self.flush() } else { Ok(()) }
    }
}

pub struct Reader<R> {
    input: R,
    blame: Blame,
    rest: Bytes,
    /// Number of bytes in the valid frames so far.
    pub valid_bytes: u64,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R, blame: Blame) -> Reader<R> {
        Reader { input, blame, rest: Bytes::new(), valid_bytes: 0 }
    }

    /// Returns the encoded records of the next frame.
    pub fn frame(&mut self) -> Result<Bytes> {
        let mut header = [0; HEADER_BYTES];
        self.input.read_exact(&mut header).map_err(&self.blame)?;
        let [a, b, c, d, e, f, g, h, flag] = header;
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if !(1..=FRAME_MAX_BYTES).contains(&length) || flag > 1 {
            return Err(Error::invalid("a frame has an invalid header"));
        }
        let mut frame = Vec::with_capacity(length);
        self.input.by_ref().take(length as u64).read_to_end(&mut frame).map_err(&self.blame)?;
        if frame.len() < length {
            return Err((self.blame)(io::ErrorKind::UnexpectedEof.into()));
        }
        if crc32c::crc32c_append(crc32c::crc32c(&[flag]), &frame) != u32::from_le_bytes([e, f, g, h]) {
            return Err(Error::invalid("a frame has a wrong checksum"));
        }
        if flag == 1 {
            let size = zstd::zstd_safe::get_frame_content_size(&frame).ok().flatten();
            let size = size.filter(|size| *size <= FRAME_MAX_BYTES as u64);
            let size = size.ok_or_else(|| Error::invalid("a compressed frame has an invalid size"))?;
            frame = zstd::bulk::decompress(&frame, size as usize).map_err(Error::invalid)?;
        }
        self.valid_bytes += (HEADER_BYTES + length) as u64;
        Ok(frame.into())
    }
}

impl<R: Read> Source for Reader<R> {
    fn next(&mut self) -> Result<Record> {
        if self.rest.is_empty() {
            self.rest = self.frame()?;
        }
        decode(&mut self.rest)
    }
}

/// Takes the first record from a frame.
pub fn decode(frame: &mut Bytes) -> Result<Record> {
    Envelope::decode_length_delimited(frame)
        .map_err(Error::invalid)?
        .record
        .ok_or_else(|| Error::invalid("unknown record"))
}
