//! Compiles static programs, also for the other processor.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::arch::Arch;
use crate::unpacked::Lists;
use crate::{Result, install, sh, unpacked};

/// Maximum time in seconds for rustup to download a standard library, which has about 30 MB.
pub const RUSTUP_TIMEOUT_S: &str = "300";
/// Option that a static debug build for x86-64 needs, because of cli/program/build.rs.
pub const FIXED_ADDRESSES: &str = "relocation-model=static";

/// Rust compiler with the standard library for a processor.
pub struct Compiler {
    arch: Arch,
    /// Folder with Debian's compiler, if the user's own lacks the standard library.
    debian: Option<PathBuf>,
}

/// `cargo xtask check-arm64`: type-checks rswarm for arm64.
pub fn check_arm64() -> Result<()> {
    sh::run(Compiler::prepare(Arch::Arm64)?.cargo("check").args(["--package", "rswarm"]))
}

impl Compiler {
    /// Installs what is missing for another processor: the C compiler, and Rust's standard library. If rustup cannot add
    /// the library, unpacks Debian's Rust compiler with its own.
    pub fn prepare(arch: Arch) -> Result<Compiler> {
        let own = Compiler { arch, debian: None };
        if arch.is_own() {
            return Ok(own);
        }
        install::ensure(&[install::cross_compiler(arch)])?;
        if own.has_library()? {
            return Ok(own);
        }
        let target = own.target();
        eprintln!("$ rustup target add {target}");
        match sh::output(&mut sh::command("timeout", &[RUSTUP_TIMEOUT_S, "rustup", "target", "add", &target])) {
            Ok(_) if own.has_library()? => return Ok(own),
            Ok(_) => eprintln!("warning: using Debian's Rust compiler, because rustup does not manage this one"),
            Err(error) => eprintln!("warning: using Debian's Rust compiler, because {error}"),
        }
        let debian = Compiler { arch, debian: Some(unpack_debian(arch)?) };
        if !debian.has_library()? {
            return Err(
                format!("no compiler has Rust's standard library for {target}: rustup target add {target}").into()
            );
        }
        Ok(debian)
    }

    /// Builds the program of a package, which has the package's name, and returns its path.
    ///
    /// The program contains glibc, so that it runs on every distribution. Only the last crate needs the option for this.
    pub fn build_static(&self, package: &str, is_release: bool) -> Result<PathBuf> {
        let mut command = self.cargo("rustc");
        command.args(["--package", package, "--bin", package]).args(is_release.then_some("--release"));
        command.args(["--", "-C", "target-feature=+crt-static"]);
        if self.arch == Arch::Arm64 {
            // Debian's static glibc for arm64 reaches only the first 4,096 entries of the global offset table, and rswarm
            // has more. GNU's linker mixes the entries, while lld keeps the order of the libraries.
            install::ensure(&[install::LLD])?;
            let specs = format!("-specs={}", sh::root().join("xtask/assets/libc-first.specs").display());
            let lld = sh::find("ld.lld").ok_or("ld.lld is not in PATH")?.canonicalize()?;
            for option in ["-fuse-ld=lld", &format!("-B{}", lld.with_file_name("").display()), &specs] {
                command.args(["-C", &format!("link-arg={option}")]);
            }
        } else if !is_release {
            command.args(["-C", FIXED_ADDRESSES]);
        }
        sh::run(&mut command)?;
        let folder = if self.arch.is_own() { sh::target_dir() } else { target_dir().join(self.target()) };
        Ok(folder.join(if is_release { "release" } else { "debug" }).join(package))
    }

    fn target(&self) -> String {
        format!("{}-unknown-linux-gnu", self.arch.machine())
    }

    fn cargo(&self, subcommand: &str) -> Command {
        let mut command = sh::command("cargo", &[subcommand, "--locked"]);
        if !self.arch.is_own() {
            let target = self.target();
            command.args(["--target", &target, "--target-dir"]).arg(target_dir());
            let linker = format!("CARGO_TARGET_{}_LINKER", target.replace('-', "_").to_uppercase());
            command.env(linker, self.arch.tool("gcc"));
        }
        if let Some(root) = &self.debian {
            command.env("RUSTC", root.join(RUSTC)).env("LD_LIBRARY_PATH", libraries(root));
        }
        command
    }

    fn has_library(&self) -> Result<bool> {
        let mut rustc = sh::command(self.debian.as_ref().map_or_else(|| "rustc".into(), |root| root.join(RUSTC)), &[]);
        if let Some(root) = &self.debian {
            rustc.env("LD_LIBRARY_PATH", libraries(root));
        }
        let folder = sh::output(rustc.args(["--print", "target-libdir", "--target", &self.target()]))?;
        Ok(Path::new(folder.trim()).is_dir())
    }
}

/// Path of the compiler in Debian's packages.
const RUSTC: &str = "usr/bin/rustc";

fn libraries(root: &Path) -> PathBuf {
    root.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH))
}

/// Returns cargo's folder for the other processor. It is a separate one, because the compiler may differ.
fn target_dir() -> PathBuf {
    sh::target_dir().join("cross")
}

/// Unpacks `rustc-web`, the recent compiler with which Debian builds its browsers. Its package `rustc` is too old.
fn unpack_debian(arch: Arch) -> Result<PathBuf> {
    let lists = Lists::with(arch, None)?;
    let mut packages = unpacked::with_dependencies_by("rustc-web", "rustc", &lists)?;
    packages.push(format!("libstd-rust-web-dev:{}", arch.name()));
    unpacked::folder_by("rust", &packages.iter().map(String::as_str).collect::<Vec<_>>(), &lists)
}
