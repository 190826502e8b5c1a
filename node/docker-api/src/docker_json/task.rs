//! Docker's `Task` object.

use rswarm_types::network::Addresses;
use rswarm_types::spec::PublishMode;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NetworkId, NodeId};

use super::as_given::PortNames;
use super::service::{Networks, task_template, with_length};
use super::{object, ports};
use crate::json::{Json, Object, list};
use crate::time::rfc3339;

/// Returns a task. `networks` provides names and prefix lengths.
pub fn task(task: &Task, networks: &Networks) -> Json {
    task_with(task, task_template(&task.spec), networks, ingress_of(networks))
}

/// Returns the id of the ingress network, if it is among these.
pub fn ingress_of(networks: &Networks) -> Option<NetworkId> {
    networks.values().find(|network| network.spec.ingress).map(|network| network.id)
}

/// Like [`task`], with the parts that the tasks of a list share.
pub fn task_with(task: &Task, spec: Json, networks: &Networks, ingress: Option<NetworkId>) -> Json {
    let slot = match task.slot {
        Slot::Number(slot) => slot,
        Slot::Node(_) => 0,
    };
    object(&task.id.to_string(), &task.meta)
        .with("Labels", Object::new())
        .with("Spec", spec)
        .with("ServiceID", task.service.to_string())
        .with_some("Slot", slot)
        .with_some("NodeID", task.node.map(|node: NodeId| node.to_string()))
        .with("Status", status(task))
        .with("DesiredState", task.wanted())
        .with_some("NetworksAttachments", attachments(task, networks, ingress))
        .into()
}

fn status(task: &Task) -> Object {
    let status = &task.status;
    // A task that waits for its first health check has a container, although its node has not reported the PID yet.
    let has_container = status.state == TaskState::Starting || status.pid != 0 || status.exit_code.is_some();
    let container = has_container.then(|| {
        Object::new()
            .with("ContainerID", task.id.to_string())
            .with("PID", status.pid)
            .with("ExitCode", Json::Signed(status.exit_code.unwrap_or(0).into()))
    });
    let host: Vec<_> = status.host_ports.iter().filter(|port| port.mode == PublishMode::Host).copied().collect();
    let names = if host.is_empty() { PortNames::default() } else { PortNames::of(&task.spec) };
    Object::new()
        .with("Timestamp", rfc3339(status.at))
        .with("State", status.state.to_string())
        .with("Message", &status.message)
        .with_some("Err", &status.error)
        .with_some("ContainerStatus", container)
        .with("PortStatus", Object::new().with_some("Ports", ports(&host, &names)))
}

/// Returns the network attachments, with the ingress network first as in Docker.
fn attachments(task: &Task, networks: &Networks, ingress: Option<NetworkId>) -> Json {
    let mesh = ingress.map(|id| (id, task.ingress));
    let others = task.attachments.iter().map(|attachment| (attachment.network, attachment.addresses));
    let all: Vec<(NetworkId, Addresses)> =
        mesh.into_iter().chain(others).filter(|(_, addresses)| !addresses.is_empty()).collect();
    list(all, |(id, addresses)| {
        let network = networks.get(&id);
        let name = network.map(|network| network.spec.name.clone()).unwrap_or_default();
        let shown = Object::new().with("ID", id.to_string()).with("Spec", Object::new().with("Name", name));
        let addresses: Vec<String> = addresses.iter().map(|address| with_length(address, network)).collect();
        Object::new().with("Network", shown).with("Addresses", &addresses)
    })
}
