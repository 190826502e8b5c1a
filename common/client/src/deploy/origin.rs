//! Tells the managers which folder a project comes from, and follows a folder that was renamed.

use std::path::{Path, PathBuf};

use rswarm_stack::{Found, Home, Stack};
use rswarm_types::stack::{ProjectFacts, ProjectOrigin};

use super::{Caller, Options};

/// Gives the project's data its new paths, if its folder on the home has been renamed or its first copy is gone.
pub(super) fn follow_move(own: &ProjectOrigin, stack: &str, home: &mut Home, caller: &impl Caller) {
    if !home.is_here {
        return;
    }
    let is_gone = |path: &str| caller.look(Path::new("/"), Path::new(path)).is_ok_and(|found| found == Found::Nothing);
    let first = home.origins.get(stack).filter(|old| old.may_share_host(own));
    let renamed = first.filter(|old| old.folder != own.folder && old.is_same_folder(own));
    // A passing copy, as in CI, must not attract the data of a project that is still there.
    let is_first_gone = first.is_none_or(|old| is_gone(&old.folder));
    // The deploy that has followed the project to this folder has changed only the paths that it mounted.
    let is_recorded = first.is_some_and(|old| old.is_same_folder(own));
    for (path, source) in home.folders.iter_mut().filter(|(path, _)| path.starts_with('.')) {
        let new = Path::new(&own.folder).join(path).components().collect::<PathBuf>().display().to_string();
        let was_inside = renamed.is_some_and(|old| Path::new(source).starts_with(&old.folder));
        let may_follow = is_recorded && *source != new || is_first_gone && !is_gone(&new);
        if was_inside || may_follow && is_gone(source) {
            if home.written.remove(source) {
                home.written.insert(new.clone());
            }
            (*source, home.is_relocated) = (new, true);
        }
    }
}

pub(super) fn facts(
    own: ProjectOrigin,
    stack: &Stack,
    home: &Home,
    options: &Options,
    caller: &impl Caller,
) -> ProjectFacts {
    let look = |path: &str| caller.look(Path::new("/"), Path::new(path)).ok();
    let has_vanished = |old: &ProjectOrigin| {
        old.folder != own.folder
            && (old.is_same_folder(&own) || old.may_share_host(&own) && look(&old.folder) == Some(Found::Nothing))
    };
    let vanished: Vec<String> =
        home.origins.iter().filter(|(_, old)| has_vanished(old)).map(|(name, _)| name.clone()).collect();
    let mounts = stack.services.iter().flat_map(|spec| &spec.task.container.mounts);
    let files = mounts.filter(|mount| {
        home.is_here && !mount.bind.project_path.is_empty() && matches!(look(&mount.source), Some(Found::File))
    });
    ProjectFacts {
        is_named: !options.has_folder_name,
        vanished,
        relocates: home.is_relocated,
        files: files.map(|mount| mount.bind.project_path.clone()).collect(),
        origin: own,
        port_sites: Vec::new(),
        source_files: stack.source_files.clone(),
        ..ProjectFacts::default()
    }
}

/// Returns whether a new folder, such as a fresh clone, is at the project's path.
pub(super) fn is_replaced(own: &ProjectOrigin, stack: &str, home: &Home) -> bool {
    home.origins.get(stack).is_some_and(|old| {
        old.folder == own.folder && old.may_share_host(own) && !old.identity.is_empty() && old.identity != own.identity
    })
}

/// Lets services use the folder that has replaced their project's. Running containers keep the earlier folder, as in
/// Docker, unless `--accept-data` recreates them.
pub(super) fn accept_new_folder(stack: &mut Stack, own: &ProjectOrigin, options: &Options) {
    for spec in &mut stack.services {
        if spec.written_folders().any(|path| Path::new(path).starts_with(&own.folder)) {
            spec.task.force_update += u64::from(!options.accept_data.is_empty());
        }
    }
}
