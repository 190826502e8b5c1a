//! Records of the digest that each tag last had. Tags move, so a project needs them to keep its version after `down`.

use crate::parse::ImageName;
use crate::spec::{IMAGE_LABEL, Platform, ServiceSpec};
use crate::units::TimestampMs;

/// Number of records beyond which the cluster forgets the oldest pulls and removed services.
pub const TAG_RECORDS_MAX: usize = 4_096;
/// Number of tags whose meaning a service remembers. Users of Compose go back by writing the earlier tag.
pub const TAGS_OF_SERVICE_MAX: usize = 3;

/// The image that a tag has meant for one service of a stack, or for the last pull.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TagRecord {
    /// See [`ImageName::name`].
    pub name: String,
    pub digest: String,
    pub platforms: Vec<Platform>,
    /// The stack and the service that use the tag. The record of a pull has neither.
    pub stack: String,
    pub service: String,
    pub source: TagSource,
    /// Log index and wall time of the choice; 0 = before the cluster kept these records.
    pub index: u64,
    pub at: TimestampMs,
    /// The digests that were rolled back before `down`. Automatic updates skip them after the next `up`.
    pub rejected: Vec<String>,
}

/// How a tag has got its meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TagSource {
    /// A command has named the digest.
    #[default]
    Given,
    /// The registry has answered a look-up, a pull or a push.
    Registry,
    Rollback,
}

impl TagRecord {
    /// Returns the record for a service that runs a version of the tag in its stack's files.
    #[must_use]
    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        let ImageName { name, digest } = ImageName::of(&spec.task.container.image);
        let written = ImageName::of(spec.labels.get(IMAGE_LABEL)?);
        (written.digest.is_none() && written.name == name).then_some(Self {
            name,
            digest: digest?,
            platforms: spec.task.placement.platforms.clone(),
            stack: spec.stack()?.to_owned(),
            service: spec.name_without_mount().to_owned(),
            ..Self::default()
        })
    }

    #[must_use]
    pub fn is_pull(&self) -> bool {
        self.service.is_empty()
    }

    /// Returns the name with the digest.
    #[must_use]
    pub fn reference(&self) -> String {
        format!("{}@{}", self.name, self.digest)
    }

    /// Returns the key of the record's table. A service has one record for each of its latest tags.
    #[must_use]
    pub fn key(&self) -> (String, String) {
        let name = if self.is_pull() { self.name.clone() } else { format!("{} {}", self.service, self.name) };
        (self.stack.clone(), name)
    }
}
