//! Selects a Debian kernel, whatever system this machine runs.

use std::path::PathBuf;

use crate::arch::Arch;
use crate::unpacked::Lists;
use crate::{Result, sh, unpacked};

/// Kernel versions with their Debian releases.
const RELEASES: &[(&str, &str)] = &[("5.10", "bullseye"), ("6.1", "bookworm"), ("6.12", "trixie")];

/// Returns the folder with a kernel. Without a version, uses the kernel of [`unpacked::RELEASE`].
///
/// The folder for another processor also contains busybox, because such a machine cannot run the host's programs.
pub fn folder(arch: Arch, version: Option<&str>) -> Result<PathBuf> {
    let release = version.map_or(Ok(unpacked::RELEASE), release_of)?;
    let name = format!("linux-{release}");
    if arch.is_own() {
        let lists = Lists::of(release)?;
        return unpacked::folder_by(&name, &[&package(arch, &lists)?], &lists);
    }
    let lists = Lists::with(arch, Some(release))?;
    let busybox = format!("busybox-static:{}", arch.name());
    unpacked::folder_by(&format!("{name}-{}", arch.name()), &[&package(arch, &lists)?, &busybox], &lists)
}

fn release_of(version: &str) -> Result<&'static str> {
    let known = || RELEASES.iter().map(|(version, _)| *version).collect::<Vec<_>>().join(", ");
    let release = RELEASES.iter().find(|(of, _)| *of == version).map(|(_, release)| *release);
    Ok(release.ok_or_else(|| format!("unknown kernel {version}: must be one of {}", known()))?)
}

fn package(arch: Arch, lists: &Lists) -> Result<String> {
    // This package depends on the current kernel.
    let newest = format!("linux-image-{0}:{0}", arch.name());
    let depends = sh::output(lists.add_to(&mut sh::command("apt-cache", &["depends", &newest])))?;
    let mut packages = depends.lines().filter_map(|line| line.trim().strip_prefix("Depends: "));
    let found = packages.find(|name| name.starts_with("linux-image-"));
    Ok(found.ok_or_else(|| format!("apt does not know {newest}"))?.to_owned())
}
