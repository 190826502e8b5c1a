//! Computes the transaction that changes one ruleset into another.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::ruleset::{Elements, RulesetChange, Table, TableName};
use crate::model::sharing::entries_beyond;
use crate::model::{Change, Namespace, NamespaceKey, Op, names};

/// Steps that were already computed, by the memory addresses of the current and the desired table. Hundreds of
/// sandboxes share these tables, and therefore need the same steps.
#[derive(Default)]
pub struct KnownSteps(BTreeMap<(usize, usize), TableSteps>);

/// Two tables, and the steps between them. The tables are kept alive, so that no other table gets the same memory
/// address.
struct TableSteps {
    _tables: [Option<Arc<Table>>; 2],
    changes: Arc<Vec<RulesetChange>>,
}

/// A table to change: its name, its desired state and its current state.
type Turning<'a> = (&'a TableName, Option<&'a Arc<Table>>, Option<&'a Arc<Table>>);

/// A sandbox in which only the rules and routes to other containers change.
#[derive(Clone, Copy)]
pub struct Told<'a> {
    pub key: NamespaceKey,
    pub want: &'a Namespace,
    pub is: &'a Namespace,
}

impl KnownSteps {
    /// Returns a single transaction for all tables, if they differ.
    pub fn transaction<'a>(&mut self, tables: impl Iterator<Item = Turning<'a>>) -> Option<Change> {
        let address = |table: Option<&Arc<Table>>| table.map_or(0, |t| Arc::as_ptr(t).addr());
        let (mut found, mut turned) = (Vec::new(), Vec::new());
        for (name, want, is) in tables {
            let steps = self.0.entry((address(is), address(want))).or_insert_with(|| TableSteps {
                _tables: [is.cloned(), want.cloned()],
                changes: table_changes(name, want, is).into(),
            });
            if !steps.changes.is_empty() {
                found.push(Arc::clone(&steps.changes));
                turned.push((name.clone(), want.cloned()));
            }
        }
        let changes = match &found[..] {
            [] => return None,
            [of_one] => Arc::clone(of_one),
            all => Arc::new(all.iter().flat_map(|changes| changes.iter().cloned()).collect()),
        };
        Some(Change::Ruleset { changes, tables: turned })
    }

    /// Returns the steps for many sandboxes: first a transaction for the ruleset of each one, and then the steps that
    /// end connections to removed backends.
    pub fn tell(&mut self, all: &[Told<'_>]) -> Vec<Op> {
        let mut ops: Vec<Op> = Vec::with_capacity(all.len());
        for told in all {
            let change = self.transaction(told.turning());
            ops.extend(change.map(|change| Op { namespace: told.key, change }));
        }
        ops.extend(all.iter().filter_map(|told| {
            let change = super::flushed(told.want, told.is)?;
            Some(Op { namespace: told.key, change })
        }));
        ops
    }
}

impl<'a> Told<'a> {
    /// Returns the tables that may differ, because the current and the desired state do not share them.
    fn turning(self) -> impl Iterator<Item = Turning<'a>> {
        let (want, is) = (&self.want.tables, &self.is.tables);
        let wanted = want.iter().map(|(name, table)| (name, Some(table), is.get(name)));
        let gone =
            is.iter().filter(|(name, _)| !want.contains_key(*name)).map(|(name, table)| (name, None, Some(table)));
        let is_shared = |want: &Arc<Table>, is: &Arc<Table>| Arc::ptr_eq(want, is);
        wanted.chain(gone).filter(move |(_, want, is)| !want.zip(*is).is_some_and(|(want, is)| is_shared(want, is)))
    }
}

/// Returns the steps that change one table into another.
fn table_changes(name: &TableName, want: Option<&Arc<Table>>, is: Option<&Arc<Table>>) -> Vec<RulesetChange> {
    let create = |table: &Arc<Table>| RulesetChange::CreateTable { name: name.clone(), table: table.clone() };
    let delete = || RulesetChange::DeleteTable { name: name.clone() };
    match (want, is) {
        (None, None) => Vec::new(),
        (Some(want), None) => vec![create(want)],
        (None, Some(_)) => vec![delete()],
        (Some(want), Some(is)) if Arc::ptr_eq(want, is) || want == is => Vec::new(),
        (Some(want), Some(is)) if has_same_frame(want, is) => inner_changes(name, want, is),
        (Some(want), Some(_)) => vec![delete(), create(want)],
    }
}

/// Returns whether both tables have the same sets and base chains, so that the differences can be applied in place.
///
/// The sets of lists of clients may differ. A packet that meets the replacement of a table can pass the old filter and
/// then the new translation, so a change of a list must keep the table.
pub fn has_same_frame(want: &Table, is: &Table) -> bool {
    let shapes = |table: &Table| -> BTreeMap<String, _> {
        let stays = |name: &String| want.sets.contains_key(name) && is.sets.contains_key(name);
        let fixed = table.sets.iter().filter(|(name, _)| !name.starts_with(names::CLIENTS_PREFIX) || stays(name));
        fixed.map(|(name, set)| (name.clone(), set.shape.clone())).collect()
    };
    let hooks = |table: &Table| -> BTreeMap<String, _> {
        let based = table.chains.iter().filter(|(_, c)| c.hook.is_some());
        based.map(|(name, chain)| (name.clone(), chain.hook.clone())).collect()
    };
    shapes(want) == shapes(is) && hooks(want) == hooks(is)
}

/// Adds sets and changes the chains first, then the elements that refer to them, and removes unused chains and sets last.
fn inner_changes(name: &TableName, want: &Table, is: &Table) -> Vec<RulesetChange> {
    let mut changes = Vec::new();
    for (set_name, set) in want.sets.iter().filter(|(set, _)| !is.sets.contains_key(*set)) {
        changes.push(RulesetChange::AddSet { table: name.clone(), name: set_name.clone(), set: set.clone() });
    }
    for (chain_name, chain) in &want.chains {
        let (table, name, chain) = (name.clone(), chain_name.clone(), chain.clone());
        match is.chains.get(chain_name) {
            None => changes.push(RulesetChange::AddChain { table, name, chain }),
            Some(is) if is.rules != chain.rules => {
                changes.push(RulesetChange::ReplaceRules { table, name, chain });
            }
            Some(_) => {}
        }
    }
    for (set, wanted) in &want.sets {
        let Some(is) = is.sets.get(set) else { continue };
        let difference = |one, other| entries_beyond(one, other).into_iter().collect::<Elements>();
        let gone = difference(&is.elements, &wanted.elements);
        let new = difference(&wanted.elements, &is.elements);
        let (table, set) = (name.clone(), set.clone());
        if !gone.is_empty() {
            let (table, set) = (table.clone(), set.clone());
            changes.push(RulesetChange::DeleteElements { table, set, elements: gone });
        }
        if !new.is_empty() {
            changes.push(RulesetChange::AddElements { table, set, elements: new });
        }
    }
    for chain_name in is.chains.keys().filter(|c| !want.chains.contains_key(*c)) {
        let (table, name) = (name.clone(), chain_name.clone());
        changes.push(RulesetChange::DeleteChain { table, name });
    }
    for set_name in is.sets.keys().filter(|set| !want.sets.contains_key(*set)) {
        changes.push(RulesetChange::DeleteSet { table: name.clone(), name: set_name.clone() });
    }
    changes
}
