//! A small file system in memory as a thread's root folder. If a bug lets an archive leave its folder, it still cannot
//! reach the files of the machine.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::Result;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// The folder of open files, which the code under test needs.
const DESCRIPTORS: &str = "/proc/self/fd";

/// Moves the calling thread into a new jail for good. The jail disappears with the thread.
pub fn enter() -> Result<()> {
    const NONE: Option<&str> = None;
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    // No other thread sees this mount, so any existing folder will do.
    let root = std::env::temp_dir();
    let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), &root, Some("tmpfs"), flags, Some("size=4m,nr_inodes=4096"))?;
    let descriptors = root.join(&DESCRIPTORS[1..]);
    fs::create_dir_all(&descriptors)?;
    mount(Some(DESCRIPTORS), &descriptors, NONE, MsFlags::MS_BIND, NONE)?;
    nix::unistd::chroot(&root)?;
    std::env::set_current_dir("/")?;

    // Files that an archive could aim at, and a lower layer whose links lead to them.
    for folder in ["/outside", "/lower"] {
        fs::create_dir_all(format!("{folder}/folder"))?;
        fs::write(format!("{folder}/file"), "content")?;
    }
    symlink("/outside", "/lower/absolute")?;
    Ok(symlink("../outside", "/lower/relative")?)
}
