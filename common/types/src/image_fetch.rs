//! The download of an image for a task. An update stops a task only when its node has the successor's image.

use crate::service::RegistryAuth;
use crate::units::TimestampMs;

/// The image that the node of an outdated task must get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NextImage {
    pub image: String,
    /// Cluster time at which the update was started or resumed. With a new value, the node tries again.
    pub since: TimestampMs,
    /// See the fields of [`crate::assignment::AssignedTask`].
    pub registry_auth: RegistryAuth,
    pub fallback_auth: RegistryAuth,
}

/// A node's report about a [`NextImage`], or about the image for whose lack a task has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ImageFetch {
    pub image: String,
    /// See [`NextImage::since`]; 0 for a task's own image.
    pub since: TimestampMs,
    pub state: FetchState,
    pub error: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum FetchState {
    #[default]
    Present,
    /// The error may pass, and the node tries again.
    Retrying,
    /// The registry did not deliver the image. That says nothing about the image itself.
    Undelivered,
    NoSpace,
    /// The image is damaged, or is not for this node.
    Unusable,
}

impl ImageFetch {
    /// Returns whether the node lacks the image for a reason outside the image.
    #[must_use]
    pub fn is_undelivered(&self) -> bool {
        matches!(self.state, FetchState::Retrying | FetchState::Undelivered | FetchState::NoSpace)
    }
}
