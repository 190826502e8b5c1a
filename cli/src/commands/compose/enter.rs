//! The commands `exec`, `attach`, `cp`, `export` and `commit`, which name services instead of containers.

use rswarm_api::Wire as _;
use rswarm_client::lists::nodes_of;

use super::containers;
use super::project::Project;
use crate::args::compose::Cp;
use crate::args::compose_containers::{Attach, Commit, Export, Replica};
use crate::args::compose_run::Exec;
use crate::args::container_flags::EnvFlags;
use crate::args::{enter as of_container, image_from};
use crate::client::Client;
use crate::commands::container::{copy, enter};
use crate::commands::image::from;
use crate::commands::some_nodes;
use crate::errors::{Error, Result};
use crate::view::node_names;

pub async fn exec(client: &Client, project: &Project, args: Exec) -> Result<()> {
    let Exec { process, index, privileged, service_and_command: mut words } = args;
    if let Some(first) = words.first_mut() {
        *first = containers::running(client, project, first, index).await?.run_id();
    }
    let with_value =
        |text: &String| project.variable(text).map_or_else(|| text.clone(), |value| format!("{text}={value}"));
    let exec = of_container::Exec {
        interactive: process.has_input(),
        tty: process.has_terminal(),
        detach: process.detach,
        detach_keys: None,
        env: EnvFlags { env: process.env.iter().map(with_value).collect(), env_file: Vec::new() },
        privileged,
        user: process.user,
        workdir: process.workdir,
        container_and_command: words,
    };
    enter::exec(client, exec).await
}

pub async fn attach(client: &Client, project: &Project, args: Attach) -> Result<()> {
    let Attach { detach_keys, no_stdin, sig_proxy, replica } = args;
    let container = containers::running(client, project, &replica.service, replica.index).await?.run_id();
    enter::attach(client, of_container::Attach { detach_keys, no_stdin, sig_proxy, container }).await
}

pub async fn export(client: &Client, project: &Project, args: Export) -> Result<()> {
    let container = with_files(client, project, &args.replica).await?;
    from::export(client, image_from::Export { output: args.output, container }).await
}

pub async fn commit(client: &Client, project: &Project, args: Commit) -> Result<()> {
    let Commit { author, change, message, pause, replica, reference } = args;
    let (author, message, pause) = (author.unwrap_or_default(), message.unwrap_or_default(), pause.unwrap_or(true));
    let container = with_files(client, project, &replica).await?;
    from::commit(client, image_from::Commit { author, change, message, no_pause: false, pause, container, reference })
        .await
}

/// Returns the id of a replica's container on this node, which may be stopped.
async fn with_files(client: &Client, project: &Project, Replica { service, index }: &Replica) -> Result<String> {
    let all = containers::of_key(client, project, service, *index).await?;
    let found = all.iter().find(|container| container.task.is_some() && !container.service.spec.is_one_off());
    let container = found.ok_or_else(|| no_container(service))?;
    let here = client.brief_info().await?.node;
    if let Some(node) = container.task.as_ref().and_then(|task| task.node).filter(|node| node.to_pb() != here) {
        let nodes = some_nodes(client, nodes_of(container.task.as_slice())).await?;
        let name = node_names(&nodes).remove(&node).unwrap_or_default();
        return Err(Error::Conflict(format!("{} is on node {name}; run this command there", container.name())));
    }
    Ok(container.run_id())
}

fn no_container(key: &str) -> Error {
    Error::NotFound(format!("service \"{key}\" has no container; it gets one when it starts"))
}

pub async fn copy(client: &Client, project: &Project, args: &Cp) -> Result<()> {
    let (key, path, is_upload) = match (in_service(&args.source), in_service(&args.destination)) {
        (Some((key, path)), None) => (key, path, false),
        (None, Some((key, path))) => (key, path, true),
        _ => return Err(Error::Usage("exactly one of SOURCE and DESTINATION must be SERVICE:PATH".into())),
    };
    let mut found = containers::of_key(client, project, key, args.index).await?;
    found.retain(|container| container.task.is_some() && (args.all || !container.service.spec.is_one_off()));
    if !is_upload {
        found.truncate(1);
    }
    match found.len() {
        0 => return Err(no_container(key)),
        2.. if args.source == "-" => {
            return Err(Error::Usage("standard input can reach only one replica; add --index".into()));
        }
        _ => {}
    }
    for container in found {
        let there = format!("{}:{path}", container.run_id());
        let (source, destination) =
            if is_upload { (args.source.clone(), there) } else { (there, args.destination.clone()) };
        let Cp { archive, follow_link, .. } = *args;
        copy::run(client, of_container::Cp { archive, follow_link, quiet: false, source, destination }).await?;
    }
    Ok(())
}

/// Splits `SERVICE:PATH`. A path that is absolute or starts with a dot is on this host.
fn in_service(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|(key, _)| !key.is_empty() && !key.starts_with(['/', '.']))
}
