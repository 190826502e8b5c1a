//! Stacks that the cluster keeps: their source, edits, a real Git server and a real registry. They share one cluster.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::PathBuf;
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_lab::{Host, ssh, until, without_waits};

const QUICK: &str = "stop_signal: SIGKILL, deploy: {update_config: {monitor: 3s}, rollback_config: {monitor: 1s}}";

struct Ops {
    cluster: Cluster,
    /// All hosts see this folder.
    folder: PathBuf,
}

impl Ops {
    fn new() -> Self {
        let cluster = Cluster::with(3, 0, &["--insecure-registry", "10.99.0.0/24"]);
        let ops = Self { folder: cluster.manager().log("ops").with_extension(""), cluster };
        let server = ops.cluster.lab.client();
        std::fs::create_dir_all(&ops.folder).unwrap();
        ssh::serve(&[server]).unwrap();
        ops.write("server.py", include_str!("../../../fixtures/git_server.py"));
        ops.write("registry.yml", "version: 0.1\nstorage: {filesystem: {rootdirectory: blobs}}\nhttp: {addr: ':5000'}\nauth: {htpasswd: {realm: lab, path: users}}");
        ops.on(server, "sed -i s,/usr/local/bin/noisy,/bin/sh, /etc/passwd; htpasswd -Bbc users ci sesame
             cp $(sed -n 's/^HostKey //p' /etc/ssh/sshd_config) ssh.key
             openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem -subj /CN=git -addext subjectAltName=IP:$SERVER
             for name in shop team mail site; do git init -qb main --bare $name.git; git clone -q $name.git; done
             rm -rf team team.git; git init -qb main --object-format=sha256 team; git init -qb main --object-format=sha256 --bare team.git
             git -C team remote add origin ../team.git").unwrap();
        let folder = ops.folder.to_str().unwrap();
        server.spawn("git", &["env", "-C", folder, "python3", "server.py"]).unwrap();
        server.spawn("registry", &["env", "-C", folder, "docker-registry", "serve", "registry.yml"]).unwrap();
        ops.shows("curl -sk https://$SERVER && curl -s $SERVER:5000/v2/", "UNAUTHORIZED");
        ops
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder.join(name), text).unwrap();
    }

    fn on(&self, host: &Host, script: &str) -> Result<String, String> {
        let start = format!(
            "exec 2>&1; cd {}; export HOME=$PWD TMPDIR=$PWD SERVER={}",
            self.folder.display(),
            self.cluster.lab.client().address()
        );
        let output = host.exec_within(&["sh", "-ec", &format!("{start}\n{script}")], Duration::from_secs(180)).unwrap();
        if output.is_success() { Ok(without_waits(&output.stdout)) } else { Err(output.stdout) }
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        self.on(self.cluster.manager(), script).unwrap()
    }

    #[track_caller]
    fn fails(&self, script: &str, wanted: &str) {
        let said = self.on(self.cluster.manager(), script).unwrap_err();
        assert!(said.contains(wanted), "{script}: {said}");
    }

    #[track_caller]
    fn shows(&self, script: &str, wanted: &str) {
        let mut last = String::new();
        let found = until(wanted, Duration::from_secs(150), || {
            std::thread::sleep(Duration::from_millis(300));
            last = self.on(self.cluster.manager(), script).unwrap_or_else(|said| said);
            last.contains(wanted)
        });
        assert!(found.is_ok(), "{script}: {wanted:?} is not in {last}\n{}", self.sh("rswarm status || true"));
    }

    /// Pushes a stack with one service, and returns the commit.
    fn push(&self, repository: &str, keys: &str) -> String {
        self.write(&format!("{repository}/compose.yml"), &file(keys));
        let commit = "git add -A; git -c user.name=ci -c user.email=ci@ops.test commit -qm change";
        self.sh(&format!("cd {repository}; {commit}; git push -q origin HEAD:main; git rev-parse HEAD")).trim().into()
    }
}

fn file(keys: &str) -> String {
    format!("services:\n  web: {{<<: {{image: '{BUSYBOX}', command: sleep 999}}, {QUICK}, {keys}}}\n")
}

#[test]
fn the_cluster_keeps_stacks_and_follows_their_repositories_and_images() {
    let ops = Ops::new();
    std::thread::scope(|scope| {
        for part in [
            an_edit_keeps_secrets,
            a_compose_project_is_edited,
            a_push_over_https_is_deployed,
            a_commit_needs_consent_for_other_data,
            a_commit_writes_its_files_into_a_writable_folder,
            a_deployer_follows_over_ssh,
            a_service_follows_its_tag,
        ] {
            let ops = &ops;
            scope.spawn(move || part(ops));
        }
    });
    a_new_leader_rolls_a_bad_commit_back_once(&ops);
}

fn an_edit_keeps_secrets(ops: &Ops) {
    ops.write(
        "blog.yml",
        &(file("secrets: [key], environment: {V: one, URL: 'db://${KEY}@db'}") + "secrets: {key: {environment: KEY}}"),
    );
    ops.sh("KEY=planted rswarm stack deploy -q --resolve-image never -c blog.yml blog");
    let source = ops.sh("rswarm stack source blog");
    assert!(source.contains("V: one") && !source.contains("planted"), "{source}");
    ops.sh("EDITOR='sed -i s/one/two/' rswarm stack edit -q blog");
    assert_eq!(
        ops.sh("rswarm exec blog_web sh -c 'echo $V $URL $(cat /run/secrets/key)'"),
        "two db://planted@db planted\n"
    );
    ops.fails("EDITOR='sed -i s/@db/@other/' rswarm stack edit blog", "needs the value behind");
    ops.fails(
        "EDITOR='rswarm stack edit -q --set V=three blog; sed -i s/two/mine/' rswarm stack edit blog",
        "somebody has changed",
    );
    ops.sh(
        "grep -q mine rswarm-edit-*/blog.yml; rswarm stack rollback -q blog; rswarm stack source blog | grep -q two",
    );
    ops.sh("rswarm stack source --from-specs blog | rswarm stack diff --resolve-image never -c - blog");
}

fn a_compose_project_is_edited(ops: &Ops) {
    ops.sh("mkdir -p wiki/conf; echo settings >wiki/conf/a");
    ops.write("wiki/compose.yml", &file("environment: [V=one], volumes: ['./conf:/conf:ro', './data:/data']"));
    ops.sh("cd wiki; rswarm up -q; echo rows >data/a");
    ops.on(ops.cluster.host("m3"), "rswarm stack edit -q --set V=two wiki").unwrap();
    assert_eq!(ops.sh("rswarm exec wiki_web sh -c 'echo $V; cat /conf/a /data/a'"), "two\nsettings\nrows\n");
}

fn a_commit_needs_consent_for_other_data(ops: &Ops) {
    ops.sh("echo ci:sesame | cat - cert.pem | rswarm secret create mail -");
    ops.push("mail", "volumes: ['./one:/rows']");
    ops.sh("rswarm stack deploy -q --compose --pull never --git https://$SERVER/mail.git#main --git-secret mail mail");
    ops.push("mail", "volumes: ['./two:/rows']");
    ops.sh("rswarm stack sync -q mail");
    ops.push("mail", "volumes: ['./three:/rows']");
    for wanted in ["its data stays in volume mail_folder.two", "the variables of stack mail stay as they were"] {
        ops.fails("rswarm stack sync -q --set PW=sesame mail", wanted);
    }
    ops.push("mail", "volumes: ['./two:/rows'], environment: ['PW=${PW:-default}']");
    assert_eq!(ops.sh("rswarm stack sync -q mail >/dev/null 2>&1; rswarm exec mail_web sh -c 'echo $PW'"), "default\n");
    ops.push("mail", "volumes: ['./two:/rows'], environment: ['PW=$UNSET']");
    let set_up = "rswarm stack deploy -q --pull never --git https://$SERVER/mail.git#main --git-secret mail mail";
    ops.fails(set_up, "repeat stack deploy --git with --set UNSET=VALUE");
    ops.sh("rswarm stack rm mail");
}

fn a_commit_writes_its_files_into_a_writable_folder(ops: &Ops) {
    let push = |script: &str| {
        ops.sh(&format!("cd site; {script}"));
        ops.push("site", "volumes: ['./conf:/conf']")
    };
    let read = "echo $(rswarm exec site_web sh -c 'cd /conf; ls; cat a')";
    ops.sh("echo ci:sesame | cat - cert.pem | rswarm secret create site -");
    push("mkdir conf; echo first | tee conf/a conf/old");
    ops.sh("rswarm stack deploy -q --compose --pull never --git https://$SERVER/site.git#main --git-secret site site");
    ops.sh("rswarm exec site_web touch /conf/own");
    push("echo second | tee conf/a conf/new; rm conf/old");
    ops.sh("rswarm stack sync -q site");
    assert_eq!(ops.sh(read), "a new own second\n");

    ops.sh("rswarm exec site_web sh -c 'echo mine > /conf/a'");
    push("echo third > conf/a");
    ops.fails("rswarm stack sync -q site", "also changed on the node: /conf/a");
    assert_eq!(ops.sh(read), "a new own mine\n");
    ops.sh("rswarm stack sync -q --accept-data /conf site");
    assert_eq!(ops.sh(read), "a new own third\n");
    ops.sh("rswarm stack rollback -q site");
    assert_eq!(ops.sh(read), "a new own second\n");

    ops.sh("rswarm stack sync -q site; rswarm exec site_web sh -c 'echo mine > /conf/a'");
    push("echo fourth | tee conf/a conf/new");
    ops.sh("rswarm stack sync -q --keep-data /conf site");
    assert_eq!(ops.sh("rswarm exec site_web cat /conf/a /conf/new"), "mine\nfourth\n");
    ops.sh("rswarm stack rm site");
}

fn a_push_over_https_is_deployed(ops: &Ops) {
    let (follow, version) = (
        "rswarm stack deploy -q --resolve-image never --git https://$SERVER/shop.git#main --every 1s --git-secret git shop",
        "rswarm exec shop_web cat /version",
    );
    ops.sh("echo ci:sesame | cat - cert.pem | rswarm secret create git -");
    ops.fails(follow, "is empty");
    let release = |name: &str| {
        ops.write("shop/Dockerfile", &format!("FROM {BUSYBOX}\nRUN echo {name} >/version"));
        ops.push("shop", "image: 'shop:1', build: .")
    };
    release("one");
    ops.sh(follow);
    ops.fails(&follow.replace("#main", "#mian"), "shop.git#main as before");
    let commit = release("two");
    ops.shows("rswarm stack history --format '{{.Commit}} {{.Result}}' shop", &format!("{commit} succeeded"));
    assert_eq!(ops.sh(version), "two\n");
    ops.shows("rswarm audit --format json", &commit);
    ops.sh("echo A=1 >host.env; ln -s $PWD/host.env shop/link.env");
    for keys in [
        "env_file: link.env",
        "env_file: ../../../../../../../../../../../../../../../../etc/os-release",
        "user: '${RSWARM_TOKEN:?}'",
        "imaeg: a",
    ] {
        ops.shows("rswarm status", &format!("commit {} cannot be deployed", &ops.push("shop", keys)[..7]));
    }
    ops.sh("mv shop.git away.git");
    ops.shows("rswarm status", "stack shop: cannot follow");
    ops.sh("mv away.git shop.git; rswarm stack rollback -q shop");
    release("three");
    ops.shows("rswarm status", "rolled back by hand");
    assert_eq!(
        (ops.sh(version), ops.sh(&format!("rswarm stack sync -q shop >/dev/null 2>&1; {version}"))),
        ("one\n".into(), "three\n".into())
    );
    a_service_that_leaves_the_files_is_reported(ops);
    ops.sh("rswarm service update -d --no-resolve-image --label-add by=hand shop_web");
    ops.shows("rswarm status", "drift: shop_web");
}

fn a_service_that_leaves_the_files_is_reported(ops: &Ops) {
    let push = |edit: &str| {
        let commit = "git -c user.name=ci -c user.email=ci@ops.test commit -qam change";
        ops.sh(&format!("cd shop; {edit}; {commit}; git push -q origin HEAD:main; git rev-parse HEAD"))
    };
    let commit = push(&format!("echo '  spare: {{image: \"{BUSYBOX}\", deploy: {{replicas: 0}}}}' >>compose.yml"));
    ops.shows("rswarm stack history --format '{{.Commit}} {{.Result}}' shop", &format!("{} succeeded", commit.trim()));
    push("sed -i /spare/d compose.yml");
    ops.shows("rswarm status", "commits no longer update shop_spare");
    assert!(!ops.sh("rswarm service rm shop_spare >/dev/null; rswarm status || true").contains("shop_spare"));
}

fn a_deployer_follows_over_ssh(ops: &Ops) {
    ops.sh("rswarm stack allow --image busybox team; rswarm token create --role deployer:team ci >token; echo signed >hook
         for pair in 'team_key ssh.key' 'team_hook hook'; do rswarm secret create -l com.docker.stack.namespace=team $pair; done
         rswarm secret create other ssh.key; rswarm swarm update --ui-domain ui.test");
    let follow = "RSWARM_TOKEN=$(cat token) rswarm stack deploy -q --resolve-image never --git root@$SERVER:$PWD/team.git --every 0s --webhook-secret team_hook team --git-secret";
    ops.push("team", "environment: [V=one]");
    ops.fails(&format!("{follow} other"), "has no secret other");
    ops.sh(&format!("{follow} team_key"));
    let hook = |secret: &str| {
        format!(
            "curl -sk --connect-to ::10.99.0.1: -d push https://ui.test/hooks/team -H \"X-Hub-Signature-256: sha256=$(printf push | openssl sha256 -r -hmac {secret} | cut -c-64)\""
        )
    };
    ops.shows(&hook("guessed"), "no stack has a webhook");
    ops.push("team", "environment: [V=two]");
    ops.shows(&hook("signed"), "accepted");
    ops.shows("rswarm exec team_web env", "V=two");
    ops.push("team", "volumes: ['/srv:/srv']");
    ops.fails("rswarm stack sync team", "--bind");
    ops.fails("rswarm token rm ci; rswarm stack sync team", "may no longer deploy");
    ops.fails("rswarm stack rm team; rswarm stack sync team", "follows no repository");
}

fn a_service_follows_its_tag(ops: &Ops) {
    let push = |name: &str, command: &str| {
        ops.sh(&format!(
            "export HOME=$PWD/builder; echo sesame | rswarm login -u ci --password-stdin $SERVER:5000
             printf 'FROM {BUSYBOX}\nENV V={name}\nCMD {command}' | rswarm build -qt $SERVER:5000/app -
             rswarm push -q $SERVER:5000/app; rswarm rmi $SERVER:5000/app"
        ));
    };
    push("one", "sleep 999");
    ops.write(
        "app.yml",
        &format!(
            "services:
  web: &web {{image: '${{SERVER}}:5000/app', {QUICK}, x-rswarm: {{auto_update: '* * * * *'}}}}
  shy: {{<<: *web, x-rswarm: {{auto_update: {{schedule: '* * * * *', mode: notify}}}}}}"
        ),
    );
    ops.sh("echo sesame | rswarm login --stack app -u ci --password-stdin $SERVER:5000; rswarm stack deploy -q -c app.yml app");
    ops.shows("rswarm stack diff -c app.yml other", "could not be accessed");
    // The successor of this project's task would wait for the folder, so the task must stay.
    ops.sh("mkdir tidy; echo sesame | rswarm login --stack tidy -u ci --password-stdin $SERVER:5000");
    let keys = format!("{QUICK}, volumes: ['./cache:/cache'], x-rswarm: {{auto_update: '* * * * *'}}");
    ops.write("tidy/compose.yml", &format!("services: {{web: {{image: '${{SERVER}}:5000/app', {keys}}}}}"));
    ops.sh("cd tidy; rswarm up -q; rm -r cache");
    push("bad", "false");
    ops.shows("rswarm service inspect app_web", "rollback_completed");
    ops.shows("rswarm status", "app_shy: its tag has a newer image");
    ops.sh("rswarm stack deploy -q -c app.yml app; rswarm exec app_web env | grep V=one");
    push("two", "sleep 999");
    ops.shows("rswarm exec app_web env", "V=two");
    ops.shows("rswarm exec app_shy env", "V=one");
    ops.shows("rswarm status", "tidy/cache is missing on node");
    ops.sh("rswarm exec tidy_web env | grep V=one; cd tidy; rswarm up -q --pull always");
    ops.shows("rswarm exec tidy_web env", "V=two");
}

fn a_new_leader_rolls_a_bad_commit_back_once(ops: &Ops) {
    let (commit, history) =
        (ops.push("shop", "command: sleep 2"), "rswarm stack history --format '{{.Commit}} {{.Result}}' shop");
    ops.shows(history, &commit);
    ops.cluster.host(&ops.cluster.leader().unwrap()).sigkill_daemon().unwrap();
    ops.shows(history, &format!("{commit} rolled back"));
    let polls = || std::fs::read_to_string(ops.cluster.lab.client().log("git")).unwrap().lines().count();
    let before = polls();
    ops.cluster.until("the new leader has polled", || polls() > before + 3);
    assert_eq!(ops.sh(history).matches(&commit).count(), 1);
    ops.write("shop/README", "no part of the stack");
    ops.push("shop", "command: sleep 2");
    ops.shows("rswarm stack sync --show shop", "has the same services as commit");
}
