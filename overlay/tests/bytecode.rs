//! Checks that the committed bytecode in `overlay/bpf/` was compiled from the source next to it.

use std::path::Path;
use std::process::Command;

/// Other versions of clang produce other bytecode.
const CLANG: &str = "clang-14";
const OPTIONS: &str = "-target bpfel -mcpu=v3 -O2 -fno-strict-aliasing -fno-addrsig -Wall -Werror -c -o -";

#[test]
fn the_bytecode_matches_its_source() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("bpf");
    let mut outdated = Vec::new();
    for name in ["frames", "sockets"] {
        let mut clang = Command::new(CLANG);
        let output = clang.current_dir(&folder).args(OPTIONS.split(' ')).arg(format!("{name}.c")).output();
        let output = output.unwrap_or_else(|error| panic!("cannot run {CLANG}: {error}"));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let object = folder.join(format!("{name}.o"));
        if std::fs::read(&object).ok() != Some(output.stdout.clone()) {
            std::fs::write(&object, output.stdout).unwrap();
            outdated.push(object);
        }
    }
    assert!(outdated.is_empty(), "{outdated:?} did not match the source, and are now updated; commit them");
}
