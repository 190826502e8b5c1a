//! Secrets and configs as files and variables in a service's containers.

use std::fmt;
use std::str::FromStr;

use crate::id::{NodeId, PayloadId};
use crate::limits::SECRET_VARIABLE_BYTES_MAX;
use crate::parse::ParseError;
use crate::payload::PayloadKind;
use crate::signal;

/// Folder for secrets whose target is not an absolute path.
const SECRETS: &str = "/run/secrets";

/// Secret or config that a container gets as a file, from `--secret` or `--config`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FileRef {
    pub kind: PayloadKind,
    /// Name or id that the user entered. The cluster replaces it with the name.
    pub source: String,
    /// Zero until the cluster has looked up the secret or config.
    pub id: PayloadId,
    /// Version that the service uses; zero = the latest. The cluster fills in the number, and changes it as `on_update`
    /// says.
    pub version: u64,
    /// Absolute path, or a path relative to `/run/secrets` (secrets) or `/` (configs).
    pub target: String,
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub on_update: OnUpdate,
    /// The content is a file or folder of a compose project, as a tar archive with gzip. It has its own modes and owners.
    pub is_archive: bool,
    /// The volume that starts with the archive's content, or an [updated path](Self::updated_path). The archive is then
    /// not mounted.
    pub fills: String,
    /// The file or folder from which the archive was made. Tasks on its node mount it in place of the archive.
    pub original: Option<Original>,
    /// The variables that get a secret's content when the container starts. Since level 8.
    pub env: Option<AsEnv>,
}

/// The way in which a secret becomes variables.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AsEnv {
    /// The variable with this name gets the content, without one final newline.
    Variable(String),
    /// The content is a file of variables, which is not mounted. Unless it is raw, values may be quoted as in Compose.
    File { is_raw: bool },
}

/// A file or folder of a compose project on the stack's home.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Original {
    pub node: NodeId,
    pub path: String,
    pub is_writable: bool,
}

/// Reaction of a service to a new version of a secret or config that it uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum OnUpdate {
    /// Replace the tasks with a rolling update.
    #[default]
    Restart,
    /// Replace the content of the file in running containers, then send them this signal, if any.
    Exchange { signal: Option<i32> },
    /// Keep using the current version.
    Keep,
}

impl FileRef {
    /// Returns whether this is a project's file or folder of which other nodes mount copies.
    #[must_use]
    pub fn travels(&self) -> bool {
        self.is_archive && self.fills.is_empty()
    }

    /// Returns the path in the container whose mount gets the changed files in this secret. Since level 8.
    #[must_use]
    pub fn updated_path(&self) -> Option<&str> {
        self.fills.starts_with('/').then_some(&self.fills)
    }

    /// Returns whether this file [travels](Self::travels) in this secret or config.
    #[must_use]
    pub fn travels_in(&self, payload: &crate::payload::PayloadSpec) -> bool {
        self.travels() && (self.kind, &self.source) == (payload.kind, &payload.name)
    }

    /// Returns a reference with Docker's defaults.
    #[must_use]
    pub fn new(kind: PayloadKind, source: &str) -> Self {
        Self {
            kind,
            source: source.into(),
            id: PayloadId::default(),
            version: 0,
            target: source.into(),
            uid: 0,
            gid: 0,
            mode: 0o444,
            on_update: OnUpdate::Restart,
            is_archive: false,
            fills: String::new(),
            original: None,
            env: None,
        }
    }

    /// Returns whether the container has the content at [`Self::path`].
    #[must_use]
    pub fn is_mounted(&self) -> bool {
        self.fills.is_empty() && !matches!(self.env, Some(AsEnv::File { .. }))
    }

    /// Returns the path of the file in the container.
    #[must_use]
    pub fn path(&self) -> String {
        match self.kind {
            _ if self.target.starts_with('/') => self.target.clone(),
            PayloadKind::Secret => format!("{SECRETS}/{}", self.target),
            PayloadKind::Config => format!("/{}", self.target),
        }
    }
}

impl fmt::Display for OnUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restart => f.write_str("restart"),
            Self::Exchange { signal: None } => f.write_str("exchange"),
            Self::Exchange { signal: Some(number) } => f.write_str(&signal::name(*number)),
            Self::Keep => f.write_str("keep"),
        }
    }
}

impl FromStr for OnUpdate {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        match text {
            "restart" => Ok(Self::Restart),
            "exchange" => Ok(Self::Exchange { signal: None }),
            "keep" => Ok(Self::Keep),
            _ => {
                // `Display` prints signals without a name as "signal N".
                let word = text.strip_prefix("signal ").unwrap_or(text);
                let allowed = "restart, exchange, keep, or a signal for an exchange, e.g. SIGHUP";
                let number = signal::number(word).map_err(|_| ParseError::new(text, "unknown value", allowed))?;
                Ok(Self::Exchange { signal: Some(number) })
            }
        }
    }
}

impl AsEnv {
    /// Returns a secret's content as text for variables.
    ///
    /// # Errors
    /// Says why no variable can hold the content, without quoting it.
    pub fn text<'a>(&self, content: &'a [u8]) -> Result<&'a str, String> {
        let text = str::from_utf8(content).map_err(|_| "it is not UTF-8 text")?;
        let (text, longest) = match self {
            Self::Variable(_) => {
                let value = text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(text);
                (value, value.len())
            }
            Self::File { .. } => (text, text.lines().map(str::len).max().unwrap_or(0)),
        };
        match text.contains('\0') {
            true => Err("it contains a NUL byte".into()),
            false if longest > SECRET_VARIABLE_BYTES_MAX => {
                Err(format!("a value has more than {} KiB", SECRET_VARIABLE_BYTES_MAX >> 10))
            }
            false => Ok(text),
        }
    }
}

impl fmt::Display for AsEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Variable(name) => name,
            Self::File { is_raw: false } => "*",
            Self::File { is_raw: true } => "*raw",
        })
    }
}

impl FromStr for AsEnv {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        match text {
            "*" => Ok(Self::File { is_raw: false }),
            "*raw" => Ok(Self::File { is_raw: true }),
            _ if (1..=255).contains(&text.len()) && text.bytes().all(is_plain) => Ok(Self::Variable(text.into())),
            _ => Err(ParseError::new(
                text,
                "not a variable's name",
                "a name such as DB_PASSWORD, or * for a file of variables",
            )),
        }
    }
}
