//! restic and an S3 server, which `cargo xtask tools` unpacks. A host without restic can load the image `restic:0.18`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::{Host, files, until};

/// Content of a secret with credentials. The S3 server accepts any.
pub const CREDENTIALS: &str = "AWS_ACCESS_KEY_ID=lab-access-key\nAWS_SECRET_ACCESS_KEY=lab-secret-key\n";
/// Name of the server's process, for [`Host::kill`]. Its objects are in memory, and end with it.
pub const S3_PROCESS: &str = "s3";
const S3_PORT: &str = "9000";
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the path of Debian 13's restic.
///
/// # Errors
/// Returns an error if restic is not unpacked.
pub fn restic() -> Result<PathBuf> {
    files::built("unpacked/restic/usr/bin/restic")?.context("restic is not unpacked: cargo xtask images")
}

impl Host {
    /// Starts an S3 server with an empty bucket, and returns the bucket's address for `backup-target create`.
    ///
    /// # Errors
    /// Returns an error if the server is not unpacked or does not start.
    pub fn start_s3(&self) -> Result<String> {
        let packages = files::built("unpacked/s3")?.context("the S3 server is not unpacked: cargo xtask tools")?;
        let (path, address) = (format!("PYTHONPATH={}", packages.display()), self.address());
        self.spawn(S3_PROCESS, &["env", &path, "python3", "-m", "moto.server", "-H", &address, "-p", S3_PORT])?;
        let host = if address.contains(':') { format!("[{address}]") } else { address };
        let url = format!("http://{host}:{S3_PORT}/backups");
        let create = ["curl", "--silent", "--fail", "--noproxy", "*", "--request", "PUT", &url];
        until("the S3 server has a bucket", PATIENCE, || self.exec(&create).is_ok_and(|output| output.is_success()))?;
        Ok(format!("s3:{url}"))
    }
}
