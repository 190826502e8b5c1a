//! Prometheus' text format, version 0.0.4.

use std::fmt::Write as _;

use crate::histogram::{BOUNDS_S, Counts};

/// Value of the `Content-Type` header.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Labels of a sample, in the text format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels(String);

impl Labels {
    #[must_use]
    pub fn new(pairs: &[(&str, &str)]) -> Self {
        pairs.iter().fold(Self::default(), |labels, (name, value)| labels.with(name, value))
    }

    /// Adds a label. An empty value is left out, because Prometheus does not distinguish it from a missing label.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        if value.is_empty() {
            return self;
        }
        let comma = if self.0.is_empty() { "" } else { "," };
        let _ = write!(self.0, "{comma}{name}=\"");
        escape(&mut self.0, value);
        self.0.push('"');
        self
    }
}

/// Escapes a label value. A help text may contain the escaped quotes, too.
fn escape(text: &mut String, value: &str) {
    for c in value.chars() {
        match c {
            '\\' => text.push_str("\\\\"),
            '"' => text.push_str("\\\""),
            '\n' => text.push_str("\\n"),
            c => text.push(c),
        }
    }
}

/// A page of metrics.
#[derive(Debug, Default)]
pub struct Text(String);

impl Text {
    /// Starts a metric whose value only grows.
    pub fn counter<'a>(&'a mut self, name: &'a str, help: &'a str) -> Metric<'a> {
        self.metric(name, "counter", help)
    }

    /// Starts a metric whose value can also fall.
    pub fn gauge<'a>(&'a mut self, name: &'a str, help: &'a str) -> Metric<'a> {
        self.metric(name, "gauge", help)
    }

    fn metric<'a>(&'a mut self, name: &'a str, kind: &'a str, help: &'a str) -> Metric<'a> {
        Metric { text: &mut self.0, name, kind, help, has_samples: false }
    }

    /// Adds a metric with the distribution of durations, for each of the labels.
    pub fn histogram(&mut self, name: &str, help: &str, all: &[(Labels, Counts)]) {
        let rows = all.iter().map(|(labels, counts)| (labels, &counts.buckets[..], counts.sum_s));
        self.histogram_with(name, help, &BOUNDS_S, rows);
    }

    /// Like [`Text::histogram`], with other bounds. Each row has its labels, its buckets as in `Counts`, and its sum.
    pub fn histogram_with<'a>(
        &mut self,
        name: &str,
        help: &str,
        bounds_s: &[f64],
        rows: impl Iterator<Item = (&'a Labels, &'a [u64], f64)>,
    ) {
        let mut metric = self.metric(name, "histogram", help);
        for (labels, buckets, sum_s) in rows {
            let mut sum = 0;
            for (bound, count) in bounds_s.iter().map(f64::to_string).chain(["+Inf".to_owned()]).zip(buckets) {
                sum += count;
                metric.line("_bucket", &labels.clone().with("le", &bound), sum as f64);
            }
            metric.line("_sum", labels, sum_s);
            metric.line("_count", labels, sum as f64);
        }
    }

    /// Returns the text.
    #[must_use]
    pub fn finish(self) -> String {
        self.0
    }
}

/// Metric whose samples are being added.
pub struct Metric<'a> {
    text: &'a mut String,
    name: &'a str,
    kind: &'a str,
    help: &'a str,
    has_samples: bool,
}

impl Metric<'_> {
    /// Adds a sample without labels. `None` is left out.
    pub fn set(&mut self, value: impl Into<Option<f64>>) {
        self.add(&Labels::default(), value);
    }

    /// Adds a sample. `None` is left out.
    pub fn add(&mut self, labels: &Labels, value: impl Into<Option<f64>>) {
        if let Some(value) = value.into() {
            self.line("", labels, value);
        }
    }

    fn line(&mut self, suffix: &str, labels: &Labels, value: f64) {
        let Self { text, name, kind, help, .. } = self;
        // A metric without samples needs no header.
        if !std::mem::replace(&mut self.has_samples, true) {
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        }
        // A sum of nothing is -0 in Rust. Adding 0 removes the sign.
        let value = value + 0.0;
        // Writing to a string cannot fail.
        let _ = match labels.0.as_str() {
            "" => writeln!(text, "{name}{suffix} {value}"),
            labels => writeln!(text, "{name}{suffix}{{{labels}}} {value}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Histogram;

    #[test]
    fn label_values_are_escaped_and_empty_ones_left_out() {
        for (value, expected) in [
            ("web", r#"a="web""#),
            ("", ""),
            ("say \"hi\"", r#"a="say \"hi\"""#),
            (r"C:\new", r#"a="C:\\new""#),
            ("two\nlines", r#"a="two\nlines""#),
            ("ü}{=,\t#", "a=\"ü}{=,\t#\""),
        ] {
            assert_eq!(Labels::new(&[("a", value)]).0, expected);
        }
        assert_eq!(Labels::new(&[("a", "1"), ("b", ""), ("c", "2")]).0, r#"a="1",c="2""#);
    }

    #[test]
    fn a_metric_has_one_header_and_none_without_samples() {
        let mut text = Text::default();
        let mut first = text.gauge("first", "Has three samples");
        first.add(&Labels::new(&[("a", "1")]), 0.25);
        first.add(&Labels::default(), 1_735_030_000.0);
        first.add(&Labels::default(), None);
        first.add(&Labels::new(&[("a", "2")]), -0.0);
        text.counter("second", "Cannot be measured").set(None);
        text.counter("third", "Is large").set(1.8e19);
        let expected = "\
# HELP first Has three samples
# TYPE first gauge
first{a=\"1\"} 0.25
first 1735030000
first{a=\"2\"} 0
# HELP third Is large
# TYPE third counter
third 18000000000000000000
";
        assert_eq!(text.finish(), expected);
    }

    #[test]
    fn the_buckets_of_a_histogram_add_up() {
        let histogram = Histogram::new();
        for ms in [1, 5, 30, 400, 20_000] {
            histogram.observe(Duration::from_millis(ms));
        }
        let mut text = Text::default();
        text.histogram("took_seconds", "Durations", &[(Labels::new(&[("action", "start")]), histogram.counts())]);
        let text = text.finish();
        for line in [
            "# TYPE took_seconds histogram",
            r#"took_seconds_bucket{action="start",le="0.005"} 2"#,
            r#"took_seconds_bucket{action="start",le="0.05"} 3"#,
            r#"took_seconds_bucket{action="start",le="10"} 4"#,
            r#"took_seconds_bucket{action="start",le="+Inf"} 5"#,
            r#"took_seconds_sum{action="start"} 20.436"#,
            r#"took_seconds_count{action="start"} 5"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
        }
    }
}
