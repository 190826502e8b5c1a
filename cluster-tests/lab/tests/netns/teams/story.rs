//! A team's previews from their set-up to their end, with PostgreSQL, Git, SOPS and Docker's client.

use rswarm_lab::cluster::{BUSYBOX, load, start};

use super::ci::{Ci, DOCKER};

const PSQL: &str = "/usr/lib/postgresql/15/bin/psql -h db -U nobody -Atq postgres";

fn files() -> String {
    let deploy = "deploy: {update_config: {monitor: 1s}, placement: {constraints: [node.role==worker]}}";
    format!(
        r#"git init -qb main
cat > compose.yaml <<'END'
services:
  db:
    image: postgres:15
    volumes: ['db:/data']
    healthcheck: {{test: /usr/lib/postgresql/15/bin/pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}}
    x-rswarm: {{allow_from: ['scrub:5432', 'app:5432']}}
    {deploy}
  scrub:
    image: postgres:15
    command: [sh, -c, '{PSQL} -c "$$SQL"']
    environment: {{SQL: "${{SQL:-UPDATE customers SET mail = 'nobody@shop.test'}}"}}
    depends_on: {{db: {{condition: service_healthy}}}}
    deploy: {{mode: replicated-job}}
  app:
    image: postgres:15
    command: sleep 9999
    stop_signal: SIGKILL
    depends_on: {{scrub: {{condition: service_completed_successfully}}}}
    secrets: [{{source: db, x-rswarm: {{env: PASSWORD}}}}]
    {deploy}
  web:
    image: {BUSYBOX}
    command: [sh, -c, 'echo $NAME > /tmp/index.html; httpd -f -h /tmp']
    stop_signal: SIGKILL
    deploy: {{update_config: {{monitor: 1s}}, labels: {{rswarm.domain: '${{NAME}}.preview.test,tls=off'}}}}
networks: {{default: {{enable_ipv6: true}}}}
volumes: {{db: {{}}}}
secrets: {{db: {{file: db.sops}}}}
END"#
    )
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test --long"]
fn a_token_runs_a_preview_with_scrubbed_data_until_it_expires() {
    let ci = Ci::new();
    let w1 = ci.cluster.host("w1");
    [w1, ci.cluster.manager()].into_iter().for_each(|host| load(host, "postgres").unwrap());
    ci.add_target();
    let deploy = "rswarm stack deploy -q --resolve-image never";
    let mails = |stack: &str| format!("rswarm exec {stack}_app.1 {PSQL} -c 'SELECT mail FROM customers ORDER BY 1'");
    ci.says(&files(), &[]);
    ci.says(
        &format!(
            r#"echo production > db.sops
               export SQL="CREATE TABLE IF NOT EXISTS customers AS SELECT 'ada@real.test' AS mail"
               NAME=staging {deploy} --backup spare -c compose.yaml staging; rswarm stack backup -q staging
               NAME=shop {deploy} --backup spare -c compose.yaml shop
               rswarm token create --role 'deployer:pr-*' previews 2>/dev/null > ../token
               rswarm stack allow --image busybox --image postgres --domain '*.preview.test' --data-from staging \
                 --max-memory 1g --default-memory 200m 'pr-*'"#
        ),
        &[],
    );

    ci.commit("planted-one");
    let preview = format!("{deploy} --git git://127.0.0.1/shop#main --set NAME=pr-1 --data-from staging");
    let mut said = ci.token_says(&format!("{preview} --expires 3d pr-1; rswarm stack ls"), &["EXPIRES"]);
    assert_eq!(ci.token_says(&mails("pr-1"), &[]), "nobody@shop.test\n");
    assert_eq!(ci.says(&mails("staging"), &[]), "ada@real.test\n");
    ci.token_says("curl -fs -H 'Host: pr-1.preview.test' 127.0.0.1", &["pr-1"]);

    ci.token_says(&format!(r#"rswarm exec pr-1_app.1 {PSQL} -c "INSERT INTO customers VALUES ('own')""#), &[]);
    ci.commit("planted-two");
    said += &ci.token_says("rswarm stack sync pr-1", &[]);
    ci.token_says("rswarm exec pr-1_app.1 sh -c 'echo $PASSWORD'", &["planted-two"]);
    assert_eq!(ci.token_says(&mails("pr-1"), &[]).lines().count(), 2, "a second deploy keeps the preview's rows");

    ci.is_refused(&format!("NAME=pr-2 {deploy} -c compose.yaml --data-from shop pr-2"), "may not copy the data");
    ci.is_refused(&mails("shop"), "shop_app");
    ci.is_refused("rswarm stack restore --from shop pr-1", "admin");
    ci.is_refused(&format!("{DOCKER}; docker service scale --detach pr-1_web=3"), "quota for memory");

    let answer = ci.token_says("rswarm exec pr-1_web.1 nslookup tasks.db", &[]);
    let addresses = Vec::from_iter(answer.lines().filter_map(|line| line.strip_prefix("Address: ")));
    assert_eq!(addresses.len(), 2, "{answer}");
    for restarts in [false, true] {
        if restarts {
            w1.sigkill_daemon().unwrap();
            start(w1).unwrap();
            ci.cluster.until("the app answers again", || ci.as_token(&mails("pr-1")).is_ok());
        }
        for address in &addresses {
            ci.token_says(&format!("rswarm exec pr-1_app.1 {PSQL} -h {address} -c 'SELECT 42'"), &["42"]);
            ci.is_refused(&format!("rswarm exec pr-1_web.1 nc -w 2 {address} 5432 </dev/null"), "");
        }
    }

    said += &ci.says("rswarm service inspect pr-1_app; rswarm stack history pr-1; rswarm audit --format json", &[]);
    assert!(!said.contains("planted"), "{said}");
    assert_eq!(super::sh(w1, "find /var/lib/rswarm -xdev -type f -exec grep -l planted- {} + || true"), "");

    ci.token_says(&format!("{preview} --detach --expires 5s pr-1"), &[]);
    ci.cluster.until("the preview is gone", || ci.run("rswarm stack data pr-1").is_err());
    assert_eq!([ci.volumes_on_worker("pr-1"), ci.volumes_on_worker("staging")], ["\n", "staging_db\n"]);
    assert!(ci.run("rswarm stack sync --show pr-1").is_err(), "no later commit brings the preview back");
}
