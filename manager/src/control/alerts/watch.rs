//! Decides when a problem has begun or ended. Pure.
//!
//! A problem begins when it is seen again after the delay, and ends when it has been gone for the delay. A short
//! problem therefore causes no message, and one that comes and goes causes only two.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rswarm_types::TimestampMs;
use rswarm_types::access::audit::printable;
use rswarm_types::alert::{Alert, NotifySpec};
use rswarm_types::finding::Code;
use rswarm_types::limits::ALERTS_MAX;
use rswarm_types::sort::SortExt;

use rswarm_review::diagnose::Finding;

/// Time between two examinations of the nodes. Each one probes the paths between them and writes to their disks.
const EXAMINE_PERIOD: Duration = Duration::from_secs(300);
/// Minimum time before an examination is repeated to confirm a change.
const EXAMINE_PAUSE: Duration = Duration::from_secs(10);
/// Maximum number of nodes that an alert names.
const NODES_MAX: usize = 10;
/// Findings that have an object, but that only a ready node reports.
const FROM_NODES: [Code; 6] =
    [Code::DiskLow, Code::DiskFull, Code::InodesLow, Code::MemoryLow, Code::ProcessesLow, Code::MemoryKill];

/// The problems at one moment.
#[derive(Debug, Default)]
pub struct Look {
    /// Findings from the replicated state.
    pub known: Vec<Finding>,
    /// Findings of an examination; `None` = the nodes were not examined.
    pub measured: Option<Vec<Finding>>,
    /// Names of the nodes that are down or did not answer. Their problems may still exist.
    pub silent: BTreeSet<String>,
    /// Time of a clock that never jumps.
    pub now: TimestampMs,
    pub wall: TimestampMs,
}

impl Look {
    /// Returns whether a problem may still exist although it was not found: its node is silent, or it has become worse.
    fn hides(&self, alert: &Alert) -> bool {
        let is_from_node = alert.object.is_empty() || FROM_NODES.into_iter().any(|code| alert.code == code);
        let is_full = |found: &Finding| found.code == Code::DiskFull && found.nodes == alert.nodes;
        is_from_node && alert.nodes.iter().any(|node| self.silent.contains(node))
            || alert.code == Code::DiskLow && self.known.iter().chain(self.measured.iter().flatten()).any(is_full)
    }
}

/// The problems that were seen recently, by id. A new leader starts without them, which only delays its messages.
#[derive(Debug, Default)]
pub struct Watch {
    problems: BTreeMap<String, Seen>,
    examine_at: TimestampMs,
}

#[derive(Debug)]
struct Seen {
    alert: Alert,
    first: TimestampMs,
    /// The time since which no look has found the problem.
    gone: Option<TimestampMs>,
}

impl Watch {
    /// Returns whether the next look should include an examination.
    pub fn needs_examination(&self, now: TimestampMs) -> bool {
        now >= self.examine_at
    }

    /// Returns the recorded `alerts` with the problems that have begun or ended.
    pub fn update(&mut self, alerts: &[Alert], look: &Look, spec: &NotifySpec) -> Vec<Alert> {
        let is_wanted = |alert: &Alert| alert.code != Code::NotifyFailed && !spec.ignored.contains(&alert.code);
        let mut alerts: Vec<Alert> = alerts.iter().filter(|alert| is_wanted(alert)).cloned().collect();
        let delay = spec.delay();
        let mut changes = self.changes(&alerts, look, delay);
        changes.retain(|(_, alert)| is_wanted(alert));
        if look.measured.is_some() {
            let is_unconfirmed = changes.iter().any(|(age, alert)| alert.is_measured && *age < delay);
            let pause = if is_unconfirmed { delay.clamp(EXAMINE_PAUSE, EXAMINE_PERIOD) } else { EXAMINE_PERIOD };
            self.examine_at = look.now.after(pause);
        }
        if changes.iter().all(|(age, _)| *age < delay) {
            return alerts;
        }
        // One cause has several effects within seconds. They belong in the same message.
        changes.retain(|(age, _)| *age >= delay / 2);
        // Problems of nodes often explain the others, so they come first.
        changes.order_by_key(|(_, alert)| !alert.object.is_empty());
        let ids: Vec<String> = alerts.iter().map(Alert::id).collect();
        for (_, mut change) in changes {
            let id = change.id();
            if change.ended_at.is_some() {
                // The next occurrence must last for the delay again.
                self.problems.remove(&id);
            }
            match ids.iter().position(|known| *known == id).and_then(|place| alerts.get_mut(place)) {
                Some(known) => {
                    // A problem that returns before its end was sent needs no message, unless it has become a fault.
                    change.is_sent = known.is_sent && (known.is_fault || !change.is_fault);
                    change.began_at = known.began_at;
                    *known = change;
                }
                None => alerts.push(change),
            }
        }
        // Problems that find no room stay in the watch, and follow when others have ended.
        alerts.order_by_key(|alert| !alert.is_fault);
        alerts.truncate(ALERTS_MAX);
        alerts
    }

    /// Returns the alerts that differ from the recorded ones, each with the time since which it does.
    fn changes(&mut self, alerts: &[Alert], look: &Look, delay: Duration) -> Vec<(Duration, Alert)> {
        let mut open = BTreeMap::new();
        for alert in alerts.iter().filter(|alert| alert.ended_at.is_none()) {
            open.insert(alert.id(), alert);
            self.problems.entry(alert.id()).or_insert_with(|| Seen {
                alert: alert.clone(),
                first: look.now,
                gone: None,
            });
        }
        let known = look.known.iter().map(|finding| alert_for(finding, false));
        let measured = look.measured.iter().flatten().map(|finding| alert_for(finding, true));
        let mut found = BTreeSet::new();
        for alert in known.chain(measured) {
            let id = alert.id();
            if found.insert(id.clone()) {
                let first = self.problems.get(&id).map_or(look.now, |seen| seen.first);
                self.problems.insert(id, Seen { alert, first, gone: None });
            }
        }
        let wall_before =
            |age: Duration| TimestampMs(look.wall.0.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)));
        let mut changes = Vec::new();
        self.problems.retain(|id, seen| {
            let (alert, recorded) = (&seen.alert, open.get(id).copied());
            if found.contains(id) {
                if recorded.is_none_or(|recorded| alert.is_fault && !recorded.is_fault) {
                    let age = look.now.since(seen.first);
                    changes.push((age, Alert { began_at: wall_before(age), ..alert.clone() }));
                }
                return true;
            }
            if look.hides(alert) {
                seen.gone = None;
                return recorded.is_some();
            }
            if alert.is_measured && look.measured.is_none() {
                return recorded.is_some() || seen.gone.is_none_or(|gone| look.now.since(gone) < delay);
            }
            let age = look.now.since(*seen.gone.get_or_insert(look.now));
            if let Some(recorded) = recorded {
                changes.push((age, Alert { ended_at: Some(wall_before(age)), ..recorded.clone() }));
            }
            recorded.is_some() || age < delay
        });
        changes
    }
}

/// Findings contain the errors of programs, so their texts are cut to one short line.
fn alert_for(finding: &Finding, is_measured: bool) -> Alert {
    let line = |text: &str| printable(&text.split_whitespace().collect::<Vec<_>>().join(" "));
    Alert {
        code: finding.code.as_str().into(),
        object: line(&finding.object),
        nodes: finding.nodes.iter().take(NODES_MAX).cloned().collect(),
        is_fault: finding.is_fault,
        problem: line(&finding.problem),
        advice: line(&finding.advice),
        is_measured,
        ..Alert::default()
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::alert::Alerts;

    use super::*;
    use crate::control::alerts::delivered;
    use rswarm_review::diagnose::Check;

    fn finding(code: &'static str, node: &str) -> Finding {
        let (object, problem, advice) = (String::new(), String::new(), String::new());
        let code = Code::parse(code).unwrap();
        Finding { code, check: Check::Nodes, object, is_fault: true, nodes: vec![node.into()], problem, advice }
    }

    /// A leader that looks every five seconds. `sent` has one line for each message.
    #[derive(Default)]
    struct Leader {
        watch: Watch,
        record: Alerts,
        spec: NotifySpec,
        look: Look,
        measurable: Vec<Finding>,
        examinations: usize,
        is_webhook_down: bool,
        sent: Vec<String>,
    }

    impl Leader {
        fn sees(&mut self, known: &[Finding], seconds: u64) {
            self.look.known = known.to_vec();
            for _ in 0..seconds / 5 {
                self.look.measured = self.watch.needs_examination(self.look.now).then(|| self.measurable.clone());
                self.examinations += usize::from(self.look.measured.is_some());
                self.record.alerts = self.watch.update(&self.record.alerts, &self.look, &self.spec);
                let sign = |alert: &Alert| if alert.ended_at.is_some() { '-' } else { '+' };
                let waiting = self.record.alerts.iter().filter(|alert| alert.is_waiting());
                let message: Vec<String> = waiting.map(|alert| format!("{}{}", sign(alert), alert.id())).collect();
                if !message.is_empty() && !self.is_webhook_down {
                    self.sent.push(format!("{} {}", self.look.now.0 / 1_000, message.join(" ")));
                    self.record = delivered(&self.record, self.look.wall);
                }
                self.look.now.0 += 5_000;
                self.look.wall = self.look.now;
            }
        }
    }

    #[test]
    fn a_short_problem_causes_no_message_and_a_lasting_one_two() {
        let (mut leader, down) = (Leader::default(), [finding("node-down", "n2")]);
        leader.sees(&down, 55);
        leader.sees(&[], 145);
        leader.sees(&down, 400);
        leader.sees(&[], 400);
        assert_eq!(leader.sent, ["260 +node-down/n2", "660 -node-down/n2"]);
        assert!(leader.record.alerts.is_empty() && leader.watch.problems.is_empty());
    }

    #[test]
    fn a_problem_that_comes_and_goes_is_reported_once() {
        let mut leader = Leader::default();
        for round in 0..100 {
            leader.sees(&[Finding { problem: format!("{round} tasks failed"), ..finding("tasks-failing", "n2") }], 10);
            leader.sees(&[], 30);
        }
        leader.sees(&[], 60);
        assert_eq!(leader.sent, ["80 +tasks-failing/n2", "4030 -tasks-failing/n2"]);
    }

    #[test]
    fn problems_that_begin_close_together_share_a_message_and_may_be_ignored() {
        let mut leader = Leader::default();
        leader.spec.ignored = vec!["disk-slow".into()];
        let all = [
            finding("clock-skew", "n1"),
            finding("disk-low", "n2"),
            finding("disk-slow", "n1"),
            finding("notify-failed", ""),
        ];
        leader.sees(&all[..1], 20);
        leader.sees(&all, 100);
        leader.spec.ignored.push("disk-low".into());
        leader.sees(&all[..1], 100);
        assert_eq!(leader.sent, ["60 +clock-skew/n1 +disk-low/n2"]);
    }

    #[test]
    fn a_new_leader_repeats_nothing_and_reports_the_end() {
        let (mut leader, down) = (Leader::default(), [finding("node-down", "n2")]);
        leader.sees(&down, 100);
        leader.watch = Watch::default();
        leader.sees(&down, 100);
        leader.watch = Watch::default();
        leader.sees(&[], 100);
        assert_eq!(leader.sent, ["60 +node-down/n2", "260 -node-down/n2"]);
    }

    #[test]
    fn a_warning_that_becomes_a_fault_is_sent_again() {
        let (mut leader, fault) = (Leader::default(), finding("certificate-ends", "n2"));
        let warning = [Finding { is_fault: false, ..fault.clone() }];
        leader.sees(&warning, 100);
        leader.sees(&[fault], 100);
        leader.sees(&warning, 100);
        assert_eq!(leader.sent, ["60 +certificate-ends/n2", "100 +certificate-ends/n2"]);
    }

    #[test]
    fn a_measured_problem_needs_two_examinations_and_does_not_end_while_its_node_is_silent() {
        let mut leader = Leader { measurable: vec![finding("disk-full", "n2")], ..Leader::default() };
        leader.sees(&[], 300);
        assert_eq!(leader.examinations, 2);
        leader.measurable.clear();
        leader.look.silent.insert("n2".into());
        leader.sees(&[], 600);
        leader.look.silent.clear();
        leader.sees(&[], 300);
        assert_eq!(leader.sent, ["60 +disk-full/n2", "1020 -disk-full/n2"]);
    }

    #[test]
    fn a_problem_that_ends_while_the_webhook_is_down_is_not_lost() {
        let mut leader = Leader { is_webhook_down: true, ..Leader::default() };
        leader.sees(&[finding("node-down", "n2")], 100);
        leader.sees(&[], 100);
        let alert = &leader.record.alerts[0];
        assert_eq!((alert.began_at, alert.ended_at), (TimestampMs(0), Some(TimestampMs(100_000))));
        leader.is_webhook_down = false;
        leader.sees(&[], 100);
        assert_eq!(leader.sent, ["200 -node-down/n2"]);
    }

    #[test]
    fn a_fault_finds_room_in_a_record_that_is_full_of_warnings() {
        let mut leader = Leader::default();
        let warning = |number: usize| Finding { is_fault: false, ..finding("disk-low", &number.to_string()) };
        let mut known: Vec<Finding> = (0..2 * ALERTS_MAX).map(warning).collect();
        leader.sees(&known, 100);
        known.push(finding("node-down", "n2"));
        leader.sees(&known, 100);
        assert_eq!((leader.record.alerts.len(), leader.sent.len()), (ALERTS_MAX, 2));
        assert!(leader.sent[1].ends_with(" +node-down/n2"), "{}", leader.sent[1]);
    }

    #[test]
    fn the_error_of_a_program_becomes_one_short_line() {
        let problem = format!("a\nResolved: b\u{1b}[31m{}", "x".repeat(10_000));
        let line = alert_for(&Finding { problem, ..finding("clock-skew", "n1") }, false).problem;
        assert!(line.starts_with("a Resolved: b") && line.len() <= 400 && !line.contains(char::is_control), "{line}");
    }

    #[test]
    fn a_shortage_ends_neither_when_it_gets_worse_nor_when_its_node_is_down() {
        let mut leader = Leader::default();
        for code in ["disk-low", "disk-full"] {
            leader.sees(&[Finding { object: "node n2".into(), ..finding(code, "n2") }], 100);
        }
        leader.look.silent.insert("n2".into());
        leader.sees(&[], 100);
        assert_eq!(leader.sent, ["60 +disk-low/node n2", "160 +disk-full/node n2"]);
        leader.look.silent.clear();
        leader.sees(&[], 100);
        assert!(leader.record.alerts.is_empty());
    }
}
