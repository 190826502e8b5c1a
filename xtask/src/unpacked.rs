//! Unpacks Debian and Python packages into a separate folder. Installing these packages would change how the machine starts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::arch::Arch;
use crate::install::KEYS;
use crate::{Result, host, install, sh};

/// Debian release of the images and of most unpacked programs, whatever this machine runs. It is the oldest supported
/// system, so its programs also run with the C library of the others.
pub const RELEASE: &str = "bookworm";

/// Debian's own mirrors, for machines that know none, in the format that [`source`] reads.
const DEFAULT_TARGETS: &str = "\
Debian stable http://deb.debian.org/debian/ main
Debian stable-security http://deb.debian.org/debian-security/ main";

/// Settings that keep this machine's packages, pins and hooks away from other lists. Its proxies still apply.
const SEPARATE: &str = r#"
#clear APT::Default-Release;
#clear APT::Update;
Acquire::Languages "none";
Dir::Cache::pkgcache "pkgcache.bin";
Dir::Etc::Preferences "/dev/null";
Dir::Etc::PreferencesParts "/dev/null";
Dir::Etc::SourceParts "/dev/null";
Dir::State::extended_states "/dev/null";
Dir::State::status "/dev/null";
"#;

/// Package lists for apt: those of this machine, or other ones in a separate folder.
#[derive(Default)]
pub struct Lists(Vec<String>);

impl Lists {
    /// Downloads the package lists of a Debian release. The machine's own apt configuration stays unchanged.
    ///
    /// # Errors
    /// Returns an error if the lists cannot be downloaded.
    pub fn of(release: &str) -> Result<Lists> {
        Lists::download(&format!("apt-{release}"), release, Arch::own()?.name())
    }

    /// Like [`Lists::of`], and also for another processor, whose packages have names such as `busybox:arm64`. The default
    /// release is the one of this machine.
    ///
    /// # Errors
    /// Returns an error if the lists cannot be downloaded.
    pub fn with(arch: Arch, release: Option<&str>) -> Result<Lists> {
        let release = release.map(str::to_owned).or_else(host::debian_release);
        let release = release.ok_or("this machine does not run Debian, so it cannot use these packages")?;
        let both = format!("{},{}", Arch::own()?.name(), arch.name());
        Lists::download(&format!("apt-{release}-{}", arch.name()), &release, &both)
    }

    /// Returns a text that changes whenever [`Lists::of`] gets new data: the time of the newest list.
    pub fn stamp(release: &str) -> String {
        let folder = sh::target_dir().join(format!("unpacked/apt-{release}/lists"));
        let lists = sh::files(&folder, &["Release"]).unwrap_or_default();
        format!("{release} {:?}", lists.iter().filter_map(|list| list.metadata().ok()?.modified().ok()).max())
    }

    fn download(name: &str, release: &str, processors: &str) -> Result<Lists> {
        let root = sh::target_dir().join("unpacked").join(name);
        for folder in ["lists/partial", "cache/archives/partial"] {
            std::fs::create_dir_all(root.join(folder)).map_err(|e| format!("cannot create {}: {e}", root.display()))?;
        }
        let list = root.join("sources.list");
        std::fs::write(&list, sources(release)?)?;
        let settings = root.join("apt.conf");
        std::fs::write(&settings, SEPARATE)?;
        let option = |name: &str, path: &Path| format!("--option={name}={}", path.display());
        let lists = Lists(vec![
            format!("--config-file={}", settings.display()),
            option("Dir::Etc::SourceList", &list),
            option("Dir::State::Lists", &root.join("lists")),
            option("Dir::Cache", &root.join("cache")),
            format!("--option=APT::Architectures={processors}"),
            format!("--option={AS_ROOT}"),
        ]);
        sh::run(lists.add_to(&mut sh::command("apt-get", &["update", "-qq"])))?;
        Ok(lists)
    }

    /// Makes an apt command use these lists.
    pub fn add_to<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.args(&self.0)
    }
}

/// Returns the package sources of a release, on this machine's Debian mirrors or else on Debian's own. Installs the keys
/// with which apt checks their signatures.
pub fn sources(release: &str) -> Result<String> {
    host::require_apt()?;
    install::ensure(&[&[install::KEYRING]])?;
    let format = "$(ORIGIN) $(CODENAME) $(REPO_URI) $(COMPONENT)";
    let list =
        || sh::output(&mut sh::command("apt-get", &["indextargets", "--format", format, "Created-By: Packages"]));
    let mut targets = list()?;
    if targets.is_empty() && sh::is_root() {
        // The images of containers often have no package lists.
        sh::run(&mut sh::command("apt-get", &["update", "-qq"]))?;
        targets = list()?;
    }
    Ok(sources_from(&targets, release))
}

fn sources_from(targets: &str, release: &str) -> String {
    // apt lists a mirror once for each processor.
    let of = |targets: &str| targets.lines().filter_map(|target| source(target, release)).collect::<BTreeSet<_>>();
    let own = of(targets);
    let has_release = own.iter().any(|line| line.ends_with(&format!(" {release} main\n")));
    if has_release { own } else { of(DEFAULT_TARGETS) }.into_iter().collect()
}

/// Returns the source for another release, from a line such as `Debian bookworm-security http://… main`. Leaves out
/// packages that are not part of a release yet.
fn source(target: &str, release: &str) -> Option<String> {
    let [origin, codename, mirror, component] = target.split(' ').collect::<Vec<_>>().try_into().ok()?;
    let part = codename.split_once('-').map_or("", |(_, part)| part);
    let suite = match part {
        "" => release.to_owned(),
        // Debian's unstable release gets its fixes directly.
        "security" if release != "sid" => format!("{release}-security"),
        _ => return None,
    };
    let is_it = origin == "Debian" && component == "main";
    is_it.then(|| format!("deb [signed-by={KEYS}] {mirror} {suite} main\n"))
}

/// Returns the folder `name` with the files of exactly these packages of [`RELEASE`], without their dependencies.
///
/// Downloads the packages only if the folder does not exist or the list has changed.
///
/// # Errors
/// Returns an error if apt does not know a package, or if a package cannot be downloaded or unpacked.
pub fn folder(name: &str, packages: &[&str]) -> Result<PathBuf> {
    folder_of(RELEASE, name, packages)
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
    fill(name, &[&[release], packages].concat(), |debs| download(debs, packages, &Lists::of(release)?))
}

/// Like [`folder_of`], with all dependencies of the packages, so that their programs run under `chroot`.
///
/// # Errors
/// Returns the same errors as [`folder`].
pub fn system_of(release: &str, name: &str, packages: &[&str]) -> Result<PathBuf> {
    fill(name, &[&[release], packages].concat(), |debs| download_system(debs, packages, release))
}

/// Like [`folder`], with all dependencies except the C library, which must match this machine's loader. The programs run
/// with [`library_path`].
///
/// # Errors
/// Returns the same errors as [`folder`].
pub fn with_libraries(name: &str, packages: &[&str]) -> Result<PathBuf> {
    fill(name, &[&[RELEASE], packages].concat(), |debs| {
        download_system(debs, packages, RELEASE)?;
        Ok(std::fs::remove_file(downloaded(debs, "libc6")?)?)
    })
}

/// Returns `LD_LIBRARY_PATH` for the programs in `root`. `private` names further folders below the usual one.
pub fn library_path(root: &Path, private: &[&str]) -> String {
    let [old, usual] =
        ["lib", "usr/lib"].map(|lib| format!("{}/{lib}/{}-linux-gnu", root.display(), std::env::consts::ARCH));
    private.iter().fold(format!("{old}:{usual}"), |path, folder| format!("{path}:{usual}/{folder}"))
}

/// Unpacks the packages from `download`, unless the folder was already filled for the same `key`.
fn fill(name: &str, key: &[&str], download: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let root = sh::target_dir().join("unpacked").join(name);
    let list = root.with_extension("list");
    let wanted = key.join("\n");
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
    // Compiled modules work with only one version of Python.
    let python = sh::output(&mut sh::command("python3", &["--version"]))?;
    // The list gets its name last. Without it, the folder is incomplete.
    let (list, wanted) = (root.join("packages.list"), format!("# {python}{}", packages.join("\n")));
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

/// Returns `package` and its dependencies that are not installed on this machine, as names for [`folder_by`]. Empty if the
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
    // apt does not print the packages that are in its cache.
    let state = ["-o", "Dir::State::status=/var/lib/dpkg/status", "-o", "Dir::Cache::archives=/nonexistent"];
    let print = || sh::output(lists.add_to(&mut sh::command("apt-get", &install)).args(state).arg(format!("{rival}-")));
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
    let mut attempt = || {
        sh::run(&mut command)?;
        // apt also succeeds if it knows a name only from the dependencies of other packages.
        packages.iter().try_for_each(|package| downloaded(debs, package).map(drop))
    };
    match attempt() {
        Err(_) if sh::is_root() => {
            // The package lists may be older than the mirror, so update them and retry.
            sh::run(lists.add_to(&mut sh::command("apt-get", &["update", "-qq"])))?;
            attempt()
        }
        result => result,
    }
}

fn download_system(debs: &Path, packages: &[&str], release: &str) -> Result<()> {
    let mut apt = sh::command("apt-get", &["install", "--download-only", "-qq", "--no-install-recommends"]);
    apt.args(["-o", "Debug::NoLocking=1", "-o"]).arg(format!("Dir::Cache::archives={}", debs.display()));
    sh::run(Lists::of(release)?.add_to(&mut apt).args(packages))
}

/// Returns the file of a package such as `busybox` or `busybox:arm64`.
fn downloaded(debs: &Path, package: &str) -> Result<PathBuf> {
    let prefix = format!("{}_", package.split([':', '=', '/']).next().unwrap_or(package));
    let is_it = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix));
    Ok(sh::files(debs, &[".deb"])?.into_iter().find(is_it).ok_or_else(|| format!("apt did not download {package}"))?)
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
    fn a_machine_without_a_debian_mirror_uses_debians_own_and_checks_signatures() {
        let wanted = format!(
            "deb [signed-by={KEYS}] http://deb.debian.org/debian-security/ bookworm-security main\n\
             deb [signed-by={KEYS}] http://deb.debian.org/debian/ bookworm main\n"
        );
        for targets in ["Ubuntu noble http://m/ubuntu/ main\n", "Debian trixie-security http://m/s/ main\n", ""] {
            assert_eq!(sources_from(targets, "bookworm"), wanted, "{targets}");
        }
    }

    #[test]
    fn a_mirror_is_listed_once() {
        let sources = sources_from(&"Debian trixie http://m/ main\n".repeat(2), "bookworm");
        assert_eq!(sources, format!("deb [signed-by={KEYS}] http://m/ bookworm main\n"));
    }

    #[test]
    fn packages_are_read_from_what_apt_prints() {
        let line =
            "'http://deb.debian.org/debian/pool/main/libf/libfdt1_1.6.1.deb' libfdt1_1.6.1-4_amd64.deb 2754 SHA256:ab";
        assert_eq!(package_name(line), Some("libfdt1"));
        assert_eq!(package_name("Reading package lists..."), None);
    }
}
