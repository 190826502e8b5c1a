//! Protocols, certificates and routes.

use http_body_util::BodyExt as _;
use rswarm_types::edge::table::*;
use tokio::net::TcpStream;

use crate::bench::{Bench, certificate, patient};
use crate::client::{Client, get, next_part, post};
use crate::has_lines;

async fn with_scheme(scheme: Scheme) -> Bench {
    Bench::with(patient(), |route| route.backend.as_mut().unwrap().scheme = scheme).await
}

#[tokio::test]
async fn each_protocol_of_a_client_reaches_each_scheme_of_a_task() {
    for (scheme, line) in [
        (Scheme::Http, "GET /a%20b?c=d HTTP/1.1"),
        (Scheme::H2c, "GET http://Shop.test:8443/a%20b?c=d HTTP/2.0"),
        (Scheme::Https, "GET https://Shop.test:8443/a%20b?c=d HTTP/2.0"),
    ] {
        let bench = with_scheme(scheme).await;
        for is_http2 in [false, true] {
            let mut client = bench.secure(is_http2).await;
            let headers =
                [("cookie", "a=1"), ("cookie", "b=2"), ("x-forwarded-for", "1.2.3.4"), ("x_real_ip", "1.2.3.4")];
            let seen = client.fetch(get("Shop.test:8443/a%20b?c=d", &headers)).await.unwrap().into_body();
            has_lines(&seen, &[line, "cookie: a=1; b=2", "x-forwarded-for: 127.0.0.1", "x-real-ip: 127.0.0.1"]);
            has_lines(
                &seen,
                &["x-forwarded-proto: https", "x-forwarded-port: 8443", "x-forwarded-host: Shop.test:8443"],
            );
            assert!(!seen.contains("1.2.3.4"), "{seen}");
            let (sender, request) = post("shop.test/count", &[]);
            let sending = async move {
                for _ in 0..32 {
                    sender.send(vec![7; 100_000].into()).await.unwrap();
                }
            };
            assert_eq!(tokio::join!(client.fetch(request), sending).0.unwrap().body(), "3200000");
        }
        assert!(bench.secure(false).await.websocket("shop.test").await.echoes().await, "{scheme:?}");
    }
}

#[tokio::test]
async fn a_grpc_stream_flows_in_both_directions_and_ends_with_its_trailers() {
    let bench = with_scheme(Scheme::H2c).await;
    let without_tls = Client::new(TcpStream::connect(bench.http).await.unwrap(), true).await;
    for mut client in [bench.secure(true).await, without_tls] {
        let headers = [("content-type", "application/grpc"), ("te", "trailers")];
        has_lines(client.fetch(get("shop.test/", &headers)).await.unwrap().body(), &["te: trailers"]);
        let (sender, request) = post("shop.test/echo", &headers);
        let mut response = client.send(request).await.unwrap();
        for message in ["one", "two"] {
            sender.send(message.into()).await.unwrap();
            assert_eq!(next_part(&mut response).await.unwrap(), message);
        }
        drop(sender);
        assert_eq!(response.collect().await.unwrap().trailers().unwrap()["grpc-status"], "0");
    }
}

#[tokio::test]
async fn hop_by_hop_headers_are_not_forwarded() {
    let bench = with_scheme(Scheme::Http).await;
    let headers = [("connection", "upgrade, x-own, x-real-ip, host"), ("x-own", "1"), ("upgrade", "h2c")];
    let seen = bench.get("shop.test/socket", &headers).await.into_body();
    has_lines(&seen, &["host: shop.test", "x-real-ip: 127.0.0.1", "x-forwarded-proto: http", "x-forwarded-port: 80"]);
    assert!(!seen.contains("x-own") && !seen.contains("upgrade"), "{seen}");
    let mut route = bench.route(Matcher::And(Vec::new()));
    route.backend.as_mut().unwrap().replaces_host = true;
    bench.set_routes(vec![route]);
    has_lines(bench.get("shop.test/", &[]).await.body(), &[&format!("host: 127.0.0.2:{}", bench.port)]);
}

#[tokio::test]
async fn the_matching_route_with_the_highest_priority_answers() {
    use Matcher::*;
    let bench = with_scheme(Scheme::Http).await;
    let shop = || Host("shop.test".into());
    let route = |name: &str, priority, entry_points, matcher| {
        let middlewares =
            vec![Middleware::Headers { request: Vec::new(), response: vec![("route".into(), name.into())] }];
        Route { priority, entry_points, middlewares, ..bench.route(matcher) }
    };
    bench.set_routes(vec![
        route("shop", 1, EntryPoints::Both, Or(vec![shop(), Host("other.test".into())])),
        route(
            "api",
            3,
            EntryPoints::Both,
            And(vec![shop(), PathBelow("/api".into()), Not(Path("/api/old".into()).into())]),
        ),
        route("static", 2, EntryPoints::Http, PathPrefix("/st".into())),
        route("secure", 0, EntryPoints::Https, WildcardHost("shop.test".into())),
    ]);
    for (url, expected) in [
        ("other.test./api", "shop"),
        ("shop.test/api", "api"),
        ("shop.test//%61pi/users", "api"),
        ("shop.test/apiary", "shop"),
        ("shop.test/api/old", "shop"),
        ("shop.test/style", "static"),
        ("a.shop.test/style", "static"),
    ] {
        assert_eq!(bench.get(url, &[]).await.headers()["route"], expected, "{url}");
    }
    let moved = bench.get("a.shop.test:80/x?y", &[]).await;
    assert_eq!(
        (moved.status().as_u16(), moved.headers()["location"].to_str().unwrap()),
        (308, "https://a.shop.test/x?y")
    );
    assert_eq!(
        bench.secure(true).await.fetch(get("a.shop.test/style", &[])).await.unwrap().headers()["route"],
        "secure"
    );
    assert_eq!(bench.get("b.a.shop.test/", &[]).await.status(), 404);
    assert_eq!(bench.get("shop.test/x/../api", &[]).await.status(), 400);
    has_lines(
        &bench.proxy.metrics(),
        &[
            r#"traefik_entrypoint_requests_total{entrypoint="web",code="404",method="GET",protocol="http"} 1"#,
            r#"traefik_service_requests_total{service="shop@swarm",code="200",method="GET",protocol="http"} 8"#,
            r#"traefik_service_request_duration_seconds_bucket{service="shop@swarm",code="200",method="GET",protocol="http",le="+Inf"} 8"#,
        ],
    );
    assert!(bench.proxy.metrics().contains(r#"sans="shop.test,*.shop.test,127.0.0.2"} "#));
}

#[tokio::test]
async fn only_known_names_get_a_certificate_and_only_known_tokens_an_answer() {
    let bench = Bench::new(patient());
    let challenge =
        |kind| Challenge { kind, name: "new.test".into(), token: "t".into(), key_authorization: "t.k".into() };
    let mut table = bench.table(Vec::new());
    table.challenges = vec![challenge(ChallengeKind::Http01), challenge(ChallengeKind::TlsAlpn01)];
    table.certificates.push(Certificate { key: bench.certificate.key.clone(), ..certificate(&["bad.test"]) });
    let errors = bench.proxy.set_table(&table);
    assert!(errors.len() == 1 && errors[0].starts_with("cannot use the certificate for bad.test"), "{errors:?}");
    assert!(bench.handshake("A.shop.test", "h2").await.is_ok());
    for (name, protocol) in
        [("b.a.shop.test", "h2"), ("bad.test", "h2"), ("new.test", "h2"), ("shop.test", "acme-tls/1")]
    {
        let error = bench.handshake(name, protocol).await.unwrap_err().to_string();
        assert!(error.contains("UnrecognisedName"), "{name}: {error}");
    }
    // Ordinary clients refuse the certificate of a challenge, because its extension with the digest is critical.
    let error = bench.handshake("new.test", "acme-tls/1").await.unwrap_err().to_string();
    assert!(error.contains("UnsupportedCriticalExtension"), "{error}");
    assert_eq!(bench.get("new.test/.well-known/acme-challenge/t", &[]).await.body(), "t.k");
    for url in ["new.test/.well-known/acme-challenge/u", "shop.test/.well-known/acme-challenge/t"] {
        assert_eq!(bench.get(url, &[]).await.status(), 404);
    }
}

#[tokio::test]
async fn a_client_without_a_name_gets_a_self_signed_certificate_or_the_chosen_one() {
    let bench = with_scheme(Scheme::Http).await;
    let error = bench.handshake("127.0.0.2", "h2").await.unwrap_err().to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
    let mut table = bench.table(Vec::new());
    table.certificates.push(Certificate { names: vec![DEFAULT_CERTIFICATE.into()], ..bench.certificate.clone() });
    bench.proxy.set_table(&table);
    assert!(bench.handshake("127.0.0.2", "h2").await.is_ok() && bench.handshake("other.test", "h2").await.is_err());
}
