//! Turns the samples of `GetLoad` into charts. `web/chart.js` draws them.

use rswarm_api::pb;
use rswarm_types::{Bytes, NanoCpus};
use serde::Serialize;

use crate::scene::Scene;
use crate::view::{count, grouped};

/// Names of nodes in the note below the charts.
const NAMED_MAX: usize = 5;

#[derive(Clone, Copy, Debug)]
pub enum Measure {
    Requests,
    Errors,
    /// The time within which 95 % of the requests were answered.
    ResponseTime,
    /// The processors in use, or their share of a total that is not zero.
    Cpu(NanoCpus),
    /// The memory in use. If the total is not zero, the caption names it, followed by a word such as `reserved`.
    Memory(Bytes, &'static str),
}

#[derive(Clone, Debug, Serialize)]
pub struct Charts {
    start: u64,
    step_ms: u64,
    charts: Vec<Chart>,
    /// A note about missing samples.
    note: String,
}

#[derive(Clone, Debug, Serialize)]
struct Chart {
    id: &'static str,
    title: &'static str,
    /// The latest value, and the words after it.
    value: String,
    note: String,
    series: &'static str,
    unit: &'static str,
    values: Vec<Option<f64>>,
}

/// Returns how far the charts look back, from the URL's parameter `span`.
pub fn span_ms(scene: &Scene<'_>) -> u64 {
    let minutes = match scene.query("span") {
        "15m" => 15,
        "24h" => 24 * 60,
        _ => 60,
    };
    minutes * 60_000
}

pub fn charts(load: &pb::Load, measures: &[Measure]) -> Charts {
    let lacks = [
        (&load.missing, "The charts lack the nodes that did not answer"),
        (&load.partial, "Earlier samples are missing from nodes whose daemon started later"),
    ];
    let notes: Vec<String> = lacks
        .iter()
        .filter(|(nodes, _)| !nodes.is_empty())
        .map(|(nodes, why)| format!("{why}: {}.", named(nodes)))
        .collect();
    let charts = measures.iter().map(|measure| chart(load, *measure)).collect();
    Charts { start: load.start, step_ms: load.step_ms, charts, note: notes.join(" ") }
}

fn named(nodes: &[String]) -> String {
    let first = nodes[..nodes.len().min(NAMED_MAX)].join(", ");
    if nodes.len() > NAMED_MAX { format!("{first} and {} more", nodes.len() - NAMED_MAX) } else { first }
}

fn chart(load: &pb::Load, measure: Measure) -> Chart {
    let (title, series, unit) = match measure {
        Measure::Requests => ("Requests", "series-1", "rate"),
        Measure::Errors => ("Server errors", "series-5", "percent"),
        Measure::ResponseTime => ("Response time", "series-4", "ms"),
        Measure::Cpu(total) => ("CPU", "series-2", if total.0 == 0 { "cpus" } else { "percent" }),
        Measure::Memory(..) => ("Memory", "series-3", "bytes"),
    };
    // Further digits would only make the view larger.
    let rounded = |value: f64| (value * 1_000.0).round() / 1_000.0;
    let values = load.points.iter().map(|point| value(load, point, measure).map(rounded)).collect();
    let (value, note) = match load.points.iter().rfind(|point| point.is_known) {
        Some(point) => caption(load, point, measure),
        None => ("–".into(), "no samples yet".into()),
    };
    Chart { id: title, title, value, note, series, unit, values }
}

fn value(load: &pb::Load, point: &pb::LoadPoint, measure: Measure) -> Option<f64> {
    if !point.is_known {
        return None;
    }
    Some(match measure {
        Measure::Requests => point.requests as f64 * 1_000.0 / load.step_ms.max(1) as f64,
        Measure::Errors => point.errors as f64 * 100.0 / point.requests.max(1) as f64,
        Measure::ResponseTime => percentile_95(&point.buckets, &load.bucket_limits_ms)?,
        Measure::Cpu(NanoCpus(0)) => f64::from(point.cpus),
        Measure::Cpu(total) => f64::from(point.cpus) * 1e11 / total.0 as f64,
        Measure::Memory(..) => point.memory as f64,
    })
}

fn caption(load: &pb::Load, point: &pb::LoadPoint, measure: Measure) -> (String, String) {
    let Some(value) = value(load, point, measure) else { return ("–".into(), "no requests".into()) };
    match measure {
        Measure::Requests => (short(value), "per second".into()),
        Measure::Errors => (format!("{}%", short(value)), "of requests".into()),
        Measure::ResponseTime if value < 1_000.0 => (format!("{}ms", short(value)), "for 95% of requests".into()),
        Measure::ResponseTime => (format!("{}s", short(value / 1_000.0)), "for 95% of requests".into()),
        Measure::Cpu(NanoCpus(0)) => (short(value), "CPUs in all tasks".into()),
        Measure::Cpu(total) => {
            (format!("{}%", short(value)), format!("of {}", count(total.0.div_ceil(1_000_000_000), "CPU")))
        }
        Measure::Memory(Bytes(0), _) => (Bytes(point.memory).to_string(), "in use".into()),
        Measure::Memory(total, word) => {
            (Bytes(point.memory).to_string(), format!("of {total} {word}").trim_end().into())
        }
    }
}

/// Estimates the percentile within its bucket. In the last bucket, which has no end, returns its start.
fn percentile_95(buckets: &[u32], limits_ms: &[u32]) -> Option<f64> {
    let mut rest = buckets.iter().copied().map(f64::from).sum::<f64>() * 0.95;
    let mut start = 0.0;
    for (index, requests) in buckets.iter().copied().map(f64::from).enumerate() {
        let end = limits_ms.get(index).copied().map_or(start, f64::from);
        if requests > 0.0 && rest <= requests {
            return Some(start + (end - start) * rest / requests);
        }
        (rest, start) = (rest - requests, end);
    }
    None
}

/// Formats a number as `0.02`, `2.1` or `1,284`.
fn short(value: f64) -> String {
    let scale = if value < 1.0 { 100.0 } else { 10.0 };
    if value < 10.0 { ((value * scale).round() / scale).to_string() } else { grouped(value.round() as u64) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_lies_within_its_bucket() {
        let limits = [10, 110];
        let percentile = |buckets: [u32; 3]| percentile_95(&buckets, &limits).map(f64::round);
        assert_eq!(percentile([90, 10, 0]), Some(60.0));
        assert_eq!(percentile([1, 0, 99]), Some(110.0));
        assert_eq!(percentile([0, 0, 0]), None);
    }

    #[test]
    fn missing_samples_are_gaps_and_the_caption_has_the_last_known_value() {
        let known = pb::LoadPoint { is_known: true, cpus: 2.0, requests: 12_840, errors: 3, ..Default::default() };
        let points = vec![known, pb::LoadPoint::default()];
        let load = pb::Load { step_ms: 10_000, points, missing: vec!["w2".into()], ..Default::default() };
        let all = charts(&load, &[Measure::Requests, Measure::Errors, Measure::Cpu(NanoCpus(8_000_000_000))]);
        let captions: Vec<String> = all.charts.iter().map(|chart| format!("{} {}", chart.value, chart.note)).collect();
        assert_eq!(captions, ["1,284 per second", "0.02% of requests", "25% of 8 CPUs"]);
        assert_eq!(all.charts[0].values, [Some(1_284.0), None]);
        assert_eq!(all.note, "The charts lack the nodes that did not answer: w2.");
    }
}
