//! Asks another server whether a request may pass, as Traefik's `forwardAuth` does.

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, EXPECT, FORWARDED, HOST, PROXY_AUTHORIZATION, SET_COOKIE};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use regex::bytes::Regex;
use rswarm_types::edge::rule;
use rswarm_types::edge::table::{AuthOptions, ForwardAuth, Scheme};
use tokio::time::timeout;

use super::rewrite::{normal_target, set_path};
use super::{Visit, header_name};
use crate::body::{Download, Upload, failure};
use crate::headers::{
    self, FORWARDED_FOR, FORWARDED_HOST, FORWARDED_METHOD, FORWARDED_PORT, FORWARDED_PROTO, FORWARDED_URI,
};
use crate::limits::FORWARD_AUTH_TIMEOUT;
use crate::matcher::after_slashes;
use crate::upstream::{Answer, Upstream, Upstreams};

/// Headers that login servers read instead of `X-Forwarded-*`. The edge does not set them, so a client could.
const OTHER_DIALECTS: [HeaderName; 4] = [
    FORWARDED,
    HeaderName::from_static("x-original-method"),
    HeaderName::from_static("x-original-uri"),
    HeaderName::from_static("x-original-url"),
];

pub struct Guard {
    server: Arc<Upstream>,
    host: HeaderValue,
    path: Uri,
    request_headers: Vec<HeaderName>,
    response_headers: Vec<HeaderName>,
    headers_pattern: Option<Regex>,
    options: AuthOptions,
}

impl Guard {
    pub fn new(auth: &ForwardAuth, options: &AuthOptions, upstreams: &Upstreams) -> Result<Self, String> {
        let invalid = || "the address of the forward-auth server is not an http:// or https:// URL".to_owned();
        let url: Uri = auth.address.parse().map_err(|_| invalid())?;
        let (scheme, default_port) = match url.scheme_str() {
            Some("http") => (Scheme::Http, 80),
            Some("https") => (Scheme::Https, 443),
            _ => return Err(invalid()),
        };
        let authority = url.authority().filter(|authority| !authority.as_str().contains('@')).ok_or_else(invalid)?;
        let port = authority.port_u16().unwrap_or(default_port);
        let names = |names: &[String]| names.iter().map(|name| header_name(name)).collect::<Result<Vec<_>, _>>();
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(Self {
            server: match auth.service {
                Some(service) => upstreams.of_service(service, port, scheme),
                None => upstreams.outside(authority.host(), port, scheme),
            },
            host: authority.as_str().parse().map_err(|_| invalid())?,
            path: format!("{}{query}", url.path()).parse().map_err(|_| invalid())?,
            request_headers: names(&auth.request_headers)?,
            response_headers: names(&auth.response_headers)?,
            headers_pattern: match options.headers_pattern.as_str() {
                "" => None,
                pattern => Some(rule::pattern(&format!("(?i){pattern}"))?),
            },
            options: options.clone(),
        })
    }

    /// Returns a response unless the server allows the request.
    pub async fn check(&self, request: &mut Parts, visit: &mut Visit) -> Option<Response<Download>> {
        let asking = self.server.send(self.question(request, visit), None, visit.owner);
        let Answer { mut response, lease } = match timeout(FORWARD_AUTH_TIMEOUT, asking).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(problem)) => return Some(unanswered(&String::from_utf8_lossy(problem.response().body().reason()))),
            Err(_) => return Some(unanswered("no answer in time")),
        };
        headers::remove_hop_by_hop(response.headers_mut());
        if !response.status().is_success() {
            return Some(response.map(|body| Download::new(body, lease)));
        }
        headers::remove_if(&mut request.headers, |name| self.is_passed(name));
        for (name, value) in response.headers().iter().filter(|(name, _)| self.is_passed(name)) {
            request.headers.append(name, value.clone());
        }
        let is_wanted = |cookie: &&HeaderValue| {
            let name = cookie.as_bytes().split(|byte| *byte == b'=').next();
            self.options.cookies.iter().any(|wanted| name == Some(wanted.as_bytes()))
        };
        visit.cookies.extend(response.headers().get_all(SET_COOKIE).iter().filter(is_wanted).cloned());
        // The server has allowed `/public/admin`, but a URL parser in the task would read `//public/admin` as `/admin`.
        let allowed = format!("/{}", after_slashes(request.uri.path())?);
        set_path(request, allowed)
    }

    /// Returns whether the task gets a header from the server, and therefore never from the client.
    fn is_passed(&self, name: &HeaderName) -> bool {
        let matches = |pattern: &Regex| pattern.is_match(name.as_str().replace('_', "-").as_bytes());
        self.response_headers.iter().any(|listed| headers::is_like(name, listed))
            || name != CONTENT_LENGTH && name != HOST && self.headers_pattern.as_ref().is_some_and(matches)
    }

    fn question(&self, request: &Parts, visit: &Visit) -> Request<Upload> {
        let mut question = Request::new(Upload::default());
        *question.uri_mut() = self.path.clone();
        if self.options.keeps_method {
            *question.method_mut() = request.method.clone();
        }
        let is_wanted = |name: &HeaderName| {
            let is_forwarded = [FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO].contains(name);
            is_forwarded || self.request_headers.is_empty() || self.request_headers.contains(name)
        };
        let headers = question.headers_mut();
        for (name, value) in request.headers.iter().filter(|(name, _)| is_wanted(name)) {
            headers.append(name, value.clone());
        }
        // Authelia reads this header, so that the task can use `Authorization` for its own login.
        if let Some(login) = visit.proxy_login.clone().filter(|_| is_wanted(&PROXY_AUTHORIZATION)) {
            headers.insert(PROXY_AUTHORIZATION, login);
        }
        let dialects = OTHER_DIALECTS;
        headers::remove_if(headers, |name| dialects.iter().any(|other| headers::is_like(name, other)));
        headers.remove(CONTENT_LENGTH);
        headers.remove(EXPECT);
        headers.insert(HOST, self.host.clone());
        // A rule of the server for `shop.example.org` must also apply to `Shop.example.org.`.
        if visit.host != visit.authority && headers.get(FORWARDED_HOST) == Some(&visit.authority) {
            let port = visit.authority.to_str().ok().and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
            let host = port.and_then(|port| format!("{}:{port}", visit.host()).parse().ok());
            headers.insert(FORWARDED_HOST, host.unwrap_or_else(|| visit.host.clone()));
        }
        // Login servers take the first address for the client's. Behind a load balancer, the visitor may have written it.
        let (target, client) = (normal_target(&visit.target), visit.client.to_string());
        let own = [
            (FORWARDED_METHOD, request.method.as_str()),
            (FORWARDED_URI, target.as_str()),
            (FORWARDED_FOR, client.as_str()),
        ];
        for (name, value) in own {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                headers::replace(headers, name, value);
            }
        }
        question
    }
}

fn unanswered(why: &str) -> Response<Download> {
    let cause = format!("the login service does not answer: {why}");
    failure(StatusCode::SERVICE_UNAVAILABLE, "the login service does not answer\n", cause)
}
