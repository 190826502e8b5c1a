//! Asks registries for the tags that services follow, and updates one service after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rswarm_client::deploy::BUILT_LABEL;
use rswarm_image::{ImageError, RegistryAuth, RegistryError};
use rswarm_manager::cluster::consensus::Consensus;
use rswarm_reconcile::follow::{backed_up_volumes, changed_with, is_busy, next, unfit_node};
use rswarm_review::{Asker, Change, admit};
use rswarm_types::access::audit::{Author, AuthorKind, printable};
use rswarm_types::command::Body;
use rswarm_types::follow::ImageReport;
use rswarm_types::parse::ImageName;
use rswarm_types::service::Service;
use rswarm_types::spec::{Platform, Schedule, ServiceSpec};
use rswarm_types::{ServiceId, TimestampMs, backoff};
use tokio::time::{Instant, sleep, timeout};

use super::backup::back_up;
use crate::daemon::Daemon;
use crate::errors::chain;

const LOOK: Duration = Duration::from_secs(5);
/// A check may come this much after its time: under a new leader, or after another update.
const LATE_MS: u64 = 3_600_000;
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(60);
/// First pause and number of the retries after a passing error. The pauses double, and end within [`LATE_MS`], because
/// users schedule updates for quiet hours.
const RETRY_FIRST: Duration = Duration::from_secs(30);
const RETRIES_MAX: u32 = 6;
/// Wait after "too many requests" if the registry names none, and the longest one, in seconds.
const BUSY_S: u64 = 3_600;
const BUSY_S_MAX: u64 = 86_400;

struct Checker<'a> {
    daemon: &'a Daemon,
    consensus: &'a Consensus,
    /// Times before which registries are not asked.
    busy: BTreeMap<String, Instant>,
    /// The answers of this round, by image and login, each with the value of `has_passing_error`.
    digests: BTreeMap<(String, String), (Result<String, String>, bool)>,
    /// Whether the last request has failed for a reason that may pass by itself.
    has_passing_error: bool,
}

pub async fn follow(daemon: &Daemon, consensus: &Consensus) {
    let mut checker =
        Checker { daemon, consensus, busy: BTreeMap::new(), digests: BTreeMap::new(), has_passing_error: false };
    // The next check of each service, and the number of checks that have just failed.
    let mut due = BTreeMap::<ServiceId, (Schedule, Option<TimestampMs>, u32)>::new();
    let mut since = TimestampMs(consensus.wall().0.saturating_sub(LATE_MS));
    loop {
        sleep(rswarm_manager::in_step(LOOK)).await;
        let (wall, mut known) = (consensus.wall(), std::mem::take(&mut due));
        let all: Vec<_> = consensus
            .peek(|now| now.state.services().filter_map(|own| Some((own.id, own.spec.auto_update()?))).collect());
        checker.digests.clear();
        for (id, schedule) in all {
            let (mut at, mut failures) = known
                .remove(&id)
                .filter(|(old, ..)| *old == schedule)
                .map_or_else(|| (next(&schedule, since), 0), |(_, at, failures)| (at, failures));
            if let Some(time) = at.filter(|at| *at <= wall)
                && checker.check(id, time.0 + LATE_MS < wall.0).await
            {
                let now = consensus.wall();
                at = next(&schedule, now);
                failures = if checker.has_passing_error && failures < RETRIES_MAX { failures + 1 } else { 0 };
                if failures > 0 {
                    let retry = now.after(backoff::nth(RETRY_FIRST, failures - 1, Duration::MAX));
                    at = at.into_iter().chain([retry]).min();
                }
            }
            due.insert(id, (schedule, at, failures));
        }
        since = wall;
    }
}

impl Checker<'_> {
    /// Returns whether the check is done, or must be repeated soon. A late check of a busy service only notifies.
    async fn check(&mut self, id: ServiceId, is_late: bool) -> bool {
        let found = self.consensus.peek(|now| {
            let own = now.state.service(id).filter(|own| !own.removing && own.spec.auto_update().is_some())?;
            Some((Arc::clone(own), is_busy(&now.state, own)))
        });
        self.has_passing_error = false;
        let Some((service, is_held)) = found else { return true };
        if is_held && !is_late {
            return false;
        }
        let mut report = ImageReport { service: id, version: service.meta.version, ..ImageReport::default() };
        report.error =
            printable(&self.prepare(&service, is_held, &mut report).await.err().unwrap_or_default().replace('\n', " "));
        let known = service
            .image_watch
            .clone()
            .filter(|watch| watch.checked == service.spec.task.container.image)
            .unwrap_or_default();
        if !report.updates && report.available == known.available && super::is_same_error(&report.error, &known.error) {
            return true;
        }
        let author = report.updates.then(|| {
            Arc::new(Author {
                kind: AuthorKind::Node,
                name: "auto-update".into(),
                client: "rswarm".into(),
                ..Author::default()
            })
        });
        let (body, now, wall) = (Body::ReportImage(Box::new(report)), self.consensus.now(), self.consensus.wall());
        let admitted = admit(Change::try_out(&self.consensus.local().state, body, now, wall), Asker::Person)
            .map(|change| change.body);
        let result = match admitted {
            Ok(body) => self
                .consensus
                .propose_asked(body, Default::default(), Default::default(), None, author)
                .await
                .map_err(|error| error.to_string()),
            Err(refusal) => Err(refusal.to_string()),
        };
        let Err(error) = result else { return true };
        // If a user has changed the service meanwhile, the state refuses this report too, and the check repeats.
        let failure = ImageReport {
            service: id,
            version: service.meta.version,
            error: printable(&error),
            ..ImageReport::default()
        };
        self.consensus.propose_own(Body::ReportImage(Box::new(failure))).await.is_ok()
    }

    /// Looks for a newer image, and backs up the service's volumes if it will be updated.
    async fn prepare(&mut self, service: &Service, is_held: bool, report: &mut ImageReport) -> Result<(), String> {
        let (spec, images) = (&service.spec, &self.daemon.images);
        if spec.labels.contains_key(BUILT_LABEL) {
            return Err("its stack builds it, so no registry is asked".into());
        }
        let current = ImageName::of(&spec.task.container.image);
        let (own, stored) =
            self.consensus.peek(|now| (now.state.login_for(service, spec), now.state.fallback_login(service, spec)));
        let mut answer = self.digest(spec, &own.0).await;
        if answer.is_err() && !stored.0.is_empty() {
            answer = self.digest(spec, &stored.0).await;
        }
        let (digest, auth) = answer?;
        if current
            .digest
            .iter()
            .chain(service.image_watch.iter().flat_map(|watch| &watch.rejected))
            .any(|known| *known == digest)
        {
            return Ok(());
        }
        report.available = format!("{}@{digest}", current.name);
        // Without tasks, nothing would show that the image is bad.
        let has_tasks = self.consensus.peek(|now| now.state.tasks_of_service(service.id).any(|task| task.is_live()));
        if !spec.updates_itself() || is_held || !(has_tasks || spec.can_sleep() || spec.schedule.is_some()) {
            return Ok(());
        }
        let resolved = self.ask(spec.registry(), images.resolve(&report.available, auth.as_ref())).await?;
        report.platforms =
            resolved.platforms.into_iter().map(|(os, architecture)| Platform { os, architecture }).collect();
        let state = self.consensus.local().state;
        let changed = changed_with(&state, service);
        // The builds for several platforms often end one by one.
        if let Some(node) = changed.iter().find_map(|own| unfit_node(&state, own, &report.platforms)) {
            return Err(format!("the newest image is not for the platform of node {node}"));
        }
        for own in &changed {
            let mut next = ServiceSpec::clone(&own.spec);
            next.task.container.image.clone_from(&report.available);
            if state.may_move_volume(&next) {
                let declared = self.ask(spec.registry(), images.volumes_of(&report.available, auth.as_ref())).await?;
                if let Some(moved) = state.moved_volume(&next, &declared) {
                    return Err(format!("{}; update it by hand", moved.problem));
                }
            }
        }
        let manager = self.daemon.membership.view().manager().map(|own| own.control_service());
        let update = ImageReport { updates: true, ..report.clone() };
        let checked = manager.ok_or("this node is no manager any more")?.check_automatic_update(update).await;
        // A disk may be mounted again soon.
        checked.inspect_err(|_| self.has_passing_error = true)?;
        let volumes: BTreeSet<String> = changed.iter().flat_map(|own| backed_up_volumes(&state, own)).collect();
        for volume in volumes {
            let saved = back_up(self.daemon, self.consensus, &volume).await;
            saved.map_err(|why| format!("the backup of volume {volume} failed: {why}"))?;
        }
        report.updates = true;
        Ok(())
    }

    /// Returns the digest that a login gets for a service's tag, and that login.
    async fn digest(&mut self, spec: &ServiceSpec, login: &str) -> Result<(String, Option<RegistryAuth>), String> {
        let auth = RegistryAuth::from_docker_header(login).map_err(|error| chain(&error))?;
        let (key, images) = ((ImageName::of(&spec.task.container.image).name, login.to_owned()), &self.daemon.images);
        let answer = match self.digests.remove(&key) {
            Some(known) => known,
            None => {
                (self.ask(spec.registry(), images.digest_of_tag(&key.0, auth.as_ref())).await, self.has_passing_error)
            }
        };
        self.has_passing_error = answer.1;
        Ok((self.digests.entry(key).or_insert(answer).0.clone()?, auth))
    }

    async fn ask<T>(
        &mut self,
        registry: String,
        request: impl Future<Output = Result<T, ImageError>>,
    ) -> Result<T, String> {
        self.has_passing_error = true;
        self.busy.retain(|_, until| *until > Instant::now());
        if self.busy.contains_key(&registry) {
            return Err("its registry has asked for fewer requests".into());
        }
        let answer = timeout(REGISTRY_TIMEOUT, Box::pin(request)).await.map_err(|_| "its registry does not answer")?;
        self.has_passing_error = answer.as_ref().is_err_and(ImageError::is_passing);
        if let Err(ImageError::Registry(RegistryError::Answer { status: 429, retry_after_s, .. })) = &answer {
            self.busy.insert(
                registry,
                Instant::now() + Duration::from_secs(retry_after_s.unwrap_or(BUSY_S).min(BUSY_S_MAX)),
            );
        }
        answer.map_err(|error| chain(&error))
    }
}
