//! Runs the commands in docs/operations/certificates.md exactly as they are written: locked managers, and the rotation
//! of the root certificate.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused, rswarm, start};
use rswarm_lab::page::{blocks, type_lines};
use rswarm_lab::{Host, Output};
use serde_json::Value;

const PAGE: &str = include_str!("../../../../docs/operations/certificates.md");
const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];

fn file(host: &Host, name: &str) -> String {
    std::fs::read_to_string(host.data_dir().join(name)).unwrap_or_default()
}

/// Returns the unlock key in the output of a command.
fn key(said: &str) -> String {
    let found = said.split_whitespace().find(|word| word.starts_with("SWMKEY-1-"));
    found.unwrap_or_else(|| panic!("no key: {said}")).to_owned()
}

fn unlock(host: &Host, key: &str) -> Output {
    host.exec(&["sh", "-c", &format!("echo {key} | {}", blocks(PAGE, "Autolock")[2][0])]).unwrap()
}

fn is_sealed(host: &Host) -> bool {
    file(host, "certificates/node.key").contains("SEALED KEY") && file(host, "raft/keys.json").contains("\"lock\"")
}

fn state(host: &Host) -> String {
    rswarm(host, "info --format {{.Swarm.LocalNodeState}}").stdout.trim().to_owned()
}

/// Calls Docker's API on a host. Returns the body and the status code.
fn docker(host: &Host, call: &[&str]) -> String {
    let socket = ["curl", "--silent", "--unix-socket", "/run/rswarm/docker.sock", "--write-out", "%{http_code}"];
    let json = ["--header", "Content-Type: application/json"];
    host.exec(&[&socket[..], &json, call].concat()).unwrap().text().unwrap()
}

/// Kills a manager's daemon and starts it again. The manager is then locked.
#[track_caller]
fn lock_out(cluster: &Cluster, name: &str) {
    let host = cluster.host(name);
    host.sigkill_daemon().unwrap();
    start(host).unwrap();
    cluster.until(&format!("{name} is locked"), || state(host) == "locked");
}

#[track_caller]
fn await_manager(cluster: &Cluster, name: &str) {
    cluster.until(&format!("{name} is a manager in touch"), || {
        cluster.node(name).is_some_and(|n| n.status == "Ready" && ["Leader", "Reachable"].contains(&n.manager.as_str()))
    });
}

#[test]
fn restarted_managers_wait_for_the_unlock_key_while_their_containers_run() {
    let cluster = Cluster::new(3, 1);
    let host = |name: &str| cluster.host(name);
    let section = blocks(PAGE, "Autolock");
    must(host("m3"), &format!("run --detach --name box {BUSYBOX} sleep 100000"));
    let containers = cluster.processes("sleep");
    refused(host("m1"), "unlock-key").says(1, &["no unlock key is set"]);
    let first = key(&type_lines(host("m1"), &section[0]));
    assert!(MANAGERS.iter().all(|name| is_sealed(host(name))), "the command has returned");
    assert!(!file(host("w1"), "certificates/node.key").contains("SEALED"), "a worker has nothing to lock");
    assert_eq!(key(&type_lines(host("m2"), &section[1])), first);
    refused(host("m1"), "unlock").says(4, &["swarm is not locked"]);

    // After a kill, the node waits to be unlocked, and its containers keep running.
    lock_out(&cluster, "m3");
    refused(host("m3"), "node ls").says(5, &["Swarm is encrypted and needs to be unlocked", "\"rswarm unlock\""]);
    refused(host("m3"), "init").says(5, &["needs to be unlocked"]);
    refused(host("m3"), "leave").says(4, &["unlock it first"]);
    assert!(must(host("m3"), "ps --format {{.Names}}").contains("box"));
    assert_eq!(cluster.processes("sleep"), containers);
    let told = docker(host("m3"), &["http://docker/swarm"]);
    assert!(told.contains("Please use \\\"docker swarm unlock\\\"") && told.ends_with("503"), "{told}");

    // Change the unlock key while m3 is locked. m3 still needs the old key.
    let locks = || ["m1", "m2"].map(|name| file(host(name), "autolock.json"));
    let former = locks();
    let second = key(&type_lines(host("m1"), &section[3]));
    assert_ne!(first, second);
    assert!(locks().iter().zip(&former).all(|(now, former)| now != former), "the command has returned");
    let pending = rswarm(host("m2"), "swarm update --autolock").stderr;
    assert!(pending.contains("this key does not lock these managers yet: m3 ("), "{pending}");
    let lock = file(host("m3"), "autolock.json");
    let wrong = unlock(host("m3"), &second);
    assert_eq!(wrong.status.code(), Some(7), "{}", wrong.stderr);
    assert!(wrong.stderr.contains("invalid key provided"), "{}", wrong.stderr);
    let call = ["--data", &format!("{{\"UnlockKey\":\"{second}\"}}"), "http://docker/swarm/unlock"];
    assert!(docker(host("m3"), &call).ends_with("401"));
    assert_eq!((state(host("m3")), file(host("m3"), "autolock.json")), ("locked".to_owned(), lock.clone()));
    unlock(host("m3"), &first).text().unwrap();
    await_manager(&cluster, "m3");
    cluster.until("it follows", || file(host("m3"), "autolock.json") != lock);
    lock_out(&cluster, "m3");
    assert!(!unlock(host("m3"), &first).is_success());
    let call = ["--data", &format!("{{\"UnlockKey\":\"{second}\"}}"), "http://docker/swarm/unlock"];
    assert_eq!(docker(host("m3"), &call), "200");
    await_manager(&cluster, "m3");
    assert_eq!(cluster.processes("sleep"), containers);

    // Secrets on disk are always encrypted on managers and never on workers, also after a change of the role.
    must(host("m1"), "node promote w1");
    assert!(is_sealed(host("w1")));
    must(host("m1"), "node demote w1");
    cluster.until("w1 has no lock", || {
        !file(host("w1"), "certificates/node.key").contains("SEALED") && file(host("w1"), "autolock.json").is_empty()
    });

    // The majority of the managers is lost, and the remaining one is locked.
    let folder = tempfile::tempdir().unwrap();
    let backup = backup_in(folder.path());
    must(host("m1"), &backup("save"));
    for name in ["m2", "m3"] {
        host(name).power_off().unwrap();
    }
    lock_out(&cluster, "m1");
    refused(host("m1"), "init --force-new-cluster").says(5, &["needs to be unlocked"]);
    unlock(host("m1"), &second).text().unwrap();
    must(host("m1"), "init --force-new-cluster");
    cluster.until("w1 is back", || cluster.is_ready("w1"));
    assert!(is_sealed(host("m1")));

    // Turn autolock off.
    type_lines(host("m1"), &section[4]);
    assert!(file(host("m1"), "autolock.json").is_empty() && !is_sealed(host("m1")));
    host("m1").restart().unwrap();
    cluster.until("it goes on by itself", || cluster.is_ready("m1"));
    lock_by_dockers_api(host("m1"));
    force_with_flags(&cluster);

    // A new manager is locked as soon as it has joined.
    must(host("w1"), "leave");
    let token = must(host("m1"), "join-token --quiet manager");
    must(host("w1"), &format!("join --token {} {}:2377", token.trim(), host("m1").address()));
    lock_out(&cluster, "w1");

    // A backup that was saved with autolock restores the cluster with autolock.
    host("m1").power_off().unwrap();
    must(host("w1"), "leave --force");
    assert_eq!(key(&must(host("w1"), &backup("restore"))), second);
    lock_out(&cluster, "w1");
    unlock(host("w1"), &second).text().unwrap();
    cluster.until("w1 leads", || rswarm(host("w1"), "node ls").is_success());
}

/// Docker's API must answer a change of autolock only after the manager's keys on disk are encrypted or decrypted,
/// because the client may restart the manager as soon as it has the answer.
#[track_caller]
fn lock_by_dockers_api(host: &Host) {
    for is_locked in [true, false] {
        let swarm = docker(host, &["http://docker/swarm"]);
        let swarm: Value = serde_json::from_str(swarm.strip_suffix("200").unwrap()).unwrap();
        let mut spec = swarm["Spec"].clone();
        spec["EncryptionConfig"]["AutoLockManagers"] = is_locked.into();
        let url = format!("http://docker/swarm/update?version={}", swarm["Version"]["Index"]);
        assert_eq!(docker(host, &["--data", &spec.to_string(), &url]), "200");
        assert_eq!(is_sealed(host), is_locked);
    }
    let init = r#"{"ForceNewCluster":true,"AutoLockManagers":true,"DataPathPort":4789}"#;
    let answer = docker(host, &["--data", init, "http://docker/swarm/init"]);
    assert!(answer.ends_with("200"), "{answer}");
    assert!(is_sealed(host));
    must(host, "swarm update --autolock=false");
}

/// Tests `init --force-new-cluster` with new settings. A failed attempt must not change the cluster, and a successful
/// one must apply the settings.
#[track_caller]
fn force_with_flags(cluster: &Cluster) {
    let m1 = cluster.host("m1");
    let force = "init --force-new-cluster --autolock --task-history-limit 3 --availability pause";
    refused(m1, &format!("{force} --data-path-port 7000"))
        .says(2, &["invalid data-path-port", "this cluster has 4789"]);
    let in_the_way = "/var/lib/rswarm/raft.next";
    m1.exec(&["mkdir", in_the_way]).unwrap().text().unwrap();
    m1.exec(&["mount", "-t", "tmpfs", "none", in_the_way]).unwrap().text().unwrap();
    refused(m1, force).says(1, &["raft.next"]);
    m1.exec(&["umount", in_the_way]).unwrap().text().unwrap();
    let key = key(&must(m1, force));
    lock_out(cluster, "m1");
    assert_eq!(docker(m1, &["--data", &format!(r#"{{"UnlockKey":"{key}"}}"#), "http://docker/swarm/unlock"]), "200");
    assert!(docker(m1, &["http://docker/info"]).contains(r#""LocalNodeState":"active""#));
    await_manager(cluster, "m1");
    assert_eq!(cluster.node("m1").map(|node| node.availability).as_deref(), Some("Pause"));
    assert!(docker(m1, &["http://docker/swarm"]).contains("\"TaskHistoryRetentionLimit\":3"));
}

/// Returns a function that returns the command line for `backup save` or `backup restore` in this folder.
fn backup_in(folder: &Path) -> impl Fn(&str) -> String {
    std::fs::write(folder.join("passphrase"), "correct horse\n").unwrap();
    let folder = folder.display().to_string();
    move |verb| format!("backup {verb} --passphrase-file {folder}/passphrase {folder}/cluster.backup")
}

/// Returns whether a new root has signed this host's certificate during a rotation. The file then also contains a
/// certificate for the new root, signed by the old one.
fn has_next(host: &Host) -> bool {
    file(host, "certificates/node.pem").matches("BEGIN CERTIFICATE").count() == 2
}

#[track_caller]
fn await_root(cluster: &Cluster, root: &str) {
    cluster.until("every node trusts the new root alone", || {
        cluster.names().all(|name| file(cluster.host(name), "certificates/root.pem").trim() == root.trim())
    });
}

#[test]
fn the_first_manager_calls_others_with_its_renewed_certificate() {
    let cluster = Cluster::new(1, 1);
    cluster.run("ca --rotate --quiet");
    cluster.run("node promote w1");
    await_manager(&cluster, "w1");
}

#[test]
fn the_root_certificate_rotates_in_a_busy_cluster_with_a_node_offline() {
    let cluster = Cluster::new(3, 2);
    let host = |name: &str| cluster.host(name);
    let section = blocks(PAGE, "The root certificate");
    cluster.create(&format!("--name web --replicas 2 --constraint node.hostname==w2 {BUSYBOX} {HTTPD}"));
    let containers = cluster.processes("httpd");
    let (old, token) = (must(host("m1"), "ca"), must(host("m1"), "join-token --quiet worker"));
    let folder = tempfile::tempdir().unwrap();
    let backup = backup_in(folder.path());
    must(host("m1"), &backup("save"));

    // One node is off, and the leader is killed during the rotation.
    host("w1").sigkill_daemon().unwrap();
    must(host("m2"), "ca --rotate --detach");
    let there = ["m1", "m2", "m3", "w2"];
    cluster.until("who is there has a new certificate", || there.iter().all(|name| has_next(host(name))));
    let leader = cluster.leader().unwrap();
    host(&leader).restart().unwrap();
    await_manager(&cluster, &leader);
    refused(host("m1"), "ca --rotate").says(4, &["already being changed", "w1", "rswarm node rm --force"]);
    assert_eq!(must(host("m1"), "ca"), old, "the absent node trusts that one");
    start(host("w1")).unwrap();
    cluster.until("the new root is the root", || rswarm(host("m1"), "ca").stdout != old);
    await_root(&cluster, &must(host("m1"), "ca"));
    assert_eq!(cluster.processes("httpd"), containers, "no container was restarted");

    // Join tokens contain the hash of the root certificate.
    let address = host("m1").address();
    must(host("w1"), "leave");
    refused(host("w1"), &format!("join --token {} {address}:2377", token.trim())).says(7, &["another cluster"]);
    // The backup contains the old root certificate, but `restore` must still notice that the saved cluster is running.
    refused(host("w1"), &backup("restore")).says(4, &["the saved cluster runs", "backup restore --force"]);
    type_lines(host("m1"), &section[1]);
    let token = must(host("m1"), "join-token --quiet worker");
    must(host("w1"), &format!("join --token {} {address}:2377", token.trim()));

    // Rotate as described on the page: first wait for the end of the rotation, then use an existing root certificate.
    let said = type_lines(host("m1"), &section[0]);
    await_root(&cluster, &said);
    own_root(&cluster, &section[2]);
    assert_eq!(cluster.processes("httpd"), containers, "no container was restarted");
    for name in cluster.names() {
        host(name).restart().unwrap();
    }
    cluster.until("all find each other again", || cluster.names().all(|name| cluster.is_ready(name)));
}

fn own_root(cluster: &Cluster, lines: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let m1 = cluster.host("m1");
    let make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 4000 \
                -subj '/O=Example/CN=Example CA' -keyout ca.key -out ca.pem 2>&1";
    m1.exec(&["mount", "--bind", folder.path().to_str().unwrap(), "/mnt"]).unwrap().text().unwrap();
    m1.exec(&["sh", "-c", &format!("cd /mnt && {make}")]).unwrap().text().unwrap();
    let made = std::fs::read_to_string(Path::new(folder.path()).join("ca.pem")).unwrap();
    assert_eq!(type_lines(m1, lines).trim(), made.trim());
    await_root(cluster, &made);
    m1.exec(&["umount", "/mnt"]).unwrap().text().unwrap();
}
