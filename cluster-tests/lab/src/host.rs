//! Host of a lab: its namespaces, disk and processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::Signal;

use super::command::{self, Output, tool};
use super::process::{self, Identity};
use super::wait::until;
use super::{SUBNET_V4, SUBNET_V6, cgroup, files, remove, shown, switch};

/// Run folder of the daemon, as the host sees it.
const RUN_DIR: &str = "/run/rswarm";
/// Folder with the lab's programs. It comes first in `PATH`.
const BIN_DIR: &str = "/run/lab/bin";
/// Default time limit for commands.
const DEADLINE: Duration = Duration::from_secs(60);
/// Name of the daemon's process on a host.
const DAEMON: &str = "daemon";

/// Script that runs first in the new namespaces of a host. It sets up the host's own /run, /sys, disk and host names.
const BOOT: &str = r#"
mount() { command mount -n "$@"; } # no notes in /run/mount, which changes under our feet
hostname "$1"; state=$2; disk=$3; binary=$4
others() { awk '$2 ~ /^\/run\/(netns|rswarm-lab)/ { print $2 }' /proc/self/mounts | sort -r; }
mount -t tmpfs -o mode=755 tmpfs "$disk/new"
mkdir -p "$disk/new/rswarm" "$disk/new/lab/bin" "$disk/new/lock"
ln -s "$binary" "$disk/new/lab/bin/rswarm"
mount --bind "$state/run" "$disk/new/rswarm"
# Another lab may go while we look: then the kernel has taken its mounts from here already.
error=$(others | xargs -r umount -n -l -c 2>&1) || [ -z "$(others)" ] || { echo "$error" >&2; exit 1; }
resolv=$(readlink -m /etc/resolv.conf)
mount --move "$disk/new" /run
mkdir -p "$(dirname "$resolv")"
[ -e "$resolv" ] || : > "$resolv"
mount --bind "$disk/etc/resolv.conf" "$resolv"
mount --bind "$disk/etc/hosts" /etc/hosts
mount --bind "$disk/etc/rswarm" /etc/rswarm
mount --bind "$disk/data" /var/lib/rswarm
mount -t sysfs sysfs "$disk/new"
mount --rbind /sys/fs/cgroup "$disk/new/fs/cgroup"
mount --move "$disk/new" /sys
"#;

/// Script that joins the cgroups named before `--` and then runs the command after it.
const ENTER: &str = r#"while [ "$1" != -- ]; do echo $$ > "$1"; shift; done; shift; exec "$@""#;

/// Script that changes to the caller's working directory, if it exists on the host, and then runs a command.
const THERE: &str = r#"cd "$0" 2>/dev/null || cd /; exec "$@""#;

#[derive(Debug)]
pub struct Host {
    lab: String,
    name: String,
    number: u8,
    binary: PathBuf,
    daemon_args: Vec<String>,
    /// Processes that this program started and must reap. The pids of all others are in files.
    children: Mutex<BTreeMap<String, Child>>,
}

/// Returns the name of a host's network namespace.
pub fn namespace(lab: &str, host: &str) -> String {
    format!("{lab}-{host}")
}

/// Returns the file that keeps the network namespace alive. The location is the same as with `ip netns`.
pub fn network_file(lab: &str, host: &str) -> PathBuf {
    Path::new("/run/netns").join(namespace(lab, host))
}

impl Host {
    pub(super) fn new(lab: &str, name: &str, number: u8, binary: &Path, daemon_args: &[String]) -> Host {
        Host {
            lab: lab.to_owned(),
            name: name.to_owned(),
            number,
            binary: binary.to_path_buf(),
            daemon_args: daemon_args.to_vec(),
            children: Mutex::default(),
        }
    }

    /// Saves the data for [`Host::load`], and writes the host's configuration files.
    pub(super) fn save(&self, table: &[(String, u8)]) -> Result<()> {
        for folder in ["data", "etc/rswarm", "new"] {
            std::fs::create_dir_all(self.disk().join(folder))?;
        }
        let config = format!("cgroup-parent = \"{}\"\n", self.cgroup_parent());
        std::fs::write(self.disk().join("etc/rswarm/config.toml"), config)?;
        std::fs::create_dir_all(self.state().join("run"))?;
        let mut text = format!("number {}\nbinary {}\n", self.number, self.binary.display());
        for arg in &self.daemon_args {
            text.push_str(&format!("arg {arg}\n"));
        }
        std::fs::write(self.state().join("host"), text)?;
        let mut hosts = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
        for (name, number) in table {
            hosts.push_str(&format!("{SUBNET_V4}.{number} {name}\n{SUBNET_V6}{number} {name}\n"));
        }
        std::fs::write(self.disk().join("etc/hosts"), hosts)?;
        // Queries for external names go to the client, where a test can answer them.
        let resolver = format!("nameserver {SUBNET_V4}.{}\noptions timeout:1 attempts:1\n", super::CLIENT);
        std::fs::write(self.disk().join("etc/resolv.conf"), resolver)?;
        Ok(())
    }

    /// Returns a host that another process created.
    pub(super) fn load(lab: &str, name: &str) -> Result<Host> {
        let path = files::state(lab).join(name).join("host");
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let (mut number, mut binary, mut args) = (None, PathBuf::new(), Vec::new());
        for (key, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            match key {
                "number" => number = value.parse().ok(),
                "binary" => binary = value.into(),
                "arg" => args.push(value.to_owned()),
                _ => bail!("{}: unknown line {key:?}", path.display()),
            }
        }
        let number = number.with_context(|| format!("{}: no number", path.display()))?;
        Ok(Host::new(lab, name, number, &binary, &args))
    }

    /// Creates the namespaces and connects the host to the switch.
    pub(super) fn boot(&self) -> Result<()> {
        let namespace = namespace(&self.lab, &self.name);
        let state = self.state();
        tool(&["ip", "netns", "add", &namespace])?;
        switch::plug(&self.lab, &self.name, &namespace, self.number)?;
        cgroup::make(&self.lab, &self.name)?;
        // /run is in memory, as on a real host. It is mounted here, so that its sockets are also reachable from outside
        // of the host.
        let run = state.join("run");
        tool(&["mount", "-t", "tmpfs", "-o", "mode=755", "rswarm-lab", &shown(&run)])?;
        for file in ["mnt", "uts"] {
            std::fs::write(state.join(file), "")?;
        }
        let network = format!("--net={}", network_file(&self.lab, &self.name).display());
        let mount = format!("--mount={}", state.join("mnt").display());
        let uts = format!("--uts={}", state.join("uts").display());
        let (binary, disk) = (shown(&self.binary), shown(&self.disk()));
        let words = ["nsenter", &network, "unshare", &mount, &uts, "--propagation", "private", "sh", "-e", "-c", BOOT];
        let line = format!("booting {}", self.name);
        let mut processor = 0;
        loop {
            let mut command = Command::new("taskset");
            command.args(["--cpu-list", &processor.to_string()]).args(words);
            command.args(["boot", &self.name, &shown(&state), &disk, &binary]);
            let output = command::run(command.env("PATH", command::path()), &line, DEADLINE)?;
            processor += 1;
            // In Linux 6.18, `unshare --mount` can fail depending on the CPU, because namespaces are numbered for each
            // CPU separately. Retry on another CPU.
            let is_misnumbered = output.stderr.contains("unshare: mount") && output.stderr.contains("Invalid argument");
            if !is_misnumbered || processor == std::thread::available_parallelism()?.get() {
                return output.text().map(drop);
            }
            let _ = tool(&["umount", &shown(&state.join("uts"))]);
        }
    }

    /// Returns the name of the host, which is also its host name and the name of its port on the switch.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn number(&self) -> u8 {
        self.number
    }

    /// Returns the IPv4 address on `eth0`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{SUBNET_V4}.{}", self.number)
    }

    /// Returns the IPv6 address on `eth0`.
    #[must_use]
    pub fn address_v6(&self) -> String {
        format!("{SUBNET_V6}{}", self.number)
    }

    /// Returns the file that keeps the host's network namespace alive.
    #[must_use]
    pub fn network(&self) -> PathBuf {
        network_file(&self.lab, &self.name)
    }

    /// Returns the path of the data folder from outside of the host. On the host, it is `/var/lib/rswarm`.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.disk().join("data")
    }

    /// Returns the path of the daemon's socket from outside of the host. On the host, it is `/run/rswarm/rswarm.sock`.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.state().join("run/rswarm.sock")
    }

    /// Returns the cgroup parent for containers, as set in the host's configuration file.
    #[must_use]
    pub fn cgroup_parent(&self) -> String {
        cgroup::parent(&self.lab, &self.name)
    }

    /// Returns the processes called `name` in the containers on this host. After a restart, a process is a different
    /// one. Forks do not count, because a server's fork for a request may outlive the answer.
    #[must_use]
    pub fn container_processes(&self, name: &str) -> BTreeSet<Identity> {
        let parent = self.cgroup_parent();
        let below = format!(":{parent}/");
        // The host's own processes are in the cgroup `system`.
        let is_contained = |pid: u32| {
            let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            cgroups.lines().filter_map(|line| line.split_once(&below)).any(|(_, leaf)| leaf != "system")
        };
        let named = |pid: u32| process::called(pid).as_deref() == Some(name);
        let found = cgroup::processes(&parent).into_iter().filter(|pid| is_contained(*pid) && named(*pid));
        found.filter(|pid| !process::is_fork(*pid)).filter_map(Identity::of).collect()
    }

    /// Waits until the programs in the containers of all the lab's hosts have finished starting.
    ///
    /// # Errors
    /// Returns an error if the time runs out.
    pub fn await_programs(&self) -> Result<()> {
        super::started::await_programs(&self.lab)
    }

    /// Returns the log file of the daemon or of a process from [`Host::spawn`].
    #[must_use]
    pub fn log(&self, name: &str) -> PathBuf {
        self.disk().join(format!("{name}.log"))
    }

    fn state(&self) -> PathBuf {
        files::state(&self.lab).join(&self.name)
    }

    fn disk(&self) -> PathBuf {
        files::disk(&self.lab).join(&self.name)
    }

    /// Starts the daemon with the lab's arguments and additional ones. Use [`Host::await_socket`] to wait until it is
    /// ready.
    ///
    /// # Errors
    /// Returns an error if the daemon is already running or cannot be started.
    pub fn start_daemon(&self, more: &[&str]) -> Result<()> {
        let (binary, args) = (shown(&self.binary), self.daemon_args.iter().map(String::as_str));
        let mut words = vec![binary.as_str(), "daemon"];
        words.extend(args.chain(more.iter().copied()));
        self.spawn(DAEMON, &words)
    }

    /// Waits until the daemon accepts connections on its socket.
    ///
    /// # Errors
    /// Returns an error with the end of the daemon's log if the time runs out.
    pub fn await_socket(&self, deadline: Duration) -> Result<Duration> {
        let socket = self.socket();
        let answers = || std::os::unix::net::UnixStream::connect(&socket).is_ok();
        until(&format!("{}: the daemon answers", self.name), deadline, answers)
            .with_context(|| format!("the daemon's log ends with:\n{}", self.tail(DAEMON)))
    }

    /// Returns whether the daemon's process exists, even if it is paused.
    #[must_use]
    pub fn is_daemon_running(&self) -> bool {
        self.daemon().is_ok_and(|process| process.is_alive())
    }

    /// Returns the daemon's process id outside of the host.
    ///
    /// # Errors
    /// Returns an error if the daemon is not running.
    pub fn daemon_pid(&self) -> Result<u32> {
        let process = self.daemon()?;
        ensure!(process.is_alive(), "the daemon of {} does not run", self.name);
        Ok(process.pid)
    }

    /// Kills the daemon with SIGKILL and waits until it has ended. Shims, netd and containers keep running.
    ///
    /// # Errors
    /// Returns an error if the daemon is not running.
    pub fn sigkill_daemon(&self) -> Result<()> {
        self.end_daemon(Signal::SIGKILL, Duration::from_secs(10))
    }

    /// Stops the daemon with SIGTERM and waits until it has ended.
    ///
    /// # Errors
    /// Returns an error if the daemon is not running or does not end in time.
    pub fn stop_daemon(&self, deadline: Duration) -> Result<()> {
        self.end_daemon(Signal::SIGTERM, deadline)
    }

    /// Pauses the daemon with SIGSTOP. Its connections stay open, but it does not answer.
    ///
    /// # Errors
    /// Returns an error if the daemon is not running.
    pub fn pause(&self) -> Result<()> {
        self.daemon()?.signal(Signal::SIGSTOP)
    }

    /// Continues a paused daemon.
    ///
    /// # Errors
    /// Returns an error if the daemon is not running.
    pub fn resume(&self) -> Result<()> {
        self.daemon()?.signal(Signal::SIGCONT)
    }

    /// Kills the daemon if it is running, and starts it again on the same disk, only with the lab's arguments.
    ///
    /// # Errors
    /// Returns an error if the daemon cannot be started.
    pub fn restart(&self) -> Result<()> {
        if self.is_daemon_running() {
            self.sigkill_daemon()?;
        }
        self.start_daemon(&[])
    }

    /// Simulates a power failure: removes the network link first, so that the processes cannot announce their end, and
    /// then all processes, namespaces and mounts. The disk stays.
    ///
    /// # Errors
    /// Returns an error if something could not be removed.
    pub fn power_off(&self) -> Result<()> {
        remove::power_off(&self.lab, &self.name)?;
        self.reap();
        Ok(())
    }

    /// Tells the daemon that the host shuts down, and turns the host off when the daemon has ended.
    ///
    /// # Errors
    /// Returns an error if the daemon does not end in time.
    pub fn shut_down(&self) -> Result<()> {
        self.end_daemon(Signal::SIGPWR, 3 * DEADLINE)?;
        self.power_off()
    }

    /// Boots the host after [`Host::power_off`], without starting the daemon.
    ///
    /// # Errors
    /// Returns an error if the namespaces cannot be created.
    pub fn power_on(&self) -> Result<()> {
        self.boot()
    }

    /// Runs the command line program with this host's daemon.
    ///
    /// # Errors
    /// Returns an error if the program cannot be run or does not end within a minute. If it fails, the output contains
    /// its exit code and errors.
    pub fn rswarm(&self, args: &[&str]) -> Result<Output> {
        let binary = shown(&self.binary);
        let socket = format!("unix://{RUN_DIR}/rswarm.sock");
        self.exec(&[&[binary.as_str(), "-H", &socket], args].concat())
    }

    /// Runs a command on this host.
    ///
    /// # Errors
    /// Returns an error if the command cannot be run or does not end within a minute. If it fails, the output contains
    /// its exit code and errors.
    pub fn exec(&self, args: &[&str]) -> Result<Output> {
        self.exec_within(args, DEADLINE)
    }

    /// Like [`Host::exec`], for a command that may start containers. Also waits for their programs.
    ///
    /// # Errors
    /// Returns the errors of [`Host::exec`] and [`Host::await_programs`].
    pub fn exec_and_await(&self, args: &[&str]) -> Result<Output> {
        let output = self.exec(args)?;
        self.await_programs()?;
        Ok(output)
    }

    /// Runs a command on this host with a time limit.
    ///
    /// # Errors
    /// Returns the same errors as [`Host::exec`].
    pub fn exec_within(&self, args: &[&str], deadline: Duration) -> Result<Output> {
        let line = format!("{}: {}", self.name, args.join(" "));
        command::run(&mut self.command(args)?, &line, deadline)
    }

    /// Requests a URL from this host and returns the body. The time limit is five seconds.
    ///
    /// # Errors
    /// Returns an error if there is no answer, or if its status is 400 or above.
    pub fn curl(&self, url: &str) -> Result<String> {
        self.exec(&["curl", "--silent", "--show-error", "--fail", "--max-time", "5", url])?.text()
    }

    /// Returns a command that runs on this host. The caller starts it and sets its streams.
    ///
    /// # Errors
    /// Returns an error if the host is off.
    pub fn command(&self, args: &[&str]) -> Result<Command> {
        let state = self.state();
        let network = network_file(&self.lab, &self.name);
        ensure!(network.exists(), "host {} is off", self.name);
        let mut command = Command::new("sh");
        command.args(["-c", ENTER, "enter"]).args(cgroup::make(&self.lab, &self.name)?).arg("--");
        command.arg("nsenter").arg(format!("--net={}", network.display()));
        command.arg(format!("--mount={}", state.join("mnt").display()));
        command.arg(format!("--uts={}", state.join("uts").display()));
        command.args(["sh", "-c", THERE]).arg(std::env::current_dir().unwrap_or_default()).args(args);
        command.env("PATH", format!("{BIN_DIR}:{}", command::path()));
        command.env("RSWARM_HOST", format!("unix://{RUN_DIR}/rswarm.sock"));
        Ok(command)
    }

    /// Starts a process that runs until the lab is removed or [`Host::kill`] is called with this name. Its output goes
    /// to [`Host::log`].
    ///
    /// # Errors
    /// Returns an error if a process with this name is already running, or if it cannot be started.
    pub fn spawn(&self, name: &str, args: &[&str]) -> Result<()> {
        let file = self.pid_file(name);
        ensure!(Identity::read(&file).is_none_or(|p| !p.is_alive()), "{name} runs on {} already", self.name);
        let log = OpenOptions::new().create(true).append(true).open(self.log(name))?;
        let mut command = self.command(args)?;
        command.current_dir("/").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = command.spawn().with_context(|| format!("cannot start {name} on {}", self.name))?;
        let process = Identity::of(child.id()).with_context(|| format!("{name} ended at once on {}", self.name))?;
        if let Some(mut old) = self.children().insert(name.to_owned(), child) {
            old.wait()?;
        }
        process.write(&file)
    }

    /// Returns the id of a process from [`Host::spawn`] outside of the host.
    ///
    /// # Errors
    /// Returns an error if it was not started.
    pub fn pid(&self, name: &str) -> Result<u32> {
        Ok(self.process(name)?.pid)
    }

    /// Kills a process from [`Host::spawn`] and waits until it has ended.
    ///
    /// # Errors
    /// Returns an error if it is not running.
    pub fn kill(&self, name: &str) -> Result<()> {
        self.end(name, Signal::SIGKILL, Duration::from_secs(10))
    }

    fn end_daemon(&self, signal: Signal, deadline: Duration) -> Result<()> {
        self.end(DAEMON, signal, deadline)
    }

    fn end(&self, name: &str, signal: Signal, deadline: Duration) -> Result<()> {
        let process = self.process(name)?;
        process.signal(signal)?;
        until(&format!("{}: {name} has ended by {signal}", self.name), deadline, || !process.is_alive())?;
        if let Some(mut child) = self.children().remove(name) {
            child.wait()?;
        }
        Ok(())
    }

    fn daemon(&self) -> Result<Identity> {
        self.process(DAEMON)
    }

    fn process(&self, name: &str) -> Result<Identity> {
        Identity::read(&self.pid_file(name)).with_context(|| format!("{name} was never started on {}", self.name))
    }

    fn pid_file(&self, name: &str) -> PathBuf {
        self.state().join(format!("{name}.pid"))
    }

    fn children(&self) -> MutexGuard<'_, BTreeMap<String, Child>> {
        self.children.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Kills and reaps the processes that this program started.
    pub(super) fn reap(&self) {
        for (name, mut child) in std::mem::take(&mut *self.children()) {
            let _ = child.kill();
            if let Err(error) = child.wait() {
                eprintln!("lab: {}: {name}: {error}", self.name);
            }
        }
    }

    /// Copies the logs to a folder and saves the state of the network there.
    pub(super) fn collect(&self, folder: &Path) -> Result<()> {
        std::fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
        for entry in std::fs::read_dir(self.disk())?.flatten() {
            if entry.path().extension().is_some_and(|e| e == "log") && entry.path().is_file() {
                std::fs::copy(entry.path(), folder.join(entry.file_name()))?;
            }
        }
        let mut text = String::new();
        for line in [
            "ip -d address",
            "ip route show table all",
            "ip rule",
            "ip netns",
            "bridge fdb",
            "nft list ruleset",
            "ss -anp",
            "ps axf",
        ] {
            let words: Vec<&str> = line.split(' ').collect();
            let said = match self.exec(&words) {
                Ok(output) => output.stdout + &output.stderr,
                Err(error) => format!("{error:#}\n"),
            };
            text.push_str(&format!("$ {line}\n{said}\n"));
        }
        Ok(std::fs::write(folder.join("network.txt"), text)?)
    }

    /// Prints the end of the daemon's log, if the log exists.
    pub(super) fn show_tail(&self) {
        if self.log(DAEMON).exists() {
            eprintln!("-- {}: the daemon's log ends with:\n{}", self.name, self.tail(DAEMON));
        }
    }

    fn tail(&self, name: &str) -> String {
        let text = std::fs::read(self.log(name)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }
}
