//! `rswarm doctor`: examines the nodes and evaluates the results.

use std::net::SocketAddr;

use futures::StreamExt as _;
use futures::stream::{BoxStream, FuturesUnordered};
use rswarm_api::pb::diagnose_progress::Progress;
use rswarm_api::{Wire, pb};
use rswarm_domains::probe::{self, Probed};
use rswarm_store::State;
use rswarm_types::examination::{Examination, ExaminePeer, ExamineRequest};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::sort::SortExt;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::alerts::missing_tasks;
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::dispatcher::NoReply;
use crate::control::ControlService;
use crate::control::access::authorize::Permit;
use crate::control::alerts;
use rswarm_review::diagnose::{Check, Diagnosis, Domains, Examined, Finding, Observed, diagnose};
use rswarm_review::troubles;

/// Maximum number of messages that wait for the client.
const QUEUE_LENGTH: usize = 64;
/// Maximum number of nodes that probe each other. Larger clusters are divided into groups.
pub(super) const GROUP_NODES_MAX: usize = 65;
/// Number of groups that are examined at the same time. Each of their nodes connects to every manager.
const GROUPS_AT_ONCE: usize = 8;
/// Maximum number of nodes that a check of only the links examines.
const SAMPLE_NODES_MAX: usize = 16;
/// Time that new tasks get to start before `doctor` misses them.
const START: std::time::Duration = std::time::Duration::from_secs(30);
const LINKS: [Check; 5] = [Check::ControlPort, Check::DataPath, Check::PathMtu, Check::Gossip, Check::Tunnels];
/// Maximum number of domain names to look up, and to look up at the same time.
const NAMES_MAX: usize = 256;
const NAMES_AT_ONCE: usize = 64;

pub(in crate::control) type DiagnoseStream = BoxStream<'static, Result<pb::DiagnoseProgress, Status>>;
type Reports = mpsc::Sender<Result<pb::DiagnoseProgress, Status>>;

/// The part of a node that an examination reads.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Depth {
    Links,
    Everything,
}

/// Divides the nodes into groups. Each group takes nodes from the whole list, because neighbours in it have often
/// joined together and share a rack.
fn groups<'a>(nodes: &[&'a Node]) -> Vec<Vec<&'a Node>> {
    let count = nodes.len().div_ceil(GROUP_NODES_MAX);
    (0..count).map(|first| nodes.iter().copied().skip(first).step_by(count).collect()).collect()
}

/// Returns a few nodes from all parts of the list. Other values of `random` give other nodes.
fn sample<'a>(nodes: &[&'a Node], random: u128) -> Vec<&'a Node> {
    let all = nodes.len();
    if all <= SAMPLE_NODES_MAX {
        return nodes.to_vec();
    }
    let first = (random % all as u128) as usize;
    (0..SAMPLE_NODES_MAX).map(|at| nodes[(first + at * all / SAMPLE_NODES_MAX) % all]).collect()
}

/// Returns the end of the summary of the links. It is empty only if all `ready` nodes have answered.
fn scope(examined: &[Examined], ready: usize) -> String {
    let answered = examined.iter().filter(|one| one.examination.is_ok()).count();
    if answered >= ready {
        return String::new();
    }
    let silent = match examined.len() - answered {
        0 => String::new(),
        silent => format!(" ({silent} did not answer)"),
    };
    format!(", among {answered} of {ready} nodes{silent}; rswarm doctor checks all")
}

/// Returns the request for each node of a group.
fn requests(nodes: &[&Node], managers: &[SocketAddr], run: u128, encrypts_public: bool) -> Vec<ExamineRequest> {
    let peer = |sender: &Node, node: &Node| {
        let address = node.address_for(sender, encrypts_public)?;
        Some(ExaminePeer { node: node.id, address, ingress: node.ingress })
    };
    let of_node = |(at, node): (usize, &&Node)| ExamineRequest {
        run,
        site_peers: Vec::new(),
        only_links: false,
        node: node.id,
        peers: (1..nodes.len()).filter_map(|next| peer(node, nodes[(at + next) % nodes.len()])).collect(),
        managers: managers.to_vec(),
    };
    nodes.iter().enumerate().map(of_node).collect()
}

fn ready_nodes(state: &State) -> Vec<&Node> {
    let mut ready: Vec<&Node> =
        state.nodes().map(AsRef::as_ref).filter(|n| n.status.state == NodeState::Ready).collect();
    ready.order_by_cached_key(|n| n.number);
    ready
}

/// Checks where the names of the domains lead, from this manager.
async fn probe_domains(snapshot: &Snapshot) -> Vec<Probed> {
    let Some(cluster) = snapshot.state.cluster() else { return Vec::new() };
    let names: Vec<&str> = probe::names(&snapshot.edge().routing).into_iter().take(NAMES_MAX).collect();
    let mut probes = Vec::new();
    for names in names.chunks(NAMES_AT_ONCE) {
        probes.extend(futures::future::join_all(names.iter().map(|name| probe::probe(cluster.id, name))).await);
    }
    probes
}

impl ControlService {
    pub(in crate::control) async fn troubles(
        &self,
        request: Request<pb::TroublesRequest>,
    ) -> Result<pb::TroubleList, Status> {
        let permit = self.permit(&request, "ListTroubles")?;
        let (snapshot, service) = (self.read().await?, self.clone());
        let names = request.into_inner().services;
        if names.is_empty() {
            return self
                .threads
                .run(snapshot.state.object_count(), move || service.troubles_for(&permit, &snapshot))
                .await;
        }
        self.threads.run(names.len(), move || service.troubles_of(&permit, &snapshot.state, &names)).await
    }

    /// Returns the lasting problems of the named services that the caller sees.
    fn troubles_of(&self, permit: &Permit, state: &State, names: &[String]) -> pb::TroubleList {
        let named = names.iter().filter_map(|name| state.service_named(name)).filter(|own| permit.sees_service(own));
        let mut troubles = troubles::of_services(state, self.core.consensus.now(), named.collect());
        hide_quotes(permit, state, &mut troubles);
        pb::TroubleList { troubles: troubles.iter().map(finding).collect(), ..Default::default() }
    }

    /// Returns the problems of the services and volumes that the caller sees.
    pub(in crate::control) fn troubles_for(&self, permit: &Permit, snapshot: &Snapshot) -> pb::TroubleList {
        let (state, now, wall) = (&snapshot.state, self.core.consensus.now(), self.core.consensus.wall());
        let seen: Vec<_> =
            state.services().filter(|service| permit.sees_service(service) && !service.removing).collect();
        let mut troubles = troubles::of_services(state, now, seen.clone());
        for service in seen {
            troubles.extend(troubles::failing(state, service, now));
            troubles.extend(troubles::unplaced_job(state, service));
        }
        troubles.extend(
            state
                .follows()
                .filter(|follow| permit.sees(Some(&follow.stack)))
                .filter_map(|follow| troubles::follow::of_stack(state, follow)),
        );
        // Clients see missing tasks from their numbers, except those that canaries make up for.
        troubles
            .extend(missing_tasks(state, now, &|service| service.canary().is_some() && permit.sees_service(service)));
        let (mut summary, mut alerts) = (String::new(), String::new());
        if permit.sees(None) {
            troubles.extend(troubles::volumes::all(state, now, wall));
            summary = troubles::volumes::summary(state);
            troubles.extend(troubles::redundancy::of_addresses(state));
            troubles.extend(troubles::sites::all(state));
            troubles.extend(troubles::pressure::shortages(state));
            troubles.extend(alerts::trouble(state));
            alerts = alerts::summary(state);
        } else {
            let groups = state.volume_groups().filter(|group| !group.volumes.is_empty());
            let groups = groups.filter(|group| group.volumes.iter().all(|name| permit.sees_volume(state, name)));
            troubles.extend(groups.flat_map(|group| troubles::volumes::of_group(state, group, now, wall)));
        }
        hide_quotes(permit, state, &mut troubles);
        pb::TroubleList { troubles: troubles.iter().map(finding).collect(), volumes: summary, alerts }
    }

    pub(in crate::control) async fn diagnose_cluster(
        &self,
        request: Request<pb::DiagnoseRequest>,
    ) -> Result<DiagnoseStream, Status> {
        let permit = self.permit(&request, "Diagnose")?;
        let only_links = request.get_ref().only_links;
        let places = self.core.examinations.places.clone();
        let Ok(place) = places.try_acquire_owned() else {
            return Err(Status::resource_exhausted(
                "this manager is already examining the cluster; try again in 10 seconds",
            ));
        };
        let snapshot = self.read().await?;
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let (service, viewer, stop) = (self.clone(), permit.clone(), self.core.stopping());
        self.core.tasks().spawn(async move {
            let _place = place;
            let examining = async {
                let found = match only_links {
                    true => service.examine_links(snapshot, &sender).await,
                    false => service.examine_all(viewer, snapshot, &sender).await,
                };
                let last = found.map(|found| pb::DiagnoseProgress { progress: Some(Progress::Diagnosis(found)) });
                // Sending fails if the client is gone. The result is then not needed.
                let _ = sender.send(last).await;
            };
            tokio::select! {
                () = stop.cancelled() => {}
                () = sender.closed() => {}
                () = examining => {}
            }
        });
        Ok(self.while_permitted(&permit, ReceiverStream::new(receiver).boxed()))
    }

    async fn examine_all(&self, permit: Permit, snapshot: Snapshot, out: &Reports) -> Result<pb::Diagnosis, Status> {
        let began = Instant::now();
        let (examined, probes) = self.measure(snapshot, Some(out)).await;
        // Read the state again, because it may have changed during the examination.
        let (latest, service) = (self.core.consensus.local(), self.clone());
        let judged = self.threads.run(latest.state.object_count(), move || {
            let mut diagnosis = diagnose(&service.observe(&latest, examined, probes));
            let (state, now) = (&latest.state, service.core.consensus.now());
            let mut missing = missing_tasks(state, now, &|own| {
                state.tasks_of_service(own.id).map(|task| task.created).max().is_some_and(|at| now.since(at) >= START)
            });
            missing.retain(|new| diagnosis.findings.iter().all(|known| known.object != new.object));
            diagnosis.findings.extend(missing);
            hide_quotes(&permit, &latest.state, &mut diagnosis.findings);
            to_pb(diagnosis, &Check::ALL, began)
        });
        judged.await
    }

    /// Checks the links between a few nodes. Reads no services and no tasks.
    async fn examine_links(&self, snapshot: Snapshot, out: &Reports) -> Result<pb::Diagnosis, Status> {
        let (began, ready) = (Instant::now(), ready_nodes(&snapshot.state));
        let nodes = sample(&ready, self.core.consensus.environment().random());
        let examined = self.examine_nodes(&snapshot.state, &nodes, Depth::Links, Some(out)).await;
        let (latest, now, all) = (self.core.consensus.local(), self.core.consensus.wall(), ready.len());
        let judged = self.threads.run(all, move || {
            let scope = scope(&examined, all);
            let mut diagnosis =
                diagnose(&Observed { examined, now, ..Observed::of_nodes(&latest.state, latest.voters()) });
            if let Some(summary) = diagnosis.summaries.get_mut(&Check::DataPath) {
                summary.push_str(&scope);
            }
            to_pb(diagnosis, &LINKS, began)
        });
        judged.await
    }

    /// Examines all ready nodes and the names of the domains. Tells `out` about each node that has answered.
    pub(in crate::control) async fn measure(
        &self,
        snapshot: Snapshot,
        out: Option<&Reports>,
    ) -> (Vec<Examined>, Vec<Probed>) {
        let ready = ready_nodes(&snapshot.state);
        (self.examine_nodes(&snapshot.state, &ready, Depth::Everything, out).await, probe_domains(&snapshot).await)
    }

    pub(super) async fn examine_nodes(
        &self,
        state: &State,
        nodes: &[&Node],
        depth: Depth,
        out: Option<&Reports>,
    ) -> Vec<Examined> {
        let environment = self.core.consensus.environment();
        let managers: Vec<SocketAddr> = state
            .manager_nodes()
            .filter(|n| n.membership.is_voter && n.status.state == NodeState::Ready)
            .filter_map(|n| n.description.control_address)
            .collect();
        let (run, total) = (environment.random(), u32::try_from(nodes.len()).unwrap_or(u32::MAX));
        let only_links = depth == Depth::Links;
        let (groups, mut examined) = (groups(nodes), Vec::new());
        // Both ends of a path must listen at the same time, so a group always starts together.
        for wave in groups.chunks(GROUPS_AT_ONCE) {
            let mut asked = FuturesUnordered::new();
            for request in wave.iter().flat_map(|group| requests(group, &managers, run, state.encrypts_public())) {
                asked.push(async move {
                    let (node, asked) = (request.node, environment.wall());
                    let examination = self.examine(ExamineRequest { only_links, ..request }).await;
                    Examined { node, asked, answered: environment.wall(), examination }
                });
            }
            while let Some(one) = asked.next().await {
                examined.push(one);
                let Some((last, out)) = examined.last().zip(out) else { continue };
                let progress = Progress::Examined(pb::NodeExamined {
                    node: state.node(last.node).map_or_else(|| last.node.short(), |n| n.display_name()),
                    done: u32::try_from(examined.len()).unwrap_or(u32::MAX),
                    total,
                    error: last.examination.as_ref().err().cloned().unwrap_or_default(),
                });
                // If the client is gone, the caller drops this future.
                let _ = out.send(Ok(pb::DiagnoseProgress { progress: Some(progress) })).await;
            }
        }
        examined
    }

    /// Returns the input of all checks: the replicated state, and the measurements if there are any.
    pub(in crate::control) fn observe(
        &self,
        snapshot: &Snapshot,
        examined: Vec<Examined>,
        probes: Vec<Probed>,
    ) -> Observed {
        let (state, now, wall) = (&snapshot.state, self.core.consensus.now(), self.core.consensus.environment().wall());
        let mut troubles = troubles::all(state, now);
        troubles.extend(troubles::at_risk(state));
        troubles.extend(troubles::volumes::all(state, now, wall));
        troubles.extend(alerts::trouble(state));
        troubles.extend(crate::cluster::trust::root_change::trouble(state));
        troubles.extend(troubles::sites::all(state));
        troubles.extend(troubles::pressure::shortages(state));
        Observed {
            progress: self.core.standings.all(),
            examined,
            domains: Domains::of(&snapshot.state, snapshot.edge(), probes, wall),
            troubles,
            now: wall,
            ..Observed::of(&snapshot.state, snapshot.voters())
        }
    }

    /// Examines one node, over its session with this manager or through the manager that has the session.
    pub(in crate::control) async fn examine(&self, request: ExamineRequest) -> Result<Examination, String> {
        match self.core.examinations.ask(&self.core.sessions, request.clone()).await {
            Err(NoReply::NotHere(_)) => {}
            answer => return answer.map_err(|error| error.to_string()),
        }
        let status = self.core.consensus.engine().status();
        let mut why = "it is not connected to any manager".to_owned();
        for (member, address) in &status.voters {
            let Ok(address) = address.parse() else { continue };
            if *member == status.member {
                continue;
            }
            match self.peers.examine(address, &request).await {
                Ok(answer) => return Examination::from_pb(answer).map_err(|error| error.to_string()),
                Err(status) if status.code() == tonic::Code::NotFound => {}
                Err(status) => status.message().clone_into(&mut why),
            }
        }
        Err(why)
    }
}

/// Removes the values that the caller may not see from the errors that findings about services repeat.
fn hide_quotes(permit: &Permit, state: &State, findings: &mut [Finding]) {
    for Finding { object, problem, .. } in findings {
        if let Some(short) = permit.without_rollback_refusal(problem) {
            *problem = short;
        }
        if let Some(service) = object.strip_prefix("service ").and_then(|name| state.find_service(name).ok()) {
            permit.hide_quotes(state, service, &mut std::iter::once(problem));
        }
    }
}

fn finding(finding: &Finding) -> pb::Finding {
    pb::Finding {
        object: finding.object.clone(),
        code: finding.code.as_str().to_owned(),
        check: finding.check.to_string(),
        is_fault: finding.is_fault,
        nodes: finding.nodes.to_pb(),
        problem: finding.problem.clone(),
        advice: finding.advice.clone(),
    }
}

/// Returns the results of the `wanted` checks.
fn to_pb(diagnosis: Diagnosis, wanted: &[Check], began: Instant) -> pb::Diagnosis {
    let checks = wanted.iter().copied().map(|check| {
        let of_check = |is_fault| {
            let number = diagnosis.findings.iter().filter(|f| f.check == check && f.is_fault == is_fault).count();
            u32::try_from(number).unwrap_or(u32::MAX)
        };
        pb::Check {
            name: check.to_string(),
            summary: diagnosis.summaries.get(&check).cloned().unwrap_or_default(),
            details: diagnosis.details.get(&check).cloned().unwrap_or_default(),
            warnings: of_check(false).max(u32::from(diagnosis.unproved.contains(&check) && of_check(true) == 0)),
            faults: of_check(true),
        }
    });
    pb::Diagnosis {
        checks: checks.collect(),
        findings: diagnosis.findings.iter().filter(|it| wanted.contains(&it.check)).map(finding).collect(),
        took_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rswarm_types::NodeId;

    use super::*;

    fn nodes(number: u128) -> Vec<Node> {
        let node = |id: u128| {
            let mut node = Node { id: NodeId(id), ..Node::default() };
            node.status.address = Some(Ipv4Addr::from_bits(u32::try_from(id).unwrap()).into());
            node
        };
        (1..=number).map(node).collect()
    }

    #[test]
    fn every_pair_of_nodes_is_measured_from_both_ends_and_none_with_itself() {
        let nodes = nodes(10);
        let requests = requests(&nodes.iter().collect::<Vec<_>>(), &[], 1, false);
        let pairs: std::collections::BTreeSet<_> =
            requests.iter().flat_map(|r| r.peers.iter().map(|p| (r.node, p.node))).collect();
        assert_eq!(pairs.len(), 90);
        assert!(pairs.iter().all(|(one, other)| one != other));
    }

    #[test]
    fn each_node_of_a_large_cluster_is_in_one_group_of_a_bounded_size() {
        for (number, count) in [(0, 0), (65, 1), (66, 2), (5_000, 77)] {
            let nodes = nodes(number);
            let groups = groups(&nodes.iter().collect::<Vec<_>>());
            assert_eq!(groups.len(), count);
            assert!(groups.iter().all(|group| (GROUP_NODES_MAX / 2..=GROUP_NODES_MAX).contains(&group.len())));
            let mut ids: Vec<u128> = groups.concat().iter().map(|node| node.id.0).collect();
            ids.order();
            assert!(ids.into_iter().eq(1..=number));
        }
    }

    #[test]
    fn the_summary_of_the_links_counts_only_the_nodes_that_have_answered() {
        let one = |is_silent: bool| Examined {
            node: NodeId(1),
            asked: Default::default(),
            answered: Default::default(),
            examination: if is_silent { Err("no answer".into()) } else { Ok(Default::default()) },
        };
        assert_eq!(scope(&[false, false].map(one), 2), "");
        assert_eq!(scope(&[false, false].map(one), 9), ", among 2 of 9 nodes; rswarm doctor checks all");
        let expected = ", among 2 of 3 nodes (1 did not answer); rswarm doctor checks all";
        assert_eq!(scope(&[false, true, false].map(one), 3), expected);
    }

    #[test]
    fn a_sample_has_all_nodes_of_a_small_cluster_and_changes_in_a_large_one() {
        let ids = |number: u128, random: u128| -> std::collections::BTreeSet<NodeId> {
            let nodes = nodes(number);
            sample(&nodes.iter().collect::<Vec<_>>(), random).iter().map(|node| node.id).collect()
        };
        assert_eq!([10, 17, 5_000].map(|number| ids(number, u128::MAX).len()), [10, 16, 16]);
        assert_ne!(ids(5_000, 1), ids(5_000, 2));
    }

    #[test]
    fn a_viewer_reads_no_option_in_a_finding() {
        let lab = crate::control::access::visible::tests::with_log_option();
        let about = troubles::missing_tasks(lab.service(rswarm_types::ServiceId(50)), 0, 1);
        for (grant, problem) in [("viewer", "bad tag <hidden>"), ("admin", "bad tag planted")] {
            let mut findings = [Finding { problem: "bad tag planted".into(), ..about.clone() }];
            hide_quotes(&Permit::with(&[grant]), &lab.state, &mut findings);
            assert_eq!(findings[0].problem, problem);
        }
    }
}
