//! Tests with files as users bring them, for example written for a single host, by other tools, or on other systems.

use super::*;

#[test]
fn single_host_compose_keys_are_converted_or_have_no_effect() {
    let text = r#"
version: "2.4"
services:
  app:
    image: app:1
    runtime: runc
    platform: "${PLATFORM:-}"
    dns_search: ""
    mem_limit: 512m
    ports: ["${BIND:-}:8443:443", {target: 80, published: 8080, host_ip: ""}]
    tmpfs: ["/run:rw,noexec,nosuid,size=16m,mode=1750", "/tmp:exec,uid=33"]
    volumes: ["traps:/traps:roz", "c:/data"]
    labels: {traefik.enable: true, "two words": 1.50, big: 1e6}
    environment: {DEBUG: False, EMPTY: , HUGE: 12345678.5}
volumes: {traps: {}, c: {}}
"#;
    let stack = stack(text);
    let (service, container) = (&stack.services[0], &stack.services[0].task.container);
    assert_eq!(service.task.resources.limit_memory, Bytes(512 << 20));
    let ports: Vec<String> = service.endpoint.ports.iter().map(ToString::to_string).collect();
    assert_eq!(ports, ["8080:80/tcp", "8443:443/tcp"]);
    assert!(service.task.placement.constraints.is_empty() && container.dns.search.is_empty());
    let mounts: Vec<String> =
        container.mounts.iter().map(|m| format!("{}:{}:{}", m.source, m.target, m.tmpfs.options.join("+"))).collect();
    assert_eq!(mounts, ["app_traps:/traps:", "app_c:/data:", ":/run:", ":/tmp:exec+uid=33"]);
    assert_eq!((container.mounts[2].tmpfs.size, container.mounts[2].tmpfs.mode), (Bytes(16 << 20), Some(0o1750)));
    let label = |name: &str| container.labels[name].as_str();
    assert_eq!((label("traefik.enable"), label("two words"), label("big")), ("true", "1.5", "1e+06"));
    assert_eq!(container.env, ["DEBUG=false", "EMPTY", "HUGE=1.23456785e+07"]);
    assert_eq!(stack.warnings, ["Ignoring unsupported volume options: roz (traps:/traps:roz)"]);
}

#[test]
fn files_that_tools_write_are_read() {
    let json = "{\n\t\"services\": {\n\t\t\"web\": {\n\t\t\t\"image\": \"nginx\",\n\t\t\t\"ports\": [\"80:80\"]\n\t\t}\n\t}\n}\n";
    for text in [
        json,
        "\u{feff}services:\r\n  web:\r\n    image: nginx\t\r\n    ports: [\"80:80\"]\r\n",
        "%YAML 1.1\n---\nservices: {web: {image: nginx, ports: [\"80:80\"]}}\n...\n",
        "services: {web: {image: nginx, ports: [\"80:80\"]}}\n---\n",
    ] {
        let stack = stack(text);
        assert_eq!(stack.services[0].task.container.image, "nginx", "{text}");
        assert_eq!(stack.services[0].endpoint.ports[0].published, 80, "{text}");
    }
}

#[test]
fn a_command_is_read_as_a_shell_reads_it() {
    for (lines, expected) in [
        (
            "command: server --console-address \":9001\" http://minio{1...4}/data{1...2}",
            &["server", "--console-address", ":9001", "http://minio{1...4}/data{1...2}"][..],
        ),
        (
            "command: >\n  sh -c \"celery -A proj flower\n         --port=5555 --basic_auth=a:b\"",
            &["sh", "-c", "celery -A proj flower\n       --port=5555 --basic_auth=a:b"],
        ),
        (
            "command: |\n  /bin/sh -c \"\n    mkdir -p /data\n    exec /start \\\"$$0\\\" \\\"$$@\\\"\n  \"",
            &["/bin/sh", "-c", "\n  mkdir -p /data\n  exec /start \"$0\" \"$@\"\n"],
        ),
        ("command: mysqld --sql_mode=\"\" --port=3306", &["mysqld", "--sql_mode=", "--port=3306"]),
        ("command: -H tcp://tasks.agent:9001 --tlsskipverify", &["-H", "tcp://tasks.agent:9001", "--tlsskipverify"]),
    ] {
        assert_eq!(service(lines).task.container.args, expected, "{lines}");
    }
}

#[test]
fn windows_paths_are_recognised_and_never_created_on_a_node() {
    let error = |volume: &str| {
        let text = web(&format!("volumes: [{volume}]"));
        joined(&load_texts(&[&text], &env(&[])).unwrap_err())
    };
    for (volume, words) in [
        (r"'C:\Users\me\site:/srv'", r#""C:\Users\me\site" is a Windows path; use a path on the nodes"#),
        ("{type: bind, source: 'D:/minio/data', target: /data}", "\"D:/minio/data\" is a Windows path"),
        (r"'.\site:/srv'", r#"".\site" is written like a Windows path; use ./site"#),
    ] {
        assert!(error(volume).contains(words), "{}", error(volume));
    }
}

#[test]
fn a_name_left_empty_by_an_unset_variable_gets_its_default() {
    let text = r#"
services: {web: {image: a, volumes: ["data:/data", "own:/own"], networks: [back], configs: [c]}}
volumes: {data: {external: true, name: "${VOLUME}"}, own: {name: "${VOLUME}"}}
networks: {back: {name: "${NETWORK}"}}
configs: {c: {content: x, name: "${CONFIG}"}}
"#;
    let stack = stack(text);
    let sources: Vec<&str> = stack.services[0].task.container.mounts.iter().map(|m| m.source.as_str()).collect();
    assert_eq!(sources, ["data", "app_own"], "never a new volume without a name");
    assert_eq!((stack.networks[0].name(), stack.payloads[0].spec.name.as_str()), ("app_back", "app_c"));
}
