//! Records what the tags of images mean for the services of stacks, and what users have pulled.

use std::sync::Arc;

use rswarm_types::command::{Answer, StackChange};
use rswarm_types::follow::ImageWatch;
use rswarm_types::level::stored::TAGS_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::tag::{TAG_RECORDS_MAX, TAGS_OF_SERVICE_MAX, TagRecord, TagSource};

use super::Draft;

impl Draft {
    pub(super) fn record_pull(&mut self, pull: &TagRecord) -> Answer {
        let TagRecord { name, digest, platforms, .. } = pull.clone();
        self.put_tag(TagRecord { name, digest, platforms, ..TagRecord::default() }, TagSource::Registry);
        Answer::Done
    }

    /// Forgets the pulls of images that a user has removed from a node, and the removed services that had them there.
    pub(super) fn forget_images(&mut self, node: rswarm_types::NodeId, digests: &[String]) -> Answer {
        let state = &self.state;
        let is_forgotten = |record: &&TagRecord| {
            let home = state.stack(&record.stack).and_then(|stack| state.host_of(stack.home?));
            digests.contains(&record.digest)
                && state.service_named(&record.service).is_none()
                && home.is_none_or(|home| home == node)
        };
        let keys: Vec<_> = state.tag_records().filter(is_forgotten).map(TagRecord::key).collect();
        keys.iter().for_each(|key| self.state.remove_tag_record(key));
        Answer::Done
    }

    /// Records the images that a command has just chosen for a service, except those that its `old` spec had.
    pub(super) fn record_tags(&mut self, spec: &ServiceSpec, old: Option<&ServiceSpec>, source: TagSource) {
        let had = |image: &String| old.is_some_and(|old| old.task.container.images().any(|own| own == image));
        for own in spec.for_mounted_images().filter(|own| !had(&own.task.container.image)) {
            self.record_tag(&own, source);
        }
        if old.is_none_or(|old| old.task.container.image != spec.task.container.image) {
            self.record_tag(spec, source);
        }
    }

    fn record_tag(&mut self, spec: &ServiceSpec, source: TagSource) {
        let Some(record) = TagRecord::of(spec).filter(|_| self.state.level() >= TAGS_LEVEL && !spec.is_one_off())
        else {
            return;
        };
        if source == TagSource::Given && self.is_left_to_nodes(&record) {
            return self.state.remove_tag_record(&record.key());
        }
        // An `up` after `down` names the recorded digest again, and must not replace the record's source.
        let is_known =
            self.state.tag_records.get(&record.key()).is_some_and(|old| old.record.reference() == record.reference());
        if source != TagSource::Given || !is_known {
            self.put_tag(record, source);
        }
    }

    /// Records the registry's answers in a deploy. An unchanged answer counts too, because it outdates earlier pulls.
    pub(super) fn record_look_ups(&mut self, change: &StackChange) {
        for new in &change.services {
            let mounted = Vec::from_iter(new.spec.for_mounted_images());
            for own in mounted.iter().chain([&*new.spec]).filter(|own| change.looked_up.contains(&own.name)) {
                self.record_tag(own, TagSource::Registry);
            }
        }
    }

    /// Lets a compose project keep its image for the next `up`. Other stacks ask the registry in each deploy.
    pub(super) fn record_removal(&mut self, service: &Service) {
        let (spec, record) = (&service.spec, TagRecord::of(&service.spec));
        if !spec.is_compose() {
            self.forget_tags_of(spec.stack().unwrap_or_default(), &spec.name, 0);
        } else if let Some(record) = record.filter(|_| self.state.level() >= TAGS_LEVEL) {
            if self.is_left_to_nodes(&record) {
                self.state.remove_tag_record(&record.key());
            } else {
                // An image that was chosen before the cluster kept records has the index 0, so each recorded pull is newer.
                let known =
                    self.state.tag_records.get(&record.key()).map_or(record, |row| TagRecord::clone(&row.record));
                let rejected = service.image_watch.iter().flat_map(|watch| watch.rejected.clone()).collect();
                self.state.put_tag_record(TagRecord { rejected, ..known });
            }
        }
    }

    /// Returns what a new service remembers of its automatic updates from before `down`.
    pub(super) fn former_watch(&self, spec: &ServiceSpec) -> Option<Arc<ImageWatch>> {
        let rejected = self.state.tag_records.get(&TagRecord::of(spec)?.key())?.record.rejected.clone();
        (!rejected.is_empty()).then(|| Arc::new(ImageWatch { rejected, ..ImageWatch::default() }))
    }

    /// Returns whether the nodes say what an image's name means. They do if no registry has the image, because users may
    /// remove it. After a rollback, however, the name on the nodes means the rejected version.
    fn is_left_to_nodes(&self, record: &TagRecord) -> bool {
        let known = self.state.tag_records.get(&record.key());
        if known.is_some_and(|old| old.record.source == TagSource::Rollback && old.record.digest == record.digest) {
            return false;
        }
        let mut images = self.state.nodes().flat_map(|node| &node.description.images);
        images.any(|image| image.is_local && image.digest == record.digest)
    }

    /// Removes a service's records, except for its `kept` latest ones.
    fn forget_tags_of(&mut self, stack: &str, service: &str, kept: usize) {
        let all = self.state.tags_of_stack(stack).into_iter().filter(|record| record.service == service);
        let mut keys: Vec<_> = all.map(|record| (record.index, record.key())).collect();
        keys.order();
        keys.iter().rev().skip(kept).for_each(|(_, key)| self.state.remove_tag_record(key));
    }

    pub(super) fn forget_tags(&mut self, stack: &str) {
        let keys: Vec<_> = self.state.tags_of_stack(stack).into_iter().map(TagRecord::key).collect();
        keys.iter().for_each(|key| self.state.remove_tag_record(key));
    }

    fn put_tag(&mut self, record: TagRecord, source: TagSource) {
        let (stack, service) = (record.stack.clone(), record.service.clone());
        self.state.put_tag_record(TagRecord { source, index: self.index, at: self.wall, ..record });
        let images = self.state.service_named(&service).map_or(1, |own| own.spec.task.container.images().count());
        self.forget_tags_of(&stack, &service, TAGS_OF_SERVICE_MAX * images);
        if self.state.tag_records.len() <= TAG_RECORDS_MAX {
            return;
        }
        // A forgotten pull only costs an upgrade, but a project that is down would return with another version.
        let is_unused = |old: &&TagRecord| old.index < self.index && self.state.service_named(&old.service).is_none();
        let oldest = self.state.tag_records().filter(is_unused).min_by_key(|old| (!old.is_pull(), old.index));
        if let Some(key) = oldest.map(TagRecord::key) {
            self.state.remove_tag_record(&key);
        }
    }
}
