//! The split of requests between canaries and old tasks. Tasks 2 and 3 are old, and 4 and 5 are canaries.

use std::collections::BTreeSet;

use rswarm_edge::endpoints::Readiness::{self, Draining, Ready, Waiting};
use rswarm_edge::limits::Timeouts;
use rswarm_edge::{SplitCounts, decode_table, encode_table};
use rswarm_types::edge::table::{EdgeTable, Matcher, Middleware, Route, StickyCookie};
use rswarm_types::service::Split;

use crate::bench::{Bench, SERVICE, patient, until};
use crate::client::{get, post};

const VERSION: u64 = 41;
const OLD: [(u8, Readiness); 2] = [(2, Ready), (3, Ready)];
const NEW: [(u8, Readiness); 2] = [(4, Ready), (5, Ready)];

struct Trial {
    bench: Bench,
    route: Route,
}

fn share(percent: u8) -> Split {
    Split { spec_version: VERSION, percent: Some(percent), header: None, cookie: None }
}

fn is_canary(task: &u8) -> bool {
    *task >= 4
}

fn distinct(tasks: Vec<u8>) -> Vec<u8> {
    BTreeSet::from_iter(tasks).into_iter().collect()
}

impl Trial {
    /// Starts all tasks. The table has no route yet.
    async fn new() -> Self {
        let bench = Bench::new(Timeouts { hold: std::time::Duration::from_secs(1), ..patient() });
        for task in 2..=5 {
            bench.start(task, false).await;
        }
        bench.set_canaries(&OLD, &NEW, VERSION);
        Self { route: bench.route(Matcher::Host("shop.test".into())), bench }
    }

    async fn with(split: Split) -> Self {
        let trial = Self::new().await;
        trial.set(Some(split));
        trial
    }

    fn set(&self, split: Option<Split>) {
        let splits = split.into_iter().map(|split| (SERVICE, split)).collect();
        let table = EdgeTable { splits, ..self.bench.table(vec![self.route.clone()]) };
        assert_eq!(self.bench.proxy.set_table(&decode_table(&encode_table(&table)).unwrap()), [""; 0]);
    }

    /// Sends requests over one connection, and returns the tasks that have answered.
    async fn tasks(&self, count: usize, headers: &[(&str, &str)]) -> Vec<u8> {
        let (mut client, mut tasks) = (self.bench.plain().await, Vec::new());
        for _ in 0..count {
            let response = client.fetch(get("shop.test/", headers)).await.unwrap();
            assert_eq!(response.status(), 200, "{}", response.body());
            tasks.push(response.headers()["x-task"].to_str().unwrap().parse().unwrap());
        }
        tasks
    }

    /// Returns the cookie of the first new client that gets this task.
    async fn cookie_of(&self, task: &str) -> String {
        for _ in 0..100 {
            let response = self.bench.get("shop.test/", &[]).await;
            if response.headers()["x-task"] == task {
                return response.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap().to_owned();
            }
        }
        panic!("task {task} gets no client");
    }

    fn counts(&self) -> SplitCounts {
        self.bench.proxy.split_counts().remove(0)
    }
}

#[tokio::test]
async fn canaries_have_at_most_their_share_after_each_request() {
    let trial = Trial::with(share(10)).await;
    let mut tasks: Vec<u8> = Vec::new();
    for _ in 0..40 {
        tasks.extend(trial.tasks(5, &[]).await);
        // Other changes of the table and of the tasks must not restart the count.
        trial.set(Some(share(10)));
        trial.bench.set_canaries(&[(2, Ready), (3, Ready), (6, Waiting)], &NEW, VERSION);
    }
    let served = |count: usize| tasks[..count].iter().filter(|task| is_canary(task)).count();
    assert!((0..=200).all(|count| served(count) * 10 <= count) && served(200) >= 19, "{tasks:?}");
    assert_eq!(distinct(tasks), [2, 3, 4, 5]);
}

#[tokio::test]
async fn the_share_holds_for_concurrent_clients() {
    let trial = Trial::with(share(25)).await;
    let tasks = futures::future::join_all((0..20).map(|_| trial.tasks(20, &[]))).await.concat();
    assert!(matches!(tasks.into_iter().filter(is_canary).count(), 99 | 100));
}

#[tokio::test]
async fn without_a_share_canaries_take_turns_like_any_task() {
    let trial = Trial::with(Split { percent: None, ..share(0) }).await;
    assert_eq!(distinct(trial.tasks(4, &[]).await), [2, 3, 4, 5]);
}

#[tokio::test]
async fn canaries_get_nothing_before_their_split_has_arrived() {
    let trial = Trial::new().await;
    trial.set(None);
    assert_eq!(distinct(trial.tasks(8, &[]).await), [2, 3]);
    assert!(trial.bench.proxy.split_counts().is_empty());
}

#[tokio::test]
async fn a_header_or_a_cookie_selects_the_canaries() {
    let (header, cookie) = (Some(("X-Try".into(), "new".into())), Some(("try".into(), "1".into())));
    let trial = Trial::with(Split { header, cookie, ..share(0) }).await;
    assert_eq!(distinct(trial.tasks(4, &[("x-try", "new")]).await), [4, 5]);
    assert_eq!(distinct(trial.tasks(4, &[("cookie", "a=b"), ("cookie", "try=1")]).await), [4, 5]);
    assert_eq!(distinct(trial.tasks(50, &[("x-try", "old"), ("cookie", "try=2")]).await), [2, 3]);
    trial.bench.set_canaries(&OLD, &[(4, Waiting)], VERSION);
    assert_eq!(distinct(trial.tasks(4, &[("x-try", "new")]).await), [2, 3]);
}

#[tokio::test]
async fn sticky_clients_keep_their_version_when_their_task_ends() {
    let mut trial = Trial::new().await;
    trial.route.backend.as_mut().unwrap().sticky = Some(StickyCookie::default());
    trial.set(None);
    let old = trial.cookie_of("2").await;
    trial.set(Some(share(50)));
    let new = trial.cookie_of("4").await;
    let both = async |count| {
        let of_old = distinct(trial.tasks(count, &[("cookie", old.as_str())]).await);
        (of_old, distinct(trial.tasks(count, &[("cookie", new.as_str())]).await))
    };
    assert_eq!(both(10).await, (vec![2], vec![4]));
    trial.bench.set_canaries(&[(3, Ready)], &[(5, Ready)], VERSION);
    assert_eq!(both(10).await, (vec![3], vec![5]));

    trial.set(Some(share(100)));
    assert_eq!(both(1).await, (vec![5], vec![5]));
    trial.set(Some(share(0)));
    assert_eq!(both(1).await, (vec![3], vec![3]));

    // The client was a canary's in an earlier update.
    trial.bench.set_canaries(&[(3, Ready)], &[(5, Ready)], VERSION + 1);
    trial.set(Some(Split { spec_version: VERSION + 1, ..share(50) }));
    assert_eq!(both(10).await, (vec![3], vec![3]));
    trial.bench.set_tasks(&NEW);
    trial.set(None);
    assert_eq!(both(4).await.1, [4]);
}

#[tokio::test]
async fn the_requests_of_old_tasks_are_never_retried_on_canaries() {
    let trial = Trial::with(share(10)).await;
    // Nothing listens at task 9.
    trial.bench.set_canaries(&[(9, Ready), (2, Ready)], &NEW, VERSION);
    assert!(trial.tasks(100, &[]).await.into_iter().filter(is_canary).count() <= 10);
    trial.set(Some(share(0)));
    trial.bench.set_canaries(&[(9, Ready)], &NEW, VERSION);
    assert_eq!(trial.bench.get("shop.test/", &[]).await.status(), 502);
    trial.bench.set_canaries(&[], &NEW, VERSION);
    assert_eq!(trial.bench.get("shop.test/", &[]).await.status(), 503);
}

#[tokio::test]
async fn old_tasks_answer_for_canaries_that_cannot_be_reached() {
    for percent in [50, 100] {
        let trial = Trial::with(share(percent)).await;
        trial.bench.set_canaries(&OLD, &[(9, Ready)], VERSION);
        for _ in 0..10 {
            let (sender, request) = post("shop.test/count", &[]);
            sender.send("abc".into()).await.unwrap();
            drop(sender);
            assert_eq!(trial.bench.plain().await.fetch(request).await.unwrap().body(), "3");
        }
        let SplitCounts { canaries, old, .. } = trial.counts();
        assert!((1..=u64::from(percent) / 10).contains(&canaries.unanswered), "{canaries:?}");
        assert_eq!((canaries.requests, old.requests), (0, 10));
    }
}

#[tokio::test]
async fn a_retry_gives_the_canaries_no_second_attempt() {
    let trial = Trial::with(share(50)).await;
    for _ in 0..3 {
        assert_eq!(trial.bench.get("shop.test/die", &[]).await.status(), 502);
    }
    let counts = trial.counts();
    assert_eq!((counts.canaries.unanswered, counts.old.unanswered), (1, 5));
}

#[tokio::test]
async fn a_promotion_switches_all_clients_in_one_step_without_a_failure() {
    let trial = Trial::with(share(0)).await;
    let mut socket = trial.bench.plain().await.websocket("shop.test").await;
    let client = async || {
        let mut tasks: Vec<u8> = Vec::new();
        while tasks.iter().filter(|task| is_canary(task)).count() < 20 {
            tasks.extend(trial.tasks(5, &[]).await);
        }
        tasks
    };
    let promotion = async {
        until("the old tasks have answered", async || trial.counts().old.requests > 40).await;
        trial.set(Some(share(100)));
        assert!(trial.tasks(4, &[]).await.iter().all(is_canary) && socket.echoes().await);
        trial.bench.set_canaries(&[(2, Draining), (3, Draining)], &NEW, VERSION);
        trial.bench.set_tasks(&NEW);
        trial.set(None);
    };
    let (seen, ()) = tokio::join!(futures::future::join_all((0..4).map(|_| client())), promotion);
    for tasks in seen {
        assert!(tasks.iter().map(is_canary).is_sorted(), "{tasks:?}");
    }
}

#[tokio::test]
async fn a_change_of_the_split_does_not_reset_rate_limits() {
    let mut trial = Trial::new().await;
    trial.route.middlewares = vec![Middleware::RateLimit { average: 1, period: crate::bench::LONG, burst: 1 }];
    trial.set(Some(share(0)));
    trial.tasks(1, &[]).await;
    trial.set(Some(share(100)));
    assert_eq!(trial.bench.get("shop.test/", &[]).await.status(), 429);
}

#[tokio::test]
async fn the_counts_of_a_split_outlive_its_tasks_and_end_with_its_version() {
    let trial = Trial::with(share(0)).await;
    trial.tasks(3, &[]).await;
    trial.set(Some(share(100)));
    trial.tasks(4, &[]).await;
    assert_eq!(trial.bench.get("shop.test/fail", &[]).await.status(), 500);
    trial.bench.set_canaries(&[], &[], VERSION);
    let SplitCounts { service, spec_version, canaries, old } = trial.counts();
    assert_eq!((service, spec_version), (SERVICE.to_string(), VERSION));
    assert_eq!((canaries.requests, canaries.errors, old.requests, old.errors), (5, 1, 3, 0));
    trial.set(Some(Split { spec_version: VERSION + 1, ..share(100) }));
    assert_eq!((trial.counts().canaries.requests, trial.counts().old.requests), (0, 0));
}

#[tokio::test]
async fn server_errors_of_grpc_and_broken_bodies_count_as_errors() {
    let trial = Trial::with(share(100)).await;
    for code in [0, 5, 13] {
        assert_eq!(trial.bench.get(&format!("shop.test/grpc-status?{code}"), &[]).await.status(), 200);
    }
    assert_eq!(trial.counts().canaries.errors, 1);
    assert!(trial.bench.plain().await.fetch(get("shop.test/broken", &[])).await.is_err());
    assert_eq!((trial.counts().canaries.requests, trial.counts().canaries.errors), (4, 2));
}
