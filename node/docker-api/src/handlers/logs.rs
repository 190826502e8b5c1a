//! Logs of services and tasks on all nodes, and of this node's containers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{Stream, StreamExt as _, stream};
use rswarm_api::{Wire, pb};
use rswarm_client::{now_ns, reference};
use rswarm_types::log::details_text;
use rswarm_types::session::{LogBatch, LogLine};
use rswarm_types::task::Task;
use rswarm_types::{NodeId, ServiceId, TaskId};
use tonic::{Status, Streaming};

use super::containers::{details_here, facts};
use super::events::at;
use super::services::named;
use crate::answer::{ApiError, BoxError, Response, stream as streamed};
use crate::request::Request;
use crate::server::Engine;
use crate::time::log_time;

/// First API version (1.42) in which multiplexed streams have their own content type.
const NAMES_STREAMS: u32 = 42;

/// A client's options for a log.
#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    stdout: bool,
    stderr: bool,
    timestamps: bool,
    details: bool,
    until: u64,
    /// Each line has a header that names its stream. Containers with a terminal have only one stream.
    is_framed: bool,
}

/// The stream that a frame belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Stdout = 1,
    Stderr = 2,
    /// An error of the log stream itself.
    System = 3,
}

/// Returns a piece of output with Docker's frame header.
pub fn frame(kind: Kind, text: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(8 + text.len());
    frame.put_slice(&[kind as u8, 0, 0, 0]);
    frame.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
    frame.put_slice(text);
    frame.freeze()
}

/// Returns the content type of a log stream.
pub fn content_type(asked: &Request, tty: bool) -> &'static str {
    match tty || asked.version < NAMES_STREAMS {
        true => "application/vnd.docker.raw-stream",
        false => "application/vnd.docker.multiplexed-stream",
    }
}

fn read(asked: &Request, name: String, is_framed: bool) -> Result<(LogOptions, pb::LogsRequest), ApiError> {
    let options = LogOptions {
        stdout: asked.is("stdout"),
        stderr: asked.is("stderr"),
        timestamps: asked.is("timestamps"),
        details: asked.is("details"),
        until: at(asked, "until")?,
        is_framed,
    };
    if !options.stdout && !options.stderr {
        return Err(ApiError::invalid("Bad parameters: you must choose at least one stream"));
    }
    let request = pb::LogsRequest {
        with_history: false,
        grep: String::new(),
        name,
        // If `until` is in the past, all lines already exist.
        follow: asked.is("follow") && (options.until == 0 || options.until > now_ns()),
        // Like Docker, treat a value that is not a number as "all".
        tail: asked.option("tail").parse().ok(),
        since_ns: at(asked, "since")?,
        until_ns: Some(options.until).filter(|until| *until > 0),
        with_details: options.details,
    };
    Ok((options, request))
}

impl LogOptions {
    /// Returns a line in the requested format, or `None` if the client did not request it. `details` is the text before
    /// the line.
    fn shown(self, line: &LogLine, details: &str) -> Option<Bytes> {
        let is_wanted = if line.is_stderr { self.stderr } else { self.stdout };
        if !is_wanted || (self.until > 0 && line.at_ns > self.until) {
            return None;
        }
        let mut text = Vec::new();
        if self.timestamps {
            text.extend_from_slice(log_time(line.at_ns).as_bytes());
            text.push(b' ');
        }
        if self.details {
            text.extend_from_slice(details.as_bytes());
            text.push(b' ');
        }
        text.extend_from_slice(&line.text);
        if !line.is_unended {
            text.push(b'\n');
        }
        Some(match self.is_framed {
            true => frame(if line.is_stderr { Kind::Stderr } else { Kind::Stdout }, &text),
            false => text.into(),
        })
    }
}

/// Text before each log line, if the client asked for details.
#[derive(Default)]
struct Details {
    /// The service whose logs are read. Its lines also name their node, service and task.
    service: Option<ServiceId>,
    known: BTreeMap<TaskId, BTreeMap<String, String>>,
    texts: BTreeMap<TaskId, String>,
}

impl Details {
    /// Forgets tasks that send no more lines, because a client may follow a service for months.
    fn forget(&mut self, ended: &[TaskId]) {
        for task in ended {
            self.known.remove(task);
            self.texts.remove(task);
        }
    }

    fn text(&mut self, line: &LogLine) -> &str {
        self.texts.entry(line.task).or_insert_with(|| {
            let mut all = self.known.get(&line.task).cloned().unwrap_or_default();
            if let Some(service) = self.service {
                all.extend([
                    ("com.docker.swarm.node.id".to_owned(), line.node.to_string()),
                    ("com.docker.swarm.service.id".to_owned(), service.to_string()),
                    ("com.docker.swarm.task.id".to_owned(), line.task.to_string()),
                ]);
            }
            details_text(&all)
        })
    }
}

/// Converts the daemon's log stream to Docker's format. Problems are reported at the end, and make Docker's client
/// fail. A log that no longer exists must not cause this, so an ordinary log line reports it.
fn lines(
    options: LogOptions,
    told: Streaming<pb::StreamData>,
    details: Details,
) -> impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static {
    let state = (told, BTreeSet::new(), BTreeSet::new(), details, false);
    stream::unfold(state, move |(mut told, mut problems, mut notes, mut details, is_over)| async move {
        if is_over {
            return None;
        }
        loop {
            let mut out = BytesMut::new();
            let is_over = match told.message().await {
                Ok(Some(mut data)) => {
                    details.forget(&Vec::from_pb(std::mem::take(&mut data.ended)).unwrap_or_default());
                    match LogBatch::from_pb(data) {
                        Ok(LogBatch::Lines(lines)) => {
                            let shown = lines.iter().filter_map(|line| options.shown(line, details.text(line)));
                            shown.for_each(|bytes| out.extend_from_slice(&bytes));
                        }
                        Ok(LogBatch::Details { task, details: told }) => {
                            details.texts.remove(&task);
                            details.known.insert(task, told);
                        }
                        Ok(LogBatch::Problem { why, .. }) => drop(problems.insert(why)),
                        Ok(LogBatch::Gone { task, node, why }) => {
                            if notes.insert(why.clone()) {
                                let line = note(task, node, why);
                                let shown = options.shown(&line, details.text(&line));
                                shown.into_iter().for_each(|bytes| out.extend_from_slice(&bytes));
                            }
                        }
                        Ok(LogBatch::Current | LogBatch::Last) | Err(_) => {}
                    }
                    false
                }
                Ok(None) => true,
                Err(status) => {
                    problems.insert(status.message().to_owned());
                    true
                }
            };
            if is_over && !problems.is_empty() && options.is_framed {
                const START: &str = "incomplete log stream: ";
                let why: Vec<&str> = problems.iter().map(|text| text.trim_start_matches(START)).collect();
                let text = format!("warning: {START}{}", why.join("; "));
                out.extend_from_slice(&frame(Kind::System, text.as_bytes()));
            }
            if !out.is_empty() {
                return Some((Ok(out.freeze()), (told, problems, notes, details, is_over)));
            }
            if is_over {
                return None;
            }
        }
    })
}

/// Returns a log line with a message from rswarm itself. Clients show it like a line of the given task.
fn note(task: TaskId, node: NodeId, text: String) -> LogLine {
    let text = format!("(rswarm: {text})").into_bytes();
    LogLine { task, node, is_stderr: true, at_ns: now_ns(), text, is_unended: false }
}

/// Returns the log of a service.
pub async fn service(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let view = named(engine, name).await?;
    let tty = view.service.spec.task.container.tty;
    of_cluster(engine, asked, view.service.id.to_string(), tty, view.service.id).await
}

/// Returns the log of a task.
pub async fn task(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let found = engine.daemon.read(reference(name), |mut c, r| async move { c.get_task(r).await }).await?;
    let task: Task = Wire::from_pb(found)?;
    let tty = task.spec.task.container.tty;
    of_cluster(engine, asked, task.id.to_string(), tty, task.service).await
}

async fn of_cluster(
    engine: &Engine,
    asked: &Request,
    name: String,
    tty: bool,
    service: ServiceId,
) -> Result<Response, ApiError> {
    let (options, request) = read(asked, name, !tty)?;
    let told = engine.daemon.read(request, |mut c, r| async move { c.logs(r).await }).await?;
    let details = Details { service: Some(service), ..Details::default() };
    Ok(streamed(content_type(asked, tty), lines(options, told, details).boxed()))
}

/// Returns the log of a container on this node. For a slot of a service, such as `web.1`, this is the log of the task that
/// runs there now, even if it has moved to another node.
pub async fn container(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let details = match details_here(engine, name).await {
        // A client with a token also finds the tasks on other nodes.
        Err(refused) if refused.code == http::StatusCode::NOT_FOUND && engine.token.is_some() => {
            return task(engine, asked, name.trim_start_matches('/')).await;
        }
        found => found?,
    };
    if let Some(successor) = engine.daemon.successor(name, &details).await {
        return task(engine, asked, &successor.to_string()).await;
    }
    let (id, tty) = facts(&details);
    let (options, request) = read(asked, id, !tty)?;
    let told: Result<Streaming<pb::StreamData>, Status> =
        engine.daemon.node(request, |mut c, r| async move { c.container_logs(r).await }).await;
    Ok(streamed(content_type(asked, tty), lines(options, told?, Details::default()).boxed()))
}

/// Returns the existing log lines of a container on this node.
pub async fn past(engine: &Engine, asked: &Request, id: String, is_framed: bool) -> Result<Vec<u8>, ApiError> {
    let (options, request) = read(asked, id, is_framed)?;
    let (options, request) = (LogOptions { until: now_ns(), ..options }, pb::LogsRequest { follow: false, ..request });
    let told = engine.daemon.node(request, |mut c, r| async move { c.container_logs(r).await }).await?;
    let pieces: Vec<_> = lines(options, told, Details::default()).collect().await;
    Ok(pieces.into_iter().filter_map(Result::ok).flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(is_stderr: bool) -> LogLine {
        LogLine { is_stderr, at_ns: 1_000_000_000, text: b"hello".to_vec(), ..LogLine::default() }
    }

    #[test]
    fn log_lines_are_framed_unless_the_container_has_a_terminal() {
        let options =
            LogOptions { stdout: true, stderr: false, timestamps: true, details: true, until: 0, is_framed: true };
        let text = b"1970-01-01T00:00:01.000000000Z a=b hello\n";
        let shown = options.shown(&line(false), "a=b").unwrap();
        assert_eq!(&shown[..8], [1, 0, 0, 0, 0, 0, 0, text.len() as u8]);
        assert_eq!(&shown[8..], text);
        assert_eq!(options.shown(&line(true), ""), None, "nobody asked for it");
        assert_eq!(LogOptions { until: 1, ..options }.shown(&line(false), ""), None, "it came later");
        let plain = LogOptions { is_framed: false, timestamps: false, details: false, ..options };
        assert_eq!(plain.shown(&line(false), "").unwrap(), "hello\n");
        assert_eq!(
            plain.shown(&LogLine { is_unended: true, ..line(false) }, "").unwrap(),
            "hello",
            "as it was printed"
        );
    }
}
