//! Plans the published ports: which task or service gets which port, and the numbers of ports in host mode without a
//! fixed one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use imbl::OrdSet;
use rswarm_netd::PublishedPort;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::limits::{HOST_PORTS, RESERVED_PORTS};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{PortConfig, PublishMode};
use rswarm_types::task_state::DesiredState;
use rswarm_types::{ServiceId, TaskId};

/// A published port that does not work on this node, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortProblem {
    pub service: ServiceId,
    /// The task, for ports in host mode. It cannot run without the port.
    pub task: Option<TaskId>,
    /// The port, with the number that was tried.
    pub port: PortConfig,
    pub reason: String,
}

/// Actual numbers of ports in host mode, by task and the port in the service's spec.
pub type HostPorts = BTreeMap<(TaskId, PortConfig), u16>;

/// Owners of the ports on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortPlan {
    /// Owner of each port. Containers that are being restarted keep their ports.
    pub wanted: BTreeMap<PublishedPort, (ServiceId, Option<TaskId>, PortConfig)>,
    /// Ports that netd must reserve.
    pub published: OrdSet<PublishedPort>,
    pub host_ports: HostPorts,
    pub problems: Vec<PortProblem>,
}

/// Owner of a published port: a service (on all nodes), one of its tasks, or a standalone container.
type Owner = (ServiceId, Option<TaskId>);

/// Plans the ports. Existing owners keep theirs: `given` contains the current ports of the tasks. Ports in `refused`
/// are in use by other programs and not selected. `has_address` returns whether this host has an address: ports on the
/// routing mesh with an address of another host are ignored.
pub fn plan(
    assignments: &Assignments,
    tasks: &[&AssignedTask],
    given: &HostPorts,
    refused: &BTreeSet<PublishedPort>,
    has_address: impl Fn(IpAddr) -> bool,
) -> PortPlan {
    let mut planning = Planning { assignments, refused, plan: PortPlan::default() };
    let present: BTreeSet<TaskId> = tasks.iter().map(|task| task.id).collect_tree();
    let is_wanted = |task: &AssignedTask| task.is_standalone() && task.desired < DesiredState::Shutdown;
    let runs_again = |id: &TaskId| !present.contains(id) && assignments.tasks.get(*id).is_some_and(is_wanted);
    for ((task, port), number) in given.iter().filter(|((task, _), _)| runs_again(task)) {
        planning.keep((ServiceId::NONE, Some(*task)), *port, *number);
    }
    let host_ports = |task: &AssignedTask| {
        let owner = (task.service, Some(task.id));
        let ports = task.ports.iter().filter(|p| p.mode == PublishMode::Host).copied();
        ports.map(|p| (owner, p)).collect::<Vec<_>>()
    };
    let mut all: Vec<(Owner, PortConfig)> = tasks.iter().flat_map(|t| host_ports(t)).collect();
    all.retain(|(owner, port)| {
        let Some(missing) = port.single_address().filter(|address| !has_address(*address)) else { return true };
        planning.refuse(*owner, *port, format!("no interface of this host has the address {missing}"));
        false
    });
    all.retain(|(owner, port)| {
        let number = owner.1.and_then(|task| given.get(&(task, *port)).copied());
        !number.is_some_and(|number| planning.keep(*owner, *port, number))
    });
    let has_ingress = assignments.node.number > 0 && !assignments.node.ingress.is_empty();
    for service in assignments.services.iter().filter(|_| has_ingress) {
        for port in service.ingress_ports().filter(|p| p.single_address().is_none_or(&has_address)) {
            planning.take((service.id, None), *port);
        }
    }
    let (chosen, fixed): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, port)| port.published == 0);
    for (owner, port) in fixed {
        planning.take(owner, port);
    }
    for (owner, port) in chosen {
        planning.choose(owner, port);
    }
    let mut plan = planning.plan;
    let is_there = |task: &Option<TaskId>| task.is_none_or(|task| present.contains(&task));
    plan.published = plan.wanted.iter().filter(|(_, (_, task, _))| is_there(task)).map(|(port, _)| *port).collect();
    plan
}

struct Planning<'a> {
    assignments: &'a Assignments,
    refused: &'a BTreeSet<PublishedPort>,
    plan: PortPlan,
}

impl Planning<'_> {
    fn refuse(&mut self, (service, task): Owner, port: PortConfig, reason: String) {
        self.plan.problems.push(PortProblem { service, task, port, reason });
    }

    /// Returns the owner of this port or a conflicting one.
    fn owner(&self, port: PublishedPort) -> Option<Owner> {
        // Ports are sorted by protocol, number and address, so possible conflicts are next to each other.
        let first = PublishedPort { address: None, ..port };
        let is_same_number = |other: &PublishedPort| (other.protocol, other.port) == (port.protocol, port.port);
        let of_number = self.plan.wanted.range(first..).take_while(|(other, _)| is_same_number(other));
        let mut met = of_number.filter(|(other, _)| port.meets(**other));
        met.next().map(|(_, (service, task, _))| (*service, *task))
    }

    fn is_free(&self, port: &PortConfig, number: u16) -> bool {
        let it = PublishedPort { port: number, ..PublishedPort::of(port) };
        self.owner(it).is_none() && !self.refused.contains(&it)
    }

    fn name(&self, (service, task): Owner) -> String {
        if service == ServiceId::NONE {
            let container = task.and_then(|task| self.assignments.tasks.get(task));
            return container.map_or_else(|| "a container".into(), |c| format!("container {}", c.spec.name));
        }
        let known = self.assignments.services.get(service).filter(|known| !known.name.is_empty());
        format!("service {}", known.map_or_else(|| service.to_string(), |known| known.name.clone()))
    }

    fn give(&mut self, (service, task): Owner, port: PortConfig, number: u16) {
        let numbered = PortConfig { published: number, ..port };
        self.plan.wanted.insert(PublishedPort::of(&numbered), (service, task, numbered));
        self.plan.host_ports.extend(task.map(|task| ((task, port), number)));
    }

    /// Keeps the port of a task, if it is still available.
    fn keep(&mut self, owner: Owner, port: PortConfig, number: u16) -> bool {
        let is_free = self.is_free(&port, number);
        if is_free {
            self.give(owner, port, number);
        }
        is_free
    }

    fn is_of_tunnels(&self, port: &PortConfig, number: u16) -> bool {
        let node = &self.assignments.node;
        (number, port.protocol) == (node.encrypted_port, rswarm_types::spec::Protocol::Udp)
            && rswarm_types::spec::cluster::is_reserved(number, node.has_sites)
    }

    fn take(&mut self, owner: Owner, port: PortConfig) {
        let it = PublishedPort::of(&port);
        if RESERVED_PORTS.contains(&port.published) {
            self.refuse(owner, port, format!("port {} is reserved for the cluster; publish another", port.published));
        } else if self.is_of_tunnels(&port, port.published) {
            self.refuse(owner, port, rswarm_types::spec::cluster::port_of_tunnels(port.published));
        } else if let Some(other) = self.owner(it) {
            let reason = format!("{it} is already published here by {}", self.name(other));
            self.refuse(owner, port, reason);
        } else {
            self.give(owner, port, port.published);
        }
    }

    fn choose(&mut self, owner: Owner, port: PortConfig) {
        let (first, last) =
            port.range.map_or((*HOST_PORTS.start(), *HOST_PORTS.end()), |range| (range.first, range.last));
        let is_open = |number: &u16| {
            !RESERVED_PORTS.contains(number) && !self.is_of_tunnels(&port, *number) && self.is_free(&port, *number)
        };
        match (first..=last).find(is_open) {
            Some(number) => self.give(owner, port, number),
            None => {
                self.refuse(owner, port, format!("no {} port of {first}-{last} is free on this node", port.protocol));
            }
        }
    }
}

impl PortPlan {
    /// Records a port that cannot be reserved.
    pub fn refuse(&mut self, number: PublishedPort, reason: String) {
        if let Some((service, task, port)) = self.wanted.get(&number).copied() {
            self.problems.push(PortProblem { service, task, port, reason });
        }
    }

    /// Returns whether rswarm selected the number, so that another one can be used.
    pub fn is_chosen(&self, number: PublishedPort) -> bool {
        let chosen = self.host_ports.iter().filter(|((_, port), _)| port.published == 0);
        chosen.into_iter().any(|((_, port), n)| PublishedPort { port: *n, ..PublishedPort::of(port) } == number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_netd::PublishedPort;
    use rswarm_types::assignment::{AssignedService, NodeOrders};
    use rswarm_types::spec::{PortRange, ServiceSpec};
    use rswarm_types::task_state::TaskState;
    use std::net::Ipv4Addr;

    fn port(mode: PublishMode, published: u16) -> PortConfig {
        PortConfig { target: 80, published, mode, ..PortConfig::default() }
    }

    fn task(id: u128, ports: Vec<PortConfig>) -> AssignedTask {
        AssignedTask { id: TaskId(id), service: ServiceId(id), ports, ..AssignedTask::default() }
    }

    fn assignments(published: &[u16]) -> Assignments {
        let service = |p: &u16| AssignedService {
            id: ServiceId(1000 + u128::from(*p)),
            ports: vec![port(PublishMode::Ingress, *p)],
            ..AssignedService::default()
        };
        Assignments {
            node: NodeOrders { number: 1, ingress: Ipv4Addr::new(10, 0, 0, 2).into(), ..NodeOrders::default() },
            services: published.iter().map(service).collect(),
            ..Assignments::default()
        }
    }

    fn planned(ingress: &[u16], tasks: &[AssignedTask], given: &HostPorts, refused: &[u16]) -> PortPlan {
        let assignments = Assignments { tasks: tasks.iter().cloned().collect(), ..assignments(ingress) };
        let tasks: Vec<_> = tasks.iter().filter(|task| !task.state.is_terminal()).collect();
        let refused = refused.iter().map(|p| PublishedPort::of(&port(PublishMode::Host, *p))).collect();
        plan(&assignments, &tasks, given, &refused, |address| address == IpAddr::from([10, 9, 0, 1]))
    }

    #[test]
    fn a_host_port_without_a_number_gets_the_lowest_free_one() {
        let any = port(PublishMode::Host, 0);
        let plan = planned(&[32_768], &[task(1, vec![any]), task(2, vec![any])], &HostPorts::new(), &[32_769]);
        assert_eq!(plan.host_ports[&(TaskId(1), any)], 32_770);
        assert_eq!(plan.host_ports[&(TaskId(2), any)], 32_771);
        assert_eq!(plan.problems, []);
    }

    #[test]
    fn a_port_of_a_range_is_the_lowest_free_one_in_it() {
        let range = Some(PortRange { first: 8_000, last: 8_001 });
        let any = PortConfig { range, ..port(PublishMode::Host, 0) };
        let tasks: Vec<AssignedTask> = (1..=3).map(|id| task(id, vec![any])).collect();
        let plan = planned(&[], &tasks, &HostPorts::new(), &[]);
        assert_eq!((plan.host_ports[&(TaskId(1), any)], plan.host_ports[&(TaskId(2), any)]), (8_000, 8_001));
        let problems: Vec<_> = plan.problems.iter().map(|problem| (problem.task, problem.reason.as_str())).collect();
        assert_eq!(problems, [(Some(TaskId(3)), "no tcp port of 8000-8001 is free on this node")]);
        // Another program of this host has the first port.
        let plan = planned(&[], &tasks[..1], &HostPorts::new(), &[8_000]);
        assert_eq!(plan.host_ports[&(TaskId(1), any)], 8_001);
        assert!(plan.is_chosen(PublishedPort::of(&port(PublishMode::Host, 8_001))));
    }

    #[test]
    fn an_assigned_port_number_does_not_change() {
        let any = port(PublishMode::Host, 0);
        let given = HostPorts::from([((TaskId(2), any), 30_000)]);
        let plan = planned(&[], &[task(1, vec![any]), task(2, vec![any])], &given, &[]);
        assert_eq!(plan.host_ports[&(TaskId(2), any)], 30_000);
        assert_eq!(plan.host_ports[&(TaskId(1), any)], 32_768);
        // A later service does not get the port either.
        let plan = planned(&[30_000], &[task(2, vec![any])], &given, &[]);
        assert_eq!(plan.host_ports[&(TaskId(2), any)], 30_000);
        assert_eq!(plan.problems[0].service, ServiceId(31_000));
    }

    #[test]
    fn the_owner_of_a_port_keeps_it_and_the_conflict_names_the_owner() {
        let fixed = port(PublishMode::Host, 8080);
        let container = |id, name: &str| {
            let spec = ServiceSpec { name: name.into(), ..ServiceSpec::default() };
            AssignedTask { service: ServiceId::NONE, spec: spec.into(), ..task(id, vec![fixed]) }
        };
        // The result does not depend on the order of the ids.
        for (first, second) in [(1, 2), (2, 1)] {
            let given = HostPorts::from([((TaskId(first), fixed), 8080)]);
            let both = [container(first, "aa"), container(second, "bb")];
            let plan = planned(&[8080], &both, &given, &[]);
            assert_eq!(plan.host_ports, given);
            let told: Vec<_> = plan.problems.iter().map(|p| (p.task, p.reason.as_str())).collect();
            let reason = "port 8080/tcp is already published here by container aa";
            assert_eq!(told, [(None, reason), (Some(TaskId(second)), reason)]);
        }
        // The container has crashed and will be restarted.
        let given = HostPorts::from([((TaskId(1), fixed), 8080)]);
        let crashed = |desired| AssignedTask { state: TaskState::Failed, desired, ..container(1, "aa") };
        let plan = planned(&[8080], &[crashed(DesiredState::Running)], &given, &[]);
        assert_eq!((plan.published.len(), plan.problems.len()), (0, 1), "nobody answers meanwhile");
        let plan = planned(&[8080], &[crashed(DesiredState::Shutdown)], &given, &[]);
        assert_eq!((plan.published.len(), plan.problems.len()), (1, 0), "it was stopped");
    }

    #[test]
    fn a_contested_port_goes_to_one_user_and_the_other_gets_the_reason() {
        let fixed = port(PublishMode::Host, 8080);
        let plan = planned(&[8080], &[task(1, vec![fixed])], &HostPorts::new(), &[]);
        assert_eq!(plan.problems.len(), 1);
        assert_eq!(plan.problems[0].task, Some(TaskId(1)));
        assert!(plan.problems[0].reason.starts_with("port 8080/tcp is already published"));
        assert!(plan.host_ports.is_empty());
    }

    #[test]
    fn the_same_port_on_different_addresses_is_no_conflict() {
        let at = |address: [u8; 4]| PublishedPort {
            address: Some(address.into()),
            ..PublishedPort::of(&port(PublishMode::Ingress, 80))
        };
        let everywhere = PublishedPort::of(&port(PublishMode::Ingress, 80));
        assert!(everywhere.meets(everywhere) && everywhere.meets(at([10, 9, 0, 1])));
        assert!(at([10, 9, 0, 1]).meets(everywhere) && at([10, 9, 0, 1]).meets(at([10, 9, 0, 1])));
        assert!(!at([10, 9, 0, 1]).meets(at([10, 9, 0, 2])));
    }

    #[test]
    fn a_port_at_an_address_of_another_host_is_a_problem_in_host_mode_only() {
        let at = |mode, address: [u8; 4]| PortConfig { address: Some(address.into()), ..port(mode, 8080) };
        let host = |address| planned(&[], &[task(1, vec![at(PublishMode::Host, address)])], &HostPorts::new(), &[]);
        assert_eq!(host([10, 9, 0, 1]).wanted.len(), 1);
        let elsewhere = host([10, 9, 0, 2]);
        assert_eq!(elsewhere.wanted.len(), 0);
        assert_eq!(elsewhere.problems[0].reason, "no interface of this host has the address 10.9.0.2");
        let mut mesh = assignments(&[]);
        let elsewhere = vec![at(PublishMode::Ingress, [10, 9, 0, 2])];
        mesh.services.insert(AssignedService { ports: elsewhere, ..AssignedService::default() });
        let plan = plan(&mesh, &[], &HostPorts::new(), &BTreeSet::new(), |_| false);
        assert!(plan.wanted.is_empty() && plan.problems.is_empty());
    }

    #[test]
    fn the_clusters_own_ports_are_refused() {
        let plan = planned(&[2377], &[], &HostPorts::new(), &[]);
        assert!(plan.wanted.is_empty());
        assert_eq!(plan.problems[0].reason, "port 2377 is reserved for the cluster; publish another");
    }
}
