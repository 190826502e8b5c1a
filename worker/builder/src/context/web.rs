//! Downloads files for `ADD` and for contexts.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use percent_encoding::percent_decode_str;
use rswarm_image::{Digest, Hasher};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::sync::Meter;
use crate::build::Build;
use crate::failure::Result;
use crate::limits::PIECE_BYTES;
use crate::progress::StepLog;

/// Returns the name of the file that a URL refers to, as BuildKit chooses it.
pub fn file_name(url: &str) -> String {
    let address = url.split(['?', '#']).next().unwrap_or_default();
    let path = address.split_once("://").and_then(|(_, rest)| rest.split_once('/')).map_or("", |(_, path)| path);
    let path = percent_decode_str(path).decode_utf8_lossy();
    let name = path.trim_end_matches('/').rsplit('/').next().filter(|name| !matches!(*name, "" | "." | ".."));
    name.unwrap_or("__unnamed__").to_owned()
}

/// Downloads a file, and returns its digest. The file gets mode 0600 and the time that the server states.
pub async fn download(build: &Build, url: &str, path: &Path, log: &StepLog) -> Result<Digest> {
    let images = &build.shared.config.images;
    let mut download = images.download(url).await?;
    let name = format!("downloading {}", file_name(url));
    let mut meter = Meter::new(images, (log, &name), download.size.unwrap_or(0));
    let (mut file, mut hasher) = (tokio::fs::File::create(path).await?, Hasher::default());
    let mut buffer = vec![0; PIECE_BYTES];
    while let length @ 1.. = download.content.read(&mut buffer).await? {
        meter.add(length)?;
        hasher.update(&buffer[..length]);
        file.write_all(&buffer[..length]).await?;
    }
    file.flush().await?;
    let file = file.into_std().await;
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.set_modified(download.modified.unwrap_or(UNIX_EPOCH))?;
    meter.finish();
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_named_after_the_last_part_of_its_url() {
        for (url, name) in [
            ("https://example.org/a/app%201.tar?v=2/3#x", "app 1.tar"),
            ("https://example.org/folder/", "folder"),
            ("https://example.org", "__unnamed__"),
            ("https://example.org/..%2F..%2Fetc%2Fpasswd", "passwd"),
            ("https://example.org/%2E%2E", "__unnamed__"),
        ] {
            assert_eq!(file_name(url), name);
        }
    }
}
