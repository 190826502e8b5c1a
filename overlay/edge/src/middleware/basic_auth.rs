//! Login with a user name and a password (RFC 7617).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Mutex;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use ring::hmac;
use ring::rand::SystemRandom;
use rswarm_types::edge::htpasswd::{self, Hash};
use rswarm_types::edge::table::BasicAuth;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::header_name;
use super::htpasswd::verify;
use super::turns::Turns;
use crate::body::{Download, text};
use crate::limits::{PASSWORD_KEPT, PASSWORD_WAIT, PASSWORDS_MAX};
use crate::{headers, lock};

pub struct Login {
    users: Vec<(String, Hash)>,
    challenge: HeaderValue,
    removes_header: bool,
    user_header: Option<HeaderName>,
    key: hmac::Key,
    turns: Turns,
    /// Keyed hashes of correct credentials, with the time of their check.
    accepted: Mutex<HashMap<Vec<u8>, Instant>>,
}

impl Login {
    pub fn new(auth: &BasicAuth) -> Result<Self, String> {
        let realm = if auth.realm.is_empty() { "rswarm".to_owned() } else { auth.realm.replace(['"', '\\'], "") };
        Ok(Self {
            users: htpasswd::parse(&auth.users.0)?,
            challenge: format!("Basic realm=\"{realm}\"").parse().map_err(|_| format!("invalid realm {realm:?}"))?,
            removes_header: auth.removes_header,
            user_header: Some(&*auth.user_header).filter(|name| !name.is_empty()).map(header_name).transpose()?,
            key: hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).map_err(|_| "no random numbers")?,
            turns: Turns::new(),
            accepted: Mutex::default(),
        })
    }

    /// Returns a response unless the request has correct credentials.
    pub async fn check(&self, headers: &mut HeaderMap, client: IpAddr) -> Option<Response<Download>> {
        let credentials = credentials(headers).unwrap_or_default();
        let Some(colon) = credentials.iter().position(|byte| *byte == b':') else { return Some(self.refusal()) };
        match self.is_correct(&credentials, colon, client).await {
            Some(true) => {}
            Some(false) => return Some(self.refusal()),
            None => return Some(text(StatusCode::TOO_MANY_REQUESTS, "too many logins; try again\n")),
        }
        // The task must not find a second, unchecked user.
        if let Some(checked) = headers.remove(AUTHORIZATION).filter(|_| !self.removes_header) {
            headers.insert(AUTHORIZATION, checked);
        }
        if let Some(name) = &self.user_header {
            headers::remove_if(headers, |other| headers::is_like(other, name));
            headers.extend(HeaderValue::from_bytes(&credentials[..colon]).map(|user| (name.clone(), user)));
        }
        None
    }

    /// Checks `NAME:PASSWORD`. Returns `None` if too many other checks are waiting.
    async fn is_correct(&self, credentials: &[u8], colon: usize, client: IpAddr) -> Option<bool> {
        let tag = hmac::sign(&self.key, credentials).as_ref().to_vec();
        let is_accepted = || lock(&self.accepted).get(&tag).is_some_and(|at| at.elapsed() < PASSWORD_KEPT);
        if is_accepted() {
            return Some(true);
        }
        let permit = timeout(PASSWORD_WAIT, self.turns.take(client)).await.ok()?;
        if is_accepted() {
            return Some(true);
        }
        let user = self.users.iter().find(|(name, _)| name.as_bytes() == &credentials[..colon]);
        // Check a hash for an unknown user too, so that the time of the answer does not reveal which users exist.
        let Some((_, hash)) = user.or(self.users.first()).cloned() else { return Some(false) };
        let password = credentials[colon + 1..].to_vec();
        // The thread keeps the permit, because it goes on if the client disconnects.
        let (is_same, _permit) = spawn_blocking(move || (verify(&hash, &password), permit)).await.ok()?;
        if is_same && user.is_some() {
            let mut accepted = lock(&self.accepted);
            if accepted.len() >= PASSWORDS_MAX {
                accepted.clear();
            }
            accepted.insert(tag, Instant::now());
        }
        Some(is_same && user.is_some())
    }

    fn refusal(&self) -> Response<Download> {
        let mut response = text(StatusCode::UNAUTHORIZED, "log in with a user name and a password\n");
        response.headers_mut().insert(WWW_AUTHENTICATE, self.challenge.clone());
        response
    }
}

fn credentials(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))
}
