//! The commands of `rswarm compose`, as the manuals of applications use them. They share one cluster.

use rswarm_lab::cluster::{BUSYBOX, Cluster};

use super::prepare::Project;

const DOCKER: &str = "docker -H unix:///run/rswarm/docker.sock";

#[test]
fn the_commands_of_a_projects_manual_work_unchanged() {
    let cluster = Cluster::new(1, 1);
    std::thread::scope(|scope| {
        for part in [
            a_project_is_installed_and_backed_up,
            stopped_services_stay_stopped,
            a_script_gets_the_result_of_a_job,
            a_deployer_has_only_its_stack,
            hooks_run_after_a_start_and_before_a_stop,
            a_failed_stop_hook_fails_the_command,
            a_container_on_a_bridge_keeps_its_address,
            a_container_has_its_own_addresses_in_the_lan,
            a_mac_address_gives_the_project_a_bridge,
            a_mounted_image_follows_its_build_to_every_node,
            a_sidecar_needs_its_main_service,
            each_replica_has_its_containers_name,
            a_created_container_takes_files_into_its_mounts,
            no_rollback_skips_a_hook_before_the_first_start,
        ] {
            let cluster = &cluster;
            scope.spawn(move || part(cluster));
        }
    });
}

fn a_project_is_installed_and_backed_up(cluster: &Cluster) {
    let rest = "  db: {<<: *base, container_name: shop_postgres, volumes: ['rows:/rows']}\nvolumes: {rows: {}}";
    let shop = Project::new(cluster, "shop", "depends_on: [db], volumes: ['rows:/rows'], ports: ['8080:80']", rest);
    shop.says("rswarm compose run --rm -e 'A={{x}}' web sh -c 'echo $A >/rows/a'", "");
    assert_eq!(shop.says("rswarm compose ps --services", ""), "db\n");
    shop.says("rswarm compose run --rm web sh -c 'exit 7' || echo code $?", "code 7");
    shop.refuses("rswarm compose run --rm web nosuch", "nosuch");
    shop.says("echo piped | rswarm compose run --rm -T web cat", "piped");

    shop.says("rswarm compose up -d; rswarm compose port web 80", ":8080");
    assert_eq!(shop.says("rswarm compose exec -T db cat /rows/a", ""), "{{x}}\n");
    shop.says(&format!("{DOCKER} exec shop_postgres cat /rows/a"), "{{x}}");
    shop.says(&format!("{DOCKER} ps --filter label=com.docker.compose.service=web"), "shop-web-1");
    shop.says("rswarm compose cp db:/rows/a dump; cat dump", "{{x}}");
    shop.says("rswarm compose ps --format json web", r#""State":"running""#);
    shop.says("rswarm compose ls", "running(2)");
    shop.says("rswarm compose link --prefix $PWD; bin/docker-compose config --services", "web\ndb");
    shop.says("bin/docker-compose __complete compose lo", "logs\n");
    shop.says("bin/docker-compose __complete exec d", "db\n:4");
    the_link_follows_dockers_context(&shop);
    shop.says(
        "sed \"s,'rows:/rows',,\" compose.yml >bare.yml; rswarm compose -f bare.yml run --rm --no-deps web true",
        "would lack its data",
    );
    shop.refuses("rswarm compose watch", "watch");

    shop.says("rswarm compose down; rswarm compose run --rm --no-deps web cat /rows/a", "{{x}}");
    shop.says("rswarm compose down -v; rswarm compose run --rm --no-deps web test ! -e /rows/a", "");
}

fn hooks_run_after_a_start_and_before_a_stop(cluster: &Cluster) {
    let post_start = "{command: sh -c 'echo $$WORD as $$(id -u) >>log; exit $$(cat code)', working_dir: /data, \
                      environment: {WORD: started}}";
    let keys = format!(
        "user: '7', volumes: ['./data:/data'], post_start: [{post_start}], pre_stop: [{{command: sh -c 'echo stops >>/data/log'}}]"
    );
    let hooks = Project::new(cluster, "hooks", &keys, "");
    hooks.says("mkdir -m 777 data; echo 0 >data/code; rswarm compose up -d; cat data/log", "started as 7\n");
    let log =
        hooks.says("rswarm compose restart >/dev/null 2>&1; rswarm compose stop >/dev/null 2>&1; cat data/log", "");
    assert_eq!(log, "started as 7\nstops\nstarted as 7\nstops\n");
    hooks.refuses("echo 3 >data/code; rswarm compose up -d", "post_start failed: the hook exited with 3");
    hooks.says("rswarm compose down", "");
}

fn a_failed_stop_hook_fails_the_command(cluster: &Cluster) {
    let keys =
        "stop_signal: SIGTERM, init: true, pre_stop: [{command: sh -c 'echo no disk; exit 4'}], secrets: [blank]";
    let dump = Project::new(cluster, "dump", keys, "secrets: {blank: {file: blank}}");
    assert_eq!(
        dump.says(": >blank; rswarm compose up -d 2>/dev/null; rswarm compose exec web cat /run/secrets/blank", ""),
        ""
    );
    let failure = "pre_stop failed: the hook exited with 4: no disk";
    dump.refuses("rswarm compose exec web touch /kept; echo new >blank; rswarm compose restart", failure);
    dump.says("rswarm compose exec web cat /kept /run/secrets/blank", "new");
    dump.refuses("rswarm compose down -t 0", failure);
    dump.says("rswarm compose start; rswarm compose kill; rswarm compose down", "Removing service dump_web");
}

fn a_container_has_its_own_addresses_in_the_lan(cluster: &Cluster) {
    let keys = "mac_address: '02:00:00:00:00:35', networks: {lan: {ipv4_address: 192.0.2.53}}, ports: ['5353:53']";
    let rest = "  other: {<<: *base, networks: {lan: {interface_name: lan0}, default: {interface_name: db0}}}\n\
                networks: {lan: {driver: macvlan, driver_opts: {parent: eth0}, ipam: {config: [{subnet: 192.0.2.0/24}]}}}";
    let dns = Project::new(cluster, "dns", keys, rest);
    for start in ["up -d", "up -d --force-recreate", "restart"] {
        let ask = "rswarm compose exec other sh -c 'ping -c 1 web; cat /proc/net/arp'";
        let said = dns.says(&format!("rswarm compose {start}; {ask}"), "from 192.0.2.53");
        assert!(said.contains("02:00:00:00:00:35"), "{start}: {said}");
    }
    // A repair must recognise both interfaces. Starting a container causes one.
    let interfaces =
        || dns.says("rswarm compose exec other cat /sys/class/net/lan0/ifindex /sys/class/net/db0/ifindex", "");
    let before = interfaces();
    dns.refuses("rswarm compose port web 53", "53");
    dns.says("rswarm compose run --rm web ping -c 1 192.0.2.53", "from 192.0.2.53");
    assert_eq!(interfaces(), before);
    dns.refuses("sed -i s,0/24,0/25, compose.yml; rswarm compose up -d", "run rswarm down first");
    dns.says("rswarm compose down; rswarm compose up -d; rswarm compose down", "");
    dns.refuses("rswarm network inspect dns_lan", "dns_lan");
}

fn a_mac_address_gives_the_project_a_bridge(cluster: &Cluster) {
    let app = Project::new(cluster, "licensed", "mac_address: '02:00:00:00:00:36'", "  other: {<<: *base}");
    let ask = "rswarm compose exec other sh -c 'ping -c 1 web; cat /proc/net/arp'";
    app.says("rswarm compose run --rm web ip link", "02:00:00:00:00:36");
    app.says(&format!("rswarm compose up -d; {ask}"), "02:00:00:00:00:36");
    assert!(!app.says("rswarm compose run --rm web ip link", "eth0").contains("02:00:00:00:00:36"));

    // A guest keeps the old namespace, in which the address must not answer any longer.
    let guest = Project::new(cluster, "guest", "network_mode: 'container:licensed-web-1'", "");
    guest.says("rswarm compose up -d", "");
    app.says("rswarm compose restart web", "");
    assert!(!guest.says("rswarm compose exec web ip link; rswarm compose down", "lo").contains("02:00:00:00:00:36"));
    app.says("rswarm compose down", "");
    app.refuses("rswarm network inspect licensed_default", "licensed_default");
}

fn a_mounted_image_follows_its_build_to_every_node(cluster: &Cluster) {
    let keys = "volumes: [{type: image, source: 'model:1', target: /model, image: {subpath: weights}}], \
                deploy: {placement: {constraints: [node.role == worker]}}";
    let chat = Project::new(cluster, "chat", keys, "  model: {image: 'model:1', build: ., scale: 0}");
    let with = |text: &str| {
        let build =
            format!("echo {text} >w; printf 'FROM scratch\\nCOPY w /weights/' >Dockerfile; rswarm compose build");
        chat.says(&format!("{build}; rswarm compose up -d"), "");
        assert_eq!(chat.says("rswarm compose exec web cat /model/w", ""), format!("{text}\n"));
        chat.says("rswarm compose ps -q web", "")
    };
    let first = with("one");
    assert_eq!(with("one"), first);
    assert_ne!(with("two"), first);
    chat.says("rswarm stack rollback chat; rswarm compose up -d", "was rolled back");
    assert_eq!(chat.says("rswarm compose exec web cat /model/w", ""), "one\n");
    chat.refuses("rswarm compose exec web touch /model/x", "Read-only");

    let run = format!("rswarm run -d --name reader --mount type=image,src=lone:1,dst=/model {BUSYBOX} sleep 999");
    chat.says(&format!("echo three >w; rswarm build -t lone:1 .; {run}"), "");
    chat.refuses("rswarm rmi lone:1", "container");
    chat.says("rswarm tag model:1 lone:1; rswarm image prune -f; rswarm exec reader cat /model/weights/w", "three");
    chat.says("rswarm rm -f reader; rswarm compose down", "");
}

fn each_replica_has_its_containers_name(cluster: &Cluster) {
    let check = "for n in 1 2; do wget -qO- peers-web-$$n/hostname || exit; done >/tmp/all; test $$(sort -u /tmp/all | wc -l) = 2";
    let keys =
        format!("command: httpd -f -h /etc, scale: 2, healthcheck: {{test: '{check}', interval: 1s, retries: 60}}");
    Project::new(cluster, "peers", &keys, "").says("rswarm compose up -d --wait; rswarm compose down", "");
}

fn a_created_container_takes_files_into_its_mounts(cluster: &Cluster) {
    let seed = Project::new(cluster, "seed", "volumes: ['rows:/rows', './files:/files']", "volumes: {rows: {}}");
    let copy = "echo row >a; rswarm compose create; rswarm compose cp a web:/rows; rswarm compose cp a web:/files/";
    seed.says(&format!("{copy}; rswarm compose start; rswarm compose exec web cat /rows/a /files/a"), "row\nrow\n");
    seed.says("rswarm compose down -v", "");
}

fn no_rollback_skips_a_hook_before_the_first_start(cluster: &Cluster) {
    let gate = Project::new(cluster, "gate", "environment: [V], pre_start: [{command: 'false'}]", "");
    for command in ["V=1 rswarm compose up -d", "V=2 rswarm compose up -d", "rswarm stack rollback gate"] {
        gate.refuses(command, "pre_start");
    }
    assert_eq!(gate.says("rswarm compose ps -q web", ""), "");
    gate.says("rswarm compose down", "");
}

fn a_sidecar_needs_its_main_service(cluster: &Cluster) {
    let vpn = Project::new(cluster, "vpn", "network_mode: 'service:tunnel'", "  tunnel: *base");
    vpn.refuses("rswarm compose up -d --no-deps web", "tunnel, which has no container");
    vpn.says("rswarm compose up -d; rswarm compose up -d --no-deps web; rswarm compose stop tunnel", "");
    vpn.refuses("rswarm compose up -d --no-deps web", "tunnel, which is stopped");
    vpn.refuses("echo | rswarm compose run --rm --tty tunnel true", "not a TTY");
    vpn.says("rswarm compose down", "");
}

fn a_container_on_a_bridge_keeps_its_address(cluster: &Cluster) {
    let app = Project::new(cluster, "app", "init: true", "networks: {default: {name: proxy, external: true}}");
    let address = |start: &str| {
        app.says(start, "");
        app.says("rswarm compose exec -T web hostname -i", "172.")
    };
    let first = address("rswarm network create proxy; rswarm compose up -d");
    for again in
        ["rswarm compose restart", "rswarm compose up -d --force-recreate", "rswarm compose down; rswarm compose up -d"]
    {
        assert_eq!(address(again), first, "{again}");
    }
    let fixed = format!("{}.99", first.rsplit_once('.').map_or("", |(network, _)| network));
    let edit = format!("sed -i 's/init: true/networks: {{default: {{ipv4_address: {fixed}}}}}/' compose.yml");
    assert_eq!(address(&format!("{edit}; rswarm compose up -d")).trim(), fixed);
    app.says("rswarm compose down", "");
}

fn the_link_follows_dockers_context(shop: &Project<'_>) {
    let with_link = |line: &str| format!("unset RSWARM_HOST DOCKER_HOST; export DOCKER_CONFIG=$PWD/lib/docker; {line}");
    for (name, socket) in [("here", "/run/rswarm/docker.sock"), ("far", "/run/lab/far.sock")] {
        shop.says(&with_link(&format!("docker context create {name} --docker host=unix://{socket}")), name);
    }
    for start in [
        "docker --context far compose",
        "DOCKER_CONTEXT=far docker compose",
        "docker context use far; docker compose",
        "bin/docker-compose",
        "DOCKER_CONFIG= docker --config $PWD/lib/docker compose",
    ] {
        shop.refuses(&with_link(&format!("{start} down -v")), "far.sock");
    }
    shop.refuses(&with_link("DOCKER_CONTEXT=gone bin/docker-compose down -v"), "no context \"gone\"");
    shop.says(&with_link("DOCKER_CONTEXT=gone bin/docker-compose config --services"), "db");
    for start in ["rswarm", "docker --context here", "DOCKER_CONTEXT=default docker", DOCKER] {
        shop.says(&with_link(&format!("{start} compose exec -T db cat /rows/a")), "{{x}}");
    }
}

fn stopped_services_stay_stopped(cluster: &Cluster) {
    let program = |name: &str| {
        let script = format!("trap \"echo {name} >>/log/ends; exit\" TERM; touch /log/{name}; sleep 999 & wait");
        format!("command: [sh, -c, '{script}'], stop_signal: SIGTERM, volumes: ['./log:/log']")
    };
    let rest = format!("  db: {{<<: *base, restart: always, {}}}", program("db"));
    let wiki = Project::new(cluster, "wiki", &format!("depends_on: [db], {}", program("web")), &rest);
    let running = || wiki.says("rswarm compose ps --services", "");
    wiki.says(&format!("mkdir log; rswarm compose create; {DOCKER} start wiki-db-1"), "");
    assert_eq!(running(), "db\n");
    wiki.says("rswarm compose up -d", "");
    cluster.until("both programs handle their signals", || wiki.try_sh("ls log/db log/web").is_ok());
    wiki.says("rswarm compose stop; cat log/ends", "web\ndb\n");

    wiki.says("rswarm service update -d --env-add A=1 wiki_db; rswarm compose up -d --no-deps web", "");
    wiki.says("rswarm compose ps --all --format '{{.Service}} {{.State}}' db | grep -v running", "db");
    wiki.says("rswarm compose start; rswarm compose exec db touch /own; rswarm compose restart db", "");
    wiki.says("rswarm compose exec db ls /own", "");
    let twice = format!(
        "for i in 1 2; do {DOCKER} stop $id; rswarm compose ps db -q | grep . && exit 1; {DOCKER} start $id; done"
    );
    wiki.says(
        &format!("id=$({DOCKER} ps -aqf name=wiki-db); {twice}; {DOCKER} inspect -f '{{{{.Name}}}}' wiki-db-1"),
        "/wiki-db-1",
    );
    wiki.says(&format!("{DOCKER} kill wiki-db-1; rswarm compose rm --force"), "Removing service wiki_db");
    assert_eq!(running(), "web\n");
}

fn a_script_gets_the_result_of_a_job(cluster: &Cluster) {
    let rest =
        "  db: {<<: *base}\n  test: {<<: *base, command: [sh, -c, 'echo tested; exit ${CODE:-0}'], depends_on: [db]}";
    let ci = Project::new(cluster, "ci", "depends_on: {test: {condition: service_completed_successfully}}", rest);
    ci.says("rswarm compose up -d; rswarm compose up test", "test-1 exited with code 0");
    assert_eq!(ci.says("rswarm compose ps --services | sort", ""), "db\nweb\n");
    ci.says("rswarm compose up --exit-code-from test test", "tested");
    ci.says("CODE=3 rswarm compose up --exit-code-from test test || echo result $?", "result 3");
    ci.refuses("rswarm compose restart web", "job ci_test, which has failed");
}

fn a_deployer_has_only_its_stack(cluster: &Cluster) {
    let blog = Project::new(cluster, "blog", "init: true", "");
    blog.says("rswarm stack allow --image busybox blog; rswarm stack deploy -q -c compose.yml blog", "");
    let commands = ["stack run --rm blog web true", "stack stop blog", "stack start blog", "compose -p blog restart"];
    for (number, role) in ["viewer", "deployer:other", "deployer:blog"].into_iter().enumerate() {
        let token = cluster.run(&format!("token create --role {role} user{number}"));
        for command in commands {
            let result = blog.try_sh(&format!("cd /; RSWARM_TOKEN={} rswarm {command}", token.trim()));
            assert_eq!(result.is_ok(), role == "deployer:blog", "{role}, {command}: {result:?}");
        }
        blog.refuses(&format!("RSWARM_TOKEN={} rswarm stack run --rm -v /:/host blog web true", token.trim()), "");
    }
}
