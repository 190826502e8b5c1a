//! Docker's programs for tests and benchmarks. They are only unpacked, so that they do not change the machine.

use std::process::ExitCode;

use crate::rights::Rights;
use crate::{Result, images, install, sh, unpacked};

/// Debian 13 has buildx and compose.
const RELEASE: &str = "trixie";

/// Unpacks Debian 12's client, daemon and runc where the tests look for them.
pub fn unpack() -> Result<()> {
    install::ensure(&[install::FOR_DOCKER])?;
    unpacked::folder("docker", &["containerd", "docker.io", "runc", "tini"]).map(drop)
}

/// Unpacks Debian 13's command line and its plugins where the lab looks for them.
pub fn unpack_clients() -> Result<()> {
    unpacked::folder_of(RELEASE, "docker-clients", &["docker-cli", "docker-buildx", "docker-compose"])?;
    unpack_newest_client()
}

/// Unpacks conda-forge's client, which is newer than Debian's, if the machine has micromamba.
fn unpack_newest_client() -> Result<()> {
    let folder = sh::target_dir().join("unpacked/docker-newest");
    if folder.join("bin/docker").is_file() {
        return Ok(());
    }
    if !sh::has("micromamba") {
        eprintln!("note: without micromamba, the newest Docker client in the tests is Debian 13's");
        return Ok(());
    }
    let create = ["create", "--quiet", "--yes", "--no-deps", "--channel", "conda-forge", "docker-cli", "--prefix"];
    sh::run(sh::command("micromamba", &create).arg(folder))
}

/// Unpacks Debian 13's daemon, which uses Debian 12's containerd.
pub fn unpack_daemon() -> Result<()> {
    unpack()?;
    unpacked::folder_of(RELEASE, "docker-daemon", &["docker.io"]).map(drop)
}

/// `cargo xtask record-builds`: builds the Dockerfiles of the tests with Docker, and stores the results.
pub fn record_builds() -> Result<ExitCode> {
    Rights::Hosts.require("the recording")?;
    install::ensure(&[install::DEMO, install::HOST_TESTS])?;
    images::build()?;
    unpack_clients()?;
    unpack_daemon()?;
    let test = ["test", "--package", "rswarm-lab", "--test", "netns", "--", "docker_builds::", "--ignored"];
    sh::run(sh::command("cargo", &test).env("RSWARM_IMAGES", images::dir()))?;
    Ok(ExitCode::SUCCESS)
}
