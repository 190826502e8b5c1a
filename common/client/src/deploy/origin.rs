//! Tells the managers which folder a project comes from, and follows a folder that was renamed.

use std::path::{Path, PathBuf};

use rswarm_stack::{Found, Home, Stack};
use rswarm_types::stack::{ProjectFacts, ProjectOrigin};

use super::{Caller, Options};

/// Gives the project's data its new paths, if its folder on the home has been renamed.
pub(super) fn follow_rename(own: &ProjectOrigin, stack: &str, home: &mut Home) {
    let Some(old) = home.origins.get(stack) else { return };
    if !home.is_here || old.folder == own.folder || !old.is_same_folder(own) {
        return;
    }
    for (_, source) in home.folders.iter_mut().filter(|(path, _)| path.starts_with('.')) {
        let Ok(inner) = Path::new(source).strip_prefix(&old.folder) else { continue };
        let new = Path::new(&own.folder).join(inner).components().collect::<PathBuf>().display().to_string();
        if home.written.remove(source) {
            home.written.insert(new.clone());
        }
        *source = new;
        home.is_relocated = true;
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
    let vanished = home.origins.iter().filter(|(_, old)| has_vanished(old)).map(|(name, _)| name.clone()).collect();
    let mounts = stack.services.iter().flat_map(|spec| &spec.task.container.mounts);
    let files = mounts.filter(|mount| {
        home.is_here
            && !mount.bind.project_path.is_empty()
            && matches!(look(&mount.source), Some(Found::File | Found::DataFile))
    });
    ProjectFacts {
        is_named: !options.has_folder_name,
        vanished,
        relocates: home.is_relocated,
        files: files.map(|mount| mount.bind.project_path.clone()).collect(),
        origin: own,
    }
}
