//! Provides the programs that tests use. Those that would change a machine's network or logins are only unpacked.

use std::path::PathBuf;

use crate::npm::Node;
use crate::rights::Rights;
use crate::{Result, backup, browser, docker, images, install, sh, unpacked};

const NEXTEST: &str = "cargo-nextest@0.9.143";
/// The firewalls, and the essential packages that they use without naming them.
const FIREWALLS: &[&str] =
    &["firewalld", "ufw", "nftables", "base-files", "coreutils", "dash", "grep", "netbase", "sed"];

/// Provides the programs for the tests that these rights allow. Returns Node.js if these tests need it.
pub fn prepare(rights: Rights, is_quick: bool) -> Result<Option<Node>> {
    install::ensure(&[install::TESTS])?;
    if rights >= Rights::Namespaces {
        for_hosts()?;
    }
    if is_quick || rights < Rights::Hosts {
        return Ok(None);
    }
    browser::prepare()?;
    images::build()?;
    docker::unpack_clients()?;
    backup::unpack_s3()?;
    Node::prepare().map(Some)
}

/// Provides the programs for tests with network namespaces.
pub fn for_hosts() -> Result<()> {
    install::ensure(&[install::DEMO, install::HOST_TESTS])?;
    docker::unpack()?;
    unpacked::folder("busybox", &["busybox-static"])?;
    unpacked::folder("sshd", &["openssh-server"])?;
    for release in ["bookworm", "trixie"] {
        unpacked::system_of(release, &format!("firewalls-{release}"), FIREWALLS)?;
    }
    Ok(())
}

/// Returns the path of nextest. If the machine has none, compiles it once into the target folder.
pub fn nextest() -> Result<PathBuf> {
    let root = sh::target_dir().join("unpacked").join(NEXTEST);
    let program = sh::find("cargo-nextest").unwrap_or_else(|| root.join("bin/cargo-nextest"));
    if !program.is_file() {
        eprintln!("compiling nextest, which takes a few minutes once");
        let mut install = sh::command("cargo", &["install", "--locked", "--debug", NEXTEST, "--root"]);
        sh::run(install.arg(&root).env("CARGO_PROFILE_DEV_DEBUG", "false").env_remove("CARGO_TARGET_DIR"))?;
    }
    Ok(program)
}
