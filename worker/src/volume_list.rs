//! Tells a manager which volumes this node has, with their sizes and standalone containers.

use std::time::{Duration, Instant};

use prost::Message as _;
use rswarm_api::pb;
use rswarm_runtime::volume::{Volumes, disk_usage};
use rswarm_types::errors::chain;
use rswarm_types::spec::ANONYMOUS_LABEL;

use crate::enter::Caller;
use crate::local::volumes::used_by;
use crate::worker::Worker;

impl Worker {
    pub(crate) async fn answer_volumes(&self, order: pb::ListVolumesOrder, caller: Caller) {
        let mut volumes = match self.inner.host.list_volumes(order).await {
            Ok(volumes) => volumes,
            Err(why) => return caller.refuse(pb::EnterFailure::Other, why).await,
        };
        for standing in self.standings().values() {
            let used = used_by(std::iter::once(&standing.record));
            for volume in volumes.iter_mut().filter(|volume| used.contains(&volume.name)) {
                volume.containers.push(standing.record.spec.name.clone());
            }
        }
        caller.send(&pb::NodeVolumes { volumes }.encode_to_vec()[..]).await;
    }
}

/// Returns the named volumes that are plain folders.
pub(crate) async fn folders(volumes: &Volumes, order: pb::ListVolumesOrder) -> Result<Vec<pb::NodeVolume>, String> {
    let deadline = Instant::now() + Duration::from_millis(order.measure_ms);
    let mut all = volumes.list().await.map_err(|error| chain(&error))?;
    all.retain(|volume| match order.names.is_empty() {
        true => volume.wish.is_folder() && !volume.wish.labels.contains_key(ANONYMOUS_LABEL),
        false => volume.wish.is_folder() && order.names.contains(&volume.name),
    });
    let measure = move || {
        let measured = all.into_iter().map(|volume| pb::NodeVolume {
            size: disk_usage(&volume.data, Some(deadline)),
            name: volume.name,
            containers: Vec::new(),
        });
        measured.collect::<Vec<_>>()
    };
    rswarm_runtime::blocking(measure).await.map_err(|error| error.to_string())
}
