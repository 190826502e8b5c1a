//! Malformed requests and slow clients.

use std::time::Duration;

use rswarm_edge::endpoints::Readiness;
use rswarm_edge::limits::Timeouts;
use rswarm_types::edge::table::{Matcher, Scheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::bench::{Bench, patient, until};
use crate::client::{Client, get, next_part, post};

const SHORT: Duration = Duration::from_millis(300);

#[tokio::test]
async fn malformed_requests_reach_no_task() {
    let bench = Bench::with(patient(), |_| {}).await;
    let large = format!("host: shop.test\r\nx: {}", "x".repeat(70_000));
    for (line, headers, status) in [
        ("POST /", "host: shop.test\r\nContent-Length: 5\r\ntransfer-encoding: chunked", 400),
        ("POST /", "host: shop.test\r\ntransfer-encoding: chunked\r\ncontent-length: 5", 400),
        ("POST /", "host: shop.test\r\ncontent-length: 5\r\ncontent-length: 6", 400),
        ("POST /", "host: shop.test\r\ntransfer-encoding: chunked\r\ntransfer-encoding: chunked", 400),
        ("POST /", "host: shop.test\r\ntransfer-encoding: gzip, chunked", 400),
        ("GET /", "host: shop.test\r\nx: a\rb", 400),
        ("GET /", "host: shop.test\r\nx : a", 400),
        ("GET /", "host: shop.test\r\nhost: other.test", 400),
        ("GET /", "host: user@shop.test", 400),
        ("GET /", "host: shop.test:x", 400),
        ("GET /", "x: no host", 400),
        ("CONNECT shop.test:80", "host: shop.test", 400),
        ("GET /", &large, 431),
    ] {
        let answer = bench.raw(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n0\r\n\r\n").as_bytes()).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{headers:.80}: {answer:.80}");
    }
    assert!(!bench.proxy.metrics().contains("traefik_service_requests_total"));
    let chunked = "GET /count HTTP/1.1\r\nhost: shop.test\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
    let answer = bench.raw(format!("{chunked}12\r\n\ncontent-length: 1\r\n0\r\n\r\n").as_bytes()).await;
    assert!(answer.ends_with("\r\n18"), "{answer}");
    assert!(bench.raw(format!("{chunked}zz\r\n").as_bytes()).await.starts_with("HTTP/1.1 400"));
}

#[tokio::test]
async fn slow_clients_are_disconnected_but_long_responses_are_not() {
    let bench = Bench::with(Timeouts { head: SHORT * 3, body: SHORT, idle: SHORT * 3, ..patient() }, |_| {}).await;
    let mut events = bench.plain().await.send(get("shop.test/events", &[])).await.unwrap();
    let mut socket = bench.plain().await.websocket("shop.test").await;
    let dripping = async {
        let mut stream = TcpStream::connect(bench.http).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nhost: shop.test\r\n\r\n").await.unwrap();
        assert!(stream.read(&mut [0; 999]).await.unwrap() > 0);
        while stream.write_all(b"G").await.is_ok() {
            tokio::time::sleep(SHORT / 10).await;
        }
    };
    let without_handshake = async { TcpStream::connect(bench.https).await.unwrap().read(&mut [0]).await.unwrap() };
    let ((), read, silent, unfinished, stalled, idle) = tokio::join!(
        dripping,
        without_handshake,
        bench.raw(b""),
        bench.raw(b"GET / HTTP/1.1\r\nhost: sh"),
        bench.raw(b"POST /count HTTP/1.1\r\nhost: shop.test\r\ncontent-type: application/grpc\r\ncontent-length: 9\r\n\r\nabc"),
        bench.raw(b"GET / HTTP/1.1\r\nhost: shop.test\r\n\r\n"),
    );
    assert_eq!((read, &*silent, &*unfinished), (0, "", ""));
    assert!(stalled.starts_with("HTTP/1.1 408") && idle.starts_with("HTTP/1.1 200"), "{stalled}{idle}");
    assert!(socket.echoes().await);
    while !String::from_utf8_lossy(&next_part(&mut events).await.unwrap()).contains("data: 45") {}
}

#[tokio::test]
async fn clients_that_do_not_read_hold_up_no_others_on_a_shared_connection() {
    let bench = Bench::with(patient(), |route| route.backend.as_mut().unwrap().scheme = Scheme::H2c).await;
    let mut unread = Vec::new();
    for _ in 0..4 {
        let (sender, request) = post("shop.test/echo", &[]);
        let response = bench.secure(true).await.send(request).await.unwrap();
        // Send until every buffer on the way back is full.
        while tokio::time::timeout(SHORT, sender.send(vec![0; 1 << 20].into())).await.is_ok() {}
        unread.push((sender, response));
    }
    assert_eq!(bench.get("shop.test/", &[]).await.status(), 200);
}

#[tokio::test]
async fn an_early_answer_of_the_edge_or_of_a_task_leaves_the_http2_stream_open_for_the_body() {
    let bench = Bench::with(patient(), |route| route.backend.as_mut().unwrap().scheme = Scheme::H2c).await;
    for (url, status) in [("other.test/", 404), ("shop.test/../a", 400), ("shop.test/fail", 500)] {
        let mut client = Client::new(TcpStream::connect(bench.http).await.unwrap(), true).await;
        let (sender, request) = post(url, &[]);
        let response = client.send(request).await.unwrap();
        assert_eq!(response.status(), status);
        // 16 MiB exceed the stream's window, so the sends finish only if the edge reads the body.
        for _ in 0..16 {
            sender.send(vec![0; 1 << 20].into()).await.expect(url);
        }
    }
}

#[tokio::test]
async fn a_stream_whose_window_stays_closed_is_reset() {
    let bench = Bench::with(Timeouts { body: SHORT, ..patient() }, |_| {}).await;
    let mut stream = TcpStream::connect(bench.http).await.unwrap();
    // SETTINGS with a window of 0, and HEADERS for stream 1.
    let frames = b"\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0\0\0\x0e\x01\x05\0\0\0\x01\x82\x86\x84\x01\x09shop.test";
    stream.write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], frames].concat()).await.unwrap();
    let mut received = Vec::new();
    // RST_STREAM with CANCEL.
    while !received.ends_with(b"\0\0\x04\x03\0\0\0\0\x01\0\0\0\x08") {
        received.push(tokio::time::timeout(Duration::from_secs(60), stream.read_u8()).await.unwrap().unwrap());
    }
}

#[tokio::test]
async fn a_client_with_many_unfinished_requests_loses_connections_and_others_are_served() {
    let bench = Bench::with_memory(patient(), 4 << 20);
    bench.start(2, false).await;
    bench.set_tasks(&[(2, Readiness::Ready)]);
    bench.set_routes(vec![bench.route(Matcher::Host("shop.test".into()))]);
    let mut streams = Vec::new();
    for _ in 0..20 {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 9], 0).into()).unwrap();
        let mut stream = socket.connect(bench.http).await.unwrap();
        // The proxy may have closed the connection already.
        let _ = stream.write_all(format!("GET / HTTP/1.1\r\nx: {}", "x".repeat(60_000)).as_bytes()).await;
        streams.push(stream);
    }
    let is_open =
        |stream: &&TcpStream| stream.try_read(&mut [0]).is_err_and(|e| e.kind() == std::io::ErrorKind::WouldBlock);
    until("the client has no more than its share", async || streams.iter().filter(is_open).count() <= 6).await;
    assert_eq!(bench.get("shop.test/", &[]).await.status(), 200);
}
