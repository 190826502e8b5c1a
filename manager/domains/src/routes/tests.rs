//! Tests of the routes that labels ask for.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_types::TaskId;
use rswarm_types::command::{Body, Change, NewTask};
use rswarm_types::edge::table::{Compression, EdgeStatus, EntryPoints, Middleware, PortState};
use rswarm_types::parse::parse_autoscale;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::{Slot, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::*;
use crate::Edge;
use crate::fixture::{Fixture, NODES, START, USER};
use crate::status::{self, Condition};

const ENABLE: &str = "traefik.enable=true";

fn traefik() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.settings(|edge| edge.reads_traefik_labels = true);
    fixture
}

fn only_entry(labels: &[&str]) -> Entry {
    let mut fixture = traefik();
    fixture.service("web", &[&[ENABLE, "traefik.http.routers.r.rule=Host(`a.org`)"], labels].concat());
    Routing::of(&fixture.state).entries.remove(0)
}

fn route(entry: &Entry) -> &Route {
    entry.route.as_ref().expect("the entry has a route")
}

#[test]
fn only_routes_for_public_names_are_served_beyond_the_sites_of_their_service() {
    for (rule, is_limited) in [
        ("Host(`a.org`)", false),
        ("Host(`a.org`) && PathPrefix(`/files`)", false),
        ("Host(`nas.lan`)", true),
        ("Host(`192.168.1.10`)", true),
        ("PathPrefix(`/files`)", true),
        ("Host(`a.org`) || PathPrefix(`/files`)", true),
    ] {
        let labels = [
            ("traefik.enable", "true"),
            ("traefik.http.routers.r.rule", rule),
            ("traefik.http.services.r.loadbalancer.server.port", "80"),
        ];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let (mut fixture, mut spec) = (traefik(), ServiceSpec { name: "web".into(), labels, ..Default::default() });
        spec.endpoint.access.sites.push("attic".into());
        fixture.create(spec).unwrap();
        let edge = Edge::of(&fixture.state);
        let backend = edge.table.routes.iter().find_map(|route| route.backend.as_ref()).expect(rule);
        assert_eq!(backend.sites == ["attic"], is_limited, "{rule}");
    }
}

#[test]
fn canaries_do_not_change_the_default_port_even_after_they_were_replaced() {
    let mut fixture = Fixture::new();
    let labels = [("rswarm.domain".into(), "a.org".into())].into();
    let spec = ServiceSpec { name: "web".into(), labels, canary: Some(Default::default()), ..Default::default() };
    let (service, node) = (fixture.create(spec).unwrap(), NODES[0]);
    let port = |fixture: &Fixture| route(&Routing::of(&fixture.state).entries[0]).backend.as_ref().unwrap().port;
    for (number, image_port) in [(1_u64, 3_000), (2, 4_000)] {
        let Service { spec_version, meta, mut spec, .. } = Service::clone(fixture.state.service(service).unwrap());
        let (task, slot, desired) = (TaskId(number.into()), Slot::Number(number), DesiredState::Running);
        let new = NewTask { id: task, service, spec_version, slot, desired, ..NewTask::default() };
        fixture.must(Body::Reconcile(vec![Change::CreateTask(Box::new(new)), Change::AllocateTask { task }]));
        let version = fixture.state.task(task).unwrap().meta.version;
        fixture.must(Body::Reconcile(vec![Change::AssignTask { task, version, node }]));
        let epoch = fixture.state.node(node).unwrap().session_epoch;
        let status = TaskStatus { state: TaskState::Running, image_port, ..TaskStatus::default() };
        fixture.must(Body::Report { node, epoch, statuses: vec![(task, status)] });
        assert_eq!(port(&fixture), 3_000);

        std::sync::Arc::make_mut(&mut spec).task.force_update += 1;
        let version = meta.version;
        fixture.must(Body::UpdateService {
            id: service,
            version,
            spec,
            auth: None,
            rollback: false,
            revision: 0,
            accept_data: Vec::new(),
        });
        assert!(fixture.state.service(service).unwrap().canary().is_some());
        assert_eq!(port(&fixture), 3_000);
    }
}

#[test]
fn a_service_keeps_its_table_while_it_sleeps_and_wakes_up() {
    let mut fixture = Fixture::new();
    let (labels, autoscale) = ([("rswarm.domain".into(), "a.org".into())].into(), parse_autoscale("min=0,idle=1m"));
    let mode = ServiceMode::Replicated { replicas: 1 };
    let spec = ServiceSpec { name: "web".into(), labels, mode, autoscale: autoscale.unwrap(), ..Default::default() };
    let (service, task, node) = (fixture.create(spec).unwrap(), TaskId(1), NODES[0]);
    let Service { spec_version, meta, .. } = Service::clone(fixture.state.service(service).unwrap());
    let (slot, desired) = (Slot::Number(1), DesiredState::Running);
    let new = NewTask { id: task, service, spec_version, slot, desired, ..NewTask::default() };
    fixture.must(Body::Reconcile(vec![Change::CreateTask(Box::new(new)), Change::AllocateTask { task }]));
    let version = fixture.state.task(task).unwrap().meta.version;
    fixture.must(Body::Reconcile(vec![Change::AssignTask { task, version, node }]));
    let epoch = fixture.state.node(node).unwrap().session_epoch;
    let report = |state| {
        let status = TaskStatus { state, image_port: 3_000, sandbox_gone: true, ..TaskStatus::default() };
        Body::Report { node, epoch, statuses: vec![(task, status)] }
    };
    fixture.must(report(TaskState::Running));
    let awake = Edge::of(&fixture.state);
    let backend = route(&awake.routing.entries[0]).backend.as_ref().unwrap();
    assert_eq!((backend.port, backend.can_sleep), (3_000, true));

    let sleep = Change::Scale { service, version: meta.version, from: 1, to: 0, reason: String::new() };
    fixture.must(Body::Reconcile(vec![sleep]));
    fixture.must(report(TaskState::Failed));
    fixture.must(Body::Reconcile(vec![Change::RemoveTask { task }]));
    assert!(fixture.state.task(task).is_none());
    assert_eq!(Edge::of(&fixture.state).table, awake.table);
    let wake = fixture.state.service(service).unwrap().wake().expect("the service sleeps");
    fixture.must(Body::Reconcile(vec![wake]));
    assert_eq!(Edge::of(&fixture.state).table, awake.table);
}

#[test]
fn the_longest_path_wins_and_names_win_over_wildcards() {
    let mut fixture = traefik();
    fixture.service("a", &["rswarm.domain=*.a.test/long/path,www.a.test,*.a.test,www.a.test/api/v1"]);
    fixture.service("b", &[ENABLE, "traefik.http.routers.b.rule=Host(`www.a.test`) && PathPrefix(`/api`)"]);
    let mut entries = Routing::of(&fixture.state).entries;
    entries.sort_by_key(|entry| -route(entry).priority);
    let names: Vec<_> = entries.iter().map(|entry| route(entry).name.as_str()).collect();
    assert_eq!(names, ["www.a.test/api/v1@a", "b@b", "www.a.test@a", "*.a.test/long/path@a", "*.a.test@a"]);
}

#[test]
fn traefiks_labels_count_only_after_the_cluster_opts_in() {
    let mut fixture = Fixture::new();
    fixture.service("web", &[ENABLE, "traefik.http.routers.r.rule=Host(`a.org`)"]);
    assert!(Edge::of(&fixture.state).table.is_empty());
    fixture.settings(|edge| edge.reads_traefik_labels = true);
    assert_eq!(Edge::of(&fixture.state).table.routes.len(), 1);
    fixture.settings(|edge| edge.is_off = true);
    assert!(Edge::of(&fixture.state).table.is_empty());
}

#[test]
fn a_route_with_an_unknown_middleware_answers_503_until_a_rule_defines_it() {
    let mut fixture = traefik();
    let admin = [
        "traefik.http.routers.b.rule=Host(`a.org`) && PathPrefix(`/admin`)",
        "traefik.http.routers.b.middlewares=Login@file",
    ];
    fixture.service("web", &[&[ENABLE, "traefik.http.routers.a.rule=Host(`a.org`)"], &admin[..]].concat());
    let routes = Edge::of(&fixture.state).table.routes.clone();
    assert!(routes[0].backend.is_some() && routes[1].backend.is_none() && routes[1].priority > routes[0].priority);

    fixture.settings(|edge| drop(edge.rules.insert("login".into(), "auth=users".into())));
    let refusal = Routing::of(&fixture.state).entries.remove(1).refusal.unwrap_or_default();
    assert!(refusal.contains("secret \"users\" not found"), "{refusal}");

    fixture.secret("users", USER);
    let admin = Edge::of(&fixture.state).table.routes[1].clone();
    assert!(admin.backend.is_some());
    assert!(matches!(&admin.middlewares[..], [Middleware::BasicAuth(auth)] if *auth.users.0 == *USER.as_bytes()));
}

#[test]
fn a_protected_router_with_an_unsupported_condition_blocks_what_it_might_match() {
    let rule = "traefik.http.routers.r.rule=Host(`a.org`) && !ClientIP(`10.0.0.0/8`)";
    let entry = only_entry(&[rule, "traefik.http.routers.r.middlewares=login"]);
    let host = Matcher::Host("a.org".into());
    let always = Matcher::Not(Box::new(Matcher::Or(Vec::new())));
    assert_eq!(route(&entry).matcher, Matcher::And(vec![host, always]));
    assert!(route(&entry).backend.is_none() && only_entry(&[rule]).route.is_none());
}

#[test]
fn unsupported_labels_are_refused_by_name() {
    let uses = "traefik.http.routers.r.middlewares=m";
    for (labels, reason) in [
        (&["traefik.http.routers.r.tls.options=mtls@file"][..], "not supported: tls.options"),
        (&["traefik.http.routers.r.entrypoints=intranet"], "entry point \"intranet\""),
        (&["traefik.http.routers.r.tls=maybe"], "tls is \"maybe\""),
        (&["traefik.http.routers.r.priority=high"], "priority is"),
        (&["traefik.http.routers.r.rule=Host(`a.org`) || Host(`a_b.org`)"], "not a domain name"),
        (&[uses, "traefik.http.routers.r.rule=Host(`a.org`"], "invalid rule"),
        (&[uses, "traefik.http.middlewares.m.basicauth.users=a:$2y$05$tooShort"], "NAME:HASH"),
        (&[uses, "traefik.http.middlewares.m.basicauth.users=a:{SHA}short"], "damaged"),
        (
            &[
                uses,
                "traefik.http.middlewares.m.redirectregex.regex=(",
                "traefik.http.middlewares.m.redirectregex.replacement=/",
            ],
            "regular expression",
        ),
        (&["traefik.http.routers.r.service=api@internal"], "part of Traefik"),
        (&["traefik.http.routers.r.middlewares=auth-redirect"], "\"auth-redirect\" is unknown"),
        (&["traefik.http.services.s.loadbalancer.server.url=http://x"], "loadbalancer.server.url"),
        (&["traefik.http.services.s.weighted.x=1"], "weighted.x"),
        (&[uses, "traefik.http.middlewares.m.digestauth.users=a"], "digestauth is not supported"),
        (&[uses, "traefik.http.middlewares.m.basicauth.users=a:plain"], "NAME:HASH"),
        (&[uses, "traefik.http.middlewares.m.ipallowlist.ipstrategy.depth=2"], "ipallowlist.ipstrategy.depth"),
        (&[uses, "traefik.http.middlewares.m.chain.middlewares=m"], "more than 64 middlewares"),
        (&[uses, "traefik.http.middlewares.m.forwardauth.address=http://sso:80"], "service \"sso\""),
    ] {
        let entry = only_entry(labels);
        let refusal = entry.refusal.clone().unwrap_or_default();
        assert!(refusal.contains(reason), "{labels:?}: {refusal}");
        let ports = if reason.contains("tls.options") { EntryPoints::Https } else { EntryPoints::Both };
        assert!(route(&entry).is_refused() && route(&entry).entry_points == ports, "{labels:?}");
    }
}

#[test]
fn options_that_name_what_the_edge_does_anyway_are_accepted() {
    let labels = [
        "traefik.http.routers.r.middlewares=h,s",
        "traefik.http.middlewares.h.headers.sslProxyHeaders.X-Forwarded-Proto=https",
        "traefik.http.middlewares.s.stripprefix.prefixes=/app",
        "traefik.http.middlewares.s.stripprefix.forceSlash=false",
    ];
    for (header, is_served) in [("X-Forwarded-Host", true), ("X-Other", false)] {
        let hosts = format!("traefik.http.middlewares.h.headers.hostsProxyHeaders={header}");
        let entry = only_entry(&[&labels[..], &[hosts.as_str()][..]].concat());
        assert_eq!(entry.refusal.is_none(), is_served, "{entry:?}");
    }
}

#[test]
fn middlewares_of_other_services_apply_in_order() {
    let mut fixture = traefik();
    let sso = fixture.service(
        "sso",
        &[
            ENABLE,
            "traefik.http.middlewares.all.chain.middlewares=limit, login@swarm",
            "traefik.http.middlewares.limit.rateLimit.average=5",
            "traefik.http.middlewares.login.forwardAuth.address=http://sso:4181/check",
            "traefik.http.middlewares.sts.headers.stsSeconds=60",
            "traefik.http.middlewares.sts.headers.stsPreload=true",
            "traefik.http.middlewares.sts.headers.customRequestHeaders.X-A=b",
        ],
    );
    fixture.service(
        "web",
        &[
            ENABLE,
            "traefik.http.routers.r.rule=Host(`a.org`)",
            "traefik.http.routers.r.middlewares=redirect-to-https@file,all@docker,sts",
            "traefik.http.services.s.loadbalancer.server.Port=81",
            "traefik.http.services.s.loadbalancer.sticky.cookie.name=id",
        ],
    );
    let routing = Routing::of(&fixture.state);
    let [entry] = &routing.entries[..] else { panic!("{routing:?}") };
    let [Middleware::RedirectToHttps { .. }, limit, Middleware::ForwardAuth(login), headers] =
        &route(entry).middlewares[..]
    else {
        panic!("{entry:?}")
    };
    assert_eq!(*limit, Middleware::RateLimit { average: 5, period: Duration::from_secs(1), burst: 1 });
    assert_eq!(login.service, Some(sso));
    assert!(entry.notes.contains(&"needs service \"sso\", whose labels define the middleware \"sts\"".into()));
    let response = vec![("Strict-Transport-Security".into(), "max-age=60; preload".into())];
    assert_eq!(*headers, Middleware::Headers { request: vec![("x-a".into(), "b".into())], response });
    let backend = route(entry).backend.clone().expect("the route has a service");
    assert_eq!((backend.port, backend.sticky.map(|cookie| cookie.name)), (81, Some("id".into())));
}

#[test]
fn a_domain_wins_over_traefiks_labels_and_an_older_router_over_a_newer_one() {
    let mut fixture = traefik();
    let router = |host: &str| format!("traefik.http.routers.r.rule=Host(`{host}`)");
    fixture.service("z", &[ENABLE, &router("b.org")]);
    fixture.service("y", &[ENABLE, &router("b.org")]);
    fixture.service("x", &[ENABLE, &router("a.org")]);
    fixture.service("own", &["rswarm.domain=a.org"]);
    let routing = Routing::of(&fixture.state);
    assert_eq!(routing.served().map(|entry| entry.service_name.as_str()).collect::<Vec<_>>(), ["own", "z"]);
    assert_eq!(routing.entries[2].refusal.as_deref(), Some("service \"z\" already has this route"));
}

#[test]
fn a_wildcard_covers_its_names_only_if_it_can_be_obtained() {
    let mut fixture = Fixture::new();
    fixture.service("web", &["rswarm.domain=*.a.org,www.a.org,a.org,db.internal", "rswarm.domain.2=b.org,tls=off"]);
    let names = |fixture: &Fixture| Routing::of(&fixture.state).sources.into_keys().collect::<Vec<_>>();
    assert_eq!(names(&fixture), ["*.a.org", "a.org", "db.internal", "www.a.org"]);
    fixture.settings(|edge| edge.acme.dns = "dns".into());
    assert_eq!(names(&fixture), ["*.a.org", "a.org", "db.internal"]);
    assert_eq!(Routing::of(&fixture.state).sources["db.internal"], Source::Internal);
}

#[test]
fn own_certificates_must_fit_their_key_and_name_and_reach_only_edge_nodes() {
    let made = rcgen::generate_simple_self_signed(["*.a.org".to_owned()]).expect("a certificate");
    let other = rcgen::KeyPair::generate().expect("a key");
    let mut fixture = Fixture::new();
    fixture.secret("good", &(made.signing_key.serialize_pem() + &made.cert.pem()));
    fixture.secret("mixed", &(made.cert.pem() + &other.serialize_pem()));
    fixture.service("web", &["rswarm.domain=x.a.org,a.org,tls=good", "rswarm.domain.2=y.a.org,tls=mixed"]);
    fixture.settings(|edge| edge.constraints = vec!["node.hostname==n2".into()]);
    let edge = Edge::of(&fixture.state);
    let refusals: Vec<_> = edge.routing.entries.iter().map(|entry| entry.refusal.clone().unwrap_or_default()).collect();
    assert!(refusals[0].is_empty() && refusals[1].contains("not valid for a.org"), "{refusals:?}");
    assert!(refusals[2].contains("does not belong"), "{refusals:?}");
    let keys =
        NODES.map(|id| edge.table_of(&fixture.state, fixture.state.node(id).expect("a node")).certificates.len());
    assert_eq!(keys, [0, 1]);
}

#[test]
fn ports_that_a_service_has_are_named_and_no_certificate_is_ordered() {
    let mut fixture = Fixture::new();
    fixture.service("web", &["rswarm.domain=a.org"]);
    let taken = || PortState::Taken("service \"traefik\"".into());
    NODES
        .into_iter()
        .for_each(|node| fixture.report(node, EdgeStatus { http: taken(), https: taken(), ..Default::default() }));
    let edge = Edge::of(&fixture.state);
    let (_, domain) = status::domains(&fixture.state, &edge, START).remove(0);
    assert_eq!((domain.condition, domain.detail.as_str()), (Condition::Failed, "service \"traefik\" has port 443"));
    let (_, certificate) = status::certificates(&fixture.state, &edge, START).remove(0);
    assert!(certificate.detail.starts_with("cannot prove the name"), "{certificate:?}");
}

#[test]
fn an_unreadable_router_without_a_name_blocks_only_the_names_of_its_service() {
    let mut fixture = traefik();
    let admin = ["traefik.http.routers.b.rule=PathRegexp(`^/admins?`)", "traefik.http.routers.b.middlewares=login"];
    fixture.service("web", &[&[ENABLE, "traefik.http.routers.a.rule=Host(`a.org`)"], &admin[..]].concat());
    fixture.service("other", &[ENABLE, "traefik.http.routers.c.rule=Host(`c.org`)"]);
    let names = Matcher::Or(vec![Matcher::Host("a.org".into())]);
    let blocked = Matcher::And(vec![names, Matcher::PathPrefix("/admin".into())]);
    assert_eq!(route(&Routing::of(&fixture.state).entries[1]).matcher, blocked);
}

#[test]
fn a_router_takes_only_a_part_of_another_services_domain() {
    for (rule, outcome) in [
        ("Host(`a.org`) && PathPrefix(`/`)", "refused"),
        ("PathPrefix(`/%61pi/`) && Host(`b.org`)", "refused"),
        ("Host(`a.org`) || Host(`c.org`)", "limited"),
        ("PathPrefix(`/`)", "limited"),
        ("Host(`a.org`) && PathPrefix(`/x`)", "served"),
        ("Host(`a.org`) && Path(`/`)", "served"),
        ("Host(`x.w.org`)", "served"),
    ] {
        let mut fixture = traefik();
        fixture.service("own", &["rswarm.domain=a.org,b.org/api,*.w.org"]);
        fixture.service("late", &[ENABLE, &format!("traefik.http.routers.r.rule={rule}")]);
        let router = Routing::of(&fixture.state).entries.remove(3);
        let found =
            router.route.map_or("refused", |r| if format!("{r:?}").contains("Not(") { "limited" } else { "served" });
        assert_eq!(found, outcome, "{rule}");
    }
}

#[test]
fn a_router_neither_avoids_the_check_of_a_domain_nor_loses_its_own() {
    let mut fixture = traefik();
    let domains = ["rswarm.domain=a.org/admin,allow=10.0.0.0/8", "rswarm.domain.2=b.org/admin,tls=off"];
    let wide = [ENABLE, "traefik.http.routers.r.rule=Host(`a.org`)", "traefik.http.routers.r.priority=999"];
    fixture.service("web", &[&domains[..], &wide[..]].concat());
    fixture.service(
        "late",
        &[
            ENABLE,
            "traefik.http.routers.s.rule=Host(`b.org`) && PathPrefix(`/admin`)",
            "traefik.http.routers.s.priority=999",
            "traefik.http.routers.s.middlewares=m",
            "traefik.http.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8",
        ],
    );
    let entries = Routing::of(&fixture.state).entries;
    let named = |name: &str| entries.iter().map(route).find(|found| found.name == name).expect(name);
    assert!(format!("{:?}", named("r@web").matcher).contains("Not("));
    assert!(named("s@late").is_refused() && named("s@late").priority == route(&entries[1]).priority);
}

#[test]
fn a_service_that_loses_a_protected_rule_does_not_serve_it_through_a_wider_one() {
    let mut fixture = traefik();
    let admin = "traefik.http.routers.admin.rule=Host(`a.org`) && PathPrefix(`/admin`)";
    let first = admin.replace("routers.admin", "routers.first");
    fixture.service("first", &[ENABLE, &first, "traefik.http.routers.first.priority=10"]);
    fixture.service(
        "late",
        &[
            ENABLE,
            admin,
            "traefik.http.routers.admin.priority=100",
            "traefik.http.routers.admin.middlewares=m",
            "traefik.http.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8",
            "traefik.http.routers.wide.rule=Host(`a.org`)",
            "traefik.http.routers.wide.priority=50",
        ],
    );
    let entries = Routing::of(&fixture.state).entries;
    let wide = entries.iter().filter_map(|entry| entry.route.as_ref()).find(|route| route.name == "wide@late");
    let excluded = Matcher::Not(Box::new(route(&entries[0]).matcher.clone()));
    assert_eq!(wide.expect("served").matcher, Matcher::And(vec![Matcher::Host("a.org".into()), excluded]));
}

#[test]
fn only_the_service_that_has_a_name_changes_its_certificate() {
    let mut fixture = Fixture::new();
    fixture.service("shop", &["rswarm.domain=a.test,a.test/api,*.w.test,tls_default=true"]);
    let routing = Routing::of(&fixture.state);
    for (service, text, problem) in [
        ("other", "a.test/x,tls=own", "belongs to service \"shop\""),
        ("other", "a.test/x,tls=acme", "belongs to service \"shop\""),
        ("other", "x.w.test/x,tls=own", "belongs to service \"shop\""),
        ("other", "x.w.test,tls=own", ""),
        ("other", "a.test/%61pi", "the same as a.test/api"),
        ("other", "b.test,tls_default=true", "already has tls_default"),
        ("other", "a.test/x,tls=internal", ""),
        ("shop", "a.test,tls=own", ""),
    ] {
        let spec = ServiceSpec { name: service.into(), ..ServiceSpec::default() };
        let found =
            routing.check_new(&fixture.state, &spec, &domain::parse(text).expect(text)[0]).err().unwrap_or_default();
        assert!(found.contains(problem) && found.is_empty() == problem.is_empty(), "{text}: {found}");
    }
}

#[test]
fn a_longer_https_path_is_redirected_although_a_plain_route_matches() {
    let mut fixture = Fixture::new();
    fixture.service("web", &["rswarm.domain=c.test,tls=off", "rswarm.domain.2=c.test/app,d.test"]);
    let routes = Edge::of(&fixture.state).table.routes.clone();
    let [plain, app, _, redirect] = &routes[..] else { panic!("{routes:?}") };
    assert!(redirect.matcher == app.matcher && redirect.priority > plain.priority);
    assert_eq!(redirect.middlewares, [Middleware::RedirectToHttps { is_permanent: true }]);
}

#[test]
fn the_usual_labels_of_nextcloud_and_authelia_work() {
    let entry = only_entry(&[
        "traefik.http.routers.r.middlewares=login,dav,zip,big",
        "traefik.http.routers.r.tls.options=default",
        "traefik.http.middlewares.login.forwardAuth.address=http://web:9091/api/authz/forward-auth",
        "traefik.http.middlewares.login.forwardAuth.trustForwardHeader=true",
        "traefik.http.middlewares.login.forwardAuth.maxResponseBodySize=8192",
        "traefik.http.middlewares.dav.redirectregex.regex=https://(.*)/.well-known/(?:card|cal)dav",
        "traefik.http.middlewares.dav.redirectregex.replacement=https://${1}/remote.php/dav",
        "traefik.http.middlewares.zip.compress=true",
        "traefik.http.middlewares.big.buffering.maxRequestBodyBytes=9",
    ]);
    let last = [Middleware::Compress(Compression::default()), Middleware::LimitBody(9)];
    let steps = &route(&entry).middlewares[..];
    assert!(
        matches!(steps, [Middleware::ForwardAuth(_), Middleware::RedirectUrl { .. }, rest @ ..] if rest == last),
        "{entry:?}"
    );
}

#[test]
fn a_route_that_an_edge_refuses_has_failed() {
    let mut fixture = Fixture::new();
    fixture.service("web", &["rswarm.domain=a.org,tls=off"]);
    let edge = Edge::of(&fixture.state);
    let (version, errors) = (edge.table.version, vec![format!("{}why", edge.table.routes[0].error_prefix())]);
    fixture.report(NODES[0], EdgeStatus { version, http: PortState::Open, https: PortState::Open, errors });
    let (_, domain) = status::domains(&fixture.state, &edge, START).remove(0);
    assert_eq!((domain.condition, domain.detail.as_str()), (Condition::Failed, "why"));
}

/// Describes the routes of the stack in a folder.
fn routes_of(folder: &Path) -> String {
    let read = |path: &Path| std::fs::read(path);
    let bytes = read(&folder.join("stack.yml")).expect("a stack file");
    let files = [rswarm_stack::ComposeFile { path: "stack.yml".into(), dir: folder.into(), bytes }];
    let variables = std::fs::read_to_string(folder.join("vars.env")).unwrap_or_default();
    let mut env: BTreeMap<String, String> =
        variables.lines().filter_map(|line| line.split_once('=')).map(|(k, v)| (k.into(), v.into())).collect();
    // The made-up values are not hashes.
    let hash = USER.split_once(':').expect("a user").1;
    env.iter_mut().filter(|(key, _)| key.contains("HASHED")).for_each(|(_, value)| *value = hash.into());
    env.entry("USERS".into()).and_modify(|value| *value = USER.into());
    let input = rswarm_stack::Input {
        name: "s",
        files: &files,
        env_files: &[],
        profiles: &[],
        selected: &[],
        is_strict: false,
        compose: None,
        env: &env,
        read: &read,
    };
    let Ok(stack) = rswarm_stack::load(&input) else { return "  the stack file is refused\n".into() };
    let mut fixture = traefik();
    for mut spec in stack.services {
        spec.task = Default::default();
        fixture.create(spec).expect("the state accepts the service");
    }
    let mut text = String::new();
    for entry in Routing::of(&fixture.state).entries {
        let what = entry.refusal.as_ref().map(|reason| format!("refused: {reason}")).unwrap_or_else(|| {
            let Route { entry_points, middlewares, backend, .. } = route(&entry);
            let kind = |step| format!("{step:?}").split(['(', ' ']).next().unwrap_or_default().to_owned();
            let steps: Vec<String> = middlewares.iter().map(kind).collect();
            let target =
                backend.as_ref().map(|backend| format!("{}:{}", backend.name, backend.port)).unwrap_or_default();
            format!("{entry_points:?} [{}] {target}", steps.join(", "))
        });
        writeln!(text, "  {} {}: {what}", entry.service_name, entry.name).expect("a string takes all text");
    }
    text
}

#[test]
#[ignore = "needs a folder with published stack files: cargo xtask accept-stacks"]
fn published_stack_files_are_served_or_refused_with_the_reason() {
    let root = std::env::var_os("RSWARM_STACKS").expect("RSWARM_STACKS names the folder");
    let mut folders: Vec<PathBuf> = std::fs::read_dir(root).expect("a folder").flatten().map(|e| e.path()).collect();
    folders.retain(|folder| folder.join("stack.yml").is_file());
    folders.sort();
    let named =
        |folder: &PathBuf| format!("{}\n{}", folder.file_name().unwrap_or_default().display(), routes_of(folder));
    let found: String = folders.iter().map(named).collect();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/routes/stacks.txt");
    if std::fs::read_to_string(&golden).unwrap_or_default() != found {
        std::fs::write(&golden, found).expect("the file can be written");
        panic!("the routes have changed and were written to {}: review them with git diff", golden.display());
    }
}

#[test]
fn a_path_with_options_keeps_the_list_login_and_headers_of_its_domain() {
    let kind = |step: &Middleware| match step {
        Middleware::AllowClients(list) => format!("allow={}", list[0].addr()),
        Middleware::Headers { response, .. } => {
            response.iter().map(|(name, value)| format!("{name}:{value}")).collect()
        }
        Middleware::BasicAuth(_) => "auth".into(),
        _ => "limit".into(),
    };
    for (path, expected) in [
        ("/login,rate=5", "allow=1.0.0.1 limit auth A:1B:1"),
        ("/a/b,rule=slow", "allow=1.0.0.1 limit auth A:1B:1"),
        ("/api,header=b:2,allow=1.0.0.2", "allow=1.0.0.2 auth A:1 b:2"),
        ("/logo", ""),
        ("/open/form,max_body=1m", "limit"),
    ] {
        let mut fixture = Fixture::new();
        fixture.secret("staff", USER);
        fixture.settings(|edge| edge.rules = [("slow".into(), "rate=1".into())].into());
        let whole = "rswarm.domain=a.org,allow=1.0.0.1,auth=staff,header=A:1,header=B:1,rate=100";
        fixture.service("web", &[whole, "rswarm.domain.2=a.org/open"]);
        fixture.service("zone", &[&format!("rswarm.domain=a.org{path}")]);
        let entries = Routing::of(&fixture.state).entries;
        assert_eq!(Vec::from_iter(route(&entries[2]).middlewares.iter().map(kind)).join(" "), expected, "{path}");
    }
}
