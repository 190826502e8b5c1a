//! Reads the record of where each named volume is. `apply/locations.rs` writes it.

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};
use rswarm_types::command::StackChange;
use rswarm_types::constraint::Constraint;
use rswarm_types::service::Service;
use rswarm_types::spec::{Mount, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::volume::{Data, VolumeLocation, VolumePolicy, Witness};
use rswarm_types::{NodeId, ServiceId};

use crate::State;
use crate::rows::Row;
use crate::volumes::SLOT;

/// The volume or folder of a location, and its source.
pub(crate) type Key = (String, Witness);

const FIRST_REPORT: Witness = Witness::Report(NodeId(0));

/// Maximum number of other slots and nodes that one search looks at, so that placing many replicas stays linear.
pub(crate) const OTHERS_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Locations {
    pub rows: OrdMap<Key, Row<VolumeLocation>>,
    by_node: OrdMap<NodeId, OrdSet<Key>>,
}

pub(crate) fn key(location: &VolumeLocation) -> Key {
    (location.volume.clone(), location.witness())
}

impl Locations {
    pub fn put(&mut self, location: VolumeLocation) {
        let key = key(&location);
        if self.rows.get(&key).is_none_or(|known| *known.record != location) {
            self.remove(&key);
            self.by_node.entry(location.node).or_default().insert(key.clone());
            self.rows.insert(key, Row::new(location));
        }
    }

    pub fn remove(&mut self, key: &Key) {
        let Some(old) = self.rows.remove(key) else { return };
        let rest = self.by_node.remove(&old.record.node).unwrap_or_default().without(key);
        if !rest.is_empty() {
            self.by_node.insert(old.record.node, rest);
        }
    }

    pub fn on_node(&self, node: NodeId) -> Vec<VolumeLocation> {
        let keys = self.by_node.get(&node).into_iter().flatten();
        keys.filter_map(|key| self.rows.get(key)).map(|row| VolumeLocation::clone(&row.record)).collect()
    }

    /// Returns a volume's locations, from this source on.
    fn from(&self, volume: &str, start: Bound<Witness>) -> impl Iterator<Item = &VolumeLocation> + use<'_> {
        let volume = volume.to_owned();
        let rows = self.rows.range((start.map(|witness| (volume.clone(), witness)), Bound::Unbounded));
        rows.map(|(_, row)| &*row.record).take_while(move |location| location.volume == volume)
    }
}

impl State {
    /// Returns the locations of all volumes, ordered by volume. There are none below feature level 5.
    pub fn volume_locations(&self) -> impl Iterator<Item = &VolumeLocation> {
        self.locations.rows.values().map(|row| &*row.record)
    }

    pub fn locations_of(&self, volume: &str) -> impl Iterator<Item = &VolumeLocation> + use<'_> {
        self.locations.from(volume, Bound::Included(FIRST_REPORT))
    }

    /// Returns the reports of the nodes that have a volume.
    pub fn reports_of(&self, volume: &str) -> impl Iterator<Item = &VolumeLocation> + use<'_> {
        self.locations_of(volume).take_while(|location| location.is_report())
    }

    pub fn report_on(&self, volume: &str, node: NodeId) -> Option<&VolumeLocation> {
        self.locations.rows.get(&(volume.to_owned(), Witness::Report(node))).map(|row| &*row.record)
    }

    #[must_use]
    pub fn has_volumes_on(&self, node: NodeId) -> bool {
        self.locations.by_node.contains_key(&node)
    }

    /// Returns where a slot has used a volume last.
    pub fn location(&self, volume: &str, service: &str, slot: Slot) -> Option<&VolumeLocation> {
        self.locations.rows.get(&(volume.to_owned(), Witness::Use(service.to_owned(), slot))).map(|row| &*row.record)
    }

    /// Returns whether a deploy ends the settings from its stack's earlier file. A volume that was used and that the file
    /// no longer mounts keeps them, as after `stack rm`, because a rollback may return to it.
    pub fn is_replaced_by(&self, policy: &VolumePolicy, change: &StackChange) -> bool {
        let mut mounts = change.services.iter().flat_map(|service| service.spec.named_volumes());
        let has_policy =
            |name: &str| name == policy.name || self.volume_policy(name).is_some_and(|own| own.name == policy.name);
        policy.stack == change.name
            && !policy.stack.is_empty()
            && (mounts.any(|mount| has_policy(&mount.source))
                || !self.volume_locations().any(|one| one.has_run && has_policy(&one.volume)))
    }

    /// Returns the service of a location, unless it was removed.
    pub fn user_of(&self, location: &VolumeLocation) -> Option<&Service> {
        let service = self.service(*self.indexes.service_names.get(&location.service)?)?;
        (!service.removing).then_some(&**service)
    }

    /// Returns whether the service of a location exists and still mounts the volume.
    pub fn is_in_use(&self, location: &VolumeLocation) -> bool {
        self.user_of(location).is_some_and(|service| {
            service.spec.volume_names(service.id, location.slot).contains(&location.volume)
                || service.spec.written_folders().any(|path| path == location.volume)
                || location.data() == Data::Unnamed
                    && service.spec.unnamed_prefix(location.slot).is_some()
                    && service.spec.mode.is_global() == matches!(location.slot, Slot::Node(_))
        })
    }

    /// Returns whether a task of a location's service still writes there, even if the service was just removed.
    fn is_written(&self, location: &VolumeLocation) -> bool {
        let mut tasks = self
            .tasks_on_node(location.node)
            .filter(|task| task.spec.name == location.service && !task.status.state.is_terminal());
        tasks.any(|task| {
            let volumes = task.spec.located_volumes(task.service, task.slot);
            volumes.iter().any(|(name, mount)| *name == location.volume && !mount.read_only)
        })
    }

    /// Returns the locations that may have a slot's data in one volume, also on removed nodes.
    pub(crate) fn candidates(&self, volume: &str, spec: &ServiceSpec, slot: Slot) -> Vec<&VolumeLocation> {
        let from = |start| self.locations.from(volume, start).take(OTHERS_MAX);
        // Further replicas keep a volume per node. They only follow another service, or their own predecessor.
        let is_first = slot == Slot::Number(1) || spec.tasks_at_most() <= 1 || spec.is_stateful || spec.is_compose();
        let counts = |other: &&VolumeLocation| {
            is_first || other.slot == slot || other.service != spec.name && self.is_in_use(other)
        };
        // The reports of nodes, the first services, and those after the many slots that this service may have.
        let others = from(Bound::Included(FIRST_REPORT))
            .chain(from(Bound::Excluded(Witness::Report(NodeId(u128::MAX)))))
            .chain(from(Bound::Excluded(Witness::Use(spec.name.clone(), Slot::Node(NodeId(u128::MAX))))));
        others.filter(counts).chain(self.location(volume, &spec.name, slot)).collect()
    }

    /// Returns the node on which a slot, or a removed service before it, has last written to one of its host's folders.
    pub(crate) fn folder_home(&self, slot: Slot, spec: &ServiceSpec) -> Option<NodeId> {
        let own = spec.written_folders().filter_map(|path| self.folder_location(path, slot, spec));
        self.host_of(own.max_by_key(|one| rank(one, spec, slot))?.node)
    }

    /// Returns a volume that a node has named for a slot; see [`ServiceSpec::unnamed_prefix`].
    #[must_use]
    pub(crate) fn unnamed_volume(&self, slot: Slot, spec: &ServiceSpec) -> Option<&VolumeLocation> {
        let waits = spec.task.placement.volume_wait.is_none_or(|wait| wait == rswarm_types::spec::FOREVER);
        let prefix = spec.unnamed_prefix(slot).filter(|_| waits && !spec.mode.is_global() && !spec.mode.is_job())?;
        // Several nodes have such a volume if a removed host has come back. The constraints choose one, or else its use.
        let rank = |one: &&VolumeLocation| {
            let mut rules = spec.task.placement.constraints.iter().flat_map(|text| Constraint::parse(text));
            let is_allowed = self.node(one.node).is_some_and(|node| rules.all(|rule| rule.matches(node)));
            (is_allowed, self.location(&one.volume, &spec.name, slot).is_some_and(|used| used.node == one.node), one.at)
        };
        let reports = self.locations_with_prefix(prefix).filter(|one| one.is_report());
        reports.filter(|one| !self.is_decided(&one.volume, slot, spec)).max_by_key(rank)
    }

    /// Returns whether the service's record has had an unnamed volume. Then the spec mounts it by its name, unless the
    /// user has given it up.
    fn is_decided(&self, volume: &str, slot: Slot, spec: &ServiceSpec) -> bool {
        if self.level() < rswarm_types::level::stored::RECORD_LEVEL {
            return false;
        }
        let name_at = |mount: &Mount| spec.unnamed_volume_at(&mount.target).replace(SLOT, &slot.to_string());
        let is_replaced = spec.task.container.mounts.iter().any(|own| !own.is_anonymous() && name_at(own) == volume);
        // The upgrade to level 6 records a volume only if its name tells its path.
        let name = volume.strip_prefix(&format!("{}.{slot}.", spec.name));
        let was_recorded = self.location(volume, &spec.name, slot).is_some()
            && name.and_then(crate::apply::upgrade::first_records::path_of_name).is_some();
        let mut tasks = self.service_named(&spec.name).into_iter().flat_map(|own| self.tasks_of_slot(own.id, slot));
        is_replaced
            || was_recorded && spec.task.container.host.volumes_from.is_empty() && tasks.any(|task| task.has_run())
    }

    /// Returns the locations of the volumes whose names start with this text.
    pub fn locations_with_prefix(&self, prefix: String) -> impl Iterator<Item = &VolumeLocation> {
        let from = self.locations.rows.range((prefix.clone(), FIRST_REPORT)..);
        from.map(|(_, row)| &*row.record).take_while(move |one| one.volume.starts_with(&prefix))
    }

    /// Returns for each volume of a slot the location with its data, the most important one first.
    pub fn data_locations(&self, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> Vec<&VolumeLocation> {
        let best = |(volume, mount): (String, &Mount)| {
            let mut all = self.candidates(&volume, spec, slot);
            all.retain(|one| self.host_of(one.node).is_some());
            // A reader that starts anew has no data of its own, so it follows the writers.
            let is_new_reader = mount.read_only && !self.tasks_of_slot(service, slot).any(|task| task.has_run());
            if is_new_reader && all.iter().any(|one| one.has_run && !one.is_guest) {
                all.retain(|one| !one.is_guest || one.service != spec.name);
            }
            let reachable = all.into_iter();
            let has_guest = reachable.clone().any(|one| one.is_guest);
            // Data that is being written comes before that of a service that has ended, even if that one was there first.
            let is_own = |one: &VolumeLocation| one.has_run && one.slot == slot && one.service == spec.name;
            let is_current = |one: &VolumeLocation| {
                has_guest && one.has_run && (!one.is_guest && self.is_in_use(one) || self.is_written(one))
            };
            reachable.max_by_key(|one| (is_own(one), is_current(one), rank(one, spec, slot)))
        };
        let mut all: Vec<&VolumeLocation> = spec.located_volumes(service, slot).into_iter().filter_map(best).collect();
        all.sort_by_key(|one| std::cmp::Reverse(rank(one, spec, slot)));
        all
    }
}

/// How much a slot prefers a location. The first field that differs decides, and the greater value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Preference {
    /// The slot itself has run there.
    has_own_data: bool,
    /// A guest only reads, or has started apart from the data.
    is_no_guest: bool,
    has_run: bool,
    /// A claim keeps the first tasks of several services together. A report only says that a volume exists.
    is_use: bool,
    is_own_claim: bool,
    /// After a rename, each slot follows the one with its number.
    is_same_slot: bool,
    /// The latest use wins. Among reports, the oldest wins: a task on the wrong node has probably created the others.
    time: u64,
}

pub(crate) fn rank(location: &VolumeLocation, spec: &ServiceSpec, slot: Slot) -> Preference {
    let is_same_slot = location.slot == slot;
    let is_own = is_same_slot && location.service == spec.name;
    Preference {
        has_own_data: is_own && location.has_run,
        is_no_guest: !location.is_guest,
        has_run: location.has_run,
        is_use: !location.is_report(),
        is_own_claim: is_own,
        is_same_slot,
        time: if location.is_report() { u64::MAX - location.at.0 } else { location.at.0 },
    }
}
