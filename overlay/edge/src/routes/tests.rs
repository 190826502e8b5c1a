//! No spelling of a request reaches a protected path without passing its check.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use rustls::RootCertStore;
use tokio_util::task::TaskTracker;

use super::*;
use crate::limits::Timeouts;
use crate::tls::Clients;
use crate::upstream::Connector;

const HOST: &str = "a.test";
const WORDS: [&str; 4] = ["admin", "api", "my files", "café"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Open,
    Protected,
    Refused,
}

/// A domain as the user means it, and as the user wrote it.
#[derive(Clone, Debug)]
struct Domain {
    segments: Vec<&'static str>,
    is_escaped: bool,
    kind: Kind,
    entry_points: EntryPoints,
}

impl Domain {
    fn route(&self, number: usize) -> table::Route {
        let text: String = self.segments.iter().map(|word| format!("/{}", spell(word, self.is_escaped))).collect();
        let allow = (self.kind == Kind::Protected).then(|| Middleware::AllowClients(Vec::new()));
        table::Route {
            name: number.to_string(),
            matcher: Matcher::And(vec![Matcher::Host(HOST.into()), Matcher::PathBelow(text)]),
            priority: self.segments.len() as i64,
            entry_points: self.entry_points,
            middlewares: allow.into_iter().collect(),
            backend: (self.kind != Kind::Refused).then(table::Backend::default),
        }
    }
}

fn spell(word: &str, escapes_all: bool) -> String {
    let spelled = |byte: u8| match byte.is_ascii_alphabetic() && !escapes_all {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02x}"),
    };
    word.bytes().map(spelled).collect()
}

fn domains() -> impl Strategy<Value = Vec<Domain>> {
    let kinds = select(vec![Kind::Open, Kind::Protected, Kind::Refused]);
    let ports = select(vec![EntryPoints::Http, EntryPoints::Https, EntryPoints::Both]);
    let parts = (any::<bool>(), kinds, ports);
    prop::collection::btree_map(prop::collection::vec(select(&WORDS[..]), 0..3), parts, 1..12).prop_map(|all| {
        let domain = |(segments, (is_escaped, kind, entry_points))| Domain { segments, is_escaped, kind, entry_points };
        all.into_iter().map(domain).collect()
    })
}

/// Returns the segments of a page, and a path that some server takes for that page.
fn request() -> impl Strategy<Value = (Vec<&'static str>, String)> {
    let slash = select(vec!["/", "/", "//", "%2F", "\\", "/;x/"]);
    let parameter = select(vec!["", "", ";a=1", "%3Ba"]);
    let segment = (select(&WORDS[..]), slash, any::<bool>(), any::<bool>(), parameter);
    prop::collection::vec(segment, 0..4).prop_map(|segments| {
        let mut written = String::new();
        for (word, slash, is_upper, is_escaped, parameter) in &segments {
            let word = if *is_upper { word.to_uppercase() } else { (*word).to_owned() };
            written.extend([*slash, &spell(&word, *is_escaped), *parameter]);
        }
        (segments.iter().map(|segment| segment.0).collect(), format!("/{written}"))
    })
}

fn routes(specs: Vec<table::Route>) -> Routes {
    let tls = Clients::new(RootCertStore::empty()).unwrap();
    let upstreams = Upstreams::new(Connector { timeouts: Timeouts::default(), tls, tasks: TaskTracker::new() });
    let table = EdgeTable { routes: specs, ..EdgeTable::default() };
    Routes::new(&table, &Routes::default(), &upstreams, &Metrics::default(), &mut Vec::new())
}

/// Returns the names of the routes whose checks a request passes, or `None` if it reaches no route.
fn passed(routes: &Routes, written: &str, arrival: Arrival) -> Option<Vec<String>> {
    let Found::Route(route, guards) = routes.find(HOST, &path::canonical(written)?, written, arrival) else {
        return None;
    };
    Some([route].into_iter().chain(&guards).map(|route| route.spec.name.clone()).collect())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(40), ..ProptestConfig::default() })]

    #[test]
    fn no_request_reaches_a_protected_path_without_its_check(
        domains in domains(),
        requests in prop::collection::vec(request(), 10),
    ) {
        let routes = routes(domains.iter().enumerate().map(|(number, domain)| domain.route(number)).collect());
        for (page, written) in requests {
            let owners = domains.iter().enumerate().filter(|(_, domain)| page.starts_with(&domain.segments));
            let owner = owners.max_by_key(|(_, domain)| domain.segments.len());
            let Some((number, _)) = owner.filter(|(_, domain)| domain.kind != Kind::Open) else { continue };
            for arrival in [Arrival::Plain, Arrival::Secure, Arrival::Offloaded] {
                let passed = passed(&routes, &written, arrival);
                prop_assert!(passed.is_none_or(|names| names.contains(&number.to_string())), "{written} {arrival:?}");
            }
        }
    }
}

#[test]
fn other_spellings_meet_the_check_and_other_paths_do_not() {
    let domain = |segments: &[&'static str], kind| Domain {
        segments: segments.into(),
        is_escaped: false,
        kind,
        entry_points: EntryPoints::Both,
    };
    let page = table::Route { matcher: Matcher::Path("/metrics".into()), ..domain(&["x"], Kind::Protected).route(3) };
    let domains = [
        domain(&[], Kind::Open),
        domain(&["api", "admin"], Kind::Protected),
        domain(&["api", "admin", "x"], Kind::Open),
    ];
    let routes =
        routes(domains.iter().enumerate().map(|(number, domain)| domain.route(number)).chain([page]).collect());
    for (written, names) in [
        ("/api;a%2Fb/admin", &["0", "1"][..]),
        ("/;a/api/admin/X", &["0", "1"]),
        ("/Metrics/", &["0", "3"]),
        ("/api/admin/x;a", &["2"]),
        ("/API/administrator", &["0"]),
    ] {
        assert_eq!(passed(&routes, written, Arrival::Plain).unwrap(), names, "{written}");
    }
}

/// Returns a route for both ports.
fn below(segments: &[&'static str], kind: Kind, number: usize) -> table::Route {
    Domain { segments: segments.into(), is_escaped: false, kind, entry_points: EntryPoints::Both }.route(number)
}

#[test]
fn a_path_is_open_only_if_it_is_open_for_every_server() {
    let exception = routes(vec![below(&[], Kind::Protected, 0), below(&["api"], Kind::Open, 1)]);
    for written in ["//api/admin", "/api%2Fadmin", "/api\\admin"] {
        assert_eq!(passed(&exception, written, Arrival::Plain).unwrap(), ["1", "0"], "{written}");
    }
    assert_eq!(passed(&exception, "/api//a%2Fb", Arrival::Plain).unwrap(), ["1"]);
    let middlewares = vec![Middleware::StripPrefix(vec!["/api".into()])];
    let open = table::Route { middlewares, ..below(&[], Kind::Open, 0) };
    let matcher = Matcher::PathPrefix("/api/admin/".into());
    let stripping = routes(vec![open, table::Route { matcher, ..below(&["x"], Kind::Protected, 1) }]);
    for written in ["//x/api/admin/a", "/apiadmin/a", "/api/admin"] {
        assert_eq!(passed(&stripping, written, Arrival::Plain).unwrap(), ["0", "1"], "{written}");
    }
}

#[test]
fn a_longer_path_hides_a_route_of_the_same_priority_or_of_the_other_port() {
    let routes = routes(vec![
        table::Route { priority: 9, entry_points: EntryPoints::Http, ..below(&[], Kind::Open, 0) },
        table::Route { priority: 9, entry_points: EntryPoints::Http, ..below(&["api"], Kind::Refused, 1) },
        table::Route { entry_points: EntryPoints::Https, ..below(&["admin"], Kind::Protected, 2) },
    ]);
    assert_eq!(passed(&routes, "/x", Arrival::Plain).unwrap(), ["0"]);
    assert_eq!(passed(&routes, "/api", Arrival::Plain).unwrap(), ["0", "1"]);
    assert!(matches!(routes.find(HOST, "/admin", "/admin", Arrival::Plain), Found::ToHttps));
}
