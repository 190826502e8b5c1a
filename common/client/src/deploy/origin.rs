//! Tells the managers which folder a project comes from, and follows a folder that was renamed.

use std::path::{Path, PathBuf};

use rswarm_stack::{Found, Home, Stack};
use rswarm_types::TimestampMs;
use rswarm_types::stack::{ACCEPTED_FOLDER_LABEL, ProjectFacts, ProjectOrigin};

use super::{Caller, Options};
use crate::view::ServiceView;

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
    present: &[ServiceView],
    caller: &impl Caller,
) -> ProjectFacts {
    let look = |path: &str| caller.look(Path::new("/"), Path::new(path)).ok();
    let has_vanished = |old: &ProjectOrigin| {
        old.folder != own.folder
            && (old.is_same_folder(&own) || old.may_share_host(&own) && look(&old.folder) == Some(Found::Nothing))
    };
    let mut vanished: Vec<String> =
        home.origins.iter().filter(|(_, old)| has_vanished(old)).map(|(name, _)| name.clone()).collect();
    let is_replaced = |old: &ProjectOrigin| match old.identity.is_empty() || own.identity.is_empty() {
        // 0.5.0 has recorded no identity. But a folder that is younger than all services has deployed none of them.
        true => home.is_here && last_creation(&stack.name, present).is_some_and(|last| caller.created(&own) > last),
        false => old.host == own.host && old.identity != own.identity,
    };
    if home.origins.get(&stack.name).is_some_and(|old| old.folder == own.folder && is_replaced(old)) {
        vanished.push(stack.name.clone());
    }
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
        port_sites: Vec::new(),
    }
}

/// Recreates the services that write to a project's folder that was replaced. Their containers still have the earlier
/// folder, and their node uses the new one only if their label names it.
pub(super) fn recreate_in_new_folder(stack: &mut Stack, facts: &ProjectFacts) {
    if !facts.vanished.contains(&stack.name) {
        return;
    }
    for spec in &mut stack.services {
        let is_inside = spec.written_folders().any(|path| Path::new(path).starts_with(&facts.origin.folder));
        if is_inside {
            spec.task.force_update += 1;
            spec.labels.insert(ACCEPTED_FOLDER_LABEL.into(), facts.origin.identity.clone());
        }
    }
}

fn last_creation(stack: &str, present: &[ServiceView]) -> Option<TimestampMs> {
    let own = present.iter().filter(|view| view.service.spec.stack() == Some(stack));
    own.map(|view| view.service.meta.created_at).max()
}
