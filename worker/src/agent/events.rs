//! Publishes events of containers, with Docker's names.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::parse::mount::LOCAL_DRIVER;
use rswarm_types::signal;
use rswarm_types::spec::MountKind;
use rswarm_types::{NetworkId, TaskId};

use super::Agent;
use crate::host::{Containers, StopSignal};
use crate::plan::{Container, Wellness, Work};
use crate::view::{event_name, labels};

/// Details of a container for its events, as last published.
#[derive(Default)]
pub(super) struct ContainerFacts {
    /// The id that users know.
    container: TaskId,
    /// Name, image and labels of the container.
    attributes: BTreeMap<String, String>,
    /// Named volumes of the container: name, target and driver.
    volumes: Vec<(String, String, String)>,
    networks: BTreeSet<NetworkId>,
    is_running: bool,
    /// Whether the container was asked to stop.
    is_stopped: bool,
}

impl Agent {
    fn portrait(&self, id: TaskId) -> ContainerFacts {
        let facts = ContainerFacts { container: self.host.container_of(id), ..ContainerFacts::default() };
        let Some(task) = self.assigned.get(&id) else { return facts };
        let node = self.merged.as_ref().map(|table| table.node.id).unwrap_or_default();
        let container = &task.spec.task.container;
        let mut attributes = labels(task, node);
        attributes.extend(crate::view::container_label(facts.container, id));
        let image = self.standalones.image(id).unwrap_or(&container.image);
        attributes.insert("image".into(), image.to_owned());
        attributes.insert("name".into(), event_name(task));
        let named = container.mounts.iter().filter(|m| m.kind == MountKind::Volume && !m.source.is_empty());
        let volumes = named.map(|mount| {
            let driver = if mount.volume.driver.is_empty() { LOCAL_DRIVER } else { &mount.volume.driver };
            let name = task.spec.volume_name(mount, task.service, task.slot).unwrap_or_else(|| mount.source.clone());
            (name, mount.target.clone(), driver.to_owned())
        });
        let wanted = task.spec.task.networks.iter().filter_map(|network| network.target.parse().ok());
        let mesh = self.merged.iter().flat_map(|table| table.networks.iter());
        let networks =
            wanted.chain(mesh.filter(|own| crate::view::shows_as_mesh(task, own)).map(|mesh| mesh.id)).collect();
        ContainerFacts { attributes, volumes: volumes.collect(), networks, ..facts }
    }

    fn tell(&self, told: &ContainerFacts, action: impl Into<String>, more: &[(&str, String)]) {
        let mut attributes = told.attributes.clone();
        attributes.extend(more.iter().map(|(key, value)| ((*key).to_owned(), value.clone())));
        self.host.tell("container", action.into(), told.container.to_string(), attributes);
    }

    fn tell_volumes(&self, told: &ContainerFacts, action: &str) {
        for (name, target, driver) in &told.volumes {
            let attributes = [
                ("container", told.container.to_string()),
                ("destination", target.clone()),
                ("driver", driver.clone()),
            ];
            let attributes = attributes.map(|(key, value)| (key.to_owned(), value)).into();
            self.host.tell("volume", action.into(), name.clone(), attributes);
        }
    }

    fn tell_networks<'a>(&self, id: TaskId, networks: impl Iterator<Item = &'a NetworkId>, action: &str) {
        let known = self.merged.as_ref().map(|table| &table.networks);
        for network in networks.filter_map(|id| known?.iter().find(|network| network.id == *id)) {
            let attributes =
                [("container", id.to_string()), ("name", network.name.clone()), ("type", network.driver.to_string())];
            let attributes = attributes.map(|(key, value)| (key.to_owned(), value)).into();
            self.host.tell("network", action.into(), network.id.to_string(), attributes);
        }
    }

    /// Publishes the creation of a container, which may start later.
    pub(super) fn tell_creation(&mut self, id: TaskId) {
        let told = self.portrait(id);
        self.tell(&told, "create", &[]);
        self.told.insert(id, told);
    }

    /// Publishes an action on a container. Its name or networks may have changed since the last event.
    pub(super) fn tell_deed(&mut self, id: TaskId, action: &str, more: &[(&str, String)]) {
        let now = self.portrait(id);
        self.tell(&now, action, more);
        if let Some(told) = self.told.get_mut(&id) {
            told.attributes = now.attributes;
        }
    }

    /// Publishes changes of the container's networks.
    pub(super) fn tell_places(&mut self, id: TaskId) {
        let Some(mut told) = self.told.remove(&id) else { return };
        if told.is_running {
            let now = self.portrait(id).networks;
            self.tell_networks(told.container, told.networks.difference(&now), "disconnect");
            self.tell_networks(told.container, now.difference(&told.networks), "connect");
            told.networks = now;
        }
        self.told.insert(id, told);
    }

    /// Publishes the start of a container.
    pub(super) fn tell_start(&mut self, id: TaskId) {
        let is_standalone = self.assigned.get(&id).is_some_and(|task| task.is_standalone());
        let is_new = !self.told.contains_key(&id) && !is_standalone;
        let told = ContainerFacts { is_running: true, ..self.portrait(id) };
        if is_new && told.container == id {
            self.tell(&told, "create", &[]);
        }
        self.tell_networks(told.container, told.networks.iter(), "connect");
        self.tell_volumes(&told, "mount");
        self.tell(&told, "start", &[]);
        self.told.insert(id, told);
    }

    /// Publishes an event for each container that has exited. Also notes the containers that an earlier daemon has
    /// started, so that their exit can be published later.
    pub(super) fn tell_ends(&mut self, found: &Containers, news: &BTreeSet<TaskId>) {
        let is_starting = |id: &TaskId| self.tasks.get(*id).is_some_and(|local| local.work == Some(Work::Start));
        let is_stranger = |id: &&TaskId| found.contains_key(*id) && !self.told.contains_key(*id) && !is_starting(id);
        let strangers: Vec<TaskId> = news.iter().filter(is_stranger).copied().collect();
        for id in strangers {
            let is_running = found.get(&id).is_some_and(Container::is_running);
            let told = ContainerFacts { is_running, ..self.portrait(id) };
            self.told.insert(id, told);
        }
        let has_ended = |id: &&TaskId| {
            let was_running = self.told.get(*id).is_some_and(|told| told.is_running);
            was_running && !is_starting(id) && !found.get(*id).is_some_and(Container::is_running)
        };
        let ended: Vec<TaskId> = news.iter().filter(has_ended).copied().collect();
        for id in ended {
            let Some(mut told) = self.told.remove(&id) else { continue };
            let (code, is_oom) = match found.get(&id) {
                Some(Container::Exited { code, oom, .. }) => (*code, *oom),
                _ => (crate::local::rules::LOST_CODE, false),
            };
            if is_oom {
                self.tell(&told, "oom", &[]);
            }
            self.tell(&told, "die", &[("exitCode", code.to_string())]);
            self.tell_networks(told.container, told.networks.iter(), "disconnect");
            self.tell_volumes(&told, "unmount");
            if std::mem::take(&mut told.is_stopped) {
                self.tell(&told, "stop", &[]);
            }
            told.is_running = false;
            self.told.insert(id, told);
        }
    }

    pub(super) fn tell_signal(&mut self, id: TaskId, sent: StopSignal) {
        let Some(mut told) = self.told.remove(&id) else { return };
        if told.is_running {
            let of_service = self.assigned.get(&id).map(|task| task.spec.task.container.stop_signal.clone());
            let number = match sent {
                StopSignal::Stop => signal::number(&of_service.unwrap_or_default()).unwrap_or(libc::SIGTERM),
                StopSignal::Kill => libc::SIGKILL,
                StopSignal::Number(number) => number,
            };
            told.is_stopped |= sent == StopSignal::Stop;
            self.tell(&told, "kill", &[("signal", number.to_string())]);
        }
        self.told.insert(id, told);
    }

    /// Publishes the health of a container if it has changed.
    pub(super) fn tell_health(&mut self, id: TaskId, wellness: &Wellness) {
        let word = match wellness {
            Wellness::Healthy => "healthy",
            Wellness::Unhealthy(_) => "unhealthy",
            Wellness::Unknown | Wellness::Unchecked | Wellness::Starting => return,
        };
        let was = self.tasks.get(id).map(|local| std::mem::discriminant(&local.wellness));
        if let Some(told) = self.told.get(&id)
            && was != Some(std::mem::discriminant(wellness))
        {
            self.tell(told, format!("health_status: {word}"), &[]);
        }
    }

    pub(super) fn tell_removal(&mut self, id: TaskId) {
        if let Some(told) = self.told.remove(&id)
            && self.told.values().all(|other| other.container != told.container)
        {
            self.tell(&told, "destroy", &[]);
        }
    }
}
