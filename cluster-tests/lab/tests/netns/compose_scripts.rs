//! Tests that install scripts, backup loops and proxies work with a Compose project. The parts share one cluster.

use rswarm_lab::cluster::{BUSYBOX, Cluster};

use super::prepare::Project;

const DOCKER: &str = "docker -H unix:///run/rswarm/docker.sock";

#[test]
fn scripts_for_compose_get_its_results() {
    let cluster = Cluster::new(1, 0);
    std::thread::scope(|scope| {
        for part in [
            containers_are_watched_and_scaled,
            labels_and_ports_are_found,
            a_project_has_one_environment,
            a_changed_network_is_replaced,
            output_arrives_completely,
        ] {
            let cluster = &cluster;
            scope.spawn(move || part(cluster));
        }
    });
}

fn containers_are_watched_and_scaled(cluster: &Cluster) {
    let job = "  job: {<<: *base, command: [sh, -c, 'exit 3'], restart: 'no', profiles: [job]}";
    let shop = Project::new(cluster, "shop", "volumes: [/unnamed]", job);
    assert_eq!(shop.says("rswarm compose top", ""), "");
    shop.says("rswarm compose up -d --pull if_not_present -t 60 --menu=false; rswarm compose top", "sleep 999");
    shop.says("rswarm compose pause; rswarm compose ps --format '{{.State}}'", "paused");
    shop.says("rswarm compose unpause; rswarm compose stats --no-stream", "shop-web-1");
    shop.says("rswarm compose events --json --since 5m --until 0s web", r#""action":"unpause""#);
    shop.says("rswarm compose scale web=2; rswarm compose ps", "shop-web-2");
    assert_eq!(
        shop.says("cd /; rswarm compose -p shop scale web=1 2>/dev/null; rswarm compose -p shop ps -q", "")
            .lines()
            .count(),
        1
    );
    shop.says("rswarm compose exec -T web touch /unnamed/a; rswarm compose up -d --force-recreate", "");
    shop.says("rswarm compose exec -T web ls /unnamed/a; rswarm compose up -d -V", "");
    shop.refuses("rswarm compose exec -T web ls /unnamed/a", "No such file");
    shop.says("rswarm compose run web true; rswarm compose run --rm web true", "earlier runs have left shop-web-run-");
    assert!(
        !shop
            .says("rswarm compose up -d --remove-orphans >/dev/null 2>&1; rswarm compose ps --all", "")
            .contains("-run-")
    );
    shop.says("rswarm compose up -d job || true; rswarm compose wait --down-project job || echo code $?", "code 3");
    assert_eq!(shop.says("rswarm compose ps --all --quiet", ""), "");
}

fn labels_and_ports_are_found(cluster: &Cluster) {
    let keys = "expose: [3000], ports: ['8080:80'], volumes: ['rows:/rows', './upload.py:/script:ro', /unnamed]";
    let wiki = Project::new(cluster, "wiki", keys, "volumes: {rows: {}, spare: {}}\nnetworks: {spare: {}}");
    let own = "-f label=com.docker.compose.project=wiki";
    let id = wiki.says("rswarm compose up -d >/dev/null 2>&1; rswarm compose ps -q", "");
    assert_eq!(
        wiki.says(&format!("{DOCKER} volume ls -q {own}; rswarm compose volumes -q"), ""),
        "wiki_rows\n".repeat(2)
    );
    wiki.says(&format!("{DOCKER} network ls {own}"), "wiki_default");
    wiki.says(&format!("{DOCKER} ps {own}"), "3000/tcp, 0.0.0.0:8080->80/tcp");
    let folder = wiki.says("pwd -P", "");
    let label = r#"{{index .Config.Labels "com.docker.compose.project.working_dir"}}"#;
    assert_eq!(wiki.says(&format!("{DOCKER} inspect -f '{label}' wiki-web-1"), ""), folder);
    let mounts = "{{range .Mounts}}{{.Source}}:{{.Destination}} {{end}}";
    wiki.says(&format!("{DOCKER} inspect -f '{mounts}' wiki-web-1"), "/wiki/upload.py:/script");
    wiki.says("rswarm ps --no-trunc --filter name=wiki-web --format '{{.Mounts}}'", "/wiki/upload.py");
    wiki.says("rswarm inspect -f '{{.Name}}' wiki-web-1", "/wiki-web-1");
    wiki.says(&format!("{DOCKER} stats --no-stream --format '{{{{.Name}}}}' wiki-web-1"), "wiki-web-1");
    wiki.says("sed -i s/3000/3001/ compose.yml; rswarm compose up -d; rswarm compose ps", "3001/tcp");
    assert_eq!(wiki.says("rswarm compose ps -q", ""), id);
    wiki.says(
        "rswarm compose --all-resources up -d; rswarm volume inspect wiki_spare; rswarm network inspect wiki_spare",
        "",
    );
    assert!(!wiki.says("cd /; rswarm compose -p wiki down -v 2>/dev/null; rswarm volume ls", "").contains("wiki_rows"));
}

fn a_project_has_one_environment(cluster: &Cluster) {
    let mail = Project::new(cluster, "mail", "environment: {A: '${TAG:-default}'}", "  old: {<<: *base}");
    mail.says(r"mkdir mail; mv compose.yml mail; printf 'COMPOSE_FILE=mail/compose.yml\nTAG=1\n' >.env", "");
    mail.says("rswarm compose up -d; rswarm compose exec -T -e TAG web sh -c 'echo $A $TAG.'", "1 1.");
    mail.says("rswarm compose run --rm -e TAG web sh -c 'echo $A $TAG.'", "1 1.");
    let hash = |tag: u8| mail.says(&format!("TAG={tag} rswarm compose config --hash web"), "web ");
    assert!(hash(1) == hash(1) && hash(1) != hash(2));
    mail.says("sed -i /old:/d mail/compose.yml; rswarm compose up -d", "mail_old");
    assert!(!mail.says("COMPOSE_IGNORE_ORPHANS=1 rswarm compose up -d", "").contains("mail_old"));
    mail.says("echo COMPOSE_REMOVE_ORPHANS=true >>.env; rswarm compose up -d", "Removing service mail_old");
    mail.says("COMPOSE_COMPATIBILITY=1 rswarm compose up -d; rswarm compose ps", "mail_web_1");
    mail.refuses("COMPOSE_DISABLE_ENV_FILE=1 rswarm compose config", "no compose.yaml");
}

fn a_changed_network_is_replaced(cluster: &Cluster) {
    let network = "networks: {default: {internal: '${INTERNAL:-false}', labels: {a: '${LABEL:-one}'}, \
                   ipam: {config: [{subnet: '10.77.${NET:-1}.0/24'}]}}}";
    let blog = Project::new(cluster, "blog", "init: true", &format!("  db: {{<<: *base}}\n{network}"));
    let reach =
        "rswarm compose up -d; rswarm compose exec -T web timeout 60 sh -c 'until ping -c 1 -w 1 db; do :; done'";
    blog.says(&format!("{reach}; rswarm compose exec -T web touch /own"), "(10.77.1.");
    blog.says(&format!("export NET=2; {reach}; rswarm compose exec -T web ls /own"), "(10.77.2.");
    let routes = "rswarm compose exec -T web ip route";
    blog.says(routes, "default");
    assert!(
        !blog.says(&format!("export NET=2 INTERNAL=true; {reach} >/dev/null; {routes}"), "").contains("default via")
    );
    let label = "rswarm network inspect -f '{{.Labels.a}}' blog_default";
    blog.says(&format!("export NET=2 INTERNAL=true LABEL=two; {reach}; {label}"), "two");

    blog.says("rswarm run -d --name guest --network blog_default $(rswarm compose config --images web) sleep 999", "");
    blog.refuses("NET=3 INTERNAL=true rswarm compose up -d", "network blog_default cannot get its new settings");
    blog.says("rswarm compose exec -T web ping -c 1 db", "(10.77.2.");
}

fn output_arrives_completely(cluster: &Cluster) {
    let keys = "command: [sh, -c, 'echo trouble >&2; seq 50000'], restart: 'no', depends_on: [db]";
    let ci = Project::new(cluster, "ci", keys, "  db: {<<: *base}");
    ci.says("rswarm compose up --no-log-prefix --abort-on-container-exit web >out 2>errors; cat errors", "trouble");
    ci.says("seq 50000 >wanted; grep -v '^[A-Z]\\|exited' out | cmp wanted -", "");
    assert_eq!(
        ci.says("rswarm compose ps --services; rswarm compose logs --follow --tail 1 web", ""),
        "db\nweb-1  | 50000\n"
    );
    // The command ends with the named service, and the next one starts the same container.
    let again = "rswarm compose up --attach-dependencies web >/dev/null 2>&1; rswarm compose ps --all --quiet web";
    assert_eq!(ci.says(again, ""), ci.says(again, ""));
    assert_eq!(ci.says("rswarm compose logs --tail 2 --no-log-prefix web", "").lines().count(), 2);
    let by_id =
        format!("echo \"services: {{web: {{image: $({DOCKER} inspect -f '{{{{.Image}}}}' ci-web-1)}}}}\" >id.yml");
    ci.says(&format!("{by_id}; rswarm compose -f compose.yml -f id.yml run --rm web echo found"), "found");
    // The resize after the start must not take the output.
    let run = format!(
        "script -qc 'stty cols 80 rows 24; {DOCKER} run -t --rm --network none {BUSYBOX} echo hi' /dev/null </dev/null"
    );
    assert_eq!(ci.says(&format!("for i in $(seq 15); do {run}; done"), "").matches("hi").count(), 15);
    // The command reads none of its input.
    ci.says(
        &format!("rswarm compose up -d db; for i in $(seq 20); do echo y | {DOCKER} exec -i ci-db-1 true; done"),
        "",
    );
}
