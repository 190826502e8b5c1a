//! Two hosts with rswarm, two with Docker, their inputs, and the rounds in which they take turns.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rswarm_lab::docker::{ImageStore, newest_cli, newest_compose};
use rswarm_lab::{Host, Lab, cluster};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http;
use crate::swarm::PATIENCE;

/// Two registries on the lab's client. The second one is emptied before each push.
pub const PULL: &str = "10.99.0.100:5000";
pub const PUSH: &str = "10.99.0.100:5001";
pub const BASE: &str = "10.99.0.100:5000/base:1";
/// A command that waits, and ends at once after SIGTERM.
pub const IDLE: &str = "trap exit TERM; sleep 99999 & wait";
const ROUNDS_MAX: usize = 9;

/// Creates a file of 1 kB, one of 300 MB, one of 60 MB, 20,000 small ones, and a log of 1 MB. Base64 of random bytes
/// shrinks by a quarter, so compression is real work.
const INPUTS: &str = r#"
mkdir -p data/small data/big data/blob root; head -c 750 /dev/urandom | base64 >data/small/file
head -c 225000000 /dev/urandom | base64 >data/big/file; head -c 60000000 data/big/file >data/blob/file
for n in $(seq 200); do mkdir -p data/many/$n; head -c 150000 /dev/urandom | base64 -w0 | split -b 2000 - data/many/$n/; done
awk 'BEGIN { for (n = 0; n < 10000; n++) printf "%-99s\n", "10.0." n % 250 ".1 \"GET /item/" rand() " HTTP/1.1\" 200 " n }' >root/lines
tar -xOf "$BUSYBOX" --wildcards '*/layer.tar' | tar -xC root; tar -C root -cf base.tar .
cp base.tar large.tar; tar -C data -rf large.tar blob many; tar -cf empty.tar -T /dev/null; sync
"#;

/// A pair of a client and a daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    /// rswarm's own commands.
    Own,
    /// Docker's client and Compose on rswarm's socket.
    Stock,
    Docker,
}

pub const ALL: &[Who] = &[Who::Own, Who::Stock, Who::Docker];
pub const DAEMONS: &[Who] = &[Who::Stock, Who::Docker];

/// The median time of each side, in milliseconds.
pub struct Case {
    pub title: String,
    pub size: String,
    pub times: BTreeMap<Who, f64>,
}

/// The sides of a race, its least number of rounds, and the seconds within which it begins further ones.
#[derive(Clone, Copy)]
pub struct Rounds(pub &'static [Who], pub usize, pub u64);

/// Work with a title is timed.
pub type Step<'a> = (&'a str, &'a dyn Fn(Side<'_>) -> Result<()>);

pub struct Arena {
    pub lab: Lab,
    work: TempDir,
    pub cases: RefCell<Vec<Case>>,
}

#[derive(Clone, Copy)]
pub struct Side<'a> {
    pub who: Who,
    pub host: &'a Host,
    pub second: &'a Host,
    work: &'a Path,
}

impl Arena {
    pub fn new() -> Result<Self> {
        let lab = Lab::builder().hosts(["n1", "n2", "n3", "n4"]).daemon_args(["--insecure-registry", "10.99.0.0/24"]);
        let arena = Self { lab: lab.build()?, work: tempfile::tempdir_in("/var/tmp")?, cases: RefCell::default() };
        let (work, docker) = (arena.work().display(), arena.side(Who::Docker));
        docker.run(&format!("BUSYBOX='{}'{INPUTS}", rswarm_lab::image("busybox")?.display()))?;
        for (name, address) in [("pull", PULL), ("push", PUSH)] {
            let (path, storage) = (format!("{work}/{name}.yml"), json!({"rootdirectory": format!("{work}/{name}")}));
            let settings = json!({"version": "0.1", "log": {"level": "error"}, "storage": {"filesystem": storage}, "http": {"addr": address}});
            std::fs::write(&path, settings.to_string())?;
            arena.lab.client().spawn(name, &["docker-registry", "serve", &path])?;
        }
        for (host, is_ours) in arena.lab.hosts().iter().zip([true, false, true, false]) {
            // Each host gets an ordinary ext4. On a disk with `discard` and no journal, a removal waits for each file.
            let disk = format!("{work}/{}.disk", host.name());
            let script = format!(
                "truncate -s 8G {disk}; mkfs.ext4 -q -E lazy_itable_init=0 {disk}; loop=$(losetup --direct-io=on -f --show {disk})
                 trap 'losetup -d $loop' EXIT; mount -n $loop /var/lib/rswarm"
            );
            host.exec(&["sh", "-ec", &script])?.text()?;
            if is_ours {
                host.exec(&["ln", "-s", &rswarm_lab::backup::restic()?.display().to_string(), "/run/lab/bin/restic"])?
                    .text()?;
                cluster::start(host)?;
            } else {
                host.start_newest_docker(ImageStore::Classic)?;
            }
        }
        docker.run(&format!("$D import -c 'CMD {}' base.tar $BASE; $D push -q $BASE", json!(["sh", "-c", IDLE])))?;
        arena.on_both("$D pull -q $BASE; $E pull -q $BASE")?;
        // rswarm's Compose needs a cluster.
        arena.side(Who::Own).run("$D init")?;
        Ok(arena)
    }

    pub fn work(&self) -> &Path {
        self.work.path()
    }

    pub fn side(&self, who: Who) -> Side<'_> {
        let [host, second] =
            if who == Who::Docker { ["n2", "n4"] } else { ["n1", "n3"] }.map(|name| self.lab.host(name));
        Side { who, host, second, work: self.work() }
    }

    /// Runs a line once for each daemon.
    pub fn on_both(&self, line: &str) -> Result<()> {
        DAEMONS.iter().try_for_each(|who| self.side(*who).run(line))
    }

    /// Like [`Self::race_with`], with one step on each line of a script: `TITLE => LINE`, or only a line.
    pub fn race(&self, size: &str, rounds: Rounds, script: &str) -> Result<()> {
        let lines = script.lines().map(str::trim).filter(|line| !line.is_empty());
        let steps = lines.map(|line| line.split_once(" => ").unwrap_or(("", line)));
        let steps = Vec::from_iter(steps.map(|(title, line)| (title, move |side: Side<'_>| side.run(line))));
        self.race_with(size, rounds, &Vec::from_iter(steps.iter().map(|(title, work)| -> Step<'_> { (title, work) })))
    }

    /// Runs the steps on each side in turn. The first side of a round pays for memory that was never used, so the
    /// order alternates, and steps that fill the page cache need three rounds.
    pub fn race_with(&self, size: &str, Rounds(sides, least, seconds): Rounds, steps: &[Step<'_>]) -> Result<()> {
        let (mut measured, mut sides, began) =
            (vec![BTreeMap::<Who, Vec<f64>>::new(); steps.len()], sides.to_vec(), Instant::now());
        for _ in (0..ROUNDS_MAX).take_while(|round| *round < least || began.elapsed().as_secs() < seconds) {
            for who in &sides {
                for ((title, work), times) in steps.iter().zip(&mut measured) {
                    let start = Instant::now();
                    work(self.side(*who)).with_context(|| format!("{who:?}, {size}, {title}"))?;
                    times.entry(*who).or_default().push(start.elapsed().as_secs_f64() * 1e3);
                }
            }
            sides.reverse();
        }
        for ((title, _), times) in steps.iter().zip(measured).filter(|((title, _), _)| !title.is_empty()) {
            self.record(title, size, times.into_iter().map(|(who, all)| (who, median(all))).collect());
        }
        Ok(())
    }

    pub fn record(&self, title: &str, size: &str, times: BTreeMap<Who, f64>) {
        let cell = |who: &Who| times.get(who).map_or(" ".repeat(10), |ms| format!("{ms:10.1}"));
        let ratio = |who: &Who| match times.get(who).zip(times.get(&Who::Docker)) {
            Some((ours, theirs)) => format!("{:7.2}", ours / theirs),
            None => " ".repeat(7),
        };
        let cells: String = ALL.iter().map(cell).chain(ALL[..2].iter().map(ratio)).collect();
        eprintln!("{title:44}{size:28}{}", cells.trim_end());
        self.cases.borrow_mut().push(Case { title: title.to_owned(), size: size.to_owned(), times });
    }
}

impl Side<'_> {
    /// Returns a shell in the work folder. `$D` is the client, `$E` that of the second host, and `$C` is Compose.
    pub fn shell(&self, line: &str) -> Result<Command> {
        let client = |host: &Host| match self.who {
            Who::Own => {
                anyhow::Ok(format!("{} -H unix://{}", rswarm_lab::binary()?.display(), host.socket().display()))
            }
            _ => Ok(format!("{} -H unix://{}", newest_cli()?, socket(host).display())),
        };
        let compose = match self.who {
            Who::Own => format!("{} compose -p own", client(self.host)?),
            Who::Stock | Who::Docker => format!("{} -p other", newest_compose()?),
        };
        let mut command = Command::new("sh");
        // `has N` succeeds if its input has at least N bytes.
        command.args(["-ec", &format!("has() {{ test $(wc -c) -ge $1; }}; {line}")]).current_dir(self.work);
        command.envs([("D", client(self.host)?), ("E", client(self.second)?), ("C", compose)]);
        command.envs([("BASE", BASE), ("PULL", PULL), ("PUSH", PUSH), ("ADDRESS", &self.host.address())]);
        command.envs([("HOST", self.host.name()), ("SECOND", self.second.name())]);
        command.env("DOCKER_HOST", format!("unix://{}", socket(self.host).display()));
        command.env("HOME", self.work).env("DOCKER_CONFIG", self.work.join("docker"));
        Ok(command)
    }

    /// Runs a line in a shell. A line with `GET` is a request to Docker's API instead.
    pub fn run(&self, line: &str) -> Result<()> {
        if let Some(path) = line.strip_prefix("GET ") {
            return http::fetch(&socket(self.host), "GET", path, None).map(drop);
        }
        let mut errors = tempfile::tempfile()?;
        let status = self
            .shell(line)?
            .stdin(Stdio::null())
            .stdout(tempfile::tempfile()?)
            .stderr(errors.try_clone()?)
            .status()?;
        let mut text = String::new();
        if !status.success() {
            errors.rewind()?;
            errors.read_to_string(&mut text)?;
        }
        ensure!(status.success(), "{line}: {status}: {}", text.trim());
        Ok(())
    }

    pub fn get(&self, host: &Host, path: &str) -> Result<Value> {
        http::ask(&socket(host), "GET", path, None)
    }

    pub fn post(&self, path: &str, body: Option<&Value>) -> Result<()> {
        http::fetch(&socket(self.host), "POST", path, body).map(drop)
    }

    /// Asks the API often, because the wait is timed.
    pub fn until(&self, host: &Host, path: &str, is_done: impl Fn(&[Value]) -> bool) -> Result<()> {
        let began = Instant::now();
        while !self.get(host, path)?.as_array().is_some_and(|all| is_done(all)) {
            ensure!(began.elapsed() < PATIENCE, "{path} has not changed as expected");
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}

fn socket(host: &Host) -> PathBuf {
    host.socket().with_file_name("docker.sock")
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2])
}
