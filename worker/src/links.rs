//! Supports Docker's links: environment variables that describe the linked containers at the start. The aliases are
//! resolved by the name service, so they always have the current address.

use std::net::IpAddr;

use rswarm_image::ImageConfig;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::Protocol;
use rswarm_types::standalone::link_parts;
use rswarm_types::task::Attachment;

/// Returns Docker's variables for links: `DB_PORT…`, `DB_NAME` and `DB_ENV_…`. Containers that are stopped or on other
/// networks are ignored. `image` returns the settings of a container's image.
pub fn env(
    task: &AssignedTask,
    assignments: &Assignments,
    image: impl Fn(&AssignedTask) -> ImageConfig,
) -> Vec<String> {
    let mut env = Vec::new();
    for (name, alias) in task.host.links.iter().filter(|_| task.is_standalone()).map(|link| link_parts(link)) {
        let is_it =
            |other: &&AssignedTask| other.is_standalone() && (other.spec.name == name || other.id.to_string() == name);
        let Some(other) = assignments.tasks.iter().find(is_it) else { continue };
        let is_shared = |place: &&Attachment| task.attachments.iter().any(|own| own.network == place.network);
        let Some(place) = other.attachments.iter().find(is_shared) else { continue };
        let (prefix, image) = (alias.to_ascii_uppercase().replace('-', "_"), image(other));
        if let Some(address) = place.addresses.iter().next() {
            env.extend(of_ports(&prefix, address, &ports(other, &image)));
        }
        env.push(format!("{prefix}_NAME=/{}/{alias}", task.spec.name));
        let own = &other.spec.task.container.env;
        let is_replaced = |text: &&String| own.iter().any(|variable| key(variable) == key(text));
        let all = image.env.iter().filter(|text| !is_replaced(text)).chain(own);
        let told = all.filter(|text| text.contains('=') && !matches!(key(text), "HOME" | "PATH"));
        env.extend(told.map(|text| format!("{prefix}_ENV_{text}")));
    }
    env
}

fn key(variable: &str) -> &str {
    variable.split('=').next().unwrap_or_default()
}

/// Returns the ports that a container or its image exposes or publishes, TCP first.
fn ports(task: &AssignedTask, image: &ImageConfig) -> Vec<(u16, Protocol)> {
    let read = |text: &String| {
        let (number, kind) = text.split_once('/').unwrap_or((text, "tcp"));
        let protocol = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().find(|one| one.to_string() == kind);
        Some((number.parse().ok()?, protocol?))
    };
    let mut all: Vec<(u16, Protocol)> = image.exposed_ports.iter().chain(&task.host.exposed).filter_map(read).collect();
    all.extend(task.spec.endpoint.ports.iter().map(|port| (port.target, port.protocol)));
    all.order_by_key(|(number, protocol)| (*protocol != Protocol::Tcp, protocol.to_string(), *number));
    all.dedup();
    all
}

/// Returns the variables for the ports of a linked container. Consecutive ports also have variables for their range.
fn of_ports(prefix: &str, address: IpAddr, ports: &[(u16, Protocol)]) -> Vec<String> {
    let host = if address.is_ipv6() { format!("[{address}]") } else { address.to_string() };
    let url = |(number, protocol): (u16, Protocol)| format!("{protocol}://{host}:{number}");
    let name = |(number, protocol): (u16, Protocol)| {
        format!("{prefix}_PORT_{number}_{}", protocol.to_string().to_ascii_uppercase())
    };
    let mut env: Vec<String> =
        ports.first().map(|first| format!("{prefix}_PORT={}", url(*first))).into_iter().collect();
    for range in ports.chunk_by(|(a, of_a), (b, of_b)| of_a == of_b && a.checked_add(1) == Some(*b)) {
        for port in range {
            let (name, (number, protocol)) = (name(*port), port);
            env.push(format!("{name}={}", url(*port)));
            env.extend([
                format!("{name}_ADDR={address}"),
                format!("{name}_PORT={number}"),
                format!("{name}_PROTO={protocol}"),
            ]);
        }
        if let [first, .., last] = range {
            let name = name(*first);
            env.extend([format!("{name}_START={}", url(*first)), format!("{name}_PORT_START={}", first.0)]);
            env.extend([format!("{name}_END={}", url(*last)), format!("{name}_PORT_END={}", last.0)]);
        }
    }
    env
}

#[cfg(test)]
mod tests {
    use rswarm_types::host_access::HostAccess;
    use rswarm_types::spec::ServiceSpec;
    use rswarm_types::{NetworkId, TaskId};

    use super::*;

    fn task(id: u128, name: &str, network: u128) -> AssignedTask {
        let mut spec = ServiceSpec { name: name.into(), ..ServiceSpec::default() };
        spec.task.container.env = vec!["FOO=1".into()];
        let addresses = std::net::Ipv4Addr::from([10, 0, 0, u8::try_from(id).unwrap()]).into();
        let attachments = vec![Attachment { network: NetworkId(network), addresses, aliases: Vec::new() }];
        AssignedTask { id: TaskId(id), spec: spec.into(), attachments, ..AssignedTask::default() }
    }

    #[test]
    fn a_container_gets_the_details_of_reachable_linked_containers() {
        let tasks = [task(2, "shop_db_1", 1), task(3, "far", 2)].into();
        let assignments = Assignments { tasks, ..Assignments::default() };
        let links = ["shop_db_1:my-db", "far:far", "gone:x"].map(str::to_owned).to_vec();
        let host = HostAccess { links, ..HostAccess::default() };
        let image = |_: &AssignedTask| ImageConfig {
            exposed_ports: vec!["53/udp".into(), "5432/tcp".into()],
            env: ["PATH=/bin", "FOO=0", "VERSION=16"].map(str::to_owned).to_vec(),
            ..ImageConfig::default()
        };
        let found = env(&AssignedTask { host: host.into(), ..task(1, "web", 1) }, &assignments, image);
        let expected = [
            "MY_DB_PORT=tcp://10.0.0.2:5432",
            "MY_DB_PORT_5432_TCP=tcp://10.0.0.2:5432",
            "MY_DB_PORT_5432_TCP_ADDR=10.0.0.2",
            "MY_DB_PORT_5432_TCP_PORT=5432",
            "MY_DB_PORT_5432_TCP_PROTO=tcp",
            "MY_DB_PORT_53_UDP=udp://10.0.0.2:53",
            "MY_DB_PORT_53_UDP_ADDR=10.0.0.2",
            "MY_DB_PORT_53_UDP_PORT=53",
            "MY_DB_PORT_53_UDP_PROTO=udp",
            "MY_DB_NAME=/web/my-db",
            "MY_DB_ENV_VERSION=16",
            "MY_DB_ENV_FOO=1",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn consecutive_ports_are_a_range_too() {
        let ports = [(80, Protocol::Tcp), (81, Protocol::Tcp), (82, Protocol::Udp)];
        let found = of_ports("DB", [10, 0, 0, 2].into(), &ports);
        assert_eq!(found.len(), 1 + 3 * 4 + 4);
        for expected in ["DB_PORT_80_TCP_START=tcp://10.0.0.2:80", "DB_PORT_80_TCP_PORT_END=81"] {
            assert!(found.iter().any(|variable| variable == expected), "{expected}: {found:?}");
        }
    }
}
