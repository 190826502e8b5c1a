//! Tests of errors and their positions.

use super::*;

/// Each line contains one error, which must be reported at the exact position.
#[test]
fn errors_are_reported_with_their_line_and_column() {
    for (lines, place, message) in [
        ("imgae: b", "4:5", "unknown key \"imgae\" in services.web; did you mean \"image\"?"),
        (
            "memswap_limit: 5m",
            "4:5",
            "unsupported option services.web.memswap_limit: set resource limits using deploy.resources",
        ),
        ("mem_limit: 5m", "4:16", "services.web.deploy.resources.limits.memory: 5MiB is below the minimum of 6MiB"),
        (
            "mem_limit: 64m\ndeploy: {resources: {limits: {memory: 65m}}}",
            "4:16",
            "services.web.mem_limit differs from deploy.resources; keep only one of them",
        ),
        ("platform: amd64", "4:15", "services.web.platform is \"amd64\"; expected OS/ARCHITECTURE"),
        ("runtime: nvidia", "4:5", "services.web.runtime is not supported"),
        ("extends: {service: b}", "4:24", "services.web.extends: there is no service \"b\" in 1.yml"),
        ("extends: {file: b.yml}", "4:14", "services.web.extends has no service"),
        ("extends: {service: b, file: b.yml}", "4:33", "services.web.extends.file: cannot read b.yml: no such file"),
        ("extends: web", "4:14", "services.web.extends contains a cycle: web extends web"),
        (
            "secrets: [x]",
            "4:15",
            "services.web.secrets: undefined secret \"x\"; declare it under the top-level secrets",
        ),
        ("configs: [{target: /x}]", "4:15", "services.web.configs: an item has no source"),
        ("isolation: hyperv", "4:5", "services.web.isolation is not supported"),
        ("credential_spec: {file: x}", "4:5", "services.web.credential_spec is not supported"),
        ("hostname: 5", "4:15", "services.web.hostname is a number; expected a string; put it in quotes"),
        (
            "hostname: \"{{.Node.Name}}\"",
            "4:5",
            "services.web.hostname: \"{{.Node.Name}}\" is not a valid template: unknown field .Name",
        ),
        ("image2: 5", "4:5", "unknown key \"image2\" in services.web; did you mean \"image\"?"),
        ("command: [a, 5]", "4:18", "services.web.command is a number; expected a string"),
        ("command: \"a 'b\"", "4:14", "services.web.command: a single quote is not closed"),
        ("tty: maybe", "4:10", "services.web.tty is a string; expected true or false"),
        ("environment: {A: [b]}", "4:22", "services.web.environment.A is a list; expected a string or a number"),
        (
            "environment: {A: \"{{.Task.Position}}\"}",
            "4:19",
            "services.web.environment: the value of \"A\" is not a valid template",
        ),
        ("environment: x", "4:18", "services.web.environment is a string; expected a mapping or a list of KEY=VALUE"),
        ("ports: [\"80:99999\"]", "4:13", "invalid services.web.ports \"80:99999\": target port is \"99999\""),
        ("ports: [\"80:80/icmp\"]", "4:13", "protocol is \"icmp\""),
        (
            "ports: [{target: 80, protocol: icmp}]",
            "4:36",
            "services.web.ports.protocol: protocol is \"icmp\"; must be one of tcp, udp, sctp",
        ),
        ("ports: [\"eth0:80:80\"]", "4:13", "host address is \"eth0\""),
        (
            "ports: [{target: 80, host_ip: eth0}]",
            "4:35",
            "services.web.ports.host_ip: host address is \"eth0\"; expected an IP address of the nodes",
        ),
        (
            "ports: [\"8080:80\", \"80:80\", \"127.0.0.1:80:81\", \"81:81\"]",
            "4:33",
            "services.web.ports: 127.0.0.1:80:81/tcp: the service already publishes this port as 80:80/tcp",
        ),
        ("x-rswarm: {affinity: header}", "4:26", "unknown endpoint affinity"),
        ("x-rswarm: {sticky: true}", "4:16", "unknown key \"sticky\" in services.web.x-rswarm"),
        (
            "x-rswarm: {prefer: local}\ndeploy: {endpoint_mode: dnsrr}",
            "4:16",
            "services.web.x-rswarm.prefer: with endpoint-mode dnsrr",
        ),
        ("ports: [{published: 80}]", "4:13", "services.web.ports has no target port"),
        ("ports: [{target: 70000}]", "4:22", "services.web.ports.target is 70000; must be 1-65535"),
        (
            "ports: [{target: 80-81, published: 8080-8082}]",
            "4:13",
            "invalid services.web.ports \"8080-8082:80-81\": 3 published ports for 2 target ports",
        ),
        (
            "ports: [\"1:1\", \"2377:80\"]",
            "4:20",
            "services.web.ports: 2377:80/tcp: the ports 2377, 7946, 4789 are reserved for the cluster",
        ),
        (
            "ports: [\"1:1\", \"1:2\"]",
            "4:20",
            "services.web.ports: 1:2/tcp: the service already publishes this port as 1:1/tcp",
        ),
        ("volumes: [\"data:/data\"]", "4:15", "services.web.volumes: undefined volume \"data\""),
        ("volumes: [\"x:/y\"]", "4:15", "services.web.volumes: undefined volume \"x\""),
        ("volumes: [\"/a:b\"]", "4:15", "services.web.volumes: b: target \"b\" is not an absolute path"),
        ("volumes: [\"/a:/b\", \"/c:/b\"]", "4:24", "services.web.volumes: /b: another mount has the same target"),
        ("volumes: [{type: npipe, target: /a}]", "4:22", "mount type npipe is not supported"),
        ("volumes: [{target: /a}]", "4:15", "services.web.volumes has no type"),
        ("volumes: [{type: bind, target: /a}]", "4:15", "services.web.volumes: a bind mount needs a source"),
        (
            "volumes: [{type: bind, source: \"\", target: /a}]",
            "4:36",
            "services.web.volumes: a bind mount needs a source",
        ),
        (
            "volumes: [{type: tmpfs, target: /a, tmpfs: {mode: 9999}}]",
            "4:55",
            "services.web.volumes.tmpfs.mode is \"9999\"; expected an octal mode such as 0755 or 01777",
        ),
        ("networks: [front]", "4:16", "services.web.networks: undefined network \"front\""),
        (
            "networks: {default: {ip_address: 10.0.0.1}}",
            "4:26",
            "unknown key \"ip_address\" in services.web.networks.default",
        ),
        ("healthcheck: {test: [curl, x]}", "4:19", "services.web.healthcheck.test: the test starts with \"curl\""),
        ("healthcheck: {interval: 5}", "4:29", "invalid services.web.healthcheck.interval \"5\": \"5\" has no unit"),
        ("healthcheck: {disable: true, test: x}", "4:40", "test and disable cannot be set at the same time"),
        ("cap_add: [NET_ADMIN, FLY]", "4:26", "invalid services.web.cap_add \"FLY\": must be ALL"),
        (
            "sysctls: [kernel.panic=1]",
            "4:15",
            "invalid services.web.sysctls \"kernel.panic\": it would change the host",
        ),
        ("ulimits: {nofile: {soft: 1}}", "4:15", "services.web.ulimits.nofile has no hard limit"),
        ("oom_score_adj: 2000", "4:5", "invalid services.web.oom_score_adj \"2000\": must be -1000 to 1000"),
        ("stop_signal: SIGFOO", "4:5", "invalid services.web.stop_signal \"SIGFOO\""),
        ("extra_hosts: [\"a:gateway\"]", "4:19", "address is \"gateway\""),
        ("dns: nope", "4:10", "services.web.dns is \"nope\"; expected an address"),
        ("logging: {driver: splunk}", "4:23", "services.web.logging.driver: \"splunk\" is not a known log driver"),
        (
            "logging: {options: {max-sise: x}}",
            "4:25",
            "services.web.logging.options: unknown log opt \"max-sise\" for json-file log driver",
        ),
        ("restart: sometimes", "4:14", "services.web.restart is \"sometimes\"; must be one of no, always"),
        ("deploy: {mode: job}", "4:20", "unknown mode"),
        (
            "deploy: {mode: global-job, replicas: 2}",
            "4:42",
            "services.web.deploy.replicas is only allowed in replicated mode",
        ),
        (
            "deploy: {mode: replicated-job, update_config: {delay: 1s}}",
            "4:36",
            "services.web.deploy.update_config: a replicated-job has no rolling updates",
        ),
        ("depends_on: {web: {condition: service_healthy}}", "4:5", "services.web.depends_on contains a cycle"),
        ("depends_on: {web: {condition: sometime}}", "4:35", "unknown condition"),
        (
            "deploy: {mode: global, replicas: 2}",
            "4:38",
            "services.web.deploy.replicas is only allowed in replicated mode",
        ),
        ("deploy: {replicas: many}", "4:24", "services.web.deploy.replicas is \"many\"; expected a whole number"),
        ("deploy: {replicas: -1}", "4:24", "services.web.deploy.replicas is -1; expected 0 or more"),
        ("deploy: {replicas: 2000000}", "4:14", "invalid services.web.deploy.replicas \"2000000\": must be 0-1000000"),
        ("deploy: {update_config: {failure_action: explode}}", "4:46", "unknown failure action"),
        ("deploy: {update_config: {max_failure_ratio: 1.5}}", "4:49", "more than 1"),
        ("deploy: {restart_policy: {condition: always}}", "4:42", "unknown restart condition"),
        (
            "deploy: {resources: {reservations: {devices: [{driver: other}]}}}",
            "4:51",
            "driver \"other\" is not known; must be nvidia, amd or cdi",
        ),
        (
            "deploy: {resources: {limits: {memory: 1m}}}",
            "4:43",
            "services.web.deploy.resources.limits.memory: 1MiB is below the minimum of 6MiB",
        ),
        (
            "deploy: {placement: {constraints: [\"node.x == 1\"]}}",
            "4:40",
            "invalid services.web.deploy.placement.constraints \"node.x == 1\": unknown key \"node.x\"",
        ),
        ("deploy: {placement: {preferences: [{spread: node.colour}]}}", "4:49", "unknown key \"node.colour\""),
        (
            "deploy: {endpoint_mode: dnsrr}\nports: [\"1:1\"]",
            "5:13",
            "endpoint-mode dnsrr cannot publish in ingress mode",
        ),
    ] {
        let errors = complaints(&[&web(lines)]);
        assert_eq!(errors.len(), 1, "{lines}: {errors:#?}");
        assert!(errors[0].starts_with(&format!("1.yml:{place}: ")), "{lines}: {}", errors[0]);
        assert!(errors[0].contains(message), "{lines}: {}", errors[0]);
    }
}

#[test]
fn errors_outside_services_are_reported_too() {
    for (text, expected) in [
        ("x-a: 1\n", "1.yml:1:1: no services; expected a mapping"),
        (
            "servces: {}\nservices: {}\n",
            "1.yml:1:1: unknown key \"servces\" at the top level; did you mean \"services\"?",
        ),
        ("services: []\n", "1.yml:1:11: services is a list; expected a mapping"),
        ("services: {web: }\n", "1.yml:1:15: services.web is empty; expected a mapping"),
        (
            "version: \"1\"\nservices: {}\n",
            "1.yml:1:10: unsupported compose file version \"1\"; must be 2 to 2.4, 3 to 3.13, or no version",
        ),
        (
            "services: {}\nsecrets: {a: {labels: {b: c}}}\n",
            "1.yml:2:11: secrets.a has no source; expected one of content, environment, file, or external",
        ),
        ("services: {}\nconfigs: {a: {content: \"\"}}\n", "1.yml:2:15: configs.a: the content is empty; must be 1 to"),
        ("services: {}\nconfigs: {a: {file: ./a}}\n", "1.yml:2:21: configs.a.file: cannot read a: no such file"),
        (
            "services: {}\nsecrets: {a: {environment: NO}}\n",
            "1.yml:2:28: secrets.a.environment: variable NO is not set",
        ),
        ("services: {}\nsecrets: {a: {driver: vault}}\n", "1.yml:2:11: secrets.a has no source"),
        (
            "services: {}\nnetworks: {a: {driver: bridge}}\n",
            "1.yml:2:24: networks.a.driver is \"bridge\", which does not connect different nodes; deploy with --compose, or remove the key, or use overlay",
        ),
        (
            "services: {}\nnetworks: {a: {driver_opts: {com.docker.network.driver.mtu: big}}}\n",
            "1.yml:2:16: networks.a.driver_opts: com.docker.network.driver.mtu is \"big\"; must be 576-65485",
        ),
        (
            "services: {}\nnetworks: {a: {ipam: {config: [{subnet: fd00::/64}]}}}\n",
            "1.yml:2:16: invalid networks.a.ipam \"fd00::/64\": the network does not use IPv6; add --ipv6 (in a stack: enable_ipv6: true)",
        ),
        (
            "services: {}\nnetworks: {a: {enable_ipv6: true, ipam: {config: [{subnet: fd00::/120}]}}}\n",
            "1.yml:2:35: invalid networks.a.ipam \"fd00::/120\": must have a prefix length of 48-112",
        ),
        (
            "services: {}\nnetworks: {a: {ipam: {config: [{subnet: x}]}}}\n",
            "1.yml:2:41: networks.a.ipam.config.subnet is \"x\"; expected a network such as 10.1.0.0/24 or fd00::/64",
        ),
        (
            "services: {}\nnetworks: {a: {ipam: {config: [{subnet: 10.1.0.0/24, aux_addresses: {r: x}}]}}}\n",
            "1.yml:2:70: networks.a.ipam.config.aux_addresses.r is \"x\"; expected an address",
        ),
        (
            "services: {}\nnetworks: {a: {external: true, driver: overlay}}\n",
            "1.yml:2:32: networks.a: \"external\" and \"driver\" cannot be used together",
        ),
        (
            "services: {}\nnetworks: {a: {scope: x}}\n",
            "1.yml:2:16: unknown key \"scope\" in networks.a; must be one of attachable",
        ),
        (
            "services: {}\nvolumes: {a: {driver: ../x}}\n",
            "1.yml:2:23: volumes.a: volume driver is \"../x\"; must be local or the name of a plugin",
        ),
        (
            "services: {}\nvolumes: {a: {driver_opts: {o: x}}}\n",
            "1.yml:2:29: volumes.a: option \"o\" of the local driver also needs option \"device\"",
        ),
        (
            "services: {}\nvolumes: {a: {driver: local, driver_opts: {size: big}}}\n",
            "1.yml:2:44: volumes.a: option \"size\" is \"big\"; must be a size such as 500m",
        ),
        ("services: {a.b: {image: a}}\n", "1.yml:1:12: invalid services.a.b \"app_a.b\": must be 1-63"),
        (
            "services: {web: {image: \"${V:?set it}\"}}\n",
            "1.yml:1:25: services.web.image: required variable V is missing a value: set it",
        ),
        (
            "services: {web: {image: 1.10}}\n",
            "1.yml:1:25: services.web.image is a number; expected a string; put it in quotes",
        ),
        ("services: {web: {image: \"${V\"}}\n", "1.yml:1:25: services.web.image: invalid interpolation format"),
        ("services:\n  web:\n    image: a\n   bad: 1\n", "1.yml:4:"),
    ] {
        let errors = complaints(&[text]);
        assert!(errors[0].starts_with(expected), "{text}: {errors:#?}");
    }
}

#[test]
fn all_errors_come_at_once_sorted_by_place() {
    let text =
        "services:\n  b:\n    image: A\n    tty: x\n  a:\n    user: 1\n    foo: 1\n    image: a\nnetworks: {n: 5}\n";
    let errors = complaints(&[text]);
    let places: Vec<&str> = errors.iter().map(|e| &e[..e.find(": ").unwrap_or(0)]).collect();
    assert_eq!(places, ["1.yml:3:5", "1.yml:4:10", "1.yml:6:11", "1.yml:7:5", "1.yml:9:15"], "{errors:#?}");
}

#[test]
fn errors_after_a_merge_name_the_file_they_came_from() {
    let errors =
        complaints(&["services:\n  web:\n    image: a\n    user: 5\n", "services:\n  web:\n    ports:\n      - x\n"]);
    assert_eq!(errors[0], "1.yml:4:11: services.web.user is a number; expected a string; put it in quotes");
    assert!(
        errors[1].starts_with("2.yml:4:9: invalid services.web.ports \"x\": target port is \"x\""),
        "{}",
        errors[1]
    );
}

#[test]
fn a_bad_stack_name_is_refused() {
    let (files, env) = ([file("a.yml", "services: {}\n")], env(&[]));
    let errors = load(&Input { name: "a.b", ..input(&files, &env, &no_files) }).unwrap_err();
    assert!(errors[0].to_string().starts_with("invalid stack name \"a.b\""));
    assert!(load(&input(&[], &env, &no_files)).unwrap_err()[0].message.contains("no compose file"));
}

#[test]
fn keys_without_effect_are_named_with_their_places_or_refused() {
    let text = web(
        "privileged: true\npid: host\nrestart: always\ncontainer_name: x\nexpose: [\"80\"]\nhostname: a$NOPE\nvolumes: [\"/a:/a:z\"]\n\
         networks: {default: {ipv4_address: 10.0.0.9}}",
    );
    assert_eq!(
        stack(&text).warnings,
        [
            "The \"NOPE\" variable is not set. Defaulting to a blank string.",
            "Ignoring unsupported volume options: z (/a:/a:z)",
            "Ignoring unsupported options: ipv4_address, pid, privileged\n  1.yml:4:5: services.web.privileged\n  \
             1.yml:5:5: services.web.pid\n  1.yml:11:26: services.web.networks.default.ipv4_address",
            "Ignoring deprecated options:\n\ncontainer_name: Setting the container name is not supported.\n\nexpose: Exposing ports is \
             unnecessary - services on the same network can access each other's containers on any port.",
            "With --compose, or with rswarm up, these options take effect: container_name, expose, ipv4_address, pid, privileged",
        ]
    );
    let (files, env) = ([file("a.yml", &text)], env(&[]));
    let errors = load(&Input { is_strict: true, ..input(&files, &env, &no_files) }).unwrap_err();
    assert_eq!(errors[0].to_string(), "a.yml:4:5: services.web.privileged has no effect here");
    assert_eq!(errors.len(), 3, "{errors:#?}");
}

#[test]
fn a_yaml_bomb_is_refused_quickly() {
    let mut text = String::from("x-0: &a0 [\"lol\"]\n");
    for level in 1..60 {
        text.push_str(&format!("x-{level}: &a{level} [{}]\n", vec![format!("*a{}", level - 1); 9].join(", ")));
    }
    text.push_str("services: {web: {image: a, command: *a59}}\n");
    assert!(complaints(&[&text])[0].contains("aliases make the file too large"));
}

#[test]
fn nonsense_of_any_shape_is_refused_without_panic() {
    let values = [
        "",
        "~",
        "5",
        "x",
        "[]",
        "[1]",
        "[[]]",
        "[~]",
        "{}",
        "{a: 1}",
        "{a: ~}",
        "[{}]",
        "true",
        "2024-01-01",
        "\"${\"",
        "\"\\0\"",
    ];
    let service_keys = keys::SERVICE.iter().chain(&keys::UNSUPPORTED).copied();
    for key in service_keys.chain(["container_name", "mem_limit"]) {
        for value in values {
            let _ = load_texts(&[&web(&format!("{key}: {value}"))], &env(&[]));
        }
    }
    let deploy =
        ["mode", "replicas", "labels", "placement", "resources", "restart_policy", "update_config", "endpoint_mode"];
    for (key, value) in deploy.iter().flat_map(|key| values.map(|value| (key, value))) {
        let _ = load_texts(&[&web(&format!("deploy: {{{key}: {value}}}"))], &env(&[]));
    }
    for (key, value) in keys::TOP.iter().flat_map(|key| values.map(|value| (key, value))) {
        let _ = load_texts(&[&format!("{key}: {value}\nx: y\n")], &env(&[]));
        let _ = load_texts(&[&format!("services: {{}}\n{key}s: {{a: {value}}}\n"), &web(""), POLL], &env(&[]));
    }
}

#[test]
fn an_error_in_an_anchor_is_reported_once() {
    let mut text = String::from(
        "x-log: &log {driver: splunk}\nx-base: &base\n  user: 5\n  logging: *log\n  image: ${NOPE:?say it}\nservices:\n",
    );
    for number in 0..12 {
        text.push_str(&format!("  s{number}: {{<<: *base, tty: maybe}}\n"));
    }
    let errors = complaints(&[&text]);
    assert_eq!(errors.len(), 3 + 12, "{errors:#?}");
    for (error, place) in errors.iter().zip(["1:22", "3:9", "5:10"]) {
        assert!(error.starts_with(&format!("1.yml:{place}: services.s0.")), "{error}");
    }
}

#[test]
fn an_error_caused_by_an_unset_variable_names_it() {
    for (text, expected) in [
        ("services: {web: {image: $NOPE}}\n", "1.yml:1:25: services.web.image is empty: variable NOPE is not set"),
        (
            "services: {web: {image: \"$NOPE/a\"}}\n",
            "1.yml:1:18: invalid services.web.image \"/a\": name is \"\"; must consist of lower-case letters and digits, \
             separated by \".\", \"_\", \"__\" or one or more \"-\": variable NOPE is not set",
        ),
        (
            "services: {web: {image: a, hostname: \"-$A$B\"}}\n",
            "1.yml:1:28: invalid services.web.hostname \"-\": must be at most 63 letters, digits, \"-\", \"_\" and \".\": variables A, \
             B are not set",
        ),
    ] {
        assert_eq!(complaints(&[text]), [expected]);
    }
    let errors = complaints(&[&web("volumes: [\"$NOPE:/data\"]")]);
    assert!(errors[0].ends_with("\n       variable NOPE is not set"), "{errors:?}");
}

#[test]
fn windows_files_are_read_and_other_code_pages_are_reported() {
    let text = "services:\r\n  web:\r\n    image: a\r\n    labels: {a: \"ü\"}\r\n";
    let utf16: Vec<u8> = [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let env = env(&[]);
    for bytes in [utf16, [b"\xef\xbb\xbf", text.as_bytes()].concat()] {
        let files = [ComposeFile { bytes, ..file("a.yml", "") }];
        let stack = load(&input(&files, &env, &no_files)).unwrap();
        assert_eq!(stack.services[0].task.container.labels, labels(&[("a", "ü")]));
    }
    let files = [ComposeFile { bytes: b"services:\n  # caf\xe9\n".to_vec(), ..file("a.yml", "") }];
    let errors = load(&input(&files, &env, &no_files)).unwrap_err();
    assert_eq!(joined(&errors), "a.yml:2:8: line 2 is not UTF-8; save the file as UTF-8");
}

#[test]
fn many_dependencies_are_read_and_too_many_ports_are_refused() {
    let service = |n: usize| {
        let earlier = (n.saturating_sub(3)..n).map(|other| format!("s{other}: {{condition: service_started}}"));
        format!("  s{n}: {{image: a, depends_on: {{{}}}}}\n", Vec::from_iter(earlier).join(", "))
    };
    let text = format!("services:\n{}", String::from_iter((0..80).map(service)));
    assert_eq!(load_texts(&[&text], &env(&[])).unwrap().services.len(), 80);
    let ranges = Vec::from_iter((1..200).map(|n| format!("'127.0.0.{n}:1-65535:1-65535'"))).join(", ");
    let text = format!("services: {{web: {{image: a, ports: [{ranges}]}}}}");
    assert!(complaints(&[&text]).join("").contains("more than 200000 ports"));
}
