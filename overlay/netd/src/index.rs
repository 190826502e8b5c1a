//! Updates the DNS index of a network. The cost depends on the number of changed services.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use rswarm_types::ServiceId;
use rswarm_types::table::Row;

use super::names::{CurrentIndex, Entry, NetworkIndex, in_stack};
use super::protocol::{NetworkNames, ServiceNames};

/// Addresses by name, or names by address. Each service has its own entries, so that one service can change alone.
type Said<K, V> = BTreeMap<(K, ServiceId), Vec<V>>;

/// The part of an [`Entry`] to which an address belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Ready,
    Fallback,
    Peer,
}

/// Builds the DNS index of one network. Remembers which service each entry comes from, to update only the entries of
/// changed services.
#[derive(Debug, Default)]
pub struct Indexer {
    source: NetworkNames,
    forward: Said<String, (Role, IpAddr)>,
    /// Hostnames. They are used only if no service or task has the name.
    hostnames: Said<String, (Role, IpAddr)>,
    reverse: Said<IpAddr, String>,
    index: CurrentIndex,
}

impl Indexer {
    pub fn index(&self) -> &CurrentIndex {
        &self.index
    }

    /// Updates the index to these names. All sandboxes on the network use the new names at once.
    pub fn follow(&mut self, source: &NetworkNames) {
        let is_renamed = (&self.source.name, &self.source.subnets) != (&source.name, &source.subnets);
        if is_renamed {
            *self = Self { index: Arc::clone(&self.index), ..Self::default() };
        }
        let (mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for change in source.services.changes(&self.source.services) {
            if let Some(old) = change.before() {
                let (forward, hostnames, reverse) = said(old, &source.name);
                forget(&mut self.forward, old.id(), forward.into_keys(), &mut names);
                forget(&mut self.hostnames, old.id(), hostnames.into_keys(), &mut names);
                forget(&mut self.reverse, old.id(), reverse.into_keys(), &mut addresses);
            }
            if let Some(new) = change.after() {
                let (forward, hostnames, reverse) = said(new, &source.name);
                note(&mut self.forward, new.id(), forward, &mut names);
                note(&mut self.hostnames, new.id(), hostnames, &mut names);
                note(&mut self.reverse, new.id(), reverse, &mut addresses);
            }
        }
        self.source = source.clone();
        if names.is_empty() && addresses.is_empty() && !is_renamed {
            return;
        }
        let mut index = if is_renamed { NetworkIndex::new(source) } else { NetworkIndex::clone(&self.index.load()) };
        for name in names {
            let found = all(&self.forward, &name).or_else(|| all(&self.hostnames, &name));
            index.set_forward(name, found.as_deref().map(entry));
        }
        for address in addresses {
            let found = all(&self.reverse, &address);
            index.set_reverse(address, found);
        }
        self.index.store(Arc::new(index));
    }
}

fn entry(addresses: &[(Role, IpAddr)]) -> Entry {
    let with = |wanted| addresses.iter().filter(|(role, _)| *role == wanted).map(|(_, address)| *address).collect();
    Entry { ready: with(Role::Ready), fallback: with(Role::Fallback), peers: with(Role::Peer) }
}

fn in_role(role: Role, addresses: &[IpAddr]) -> Vec<(Role, IpAddr)> {
    addresses.iter().map(|address| (role, *address)).collect()
}

type Addresses = BTreeMap<String, Vec<(Role, IpAddr)>>;

/// Returns three maps for a service: addresses by name, addresses by hostname, and names by address.
fn said(service: &ServiceNames, network: &str) -> (Addresses, Addresses, BTreeMap<IpAddr, Vec<String>>) {
    let (mut forward, mut hostnames) = (Addresses::new(), Addresses::new());
    let mut reverse: BTreeMap<IpAddr, Vec<String>> = BTreeMap::new();
    let mut name = |name: &str, addresses: &[(Role, IpAddr)]| {
        forward.entry(name.to_ascii_lowercase()).or_default().extend_from_slice(addresses);
    };
    let mut point = |addresses: &[IpAddr], name: &str| {
        for address in addresses {
            reverse.entry(*address).or_default().push(format!("{name}.{network}"));
        }
    };
    let ready = service.tasks.iter().filter(|task| task.ready);
    let mut of_tasks: Vec<_> = ready.flat_map(|task| in_role(Role::Ready, &task.addresses)).collect();
    // A virtual address without a healthy task refuses connections. Programs such as nginx exit if a name is missing.
    let vips = in_role(if of_tasks.is_empty() { Role::Fallback } else { Role::Ready }, &service.vips);
    if service.tasks.iter().any(|task| task.is_starting) {
        let peers = service.tasks.iter().filter(|task| task.ready || task.is_starting);
        of_tasks.extend(peers.flat_map(|task| in_role(Role::Peer, &task.addresses)));
    }
    for one in std::iter::once(&service.name).chain(&service.aliases) {
        name(one, if vips.is_empty() { &of_tasks } else { &vips });
        name(&format!("tasks.{one}"), &of_tasks);
    }
    point(&service.vips, &service.name);
    for task in &service.tasks {
        let addresses = in_role(if task.ready { Role::Ready } else { Role::Fallback }, &task.addresses);
        for one in std::iter::once(&task.name).chain(&task.others).chain(&task.of_slot) {
            name(one, &addresses);
        }
        point(&task.addresses, &task.name);
        if !task.hostname.is_empty() {
            let known = hostnames.entry(task.hostname.to_ascii_lowercase()).or_default();
            known.extend(addresses.into_iter().filter(|_| task.ready || task.is_starting));
        }
    }
    if !service.stack.is_empty() {
        // The names and ids of tasks are unique in the cluster, so they need no second entry.
        let chosen = || std::iter::once(&service.name).chain(&service.aliases);
        let of_slots = service.tasks.iter().flat_map(|task| &task.of_slot);
        for name in chosen().chain(of_slots).cloned().chain(chosen().map(|name| format!("tasks.{name}"))) {
            let name = name.to_ascii_lowercase();
            forward.insert(in_stack(&service.stack, &name), forward[&name].clone());
        }
        hostnames.extend(hostnames.clone().into_iter().map(|(name, found)| (in_stack(&service.stack, &name), found)));
    }
    (forward, hostnames, reverse)
}

fn forget<K: Clone + Ord, V>(
    said: &mut Said<K, V>,
    service: ServiceId,
    keys: impl Iterator<Item = K>,
    touched: &mut BTreeSet<K>,
) {
    for key in keys {
        said.remove(&(key.clone(), service));
        touched.insert(key);
    }
}

fn note<K: Clone + Ord, V>(
    said: &mut Said<K, V>,
    service: ServiceId,
    entries: BTreeMap<K, Vec<V>>,
    touched: &mut BTreeSet<K>,
) {
    for (key, values) in entries {
        touched.insert(key.clone());
        said.insert((key, service), values);
    }
}

/// Returns the values from all services for a key, without duplicates. Returns `None` if no service has the key.
fn all<K: Clone + Ord, V: Clone + Eq + Hash>(said: &Said<K, V>, key: &K) -> Option<Arc<[V]>> {
    let of_key = said.range((key.clone(), ServiceId::default())..).take_while(|((other, _), _)| other == key);
    let mut lists = of_key.map(|(_, values)| values).peekable();
    lists.peek()?;
    let mut known = HashSet::new();
    Some(lists.flatten().filter(|value| known.insert(*value)).cloned().collect())
}

/// Returns the index for these names.
#[cfg(test)]
pub fn indexed(network: &NetworkNames) -> CurrentIndex {
    let mut indexer = Indexer::default();
    indexer.follow(network);
    Arc::clone(indexer.index())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rswarm_types::{NetworkId, Table};

    use super::super::protocol::TaskNames;
    use super::*;

    /// Generates services whose names, aliases and addresses can be equal.
    fn services() -> impl Strategy<Value = Table<ServiceNames>> {
        let task = ("[ab]", 1..4u8, any::<bool>()).prop_map(|(name, last, ready)| TaskNames {
            name,
            others: vec![],
            hostname: if ready { "c".into() } else { String::new() },
            addresses: vec![[10, 0, 1, last].into()],
            ready,
            is_starting: false,
            of_slot: vec![],
        });
        let service = ("[abc]", prop::option::of("[AB]"), prop::option::of(1..4u8), prop::collection::vec(task, 0..3));
        prop::collection::btree_map(0..5u128, service, 0..5).prop_map(|services| {
            let service =
                |(id, (name, alias, vip, tasks)): (u128, (String, Option<String>, Option<u8>, _))| ServiceNames {
                    stack: "shop".into(),
                    id: ServiceId(id),
                    name,
                    aliases: alias.into_iter().collect(),
                    vips: vip.map(|last| [10, 0, 2, last].into()).into_iter().collect(),
                    tasks,
                };
            services.into_iter().map(service).collect()
        })
    }

    #[test]
    fn a_hostname_resolves_to_its_task_unless_a_service_has_that_name() {
        let web = |hostname: &str, others: &[&str]| ServiceNames {
            stack: String::new(),
            id: ServiceId(1),
            name: "web".into(),
            aliases: vec![],
            vips: vec![],
            tasks: vec![TaskNames {
                name: "web.1.x".into(),
                others: others.iter().map(|name| (*name).into()).collect(),
                hostname: hostname.into(),
                addresses: vec![[10, 0, 1, 1].into()],
                ready: true,
                is_starting: false,
                of_slot: vec![],
            }],
        };
        let db = ServiceNames {
            stack: String::new(),
            id: ServiceId(2),
            name: "db".into(),
            aliases: vec![],
            vips: vec![],
            tasks: vec![],
        };
        let mut indexer = Indexer::default();
        let mut index = |services: &[&ServiceNames]| {
            let services = services.iter().map(|service| (*service).clone()).collect();
            indexer.follow(&NetworkNames { id: NetworkId(1), name: "back".into(), subnets: vec![], services });
            indexer.index().load_full()
        };
        let named = web("DB", &[]);
        let as_other_name = index(&[&web("", &["db"])]);
        assert_eq!(index(&[&named]), as_other_name);
        assert_ne!(index(&[&named, &db]), as_other_name);
        assert_eq!(index(&[&named, &db]), index(&[&web("", &[]), &db]));
        assert_eq!(index(&[&named]), as_other_name);
    }

    proptest! {
        #[test]
        fn an_incrementally_updated_index_equals_a_new_one(steps in prop::collection::vec(services(), 1..5)) {
            let mut followed = Indexer::default();
            let mut last = NetworkNames::default();
            for services in steps {
                last = NetworkNames { id: NetworkId(1), name: "Back".into(), subnets: vec![], services };
                followed.follow(&last);
            }
            prop_assert_eq!(followed.index().load_full(), indexed(&last).load_full());
        }
    }
}
