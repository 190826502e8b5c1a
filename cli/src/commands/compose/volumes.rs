//! The volumes that a project declares, and the command `volumes`.

use std::collections::BTreeSet;

use rswarm_api::pb;
use rswarm_types::service::Service;
use rswarm_types::spec::{Mount, STACK_LABEL, ServiceSpec, VolumeOptions, is_project_volume};

use super::project::{Project, no_such_service};
use crate::args::compose::Images;
use crate::client::Client;
use crate::commands::stack::history;
use crate::commands::volume::cluster_volume;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::output::{note, out};
use crate::render;

/// Returns the specs of the named services, or of all. A project that is down has those of its last deploy.
pub async fn last_specs(
    client: &Client,
    project: &Project,
    all: &[Service],
    keys: &[String],
) -> Result<Vec<ServiceSpec>> {
    let mut specs: Vec<ServiceSpec> = all.iter().map(|service| ServiceSpec::clone(&service.spec)).collect();
    if specs.is_empty() {
        let deploys = match history::deploys(client, &project.name).await {
            Err(Error::NotFound(_)) => Vec::new(),
            found => found?,
        };
        let last = deploys.iter().rfind(|deploy| !deploy.services.is_empty());
        specs.extend(last.into_iter().flat_map(|deploy| deploy.specs()).map(|spec| ServiceSpec::clone(spec)));
    }
    if let Some(key) = keys.iter().find(|key| !project.has_files() && specs.iter().all(|spec| spec.key() != *key)) {
        return Err(no_such_service(key));
    }
    specs.retain(|spec| keys.is_empty() || keys.iter().any(|key| key == spec.key()));
    Ok(specs)
}

/// Returns the project's own volumes that these services mount: no external ones, and no folders.
pub fn declared_in(project: &str, specs: &[ServiceSpec]) -> BTreeSet<String> {
    let mounts = specs.iter().flat_map(ServiceSpec::named_volumes);
    let own = mounts.filter(|mount| mount.volume.labels.get(STACK_LABEL).is_some_and(|stack| stack == project));
    own.map(|mount| mount.source.clone()).filter(|name| !is_project_volume(project, name)).collect()
}

/// Creates the volumes on this node that no service would create, unless a node has them.
pub async fn create_unused(client: &Client, project: &Project) -> Result<()> {
    let existing = cluster_volume::all(client, false).await?;
    let mut unused = project.load(rswarm_stack::load)?.unused_volumes;
    unused.retain(|mount| existing.iter().all(|volume| volume.view.name != mount.source));
    for Mount { source: name, volume: VolumeOptions { labels, driver, options, .. }, .. } in unused {
        note(&format!("Creating volume {name}\n"));
        let volume = pb::Volume { name, driver, labels, options, ..Default::default() };
        client.node(volume, async |mut c, r| c.create_volume(r).await).await?;
    }
    Ok(())
}

pub async fn list(client: &Client, project: &Project, args: &Images) -> Result<()> {
    let all = project.services(client).await?;
    if project.has_files() {
        project.select(&all, &args.services)?;
    }
    let declared = declared_in(&project.name, &last_specs(client, project, &all, &args.services).await?);
    let existing = cluster_volume::all(client, false).await?.into_iter().map(|volume| volume.view.name);
    // Only a volume's node knows its details, and not every caller may ask a node.
    let here = client.node(pb::Empty {}, async |mut c, r| c.list_volumes(r).await).await.unwrap_or_default().volumes;
    let details = |name: String| {
        let own = here.iter().find(|volume| volume.name == name).cloned();
        own.unwrap_or(pb::Volume { name, ..Default::default() })
    };
    let volumes = existing.filter(|name| declared.contains(name)).collect::<BTreeSet<_>>().into_iter().map(details);
    out(&render::volume::listing(volumes.collect(), &Filters::parse(&[], &[])?, &BTreeSet::new())?.show(&args.list)?)
}
