//! Finds problems in the nodes' measurements, and suggests solutions. Pure.

mod cluster;
mod domains;
mod fast_path;
mod images;
mod node;
mod paths;
mod public_ports;
mod sites;
mod sockets;
mod standing;
mod subnets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::examination::Examination;
use rswarm_types::finding::Code;
use rswarm_types::network::Network;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::task::Task;
use rswarm_types::units::TimestampMs;
use rswarm_types::{MemberId, NodeId};

pub use cluster::shorten;
pub use domains::Domains;
use rswarm_reconcile::images::copies::{Shortage, shortages};
pub use standing::{BEHIND_MS_MAX, SILENT_MS_MAX, Standing};

/// A group of measurements. The variants are in the order in which `rswarm doctor` shows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    Nodes,
    Managers,
    ControlPort,
    DataPath,
    FastPath,
    PathMtu,
    Gossip,
    Tunnels,
    Certificates,
    Clocks,
    Disks,
    Kernel,
    Names,
    Ports,
    Domains,
    Services,
    Volumes,
}

impl Check {
    pub const ALL: [Self; 17] = [
        Self::Nodes,
        Self::Managers,
        Self::ControlPort,
        Self::DataPath,
        Self::FastPath,
        Self::PathMtu,
        Self::Gossip,
        Self::Tunnels,
        Self::Certificates,
        Self::Clocks,
        Self::Disks,
        Self::Kernel,
        Self::Names,
        Self::Ports,
        Self::Domains,
        Self::Services,
        Self::Volumes,
    ];
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Nodes => "nodes",
            Self::Managers => "managers",
            Self::ControlPort => "control port",
            Self::DataPath => "data path",
            Self::FastPath => "fast path",
            Self::PathMtu => "path MTU",
            Self::Gossip => "gossip",
            Self::Tunnels => "tunnels",
            Self::Certificates => "certificates",
            Self::Clocks => "clocks",
            Self::Disks => "disks",
            Self::Kernel => "kernel state",
            Self::Names => "names",
            Self::Ports => "published ports",
            Self::Domains => "domains",
            Self::Services => "services",
            Self::Volumes => "volumes",
        })
    }
}

/// A problem that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Identifies the kind of problem for programs. Codes never change their meaning.
    pub code: Code,
    pub check: Check,
    /// The affected object, for example `service web`; empty = the nodes. Alerts recognise a problem by this text and
    /// the code, so it must not change while the problem lasts.
    pub object: String,
    /// Whether something does not work. Otherwise, the finding is a warning.
    pub is_fault: bool,
    /// Names of the affected nodes.
    pub nodes: Vec<String>,
    /// The measurement and its consequence.
    pub problem: String,
    pub advice: String,
}

/// A node's reply to an examination.
#[derive(Clone, Debug)]
pub struct Examined {
    pub node: NodeId,
    /// This manager's wall-clock time before the request and after the reply.
    pub asked: TimestampMs,
    pub answered: TimestampMs,
    /// The measurements, or why there are none.
    pub examination: Result<Examination, String>,
}

/// All the data that the checks use.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub nodes: BTreeMap<NodeId, Arc<Node>>,
    pub services: Vec<Arc<Service>>,
    pub tasks: Vec<Arc<Task>>,
    pub networks: Vec<Arc<Network>>,
    pub voters: BTreeSet<MemberId>,
    /// The cluster's current feature level.
    pub feature_level: u32,
    /// Whether managers must be unlocked after a restart.
    pub has_autolock: bool,
    /// UDP port for VXLAN traffic.
    pub data_path_port: u16,
    /// UDP port for encrypted networks.
    pub encrypted_port: u16,
    pub encrypts_public: bool,
    /// Nodes have tunnels within their sites only to try them; no encrypted network uses them.
    pub has_idle_tunnels: bool,
    /// The findings about databases that everyone reaches.
    pub open_databases: Vec<Finding>,
    /// Standings of all managers except the leader.
    pub progress: BTreeMap<MemberId, Standing>,
    pub examined: Vec<Examined>,
    pub domains: Domains,
    pub images: Vec<Shortage>,
    /// Summary of the managed volumes; empty = there are none.
    pub volumes: String,
    /// Problems of services and volumes.
    pub troubles: Vec<Finding>,
    /// This manager's wall-clock time.
    pub now: TimestampMs,
}

/// A summary of each check, and all findings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    pub summaries: BTreeMap<Check, String>,
    /// Lines that explain a summary, but describe no problem.
    pub details: BTreeMap<Check, Vec<String>>,
    pub findings: Vec<Finding>,
    /// Checks that left something out, and are therefore not OK.
    pub unproved: BTreeSet<Check>,
}

impl Observed {
    /// Returns the data from the replicated state. The caller adds the measurements.
    pub fn of(state: &State, voters: BTreeSet<MemberId>) -> Self {
        Self {
            services: state.services().cloned().collect(),
            tasks: state.tasks().cloned().collect(),
            images: shortages(state),
            open_databases: public_ports::open_databases(state),
            volumes: crate::troubles::volumes::summary(state),
            ..Self::of_nodes(state, voters)
        }
    }

    /// Like [`Self::of`], with only the data about nodes and networks.
    pub fn of_nodes(state: &State, voters: BTreeSet<MemberId>) -> Self {
        Self {
            nodes: state.nodes().map(|node| (node.id, Arc::clone(node))).collect(),
            networks: state.networks().filter(|network| !network.removing).cloned().collect(),
            voters,
            feature_level: state.level(),
            has_autolock: state.cluster().is_some_and(|cluster| cluster.spec.autolock),
            data_path_port: state.cluster().map_or(0, |cluster| cluster.spec.data_path_port),
            encrypted_port: state.cluster().map_or(0, |cluster| cluster.spec.encrypted_port),
            encrypts_public: state.encrypts_public(),
            has_idle_tunnels: state.tries_tunnels() && !state.networks().any(|network| network.spec.is_encrypted()),
            ..Self::default()
        }
    }

    fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id).map(AsRef::as_ref)
    }

    fn name(&self, id: NodeId) -> String {
        self.node(id).map_or_else(|| id.short(), Node::display_name)
    }

    fn examinations(&self) -> impl Iterator<Item = (&Examined, &Examination)> {
        self.examined.iter().filter_map(|e| Some((e, e.examination.as_ref().ok()?)))
    }
}

/// Runs all checks. Sorts the findings by check, with faults before warnings.
pub fn diagnose(observed: &Observed) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    cluster::judge(observed, &mut diagnosis);
    paths::judge(observed, &mut diagnosis);
    sites::judge(observed, &mut diagnosis);
    fast_path::judge(observed, &mut diagnosis);
    node::judge(observed, &mut diagnosis);
    subnets::judge(observed, &mut diagnosis);
    images::judge(observed, &mut diagnosis);
    sockets::judge(observed, &mut diagnosis);
    domains::judge(observed, &mut diagnosis);
    diagnosis.findings.extend(observed.open_databases.iter().cloned());
    let volumes = if observed.volumes.is_empty() { "none is managed" } else { observed.volumes.as_str() };
    diagnosis.summaries.insert(Check::Volumes, volumes.to_owned());
    diagnosis.findings.order_by_key(|f| (f.check, !f.is_fault));
    diagnosis
}

/// Returns a number with its unit, for example `1 node` or `2 nodes`.
fn count(number: usize, what: &str) -> String {
    if number == 1 { format!("1 {what}") } else { format!("{number} {what}s") }
}
