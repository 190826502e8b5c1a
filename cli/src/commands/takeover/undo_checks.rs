//! Finds the reasons against an undo. It changes nothing.

use std::collections::BTreeSet;
use std::path::Path;

use rswarm_api::pb;

use super::record::{Record, Step};
use super::undo::{images, managed_groups, members, node_ids};
use super::volumes::lack_of_room;
use super::{cannot, is_in_cluster, node_info};
use crate::args::takeover::{Side, Takeover};
use crate::client::Client;
use crate::commands::docker_call::get;
use crate::commands::docker_state::{Docker, State, items, text};
use crate::commands::services;
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::local_daemon::folders;

/// Returns the first step of an undo, or the reasons against it. Changes nothing.
pub async fn first_step(client: &Client, record: &Record, args: &Takeover) -> Result<Step> {
    let first = match (record.step, args.data) {
        (step, _) if step > Step::CopyingBack || step == Step::Abandoning => step,
        (Step::Copying | Step::Stopping, _) | (_, Some(Side::Docker)) => Step::Abandoning,
        _ => Step::CopyingBack,
    };
    let mut problems = Vec::new();
    if first < Step::Returning {
        let nodes = node_ids(client).await?;
        if nodes.len() > 1 && !nodes.is_subset(&record.nodes) {
            problems
                .push("other nodes have joined since the takeover; move their volumes here, and remove them".into());
        }
        problems.extend(check_services(client, record, args.force).await?);
        problems.extend(check_users(client, record, args.force).await?);
    }
    if record.step == Step::Done && record.swarm.is_none() {
        for group in managed_groups(client, record).await? {
            problems.extend(group.kept.iter().map(|kept| {
                format!(
                    "volume {} has a kept copy; remove it first: rswarm volume rm --kept {}",
                    group.name,
                    kept.id.short()
                )
            }));
        }
        for container in &record.containers {
            let found = get(&Host::Socket(record.socket.clone()), &format!("/containers/{}/json", container.id)).await;
            let advice = "to create it yourself afterwards, add --force";
            match found {
                Ok(found) if container.was_running => problems.extend(missing_paths(&container.name, &found)),
                Err(error) if !args.force => {
                    problems.push(format!("Docker cannot start {}: {error}; {advice}", container.name))
                }
                _ => {}
            }
        }
    }
    if (Step::CopyingBack..=Step::Replacing).contains(&first) {
        let docker = Docker::on_this_host().await;
        for container in docker.containers.iter().filter(|it| matches!(it.state, State::Running { .. })) {
            if container.mounts.iter().any(|mount| record.volumes.iter().any(|it| it.docker_name == mount.volume)) {
                problems.push(format!("Docker's container {} uses the volumes; stop it first", container.name));
            }
        }
    }
    if first == Step::CopyingBack {
        problems.extend(check_volumes(client, record, args.data.is_some()).await?);
    }
    Error::gather(problems.into_iter().map(Error::Conflict).collect()).map(|()| first)
}

/// Returns a problem if rswarm's services are not those that Docker has. Their data may be too new for Docker's.
async fn check_services(client: &Client, record: &Record, is_forced: bool) -> Result<Option<String>> {
    let images = images(client, record).await?;
    if record.step > Step::CopyingBack && !images.is_empty() {
        return Ok(Some(format!(
            "rswarm runs {} again; remove it first",
            Vec::from_iter(images.into_keys()).join(", ")
        )));
    }
    let is_known = |name: &&String| match record.images.get(*name) {
        Some(then) => images.get(*name).map_or(record.step != Step::Done, |now| now == then),
        None => record.services.contains_key(*name),
    };
    let changed: BTreeSet<&String> = images.keys().chain(record.images.keys()).filter(|name| !is_known(name)).collect();
    Ok((!changed.is_empty() && !is_forced).then(|| {
        format!(
            "these services are new, gone or have other images, and Docker would run the old ones: {}\n       \
             bring them back to their state at the takeover, or add --force",
            Vec::from_iter(changed.into_iter().map(String::as_str)).join(", ")
        )
    }))
}

async fn check_volumes(client: &Client, record: &Record, has_chosen: bool) -> Result<Vec<String>> {
    let (mut problems, mut total) = (Vec::new(), 0);
    let mut elsewhere = Vec::new();
    if is_in_cluster(&node_info(client).await?) {
        let request = pb::ListClusterVolumesRequest::default();
        elsewhere = client.read(request, async |mut c, r| c.list_cluster_volumes(r).await).await?.volumes;
        elsewhere.retain(|view| !view.is_here && !view.node.is_empty());
    }
    for volume in &record.volumes {
        let (name, docker_name) = (&volume.name, &volume.docker_name);
        let problem = match volume.folder(client).await? {
            _ if elsewhere.iter().any(|view| view.name == *name) => {
                format!("volume {name} is on another node; move it here first")
            }
            None => {
                format!("rswarm's volume {name} is gone; to continue with Docker's older files for it, add --force")
            }
            _ if !volume.docker_folder.is_dir() => {
                format!("Docker's volume {docker_name} is gone; create it again: docker volume create {docker_name}")
            }
            _ if !has_chosen && volume.has_changed_in_docker()? => format!(
                "Docker's volume {docker_name} has changed since the takeover too; choose: --data rswarm or --data docker"
            ),
            Some(folder) => {
                total += folders::usage(&folder).map_err(cannot("measure", &folder))?;
                continue;
            }
        };
        problems.push(problem);
    }
    problems.extend(lack_of_room(&record.docker_root, total)?);
    Ok(problems)
}

/// Returns the problems of volumes that the record's services do not have to themselves, or that Docker lacks.
async fn check_users(client: &Client, record: &Record, is_forced: bool) -> Result<Vec<String>> {
    let is_copied = |name: &str| record.volumes.iter().any(|volume| volume.name == name);
    let request = pb::ContainersRequest { all: false, size: false, ids: Vec::new() };
    let containers = client.list_containers(request).await?;
    let standalone =
        containers.iter().filter(|container| container.service.is_empty() && container.mount_sources().any(is_copied));
    let mut problems = Vec::from_iter(
        standalone.map(|it| format!("rswarm's container {} uses the volumes; remove it first", it.name)),
    );
    let own = members(client, record).await?;
    if own.is_empty() && !is_in_cluster(&node_info(client).await?) {
        return Ok(problems);
    }
    for spec in services(client).await?.iter().map(|view| &view.service.spec) {
        let is_own = own.iter().any(|view| view.service.spec.name == spec.name);
        for name in spec.named_volumes().filter(|mount| mount.is_plain_volume()).map(|mount| &mount.source) {
            if !is_own && is_copied(name) {
                problems.push(format!("service {} uses volume {name} too; undo or remove it first", spec.name));
            } else if is_own
                && record.step == Step::Done
                && !is_forced
                && !record.mounted.contains(name)
                && !name.contains("{{")
            {
                problems.push(format!(
                    "volume {name} is new, so Docker does not get it; copy it yourself, and add --force"
                ));
            }
        }
    }
    Ok(problems)
}

/// Returns a problem for each bind mount of a container whose source is gone, as after a rename of the project's folder.
fn missing_paths(name: &str, inspected: &serde_json::Value) -> Vec<String> {
    let binds = items(&inspected["Mounts"]).iter().filter(|mount| text(&mount["Type"]) == "bind");
    let missing = binds.map(|mount| text(&mount["Source"])).filter(|path| !Path::new(path).exists());
    missing
        .map(|path| format!("{path} is gone, so Docker's container {name} would get an empty folder; put it back"))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn only_a_bind_mount_without_its_source_is_a_problem() {
        for (kind, source, count) in [("bind", "/", 0), ("bind", "/no/such/folder", 1), ("tmpfs", "", 0)] {
            let inspected = json!({ "Mounts": [{ "Type": kind, "Source": source }] });
            assert_eq!(super::missing_paths("db", &inspected).len(), count);
        }
    }
}
