//! Unsafe code of the tunnels: TAP devices, and socket options that no library supports.

use std::ffi::c_int;
use std::fs::{File, OpenOptions};
use std::io;
use std::mem::size_of_val;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;

const CLONE_DEVICE: &str = "/dev/net/tun";
/// `ioctl` numbers from `linux/if_tun.h`.
const TUNSETIFF: libc::c_ulong = 0x4004_54ca;
const TUNSETPERSIST: libc::c_ulong = 0x4004_54cb;
const TUNSETOFFLOAD: libc::c_ulong = 0x4004_54d0;
const TUN_F_CSUM: libc::c_ulong = 0x01;
const TUN_F_TSO4: libc::c_ulong = 0x02;
const TUN_F_TSO6: libc::c_ulong = 0x04;
const TUN_F_TSO_ECN: libc::c_ulong = 0x08;
/// Available since Linux 6.2.
const TUN_F_USO4: libc::c_ulong = 0x20;
const TUN_F_USO6: libc::c_ulong = 0x40;

/// Attaches to a TAP device in the calling thread's namespace, and creates it if it does not exist. The device remains
/// after all processes have detached.
///
/// Also returns whether the kernel supports segmentation offload for UDP.
///
/// # Errors
/// Returns an error if the TUN driver is missing, if the name belongs to another type of device, or if another process
/// is attached.
pub fn open_tap(name: &str) -> io::Result<(File, bool)> {
    let tap = OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(CLONE_DEVICE);
    let tap = tap.map_err(|e| io::Error::new(e.kind(), format!("no TUN driver at {CLONE_DEVICE}: {e}")))?;
    // SAFETY: `ifreq` consists of plain bytes, for which zero is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    if name.len() >= request.ifr_name.len() {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    let flags = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
    request.ifr_ifru.ifru_flags = flags as libc::c_short;
    // SAFETY: the descriptor is open, and the argument is an `ifreq` that outlives the call.
    check(unsafe { libc::ioctl(tap.as_raw_fd(), TUNSETIFF, &raw mut request) })?;
    // SAFETY: the descriptor is open, and the argument is a number.
    check(unsafe { libc::ioctl(tap.as_raw_fd(), TUNSETPERSIST, 1 as libc::c_ulong) })?;
    let tcp = TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6 | TUN_F_TSO_ECN;
    // SAFETY: the descriptor is open, and the argument is a number.
    let offload = |flags: libc::c_ulong| check(unsafe { libc::ioctl(tap.as_raw_fd(), TUNSETOFFLOAD, flags) });
    let has_udp = offload(tcp | TUN_F_USO4 | TUN_F_USO6).is_ok();
    if !has_udp {
        offload(tcp)?;
    }
    Ok((tap, has_udp))
}

/// Allows routers to fragment datagrams that are too long for them, as the kernel's WireGuard does.
///
/// # Errors
/// Returns an error if the socket uses neither IPv4 nor IPv6.
pub fn allow_fragments(socket: impl AsFd, is_v6: bool) -> io::Result<()> {
    if is_v6 {
        set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_DONT)?;
    }
    // An IPv6 socket may send IPv4 packets too.
    set_option(socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DONT)
}

fn set_option(socket: impl AsFd, level: c_int, name: c_int, value: c_int) -> io::Result<()> {
    let length = size_of_val(&value) as libc::socklen_t;
    let value = (&raw const value).cast();
    // SAFETY: the descriptor is open. `value` and `length` describe an integer that outlives the call.
    check(unsafe { libc::setsockopt(socket.as_fd().as_raw_fd(), level, name, value, length) })
}

fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
