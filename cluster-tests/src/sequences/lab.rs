//! Plays a script on real hosts, with the real command line and restic.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use rswarm_lab::cluster::{BUSYBOX, Cluster, load, must, rswarm, start};
use rswarm_lab::{Host, backup, docker, shown, until, within};

use super::{
    Command, FOLDER, File, Finding, Image, LOCALTIME, Place, Played, Rows, STACK, Script, Stage, Store, TARGET, Typed,
    Writer, play,
};

const PATIENCE: Duration = Duration::from_secs(120);
/// Time limit of a command. A rollback with data waits for restores, for tasks and for backups.
const COMMAND_MAX: Duration = Duration::from_secs(480);
/// The folder with the projects. It is on the disk of the first manager, so other hosts do not see it.
const PROJECTS: &str = "/var/lib/rswarm/projects";

struct Hosts {
    cluster: Cluster,
    token: String,
    /// A Git repository that all hosts see.
    ops: String,
    /// A folder that outlives all hosts, with the backups, their recovery key and the images.
    offsite: String,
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
    let folder = tempfile::tempdir()?;
    let offsite = shown(folder.path()).to_string();
    make_images(&cluster, &offsite);
    cluster.names().for_each(|name| load_images(cluster.host(name), &offsite));
    std::fs::create_dir(format!("{offsite}/backups"))?;
    std::fs::write(format!("{offsite}/key"), cluster.run(&format!("backup-target create {TARGET} {offsite}/backups")))?;
    let binds = format!("--bind {FOLDER}/orders --bind {FOLDER}/mails --bind {LOCALTIME}");
    cluster.run(&format!("stack allow --image busybox --image postgres --domain shop.localhost {binds} {STACK}"));
    let token = cluster.run(&format!("token create --role deployer:{STACK} ci")).trim().to_owned();
    let repository = tempfile::tempdir()?;
    let ops = shown(repository.path()).to_string();
    serve_git(cluster.lab.client(), &ops)?;
    let listener = within(&cluster.lab.client().network(), || Ok(TcpListener::bind("0.0.0.0:9000")?))?;
    listener.set_nonblocking(true)?;
    let (hosts, is_over) =
        (Hosts { cluster, token, ops, offsite, rows: Arc::default() }, Arc::new(AtomicBool::new(false)));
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

/// Saves each [`Image`], with the files of BusyBox.
fn make_images(cluster: &Cluster, offsite: &str) {
    cluster.run(&format!("create --pull never --name base {BUSYBOX} true"));
    cluster.run(&format!("export --output {offsite}/base.tar base"));
    cluster.run("rm base");
    let mut names = Vec::new();
    for image in Image::ALL {
        let volume = image.volume().map(|path| format!("--change 'VOLUME {path}'")).unwrap_or_default();
        for name in [image.name().to_owned(), image.upgraded_name()] {
            cluster.run(&format!("import --change 'ENV IMAGE={name}' {volume} {offsite}/base.tar {name}"));
            names.push(name);
        }
    }
    cluster.run(&format!("image save --output {offsite}/images.tar {}", names.join(" ")));
}

fn load_images(host: &Host, offsite: &str) {
    must(host, &format!("image load --quiet --input {offsite}/images.tar"));
}

fn equip(host: &Host) -> Result<()> {
    let script = format!(r#"mkdir -p {FOLDER}/orders {FOLDER}/mails; ln -sf "$0" "$1" /run/lab/bin/"#);
    host.exec(&["sh", "-ec", &script, &shown(&backup::restic()?), &docker::cli()?])?.text().map(drop)
}

fn boot(host: &Host) -> Result<()> {
    host.power_on()?;
    equip(host)?;
    start(host)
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
        ["begin", task, service, slot, host, version, secret, meaning, store, mark] => {
            let (task, service, host) = (task.into(), service.into(), host.into());
            let (slot, version, secret) = (number(slot)?, number(version)?, number(secret)?);
            let (is_compose, store, mark) = (meaning == "compose", Store::parse(store), mark.into());
            let writer = Writer { task, service, slot, host, version, secret, is_compose, store, mark };
            writeln!(stream, "{}", rows.begin(writer))
        }
        ["wrote", row, ref found @ ..] => {
            for volume in found.chunk_by(|_, next| number(next).is_ok()) {
                let place = Place::named_in(volume[0]).ok_or(io::ErrorKind::InvalidData)?;
                rows.wrote(number(row)?, place, &volume[1..].iter().flat_map(|word| number(word)).collect());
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
        self.shell_on(manager, line)
    }

    fn shell_on(&self, host: &Host, line: &str) -> Result<String, String> {
        let own = [("CI", self.token.as_str()), ("OPS", &self.ops), ("PROJECTS", PROJECTS)];
        let variables = File::variables().into_iter().chain(own.map(|(name, value)| (name.into(), value.into())));
        let variables: Vec<String> = variables.map(|(name, value)| format!("{name}={value}")).collect();
        let words = ["env"].into_iter().chain(variables.iter().map(String::as_str)).chain(["sh", "-c", line]);
        let output = host.exec_within(&words.collect::<Vec<_>>(), COMMAND_MAX).expect("every command ends");
        let text = format!("{}{}", output.stdout, output.stderr);
        assert!(!text.contains("Usage:"), "{line}: {text}");
        if output.is_success() { Ok(text) } else { Err(text) }
    }

    fn await_node(&self, name: &str) -> Result<()> {
        let has_role = |role: &str| !name.starts_with('m') || ["Leader", "Reachable"].contains(&role);
        let is_ready = || self.cluster.node(name).is_some_and(|node| node.status == "Ready" && has_role(&node.manager));
        until("the node is ready", PATIENCE, is_ready).map(drop)
    }

    fn rejoin(&self, name: &str, is_removed_first: bool) -> Result<()> {
        let (host, old) = (self.cluster.host(name), self.cluster.node(name).context("the node is unknown")?.id);
        let mut managers = self.running().filter(|other| other.name().starts_with('m'));
        let manager = managers.find(|other| other.name() != name).context("no other manager runs")?;
        let repeat = |host: &Host, line: &str| until(line, PATIENCE, || rswarm(host, line).is_success());
        let role = if name.starts_with('m') { "manager" } else { "worker" };
        let token = must(manager, &format!("join-token --quiet {role}"));
        if role == "manager" {
            repeat(manager, &format!("node demote {old}"))?;
        }
        repeat(host, "leave")?;
        if is_removed_first {
            repeat(manager, &format!("node rm --force {old}"))?;
        }
        let (token, own, theirs) = (token.trim(), host.address(), manager.address());
        rswarm(host, &format!("join --token {token} --advertise-addr {own} {theirs}:2377")).text()?;
        // A join may already have removed the node that it replaces.
        if self.cluster.nodes_as_seen_by(manager.name()).iter().any(|node| node.id == old) {
            repeat(manager, &format!("node rm --force {old}"))?;
        }
        self.await_node(name)
    }

    /// Returns the output of `backup restore`.
    fn lose_all(&self, names: &[String]) -> Result<String> {
        // The first command may only wait for a backup that had begun before the last change.
        let save = format!("rswarm backup-target save {TARGET}; rswarm backup-target save {TARGET}");
        self.shell(&save).map_err(|text| anyhow!(text))?;
        let (hosts, offsite): (Vec<&Host>, _) =
            (names.iter().map(|name| self.cluster.host(name)).collect(), &self.offsite);
        hosts.iter().try_for_each(|host| host.power_off())?;
        for host in &hosts {
            std::fs::remove_dir_all(host.data_dir())?;
            std::fs::create_dir(host.data_dir())?;
            boot(host)?;
            load(host, "busybox")?;
            load_images(host, offsite);
        }
        let restore = format!("rswarm backup restore --from {offsite}/backups --recovery-key-file {offsite}/key");
        let notes = self.shell(&restore).map_err(|text| anyhow!(text))?;
        for name in &names[1..] {
            self.cluster.join(name)?;
            self.await_node(name)?;
        }
        Ok(notes)
    }
}

#[async_trait::async_trait(?Send)]
impl Stage for Hosts {
    async fn run(&self, typed: &Typed) -> Result<String, String> {
        let mut output = String::new();
        let done = match &typed.command {
            Command::Join(host) => self.cluster.join(host),
            Command::Rejoin { host, is_removed_first } => self.rejoin(host, *is_removed_first),
            Command::ShutDown(host) => Host::shut_down(self.cluster.host(host)),
            Command::PowerOff(host) => self.cluster.host(host).power_off(),
            Command::PowerOn(host) => boot(self.cluster.host(host)).and_then(|()| self.await_node(host)),
            Command::LoseAll(hosts) => self.lose_all(hosts).map(|notes| output = notes),
            Command::Prune(host) => return self.shell_on(self.cluster.host(host), &typed.line()),
            _ => return self.shell(&typed.line()),
        };
        done.unwrap_or_else(|error| panic!("{:?}: {error:#}", typed.command));
        Ok(output)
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

    async fn findings(&self) -> Vec<Finding> {
        // `doctor` fails if it finds a fault. Without an answer, the findings are missing, and the caller asks again.
        let (Ok(text) | Err(text)) = self.shell("rswarm doctor --format '{{json .Findings}}' 2> /dev/null");
        let found: Vec<serde_json::Value> = serde_json::from_str(&text).unwrap_or_default();
        let read = |finding: &serde_json::Value| {
            let [code, problem, advice] =
                ["Code", "Problem", "Advice"].map(|key| finding[key].as_str().unwrap_or_default().to_owned());
            Finding { code, problem, advice }
        };
        found.iter().map(read).collect()
    }

    async fn explain(&self, service: &str) -> String {
        let (Ok(text) | Err(text)) = self.shell(&format!("rswarm service ps --explain {service}"));
        text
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
