use std::sync::Arc;
use std::time::Duration;

use rswarm_types::TimestampMs;
use rswarm_types::service::{Revision, Scaling, Tally, Trial};
use rswarm_types::spec::{Autoscale, Canary, ServiceMode};
use serde_json::json;

use super::*;
use crate::example::{self, Example, NOW};
use crate::view::Tone;

const MIB: u64 = 1 << 20;

fn cluster() -> Example {
    let mut cluster = Example::default();
    for row in cluster.mirror.tasks.values_mut().map(Arc::make_mut) {
        row.task.meta.created_at = row.task.created;
    }
    cluster.mirror.index_tasks();
    cluster
}

fn edit<'a>(cluster: &'a mut Example, name: &str) -> &'a mut ServiceView {
    let id = cluster.mirror.service(name).unwrap().service.id;
    Arc::make_mut(cluster.mirror.services.get_mut(&id).unwrap())
}

fn said(task: &str, summary: &str, details: &[&str], advice: &[&str]) -> pb::Explanation {
    let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    let (task, summary) = (task.to_owned(), summary.to_owned());
    pb::Explanation { task, summary, details: owned(details), advice: owned(advice), shortages: Vec::new() }
}

fn explaining(cluster: Example, explanations: Vec<pb::Explanation>) -> Example {
    cluster.answer(&calls::EXPLAIN, pb::ExplanationList { explanations, ..Default::default() })
}

/// Returns `shop_web` with its revisions, while its fourth task waits.
fn waiting() -> View {
    let details = [
        "2 nodes are short of the 2GiB of memory that a task reserves: w1 (1.5GiB free), w2 (1GiB free)",
        "3 nodes are excluded by the constraint node.role==worker: m1, m2, m3",
    ];
    let advice = ["reserve less, or add a node: rswarm service update --reserve-memory SIZE shop_web"];
    let short = |node: &str, free: u64| pb::Shortage {
        node: node.into(),
        resource: "memory".into(),
        total: 12_288 * MIB,
        free: free * MIB,
        needed: 2_048 * MIB,
    };
    let shortages = vec![short("w1", 1_536), short("w2", 1_024)];
    let waits = said("shop_web.4", "waits for a node: none of 5 can run it", &details, &advice);
    let moved = said("shop_web.5", "was moved from w3 to w1 2h ago: the node was drained", &[], &[]);

    let mut whole = cluster().mirror.service("shop_web").unwrap().clone();
    let service = &mut whole.service;
    let spec = service.previous.clone().unwrap();
    let mut older = spec.clone();
    Arc::make_mut(&mut older).task.container.env.push("PASSWORD=hunter2".into());
    service.author = "ci".into();
    service.revisions = vec![
        Revision { number: 12, spec: older, replaced_at: TimestampMs(5), was_up: true, author: "ops".into() },
        Revision { number: 13, spec, replaced_at: NOW, was_up: true, author: "dev-1".into() },
    ];
    let cluster = explaining(cluster(), vec![pb::Explanation { shortages, ..waits }, moved]);
    cluster.answer(&calls::SERVICE, whole).at("/services/shop_web", view).unwrap()
}

fn failing() -> View {
    let failed = |node: &str, error: &str| said("mail_relay.2", &format!("failed on {node} 3s ago: {error}"), &[], &[]);
    let long_ago = said("mail_relay.1", "failed on m2 72h ago: non-zero exit (2)", &[], &[]);
    let all = vec![long_ago, failed("m3", "unhealthy container: wget: refused"), failed("m2", "non-zero exit (1)")];
    explaining(cluster(), all).at("/services/mail_relay", view).unwrap()
}

fn trying() -> View {
    let mut cluster = cluster();
    let service = &mut edit(&mut cluster, "shop_web").service;
    Arc::make_mut(&mut service.spec).canary = Some(Canary { traffic_percent: Some(10), ..Canary::default() });
    let (canaries, old) = (Tally { requests: 40, errors: 3 }, Tally { requests: 1_360, errors: 0 });
    service.update.as_mut().unwrap().trial = Some(Trial { canaries, old, ..Trial::default() });
    cluster.at("/services/shop_web", view).unwrap()
}

fn sleeping() -> View {
    let mut cluster = cluster();
    let blog = edit(&mut cluster, "blog_app");
    (blog.running, blog.desired) = (0, 0);
    blog.service.scalings.push(Scaling { at: NOW, from: 1, to: 0, reason: "idle".into() });
    let spec = Arc::make_mut(&mut blog.service.spec);
    spec.autoscale = Some(Autoscale { max: 3, idle: Some(Duration::from_secs(600)), ..Autoscale::default() });
    spec.mode = ServiceMode::Replicated { replicas: 0 };
    let scaling = vec![said("blog_app", "stays at 0: no request has arrived", &["0 requests"], &[])];
    let cluster = cluster.answer(&calls::EXPLAIN, pb::ExplanationList { scaling, ..Default::default() });
    cluster.at("/services/blog_app", view).unwrap()
}

#[test]
fn the_examples_of_the_view_are_current() {
    example::write("service", "service", "View", &[waiting(), failing(), trying(), sleeping()]);
}

#[test]
fn an_update_has_a_timeline_for_each_slot() {
    let update = waiting().update.unwrap();
    assert_eq!(update.title, "Update to revision 14: 3 of 6 tasks replaced");
    assert_eq!(update.pace, "start-first, one at a time, 20s delay");
    let steps = &update.steps.rows;
    let kinds = |slot: usize| steps[slot - 1].bars.iter().map(|bar| bar.kind).collect::<Vec<_>>().join(" ");
    assert_eq!([1, 4, 6].map(kinds), ["old starting new", "old waiting", "old"]);
    assert_eq!(json!(steps[0].note), json!(["Running on w1, ready after 18s"]));
    assert_eq!(json!(steps[3].note), json!(["Pending for ", { "since": NOW.0 - 47_000 }, "; the old task runs"]));
}

#[test]
fn a_waiting_task_has_the_shortage_of_each_node_and_a_command() {
    let shown = waiting().whys.shown;
    let [why] = shown.as_slice() else { panic!("{shown:?}") };
    assert_eq!(why.reasons[0].text, "2 nodes are short of the 2GiB of memory that a task reserves:");
    let fit = &why.reasons[0].fits[0];
    assert_eq!((fit.node.as_str(), fit.percent, fit.short.as_str()), ("w1", 75, "512MiB short"));
    assert!(why.reasons[1].fits.is_empty() && why.reasons[1].text.ends_with("m1, m2, m3"));
    assert_eq!(why.helps[0].text, "Reserve less, or add a node. The running tasks use up to 640MiB.");
    assert_eq!(why.helps[0].command, "rswarm service update --reserve-memory SIZE shop_web");
}

#[test]
fn a_problem_is_shown_even_if_the_managers_cannot_explain_it() {
    let whys = cluster().fail(&calls::EXPLAIN, "no leader").at("/services/shop_web", view).unwrap().whys;
    assert!(whys.shown[0].title.starts_with("shop_web.4 waits for a node"));
    assert_eq!(whys.error.as_deref(), Some("no leader"));
}

#[test]
fn only_the_latest_failure_of_a_slot_that_still_fails_is_explained() {
    let shown = failing().whys.shown;
    let [why] = shown.as_slice() else { panic!("{shown:?}") };
    assert_eq!(why.title, "mail_relay.2 failed on m3 3s ago");
    assert_eq!(why.output, "unhealthy container: wget: refused");
    assert!(why.logs.is_some());
}

#[test]
fn tasks_with_the_same_cause_share_an_explanation() {
    let waits = |slot: u32| said(&format!("shop_web.{slot}"), "waits for a node: none of 6 can run it", &[], &[]);
    let whys = explaining(cluster(), (7..207).map(waits).collect()).at("/services/shop_web", view).unwrap().whys;
    assert_eq!((whys.shown.len(), whys.shown[0].also.as_str()), (1, "The same for 199 more tasks."));
}

#[test]
fn commands_in_advice_are_quoted_for_the_shell() {
    let commands = |advice: &str| why::helps(advice).into_iter().map(|help| help.command).collect::<Vec<_>>();
    let both = commands("label a node: rswarm node update --label-add a=$(id) NODE; or look: rswarm node ls");
    assert_eq!(both, ["rswarm node update --label-add 'a=$(id)' NODE", "rswarm node ls"]);
    assert_eq!(commands("find the cause: rswarm doctor, and journalctl -u rswarm on the node"), [""]);
    assert_eq!(commands("remove it: rswarm service update --constraint-rm 'a==it's' web"), [""]);
    assert_eq!(commands("remove it: rswarm service update --constraint-rm 'a; rswarm node rm w1; ==b' web"), [""]);
}

#[test]
fn revisions_name_their_authors_and_differences_but_no_values_of_variables() {
    let all = waiting().revisions.value.unwrap();
    let heads: Vec<_> = all.iter().map(|one| (one.number, one.author.as_str(), one.at)).collect();
    assert_eq!(heads, [(14, "ci", Some(NOW.0)), (13, "dev-1", Some(5)), (12, "ops", None)]);
    let latest = json!(["Image", " ", { "bold": "2.9.0" }, ", ", "reserved memory", " ", { "bold": "2GiB" }]);
    assert_eq!(json!(all[0].summary), latest);
    assert_eq!(json!(all[1].summary), json!(["Variable", " ", { "bold": "PASSWORD" }]));
}

#[test]
fn a_request_passes_the_domain_the_edge_the_tasks_and_their_network() {
    let titles: Vec<String> = waiting().path.into_iter().map(|hop| hop.title).collect();
    assert_eq!(titles, ["shop.example.org", "The edge on 0 nodes", "6 tasks", "Network shop_back"]);
}

#[test]
fn the_data_path_is_only_named_if_doctor_knows_it() {
    let named = |summary: &str| {
        let checks = vec![pb::Check { name: "fast path".into(), summary: summary.into(), ..Default::default() }];
        path::data_path(&pb::Diagnosis { checks, ..Default::default() }).map(|badge| badge.text).unwrap_or_default()
    };
    let summaries = ["3 of 3 nodes, 3 of 3 pairs; the", "3 of 3 nodes, 1 of 3 pairs", "0 of 1 node", "0 of 0 nodes"];
    assert_eq!(summaries.map(named), ["Fast path", "Partly fast path", "Bridge", ""]);
}

#[test]
fn canaries_have_their_numbers_and_the_managers_choose_the_rollback() {
    let shown = trying();
    assert_eq!((shown.badge.text.as_str(), shown.rollback, waiting().rollback), ("Trying canaries", Some(0), Some(13)));
    let figures = shown.update.unwrap().figures;
    let values: Vec<&str> = figures.iter().map(|figure| figure.value.as_str()).collect();
    assert_eq!(values, ["10%", "7.5%", "0.0%", "By hand"]);
    assert_eq!(figures[2].note, "0 of 1,360 requests");
}

#[test]
fn a_sleeping_service_is_healthy_and_cannot_be_scaled_by_hand() {
    let shown = sleeping();
    assert_eq!((shown.badge.text.as_str(), shown.badge.tone, shown.can_scale), ("Asleep", Tone::Ok, false));
    let scaling = shown.scaling.unwrap();
    assert_eq!(scaling.range, "0 to 3 tasks");
    assert_eq!(scaling.verdict.value.unwrap().summary, "blog_app stays at 0: no request has arrived");
}

#[test]
fn the_table_hides_replaced_tasks_and_viewers_get_no_actions() {
    let viewer = cluster().with_grants(&["viewer:shop"]);
    let shown = viewer.at("/services/shop_web", view).unwrap();
    assert_eq!((shown.tasks.total, viewer.at("/services/shop_web?tasks=all", view).unwrap().tasks.total), (7, 10));
    assert!(!shown.can_change && !shown.can_scale && shown.rollback.is_none() && shown.terminal.is_none());
    assert!(shown.tasks.rows.iter().all(|row| row.terminal.is_none()));
    assert!(viewer.at("/services/shop", view).is_err());
}
