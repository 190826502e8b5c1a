//! The history of a stack, and rollbacks on request and after a failure.

use rswarm_lab::cluster::{BUSYBOX, Cluster, must, refused};

use super::{has, shows, step};

const FILE: &str = "/run/rswarm/past/compose.yml";
const ROWS: &str = "stack history --format '{{.Number}} {{.Action}} {{.Result}}' past";

pub fn steps(cluster: &Cluster) {
    step(cluster, "stack-rollback", a_stack_returns_to_its_earlier_deploys);
}

/// Writes the stack's files on m1. `web` serves `page` from a config, and the job `migrate` exits with `code`.
fn write(cluster: &Cluster, page: &str, code: Option<u8>) {
    let job = code.map(|code| {
        format!(
            "  migrate:\n    image: {BUSYBOX}\n    command: sh -c 'exit {code}'\n    \
             deploy: {{mode: replicated-job, restart_policy: {{condition: none}}}}\n"
        )
    });
    let compose = format!(
        "configs: {{page: {{file: ./page.txt}}}}
services:
  web:
    image: {BUSYBOX}
    command: httpd -f -p 80 -h /www
    stop_grace_period: 1s
    ports: ['8470:80']
    configs: [{{source: page, target: /www/page.txt}}]
    deploy: {{update_config: {{monitor: 1s}}, rollback_config: {{monitor: 1s}}}}
{}",
        job.unwrap_or_default()
    );
    let script = r#"mkdir -p "${1%/*}" && printf %s "$2" > "$1" && printf %s "$3" > "${1%/*}/page.txt""#;
    cluster.host("m1").exec(&["sh", "-c", script, "sh", FILE, &compose, page]).unwrap().text().unwrap();
}

#[track_caller]
fn serves_only(cluster: &Cluster, page: &str) {
    cluster
        .until(&format!("the stack serves {page}"), || cluster.visit("m2", 8470, "page.txt").as_deref() == Some(page));
    assert_eq!(cluster.run("stack services --format {{.Name}} past").trim(), "past_web");
}

fn a_stack_returns_to_its_earlier_deploys(cluster: &Cluster) {
    let (m1, m2) = (cluster.host("m1"), cluster.host("m2"));
    let deploy = |flags: &str| format!("stack deploy --resolve-image never -c {FILE} {flags} past");
    write(cluster, "one", None);
    must(m1, &deploy("--quiet"));
    refused(m2, "stack rollback past").says(4, &["no earlier deploy"]);
    write(cluster, "two", Some(0));
    must(m1, &deploy("--rollback-on-failure"));
    has(&must(m2, "stack history --details past"), &["2: deploy", "succeeded", "+ service past_migrate", "version 2"]);

    has(&must(m2, "stack rollback --dry-run past"), &["- service past_migrate"]);
    assert_eq!(must(m2, "stack history --quiet past").lines().count(), 2);
    has(&must(m2, "stack rollback past"), &["Rolling back stack past to deploy 1", "Removing service past_migrate"]);
    serves_only(cluster, "one");

    write(cluster, "three", Some(3));
    refused(m1, &deploy("--rollback-on-failure"))
        .says(1, &["deploy 4 failed", "rolled back to deploy 3", "past_migrate.1"]);
    serves_only(cluster, "one");

    // The leader needs no client for this.
    must(m1, &deploy("--rollback-on-failure --detach"));
    shows(cluster, ROWS, &["7 rollback to 5", "6 deploy rolled back"]);
    serves_only(cluster, "one");

    must(m2, "stack rm --detach=false past");
    refused(m2, "stack history past").says(3, &["not found"]);
}
