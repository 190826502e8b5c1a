//! Unpacks Debian and Python packages into a separate folder. Installing these packages would change how the machine starts.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::arch::Arch;
use crate::{Result, sh};

const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Package lists for apt: those of this machine, or other ones in a separate folder.
#[derive(Default)]
pub struct Lists(Vec<String>);

impl Lists {
    /// Downloads the package lists of another Debian release. The machine's own apt configuration stays unchanged.
    ///
    /// # Errors
    /// Returns an error if the lists cannot be downloaded.
    pub fn of(release: &str) -> Result<Lists> {
        Lists::download(&format!("apt-{release}"), release, &[])
    }

    /// Like [`Lists::of`], and also for another processor, whose packages have names such as `busybox:arm64`. The default
    /// release is the one of this machine.
    ///
    /// # Errors
    /// Returns an error if the lists cannot be downloaded.
    pub fn with(arch: Arch, release: Option<&str>) -> Result<Lists> {
        let release = release.map_or_else(own_release, |release| Ok(release.to_owned()))?;
        let both = format!("APT::Architectures={},{}", Arch::own()?.name(), arch.name());
        Lists::download(&format!("apt-{release}-{}", arch.name()), &release, &[both])
    }

    fn download(name: &str, release: &str, more_options: &[String]) -> Result<Lists> {
        let root = sh::target_dir().join("unpacked").join(name);
        for folder in ["lists/partial", "cache/archives/partial"] {
            std::fs::create_dir_all(root.join(folder)).map_err(|e| format!("cannot create {}: {e}", root.display()))?;
        }
        let list = root.join("sources.list");
        std::fs::write(&list, sources(release)?)?;
        let option = |name: &str, path: &Path| format!("{name}={}", path.display());
        let options = [
            option("Dir::Etc::SourceList", &list),
            "Dir::Etc::SourceParts=/dev/null".to_owned(),
            option("Dir::State::Lists", &root.join("lists")),
            option("Dir::Cache", &root.join("cache")),
            AS_ROOT.to_owned(),
        ];
        let lists =
            Lists(options.iter().chain(more_options).flat_map(|option| ["-o".to_owned(), option.clone()]).collect());
        sh::run(lists.add_to(&mut sh::command("apt-get", &["update", "-qq"])))?;
        Ok(lists)
    }

    /// Makes an apt command use these lists.
    pub fn add_to<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.args(&self.0)
    }
}

fn own_release() -> Result<String> {
    let text = std::fs::read_to_string("/etc/os-release").map_err(|e| format!("cannot read /etc/os-release: {e}"))?;
    let name = text.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    Ok(name.ok_or("/etc/os-release names no Debian release")?.to_owned())
}

/// Returns the package sources of a release, on the mirrors that this machine uses.
pub fn sources(release: &str) -> Result<String> {
    let format = "$(ORIGIN) $(CODENAME) $(REPO_URI) $(COMPONENT)";
    let list =
        || sh::output(&mut sh::command("apt-get", &["indextargets", "--format", format, "Created-By: Packages"]));
    let mut targets = list()?;
    if targets.is_empty() && sh::is_root() {
        // The images of containers often have no package lists.
        sh::run(&mut sh::command("apt-get", &["update", "-qq"]))?;
        targets = list()?;
    }
    let sources: String = targets.lines().filter_map(|target| source(target, release)).collect();
    if sources.is_empty() {
        return Err("apt knows no Debian mirror; update its lists: apt-get update".into());
    }
    Ok(sources)
}

/// Returns the source for another release, from a line such as `Debian bookworm-security http://… main`. Leaves out
/// packages that are not part of a release yet.
fn source(target: &str, release: &str) -> Option<String> {
    let [origin, codename, mirror, component] = target.split(' ').collect::<Vec<_>>().try_into().ok()?;
    let part = codename.split_once('-').map_or("", |(_, part)| part);
    let suite = match part {
        "" => release.to_owned(),
        "security" => format!("{release}-security"),
        _ => return None,
    };
    let is_it = origin == "Debian" && component == "main";
    is_it.then(|| format!("deb [signed-by={KEYS}] {mirror} {suite} main\n"))
}

/// Returns the folder `name` with the files of exactly these packages. The caller must also list their dependencies.
///
/// Downloads the packages only if the folder does not exist or the list has changed.
///
/// # Errors
/// Returns an error if apt does not know a package, or if a package cannot be downloaded or unpacked.
pub fn folder(name: &str, packages: &[&str]) -> Result<PathBuf> {
    folder_by(name, packages, &Lists::default())
}

/// Like [`folder`], with packages from `lists`.
///
/// # Errors
/// Returns the same errors as [`folder`].
pub fn folder_by(name: &str, packages: &[&str], lists: &Lists) -> Result<PathBuf> {
    fill(name, packages, |debs| download(debs, packages, lists))
}

/// Like [`folder`], with packages of another Debian release.
///
/// # Errors
/// Returns the same errors as [`folder`].
pub fn folder_of(release: &str, name: &str, packages: &[&str]) -> Result<PathBuf> {
    fill(name, packages, |debs| download(debs, packages, &Lists::of(release)?))
}

/// Like [`folder_of`], with all dependencies of the packages, so that their programs run under `chroot`.
///
/// # Errors
/// Returns the same errors as [`folder`].
pub fn system_of(release: &str, name: &str, packages: &[&str]) -> Result<PathBuf> {
    fill(name, packages, |debs| {
        let mut apt = sh::command("apt-get", &["install", "--download-only", "-qq", "--no-install-recommends"]);
        apt.args(["-o", "Dir::State::status=/dev/null", "-o", "Debug::NoLocking=1", "-o"]);
        apt.arg(format!("Dir::Cache::archives={}", debs.display()));
        sh::run(Lists::of(release)?.add_to(&mut apt).args(packages))
    })
}

fn fill(name: &str, packages: &[&str], download: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let root = sh::target_dir().join("unpacked").join(name);
    let list = root.with_extension("list");
    let wanted = packages.join("\n");
    if root.is_dir() && std::fs::read_to_string(&list).is_ok_and(|found| found == wanted) {
        return Ok(root);
    }
    // The file `list` is written last. If it is missing, the folder is incomplete and must be rebuilt.
    remove(std::fs::remove_file(&list))?;
    remove(std::fs::remove_dir_all(&root))?;
    let debs = root.with_extension("debs");
    remove(std::fs::remove_dir_all(&debs))?;
    std::fs::create_dir_all(&debs).map_err(|e| format!("cannot create {}: {e}", debs.display()))?;
    download(&debs)?;
    for deb in sh::files(&debs, &[".deb"])? {
        sh::output(sh::command("dpkg-deb", &["--extract"]).arg(&deb).arg(&root))?;
    }
    std::fs::remove_dir_all(&debs)?;
    std::fs::write(&list, wanted)?;
    Ok(root)
}

/// Returns the folder `name` with Python packages and their dependencies. Each package is a line of a requirements file.
///
/// # Errors
/// Returns an error if pip fails.
pub fn python_folder(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let root = sh::target_dir().join("unpacked").join(name);
    // The list gets its name last. Without it, the folder is incomplete.
    let (list, wanted) = (root.join("packages.list"), packages.join("\n"));
    if std::fs::read_to_string(&list).is_ok_and(|found| found == wanted) {
        return Ok(root);
    }
    remove(std::fs::remove_dir_all(&root))?;
    std::fs::create_dir_all(&root).map_err(|e| format!("cannot create {}: {e}", root.display()))?;
    let requirements = list.with_extension("new");
    std::fs::write(&requirements, wanted)?;
    let mut pip = sh::command("python3", &["-m", "pip", "install", "--quiet", "--no-compile", "--target"]);
    sh::run(pip.arg(&root).arg("--requirement").arg(&requirements))?;
    std::fs::rename(requirements, list)?;
    Ok(root)
}

/// Returns `package` and its dependencies that are not installed on this machine, as names for [`folder`]. Empty if the
/// package is installed.
///
/// `rival` is excluded, because apt refuses to install both. For a separate folder, this conflict does not matter.
///
/// # Errors
/// Returns an error if apt does not know the package.
pub fn with_dependencies(package: &str, rival: &str) -> Result<Vec<String>> {
    with_dependencies_by(package, rival, &Lists::default())
}

/// Like [`with_dependencies`], with packages from `lists`.
///
/// # Errors
/// Returns an error if apt does not know the package.
pub fn with_dependencies_by(package: &str, rival: &str, lists: &Lists) -> Result<Vec<String>> {
    let install = ["install", "--print-uris", "-qq", "--no-install-recommends", "-o", "Debug::NoLocking=1", package];
    let print = || sh::output(lists.add_to(&mut sh::command("apt-get", &install)).arg(format!("{rival}-")));
    let printed = match print() {
        Err(_) if sh::is_root() => {
            // The images of containers often have no package lists.
            sh::run(&mut sh::command("apt-get", &["update", "-qq"]))?;
            print()?
        }
        result => result.map_err(|error| format!("{error}\n       as root: apt-get update"))?,
    };
    Ok(printed.lines().filter_map(package_name).map(str::to_owned).collect())
}

/// Returns the name from a line of `--print-uris`: `'http://…' name_version_arch.deb size hash`.
fn package_name(line: &str) -> Option<&str> {
    Some(line.split_whitespace().nth(1)?.split_once('_')?.0)
}

/// Makes apt download as root, because its own user cannot write to root's folders.
const AS_ROOT: &str = "APT::Sandbox::User=root";

fn download(debs: &Path, packages: &[&str], lists: &Lists) -> Result<()> {
    let mut command = sh::command("apt-get", &["-qq", "-o", AS_ROOT, "download"]);
    lists.add_to(&mut command).args(packages).current_dir(debs);
    match sh::run(&mut command) {
        Err(_) if sh::is_root() => {
            // The package lists may be older than the mirror, so update them and retry.
            sh::run(lists.add_to(&mut sh::command("apt-get", &["update", "-qq"])))?;
            sh::run(&mut command)
        }
        result => result,
    }
}

fn remove(result: std::io::Result<()>) -> Result<()> {
    match result {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("cannot remove files of an earlier run: {error}").into())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_release_comes_from_the_same_mirrors() {
        let of = |target| source(target, "bullseye");
        let line = |mirror, suite| Some(format!("deb [signed-by={KEYS}] {mirror} {suite} main\n"));
        assert_eq!(of("Debian bookworm http://m/debian/ main"), line("http://m/debian/", "bullseye"));
        assert_eq!(of("Debian bookworm-security http://m/s/ main"), line("http://m/s/", "bullseye-security"));
        for other in ["Debian bookworm-updates http://m/debian/ main", "Docker bookworm http://d/ stable", ""] {
            assert_eq!(of(other), None, "{other}");
        }
    }

    #[test]
    fn packages_are_read_from_what_apt_prints() {
        let line =
            "'http://deb.debian.org/debian/pool/main/libf/libfdt1_1.6.1.deb' libfdt1_1.6.1-4_amd64.deb 2754 SHA256:ab";
        assert_eq!(package_name(line), Some("libfdt1"));
        assert_eq!(package_name("Reading package lists..."), None);
    }
}
