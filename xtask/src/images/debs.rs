//! Packages of [`RELEASE`] with all their dependencies. apt resolves and downloads them as if no package was installed.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock};

use super::recipes::Layer;
use crate::unpacked::{Lists, RELEASE};
use crate::{Result, sh};

/// Packages that are not needed in a container, or only for maintainer scripts, which xtask does not run. A layer
/// gets them only if it names them.
const UNUSED: &[&str] = &[
    "adduser",
    "cdebconf",
    "debconf",
    "debianutils",
    "dpkg",
    "init-system-helpers",
    "install-info",
    "iproute2",
    "libapt-pkg6.0",
    "libaudit-common",
    "libaudit1",
    "libc-l10n",
    "libcap-ng0",
    "libdb5.3",
    "libfile-find-rule-perl",
    "libgdbm-compat4",
    "libgdbm6",
    "libllvm14",
    "libnumber-compare-perl",
    "libpam-modules",
    "libpam-modules-bin",
    "libpam0g",
    "libperl5.36",
    "libsemanage-common",
    "libsemanage2",
    "libsepol2",
    "libtext-glob-perl",
    "libz3-4",
    "locales",
    "login",
    "lsb-base",
    "mawk",
    "mount",
    "passwd",
    "perl",
    "perl-base",
    "perl-modules-5.36",
    "sensible-utils",
    "sysvinit-utils",
    "tar",
    "usrmerge",
    "util-linux",
    "util-linux-extra",
];

/// Returns the file names (`name_version_arch.deb`) of a layer's packages and their dependencies, sorted. Leaves out
/// packages of the layer below.
pub fn closure(layer: &Layer) -> Result<Vec<String>> {
    let mut names = resolve(layer.packages)?;
    let below = resolve(layer.below)?;
    names.retain(|name| !below.contains(name));
    Ok(names)
}

/// Downloads the packages of a layer. Returns their paths, sorted by name.
pub fn fetch(work: &Path, layer: &Layer) -> Result<Vec<PathBuf>> {
    let wanted = closure(layer)?;
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let folder = work.join("debs");
    std::fs::create_dir_all(folder.join("partial"))?;
    let mut command = apt(layer.packages)?;
    command.arg("--download-only").args(["-o", &format!("Dir::Cache::archives={}", folder.display())]);
    sh::output(&mut command)?;
    let paths: Vec<PathBuf> = wanted.iter().map(|name| folder.join(name)).collect();
    match paths.iter().find(|path| !path.exists()) {
        Some(path) => Err(format!("apt did not download {}", path.display()).into()),
        None => Ok(paths),
    }
}

/// Cache of resolved packages. Each set is requested several times, and apt takes half a second.
static RESOLVED: Mutex<Vec<(Vec<&str>, Vec<String>)>> = Mutex::new(Vec::new());

fn resolve(packages: &[&'static str]) -> Result<Vec<String>> {
    if packages.is_empty() {
        return Ok(Vec::new());
    }
    let mut resolved = RESOLVED.lock().map_err(|_| "another thread panicked")?;
    if let Some((_, names)) = resolved.iter().find(|(asked, _)| asked == packages) {
        return Ok(names.clone());
    }
    let list = sh::output(apt(packages)?.args(["--print-uris", "-qq"]))?;
    let mut names: Vec<String> = list.lines().filter_map(file_name).filter(|name| is_used(name, packages)).collect();
    names.sort();
    resolved.push((packages.to_vec(), names.clone()));
    Ok(names)
}

/// Returns an `apt-get install` command. The first call updates the package lists.
fn apt(packages: &[&str]) -> Result<Command> {
    static LISTS: OnceLock<Lists> = OnceLock::new();
    let lists = match LISTS.get() {
        Some(lists) => lists,
        None => Lists::of(RELEASE).map(|lists| LISTS.get_or_init(|| lists))?,
    };
    let mut command = sh::command("apt-get", &["-y", "--no-install-recommends", "-o", "Debug::NoLocking=1"]);
    lists.add_to(&mut command).arg("install").args(packages);
    Ok(command)
}

/// Returns the second word of a line of `--print-uris`: `'http://…' name_version_arch.deb size hash`.
fn file_name(line: &str) -> Option<String> {
    let mut words = line.split_whitespace();
    let (uri, name) = (words.next()?, words.next()?);
    (uri.starts_with('\'') && name.ends_with(".deb")).then(|| name.to_owned())
}

fn is_used(file: &str, named: &[&str]) -> bool {
    let name = file.split('_').next().unwrap_or(file);
    named.contains(&name) || !UNUSED.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_are_read_from_what_apt_prints() {
        let line = "'http://deb.debian.org/debian/pool/main/g/glibc/libc6_2.36-9_amd64.deb' libc6_2.36-9_amd64.deb 2754 SHA256:ab";
        assert_eq!(file_name(line).as_deref(), Some("libc6_2.36-9_amd64.deb"));
        assert_eq!(file_name("Reading package lists..."), None);
        assert!(is_used("libc6_2.36-9_amd64.deb", &[]));
        assert!(!is_used("perl-base_5.36_amd64.deb", &[]));
        assert!(is_used("perl-base_5.36_amd64.deb", &["perl-base"]));
    }
}
