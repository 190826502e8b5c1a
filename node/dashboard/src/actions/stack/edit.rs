//! The small forms that change an image or a variable in a stack's files, or pull one of its tags again.

use std::collections::BTreeSet;

use rswarm_client::deploy::{BUILT_LABEL, Options, Project, prepare};
use rswarm_client::human::{capital, service_image};
use rswarm_client::shell;
use rswarm_client::source::Opened;
use rswarm_stack::{IMAGE_LABEL, source};
use tonic::Status;

use super::deploy::{self, Browser};
use super::{check_role, describe_entries};
use crate::Context;
use crate::actions::{Dialog, Run};
use crate::pages::stack::members;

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
    plan_edit(context, dialog, opened, Vec::new()).await
}

/// Deploys the stack's files again, with the image that one of their tags means now.
pub async fn pull(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, name) = (context.mirror()?, dialog.object.clone());
    dialog.ask(format!("Pull an image of {name} again?"), "Deploy");
    check_role(&mirror, &name)?;
    let specs = members(&mirror, &name).into_iter().map(|view| &view.service.spec);
    let tags =
        specs.filter(|spec| !spec.labels.contains_key(BUILT_LABEL)).filter_map(|spec| spec.labels.get(IMAGE_LABEL));
    let tags: BTreeSet<&str> = tags.map(String::as_str).filter(|tag| !tag.contains('@')).collect();
    let Some(first) = tags.first() else {
        return Err(dialog.needs("No service of this stack has a tag from a registry."));
    };
    let tag = dialog.choice("image", "Image", &Vec::from_iter(tags.iter().map(|tag| (*tag, *tag))), first)?;
    let users = members(&mirror, &name).into_iter().map(|view| &view.service.spec);
    let users = users.filter(|spec| spec.labels.get(IMAGE_LABEL) == Some(&tag));
    let commands = users.map(|spec| shell::command(&["service", "update", "--image", &tag, &spec.name]));
    dialog.command = commands.collect::<Vec<_>>().join(" && ");
    let opened = context.daemon.stack_source(&name, 0, false).await?;
    plan_edit(context, dialog, opened, vec![tag]).await
}

async fn plan_edit(
    context: &Context,
    dialog: &mut Dialog,
    opened: Opened,
    refreshed: Vec<String>,
) -> Result<Run, Status> {
    let project = Project::Stored { source: opened.source, basis: opened.basis };
    let options = Options { stack: dialog.object.clone(), can_ask: true, refreshed, ..Options::default() };
    let prepared = prepare(&context.daemon, &project, &options, &mut Browser).await;
    let prepared = prepared.map_err(|refused| deploy::refusal(refused.reason))?;
    let (run, entries, notes) = deploy::planned(context, dialog, prepared).await?;
    dialog.warnings.extend(opened.warnings.iter().chain(&notes).map(|warning| capital(warning)));
    describe_entries(entries, dialog);
    Ok(run)
}
