//! Measures one container with /bin/true, from its creation to its removal. Without a service, an image or a network.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rswarm_image::ImageConfig;
use rswarm_lab as lab;
use rswarm_runtime::{Backend, Defaults, NetNs, NodePaths, Runtime, RuntimeConfig, Sandbox, container_plan};
use rswarm_types::spec::{LogDriver, ServiceSpec};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{OURS, note, times, values};

const ROUNDS: usize = 50;
/// The further rounds run beside 400 MB that another program has not flushed.
const ALL_ROUNDS: usize = ROUNDS + 9;
/// Number of further rounds whose system calls are counted. Counting makes them slow, so their time is not used.
const COUNTED_ROUNDS: usize = 10;
const KEY: &str = "container";
const KEY_OF_CALLS: &str = "container-calls";
/// Mount point of cgroup version 2 on hosts that also have version 1.
const UNIFIED: &str = "/sys/fs/cgroup/unified";

/// Measures rswarm's runtime: overlayfs, shim, reaper, log and removal.
pub fn ours() -> Result<()> {
    let (folder, root) = folder_with_root()?;
    let parent = format!("/rswarm-bench-{}", std::process::id());
    let measured = tokio::runtime::Runtime::new()?.block_on(cycles(folder.path(), &root, &parent));
    for hierarchy in std::fs::read_dir("/sys/fs/cgroup")?.flatten().map(|entry| entry.path()) {
        let _ = std::fs::remove_dir(hierarchy.join(parent.trim_start_matches('/')));
    }
    report(OURS, &measured?);
    Ok(())
}

async fn cycles(folder: &Path, root: &Path, parent: &str) -> Result<Vec<Duration>> {
    let runtime = Runtime::open(RuntimeConfig {
        containers_dir: folder.join("containers"),
        run_dir: folder.join("run"),
        cgroup_parent: parent.to_owned(),
        backend: Backend::Embedded,
        defaults: Defaults::default(),
        log_driver: LogDriver::default(),
        user_map: None,
        exe: lab::binary()?,
    })?;
    let mut service = ServiceSpec::default();
    service.task.container.args = vec!["/bin/true".to_owned()];
    let sandbox = Sandbox {
        netns: NetNs::None,
        hostname: "box".to_owned(),
        resolv_conf: String::new(),
        hosts: "127.0.0.1\tlocalhost\n".to_owned(),
        host: Default::default(),
    };
    let volumes = folder.join("volumes");
    let mut exits = runtime.exits();
    let (mut measured, mut counter) = (Vec::new(), None);
    for round in 0..=ALL_ROUNDS + COUNTED_ROUNDS {
        if round == ALL_ROUNDS + 1 {
            counter = Some(Counter::start(folder)?);
        }
        let _other = (round <= ALL_ROUNDS).then(|| prepare(folder, round)).transpose()?;
        let id = format!("true{round}");
        let layers = [root.to_path_buf()];
        let node = NodePaths { volumes: &volumes, payloads: folder };
        let began = Instant::now();
        let mut plan =
            container_plan(&id, &service, &ImageConfig::default(), &layers, &sandbox, node, runtime.defaults())?;
        // Workers give a volatile layer to each task without volumes.
        plan.host.is_volatile = true;
        runtime.start(plan).await?;
        while exits.recv().await?.id != id {}
        runtime.delete(&id, true).await?;
        if (1..=ALL_ROUNDS).contains(&round) {
            measured.push(began.elapsed());
        }
    }
    counter.context("no round was counted")?.report(OURS)?;
    runtime.close().await;
    Ok(measured)
}

/// Measures `runc run` or `crun run`, which also remove the container. The root folder of the bundle already exists.
pub fn theirs(program: &str) -> Result<()> {
    let (folder, root) = folder_with_root()?;
    let bundle = folder.path().join("bundle");
    std::fs::create_dir(&bundle)?;
    run(Command::new(program).arg("spec").current_dir(&bundle))?;
    let path = bundle.join("config.json");
    let mut config: Value = serde_json::from_str(&std::fs::read_to_string(&path)?)?;
    config["process"]["args"] = json!(["/bin/true"]);
    config["process"]["terminal"] = json!(false);
    config["root"]["path"] = json!(root);
    std::fs::write(&path, config.to_string())?;
    let mut measured = Vec::new();
    let state = folder.path().join("state");
    let cycle = |round: usize| {
        let id = format!("bench-{}-{round}", std::process::id());
        run(Command::new(program).arg("--root").arg(&state).args(["run", &id]).current_dir(&bundle))
    };
    if program == "crun" && Path::new(UNIFIED).exists() {
        hide_unified()?;
        note(&format!("crun refuses hosts with both versions of cgroups, so it ran without {UNIFIED}"));
    }
    for round in 0..=ALL_ROUNDS {
        let _other = prepare(folder.path(), round)?;
        let began = Instant::now();
        cycle(round)?;
        if round > 0 {
            measured.push(began.elapsed());
        }
    }
    report(program, &measured);
    let counter = Counter::start(folder.path())?;
    (1..=COUNTED_ROUNDS).try_for_each(|round| cycle(ALL_ROUNDS + round))?;
    counter.report(program)
}

/// Waits for a round's turn. Returns the other program's file, if the round has one.
fn prepare(folder: &Path, round: usize) -> Result<Option<std::fs::File>> {
    crate::turn()?;
    if round <= ROUNDS {
        return Ok(None);
    }
    let (mut file, megabyte) = (tempfile::tempfile_in(folder)?, vec![1; 1_000_000]);
    (0..400).try_for_each(|_| std::io::Write::write_all(&mut file, &megabyte))?;
    Ok(Some(file))
}

fn report(who: &str, measured: &[Duration]) {
    times(KEY, who, &measured[..ROUNDS]);
    times("container-beside", who, &measured[ROUNDS..]);
}

/// Counts the system calls of this process and of all processes that it starts.
struct Counter {
    strace: Child,
    summary: std::path::PathBuf,
}

impl Counter {
    /// Returns when the counting has begun. `folder` is for a temporary file.
    fn start(folder: &Path) -> Result<Self> {
        let summary = folder.join("calls");
        let mut command = Command::new("strace");
        command.args(["-f", "-c", "-U", "calls,name", "-p", &std::process::id().to_string(), "-o"]).arg(&summary);
        let mut strace = command.stderr(Stdio::piped()).spawn().context("strace is missing: apt-get install strace")?;
        // The stream stays open, because strace also announces each new process there.
        let mut said = String::new();
        BufReader::new(strace.stderr.as_mut().context("strace has no output")?).read_line(&mut said)?;
        let counter = Self { strace, summary };
        ensure!(said.contains("attached"), "{}", said.trim());
        Ok(counter)
    }

    /// Prints the average number of calls in a round.
    fn report(self, who: &str) -> Result<()> {
        let summary = self.summary.clone();
        drop(self);
        let table = std::fs::read_to_string(summary)?;
        let total = table.lines().find_map(|line| line.strip_suffix("total")?.trim().parse::<f64>().ok());
        let total = total.with_context(|| format!("strace reported no total: {table}"))?;
        values(KEY_OF_CALLS, who, "calls", std::iter::once(total / COUNTED_ROUNDS as f64));
        Ok(())
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        // strace writes its table when it is interrupted.
        let _ = kill(Pid::from_raw(self.strace.id().cast_signed()), Signal::SIGINT);
        let _ = self.strace.wait();
    }
}

/// Moves this process to a mount namespace in which an empty folder covers the cgroups of version 2.
fn hide_unified() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    // crun still writes to this folder. With a file system of its own, nothing stays on the host.
    Ok(mount(Some("tmpfs"), UNIFIED, Some("tmpfs"), MsFlags::empty(), None::<&str>)?)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Returns a folder on the same disk as the labs, with a busybox root folder in it.
fn folder_with_root() -> Result<(TempDir, std::path::PathBuf)> {
    let folder = tempfile::Builder::new().prefix("rswarm-bench").tempdir_in("/var/lib")?;
    let root = folder.path().join("root");
    for name in ["bin", "etc", "proc", "sys", "dev", "tmp"] {
        std::fs::create_dir_all(root.join(name))?;
    }
    std::fs::copy("/bin/busybox", root.join("bin/busybox"))
        .context("busybox is missing: apt-get install busybox-static")?;
    symlink("busybox", root.join("bin/true"))?;
    Ok((folder, root))
}
