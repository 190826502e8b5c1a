//! What RFC 9110 and RFC 9112 ask of a proxy, against a task whose every byte the test writes.

use std::io::Read as _;

use http_body_util::BodyExt as _;
use rswarm_edge::Query;
use rswarm_edge::endpoints::Readiness;
use rswarm_types::edge::table::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::bench::{Bench, patient};
use crate::client::get;
use crate::has_lines;

const GET: &str = "GET / HTTP/1.1\r\nhost: shop.test\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

struct Scene {
    bench: Bench,
    task: TcpListener,
}

struct Peer(TcpStream);

impl Scene {
    async fn new(middlewares: Vec<Middleware>) -> Self {
        let bench = Bench::new(patient());
        let task = TcpListener::bind(("127.0.0.5", bench.port)).await.unwrap();
        bench.set_tasks(&[(5, Readiness::Ready)]);
        bench.set_routes(vec![Route { middlewares, ..bench.route(Matcher::Host("shop.test".into())) }]);
        Self { bench, task }
    }

    /// Sends a request over a new connection, and expects the proxy to open a new one to the task. Returns the client,
    /// the task, and the head that the task got.
    async fn ask(&self, request: &str) -> (Peer, Peer, String) {
        let mut client = Peer(TcpStream::connect(self.bench.http).await.unwrap());
        client.say(request).await;
        let mut task = self.accept().await;
        let head = task.head().await;
        (client, task, head)
    }

    async fn accept(&self) -> Peer {
        Peer(soon(self.task.accept()).await.unwrap().0)
    }
}

impl Peer {
    async fn say(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    async fn until(&mut self, end: &str) -> String {
        let mut bytes = Vec::new();
        while !bytes.ends_with(end.as_bytes()) {
            bytes.push(soon(self.0.read_u8()).await.unwrap());
        }
        String::from_utf8(bytes).unwrap()
    }

    async fn head(&mut self) -> String {
        self.until("\r\n\r\n").await
    }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(std::time::Duration::from_secs(60), future).await.unwrap()
}

#[tokio::test]
async fn a_chunked_response_loses_its_length_and_names_keep_their_usual_case() {
    let scene = Scene::new(Vec::new()).await;
    let (mut client, mut task, head) = scene.ask("GET /?a={b=\"c\"}>1 HTTP/1.1\r\nhost: shop.test\r\n\r\n").await;
    has_lines(&head, &["GET /?a={b=%22c%22}%3E1 HTTP/1.1", "Host: shop.test", "X-Forwarded-Proto: http"]);
    task.say("HTTP/1.1 200 OK\r\nlocation : /\r\ncontent-length: 2\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n").await;
    let head = client.head().await;
    has_lines(&head, &["Location: /", "Transfer-Encoding: chunked"]);
    assert!(!head.contains("Content-Length") && client.head().await.contains("hello"), "{head}");
}

#[tokio::test]
async fn interim_responses_pass_and_only_the_task_asks_for_the_body() {
    let scene = Scene::new(Vec::new()).await;
    let upload = "PUT / HTTP/1.1\r\nhost: shop.test\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\n";
    let (mut client, mut task, _) = scene.ask(upload).await;
    task.say("HTTP/1.1 100 Continue\r\n\r\n").await;
    has_lines(&client.head().await, &["HTTP/1.1 100 Continue"]);
    client.say("body").await;
    assert_eq!(task.until("body").await, "body");
    task.say(&format!("HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n{OK}")).await;
    has_lines(&client.head().await, &["HTTP/1.1 103 Early Hints", "Link: </a.css>"]);
    has_lines(&client.head().await, &["HTTP/1.1 200 OK"]);

    let scene = Scene::new(Vec::new()).await;
    let (mut client, mut task, _) = scene.ask(upload).await;
    task.say("HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n").await;
    has_lines(&client.head().await, &["HTTP/1.1 401 Unauthorized", "Connection: close"]);
}

#[tokio::test]
async fn an_early_answer_to_an_upload_arrives() {
    let scene = Scene::new(Vec::new()).await;
    for _ in 0..5 {
        let (mut client, mut task, _) =
            scene.ask("PUT / HTTP/1.1\r\nhost: shop.test\r\ncontent-length: 8000000\r\n\r\n").await;
        let body = "x".repeat(8_000_000);
        tokio::join!(client.say(&body), async {
            task.until("x").await;
            task.say("HTTP/1.1 413 Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await;
            drop(task);
        });
        assert!(client.head().await.starts_with("HTTP/1.1 413"));
    }
}

#[tokio::test]
async fn a_connection_is_not_used_after_the_time_that_the_task_announces() {
    let scene = Scene::new(Vec::new()).await;
    let (mut client, mut task, _) = scene.ask(GET).await;
    task.say("HTTP/1.1 200 OK\r\nkeep-alive: max=9, timeout=0\r\ncontent-length: 0\r\n\r\n").await;
    client.head().await;
    assert!(scene.ask("POST / HTTP/1.1\r\nhost: shop.test\r\n\r\n").await.2.starts_with("POST"));
}

#[tokio::test]
async fn a_connection_that_ntlm_has_logged_in_stays_with_its_visitor() {
    let scene = Scene::new(Vec::new()).await;
    let (mut ann, mut of_ann, _) =
        scene.ask("GET / HTTP/1.1\r\nhost: shop.test\r\nauthorization: NTLM a\r\n\r\n").await;
    of_ann.say(OK).await;
    ann.head().await;
    let (mut other, mut of_other, _) = scene.ask(GET).await;
    of_other.say(OK).await;
    other.head().await;
    ann.say("GET /mine HTTP/1.1\r\nhost: shop.test\r\n\r\n").await;
    assert!(of_ann.head().await.starts_with("GET /mine"));
}

#[tokio::test]
async fn the_log_has_the_cause_of_a_502() {
    let scene = Scene::new(Vec::new()).await;
    let (mut client, mut task, _) = scene.ask("PROPFIND /a?token=b HTTP/1.1\r\nhost: Shop.test\r\n\r\n").await;
    task.say("nonsense\r\n\r\n").await;
    assert!(client.head().await.starts_with("HTTP/1.1 502"));
    scene.bench.get("other.test/", &[]).await;
    let lines = scene.bench.proxy.log(&Query { domain: "shop.test".into(), ..Query::default() }).lines;
    let [(_, line)] = &lines[..] else { panic!("{lines:?}") };
    assert!(line.starts_with("127.0.0.1 \"PROPFIND http://shop.test/a HTTP/1.1\" 502 "), "{line}");
    assert!(
        line.contains("service=shop cause=\"task 5 at 127.0.0.5:") && line.contains("no valid response: "),
        "{line}"
    );
}

#[tokio::test]
async fn text_is_compressed_for_clients_that_accept_it() {
    let scene = Scene::new(vec![Middleware::Compress(Compression::default())]).await;
    for (accepted, kind, length, is_compressed) in [
        ("br, gzip", "text/html; charset=utf-8", 90_000, true),
        ("gzip;q=0, *", "text/html", 2_000, false),
        ("gzip", "image/png", 2_000, false),
        ("gzip", "text/html", 20, false),
    ] {
        let (page, mut client) = ("x".repeat(length), scene.bench.plain().await);
        let (response, ()) = tokio::join!(client.send(get("shop.test/", &[("accept-encoding", accepted)])), async {
            let mut task = scene.accept().await;
            task.head().await;
            let head = format!("connection: close\r\netag: \"a\"\r\ncontent-type: {kind}\r\ncontent-length: {length}");
            task.say(&format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{page}")).await;
        });
        let (head, body) = response.unwrap().into_parts();
        let mut body = body.collect().await.unwrap().to_bytes().to_vec();
        assert_eq!(head.headers.contains_key("content-encoding"), is_compressed, "{accepted} {kind}");
        if is_compressed {
            assert!(
                body.len() < 2_000 && head.headers["etag"] == "W/\"a\"" && head.headers["vary"] == "Accept-Encoding"
            );
            flate2::read::GzDecoder::new(&std::mem::take(&mut body)[..]).read_to_end(&mut body).unwrap();
        }
        assert!(body == page.as_bytes());
    }
}

#[tokio::test]
async fn parts_and_unchanged_responses_vary_like_the_compressed_one() {
    let scene = Scene::new(vec![Middleware::Compress(Compression::default())]).await;
    for rest in [
        "304 Not Modified\r\nvary: Origin\r\n\r\n",
        "206 Part\r\ncontent-type: text/html\r\ncontent-length: 1\r\n\r\nx",
    ] {
        let (mut client, mut task, _) =
            scene.ask("GET / HTTP/1.1\r\nhost: shop.test\r\naccept-encoding: gzip\r\n\r\n").await;
        task.say(&format!("HTTP/1.1 {}", rest.replacen("\r\n", "\r\nconnection: close\r\n", 1))).await;
        let head = client.head().await;
        assert!(head.contains("Vary: Accept-Encoding") && !head.contains("Content-Encoding"), "{head}");
    }
}

#[tokio::test]
async fn a_post_without_a_body_gets_a_length() {
    let scene = Scene::new(Vec::new()).await;
    has_lines(&scene.ask("POST / HTTP/1.1\r\nhost: shop.test\r\n\r\n").await.2, &["Content-Length: 0"]);
}
