//! Looks for problems at regular intervals, and sends the alerts. Also serves `swarm update --notify-test`.

use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_domains::probe::Probed;
use rswarm_raft::in_step;
use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::alert::{Alert, Alerts, NotifySpec};
use rswarm_types::command::Body;
use rswarm_types::finding::Code;
use rswarm_types::node::NodeState;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::sort::CollectExt;
use rswarm_types::task_state::TaskState;
use tokio::time::Instant;
use tonic::{Request, Status};

use crate::cluster::consensus::ProposeError;
use crate::cluster::consensus::machine::Snapshot;
use crate::control::ControlService;
use crate::control::alerts::{Failure, Look, Message, Retries, Watch, Webhook, delivered, is_allowed};
use crate::control::services::{Counts, counts};
use rswarm_review::diagnose::{Check, Examined, Finding, diagnose};
use rswarm_review::troubles;

/// Maximum time between two looks at the replicated state.
const LOOK_PERIOD: Duration = Duration::from_secs(5);
/// Number of nodes, services and tasks that adds a second to that time, because a look reads them all.
const OBJECTS_PER_S: usize = 5_000;
/// Minimum delay of the alert about a missing leader. Each manager sends its own, so an election must not cause one.
const NO_LEADER_DELAY: Duration = Duration::from_secs(30);

/// A manager's in-memory state for the alerts of one record.
#[derive(Default)]
struct Notifier {
    watch: Watch,
    retries: Retries,
    /// The webhook to which `retries` apply.
    webhook: Option<Webhook>,
    /// The record after a delivery, until the log has it.
    unsaved: Option<Alerts>,
}

impl Notifier {
    /// Sends the waiting alerts if it is time to. Returns the record after the attempt.
    async fn deliver(&mut self, state: &State, record: &Alerts, look: &Look) -> Option<Alerts> {
        let cluster = state.cluster()?;
        if !record.alerts.iter().any(Alert::is_waiting) {
            return (!record.error.is_empty()).then(|| Alerts { error: String::new(), ..record.clone() });
        }
        // `status` and `doctor` report an unusable secret.
        let webhook = Webhook::of(state, &cluster.spec.notify).ok()?;
        if self.webhook.as_ref() != Some(&webhook) {
            (self.webhook, self.retries) = (Some(webhook.clone()), Retries::default());
        }
        if !self.retries.is_due(look.now) || !is_allowed(record, look.wall) {
            return None;
        }
        let message = Message::new(cluster, &record.alerts);
        match webhook.send(&message).await {
            Ok(()) => {
                tracing::info!(alerts = record.alerts.iter().filter(|alert| alert.is_waiting()).count(), "sent alerts");
                self.retries = Retries::default();
                Some(delivered(record, look.wall))
            }
            Err(Failure { reason, retry_after }) => {
                tracing::warn!(reason, "cannot send alerts; retrying");
                self.retries.failed(look.now, retry_after);
                (reason != record.error).then(|| Alerts { error: reason, ..record.clone() })
            }
        }
    }
}

impl ControlService {
    pub(in crate::control) async fn alert_record(&self, request: Request<pb::Empty>) -> Result<pb::Alerts, Status> {
        self.permit(&request, "GetAlerts")?;
        let state = self.read().await?.state;
        Ok(state.alerts().map(|record| record.to_pb()).unwrap_or_default())
    }

    pub(in crate::control) async fn send_test_alert(
        &self,
        request: Request<pb::Empty>,
    ) -> Result<pb::NotifyTest, Status> {
        self.permit(&request, "TestNotify")?;
        let state = self.read().await?.state;
        // Clients take the codes for failed preconditions and unavailable servers to mean that no manager answers.
        let Some(cluster) = state.cluster().filter(|cluster| !cluster.spec.notify.secret.is_empty()) else {
            return Err(Status::unknown(
                "alerts are turned off\n       turn them on: rswarm swarm update --notify SECRET",
            ));
        };
        let webhook = Webhook::of(&state, &cluster.spec.notify).map_err(Status::unknown)?;
        let (manager, message) = (state.node_name(self.node), Message::new(cluster, &[]));
        match webhook.send(&message).await {
            Ok(()) => Ok(pb::NotifyTest { manager, format: webhook.format.to_string() }),
            Err(Failure { reason, .. }) => {
                Err(Status::unknown(format!("{manager} cannot send the test message: {reason}")))
            }
        }
    }

    /// Sends alerts until it is dropped. Every manager runs it.
    pub(crate) async fn send_alerts(self) {
        let (consensus, started) = (&self.core.consensus, Instant::now());
        let (mut leader, mut term) = (Notifier::default(), None);
        // Without a leader, nothing can be replicated. This record is therefore only in memory.
        let (mut alone, mut own) = (Notifier::default(), Alerts::default());
        let mut period = LOOK_PERIOD;
        loop {
            tokio::time::sleep(in_step(period)).await;
            let spec = consensus.peek(|at| at.state.cluster().map(|cluster| cluster.spec.notify.clone()));
            let is_on = |spec: &NotifySpec| !spec.secret.is_empty() && !consensus.peek(|at| at.state.are_alerts_held());
            let Some(spec) = spec.filter(is_on) else {
                (term, alone, own, period) = (None, Notifier::default(), Alerts::default(), LOOK_PERIOD);
                continue;
            };
            let objects = consensus.peek(|at| at.state.object_count());
            period = spec.delay().min(LOOK_PERIOD) + Duration::from_secs((objects / OBJECTS_PER_S) as u64);
            self.alert_alone(&mut alone, &mut own, &spec, started).await;
            if consensus.leads() && consensus.hears_leader() {
                let current = consensus.engine().leads_in();
                if term != current {
                    // The observations of an earlier term have a gap.
                    (term, leader) = (current, Notifier { unsaved: leader.unsaved.take(), ..Notifier::default() });
                }
                if let Err(error) = self.alert_as_leader(&mut leader, &spec, started).await {
                    tracing::warn!(%error, "cannot commit the record of alerts");
                }
            }
        }
    }

    /// Records the problems that have begun or ended, sends them, and records that.
    async fn alert_as_leader(
        &self,
        notifier: &mut Notifier,
        spec: &NotifySpec,
        started: Instant,
    ) -> Result<(), ProposeError> {
        let consensus = &self.core.consensus;
        let stored = |state: &State| state.alerts().map(|record| record.as_ref().clone()).unwrap_or_default();
        self.save_alerts(&mut notifier.unsaved).await?;
        let look = match self.look(&notifier.watch, started).await {
            Ok(look) => look,
            Err(status) => {
                tracing::warn!(error = status.message(), "cannot look for problems; retrying");
                return Ok(());
            }
        };
        let record = consensus.peek(|at| stored(&at.state));
        let alerts = notifier.watch.update(&record.alerts, &look, spec);
        if alerts != record.alerts {
            self.save_alerts(&mut Some(Alerts { alerts, ..record })).await?;
        }
        let mut state = consensus.local().state;
        if state.alerts().is_some_and(|record| record.alerts.iter().any(Alert::is_waiting)) {
            // A leader that was replaced without noticing it must not send what its successor sends.
            match consensus.read().await {
                Ok(latest) if consensus.leads() => state = latest.state,
                _ => return Ok(()),
            }
        }
        let record = stored(&state);
        notifier.unsaved = notifier.deliver(&state, &record, &look).await;
        self.save_alerts(&mut notifier.unsaved).await
    }

    /// Proposes the record if there is one, and takes it unless the proposal must be repeated.
    async fn save_alerts(&self, record: &mut Option<Alerts>) -> Result<(), ProposeError> {
        let Some(alerts) = record.clone() else { return Ok(()) };
        match self.core.consensus.propose_own(Body::SetAlerts(Box::new(alerts))).await {
            // A refusal means that an earlier attempt, another leader or other settings have replaced the record.
            Ok(_) | Err(ProposeError::Refused(_)) => *record = None,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the findings of `doctor` and `status`.
    async fn look(&self, watch: &Watch, started: Instant) -> Result<Look, Status> {
        let consensus = &self.core.consensus;
        let mut measurements = None;
        // If users are running `doctor`, the examination waits for a later look.
        if watch.needs_examination(since(started))
            && let Ok(_place) = self.core.examinations.places.try_acquire()
        {
            measurements = Some(self.measure(consensus.local(), None).await);
        }
        let (snapshot, service) = (consensus.local(), self.clone());
        self.threads.run(snapshot.state.object_count(), move || service.look_at(&snapshot, measurements, started)).await
    }

    fn look_at(
        &self,
        snapshot: &Snapshot,
        measurements: Option<(Vec<Examined>, Vec<Probed>)>,
        started: Instant,
    ) -> Look {
        let consensus = &self.core.consensus;
        let mut known = diagnose(&self.observe(snapshot, Vec::new(), Vec::new())).findings;
        known.extend(missing_tasks(&snapshot.state, consensus.now(), &|_| true));
        let down = snapshot.state.nodes().filter(|node| node.status.state != NodeState::Ready);
        let silent = down.map(|node| node.display_name()).collect_tree();
        let mut look = Look { known, measured: None, silent, now: since(started), wall: consensus.wall() };
        if let Some((examined, probes)) = measurements {
            let unanswered = examined.iter().filter(|one| one.examination.is_err());
            look.silent.extend(unanswered.map(|one| snapshot.state.node_name(one.node)));
            look.measured = Some(diagnose(&self.observe(snapshot, examined, probes)).findings);
        }
        look
    }

    /// Reports that this manager has no leader, which no leader can do.
    async fn alert_alone(&self, notifier: &mut Notifier, record: &mut Alerts, spec: &NotifySpec, started: Instant) {
        let consensus = &self.core.consensus;
        let status = consensus.engine().status();
        let mut look = Look { now: since(started), wall: consensus.wall(), ..Look::default() };
        if status.voters.contains_key(&status.member) && !consensus.is_served() {
            look.known.push(consensus.peek(|at| no_leader(&at.state, self.node)));
        }
        let spec = NotifySpec { after: Some(spec.delay().max(NO_LEADER_DELAY)), ..spec.clone() };
        record.alerts = notifier.watch.update(&record.alerts, &look, &spec);
        if !record.alerts.is_empty() {
            let state = consensus.local().state;
            if let Some(next) = notifier.deliver(&state, record, &look).await {
                *record = next;
            }
        }
    }
}

fn since(started: Instant) -> TimestampMs {
    TimestampMs(0).after(started.elapsed())
}

fn no_leader(state: &State, node: rswarm_types::NodeId) -> Finding {
    let name = state.node_name(node);
    let frozen = match Vec::from_iter(rswarm_reconcile::volumes::usage::with_leases(state)) {
        names if names.is_empty() => String::new(),
        names => format!(", but these are frozen without a leader: {}", rswarm_review::diagnose::shorten(&names)),
    };
    Finding {
        code: Code::NoLeader,
        check: Check::Managers,
        object: String::new(),
        is_fault: true,
        problem: format!("manager {name} has no leader: it is cut off, or the majority of the managers is down"),
        advice: format!(
            "on {name}: rswarm node ls names the managers that do not answer; containers keep running{frozen}"
        ),
        nodes: vec![name],
    }
}

/// Reports the services that have fewer tasks than they should. An update replaces tasks on purpose, so it begins no
/// such problem, and it ends none either. The same holds for a task in its start period. `now` is the cluster time.
pub(in crate::control) fn missing_tasks(
    state: &State,
    now: TimestampMs,
    selects: &dyn Fn(&Service) -> bool,
) -> Vec<Finding> {
    let mut found = Vec::new();
    for service in state.services().filter(|service| !service.removing && selects(service)) {
        let Counts { running: all, desired, completed } = counts(state, service);
        let running = all.saturating_sub(running_canaries(state, service, desired));
        if running >= desired || !service.spec.lacks_tasks(running, completed, desired) {
            continue;
        }
        let finding = troubles::missing_tasks(service, running, desired);
        let update = service.update.as_ref().map(|update| update.state);
        let is_this = |alert: &Alert| alert.code == finding.code && alert.object == finding.object;
        let is_recorded = state.alerts().is_some_and(|record| record.alerts.iter().any(is_this));
        // Canaries replace no task, and may wait for a long time.
        let replaces_tasks =
            matches!(update, Some(UpdateState::Updating | UpdateState::RollbackStarted)) && service.canary().is_none();
        let starting = rswarm_reconcile::condition::in_start_period(state, service, now);
        if is_recorded || !replaces_tasks && service.spec.lacks_tasks(running + starting, completed, desired) {
            found.push(finding);
        }
    }
    found
}

/// Returns the number of running canaries. They may get no requests, so they do not count as replicas.
fn running_canaries(state: &State, service: &Service, replicas: u64) -> u64 {
    let Some(canary) = service.canary() else { return 0 };
    let new = state.tasks_of_service(service.id).filter(|task| task.spec_version == service.spec_version);
    let running = new.filter(|task| task.is_live() && task.status.state == TaskState::Running);
    canary.count(replicas).min(running.count() as u64)
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;
    use rswarm_types::parse::parse_canary;

    use super::*;
    use crate::harness::{Fate, Lab, replicated};

    #[test]
    fn waiting_canaries_hide_no_missing_task() {
        let mut lab = Lab::new(1);
        let web = lab.create(50, replicated("web", 2));
        lab.settle();
        lab.update(web, |spec| {
            spec.canary = parse_canary("tasks=2").unwrap();
            spec.task.force_update = 1;
        });
        lab.settle();
        assert!(
            lab.state.are_canaries_running(lab.service(web))
                && missing_tasks(&lab.state, TimestampMs(lab.now), &|_| true).is_empty()
        );
        lab.fate = Box::new(|task| if task.spec.task.force_update == 0 { Fate::FailsAtOnce } else { Fate::Runs });
        lab.scale(web, 3);
        lab.settle();
        let found = missing_tasks(&lab.state, TimestampMs(lab.now), &|_| true);
        assert!(lab.service(web).canary().is_some() && found.len() == 1, "{found:?}");
    }

    #[test]
    fn a_task_in_its_start_period_is_not_missing() {
        let (mut lab, mut spec) = (Lab::new(1), replicated("db", 1));
        spec.task.container.healthcheck.get_or_insert_default().start_period = Some(Duration::from_secs(600));
        lab.fate = Box::new(|_| Fate::KeepsStarting);
        let db = lab.create(50, spec);
        lab.settle();
        let missing = |lab: &Lab, after_s: u64| {
            missing_tasks(&lab.state, TimestampMs(lab.now + after_s * 1_000), &|_| true).len()
        };
        assert_eq!([missing(&lab, 590), missing(&lab, 610)], [0, 1]);

        let has_failed = std::cell::Cell::new(None);
        lab.fate = Box::new(move |task| {
            let first = has_failed.get().unwrap_or(task.id);
            has_failed.set(Some(first));
            if task.id == first { Fate::FailsAtOnce } else { Fate::KeepsStarting }
        });
        lab.scale(db, 2);
        lab.run_for(Duration::from_secs(30));
        assert_eq!(missing(&lab, 0), 1, "a task that follows a failed start gets no time");
    }

    #[test]
    fn missing_tasks_are_a_problem_unless_an_update_replaces_them() {
        let mut lab = Lab::new(1);
        let web = lab.create(50, replicated("web", 2));
        lab.create(60, replicated("idle", 0));
        lab.settle();
        let told = |lab: &Lab| {
            missing_tasks(&lab.state, TimestampMs(lab.now), &|_| true)
                .into_iter()
                .map(|found| found.problem)
                .collect::<Vec<_>>()
        };
        assert_eq!(told(&lab), [""; 0]);
        lab.lose(NodeId(2));
        lab.settle();
        assert_eq!(told(&lab), ["service web: 0 of 2 tasks run"]);
        lab.update(web, |spec| spec.task.force_update = 1);
        lab.settle();
        assert_eq!(lab.status(web).state, UpdateState::Updating);
        assert_eq!(told(&lab), [""; 0]);
    }
}
