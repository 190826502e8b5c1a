//! Load balancing, retries, draining, and the end of a proxy.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use rswarm_edge::TaskCounts;
use rswarm_edge::endpoints::Readiness::{Draining, Ready, Waiting};
use rswarm_edge::limits::Timeouts;
use rswarm_types::edge::table::*;

use crate::bench::{Bench, LONG, SERVICE, patient, until};
use crate::client::{get, next_part, post};

async fn task_of(bench: &Bench, headers: &[(&str, &str)]) -> String {
    bench.get("shop.test/", headers).await.headers()["x-task"].to_str().unwrap().to_owned()
}

#[tokio::test]
async fn ready_tasks_are_used_round_robin_unless_a_cookie_selects_one() {
    let cookie = StickyCookie { name: "t".into(), is_http_only: true, ..StickyCookie::default() };
    let bench = Bench::with(patient(), |route| route.backend.as_mut().unwrap().sticky = Some(cookie)).await;
    let first = bench.get("shop.test/", &[]).await;
    let cookie = first.headers()["set-cookie"].to_str().unwrap().strip_suffix("; Path=/; HttpOnly").unwrap();
    let cookies = [("cookie", "a=b"), ("cookie", cookie)];
    tokio::join!(bench.start(3, false), bench.start(4, false));
    bench.set_tasks(&[(2, Ready), (3, Ready), (4, Waiting)]);
    let mut seen = BTreeSet::new();
    for _ in 0..4 {
        seen.insert(task_of(&bench, &[]).await);
        assert_eq!(task_of(&bench, &cookies).await, "2");
    }
    assert_eq!(seen, ["2".into(), "3".into()].into());
    bench.set_tasks(&[(2, Draining), (3, Ready)]);
    let moved = bench.get("shop.test/", &cookies).await;
    assert!(moved.headers()["x-task"] == "3" && moved.headers()["set-cookie"] != first.headers()["set-cookie"]);
}

#[tokio::test]
async fn a_request_is_only_repeated_if_that_is_safe() {
    let bench = Bench::with(Timeouts { hold: Duration::from_secs(1), ..patient() }, |_| {}).await;
    // Nothing listens at task 9.
    bench.set_tasks(&[(9, Ready), (2, Ready)]);
    let (sender, request) = post("shop.test/count", &[]);
    sender.send("abc".into()).await.unwrap();
    drop(sender);
    assert_eq!(bench.plain().await.fetch(request).await.unwrap().body(), "3");
    bench.set_tasks(&[(9, Ready)]);
    assert_eq!(bench.get("shop.test/", &[]).await.status(), 502);
    bench.set_tasks(&[]);
    assert_eq!(bench.get("shop.test/", &[]).await.status(), 503);

    // Task 5 closes each connection without a response.
    let listener = tokio::net::TcpListener::bind(("127.0.0.5", bench.port)).await.unwrap();
    let closed = async || tokio::io::AsyncReadExt::read_u8(&mut listener.accept().await.unwrap().0).await.unwrap();
    for (request, status) in [(get("shop.test/", &[]), 200), (post("shop.test/", &[]).1, 502)] {
        bench.set_tasks(&[]);
        bench.set_tasks(&[(5, Ready)]);
        let mut client = bench.plain().await;
        let (response, ()) = tokio::join!(client.fetch(request), async {
            closed().await;
            bench.set_tasks(&[(5, Waiting), (2, Ready)]);
        });
        assert_eq!(response.unwrap().status(), status);
    }
    assert_eq!(bench.get("shop.test/die", &[]).await.status(), 502);
}

#[tokio::test]
async fn requests_are_counted_for_their_service_and_their_task() {
    let bench = Bench::with(patient(), |_| {}).await;
    let counts = || bench.proxy.counts().remove(&SERVICE.to_string()).unwrap();
    assert_eq!(task_of(&bench, &[]).await, "2");
    // The edge sends this request twice.
    assert_eq!(bench.get("shop.test/die", &[]).await.status(), 502);
    let mut client = bench.plain().await;
    let stream = client.send(get("shop.test/events", &[])).await.unwrap();
    until("only the event stream is open", async || counts().tasks["2"].open == 1).await;
    let found = counts();
    assert_eq!((found.buckets.iter().sum::<u64>(), found.errors), (3, 1));
    assert_eq!(found.tasks["2"], TaskCounts { requests: 2, errors: 0, not_found: 0, unanswered: 2, open: 1 });
    drop((stream, client));
    until("no request is open", async || counts().tasks["2"].open == 0).await;
}

#[tokio::test]
async fn a_request_waits_for_a_task_that_starts() {
    let bench = Bench::with(patient(), |_| {}).await;
    bench.set_tasks(&[(2, Draining), (3, Waiting)]);
    let starting = async {
        until("the request arrives", async || bench.proxy.metrics().contains("shop@swarm\"} 1")).await;
        bench.set_tasks(&[(3, Ready)]);
        tokio::time::sleep(Duration::from_millis(120)).await;
        bench.start(3, false).await;
    };
    assert_eq!(tokio::join!(task_of(&bench, &[]), starting).0, "3");
}

#[tokio::test]
async fn a_draining_task_keeps_only_the_connections_with_requests() {
    for scheme in [Scheme::Http, Scheme::H2c] {
        let bench = Bench::with(patient(), |route| route.backend.as_mut().unwrap().scheme = scheme).await;
        let open = bench.start(3, false).await;
        bench.set_tasks(&[(3, Ready)]);
        let (sender, request) = post("shop.test/echo", &[]);
        sender.send("a".into()).await.unwrap();
        let mut response = bench.secure(true).await.send(request).await.unwrap();
        assert_eq!(next_part(&mut response).await.unwrap(), "a");
        let mut socket = bench.plain().await.websocket("shop.test").await;
        let mut events = bench.plain().await.send(get("shop.test/events", &[])).await.unwrap();
        assert_eq!(task_of(&bench, &[]).await, "3");

        bench.set_tasks(&[(2, Ready), (3, Draining)]);
        assert_eq!(task_of(&bench, &[]).await, "2");
        while next_part(&mut events).await.is_some() {}
        until("the WebSocket ends", async || !socket.echoes().await).await;
        until("one connection is left", async || open.load(SeqCst) == 1).await;
        sender.send("b".into()).await.unwrap();
        assert_eq!(next_part(&mut response).await.unwrap(), "b");
        drop(sender);
        until("the last connection ends", async || open.load(SeqCst) == 0).await;
    }
}

#[tokio::test]
async fn a_websocket_survives_new_tables_and_the_drain_time() {
    let bench = Bench::with(patient(), |route| route.backend.as_mut().unwrap().drain = LONG).await;
    let mut socket = bench.secure(false).await.websocket("shop.test").await;
    for number in 0..100 {
        bench.set_routes(vec![bench.route(Matcher::Host(format!("{number}.test")))]);
        assert!(socket.echoes().await);
    }
    bench.set_routes(Vec::new());
    bench.set_tasks(&[(2, Draining)]);
    assert!(socket.echoes().await && socket.echoes().await);
    bench.set_tasks(&[]);
    until("the WebSocket ends with its task", async || !socket.echoes().await).await;
}

#[tokio::test]
async fn a_retired_proxy_ends_after_its_last_client() {
    let bench = Bench::with(patient(), |_| {}).await;
    let mut socket = bench.plain().await.websocket("shop.test").await;
    let (mut first, mut second) = (bench.plain().await, bench.secure(true).await);
    first.fetch(get("shop.test/", &[])).await.unwrap();
    let mut events = second.send(get("shop.test/events", &[])).await.unwrap();
    bench.proxy.retire();
    assert_eq!(first.fetch(get("shop.test/", &[])).await.unwrap().headers()["connection"], "close");
    until("GOAWAY arrives", async || second.fetch(get("shop.test/", &[])).await.is_err()).await;
    assert!(next_part(&mut events).await.is_some());
    drop(events);
    let mut running = std::pin::pin!(bench.proxy.run());
    assert!(socket.echoes().await && futures::poll!(&mut running).is_pending());
    drop(socket);
    running.await;
}

#[tokio::test]
async fn the_dashboard_is_reached_on_its_socket_with_both_protocols() {
    let (bench, folder) = (Bench::new(patient()), tempfile::tempdir().unwrap());
    let socket = folder.path().join("pages.sock");
    let set_scheme = |scheme| {
        let mut route = bench.route(Matcher::Host("shop.test".into()));
        let backend = route.backend.as_mut().unwrap();
        (backend.scheme, backend.socket) = (scheme, socket.display().to_string());
        bench.set_routes(vec![route]);
    };
    set_scheme(Scheme::Http);
    assert_eq!(bench.get("shop.test/", &[]).await.status(), 502);

    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(crate::backend::serve(stream, "dashboard".into()));
        }
    });
    let seen = bench.get("shop.test/a", &[("x-real-ip", "192.0.2.1")]).await;
    crate::has_lines(seen.body(), &["GET /a HTTP/1.1", "x-real-ip: 127.0.0.1"]);
    assert!(bench.plain().await.websocket("shop.test").await.echoes().await);
    set_scheme(Scheme::H2c);
    assert!(bench.get("shop.test/a", &[]).await.body().contains("HTTP/2"));
}

#[test]
fn lone_requests_of_all_threads_share_the_one_connection_that_a_task_serves() {
    const REQUESTS: usize = 40;
    let runtimes = [(); 2].map(|()| tokio::runtime::Runtime::new().unwrap());
    runtimes[0].block_on(async {
        let bench = Bench::on_threads(patient(), 1 << 30, runtimes.iter().map(|it| it.handle().clone()).collect());
        let listener = tokio::net::TcpListener::bind(("127.0.0.2", bench.port)).await.unwrap();
        bench.set_tasks(&[(2, Ready)]);
        bench.set_routes(vec![bench.route(Matcher::Host("shop.test".into()))]);
        let mut connections = 0;
        let serve = async {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections += 1;
                crate::backend::serve(stream, "2".into()).await;
            }
        };
        let ask = async {
            for _ in 0..REQUESTS {
                assert_eq!(task_of(&bench, &[]).await, "2");
            }
        };
        tokio::select! { () = serve => {}, asked = tokio::time::timeout(LONG / 10, ask) => asked.unwrap() }
        // A request may come before the other thread has finished the last one.
        assert!(connections < REQUESTS / 2, "{connections} connections");
    });
}
