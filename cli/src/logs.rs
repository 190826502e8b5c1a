//! Formats the lines of `service logs`. Pure functions.

use std::collections::BTreeMap;

use jiff::Timestamp;
use rswarm_client::moment::{is_future, time};
use rswarm_types::log;
use rswarm_types::session::LogLine;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::{Slot, Task};
use rswarm_types::{ServiceId, TaskId};

use crate::args::service::Logs;
use crate::errors::{Error, Result};
use crate::human::log_time;
use crate::view::NodeNames;
use crate::visible::visible;

/// How lines are shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    pub raw: bool,
    pub timestamps: bool,
    pub details: bool,
    pub no_task_ids: bool,
    pub no_trunc: bool,
    pub no_resolve: bool,
}

impl From<&Logs> for Style {
    fn from(args: &Logs) -> Self {
        Self {
            raw: args.raw,
            timestamps: args.timestamps,
            details: args.details,
            no_task_ids: args.no_task_ids,
            no_trunc: args.no_trunc,
            no_resolve: args.no_resolve,
        }
    }
}

/// Parses `--tail`: a number, or `all`.
///
/// # Errors
/// Returns an error for any other value.
pub fn tail(text: &str) -> Result<Option<u64>> {
    match text {
        "all" | "-1" => Ok(None),
        text => text.parse().map(Some).map_err(|_| {
            Error::Usage(format!(
                "invalid --tail \"{text}\": not a number of lines\n       allowed: a whole number from 0, or all"
            ))
        }),
    }
}

/// Parses `--since` and `--until`: a time, or a duration before now. Returns Unix nanoseconds.
///
/// # Errors
/// Returns an error for any other value.
pub fn moment(flag: &str, text: &str, now: Timestamp) -> Result<u64> {
    time(text, now).ok_or_else(|| {
        Error::Usage(format!(
            "invalid {flag} \"{text}\": not a time\n       allowed: 2026-01-02T13:23:37Z, 2026-01-02, Unix seconds, or how long ago, e.g. 42m"
        ))
    })
}

/// Like [`moment`], for a time that must have passed.
///
/// # Errors
/// Returns an error if the text is not a time, or if it is in the future.
pub fn past_moment(flag: &str, text: &str, now: Timestamp) -> Result<u64> {
    let at = moment(flag, text, now)?;
    if is_future(at, now) {
        return Err(Error::Usage(format!(
            "invalid {flag} \"{text}\": this time is in the future\n       a time without a zone is in UTC, where it is now {}",
            now.strftime("%Y-%m-%dT%H:%M")
        )));
    }
    Ok(at)
}

/// Returns the prefix for the lines of a task: `web.1.8lz2cx0q7v5d@w1    | `. Padding makes the prefixes of all slots
/// equally wide.
pub fn prefix(task: &Task, nodes: &NodeNames, style: Style) -> String {
    let mut id = task.id.to_string();
    if !style.no_trunc {
        id.truncate(rswarm_types::id::SHORT_ID_LENGTH);
    }
    let service = if style.no_resolve { task.service.to_string() } else { task.spec.name.clone() };
    let mut name = match task.slot {
        Slot::Number(slot) => format!("{service}.{slot}"),
        Slot::Node(node) if style.no_trunc => format!("{service}.{node}"),
        Slot::Node(node) => format!("{service}.{}", node.short()),
    };
    if !style.no_task_ids {
        name = format!("{name}.{id}");
    }
    let node = match task.node {
        None => String::new(),
        Some(node) => match nodes.get(&node) {
            Some(name) if !style.no_resolve => visible(name).into_owned(),
            _ => node.to_string(),
        },
    };
    let padding = match (task.slot, task.spec.mode) {
        (
            Slot::Number(slot),
            ServiceMode::Replicated { replicas } | ServiceMode::ReplicatedJob { completions: replicas, .. },
        ) => replicas.to_string().len().saturating_sub(slot.to_string().len()),
        _ => 0,
    };
    format!("{name}@{node}{}    | ", " ".repeat(padding))
}

/// Formats a log line, with its line break. `details` contains the values that the task's log options select.
pub fn line(
    line: &LogLine,
    prefix: &str,
    service: ServiceId,
    details: &BTreeMap<String, String>,
    style: Style,
) -> Vec<u8> {
    let mut out = String::new();
    if style.timestamps {
        out.push_str(&log_time(line.at_ns));
        out.push(' ');
    }
    if !style.raw {
        out.push_str(prefix);
    }
    if style.details {
        let ids = [
            ("com.docker.swarm.node.id".to_owned(), line.node.to_string()),
            ("com.docker.swarm.service.id".to_owned(), service.to_string()),
            ("com.docker.swarm.task.id".to_owned(), line.task.to_string()),
        ];
        let text = if style.raw {
            log::details_text(&details.clone().into_iter().chain(ids).collect())
        } else {
            let of_options = details.iter().filter(|(key, _)| ids.iter().all(|(id, _)| id != *key));
            let pairs = ids.iter().map(|(key, value)| (key, value)).chain(of_options);
            pairs.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
        };
        out.push_str(&text);
        out.push(' ');
    }
    let mut out = out.into_bytes();
    out.extend_from_slice(&line.text);
    out.push(b'\n');
    out
}

/// Returns the prefix for lines of a task that is no longer known.
pub fn unknown_prefix(task: TaskId) -> String {
    format!("{}    | ", task.short())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_types::spec::{ServiceMode, ServiceSpec};
    use rswarm_types::{NodeId, ServiceId};

    #[test]
    fn a_time_in_the_future_is_refused() {
        let now: Timestamp = "2026-01-05T03:00:00Z".parse().unwrap();
        for text in ["36h", "2026-01-05T03:00", "2026-01-05T03:00:30Z"] {
            assert!(past_moment("--at", text, now).is_ok(), "{text}");
        }
        let error = past_moment("--at", "2026-01-05T04:00", now).unwrap_err().to_string();
        assert!(error.contains("in the future") && error.ends_with("2026-01-05T03:00"), "{error}");
    }

    fn task(slot: u64) -> Task {
        let spec = ServiceSpec {
            name: "web".into(),
            mode: ServiceMode::Replicated { replicas: 10 },
            ..ServiceSpec::default()
        };
        Task {
            id: TaskId(u128::MAX),
            service: ServiceId(1),
            slot: Slot::Number(slot),
            node: Some(NodeId(2)),
            spec: spec.into(),
            ..Task::default()
        }
    }

    fn text(style: Style) -> String {
        let nodes = [(NodeId(2), "w1".to_owned())].into();
        let logged = LogLine {
            task: TaskId(u128::MAX),
            node: NodeId(2),
            is_stderr: false,
            at_ns: 1_500_000_000,
            text: b"hello".to_vec(),
            is_unended: false,
        };
        let details = [("a".to_owned(), "b c".to_owned())].into();
        String::from_utf8(line(&logged, &prefix(&task(1), &nodes, style), task(1).service, &details, style)).unwrap()
    }

    #[test]
    fn log_lines_are_formatted_as_in_docker() {
        let style = Style::default();
        assert_eq!(text(style), "web.1.f5lxx1zz5pno@w1     | hello\n");
        assert_eq!(text(Style { no_task_ids: true, ..style }), "web.1@w1     | hello\n");
        assert_eq!(text(Style { raw: true, ..style }), "hello\n");
        assert_eq!(text(Style { raw: true, timestamps: true, ..style }), "1970-01-01T00:00:01.500000000Z hello\n");
        assert!(
            text(Style { details: true, ..style }).contains("| com.docker.swarm.node.id=0000000000000000000000002,")
        );
        assert!(text(Style { details: true, ..style }).ends_with(",a=b c hello\n"));
        let raw = text(Style { details: true, raw: true, ..style });
        assert!(raw.starts_with("a=b+c,com.docker.swarm.node.id=0"), "as Docker's API has it: {raw}");
        assert!(text(Style { no_trunc: true, ..style }).starts_with("web.1.f5lxx1zz5pnorynqglhzmsp33@w1"));
        assert!(text(Style { no_resolve: true, ..style }).starts_with("0000000000000000000000001.1."));
    }

    #[test]
    fn prefixes_of_one_service_are_equally_wide() {
        let nodes = [(NodeId(2), "w1".to_owned())].into();
        let width = |slot| prefix(&task(slot), &nodes, Style::default()).len();
        assert_eq!(width(1), width(10));
    }

    #[test]
    fn since_is_a_timestamp_or_a_duration() {
        let now: Timestamp = "2026-11-21T10:00:00Z".parse().unwrap();
        let nanos = |text: &str| u64::try_from(text.parse::<Timestamp>().unwrap().as_nanosecond()).unwrap();
        for (text, expected) in [
            ("42m", "2026-11-21T09:18:00Z"),
            ("1h30m", "2026-11-21T08:30:00Z"),
            ("2026-01-02T13:23:37Z", "2026-01-02T13:23:37Z"),
            ("2026-01-02T13:23:37+02:00", "2026-01-02T11:23:37Z"),
            ("2026-01-02T13:23", "2026-01-02T13:23:00Z"),
            ("2026-01-02 13:23:37 +0000 UTC", "2026-01-02T13:23:37Z"),
            ("2026-01-02", "2026-01-02T00:00:00Z"),
            ("1500000000", "2017-07-14T02:40:00Z"),
            ("1500000000.5", "2017-07-14T02:40:00.5Z"),
        ] {
            assert_eq!(moment("--since", text, now).unwrap(), nanos(expected), "{text}");
        }
        for wrong in ["yesterday", "", "-5m", "2026-13-01"] {
            assert_eq!(moment("--since", wrong, now).unwrap_err().code(), 2, "{wrong}");
        }
    }

    #[test]
    fn tail_is_a_number_or_all() {
        assert_eq!((tail("all").unwrap(), tail("0").unwrap(), tail("20").unwrap()), (None, Some(0), Some(20)));
        assert!(tail("-5").unwrap_err().to_string().contains("--tail \"-5\""));
    }
}
