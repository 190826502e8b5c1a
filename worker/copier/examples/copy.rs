//! Runs one transfer between two local folders, and prints what it cost.
//!
//! `copy draft|paused|still VOLUME STATE COPY [compress]` freezes nothing, so nothing may write meanwhile. The
//! shell script in `MEASURE_BEFORE`, if any, runs between the drafts and the last pass.

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use rswarm_copier::{Kind, Order, Pause, Volume, receive, send};
use tokio::process::Command;

struct Nobody;

impl Pause for Nobody {
    async fn freeze(&mut self, _: Duration) -> Result<(), String> {
        Ok(())
    }

    async fn thaw(&mut self) -> Result<(), String> {
        Ok(())
    }

    async fn before_last_pass(&mut self) -> Result<(), String> {
        let Ok(script) = std::env::var("MEASURE_BEFORE") else { return Ok(()) };
        let status =
            Command::new("sh").args(["-e", "-c", &script]).status().await.map_err(|error| error.to_string())?;
        if status.success() { Ok(()) } else { Err(format!("MEASURE_BEFORE ended with {status}")) }
    }

    async fn after_last_pass(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn label(&mut self) -> Vec<u8> {
        Vec::new()
    }
}

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let usage = "usage: copy draft|paused|still VOLUME STATE COPY [compress]";
    let (kind, volume, state, copy, rest) = match &args[..] {
        [end] if end == "end" => return Ok(rswarm_copier::main()),
        [kind, volume, state, copy, rest @ ..] if rest.is_empty() || rest == ["compress"] => {
            (kind, volume, state, copy, rest)
        }
        _ => return Err(usage.into()),
    };
    let kind = match kind.as_str() {
        "draft" => Kind::Draft,
        "paused" => Kind::Paused { max_pause: Duration::from_secs(600) },
        "still" => Kind::Still,
        _ => return Err(usage.into()),
    };
    let volumes =
        vec![Volume { name: "volume".to_owned(), folder: volume.into(), metadata: Vec::new(), except: Vec::new() }];
    let order = Order { volumes, state: state.into(), kind, limit_bytes_per_s: None, is_compressed: !rest.is_empty() };
    let this = std::env::current_exe()?;
    let program = || {
        let mut command = Command::new(&this);
        command.arg("end");
        command
    };
    let (began, (near, far), mut nobody) = (Instant::now(), tokio::io::duplex(256 << 10), Nobody);
    let (sent, received) = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        tokio::join!(send(program(), &order, near, &mut nobody, |_| {}), receive(program(), Path::new(copy), far))
    });
    let (sent, _) = (sent?, received?);
    let times = [
        ("total", began.elapsed()),
        ("last_pass", sent.last_pass),
        ("pause", sent.pause),
        ("pause_cpu", sent.pause_cpu),
    ];
    for (name, time) in times {
        eprintln!("{name}_s {:.6}", time.as_secs_f64());
    }
    eprintln!("passes {}\nsent_bytes {}\ntotal_bytes {}", sent.passes, sent.sent_bytes, sent.total_bytes);
    Ok(ExitCode::SUCCESS)
}
