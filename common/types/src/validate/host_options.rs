//! Validation of a service's access to its host and to other tasks.

use super::Found;
use crate::host_access::joined_container;
use crate::parse::network::CONTAINER_PREFIX;
use crate::spec::ServiceSpec;

pub(super) fn host_options(found: &mut Found, spec: &ServiceSpec) {
    let host = &spec.task.container.host;
    found.0.extend(super::host_access(host));
    for (field, mode) in [("ipc", &host.ipc), ("pid", &host.pid)] {
        found.check_value(joined_container(mode).is_none(), field, mode, || {
            format!("a service cannot use {CONTAINER_PREFIX}NAME; use service:NAME in a file for rswarm up")
        });
    }
    let has_leader = !host.leader.is_empty() && host.leader != spec.name && spec.is_compose();
    let is_sidecar = host.joins_leader() || !host.volumes_from.is_empty() || !host.leader.is_empty();
    found.check(has_leader || !is_sidecar, "leader", || "a sidecar needs another service of a compose project".into());
    if host.joins_network {
        let has_own = spec.task.networks.len() != 1 || !spec.endpoint.ports.is_empty();
        found.check(!has_own, "network", || {
            format!("the service uses the network of {}; give ports and networks to that service", host.leader)
        });
    }
    let overlaps = spec.has_overlapping_tasks();
    found.check(!overlaps || !host.joins_network, "update-order", || {
        "two tasks of a sidecar would use the same ports; use stop-first, without canaries".into()
    });
    if spec.has_fixed_address() || spec.has_mac_address() {
        found.check(spec.tasks_at_most() <= 1 && !spec.mode.is_global() && !spec.is_stateful && !overlaps, "network", || {
            "only one task can have a fixed address; remove the address, or use one replica that is not stateful, with \
             stop-first and without canaries".into()
        });
    }
}
