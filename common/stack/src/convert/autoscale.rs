//! Reads `autoscale` in a service's `x-rswarm`.

use rswarm_types::parse::parse_autoscale;
use rswarm_types::spec::{Autoscale, ScheduledMin};

use crate::report::Report;
use crate::tree::{Entry, Node, Value};

const KEYS: [&str; 8] = ["active", "at", "cpu", "idle", "max", "min", "requests", "time_zone"];

/// Reads a mapping, or a text in the syntax of `--autoscale`. With `none`, a later file turns autoscaling off.
pub fn autoscale(path: &str, node: &Node, report: &mut Report<'_>) -> Option<Autoscale> {
    if let Value::Text(text) = &node.value {
        return report.accept(path, node.place, parse_autoscale(text)).flatten();
    }
    let errors = report.error_count();
    let (mut own, mut max) = (Autoscale { min: 1, ..Autoscale::default() }, None);
    for Entry { key, value, .. } in report.map(path, node, &KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "min" => own.min = number(&path, value, report).unwrap_or_default(),
            "max" => max = number(&path, value, report),
            "cpu" => own.cpu = number(&path, value, report),
            "requests" => own.requests = number(&path, value, report),
            "active" => own.active = number(&path, value, report),
            "at" => own.at = report.list(&path, value).iter().filter_map(|item| entry(&path, item, report)).collect(),
            "time_zone" => own.time_zone = report.text(&path, value).unwrap_or_default(),
            "idle" => own.idle = report.duration(&path, value),
            _ => {}
        }
    }
    // Settings with a missing value would cause further, misleading errors.
    if report.error_count() > errors {
        return None;
    }
    let Some(max) = max.or(own.default_max()) else {
        report.error(node.place, format!("{path}: cpu, requests and active need max"));
        return None;
    };
    Some(Autoscale { max, ..own })
}

fn entry(path: &str, node: &Node, report: &mut Report<'_>) -> Option<ScheduledMin> {
    report.map(path, node, &["min", "schedule"]);
    let (Some(schedule), Some(min)) = (node.get("schedule"), node.get("min")) else {
        report.error(node.place, format!("{path}: each entry needs schedule and min"));
        return None;
    };
    let cron = report.text(&format!("{path}.schedule"), schedule);
    let min = number(&format!("{path}.min"), min, report);
    Some(ScheduledMin { cron: cron?, min: min? })
}

fn number(path: &str, node: &Node, report: &mut Report<'_>) -> Option<u32> {
    let count = report.count(path, node)?;
    let number = u32::try_from(count).ok();
    if number.is_none() {
        report.error(node.place, format!("{path} is {count}, which is too large"));
    }
    number
}
