//! Reads an authority's answers: their delays and error documents (RFC 8555, sections 6.6 and 6.7).

use std::time::{Duration, SystemTime};

use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde_json::Value;

use super::text;
use crate::certificates::plan::WEEK;
use crate::certificates::{AcmeError, ErrorKind, RetryAfter};

/// Maximum length of the part of a body that an error shows, in characters.
const EXCERPT_LENGTH_MAX: usize = 200;

/// Answer of the authority or of the DNS hook.
pub struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn json(&self) -> Result<Value, AcmeError> {
        serde_json::from_slice(&self.body)
            .map_err(|_| "the authority's answer is not JSON; check --acme-directory".to_owned().into())
    }

    pub fn location(&self) -> Result<String, AcmeError> {
        let location = self.header("location").filter(|url| !url.is_empty()).map(String::from);
        location.ok_or_else(|| "the authority's answer has no Location".to_owned().into())
    }

    pub fn nonce(&self) -> Option<String> {
        self.header("replay-nonce").map(String::from)
    }

    /// Returns the type of the error without its prefix; empty = none.
    pub fn problem(&self) -> String {
        problem_type(&self.json().ok().filter(|_| !self.status.is_success()).unwrap_or_default()).to_owned()
    }

    /// Converts an error document to an error.
    pub fn checked(self) -> Result<Self, AcmeError> {
        if self.status.is_success() { Ok(self) } else { Err(self.error()) }
    }

    /// Returns the error in an answer that is no success.
    pub fn error(&self) -> AcmeError {
        let (problem, retry_after) = (self.problem(), self.retry_after());
        let detail = self.json().ok().and_then(|document| describe(&document)).unwrap_or_else(|| self.summary());
        let advice = match problem.as_str() {
            "externalAccountRequired" => "; set --acme-eab",
            "invalidContact" | "unsupportedContact" => "; check --acme-email",
            "invalidProfile" => "; check --acme-profile",
            _ => "",
        };
        let kind = match problem.as_str() {
            "accountDoesNotExist" => ErrorKind::AccountUnknown,
            "badCSR" | "badPublicKey" | "invalidProfile" => ErrorKind::OrderEnded,
            _ if self.status.is_server_error() || self.status == StatusCode::REQUEST_TIMEOUT => ErrorKind::Transient,
            _ if problem == "rateLimited" || self.status == StatusCode::TOO_MANY_REQUESTS => ErrorKind::RateLimited,
            _ => ErrorKind::Refused,
        };
        // Most limits with the status 429 concern one name or one registered domain.
        let is_for_all = self.status == StatusCode::SERVICE_UNAVAILABLE;
        AcmeError { kind, reason: format!("the authority answers: {detail}{advice}"), retry_after, is_for_all }
    }

    /// Returns the status, and the start of the body unless it is a web page.
    pub fn summary(&self) -> String {
        let body = String::from_utf8_lossy(&self.body);
        match body.trim() {
            body if body.is_empty() || body.starts_with('<') => self.status.to_string(),
            body => format!("{}: {}", self.status, body.chars().take(EXCERPT_LENGTH_MAX).collect::<String>()),
        }
    }

    /// Reads `Retry-After` as seconds or as a date (RFC 9110, section 10.2.3). The result is at most a week.
    pub fn retry_after(&self) -> RetryAfter {
        let value = self.header("retry-after").filter(|value| !value.is_empty())?;
        let delay = if value.bytes().all(|byte| byte.is_ascii_digit()) {
            value.parse().map_or(WEEK, Duration::from_secs)
        } else {
            // The date comes from the server's clock, which may differ from ours.
            let now = self.header("date").and_then(|date| httpdate::parse_http_date(date).ok());
            let until = httpdate::parse_http_date(value).ok()?;
            until.duration_since(now.unwrap_or_else(SystemTime::now)).unwrap_or_default()
        };
        Some(delay.min(WEEK))
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok().map(str::trim)
    }
}

/// Returns the type of an error document without its prefix.
pub fn problem_type(document: &Value) -> &str {
    text(&document["type"]).rsplit(':').next().unwrap_or_default()
}

/// Returns all that an error document says, with its subproblems and its link; `None` = it is no such document.
pub fn describe(document: &Value) -> Option<String> {
    let own = |document: &Value| {
        let texts = [text(&document["detail"]), text(&document["title"]), problem_type(document)];
        texts.into_iter().find(|text| !text.is_empty()).map(String::from)
    };
    let mut description = own(document)?;
    for part in document["subproblems"].as_array().into_iter().flatten().filter_map(own) {
        if !description.contains(&part) {
            description = format!("{description}; {part}");
        }
    }
    match text(&document["instance"]) {
        link if link.starts_with("http") => Some(format!("{description}; see {link}")),
        _ => Some(description),
    }
}
