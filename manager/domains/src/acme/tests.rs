//! Tests of the client over HTTP, against a server with prepared answers.

use std::sync::Mutex;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rswarm_types::edge::table::Confidential;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

/// A request: its lines up to the body in lower case, and its JSON or, if that is signed, the payload.
type Request = (String, Value);

/// Runs `client` with the URL of a server, and returns the requests other than those for the directory and for nonces.
/// `answer` returns the status, optionally followed by headers, and the body.
async fn serve(answer: impl Fn(&Request) -> (&'static str, Value), client: impl AsyncFnOnce(Access)) -> Vec<Request> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let base = format!("http://{}", listener.local_addr().expect("an address"));
    let requests = Mutex::new(Vec::new());
    let server = async {
        loop {
            let mut stream = BufReader::new(listener.accept().await.expect("a connection").0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut head).await.expect("a request"), 0);
            }
            let head = head.to_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            stream.read_exact(&mut body).await.expect("a body");
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            let payload = body["payload"].as_str().and_then(|payload| URL_SAFE_NO_PAD.decode(payload).ok());
            let request = (head, payload.map_or(body, |json| serde_json::from_slice(&json).unwrap_or_default()));
            let (status, body) = if request.0.contains(" /directory ") {
                let url = |path: &str| format!("{base}/{path}");
                let meta = json!({"profiles": {"shortlived": ""}});
                (
                    "200 OK",
                    json!({"newNonce": url("directory"), "newOrder": url("order"), "renewalInfo": url("ari/"), "meta": meta}),
                )
            } else {
                requests.lock().expect("no panic").push(request.clone());
                answer(&request)
            };
            let reply = format!("HTTP/1.1 {status}\r\nReplay-Nonce: n\r\nConnection: close\r\n\r\n{body}");
            stream.write_all(reply.as_bytes()).await.expect("the client listens");
        }
    };
    let mut access = Access::default();
    (access.account.directory, access.account.url) = (format!("{base}/directory"), format!("{base}/account"));
    access.account.key = pki::new_key().expect("a key");
    access.dns = Confidential(format!("hook={}/dns/\nwait=5s", base.replace("//", "//u:p@")).as_bytes().into());
    tokio::select! {
        () = server => {}
        () = client(access) => {}
    }
    requests.into_inner().expect("no panic")
}

#[tokio::test]
async fn a_renewal_names_its_profile_and_the_old_certificate_unless_the_authority_refuses_that() {
    let answer = |(_, order): &Request| match order.get("replaces") {
        Some(_) => ("409 Conflict", json!({"type": "urn:ietf:params:acme:error:alreadyReplaced"})),
        None => ("201 Created\r\nLocation: first", json!({})),
    };
    let requests = serve(answer, async |mut access| {
        access.settings.profile = "unknown".into();
        let refusal = Acme::default().open_order(&access, "a.org", "").await.expect_err("no such profile");
        assert!(refusal.reason.contains("--acme-profile"), "{refusal:?}");
        access.settings.profile = "shortlived".into();
        assert_eq!(Acme::default().open_order(&access, "a.org", "aki.serial").await, Ok("first".into()));
    })
    .await;
    let asked: Vec<_> = requests.iter().map(|(_, order)| (text(&order["profile"]), text(&order["replaces"]))).collect();
    assert_eq!(asked, [("shortlived", "aki.serial"), ("shortlived", "")]);
}

#[tokio::test]
async fn a_rate_limit_says_when_to_try_again() {
    let problem = json!({"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many"});
    serve(
        |_| ("429 Too Many Requests\r\nRetry-After: 7200", problem.clone()),
        async |access| {
            let error = Acme::default().open_order(&access, "a.org", "aki.serial").await.expect_err("limited");
            assert_eq!((error.kind, error.retry_after), (ErrorKind::RateLimited, Some(Duration::from_secs(7_200))));
            assert_eq!(error.reason, "the authority answers: too many");
        },
    )
    .await;
}

#[tokio::test]
async fn the_renewal_window_is_read() {
    let advice = json!({"suggestedWindow": {"start": "1970-01-01T00:00:01Z", "end": "1970-01-01T01:00:02.5+01:00"}});
    let requests = serve(
        |_| ("200 OK", advice.clone()),
        async |access| {
            let window = Acme::default().renewal_window(&access, "aki.serial").await;
            assert_eq!(window, Ok((Some((TimestampMs(1_000), TimestampMs(2_500))), None)));
        },
    )
    .await;
    assert!(requests[0].0.starts_with("get /ari/aki.serial "), "{requests:?}");
}

#[tokio::test]
async fn the_hook_gets_the_record_with_the_password_from_its_url() {
    let requests = serve(
        |_| ("200 OK", Value::Null),
        async |access| {
            let acme = Acme { resolvers: Some(Vec::new()), ..Acme::default() };
            for is_set in [true, false] {
                assert_eq!(acme.set_record(&access, "*.a.org", "abc", is_set).await, Ok(Duration::from_secs(5)));
            }
        },
    )
    .await;
    let record = json!({"fqdn": "_acme-challenge.a.org.", "value": "ungWv48Bz-pBQUDeXa4iI7ADYaOWF3qctBD_YfIAFa0"});
    for ((head, body), path) in requests.iter().zip(["post /dns/present ", "post /dns/cleanup "]) {
        assert!(
            head.starts_with(path) && head.contains("authorization: basic dtpw") && *body == record,
            "{head}{body}"
        );
    }
    assert_eq!(requests.len(), 2);
}
