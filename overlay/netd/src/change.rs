//! Differences between two versions of a [`NetdTable`]. Finding, sending and applying them takes time for the changed
//! rows only, so a small change to a large table is cheap.

use std::collections::BTreeMap;

use imbl::OrdSet;
use imbl::ordset::DiffItem;
use ipnet::IpNet;
use rswarm_types::table::{Change, Row};
use rswarm_types::{NetworkId, ServiceId, Table, TaskId};
use serde::{Deserialize, Serialize};

use super::encoding::text;
use super::protocol::{NetdTable, NetworkNames, Reply, SandboxDns, ServiceNames, TunnelPlan};
use crate::published_port::PublishedPort;

/// Changes that turn one table into the next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableChange {
    /// [`NetdTable::version`] of the table that the changes apply to.
    pub from: u64,
    pub to: u64,
    /// New and changed sandboxes; `None` = there are none.
    pub sandboxes: Option<Vec<SandboxDns>>,
    /// Changes in new and changed networks.
    pub networks: Vec<NetworkChange>,
    /// Removed sandboxes and networks.
    ///
    /// `None` in files from release 0.1.0. There, `networks` and, if set, `sandboxes` are complete lists instead of
    /// differences.
    #[serde(default)]
    pub gone: Option<Gone>,
    pub taken: Vec<PublishedPort>,
    pub released: Vec<PublishedPort>,
    pub tunnels: TunnelChange,
    /// The new plan, if it has changed. The default plan stands for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<crate::relay::RelayPlan>,
}

/// Ids of removed rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gone {
    #[serde(with = "text::list")]
    pub sandboxes: Vec<TaskId>,
    #[serde(with = "text::list")]
    pub networks: Vec<NetworkId>,
}

/// Changes to the names in a network. A new network starts without names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkChange {
    #[serde(with = "text")]
    id: NetworkId,
    name: String,
    #[serde(with = "text::list")]
    subnets: Vec<IpNet>,
    changed: Vec<ServiceNames>,
    #[serde(with = "text::list")]
    gone: Vec<ServiceId>,
}

/// Change of the tunnels: none, or the complete new plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TunnelChange {
    AsBefore,
    To(Option<TunnelPlan>),
}

/// Returns the new and changed rows, and the ids of removed ones.
fn split<'a, R: Row>(new: &'a Table<R>, old: &'a Table<R>) -> (Vec<&'a R>, Vec<R::Id>) {
    let (mut changed, mut gone) = (Vec::new(), Vec::new());
    for change in new.changes(old) {
        match change {
            Change::New(row) | Change::Changed { new: row, .. } => changed.push(row),
            Change::Gone(row) => gone.push(row.id()),
        }
    }
    (changed, gone)
}

impl TableChange {
    pub fn between(from: &NetdTable, to: &NetdTable) -> Self {
        let (mut taken, mut released) = (Vec::new(), Vec::new());
        for item in from.published.diff(&to.published) {
            match item {
                DiffItem::Add(port) => taken.push(*port),
                DiffItem::Remove(port) => released.push(*port),
            }
        }
        let none = Table::default();
        let network = |network: &NetworkNames| {
            let before = from.networks.get(network.id).map_or(&none, |known| &known.services);
            let (changed, gone) = split(&network.services, before);
            let NetworkNames { id, name, subnets, .. } = network;
            let changed = changed.into_iter().cloned().collect();
            NetworkChange { id: *id, name: name.clone(), subnets: subnets.clone(), changed, gone }
        };
        let (sandboxes, sandboxes_gone) = split(&to.sandboxes, &from.sandboxes);
        let (networks, networks_gone) = split(&to.networks, &from.networks);
        let is_tunnel_same = from.tunnels == to.tunnels;
        Self {
            from: from.version,
            to: to.version,
            sandboxes: (!sandboxes.is_empty()).then(|| sandboxes.into_iter().cloned().collect()),
            networks: networks.into_iter().map(network).collect(),
            gone: Some(Gone { sandboxes: sandboxes_gone, networks: networks_gone }),
            taken,
            released,
            relay: (from.relay != to.relay).then(|| to.relay.clone().unwrap_or_default()),
            tunnels: if is_tunnel_same { TunnelChange::AsBefore } else { TunnelChange::To(to.tunnels.clone()) },
        }
    }

    /// Returns the next table, or `None` if the changes do not start from this one.
    pub fn apply(&self, table: &NetdTable) -> Option<NetdTable> {
        if table.version != self.from {
            return None;
        }
        let (mut sandboxes, mut networks) = (table.sandboxes.clone(), table.networks.clone());
        match &self.gone {
            Some(gone) => {
                gone.sandboxes.iter().for_each(|task| sandboxes.remove(*task));
                gone.networks.iter().for_each(|network| networks.remove(*network));
            }
            None => {
                networks = Table::default();
                if self.sandboxes.is_some() {
                    sandboxes = Table::default();
                }
            }
        }
        sandboxes.extend(self.sandboxes.iter().flatten().cloned());
        networks.extend(self.networks.iter().map(|change| {
            let before = table.networks.get(change.id);
            let mut services = before.map(|network| network.services.clone()).unwrap_or_default();
            change.gone.iter().for_each(|service| services.remove(*service));
            services.extend(change.changed.iter().cloned());
            NetworkNames { id: change.id, name: change.name.clone(), subnets: change.subnets.clone(), services }
        }));
        let mut published: OrdSet<PublishedPort> = table.published.clone();
        for port in &self.released {
            published.remove(port);
        }
        published.extend(self.taken.iter().copied());
        Some(NetdTable {
            version: self.to,
            sandboxes,
            networks,
            published,
            relay: self.relay.as_ref().or(table.relay.as_ref()).filter(|plan| plan.own != 0).cloned(),
            tunnels: match &self.tunnels {
                TunnelChange::AsBefore => table.tunnels.clone(),
                TunnelChange::To(plan) => plan.clone(),
            },
        })
    }

    /// Completes netd's `answer` to these changes: sandboxes that netd did not check keep their ports from the `last`
    /// reply.
    pub fn complete(&self, last: &Reply, answer: Reply) -> Reply {
        let mut ports: BTreeMap<TaskId, _> = last.sandboxes.iter().map(|ports| (ports.task, *ports)).collect();
        let gone = self.gone.iter().flat_map(|gone| &gone.sandboxes);
        for task in gone.chain(answer.failures.iter().map(|failure| &failure.task)) {
            ports.remove(task);
        }
        ports.extend(answer.sandboxes.iter().map(|ports| (ports.task, *ports)));
        Reply { sandboxes: ports.into_values().collect(), ..answer }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rswarm_types::spec::Protocol;

    use super::*;
    use crate::protocol::{DnsPorts, Request, SandboxFailure};

    /// Generates tables with named services in networks.
    fn table() -> impl Strategy<Value = NetdTable> {
        let services = prop::collection::btree_map(0..30u128, "[ab]", 0..20);
        let networks = prop::collection::btree_map(1..4u128, services, 0..3);
        let published = prop::collection::btree_set(1..9u16, 0..5);
        let sandboxes = prop::collection::btree_map(0..3u128, 0..2u64, 0..3);
        (networks, published, sandboxes).prop_map(|(networks, published, sandboxes)| {
            let service = |(id, name)| ServiceNames { id: ServiceId(id), name, ..ServiceNames::default() };
            let network = |(id, services): (u128, BTreeMap<u128, String>)| NetworkNames {
                id: NetworkId(id),
                name: format!("n{id}"),
                subnets: vec![],
                services: services.into_iter().map(service).collect(),
            };
            let port = |port| PublishedPort { protocol: Protocol::Tcp, port, address: None };
            let sandbox = |(task, number)| SandboxDns { task: TaskId(task), number, ..SandboxDns::default() };
            NetdTable {
                version: 7,
                sandboxes: sandboxes.into_iter().map(sandbox).collect(),
                networks: networks.into_iter().map(network).collect(),
                published: published.into_iter().map(port).collect(),
                tunnels: None,
                relay: None,
            }
        })
    }

    proptest! {
        #[test]
        fn applying_changes_to_a_table_gives_the_next_table(from in table(), to in table()) {
            let to = NetdTable { version: 8, ..to };
            let text = serde_json::to_string(&TableChange::between(&from, &to)).unwrap();
            let change: TableChange = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(change.apply(&to), None);
            prop_assert_eq!(change.apply(&from), Some(to));
        }
    }

    /// Returns the table of a node with this many containers. Each is on the same two networks and belongs to its own
    /// service.
    fn crowd(containers: u128) -> NetdTable {
        let service = |id| ServiceNames { id: ServiceId(id), name: format!("web-{id}"), ..ServiceNames::default() };
        let network = |id| NetworkNames {
            id: NetworkId(id),
            name: format!("net-{id}"),
            subnets: vec!["10.0.1.0/24".parse().unwrap()],
            services: (0..containers).map(service).collect(),
        };
        let sandbox = |id| SandboxDns {
            task: TaskId(id),
            netns: format!("/run/rswarm/netns/{id}").into(),
            networks: vec![NetworkId(1), NetworkId(2)],
            names: vec![format!("web-{id}.1")],
            ..SandboxDns::default()
        };
        let port = |port| PublishedPort { protocol: Protocol::Tcp, port, address: None };
        NetdTable {
            version: u64::try_from(containers).unwrap(),
            sandboxes: (0..containers).map(sandbox).collect(),
            networks: [1, 2].map(network).into(),
            published: (1..=u16::try_from(containers).unwrap()).map(port).collect(),
            tunnels: None,
            relay: None,
        }
    }

    #[test]
    fn the_size_of_a_change_does_not_depend_on_the_size_of_the_table() {
        let octets = |there: u128| {
            let change = TableChange::between(&crowd(there), &crowd(there + 1));
            serde_json::to_vec(&Request::Change(change)).unwrap().len()
        };
        let (among_few, among_many) = (octets(10), octets(5_000));
        assert!(among_few < 2_000, "{among_few}");
        assert!(among_many < among_few + 50, "{among_many} among thousands, {among_few} among ten");
    }

    #[test]
    fn changes_that_an_older_release_saved_name_all_sandboxes_and_networks() {
        let from = crowd(3);
        let text = |sandboxes: &str| {
            format!(
                r#"{{"from":3,"to":4,"sandboxes":{sandboxes},"networks":[{{"id":"{}","name":"net-1","subnets":[],
                    "changed":[],"gone":[]}}],"taken":[],"released":[],"tunnels":"as_before"}}"#,
                NetworkId(1)
            )
        };
        let next =
            |sandboxes: &str| serde_json::from_str::<TableChange>(&text(sandboxes)).unwrap().apply(&from).unwrap();
        let as_before = next("null");
        assert_eq!(as_before.sandboxes, from.sandboxes);
        assert_eq!(
            as_before.networks.iter().map(|n| (n.id, n.services.len())).collect::<Vec<_>>(),
            [(NetworkId(1), 3)]
        );
        let other = format!(r#"[{{"task":"{}","netns":"/x","networks":[]}}]"#, TaskId(9));
        assert_eq!(next(&other).sandboxes.iter().map(|s| s.task).collect::<Vec<_>>(), [TaskId(9)]);
    }

    #[test]
    fn a_reply_to_a_change_keeps_the_ports_of_unchanged_sandboxes() {
        let ports = |task, udp_port| DnsPorts { task: TaskId(task), udp_port, tcp_port: 1 };
        let last = Reply { sandboxes: [1, 2, 3, 4].map(|task| ports(task, 5)).into(), ..Reply::default() };
        let change = TableChange {
            gone: Some(Gone { sandboxes: vec![TaskId(1)], networks: vec![] }),
            ..TableChange::between(&NetdTable::default(), &NetdTable::default())
        };
        let failures = vec![SandboxFailure { task: TaskId(2), problem: "gone".into() }];
        let answer = Reply { sandboxes: vec![ports(5, 6), ports(3, 7)], failures, ..Reply::default() };
        let all = change.complete(&last, answer);
        assert_eq!(all.sandboxes, [ports(3, 7), ports(4, 5), ports(5, 6)]);
        assert_eq!(all.failures.len(), 1);
    }
}
