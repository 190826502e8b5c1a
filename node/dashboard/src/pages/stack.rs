//! The page `/stacks/shop`.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_client::history::{self, History};
use rswarm_client::human::capital;
use rswarm_client::plan::Entry;
use rswarm_client::source::Following;
use rswarm_types::Bytes;
use rswarm_types::command::Fate;
use rswarm_types::follow::short_commit;
use rswarm_types::history::{Deploy, DeployState};
use rswarm_types::payload::PayloadKind;
use rswarm_types::sort::SortExt as _;
use rswarm_types::spec::MountKind;
use serde::Serialize;

use super::service::{Link, changes, measures};
use super::services::{self, Listed, condition};
use crate::actions::Change;
use crate::calls::{self, Call};
use crate::chart::{self, Charts};
use crate::mirror::{Mirror, ServiceView, stack_of};
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Later, Rows, Tone, href, href_with, text};

const HISTORY: Call<String, History> =
    Call::new("stack history", 5, |daemon, stack: String| Box::pin(async move { daemon.stack_history(&stack).await }));

const FOLLOW: Call<String, Option<Following>> =
    Call::new("stack follow", 3, |daemon, stack: String| Box::pin(async move { daemon.follow_of(&stack).await }));

/// Returns whether a stack has data with a backup target.
const HAS_BACKUPS: Call<String, bool> = Call::new("stack data", 10, |daemon, stack: String| {
    Box::pin(async move {
        daemon.stack_data(&stack).await.map(|data| !data.protected().is_empty() || !data.removed.is_empty())
    })
});

#[derive(Debug, Serialize)]
pub struct View {
    /// The messages of the last commit. Absent unless the stack follows a repository.
    follow: Option<String>,
    problems: Vec<String>,
    name: String,
    badge: Badge,
    facts: Vec<Fact>,
    logs: String,
    /// Absent if the caller may not change the stack.
    deploy: Option<String>,
    can_stop: bool,
    can_start: bool,
    can_back_up: bool,
    services: Rows<services::Row>,
    load: Later<Charts>,
    objects: Vec<Objects>,
    /// The latest deploy comes first.
    history: Later<Vec<Deployed>>,
}

/// An entry of the stack's history.
#[derive(Debug, Serialize)]
struct Deployed {
    number: u64,
    action: String,
    summary: String,
    author: String,
    at: u64,
    badge: Option<Badge>,
    /// Why the deploy failed.
    reason: String,
    services: Vec<Planned>,
}

/// An object that a deploy creates, changes or removes.
#[derive(Debug, Serialize)]
pub struct Planned {
    /// `new`, `changed` or `removed`.
    fate: &'static str,
    kind: &'static str,
    name: String,
    effect: String,
    changes: Vec<Change>,
    warnings: Vec<String>,
    /// A sentence for an object without differences to show.
    note: &'static str,
}

impl From<Entry> for Planned {
    fn from(Entry { fate, kind, name, effect, differences, warnings }: Entry) -> Self {
        let fate = match fate {
            Fate::Created => "new",
            Fate::Updated => "changed",
            Fate::Removed => "removed",
        };
        let note = match (kind, fate) {
            ("secret" | "config", "changed") => "Its content or its labels change. Plans never show the content.",
            ("service", "removed") => "The data in its volumes stays on the nodes.",
            _ => "",
        };
        let warnings = warnings.iter().map(|warning| capital(warning)).collect();
        Self { fate, kind, name, effect, changes: changes(differences), warnings, note }
    }
}

/// The stack's objects of one kind.
#[derive(Debug, Serialize)]
struct Objects {
    id: &'static str,
    links: Vec<Link>,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let (mirror, name) = (scene.mirror, scene.name.as_str());
    let members = members(mirror, name);
    let objects = objects(mirror, name, &members);
    // The rows of the services show their own problems.
    let volumes = members.iter().flat_map(|view| view.service.spec.named_volumes());
    let subjects =
        Vec::from_iter(volumes.map(|mount| format!("volume {}", mount.source)).chain([format!("stack {name}")]));
    let is_folder = |object: &str| object.starts_with(&format!("volume {name}_folder."));
    let findings =
        mirror.troubles.troubles.iter().filter(|own| subjects.contains(&own.object) || is_folder(&own.object));
    let (problems, has_fault): (Vec<String>, _) =
        (findings.clone().map(|own| capital(&own.problem)).collect(), findings.clone().any(|own| own.is_fault));
    let follow =
        mirror.can_change_stack(name).then(|| scene.ask(&FOLLOW, name.to_owned()).get().cloned()).flatten().flatten();
    if members.is_empty() && objects.is_empty() && problems.is_empty() && follow.is_none() {
        return Err(Blank::not_found("stack", name));
    }
    let all: Vec<Listed<'_>> = members.iter().map(|view| (*view, condition(scene, view))).collect();
    let all: Vec<&Listed<'_>> = all.iter().collect();
    let question = pb::LoadRequest { stack: name.to_owned(), span_ms: chart::span_ms(scene), ..Default::default() };
    let load = scene.ask(&calls::LOAD, question);
    let reserved = |view: &&ServiceView| view.service.spec.task.resources.reserve_memory.0.saturating_mul(view.running);
    let reserved = Bytes(members.iter().map(reserved).fold(0, u64::saturating_add));
    let has_domains = objects.iter().any(|kind| kind.id == "Domains");
    let version = members.iter().map(|view| view.service.meta.version).fold(0, u64::wrapping_add);
    let history = if members.is_empty() {
        // The managers show only the history of stacks with services.
        Later { value: Some(Vec::new()), error: None }
    } else {
        let known = scene.ask_for_version(&HISTORY, name.to_owned(), version);
        known.show(|known| known.deploys.iter().rev().map(deployed).collect())
    };
    let mut facts = services::totals(&all);
    facts.extend(follow.iter().map(|Following { record, running, .. }| Fact {
        icon: "refresh",
        text: match short_commit(running) {
            "" => text(format!("Follows {}, and runs none of its commits", record.spec.url)),
            commit => text(format!("Follows {}, and runs ", record.spec.url)).code(commit),
        },
    }));
    let can_switch = |is_stopped: bool| {
        let mut services = members.iter().map(|view| &view.service).filter(|service| !service.spec.is_one_off());
        mirror.can_change_stack(name) && services.any(|service| service.is_stopped() == is_stopped)
    };
    let badge = match services::stack_badge(&all) {
        badge if badge.tone == Tone::Ok && has_fault => {
            Badge::new(Tone::Fault, crate::view::count(problems.len() as u64, "problem")).with_icon("warning")
        }
        badge => badge,
    };
    Ok(View {
        follow: follow.map(|own| own.record.notes + &own.record.refusal),
        problems,
        name: name.to_owned(),
        badge,
        facts,
        logs: href_with("logs", &[("stack", name)]),
        deploy: mirror.can_change_stack(name).then(|| href_with("deploy", &[("stack", name)])),
        can_stop: can_switch(false),
        can_start: can_switch(true),
        can_back_up: mirror.rights.is_admin() && scene.ask(&HAS_BACKUPS, name.to_owned()).get() == Some(&true),
        services: services::table(scene, &all, load.get()),
        load: load.show(|load| chart::charts(load, &measures(has_domains, reserved))),
        objects,
        history,
    })
}

fn deployed(deploy: &Deploy) -> Deployed {
    let tone = match deploy.state {
        DeployState::Unwatched => None,
        DeployState::Watched => Some(Tone::Accent),
        DeployState::Succeeded => Some(Tone::Ok),
        DeployState::RolledBack => Some(Tone::Warning),
        DeployState::Failed => Some(Tone::Fault),
        DeployState::Replaced => Some(Tone::Neutral),
    };
    Deployed {
        number: deploy.number,
        action: capital(&history::action(deploy)),
        summary: history::summary(deploy),
        author: deploy.author.clone(),
        at: deploy.at.0,
        badge: tone.map(|tone| Badge::new(tone, capital(history::result(deploy)))),
        reason: capital(&deploy.reason),
        services: history::entries(deploy).into_iter().map(Planned::from).collect(),
    }
}

/// Returns the services of a stack in the order of their names.
pub fn members<'a>(mirror: &'a Mirror, stack: &str) -> Vec<&'a ServiceView> {
    mirror.sorted_services().into_iter().filter(|view| stack_of(&view.service.spec.labels) == Some(stack)).collect()
}

/// Returns the names of the volumes that these services mount, in order.
pub fn volumes<'a>(services: &[&'a ServiceView]) -> Vec<&'a str> {
    let mounts = services.iter().copied().flat_map(|view| &view.service.spec.task.container.mounts);
    let named = mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty());
    let mut names: Vec<&str> = named.map(|mount| mount.source.as_str()).collect();
    names.order();
    names.dedup();
    names
}

fn objects(mirror: &Mirror, stack: &str, members: &[&ServiceView]) -> Vec<Objects> {
    let is_own = |labels: &BTreeMap<String, String>| stack_of(labels) == Some(stack);
    let listed = |section: &str, name: &str| Link { text: name.to_owned(), href: href_with(section, &[("q", name)]) };
    let is_served = |domain: &&pb::DomainView| members.iter().any(|view| view.service.spec.name == domain.service);
    let domains = mirror.domains.domains.iter().filter(is_served).map(|domain| listed("domains", &domain.name));
    let networks = mirror.networks.values().filter(|network| is_own(&network.spec.labels));
    let payloads = |kind: PayloadKind| -> Vec<Link> {
        let own = mirror.payloads.values().filter(|payload| payload.spec.kind == kind && is_own(&payload.spec.labels));
        own.map(|payload| listed("secrets", &payload.spec.name)).collect()
    };
    // A name with a template stands for one volume of each task.
    let volume = |name: &str| match name.split_once("{{") {
        Some((start, _)) => Link { text: name.to_owned(), ..listed("volumes", start) },
        None => Link { text: name.to_owned(), href: href("volumes", name) },
    };
    let mut all = vec![
        Objects { id: "Domains", links: domains.collect() },
        Objects { id: "Networks", links: networks.map(|network| listed("networks", &network.spec.name)).collect() },
        Objects { id: "Volumes", links: volumes(members).into_iter().map(volume).collect() },
        Objects { id: "Secrets", links: payloads(PayloadKind::Secret) },
        Objects { id: "Configs", links: payloads(PayloadKind::Config) },
    ];
    all.retain(|kind| !kind.links.is_empty());
    for kind in &mut all {
        kind.links.order_by(|a, b| a.text.cmp(&b.text));
    }
    all
}

#[cfg(test)]
mod tests {
    use rswarm_types::access::audit::FieldChange;
    use rswarm_types::history::FATE_FIELD;

    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn a_stack_shows_only_its_own_objects() {
        let shown = Example::default().at("/stacks/shop", view).unwrap();
        let names: Vec<&str> =
            shown.objects.iter().flat_map(|kind| &kind.links).map(|link| link.text.as_str()).collect();
        assert_eq!(names, ["shop.example.org", "shop.example.org/api", "shop_back", "shop_data"]);
        assert_eq!((shown.services.total, shown.badge.text.as_str()), (5, "1 problem"));
        assert_eq!(Example::default().at("/stacks/sho", view).unwrap_err().title, "There is no stack sho");
    }

    #[test]
    fn the_history_starts_with_the_latest_deploy_and_says_why_it_failed() {
        let change = |field: &str, before: &str, after: &str| FieldChange {
            object: "shop_web".into(),
            field: field.into(),
            before: before.into(),
            after: after.into(),
        };
        let first = Deploy { stack: "shop".into(), number: 1, at: example::NOW, ..Default::default() };
        let second = Deploy {
            number: 2,
            author: "ci".into(),
            state: DeployState::RolledBack,
            reason: "service shop_web failed".into(),
            changes: vec![change(FATE_FIELD, "", "updated"), change("Replicas", "4", "6")],
            ..first.clone()
        };
        let example = Example::default().answer(&HISTORY, History { deploys: vec![first, second], previous: 1 });
        let shown = example.at("/stacks/shop", view).unwrap();
        let latest = &shown.history.value.as_ref().unwrap()[0];
        assert_eq!((latest.number, latest.author.as_str(), latest.summary.as_str()), (2, "ci", "~web (Replicas)"));
        assert_eq!(latest.badge, Some(Badge::new(Tone::Warning, "Rolled back")));
        assert_eq!(latest.reason, "Service shop_web failed");
        example::write("stack", "stack", "View", &[shown]);
    }

    #[test]
    fn only_its_deployers_can_change_a_stack() {
        let example = Example::default().with_grants(&["viewer", "deployer:blog"]);
        let can_deploy = |url: &str| example.at(url, view).unwrap().deploy.is_some();
        assert!(can_deploy("/stacks/blog") && !can_deploy("/stacks/shop"));
    }
}
