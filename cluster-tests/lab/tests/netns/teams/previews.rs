//! A token deploys a stack for each branch: within its pattern's quota, and with passwords that SOPS has encrypted.

use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster};

struct Ci {
    cluster: Cluster,
    /// Shell commands that run before each script: they enter the repository, and put `sops` into `PATH`.
    start: String,
}

impl Ci {
    fn new() -> Self {
        let cluster = Cluster::new(1, 1);
        let sops = rswarm_lab::built("unpacked/sops/sops").unwrap().expect("cargo xtask test unpacks sops");
        let folder = cluster.manager().log("ci").with_extension("");
        std::fs::create_dir_all(folder.join("shop")).unwrap();
        let (folder, tools) = (folder.display(), sops.parent().unwrap().display());
        let start = format!("exec 2>&1; cd {folder}/shop; export HOME={folder} PATH=$PATH:{tools}");
        let server = ["git", "daemon", "--export-all", "--listen=127.0.0.1", &format!("--base-path={folder}")];
        cluster.manager().spawn("git", &server).unwrap();
        Self { cluster, start }
    }

    fn run(&self, script: &str) -> Result<String, String> {
        let script = format!("{}\n{script}", self.start);
        let output = self.cluster.manager().exec_within(&["sh", "-ec", &script], Duration::from_secs(180)).unwrap();
        if output.is_success() { Ok(output.stdout) } else { Err(output.stdout) }
    }

    fn as_token(&self, script: &str) -> Result<String, String> {
        self.run(&format!("export RSWARM_TOKEN=$(cat ../token)\n{script}"))
    }

    #[track_caller]
    fn is_refused(&self, script: &str, wanted: &str) {
        let said = self.as_token(script).unwrap_err();
        assert!(said.contains(wanted), "{script}: {said}");
    }

    /// Commits the files with a new encryption of a password.
    fn commit(&self, password: &str) {
        self.as_token(&format!(
            "export SOPS_AGE_RECIPIENTS=$(rswarm stack key pr-1)
             echo 'URL=db://{password}@db' | sops encrypt --filename-override a.env > prod.sops.env
             echo {password} | sops encrypt --filename-override a > db.sops
             git add -A; git -c user.name=ci -c user.email=ci@ops.test commit -qm change"
        ))
        .unwrap();
    }
}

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
    ci.is_refused("DOCKER_CONFIG=$PWD/../docker; mkdir -p $DOCKER_CONFIG; export DOCKER_CONFIG DOCKER_HOST=unix:///run/rswarm/docker.sock
         printf '{\"HttpHeaders\": {\"Authorization\": \"Bearer %s\"}}' $RSWARM_TOKEN > $DOCKER_CONFIG/config.json
         docker service update --detach --no-resolve-image --limit-memory 1g pr-2_web", "quota for memory");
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
