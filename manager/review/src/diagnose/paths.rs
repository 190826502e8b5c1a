//! Finds problems on the paths between nodes: the managers' control port, the data path and its MTU, gossip, and
//! encrypted tunnels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rswarm_types::NodeId;
use rswarm_types::examination::{Echo, Echoes, Examination, PathProbe};
use rswarm_types::finding::Code;
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::message::Cause;
use rswarm_types::node::NodeState;
use rswarm_types::sort::CollectExt;

use super::{Check, Diagnosis, Finding, Observed, count};

/// The minimum MTU of IPv6 links, which every path should support.
const SMALL_MTU: u32 = 1_280;
/// Number of findings after which further pairs are only counted. One firewall rule can affect all pairs of a large
/// cluster.
const FINDINGS_MAX: usize = 10_000;

pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    control_port(observed, diagnosis);
    let nodes: BTreeMap<NodeId, &Examination> =
        observed.examinations().map(|(e, found)| (e.node, found)).collect_tree();
    let (mut pairs, mut gossips, mut tunnels) = (0, 0, 0);
    let (mut unproved, mut has_only_handshakes) = (BTreeMap::<Check, usize>::new(), false);
    let (mut measured, mut unlisted, mut has_unlisted_fault) = (BTreeSet::new(), 0, false);
    for (&one, found) in &nodes {
        let others = found.paths.iter().map(|path| path.node).filter(|other| *other != one);
        measured.extend(others.map(|other| (one.min(other), one.max(other))));
    }
    for (one, other) in &measured {
        let Some((found, there)) = nodes.get(one).zip(nodes.get(other)) else { continue };
        let (way, back) = (probe(found, *other), probe(there, *one));
        pairs += 1;
        let pair = Pair {
            one: observed.name(*one),
            other: observed.name(*other),
            way: way.unwrap_or_default(),
            back: back.unwrap_or_default(),
            overlay_bytes: found.sizes.overlay.min(there.sizes.overlay),
            underlay_bytes: found.sizes.underlay.max(there.sizes.underlay),
            port: observed.data_path_port,
            encrypted_port: observed.encrypted_port,
            is_far: observed
                .node(*one)
                .zip(observed.node(*other))
                .is_some_and(|(one, other)| one.is_far_from(other, observed.encrypts_public)),
        };
        let mut findings = pair.judge();
        let routed = [one, other].into_iter().find_map(|id| Some((observed.name(*id), observed.node(*id)?.router()?)));
        for finding in
            findings.iter_mut().filter(|finding| finding.is_fault && finding.check == Check::DataPath && !pair.is_far)
        {
            if let Some((name, router)) = &routed {
                finding.advice = format!(
                    "{name} is behind a router ({router}); give it its own site: rswarm node update --site NAME {name}; or else {}",
                    finding.advice
                );
            }
        }
        let lacks_port =
            |e: &Examination| e.kernel.iter().any(|difference| Cause::VxlanPortTaken.is_in(&difference.refused));
        if lacks_port(found) || lacks_port(there) {
            // Another program uses the VXLAN port on one of the nodes. Do not blame a firewall for this.
            findings.retain(|finding| finding.code != Code::VxlanBlocked);
        }
        if observed.has_idle_tunnels && !pair.is_far {
            // No traffic depends on this tunnel yet, and the warning about clear text names its port.
            findings.retain(|finding| finding.code != Code::TunnelBlocked);
        }
        gossips += usize::from(pair.way.gossip.is_some() || pair.back.gossip.is_some());
        tunnels += usize::from(pair.way.tunnel.is_some() || pair.back.tunnel.is_some());
        has_only_handshakes |= !pair.is_far && pair.way.tunnel.is_some();
        for check in pair.unproved().filter(|check| findings.iter().all(|finding| finding.check != *check)) {
            *unproved.entry(check).or_default() += 1;
        }
        if diagnosis.findings.len() < FINDINGS_MAX {
            diagnosis.findings.extend(findings);
        } else {
            unlisted += usize::from(!findings.is_empty());
            has_unlisted_fault |= findings.iter().any(|finding| finding.is_fault);
        }
    }
    if unlisted > 0 {
        diagnosis.findings.push(Finding {
            code: Code::PathsUnlisted,
            check: Check::DataPath,
            object: "cluster".into(),
            is_fault: has_unlisted_fault,
            nodes: Vec::new(),
            problem: format!("the problems of {} of nodes are not listed", count(unlisted, "further pair")),
            advice: "solve the listed problems, and run rswarm doctor again".into(),
        });
    }
    diagnosis.summaries.insert(Check::Gossip, format!("{}, both ways", count(gossips, "pair")));
    let tunnels = match tunnels {
        0 => "no encrypted network between nodes".to_owned(),
        tunnels => format!("{}, both ways", count(tunnels, "pair")),
    };
    diagnosis.summaries.insert(Check::Tunnels, tunnels);
    silence(observed, &nodes, diagnosis);
    diagnosis.summaries.insert(Check::DataPath, format!("{}, both ways", count(pairs, "pair")));
    let largest = nodes.values().map(|e| e.sizes.overlay).max().unwrap_or(0);
    diagnosis.summaries.insert(Check::PathMtu, format!("{}, up to {largest} bytes inside", count(pairs, "pair")));
    if has_only_handshakes {
        diagnosis.details.entry(Check::Tunnels).or_default().push("within a site, only handshakes are checked".into());
    }
    for (check, left) in unproved {
        diagnosis.summaries.insert(check, format!("not proved for {left} of {}", count(pairs, "pair")));
        diagnosis.unproved.insert(check);
    }
}

fn probe(from: &Examination, to: NodeId) -> Option<PathProbe> {
    from.paths.iter().find(|path| path.node == to).copied()
}

/// Reports nodes whose gossip does not run, and nodes that gossip wrongly considers dead.
fn silence(observed: &Observed, nodes: &BTreeMap<NodeId, &Examination>, diagnosis: &mut Diagnosis) {
    let mut accusers: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for (other, there) in nodes {
        for dead in there.gossip.iter().flat_map(|gossip| &gossip.dead) {
            accusers.entry(*dead).or_default().insert(*other);
        }
    }
    for (node, found) in nodes {
        let name = observed.name(*node);
        if found.gossip.as_ref().is_some_and(|gossip| !gossip.is_running) {
            diagnosis.findings.push(Finding {
                code: Code::GossipOff,
                check: Check::Gossip,
                object: String::new(),
                is_fault: true,
                problem: format!("gossip is not running on {name}: the cluster notices later when a node dies"),
                advice: format!(
                    "on {name}: ss -lnptu 'sport = :{GOSSIP_PORT}' shows which program uses the port; journalctl -u rswarm"
                ),
                nodes: vec![name],
            });
            continue;
        }
        let by: Vec<String> = accusers.get(node).into_iter().flatten().map(|other| observed.name(*other)).collect();
        if !by.is_empty() {
            let who = by.join(", ");
            diagnosis.findings.push(Finding {
                code: Code::GossipDead,
                check: Check::Gossip,
                object: String::new(),
                is_fault: true,
                problem: format!(
                    "{name} answers its manager, but gossip on {who} considers it dead: its tasks get no new connections from there"
                ),
                advice: format!(
                    "allow UDP and TCP port {GOSSIP_PORT} between {name} and {who}; the node is then considered alive within seconds"
                ),
                nodes: std::iter::once(name).chain(by).collect(),
            });
        }
    }
}

fn control_port(observed: &Observed, diagnosis: &mut Diagnosis) {
    // Nodes that are down and managers that do not run are reported elsewhere.
    let mut runs: BTreeMap<SocketAddr, bool> = BTreeMap::new();
    for node in observed.nodes.values() {
        let Some(address) = node.description.control_address else { continue };
        let is_running = node.status.state == NodeState::Ready && node.description.manager_trouble.is_empty();
        runs.entry(address).or_insert(is_running);
    }
    let is_up = |address: SocketAddr| runs.get(&address) != Some(&false);
    let mut refused: BTreeMap<SocketAddr, (Vec<String>, String)> = BTreeMap::new();
    let mut tried = 0;
    for (examined, found) in observed.examinations() {
        for reach in &found.managers {
            tried += 1;
            if !reach.error.is_empty() && is_up(reach.address) {
                let (nodes, error) = refused.entry(reach.address).or_default();
                nodes.push(observed.name(examined.node));
                error.clone_from(&reach.error);
            }
        }
    }
    diagnosis.summaries.insert(Check::ControlPort, count(tried, "connection"));
    for (address, (nodes, error)) in refused {
        let (from, port) = (nodes.join(", "), address.port());
        diagnosis.findings.push(Finding {
            code: Code::ControlPort,
            check: Check::ControlPort,
            object: format!("manager {address}"),
            is_fault: true,
            nodes,
            problem: format!("the manager at {address} cannot be reached from {from}: {error}"),
            advice: format!("allow TCP port {port} in the firewalls between {from} and {}", address.ip()),
        });
    }
}

/// Two nodes, with the measurements of the paths between them.
struct Pair {
    one: String,
    other: String,
    /// Results of the probes between the two nodes, as `one` reported them.
    way: PathProbe,
    /// Results of the probes between the two nodes, as `other` reported them.
    back: PathProbe,
    overlay_bytes: u32,
    underlay_bytes: u32,
    port: u16,
    encrypted_port: u16,
    /// The nodes are at different sites, so all probes have used the tunnel.
    is_far: bool,
}

/// Whether packets arrive from the first node of a pair at the other one (`way`), and in the opposite direction
/// (`back`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Open {
    way: bool,
    back: bool,
}

impl Open {
    fn of(way: Echo, back: Echo) -> Self {
        // A reply proves that both directions work. A request that arrived proves one direction.
        let is_answered = way.is_answered || back.is_answered;
        Self { way: is_answered || back.is_heard, back: is_answered || way.is_heard }
    }

    fn is_whole(self) -> bool {
        self.way && self.back
    }

    fn is_shut(self) -> bool {
        !self.way && !self.back
    }
}

impl Pair {
    /// Returns the checks whose probes did not pass in both directions.
    fn unproved(&self) -> impl Iterator<Item = Check> {
        let fails = |of: fn(&PathProbe) -> Option<Echo>| {
            let (way, back) = (of(&self.way), of(&self.back));
            way.or(back).is_some() && !Open::of(way.unwrap_or_default(), back.unwrap_or_default()).is_whole()
        };
        let is_silent = fails(|p| p.gossip) && fails(|p| Some(p.underlay.small));
        let has_frames = self.overlay_bytes > 0;
        [
            (Check::DataPath, fails(|p| Some(p.overlay.small)) && has_frames),
            (
                Check::PathMtu,
                if has_frames { fails(|p| Some(p.overlay.full)) } else { fails(|p| Some(p.underlay.full)) },
            ),
            (Check::Gossip, fails(|p| p.gossip)),
            // The kernel reports sessions that are up to three minutes old.
            (Check::Tunnels, fails(|p| p.tunnel) && !self.is_far || is_silent && self.way.tunnel.is_some()),
        ]
        .into_iter()
        .filter_map(|(check, is_open)| is_open.then_some(check))
    }

    fn between_sites(&self) -> Option<Finding> {
        let pings = Open::of(self.way.underlay.small, self.back.underlay.small);
        let gossip = Open::of(self.way.gossip.unwrap_or_default(), self.back.gossip.unwrap_or_default());
        if pings.is_whole() || gossip.is_whole() {
            let full = Open::of(self.way.underlay.full, self.back.underlay.full);
            return self.gossip().or_else(|| (pings.is_whole() && !full.is_whole()).then(|| self.too_small(full)));
        }
        Some(Finding {
            code: Code::NoPath,
            check: Check::DataPath,
            object: String::new(),
            is_fault: true,
            nodes: self.both(),
            problem: format!("nothing passes the tunnel {}, which are at different sites", self.direction(gossip)),
            advice: rswarm_types::site::ports_to_open(self.encrypted_port),
        })
    }

    fn judge(&self) -> Vec<Finding> {
        if self.is_far {
            return self.between_sites().into_iter().collect();
        }
        let path = self.path();
        // If the nodes cannot reach each other at all, do not report each blocked port as well.
        let is_whole = !path.as_ref().is_some_and(|finding| [Code::NoPath, Code::PathOneWay].contains(&finding.code));
        let ports = [self.gossip(), self.tunnel()].into_iter().flatten().filter(|_| is_whole);
        path.into_iter().chain(ports).collect()
    }

    fn gossip(&self) -> Option<Finding> {
        let datagrams = Open::of(self.way.gossip?, self.back.gossip?);
        // TCP needs both directions, so a failed connection does not show which one is blocked.
        let streams = Open { way: self.way.gossip_stream != Some(false), back: self.back.gossip_stream != Some(false) };
        let (protocol, open) = match (datagrams.is_whole(), streams.is_whole()) {
            (true, true) => return None,
            (false, true) => ("UDP", datagrams),
            (true, false) => ("TCP", streams),
            (false, false) => {
                ("UDP and TCP", Open { way: datagrams.way && streams.way, back: datagrams.back && streams.back })
            }
        };
        let direction = self.direction(open);
        Some(Finding {
            code: Code::GossipBlocked,
            check: Check::Gossip,
            object: String::new(),
            is_fault: true,
            nodes: self.both(),
            problem: format!(
                "{protocol} {GOSSIP_PORT} is blocked {direction}: each node may consider the other one dead although it is alive, or alive although it is dead"
            ),
            advice: format!(
                "allow UDP and TCP port {GOSSIP_PORT} {direction} in both hosts' firewalls and in the cloud's security groups"
            ),
        })
    }

    fn tunnel(&self) -> Option<Finding> {
        let open = Open::of(self.way.tunnel?, self.back.tunnel?);
        let (port, direction) = (self.encrypted_port, self.direction(open));
        (!open.is_whole()).then(|| Finding {
            code: Code::TunnelBlocked,
            check: Check::Tunnels,
            object: String::new(),
            is_fault: true,
            nodes: self.both(),
            problem: format!(
                "UDP {port} is blocked {direction}: containers on the two nodes cannot reach each other over encrypted networks"
            ),
            advice: format!(
                "allow UDP port {port} {direction} in both hosts' firewalls and in the cloud's security groups"
            ),
        })
    }

    fn path(&self) -> Option<Finding> {
        let small = |of: fn(&PathProbe) -> Echoes| Open::of(of(&self.way).small, of(&self.back).small);
        let full = |of: fn(&PathProbe) -> Echoes| Open::of(of(&self.way).full, of(&self.back).full);
        let pings = small(|p| p.underlay);
        // Hosts that block pings may still receive each other's gossip.
        let gossip = Open::of(self.way.gossip.unwrap_or_default(), self.back.gossip.unwrap_or_default());
        let hosts = Open { way: pings.way || gossip.way, back: pings.back || gossip.back };
        // A node without an ingress interface has nothing to probe yet.
        if self.overlay_bytes > 0 {
            let frames = small(|p| p.overlay);
            if !frames.is_whole() {
                return Some(self.shut(frames, hosts));
            }
            let full_frames = full(|p| p.overlay);
            if !full_frames.is_whole() {
                return Some(self.too_small(full_frames));
            }
        }
        if let Some(carries) = self.carries() {
            return Some(self.narrow(carries));
        }
        let full_packets = full(|p| p.underlay);
        (pings.is_whole() && !full_packets.is_whole()).then(|| self.fragmented(full_packets))
    }

    /// Returns the size of the largest packet that passes, in octets. `None`: neither node found that the path is too
    /// narrow for the container networks.
    fn carries(&self) -> Option<u32> {
        self.way.narrow.into_iter().chain(self.back.narrow).min()
    }

    fn both(&self) -> Vec<String> {
        vec![self.one.clone(), self.other.clone()]
    }

    /// Describes the blocked directions in words.
    fn direction(&self, open: Open) -> String {
        let (one, other) = (&self.one, &self.other);
        match open {
            Open { way: false, back: true } => format!("from {one} to {other}"),
            Open { way: true, back: false } => format!("from {other} to {one}"),
            _ => format!("between {one} and {other}"),
        }
    }

    fn shut(&self, frames: Open, hosts: Open) -> Finding {
        let (port, direction) = (self.port, self.direction(frames));
        let is_host_open = if frames.is_shut() { !hosts.is_shut() } else { hosts.is_whole() };
        let (code, what, advice) = match (frames.is_shut(), is_host_open) {
            (true, true) => (
                Code::VxlanBlocked,
                format!("UDP {port} is blocked {direction}: other packets pass, but VXLAN frames do not"),
                true,
            ),
            (false, true) => (Code::VxlanOneWay, format!("UDP {port} is blocked one way, {direction}"), true),
            (true, false) => (
                Code::NoPath,
                format!("nothing passes {direction}, neither VXLAN frames (UDP {port}) nor pings nor gossip"),
                false,
            ),
            (false, false) => (Code::PathOneWay, format!("nothing passes one way, {direction}"), false),
        };
        let advice = if advice {
            format!(
                "allow UDP port {port} {direction} in both hosts' firewalls (with a stateless rule, because VXLAN frames are not \
                 tracked) and in the cloud's security groups"
            )
        } else {
            format!(
                "check for a broken link, a missing route or a firewall {direction}: ip route get ADDRESS; traceroute ADDRESS"
            )
        };
        Finding {
            code,
            check: Check::DataPath,
            object: String::new(),
            is_fault: true,
            nodes: self.both(),
            problem: format!("{what}; containers on the two nodes cannot reach each other"),
            advice,
        }
    }

    fn too_small(&self, full: Open) -> Finding {
        let (bytes, direction) = (self.overlay_bytes, self.direction(full));
        let frames = self.underlay_bytes.saturating_sub(bytes);
        let fits = self.carries().unwrap_or(SMALL_MTU).saturating_sub(frames);
        Finding {
            code: Code::PathMtu,
            check: Check::PathMtu,
            object: String::new(),
            is_fault: true,
            nodes: self.both(),
            problem: format!(
                "packets of {bytes} bytes are lost {direction}, but small ones are not: large transfers hang"
            ),
            advice: format!(
                "allow packets of {} bytes on the path {direction}, or create networks with a smaller MTU: rswarm network create --opt com.docker.network.driver.mtu={fits} …",
                self.underlay_bytes
            ),
        }
    }

    fn narrow(&self, carries: u32) -> Finding {
        let (one, other, needed) = (&self.one, &self.other, self.underlay_bytes);
        let less = needed.saturating_sub(carries);
        Finding {
            code: Code::PathNarrow,
            check: Check::PathMtu,
            object: String::new(),
            is_fault: false,
            nodes: self.both(),
            problem: format!(
                "the path between {one} and {other} carries packets of up to {carries} bytes, but networks need {needed}: on both nodes, the MTU of the networks is reduced by {less}"
            ),
            advice: format!(
                "no action is required, because everything works with slightly more overhead; to avoid it, set an MTU of {needed} on all interfaces, VPNs and switches between the two nodes"
            ),
        }
    }

    fn fragmented(&self, full: Open) -> Finding {
        let (bytes, direction) = (self.underlay_bytes, self.direction(full));
        Finding {
            code: Code::PathFragments,
            check: Check::PathMtu,
            object: String::new(),
            is_fault: false,
            nodes: self.both(),
            problem: format!("packets of {bytes} bytes are fragmented {direction}: container traffic is slow"),
            advice: format!(
                "set the same MTU on the data path interfaces of {} and {} and on all devices between them",
                self.one, self.other
            ),
        }
    }
}
