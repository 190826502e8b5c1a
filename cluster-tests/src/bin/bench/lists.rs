//! Measures `service ls` and `service ps` in a large cluster, and the same requests to Docker's API.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::Result;
use serde_json::json;

use crate::swarm::{IMAGE, Swarm, await_until};
use crate::{http, note, times};

const ROUNDS: usize = 20;
/// Number of tasks per service.
const TASKS: usize = 10;
/// Number of services that are created at the same time.
const MAKING: usize = 8;

/// Measures a cluster with this many services. No node accepts their tasks.
pub fn run(swarm: &dyn Swarm, services: usize) -> Result<()> {
    let (who, socket) = (swarm.name(), swarm.docker_socket()?);
    let began = Instant::now();
    fill(&socket, services)?;
    note(&format!("lists: {who} made {services} services with {TASKS} tasks each in {:.1?}", began.elapsed()));
    let middle = format!("list-{}", services / 2);
    for (key, words) in [("list-services", &["service", "ls"][..]), ("list-tasks", &["service", "ps", &middle])] {
        let mut measured = Vec::new();
        for round in 0..=ROUNDS {
            crate::turn()?;
            let began = Instant::now();
            swarm.cli(words)?;
            if round > 0 {
                measured.push(began.elapsed());
            }
        }
        times(key, who, &measured);
    }
    let of_one = http::quoted(&format!(r#"{{"service":["{middle}"]}}"#));
    for (key, path) in [
        ("api-info", "/info".to_owned()),
        ("api-nodes", "/nodes".to_owned()),
        ("api-networks", "/networks".to_owned()),
        ("api-services", "/services".to_owned()),
        ("api-services-status", "/services?status=1".to_owned()),
        ("api-service", format!("/services/{middle}")),
        ("api-tasks", "/tasks".to_owned()),
        ("api-tasks-of-one", format!("/tasks?filters={of_one}")),
        ("api-containers", "/containers/json".to_owned()),
    ] {
        let mut measured = Vec::new();
        for round in 0..=ROUNDS {
            crate::turn()?;
            let began = Instant::now();
            http::fetch(&socket, "GET", &path, None)?;
            if round > 0 {
                measured.push(began.elapsed());
            }
        }
        times(key, who, &measured);
    }
    Ok(())
}

/// Creates the services `list-0`, `list-1` and so on with Docker's API, and waits until their tasks exist.
fn fill(socket: &Path, services: usize) -> Result<()> {
    let next = AtomicUsize::new(0);
    let make = || -> Result<()> {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= services {
                return Ok(());
            }
            let spec = json!({
                "Name": format!("list-{number}"),
                "Mode": { "Replicated": { "Replicas": TASKS } },
                "TaskTemplate": {
                    "ContainerSpec": { "Image": IMAGE },
                    "Placement": { "Constraints": ["node.labels.bench==none"] },
                },
            });
            http::ask(socket, "POST", "/services/create", Some(&spec))?;
        }
    };
    std::thread::scope(|scope| {
        let makers: Vec<_> = (0..MAKING).map(|_| scope.spawn(make)).collect();
        makers.into_iter().try_for_each(|maker| maker.join().unwrap_or_else(|_| anyhow::bail!("a maker panicked")))
    })?;
    await_until("the tasks are there", || {
        let tasks = http::ask(socket, "GET", "/tasks", None);
        tasks.is_ok_and(|tasks| tasks.as_array().is_some_and(|tasks| tasks.len() == services * TASKS))
    })
}
