//! Stacks that follow a repository: requests for polls, and the variables outside Git.

use crate::common::Cell;
use rswarm_types::TokenId;
use rswarm_types::command::Body;
use rswarm_types::follow::{Attempt, Follow, FollowChange, FollowReport, FollowVerb, OneDeploy};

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
