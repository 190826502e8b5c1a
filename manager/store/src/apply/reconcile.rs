//! Applies the changes that reconcilers decided. A change based on outdated state is dropped, and the reconciler
//! decides again.

use rswarm_types::command::Change;

use super::Draft;

impl Draft {
    pub(super) fn reconcile(&mut self, change: &Change) {
        match change {
            Change::CreateTask(task) => self.create_task(task),
            Change::AllocateTask { task } => self.allocate_task(*task),
            Change::AssignTask { task, version, node } => self.assign_task(*task, *version, *node),
            Change::ExplainTask { task, version, error, kind } => self.explain_task(*task, *version, error, *kind),
            Change::SetDesired { task, version, desired, reason, kind } => {
                self.set_desired(*task, *version, *desired, reason, *kind);
            }
            Change::OrphanTask { task, reason } => {
                if let Some(task) = self.task(*task) {
                    self.orphan(task, reason);
                }
            }
            Change::RemoveTask { task } => self.remove_task(*task),
            Change::SetUpdateStatus { service, version, status } => {
                self.set_update_status(*service, *version, status);
            }
            Change::RollBack { service, version, reason } => self.roll_back(*service, *version, reason),
            Change::StartRun { service, version } => self.start_run(*service, *version),
            Change::Scale { service, version, from, to, reason } => {
                self.scale(*service, *version, (*from, *to), reason)
            }
            Change::SetRebalance { service, version, rebalance } => {
                self.set_rebalance(*service, *version, rebalance);
            }
            Change::RemoveOneOff { service } => self.remove_one_off(*service),
            Change::ForgetService { service } => self.forget_service(*service),
            Change::ForgetNetwork { network } => self.forget_network(*network),
            Change::Volume(change) => drop(self.change_volume(change)),
        }
    }
}
