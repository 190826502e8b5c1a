//! Copies of a stack's data: previews, refreshes, expiry, and removal with volumes.

use rswarm_lab::cluster::BUSYBOX;

use super::ci::Ci;

const DEPLOY: &str = "rswarm stack deploy -q --resolve-image never -c compose.yaml";

/// `db` serves its rows on a port and a domain. `scrub` replaces the real address, unless `SCRUB` makes it fail.
fn shop() -> String {
    let common = format!("image: '{BUSYBOX}', stop_signal: SIGKILL");
    let on_worker = "update_config: {monitor: 1s}, placement: {constraints: [node.role==worker]}";
    format!(
        r#"git init -qb main
cat > compose.yaml <<'END'
services:
  db: {{{common}, command: httpd -f -h /db, volumes: ['db:/db', 'cache:/cache'], 
       ports: ['${{PORT}}:80', {{target: 80, published: '1${{PORT}}', mode: host}}],
       deploy: {{{on_worker}, labels: {{rswarm.domain: 'p${{PORT}}.shop.test,tls=off'}}}}}}
  scrub: {{{common}, command: [sh, -c, '${{SCRUB:-sed -i s/real/fake/ /db/rows}}'], volumes: ['db:/db'], depends_on: {{db: {{condition: service_started}}}},
       deploy: {{restart_policy: {{condition: none}}, placement: {{constraints: [node.role==worker]}}}}}}
  web: {{{common}, command: sleep 999, volumes: ['files:/files'], deploy: {{{on_worker}}},
       depends_on: {{scrub: {{condition: service_completed_successfully}}}}}}
  mailer: {{{common}, command: sleep 999, deploy: {{{on_worker}}}}}
volumes: {{db: {{labels: {{port: '${{PORT}}'}}}}, files: {{}}, cache: {{}}}}
END"#
    )
}

#[test]
fn a_copy_is_scrubbed_before_it_serves_and_ends_with_its_volumes() {
    let ci = Ci::new();
    ci.add_target();
    ci.says(&shop(), &[]);
    ci.says(
        &format!(
            "PORT=8001 SCRUB=true {DEPLOY} shop
             rswarm exec shop_db.1 sh -c 'echo real one > /db/rows'; rswarm exec shop_web.1 touch /files/photo
             rswarm token create --role 'deployer:pr-*' previews 2>/dev/null > ../token
             rswarm stack allow --image busybox --domain '*.shop.test' --port 8010-18019 'pr-*'"
        ),
        &[],
    );
    ci.is_refused(&format!("PORT=8011 {DEPLOY} --data-from shop pr-1"), "stack allow --data-from shop pr-1");
    ci.says("rswarm stack allow --data-from shop 'pr-*'", &["read all data"]);
    ci.is_refused(&format!("PORT=8011 {DEPLOY} --data-from shop pr-1"), "stack shop has no backup to copy");
    ci.says(&format!("! rswarm stack ps pr-1; PORT=8001 SCRUB=true {DEPLOY} --backup spare shop"), &[]);
    std::thread::scope(|scope| {
        scope.spawn(|| a_failed_job_keeps_the_copy_closed(&ci));
        a_project_gets_its_folder_and_is_refreshed(&ci);
    });
    a_node_that_returns_deletes_its_volumes(&ci);
}

fn a_failed_job_keeps_the_copy_closed(ci: &Ci) {
    let preview = format!("PORT=8011 {DEPLOY} --data-from shop --expires 3d pr-1");
    ci.is_refused(&format!("SCRUB=false {preview}"), "pr-1_scrub");
    let visit = "curl -fsm 2 127.0.0.1:8011/rows; curl -fsm 2 -H 'Host: p8011.shop.test' 127.0.0.1/rows";
    let closed = ci.token_says(&format!("set +e; rswarm exec pr-1_db.1 cat /db/rows; {visit}; true"), &[]);
    assert_eq!(closed, "real one\n", "neither the port nor the domain answers");
    let host_port = || super::sh(ci.cluster.host("w1"), "curl -fsm 2 127.0.0.1:18011/rows || true");
    assert_eq!(host_port(), "");
    ci.token_says(
        "rswarm service rm pr-1_scrub; rswarm service ps --explain pr-1_mailer",
        &["pr-1_scrub has completed"],
    );
    assert_eq!(ci.cluster.container("w1", "pr-1_mailer"), None);

    ci.token_says(&format!("{preview}; rswarm exec pr-1_web.1 ls /files; rswarm stack ls"), &["photo", "EXPIRES"]);
    ci.cluster.until("the copy serves", || ci.run(visit).is_ok_and(|said| said == "fake one\nfake one\n"));
    ci.cluster.until("the host's port is open", || host_port() == "fake one\n");
    let labels = super::sh(ci.cluster.host("w1"), "rswarm volume inspect --format '{{json .Labels}}' pr-1_db");
    assert_eq!(labels.trim(), r#"{"com.docker.stack.namespace":"pr-1","port":"8011"}"#);
    ci.token_says(
        &format!("rswarm exec pr-1_db.1 sh -c 'echo own > /db/rows'; {preview}; curl -s 127.0.0.1:8011/rows"),
        &["own"],
    );
    ci.says("rswarm exec shop_db.1 cat /db/rows", &["real one"]);

    let named = "sed 's/files: {}/files: {name: shop_files}/' compose.yaml";
    let live = ci
        .run(&format!("{named} | PORT=8013 {} --data-from shop live", DEPLOY.replace("compose.yaml", "-")))
        .unwrap_err();
    assert!(live.contains("the live data of stack shop"), "{live}");
    let late = ci.run(&format!("PORT=8001 SCRUB=true {DEPLOY} --expires 1s shop")).unwrap_err();
    assert!(late.contains("only the deploy that creates a stack"), "{late}");
    ci.token_says(&format!("PORT=8011 {DEPLOY} --detach --expires 1s pr-1"), &[]);
    ci.cluster.until("the preview is gone", || ci.run("rswarm stack data pr-1").is_err());
    assert_eq!(ci.volumes_on_worker("pr-1"), "\n");
    ci.says("rswarm audit", &["stack.expire"]);
}

fn a_project_gets_its_folder_and_is_refreshed(ci: &Ci) {
    let file = format!(
        "{{services: {{
           scrub: {{image: '{BUSYBOX}', command: [sh, -c, 'touch /data/rows; sed -i s/real/fake/ /data/rows'], volumes: ['./data:/data']}},
           app: {{image: '{BUSYBOX}', command: sleep 999, stop_signal: SIGKILL, volumes: ['./data:/data', 'new:/new'],
                 depends_on: {{scrub: {{condition: service_completed_successfully}}}}}}}},
         volumes: {{new: {{x-rswarm: {{backup: none}}}}}}}}"
    );
    let save = |word: &str| format!("echo real {word} > ../wiki/data/rows; rswarm stack backup -q wiki");
    ci.says(
        &format!(
            r#"for name in wiki staging; do mkdir ../$name; echo "{file}" > ../$name/compose.yaml; done
               cd ../wiki; rswarm up -q --pull never --backup spare; {}"#,
            save("one")
        ),
        &[],
    );
    let read = "cat ../staging/data/rows; rswarm exec staging_app cat /data/rows";
    ci.says(
        &format!("cd ../staging; rswarm up -q --pull never --data-from wiki; {read}"),
        &["volume staging_new starts empty", "./data gets the data of", "fake one\nfake one"],
    );
    ci.says(
        "rswarm stack allow --data-from wiki 'pr-*'; mkdir -p ../branch/data; cp ../wiki/compose.yaml ../branch",
        &[],
    );
    ci.token_says(
        "cd ../branch; rswarm up -q --pull never -p pr-3 --data-from wiki; rswarm exec pr-3_app cat /data/rows",
        &["fake one"],
    );
    for word in ["two", "three"] {
        let refresh = format!("{}; rswarm stack restore -q --from wiki staging; {read}", save(word));
        ci.says(&refresh, &[&format!("fake {word}\nfake {word}")]);
    }
    let kept = || ci.cluster.managed("staging_folder.data")["Kept"].as_array().map(Vec::len);
    ci.cluster.until("only the latest replaced copy stays", || kept() == Some(1));
    ci.says(
        "rswarm stack rm --volumes staging; cat ../staging/data/rows",
        &["Removing volume staging_new", "fake three"],
    );
}

fn a_node_that_returns_deletes_its_volumes(ci: &Ci) {
    let (w1, preview) = (ci.cluster.host("w1"), format!("PORT=8012 {DEPLOY} --data-from shop pr-2"));
    super::sh(w1, "rswarm volume create pr-2_cache");
    ci.token_says(&preview, &["volume pr-2_cache stays as it is"]);
    w1.sigkill_daemon().unwrap();
    ci.cluster.until("w1 is down", || ci.cluster.is_down("w1"));
    ci.token_says("rswarm stack rm --volumes pr-2", &["on w1 will be deleted when the node is back"]);
    ci.is_refused(&format!("PORT=8012 {DEPLOY} pr-2"), "still being deleted");
    rswarm_lab::cluster::start(w1).unwrap();
    ci.cluster.until("w1 is back", || ci.cluster.is_ready("w1"));
    ci.token_says("rswarm stack rm --volumes pr-2", &[]);
    assert_eq!(ci.volumes_on_worker("pr-2"), "pr-2_cache\n", "the stack has not created this volume");
    ci.says("rswarm volume rm --cluster pr-2_cache", &[]);
    assert_eq!([ci.volumes_on_worker("pr-2"), ci.volumes_on_worker("shop")], ["\n", "shop_cache shop_db shop_files\n"]);
}
