//! The lab: hosts as network namespaces on one machine. Each host runs the real binary.
//!
//! A host has its own network, mount and UTS namespace (which survive its processes), a disk, a run folder, a cgroup
//! parent, and a link to a switch. Rules on the switch can cut links. Everything that a lab creates can be found by its
//! name, so other processes can remove it later.

pub mod backup;
pub mod browser;
pub mod cgroup;
pub mod cluster;
mod command;
pub mod disk;
pub mod docker;
mod files;
mod host;
mod listeners;
mod lists;
pub mod load;
mod outside;
pub mod page;
pub mod postgres;
mod process;
mod remove;
pub mod ssh;
mod started;
pub mod switch;
pub mod volume;
mod wait;
pub mod wan;

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, Result, bail, ensure};

pub use self::command::{Output, feed, without_waits};
pub use self::files::{binary, built, client_folder, image};
pub use self::host::Host;
pub use self::listeners::await_listeners;
pub use self::outside::{NameServer, OUTSIDE, within};
pub use self::process::Identity as Process;
pub use self::remove::{NOT_GONE, gc, names, remove};
pub use self::wait::{patience, until};

/// Network part of all addresses. 10.99.0.0/24 and fd99::/64 exist only inside a lab.
const SUBNET_V4: &str = "10.99.0";
const SUBNET_V6: &str = "fd99::";
/// Last part of the client's address. Hosts with a daemon have lower numbers, and other neighbours higher ones.
const CLIENT: u8 = 100;
/// Last part of the switch's address, which is every host's default gateway.
const GATEWAY: u8 = 254;

/// Hosts on a switch. Dropping the lab removes everything, unless it was created with [`Builder::kept`].
pub struct Lab {
    name: String,
    hosts: Vec<Host>,
    is_kept: bool,
    is_opened: bool,
}

/// Settings for a new lab.
pub struct Builder {
    name: Option<String>,
    hosts: Vec<String>,
    neighbours: Vec<String>,
    binary: Option<PathBuf>,
    daemon_args: Vec<String>,
    is_kept: bool,
}

impl Builder {
    /// Sets the hosts that run the daemon. The first one gets the address 10.99.0.1.
    #[must_use]
    pub fn hosts<S: Into<String>>(mut self, names: impl IntoIterator<Item = S>) -> Self {
        self.hosts = names.into_iter().map(Into::into).collect();
        self
    }

    /// Adds hosts that run no daemon, in addition to the client, such as a registry. The first one gets the address
    /// 10.99.0.101.
    #[must_use]
    pub fn neighbours<S: Into<String>>(mut self, names: impl IntoIterator<Item = S>) -> Self {
        self.neighbours = names.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the binary for the daemon and the command line. The default is the result of [`binary`].
    #[must_use]
    pub fn binary(mut self, path: impl Into<PathBuf>) -> Self {
        self.binary = Some(path.into());
        self
    }

    /// Sets arguments for every daemon, such as `--insecure-registry registry:5000`.
    #[must_use]
    pub fn daemon_args<S: Into<String>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.daemon_args = args.into_iter().map(Into::into).collect();
        self
    }

    /// Keeps the lab after this process ends, until [`remove`] is called with its name.
    #[must_use]
    pub fn kept(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self.is_kept = true;
        self
    }

    /// Creates the hosts, without starting their daemons.
    ///
    /// # Errors
    /// Returns an error if the process does not run as root, if a name is invalid, if a lab with this name exists, or
    /// if the kernel refuses an operation.
    pub fn build(self) -> Result<Lab> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        ensure!(nix::unistd::geteuid().is_root(), "the lab makes namespaces, mounts and cgroups: run it as root");
        gc()?;
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = self.name.unwrap_or_else(|| format!("{}{count}", own_prefix()));
        check_name("lab", &name)?;
        ensure!(self.hosts.len() < usize::from(CLIENT), "at most {} hosts, not {}", CLIENT - 1, self.hosts.len());
        let numbered = (1_u8..).zip(&self.hosts).map(|(number, name)| (number, name.clone()));
        let others = std::iter::once("client".to_owned()).chain(self.neighbours);
        let plan: Vec<(u8, String)> = numbered.chain((CLIENT..GATEWAY).zip(others)).collect();
        for (index, (_, host)) in plan.iter().enumerate() {
            check_name("host", host)?;
            ensure!(plan.iter().take(index).all(|(_, other)| other != host), "two hosts are called {host}");
        }
        let binary = match self.binary {
            Some(path) => std::fs::canonicalize(&path).with_context(|| format!("no program at {}", path.display()))?,
            None => files::binary()?,
        };
        files::begin(&name, self.is_kept)?;
        // If a step fails after this line, dropping the lab removes everything that was created so far.
        let mut lab = Lab { name, hosts: Vec::new(), is_kept: false, is_opened: false };
        switch::make(&lab.name)?;
        let table: Vec<(String, u8)> = plan.iter().map(|(number, host)| (host.clone(), *number)).collect();
        for (number, host) in plan {
            let host = Host::new(&lab.name, &host, number, &binary, &self.daemon_args);
            host.save(&table)?;
            host.boot()?;
            lab.hosts.push(host);
        }
        lab.is_kept = self.is_kept;
        Ok(lab)
    }
}

impl Lab {
    /// Returns the settings for a new lab. The default hosts are m1, m2, m3, w1 and w2.
    #[must_use]
    pub fn builder() -> Builder {
        Builder {
            name: None,
            hosts: ["m1", "m2", "m3", "w1", "w2"].map(str::to_owned).to_vec(),
            neighbours: Vec::new(),
            binary: None,
            daemon_args: Vec::new(),
            is_kept: false,
        }
    }

    /// Opens a lab that another process created and kept. Dropping the result does not remove the lab.
    ///
    /// # Errors
    /// Returns an error if there is no lab with this name.
    pub fn open(name: &str) -> Result<Lab> {
        check_name("lab", name)?;
        let state = files::state(name);
        ensure!(state.is_dir(), "there is no lab called {name}");
        let mut hosts = Vec::new();
        for host in files::hosts(name)? {
            hosts.push(Host::load(name, &host)?);
        }
        hosts.sort_by_key(Host::number);
        Ok(Lab { name: name.to_owned(), hosts, is_kept: true, is_opened: true })
    }

    /// Returns the name of the lab. The names of its namespaces and cgroups start with it.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns all hosts in the order of their addresses, including the client and other neighbours.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the host called `name`.
    ///
    /// # Errors
    /// Returns an error with the names of all hosts if there is none.
    pub fn find(&self, name: &str) -> Result<&Host> {
        let host = self.hosts.iter().find(|h| h.name() == name);
        host.with_context(|| {
            let names: Vec<&str> = self.hosts.iter().map(Host::name).collect();
            format!("no host is called {name}; there are {}", names.join(", "))
        })
    }

    /// Returns the host called `name`.
    ///
    /// # Panics
    /// Panics if there is none. Use [`Lab::find`] for names that users enter.
    #[must_use]
    pub fn host(&self, name: &str) -> &Host {
        self.find(name).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns the client: a host without a daemon, at 10.99.0.100, which represents the world outside of the cluster.
    #[must_use]
    pub fn client(&self) -> &Host {
        self.host("client")
    }

    /// Drops all IP packets between two hosts. As behind a firewall, neighbour discovery still works.
    ///
    /// # Errors
    /// Returns an error if a host is unknown or the rule cannot be added.
    pub fn cut(&self, a: &str, b: &str) -> Result<()> {
        self.cut_oneway(a, b)?;
        self.cut_oneway(b, a)
    }

    /// Drops all IP packets from one host to another. Packets in the other direction still arrive.
    ///
    /// # Errors
    /// Returns the same errors as [`Lab::cut`].
    pub fn cut_oneway(&self, from: &str, to: &str) -> Result<()> {
        switch::cut(&self.name, self.find(from)?.name(), self.find(to)?.name())
    }

    /// Cuts the links between a host and all others.
    ///
    /// # Errors
    /// Returns the same errors as [`Lab::cut`].
    pub fn isolate(&self, name: &str) -> Result<()> {
        let others: Vec<&str> = self.hosts.iter().map(Host::name).filter(|other| *other != name).collect();
        others.into_iter().try_for_each(|other| self.cut(name, other))
    }

    /// Restores all links.
    ///
    /// # Errors
    /// Returns an error if the switch's rules cannot be changed.
    pub fn heal(&self) -> Result<()> {
        switch::heal(&self.name)
    }

    /// Copies the logs of all hosts and the state of their networks to a folder, and returns the folder.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be written.
    pub fn collect(&self) -> Result<PathBuf> {
        let folder = files::bundle(&self.name);
        for host in &self.hosts {
            host.collect(&folder.join(host.name()))?;
        }
        Ok(folder)
    }

    /// Removes the lab now.
    ///
    /// # Errors
    /// Returns an error if something could not be removed.
    pub fn down(mut self) -> Result<()> {
        self.is_kept = true; // `drop` has nothing left to do
        self.reap();
        remove(&self.name)
    }

    /// Kills and reaps the daemons that this process started, so that they do not stay zombies.
    fn reap(&self) {
        for host in &self.hosts {
            host.reap();
        }
    }

    fn show_failure(&self) {
        match self.collect() {
            Ok(folder) => {
                eprintln!("lab {}: logs are in {}", self.name, folder.display());
                for host in &self.hosts {
                    host.show_tail();
                }
            }
            Err(error) => eprintln!("lab {}: cannot collect the logs: {error:#}", self.name),
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.is_opened {
            self.show_failure();
        }
        if self.is_kept {
            return;
        }
        self.reap();
        if let Err(error) = remove(&self.name) {
            eprintln!("lab {}: {error:#}", self.name);
        }
    }
}

/// Returns the names of the labs that this process has created, except those that it keeps.
#[must_use]
pub fn own_names() -> Vec<String> {
    names().into_iter().filter(|name| name.starts_with(&own_prefix())).collect()
}

fn own_prefix() -> String {
    format!("rsl{}x", std::process::id())
}

/// Checks a name. Names become parts of paths, host names and interface names, which have at most 15 bytes.
fn check_name(what: &str, name: &str) -> Result<()> {
    let is_good = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.is_empty()
        || name.len() > 15
        || !name.chars().all(is_good)
        || !name.starts_with(|c: char| c.is_alphabetic())
    {
        bail!("invalid {what} name {name:?}: 1 to 15 of a-z, 0-9 and -, a letter first");
    }
    Ok(())
}

/// Returns an error with the command line and its output.
fn failure(line: &str, status: ExitStatus, said: &str) -> anyhow::Error {
    anyhow::anyhow!("`{line}` ended with {status}: {}", said.trim())
}

pub fn shown(path: &Path) -> String {
    path.display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_refused_if_it_cannot_be_an_interface_or_a_path() {
        for (name, is_good) in [
            ("m1", true),
            ("a-b", true),
            ("rsl4294967x0", true),
            ("", false),
            ("1m", false),
            ("M1", false),
            ("a/b", false),
            ("..", false),
            ("sixteen-letters-", false),
        ] {
            assert_eq!(check_name("host", name).is_ok(), is_good, "{name}");
        }
    }
}
