//! The `volume` commands.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::pb;
use rswarm_types::validate;

use super::prune;
use crate::args::volume::{Create, Inspect, Ls, Rm, Volume};
use crate::client::{Client, is_missing, reference};
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::output::{line, note, out};
use crate::specs::Problems;
use crate::{docker_json, inspect, render};

pub async fn run(client: &Client, command: Volume) -> Result<()> {
    match command {
        Volume::Backups(args) => super::backup_target::backups(client, args).await,
        Volume::Create(args) => create(client, args).await,
        Volume::Ls(args) => ls(client, args).await,
        Volume::Inspect(args) => inspect(client, args).await,
        Volume::Prune(args) => prune::volumes(client, args).await,
        Volume::Rm(args) => rm(client, args).await,
    }
}

async fn create(client: &Client, args: Create) -> Result<()> {
    args.later.refuse()?;
    let mut problems = Problems::default();
    let labels = problems.labels("--label", &args.label);
    let options: BTreeMap<String, String> = args.opt.iter().map(|text| option(text)).collect();
    for problem in validate::volume_driver(&args.driver, &options) {
        problems.say(problem);
    }
    problems.finish()?;
    let volume =
        pb::Volume { name: args.name.unwrap_or_default(), driver: args.driver, labels, options, ..Default::default() };
    let found = client.node(volume.clone(), async |mut c, r| c.create_volume(r).await).await?;
    // As in Docker, a volume that exists is not an error.
    let lacks = |own: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>| {
        wanted.iter().any(|(key, value)| own.get(key) != Some(value))
    };
    if lacks(&found.labels, &volume.labels) || lacks(&found.options, &volume.options) {
        note(&format!("warning: volume \"{}\" already exists, and keeps its labels and options\n", found.name));
    }
    line(&found.name)
}

/// Parses `KEY=VALUE`. The value starts after the first `=`, as in `o=addr=nas,rw`.
fn option(text: &str) -> (String, String) {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    (name.to_owned(), value.to_owned())
}

async fn ls(client: &Client, args: Ls) -> Result<()> {
    args.later.refuse()?;
    let filters = Filters::parse(&args.filter, &render::volume::FILTERS)?;
    let volumes = client.node(pb::Empty {}, async |mut c, r| c.list_volumes(r).await).await?.volumes;
    let mut used = BTreeSet::new();
    if filters.has("dangling") {
        // Scripts pass dangling volumes to `volume rm`, so the list follows the same rule as `prune`.
        used = self::used(client).await?;
        let free = volumes.iter().filter(|volume| !used.contains(&volume.name));
        used.extend(needed(client, free.map(|volume| volume.name.clone()).collect()).await?);
    }
    out(&render::volume::listing(volumes, &filters, &used)?.show(&args.list)?)
}

/// Returns the names of the volumes that this node's containers use, including stopped containers.
pub async fn used(client: &Client) -> Result<BTreeSet<String>> {
    let request = pb::ContainersRequest { all: true, size: false };
    let list = client.node(request, async |mut c, r| c.containers(r).await).await?;
    Ok(list.containers.into_iter().flat_map(|container| container.mounts).map(|mount| mount.source).collect())
}

/// Returns which of these volumes services use or wait for.
pub async fn needed(client: &Client, names: Vec<String>) -> Result<Vec<String>> {
    if names.is_empty() {
        return Ok(names);
    }
    Ok(client.node(pb::VolumeNames { names }, async |mut c, r| c.needed_volumes(r).await).await?.names)
}

async fn inspect(client: &Client, args: Inspect) -> Result<()> {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in &args.volumes {
        match client.node(reference(name), async |mut c, r| c.get_volume(r).await).await {
            Ok(volume) => found.push(docker_json::volume(&volume)),
            Err(error) => missing.push(error),
        }
    }
    inspect::print(found, missing, args.format.as_deref())
}

async fn rm(client: &Client, args: Rm) -> Result<()> {
    let mut failed = Vec::new();
    for name in args.volumes {
        let request = pb::RemoveVolumeRequest { name: name.clone(), force: args.force };
        match client.node(request, async |mut c, r| c.remove_volume(r).await).await {
            Ok(_) => line(&name)?,
            Err(error) if args.force && is_missing(&error) => {}
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}
