//! Chooses the versions of mounted images by the rules for the images of services. For that time, each mount has a
//! stand-in among the services of the deploy.

use std::sync::Arc;

use rswarm_stack::Stack;
use rswarm_types::spec::{IMAGE_LABEL, Mount, MountKind, ServiceSpec};

use crate::choose::has_version_of;
use crate::view::ServiceView;

/// Adds the stand-ins to a stack, and those of the running mounts to `present`. Returns their names.
pub(super) fn add(stack: &mut Stack, present: &mut Vec<ServiceView>) -> Vec<String> {
    let mut added = Vec::new();
    for spec in &stack.services {
        let view = present.iter().find(|view| view.service.spec.name == spec.name).cloned();
        for mount in spec.task.container.image_mounts() {
            added.push(stand_in(spec, mount, &mount.source));
            let running = view.as_ref().and_then(|view| {
                let old = &view.service.spec;
                let own = old.task.container.image_mounts().find(|own| own.target == mount.target)?;
                let mut view = view.clone();
                view.service.spec = Arc::new(stand_in(old, own, &mount.source));
                has_version_of(&view.service.spec, &mount.source).then_some(view)
            });
            present.extend(running);
        }
    }
    let names = added.iter().map(|spec| spec.name.clone()).collect();
    stack.services.extend(added);
    names
}

/// Removes the stand-ins from a stack, and gives their images to the mounts.
pub(super) fn apply(stack: &mut Stack, names: &[String]) {
    let stand_ins = Vec::from_iter(stack.services.extract_if(.., |spec| names.contains(&spec.name)));
    let mounts = stack.services.iter_mut().flat_map(|spec| &mut spec.task.container.mounts);
    for (mount, stand_in) in mounts.filter(|mount| mount.kind == MountKind::Image).zip(stand_ins) {
        mount.source = stand_in.task.container.image;
    }
}

/// `image_name` is the image's name in the files.
fn stand_in(spec: &ServiceSpec, mount: &Mount, image_name: &str) -> ServiceSpec {
    let mut own = spec.for_image_of(mount);
    own.labels = [(IMAGE_LABEL.to_owned(), image_name.to_owned())].into();
    own
}
