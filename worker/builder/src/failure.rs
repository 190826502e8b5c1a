//! The reason why a build fails.

use rswarm_dockerfile::Lines;
use rswarm_types::errors::chain;

/// A build has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub message: String,
    /// The lines of the Dockerfile that are at fault.
    pub lines: Option<Lines>,
    /// Exit code of a `RUN` step, or 0.
    pub exit_code: i32,
    /// The command of a `RUN` step that has exited with this code.
    pub command: String,
    /// Whether the request or the Dockerfile is not valid.
    pub is_invalid: bool,
    /// Whether a registry or a node was unreachable or busy, so that the same build may succeed later.
    pub is_passing: bool,
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            lines: None,
            exit_code: 0,
            command: String::new(),
            is_invalid: false,
            is_passing: false,
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self { is_invalid: true, ..Self::new(message) }
    }

    pub fn passing(message: impl Into<String>) -> Self {
        Self { is_passing: true, ..Self::new(message) }
    }

    pub fn cancelled() -> Self {
        Self::new("the build was cancelled")
    }

    /// Puts the work that has failed before the message, and keeps whether the failure may pass.
    pub fn during(self, work: impl std::fmt::Display) -> Self {
        Self { is_passing: self.is_passing, ..Self::new(format!("{work}: {self}")) }
    }

    /// Adds the lines that are at fault, unless the failure already has some.
    pub fn at(self, lines: Lines) -> Self {
        Self { lines: self.lines.or(Some(lines).filter(|lines| lines.first > 0)), ..self }
    }
}

macro_rules! from_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self::new(chain(&error))
            }
        }
    )*};
}

from_errors!(
    std::io::Error,
    rustix::io::Errno,
    tokio::task::JoinError,
    rswarm_image::NoRoom,
    rswarm_image::ReferenceError
);

impl From<rswarm_image::ImageError> for Failure {
    fn from(error: rswarm_image::ImageError) -> Self {
        Self { is_passing: error.is_passing(), ..Self::new(chain(&error)) }
    }
}

impl From<rswarm_dockerfile::Error> for Failure {
    fn from(error: rswarm_dockerfile::Error) -> Self {
        Self::invalid(error.message).at(error.lines)
    }
}

/// Runs work that blocks on a separate thread. If the future is dropped, the work continues.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    rswarm_image::blocking(work).await?
}
