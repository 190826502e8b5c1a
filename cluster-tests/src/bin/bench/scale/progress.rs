//! Shows the sessions, tasks, CPU time and memory while a phase runs.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rswarm_cluster_tests::scale::{HOLLOW, Scale};

use crate::cpu_time;

const PERIOD: Duration = Duration::from_secs(5);

/// The highest memory use of each manager in MiB, also across restarts.
#[derive(Default)]
pub struct Peaks(Mutex<[f64; 3]>);

impl Peaks {
    /// Reads the peaks of the running daemons. Call this before a daemon ends.
    pub fn note(&self, scale: &Scale) {
        let mut peaks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (peak, host) in peaks.iter_mut().zip(scale.managers()) {
            *peak = peak.max(host.daemon_pid().and_then(|pid| memory_mib(pid, "VmHWM")).unwrap_or_default());
        }
    }

    pub fn mib(&self) -> [f64; 3] {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the current (`VmRSS`) or the highest (`VmHWM`) resident memory of a process.
pub fn memory_mib(pid: u32, field: &str) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).with_context(|| format!("no {field}"))?;
    Ok(line.trim_start_matches(':').trim().trim_end_matches(" kB").parse::<f64>()? / 1_024.0)
}

/// Prints a line in each period, until the sender of `end` is dropped.
pub fn show(scale: &Scale, peaks: &Peaks, phase: &str, end: &Receiver<()>) {
    let began = Instant::now();
    let mut spent = BTreeMap::new();
    processes(scale, &mut spent);
    let mut before = scale.counts().unwrap_or_default();
    while end.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
        peaks.note(scale);
        let workers = match scale.counts() {
            Ok(now) => {
                let sessions: Vec<u64> = now.sessions.values().copied().collect();
                let text = format!(
                    "{} sessions {sessions:?}, {} tasks, +{} attempts, +{} lost, +{} messages, +{} ms late",
                    now.connected(),
                    now.running(),
                    now.attempts - before.attempts,
                    now.lost - before.lost,
                    now.messages - before.messages,
                    now.late_ms - before.late_ms,
                );
                before = now;
                text
            }
            Err(error) => format!("{error:#}"),
        };
        eprintln!("{phase} {:>3} s: {workers} | {}", began.elapsed().as_secs(), processes(scale, &mut spent));
    }
}

/// Describes each process, with its share of a core since the last call. `spent` has the CPU times by process id.
fn processes(scale: &Scale, spent: &mut BTreeMap<u32, (Instant, Duration)>) -> String {
    let cluster = &scale.cluster;
    let daemons = cluster.names().map(|name| (name, cluster.host(name).daemon_pid()));
    let all = daemons.chain([(HOLLOW, cluster.lab.client().pid(HOLLOW)), ("bench", Ok(std::process::id()))]);
    let mut describe = |pid: u32| -> Result<String> {
        let now = cpu_time(pid)?;
        let before = spent.insert(pid, (Instant::now(), now));
        let share = before.map(|(at, before)| now.saturating_sub(before).div_duration_f64(at.elapsed()) * 100.0);
        let share = share.map_or_else(|| "new".to_owned(), |share| format!("{share:.0}%"));
        Ok(format!("{share} {:.0}M", memory_mib(pid, "VmRSS")?))
    };
    let mut parts = Vec::new();
    for (name, pid) in all {
        parts.push(format!("{name} {}", pid.and_then(&mut describe).unwrap_or_else(|_| "down".to_owned())));
    }
    parts.join(", ")
}
