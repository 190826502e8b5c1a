//! The commands `pull`, `push`, `build` and `images`.

use std::collections::BTreeSet;

use rswarm_client::deploy::with_dependencies;
use rswarm_stack::{OutlinedService, SERVICE_CONTEXT};
use rswarm_types::TimestampMs;
use rswarm_types::parse::{parse_env, with_tag};

use super::list::show_as_array;
use super::project::Project;
use crate::args::build::ProgressFlag;
use crate::args::compose::{Build, Images, Pull, Push};
use crate::builder::{Building, Style, build_services};
use crate::client::{Client, reference};
use crate::commands::image;
use crate::enter::Signals;
use crate::errors::{Error, Result};
use crate::human::{ago, now, service_image, size};
use crate::json::Object;
use crate::listing::Listing;
use crate::output::{line, note};

/// Returns the name of a service's image.
pub fn image_of(service: &OutlinedService) -> String {
    images_of(service).swap_remove(0)
}

/// Returns all names of a service's image. One that is only built has two.
pub fn images_of(service: &OutlinedService) -> Vec<String> {
    if service.image.is_empty() { service.built_names.to_vec() } else { vec![service.image.clone()] }
}

/// Returns the named services, or all, and their dependencies on request.
fn selected<'a>(project: &'a Project, keys: &[String], has_dependencies: bool) -> Result<Vec<&'a OutlinedService>> {
    let named = project.outlined_with_hooks(keys)?;
    if !has_dependencies {
        return Ok(named);
    }
    let specs = project.load(rswarm_stack::load)?.services;
    let names = with_dependencies(&Vec::from_iter(&specs), named.iter().map(|own| own.name.clone()).collect());
    Ok(project.outlined_with_hooks(&[])?.into_iter().filter(|own| names.contains(&own.name)).collect())
}

pub async fn pull(client: &Client, project: &Project, args: &Pull) -> Result<()> {
    let (mut seen, mut failed) = (BTreeSet::new(), Vec::new());
    let say = |text: String| (!args.quiet).then(|| note(&text));
    let is_buildable = |image: &String| {
        project
            .files()
            .is_ok_and(|files| files.outline.services.iter().any(|own| own.has_build && image_of(own) == *image))
    };
    for service in selected(project, &args.services, args.include_deps)? {
        let (name, policy) = (&service.image, args.policy.as_deref().unwrap_or(&service.pull_policy));
        let is_present = async || client.read(reference(name), async |mut c, r| c.find_image(r).await).await.is_ok();
        let is_skipped = match policy {
            // A built name would lead to Docker Hub, where anyone could own it.
            _ if project.outlined(&[])?.iter().any(|own| own.image.is_empty() && own.built_names.contains(name)) => {
                true
            }
            _ if name.is_empty() || args.ignore_buildable && service.has_build => true,
            "never" | "build" => true,
            // Compose pulls the tag `latest` even if it has that image.
            "missing" | "if_not_present" => !with_tag(name).ends_with(":latest") && is_present().await,
            _ => false,
        };
        if is_skipped {
            say(format!("Skipped service {}\n", service.key));
        } else if seen.insert(name) {
            match image::pull_newest(client, name, args.quiet).await {
                Ok(_) => drop(say(format!("Pulled image {name}\n"))),
                Err(error) if is_buildable(name) => {
                    note(&format!("warning: {error}\n         build it instead: rswarm compose build\n"))
                }
                Err(error) if args.ignore_pull_failures => note(&format!("warning: {error}\n")),
                Err(error) => failed.push(error),
            }
        }
    }
    Error::gather(failed)
}

fn requested_builds(project: &Project) -> Result<Vec<rswarm_stack::Build>> {
    let mut stack = project.load(rswarm_stack::load)?;
    stack.request_builds();
    Ok(stack.builds)
}

pub async fn push(client: &Client, project: &Project, args: &Push) -> Result<()> {
    let names = Vec::from_iter(selected(project, &args.services, args.include_deps)?.into_iter().map(|own| &own.name));
    let mut builds = requested_builds(project)?;
    builds.retain(|build| names.contains(&&build.service) && build.has_own_image);
    let mut failed = Vec::new();
    for name in builds.iter().flat_map(|build| [&build.image].into_iter().chain(&build.tags)).collect::<BTreeSet<_>>() {
        match image::push_one(client, name.clone(), args.quiet).await {
            Err(error) if args.ignore_push_failures => note(&format!("warning: {error}\n")),
            pushed => failed.extend(pushed.err()),
        }
    }
    Error::gather(failed)
}

pub async fn build(client: &Client, project: &Project, args: &Build, progress: ProgressFlag) -> Result<()> {
    let mut names: BTreeSet<String> =
        selected(project, &args.services, args.with_dependencies)?.into_iter().map(|own| own.name.clone()).collect();
    let mut builds = requested_builds(project)?;
    // A build needs the images that its `additional_contexts` name.
    while let Some(needed) = (builds.iter().filter(|build| names.contains(&build.service)))
        .flat_map(|build| build.contexts.values().filter_map(|context| context.strip_prefix(SERVICE_CONTEXT)))
        .find(|service| !names.contains(*service))
    {
        names.insert(needed.to_owned());
    }
    builds.retain(|build| names.contains(&build.service));
    let mut given = Vec::new();
    for text in &args.build_arg {
        let pair = parse_env(text, &|name| project.variable(name));
        let pair = pair.map_err(|error| Error::Usage(format!("invalid --build-arg {error}")))?;
        given.extend(pair.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    for build in &mut builds {
        build.args.extend(given.iter().cloned());
        (build.no_cache, build.pull) = (build.no_cache || args.no_cache, build.pull || args.pull);
        build.ssh.extend(args.ssh.iter().map(|text| match text.split_once('=') {
            Some((id, socket)) => (id.to_owned(), Some(socket.to_owned())),
            None => (text.clone(), None),
        }));
    }
    let progress = if args.progress.progress.is_some() { &args.progress } else { &progress };
    let building = Building {
        style: Style::of(&project.progress(progress), args.quiet)?.as_in_compose(),
        is_trial: false,
        is_checkout: false,
        is_asked: true,
    };
    // Docker's client reports a plugin that a signal has killed with code 255.
    let mut signals = Signals::ends()?;
    let all = async {
        build_services(client, &builds, |_| false, building).await?;
        for build in builds.iter().filter(|build| args.push && build.has_own_image) {
            for name in [&build.image].into_iter().chain(&build.tags) {
                image::push_one(client, name.clone(), args.quiet).await?;
            }
        }
        Ok(())
    };
    tokio::select! {
        result = all => result,
        number = signals.next() => Err(Error::Ended { code: 128 + number, why: String::new() }),
    }
}

pub async fn list(client: &Client, project: &Project, args: &Images) -> Result<()> {
    let (mut records, mut ids) = (Vec::new(), BTreeSet::new());
    for container in project.containers(client, &args.services).await? {
        let (image, platforms) = (&container.spec().task.container.image, &container.spec().task.placement.platforms);
        // An image on another node is known only by its digest.
        let here = image::store::details(client, image).await.ok().and_then(|details| details.image);
        let id =
            here.as_ref().map_or(image.split_once('@').map_or("", |(_, digest)| digest), |here| &here.id).to_owned();
        let name = service_image(image);
        let (repository, tag) = name.rsplit_once(':').unwrap_or((&name, ""));
        let platform =
            platforms.first().filter(|_| platforms.len() == 1).map(|it| format!("{}/{}", it.os, it.architecture));
        ids.insert(id.trim_start_matches("sha256:").to_owned());
        records.push(
            (Object::new().with("ID", &id))
                .with("ContainerName", container.name())
                .with("Repository", repository)
                .with("Tag", tag)
                .with("Platform", platform.unwrap_or_default())
                .with("Size", here.as_ref().map_or(0, |here| here.size))
                .with("ShortID", id.trim_start_matches("sha256:").chars().take(12).collect::<String>())
                .with("ShortSize", here.as_ref().map(|here| size(here.size)).unwrap_or_default())
                .with("CreatedSince", here.map(|here| ago(TimestampMs(here.created_at), now())).unwrap_or_default()),
        );
    }
    if args.list.quiet {
        return ids.iter().try_for_each(|id| line(id));
    }
    let headers = &[
        ("ID", "ID"),
        ("ContainerName", "CONTAINER"),
        ("Repository", "REPOSITORY"),
        ("Tag", "TAG"),
        ("Platform", "PLATFORM"),
        ("Size", "BYTES"),
        ("ShortID", "IMAGE ID"),
        ("ShortSize", "SIZE"),
        ("CreatedSince", "CREATED"),
    ];
    let table =
        "{{.ContainerName}}\t{{.Repository}}\t{{.Tag}}\t{{.Platform}}\t{{.ShortID}}\t{{.ShortSize}}\t{{.CreatedSince}}";
    show_as_array(Listing { headers, table, quiet: "ID", records }, &args.list)
}
