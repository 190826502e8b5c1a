//! Finds the reasons why a task would not get the data that its paths had last time.
//!
//! `apply` records consents for these obstacles, so a change to what is found needs a feature level. The manager decides
//! by their kind whether to stop, ask or warn. `twins.rs` has the rule about second writers.

use std::path::Path;

use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind, DataPath, Risk, ServiceData};
use rswarm_types::spec::{FOREVER, Mount, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::volume::VolumeLocation;
use rswarm_types::{NodeId, ServiceId, shell};

use crate::State;
use crate::volumes::SLOT;

/// Maximum number of slots per service that a command looks at. The leader looks at all of them.
pub const SLOTS_MAX: u64 = 100;

/// The path of data that a removed service had before feature level 6, which did not record paths. No mount has it.
pub const UNKNOWN_PATH: &str = "/";

/// A risk to the data of a task that is about to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub kind: ObstacleKind,
    /// The consent that removes it.
    pub consent: Consent,
    pub problem: String,
    /// The way to keep the data safe.
    pub remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObstacleKind {
    /// A path gets other data, or none.
    Replaced,
    /// A new mount hides a part of the data.
    Covered,
    /// A removed service with the same image had other data at this path.
    Predecessor,
    /// A new image has its `VOLUME` at another path.
    MovedVolume,
    /// With start-first or canaries, rswarm cannot hand an unnamed volume on.
    Overlap,
    /// Another node has the data.
    Elsewhere,
    /// A second database would write the data.
    SecondDatabase,
    /// A second instance of another program would write it.
    SecondWriter,
}

/// A path that gets other data than last time.
pub struct Replacement<'a> {
    pub old: &'a DataPath,
    /// `None` = nothing is mounted there.
    pub new: Option<&'a Mount>,
}

impl Obstacle {
    /// Returns the flag that gives the consent.
    #[must_use]
    pub fn flag(&self) -> String {
        format!("--accept-data {}", shell::word(&self.consent.path))
    }
}

impl Replacement<'_> {
    #[must_use]
    pub fn consent(&self) -> Consent {
        Consent::new(&self.old.mount.target, Risk::OtherData, &self.new.map(Mount::data_name).unwrap_or_default())
    }

    /// Returns whether the user has written the name of another volume. `stateful` changes names by itself.
    pub(crate) fn is_renamed_volume(&self, spec: &ServiceSpec) -> bool {
        let is_named = |kind| matches!(kind, DataKind::Named | DataKind::Foreign);
        // A rollback mounts an unnamed volume by the name that the cluster has given to it.
        let was_unnamed = self.old.mount.source == spec.unnamed_volume_at(&self.old.mount.target);
        self.new.is_some_and(|new| {
            is_named(self.old.kind)
                && !was_unnamed
                && DataKind::of(spec, new).is_some_and(is_named)
                && divided(new) != divided(&self.old.mount)
        })
    }

    /// Returns whether only `stateful` changes the volume's name.
    #[must_use]
    pub fn is_divided_or_joined(&self) -> bool {
        self.new.is_some_and(|new| new.source != self.old.mount.source && divided(new) == divided(&self.old.mount))
    }
}

impl State {
    /// Returns whether obstacles can stop a service's tasks. Other services only get findings.
    pub fn is_guarded(&self, spec: &ServiceSpec) -> bool {
        self.stack_of(spec).is_some_and(|stack| spec.is_compose() || !stack.backup.is_empty())
    }

    pub fn has_consent(&self, spec: &ServiceSpec, consent: &Consent) -> bool {
        self.data_of(spec).is_some_and(|data| data.consents.contains(consent))
    }

    /// Returns the obstacles that a service's tasks will meet, as far as the state shows them now.
    pub fn obstacles(&self, service: &Service) -> Vec<Obstacle> {
        let spec = &service.spec;
        let mut all = self.other_data(spec);
        for slot in (1..=spec.tasks_at_most().clamp(1, SLOTS_MAX)).map(Slot::Number) {
            let home = self.data_home(service.id, slot, spec).and_then(|(node, _)| self.node(node));
            let node = home.filter(|node| spec.allows(node)).map(|node| node.id);
            for obstacle in self.data_elsewhere(service.id, slot, spec, node) {
                if all.iter().all(|known| known.consent != obstacle.consent) {
                    all.push(obstacle);
                }
            }
        }
        all
    }

    /// Returns the paths at which a spec mounts other data than the last start had, with or without consent.
    pub fn replacements<'a>(&'a self, spec: &'a ServiceSpec) -> Vec<Replacement<'a>> {
        let Some(data) = self.data_of(spec) else { return Vec::new() };
        let mut found = Vec::new();
        for old in &data.paths {
            let new = spec.mount_at(&old.mount.target);
            let is_same = |mount: &Mount| mount.data_name() == old.mount.data_name();
            let is_kept = match new {
                _ if old.mount.is_at(UNKNOWN_PATH) => mounts_anywhere(spec, &old.mount.source),
                _ if old.kind == DataKind::Temporary => !spec.keeps_unnamed_volumes() && new.is_none_or(is_same),
                // The user may write the name that the only slot's volume has.
                Some(new) if spec.tasks_at_most() <= 1 && new.source == old.mount.source.replace(SLOT, "1") => {
                    new.volume.subpath == old.mount.volume.subpath
                }
                Some(new) => is_same(new),
                // The user may move data to another path, unless the image would put an empty volume in its place.
                None => !old.is_declared && spec.task.container.mounts.iter().any(is_same),
            };
            if !is_kept && self.exists(data, old) {
                found.push(Replacement { old, new });
            }
        }
        found
    }

    /// Returns the replacements that nobody has agreed to.
    pub fn other_data(&self, spec: &ServiceSpec) -> Vec<Obstacle> {
        if let Some(job) = &spec.one_off {
            return self.other_data_of_job(&ServiceSpec { name: job.service.clone(), ..spec.clone() });
        }
        let mut found = self.data_of_predecessors(spec);
        found.extend(self.covered_data(spec));
        for replacement in self.replacements(spec) {
            let (consent, Replacement { old, .. }) = (replacement.consent(), replacement);
            let overlaps = old.kind == DataKind::Unnamed && spec.has_overlapping_tasks() && consent.subject.is_empty();
            // With a limited `volume_wait`, the user has said that the service can do without its unnamed volumes.
            let is_dispensable = overlaps && spec.asked_wait().is_some_and(|wait| wait != FOREVER);
            let is_given_up = self.has_consent(spec, &Consent::new(&consent.path, Risk::Temporary, ""));
            if is_dispensable || is_given_up && old.kind == DataKind::Temporary || self.has_consent(spec, &consent) {
                continue;
            }
            let first_volume = self.volumes_behind(old).into_iter().next().unwrap_or_default();
            let remedy = match old.kind {
                DataKind::Unnamed if overlaps => {
                    "an unnamed volume cannot have start-first or canaries; remove them".to_owned()
                }
                DataKind::Unnamed => format!("to keep it, mount a volume with `name: {first_volume}` there"),
                DataKind::Temporary => {
                    format!("save it first: rswarm cp {} .", shell::word(&format!("{}:{}", spec.name, consent.path)))
                }
                _ => "mount it again".to_owned(),
            };
            let gets = match consent.subject.as_str() {
                "" => "start empty".to_owned(),
                other => format!("get {other}"),
            };
            let place = self.describe(&spec.name, old);
            let problem = match consent.path.as_str() {
                UNKNOWN_PATH => format!("no path would have its data in {place}"),
                path => format!("{path} would {gets}, but its data is in {place}"),
            };
            let kind = if overlaps { ObstacleKind::Overlap } else { ObstacleKind::Replaced };
            found.push(Obstacle { kind, consent, problem, remedy });
        }
        found
    }

    /// Returns the named data of a service that its one-off job would lack. `job` has the service's name.
    fn other_data_of_job(&self, job: &ServiceSpec) -> Vec<Obstacle> {
        let mut all = self.replacements(job);
        // With `--volume`, the user has chosen other data for this run.
        all.retain(|it| {
            matches!(it.old.kind, DataKind::Named | DataKind::Project)
                && it.new.is_none_or(|new| !new.bind.project_path.is_empty())
                && !self.has_consent(job, &it.consent())
        });
        let obstacle = |replacement: Replacement<'_>| {
            let (consent, place) = (replacement.consent(), self.describe(&job.name, replacement.old));
            let problem = format!("{} would lack its data in {place}", consent.path);
            Obstacle {
                kind: ObstacleKind::Replaced,
                consent,
                problem,
                remedy: "mount it again, or deploy the change with up first".to_owned(),
            }
        };
        all.into_iter().map(obstacle).collect()
    }

    /// Finds the new mounts inside a path with data. They would hide the files that the service has written there.
    fn covered_data(&self, spec: &ServiceSpec) -> Vec<Obstacle> {
        let Some(data) = self.data_of(spec).filter(|data| data.at(UNKNOWN_PATH).is_none()) else { return Vec::new() };
        let is_new = |mount: &&Mount| {
            let is_data = matches!(DataKind::of(spec, mount), Some(DataKind::Named | DataKind::Project));
            is_data && data.at(&mount.target).is_none()
        };
        let mut found = Vec::new();
        for new in spec.task.container.mounts.iter().filter(is_new) {
            let around = data
                .paths
                .iter()
                .filter_map(|old| Some((old, Path::new(&new.target).strip_prefix(&old.mount.target).ok()?)));
            let Some((old, inner)) = around.max_by_key(|(old, _)| old.mount.target.len()) else { continue };
            let consent = Consent::new(&new.target, Risk::OtherData, &new.data_name());
            let is_same = Path::new(&old.mount.data_name()).join(inner) == Path::new(&consent.subject);
            let stays = old.kind != DataKind::Temporary && spec.mount_at(&old.mount.target).is_some();
            if stays && !is_same && self.exists(data, old) && !self.has_consent(spec, &consent) {
                let place = self.describe(&spec.name, old);
                let problem = format!("the new mount at {} hides any files that {place} has there", new.target);
                found.push(Obstacle {
                    kind: ObstacleKind::Covered,
                    consent,
                    problem,
                    remedy: "without that mount, they are back".to_owned(),
                });
            }
        }
        found
    }

    /// Finds the paths at which a removed service had a folder of the project, and a new one has other data.
    fn folders_of_predecessor(&self, spec: &ServiceSpec, old: &ServiceData) -> Vec<Obstacle> {
        let (members, mut found) = (self.members(&old.stack), Vec::new());
        for path in old.paths.iter().filter(|path| path.kind == DataKind::Project) {
            let Some(new) = spec.mount_at(&path.mount.target) else { continue };
            let consent = Consent::new(&new.target, Risk::OtherData, &new.data_name());
            let is_used = members.iter().any(|own| mounts_anywhere(&own.spec, &path.mount.source));
            if !is_used && self.exists(old, path) && !self.has_consent(spec, &consent) {
                let place = self.describe(&old.service, path);
                let problem = format!("{} had the data of {} in {place}", old.service, new.target);
                found.push(Obstacle {
                    kind: ObstacleKind::Predecessor,
                    consent,
                    problem,
                    remedy: "if this is a rename, mount it again".to_owned(),
                });
            }
        }
        found
    }

    /// Finds the data that a service may have had under another name, before its first start.
    fn data_of_predecessors(&self, spec: &ServiceSpec) -> Vec<Obstacle> {
        let is_new = self.data_of(spec).is_none_or(|own| own.paths.is_empty()) && spec.keeps_unnamed_volumes();
        let Some(stack) = self.stack_of(spec).filter(|stack| is_new && stack.lists(&spec.name)) else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for old in self.data_of_stack(&stack.name) {
            if stack.lists(&old.service) || old.program.split(' ').next() != Some(spec.image_name()) {
                continue;
            }
            found.extend(self.folders_of_predecessor(spec, old));
            for path in old.paths.iter().filter(|path| path.kind == DataKind::Unnamed) {
                let consent = Consent::new(&path.mount.target, Risk::OtherData, "");
                let starts_empty = spec.mount_at(&consent.path).map_or(path.is_declared, Mount::is_anonymous);
                let Some(volume) = self.volumes_behind(path).into_iter().next() else { continue };
                if starts_empty && !self.has_consent(spec, &consent) {
                    found.push(Obstacle {
                        kind: ObstacleKind::Predecessor,
                        problem: format!(
                            "{} would start empty, but {} had its data in {}",
                            consent.path,
                            old.service,
                            self.describe(&old.service, path)
                        ),
                        remedy: format!("if this is a rename, mount a volume with `name: {volume}` there"),
                        consent,
                    });
                }
            }
        }
        found
    }

    /// Returns the data that a slot would lack on a node; `None` stands for any node that has nothing. Managed volumes
    /// do not count, because their tasks start only on the owner.
    pub fn data_elsewhere(
        &self,
        service: ServiceId,
        slot: Slot,
        spec: &ServiceSpec,
        node: Option<NodeId>,
    ) -> Vec<Obstacle> {
        if spec.asked_wait() != Some(FOREVER) || spec.mode.is_global() {
            return Vec::new();
        }
        let mut found = Vec::new();
        for mount in &spec.task.container.mounts {
            let places = self.last_uses(service, slot, spec, mount);
            let consent = Consent::new(&mount.target, Risk::OtherNode, "");
            let is_here = node.is_some() && places.iter().any(|place| self.host_of(place.node) == node);
            let Some(place) = places.first().filter(|_| !is_here && !self.has_consent(spec, &consent)) else {
                continue;
            };
            let name = &place.volume;
            let (whereabouts, remedy) = match self.host_of(place.node).map(|host| self.node_name(host)) {
                None => (
                    format!("was on the removed node {}", place.node.short()),
                    "let that host join again, or restore a backup".to_owned(),
                ),
                Some(host) if mount.is_plain_volume() => (
                    format!("is on node {host}"),
                    format!("let the service run there, or move the data first: rswarm volume move {name} NODE"),
                ),
                Some(host) => (format!("is on node {host}"), "let the service run there".to_owned()),
            };
            let problem = format!("{} would start without its data: {name} {whereabouts}", mount.target);
            found.push(Obstacle { kind: ObstacleKind::Elsewhere, consent, problem, remedy });
        }
        found
    }

    /// Returns where a slot has last used the unmanaged data of a mount, or else where other services have.
    fn last_uses(&self, service: ServiceId, slot: Slot, spec: &ServiceSpec, mount: &Mount) -> Vec<&VolumeLocation> {
        let Some(volume) = spec.volume_name(mount, service, slot) else { return Vec::new() };
        let Some(kind) = DataKind::of(spec, mount).filter(|_| self.group_of_volume(&volume).is_none()) else {
            return Vec::new();
        };
        let name = match kind {
            DataKind::Foreign => mount.volume.options.get("device").unwrap_or(&volume),
            _ if mount.is_named_volume() => &volume,
            _ => &mount.source,
        };
        if let Some(own) = self.location(name, &spec.name, slot).filter(|own| own.has_run) {
            return vec![own];
        }
        // Each node has its own folder under the same path.
        let mut others = if mount.is_plain_volume() { self.candidates(name, spec, slot) } else { Vec::new() };
        others.retain(|other| other.has_run && !other.is_guest);
        others
    }

    /// Returns whether a spec has a new image, and lasting data at a `VOLUME` of the old one.
    pub fn may_move_volume(&self, spec: &ServiceSpec) -> bool {
        self.data_of(spec).is_some_and(|data| {
            data.image != spec.task.container.image
                && data.paths.iter().any(|path| path.is_declared && path.kind != DataKind::Temporary)
        })
    }

    /// Finds a `VOLUME` that a new image has moved: its program would start empty at one of the `declared` paths.
    pub fn moved_volume(&self, spec: &ServiceSpec, declared: &[String]) -> Option<Obstacle> {
        let data = self.data_of(spec).filter(|data| data.image != spec.task.container.image)?;
        let new = declared.iter().find(|path| spec.mount_at(path).is_none() && data.at(path).is_none())?;
        let consent = |old: &DataPath| Consent::new(&old.mount.target, Risk::OtherImage, &spec.task.container.image);
        let old = data.paths.iter().find(|old| {
            let is_dropped = old.is_declared && declared.iter().all(|path| !old.mount.is_at(path));
            is_dropped && self.exists(data, old) && !data.consents.contains(&consent(old))
        })?;
        Some(Obstacle {
            kind: ObstacleKind::MovedVolume,
            consent: consent(old),
            problem: format!(
                "the new image has its VOLUME at {new}, which starts empty; the data of {} is in {}",
                old.mount.target,
                self.describe(&spec.name, old)
            ),
            remedy: "return to the earlier image, or mount the data as the new image's instructions say".to_owned(),
        })
    }
}

/// Returns whether a spec has a volume or a host's folder at any path.
pub(crate) fn mounts_anywhere(spec: &ServiceSpec, source: &str) -> bool {
    let sources = spec.task.container.mounts.iter().map(|mount| mount.source.as_str());
    sources.chain(spec.written_folders()).any(|own| own == source || crate::volumes::is_instance_of(own, source))
}

/// Returns the source that a mount has in a stateful service.
fn divided(mount: &Mount) -> String {
    let mut mount = mount.clone();
    mount.divide();
    mount.source
}
