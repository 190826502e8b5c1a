use rswarm_api::orders::Received;
use rswarm_store::{Changed, State};
use rswarm_types::assignment::AssignedTask;
use rswarm_types::command::Body;
use rswarm_types::node::NodeDescription;
use rswarm_types::session::Down;
use rswarm_types::spec::{NetworkSpec, PortConfig};
use rswarm_types::task::EndpointState;
use rswarm_types::task_state::TaskState;

use super::*;
use crate::assign::whole_orders;
use crate::harness::{Lab, global, join_network, replicated};

fn snapshot(state: &State) -> AppliedState {
    let mut snapshot = AppliedState { state: state.clone(), ..AppliedState::default() };
    snapshot.log_id.index = state.index();
    snapshot
}

fn catalog(state: &State) -> Catalog {
    let mut catalog = Catalog::default();
    catalog.follow(snapshot(state), &Changed::everything(state));
    catalog
}

/// Returns the sessions that must send something.
fn woken(catalog: &mut Catalog) -> BTreeSet<ReaderId> {
    let mut woken = catalog.take_urgent();
    woken.extend(std::iter::from_fn(|| catalog.take_paced()));
    woken
}

/// Removes what orders may lack without a message.
fn essence(orders: Assignments) -> Assignments {
    let coarse = |task: &AssignedTask| AssignedTask { state: task.state.max(TaskState::Starting), ..task.clone() };
    let tasks = orders.tasks.iter().map(coarse).collect();
    Assignments { log_id: Default::default(), now: Default::default(), tasks, ..orders }
}

/// A worker with its session.
struct Worker {
    node: NodeId,
    reader: ReaderId,
    is_first: bool,
    received: Received,
    orders: Assignments,
}

impl Worker {
    fn new(catalog: &mut Catalog, node: NodeId) -> Self {
        let (reader, received) = (catalog.open(node, 1, Digests::default()), Received::default());
        Self { node, reader, is_first: true, received, orders: Assignments::default() }
    }

    fn reconnect(&mut self, catalog: &mut Catalog) {
        let old = std::mem::replace(&mut self.reader, catalog.open(self.node, 1, self.received.digests()));
        catalog.close(old);
        self.is_first = true;
    }

    /// Applies and confirms the next message. Returns the size of its shared rows.
    fn receive(&mut self, catalog: &mut Catalog) -> Option<usize> {
        let orders = catalog.take(self.reader)?;
        let bytes = orders.shared.iter().map(|bytes| bytes.len()).sum();
        let message = Down::Orders(Box::new(orders));
        self.orders = self.received.follow(message, take(&mut self.is_first)).unwrap();
        catalog.confirm(self.reader, self.orders.log_id.index);
        assert_eq!(self.orders, self.whole(catalog), "node {}", self.node);
        Some(bytes)
    }

    fn whole(&self, catalog: &Catalog) -> Assignments {
        whole_orders(&catalog.snapshot, catalog.snapshot.state.node(self.node).unwrap())
    }
}

/// One worker per node. The catalog sometimes skips entries, and each session sends and reconnects at its own pace.
pub(in crate::assign) struct Workers {
    catalog: Catalog,
    latest: AppliedState,
    missed: Changed,
    workers: BTreeMap<NodeId, Worker>,
    woken: BTreeSet<ReaderId>,
}

impl Workers {
    pub fn new(state: &State) -> Self {
        let (catalog, latest) = (catalog(state), snapshot(state));
        Self { catalog, latest, missed: Changed::default(), workers: BTreeMap::new(), woken: BTreeSet::new() }
    }

    /// Takes a log entry, and checks all workers.
    pub fn hear(&mut self, state: &State, changed: &Changed) {
        let edge = if changed.concerns_edge() { Default::default() } else { self.latest.edge.clone() };
        self.latest = AppliedState { edge, ..snapshot(state) };
        self.missed.merge(changed);
        let index = state.index();
        if index % 7 >= 5 {
            return;
        }
        let catalog = &mut self.catalog;
        catalog.follow(self.latest.clone(), &take(&mut self.missed));
        self.woken.extend(woken(catalog));
        for (_, worker) in self.workers.extract_if(.., |id, _| state.node(*id).is_none()) {
            catalog.close(worker.reader);
        }
        for node in state.nodes() {
            let number = u64::from(node.number);
            let worker = self.workers.entry(node.id).or_insert_with(|| Worker::new(catalog, node.id));
            if (index + number).is_multiple_of(23) {
                worker.reconnect(catalog);
            }
            let is_turn = index.is_multiple_of([1, 2, 3, 13][usize::from(node.number) % 4]);
            if worker.is_first || (is_turn && self.woken.remove(&worker.reader)) {
                worker.receive(catalog);
            }
            let is_current = catalog.applied(worker.reader) == index;
            assert!(is_current || self.woken.contains(&worker.reader), "node {} is forgotten", node.id);
            if is_current {
                assert_eq!(essence(worker.orders.clone()), essence(worker.whole(catalog)), "node {}", node.id);
            }
        }
    }
}

/// Updates the catalog to the lab's state.
fn follow(catalog: &mut Catalog, lab: &Lab) {
    let mut changed = Changed::everything(&catalog.snapshot.state);
    changed.merge(&Changed::everything(&lab.state));
    // These would wake the sessions whether or not anything has changed.
    (changed.cluster, changed.nodes) = (false, BTreeSet::new());
    catalog.follow(snapshot(&lab.state), &changed);
}

/// Returns a service with two tasks on one network, with the workers of both tasks and then two others.
fn two_tasks() -> (Lab, ServiceId, Catalog, Vec<Worker>) {
    let mut lab = Lab::new(4);
    lab.network(9, NetworkSpec { name: "back".into(), ..NetworkSpec::default() });
    let mut spec = replicated("web", 2);
    join_network(&mut spec, "back");
    let web = lab.create(50, spec);
    lab.settle();
    let mut nodes: Vec<NodeId> = lab.running(web).iter().filter_map(|task| task.node).collect();
    let others: Vec<NodeId> = (2..6).map(NodeId).filter(|node| !nodes.contains(node)).collect();
    nodes.extend(others);
    let mut catalog = catalog(&lab.state);
    let mut workers: Vec<Worker> = nodes.into_iter().map(|node| Worker::new(&mut catalog, node)).collect();
    for worker in &mut workers {
        assert_eq!(catalog.take_settled(worker.reader), Some(Settled::default()));
        worker.receive(&mut catalog).unwrap();
    }
    (lab, web, catalog, workers)
}

#[test]
fn nodes_on_the_same_networks_share_a_view_that_goes_with_the_last_of_them() {
    let (_, _, mut catalog, workers) = two_tasks();
    assert_eq!(catalog.views.count(), 1);
    catalog.close(workers[0].reader);
    assert_eq!(catalog.views.count(), 1);
    catalog.close(workers[1].reader);
    assert_eq!(catalog.views.count(), 0);
}

#[test]
fn a_stop_wakes_only_the_nodes_concerned_and_counts_as_applied_when_they_confirm_it() {
    let (mut lab, web, mut catalog, mut workers) = two_tasks();
    lab.scale(web, 1);
    lab.pass();
    follow(&mut catalog, &lab);
    let stopping = lab.tasks(web).into_iter().find(|task| task.stop_at > 0).unwrap();
    if stopping.node != Some(workers[0].node) {
        workers.swap(0, 1);
    }
    let [own, near, far] = [0, 1, 2].map(|at| workers[at].reader);
    assert_eq!(catalog.take_urgent(), BTreeSet::from([own]));
    assert_eq!((catalog.take_paced(), catalog.take_paced()), (Some(near), None));
    assert!(catalog.applied(far) >= stopping.stop_at, "an idle session is up to date without a message");
    assert!(catalog.applied(near) < stopping.stop_at);
    let sent = catalog.take(near).unwrap();
    assert!(catalog.applied(near) < stopping.stop_at, "sending is not enough");
    catalog.confirm(near, sent.own.changed.log_id.index);
    assert!(catalog.applied(near) >= stopping.stop_at);

    assert_eq!(catalog.take_settled(own), None);
    workers[0].receive(&mut catalog).unwrap();
    let settled = |index| Settled { everywhere: 1, networks: vec![(NetworkId(9), index), (NetworkId(10), index)] };
    catalog.settle(settled(stopping.stop_at - 1));
    assert_eq!(woken(&mut catalog), BTreeSet::new());
    catalog.settle(settled(stopping.stop_at));
    assert_eq!(woken(&mut catalog), BTreeSet::from([own]));
    assert_eq!(catalog.take_settled(own).unwrap().networks, [(NetworkId(9), stopping.stop_at)]);
    assert_eq!((catalog.take_settled(own), catalog.take_settled(near)), (None, None));
}

#[test]
fn a_higher_index_from_an_earlier_era_confirms_no_stop() {
    let (mut lab, web, mut catalog, mut workers) = two_tasks();
    catalog.confirm(workers[0].reader, 1_000_000);
    lab.scale(web, 1);
    lab.pass();
    follow(&mut catalog, &lab);
    let stop_at = lab.state.last_stop();
    assert!(catalog.applied(workers[0].reader) < stop_at);
    workers[0].receive(&mut catalog).unwrap();
    assert!(catalog.applied(workers[0].reader) >= stop_at);
}

#[test]
fn the_echo_of_a_report_waits_until_the_task_runs() {
    let mut lab = Lab::new(1);
    let web = lab.create(50, replicated("web", 1));
    while lab.pass() {}
    let mut catalog = catalog(&lab.state);
    let mut worker = Worker::new(&mut catalog, NodeId(2));
    worker.receive(&mut catalog).unwrap();
    while lab.running(web).is_empty() {
        assert_eq!(woken(&mut catalog), BTreeSet::new());
        assert!(lab.agents());
        follow(&mut catalog, &lab);
    }
    assert_eq!((catalog.take_urgent().len(), catalog.take_paced()), (0, Some(worker.reader)));
}

#[test]
fn a_worker_that_moves_to_another_manager_gets_only_what_it_lacks() {
    let (mut lab, _, _, _) = two_tasks();
    let describe = |lab: &mut Lab, node: u8| {
        let id = NodeId(node.into());
        let data_path_address = Some([10, 9, 0, node].into());
        let description = NodeDescription { data_path_address, ..lab.node(id).description.clone() };
        lab.run(Body::DescribeNode { node: id, description: Box::new(description) }).unwrap();
    };
    (2..5).for_each(|node| describe(&mut lab, node));
    let node = lab.running(ServiceId(50))[0].node.unwrap();
    let (mut first, mut second) = (catalog(&lab.state), catalog(&lab.state));
    let mut worker = Worker::new(&mut first, node);
    let whole = worker.receive(&mut first).unwrap();
    let mut resume = |catalog: &mut Catalog| {
        (worker.reader, worker.is_first) = (catalog.open(node, 2, worker.received.digests()), true);
        worker.receive(catalog).unwrap()
    };
    assert_eq!(resume(&mut second), 0);
    describe(&mut lab, 5);
    second.follow(snapshot(&lab.state), &Changed { nodes: [NodeId(5)].into(), ..Changed::default() });
    assert!((1..whole / 3).contains(&resume(&mut second)), "one of four peers, and no endpoint");
}

#[test]
fn an_edge_gets_only_the_routes_that_it_lacks() {
    let mut lab = Lab::new(1);
    let serve = |lab: &mut Lab, id: u128| {
        let mut spec = replicated(&format!("web{id}"), 0);
        spec.labels.insert("rswarm.domain".into(), format!("web{id}.test:80"));
        lab.create(id, spec);
    };
    (50..55).for_each(|id| serve(&mut lab, id));
    let mut catalog = catalog(&lab.state);
    let mut worker = Worker::new(&mut catalog, NodeId(2));
    worker.receive(&mut catalog).unwrap();
    // Returns the number of routes in the next message.
    let receive = |worker: &mut Worker, catalog: &mut Catalog| {
        let orders = catalog.take(worker.reader).unwrap();
        let added = orders.own.edge.as_ref().map_or(0, |changes| changes.added.routes.len());
        let sent = added + orders.own.changed.edge.routes.len();
        let orders = worker.received.follow(Down::Orders(Box::new(orders)), take(&mut worker.is_first)).unwrap();
        assert_eq!(orders.edge, worker.whole(catalog).edge);
        sent
    };
    let of_one = worker.orders.edge.routes.len() / 5;
    assert!(of_one > 0);
    serve(&mut lab, 55);
    follow(&mut catalog, &lab);
    assert_eq!(receive(&mut worker, &mut catalog), of_one);
    worker.reconnect(&mut catalog);
    assert_eq!(receive(&mut worker, &mut catalog), 0);
}

#[test]
fn a_large_cluster_divides_the_endpoints_of_a_large_published_service() {
    let mut lab = Lab::new(499);
    let services = [("web", 8080, false), ("shop", 8081, true)].map(|(name, published, by_client)| {
        let mut spec = global(name);
        spec.endpoint.ports = vec![PortConfig { target: 80, published, ..PortConfig::default() }];
        spec.endpoint.balance.by_client = by_client;
        lab.create(published.into(), spec)
    });
    lab.settle();
    let mut catalog = catalog(&lab.state);
    let mut worker = Worker::new(&mut catalog, NodeId(400));
    let mut used = |catalog: &mut Catalog| {
        worker.receive(catalog).unwrap();
        services.map(|service| {
            let ready =
                worker.orders.endpoints.iter().filter(|e| e.service == service && e.state == EndpointState::Ready);
            let nodes: Vec<NodeId> = ready.map(|endpoint| endpoint.node).collect();
            assert!(nodes.contains(&worker.node));
            nodes.len()
        })
    };
    assert_eq!(used(&mut catalog), [499, 499]);
    lab.join(600);
    lab.settle();
    catalog.follow(snapshot(&lab.state), &Changed::everything(&lab.state));
    let [web, shop] = used(&mut catalog);
    assert!((100..=256).contains(&web), "{web}");
    assert_eq!(shop, 500, "a client must reach the same task through every node");
}
