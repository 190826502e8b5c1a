//! The `volume` commands.

pub(super) mod backup_target;
pub(super) mod cluster_volume;

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::container::ContainerView;
use rswarm_api::pb;
use rswarm_types::sort::CollectExt;
use rswarm_types::validate;
use rswarm_types::volume::{Phase, Purpose, VolumeGroup};

use super::prune;
use crate::args::volume::{Create, Inspect, Ls, Rm, Volume};
use crate::client::{Client, is_missing, reference};
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::json::{Json, Object};
use crate::output::{line, note, out};
use crate::render::cluster_volume::ClusterVolume;
use crate::specs::Problems;
use crate::{docker_json, inspect, render};

pub async fn run(client: &Client, command: Volume) -> Result<()> {
    match command {
        Volume::Backups(args) => backup_target::backups(client, args).await,
        Volume::Create(args) => create(client, args).await,
        Volume::Ls(args) if args.cluster => cluster_volume::ls(client, args).await,
        Volume::Ls(args) => ls(client, args).await,
        Volume::Inspect(args) => inspect(client, args).await,
        Volume::Prune(args) => prune::volumes(client, args).await,
        Volume::Rm(args) => rm(client, args).await,
        Volume::Move(args) => cluster_volume::move_to(client, args).await,
        Volume::Update(args) => cluster_volume::update(client, *args).await,
        Volume::Backup(args) => cluster_volume::backup(client, args).await,
        Volume::Restore(args) => cluster_volume::restore(client, *args).await,
        Volume::Failover(args) => cluster_volume::failover(client, args).await,
    }
}

async fn create(client: &Client, args: Create) -> Result<()> {
    args.later.refuse()?;
    let mut problems = Problems::default();
    let labels = problems.labels("--label", &args.label);
    let options: BTreeMap<String, String> = args.opt.iter().map(|text| option(text)).collect_tree();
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
    cluster_volume::warn_if_elsewhere(client, std::slice::from_ref(&found.name)).await;
    line(&found.name)
}

/// Parses `KEY=VALUE`. The value starts after the first `=`, as in `o=addr=nas,rw`.
fn option(text: &str) -> (String, String) {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    (name.to_owned(), value.to_owned())
}

async fn ls(client: &Client, args: Ls) -> Result<()> {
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
    let request = pb::ContainersRequest { all: true, size: false, ids: Vec::new() };
    Ok(client
        .list_containers(request)
        .await?
        .iter()
        .flat_map(ContainerView::mount_sources)
        .map(str::to_owned)
        .collect())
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
        match inspected(client, name).await {
            Ok(volume) => found.push(volume),
            Err(error) => missing.push(error),
        }
    }
    inspect::print(found, missing, args.format.as_deref())
}

/// Returns a volume of this node. A managed volume also has the cluster's record, and may be on another node.
pub(super) async fn inspected(client: &Client, name: &str) -> Result<Json> {
    let own = client.node(reference(name), async |mut c, r| c.get_volume(r).await).await;
    let managed = cluster_volume::managed(client, name).await;
    let record = managed.and_then(|volume| Some(render::cluster_volume::inspected(&volume, volume.group.as_ref()?)));
    match (own, record) {
        (Ok(volume), None) => Ok(docker_json::volume(&volume)),
        (Ok(volume), Some(record)) => Ok(docker_json::volume(&volume).and(record)),
        (Err(Error::NotFound(_)), Some(record)) => {
            Ok(Json::from(Object::new().with("Driver", "local").with("Name", name)).and(record))
        }
        (Err(error), _) => Err(error),
    }
}

async fn rm(client: &Client, args: Rm) -> Result<()> {
    let mut failed = Vec::new();
    // Volumes that were removed together with an earlier one of their group.
    let mut gone = Vec::new();
    for name in &args.volumes {
        let result = match args.kept {
            true => cluster_volume::remove_kept(client, name).await,
            false if gone.contains(name) => Ok(()),
            false => remove(client, name, &args).await.map(|group| gone.extend(group)),
        };
        match result {
            Ok(()) => line(name)?,
            Err(error) if args.force && is_missing(&error) => {}
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

/// Removes a volume. For a managed one, returns all volumes of its group.
pub async fn remove(client: &Client, name: &str, args: &Rm) -> Result<Vec<String>> {
    if !args.cluster {
        let request = pb::RemoveVolumeRequest { name: name.to_owned(), force: args.force };
        let Err(error) = client.node(request, async |mut c, r| c.remove_volume(r).await).await else {
            return Ok(Vec::new());
        };
        // A command that cleans up one node must not delete the data on another one.
        match cluster_volume::managed(client, name).await {
            Some(volume) if volume.view.is_here && volume.group.as_ref().is_some_and(is_only_on_owner) => {}
            Some(volume) if volume.view.is_here => {
                return Err(Error::Conflict(format!(
                    "volume {name} is managed, and other nodes may have its data too\n       \
                     to delete it from all nodes: rswarm volume rm --cluster {name}"
                )));
            }
            Some(_) if is_missing(&error) => {
                return Err(Error::NotFound(format!(
                    "volume {name} is managed, and not on this node\n       \
                     to delete it from the cluster: rswarm volume rm --cluster {name}"
                )));
            }
            _ => return Err(error),
        }
    }
    let is_unmanaged = |own: &ClusterVolume| own.view.name == name && own.group.is_none() && !own.view.node.is_empty();
    if args.cluster
        && cluster_volume::managed(client, name).await.is_none()
        && cluster_volume::all(client, false).await?.iter().any(is_unmanaged)
    {
        return super::compose::remove_volumes(client, &[name.to_owned()].into(), &[]).await.map(|()| Vec::new());
    }
    cluster_volume::remove(client, name, &args.volumes).await
}

/// Returns whether the other nodes have at most copies that nobody needs to continue without the owner.
fn is_only_on_owner(group: &VolumeGroup) -> bool {
    group.phase == Phase::Ready && group.replicas.iter().all(|replica| replica.purpose != Purpose::Standby)
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::Replica;

    use super::*;

    #[test]
    fn removing_a_volume_with_a_standby_or_in_doubt_needs_the_flag_cluster() {
        let with =
            |purpose| VolumeGroup { replicas: vec![Replica { purpose, ..Replica::default() }], ..Default::default() };
        assert!(is_only_on_owner(&with(Purpose::Backup)));
        assert!(!is_only_on_owner(&with(Purpose::Standby)));
        let phase = Phase::Unconfirmed { reason: String::new(), answers: Vec::new() };
        assert!(!is_only_on_owner(&VolumeGroup { phase, ..VolumeGroup::default() }));
    }
}
