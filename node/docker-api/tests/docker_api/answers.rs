//! Tests responses that do not depend on the daemon: headers, versions, and errors in Docker's format.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use rswarm_docker_api::{Engine, serve};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

async fn ask(socket: &Path, request: &str) -> String {
    let (line, body) = request.split_once('\n').unwrap_or((request, ""));
    let mut stream = UnixStream::connect(socket).await.unwrap();
    let length = body.len();
    let text = format!(
        "{line} HTTP/1.1\r\nHost: api.moby.localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn headers_and_errors_match_dockers() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("docker.sock");
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    // No daemon listens on this socket.
    let engine = Engine::new(&folder.path().join("rswarm.sock"), tasks.clone(), stop.clone());
    tasks.spawn(serve(engine, UnixListener::bind(&socket).unwrap()));
    let large = format!("POST /volumes/create\n{}", " ".repeat(7 << 20));
    for (request, code, words) in [
        (large.as_str(), 413, "its body may have up to 4194304 bytes"),
        ("GET /system/df?type=volume&type=tape", 400, "unknown object type: tape"),
        ("POST /containers/box/wait?condition=gone", 400, r#"invalid condition: \"gone\""#),
        ("HEAD /_ping", 200, "api-version: 1.54\r\n"),
        ("GET /_ping", 200, "\r\n\r\nOK"),
        ("GET /v1.24/_ping", 200, "builder-version: 2\r\n"),
        (
            "GET /v1.99/info",
            400,
            r#"{"message":"client version 1.99 is too new. Maximum supported API version is 1.54"}"#,
        ),
        ("GET /v1.20/info", 400, "1.20 is too old"),
        ("GET /nothing", 404, r#"{"message":"page not found"}"#),
        ("PATCH /v1.43/services", 404, "page not found"),
        ("POST /services/web/update", 400, "invalid service version '': strconv.ParseUint"),
        ("POST /volumes/create\n{}", 400, "unsupported Content-Type header (): must be 'application/json'"),
        ("GET /networks?filters=%7B%22bogus%22%3A%5B%5D%7D", 400, "invalid filter 'bogus'"),
        ("POST /v1.43/build?squash=1", 501, "the build option squash is not supported"),
        ("POST /v1.43/build?labels=x", 400, "invalid value for labels"),
        ("POST /v1.43/build?version=3", 400, "invalid value for version"),
        ("POST /build/cancel", 400, "build ID not provided"),
        ("POST /grpc", 400, "/grpc needs the header"),
        ("GET /plugins", 200, "[]"),
    ] {
        let answer = ask(&socket, request).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {code} ")) && answer.contains(words), "{request:.99}: {answer}");
        assert!(answer.contains("ostype: linux\r\n"), "{request:.99}: {answer}");
        assert!(answer.contains("server: Docker/29.3.0 (linux)\r\n"), "{request:.99}: {answer}");
    }
    stop.cancel();
    tasks.close();
    tasks.wait().await;
}
