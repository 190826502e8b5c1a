//! `cargo xtask fuzz`: builds the parsers with coverage counters, and runs a target with libFuzzer.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::{Result, install, lab, sh, unpacked};

/// Cargo's option that adds the fuzzer's program. Only [`build`] can link it.
pub const FEATURE: &str = "--features=rswarm-fuzz/engine";

/// Options that count the edges of the code and report its comparisons. Unlike sanitizers, they work on stable Rust.
const COVERAGE: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=3 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Lists the targets, searches with one of them, or repeats an input.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    let mut command = sh::command(program(), &[]);
    match args {
        [] => command.arg("list"),
        [target] if !target.starts_with('-') => command.args(["search", *target]).arg(folder().join(target)),
        [target, file] if !target.starts_with('-') => command.args(["repeat", *target]).arg(std::path::absolute(file)?),
        _ => return Err("usage: cargo xtask fuzz [TARGET [FILE]]".into()),
    };
    build()?;
    Ok(if sh::status(&mut command)?.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the fuzzer, if its last build succeeded.
pub fn built() -> Option<PathBuf> {
    Some(program()).filter(|path| path.is_file())
}

/// Builds the fuzzer. Cargo keeps the crates that a wrapper compiles apart from the debug build, and shares the libraries.
pub fn build() -> Result<()> {
    let result = compile();
    if result.is_err() && built().is_some() {
        // An older program would pass for code that it does not contain.
        std::fs::remove_file(program())?;
    }
    result
}

fn compile() -> Result<()> {
    install::ensure(&[install::FUZZ])?;
    let libraries = unpacked::folder("libfuzzer", &["libfuzzer-14-dev"])?.join("usr/lib/llvm-14/lib");
    let (script, mut hasher) = (wrapper(&libraries), DefaultHasher::new());
    // Cargo compiles again if the wrapper's name changes, but not if only its content does.
    script.hash(&mut hasher);
    let wrapper = folder().join(format!("rustc-{:x}", hasher.finish()));
    std::fs::create_dir_all(folder()).map_err(|e| format!("cannot make {}: {e}", folder().display()))?;
    std::fs::write(&wrapper, script).map_err(|e| format!("cannot write {}: {e}", wrapper.display()))?;
    std::fs::set_permissions(&wrapper, std::fs::Permissions::from_mode(0o755))?;
    let mut cargo = sh::command("cargo", &["build", "--workspace", "--bin=fuzzer", FEATURE]);
    sh::run(cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper))
}

/// Returns the script that Cargo runs instead of the compiler for the crates of the workspace. It optimises only the
/// crates that consist mostly of parsers, because the others take long to compile.
fn wrapper(libraries: &Path) -> String {
    format!(
        r#"#!/bin/sh
case "$CARGO_CRATE_NAME" in
rswarm_dockerfile | rswarm_fuzz | rswarm_gossip | rswarm_stack)
    exec "$@" {COVERAGE} -Copt-level=1 -Cdebug-assertions=on ;;
rswarm_domains | rswarm_edge | rswarm_image | rswarm_netd | rswarm_raft | rswarm_runtime | rswarm_types)
    exec "$@" {COVERAGE} ;;
fuzzer)
    exec "$@" -Clink-arg=-L'{}' ;;
esac
exec "$@"
"#,
        libraries.display()
    )
}

fn folder() -> PathBuf {
    sh::target_dir().join("fuzz")
}

fn program() -> PathBuf {
    lab::binary("fuzzer")
}
