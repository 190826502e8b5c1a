//! Faults in a simulated cluster: killed daemons, power failures, cut links, packet loss and crashing containers.

use std::sync::Arc;
use std::time::Duration;

use rswarm_types::command::Body;
use rswarm_types::task_state::TaskState;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::dice::Dice;
use super::host::Host;
use super::network::{HostId, Weather};

/// Causes random faults until the time `until`. By then, each fault has ended or can be repaired by [`Cluster::heal`].
pub async fn inflict(cluster: Arc<Cluster>, dice: Dice, until: Instant) {
    for host in &cluster.hosts {
        host.kernel.trouble(true);
    }
    let mut under_way = JoinSet::new();
    loop {
        sleep(dice.millis(200, 1_500)).await;
        if Instant::now() >= until {
            break;
        }
        while under_way.try_join_next().is_some() {}
        let (cluster, dice) = (Arc::clone(&cluster), dice.fork());
        under_way.spawn(async move { one(&cluster, &dice, until).await });
    }
    while under_way.join_next().await.is_some() {}
}

/// Cuts a worker off for longer than its node waits for managers, and lets its containers crash meanwhile.
pub async fn strand(cluster: &Cluster, dice: Dice, until: Instant) {
    sleep(dice.millis(4_000, 6_000)).await;
    let workers: Vec<&Arc<Host>> = cluster.hosts.iter().filter(|host| !host.is_manager()).collect();
    let Some(host) = dice.pick(&workers) else { return };
    cluster.network.trace().note(format!("{} is stranded", host.name));
    let mut crashes = dice.between(2, 5);
    while Instant::now() < until {
        // The end of another fault mends these links too.
        for other in cluster.hosts.iter().filter(|other| other.id != host.id) {
            cluster.network.cut(host.id, other.id);
            cluster.network.cut(other.id, host.id);
        }
        if crashes > 0 {
            crashes -= 1;
            host.kernel.crash_one(&dice);
        }
        rest(Duration::from_millis(100), until).await;
    }
}

/// Sleeps for `time`, but not longer than until `until`.
async fn rest(time: Duration, until: Instant) {
    tokio::time::sleep_until((Instant::now() + time).min(until)).await;
}

async fn one(cluster: &Cluster, dice: &Dice, until: Instant) {
    let Some(host) = dice.pick(&cluster.hosts) else { return };
    match dice.below(100) {
        0..16 => {
            if may_lose(cluster, host, dice) {
                host.kill();
                rest(dice.millis(50, 5_000), until).await;
                host.start().await;
            }
        }
        16..26 => {
            if may_lose(cluster, host, dice) {
                host.cut_power();
                rest(dice.millis(500, 6_000), until).await;
                host.start().await;
            }
        }
        26..32 => {
            host.stop().await;
            rest(dice.millis(10, 1_000), until).await;
            host.start().await;
        }
        32..42 => cluster.change_role(dice).await,
        42..46 => {
            if may_lose(cluster, host, dice) {
                cluster.remove_while_away(host, until).await;
            }
        }
        46..50 => cluster.leave_and_return(host, dice).await,
        50..53 => lose_folder(cluster, host).await,
        53..66 => isolate(cluster, host.id, dice, until).await,
        66..76 => {
            let Some(other) = dice.pick(&cluster.hosts) else { return };
            cut(cluster, &[(host.id, other.id)], dice, until).await;
        }
        76..85 => {
            let Some(other) = dice.pick(&cluster.hosts) else { return };
            cut(cluster, &[(host.id, other.id), (other.id, host.id)], dice, until).await;
        }
        85..91 => {
            let weather =
                Weather { loss_percent: dice.below(12), slow_percent: dice.below(40), slow_ms: dice.between(5, 120) };
            cluster.network.trace().note(format!("{weather:?}"));
            cluster.network.set_weather(weather);
        }
        _ => {
            // A manager that gets no answer proposes a report again, so the first attempt can arrive after later ones.
            let report = last_report(cluster, host);
            host.kernel.crash_one(dice);
            rest(dice.millis(50, 500), until).await;
            if let Some(report) = report {
                cluster.network.trace().note(format!("an old report of {} arrives", host.name));
                cluster.order(report).await;
            }
        }
    }
}

/// Returns a report that repeats what a host has last said about its running tasks.
fn last_report(cluster: &Cluster, host: &Host) -> Option<Body> {
    let (state, node) = (cluster.witness.newest(), host.node());
    let running = state.tasks_on_node(node).filter(|task| task.status.state == TaskState::Running);
    let statuses = running.map(|task| (task.id, task.status.clone())).collect();
    let epoch = state.node(node)?.session_epoch;
    Some(Body::Report { node, epoch, statuses })
}

/// Restarts a manager without its Raft folder, unless the cluster would then lose its state.
pub async fn lose_folder(cluster: &Cluster, host: &Arc<Host>) {
    if cluster.can_spare(host) {
        host.kill();
        host.lose_raft_folder();
        host.start().await;
    }
}

/// Returns whether a host may fail. Usually keeps a majority of the managers.
fn may_lose(cluster: &Cluster, host: &Host, dice: &Dice) -> bool {
    let down = cluster.managers().filter(|m| m.process().is_none()).count();
    !host.is_manager() || down == 0 || dice.chance(15)
}

/// Cuts all links from a host, to a host, or both.
pub async fn isolate(cluster: &Cluster, host: HostId, dice: &Dice, until: Instant) {
    let (out, into) = match dice.below(4) {
        0 => (true, false),
        1 => (false, true),
        _ => (true, true),
    };
    let others = cluster.hosts.iter().map(|h| h.id).filter(|id| *id != host);
    let links: Vec<(HostId, HostId)> = others
        .flat_map(|other| [(out, (host, other)), (into, (other, host))])
        .filter_map(|(is_wanted, link)| is_wanted.then_some(link))
        .collect();
    cut(cluster, &links, dice, until).await;
}

async fn cut(cluster: &Cluster, links: &[(HostId, HostId)], dice: &Dice, until: Instant) {
    let names: Vec<String> = links.iter().map(|(from, to)| format!("{}>{}", from.0, to.0)).collect();
    cluster.network.trace().note(format!("cut {}", names.join(" ")));
    for (from, to) in links.iter().filter(|(from, to)| from != to) {
        cluster.network.cut(*from, *to);
    }
    rest(dice.millis(100, 6_000), until).await;
    for (from, to) in links {
        cluster.network.mend(*from, *to);
    }
    cluster.network.trace().note(format!("mended {}", names.join(" ")));
}
