//! `cargo xtask demo`: starts five hosts and two applications, moves a database, kills the leader, and serves
//! the dashboard.

mod cluster;
mod dashboard;
mod machine;
mod visits;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use cluster::{Cluster, Guard, HOSTS, MANAGERS, Node};
use visits::Visits;

use crate::rights::Rights;
use crate::{Result, images, lab, sh};

/// Published ports of the two applications.
const COUNTER: u16 = 8080;
const NGINX: u16 = 8081;

/// Starts the demo and leaves the cluster running. Without the rights for hosts, runs it in a virtual machine.
///
/// If a step fails, saves the logs and removes the cluster, unless `is_kept` is set.
pub fn up(is_kept: bool) -> Result<ExitCode> {
    if let (_, Some(reason)) = Rights::of_this_process() {
        return machine::up(&reason, is_kept);
    }
    println!("On two cores, the demo takes about a minute. The first run needs 10 more to install and compile.");
    let began = Instant::now();
    step("building the daemon, the lab and the images");
    let program = lab::prepare()?.get_program().to_owned();
    images::build_for_demo()?;
    let cluster = Cluster::new(&program);
    if Cluster::exists() {
        step("removing the previous demo");
        cluster.down()?;
    }
    let guard = if is_kept { None } else { Some(cluster.guard()?) };
    let shown = show(&cluster, Duration::ZERO, &[]);
    guard.map_or(Ok(()), Guard::release)?;
    match shown {
        Ok(link) => {
            println!(
                "\nThe demo took {} s; the cluster stays up. What you could type next:\n",
                began.elapsed().as_secs()
            );
            examples("cargo xtask lab", " --name demo");
            println!("  cargo xtask lab exec --name demo m2 bash        a shell on a host; exit leaves it");
            println!("\n  cargo xtask demo --down                         remove everything");
            dashboard::show(&link, "cargo xtask");
            Ok(ExitCode::SUCCESS)
        }
        Err(error) if !Cluster::exists() => Err(error),
        Err(error) => {
            eprintln!("\nerror: {error}\n");
            let logs = cluster.collect()?;
            if is_kept {
                println!("the cluster is still running; to remove it: cargo xtask demo --down");
            } else {
                cluster.down()?;
                println!("the cluster was removed; to keep it after an error: cargo xtask demo --keep");
            }
            Err(format!("the step above failed; the logs are in {logs}").into())
        }
    }
}

/// Prints a new link to the dashboard.
pub fn link() -> Result<ExitCode> {
    if !Cluster::exists() {
        return Err("no demo is running; to start one: cargo xtask demo".into());
    }
    println!("{}", dashboard::new_link()?);
    Ok(ExitCode::SUCCESS)
}

/// Removes everything that the demo created. A virtual machine ends together with the demo.
pub fn down() -> Result<ExitCode> {
    if Cluster::exists() {
        Rights::Hosts.require("removing the demo")?;
        Cluster::new(lab::program()?.get_program()).down()?;
        println!("removed the demo");
    } else {
        println!("there is no demo to remove");
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs all steps in the virtual machine, with the programs and images that were built before. The emulator
/// forwards `port` of the real machine to the dashboard.
pub fn in_machine(port: &str) -> Result<ExitCode> {
    /// Pause between two requests. Without it, this step would take minutes on an emulated machine.
    const PAUSE: Duration = Duration::from_millis(500);
    show(&Cluster::new(lab::binary("lab").as_os_str()), PAUSE, &["--listen", &format!("0.0.0.0:{port}")])?;
    Ok(ExitCode::SUCCESS)
}

/// Runs all steps, and returns a link to the dashboard. `pause` is the time between the requests while the leader is down.
fn show(cluster: &Cluster, pause: Duration, ui_args: &[&str]) -> Result<String> {
    step("five hosts as network namespaces, and a registry");
    cluster.up()?;
    step("a cluster: init, then join with the tokens");
    form(cluster)?;
    step("images: loaded on m1, pushed to the registry, and pulled by the nodes that run them");
    for image in ["nginx", "redis", "counter-web"] {
        let archive = images::archive(image).display().to_string();
        cluster.show("m1", &["rswarm", "image", "load", "--input", &archive])?;
    }
    for reference in images::references(&["nginx", "redis", "counter-web"]) {
        cluster.show("m1", &["rswarm", "image", "push", &reference])?;
    }
    step("the counter: a stack of two services");
    let compose = sh::root().join("xtask/assets/counter/compose.yml").display().to_string();
    cluster.show("m1", &["rswarm", "stack", "deploy", "--compose-file", &compose, "counter"])?;
    cluster.show("m1", &["rswarm", "stack", "ps", "counter"])?;
    step("nginx: a single service");
    let nginx = images::references(&["nginx"]).concat();
    let publish = format!("{NGINX}:80");
    let create = ["rswarm", "service", "create", "--name", "nginx", "--replicas", "2", "--publish", &publish, &nginx];
    cluster.show("m1", &create)?;
    cluster.show("m1", &["rswarm", "service", "ls"])?;
    cluster.show("m1", &["rswarm", "service", "ps", "nginx"])?;
    step("the published ports work on every node");
    answers(cluster)?;
    step("the counter's database moves to the other worker, with its data");
    move_database(cluster)?;
    step("management commands on a worker: refused until a manager allows them");
    cluster.show_refused("w1", &["rswarm", "node", "ls"])?;
    cluster.show("m1", &["rswarm", "node", "update", "--control", "full", "w1"])?;
    cluster.show("w1", &["rswarm", "node", "ls"])?;
    step("the leader is killed");
    lose_leader(cluster, pause)?;
    step("the dashboard, for the browser of this machine");
    dashboard::start(cluster, ui_args)
}

/// Creates one cluster from the five hosts.
fn form(cluster: &Cluster) -> Result<()> {
    let first = cluster.address("m1")?;
    cluster.show("m1", &["rswarm", "init", "--advertise-addr", &first])?;
    let token = |role: &str| cluster.ask("m1", &["rswarm", "join-token", "--quiet", role]);
    let (manager, worker) = (token("manager")?, token("worker")?);
    let remote = format!("{first}:2377");
    for host in &HOSTS[1..] {
        let token = if MANAGERS.contains(host) { &manager } else { &worker };
        let own = cluster.address(host)?;
        cluster.show(host, &["rswarm", "join", "--token", token.trim(), "--advertise-addr", &own, &remote])?;
    }
    let all_ready = || {
        let nodes = cluster.nodes("m1")?;
        let managers = nodes.iter().filter(|node| node.is_manager_in_touch()).count();
        Ok(nodes.iter().filter(|n| n.status == "Ready").count() == HOSTS.len() && managers == MANAGERS.len())
    };
    wait("every node is Ready", Duration::from_secs(60), all_ready)?;
    cluster.show("m1", &["rswarm", "node", "ls"])
}

/// Sends two requests to the counter on every node, and one to nginx.
fn answers(cluster: &Cluster) -> Result<()> {
    let mut visits = Visits::default();
    for host in HOSTS.iter().cycle().take(2 * HOSTS.len()) {
        let body = cluster.curl(host, COUNTER)?;
        print!("client$ curl http://{host}:{COUNTER}/\n{body}");
        visits.see(&body)?;
    }
    visits.check()?;
    println!("the count rose with every visit, and {} containers answered", visits.servers());
    for host in HOSTS {
        cluster.curl(host, NGINX)?;
    }
    println!("nginx answered on port {NGINX} of all {} nodes", HOSTS.len());
    Ok(())
}

/// Moves the volume of redis, and checks that the counter continues where it was.
fn move_database(cluster: &Cluster) -> Result<()> {
    const VOLUME: &str = "counter_visits";
    let node = || -> Result<String> {
        let filter = format!("name=^{VOLUME}$");
        let list = ["rswarm", "volume", "ls", "--cluster", "--filter", &filter, "--format", "{{.Node}}"];
        Ok(cluster.ask("m1", &list)?.trim().to_owned())
    };
    let from = node()?;
    let to = if from == "w1" { "w2" } else { "w1" };
    let mut visits = Visits::default();
    let mut visit = || -> Result<bool> {
        let body = cluster.curl("m1", COUNTER)?;
        print!("client$ curl http://m1:{COUNTER}/\n{body}");
        visits.see(&body).map(|()| true)
    };
    visit()?;
    cluster.show("m1", &["rswarm", "node", "update", "--availability", "drain", "--dry-run", &from])?;
    cluster.show("m1", &["rswarm", "volume", "move", VOLUME, to])?;
    cluster.show("m1", &["rswarm", "volume", "ls", "--cluster"])?;
    wait("the counter answers again", Duration::from_secs(30), visit)?;
    visits.check_counts()?;
    let now_on = node()?;
    if now_on != to {
        return Err(format!("{VOLUME} is on {now_on}, and not on {to}").into());
    }
    println!("the count continued on {to} where it had been on {from}");
    Ok(())
}

/// Kills the leader's daemon. Continues to send requests until the node is down, and for some time after that.
fn lose_leader(cluster: &Cluster, pause: Duration) -> Result<()> {
    /// How long to send requests after the node is down. None of them may fail.
    const AFTER: Duration = Duration::from_secs(5);
    let leader = cluster.leader("m1")?;
    let rest: Vec<&str> = HOSTS.into_iter().filter(|host| *host != leader).collect();
    let other = *MANAGERS.iter().find(|host| **host != leader).ok_or("there is only one manager")?;
    println!("sending SIGKILL to the daemon of {leader}; its containers keep running");
    cluster.lab(&["kill", &leader])?;
    let began = Instant::now();
    let (mut good, mut failed, mut failed_late) = (0, 0, 0);
    let mut down_after = None;
    loop {
        for host in &rest {
            match cluster.curl(host, COUNTER) {
                Ok(_) => good += 1,
                Err(_) if down_after.is_none() => failed += 1,
                Err(error) => {
                    eprintln!("after {leader} was Down: {error}");
                    failed_late += 1;
                }
            }
        }
        std::thread::sleep(pause);
        let now = began.elapsed();
        if down_after.is_none() && cluster.is_down(other, &leader) {
            println!("{leader} is Down after {:.1} s", now.as_secs_f64());
            down_after = Some(now);
        }
        match down_after {
            Some(then) if now > then + AFTER => break,
            None if now > Duration::from_secs(30) => return Err(format!("{leader} is not Down after 30 s").into()),
            _ => {}
        }
    }
    println!("{good} visits succeeded; {failed} failed before {leader} was Down, {failed_late} after that");
    cluster.show(other, &["rswarm", "node", "ls"])?;
    cluster.show(other, &["rswarm", "stack", "ps", "counter"])?;
    if failed_late > 0 {
        return Err(format!("{failed_late} visits failed after {leader} was Down").into());
    }
    println!("starting {leader} again with the same disk");
    cluster.lab(&["start", &leader])?;
    let is_back = |node: &Node| node.name == leader && node.status == "Ready" && node.is_manager_in_touch();
    let is_back = || Ok(cluster.nodes(other)?.iter().any(is_back));
    wait(&format!("{leader} is Ready and a manager again"), Duration::from_secs(60), is_back)?;
    cluster.show(other, &["rswarm", "node", "ls"])
}

/// Prints commands for the cluster. They start with `lab`, and contain `name` after the subcommand.
fn examples(lab: &str, name: &str) {
    let registry = images::REGISTRY;
    println!(
        "  {lab} exec{name} m2 rswarm service scale counter_web=5
  {lab} exec{name} m2 rswarm service logs counter_web
  {lab} exec{name} m2 rswarm service update --image {registry}/counter-web:1 --force counter_web
  {lab} exec{name} m2 rswarm node update --availability drain w1
  {lab} exec{name} client curl http://w2:{COUNTER}/
  {lab} kill{name} w2             SIGKILL for a daemon; `start` brings it back
  {lab} status{name}              the hosts, their addresses and logs"
    );
}

fn step(title: &str) {
    println!("\n== {title}");
}

/// Like [`until`], and prints how long it took.
fn wait(what: &str, deadline: Duration, condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let took = until(what, deadline, condition)?;
    println!("{what}, after {:.1} s", took.as_secs_f64());
    Ok(())
}

/// Waits for a condition. An error counts as "not yet", and is shown only if the time runs out.
fn until(what: &str, deadline: Duration, mut condition: impl FnMut() -> Result<bool>) -> Result<Duration> {
    let began = Instant::now();
    loop {
        let result = condition();
        if matches!(result, Ok(true)) {
            return Ok(began.elapsed());
        }
        if began.elapsed() > deadline {
            let last = result.err().map(|error| format!(": {error}")).unwrap_or_default();
            return Err(format!("not within {} s: {what}{last}", deadline.as_secs()).into());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}
