//! Changes paths and redirects URLs. Prefixes and patterns see the normal form of the path, as routes do.

use std::borrow::Cow;

use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Response, StatusCode};
use regex::bytes::Regex;
use rswarm_types::edge::table::Rewrite;
use rswarm_types::edge::{path, rule};

use super::Visit;
use crate::body::{Download, redirect, text};
use crate::headers::{self, FORWARDED_PREFIX, REPLACED_PATH};
use crate::matcher::SLASHES;

pub struct Pattern {
    regex: Regex,
    replacement: String,
}

impl Pattern {
    pub fn new(rewrite: &Rewrite) -> Result<Self, String> {
        Ok(Self { regex: rule::pattern(&rewrite.pattern)?, replacement: rewrite.replacement.clone() })
    }

    /// Returns the changed text, or `None` if the pattern does not match.
    fn apply(&self, text: &str) -> Option<String> {
        match self.regex.replace_all(text.as_bytes(), self.replacement.as_bytes()) {
            Cow::Borrowed(_) => None,
            Cow::Owned(changed) => Some(String::from_utf8_lossy(&changed).into_owned()),
        }
    }

    /// Returns the result for the text as the client wrote it, if it differs from `new` only in escapes such as `%2F`.
    fn with_escapes(&self, written: &str, request: &Parts, new: &str) -> Option<String> {
        // With these, a URL parser could take a part of the result for a host name.
        let has_odd_slashes = request.uri.path().contains("//") || request.uri.path().contains('\\');
        self.apply(written).filter(|kept| !has_odd_slashes && path::normal(kept) == path::normal(new))
    }

    /// Answers with Traefik's status codes: 301 or 302 to GET, and otherwise one that keeps the method.
    pub fn redirect(&self, request: &Parts, visit: &Visit, is_permanent: bool) -> Option<Response<Download>> {
        let origin = format!("{}://{}", visit.scheme(), visit.authority.to_str().ok()?.to_ascii_lowercase());
        let target = request.uri.path_and_query()?;
        let url = format!("{origin}{}", normal_target(target));
        let new = self.apply(&url).filter(|new| *new != url)?;
        let kept = self.with_escapes(&format!("{origin}{target}"), request, &new);
        // `https://a.org%2F@b.org` has another host than `https://a.org/@b.org`.
        let kept = kept.filter(|kept| kept.split('/').take(3).eq(new.split('/').take(3)));
        let mut response = redirect(kept.unwrap_or(new), is_permanent);
        if request.method == Method::GET && response.status().is_redirection() {
            *response.status_mut() = if is_permanent { StatusCode::MOVED_PERMANENTLY } else { StatusCode::FOUND };
        }
        Some(response)
    }

    pub fn replace_path(&self, request: &mut Parts) -> Option<Response<Download>> {
        let old = path::escaped(&path::normal(request.uri.path())).into_owned();
        let new = self.apply(&old)?;
        let new =
            self.with_escapes(request.uri.path(), request, &new).unwrap_or(new).replace('?', "%3F").replace('#', "%23");
        if let Ok(old) = HeaderValue::try_from(old) {
            headers::replace(&mut request.headers, REPLACED_PATH, old);
        }
        set_path(request, if new.starts_with('/') { new } else { format!("/{new}") })
    }
}

/// Returns the normal path with its escapes, and the query.
pub fn normal_target(target: &PathAndQuery) -> String {
    let mut text = path::escaped(&path::normal(target.path())).into_owned();
    text.extend(target.query().into_iter().flat_map(|query| ["?", query]));
    text
}

/// Removes the first of these normal prefixes that the path has.
pub fn strip_prefix(request: &mut Parts, prefixes: &[String]) -> Option<Response<Download>> {
    let old = request.uri.path();
    let (prefix, rest) = prefixes.iter().find_map(|prefix| Some((prefix, path::strip_prefix(old, prefix)?)))?;
    let new = format!("/{}", rest.trim_start_matches(SLASHES));
    if let Ok(prefix) = HeaderValue::try_from(&*path::escaped(prefix)) {
        headers::replace(&mut request.headers, FORWARDED_PREFIX, prefix);
    }
    set_path(request, new)
}

/// Replaces the path. Returns a response if the new one is invalid: without its prefix, `/api../x` leads upwards.
pub fn set_path(request: &mut Parts, mut path: String) -> Option<Response<Download>> {
    let is_valid = path.starts_with('/') && path::canonical(&path).is_some();
    path.extend(request.uri.query().into_iter().flat_map(|query| ["?", query]));
    let Some(target) = PathAndQuery::try_from(path).ok().filter(|_| is_valid) else {
        return Some(text(StatusCode::BAD_REQUEST, "the path is invalid\n"));
    };
    request.uri = target.into();
    None
}
