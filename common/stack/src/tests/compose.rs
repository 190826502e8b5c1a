//! Tests of files with the meaning of the Compose Specification.

use super::*;

fn home(is_here: bool) -> Home {
    Home { node_name: "n1".into(), is_here, ..Home::default() }
}

/// Loads a project in which `*.conf` are files, `link` leaves the project, and `huge` is too large to travel.
fn up(text: &str, home: Home) -> Result<Stack, String> {
    up_of(text, home, &[])
}

fn up_of(text: &str, home: Home, selected: &[&str]) -> Result<Stack, String> {
    let selected = Vec::from_iter(selected.iter().map(|key| (*key).to_owned()));
    let look = |_: &Path, path: &Path| {
        Ok(match path.extension() {
            Some(_) => Found::File,
            None if path.ends_with("link") => Found::Foreign,
            None => Found::Folder,
        })
    };
    let pack = |path: &Path, _: &[PathBuf]| Ok(vec![1; if path.ends_with("huge") { 1 << 20 } else { 1 }]);
    let compose = Compose { home, look: &look, pack: &pack };
    let (files, env, read) = ([file("1.yml", text)], env(&[]), lying(&[("app.env", "A=\"b c\"\n")]));
    let input = Input { compose: Some(&compose), selected: &selected, ..input(&files, &env, &read) };
    load(&input).map_err(|errors| joined(&errors))
}

fn only(lines: &str, home: Home) -> ServiceSpec {
    up(&web(lines), home).unwrap().services.remove(0)
}

fn source(home: Home) -> String {
    only("volumes: [./data:/data]", home).task.container.mounts.remove(0).source
}

#[test]
fn only_compose_honours_the_settings_of_a_container() {
    let lines = "privileged: true\nshm_size: 1g\npid: host\ncpuset: 0-1";
    let plain = stack(&web("privileged: true\nshm_size: 1g\npid: host"));
    assert!(plain.services[0].task.container.host.words().is_empty());
    assert!(plain.warnings.join("\n").contains("--compose"));
    let spec = only(lines, home(true));
    let host = &spec.task.container.host;
    assert!(host.privileged && host.shares_pid && spec.is_at_home());
    assert_eq!((host.shared_memory, host.cpus.as_str()), (Bytes(1 << 30), "0-1"));
}

#[test]
fn a_service_that_always_pulls_is_built_only_on_request() {
    let mut stack = up(&web("build: .\npull_policy: always"), home(true)).unwrap();
    assert_eq!((stack.builds.len(), stack.pulls.len()), (0, 1));
    stack.request_builds();
    assert_eq!((stack.builds.len(), stack.pulls.len()), (1, 0));
}

#[test]
fn read_only_files_and_folders_travel() {
    assert!(only("volumes: ['./a.conf:/a.conf']", home(true)).is_at_home());
    let stack = up(&web("volumes: ['./a.conf:/a.conf:ro', './www:/www:ro']"), home(true)).unwrap();
    let container = &stack.services[0].task.container;
    assert_eq!((stack.payloads.len(), container.files.len(), container.mounts.len()), (2, 2, 0));
    assert!(!stack.services[0].is_at_home());
}

#[test]
fn a_large_folder_or_a_link_out_of_the_project_does_not_travel() {
    for name in ["huge", "link"] {
        let text = web(&format!("volumes: ['./{name}:/www:ro']"));
        let stack = up(&text, home(true)).unwrap();
        assert!(stack.payloads.is_empty() && stack.services[0].is_at_home());
        assert!(up(&text, home(false)).unwrap_err().contains("cannot travel"));
    }
}

#[test]
fn data_stays_where_the_first_deploy_has_put_it() {
    assert_eq!([true, false].map(home).map(source), ["/srv/app/data", "app_folder.data"]);
    for is_here in [true, false] {
        assert_eq!(source(Home { folders: env(&[("./data", "/old/data")]), ..home(is_here) }), "/old/data");
        assert_eq!(source(Home { volumes: ["app_folder.data".into()].into(), ..home(is_here) }), "app_folder.data");
    }
    let inner = Home { volumes: ["app_folder.data.db".into()].into(), ..home(true) };
    assert!(up(&web("volumes: [./data:/data]"), inner).unwrap_err().contains("would lack the data"));
}

#[test]
fn a_reader_of_a_written_folder_gets_no_copy() {
    let text = web("volumes: [./data:/data]") + "  reader: {image: a, volumes: ['./data/out:/in:ro']}";
    let stack = up(&text, home(true)).unwrap();
    assert!(stack.payloads.is_empty() && stack.services.iter().all(ServiceSpec::is_at_home));
}

#[test]
fn a_placement_overrides_the_home_except_for_folders_of_the_project() {
    let placed =
        |lines| only(&format!("{lines}\ndeploy: {{placement: {{constraints: [node.role==worker]}}}}"), home(true));
    for lines in ["volumes: [/mnt:/mnt]", "network_mode: host", "ports: ['127.0.0.1:80:80']", "devices: [/dev/fuse]"] {
        assert!(only(lines, home(true)).is_at_home() && !placed(lines).is_at_home(), "{lines}");
    }
    assert!(placed("volumes: [./data:/data]").is_at_home());
}

#[test]
fn a_service_without_replicas_or_placement_is_one_container_that_shares_its_gpu() {
    for (lines, is_single, runs_once) in [
        ("gpus: [{count: 1}]", true, true),
        ("gpus: [{count: 1}]\nrestart: on-failure", true, false),
        ("gpus: [{count: 1}]\ndeploy: {replicas: 1}", false, false),
        ("gpus: [{count: 1}]\ndeploy: {placement: {constraints: [node.role==worker]}}", false, false),
    ] {
        let spec = only(lines, home(true));
        assert_eq!((spec.is_single(), spec.runs_once(), spec.port_home().is_some()), (is_single, runs_once, is_single));
        assert_eq!(spec.task.generic_resources.is_empty(), is_single, "{lines}");
    }
}

#[test]
fn an_env_file_loses_its_quotes() {
    assert_eq!(
        only("env_file: app.env", home(true)).task.container.env,
        only("environment: [A=b c]", home(true)).task.container.env
    );
}

#[test]
fn the_nvidia_runtime_gives_the_gpus_that_its_variable_names() {
    let gpus = |more: &str| only(&format!("runtime: nvidia\n{more}"), home(true)).task.container.devices.join(" ");
    assert_eq!(gpus("init: true"), "nvidia.com/gpu=all");
    assert_eq!(gpus("environment: ['NVIDIA_VISIBLE_DEVICES=0,2']"), "nvidia.com/gpu=0 nvidia.com/gpu=2");
    assert_eq!(gpus("environment: [NVIDIA_VISIBLE_DEVICES=void]"), "");
    assert_eq!(gpus("gpus: [{device_ids: ['1']}]"), "nvidia.com/gpu=1");
}

#[test]
fn a_network_that_needs_a_real_bridge_belongs_to_the_home() {
    let of_home = |lines: &str, networks: &str| {
        let stack = up(&format!("{}\nnetworks: {networks}", web(lines)), home(true)).unwrap();
        let own = stack.networks.iter().filter(|network| matches!(network, crate::StackNetwork::OfHome(_)));
        Vec::from_iter(own.filter_map(|network| Some(network.name().rsplit_once('_')?.1.to_owned())))
    };
    let mac = "mac_address: 02:00:00:00:00:01";
    assert_eq!(of_home(mac, "{}"), ["default"]);
    assert_eq!(of_home(&format!("{mac}\nnetworks: {{a: {{}}, b: {{priority: 5}}}}"), "{a: {}, b: {}}"), ["b"]);
    let with_icc = |value| format!("{{default: {{driver_opts: {{com.docker.network.bridge.enable_icc: {value}}}}}}}");
    assert_eq!(of_home("init: true", &with_icc("'false'")), ["default"]);
    assert!(of_home("init: true", &with_icc("'true'")).is_empty());
}

#[test]
fn use_api_socket_mounts_dockers_socket_once() {
    for lines in ["", "\nvolumes: ['/var/run/docker.sock:/var/run/docker.sock']"] {
        let mounts = only(&format!("use_api_socket: true{lines}"), home(true)).task.container.mounts;
        assert_eq!(Vec::from_iter(mounts.iter().map(|mount| &*mount.target)), ["/var/run/docker.sock"]);
    }
}

#[test]
fn a_key_that_cannot_work_is_refused_with_its_line() {
    for (lines, advice) in [
        ("runtime: kata", "use runc or nvidia"),
        ("network_mode: service:vpn", "missing service"),
        ("pre_start: [{command: a, per_replica: true}]", "per_replica is not supported"),
        ("pre_start: [{command: a, ports: [80]}]", "a hook has no ports"),
        ("pull_policy: sometimes", "must be always"),
    ] {
        let error = up(&web(lines), home(true)).unwrap_err();
        assert!(error.contains("1.yml:4") && error.contains(advice), "{error}");
    }
}

#[test]
fn an_admin_gets_the_capabilities_of_docker_unless_the_file_drops_them() {
    let added = |lines, is_limited| only(lines, Home { is_limited, ..home(false) }).task.container.cap_add;
    assert_eq!(added("cap_drop: [MKNOD]", false), ["AUDIT_WRITE"]);
    assert!(added("cap_drop: [ALL]", false).is_empty() && added("init: true", true).is_empty());
}

#[test]
fn a_long_name_is_shortened_and_stays_a_host_name() {
    let key = "x".repeat(62);
    let spec = up(&format!("services: {{{key}: {{image: a}}}}"), home(true)).unwrap().services.remove(0);
    assert_eq!((spec.name.len(), &spec.task.networks[0].aliases[..]), (63, &[key][..]));
}

#[test]
fn a_project_is_checked_only_as_strictly_as_compose_does() {
    let lines = "environment: {A: '$(date) 5$'}\nhealthcheck: {test: [CMD, ls], disable: true}\nvolumes: ['/a:/a:r0']";
    let stack = up(&web(lines), home(true)).unwrap();
    assert_eq!(stack.services[0].task.container.env, ["A=$(date) 5$"]);
    assert!(stack.warnings.concat().contains("unknown option \"r0\""), "{:?}", stack.warnings);
    assert!(up(&web("environment: {A: '${'}"), home(true)).is_err());
    assert!(!complaints(&[&web("environment: {A: '$(date)'}")]).is_empty());
}

#[test]
fn only_the_selected_services_and_their_dependencies_must_be_valid() {
    for (keys, rest) in [("env_file: missing.env", ""), ("secrets: [key]", "secrets: {key: {environment: UNSET}}")] {
        let others = "app: {image: a}, front: {image: a, depends_on: [other]}, side: {image: a, pid: 'service:front'}";
        let text = format!("services: {{{others}, other: {{image: a, {keys}}}}}\n{rest}");
        let is_valid = |selected: &[&str]| up_of(&text, home(true), selected).is_ok();
        assert_eq!(
            [&["app"][..], &["other"], &["front"], &["side"], &[]].map(is_valid),
            [true, false, false, false, false],
            "{keys}"
        );
    }
}

#[test]
fn exposed_ports_are_listed_one_by_one_up_to_their_limit() {
    let exposed = |list: &str| only(&format!("expose: {list}"), home(true)).exposed().to_vec();
    assert_eq!(exposed("[80, '53-54/udp', nonsense]"), ["80/tcp", "53/udp", "54/udp"]);
    assert_eq!(exposed("['1-900', '1001-1900']").len(), rswarm_types::spec::EXPOSED_MAX);
}

#[test]
fn a_container_of_the_project_stands_for_its_service() {
    let with = |lines: &str| {
        let others = "  vpn: {image: a, container_name: tunnel}\n  db: {image: a}\n";
        up(&format!("services:\n  web: {{image: a, {lines}}}\n{others}"), home(true)).map(|stack| stack.services)
    };
    for key in ["network_mode", "pid", "ipc"] {
        assert_eq!(
            with(&format!("{key}: 'container:tunnel'")).unwrap(),
            with(&format!("{key}: 'service:vpn'")).unwrap()
        );
    }
    assert_eq!(with("volumes_from: ['container:app-db-1:ro']").unwrap(), with("volumes_from: ['db:ro']").unwrap());
    let guest = with("network_mode: 'container:other-vpn-1'").unwrap().remove(0);
    assert!(guest.joined_container() == Some("other-vpn-1") && guest.is_at_home());
}

#[test]
fn each_pre_start_is_a_job_between_its_service_and_the_dependencies() {
    let services = |word: &str| {
        let hooks = format!("[{{command: {word}}}, {{image: b, user: root, environment: {{B: 2}}}}]");
        let keys = "build: ., user: '7', ports: ['80:80'], environment: {A: 1}, volumes: ['v:/v'], depends_on: [db]";
        let text =
            format!("services:\n  web: {{{keys}, pre_start: {hooks}}}\n  db: {{image: a}}\nvolumes: {{v: {{}}}}");
        up(&text, home(true)).unwrap().services
    };
    let [web, _, first, second] = &services("migrate")[..] else { panic!("expected four services") };
    let needs = |spec: &ServiceSpec| Vec::from_iter(spec.depends_on.iter().map(|on| on.service.clone())).join(" ");
    assert_eq!(needs(web), "app_db app_web-pre_start-0 app_web-pre_start-1");
    assert_eq!([needs(first), needs(second)], ["app_db", "app_db app_web-pre_start-0"]);
    for (job, image, user, env) in [(first, "app-web", "7", "A=1"), (second, "b", "root", "A=1 B=2")] {
        let own = &job.task.container;
        assert_eq!([&*own.image, &own.user, &own.env.join(" "), &own.mounts[0].source], [image, user, env, "app_v"]);
        assert!(job.mode.is_job() && job.hook_owner() == Some("web") && job.endpoint.ports.is_empty());
    }
    assert_ne!(services("other")[0].task, web.task, "a changed hook recreates its service");
}

#[test]
fn a_long_bind_creates_its_folder_unless_the_file_says_otherwise() {
    for (options, creates) in [("", true), (", bind: {}", true), (", bind: {create_host_path: false}", false)] {
        let spec = only(&format!("volumes: [{{type: bind, source: /srv/a, target: /a{options}}}]"), home(true));
        assert_eq!(spec.task.container.mounts[0].bind.create_source, creates, "{options}");
    }
}

#[test]
fn a_dependency_in_a_list_survives_a_merge_with_a_mapping() {
    let base = "  base: {image: a, depends_on: [db]}\n  db: {image: a}\n  queue: {image: a}\n";
    let web = "  web: {extends: base, depends_on: {queue: {condition: service_healthy}}}\n";
    assert_eq!(up(&format!("services:\n{web}{base}"), home(true)).unwrap().services[0].depends_on.len(), 2);
}

#[test]
fn hooks_keep_their_order_and_settings() {
    let first = "{command: echo 'a b', user: '7', working_dir: /tmp, privileged: true, environment: [A=1, UNSET]}";
    let lines = format!("pre_stop: [{{command: [sync]}}]\npost_start: [{first}, {{command: second}}]");
    let hooks = only(&lines, home(true)).task.container.hooks;
    let expected = ["post_start: A=1 echo 'a b', as 7, in /tmp, privileged", "post_start: second", "pre_stop: sync"];
    assert_eq!(Vec::from_iter(hooks.iter().map(ToString::to_string)), expected);
    assert!(up(&web("pre_stop: [{user: root}]"), home(true)).unwrap_err().contains("a hook has no command"));
}

#[test]
fn values_that_docker_accepts_are_accepted() {
    let network = |settings: &str| {
        let stack = stack(&format!("services: {{web: {{image: a}}}}\nnetworks: {{default: {{{settings}}}}}"));
        let StackNetwork::Own(spec) = stack.networks[0].clone() else { panic!("the network is external") };
        (spec, stack.warnings.join("\n"))
    };
    for (value, is_encrypted) in [("yes", true), ("True", true), ("1", true), ("", true), ("False", false)] {
        assert_eq!(
            network(&format!("driver_opts: {{encrypted: '{value}'}}")).0.is_encrypted(),
            is_encrypted,
            "{value}"
        );
    }
    assert!(network("driver_opts: {encrypt: 'true'}").1.contains("the option \"encrypt\" has no effect"));
    assert_eq!(network("ipam: {config: [{subnet: 10.55.0.1/24}]}").0.ipam.subnets[0].subnet, net("10.55.0.0/24"));
    assert_eq!(service("user: ':'\nisolation: default").task.container.user, ":");
    let global = service("deploy: {mode: global, placement: {max_replicas_per_node: 1}}");
    assert_eq!(global.task.placement.max_replicas_per_node, 0);
    let limits = service("deploy: {resources: {limits: {cpus: '0.5'}, reservations: {cpus: '1'}}}").task.resources;
    assert!(limits.reserve_cpu > limits.limit_cpu);
}

#[test]
fn other_spellings_give_the_same_project() {
    let network = |keys: &str| web("networks: [n]") + &format!("networks: {{n: {{{keys}}}}}");
    let policy = |condition: &str| web(&format!("deploy: {{restart_policy: {{condition: {condition}}}}}"));
    for (odd, plain) in [
        (web("cpu_rt_period: 0\nmac_address: ''\nmem_limit: -1\nuse_api_socket: false\ninit: true"), web("init: true")),
        (web("dns: [1.1.1.1, '']\ngroup_add: ['']"), web("dns: 1.1.1.1")),
        (
            web("environment: {A: 2024-01-01}\nplatform: amd64"),
            web("environment: [A=2024-01-01]\nplatform: linux/amd64"),
        ),
        (web("volumes: ['/a:/x', '/b:/x']\nports: ['80:80', '80:80']"), web("volumes: ['/b:/x']\nports: ['80:80']")),
        (web("volumes: [{type: tmpfs, source: tmpfs, target: /a}]"), web("volumes: [{type: tmpfs, target: /a}]")),
        (policy("unless-stopped"), policy("any")),
        (network("ipam: {driver: '', config: [{subnet: ''}]}"), network("")),
        (network("external: true, driver: bridge"), network("external: true")),
        (web("network_mode: proxy"), network("external: true, name: proxy")),
    ] {
        let [odd, plain] = [odd, plain].map(|text| up(&text, home(true)).unwrap());
        assert_eq!((odd.services, odd.networks), (plain.services, plain.networks));
    }
}

#[test]
fn services_with_one_container_name_cannot_start_together() {
    let text = "services: {a: {image: a, container_name: one}, b: {image: b, container_name: one}}";
    assert!(up(text, home(true)).unwrap_err().contains("\"one\" is already in use"));
    assert!(up_of(text, home(true), &["b"]).is_ok());
}
