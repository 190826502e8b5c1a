//! Measures deploys that must download their images, on three nodes behind one link to the registry.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::registry::Registry;
use crate::swarm::{PATIENCE, Swarm, await_until};
use crate::{OURS, status_mb, times, values};

const LINK_MBIT_PER_S: u32 = 100;
const LAYERS: u32 = 3;
const LAYER_MB: u32 = 100;
const SERVICES: usize = 20;
const ROUNDS: usize = 3;

pub fn run(swarm: &dyn Swarm) -> Result<()> {
    let hosts: Vec<&str> = swarm.members().into_iter().chain(swarm.workers()).collect();
    let registry = Registry::start(swarm.lab(), &hosts)?;
    let small = [registry.push("small:1", 0, 0)?, registry.push("small:2", 0, 0)?];
    let large = registry.push("large:1", LAYERS, LAYER_MB)?;
    let size = one_node(swarm, &registry, &small[0], &large)?;
    count_manifests(swarm, &registry)?;
    // Stopped tasks keep their images, so each round needs a new one.
    let others = (0..ROUNDS).map(|round| registry.push(&format!("round{round}:1"), LAYERS, LAYER_MB));
    let others: Vec<String> = others.collect::<Result<_>>()?;
    registry.limit(LINK_MBIT_PER_S)?;
    downtime(swarm, &small, &others)?;

    crate::turn()?;
    let (began, mut took) = (Instant::now(), Duration::ZERO);
    let served = registry.served_during(|| {
        create(swarm, "everywhere", &["--mode", "global"], &large)?;
        swarm.await_running("everywhere", hosts.len(), None)?;
        took = began.elapsed();
        Ok(())
    })?;
    times("pull-three", swarm.name(), &[took]);
    values("pull-bytes", swarm.name(), "x", [served.blob_bytes as f64 / size as f64].into_iter());
    Ok(())
}

/// Pulls without a limit on the link. Returns the image's size in bytes.
fn one_node(swarm: &dyn Swarm, registry: &Registry<'_>, small: &str, large: &str) -> Result<u64> {
    let peak = || status_mb(swarm.lab().find("m1")?.daemon_pid()?, "VmHWM:");
    swarm.cli(&["pull", "--quiet", small])?;
    let before = (swarm.name() == OURS).then(peak).transpose()?;
    let (mut measured, mut size) = (Vec::new(), 0);
    for _ in 0..ROUNDS {
        crate::turn()?;
        let began = Instant::now();
        size = registry.served_during(|| swarm.cli(&["pull", "--quiet", large]).map(drop))?.blob_bytes;
        measured.push(began.elapsed());
        forget(swarm, large)?;
    }
    times("pull-one", swarm.name(), &measured);
    if let Some(before) = before {
        values("pull-memory", OURS, "MB", [peak()? - before].into_iter());
    }
    Ok(size)
}

fn count_manifests(swarm: &dyn Swarm, registry: &Registry<'_>) -> Result<()> {
    crate::turn()?;
    let mut text = "version: '3.8'\nservices:\n".to_owned();
    for number in 0..SERVICES {
        let image = registry.push(&format!("app{number}:1"), 0, 0)?;
        text += &format!(
            "  s{number}: {{image: '{image}', stop_grace_period: 100ms, networks: [host], deploy: {{mode: global}}}}\n"
        );
    }
    let file = swarm.lab().client().log("many").with_extension("yml");
    std::fs::write(&file, text + "networks: {host: {external: true, name: host}}\n")?;
    let nodes = swarm.members().len() + swarm.workers().len();
    for key in ["pull-gets", "pull-gets-again"] {
        let served = registry.served_during(|| {
            swarm.cli(&["stack", "deploy", "--detach=true", "--compose-file", &file.display().to_string(), "many"])?;
            (0..SERVICES).try_for_each(|number| swarm.await_running(&format!("many_s{number}"), nodes, None).map(drop))
        })?;
        values(key, swarm.name(), "", [served.manifests as f64].into_iter());
    }
    swarm.cli(&["stack", "rm", "many"])?;
    swarm.await_empty()
}

/// Measures how long a stop-first update leaves one replica without a task.
fn downtime(swarm: &dyn Swarm, small: &[String; 2], large: &[String]) -> Result<()> {
    crate::turn()?;
    swarm.cli(&["pull", "--quiet", &small[1]])?;
    create(swarm, "one", &["--constraint", "node.role==manager", "--update-monitor", "1ms"], &small[0])?;
    swarm.await_running("one", 1, None)?;
    let gap = |image: &str| {
        swarm.cli(&["service", "update", "--detach", "--quiet", "--image", image, "one"])?;
        let (began, mut last_seen, mut longest) = (Instant::now(), Instant::now(), Duration::ZERO);
        let mut was_down = false;
        loop {
            let is_updated = swarm.is_updated("one")?;
            let is_down = swarm.running("one")?.is_empty();
            if !is_down {
                // A slow look during the download is no downtime.
                let since = std::mem::replace(&mut last_seen, Instant::now()).elapsed();
                longest = if was_down { longest.max(since) } else { longest };
                if is_updated {
                    return Ok(longest);
                }
            }
            was_down = is_down;
            ensure!(began.elapsed() < PATIENCE, "{}: the update to {image} does not end", swarm.name());
            std::thread::sleep(Duration::from_millis(2));
        }
    };
    let (mut present, mut missing) = (Vec::new(), Vec::new());
    for image in large {
        present.push(gap(&small[1])?);
        missing.push(gap(image)?);
        gap(&small[0])?;
    }
    times("pull-gap-present", swarm.name(), &present);
    times("pull-gap", swarm.name(), &missing);
    swarm.remove("one")
}

fn create(swarm: &dyn Swarm, name: &str, flags: &[&str], image: &str) -> Result<()> {
    let head = [
        "service",
        "create",
        "--detach",
        "--quiet",
        "--network",
        "host",
        "--stop-grace-period",
        "100ms",
        "--name",
        name,
    ];
    swarm.cli(&[&head, flags, &[image]].concat()).map(drop)
}

/// Removes an image from the first manager, also if a task has pulled it without its tag.
fn forget(swarm: &dyn Swarm, image: &str) -> Result<()> {
    let repository = image.rsplit_once(':').map_or(image, |(repository, _)| repository);
    let list = swarm.cli(&["image", "ls", "--all", "--format", "{{.Repository}} {{.ID}}"])?;
    let ids: Vec<&str> = list.lines().filter_map(|line| line.strip_prefix(repository)).map(str::trim).collect();
    ensure!(!ids.is_empty(), "{} does not list {image}:\n{list}", swarm.name());
    await_until("the image is removed", || swarm.cli(&["image", "rm", "--force", ids[0]]).is_ok())
}
