//! Measures the cost of one more container on a host with many containers on the same network, and of a task that ends
//! on another node: `crowd [CONTAINERS] [ROUNDS]`, with defaults 120 and 10.
//!
//! The elapsed time ends when the new container's namespace is ready. The CPU time includes the daemon and the kernel,
//! until all containers know the change. This program needs root, iproute2 and nftables, and restarts itself in new
//! namespaces.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

#[path = "../src/fixture.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod fixture;
#[path = "../tests/kernel/lab.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod lab;
#[expect(dead_code, reason = "shared with others")]
mod traffic;
mod wide;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fixture::Cluster;
use lab::{Host, set_up};
use rswarm_types::TaskId;
use rswarm_types::assignment::Assignments;
use traffic::{cpu, median};
use wide::{add_network, add_service, inside};

fn main() {
    let Some(arguments) = inside() else { return };
    let number = |at: usize, default: usize| arguments.get(at).map_or(default, |word| word.parse().unwrap());
    let (containers, rounds) = (number(0, 120), number(1, 10));
    set_up();
    let host = Host::new(0, true);
    let mut cluster = Cluster::new(&[host.address().into(), Ipv4Addr::new(10, 99, 0, 2).into()]);
    add_network(&mut cluster);
    add_service(&mut cluster, 0, 0, containers);
    add_service(&mut cluster, 1, 1, rounds + 1);
    let mut orders = cluster.assignments(0);
    let began = Instant::now();
    order(&host, &orders);
    println!("{containers} containers: {:.1} ms for each of them at once", ms(&[began.elapsed()]) / containers as f64);

    let (mut ready, mut spent) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        add_service(&mut cluster, 0, 2 + round, 1);
        orders = followed(&orders, &cluster.assignments(0));
        let (first, all) = order(&host, &orders);
        ready.push(first);
        spent.push(all);
    }
    println!("one more: ready after {:.1} ms; {:.1} ms of processor time", ms(&ready), ms(&spent));

    let elsewhere: Vec<TaskId> = cluster.tasks.iter().filter(|p| p.node == 1).map(|p| p.task.id).take(rounds).collect();
    let mut spent = Vec::new();
    for task in elsewhere {
        let whole = Arc::clone(&orders);
        let mut next = Assignments::clone(&whole);
        next.endpoints.remove(task);
        next.log_id.index += 1;
        spent.push(order(&host, &Arc::new(next)).1);
        // Add a replacement task.
        let mut next = Assignments::clone(&whole);
        next.log_id.index += 2;
        orders = Arc::new(next);
        order(&host, &orders);
    }
    println!("one task's end on another host: {:.1} ms of processor time", ms(&spent));
}

/// Returns the new orders in the form that a daemon has, which shares unchanged rows with the previous ones.
fn followed(last: &Arc<Assignments>, now: &Arc<Assignments>) -> Arc<Assignments> {
    let mut next = Assignments::clone(last);
    next.log_id = now.log_id;
    next.tasks.extend(now.tasks.iter().cloned());
    next.services.extend(now.services.iter().cloned());
    next.endpoints.extend(now.endpoints.iter().cloned());
    Arc::new(next)
}

/// Applies orders on the host. Returns the time until new containers were ready, and the total CPU time.
fn order(host: &Host, orders: &Arc<Assignments>) -> (Duration, Duration) {
    let orders = Arc::clone(orders);
    host.with(move |overlay| {
        Box::pin(async move {
            let (began, before) = (Instant::now(), cpu());
            let sandboxes = orders.tasks.iter().map(|task| task.id).collect();
            let mut ready = None;
            loop {
                let done = overlay.converge_new_first(&orders, &sandboxes).await.unwrap();
                assert_eq!(done.failures, vec![]);
                let ready = *ready.get_or_insert_with(|| began.elapsed());
                let Some(pause) = done.left else { return (ready, cpu() - before) };
                tokio::time::sleep(pause).await;
            }
        })
    })
}

fn ms(times: &[Duration]) -> f64 {
    median(times.iter().map(|time| time.as_secs_f64() * 1e3).collect())
}
