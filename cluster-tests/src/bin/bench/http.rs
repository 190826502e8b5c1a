//! Small HTTP client for Docker's socket, with one request per connection.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

/// Time limit for a request. It is longer than the daemon's own limit.
const TIMEOUT: Duration = Duration::from_secs(25);

/// Sends a request. The answer must be successful and contain JSON.
pub fn ask(socket: &Path, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
    match fetch(socket, method, path, body)?.trim_ascii() {
        [] => Ok(Value::Null),
        text => serde_json::from_slice(text).with_context(|| format!("{method} {path}: no JSON")),
    }
}

/// Like [`ask`], without parsing the answer.
pub fn fetch(socket: &Path, method: &str, path: &str, body: Option<&Value>) -> Result<Vec<u8>> {
    let mut stream = UnixStream::connect(socket).with_context(|| format!("cannot connect to {}", socket.display()))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let body = body.map(Value::to_string).unwrap_or_default();
    // With HTTP/1.0, the answer is not chunked and ends with the connection.
    let head = format!(
        "{method} {path} HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), body.as_bytes()].concat())?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let end = answer.windows(4).position(|part| part == b"\r\n\r\n").context("the answer ends within its head")?;
    let head: String = answer.drain(..end).map(char::from).collect();
    let status = head.split(' ').nth(1).unwrap_or_default();
    if !status.starts_with('2') {
        bail!("{method} {path}: {status}: {}", String::from_utf8_lossy(&answer).trim());
    }
    Ok(answer)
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
