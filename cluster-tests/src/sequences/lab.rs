//! Plays a script on real hosts, with the real command line and restic.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use rswarm_lab::cluster::{Cluster, must, rswarm, start};
use rswarm_lab::{Host, backup, shown, until, within};

use super::{Command, FOLDER, File, Played, Rows, STACK, Script, Stage, Writer, play};

const PATIENCE: Duration = Duration::from_secs(120);

struct Hosts {
    cluster: Cluster,
    token: String,
    /// A Git repository that all hosts see.
    ops: String,
    rows: Arc<Mutex<Rows>>,
}

/// Plays a script in a new lab.
///
/// # Errors
/// Returns an error if the lab cannot be set up.
pub fn in_lab(script: &Script) -> Result<Played> {
    let cluster = Cluster::new(script.managers.into(), usize::from(script.workers) + 1);
    let spare = format!("w{}", script.workers + 1);
    must(cluster.host(&spare), "leave");
    cluster.run(&format!("node rm --force {spare}"));
    cluster.names().try_for_each(|name| equip(cluster.host(name)))?;
    let backups = tempfile::tempdir()?;
    cluster.run(&format!("backup-target create offsite {}", shown(backups.path())));
    cluster.run(&format!("stack allow --image busybox --domain shop.localhost --bind {FOLDER} {STACK}"));
    let token = cluster.run(&format!("token create --role deployer:{STACK} ci")).trim().to_owned();
    let repository = tempfile::tempdir()?;
    let ops = shown(repository.path()).to_string();
    serve_git(cluster.lab.client(), &ops)?;
    let listener = within(&cluster.lab.client().network(), || Ok(TcpListener::bind("0.0.0.0:9000")?))?;
    listener.set_nonblocking(true)?;
    let (hosts, is_over) = (Hosts { cluster, token, ops, rows: Arc::default() }, Arc::new(AtomicBool::new(false)));
    let (rows, ends) = (Arc::clone(&hosts.rows), Arc::clone(&is_over));
    std::thread::spawn(move || {
        while !ends.load(Ordering::Relaxed) {
            // A report that breaks off acknowledges nothing.
            if listener.accept().and_then(|(stream, _)| hear(stream, &rows)).is_err() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    });
    let played = futures::executor::block_on(play(&hosts, script));
    is_over.store(true, Ordering::Relaxed);
    if played.violation.is_some() {
        hosts.cluster.lab.collect()?;
    }
    Ok(played)
}

fn serve_git(host: &Host, folder: &str) -> Result<()> {
    let variables: String = File::variables().iter().map(|(name, value)| format!("{name}='{value}'\n")).collect();
    std::fs::write(format!("{folder}/.env"), variables)?;
    let script = "cd $0; git init -q; git config user.name ci; git config user.email ci@ops.test";
    host.exec(&["sh", "-ec", script, folder])?.text()?;
    host.spawn("git", &["git", "daemon", "--export-all", &format!("--base-path={folder}")]).map(drop)
}

fn equip(host: &Host) -> Result<()> {
    let script = format!("mkdir -p {FOLDER}; ln -sf '{}' /run/lab/bin/restic", shown(&backup::restic()?));
    host.exec(&["sh", "-ec", &script])?.text().map(drop)
}

/// Reads one report of a task.
fn hear(mut stream: TcpStream, rows: &Mutex<Rows>) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut line = String::new();
    BufReader::new(&stream).read_line(&mut line)?;
    let words: Vec<&str> = line.strip_suffix('\n').unwrap_or_default().split(' ').collect();
    let number = |word: &str| word.parse::<u64>().map_err(io::Error::other);
    let mut rows = rows.lock().unwrap_or_else(PoisonError::into_inner);
    match words[..] {
        ["begin", task, service, slot, host, version, secret] => {
            let (task, service, host) = (task.into(), service.into(), host.into());
            let (slot, version, secret) = (number(slot)?, number(version)?, number(secret)?);
            writeln!(stream, "{}", rows.begin(Writer { task, service, slot, host, version, secret }))
        }
        ["wrote", row, ref found @ ..] => {
            for volume in found.chunk_by(|_, next| number(next).is_ok()) {
                rows.wrote(number(row)?, volume[0], &volume[1..].iter().flat_map(|word| number(word)).collect());
            }
            Ok(())
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

impl Hosts {
    fn running(&self) -> impl Iterator<Item = &Host> {
        self.cluster.names().map(|name| self.cluster.host(name)).filter(|host| host.is_daemon_running())
    }

    /// Runs a line of a shell on a manager.
    fn shell(&self, line: &str) -> Result<String, String> {
        let manager = self.running().find(|host| host.name().starts_with('m')).ok_or("no manager runs")?;
        let variables =
            File::variables().into_iter().chain([("CI".into(), self.token.clone()), ("OPS".into(), self.ops.clone())]);
        let variables: Vec<String> = variables.map(|(name, value)| format!("{name}={value}")).collect();
        let words = ["env"].into_iter().chain(variables.iter().map(String::as_str)).chain(["sh", "-c", line]);
        let output = manager.exec_within(&words.collect::<Vec<_>>(), PATIENCE).expect("every command ends");
        let text = format!("{}{}", output.stdout, output.stderr);
        assert!(!text.contains("Usage:"), "{line}: {text}");
        if output.is_success() { Ok(text) } else { Err(text) }
    }

    fn boot(&self, host: &Host) -> Result<()> {
        host.power_on()?;
        equip(host)?;
        start(host)?;
        until("the node is ready", PATIENCE, || self.cluster.is_ready(host.name())).map(drop)
    }
}

#[async_trait::async_trait(?Send)]
impl Stage for Hosts {
    async fn run(&self, command: &Command, is_deployer: bool) -> Result<String, String> {
        let done = match command {
            Command::Join(host) => self.cluster.join(host),
            Command::ShutDown(host) => Host::shut_down(self.cluster.host(host)),
            Command::PowerOff(host) => self.cluster.host(host).power_off(),
            Command::PowerOn(host) => self.boot(self.cluster.host(host)),
            _ => return self.shell(&command.line(is_deployer)),
        };
        done.unwrap_or_else(|error| panic!("{command:?}: {error:#}"));
        Ok(String::new())
    }

    fn hosts(&self) -> Vec<String> {
        self.cluster.names().map(str::to_owned).collect()
    }

    async fn problems(&self) -> Vec<String> {
        match self.shell("rswarm status") {
            // Problems are indented below their section.
            Ok(text) => text.lines().filter(|line| line.starts_with(' ')).map(|line| line.trim().to_owned()).collect(),
            Err(text) => vec![text],
        }
    }

    async fn leftovers(&self) -> Vec<String> {
        let lists = "for kind in service secret network; do rswarm $kind ls || echo shop: no answer; done";
        let (Ok(objects) | Err(objects)) = self.shell(lists);
        let all = self.running().fold(objects, |all, host| all + &rswarm(host, "ps --all").stdout);
        all.lines().filter(|line| line.contains(STACK)).map(str::to_owned).collect()
    }

    async fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn rows(&self) -> &Arc<Mutex<Rows>> {
        &self.rows
    }
}
