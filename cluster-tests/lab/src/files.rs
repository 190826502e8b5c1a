//! Locations of a lab's files, and of the programs and images under test.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};

use super::command::tool;
use super::{process, shown};

/// Folder with the namespaces, pids and owner of each lab.
pub const STATES: &str = "/run/rswarm-lab";
/// Folder with the disks of all hosts. It is not below /run or /tmp, which may be in memory.
pub const DISKS: &str = "/var/lib/rswarm-lab";
/// Path of a host's disk on the host itself, as on a real machine.
pub const DATA_DIR: &str = "/var/lib/rswarm";
/// Folder in which the daemon looks for its configuration. Each host has its own.
pub const CONFIG_DIR: &str = "/etc/rswarm";

/// Returns the folder with a lab's namespaces and pids.
pub fn state(lab: &str) -> PathBuf {
    Path::new(STATES).join(lab)
}

/// Returns the folder with a lab's disks.
pub fn disk(lab: &str) -> PathBuf {
    Path::new(DISKS).join(lab)
}

/// Returns the names of a lab's hosts.
pub fn hosts(lab: &str) -> Result<Vec<String>> {
    let folder = state(lab);
    let entries = std::fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let folders = entries.flatten().filter(|entry| entry.path().is_dir());
    Ok(folders.filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// Takes the lock for creating and removing labs. These operations look at the state of all labs.
pub fn lock() -> Result<File> {
    let file = File::open("/run").context("cannot open /run")?;
    file.lock().context("cannot lock /run")?;
    Ok(file)
}

/// Creates the folders of a lab and records its owner.
pub fn begin(lab: &str, is_kept: bool) -> Result<()> {
    let _lock = lock()?;
    let (state, disk) = (state(lab), disk(lab));
    for folder in [&state, &disk] {
        ensure!(!folder.exists(), "a lab called {lab} exists ({}): remove it first", folder.display());
    }
    std::fs::create_dir_all(&state).with_context(|| format!("cannot make {}", state.display()))?;
    // The kernel can keep a mount namespace alive only with a file in a mount that is not shared.
    tool(&["mount", "--bind", &shown(&state), &shown(&state)])?;
    tool(&["mount", "--make-private", &shown(&state)])?;
    let owner = state.join("owner");
    if is_kept {
        std::fs::write(&owner, "kept\n")?;
    } else {
        process::Identity::of(std::process::id()).context("cannot read our own start time")?.write(&owner)?;
    }
    std::fs::create_dir_all(&disk).with_context(|| format!("cannot make {}", disk.display()))?;
    if tool(&["stat", "--file-system", "--format=%T", &shown(&disk)])?.trim() == "overlayfs" {
        // An overlay file system cannot be writable on top of another one.
        tool(&["mount", "-t", "tmpfs", "-o", "mode=755", "rswarm-lab", &shown(&disk)])?;
    }
    for folder in [DATA_DIR, CONFIG_DIR] {
        std::fs::create_dir_all(folder).with_context(|| format!("cannot make {folder}"))?;
    }
    Ok(())
}

/// Returns whether the owner of a lab has ended without removing it. Labs that are kept on purpose never count as such.
pub fn is_stale(lab: &str) -> bool {
    let owner = state(lab).join("owner");
    let is_kept = std::fs::read_to_string(&owner).is_ok_and(|text| text.trim() == "kept");
    !is_kept && process::Identity::read(&owner).is_none_or(|process| !process.is_alive())
}

/// Returns the binary under test: `RSWARM_BIN`, or `rswarm` in the same target folder as the running program.
///
/// # Errors
/// Returns an error if it has not been built.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("RSWARM_BIN") {
        return std::fs::canonicalize(&path).with_context(|| format!("RSWARM_BIN={}", path.display()));
    }
    match built("rswarm")? {
        Some(path) => Ok(path),
        None => bail!("rswarm has not been built: cargo build --package rswarm, or set RSWARM_BIN"),
    }
}

/// Returns the folder with the `rswarm` that is only a client, as on macOS.
///
/// # Errors
/// Returns an error if it has not been built.
pub fn client_folder() -> Result<PathBuf> {
    let folder = built("client/debug")?.filter(|folder| folder.join("rswarm").is_file());
    folder.context("the client has not been built: cargo xtask client")
}

/// Returns the archive of an image from `cargo xtask images`, in `RSWARM_IMAGES` or cargo's target folder.
///
/// # Errors
/// Returns an error if it has not been built.
pub fn image(name: &str) -> Result<PathBuf> {
    let file = format!("{name}.tar");
    let found = match std::env::var_os("RSWARM_IMAGES") {
        Some(folder) => Some(PathBuf::from(folder).join(&file)).filter(|path| path.exists()),
        None => built(&format!("images/{file}"))?,
    };
    found.with_context(|| format!("there is no image archive {file}: cargo xtask images"))
}

/// Looks for a file in the folders above the running program: target/debug/deps, target/debug and target.
pub fn built(name: &str) -> Result<Option<PathBuf>> {
    let program = std::env::current_exe().context("cannot tell which program is running")?;
    Ok(program.ancestors().skip(1).take(3).map(|folder| folder.join(name)).find(|path| path.exists()))
}

/// Returns the folder for the logs of a failed lab: `RSWARM_LAB_LOGS`, or a temporary folder.
pub fn bundle(lab: &str) -> PathBuf {
    let base = std::env::var_os("RSWARM_LAB_LOGS").map(PathBuf::from);
    base.unwrap_or_else(|| std::env::temp_dir().join("rswarm-lab-logs")).join(lab)
}

/// Returns the path of a file from the packages that `cargo xtask tools` unpacks.
pub fn unpacked(file: &str) -> Result<String> {
    let path = built(&format!("unpacked/{file}"))?;
    Ok(shown(&path.with_context(|| format!("{file} is not unpacked: cargo xtask tools"))?))
}
