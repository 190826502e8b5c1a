//! Runs `examples/production` with the commands of its page, while clients write and nodes lose their power.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rswarm_lab::backup::CREDENTIALS;
use rswarm_lab::cluster::{Cluster, load, must, refused, rswarm, start};
use rswarm_lab::page::blocks;
use rswarm_lab::{Host, Lab, image, until};
use tempfile::TempDir;

const PAGE: &str = include_str!("../../../../docs/start/production.md");
const NODES: [&str; 4] = ["m1", "m2", "m3", "w1"];
const SPARES: [&str; 6] = ["m4", "m5", "m6", "m7", "m8", "m9"];
const ADDRESS: &str = "10.99.0.200";
const REGISTRY: &str = "registry.example.com:5000";
const SERVE_REGISTRY: &str =
    "echo '{version: 0.1, storage: {filesystem: {rootdirectory: /var/lib/rswarm/registry}}, http: {addr: \":5000\"}}' > /run/registry.yml
    exec docker-registry serve /run/registry.yml";
/// pgBackRest needs TLS, so this adds it in front of the S3 server at $0, and creates a second bucket.
const SERVE_TLS: &str = "cd /run; curl -fsS -X PUT http://$0/archive
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -keyout s3.key -out s3.crt
    exec socat OPENSSL-LISTEN:443,fork,reuseaddr,cert=s3.crt,key=s3.key,verify=0 TCP:$0";
const PATIENCE: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(200);
/// Writes a row, and prints its id and the server's timeline, which grows with each promotion.
const PROBE: &str =
    "INSERT INTO orders (item) VALUES ('probe') RETURNING id, left(pg_walfile_name(pg_current_wal_lsn()), 8)";

struct Shop {
    cluster: Cluster,
    folder: TempDir,
    /// The ids that the site has returned, with their times.
    orders: Mutex<Vec<(u64, Instant)>>,
    probes: Mutex<Vec<Probe>>,
}

/// A write that a replica has acknowledged to a client on its own host.
#[derive(Debug)]
struct Probe {
    host: &'static str,
    id: u64,
    timeline: String,
    began: Instant,
    ended: Instant,
}

/// Sets its flag when it is dropped, also after a panic.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "builds and runs a replicated PostgreSQL: cargo xtask test --long"]
fn the_example_loses_no_acknowledged_row_and_its_runbooks_work() {
    let shop = Shop::new();
    let said = shop.type_block("m1", "Set it up", 0, &[]);
    let recovery_key = said.lines().find(|line| line.len() == 64 && !line.contains(' ')).unwrap();
    std::fs::write(shop.folder.path().join("recovery.key"), recovery_key).unwrap();
    shop.type_block("m1", "Set it up", 1, &[]);
    shop.await_health();
    shop.type_block("m1", "Set it up", 2, &[]);
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (shop, goes_on, _ending) = (&shop, || !has_ended.load(Ordering::Relaxed), Ending(&has_ended));
        scope.spawn(move || std::iter::from_fn(|| goes_on().then(|| shop.order())).for_each(|()| sleep(PAUSE)));
        for host in &NODES[..3] {
            scope.spawn(move || std::iter::from_fn(|| goes_on().then(|| shop.probe(host))).for_each(|()| sleep(PAUSE)));
        }
        shop.deploy_from_ci();
        shop.cut_the_power_of_each_node();
        shop.cut_off_the_primary();
        shop.patch_a_host();
        shop.replace_a_node();
    });
    shop.check_that_primaries_took_turns();
    shop.restore_to_a_second();
    shop.replace_two_nodes();
    shop.replace_all_nodes();
}

impl Shop {
    fn new() -> Self {
        let lab = Lab::builder().hosts(NODES.into_iter().chain(SPARES)).daemon_args(["--insecure-registry", REGISTRY]);
        let cluster = Cluster::on_disks(lab.build().unwrap());
        let (client, m1) = (cluster.lab.client(), cluster.host("m1"));
        client.spawn("registry", &["sh", "-ec", SERVE_REGISTRY]).unwrap();
        client.start_s3().unwrap();
        client.spawn("tls", &["sh", "-ec", SERVE_TLS, &format!("{}:9000", client.address())]).unwrap();
        // The lab's registry stands in for Docker Hub. Of /etc, each host has only hosts and rswarm to itself.
        let hub = "/etc/rswarm/certs.d/docker.io";
        let mirror = format!("mkdir -p {hub}; echo \"server = 'http://{REGISTRY}'\" > {hub}/hosts.toml");
        let mirror = format!("{mirror}; echo {} registry.example.com >> /etc/hosts", client.address());
        for host in cluster.lab.hosts() {
            host.exec(&["sh", "-ec", &mirror]).unwrap().text().unwrap();
        }
        NODES.iter().for_each(|name| start(cluster.host(name)).unwrap());
        must(m1, "init");
        NODES[1..].iter().for_each(|name| cluster.join(name).unwrap());
        must(m1, &format!("image import {} debian:lab", image("debian").unwrap().display()));
        ["redis", "restic"].into_iter().for_each(|name| load(m1, name).unwrap());
        for (own, known) in [
            ("debian:lab", "library/debian:13-slim"),
            ("redis:7.0", "library/redis:7.0"),
            ("restic:0.18", "restic/restic:0.18.1"),
        ] {
            must(m1, &format!("tag {own} {REGISTRY}/{known}"));
            m1.exec_within(&["rswarm", "push", &format!("{REGISTRY}/{known}")], PATIENCE).unwrap().text().unwrap();
        }

        let folder = tempfile::tempdir().unwrap();
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/production/.");
        m1.exec(&["cp", "-a", example.to_str().unwrap(), folder.path().to_str().unwrap()]).unwrap().text().unwrap();
        let archive = std::fs::read_to_string(example.join("archive.conf.example")).unwrap();
        let archive = archive.replace("s3.example.org", &client.address());
        let archive = archive + "repo1-s3-uri-style=path\nrepo1-storage-verify-tls=n\n";
        for (name, text) in [(".env", "DOMAIN=shop.test\n"), ("archive.conf", &archive), ("s3-keys.env", CREDENTIALS)] {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        Self { cluster, folder, orders: Mutex::default(), probes: Mutex::default() }
    }

    /// Runs a block of the page, with the lab's names and these further replacements.
    fn type_block(&self, host: &str, section: &str, block: usize, replacements: &[(&str, &str)]) -> String {
        let bucket = format!("http://{}:9000/backups", self.cluster.lab.client().address());
        let usual = [
            ("192.0.2.50", ADDRESS),
            ("s3.example.org/bucket", &bucket),
            ("shop.example.org", "shop.test"),
            ("registry.example.com", REGISTRY),
        ];
        // A block of Markdown starts with the name of its language, which is no command.
        let script = blocks(PAGE, section)[block][1..].join("\n");
        self.run(host, &usual.iter().chain(replacements).fold(script, |text, (from, to)| text.replace(from, to)))
    }

    fn run(&self, host: &str, script: &str) -> String {
        let whole = format!("exec 2>&1; cd {}\n{script}", self.folder.path().display());
        let output = self.cluster.host(host).exec_within(&["bash", "-ec", &whole], PATIENCE).unwrap();
        eprintln!("{host}$ {script}\n{}", output.stdout);
        assert!(output.is_success(), "{}", self.state());
        output.stdout
    }

    fn state(&self) -> String {
        let of = |line: &str| rswarm(self.cluster.manager(), line).stdout;
        let logs = ["db", "etcd", "web", "migrate"].map(|name| of(&format!("service logs -t --tail 60 shop_{name}")));
        [of("status"), of("stack ps --no-trunc shop"), logs.concat()].concat()
    }

    #[track_caller]
    fn until(&self, what: &str, condition: impl FnMut() -> bool) {
        let waited = until(what, PATIENCE / 2, condition).unwrap_or_else(|error| panic!("{error}\n{}", self.state()));
        eprintln!("{what}: after {waited:.1?}");
    }

    /// Returns the name and the role of each member that runs.
    fn members(&self) -> Vec<(String, String)> {
        let list = |slot| rswarm(self.cluster.manager(), &format!("exec shop_db.{slot} patronictl list -f tsv")).text();
        let list = (1..=3).find_map(|slot| list(slot).ok()).unwrap_or_default();
        let rows = list
            .lines()
            .map(|line| Vec::from_iter(line.split('\t')))
            .filter(|row| row.contains(&"running") || row.contains(&"streaming"));
        rows.map(|row| (row[1].replace("db-", "shop_db."), row[3].to_owned())).collect()
    }

    /// Returns the task with a role, such as `shop_db.1`.
    fn task_of(&self, role: &str) -> String {
        self.members().into_iter().find(|(_, own)| own == role).unwrap().0
    }

    fn host_of(&self, role: &str) -> &Host {
        let task = self.task_of(role);
        let filters = format!("--filter desired-state=running --filter name={task}");
        self.cluster.host(self.cluster.run(&format!("service ps {filters} --format {{{{.Node}}}} shop_db")).trim())
    }

    fn sql(&self, sql: &str) -> String {
        let line = ["exec", &self.task_of("Leader"), "psql", "-XAtq", "--dbname", "shop", "--command", sql];
        self.cluster.manager().rswarm(&line).unwrap().text().unwrap()
    }

    fn order(&self) {
        let resolve = format!("shop.test:443:{ADDRESS}");
        let curl =
            ["curl", "-fsk", "--max-time", "3", "--resolve", &resolve, "-d", "socks", "https://shop.test/orders"];
        if let Ok(id) = self.cluster.lab.client().exec(&curl).unwrap().text() {
            self.orders.lock().unwrap().push((id.trim().parse().unwrap(), Instant::now()));
        }
    }

    /// Tries a write on a host's replica, whatever its role. It fails while the host is off.
    fn probe(&self, host: &'static str) {
        let script = "rswarm exec $(rswarm ps -q --filter name=shop_db) timeout 3 psql -XAtq -d shop -c \"$0\"";
        let began = Instant::now();
        let answer = self.cluster.host(host).exec(&["sh", "-c", script, PROBE]).and_then(|output| output.text());
        if let Some((id, timeline)) = answer.as_ref().ok().and_then(|text| text.trim().split_once('|')) {
            let (id, timeline, ended) = (id.parse().unwrap(), timeline.to_owned(), Instant::now());
            self.probes.lock().unwrap().push(Probe { host, id, timeline, began, ended });
        }
    }

    fn await_orders(&self) {
        let wanted = self.orders.lock().unwrap().len() + 10;
        self.until("the site accepts orders", || {
            self.order();
            self.orders.lock().unwrap().len() >= wanted
        });
    }

    /// Waits until all is redundant again, and checks that the database has each acknowledged row.
    fn await_health(&self) {
        self.until("all tasks run, and the database has three members", || {
            let replicas = rswarm(self.cluster.manager(), "stack services --format {{.Replicas}} shop").stdout;
            let roles = BTreeSet::from_iter(self.members().into_iter().map(|(_, role)| role));
            replicas.matches("3/3").count() == 3 && roles.len() == 3 && roles.contains("Sync Standby")
        });
        self.await_orders();
        let mut lost = BTreeSet::from_iter(self.orders.lock().unwrap().iter().map(|(id, _)| *id));
        lost.extend(self.probes.lock().unwrap().iter().map(|probe| probe.id));
        for id in self.sql("SELECT id FROM orders").lines() {
            lost.remove(&id.parse().unwrap());
        }
        assert_eq!(lost, BTreeSet::new(), "these acknowledged rows are lost");
    }

    /// Causes a fault, and prints the longest pause between two orders until the stack has recovered.
    fn disturb(&self, what: &str, action: impl FnOnce()) {
        let first = self.orders.lock().unwrap().len() - 1;
        action();
        self.await_health();
        let orders = self.orders.lock().unwrap();
        let gap = orders[first..].windows(2).map(|pair| pair[1].1.saturating_duration_since(pair[0].1)).max();
        eprintln!("== {what}: no order for {:.1?}", gap.unwrap());
    }

    fn deploy_from_ci(&self) {
        self.type_block("m1", "Deploy from CI", 0, &[]);
        let image = format!("{REGISTRY}/shop/app:2");
        self.run("m1", &format!("rswarm build --quiet --label version=2 --tag {image} --push app"));
        let database = || self.cluster.run("service ps --quiet shop_db shop_etcd");
        let (before, token) = (database(), [("export ", "export RSWARM_TOKEN=$(cat token.txt) ")]);
        self.disturb("a deploy", || drop(self.type_block("m1", "Deploy from CI", 1, &token)));
        assert!(self.cluster.run("service ls --filter name=shop_web").contains(&image));
        assert_eq!(database(), before);
    }

    /// The primary comes first, so that the later turns meet its successors. Another turn is for the synchronous standby.
    fn cut_the_power_of_each_node(&self) {
        let mut names = NODES;
        let primary = self.host_of("Leader").name();
        names.sort_by_key(|name| *name != primary);
        names.into_iter().for_each(|name| self.cut_the_power_of(name));
        self.cut_the_power_of(self.host_of("Sync Standby").name());
    }

    fn cut_the_power_of(&self, name: &str) {
        let roles = ["Leader", "Sync Standby", "Replica"];
        let role = roles.into_iter().find(|role| self.host_of(role).name() == name).unwrap_or("no replica");
        self.until("no service depends on the node", || {
            rswarm(self.cluster.manager(), &format!("status --without {name}")).is_success()
        });
        self.cluster.run(&format!("address move {ADDRESS} {name}"));
        self.disturb(&format!("power cut of {name} ({role})"), || {
            let host = self.cluster.host(name);
            host.power_off().unwrap();
            self.until("the node is down", || self.cluster.is_down(name));
            self.await_orders();
            host.power_on().unwrap();
            start(host).unwrap();
        });
    }

    /// The old primary keeps running, and its own host keeps offering it writes.
    fn cut_off_the_primary(&self) {
        let name = self.host_of("Leader").name();
        self.disturb(&format!("cut links of {name} (Leader)"), || {
            self.cluster.lab.isolate(name).unwrap();
            self.until("another replica accepts writes", || self.probes.lock().unwrap().last().unwrap().host != name);
            self.await_orders();
            self.cluster.lab.heal().unwrap();
        });
    }

    fn patch_a_host(&self) {
        let host = self.host_of("Leader");
        let (other, name) = (if host.name() == "m1" { "m2" } else { "m1" }, [("m2", host.name())]);
        self.until("no service depends on the node", || {
            rswarm(self.cluster.host(other), &format!("status --without {}", host.name())).is_success()
        });
        self.disturb(&format!("patch of {} (Leader)", host.name()), || {
            self.type_block(other, "Patch a host", 0, &name);
            host.shut_down().unwrap();
            host.power_on().unwrap();
            start(host).unwrap();
            self.until("the node is ready", || self.cluster.is_ready(host.name()));
            self.type_block(other, "Patch a host", 1, &name);
        });
    }

    fn join(&self, name: &str) {
        start(self.cluster.host(name)).unwrap();
        self.cluster.join(name).unwrap();
    }

    fn replace_a_node(&self) {
        self.disturb("replacement of m2", || {
            self.cluster.host("m2").power_off().unwrap();
            self.until("the node is down", || self.cluster.is_down("m2"));
            self.await_orders();
            self.type_block("m1", "Lose one node", 0, &[]);
            self.join("m4");
            self.type_block("m1", "Lose one node", 1, &[]);
        });
    }

    fn check_that_primaries_took_turns(&self) {
        let probes = self.probes.lock().unwrap();
        assert!(BTreeSet::from_iter(probes.iter().map(|probe| &probe.timeline)).len() >= 4, "{probes:?}");
        for (one, other) in probes.iter().flat_map(|one| probes.iter().map(move |other| (one, other))) {
            let is_earlier = one.timeline < other.timeline && one.began < other.ended;
            let is_in_order = one.host == other.host || is_earlier || one.timeline > other.timeline;
            assert!(is_in_order, "two primaries have accepted writes: {one:?}, {other:?}");
        }
    }

    /// The second restore undoes the first one, so it needs a timeline that has been abandoned.
    fn restore_to_a_second(&self) {
        let (leader, ids) = (self.task_of("Leader"), "SELECT id FROM orders ORDER BY id");
        let mut moments = Vec::new();
        for _ in 0..2 {
            self.await_orders();
            let rows = self.sql(ids);
            moments.push((rows, self.sql("SELECT date_trunc('second', now()::timestamp) + '1s' FROM pg_sleep(1)")));
        }
        self.sql("DELETE FROM orders");
        for (time, why) in [("2001-01-01 00:00:00", "no backup"), ("2999-01-01 00:00:00", "future"), ("2h", "form")] {
            refused(self.cluster.manager(), &format!("exec {leader} restore-to '{time}'")).says(1, &[why]);
        }
        for (rows, second) in moments {
            let leader = self.task_of("Leader");
            self.type_block(
                "m1",
                "Restore to a second",
                0,
                &[("shop_db.1", &leader), ("2027-01-08 14:30:00", second.trim())],
            );
            assert_eq!(self.sql(ids), rows);
            self.orders.lock().unwrap().clear();
            self.await_health();
        }
    }

    fn replace_two_nodes(&self) {
        self.until("all replicas have all commits", || {
            self.sql("SELECT count(*) FROM pg_stat_replication WHERE flush_lsn = pg_current_wal_flush_lsn()") == "2\n"
        });
        ["m1", "m3"].into_iter().for_each(|name| self.cluster.host(name).power_off().unwrap());
        self.type_block("m4", "Lose two nodes", 0, &[]);
        ["m5", "m6"].into_iter().for_each(|name| self.join(name));
        self.type_block("m4", "Lose two nodes", 1, &[]);
        self.until("the last replica leads", || self.members().iter().any(|(_, role)| role == "Leader"));
        self.type_block("m4", "Lose two nodes", 2, &[]);
        self.await_health();
    }

    fn replace_all_nodes(&self) {
        // The archive gets the last commits within a minute by itself.
        self.cluster.run(&format!("exec {} pgbackrest check", self.task_of("Leader")));
        ["m4", "m5", "m6", "w1"].into_iter().for_each(|name| self.cluster.host(name).power_off().unwrap());
        start(self.cluster.host("m7")).unwrap();
        self.type_block("m7", "Lose all nodes", 0, &[]);
        ["m8", "m9"].into_iter().for_each(|name| self.join(name));
        self.type_block("m7", "Lose all nodes", 1, &[]);
        self.type_block("m7", "Lose all nodes", 2, &[]);
        self.await_health();
    }
}
