//! Backups and restores of the paths that a stack writes outside its project.

use rswarm_lab::backup::restic;
use rswarm_lab::cluster::Cluster;

use super::{sh, step};
use crate::prepare::Project;

#[test]
fn a_stacks_backup_has_all_that_it_can_write() {
    let (cluster, target) = (&Cluster::new(1, 0), tempfile::tempdir().unwrap());
    sh(cluster.manager(), &format!("ln -s {} /run/lab/bin/restic", restic().unwrap().display()));
    cluster.run(&format!("backup-target create --node m1 spare {}", target.path().display()));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            step(cluster, "shared", two_stacks_share_a_path);
            step(cluster, "disk", a_disk_inside_is_saved_and_the_compose_file_stays);
        });
        step(cluster, "request", a_restore_replaces_a_host_path_only_on_request);
        step(cluster, "large", a_large_path_needs_a_setting);
    });
}

fn a_restore_replaces_a_host_path_only_on_request(cluster: &Cluster) {
    let cache = "{type: bind, source: ../cache, target: /cache, x-rswarm: {backup: none}}";
    let mounts = format!("volumes: ['../photos:/photos', '../notes:/notes', './own.json:/own.json', {cache}]");
    let shop = Project::new(cluster, "shop", &mounts, "");
    let write = |word| format!("rswarm exec shop_web sh -c 'echo {word} | tee /photos/a /notes /own.json /cache/a'");
    let read = "echo $(rswarm exec shop_web cat /photos/a /notes /own.json /cache/a)";
    shop.says(
        "mkdir ../photos ../cache; echo 0 | tee ../notes own.json; rswarm up -q --backup spare",
        "photos on m1 (",
    );
    shop.says(&format!("{}; rswarm stack backup -q shop; {}", write("saved"), write("later")), "");

    shop.refuses("rswarm stack restore -q shop", "--keep-data /");
    shop.says(read, "later later later later");
    shop.says(
        &format!("rswarm stack restore -q --accept-data /notes --keep-data /photos shop; {read}"),
        "later saved saved later",
    );
    shop.says(
        &format!("rm ../photos/a; rswarm stack restore -q --keep-data /notes shop; {read}"),
        "saved saved saved later",
    );
    shop.refuses("rswarm compose stop; rm own.json; rswarm compose start", "create an empty one");
    shop.says("rswarm stack restore -q --keep-data /notes --keep-data /photos shop; cat own.json", "saved");
    shop.says("rswarm down -v; cat ../photos/a", "saved");
}

fn two_stacks_share_a_path(cluster: &Cluster) {
    let [one, two] = ["one", "two"].map(|name| Project::new(cluster, name, "volumes: ['../shared:/shared']", ""));
    one.says("mkdir ../shared; echo saved > ../shared/a; rswarm up -q --backup spare", "");
    two.says("rswarm up -q --backup spare; rswarm stack backup -q two", "");
    one.says("echo groups: $(rswarm volume ls --cluster -q | grep -c 'host.*shared')", "groups: 1");
    one.says("echo later > ../shared/a; rswarm stack restore -q --accept-data /shared one; cat ../shared/a", "saved");
    one.says("rswarm down; rswarm stack rm --forget one", "");
    two.says("rswarm stack backup -q two; rswarm exec two_web cat /shared/a", "saved");
}

fn a_disk_inside_is_saved_and_the_compose_file_stays(cluster: &Cluster) {
    let site = Project::new(cluster, "site", "volumes: ['.:/app']", "");
    site.says("mkdir -p media/disk; mount -t tmpfs disk media/disk; echo saved | tee a media/a media/disk/a", "");
    site.says("rswarm up -q --backup spare; rswarm stack backup -q site", "media/disk");
    site.says("echo later | tee a media/a media/disk/a .env; echo '# edited' >> compose.yml; echo A=1 > .env", "");
    site.says(
        "rswarm stack restore -q --accept-data $PWD/media/disk site; echo $(cat a media/a media/disk/a .env; tail -1 compose.yml)",
        "saved saved saved A=1 # edited",
    );
    site.says("rswarm down; umount media/disk", "");
}

fn a_large_path_needs_a_setting(cluster: &Cluster) {
    let films = Project::new(cluster, "player", "volumes: ['../films:/films', './list:/list']", "");
    films.says("mkdir ../films; fallocate -l 10300M ../films/a; rswarm up -q --backup spare", "has no backup");
    films.refuses("rswarm stack backup -q player", "x-rswarm: {backup: TARGET} or {backup: none}");
    films.says("rswarm stack data player | grep list", " ago");
    let none = "{type: bind, source: ../films, target: /films, x-rswarm: {backup: none}}";
    films.says(
        &format!("sed -i \"s|'../films:/films'|{none}|\" compose.yml; rswarm up -q; rswarm stack backup -q player"),
        "",
    );
    films.says("rm ../films/a", "");
}
