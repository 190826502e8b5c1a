//! Operations on files below a root folder, which neither `..` nor a symbolic link can leave.
//!
//! A node lets Linux resolve the paths, because a container may rename folders meanwhile. A client resolves them itself,
//! also on Linux, so that the tests run the code for macOS.

#[cfg(feature = "store")]
mod linux;
#[cfg(any(test, not(feature = "store")))]
mod portable;
#[cfg(any(test, not(feature = "store")))]
mod sys;
#[cfg(all(test, feature = "store"))]
mod tests;

#[cfg(feature = "store")]
pub(crate) use linux::*;
#[cfg(not(feature = "store"))]
pub(crate) use portable::*;
