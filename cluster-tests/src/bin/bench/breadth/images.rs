//! The cases for images, and for a host with many objects.

use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::json;

use super::arena::{ALL, Arena, BASE, DAEMONS, PULL, Rounds, Side, Who};

const MANY: usize = 100;
const CHECK_PERIOD: Duration = Duration::from_secs(20);

#[rustfmt::skip]
pub fn images(arena: &Arena) -> Result<()> {
    let docker = arena.side(Who::Docker);
    for (size, name, folder, changes, seconds) in
        [("2 MB", "base", "etc", "/data/small", 4), ("60 MB + 20,000 files", "large", "many", "/data/blob /data/many", 0)]
    {
        let image = format!("{PULL}/{name}-other:1");
        // No layer is shared with the base image.
        docker.run(&format!("echo {name} >mark; cp {name}.tar image.tar; tar -rf image.tar mark
            $D import image.tar {image}; $D push -q {image}; $D save -o saved.tar {image}; $D rmi {image}"))?;
        let bytes = arena.work().join("image.tar").metadata()?.len() / 2;
        arena.race(size, Rounds(ALL, 1, seconds), &format!("
            pull => $D pull -q {image}
            save, after a pull => $D save -o out.tar {image}
            rmi => $D rmi {image}
            load => $D load -q -i saved.tar
            history => $D history {image}
            tag => $D tag {image} $PUSH/x:1
            rm -rf push/* out.tar
            push, after a load => $D push -q $PUSH/x:1
            $D rmi $PUSH/x:1; $D create --name xx {image} true
            export => $D export xx | has {bytes}
            $D rm xx
            run --rm, a volume gets the files => $D run --rm --network none -v vv:/{folder} {image} true
            volume rm, filled => $D volume rm vv
            $D rmi {image}
            import => $D import image.tar {image}
            $D rmi {image}"))?;
        arena.on_both(&format!("$D run --name xx --network none -v $PWD/data:/data:ro $BASE cp -r {changes} /tmp"))?;
        arena.race(size, Rounds(ALL, 1, seconds / 2), &format!("
            diff => $D diff xx
            ps --size => $D ps -a --size
            commit => $D commit xx {image}
            $D rmi {image}"))?;
        arena.race(size, Rounds(DAEMONS, 1, 0), "rm, with changed files => $D rm xx")?;
    }
    let image = format!("{PULL}/layers:1");
    docker.run(&format!("$D tag $BASE {image}
        for i in $(seq 10); do $D run --name xx --network none {image} touch /$i; $D commit xx {image}; $D rm xx; done
        $D push -q {image}; $D rmi {image}"))?;
    arena.race("10 tiny layers", Rounds(ALL, 3, 3), &format!("pull => $D pull -q {image}\n$D rmi {image}"))?;
    let inside = |side: Side<'_>, line: &str| side.host.exec(&["sh", "-c", line])?.text().map(drop);
    let write = |side: Side<'_>| inside(side, "dd if=/dev/zero of=/var/lib/rswarm/other bs=1M count=300");
    let remove = |side: Side<'_>| inside(side, "rm /var/lib/rswarm/other");
    arena.race_with("beside 300 MB unwritten", Rounds(ALL, 1, 8), &[
        ("", &write),
        ("pull, 10 tiny layers", &|side| side.run(&format!("$D pull -q {image}"))),
        ("", &remove),
        ("", &|side| side.run(&format!("$D rmi {image}"))),
        ("", &write),
        ("run --rm", &|side| side.run("$D run --rm $BASE true")),
        ("", &remove),
    ])
}

#[rustfmt::skip]
pub fn lists(arena: &Arena) -> Result<()> {
    let mut size = String::new();
    for (had, count) in [(0, 3), (3, MANY)] {
        size = format!("{count} of each, {} images", 2 * count);
        let fill = |side: Side<'_>| std::thread::scope(|scope| {
            let clients = [0, 1, 2, 3].map(|first| scope.spawn(move || (had + first..count).step_by(4).try_for_each(|n| start(side, n))));
            clients.into_iter().try_for_each(|client| client.join().ok().context("a client has panicked")?)
        });
        arena.race_with(&format!("{} containers", count - had), Rounds(DAEMONS, 1, 0), &[("create and start, by API", &fill)])?;
        arena.on_both(&format!("for n in $(seq {} {count}); do
            $D volume create v$n; for m in a b; do $D import -c \"ENV N=$m$n\" empty.tar $PULL/$m$n:1; done
            [ $((n % 5)) != 0 ] || $D network create net$n; done", had + 1))?;
        for line in ["ps", "images", "volume ls", "network ls", "network inspect bridge", "inspect c1", "top c1", "info", "system df"] {
            arena.race(&size, Rounds(ALL, 5, 1), &format!("{line} => $D {line}"))?;
        }
        arena.race(&size, Rounds(ALL, 3, 1), &format!("
            events => $D events --since 1m --until 0s -f container=c1
            inspect, all containers => $D inspect {}", words(0..count, "c", "")))?;
        arena.race(&size, Rounds(ALL, 1, 0), "stats --no-stream => $D stats --no-stream")?;
        for path in ["/_ping", "/version", "/info", "/containers/json", "/containers/c1/json", "/containers/c1/stats?stream=0&one-shot=1",
            "/images/json", "/images/NAME/json", "/volumes", "/networks", "/system/df"]
        {
            let title = path.split('?').next().unwrap_or(path);
            arena.race(&size, Rounds(DAEMONS, 9, 0), &format!("GET {title} => GET {}", path.replace("NAME", BASE)))?;
        }
    }
    arena.race(&size, Rounds(ALL, 3, 2), "run --rm => $D run --rm $BASE true")?;
    let spent = || DAEMONS.iter().map(|who| cpu_ms(arena.side(*who))).collect::<Result<Vec<_>>>();
    let before = spent()?;
    std::thread::sleep(CHECK_PERIOD);
    let during = spent()?.into_iter().zip(before).map(|(after, before)| after - before);
    arena.record("health checks: CPU time of a round", &size, DAEMONS.iter().copied().zip(during).collect());
    arena.race(&size, Rounds(DAEMONS, 1, 0), &format!("
        stop, all containers => $D stop {}
        container prune => $D container prune -f
        volume prune => $D volume prune -af
        network prune => $D network prune -f
        rmi, all images => $D rmi {} {}",
        words(0..MANY, "c", ""), words(1..MANY + 1, "$PULL/a", ":1"), words(1..MANY + 1, "$PULL/b", ":1")))?;
    arena.race("nothing to remove", Rounds(ALL, 3, 1), "system prune => $D system prune -f")
}

fn start(side: Side<'_>, number: usize) -> Result<()> {
    let check = json!({"Test": ["CMD-SHELL", "true"], "Interval": CHECK_PERIOD.as_secs() * 1_000_000_000});
    side.post(&format!("/containers/create?name=c{number}"), Some(&json!({"Image": BASE, "Healthcheck": check})))?;
    side.post(&format!("/containers/c{number}/start"), None)
}

fn words(numbers: std::ops::Range<usize>, start: &str, end: &str) -> String {
    numbers.map(|number| format!("{start}{number}{end} ")).collect()
}

/// Returns the CPU time of a host with its containers, from either version of cgroups.
fn cpu_ms(side: Side<'_>) -> Result<f64> {
    let own =
        format!("rswarm-lab/{}", side.host.cgroup_parent().split("rswarm-lab/").nth(1).context("an unknown cgroup")?);
    let own = own.split('/').take(3).collect::<Vec<_>>().join("/");
    match std::fs::read_to_string(format!("/sys/fs/cgroup/cpuacct/{own}/cpuacct.usage")) {
        Ok(nanoseconds) => Ok(nanoseconds.trim().parse::<f64>()? / 1e6),
        Err(_) => {
            let text = std::fs::read_to_string(format!("/sys/fs/cgroup/{own}/cpu.stat"))?;
            Ok(text.split_whitespace().nth(1).context("an empty cpu.stat")?.parse::<f64>()? / 1e3)
        }
    }
}
