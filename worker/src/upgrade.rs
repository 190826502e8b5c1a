//! Converts what earlier releases have stored, or have left running.

use std::time::Duration;

use rswarm_image::ImageStore;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::level::FLOOR;
use rswarm_types::pressure::CleanupSpec;
use rswarm_types::standalone::{Standalone, WantedState};
use tokio::time::timeout;

use crate::host::Host as _;
use crate::ledger::is_of_cluster;
use crate::local::containers::Records;
use crate::local::volumes::write_down;
use crate::real_host::RealHost;
use crate::start::WorkerError;

/// The OOM scores that 0.6.0 gave. Its containers keep running through an upgrade.
pub const FORMER_SCORES: [i32; 5] = [0, 100, 500, 900, 950];
/// Maximum delay of the daemon's start by the mounts of existing containers, which may be on a silent file server.
const ADOPT_MAX: Duration = Duration::from_secs(5);

/// Makes stored orders below the floor orders at the floor. Clusters at levels 1 and 2 wrote level 0.
pub fn raise_to_floor(mut orders: Assignments) -> Assignments {
    if is_of_cluster(&orders) && orders.node.level < FLOOR {
        orders.node.level = FLOOR;
        // Most of these orders have no settings for cleaning, and the node must not delete anything on a guess.
        orders.node.cleanup.clean_at = Some(CleanupSpec::NEVER);
    }
    orders
}

/// Records the names of anonymous volumes, for containers from release 0.2.0 or older.
pub async fn name_volumes(mut records: Records, images: ImageStore) -> Result<Records, WorkerError> {
    let named = rswarm_runtime::blocking(move || {
        let known: Vec<Standalone> = records.iter().cloned().collect();
        // Skip containers that are being removed. Their volumes then stay.
        for mut record in known.into_iter().filter(|record| record.wanted_state != WantedState::Removed) {
            let image = images.get(&record.spec.task.container.image).map(|image| image.config);
            write_down(&mut record, &image.unwrap_or_default());
            records.keep(record);
        }
        records
    });
    Ok(named.await?)
}

impl RealHost {
    /// Records the layers and disks of tasks that an earlier release has started.
    pub(crate) async fn adopt_files(&self, orders: &Assignments) {
        let containers = self.containers();
        let started = |task: &&AssignedTask| containers.contains_key(&task.id) && !task.state.is_terminal();
        let adopting = async {
            for task in orders.tasks.iter().filter(started) {
                let mut adopted = self.adopt_layer(task, orders).await;
                if containers[&task.id].is_running() {
                    adopted = adopted.and(self.remember_disks(task).await);
                }
                if let Err(error) = adopted {
                    tracing::warn!(task.id = %task.id, error, "cannot record a container's files for its successor");
                }
            }
        };
        if timeout(ADOPT_MAX, adopting).await.is_err() {
            tracing::warn!("cannot record the files of all containers in time");
        }
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::TaskId;
    use rswarm_types::task_state::{DesiredState, TaskState};

    use super::*;
    use crate::fake::{Bench, FakeHost, no_tasks};
    use crate::ledger::{Ledger, MemoryLedger};
    use crate::plan::Container;

    #[test]
    fn only_orders_from_a_cluster_below_the_floor_are_raised() {
        for orders in [Assignments::default(), no_tasks(1)] {
            assert_eq!(raise_to_floor(orders.clone()), orders);
        }
        for level in [0, FLOOR - 1] {
            let mut orders = no_tasks(1);
            orders.node.level = level;
            assert_eq!(raise_to_floor(orders).node.level, FLOOR);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_container_of_old_orders_runs_on_before_and_after_the_first_new_ones() {
        let (id, desired, state) = (TaskId(1), DesiredState::Running, TaskState::Running);
        let task = AssignedTask { id, service: rswarm_types::ServiceId(2), desired, state, ..AssignedTask::default() };
        let mut orders = Assignments { tasks: [task].into(), ..no_tasks(1) };
        orders.node.level = 0;
        let (memory, host) = (MemoryLedger::default(), FakeHost::new());
        let (mut ledger, _) = Ledger::in_memory(memory.clone());
        ledger.put_orders(&orders);
        ledger.flush().await;
        host.world().containers.insert(id, Container::Running { pid: 7, started_at_ms: 1 });
        host.world().sandboxes.insert(id);

        let mut bench = Bench::start(&memory, host, 1).await;
        let mut session = bench.session().await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(!bench.worker.cleanup().unwrap().is_on());
        (orders.log_id.index, orders.node.level) = (2, FLOOR + 1);
        session.orders(orders).await;
        session.state(id, TaskState::Running).await;
        assert!(bench.worker.cleanup().unwrap().is_on());
        assert_eq!((bench.host.done(), bench.host.sandboxes()), (Vec::new(), [id].into()));
    }
}
