//! `rswarm takeover`, beside a real dockerd.

#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_lab::docker::ImageStore;
use rswarm_lab::{Host, docker};

use super::prepare::Project;

/// Defines `compose`, which is the stock Compose on Docker's socket.
fn stock() -> String {
    format!("compose() {{ {} \"$@\"; }}\n", docker::compose().unwrap())
}

/// Returns a script that runs `command` with a file in `/etc` that only this command sees. `content` prints that file.
fn with_etc_file(name: &str, content: &str, command: &str) -> String {
    format!(
        "own=$(mktemp -d -p /run); mkdir -p $(dirname $own/{name}); {content} >$own/{name}
         unshare --mount sh -ec \"mount -n -t overlay -o lowerdir=$own:/etc etc /etc; {command}\""
    )
}

#[test]
fn projects_and_a_swarm_move_in_and_back_with_their_data() {
    let cluster = Cluster::new(1, 0);
    cluster.manager().start_docker().unwrap();
    let keys = "restart: always, environment: {A: $A}, volumes: ['rows:/rows', '/unnamed', './files:/files']";
    let rest = "  off: {<<: *base, volumes: ['/old', './notes:/notes']}\nvolumes: {rows: {}}";
    let shop = Project::new(&cluster, "shop", keys, rest);
    let append = |word: &str| format!("sh -c 'for d in rows unnamed files; do echo {word} >>/$d/a; done'");
    shop.says(
        &format!("rswarm save {BUSYBOX} | docker load; echo A=1 >.env; {}compose up -d; compose stop off", stock()),
        "",
    );
    shop.says(&format!("echo one >notes/a; docker exec shop-web-1 {}", append("one")), "");
    let read = "cat /rows/a /unnamed/a /files/a";

    shop.refuses("A=2 rswarm takeover --yes", "variable A");
    shop.refuses("echo n | rswarm takeover", "nothing was changed");
    let failing = "cp compose.yml good.yml; sed -i 's/restart: always/&, healthcheck: {test: [CMD, nope], interval: 100ms}/' compose.yml";
    shop.refuses(&format!("{failing}; rswarm takeover --yes --wait-timeout 2s"), "the takeover was undone");
    shop.says(&format!("docker exec shop-web-1 {read}"), "one\none\none");
    // The service becomes healthy only after a job has started Docker's container again.
    let waiting = "sed -i 's/CMD, nope/CMD, ls, \\/files\\/again/; s/100ms/&, start_period: 1h/' compose.yml";
    let job = "until rswarm exec shop_web true; do sleep 0.2; done; docker start shop-web-1; touch files/again";
    shop.refuses(
        &format!("{waiting}; ({job}) >/dev/null 2>&1 & rswarm takeover --yes"),
        "Docker runs shop-web-1 again",
    );
    assert_eq!(shop.says("rswarm compose ps -q; docker stop shop-web-1 >/dev/null", ""), "");
    shop.says("rswarm takeover --undo --yes", "Docker runs project shop again");
    shop.says(&format!("mv good.yml compose.yml; docker exec shop-web-1 {read}"), "one\none\none");

    // SIGKILL while Docker waits for a container leaves services that have never run.
    let slow = r#"command: [sh, -c, 'trap "ls /flags/go && exit" TERM; while :; do sleep 0.1; done'], stop_signal: TERM,
        stop_grace_period: 1h, ports: ['8083:80'], volumes: ['pages:/pages', './flags:/flags']"#;
    let wiki = Project::new(&cluster, "wiki", slow, "volumes: {pages: {}}");
    wiki.says(&format!("{}compose up -d; compose exec web touch /pages/a", stock()), "");
    let killed = "rswarm takeover --yes -p wiki --port-allow 8083=none >said 2>&1 &
        until grep Stopping said; do sleep 0.1; done; kill -9 $!; wait || true; docker kill wiki-web-1";
    wiki.refuses(&format!("{killed}; rswarm up -q"), "Docker has its data in volume wiki_pages");
    wiki.says("touch flags/go; rswarm takeover --yes; rswarm compose exec web ls /pages/a", "");
    wiki.says("rswarm service inspect --pretty wiki_web | grep Reach", "8083/tcp is closed");
    wiki.says("rswarm takeover --undo --yes", "");
    wiki.says(&format!("{}compose down -t 0", stock()), "");

    // The pause for the copy makes Docker call this container unhealthy. Its name is that of its service.
    let keys = "volumes: ['posts:/posts'], container_name: blog_web, healthcheck: {test: [CMD, ls], interval: 2s}";
    let blog = Project::new(&cluster, "blog", keys, "volumes: {posts: {}}");
    blog.says(&format!("{}compose up -d --wait", stock()), "");
    let said = shop.says("rswarm takeover --yes; rswarm doctor", "rswarm now runs project blog, project shop");
    assert!(!said.contains("nothing waits"), "{said}");
    blog.says(&format!("rswarm compose exec web touch /posts/new; rswarm takeover --undo --yes -p blog\n{}compose exec web ls /posts/new; compose down", stock()), "");
    assert_eq!(shop.says("docker ps -q; rswarm compose ps --services", ""), "web\n");
    shop.says("rswarm stack data --format '{{.Name}} {{.Node}}' shop | LC_ALL=C sort", "./notes m1\noff:/old m1\n");
    shop.says(
        &format!("rswarm compose exec web {}; rswarm compose up -d; rswarm compose exec web {read}", append("two")),
        "one\ntwo\none\ntwo\none\ntwo",
    );
    let with_new_volume = "sed s/rows:/new:/ compose.yml >new.yml; rswarm up --dry-run -f new.yml";
    // Most users cannot read the takeover's own record.
    shop.says("mv /var/lib/rswarm/takeover/records.json .", "");
    shop.says(with_new_volume, "has only the data from before the takeover");
    shop.says("mv records.json /var/lib/rswarm/takeover/", "");
    shop.says("touch $(docker volume inspect -f '{{.Mountpoint}}' shop_rows)/stray", "");
    shop.says(with_new_volume, "Docker has its data in volume shop_rows");
    shop.refuses("rswarm takeover --undo --yes", "--data rswarm");
    shop.says(
        "rswarm takeover --undo --yes --data rswarm; ls /var/lib/rswarm/docker/before-rswarm-*/shop_rows",
        "stray",
    );
    shop.says(&format!("docker exec shop-web-1 {read}"), "one\ntwo\none\ntwo\none\ntwo");
    shop.says("docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' shop-web-1", "always");
    shop.says(&format!("{}compose down", stock()), "");

    a_swarm_moves(&cluster, &shop);
}

#[test]
fn a_takeover_names_what_stays_and_keeps_ports_closed_and_versions_apart() {
    let cluster = Cluster::new(1, 0);
    cluster.manager().start_docker().unwrap();
    let (host, up) = (cluster.manager(), format!("{}compose up -d", stock()));
    let server = "image: 'localhost:1/app:1', pull_policy: never, command: 'httpd -f -p 80 -h /www'";
    let old = Project::new(&cluster, "old", &format!("{server}, ports: ['8081:80']"), "");
    let import = |version: u8| {
        let files = format!(
            "docker create --name seed {BUSYBOX}; mkdir -p www; echo v{version} > www/index.html; docker cp www seed:/"
        );
        format!("{files}; docker commit seed localhost:1/app:1; docker rm seed")
    };
    old.says(&format!("rswarm save {BUSYBOX} | docker load; {}; {up}; {}", import(1), import(2)), "");
    let sick = "healthcheck: {test: [CMD, nope], interval: 100ms, retries: 1}";
    let new = Project::new(&cluster, "new", &format!("{server}, ports: ['8082:80'], {sick}"), "");
    new.says(&format!("{up}; until docker ps | grep unhealthy; do sleep 0.2; done"), "");
    let taxes = Project::new(&cluster, "taxes", "volumes: ['rows:/rows']", "volumes: {rows: {}}");
    taxes.says(&format!("{up}; compose exec web touch /rows/a; compose down"), "");
    taxes.refuses("rswarm up -q", "docker compose create");
    let spy = "volumes: ['own:/own', '/var/lib/rswarm/docker/volumes/spy_own/_data:/source:ro']";
    let spy = Project::new(&cluster, "spy", spy, "volumes: {own: {}}");
    spy.says(&format!("mount -n --make-rshared /var/lib/rswarm; docker volume create spy_own; {up}"), "");
    old.says(&format!("docker run -d --name vault -v vault:/d --stop-signal KILL {BUSYBOX} sleep 999"), "");

    let plan = old.says("rswarm takeover --dry-run 2>&1 || true", "only the old files of volume spy_own");
    assert!(plan.contains("the other projects can move: rswarm takeover --project new --project old\n"), "{plan}");
    spy.says(&format!("{}compose down -v", stock()), "");
    let plan = old.says("rswarm takeover --dry-run", "project taxes is down");
    let all = "docker ps -a --format 'container {{.Names}}'; docker volume ls --format 'volume {{.Name}}'";
    for object in
        old.says(&format!("{all}; docker network ls -f type=custom --format 'network {{{{.Name}}}}'"), "").lines()
    {
        let is_named = |line: &&str| {
            line.starts_with(&format!("+ {object} "))
                || line.starts_with(&format!("- {object} "))
                || line.ends_with(&format!("from {object}"))
        };
        assert_eq!(plan.lines().filter(is_named).count(), 1, "{object} in {plan}");
    }

    // Without Docker's own rules, its ports pass the chain INPUT.
    old.says("iptables -I INPUT -p tcp --dport 5432 -j DROP; rswarm takeover --dry-run", "");
    let alone = with_etc_file("docker/daemon.json", "echo '{\"iptables\": false}'", "rswarm takeover --dry-run");
    old.refuses(&alone, "iptables -A INPUT");
    old.refuses("ip6tables -I INPUT -p tcp --dport 8082 -j DROP; rswarm takeover --dry-run", "over IPv6");
    let listed = "cp compose.yml plain.yml; sed -i \"s/ports: [^]]*]/&, x-rswarm: {port_allow: [any]}/\" compose.yml";
    old.refuses(&format!("{listed}; rswarm takeover --dry-run --port-allow 8081=none"), "write the list of 8081 there");
    let protected = "cp plain.yml compose.yml; echo 'x-rswarm: {backup: spare}' >>compose.yml";
    old.refuses(&format!("{protected}; rswarm takeover --dry-run"), "names the backup target spare");
    old.says("mv plain.yml compose.yml", "");
    let table = "table ip own { chain closing { type filter hook forward priority 0; oifname \"br-*\" drop; }; }";
    old.refuses(&format!("nft '{table}'; rswarm takeover --dry-run"), "nft table ip own, chain closing");
    old.says("nft delete table ip own", "");
    old.says("iptables -I DOCKER-USER -i eth0 -p tcp --dport 5432 -j DROP", "");
    old.refuses("rswarm takeover --yes --port-allow 8081=any", "open to everyone: 8082 of new_web");
    let lists = "--port-allow 8081=any --port-allow 8082=none";
    old.says(&format!("rswarm takeover --yes --wait-timeout 2m {lists}"), "docker.sock rm new-web-1 old-web-1");
    assert!(
        !old.says("rswarm inspect -f '{{json .NetworkSettings.Networks}}' old-web-1", "old_default")
            .contains("ingress")
    );
    let page = |from: &Host, port: u16| {
        let address = format!("http://{}:{port}", host.address());
        from.exec(&["curl", "-sf", "-m", "2", &address]).and_then(|output| output.text()).unwrap_or_default()
    };
    let client = cluster.lab.client();
    cluster.until("both versions serve", || page(client, 8_081) == "v1\n" && page(host, 8_082) == "v2\n");
    assert_eq!(page(client, 8_082), "");
    old.says("rswarm up -q", "");
    cluster.until("the next deploy takes the tag's version", || page(client, 8_081) == "v2\n");

    let moved = "cp compose.yml first.yml; sed -i s/8082:80/8084:81/ compose.yml; rswarm up --dry-run; mv first.yml compose.yml";
    new.says(moved, "loses its list of clients");

    // Findings appear later, and change no exit code.
    assert!(!old.says("rswarm status", "").contains("Docker"));
    assert!(!old.says("rswarm service update -q --port-allow-rm all old_web; rswarm status", "").contains("no list"));
    let of_docker = "DOCKER-USER -o br-+ -p tcp --dport 5432 -j DROP";
    old.says(
        &format!("iptables -I {of_docker}; rswarm status; iptables -D {of_docker}"),
        "old_web has no list for port 8081",
    );
    old.says(&format!("iptables -I DOCKER-USER -s {} -j REJECT", client.address()), "");
    assert_eq!(page(client, 8_081), "");
    let saved = "nft list table inet rswarm";
    let said = old.says(&with_etc_file("nftables.conf", saved, "rswarm doctor"), "");
    assert!(!said.contains("port-unfiltered") && !said.contains("firewall-unloadable"), "{said}");
    let older = format!("{saved} | sed 's/typeof tcp.*/type 0/'");
    old.says(&with_etc_file("nftables.conf", &older, "rswarm doctor"), "firewall-unloadable");
    old.says(
        &format!("sed -i s/8081/8083/ compose.yml; {up}; rswarm doctor"),
        "docker-copy: Docker runs a copy of old",
    );
}

#[test]
#[ignore = "needs Debian's unstable release: cargo xtask test --long"]
fn the_newest_docker_hands_over_built_images_from_the_containerd_store() {
    let cluster = Cluster::new(1, 0);
    cluster.manager().start_newest_docker(ImageStore::Containerd).unwrap();
    let [client, compose, usr] =
        [docker::newest_cli(), docker::newest_compose(), docker::newest_daemon()].map(Result::unwrap);
    let newest = format!(
        "export DOCKER_CONFIG=$PWD/../config; mkdir -p $DOCKER_CONFIG; ln -sfn {usr}/libexec/docker/cli-plugins $DOCKER_CONFIG/
         docker() {{ {client} \"$@\"; }}; compose() {{ {compose} \"$@\"; }}\n"
    );
    let hooks = "pre_start: [{command: [sh, -c, 'echo hook >>/rows/a']}], post_start: [{command: touch /started}]";
    let rest =
        format!("  app: {{build: ., command: sleep 999, stop_signal: SIGKILL, volumes: ['rows:/rows'], {hooks}}}");
    let shop = Project::new(&cluster, "shop", "pull_policy: never", &format!("{rest}\nvolumes: {{rows: {{}}}}"));
    let files = format!("rswarm create --name seed {BUSYBOX}; rswarm export seed >root.tar; rswarm rm seed");
    shop.says(&format!("{files}; printf 'FROM scratch\\nADD root.tar /\\n' >Dockerfile"), "");
    // The second build gives the tag a new index, and Docker forgets the one that the container names.
    shop.says(
        &format!("{newest}rswarm save {BUSYBOX} | docker load; compose up -d --build; compose up -d --build"),
        "",
    );
    shop.says("rswarm takeover --yes", "rswarm now runs project shop");
    shop.says("rswarm compose exec -T app sh -c 'ls /started; echo moved >>/rows/a; cat /rows/a'", "hook\nhook\nmoved");
    shop.says("rswarm compose images", "shop-app");
    shop.says(&format!("{newest}rswarm takeover --undo --yes; compose exec -T app cat /rows/a"), "moved");
}

fn a_swarm_moves(cluster: &Cluster, shell: &Project<'_>) {
    shell.says(
        &format!(
            "rswarm leave --force; docker swarm init --advertise-addr {}
             echo used | docker secret create used -; echo spare | docker secret create spare -
             docker network create --driver overlay back
             docker node update --label-add disk=ssd $(docker node ls -q)
             docker service create -q --no-resolve-image --name db --secret used --mount src=data,dst=/data --stop-signal KILL \\
               --network back --endpoint-mode dnsrr --constraint node.labels.disk==ssd {BUSYBOX} sleep 999
             docker exec $(docker ps -qf name=db) sh -c 'echo one >/data/a'",
            cluster.manager().address()
        ),
        "",
    );
    // dockerd sometimes leaves such a device when it stops. The other one belongs to the user.
    shell.says("ip link add vx-001002-abcde type vxlan id 4098 dstport 4789", "");
    shell.says("ip link add vx-office type vxlan id 7 dstport 4790", "");
    let broken =
        format!("docker service create -d --no-resolve-image --name odd --mount src=odd,dst=relative {BUSYBOX}");
    shell.refuses(&format!("{broken}; rswarm takeover --dry-run"), "service odd: invalid mount");
    shell.says("docker service rm odd", "");
    shell.says("rswarm takeover --yes", "rswarm now runs the swarm");
    assert_eq!(shell.says("ip -brief link | grep -o '^vx-[^ ]*'", ""), "vx-office\n");
    shell.says("rswarm exec db sh -c 'echo two >>/data/a; cat /run/secrets/used /data/a'", "used\none\ntwo");
    shell.says("rswarm service update -q --secret-add spare db; rswarm exec db cat /run/secrets/spare", "spare");
    shell.says("rswarm takeover --undo --yes", "Docker runs the swarm again");
    let rows = || shell.try_sh("docker exec $(docker ps -qf name=db) cat /run/secrets/used /data/a");
    cluster.until("Docker's task has the new rows", || rows().is_ok_and(|text| text == "used\none\ntwo\n"));
}
