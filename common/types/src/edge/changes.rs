//! Differences between two versions of an edge's table. The order of the rows matters, so it is preserved exactly.

use std::collections::BTreeMap;

use super::table::EdgeTable;

/// Changes that turn one table into the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EdgeChanges {
    /// Version of the table that the changes apply to.
    pub from: u64,
    /// The next table, with only those routes, certificates and challenges that are new or changed.
    pub added: EdgeTable,
    pub routes: Vec<Run>,
    pub certificates: Vec<Run>,
    pub challenges: Vec<Run>,
}

/// A piece of a list: `kept` rows of the old list from position `start`, followed by the next `added` new rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Run {
    pub start: u32,
    pub kept: u32,
    pub added: u32,
}

impl EdgeChanges {
    /// Returns the changes that turn `from` into `to`.
    #[must_use]
    pub fn between(from: &EdgeTable, to: &EdgeTable) -> Self {
        let EdgeTable { version, routes, certificates, challenges, trusted, splits } = to;
        let mut added =
            EdgeTable { version: *version, trusted: trusted.clone(), splits: splits.clone(), ..EdgeTable::default() };
        let routes = runs(&from.routes, routes, |route| &route.name, &mut added.routes);
        let certificates = runs(
            &from.certificates,
            certificates,
            |certificate| certificate.names.first().map_or("", String::as_str),
            &mut added.certificates,
        );
        let challenges =
            runs(&from.challenges, challenges, |challenge| &challenge.key_authorization, &mut added.challenges);
        Self { from: from.version, added, routes, certificates, challenges }
    }

    /// Returns the next table, or `None` if the changes do not fit `old`.
    #[must_use]
    pub fn apply(&self, old: &EdgeTable) -> Option<EdgeTable> {
        if old.version != self.from {
            return None;
        }
        let EdgeTable { version, routes, certificates, challenges, trusted, splits } = &self.added;
        Some(EdgeTable {
            version: *version,
            routes: joined(&old.routes, &self.routes, routes)?,
            certificates: joined(&old.certificates, &self.certificates, certificates)?,
            challenges: joined(&old.challenges, &self.challenges, challenges)?,
            trusted: trusted.clone(),
            splits: splits.clone(),
        })
    }
}

/// Describes `new` with the rows of `old`, and puts the others into `added`. `name` only helps to find equal rows, and
/// need not be unique.
fn runs<T: Clone + PartialEq>(old: &[T], new: &[T], name: fn(&T) -> &str, added: &mut Vec<T>) -> Vec<Run> {
    let mut positions: BTreeMap<&str, u32> = BTreeMap::new();
    for (position, row) in (0..).zip(old) {
        positions.entry(name(row)).or_insert(position);
    }
    let (mut runs, mut run) = (Vec::new(), Run::default());
    for row in new {
        let is_at = |position: &u32| old.get(*position as usize) == Some(row);
        if run.added == 0 && is_at(&(run.start + run.kept)) {
            run.kept += 1;
        } else if let Some(start) = positions.get(name(row)).copied().filter(is_at) {
            runs.push(std::mem::replace(&mut run, Run { start, kept: 1, added: 0 }));
        } else {
            run.added += 1;
            added.push(row.clone());
        }
    }
    runs.push(run);
    runs
}

fn joined<T: Clone>(old: &[T], runs: &[Run], mut added: &[T]) -> Option<Vec<T>> {
    let mut rows = Vec::new();
    for run in runs {
        rows.extend_from_slice(old.get(run.start as usize..)?.get(..run.kept as usize)?);
        let (next, rest) = added.split_at_checked(run.added as usize)?;
        rows.extend_from_slice(next);
        added = rest;
    }
    added.is_empty().then_some(rows)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::edge::table::{Certificate, Challenge, EntryPoints, Matcher, Route};

    /// Returns a table with one row of each kind for each name and content.
    fn table(version: u64, rows: &[(u16, u8)]) -> EdgeTable {
        let mut table = EdgeTable { version, ..EdgeTable::default() };
        for (name, content) in rows {
            table.routes.push(Route {
                name: name.to_string(),
                matcher: Matcher::Host(content.to_string()),
                priority: 0,
                entry_points: EntryPoints::Both,
                middlewares: Vec::new(),
                backend: None,
            });
            let (name, token) = (name.to_string(), content.to_string());
            table.certificates.push(Certificate { names: vec![name.clone(), token.clone()], ..Default::default() });
            table.challenges.push(Challenge { key_authorization: name, token, ..Default::default() });
        }
        table
    }

    proptest! {
        #[test]
        fn applying_the_changes_gives_the_same_rows_in_the_same_order(
            old in prop::collection::vec((0..8u16, 0..2u8), 0..12),
            new in prop::collection::vec((0..8u16, 0..2u8), 0..12),
        ) {
            let (old, new) = (table(1, &old), table(2, &new));
            prop_assert_eq!(EdgeChanges::between(&old, &new).apply(&old), Some(new));
        }
    }

    #[test]
    fn one_changed_route_among_many_is_a_small_change_that_fits_only_its_table() {
        let mut rows: Vec<(u16, u8)> = (0..1_000).map(|name| (name, 0)).collect();
        let old = table(1, &rows);
        rows[500].1 = 1;
        rows.remove(10);
        let changes = EdgeChanges::between(&old, &table(2, &rows));
        assert_eq!(changes.added, table(2, &[(500, 1)]));
        assert_eq!((changes.routes.len(), changes.certificates.len(), changes.challenges.len()), (3, 3, 3));
        assert_eq!(changes.apply(&EdgeTable { version: 3, ..old }), None);
        assert_eq!(changes.apply(&table(1, &rows[..20])), None);
    }
}
