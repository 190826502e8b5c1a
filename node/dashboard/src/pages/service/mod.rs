//! The page `/services/shop_web`.

mod path;
mod revisions;
mod scaling;
mod tasks;
#[cfg(test)]
mod tests;
mod update;
mod why;

use rswarm_api::pb;
use rswarm_client::diff::{self, Difference, NetworkNames};
use rswarm_client::{human, status};
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::sort::CollectExt as _;
use rswarm_types::{Bytes, NanoCpus};
use serde::Serialize;

use super::services::{condition, usage};
use crate::actions::Change;
use crate::calls::{self, Answer};
use crate::chart::{self, Charts, Measure};
use crate::mirror::{Mirror, ServiceView, stack_of};
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Later, Rows, count, grouped, href, href_with, text};

/// Domains in the line below the title.
const DOMAINS_MAX: usize = 3;

#[derive(Debug, Serialize)]
pub struct View {
    name: String,
    stack: Option<Link>,
    badge: Badge,
    facts: Vec<Fact>,
    logs: String,
    /// Absent if no task runs, or the caller may not enter it.
    terminal: Option<String>,
    audit: String,
    can_change: bool,
    can_scale: bool,
    /// The revision that "Roll back" returns to; 0 = the spec before the last change.
    rollback: Option<u64>,
    update: Option<update::Update>,
    whys: why::Whys,
    scaling: Option<scaling::Scaling>,
    load: Later<Charts>,
    tasks: Rows<tasks::Row>,
    revisions: Later<Vec<revisions::Revision>>,
    path: Vec<path::Hop>,
    /// The settings that are not the default.
    settings: Vec<Change>,
}

#[derive(Debug, Serialize)]
pub struct Link {
    pub text: String,
    pub href: String,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    let view = mirror.service(&scene.name).ok_or_else(|| Blank::not_found("service", &scene.name))?;
    let (service, spec) = (&view.service, &view.service.spec);
    let (name, stack) = (spec.name.as_str(), stack_of(&spec.labels));
    let can_change = mirror.can_change(name, &spec.labels);
    let networks = network_names(mirror);

    let id = service.id.to_string();
    let question = pb::LoadRequest { service: id.clone(), span_ms: chart::span_ms(scene), ..Default::default() };
    let load = scene.ask(&calls::LOAD, question);
    let task_memory = load.get().and_then(|load| usage(load, service.id)).map_or(0, |usage| usage.task_memory_max);
    let reserved = Bytes(spec.task.resources.reserve_memory.0.saturating_mul(view.running));
    let has_domains = mirror.domains.domains.iter().any(|domain| domain.service == name);
    let whole = scene.ask_for_version(&calls::SERVICE, id, service.meta.version);
    let explained = explanations(scene, service);
    Ok(View {
        name: name.to_owned(),
        stack: stack.map(|stack| Link { text: stack.to_owned(), href: href("stacks", stack) }),
        badge: condition(scene, view).badge,
        facts: facts(mirror, view),
        logs: href_with("logs", &[("service", name)]),
        terminal: (can_change && view.running > 0).then(|| href_with("terminal", &[("service", name)])),
        audit: href_with("audit", &[("object", name)]),
        can_change,
        can_scale: can_change && !spec.mode.is_global() && spec.objection_to_scaling().is_none(),
        rollback: rollback(service).filter(|_| can_change),
        update: update::view(scene, view),
        whys: why::view(scene, service, &explained, Bytes(task_memory)),
        scaling: scaling::view(service, &explained),
        load: load.show(|load| chart::charts(load, &measures(has_domains, reserved))),
        tasks: tasks::view(scene, service, can_change),
        revisions: whole.show(|whole| revisions::view(&whole.service, &networks)),
        path: path::view(scene, view),
        settings: changes(diff::of_service(None, spec, &networks)),
    })
}

/// Asks why a service's tasks wait or fail. Pages share the answer, so with versions of their own, two open tabs would
/// repeat the call all the time.
pub fn explanations(scene: &Scene<'_>, service: &Service) -> Answer<pb::ExplanationList> {
    let tasks = scene.mirror.tasks_of(service.id).iter();
    let version = tasks.map(|row| row.task.meta.version).fold(service.meta.version, u64::wrapping_add);
    let question = pb::ListTasksRequest { service: service.id.to_string(), ..Default::default() };
    scene.ask_for_version(&calls::EXPLAIN, question, version)
}

/// Returns the charts of a service or stack. Only the edge counts requests.
pub fn measures(has_domains: bool, reserved: Bytes) -> Vec<Measure> {
    let requests = [Measure::Requests, Measure::Errors, Measure::ResponseTime].into_iter().filter(|_| has_domains);
    requests.chain([Measure::Cpu(NanoCpus(0)), Measure::Memory(reserved, "reserved")]).collect()
}

pub fn network_names(mirror: &Mirror) -> NetworkNames {
    mirror.networks.values().map(|network| (network.id.to_string(), network.spec.name.clone())).collect_tree()
}

pub fn changes(differences: Vec<Difference>) -> Vec<Change> {
    differences.into_iter().map(|Difference { field, before, after }| Change { field, before, after }).collect()
}

fn rollback(service: &Service) -> Option<u64> {
    match service.update.as_ref().map(|update| update.state) {
        // The managers know the revision before the canaries.
        _ if service.canary().is_some() => Some(0),
        // A plain rollback might only undo a later `service scale`, so the page names the revision before the update.
        Some(UpdateState::Updating | UpdateState::Paused) if service.revision > 1 => Some(service.revision - 1),
        _ => service.previous.as_ref().map(|_| 0),
    }
}

fn facts(mirror: &Mirror, view: &ServiceView) -> Vec<Fact> {
    let spec = &view.service.spec;
    let tasks = if spec.mode.is_job() {
        format!("{}, {}", human::capital(status::mode(view)), status::replicas(view))
    } else if spec.is_asleep() {
        "Asleep until the next request".to_owned()
    } else {
        let mode = if spec.mode.is_global() { ", one on each node" } else { "" };
        format!("{} of {} running{mode}", grouped(view.running), count(view.desired, "task"))
    };
    let mut facts = vec![Fact { icon: "service", text: text(tasks) }];
    if let Some(schedule) = &spec.schedule {
        let zone = if schedule.time_zone.is_empty() { "UTC" } else { schedule.time_zone.as_str() };
        facts.push(Fact { icon: "clock", text: text("").code(&schedule.cron).plain(format!(" {zone}")) });
    }
    let domains = mirror.domains.domains.iter().filter(|domain| domain.service == spec.name).take(DOMAINS_MAX);
    facts.extend(domains.map(|domain| Fact {
        icon: "domain",
        text: text("").link(&domain.name, href_with("domains", &[("q", &domain.name)])),
    }));
    facts.push(Fact { icon: "file", text: text("").code(human::service_image(&spec.task.container.image)) });
    facts
}
