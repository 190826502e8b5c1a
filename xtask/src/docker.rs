//! Docker's programs for tests and benchmarks. They are only unpacked, so that they do not change the machine.

use std::process::ExitCode;

use crate::rights::Rights;
use crate::{Result, images, install, sh, unpacked};

/// Debian 13 has buildx and compose.
const RELEASE: &str = "trixie";
/// The Debian release with the newest daemon. Its programs are static or need no newer C library than Debian 12's, except
/// runc.
const UNSTABLE: &str = "sid";

/// Unpacks Debian 12's client, daemon and runc where the tests look for them.
pub fn unpack() -> Result<()> {
    install::ensure(&[install::FOR_DOCKER])?;
    unpacked::folder("docker", &["containerd", "docker.io", "runc", "tini"]).map(drop)
}

/// Unpacks Debian 13's command line and its plugins where the lab looks for them.
pub fn unpack_clients() -> Result<()> {
    unpacked::folder_of(RELEASE, "docker-clients", &["docker-cli", "docker-buildx", "docker-compose"])?;
    unpack_newest("docker-cli", "docker-newest", "docker")
}

/// Unpacks a package of conda-forge, if the machine has micromamba. Without it, the lab uses Debian 13's program.
fn unpack_newest(package: &str, folder: &str, program: &str) -> Result<()> {
    let folder = sh::target_dir().join("unpacked").join(folder);
    if folder.join("bin").join(program).is_file() {
        return Ok(());
    }
    if !sh::has("micromamba") {
        eprintln!("note: without micromamba, the newest {program} in the tests is Debian 13's");
        return Ok(());
    }
    let create = ["create", "--quiet", "--yes", "--no-deps", "--channel", "conda-forge", package, "--prefix"];
    sh::run(sh::command("micromamba", &create).arg(folder))
}

/// Unpacks the newest Docker, for long comparisons and benchmarks. The usual tests keep to Debian's stable packages.
pub fn unpack_newest_docker() -> Result<()> {
    unpack()?;
    unpack_clients()?;
    unpack_newest("docker-compose", "compose-newest", "docker-compose")?;
    unpacked::folder_of(UNSTABLE, "docker-daemon", &["containerd", "docker.io", "docker-buildx"]).map(drop)
}

/// `cargo xtask record-builds`: builds the Dockerfiles of the tests with Docker, and stores the results.
pub fn record_builds() -> Result<ExitCode> {
    Rights::Hosts.require("the recording")?;
    install::ensure(&[install::DEMO, install::HOST_TESTS])?;
    images::build()?;
    unpack_newest_docker()?;
    let test = ["test", "--package", "rswarm-lab", "--test", "netns", "--", "docker_builds::", "--ignored"];
    sh::run(sh::command("cargo", &test).env("RSWARM_IMAGES", images::dir()))?;
    Ok(ExitCode::SUCCESS)
}
