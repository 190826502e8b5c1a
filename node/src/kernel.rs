//! Checks the kernel version.

use rswarm_types::machine::kernel_problem;

use crate::membership::MembershipError;

/// Returns an error if the kernel is too old. An unknown version is accepted.
pub fn ensure() -> Result<(), MembershipError> {
    let names = rustix::system::uname();
    match kernel_problem(&names.release().to_string_lossy()) {
        Some(problem) => Err(MembershipError::Refused(problem)),
        None => Ok(()),
    }
}
