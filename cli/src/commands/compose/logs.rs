//! The command `logs`, and the logs that `up` shows.

use std::collections::BTreeMap;
use std::io::Write as _;

use futures::StreamExt as _;
use rswarm_api::{Wire, pb};
use rswarm_types::TaskId;
use rswarm_types::service::Service;
use rswarm_types::session::LogLine;
use rswarm_types::task::{Slot, Task};

use super::containers::short_name;
use super::project::Project;
use crate::args::compose::Logs;
use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::human::log_time;
use crate::logs::{moment, tail};
use crate::output::{note, write};
use crate::patience::hush;

pub async fn logs(client: &Client, project: &Project, args: &Logs) -> Result<()> {
    let all = project.services(client).await?;
    let mut services = project.select(&all, &args.services)?;
    services.retain(|service| !service.spec.is_one_off());
    let mut printer = Printer::new(client, services, args)?;
    hush();
    printer.print(args.follow).await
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
                // There is no other place to report an error.
                true => drop(std::io::stderr().write_all(&bytes)),
                false => write(&bytes)?,
            }
        }
    }
    Ok(())
}

/// Prints the lines of several services, each after its container's name.
pub struct Printer<'a> {
    client: &'a Client,
    services: Vec<&'a Service>,
    args: &'a Logs,
    request: pb::LogsRequest,
    /// The text before each line of a task. `None` hides the task.
    prefixes: BTreeMap<TaskId, Option<String>>,
    /// The time of each task's last printed line.
    printed: BTreeMap<TaskId, u64>,
}

impl<'a> Printer<'a> {
    pub fn new(client: &'a Client, services: Vec<&'a Service>, args: &'a Logs) -> Result<Self> {
        let now = jiff::Timestamp::now();
        let request = pb::LogsRequest {
            tail: tail(&args.tail)?,
            since_ns: args.since.as_deref().map_or(Ok(0), |text| moment("--since", text, now))?,
            until_ns: args.until.as_deref().map(|text| moment("--until", text, now)).transpose()?,
            ..Default::default()
        };
        Ok(Self { client, services, args, request, prefixes: BTreeMap::new(), printed: BTreeMap::new() })
    }

    /// Prints the lines that an earlier call has not printed.
    pub async fn print(&mut self, follow: bool) -> Result<()> {
        let (client, earlier, mut streams) = (self.client, self.printed.clone(), Vec::new());
        for service in &self.services {
            let request = pb::LogsRequest { name: service.id.to_string(), follow, ..self.request.clone() };
            streams.push(client.read(request, async |mut c, r| c.logs(r).await).await?);
        }
        let (mut all, mut is_incomplete) = (futures::stream::select_all(streams), false);
        while let Some(data) = all.next().await {
            let data = data.map_err(|status| client.explain(status))?;
            if !data.error.is_empty() && !data.is_gone {
                note(&format!("warning: {}\n", data.error));
                is_incomplete = true;
            }
            for task in Vec::<TaskId>::from_pb(data.ended)? {
                self.prefixes.remove(&task);
            }
            let mut lines = Vec::<LogLine>::from_pb(data.lines)?;
            lines.retain(|line| {
                earlier.get(&line.task).is_none_or(|last| line.at_ns > *last)
                    && self.request.until_ns.is_none_or(|until| line.at_ns <= until)
            });
            for line in &lines {
                self.learn(line.task).await?;
            }
            write(&lines.iter().flat_map(|line| self.format(line)).collect::<Vec<u8>>())?;
            self.printed.extend(lines.iter().map(|line| (line.task, line.at_ns)));
        }
        if is_incomplete { Err(Error::Failed("the logs are incomplete".into())) } else { Ok(()) }
    }

    async fn learn(&mut self, id: TaskId) -> Result<()> {
        if self.prefixes.contains_key(&id) {
            return Ok(());
        }
        let prefix = match self.client.read(reference(&id.to_string()), async |mut c, r| c.get_task(r).await).await {
            Err(Error::NotFound(_)) => Some(format!("{}  | ", id.short())),
            found => self.prefix(&Task::from_pb(found?)?),
        };
        self.prefixes.insert(id, prefix);
        Ok(())
    }

    /// Compose's logs end with the container that an update has replaced, and scripts search them for the new start.
    fn prefix(&self, task: &Task) -> Option<String> {
        let service = self.services.iter().find(|service| service.id == task.service)?;
        let is_replaced = task.spec_version < service.spec_version && !task.is_active();
        let is_wanted = !is_replaced && self.args.index.is_none_or(|number| task.slot == Slot::Number(number));
        let width = self.services.iter().map(|own| short_name(&own.spec, Slot::Number(1)).len()).max().unwrap_or(0);
        is_wanted.then(|| format!("{:width$}  | ", short_name(&task.spec, task.slot)))
    }

    fn format(&self, line: &LogLine) -> Vec<u8> {
        let Some(Some(prefix)) = self.prefixes.get(&line.task) else { return Vec::new() };
        let prefix = if self.args.style.no_log_prefix { "" } else { prefix };
        let time = if self.args.timestamps { format!("{} ", log_time(line.at_ns)) } else { String::new() };
        [prefix.as_bytes(), time.as_bytes(), &line.text, b"\n"].concat()
    }
}
