//! The small forms that change an image or a variable in a stack's files, and the actions for its repository.

use rswarm_client::deploy::{Options, Project, prepare};
use rswarm_client::human::{capital, service_image};
use rswarm_client::shell;
use rswarm_stack::source;
use rswarm_types::follow::FollowVerb;
use tonic::Status;

use super::deploy::{self, Browser};
use super::{check_role, describe_entries};
use crate::Context;
use crate::actions::{Dialog, Done, Run};
use crate::pages::stack::members;
use crate::view::text;

pub async fn change(context: &Context, is_image: bool, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, name) = (context.mirror()?, dialog.object.clone());
    dialog.ask(format!("Change {} of {name}?", if is_image { "an image" } else { "a variable" }), "Deploy");
    check_role(&mirror, &name)?;
    let (key, value) = if is_image {
        let prefix = format!("{name}_");
        let keys: Vec<_> = members(&mirror, &name)
            .into_iter()
            .filter_map(|view| view.service.spec.name.strip_prefix(&prefix))
            .map(|key| (key, key))
            .collect();
        let key = dialog.choice("service", "Service", &keys, keys.first().map_or("", |(key, _)| key))?;
        let image = mirror
            .service(&format!("{prefix}{key}"))
            .map(|view| service_image(&view.service.spec.task.container.image));
        (key, dialog.text("image", "Image", &image.unwrap_or_default()))
    } else {
        (dialog.text("name", "Name", ""), dialog.text("value", "Value", ""))
    };
    if key.is_empty() {
        return Err(dialog.needs("Enter the name of a variable."));
    }
    dialog.command = shell::command(&[
        "stack",
        "edit",
        if is_image { "--image" } else { "--set" },
        &format!("{key}={value}"),
        &name,
    ]);
    let mut opened = context.daemon.stack_source(&name, 0, false).await?;
    let set = if is_image { source::set_image } else { source::set_variable };
    set(&mut opened.source, &key, &value).map_err(|why| dialog.needs(&format!("{}.", capital(&why))))?;
    let project = Project::Stored { source: opened.source, basis: opened.basis };
    let options = Options { stack: name, can_ask: true, ..Options::default() };
    let prepared = prepare(&context.daemon, &project, &options, &mut Browser).await;
    let prepared = prepared.map_err(|refused| deploy::refusal(refused.reason))?;
    let (run, entries, notes) = deploy::planned(context, dialog, prepared).await?;
    dialog.warnings.extend(opened.warnings.iter().chain(&notes).map(|warning| capital(warning)));
    describe_entries(entries, dialog);
    Ok(run)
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
