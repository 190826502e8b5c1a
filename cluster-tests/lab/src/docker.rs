//! Docker's own daemon on a host, for comparisons with rswarm.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::{Host, command, files, until};

/// Name of the process for [`Host::spawn`] and [`Host::kill`].
pub const PROCESS: &str = "dockerd";
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the path of Debian 12's client, the oldest one that rswarm supports.
///
/// # Errors
/// Returns an error if it is not unpacked.
pub fn cli() -> Result<String> {
    files::unpacked("docker/usr/bin/docker")
}

/// Returns the path of the newest client that is unpacked.
///
/// # Errors
/// Returns an error if there is none.
pub fn newest_cli() -> Result<String> {
    files::unpacked("docker-newest/bin/docker").or_else(|_| files::unpacked("docker-clients/usr/bin/docker"))
}

/// Returns the path of Debian 13's Compose.
///
/// # Errors
/// Returns an error if it is not unpacked.
pub fn compose() -> Result<String> {
    files::unpacked("docker-clients/usr/libexec/docker/cli-plugins/docker-compose")
}

/// Returns the path of the newest Compose that is unpacked.
///
/// # Errors
/// Returns an error if there is none.
pub fn newest_compose() -> Result<String> {
    files::unpacked("compose-newest/bin/docker-compose").or_else(|_| compose())
}

/// Returns the folder `usr` with the newest dockerd, containerd and buildx.
///
/// # Errors
/// Returns an error if they are not unpacked.
pub fn newest_daemon() -> Result<String> {
    let usr = files::built("unpacked/docker-daemon/usr")?;
    Ok(usr.context("the newest dockerd is not unpacked: cargo xtask test --long takeover")?.display().to_string())
}

/// The place where dockerd keeps its images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageStore {
    Classic,
    /// The default of new installations since Docker 29.
    Containerd,
}

/// Returns the path of Debian 12's dockerd.
///
/// # Errors
/// Returns an error if it is not unpacked.
pub fn dockerd() -> Result<String> {
    files::unpacked("docker/usr/sbin/dockerd")
}

/// Returns the folder with the command line of Debian 13's Docker, and with its plugins.
///
/// # Errors
/// Returns an error if the packages are not unpacked.
pub fn newer_clients() -> Result<PathBuf> {
    files::unpacked("docker-clients").map(PathBuf::from)
}

/// Returns the path of Debian 13's buildx, which also works without Docker's command line.
///
/// # Errors
/// Returns the same errors as [`newer_clients`].
pub fn buildx() -> Result<String> {
    Ok(newer_clients()?.join("usr/libexec/docker/cli-plugins/docker-buildx").display().to_string())
}

impl Host {
    /// Starts dockerd. It listens at `/var/run/docker.sock` on the host, and at the returned path, which is also
    /// reachable from outside of the host.
    ///
    /// # Errors
    /// Returns an error if dockerd does not start.
    pub fn start_docker(&self) -> Result<PathBuf> {
        // Docker's exit codes depend on runc's messages, so it must not find the machine's own version first.
        let usr = files::unpacked("docker/usr")?;
        let path = format!("PATH={usr}/bin:{usr}/sbin:{}", command::path());
        self.start_dockerd(&["env", &path, &dockerd()?, "--storage-driver=overlay2"])
    }

    /// Like [`Host::start_docker`], with the newest dockerd.
    ///
    /// # Errors
    /// Returns an error if dockerd is not unpacked or does not start.
    pub fn start_newest_docker(&self, store: ImageStore) -> Result<PathBuf> {
        // The newest runc needs a newer C library than Debian 12 has.
        let (usr, of_runc) = (newest_daemon()?, files::unpacked("docker/usr")?);
        let path = format!("PATH={usr}/bin:{usr}/sbin:{of_runc}/bin:{of_runc}/sbin:{}", command::path());
        let store = match store {
            ImageStore::Classic => "--storage-driver=overlay2",
            ImageStore::Containerd => "--feature=containerd-snapshotter=true",
        };
        self.start_dockerd(&["env", &path, &format!("{usr}/sbin/dockerd"), store])
    }

    fn start_dockerd(&self, program: &[&str]) -> Result<PathBuf> {
        // Files in the run folder are reachable from outside of the host.
        let socket = self.socket().with_file_name("docker.sock");
        let parent = self.cgroup_parent();
        let mut words = program.to_vec();
        words.extend(["--data-root", "/var/lib/rswarm/docker", "--exec-root", "/run/docker"]);
        words.extend(["--pidfile", "/run/docker.pid", "--cgroup-parent", &parent]);
        words.extend(["--host", "unix:///run/docker.sock", "--host", "unix:///run/rswarm/docker.sock"]);
        let lab_subnet = format!("{}.0/24", super::SUBNET_V4);
        words.extend(["--insecure-registry", &lab_subnet]);
        self.spawn(PROCESS, &words)?;
        let cli = cli()?;
        let answers = || self.exec(&[&cli, "version"]).is_ok_and(|output| output.is_success());
        until("dockerd answers", PATIENCE, answers)?;
        Ok(socket)
    }
}
