//! Docker's `Node` object.

use rswarm_types::node::NodeDescription;
use rswarm_types::spec::{Platform, Role};

use super::object;
use crate::json::{Json, Object, list};
use crate::trust::Trusts;
use crate::view::NodeView;

/// Returns the processor architecture in the spelling of `uname`, as Docker does here. Constraints also accept Go's
/// spelling.
pub fn architecture(platform: &Platform) -> &str {
    platform.machine()
}

/// Returns a node. `Control` and `PortProblems` are extensions of rswarm. Without `trusts`, the TLS information is
/// omitted.
pub fn node(view: &NodeView, trusts: Option<&Trusts>) -> Json {
    let node = &view.node;
    let description = &node.description;
    let engine = Object::new()
        .with("EngineVersion", &description.engine_version)
        .with_some("Labels", &description.engine_labels);
    let described = Object::new()
        .with("Hostname", &description.hostname)
        .with(
            "Platform",
            Object::new()
                .with("Architecture", architecture(&description.platform))
                .with("OS", &description.platform.os),
        )
        .with(
            "Resources",
            Object::new()
                .with("NanoCPUs", description.cpus.0)
                .with("MemoryBytes", description.memory.0)
                .with_some("GenericResources", generic_resources(description))
                .with_some("Devices", &description.devices),
        )
        .with("Engine", engine)
        .with_some("TunnelKeys", list(&description.tunnel_keys, ToString::to_string))
        .with_some(
            "PortProblems",
            list(&description.port_problems, |problem| {
                Object::new()
                    .with("Port", problem.port)
                    .with("Protocol", problem.protocol.to_string())
                    .with("Reason", &problem.reason)
            }),
        );
    let described = match trusts {
        Some(trusts) => described.with("TLSInfo", trusts.of_node(description.roots.as_ref()).shown()),
        None => described,
    };
    let status = Object::new()
        .with("State", node.status.state.to_string())
        .with_some("Message", &node.status.message)
        .with_some("Site", &node.site)
        .with_some("PublicAddr", node.public_address.or(node.seen_address).map(|a| a.to_string()))
        .with("Addr", node.status.address.map(|a| a.to_string()).unwrap_or_default());
    let manager = (node.membership.role == Role::Manager).then(|| {
        Object::new()
            .with_some("Leader", view.is_leader)
            .with("Reachability", if view.is_reachable { "reachable" } else { "unreachable" })
            .with("Addr", description.control_address.map(|a| a.to_string()).unwrap_or_default())
    });
    let spec = Object::new()
        .with_some("Name", &node.spec.name)
        .with("Labels", &node.spec.labels)
        .with("Role", node.spec.role.to_string())
        .with("Availability", node.spec.availability.to_string())
        .with("Control", node.spec.control.to_string());
    let shown = object(&node.id.to_string(), &node.meta)
        .with("Spec", spec)
        .with("Description", described)
        .with("Status", status);
    match manager {
        Some(manager) => shown.with("ManagerStatus", manager).into(),
        None => shown.with_silent("ManagerStatus", Json::Null).into(),
    }
}

fn generic_resources(description: &NodeDescription) -> Json {
    let all = description.generic_resources.iter().flat_map(|resource| {
        let spec = |value: Json| Object::new().with("Kind", &resource.kind).with("Value", value);
        match resource.names.is_empty() {
            true => vec![Object::new().with("DiscreteResourceSpec", spec(resource.count.into()))],
            false => {
                let named = |name: &String| Object::new().with("NamedResourceSpec", spec(name.into()));
                resource.names.iter().map(named).collect()
            }
        }
    });
    Json::List(all.map(Json::from).collect())
}
