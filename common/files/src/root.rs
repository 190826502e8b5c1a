//! Changes the root folder of a process that goes on running rswarm's code.

use std::io;
use std::path::Path;

/// Makes `root` the whole file system of this process, and its working folder.
///
/// # Errors
/// If the process lacks the right, or the system gives no random numbers.
#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
pub fn change_root(root: &Path) -> io::Result<()> {
    // In a static program, getrandom reads /dev/urandom. It opens that file at its first call, and keeps it open.
    getrandom::u32().map_err(|error| io::Error::other(format!("no random bits: {error}")))?;
    std::os::unix::fs::chroot(root)?;
    std::env::set_current_dir("/")
}
