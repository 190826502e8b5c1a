//! Starts the work on a task that comes before its container's start.

use std::sync::Arc;
use std::time::Duration;

use rswarm_types::TaskId;

use super::{Agent, Done};
use crate::host::PrepareError;
use crate::plan::Work;

/// Time between two attempts to prepare a task that waits, for example for a disk.
const PREPARE_AGAIN: Duration = Duration::from_secs(1);

impl Agent {
    pub(super) fn prepare(&mut self, id: TaskId) {
        let (Some(task), Some(orders)) = (self.assigned.get(&id).cloned(), self.merged.clone()) else { return };
        let host = Arc::clone(&self.host);
        let is_waiting = self.tasks.get(id).is_some_and(|local| !local.status.error.is_empty());
        let prepare = async move {
            if is_waiting {
                tokio::time::sleep(PREPARE_AGAIN).await;
            }
            let port = host.prepare(&task).await?;
            let is_new = task.spec.is_compose() && host.create(&task, &orders).await.map_err(PrepareError::Failed)?;
            Ok((port, is_new))
        };
        let handle = self.spawn(id, async move { Done::Prepared(prepare.await) });
        self.preparing.insert(id, handle);
        self.local(id).work = Some(Work::Prepare);
    }

    pub(super) fn leave_container(&mut self, id: TaskId) {
        let (Some(task), Some(orders)) = (self.assigned.get(&id).cloned(), self.merged.clone()) else { return };
        let host = Arc::clone(&self.host);
        self.spawn(id, async move { Done::LeftContainer(host.leave_container(&task, &orders).await) });
        self.local(id).work = Some(Work::Other);
    }
}
