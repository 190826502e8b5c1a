use super::*;
use crate::parse::{parse_mount, parse_publish, parse_tmpfs, parse_ulimit};
use crate::spec::Mount;

/// Returns a service of the stack `shop` with settings of the form `FLAG VALUE`.
fn spec(flags: &[&str]) -> ServiceSpec {
    let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
    let mut spec = ServiceSpec { name: "shop_web".into(), labels, ..ServiceSpec::default() };
    for flag in flags {
        let (flag, value) = flag.split_once(' ').unwrap();
        let pair = || value.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        let container = &mut spec.task.container;
        match flag {
            "name" => spec.name = value.into(),
            "label" => spec.labels.extend(pair()),
            "traefik" => spec.labels.extend(pair().map(|(key, value)| (format!("traefik.http.{key}"), value))),
            "domain" => crate::edge::domain::add(&mut spec.labels, value),
            "container-label" => container.labels.extend(pair()),
            "mount" => container.mounts.push(parse_mount(value).unwrap()),
            "volume" => container.mounts.push(Mount { source: value.into(), target: "/v".into(), ..Mount::default() }),
            "tmpfs" => {
                let mut mount = parse_tmpfs("/tmp").unwrap();
                mount.tmpfs.options.push(value.into());
                container.mounts.push(mount);
            }
            "cap" => container.cap_add.push(value.into()),
            "device" => container.devices.push(value.into()),
            "sysctl" => container.sysctls.extend(pair()),
            "ulimit" => container.ulimits.push(parse_ulimit(value).unwrap()),
            "security-opt" => assert!(container.privileges.take(value)),
            "userns" => container.privileges.shares_users = true,
            "oom" => container.oom_score_adj = value.parse().unwrap(),
            "generic" => spec.task.generic_resources.extend([(value.to_owned(), 1)]),
            "publish" => spec.endpoint.ports.extend(parse_publish(value).unwrap()),
            "log-driver" => spec.task.log_driver.get_or_insert_default().name = value.into(),
            "log-opt" => spec.task.log_driver.get_or_insert_default().options.extend(pair()),
            "constraint" => spec.task.placement.constraints.push(value.into()),
            "depends" => spec.depends_on.push(Dependency { service: value.into(), ..Dependency::default() }),
            "network-opt" => {
                let driver_opts = pair().into_iter().collect();
                spec.task.networks.push(NetworkAttachment { driver_opts, ..NetworkAttachment::default() });
            }
            _ => panic!("unknown flag {flag}"),
        }
    }
    spec
}

fn excesses(flags: &[&str], allowed: &[&str]) -> Vec<Excess> {
    let parse = |flag: &&str| {
        let (kind, value) = flag.split_once(' ').unwrap_or((flag, ""));
        Allowed::parse(kind, value).unwrap()
    };
    let allowed: Vec<Allowed> = allowed.iter().map(parse).collect();
    let mut review = Review::new("shop", &allowed);
    review.service(&spec(flags));
    review.excesses
}

#[test]
fn ordinary_settings_need_no_allowance() {
    let flags = [
        "volume shop_data",
        "volume shop_data-{{.Task.Slot}}",
        "mount dst=/cache",
        "mount src=shop_big,dst=/big,volume-driver=local,volume-opt=size=1g",
        "tmpfs uid=33",
        "cap NET_BIND_SERVICE",
        "sysctl net.ipv4.ip_unprivileged_port_start=0",
        "ulimit nofile=65536",
        "security-opt no-new-privileges",
        "oom 500",
        "publish 80",
        "log-opt max-size=10m",
        "constraint node.role == worker",
        "depends shop_db",
        "container-label com.docker.stack.namespace=shop",
    ];
    assert_eq!(excesses(&flags, &[]), []);
}

#[test]
fn a_refusal_names_the_allowance_that_lifts_it() {
    for (flag, allowance) in [
        ("volume blog_data", "volume blog_data"),
        ("volume shopdata", "volume shopdata"),
        ("mount src=shop_a,dst=/a,volume-driver=rexray", "volume shop_a,driver=rexray"),
        ("mount type=bind,src=/srv/a/,dst=/a", "bind /srv/a"),
        ("mount type=bind,src=/srv/a,dst=/a,readonly", "bind /srv/a:ro"),
        ("cap SYS_ADMIN", "cap SYS_ADMIN"),
        ("cap ALL", "cap ALL"),
        ("device /dev/sda:/dev/null", "device /dev/sda"),
        ("device nvidia.com/gpu=0", "device nvidia.com/gpu=0"),
        ("generic nvidia.com/gpu", "device nvidia.com/gpu"),
        ("sysctl net.core.somaxconn=1024", "sysctl net.core.somaxconn"),
        ("security-opt seccomp=unconfined", "security-opt seccomp=unconfined"),
        ("security-opt apparmor=unconfined", "security-opt apparmor=unconfined"),
        ("userns host", "security-opt userns=host"),
        ("oom -500", "security-opt oom-score-adj=-500"),
        ("ulimit rtprio=99", "ulimit rtprio"),
        ("publish 8080:80", "port 8080"),
        ("publish mode=host,published=22,target=22", "port 22"),
        ("domain A.example.org/api", "domain a.example.org"),
        ("traefik routers.shop_a.rule=Host(`a.org`)", "domain a.org"),
        ("traefik routers.shop_a.tls.domains[0].sans=a.org", "domain a.org"),
        ("container-label Traefik.HTTP.Routers.shop_a.Rule=Host(`a.org`)", "domain a.org"),
        ("log-driver syslog", "log-driver syslog"),
        ("constraint node.role != Worker", "managers"),
    ] {
        let advice: Vec<String> = excesses(&[flag], &[]).into_iter().map(|excess| excess.advice).collect();
        assert_eq!(advice, [format!("an admin can allow it: rswarm stack allow --{allowance} shop")], "{flag}");
        assert_eq!(excesses(&[flag], &[allowance]), [], "{flag}");
    }
}

#[test]
fn an_allowance_covers_no_more_than_it_says() {
    let host = "mount src=shop_a,dst=/a,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/srv";
    let other = "mount src=shop_a,dst=/a,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/";
    for (allowance, within, beyond) in [
        ("volume shop_a,type=none,o=bind,device=/srv", host, other),
        ("bind /srv", "mount type=bind,src=/srv,dst=/a,readonly", "mount type=bind,src=/srv/link,dst=/a"),
        ("bind /srv:ro", "mount type=bind,src=/srv,dst=/a,readonly", "mount type=bind,src=/srv,dst=/a"),
        ("port 8000-8099", "publish 8099:80", "publish 8100:80"),
        ("domain *.shop.org", "domain a.shop.org", "domain shop.org"),
        ("domain a.shop.org", "domain a.shop.org/api", "domain *.shop.org"),
        ("security-opt oom-score-adj=-500", "oom -100", "oom -501"),
        ("device nvidia.com/gpu", "device nvidia.com/gpu=1", "device amd.com/gpu=1"),
        ("device nvidia.com/gpu=0", "device nvidia.com/gpu=0", "device nvidia.com/gpu=all"),
        ("cap NET_ADMIN", "cap NET_ADMIN", "cap ALL"),
    ] {
        assert_eq!(excesses(&[within], &[allowance]), [], "{within}");
        assert_eq!(excesses(&[beyond], &[allowance]).len(), 1, "{beyond}");
    }
}

#[test]
fn settings_that_reach_outside_the_stack_are_refused() {
    for flag in [
        "name blog_web",
        "label com.docker.stack.namespace=blog",
        "container-label com.docker.stack.namespace=blog",
        "depends blog_db",
        "volume {{.Service.Name}}",
        "volume shop_{{index .Service.Labels \"path\"}}",
        "mount dst=/{{if .Task.Slot}}a{{end}}",
        "mount dst=/a,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/",
        "mount src=shop_a,dst=/a,volume-label=com.docker.stack.namespace=blog",
        "mount src=shop_a,dst=/a,volume-label=com.docker.volume.anonymous=",
        "mount type=bind,src=/srv/{{.Task.Slot}},dst=/a",
        "mount type=bind,src=/srv,dst=/a,readonly,bind-propagation=rshared",
        "mount type=bind,src=/srv,dst=/a,readonly,bind-recursive=writable",
        "tmpfs rbind",
        "tmpfs dev",
        "tmpfs size=1,dev",
        "log-opt syslog-address=unix:///tmp/log.sock",
        "network-opt rswarm.endpoint.addresses=10.0.0.2",
        "domain a.org,tls_default=true",
        "domain b.org,unknown=1",
        "domain a.org,forward_auth=http://a.org:1@b.org/",
        "label traefik.tcp.routers.shop_a.rule=HostSNI(`*`)",
        "label traefik.frontend.rule=Host:b.org",
        "traefik middlewares.auth.headers.framedeny=true",
        "traefik middlewares.shop_a.basicauth.usersfile=/users",
        "traefik middlewares.shop_a.chain.middlewares=shop_b,blog_key",
        "traefik middlewares.shop_a.forwardauth.tls.key=/key",
        "traefik middlewares.shop_a.plugin.any.option=1",
        "traefik routers.shop_a.middlewares=blog_key@swarm",
        "traefik routers.shop_a.service=api@internal",
        "traefik services.blog_web.loadbalancer.server.port=80",
        "traefik services.shop_a.loadbalancer.server.url=http://b.org",
    ] {
        assert_ne!(excesses(&[flag], &["bind /srv:ro", "domain a.org"]), [], "{flag}");
    }
}

#[test]
fn every_alternative_of_a_router_needs_an_allowed_host() {
    let passes =
        |rule: &str| excesses(&[&format!("traefik routers.shop_a.rule={rule}")], &["domain *.a.org"]).is_empty();
    for rule in [
        "Host(`x.a.org`, \"y.a.org\")",
        "PathPrefix(`/api`) && Host(`x.a.org`) || Host(`y.a.org`) && !Path(`/a`)",
        "(Host(`x.a.org`) || Host(`y.a.org`)) && (Path(`/a`) || Path(`/b`))",
    ] {
        assert!(passes(rule), "{rule}");
    }
    for rule in [
        "",
        "PathPrefix(`/`)",
        "!Host(`x.a.org`)",
        "Host(`x.a.org`, `b.org`)",
        "Host(`x.a.org`) && Path(`/a`) || Path(`/b`)",
        "(Host(`x.a.org`) || Path(`/b`)) && Path(`/a`)",
        "Host(`x.a.org`) || HostRegexp(`.+`)",
        "Host(`x.a.org`) Path(`/`)",
        "Host(`x.a.org`) && Path(\"/\\\")",
        "(((((((((Host(`x.a.org`))))))))))",
    ] {
        assert!(!passes(rule), "{rule}");
    }
}

#[test]
fn labels_report_the_objects_that_they_name() {
    let allowed = [Allowed::Domain("a.org".into())];
    let mut review = Review::new("shop", &allowed);
    review.service(&spec(&[
        "domain a.org,tls=cert,auth=users,forward_auth=http://auth:9091/check",
        "label traefik.enable=true",
        "traefik middlewares.shop_sso.forwardauth.address=https://sso.org/",
        "traefik routers.shop_a.middlewares=shop_sso@swarm, office@file",
        "traefik services.shop_a.loadbalancer.server.port=80",
    ]));
    let secret = |name: &str| Reference::Payload { kind: PayloadKind::Secret, id: PayloadId(0), name: name.into() };
    let (host, login) = (Reference::Host("a.org".into()), |host: &str| Reference::Login(host.into()));
    assert_eq!(review.excesses, []);
    assert_eq!(review.references, [host, secret("cert"), secret("users"), login("auth"), login("sso.org")]);
}

#[test]
fn a_new_network_is_an_overlay_with_an_automatic_subnet() {
    let count = |change: fn(&mut NetworkSpec)| {
        let mut network = NetworkSpec { name: "shop_back".into(), labels: spec(&[]).labels, ..NetworkSpec::default() };
        change(&mut network);
        let mut review = Review::new("shop", &[]);
        review.network(&network);
        review.excesses.len()
    };
    assert_eq!(count(|network| network.driver_opts.extend([(ENCRYPTED_OPTION.to_owned(), String::new())])), 0);
    assert_eq!(count(|network| network.name = "back".into()), 1);
    assert_eq!(count(|network| network.labels.clear()), 1);
    assert_eq!(count(|network| network.driver = NetworkDriver::Macvlan), 1);
    assert_eq!(count(|network| network.ingress = true), 1);
    assert_eq!(count(|network| network.config_from = "lan".into()), 1);
    assert_eq!(count(|network| network.ipam.subnets.push("10.9.0.0/24".parse::<ipnet::IpNet>().unwrap().into())), 1);
}
