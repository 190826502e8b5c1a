//! Gives the services of a takeover back to Docker. No step deletes the only copy of any data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use rswarm_api::pb;
use rswarm_types::stack::FolderState;
use rswarm_types::volume::VolumeGroup;

use super::record::{Record, Records, Step};
use super::volumes::{last_change, not_copied};
use super::{cannot, docker, is_in_cluster, node_info, swarm};
use crate::args::up::DownFlags;
use crate::client::Client;
use crate::commands::docker_project::may_have_data;
use crate::commands::volume::cluster_volume;
use crate::commands::{compose, nodes, services, stack, volume};
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::local_daemon::folders;
use crate::output::note;
use crate::view::ServiceView;

/// Returns the services that an undo removes.
pub async fn members(client: &Client, record: &Record) -> Result<Vec<ServiceView>> {
    if !is_in_cluster(&node_info(client).await?) {
        return Ok(Vec::new());
    }
    let mut all = services(client).await?;
    all.retain(|view| {
        record.swarm.is_some() || view.service.spec.stack().is_some_and(|stack| record.has_project(stack))
    });
    Ok(all)
}

/// Returns the image of each service that an undo removes.
pub async fn images(client: &Client, record: &Record) -> Result<BTreeMap<String, String>> {
    let all =
        members(client, record).await?.into_iter().map(|view| view.service.spec).filter(|spec| !spec.is_one_off());
    Ok(all.map(|spec| (spec.name.clone(), spec.task.container.image.clone())).collect())
}

/// Returns the groups with the projects' folders and copied volumes, as after `up --backup`.
pub async fn managed_groups(client: &Client, record: &Record) -> Result<Vec<VolumeGroup>> {
    let mut groups: Vec<VolumeGroup> = Vec::new();
    if !is_in_cluster(&node_info(client).await?) {
        return Ok(groups);
    }
    for project in &record.projects {
        let data = match crate::commands::stack::data::read(client, project).await {
            Err(Error::NotFound(_)) => continue,
            read => read?,
        };
        let folders = data.record.folders.iter().filter(|folder| folder.state == FolderState::InPlace);
        let mut names: Vec<String> = folders.map(|folder| data.record.volume_of(folder)).collect();
        names.extend(record.volumes.iter().map(|volume| volume.name.clone()));
        for row in data.rows.iter().filter(|row| !row.group.is_empty() && names.contains(&row.volume)) {
            if groups.iter().all(|group| group.name != row.group) {
                groups.push(cluster_volume::record(client, &row.volume).await?);
            }
        }
    }
    Ok(groups)
}

pub async fn node_ids(client: &Client) -> Result<BTreeSet<String>> {
    match is_in_cluster(&node_info(client).await?) {
        true => Ok(nodes(client).await?.iter().map(|view| view.node.id.to_string()).collect()),
        false => Ok(BTreeSet::new()),
    }
}

/// Returns the folder in which Docker's volumes keep the files that they had at the takeover.
pub fn older_data(record: &Record) -> PathBuf {
    record.docker_root.join(format!("before-rswarm-{}", record.id))
}

/// Carries out an undo from this step on.
pub async fn undo(client: &Client, records: &mut Records, record: &mut Record, first: Step) -> Result<()> {
    records.begin(record, first)?;
    let work = record.docker_root.join("rswarm-undo");
    let mut failed = Vec::new();
    while record.step != Step::Returning {
        let next = match record.step {
            Step::Abandoning => {
                remove_services(client, record).await?;
                record.volumes.iter_mut().for_each(|volume| volume.copied_back = None);
                Step::Forgetting
            }
            Step::CopyingBack => {
                remove_services(client, record).await?;
                copy_back(client, record, &work).await?;
                Step::Keeping
            }
            Step::Keeping => {
                for volume in &record.volumes {
                    let older = older_data(record).join(&volume.docker_name);
                    folders::move_content(&volume.docker_folder, &older, &work).map_err(not_copied)?;
                }
                Step::Replacing
            }
            Step::Replacing => {
                for volume in &record.volumes {
                    let copy = folders::mirrored(&work, &volume.name);
                    folders::move_content(&copy, &volume.docker_folder, &work).map_err(not_copied)?;
                }
                if !record.volumes.is_empty() {
                    note(&format!("Docker's older data stays in {}\n", older_data(record).display()));
                }
                Step::Forgetting
            }
            _ => {
                // Docker must run again even if something of rswarm's is left over.
                failed.extend(forget(client, records, record).await.err());
                if record.swarm.is_some() && is_in_cluster(&node_info(client).await?) {
                    client.node(pb::LeaveRequest { force: true }, async |mut c, r| c.leave(r).await).await?;
                }
                Step::Returning
            }
        };
        records.begin(record, next)?;
    }
    let gone = start_docker(records, record).await?;
    let advice = "in its project's folder, run Docker's own docker compose up -d";
    failed.extend(gone.iter().map(|name| Error::Failed(format!("Docker's container {name} is gone; {advice}"))));
    for volume in record.volumes.iter().filter(|volume| volume.name != volume.docker_name && !gone.is_empty()) {
        failed.push(Error::Failed(format!(
            "a new container does not get the data of {} by itself; mount the volume {} in its file, as external",
            volume.name, volume.docker_name
        )));
    }
    for folder in [work, records.work()] {
        folders::remove_folder(&folder).map_err(cannot("remove", &folder))?;
    }
    records.remove(record)?;
    Error::gather(failed)
}

/// Removes rswarm's services, and waits until their containers have ended.
async fn remove_services(client: &Client, record: &Record) -> Result<()> {
    let all = members(client, record).await?;
    for project in record.projects.iter().rev() {
        if all.iter().any(|view| view.service.spec.stack() == Some(project)) {
            let flags = DownFlags { remove_orphans: true, ..DownFlags::default() };
            compose::down(client, &compose::Project::named(project), &flags).await?;
        }
    }
    // The remaining services are the swarm's. The wait below also covers those that an interrupted undo has removed.
    let rest = members(client, record).await?.into_iter().map(|view| (view.service.id, view.service.spec.name.clone()));
    compose::remove_quietly(client, &Vec::from_iter(rest)).await?;
    let is_idle = async || {
        let request = pb::ContainersRequest { all: false, size: false, ids: Vec::new() };
        let Ok(containers) = client.list_containers(request).await else { return false };
        !containers.iter().any(|container| {
            let stack = container.labels.get(rswarm_types::spec::STACK_LABEL);
            record.swarm.is_some() && !container.service.is_empty()
                || stack.is_some_and(|stack| record.has_project(stack))
                || container.mount_sources().any(|source| record.volumes.iter().any(|volume| volume.name == source))
        })
    };
    super::until("rswarm's containers have ended", std::time::Duration::from_secs(300), is_idle).await
}

async fn copy_back(client: &Client, record: &mut Record, work: &std::path::Path) -> Result<()> {
    let mut all = Vec::new();
    for volume in &mut record.volumes {
        let gone = || Error::NotFound(format!("rswarm's volume {} is gone", volume.name));
        let folder = volume.folder(client).await?.ok_or_else(gone)?;
        volume.copied_back = Some(last_change(&folder)?);
        all.push((volume.name.clone(), folder));
    }
    folders::remove_folder(work).map_err(not_copied)?;
    if all.is_empty() {
        return Ok(());
    }
    note("Copying the volumes back\n");
    folders::mirror(all, work, None).await.map_err(not_copied)
}

/// Moves the files out of those of rswarm's volumes that Docker has not got as they are.
async fn set_aside(client: &Client, records: &Records, record: &Record) -> Result<()> {
    let aside = records.folder.join(format!("kept-{}", record.id));
    for volume in &record.volumes {
        if let Some(folder) = volume.folder(client).await?.filter(|folder| may_have_data(folder))
            && volume.copied_back != Some(last_change(&folder)?)
        {
            folders::move_content(&folder, &aside.join(&volume.name), &records.work()).map_err(not_copied)?;
        }
    }
    if aside.exists() {
        note(&format!("rswarm's copy of the data stays in {}\n", aside.display()));
    }
    Ok(())
}

/// Removes rswarm's volumes, because a later deploy would take their outdated files for the newest ones.
async fn forget(client: &Client, records: &Records, record: &Record) -> Result<()> {
    set_aside(client, records, record).await?;
    for group in managed_groups(client, record).await? {
        cluster_volume::unmanage(client, &group).await?;
    }
    if is_in_cluster(&node_info(client).await?) {
        for project in &record.projects {
            let removal =
                crate::args::stack::Rm { detach: false, volumes: false, forget: true, stacks: vec![project.clone()] };
            match stack::rm(client, removal).await {
                Ok(()) | Err(Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    let names: Vec<String> = record.volumes.iter().map(|volume| volume.name.clone()).collect();
    let removal = crate::args::volume::Rm { volumes: names, ..Default::default() };
    for volume in &record.volumes {
        if volume.folder(client).await?.is_some() {
            let left =
                |error| Error::Failed(format!("remove rswarm's outdated volume {} yourself: {error}", volume.name));
            volume::remove(client, &volume.name, &removal).await.map_err(left)?;
        }
    }
    Ok(())
}

/// Returns the names of the containers that Docker no longer has.
async fn start_docker(records: &Records, record: &Record) -> Result<Vec<String>> {
    note("Starting Docker's containers\n");
    let host = Host::Socket(record.socket.clone());
    if let Some(dockerd) = &record.swarm {
        dockerd.start(&record.socket, &records.folder.join("dockerd.log")).await?;
    }
    // The takeover may have ended in the moment of a pause.
    for id in record.volumes.iter().flat_map(|volume| &volume.writers) {
        docker::unpause(&host, id).await?;
    }
    let gone = docker::start(&host, &record.containers).await?;
    if record.swarm.is_some()
        && let Err(error) = swarm::remove_reader(&host).await
    {
        note(&format!("warning: {error}\n"));
    }
    Ok(gone)
}
