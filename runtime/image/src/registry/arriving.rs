//! A blob that is being downloaded. Another attempt continues where the previous one stopped.

use std::path::{Path, PathBuf};

use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};

use crate::digest::{Digest, Hasher};
use crate::error::ImageError;

const BUFFER: usize = 1 << 20;

/// A partly downloaded blob: the unfinished file, and the digest of its content so far.
pub(crate) struct Arriving {
    path: PathBuf,
    file: tokio::io::BufWriter<tokio::fs::File>,
    hasher: Hasher,
    /// Number of bytes that have been downloaded.
    pub done: u64,
}

impl Arriving {
    /// Continues the download of a blob of `size` bytes, or starts it.
    pub async fn open(path: &Path, size: u64) -> Result<Self, ImageError> {
        let (hasher, done) = hash_existing(path, size).await?;
        let file = tokio::fs::OpenOptions::new().create(true).truncate(false).write(true).open(path).await;
        let file = tokio::io::BufWriter::with_capacity(BUFFER, file.map_err(ImageError::io("open", path))?);
        Ok(Self { path: path.to_owned(), file, hasher, done })
    }

    /// Discards everything that was downloaded.
    pub fn begin_again(&mut self) {
        (self.hasher, self.done) = (Hasher::default(), 0);
    }

    /// Prepares the file for writing. Call this before the first [`Arriving::write`].
    pub async fn prepare(&mut self) -> Result<(), ImageError> {
        self.file.get_mut().set_len(self.done).await.map_err(ImageError::io("write", &self.path))?;
        self.file.seek(std::io::SeekFrom::Start(self.done)).await.map_err(ImageError::io("write", &self.path))?;
        Ok(())
    }

    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.hasher.update(bytes);
        self.file.write_all(bytes).await.map_err(ImageError::io("write", &self.path))?;
        self.done += bytes.len() as u64;
        Ok(())
    }

    /// Writes buffered data to the file, so that another attempt can continue from there even after an error.
    pub async fn flush(&mut self) -> Result<(), ImageError> {
        self.file.flush().await.map_err(ImageError::io("write", &self.path))
    }

    pub fn digest(self) -> Digest {
        self.hasher.finish()
    }
}

/// Returns the digest and the length of an unfinished download. If there is no such file, or if it is longer than the
/// blob, the download starts from the beginning.
async fn hash_existing(partial: &Path, size: u64) -> Result<(Hasher, u64), ImageError> {
    use tokio::io::AsyncReadExt as _;
    let mut file = match tokio::fs::File::open(partial).await {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok((Hasher::default(), 0)),
        Err(error) => return Err(ImageError::io("open", partial)(error)),
    };
    let (mut hasher, mut done) = (Hasher::default(), 0);
    let mut buffer = vec![0; BUFFER];
    loop {
        let read = file.read(&mut buffer).await.map_err(ImageError::io("read", partial))?;
        if read == 0 {
            return Ok(if done > size { (Hasher::default(), 0) } else { (hasher, done) });
        }
        hasher.update(&buffer[..read]);
        done += read as u64;
    }
}
