//! Shows where the time of a run went.

use std::time::Instant;

/// The unit of /proc/stat.
pub const TICKS_PER_S: u64 = 100;

/// The durations of a run's steps.
#[derive(Default)]
pub struct Times(Vec<Step>);

struct Step {
    name: String,
    elapsed_s: u64,
    cpu_s: u64,
}

/// How all processors have spent their time since the boot. The tests' containers are not children of this process, so
/// only the machine's counters include them.
#[derive(Debug, Default, PartialEq)]
pub struct Ticks {
    pub busy: u64,
    pub idle: u64,
}

impl Times {
    /// Runs a step, and records its duration.
    pub fn step<T>(&mut self, name: &str, work: impl FnOnce() -> T) -> T {
        eprintln!("\n== {name}");
        let busy = || Ticks::read().unwrap_or_default().busy;
        let (began, before) = (Instant::now(), busy());
        let result = work();
        let cpu_s = busy().saturating_sub(before) / TICKS_PER_S;
        self.0.push(Step { name: name.to_owned(), elapsed_s: began.elapsed().as_secs(), cpu_s });
        result
    }

    pub fn show(&self) {
        let line = |elapsed_s: u64, cpu_s: u64, name: &str| {
            println!("{:>3} min {:>2} s  {cpu_s:>11} s  {name}", elapsed_s / 60, elapsed_s % 60);
        };
        println!("\n     Elapsed  Machine's CPU");
        self.0.iter().for_each(|step| line(step.elapsed_s, step.cpu_s, &step.name));
        line(self.0.iter().map(|step| step.elapsed_s).sum(), self.0.iter().map(|step| step.cpu_s).sum(), "in all");
    }
}

impl Ticks {
    pub fn read() -> Option<Ticks> {
        Ticks::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<Ticks> {
        let columns = stat.strip_prefix("cpu ")?.split_whitespace().map_while(|ticks| ticks.parse().ok());
        let [user, nice, system, idle, iowait, irq, softirq, ..] = columns.collect::<Vec<u64>>()[..] else {
            return None;
        };
        Some(Ticks { busy: user + nice + system + irq + softirq, idle: idle + iowait })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_disk_counts_as_idle() {
        let stat = "cpu  7 1 5 380 10 0 2 9 0 0\ncpu0 3 1 2 190 5 0 1 0 0 0\n";
        assert_eq!(Ticks::parse(stat), Some(Ticks { busy: 15, idle: 390 }));
    }
}
