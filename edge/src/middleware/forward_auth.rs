//! Asks another server whether a request may pass, as Traefik's `forwardAuth` does.

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, EXPECT, HOST};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use rswarm_types::edge::table::{ForwardAuth, Scheme};
use tokio::time::timeout;

use super::{Visit, header_name};
use crate::body::{Download, Upload, text};
use crate::headers::{
    self, FORWARDED_FOR, FORWARDED_HOST, FORWARDED_METHOD, FORWARDED_PORT, FORWARDED_PROTO, FORWARDED_URI,
};
use crate::limits::FORWARD_AUTH_TIMEOUT;
use crate::upstream::{Answer, Upstream, Upstreams};

pub struct Guard {
    server: Arc<Upstream>,
    host: HeaderValue,
    path: Uri,
    request_headers: Vec<HeaderName>,
    response_headers: Vec<HeaderName>,
}

impl Guard {
    pub fn new(auth: &ForwardAuth, upstreams: &Upstreams) -> Result<Self, String> {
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
        })
    }

    /// Returns a response unless the server allows the request.
    pub async fn check(&self, request: &mut Parts, visit: &Visit) -> Option<Response<Download>> {
        let asked = timeout(FORWARD_AUTH_TIMEOUT, self.server.send(self.question(request, visit), None)).await;
        let Ok(Ok(Answer { mut response, lease })) = asked else {
            return Some(text(StatusCode::SERVICE_UNAVAILABLE, "the login service does not answer\n"));
        };
        if !response.status().is_success() {
            headers::remove_hop_by_hop(response.headers_mut());
            return Some(response.map(|body| Download::new(body, lease)));
        }
        for name in &self.response_headers {
            headers::remove_if(&mut request.headers, |other| headers::is_like(other, name));
            for value in response.headers().get_all(name) {
                request.headers.append(name, value.clone());
            }
        }
        None
    }

    fn question(&self, request: &Parts, visit: &Visit) -> Request<Upload> {
        let mut question = Request::new(Upload::default());
        *question.uri_mut() = self.path.clone();
        let is_wanted = |name: &HeaderName| {
            let is_forwarded = [FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO].contains(name);
            is_forwarded || self.request_headers.is_empty() || self.request_headers.contains(name)
        };
        let headers = question.headers_mut();
        for (name, value) in request.headers.iter().filter(|(name, _)| is_wanted(name)) {
            headers.append(name, value.clone());
        }
        headers.remove(CONTENT_LENGTH);
        headers.remove(EXPECT);
        headers.insert(HOST, self.host.clone());
        headers.extend(request.method.as_str().parse().map(|method| (FORWARDED_METHOD, method)));
        headers.extend(visit.target.as_str().parse().map(|target| (FORWARDED_URI, target)));
        question
    }
}
