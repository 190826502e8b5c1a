//! The parts of POSIX that rustix lacks on macOS.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, Result};

/// Opens a folder without the right to list it.
#[cfg(target_os = "linux")]
pub const SEARCH: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
pub const SEARCH: OFlags = OFlags::from_bits_retain(libc::O_SEARCH.cast_unsigned());

/// Creates a named pipe. macOS has this call since version 13.
pub fn make_pipe(parent: &OwnedFd, name: &[u8], mode: Mode) -> Result<()> {
    let name = CString::new(name).map_err(|_| Errno::INVAL)?;
    // SAFETY: the descriptor is open, and the name ends with a zero byte and outlives the call.
    match unsafe { libc::mkfifoat(parent.as_raw_fd(), name.as_ptr(), mode.as_raw_mode()) } {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}
