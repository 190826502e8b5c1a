//! Asks registries for the tags that services follow, and updates one service after the other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rswarm_client::deploy::BUILT_LABEL;
use rswarm_image::{ImageError, RegistryAuth, RegistryError};
use rswarm_manager::consensus::Consensus;
use rswarm_manager::follow::{backed_up_volumes, is_busy, next};
use rswarm_types::access::audit::{Author, AuthorKind, printable};
use rswarm_types::command::Body;
use rswarm_types::follow::ImageReport;
use rswarm_types::level::SOURCES_LEVEL;
use rswarm_types::parse::ImageName;
use rswarm_types::service::Service;
use rswarm_types::spec::{Platform, Schedule};
use rswarm_types::{ServiceId, TimestampMs};
use tokio::time::{Instant, sleep, timeout};

use crate::daemon::Daemon;
use crate::errors::chain;

const LOOK: Duration = Duration::from_secs(5);
/// A check may come this much after its time: under a new leader, or after another update.
const LATE_MS: u64 = 3_600_000;
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Wait after "too many requests" if the registry names none, and the longest one, in seconds.
const BUSY_S: u64 = 3_600;
const BUSY_S_MAX: u64 = 86_400;

struct Checker<'a> {
    daemon: &'a Daemon,
    consensus: &'a Consensus,
    /// Times before which registries are not asked.
    busy: BTreeMap<String, Instant>,
    /// The answers of this round, by image and login.
    digests: BTreeMap<(String, String), Result<String, String>>,
}

pub async fn follow(daemon: &Daemon, consensus: &Consensus) {
    let mut checker = Checker { daemon, consensus, busy: BTreeMap::new(), digests: BTreeMap::new() };
    let mut due = BTreeMap::<ServiceId, (Schedule, Option<TimestampMs>)>::new();
    let mut since = TimestampMs(consensus.wall().0.saturating_sub(LATE_MS));
    loop {
        sleep(rswarm_manager::in_step(LOOK)).await;
        let (wall, mut known) = (consensus.wall(), std::mem::take(&mut due));
        let all: Vec<_> = consensus
            .peek(|now| now.state.services().filter_map(|own| Some((own.id, own.spec.auto_update()?))).collect());
        checker.digests.clear();
        for (id, schedule) in all {
            let mut at = known
                .remove(&id)
                .filter(|(old, _)| *old == schedule)
                .map_or_else(|| next(&schedule, since), |(_, at)| at);
            if let Some(time) = at.filter(|at| *at <= wall)
                && checker.check(id, time.0 + LATE_MS < wall.0).await
            {
                at = next(&schedule, consensus.wall());
            }
            due.insert(id, (schedule, at));
        }
        since = wall;
    }
}

impl Checker<'_> {
    /// Returns whether the check is done, or must be repeated soon. A late check of a busy service only notifies.
    async fn check(&mut self, id: ServiceId, is_late: bool) -> bool {
        let found = self.consensus.peek(|now| {
            let own = now.state.service(id).filter(|own| {
                !own.removing && own.spec.auto_update().is_some() && now.state.level() >= SOURCES_LEVEL
            })?;
            Some((Arc::clone(own), is_busy(&now.state, own)))
        });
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
        let body = Body::ReportImage(Box::new(report));
        let result = match rswarm_manager::admit(&self.consensus.local().state, body, self.consensus.now()) {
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
        let (current, login) = (
            ImageName::of(&spec.task.container.image),
            self.consensus.peek(|now| now.state.login_for(service, spec)).0,
        );
        let auth = RegistryAuth::from_docker_header(&login).map_err(|error| chain(&error))?;
        let key = (current.name.clone(), login);
        let answer = match self.digests.remove(&key) {
            Some(known) => known,
            None => self.ask(spec.registry(), images.digest_of_tag(&current.name, auth.as_ref())).await,
        };
        let digest = self.digests.entry(key).or_insert(answer).clone()?;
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
        for volume in self.consensus.peek(|now| backed_up_volumes(&now.state, service)) {
            let arguments = ["volume", "backup", "--quiet", "--", &volume].map(str::to_owned);
            if let (1.., said) = super::command_line(self.daemon, &arguments, None).await? {
                return Err(format!("the backup of volume {volume} failed: {said}"));
            }
        }
        report.updates = true;
        Ok(())
    }

    async fn ask<T>(
        &mut self,
        registry: String,
        request: impl Future<Output = Result<T, ImageError>>,
    ) -> Result<T, String> {
        self.busy.retain(|_, until| *until > Instant::now());
        if self.busy.contains_key(&registry) {
            return Err("its registry has asked for fewer requests".into());
        }
        let answer = timeout(REGISTRY_TIMEOUT, Box::pin(request)).await.map_err(|_| "its registry does not answer")?;
        if let Err(ImageError::Registry(RegistryError::Answer { status: 429, retry_after_s, .. })) = &answer {
            self.busy.insert(
                registry,
                Instant::now() + Duration::from_secs(retry_after_s.unwrap_or(BUSY_S).min(BUSY_S_MAX)),
            );
        }
        answer.map_err(|error| chain(&error))
    }
}
