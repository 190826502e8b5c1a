//! Compares requests with the conditions of routes. Pure.

use rswarm_types::edge::path;
use rswarm_types::edge::table::Matcher;

/// Characters that separate segments, for some server.
pub const SLASHES: [char; 2] = ['/', '\\'];

/// One way in which a server may understand a request.
#[derive(Clone, Copy)]
pub struct Reading<'a> {
    pub host: &'a str,
    /// One of [`paths`].
    pub path: &'a str,
    /// As Express, ASP.NET and servers on Windows do.
    pub ignores_case: bool,
    /// `/metrics/` is the page `/metrics`.
    pub ignores_last_slash: bool,
}

impl Reading<'_> {
    pub fn matches(&self, matcher: &Matcher) -> bool {
        match matcher {
            Matcher::Host(name) => name == self.host,
            Matcher::WildcardHost(parent) => self.host.split_once('.').is_some_and(|(_, rest)| rest == parent),
            Matcher::Path(whole) if self.ignores_last_slash => {
                matches!(self.after(whole.trim_end_matches('/')), Some("" | "/"))
            }
            Matcher::Path(whole) => self.after(whole) == Some(""),
            Matcher::PathPrefix(prefix) => {
                self.after(prefix).is_some()
                    || self.ignores_last_slash && self.after(prefix.trim_end_matches('/')) == Some("")
            }
            Matcher::PathBelow(top) => self
                .after(top.trim_end_matches('/'))
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', ';'])),
            Matcher::And(all) => all.iter().all(|one| self.matches(one)),
            Matcher::Or(any) => any.iter().any(|one| self.matches(one)),
            Matcher::Not(one) => !self.matches(one),
        }
    }

    /// Returns the length of the longest path by which a matching condition selects the request.
    pub fn depth(&self, matcher: &Matcher) -> usize {
        match matcher {
            Matcher::Path(text) | Matcher::PathPrefix(text) | Matcher::PathBelow(text) => {
                text.trim_end_matches('/').len()
            }
            Matcher::And(parts) | Matcher::Or(parts) => {
                parts.iter().filter(|one| self.matches(one)).map(|one| self.depth(one)).max().unwrap_or(0)
            }
            Matcher::Host(_) | Matcher::WildcardHost(_) | Matcher::Not(_) => 0,
        }
    }

    /// Returns the rest of the path if it starts with `prefix`.
    fn after(&self, prefix: &str) -> Option<&str> {
        if !self.ignores_case {
            return self.path.strip_prefix(prefix);
        }
        // Through upper case, because some servers compare that: `ſ` and `s` both become `S`.
        let fold = |c: char| c.to_uppercase().flat_map(char::to_lowercase).next();
        let mut rest = self.path.chars();
        let has_prefix =
            prefix.chars().all(|wanted| rest.next().is_some_and(|c| c == wanted || fold(c) == fold(wanted)));
        has_prefix.then_some(rest.as_str())
    }
}

/// Returns the paths for which servers may take a request. `exact` is the normal form of `written`.
pub fn paths(exact: &str, written: &str) -> Vec<String> {
    let mut all = vec![exact.to_owned()];
    if exact.contains(';') {
        // Servers remove parameters before or after they decode the path, which differs for `/a;b%2Fc`.
        all.push(path::normal(&path::without_parameters(written)));
        all.push(path::normal(&path::escaped(&path::without_parameters(exact))));
    }
    if exact != written {
        // Most frameworks split a path before they decode it, so `/public%2Fx` is not below `/public`.
        let segments: Vec<String> = written.split('/').map(|part| path::normal(part).replace('/', "%2F")).collect();
        all.push(segments.join("/"));
    }
    if let Some(rest) = after_slashes(written) {
        // A URL parser takes the first segment of `//x/admin` for a host name.
        all.push(path::normal(rest.find(SLASHES).map_or("/", |at| &rest[at..])));
    }
    all
}

/// Returns the rest of a path that starts with several slashes.
pub fn after_slashes(written: &str) -> Option<&str> {
    let rest = written.trim_start_matches(SLASHES);
    (written.len() - rest.len() > 1).then_some(rest)
}

/// Returns a condition with its paths in the normal form.
pub fn normal(matcher: &Matcher) -> Matcher {
    match matcher {
        Matcher::Host(_) | Matcher::WildcardHost(_) => matcher.clone(),
        Matcher::Path(text) => Matcher::Path(path::normal(text)),
        Matcher::PathPrefix(text) => Matcher::PathPrefix(path::normal(text)),
        Matcher::PathBelow(text) => Matcher::PathBelow(path::normal(text)),
        Matcher::And(all) => Matcher::And(all.iter().map(normal).collect()),
        Matcher::Or(any) => Matcher::Or(any.iter().map(normal).collect()),
        Matcher::Not(one) => Matcher::Not(Box::new(normal(one))),
    }
}

/// Returns the only host names that can match, or `None` if there is no such list.
pub fn hosts(matcher: &Matcher) -> Option<Vec<&str>> {
    match matcher {
        Matcher::Host(host) => Some(vec![host]),
        Matcher::And(all) => all.iter().find_map(hosts),
        Matcher::Or(any) => any.iter().map(hosts).collect::<Option<Vec<_>>>().map(|lists| lists.concat()),
        _ => None,
    }
}
