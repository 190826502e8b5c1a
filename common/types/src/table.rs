//! Tables of rows by id that are cheap to copy and to compare with earlier versions of themselves.
//!
//! Copies share all unchanged rows. Keeping an old table, comparing two versions and applying changes therefore cost
//! time in proportion to the number of differences, not of rows.

use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

/// Row of a [`Table`].
pub trait Row: Eq {
    type Id: Copy + Ord;
    fn id(&self) -> Self::Id;
}

/// Rows in the order of their ids. Each id occurs once.
pub struct Table<R: Row>(OrdMap<R::Id, Arc<R>>);

/// Iterator over the rows of a table in the order of their ids.
pub struct Rows<'a, R: Row>(imbl::ordmap::Values<'a, R::Id, Arc<R>, imbl::shared_ptr::DefaultSharedPtr>);

impl<'a, R: Row> Iterator for Rows<'a, R> {
    type Item = &'a R;
    fn next(&mut self) -> Option<&'a R> {
        self.0.next().map(AsRef::as_ref)
    }
    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

/// Difference between two tables in one row.
#[derive(Debug, PartialEq, Eq)]
pub enum Change<'a, R> {
    New(&'a R),
    Changed { old: &'a R, new: &'a R },
    Gone(&'a R),
}

impl<'a, R> Change<'a, R> {
    /// Returns the row of the older table.
    pub fn before(&self) -> Option<&'a R> {
        match self {
            Self::New(_) => None,
            Self::Changed { old, .. } | Self::Gone(old) => Some(old),
        }
    }

    /// Returns the row of the newer table.
    pub fn after(&self) -> Option<&'a R> {
        match self {
            Self::New(new) | Self::Changed { new, .. } => Some(new),
            Self::Gone(_) => None,
        }
    }
}

impl<R: Row> Table<R> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, id: R::Id) -> Option<&R> {
        self.0.get(&id).map(AsRef::as_ref)
    }

    pub fn contains(&self, id: R::Id) -> bool {
        self.0.contains_key(&id)
    }

    /// Inserts a row, or replaces the row with the same id. Inserting an equal row keeps the shared data.
    pub fn insert(&mut self, row: R) {
        let id = row.id();
        if self.get(id) != Some(&row) {
            self.0.insert(id, Arc::new(row));
        }
    }

    pub fn remove(&mut self, id: R::Id) {
        if self.contains(id) {
            self.0.remove(&id);
        }
    }

    /// Returns the rows in the order of their ids.
    pub fn iter(&self) -> Rows<'_, R> {
        self.into_iter()
    }

    /// Returns the differences from `older` to this table, in the order of the ids.
    pub fn changes<'a>(&'a self, older: &'a Self) -> impl Iterator<Item = Change<'a, R>> {
        older.0.diff(&self.0).map(|item| match item {
            DiffItem::Add(_, new) => Change::New(new.as_ref()),
            DiffItem::Update { old: (_, old), new: (_, new) } => {
                Change::Changed { old: old.as_ref(), new: new.as_ref() }
            }
            DiffItem::Remove(_, old) => Change::Gone(old.as_ref()),
        })
    }
}

impl<R: Row> Clone for Table<R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<R: Row> Default for Table<R> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<R: Row> PartialEq for Table<R> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<R: Row> Eq for Table<R> {}

impl<R: Row + fmt::Debug> fmt::Debug for Table<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<R: Row> Extend<R> for Table<R> {
    fn extend<I: IntoIterator<Item = R>>(&mut self, rows: I) {
        rows.into_iter().for_each(|row| self.insert(row));
    }
}

impl<'a, R: Row> IntoIterator for &'a Table<R> {
    type Item = &'a R;
    type IntoIter = Rows<'a, R>;
    fn into_iter(self) -> Rows<'a, R> {
        Rows(self.0.values())
    }
}

impl<R: Row> FromIterator<R> for Table<R> {
    fn from_iter<I: IntoIterator<Item = R>>(rows: I) -> Self {
        let mut table = Self::default();
        table.extend(rows);
        table
    }
}

impl<R: Row, const N: usize> From<[R; N]> for Table<R> {
    fn from(rows: [R; N]) -> Self {
        rows.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug, PartialEq, Eq)]
    struct Pair(u16, u8);

    impl Row for Pair {
        type Id = u16;
        fn id(&self) -> u16 {
            self.0
        }
    }

    proptest! {
        /// The two tables share most of their rows, like a large table before and after a few changes.
        #[test]
        fn applying_the_changes_between_two_tables_gives_the_second(
            rows in prop::collection::vec((0..600u16, 0..3u8), 0..500),
            edits in prop::collection::vec((0..600u16, prop::option::of(0..3u8)), 0..60),
        ) {
            let old: Table<Pair> = rows.iter().map(|(id, n)| Pair(*id, *n)).collect();
            let mut new = old.clone();
            let mut expected: BTreeMap<u16, u8> = rows.into_iter().collect();
            for (id, edit) in edits {
                match edit {
                    Some(number) => { new.insert(Pair(id, number)); expected.insert(id, number); }
                    None => { new.remove(id); expected.remove(&id); }
                }
            }
            prop_assert!(new.iter().map(|row| (row.0, row.1)).eq(expected));
            let mut followed = old.clone();
            let mut count = 0;
            for change in new.changes(&old) {
                count += 1;
                prop_assert_ne!(change.before(), change.after());
                match (change.before(), change.after()) {
                    (_, Some(row)) => followed.insert(row.clone()),
                    (Some(row), None) => followed.remove(row.0),
                    (None, None) => unreachable!(),
                }
            }
            prop_assert_eq!(&followed, &new);
            prop_assert_eq!(count == 0, old == new);
        }
    }
}
