//! Describes the plan of a deploy, an update or a rollback.

use rswarm_api::pb::stack_outcome::Outcome;
use rswarm_api::{Wire, WireError, pb};
use rswarm_types::NetworkId;
use rswarm_types::command::Fate;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::sort::SortExt;
use rswarm_types::volume::VolumeSettings;

use crate::diff::{self, Difference, NetworkNames};
use crate::human::{capital, tasks};

/// An object that a plan creates, changes or removes. No entry has the content of a secret or config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub fate: Fate,
    /// `service`, `network`, `secret`, `config`, `settings of volume` or `settings of stack`.
    pub kind: &'static str,
    pub name: String,
    /// Effect on a service's tasks: `Replaces 6 tasks, one at a time`. Empty for other objects.
    pub effect: String,
    pub differences: Vec<Difference>,
    /// Sentences about tasks that would wait or lose their data.
    pub warnings: Vec<String>,
}

impl Entry {
    pub(crate) fn new(fate: Fate, kind: &'static str, name: &str) -> Self {
        Self { fate, kind, name: name.to_owned(), effect: String::new(), differences: Vec::new(), warnings: Vec::new() }
    }
}

/// Returns `+`, `~` or `-`.
pub fn sign(fate: Fate) -> char {
    match fate {
        Fate::Created => '+',
        Fate::Updated => '~',
        Fate::Removed => '-',
    }
}

/// Returns the changes of a deploy: networks, secrets and configs, then services by name, then volumes and the stack.
///
/// # Errors
/// If this version does not understand the plan.
pub fn entries(plan: &pb::StackPlan, networks: &NetworkNames) -> Result<Vec<Entry>, WireError> {
    let (mut all, mut networks) = (Vec::new(), networks.clone());
    for outcome in plan.outcomes.iter().filter_map(|outcome| outcome.outcome.as_ref()) {
        match outcome {
            Outcome::NetworkCreated(named) => {
                networks.insert(NetworkId::from_pb(named.id.clone())?.to_string(), named.name.clone());
                all.push(Entry::new(Fate::Created, "network", &named.name));
            }
            Outcome::Payload(payload) => {
                let kind = match PayloadKind::from_pb(payload.kind)? {
                    PayloadKind::Secret => "secret",
                    PayloadKind::Config => "config",
                };
                all.push(Entry::new(Fate::from_pb(payload.fate)?, kind, &payload.name));
            }
            _ => {}
        }
    }
    let first_service = all.len();
    for planned in plan.services.iter().filter(|planned| planned.before.is_some() || planned.after.is_some()) {
        let mut entry = of_service(planned, &networks)?;
        if entry.fate == Fate::Updated && plan.on_replaced_networks.contains(&entry.name) {
            "Stops all tasks at once, and starts them on the changed network".clone_into(&mut entry.effect);
        }
        // A deploy also continues a paused update, although the spec stays the same.
        let has_effects = planned.effects.as_ref().is_some_and(|e| e.started + e.replaced + e.stopped > 0);
        if entry.fate != Fate::Updated || !entry.differences.is_empty() || has_effects {
            all.push(entry);
        }
    }
    all[first_service..].order_by(|a, b| a.name.cmp(&b.name));
    for volume in &plan.volumes {
        let before = Option::<VolumeSettings>::from_pb(volume.before.clone())?;
        let after = Option::<VolumeSettings>::from_pb(volume.after.clone())?;
        let entry = Entry::new(fate(before.is_some(), after.is_some()), "settings of volume", &volume.name);
        all.push(Entry { differences: diff::of_volume(before.as_ref(), after.as_ref()), ..entry });
    }
    all.extend(of_stack(plan)?);
    Ok(all)
}

/// Returns the change of the stack's own settings.
///
/// # Errors
/// If this version does not understand the plan.
pub fn of_stack(plan: &pb::StackPlan) -> Result<Option<Entry>, WireError> {
    let Some(stack) = &plan.stack else { return Ok(None) };
    let differences = Wire::from_pb(stack.changes.clone())?;
    Ok(Some(Entry { differences, ..Entry::new(Fate::Updated, "settings of stack", &stack.name) }))
}

/// Returns the change of one service.
///
/// # Errors
/// If this version does not understand the plan.
pub fn of_service(planned: &pb::PlannedService, networks: &NetworkNames) -> Result<Entry, WireError> {
    let before = planned.before.clone().map(Service::from_pb).transpose()?;
    let after = planned.after.clone().map(Service::from_pb).transpose()?;
    let service = after.as_ref().or(before.as_ref()).ok_or(WireError::Missing("PlannedService.after"))?;
    let mut entry = Entry::new(fate(before.is_some(), after.is_some()), "service", &service.spec.name);
    if let Some(after) = &after {
        entry.differences = diff::of_service(before.as_ref().map(|service| &*service.spec), &after.spec, networks);
    }
    if let Some(effects) = &planned.effects {
        (entry.effect, entry.warnings) = (effect(effects, service), warnings(effects));
    }
    Ok(entry)
}

fn fate(existed: bool, remains: bool) -> Fate {
    match (existed, remains) {
        (false, _) => Fate::Created,
        (true, true) => Fate::Updated,
        (true, false) => Fate::Removed,
    }
}

fn effect(effects: &pb::TaskEffects, service: &Service) -> String {
    let is_rollback = service.update.as_ref().is_some_and(|update| update.state == UpdateState::RollbackStarted);
    let config = if is_rollback { service.spec.rollback } else { service.spec.update };
    let pace = match config.unwrap_or_default().parallelism {
        _ if effects.replaced == 1 || service.spec.mode.is_job() => String::new(),
        1 => ", one at a time".to_owned(),
        some if (2..effects.replaced).contains(&some) => format!(", {some} at a time"),
        _ => ", all at once".to_owned(),
    };
    let counts = [
        ("starts", effects.started, ""),
        ("stops", effects.stopped, ""),
        ("replaces", effects.replaced, pace.as_str()),
    ];
    let parts = counts.into_iter().filter(|(_, count, _)| *count > 0);
    let mut parts: Vec<String> = parts.map(|(verb, count, pace)| format!("{verb} {}{pace}", tasks(count))).collect();
    if parts.is_empty() {
        let is_waiting = service.spec.schedule.is_some() && service.is_idle_job() && !service.removing;
        return if is_waiting { "Waits for its schedule" } else { "No task changes" }.to_owned();
    }
    parts.extend((effects.kept > 0).then(|| format!("keeps {}", effects.kept)));
    parts.extend(service.canary().map(|_| "old tasks stay until the canaries are promoted".to_owned()));
    parts.extend((!effects.place.is_empty()).then(|| effects.place.clone()));
    capital(&parts.join("; "))
}

fn warnings(effects: &pb::TaskEffects) -> Vec<String> {
    let mut all = Vec::new();
    if effects.waiting > 0 {
        all.push(format!("{} would wait: {}", tasks(effects.waiting), effects.why));
    }
    if effects.outdated > 0 {
        all.push(format!("{} would keep the old version, because the update cannot continue", tasks(effects.outdated)));
    }
    if !effects.empty_volumes.is_empty() {
        all.push(format!(
            "new tasks would start on other nodes, without the data in {}",
            effects.empty_volumes.join(", ")
        ));
    }
    if effects.is_estimate {
        all.push("the preview could not place all tasks, so some of them may not fit".to_owned());
    }
    all
}

#[cfg(test)]
mod tests {
    use rswarm_types::service::UpdateStatus;
    use rswarm_types::spec::{NetworkAttachment, ServiceSpec, UpdateConfig};

    use super::*;

    #[test]
    fn an_effect_has_the_pace_of_the_update_or_of_the_rollback() {
        let rollback = Some(UpdateConfig { parallelism: 2, ..UpdateConfig::default() });
        let mut service =
            Service { spec: ServiceSpec { rollback, ..ServiceSpec::default() }.into(), ..Service::default() };
        let effects = |started, replaced, kept| pb::TaskEffects { started, replaced, kept, ..Default::default() };
        assert_eq!(effect(&effects(0, 6, 0), &service), "Replaces 6 tasks, one at a time");
        assert_eq!(effect(&effects(1, 0, 4), &service), "Starts 1 task; keeps 4");
        assert_eq!(effect(&effects(0, 0, 4), &service), "No task changes");
        service.update = Some(UpdateStatus { state: UpdateState::RollbackStarted, ..UpdateStatus::default() });
        assert_eq!(effect(&effects(0, 3, 3), &service), "Replaces 3 tasks, 2 at a time; keeps 3");
        assert_eq!(effect(&effects(0, 2, 0), &service), "Replaces 2 tasks, all at once");
    }

    #[test]
    fn a_plan_names_new_networks_warns_about_waiting_tasks_and_leaves_out_unchanged_services() {
        let service = |name: &str, networks| {
            let mut spec = ServiceSpec { name: name.into(), ..ServiceSpec::default() };
            spec.task.networks = networks;
            Some(Service { spec: spec.into(), ..Service::default() }.to_pb())
        };
        let back = NetworkAttachment { target: NetworkId(7).to_string(), ..NetworkAttachment::default() };
        let named = pb::stack_outcome::Named { name: "back".into(), id: NetworkId(7).to_pb(), changed: false };
        let effects = pb::TaskEffects { started: 1, waiting: 1, why: "no room".into(), ..Default::default() };
        let plan = pb::StackPlan {
            outcomes: vec![pb::StackOutcome { outcome: Some(Outcome::NetworkCreated(named)) }],
            services: vec![
                pb::PlannedService {
                    before: None,
                    after: service("web", vec![back]),
                    effects: Some(effects),
                    ..Default::default()
                },
                pb::PlannedService {
                    before: service("db", vec![]),
                    after: service("db", vec![]),
                    effects: None,
                    ..Default::default()
                },
                pb::PlannedService {
                    before: service("cache", vec![]),
                    after: None,
                    effects: None,
                    ..Default::default()
                },
            ],
            ..Default::default()
        };
        let entries = entries(&plan, &NetworkNames::new()).unwrap();
        let titles: Vec<String> = entries.iter().map(|e| format!("{} {} {}", sign(e.fate), e.kind, e.name)).collect();
        assert_eq!(titles, ["+ network back", "- service cache", "+ service web"]);
        assert_eq!(entries[2].differences[0].after, ["back"]);
        assert_eq!(entries[2].warnings, ["1 task would wait: no room"]);
    }
}
