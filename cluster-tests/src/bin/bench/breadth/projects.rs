//! The cases for Compose projects, and for a swarm of two nodes.

use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Map, Value, json};

use super::arena::{ALL, Arena, BASE, DAEMONS, IDLE, Rounds, Side, Who};

pub const UP_WITH_CHECKS: &str = "up after a change, or Compose's --wait";

/// Writes a compose file. Each service gets the settings that `more` returns for its number.
fn project(arena: &Arena, count: usize, more: impl Fn(usize) -> Value) -> Result<()> {
    let service = |number| {
        let mut own = json!({"image": BASE, "command": ["sh", "-c", format!("head -1000 /lines; {IDLE}")]});
        more(number).as_object().into_iter().flatten().for_each(|(key, value)| own[key] = value.clone());
        (format!("s{number}"), own)
    };
    let services: Map<_, _> = (0..count).map(service).collect();
    Ok(std::fs::write(arena.work().join("compose.yml"), json!({"services": services}).to_string())?)
}

#[rustfmt::skip]
pub fn compose(arena: &Arena) -> Result<()> {
    for count in [2, 20] {
        project(arena, count, |_| json!({"pull_policy": "never", "environment": ["A"]}))?;
        arena.race(&format!("{count} services"), Rounds(ALL, 5, 0), "compose config => $C config")?;
        arena.race(&format!("{count} services"), Rounds(ALL, 1, 8), &format!("
            compose up -d => $C up -d
            compose ps => $C ps
            compose ls => $C ls
            compose logs => $C logs | has {count}00000
            compose top => $C top
            inspect, all of a project => $D inspect $($D ps -q)
            compose exec => $C exec -T s1 true
            compose stop => $C stop
            compose start => $C start
            compose up -d, all changed => A=1 $C up -d
            compose down => $C down"))?;
    }
    let checked = json!({"pull_policy": "never", "environment": ["A"], "healthcheck": {"test": "true", "interval": "1s"}});
    project(arena, 3, |number| {
        let mut own = checked.clone();
        own["depends_on"] = number.checked_sub(1).map_or(json!({}), |last| json!({format!("s{last}"): {"condition": "service_healthy"}}));
        own
    })?;
    arena.race("a chain of 3 checks", Rounds(ALL, 1, 0), "compose up --wait => $C up --wait\n$C down")?;
    project(arena, 3, |_| checked.clone())?;
    arena.race_with("3 services with checks", Rounds(ALL, 3, 0), &[
        ("", &|side| side.run("$C up --wait")),
        (UP_WITH_CHECKS, &|side| side.run(if side.who == Who::Own { "A=1 $D up -q -p own" } else { "A=1 $C up --wait" })),
        ("", &|side| side.run("$C down")),
    ])?;
    project(arena, 2, |_| json!({"pull_policy": "never"}))?;
    arena.race("2 services, no checks", Rounds(ALL, 3, 0), "compose up --wait => $C up --wait\n$C down")?;
    project(arena, 1, |_| json!({"pull_policy": "never", "command": ["true"]}))?;
    arena.race("a command that ends", Rounds(ALL, 3, 4), "
        compose up, attached => $C up
        $C down
        compose up --exit-code-from => $C up --exit-code-from s0
        $C down")
}

#[rustfmt::skip]
pub fn swarm(arena: &Arena) -> Result<()> {
    let once = Rounds(ALL, 1, 0);
    let init = "$D swarm init --advertise-addr $ADDRESS";
    let join = "$E swarm join --token $($D swarm join-token -q worker) $ADDRESS:2377";
    arena.side(Who::Own).run("$D leave --force")?;
    arena.race("2 nodes", once, &format!("
        swarm init => {init}
        swarm join => {join}
        swarm leave, worker => $E swarm leave
        swarm leave, last manager => $D swarm leave --force"))?;
    arena.on_both(&format!("{init}; {join}"))?;
    arena.race("1 kB", Rounds(ALL, 3, 2), "
        secret create => $D secret create xx data/small/file
        secret ls => $D secret ls
        secret rm => $D secret rm xx
        node ls => $D node ls
        network create, overlay => $D network create -d overlay xx
        network rm, overlay => $D network rm xx")?;
    // With a name instead of an id, Docker asks the registry for each task.
    let docker = arena.side(DAEMONS[1]);
    let id = docker.get(docker.host, &format!("/images/{BASE}/json"))?["Id"].as_str().context("an image without an id")?.to_owned();
    let image = |side: Side<'_>| if side.who == Who::Docker { id.as_str() } else { BASE };
    let remove = |side: Side<'_>, line: &str| {
        side.run(line)?;
        [side.host, side.second].into_iter().try_for_each(|host| side.until(host, "/containers/json?all=1", <[Value]>::is_empty))
    };
    for count in [2, 20] {
        arena.race_with(&format!("{count} tasks, 200 lines each"), once, &[
            ("", &|side| {
                side.run(&format!("$D service create -d --no-resolve-image --name xx {} sh -c 'head -200 /lines; {IDLE}'", image(side)))?;
                await_tasks(side, 1, None)
            }),
            ("service scale, until all run", &|side| {
                side.run(&format!("$D service scale -d xx={count}"))?;
                await_tasks(side, count, None)
            }),
            ("", &|_| {
                std::thread::sleep(Duration::from_millis(300));
                Ok(())
            }),
            ("service ps", &|side| side.run("$D service ps xx")),
            // Docker's client sometimes waits for ever at the end of these logs.
            ("service logs --tail 10", &|side| side.run(&format!("timeout 2 $D service logs --tail 10 xx | has {count}000"))),
            ("drain, until all run elsewhere", &|side| {
                side.run("$D node update --availability drain $SECOND")?;
                await_tasks(side, count, Some(&side.get(side.host, "/info")?["Swarm"]["NodeID"]))
            }),
            ("", &|side| side.run("$D node update --availability active $SECOND")),
            ("service rm, until all are gone", &|side| remove(side, "$D service rm xx")),
        ])?;
    }
    arena.race_with("1 task", once, &[
        ("service create, as the client waits", &|side| side.run(&format!("$D service create -q --no-resolve-image --name xx {}", image(side)))),
        ("", &|side| remove(side, "$D service rm xx")),
    ])?;
    arena.race_with("10 services", once, &[
        ("", &|side| {
            project(arena, 10, |_| json!({"image": image(side)}))?;
            side.run("$D stack deploy --detach --resolve-image never -c compose.yml xx")?;
            await_tasks(side, 10, None)
        }),
        ("stack ps", &|side| side.run("$D stack ps xx")),
        ("stack services", &|side| side.run("$D stack services xx")),
        ("stack rm, until all are gone", &|side| remove(side, "$D stack rm xx")),
        ("", &|side| side.until(side.host, "/networks", |all| all.iter().all(|own| own["Name"] != "xx_default"))),
    ])
}

/// Waits until this many tasks run, on one node or anywhere.
fn await_tasks(side: Side<'_>, count: usize, node: Option<&Value>) -> Result<()> {
    let runs = |task: &&Value| {
        task["Status"]["State"] == "running"
            && task["DesiredState"] == "running"
            && node.is_none_or(|node| task["NodeID"] == *node)
    };
    side.until(side.host, "/tasks", |all| all.iter().filter(runs).count() == count)
}
