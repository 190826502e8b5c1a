//! Waits until services have converged, and shows their progress.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::future::Either;
use futures::stream::{self, BoxStream};
use rswarm_api::pb;
use rswarm_types::node::NodeState;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{DependencyCondition, PublishMode, ServiceSpec};
use rswarm_types::{NodeId, TimestampMs};
use tokio::time::Instant;

use crate::args::service_flags::WaitFlags;
use crate::client::Client;
use crate::commands::some_nodes;
use crate::errors::{Error, Result};
use crate::failure::Failure;
use crate::human::now;
use crate::output::{can_redraw, draw, note};
use crate::patience::{SILENCE_MAX, hush, waits_for};
use crate::progress::{Frame, Goal, Outcome, Patience, Plain, Screen, Tracker, Verdict, weigh};
use crate::view::{NodeNames, NodeView, Progress, node_names};
use crate::visible::one_line;

/// A service that the command waits for.
#[derive(Clone, Debug)]
pub struct Awaited {
    pub id: String,
    pub name: String,
    /// The service's version after the command's change. A higher one comes from a later change. `None` = unknown.
    pub version: Option<u64>,
}

/// The deploy that a command waits for.
#[derive(Clone, Debug)]
pub struct Deployed {
    pub stack: String,
    /// The names of the compose files; empty = unknown.
    pub files: String,
    /// A typed rollback would undo the deploy.
    pub suggests_rollback: bool,
    /// A person reads the output, and gets a summary in place of each service's progress.
    pub is_brief: bool,
}

impl Deployed {
    /// Returns a service's name in the files.
    pub fn key<'a>(&self, service: &'a str) -> &'a str {
        service.strip_prefix(&self.stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(service)
    }
}

/// How far the services must get before a command returns.
#[derive(Clone, Debug, Default)]
pub enum Until {
    /// The containers have started, and the listed services are ready.
    Started(Vec<String>),
    /// A project's tasks are healthy, or have run this long if they have no check. The listed services are stable.
    Settled(Duration, Vec<String>),
    /// The tasks have outlasted their monitor period.
    #[default]
    Stable,
}

impl Until {
    pub fn is_started(&self) -> bool {
        matches!(self, Self::Started(_))
    }

    /// Adds the services whose health or end these services wait for.
    pub fn for_services(mut self, specs: &[ServiceSpec]) -> Self {
        if let Self::Started(ready) = &mut self {
            let awaited = specs.iter().flat_map(|spec| &spec.depends_on);
            ready
                .extend(awaited.filter(|on| on.condition != DependencyCondition::Started).map(|on| on.service.clone()));
        }
        self
    }

    fn goal(&self, service: &String, is_dependency: bool) -> Goal {
        match self {
            Self::Started(ready) if is_dependency || ready.contains(service) => Goal::Ready,
            Self::Started(_) => Goal::Started,
            Self::Settled(time, monitored) if !monitored.contains(service) => Goal::Settled(*time),
            _ => Goal::Stable,
        }
    }
}

/// The form in which progress is shown.
enum Display {
    Nowhere,
    Lines(Vec<Plain>),
    Terminal(Screen),
}

pub const STARTED: Until = Until::Started(Vec::new());
/// How long `up` and a rollback watch a project's task that has no health check.
pub const UP_WATCHES: Duration = Duration::from_secs(1);
/// Compose's `--wait` looks at such a container once, after this time.
pub const COMPOSE_WATCHES: Duration = Duration::from_millis(500);
/// How often the progress on a terminal is redrawn.
const REDRAW: Duration = Duration::from_secs(1);
/// Maximum number of messages between two looks at all services.
const MESSAGES_AT_ONCE: usize = 1_024;
/// Maximum number of services in the message for users who wait.
const SERVICES_TOLD: usize = 5;
/// Maximum number of warnings about ports that do not answer.
const PORTS_TOLD: usize = 10;
/// Maximum time to ask the managers for advice or for warnings about ports.
pub const HELP_WITHIN: Duration = Duration::from_secs(1);
/// Maximum time to ask the managers for the names of nodes.
const NAMES_WITHIN: Duration = Duration::from_secs(5);
/// Default width of a terminal that does not report its width.
const WIDTH: usize = 80;

/// Returns the progress messages of a service. If the connection breaks, opens a new one.
pub fn messages(client: Client, index: usize, id: String) -> BoxStream<'static, (usize, Result<Progress>)> {
    let open = None::<tonic::Streaming<pb::ServiceProgress>>;
    stream::unfold((client, id, open, false), move |(client, id, open, has_failed)| async move {
        if has_failed {
            return None;
        }
        let mut open = open;
        loop {
            let mut watcher = match open.take() {
                Some(watcher) => watcher,
                None => match client.watch_service(&id).await {
                    Ok(watcher) => watcher,
                    // The service was removed while the connection was broken.
                    Err(Error::NotFound(_)) => {
                        return Some(((index, Ok(Progress::default())), (client, id, None, true)));
                    }
                    Err(error) => return Some(((index, Err(error)), (client, id, None, true))),
                },
            };
            match watcher.message().await {
                Ok(Some(message)) => {
                    let progress = Progress::read(message).map_err(Error::from);
                    return Some(((index, progress), (client, id, Some(watcher), false)));
                }
                // The manager has stopped or lost its leader. Continue with another one.
                Ok(None) | Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    })
    .boxed()
}

/// Waits until all services have converged.
///
/// Ctrl-C ends the wait, not the operation, and is no error.
///
/// # Errors
/// Returns an error if a service pauses, is removed, cannot converge, or does not converge within `--timeout`.
pub async fn converge(client: &Client, services: &[Awaited], flags: &WaitFlags) -> Result<()> {
    converge_tasks(client, services, flags).await.map(drop)
}

/// Like [`converge`], but returns `false` after Ctrl-C.
///
/// # Errors
/// See [`converge`].
pub async fn converge_tasks(client: &Client, services: &[Awaited], flags: &WaitFlags) -> Result<bool> {
    if services.is_empty() {
        return Ok(true);
    }
    // Compose's commands show no bars, but still say what they wait for if that takes long.
    let brief = flags.deploy.as_ref().filter(|deploy| deploy.is_brief);
    let has_bars = !flags.until.is_started() && brief.is_none();
    let mut display = if has_bars { Display::of(services.len(), flags.quiet) } else { Display::Nowhere };
    let prefix = |index: usize| match brief.zip(services.get(index)) {
        Some((deploy, service)) => format!("{}: ", deploy.key(&service.name)),
        None => prefix(services, index),
    };
    let streams = services.iter().enumerate().map(|(index, s)| messages(client.clone(), index, s.id.clone()));
    let mut incoming = stream::select_all(streams).ready_chunks(MESSAGES_AT_ONCE);
    let mut trackers: Vec<Option<Tracker>> = services.iter().map(|_| None).collect();
    // The command's services come first, then the dependencies that they wait for.
    let mut watched: Vec<String> = services.iter().map(|service| service.name.clone()).collect();
    let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());
    let (mut patience, mut nodes) = (Patience::default(), NodeNames::new());
    let began = Instant::now();
    let end = flags.timeout.map(|timeout| began + timeout);
    loop {
        let (mut frames, mut verdicts): (Vec<Frame>, Vec<Verdict>) = trackers
            .iter_mut()
            .map(|tracker| tracker.as_mut().map_or((Frame::default(), Verdict::Wait(None)), |t| t.look(&nodes, now())))
            .unzip();
        for name in weigh(&watched, &trackers, services.len(), &mut verdicts) {
            incoming.get_mut().push(messages(client.clone(), watched.len(), name.clone()));
            watched.push(name);
            trackers.push(None);
        }
        let outcome = patience.judge(&verdicts, now());
        frames.truncate(services.len());
        let is_late = end.is_some_and(|end| end <= Instant::now());
        let is_over = is_late || matches!(outcome, Outcome::Over(_));
        waits_for(summary(&prefix, &frames, &verdicts));
        show(&mut display, &frames, &prefix, began.elapsed(), is_over);
        let wake = match outcome {
            Outcome::Over(failed) => {
                if failed.is_empty() {
                    warn_of_ports(client, &trackers[..services.len()]).await;
                }
                for (at, frame) in frames.iter().enumerate().filter(|(_, frame)| frame.has_remark && brief.is_some()) {
                    note(&format!("{}{}\n", prefix(at), frame.overall.trim_start_matches("overall progress: ")));
                }
                let mut errors = Vec::new();
                for (at, why) in failed {
                    let start = if at < services.len() { prefix(at) } else { format!("{}: ", watched[at]) };
                    let failure = Failure { service: &watched[at], start, why, tracker: trackers[at].as_ref() };
                    errors.push(failure.explain(client, flags.deploy.as_ref()).await);
                }
                return Error::gather(errors).map(|()| true);
            }
            Outcome::Wait(_) if is_late => {
                let flag = if flags.has_composes_limit { "--wait-timeout" } else { "--timeout" };
                let late = pending(&frames, &verdicts).map(|(at, frame, verdict)| {
                    Error::Failed(format!("{}{}", prefix(at), too_late(frame, verdict, flag)))
                });
                return Error::gather(late.collect()).map(|()| true);
            }
            Outcome::Wait(wake) => wake,
        };
        tokio::select! {
            messages = incoming.next() => {
                for (index, progress) in messages.ok_or_else(|| Error::NoManager("lost the connection to the managers".into()))? {
                    let progress = progress?;
                    learn_names(client, &progress, &mut nodes).await;
                    if let Some(tracker) = trackers.get_mut(index) {
                        let version = services.get(index).and_then(|service| service.version);
                        let goal = flags.until.goal(&watched[index], index >= services.len());
                        tracker.get_or_insert_with(|| Tracker::after(version).until(goal)).take(progress);
                    }
                }
            }
            () = sleep_until(wake) => {}
            () = tokio::time::sleep_until(end.unwrap_or(began)), if end.is_some() => {}
            // A terminal also shows the elapsed time.
            () = tokio::time::sleep(REDRAW), if matches!(display, Display::Terminal(_)) => {}
            _ = &mut interrupt => {
                let names = watched[..services.len()].join(" ");
                note(&format!("\nOperation continuing in background.\nUse `rswarm service ps {names}` to check progress.\n"));
                return Ok(false);
            }
        }
    }
}

/// Adds the missing names of a global service's nodes, because its progress shows them.
async fn learn_names(client: &Client, progress: &Progress, known: &mut NodeNames) {
    let global = progress.tasks.iter().filter(|task| task.spec.mode.is_global());
    let missing: Vec<NodeId> = global.filter_map(|task| task.node).filter(|id| !known.contains_key(id)).collect();
    if missing.is_empty() {
        return;
    }
    // The progress shows the ids of nodes that no longer exist, or whose names do not arrive in time.
    known.extend(missing.iter().map(|id| (*id, id.short())));
    let names = missing.iter().map(NodeId::to_string).collect();
    let asked = client.daemon().nodes(pb::ListNodesRequest { names, ..Default::default() });
    if let Ok(Ok(nodes)) = tokio::time::timeout(NAMES_WITHIN, asked).await {
        known.extend(node_names(&nodes));
    }
}

impl Display {
    /// Selects the form for this number of services.
    fn of(services: usize, is_quiet: bool) -> Self {
        if is_quiet {
            hush();
            return Self::Nowhere;
        }
        match can_redraw() {
            true => Self::Terminal(Screen::default()),
            false => Self::Lines((0..services).map(|_| Plain::default()).collect()),
        }
    }
}

/// Returns the prefix for messages about a service. It is empty if the command waits for only one service.
fn prefix(services: &[Awaited], index: usize) -> String {
    match services.get(index) {
        Some(service) if services.len() > 1 => format!("{}: ", service.name),
        _ => String::new(),
    }
}

/// Returns the services that have not converged, with their indexes.
fn pending<'a>(frames: &'a [Frame], verdicts: &'a [Verdict]) -> impl Iterator<Item = (usize, &'a Frame, &'a Verdict)> {
    let all = frames.iter().zip(verdicts).enumerate().map(|(at, (frame, verdict))| (at, frame, verdict));
    all.filter(|(_, _, verdict)| **verdict != Verdict::Converged)
}

/// Summarizes the state of the first services that have not converged.
fn summary(prefix: &dyn Fn(usize) -> String, frames: &[Frame], verdicts: &[Verdict]) -> String {
    let told = pending(frames, verdicts).take(SERVICES_TOLD).map(|(at, frame, verdict)| match verdict {
        Verdict::Blocked { why, .. } | Verdict::Struggles { why, .. } => {
            format!("{}{}", prefix(at), why.lines().next().unwrap_or_default())
        }
        _ => format!("{}{}", prefix(at), frame.summary()),
    });
    told.collect::<Vec<_>>().join("; ")
}

/// Warns about nodes where another program uses a published port of these services, because that program answers there.
async fn warn_of_ports(client: &Client, trackers: &[Option<Tracker>]) {
    let views = trackers.iter().flatten().filter_map(Tracker::service);
    let ports: BTreeMap<_, _> = views
        .flat_map(|view| view.service.ports.iter().map(move |port| (view.service.spec.name.clone(), *port)))
        .filter(|(_, port)| port.mode == PublishMode::Ingress)
        .map(|(service, port)| ((port.published, port.protocol), service))
        .collect_tree();
    if ports.is_empty() {
        return;
    }
    // Ignore errors: without permission to read the nodes, there are no warnings.
    let asked = some_nodes(client, pb::ListNodesRequest { with_port_problems: true, ..Default::default() });
    let Ok(Ok(nodes)) = tokio::time::timeout(HELP_WITHIN, asked).await else { return };
    let ready = nodes.iter().map(|NodeView { node, .. }| node).filter(|node| node.status.state == NodeState::Ready);
    let mut problems = ready
        .flat_map(|node| node.description.port_problems.iter().map(move |problem| (node, problem)))
        .filter_map(|(node, problem)| Some((ports.get(&(problem.port, problem.protocol))?, node, problem)));
    for (service, node, problem) in problems.by_ref().take(PORTS_TOLD) {
        let (name, reason) = (node.display_name(), one_line(&problem.reason));
        note(&format!(
            "warning: {service} does not answer on {name}: {reason}\n         stop that program, or publish another port\n"
        ));
    }
    let more = problems.count();
    if more > 0 {
        note(&format!("warning: {more} more published ports do not answer; rswarm doctor lists them\n"));
    }
}

/// Reads the `--wait-timeout` of `up` and `start`. As in Compose, 0 means no limit.
pub fn compose_limit(wait_timeout: Option<Duration>) -> Option<Duration> {
    wait_timeout.filter(|limit| !limit.is_zero())
}

/// Returns the error for a service that has not converged within `--timeout`.
fn too_late(frame: &Frame, verdict: &Verdict, flag: &str) -> String {
    let why = match verdict {
        Verdict::Struggles { why, .. } | Verdict::Blocked { why, .. } => why.clone(),
        _ => {
            let error = frame.bars.iter().map(|bar| &bar.error).find(|error| !error.is_empty());
            frame.summary() + &error.map(|error| format!(" ({error})")).unwrap_or_default()
        }
    };
    format!("not running within {flag}; the cluster continues: {why}")
}

fn show(display: &mut Display, frames: &[Frame], prefix: &dyn Fn(usize) -> String, elapsed: Duration, is_over: bool) {
    match display {
        Display::Nowhere => {}
        Display::Lines(plains) => {
            let lines = plains.iter_mut().zip(frames).enumerate();
            note(&lines.map(|(index, (plain, frame))| plain.lines(frame, &prefix(index))).collect::<String>());
        }
        Display::Terminal(screen) => {
            let mut frames: Vec<(String, Frame)> =
                frames.iter().enumerate().map(|(index, frame)| (prefix(index), frame.clone())).collect();
            if let Some((_, frame)) = frames.first_mut().filter(|_| elapsed >= SILENCE_MAX) {
                let what = if frame.overall.is_empty() { "waiting for the managers" } else { &frame.overall };
                frame.overall = format!("{what} ({} s)", elapsed.as_secs());
            }
            draw(&screen.draw(&frames, width(), is_over));
        }
    }
}

/// Returns the width of the terminal in columns.
pub fn width() -> usize {
    match rustix::termios::tcgetwinsize(std::io::stderr()) {
        Ok(size) if size.ws_col > 0 => size.ws_col.into(),
        _ => WIDTH,
    }
}

async fn sleep_until(at: Option<TimestampMs>) {
    let sleep = match at {
        Some(at) => Either::Left(tokio::time::sleep(at.since(now()))),
        None => Either::Right(futures::future::pending()),
    };
    sleep.await;
}
