//! Backups to a bucket and to a folder, and restores with and without rswarm.

use std::path::Path;

use rswarm_lab::backup::{CREDENTIALS, restic};
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, load, must, refused, rswarm, start};
use rswarm_lab::volume::folder;
use rswarm_lab::{Host, Lab};

use super::writer::{Writer, parse};
use super::{create_tree, has, kept, retry, sh, shows, step, tree};

/// The page whose last block restores a backup without rswarm.
const MANUAL: &str = include_str!("../../../../../docs/operations/backups.md");

/// The backup target `offsite`.
struct Bucket<'a> {
    url: String,
    key: String,
    /// Folder that all hosts can use. It has the files `credentials` and `key`.
    files: &'a str,
}

#[test]
fn backups_restore_a_volume_and_a_whole_cluster() {
    let files = tempfile::tempdir().unwrap();
    // m2 is the machine for a new cluster. w2 has no restic, and runs its image.
    let lab = Lab::builder().hosts(["m1", "m2", "w1", "w2"]).daemon_args(["--metrics-addr", ":9323"]);
    let cluster = Cluster::on_disks(lab.build().unwrap());
    for name in ["m1", "m2", "w1", "client"] {
        sh(cluster.host(name), &format!("ln -s {} /run/lab/bin/restic", restic().unwrap().display()));
    }
    for name in ["m1", "w1", "w2"] {
        let host = cluster.host(name);
        start(host).unwrap();
        match name {
            "m1" => drop(must(host, &format!("init --advertise-addr {}", host.address()))),
            _ => cluster.join(name).unwrap(),
        }
        load(host, "busybox").unwrap();
        cluster.until(&format!("{name} is ready"), || cluster.is_ready(name));
    }
    let bucket = create_target(&cluster, files.path());
    step(&cluster, "refusals", |cluster| refusals(cluster, &bucket));
    step(&cluster, "restore", |cluster| back_up_and_restore(cluster, &bucket));
    step(&cluster, "hooks", hooks);
    step(&cluster, "sleeper", a_sleeping_service_wakes_for_its_dump);
    step(&cluster, "folder", |cluster| damaged_folder(cluster, bucket.files));
    step(&cluster, "cluster", |cluster| new_cluster(cluster, &bucket));
}

fn create_target<'a>(cluster: &Cluster, files: &'a Path) -> Bucket<'a> {
    let (url, files) = (cluster.lab.client().start_s3().unwrap(), files.to_str().unwrap());
    std::fs::write(format!("{files}/credentials"), CREDENTIALS).unwrap();
    cluster.run(&format!("secret create s3-keys {files}/credentials"));
    let key = cluster.run(&format!("backup-target create --credentials s3-keys offsite {url}")).trim().to_owned();
    std::fs::write(format!("{files}/key"), &key).unwrap();
    std::fs::write(format!("{files}/wrong-key"), "0".repeat(key.len())).unwrap();
    Bucket { url, key, files }
}

fn refusals(cluster: &Cluster, bucket: &Bucket<'_>) {
    let (m1, create) = (cluster.host("m1"), "backup-target create --credentials s3-keys");
    refused(m1, &format!("{create} --recovery-key-file {}/wrong-key again {}", bucket.files, bucket.url))
        .says(1, &["the recovery key does not fit"]);
    let closed = format!("s3:http://{}:9/backups", cluster.lab.client().address());
    refused(m1, &format!("{create} closed {closed}")).says(1, &[&closed, "connection refused"]);
    assert_eq!(cluster.run("backup-target ls --quiet"), "offsite\n");
    refused(m1, "secret rm s3-keys").says(4, &["in use by backup target \"offsite\""]);
}

fn back_up_and_restore(cluster: &Cluster, bucket: &Bucket<'_>) {
    let (w1, data) = (cluster.host("w1"), folder("shop_data"));
    let writer = Writer::start(cluster, "shop_data", "w1");
    let files = create_tree(w1, &data);
    cluster.run("volume update --backup offsite shop_data");
    let written = writer.stored("w1");
    refused(cluster.manager(), "volume move shop_dta").says(3, &["did you mean \"shop_data\""]);
    cluster.run("volume backup shop_data");
    assert_eq!(cluster.run("volume backups --verify --format '{{.Volumes}}' shop_data"), "shop_data\n");
    sh(w1, &format!("rm -r {data}/tree; echo later > {data}/later"));

    let is_backup = |host: &Host, folder: &str| {
        assert_eq!(tree(host, folder), files);
        assert_eq!(sh(host, &format!("ls {folder}")), "log\ntree\n");
        assert!(parse(&sh(host, &format!("cat {folder}/log"))).starts_with(&written), "{folder} lacks writes");
    };
    cluster.run("volume restore --as trial --node w1 shop_data");
    is_backup(w1, &folder("trial"));
    has(&rswarm(cluster.manager(), "volume create trial").stderr, &["its data is on w1, not on this node"]);
    cluster.run("volume rm trial");
    let snapshot = cluster.run("volume backups --quiet shop_data").trim().to_owned();
    has(&cluster.run("volume restore --dry-run shop_data"), &[&format!("using backup {snapshot}")]);
    cluster.run(&format!("volume restore --snapshot {snapshot} --path log --as one --node w1 shop_data"));
    assert_eq!(sh(w1, &format!("ls {}", folder("one"))), "log\n");
    retry(cluster, "volume rm --cluster one");
    refused(cluster.manager(), "volume restore --path gone --as none --node w1 shop_data").says(1, &["cannot find"]);
    refused(cluster.manager(), "volume restore --at 2001-01-01T00:00 shop_data").says(1, &["all backups are newer"]);
    assert_eq!(sh(w1, &format!("ls {data}")), "later\nlog\n", "the original has changed");

    cluster.run("volume restore shop_data");
    is_backup(w1, &data);
    writer.await_writes("w1");
    let id = kept(cluster, "shop_data", "w1");
    assert_eq!(sh(w1, "find /var/lib/rswarm/volumes -path '*/kept/*' -name later -exec cat {} +"), "later\n");
    cluster.run(&format!("volume rm --kept {id}"));

    let (_, section) = MANUAL.split_once("## Restore without rswarm").unwrap();
    let restored = format!("{}/restored", bucket.files);
    let lines = section.split("```").nth(1).unwrap();
    let lines = lines.replace("s3:s3.example.org/bucket", &bucket.url).replace("/srv/restored", &restored);
    let exports = format!("export KEY={} RESTIC_CACHE_DIR={}/cache no_proxy='*'", bucket.key, bucket.files);
    sh(cluster.lab.client(), &format!("{exports} $(cat {}/credentials)\n{lines}", bucket.files));
    is_backup(cluster.lab.client(), &format!("{restored}/volumes/shop_data"));
    writer.remove();
    retry(cluster, "volume rm --cluster trial");
}

fn a_sleeping_service_wakes_for_its_dump(cluster: &Cluster) {
    let flags = "--autoscale min=0,idle=10s --domain wiki.test:80,tls=off --constraint node.hostname==w1 --stop-grace-period 1s";
    cluster.create(&format!("--name wiki {flags} --mount src=wiki,dst=/data {BUSYBOX} {HTTPD}"));
    cluster.run("volume update --backup offsite --backup-before 'touch /data/dump' --backup-consistency none wiki");
    cluster.until("the service sleeps", || cluster.container("w1", "wiki").is_none());
    cluster.run("volume backup wiki");
    assert_eq!(sh(cluster.host("w1"), &format!("ls {}", folder("wiki"))), "dump\n");
    cluster.run("service rm wiki");
    retry(cluster, "volume rm --cluster wiki");
}

fn hooks(cluster: &Cluster) {
    let (w1, data) = (cluster.host("w1"), folder("hooked"));
    let writer = Writer::start(cluster, "hooked", "w1");
    sh(w1, &format!("cd {data}; echo 'echo before >> /data/ran; cat /data/allowed' > before"));
    sh(w1, &format!("cd {data}; echo 'echo after >> /data/ran' > after"));
    let hooks = "--backup-before 'sh /data/before' --backup-after 'sh /data/after'";
    cluster.run(&format!("volume update --backup offsite {hooks} hooked"));
    let failed = |value: u8| {
        let series = format!("rswarm_volume_backup_failed{{volume=\"hooked\"}} {value}\n");
        let metrics = || cluster.lab.client().curl("http://m1:9323/metrics").unwrap_or_default();
        cluster.until(series.trim(), || metrics().contains(&series));
    };

    let why = "the hook \"before\" exited with 1";
    refused(cluster.manager(), "volume backup hooked").says(1, &[why, "/data/allowed"]);
    cluster.until("the hook \"after\" has run", || sh(w1, &format!("cat {data}/ran")) == "before\nafter\n");
    writer.await_writes("w1");
    shows(cluster, "status", &["volume hooked: the backup of", why]);
    shows(cluster, "doctor --format json", &["backup-failed"]);
    shows(cluster, "volume ls --cluster", &["none yet (failed)"]);
    failed(1);

    sh(w1, &format!("cd {data}; rm ran; touch allowed"));
    cluster.run("volume backup hooked");
    assert_eq!(sh(w1, &format!("cat {data}/ran")), "before\nafter\n");
    failed(0);
    cluster.run("volume restore --as between --node w1 hooked");
    assert_eq!(sh(w1, &format!("cat {}/ran", folder("between"))), "before\n", "the copy is not between the hooks");
    for _ in 0..4 {
        cluster.run("volume backup hooked");
    }
    let backups = cluster.run("volume backups --quiet hooked");
    assert!(backups.lines().count() >= 5, "later backups have expired one of today: {backups}");
    writer.remove();
    retry(cluster, "volume rm --cluster between");
}

/// Backs up to a folder on another node, with restic's image, and then damages the backup.
fn damaged_folder(cluster: &Cluster, files: &str) {
    let (w2, target) = (cluster.host("w2"), format!("{files}/spare"));
    std::fs::create_dir(&target).unwrap();
    load(w2, "restic").unwrap();
    cluster.run(&format!("backup-target create --node w2 --image restic:0.18 spare {target}"));
    let writer = Writer::start(cluster, "spared", "w1");
    writer.fill("w1", 1);
    writer.allow("w2");
    cluster.run("volume update --backup spare spared");
    cluster.run("volume backup spared");
    cluster.run("volume restore --as spare_trial spared");
    let digest = |host: &Host, volume: &str| sh(host, &format!("sha256sum < {}/filling", folder(volume)));
    assert_eq!(digest(w2, "spare_trial"), digest(cluster.host("w1"), "spared"));

    let pack = sh(w2, &format!("find {target}/volumes/spared/data -type f -size +500k"));
    sh(w2, &format!("dd if=/dev/zero of={} bs=64 count=1 seek=100 conv=notrunc", pack.trim()));
    refused(cluster.manager(), "volume backups --verify spared").says(1, &["did not pass the verification"]);
    shows(cluster, "doctor --format json", &["backup-damaged"]);
    let task = writer.task();
    refused(cluster.manager(), "volume restore spared").says(1, &["the volume stays on w1"]);
    writer.has_lost_nothing(&["w1"]);
    assert_eq!(writer.task(), task, "the task was restarted");
    writer.remove();
    retry(cluster, "volume rm --cluster spare_trial");
    cluster.run("backup-target rm --force spare");
}

/// Switches all hosts off, and restores the cluster on a machine that has neither its data nor its images.
fn new_cluster(cluster: &Cluster, bucket: &Bucket<'_>) {
    let (m2, files) = (cluster.host("m2"), bucket.files);
    let writer = Writer::start(cluster, "rescued", "w1");
    let data = create_tree(cluster.host("w1"), &folder("rescued"));
    cluster.run("volume update --backup offsite rescued");
    cluster.run("volume backup rescued");
    cluster.run("backup-target save offsite");
    for name in ["m1", "w1", "w2"] {
        cluster.host(name).power_off().unwrap();
    }

    start(m2).unwrap();
    let from = format!("--from {} --credentials-file {files}/credentials", bucket.url);
    let restore = format!("backup restore --advertise-addr {} {from} --recovery-key-file {files}", m2.address());
    refused(m2, &format!("{restore}/wrong-key")).says(1, &["the recovery key does not fit"]);
    must(m2, &format!("{restore}/key"));
    cluster.until("m2 is ready", || cluster.is_ready("m2"));
    writer.allow("m2");
    assert_eq!(cluster.run("secret ls --format '{{.Name}}'"), "s3-keys\n");
    has(&cluster.run("backup-target ls --format '{{.Name}} {{.State}}'"), &["offsite Paused"]);
    assert_eq!(writer.stored("m2"), [], "the task has started without its data");
    cluster.run("volume restore --all");
    writer.await_writes("m2");
    assert_eq!(writer.stored("m2")[0].node, "w1");
    assert_eq!(tree(m2, &folder("rescued")), data);
    refused(m2, "volume backup rescued").says(4, &["is paused"]);
    cluster.run("backup-target resume offsite");
    cluster.run("volume update --backup-keep last=1 rescued");
    cluster.run("volume backup rescued");
    assert_eq!(cluster.run("volume backups --quiet rescued").lines().count(), 2, "the old cluster's backup is gone");
}
