//! `rswarm takeover`, beside a real dockerd.

#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_lab::docker;

use super::prepare::Project;

/// Defines `compose`, which is the stock Compose on Docker's socket.
fn stock() -> String {
    let program = docker::newer_clients().unwrap().join("usr/libexec/docker/cli-plugins/docker-compose");
    format!("compose() {{ {} \"$@\"; }}\n", program.display())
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
    shop.says(&format!("mv good.yml compose.yml; docker exec shop-web-1 {read}"), "one\none\none");

    let blog = Project::new(&cluster, "blog", "volumes: ['posts:/posts']", "volumes: {posts: {}}");
    blog.says(&format!("{}compose up -d", stock()), "");
    shop.says("rswarm takeover --yes", "rswarm now runs project blog, project shop");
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
    shell.says("rswarm takeover --yes", "rswarm now runs the swarm");
    assert_eq!(shell.says("ip -brief link | grep -o '^vx-[^ ]*'", ""), "vx-office\n");
    shell.says("rswarm exec db sh -c 'echo two >>/data/a; cat /run/secrets/used /data/a'", "used\none\ntwo");
    shell.says("rswarm service update -q --secret-add spare db; rswarm exec db cat /run/secrets/spare", "spare");
    shell.says("rswarm takeover --undo --yes", "Docker runs the swarm again");
    let rows = || shell.try_sh("docker exec $(docker ps -qf name=db) cat /run/secrets/used /data/a");
    cluster.until("Docker's task has the new rows", || rows().is_ok_and(|text| text == "used\none\ntwo\n"));
}
