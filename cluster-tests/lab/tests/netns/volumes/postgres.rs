//! PostgreSQL under pgbench, while it moves and its hosts fail. `cargo xtask test --long` runs these tests.

use nix::sys::signal::Signal;
use rswarm_lab::Process;
use rswarm_lab::cluster::{Cluster, start};
use rswarm_lab::postgres::Postgres;
use rswarm_lab::volume::folder;

use super::{kept, retry, sh, step};

const NODES: [&str; 2] = ["w1", "w2"];
const TRANSACTIONS_PER_S: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Command {
    Move,
    Drain,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Moment {
    Copying,
    Stopping,
    Switched,
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    Source,
    Target,
    Leader,
}

/// A move or a drain, and who is killed when.
type Round = (Command, Option<(Moment, Victim)>);

fn rounds() -> Vec<Round> {
    let mut all = vec![(Command::Move, None), (Command::Drain, None)];
    for victim in [Victim::Source, Victim::Target, Victim::Leader] {
        let moments = [Moment::Copying, Moment::Stopping, Moment::Switched];
        all.extend(moments.map(|moment| (Command::Move, Some((moment, victim)))));
        // A drain has no bandwidth limit, so its copy may end before the test sees it.
        all.extend([Moment::Stopping, Moment::Switched].map(|moment| (Command::Drain, Some((moment, victim)))));
        all.push((Command::Drain, None));
    }
    all
}

#[test]
#[ignore = "takes minutes: cargo xtask test --long"]
fn postgres_loses_nothing_in_moves_and_only_what_a_failover_announces() {
    let cluster = Cluster::new(3, 2);
    let database = Postgres::start(&cluster, "db", &NODES, 1).unwrap();
    database.start_client(TRANSACTIONS_PER_S).unwrap();
    database.await_transactions(10);
    for (number, round) in (1..).zip(rounds()) {
        step(&cluster, &format!("round-{number}"), |cluster| {
            eprintln!("{round:?}");
            hand_over(cluster, round);
            database.await_transactions(5);
            let lost = database.lost().unwrap();
            assert!(lost.is_empty(), "{round:?} has lost {lost:?}");
        });
    }
    step(&cluster, "failover", |cluster| fail_over(cluster, &database));
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test --long"]
fn postgres_loses_nothing_in_a_rename_a_redeploy_and_a_reboot() {
    let cluster = Cluster::new(3, 2);
    let database = Postgres::start(&cluster, "db", &NODES, 1).unwrap();
    database.start_client(TRANSACTIONS_PER_S).unwrap();
    let check = || {
        database.await_transactions(20);
        assert_eq!(database.lost().unwrap().len(), 0);
    };
    check();
    for (first, name) in [("service rm db", "old"), ("version", "new"), ("stack rm shop", "new")] {
        let place = "networks: [host], deploy: {placement: {constraints: [node.labels.db==yes]}}";
        let service = format!(r#"{name}: {{image: "postgres:15", volumes: ["db:/data"], {place}}}"#);
        let file = format!(
            "{{services: {{{service}}}, volumes: {{db: {{name: db}}}}, networks: {{host: {{external: true}}}}}}"
        );
        let deploy = "rswarm stack deploy -d --prune --resolve-image never -c - shop";
        sh(cluster.host("m1"), &format!("rswarm {first}; until echo '{file}' | {deploy}; do sleep 0.1; done"));
        cluster.await_running(&format!("shop_{name}"), 1);
        check();
    }

    let [owner, standby] = NODES;
    cluster.run(
        "volume update --standby 1 --standby-every 10s --standby-constraint node.labels.db==yes --auto-failover db",
    );
    cluster.await_standby("db", standby);
    check();
    let host = cluster.host(owner);
    host.shut_down().unwrap();
    cluster.until("the managers decide against a failover", || {
        cluster.managed("db").to_string().contains("announced its stop")
    });
    host.power_on().unwrap();
    start(host).unwrap();
    check();
}

/// Returns the database's node, and the other one.
fn source_and_target(cluster: &Cluster) -> (&'static str, &'static str) {
    let [one, other] = NODES;
    if cluster.await_running("db", 1)[0].node == one { (one, other) } else { (other, one) }
}

/// Returns the process that PostgreSQL waits for when it shuts down. Transactions do not need it.
fn checkpointer(cluster: &Cluster, node: &str) -> Process {
    cluster.host(node).container_processes("postgres: checkpointer ").pop_first().unwrap()
}

fn hand_over(cluster: &Cluster, (command, fault): Round) {
    let (source, target) = source_and_target(cluster);
    let (attach, drain) = (format!("volume move db {target}"), format!("node update --availability drain {source}"));
    match (command, fault) {
        (Command::Move, None) => drop(cluster.run(&attach)),
        (Command::Drain, None) => drop(cluster.run(&format!("{drain} --wait"))),
        (_, Some((moment, victim))) => {
            let victim = match victim {
                Victim::Source => source.to_owned(),
                Victim::Target => target.to_owned(),
                Victim::Leader => cluster.leader().unwrap(),
            };
            let begin = if command == Command::Move { format!("{attach} --detach") } else { drain };
            let held = reach(cluster, moment, &begin);
            // In a move, the whole host fails. In a drain, its containers survive.
            let (host, is_power_cut) = (cluster.host(&victim), command == Command::Move);
            let killed = if is_power_cut { host.power_off() } else { host.sigkill_daemon() };
            killed.unwrap();
            if let Some(process) = held.filter(|process| process.is_alive()) {
                process.signal(Signal::SIGCONT).unwrap();
            }
            if is_power_cut {
                host.power_on().unwrap();
            }
            start(host).unwrap();
            cluster.until("all nodes are back", || {
                let nodes = cluster.nodes_as_seen_by("m1");
                !nodes.is_empty() && nodes.iter().all(|node| node.status == "Ready" && node.manager != "Unreachable")
            });
            // This follows the move if it has continued, and begins another one if the fault has cancelled it.
            retry(cluster, &attach);
        }
    }
    cluster.await_owner("db", target);
    cluster.until(&format!("only {target} runs the database"), || {
        let runs_on = |node: &str| !cluster.host(node).container_processes("postgres").is_empty();
        let (on_target, on_source) = (runs_on(target), runs_on(source));
        assert!(!(on_target && on_source), "both nodes run the database");
        on_target
    });
    if command == Command::Drain {
        cluster.run(&format!("node update --availability active {source}"));
    }
}

/// Begins a move with a command, and returns when it is in a state. Returns the process that must continue before the
/// move can, if any.
fn reach(cluster: &Cluster, moment: Moment, begin: &str) -> Option<Process> {
    let (source, target) = source_and_target(cluster);
    let is_moving = || cluster.managed("db")["State"] == format!("moving to {target}");
    match moment {
        Moment::Copying => {
            // These new bytes make the copy last four seconds.
            sh(cluster.host(source), &format!("head -c 8M /dev/urandom > {}/filling", folder("db")));
            cluster.run(&format!("{begin} --limit 2m"));
            assert!(is_moving() && cluster.nodes_of("db").contains(source), "the copy has already ended");
            None
        }
        Moment::Stopping => {
            let held = checkpointer(cluster, source);
            held.signal(Signal::SIGSTOP).unwrap();
            cluster.run(begin);
            let is_stopping = || cluster.tasks("db").iter().any(|task| task.state == "Running" && !task.is_running());
            cluster.until("the task is stopping", || is_stopping() && is_moving());
            Some(held)
        }
        Moment::Switched => {
            cluster.run(begin);
            cluster.until("the target is the owner", || cluster.managed("db")["Node"] == target);
            None
        }
    }
}

fn fail_over(cluster: &Cluster, database: &Postgres<'_>) {
    let (owner, standby) = source_and_target(cluster);
    cluster.run("volume update --standby 1 --standby-every 10s --standby-constraint node.labels.db==yes db");
    database.await_transactions(20);
    cluster.await_standby("db", standby);
    database.await_transactions(20);
    cluster.host(owner).power_off().unwrap();
    cluster.until(&format!("{owner} is down"), || cluster.is_down(owner));
    let announced_ms = cluster.fail_over("db").unwrap() * 1_000;
    database.await_transactions(5);

    let (all, lost) = (database.acknowledged(), database.lost().unwrap());
    eprintln!("the failover has lost {} of {} transactions", lost.len(), all.len());
    assert!(all[0].at_ms < announced_ms, "the announced time, {announced_ms}, is before all transactions");
    assert!(lost.iter().all(|one| one.at_ms >= announced_ms), "only those after {announced_ms} may be lost: {lost:?}");

    cluster.host(owner).power_on().unwrap();
    start(cluster.host(owner)).unwrap();
    kept(cluster, "db", owner);
    cluster.await_owner("db", standby);
    database.await_transactions(5);
    assert_eq!(database.lost().unwrap().len(), lost.len(), "the return of {owner} has changed the data");
}
