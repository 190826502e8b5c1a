//! `cargo xtask bytecode`: compiles the eBPF programs in `overlay/bpf/`, whose bytecode is committed.

use std::process::ExitCode;

use crate::{Result, sh, unpacked};

/// Other versions of clang produce other bytecode, so every machine unpacks this one.
const CLANG: &str = "clang-14";
const OPTIONS: &str = "-target bpfel -mcpu=v3 -O2 -fno-strict-aliasing -fno-addrsig -Wall -Werror -c";
/// Checksums of the source and the bytecode. With them, a test notices outdated bytecode without a compiler.
const CHECKSUMS: &str = "SHA256SUMS";

/// Updates the bytecode and its checksums, and fails if they were outdated.
pub fn run() -> Result<ExitCode> {
    let root = unpacked::with_libraries("clang", &[CLANG])?;
    let folder = sh::root().join("overlay/bpf");
    let names = |endings: &[&str]| -> Result<Vec<_>> {
        Ok(sh::files(&folder, endings)?.iter().filter_map(|path| path.file_name().map(ToOwned::to_owned)).collect())
    };
    let checksums = || sh::output(sh::command("sha256sum", &[]).args(names(&[".c", ".h", ".o"])?).current_dir(&folder));
    let before = checksums()?;
    for source in names(&[".c"])? {
        let (new, object) = (sh::target_dir().join("bytecode.o"), folder.join(&source).with_extension("o"));
        let mut clang = sh::command(root.join("usr/bin").join(CLANG), &[]);
        clang.env("LD_LIBRARY_PATH", unpacked::library_path(&root, &[])).current_dir(&folder);
        sh::run(clang.args(OPTIONS.split(' ')).arg(source).arg("-o").arg(&new))?;
        // A new time on an equal file would let Cargo compile the daemon again.
        if std::fs::read(&object).ok() != Some(std::fs::read(&new)?) {
            std::fs::copy(new, object)?;
        }
    }
    let after = checksums()?;
    if before == after && std::fs::read_to_string(folder.join(CHECKSUMS)).is_ok_and(|found| found == after) {
        return Ok(ExitCode::SUCCESS);
    }
    std::fs::write(folder.join(CHECKSUMS), after)?;
    Err("the generated files in overlay/bpf did not match the source, and are now updated; commit them".into())
}
