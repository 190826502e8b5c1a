//! The further input for files with the meaning of the Compose Specification.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use rswarm_types::NodeId;

use crate::folder::Folder;
use crate::report::Report;
use crate::{Input, interpolate, project, yaml};

/// The project's folder as the client sees it, and what the cluster remembers.
pub struct Compose<'a> {
    pub home: Home,
    /// Tells what is at the second path. The first one is the project's folder.
    pub look: &'a dyn Fn(&Path, &Path) -> io::Result<Found>,
    pub pack: &'a Packer<'a>,
}

/// Returns the archive of a file or folder, with these further folders inside it. A missing path is an empty folder.
type Packer<'a> = dyn Fn(&Path, &[PathBuf]) -> io::Result<Vec<u8>> + 'a;

/// The node of a stack's first deploy, and where the project's data is.
#[derive(Clone, Debug, Default)]
pub struct Home {
    pub node: NodeId,
    pub node_name: String,
    /// The client runs on that node, and may mount its folders.
    pub is_here: bool,
    /// Paths on that node by their paths in the project, such as `./data`, or else by themselves.
    pub folders: BTreeMap<String, String>,
    /// Volumes that stand for paths of the project.
    pub volumes: BTreeSet<String>,
    /// The volumes of folders that have moved away, and whose data may return to its path.
    pub away: BTreeSet<String>,
    pub secrets: BTreeSet<String>,
    /// The client is a deployer.
    pub is_limited: bool,
    /// Paths on that node that a task has had for writing.
    pub written: BTreeSet<String>,
    /// Deployers may deploy the stack, so an admin's deploy must not lock them out.
    pub has_deployers: bool,
    /// The folders from which this stack and other projects were last deployed, by stack.
    pub origins: BTreeMap<String, rswarm_types::stack::ProjectOrigin>,
    /// The client has found the project's data in another place than the cluster remembers.
    pub is_relocated: bool,
    /// See [`rswarm_types::stack::ProjectFolder::follows_project`], by path in the project.
    pub follows_project: BTreeMap<String, bool>,
    /// Tasks on that node mount the files that travel with the stack from the client's folder.
    pub mounts_originals: bool,
    /// See [`rswarm_types::stack::StackRecord::tracked`].
    pub tracked: Vec<std::sync::Arc<rswarm_types::stack::TrackedFolder>>,
}

/// The kind of a path on the client's machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    Nothing,
    Folder,
    File,
    /// A link that leaves the project, a socket or a device.
    Foreign,
}

/// A mounted path of the project that shows data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataPath {
    /// The path in the project, such as `./conf`.
    pub path: String,
    /// The path on the client's machine.
    pub full: PathBuf,
    pub found: Found,
    /// The name of the secret with its tracked files.
    pub secret: String,
    /// The services that mount it, each with the path in its containers.
    pub mounts: Vec<(String, String)>,
    /// The data is this machine's own file or folder, so the deploy changes nothing there.
    pub is_own: bool,
    /// The data has left its path for a volume.
    pub is_away: bool,
    /// An earlier deploy has placed the data.
    pub is_known: bool,
}

/// A `pull_policy` other than the default, which pulls missing images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pull {
    Always,
    Never,
}

/// Returns a variable of the environment, or else of `--env-file` or the `.env` in `dir`. Errors in these files are
/// left to [`crate::load`].
#[must_use]
pub fn variable(input: &Input<'_>, dir: &Path, name: &str) -> Option<String> {
    variables(input, dir).remove(name).filter(|value| !value.is_empty())
}

/// The variable that gives containers the names of Compose's first version, such as `shop_db_1`.
pub const COMPATIBILITY: &str = "COMPOSE_COMPATIBILITY";

/// Returns whether a variable turns one of Compose's switches on.
#[must_use]
pub fn is_on(variables: &BTreeMap<String, String>, name: &str) -> bool {
    variables
        .get(name)
        .is_some_and(|value| ["1", "t", "true", "y", "yes"].contains(&&*value.trim().to_ascii_lowercase()))
}

/// Returns the caller's variables together with those in the project's files of variables.
#[must_use]
pub fn variables(input: &Input<'_>, dir: &Path) -> BTreeMap<String, String> {
    project::variables(input, &Folder::of(Path::new(""), dir), &mut Report::new(input.read, false))
}

/// Returns `COMPOSE_PROJECT_NAME`, or else the last top-level `name`, or else the name of the project's folder.
/// Returns `None` if a file cannot be parsed, because it may have a name.
#[must_use]
pub fn project_name(input: &Input<'_>) -> Option<String> {
    let (first, mut report) = (input.files.first()?, Report::new(input.read, false));
    let env = project::variables(input, &Folder::of(&first.path, &first.dir), &mut report);
    let mut name = first.dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    for file in input.files {
        if let Some(mut entry) = yaml::parse(0, &crate::decode(&file.bytes).ok()?).ok()?.take("name") {
            interpolate::node(&mut entry.value, "name", &env, &mut report);
            name = entry.value.scalar().filter(|text| !text.is_empty()).map_or(name, str::to_owned);
        }
    }
    let mut name =
        env.get("COMPOSE_PROJECT_NAME").filter(|text| !text.is_empty()).unwrap_or(&name).to_ascii_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    (!report.has_errors()).then(|| name.trim_matches(['-', '_']).to_owned())
}

/// Returns whether [`project_name`] has another source than the name of the project's folder.
#[must_use]
pub fn names_project(input: &Input<'_>) -> bool {
    let has_name = |file: &crate::ComposeFile| {
        let tree = crate::decode(&file.bytes).ok().and_then(|text| yaml::parse(0, &text).ok());
        tree.is_some_and(|tree| tree.get("name").is_some())
    };
    input.files.iter().any(has_name)
        || input.files.first().is_some_and(|first| variable(input, &first.dir, "COMPOSE_PROJECT_NAME").is_some())
}
