use rswarm_types::examination::*;
use rswarm_types::host_network::HostNetwork;
use rswarm_types::network::{Network, SubnetBlock};
use rswarm_types::node::{NodeState, PortProblem};
use rswarm_types::spec::{Protocol, Role};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{ServiceId, TaskId};

use super::*;

const GIB: u64 = 1 << 30;
const OPEN: Echo = Echo { is_answered: true, is_heard: true };
const SHUT: Echo = Echo { is_answered: false, is_heard: false };
const HEARD: Echo = Echo { is_answered: false, is_heard: true };
const DAY_MS: u64 = 86_400_000;
const NOW: TimestampMs = TimestampMs(1_000_000);

fn path(node: u128) -> PathProbe {
    let echoes = Echoes { small: OPEN, full: OPEN };
    PathProbe {
        node: NodeId(node),
        underlay: echoes,
        overlay: echoes,
        gossip: Some(OPEN),
        gossip_stream: Some(true),
        tunnel: Some(OPEN),
        narrow: None,
        site: None,
    }
}

fn examination(node: u128, nodes: u128) -> Examination {
    Examination {
        at: NOW,
        took_ms: 100,
        managers: vec![ManagerReach { address: ([10, 0, 0, 1], 2377).into(), error: String::new() }],
        paths: (1..=nodes).filter(|other| *other != node).map(path).collect(),
        sizes: ProbeSizes { underlay: 1_500, overlay: 1_450 },
        disk: DiskProbe {
            path: "/var/lib/rswarm".into(),
            sync_us: 2_000,
            free_bytes: 9 * GIB,
            size_bytes: 20 * GIB,
            error: String::new(),
        },
        names: NamesProbe { asked: 1, problems: Vec::new() },
        gossip: Some(GossipState { is_running: true, dead: Vec::new() }),
        certificate: Some(Validity { from: TimestampMs(0), to: TimestampMs(90 * DAY_MS) }),
        ..Examination::default()
    }
}

fn standing(lacks: u64, silent_ms: u64, behind_ms: u64) -> Standing {
    Standing { lacks, silent_ms: Some(silent_ms), behind_ms }
}

/// Returns three healthy nodes, n1 to n3, which are all managers.
fn healthy() -> Observed {
    let node = |id: u128| {
        let mut node = Node { id: NodeId(id), ..Node::default() };
        node.description.hostname = format!("n{id}");
        node.description.control_address = Some(([10, 0, 0, u8::try_from(id).unwrap()], 2377).into());
        node.status.state = NodeState::Ready;
        node.membership.role = Role::Manager;
        node.membership.member = MemberId(u64::try_from(id).unwrap());
        (node.id, Arc::new(node))
    };
    let examined = |id: u128| Examined {
        node: NodeId(id),
        asked: NOW,
        answered: TimestampMs(NOW.0 + 150),
        examination: Ok(examination(id, 3)),
    };
    let mut service = Service { id: ServiceId(1), ..Service::default() };
    Arc::make_mut(&mut service.spec).name = "web".into();
    Observed {
        nodes: (1..=3).map(node).collect(),
        services: vec![Arc::new(service)],
        voters: (1..=3).map(MemberId).collect(),
        progress: [(MemberId(2), standing(3, 40, 0)), (MemberId(3), standing(0, 40, 0))].into(),
        data_path_port: 4789,
        encrypted_port: 51820,
        examined: (1..=3).map(examined).collect(),
        now: NOW,
        ..Observed::default()
    }
}

fn found(observed: &mut Observed, node: usize) -> &mut Examination {
    observed.examined[node - 1].examination.as_mut().unwrap()
}

fn node(observed: &mut Observed, node: u128) -> &mut Node {
    Arc::make_mut(observed.nodes.get_mut(&NodeId(node)).unwrap())
}

/// Returns the measurements that node `from` made of its path to `to`.
fn way(observed: &mut Observed, from: usize, to: u128) -> &mut PathProbe {
    found(observed, from).paths.iter_mut().find(|path| path.node == NodeId(to)).unwrap()
}

fn tasks(number: u128, state: TaskState, error: &str) -> Vec<Arc<Task>> {
    let task = |id| {
        let mut task = Task { id: TaskId(id), service: ServiceId(1), node: Some(NodeId(2)), ..Task::default() };
        (task.desired, task.status.state, task.status.at) = (DesiredState::Running, state, NOW);
        task.status.error = error.into();
        Arc::new(task)
    };
    (0..number).map(task).collect()
}

/// Checks that `change` causes exactly one finding, and that its text contains all of `words`.
fn check(change: impl FnOnce(&mut Observed), code: &str, is_fault: bool, nodes: &[&str], words: &[&str]) {
    let mut observed = healthy();
    change(&mut observed);
    let findings = diagnose(&observed).findings;
    let codes: Vec<_> = findings.iter().map(|f| f.code.as_str()).collect();
    assert_eq!(codes, [code], "{findings:#?}");
    let finding = &findings[0];
    assert_eq!(
        (finding.is_fault, finding.nodes.as_slice()),
        (is_fault, nodes.map_to_owned().as_slice()),
        "{finding:?}"
    );
    let text = format!("{}\n{}", finding.problem, finding.advice);
    for word in words {
        assert!(text.contains(word), "{word:?} is not in {text}");
    }
    assert!(!finding.advice.is_empty());
}

trait Owned {
    fn map_to_owned(&self) -> Vec<String>;
}

impl Owned for &[&str] {
    fn map_to_owned(&self) -> Vec<String> {
        self.iter().map(|s| (*s).to_owned()).collect()
    }
}

#[test]
fn a_healthy_cluster_has_no_finding_and_every_check_names_its_subject() {
    let diagnosis = diagnose(&healthy());
    assert_eq!(diagnosis.findings, []);
    assert_eq!(diagnosis.summaries.keys().copied().collect::<Vec<_>>(), Check::ALL);
    assert_eq!(diagnosis.summaries[&Check::DataPath], "3 pairs, both ways");
}

#[test]
fn a_network_that_overlaps_host_addresses_is_reported_once_for_all_hosts() {
    let ingress = |o: &mut Observed, part: HostNetwork| {
        let [subnet, range] = ["10.0.0.0/24"; 2].map(|net| net.parse().unwrap());
        let block = SubnetBlock { subnet, gateway: [10, 0, 0, 1].into(), range };
        let mut network = Network { blocks: vec![block], ..Network::default() };
        (network.spec.name, network.spec.ingress) = ("ingress".into(), true);
        o.networks = vec![Arc::new(network)];
        for node in [1, 2] {
            found(o, node).network = part.clone();
        }
    };
    let route = HostNetwork { routes: vec!["10.0.0.0/25".parse().unwrap()], ..HostNetwork::default() };
    let words = ["on n1, n2, the route to 10.0.0.0/25", "rswarm network update --subnet auto ingress"];
    check(|o| ingress(o, route), "subnet-clash", false, &["n1", "n2"], &words);
    let gateway = HostNetwork { gateways: vec![[10, 0, 0, 1].into()], ..HostNetwork::default() };
    check(|o| ingress(o, gateway), "subnet-clash", true, &["n1", "n2"], &["the gateway 10.0.0.1 is in subnet"]);
}

#[test]
fn a_blocked_path_is_reported_with_its_direction_and_what_still_passes() {
    let shut = Echoes { small: SHUT, full: SHUT };
    let both = |o: &mut Observed| {
        (way(o, 1, 2).overlay, way(o, 2, 1).overlay) = (shut, shut);
    };
    check(
        both,
        "vxlan-blocked",
        true,
        &["n1", "n2"],
        &["UDP 4789", "between n1 and n2", "other packets pass", "allow UDP port 4789"],
    );
    let nothing = |o: &mut Observed| {
        both(o);
        (way(o, 1, 2).underlay, way(o, 2, 1).underlay) = (shut, shut);
        (way(o, 1, 2).gossip, way(o, 2, 1).gossip) = (Some(SHUT), Some(SHUT));
    };
    check(nothing, "no-path", true, &["n1", "n2"], &["nothing passes between n1 and n2", "ip route get"]);
    // n2 receives packets from n1, but its replies do not arrive. Only the direction from n2 to n1 is blocked.
    let one_way = |o: &mut Observed| {
        both(o);
        way(o, 2, 1).overlay = Echoes { small: HEARD, full: HEARD };
    };
    check(one_way, "vxlan-one-way", true, &["n1", "n2"], &["one way, from n2 to n1"]);
    let nothing_one_way = |o: &mut Observed| {
        one_way(o);
        (way(o, 1, 2).underlay, way(o, 1, 2).gossip) = (shut, Some(SHUT));
        way(o, 2, 1).gossip = Some(HEARD);
        way(o, 2, 1).underlay = Echoes { small: HEARD, full: HEARD };
    };
    check(nothing_one_way, "path-one-way", true, &["n1", "n2"], &["nothing passes one way, from n2 to n1"]);
}

#[test]
fn unanswered_pings_are_no_finding_while_both_hosts_reach_each_other() {
    let mut observed = healthy();
    let heard = Echoes { small: HEARD, full: HEARD };
    for (from, to) in [(1, 2), (2, 1)] {
        (way(&mut observed, from, to).overlay, way(&mut observed, from, to).underlay) = (heard, heard);
    }
    assert_eq!(diagnose(&observed).findings, []);
    // A host that blocks pings causes no finding either, as long as VXLAN packets pass.
    let shut = Echoes { small: SHUT, full: SHUT };
    for (from, to) in [(1, 2), (2, 1)] {
        way(&mut observed, from, to).underlay = shut;
    }
    assert_eq!(diagnose(&observed).findings, []);
}

#[test]
fn a_path_that_drops_large_packets_is_distinguished_from_one_that_fragments_them() {
    let lost = |o: &mut Observed| {
        (way(o, 1, 3).overlay.full, way(o, 3, 1).overlay.full) = (SHUT, HEARD);
    };
    check(lost, "path-mtu", true, &["n1", "n3"], &["1450 bytes are lost from n3 to n1", "1500"]);
    let cut_up = |o: &mut Observed| {
        (way(o, 1, 3).underlay.full, way(o, 3, 1).underlay.full) = (SHUT, SHUT);
    };
    let narrow = |o: &mut Observed| {
        cut_up(o);
        (way(o, 1, 3).narrow, way(o, 3, 1).narrow) = (Some(1_400), Some(1_396));
    };
    check(narrow, "path-narrow", false, &["n1", "n3"], &["up to 1396 bytes", "need 1500", "reduced by 104"]);
    check(cut_up, "path-fragments", false, &["n1", "n3"], &["1500 bytes are fragmented between n1 and n3"]);
}

#[test]
fn unlisted_pairs_are_a_fault_only_if_one_of_them_has_a_fault() {
    let examined = |id: u128| {
        let mut examination = examination(id, 143);
        examination.paths.iter_mut().for_each(|path| path.underlay.full = SHUT);
        Examined { node: NodeId(id), asked: NOW, answered: TimestampMs(NOW.0 + 150), examination: Ok(examination) }
    };
    let mut observed = Observed { examined: (1..=143).map(examined).collect(), ..healthy() };
    let is_fault = |observed: &Observed| {
        diagnose(observed)
            .findings
            .iter()
            .find(|finding| finding.code.as_str() == "paths-unlisted")
            .map(|it| it.is_fault)
    };
    assert_eq!(is_fault(&observed), Some(false));
    way(&mut observed, 142, 143).overlay.full = SHUT;
    way(&mut observed, 143, 142).overlay.full = SHUT;
    assert_eq!(is_fault(&observed), Some(true));
}

#[test]
fn an_unreachable_manager_is_reported_once_with_all_nodes_that_tried() {
    let refuse = |o: &mut Observed| {
        for node in [2, 3] {
            found(o, node).managers[0].error = "no answer within 2s".into();
        }
    };
    check(refuse, "control-port", true, &["n2", "n3"], &["10.0.0.1:2377", "from n2, n3", "allow TCP port 2377"]);
}

#[test]
fn problems_that_a_node_measures_itself_are_reported() {
    check(|o| found(o, 2).at = TimestampMs(NOW.0 - 900), "clock-skew", false, &["n2"], &["at least 900 ms"]);
    // The node measured for 100 ms, and its reply arrived 150 ms after the request.
    check(|o| found(o, 2).at = TimestampMs(NOW.0 + 1_050), "clock-skew", false, &["n2"], &["at least 1000 ms"]);
    check(|o| found(o, 2).at = TimestampMs(NOW.0 + 90_050), "clock-skew", true, &["n2"], &["certificates", "set-ntp"]);
    check(|o| found(o, 3).disk.sync_us = 250_000, "disk-slow", false, &["n3"], &["250 ms", "/var/lib/rswarm"]);
    check(|o| found(o, 3).disk.free_bytes = 1 << 20, "disk-full", true, &["n3"], &["1 MiB free", "rswarm image ls"]);
    check(|o| found(o, 3).disk.free_bytes = 100 << 20, "disk-low", false, &["n3"], &["100 MiB left"]);
    check(|o| found(o, 3).disk.error = "Read-only".into(), "disk-error", true, &["n3"], &["Read-only", "dmesg"]);
    check(|o| found(o, 1).has_foreign_drop = true, "foreign-drop", true, &["n1"], &["iptables-legacy -I FORWARD"]);
    check(|o| found(o, 1).unseen.push("kernel state: busy".into()), "unseen", true, &["n1"], &["kernel state: busy"]);
    let name = |is_answered| NameProblem {
        task: TaskId(7),
        name: "web".into(),
        reason: "no answer within 1000 ms".into(),
        is_answered,
    };
    check(
        |o| found(o, 1).names.problems = vec![name(false); 2],
        "dns-silent",
        true,
        &["n1"],
        &["2 containers", "looked up web"],
    );
    check(
        |o| found(o, 1).names.problems = vec![name(true)],
        "dns-wrong",
        true,
        &["n1"],
        &["1 container could not resolve"],
    );
}

#[test]
fn each_kind_of_kernel_problem_has_a_code_and_a_repaired_one_is_only_a_warning() {
    let mut codes = BTreeSet::new();
    for kind in [
        KernelKind::Setting,
        KernelKind::Interface,
        KernelKind::Address,
        KernelKind::Route,
        KernelKind::Neighbour,
        KernelKind::Forwarding,
        KernelKind::Ruleset,
        KernelKind::Namespace,
        KernelKind::Netd,
    ] {
        let mut observed = healthy();
        let differs = |n: u64, repaired_ms| {
            let what = format!("thing {n}");
            KernelDifference { kind, what, repaired_ms, refused: String::new() }
        };
        found(&mut observed, 1).kernel = (0..5).map(|n| differs(n, Some(3_000 + n))).collect();
        let diagnosis = diagnose(&observed);
        assert_eq!(diagnosis.findings.len(), 1);
        let finding = &diagnosis.findings[0];
        assert!(
            !finding.is_fault && finding.problem.contains("repaired 3 s ago: thing 0, thing 1, thing 2 and 2 more"),
            "{finding:?}"
        );
        codes.insert(finding.code.as_str());
        found(&mut observed, 1).kernel.push(differs(9, None));
        let finding = &diagnose(&observed).findings[0];
        assert!(finding.is_fault && finding.problem.contains("the kernel state on n1 is wrong: "), "{finding:?}");
        // If the kernel itself refuses the repair, the advice must not blame another program.
        let mut observed = healthy();
        let refused = "the kernel refused: Operation not supported".to_owned();
        found(&mut observed, 1).kernel.push(KernelDifference { refused, ..differs(9, None) });
        let finding = &diagnose(&observed).findings[0];
        assert_eq!((finding.code.as_str(), finding.is_fault), ("kernel-refused", true));
        assert!(finding.problem.ends_with("cannot be repaired: the kernel refused: Operation not supported"));
        assert!(!finding.advice.contains("firewall") && !finding.advice.contains("another program"), "{finding:?}");
        let mut observed = healthy();
        let refused = "the kernel refused: Address already in use (os error 98)".to_owned();
        found(&mut observed, 1).kernel.push(KernelDifference { refused, ..differs(9, None) });
        assert_eq!(diagnose(&observed).findings[0].code.as_str(), "vxlan-port-taken");
    }
    assert_eq!(codes.len(), 9);
}

#[test]
fn lost_nodes_and_managers_are_reported() {
    let silent = |o: &mut Observed| o.examined[1].examination = Err("it did not answer within 6.5s".into());
    check(silent, "node-silent", true, &["n2"], &["n2 is ready but could not be examined: it did not answer"]);
    let worker_down = |o: &mut Observed| {
        (node(o, 3).status.state, node(o, 3).membership) = (NodeState::Down, Default::default());
        node(o, 2).membership = Default::default();
        o.voters = [MemberId(1)].into();
        o.examined.pop();
    };
    check(worker_down, "node-down", true, &["n3"], &["n3 is down", "rswarm node rm --force n3"]);

    let mut observed = healthy();
    node(&mut observed, 3).status.state = NodeState::Down;
    observed.examined.pop();
    for other in [1, 2] {
        let address = ([10, 0, 0, 3], 2377).into();
        found(&mut observed, other).managers.push(ManagerReach { address, error: "no answer".into() });
    }
    let findings = diagnose(&observed).findings;
    let codes: Vec<_> = findings.iter().map(|f| f.code.as_str()).collect();
    assert_eq!(codes, ["node-down", "quorum-at-risk"], "a closed port of a node that is down says nothing new");
    assert!(findings[1].problem.contains("1 of 3 managers unreachable: n3; if one more fails"), "{findings:?}");

    check(
        |o| {
            o.voters.extend([MemberId(4), MemberId(5)]);
            o.progress.insert(MemberId(2), standing(0, 9_000, 0));
        },
        "manager-lost",
        false,
        &["n2"],
        &["1 of 5 managers unreachable: n2; the cluster survives 1 more failure"],
    );
    for (lacks, behind_ms) in [(5_000, 100), (420, 4_000)] {
        check(
            |o| o.progress.extend([(MemberId(2), standing(lacks, 9, behind_ms))]),
            "manager-lags",
            false,
            &["n2"],
            &[&format!("{lacks} log entries")],
        );
    }
    let learns = |o: &mut Observed| {
        o.voters.remove(&MemberId(3));
        o.progress.extend([(MemberId(3), standing(420, 9, 100))]);
    };
    check(
        learns,
        "manager-waits",
        false,
        &["n3"],
        &["has no vote yet: it is missing 420 log entries", "node demote n3"],
    );
}

#[test]
fn unschedulable_services_and_taken_ports_are_reported() {
    let unplaced = |o: &mut Observed| o.tasks = tasks(1, TaskState::Pending, "no suitable node");
    check(unplaced, "task-unplaced", true, &[], &["no suitable node"]);
    let taken = PortProblem { port: 8080, protocol: Protocol::Tcp, reason: "address in use".into() };
    let take = |o: &mut Observed| node(o, 3).description.port_problems.push(taken);
    check(take, "port-taken", true, &["n3"], &["published port 8080/tcp: address in use", "ss -lnp 'sport = :8080'"]);
}

#[test]
fn a_blocked_gossip_port_and_a_live_node_considered_dead_are_reported() {
    let datagrams = |o: &mut Observed| {
        (way(o, 1, 2).gossip, way(o, 2, 1).gossip) = (Some(SHUT), Some(HEARD));
    };
    check(
        datagrams,
        "gossip-blocked",
        true,
        &["n1", "n2"],
        &["UDP 7946 is blocked from n2 to n1", "allow UDP and TCP"],
    );
    let streams = |o: &mut Observed| way(o, 1, 2).gossip_stream = Some(false);
    check(streams, "gossip-blocked", true, &["n1", "n2"], &["TCP 7946 is blocked from n1 to n2"]);
    let both = |o: &mut Observed| {
        for (from, to) in [(1, 2), (2, 1)] {
            (way(o, from, to).gossip, way(o, from, to).gossip_stream) = (Some(SHUT), Some(false));
        }
    };
    check(both, "gossip-blocked", true, &["n1", "n2"], &["UDP and TCP 7946 is blocked between n1 and n2"]);
    let dead = |o: &mut Observed| {
        for node in [1, 2] {
            found(o, node).gossip.as_mut().unwrap().dead.push(NodeId(3));
        }
    };
    check(dead, "gossip-dead", true, &["n3", "n1", "n2"], &["gossip on n1, n2 considers it dead", "7946 between n3"]);
    let off = |o: &mut Observed| {
        found(o, 3).gossip.as_mut().unwrap().is_running = false;
        for other in [1, 2] {
            way(o, 3, other as u128).gossip = None;
            way(o, other, 3).gossip = Some(SHUT);
        }
    };
    check(off, "gossip-off", true, &["n3"], &["gossip is not running on n3", "sport = :7946"]);
    let gone = |o: &mut Observed| {
        (node(o, 3).status.state, node(o, 3).membership) = (NodeState::Down, Default::default());
        o.voters.remove(&MemberId(3));
        found(o, 1).gossip.as_mut().unwrap().dead.push(NodeId(3));
        o.examined.pop();
    };
    check(gone, "node-down", true, &["n3"], &["n3 is down"]);
}

#[test]
fn a_blocked_tunnel_is_reported_unless_all_traffic_is_blocked() {
    let tunnel = |o: &mut Observed| {
        (way(o, 1, 2).tunnel, way(o, 2, 1).tunnel) = (Some(SHUT), Some(SHUT));
    };
    check(tunnel, "tunnel-blocked", true, &["n1", "n2"], &["UDP 51820 is blocked between n1 and n2", "encrypted"]);
    let mut trying = Observed { has_idle_tunnels: true, ..healthy() };
    tunnel(&mut trying);
    assert_eq!(diagnose(&trying).findings, [], "no traffic uses the tunnel yet");
    let none = |o: &mut Observed| {
        (way(o, 1, 2).tunnel, way(o, 2, 1).tunnel) = (None, None);
    };
    let mut observed = healthy();
    none(&mut observed);
    assert_eq!(diagnose(&observed).findings, [], "they share no encrypted network");
    let nothing = |o: &mut Observed| {
        tunnel(o);
        let shut = Echoes { small: SHUT, full: SHUT };
        for (from, to) in [(1, 2), (2, 1)] {
            let path = way(o, from, to);
            (path.underlay, path.overlay, path.gossip, path.gossip_stream) = (shut, shut, Some(SHUT), Some(false));
        }
    };
    check(nothing, "no-path", true, &["n1", "n2"], &["nothing passes between n1 and n2"]);
}

#[test]
fn overdue_certificates_and_mixed_versions_are_reported() {
    let shift = |o: &mut Observed, days: u64| {
        // Move the time forward, so that the certificates' validity periods start after 1970.
        o.now = TimestampMs(NOW.0 + 200 * DAY_MS);
        for (node, rest) in [(1, 60), (2, days), (3, 60)] {
            let to = o.now.0 + rest * DAY_MS;
            found(o, node).certificate = Some(Validity { from: TimestampMs(to - 90 * DAY_MS), to: TimestampMs(to) });
        }
    };
    check(|o| shift(o, 12), "certificate-ends", false, &["n2"], &["n2 expires in 12 days and was not renewed"]);
    check(|o| shift(o, 1), "certificate-ends", true, &["n2"], &["expires in 24 hours"]);
    check(|o| shift(o, 0), "certificate-ends", true, &["n2"], &["has expired", "journalctl"]);
    let mut observed = healthy();
    shift(&mut observed, 18);
    let diagnosis = diagnose(&observed);
    assert_eq!(diagnosis.findings, [], "it may be renewed until four fifths of its life");
    assert_eq!(diagnosis.summaries[&Check::Certificates], "3 nodes, the first expires in 18 days");

    let skew = |o: &mut Observed| node(o, 3).description.engine_version = "9.9.9".into();
    let old = |o: &mut Observed| node(o, 3).description.feature_range = (1, rswarm_types::level::FLOOR);
    check(old, "feature-level", false, &["n3"], &["uses feature level 0 of", ": n3 runs", "upgrade"]);
    check(skew, "version-skew", false, &["n1", "n2", "n3"], &["9.9.9 on n3", "newest"]);
}

#[test]
fn each_pair_without_the_fast_path_is_explained_and_is_no_finding() {
    let mut observed = healthy();
    let counted = |name: &str, is_fast, frames| FrameCount { name: name.into(), is_fast, frames };
    found(&mut observed, 1).fast_path = Some(FastPathState {
        containers_with_tables: 1,
        counts: vec![counted("sent", true, 70), counted("too-large", false, 2), counted("refused", false, 0)],
        ..FastPathState::default()
    });
    let counts = vec![counted("received", true, 30), counted("too-large", false, 1)];
    found(&mut observed, 2).fast_path =
        Some(FastPathState { why_no_hooks: "no cgroup".into(), counts, ..FastPathState::default() });
    found(&mut observed, 3).fast_path =
        Some(FastPathState { why_off: "turned off".into(), ..FastPathState::default() });
    assert!(diagnose(&observed).summaries[&Check::FastPath].starts_with("2 of 3 nodes, 1 of 3 pairs; "));
    let detours = [2, 3].map(|node| Detour { node: NodeId(node), reason: "a VPN".into() });
    found(&mut observed, 1).fast_path.as_mut().unwrap().detours = detours.into();
    let diagnosis = diagnose(&observed);
    assert!(diagnosis.summaries[&Check::FastPath].starts_with("2 of 3 nodes, 0 of 3 pairs; "));
    let expected = [
        "n3: all frames use the bridge: turned off",
        "n1: frames to and from n2, n3 use the bridge: a VPN",
        "n2: nftables translates virtual addresses: no cgroup",
        "n1: nftables translates virtual addresses in 1 container: started without the fast path, or SCTP is in use",
        "frames on the fast path: 100; left to the bridge: 3 too-large",
    ];
    assert_eq!(diagnosis.details[&Check::FastPath], expected);
    assert_eq!(diagnosis.findings, []);
}

#[test]
fn a_node_that_timed_out_is_not_said_to_have_no_fast_path() {
    let mut observed = healthy();
    for node in 1..=2 {
        found(&mut observed, node).fast_path = Some(FastPathState::default());
    }
    found(&mut observed, 3).unseen = vec!["container networks: no result within 5s".into()];
    let diagnosis = diagnose(&observed);
    assert!(diagnosis.summaries[&Check::FastPath].starts_with("2 of 2 nodes, 1 of 1 pair; "));
    assert_eq!(diagnosis.details[&Check::FastPath], ["n3: unknown: the examination did not finish in time"]);
}
