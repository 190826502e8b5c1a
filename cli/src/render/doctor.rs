//! The output of `doctor`.

use std::fmt::Write as _;

use rswarm_api::pb;

use crate::json::{Json, Object, list};
use crate::visible::{one_line, visible};

/// Clears the progress line.
pub const PROGRESS_END: &str = "\r\x1b[K";

/// Width of the column with the names of checks.
const NAME_WIDTH: usize = 16;

/// Returns a progress line, which the next one overwrites.
pub fn progress(node: &pb::NodeExamined) -> String {
    format!("{PROGRESS_END}{} of {} nodes examined: {}", node.done, node.total, visible(&node.node))
}

/// Keeps only the findings about one node, and counts the warnings and faults of each check again.
pub fn only(diagnosis: pb::Diagnosis, node: &str) -> pb::Diagnosis {
    let mut kept = diagnosis;
    kept.findings.retain(|finding| finding.nodes.iter().any(|name| name == node));
    for check in &mut kept.checks {
        let number = |is_fault| {
            let of_check = kept.findings.iter().filter(|f| f.check == check.name && f.is_fault == is_fault);
            u32::try_from(of_check.count()).unwrap_or(u32::MAX)
        };
        (check.warnings, check.faults) = (number(false), number(true));
    }
    kept
}

fn verdict(warnings: u32, faults: u32) -> &'static str {
    match (warnings, faults) {
        (0, 0) => "OK",
        (_, 0) => "WARN",
        _ => "FAIL",
    }
}

/// Returns one line for each check, and below it the problems and how to fix them.
pub fn text(diagnosis: &pb::Diagnosis) -> String {
    let mut text = String::new();
    for check in &diagnosis.checks {
        let verdict = verdict(check.warnings, check.faults);
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{verdict:<5}{:<NAME_WIDTH$}{}", check.name, check.summary);
        for detail in &check.details {
            let _ = writeln!(text, "     {}", one_line(detail));
        }
        for finding in diagnosis.findings.iter().filter(|f| f.check == check.name) {
            let kind = if finding.is_fault { "fault" } else { "warning" };
            let _ = writeln!(text, "     {kind} {}: {}", finding.code, one_line(&finding.problem));
            let _ = writeln!(text, "       do: {}", visible(&finding.advice));
        }
    }
    let (seconds, tenths) = (diagnosis.took_ms / 1_000, diagnosis.took_ms % 1_000 / 100);
    let _ = writeln!(text, "checked in {seconds}.{tenths} s");
    text
}

/// Returns the diagnosis as JSON.
pub fn json(diagnosis: &pb::Diagnosis) -> Json {
    let checks = list(&diagnosis.checks, |check| {
        Object::new()
            .with("Name", &check.name)
            .with("Verdict", verdict(check.warnings, check.faults))
            .with("Summary", &check.summary)
            .with("Warnings", check.warnings)
            .with("Faults", check.faults)
            .with("Details", list(&check.details, Json::from))
    });
    let findings = list(&diagnosis.findings, |finding| {
        Object::new()
            .with("Code", &finding.code)
            .with("Check", &finding.check)
            .with("Severity", if finding.is_fault { "fault" } else { "warning" })
            .with("Nodes", list(&finding.nodes, Json::from))
            .with("Problem", &finding.problem)
            .with("Advice", &finding.advice)
    });
    Object::new().with("Checks", checks).with("Findings", findings).with("TookMs", diagnosis.took_ms).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnosis() -> pb::Diagnosis {
        let check = |name: &str, warnings, faults| pb::Check {
            name: name.into(),
            summary: "3 pairs".into(),
            warnings,
            faults,
            details: Vec::new(),
        };
        let finding = |code: &str, check: &str, is_fault, nodes: &[&str]| pb::Finding {
            code: code.into(),
            check: check.into(),
            is_fault,
            nodes: nodes.iter().map(|n| (*n).to_owned()).collect(),
            problem: format!("{code} is wrong"),
            advice: "mend it".into(),
            object: String::new(),
        };
        pb::Diagnosis {
            checks: vec![check("nodes", 0, 0), check("data path", 0, 1), check("clocks", 1, 0)],
            findings: vec![
                finding("no-path", "data path", true, &["m1", "w1"]),
                finding("clock-skew", "clocks", false, &["w2"]),
            ],
            took_ms: 1_240,
        }
    }

    #[test]
    fn each_check_has_a_line_and_each_finding_says_what_to_do() {
        let expected = "\
OK   nodes           3 pairs
FAIL data path       3 pairs
     fault no-path: no-path is wrong
       do: mend it
WARN clocks          3 pairs
     warning clock-skew: clock-skew is wrong
       do: mend it
checked in 1.2 s
";
        assert_eq!(text(&diagnosis()), expected);
    }

    #[test]
    fn the_report_for_one_node_shows_only_its_findings() {
        let kept = only(diagnosis(), "w2");
        assert_eq!(kept.findings.len(), 1);
        assert_eq!(kept.checks.iter().map(|c| (c.warnings, c.faults)).collect::<Vec<_>>(), [(0, 0), (0, 0), (1, 0)]);
        assert!(only(diagnosis(), "w9").findings.is_empty());
    }
}
