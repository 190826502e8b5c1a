//! The index from a volume or folder to the services and records that name it.
//!
//! The index returns candidates: a name with a template matches every name with the same start. Callers apply their own
//! rule to the candidates, so they find what a search of the whole table would find, in the same order.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use rswarm_types::ServiceId;
use rswarm_types::service::Service;
use rswarm_types::service_data::ServiceData;
use rswarm_types::stack::StackRecord;

use crate::{State, twins};

const TEMPLATE_START: &str = "{{";

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DataIndex {
    /// Services by the volumes that they mount, and by the places that they write.
    services: ByName<ServiceId>,
    /// The names of [`ServiceData`] records, by the sources of their paths.
    records: ByName<String>,
    /// Stacks by the volumes of their folders, save points and open restores.
    stacks: ByName<String>,
}

impl State {
    /// Returns the services that may mount one of these volumes or write one of these places, ordered by id. Leaves out
    /// those that are being removed.
    pub fn services_near(&self, names: &[impl AsRef<str>]) -> Vec<&Arc<Service>> {
        let ids = self.indexes.data.services.candidates(names).into_iter();
        ids.filter_map(|id| self.service(*id)).filter(|service| !service.removing).collect()
    }

    /// Returns the records that may have a path in this volume, ordered by their services' names.
    pub(crate) fn records_near(&self, volume: &str) -> Vec<&ServiceData> {
        let names = self.indexes.data.records.candidates(&[volume]).into_iter();
        names.filter_map(|name| Some(&*self.service_data.get(name)?.record)).collect()
    }

    /// Returns the stacks whose folders, host paths, save points or open restores may have one of these volumes, ordered by name.
    pub fn stacks_near(&self, volumes: &[String]) -> Vec<&StackRecord> {
        self.indexes.data.stacks.candidates(volumes).into_iter().filter_map(|name| self.stack(name)).collect()
    }
}

impl DataIndex {
    pub fn replace_service(&mut self, old: Option<&Service>, new: Option<&Service>) {
        let names = |service: &Service| {
            let volumes = service.spec.volume_mounts().map(|mount| mount.volume_source().clone());
            volumes.chain(twins::places(&service.spec)).collect()
        };
        let has_same_spec = old.zip(new).is_some_and(|(old, new)| Arc::ptr_eq(&old.spec, &new.spec));
        if let Some(service) = new.or(old).filter(|_| !has_same_spec) {
            self.services.replace(&service.id, old.map(names), new.map(names));
        }
    }

    pub fn replace_record(&mut self, old: Option<&ServiceData>, new: Option<&ServiceData>) {
        let names = |data: &ServiceData| data.paths.iter().map(|path| path.mount.volume_source().clone()).collect();
        if let Some(data) = new.or(old) {
            self.records.replace(&data.service, old.map(names), new.map(names));
        }
    }

    pub fn replace_stack(&mut self, old: Option<&StackRecord>, new: Option<&StackRecord>) {
        let names = |stack: &StackRecord| {
            let saved = stack.save_points.iter().flat_map(|point| &point.backups).flat_map(|saved| &saved.volumes);
            let folders = stack.folders.iter().map(|folder| stack.volume_of(folder));
            let paths = stack.saved_paths.iter().map(|saved| &saved.volume);
            let copied = stack.unprepared.iter().flat_map(|copy| &copy.volumes);
            saved.chain(&stack.restoring).chain(paths).chain(copied).cloned().chain(folders).collect()
        };
        if let Some(stack) = new.or(old) {
            self.stacks.replace(&stack.name, old.map(names), new.map(names));
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct ByName<T: Ord + Clone> {
    plain: OrdMap<String, OrdSet<T>>,
    /// The key is the text before a name's first template.
    templates: OrdMap<String, OrdSet<T>>,
}

impl<T: Ord + Clone> ByName<T> {
    fn replace(&mut self, user: &T, old: Option<Vec<String>>, new: Option<Vec<String>>) {
        if old == new {
            return;
        }
        for name in old.unwrap_or_default() {
            let (map, key) = self.place_of(&name);
            let Some(users) = map.get_mut(key) else { continue };
            users.remove(user);
            if users.is_empty() {
                map.remove(key);
            }
        }
        for name in new.unwrap_or_default() {
            let (map, key) = self.place_of(&name);
            map.entry(key.to_owned()).or_default().insert(user.clone());
        }
    }

    fn place_of<'a>(&mut self, name: &'a str) -> (&mut OrdMap<String, OrdSet<T>>, &'a str) {
        match name.split_once(TEMPLATE_START) {
            Some((start, _)) => (&mut self.templates, start),
            None => (&mut self.plain, name),
        }
    }

    fn candidates(&self, names: &[impl AsRef<str>]) -> BTreeSet<&T> {
        let mut found = BTreeSet::new();
        for name in names.iter().map(AsRef::as_ref) {
            found.extend(self.plain.get(name).into_iter().flatten());
            if !self.templates.is_empty() {
                found.extend((0..=name.len()).filter_map(|end| self.templates.get(name.get(..end)?)).flatten());
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_finds_its_users_and_the_templates_that_could_give_it() {
        let names = |text: &str| Some(text.split(' ').map(str::to_owned).collect());
        let (mut index, users) = (ByName::default(), ["db-1 db-1", "db-{{.Task.Slot}} db-{{.Node.ID}}", "dä"]);
        for (user, text) in users.into_iter().enumerate() {
            index.replace(&user, None, names(text));
        }
        for (name, expected) in [("db-1", &[0, 1][..]), ("db-{{.Task.Slot}}", &[1]), ("dä", &[2]), ("db", &[])] {
            assert!(index.candidates(&[name]).into_iter().eq(expected), "{name}");
        }
        for (user, text) in users.into_iter().enumerate() {
            index.replace(&user, names(text), None);
        }
        assert_eq!(index, ByName::default());
    }
}
