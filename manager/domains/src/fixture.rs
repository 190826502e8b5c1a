//! A replicated state for tests, with a ready manager and a ready worker.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::cluster::{Cluster, RootCa};
use rswarm_types::command::{Answer, Body, Command, NetworkSpecWithId, NewPayload};
use rswarm_types::edge::settings::EdgeSpec;
use rswarm_types::edge::table::EdgeStatus;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::node::{Node, NodeDescription};
use rswarm_types::payload::{Content, PayloadSpec};
use rswarm_types::spec::{Availability, ClusterSpec, NetworkSpec, Role, ServiceSpec};
use rswarm_types::{ClusterId, NetworkId, NodeId, PayloadId, Refusal, RequestId, ServiceId, TimestampMs};

pub const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];
pub const START: TimestampMs = TimestampMs(1_800_000_000_000);
/// Line of an htpasswd file.
pub const USER: &str = "admin:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=";

pub struct Fixture {
    pub state: State,
}

impl Fixture {
    pub fn new() -> Self {
        Self::with_open_names(Vec::new())
    }

    pub fn with_open_names(open_names: Vec<String>) -> Self {
        let mut spec = ClusterSpec::default();
        spec.edge.acme.directory = "https://ca.test/directory".into();
        let cluster = Box::new(Cluster {
            id: ClusterId(7),
            meta: Default::default(),
            spec,
            root: RootCa { certificate: String::new(), key: String::new() },
            tokens: Default::default(),
            gossip: Default::default(),
            era: 0,
            feature_level: FEATURE_LEVEL,
            unlock_key: None,
            former_unlock_key: None,
            root_change: None,
            open_names,
            addresses: Vec::new(),
        });
        let spec = NetworkSpec { name: "ingress".into(), ingress: true, ..NetworkSpec::default() };
        let networks = vec![NetworkSpecWithId { id: NetworkId(1), spec }];
        let mut fixture = Self { state: State::empty() };
        let mut node = Box::new(Node { id: NODES[0], ..Node::default() });
        node.membership.role = Role::Manager;
        fixture.must(Body::Init { cluster, node, networks });
        let (role, availability) = (Role::Worker, Availability::Active);
        fixture.must(Body::Admit { node: NODES[1], role, key_hash: [2; 32], address: None, availability });
        for node in NODES {
            let description = Box::new(NodeDescription { hostname: format!("n{}", node.0), ..Default::default() });
            let (boot_id, sandboxes) = (String::new(), Vec::new());
            fixture.must(Body::OpenSession { node, boot_id, description, address: None, raft_lost: false, sandboxes });
        }
        fixture
    }

    pub fn run(&mut self, body: Body) -> Result<Answer, Refusal> {
        let index = self.state.index() + 1;
        let (at, wall) = (TimestampMs(index), TimestampMs(START.0 + index));
        let (request, caller, needs_level) = (RequestId(0), Default::default(), body.needs_level());
        self.state
            .apply(index, &Command { at, wall, request, caller, needs_level, asked: None, author: None, body }, [0; 32])
            .result
    }

    pub fn must(&mut self, body: Body) {
        self.run(body).expect("the state accepts the command");
    }

    pub fn create(&mut self, spec: ServiceSpec) -> Result<ServiceId, Refusal> {
        let id = ServiceId(self.state.index().into());
        self.run(Body::CreateService { id, spec: Arc::new(spec), auth: Default::default() }).map(|_| id)
    }

    /// Creates a service. Each label is `KEY=VALUE`.
    pub fn service(&mut self, name: &str, labels: &[&str]) -> ServiceId {
        let labels = labels.iter().filter_map(|label| label.split_once('=')).map(|(k, v)| (k.into(), v.into()));
        let spec = ServiceSpec { name: name.into(), labels: labels.collect(), ..ServiceSpec::default() };
        self.create(spec).expect("the state accepts the service")
    }

    pub fn secret(&mut self, name: &str, text: &str) {
        self.must(Body::CreatePayload(Box::new(NewPayload {
            id: PayloadId(self.state.index().into()),
            spec: PayloadSpec { name: name.into(), ..PayloadSpec::default() },
            content: Content { bytes: text.as_bytes().into(), is_template: false },
        })));
    }

    pub fn settings(&mut self, change: impl FnOnce(&mut EdgeSpec)) {
        self.cluster_settings(|spec| change(&mut spec.edge));
    }

    pub fn cluster_settings(&mut self, change: impl FnOnce(&mut ClusterSpec)) {
        let Cluster { meta, mut spec, .. } = self.state.cluster().expect("there is a cluster").as_ref().clone();
        change(&mut spec);
        self.must(Body::UpdateCluster { version: meta.version, spec, unlock_key: None });
    }

    pub fn report(&mut self, node: NodeId, edge: EdgeStatus) {
        let known = self.state.node(node).expect("the node exists").description.clone();
        self.must(Body::DescribeNode { node, description: Box::new(NodeDescription { edge, ..known }) });
    }
}
