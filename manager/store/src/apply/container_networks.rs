//! Attachments of standalone containers to attachable networks. The container's node requests each change, and
//! reconcilers never change them.

use std::sync::Arc;

use rswarm_types::command::Answer;
use rswarm_types::limits::CONTAINER_NETWORKS_MAX;
use rswarm_types::network::{Addresses, Network};
use rswarm_types::spec::{NetworkAttachment, NetworkDriver, ServiceSpec};
use rswarm_types::standalone::{ContainerNetworks, wanted_addresses};
use rswarm_types::task::{Attachment, Slot, Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::validate::container_name;
use rswarm_types::{NetworkId, NodeId, Refusal, ServiceId, TaskId};

use super::Draft;

impl Draft {
    /// Sets the networks of a standalone container. Networks that it keeps also keep their addresses.
    pub(super) fn set_place(&mut self, place: &ContainerNetworks) -> Result<Answer, Refusal> {
        if self.state.node(place.node).is_none() {
            return Err(Refusal::not_found("node", place.node));
        }
        let known = self.task(place.task);
        if known.as_ref().is_some_and(|task| !task.is_attachment() || task.node != Some(place.node)) {
            return Err(Refusal::Conflict(format!("container id {} is another's", place.task)));
        }
        if place.networks.is_empty() {
            if let Some(task) = known {
                self.drop_place(&task);
            }
            return Ok(Answer::Place(Vec::new()));
        }
        if let Some(violation) = container_name(&place.name) {
            return Err(Refusal::Invalid(vec![violation]));
        }
        let attachments = self.attachments(place, known.as_ref())?;
        let networks: Vec<NetworkId> = attachments.iter().map(|attachment| attachment.network).collect();
        let mut spec = ServiceSpec { name: place.name.clone(), ..ServiceSpec::default() };
        spec.task.networks = attachments
            .iter()
            .map(|a| NetworkAttachment {
                target: a.network.to_string(),
                aliases: a.aliases.clone(),
                ..NetworkAttachment::default()
            })
            .collect();
        let is_so = |task: &Task| task.attachments == attachments && *task.spec == spec;
        if known.as_ref().is_some_and(is_so) {
            return Ok(Answer::Place(networks));
        }
        let task = known.unwrap_or_else(|| self.new_place(place.task, place.node));
        self.put_task(Task { spec: Arc::new(spec), attachments, ..task });
        Ok(Answer::Place(networks))
    }

    /// Returns the record for a container's attachments, without any.
    pub(super) fn new_place(&self, id: TaskId, node: NodeId) -> Task {
        Task {
            id,
            meta: self.made(),
            service: ServiceId::NONE,
            slot: Slot::Number(0),
            node: Some(node),
            status: TaskStatus {
                state: TaskState::Running,
                message: "attached".into(),
                at: self.wall,
                applied: self.at,
                ..TaskStatus::default()
            },
            desired: DesiredState::Running,
            allocated: true,
            created: self.at,
            running_since: self.at,
            ..Task::default()
        }
    }

    /// Removes all attachments of a container and releases their addresses.
    pub(super) fn drop_place(&mut self, task: &Task) {
        self.note_task(task);
        self.state.remove_task(task.id);
    }

    fn attachments(&mut self, place: &ContainerNetworks, known: Option<&Task>) -> Result<Vec<Attachment>, Refusal> {
        if place.networks.len() > CONTAINER_NETWORKS_MAX {
            let count = place.networks.len();
            return Err(Refusal::invalid("network", format!("there are {count}; at most {CONTAINER_NETWORKS_MAX}")));
        }
        let mut attachments: Vec<Attachment> = Vec::new();
        for wanted in &place.networks {
            let network = Arc::clone(self.state.find_network(&wanted.target)?);
            check_attachable(&network)?;
            if attachments.iter().any(|attachment| attachment.network == network.id) {
                return Err(Refusal::Conflict(format!(
                    "container \"{}\" is on network \"{}\" already",
                    place.name, network.spec.name
                )));
            }
            let kept = known.and_then(|task| task.attachments.iter().find(|a| a.network == network.id));
            // Managers of version 0.2.0 ignore requested addresses, and all managers must compute the same state.
            let wanted_addresses = match self.state.level() {
                0..=2 => Addresses::default(),
                _ => wanted_addresses(&wanted.driver_opts),
            };
            let is_wanted = |kept: &&Attachment| {
                wanted_addresses.iter().all(|address| kept.addresses.of_family(address) == Some(address))
            };
            let addresses = match kept.filter(is_wanted) {
                // The container's node assigns the addresses.
                _ if network.spec.is_clusterwide => Addresses::default(),
                Some(kept) => kept.addresses,
                None => {
                    let current = kept.map(|kept| kept.addresses).unwrap_or_default();
                    self.wanted_addresses(network.id, wanted_addresses, current)?
                }
            };
            attachments.push(Attachment { network: network.id, addresses, aliases: wanted.aliases.clone() });
        }
        Ok(attachments)
    }
}

fn check_attachable(network: &Network) -> Result<(), Refusal> {
    let name = &network.spec.name;
    if network.spec.ingress {
        return Err(Refusal::Conflict(format!("network \"{name}\" is the routing mesh's: containers cannot join it")));
    }
    if network.spec.is_clusterwide {
        let text =
            format!("network \"{name}\" is not attachable: only services can join it; create it with --attachable");
        return if network.spec.attachable { Ok(()) } else { Err(Refusal::Conflict(text)) };
    }
    if network.spec.driver != NetworkDriver::Overlay || !network.spec.attachable {
        return Err(Refusal::Conflict(format!(
            "network \"{name}\" is not attachable: only services can join it\n       \
             make one that is with: rswarm network create --driver overlay --attachable NAME"
        )));
    }
    Ok(())
}
