//! PostgreSQL as a service with a volume, and a client that records which transactions it has acknowledged.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use super::cluster::{Cluster, load};

/// Debian's pgbench, which runs on the lab's hosts.
const PGBENCH: &str = "pgbench";
const PSQL: &str = "psql";
/// Maximum time to fill the database.
const FILLED_WITHIN: Duration = Duration::from_secs(1_800);

/// pgbench's own transaction with an id. After the commit, it appends the id and the time to a file.
const TRANSACTION: &str = r"
\set id random(1, 1000000000000000000)
\set aid random(1, 100000 * :scale)
\set bid random(1, :scale)
\set tid random(1, 10 * :scale)
\set delta random(1, 5000)
BEGIN;
UPDATE pgbench_accounts SET abalance = abalance + :delta WHERE aid = :aid;
UPDATE pgbench_tellers SET tbalance = tbalance + :delta WHERE tid = :tid;
UPDATE pgbench_branches SET bbalance = bbalance + :delta WHERE bid = :bid;
INSERT INTO pgbench_history VALUES (:tid, :bid, :aid, :delta, CURRENT_TIMESTAMP, :id);
END;
\shell echo :id $(date +%s%3N) >> acknowledged
";

/// Returns four sums that must be equal.
const SUMS: &str = "SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(tbalance) FROM pgbench_tellers \
                    UNION ALL SELECT sum(bbalance) FROM pgbench_branches UNION ALL SELECT sum(delta) FROM pgbench_history";

/// A database. Its service and its volume have the same name, and its nodes have a label of that name.
pub struct Postgres<'a> {
    cluster: &'a Cluster,
    /// Connection string with all nodes of the database. It listens in the host's network.
    address: String,
    scale: u32,
    files: TempDir,
}

/// A transaction whose commit the database has acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    pub id: u64,
    /// Unix time just after the acknowledgement.
    pub at_ms: u64,
}

impl<'a> Postgres<'a> {
    /// Starts a database on the first of these nodes, with pgbench's tables. Each unit of `scale` adds 15 MB.
    ///
    /// # Errors
    /// Returns an error if the image is missing or the tables cannot be created.
    ///
    /// # Panics
    /// Panics if the service does not start.
    pub fn start(cluster: &'a Cluster, name: &str, nodes: &[&str], scale: u32) -> Result<Self> {
        for (index, node) in nodes.iter().enumerate() {
            load(cluster.host(node), "postgres")?;
            cluster.run(&format!("node update --label-add {name}=yes {node}"));
            if index == 0 {
                let place = format!("--network host --constraint node.labels.{name}==yes --mount src={name},dst=/data");
                let times = "--restart-delay 0s --stop-grace-period 1m";
                cluster.create(&format!("--name {name} {place} {times} postgres:15"));
            }
        }
        Self::fill(cluster, nodes, scale)
    }

    /// Creates pgbench's tables in a database that runs in the host's network of one of these nodes.
    ///
    /// # Errors
    /// Returns an error if the tables cannot be created.
    pub fn fill(cluster: &'a Cluster, nodes: &[&str], scale: u32) -> Result<Self> {
        let hosts: Vec<String> = nodes.iter().map(|node| cluster.host(node).address()).collect();
        let address = format!("host={} user=nobody dbname=postgres connect_timeout=2", hosts.join(","));
        let database = Postgres { cluster, address, scale, files: tempfile::tempdir()? };
        database.await_answer();
        let fill = [PGBENCH, "--initialize", "--quiet", "--scale", &scale.to_string(), &database.address];
        cluster.lab.client().exec_within(&fill, FILLED_WITHIN)?.text()?;
        Ok(database)
    }

    /// Returns the longest time between two of the recorded transactions, from this one on.
    #[must_use]
    pub fn longest_gap(&self, from: usize) -> Duration {
        let all = self.acknowledged();
        let gaps = all[from..].windows(2).map(|pair| pair[1].at_ms.saturating_sub(pair[0].at_ms));
        Duration::from_millis(gaps.max().unwrap_or_default())
    }

    /// Runs a query, and returns one line for each row.
    ///
    /// # Errors
    /// Returns an error if no node answers, or if the query fails.
    pub fn query(&self, sql: &str) -> Result<String> {
        self.cluster.lab.client().exec(&[PSQL, "-XAt", "--command", sql, &self.address])?.text()
    }

    /// Waits until the database answers.
    ///
    /// # Panics
    /// Panics if the time runs out.
    #[track_caller]
    pub fn await_answer(&self) {
        self.cluster.until("the database answers", || self.query("SELECT 1").is_ok());
    }

    /// Returns a command line for any host, which runs this number of pgbench's transactions.
    #[must_use]
    pub fn transactions(&self, count: u32) -> String {
        format!("{PGBENCH} --no-vacuum --transactions {count} '{}'", self.address)
    }

    /// Starts the client, which reconnects after every error. It runs until this value is dropped.
    ///
    /// # Errors
    /// Returns an error if the client cannot be started.
    pub fn start_client(&self, per_second: u32) -> Result<()> {
        std::fs::write(self.file("transaction"), TRANSACTION)?;
        // A host without power closes no connection, so `timeout` ends the wait for it.
        let run = format!(
            "timeout 6 {PGBENCH} --no-vacuum --scale {} --rate {per_second} --latency-limit 500 --time 3 --file transaction '{}'",
            self.scale, self.address
        );
        let folder = self.files.path().display();
        let script = format!("cd {folder}; while [ -e transaction ]; do {run} > /dev/null || sleep 0.05; done");
        self.cluster.lab.client().spawn("pgbench", &["sh", "-e", "-c", &script])
    }

    fn file(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// Returns the transactions that the client has recorded so far, the oldest first.
    #[must_use]
    pub fn acknowledged(&self) -> Vec<Acknowledged> {
        let text = std::fs::read_to_string(self.file("acknowledged")).unwrap_or_default();
        let parse = |line: &str| {
            let (id, at_ms) = line.strip_suffix('\n')?.split_once(' ')?;
            Some(Acknowledged { id: id.parse().ok()?, at_ms: at_ms.parse().ok()? })
        };
        text.split_inclusive('\n').filter_map(parse).collect()
    }

    /// Waits until the client has recorded this number of further transactions.
    ///
    /// # Panics
    /// Panics if the time runs out.
    #[track_caller]
    pub fn await_transactions(&self, count: usize) {
        let wanted = self.acknowledged().len() + count;
        self.cluster.until("the client commits transactions", || self.acknowledged().len() >= wanted);
    }

    /// Returns the acknowledged transactions that the database lacks.
    ///
    /// # Errors
    /// Returns an error if the database does not answer, or if it has only a part of some transaction.
    pub fn lost(&self) -> Result<Vec<Acknowledged>> {
        let mut lost = self.acknowledged();
        let ids = self.query("SELECT filler FROM pgbench_history WHERE filler IS NOT NULL")?;
        let ids: BTreeSet<u64> = ids.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        lost.retain(|transaction| !ids.contains(&transaction.id));
        let text = self.query(SUMS)?;
        let sums: Vec<&str> = text.lines().collect();
        let first = sums.first().context("the database has returned no sum")?;
        ensure!(sums == [*first; 4], "the sums of accounts, tellers, branches and history differ: {sums:?}");
        Ok(lost)
    }
}
