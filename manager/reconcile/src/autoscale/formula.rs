//! Computes how many tasks the measured load needs.

use rswarm_types::spec::Autoscale;

/// The number of tasks stays while the load is within this fraction of the target.
const TOLERANCE: f64 = 0.1;
/// Fraction of a task that is only an error of rounding.
const ROUNDING: f64 = 1e-3;

/// The load of a service during the latest step.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    /// Processor use of each task that has warmed up and has a sample, in percent.
    pub cpu_percents: Vec<f64>,
    /// Sums of all tasks.
    pub requests_per_s: f64,
    pub open_requests: f64,
    /// Number of nodes whose edges may have seen more requests.
    pub silent_nodes: usize,
}

/// The number of tasks that one target asks for.
#[derive(Clone, Debug)]
pub(super) struct Wish {
    pub tasks: u64,
    /// The measured value and the target, for users.
    pub text: String,
}

/// Returns a wish for each target of a service that has `tasks` tasks, and at least one.
pub(super) fn wishes(autoscale: &Autoscale, tasks: u64, usage: &Usage) -> Vec<Wish> {
    let mut all = Vec::new();
    if let Some(target) = autoscale.cpu {
        let (sum, known) = (usage.cpu_percents.iter().sum::<f64>(), usage.cpu_percents.len() as u64);
        let unknown = tasks.saturating_sub(known);
        let measured = format!("cpu {:.0} % of {target} %", sum / known.max(1) as f64);
        let text = match (known, unknown) {
            (0, _) => "cpu unknown (all tasks are new or have no sample)".to_owned(),
            (_, 0) => measured,
            _ => format!("{measured} (without {unknown} of {tasks} tasks, which are new or have no sample)"),
        };
        // Canaries and replacements run beside the replicas. What they use when idle is no reason for more replicas.
        let sum = if known > tasks { sum * tasks as f64 / known as f64 } else { sum };
        all.push(Wish { tasks: wanted(tasks, sum / f64::from(target), unknown), text });
    }
    // One edge may get all requests, so the others say nothing about a silent one.
    let (unknown, remark) = match usage.silent_nodes {
        0 => (0, String::new()),
        count => (tasks, format!(" (nodes without a sample: {count})")),
    };
    for (target, sum, unit) in [
        (autoscale.requests, usage.requests_per_s, "requests per second and task"),
        (autoscale.active, usage.open_requests, "active requests per task"),
    ] {
        let Some(target) = target else { continue };
        let text = format!("{:.1} of {target} {unit}{remark}", sum / tasks as f64);
        all.push(Wish { tasks: wanted(tasks, sum / f64::from(target), unknown), text });
    }
    all
}

/// `filled` is the number of tasks that the known load would keep at the target. Tasks without a value count as idle
/// for scaling up and as being at the target for scaling down, so that they never cause a change.
fn wanted(tasks: u64, filled: f64, unknown: u64) -> u64 {
    let (current, at_most) = (tasks as f64, filled + unknown as f64);
    let whole = |tasks: f64| (tasks - ROUNDING).ceil() as u64;
    if filled > current * (1.0 + TOLERANCE) {
        whole(filled)
    } else if at_most < current * (1.0 - TOLERANCE) {
        whole(at_most)
    } else {
        tasks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_values_and_small_differences_cause_no_change() {
        let autoscale = Autoscale { cpu: Some(50), ..Autoscale::default() };
        let cases: [(&[f64], u64); 9] = [
            (&[75.0; 4], 6),
            (&[54.0; 4], 4),
            (&[46.0; 4], 4),
            (&[46.0; 8], 4),
            (&[25.000_001; 4], 2),
            (&[], 4),
            (&[100.0, 100.0], 4),
            (&[200.0, 100.0], 6),
            (&[0.0, 0.0], 2),
        ];
        for (percents, expected) in cases {
            let usage = Usage { cpu_percents: percents.to_vec(), ..Usage::default() };
            assert_eq!(wishes(&autoscale, 4, &usage)[0].tasks, expected, "{percents:?}");
        }
    }

    #[test]
    fn a_silent_edge_allows_more_tasks_but_not_fewer() {
        let autoscale = Autoscale { requests: Some(10), active: Some(2), ..Autoscale::default() };
        for (silent_nodes, expected) in [(0, [1, 10]), (1, [4, 10])] {
            let usage = Usage { requests_per_s: 5.0, open_requests: 20.0, silent_nodes, ..Usage::default() };
            let found: Vec<u64> = wishes(&autoscale, 4, &usage).iter().map(|wish| wish.tasks).collect();
            assert_eq!(found, expected);
        }
    }
}
