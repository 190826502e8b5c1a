//! Volumes of this node.

use std::path::Path;

use rswarm_api::pb;
use rswarm_runtime::volume::{PluginError, Volume, VolumeError, VolumeWish, disk_usage};
use rswarm_types::parse::mount::{LOCAL_DRIVER, driver_name};
use rswarm_types::spec::{ANONYMOUS_LABEL, Mount};
use rswarm_types::validate;
use rswarm_worker::local::volumes::used_by;
use tonic::Status;

use super::LocalApi;
use crate::errors::chain;

fn refused(error: &VolumeError) -> Status {
    let text = chain(error);
    match error {
        VolumeError::BadName(_) => Status::invalid_argument(text),
        VolumeError::NotFound(_) | VolumeError::Plugin(PluginError::Missing { .. }) => Status::not_found(text),
        VolumeError::InUse { .. }
        | VolumeError::OtherDriver { .. }
        | VolumeError::Mounted { .. }
        | VolumeError::LeftOver(_)
        | VolumeError::Managed(_) => Status::already_exists(text),
        VolumeError::Quota(_) | VolumeError::Plugin(_) | VolumeError::Mount { .. } | VolumeError::Io { .. } => {
            Status::internal(text)
        }
    }
}

fn shown(volume: Volume) -> pb::Volume {
    let VolumeWish { driver, options, labels } = volume.wish;
    pb::Volume {
        name: volume.name,
        driver: if driver.is_empty() { LOCAL_DRIVER.into() } else { driver },
        mountpoint: volume.data.display().to_string(),
        labels,
        created_at: volume.created_at_ms,
        options,
        scope: if volume.is_global { "global" } else { "local" }.into(),
        status: volume.status,
        size: None,
    }
}

impl LocalApi {
    pub(super) async fn make_volume(&self, request: pb::Volume) -> Result<pb::Volume, Status> {
        self.check_project(&request.labels).await?;
        self.check_volume_of_compose(&request).await?;
        let mut wanted_state =
            VolumeWish { driver: driver_name(&request.driver), options: request.options, labels: request.labels };
        let problems = validate::volume_driver(&wanted_state.driver, &wanted_state.options);
        if !problems.is_empty() {
            return Err(Status::invalid_argument(problems.join("\n       ")));
        }
        let name = if request.name.is_empty() {
            wanted_state.labels.insert(ANONYMOUS_LABEL.into(), String::new());
            format!("{:032x}{:032x}", self.daemon.environment.random(), self.daemon.environment.random())
        } else {
            request.name
        };
        let (volume, is_new) = self.daemon.volumes.create(&name, &wanted_state).await.map_err(|e| refused(&e))?;
        let volume = shown(volume);
        if is_new {
            self.tell("volume", "create", &volume.name, &[("driver", &volume.driver)]);
        }
        Ok(volume)
    }

    /// Creates the anonymous volumes of a container before its first start, because other containers may use them
    /// before that.
    pub(super) async fn make_anonymous(&self, mounts: &[Mount]) {
        for mount in mounts.iter().filter(|mount| mount.is_anonymous()) {
            let wish = VolumeWish { labels: mount.volume.labels.clone(), ..VolumeWish::default() };
            match self.daemon.volumes.create(&mount.source, &wish).await {
                Ok((volume, true)) => self.tell("volume", "create", &volume.name, &[("driver", LOCAL_DRIVER)]),
                Ok(_) => {}
                // The start of the container retries this, and reports the error.
                Err(error) => tracing::warn!(volume = mount.source, error = chain(&error), "a volume is not made yet"),
            }
        }
    }

    pub(super) async fn volume_list(&self, _: pb::Empty) -> Result<pb::VolumeList, Status> {
        let volumes = self.daemon.volumes.list().await.map_err(|e| refused(&e))?;
        let mut volumes: Vec<pb::Volume> = volumes.into_iter().map(shown).collect();
        self.label_volumes(&mut volumes).await;
        Ok(pb::VolumeList { volumes })
    }

    /// Measures only volumes on this node's disk.
    pub(super) async fn volume_sizes(&self, request: pb::Empty) -> Result<pb::VolumeList, Status> {
        let mut list = self.volume_list(request).await?;
        let measure = move || {
            for volume in &mut list.volumes {
                if volume.driver == LOCAL_DRIVER && !volume.options.contains_key("device") {
                    volume.size = disk_usage(Path::new(&volume.mountpoint), None);
                }
            }
            list
        };
        rswarm_runtime::blocking(measure).await.map_err(|e| Status::internal(e.to_string()))
    }

    /// Returns which of these volumes services use or wait for. A node in a cluster never guesses this.
    pub(super) async fn volumes_of_services(&self, request: pb::VolumeNames) -> Result<pb::VolumeNames, Status> {
        let (mut managed, others): (Vec<_>, Vec<_>) =
            request.names.into_iter().partition(|name| self.daemon.volumes.is_managed(name));
        let names = match self.cluster_worker() {
            Ok(Some(worker)) => worker.needed_volumes(others).await,
            Ok(None) => Ok(Vec::new()),
            Err(why) => Err(why),
        };
        let names = names.map(|names| {
            managed.extend(names);
            pb::VolumeNames { names: managed }
        });
        names.map_err(|why| {
            self.note_lock(Status::failed_precondition(format!(
                "cannot tell which volumes services need: {why}\n       \
                 try again when a manager answers, or remove volumes by name: rswarm volume rm VOLUME"
            )))
        })
    }

    pub(super) async fn volume(&self, request: pb::Ref) -> Result<pb::Volume, Status> {
        let mut volume = self.daemon.volumes.inspect(&request.name).await.map(shown).map_err(|e| refused(&e))?;
        self.label_volumes(std::slice::from_mut(&mut volume)).await;
        Ok(volume)
    }

    pub(super) async fn drop_volume(&self, request: pb::RemoveVolumeRequest) -> Result<pb::Empty, Status> {
        // Only the worker knows containers that were never started.
        if let Some(worker) = self.worker_of_containers().await? {
            let standings = worker.standings();
            let records = standings.values().map(|standing| &standing.record);
            let users = records.filter(|record| used_by([*record].into_iter()).contains(&request.name));
            let users: Vec<String> = users.map(|record| record.id.to_string()).collect();
            if !users.is_empty() {
                return Err(refused(&VolumeError::InUse { name: request.name, users }));
            }
        }
        match self.daemon.volumes.remove(&request.name, request.force).await {
            Err(VolumeError::NotFound(_)) if request.force => {}
            Err(error) => return Err(refused(&error)),
            Ok(driver) => {
                let driver = if driver.is_empty() { LOCAL_DRIVER } else { &driver };
                self.tell("volume", "destroy", &request.name, &[("driver", driver)]);
            }
        }
        Ok(pb::Empty {})
    }
}
