//! Clusters with hollow workers: their cost grows no faster than their size, and they survive the loss of a manager.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rswarm_cluster_tests::scale::{Scale, Workload};
use rswarm_lab::until;

const SIZES: [u32; 2] = [50, 100];
const COMPLETE_WORKERS: u32 = 5;
/// Maximum factor between the costs at both sizes. Linear growth gives 2, and quadratic growth gives 4.
const GROWTH_MAX: f64 = 3.0;
/// Maximum number of messages to each node when another one joins. Every node knows all others, so the cost of all
/// joins together is quadratic by design.
const JOIN_MESSAGES_MAX: f64 = 5.0;
const LIMIT: Duration = Duration::from_secs(90);
/// Time without a session that ends, after which the nodes count as back.
const CALM: Duration = Duration::from_secs(3);
/// Length of the measurement of an idle cluster: a whole number of heartbeats.
const IDLE_WINDOW: Duration = Duration::from_secs(2);
/// Maximum difference between the bytes of two idle windows, as a share of the later one.
const IDLE_SPREAD_MAX: f64 = 0.2;
/// Time in which the last messages about a change arrive.
const TAIL: Duration = Duration::from_millis(700);

/// Messages from the managers to the hollow workers, and bytes in both directions. Only the bytes include heartbeats.
#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    messages: f64,
    bytes: f64,
}

/// Returns the cost of some work, without what an idle cluster costs in the same time. `idle` is that cost per second.
fn cost_of(scale: &Scale, idle: Cost, work: &dyn Fn() -> Result<()>) -> Result<Cost> {
    let (began, messages, bytes) = (Instant::now(), scale.counts()?.messages, scale.traffic_bytes()?);
    work()?;
    std::thread::sleep(TAIL);
    let seconds = began.elapsed().as_secs_f64();
    Ok(Cost {
        messages: (scale.counts()?.messages - messages) as f64 - idle.messages * seconds,
        bytes: (scale.traffic_bytes()? - bytes) as f64 - idle.bytes * seconds,
    })
}

/// Returns the cost of an idle cluster per second. Nodes still cause traffic for a while after they have joined, so this
/// waits until two windows in a row cost about the same.
fn idle_cost(scale: &Scale) -> Result<Cost> {
    let (began, mut earlier) = (Instant::now(), cost_per_second(scale)?);
    loop {
        let cost = cost_per_second(scale)?;
        if (cost.bytes - earlier.bytes).abs() <= IDLE_SPREAD_MAX * cost.bytes {
            return Ok(cost);
        }
        ensure!(began.elapsed() < LIMIT, "the cluster does not come to rest: {earlier:?}, then {cost:?}");
        earlier = cost;
    }
}

fn cost_per_second(scale: &Scale) -> Result<Cost> {
    let began = Instant::now();
    let all = cost_of(scale, Cost::default(), &|| {
        std::thread::sleep(IDLE_WINDOW - TAIL);
        Ok(())
    })?;
    let seconds = began.elapsed().as_secs_f64();
    Ok(Cost { messages: all.messages / seconds, bytes: all.bytes / seconds })
}

/// Returns services of which each node must know equally much at every size. With the benchmark's large networks, each
/// node of so small a cluster would be on all of them.
fn workload(nodes: u32) -> Workload {
    Workload { name: format!("of{nodes}"), services: nodes, services_per_network: 2, published: 1, replicas: 3 }
}

fn grow(scale: &Scale, nodes: u32) -> Result<()> {
    scale.grow(nodes)?;
    let joined = scale.await_sessions(nodes, Instant::now(), Duration::ZERO, LIMIT)?;
    ensure!(joined.is_reached, "{nodes} nodes did not join: {:?}", scale.counts()?);
    Ok(())
}

fn await_tasks(scale: &Scale, running: u64, started: u64) -> Result<()> {
    let is_done = || scale.counts().map(|counts| counts.running() == running && counts.started >= started);
    let waited = scale.await_tasks(Instant::now(), LIMIT, &is_done)?;
    ensure!(waited.is_reached, "{running} tasks should run: {:?}", scale.counts()?);
    Ok(())
}

/// Grows the cluster, and returns the cost of an idle second, of starting all services, and of updating them.
fn costs_at(scale: &Scale, nodes: u32) -> Result<[Cost; 3]> {
    grow(scale, nodes)?;
    let (idle, workload) = (idle_cost(scale)?, workload(nodes));
    let start = cost_of(scale, idle, &|| {
        workload.create(&scale.api, Instant::now() + LIMIT)?;
        await_tasks(scale, workload.tasks(nodes), 0)
    })?;
    let update = cost_of(scale, idle, &|| {
        let before = scale.counts()?.started;
        let replaced = workload.update(&scale.api, 1, Instant::now() + LIMIT)?;
        await_tasks(scale, workload.tasks(nodes), before + replaced)
    })?;
    Ok([idle, start, update])
}

#[test]
fn twice_the_nodes_cost_about_twice_as_much_and_all_return_when_a_manager_is_killed() {
    let scale = Scale::new(0, COMPLETE_WORKERS).unwrap();
    // The lab keeps its logs only after a panic.
    grow_and_kill(&scale).unwrap();
}

fn grow_and_kill(scale: &Scale) -> Result<()> {
    let [few, many] = SIZES;
    let small = costs_at(scale, few)?;
    workload(few).remove(&scale.api, Instant::now() + LIMIT)?;
    until("the services are gone", LIMIT, || scale.api.services().is_ok_and(|services| services.is_empty()))?;
    await_tasks(scale, 0, 0)?;
    let large = costs_at(scale, many)?;
    for (what, (small, large)) in ["idle", "start", "update"].into_iter().zip(small.into_iter().zip(large)) {
        eprintln!("{what}: {few} nodes: {small:.0?}; {many} nodes: {large:.0?}");
        // Idle managers may send no messages at all, so allow one more for each node.
        assert!(large.messages <= GROWTH_MAX * small.messages + f64::from(many), "{what}: {small:?}, then {large:?}");
        assert!(large.bytes <= GROWTH_MAX * small.bytes, "{what}: {small:?}, then {large:?}");
    }
    assert_eq!(scale.wrong_orders()?, Vec::<String>::new());

    let (nodes, tasks) = (many + 1, workload(many).tasks(many + 1));
    let join = cost_of(scale, large[0], &|| grow(scale, nodes))?;
    assert!(join.messages <= JOIN_MESSAGES_MAX * f64::from(nodes), "one more node: {join:?}");
    await_tasks(scale, tasks, 0)?;

    let before = scale.counts()?;
    scale.busiest()?.sigkill_daemon()?;
    let back = scale.await_sessions(nodes, Instant::now(), CALM, LIMIT)?;
    assert!(back.is_reached, "{:?}", scale.counts()?);
    await_tasks(scale, tasks, 0)?;
    assert_eq!(scale.wrong_orders()?, Vec::<String>::new());
    let after = scale.counts()?;
    assert!(after.lost - before.lost >= u64::from(nodes / 3), "{before:?}, then {after:?}");
    assert_eq!((after.started, after.stopped), (before.started, before.stopped), "tasks were replaced");
    Ok(())
}
