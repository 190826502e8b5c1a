//! The actions for a stack's repository.

use std::collections::BTreeMap;

use rswarm_api::Wire as _;
use rswarm_client::human::capital;
use rswarm_client::shell;
use rswarm_stack::source::parse_variables;
use rswarm_types::follow::{EVERY_DEFAULT, FollowChange, FollowVerb, GitOption, GitSpec, OneDeploy};
use tonic::Status;

use super::check_role;
use crate::Context;
use crate::actions::{Dialog, Done, Run};
use crate::view::{href, text};

/// Makes a stack follow a repository. Without an object, the form also asks for the stack's name.
pub async fn start(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    dialog.ask("Deploy from a Git repository?", "Follow");
    dialog.summary = text("The cluster deploys the newest commit now, and then each new one.");
    let stack = match dialog.object.clone() {
        name if name.is_empty() => dialog.text("stack", "Stack", ""),
        name => name,
    };
    let url = dialog.text("url", "Repository (URL#BRANCH:FOLDER)", "");
    let credentials = dialog.text("credentials", "Secret with the login (optional)", "");
    let webhook = dialog.text("webhook", "Secret for the webhook (optional)", "");
    let lines = dialog.area("variables", "Variables outside Git (NAME=VALUE)", "");
    let is_compose = dialog.check("compose", "Read the files as docker compose does");
    if stack.is_empty() || url.is_empty() {
        return Err(dialog.needs(if stack.is_empty() {
            "Enter a name for the stack."
        } else {
            "Enter the repository's address."
        }));
    }
    check_role(&*context.mirror()?, &stack)?;
    let mut variables = BTreeMap::new();
    parse_variables(&lines, &mut variables).map_err(Status::invalid_argument)?;

    let mut words = vec!["stack", "deploy", "--git", &url];
    words.extend(is_compose.then_some("--compose"));
    for (flag, value) in [("--git-secret", &credentials), ("--webhook-secret", &webhook)] {
        words.extend([flag, value].into_iter().filter(|_| !value.is_empty()));
    }
    words.extend(variables.keys().flat_map(|name| ["--set", name]).chain([stack.as_str()]));
    dialog.command = shell::command(&words);

    let daemon = context.daemon.clone();
    let options = [(is_compose, GitOption::Compose), (daemon.follows_files_of_up(&stack).await?, GitOption::FilesOfUp)];
    let flags = options.into_iter().filter(|(is_set, _)| *is_set).map(|(_, option)| option).collect();
    let spec = Some(GitSpec { url, every: EVERY_DEFAULT, credentials, webhook, flags, ..GitSpec::default() });
    let once = (!variables.is_empty()).then(|| OneDeploy { variables, ..OneDeploy::default() });
    let change = FollowChange { stack, verb: FollowVerb::Start, spec, once };
    Ok(Box::pin(async move {
        daemon.change(change.to_pb(), |mut c, r| c.follow_stack(r)).await?;
        Ok(Done::new("Fetching the newest commit").then_open(href("stacks", &change.stack)))
    }))
}

pub fn follow(context: &Context, verb: FollowVerb, dialog: &mut Dialog) -> Result<Run, Status> {
    let (daemon, name) = (context.daemon.clone(), dialog.object.clone());
    let (word, question, summary, done) = match verb {
        FollowVerb::Stop => (
            "unfollow",
            "Stop following the repository",
            "The services keep running.",
            "Stopped following the repository",
        ),
        _ => (
            "sync",
            "Deploy the newest commit",
            "This ends a pause, and undoes changes by hand.",
            "Fetching the newest commit",
        ),
    };
    dialog.ask(format!("{question} of {name}?"), capital(word));
    (dialog.summary, dialog.command) = (text(summary), shell::command(&["stack", word, &name]));
    check_role(&*context.mirror()?, &name)?;
    Ok(Box::pin(async move { daemon.follow_stack(&name, verb).await.map(|()| Done::new(done)) }))
}
