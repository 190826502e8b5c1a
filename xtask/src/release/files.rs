//! The folder with the files of a release.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use super::Release;
use crate::arch::Arch;
use crate::{Result, sh};

const CHECKSUMS: &str = "SHA256SUMS";
/// Names the commit that the folder was assembled for. It is written last, so an incomplete folder lacks it.
const COMMIT: &str = "COMMIT";

/// Files by their names.
pub type Files = BTreeMap<String, File>;

pub struct File {
    pub path: PathBuf,
    pub sha256: String,
}

/// Fills `folder` with the packages from `sources`, an archive of the site, the notes and the checksums.
///
/// Never builds a package, so that users get the files that were tested.
pub fn assemble(release: &Release, sources: &[PathBuf], site: &Path, folder: &Path) -> Result<()> {
    if let Some(source) = sources.iter().find(|source| source.starts_with(folder)) {
        return Err(format!("the release replaces {}: keep the packages in another folder", source.display()).into());
    }
    let packages = packages(&release.version, sources)?;
    if folder.exists() {
        std::fs::remove_dir_all(folder).map_err(|e| format!("cannot remove {}: {e}", folder.display()))?;
    }
    std::fs::create_dir_all(folder).map_err(|e| format!("cannot create {}: {e}", folder.display()))?;
    for (name, file) in &packages {
        std::fs::copy(&file.path, folder.join(name)).map_err(|e| format!("cannot copy {name}: {e}"))?;
    }
    let manual = format!("rswarm-{}-manual", release.version);
    let (archive, notes) = (format!("{manual}.tar.gz"), format!("rswarm-{}-notes.md", release.version));
    let mut tar = sh::command("tar", &["--create", "--gzip", "--dereference", "--owner=root:0", "--group=root:0"]);
    tar.arg(format!("--transform=s,^[.],{manual},")).arg("--file").arg(folder.join(&archive));
    sh::output(tar.arg("--directory").arg(site).arg("."))?;
    std::fs::write(folder.join(&notes), &release.notes)?;
    let mut checksums = String::new();
    for name in packages.keys().chain([&archive, &notes]) {
        writeln!(checksums, "{}  {name}", File::at(folder.join(name))?.sha256)?;
    }
    std::fs::write(folder.join(CHECKSUMS), checksums)?;
    Ok(std::fs::write(folder.join(COMMIT), &release.commit)?)
}

/// Returns the files to publish, if [`assemble`] has finished for this release and nothing has changed since.
pub fn assembled(release: &Release, folder: &Path) -> Result<Files> {
    if !read(&folder.join(COMMIT)).is_ok_and(|commit| commit == release.commit) {
        let (folder, tag) = (folder.display(), &release.tag);
        return Err(format!("{folder} was not assembled for this commit: cargo xtask release assemble {tag}").into());
    }
    let mut files = listed(folder)?;
    files.insert(CHECKSUMS.to_owned(), File::at(folder.join(CHECKSUMS))?);
    Ok(files)
}

pub fn read(path: &Path) -> Result<String> {
    Ok(std::fs::read_to_string(path).map_err(|e| format!("cannot read {}: {e}", path.display()))?)
}

/// Returns the names of the files that `cargo xtask package` writes.
pub fn package_names(version: &str, arch: Arch) -> [String; 4] {
    let (name, machine) = (arch.name(), arch.machine());
    [
        format!("rswarm-{version}-linux-{name}"),
        format!("rswarm-{version}-linux-{name}.tar.gz"),
        format!("rswarm_{version}_{name}.deb"),
        format!("rswarm-{version}-1.{machine}.rpm"),
    ]
}

/// Finds each package for both processors in exactly one of the folders.
fn packages(version: &str, sources: &[PathBuf]) -> Result<Files> {
    let mut sources = sources.iter().map(|source| listed(source)).collect::<Result<Vec<_>>>()?;
    let mut packages = Files::new();
    for arch in Arch::ALL {
        for name in package_names(version, arch) {
            let mut found = sources.iter_mut().filter_map(|files| files.remove(&name));
            let file =
                found.next().ok_or_else(|| format!("{name} is missing: cargo xtask package --arch {}", arch.name()))?;
            if found.next().is_some() {
                return Err(format!("{name} is in several folders: name only the one that was tested").into());
            }
            packages.insert(name, file);
        }
    }
    Ok(packages)
}

/// Returns the files that a folder's checksums name, after checking them.
fn listed(folder: &Path) -> Result<Files> {
    let (list, mut files) = (folder.join(CHECKSUMS), Files::new());
    for line in read(&list)?.lines() {
        let (sha256, name) =
            line.split_once("  ").ok_or_else(|| format!("invalid line {line:?} in {}", list.display()))?;
        let file = File::at(folder.join(name))?;
        if file.sha256 != sha256 {
            return Err(format!("{} does not match its checksum: build it again", file.path.display()).into());
        }
        files.insert(name.to_owned(), file);
    }
    Ok(files)
}

impl File {
    pub fn at(path: PathBuf) -> Result<File> {
        let line = sh::output(sh::command("sha256sum", &["--zero"]).arg(&path))?;
        Ok(File { path, sha256: line.split(' ').next().unwrap_or_default().to_owned() })
    }
}
