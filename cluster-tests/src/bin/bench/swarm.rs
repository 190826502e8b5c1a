//! Common interface of all measured systems, so that the same code measures them.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rswarm_lab::Lab;

/// Image of all services.
pub const IMAGE: &str = "busybox:1.35";
/// Overlay network that is created before the measurements.
pub const NETWORK: &str = "bench";
/// Time limit for each operation.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// Group of servers with a quorum: rswarm's or Docker's managers, or the members of etcd.
pub trait Quorum: Sync {
    /// Returns the name of the system for the table.
    fn name(&self) -> &'static str;
    /// Returns the lab with the hosts.
    fn lab(&self) -> &Lab;
    /// Returns the names of the hosts that vote.
    fn members(&self) -> Vec<&str>;
    /// Returns the leader's host, as reported by the host `asked`.
    fn leader(&self, asked: &str) -> Result<String>;
    /// Returns whether all hosts are connected.
    fn is_whole(&self) -> bool;
    /// Sends a small change to a host. Returns after a quorum has stored it on disk.
    fn write(&self, host: &str, name: &str) -> Result<()>;
    /// Kills a host's daemon with SIGKILL.
    fn kill(&self, host: &str) -> Result<()>;
    /// Starts a host's daemon again.
    fn start(&self, host: &str) -> Result<()>;

    /// Waits until all hosts are connected.
    fn await_whole(&self) -> Result<()> {
        await_until("every host is in touch", || self.is_whole())
    }
}

/// Servers that also run services.
pub trait Swarm: Quorum {
    /// Returns the command line program, connected to the first manager. It must support Docker's commands.
    fn command(&self) -> Result<Command>;
    /// Returns the socket of Docker's API on the first manager.
    fn docker_socket(&self) -> Result<PathBuf>;
    /// Returns whether the last update of a service is complete.
    fn is_updated(&self, service: &str) -> Result<bool>;
    /// Returns the container of a service's only task, as a name or id for `exec`.
    fn container(&self, service: &str) -> Result<String>;
    /// Returns the host of each running task of a service, as reported by the first manager's API.
    fn running(&self, service: &str) -> Result<Vec<String>>;
    /// Returns the number of containers on a host in any state, as reported by its API.
    fn containers(&self, host: &str) -> Result<usize>;
    /// Returns the names of the hosts that are not managers.
    fn workers(&self) -> Vec<&str>;

    /// Runs the command line program and returns its output.
    fn cli(&self, args: &[&str]) -> Result<String> {
        let output = self.command()?.args(args).output()?;
        if !output.status.success() {
            bail!("{} {}: {}", self.name(), args.join(" "), String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Deploys a stack without waiting until it runs.
    fn deploy(&self, file: &str, stack: &str) -> Result<()> {
        self.cli(&["stack", "deploy", "--resolve-image", "never", "--compose-file", file, stack]).map(drop)
    }

    /// Returns the name or id of the image for services.
    fn image(&self) -> &str {
        IMAGE
    }

    /// Creates a service that only sleeps, without waiting until it runs.
    fn create(&self, service: &str, flags: &[&str]) -> Result<()> {
        let head = ["service", "create", "--detach", "--quiet", "--no-resolve-image", "--name", service];
        // As process 1 of the container, `sleep` ignores SIGTERM. A short grace period saves time.
        let quick = ["--stop-grace-period", "100ms"];
        self.cli(&[&head, &quick[..], flags, &[self.image(), "sleep", "100000"]].concat()).map(drop)
    }

    /// Removes a service and waits until all containers are removed.
    fn remove(&self, service: &str) -> Result<()> {
        self.cli(&["service", "rm", service])?;
        self.await_empty()
    }

    /// Waits until no host has a container.
    fn await_empty(&self) -> Result<()> {
        let hosts: Vec<&str> = self.members().into_iter().chain(self.workers()).collect();
        let is_gone = |host: &&str| self.containers(host).is_ok_and(|count| count == 0);
        await_until("the containers are gone", || hosts.iter().all(is_gone))?;
        // Wait a little longer, so that the rest of the cleanup does not affect the next measurement.
        std::thread::sleep(Duration::from_millis(500));
        Ok(())
    }

    /// Waits until `count` tasks of a service run on hosts other than `but`. Returns their hosts.
    fn await_running(&self, service: &str, count: usize, but: Option<&str>) -> Result<Vec<String>> {
        let began = Instant::now();
        let period = if count < 10 { Duration::from_millis(2) } else { Duration::from_millis(20) };
        loop {
            let mut hosts = self.running(service)?;
            hosts.retain(|host| Some(host.as_str()) != but);
            if hosts.len() == count {
                return Ok(hosts);
            }
            if began.elapsed() > PATIENCE {
                bail!("{}: {} of {count} tasks of {service} run after {PATIENCE:?}", self.name(), hosts.len());
            }
            std::thread::sleep(period);
        }
    }
}

/// Waits for a condition whose duration is not measured.
pub fn await_until(what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > PATIENCE {
            bail!("{what}: not within {PATIENCE:?}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
