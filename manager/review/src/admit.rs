//! Refuses the changes that the table of problems does not allow. Every command of every client passes here.
//!
//! Only new problems refuse a command, because the command may be the remedy for an old one.

use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::history::StackRollback;
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, Risk};
use rswarm_types::{Refusal, TokenId, shell};

use crate::Change;
use crate::problems::{self, Problem, Reaction, incomplete_save_point, left_data, renamed_project, unnamed_volume};

/// The author of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// A user or a script, with any client.
    Person,
    /// The leader, with a commit that no user has agreed to. Nobody reads its warnings in time.
    Commit,
}

impl Asker {
    /// Returns who sends the commands with this token.
    pub fn of_token(state: &State, token: Option<TokenId>) -> Self {
        let is_commit =
            state.follows().any(|follow| follow.is_deployed_with(token) && !state.has_commit_consent(follow));
        if is_commit { Self::Commit } else { Self::Person }
    }
}

/// Returns the change to propose. The result of its trial may be a refusal, which the log then repeats and records.
///
/// # Errors
/// Returns the problems that refuse the change, with their remedies.
pub fn admit(change: Change, asker: Asker) -> Result<Change, Refusal> {
    if let Err(refusal) = &change.result {
        return renamed_project::explain_refusal(&change, refusal).map_or(Ok(change), Err);
    }
    // Servers come first, so that a refusal names the database, and not a tool with the same image.
    let changed = change.changed.iter().filter_map(|id| change.after.service(*id)).map(AsRef::as_ref);
    let (mut services, others): (Vec<&Service>, Vec<_>) =
        changed.filter(|service| !service.removing).partition(|service| service.spec.is_database_server());
    services.extend(others);
    incomplete_save_point::check_skipped_volumes(&change)?;
    check_problems(&change, problems::of_change(&change, &services, |kind| kind.person == Reaction::Refuse))?;
    if asker == Asker::Commit {
        check_commit(&change)?;
    }
    let consents = left_data::implied_consents(&change, &services);
    Ok(with_consents(change, consents))
}

/// Refuses with the first problem, and with the others of its service that the same answer would lift.
fn check_problems(change: &Change, mut all: Vec<Problem>) -> Result<(), Refusal> {
    let Some(first) = all.first().cloned() else { return Ok(()) };
    let has_consents = |problem: &Problem| first.consent.is_some() && problem.consent.is_some();
    all.retain(|problem| problem.service == first.service && (problem.kind == first.kind || has_consents(problem)));
    let all = problems::without_repeats(all);
    let lines = all.iter().flat_map(|problem| [problem.text.clone(), problem.remedy.clone()]);
    let lines: Vec<String> = lines.filter(|line| !line.is_empty()).chain(way_to_go_on(change, &all)).collect();
    Err(refusal(&lines))
}

/// Says how the user agrees to all of these problems, if that is possible.
fn way_to_go_on(change: &Change, problems: &[Problem]) -> Option<String> {
    let consents: Vec<_> = problems.iter().map(|problem| problem.consent.as_ref()).collect::<Option<_>>()?;
    let is_first =
        |(index, consent): &(usize, &&Consent)| consents[..*index].iter().all(|old| old.path != consent.path);
    let flags = consents.iter().enumerate().filter(is_first).map(|(_, consent)| accept_flag(&consent.path));
    let flags = Vec::from_iter(flags).join(" ");
    Some(match change.body {
        Body::CreateService { .. } if consents.iter().all(|consent| consent.risk == Risk::SecondWriter) => {
            "to run both: rswarm volume update --writers many VOLUME".to_owned()
        }
        Body::CreateService { .. } | Body::EditStack(_) => {
            format!("to go on anyway, deploy with rswarm, and add: {flags}")
        }
        // Docker's client and `service scale` send these commands too, and lack the flag.
        Body::UpdateService { rollback, .. } => {
            let verb = if rollback { "rollback" } else { "update" };
            format!("to go on anyway, do this with rswarm service {verb}, and add: {flags}")
        }
        _ => format!("to go on anyway, add: {flags}"),
    })
}

/// Refuses a commit for the problems that a person could accept.
fn check_commit(change: &Change) -> Result<(), Refusal> {
    let Some(stack) = change.deploy().map(|deploy| &deploy.name) else { return Ok(()) };
    let all = problems::of_commit(change, |kind| kind.commit == Reaction::Refuse && kind.person != Reaction::Refuse);
    if all.is_empty() {
        return Ok(());
    }
    let mut lines: Vec<String> = problems::without_repeats(all).iter().map(Problem::to_warning).collect();
    lines.push(format!("to deploy this commit anyway: rswarm stack sync {stack}"));
    // Without these flags, each later release would be refused again.
    let flags =
        Vec::from_iter(unnamed_volume::lasting_consents(change).iter().map(|value| accept_flag(value))).join(" ");
    if !flags.is_empty() {
        lines.push(format!("if no commit needs to keep the data without a name: rswarm stack sync {flags} {stack}"));
    }
    Err(refusal(&lines))
}

/// Adds values of `--accept-data` to a rollback, and tries it again.
fn with_consents(mut change: Change, consents: Vec<String>) -> Change {
    match &mut change.body {
        Body::RollBackStack(StackRollback { accept_data, .. }) | Body::UpdateService { accept_data, .. }
            if !consents.is_empty() =>
        {
            accept_data.extend(consents);
            Change::try_out(&change.before, change.body, change.now, change.wall)
        }
        _ => change,
    }
}

fn accept_flag(value: &str) -> String {
    format!("--accept-data {}", shell::word(value))
}

fn refusal(lines: &[String]) -> Refusal {
    Refusal::Conflict(lines.join("\n       "))
}
