//! Questions and warnings about the volumes of services, before and after a change.

use std::io::IsTerminal as _;
use std::path::Path;

use rswarm_api::{Wire, pb};
use rswarm_client::deploy::Question;
use rswarm_client::human::capital;
use rswarm_types::service_data::accepted_paths;
use rswarm_types::spec::ServiceSpec;

use crate::client::Client;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::output::note;

/// At a terminal, asks before a database's volume gets a second writing replica. Elsewhere, the managers warn afterwards.
pub async fn confirm_writers(client: &Client, specs: &[ServiceSpec]) -> Result<()> {
    if !can_ask() {
        return Ok(());
    }
    ask(&client.daemon().writer_questions(specs, &[]).await.map_err(|status| client.explain(status))?)
}

/// At a terminal, asks before a change leaves a database's data behind. Returns the answers as values of `--accept-data`.
pub async fn confirm_left_data(
    plan: impl Future<Output = Result<Vec<pb::PlannedService>>>,
    accepted: &[String],
) -> Result<Vec<String>> {
    let mut answers = Vec::new();
    if !can_ask() {
        return Ok(answers);
    }
    // If the plan fails, the change itself fails too, and is recorded.
    for service in
        Box::pin(plan).await.unwrap_or_default().into_iter().filter(|service| !service.left_databases.is_empty())
    {
        let spec = ServiceSpec::from_pb(service.after.and_then(|after| after.spec).unwrap_or_default())?;
        let is_accepted =
            |path: &str| accepted_paths(accepted, &spec).iter().any(|own| Path::new(own) == Path::new(path));
        for pb::LeftData { path, text } in service.left_databases.iter().filter(|left| !is_accepted(&left.path)) {
            let question = format!("WARNING! {}\nAre you sure you want to continue?", capital(text));
            if !is_confirmed(&question, &format!("--accept-data {}", rswarm_types::shell::word(path)))? {
                return Err(Error::Failed("nothing was changed".into()));
            }
            answers.push(format!("{}:{path}", spec.name));
        }
    }
    Ok(answers)
}

/// Returns whether the user is at a terminal.
pub fn can_ask() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Fails unless the user agrees to all questions.
pub fn ask(questions: &[Question]) -> Result<()> {
    for question in questions {
        let (object, way_around) = match question {
            Question::SecondWriter { service, .. } => (format!("service {service}"), "writers: many"),
            Question::UndoesEdit { stack, .. } => (format!("stack {stack}"), "copy the changes into your files"),
        };
        let text = format!("WARNING! {}\nAre you sure you want to continue?", capital(&question.to_string()));
        if !is_confirmed(&text, way_around)? {
            return Err(Error::Failed(format!("{object} was not changed")));
        }
    }
    Ok(())
}

/// Names the data that these services lack, or will lose with their tasks. Only nodes know, so
/// call this after the tasks have started.
pub async fn warn_of_lost_data(client: &Client, specs: &[ServiceSpec]) {
    let services: Vec<String> =
        specs.iter().filter(|spec| spec.writes_data() || spec.is_compose()).map(|spec| spec.name.clone()).collect();
    if services.is_empty() {
        return;
    }
    let request = pb::TroublesRequest { services };
    match client.read(request, async |mut c, r| c.list_troubles(r).await).await {
        Ok(list) => {
            let lasting = list.troubles.iter().filter(|finding| {
                ["volume-unnamed", "volume-unmanageable", "data-left-behind"].contains(&&*finding.code)
            });
            for finding in lasting {
                note(&format!("warning: {}\n         {}\n", finding.problem, finding.advice));
            }
        }
        Err(error) => note(&format!("warning: cannot check the volumes: {error}\n")),
    }
}
