//! `rswarm doctor`: examines all nodes at the same time and evaluates the results.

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

use super::ControlService;
use super::authorize::Permit;
use crate::diagnose::{Check, Diagnosis, Domains, Examined, Finding, Observed, diagnose};
use crate::dispatcher::NoReply;
use crate::machine::Snapshot;
use crate::{alerts, troubles, volumes};

/// Maximum number of messages that wait for the client.
const QUEUE_LENGTH: usize = 64;
/// Maximum number of peers that each node probes. With up to 65 nodes, every pair is measured. In larger clusters, each
/// node probes the next 64 nodes.
const PEERS_MAX: usize = 64;
/// Maximum number of domain names to look up, and to look up at the same time.
const NAMES_MAX: usize = 256;
const NAMES_AT_ONCE: usize = 64;

pub(super) type DiagnoseStream = BoxStream<'static, Result<pb::DiagnoseProgress, Status>>;
type Reports = mpsc::Sender<Result<pb::DiagnoseProgress, Status>>;

/// Returns the request for each ready node.
fn requests(nodes: &[&Node], run: u128) -> Vec<ExamineRequest> {
    let peer = |node: &Node| {
        let address = node.description.data_path_address.or(node.status.address)?;
        Some(ExaminePeer { node: node.id, address, ingress: node.ingress })
    };
    let managers: Vec<_> =
        nodes.iter().filter(|n| n.membership.is_voter).filter_map(|n| n.description.control_address).collect();
    let of_node = |(at, node): (usize, &&Node)| ExamineRequest {
        run,
        node: node.id,
        peers: (1..nodes.len()).take(PEERS_MAX).filter_map(|next| peer(nodes[(at + next) % nodes.len()])).collect(),
        managers: managers.clone(),
    };
    nodes.iter().enumerate().map(of_node).collect()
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
    pub(super) async fn troubles(&self, request: Request<pb::Empty>) -> Result<pb::TroubleList, Status> {
        let permit = self.permit(&request, "ListTroubles")?;
        Ok(self.troubles_for(&permit, &self.read().await?))
    }

    /// Returns the problems of the services and volumes that the caller sees.
    pub(super) fn troubles_for(&self, permit: &Permit, snapshot: &Snapshot) -> pb::TroubleList {
        let (state, now, wall) = (&snapshot.state, self.core.consensus.now(), self.core.consensus.wall());
        let mut troubles = troubles::of_services(state, now, &|service| permit.sees_service(service));
        let jobs = state.services().filter(|service| permit.sees_service(service));
        troubles.extend(jobs.filter_map(|service| troubles::unplaced_job(state, service)));
        let (mut summary, mut alerts) = (String::new(), String::new());
        if permit.sees(None) {
            troubles.extend(volumes::troubles::all(state, now, wall));
            summary = volumes::troubles::summary(state);
            troubles.extend(alerts::trouble(state));
            alerts = alerts::summary(state);
        } else {
            let groups = state.volume_groups().filter(|group| !group.volumes.is_empty());
            let groups = groups.filter(|group| group.volumes.iter().all(|name| permit.sees_volume(state, name)));
            troubles.extend(groups.flat_map(|group| volumes::troubles::of_group(state, group, now, wall)));
        }
        hide_quotes(permit, state, &mut troubles);
        pb::TroubleList { troubles: troubles.iter().map(finding).collect(), volumes: summary, alerts }
    }

    pub(super) async fn diagnose_cluster(&self, request: Request<pb::Empty>) -> Result<DiagnoseStream, Status> {
        let permit = self.permit(&request, "Diagnose")?;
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
            tokio::select! {
                () = stop.cancelled() => {}
                () = sender.closed() => {}
                () = service.examine_all(&viewer, snapshot, &sender) => {}
            }
        });
        Ok(self.while_permitted(&permit, ReceiverStream::new(receiver).boxed()))
    }

    async fn examine_all(&self, permit: &Permit, snapshot: Snapshot, out: &Reports) {
        let began = Instant::now();
        let (examined, probes) = self.measure(snapshot, Some(out)).await;
        // Read the state again, because it may have changed during the examination.
        let latest = self.core.consensus.local();
        let mut diagnosis = diagnose(&self.observe(&latest, examined, probes));
        hide_quotes(permit, &latest.state, &mut diagnosis.findings);
        let diagnosis = to_pb(diagnosis, began);
        // Sending fails if the client is gone. The result is then not needed.
        let _ = out.send(Ok(pb::DiagnoseProgress { progress: Some(Progress::Diagnosis(diagnosis)) })).await;
    }

    /// Examines all ready nodes and the names of the domains. Tells `out` about each node that has answered.
    pub(super) async fn measure(&self, snapshot: Snapshot, out: Option<&Reports>) -> (Vec<Examined>, Vec<Probed>) {
        let environment = self.core.consensus.environment();
        let mut ready: Vec<&Node> =
            snapshot.state.nodes().map(AsRef::as_ref).filter(|n| n.status.state == NodeState::Ready).collect();
        ready.order_by_key(|n| n.number);
        let requests = requests(&ready, environment.random());
        let total = u32::try_from(requests.len()).unwrap_or(u32::MAX);
        let mut asked: FuturesUnordered<_> = requests
            .into_iter()
            .map(|request| async move {
                let (node, asked) = (request.node, environment.wall());
                let examination = self.examine(request).await;
                Examined { node, asked, answered: environment.wall(), examination }
            })
            .collect();
        let mut examined = Vec::new();
        while let Some(one) = asked.next().await {
            examined.push(one);
            let Some((last, out)) = examined.last().zip(out) else { continue };
            let progress = Progress::Examined(pb::NodeExamined {
                node: snapshot.state.node(last.node).map_or_else(|| last.node.short(), |n| n.display_name()),
                done: u32::try_from(examined.len()).unwrap_or(u32::MAX),
                total,
                error: last.examination.as_ref().err().cloned().unwrap_or_default(),
            });
            // If the client is gone, the caller drops this future.
            let _ = out.send(Ok(pb::DiagnoseProgress { progress: Some(progress) })).await;
        }
        drop(asked);
        (examined, probe_domains(&snapshot).await)
    }

    /// Returns the input of all checks: the replicated state, and the measurements if there are any.
    pub(super) fn observe(&self, snapshot: &Snapshot, examined: Vec<Examined>, probes: Vec<Probed>) -> Observed {
        let (state, now, wall) = (&snapshot.state, self.core.consensus.now(), self.core.consensus.environment().wall());
        let mut troubles = troubles::all(state, now);
        troubles.extend(volumes::troubles::all(state, now, wall));
        troubles.extend(alerts::trouble(state));
        Observed {
            progress: self.core.standings.all(),
            examined,
            domains: Domains::of(snapshot, probes, wall),
            troubles,
            now: wall,
            ..Observed::of(snapshot)
        }
    }

    /// Examines one node, over its session with this manager or through the manager that has the session.
    async fn examine(&self, request: ExamineRequest) -> Result<Examination, String> {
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
        code: finding.code.to_owned(),
        check: finding.check.to_string(),
        is_fault: finding.is_fault,
        nodes: finding.nodes.to_pb(),
        problem: finding.problem.clone(),
        advice: finding.advice.clone(),
    }
}

fn to_pb(diagnosis: Diagnosis, began: Instant) -> pb::Diagnosis {
    let checks = Check::ALL.into_iter().map(|check| {
        let of_check = |is_fault| {
            let number = diagnosis.findings.iter().filter(|f| f.check == check && f.is_fault == is_fault).count();
            u32::try_from(number).unwrap_or(u32::MAX)
        };
        pb::Check {
            name: check.to_string(),
            summary: diagnosis.summaries.get(&check).cloned().unwrap_or_default(),
            details: diagnosis.details.get(&check).cloned().unwrap_or_default(),
            warnings: of_check(false),
            faults: of_check(true),
        }
    });
    pb::Diagnosis {
        checks: checks.collect(),
        findings: diagnosis.findings.iter().map(finding).collect(),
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
        let requests = requests(&nodes.iter().collect::<Vec<_>>(), 1);
        let pairs: std::collections::BTreeSet<_> =
            requests.iter().flat_map(|r| r.peers.iter().map(|p| (r.node, p.node))).collect();
        assert_eq!(pairs.len(), 90);
        assert!(pairs.iter().all(|(one, other)| one != other));
    }

    #[test]
    fn in_a_large_cluster_each_node_probes_a_bounded_and_equal_number_of_paths() {
        let nodes = nodes(1_000);
        let requests = requests(&nodes.iter().collect::<Vec<_>>(), 1);
        assert!(requests.iter().all(|r| r.peers.len() == PEERS_MAX));
        let to_first = requests.iter().filter(|r| r.peers.iter().any(|p| p.node == NodeId(1))).count();
        assert_eq!(to_first, PEERS_MAX);
    }

    #[test]
    fn a_viewer_reads_no_option_in_a_finding() {
        let lab = crate::control::visible::tests::with_log_option();
        let about = troubles::missing_tasks(lab.service(rswarm_types::ServiceId(50)), 0, 1);
        for (grant, problem) in [("viewer", "bad tag <hidden>"), ("admin", "bad tag planted")] {
            let mut findings = [Finding { problem: "bad tag planted".into(), ..about.clone() }];
            hide_quotes(&Permit::with(&[grant]), &lab.state, &mut findings);
            assert_eq!(findings[0].problem, problem);
        }
    }
}
