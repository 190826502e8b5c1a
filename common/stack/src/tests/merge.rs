//! Tests of merging several files.

use super::*;

#[test]
fn later_files_win_by_the_rules_of_each_key() {
    let base = r#"
services:
  web:
    image: a:1
    command: run --old
    environment: [A=1, B=1]
    labels: {x: "1"}
    ports: ["80:80", "443:443"]
    volumes: ["data:/data", "/old:/etc/x"]
    dns: 10.0.0.1
    networks: [front]
    healthcheck: {test: old, retries: 3}
    logging: {driver: json-file, options: {max-size: 1m}}
    deploy:
      replicas: 1
      labels: [a=1]
      placement: {constraints: [node.role == worker]}
      resources: {limits: {memory: 64m}}
networks: {front: {internal: true}, back: {}}
volumes: {data: {}}
"#;
    let over = r#"
services:
  web:
    image: a:2
    command: [run, --new]
    environment: {B: 2, C: 3}
    labels: [y=2]
    ports: [{target: 8443, published: 443}, "9:9"]
    volumes: ["/new:/etc/x:ro", "/more:/more"]
    dns: [10.0.0.2]
    networks: {back: {aliases: [b]}}
    healthcheck: {test: new}
    logging: {options: {max-file: "2"}}
    deploy:
      replicas: 0
      labels: {b: 2}
      placement: {constraints: [node.labels.x == y]}
      resources: {limits: {cpus: "1"}}
  extra: {image: b}
networks: {front: {attachable: true}}
"#;
    let stack = load_texts(&[base, over], &env(&[])).unwrap();
    let spec = &stack.services[0];
    let container = &spec.task.container;
    assert_eq!(container.image, "a:2");
    assert_eq!(container.args, ["run", "--new"]);
    assert_eq!(container.env, ["A=1", "B=2", "C=3"]);
    assert_eq!(container.labels, labels(&[("x", "1"), ("y", "2")]));
    assert_eq!(
        spec.endpoint.ports.iter().map(|p| (p.published, p.target)).collect::<Vec<_>>(),
        [(9, 9), (80, 80), (443, 8443)]
    );
    assert_eq!(container.mounts.iter().map(|m| m.source.as_str()).collect::<Vec<_>>(), ["app_data", "/new", "/more"]);
    assert_eq!(container.dns.nameservers.len(), 2);
    assert_eq!(spec.task.networks.iter().map(|n| n.target.as_str()).collect::<Vec<_>>(), ["app_back", "app_front"]);
    assert_eq!(container.healthcheck.as_ref().map(|h| (h.test[1].as_str(), h.retries)), Some(("new", 3)));
    assert_eq!(spec.task.log_driver.as_ref().unwrap().options, env(&[("max-size", "1m"), ("max-file", "2")]));
    assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 0 });
    assert_eq!(spec.labels, labels(&[("a", "1"), ("b", "2"), (IMAGE_LABEL, "a:2")]));
    assert_eq!(spec.task.placement.constraints, ["node.role == worker", "node.labels.x == y"]);
    assert_eq!(
        (spec.task.resources.limit_memory, spec.task.resources.limit_cpu),
        (Bytes(64 << 20), NanoCpus(1_000_000_000))
    );
    assert_eq!(stack.services[1].name, "app_extra");
    let front = stack.networks.iter().find(|n| n.name() == "app_front").unwrap();
    assert!(matches!(front, StackNetwork::Own(spec) if spec.attachable && spec.internal));
}

#[test]
fn merge_keys_share_settings_between_services() {
    let text = "
x-base: &base
  image: a
  environment: &env {A: 1, B: 1}
services:
  one: {<<: *base}
  two:
    <<: *base
    environment:
      <<: *env
      B: 2
";
    let stack = stack(text);
    assert_eq!(stack.services[0].task.container.env, ["A=1", "B=1"]);
    assert_eq!(stack.services[1].task.container.env, ["A=1", "B=2"]);
}

#[test]
fn reset_and_override_tags_and_empty_keys_replace_earlier_values() {
    let base = web(
        "command: run\nports: [\"80:80\", \"81:81\"]\nenvironment: {A: 1, B: 2}\nuser: me\nlabels: {a: b}\nnetworks: [default]\n\
         healthcheck: {test: x}\ndns: 10.0.0.1",
    );
    let over = "
services:
  web:
    command:
    ports: !override [\"90:90\"]
    environment: {A: !reset null}
    user: !reset null
    labels:
    healthcheck: {disable: true}
    dns: [10.0.0.1, 10.0.0.2]
";
    let last = "services: {web: {ports: [\"91:91\"]}}\n";
    let stack = load_texts(&[&base, over, last], &env(&[])).unwrap();
    let (container, ports) = (&stack.services[0].task.container, &stack.services[0].endpoint.ports);
    assert_eq!((container.args.len(), container.user.as_str()), (0, ""));
    assert_eq!(ports.iter().map(|port| port.published).collect::<Vec<_>>(), [90, 91]);
    assert_eq!(container.env, ["B=2"]);
    assert_eq!(container.labels, labels(&[("a", "b")]));
    assert_eq!(container.healthcheck.as_ref().unwrap().test, ["NONE"]);
    assert_eq!(container.dns.nameservers.len(), 2);
}

#[test]
fn a_later_file_can_make_a_network_external_or_internal_to_the_stack() {
    let own = "services: {web: {image: a, networks: [n]}}\nnetworks: {n: {driver: overlay, attachable: true}}\n";
    let external = "networks: {n: {external: true, name: shared}}\n";
    let stack = load_texts(&[own, external], &env(&[])).unwrap();
    assert_eq!(stack.networks, [StackNetwork::External { name: "shared".into() }]);
    let stack = load_texts(&[&format!("{external}services: {{}}\n"), own], &env(&[])).unwrap();
    assert!(matches!(&stack.networks[0], StackNetwork::Own(spec) if spec.name == "shared" && spec.attachable));
}
