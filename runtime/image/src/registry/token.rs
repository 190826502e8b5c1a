//! Authenticates requests to registries with passwords and tokens.
//!
//! A token gives access to one repository for a few minutes. A pull can take longer, so expired tokens are replaced and
//! the request is repeated.

use std::sync::Arc;

use reqwest::header::CONTENT_TYPE;
use reqwest::{RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use tokio::sync::Mutex;

use crate::auth::RegistryAuth;
use crate::limits::ANSWER_MAX;
use crate::registry::endpoint::{Endpoint, challenge, retry_after};
use crate::registry::error::{RegistryError, words};

const CLIENT_ID: &str = "rswarm";

/// Authentication method that a registry requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    Basic,
    Bearer { realm: String, service: Option<String>, scope: Option<String> },
}

impl Challenge {
    /// Parses a `WWW-Authenticate` header such as `Bearer realm="…",service="…"`, which can contain several challenges.
    pub(crate) fn read_all(value: &str) -> Vec<Self> {
        let (mut found, mut rest) = (Vec::new(), value.trim());
        while let Some((challenge, after)) = Self::read(rest) {
            found.extend(challenge);
            rest = after;
        }
        found
    }

    /// Parses the first challenge, and returns it with the rest of the header. Unknown kinds return `None`.
    fn read(text: &str) -> Option<(Option<Self>, &str)> {
        let text = text.trim_start_matches([',', ' ']);
        let end = text.find([' ', ',']).unwrap_or(text.len());
        let (scheme, mut rest) = text.split_at(end);
        if scheme.is_empty() {
            return None;
        }
        let (mut realm, mut service, mut scope) = (None, None, None);
        loop {
            let parameters = rest.trim_start_matches([',', ' ']);
            // A word that is followed by a space instead of "=" starts the next challenge.
            let Some((key, after)) = parameters.split_once('=').filter(|(key, _)| !key.trim().contains([' ', ',']))
            else {
                break;
            };
            let (value, after) = match after.trim_start().strip_prefix('"') {
                Some(quoted) => quoted.split_once('"')?,
                None => after.split_at(after.find(',').unwrap_or(after.len())),
            };
            let value = Some(value.trim().to_owned());
            match key.trim().to_ascii_lowercase().as_str() {
                "realm" => realm = value,
                "service" => service = value,
                "scope" => scope = value,
                _ => {}
            }
            rest = after;
        }
        let challenge = match scheme.to_ascii_lowercase().as_str() {
            "basic" => Some(Self::Basic),
            "bearer" => realm.map(|realm| Self::Bearer { realm, service, scope }),
            _ => None,
        };
        Some((challenge, rest))
    }
}

#[derive(Deserialize)]
struct TokenAnswer {
    token: Option<String>,
    access_token: Option<String>,
    /// New identity token, if the old one can only be used once.
    refresh_token: Option<String>,
}

/// Credentials of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    Nothing,
    Password(Arc<(String, String)>),
    Token(Arc<str>),
}

impl Pass {
    pub(crate) fn show(&self, request: RequestBuilder) -> RequestBuilder {
        match self {
            Self::Nothing => request,
            Self::Password(pair) => request.basic_auth(&pair.0, Some(&pair.1)),
            Self::Token(token) => request.bearer_auth(token),
        }
    }
}

/// The permissions that a token gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// No permissions: the token only proves that the credentials are valid.
    Login,
    /// For example `repository:library/nginx:pull`.
    Known(String),
    /// For mirrors, which can store a repository under another name: the scope that the server requests when it rejects
    /// a request. This value is used only if the server does not request a scope.
    Named(String),
}

/// Provides credentials for requests with one scope, and renews them when they expire.
pub(crate) struct Passes {
    auth: Option<RegistryAuth>,
    scope: Scope,
    state: Mutex<State>,
}

struct State {
    challenge: Option<Challenge>,
    token: Option<Arc<str>>,
    /// The latest identity token of the service, which replaces the original one.
    identity: Option<String>,
}

fn protocol(endpoint: &Endpoint, answer: &str) -> RegistryError {
    RegistryError::Protocol { registry: endpoint.registry.clone(), answer: answer.to_owned() }
}

impl Passes {
    pub(crate) fn new(endpoint: &Endpoint, auth: Option<&RegistryAuth>, scope: Scope) -> Self {
        // The response to the first request does not name the scope of a repository, so wait for a rejected request.
        let challenge = endpoint.greeting.1.clone().filter(|_| !matches!(scope, Scope::Named(_)));
        let state = Mutex::new(State { challenge, token: None, identity: None });
        Self { auth: auth.cloned(), scope, state }
    }

    /// Returns the credentials for the next request.
    pub(crate) async fn current(&self, endpoint: &Endpoint) -> Result<Pass, RegistryError> {
        let mut state = self.state.lock().await;
        if let Some(RegistryAuth::RegistryToken(token)) = &self.auth {
            return Ok(Pass::Token(token.as_str().into()));
        }
        match (&state.challenge, &self.auth) {
            (None, _) | (Some(Challenge::Basic), None) => Ok(Pass::Nothing),
            (Some(Challenge::Basic), Some(RegistryAuth::Password { username, password })) => {
                Ok(Pass::Password(Arc::new((username.clone(), password.clone()))))
            }
            (Some(Challenge::Basic), Some(_)) => {
                Err(protocol(endpoint, "it does not support identity tokens: log in with a username and a password"))
            }
            (Some(Challenge::Bearer { .. }), _) => {
                let token = match &state.token {
                    Some(token) => Arc::clone(token),
                    None => self.fetch(endpoint, &mut state).await?,
                };
                state.token = Some(Arc::clone(&token));
                Ok(Pass::Token(token))
            }
        }
    }

    /// Renews the credentials after a request was rejected. Returns whether there are new ones to try.
    pub(crate) async fn renew(&self, refused: &Pass, answer: &reqwest::Response) -> bool {
        let mut state = self.state.lock().await;
        if matches!(self.auth, Some(RegistryAuth::RegistryToken(_))) {
            return false;
        }
        if let Some(challenge) = challenge(answer.headers()) {
            state.challenge = Some(challenge);
        }
        match (refused, &state.token) {
            // Another request has already renewed the token.
            (Pass::Token(old), Some(token)) if old != token => true,
            (Pass::Token(_), _) => {
                state.token = None;
                true
            }
            // The request had no credentials, because it was sent before the registry asked for them.
            (Pass::Nothing, _) => match &state.challenge {
                Some(Challenge::Bearer { .. }) => true,
                Some(Challenge::Basic) => self.auth.is_some(),
                None => false,
            },
            (Pass::Password(_), _) => false,
        }
    }

    async fn fetch(&self, endpoint: &Endpoint, state: &mut State) -> Result<Arc<str>, RegistryError> {
        let Some(Challenge::Bearer { realm, service, scope }) = &state.challenge else {
            return Err(protocol(endpoint, "it has no token service"));
        };
        // As in Docker, ask a registry only for the known scope. Some registries name a placeholder in their first
        // response, and reject requests for tokens that contain it.
        let scopes: Vec<&str> = match (&self.scope, scope) {
            (Scope::Login, _) => Vec::new(),
            (Scope::Named(_), Some(named)) => named.split(' ').collect(),
            (Scope::Known(known) | Scope::Named(known), _) => vec![known],
        };
        let service = service.iter().map(|service| ("service", service.as_str()));
        let request = if let Some(RegistryAuth::IdentityToken(token)) = &self.auth {
            let token = state.identity.as_ref().unwrap_or(token);
            let scopes = scopes.join(" ");
            let fixed = [("grant_type", "refresh_token"), ("refresh_token", token.as_str()), ("client_id", CLIENT_ID)];
            let form: Vec<_> =
                fixed.into_iter().chain(service).chain((!scopes.is_empty()).then_some(("scope", &*scopes))).collect();
            // Form data is encoded like the query of a URL.
            let encoded =
                Url::parse_with_params("http://form/", &form).ok().and_then(|url| url.query().map(str::to_owned));
            let url = realm_url(endpoint, realm, &[])?;
            let request = endpoint.http.post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            request.body(encoded.unwrap_or_default())
        } else {
            let scopes = scopes.into_iter().map(|scope| ("scope", scope));
            let mut query: Vec<_> = service.chain(scopes).collect();
            if let Some(RegistryAuth::Password { username, password }) = &self.auth {
                query.extend([("account", username.as_str()), ("client_id", CLIENT_ID)]);
                endpoint.http.get(realm_url(endpoint, realm, &query)?).basic_auth(username, Some(password))
            } else {
                endpoint.http.get(realm_url(endpoint, realm, &query)?)
            }
        };
        let answer = read_token(endpoint, request).await?;
        state.identity = answer.refresh_token.filter(|token| !token.is_empty()).or(state.identity.take());
        // Harbor sends both fields, and leaves one of them empty.
        let token = [answer.access_token, answer.token].into_iter().flatten().find(|token| !token.is_empty());
        token.map(Into::into).ok_or_else(|| protocol(endpoint, "its token service answered without a token"))
    }
}

async fn read_token(endpoint: &Endpoint, request: RequestBuilder) -> Result<TokenAnswer, RegistryError> {
    let answer = request.send().await.map_err(|error| endpoint.failed(&error))?;
    let (status, retry_after_s) = (answer.status(), retry_after(answer.headers()));
    let body = endpoint.body(answer, ANSWER_MAX).await?;
    if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::BAD_REQUEST) {
        return Err(RegistryError::LoginRefused { registry: endpoint.registry.clone(), answer: words(&body) });
    }
    if !status.is_success() {
        return Err(RegistryError::Answer {
            reference: "a token".to_owned(),
            registry: endpoint.registry.clone(),
            status: status.as_u16(),
            answer: words(&body),
            retry_after_s,
        });
    }
    serde_json::from_slice(&body).map_err(|_| protocol(endpoint, "its token service answered without a token"))
}

/// Builds the URL of the token service. For a registry with HTTPS, the service must also use HTTPS, because the request
/// contains the password.
fn realm_url(endpoint: &Endpoint, realm: &str, parameters: &[(&str, &str)]) -> Result<Url, RegistryError> {
    let url = Url::parse_with_params(realm, parameters)
        .map_err(|_| protocol(endpoint, "its token service has no valid address"))?;
    if endpoint.may_lead_to(&url) { Ok(url) } else { Err(protocol(endpoint, "its token service does not use HTTPS")) }
}

/// Checks credentials with a registry. A registry without authentication accepts all.
pub(crate) async fn check(endpoint: &Endpoint, auth: &RegistryAuth) -> Result<(), RegistryError> {
    match &endpoint.greeting {
        (StatusCode::OK, _) => return Ok(()),
        (StatusCode::NOT_FOUND, _) => {
            return Err(protocol(endpoint, "it does not speak the registry protocol (404 for /v2/)"));
        }
        (StatusCode::UNAUTHORIZED, None) if !matches!(auth, RegistryAuth::RegistryToken(_)) => {
            return Err(protocol(endpoint, "it requires an unsupported type of authentication"));
        }
        _ => {}
    }
    let pass = Passes::new(endpoint, Some(auth), Scope::Login).current(endpoint).await?;
    let request = pass.show(endpoint.http.get(format!("{}/v2/", endpoint.base)));
    let answer = request.send().await.map_err(|error| endpoint.failed(&error))?;
    let (status, retry_after_s) = (answer.status(), retry_after(answer.headers()));
    if status.is_success() {
        return Ok(());
    }
    let body = endpoint.body(answer, ANSWER_MAX).await.unwrap_or_default();
    let (registry, answer) = (endpoint.registry.clone(), words(&body));
    Err(match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => RegistryError::LoginRefused { registry, answer },
        _ => {
            let (reference, status) = ("/v2/".to_owned(), status.as_u16());
            RegistryError::Answer { reference, registry, status, answer, retry_after_s }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_read_with_and_without_quotes() {
        let bearer = |realm: &str, service: Option<&str>| Challenge::Bearer {
            realm: realm.into(),
            service: service.map(Into::into),
            scope: None,
        };
        for (value, expected) in [
            (
                r#"Bearer realm="https://a/token",service="b, c",error="x""#,
                vec![bearer("https://a/token", Some("b, c"))],
            ),
            ("bearer realm=https://a/token , service=b", vec![bearer("https://a/token", Some("b"))]),
            (r#"Bearer service="b", realm="https://a?x=y""#, vec![bearer("https://a?x=y", Some("b"))]),
            (r#"Basic realm="x""#, vec![Challenge::Basic]),
            ("Basic", vec![Challenge::Basic]),
            (r#"Basic realm="x, y", Bearer realm="https://a""#, vec![Challenge::Basic, bearer("https://a", None)]),
            (r#"Negotiate, BASIC realm="x""#, vec![Challenge::Basic]),
            (r#"Bearer service="b""#, vec![]),
            (r#"Bearer realm="unclosed"#, vec![]),
            ("", vec![]),
        ] {
            assert_eq!(Challenge::read_all(value), expected, "{value}");
        }
    }
}
