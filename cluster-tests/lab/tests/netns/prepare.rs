//! The checks before a deploy, with several clients and beside a real dockerd. They share one cluster.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::PathBuf;
use std::time::Duration;

use prost::Message as _;
use rswarm_api::{Wire as _, pb};
use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_lab::docker;
use rswarm_types::follow::{Follow, GitOption, GitSpec, OneDeploy};

pub struct Project<'a> {
    cluster: &'a Cluster,
    folder: PathBuf,
}

impl<'a> Project<'a> {
    /// The project has the service `web` with these keys. `rest` continues the file.
    pub fn new(cluster: &'a Cluster, name: &str, keys: &str, rest: &str) -> Self {
        let folder = cluster.manager().log("projects").with_extension("").join(name);
        let base = format!("image: '{BUSYBOX}', command: sleep 999, stop_signal: SIGKILL");
        let text = format!("version: '3.8'\nx-base: &base {{{base}}}\nservices:\n  web: {{<<: *base, {keys}}}\n{rest}");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("compose.yml"), text).unwrap();
        std::fs::write(folder.join("upload.py"), include_str!("../../../fixtures/upload.py")).unwrap();
        Self { cluster, folder }
    }

    pub fn try_sh(&self, script: &str) -> Result<String, String> {
        let (folder, docker) = (self.folder.display(), docker::cli().unwrap());
        let script = format!("exec 2>&1; cd {folder}; PATH=$(dirname {docker}):$PATH\n{script}");
        let output = self.cluster.manager().exec_within(&["sh", "-ec", &script], Duration::from_secs(180)).unwrap();
        self.cluster.manager().await_programs().unwrap();
        // On a busy machine, any command may say that it waits. At a terminal, it clears that line itself.
        let is_wait = |line: &str| line.starts_with("still waiting after") && !line.contains('\r');
        let said = output.stdout.split_inclusive('\n').filter(|line| !is_wait(line)).collect();
        if output.is_success() { Ok(said) } else { Err(said) }
    }

    #[track_caller]
    pub fn says(&self, script: &str, wanted: &str) -> String {
        let said = self.try_sh(script).unwrap();
        assert!(said.contains(wanted), "{script}: {said}");
        said
    }

    /// Returns the commands that the refusal recommends.
    #[track_caller]
    pub fn refuses(&self, script: &str, wanted: &str) -> String {
        let said = self.try_sh(script).unwrap_err();
        assert!(said.contains(wanted), "{script}: {said}");
        said.lines().filter(|line| line.starts_with("         ")).collect::<Vec<_>>().join("\n")
    }
}

#[test]
fn no_deploy_ignores_what_another_client_or_docker_has() {
    let cluster = Cluster::new(1, 1);
    std::thread::scope(|scope| {
        for part in [
            edits_are_named,
            dockers_client_keeps_settings,
            a_swarm_stack_gets_its_network_and_keeps_its_secret,
            a_checkout_has_the_files_of_up,
            the_dashboard_starts_a_project,
        ] {
            let cluster = &cluster;
            scope.spawn(move || part(cluster));
        }
    });
    a_project_moves_in_from_docker(&cluster);
}

fn edits_are_named(cluster: &Cluster) {
    let keys = "secrets: [key], environment: {A: one, B: one, URL: 'db://${KEY}@db'}";
    let wiki = Project::new(cluster, "wiki", keys, "secrets: {key: {environment: KEY}}");
    wiki.says("KEY=planted1 rswarm up --no-wait; rswarm stack edit -d --set A=two wiki", "");
    let plan = wiki.says(
        "rswarm stack edit -d --set KEY=planted2 wiki; rswarm stack rollback --dry-run wiki",
        "rswarm-hidden(changed)",
    );
    assert!(!plan.contains("planted"), "{plan}");
    wiki.says("KEY=planted1 rswarm up --dry-run", "the dashboard: secret wiki_key");
    wiki.says("KEY=planted2 rswarm up --dry-run", "the dashboard: variable A of wiki_web;");
    wiki.refuses("echo n | KEY=planted2 script -qec 'rswarm up' /dev/null", "stack wiki was not changed");
    let copied = wiki.says("sed -i 's/: one/: two/g' compose.yml; KEY=planted2 rswarm up --no-wait", "Updating");
    assert!(!copied.contains("undo"), "{copied}");
    wiki.says(
        "rswarm service update -d --env-add C=1 wiki_web; KEY=planted2 rswarm up --dry-run",
        "replace: variable C",
    );
}

fn dockers_client_keeps_settings(cluster: &Cluster) {
    let keys = "x-rswarm: {auto_update: {schedule: '0 4 1 1 *'}, domain: {name: blog.test, tls: 'off'}}";
    let blog = Project::new(cluster, "blog", keys, "");
    let (deploy, docker) =
        ("stack deploy --resolve-image never -c compose.yml", "docker -H unix:///run/rswarm/docker.sock");
    blog.says(&format!("rswarm {deploy} -d blog; {docker} {deploy} blog"), "keeps its auto_update");
    blog.says(&format!("{docker} service update -d --label-rm rswarm.auto-update blog_web"), "");
    let labels = blog.says("rswarm service inspect --format '{{json .Spec.Labels}}' blog_web", "blog.test");
    assert!(!labels.contains("0 4 1 1"), "{labels}");

    let news = Project::new(cluster, "news", "deploy: {labels: {rswarm.auto-update: '0 4 1 1 *'}}", "");
    news.says(
        &format!("{docker} {deploy} news; sed -i s/rswarm.auto-update/other/ compose.yml; {docker} {deploy} news"),
        "",
    );
    assert!(
        !news.says("rswarm service inspect --format '{{json .Spec.Labels}}' news_web", "other").contains("auto-update")
    );
}

fn a_swarm_stack_gets_its_network_and_keeps_its_secret(cluster: &Cluster) {
    let rest = "secrets: {key: {name: live_key, file: key}}\nnetworks: {default: {internal: '${INTERNAL:-false}'}}";
    let live = Project::new(cluster, "live", "secrets: [key]", rest);
    let (deploy, docker) =
        ("stack deploy --resolve-image never -c compose.yml", "docker -H unix:///run/rswarm/docker.sock");
    live.says(&format!("echo one >key; rswarm {deploy} -q live; INTERNAL=true rswarm {deploy} -q live"), "");
    assert!(!live.says("rswarm exec live_web ip route", "eth0").contains("default"));
    for client in ["rswarm", docker] {
        live.refuses(&format!("echo two >key; {client} {deploy} trial"), "secret live_key belongs to stack live");
    }
    live.says(
        &format!("echo one >key; {docker} {deploy} trial; rswarm secret inspect live_key"),
        r#"namespace": "live""#,
    );
}

fn a_checkout_has_the_files_of_up(cluster: &Cluster) {
    let mail = Project::new(cluster, "mail", "init: true", "");
    mail.says("echo 'services: {web: {hostname: overridden}}' >compose.override.yml", "");
    let deploy = |flags: &[GitOption]| dry_run_of_commit("mail", GitSpec { flags: flags.into(), ..GitSpec::default() });
    mail.says(&deploy(&[GitOption::Compose, GitOption::FilesOfUp]), "overridden");
    assert!(!mail.says(&deploy(&[GitOption::Compose]), "compose.override.yml is ignored").contains("overridden"));
}

/// Returns a command that tries the project's folder as the leader tries a commit.
pub fn dry_run_of_commit(stack: &str, spec: GitSpec) -> String {
    const LEADER: &str = r#"import socket, subprocess, sys
own, theirs = socket.socketpair()
own.sendall(bytes(map(int, sys.argv[1:])))
own.shutdown(socket.SHUT_WR)
sys.exit(subprocess.call(["rswarm", "stack", "deploy-commit"], stdin=theirs))"#;
    let once = Some(OneDeploy { is_dry_run: true, ..OneDeploy::default() });
    let follow = Some(Follow { stack: stack.into(), spec, once, version: 1, asked: 1, ..Follow::default() }.to_pb());
    let order = pb::CommitOrder { follow, has_consent: true, root: "..".into(), folder: format!("/{stack}") };
    format!("python3 -c '{LEADER}' {}", Vec::from_iter(order.encode_to_vec().iter().map(u8::to_string)).join(" "))
}

fn the_dashboard_starts_a_project(cluster: &Cluster) {
    let keys = "volumes: ['./data:/data', './conf:/conf:ro', './run.sh:/run.sh']";
    let site = Project::new(cluster, "site", keys, "  db: {<<: *base, profiles: [db]}");
    site.says(r"mkdir conf; echo uploaded >conf/a; printf '#!/bin/sh\ncp /conf/a /data; cat /data/a' >run.sh", "");
    let upload = |values: &str| format!("python3 upload.py site '{values}' compose.yml conf/a run.sh");
    site.says(&upload(r#"{"is_compose": true, "variables": "COMPOSE_PROFILES=db"}"#), "Deploying site");
    cluster.until("the script runs", || {
        site.try_sh("rswarm exec site_web /run.sh").is_ok_and(|said| said.contains("uploaded"))
    });
    site.says(&upload(r#"{"prunes": true}"#), "enable its profile");
    site.refuses("rswarm up --prune", "enable its profile");
    site.refuses("rswarm stack edit --yes --prune --set COMPOSE_PROFILES=none site", "enable its profile");
    site.says(r#"EDITOR="sed -i 's,volumes: .,&./more:/more\, ,'" rswarm stack edit -d site"#, "site_folder.more");
}

fn a_project_moves_in_from_docker(cluster: &Cluster) {
    let shop = Project::new(cluster, "shop", "volumes: ['photos:/photos']", "volumes: {photos: {}}");
    // A container behind rswarm's own socket is not Docker's.
    let own = "rswarm run -d --name own -l com.docker.stack.namespace=shop";
    let plan = format!("{own} {BUSYBOX} sleep 99; DOCKER_HOST=unix:///run/rswarm/docker.sock rswarm up --dry-run");
    assert!(!shop.says(&plan, "shop_web").contains("Docker"));

    cluster.manager().start_docker().unwrap();
    let labels = "-l com.docker.compose.project=old -l com.docker.compose.service=web -l com.docker.compose.project.working_dir=$PWD";
    shop.says(
        &format!(
            "rswarm export own | docker import - base
             docker run -d --name web --network none --restart always --stop-signal KILL {labels} -v old_photos:/photos -v /rows base sleep 999
             docker exec web sh -c 'echo wedding >/photos/a; echo orders >/rows/a'"
        ),
        "",
    );
    let stop = shop.refuses("rswarm up", "Docker runs this project");
    shop.refuses("docker stop web; rswarm up", "Docker would restart");
    shop.says(&stop, "");
    shop.refuses("rswarm up --accept-data /photos", "--accept-data web:/rows");
    assert!(!shop.says("rswarm up --dry-run --accept-data /photos --accept-data web:/rows", "").contains("Docker"));
    shop.says("rswarm stack deploy --dry-run -c compose.yml old", "volume old_photos");

    // Without a daemon, the data folder answers. A rootless daemon has it below HOME.
    shop.says("docker update --restart always web; kill $(cat /run/docker.pid)", "");
    cluster.until("dockerd has ended", || shop.try_sh("test ! -e /run/docker.pid").is_ok());
    shop.says("mkdir -p .local/share; ln -s /var/lib/rswarm/docker .local/share/docker", "");
    let up = "HOME=$PWD rswarm up -q";
    shop.says(&shop.refuses(up, "Docker would restart"), "");
    // The scheduler prefers the emptier worker, unless it knows where the copies are.
    cluster.create(&format!("--name load --replicas 5 --constraint node.role==manager {BUSYBOX} sleep 999"));
    shop.says(&shop.refuses(up, "volume old_photos"), "");
    shop.says(&format!("sed -i 's,volumes: \\[,&/rows\\, ,' compose.yml; {up}"), "");
    shop.says("rswarm exec shop_web cat /photos/a /rows/a", "wedding\norders");
}
