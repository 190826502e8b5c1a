//! Checks that no file in `overlay/bpf/` has changed since `cargo xtask bytecode` compiled the source. CI also runs that
//! command.

use std::path::Path;
use std::process::Command;

#[test]
fn the_bytecode_matches_its_source() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("bpf");
    let mut command = Command::new("sh");
    let found = command.args(["-c", "sha256sum *.[cho]"]).env("LC_ALL", "C").current_dir(&folder).output().unwrap();
    assert!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));
    let recorded = std::fs::read_to_string(folder.join("SHA256SUMS")).unwrap();
    assert_eq!(String::from_utf8_lossy(&found.stdout), recorded, "the bytecode is outdated: cargo xtask bytecode");
}
