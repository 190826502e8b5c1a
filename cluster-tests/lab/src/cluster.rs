//! Cluster on the hosts of a lab, for tests. The functions run command lines like a user would, and panic if a command
//! fails that must succeed.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

pub use super::lists::{Node, Task};
use super::{Host, Lab, Output, Process, image, lists, until};

/// Maximum time for a condition. The slowest machine needs only a fraction of it.
const DEADLINE: Duration = Duration::from_secs(90);
/// Name of the test image in its archive.
pub const BUSYBOX: &str = "busybox:1.35";
/// Command for a [`BUSYBOX`] container that serves web pages on port 80. They contain the names of the container and
/// the client.
pub const HTTPD: &str = "httpd -f -p 80 -h /www";

/// Address family that the hosts use between each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Underlay {
    V4,
    V6,
}

impl Underlay {
    fn address(self, host: &Host) -> String {
        match self {
            Self::V4 => host.address(),
            Self::V6 => host.address_v6(),
        }
    }
}

/// Cluster with managers `m1…` and workers `w1…`. Each host runs a daemon.
pub struct Cluster {
    pub lab: Lab,
    managers: Vec<String>,
    workers: Vec<String>,
    underlay: Underlay,
}

/// Result of a command that was refused.
#[derive(Debug, Clone)]
pub struct Refusal {
    pub code: i32,
    /// Standard error of the command.
    pub text: String,
}

impl Refusal {
    /// Checks the exit code, and that the text contains all `words`.
    ///
    /// # Panics
    /// Panics if one of them is wrong.
    #[track_caller]
    pub fn says(&self, code: i32, words: &[&str]) {
        for word in words {
            assert!(self.text.contains(word), "{word:?} is not in: {}", self.text);
        }
        assert_eq!(self.code, code, "{}", self.text);
    }
}

/// Splits a command line at spaces. Quotes (`'…'`) keep a word with spaces together.
#[must_use]
pub fn words(line: &str) -> Vec<String> {
    let (mut all, mut word, mut is_quoted, mut has_word) = (Vec::new(), String::new(), false, false);
    for c in line.chars() {
        match c {
            '\'' => (is_quoted, has_word) = (!is_quoted, true),
            ' ' if !is_quoted => {
                if has_word {
                    all.push(std::mem::take(&mut word));
                }
                has_word = false;
            }
            _ => {
                word.push(c);
                has_word = true;
            }
        }
    }
    if has_word {
        all.push(word);
    }
    all
}

/// Runs `rswarm LINE` on a host. If the command fails, the output contains its exit code and errors.
///
/// # Panics
/// Panics if the command cannot be run.
#[track_caller]
pub fn rswarm(host: &Host, line: &str) -> Output {
    let words = words(line);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match host.rswarm(&words) {
        Ok(output) => output,
        Err(error) => panic!("{}: rswarm {line}: {error:#}", host.name()),
    }
}

/// Runs `rswarm LINE` on a host and returns its standard output. Also waits for the programs in new containers.
///
/// # Panics
/// Panics if the command fails.
#[track_caller]
pub fn must(host: &Host, line: &str) -> String {
    let output = rswarm(host, line);
    assert!(
        output.is_success(),
        "{}$ rswarm {line}\nended with {}\n{}{}",
        host.name(),
        output.status,
        output.stdout,
        output.stderr
    );
    host.await_programs().unwrap_or_else(|error| panic!("{error:#}"));
    output.stdout
}

/// Runs `rswarm LINE` on a host, where it must fail.
///
/// # Panics
/// Panics if the command succeeds or is killed.
#[track_caller]
pub fn refused(host: &Host, line: &str) -> Refusal {
    let output = rswarm(host, line);
    assert!(!output.is_success(), "{}$ rswarm {line}\nwas not refused\n{}", host.name(), output.stdout);
    let code = output.status.code().unwrap_or(-1);
    assert!(output.stderr.contains("error: "), "{}$ rswarm {line}\n{code}: {}", host.name(), output.stderr);
    Refusal { code, text: output.stderr }
}

impl Cluster {
    /// Creates the hosts, starts the daemons, forms the cluster and loads [`BUSYBOX`] on each host.
    ///
    /// # Panics
    /// Panics if a step fails.
    #[must_use]
    pub fn new(managers: usize, workers: usize) -> Cluster {
        Cluster::with(managers, workers, &[])
    }

    /// Like [`Cluster::new`], with arguments for every daemon.
    ///
    /// # Panics
    /// Panics if a step fails.
    #[must_use]
    pub fn with(managers: usize, workers: usize, daemon_args: &[&str]) -> Cluster {
        Cluster::form(managers, workers, daemon_args, Underlay::V4).unwrap_or_else(|error| panic!("{error:#}"))
    }

    /// Like [`Cluster::new`], with hosts that only have IPv6 addresses.
    ///
    /// # Panics
    /// Panics if a step fails.
    #[must_use]
    pub fn over_ipv6(managers: usize, workers: usize) -> Cluster {
        Cluster::form(managers, workers, &[], Underlay::V6).unwrap_or_else(|error| panic!("{error:#}"))
    }

    fn form(managers: usize, workers: usize, daemon_args: &[&str], underlay: Underlay) -> Result<Cluster> {
        let named = |letter: char, count: usize| (1..=count).map(move |n| format!("{letter}{n}")).collect();
        let (managers, workers): (Vec<String>, Vec<String>) = (named('m', managers), named('w', workers));
        let hosts = managers.iter().chain(&workers).cloned();
        let lab = Lab::builder().hosts(hosts).daemon_args(daemon_args.iter().copied()).build()?;
        let cluster = Cluster { lab, managers, workers, underlay };
        for name in cluster.names() {
            let host = cluster.host(name);
            if underlay == Underlay::V6 {
                host.exec(&["ip", "-4", "address", "flush", "dev", "eth0"])?.text()?;
            }
            start(host)?;
        }
        let first = cluster.host("m1");
        must(first, &format!("init --advertise-addr {}", underlay.address(first)));
        for name in cluster.names().skip(1) {
            cluster.join(name)?;
        }
        let (nodes, voters) = (cluster.names().count(), cluster.managers.len());
        cluster.until("every node is Ready", || {
            let nodes_now = cluster.nodes_as_seen_by("m1");
            let in_touch = nodes_now.iter().filter(|n| n.manager == "Leader" || n.manager == "Reachable").count();
            nodes_now.iter().filter(|n| n.status == "Ready").count() == nodes && in_touch == voters
        });
        for name in cluster.names() {
            load(cluster.host(name), "busybox")?;
        }
        Ok(cluster)
    }

    /// Returns a cluster for hosts whose disks already contain one. `m1…` are its managers, and `w1…` have not joined
    /// yet. No daemon is running.
    #[must_use]
    pub fn on_disks(lab: Lab) -> Cluster {
        let named = |letter| {
            let names = lab.hosts().iter().map(|host| host.name().to_owned());
            names.filter(|name| name.starts_with(letter)).collect()
        };
        let (managers, workers) = (named('m'), named('w'));
        Cluster { lab, managers, workers, underlay: Underlay::V4 }
    }

    /// Joins a host whose daemon is running. The first letter of its name determines the role.
    ///
    /// # Errors
    /// Returns an error if the join is refused.
    pub fn join(&self, name: &str) -> Result<()> {
        let host = self.lab.find(name)?;
        let manager = self.any_manager().context("no manager's daemon runs")?;
        let role = if name.starts_with('m') { "manager" } else { "worker" };
        let token = rswarm(manager, &format!("join-token --quiet {role}")).text()?;
        let (own, theirs) = (self.underlay.address(host), self.underlay.address(manager));
        let manager = if theirs.contains(':') { format!("[{theirs}]:2377") } else { format!("{theirs}:2377") };
        let line = format!("join --token {} --advertise-addr {own} {manager}", token.trim());
        rswarm(host, &line).text().map(drop)
    }

    /// Returns the names of all hosts, managers first.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.managers.iter().chain(&self.workers).map(String::as_str)
    }

    /// Returns the names of the hosts that are workers at the beginning.
    pub fn workers(&self) -> impl Iterator<Item = &str> {
        self.workers.iter().map(String::as_str)
    }

    /// Returns the host with this name.
    ///
    /// # Panics
    /// Panics if there is none.
    #[must_use]
    #[track_caller]
    pub fn host(&self, name: &str) -> &Host {
        self.lab.host(name)
    }

    fn any_manager(&self) -> Option<&Host> {
        self.managers.iter().map(|name| self.host(name)).find(|host| host.is_daemon_running())
    }

    /// Returns a manager whose daemon is running.
    ///
    /// # Panics
    /// Panics if there is none.
    #[must_use]
    #[track_caller]
    pub fn manager(&self) -> &Host {
        let Some(host) = self.any_manager() else { panic!("no manager's daemon runs") };
        host
    }

    /// Runs `rswarm LINE` on a manager and returns its standard output.
    ///
    /// # Panics
    /// Panics if the command fails.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        must(self.manager(), line)
    }

    /// Creates a service and waits until it runs. Monitors new tasks only for 300 ms instead of five seconds, to save
    /// time.
    ///
    /// # Panics
    /// Panics if the command fails.
    #[track_caller]
    pub fn create(&self, line: &str) -> String {
        self.run(&format!("service create --update-monitor 300ms --rollback-monitor 300ms {line}"))
    }

    /// Waits until `condition` is true, and then for the programs in new containers.
    ///
    /// # Panics
    /// Panics with the state of the cluster if the time runs out.
    #[track_caller]
    pub fn until(&self, what: &str, condition: impl FnMut() -> bool) -> Duration {
        match until(what, DEADLINE, condition).and_then(|took| self.lab.client().await_programs().map(|()| took)) {
            Ok(took) => took,
            Err(error) => panic!("{error:#}\n{}", self.state()),
        }
    }

    /// Checks that `condition` stays true for `time`.
    ///
    /// # Panics
    /// Panics with the state of the cluster if it becomes false.
    #[track_caller]
    pub fn throughout(&self, what: &str, time: Duration, mut condition: impl FnMut() -> bool) {
        let began = std::time::Instant::now();
        while began.elapsed() < time {
            assert!(condition(), "{what}: not so after {:.1} s\n{}", began.elapsed().as_secs_f64(), self.state());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the nodes as a host lists them, or nothing if it cannot.
    #[must_use]
    pub fn nodes_as_seen_by(&self, name: &str) -> Vec<Node> {
        lists::nodes(self.host(name)).unwrap_or_default()
    }

    /// Returns a node as a running manager sees it.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<Node> {
        self.nodes_as_seen_by(self.any_manager()?.name()).into_iter().find(|node| node.name == name)
    }

    /// Returns whether a running manager reports a node as ready.
    #[must_use]
    pub fn is_ready(&self, name: &str) -> bool {
        self.node(name).is_some_and(|node| node.status == "Ready")
    }

    /// Returns whether a running manager reports a node as down.
    #[must_use]
    pub fn is_down(&self, name: &str) -> bool {
        self.node(name).is_some_and(|node| node.status == "Down")
    }

    /// Returns the name of the leader, as reported by a running manager.
    #[must_use]
    pub fn leader(&self) -> Option<String> {
        let nodes = self.nodes_as_seen_by(self.any_manager()?.name());
        nodes.into_iter().find(|node| node.manager == "Leader").map(|node| node.name)
    }

    /// Returns all tasks of a service, including ended ones. Empty if no manager answers.
    #[must_use]
    pub fn tasks(&self, service: &str) -> Vec<Task> {
        self.any_manager().and_then(|manager| lists::tasks(manager, service).ok()).unwrap_or_default()
    }

    /// Returns the tasks of a service that are running and should run.
    #[must_use]
    pub fn running(&self, service: &str) -> Vec<Task> {
        let mut tasks = self.tasks(service);
        tasks.retain(Task::is_running);
        tasks
    }

    /// Returns the names of the nodes on which a service's tasks are running.
    #[must_use]
    pub fn nodes_of(&self, service: &str) -> BTreeSet<String> {
        self.running(service).into_iter().map(|task| task.node).collect()
    }

    /// Waits until exactly `count` tasks of a service are running, and all others have ended.
    ///
    /// # Panics
    /// Panics if the time runs out.
    #[track_caller]
    pub fn await_running(&self, service: &str, count: usize) -> Vec<Task> {
        let mut running = Vec::new();
        self.until(&format!("{count} of {service} run"), || {
            let (living, ended): (Vec<_>, Vec<_>) = self.tasks(service).into_iter().partition(|t| !t.has_ended());
            drop(ended);
            running = living;
            running.len() == count && running.iter().all(Task::is_running)
        });
        running
    }

    /// Returns the container processes called `name` on all hosts, each with its host.
    #[must_use]
    pub fn processes(&self, name: &str) -> BTreeSet<(String, Process)> {
        let hosts = self.names().map(|host| self.host(host));
        hosts.flat_map(|host| host.container_processes(name).into_iter().map(|p| (host.name().to_owned(), p))).collect()
    }

    /// Returns the answer from a host's published port, or `None` if there is none within a second.
    #[must_use]
    pub fn visit(&self, host: &str, port: u16, path: &str) -> Option<String> {
        let url = format!("http://{}:{port}/{path}", self.host(host).address());
        let output = self.lab.client().exec(&["curl", "--silent", "--fail", "--max-time", "1", &url]);
        output.ok()?.text().ok().map(|text| text.trim().to_owned())
    }

    /// Returns the newest running container of a service on a host, by its id in `rswarm ps`.
    #[must_use]
    pub fn container(&self, host: &str, service: &str) -> Option<String> {
        let output = rswarm(self.host(host), &format!("ps --quiet --no-trunc --filter service={service}"));
        output.text().ok()?.lines().next().map(str::to_owned)
    }

    /// Runs a command in the namespaces of a container's process called `name` on a host. Enters them directly with
    /// `nsenter`, without using rswarm.
    ///
    /// # Panics
    /// Panics if there is not exactly one such process, or if the command cannot be run.
    #[track_caller]
    pub fn inside(&self, host: &str, name: &str, args: &[&str]) -> Output {
        let found: Vec<Process> = self.host(host).container_processes(name).into_iter().collect();
        let [process] = found[..] else { panic!("{} processes called {name} on {host}, not one", found.len()) };
        let pid = process.pid.to_string();
        let line = [&["nsenter", "--target", &pid, "--mount", "--uts", "--net", "--pid", "--"], args].concat();
        match self.lab.client().exec(&line) {
            Ok(output) => output,
            Err(error) => panic!("{host}: {}: {error:#}", args.join(" ")),
        }
    }

    /// Runs a command with [`Cluster::inside`] and returns its output, or `None` if it fails.
    ///
    /// # Panics
    /// Panics in the same cases as [`Cluster::inside`].
    #[track_caller]
    pub fn answer(&self, host: &str, name: &str, line: &str) -> Option<String> {
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let output = self.inside(host, name, &words);
        output.is_success().then(|| output.stdout.trim().to_owned())
    }

    /// Returns the state of the cluster for error messages.
    #[must_use]
    pub fn state(&self) -> String {
        let Some(manager) = self.any_manager() else { return "no manager's daemon runs".to_owned() };
        let mut text = String::new();
        let mut show = |line: &str| {
            let output = rswarm(manager, line);
            let _ = write!(text, "{}$ rswarm {line}\n{}{}", manager.name(), output.stdout, output.stderr);
            output.stdout
        };
        show("node ls");
        show("service ls");
        let services = show("service ls --quiet").split_whitespace().collect::<Vec<_>>().join(" ");
        if !services.is_empty() {
            show(&format!("service ps --no-trunc {services}"));
        }
        let volumes = show("volume ls --cluster");
        let managed = volumes.lines().skip(1).filter(|line| !line.contains(" unmanaged "));
        for volume in managed.filter_map(|line| line.split(' ').next()) {
            show(&["volume inspect --format '{{json .Managed}}'", volume].join(" "));
        }
        text
    }
}

/// Starts a host's daemon and waits until it answers.
///
/// # Errors
/// Returns an error if the daemon does not answer.
pub fn start(host: &Host) -> Result<()> {
    host.start_daemon(&[])?;
    host.await_socket(Duration::from_secs(30)).map(drop)
}

/// Loads an image from `cargo xtask images` on a host.
///
/// # Errors
/// Returns an error if the image was not built or cannot be loaded.
pub fn load(host: &Host, name: &str) -> Result<()> {
    let archive = image(name)?;
    let Some(archive) = archive.to_str() else { bail!("{} is no text", archive.display()) };
    ensure!(!archive.contains([' ', '\'']), "{archive}: a path without spaces and quotes is needed");
    rswarm(host, &format!("image load --quiet --input {archive}")).text().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_split_at_spaces_outside_quotes() {
        for (line, wanted) in [
            ("node ls", &["node", "ls"][..]),
            ("  a   b ", &["a", "b"]),
            ("--format '{{.ID}} {{.Name}}' x", &["--format", "{{.ID}} {{.Name}}", "x"]),
            ("--env A='1 2' ''", &["--env", "A=1 2", ""]),
        ] {
            assert_eq!(words(line), wanted, "{line}");
        }
    }
}
