//! `cargo xtask package`: builds a static program, a .deb, an .rpm and a .tar.gz for each processor.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::arch::Arch;
use crate::cross::Compiler;
use crate::prove::release;
use crate::{Result, install, sh};

const SUMMARY: &str = "container orchestrator with Docker Swarm's commands and compose files";
const DESCRIPTION: &str = "Runs containers on many hosts as one: services, stacks, overlay networks, a routing mesh, and managers that agree by Raft.";
/// Path of the program in a package.
const PROGRAM: &str = "usr/bin/rswarm";
/// Configuration file. Package managers keep the user's changes to it during an upgrade.
const CONFIG: &str = "/etc/rswarm/config.toml";

/// Checksums of all packages, in the format of `sha256sum`.
pub const CHECKSUMS: &str = "SHA256SUMS";
/// Addition to the licence of a static program.
const GLIBC_NOTICE: &str = "
This program contains the GNU C Library, which is licensed under the GNU Lesser General Public License, version 2.1 or
later. Its source and licence are at https://www.gnu.org/software/libc/. To link rswarm with another version of that
library, build rswarm from its source.
";

const FLAGS: &str = "the options are --arch amd64,arm64, --program FILE, --out FOLDER and --level 1 to 9";

/// Options: `--arch` lists processors, `--program FILE` packages an existing binary instead of the release build,
/// `--out FOLDER` sets the target folder, and `--level N` the compression level of gzip.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    let (mut program, mut out, mut level) = (None, sh::target_dir().join("packages"), 9);
    let mut archs = Vec::new();
    let mut rest = args;
    while let [flag, value, more @ ..] = rest {
        match *flag {
            "--arch" => archs.extend(value.split(',').map(Arch::parse).collect::<Result<Vec<_>>>()?),
            "--program" => program = Some(std::path::absolute(value)?),
            "--out" => out = std::path::absolute(value)?,
            "--level" if ("1"..="9").contains(value) && value.len() == 1 => level = value.parse()?,
            other => return Err(format!("invalid option {other} {value}: {FLAGS}").into()),
        }
        rest = more;
    }
    if let [flag] = rest {
        return Err(format!("{flag} has no value: {FLAGS}").into());
    }
    if let Some(program) = &program {
        let arch = Arch::of_program(program)?;
        if let Some(other) = archs.iter().find(|wanted| **wanted != arch) {
            return Err(format!("{} is a program for {}, not {}", program.display(), arch.name(), other.name()).into());
        }
        archs = vec![arch];
    } else if archs.is_empty() {
        archs.push(Arch::own()?);
    }
    install::ensure(&[install::PACKAGING])?;
    for arch in archs {
        if !arch.is_own() {
            install::ensure(&[install::cross_compiler(arch), install::EMULATOR])?;
        }
        let build = || Compiler::prepare(arch)?.build_static("rswarm", true);
        make(&program.clone().map_or_else(build, Ok)?, arch, &out, level)?;
    }
    println!("{}", out.join(CHECKSUMS).display());
    Ok(ExitCode::SUCCESS)
}

/// Writes the packages for one processor, and updates the checksums.
fn make(program: &Path, arch: Arch, out: &Path, level: u8) -> Result<()> {
    std::fs::create_dir_all(out)?;
    let work = out.join("work");
    let _ = std::fs::remove_dir_all(&work);
    let package = Package::stage(program, arch, &work, level)?;
    let made = [package.program(out)?, package.tar(out)?, package.deb(out)?, package.rpm(out)?];
    println!("size of the program for {}, without symbols: {}", arch.name(), sh::size(&made[0])?);
    std::fs::remove_dir_all(&work)?;
    for file in made {
        println!("{} {}", file.display(), sh::size(&file)?);
    }
    write_checksums(out, &package.version)
}

/// Lists all packages of this version in the folder, including those that an earlier run made for the other processor.
fn write_checksums(out: &Path, version: &str) -> Result<()> {
    let prefixes = [format!("rswarm-{version}-"), format!("rswarm_{version}_")];
    let mut names = Vec::new();
    for entry in std::fs::read_dir(out)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_file() && prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            names.push(name);
        }
    }
    names.sort();
    write(&out.join(CHECKSUMS), &sh::output(sh::command("sha256sum", &[]).args(names).current_dir(out))?)
}

/// Returns a script of the packages, with the oldest release that works beside this one.
fn script(name: &str) -> Result<String> {
    let template = std::fs::read_to_string(sh::root().join("dist/package").join(name))?;
    Ok(template.replace("@FLOOR_VERSION@", release::VERSION).replace("@FLOOR@", &release::LEVEL.to_string()))
}

/// Returns a command that runs a program for any processor.
fn command_for(program: &Path, arch: Arch) -> Command {
    if arch.is_own() {
        return sh::command(program, &[]);
    }
    let machine = arch.machine();
    let mut command = sh::command(format!("qemu-{machine}"), &["-L", &format!("/usr/{machine}-linux-gnu")]);
    command.arg(program);
    command
}

struct Package {
    version: String,
    arch: Arch,
    work: PathBuf,
    /// Folder with the files as they are installed.
    stage: PathBuf,
    /// Oldest version of the C library that the program supports. A static program needs none.
    libc: Option<String>,
    /// Compression level of gzip.
    level: u8,
}

impl Package {
    fn stage(program: &Path, arch: Arch, work: &Path, level: u8) -> Result<Package> {
        let stage = work.join("stage");
        let installed = stage.join(PROGRAM);
        put(program, &installed, 0o755)?;
        sh::output(sh::command(arch.tool("strip"), &["--strip-all"]).arg(&installed))?;
        let libc = oldest_libc(&sh::output(sh::command(arch.tool("objdump"), &["--private-headers"]).arg(&installed))?);
        let ask = |args: &[&str]| sh::output(command_for(&installed, arch).args(args));
        let version = ask(&["--version"])?;
        let version = version.split_whitespace().nth(1).ok_or("the program does not tell its version")?.to_owned();

        let root = sh::root();
        for name in ["rswarm.service", "rswarm-ports.service", "rswarm-shutdown.service"] {
            let text = std::fs::read_to_string(root.join("dist").join(name))?;
            // Leave out the opening comment, which is for people who install the unit by hand.
            let unit = text[text.find("[Unit]").unwrap_or(0)..].replace("/usr/local/bin/rswarm", "/usr/bin/rswarm");
            write(&stage.join("lib/systemd/system").join(name), &unit)?;
        }
        put(&root.join("dist/package/config.toml"), &stage.join(&CONFIG[1..]), 0o644)?;
        put(&root.join("dist/package/end.sh"), &stage.join("usr/share/rswarm/end.sh"), 0o644)?;
        let licence = std::fs::read_to_string(root.join("LICENSE"))? + if libc.is_none() { GLIBC_NOTICE } else { "" };
        write(&stage.join("usr/share/doc/rswarm/copyright"), &licence)?;
        put(&root.join("CHANGELOG.md"), &stage.join("usr/share/doc/rswarm/changelog"), 0o644)?;
        // Errors name pages of the manual, and a host in trouble may have no internet.
        for page in sh::files(&root.join("docs"), &[".md"])?.into_iter().chain([root.join("README.md")]) {
            put(&page, &stage.join("usr/share/doc/rswarm").join(page.strip_prefix(&root)?), 0o644)?;
        }
        for (shell, place) in [
            ("bash", "usr/share/bash-completion/completions/rswarm"),
            ("zsh", "usr/share/zsh/vendor-completions/_rswarm"),
            ("fish", "usr/share/fish/vendor_completions.d/rswarm.fish"),
        ] {
            write(&stage.join(place), &ask(&["completion", shell])?)?;
        }
        let manual = stage.join("usr/share/man/man1");
        sh::output(command_for(&installed, arch).arg("manual").arg(&manual))?;
        let pages = sh::files(&manual, &[".1"])?;
        sh::output(sh::command("gzip", &["--no-name", "--best"]).args(pages))?;

        Ok(Package { version, arch, work: work.to_owned(), stage, libc, level })
    }

    fn name(&self) -> String {
        format!("rswarm-{}-linux-{}", self.version, self.arch.name())
    }

    /// Copies the program alone, for users who install it themselves.
    fn program(&self, out: &Path) -> Result<PathBuf> {
        let file = out.join(self.name());
        put(&self.stage.join(PROGRAM), &file, 0o755)?;
        Ok(file)
    }

    /// Builds the archive for hosts with another package manager or none.
    fn tar(&self, out: &Path) -> Result<PathBuf> {
        let name = self.name();
        let file = out.join(format!("{name}.tar.gz"));
        let mut command = sh::command("tar", &["--create", "--owner=root:0", "--group=root:0"]);
        command.arg(format!("--use-compress-program=gzip -{}", self.level));
        command.arg(format!("--transform=s,^[.],{name},")).arg("--file").arg(&file);
        sh::output(command.arg("--directory").arg(&self.stage).arg("."))?;
        Ok(file)
    }

    fn deb(&self, out: &Path) -> Result<PathBuf> {
        let (version, architecture) = (&self.version, self.arch.name());
        let depends =
            self.libc.as_ref().map(|libc| format!("Depends: libc6 (>= {libc}), libgcc-s1\n")).unwrap_or_default();
        let root = self.work.join("deb");
        sh::output(sh::command("cp", &["--archive", "--link"]).arg(&self.stage).arg(&root))?;
        let control = root.join("DEBIAN");
        let size =
            sh::output(sh::command("du", &["--summarize", "--apparent-size", "--block-size=1K"]).arg(&self.stage))?;
        let size = size.split_whitespace().next().unwrap_or("0");
        write(
            &control.join("control"),
            &format!(
                "Package: rswarm\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: rswarm\nSection: admin\n\
                 Installed-Size: {size}\nPriority: optional\n{depends}Recommends: ca-certificates\n\
                 Suggests: nfs-common\nDescription: {SUMMARY}\n {DESCRIPTION}\n"
            ),
        )?;
        write(&control.join("conffiles"), &format!("{CONFIG}\n"))?;
        for name in ["preinst", "deb-postinst", "deb-prerm", "deb-postrm"] {
            let filled = self.work.join(name);
            write(&filled, &script(name)?.replace("@VERSION@", &self.version))?;
            put(&filled, &control.join(name.trim_start_matches("deb-")), 0o755)?;
        }
        let file = out.join(format!("rswarm_{version}_{architecture}.deb"));
        // Use gzip: Debian 11 does not support zstd, and xz takes too long.
        let mut command = sh::command("dpkg-deb", &["--root-owner-group", "-Zgzip"]);
        sh::output(command.arg(format!("-z{}", self.level)).arg("--build").arg(&root).arg(&file))?;
        Ok(file)
    }

    fn rpm(&self, out: &Path) -> Result<PathBuf> {
        let files = sh::output(sh::command("find", &[]).arg(&self.stage).args(["-type", "f", "-printf", "/%P\\n"]))?;
        let files: Vec<String> = files
            .lines()
            .map(|file| if file == CONFIG { format!("%config(noreplace) {file}") } else { file.to_owned() })
            .collect();
        let spec = std::fs::read_to_string(sh::root().join("dist/package/rpm.spec"))?
            // Remove this comment, which is useful only in the template.
            .replace("# Filled in by `cargo xtask package`.\n", "")
            .replace("@VERSION@", &self.version)
            .replace("@SUMMARY@", SUMMARY)
            .replace("@DESCRIPTION@", DESCRIPTION)
            .replace("@PREINST@", &script("preinst")?.replace('%', "%%"))
            .replace("@STAGE@", &self.stage.display().to_string())
            .replace("@FILES@", &files.join("\n"));
        let (place, top) = (self.work.join("rswarm.spec"), self.work.join("rpm"));
        write(&place, &spec)?;
        let machine = self.arch.machine();
        let mut command = sh::command("rpmbuild", &["-bb", "--quiet", "--target", machine]);
        command.arg("--define").arg(format!("_topdir {}", top.display()));
        command.arg("--define").arg(format!("_binary_payload w{}.gzdio", self.level));
        sh::output(command.arg(&place))?;
        let name = format!("rswarm-{}-1.{machine}.rpm", self.version);
        let file = out.join(&name);
        std::fs::copy(top.join("RPMS").join(machine).join(&name), &file)?;
        Ok(file)
    }
}

/// Returns the newest glibc version that the output of objdump names.
fn oldest_libc(headers: &str) -> Option<String> {
    let versions = headers.split("GLIBC_").skip(1).filter_map(|rest| {
        let version = rest.split(|c: char| !c.is_ascii_digit() && c != '.').next()?;
        let numbers: Vec<u32> = version.split('.').filter_map(|number| number.parse().ok()).collect();
        (!numbers.is_empty()).then_some(numbers)
    });
    Some(versions.max()?.iter().map(ToString::to_string).collect::<Vec<_>>().join("."))
}

fn write(file: &Path, text: &str) -> Result<()> {
    if let Some(folder) = file.parent() {
        std::fs::create_dir_all(folder)?;
    }
    std::fs::write(file, text).map_err(|e| format!("cannot write {}: {e}", file.display()).into())
}

fn put(from: &Path, to: &Path, mode: u32) -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    if let Some(folder) = to.parent() {
        std::fs::create_dir_all(folder)?;
    }
    std::fs::copy(from, to).map_err(|e| format!("cannot copy {} to {}: {e}", from.display(), to.display()))?;
    Ok(std::fs::set_permissions(to, std::fs::Permissions::from_mode(mode))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_symbol_determines_the_minimum_c_library() {
        let headers =
            "  required from libc.so.6:\n    0x0d696919 0x00 04 GLIBC_2.9\n    0x069691b4 0x00 03 GLIBC_2.34\n";
        assert_eq!(oldest_libc(headers).as_deref(), Some("2.34"));
        assert_eq!(oldest_libc("Program Header:\n    LOAD off 0x0\n"), None);
    }
}
