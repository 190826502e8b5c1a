//! Measures copies, backups, moves and failovers of volumes. rsync and restic work on the same data in the same run.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use rswarm_lab::Host;
use rswarm_lab::backup::restic;
use rswarm_lab::cluster::{Cluster, must};
use rswarm_lab::postgres::Postgres;
use rswarm_lab::volume::folder;

use crate::{OURS, note, times, values};

const ROUNDS: usize = 3;
/// Number of pgbench's transactions between two copies.
const TRANSACTIONS: u32 = 2_000;
/// Folder for copies and repositories, on the disk of a host.
const WORK: &str = "/var/lib/rswarm/bench";
/// rsync sends only differences, as it does between hosts.
const RSYNC: &str = "rsync --archive --hard-links --xattrs --sparse --delete --no-whole-file --inplace --stats";
const PATIENCE: Duration = Duration::from_secs(3_600);

// Options for the group volumes. clap would show a doc comment as the description of the whole program.
#[derive(Args)]
pub struct Options {
    /// Size of the database for the group volumes, in units of 15 MB
    #[arg(long, default_value_t = 20)]
    pub scale: u32,
    /// Number of small files for the group volumes
    #[arg(long, default_value_t = 50_000)]
    files: u64,
    /// Size of the sparse file for the group volumes, in GB
    #[arg(long, default_value_t = 100)]
    sparse_gb: u64,
    /// Number of files in the library for the group volumes, of 50 kB each
    #[arg(long, default_value_t = 200_000)]
    pub library: u64,
    /// Also measure rsync and restic in the group volumes
    #[arg(long)]
    pub peer: bool,
}

pub fn run(options: &Options) -> Result<()> {
    let cluster = Cluster::new(3, 2);
    note(&format!(
        "volumes: pgbench's scale is {}, with {TRANSACTIONS} transactions between two copies; {} small files; the sparse \
         file has {} GB; rsync runs without ssh, and counts both ends",
        options.scale, options.files, options.sparse_gb
    ));
    btrfs(&cluster, options)?;
    let database = Postgres::start(&cluster, "db", &["w1", "w2"], options.scale)?;
    let last_pass = copies(&cluster, &database, Place { node: "w1", name: "db", work: WORK, key: "copy" }, options)?;
    backups(&cluster, options)?;
    moves(&cluster, &database, last_pass)?;
    failover(&cluster)?;
    drop(database);
    memory(cluster.host("m1"), options)
}

/// The resources that a command has used, including its children.
pub struct Cost {
    pub took: Duration,
    cpu: Duration,
    /// Resident memory of the largest process.
    memory_mb: f64,
    pub output: String,
}

pub fn cost(host: &Host, script: &str) -> Result<Cost> {
    let output = host.exec_within(&["/usr/bin/time", "--format", "%U %S %M", "sh", "-e", "-c", script], PATIENCE)?;
    let (took, stderr) = (output.took, output.stderr.clone());
    let stdout = output.text()?;
    let numbers =
        stderr.lines().last().unwrap_or_default().split(' ').map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    let [user_s, system_s, memory_kib] = numbers[..] else { bail!("time has printed {stderr:?}") };
    let cpu = Duration::from_secs_f64(user_s + system_s);
    Ok(Cost { took, cpu, memory_mb: memory_kib * 1_024.0 / 1e6, output: stdout + &stderr })
}

impl Cost {
    /// Returns the number that follows a label in the output.
    fn number(&self, label: &str) -> Result<f64> {
        let word = self.output.split_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
        let word = word.with_context(|| format!("{label:?} is not in: {}", self.output))?;
        Ok(word.replace(',', "").parse()?)
    }

    fn time(&self, label: &str) -> Result<Duration> {
        self.number(label).map(Duration::from_secs_f64)
    }
}

/// Returns the command line for a transfer by the copier alone.
fn copier(kind: &str, from: &str, work: &str) -> Result<String> {
    let program = std::env::current_exe()?.with_file_name("examples/copy");
    Ok(format!("{} {kind} {from} {work}/state {work}/copy", program.display()))
}

/// A database and the folder for its copies.
#[derive(Clone, Copy)]
struct Place<'a> {
    node: &'a str,
    name: &'a str,
    work: &'a str,
    /// First part of the results' keys.
    key: &'a str,
}

/// Measures the first copy and later ones. Returns the median duration of their last passes.
fn copies(cluster: &Cluster, database: &Postgres<'_>, place: Place<'_>, options: &Options) -> Result<Duration> {
    let Place { node, name, work, key } = place;
    let (host, data) = (cluster.host(node), folder(name));
    let container = cluster.container(node, name).context("the database does not run")?;
    let rsync = || cost(host, &format!("LC_ALL=C {RSYNC} {data}/ {work}/rsync/"));
    let (first_key, pause_key, bytes_key) = (format!("{key}-first"), format!("{key}-pause"), format!("{key}-bytes"));
    database.query("CHECKPOINT")?;
    cost(host, &format!("mkdir -p {work}; rswarm pause {container}; sync"))?;
    times(&first_key, OURS, &[cost(host, &copier("still", &data, work)?)?.cpu]);
    if options.peer {
        times(&first_key, "rsync", &[rsync()?.cpu]);
    }
    let (mut pauses, mut last_passes, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
    let (mut their_pauses, mut their_bytes) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        // The transactions run between the drafts and the last pass, so that this pass has all the work.
        let before =
            format!("rswarm unpause {container}; {}; rswarm pause {container}", database.transactions(TRANSACTIONS));
        let ours = cost(host, &format!("MEASURE_BEFORE=\"{before}\" {}", copier("paused", &data, work)?))?;
        pauses.push(ours.time("pause_cpu_s ")?);
        last_passes.push(ours.time("last_pass_s ")?);
        bytes.push(ours.number("sent_bytes ")? / 1e6);
        cost(host, &format!("diff --recursive --brief {data} {work}/copy/current/volumes/volume"))?;
        if options.peer {
            let theirs = rsync()?;
            their_pauses.push(theirs.cpu);
            their_bytes.push((theirs.number("Total bytes sent: ")? + theirs.number("Total bytes received: ")?) / 1e6);
        }
    }
    must(host, &format!("unpause {container}"));
    times(&pause_key, OURS, &pauses);
    values(&bytes_key, OURS, "MB", bytes.into_iter());
    if options.peer {
        times(&pause_key, "rsync", &their_pauses);
        values(&bytes_key, "rsync", "MB", their_bytes.into_iter());
    }
    Ok(median(last_passes))
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

fn btrfs(cluster: &Cluster, options: &Options) -> Result<()> {
    let (host, volumes) = (cluster.host("m3"), "/var/lib/rswarm/volumes");
    let size_mb = 2_000 + 150 * options.scale;
    cost(
        host,
        &format!("mkdir -p {WORK} {volumes}; truncate --size {size_mb}M {WORK}/disk; mkfs.btrfs -q {WORK}/disk"),
    )?;
    if let Err(error) = cost(host, &format!("mount -o loop {WORK}/disk {volumes}")) {
        note(&format!(
            "volumes: btrfs is not measured, because this kernel cannot mount it: {}",
            error.to_string().replace('\n', " ")
        ));
        return Ok(());
    }
    note("volumes: btrfs is in a loop file");
    let database = Postgres::start(cluster, "cow", &["m3"], options.scale)?;
    copies(
        cluster,
        &database,
        Place { node: "m3", name: "cow", work: &format!("{volumes}/_bench"), key: "btrfs" },
        options,
    )?;
    cluster.run("service rm cow");
    Ok(())
}

/// Measures full backups into new repositories in a folder, and restores from them.
fn backups(cluster: &Cluster, options: &Options) -> Result<()> {
    let host = cluster.host("w1");
    cost(host, &format!("ln -s {} /run/lab/bin/restic", restic()?.display()))?;
    let (mut stored, mut restored, mut their_stored, mut their_restored) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for round in 0..=ROUNDS {
        cost(host, &format!("mkdir {WORK}/ours-{round}"))?;
        cluster.run(&format!("backup-target create --node w1 spare-{round} {WORK}/ours-{round}"));
        cluster.run(&format!("volume update --backup spare-{round} db"));
        let backup = cost(cluster.manager(), "rswarm volume backup db")?.took;
        // The first backup also creates the copy that restic reads.
        if round == 0 {
            continue;
        }
        stored.push(backup);
        restored.push(cost(cluster.manager(), "rswarm volume restore --as trial db")?.took);
        cluster.run("volume rm --cluster trial");
        if options.peer {
            let restic = format!("RESTIC_PASSWORD=bench restic --cache-dir {WORK}/cache --repo {WORK}/theirs-{round}");
            their_stored.push(cost(host, &format!("{restic} init; {restic} backup {}", folder("db")))?.took);
            let restore = format!("{restic} restore latest --sparse --target {WORK}/trial; sync --file-system {WORK}");
            their_restored.push(cost(host, &restore)?.took);
            cost(host, &format!("rm -r {WORK}/trial"))?;
        }
    }
    cluster.run("volume update --no-backup db");
    times("volume-backup", OURS, &stored);
    times("volume-restore", OURS, &restored);
    if options.peer {
        times("volume-backup", "restic", &their_stored);
        times("volume-restore", "restic", &their_restored);
    }
    Ok(())
}

/// Measures the longest time without a transaction, during restarts and during moves.
fn moves(cluster: &Cluster, database: &Postgres<'_>, last_pass: Duration) -> Result<()> {
    database.start_client(100)?;
    let downtime = |line: &str| -> Result<Duration> {
        database.await_transactions(300);
        let from = database.acknowledged().len() - 1;
        cost(cluster.manager(), &format!("rswarm {line}"))?;
        database.await_transactions(50);
        Ok(database.longest_gap(from))
    };
    let (mut restarts, mut moves) = (Vec::new(), Vec::new());
    for node in ["w2", "w1", "w2", "w1"] {
        restarts.push(downtime("service update --force db")?);
        moves.push(downtime(&format!("volume move db {node}"))?);
    }
    let lost = database.lost()?;
    ensure!(lost.is_empty(), "the moves have lost {lost:?}");
    let floor: Vec<Duration> = restarts.iter().map(|restart| *restart + last_pass).collect();
    times("volume-restart", OURS, &restarts);
    times("volume-move", OURS, &moves);
    times("volume-move", "restart + last pass", &floor);
    Ok(())
}

/// Measures the time from a power cut until the task runs on the standby, and until the database has recovered.
fn failover(cluster: &Cluster) -> Result<()> {
    let standby = "--standby 1 --standby-every 10s --standby-constraint node.labels.db==yes --max-pause 1m";
    cluster.run(&format!("volume update {standby} --auto-failover db"));
    cluster.await_standby("db", "w2");
    cluster.until("w1 has its lease", || cluster.managed("db")["HasLease"] == true);
    let (began, w2) = (Instant::now(), cluster.host("w2"));
    cluster.host("w1").power_off()?;
    cluster.until("the task runs on w2", || !w2.container_processes("postgres").is_empty());
    times("volume-failover", OURS, &[began.elapsed()]);
    let is_ready = ["pg_isready", "--host", "127.0.0.1", "--username", "nobody"];
    cluster.until("the database has recovered", || w2.exec(&is_ready).is_ok_and(|output| output.is_success()));
    times("volume-recovered", OURS, &[began.elapsed()]);
    cluster.run("service rm db");
    Ok(())
}

/// Measures the memory of a first copy and a second one, for volumes of very different sizes.
fn memory(host: &Host, options: &Options) -> Result<()> {
    let measure = |key: &str, fill: &dyn Fn(&Path) -> Result<()>| -> Result<()> {
        let (outside, work) = (host.data_dir().join("bench").join(key).join("data"), format!("{WORK}/{key}"));
        fs::create_dir_all(&outside)?;
        fill(&outside)?;
        let twice = |who: &str, line: &str| -> Result<()> {
            values(key, who, "MB", [cost(host, line)?.memory_mb, cost(host, line)?.memory_mb].into_iter());
            Ok(())
        };
        twice(OURS, &copier("still", &format!("{work}/data"), &work)?)?;
        // rsync would read all the zeros of the sparse file.
        if options.peer && key != "memory-sparse" {
            twice("rsync", &format!("{RSYNC} {work}/data/ {work}/rsync/"))?;
        }
        Ok(())
    };
    measure("memory-few", &|folder| small_files(folder, 1_000))?;
    measure("memory-many", &|folder| small_files(folder, options.files))?;
    unchanged(host, &format!("{WORK}/memory-many"), options)?;
    measure("memory-sparse", &|folder| {
        let file = File::create(folder.join("sparse"))?;
        (1..=options.sparse_gb).try_for_each(|gb| file.write_all_at(&[1; 65_536], gb * 1_000_000_000 - 65_536))?;
        Ok(())
    })
}

/// Measures the CPU time of a standby copy that finds no change.
fn unchanged(host: &Host, work: &str, options: &Options) -> Result<()> {
    let copy = copier("paused", &format!("{work}/data"), work)?;
    // The copier trusts the times of a file only after a draft that has begun a few seconds later.
    cost(host, &format!("sync; sleep 4; {copy}"))?;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..3 * ROUNDS {
        ours.push(cost(host, &copy)?.cpu);
        if options.peer {
            theirs.push(cost(host, &format!("{RSYNC} {work}/data/ {work}/rsync/"))?.cpu);
        }
    }
    times("copy-unchanged", OURS, &ours);
    if options.peer {
        times("copy-unchanged", "rsync", &theirs);
    }
    Ok(())
}

/// Creates files of a few bytes, a thousand in each folder.
fn small_files(root: &Path, count: u64) -> Result<()> {
    for number in 0..count {
        let folder = root.join((number / 1_000).to_string());
        if !folder.exists() {
            fs::create_dir(&folder)?;
        }
        fs::write(folder.join(number.to_string()), number.to_string())?;
    }
    Ok(())
}
