//! Tells a manager which volumes this node has, with their sizes and standalone containers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use prost::Message as _;
use rswarm_api::pb;
use rswarm_runtime::volume::{Volumes, disk_usage};
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::errors::chain;
use rswarm_types::spec::{ANONYMOUS_LABEL, STACK_LABEL};
use rswarm_types::volume::{HELD_VOLUMES_MAX, HeldVolume, storage};

use crate::enter::Caller;
use crate::host::Host;
use crate::ledger::is_of_cluster;
use crate::local::standing::Phase;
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
                let has_stopped = matches!(standing.phase, Phase::Created | Phase::Exited);
                volume.stopped.extend(has_stopped.then(|| standing.record.spec.name.clone()));
            }
        }
        caller.send(&pb::NodeVolumes { volumes }.encode_to_vec()[..]).await;
    }
}

/// The volumes that were read last, by each volume's name and the time at which its folder changed.
#[derive(Debug, Default)]
pub(crate) struct Names(Mutex<BTreeMap<(String, SystemTime), HeldVolume>>);

impl Names {
    /// Returns the volumes, except the 64 digits of anonymous ones. It opens only new volumes.
    pub fn read(&self, volumes: &Volumes) -> io::Result<Vec<HeldVolume>> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut last, mut all) = (std::mem::take(&mut *known), Vec::new());
        for entry in std::fs::read_dir(volumes.path())? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.starts_with(char::is_alphanumeric)
                || name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
            {
                continue;
            }
            let key =
                (name.clone(), entry.metadata().and_then(|folder| folder.modified()).unwrap_or(SystemTime::UNIX_EPOCH));
            // A volume that cannot be read still exists, and the next call tries again.
            let read = last.remove(&key).or_else(|| {
                let mut wish = volumes.stored(&name).ok()?.wish;
                let stack = wish.labels.remove(STACK_LABEL).unwrap_or_default();
                Some(HeldVolume { stack, storage: storage(&wish.options), ..HeldVolume::default() })
            });
            known.extend(read.clone().map(|volume| (key, volume)));
            // No stack has this name, so no deployer can claim the volume meanwhile.
            let unread = || HeldVolume { stack: "(unknown)".into(), ..HeldVolume::default() };
            all.push(HeldVolume { name, ..read.unwrap_or_else(unread) });
        }
        Ok(all)
    }
}

/// Returns the node's report about its volumes, if it is in a cluster.
pub(crate) fn held(
    host: &dyn Host,
    orders: &Assignments,
    runs: &dyn Fn(&AssignedTask) -> bool,
) -> Option<Vec<HeldVolume>> {
    let named = is_of_cluster(orders).then(|| host.named_volumes())??;
    let all: BTreeMap<_, _> = named.into_iter().map(|one| (one.name.clone(), one)).collect();
    let exclusive: BTreeSet<&String> = orders.volumes.iter().flat_map(|group| &group.exclusive).collect();
    let held = |(name, volume): (String, HeldVolume)| {
        let writes =
            |task: &&AssignedTask| task.spec.named_volumes().any(|mount| mount.source == name && !mount.read_only);
        let own = orders.tasks.iter().filter(|task| task.is_standalone() && runs(task));
        let is_exclusive = exclusive.contains(&name);
        let containers =
            if is_exclusive { own.filter(writes).map(|task| task.spec.name.clone()).collect() } else { Vec::new() };
        HeldVolume { containers, ..volume }
    };
    (all.len() <= HELD_VOLUMES_MAX).then(|| all.into_iter().map(held).collect())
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
            stopped: Vec::new(),
        });
        measured.collect::<Vec<_>>()
    };
    rswarm_runtime::blocking(measure).await.map_err(|error| error.to_string())
}
