//! A file that is written through memory.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;

const BYTES: usize = 4096;

/// The first page of a file.
pub struct Page(usize);

impl Page {
    pub fn create(path: &Path) -> Page {
        std::fs::write(path, [0; BYTES]).unwrap();
        let file = File::options().read(true).write(true).open(path).unwrap();
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses a free address, and the descriptor is open.
        let address = unsafe { libc::mmap(std::ptr::null_mut(), BYTES, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        assert_ne!(address, libc::MAP_FAILED);
        Page(address as usize)
    }

    pub fn store(&self, byte: u8) {
        // SAFETY: the page stays mapped and writable until this value is dropped, and no test shortens its file.
        unsafe { (self.0 as *mut u8).write_volatile(byte) };
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // SAFETY: `create` mapped this range, and nothing refers to it any more.
        unsafe { libc::munmap(self.0 as *mut libc::c_void, BYTES) };
    }
}
