//! Small HTTP client for the APIs of the measured systems.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// Time limit for a request. It is longer than the daemon's own limit.
pub const TIMEOUT: Duration = Duration::from_secs(25);

pub trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

/// Stays open as long as the answers name their length.
pub struct Connection(pub BufReader<Box<dyn Stream>>);

pub fn connect(socket: &Path) -> Result<Connection> {
    let stream = UnixStream::connect(socket).with_context(|| format!("cannot connect to {}", socket.display()))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(Connection(BufReader::new(Box::new(stream))))
}

/// Like [`Connection::ask`], with a new connection.
pub fn ask(socket: &Path, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
    connect(socket)?.ask(method, path, body)
}

/// Like [`Connection::fetch`], with a new connection.
pub fn fetch(socket: &Path, method: &str, path: &str, body: Option<&Value>) -> Result<Vec<u8>> {
    connect(socket)?.fetch(method, path, body)
}

impl Connection {
    /// Sends a request. The answer must be successful and contain JSON.
    pub fn ask(&mut self, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
        match self.fetch(method, path, body)?.trim_ascii() {
            [] => Ok(Value::Null),
            text => serde_json::from_slice(text).with_context(|| format!("{method} {path}: no JSON")),
        }
    }

    /// Like [`Self::ask`], without parsing the answer.
    pub fn fetch(&mut self, method: &str, path: &str, body: Option<&Value>) -> Result<Vec<u8>> {
        let body = body.map(Value::to_string).unwrap_or_default();
        // With HTTP/1.0, the answer is not chunked. Without a length, it ends with the connection.
        let head =
            "HTTP/1.0\r\nHost: docker\r\nConnection: keep-alive\r\nContent-Type: application/json\r\nContent-Length:";
        self.0.get_mut().write_all(format!("{method} {path} {head} {}\r\n\r\n{body}", body.len()).as_bytes())?;
        let lines = self.0.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let head: Vec<String> = lines.map(|line| Ok(line?.to_ascii_lowercase())).collect::<Result<_>>()?;
        let status = head.first().and_then(|line| line.split(' ').nth(1)).context("the server has not answered")?;
        let length = head.iter().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
        let mut answer = Vec::new();
        self.0.by_ref().take(if status == "204" { 0 } else { length.unwrap_or(u64::MAX) }).read_to_end(&mut answer)?;
        ensure!(status.starts_with('2'), "{method} {path}: {status}: {}", String::from_utf8_lossy(&answer).trim());
        Ok(answer)
    }
}

/// Encodes a value for the query of a URL.
pub fn quoted(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_is_quoted_for_a_url() {
        assert_eq!(quoted(r#"{"a":1}"#), "%7B%22a%22%3A1%7D");
    }
}
