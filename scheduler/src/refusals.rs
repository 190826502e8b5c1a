//! Lists all nodes that cannot take a task, with reasons and advice for users.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::device::is_class;
use rswarm_types::node::Node;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{Availability, ServiceSpec};
use rswarm_types::{Bytes, NanoCpus, NodeId, ServiceId, shell};

use crate::cluster::{Cluster, Slot};
use crate::explain::platform;
use crate::judge::{Reason, Wants};

/// Nodes that cannot take a task for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Completes a sentence that starts with "they are", such as `excluded by the constraint node.labels.zone==c`.
    pub why: String,
    /// Names of the nodes. If it helps, each name is followed by what the node has, such as `n1 (2 free)`.
    pub nodes: Vec<String>,
    /// How to solve the problem. `SERVICE` stands for the service's name.
    pub advice: String,
}

/// A node that has too little of a resource for a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub node: String,
    /// `memory` (in bytes), `cpus` (in billionths), or the name of a generic resource.
    pub resource: String,
    pub total: u64,
    pub free: u64,
    pub needed: u64,
}

impl Cluster {
    /// Returns the numbers for the nodes that [`Self::refusals`] rejects for lack of a resource. For each resource, the
    /// nodes that lack least come first.
    pub fn shortages(&self, service: ServiceId, spec: &Arc<ServiceSpec>, only: Option<NodeId>) -> Vec<Shortage> {
        let (wants, resources) = (Wants::new(spec), &spec.task.resources);
        let mut all = Vec::new();
        for (at, slot) in (0..).zip(&self.slots) {
            let Some(node) = slot.node.as_deref().filter(|node| only.is_none_or(|id| id == node.id)) else { continue };
            let (cpus, memory) = (node.description.cpus.0, node.description.memory.0);
            let (resource, total, free, needed) = match wants.refused_by(slot, self.tasks_of(service, at)) {
                Some(Reason::Cpu) => ("cpus", cpus, cpus.saturating_sub(slot.reserved_cpu), resources.reserve_cpu.0),
                Some(Reason::Memory) => {
                    ("memory", memory, memory.saturating_sub(slot.reserved_memory), resources.reserve_memory.0)
                }
                Some(Reason::Generic) => {
                    let (kind, needed, free) = wants.missing_generic(slot, node).unwrap_or_default();
                    (kind, node.description.generic(kind), free, needed)
                }
                _ => continue,
            };
            all.push(Shortage { node: node.display_name(), resource: resource.to_owned(), total, free, needed });
        }
        all.order_by(|a, b| (&a.resource, b.free, &a.node).cmp(&(&b.resource, a.free, &b.node)));
        all
    }

    /// Returns why nodes cannot take another task of the service. Checks only the node `only` if given, and leaves out
    /// nodes that could take the task.
    pub fn refusals(&self, service: ServiceId, spec: &Arc<ServiceSpec>, only: Option<NodeId>) -> Vec<Refusal> {
        let wants = Wants::new(spec);
        let mut by_reason: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
        for (at, slot) in (0..).zip(&self.slots) {
            let Some(node) = slot.node.as_deref().filter(|node| only.is_none_or(|id| id == node.id)) else { continue };
            if let Some(reason) = wants.refused_by(slot, self.tasks_of(service, at)) {
                let Said { why, has, advice } = wants.said(reason, slot, node);
                let name = node.display_name();
                let name = if has.is_empty() { name } else { format!("{name} ({has})") };
                by_reason.entry((why, advice)).or_default().push(name);
            }
        }
        let refusal = |((why, advice), mut nodes): ((String, String), Vec<String>)| {
            nodes.sort();
            Refusal { why, nodes, advice }
        };
        let mut all: Vec<Refusal> = by_reason.into_iter().map(refusal).collect();
        all.sort_by_key(|refusal| std::cmp::Reverse(refusal.nodes.len()));
        all
    }
}

/// Why a node cannot take a task, what the node has instead (may be empty), and how to solve the problem.
struct Said {
    why: String,
    has: String,
    advice: String,
}

/// Returns how to make devices of this class available on a node.
fn cdi_advice(class: &str) -> String {
    let how = match class {
        "nvidia.com/gpu" => "on the node: nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml",
        _ => "on the node with the vendor's tool",
    };
    format!("there is no CDI spec for {class} in /etc/cdi; create one {how}")
}

impl Wants {
    fn said(&self, reason: Reason, slot: &Slot, node: &Node) -> Said {
        let resources = &self.spec.task.resources;
        let free = |total: u64, reserved: u64| total.saturating_sub(reserved);
        let (why, has, advice) = match reason {
            Reason::Gone => ("gone".into(), String::new(), String::new()),
            Reason::NotReady(state) => (
                format!("{state}"),
                String::new(),
                "find the cause: rswarm doctor, and journalctl -u rswarm on the node".into(),
            ),
            Reason::Leaves => ("shutting down".into(), String::new(), "wait until the host is back".into()),
            Reason::NotActive(availability) => (
                if availability == Availability::Drain { "drained" } else { "paused" }.into(),
                String::new(),
                "make the node available: rswarm node update --availability active NODE".into(),
            ),
            Reason::Cpu => (
                format!("short of the {} CPUs that a task reserves", resources.reserve_cpu),
                format!("{} free", NanoCpus(free(node.description.cpus.0, slot.reserved_cpu))),
                "reserve less, or add a node: rswarm service update --reserve-cpu CPUS SERVICE".into(),
            ),
            Reason::Memory => (
                format!("short of the {} of memory that a task reserves", resources.reserve_memory),
                format!("{} free", Bytes(free(node.description.memory.0, slot.reserved_memory))),
                "reserve less, or add a node: rswarm service update --reserve-memory SIZE SERVICE".into(),
            ),
            Reason::Generic => {
                let (kind, wanted, free) = self.missing_generic(slot, node).unwrap_or_default();
                if node.description.generic(kind) == 0 {
                    let advice = match is_class(kind) {
                        true => cdi_advice(kind),
                        false => format!(
                            "declare the resource on a node that has it: node-generic-resources = [\"{kind}={wanted}\"] in /etc/rswarm/config.toml"
                        ),
                    };
                    return Said { why: format!("without any {kind}"), has: String::new(), advice };
                }
                (
                    format!("short of the {wanted} {kind} that a task needs"),
                    format!("{free} free"),
                    format!("stop a task that uses {kind}, or add a node with more"),
                )
            }
            Reason::Plugin => (
                format!("without the volume plugin {}", self.missing_plugin(node).unwrap_or_default()),
                String::new(),
                "install the plugin on these nodes".into(),
            ),
            Reason::Device => {
                let device = self.missing_device(node).unwrap_or_default();
                let class = device.split('=').next().unwrap_or_default();
                (format!("without the device {device}"), String::new(), cdi_advice(class))
            }
            Reason::Constraint(place) => self.constraint_said(usize::from(place), node),
            Reason::Platform => (
                "of a platform that the image does not support".into(),
                platform(&node.description.platform),
                "use an image for this platform".into(),
            ),
            Reason::HostPort(port, protocol) => (
                format!("already using port {port}/{protocol} for another task"),
                String::new(),
                "publish another port, or run fewer tasks than there are nodes".into(),
            ),
            Reason::MaxReplicas => (
                format!(
                    "at the limit of {} tasks of this service per node",
                    self.spec.task.placement.max_replicas_per_node
                ),
                String::new(),
                "raise the limit, or add a node: rswarm service update --replicas-max-per-node N SERVICE".into(),
            ),
        };
        Said { why, has, advice }
    }

    fn constraint_said(&self, place: usize, node: &Node) -> (String, String, String) {
        let text = self.spec.task.placement.constraints.get(place).map_or("", String::as_str);
        let label = text.trim().strip_prefix("node.labels.").and_then(|rest| rest.split_once("=="));
        let label = label.map(|(key, value)| (key.trim_end(), value.trim_start()));
        let has = label.and_then(|(key, _)| node.spec.labels.get(key).map(|value| format!("{key}={value}")));
        // A deployer writes the constraint, and an admin may paste the command.
        let quoted = shell::quoted(text);
        let remove = format!("remove the constraint: rswarm service update --constraint-rm {quoted} SERVICE");
        let advice = match label {
            Some((key, value)) => {
                let flag = shell::flag("label-add", &format!("{key}={value}"));
                format!("label a node: rswarm node update {flag} NODE; or {remove}")
            }
            None => remove,
        };
        (format!("excluded by the constraint {text}"), has.unwrap_or_default(), advice)
    }
}
