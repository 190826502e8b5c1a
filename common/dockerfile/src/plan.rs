//! The plan of a build: the stages that the target needs, with all variables expanded and all names resolved.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

/// Options of a build that change its plan.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Name of the stage to build. Empty means the last one.
    pub target: String,
    pub args: BTreeMap<String, String>,
    /// Labels that are added to the image.
    pub labels: BTreeMap<String, String>,
    /// Platform of the image, as `OS/ARCHITECTURE[/VARIANT]`.
    pub target_platform: String,
    /// Platform of the node that builds.
    pub build_platform: String,
    /// Named contexts that contain files. A named context replaces the stage or image with the same name.
    pub file_contexts: BTreeSet<String>,
    /// Named contexts that are images, with the image's name.
    pub image_contexts: BTreeMap<String, String>,
    /// Stages that must not use the cache, by name. An empty set means all stages.
    pub no_cache: Option<BTreeSet<String>>,
}

/// An image that a Dockerfile uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageName {
    /// The name as written, with variables expanded, e.g. `nginx:1.22`.
    pub reference: String,
    /// The wanted platform, as `OS/ARCHITECTURE[/VARIANT]`.
    pub platform: String,
}

/// The result of planning.
#[derive(Clone, Debug)]
pub enum Planned {
    /// The plan depends on the configs of these images. Add them, and plan again.
    NeedsImages(Vec<(ImageName, Lines)>),
    Ready(Plan),
}

/// Everything that a build has to do.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The stages that the target needs. A stage refers only to earlier ones, and the last one is the target.
    pub stages: Vec<Stage>,
    /// The OCI config of the new image, without `created`, `rootfs` and `history`.
    pub config: Map<String, Value>,
    /// The image whose layers and history come first in the new image, if any.
    pub base_image: Option<ImageName>,
    /// The history that follows that of the base image.
    pub history: Vec<HistoryEntry>,
    pub warnings: Vec<Warning>,
}

/// An entry in the history of the new image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryEntry {
    /// The instruction as BuildKit records it, e.g. `RUN /bin/sh -c make # buildkit`.
    pub created_by: String,
    /// Positions of the stage and of the step that creates this entry's layer. `None` if it has no layer.
    pub step: Option<(usize, usize)>,
}

/// A `FROM` instruction with the instructions that follow it.
#[derive(Clone, Debug)]
pub struct Stage {
    pub base: Source,
    /// Title of the `FROM` line in the progress output, e.g. `[build 1/4] FROM docker.io/library/nginx:1.22`.
    pub title: String,
    pub lines: Lines,
    /// Platform of the stage's programs.
    pub platform: String,
    pub is_cache_ignored: bool,
    /// The instructions that change files. Each one adds exactly one layer.
    pub steps: Vec<Step>,
    /// All instructions of the stage as written, starting with `FROM`. The classic builder prints each of them.
    pub instructions: Vec<Instruction>,
}

/// An instruction as written, on one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instruction {
    pub text: String,
    /// Position in [`Stage::steps`]. `None` if the instruction changes no files.
    pub step: Option<usize>,
}

/// A tree of files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Scratch,
    Image(ImageName),
    /// The result of an earlier stage, by its position in [`Plan::stages`].
    Stage(usize),
    /// A context with files, by name. The main context has an empty name.
    Context(String),
}

/// An instruction that changes files.
#[derive(Clone, Debug)]
pub struct Step {
    /// Title in the progress output, e.g. `[build 2/4] RUN make`.
    pub title: String,
    pub lines: Lines,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Run(Run),
    Copy(Copy),
    /// `WORKDIR`: creates the folder with this absolute path. Its owner is `user`, the value of `USER`.
    MakeFolder {
        path: String,
        user: String,
    },
}

/// A `RUN` instruction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// The program and its arguments, including the shell.
    pub argv: Vec<String>,
    /// A heredoc that starts with `#!`, with its absolute path. It is mounted there as an executable file.
    pub script: Option<(String, String)>,
    /// Variables from `ENV` and `ARG` as `NAME=VALUE`, each name once, including `PATH`.
    pub env: Vec<String>,
    /// Proxy variables as `NAME=VALUE`. They are not part of the cache key.
    pub proxy_env: Vec<String>,
    /// Absolute path of the working directory.
    pub dir: String,
    /// The value of `USER`. Empty means root.
    pub user: String,
    pub mounts: Vec<Mount>,
    pub network: Network,
    /// `--security=insecure`
    pub is_privileged: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Network {
    #[default]
    Default,
    None,
    Host,
}

/// A `--mount` option. Targets are absolute paths, and all defaults are filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mount {
    Bind {
        target: String,
        from: Source,
        path: String,
        is_writable: bool,
    },
    /// A new cache starts with the content of `path` in `from`, which is [`Source::Scratch`] by default.
    Cache {
        target: String,
        id: String,
        sharing: Sharing,
        is_read_only: bool,
        from: Source,
        path: String,
        access: Access,
    },
    Tmpfs {
        target: String,
        size_bytes: Option<u64>,
    },
    /// A secret as a file at `target`, as the variable `env`, or as both.
    Secret {
        id: String,
        target: Option<String>,
        env: Option<String>,
        is_required: bool,
        access: Access,
    },
    /// The socket of an ssh agent. If the agent exists, the first such mount sets `SSH_AUTH_SOCK`.
    Ssh {
        id: String,
        target: String,
        is_required: bool,
        access: Access,
    },
}

/// Owner and mode of a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

/// The rule for two steps that use a cache mount at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    Shared,
    /// The second step gets another cache.
    Private,
    /// The second step waits.
    Locked,
}

/// A `COPY` or `ADD` instruction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copy {
    pub sources: Vec<CopySource>,
    /// An absolute path. It ends with `/` if the Dockerfile names a folder, e.g. with `.` or `app/`.
    pub destination: String,
    /// `--chown` as written: `USER`, `USER:GROUP` or `:GROUP`, as names or numbers.
    pub owner: Option<String>,
    pub mode: Option<crate::Chmod>,
    pub is_link: bool,
    /// `--parents`. A source may contain `/./`, which marks where the kept part of its path begins.
    pub keeps_parents: bool,
    /// `--exclude` patterns, in the syntax of `.dockerignore`.
    pub excludes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopySource {
    /// Files of a tree. `pattern` is a path that may contain wildcards. `ADD` unpacks archives.
    Files { from: Source, pattern: String, unpacks: bool },
    /// A heredoc, with its variables expanded.
    Text { name: String, content: String },
    /// `checksum` has the form `sha256:HEX`.
    Url { url: String, checksum: Option<String>, unpacks: bool },
    /// `checksum` is the beginning of the expected commit id.
    Git { repository: crate::GitUrl, keeps_git_dir: bool, checksum: Option<String> },
}

/// A range of lines in the Dockerfile, counted from 1. `0..=0` means the whole file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lines {
    pub first: u32,
    pub last: u32,
}

/// A finding of a build check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// BuildKit's name of the check, e.g. `SecretsUsedInArgOrEnv`.
    pub rule: &'static str,
    /// General explanation of the check.
    pub description: &'static str,
    pub message: String,
    pub lines: Lines,
}

/// A Dockerfile is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub message: String,
    pub lines: Lines,
}

impl Lines {
    pub(crate) fn error(self, message: impl Into<String>) -> Error {
        Error { message: message.into(), lines: self }
    }
}
