//! Decides which images the cluster needs, and which nodes can provide them.

pub mod copies;
pub mod names;

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::image_fetch::FetchState;
use rswarm_types::node::{HeldImage, Node, NodeState};
use rswarm_types::parse::ImageName;
use rswarm_types::sort::CollectExt;
use rswarm_types::tag::{TagRecord, TagSource};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId};

use names::Holdings;

/// Returns whether an image on a node has the wanted name or digest.
fn is_named(held: &HeldImage, wanted: &ImageName) -> bool {
    wanted.digest.as_ref() == Some(&held.digest) || held.names.contains(&wanted.name)
}

pub fn may_give(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

/// Returns the nodes that may have a service's image: nodes that reported it, and nodes that run it.
pub fn holders(state: &State, service: ServiceId, image: &str) -> Vec<NodeId> {
    let wanted = ImageName::of(image);
    let told = state.nodes().filter(|node| node.description.images.iter().any(|held| is_named(held, &wanted)));
    let has_it = |task: &&Arc<Task>| {
        let fetch = task.status.fetch.as_ref();
        (TaskState::Ready..=TaskState::Complete).contains(&task.status.state)
            && task.spec.task.container.images().any(|own| own == image)
            || fetch.is_some_and(|fetch| fetch.state == FetchState::Present && fetch.image == image)
    };
    let run = state.tasks_of_service(service).filter(has_it).filter_map(|task| task.node);
    let nodes: BTreeSet<NodeId> = told.map(|node| node.id).chain(run).collect_tree();
    nodes.into_iter().filter(|id| state.node(*id).is_some_and(|node| may_give(node))).collect()
}

/// Returns which of a node's images are used by services. Includes images that a rollback would need.
/// A node with a full disk asks about fewer rollbacks.
pub fn needed(state: &State, images: &[pb::OwnImage]) -> Vec<u32> {
    let earlier =
        state.services().flat_map(|own| own.revisions.iter().map(|revision| &revision.spec).chain(&own.previous));
    let earlier = earlier.chain(state.deploys().flat_map(|deploy| deploy.specs()));
    let for_rollbacks = needs(state, &mut earlier.flat_map(|spec| spec.task.container.images()));
    // A project that is down returns with the image of its rollback, which may have no name and be in no registry.
    let is_awaited = |record: &&TagRecord| {
        record.source == TagSource::Rollback
            && state.stack(&record.stack).is_some_and(|stack| stack.lists(&record.service))
            && state.service_named(&record.service).is_none()
    };
    let awaited: Vec<String> = state.tag_records().filter(is_awaited).map(TagRecord::reference).collect();
    let present = state.services().flat_map(|service| service.spec.task.container.images()).chain(&awaited);
    let at_present = needs(state, &mut present.chain(state.backup_targets().map(|target| &target.image)));
    let last = state.services().flat_map(|own| {
        let good = own.revisions.iter().rfind(|revision| revision.was_up && revision.spec.task != own.spec.task);
        good.map(|revision| &revision.spec).into_iter().chain(&own.previous)
    });
    // After `down` and `up`, the services have no revisions.
    let saved = state.stacks().filter_map(|stack| state.deploy(&stack.name, stack.save_points.last()?.deploy));
    let last = last.chain(saved.flat_map(|deploy| deploy.specs()));
    let of_removed = images_of_stacks_that_are_down(state);
    let for_return = needs(state, &mut last.flat_map(|spec| spec.task.container.images()).chain(&of_removed));
    let is_needed = |image: &pb::OwnImage| match image.rollbacks() {
        _ if at_present(image) => true,
        pb::own_image::Rollbacks::All => for_rollbacks(image),
        // Only the cleaning asks in this way. A registry may have lost these images, so it never takes them.
        pb::own_image::Rollbacks::Last | pb::own_image::Rollbacks::None => for_return(image),
    };
    (0..).zip(images).filter(|(_, image)| is_needed(image)).map(|(place, _)| place).collect()
}

/// Returns the last image of each service that a stack would start again.
fn images_of_stacks_that_are_down(state: &State) -> Vec<String> {
    let is_down = |stack: &str, service: &str| {
        !stack.is_empty()
            && state.service_named(service).is_none()
            && state.stack(stack).is_none_or(|own| own.lists(service))
    };
    let mut latest = std::collections::BTreeMap::new();
    for record in state.tag_records().filter(|record| is_down(&record.stack, &record.service)) {
        let known = latest.entry(&record.service).or_insert(record);
        *known = std::cmp::max_by_key(*known, record, |one| one.index);
    }
    let with_data = state.all_service_data().filter(|data| is_down(&data.stack, &data.service));
    let last_deploys = state.stacks().filter_map(|stack| state.deploys_of(&stack.name).pop());
    let specs = last_deploys.flat_map(|deploy| deploy.specs());
    // The latest record names only one of the images of a service that mounts some.
    let with_mounts = specs.filter(|spec| {
        spec.task.container.image_mounts().next().is_some() && is_down(spec.stack().unwrap_or_default(), &spec.name)
    });
    let others = with_data.map(|data| &data.image).chain(with_mounts.flat_map(|spec| spec.task.container.images()));
    latest.into_values().map(TagRecord::reference).chain(others.cloned()).collect()
}

/// Returns a test for the images with these names.
fn needs(state: &State, references: &mut dyn Iterator<Item = &String>) -> impl Fn(&pb::OwnImage) -> bool + use<> {
    let (mut names, mut digests) = (BTreeSet::new(), BTreeSet::new());
    for reference in references {
        let ImageName { name, digest } = ImageName::of(reference);
        match digest {
            Some(digest) => digests.insert(digest),
            None => names.insert(name),
        };
    }
    // A copy of the newest image may lack the name.
    let holdings = Holdings::listed(state);
    let newest = |name: &String| holdings.newest(&ImageName { name: name.clone(), digest: None }, NodeId::default());
    digests.extend(names.iter().filter_map(newest).map(|newest| newest.image.digest.clone()));
    move |image| {
        image.names.iter().any(|name| names.contains(name)) || image.digests.iter().any(|d| digests.contains(d))
    }
}

/// Returns a service with this image whose data is moving to a node. The node gets the image before the task.
pub fn arriving_service(state: &State, node: NodeId, image: &str) -> Option<ServiceId> {
    let groups = state.volume_groups().filter(|group| crate::assign::rows::is_moving_to(group, node));
    let mut services = groups.flat_map(|group| crate::volumes::usage::services(state, &group.volumes));
    services.find(|service| service.spec.task.container.image == image).map(|service| service.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Lab, replicated};
    use crate::harness::{hold, image};

    #[test]
    fn images_of_every_kept_revision_are_needed() {
        let mut lab = Lab::new(1);
        let name = |number| {
            move |spec: &mut rswarm_types::spec::ServiceSpec| spec.task.container.image = format!("app:{number}")
        };
        let mut spec = replicated("app", 1);
        name(1)(&mut spec);
        let app = lab.create(50, spec);
        for number in 2..=4 {
            lab.update(app, name(number));
        }
        let own = |number| pb::OwnImage { names: vec![format!("app:{number}")], ..Default::default() };
        assert_eq!(needed(&lab.state, &[1, 2, 3, 4, 5].map(own)), [0, 1, 2, 3]);
    }

    #[test]
    fn the_image_of_a_pruned_service_is_needed_while_the_stacks_history_has_it() {
        use rswarm_types::command::{Body, StackChange, StackService};
        let mut lab = Lab::new(1);
        for (id, name) in [(50, "old"), (51, "new")] {
            let mut spec = replicated(name, 1);
            spec.task.container.image = format!("{name}:1");
            spec.labels.insert(rswarm_types::spec::STACK_LABEL.into(), "shop".into());
            let services = vec![StackService { id: ServiceId(id), spec: spec.into(), auth: Default::default() }];
            let change = StackChange { name: "shop".into(), services, prune: true, ..StackChange::default() };
            lab.run(Body::DeployStack(Box::new(change))).unwrap();
            lab.settle();
        }
        assert!(lab.state.service(ServiceId(50)).is_none());
        let own = [pb::OwnImage { names: vec!["old:1".into()], ..Default::default() }];
        assert_eq!(needed(&lab.state, &own), [0]);
        lab.run(Body::RemoveStack { name: "shop".into() }).unwrap();
        assert!(needed(&lab.state, &own).is_empty());
    }

    #[test]
    fn a_copy_without_a_name_is_needed_if_it_is_the_newest_image_of_a_service() {
        let mut lab = Lab::new(2);
        hold(&mut lab, 2, image("web:1", "a", 10));
        hold(&mut lab, 3, image("web:1", "b", 20));
        let mut spec = replicated("app", 1);
        spec.task.container.image = "web:1".into();
        lab.create(50, spec);
        let own = |digest: &str| pb::OwnImage { digests: vec![digest.into()], ..Default::default() };
        assert_eq!(needed(&lab.state, &["a", "b"].map(own)), [1]);
        assert_eq!(holders(&lab.state, ServiceId(1), "web:1@b"), [NodeId(2), NodeId(3)]);
    }
}
