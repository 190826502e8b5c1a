//! Shutdowns, and boots in which programs and disks arrive in any order. `cargo xtask release-check` tests them under
//! systemd.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused, rswarm, start};
use rswarm_lab::{Host, docker, image, until};
use rswarm_types::limits::BOOT_WAIT_MS;

const DEADLINE: Duration = Duration::from_secs(60);

#[track_caller]
fn sh(host: &Host, script: &str) -> String {
    host.exec_and_await(&["sh", "-ec", script]).unwrap().text().unwrap()
}

fn text(file: impl AsRef<Path>) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

fn boot(host: &Host) {
    host.power_on().unwrap();
    start(host).unwrap();
}

/// Like a database, this script needs SIGINT and some time to stop. It notes each start and each clean end.
const DATABASE: &str = "trap 'sleep $2; echo clean >> /d/$1; exit 0' INT; echo start >> /d/$1
    while :; do sleep 99 & wait; done";

#[test]
fn a_shutdown_stops_every_container_cleanly_without_managers_and_without_a_daemon() {
    let (cluster, folder) = (Cluster::new(1, 1), tempfile::tempdir().unwrap());
    let (m1, w1) = (cluster.host("m1"), cluster.host("w1"));
    std::fs::write(folder.path().join("run"), DATABASE).unwrap();
    let database =
        format!("--stop-signal INT --mount type=bind,src={},dst=/d {BUSYBOX} sh /d/run", folder.path().display());
    let notes = |name: &str| text(folder.path().join(name)).replace('\n', " ");
    // An exit with 0 would end both the task and the job for good.
    let service = "--detach --constraint node.hostname==w1 --restart-condition on-failure --restart-delay 100ms";
    cluster.run(&format!("service create --name task {service} {database} task 1"));
    cluster.run(&format!("service create --name job --mode replicated-job {service} {database} job 1"));
    for (name, flags, seconds) in [
        ("slow", "--restart unless-stopped --stop-timeout 60", 12),
        ("failing", "--restart on-failure:1", 1),
        ("paused", "--restart always", 1),
        ("once", "", 1),
        ("deaf", "--stop-timeout 1", 999),
    ] {
        must(w1, &format!("run --detach --name {name} {flags} {database} {name} {seconds}"));
    }
    let returning = ["task", "job", "slow", "failing", "paused"];
    let all_noted = |wanted: &str| returning.iter().all(|name| notes(name) == wanted);
    cluster.until("all have started", || all_noted("start ") && notes("once") + &notes("deaf") == "start start ");
    must(w1, "pause paused");

    m1.stop_daemon(DEADLINE).unwrap();
    w1.shut_down().unwrap();
    assert_eq!(returning.map(notes), ["start clean "; 5]);
    boot(w1);
    start(m1).unwrap();
    cluster.until("they return", || all_noted("start clean start "));
    assert_eq!(
        must(w1, "inspect --format '{{.State.Status}} {{.State.ExitCode}}' once deaf"),
        "exited 0\nexited 137\n"
    );

    assert!(!w1.exec(&["rswarm", "host-step", "stop-containers"]).unwrap().is_success(), "the daemon still runs");
    m1.stop_daemon(DEADLINE).unwrap();
    w1.sigkill_daemon().unwrap();
    // A busy systemd leaves the first question unanswered.
    let systemctl = "#!/bin/sh\nif mkdir /run/asked; then echo unknown; else echo stopping; fi";
    sh(
        w1,
        &format!("mkdir -p /run/systemd/system; cd /run/lab/bin; echo '{systemctl}' > systemctl; chmod +x systemctl"),
    );
    sh(w1, "rswarm host-step shutdown");
    assert_eq!(returning.map(notes), ["start clean start clean "; 5]);
    w1.power_off().unwrap();
    boot(w1);
    start(m1).unwrap();
    cluster.until("they return again", || all_noted("start clean start clean start "));

    // A later exit is the container's own again.
    must(w1, "exec failing kill -INT 1");
    cluster.until("it stays stopped", || must(w1, "inspect --format {{.State.Status}} failing") == "exited\n");
    assert_eq!(must(w1, "inspect --format {{.State.ExitCode}} failing"), "0\n");
}

#[test]
fn a_database_waits_for_its_node_if_the_managers_shut_down_and_boot_first() {
    let cluster = Cluster::new(3, 0);
    let [m1, m2, m3] = ["m1", "m2", "m3"].map(|name| cluster.host(name));
    cluster.create(&format!(
        "--name db --constraint node.hostname==m3 --stop-grace-period 1s --mount src=rows,dst=/d {BUSYBOX} sleep 999"
    ));
    cluster.run("service update --constraint-rm node.hostname==m3 db");
    cluster.run("exec db.1 touch /d/row");
    m2.power_off().unwrap();
    cluster.until("one manager is already missing", || cluster.is_down("m2"));
    // A new task proves that m1 has a session, in which it can say goodbye.
    cluster.create(&format!("--name web --stop-grace-period 1s --constraint node.hostname==m1 {BUSYBOX} sleep 999"));
    m1.shut_down().unwrap();
    m3.shut_down().unwrap();
    boot(m1);
    boot(m2);
    cluster.until("the database's node is down", || cluster.is_down("m3"));
    // A task waits 15 s for a node that has crashed.
    let stays = || ["m1", "m2"].iter().all(|name| cluster.container(name, "db").is_none());
    cluster.throughout("the database stays", Duration::from_secs(20), stays);
    boot(m3);
    cluster.until("it has its data", || rswarm(m1, "exec db.1 ls /d").stdout == "row\n");
}

#[test]
fn a_boot_gives_each_port_to_its_last_owner() {
    let (cluster, pages) = (Cluster::new(1, 0), tempfile::tempdir().unwrap());
    let m1 = cluster.host("m1");
    std::fs::write(pages.path().join("index.html"), "other").unwrap();
    let server = |address| ["busybox", "httpd", "-f", "-p", address, "-h", pages.path().to_str().unwrap()];
    let page =
        |port: &str| m1.curl(&format!("http://127.0.0.1:{}", port.rsplit(':').next().unwrap())).unwrap_or_default();
    // A published port, one that is shared with a program on loopback, and the edge's.
    let foreign = ["9100", "127.0.0.1:9200", "80"];
    let start_others = || {
        for address in foreign {
            m1.spawn(address, &server(address)).unwrap();
            cluster.until(address, || page(address) == "other");
        }
    };
    start_others();
    cluster.create(&format!(
        "--detach --name web -p 9000:80 -p 9100:80 -p 9200:80 --domain web.localhost:80 {BUSYBOX} {HTTPD}"
    ));
    let has_own_ports = || {
        let https = m1.exec(&["curl", "--silent", "--insecure", "--max-time", "5", "https://web.localhost"]).unwrap();
        page("9000").contains("it works") && https.stdout.contains("it works")
    };
    cluster.until("rswarm has the other ports", has_own_ports);

    m1.shut_down().unwrap();
    m1.power_on().unwrap();
    m1.spawn("early", &["rswarm", "host-step", "boot"]).unwrap();
    cluster.until("the ports are held", || text(m1.log("early")).contains("holding"));
    for port in ["9000", "443"] {
        assert!(m1.exec(&server(port)).unwrap().stderr.contains("in use"), "a faster program gets no port {port}");
    }
    start(m1).unwrap();
    cluster.until("rswarm has its ports again", has_own_ports);
    let explained = || rswarm(m1, "service ps --explain web").stdout;
    cluster.until("the wait is explained", || explained().contains("9100/tcp belonged to another program"));
    // A second boot during the wait forgets nothing.
    m1.power_off().unwrap();
    boot(m1);
    cluster.until("rswarm has its ports without help", has_own_ports);
    start_others();
    cluster.until("the port is shared again", || cluster.visit("m1", 9200, "/").is_some());
    cluster.until("the program is named", || explained().contains("9100/tcp is in use by"));

    m1.kill("9100").unwrap();
    cluster.until("a port that becomes free changes its owner", || page("9100").contains("it works"));

    // An init system may stop the other program before it tells the daemon of the shutdown.
    m1.shut_down().unwrap();
    boot(m1);
    cluster.until("rswarm is back", has_own_ports);
    start_others();
}

#[test]
fn a_docker_that_starts_later_keeps_its_containers_closed() {
    let cluster = Cluster::new(1, 0);
    let (m1, neighbour) = (cluster.host("m1"), cluster.lab.client());
    m1.shut_down().unwrap();
    m1.power_on().unwrap();
    sh(m1, "sysctl -w net.ipv4.ip_forward=0");
    start(m1).unwrap();
    cluster.create(&format!("--name web --publish 9000:80 {BUSYBOX} {HTTPD}"));
    // The lab gives Docker a second socket, in the place of rswarm's own.
    std::fs::remove_file(m1.start_docker().unwrap()).unwrap();
    let docker = |line: &str| sh(m1, &format!("{} {line}", docker::cli().unwrap()));
    docker(&format!("load --input {}", image("busybox").unwrap().display()));
    docker(&format!("run --detach --pull never --name private {BUSYBOX} {HTTPD}"));
    let address = docker("inspect --format {{.NetworkSettings.IPAddress}} private");
    let address = address.trim();
    cluster.until("the host reaches the container", || m1.curl(address).is_ok());
    sh(neighbour, &format!("ip route add {address} via {}", m1.address()));
    let has_policy = |policy: &str| sh(m1, "iptables -S FORWARD").starts_with(&format!("-P FORWARD {policy}"));
    cluster.until("Docker's chain has its usual policy", || has_policy("DROP"));
    assert!(neighbour.curl(address).is_err());
    cluster.until("the service still answers", || cluster.visit("m1", 9000, "/").is_some());

    // The administrator has the last word. Docker's rules alone still make the host no router.
    sh(m1, "iptables -P FORWARD ACCEPT");
    m1.restart().unwrap();
    cluster.until("rswarm's own guard returns", || sh(m1, "nft list ruleset").contains("ipv4 iifname @outside"));
    m1.await_socket(DEADLINE).unwrap();
    cluster.run("service scale web=2");
    assert!(has_policy("ACCEPT") && neighbour.curl(address).is_ok());
}

#[test]
fn an_empty_mount_point_passes_neither_for_the_data_folder_nor_for_a_containers_folder() {
    let (cluster, folder) = (Cluster::new(1, 0), tempfile::tempdir().unwrap());
    let (m1, root) = (cluster.host("m1"), folder.path().display());
    let node = cluster.run("node ls --quiet");
    m1.shut_down().unwrap();
    m1.power_on().unwrap();
    sh(m1, &format!("cd {root}; mkdir data photos disk; echo wedding > disk/photo; ln -s data link"));
    sh(m1, &format!("cd {root}; cp -a /etc etc; mount -n --bind etc /etc"));
    let start_daemon = || m1.start_daemon(&["--data-dir", &format!("{root}/link")]).unwrap();
    let has_logged = |words: &str| text(m1.log("daemon")).contains(words);
    let is_empty = |name: &str| std::fs::read_dir(folder.path().join(name)).unwrap().next().is_none();
    let await_cluster = || cluster.until("the node is back", || rswarm(m1, "node ls --quiet").stdout == node);

    // The second time, only the daemon's own record knows the disk.
    for (fstab, list) in
        [(format!("/dev/late {root}/data ext4 nofail"), "/etc/fstab"), (String::new(), "data-disks.json")]
    {
        sh(m1, &format!("echo {fstab} > /etc/fstab"));
        start_daemon();
        cluster.until("the daemon waits", || rswarm(m1, "init").stderr.contains(list));
        assert!(is_empty("data") && !m1.socket().exists());
        sh(m1, &format!("mount -n --bind /var/lib/rswarm {root}/data"));
        await_cluster();
        m1.stop_daemon(DEADLINE).unwrap();
        sh(m1, &format!("umount -n --lazy {root}/data"));
    }
    // A folder that has moved needs its old disk no more.
    sh(m1, &format!("ln -sfn /var/lib/rswarm {root}/link; echo /dev/late {root}/photos ext4 noauto > /etc/fstab"));
    start_daemon();
    await_cluster();

    let album = format!(
        "--mount type=bind,src={root}/photos,dst=/p {BUSYBOX} sh -c 'cp /p/photo /p/copy; touch /p/ran; sleep 999'"
    );
    cluster.create(&format!("--detach --name album --env PGDATA=/p --restart-delay 500ms {album}"));
    cluster.until("the task does not start", || has_logged("photos is not mounted"));
    sh(m1, &format!("mount -n --bind {root}/disk {root}/photos"));
    cluster.until("the task finds its data", || text(folder.path().join("disk/copy")) == "wedding\n");

    cluster.run(&format!("run --name done --volume {root}/photos:/p {BUSYBOX} true"));
    cluster.run(&format!("volume create --opt type=none --opt o=bind --opt device={root}/photos album"));
    cluster.run(&format!("create --name new --volume album:/p {BUSYBOX} true"));
    assert!(cluster.run("cp new:/p/photo -").contains("wedding"));
    cluster.run("start --attach new");
    cluster.run("cp /etc/fstab new:/p/");
    assert!(folder.path().join("disk/fstab").exists());
    sh(m1, &format!("umount -n --lazy {root}/photos"));
    refused(m1, "cp /etc/fstab new:/p/").says(1, &["photos is not mounted"]);
    refused(m1, "cp /etc/fstab done:/p/").says(1, &["photos is not mounted"]);
    assert!(is_empty("photos"));

    // A folder of the root file system, bound to the place of the disk, is not that disk.
    m1.stop_daemon(DEADLINE).unwrap();
    sh(m1, &format!("cd {root}; ln -sfn data link; mount -n -t tmpfs disk data"));
    start_daemon();
    m1.await_socket(DEADLINE).unwrap();
    m1.stop_daemon(DEADLINE).unwrap();
    sh(m1, &format!("cd {root}; umount -n --lazy data; mount -n --bind --read-only /usr/share data"));
    start_daemon();
    cluster.until("the daemon waits", || rswarm(m1, "init").stderr.contains("data-disks.json"));
}

#[test]
fn no_database_starts_again_without_the_disk_that_it_has_used() {
    let (cluster, folder) = (Cluster::new(1, 0), tempfile::tempdir().unwrap());
    let (m1, root) = (cluster.host("m1"), folder.path().display());
    sh(m1, &format!("cd {root}; mkdir disk tank; mount -n --bind disk tank"));
    let database = format!("--env PGDATA=/p --mount type=bind,src={root}/tank,dst=/p {BUSYBOX} touch /p/row");
    cluster.run(&format!("run --name old {database}"));
    sh(m1, &format!("umount -n --lazy {root}/tank"));

    cluster.create(&format!("--detach --name each --mode global {database}"));
    cluster.until("the global task waits", || cluster.run("service ps --no-trunc each").contains("is not mounted"));
    cluster.run("service rm each");
    // The hosts share this machine's uptime. During a boot, all standalone containers wait.
    let boot = Duration::from_millis(BOOT_WAIT_MS);
    let uptime = || Duration::from_secs(text("/proc/uptime").split('.').next().unwrap().parse().unwrap());
    until("the boot is over", boot, || uptime() >= boot).unwrap();
    refused(m1, "start old").says(4, &["tank is not mounted", "create the container again"]);
    assert!(!folder.path().join("tank/row").exists());

    cluster.run(&format!("run --name new {database}"));
    cluster.run("start --attach new");
}
