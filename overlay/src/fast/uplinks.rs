//! Attaches the program `arrive` to the host's own interfaces, which other programs configure too.
//!
//! A filter needs the interface's only queueing discipline for incoming frames, and a traffic shaper could then not add
//! its own. tcx needs none, but runs before all filters. The program therefore uses tcx as long as no other program has
//! filters there, and otherwise becomes the last filter.

use std::io;

use super::filters::{self, Side};
use crate::net::kernel::KernelError;
use crate::netlink::Socket;
use crate::sys::bpf::{Program, Tcx};

/// Errors if the kernel has no tcx or no eBPF, if the daemon may not use eBPF, or if the interface is gone.
const NO_TCX: [i32; 5] = [libc::EINVAL, libc::ENOSYS, libc::EPERM, libc::EACCES, libc::ENODEV];

/// Returns our programs in tcx, or `None` if the interface cannot have any.
fn in_tcx(index: u32) -> Result<Option<Vec<Program>>, KernelError> {
    match Tcx(index).ours() {
        Err(error) if error.raw_os_error().is_some_and(|code| NO_TCX.contains(&code)) => Ok(None),
        ours => ours.map(Some).map_err(of_tcx),
    }
}

fn of_tcx(error: io::Error) -> KernelError {
    KernelError::Io("cannot change the programs of an uplink".into(), error)
}

/// Ignores the error about an interface that was just deleted. The next repair notices it.
fn unless_gone(result: io::Result<()>) -> Result<(), KernelError> {
    result.or_else(|error| if error.raw_os_error() == Some(libc::ENODEV) { Ok(()) } else { Err(of_tcx(error)) })
}

/// Attaches the program, and then detaches our earlier ones.
pub fn attach(socket: &mut Socket, index: u32, program: &Program) -> Result<(), KernelError> {
    let earlier = in_tcx(index)?;
    if earlier.is_some() && !filters::has_others(socket, index)? {
        match Tcx(index).attach(program) {
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {
                return Ok(filters::detach(socket, index, Side::IngressV4)?);
            }
            attached => unless_gone(attached)?,
        }
        filters::detach(socket, index, Side::IngressV4)?;
    } else if let Err(error) = filters::attach(socket, index, Side::IngressV4, program)
        && error.errno() != Some(libc::ENODEV)
    {
        return Err(error.into());
    }
    earlier.iter().flatten().try_for_each(|earlier| unless_gone(Tcx(index).detach(earlier)))
}

/// Returns whether our program is where [`attach`] would put it.
pub fn is_attached(socket: &mut Socket, index: u32) -> Result<bool, KernelError> {
    match in_tcx(index)? {
        Some(ours) if !filters::has_others(socket, index)? => Ok(!ours.is_empty()),
        _ => Ok(filters::is_attached(socket, index, Side::IngressV4)?),
    }
}

/// Removes our program from an interface, if it has one.
pub fn detach(socket: &mut Socket, index: u32) -> Result<(), KernelError> {
    in_tcx(index)?.iter().flatten().try_for_each(|ours| unless_gone(Tcx(index).detach(ours)))?;
    Ok(filters::detach(socket, index, Side::IngressV4)?)
}
