//! Backups, restores and save points of whole projects. The simulator plays their order and their losses.

use rswarm_lab::backup::restic;
use rswarm_lab::cluster::{BUSYBOX, Cluster};

use super::{sh, step};
use crate::prepare::Project;

const IMAGE: &str = "image: 'localhost:5999/app:${V:-1}', pull_policy: never";

#[test]
fn a_project_is_saved_and_restored_with_the_data_that_users_really_have() {
    let cluster = Cluster::new(1, 1);
    let (m1, target) = (cluster.manager(), tempfile::tempdir().unwrap());
    sh(m1, &format!("ln -s {} /run/lab/bin/restic", restic().unwrap().display()));
    cluster.run(&format!("backup-target create --node m1 spare {}", target.path().display()));
    cluster.run(&format!("create --name model {BUSYBOX} true"));
    for tag in [1, 2] {
        cluster.run(&format!("commit -c 'ENV VERSION={tag}' model localhost:5999/app:{tag}"));
    }
    let (cluster, target) = (&cluster, target.path().to_str().unwrap());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            step(cluster, "large", a_large_folder_is_read_where_it_is);
            step(cluster, "hook", a_stopped_service_is_saved_without_its_hook);
        });
        step(cluster, "none", |_| a_cache_is_left_out_and_small_things_block_no_restore(cluster, target));
        step(cluster, "replaced", a_new_empty_folder_holds_no_upgrade);
        step(cluster, "disk", a_new_disk_gets_its_folder_back);
    });
    step(cluster, "return", a_folder_returns_to_its_path);
}

fn a_large_folder_is_read_where_it_is(cluster: &Cluster) {
    let album = Project::new(cluster, "album", "volumes: ['./photos:/photos']", "");
    let copied =
        "find /var/lib/rswarm/volumes/_groups -path '*/album_folder.photos/*' ! -path '*/kept/*' -name wedding";
    album.says("mkdir photos; cd photos; seq 20000 | xargs touch; echo first > wedding; ln -s /etc link", "");
    album.says("rswarm up -q --backup spare", " ago");
    assert_eq!(album.says(copied, ""), "");

    let inode = album.says("stat -c %i photos", "");
    album.says("echo second > photos/wedding; rm photos/7; rswarm stack restore -q album; ls photos/7", "");
    album.says(
        "stat -c %i photos; readlink photos/link; rswarm exec album_web cat /photos/wedding",
        &format!("{inode}/etc\nfirst"),
    );

    // A log fails both checks, so the backup falls back to a copy.
    album.says("rswarm exec -d album_web sh -c 'while usleep 50000; do date >> /photos/log; done'", "");
    assert!(!album.says("rswarm stack backup -q album", " ago").contains("inexact"));
    album.says(copied, "wedding");
    album.says("rswarm volume backups -q album_folder.photos | wc -l; rswarm down", "2\n");
}

fn a_stopped_service_is_saved_without_its_hook(cluster: &Cluster) {
    let hook =
        "{target: spare, consistency: none, paths: [dump], before: {service: web, command: [cp, /db/rows, /db/dump]}}";
    let rest = format!("volumes: {{db: {{x-rswarm: {{backup: {hook}}}}}}}");
    let shop = Project::new(cluster, "dumped", &format!("{IMAGE}, volumes: ['db:/db']"), &rest);
    shop.says("rswarm up -q; rswarm exec dumped_web sh -c 'echo old > /db/rows'; rswarm up -q --backup spare", "");
    shop.says("rswarm down; V=2 rswarm up -q; rswarm exec dumped_web sh -c 'echo new > /db/rows'", "");
    shop.says(
        "rswarm stack rollback -q --with-data dumped; rswarm exec dumped_web sh -c 'echo $VERSION $(cat /db/rows)'",
        "1 old",
    );
}

fn a_cache_is_left_out_and_small_things_block_no_restore(cluster: &Cluster, target: &str) {
    let rest = "volumes: {cache: {x-rswarm: {backup: none}}, db: {x-rswarm: {backup: {schedule: '0 3 * * *'}}}}";
    let wiki = Project::new(cluster, "wiki", "volumes: ['db:/db', 'cache:/cache']", rest);
    wiki.refuses("rswarm up -q", "it names no target, and the stack has none");
    let write = |word| format!("rswarm exec wiki_web sh -c 'echo {word} | tee /db/a /cache/a'");
    let (snapshots, read) = (format!("{target}/volumes/wiki_*/snapshots"), "rswarm exec wiki_web cat /db/a /cache/a");
    wiki.says(&format!("rswarm up -q --backup spare; {}; rswarm stack backup -q wiki", write("saved")), "backup: none");
    assert!(!wiki.says("rswarm volume backups wiki_db", "wiki_db").contains("wiki_cache"));
    assert!(!wiki.says("rswarm backup-target ls", "wiki_db").contains("wiki_cache"));
    assert!(!wiki.says("rswarm volume ls --cluster | grep wiki_cache", "ready").contains("ago"));

    wiki.says(&format!("{}; rswarm run --name look -v wiki_db:/db:ro {BUSYBOX} true", write("later")), "");
    wiki.says(&format!("rswarm stack restore -q wiki; rswarm rm look; {read}"), "saved\nlater\n");

    let broken = format!(
        ": > $(ls -t {snapshots}/* | tail -1); rm -f /var/lib/rswarm/restic/cache/*/snapshots/*/$(ls -t {snapshots} | head -1)"
    );
    wiki.refuses(&format!("{}; {broken}; rswarm stack restore -q wiki", write("damaged")), "choose a readable one");
    wiki.says(
        &format!("rswarm volume restore -q --snapshot $(ls -t {snapshots} | tail -1) wiki_db; {read}"),
        "saved\n",
    );

    wiki.refuses(
        &format!("rm -r {target}/volumes/wiki_*; rswarm stack backup -q wiki"),
        "the target has lost its backups",
    );
    wiki.says("rswarm down -v", "rswarm volume rm --kept");
    wiki.says("rswarm status | grep 'volume wiki_db:'", "has the kept copy");
}

fn a_new_empty_folder_holds_no_upgrade(cluster: &Cluster) {
    let shop = Project::new(cluster, "major", &format!("{IMAGE}, volumes: ['./data:/data']"), "");
    shop.says("mkdir data; echo 15 > data/version; rswarm up -q --backup spare; rswarm down", "");
    shop.says("mv data data.old; mkdir data; V=2 rswarm up -q; rswarm exec major_web touch /data/16", "");
    shop.says("rswarm stack rollback -q --with-data major; echo $(ls data) $(cat data/version)", "version 15");
}

fn a_new_disk_gets_its_folder_back(cluster: &Cluster) {
    let films = Project::new(cluster, "films", "volumes: ['./films:/films']", "");
    films.says("mkdir /run/lab/films; mount -t tmpfs disk /run/lab/films; ln -s /run/lab/films films", "");
    films.says("echo saved > films/a; rswarm up -q --backup spare; rswarm compose stop; rm films/a", "");
    films.says("rswarm stack restore -q films; rswarm compose start", "");
    films.says("echo $(ls -A films/) $(rswarm exec films_web cat /films/a)", "a saved");
}

fn a_folder_returns_to_its_path(cluster: &Cluster) {
    let scans = Project::new(cluster, "scans", "restart: always, volumes: ['./inbox:/inbox']", "");
    scans.says("rswarm up -q --backup spare; echo letter > inbox/old; rswarm stack move -q scans w1", "");
    scans.says("rswarm status || true", "inbox is not in use");
    scans.says(
        "rswarm exec scans_web cp /inbox/old /inbox/away; rswarm stack move -q scans m1; echo invoice > inbox/new",
        "",
    );
    scans.says("ls -A inbox; rswarm exec scans_web cat /inbox/new", "away\nnew\nold\ninvoice");
}
