//! The rules of Traefik's routers.

use rswarm_domains::routes::parse_traefik_rule;
use rswarm_types::edge::table::Matcher;

use crate::target::Target;

pub const TARGET: Target = Target {
    name: "traefik-rule",
    input_bytes: 512,
    memory_bytes: 1 << 20,
    words: "Host( HostHeader( HostRegexp( Path( PathPrefix( PathRegexp( Method( && || !( `a.org` `/a` `*. {any}. \
        {sub:[a-z]+}. ^.+\\. \\.org$",
    seeds: || RULES.iter().map(|rule| rule.as_bytes().to_vec()).collect(),
    check,
    ..Target::BASE
};

const RULES: &[&str] = &[
    "Host(`A.org`) || Host(\"b.org\", `c.org.`) && !(PathPrefix(`/x`) || Path(`/y`))",
    "HostRegexp(`{sub:[a-z]+}.a.org`) || HostRegexp(`^.+\\.b\\.org$`)",
    "Host(`a.org`) && (PathRegexp(`^/admins?`) || !Method(`GET`) || PathPrefix(`/a/{id}`))",
];

fn check(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let Ok(rule) = parse_traefik_rule(&text) else { return false };
    // The further parentheses below may exceed the limit.
    let parse = |text: &str| match parse_traefik_rule(text) {
        Err(problem) if problem.contains("is nested more than") => None,
        parsed => Some(parsed.unwrap_or_else(|problem| panic!("{text}: {problem}"))),
    };
    assert!(rule.is_exact || rule.unsupported.is_some(), "a condition is ignored silently");
    if rule.unsupported.is_none()
        && let Some(again) = parse(&printed(&rule.matcher))
    {
        assert_eq!(again, rule);
    }
    // A matcher may cover more than its rule, but never less. Otherwise, requests could avoid a route's login.
    let Some(opposite) = parse(&format!("!({text})")) else { return true };
    let values: Vec<&str> = text.split(['`', '"']).skip(1).step_by(2).take(8).chain(["/"]).collect();
    for host in rule.hosts.iter().take(4).map(String::as_str).chain(["other.test"]) {
        for path in &values {
            let (is_in, is_out) = (matches(&rule.matcher, host, path), matches(&opposite.matcher, host, path));
            assert!(is_in || is_out, "neither the rule nor its opposite covers {host}{path}");
            assert!(!rule.is_exact || is_in != is_out, "the rule and its opposite cover {host}{path}");
        }
    }
    true
}

fn printed(matcher: &Matcher) -> String {
    let call = |function: &str, value: &str| {
        let quote = if value.contains('`') { '"' } else { '`' };
        format!("{function}({quote}{value}{quote})")
    };
    let joined =
        |all: &[Matcher], operator| format!("({})", all.iter().map(printed).collect::<Vec<_>>().join(operator));
    match matcher {
        Matcher::Host(name) => call("Host", name),
        Matcher::WildcardHost(parent) => call("Host", &format!("*.{parent}")),
        Matcher::Path(path) => call("Path", path),
        Matcher::PathPrefix(path) => call("PathPrefix", path),
        Matcher::PathBelow(_) => panic!("Traefik has no such condition"),
        Matcher::And(all) => joined(all, " && "),
        Matcher::Or(any) => joined(any, " || "),
        Matcher::Not(one) => format!("!{}", printed(one)),
    }
}

fn matches(matcher: &Matcher, host: &str, path: &str) -> bool {
    match matcher {
        Matcher::Host(name) => name == host,
        Matcher::WildcardHost(parent) => host.split_once('.').is_some_and(|(_, rest)| rest == parent),
        Matcher::Path(whole) => whole == path,
        Matcher::PathPrefix(start) | Matcher::PathBelow(start) => path.starts_with(start.as_str()),
        Matcher::And(all) => all.iter().all(|one| matches(one, host, path)),
        Matcher::Or(any) => any.iter().any(|one| matches(one, host, path)),
        Matcher::Not(one) => !matches(one, host, path),
    }
}
