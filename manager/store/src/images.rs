//! Reads what tags have meant, and whether the nodes have the images that updates need.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::image_fetch::{FetchState, ImageFetch, NextImage};
use rswarm_types::level::stored::FETCH_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::tag::TagRecord;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;

use crate::state::State;

/// The reason why an update cannot stop a running task yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageWait {
    /// The task's node is getting the new image. Contains the error of its last attempt, if any.
    Downloads(String),
    /// The node will not get the image in this update, for this reason.
    Failed(String),
}

impl State {
    pub fn tag_records(&self) -> impl Iterator<Item = &TagRecord> {
        self.tag_records.values().map(|row| &*row.record)
    }

    /// Returns the records of a stack's services, including those of a project that is down.
    pub fn tags_of_stack(&self, stack: &str) -> Vec<&TagRecord> {
        let rows = self.tag_records.range((stack.to_owned(), String::new())..).map(|(_, row)| &*row.record);
        rows.take_while(|record| record.stack == stack && !record.is_pull()).collect()
    }

    /// Returns the record of the last pull or push of a tag.
    pub fn pulled_tag(&self, name: &str) -> Option<&TagRecord> {
        self.tag_records.get(&(String::new(), name.to_owned())).map(|row| &*row.record)
    }

    /// Returns the service of a running task, if its update replaces that task with another image.
    fn replacing_service(&self, task: &Task) -> Option<&Service> {
        let service = self.service(task.service).filter(|service| service.spec_version != task.spec_version)?;
        let spec = &service.spec;
        let runs = task.is_live() && task.status.state == TaskState::Running;
        // That includes `start-first`, which stops the old task first if no node has room.
        let is_updated = !service.removing && !spec.mode.is_job();
        let is_other = !new_images(service, task).is_empty();
        (self.level() >= FETCH_LEVEL && runs && is_updated && is_other).then_some(service)
    }

    fn has_platform(&self, task: &Task, spec: &ServiceSpec) -> bool {
        let node = task.node.and_then(|node| self.node(node));
        node.is_some_and(|node| node.description.platform.runs(&spec.task.placement.platforms))
    }

    /// Returns the image that a task's node must get before an update stops the task.
    pub fn next_image(&self, task: &Task) -> Option<NextImage> {
        let service = self.replacing_service(task).filter(|service| self.has_platform(task, &service.spec))?;
        let image = awaited_image(service, task)?;
        let mounted = service.spec.for_mounted_images().find(|own| own.task.container.image == *image);
        let spec = mounted.as_ref().unwrap_or(&service.spec);
        // The service's login must not reach another registry.
        let registry_auth = match spec.registry() == service.spec.registry() {
            true => self.login_for(service, spec),
            false => self.registry_login(crate::rules::stack_of_service(service), spec).unwrap_or_default(),
        };
        Some(NextImage {
            image: image.clone(),
            since: service.update.as_ref().map(|status| status.started).unwrap_or_default(),
            registry_auth,
            fallback_auth: self.fallback_login(service, spec),
        })
    }

    /// Returns why an update must leave this task running. `None`: the image is no obstacle.
    pub fn image_wait(&self, task: &Task) -> Option<ImageWait> {
        let service = self.replacing_service(task)?;
        let (spec, node) = (&service.spec, self.node_name(task.node?));
        let can_move = || {
            let mut others = self.nodes().filter(|other| Some(other.id) != task.node && other.is_schedulable());
            let platforms = &spec.task.placement.platforms;
            matches!(task.slot, Slot::Number(_))
                && !spec.writes_data()
                && others.any(|other| other.description.platform.runs(platforms) && spec.allows(other))
        };
        if !self.has_platform(task, spec) {
            let why = format!("the new image is not for the platform of node {node}");
            return (!can_move()).then_some(ImageWait::Failed(why));
        }
        let fetch = reported(service, task).filter(|fetch| Some(&fetch.image) == awaited_image(service, task));
        let Some(fetch) = fetch else { return Some(ImageWait::Downloads(String::new())) };
        match fetch.state {
            FetchState::Present => None,
            FetchState::Retrying => Some(ImageWait::Downloads(fetch.error.clone())),
            FetchState::NoSpace if can_move() => None,
            FetchState::NoSpace | FetchState::Undelivered | FetchState::Unusable => {
                Some(ImageWait::Failed(format!("node {node} cannot get the new image: {}", fetch.error)))
            }
        }
    }

    /// Returns whether these versions of services have failed only for lack of an image. No task has then shown that
    /// they are bad, so they may be tried again.
    pub fn lacked_images<'a>(&self, specs: impl Iterator<Item = &'a Arc<ServiceSpec>>) -> bool {
        let mut is_lacking = false;
        for spec in specs {
            let Some(service) = self.service_named(&spec.name) else { continue };
            let is_needed = |image: &String| spec.task.container.images().any(|own| own == image);
            for task in self.tasks_of_service(service.id) {
                let fetch = task.status.fetch.as_ref().filter(|fetch| is_needed(&fetch.image));
                let (is_own, state) = (crate::makes_same_tasks(&task.spec, spec), task.status.state);
                let is_done = state == TaskState::Complete && spec.runs_to_an_end();
                let has_failed = is_own && task.ended_by_itself() && !is_done;
                match fetch {
                    Some(fetch) if fetch.is_undelivered() => is_lacking = true,
                    Some(fetch) if fetch.state == FetchState::Unusable => return false,
                    _ if has_failed => return false,
                    Some(_) => {}
                    // The download is still running.
                    None if is_own => is_lacking |= state == TaskState::Preparing,
                    None => is_lacking |= self.next_image(task).is_some_and(|next| is_needed(&next.image)),
                }
            }
        }
        is_lacking && self.level() >= FETCH_LEVEL
    }
}

/// Returns the images of a service that one of its tasks lacks.
fn new_images<'a>(service: &'a Service, task: &Task) -> BTreeSet<&'a String> {
    let is_new = |image: &&String| task.spec.task.container.images().all(|own| own != *image);
    service.spec.task.container.images().filter(is_new).collect()
}

/// Returns the new image that a task's node must get now, or the last one. It gets them one after another.
fn awaited_image<'a>(service: &'a Service, task: &Task) -> Option<&'a String> {
    let images = new_images(service, task);
    let fetch = reported(service, task).filter(|fetch| images.contains(&fetch.image));
    let is_open = |image: &&&String| {
        fetch
            .is_none_or(|fetch| ***image > fetch.image || ***image == fetch.image && fetch.state != FetchState::Present)
    };
    images.iter().find(is_open).or(images.last()).copied()
}

/// Returns the last report of a task's node about an image for the service's present update.
fn reported<'a>(service: &Service, task: &'a Task) -> Option<&'a ImageFetch> {
    let since = service.update.as_ref().map(|status| status.started).unwrap_or_default();
    task.status.fetch.as_deref().filter(|fetch| fetch.since == since)
}
