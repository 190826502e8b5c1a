//! Asks the questions that come with a plan. The managers decide which problems need one.

use std::path::Path;

use rswarm_api::{Wire, pb};
use rswarm_client::deploy::UndoneEdit;
use rswarm_client::human::capital;
use rswarm_types::service_data::accepted_paths;
use rswarm_types::shell;
use rswarm_types::spec::ServiceSpec;

use crate::client::Client;
use crate::confirm::{can_ask, is_confirmed};
use crate::errors::{Error, Result};

/// Like [`ask_about_plan`], for a request that creates or changes one service.
pub async fn ask_about_service(client: &Client, request: &pb::UpdateServiceRequest) -> Result<Vec<String>> {
    if !can_ask() {
        return Ok(Vec::new());
    }
    let planned = unless_refused(client.read(request.clone(), async |mut c, r| c.plan_service(r).await).await)?;
    ask_about_plan(Vec::from_iter(planned), &request.accept_data)
}

/// Returns no plan if the managers refuse it. They then refuse the change too, and record that.
///
/// # Errors
/// If no manager answers, because one might take the change a moment later, without its questions.
pub fn unless_refused<T>(plan: Result<T>) -> Result<Option<T>> {
    match plan {
        Err(error @ Error::NoManager(_)) => Err(error),
        plan => Ok(plan.ok()),
    }
}

/// At a terminal, fails unless the user agrees to all questions. Returns the answers as values of `--accept-data`.
/// Elsewhere, the managers warn afterwards.
pub fn ask_about_plan(services: Vec<pb::PlannedService>, accepted: &[String]) -> Result<Vec<String>> {
    let mut answers = Vec::new();
    let has_questions =
        |planned: &pb::PlannedService| !planned.questions.is_empty() || !planned.left_databases.is_empty();
    for planned in services.into_iter().filter(|planned| has_questions(planned) && can_ask()) {
        let spec = ServiceSpec::from_pb(planned.after.and_then(|after| after.spec).unwrap_or_default())?;
        for pb::Question { text, remedy } in &planned.questions {
            if !agrees(&format!("{text}\n{}", capital(remedy)), remedy)? {
                return Err(Error::Failed(format!("service {} was not changed", spec.name)));
            }
        }
        let is_accepted =
            |path: &str| accepted_paths(accepted, &spec).iter().any(|known| Path::new(known) == Path::new(path));
        for pb::LeftData { path, text } in planned.left_databases.iter().filter(|left| !is_accepted(&left.path)) {
            if !agrees(text, &format!("--accept-data {}", shell::word(path)))? {
                return Err(Error::Failed("nothing was changed".into()));
            }
            answers.push(format!("{}:{path}", spec.name));
        }
    }
    Ok(answers)
}

/// Fails unless the user agrees that the files undo an edit.
pub fn ask_about_edit(edit: Option<&UndoneEdit>) -> Result<()> {
    match edit {
        Some(edit) if !agrees(&edit.to_string(), "copy the changes into your files")? => {
            Err(Error::Failed(format!("stack {} was not changed", edit.stack)))
        }
        _ => Ok(()),
    }
}

/// `way_around` tells a user without an answer how to avoid the question.
fn agrees(problem: &str, way_around: &str) -> Result<bool> {
    is_confirmed(&format!("WARNING! {}\nAre you sure you want to continue?", capital(problem)), way_around)
}
