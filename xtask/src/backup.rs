//! restic and an S3 server for the tests of backups. Both are only unpacked, so that the lab's hosts can be without them.

use crate::{Result, unpacked};

/// Debian 12's restic is too old.
const RELEASE: &str = "trixie";
/// Path of restic below the folder of unpacked packages.
pub const RESTIC: &str = "restic/usr/bin/restic";
/// Debian 12 has no small S3 server, so the tests use the one from this Python package.
const S3_PACKAGES: [&str; 3] = ["moto[s3]==5.2.5", "flask>=3,<4", "flask-cors"];

/// Unpacks restic where the lab and the recipe of its image look for it.
pub fn unpack_restic() -> Result<()> {
    unpacked::folder_of(RELEASE, "restic", &["restic"]).map(drop)
}

/// Installs the S3 server where the lab looks for it.
pub fn unpack_s3() -> Result<()> {
    unpacked::python_folder("s3", &S3_PACKAGES).map(drop)
}
