//! Executes the steps of a plan.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use super::kernel::{Kernel, KernelError, open_sockets};
use super::{messages, namespaces, notes, readings, thresholds};
use crate::model::ruleset::RulesetChange;
use crate::model::{Change, ForeignChain, Link, LinkKind, NamespaceKey, Op, Route, names};
use crate::netlink::{Message, NetlinkError};
use crate::nfnl::transaction::{self, Transaction};
use crate::nfnl::{conntrack, foreign};
use rswarm_netd::tunnel::{SecretKey, Tap};
use rswarm_netd::{PublishedPort, port_problem};
use rswarm_types::message::WHOSE_UDP_PORT;
use rswarm_types::spec::Protocol;

/// A step that failed.
#[derive(Debug)]
pub struct Failure {
    pub namespace: NamespaceKey,
    pub reason: String,
}

impl Kernel {
    /// Executes the steps in order, and returns those that fail. Steps that depend on a failed step are skipped. `done`
    /// is called for each step that took effect.
    pub fn execute(&mut self, ops: &[Op], mut done: impl FnMut(&Op)) -> Vec<Failure> {
        let mut run = Run::default();
        let mut at = 0;
        while at < ops.len() {
            let batch = self.batch(ops, at, &run);
            let (taken, result) = batch;
            for (offset, outcome) in result.into_iter().enumerate() {
                let op = &ops[at + offset];
                match outcome {
                    Outcome::Done => done(op),
                    Outcome::Skipped => {}
                    Outcome::Failed(error) => match self.holder(&op.change) {
                        Some(holder) => run.fail(op, &format!("{error}: {holder}")),
                        None => run.fail(op, &error),
                    },
                }
            }
            at += taken;
        }
        run.failures.into_iter().map(|(namespace, reason)| Failure { namespace, reason }).collect()
    }

    /// Returns which program uses the UDP port that the interface needs.
    fn holder(&self, change: &Change) -> Option<String> {
        let Change::SetLink { link: Link { kind: LinkKind::Vxlan { port, .. }, .. }, .. } = change else { return None };
        let port = PublishedPort { port: *port, protocol: Protocol::Udp, address: None };
        self.enter(NamespaceKey::Host, move || Ok(port_problem(port))).ok().flatten()
    }

    /// Executes the step at `at`, together with the following steps that fit into the same rtnetlink request.
    fn batch(&mut self, ops: &[Op], at: usize, run: &Run) -> (usize, Vec<Outcome>) {
        let key = ops[at].namespace;
        let mut requests = Vec::new();
        let mut owners = Vec::new();
        let mut outcomes = Vec::new();
        for op in &ops[at..] {
            if op.namespace != key || !is_entry(&op.change) {
                break;
            }
            if run.is_broken(op) {
                outcomes.push(Outcome::Skipped);
                continue;
            }
            match self.entry_requests(key, &op.change) {
                Ok(messages) => {
                    owners.extend(messages.iter().map(|_| outcomes.len()));
                    requests.extend(messages);
                    outcomes.push(Outcome::Done);
                }
                Err(error) => outcomes.push(outcome(op, Err(error))),
            }
        }
        if outcomes.is_empty() {
            let op = &ops[at];
            let result = match run.lost_base(op) {
                _ if run.is_broken(op) => Outcome::Skipped,
                Some(reason) => Outcome::Failed(reason.clone()),
                None => outcome(op, self.step(op)),
            };
            return (1, vec![result]);
        }
        let sent = self.route_socket(key).map(|socket| socket.request(&requests));
        match sent {
            Ok(Ok(())) => {}
            Ok(Err(refusals)) => {
                for error in refusals {
                    // An error without a position means that the whole request failed. Report it for the first step.
                    let position = match &error {
                        NetlinkError::Refused { position, .. } => *position,
                        _ => 0,
                    };
                    let owner = owners.get(position).copied().unwrap_or(0);
                    let result = outcome(&ops[at + owner], Err(error.into()));
                    if matches!(result, Outcome::Failed(_)) {
                        outcomes[owner] = result;
                    }
                }
            }
            Err(error) => {
                let text = format!("{}", Chain(&error));
                let failed = |_: &Outcome| Outcome::Failed(text.clone());
                outcomes = outcomes.iter().map(failed).collect();
            }
        }
        (outcomes.len(), outcomes)
    }

    pub(crate) fn index(&mut self, key: NamespaceKey, name: &str) -> Result<u32, KernelError> {
        if let Some(index) = self.opened(key)?.indexes.get(name) {
            return Ok(*index);
        }
        let found = readings::index(self.route_socket(key)?, name)?;
        let index = found.ok_or_else(|| KernelError::NoInterface(name.to_owned()))?;
        self.opened(key)?.indexes.insert(name.to_owned(), index);
        Ok(index)
    }

    /// Returns the rtnetlink requests for a change, if it consists only of such requests.
    fn entry_requests(&mut self, key: NamespaceKey, change: &Change) -> Result<Vec<Message>, KernelError> {
        let is_port = matches!(key, NamespaceKey::Network(_));
        let route_index = |this: &mut Self, route: &Route| this.index(key, &route.device);
        Ok(match change {
            Change::SetLink { name, link } => {
                let index = self.index(key, name)?;
                let master = link.master.as_ref().map_or(Ok(0), |m| self.index(key, m))?;
                messages::set_link(index, link, master)
            }
            Change::AddAddress { device, address } => {
                vec![messages::add_address(self.index(key, device)?, *address)]
            }
            Change::DeleteAddress { device, address } => {
                vec![messages::delete_address(self.index(key, device)?, *address)]
            }
            Change::AddRoute(route) => vec![messages::add_route(route, route_index(self, route)?)],
            Change::DeleteRoute(route) => {
                vec![messages::delete_route(route, route_index(self, route)?)]
            }
            Change::AddRule(rule) => vec![messages::add_rule(rule)],
            Change::DeleteRule(rule) => vec![messages::delete_rule(rule)],
            Change::SetNeighbour { device, address, mac } => {
                vec![messages::set_neighbour(self.index(key, device)?, *address, *mac)]
            }
            Change::DeleteNeighbour { device, address } => {
                vec![messages::delete_neighbour(self.index(key, device)?, *address)]
            }
            Change::SetForwarding { device, mac, to } => {
                messages::set_forwarding(self.index(key, device)?, *mac, *to, is_port)
            }
            Change::DeleteForwarding { device, mac, to } => {
                messages::delete_forwarding(self.index(key, device)?, *mac, *to, is_port)
            }
            _ => Vec::new(),
        })
    }

    /// Creates a device. The kernel puts the device's UDP socket into the namespace from which the request is sent.
    /// This must be the namespace of the tunnels for VXLAN devices of encrypted networks, and the host's for all
    /// others.
    fn add_link(&mut self, key: NamespaceKey, name: &str, link: &Link) -> Result<(), KernelError> {
        let file = self.file(key)?;
        let base = link.kind.base().map(|base| self.index(NamespaceKey::Host, base)).transpose()?;
        let request: Vec<_> = messages::add_link(name, link, base, file.as_fd()).into_iter().collect();
        let from = match link.kind {
            LinkKind::SealedVxlan { .. } => NamespaceKey::Tunnels,
            _ => NamespaceKey::Host,
        };
        self.route_socket(from)?.request(&request).map_err(first)
    }

    /// Executes a change that cannot be part of a batch.
    fn step(&mut self, op: &Op) -> Result<(), KernelError> {
        let key = op.namespace;
        match &op.change {
            Change::AddNamespace => self.add_namespace(key),
            Change::RemoveNamespace => {
                self.open.remove(&key);
                let pin = self.pin(key);
                namespaces::remove(&pin).map_err(|e| KernelError::Io(format!("cannot unmount {}", pin.display()), e))
            }
            Change::SetSysctl { name, value } => {
                let (name, value) = (name.clone(), value.clone());
                self.enter(key, move || thresholds::set(&name, &value))
            }
            Change::AddLink { name, link } if link.kind == LinkKind::Tap => {
                self.opened(key)?.indexes.remove(name);
                let tap = name.clone();
                self.enter(key, move || Tap::make(&tap))?;
                let down = Link { is_up: false, master: None, ..link.clone() };
                let index = self.index(key, name)?;
                self.route_socket(key)?.request(&messages::set_link(index, &down, 0)).map_err(first)
            }
            Change::AddLink { name, link } => {
                self.opened(key)?.indexes.remove(name);
                let is_named_by_us = name.starts_with(names::HOST_PREFIX);
                if key == NamespaceKey::Host && is_named_by_us {
                    return self.add_link(key, name, link);
                }
                // Create the device with a temporary name. Kernels before 6.15 reject a name that is in use in the
                // namespace of the request, and the host may have its own eth0 or br0.
                let unnamed = readings::index(self.route_socket(key)?, names::UNNAMED)?;
                let leftover: Vec<_> = unnamed.map(messages::delete_link).into_iter().collect();
                self.route_socket(key)?.request(&leftover).map_err(first)?;
                self.add_link(key, names::UNNAMED, link)?;
                let made = readings::index(self.route_socket(key)?, names::UNNAMED)?;
                let made = made.ok_or_else(|| KernelError::NoInterface(names::UNNAMED.into()))?;
                let alias = (key == NamespaceKey::Host || has_chosen_name(key, name)).then_some(names::OURS);
                self.route_socket(key)?.request(&[messages::rename_link(made, name, alias)]).map_err(first)
            }
            Change::AddVeth { name, link, inner, inner_name, inner_link } => {
                self.opened(*inner)?.indexes.remove(inner_name);
                self.opened(key)?.indexes.remove(name);
                let file = self.file(*inner)?;
                let group = has_chosen_name(*inner, inner_name).then_some(names::OUR_GROUP);
                let request = messages::add_veth(name, link, (inner_name, inner_link, group), file.as_fd());
                let made = self.route_socket(key)?.request(std::slice::from_ref(&request));
                match made.map_err(first) {
                    // The kernel is still removing the previous sandbox of this task.
                    Err(KernelError::Netlink(error)) if error.errno() == Some(libc::EEXIST) => {
                        let index = self.index(key, name)?;
                        self.opened(key)?.indexes.remove(name);
                        let socket = self.route_socket(key)?;
                        // Ignore errors: the interface may be gone by now.
                        let _ = socket.request(&[messages::delete_link(index)]);
                        socket.request(&[request]).map_err(first)
                    }
                    made => made,
                }
            }
            Change::DeleteLink { name } => {
                let index = self.index(key, name)?;
                self.opened(key)?.indexes.remove(name);
                self.route_socket(key)?.request(&[messages::delete_link(index)]).map_err(first)
            }
            Change::SetTunnelKey { file, port } => {
                let unreadable = |e| KernelError::Io(format!("cannot read key {}", file.path.display()), e);
                let secret = SecretKey::load(&file.path).map_err(unreadable)?;
                if secret.public() != file.public {
                    let error = io::Error::other("the key was just replaced");
                    return Err(unreadable(error));
                }
                self.wireguard_socket(key)?.set_key(&secret, *port).map_err(first)
            }
            Change::SetTunnelPeer { key: of, peer } => self.wireguard_socket(key)?.set_peer(*of, peer).map_err(first),
            Change::DeleteTunnelPeer { key: of } => self.wireguard_socket(key)?.delete_peer(*of).map_err(first),
            Change::Ruleset { changes, .. } => self.commit(key, changes),
            Change::OpenChain(chain) => {
                let found = self.foreign_chains(key)?;
                let opening = found.openings.get(chain).copied().unwrap_or_default();
                let mut changes = close_chain(&found, chain);
                if opening.is_missing {
                    let empty = crate::model::ruleset::Chain { hook: Some(foreign::IPTABLES_HOOK), rules: Vec::new() };
                    let (table, name) = (chain.table.clone(), chain.chain.clone());
                    changes.push(RulesetChange::AddChain { table, name, chain: empty });
                }
                let [first, later] = opening.rules(chain.place);
                for (rules, after) in [(later, opening.after), (first, None)] {
                    let (table, chain) = (chain.table.clone(), chain.chain.clone());
                    changes.push(RulesetChange::InsertRules { table, chain, rules, after });
                }
                self.commit(key, &changes.into())
            }
            Change::CloseChain(chain) => {
                let changes = close_chain(&self.foreign_chains(key)?, chain);
                if changes.is_empty() { Ok(()) } else { self.commit(key, &changes.into()) }
            }
            Change::FlushBackends(gone) => {
                let netfilter = &mut self.opened(key)?.netfilter;
                let met = match key {
                    NamespaceKey::Sandbox(_) => notes::met(netfilter, gone)?,
                    _ => gone.clone(),
                };
                if !met.is_empty() {
                    conntrack::flush(netfilter, &met)?;
                    tracing::debug!(namespace = %key, backends = met.len(), "ended connections to removed backends");
                }
                Ok(())
            }
            Change::FlushPorts(ports) => self.flush_ports(key, ports),
            _ => Ok(()),
        }
    }

    fn add_namespace(&mut self, key: NamespaceKey) -> Result<(), KernelError> {
        let pin = self.pin(key);
        let is_remapped =
            matches!(key, NamespaceKey::Sandbox(id) if self.tasks.get(id).is_some_and(|task| !task.shares_users()));
        let given = self.remapped.as_ref().filter(|_| is_remapped).map(|source| source.0()).transpose();
        let given = given.map_err(|e| KernelError::Io("cannot create a user namespace".into(), e))?;
        let made = namespaces::create(&pin, given, || {
            match key {
                NamespaceKey::Tunnels => namespaces::set_up_tunnels()?,
                NamespaceKey::Network(_) => namespaces::set_up_network()?,
                NamespaceKey::Host | NamespaceKey::Sandbox(_) => namespaces::set_up_sandbox()?,
            }
            open_sockets().map_err(io::Error::other)
        });
        let open = made.map_err(|e| KernelError::Io("cannot create a network namespace".into(), e))?;
        self.open.insert(key, open);
        Ok(())
    }

    /// Returns the number of packets that the counters in each chain of a table have seen.
    ///
    /// # Errors
    ///
    /// If the namespace is gone, or the kernel refuses the request.
    pub fn counted(
        &mut self,
        key: NamespaceKey,
        table: &crate::model::ruleset::TableName,
    ) -> Result<std::collections::BTreeMap<String, u64>, KernelError> {
        Ok(crate::nfnl::dump::counted(&mut self.opened(key)?.netfilter, table)?)
    }

    pub(super) fn foreign_chains(&mut self, key: NamespaceKey) -> Result<foreign::ForeignChains, KernelError> {
        let open = self.opened(key)?;
        let ours = open.indexes.iter().filter(|(name, _)| name.starts_with(names::FORWARD_PREFIX));
        let links: Vec<u32> = ours.map(|(_, index)| *index).collect();
        Ok(foreign::foreign_chains(&mut open.netfilter, &names::tables(key), &links)?)
    }

    fn commit(&mut self, key: NamespaceKey, changes: &Arc<Vec<RulesetChange>>) -> Result<(), KernelError> {
        let last = self.encoded.take().filter(|(of, _)| Arc::ptr_eq(of, changes));
        let open = self.opened(key)?;
        let generation = match open.generation {
            Some(generation) => generation,
            None => transaction::generation(&mut open.netfilter)?,
        };
        let all = notes::with_past(&mut open.netfilter, changes)?;
        let mut transaction = match (&all, last) {
            (Cow::Borrowed(_), Some((_, encoded))) => encoded,
            _ => Transaction::new(&all),
        };
        let committed = transaction.commit(&mut open.netfilter, generation);
        open.generation = committed.as_ref().ok().copied();
        // Keep the encoded transaction for the next namespace, unless it contains elements about earlier connections in
        // this one.
        self.encoded = matches!(all, Cow::Borrowed(_)).then(|| (Arc::clone(changes), transaction));
        match committed {
            Ok(_) => Ok(()),
            Err(error) if error.errno() == Some(ERESTART) => Err(KernelError::RulesetRace),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the changes that remove our rules from another program's chain.
fn close_chain(found: &foreign::ForeignChains, of: &ForeignChain) -> Vec<RulesetChange> {
    let Some(ours) = found.opened.get(of) else { return Vec::new() };
    let handles = ours.iter().map(|(handle, _)| *handle).collect();
    vec![RulesetChange::DeleteRules { table: of.table.clone(), chain: of.chain.clone(), handles }]
}

/// The kernel does not normally return this error to programs, so `libc` does not define it.
const ERESTART: i32 = 85;

/// Failures so far: the first one in each namespace.
#[derive(Default)]
struct Run {
    failures: BTreeMap<NamespaceKey, String>,
    /// Namespaces in which a step failed that later steps depend on.
    broken: BTreeSet<NamespaceKey>,
    /// VLANs of the host that could not be set up, and why. Failures are reported for the sandboxes that use them.
    lost: BTreeMap<String, String>,
}

impl Run {
    fn fail(&mut self, op: &Op, reason: &str) {
        if let Change::AddLink { name, link } | Change::SetLink { name, link } = &op.change
            && matches!(link.kind, LinkKind::Vlan { .. })
        {
            self.lost.insert(name.clone(), format!("{}: {reason}", describe(&op.change)));
            return;
        }
        // If a pair cannot be created, report the failure for the sandbox.
        let key = match &op.change {
            Change::AddVeth { inner, .. } => *inner,
            _ => op.namespace,
        };
        self.failures.entry(key).or_insert_with(|| format!("{}: {reason}", describe(&op.change)));
        let is_base = matches!(op.change, Change::AddNamespace | Change::AddLink { .. } | Change::AddVeth { .. });
        if is_base && key != NamespaceKey::Host {
            self.broken.insert(key);
        }
    }

    fn lost_base(&self, op: &Op) -> Option<&String> {
        match &op.change {
            Change::AddLink { link, .. } => self.lost.get(link.kind.base()?),
            _ => None,
        }
    }

    fn is_broken(&self, op: &Op) -> bool {
        let inner = match &op.change {
            Change::AddVeth { inner, .. } => Some(inner),
            _ => None,
        };
        self.broken.contains(&op.namespace) || inner.is_some_and(|k| self.broken.contains(k))
    }
}

enum Outcome {
    Done,
    Skipped,
    Failed(String),
}

/// Displays an error and its causes on one line.
pub struct Chain<'a>(pub &'a (dyn std::error::Error + 'static));

impl std::fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)?;
        let mut text = self.0.to_string();
        let mut cause = self.0.source();
        while let Some(error) = cause {
            // Some messages already contain their cause.
            let next = error.to_string();
            if !text.contains(&next) {
                write!(f, ": {next}")?;
            }
            text = next;
            cause = error.source();
        }
        Ok(())
    }
}

/// Ignores errors if an object to remove is already gone, or a routing rule to add already exists.
fn outcome(op: &Op, result: Result<(), KernelError>) -> Outcome {
    let error = match result {
        Ok(()) => return Outcome::Done,
        Err(error) => error,
    };
    let errno = match &error {
        KernelError::Netlink(error) => error.errno(),
        KernelError::NoInterface(_) => Some(libc::ENODEV),
        _ => None,
    };
    let is_gone = matches!(errno, Some(libc::ENOENT | libc::ENODEV | libc::ESRCH | libc::EADDRNOTAVAIL));
    let is_removal = matches!(
        op.change,
        Change::DeleteLink { .. }
            | Change::DeleteAddress { .. }
            | Change::DeleteRoute(_)
            | Change::DeleteRule(_)
            | Change::DeleteNeighbour { .. }
            | Change::DeleteForwarding { .. }
    );
    if is_removal && is_gone {
        return Outcome::Done;
    }
    if matches!(op.change, Change::AddRule(_)) && errno == Some(libc::EEXIST) {
        return Outcome::Done;
    }
    Outcome::Failed(Chain(&error).to_string())
}

/// Returns whether the change can be part of an rtnetlink batch.
fn is_entry(change: &Change) -> bool {
    matches!(
        change,
        Change::SetLink { .. }
            | Change::AddAddress { .. }
            | Change::DeleteAddress { .. }
            | Change::AddRoute(_)
            | Change::DeleteRoute(_)
            | Change::AddRule(_)
            | Change::DeleteRule(_)
            | Change::SetNeighbour { .. }
            | Change::DeleteNeighbour { .. }
            | Change::SetForwarding { .. }
            | Change::DeleteForwarding { .. }
    )
}

/// Describes the step for users.
fn describe(change: &Change) -> String {
    match change {
        Change::AddNamespace => "create the namespace".into(),
        Change::RemoveNamespace => "remove the namespace".into(),
        Change::SetSysctl { name, value } => format!("set {name} to {value}"),
        Change::AddLink { name, .. } => format!("add interface {name}"),
        Change::AddVeth { name, inner_name, .. } => format!("add interfaces {name} and {inner_name}"),
        Change::SetLink { name, .. } if [names::VXLAN, names::INGRESS].contains(&name.as_str()) => {
            format!("set up interface {name}, {WHOSE_UDP_PORT} no other program may have")
        }
        Change::SetLink { name, .. } => format!("set up interface {name}"),
        Change::DeleteLink { name } => format!("delete interface {name}"),
        Change::AddAddress { device, address } | Change::DeleteAddress { device, address } => {
            format!("address {address} of {device}")
        }
        Change::AddRoute(route) | Change::DeleteRoute(route) => {
            format!("route to {} through {}", route.to, route.device)
        }
        Change::AddRule(rule) | Change::DeleteRule(rule) => {
            format!("routing rule {}", rule.priority)
        }
        Change::SetNeighbour { address, .. } | Change::DeleteNeighbour { address, .. } => {
            format!("neighbour {address}")
        }
        Change::SetForwarding { mac, to, .. } | Change::DeleteForwarding { mac, to, .. } => {
            format!("forwarding of {mac} to {to}")
        }
        Change::SetTunnelKey { .. } => "set the WireGuard key".into(),
        Change::SetTunnelPeer { key, .. } | Change::DeleteTunnelPeer { key } => format!("WireGuard peer {key}"),
        Change::Ruleset { .. } => "change the nftables ruleset".into(),
        Change::OpenChain(chain) | Change::CloseChain(chain) => {
            format!("rules in chain {} of table {} {}", chain.chain, chain.table.family.name(), chain.table.name)
        }
        Change::FlushBackends(_) => "end connections to removed backends".into(),
        Change::FlushPorts(_) => "end flows to changed published ports".into(),
    }
}

pub(super) fn first(mut refusals: Vec<NetlinkError>) -> KernelError {
    match refusals.is_empty() {
        true => KernelError::Netlink(NetlinkError::Malformed("an error without a reason")),
        false => refusals.swap_remove(0).into(),
    }
}

/// Returns whether this interface of a container needs a mark, so that the node does not
/// mistake it for one that the container has created.
fn has_chosen_name(key: NamespaceKey, name: &str) -> bool {
    matches!(key, NamespaceKey::Sandbox(_)) && !names::is_usual_inner(name)
}
