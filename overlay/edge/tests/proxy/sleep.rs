//! Requests for a service that has scaled to zero.

use std::time::Duration;

use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use rswarm_edge::endpoints::Readiness::{Draining, Ready, Waiting};
use rswarm_edge::limits::{HELD_REQUESTS_MAX, STREAMS_MAX, Timeouts};
use rswarm_types::edge::table::*;

use crate::bench::{Bench, SERVICE, patient, until};
use crate::client::{Client, get, post};

/// Starts a proxy whose service can sleep, and has task 2. Only sleep can make a request wait.
async fn awake(timeouts: Timeouts, middlewares: Vec<Middleware>) -> Bench {
    let edit = |route: &mut Route| {
        route.backend.as_mut().unwrap().can_sleep = true;
        route.middlewares = middlewares;
    };
    Bench::with(Timeouts { hold: Duration::ZERO, ..timeouts }, edit).await
}

async fn asleep(timeouts: Timeouts, middlewares: Vec<Middleware>) -> Bench {
    let bench = awake(timeouts, middlewares).await;
    bench.set_tasks(&[]);
    bench
}

/// Does the managers' part: starts task 2 when the edge asks for it.
async fn wake(bench: &Bench) {
    assert_eq!(bench.proxy.wakes().await, [SERVICE]);
    bench.set_tasks(&[(2, Ready)]);
}

fn has_asked(bench: &Bench) -> bool {
    bench.proxy.wakes().now_or_never().is_some()
}

#[tokio::test]
async fn an_upload_waits_until_the_new_task_listens() {
    let bench = asleep(patient(), Vec::new()).await;
    let (sender, request) = post("shop.test/count", &[]);
    sender.send("abc".into()).await.unwrap();
    drop(sender);
    let starting = async {
        assert_eq!(bench.proxy.wakes().await, [SERVICE]);
        bench.set_tasks(&[(3, Waiting)]);
        bench.set_tasks(&[(3, Ready)]);
        let refused = || bench.proxy.counts()[&SERVICE.to_string()].tasks.get("3").map_or(0, |task| task.unanswered);
        until("the task refuses connections", async || refused() >= 2).await;
        bench.start(3, false).await;
    };
    let mut client = bench.plain().await;
    assert_eq!(tokio::join!(client.fetch(request), starting).0.unwrap().body(), "3");
}

#[tokio::test]
async fn a_request_wakes_a_service_that_is_falling_asleep_and_the_edge_repeats_its_question() {
    let bench = awake(patient(), Vec::new()).await;
    assert!(bench.get("shop.test/", &[]).await.status() == 200 && !has_asked(&bench));
    bench.set_tasks(&[(2, Draining)]);
    let starting = async {
        for _ in 0..2 {
            assert_eq!(bench.proxy.wakes().await, [SERVICE]);
        }
        bench.start(3, false).await;
        bench.set_tasks(&[(2, Draining), (3, Ready)]);
    };
    assert_eq!(tokio::join!(bench.get("shop.test/", &[]), starting).0.headers()["x-task"], "3");
}

#[tokio::test]
async fn a_refused_client_wakes_nothing() {
    let allowed = Middleware::AllowClients(vec!["192.0.2.0/24".parse().unwrap()]);
    for (middleware, status) in [(allowed, 403), (Middleware::BasicAuth(BasicAuth::default()), 401)] {
        let bench = asleep(patient(), vec![middleware]).await;
        assert_eq!(bench.get("shop.test/", &[]).await.status(), status);
        assert!(!has_asked(&bench));
    }
}

#[tokio::test]
async fn a_service_that_cannot_sleep_is_not_woken() {
    let bench = asleep(patient(), Vec::new()).await;
    let ending = async {
        bench.proxy.wakes().await;
        bench.set_routes(vec![bench.route(Matcher::Host("shop.test".into()))]);
    };
    assert_eq!(tokio::join!(bench.get("shop.test/", &[]), ending).0.status(), 503);
    // Forget a question that the held request may have repeated.
    has_asked(&bench);
    assert!(bench.get("shop.test/", &[]).await.status() == 503 && !has_asked(&bench));
}

#[tokio::test]
async fn a_sleeping_login_server_is_woken() {
    let bench = asleep(patient(), Vec::new()).await;
    let mut own = bench.route(Matcher::Host("shop.test".into()));
    // The login server's domain has another port than its address for logins.
    own.backend = own.backend.map(|backend| Backend { port: 1, can_sleep: true, ..backend });
    let address = format!("http://login:{}/login", bench.port);
    let login = Middleware::ForwardAuth(ForwardAuth { address, service: Some(SERVICE), ..ForwardAuth::default() });
    let host = Matcher::Host("a.shop.test".into());
    bench.set_routes(vec![own, Route { middlewares: vec![login], backend: None, ..bench.route(host) }]);
    assert_eq!(tokio::join!(bench.get("a.shop.test/", &[]), wake(&bench)).0.status(), 302);
}

#[tokio::test]
async fn a_request_waits_only_for_a_limited_time() {
    let bench = asleep(Timeouts { wake: Duration::from_millis(200), ..patient() }, Vec::new()).await;
    let late = bench.get("shop.test/", &[]).await;
    assert_eq!((late.status().as_u16(), late.body().as_str()), (503, "the service did not start in time\n"));
    // Nothing listens at task 9.
    bench.set_tasks(&[(9, Ready)]);
    assert_eq!(bench.get("shop.test/", &[]).await.status(), 502);
}

#[tokio::test]
async fn only_the_request_beyond_the_limit_is_refused() {
    // The test uses HTTP/2 and starts no task, because it may not have 1,000 descriptors.
    let bench = asleep(patient(), Vec::new()).await;
    let mut waiting = FuturesUnordered::new();
    while waiting.len() <= HELD_REQUESTS_MAX {
        let Client::Http2(sender) = bench.secure(true).await else { panic!("the client uses HTTP/2") };
        for _ in 0..(STREAMS_MAX as usize / 2).min(HELD_REQUESTS_MAX + 1 - waiting.len()) {
            let mut client = Client::Http2(sender.clone());
            waiting.push(async move { client.fetch(get("shop.test/", &[])).await.unwrap() });
        }
    }
    let refused = waiting.next().await.unwrap();
    assert!(refused.status() == 503 && refused.headers()["retry-after"] == "1", "{refused:?}");
    let open = format!("shop@swarm\"}} {HELD_REQUESTS_MAX}\n");
    until("all others wait", async || bench.proxy.metrics().contains(&open)).await;
}

#[tokio::test]
async fn all_held_requests_get_their_answers() {
    let bench = asleep(patient(), Vec::new()).await;
    let requests = futures::future::join_all((0..50).map(|_| bench.get("shop.test/", &[])));
    let starting = async {
        until("all requests wait", async || bench.proxy.metrics().contains("shop@swarm\"} 50\n")).await;
        wake(&bench).await;
    };
    assert!(tokio::join!(requests, starting).0.iter().all(|response| response.status() == 200));
}
