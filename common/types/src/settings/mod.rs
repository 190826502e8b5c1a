//! The settings of an object in words. Plans, `stack diff`, `inspect --pretty` and the audit log all read these lists.
//!
//! Each list names every field of its object, so that a new field does not compile until it has words. The audit log
//! stores some of these texts, so a change to an existing one needs a new feature level.

mod objects;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

pub use objects::{needs_empty_network, network_differences, of_backup_target, of_network, of_stack};
pub use service::{is_internal_label, of_service};

use crate::parse::format_duration;
use crate::sort::CollectExt;

/// Decides by its name whether a list has a setting. The other settings cost nothing.
pub type Selection = fn(&str) -> bool;

pub const ALL: Selection = |_| true;

/// The selected settings of one object. All objects of a kind give the same names in the same order.
pub struct Settings {
    selects: Selection,
    all: Vec<(&'static str, Vec<String>)>,
}

/// A setting that differs. Items of a list that stay are left out. An empty side means that nothing is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The setting's name, such as `Reserved memory`.
    pub field: String,
    pub before: Vec<String>,
    pub after: Vec<String>,
}

impl Settings {
    /// Compares two objects of one kind.
    pub fn differences(self, after: Self) -> Vec<Difference> {
        let mut all = Vec::new();
        for ((field, old), (_, new)) in self.all.into_iter().zip(after.all).filter(|(old, new)| old != new) {
            let (gone, added) = (without(&old, &new), without(&new, &old));
            // If only the order differs, the whole lists show that.
            let (before, after) = if gone.is_empty() && added.is_empty() { (old, new) } else { (gone, added) };
            all.push(Difference { field: field.to_owned(), before, after });
        }
        all
    }

    fn new(selects: Selection) -> Self {
        Self { selects, all: Vec::new() }
    }

    fn list(&mut self, name: &'static str, values: impl IntoIterator<Item = impl Display>) {
        self.add(name, &mut values.into_iter().map(|value| value.to_string()));
    }

    fn add(&mut self, name: &'static str, texts: &mut dyn Iterator<Item = String>) {
        if (self.selects)(name) {
            self.all.push((name, texts.filter(|text| !text.is_empty()).collect()));
        }
    }

    fn when(&mut self, name: &'static str, is_set: bool, value: &dyn Display) {
        self.list(name, is_set.then_some(value));
    }

    fn one(&mut self, name: &'static str, value: &dyn Display) {
        self.when(name, true, value);
    }

    fn flag(&mut self, name: &'static str, is_on: bool) {
        self.one(name, &yes_or_no(is_on));
    }

    fn time(&mut self, name: &'static str, time: Option<Duration>) {
        self.list(name, time.into_iter().map(format_duration));
    }
}

fn without(items: &[String], others: &[String]) -> Vec<String> {
    let others: BTreeSet<&String> = others.iter().collect_tree();
    items.iter().filter(|item| !others.contains(item)).cloned().collect()
}

fn yes_or_no(is_on: bool) -> &'static str {
    if is_on { "yes" } else { "no" }
}

fn pairs(map: &BTreeMap<String, impl Display>) -> impl Iterator<Item = String> {
    map.iter().map(|(key, value)| format!("{key}={value}"))
}
