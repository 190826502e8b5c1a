//! The steps between a route and its service.

mod basic_auth;
pub mod compress;
mod forward_auth;
mod htpasswd;
mod rate;
mod rewrite;
mod turns;

use std::net::IpAddr;

use futures::FutureExt as _;
use http::header::{CONTENT_LENGTH, HOST, RETRY_AFTER, STRICT_TRANSPORT_SECURITY};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use ipnet::IpNet;
use rswarm_types::edge::path;
use rswarm_types::edge::table::{AuthOptions, Middleware};
use tokio::time::Instant;

use crate::body::{Download, redirect, text};
use crate::headers;
use crate::upstream::{Owner, Upstreams};

/// A middleware with its state.
pub enum Step {
    RedirectToHttps {
        is_permanent: bool,
    },
    RedirectToHost {
        host: String,
        is_permanent: bool,
    },
    BasicAuth(basic_auth::Login),
    ForwardAuth(forward_auth::Guard),
    Headers {
        request: Vec<(HeaderName, HeaderValue)>,
        response: Vec<(HeaderName, HeaderValue)>,
    },
    StripPrefix(Vec<String>),
    AddPrefix(String),
    AllowClients(Vec<IpNet>),
    RateLimit(rate::Limiter),
    RedirectUrl {
        pattern: rewrite::Pattern,
        is_permanent: bool,
    },
    ReplacePath(rewrite::Pattern),
    /// Compression or a limit. They apply when a body is forwarded, wherever they are in the list.
    Body,
}

/// Facts about a request before any middleware has changed it.
pub struct Visit {
    pub client: IpAddr,
    /// The client uses HTTPS, to the edge or to a trusted proxy.
    pub is_secure: bool,
    /// Host name in lower case, without a port.
    pub host: HeaderValue,
    /// The host as the client wrote it.
    pub authority: HeaderValue,
    pub target: PathAndQuery,
    /// Set if the visitor needs connections that nobody else gets.
    pub owner: Option<Owner>,
    /// The header `Proxy-Authorization`, which no task gets.
    pub proxy_login: Option<HeaderValue>,
    /// Cookies of a login server for the response.
    pub cookies: Vec<HeaderValue>,
}

impl Visit {
    pub fn host(&self) -> &str {
        self.host.to_str().unwrap_or_default()
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }

    pub fn redirect_to_https(&self, is_permanent: bool) -> Response<Download> {
        redirect(format!("https://{}{}", self.host(), self.target), is_permanent)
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
            Middleware::ForwardAuth(auth) => {
                Self::ForwardAuth(forward_auth::Guard::new(auth, &AuthOptions::default(), upstreams)?)
            }
            Middleware::ExtendedForwardAuth(auth, options) => {
                Self::ForwardAuth(forward_auth::Guard::new(auth, options, upstreams)?)
            }
            Middleware::RedirectUrl { rewrite, is_permanent } => {
                Self::RedirectUrl { pattern: rewrite::Pattern::new(rewrite)?, is_permanent: *is_permanent }
            }
            Middleware::ReplacePath(rewrite) => Self::ReplacePath(rewrite::Pattern::new(rewrite)?),
            Middleware::Compress(_) | Middleware::LimitBody(_) => Self::Body,
            Middleware::Headers { request, response } => {
                Self::Headers { request: header_list(request)?, response: header_list(response)? }
            }
            Middleware::StripPrefix(prefixes) => {
                Self::StripPrefix(prefixes.iter().map(|prefix| path::normal(prefix)).collect())
            }
            Middleware::AddPrefix(prefix) => Self::AddPrefix(prefix.trim_end_matches('/').to_owned()),
            Middleware::AllowClients(networks) => Self::AllowClients(networks.clone()),
            &Middleware::RateLimit { average, period, burst } => {
                Self::RateLimit(rate::Limiter::new(average, period, burst))
            }
        })
    }

    /// Checks or changes a request. Returns a response if the request must not go on.
    pub async fn on_request(&self, request: &mut Parts, visit: &mut Visit) -> Option<Response<Download>> {
        match self {
            Self::RedirectToHttps { is_permanent } => {
                (!visit.is_secure).then(|| visit.redirect_to_https(*is_permanent))
            }
            Self::RedirectToHost { host, is_permanent } => {
                Some(redirect(format!("{}://{host}{}", visit.scheme(), visit.target), *is_permanent))
            }
            Self::BasicAuth(login) => login.check(&mut request.headers, visit.client).boxed().await,
            Self::ForwardAuth(guard) => guard.check(request, visit).boxed().await,
            Self::Headers { request: wanted, .. } => {
                headers::remove_if(&mut request.headers, |other| {
                    wanted.iter().any(|(name, _)| headers::is_like(other, name))
                });
                wanted.iter().for_each(|(name, value)| set(&mut request.headers, name, value));
                None
            }
            Self::StripPrefix(prefixes) => rewrite::strip_prefix(request, prefixes),
            Self::AddPrefix(prefix) => rewrite::set_path(request, format!("{prefix}{}", request.uri.path())),
            Self::RedirectUrl { pattern, is_permanent } => pattern.redirect(request, visit, *is_permanent),
            Self::ReplacePath(pattern) => pattern.replace_path(request),
            Self::Body => None,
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
