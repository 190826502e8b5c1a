//! Docker of Debian 13, which has buildx and compose. It is unpacked, so that Docker of Debian 12 can stay installed.

use std::process::ExitCode;

use crate::rights::Rights;
use crate::{Result, images, install, sh, unpacked};

const RELEASE: &str = "trixie";

/// Unpacks the command line and its plugins where the lab looks for them.
pub fn unpack_clients() -> Result<()> {
    unpacked::folder_of(RELEASE, "docker-clients", &["docker-cli", "docker-buildx", "docker-compose"]).map(drop)
}

/// Unpacks the daemon, which uses containerd and runc of this machine.
pub fn unpack_daemon() -> Result<()> {
    unpacked::folder_of(RELEASE, "docker-daemon", &["docker.io"]).map(drop)
}

/// `cargo xtask record-builds`: builds the Dockerfiles of the tests with Docker, and stores the results.
pub fn record_builds() -> Result<ExitCode> {
    Rights::Hosts.require("the recording")?;
    install::ensure(&[install::DEMO, install::HOST_TESTS])?;
    images::build()?;
    unpack_clients()?;
    unpack_daemon()?;
    let test = ["test", "--package", "rswarm-cluster-tests", "--test", "netns_docker_builds", "--", "--ignored"];
    sh::run(sh::command("cargo", &test).env("RSWARM_IMAGES", images::dir()))?;
    Ok(ExitCode::SUCCESS)
}
