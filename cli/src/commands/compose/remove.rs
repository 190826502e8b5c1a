//! The commands `down` and `rm`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rswarm_api::pb::stack_outcome::{Named, Outcome};
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_api::{Wire, pb};
use rswarm_stack::OutlinedService;
use rswarm_types::network::LocalNetwork;
use rswarm_types::parse::ImageName;
use rswarm_types::service::Service;
use rswarm_types::spec::{BUILT_LABEL, IMAGE_LABEL, STACK_LABEL, ServiceSpec, built_image_names, unnamed_volume_owner};
use rswarm_types::stack::StackVerb;
use rswarm_types::tag::{TagRecord, TagSource};
use rswarm_types::{NodeId, TaskId};

use super::project::Project;
use super::run_state::{StopHooks, stop_services, switch, until_stopped};
use super::volumes;
use crate::args::compose::Rm;
use crate::args::up::DownFlags;
use crate::client::{Client, reference};
use crate::commands::volume::cluster_volume;
use crate::commands::{access, network, stack};
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::output::{note, status};
use crate::render::cluster_volume::ClusterVolume;
use crate::watch::{self, Look};

pub async fn down(client: &Client, project: &Project, args: &DownFlags) -> Result<()> {
    if args.volumes {
        project.check_owns_stack(client).await?;
    }
    let all = project.services(client).await?;
    let services = project.select_with_orphans(&all, &args.services, args.remove_orphans)?;
    let is_whole = args.services.is_empty() && services.len() == all.len();
    // The removal ends the specs and may end the record, and both tell what belongs to a project that has only its name.
    let (mut specs, mut has_own_files) = (Vec::new(), true);
    if project.is_named && (args.volumes || args.rmi.is_some()) {
        specs = volumes::last_specs(client, project, &all, &args.services).await?;
        has_own_files = project.has_files_of_stack(client).await?;
    }
    let has_volumes =
        services.iter().any(|service| !volumes::declared_in(&project.name, &[(*service.spec).clone()]).is_empty());
    // Only admins give orders to nodes, so the managers delete a deployer's volumes.
    let mut is_deployer = args.volumes && !access::rights(client).await?.is_admin();
    if is_deployer && let Err(status) = client.daemon().check_upgraded().await {
        if has_volumes {
            return Err(client.explain(status));
        }
        is_deployer = false;
    }
    if is_deployer && has_volumes && !is_whole {
        return Err(Error::Denied("deployers can remove volumes only with the whole project; leave out --volumes, or add --remove-orphans and name no service".into()));
    }
    stop_in_order(client, project, &services, args).await?;
    if is_whole {
        let tasks = BTreeSet::from_iter(stack::tasks_of(client, &project.name).await?.iter().map(|task| task.id));
        let stacks = vec![project.name.clone()];
        stack::rm(client, crate::args::stack::Rm { detach: false, forget: false, volumes: is_deployer, stacks })
            .await?;
        remove_home_networks(client, &project.name, &tasks).await?;
    } else {
        remove_services(client, &services).await?;
    }
    if args.services.is_empty() {
        for other in all.iter().filter(|other| services.iter().all(|own| own.id != other.id)) {
            note(&format!(
                "warning: service {} is not enabled in the files, and stays; to remove it, add --remove-orphans\n",
                other.spec.name
            ));
        }
    }
    let outline = project.files().map(|files| files.outline.clone()).unwrap_or_default();
    let is_meant = |own: &&OutlinedService| {
        if args.services.is_empty() { own.is_enabled } else { args.services.contains(&own.key) }
    };
    let outlined = || outline.services.iter().filter(is_meant);
    // The files of another project may name things that this one has never had.
    let is_own = |name: &String| has_own_files || name.starts_with(&format!("{}_", project.name));
    if args.volumes && !(is_deployer && is_whole) {
        let is_mounted =
            |name: &String| services.iter().flat_map(|it| it.spec.named_volumes()).any(|own| own.source == *name);
        let declared = outline.volumes.iter().filter(|volume| !volume.is_external).map(|volume| volume.name.clone());
        let mut names = volumes::declared_in(&project.name, &specs);
        names.extend(declared.filter(|name| is_own(name) && (args.services.is_empty() || is_mounted(name))));
        // The files may have given a volume up since the last deploy.
        names.retain(|name| outline.volumes.iter().all(|volume| !volume.is_external || volume.name != *name));
        let owners = specs.iter().map(|spec| spec.name.as_str()).chain(outlined().map(|own| own.name.as_str()));
        remove_volumes(client, &names, &Vec::from_iter(owners)).await?;
    }
    let Some(kind) = &args.rmi else { return Ok(()) };
    let of_files = outlined().flat_map(ServiceImage::of_files).filter(|image| is_own(&image.name));
    let mut images: Vec<ServiceImage> = specs.iter().flat_map(ServiceImage::of_spec).chain(of_files).collect();
    images.retain(|image| kind == "all" || image.is_only_built);
    remove_images(client, &project.name, &images).await
}

/// Removes the networks that `up` has created on this node for a project.
///
/// The node releases the addresses of the project's `tasks` a moment after their services are gone.
async fn remove_home_networks(client: &Client, stack: &str, tasks: &BTreeSet<TaskId>) -> Result<()> {
    const LIMIT: Duration = Duration::from_secs(60);
    let released = async || {
        let mut all = match network::local::all(client).await {
            // Only admins can create such networks.
            Err(Error::Denied(_)) => Vec::new(),
            all => all?,
        };
        all.retain(|own| own.network.spec.labels.get(STACK_LABEL).is_some_and(|owner| owner == stack));
        Ok(match all.iter().find(|own| own.users.keys().any(|user| tasks.contains(user))) {
            Some(used) => Look::Pending(format!("the containers are leaving network {}", used.network.spec.name)),
            None => Look::Done(all),
        })
    };
    for LocalNetwork { network, .. } in watch::finish(Some(LIMIT), released).await? {
        status(&format!("Removing network {}", network.spec.name))?;
        match client.node(reference(&network.id.to_string()), async |mut c, r| c.remove_network(r).await).await {
            Err(Error::Conflict(why) | Error::Denied(why)) => {
                note(&format!("warning: network {} stays: {why}\n", network.spec.name))
            }
            removed => drop(removed?),
        }
    }
    Ok(())
}

/// Stops dependents first, while their dependencies still have their names and secrets.
///
/// The time limit covers only this step, so a command that has given up has removed nothing, and can be repeated.
async fn stop_in_order(client: &Client, project: &Project, services: &[&Service], args: &DownFlags) -> Result<()> {
    let order = args.timeout.order();
    let has_order = services.iter().any(|service| !service.spec.depends_on.is_empty());
    let hooks = StopHooks::of(client, project, services).await?;
    if !has_order && hooks.is_empty() && order.grace.is_none() && args.limit.wait_timeout.is_none() {
        return Ok(());
    }
    switch(client, project, StackVerb::Stop, services, &order).await?;
    match watch::within(args.limit.wait_timeout, until_stopped(client, services)).await {
        // The removal reports the tasks on nodes that are down.
        Err(Error::Conflict(_) | Error::Several(_)) => {}
        stopped => stopped?,
    }
    hooks.check(client, project).await.inspect_err(|_| note("nothing is removed; repeat this command to go on\n"))
}

pub async fn rm(client: &Client, project: &Project, args: &Rm) -> Result<()> {
    if args.volumes {
        project.check_owns_stack(client).await?;
    }
    let all = project.services(client).await?;
    let mut services = project.select_with_hooks(&all, &args.services)?;
    if args.stop {
        let hooks = StopHooks::of(client, project, &services).await?;
        stop_services(client, project, &services, &Default::default()).await?;
        hooks.check(client, project).await?;
    }
    let tasks = stack::tasks_of(client, &project.name).await?;
    services.retain(|service| {
        let mut own = tasks.iter().filter(|task| task.service == service.id).peekable();
        // A sleeping service and a scheduled job have no container, but have not ended.
        let is_waiting = service.spec.schedule.is_some() || service.spec.can_sleep() || own.peek().is_none();
        (args.stop || service.is_stopped() || !is_waiting) && own.all(|task| task.status.state.is_terminal())
    });
    // A hook goes only with its service.
    let keys = Vec::from_iter(services.iter().map(|service| service.spec.key().to_owned()));
    services.retain(|service| service.spec.hook_owner().is_none_or(|owner| keys.iter().any(|key| key == owner)));
    if services.is_empty() {
        note("No stopped containers\n");
        return Ok(());
    }
    let names: Vec<&str> = services.iter().map(|service| service.spec.name.as_str()).collect();
    if !args.force && !is_confirmed(&format!("Going to remove {}", names.join(", ")), "--force")? {
        return Ok(());
    }
    remove_services(client, &services).await?;
    if args.volumes { remove_volumes(client, &BTreeSet::new(), &names).await } else { Ok(()) }
}

async fn remove_services(client: &Client, services: &[&Service]) -> Result<()> {
    for service in services {
        status(&format!("Removing service {}", service.spec.name))?;
    }
    remove_quietly(client, &services.iter().map(|own| (own.id, own.spec.name.clone())).collect::<Vec<_>>()).await
}

/// Removes services, and waits until their containers are gone.
pub async fn remove_quietly(client: &Client, services: &[(rswarm_types::ServiceId, String)]) -> Result<()> {
    let mut outcomes = Vec::new();
    for (id, name) in services {
        match client.change(reference(&id.to_string()), async |mut c, r| c.remove_service(r).await).await {
            Ok(_) | Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        let named = Named { id: id.to_pb(), name: name.clone(), ..Default::default() };
        outcomes.push(pb::StackOutcome { outcome: Some(Outcome::ServiceRemoved(named)) });
    }
    stack::gone(client, &outcomes).await
}

/// Removes those of these services that have unnamed volumes, so that the volumes can go. Returns their names.
pub async fn remove_owners_of_unnamed_volumes<'a>(
    client: &Client,
    stack: &str,
    specs: &'a [ServiceSpec],
) -> Result<Vec<&'a str>> {
    let mut volumes = cluster_volume::all(client, false).await?;
    volumes.retain(|volume| specs.iter().any(|spec| is_unnamed_of(&spec.name, &volume.view.name)));
    if !volumes.is_empty() && !access::rights(client).await?.is_admin() {
        return Err(Error::Denied("--renew-anon-volumes deletes volumes, which needs the role admin".into()));
    }
    Error::gather(volumes.iter().filter_map(out_of_reach).collect())?;
    let mut names = Vec::from_iter(specs.iter().map(|spec| spec.name.as_str()));
    names.retain(|service| volumes.iter().any(|volume| is_unnamed_of(service, &volume.view.name)));
    let all = Project::named(stack).services(client).await?;
    remove_services(client, &Vec::from_iter(all.iter().filter(|own| names.contains(&own.spec.name.as_str())))).await?;
    Ok(names)
}

/// Returns the error for a volume that only its node can delete, while that node is down.
fn out_of_reach(ClusterVolume { view, group, .. }: &ClusterVolume) -> Option<Error> {
    let text =
        format!("cannot remove volume {}: node {} is down; repeat this command when it is back", view.name, view.node);
    (view.is_node_down && group.is_none()).then_some(Error::Conflict(text))
}

fn is_unnamed_of(service: &str, volume: &str) -> bool {
    unnamed_volume_owner(volume) == Some(service)
}

/// Deletes these volumes, and the unnamed ones of these services, from all nodes.
pub async fn remove_volumes(client: &Client, names: &BTreeSet<String>, services: &[&str]) -> Result<()> {
    let is_unnamed = |name: &str| services.iter().any(|service| is_unnamed_of(service, name));
    let mut volumes = cluster_volume::all(client, false).await?;
    volumes.retain(|volume| names.contains(&volume.view.name) || is_unnamed(&volume.view.name));
    let named: Vec<String> = volumes.iter().map(|volume| volume.view.name.clone()).collect();
    let (mut gone, mut failed) = (BTreeSet::new(), Vec::new());
    for volume in volumes {
        if let Some(error) = out_of_reach(&volume) {
            failed.push(error);
            continue;
        }
        let ClusterVolume { view, group, .. } = volume;
        status(&format!("Removing volume {}", view.name))?;
        if group.is_some() && !gone.contains(&view.name) {
            match cluster_volume::remove(client, &view.name, &named).await {
                Ok(removed) => gone.extend(removed),
                Err(error) => {
                    failed.push(error);
                    continue;
                }
            }
        }
        // The next `up` would take a copy on another node for the volume's data.
        let own = view.node_id.filter(|_| group.is_none() && !view.node.is_empty());
        for id in own.into_iter().chain(view.leftovers.into_iter().filter_map(|copy| copy.node_id)) {
            let node = NodeId::from_pb(id)?.to_string();
            let order = pb::UpkeepOrder {
                node,
                verb: Verb::RemoveVolume.into(),
                container: view.name.clone(),
                ..Default::default()
            };
            failed.extend(remove_when_unused(client, order).await.err());
        }
    }
    Error::gather(failed)
}

/// A node deletes the containers of earlier tasks a moment after their service is gone. Until then, they use the volume.
async fn remove_when_unused(client: &Client, order: pb::UpkeepOrder) -> Result<()> {
    const PATIENCE: Duration = Duration::from_secs(10);
    let began = Instant::now();
    let look = async || {
        match client.change(order.clone(), async |mut c, r| c.keep_up_node(r).await).await {
            // The managers pass every refusal of a node on with this code.
            Err(Error::NoManager(why)) if began.elapsed() < PATIENCE => Ok(Look::Pending(why)),
            result => result.map(|_| Look::Done(())),
        }
    };
    watch::finish(None, look).await
}

/// The image of a service, with its name in the files.
struct ServiceImage {
    service: String,
    name: String,
    /// The files have `build`, and no `image`.
    is_only_built: bool,
}

impl ServiceImage {
    fn of_files(own: &OutlinedService) -> Vec<Self> {
        let image = |name| Self { service: own.name.clone(), name, is_only_built: own.image.is_empty() };
        super::images_of(own).into_iter().map(image).collect()
    }

    fn of_spec(spec: &ServiceSpec) -> Vec<Self> {
        let name = spec.labels.get(IMAGE_LABEL).unwrap_or(&spec.task.container.image);
        let built = built_image_names(spec.stack().unwrap_or_default(), spec.key());
        let is_only_built = spec.labels.contains_key(BUILT_LABEL) && built.contains(name);
        let names = if is_only_built { built.to_vec() } else { vec![name.clone()] };
        names.into_iter().map(|name| Self { service: spec.name.clone(), name, is_only_built }).collect()
    }
}

async fn remove_images(client: &Client, stack: &str, images: &[ServiceImage]) -> Result<()> {
    // After a rollback, a service has had another version than the one with its tag.
    let mut records = client.daemon().tags(stack, Vec::new()).await.map_err(|status| client.explain(status))?;
    records.retain(|record| {
        let is_its =
            |image: &ServiceImage| image.service == record.service && ImageName::of(&image.name).name == record.name;
        record.source == TagSource::Rollback && images.iter().any(is_its)
    });
    let names = images.iter().map(|image| image.name.clone()).chain(records.iter().map(TagRecord::reference));
    for image in names.collect::<BTreeSet<_>>() {
        let request = pb::RemoveImageRequest { reference: image.clone(), force: false };
        match client.node(request, async |mut c, r| c.remove_image(r).await).await {
            Ok(_) => status(&format!("Removing image {image}"))?,
            Err(Error::NotFound(_)) => {}
            Err(Error::Conflict(why)) => note(&format!("warning: image {image} stays: {why}\n")),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
