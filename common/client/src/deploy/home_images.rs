//! Puts the images of a project into the store of its home, under their tags, as `docker compose up` does.
//!
//! The cluster's records still choose the version. Whatever fails here, the tasks get their images as on other nodes.

use std::collections::BTreeMap;

use futures::future::join_all;
use rswarm_api::pb;
use rswarm_stack::{IMAGE_LABEL, Pull, Stack};
use rswarm_types::parse::with_tag;
use rswarm_types::spec::{BUILT_LABEL, ServiceSpec};

use super::Caller;
use super::images::Settled;
use crate::choose::{has_version_of, pulled_note};
use crate::daemon::{Daemon, reference};
use crate::view::ServiceView;

/// Pulls and tags the chosen images. A service keeps its running digest if the new one means the same image.
/// Returns the requests that tag the other images after the tasks have got them.
pub(super) async fn bring<C: Caller>(
    daemon: &Daemon,
    caller: &C,
    (stack, settled): (&mut Stack, &Settled),
    present: &[ServiceView],
    notes: &mut Vec<String>,
) -> Vec<pb::PullImageRequest> {
    let requests: BTreeMap<&String, pb::PullImageRequest> = (stack.services.iter())
        .filter_map(|spec| Some((&spec.task.container.image, request::<C>(spec, stack, settled)?)))
        .fold(BTreeMap::new(), |mut all, (image, new)| {
            // Of the services with one image, any may need its download.
            let known = all.entry(image).or_insert_with(|| pb::PullImageRequest::clone(&new));
            if new.project.is_some_and(|own| own.may_download) {
                *known = new;
            }
            all
        });
    let pull = async |(image, request): (&&String, &pb::PullImageRequest)| {
        Some((String::clone(image), caller.pull(request.clone()).await?))
    };
    let ids: BTreeMap<String, String> = join_all(requests.iter().map(pull)).await.into_iter().flatten().collect();
    let only_tag = |request: pb::PullImageRequest| pb::PullImageRequest {
        project: request.project.map(|own| pb::ProjectPull { may_download: false, ..own }),
        ..request
    };
    let missing = requests.into_iter().filter(|(image, _)| !ids.contains_key(*image));
    let late_tags = missing.map(|(_, request)| only_tag(request)).collect();
    for spec in &mut stack.services {
        let (new, name) = (&spec.task.container.image, spec.labels.get(IMAGE_LABEL).cloned().unwrap_or_default());
        let running = present.iter().map(|view| &view.service.spec).find(|old| old.name == spec.name);
        if let Some(old) = running.filter(|old| old.task.container.image != *new && has_version_of(old, &name))
            && let Some(id) = ids.get(new)
            && is_on_all_nodes_as(daemon, &old.task.container.image, id).await
        {
            spec.task.container.image.clone_from(&old.task.container.image);
            spec.task.placement.platforms.clone_from(&old.task.placement.platforms);
            notes.retain(|note| *note != pulled_note(&name));
        }
    }
    late_tags
}

/// Returns the request for a service's image, unless that was built or has no digest.
fn request<C: Caller>(spec: &ServiceSpec, stack: &Stack, settled: &Settled) -> Option<pb::PullImageRequest> {
    let (pinned, name) = (&spec.task.container.image, spec.labels.get(IMAGE_LABEL)?);
    if spec.labels.contains_key(BUILT_LABEL) || !pinned.contains('@') {
        return None;
    }
    let registry_auth = C::login(name).ok()?;
    let is_asked = settled.looked_up.contains(&spec.name);
    let is_missing = settled.without_holder.contains(name) && stack.pulls.get(name) != Some(&Pull::Never);
    // A service with constraints of its own may never run here, and then needs only the user's login from this node.
    let may_run_here = spec.task.placement.constraints.iter().all(|text| Some(text) == spec.home_constraint().as_ref());
    let may_download = (is_asked || is_missing) && (may_run_here || !registry_auth.is_empty());
    // As in Docker, an image with a digest in its name gets no tag.
    let reference = match name.split_once('@') {
        Some(_) => pinned.clone(),
        None => format!("{}@{}", with_tag(name), pinned.split_once('@')?.1),
    };
    let project = pb::ProjectPull { may_download, is_tagged: !name.contains('@'), moves_tag: is_asked };
    Some(pb::PullImageRequest { reference, registry_auth, project: Some(project), ..Default::default() })
}

/// Returns whether a digest means the image with this id on every node. An index also changes for other platforms.
async fn is_on_all_nodes_as(daemon: &Daemon, image: &str, id: &str) -> bool {
    let own = daemon.node(reference(image), |mut c, r| async move { c.inspect_image(r).await }).await;
    if !own.is_ok_and(|details| details.image.is_some_and(|own| own.id == id)) {
        return false;
    }
    let nodes = daemon.nodes(pb::ListNodesRequest::default()).await;
    nodes.is_ok_and(|all| {
        all.windows(2).all(|pair| pair[0].node.description.platform == pair[1].node.description.platform)
    })
}
