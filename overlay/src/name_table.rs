//! Creates the table for netd: the names on the networks of each sandbox, and the ports to reserve.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use imbl::OrdSet;
use rswarm_types::assignment::{AssignedNetwork, AssignedService, AssignedTask, Assignments, Endpoint};
use rswarm_types::network::Addresses;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::firewall::Destination;
use rswarm_types::standalone::{link_parts, links_on};
use rswarm_types::table::Row;
use rswarm_types::task::{EndpointState, Slot};
use rswarm_types::{NetworkId, Table, TaskId};

use crate::desired::here::OtherNetworks;
use crate::desired::{Isolation, View, is_internal, isolation};
use rswarm_netd::PublishedPort;
use rswarm_netd::{NetdTable, NetworkNames, SandboxDns, ServiceNames, TaskNames};

/// The table for netd, without tunnels. It contains every container of the node, so it is kept between orders and only
/// changed entries are computed again.
#[derive(Debug, Default)]
pub struct NameTable {
    tasks: Table<AssignedTask>,
    networks: Table<AssignedNetwork>,
    /// Number of the namespace of each known sandbox.
    numbers: BTreeMap<TaskId, u64>,
    sandboxes: Table<SandboxDns>,
    /// Networks of these sandboxes.
    used: BTreeSet<NetworkId>,
}

impl NameTable {
    /// Returns the table for these sandboxes, which are sorted by id. `names` contains the services' names on each
    /// network. `netns` returns the file of a sandbox's namespace, and `number` the number of the namespace.
    pub fn follow(
        &mut self,
        assignments: &Assignments,
        names: &BTreeMap<NetworkId, Table<ServiceNames>>,
        tasks: &[&AssignedTask],
        published: OrdSet<PublishedPort>,
        netns: impl Fn(TaskId) -> PathBuf,
        number: impl Fn(TaskId) -> u64,
    ) -> NetdTable {
        let changes = assignments.tasks.changes(&self.tasks);
        let mut changed: BTreeSet<TaskId> =
            changes.filter_map(|c| c.before().or(c.after())).map(Row::id).collect_tree();
        let others = OtherNetworks::between(&self.networks, &assignments.networks);
        changed.extend(tasks.iter().filter(|task| others.concern(task)).map(|task| task.id));
        let last = self.sandboxes.clone();
        for task in tasks {
            let number = number(task.id);
            if self.numbers.get(&task.id) != Some(&number) || changed.contains(&task.id) {
                match isolation(task, &assignments.networks) {
                    Isolation::Networked => {
                        self.sandboxes.insert(sandbox(assignments, task, (netns(task.id), number)));
                    }
                    _ => self.sandboxes.remove(task.id),
                }
                self.numbers.insert(task.id, number);
            }
        }
        if self.numbers.len() > tasks.len() {
            let is_gone = |id: &&TaskId| tasks.binary_search_by_key(*id, |task| task.id).is_err();
            let gone: Vec<TaskId> = self.numbers.keys().filter(is_gone).copied().collect();
            for task in gone {
                self.numbers.remove(&task);
                self.sandboxes.remove(task);
            }
        }
        (self.tasks, self.networks) = (assignments.tasks.clone(), assignments.networks.clone());
        if self.sandboxes != last {
            self.used = self.sandboxes.iter().flat_map(|s| s.networks.iter().copied()).collect();
        }
        let network = |network: &AssignedNetwork| NetworkNames {
            id: network.id,
            name: network.name.clone(),
            subnets: network.blocks.iter().map(|b| b.subnet.trunc()).collect(),
            services: names.get(&network.id).cloned().unwrap_or_default(),
        };
        NetdTable {
            version: 0,
            sandboxes: self.sandboxes.clone(),
            networks: assignments.networks.iter().filter(|n| self.used.contains(&n.id)).map(network).collect(),
            published,
            tunnels: None,
            relay: None,
        }
    }
}

/// Returns the name of a task, e.g. `web.1.<task>`, or only the container's name for a standalone one.
fn task_name(service: &str, slot: Slot, task: TaskId) -> String {
    if slot == Slot::Number(0) { service.to_owned() } else { format!("{service}.{slot}.{task}") }
}

/// Returns the forms of a task's id that fit into a DNS label. Docker's clients print the last one.
fn ids(task: TaskId) -> [String; 3] {
    [task.to_string(), task.short(), task.container_id()[..12].to_owned()]
}

fn sandbox(assignments: &Assignments, task: &AssignedTask, (netns, number): (PathBuf, u64)) -> SandboxDns {
    let container = &task.spec.task.container;
    let mut names = vec![task_name(&task.spec.name, task.slot, task.id)];
    names.extend(ids(task.id));
    if !container.hostname.is_empty() {
        names.push(container.hostname.clone());
    }
    SandboxDns {
        task: task.id,
        netns,
        number,
        udp_port: None,
        tcp_port: None,
        networks: task.chosen_attachments().map(|a| a.network).collect(),
        // With `egress: none`, netd forwards no DNS query, because its name could carry data out.
        internal_only: is_internal(task, &assignments.networks)
            || !task.egress.is_empty() && task.egress.iter().all(|own| *own == Destination::NONE),
        servers: container.dns.nameservers.clone(),
        names,
        addresses: task.chosen_attachments().flat_map(|a| a.addresses.iter()).collect(),
        links: links(task),
        stack: task.spec.stack().unwrap_or_default().to_owned(),
    }
}

/// Returns the container's links: each alias with the name of the other container.
fn links(task: &AssignedTask) -> Vec<(String, String)> {
    let of_networks = task.spec.task.networks.iter().flat_map(|network| links_on(&network.driver_opts));
    let all = task.host.links.iter().map(String::as_str).chain(of_networks).map(link_parts);
    let all = all.map(|(container, name)| (name.to_owned(), container.to_owned()));
    // Programs from compose files listen on their own names, and their health checks call them. A virtual address
    // allows neither.
    let own = task.spec.task.networks.iter().filter(|_| task.spec.is_compose()).flat_map(|network| &network.aliases);
    // All replicas have the first one's name among their aliases.
    let first = task.spec.container_name(Slot::Number(1));
    let own = own.filter(|name| task.slot == Slot::Number(1) || **name != first);
    own.map(|alias| (alias.clone(), task.id.to_string())).chain(all).collect()
}

fn addresses_in(network: NetworkId, list: &[(NetworkId, Addresses)]) -> Vec<IpAddr> {
    list.iter().filter(|(n, _)| *n == network).flat_map(|(_, addresses)| addresses.iter()).collect()
}

/// Returns the service's names on a network, if it is connected to it.
pub fn service(
    view: &View<'_>,
    network: NetworkId,
    service: &AssignedService,
    endpoints: &[&Endpoint],
) -> Option<ServiceNames> {
    let mut aliases = service.aliases.iter().find(|(n, _)| *n == network).map(|(_, aliases)| aliases.clone());
    let has_replicas = endpoints.iter().any(|endpoint| endpoint.slot != Slot::Number(1));
    let prefix = Some(&service.container_prefix).filter(|prefix| has_replicas && !prefix.is_empty());
    // A service has its first container's name as an alias. With more replicas, that alias would reach all of them.
    if let Some((aliases, prefix)) = aliases.as_mut().zip(prefix) {
        aliases.retain(|name| name.strip_prefix(prefix) != Some("1"));
    }
    let vips = addresses_in(network, &service.vips);
    let mut tasks = Vec::new();
    let names = || std::iter::once(&service.name).chain(aliases.iter().flatten());
    for endpoint in endpoints {
        let addresses = addresses_in(network, &endpoint.addresses);
        if addresses.is_empty() || endpoint.state == EndpointState::Dead {
            continue;
        }
        let is_up = view.is_node_up(endpoint.node);
        let mut of_slot = match service.is_stateful && is_up {
            true => names().map(|name| format!("{name}-{}", endpoint.slot)).collect(),
            false => Vec::new(),
        };
        if let (Some(prefix), Slot::Number(number)) = (prefix, endpoint.slot) {
            of_slot.push(format!("{prefix}{number}"));
        }
        tasks.push(TaskNames {
            name: task_name(&service.name, endpoint.slot, endpoint.task),
            others: std::iter::once(endpoint.task).chain(endpoint.container).flat_map(ids).collect(),
            hostname: endpoint.hostname.clone(),
            addresses,
            ready: endpoint.state == EndpointState::Ready && is_up,
            is_starting: endpoint.state == EndpointState::Starting && is_up,
            of_slot,
        });
    }
    if vips.is_empty() && aliases.is_none() && tasks.is_empty() {
        return None;
    }
    let (name, aliases) = (service.name.clone(), aliases.unwrap_or_default());
    Some(ServiceNames { id: service.id, name, aliases, vips, tasks, stack: service.stack.clone() })
}

#[cfg(test)]
mod tests {
    use rswarm_types::host_access::HostAccess;
    use rswarm_types::spec::{NetworkAttachment, ServiceSpec};
    use rswarm_types::standalone::LINKS_OPTION;

    use super::*;
    use crate::desired::{HostFacts, Planner};
    use crate::fixture::{Cluster, both};

    fn cluster() -> (Cluster, [TaskId; 3]) {
        let mut cluster = Cluster::new(&[[10, 9, 0, 1].into(), [10, 9, 0, 2].into()]);
        let net = cluster.network("back");
        let web = cluster.service("web", &[net], &[]);
        let tasks = [0, 0, 1].map(|node| cluster.task(web, node));
        (cluster, tasks)
    }

    fn table_of(assignments: &Assignments) -> NetdTable {
        let tasks: Vec<&AssignedTask> = assignments.tasks.iter().collect();
        let facts = HostFacts::new([10, 9, 0, 1].into(), crate::gateway::example());
        let mut planner = Planner::default();
        planner.desired(assignments, &facts, &tasks.iter().map(|task| task.id).collect());
        let netns = |task: TaskId| task.to_string().into();
        NameTable::default().follow(assignments, planner.names(), &tasks, OrdSet::new(), netns, |_| 7)
    }

    fn list(addresses: Addresses) -> Vec<IpAddr> {
        addresses.iter().collect()
    }

    #[test]
    fn a_sandbox_names_its_networks_and_every_task_there_with_addresses_of_both_families() {
        let (cluster, tasks) = cluster();
        let table = table_of(&cluster.assignments(0));
        assert_eq!(table.sandboxes.iter().map(|s| s.task).collect::<Vec<_>>(), tasks[..2]);
        let own = table.sandboxes.get(tasks[0]).unwrap();
        assert_eq!(own.addresses, list(both([10, 1, 1, 10])));
        assert_eq!(own.names[..2], [format!("web.1.{}", tasks[0]), tasks[0].to_string()]);
        let [back] = &table.networks.iter().collect::<Vec<_>>()[..] else { panic!("{:?}", table.networks) };
        assert_eq!(own.networks, [back.id]);
        let subnets: Vec<String> = back.subnets.iter().map(ToString::to_string).collect();
        assert_eq!(subnets, ["10.1.1.0/24", "fd00:a:1:1::/64"]);
        let web = back.services.iter().next().unwrap();
        assert_eq!(back.services.len(), 1);
        assert_eq!(web.vips, list(both([10, 1, 1, 200])));
        let found: Vec<_> = web.tasks.iter().map(|t| (t.name.clone(), t.addresses.clone(), t.ready)).collect();
        let expected = [(1, 10), (2, 11), (3, 12)]
            .map(|(slot, last)| (format!("web.{slot}.{}", tasks[slot - 1]), list(both([10, 1, 1, last])), true));
        assert_eq!(found, expected);
    }

    #[test]
    fn a_sandbox_knows_others_by_the_names_of_its_links() {
        let option = (LINKS_OPTION.to_owned(), "cache:store".to_owned());
        let on_back = NetworkAttachment { driver_opts: [option].into(), ..NetworkAttachment::default() };
        let mut spec = ServiceSpec::default();
        spec.task.networks = vec![on_back];
        let host = HostAccess { links: vec!["shop_db_1:db".into()], ..HostAccess::default() };
        let task = AssignedTask { spec: spec.into(), host: host.into(), ..AssignedTask::default() };
        let known = [("db", "shop_db_1"), ("store", "cache")].map(|(own, known)| (own.to_owned(), known.to_owned()));
        assert_eq!(links(&task), known);
    }

    #[test]
    fn a_task_that_is_not_ready_or_whose_node_is_down_keeps_its_name_and_a_dead_one_loses_it() {
        let (mut cluster, tasks) = cluster();
        cluster.peers[1].is_up = false;
        cluster.set_state(tasks[1], EndpointState::Draining);
        let ready = |cluster: &Cluster| -> Vec<bool> {
            let table = table_of(&cluster.assignments(0));
            let network = table.networks.iter().next().unwrap();
            network.services.iter().next().unwrap().tasks.iter().map(|t| t.ready).collect()
        };
        assert_eq!(ready(&cluster), [true, false, false]);
        cluster.set_state(tasks[1], EndpointState::Dead);
        assert_eq!(ready(&cluster), [true, false]);
    }

    #[test]
    fn tasks_of_a_stateful_service_have_the_names_of_their_slots() {
        let (mut cluster, _) = cluster();
        let names = |cluster: &Cluster| -> Vec<Vec<String>> {
            let table = table_of(&cluster.assignments(0));
            let services = &table.networks.iter().next().unwrap().services;
            services.iter().next().unwrap().tasks.iter().map(|task| task.of_slot.clone()).collect()
        };
        assert_eq!(names(&cluster), [[""; 0]; 3]);
        cluster.services[0].is_stateful = true;
        cluster.services[0].aliases[0].1.push("site".into());
        cluster.peers[1].is_up = false;
        assert_eq!(names(&cluster), [vec!["web-1", "site-1"], vec!["web-2", "site-2"], vec![]]);
    }

    #[test]
    fn a_node_without_a_task_in_a_network_serves_no_name_of_it() {
        let (mut cluster, _) = cluster();
        let other = cluster.network("other");
        let db = cluster.service("db", &[other], &[]);
        cluster.task(db, 1);
        let names = |node: usize| -> Vec<String> {
            let table = table_of(&cluster.assignments(node));
            table.networks.iter().map(|n| n.name.clone()).collect()
        };
        assert_eq!(names(0), ["back"]);
        assert_eq!(names(1), ["back", "other"]);
    }

    #[test]
    fn an_incrementally_updated_name_table_equals_a_new_one() {
        let (mut cluster, tasks) = cluster();
        let mut kept = NameTable::default();
        let mut check = |cluster: &Cluster, made: &[TaskId], numbers: u64| {
            let assignments = cluster.assignments(0);
            let tasks: Vec<_> = made.iter().filter_map(|task| assignments.tasks.get(*task)).collect();
            let netns = |task: TaskId| task.to_string().into();
            let names = BTreeMap::new();
            let of =
                |table: &mut NameTable| table.follow(&assignments, &names, &tasks, OrdSet::new(), netns, |_| numbers);
            let followed = of(&mut kept);
            assert_eq!(followed, of(&mut NameTable::default()));
            followed.sandboxes.iter().map(|s| (s.task, s.number)).collect::<Vec<_>>()
        };
        assert_eq!(check(&cluster, &tasks[..1], 1), [(tasks[0], 1)]);
        assert_eq!(check(&cluster, &tasks[..2], 1), [(tasks[0], 1), (tasks[1], 1)]);
        // The namespace was recreated under the same name.
        assert_eq!(check(&cluster, &tasks[..2], 2), [(tasks[0], 2), (tasks[1], 2)]);
        assert_eq!(check(&cluster, &tasks[1..2], 2), [(tasks[1], 2)]);
        cluster.network("other");
        assert_eq!(check(&cluster, &tasks[1..2], 2), [(tasks[1], 2)]);
    }
}
