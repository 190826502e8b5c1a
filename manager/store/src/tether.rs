//! Finds the data that ties a slot to one node: what only that slot has on the node's own disk.
//!
//! `apply` records the consents to leave such data, so a change to what is found needs a feature level.

use rswarm_types::constraint::Constraint;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, Risk};
use rswarm_types::spec::{Mount, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::volume::VolumeLocation;
use rswarm_types::{NodeId, ServiceId, TimestampMs};

use crate::locations::rank;
use crate::rules::WORKERS_ONLY;
use crate::state::State;

/// An unmanaged volume or a folder that ties a slot to a node.
#[derive(Clone, Debug)]
pub struct Tether<'a> {
    pub mount: &'a Mount,
    /// The name of the volume, or the path of the folder.
    pub name: String,
    pub node: NodeId,
    /// The slot has written the data, perhaps under its service's former name. Otherwise, it only uses the data.
    pub is_own: bool,
    /// The node on which the slot has left earlier data.
    pub left: Option<NodeId>,
}

impl Tether<'_> {
    /// Returns the consent to start on another node without the data.
    #[must_use]
    pub fn consent(&self) -> Consent {
        Consent::new(&self.mount.target, Risk::OtherNode, "")
    }
}

impl State {
    /// Returns the data that ties a slot to a node, its own data first. The data of a removed node ties nothing.
    pub fn tethers<'a>(&self, service: ServiceId, slot: Slot, spec: &'a ServiceSpec) -> Vec<Tether<'a>> {
        let mut mounts = spec.task.container.mounts.iter().filter(|mount| spec.has_slots_own(mount)).peekable();
        if mounts.peek().is_none() {
            return Vec::new();
        }
        let volumes = self.data_locations(service, slot, spec);
        let tether = |mount: &'a Mount| {
            let name = spec.volume_name(mount, service, slot).filter(|name| self.group_of_volume(name).is_none())?;
            let (name, location) = match mount.host_path() {
                _ if mount.is_plain_volume() => {
                    let found = *volumes.iter().find(|one| one.volume == name)?;
                    (name, Some(found).filter(|one| self.needs_volume(service, mount, one))?)
                }
                _ if mount.read_only => return None,
                Some(path) => (path.clone(), self.folder_location(path, slot, spec)?),
                // No record has the volume of a device.
                None => {
                    let node = mount
                        .seems_on_own_disk()
                        .then(|| self.home_of_tasks(service, slot, spec, TimestampMs(u64::MAX)))??;
                    return Some(Tether { mount, name, node, is_own: true, left: None });
                }
            };
            let is_own =
                location.has_run && !mount.read_only && (location.service == spec.name || !self.is_in_use(location));
            let node =
                self.host_of(location.node).filter(|_| location.is_on_own_disk.unwrap_or(mount.seems_on_own_disk()))?;
            Some(Tether { mount, name, node, is_own, left: location.left })
        };
        let (own, others): (Vec<_>, Vec<_>) = mounts.filter_map(tether).partition(|tether| tether.is_own);
        [own, others].concat()
    }

    /// Returns whether the volume at a location has data that a new one on another node would lack.
    fn needs_volume(&self, service: ServiceId, mount: &Mount, location: &VolumeLocation) -> bool {
        let mut all = self.locations_of(&location.volume);
        if mount.read_only {
            return all.any(|other| other.node == location.node && other.has_run && !other.is_guest);
        }
        if !location.is_report() {
            return location.has_run || self.user_of(location).is_none_or(|user| user.id != service);
        }
        // A task that has lost its node before its start has left only an empty folder.
        let is_empty = self.node(location.node).is_some_and(|node| node.is_lost())
            && self.tasks_of_service(service).any(|task| task.created <= location.at);
        !is_empty && all.all(|other| other.node == location.node)
    }

    /// Returns where a slot, or a removed service before it, has last written a folder of the host.
    pub(crate) fn folder_location(&self, path: &str, slot: Slot, spec: &ServiceSpec) -> Option<&VolumeLocation> {
        let is_own = |one: &&VolumeLocation| {
            one.has_run && one.slot == slot && (one.service == spec.name || !self.is_in_use(one))
        };
        self.candidates(path, spec, slot).into_iter().filter(is_own).max_by_key(|one| rank(one, spec, slot))
    }

    /// Returns whether the user's constraints exclude a node. rswarm itself adds the constraint for deployers, so that one
    /// does not count for a worker that has become a manager.
    pub fn is_excluded(&self, service: &Service, node: &Node) -> bool {
        let was_worker = || {
            let mut here = self.tasks_on_node(node.id).filter(|task| task.service == service.id);
            here.any(|task| task.spec.task.placement.constraints.iter().any(|text| text == WORKERS_ONLY))
        };
        let mut own =
            service.spec.task.placement.constraints.iter().filter(|text| *text != WORKERS_ONLY || !was_worker());
        own.any(|text| Constraint::parse(text).is_ok_and(|rule| !rule.matches(node)))
    }

    /// Returns a slot's own data on a node that its constraints exclude. A slot that they send back to its earlier data
    /// needs none of it.
    pub fn excluded_data<'a>(&self, service: &'a Service, slot: Slot) -> Vec<Tether<'a>> {
        if service.spec.task.placement.constraints.is_empty() {
            return Vec::new();
        }
        let is_excluded = |id: NodeId| Some(self.is_excluded(service, self.node(self.host_of(id)?)?));
        let mut all = self.tethers(service.id, slot, &service.spec);
        let is_pinned_to = |id: NodeId| {
            self.nodes().all(|node| self.is_excluded(service, node) != (self.host_of(id) == Some(node.id)))
        };
        all.retain(|it| it.is_own && is_excluded(it.node) == Some(true) && !it.left.is_some_and(is_pinned_to));
        all
    }
}
