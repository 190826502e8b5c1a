//! Converts compose files to the specs that `stack deploy` sends to the cluster. The caller provides the content of all
//! files, so this crate does no I/O itself.
//!
//! The steps are: parse the YAML (`yaml`) into a `tree` whose nodes know their position, replace variables
//! (`interpolate`), resolve `extends` and `include` (`project`), merge the files (`merge`), and convert the tree to
//! specs (`convert`) or back to text (`config`). Each error has a file, line and column, and all errors are reported
//! together.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_types::command::NewPayload;
use rswarm_types::spec::{NetworkSpec, ServiceSpec};
use rswarm_types::validate;
use rswarm_types::volume::VolumePolicy;

mod budget;
mod compose;
mod config;
mod convert;
mod dotenv;
mod folder;
mod interpolate;
mod keys;
mod merge;
mod outline;
mod project;
mod report;
mod scalar;
mod selection;
pub mod source;
mod spellings;
mod text;
mod tree;
mod yaml;

pub use compose::{
    COMPATIBILITY, Compose, DataPath, Found, Home, Pull, is_on, names_project, project_name, variable, variables,
};
pub use convert::build::{Build, SERVICE_CONTEXT};
pub use dotenv::secret_variables;
pub use interpolate::UsedVariable;
pub use outline::{Outline, OutlinedService, OutlinedVolume, outline};
pub use rswarm_types::spec::IMAGE_LABEL;
pub use text::{NotText, decode, decode_lossy};
pub use yaml::FILE_BYTES_MAX;

use report::Report;

/// A file of `-c FILE`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ComposeFile {
    /// The path as the user wrote it, for messages. `-` for standard input.
    pub path: PathBuf,
    /// The absolute path of the file's folder, or the current folder for standard input. Relative paths in all files
    /// start at the folder of the first file, as with Docker.
    pub dir: PathBuf,
    /// The content in UTF-8 or UTF-16.
    pub bytes: Vec<u8>,
}

/// Reads the files that compose files refer to, such as those of `env_file`, `extends` and `include`, and `.env`.
pub type Reader<'a> = dyn Fn(&Path) -> io::Result<Vec<u8>> + 'a;

/// The input for a stack.
pub struct Input<'a> {
    /// The stack's name.
    pub name: &'a str,
    /// The compose files. Later ones override earlier ones.
    pub files: &'a [ComposeFile],
    /// The files of `--env-file`, with variables for `${…}`. If there are none, `.env` next to the first compose file
    /// is used if it exists.
    pub env_files: &'a [PathBuf],
    /// The profiles of `--profile`. Services with profiles are only included if one of these is enabled here or in
    /// `COMPOSE_PROFILES`.
    pub profiles: &'a [String],
    /// The keys of the services that a command is about; empty = all. With Compose's meaning, the settings of services
    /// that these do not need may be invalid, so the caller must not deploy those.
    pub selected: &'a [String],
    /// Whether keys without effect are errors.
    pub is_strict: bool,
    /// With this, the files have the meaning of the Compose Specification. Without it, they have Swarm's.
    pub compose: Option<&'a Compose<'a>>,
    /// The caller's environment, for `${…}`, for variables without a value, and for `~`.
    pub env: &'a BTreeMap<String, String>,
    pub read: &'a Reader<'a>,
}

/// A stack that can be sent to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stack {
    pub name: String,
    /// The networks that its services use, sorted by name.
    pub networks: Vec<StackNetwork>,
    /// The networks that the files declare and no service uses.
    pub unused_networks: Vec<StackNetwork>,
    /// The stack's own volumes that no service uses, as mounts without a target.
    pub unused_volumes: Vec<rswarm_types::spec::Mount>,
    /// The secrets and configs that the stack creates, with their current content.
    pub payloads: Vec<NewPayload>,
    /// The files of these secrets and configs, if they are on the stack's home.
    pub source_files: Vec<rswarm_types::stack::SourceFile>,
    /// The services in the order of the files. Networks are named by name, and images are as in the file.
    pub services: Vec<ServiceSpec>,
    /// The settings under `x-rswarm` of its volumes.
    pub volumes: Vec<VolumePolicy>,
    /// The backup target under the top-level `x-rswarm`; empty = the files name none.
    pub backup: String,
    /// The volumes with `backup: none`.
    pub without_backup: Vec<String>,
    /// The paths of hosts and of the project that services mount for writing, with their settings.
    pub mount_backups: Vec<rswarm_types::volume::MountBackup>,
    /// The project's paths that show data.
    pub data_paths: Vec<DataPath>,
    /// The compose files and the files of variables. Only [`source::record`] lists them.
    pub own_files: Vec<String>,
    /// The `build:` sections of the services, in the same order.
    pub builds: Vec<Build>,
    /// The builds of the services that always pull their images. They run only on request.
    pub optional_builds: Vec<Build>,
    /// The images whose `pull_policy` is not the default.
    pub pulls: BTreeMap<String, Pull>,
    /// Warnings for the user, for example about ignored keys. Where Docker has the same warning, its text is used.
    pub warnings: Vec<String>,
    /// Full names of the services whose profiles are not enabled.
    pub skipped: Vec<String>,
    /// The variables that the files use, and that have become empty because nothing sets them.
    pub unset: BTreeSet<String>,
}

impl Stack {
    /// Has the services build their images instead of pulling them, because the user has typed that.
    pub fn request_builds(&mut self) {
        let is_used = |build: &Build| self.services.iter().any(|spec| spec.name == build.service);
        for build in std::mem::take(&mut self.optional_builds).into_iter().filter(is_used) {
            self.pulls.remove(&build.image);
            self.builds.push(build);
        }
    }
}

/// The start of the warning that names [`Stack::skipped`].
pub const SKIPPED_PROFILES: &str = "Skipping services whose profiles are not enabled: ";

/// A network that the stack's services use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StackNetwork {
    /// A network that belongs to the stack. It is created if it does not exist.
    Own(NetworkSpec),
    /// A project's macvlan network, which only its home has.
    OfHome(NetworkSpec),
    /// A network that must exist already.
    External { name: String },
}

impl StackNetwork {
    /// Returns the network's name in the cluster.
    pub fn name(&self) -> &str {
        match self {
            Self::Own(spec) | Self::OfHome(spec) => &spec.name,
            Self::External { name } => name,
        }
    }
}

/// An error in a stack.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub struct StackError {
    /// The position of the error. `None` if it does not belong to a file.
    pub location: Option<Location>,
    pub message: String,
}

/// A position in a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The path as the user wrote it.
    pub file: PathBuf,
    /// Line number, starting with 1.
    pub line: usize,
    /// Column in characters, starting with 1.
    pub column: usize,
}

impl fmt::Display for StackError {
    /// Formats the error as `file:line:column: message`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Location { file, line, column }) = &self.location {
            write!(f, "{}:{line}:{column}: ", file.display())?;
        }
        f.write_str(&self.message)
    }
}

/// Converts the files of a stack.
///
/// # Errors
/// Returns all errors, sorted by position. If the YAML of a file is invalid, only its first error is reported.
pub fn load(input: &Input<'_>) -> Result<Stack, Vec<StackError>> {
    load_project(input).map(|(stack, _)| stack)
}

fn load_project(input: &Input<'_>) -> Result<(Stack, project::Project), Vec<StackError>> {
    let mut report = Report::new(input.read, input.is_strict);
    if let Some(violation) = validate::stack_name(input.name) {
        report.error_anywhere(violation.to_string());
        // The stack's name is part of all other names, so further errors would be confusing.
        return Err(report.into_errors());
    }
    let Some((project, skipped)) = prepare(input, true, &mut report) else { return Err(report.into_errors()) };
    let stack = convert::stack(&project.context(input), &project.tree, &mut report);
    report
        .finish(Stack {
            skipped: skipped.iter().map(|key| project.context(input).service_name(key)).collect(),
            ..stack
        })
        .map(|stack| (stack, project))
}

/// The files of a stack, merged into one compose file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub text: String,
    /// Warnings for the user, for example about ignored keys.
    pub warnings: Vec<String>,
}

/// Merges the files into one, with the long syntax and absolute paths. [`load`] returns the same stack for the result
/// as for the original files.
///
/// Without interpolation, variables are not replaced, and only the syntax of the files is checked.
///
/// # Errors
/// Returns the same errors as [`load`].
pub fn config(input: &Input<'_>, is_interpolated: bool) -> Result<Config, Vec<StackError>> {
    let mut report = Report::new(input.read, input.is_strict);
    let Some((project, _)) = prepare(input, is_interpolated, &mut report) else { return Err(report.into_errors()) };
    let text = config::text(&project, input, is_interpolated, &mut report);
    report.into_warnings().map(|warnings| Config { text, warnings })
}

/// The form in which `compose config` prints a project.
#[derive(Clone, Copy, Debug)]
pub struct ConfigForm<'a> {
    pub is_interpolated: bool,
    pub is_json: bool,
    /// Whether errors in the settings count, or only those in the syntax.
    pub is_checked: bool,
    /// The output gets the defaults and long forms that Compose prints.
    pub is_normalised: bool,
    /// The variables in the files of `env_file` replace that key.
    pub reads_env_files: bool,
    /// The keys of the services to print, with their dependencies; empty = all.
    pub services: &'a [String],
}

/// Like [`config`], with the project's name.
///
/// # Errors
/// Returns the same errors as [`load`].
pub fn project_config(input: &Input<'_>, form: ConfigForm<'_>) -> Result<Config, Vec<StackError>> {
    let mut report = Report::new(input.read, input.is_strict);
    let Some((project, _)) = prepare(input, form.is_interpolated, &mut report) else {
        return Err(report.into_errors());
    };
    let text = config::project_text(&project, input, form, &mut report);
    report.into_warnings().map(|warnings| Config { text, warnings })
}

/// Returns the variables that the files use, by name.
///
/// # Errors
/// Returns the errors in the syntax of the files.
pub fn used_variables(input: &Input<'_>) -> Result<BTreeMap<String, UsedVariable>, Vec<StackError>> {
    let mut report = Report::new(input.read, false);
    let Some(project) = project::load(input, false, &mut report) else { return Err(report.into_errors()) };
    let mut all = BTreeMap::new();
    project.tree.texts().into_iter().for_each(|text| interpolate::add_used(text, &mut all));
    Ok(all)
}

fn prepare(
    input: &Input<'_>,
    is_interpolated: bool,
    report: &mut Report<'_>,
) -> Option<(project::Project, Vec<String>)> {
    if input.files.is_empty() {
        report.error_anywhere("no compose file; specify one with -c FILE");
    }
    let mut project = project::load(input, is_interpolated, report)?;
    let skipped = project::choose_profiles(&mut project, input.profiles, report);
    Some((project, skipped))
}

#[cfg(test)]
mod tests;
