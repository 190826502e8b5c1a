//! The data of a project's folder has moved to a volume, so the folder is outdated.

use rswarm_reconcile::volumes::folders;
use rswarm_types::stack::ProjectFolder;
use std::path::Path;

use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, Risk, accepted_paths};
use rswarm_types::spec::{Mount, MountKind};
use rswarm_types::stack::{FolderState, StackRecord};

use super::Problem;
use crate::Change;

/// Refuses a new writable mount around such a folder. Nodes see only the marks of the mounted folder and of its parents.
pub(super) fn in_deploy(change: &Change) -> Vec<Problem> {
    let (before, after, mut found) = (&change.before, &change.after, Vec::new());
    let Some(deploy) = change.deploy() else { return found };
    let deployed = deploy.services.iter().filter_map(|listed| after.service_named(&listed.spec.name));
    for service in deployed.filter(|service| service.spec.is_compose() && !service.spec.is_one_off()) {
        let (spec, accepted) = (&service.spec, accepted_paths(&deploy.accept_data, &service.spec));
        for mount in spec.task.container.mounts.iter().filter(|mount| mount.kind == MountKind::Bind && !mount.read_only)
        {
            let is_same = |old: &Mount| {
                let path = &old.bind.project_path;
                !old.read_only && (old.source == mount.source || !path.is_empty() && *path == mount.bind.project_path)
            };
            let present = before.service_named(&spec.name).and_then(|old| old.spec.mount_at(&mount.target));
            let recorded = before.data_of(spec).and_then(|data| data.at(&mount.target)).map(|old| &old.mount);
            if !present.or(recorded).is_some_and(is_same) && !accepted.iter().any(|path| mount.is_at(path)) {
                found.extend(after.stacks().find_map(|stack| find_folder_inside(stack, service, mount)));
            }
        }
    }
    found
}

/// Reports the folders that a service does not see, because it mounts their volumes.
pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let Some(stack) = state.stack_of(&service.spec) else { return Vec::new() };
    let describe = |folder: &ProjectFolder| {
        let (text, remedy) = folders::unused(state, stack, folder)?;
        let is_mounted = service.spec.named_volumes().any(|mount| mount.source == stack.volume_of(folder));
        is_mounted.then(|| Problem::of_service(service, &text).with_remedy(remedy))
    };
    stack.folders.iter().filter(|folder| folder.state == FolderState::Away).filter_map(describe).collect()
}

/// Finds an outdated folder of a stack that a mount shows to the container. Mounts above the stack's project do not
/// count, because file managers and monitors need them.
fn find_folder_inside(stack: &StackRecord, service: &Service, mount: &Mount) -> Option<Problem> {
    let (spec, root) = (&service.spec, &stack.origin.as_ref()?.folder);
    if root.is_empty() || !Path::new(&mount.source).starts_with(root) {
        return None;
    }
    stack.folders.iter().filter(|folder| folder.state.is_volume()).find_map(|folder| {
        let inner = Path::new(&folder.source).strip_prefix(&mount.source).ok()?;
        let target = Path::new(&mount.target).join(inner);
        let mut between = target.ancestors().take(inner.components().count());
        let is_hidden = between.any(|path| spec.mount_at(&path.to_string_lossy()).is_some());
        (!is_hidden && !inner.as_os_str().is_empty()).then(|| {
            let (volume, inner) = (stack.volume_of(folder), inner.display());
            let data = if spec.stack() == Some(stack.name.as_str()) { folder.path.as_str() } else { "that volume" };
            let text =
                format!("{} contains the outdated {inner}, whose data has moved to volume {volume}", mount.source);
            Problem::of_service(service, &text)
                .with_remedy(format!("also mount {data} at {}", target.display()))
                .with_consent(Consent::new(&mount.target, Risk::OtherData, &mount.data_name()))
        })
    })
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::Body;

    use rswarm_types::NodeId;
    use rswarm_types::volume::VolumeChange;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_new_mount_around_a_converted_folder_is_refused_only_within_its_project() {
        use rswarm_types::GroupId;
        use rswarm_types::stack::{ProjectFacts, ProjectOrigin};
        let mut db = service("db", "/srv/shop/data", "/app/data");
        db.task.container.mounts[0].bind.project_path = "./data".into();
        let Body::DeployStack(mut change) = deploy(std::slice::from_ref(&db), &[]) else { unreachable!() };
        let origin = ProjectOrigin { folder: "/srv/shop".into(), ..ProjectOrigin::default() };
        change.project = Some(ProjectFacts { origin, ..ProjectFacts::default() });
        let mut lab = Lab::new(1);
        force(&mut lab, Body::DeployStack(change));
        let adopt =
            VolumeChange::Adopt { id: GroupId(7), volumes: vec!["shop_folder.data".into()], owner: Some(NodeId(2)) };
        lab.run(Body::Volume(Box::new(adopt))).unwrap();
        let with = |source: &str, target: &str| {
            let mut spec = db.clone();
            spec.task.container.mounts.extend(service("db", source, target).task.container.mounts);
            [spec]
        };
        let said = refusal(&lab, deploy(&with("/srv/shop", "/all"), &[]));
        assert!(said.contains("also mount ./data at /all/data"), "{said}");
        for (source, target) in [("/", "/all"), ("/srv", "/all"), ("/srv/shop", "/app")] {
            assert!(admits(&lab, deploy(&with(source, target), &[])), "{source}");
        }
        assert!(admits(&lab, deploy(&with("/srv/shop", "/all"), &["/all"])));
        lab.run(deploy(&with("/srv/shop", "/all"), &[])).unwrap();
        assert!(admits(&lab, deploy(&with("/srv/shop", "/all"), &[])));
    }
}
