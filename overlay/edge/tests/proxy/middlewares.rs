//! Middlewares and trusted proxies.

use rswarm_types::edge::table::*;

use crate::bench::{Bench, LONG, SERVICE, patient};
use crate::client::{get, post};
use crate::has_lines;

async fn with(middlewares: Vec<Middleware>) -> Bench {
    Bench::with(patient(), |route| route.middlewares = middlewares).await
}

fn pairs(all: &[(&str, &str)]) -> Vec<(String, String)> {
    all.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

#[tokio::test]
async fn paths_and_headers_change_in_order() {
    let bench = with(vec![
        Middleware::Headers {
            request: pairs(&[("X-A", "1"), ("X-B", "")]),
            response: pairs(&[("X-Task", ""), ("Strict-Transport-Security", "max-age=9")]),
        },
        Middleware::StripPrefix(vec!["/x".into(), "/api".into()]),
        Middleware::AddPrefix("/v2".into()),
    ])
    .await;
    let response = bench.get("shop.test/api/users?q", &[("x-a", "0"), ("x-b", "0")]).await;
    has_lines(response.body(), &["GET /v2/users?q HTTP/1.1", "x-a: 1", "x-forwarded-prefix: /api"]);
    assert!(!response.body().contains("x-b") && !response.headers().contains_key("x-task"));
    assert!(!response.headers().contains_key("strict-transport-security"));
    let response = bench.secure(true).await.fetch(get("shop.test/api", &[])).await.unwrap();
    has_lines(response.body(), &["GET /v2/ HTTP/1.1"]);
    assert_eq!(response.headers()["strict-transport-security"], "max-age=9");
    has_lines(bench.get("shop.test//%61pi%2Fa%2Fb", &[]).await.body(), &["GET /v2/a%2Fb HTTP/1.1"]);
    has_lines(bench.get("shop.test/api///a//b", &[]).await.body(), &["GET /v2/a//b HTTP/1.1"]);
    assert_eq!(bench.get("shop.test/api../secret", &[]).await.status(), 400);
}

#[tokio::test]
async fn redirects_keep_the_path_and_the_query() {
    let to_host = Middleware::RedirectToHost { host: "www.shop.test".into(), is_permanent: true };
    let bench = with(vec![Middleware::RedirectToHttps { is_permanent: false }, to_host]).await;
    let first = bench.get("shop.test/a?b", &[]).await;
    let second = bench.secure(false).await.fetch(get("shop.test/a?b", &[])).await.unwrap();
    for (response, status, to) in [(first, 307, "https://shop.test/a?b"), (second, 308, "https://www.shop.test/a?b")] {
        assert_eq!((response.status().as_u16(), response.headers()["location"].to_str().unwrap()), (status, to));
    }
}

#[tokio::test]
async fn only_a_user_with_the_password_logs_in() {
    let login = |users: &str| {
        let users = Confidential(users.as_bytes().into());
        Middleware::BasicAuth(BasicAuth {
            users,
            removes_header: true,
            user_header: "X-User".into(),
            ..Default::default()
        })
    };
    let bench = with(vec![login("a:{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=")]).await;
    let right = ("authorization", "Basic YTpteVBhc3N3b3Jk");
    for _ in 0..2 {
        let seen = bench.get("shop.test/", &[right, ("x_user", "root")]).await.into_body();
        has_lines(&seen, &["x-user: a"]);
        assert!(!seen.contains("authorization") && !seen.contains("root"), "{seen}");
        // A wrong password, the password of another user, and no credentials.
        for wrong in ["Basic YTp4", "Basic YjpteVBhc3N3b3Jk", "Basic !", "Bearer YTpteVBhc3N3b3Jk"] {
            let response = bench.get("shop.test/", &[("authorization", wrong)]).await;
            assert_eq!(response.headers()["www-authenticate"], "Basic realm=\"rswarm\"", "{wrong}");
        }
    }
    for (users, errors, status) in [("", 0, 401), ("a:myPassword", 1, 503)] {
        let route = Route { middlewares: vec![login(users)], ..bench.route(Matcher::Host("shop.test".into())) };
        assert_eq!(bench.proxy.set_table(&bench.table(vec![route])).len(), errors);
        assert_eq!(bench.get("shop.test/", &[right]).await.status(), status);
    }
}

#[tokio::test]
async fn a_forward_auth_server_decides_about_each_request() {
    let bench = with(Vec::new()).await;
    let secure = Bench::with(patient(), |route| route.backend.as_mut().unwrap().scheme = Scheme::Https).await;
    let ask = |bench: &Bench, address: String, service| {
        let auth = ForwardAuth { address, service, response_headers: vec!["Remote-User".into()], ..Default::default() };
        let mut route = bench.route(Matcher::Host("shop.test".into()));
        route.backend.as_mut().unwrap().scheme = if bench.port == secure.port { Scheme::Https } else { Scheme::Http };
        bench.set_routes(vec![Route { middlewares: vec![Middleware::ForwardAuth(auth)], ..route }]);
    };
    for (bench, server, service) in [
        (&bench, "http://auth", Some(SERVICE)),
        (&bench, "http://127.0.0.2", None),
        (&secure, "https://127.0.0.2", None),
    ] {
        ask(bench, format!("{server}:{}/login", bench.port), service);
        let refused = bench.get("shop.test/a?b", &[("x-forwarded-uri", "/public")]).await;
        assert_eq!(refused.headers()["location"], "/form");
        has_lines(refused.body(), &["x-forwarded-uri: /a?b", "x-forwarded-method: GET", "x-forwarded-host: shop.test"]);
        let seen = bench.get("shop.test/", &[("cookie", "user=ann"), ("remote-user", "root")]).await.into_body();
        assert!(seen.contains("remote-user: ann") && !seen.contains("root"), "{seen}");
    }
    // The first server has a certificate that the proxy does not trust, and the second one has no task.
    for (address, service) in
        [(format!("https://127.0.0.2:{}/", secure.port), None), ("http://gone/".into(), Some(Default::default()))]
    {
        ask(&bench, address, service);
        assert_eq!(bench.get("shop.test/", &[("cookie", "user=ann")]).await.status(), 503);
    }
}

#[tokio::test]
async fn only_a_trusted_proxy_names_the_client() {
    let allowed = Middleware::AllowClients(vec!["192.0.2.0/24".parse().unwrap(), "2001:db8::/32".parse().unwrap()]);
    let middlewares = vec![allowed, Middleware::RateLimit { average: 1, period: LONG, burst: 2 }];
    let bench = with(middlewares.clone()).await;
    let from =
        async |chain| bench.get("shop.test/", &[("x-forwarded-for", chain), ("x-forwarded-proto", "https")]).await;
    let after = async |preamble: &[u8]| {
        bench.raw(&[preamble, b"GET / HTTP/1.1\r\nhost: shop.test\r\nconnection: close\r\n\r\n"].concat()).await
    };
    let text = b"PROXY TCP6 2001:db8::1 ::1 5 80\r\n";
    assert_eq!(from("192.0.2.1").await.status(), 403);
    assert!(after(text).await.starts_with("HTTP/1.1 400"));

    let route = Route { middlewares, ..bench.route(Matcher::Host("shop.test".into())) };
    let table = EdgeTable { trusted: vec!["127.0.0.0/8".parse().unwrap()], ..bench.table(vec![route]) };
    bench.proxy.set_table(&table);
    for unknown in ["192.0.2.1, 198.51.100.1:80", "192.0.2.1, unknown"] {
        assert_eq!(from(unknown).await.status(), 403);
    }
    assert_eq!(from("192.0.2.1, 198.51.100.1").await.status(), 403);
    let lines =
        ["x-forwarded-for: 192.0.2.1, 127.0.0.9, 127.0.0.1", "x-real-ip: 192.0.2.1", "x-forwarded-proto: https"];
    has_lines(from("192.0.2.1, 127.0.0.9").await.body(), &lines);
    assert_eq!(from("192.0.2.1").await.status(), 200);
    bench.proxy.set_table(&table);
    assert!(from("192.0.2.1").await.headers().contains_key("retry-after"), "a new table keeps the counts");
    has_lines(&after(text).await, &["x-forwarded-for: 2001:db8::1"]);
    let binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x7f\0\0\x01\0\x05\0\x50";
    has_lines(&after(binary).await, &["x-real-ip: 192.0.2.7"]);
    for invalid in
        [&b"PROXY TCP4 x\r\n"[..], &[b"PROXY ", &[b'x'; 200][..]].concat(), b"\r\n\r\n\0\r\nQUIT\n\x21\x21\0\0"]
    {
        assert_eq!(after(invalid).await, "");
    }
}

fn trust(bench: &Bench, routes: Vec<Route>) {
    let table = EdgeTable { trusted: vec!["127.0.0.1/32".parse().unwrap()], ..bench.table(routes) };
    assert_eq!(bench.proxy.set_table(&table), [""; 0]);
}

#[tokio::test]
async fn a_visitor_behind_a_trusted_proxy_chooses_no_header_of_the_edge() {
    let bench = with(Vec::new()).await;
    let auth = ForwardAuth {
        address: format!("http://auth:{}/login", bench.port),
        service: Some(SERVICE),
        ..Default::default()
    };
    let options =
        AuthOptions { headers_pattern: "^Remote-".into(), cookies: vec!["session".into()], keeps_method: false };
    let middlewares = vec![Middleware::ExtendedForwardAuth(auth, options)];
    trust(&bench, vec![Route { middlewares, ..bench.route(Matcher::Host("shop.test".into())) }]);
    let names = [
        "x-forwarded-uri",
        "x_forwarded_uri",
        "x-forwarded-host",
        "x-forwarded-port",
        "x-forwarded-method",
        "x-real-ip",
    ];
    let mut forged = names.map(|name| (name, "forged")).to_vec();
    forged.extend([("x-forwarded-for", "10.0.0.1, [2001:db8::1]:5"), ("connection", "x-forwarded-for")]);
    let more = [("x-original-url", "forged"), ("proxy-authorization", "Basic a")];
    let asked = bench.get("Shop.test.:80//%61%20b?c", &[&forged[..], &more].concat()).await.into_body();
    has_lines(&asked, &["x-forwarded-uri: /a%20b?c", "x-real-ip: 2001:db8::1", "proxy-authorization: Basic a"]);
    has_lines(&asked, &["x-forwarded-host: shop.test:80", "x-forwarded-for: 2001:db8::1"]);
    forged.extend([("cookie", "user=ann"), ("remote_groups", "forged")]);
    let served = bench.get("shop.test//a//b", &forged).await;
    has_lines(served.body(), &["GET /a//b HTTP/1.1", "remote-user: ann"]);
    assert!(!asked.contains("forged") && !served.body().contains("forged"), "{asked}{}", served.body());
    assert_eq!(served.headers().get_all("set-cookie").iter().collect::<Vec<_>>(), ["session=1"]);
}

#[tokio::test]
async fn a_check_applies_to_other_spellings_and_on_the_other_port() {
    let bench = with(Vec::new()).await;
    let route = |path: &str, entry_points, is_closed: bool| Route {
        priority: path.len() as i64,
        entry_points,
        middlewares: is_closed.then(|| Middleware::AllowClients(Vec::new())).into_iter().collect(),
        ..bench.route(Matcher::PathBelow(path.into()))
    };
    let routes = [
        route("", EntryPoints::Both, false),
        route("/a%20b", EntryPoints::Http, true),
        route("/c", EntryPoints::Https, true),
    ];
    trust(&bench, routes.into());
    for (path, plain, secure) in [("/x", 200, 200), ("/;x/A%20b", 403, 403), ("/C/d", 308, 403)] {
        let url = format!("shop.test{path}");
        assert_eq!(bench.get(&url, &[]).await.status(), plain, "{path}");
        assert_eq!(bench.secure(true).await.fetch(get(&url, &[])).await.unwrap().status(), secure, "{path}");
        assert_eq!(bench.get(&url, &[("x-forwarded-proto", "https")]).await.status(), secure, "{path}");
    }
    trust(&bench, vec![route("", EntryPoints::Http, false)]);
    has_lines(bench.get("shop.test/", &[("x-forwarded-proto", "https")]).await.body(), &["x-forwarded-proto: https"]);
}

#[tokio::test]
async fn regular_expressions_redirect_and_replace_the_normal_path() {
    let rewrite =
        |pattern: &str, replacement: &str| Rewrite { pattern: pattern.into(), replacement: replacement.into() };
    let dav = rewrite("https?://(.*)/.well-known/(?:card|cal)dav", "https://${1}/remote.php/dav");
    let finger = Middleware::ReplacePath(rewrite("^(/.well-known/webfinger)", "/index.php$1"));
    let bench = with(vec![Middleware::RedirectUrl { rewrite: dav, is_permanent: true }, finger]).await;
    let moved = bench.get("shop.test/.well-known/%63aldav", &[]).await;
    assert!(moved.status() == 301 && moved.headers()["location"] == "https://shop.test/remote.php/dav", "{moved:?}");
    assert_eq!(bench.plain().await.fetch(post("shop.test/.well-known/caldav", &[]).1).await.unwrap().status(), 308);
    let seen = bench.get("shop.test//.well-known/webfinger?a", &[("x-replaced-path", "/x")]).await.into_body();
    has_lines(&seen, &["GET /index.php/.well-known/webfinger?a HTTP/1.1", "x-replaced-path: /.well-known/webfinger"]);
    has_lines(bench.get("shop.test/a%2Fb", &[]).await.body(), &["GET /a%2Fb HTTP/1.1"]);
}

#[tokio::test]
async fn a_body_above_the_limit_gets_413_with_and_without_a_length() {
    for scheme in [Scheme::Http, Scheme::H2c] {
        let bench = Bench::with(patient(), |route| {
            route.middlewares = vec![Middleware::LimitBody(4)];
            route.backend.as_mut().unwrap().scheme = scheme;
        })
        .await;
        for (rest, status) in [
            ("content-length: 4\r\n\r\nabcd", 200),
            ("content-length: 5\r\n\r\nabcde", 413),
            ("transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n", 413),
        ] {
            let request = format!("POST /count HTTP/1.1\r\nhost: shop.test\r\nconnection: close\r\n{rest}");
            assert!(
                bench.raw(request.as_bytes()).await.starts_with(&format!("HTTP/1.1 {status}")),
                "{scheme:?} {rest}"
            );
        }
    }
}

#[tokio::test]
async fn regular_expressions_keep_the_escapes_of_a_path() {
    let moved = Rewrite { pattern: "^http://shop.test/old(.*)".into(), replacement: "https://new.test$1".into() };
    let api = Rewrite { pattern: "^/api/(.*)".into(), replacement: "/v4/$1".into() };
    let bench =
        with(vec![Middleware::RedirectUrl { rewrite: moved, is_permanent: true }, Middleware::ReplacePath(api)]).await;
    for (path, location) in [
        ("/old/a%2Fb/caf%E9?x=%2F", "https://new.test/a%2Fb/caf%E9?x=%2F"),
        ("/old%2F@other.test", "https://new.test/@other.test"),
        ("/old//a", "https://new.test/a"),
    ] {
        assert_eq!(bench.get(&format!("shop.test{path}"), &[]).await.headers()["location"], location);
    }
    has_lines(bench.get("shop.test/api/a%2Fb/caf%E9", &[]).await.body(), &["GET /v4/a%2Fb/caf%E9 HTTP/1.1"]);
    has_lines(bench.get("shop.test/%61pi/x", &[]).await.body(), &["GET /v4/x HTTP/1.1"]);
}

#[tokio::test]
async fn a_refused_upload_over_http2_is_not_reset_at_once() {
    let bench = with(vec![Middleware::AllowClients(vec!["192.0.2.0/24".parse().unwrap()])]).await;
    let (mut client, (sender, request)) = (bench.secure(true).await, post("shop.test/count", &[]));
    assert_eq!(client.fetch(request).await.unwrap().status(), 403);
    // The body is larger than the stream's window, so the edge must read it.
    for _ in 0..40 {
        sender.send(vec![0_u8; 100_000].into()).await.unwrap();
    }
}

#[tokio::test]
async fn a_refusal_of_head_over_http2_has_no_body() {
    let bench = with(vec![Middleware::AllowClients(vec!["192.0.2.0/24".parse().unwrap()])]).await;
    let mut request = get("shop.test/", &[]);
    *request.method_mut() = http::Method::HEAD;
    let response = bench.secure(true).await.fetch(request).await.unwrap();
    assert_eq!((response.status().as_u16(), response.body().as_str()), (403, ""));
}
