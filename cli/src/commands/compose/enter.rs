//! The commands `exec` and `cp`, which name services instead of containers.

use super::containers;
use super::project::Project;
use crate::args::compose::Cp;
use crate::args::compose_run::Exec;
use crate::args::container_flags::EnvFlags;
use crate::args::enter as of_container;
use crate::client::Client;
use crate::commands::container::{copy, enter};
use crate::errors::{Error, Result};

pub async fn exec(client: &Client, project: &Project, args: Exec) -> Result<()> {
    let Exec { process, index, privileged, service_and_command: mut words } = args;
    if let Some(first) = words.first_mut() {
        *first = containers::running(client, project, first, index).await?.run_id();
    }
    let exec = of_container::Exec {
        interactive: process.has_input(),
        tty: process.has_terminal(),
        detach: process.detach,
        detach_keys: None,
        env: EnvFlags { env: process.env, env_file: Vec::new() },
        privileged,
        user: process.user,
        workdir: process.workdir,
        container_and_command: words,
    };
    enter::exec(client, exec).await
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
        0 => return Err(Error::NotFound(format!("service \"{key}\" has no container; it gets one when it starts"))),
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
