//! Chromium, for the tests of the dashboard.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use crate::{Result, host, install, sh, unpacked};

const NAME: &str = "chromium";

/// Installs Chromium on Debian, and unpacks Debian's elsewhere. Ubuntu has only a snap, which needs snapd and has a
/// `/tmp` of its own.
pub fn prepare() -> Result<()> {
    install::ensure(&[install::FONTS])?;
    let Some(folder) = programs() else { return install::ensure(&[install::BROWSER]) };
    let root = unpacked::with_libraries(NAME, &[NAME])?;
    let libraries = unpacked::library_path(&root, &["pulseaudio"]);
    let line = format!("LD_LIBRARY_PATH='{libraries}' exec '{}/usr/lib/chromium/chromium'", root.display());
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join(NAME), format!("#!/bin/sh\n{line} \"$@\"\n"))?;
    Ok(std::fs::set_permissions(folder.join(NAME), std::fs::Permissions::from_mode(0o755))?)
}

/// Returns the folder with `chromium`, unless the tests use the machine's own.
pub fn programs() -> Option<PathBuf> {
    host::debian_release().is_none().then(|| sh::target_dir().join("unpacked/browser"))
}
