//! Adds the sandboxes of image builds to the desired state of the container networks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::errors::chain;
use tokio::sync::watch;

use super::Agent;
use crate::host::Networks;
use crate::local::networks::Applicant;
use crate::network::NetworkOrder;

/// A build's request for a sandbox. It is valid while the build holds the task's id on the board.
#[derive(Debug)]
pub struct SandboxRequest {
    pub task: AssignedTask,
    /// The orders with which the sandbox was created, or the reason why it does not exist yet.
    pub state: watch::Sender<Result<Arc<Assignments>, String>>,
}

/// The sandboxes of builds.
#[derive(Default)]
pub struct BuildSandboxes {
    wanted: BTreeMap<TaskId, SandboxRequest>,
    /// Tasks whose sandbox is being removed. They keep their address until it is gone.
    ending: BTreeMap<TaskId, AssignedTask>,
    /// Set while sandboxes from the builds of an earlier daemon may exist.
    has_leftovers: bool,
}

impl BuildSandboxes {
    pub fn new(has_leftovers: bool) -> Self {
        Self { has_leftovers, ..Self::default() }
    }

    /// Returns whether the container networks must be updated for builds, even if the node has no containers.
    pub fn has_work(&self) -> bool {
        self.has_leftovers || !self.wanted.is_empty() || !self.ending.is_empty()
    }

    pub fn tasks(&self) -> impl Iterator<Item = AssignedTask> {
        self.wanted.values().map(|request| request.task.clone())
    }

    /// Adds the sandboxes of builds to those of containers.
    pub fn with(&self, mut sandboxes: Arc<BTreeSet<TaskId>>) -> Arc<BTreeSet<TaskId>> {
        if !self.wanted.is_empty() {
            Arc::make_mut(&mut sandboxes).extend(self.wanted.keys());
        }
        sandboxes
    }
}

impl Agent {
    /// Gives a build's task its address, so that the next update of the networks creates the sandbox.
    pub(super) fn take_sandbox_request(&mut self, mut request: SandboxRequest) {
        let Some(networks) = &self.standalones.networks else { return };
        let task = &mut request.task;
        let attach = |network: &rswarm_types::spec::NetworkAttachment| {
            networks.attach(&network.target, &Applicant { task: task.id, ..Applicant::default() }, Vec::new())
        };
        match task.spec.task.networks.iter().map(attach).collect() {
            Ok(attachments) => task.attachments = attachments,
            Err(error) => return drop(request.state.send_replace(Err(chain(&error)))),
        }
        self.builds.wanted.insert(task.id, request);
        self.merge_anew();
    }

    /// Removes the sandboxes that their builds have released from the desired state.
    pub(super) fn release_build_sandboxes(&mut self) {
        let board = &self.shared.board;
        let released: Vec<_> = self.builds.wanted.extract_if(.., |id, _| !board.is_held(*id)).collect();
        for (id, request) in released {
            self.builds.ending.insert(id, request.task);
            self.merge_anew();
        }
    }

    /// Tells builds the result of an update of the networks, and releases the addresses of removed sandboxes.
    pub(super) fn take_build_networks(&mut self, order: &NetworkOrder, result: &Result<Networks, String>) {
        for (id, request) in self.builds.wanted.iter().filter(|(id, _)| order.sandboxes.contains(id)) {
            let state =
                match result.as_ref().map(|networks| (networks.failures.get(id), networks.sandboxes.contains(id))) {
                    Ok((None, true)) => Ok(Arc::clone(&order.assignments)),
                    Ok((None, false)) => Err("its network namespace was not created".to_owned()),
                    Ok((Some((why, _)), _)) | Err(why) => Err(why.clone()),
                };
            drop(request.state.send_replace(state));
        }
        let Ok(networks) = result else { return };
        self.builds.has_leftovers = false;
        let is_gone = |id: &TaskId| !order.sandboxes.contains(id) && !networks.sandboxes.contains(id);
        for (id, task) in self.builds.ending.extract_if(.., |id, _| is_gone(id)) {
            self.standalones.detach(id, &task.attachments);
        }
    }
}
