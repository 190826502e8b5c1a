//! Chooses the exact image of each service in a deploy.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_stack::{Build, IMAGE_LABEL, Pull, Stack};
use rswarm_types::parse::{ImageName, with_tag};
use rswarm_types::spec::{BUILT_LABEL, ServiceSpec};
use rswarm_types::stack::ACCEPTED_FOLDER_LABEL;
use rswarm_types::tag::{TagRecord, TagSource};
use tonic::{Code, Status};

use crate::choose::{Candidates, choose, has_version_of};
use crate::daemon::{Daemon, reference};
use crate::resolve::{Held, Resolution};
use crate::view::ServiceView;

/// Exact versions of images, by their names in the files.
pub type Images = BTreeMap<String, Resolution>;

/// The images whose digests a deploy looks up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    Always,
    /// Only images whose name differs from the last deploy.
    Changed,
    Never,
    /// Like `Always`, but services with `--auto-update` keep their digests, which their schedule replaces.
    Unfollowed,
    /// Each service's `pull_policy` decides. By default, no registry is asked about an image that the cluster has.
    Policy,
}

/// The choice of all images for one deploy.
pub(super) struct Settling<'a> {
    pub present: &'a [ServiceView],
    pub lookup: Lookup,
    /// Nobody reads the warnings. So running images stay, and a failed look-up ends the deploy.
    pub is_unattended: bool,
    /// The images that the user wants to have looked up in any case, by their names in the files.
    pub refreshed: &'a [String],
}

/// The facts about the images that a deploy has chosen.
pub(super) struct Settled {
    /// The services whose images a registry has just named.
    pub looked_up: Vec<String>,
    /// The names in the files that no node has, and for which only the cluster's records know a version.
    pub without_holder: BTreeSet<String>,
}

impl Daemon {
    /// Gives each service the exact version of its image.
    /// `built` are the images that the caller has built, by their names in the files. Nodes must already have the
    /// other images of services without `image:`.
    pub(super) async fn settle_images(
        &self,
        stack: &mut Stack,
        settling: &Settling<'_>,
        built: Option<Images>,
        login: fn(&str) -> Result<String, Status>,
        notes: &mut Vec<String>,
    ) -> Result<Settled, Status> {
        let mut found = built.unwrap_or_default();
        let is_used = |build: &&Build| stack.services.iter().any(|spec| spec.task.container.image == build.image);
        let unbuilt: Vec<Build> =
            stack.builds.iter().filter(|build| !found.contains_key(&build.image)).filter(is_used).cloned().collect();
        found.extend(self.built_earlier(&unbuilt, settling, notes).await?);
        for id in stack.services.iter().map(|spec| &spec.task.container.image).filter(|image| is_image_id(image)) {
            match self.image_with_id(id, notes).await {
                Ok(held) => drop(found.insert(id.clone(), Resolution::Held(held))),
                Err(why) => notes.push(format!("warning: only nodes that have {id} can run it: {}", why.message())),
            }
        }
        let names = stack.services.iter().map(|spec| ImageName::of(&spec.task.container.image).name).collect();
        let records = if settling.lookup == Lookup::Never { Vec::new() } else { self.tags(&stack.name, names).await? };
        let (mut logins, mut searched, mut kept) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        let own: BTreeSet<String> = found.keys().cloned().collect();
        for spec in stack.services.iter().filter(|spec| !own.contains(&spec.task.container.image)) {
            let image = &spec.task.container.image;
            let (known, pull) = (settling.candidates(spec, &records), stack.pulls.get(image));
            let running = known.running.or_else(|| settling.running_beside(spec, stack));
            if let Some(running) = running.filter(|_| settling.keeps_running(spec, stack)) {
                kept.insert(spec.name.clone(), running);
                continue;
            }
            let is_asked = match settling.lookup {
                _ if settling.refreshed.contains(image) => true,
                Lookup::Always | Lookup::Unfollowed | Lookup::Changed => true,
                Lookup::Never => false,
                Lookup::Policy if pull == Some(&Pull::Always) => true,
                Lookup::Policy => {
                    if searched.insert(image) {
                        found.extend(
                            self.held_image(image, notes).await?.map(|held| (image.clone(), Resolution::Held(held))),
                        );
                    }
                    let is_unknown = !found.contains_key(image) && known.recorded.is_none();
                    if is_unknown && known.running.is_none() && pull == Some(&Pull::Never) {
                        return Err(Status::not_found(format!(
                            "no node has the image {image}, and the pull policy of {} is never; load, build or pull it",
                            spec.name
                        )));
                    }
                    // A service without a digest has never got its image, for example because the login was missing.
                    let has_version = known.running.is_some_and(|old| old.task.container.image.contains('@'));
                    is_unknown && !has_version && pull != Some(&Pull::Never)
                }
            };
            if is_asked && !logins.contains_key(image) {
                logins.insert(image.clone(), login(image)?);
            }
        }
        found.extend(self.resolve_images(&stack.name, logins, notes).await?);
        let without_holder = searched.into_iter().filter(|image| !found.contains_key(*image)).cloned().collect();
        Ok(Settled { looked_up: settling.settle_all(stack, (&found, &kept), &records, notes)?, without_holder })
    }

    /// Returns the nodes' newest image with this name.
    async fn held_image(&self, image: &str, notes: &mut Vec<String>) -> Result<Option<Held>, Status> {
        let found = match self.read(reference(image), |mut c, r| async move { c.find_image(r).await }).await {
            Err(error) if error.code() == Code::NotFound => return Ok(None),
            answer => answer?,
        };
        notes.extend(found.warnings.iter().map(|warning| format!("warning: {warning}")));
        Held::of(found).map(Some)
    }

    /// Returns this node's image with an id, under a name by which the other nodes can get it.
    async fn image_with_id(&self, id: &str, notes: &mut Vec<String>) -> Result<Held, Status> {
        let details = self.node(reference(id), |mut c, r| async move { c.inspect_image(r).await }).await?;
        let image = details.image.unwrap_or_default();
        let lacks_name = || Status::not_found(format!("the image {id} needs a name: rswarm tag {id} NAME"));
        let name = ImageName::of(image.tags.iter().chain(&image.digests).next().ok_or_else(lacks_name)?).name;
        self.held_image(&format!("{name}@{}", details.manifest), notes).await?.ok_or_else(lacks_name)
    }

    /// Finds the images of services without `image:` on the nodes. Their names must never be looked up on
    /// Docker Hub, where anyone could own it.
    async fn built_earlier(
        &self,
        builds: &[Build],
        settling: &Settling<'_>,
        notes: &mut Vec<String>,
    ) -> Result<Images, Status> {
        let takes_newest =
            !settling.is_unattended && matches!(settling.lookup, Lookup::Always | Lookup::Unfollowed | Lookup::Policy);
        let mut images = BTreeMap::new();
        for build in builds {
            let Build { service, image, has_own_image: false, .. } = build else { continue };
            let found = match (self.held_image(image, notes).await?, second_name(build)) {
                (None, Some(name)) => self.held_image(name, notes).await?,
                (found, _) => found,
            };
            let held = match (found, deployed(build, settling.present)) {
                (Some(held), old) if old.is_none() || takes_newest => Held::built(held.reference, held.platforms),
                (_, Some(old)) => Held::built(old.task.container.image.clone(), old.task.placement.platforms.clone()),
                _ => {
                    return Err(Status::not_found(format!(
                        "no node has the image {image} of service {service}: build it with rswarm stack deploy, and \
                         leave out --no-build"
                    )));
                }
            };
            images.insert(image.clone(), Resolution::Held(held));
        }
        Ok(images)
    }
}

fn is_image_id(text: &str) -> bool {
    let digits = text.strip_prefix("sha256:").unwrap_or(text);
    digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Returns `PROJECT_SERVICE` for a project's build without `image`. Older images and services have only that name.
fn second_name(build: &Build) -> Option<&String> {
    build.tags.last().filter(|name| !build.has_own_image && name.eq_ignore_ascii_case(&build.service))
}

/// Returns the current spec of a build's service, if the service was deployed with this build's image name.
pub fn deployed<'a>(build: &Build, present: &'a [ServiceView]) -> Option<&'a ServiceSpec> {
    spec_named(present, &build.service).filter(|spec| {
        spec.labels.get(IMAGE_LABEL).is_some_and(|name| *name == build.image || Some(name) == second_name(build))
    })
}

fn spec_named<'a>(present: &'a [ServiceView], name: &str) -> Option<&'a ServiceSpec> {
    present.iter().map(|view| &*view.service.spec).find(|spec| spec.name == name)
}

impl<'a> Settling<'a> {
    /// Returns what the cluster knows about the image of a service in the files.
    fn candidates<'r>(&self, spec: &ServiceSpec, records: &'r [TagRecord]) -> Candidates<'r>
    where
        'a: 'r,
    {
        let image = &spec.task.container.image;
        // Without a look-up, Docker also keeps an image that `service update` has given to the service.
        let keeps_any = matches!(self.lookup, Lookup::Changed | Lookup::Never) && !self.is_unattended;
        let is_same = |old: &&ServiceSpec| {
            old.labels.get(IMAGE_LABEL) == Some(image) && (keeps_any || has_version_of(old, image))
        };
        let wanted = ImageName::of(image);
        let of_tag = || records.iter().filter(|record| record.name == wanted.name && wanted.digest.is_none());
        let running = spec_named(self.present, &spec.name).filter(is_same);
        // A migration belongs to the version to which its service has gone back since.
        let is_left_behind = |job: &&ServiceSpec| {
            let mut rollbacks = of_tag().filter(|record| record.source == TagSource::Rollback);
            let chosen = of_tag().find(|record| record.service == job.name).map_or(0, |own| own.index);
            let has_gone_back = |record: &TagRecord| {
                let service = spec_named(self.present, &record.service);
                let waits = |other: &ServiceSpec| other.depends_on.iter().any(|on| on.service == job.name);
                record.index > chosen
                    && service.is_some_and(|other| waits(other) && other.task.container.image.ends_with(&record.digest))
            };
            job.mode.is_job() && self.lookup == Lookup::Policy && rollbacks.any(has_gone_back)
        };
        let running = running.filter(|old| !is_left_behind(old));
        // A new or returning service gets the version that the rest of its stack has. After `down`, each gets its own.
        let own = of_tag().find(|record| record.service == spec.name_without_mount());
        let is_usable = |record: &&TagRecord| {
            let has_it = |other: &ServiceSpec| other.task.container.image.ends_with(&record.digest);
            // A migration that runs again belongs to the version to which its service has gone back.
            let is_migration = spec.mode.is_job() && record.source == TagSource::Rollback;
            own.is_none() || is_migration || spec_named(self.present, &record.service).is_some_and(has_it)
        };
        let others = of_tag().filter(|record| !record.is_pull() && running.is_none()).filter(is_usable);
        Candidates {
            found: None,
            running,
            recorded: others.chain(own).max_by_key(|record| record.index),
            pulled: of_tag().find(|record| record.is_pull()),
            takes_pulls: self.lookup == Lookup::Policy && !self.is_unattended,
        }
    }

    /// Returns a service of the stack that already runs the tag that `spec` gets. A deploy that keeps the running digests
    /// must not add a second version of a tag.
    fn running_beside(&self, spec: &ServiceSpec, stack: &Stack) -> Option<&'a ServiceSpec> {
        let image = &spec.task.container.image;
        let keeps_tag = |old: &ServiceSpec| {
            stack.services.iter().all(|new| new.name != old.name || new.task.container.image == *image)
        };
        let runs_tag = |old: &&ServiceSpec| {
            self.lookup == Lookup::Changed
                && old.stack() == Some(stack.name.as_str())
                && !old.is_one_off()
                && has_version_of(old, image)
                && old.task.container.image.contains('@')
                && keeps_tag(old)
        };
        // A job may still have the version that the other services have left in a rollback.
        self.present.iter().map(|view| &*view.service.spec).filter(runs_tag).min_by_key(|old| old.mode.is_job())
    }

    /// Returns whether a deploy leaves the choice of a service's image to a schedule of `auto_update`.
    fn follows_schedule(&self, spec: &ServiceSpec, stack: &Stack) -> bool {
        let all: Vec<&ServiceSpec> = stack.services.iter().collect();
        let is_running = |spec: &ServiceSpec| self.candidates(spec, &[]).running.is_some();
        let always_pulls = stack.pulls.get(&spec.task.container.image) == Some(&Pull::Always);
        // A schedule that only notifies leaves the installation to `up`.
        let is_installed = || spec.updated_by(&all).is_some_and(ServiceSpec::updates_itself);
        (self.lookup == Lookup::Unfollowed || self.lookup == Lookup::Policy && always_pulls && is_installed())
            && !self.refreshed.contains(&spec.task.container.image)
            && !spec.labels.contains_key(BUILT_LABEL)
            && is_running(spec)
            && spec.updated_by(&all).is_some_and(is_running)
    }

    /// Returns whether a service that runs a version of its image keeps it.
    fn keeps_running(&self, spec: &ServiceSpec, stack: &Stack) -> bool {
        let image = &spec.task.container.image;
        match self.lookup {
            _ if self.refreshed.contains(image) => false,
            Lookup::Always | Lookup::Never => false,
            Lookup::Unfollowed => self.follows_schedule(spec, stack),
            Lookup::Changed => true,
            Lookup::Policy if stack.pulls.get(image) == Some(&Pull::Always) => self.follows_schedule(spec, stack),
            Lookup::Policy => self.is_unattended,
        }
    }

    /// The services in `kept` get the image of the spec there, and ignore what was `found` for other services.
    fn settle_all(
        &self,
        stack: &mut Stack,
        (found, kept): (&Images, &BTreeMap<String, &ServiceSpec>),
        records: &[TagRecord],
        notes: &mut Vec<String>,
    ) -> Result<Vec<String>, Status> {
        for spec in &mut stack.services {
            let build = stack.builds.iter().find(|build| build.service == spec.name);
            if build
                .and_then(|build| deployed(build, self.present))
                .is_some_and(|old| old.labels.contains_key(BUILT_LABEL))
            {
                spec.labels.insert(BUILT_LABEL.into(), "true".into());
            }
        }
        let scheduled: Vec<bool> = stack.services.iter().map(|spec| self.follows_schedule(spec, stack)).collect();
        let mut looked_up = Vec::new();
        for (spec, is_scheduled) in stack.services.iter_mut().zip(scheduled) {
            let image = spec.task.container.image.clone();
            let known = self.candidates(spec, records);
            let candidates = Candidates {
                found: found.get(&image).filter(|_| !is_scheduled && !kept.contains_key(&spec.name)),
                running: kept.get(&spec.name).copied().or(known.running),
                ..known
            };
            match candidates.found {
                Some(Resolution::Known { .. }) => looked_up.push(spec.name.clone()),
                Some(Resolution::Failed { why, held }) if candidates.local_image(held.as_ref()).is_none() => {
                    let problem = format!("cannot look up image {image}: {why}");
                    if self.is_unattended {
                        // The image may just not have been pushed yet.
                        let hint = format!("commits use only the logins from rswarm login --stack {}", stack.name);
                        return Err(Status::unavailable(format!("{problem} ({hint})")));
                    }
                    if stack.pulls.get(&image) == Some(&Pull::Always) || self.refreshed.contains(&image) {
                        return Err(Status::unknown(problem));
                    }
                    // `up` asks only for the services that lack an image.
                    if self.lookup != Lookup::Policy {
                        candidates.check_look_up(
                            &image,
                            "to deploy with the running version, add: --resolve-image changed",
                        )?;
                    }
                }
                _ => {}
            }
            let choice = choose(&image, candidates);
            spec.task.container.image = with_tag(&image);
            choice.apply(spec);
            // Keep the counter of `service update --force`, because any change to it replaces all tasks.
            if let Some(old) = spec_named(self.present, &spec.name) {
                spec.task.force_update = old.task.force_update;
                // A stored spec may have this label. Without it, a deploy of the same files would change the service.
                if let Some(identity) = old.labels.get(ACCEPTED_FOLDER_LABEL) {
                    spec.labels.insert(ACCEPTED_FOLDER_LABEL.into(), identity.clone());
                }
            }
            if is_scheduled && spec.auto_update().is_some() {
                let name = &spec.name;
                notes.push(format!(
                    "note: {name} has auto_update and keeps its image; for the newest one: --resolve-image always"
                ));
            }
            notes.extend(choice.note.filter(|note| !notes.contains(note)));
        }
        Ok(looked_up)
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::service::Service;
    use rswarm_types::spec::STACK_LABEL;

    use super::*;

    fn service(image: &str, named: &str) -> ServiceSpec {
        let mut spec = ServiceSpec { name: "app_web".into(), ..ServiceSpec::default() };
        spec.task.container.image = image.into();
        spec.labels.insert(IMAGE_LABEL.into(), named.into());
        spec
    }

    fn views(specs: impl IntoIterator<Item = ServiceSpec>) -> Vec<ServiceView> {
        let view = |spec: ServiceSpec| ServiceView {
            service: Service { spec: spec.into(), ..Service::default() },
            ..Default::default()
        };
        specs.into_iter().map(view).collect()
    }

    fn settling(present: &[ServiceView], lookup: Lookup) -> Settling<'_> {
        Settling { present, lookup, is_unattended: false, refreshed: &[] }
    }

    fn settled(settling: &Settling<'_>, found: &Images) -> Result<String, Code> {
        let mut stack = Stack { services: vec![service("nginx", "nginx")], ..Stack::default() };
        settling
            .settle_all(&mut stack, (found, &BTreeMap::new()), &[], &mut Vec::new())
            .map_err(|error| error.code())?;
        Ok(stack.services.remove(0).task.container.image)
    }

    fn failed() -> Images {
        [("nginx".to_owned(), Resolution::Failed { why: "no answer".into(), held: None })].into()
    }

    #[test]
    fn an_image_gets_a_tag_unless_it_runs_already_without_one() {
        for found in [failed(), Images::new()] {
            let after = |old: Option<ServiceSpec>| settled(&settling(&views(old), Lookup::Always), &found).unwrap();
            assert_eq!(after(None), "nginx:latest");
            assert_eq!(after(Some(service("nginx", "nginx"))), "nginx", "as an older version stored it");
            assert_eq!(after(Some(service("nginx:1", "nginx:1"))), "nginx:latest");
        }
    }

    #[test]
    fn only_dockers_modes_keep_an_image_that_was_set_by_hand() {
        let present = views([service("other:2@sha256:2", "nginx")]);
        let after = |lookup| settled(&settling(&present, lookup), &Images::new()).unwrap();
        assert_eq!([Lookup::Changed, Lookup::Policy].map(after), ["other:2@sha256:2", "nginx:latest"]);
    }

    #[test]
    fn a_failed_look_up_postpones_a_deploy_that_nobody_watches() {
        let unattended = Settling { is_unattended: true, ..settling(&[], Lookup::Changed) };
        assert_eq!(settled(&unattended, &failed()), Err(Code::Unavailable));
    }

    #[test]
    fn a_commit_gives_a_new_service_the_version_that_its_stack_runs() {
        let mut old = service("app:main@sha256:1", "app:main");
        old.labels.insert(STACK_LABEL.into(), "app".into());
        let (present, web) = (views([old]), service("app:main", "app:main"));
        let worker = ServiceSpec { name: "app_worker".into(), ..web.clone() };
        let mut stack = Stack { name: "app".into(), services: vec![web, worker.clone()], ..Stack::default() };
        let commit = settling(&present, Lookup::Changed);
        assert!(settling(&present, Lookup::Unfollowed).running_beside(&worker, &stack).is_none());
        assert!(commit.running_beside(&worker, &Stack { name: "other".into(), ..Stack::default() }).is_none());
        let kept = BTreeMap::from([(worker.name.clone(), commit.running_beside(&worker, &stack).unwrap())]);
        commit.settle_all(&mut stack, (&Images::new(), &kept), &[], &mut Vec::new()).unwrap();
        assert_eq!(stack.services[1].task.container.image, "app:main@sha256:1");
    }

    #[test]
    fn a_failed_look_up_fails_a_deploy_that_would_keep_the_old_image() {
        let present = views([service("nginx:latest@sha256:1", "nginx")]);
        assert_eq!(settled(&settling(&present, Lookup::Unfollowed), &failed()), Err(Code::Unavailable));
    }

    #[test]
    fn a_deploy_without_a_build_keeps_the_built_image() {
        let mut old = service("app_web@sha256:1", "app_web");
        old.labels.insert(BUILT_LABEL.into(), "true".into());
        let build = Build { service: "app_web".into(), image: "app_web".into(), ..Build::default() };
        let mut stack =
            Stack { services: vec![service("app_web", "app_web")], builds: vec![build], ..Stack::default() };
        let present = views([old.clone()]);
        settling(&present, Lookup::Never)
            .settle_all(&mut stack, (&Images::new(), &BTreeMap::new()), &[], &mut Vec::new())
            .unwrap();
        assert_eq!(stack.services, [old]);
    }

    #[test]
    fn a_service_with_auto_update_keeps_its_image_although_it_always_pulls() {
        let present = views([service("nginx:1@sha256:1", "nginx:1")]);
        let mut stack = Stack { services: vec![service("nginx:1", "nginx:1")], ..Stack::default() };
        stack.pulls.insert("nginx:1".into(), Pull::Always);
        let keeps = |stack: &Stack| settling(&present, Lookup::Policy).keeps_running(&stack.services[0], stack);
        assert!(!keeps(&stack));
        stack.services[0].labels.insert(rswarm_types::follow::AUTO_UPDATE_LABEL.into(), "@daily".into());
        assert!(keeps(&stack));
    }
}
