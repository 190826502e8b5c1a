//! Tests of `x-rswarm.domain`.

use rswarm_types::edge::domain;

use super::*;

#[test]
fn domains_become_labels_with_the_stacks_names_of_secrets() {
    let text = r#"
services:
  web:
    image: a
    x-rswarm:
      affinity: cookie
      drain: 10m
      domain:
        - shop.test:8080,affinity=none
        - {name: [a.test, b.test], path: /api, port: 81, strip_path: true, auth: users, tls: other, header: {A: "b, c"}}
secrets: {users: {content: x}}
"#;
    let service = stack(text).services.remove(0);
    let texts: Vec<&String> = domain::labels(&service.labels).map(|(_, text)| text).collect();
    let options = "path=/api,port=81,strip_path=true,auth=app_users,tls=other,\"header=A:b, c\"";
    let second = format!("a.test,b.test,affinity=cookie,drain=10m0s,{options}");
    assert_eq!(texts, ["shop.test:8080,affinity=cookie,drain=10m0s,affinity=none", &second]);
}

#[test]
fn wrong_domains_are_reported_at_their_place() {
    for (extension, complaint) in [
        ("{domain: \"https://a.test\"}", "1.yml:4:24: invalid services.web.x-rswarm.domain \"https://a.test\""),
        ("{domain: {name: a.test, prot: 80}}", "prot"),
        ("{domain: [a.test, a.test]}", "more than once"),
        ("{drain: 1m}", "no effect without domain"),
    ] {
        let found = complaints(&[&web(&format!("x-rswarm: {extension}"))]);
        assert!(found.len() == 1 && found[0].contains(complaint), "{found:?}");
    }
}
