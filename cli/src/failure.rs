//! Explains why a service has not come up: with its container's last lines, and with advice.

use std::time::Duration;

use rswarm_api::{Wire as _, pb};
use rswarm_types::TaskId;
use rswarm_types::session::LogLine;

use crate::client::Client;
use crate::commands::has_save_point;
use crate::errors::{Error, Result};
use crate::human::ellipsis;
use crate::progress::Tracker;
use crate::visible::visible;
use crate::wait::{Deployed, HELP_WITHIN};

/// Maximum number of lines of advice.
const HELP_LINES: usize = 3;
/// Number of lines from the log, and their maximum length in characters.
const LAST_LINES: u64 = 5;
const LINE_LENGTH_MAX: usize = 400;
/// Maximum time to read those lines.
const READ_WITHIN: Duration = Duration::from_secs(5);
/// The start of a further line of an error.
const NEXT: &str = "\n       ";

pub struct Failure<'a> {
    pub service: &'a str,
    /// The text before `why`, which names the service if there are several.
    pub start: String,
    pub why: String,
    pub tracker: Option<&'a Tracker>,
}

impl Failure<'_> {
    pub async fn explain(self, client: &Client, deploy: Option<&Deployed>) -> Error {
        let Self { service, start, why, tracker } = self;
        let brief = deploy.filter(|deploy| deploy.is_brief);
        let awaited = tracker.map(Tracker::awaited).unwrap_or_default();
        let Some(culprit) = tracker.and_then(Tracker::culprit) else {
            if let Some((deploy, reason)) = brief.zip(tracker.and_then(Tracker::pause_reason)) {
                return Error::Failed(format!(
                    "{}: {reason}{NEXT}{}",
                    deploy.key(service),
                    advice(client, deploy, true).await
                ));
            }
            return Error::Failed(match brief.filter(|_| !awaited.is_empty()) {
                Some(deploy) => {
                    let others = Vec::from_iter(awaited.iter().map(|name| deploy.key(name))).join(", ");
                    format!("{} waits for {others}", deploy.key(service))
                }
                None => start + &with_help(client, service, why).await,
            });
        };
        let lines = last_lines(client, culprit.task).await;
        let lines: String = lines.iter().map(|line| format!("{NEXT}  {line}")).collect();
        let log = |title: &str| if lines.is_empty() { String::new() } else { format!("{title}{lines}") };
        let Some(deploy) = deploy else { return Error::Failed(start + &why + &log(&format!("{NEXT}its last lines:"))) };
        let is_paused = tracker.and_then(Tracker::pause_reason).is_some();
        let problem = match brief {
            Some(_) => format!("{} {}{}", deploy.key(service), culprit.fate, log("; its last lines:")),
            // The further lines of a pause have advice for a single service.
            None if is_paused => {
                start + why.lines().next().unwrap_or_default() + &log(&format!("{NEXT}its last lines:"))
            }
            None => start + &why + &log(&format!("{NEXT}its last lines:")),
        };
        Error::Failed(format!("{problem}{NEXT}{}", advice(client, deploy, culprit.can_go_back).await))
    }
}

/// Says what to do after a failed deploy. Commands for a single service would not change the user's files.
async fn advice(client: &Client, deploy: &Deployed, can_go_back: bool) -> String {
    let files = if deploy.files.is_empty() { "the files" } else { &deploy.files };
    if !can_go_back || !deploy.suggests_rollback {
        return format!("correct {files} and deploy again");
    }
    let stack = &deploy.stack;
    // If the stack's record cannot be read, the advice names only the plain rollback.
    let with_data = match has_save_point(client, stack).await.unwrap_or(false) {
        true => format!("{NEXT}if a new image has changed the data, use: rswarm stack rollback --with-data {stack}"),
        false => String::new(),
    };
    format!("correct {files} and deploy again, or go back: rswarm stack rollback {stack}{with_data}")
}

/// Returns the end of a task's log. The error must come without it if the caller may not read it, or its node is silent.
async fn last_lines(client: &Client, task: TaskId) -> Vec<String> {
    let mut all: Vec<LogLine> = Vec::new();
    let read = async {
        let request = pb::LogsRequest { name: task.to_string(), tail: Some(LAST_LINES), ..Default::default() };
        let mut stream = client.read(request, async |mut c, r| c.logs(r).await).await?;
        while let Some(data) = stream.message().await.map_err(|status| client.explain(status))? {
            all.extend(Vec::<LogLine>::from_pb(data.lines)?);
        }
        Result::Ok(())
    };
    drop(tokio::time::timeout(READ_WITHIN, read).await);
    // The id of a project's first task also means the later runs of its container, each with its last lines.
    let own = all.iter().filter(|line| Some(line.task) == all.last().map(|last| last.task));
    own.map(|line| {
        visible(&ellipsis(String::from_utf8_lossy(&line.text).replace('\t', " ").trim_end(), LINE_LENGTH_MAX))
            .into_owned()
    })
    .collect()
}

/// If an error suggests a command that explains the tasks, replaces the suggestion with the advice of that command.
async fn with_help(client: &Client, service: &str, why: String) -> String {
    let Some((reason, _)) = why.split_once(&format!("{NEXT}look at: rswarm service ps --explain {service}")) else {
        return why;
    };
    let of = pb::ListTasksRequest { service: service.to_owned(), ..Default::default() };
    let asked = client.read(of, async |mut c, r| c.explain_tasks(r).await);
    let told = tokio::time::timeout(HELP_WITHIN, asked).await.ok().and_then(Result::ok).unwrap_or_default();
    let mut advice: Vec<String> = Vec::new();
    for text in told.explanations.into_iter().flat_map(|one| one.advice) {
        if !advice.contains(&text) {
            advice.push(text);
        }
    }
    match advice.is_empty() {
        true => why,
        false => advice.iter().take(HELP_LINES).fold(reason.to_owned(), |all, text| format!("{all}{NEXT}help: {text}")),
    }
}
