//! Decompresses layers and archives in all formats that Docker supports, up to a maximum size.

use std::io::{self, BufReader, Read};

use rswarm_types::units::Bytes;

use crate::tarball::frame::fill;

/// Compression format of a blob. It is detected from the first bytes, because media types are sometimes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Gzip,
    Zstd,
    Xz,
    Bzip2,
}

/// Maximum window size of a zstd stream, as a power of two: 128 MiB, which is also the default limit of zstd.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
/// Maximum memory for an xz stream, in KiB: twice the amount that `xz -9` needs.
const XZ_MEMORY_MAX_KIB: u32 = 128 << 10;
const BUFFER: usize = 128 << 10;

impl Compression {
    pub(crate) fn of(first_bytes: &[u8]) -> Self {
        match first_bytes {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // The second pattern is a skippable frame, which pzstd and other tools write first.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [0xfd, b'7', b'z', b'X', ..] => Self::Xz,
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Self::Bzip2,
            _ => Self::None,
        }
    }

    /// Returns the suffix after `.tar` in the media type of a layer. No suffix exists for xz and bzip2, so readers
    /// detect them from the content.
    pub(crate) fn media_suffix(self) -> &'static str {
        match self {
            Self::None | Self::Xz | Self::Bzip2 => "",
            Self::Gzip => "+gzip",
            Self::Zstd => "+zstd",
        }
    }
}

/// Detects the compression format of a stream and decompresses it.
pub(crate) fn decoder<'a, R: Read + 'a>(mut source: R) -> io::Result<Box<dyn Read + 'a>> {
    // A pipe may return the bytes one at a time, so read until all four are there.
    let mut first = [0; 4];
    let known = fill(&mut source, &mut first)?;
    let packed = Compression::of(&first[..known]);
    let source = BufReader::with_capacity(BUFFER, io::Cursor::new(first).take(known as u64).chain(source));
    Ok(match packed {
        Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(source)),
        Compression::Zstd => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(source)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
            Box::new(decoder)
        }
        Compression::Xz => Box::new(lzma_rust2::XzReader::new_mem_limit(source, true, XZ_MEMORY_MAX_KIB)),
        Compression::Bzip2 => Box::new(bzip2::bufread::MultiBzDecoder::new(source)),
        Compression::None => Box::new(source),
    })
}

/// The decompressed stream exceeds its maximum size.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("it unpacks to more than {}: the daemon's --max-layer-size sets the limit", Bytes(*max))]
pub struct TooLong {
    /// Maximum size in bytes.
    pub max: u64,
}

/// A reader that returns an error when the stream exceeds its maximum size.
pub(crate) struct Bounded<R> {
    inner: R,
    left: u64,
    refusal: TooLong,
}

impl<R: Read> Bounded<R> {
    pub(crate) fn new(inner: R, refusal: TooLong) -> Self {
        Self { inner, left: refusal.max, refusal }
    }
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        match self.left.checked_sub(read as u64) {
            Some(left) => self.left = left,
            None => return Err(io::Error::other(self.refusal)),
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn read(packed: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        decoder(packed).expect("a decoder").read_to_end(&mut out).expect("read");
        out
    }

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).expect("written");
        encoder.finish().expect("finished")
    }

    fn zstd(text: &[u8]) -> Vec<u8> {
        zstd::encode_all(text, 1).expect("packed")
    }

    fn bzip2(text: &[u8]) -> Vec<u8> {
        let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        encoder.write_all(text).expect("written");
        encoder.finish().expect("finished")
    }

    fn xz(text: &[u8]) -> Vec<u8> {
        use std::process::{Command, Stdio};
        let mut child = Command::new("xz").arg("-c").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("xz");
        child.stdin.take().expect("a pipe").write_all(text).expect("written");
        child.wait_with_output().expect("ended").stdout
    }

    #[test]
    fn streams_of_several_parts_are_read_whole() {
        for pack in [gzip, zstd, xz, bzip2] {
            assert_eq!(read(&[pack(b"one "), pack(b"two")].concat()), b"one two");
        }
        assert_eq!(read(b"plain"), b"plain");
        assert_eq!(read(b""), b"");
    }

    #[test]
    fn skippable_zstd_frames_are_skipped() {
        let skipped = |kind: u8| [&[kind, 0x2a, 0x4d, 0x18, 4, 0, 0, 0][..], b"abcd"].concat();
        for parts in [
            [skipped(0x50), zstd(b"one "), zstd(b"two")],
            [zstd(b"one "), skipped(0x5f), zstd(b"two")],
            [zstd(b"one "), zstd(b"two"), skipped(0x5e)],
        ] {
            assert_eq!(read(&parts.concat()), b"one two");
        }
    }

    #[test]
    fn a_stream_longer_than_allowed_fails() {
        let refusal = TooLong { max: 10 };
        let mut out = Vec::new();
        Bounded::new(&[0_u8; 10][..], refusal).read_to_end(&mut out).expect("ten bytes are allowed");
        let error = Bounded::new(&[0_u8; 11][..], refusal).read_to_end(&mut out).expect_err("eleven are not");
        assert!(error.to_string().contains("more than 10B"), "{error}");
    }
}
