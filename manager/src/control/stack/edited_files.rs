//! Chooses the edited files of a project that a restart sends to the containers that have copies of them.

use rswarm_store::State;
use rswarm_types::command::NewPayload;
use rswarm_types::service::Service;
use rswarm_types::spec::FileRef;
use rswarm_types::stack::{ProjectOrigin, StackEdit};

/// Leaves only the files in `edit` that the restart must send. Returns a warning for each edited file that it does not.
///
/// `origin` is the client's folder. Another folder may have an outdated copy of the project.
pub(super) fn choose(state: &State, edit: &mut StackEdit, origin: &ProjectOrigin) -> Vec<String> {
    let offered = std::mem::take(&mut edit.files);
    let deployed_from = state.stack(&edit.stack).and_then(|stack| stack.origin.as_ref());
    let may_send = deployed_from.is_some_and(|own| own.is_same_folder(origin));
    let services = edit.names.iter().filter_map(|name| state.service_named(name));
    let mut warnings = Vec::new();
    for service in services.filter(|service| service.spec.stack() == Some(&edit.stack)) {
        for file in &service.spec.task.container.files {
            let Some(new) = offered.iter().find(|new| has_outdated_copy(state, service, file, new)) else { continue };
            if !may_send || !service.takes_edited_files() {
                let (name, target) = (&service.spec.name, &file.target);
                warnings.push(format!("{target} in {name} differs from the file here; to send it, run: rswarm up"));
            } else if !edit.files.contains(new) {
                edit.files.push(new.clone());
            }
        }
    }
    warnings
}

/// Returns whether a container of the service mounts a copy of `new` with other content.
fn has_outdated_copy(state: &State, service: &Service, file: &FileRef, new: &NewPayload) -> bool {
    let copy = || state.payload(file.id)?.version(file.version);
    state.follows_edits(&service.spec, file, new)
        && state.mounts_copy(service.id, file)
        && copy().is_some_and(|copy| copy.content != new.content)
}
