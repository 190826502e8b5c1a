//! Tests of the keys of a service.

use rswarm_types::spec::container::{DnsConfig, Privileges};

use super::*;

#[test]
fn every_key_of_a_container_has_its_place_in_the_spec() {
    let spec = service(
        r#"
labels: [a=b, c]
hostname: web-1
working_dir: /srv
user: "1000:1000"
group_add: [audio, 44]
init: true
tty: yes
stdin_open: "true"
read_only: true
userns_mode: host
stop_signal: SIGINT
stop_grace_period: 1m30s
extra_hosts: {db: 10.0.0.5, here: host-gateway, six: ["fd00::1"]}
dns: 10.0.0.53
dns_search: [example.com]
dns_opt: ["ndots:2"]
cap_add: [CAP_NET_ADMIN, sys_time]
cap_drop: [ALL]
sysctls: {net.core.somaxconn: 1024}
ulimits: {nproc: 100, nofile: {soft: 10, hard: 20}}
oom_score_adj: -5
tmpfs: /run:size=64m
x-mine: [1, 2]
depends_on: [other]
"#,
    );
    let texts = |words: &[&str]| words.iter().map(ToString::to_string).collect::<Vec<_>>();
    let expected = ContainerSpec {
        image: "a".into(),
        labels: labels(&[("a", "b"), ("c", "")]),
        hostname: "web-1".into(),
        dir: "/srv".into(),
        user: "1000:1000".into(),
        groups: texts(&["audio", "44"]),
        init: Some(true),
        tty: true,
        open_stdin: true,
        read_only: true,
        privileges: Privileges { shares_users: true, ..Privileges::default() },
        stop_signal: "SIGINT".into(),
        stop_grace: Some(Duration::from_secs(90)),
        hosts: vec![
            HostEntry { name: "db".into(), address: "10.0.0.5".parse().unwrap() },
            HostEntry { name: "here".into(), address: HostAddress::Node },
            HostEntry { name: "six".into(), address: "fd00::1".parse().unwrap() },
        ],
        dns: DnsConfig {
            nameservers: vec!["10.0.0.53".parse().unwrap()],
            search: texts(&["example.com"]),
            options: texts(&["ndots:2"]),
        },
        cap_add: texts(&["NET_ADMIN", "SYS_TIME"]),
        cap_drop: texts(&["ALL"]),
        sysctls: env(&[("net.core.somaxconn", "1024")]),
        ulimits: vec![
            Ulimit { name: "nofile".into(), soft: 10, hard: 20 },
            Ulimit { name: "nproc".into(), soft: 100, hard: 100 },
        ],
        oom_score_adj: -5,
        mounts: vec![Mount {
            kind: MountKind::Tmpfs,
            target: "/run".into(),
            tmpfs: TmpfsOptions { size: Bytes(64 << 20), ..TmpfsOptions::default() },
            ..Mount::default()
        }],
        ..ContainerSpec::default()
    };
    assert_eq!(spec.task.container, expected);
    assert_eq!(spec.task.networks[0].target, "app_default");
}

#[test]
fn long_volumes_are_read() {
    let text = r#"
volumes:
  - {type: bind, source: ../x, target: /x, read_only: true, bind: {propagation: rslave}}
  - {type: tmpfs, target: /run, tmpfs: {size: 1048576, mode: 0755}}
  - {type: tmpfs, target: /a, tmpfs: {mode: 1023}}
  - {type: tmpfs, target: /b, tmpfs: {mode: 0o1777}}
  - {type: tmpfs, target: /c, tmpfs: {mode: "01777"}}
  - {type: volume, target: /cache, volume: {nocopy: true}, consistency: cached}
  - {type: bind, source: ~/y, target: /y}
"#;
    let files = [file("a.yml", &web(text))];
    let stack = load(&input(&files, &env(&[("HOME", "/home/me")]), &no_files)).unwrap();
    let mounts = &stack.services[0].task.container.mounts;
    assert_eq!(
        (mounts[0].source.as_str(), mounts[0].read_only, mounts[0].bind.propagation.as_str()),
        ("/srv/x", true, "rslave")
    );
    assert_eq!(mounts[1].tmpfs, TmpfsOptions { size: Bytes(1 << 20), mode: Some(0o755), options: vec![] });
    assert!(mounts[2..5].iter().all(|mount| mount.tmpfs.mode == Some(0o1777)), "{mounts:?}");
    assert!(mounts[5].volume.no_copy && mounts[5].source.is_empty());
    assert_eq!(mounts[6].source, "/home/me/y");
}

#[test]
fn the_environment_is_gathered_from_files_the_service_and_the_caller() {
    let text = web("env_file: [one.env, /etc/two.env]\nenvironment: [A=own, EMPTY=, FROM_CALLER, UNSET, \"N=0440\"]\n");
    let read = lying(&[
        ("one.env", "A=file\nB=1\n# no\nCALLER\nNOT_THERE\nNONE=\nPASSWORD=\"x\"\n"),
        ("/etc/two.env", "B=2\nNAME='y'\nTOKEN=a # b\n"),
    ]);
    let caller =
        env(&[("FROM_CALLER", "x"), ("EMPTY", "shell"), ("NONE", "shell"), ("CALLER", "y"), ("A", "not used")]);
    let files = [file("a.yml", &text)];
    let stack = load(&input(&files, &caller, &read)).unwrap();
    let expected = [
        "A=own",
        "B=2",
        "CALLER=y",
        "EMPTY=",
        "FROM_CALLER=x",
        "N=0440",
        "NAME='y'",
        "NONE=",
        "PASSWORD=\"x\"",
        "TOKEN=a # b",
        "UNSET",
    ];
    assert_eq!(stack.services[0].task.container.env, expected);
    assert_eq!(
        stack.warnings,
        [
            "one.env:7:10: the quotes are part of the value of PASSWORD, as with docker stack deploy, but not with docker compose",
            "/etc/two.env:3:7: the text after # is part of the value of TOKEN, as with docker stack deploy, but not with docker compose",
        ]
    );
    // In a mapping, YAML has already converted the numbers, as it does for Docker.
    assert_eq!(
        service("environment: {MODE: 0440, VERSION: 1.10, NONE: \"\"}").task.container.env,
        ["MODE=288", "NONE=", "VERSION=1.1"]
    );
}

#[test]
fn files_of_the_long_form_may_be_missing() {
    let text = web(
        "env_file: [{path: gone.env, required: false}, {path: a.env, format: raw}]\nlabel_file: a.env\nlabels: {A: own}\n",
    );
    let files = [file("a.yml", &text)];
    let stack = load(&input(&files, &env(&[]), &lying(&[("a.env", "A=1\nB=2\n")]))).unwrap();
    let container = &stack.services[0].task.container;
    assert_eq!(container.env, ["A=1", "B=2"]);
    assert_eq!(container.labels, labels(&[("A", "own"), ("B", "2")]));
}

#[test]
fn env_files_that_cannot_be_read_are_named() {
    let text = web("env_file:\n  - gone.env\n  - bad.env\n  - \"\"\n");
    let files = [ComposeFile { path: "app/a.yml".into(), ..file("", &text) }];
    let errors = load(&input(&files, &env(&[]), &lying(&[("bad.env", "A=1\n  b c=2\n")]))).unwrap_err();
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    assert_eq!(
        errors,
        [
            "app/a.yml:5:9: services.web.env_file: cannot read app/gone.env: no such file: /srv/app/gone.env",
            "app/a.yml:7:9: services.web.env_file is empty; expected the path of a file",
            "app/bad.env:2:3: variable \"b c\" contains white space; expected KEY=VALUE or KEY",
        ]
    );
}

#[test]
fn restart_is_mapped_where_there_is_no_policy() {
    for (lines, condition, attempts) in [
        ("restart: always", RestartCondition::Any, 0),
        ("restart: \"no\"", RestartCondition::Any, 0),
        ("restart: no", RestartCondition::Any, 0),
        ("restart: on-failure:3", RestartCondition::OnFailure, 3),
        ("restart: on-failure\ndeploy: {restart_policy: {condition: none}}", RestartCondition::None, 0),
    ] {
        let policy = service(lines).task.restart;
        assert_eq!(
            (policy.condition, policy.max_attempts, policy.delay),
            (condition, attempts, Duration::from_secs(5)),
            "{lines}"
        );
    }
}

#[test]
fn settings_that_compose_lacks_are_read_from_our_extension_key() {
    let balance = |lines: &str| service(lines).endpoint.balance;
    assert_eq!(balance("tty: true"), Balance::default());
    assert_eq!(
        balance("x-rswarm: {affinity: client-ip, prefer: local}"),
        Balance { by_client: true, prefers_local: true, ignores_sites: false }
    );
    assert_eq!(
        balance("x-rswarm: {prefer: any, affinity: client-ip}"),
        Balance { by_client: true, prefers_local: false, ignores_sites: true }
    );
    assert_eq!(balance("x-other: {affinity: client-ip}"), Balance::default());
    let wait = |lines: &str| service(lines).task.placement.volume_wait;
    assert_eq!(wait("x-rswarm: {volume_wait: 10m}"), Some(Duration::from_secs(600)));
    assert_eq!(wait("x-rswarm: {volume_wait: forever}\ndeploy: {placement: {constraints: []}}"), Some(FOREVER));
    assert_eq!(wait("x-rswarm: {prefer: local}"), None);
}

#[test]
fn autoscaling_is_a_mapping_or_the_text_of_the_flag() {
    let read = |value: &str| service(&format!("x-rswarm: {{autoscale: {value}}}")).autoscale.map(|all| all.to_string());
    let mapping = "{max: 9, cpu: 70, at: [{schedule: '0 8 * * mon-fri', min: 5}], time_zone: Asia/Tokyo}";
    assert_eq!(read(mapping).unwrap(), "min=1,max=9,cpu=70,at=0 8 * * mon-fri:5,time-zone=Asia/Tokyo");
    assert_eq!(read("'min=2,max=3,cpu=50'").unwrap(), "min=2,max=3,cpu=50");
    assert_eq!(read("none"), None);
    for (value, expected) in [
        ("{cpu: 70}", "need max"),
        ("{min: 3, max: 2, cpu: 70}", "min is 3; must be 0-2"),
        ("{max: 2, memory: 70}", "memory"),
        ("{max: 5000000000, cpu: 70}", "too large"),
        ("{at: [{min: 2}]}", "each entry needs schedule and min"),
    ] {
        let found = complaints(&[&web(&format!("x-rswarm: {{autoscale: {value}}}"))]);
        assert!(found.len() == 1 && found[0].contains(expected), "{value}: {found:?}");
    }
}

#[test]
fn replicas_of_a_stateful_service_have_names_and_volumes_of_their_own() {
    let spec = service("x-rswarm: {stateful: true}\nvolumes: [/srv:/srv]");
    assert!(spec.is_stateful && spec.task.container.hostname == "web-{{.Task.Slot}}");
    let named = service("x-rswarm: {stateful: true}\nhostname: node{{.Task.Slot}}");
    assert_eq!(named.task.container.hostname, "node{{.Task.Slot}}");
    assert!(!service("x-rswarm: {stateful: false}").is_stateful);
    assert!(service("x-rswarm: {stateful: true, parallel_start: true}").starts_in_parallel);
}

#[test]
fn devices_are_named_by_cdi_or_counted() {
    for (lines, devices, counted) in [
        (
            "devices: [vendor.com/class=a, /dev/fuse, {source: vendor.com/class=b}]",
            "vendor.com/class=a vendor.com/class=b",
            0,
        ),
        ("gpus: all", "nvidia.com/gpu=all", 0),
        ("gpus: [{driver: nvidia, count: 2}]", "", 2),
        ("deploy: {resources: {reservations: {devices: [{capabilities: [gpu], count: 1}]}}}", "", 1),
        (
            "deploy: {resources: {reservations: {devices: [{capabilities: [gpu], device_ids: ['3']}]}}}",
            "nvidia.com/gpu=3",
            0,
        ),
        ("deploy: {resources: {reservations: {devices: [{driver: cdi, device_ids: [a.com/b=c]}]}}}", "a.com/b=c", 0),
    ] {
        let task = service(lines).task;
        assert_eq!(task.container.devices.join(" "), devices, "{lines}");
        assert_eq!(task.generic_resources.get("nvidia.com/gpu").copied().unwrap_or_default(), counted, "{lines}");
    }
}

#[test]
fn an_empty_entrypoint_clears_that_of_the_image_and_a_missing_one_keeps_it() {
    let entrypoint = |line: &str| service(line).task.container.entrypoint().map(<[String]>::to_vec);
    for line in ["entrypoint: []", "entrypoint: \"\"", "entrypoint: [\"\"]"] {
        assert_eq!(entrypoint(line), Some(Vec::new()), "{line}");
    }
    assert_eq!(entrypoint("entrypoint: sh -c"), Some(vec!["sh".into(), "-c".into()]));
    for line in ["entrypoint: null", "command: ls"] {
        assert_eq!(entrypoint(line), None, "{line}");
    }
}

/// A file with many features, in the form that `docker compose config` prints.
#[test]
fn the_output_of_docker_compose_config_is_accepted() {
    let text = r#"
name: shop
services:
  web:
    command: null
    entrypoint: null
    cpus: 0.5
    depends_on:
      db: {condition: service_started, required: true}
    deploy:
      resources: {reservations: {cpus: "0.25"}}
      placement: {}
    environment: {A: "1", B: null}
    extra_hosts: ["db.example=10.0.0.9"]
    healthcheck: {test: [CMD, "true"], timeout: 5s, interval: 1m0s, start_period: null}
    image: nginx
    mem_limit: "67108864"
    networks:
      default: null
      front: {ipv4_address: 10.9.0.9, priority: 100, aliases: [www]}
    pids_limit: 100
    platform: linux/arm64
    ports:
      - {name: web, mode: ingress, host_ip: 127.0.0.1, target: 80, published: "8080", protocol: tcp, app_protocol: http}
    profiles: null
    pull_policy: always
    scale: 2
    volumes:
      - {type: bind, source: /srv/x, target: /x, bind: {create_host_path: true}}
      - {type: volume, source: data, target: /data, volume: {}}
networks:
  default: {name: shop_default}
  front: {name: front, external: true, ipam: {}, internal: false}
volumes:
  data: {name: shop_data}
"#;
    let stack = stack(text);
    let spec = &stack.services[0];
    let container = &spec.task.container;
    assert_eq!((container.args.len(), container.command.len()), (0, 0));
    assert_eq!(container.env, ["A=1", "B"]);
    assert!(container.mounts[0].bind.create_source && container.mounts[1].source == "shop_data");
    assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 2 });
    assert_eq!(spec.endpoint.ports[0].to_string(), "127.0.0.1:8080:80/tcp");
    assert_eq!(
        spec.task.resources,
        Resources {
            limit_cpu: NanoCpus(500_000_000),
            limit_memory: Bytes(64 << 20),
            limit_pids: 100,
            reserve_cpu: NanoCpus(250_000_000),
            ..Resources::default()
        }
    );
    assert_eq!(spec.task.placement.constraints, ["node.platform.os == linux", "node.platform.arch == arm64"]);
    assert_eq!(stack.networks.iter().map(StackNetwork::name).collect::<Vec<_>>(), ["front", "shop_default"]);
    assert_eq!(
        stack.warnings,
        [
            "1.yml:9:7: services.web.depends_on.db: there is no service \"db\" in these files, so web does not wait for it",
            "Ignoring unsupported options: ipv4_address, priority, pull_policy\n  1.yml:20:15: \
             services.web.networks.front.ipv4_address\n  1.yml:20:39: services.web.networks.front.priority\n  \
             1.yml:26:5: services.web.pull_policy",
            "With --compose, or with rswarm up, these options take effect: ipv4_address, pull_policy",
        ]
    );
}

#[test]
fn canaries_are_a_text_or_a_mapping() {
    let expected = rswarm_types::parse::parse_canary("tasks=2,traffic=10%,for=5m,max-errors=0.5%,header=a:b").unwrap();
    for canary in [
        "'tasks=2,traffic=10%,for=5m,max-errors=0.5%,header=a:b'",
        "{tasks: 2, traffic: 10%, for: 5m, max_errors: 0.5%, header: 'A: b'}",
        "{tasks: '2', traffic: 10, for: 5m, max-errors: 0.5%, header: a=b}",
    ] {
        assert_eq!(service(&format!("x-rswarm: {{canary: {canary}}}\n")).canary, expected, "{canary}");
    }
}

#[test]
fn updates_and_rollbacks_are_as_docker_has_them() {
    let spec = service(
        "deploy:\n  update_config: {failure_action: rollback, max_failure_ratio: 0.25, order: start-first}\n  \
         rollback_config: {parallelism: 0, failure_action: continue}\nx-rswarm: {progress_deadline: 10m}\n",
    );
    let update = spec.update.unwrap();
    assert_eq!((update.failure_action, update.max_failure_ratio), (FailureAction::Rollback, Ratio(250_000)));
    assert_eq!((update.order, update.progress_deadline), (UpdateOrder::StartFirst, Duration::from_secs(600)));
    let rollback = spec.rollback.unwrap();
    assert_eq!((rollback.parallelism, rollback.failure_action), (0, FailureAction::Continue));
    let spec = service("deploy: {mode: replicated-job, replicas: 4}\n");
    assert_eq!(spec.mode, ServiceMode::ReplicatedJob { completions: 4, max_concurrent: 0 });
    let spec = service("deploy: {mode: global-job}\nx-rswarm: {schedule: \"@daily\", time_zone: Asia/Tokyo}\n");
    let schedule = Schedule { cron: "@daily".into(), time_zone: "Asia/Tokyo".into(), overlap: Overlap::Wait };
    assert_eq!(spec.schedule, Some(schedule));
}

#[test]
fn the_long_form_of_depends_on_is_honoured_and_the_short_one_is_not() {
    let stack = stack(
        "services:\n  web:\n    image: a\n    depends_on:\n      db: {condition: service_healthy, restart: true}\n      \
         migrate: {condition: service_completed_successfully}\n      init: {condition: service_completed_successfully}\n      \
         gone: {condition: service_started, required: false}\n  db: {image: a, depends_on: [migrate]}\n  \
         migrate: {image: a}\n  init: {image: a, restart: \"no\"}\n",
    );
    let web: Vec<String> =
        stack.services[0].depends_on.iter().map(|d| format!("{} {}", d.service, d.condition)).collect();
    assert_eq!(
        web,
        [
            "app_db service_healthy",
            "app_migrate service_completed_successfully",
            "app_init service_completed_successfully"
        ]
    );
    assert!(stack.services[1].depends_on.is_empty());
    let conditions: Vec<RestartCondition> = stack.services.iter().map(|spec| spec.task.restart.condition).collect();
    let expected = [RestartCondition::Any, RestartCondition::Any, RestartCondition::OnFailure, RestartCondition::None];
    assert_eq!(conditions, expected, "what is to complete is not started again");
}

#[test]
fn swarms_meaning_obeys_the_keys_that_restrict_a_container() {
    let text = web("network_mode: none\nsecurity_opt: ['no-new-privileges:true', apparmor=own, 'seccomp:calls.json']");
    let read = lying(&[("calls.json", r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#)]);
    let loaded =
        load(&input(&[file("1.yml", &text)], &env(&[]), &read)).unwrap_or_else(|all| panic!("{}", joined(&all)));
    let task = &loaded.services[0].task;
    assert!(task.container.privileges.no_new_privileges && task.container.host.seccomp_profile.contains("ALLOW"));
    assert_eq!((&*task.container.privileges.apparmor, &*task.networks[0].target), ("own", "none"));
    assert!(loaded.warnings.is_empty() && loaded.networks.is_empty(), "{:?}", loaded.warnings);
    assert!(service("security_opt: [no-new-privileges]").task.container.privileges.no_new_privileges);
    assert_eq!(
        service("network_mode: host\nsecurity_opt: [systempaths=unconfined, 'label:disable']"),
        service("tty: false")
    );
}
