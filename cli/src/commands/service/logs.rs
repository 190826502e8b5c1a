//! The command `service logs`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use rswarm_api::{Wire, pb};
use rswarm_types::service::Service;
use rswarm_types::session::LogLine;
use rswarm_types::task::{Slot, Task};
use rswarm_types::{ServiceId, TaskId};

use crate::args::service::Logs;
use crate::client::{Client, reference};
use crate::commands::{list_tasks, names_of, service_named};
use crate::errors::{Error, Result};
use crate::logs::{Style, line, moment, prefix, tail, unknown_prefix};
use crate::output::{note, write};
use crate::patience::hush;
use crate::view::NodeNames;

static NO_DETAILS: BTreeMap<String, String> = BTreeMap::new();

/// Prints log lines with the name of their task.
struct Printer<'a> {
    client: &'a Client,
    style: Style,
    nodes: NodeNames,
    prefixes: BTreeMap<TaskId, (String, ServiceId)>,
    /// Values that each task's log options select, for `--details`: labels, environment variables and the tag.
    details: BTreeMap<TaskId, BTreeMap<String, String>>,
    /// Warnings that were already printed.
    problems: BTreeSet<String>,
    /// Notes about removed logs that were already printed.
    removed: BTreeSet<String>,
}

pub async fn run(client: &Client, args: Logs) -> Result<()> {
    let read = |flag, text: &Option<String>| {
        text.as_deref().map(|text| moment(flag, text, jiff::Timestamp::now())).transpose()
    };
    let (tail, since_ns, until_ns) = (tail(&args.tail)?, read("--since", &args.since)?, read("--until", &args.until)?);
    let grep = args.grep.clone().unwrap_or_default();
    rswarm_types::log::filter(&grep)
        .map(drop)
        .map_err(|why| Error::Usage(format!("invalid --grep \"{grep}\": {why}")))?;
    let request = pb::LogsRequest {
        name: args.target.clone(),
        follow: args.follow,
        tail,
        since_ns: since_ns.unwrap_or(0),
        until_ns,
        with_details: args.details,
        // `--tail` counts for each task, so the lines of all removed tasks would bury the latest ones.
        with_history: tail.is_none() || since_ns.is_some(),
        grep,
    };
    let (service, tasks) = tasks_of(client, &args.target).await?;
    let mut printer = Printer {
        client,
        style: Style::from(&args),
        nodes: names_of(client, &tasks).await?,
        prefixes: BTreeMap::new(),
        details: BTreeMap::new(),
        problems: BTreeSet::new(),
        removed: BTreeSet::new(),
    };
    printer.learn(&tasks);
    drop(tasks);
    let mut stream = client.read(request, async |mut c, r| c.logs(r).await).await?;
    hush();
    while let Some(mut data) = stream.message().await.map_err(|status| client.explain(status))? {
        printer.learn_former(service.as_ref(), &data.former).await?;
        // The nodes do not apply `--until` while the command follows the logs.
        data.lines.retain(|line| until_ns.is_none_or(|until| line.at_ns <= until));
        printer.print(data).await?;
    }
    if printer.problems.is_empty() { Ok(()) } else { Err(Error::Failed("the logs are incomplete".into())) }
}

/// Returns the service `target` and its tasks. If there is no such service, returns the task with this id.
async fn tasks_of(client: &Client, target: &str) -> Result<(Option<Service>, Vec<Task>)> {
    match service_named(client, target).await {
        Ok(view) => {
            let list = pb::ListTasksRequest { service: view.service.id.to_string(), ..Default::default() };
            Ok((Some(view.service), list_tasks(client, list).await?))
        }
        Err(Error::NotFound(why)) => match task_named(client, target).await {
            Ok(task) => Ok((None, vec![task])),
            Err(Error::NotFound(_)) => Err(Error::NotFound(why)),
            Err(error) => Err(error),
        },
        Err(error) => Err(error),
    }
}

async fn task_named(client: &Client, name: &str) -> Result<Task> {
    let task = client.read(reference(name), async |mut c, r| c.get_task(r).await).await?;
    Ok(Wire::from_pb(task)?)
}

impl Printer<'_> {
    fn learn(&mut self, tasks: &[Task]) {
        for task in tasks {
            self.prefixes.insert(task.id, (prefix(task, &self.nodes, self.style), task.service));
        }
    }

    /// Stores the prefixes of tasks whose records are gone.
    async fn learn_former(&mut self, service: Option<&Service>, former: &[pb::LoggedTask]) -> Result<()> {
        let Some(service) = service.filter(|_| !former.is_empty()) else { return Ok(()) };
        let mut tasks = Vec::new();
        for logged in former.iter().cloned() {
            let (id, node) = (Wire::from_pb(logged.task)?, Wire::from_pb(logged.node)?);
            let slot = if logged.slot == 0 { Slot::Node(node) } else { Slot::Number(logged.slot) };
            tasks.push(Task {
                id,
                service: service.id,
                slot,
                node: Some(node),
                spec: service.spec.clone(),
                ..Task::default()
            });
        }
        self.nodes.extend(names_of(self.client, &tasks).await?);
        self.learn(&tasks);
        Ok(())
    }

    /// Looks up a task that was created after this command started, and stores the prefix for its lines.
    async fn meet(&mut self, id: TaskId) -> Result<()> {
        match task_named(self.client, &id.to_string()).await {
            Ok(task) => {
                if task.node.is_some_and(|node| !self.nodes.contains_key(&node)) {
                    self.nodes.extend(names_of(self.client, std::slice::from_ref(&task)).await?);
                }
                self.learn(&[task]);
            }
            Err(Error::NotFound(_)) => {
                self.prefixes.insert(id, (unknown_prefix(id), ServiceId::default()));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn print(&mut self, data: pb::StreamData) -> Result<()> {
        // If a log was removed with its container, only print a note. Other problems make the command fail at the end.
        let told = if data.is_gone { &mut self.removed } else { &mut self.problems };
        if !data.error.is_empty() && told.insert(data.error.clone()) {
            note(&format!("{}: {}\n", if data.is_gone { "note" } else { "warning" }, data.error));
        }
        for task in Vec::<TaskId>::from_pb(data.ended)? {
            self.prefixes.remove(&task);
            self.details.remove(&task);
        }
        if data.has_details {
            let task = Wire::from_pb(data.task.unwrap_or_default())?;
            self.details.insert(task, data.details);
            return Ok(());
        }
        let lines: Vec<LogLine> = Wire::from_pb(data.lines)?;
        for one in &lines {
            if !self.prefixes.contains_key(&one.task) {
                self.meet(one.task).await?;
            }
        }
        // Write consecutive lines of the same stream together. This keeps the order of all lines, with few writes.
        for run in lines.chunk_by(|one, next| one.is_stderr == next.is_stderr) {
            let mut bytes = Vec::new();
            for one in run {
                if let Some((prefix, service)) = self.prefixes.get(&one.task) {
                    let details = self.details.get(&one.task).unwrap_or(&NO_DETAILS);
                    bytes.extend(line(one, prefix, *service, details, self.style));
                }
            }
            if run.first().is_some_and(|one| one.is_stderr) {
                // Ignore errors: there is no other place to report them.
                let _ = std::io::stderr().lock().write_all(&bytes);
            } else {
                write(&bytes)?;
            }
        }
        Ok(())
    }
}
