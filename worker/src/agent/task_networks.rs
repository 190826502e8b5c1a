//! Attaches containers to networks whose addresses this node assigns: its own networks, and its part of each
//! cluster network that takes its settings from a configuration on every node (`--config-from`).

use rswarm_types::assignment::AssignedTask;
use rswarm_types::errors::chain;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::network::bridge_name;
use rswarm_types::spec::{NetworkAttachment, NetworkDriver};
use rswarm_types::standalone::Standalone;
use rswarm_types::task::Attachment;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{ClusterId, TaskId};

use super::Agent;
use crate::local::networks::{Applicant, LocalNetworkError, LocalNetworks, NO_PORTS_ON_MACVLAN, Surroundings};
use crate::plan::{Container, Local, SandboxState};

impl Agent {
    /// Attaches a task that may start, and detaches a task whose sandbox is gone.
    pub(super) fn tend_service_task(&mut self, id: TaskId) {
        let Some(networks) = self.standalones.networks.clone() else { return };
        let task = self.orders.as_ref().and_then(|orders| orders.tasks.get(id)).filter(|task| !task.is_standalone());
        let needs = task.filter(|task| self.tasks.get(id).is_some_and(|local| needs_addresses(task, local))).cloned();
        let Some(task) = needs else {
            return self.standalones.detach_task(id);
        };
        if self.standalones.is_task_attached(id) {
            return;
        }
        match self.attach_task(&networks, &task) {
            Ok(places) => self.standalones.note_task_places(id, places),
            Err(error) => {
                // Release the addresses that the task already has in some of its networks.
                self.standalones.detach_task(id);
                self.fail(id, TaskState::Failed, chain(&error), None);
            }
        }
    }

    fn attach_task(
        &mut self,
        networks: &LocalNetworks,
        task: &AssignedTask,
    ) -> Result<Vec<Attachment>, LocalNetworkError> {
        let mut places = Vec::new();
        for wanted in &task.spec.task.networks {
            let part = self.ensure_part(networks, &wanted.target)?.then_some(wanted.target.as_str());
            let Some(name) = part.or(bridge_name(&wanted.target)) else { continue };
            let applicant = Applicant { wanted: task.spec.fixed_addresses(wanted), ..self.applicant(task) };
            places.push(networks.attach(name, &applicant, wanted.aliases.clone())?);
        }
        // This node may have a new part of a cluster network now. Read the networks again, so that the merged orders
        // contain its subnet.
        self.look_at_networks();
        Ok(places)
    }

    /// A task joins its networks while it is prepared, so the task that it replaces may still have the slot's addresses.
    fn applicant(&self, task: &AssignedTask) -> Applicant {
        // The plan starts a task only after the others with its unnamed volumes have stopped.
        let prefix = task.spec.unnamed_prefix(task.slot);
        let all = self.orders.iter().filter(|_| prefix.is_some()).flat_map(|orders| orders.tasks.iter());
        let of_slot = all.filter(|other| (other.service, other.slot) == (task.service, task.slot));
        let stops_first = |other: &&AssignedTask| other.spec.unnamed_prefix(other.slot) == prefix;
        Applicant {
            task: task.id,
            name: self.lease_name(format!("{}.{}", task.spec.name, task.slot)),
            predecessors: of_slot.filter(stops_first).map(|other| other.id).collect(),
            ..Applicant::default()
        }
    }

    /// Attaches a standalone container to the networks in its spec whose addresses this node assigns.
    pub(super) fn attach_standalone(&mut self, record: &Standalone) -> Result<(), String> {
        let Some(networks) = self.standalones.networks.clone() else { return Ok(()) };
        let (wanted, mut has_parts) = (&record.spec.task.networks, false);
        for network in wanted {
            has_parts |= self.ensure_part(&networks, &network.target).map_err(|error| chain(&error))?;
        }
        // A part may have been created just now, or removed with its last container.
        self.look_at_networks();
        if has_parts {
            let here = networks.assigned();
            let is_macvlan = |wanted: &NetworkAttachment| {
                here.iter().any(|own| own.driver == NetworkDriver::Macvlan && own.id.to_string() == wanted.target)
            };
            if !record.spec.endpoint.ports.is_empty() && wanted.iter().all(is_macvlan) {
                return Err(NO_PORTS_ON_MACVLAN.into());
            }
        }
        let lease_name = self.lease_name(record.name().to_owned());
        self.standalones.take_places(record, &lease_name)
    }

    /// Returns no name while the cluster's feature level lacks leases.
    fn lease_name(&self, name: String) -> String {
        let cluster = self.orders.as_ref().filter(|orders| orders.node.cluster != ClusterId::default());
        if cluster.is_some_and(|orders| orders.node.level < SAFE_DEFAULTS_LEVEL) { String::new() } else { name }
    }

    /// Creates this node's part of the cluster network `target`, if it is such a network. Returns whether it is.
    fn ensure_part(&self, networks: &LocalNetworks, target: &str) -> Result<bool, LocalNetworkError> {
        let of_cluster = self.orders.as_ref().and_then(|orders| orders.networks.get(target.parse().ok()?));
        let Some(network) = of_cluster.filter(|network| network.driver.is_local()) else { return Ok(false) };
        let cluster = self.shared.subnets();
        let around = || Ok(Surroundings { cluster, ..Surroundings::of_this_host()? });
        networks.ensure_part(network, around, self.host.wall()).map(|()| true)
    }
}

/// Returns whether the task has a container or will get one.
fn needs_addresses(task: &AssignedTask, local: &Local) -> bool {
    let is_running = local.container.as_ref().is_some_and(Container::is_running);
    let is_idle = !is_running && local.work.is_none() && local.sandbox == SandboxState::Absent;
    let may_start = task.desired <= DesiredState::Running && !local.status.state.is_terminal();
    may_start || !is_idle
}
