//! A project moves to a new server with its backups, while the old one still runs and its folder still exists.

use rswarm_lab::backup::restic;
use rswarm_lab::cluster::{BUSYBOX, Cluster, load, must, start};
use rswarm_lab::{Host, Lab};

use super::{has, sh};

#[test]
fn a_new_server_takes_over_the_backups_and_the_folders_of_an_old_one() {
    let files = tempfile::tempdir().unwrap();
    let cluster = Cluster::on_disks(Lab::builder().hosts(["m1", "m2"]).build().unwrap());
    let [old, new] = ["m1", "m2"].map(|name| cluster.host(name));
    let on = |host: &Host, script: &str| sh(host, &format!("exec 2>&1; cd {}/wiki; {script}", files.path().display()));
    std::fs::create_dir(files.path().join("wiki")).unwrap();
    for host in [old, new] {
        start(host).unwrap();
        load(host, "busybox").unwrap();
        on(host, &format!("ln -s {} /run/lab/bin/restic", restic().unwrap().display()));
    }
    let app = format!(
        "{{image: '{BUSYBOX}', command: sleep 999, stop_signal: KILL, volumes: ['./pages:/pages', './inbox:/inbox', '../photos:/photos']}}"
    );
    std::fs::write(files.path().join("wiki/compose.yaml"), format!("services: {{app: {app}}}")).unwrap();
    must(old, &format!("init --advertise-addr {}", old.address()));
    on(old, "mkdir ../spare ../photos pages inbox; echo saved | tee pages/a inbox/a");
    on(
        old,
        "for disk in ../photos ../photos/usb; do mkdir -p $disk; mount -t tmpfs disk $disk; echo photo > $disk/a; done",
    );
    on(
        old,
        "rswarm backup-target create spare $(realpath ../spare) 2> /dev/null > ../key; rswarm up -q --backup spare",
    );

    on(old, "rswarm stack backup -q wiki");

    // The hosts share the project's folder, so its paths are occupied.
    on(
        new,
        &format!(
            "rswarm backup restore --advertise-addr {} --from $(realpath ../spare) --recovery-key-file ../key",
            new.address()
        ),
    );
    has(&on(new, "rswarm volume restore --all -q"), &["pages has other content", "inbox has other content"]);
    assert_eq!(on(new, "rswarm exec wiki_app cat /photos/a /photos/usb/a"), "photo\nphoto\n");
    let seen = || on(new, "rswarm exec wiki_app cat /pages/a /inbox/a");
    on(old, "echo later | tee pages/a inbox/a; rswarm stack backup -q wiki");
    assert_eq!(seen(), "saved\nsaved\n");
    has(&on(new, "rswarm status || true"), &["wiki/pages is not in use"]);

    // The last `resume` wins, and a restore names the other cluster's newer backup.
    on(new, "rswarm backup-target resume spare; rswarm stack backup -q wiki");
    has(
        &on(old, "rswarm stack backup -q wiki || true"),
        &["has the backups of another cluster, which saves there now"],
    );
    has(&on(new, "rswarm stack restore --dry-run wiki"), &["another cluster has made a newer backup", "--snapshot"]);
    old.power_off().unwrap();

    on(new, "rswarm volume update --confirm m2 wiki_folder.pages");
    assert_eq!(seen(), "later\nsaved\n");
    let said = on(new, "rm inbox/*; rswarm up; rswarm status || true");
    assert!(["not in use", "wrote the folder"].iter().all(|text| !said.contains(text)), "{said}");
    assert_eq!(on(new, "cat inbox/a; echo new > inbox/a"), "saved\n");
    assert_eq!(seen(), "later\nnew\n");
}
