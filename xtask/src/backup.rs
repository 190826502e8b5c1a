//! restic and an S3 server for the tests of backups. Both are only unpacked, so that the lab's hosts can be without them.

use crate::{Result, sh, unpacked};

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
    let root = sh::target_dir().join("unpacked/s3");
    // The list is written last. Without it, the folder is incomplete.
    let (list, wanted) = (root.join("packages.list"), S3_PACKAGES.join("\n"));
    if std::fs::read_to_string(&list).is_ok_and(|found| found == wanted) {
        return Ok(());
    }
    if root.exists() {
        std::fs::remove_dir_all(&root)?;
    }
    let mut pip = sh::command("python3", &["-m", "pip", "install", "--quiet", "--no-compile", "--target"]);
    sh::run(pip.arg(&root).args(S3_PACKAGES))?;
    Ok(std::fs::write(list, wanted)?)
}
