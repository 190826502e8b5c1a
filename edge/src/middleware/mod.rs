//! The steps between a route and its service.

mod basic_auth;
mod forward_auth;
mod htpasswd;
mod rate;

use std::net::IpAddr;

use futures::FutureExt as _;
use http::header::{CONTENT_LENGTH, HOST, RETRY_AFTER, STRICT_TRANSPORT_SECURITY};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use ipnet::IpNet;
use rswarm_types::edge::table::Middleware;
use tokio::time::Instant;

use crate::body::{Download, redirect, text};
use crate::headers::{self, FORWARDED_PREFIX};
use crate::path;
use crate::upstream::Upstreams;

/// A middleware with its state.
pub enum Step {
    RedirectToHttps { is_permanent: bool },
    RedirectToHost { host: String, is_permanent: bool },
    BasicAuth(basic_auth::Login),
    ForwardAuth(forward_auth::Guard),
    Headers { request: Vec<(HeaderName, HeaderValue)>, response: Vec<(HeaderName, HeaderValue)> },
    StripPrefix(Vec<String>),
    AddPrefix(String),
    AllowClients(Vec<IpNet>),
    RateLimit(rate::Limiter),
}

/// Facts about a request before any middleware has changed it.
pub struct Visit {
    pub client: IpAddr,
    /// The client uses HTTPS, to the edge or to a trusted proxy.
    pub is_secure: bool,
    /// Host name in lower case, without a port.
    pub host: String,
    pub target: PathAndQuery,
}

impl Visit {
    pub fn redirect_to_https(&self, is_permanent: bool) -> Response<Download> {
        redirect(format!("https://{}{}", self.host, self.target), is_permanent)
    }
}

impl Step {
    /// Prepares a middleware, or says why it is invalid.
    pub fn new(middleware: &Middleware, upstreams: &Upstreams) -> Result<Self, String> {
        Ok(match middleware {
            &Middleware::RedirectToHttps { is_permanent } => Self::RedirectToHttps { is_permanent },
            Middleware::RedirectToHost { host, is_permanent } => {
                host.parse::<Authority>().map_err(|_| format!("{host:?} is not a host name"))?;
                Self::RedirectToHost { host: host.clone(), is_permanent: *is_permanent }
            }
            Middleware::BasicAuth(auth) => Self::BasicAuth(basic_auth::Login::new(auth)?),
            Middleware::ForwardAuth(auth) => Self::ForwardAuth(forward_auth::Guard::new(auth, upstreams)?),
            Middleware::Headers { request, response } => {
                Self::Headers { request: header_list(request)?, response: header_list(response)? }
            }
            Middleware::StripPrefix(prefixes) => Self::StripPrefix(prefixes.clone()),
            Middleware::AddPrefix(prefix) => Self::AddPrefix(prefix.trim_end_matches('/').to_owned()),
            Middleware::AllowClients(networks) => Self::AllowClients(networks.clone()),
            &Middleware::RateLimit { average, period, burst } => {
                Self::RateLimit(rate::Limiter::new(average, period, burst))
            }
        })
    }

    /// Checks or changes a request. Returns a response if the request must not go on.
    pub async fn on_request(&self, request: &mut Parts, visit: &Visit) -> Option<Response<Download>> {
        match self {
            Self::RedirectToHttps { is_permanent } => {
                (!visit.is_secure).then(|| visit.redirect_to_https(*is_permanent))
            }
            Self::RedirectToHost { host, is_permanent } => {
                let scheme = if visit.is_secure { "https" } else { "http" };
                Some(redirect(format!("{scheme}://{host}{}", visit.target), *is_permanent))
            }
            Self::BasicAuth(login) => login.check(&mut request.headers).boxed().await,
            Self::ForwardAuth(guard) => guard.check(request, visit).boxed().await,
            Self::Headers { request: wanted, .. } => {
                wanted.iter().for_each(|(name, value)| set(&mut request.headers, name, value));
                None
            }
            Self::StripPrefix(prefixes) => {
                let stripped = |prefix: &String| Some((prefix.clone(), request.uri.path().strip_prefix(prefix)?));
                let (prefix, rest) = prefixes.iter().find_map(stripped)?;
                let path = format!("/{}", rest.strip_prefix('/').unwrap_or(rest));
                request.headers.extend(HeaderValue::try_from(prefix).map(|prefix| (FORWARDED_PREFIX, prefix)));
                set_path(request, path)
            }
            Self::AddPrefix(prefix) => set_path(request, format!("{prefix}{}", request.uri.path())),
            Self::AllowClients(networks) => (!headers::is_in(networks, visit.client))
                .then(|| text(StatusCode::FORBIDDEN, "your address is not allowed here\n")),
            Self::RateLimit(limiter) => {
                let wait = limiter.admit(visit.client, Instant::now()).err()?;
                let mut response = text(StatusCode::TOO_MANY_REQUESTS, "too many requests\n");
                response.headers_mut().insert(RETRY_AFTER, (wait.as_secs() + 1).into());
                Some(response)
            }
        }
    }

    pub fn on_response(&self, headers: &mut HeaderMap, visit: &Visit) {
        let Self::Headers { response, .. } = self else { return };
        for (name, value) in response.iter().filter(|(name, _)| visit.is_secure || name != STRICT_TRANSPORT_SECURITY) {
            set(headers, name, value);
        }
    }
}

fn set(headers: &mut HeaderMap, name: &HeaderName, value: &HeaderValue) {
    if value.is_empty() {
        headers.remove(name);
    } else {
        headers.insert(name, value.clone());
    }
}

/// Replaces the path. Returns a response if the new one is invalid: without its prefix, `/api../x` leads upwards.
fn set_path(request: &mut Parts, mut path: String) -> Option<Response<Download>> {
    let is_valid = path.starts_with('/') && path::canonical(&path).is_some();
    path.extend(request.uri.query().into_iter().flat_map(|query| ["?", query]));
    let Some(target) = PathAndQuery::try_from(path).ok().filter(|_| is_valid) else {
        return Some(text(StatusCode::BAD_REQUEST, "the path is invalid\n"));
    };
    request.uri = target.into();
    None
}

fn header_name(name: &str) -> Result<HeaderName, String> {
    match name.parse() {
        Ok(parsed) if headers::is_hop_by_hop(&parsed) || parsed == CONTENT_LENGTH => {
            Err(format!("the header {name:?} cannot be set, because the edge needs it for its connections"))
        }
        Ok(parsed) => Ok(parsed),
        Err(_) => Err(format!("{name:?} is not a header name")),
    }
}

fn header_list(pairs: &[(String, String)]) -> Result<Vec<(HeaderName, HeaderValue)>, String> {
    // Removing such a header is harmless, and common in lists that were written for other proxies.
    let is_removed_anyway = |name: &str| name.parse().is_ok_and(|name| headers::is_hop_by_hop(&name));
    let pair = |(name, value): &(String, String)| {
        let parsed = header_name(name)?;
        let is_valid = parsed != HOST || value.is_empty() || value.parse::<Authority>().is_ok();
        let value = value.parse().ok().filter(|_| is_valid);
        Ok((parsed, value.ok_or_else(|| format!("the value of the header {name:?} is invalid"))?))
    };
    pairs.iter().filter(|(name, value)| !(value.is_empty() && is_removed_anyway(name))).map(pair).collect()
}
