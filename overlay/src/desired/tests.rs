//! Tests of the desired state that follows from assignments.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::TunnelKey;
use rswarm_types::spec::{MacvlanMode, MacvlanParent, NetworkAttachment, Protocol, PublishMode};
use rswarm_types::standalone::{LINK_LOCAL_OPTION, PRIORITY_OPTION};

use super::*;
use crate::fixture::{Cluster, both, tcp};
use crate::model::names;
use crate::model::ruleset::{Family, TableName, Value};
use crate::model::{Link, LinkKind, Mac, Namespace};

fn nodes() -> [IpAddr; 3] {
    [[10, 99, 0, 1].into(), [10, 99, 0, 2].into(), [10, 99, 0, 3].into()]
}

/// Returns the facts of a node that has assigned gateway addresses from 172.18.0.2 on, and holds all ports.
fn facts(cluster: &Cluster, node: usize) -> HostFacts {
    let mut facts = HostFacts::new(nodes()[node], crate::gateway::example());
    for (index, task) in cluster.local(node).into_iter().enumerate() {
        facts.gateway_addresses.insert(task, [172, 18, 0, 2 + index as u8].into());
        facts.dns.insert(task, DnsPorts { udp: 5, tcp: 6 });
    }
    let held = |port| PublishedPort { protocol: Protocol::Tcp, port, address: None };
    facts.held = (1..=u16::MAX).map(held).collect();
    facts
}

fn wanted(cluster: &Cluster, node: usize) -> Desired {
    desired(&cluster.assignments(node), &facts(cluster, node), &cluster.local(node))
}

fn elements(namespace: &Namespace, family: Family, table: &str, set: &str) -> Vec<(Vec<u8>, Value)> {
    let table = &namespace.tables[&TableName::new(family, table)];
    table.sets[set].elements.clone().into_iter().collect()
}

fn goes_to(chain: &str) -> Value {
    Value::GoTo(chain.into())
}

/// Returns a service with port 80 published as 8080, and two tasks on one network, on nodes 0 and 1.
fn web() -> (Cluster, NetworkId, [TaskId; 2]) {
    let mut cluster = Cluster::new(&nodes());
    let network = cluster.network("back");
    let web = cluster.service("web", &[network], &[tcp(PublishMode::Ingress, 8080, 80)]);
    let tasks = [cluster.task(web, 0), cluster.task(web, 1)];
    (cluster, network, tasks)
}

#[test]
fn a_sandbox_has_an_interface_per_network_and_the_gateway_last() {
    let (cluster, network, [task, _]) = web();
    let desired = wanted(&cluster, 0);
    assert_eq!(desired.failures, []);
    let sandbox = &desired.world.namespaces[&NamespaceKey::Sandbox(task)];
    let names: Vec<_> = sandbox.links.keys().map(String::as_str).collect();
    assert_eq!(names, ["eth0", "eth1", "lo"]);
    assert_eq!(sandbox.links["eth0"].mac, Some(Mac([2, 0x42, 10, 1, 1, 10])));
    assert_eq!(sandbox.links["eth0"].mtu, 1450);
    let addresses: Vec<_> = sandbox.addresses.iter().map(|(d, a)| format!("{d} {a}")).collect();
    let expected = ["eth0 10.1.1.10/24", "eth0 fd00:a:1:1::a/64", "eth1 172.18.0.2/16", "eth1 fd18::ac12:2/64"];
    assert_eq!(addresses, expected);
    let routes: Vec<_> = sandbox.routes.iter().map(|r| format!("{} {}", r.to, r.via.unwrap())).collect();
    assert_eq!(routes, ["0.0.0.0/0 172.18.0.1", "::/0 fd18::1"]);
    assert_eq!(sandbox.links["eth1"].kind, LinkKind::on_gateway());
    let outer = &desired.veths[&(NamespaceKey::Sandbox(task), "eth0".to_owned())];
    assert_eq!(*outer, (NamespaceKey::Network(network), names::network_veth(task)));
}

#[test]
fn link_local_addresses_are_added_to_the_addresses_of_the_container() {
    let (cluster, network, [task, _]) = web();
    let mut assignments = cluster.assignments(0);
    let mut placed = assignments.tasks.get(task).unwrap().clone();
    let driver_opts = [(LINK_LOCAL_OPTION.to_owned(), "169.254.8.8,fe80::8".to_owned())].into();
    let spec = std::sync::Arc::make_mut(&mut placed.spec);
    spec.task.networks = vec![NetworkAttachment { target: network.to_string(), driver_opts, ..Default::default() }];
    std::sync::Arc::make_mut(&mut assignments).tasks.insert(placed);
    let world = desired(&assignments, &facts(&cluster, 0), &cluster.local(0)).world;
    let addresses = &world.namespaces[&NamespaceKey::Sandbox(task)].addresses;
    for address in ["10.1.1.10/24", "169.254.8.8/16", "fe80::8/64"] {
        assert!(addresses.contains(&("eth0".to_owned(), address.parse().unwrap())), "{address} in {addresses:?}");
    }
    let bridge = &world.namespaces[&NamespaceKey::Network(network)];
    assert_eq!(bridge.tables[&names::guard_table()].sets["senders4"].elements.len(), 2, "it may send from both");
}

#[test]
fn only_remote_endpoints_are_forwarded_to() {
    let (cluster, network, _) = web();
    let namespace = &wanted(&cluster, 0).world.namespaces[&NamespaceKey::Network(network)];
    let to: Vec<_> = namespace.forwarding.iter().map(|((_, mac), to)| (*mac, *to)).collect();
    assert_eq!(to, [(Mac([2, 0x42, 10, 1, 1, 11]), nodes()[1])]);
    let neighbours: Vec<_> = namespace.neighbours.keys().map(|(_, address)| *address).collect();
    assert_eq!(neighbours, both([10, 1, 1, 11]).iter().collect::<Vec<_>>());
}

#[test]
fn a_virtual_address_has_the_ready_tasks_of_nodes_that_are_up() {
    let (mut cluster, _, [first, second]) = web();
    let classes = |cluster: &Cluster| {
        let sandbox = &wanted(cluster, 0).world.namespaces[&NamespaceKey::Sandbox(first)];
        elements(sandbox, Family::Inet, "rswarm_lb", "vips4")
    };
    let vip = vec![10, 1, 1, 200];
    assert_eq!(classes(&cluster), [(vip.clone(), goes_to("n2v4"))]);
    cluster.set_state(second, EndpointState::Draining);
    assert_eq!(classes(&cluster), [(vip.clone(), goes_to("n1v4"))]);
    cluster.set_state(second, EndpointState::Ready);
    cluster.peers[1].is_up = false;
    assert_eq!(classes(&cluster), [(vip.clone(), goes_to("n1v4"))]);
    cluster.set_state(first, EndpointState::Starting);
    assert_eq!(classes(&cluster), [(vip, goes_to("n0v4"))]);
}

#[test]
fn connections_of_a_draining_task_live_until_it_is_gone_or_its_node_is() {
    let (mut cluster, _, [first, second]) = web();
    let backends =
        |cluster: &Cluster| wanted(cluster, 0).world.namespaces[&NamespaceKey::Sandbox(first)].backends.clone();
    let remote: IpAddr = [10, 1, 1, 11].into();
    cluster.set_state(second, EndpointState::Draining);
    assert!(backends(&cluster).contains(&remote));
    cluster.peers[1].is_up = false;
    assert!(!backends(&cluster).contains(&remote));
    cluster.peers[1].is_up = true;
    cluster.set_state(second, EndpointState::Dead);
    assert!(!backends(&cluster).contains(&remote));
}

#[test]
fn a_published_port_goes_to_the_gateway_here_and_to_ingress_addresses_elsewhere() {
    let (cluster, _, _) = web();
    let backends = |node: usize| -> BTreeSet<Vec<u8>> {
        let host = wanted(&cluster, node).world.host().clone();
        let values = elements(&host, Family::Inet, "rswarm", "be4").into_iter().map(|(_, v)| v);
        values.map(|v| if let Value::Bytes(bytes) = v { bytes } else { vec![] }).collect()
    };
    let (here, there) = (vec![172, 18, 0, 2, 0, 80, 0, 0], vec![10, 0, 0, 101, 0, 80, 0, 0]);
    assert_eq!(backends(0), BTreeSet::from([here.clone(), there.clone()]));
    assert_eq!(backends(1), BTreeSet::from([here, vec![10, 0, 0, 100, 0, 80, 0, 0]]));
    // A node without a task also answers.
    assert_eq!(backends(2), BTreeSet::from([vec![10, 0, 0, 100, 0, 80, 0, 0], there]));
}

#[test]
fn a_port_that_netd_does_not_hold_is_not_translated() {
    let (cluster, _, _) = web();
    let mut facts = facts(&cluster, 2);
    facts.held.clear();
    let desired = desired(&cluster.assignments(2), &facts, &BTreeSet::new());
    assert_eq!(elements(desired.world.host(), Family::Inet, "rswarm", "pub4"), []);
}

#[test]
fn a_host_mode_port_is_translated_on_the_tasks_node_only() {
    let mut cluster = Cluster::new(&nodes());
    let port = tcp(PublishMode::Host, 0, 80);
    let service = cluster.service("web", &[], &[port]);
    let task = cluster.task(service, 0);
    let mut facts = facts(&cluster, 0);
    facts.host_ports = BTreeMap::from([((task, port), 30_007)]);
    let here = desired(&cluster.assignments(0), &facts, &cluster.local(0));
    let key = vec![6, 0, 0, 0, 0x75, 0x37, 0, 0];
    let published = elements(here.world.host(), Family::Inet, "rswarm", "pub4");
    assert_eq!(published, [(key, goes_to("npub1v4"))]);
    assert_eq!(elements(wanted(&cluster, 1).world.host(), Family::Inet, "rswarm", "pub4"), []);
}

#[test]
fn vxlan_frames_are_taken_from_all_nodes_and_this_one_only() {
    let (cluster, _, _) = web();
    let nodes = elements(wanted(&cluster, 0).world.host(), Family::Inet, "rswarm", "vteps4");
    let last: Vec<_> = nodes.iter().map(|(key, _)| key[3]).collect();
    assert_eq!(last, [1, 2, 3]);
}

#[test]
fn an_internal_task_without_ports_has_no_way_out_and_with_ports_may_only_answer() {
    let (mut cluster, network, [task, _]) = web();
    cluster.networks[1].internal = true;
    let desired_with = wanted(&cluster, 0);
    let internal = elements(desired_with.world.host(), Family::Inet, "rswarm", "internal4");
    assert_eq!(internal, [(vec![172, 18, 0, 2], Value::None)]);
    cluster.tasks[0].task.ports.clear();
    let desired = wanted(&cluster, 0);
    let sandbox = &desired.world.namespaces[&NamespaceKey::Sandbox(task)];
    assert!(!sandbox.links.contains_key("eth1"));
    assert!(sandbox.routes.is_empty());
    assert!(desired.world.namespaces.contains_key(&NamespaceKey::Network(network)));
}

#[test]
fn another_block_of_the_network_is_reached_on_link() {
    let (mut cluster, _, [task, _]) = web();
    let mut second = cluster.networks[1].blocks[0];
    second.subnet = "10.1.77.0/24".parse().unwrap();
    cluster.networks[1].blocks.push(second);
    let sandbox = &wanted(&cluster, 0).world.namespaces[&NamespaceKey::Sandbox(task)];
    let on_link = sandbox.routes.iter().find(|r| r.to == second.subnet).unwrap();
    assert_eq!((on_link.via, on_link.device.as_str()), (None, "eth0"));
}

#[test]
fn invalid_objects_are_reported_and_the_rest_is_configured() {
    let (mut cluster, network, [task, _]) = web();
    cluster.networks[1].vni = 1 << 24;
    let bad = wanted(&cluster, 0);
    assert_eq!(bad.failures, [(Subject::Network(network), "invalid VNI 16777216; must be 1 to 16777215".to_owned())]);
    assert!(bad.untouched.contains(&NamespaceKey::Sandbox(task)));
    cluster.networks[1].vni = 4097;
    cluster.tasks[0].task.attachments[0].addresses = IpAddr::from([9, 9, 9, 9]).into();
    let bad = wanted(&cluster, 0);
    let reason = "9.9.9.9 is in no subnet of network back".to_owned();
    assert_eq!(bad.failures, [(Subject::Task(task), reason)]);
    let mut facts = facts(&cluster, 1);
    facts.gateway_addresses.clear();
    let full = desired(&cluster.assignments(1), &facts, &cluster.local(1));
    let reason = "no address is free on the gateway (172.18.0.0/16)".to_owned();
    assert_eq!(full.failures, [(Subject::Task(cluster.tasks[1].task.id), reason)]);
}

#[test]
fn tasks_on_the_hosts_network_or_on_none_get_no_interfaces() {
    use rswarm_types::spec::NetworkAttachment;
    let (mut cluster, _, [task, _]) = web();
    let mut with = |target: &str| {
        let task = &mut cluster.tasks[0].task;
        task.attachments.clear();
        let target = NetworkAttachment { target: target.into(), ..NetworkAttachment::default() };
        std::sync::Arc::make_mut(&mut task.spec).task.networks = vec![target];
        wanted(&cluster, 0)
    };
    let alone = with("none");
    let sandbox = &alone.world.namespaces[&NamespaceKey::Sandbox(task)];
    assert_eq!(sandbox.links.keys().collect::<Vec<_>>(), ["lo"]);
    assert!(sandbox.tables.is_empty());
    let host = with("host");
    let reason = "a task on the host's network has no sandbox".to_owned();
    assert_eq!(host.failures, [(Subject::Task(task), reason)]);
}

#[test]
fn tasks_of_the_same_networks_share_their_virtual_addresses() {
    let (mut cluster, _, [first, _]) = web();
    let second = cluster.task(cluster.services[0].id, 0);
    let desired = wanted(&cluster, 0);
    let table = |task| {
        let name = names::balancer_table();
        desired.world.namespaces[&NamespaceKey::Sandbox(task)].tables[&name].clone()
    };
    assert!(std::sync::Arc::ptr_eq(&table(first), &table(second)));
}

#[test]
fn a_service_that_prefers_local_tasks_uses_remote_ones_only_if_it_has_none() {
    let (mut cluster, _, [first, _]) = web();
    cluster.services[0].balance.prefers_local = true;
    let backends = |cluster: &Cluster, node: usize| {
        let world = wanted(cluster, node).world;
        let published = pools::published_in(&world.host().tables[&names::host_table()]);
        let address =
            |backends: Vec<pools::Backend>| backends.iter().map(|b| b.address.to_string()).collect::<Vec<_>>();
        published.into_iter().filter(|((_, v), _)| *v == Version::V4).flat_map(|(_, b)| address(b)).collect::<Vec<_>>()
    };
    assert_eq!(backends(&cluster, 0), ["172.18.0.2"]);
    assert_eq!(backends(&cluster, 2), ["10.0.0.100", "10.0.0.101"]);
    let sandbox = &wanted(&cluster, 0).world.namespaces[&NamespaceKey::Sandbox(first)];
    let balanced = pools::balanced_in(&sandbox.tables[&names::balancer_table()]);
    assert_eq!(balanced[&IpAddr::from([10, 1, 1, 200])], [IpAddr::from([10, 1, 1, 10])]);
    cluster.set_state(first, EndpointState::Draining);
    assert_eq!(backends(&cluster, 0), ["10.0.0.101"]);
}

#[test]
fn every_node_routes_a_client_to_the_same_slot() {
    let (mut cluster, ..) = web();
    cluster.services[0].balance.by_client = true;
    let ends = |node: usize| {
        let mut facts = facts(&cluster, node);
        // Nodes must ignore the order of backends that is still in the kernel, because it can differ between nodes.
        let port = PublishedPort { protocol: Protocol::Tcp, port: 8080, address: None };
        let backend = |address: [u8; 4]| pools::Backend { address: address.into(), port: 80 };
        let before = vec![backend([10, 0, 0, 101]), backend([10, 0, 0, 100])];
        facts.slots.published.insert((port, Version::V4), before);
        let desired = desired(&cluster.assignments(node), &facts, &cluster.local(node));
        let table = &desired.world.host().tables[&names::host_table()];
        let slots = pools::published_in(table)[&(port, Version::V4)].clone();
        assert!(table.chains.contains_key("hpub2v4"), "{:?}", table.chains.keys());
        slots.iter().map(|b| b.address.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(ends(0), ["172.18.0.2", "10.0.0.101"]);
    assert_eq!(ends(1), ["10.0.0.100", "172.18.0.2"]);
    assert_eq!(ends(2), ["10.0.0.100", "10.0.0.101"]);
}

#[test]
fn a_port_of_one_address_is_translated_there_only() {
    let mut cluster = Cluster::new(&nodes());
    let at: IpAddr = "fd99::1".parse().unwrap();
    let port = PortConfig { address: Some(at), ..tcp(PublishMode::Ingress, 8080, 80) };
    let service = cluster.service("web", &[], &[port]);
    cluster.task(service, 0);
    let mut facts = facts(&cluster, 0);
    facts.held = OrdSet::unit(PublishedPort::of(&port));
    let desired = desired(&cluster.assignments(0), &facts, &cluster.local(0));
    let published = pools::published_in(&desired.world.host().tables[&names::host_table()]);
    let backend = pools::Backend { address: "fd18::ac12:2".parse().unwrap(), port: 80 };
    assert_eq!(published, BTreeMap::from([((PublishedPort::of(&port), Version::V6), vec![backend])]));
}

#[test]
fn a_container_may_send_only_from_its_own_addresses() {
    let (cluster, network, [task, _]) = web();
    let desired = wanted(&cluster, 0);
    let mac = [2, 0x42, 172, 18, 0, 2, 0, 0];
    let senders = elements(desired.world.host(), Family::Inet, "rswarm", "senders4");
    assert_eq!(senders, [([&mac[..], &[172, 18, 0, 2]].concat(), Value::None)]);
    let namespace = &desired.world.namespaces[&NamespaceKey::Network(network)];
    for (set, address) in
        [("senders4", vec![10, 1, 1, 10]), ("senders6", both([10, 1, 1, 10]).v6.unwrap().octets().into())]
    {
        let senders = elements(namespace, Family::Bridge, "rswarm", set);
        let mut port = names::network_veth(task).into_bytes();
        port.resize(16, 0);
        let mac = [2, 0x42, 10, 1, 1, 10, 0, 0];
        assert_eq!(senders, [([port, mac.to_vec(), address].concat(), Value::None)]);
    }
}

#[test]
fn a_host_without_ipv6_gives_its_containers_none_from_outside() {
    let (cluster, _, [task, _]) = web();
    let mut facts = facts(&cluster, 0);
    facts.gateway.v6 = None;
    let desired = desired(&cluster.assignments(0), &facts, &cluster.local(0));
    let host = desired.world.host();
    assert!(host.routes.iter().all(|r| r.to.addr().is_ipv4()));
    assert!(host.rules.iter().all(|rule| rule.version == Version::V4));
    assert!(!host.sysctls.contains_key("net/ipv6/conf/all/forwarding"));
    let sandbox = &desired.world.namespaces[&NamespaceKey::Sandbox(task)];
    let v6: Vec<_> = sandbox.addresses.iter().filter(|(_, net)| net.addr().is_ipv6()).collect();
    assert_eq!(v6, [&("eth0".to_owned(), "fd00:a:1:1::a/64".parse().unwrap())]);
}

#[test]
fn an_ipv6_data_path_has_a_smaller_mtu_and_accepts_no_foreign_frames() {
    let mut cluster = Cluster::new(&["fd99::1".parse().unwrap(), "fd99::2".parse().unwrap(), [10, 99, 0, 3].into()]);
    let network = cluster.network("back");
    let web = cluster.service("web", &[network], &[]);
    let task = cluster.task(web, 0);
    cluster.task(web, 1);
    cluster.task(web, 2);
    let mut facts = facts(&cluster, 0);
    facts.data_path = cluster.peers[0].address;
    let desired = desired(&cluster.assignments(0), &facts, &cluster.local(0));
    let sandbox = &desired.world.namespaces[&NamespaceKey::Sandbox(task)];
    assert_eq!(sandbox.links["eth0"].mtu, 1430);
    let namespace = &desired.world.namespaces[&NamespaceKey::Network(network)];
    assert_eq!(namespace.forwarding.values().collect::<Vec<_>>(), [&cluster.peers[1].address]);
    assert_eq!(desired.failures.len(), 1);
    assert!(desired.failures[0].1.contains("all nodes must use the same IP version"), "{:?}", desired.failures);
    facts.path_mtu = 9_000;
    let wide = super::desired(&cluster.assignments(0), &facts, &cluster.local(0));
    assert_eq!(wide.world.namespaces[&NamespaceKey::Sandbox(task)].links["eth0"].mtu, 1450);
}

#[test]
fn every_routing_table_of_an_uplink_has_a_mark_of_its_own_however_large_its_number_is() {
    let (cluster, ..) = web();
    let mut facts = facts(&cluster, 0);
    let uplinks = [(77, 200), (78, 65_535), (79, 100_200), (80, 65_536)];
    facts.uplinks = uplinks.map(|(second, table)| (IpAddr::from([10, second, 0, 1]), table)).into();
    let host = desired(&cluster.assignments(0), &facts, &cluster.local(0)).world.host().clone();
    let marks = elements(&host, Family::Inet, "rswarm", "uplinks4");
    let of_mark = |mark: u32| host.rules.iter().find(|rule| rule.mark == mark && rule.mask == u32::MAX).unwrap().table;
    let table = |(_, mark): &(Vec<u8>, Value)| match mark {
        Value::Bytes(bytes) => of_mark(u32::from_ne_bytes(bytes[..].try_into().unwrap())),
        other => panic!("{other:?}"),
    };
    assert_eq!(marks.iter().map(table).collect::<Vec<_>>(), uplinks.map(|(_, table)| table));
}

#[test]
fn without_an_egress_hook_each_node_has_a_rule_and_a_route() {
    let (cluster, ..) = web();
    let mut facts = facts(&cluster, 0);
    facts.has_egress_hook = false;
    let host = desired(&cluster.assignments(0), &facts, &cluster.local(0)).world.host().clone();
    assert!(!host.tables.contains_key(&names::return_table()));
    assert!(host.tables[&names::host_table()].chains.contains_key("leave"));
    for peer in &cluster.peers[1..] {
        let mark = rules::MARK | u32::from(peer.number);
        let rules: Vec<_> = host.rules.iter().filter(|rule| (rule.mark, rule.mask) == (mark, u32::MAX)).collect();
        assert_eq!(rules.len(), 2, "one of each version");
        for rule in rules {
            let route = host
                .routes
                .iter()
                .find(|route| route.table == rule.table && Version::of(route.to.addr()) == rule.version);
            assert_eq!(route.unwrap().via, peer.ingress.iter().find(|address| Version::of(*address) == rule.version));
        }
    }
}

#[test]
fn a_host_keeps_accepting_router_advertisements_when_forwarding_is_enabled() {
    let (cluster, ..) = web();
    let mut facts = facts(&cluster, 0);
    facts.advertised = BTreeSet::from(["zlan0".to_owned()]);
    let want = desired(&cluster.assignments(0), &facts, &cluster.local(0));
    let ops = crate::diff::diff(&want, &World::default());
    let at = |setting: &str| {
        let is_it = |op: &crate::model::Op| matches!(&op.change, crate::model::Change::SetSysctl { name, .. } if name == setting);
        ops.iter().position(is_it).unwrap()
    };
    assert!(at("net/ipv6/conf/zlan0/accept_ra") < at("net/ipv6/conf/all/forwarding"));
}

/// Returns [`web`] on an encrypted network, with a key for each node.
fn sealed() -> (Cluster, NetworkId, [TaskId; 2]) {
    let (mut cluster, network, tasks) = web();
    for of in cluster.networks.iter_mut().filter(|n| n.id == network) {
        of.encrypted = true;
    }
    for (peer, byte) in cluster.peers.iter_mut().zip(1u8..) {
        peer.tunnel_keys = vec![TunnelKey([byte; 32])];
    }
    (cluster, network, tasks)
}

#[test]
fn an_encrypted_network_has_a_tap_and_nothing_that_sends_in_clear() {
    let (cluster, network, [task, _]) = sealed();
    let desired = wanted(&cluster, 0);
    assert_eq!(desired.failures, []);
    let namespace = &desired.world.namespaces[&NamespaceKey::Network(network)];
    assert!(namespace.links.values().all(|link| !matches!(link.kind, LinkKind::Vxlan { .. })));
    let tap = &namespace.links[names::TAP];
    assert_eq!((tap.kind.clone(), tap.mtu, tap.suppresses_neighbours), (LinkKind::Tap, 1_390, true));
    let forwarding: Vec<_> = namespace.forwarding.iter().collect();
    let remote = (names::TAP.to_owned(), Mac([2, 0x42, 10, 1, 1, 11]));
    assert_eq!(forwarding, [(&remote, &crate::model::BEHIND_TAP)]);
    assert_eq!(desired.world.namespaces[&NamespaceKey::Sandbox(task)].links["eth0"].mtu, 1_390);
    let vni = cluster.networks.iter().find(|n| n.id == network).unwrap().vni;
    let dropped = elements(desired.world.host(), Family::Inet, "rswarm", "encrypted");
    assert_eq!(dropped, [((vni << 8).to_be_bytes().to_vec(), Value::None)]);
}

#[test]
fn a_node_that_cannot_encrypt_makes_no_encrypted_network_and_says_why() {
    let (cluster, network, [task, _]) = sealed();
    let mut facts = facts(&cluster, 0);
    facts.tunnel_problem = Some("port 51820/udp is in use by nc (pid 7)".into());
    let desired = desired(&cluster.assignments(0), &facts, &cluster.local(0));
    assert_eq!(
        desired.failures,
        [(
            Subject::Network(network),
            "network back is encrypted, and this node cannot encrypt: port 51820/udp is in use by nc (pid 7)"
                .to_owned()
        )]
    );
    let made = &desired.world.namespaces;
    assert!(!made.contains_key(&NamespaceKey::Network(network)) && !made.contains_key(&NamespaceKey::Sandbox(task)));
}

#[test]
fn nothing_is_sent_to_a_node_without_a_key() {
    let (mut cluster, network, _) = sealed();
    cluster.peers[1].tunnel_keys.clear();
    let desired = wanted(&cluster, 0);
    let expected = format!(
        "node {} has not published a tunnel key yet, so encrypted networks cannot reach it",
        cluster.peers[1].id
    );
    assert_eq!(desired.failures, [(Subject::Network(network), expected)]);
    assert!(desired.world.namespaces[&NamespaceKey::Network(network)].forwarding.is_empty());
}

#[test]
fn a_path_with_a_small_mtu_lowers_the_mtu_of_the_networks_that_use_it() {
    let mut cluster = Cluster::new(&nodes());
    let (back, front) = (cluster.network("back"), cluster.network("front"));
    let (web, db) = (cluster.service("web", &[back], &[]), cluster.service("db", &[front], &[]));
    let (behind, beside) = (cluster.task(web, 0), cluster.task(db, 0));
    cluster.task(web, 1);
    cluster.task(db, 2);
    let mut facts = facts(&cluster, 0);
    assert_eq!(needed_mtu(&cluster.assignments(0).networks, &facts), 1_500);
    let mut mtus = |narrow: &[(usize, u32)]| {
        facts.narrow_paths = narrow.iter().map(|(node, carries)| (cluster.peers[*node].id, *carries)).collect();
        let desired = desired(&cluster.assignments(0), &facts, &cluster.local(0));
        let of_task = |task| desired.world.namespaces[&NamespaceKey::Sandbox(task)].links["eth0"].mtu;
        let network = &desired.world.namespaces[&NamespaceKey::Network(back)];
        assert!(
            network.links.values().filter(|link| link.kind != LinkKind::Loopback).all(|l| l.mtu == of_task(behind))
        );
        (of_task(behind), of_task(beside), desired.world.host().links[names::INGRESS].mtu)
    };
    assert_eq!(mtus(&[]), (1_450, 1_450, 1_450));
    assert_eq!(mtus(&[(1, 1_400)]), (1_350, 1_450, 1_350), "every node is on the ingress network");
    assert_eq!(mtus(&[(1, 1_400), (2, 1_380)]), (1_350, 1_330, 1_330));
    assert_eq!(mtus(&[(1, 600)]), (1_280, 1_450, 1_280), "below, there would be no IPv6");
}

#[test]
fn a_host_with_a_small_mtu_still_has_ipv6() {
    let mut cluster = Cluster::new(&nodes());
    let (back, old) = (cluster.network("back"), cluster.network("old"));
    cluster.networks.last_mut().unwrap().blocks.truncate(1);
    let service = cluster.service("web", &[back, old], &[]);
    let task = cluster.task(service, 0);
    cluster.tasks[0].task.attachments[1].addresses.v6 = None;
    let mut facts = facts(&cluster, 0);
    // MTU of Tailscale's interface.
    facts.path_mtu = 1_280;
    let desired = desired(&cluster.assignments(0), &facts, &cluster.local(0));
    let sandbox = &desired.world.namespaces[&NamespaceKey::Sandbox(task)];
    assert_eq!((sandbox.links["eth0"].mtu, sandbox.links["eth1"].mtu), (1_280, 1_230));
    assert_eq!(desired.world.host().links[names::INGRESS].mtu, 1_280);
}

#[test]
fn an_mtu_too_small_for_ipv6_is_reported_with_the_numbers() {
    let (cluster, _, task) = on_local(NetworkDriver::Macvlan, on_parent("lan0"));
    let mut facts = facts(&cluster, 0);
    facts.parents = [("lan0".to_owned(), 1_200)].into();
    let found = desired(&cluster.assignments(0), &facts, &cluster.local(0)).failures;
    let expected = "interface lan0 has an MTU of 1200, but IPv6 on network local needs 1280; raise the MTU";
    assert_eq!(found, [(Subject::Task(task), expected.to_owned())]);
}

/// Returns a task on node 0, on a network that exists only on that node.
fn on_local(driver: NetworkDriver, edit: impl FnOnce(&mut AssignedNetwork)) -> (Cluster, NetworkId, TaskId) {
    let mut cluster = Cluster::new(&nodes());
    let service = cluster.service("one", &[], &[]);
    let task = cluster.task(service, 0);
    let network = cluster.local_network("local", driver, 0);
    edit(network);
    let id = network.id;
    (cluster, id, task)
}

fn on_parent(name: &str) -> impl FnOnce(&mut AssignedNetwork) {
    let parent = MacvlanParent { interface: name.into(), mode: MacvlanMode::Bridge };
    move |network| network.parent = Some(parent)
}

/// Returns the desired state of node 0 with an interface lan0 whose MTU is 1400.
fn with_lan(cluster: &Cluster) -> Desired {
    let mut facts = facts(cluster, 0);
    facts.parents = [("lan0".to_owned(), 1_400)].into();
    desired(&cluster.assignments(0), &facts, &cluster.local(0))
}

#[test]
fn a_bridge_network_has_no_device_that_leads_to_other_nodes() {
    let (cluster, network, task) = on_local(NetworkDriver::Bridge, |_| {});
    let desired = wanted(&cluster, 0);
    assert_eq!(desired.failures, []);
    let namespace = &desired.world.namespaces[&NamespaceKey::Network(network)];
    let port = names::network_veth(task);
    assert_eq!(namespace.links.keys().collect::<Vec<_>>(), ["br0", "lo", "rswhost", port.as_str()]);
    assert!(namespace.neighbours.is_empty() && namespace.forwarding.is_empty());
    let sandbox = &desired.world.namespaces[&NamespaceKey::Sandbox(task)];
    assert_eq!(sandbox.links["eth0"].mtu, 1_500);
    assert_eq!(sandbox.links["eth1"].kind, LinkKind::on_gateway());
    assert_eq!(elements(namespace, Family::Bridge, "rswarm", "senders4").len(), 1);
}

#[test]
fn the_host_and_an_earlier_container_use_their_addresses_on_a_bridge_unless_the_host_needs_the_subnet() {
    let (cluster, _, task) = on_local(NetworkDriver::Bridge, |_| {});
    let mut facts = facts(&cluster, 0);
    facts.earlier.insert(task);
    let ways = |facts: &HostFacts| {
        let world = desired(&cluster.assignments(0), facts, &cluster.local(0)).world;
        let ways = |namespace: &Namespace| {
            let direct =
                namespace.routes.iter().filter_map(|route| Some(format!("{} from {}", route.to, route.source?)));
            direct.collect::<Vec<_>>()
        };
        let gateways: Vec<_> = world.host().addresses.iter().map(|(_, net)| net.to_string()).collect();
        let own = ["10.1.1.1/24", "fd00:a:1:1::1/64"].map(|address| gateways.iter().any(|net| net == address));
        (own, ways(world.host()), ways(&world.namespaces[&NamespaceKey::Sandbox(task)]))
    };
    let of_host = [
        "10.1.1.0/24 from 10.1.1.1",
        "10.1.1.10/32 from 10.1.1.1",
        "fd00:a:1:1::/64 from fd00:a:1:1::1",
        "fd00:a:1:1::a/128 from fd00:a:1:1::1",
    ]
    .map(str::to_owned);
    let of_container = ["10.1.1.1/32 from 10.1.1.10", "fd00:a:1:1::1/128 from fd00:a:1:1::a"].map(str::to_owned);
    assert_eq!(ways(&facts), ([true; 2], of_host.to_vec(), of_container.to_vec()));
    let assignments = cluster.assignments(0);
    let lan: [IpNet; 2] = ["10.1.1.128/25", "10.0.0.0/8"].map(|net| net.parse().unwrap());
    facts.used_elsewhere = bridges::used_elsewhere(assignments.networks.iter(), &lan).collect();
    assert_eq!(ways(&facts), ([false, true], of_host[2..].to_vec(), of_container[1..].to_vec()));
}

#[test]
fn without_icc_the_bridge_leads_only_to_the_host() {
    let (cluster, network, _) = on_local(NetworkDriver::Bridge, |network| network.is_isolating = true);
    let desired = wanted(&cluster, 0);
    let namespace = &desired.world.namespaces[&NamespaceKey::Network(network)];
    assert!(namespace.tables[&names::guard_table()].chains.contains_key("apart"));
}

#[test]
fn a_container_with_all_capabilities_but_net_admin_is_not_trusted() {
    let mut cluster = Cluster::new(&[[10, 99, 0, 1].into()]);
    let service = cluster.service("app", &[], &[]);
    let task = cluster.task(service, 0);
    Arc::make_mut(&mut cluster.tasks[0].task.spec).task.container.cap_add.push("ALL".into());
    assert_eq!(self_managed::sandboxes(&cluster.assignments(0).tasks).collect::<Vec<_>>(), [task]);
    Arc::make_mut(&mut cluster.tasks[0].task.spec).task.container.cap_drop.push("NET_ADMIN".into());
    assert_eq!(self_managed::sandboxes(&cluster.assignments(0).tasks).count(), 0);
}

#[test]
fn a_container_with_net_admin_also_manages_the_sandbox_that_it_joins() {
    let mut cluster = Cluster::new(&[[10, 99, 0, 1].into()]);
    let service = cluster.service("app", &[], &[]);
    let [app, sidecar, _] = [(); 3].map(|()| cluster.task(service, 0));
    let spec = &mut Arc::make_mut(&mut cluster.tasks[1].task.spec).task;
    spec.container.cap_add.push("NET_ADMIN".into());
    spec.networks.push(NetworkAttachment { target: format!("container:{app}"), ..NetworkAttachment::default() });
    assert_eq!(self_managed::sandboxes(&cluster.assignments(0).tasks).collect::<Vec<_>>(), [sidecar, app]);
}

#[test]
fn a_macvlan_network_is_the_default_route_of_its_containers() {
    let (cluster, network, task) = on_local(NetworkDriver::Macvlan, on_parent("lan0"));
    let desired = with_lan(&cluster);
    assert_eq!(desired.failures, []);
    assert!(!desired.world.namespaces.contains_key(&NamespaceKey::Network(network)));
    let sandbox = &desired.world.namespaces[&NamespaceKey::Sandbox(task)];
    assert_eq!(sandbox.links.keys().collect::<Vec<_>>(), ["eth0", "lo"]);
    let kind = LinkKind::Macvlan { on: "lan0".into(), mode: MacvlanMode::Bridge };
    // The MTU of the parent is the limit.
    assert_eq!((&sandbox.links["eth0"].kind, sandbox.links["eth0"].mtu), (&kind, 1_400));
    let out: Vec<_> = sandbox.routes.iter().map(|r| (r.to.to_string(), r.via.unwrap().to_string())).collect();
    let both = [("0.0.0.0/0", "10.1.1.1"), ("::/0", "fd00:a:1:1::1")];
    assert_eq!(out, both.map(|(to, via)| (to.to_owned(), via.to_owned())));
    assert!(sandbox.rules.is_empty());
    // In a LAN, the kernel finds the neighbours itself.
    assert!(sandbox.neighbours.is_empty());
}

#[test]
fn beside_a_macvlan_network_the_gateway_carries_only_replies_to_its_own_traffic() {
    let (mut cluster, _, task) = on_local(NetworkDriver::Macvlan, on_parent("lan0"));
    cluster.local_network("front", NetworkDriver::Bridge, 0);
    let desired = with_lan(&cluster);
    let sandbox = &desired.world.namespaces[&NamespaceKey::Sandbox(task)];
    let out = sandbox.routes.iter().filter(|route| route.to.prefix_len() == 0).map(|r| (r.table, r.device.as_str()));
    assert_eq!(out.collect::<BTreeSet<_>>(), BTreeSet::from([(254, "eth0"), (4097, "eth2")]));
    let from: Vec<_> = sandbox.rules.iter().map(|rule| (rule.from.unwrap().to_string(), rule.table)).collect();
    assert_eq!(from, [("172.18.0.2".to_owned(), 4097), ("fd18::ac12:2".to_owned(), 4097)]);
}

#[test]
fn the_network_with_the_highest_priority_is_the_default_route() {
    let ways_out = |priority: &str| {
        let (mut cluster, _, task) = on_local(NetworkDriver::Macvlan, on_parent("lan0"));
        let front = cluster.local_network("front", NetworkDriver::Bridge, 0).id;
        let driver_opts = [(PRIORITY_OPTION.to_owned(), priority.to_owned())].into();
        let wanted = NetworkAttachment { target: front.to_string(), driver_opts, ..NetworkAttachment::default() };
        Arc::make_mut(&mut cluster.tasks[0].task.spec).task.networks.push(wanted);
        let sandbox = &with_lan(&cluster).world.namespaces[&NamespaceKey::Sandbox(task)];
        let out = sandbox.routes.iter().filter(|route| route.table == 254 && route.to.prefix_len() == 0);
        out.map(|route| route.device.clone()).collect::<BTreeSet<_>>()
    };
    assert_eq!(ways_out("-1"), ["eth0".to_owned()].into());
    assert_eq!(ways_out("0"), ["eth0".to_owned()].into());
    assert_eq!(ways_out("1"), ["eth1".to_owned()].into());
}

#[test]
fn an_internal_macvlan_network_has_no_default_route() {
    let (cluster, _, task) = on_local(NetworkDriver::Macvlan, |network| {
        on_parent("lan0")(network);
        network.internal = true;
    });
    let sandbox = &with_lan(&cluster).world.namespaces[&NamespaceKey::Sandbox(task)];
    assert!(sandbox.routes.is_empty() && sandbox.links.len() == 2);
}

#[test]
fn a_vlan_is_created_if_its_parent_exists_and_it_does_not() {
    let (cluster, ..) = on_local(NetworkDriver::Macvlan, on_parent("lan0.7"));
    let vlan = |facts: &HostFacts| {
        let desired = desired(&cluster.assignments(0), facts, &cluster.local(0));
        (desired.world.host().links.get("lan0.7").cloned(), desired.failures.len())
    };
    let mut facts = facts(&cluster, 0);
    assert_eq!(vlan(&facts), (None, 1));
    facts.parents.insert("lan0".into(), 1_400);
    let made = Link::new(LinkKind::Vlan { on: "lan0".into(), number: 7 }, None, 1_400);
    assert_eq!(vlan(&facts), (Some(made), 0));
    facts.parents.insert("lan0.7".into(), 1_400);
    assert_eq!(vlan(&facts), (None, 0));
}

#[test]
fn only_affected_sandboxes_are_recomputed() {
    let mut cluster = Cluster::new(&nodes());
    let front = cluster.network("front");
    let web = cluster.service("web", &[front], &[]);
    for _ in 0..50 {
        cluster.task(web, 0);
    }
    let mut planner = Planner::default();
    let mut last = Desired::default();
    let mut made_anew = |cluster: &Cluster| {
        let now = planner.desired(&cluster.assignments(0), &facts(cluster, 0), &cluster.local(0));
        let is_as_before = |key, now| last.world.namespaces.get(key).is_some_and(|known| known.is_shared_with(now));
        let others = now.world.namespaces.iter().filter(|(key, now)| !is_as_before(key, now));
        let count = others.filter(|(key, _)| matches!(key, NamespaceKey::Sandbox(_))).count();
        last = now;
        count
    };
    assert_eq!((made_anew(&cluster), made_anew(&cluster)), (50, 0));
    // The network is new on this node, and only the new task is on it.
    let back = cluster.network("back");
    let db = cluster.service("db", &[back], &[]);
    cluster.task(db, 0);
    assert_eq!(made_anew(&cluster), 1);
    // All tasks on the network can call the new service.
    cluster.service("api", &[front], &[]);
    assert_eq!(made_anew(&cluster), 50);
}
