//! Calls the API of another Docker engine.

use std::io;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use crate::errors::{Error, Result};
use crate::host::Host;

/// Maximum time to wait for an answer. Docker lists even a large swarm within this time.
pub const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// Maximum size of an answer, in bytes. It is large because configs include their content.
const ANSWER_MAX: u64 = 256 << 20;
const HEAD_MAX: u64 = 64 << 10;

pub async fn get(from: &Host, path: &str) -> Result<Value> {
    call(from, ("GET", path), &Value::Null, ANSWER_WAIT).await
}

/// Like [`get`], but returns `None` if Docker has no such object.
pub async fn find(from: &Host, path: &str) -> Result<Option<Value>> {
    let request = ("GET", path);
    let answer = async {
        match send(from, request, &Value::Null).await {
            Ok(Answer { status: 404, .. }) => Ok(None),
            other => read(from, request, other).await.map(Some),
        }
    };
    timeout(ANSWER_WAIT, answer).await.map_err(|_| Error::Failed(problem(from, request, "no answer")))?
}

pub async fn post(to: &Host, path: &str, body: &Value) -> Result<Value> {
    call(to, ("POST", path), body, ANSWER_WAIT).await
}

/// Returns the JSON of the answer, or null if it has no body.
///
/// # Errors
/// Docker's statuses 404 and 409 become [`Error::NotFound`] and [`Error::Conflict`], except for a `GET`.
pub async fn call(host: &Host, request: (&str, &str), body: &Value, patience: Duration) -> Result<Value> {
    let answer = async { read(host, request, send(host, request, body).await).await };
    timeout(patience, answer).await.map_err(|_| Error::Failed(problem(host, request, "no answer")))?
}

/// Returns the body of a large answer as a stream.
pub async fn download(from: &Host, path: &str) -> Result<Box<dyn AsyncRead + Send + Unpin>> {
    // Docker writes an image's whole archive to its disk before it answers.
    const PATIENCE: Duration = Duration::from_secs(3_600);
    let request = ("GET", path);
    match timeout(PATIENCE, send(from, request, &Value::Null)).await {
        Ok(Ok(Answer { status: 200, body })) => Ok(body),
        Ok(other) => read(from, request, other).await.and(Err(Error::Failed(problem(from, request, "no content")))),
        Err(_) => Err(Error::Failed(problem(from, request, "no answer"))),
    }
}

struct Answer {
    status: u16,
    body: Box<dyn AsyncRead + Send + Unpin>,
}

async fn send(host: &Host, (method, path): (&str, &str), body: &Value) -> io::Result<Answer> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let headers = format!("Host: docker\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    let mut stream = host.open().await?;
    // HTTP/1.0 closes the connection after the answer, which marks its end.
    stream.write_all(format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    let (mut reader, mut head) = (BufReader::new(stream).take(HEAD_MAX), String::new());
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).await? > 0 {}
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok(Answer {
        status: status.ok_or_else(|| io::Error::other("its answer is not HTTP"))?,
        body: Box::new(reader.into_inner()),
    })
}

async fn read(host: &Host, request: (&str, &str), answer: io::Result<Answer>) -> Result<Value> {
    let failed = |why: String| Error::Failed(problem(host, request, &why));
    let Answer { status, body } = answer.map_err(|error| failed(error.to_string()))?;
    let mut bytes = Vec::new();
    body.take(ANSWER_MAX).read_to_end(&mut bytes).await.map_err(|error| failed(error.to_string()))?;
    let is_change = request.0 != "GET";
    let value = match is_change && bytes.is_empty() {
        true => Value::Null,
        false => serde_json::from_slice(&bytes).map_err(|error| failed(format!("answer {status}: {error}")))?,
    };
    let why = value["message"].as_str().map_or_else(|| format!("answer {status}"), str::to_owned);
    match status {
        200..300 | 304 => Ok(value),
        404 if is_change => Err(Error::NotFound(problem(host, request, &why))),
        409 if is_change => Err(Error::Conflict(problem(host, request, &why))),
        _ => Err(failed(why)),
    }
}

fn problem(host: &Host, (method, path): (&str, &str), why: &str) -> String {
    match method {
        "GET" => format!("cannot read {path} from {host}: {why}"),
        _ => format!("Docker at {host} has failed to {method} {path}: {why}"),
    }
}
