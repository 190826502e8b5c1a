//! The program without the daemon: builds it for the tests, and type-checks it for macOS.

use std::path::{Path, PathBuf};

use crate::cross::RUSTUP_TIMEOUT_S;
use crate::{Result, sh};

const MACOS: &str = "aarch64-apple-darwin";
/// Version of conda-forge's Rust. A standard library only works with the compiler that built it.
const CONDA_RUST: &str = "1.96.0";
/// Our crates that a client may contain, without `rswarm-`.
const CRATES: [&str; 10] =
    ["api", "cli", "client", "dashboard", "docker-api", "dockerfile", "files", "image", "stack", "types"];

/// `cargo xtask client`: builds the client for this machine as `target/client/debug/rswarm`, where the lab finds it.
///
/// Only `image` and `cli` are compiled again, because the folder for intermediate files is the usual one, and
/// `rswarm-features` gives the libraries their usual features.
pub fn build() -> Result<()> {
    check_crates("--no-default-features")?;
    let build = ["build", "--package=rswarm", "--package=rswarm-features", "--no-default-features", "--target-dir"];
    let mut cargo = sh::command("cargo", &build);
    sh::run(cargo.arg(sh::target_dir().join("client")).env("CARGO_BUILD_BUILD_DIR", sh::target_dir()))
}

/// `cargo xtask check-macos`: type-checks the program as `cargo install` builds it on a Mac.
pub fn check_macos() -> Result<()> {
    let (target, folder) = (format!("--target={MACOS}"), sh::target_dir().join("macos"));
    check_crates(&target)?;
    let mut cargo = sh::command("cargo", &["check", "--locked", "--package=rswarm", &target, "--target-dir"]);
    cargo.arg(&folder).env("RUSTC", compiler(&folder.join(format!("rust-{CONDA_RUST}")))?);
    // C code needs Apple's headers, but a check links nothing. Any setting for a C library turns its build script off.
    for library in ["zstd".to_owned(), ring_library()?] {
        cargo.arg(format!("--config=target.{MACOS}.{library}.rustc-link-lib=[]"));
    }
    sh::run(&mut cargo)
}

/// Checks that the program has none of the daemon's crates with this option for Cargo.
fn check_crates(option: &str) -> Result<()> {
    let tree = ["tree", "--locked", "--package=rswarm", "--edges=normal", "--prefix=none", option];
    let tree = sh::output(&mut sh::command("cargo", &tree))?;
    let mut ours = tree.lines().filter_map(|line| line.strip_prefix("rswarm-")?.split(' ').next());
    match ours.find(|name| !CRATES.contains(name)) {
        Some(name) => {
            Err(format!("the client must not import rswarm-{name}: cargo tree {option} --invert rswarm-{name}").into())
        }
        None => Ok(()),
    }
}

/// Returns the name of ring's C library, which contains its version.
fn ring_library() -> Result<String> {
    let id = sh::output(&mut sh::command("cargo", &["pkgid", "--locked", "ring"]))?;
    let (_, version) = id.trim().rsplit_once('@').ok_or("cargo pkgid names no version of ring")?;
    Ok(format!("ring_core_{}_", version.replace('.', "_")))
}

/// Returns a compiler with the standard library for macOS. If rustup cannot add the library, installs conda-forge's
/// compiler in `folder`. Debian has no such library.
fn compiler(folder: &Path) -> Result<PathBuf> {
    let (own, conda) = (PathBuf::from("rustc"), folder.join("bin/rustc"));
    if let Some(ready) = [&own, &conda].into_iter().find(|rustc| has_library(rustc)) {
        return Ok(ready.clone());
    }
    eprintln!("$ rustup target add {MACOS}");
    let why = match sh::output(&mut sh::command("timeout", &[RUSTUP_TIMEOUT_S, "rustup", "target", "add", MACOS])) {
        Ok(_) if has_library(&own) => return Ok(own),
        Ok(_) => "rustup does not manage this compiler".to_owned(),
        Err(error) => error.to_string(),
    };
    if !sh::has("micromamba") {
        let advice = format!("run \"rustup target add {MACOS}\", or install micromamba for conda-forge's Rust");
        return Err(format!("Rust's standard library for macOS is missing: {why}\n       {advice}").into());
    }
    eprintln!("warning: using conda-forge's Rust compiler, because {why}");
    let own_library = format!("rust-std-{}-unknown-linux-gnu", std::env::consts::ARCH);
    let packages = ["rust", &own_library, &format!("rust-std-{MACOS}")].map(|name| format!("{name}={CONDA_RUST}"));
    let create = ["create", "--quiet", "--yes", "--no-deps", "--channel", "conda-forge", "--prefix"];
    sh::run(sh::command("micromamba", &create).arg(folder).args(packages))?;
    Ok(conda)
}

fn has_library(rustc: &Path) -> bool {
    let folder = sh::output(&mut sh::command(rustc, &["--print", "target-libdir", "--target", MACOS]));
    folder.is_ok_and(|folder| Path::new(folder.trim()).is_dir())
}
