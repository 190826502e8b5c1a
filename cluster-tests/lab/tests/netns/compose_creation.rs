//! What happens to a project's containers before their start.

use rswarm_lab::cluster::{BUSYBOX, Cluster};

use super::prepare::Project;

const DOCKER: &str = "docker -H unix:///run/rswarm/docker.sock";

#[test]
fn containers_are_created_before_they_start() {
    let cluster = Cluster::new(1, 0);
    create_makes_containers(&cluster);
    a_start_leaves_the_owner_of_an_empty_volume(&cluster);
    pre_start_runs_once_before_its_service(&cluster);
    a_service_joins_the_network_of_another_project(&cluster);
    followed_logs_include_a_later_service(&cluster);
    an_update_adds_a_volume_that_its_hook_prepares(&cluster);
}

fn create_makes_containers(cluster: &Cluster) {
    let rest = "  side: {<<: *base, network_mode: 'service:web'}\nvolumes: {tools: {}}";
    let shop = Project::new(cluster, "shop", "volumes: ['tools:/usr/bin']", rest);
    let states = "rswarm compose ps -a --format '{{.Service}} {{.State}}'";
    shop.says(&format!("rswarm compose create; {states}"), "side created\nweb created\n");
    shop.says(&format!("{DOCKER} inspect -f '{{{{.State.Status}}}}' shop-side-1 shop-web-1"), "created\ncreated\n");
    shop.says(&format!("rswarm run --rm -v shop_tools:/found {BUSYBOX} ls /found"), "busybox");
    shop.says(&format!("{DOCKER} run --rm --volumes-from shop-web-1 {BUSYBOX} grep bin /proc/mounts"), "/usr/bin");
    let id =
        shop.says("echo copied >note; rswarm compose cp note web:/ >/dev/null 2>&1; rswarm compose ps -aq web", "");
    shop.says(
        "rswarm compose up -d; rswarm compose exec -T web cat /note; rswarm compose ps -q web",
        &format!("copied\n{id}"),
    );
    shop.says(
        &format!("sed -i 's/volumes: \\[/user: nobody, &/' compose.yml; rswarm compose create; {states}"),
        "web created",
    );
    shop.says("rswarm compose start; rswarm compose exec -T web id -un; rswarm compose down -v", "nobody");
}

fn a_start_leaves_the_owner_of_an_empty_volume(cluster: &Cluster) {
    let keys = "volumes: ['data:/tmp'], depends_on: {fix: {condition: service_completed_successfully}}";
    let rest = "  fix: {<<: *base, command: chown 1234 /volume, volumes: ['data:/volume']}\nvolumes: {data: {}}";
    let wiki = Project::new(cluster, "wiki", keys, rest);
    for start in ["up -d", "restart web", "stop; rswarm compose start web"] {
        wiki.says(
            &format!("rswarm compose {start}; rswarm compose exec -T web stat -c 'owner %u.' /tmp"),
            "owner 1234.",
        );
    }
    wiki.says(
        &format!("rswarm compose down; rswarm create --name app -v wiki_data:/tmp {BUSYBOX} stat -c %u. /tmp"),
        "",
    );
    wiki.says(
        &format!("rswarm run --rm -v wiki_data:/v {BUSYBOX} chown 55 /v; rswarm start -a app; rswarm rm app"),
        "55.",
    );
}

fn pre_start_runs_once_before_its_service(cluster: &Cluster) {
    let hook = |word: &str| format!("{{command: [sh, -c, 'echo {word} >>/unnamed/log; exit ${{CODE:-0}}']}}");
    let keys = format!("volumes: [/unnamed], pre_start: [{}, {}]", hook("one"), hook("two"));
    let blog = Project::new(cluster, "blog", &keys, "");
    let log_after =
        |line: &str| blog.says(&format!("({line}) >/dev/null; rswarm compose exec -T web cat /unnamed/log"), "");
    let count = |line: &str| log_after(&format!("{line} 2>&1")).matches("one\ntwo\n").count();
    assert_eq!(count("rswarm compose up -d"), 1);
    for line in ["up -d", "start", "restart", "run --rm web true"] {
        assert_eq!(count(&format!("rswarm compose {line}")), 1, "{line}");
    }
    for (line, runs) in [("start", 2), ("up -d", 3)] {
        assert_eq!(count(&format!("rswarm compose stop 2>&1; rswarm compose {line}")), runs, "{line}");
    }
    assert_eq!(blog.says("rswarm compose ps -a --services; rswarm compose config --services", ""), "web\nweb\n");
    blog.refuses("rswarm compose down; CODE=17 rswarm compose up -d", "17");
    blog.says("rswarm compose ps -a --format '{{.State}}'; rswarm compose down -v", "created");
    assert_eq!(blog.says("rswarm service ls -q", ""), "");
}

fn a_service_joins_the_network_of_another_project(cluster: &Cluster) {
    let keys = "container_name: tunnel, networks: {default: {interface_name: out0, gw_priority: 1}}";
    let vpn = Project::new(cluster, "vpn", keys, "");
    let guest = Project::new(cluster, "guest", "network_mode: 'container:tunnel'", "");
    guest.refuses("rswarm compose up -d", "cannot join the network of container tunnel");
    let routes = vpn.says("rswarm compose up -d >/dev/null 2>&1; rswarm compose exec -T web ip route", "dev out0");
    assert!(routes.lines().any(|route| route.starts_with("default") && route.contains("out0")), "{routes}");
    guest.says("rswarm compose up -d; rswarm compose exec -T web ip route", &routes);
}

fn followed_logs_include_a_later_service(cluster: &Cluster) {
    let talks = |word: &str| format!("command: sh -c 'echo {word}; exec sleep 999'");
    let chat = Project::new(cluster, "chat", &talks("first"), &format!("  late: {{<<: *base, {}}}", talks("second")));
    let script = "rswarm compose up -d web; rswarm compose logs -f >log & trap \"kill $!\" EXIT
        until grep -qs first log; do sleep 0.1; done; rswarm compose up -d
        until grep -q second log; do sleep 0.1; done; echo lines $(wc -l <log).";
    chat.says(script, "lines 2.");
}

fn an_update_adds_a_volume_that_its_hook_prepares(cluster: &Cluster) {
    Project::new(cluster, "mail", "init: true", "").says("rswarm compose up -d", "");
    let keys = "volumes: ['spool:/tmp'], pre_start: [{command: chown 1234 /tmp}]";
    let mail = Project::new(cluster, "mail", keys, "volumes: {spool: {}}");
    mail.says("rswarm compose up -d; rswarm compose exec -T web stat -c 'owner %u.' /tmp", "owner 1234.");
}
