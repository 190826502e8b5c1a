//! Measures backups and restores of a large folder beside PostgreSQL. restic works on the same data in the same run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rswarm_lab::Host;
use rswarm_lab::backup::restic;
use rswarm_lab::cluster::{BUSYBOX, Cluster, load};
use rswarm_lab::postgres::Postgres;
use rswarm_lab::volume::folder;
use rswarm_types::limits::LARGE_ITEM_FILES;

use crate::scale::progress::memory_mib;
use crate::volumes::{Options, cost};
use crate::{OURS, note, times, values};

/// Holds the images of both disks, and the repositories.
const WORK: &str = "/var/lib/rswarm/bench";
const VOLUMES: &str = "/var/lib/rswarm/volumes";
const DISK: &str = "/var/lib/rswarm/bench/disk";
const PHOTOS: &str = "/var/lib/rswarm/bench/disk/album/photos";
const FILE_BYTES: u64 = 50_000;
const RESTORES: usize = 20;
/// Time between two looks at the disks.
const DISK_PERIOD: Duration = Duration::from_millis(250);

/// Stores a file for each number that a client sends.
const APP: &str = "mkdir -p /photos/new; exec nc -ll -p 8080 -e sh -c \
                   'read n; head -c 50000 /dev/urandom > /photos/new/$$n && sync /photos/new/$$n && echo stored'";
/// Uploads a file each second, and then adds its row.
const UPLOADS: &str = r#"while sleep 1; do n=$(date +%s%N); (exec 3<> /dev/tcp/$0/8080; echo $n >&3; read -u 3 &&
    psql -XAtq -h $0 -U nobody -c "INSERT INTO photos VALUES ($n)" postgres) 2> /dev/null; done"#;
/// Prints the time every 10 ms, so that the gaps show when the writers of the database's volume are paused.
const CLOCK: &str =
    "mkfifo /tmp/never; while :; do echo $$EPOCHREALTIME; read -t 0.01 <> /tmp/never; done > /tmp/clock";

pub fn run(options: &Options) -> Result<()> {
    note(&format!("library: {} files of {FILE_BYTES} bytes; both disks are ext4 in loop files", options.library));
    for (key, files) in [("library-tenth", options.library / 10), ("library", options.library)] {
        let cluster = Cluster::new(1, 0);
        Album::start(&cluster, (files, FILE_BYTES), options.scale)?.measure(key, options.peer)?;
    }
    let cluster = Cluster::new(1, 0);
    Album::start(&cluster, (LARGE_ITEM_FILES, 1), 1)?.restore_often()
}

/// The project `album`, under load.
struct Album<'a> {
    cluster: &'a Cluster,
    host: &'a Host,
    database: Postgres<'a>,
}

impl<'a> Album<'a> {
    fn start(cluster: &'a Cluster, (files, bytes): (u64, u64), scale: u32) -> Result<Self> {
        let host = cluster.manager();
        load(host, "postgres")?;
        // The library's disk has room for a restore, and rswarm's for the database with its log and 2 GB.
        let disks = [
            ("library", DISK, 500 + files * (bytes + 8_000) * 12 / 5_000_000),
            ("own", VOLUMES, 2_000 + 40 * u64::from(scale)),
        ];
        for (name, path, size_mb) in disks {
            let image = format!("{WORK}/{name}.ext4");
            cost(host, &format!("mkdir -p {WORK} {path}; truncate --size {size_mb}M {image}"))?;
            cost(
                host,
                &format!("mkfs.ext4 -q -m 0 -N {} {image}; mount -o loop,discard {image} {path}", 50_000 + 3 * files),
            )?;
        }
        let fill = format!(
            "mkdir -p {PHOTOS}/$n; head -c {} /dev/urandom | split -a 3 -b {bytes} - {PHOTOS}/$n/",
            1_000 * bytes
        );
        cost(host, &format!("for n in $(seq {}); do {fill}; done; sync", files.div_ceil(1_000)))?;
        let services = serde_json::json!({
            "db": {"image": "postgres:15", "volumes": ["db:/data"], "network_mode": "host", "pull_policy": "never"},
            "app": {"image": BUSYBOX, "volumes": ["./photos:/photos"], "network_mode": "host", "pull_policy": "never",
                    "command": ["sh", "-c", APP], "stop_signal": "KILL"},
            "clock": {"image": BUSYBOX, "volumes": ["db:/db"], "network_mode": "host", "pull_policy": "never",
                      "command": ["sh", "-c", CLOCK], "stop_signal": "KILL"},
        });
        let file = serde_json::json!({"services": services, "volumes": {"db": {}}}).to_string();
        host.exec(&["sh", "-c", "printf %s \"$0\" > \"$1\"/album/compose.yaml", &file, DISK])?.text()?;
        cost(host, &format!("ln -s {} /run/lab/bin/restic; cd {DISK}/album; rswarm up -q", restic()?.display()))?;
        cost(host, &format!("mkdir {WORK}/ours; rswarm backup-target create spare {WORK}/ours"))?;
        ensure!(cluster.run("stack data album").contains("./photos"), "the library is not among the project's data");
        let database = Postgres::fill(cluster, &["m1"], scale)?;
        database.query("CREATE TABLE photos (name bigint); CHECKPOINT")?;
        database.start_client(100)?;
        cluster.lab.client().spawn("uploads", &["bash", "-c", UPLOADS, &host.address()])?;
        Ok(Self { cluster, host, database })
    }

    fn measure(&self, key: &str, has_peer: bool) -> Result<()> {
        let (host, named) = (self.host, |what: &str| format!("{key}-{what}"));
        if has_peer {
            self.measure_restic(key)?;
        }
        let megabytes = |path: &str| self.number(&format!("du -sk {path} | cut -f 1")).map(|kib| kib * 1_024.0 / 1e6);
        let (library, database) = (megabytes(PHOTOS)?, megabytes(&folder("album_db"))?);
        let (first, extra) = self.with_disks(&format!("cd {DISK}/album; rswarm up -q --backup spare"))?;
        times(&named("first"), OURS, &[first]);
        values(&named("disk"), OURS, "MB", [extra[0] + extra[1]].into_iter());
        values(&named("disk"), "1.1 x database + 2 % of library", "MB", [1.1 * database + 0.02 * library].into_iter());

        let (mut next, mut pauses, mut alone) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..3 {
            alone.push(self.with_pause("rswarm volume backup -q album_db")?.1);
            let (took, pause) = self.with_pause("rswarm stack backup -q album")?;
            next.push(took);
            pauses.push(pause);
        }
        times(&named("next"), OURS, &next);
        times(&named("pause"), OURS, &pauses);
        times(&named("pause"), "the database alone", &alone);

        let restart = self.downtime(|| cost(host, "rswarm compose -p album restart").map(drop))?.1;
        let ((took, extra), downtime) = self.downtime(|| self.with_disks("rswarm stack restore -q album"))?;
        times(&named("restore"), OURS, &[took]);
        times(&named("downtime"), OURS, &[downtime]);
        times(&named("downtime"), "a restart", &[restart]);
        values(&named("restore-disk"), OURS, "MB", [extra[1]].into_iter());
        values(&named("restore-disk"), "the library", "MB", [library].into_iter());
        ensure!(self.rows_without_files()? == 0, "a restored row lacks its file");
        self.back_up_restless()?;
        values(&named("memory"), OURS, "MB", [memory_mib(host.daemon_pid()?, "VmHWM")? * 1.048_576].into_iter());
        Ok(())
    }

    /// restic gets both folders in one run, and so derives only one key.
    fn measure_restic(&self, key: &str) -> Result<()> {
        let restic =
            format!("RESTIC_PASSWORD=bench restic -q --cache-dir {WORK}/theirs/cache --repo {WORK}/theirs/data");
        // The database deletes files of its log meanwhile.
        let backup = format!("{restic} backup {PHOTOS} {} || [ $? = 3 ]", folder("album_db"));
        let restore = format!("{restic} restore latest --sparse --target {DISK}/trial; sync --file-system {DISK}");
        for (what, line) in [("first", format!("{restic} init; {backup}")), ("next", backup), ("restore", restore)] {
            times(&format!("{key}-{what}"), "restic", &[cost(self.host, &line)?.took]);
        }
        cost(self.host, &format!("rm -r {WORK}/theirs {DISK}/trial; sync")).map(drop)
    }

    /// Checks that a library with a log, renames and deletions still gets a backup.
    fn back_up_restless(&self) -> Result<()> {
        let churn = "cd /photos; for file in 1/* 2/*; do date >> log; mv $file $file.old; rm -f $last; last=$file.old; sleep 1; done";
        self.cluster.run(&format!("exec -d album_app sh -c '{churn}'"));
        let said = cost(self.host, "rswarm stack backup -q album").context("a restless library gets no backup")?.output;
        let kind = if said.contains("inexact") { "an inexact" } else { "an exact" };
        note(&format!("library: with a log, renames and deletions, it gets {kind} backup"));
        Ok(())
    }

    fn restore_often(&self) -> Result<()> {
        cost(self.host, &format!("cd {DISK}/album; rswarm up -q --backup spare"))?;
        let mut lacking = Vec::new();
        for _ in 0..RESTORES {
            cost(self.host, "rswarm stack backup -q album; rswarm stack restore -q album")?;
            lacking.push(self.rows_without_files()? as f64);
            cost(
                self.host,
                &format!("for id in $(ls -d {VOLUMES}/_groups/*/kept/*); do rswarm volume rm --kept ${{id##*/}}; done"),
            )?;
        }
        values("library-rows", OURS, "rows", [lacking.iter().sum()].into_iter());
        Ok(())
    }

    fn rows_without_files(&self) -> Result<usize> {
        self.database.await_answer();
        let rows = self.database.query("SELECT name FROM photos")?;
        let files = self.host.exec(&["find", &format!("{PHOTOS}/new"), "-size", "50000c"])?.text()?;
        ensure!(!rows.is_empty(), "nothing was uploaded");
        Ok(rows.lines().filter(|row| !files.contains(row)).count())
    }

    fn number(&self, script: &str) -> Result<f64> {
        Ok(self.host.exec(&["sh", "-c", script])?.text()?.trim().parse()?)
    }

    /// Returns the time of a command, and the most that rswarm's disk and the library's have grown, in MB. restic's
    /// cache counts, but the database itself does not.
    fn with_disks(&self, line: &str) -> Result<(Duration, [f64; 2])> {
        let used = |disk| format!("$(df -k --output=used {disk} | tail -1)");
        let size = |path: &str| format!("$(du -sk {path} 2> /dev/null | cut -f 1)");
        let own = format!("{} + {} - {}", used(VOLUMES), size("/var/lib/rswarm/restic"), size(&folder("album_db")));
        let look = || -> Result<[f64; 2]> {
            Ok([self.number(&format!("echo $(({own}))"))?, self.number(&format!("echo {}", used(DISK)))?])
        };
        let (before, is_over) = (look()?, AtomicBool::new(false));
        std::thread::scope(|scope| {
            let watcher = scope.spawn(|| {
                let mut most = [0.0_f64; 2];
                while !is_over.load(Ordering::Relaxed) {
                    // The database's folder is missing for a moment during a restore.
                    let now = look().unwrap_or(before);
                    most = [0, 1].map(|disk| most[disk].max((now[disk] - before[disk]) * 1_024.0 / 1e6));
                    std::thread::sleep(DISK_PERIOD);
                }
                most
            });
            let took = cost(self.host, line).map(|cost| cost.took);
            is_over.store(true, Ordering::Relaxed);
            Ok((took?, watcher.join().ok().context("the watcher of the disks has panicked")?))
        })
    }

    /// Returns the time of a command, and the longest pause of the database meanwhile.
    fn with_pause(&self, line: &str) -> Result<(Duration, Duration)> {
        let ticks = || -> Vec<f64> {
            self.cluster.run("exec album_clock cat /tmp/clock").lines().filter_map(|line| line.parse().ok()).collect()
        };
        let (from, began) = (ticks().len(), Instant::now());
        cost(self.host, line)?;
        let took = began.elapsed();
        let longest = ticks()[from..].windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max);
        Ok((took, Duration::from_secs_f64(longest)))
    }

    /// Returns the result of some work, and the longest time without a transaction meanwhile.
    fn downtime<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
        self.database.await_transactions(100);
        let from = self.database.acknowledged().len() - 1;
        let result = work()?;
        self.database.await_transactions(50);
        Ok((result, self.database.longest_gap(from)))
    }
}
