//! The cases for single containers.

use std::cell::RefCell;
use std::io::{Read as _, Write as _};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::arena::{ALL, Arena, DAEMONS, Rounds, Side};

#[rustfmt::skip]
pub fn lifecycle(arena: &Arena) -> Result<()> {
    arena.race("busybox", Rounds(ALL, 3, 7), "
        create => $D create --name xx $BASE
        start => $D start xx
        exec true => $D exec xx true
        pause, unpause => $D pause xx; $D unpause xx
        update --memory => $D update --memory 200m --memory-swap 200m xx
        restart => $D restart xx
        stop => $D stop xx
        rm => $D rm xx")?;
    arena.race("busybox", Rounds(ALL, 3, 5), "
        run -d -p => $D run -d --name xx -p 8080:80 $BASE
        rm -f => $D rm -f xx
        run --rm => $D run --rm $BASE true")?;
    arena.race("20 ports", Rounds(ALL, 1, 4), "
        run -d -p => $D run -d --name xx -p 8000-8019:8000-8019 $BASE
        rm -f => $D rm -f xx")?;
    arena.on_both("$D run -d --name box $BASE")?;
    arena.race("bridge", Rounds(ALL, 3, 3), "
        network create => $D network create net
        network connect => $D network connect net box
        network disconnect => $D network disconnect net box
        network rm => $D network rm net")?;
    arena.race("empty", Rounds(ALL, 3, 1), "
        volume create => $D volume create vv
        volume rm => $D volume rm vv")
}

#[rustfmt::skip]
pub fn streams(arena: &Arena) -> Result<()> {
    arena.on_both("$D run -d --name box -v $PWD/data:/data:ro $BASE")?;
    for (size, name, bytes) in [("1 kB", "small", 1_000), ("300 MB", "big", 300_000_000), ("20,000 files", "many", 40_000_000)] {
        arena.race(size, Rounds(ALL, if name == "many" { 1 } else { 3 }, 2), &format!("
            cp into a container => $D cp -q data/{name} box:/copy
            cp out of a container => $D cp -q box:/copy out
            cp out, as an archive => $D cp box:/copy - | has {bytes}
            rm -r out; $D exec box rm -r /copy"))?;
        if name != "many" {
            arena.race(size, Rounds(ALL, 3, 1), &format!("
                exec, stdin => test $($D exec -i box wc -c <data/{name}/file) -ge {bytes}
                exec, stdout => $D exec box cat /data/{name}/file | has {bytes}
                run, stdout, no log => $D run --rm --log-driver none -v $PWD/data:/data:ro $BASE cat /data/{name}/file | has {bytes}"))?;
        }
    }
    arena.race("10 MB", Rounds(ALL, 3, 3), &format!("exec -t, stdout => $D exec -t box cat {}| has 10000000", "/lines ".repeat(10)))
}

/// Times work inside a container, and its network.
#[rustfmt::skip]
pub fn inside(arena: &Arena) -> Result<()> {
    arena.on_both("$D run -d --name box -v $PWD/data:/data:ro -v vv:/volume -p 8080:80 $BASE httpd -f -h /data
        $D network create net; $D network connect net box; $D run -d --name peer --network net $BASE")?;
    let rounds = Rounds(DAEMONS, 3, 3);
    for place in ["/tmp", "/volume"] {
        arena.race("300 MB", rounds, &format!("
            inside: write and fsync in {place} => $D exec box dd if=/dev/zero of={place}/f bs=1M count=300 conv=fsync
            $D exec box rm {place}/f"))?;
        arena.race("5,000 files", rounds, &format!("inside: copy, list, remove in {place} => \
            $D exec box sh -c 'mkdir {place}/m; cp -r $(ls -d /data/many/* | head -50) {place}/m; ls -lR {place}/m | wc; rm -r {place}/m'"))?;
    }
    arena.race("1,000,000 calls", rounds, "inside: system calls => $D exec box dd if=/dev/zero of=/dev/null bs=1 count=500000")?;
    arena.race("500 processes", rounds, "inside: fork and exec => $D exec box sh -c 'for i in $(seq 500); do /bin/true; done'")?;
    for (size, path) in [("300 connections", "small/file?[1-300]"), ("300 MB", "big/file")] {
        let curl = |from: &rswarm_lab::Host, address: &str| {
            let line = format!("curl -fsS --noproxy '*' -H Connection:close 'http://{address}:8080/{path}' >/dev/null");
            from.exec(&["sh", "-c", &line])?.text().map(drop)
        };
        arena.race_with(size, rounds, &[
            ("published port, from outside", &|side| curl(arena.lab.client(), &side.host.address())),
            ("published port, from localhost", &|side| curl(side.host, "127.0.0.1")),
        ])?;
    }
    arena.race("300 MB", rounds, "between containers, bridge => $D exec peer wget -qO /dev/null http://box/big/file")?;
    arena.on_both("$D rm -f box peer; $D network rm net; $D volume rm vv")
}

#[rustfmt::skip]
pub fn logs(arena: &Arena) -> Result<()> {
    let writer = |megabytes: u64| format!("--network none $BASE sh -c 'for i in $(seq {megabytes}); do cat /lines; done'");
    for megabytes in [1, 500] {
        let (size, writer) = (format!("{megabytes} MB, 100-byte lines"), writer(megabytes));
        let line = format!("a container writes its log => $D run -d --name log --log-opt max-size=2g {writer}; $D wait log");
        arena.race(&size, Rounds(DAEMONS, 1, 0), &line)?;
        arena.race(&size, Rounds(ALL, 3, 1), "logs --tail 100, one file => $D logs --tail 100 log | has 10000")?;
        arena.on_both("$D rm log")?;
    }
    for megabytes in [1, 15] {
        let (size, writer, bytes) = (format!("{megabytes} MB, 100-byte lines"), writer(megabytes), megabytes * 1_000_000);
        arena.race(&size, Rounds(ALL, 1, 4), &format!("
            run, stdout, default log => $D run --rm {writer} | has {bytes}
            run -d, logs --follow => $D run -d --name log {writer}; $D logs -f log | has {bytes}
            $D rm -f log"))?;
        arena.on_both(&format!("$D run -d --name log {writer}; $D wait log"))?;
        arena.race(&size, Rounds(ALL, 3, 3), &format!("
            logs, all lines => $D logs log | has {bytes}
            logs --tail 100, default rotation => $D logs --tail 100 log | has 10000
            logs --since, nothing new => $D logs --since 0s log"))?;
        arena.on_both("$D rm log")?;
    }
    arena.on_both("$D run -d --name log --network none $BASE sh -c 'mkfifo /say; while :; do cat /say; done'")?;
    let pair = RefCell::new(None);
    let echo = |lines| pair.borrow_mut().as_mut().context("nobody follows the log").and_then(|pair: &mut Follower| pair.echo(lines));
    arena.race_with("20 lines, one by one", Rounds(ALL, 3, 0), &[
        ("", &|side| Follower::start(side).map(|new| drop(pair.replace(Some(new))))),
        ("", &|_| echo(1)),
        ("logs --follow, delay", &|_| echo(20)),
    ])
}

/// A client that follows a log, and one that writes to it.
struct Follower([Child; 2]);

impl Follower {
    fn start(side: Side<'_>) -> Result<Self> {
        let start = |line| anyhow::Ok(side.shell(line)?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let pair = Self([start("exec $D logs -f --tail 0 log")?, start("exec $D exec -i log sh -c 'cat >/say'")?]);
        std::thread::sleep(Duration::from_millis(500));
        Ok(pair)
    }

    fn echo(&mut self, lines: usize) -> Result<()> {
        let [reader, writer] = &mut self.0;
        let (output, input) = reader.stdout.as_mut().zip(writer.stdin.as_mut()).context("the clients have no pipes")?;
        Ok((0..lines).try_for_each(|_| input.write_all(b"x\n").and_then(|()| output.read_exact(&mut [0; 2])))?)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.iter_mut().for_each(|child| drop(child.kill().and_then(|()| child.wait())));
    }
}
