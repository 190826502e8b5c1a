use std::time::Duration;

use rswarm_types::spec::*;
use rswarm_types::{Bytes, NanoCpus, Ratio};

use super::*;
use crate::args::service::Service;
use crate::args::{self, Command, Lazy};

fn around() -> Surroundings<'static> {
    Surroundings {
        env: &|name| (name == "HOME").then(|| "/root".to_owned()),
        read: &|path| match path.to_str() {
            Some("a.env") => Ok("# comment\nA=1\nB=2\nHOME\n".into()),
            _ => Err(std::io::ErrorKind::NotFound.into()),
        },
    }
}

fn command(line: &str) -> Command {
    let words = rswarm_types::parse::split_words(line).unwrap();
    args::parse(words.into_iter().map(Into::into)).unwrap().command
}

fn create(flags: &str) -> Result<ServiceSpec> {
    let Command::Service(Lazy(service)) = command(&format!("rswarm service create {flags}")) else { panic!() };
    let Service::Create(Lazy(args)) = *service else { panic!() };
    service_spec(&args, &around())
}

fn created(flags: &str) -> ServiceSpec {
    create(&format!("--name web {flags} nginx")).unwrap_or_else(|e| panic!("{flags}: {e}"))
}

fn update(spec: &ServiceSpec, flags: &str) -> Result<ServiceSpec> {
    let Command::Service(Lazy(service)) = command(&format!("rswarm service update {flags} web")) else { panic!() };
    let Service::Update(Lazy(args)) = *service else { panic!() };
    let mut spec = spec.clone();
    let id = |name: &str| (name == "front").then(|| "frontid".to_owned());
    change_service(&args, &mut spec, &id, &around())?;
    Ok(spec)
}

#[test]
fn the_last_value_of_a_variable_counts_however_many_there_are() {
    let all = |numbers: std::ops::Range<u32>, value: &str| -> Vec<String> {
        numbers.map(|number| format!("KEY_{number}={value}")).collect()
    };
    let merged = super::create::last_of_each([all(0..200_000, "a"), all(100_000..200_001, "b")].concat());
    assert_eq!(merged, [all(0..100_000, "a"), all(100_000..200_001, "b")].concat());
}

#[test]
fn a_service_without_flags_has_swarms_defaults() {
    let expected = ServiceSpec {
        name: "web".into(),
        task: TaskSpec {
            container: ContainerSpec { image: "nginx:latest".into(), ..Default::default() },
            ..Default::default()
        },
        ..Default::default()
    };
    assert_eq!(created(""), expected);
    assert_eq!(expected.task.restart.delay, Duration::from_secs(5));
    assert_eq!(expected.update, None, "an update setting that was not given stays open");
}

#[test]
fn flags_go_to_their_fields() {
    let spec = created(
        "--env-file a.env -e B=3 -e HOME -e C --label l=1 --container-label c=2 --mount type=bind,src=/a,dst=/b,ro \
         --network name=back,alias=db -p 8080:80 -p published=53,target=53,protocol=udp,mode=host --constraint \
         node.role==worker --placement-pref spread=node.labels.zone --host a:10.0.0.1 --dns 9.9.9.9 --dns-search x \
         --group 5 --sysctl net.ipv4.ip_forward=0 --ulimit nofile=10:20 --cap-add cap_net_raw --cap-drop chown",
    );
    let container = &spec.task.container;
    assert_eq!(container.env, ["A=1", "B=3", "HOME=/root", "C"]);
    assert_eq!((spec.labels["l"].as_str(), container.labels["c"].as_str()), ("1", "2"));
    assert!(container.mounts[0].read_only && container.mounts[0].kind == MountKind::Bind);
    assert_eq!(
        (spec.task.networks[0].target.as_str(), &spec.task.networks[0].aliases[..]),
        ("back", &["db".to_owned()][..])
    );
    let port =
        |protocol, target, published, mode| PortConfig { protocol, target, published, mode, ..PortConfig::default() };
    assert_eq!(
        spec.endpoint.ports,
        [port(Protocol::Tcp, 80, 8080, PublishMode::Ingress), port(Protocol::Udp, 53, 53, PublishMode::Host)]
    );
    assert_eq!(spec.task.placement.constraints, ["node.role==worker"]);
    assert_eq!(spec.task.placement.preferences[0].descriptor, "node.labels.zone");
    assert_eq!((container.hosts[0].name.as_str(), container.dns.search[0].as_str()), ("a", "x"));
    assert_eq!(
        (&container.cap_add[..], &container.cap_drop[..]),
        (&["NET_RAW".to_owned()][..], &["CHOWN".to_owned()][..])
    );
}

#[test]
fn single_values_go_to_their_fields() {
    let spec = created(
        "--replicas 3 --replicas-max-per-node 2 --limit-cpu 0.5 --limit-memory 64m --limit-pids 100 --reserve-cpu .25 \
         --memory-swap 1k --memory-swappiness 9 \
         --reserve-memory 32m --restart-condition on-failure --restart-delay 1s --restart-max-attempts 4 \
         --restart-window 2m --update-parallelism 0 --update-delay 2s --update-monitor 7s --update-order start-first \
         --rollback-order start-first --stop-grace-period 30s --stop-signal SIGINT --tty --read-only --init=false \
         --user 1000:1000 --workdir /srv --hostname h --entrypoint 'sh -c' --oom-score-adj -5 --log-driver local \
         --log-opt max-size=1m --endpoint-mode vip --health-cmd 'curl -f localhost' --health-interval 5s \
         --health-retries 2",
    );
    assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 3 });
    assert_eq!(
        spec.task.resources,
        Resources {
            limit_cpu: NanoCpus(500_000_000),
            limit_memory: Bytes(64 << 20),
            limit_swap: Some(1_024),
            swappiness: Some(9),
            limit_pids: 100,
            reserve_cpu: NanoCpus(250_000_000),
            reserve_memory: Bytes(32 << 20)
        }
    );
    assert_eq!(
        spec.task.restart,
        RestartPolicy {
            condition: RestartCondition::OnFailure,
            delay: Duration::from_secs(1),
            max_attempts: 4,
            window: Duration::from_secs(120)
        }
    );
    let update = spec.update.unwrap();
    assert_eq!(
        (update.parallelism, update.order, update.monitor),
        (0, UpdateOrder::StartFirst, Duration::from_secs(7))
    );
    assert_eq!(spec.rollback.unwrap().order, UpdateOrder::StartFirst);
    let container = &spec.task.container;
    assert_eq!((container.tty, container.read_only, container.init), (true, true, Some(false)));
    assert_eq!(container.command, ["sh", "-c"]);
    let health = container.healthcheck.as_ref().unwrap();
    assert_eq!(health.test, ["CMD-SHELL", "curl -f localhost"]);
    assert_eq!((health.interval, health.retries), (Some(Duration::from_secs(5)), 2));
    assert_eq!(spec.task.log_driver.unwrap().options["max-size"], "1m");
}

#[test]
fn a_global_service_takes_no_replicas() {
    assert_eq!(created("--mode global").mode, ServiceMode::Global);
    let error = create("--mode global --replicas 2 nginx").unwrap_err().to_string();
    assert!(error.contains("--replicas"), "{error}");
}

#[test]
fn all_problems_are_reported_at_once_with_flag_value_and_allowed_values() {
    let error = create("-p 8080:99999 --mount type=npipe,dst=/a --limit-memory lots --env-file none --mode x nginx");
    let text = error.unwrap_err().report();
    for part in [
        "error: invalid --publish \"8080:99999\": target port is \"99999\"\n       allowed: [[HOST_IP:][PUBLISHED]:]TARGET",
        "invalid --mount",
        "npipe is not supported",
        "invalid --limit-memory \"lots\"",
        "invalid --env-file \"none\"",
        "invalid --mode \"x\"",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
}

#[test]
fn parse_and_validation_errors_are_reported_together_for_every_change() {
    fn check<T: std::fmt::Debug>(result: Result<T>, parts: &[&str]) {
        let text = result.unwrap_err().report();
        assert_eq!(text.matches("error: ").count(), parts.len(), "{text}");
        for part in parts {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
    check(create("--name -bad- --limit-memory lots nginx"), &["--limit-memory", "-bad-"]);
    let old = created("--endpoint-mode dnsrr");
    check(update(&old, "--publish-add 80:80 --limit-memory lots"), &["--limit-memory", "dnsrr"]);
    let Command::Network(Lazy(args::network::Network::Create(network))) =
        command("rswarm network create -d overlay --gateway x --opt =y b@d")
    else {
        panic!()
    };
    check(network_spec(&network), &["--gateway", "--opt", "b@d"]);
    let Command::Node(Lazy(args::node::Node::Update(node))) =
        command("rswarm node update --availability gone --label-add =1 n1")
    else {
        panic!()
    };
    let mut old = NodeSpec { name: "-bad-".into(), ..NodeSpec::default() };
    check(change_node(&node, &mut old), &["--availability", "--label-add", "-bad-"]);
    let Command::Init(cluster) = command("rswarm init --availability gone --data-path-port 80 --cert-expiry x") else {
        panic!()
    };
    check(cluster_spec(&cluster), &["--availability", "--cert-expiry", "data-path-port"]);
}

#[test]
fn unsupported_docker_flags_are_refused_by_name() {
    for (flags, name) in [
        ("--credential-spec s nginx", "--credential-spec is not supported"),
        ("--network name=a,ip=10.0.0.1 nginx", "ip is not supported"),
    ] {
        let error = create(flags).unwrap_err();
        assert!(error.to_string().contains(name), "{flags}: {error}");
        assert_eq!(error.code(), 2, "{flags}");
    }
}

#[test]
fn failure_actions_are_set_for_updates_and_rollbacks() {
    let spec = created(
        "--update-failure-action rollback --update-max-failure-ratio 0.25 --update-progress-deadline 10m \
         --rollback-failure-action continue --rollback-max-failure-ratio 1 nginx",
    );
    let (update, rollback) = (spec.update.unwrap(), spec.rollback.unwrap());
    assert_eq!((update.failure_action, update.max_failure_ratio), (FailureAction::Rollback, Ratio(250_000)));
    assert_eq!(update.progress_deadline, Duration::from_secs(600));
    assert_eq!((rollback.failure_action, rollback.max_failure_ratio), (FailureAction::Continue, Ratio::ALL));
    let error = create("--update-max-failure-ratio 2 nginx").unwrap_err().to_string();
    assert!(error.contains("--update-max-failure-ratio \"2\": more than 1"), "{error}");
}

#[test]
fn jobs_have_completions_and_max_concurrent() {
    let job = |completions, max_concurrent| ServiceMode::ReplicatedJob { completions, max_concurrent };
    assert_eq!(created("--mode replicated-job nginx").mode, job(1, 0));
    let spec = created("--mode replicated-job --replicas 10 --max-concurrent 2 nginx");
    assert_eq!(spec.mode, job(10, 2));
    assert_eq!(update(&spec, "--max-concurrent 3 --replicas 9").unwrap().mode, job(9, 3));
    assert_eq!(created("--mode global-job nginx").mode, ServiceMode::GlobalJob);
    let spec = created("--mode global-job --schedule '30 3 * * *' --time-zone Europe/Berlin nginx");
    let schedule = Schedule { cron: "30 3 * * *".into(), time_zone: "Europe/Berlin".into(), overlap: Overlap::Wait };
    assert_eq!(spec.schedule.as_ref(), Some(&schedule));
    let changed = update(&spec, "--schedule-overlap replace").unwrap().schedule;
    assert_eq!(changed, Some(Schedule { overlap: Overlap::Replace, ..schedule }));
    assert_eq!(update(&spec, "--schedule ''").unwrap().schedule, None);
    for (flags, why) in [
        ("--max-concurrent 2 nginx", "only replicated jobs have it, and this service is replicated"),
        ("--schedule @daily nginx", "this service is replicated; use --mode replicated-job or global-job"),
        ("--mode global-job --schedule noon nginx", "1 fields instead of 5"),
        ("--time-zone UTC nginx", "need --schedule"),
        ("--mode global-job --replicas 2 nginx", "a global service has one task on each node"),
        ("--mode global-job --update-delay 1s nginx", "a global-job has no rolling updates"),
    ] {
        let error = create(flags).unwrap_err().to_string();
        assert!(error.contains(why), "{flags}: {error}");
    }
}

#[test]
fn the_whole_spec_is_validated_before_any_request() {
    let error = create("--endpoint-mode dnsrr -p 80:80 nginx").unwrap_err().to_string();
    assert!(error.contains("dnsrr"), "{error}");
    let error = create("--name -bad- nginx").unwrap_err().to_string();
    assert!(error.contains("-bad-"), "{error}");
}

#[test]
fn an_update_without_flags_changes_nothing_and_force_only_its_counter() {
    let old = created("-e A=1 -p 80:80 --update-delay 1s --health-cmd x");
    assert_eq!(update(&old, "").unwrap(), old);
    let forced = update(&old, "--force").unwrap();
    assert_eq!(forced.task.force_update, 1);
}

#[test]
fn updates_add_replace_and_remove() {
    let old = created(
        "-e A=1 -e B=2 -l x=1 --mount type=volume,src=vol,dst=/v -p 8080:80 -p 9090:90/udp --constraint \
         'node.role == worker' --host a:10.0.0.1 --host b:10.0.0.2 --dns 9.9.9.9 --cap-add NET_RAW --ulimit \
         nofile=1:1 --network front",
    );
    let new = update(
        &old,
        "--env-add B=3 --env-add C=4 --env-rm A --label-rm x --label-add y=2 --mount-add type=tmpfs,dst=/v --publish-rm \
         80 --publish-add 8081:81 --constraint-rm node.role==worker --constraint-add node.hostname!=a --host-rm a \
         --dns-rm 9.9.9.9 --dns-add 1.1.1.1 --cap-drop NET_RAW --ulimit-add nofile=2:2 --network-rm frontid \
         --network-add back --image redis:7 --args 'a \"b c\"' --replicas 5",
    )
    .unwrap();
    let container = &new.task.container;
    assert_eq!(container.env, ["B=3", "C=4"]);
    assert_eq!(new.labels.into_iter().collect::<Vec<_>>(), [("y".to_owned(), "2".to_owned())]);
    assert_eq!((container.mounts.len(), container.mounts[0].kind), (1, MountKind::Tmpfs));
    let published: Vec<u16> = new.endpoint.ports.iter().map(|p| p.published).collect();
    assert_eq!(published, [9090, 8081], "udp 90 is not tcp 80");
    assert_eq!(new.task.placement.constraints, ["node.hostname!=a"]);
    assert_eq!(container.hosts[0].name, "b");
    assert_eq!(container.dns.nameservers[0].to_string(), "1.1.1.1");
    assert_eq!((container.cap_add.len(), &container.cap_drop[..]), (0, &["NET_RAW".to_owned()][..]));
    assert_eq!((container.ulimits.len(), container.ulimits[0].soft), (1, 2));
    assert_eq!(new.task.networks[0].target, "back");
    assert_eq!((container.image.as_str(), &container.args[..]), ("redis:7", &["a".to_owned(), "b c".to_owned()][..]));
    assert_eq!(new.mode, ServiceMode::Replicated { replicas: 5 });
}

#[test]
fn publish_rm_without_a_match_names_the_port_by_its_target() {
    let spec = created("-p 8080:80 -p 9090:90/udp");
    let told = |line: &str| {
        let Command::Service(Lazy(service)) = command(&format!("rswarm service update {line} web")) else { panic!() };
        let Service::Update(Lazy(args)) = *service else { panic!() };
        super::removes_nothing(&args, &spec, &|_| None).join("\n")
    };
    assert_eq!(told("--publish-rm 80 --publish-rm 90/udp --publish-rm 8080:80"), "");
    assert!(
        told("--publish-rm 8080").ends_with("8080 forwards to 80: --publish-rm 80"),
        "{}",
        told("--publish-rm 8080")
    );
    assert!(told("--publish-rm 90").contains("no port 90/tcp"), "{}", told("--publish-rm 90"));
}

#[test]
fn removing_an_absent_setting_gives_a_warning() {
    let spec = created("-e A=1 --label b --mount dst=/c --constraint node.role==worker --dns 10.0.0.1");
    let told = |line: &str| {
        let Command::Service(Lazy(service)) = command(&format!("rswarm service update {line} web")) else { panic!() };
        let Service::Update(Lazy(args)) = *service else { panic!() };
        super::removes_nothing(&args, &spec, &|_| None)
    };
    assert_eq!(
        told("--env-rm A=2 --label-rm b --mount-rm /c --constraint-rm node.role==worker --dns-rm 10.0.0.1"),
        [""; 0]
    );
    assert_eq!(told("--label-rm A --mount-rm /c/d --constraint-rm node.role==manager --dns-rm 10.0.0.2").len(), 4);
    assert_eq!(told("--env-rm KEY=secret"), ["--env-rm KEY removes nothing: the service does not have it"]);
}

#[test]
fn userns_host_can_be_set_and_removed() {
    let shares = |spec: &ServiceSpec| spec.task.container.privileges.shares_users;
    let spec = created("--userns host");
    assert!(shares(&spec) && shares(&update(&spec, "--force").unwrap()));
    assert!(!shares(&update(&spec, "--userns=").unwrap()));
    assert!(update(&spec, "--userns private").is_err());
}

#[test]
fn ports_on_single_addresses_are_added_and_replace_those_on_all_addresses() {
    let texts = |spec: &ServiceSpec| spec.endpoint.ports.iter().map(ToString::to_string).collect::<Vec<_>>();
    let old = created("-p 127.0.0.1:8080:80 -p [::1]:9090:90/sctp");
    assert_eq!(texts(&old), ["127.0.0.1:8080:80/tcp", "[::1]:9090:90/sctp"]);
    let both = update(&old, "--publish-add [::1]:8080:80").unwrap();
    assert_eq!(texts(&both), ["127.0.0.1:8080:80/tcp", "[::1]:9090:90/sctp", "[::1]:8080:80/tcp"]);
    let all = update(&both, "--publish-add 8080:80 --publish-rm 90/sctp").unwrap();
    assert_eq!(texts(&all), ["8080:80/tcp"]);
    let one = update(&all, "--publish-add 127.0.0.1:8080:80").unwrap();
    assert_eq!(texts(&one), ["127.0.0.1:8080:80/tcp"]);
    let error = update(&one, "--publish-add 0.0.0.0:8080:81").unwrap_err().to_string();
    assert!(error.contains("the service already publishes this port as 127.0.0.1:8080:80/tcp"), "{error}");
}

#[test]
fn balance_options_are_set_one_by_one() {
    let balance = |by_client, prefers_local| Balance { by_client, prefers_local, ignores_sites: false };
    let spec = created("--endpoint-affinity client-ip");
    assert_eq!(spec.endpoint.balance, balance(true, false));
    let spec = update(&spec, "--endpoint-prefer local").unwrap();
    assert_eq!(spec.endpoint.balance, balance(true, true));
    let spec = update(&spec, "--endpoint-affinity none").unwrap();
    assert_eq!(spec.endpoint.balance, balance(false, true));
    let spec = update(&spec, "--endpoint-prefer any").unwrap();
    assert_eq!(spec.endpoint.balance, Balance { ignores_sites: true, ..balance(false, false) });
    for (flags, part) in [
        ("--endpoint-affinity cookie nginx", "invalid --endpoint-affinity \"cookie\": unknown endpoint affinity"),
        ("--endpoint-prefer near nginx", "allowed: any, "),
        ("--endpoint-mode dnsrr --endpoint-prefer local nginx", "invalid endpoint-prefer: with endpoint-mode dnsrr"),
    ] {
        let error = create(flags).unwrap_err().to_string();
        assert!(error.contains(part), "{flags}: {error}");
    }
}

#[test]
fn privileges_can_be_dropped_and_restored() {
    let spec = created("--no-new-privileges");
    assert!(spec.task.container.privileges.no_new_privileges);
    assert!(update(&spec, "--no-healthcheck").unwrap().task.container.privileges.no_new_privileges);
    assert!(!update(&spec, "--no-new-privileges=false").unwrap().task.container.privileges.no_new_privileges);
}

#[test]
fn updating_a_setting_keeps_related_settings() {
    let old = created("--update-delay 1s --update-order start-first --health-cmd x --health-interval 5s");
    let new = update(&old, "--update-parallelism 4 --health-retries 9").unwrap();
    let config = new.update.unwrap();
    assert_eq!((config.parallelism, config.delay, config.order), (4, Duration::from_secs(1), UpdateOrder::StartFirst));
    let health = new.task.container.healthcheck.unwrap();
    assert_eq!((health.test[1].as_str(), health.interval, health.retries), ("x", Some(Duration::from_secs(5)), 9));
    let off = update(&old, "--no-healthcheck").unwrap();
    assert!(off.task.container.healthcheck.unwrap().is_disabled());
    assert!(update(&old, "--no-healthcheck --health-cmd y").is_err());
}

#[test]
fn networks_are_added_once_and_removing_an_absent_one_is_no_error() {
    let old = created("--network frontid");
    assert!(update(&old, "--network-add front").unwrap_err().to_string().contains("already"));
    let line = "--network-rm back --secret-rm gone --config-rm gone";
    assert_eq!(update(&old, line).unwrap(), old);
    let Command::Service(Lazy(service)) = command(&format!("rswarm service update {line} web")) else { panic!() };
    let Service::Update(Lazy(args)) = *service else { panic!() };
    assert_eq!(super::removes_nothing(&args, &old, &|_| None).len(), 3);
}

#[test]
fn networks_are_read_with_gateways_and_ranges_in_their_subnets() {
    let network = |flags: &str| {
        let Command::Network(Lazy(args::network::Network::Create(args))) =
            command(&format!("rswarm network create {flags}"))
        else {
            panic!()
        };
        network_spec(&args)
    };
    let spec = network(
        "-d overlay --subnet 10.1.0.0/24,10.2.0.0/24 --gateway 10.2.0.254 --ip-range 10.1.0.128/25 --opt \
         com.docker.network.driver.mtu=1400 --internal --attachable --label a=b net",
    )
    .unwrap();
    assert_eq!(spec.ipam.subnets[1].gateway.unwrap().to_string(), "10.2.0.254");
    assert_eq!(spec.ipam.subnets[0].range.unwrap().to_string(), "10.1.0.128/25");
    assert!(spec.internal && spec.attachable && !spec.ingress && !spec.ipv6);
    assert_eq!(network("net").unwrap().driver, rswarm_types::spec::NetworkDriver::Bridge);
    let lan = "-d Macvlan --subnet 192.0.2.0/24 --gateway 192.0.2.254 -o parent=eth0.7 -o macvlan_mode=vepa --scope local net";
    assert_eq!(network(lan).unwrap().parent().unwrap().vlan(), Some(("eth0", 7)));
    let spec = network(
        "-d overlay --ipv6 --subnet 10.1.0.0/24 --subnet fd00:1::/64 --subnet fd00:2::/64 --gateway fd00:2::9 \
         --ip-range fd00:1::5:0/112 --aux-address router=fd00:1::7 --aux-address router=10.1.0.7,dns=10.1.0.8 net",
    )
    .unwrap();
    let [four, one, two] = &spec.ipam.subnets[..] else { panic!("{spec:?}") };
    assert!(spec.ipv6 && one.gateway.is_none() && two.range.is_none());
    assert_eq!(two.gateway.unwrap().to_string(), "fd00:2::9");
    assert_eq!(one.range.unwrap().to_string(), "fd00:1::5:0/112");
    assert_eq!(one.aux_addresses["router"].to_string(), "fd00:1::7");
    assert_eq!(four.aux_addresses.values().map(ToString::to_string).collect::<Vec<_>>(), ["10.1.0.8", "10.1.0.7"]);
    for (flags, part) in [
        ("-d ipvlan net", "\"ipvlan\": must be bridge, macvlan or overlay"),
        ("-d macvlan --subnet 192.0.2.0/24 net", "needs a parent interface of this host: --opt parent=eth0"),
        ("-d macvlan --opt parent=eth0 net", "needs the subnet of its parent's LAN: --subnet"),
        (
            "--opt com.docker.network.bridge.name=br7 net",
            "com.docker.network.bridge.name\" is not supported: the bridge",
        ),
        ("--opt encrypted net", "a bridge network cannot be encrypted"),
        ("--scope swarm net", "networks of driver bridge have the scope local"),
        ("-d overlay --subnet fd00::/64 net", "invalid subnet \"fd00::/64\": the network does not use IPv6"),
        ("-d overlay --ipv6=false --subnet fd00::/64 net", "add --ipv6"),
        ("-d overlay --ipv6 --subnet fd00::/120 net", "must have a prefix length of 48-112"),
        ("-d overlay --subnet 10.0.0.1 net", "invalid --subnet \"10.0.0.1\": not a subnet"),
        ("-d overlay --gateway x net", "invalid --gateway \"x\": not an address"),
        ("-d overlay --ipv6 --subnet fd00::/64 --gateway fd00::1,fd00::2 net", "already has a gateway"),
        (
            "-d overlay --subnet 10.0.0.0/24 --aux-address r=10.1.0.1 net",
            "\"r=10.1.0.1\": it is in none of the --subnet values",
        ),
        ("-d overlay --subnet 10.0.0.0/24 --aux-address r=x net", "address is \"x\""),
        (
            "-d overlay --subnet 10.0.0.0/24 --aux-address r=10.0.0.1 net",
            "invalid aux-address \"r=10.0.0.1\": this is the address of the gateway",
        ),
        (
            "-d overlay --subnet 10.0.0.0/24 --aux-address r=10.0.0.5,r=10.0.0.6 net",
            "already has an address with this name",
        ),
        ("-d overlay --gateway 10.0.0.1 net", "it is in none of the --subnet values"),
        ("-d overlay --scope local net", "--scope"),
        ("-d overlay --ipv4=false net", "--ipv4=false"),
        ("--config-only --internal net", "a configuration contains only subnets, options and labels"),
        ("-d overlay --config-from conf net", "overlay networks have the same settings on all nodes"),
        ("-d macvlan --config-from conf --subnet 10.0.0.0/24 net", "come from this configuration"),
        ("-d macvlan --scope swarm net", "--scope"),
    ] {
        let error = network(flags).unwrap_err().to_string();
        assert!(error.contains(part), "{flags}: {error}");
    }
}

#[test]
fn init_reads_the_clusters_settings() {
    let init = |flags: &str| {
        let Command::Init(args) = command(&format!("rswarm init {flags}")) else { panic!() };
        cluster_spec(&args)
    };
    assert_eq!(init("").unwrap(), (ClusterSpec::default(), None));
    let (spec, _) = init(
        "--data-path-port 7000 --encrypted-port 7001 --default-addr-pool 10.20.0.0/16 --default-addr-pool-mask-length 26 --cert-expiry 48h \
         --task-history-limit -1 --snapshot-interval 500",
    )
    .unwrap();
    assert_eq!((spec.data_path_port, spec.encrypted_port), (7000, 7001));
    assert_eq!((spec.subnet_bits, spec.task_history_limit), (26, -1));
    assert_eq!(spec.cert_expiry, Duration::from_secs(48 * 3600));
    let pools = |flags: &str| {
        let (spec, _) = init(flags).unwrap();
        spec.address_pools.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(pools("--default-addr-pool fd00:5::/48"), ["10.0.0.0/8", "fd00:5::/48"], "that of IPv4 stays");
    assert_eq!(
        pools("--default-addr-pool fd00:5::/48,10.20.0.0/16 --default-addr-pool 10.30.0.0/16"),
        ["fd00:5::/48", "10.20.0.0/16", "10.30.0.0/16"]
    );
    for (flags, part) in [
        ("--default-addr-pool fd00::/65", "\"fd00::/65\": the pool is smaller than one subnet (/64)"),
        ("--cert-expiry 1m", "cert"),
        ("--default-addr-pool x", "--default-addr-pool \"x\""),
        ("--availability gone", "--availability \"gone\""),
        ("--max-snapshots 1", "--max-snapshots"),
        ("--external-ca protocol=cfssl,url=https://x", "--external-ca is not supported"),
        ("--dispatcher-heartbeat 100ms", "invalid dispatcher-heartbeat \"100ms\": must be 500ms to 1h0m0s"),
    ] {
        let error = init(flags).unwrap_err().to_string();
        assert!(error.contains(part), "{flags}: {error}");
    }
}

#[test]
fn an_existing_cluster_applies_or_refuses_every_flag_of_init() {
    let now = ClusterSpec::default();
    let settings = [
        ("data-path-port", "7000", false),
        ("encrypted-port", "7001", false),
        ("default-addr-pool", "10.20.0.0/16", false),
        ("default-addr-pool-mask-length", "26", false),
        ("cert-expiry", "48h", true),
        ("dispatcher-heartbeat", "5s", true),
        ("task-history-limit", "3", true),
        ("auto-rebalance", "10", true),
        ("snapshot-interval", "500", true),
        ("autolock", "true", true),
    ];
    for (flag, value, may_change) in settings {
        let Command::Init(args) = command(&format!("rswarm init --force-new-cluster --{flag}={value}")) else {
            panic!()
        };
        let (spec, given) = (cluster_spec(&args).unwrap().0, given_settings(&args));
        assert_eq!(given, [flag]);
        match now.with_given(&spec, &given) {
            Ok(next) => assert!(may_change && next == spec, "{flag}"),
            Err(refused) => assert!(!may_change && refused[0].field == flag, "{flag}"),
        }
        assert_eq!(spec.with_given(&spec, &given), Ok(spec), "--{flag} with the value that the cluster has");
    }
    // These flags are not cluster settings, or none of their allowed values changes a setting.
    let others = [
        "advertise-addr",
        "listen-addr",
        "data-path-addr",
        "site",
        "availability",
        "force-new-cluster",
        "force",
        "max-snapshots",
        "external-ca",
        "help",
    ];
    let tree = args::command();
    for flag in tree.find_subcommand("init").unwrap().get_arguments().filter_map(|arg| arg.get_long()) {
        let is_setting = settings.iter().any(|(name, ..)| *name == flag);
        assert!(is_setting || others.contains(&flag), "--{flag} is ignored by --force-new-cluster");
    }
}

#[test]
fn nodes_are_changed_field_by_field() {
    let change = |flags: &str, spec: &mut NodeSpec| {
        let Command::Node(Lazy(args::node::Node::Update(args))) = command(&format!("rswarm node update {flags} n1"))
        else {
            panic!()
        };
        change_node(&args, spec)
    };
    let mut spec = NodeSpec { labels: [("a".to_owned(), "1".to_owned())].into(), ..NodeSpec::default() };
    change("--availability drain --role manager --control read --label-add b=2 --label-rm a", &mut spec).unwrap();
    assert_eq!((spec.availability, spec.role, spec.control), (Availability::Drain, Role::Manager, Control::Read));
    assert_eq!(spec.labels.keys().collect::<Vec<_>>(), ["b"]);
    let error = change("--availability gone --label-rm zz", &mut spec).unwrap_err().to_string();
    assert!(error.contains("active, pause, drain") && error.contains("no such label"), "{error}");
}

#[test]
fn a_service_says_how_long_it_waits_for_its_volumes() {
    let wait = |spec: &ServiceSpec| spec.task.placement.volume_wait;
    assert_eq!(wait(&created("")), None);
    let hour = created("--volume-wait 1h");
    assert_eq!(wait(&hour), Some(Duration::from_secs(3_600)));
    assert_eq!(wait(&update(&hour, "--replicas 2").unwrap()), wait(&hour), "what is not named stays");
    assert_eq!(wait(&update(&hour, "--volume-wait forever").unwrap()), Some(FOREVER));
    assert_eq!(wait(&update(&hour, "--volume-wait ''").unwrap()), None);
    let error = create("--name web --volume-wait always nginx").unwrap_err().to_string();
    assert!(error.contains("invalid --volume-wait \"always\"") && error.contains("allowed: forever, or"), "{error}");
}

#[test]
fn replicas_only_set_the_first_number_of_a_service_that_scales_automatically() {
    let web = created("--replicas 3 --autoscale min=2,max=10,cpu=70");
    assert_eq!(web.autoscaled().map(|(autoscale, tasks)| (autoscale.max, tasks)), Some((10, 3)));
    assert_eq!(update(&web, "--force").unwrap().autoscale, web.autoscale);
    let error = update(&web, "--replicas 5").unwrap_err().to_string();
    assert!(error.contains("invalid --replicas: service \"web\" scales automatically from 2 to 10"), "{error}");
    let fixed = update(&web, "--autoscale none --replicas 5").unwrap();
    assert_eq!((fixed.autoscale, fixed.mode), (None, ServiceMode::Replicated { replicas: 5 }));
    let asleep = created("--replicas 0 --domain a.example.com --autoscale min=0,idle=1m");
    assert_eq!(update(&asleep, "--autoscale none").unwrap().mode, ServiceMode::Replicated { replicas: 1 });
}

#[test]
fn a_stateful_service_has_volumes_for_each_replica_and_keeps_those_that_it_has() {
    let sources = |spec: &ServiceSpec| -> Vec<String> {
        spec.task.container.mounts.iter().map(|mount| mount.source.clone()).collect()
    };
    let db = created("--stateful --mount src=data,dst=/data");
    assert_eq!(sources(&db), ["data-{{.Task.Slot}}"]);
    assert!(db.is_stateful && db.task.container.hostname == "web-{{.Task.Slot}}");
    let more = update(&db, "--mount-add src=log,dst=/log").unwrap();
    assert_eq!(sources(&more), ["data-{{.Task.Slot}}", "log-{{.Task.Slot}}"]);
    let old = created("--mount src=data,dst=/data");
    let now = update(&old, "--stateful").unwrap();
    assert!(now.is_stateful && sources(&now) == ["data"], "{:?}", sources(&now));
    let parallel = update(&db, "--parallel-start").unwrap();
    assert!(parallel.starts_in_parallel && !update(&parallel, "--stateful=false").unwrap().starts_in_parallel);
    assert!(update(&db, "--stateful=false --parallel-start").is_err());
    assert!(!update(&db, "--stateful=false").unwrap().is_stateful);
    let error = create("--name web --stateful --mode global nginx").unwrap_err().to_string();
    assert!(error.contains("invalid stateful: this service is global"), "{error}");
}

#[test]
fn devices_are_set_by_name_and_new_gpus_replace_the_old_ones() {
    let spec = created("--device a.com/b=c --device /dev/fuse --gpus 2");
    assert_eq!(spec.task.container.devices, ["a.com/b=c", "/dev/fuse"]);
    assert_eq!(spec.task.generic_resources["nvidia.com/gpu"], 2);
    let spec = update(&spec, "--gpus all --device-rm /dev/fuse --device-add a.com/b=d").unwrap();
    assert_eq!(spec.task.container.devices, ["a.com/b=c", "a.com/b=d", "nvidia.com/gpu=all"]);
    assert!(spec.task.generic_resources.is_empty());
    assert_eq!(update(&spec, "--gpus ''").unwrap().task.container.devices, ["a.com/b=c", "a.com/b=d"]);
    assert!(created("--isolation default") == created(""));
    let error = create("--name web --device gpu --isolation hyperv nginx").unwrap_err().to_string();
    assert!(error.contains("invalid device \"gpu\"") && error.contains("allowed: default"), "{error}");
}

#[test]
fn the_clusters_settings_are_changed_one_by_one() {
    let change = |flags: &str, spec: &mut ClusterSpec| {
        let Command::Swarm(Lazy(args::cluster::Swarm::Update(args))) = command(&format!("rswarm swarm update {flags}"))
        else {
            panic!()
        };
        change_cluster(&args, spec, &Surroundings { env: &|_| None, read: &crate::files::read_text })
    };
    let mut spec = ClusterSpec { task_history_limit: 9, ..ClusterSpec::default() };
    change("--dispatcher-heartbeat 5s", &mut spec).unwrap();
    assert_eq!((spec.heartbeat, spec.task_history_limit), (Some(Duration::from_secs(5)), 9));
    change("--task-history-limit -1 --cert-expiry 48h", &mut spec).unwrap();
    assert_eq!((spec.task_history_limit, spec.cert_expiry.as_secs()), (-1, 48 * 3_600));
    assert_eq!(spec.heartbeat, Some(Duration::from_secs(5)));
    change("--auto-rebalance 10", &mut spec).unwrap();
    assert_eq!((spec.moves_per_hour, spec.task_history_limit), (10, -1));
    change("--dispatcher-heartbeat 0", &mut spec).unwrap();
    assert_eq!(spec.heartbeat, None, "the default, as Docker has it");
    for (flags, is_on) in [("--autolock", true), ("--auto-rebalance 1", true), ("--autolock=false", false)] {
        change(flags, &mut spec).unwrap();
        assert_eq!(spec.autolock, is_on, "{flags}");
    }
    assert!(change("--notify hook --notify-format ntfy --notify-ignore disk-slow,kept-copy", &mut spec).unwrap());
    assert!(!change("--notify-test", &mut spec).unwrap(), "a test changes no setting");
    assert_eq!(
        (spec.notify.secret.as_str(), spec.notify.format.name(), spec.notify.ignored.len()),
        ("hook", "ntfy", 2)
    );
    change("--notify= --notify-ignore= --notify-after 5m", &mut spec).unwrap();
    assert!(spec.notify.secret.is_empty() && spec.notify.ignored.is_empty() && spec.notify.delay().as_secs() == 300);
    for (flags, part) in [
        ("", "nothing to change"),
        ("--dispatcher-heartbeat 2h", "invalid dispatcher-heartbeat \"2h0m0s\": must be 500ms to 1h0m0s"),
        ("--dispatcher-heartbeat soon", "--dispatcher-heartbeat \"soon\""),
        ("--snapshot-interval 5", "--snapshot-interval is not supported"),
        ("--notify-ignore disk-slow,node-dwn", "did you mean \"node-down\"?"),
        ("--notify-ignore everything", "--notify-ignore \"everything\": no finding has this code"),
    ] {
        let error = change(flags, &mut spec).unwrap_err().to_string();
        assert!(error.contains(part), "{flags}: {error}");
    }
}
