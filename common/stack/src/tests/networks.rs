//! Tests of networks, volumes and ports.

use super::*;

#[test]
fn a_service_without_networks_joins_the_stacks_default() {
    let plain = stack("services: {web: {image: a}}\n");
    let own = NetworkSpec { name: "app_default".into(), labels: labels(&[]), ..NetworkSpec::default() };
    assert_eq!(plain.networks, [StackNetwork::Own(own)]);
    let renamed = stack("services: {web: {image: a}}\nnetworks: {default: {name: shared, external: true}}\n");
    assert_eq!(renamed.networks, [StackNetwork::External { name: "shared".into() }]);
    assert_eq!(renamed.services[0].task.networks[0].target, "shared");
}

#[test]
fn external_networks_and_volumes_keep_their_names() {
    let text = "
services:
  web:
    image: a
    networks: [one, two, host_side]
    volumes: [data:/data, old:/old, named:/named]
networks:
  one: {external: true}
  two: {external: {name: second}}
  host_side: {name: third}
volumes:
  data: {external: true, name: store}
  old: {external: {name: older}}
  named: {name: exact, labels: {a: b}}
";
    let stack = stack(text);
    let names: Vec<&str> = stack.networks.iter().map(StackNetwork::name).collect();
    assert_eq!(names, ["one", "second", "third"]);
    assert!(matches!(stack.networks[2], StackNetwork::Own(_)));
    let sources: Vec<&str> = stack.services[0].task.container.mounts.iter().map(|m| m.source.as_str()).collect();
    assert_eq!(sources, ["store", "older", "exact"]);
    assert_eq!(stack.services[0].task.container.mounts[2].volume.labels, labels(&[("a", "b")]));
    assert!(stack.services[0].task.container.mounts[0].volume.labels.is_empty());
}

#[test]
fn the_hosts_network_has_no_aliases() {
    let text = "services: {web: {image: a, networks: [outside]}}\nnetworks: {outside: {external: true, name: host}}\n";
    let network = &stack(text).services[0].task.networks[0];
    assert_eq!((network.target.as_str(), network.aliases.len()), ("host", 0));
}

#[test]
fn ports_are_read_in_every_form_and_sorted() {
    let text = r#"
ports:
  - "9000-9001:80-81/udp"
  - 443
  - {target: 80, published: "8080", mode: host}
  - "1000:1"
  - "127.0.0.1:1001:1"
  - {target: 1, published: 1002, host_ip: "::1", protocol: sctp}
  - {target: 1, published: 1003, host_ip: 0.0.0.0}
"#;
    let ports: Vec<String> = service(text).endpoint.ports.iter().map(|p| format!("{p} {}", p.mode)).collect();
    assert_eq!(
        ports,
        [
            "443/tcp ingress",
            "1000:1/tcp ingress",
            "127.0.0.1:1001:1/tcp ingress",
            "[::1]:1002:1/sctp ingress",
            "0.0.0.0:1003:1/tcp ingress",
            "8080:80/tcp host",
            "9000:80/udp ingress",
            "9001:81/udp ingress"
        ]
    );
}

#[test]
fn networks_of_both_families_are_read() {
    let text = r#"
services: {web: {image: a, networks: [front, back]}}
networks:
  back: {enable_ipv6: true}
  front:
    enable_ipv6: true
    ipam:
      config:
        - subnet: 10.9.0.0/24
        - subnet: fd00:9::/64
          gateway: fd00:9::5
          ip_range: fd00:9::1:0/112
          aux_addresses: {router: "fd00:9::7"}
        - {subnet: 10.10.0.0/24, aux_addresses: [router=10.10.0.7]}
"#;
    let stack = stack(text);
    let specs: Vec<&NetworkSpec> = stack
        .networks
        .iter()
        .map(|network| match network {
            StackNetwork::Own(spec) => spec,
            other => panic!("{other:?}"),
        })
        .collect();
    let [back, front] = specs[..] else { panic!("{specs:?}") };
    assert!(back.ipv6 && front.ipv6 && back.ipam.subnets.is_empty());
    let address = |text: &str| text.parse::<std::net::IpAddr>().unwrap();
    let named = SubnetSpec {
        gateway: Some(address("fd00:9::5")),
        range: Some(net("fd00:9::1:0/112")),
        aux_addresses: [("router".to_owned(), address("fd00:9::7"))].into(),
        ..net("fd00:9::/64").into()
    };
    let last = SubnetSpec {
        aux_addresses: [("router".to_owned(), address("10.10.0.7"))].into(),
        ..net("10.10.0.0/24").into()
    };
    assert_eq!(front.ipam.subnets, [net("10.9.0.0/24").into(), named, last]);
}

#[test]
fn long_ports_may_be_ranges() {
    let ports = |lines: &str| -> Vec<String> {
        service(lines).endpoint.ports.iter().map(|port| format!("{port} {}", port.mode)).collect()
    };
    for (item, expected) in [
        ("{target: 80, published: 8080-8081, mode: host}", vec!["8080:80/tcp host", "8081:80/tcp host"]),
        ("{target: \"80-81\", published: \"8080-8081\"}", vec!["8080:80/tcp ingress", "8081:81/tcp ingress"]),
        ("{target: 80-81, protocol: udp}", vec!["80/udp ingress", "81/udp ingress"]),
        ("{target: 80, published: \"\"}", vec!["80/tcp ingress"]),
        ("{target: 80, published: \"0\"}", vec!["80/tcp ingress"]),
    ] {
        assert_eq!(ports(&format!("ports: [{item}]")), expected, "{item}");
    }
}

#[test]
fn lists_name_services_of_the_file_and_an_empty_one_allows_nothing() {
    let lists = |keys: &str| {
        let web = service(&format!("x-rswarm: {{{keys}}}"));
        [rswarm_types::access::fields::joined(&web.allow_from), rswarm_types::access::fields::joined(&web.egress)]
    };
    assert_eq!(lists("allow_from: ['web:80', blog_api], egress: public"), ["app_web:80, blog_api", "public"]);
    assert_eq!(lists("allow_from: [], egress: []"), ["none", "none"]);
    assert!(complaints(&[&web("x-rswarm: {allow_from: [wbe]}")])[0].contains("did you mean web?"));
    assert!(complaints(&[&web("x-rswarm: {egress: [example.org]}")])[0].contains("host names"));
}
