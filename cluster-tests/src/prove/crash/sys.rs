//! The kernel's interface for supervising system calls, see `seccomp_unotify(2)`.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use libc::{c_long, seccomp_notif, sock_filter};

/// Makes these system calls wait for an answer, in the calling thread and in all processes that it starts. Returns the
/// descriptor on which the calls arrive. Other threads are not affected.
///
/// The filter ignores the architecture of a call, because the lab runs only native programs.
pub fn supervise_this_thread(numbers: &[c_long]) -> io::Result<OwnedFd> {
    let instruction = |code: u32, k: u32, jf: u8| sock_filter { code: code as u16, jt: 0, jf, k };
    let mut filter = vec![instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
    for number in numbers {
        filter.push(instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, *number as u32, 1));
        filter.push(instruction(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_USER_NOTIF, 0));
    }
    filter.push(instruction(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0));
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // Without the second flag, a signal would restart a call that was already counted.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: `program` points to `len` instructions, which the kernel copies during the call.
    let fd = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: The kernel has just opened this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// Takes the next call. Fails with `ENOENT` if its thread was killed or interrupted in the meantime.
pub fn receive(listener: &OwnedFd) -> io::Result<seccomp_notif> {
    let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
    let mut call = seccomp_notif { id: 0, pid: 0, flags: 0, data };
    // SAFETY: The request writes one `seccomp_notif`, and `call` is one.
    let result = unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(call) }
}

/// Lets a call run, or makes it return this error without running. Does nothing if its thread was killed.
pub fn answer(listener: &OwnedFd, id: u64, errno: Option<i32>) {
    let flags = if errno.is_some() { 0 } else { libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32 };
    let mut answer = libc::seccomp_notif_resp { id, val: 0, error: -errno.unwrap_or(0), flags };
    // SAFETY: The request reads one `seccomp_notif_resp`, and `answer` is one.
    while unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut answer) } < 0
        && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
    {}
}
