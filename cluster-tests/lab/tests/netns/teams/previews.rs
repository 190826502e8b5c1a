//! A token deploys a stack for each branch: within its pattern's quota, and with passwords that SOPS has encrypted.

use rswarm_lab::cluster::BUSYBOX;

use super::ci::{Ci, DOCKER};

#[test]
fn a_token_deploys_previews_within_a_quota_and_with_encrypted_passwords() {
    let ci = Ci::new();
    ci.run(&format!(
        r#"git init -qb main
cat > compose.yaml <<'END'
services:
  web:
    image: {BUSYBOX}
    command: sleep 999
    stop_signal: SIGKILL
    env_file: prod.sops.env
    secrets: [{{source: db, x-rswarm: {{env: PASSWORD}}}}]
    healthcheck: {{test: 'test -n "$$PASSWORD"', interval: 1s}}
    deploy: {{update_config: {{monitor: 1s}}}}
secrets:
  db: {{file: db.sops}}
END
rswarm token create --role 'deployer:pr-*' previews 2>/dev/null > ../token
rswarm stack allow --image busybox --max-memory 200m --default-memory 64m 'pr-*'"#
    ))
    .unwrap();
    ci.commit("planted-one");
    let deploy = "rswarm stack deploy --resolve-image never";
    let mut said =
        ci.as_token(&format!("{deploy} --git git://127.0.0.1/shop#main pr-1; {deploy} -c compose.yaml pr-2")).unwrap();
    let values = |stack: &str| ci.as_token(&format!("rswarm exec {stack}_web.1 sh -c 'echo $PASSWORD. $URL'")).unwrap();
    assert_eq!(["pr-1", "pr-2"].map(values), ["planted-one. db://planted-one@db\n"; 2]);

    ci.is_refused(&format!("{deploy} -c compose.yaml shop"), "shop");
    let other_stack = ci.run(&format!("{deploy} -c compose.yaml shop")).unwrap_err();
    assert!(other_stack.contains("rswarm stack key shop"), "only the pattern's stacks have its key: {other_stack}");
    ci.is_refused("rswarm stack key --rotate 'pr-*'", "admin");
    ci.is_refused("rswarm service scale --detach pr-1_web=3", "raise the use from 128m to 256m");
    let update = "docker service update --detach --no-resolve-image --limit-memory 1g pr-2_web";
    ci.is_refused(&format!("{DOCKER}; {update}"), "quota for memory");
    assert!(ci.as_token("rswarm stack allow pr-1").unwrap().contains("128m"));

    let container = || ci.cluster.container("w1", "pr-1_web").unwrap();
    let first = container();
    ci.run("rswarm stack key --rotate 'pr-*'").unwrap();
    ci.commit("planted-one");
    said += &ci.as_token("rswarm stack sync pr-1").unwrap();
    assert_eq!(container(), first, "another encryption of the same text restarts nothing");
    ci.commit("planted-two");
    said += &ci
        .as_token("rswarm stack diff --resolve-image never -c compose.yaml pr-2 || true; rswarm stack sync pr-1")
        .unwrap();
    assert_eq!(values("pr-1"), "planted-two. db://planted-two@db\n");

    said += &ci
        .run(
            "rswarm service inspect pr-1_web; rswarm stack source pr-1; rswarm stack history pr-1; rswarm audit --format json
             rswarm stack config -c compose.yaml; docker -H unix:///run/rswarm/docker.sock service inspect pr-1_web",
        )
        .unwrap();
    let w1 = ci.cluster.host("w1");
    said += &super::sh(
        w1,
        &format!("id={}; rswarm inspect $id; rswarm commit $id copy; rswarm image inspect copy", container()),
    );
    for host in [w1, ci.cluster.manager()] {
        said += &std::fs::read_to_string(host.log("daemon")).unwrap();
    }
    assert!(!said.contains("planted") && !said.contains("AGE-SECRET"), "{said}");
    assert_eq!(super::sh(w1, "find /var/lib/rswarm -xdev -type f -exec grep -l planted- {} + || true"), "");
}
