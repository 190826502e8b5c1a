//! Tests that a project lives on its home as it does under Docker.

#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::cluster::{BUSYBOX, Cluster, must, rswarm, start};

use super::prepare::Project;

const DOCKER: &str = "docker -H unix:///run/rswarm/docker.sock";

#[test]
fn a_project_has_composes_containers_ports_and_networks() {
    let cluster = Cluster::new(1, 1);
    std::thread::scope(|scope| {
        for part in [
            a_container_stays_the_same,
            the_host_is_where_compose_has_it,
            an_unhealthy_container_serves,
            a_restart_sends_edited_files,
        ] {
            let cluster = &cluster;
            scope.spawn(move || part(cluster));
        }
    });
}

fn a_container_stays_the_same(cluster: &Cluster) {
    let keys = "command: [sh, -c, 'echo run | tee -a /runs; exec sleep 999'], volumes: ['rows:/rows'], \
                deploy: {restart_policy: {delay: 0s}}";
    let shop = Project::new(cluster, "shop", keys, "volumes: {rows: {}}");
    let facts = || shop.try_sh("rswarm compose ps -q; rswarm compose exec -T web hostname").unwrap_or_default();
    let runs = || shop.try_sh("rswarm exec shop-web-1 cat /runs").unwrap_or_default().lines().count();
    shop.says("rswarm compose up -d", "");
    let first = facts();
    let id = first.lines().next().unwrap();
    shop.says(&format!("{DOCKER} stop {id}; {DOCKER} cp shop-web-1:/runs -; {DOCKER} start {id}"), "run");
    // The record of the first task goes after five more.
    for count in 3..=8 {
        shop.says("rswarm kill shop-web-1", "");
        cluster.until("the container runs again", || runs() == count);
    }
    cluster.until("the managers know the last run", || facts() == first);
    shop.says(
        &format!("{DOCKER} inspect -f '{{{{.Id}}}} {{{{.State.Running}}}} {{{{.RestartCount}}}}' {id}"),
        &format!("{id} true 6"),
    );
    assert_eq!(shop.says(&format!("{DOCKER} ps -aq --no-trunc -f name=shop-web"), "").trim(), id);
    assert_eq!(shop.says("rswarm logs shop-web-1", ""), "run\n".repeat(8));
    assert_eq!(shop.says("rswarm logs --tail 3 shop-web-1", ""), "run\n".repeat(3));
    shop.says(&format!("rswarm service logs {id}"), "run");
    shop.refuses("rswarm volume rm shop_rows", "shop_rows");
    shop.says(&format!("{DOCKER} rm -f shop-web-1; {DOCKER} volume rm shop_rows; rswarm compose up -d"), "");
    assert_eq!(runs(), 1);
    assert_ne!(facts(), first);
}

fn the_host_is_where_compose_has_it(cluster: &Cluster) {
    let rest = "networks: {proxy: {external: true}, default: {ipam: {config: [{subnet: 10.77.0.0/24}]}}}";
    let keys = "command: httpd -f -h /etc, ports: ['8090:80'], networks: [default, proxy]";
    let wiki = Project::new(cluster, "wiki", keys, rest);
    wiki.says("rswarm network create --driver bridge proxy; rswarm compose up -d", "");
    let name = wiki.says("rswarm compose exec -T web hostname", "");
    wiki.says(&format!("rswarm run --rm --network proxy {BUSYBOX} timeout 20 wget -qO- web/hostname"), name.trim());
    wiki.says("rswarm compose exec -T web timeout 20 wget -qO- 10.77.0.1:8090/hostname", name.trim());
    wiki.says("rswarm compose up -d; rswarm compose exec -T web hostname", name.trim());
    assert!(cluster.visit(cluster.manager().name(), 8090, "hostname").is_some());
    assert_eq!(cluster.visit("w1", 8090, "hostname"), None, "the port is open only on the home");
    let other = Project::new(cluster, "other", "ports: ['8090:80']", "");
    wiki.says("rswarm compose stop", "");
    other.says("rswarm compose up -d", "");
    wiki.refuses("rswarm compose start", "8090");
}

fn a_restart_sends_edited_files(cluster: &Cluster) {
    let keys = "volumes: ['./motd:/motd:ro'], deploy: {placement: {constraints: ['node.role == worker']}}";
    let news = Project::new(cluster, "news", keys, "");
    let reads = |text| news.says("rswarm compose exec -T web cat /motd /own", &format!("{text}\nkept"));
    news.says("echo one > motd; rswarm compose up -d; rswarm compose exec -T web sh -c 'echo kept > /own'", "");
    news.says("echo two > motd; rswarm compose restart", "");
    reads("two");
    let copy = "mkdir copy; cp compose.yml copy; cd copy; echo three > motd";
    news.says(&format!("{copy}; rswarm compose -p news restart"), "/motd in news_web differs");
    reads("two");
}

fn an_unhealthy_container_serves(cluster: &Cluster) {
    let keys = "command: [sh, -c, 'echo run >>/etc/runs; exec httpd -f -h /etc'], ports: ['8091:80'], deploy: {replicas: 1}, \
                healthcheck: {test: test ! -e /ill, interval: 200ms, retries: 1}";
    let blog = Project::new(cluster, "blog", keys, "");
    blog.says("rswarm compose up -d --wait --wait-timeout 0; rswarm compose exec -T web touch /ill", "");
    cluster.until("it serves after one restart", || cluster.visit("w1", 8091, "runs").as_deref() == Some("run\nrun"));
    blog.says("rswarm compose exec -T web rm /ill", "");
    cluster.until("it is healthy again", || cluster.running("blog_web").len() == 1);
}

#[test]
fn a_home_boots_its_project_without_managers_and_gets_its_services_back() {
    let cluster = Cluster::new(1, 1);
    let (home, folder) = (cluster.host("w1"), cluster.manager().log("shop").with_extension(""));
    let base = format!("image: '{BUSYBOX}', stop_signal: SIGKILL, restart: always");
    let file = format!(
        "services:
  db: {{{base}, command: httpd -f -h /run/secrets, secrets: [key], volumes: ['./rows:/rows']}}
  web: {{{base}, command: httpd -f -h /etc, ports: ['8080:80'], volumes: ['./motd:/etc/motd:ro'], deploy: {{replicas: 1}}}}
secrets: {{key: {{file: key}}}}"
    );
    std::fs::create_dir_all(folder.join("rows")).unwrap();
    for (name, text) in [("compose.yaml", file.as_str()), ("key", "secret"), ("motd", "open")] {
        std::fs::write(folder.join(name), text).unwrap();
    }
    cluster.run("node update --control full w1");
    let up = format!("up -p shop --project-directory {}", folder.display());
    cluster.until("the worker may deploy", || rswarm(home, &up).is_success());
    let name = || cluster.visit("w1", 8080, "hostname");
    let reads_key = || rswarm(home, "exec shop-web-1 timeout 5 wget -qO- db/key").stdout == "secret";
    let first = name().unwrap();

    for is_orderly in [true, false] {
        if is_orderly { home.shut_down() } else { home.exec(&["sync"]).and_then(|_| home.power_off()) }.unwrap();
        cluster.until("a stand-in runs", || cluster.nodes_of("shop_web").contains(cluster.manager().name()));
        cluster.lab.cut("w1", cluster.manager().name()).unwrap();
        home.power_on().unwrap();
        start(home).unwrap();
        cluster.until("the home serves alone", || name().as_ref() == Some(&first) && reads_key());
        assert_eq!(cluster.visit("w1", 8080, "motd").as_deref(), Some("open"));
        must(home, "stop shop-db-1");
        assert!(!reads_key());
        if is_orderly {
            must(home, "start shop-db-1");
        }
        cluster.lab.heal().unwrap();
        cluster.until("the service is back", || cluster.nodes_of("shop_web") == ["w1".to_owned()].into());
        cluster.until("the project runs as the user left it", || {
            name().as_ref() == Some(&first) && reads_key() == is_orderly
        });
    }
    assert!(cluster.run("compose -p shop ps --all --format '{{.Service}} {{.State}}'").contains("db exited"));
}
