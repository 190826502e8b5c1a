//! Compares the orders of the complete workers with what the managers' API lists. The managers' code for orders takes
//! no part in the expected result.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rswarm_hollow::{Request, View, hostname};
use rswarm_types::ServiceId;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::Service;
use rswarm_types::spec::{PublishMode, ServiceSpec};
use rswarm_types::task::{EndpointState, Task};

use super::Scale;
use rswarm_lab::patience;

/// Number of comparisons. Changes may still be on their way during the first ones.
const ROUNDS: u32 = 5;
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// Maximum time for all of them.
const LIMIT: Duration = Duration::from_secs(180);

/// Objects from the managers' API, with which the workers' orders are compared.
struct Listed {
    nodes: Vec<Node>,
    services: Vec<Service>,
    /// Tasks of the services that were needed so far. A list of all tasks would raise the managers' peak of memory.
    tasks: BTreeMap<ServiceId, Vec<Task>>,
    until: Instant,
}

impl Scale {
    /// Returns a description for each complete worker whose orders are wrong. All nodes must be up, and no service may
    /// be changing.
    pub fn wrong_orders(&self) -> Result<Vec<String>> {
        let until = Instant::now() + LIMIT * patience();
        let mut wrong: Vec<(u32, String)> = (0..self.complete).map(|number| (number, String::new())).collect();
        for round in 0..ROUNDS {
            if wrong.is_empty() {
                break;
            }
            std::thread::sleep(ROUND_PAUSE * round * patience());
            let (nodes, services) = (self.api.nodes()?, self.api.services()?);
            let mut listed = Listed { nodes, services, tasks: BTreeMap::new(), until };
            for (number, _) in std::mem::take(&mut wrong) {
                wrong.extend(self.mistake(number, &mut listed)?.map(|text| (number, text)));
            }
        }
        Ok(wrong.into_iter().map(|(number, text)| format!("{}: {text}", hostname(number))).collect())
    }

    fn mistake(&self, number: u32, listed: &mut Listed) -> Result<Option<String>> {
        let Some(told) = self.ask::<Option<View>>(&Request::View(number))? else {
            return Ok(Some("it has no orders".to_owned()));
        };
        let name = hostname(number);
        let node = listed.nodes.iter().find(|node| node.description.hostname == name);
        let own = self.api.tasks("", &node.with_context(|| format!("{name} is not listed"))?.id.to_string())?;
        // A node may keep the networks of tasks that have ended.
        let needed: BTreeSet<&String> =
            own.iter().filter(|task| task.is_live()).flat_map(|t| networks(&t.spec)).collect();
        let allowed: BTreeSet<&String> = own.iter().flat_map(|task| networks(&task.spec)).collect();
        let known: BTreeSet<&String> = told.networks.iter().collect();
        if !needed.is_subset(&known) || !known.is_subset(&allowed) {
            return Ok(Some(format!("it has the networks {known:?}, but its tasks use {needed:?}")));
        }
        let mut expected = self.expected(&told.networks, listed)?;
        own.iter().for_each(|task| expected.add_task(task.id, task.desired));
        let missing: Vec<&String> = expected.rows.difference(&told.rows).collect();
        let extra: Vec<&String> = told.rows.difference(&expected.rows).collect();
        let some = |rows: &[&String]| format!("{} {:?}", rows.len(), &rows[..rows.len().min(3)]);
        Ok((expected.rows != told.rows)
            .then(|| format!("missing rows: {}; extra rows: {}", some(&missing), some(&extra))))
    }

    /// Returns the peers, services and endpoints that a node on these networks must know.
    fn expected(&self, near: &BTreeSet<String>, listed: &mut Listed) -> Result<View> {
        let mut view = View::default();
        for node in &listed.nodes {
            if let Some(address) = node.description.data_path_address.or(node.status.address) {
                view.add_peer(node.id, address, matches!(node.status.state, NodeState::Ready | NodeState::Unknown));
            }
        }
        for service in &listed.services {
            let is_published = service.ports.iter().any(|port| port.mode == PublishMode::Ingress);
            if !is_published && !networks(&service.spec).any(|network| near.contains(network)) {
                continue;
            }
            view.add_service(service.id, &service.spec.name);
            ensure!(Instant::now() < listed.until, "the orders could not be checked within {LIMIT:?}");
            let tasks = match listed.tasks.entry(service.id) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(place) => place.insert(self.api.tasks(&service.id.to_string(), "")?),
            };
            for task in tasks.iter().filter(|task| task.endpoint_state() != EndpointState::Dead) {
                let Some(node) = task.node else { continue };
                // No service of the workload has more than one network.
                let addresses: Vec<_> = task.attachments.iter().map(|one| (one.network, one.addresses)).collect();
                view.add_endpoint(task.id, node, task.endpoint_state(), &addresses, task.ingress);
            }
        }
        Ok(view)
    }
}

/// Returns the ids of the networks in a stored spec.
fn networks(spec: &ServiceSpec) -> impl Iterator<Item = &String> {
    spec.task.networks.iter().map(|network| &network.target)
}
