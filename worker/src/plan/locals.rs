//! The known tasks of this node, and which of them have changed.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::TaskId;
use rswarm_types::sort::CollectExt;

use super::Local;

/// State of each task. The next plan checks all tasks that have changed.
#[derive(Clone, Debug, Default)]
pub struct Locals {
    all: BTreeMap<TaskId, Local>,
    touched: BTreeSet<TaskId>,
}

impl Locals {
    pub fn get(&self, id: TaskId) -> Option<&Local> {
        self.all.get(&id)
    }

    /// Returns all tasks, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &Local)> {
        self.all.iter().map(|(id, local)| (*id, local))
    }

    pub fn get_mut(&mut self, id: TaskId) -> Option<&mut Local> {
        let local = self.all.get_mut(&id)?;
        self.touched.insert(id);
        Some(local)
    }

    /// Returns a task to change it, and adds it if it is unknown.
    pub fn entry(&mut self, id: TaskId) -> &mut Local {
        self.touched.insert(id);
        self.all.entry(id).or_default()
    }

    pub fn remove(&mut self, id: TaskId) {
        self.touched.insert(id);
        self.all.remove(&id);
    }

    /// Makes the next plan check a task that has not changed.
    pub fn touch(&mut self, id: TaskId) {
        self.touched.insert(id);
    }

    pub fn touch_all(&mut self) {
        self.touched.extend(self.all.keys());
    }

    /// Returns the tasks that were changed or removed since the last plan.
    pub fn touched(&self) -> &BTreeSet<TaskId> {
        &self.touched
    }

    pub(super) fn take_touched(&mut self) -> BTreeSet<TaskId> {
        std::mem::take(&mut self.touched)
    }
}

impl FromIterator<(TaskId, Local)> for Locals {
    fn from_iter<I: IntoIterator<Item = (TaskId, Local)>>(locals: I) -> Self {
        let all: BTreeMap<TaskId, Local> = locals.into_iter().collect_tree();
        Self { touched: all.keys().copied().collect(), all }
    }
}
