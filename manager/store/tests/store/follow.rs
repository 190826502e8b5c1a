//! Stacks that follow a repository: requests for polls, and the variables outside Git.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::common::{Cell, spec};
use rswarm_types::command::{Body, Command, NewPayload, StackChange, StackService};
use rswarm_types::follow::{Attempt, Follow, FollowChange, FollowReport, FollowVerb, OneDeploy};
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::source::StackSource;
use rswarm_types::spec::{FileRef, STACK_LABEL, ServiceSpec};
use rswarm_types::{PayloadId, ServiceId, TokenId};

const HASH: [u8; 32] = [7; 32];

fn record(cell: &Cell) -> Follow {
    Follow::clone(cell.state.follow("shop").expect("the stack follows a repository"))
}

fn ask(cell: &mut Cell, verb: FollowVerb, once: Option<OneDeploy>) {
    let change = FollowChange { stack: "shop".into(), verb, spec: None, once };
    cell.run(Body::Follow(Box::new(change))).expect("the request is valid");
}

/// Reports the leader's attempt to deploy a commit. `deploy` returns the refusal; empty = none.
fn attempt(cell: &mut Cell, commit: &str, deploy: impl FnOnce(&mut Cell) -> String) -> String {
    let follow = record(cell);
    let attempt = Some(Attempt { commit: commit.into(), token: TokenId(7) });
    let report = FollowReport { stack: "shop".into(), version: follow.version, attempt, ..FollowReport::default() };
    let begin = FollowReport { token_hash: Some(HASH), ..report.clone() };
    cell.run(Body::ReportFollow(Box::new(begin))).expect("the commit is new");
    let refusal = deploy(cell);
    let end = FollowReport { answered: follow.asked, refusal: refusal.clone(), ..report };
    cell.run(Body::ReportFollow(Box::new(end))).expect("the attempt is current");
    refusal
}

fn variables(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn set(pairs: &[(&str, &str)]) -> Option<OneDeploy> {
    Some(OneDeploy { variables: variables(pairs), ..OneDeploy::default() })
}

/// Returns the deploy of a file that passes its variables to a service. `KEY` fills a secret instead.
fn shop(mut given: BTreeMap<String, String>) -> StackChange {
    let labels = variables(&[(STACK_LABEL, "shop")]);
    let mut web = ServiceSpec { labels: labels.clone(), ..spec("shop_web") };
    let mut payloads = Vec::new();
    if let Some(key) = given.get_mut("KEY") {
        let spec = PayloadSpec { kind: PayloadKind::Secret, name: "shop_key".into(), labels };
        let content = Content { bytes: key.as_bytes().into(), is_template: false };
        payloads.push(NewPayload { id: PayloadId(70), spec, content });
        web.task.container.files = vec![FileRef::new(PayloadKind::Secret, "shop_key")];
        *key = "rswarm-hidden(key)".into();
    }
    web.task.container.env = given.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let services = vec![StackService { id: ServiceId(50), spec: Arc::new(web), auth: Default::default() }];
    let source = Some(Arc::new(StackSource { variables: given, ..StackSource::default() }));
    StackChange { name: "shop".into(), services, payloads, source, ..StackChange::default() }
}

/// Deploys a commit with these variables, and returns the refusal.
fn commit_with(cell: &mut Cell, commit: &str, given: BTreeMap<String, String>) -> String {
    attempt(cell, commit, |cell| {
        let token = cell.state.token_by_hash(&HASH).expect("the attempt has a token");
        let author = Some(Arc::new(token.author(String::new(), String::new())));
        let change = StackChange { rolls_back_on_failure: true, ..shop(given) };
        cell.at += 1;
        let command = Command { author, ..cell.command(Body::DeployStack(Box::new(change))) };
        cell.run_command(&command, [0; 32]).err().map(|refusal| refusal.to_string()).unwrap_or_default()
    })
}

/// Deploys a commit with the variables outside Git, and returns the refusal.
fn commit(cell: &mut Cell, id: &str) -> String {
    let given = record(cell).variables;
    commit_with(cell, id, given)
}

/// Returns a cluster that runs commit `a` with these variables.
fn following(pairs: &[(&str, &str)]) -> Cell {
    let mut cell = Cell::new();
    ask(&mut cell, FollowVerb::Start, set(pairs));
    assert_eq!(commit(&mut cell, "a"), "");
    cell
}

#[test]
fn only_an_accepted_sync_changes_variables() {
    let mut cell = following(&[("HOST", "old"), ("TAG", "1")]);
    let before = record(&cell);
    let once = set(&[("HOST", "new")]).map(|once| OneDeploy { removed: vec!["TAG".into()], ..once });
    ask(&mut cell, FollowVerb::Sync, once.clone());
    attempt(&mut cell, "a", |_| "refused".into());
    let after = record(&cell);
    assert_eq!(after.rejection, "refused");
    assert_eq!((after.variables, after.commit, after.failed), (before.variables, before.commit, before.failed));

    ask(&mut cell, FollowVerb::Sync, once);
    assert_eq!(commit(&mut cell, "a"), "");
    assert_eq!(record(&cell).variables, variables(&[("HOST", "new")]));
}

#[test]
fn a_dry_run_asks_for_a_poll_only_if_a_webhook_has_come() {
    for has_webhook in [false, true] {
        let mut cell = Cell::new();
        ask(&mut cell, FollowVerb::Start, None);
        attempt(&mut cell, "a", |_| String::new());
        ask(&mut cell, FollowVerb::Start, Some(OneDeploy { is_dry_run: true, ..OneDeploy::default() }));
        if has_webhook {
            ask(&mut cell, FollowVerb::Poll, None);
        }
        attempt(&mut cell, "b", |_| String::new());
        let follow = record(&cell);
        assert!(!follow.is_dry_run() && !follow.is_asked());
        assert_eq!(follow.asked > follow.answered, has_webhook);
    }
}

#[test]
fn only_the_first_commit_adds_variables() {
    let mut cell = Cell::new();
    ask(&mut cell, FollowVerb::Start, None);
    ask(&mut cell, FollowVerb::Sync, None);
    assert_eq!(commit_with(&mut cell, "a", variables(&[("HOST", "db")])), "");
    // A new token repeats the set-up.
    ask(&mut cell, FollowVerb::Start, None);
    assert!(!record(&cell).inherits_variables);
    assert_eq!(commit_with(&mut cell, "b", variables(&[("PORT", "22")])), "");
    assert_eq!(record(&cell).variables, variables(&[("HOST", "db")]));
}

#[test]
fn only_a_plain_sync_or_its_own_set_undoes_a_value_from_a_deploy_by_hand() {
    for name in ["HOST", "KEY"] {
        let mut cell = following(&[(name, "old"), ("TAG", "1")]);
        let by_hand = |cell: &mut Cell, value: &str| {
            cell.run(Body::DeployStack(Box::new(shop(variables(&[(name, value), ("TAG", "1")]))))).unwrap();
        };
        by_hand(&mut cell, "new");
        let advice = format!("rswarm stack sync --set {name}=VALUE shop");
        assert!(commit(&mut cell, "b").ends_with(&advice));
        let of_set_up = format!("repeat stack deploy --git with --set {name}=VALUE");
        for (verb, once, advice) in
            [(FollowVerb::Sync, set(&[("TAG", "2")]), &advice), (FollowVerb::Start, None, &of_set_up)]
        {
            ask(&mut cell, verb, once);
            assert!(commit(&mut cell, "b").ends_with(advice), "{name}, {verb:?}");
        }
        assert!(commit(&mut cell, "c").ends_with(&advice), "no user waits for this commit");
        for once in [set(&[(name, "chosen")]), None] {
            ask(&mut cell, FollowVerb::Sync, once);
            assert_eq!(commit(&mut cell, "b"), "");
            by_hand(&mut cell, "newer");
        }
    }
}

#[test]
fn a_failed_value_pauses_also_in_a_secret_or_in_place_of_a_default() {
    for name in ["HOST", "KEY", "TAG"] {
        let mut cell = following(&[("HOST", "good"), ("KEY", "good")]);
        let end = |cell: &mut Cell, failure: &str| {
            let latest = cell.state.deploys_of("shop").pop().unwrap();
            let (number, index) = (latest.number, latest.index);
            cell.run(Body::EndDeploy { stack: "shop".into(), number, index, failure: failure.into() }).unwrap();
        };
        end(&mut cell, "");
        ask(&mut cell, FollowVerb::Sync, set(&[(name, "goo")]));
        assert_eq!(commit(&mut cell, "a"), "");
        end(&mut cell, "a task has failed");
        assert!(record(&cell).pause.contains("--set"), "{name}");
    }
}
