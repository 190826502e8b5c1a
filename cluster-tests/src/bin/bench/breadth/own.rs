//! The cases for rswarm's own features, with a project of two services, a volume and a folder.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::arena::{Arena, BASE, Rounds, Side, Who};
use crate::swarm::PATIENCE;

pub const BACKUP: &str = "stack backup";
pub const RESTORE: &str = "stack restore";
const SIZE: &str = "a tiny project";

#[rustfmt::skip]
pub fn features(arena: &Arena) -> Result<()> {
    let (own, work) = (arena.side(Who::Own), arena.work().display());
    own.run("[ $($D node ls -q | wc -l) = 2 ] || $E join --token $($D join-token -q worker) $ADDRESS:2377
        mkdir -p shop/files backups; echo x >shop/files/x")?;
    let service = |volume| json!({"image": BASE, "pull_policy": "never", "restart": "always", "environment": ["A=1"], "volumes": [volume]});
    let file = json!({"services": {"db": service("db:/data"), "web": service("./files:/data")}, "volumes": {"db": {}}});
    std::fs::write(arena.work().join("shop/compose.yml"), file.to_string())?;
    // A project with folders is deployed on its own host.
    let time = |rounds, title: &str, line: &str| {
        let script = format!("cd {work}/shop; {line}");
        arena.race_with(SIZE, Rounds(&[Who::Own], rounds, 0), &[(title, &|side| side.host.exec(&["sh", "-ec", &script])?.text().map(drop))])
    };
    time(1, "backup-target create", &format!("rswarm backup-target create --node n1 --image localhost:1/restic spare {work}/backups"))?;
    time(1, "up", "rswarm up -q")?;
    time(1, "up --backup, the first backup", "rswarm up -q --backup spare")?;
    for line in ["status", "doctor", "stack history shop", "audit", "stack data shop", "stack ls", "volume ls --cluster", "compose ps",
        "up --dry-run", "up -q", "volume backups shop_db", "stack key shop", "stack allow --max-cpus 64 pr-*"]
    {
        // A finding is no failure.
        time(5, line, &format!("rswarm {line} || test $? -gt 7"))?;
    }
    arena.race_with(SIZE, Rounds(&[Who::Own], 5, 0), &[("dashboard, first data", &dashboard)])?;
    time(3, BACKUP, "rswarm stack backup -q shop")?;
    time(3, RESTORE, "rswarm stack restore -q shop")?;
    time(1, "stack move", "rswarm stack move -q shop n3")?;
    time(1, "stack move, back", "rswarm stack move -q shop n1")?;
    time(1, "up, a changed setting", "sed -i s/A=1/A=2/g compose.yml; rswarm up -q")?;
    time(1, "stack rollback", "rswarm stack rollback -q shop")?;
    time(1, "down", "rswarm down")
}

/// Starts `rswarm ui`, and waits for the overview's data, without a browser.
fn dashboard(side: Side<'_>) -> Result<()> {
    let mut command = side.shell("exec $D ui --no-open --listen 127.0.0.1:0 2>&1")?;
    let mut server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let shown = await_overview(&mut server);
    server.kill().and_then(|()| server.wait())?;
    shown
}

fn await_overview(server: &mut Child) -> Result<()> {
    let mut lines = BufReader::new(server.stdout.as_mut().context("the server has no output")?).lines();
    let link = lines.find_map(|line| Some(line.ok()?.split_once("http://")?.1.trim().to_owned())).context("no link")?;
    let (address, code) = link.split_once("/#link=").context("a link without a code")?;
    let ask = |request: &str, rest: &str| {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(
            format!("{request} HTTP/1.1\r\nHost: {address}\r\nOrigin: http://{address}\r\n{rest}").as_bytes(),
        )?;
        anyhow::Ok(stream)
    };
    let body = json!({"code": code}).to_string();
    let rest = format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let answer = read_past(&mut ask("POST /api/session", &rest)?, "\"secret\":\"")?;
    let secret = answer.split('"').next().unwrap_or_default();
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==";
    let mut socket =
        ask("GET /api/socket", &format!("{upgrade}\r\nSec-WebSocket-Protocol: rswarm, secret.{secret}\r\n\r\n"))?;
    read_past(&mut socket, "\r\n\r\n")?;
    // One text frame, whose mask is 0.
    let show = br#"{"type":"show","url":"/"}"#;
    socket.write_all(&[&[0x81, 0x80 | u8::try_from(show.len())?, 0, 0, 0, 0][..], show].concat())?;
    read_past(&mut socket, "\"n1\"").map(drop)
}

/// Reads until a text has arrived, and returns what has arrived behind it.
fn read_past(stream: &mut TcpStream, wanted: &str) -> Result<String> {
    let (mut text, mut buffer) = (String::new(), vec![0; 1 << 16]);
    loop {
        if let Some((_, rest)) = text.split_once(wanted) {
            return Ok(rest.to_owned());
        }
        let length = stream.read(&mut buffer)?;
        ensure!(length > 0, "the dashboard has closed the connection: {text}");
        text += &String::from_utf8_lossy(&buffer[..length]);
    }
}
