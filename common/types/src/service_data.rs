//! The data that each path of a service had at its last start. The record has the service's name, so it outlives
//! the service.

use crate::spec::{Mount, MountKind, ServiceSpec, is_project_volume};

/// Maximum number of an image's `VOLUME`s that a node reports.
pub const IMAGE_VOLUMES_MAX: usize = 64;
/// Paths at which an image's volumes are ignored, because they would hide the runtime's own mounts.
pub const NO_VOLUMES: [&str; 4] = ["/", "/dev", "/proc", "/sys"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ServiceData {
    pub service: String,
    /// Empty = the service belongs to no stack.
    pub stack: String,
    /// The image of the last start.
    pub image: String,
    /// See [`ServiceSpec::program`].
    pub program: String,
    /// The paths that tasks have written, in the order of their first use.
    pub paths: Vec<DataPath>,
    /// Earlier data that a task has left without consent.
    pub left: Vec<DataPath>,
    pub consents: Vec<Consent>,
}

/// A path that a task had for writing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DataPath {
    pub kind: DataKind,
    /// The path and its data. A volume's labels and options are left out, because they may contain a password.
    pub mount: Mount,
    /// The image has a `VOLUME` at this path, or an earlier image had one and its unnamed volume is still mounted.
    pub is_declared: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DataKind {
    /// A volume that the user has named.
    #[default]
    Named,
    /// A volume that rswarm has named after its service, slot and path.
    Unnamed,
    /// A folder or file of the project, also after it has become a volume.
    Project,
    /// A path of the host outside the project.
    Host,
    /// A named volume on a file server or a device, or of a plugin.
    Foreign,
    /// An anonymous volume, which ends with its task.
    Temporary,
}

/// The user's permission to start in spite of one obstacle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Consent {
    /// The path in the container.
    pub path: String,
    pub risk: Risk,
    /// The consent holds only for this data, image or service; see [`Risk`].
    pub subject: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Risk {
    /// The path gets other data. The subject is its [`Mount::data_name`], or empty for none.
    #[default]
    OtherData,
    /// The task runs on a node that lacks the data.
    OtherNode,
    /// The image in the subject has its `VOLUME` at another path.
    OtherImage,
    /// The service in the subject runs the same program on the data.
    SecondWriter,
    /// Like `SecondWriter`, but nobody has agreed: both ran before the cluster had the gate.
    OldSecondWriter,
    /// The data ends with each task.
    Temporary,
}

impl Risk {
    /// Returns whether a consent ends when the service has started with it.
    #[must_use]
    pub fn is_taken_once(self) -> bool {
        matches!(self, Self::OtherData | Self::OtherNode | Self::OtherImage)
    }
}

impl Consent {
    #[must_use]
    pub fn new(path: &str, risk: Risk, subject: &str) -> Self {
        Self { path: path.to_owned(), risk, subject: subject.to_owned() }
    }
}

impl ServiceData {
    /// Returns the key of the record with the data that a stack's one-off jobs have written. No service can have this
    /// name, so the gate never compares a spec with that record.
    #[must_use]
    pub fn name_for_jobs(stack: &str) -> String {
        format!("{stack}_/jobs")
    }

    #[must_use]
    pub fn is_of_jobs(&self) -> bool {
        self.service == Self::name_for_jobs(&self.stack)
    }

    #[must_use]
    pub fn at(&self, path: &str) -> Option<&DataPath> {
        self.paths.iter().find(|known| known.mount.is_at(path))
    }

    pub fn agree(&mut self, consent: Consent) {
        if !self.consents.contains(&consent) {
            self.consents.push(consent);
        }
    }
}

impl DataKind {
    /// Returns the kind of a mount's data, as far as its spec shows it. `None` = the mount keeps no data.
    #[must_use]
    pub fn of(spec: &ServiceSpec, mount: &Mount) -> Option<Self> {
        match mount.kind {
            _ if mount.read_only => None,
            MountKind::Tmpfs | MountKind::Image => None,
            MountKind::Bind if spec.written_folders().all(|path| path != mount.source) => None,
            MountKind::Bind if mount.bind.project_path.is_empty() => Some(Self::Host),
            MountKind::Bind => Some(Self::Project),
            MountKind::Volume if mount.volume.options.get("type").is_some_and(|kind| kind == "tmpfs") => None,
            // The runs of a job and the nodes of a global service have no data in common.
            MountKind::Volume if mount.source.is_empty() && (spec.mode.is_global() || spec.mode.is_job()) => None,
            MountKind::Volume if mount.source.is_empty() && spec.keeps_unnamed_volumes() => Some(Self::Unnamed),
            MountKind::Volume if mount.source.is_empty() => Some(Self::Temporary),
            MountKind::Volume if spec.stack().is_some_and(|stack| is_project_volume(stack, &mount.source)) => {
                Some(Self::Project)
            }
            MountKind::Volume if mount.is_plain_volume() => Some(Self::Named),
            MountKind::Volume => Some(Self::Foreign),
        }
    }
}

/// Returns the paths of a service that the values of `--accept-data [SERVICE:]PATH` name.
pub fn accepted_paths<'a>(values: &'a [String], spec: &ServiceSpec) -> Vec<&'a str> {
    let path_of = |value: &'a String| match value.split_once(':') {
        _ if value.starts_with('/') => Some(value.as_str()),
        Some((service, path)) if service == spec.name || service == spec.name_in_stack() => Some(path),
        _ => None,
    };
    values.iter().filter_map(path_of).collect()
}

/// Returns the paths at which the `VOLUME`s of an image get volumes.
pub fn image_volumes(declared: &[String]) -> Vec<String> {
    let paths = declared.iter().filter_map(|path| crate::validate::container_path(path));
    paths.filter(|path| !NO_VOLUMES.contains(&path.as_str())).take(IMAGE_VOLUMES_MAX).collect()
}
