//! Parses the rules of Traefik's routers, such as ``Host(`a.org`) && !PathPrefix(`/admin`)``.

use rswarm_types::edge::domain::check_name;
use rswarm_types::edge::table::Matcher;
use rswarm_types::limits::DOMAIN_TEXT_BYTES_MAX;

use crate::routes::host_matcher;

/// Maximum number of nested parentheses and negations. Protobuf decoders refuse deeply nested messages.
const DEPTH_MAX: usize = 8;
/// Regular expressions that stand for one label of a name, as people write them for Traefik 2 and 3.
const ANY_LABEL: [&str; 9] =
    [".+", ".*", "[a-z]+", "[^.]+", "[a-z0-9]+", "[a-z0-9-]+", "[a-zA-Z0-9-]+", "[A-Za-z0-9-]+", "\\w+"];

/// A parsed rule.
#[derive(Debug, PartialEq, Eq)]
pub struct Expression {
    /// If a condition is not supported, this matches at least the requests that the rule matches.
    pub matcher: Matcher,
    /// Names that the rule asks for.
    pub hosts: Vec<String>,
    /// The first condition that is not supported.
    pub unsupported: Option<String>,
    /// The matcher selects exactly the requests of the rule.
    pub is_exact: bool,
}

pub fn parse(rule: &str) -> Result<Expression, String> {
    if rule.len() > DOMAIN_TEXT_BYTES_MAX {
        return Err(format!("the rule has {} bytes; the limit is {DOMAIN_TEXT_BYTES_MAX}", rule.len()));
    }
    let mut parser = Parser { rest: rule, hosts: Vec::new(), unsupported: None, is_exact: true, is_negated: false };
    let matcher = parser.any(0)?;
    if !parser.rest.trim().is_empty() {
        return Err(parser.expected("&& or ||"));
    }
    Ok(Expression { matcher, hosts: parser.hosts, unsupported: parser.unsupported, is_exact: parser.is_exact })
}

struct Parser<'a> {
    rest: &'a str,
    hosts: Vec<String>,
    unsupported: Option<String>,
    is_exact: bool,
    is_negated: bool,
}

impl<'a> Parser<'a> {
    fn any(&mut self, depth: usize) -> Result<Matcher, String> {
        let mut parts = vec![self.all(depth)?];
        while self.take("||") {
            parts.push(self.all(depth)?);
        }
        Ok(joined(parts, Matcher::Or))
    }

    fn all(&mut self, depth: usize) -> Result<Matcher, String> {
        let mut parts = vec![self.one(depth)?];
        while self.take("&&") {
            parts.push(self.one(depth)?);
        }
        Ok(joined(parts, Matcher::And))
    }

    fn one(&mut self, depth: usize) -> Result<Matcher, String> {
        if depth > DEPTH_MAX {
            return Err(format!("the rule is nested more than {DEPTH_MAX} times"));
        }
        if self.take("!") {
            self.is_negated ^= true;
            let inner = self.one(depth + 1)?;
            self.is_negated ^= true;
            return Ok(Matcher::Not(Box::new(inner)));
        }
        if self.take("(") {
            let inner = self.any(depth + 1)?;
            return self.need(")").map(|()| inner);
        }
        let end = self.rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(self.rest.len());
        if end == 0 {
            return Err(self.expected("a condition such as Host(`example.org`)"));
        }
        let (function, rest) = self.rest.split_at(end);
        self.rest = rest;
        self.need("(")?;
        let mut parts = Vec::new();
        loop {
            let value = self.quoted()?;
            parts.push(self.condition(function, value)?);
            if !self.take(",") {
                return self.need(")").map(|()| joined(parts, Matcher::Or));
            }
        }
    }

    fn condition(&mut self, function: &str, value: &str) -> Result<Matcher, String> {
        let is_path = value.starts_with('/') && !value.contains('{');
        let name = match function.to_ascii_lowercase().as_str() {
            "path" if is_path => return Ok(Matcher::Path(value.into())),
            "pathprefix" if is_path => return Ok(Matcher::PathPrefix(value.into())),
            "host" | "hostheader" => match check_name(value) {
                Ok(name) => Some(name),
                Err(problem) if value.is_empty() => return Err(problem),
                Err(problem) => {
                    self.unsupported.get_or_insert(problem);
                    return Ok(Matcher::Host(value.to_ascii_lowercase()));
                }
            },
            "hostregexp" => wildcard(value),
            _ => None,
        };
        let Some(name) = name else {
            self.unsupported.get_or_insert(format!(
                "{function}(`{value}`) is not supported; must be Host, Path, PathPrefix, or HostRegexp for a wildcard"
            ));
            self.is_exact = false;
            return Ok(match fixed_start(function, value) {
                _ if self.is_negated => Matcher::Or(Vec::new()),
                Some(start) => Matcher::PathPrefix(start.into()),
                None => Matcher::And(Vec::new()),
            });
        };
        let matcher = host_matcher(&name);
        if !self.is_negated && !self.hosts.contains(&name) {
            self.hosts.push(name);
        }
        Ok(matcher)
    }

    fn quoted(&mut self) -> Result<&'a str, String> {
        let quote = ["`", "\""].into_iter().find(|quote| self.take(quote));
        let split = quote.and_then(|quote| self.rest.split_once(quote));
        let (value, rest) = split.ok_or_else(|| self.expected("a value in backticks"))?;
        self.rest = rest;
        Ok(value)
    }

    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn need(&mut self, token: &str) -> Result<(), String> {
        if self.take(token) { Ok(()) } else { Err(self.expected(&format!("\"{token}\""))) }
    }

    fn expected(&self, what: &str) -> String {
        format!("invalid rule: expected {what} at \"{}\"", self.rest.chars().take(20).collect::<String>())
    }
}

fn joined(parts: Vec<Matcher>, join: fn(Vec<Matcher>) -> Matcher) -> Matcher {
    <[Matcher; 1]>::try_from(parts).map_or_else(join, |[only]| only)
}

/// Returns the text with which all paths of a pattern start: `/admin` for `^/admin.*` or `/admin{id}`.
fn fixed_start<'a>(function: &str, pattern: &'a str) -> Option<&'a str> {
    let start = match function.to_ascii_lowercase().as_str() {
        "path" | "pathprefix" => pattern.split('{').next()?,
        "pathregexp" if !pattern.contains('|') => {
            let pattern = pattern.strip_prefix('^')?;
            let end = pattern.find(|c: char| !c.is_ascii_alphanumeric() && !"/-_".contains(c)).unwrap_or(pattern.len());
            // A quantifier makes the character before it optional.
            &pattern[..end.saturating_sub(usize::from(pattern[end..].starts_with(['?', '*', '{'])))]
        }
        _ => return None,
    };
    start.starts_with('/').then_some(start)
}

/// Returns the wildcard for `{name:[a-z]+}.example.org` (Traefik 2) or `^.+\.example\.org$` (Traefik 3).
fn wildcard(pattern: &str) -> Option<String> {
    let parent = match pattern.strip_prefix('{') {
        Some(rest) => {
            let (variable, parent) = rest.split_once("}.")?;
            let is_any = variable.split_once(':').is_none_or(|(_, label)| ANY_LABEL.contains(&label));
            is_any.then(|| parent.to_owned())?
        }
        None => {
            let (label, parent) = pattern.trim_start_matches('^').trim_end_matches('$').split_once("\\.")?;
            ANY_LABEL.contains(&label).then(|| parent.replace("\\.", "."))?
        }
    };
    check_name(&format!("*.{parent}")).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn and_binds_tighter_than_or() {
        let host = |name: &str| Matcher::Host(name.into());
        let parsed = parse("Host(`A.org`) || Host(\"b.org\", `c.org`) && !(PathPrefix(`/x`) || Host(`d.org`))");
        let not = Matcher::Not(Box::new(Matcher::Or(vec![Matcher::PathPrefix("/x".into()), host("d.org")])));
        let second = Matcher::And(vec![Matcher::Or(vec![host("b.org"), host("c.org")]), not]);
        let hosts = ["a.org", "b.org", "c.org"].map(String::from).into();
        assert_eq!(
            parsed,
            Ok(Expression {
                matcher: Matcher::Or(vec![host("a.org"), second]),
                hosts,
                unsupported: None,
                is_exact: true
            })
        );
    }

    #[test]
    fn only_regular_expressions_for_wildcards_are_supported() {
        for rule in ["HostRegexp(`{sub:[a-z]+}.a.org`)", "HostRegexp(`^.+\\.a\\.org$`)", "HostRegexp(`{any}.a.org`)"] {
            assert_eq!(parse(rule).expect(rule).matcher, Matcher::WildcardHost("a.org".into()));
        }
        for rule in ["HostRegexp(`consul{any:.*}`)", "HostRegexp(`{s:(a|b)}.a.org`)", "Method(`GET`)", "Path(`/{id}`)"]
        {
            assert!(parse(rule).expect(rule).unsupported.is_some(), "{rule}");
        }
    }

    #[test]
    fn malformed_rules_are_refused() {
        for rule in ["", "Host(a.org)", "Host(`a.org`", "Host(`a.org`) Host(`b.org`)", "Host(``)", &"(".repeat(8_000)] {
            assert!(parse(rule).is_err(), "{rule}");
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(rule in "(Host|PathPrefix|HostRegexp|[()`\"!,{}:.é/ ]|&&|\\|\\||a\\.org){0,30}") {
            drop(parse(&rule));
        }
    }
}
