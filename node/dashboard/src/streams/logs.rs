//! The stream `logs`: the lines of services, a task or the edges, with the cluster's events.
//!
//! Readers run in tasks of their own and never wait for the browser, because unread calls would block the connection
//! to the daemon that all tabs share. After an error, the tab opens the stream again and says which lines it has.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::try_join_all;
use futures::stream::{self, StreamExt as _};
use rswarm_api::{Wire, pb, status};
use rswarm_client::human::capital;
use rswarm_types::session::LogLine;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Status, Streaming};

use super::Items;
use super::backlog::{Backlog, ENTRY_COST, Entry, NS_PER_MS};
use super::events::{self, Event, Told};
use super::resume::Resume;
use super::search::Search;
use crate::Context;
use crate::calls::explain;
use crate::feed::too_slow;
use crate::limits::{
    CALL_RETRY, CHANGE_GAP, DAEMON_TIMEOUT, LOG_BATCH_GAP, LOG_BYTES_PER_S, LOG_FLOOD_PAUSE, LOG_HISTORY_BYTES,
    LOG_HISTORY_LINES, LOG_LINES_MAX, LOG_SEARCH_TIMEOUT, LOG_SERVICES_MAX, RECONNECT_PAUSE,
};
use crate::mirror::Mirror;
use crate::pages::logs::Subject;
use crate::view::Tone;

#[derive(Deserialize)]
struct Request {
    subject: Subject,
    /// Milliseconds since 1970.
    since: u64,
    /// The id of the last line that the tab has of each output.
    after: Vec<String>,
    #[serde(default)]
    search: Search,
}

/// State that the readers and the stream share.
struct Shared {
    context: Context,
    subject: Subject,
    since_ns: u64,
    search: Search,
    /// See [`Search::pattern`].
    pattern: String,
    backlog: Mutex<Backlog>,
    news: Notify,
}

/// Dropping it stops the readers.
struct Following {
    shared: Arc<Shared>,
    readers: JoinSet<Result<(), Status>>,
    /// The position at which reading starts. `None` once the calls are open.
    resume: Option<Resume>,
}

pub fn open(context: Context, request: Value) -> Result<Items, Status> {
    let invalid = |why: String| Status::invalid_argument(format!("invalid request for logs: {why}"));
    let Request { subject, since, after, search } =
        serde_json::from_value(request).map_err(|why| invalid(why.to_string()))?;
    if subject.names().len() > LOG_SERVICES_MAX {
        return Err(invalid(format!("more than {LOG_SERVICES_MAX} services")));
    }
    let since_ns = since.saturating_mul(NS_PER_MS);
    let resume = Resume::new(since_ns, &after).ok_or_else(|| invalid("wrong id of a line".into()))?;
    let pattern = search.pattern(&*context.mirror()?, &subject);
    let shared = Arc::new(Shared {
        context,
        subject,
        since_ns,
        search,
        pattern,
        backlog: Mutex::default(),
        news: Notify::new(),
    });
    let following = Following { shared, readers: JoinSet::new(), resume: Some(resume) };
    let next = |mut following: Following| async move { Some((following.next().await, following)) };
    Ok(stream::unfold(following, next).boxed())
}

impl Following {
    /// Returns the next entries. The first list can be empty, and tells the tab that the calls are open.
    async fn next(&mut self) -> Result<Value, Status> {
        match self.resume.take() {
            Some(resume) => self.start(resume).await?,
            None => self.wait().await?,
        }
        let mirror = self.shared.context.mirror()?;
        let batch = self.shared.backlog().take();
        let entries: Vec<Entry> = batch.into_iter().map(|one| one.into_entry(&mirror, &self.shared.subject)).collect();
        Ok(json!(entries))
    }

    async fn start(&mut self, resume: Resume) -> Result<(), Status> {
        let shared = self.shared.clone();
        let mirror = shared.context.mirror()?;
        let names = shared.subject.names();
        let tail = (LOG_HISTORY_LINES / writers(&mirror, &shared.subject)).clamp(1, LOG_LINES_MAX);
        drop(mirror);
        let mut calls = Vec::new();
        for name in names {
            let credit = Credit { bytes: LOG_HISTORY_BYTES / names.len(), at: Instant::now() };
            calls
                .push(Reader { shared: shared.clone(), name: name.clone(), resume: resume.clone(), credit }.open(tail));
        }
        for (reader, lines) in try_join_all(calls).await? {
            self.readers.spawn(reader.run(lines));
        }
        if !matches!(shared.subject, Subject::Domain(_)) {
            self.readers.spawn(watch_tasks(shared.clone()));
            self.readers.spawn(watch_events(shared.clone()));
            self.readers.spawn(tell_incidents(shared.clone()));
        }
        // Most logs arrive within this time, so that the tab does not first say that there are no lines.
        let _ = tokio::time::timeout(CHANGE_GAP, shared.news.notified()).await;
        Ok(())
    }

    async fn wait(&mut self) -> Result<(), Status> {
        let check = |ended: Result<Result<(), Status>, JoinError>| {
            ended.unwrap_or_else(|error| Err(Status::internal(format!("reading the logs failed: {error}"))))
        };
        loop {
            sleep(LOG_BATCH_GAP).await;
            while let Some(ended) = self.readers.try_join_next() {
                check(ended)?;
            }
            if !self.shared.backlog().is_empty() {
                return Ok(());
            }
            tokio::select! {
                () = self.shared.news.notified() => {}
                Some(ended) = self.readers.join_next() => check(ended)?,
            }
        }
    }
}

/// Returns the number of logs that can still grow, and at least 1.
fn writers(mirror: &Mirror, subject: &Subject) -> usize {
    match subject {
        Subject::Domain(_) => mirror.nodes.len().max(1),
        _ => subject.tasks(mirror).iter().filter(|row| !row.task.status.state.is_terminal()).count().max(1),
    }
}

impl Shared {
    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tell(&self, event: Event) {
        self.backlog().add_event(event);
        self.news.notify_one();
    }

    fn note(&self, tone: Tone, words: String) {
        self.tell(Event::note(format!("note {words}"), self.context.now().0, tone, words));
    }

    /// Follows a log from its last lines on. Without `tail`, reads the whole log up to its present end.
    async fn call(&self, name: &str, tail: Option<usize>) -> Result<Streaming<pb::StreamData>, Status> {
        let request = pb::LogsRequest {
            name: name.to_owned(),
            follow: tail.is_some(),
            tail: tail.map(|tail| tail as u64),
            since_ns: self.since_ns,
            with_history: true,
            grep: self.pattern.clone(),
            ..Default::default()
        };
        let is_of_edges = matches!(self.subject, Subject::Domain(_));
        let call =
            self.context.daemon.read(request, move |mut c, r| if is_of_edges { c.edge_logs(r) } else { c.logs(r) });
        timeout(DAEMON_TIMEOUT, call).await.map_err(|_| too_slow())?
    }
}

/// Reads the log of one service or task, or that of the edges.
struct Reader {
    shared: Arc<Shared>,
    name: String,
    resume: Resume,
    credit: Credit,
}

impl Reader {
    /// Searches the whole log if the tab has a filter, and opens the call for the newest lines.
    async fn open(mut self, tail: usize) -> Result<(Self, Streaming<pb::StreamData>), Status> {
        if !self.shared.search.is_empty() {
            let mut lines = self.shared.call(&self.name, None).await?;
            let deadline = Instant::now() + LOG_SEARCH_TIMEOUT;
            loop {
                match timeout_at(deadline, lines.message()).await {
                    Ok(Ok(None)) => break,
                    Ok(Ok(Some(data))) if Instant::now() < deadline => _ = self.add(data, "")?,
                    Ok(Err(status)) => return Err(status),
                    _ => {
                        let words =
                            "The search took too long, and has skipped lines. Choose a shorter time or a rarer word.";
                        self.shared.note(Tone::Warning, words.to_owned());
                        break;
                    }
                }
            }
            self.resume.restart();
        }
        let lines = self.shared.call(&self.name, Some(tail)).await?;
        Ok((self, lines))
    }

    async fn run(mut self, mut lines: Streaming<pb::StreamData>) -> Result<(), Status> {
        let mut cause = "";
        while let Some(data) = lines.message().await? {
            let (count, bytes) = self.add(data, cause)?;
            if !self.credit.spend(bytes, Instant::now()) {
                let mirror = self.shared.context.mirror()?;
                // Reading more slowly would show ever older lines. The next call starts with a second's worth.
                let tail = LOG_BYTES_PER_S * count / bytes.max(1) / writers(&mirror, &self.shared.subject);
                drop(lines);
                sleep(LOG_FLOOD_PAUSE).await;
                lines = self.shared.call(&self.name, Some(tail)).await?;
                self.resume.restart();
                cause = ": the log grows faster than the dashboard shows it";
            }
        }
        // The mirror hears of a task's end a little later than its log ends.
        sleep(2 * CHANGE_GAP).await;
        let mirror = self.shared.context.mirror()?;
        let has_ended = matches!(self.shared.subject, Subject::Task(_))
            && self.shared.subject.tasks(&mirror).iter().all(|row| row.task.status.state.is_terminal());
        if has_ended { Ok(()) } else { Err(Status::unavailable("the manager closed the connection")) }
    }

    /// Returns the number of lines in `data`, and their size.
    fn add(&mut self, data: pb::StreamData, cause: &str) -> Result<(usize, usize), Status> {
        if !data.error.is_empty() {
            self.shared.note(if data.is_gone { Tone::Neutral } else { Tone::Warning }, capital(&data.error));
        }
        let lines: Vec<LogLine> = Wire::from_pb(data.lines).map_err(status::from_wire)?;
        let size = (lines.len(), lines.iter().map(|line| ENTRY_COST + line.text.len()).sum());
        let mirror = &self.shared.context.mirror()?;
        // The last match of a search may be far older than the lines that a call starts with.
        let shows_gaps = self.shared.search.is_empty() || !cause.is_empty();
        let mut backlog = self.shared.backlog();
        for line in lines {
            let verdict = self.resume.judge(&line);
            if verdict.follows_gap && shows_gaps {
                let name = self.shared.subject.origin(mirror, line.task, line.node).name;
                let (id, at) = (format!("gap {} {}", line.task, line.at_ns), line.at_ns / NS_PER_MS);
                let words = format!("Lines of {name} may be missing here{cause}");
                backlog.add_event(Event::note(id, at, Tone::Warning, words));
            }
            if let Some(id) = verdict.id.filter(|_| self.shared.search.selects(mirror, &self.shared.subject, &line)) {
                backlog.add_line(id, line);
            }
        }
        self.shared.news.notify_one();
        Ok(size)
    }
}

/// How much a reader may still read. It starts with enough for the earlier lines, and grows with time.
struct Credit {
    bytes: usize,
    at: Instant,
}

impl Credit {
    /// Returns whether the credit was enough.
    fn spend(&mut self, bytes: usize, now: Instant) -> bool {
        let earned = |time: Duration| (time.as_secs_f64() * LOG_BYTES_PER_S as f64) as usize;
        let most = self.bytes.max(earned(LOG_FLOOD_PAUSE));
        let has = (self.bytes + earned(now - self.at)).min(most);
        (self.bytes, self.at) = (has.saturating_sub(bytes), now);
        has >= bytes
    }
}

async fn watch_tasks(shared: Arc<Shared>) -> Result<(), Status> {
    let mut changes = shared.context.feed.changes();
    let mut told = Told::default();
    loop {
        let mirror = shared.context.mirror()?;
        for event in told.changes(&mirror, &shared.subject) {
            if event.at >= shared.since_ns / NS_PER_MS {
                shared.tell(event);
            }
        }
        drop(mirror);
        sleep(CHANGE_GAP).await;
        if changes.changed().await.is_err() {
            return Ok(());
        }
    }
}

/// Tells the kills and failures that the nodes remember, unless the tasks' records already show them.
async fn tell_incidents(shared: Arc<Shared>) -> Result<(), Status> {
    let Subject::Services(services) = &shared.subject else { return Ok(()) };
    for service in services {
        let request = pb::IncidentsRequest { since: shared.since_ns / NS_PER_MS, service: service.clone() };
        let call = shared.context.daemon.read(request, |mut c, r| c.list_incidents(r));
        match timeout(DAEMON_TIMEOUT, call).await.unwrap_or_else(|_| Err(too_slow())) {
            Ok(mut list) => {
                let mirror = shared.context.mirror()?;
                list.incidents.retain(|incident| !events::is_told_by_tasks(&mirror, &shared.subject, incident));
                for pb::Incident { at, count, topic, text, .. } in list.incidents {
                    let again = if count > 1 { format!(" ({count} times from here on)") } else { String::new() };
                    shared.tell(Event::incident(format!("{at} {topic}"), at, text + &again));
                }
            }
            Err(status) => shared.note(Tone::Warning, format!("Cannot read the nodes' history: {}", explain(&status))),
        }
    }
    Ok(())
}

/// Retries by itself, so that the lines do not depend on the events.
async fn watch_events(shared: Arc<Shared>) -> Result<(), Status> {
    // 0 would leave out the earlier events.
    let mut since = shared.since_ns.max(1);
    loop {
        let request = pb::EventsRequest { since, until: 0 };
        let call = shared.context.daemon.read(request, |mut c, r| c.events(r));
        let mut stream = match timeout(DAEMON_TIMEOUT, call).await.unwrap_or_else(|_| Err(too_slow())) {
            Ok(stream) => stream,
            Err(status) => {
                shared.note(Tone::Warning, format!("Cannot read the cluster's events: {}", explain(&status)));
                sleep(CALL_RETRY).await;
                continue;
            }
        };
        // If the stream breaks, the next call continues it or reports why it cannot.
        while let Ok(Some(event)) = stream.message().await {
            since = since.max(event.at);
            if event.missing > 0 {
                shared.note(Tone::Warning, "Some of the cluster's events are missing".to_owned());
            }
            let mirror = shared.context.mirror()?;
            if let Some(event) = events::of_cluster(&mirror, &shared.subject, &event) {
                shared.tell(event);
            }
        }
        sleep(RECONNECT_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_may_read_the_history_and_a_steady_log_but_no_flood() {
        let start = Instant::now();
        let after = |seconds: u64| start + Duration::from_secs(seconds);
        let mut credit = Credit { bytes: LOG_HISTORY_BYTES, at: start };
        assert!(credit.spend(LOG_HISTORY_BYTES, start));
        assert!((1..100).all(|second| credit.spend(LOG_BYTES_PER_S, after(second))));
        assert!(!credit.spend(3 * LOG_BYTES_PER_S, after(3_600)), "a quiet hour earns no flood");
        assert!(credit.spend(2 * LOG_BYTES_PER_S, after(3_600) + LOG_FLOOD_PAUSE));
    }
}
