//! Tests what depends on the processor: in a cluster of two arm64 machines, and in one with an arm64 and an x86-64
//! machine. The arm64 machines have no C library, so these tests also show that the static program needs none.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Stdio};

use super::cluster::{Cluster, IMAGE};
use super::emulator::Emulator;
use super::lan::{Lan, SUBNET_V4};
use super::machine::Machine;
use super::steps::{ensure, step, until};
use crate::{Result, images, sh};

const DOCKERFILE: &str = include_str!("../../assets/vm/Dockerfile");
const DOMAIN: &str = "shop.test";
/// Options of `init`. With the default heartbeat, a busy emulated machine would count as down.
const PATIENT: &[&str] = &["--dispatcher-heartbeat", "30s"];

/// Runs the steps for two arm64 machines.
pub fn cluster(lan: &mut Lan, arm: &Emulator) -> Result<()> {
    let context = write_context(lan, &[arm])?;
    let mut cluster = Cluster::new(lan, arm, arm)?;
    step("two arm64 machines start, each with a daemon", || cluster.turn_on())?;
    step("init on the manager, and join on the worker", || cluster.form(PATIENT))?;
    step("the manager builds an image with a RUN step", || {
        cluster.manager.ask(&["rswarm", "build", "--tag", IMAGE, &context])?;
        prints(&cluster.manager, &["rswarm", "run", "--rm", IMAGE, "cat", "/www/built-on"], "aarch64\n")
    })?;
    step("seccomp refuses a system call that works without the filter", || seccomp(&cluster.manager))?;
    step("the reaper keeps a container's log and exit code while the daemon restarts", || reaper(&cluster.manager))?;
    step("a service runs a container with a memory limit on each machine", || cluster.deploy())?;
    step("containers on both machines reach the service by its name", || cluster.names())?;
    step("the published port works on both machines with IPv4 and IPv6", || cluster.port())?;
    step("frames between the machines take the fast path", || fast_path(&cluster.manager))?;
    step("the edge on each machine serves both containers over HTTPS", || edge(&cluster))
}

/// Runs the steps for an x86-64 manager and an arm64 worker.
pub fn mixed(lan: &mut Lan, amd: &Emulator, arm: &Emulator) -> Result<()> {
    let context = write_context(lan, &[amd, arm])?;
    let _registry = Registry::start(lan)?;
    let mut cluster = Cluster::new(lan, amd, arm)?;
    step("an x86-64 and an arm64 machine start, each with a daemon", || cluster.turn_on())?;
    let (manager, worker) = (&cluster.manager, &cluster.worker);
    step("both daemons are configured for a registry without TLS", || {
        let settings = format!("insecure-registries = [\"{}\"]", images::REGISTRY);
        [manager, worker].into_iter().try_for_each(|machine| Cluster::restart(machine, &settings))
    })?;
    step("the arm64 worker joins the x86-64 manager", || cluster.form(PATIENT))?;
    let image = format!("{}/both:1", images::REGISTRY);
    step("the manager builds and pushes an image for both platforms", || {
        let platforms = "linux/amd64,linux/arm64";
        manager.ask(&["rswarm", "build", "--platform", platforms, "--push", "--tag", &image, &context]).map(drop)
    })?;
    step("a service runs this image on both machines", || {
        cluster.create_network("back", &[])?;
        let create = ["rswarm", "service", "create", "--detach", "--name", "web", "--mode", "global"];
        manager.ask(&[&create[..], &["--network", "back", &image, "httpd", "-f", "-h", "/www"]].concat())?;
        cluster.until_running(&["m1", "w1"])
    })?;
    step("each machine runs the image that was built on its processor, and reaches the other one's", || {
        for (machine, own) in [(manager, "x86_64\n"), (worker, "aarch64\n")] {
            let exec = ["rswarm", "exec", &web_container(machine)?];
            prints(machine, &[&exec[..], &["cat", "/www/built-on"]].concat(), own)?;
            let fetch = [&exec[..], &["timeout", "20", "wget", "-q", "-O", "-", "http://web/built-on"]].concat();
            until_two_answers(|| machine.ask(&fetch))?;
        }
        Ok(())
    })?;
    step("frames between the machines take the fast path", || fast_path(manager))?;
    step("the manager has the worker build an image for arm64 alone", || {
        manager.ask(&["rswarm", "build", "--no-cache", "--platform", "linux/arm64", "--tag", "arm:1", &context])?;
        prints(manager, &["rswarm", "image", "inspect", "--format", "{{.Architecture}}", "arm:1"], "arm64\n")
    })?;
    step("the arm64 node becomes a manager, and changes the cluster", || {
        manager.ask(&["rswarm", "node", "promote", "w1"])?;
        let status = ["rswarm", "node", "ls", "--filter", "name=w1", "--format", "{{.ManagerStatus}}"];
        until(|| Ok(["Reachable", "Leader"].contains(&worker.ask(&status)?.trim())))?;
        worker.ask(&["rswarm", "service", "rm", "web"])?;
        until(|| prints(manager, &["rswarm", "service", "ls", "--quiet"], "").map(|()| true))
    })
}

/// Writes the folder from which the machines build their image, and returns its path.
fn write_context(lan: &Lan, emulators: &[&Emulator]) -> Result<String> {
    let context = lan.folder.join("context");
    let write = |path: &str, mode: u32, content: &[u8]| -> Result<()> {
        let path = context.join(path);
        std::fs::create_dir_all(path.parent().unwrap_or(&context))?;
        std::fs::write(&path, content)?;
        Ok(std::fs::set_permissions(&path, Permissions::from_mode(mode))?)
    };
    write("Dockerfile", 0o644, DOCKERFILE.as_bytes())?;
    for emulator in emulators {
        write(&format!("{}/busybox", emulator.arch.name()), 0o755, &std::fs::read(&emulator.busybox)?)?;
    }
    for (path, mode, text) in images::BUSYBOX_FILES {
        write(&format!("files/{path}"), *mode, text.as_bytes())?;
    }
    Ok(context.display().to_string())
}

/// Runs a command that must succeed with exactly this output.
fn prints(machine: &Machine, command: &[&str], expected: &str) -> Result<()> {
    let printed = machine.ask(command)?;
    ensure(printed == expected, || format!("`{}` printed {printed:?}, not {expected:?}", command.join(" ")))
}

fn until_two_answers(ask: impl Fn() -> Result<String>) -> Result<()> {
    let mut seen = BTreeSet::new();
    until(|| {
        seen.insert(ask()?);
        Ok(seen.len() == 2)
    })
}

fn web_container(machine: &Machine) -> Result<String> {
    Ok(machine.ask(&["rswarm", "container", "ls", "--quiet", "--filter", "name=web"])?.trim().to_owned())
}

fn seccomp(machine: &Machine) -> Result<()> {
    let script = "grep Seccomp: /proc/self/status; unshare -U true 2>&1 | grep -o 'not permitted' || echo allowed";
    let (run, command) = (["rswarm", "run", "--rm"], [IMAGE, "sh", "-c", script]);
    prints(machine, &[&run[..], &command].concat(), "Seccomp:\t2\nnot permitted\n")?;
    let unconfined = [&run[..], &["--security-opt", "seccomp=unconfined"], &command].concat();
    prints(machine, &unconfined, "Seccomp:\t0\nallowed\n")
}

/// Also uses `--init`. Like the reaper, that program makes its system calls in assembly.
fn reaper(machine: &Machine) -> Result<()> {
    let script = "echo before; until [ -e /tmp/end ]; do sleep 1; done; echo after; exit 7";
    machine.ask(&["rswarm", "run", "--detach", "--init", "--name", "patient", IMAGE, "sh", "-c", script])?;
    machine.ask(&["sh", "-c", "grep -qsx rswarm-reaper /proc/[0-9]*/comm"])?;
    Cluster::restart(machine, "")?;
    machine.ask(&["rswarm", "cp", "/etc/hosts", "patient:/tmp/end"])?;
    let state = ["rswarm", "container", "inspect", "--format", "{{.State.Status}} {{.State.ExitCode}}", "patient"];
    until(|| prints(machine, &state, "exited 7\n").map(|()| true))?;
    prints(machine, &["rswarm", "container", "logs", "patient"], "before\nafter\n")
}

fn fast_path(manager: &Machine) -> Result<()> {
    until(|| {
        // Ignore the exit code: emulated machines are so slow that other checks can fail.
        let report = String::from_utf8_lossy(&manager.run(&["rswarm", "doctor"])?.out).into_owned();
        let is_fast = report.contains("2 of 2 nodes, 1 of 1 pair") && report.contains("frames on the fast path: ");
        ensure(is_fast, || report).map(|()| true)
    })
}

fn edge(cluster: &Cluster<'_>) -> Result<()> {
    cluster.manager.ask(&["rswarm", "service", "update", "--detach", "--domain-add", DOMAIN, "web"])?;
    let root = cluster.lan.folder.join("edge-root.crt");
    until(|| Ok(std::fs::write(&root, cluster.manager.ask(&["rswarm", "edge", "ca"])?).map(|()| true)?))?;
    for number in [1, 2] {
        until_two_answers(|| {
            let mut curl = cluster.lan.command("curl");
            curl.args(["--silent", "--show-error", "--fail", "--max-time", "20", "--noproxy", "*", "--cacert"]);
            curl.arg(&root).args(["--resolve", &format!("{DOMAIN}:443:{SUBNET_V4}{number}")]);
            sh::output(curl.arg(format!("https://{DOMAIN}/cgi-bin/hostname")))
        })?;
    }
    Ok(())
}

/// Registry in the machines' network. It stops when dropped.
struct Registry(Child);

impl Registry {
    fn start(lan: &Lan) -> Result<Registry> {
        let (config, blobs) = (lan.folder.join("registry.yml"), lan.folder.join("blobs"));
        std::fs::write(&config, images::registry_config(&blobs))?;
        let log = std::fs::File::create(lan.folder.join("registry.log"))?;
        let mut command = lan.command("setpriv");
        command.args(["--pdeathsig", "KILL", "docker-registry", "serve"]).arg(&config);
        let registry = Registry(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        let ask = ["--silent", "--show-error", "--fail", "--max-time", "5", "http://127.0.0.1:5000/v2/"];
        until(|| sh::output(lan.command("curl").args(ask)).map(|_| true))?;
        Ok(registry)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("warning: cannot stop the registry: {error}");
        }
    }
}
