//! A large cluster: three real managers, and hollow workers that one process on the client host plays.

mod api;
mod check;
mod network;
mod workload;

use std::io::{Read as _, Write as _};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use rswarm_hollow::{Counts, NODES_MAX, Request};
use rswarm_types::limits::CONTROL_PORT;
use rswarm_types::node::NodeState;
use serde::de::DeserializeOwned;

pub use self::api::Api;
pub use self::workload::{Workload, hollow_service};
use rswarm_lab::cluster::Cluster;
use rswarm_lab::patience;
use rswarm_lab::{Host, built, cgroup, shown, until};

pub const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
/// Name of the hollow workers' program, and of its process on the client host.
pub const HOLLOW: &str = "hollow";
/// CPU weight of that process, in hosts. It plays many machines, and its late timers would look like failed nodes.
const HOLLOW_WEIGHT: u32 = 8;
/// Time in which that process must answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two looks at its counters.
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// A cluster with hollow workers.
pub struct Scale {
    pub cluster: Cluster,
    pub api: Api,
    /// Hollow workers with a lower number are complete.
    complete: u32,
}

/// The end of a wait. Reaching the limit is no error, because benchmarks report it and continue.
#[derive(Clone, Copy, Debug)]
pub struct Waited {
    pub took: Duration,
    pub is_reached: bool,
}

impl Scale {
    /// Creates a cluster with this many real workers, and starts the program `hollow` without any workers. It is taken
    /// from `RSWARM_HOLLOW`, or from the same target folder as the running program.
    ///
    /// # Errors
    /// Returns an error if the program has not been built or does not start.
    pub fn new(real_workers: usize, complete: u32) -> Result<Scale> {
        let program = match std::env::var_os("RSWARM_HOLLOW") {
            Some(path) => std::fs::canonicalize(&path).with_context(|| format!("RSWARM_HOLLOW={}", path.display()))?,
            None => built(HOLLOW)?.context("hollow has not been built: cargo build --workspace --bins")?,
        };
        let cluster = Cluster::new(MANAGERS.len(), real_workers);
        network::route(&cluster)?;
        let api = Api::new(MANAGERS.map(|name| cluster.host(name).socket()))?;
        let scale = Scale { cluster, api, complete };
        let client = scale.cluster.lab.client();
        cgroup::weigh_cpu(scale.cluster.lab.name(), client.name(), HOLLOW_WEIGHT)?;
        let token = scale.cluster.run("join-token --quiet worker");
        let (program, socket, complete) = (shown(&program), shown(&scale.socket()), complete.to_string());
        let managers = scale.managers().map(|host| format!("{}:{CONTROL_PORT}", host.address()));
        let mut words = vec![program.as_str(), "--socket", &socket, "--token", token.trim(), "--complete", &complete];
        words.extend(managers.iter().map(String::as_str));
        client.spawn(HOLLOW, &words)?;
        until("the hollow workers' process answers", ANSWER_TIMEOUT, || scale.counts().is_ok()).with_context(|| {
            let log = std::fs::read_to_string(client.log(HOLLOW)).unwrap_or_default();
            scale.counts().err().map_or_else(String::new, |error| format!("{error:#}\n")) + &log
        })?;
        Ok(scale)
    }

    pub fn managers(&self) -> [&Host; 3] {
        MANAGERS.map(|name| self.cluster.host(name))
    }

    fn socket(&self) -> PathBuf {
        self.cluster.lab.client().data_dir().join("hollow.sock")
    }

    fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        let mut stream = UnixStream::connect(self.socket()).context("the hollow workers' process does not run")?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT * patience()))?;
        stream.write_all(format!("{}\n", serde_json::to_string(request)?).as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).context("the hollow workers' process does not answer")?;
        serde_json::from_str(&answer).map_err(|_| anyhow!("the hollow workers' process refuses: {answer}"))
    }

    /// Lets more workers join, until there are `nodes`. Does not wait for them.
    pub fn grow(&self, nodes: u32) -> Result<()> {
        self.ask(&Request::Grow(nodes))
    }

    /// Returns the counters of all hollow workers.
    pub fn counts(&self) -> Result<Counts> {
        self.counts_of(0..NODES_MAX)
    }

    pub fn counts_of(&self, numbers: Range<u32>) -> Result<Counts> {
        self.ask(&Request::Count(numbers))
    }

    /// Returns the longest delay of the hollow workers' timers since the last call.
    pub fn take_lateness(&self) -> Result<Duration> {
        self.ask(&Request::Lateness).map(Duration::from_millis)
    }

    /// Returns the manager that has the most sessions with hollow workers.
    pub fn busiest(&self) -> Result<&Host> {
        let sessions = self.counts()?.sessions;
        let (address, _) = sessions.iter().max_by_key(|(_, count)| **count).context("no manager has a session")?;
        let busiest = self.managers().into_iter().find(|host| host.address() == address.to_string());
        busiest.with_context(|| format!("no manager has the address {address}"))
    }

    /// Limits each manager's host to a share of one core. `None` removes the limit.
    pub fn limit_managers(&self, percent: Option<u32>) -> Result<()> {
        MANAGERS.into_iter().try_for_each(|name| cgroup::limit_cpu(self.cluster.lab.name(), name, percent))
    }

    /// Waits until `nodes` hollow workers have sessions, and no session has ended for the time `calm`. The result
    /// counts from `began`, and does not include that time.
    pub fn await_sessions(&self, nodes: u32, began: Instant, calm: Duration, limit: Duration) -> Result<Waited> {
        let mut whole: Option<(Instant, u64)> = None;
        loop {
            let counts = self.counts()?;
            let unbroken = whole.filter(|(_, lost)| *lost == counts.lost).unwrap_or((Instant::now(), counts.lost));
            whole = (counts.present() == u64::from(nodes)).then_some(unbroken);
            match whole {
                Some((since, _)) if since.elapsed() >= calm => {
                    return Ok(Waited { took: since - began, is_reached: true });
                }
                // Sessions that end and reopen between two looks must not extend the wait for ever.
                _ if whole.map_or_else(Instant::now, |(since, _)| since) - began >= limit * patience() => {
                    return Ok(Waited { took: began.elapsed(), is_reached: false });
                }
                _ => std::thread::sleep(POLL_PERIOD),
            }
        }
    }

    /// Waits until the hollow workers' counters meet a condition, and the managers list all services as complete. The
    /// result counts from `began`.
    pub fn await_tasks(&self, began: Instant, limit: Duration, is_done: &dyn Fn() -> Result<bool>) -> Result<Waited> {
        loop {
            let asked = Instant::now();
            // Ask the managers last, because their lists take CPU time from what is being measured. They may be too
            // busy to answer.
            let is_reached = is_done()? && self.api.missing_tasks().is_ok_and(|missing| missing == 0);
            if is_reached || began.elapsed() >= limit * patience() {
                return Ok(Waited { took: asked.saturating_duration_since(began), is_reached });
            }
            std::thread::sleep(POLL_PERIOD.max(asked.elapsed()));
        }
    }

    /// Checks that the managers list the real nodes and `nodes` hollow workers as ready.
    pub fn all_are_ready(&self, nodes: u32) -> Result<()> {
        let ready = self.api.nodes()?.iter().filter(|node| node.status.state == NodeState::Ready).count();
        let all = self.cluster.names().count() + nodes as usize;
        ensure!(ready == all, "{ready} of {all} nodes are ready");
        Ok(())
    }
}
