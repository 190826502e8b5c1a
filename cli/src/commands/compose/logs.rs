//! The command `logs`, and the logs that `up` shows.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::SelectAll;
use rswarm_api::{Wire, pb};
use rswarm_types::TaskId;
use rswarm_types::service::Service;
use rswarm_types::session::LogLine;
use rswarm_types::task::{Slot, Task};

use super::containers::short_name;
use super::project::Project;
use super::up::REPLACED_WITHIN;
use crate::args::compose::Logs;
use crate::client::{Client, reference};
use crate::commands::{list_tasks, stack};
use crate::enter::Signals;
use crate::errors::{Error, Result};
use crate::human::{log_time, now};
use crate::logs::{moment, tail};
use crate::output::{note, write, write_errors};
use crate::patience::hush;

/// Time between two checks for new services, and for the end of the followed ones.
const LOOK_PERIOD: Duration = Duration::from_millis(500);
/// Length in bytes after which a line is broken.
const LINE_BYTES_MAX: usize = 16 << 20;

pub async fn logs(client: &Client, project: &Project, args: &Logs) -> Result<()> {
    let mut services = selected(client, project, args).await?;
    let mut printer = Printer::new(client, services.clone(), args)?;
    hush();
    printer.skip_beyond_tail().await?;
    if !args.follow || have_ended(client, project, &services).await? {
        return printer.print(false).await;
    }
    let (mut signals, began_ns) = (Signals::ends()?, now().0 * 1_000_000);
    loop {
        let more = tokio::select! {
            printed = printer.print(true) => return printed,
            number = signals.next() => return Err(Error::Ended { code: 128 + number, why: String::new() }),
            more = next_services(client, project, args, &services) => more,
        };
        // The next read gets the lines that the stream had not delivered yet. `--tail` limits only older lines.
        if printer.request.tail.take().is_some() {
            printer.request.since_ns = printer.request.since_ns.max(began_ns);
        }
        let Some(more) = more else { return printer.print(false).await };
        printer.services.clone_from(&more);
        services = more;
    }
}

async fn selected(client: &Client, project: &Project, args: &Logs) -> Result<Vec<Service>> {
    let all = project.services(client).await?;
    Ok(project
        .select_with_hooks(&all, &args.services)?
        .into_iter()
        .filter(|it| !it.spec.is_one_off())
        .cloned()
        .collect())
}

/// Returns whether all containers of these services have ended, and none will start by itself.
async fn have_ended(client: &Client, project: &Project, services: &[Service]) -> Result<bool> {
    if services.iter().any(|own| own.spec.schedule.is_some() || own.spec.can_sleep() || !own.spec.is_compose()) {
        return Ok(false);
    }
    let are_over = async || {
        let mut tasks = stack::tasks_of(client, &project.name).await?;
        tasks.retain(|task| services.iter().any(|service| service.id == task.service));
        Result::Ok(!tasks.is_empty() && tasks.iter().all(|task| task.status.state.is_terminal()))
    };
    if !are_over().await? {
        return Ok(false);
    }
    tokio::time::sleep(REPLACED_WITHIN).await;
    are_over().await
}

/// Returns the selected services once the project has a further one, or `None` once all have ended.
async fn next_services(client: &Client, project: &Project, args: &Logs, known: &[Service]) -> Option<Vec<Service>> {
    loop {
        // The stream of lines reports a lost connection, and may outlive a leader.
        let present = selected(client, project, args).await.unwrap_or_default();
        if present.iter().any(|service| known.iter().all(|other| other.id != service.id)) {
            return Some(present);
        }
        if have_ended(client, project, known).await.unwrap_or(false) {
            return None;
        }
        tokio::time::sleep(LOOK_PERIOD).await;
    }
}

/// Prints the log of a task as its container has written it.
pub async fn replay(client: &Client, task: TaskId) -> Result<()> {
    let request = pb::LogsRequest { name: task.to_string(), ..Default::default() };
    let mut stream = client.read(request, async |mut c, r| c.logs(r).await).await?;
    while let Some(data) = stream.message().await.map_err(|status| client.explain(status))? {
        if !data.error.is_empty() {
            return Err(Error::Failed(format!("the command's output is lost: {}", data.error)));
        }
        for line in Vec::<LogLine>::from_pb(data.lines)? {
            let bytes = [&line.text[..], if line.is_unended { b"" } else { b"\n" }].concat();
            match line.is_stderr {
                true => write_errors(&bytes),
                false => write(&bytes)?,
            }
        }
    }
    Ok(())
}

/// Prints the lines of several services, each after its container's name.
pub struct Printer<'a> {
    client: &'a Client,
    services: Vec<Service>,
    args: &'a Logs,
    request: pb::LogsRequest,
    /// The text before each line of a task. `None` hides the task.
    prefixes: BTreeMap<TaskId, Option<String>>,
    /// How far each task's log has been printed.
    printed: BTreeMap<TaskId, Position>,
    /// The start of each long line whose rest has not arrived yet.
    unended: BTreeMap<(TaskId, bool), LogLine>,
    /// A container's stderr goes to stderr. Compose does that in `up`, but not in `logs`.
    uses_stderr: bool,
}

/// A place in a log. Many lines can have the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    at_ns: u64,
    /// Number of lines since the first one with this time.
    lines: u64,
}

impl Position {
    fn advance(&mut self, line: &LogLine) -> Self {
        *self =
            Self { at_ns: self.at_ns.max(line.at_ns), lines: if line.at_ns > self.at_ns { 1 } else { self.lines + 1 } };
        *self
    }
}

impl<'a> Printer<'a> {
    pub fn new(client: &'a Client, services: Vec<Service>, args: &'a Logs) -> Result<Self> {
        let now = jiff::Timestamp::now();
        let request = pb::LogsRequest {
            tail: tail(&args.tail)?,
            since_ns: args.since.as_deref().map_or(Ok(0), |text| moment("--since", text, now))?,
            until_ns: args.until.as_deref().map(|text| moment("--until", text, now)).transpose()?,
            ..Default::default()
        };
        let (prefixes, printed, unended) = Default::default();
        Ok(Self { client, services, args, request, prefixes, printed, unended, uses_stderr: false })
    }

    pub fn with_stderr(self) -> Self {
        Self { uses_stderr: true, ..self }
    }

    /// Lets `--tail` count the lines of each container. The cluster counts those of each of its runs.
    async fn skip_beyond_tail(&mut self) -> Result<()> {
        let Some(tail) = self.request.tail.filter(|tail| *tail > 0) else { return Ok(()) };
        let (mut all, mut read) = (self.open(false).await?, BTreeMap::<TaskId, Position>::new());
        let mut last = BTreeMap::<String, VecDeque<(TaskId, Position)>>::new();
        while let Some(data) = all.next().await {
            for line in Vec::<LogLine>::from_pb(data.map_err(|status| self.client.explain(status))?.lines)? {
                self.learn(line.task).await?;
                let Some(Some(container)) = self.prefixes.get(&line.task) else { continue };
                let own = last.entry(container.clone()).or_default();
                own.push_back((line.task, read.entry(line.task).or_default().advance(&line)));
                if own.len() as u64 > tail {
                    self.printed.extend(own.pop_front());
                }
            }
        }
        Ok(())
    }

    async fn open(&self, follow: bool) -> Result<SelectAll<tonic::Streaming<pb::StreamData>>> {
        let mut streams = SelectAll::new();
        for service in &self.services {
            let request = pb::LogsRequest { name: service.id.to_string(), follow, ..self.request.clone() };
            streams.push(self.client.read(request, async |mut c, r| c.logs(r).await).await?);
        }
        Ok(streams)
    }

    /// Prints the lines that an earlier call has not printed.
    pub async fn print(&mut self, follow: bool) -> Result<()> {
        let (client, mut read) = (self.client, BTreeMap::<TaskId, Position>::new());
        let (mut all, mut is_incomplete) = (self.open(follow).await?, false);
        while let Some(data) = all.next().await {
            let data = data.map_err(|status| client.explain(status))?;
            if !data.error.is_empty() && !data.is_gone {
                note(&format!("warning: {}\n", data.error));
                is_incomplete = true;
            }
            let mut lines = Vec::<LogLine>::from_pb(data.lines)?;
            lines.retain(|line| self.request.until_ns.is_none_or(|until| line.at_ns <= until));
            for line in &lines {
                self.learn(line.task).await?;
            }
            // Nothing waits from here on, so a cancelled call has printed all that it has recorded.
            let mut whole = Vec::new();
            for line in lines {
                let position = read.entry(line.task).or_default().advance(&line);
                if self.printed.get(&line.task).is_none_or(|printed| position > *printed) {
                    self.printed.insert(line.task, position);
                    whole.extend(self.join(line));
                }
            }
            let ended = Vec::<TaskId>::from_pb(data.ended)?;
            whole.extend(self.unended.extract_if(.., |(task, _), _| ended.contains(task)).map(|(_, line)| line));
            self.write(&whole)?;
            self.prefixes.retain(|task, _| !ended.contains(task));
        }
        let rest = Vec::from_iter(std::mem::take(&mut self.unended).into_values());
        self.write(&rest)?;
        if is_incomplete { Err(Error::Failed("the logs are incomplete".into())) } else { Ok(()) }
    }

    /// Returns a line once all its parts have arrived.
    fn join(&mut self, part: LogLine) -> Option<LogLine> {
        let (key, is_unended) = ((part.task, part.is_stderr), part.is_unended);
        let line = match self.unended.remove(&key) {
            Some(mut start) => {
                start.text.extend(part.text);
                start
            }
            None => part,
        };
        if !is_unended || line.text.len() >= LINE_BYTES_MAX {
            return Some(line);
        }
        self.unended.insert(key, line);
        None
    }

    fn write(&self, lines: &[LogLine]) -> Result<()> {
        for run in lines.chunk_by(|one, next| one.is_stderr == next.is_stderr) {
            let bytes: Vec<u8> = run.iter().flat_map(|line| self.format(line)).collect();
            if self.uses_stderr && run[0].is_stderr { write_errors(&bytes) } else { write(&bytes)? }
        }
        Ok(())
    }

    async fn learn(&mut self, id: TaskId) -> Result<()> {
        if self.prefixes.contains_key(&id) {
            return Ok(());
        }
        let prefix = match self.client.read(reference(&id.to_string()), async |mut c, r| c.get_task(r).await).await {
            Err(Error::NotFound(_)) => Some(format!("{}  | ", id.short())),
            found => self.prefix(&Task::from_pb(found?)?).await?,
        };
        self.prefixes.insert(id, prefix);
        Ok(())
    }

    /// Compose's logs end with the container that an update has replaced, and scripts search them for the new start.
    async fn prefix(&self, task: &Task) -> Result<Option<String>> {
        let Some(service) = self.services.iter().find(|service| service.id == task.service) else { return Ok(None) };
        let is_current = |run: &Task| run.spec_version >= service.spec_version || run.is_active();
        let mut is_wanted = self.args.index.is_none_or(|number| task.slot == Slot::Number(number));
        if is_wanted && !is_current(task) {
            // An edited file gives the service a new version, but keeps its container.
            let request = pb::ListTasksRequest { service: service.id.to_string(), ..Default::default() };
            let runs = list_tasks(self.client, request).await?;
            is_wanted = runs.iter().any(|run| run.container() == task.container() && is_current(run));
        }
        let width = self.services.iter().map(|own| short_name(&own.spec, Slot::Number(1)).len()).max().unwrap_or(0);
        Ok(is_wanted.then(|| format!("{:width$}  | ", short_name(&task.spec, task.slot))))
    }

    fn format(&self, line: &LogLine) -> Vec<u8> {
        let Some(Some(prefix)) = self.prefixes.get(&line.task) else { return Vec::new() };
        let prefix = if self.args.style.no_log_prefix { "" } else { prefix };
        let time = if self.args.timestamps { format!("{} ", log_time(line.at_ns)) } else { String::new() };
        [prefix.as_bytes(), time.as_bytes(), &line.text, b"\n"].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_has_a_later_position_even_if_its_time_is_the_same_or_earlier() {
        let mut position = Position::default();
        let all = [5, 5, 5, 9, 8, 9, 12].map(|at_ns| position.advance(&LogLine { at_ns, ..LogLine::default() }));
        assert!(all.is_sorted_by(|one, next| one < next), "{all:?}");
    }
}
