//! Chooses the exact version of a service's image, for every command. Pure.
//!
//! An image changes only if the user has asked for that, and a failed look-up never passes for an update.

use rswarm_types::parse::ImageName;
use rswarm_types::spec::{BUILT_LABEL, Platform, ServiceSpec};
use rswarm_types::tag::{TagRecord, TagSource};
use tonic::Status;

use crate::resolve::{self, Held, Resolution};

/// The versions of a service's image from which a command can choose.
#[derive(Clone, Copy, Default)]
pub struct Candidates<'a> {
    /// The result of the look-up, or of the search on the nodes.
    pub found: Option<&'a Resolution>,
    /// The service's present spec, if it has a version of this image.
    pub running: Option<&'a ServiceSpec>,
    /// The digest that the service's stack last chose for this tag.
    pub recorded: Option<&'a TagRecord>,
    pub pulled: Option<&'a TagRecord>,
    /// Whether a newer pull replaces the running version, as in Compose.
    pub takes_pulls: bool,
}

/// The result of [`choose`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// The name with its digest, and its platforms. `None`: each node must find the image by itself.
    pub image: Option<(String, Vec<Platform>)>,
    /// A note or a warning for the user.
    pub note: Option<String>,
}

impl Choice {
    /// Puts the image into a spec.
    pub fn apply(&self, spec: &mut ServiceSpec) {
        if let Some((reference, platforms)) = &self.image {
            spec.task.container.image.clone_from(reference);
            spec.task.placement.platforms.clone_from(platforms);
        }
    }
}

/// Returns whether a spec has a version of the image that `image` names.
#[must_use]
pub fn has_version_of(spec: &ServiceSpec, image: &str) -> bool {
    let (own, wanted) = (ImageName::of(&spec.task.container.image), ImageName::of(image));
    own.name == wanted.name && (wanted.digest.is_none() || own.digest == wanted.digest)
}

/// Returns whether an image's name has a host. A name without one is usual for images that are in no registry.
#[must_use]
pub fn names_registry(image: &str) -> bool {
    image.split_once('/').is_some_and(|(first, _)| first.contains(['.', ':']))
}

/// Chooses the version of `image`: the registry's answer, an image that exists only on the nodes, a newer pull, the
/// running version, the recorded one, or else any that a node has.
#[must_use]
pub fn choose(image: &str, candidates: Candidates<'_>) -> Choice {
    let Candidates { found, running, recorded, pulled, takes_pulls } = candidates;
    let chosen = |reference: &str, platforms: &[Platform]| Some((reference.to_owned(), platforms.to_vec()));
    let (held, failure) = match found {
        Some(Resolution::Known { reference, platforms }) => {
            return Choice { image: chosen(reference, platforms), note: None };
        }
        Some(Resolution::Held(held)) => (Some(held), None),
        Some(Resolution::Failed { why, held }) => (held.as_ref(), Some(why)),
        None => (None, None),
    };
    if let Some(local) = candidates.local_image(held) {
        let problem = format!("cannot look up image {image}, so the one on the nodes is used");
        let note = failure.filter(|_| names_registry(image)).map(|why| resolve::warning(&problem, why));
        return Choice { image: chosen(&local.reference, &local.platforms), note };
    }
    let of_record = |record: &TagRecord| chosen(&record.reference(), &record.platforms);
    let kept = running.and_then(|old| chosen(&old.task.container.image, &old.task.placement.platforms));
    let kept = kept.or_else(|| of_record(recorded?));
    let differs = |pull: &&TagRecord| kept.as_ref().is_none_or(|(old, _)| !old.ends_with(&pull.digest));
    let pulled = pulled.filter(|_| takes_pulls && failure.is_none() || kept.is_none()).filter(differs);
    let rolled_back = format!("note: {image} was rolled back, and stays; to try again, pull or build it again");
    let is_rolled_back = |held: &Held| held.is_local && kept.as_ref().is_some_and(|(own, _)| *own != held.reference);
    let (image_to_run, note) = match (pulled, recorded) {
        (Some(pull), Some(own)) if pull.index < own.index => {
            (kept, (own.source == TagSource::Rollback).then_some(rolled_back))
        }
        (Some(pull), _) if kept.is_some() => (of_record(pull), Some(pulled_note(image))),
        (None, Some(own)) if own.source == TagSource::Rollback && held.is_some_and(is_rolled_back) => {
            (kept, Some(rolled_back))
        }
        // A new service ignores an old pull if no node has the image any more.
        (Some(pull), _) if held.is_some() => (of_record(pull), None),
        _ => (kept.or_else(|| held.and_then(|held| chosen(&held.reference, &held.platforms))), None),
    };
    let warning = failure.map(|why| match &image_to_run {
        Some(_) => resolve::warning(&format!("cannot look up image {image}, so its last known version is used"), why),
        None => resolve::warning(&resolve::without_digest(image), why),
    });
    Choice { image: image_to_run, note: warning.or(note) }
}

pub(crate) fn pulled_note(image: &str) -> String {
    format!("note: {image} changes to the version that was pulled or pushed")
}

impl Candidates<'_> {
    /// Checks that the registry has answered if the running version came from it. `remedy` ends the error.
    ///
    /// # Errors
    /// If the service would stay at a version that may be outdated.
    pub fn check_look_up(&self, image: &str, remedy: &str) -> Result<(), Status> {
        let Some((Resolution::Failed { why, held }, running)) = self.found.zip(self.running) else { return Ok(()) };
        let has_image = running.task.container.image.contains('@') || held.is_some();
        let is_local = running.labels.contains_key(BUILT_LABEL) || self.local_image(held.as_ref()).is_some();
        if !has_image || is_local || image.contains('@') {
            return Ok(());
        }
        Err(Status::unavailable(format!("cannot look up image {image}: {why}\n       {remedy}")))
    }

    /// Returns the nodes' image if no registry has it, unless a look-up has replaced it since. For `up`, a
    /// rollback does that too.
    #[must_use]
    pub fn local_image<'h>(&self, held: Option<&'h Held>) -> Option<&'h Held> {
        let is_later = |own: &TagRecord, held: &Held| {
            let counts = own.source == TagSource::Registry || own.source == TagSource::Rollback && self.takes_pulls;
            counts && own.at > held.named_at
        };
        held.filter(|held| held.is_local && !self.recorded.is_some_and(|own| is_later(own, held)))
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::TimestampMs;

    use super::*;

    fn record(digest: &str, index: u64, source: TagSource) -> TagRecord {
        TagRecord {
            name: "app:1".into(),
            digest: digest.into(),
            index,
            at: TimestampMs(index),
            source,
            ..TagRecord::default()
        }
    }

    fn held(digest: &str, is_local: bool, named_at: u64) -> Held {
        Held { reference: format!("app:1@{digest}"), platforms: Vec::new(), is_local, named_at: TimestampMs(named_at) }
    }

    fn running(digest: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.task.container.image = format!("app:1@{digest}");
        spec
    }

    #[track_caller]
    fn check(candidates: Candidates<'_>, digest: &str, note: &str) {
        let choice = choose("app:1", candidates);
        assert_eq!(choice.image.unwrap_or_default().0.split_once('@').unwrap_or_default().1, digest);
        let said = choice.note.unwrap_or_default();
        assert!(said.contains(note) && said.is_empty() == note.is_empty(), "{said}");
    }

    #[test]
    fn up_takes_a_pull_only_if_it_came_after_the_last_choice() {
        let (old, own) = (running("one"), record("one", 5, TagSource::Registry));
        let up = Candidates { running: Some(&old), recorded: Some(&own), takes_pulls: true, ..Candidates::default() };
        let [earlier, later] = [4, 6].map(|index| record("two", index, TagSource::Registry));
        check(Candidates { pulled: Some(&later), ..up }, "two", "was pulled");
        check(Candidates { pulled: Some(&earlier), ..up }, "one", "");
        check(Candidates { pulled: Some(&later), takes_pulls: false, ..up }, "one", "");
        let restored = record("one", 7, TagSource::Rollback);
        check(Candidates { pulled: Some(&later), recorded: Some(&restored), ..up }, "one", "was rolled back");
    }

    #[test]
    fn a_project_that_was_down_gets_its_recorded_image_and_not_a_nodes_older_one() {
        let (own, older) = (record("two", 5, TagSource::Registry), Resolution::Held(held("one", false, 1)));
        check(
            Candidates { found: Some(&older), recorded: Some(&own), takes_pulls: true, ..Candidates::default() },
            "two",
            "",
        );
    }

    #[test]
    fn a_failed_look_up_warns_and_keeps_the_running_image() {
        let failed = |held| Resolution::Failed { why: "429".into(), held };
        let (old, pull, with_copy) =
            (running("two"), record("three", 9, TagSource::Registry), failed(Some(held("one", false, 1))));
        let new = Candidates { found: Some(&with_copy), ..Candidates::default() };
        check(Candidates { running: Some(&old), pulled: Some(&pull), takes_pulls: true, ..new }, "two", "429");
        check(new, "one", "429");
        check(Candidates { found: Some(&failed(None)), ..new }, "", "could not be accessed");
    }

    #[test]
    fn a_failed_look_up_fails_only_for_a_running_image_from_the_registry() {
        let fails = |running, held| {
            let found = Resolution::Failed { why: "429".into(), held };
            Candidates { found: Some(&found), running, ..Candidates::default() }.check_look_up("app:1", "").is_err()
        };
        let (pinned, without_digest) = (running("one"), ServiceSpec::default());
        assert!(fails(Some(&pinned), None) && fails(Some(&without_digest), Some(held("one", false, 1))));
        assert!(!fails(None, None) && !fails(Some(&without_digest), None));
        assert!(!fails(Some(&pinned), Some(held("one", true, 1))));
    }

    #[test]
    fn a_built_image_wins_unless_the_registry_has_answered_since() {
        let (old, own) = (running("two"), record("two", 5, TagSource::Registry));
        let up = Candidates { running: Some(&old), recorded: Some(&own), ..Candidates::default() };
        check(Candidates { found: Some(&Resolution::Held(held("built", true, 6))), ..up }, "built", "");
        check(Candidates { found: Some(&Resolution::Held(held("built", true, 4))), ..up }, "two", "");
        let (restored, built) = (record("two", 7, TagSource::Rollback), Resolution::Held(held("built", true, 6)));
        let deploy = Candidates { found: Some(&built), recorded: Some(&restored), ..up };
        check(deploy, "built", "");
        check(Candidates { takes_pulls: true, ..deploy }, "two", "was rolled back");
    }
}
