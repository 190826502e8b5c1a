//! Measures changes per second. Each client waits for an answer before its next change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::task::JoinSet;

use crate::{cpu_time, values};

/// Numbers of simultaneous clients.
pub const CLIENTS: [usize; 3] = [1, 64, 256];
/// Size of the written values.
pub const VALUE_BYTES: usize = 1024;
const WARM_UP: Duration = Duration::from_secs(2);
const WINDOW: Duration = Duration::from_secs(1);
/// Time in which the open requests end after a window, and in which the clients reach their pace before the next.
const RAMP: Duration = Duration::from_millis(250);
const WINDOWS: usize = 7;

/// State that all clients of a run share.
#[derive(Clone, Default)]
pub struct Meter {
    written: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
    /// Locked for writing during the turns of other systems.
    gate: Arc<tokio::sync::RwLock<()>>,
}

impl Meter {
    /// Counts a change. Returns whether the client should continue.
    pub async fn count(&self) -> bool {
        self.written.fetch_add(1, Ordering::Relaxed);
        drop(self.gate.read().await);
        !self.is_over.load(Ordering::Relaxed)
    }
}

/// Prints the rate of changes in several time windows, and the CPU time that the processes `members` need for each.
pub async fn measure(who: &str, members: &[u32], mut clients: JoinSet<Result<()>>, meter: Meter) -> Result<()> {
    let count = clients.len();
    tokio::time::sleep(WARM_UP).await;
    let spent = || members.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration>>();
    let (mut rates, mut costs) = (Vec::new(), Vec::new());
    for _ in 0..WINDOWS {
        let closed = meter.gate.write().await;
        tokio::time::sleep(RAMP).await;
        crate::turn()?;
        drop(closed);
        tokio::time::sleep(RAMP).await;
        let (began, before) = (Instant::now(), meter.written.load(Ordering::Relaxed));
        let spent_before = spent()?;
        tokio::time::sleep(WINDOW).await;
        let written = meter.written.load(Ordering::Relaxed) - before;
        rates.push(written as f64 / began.elapsed().as_secs_f64());
        costs.push((spent()? - spent_before).as_secs_f64() * 1e6 / written as f64);
    }
    meter.is_over.store(true, Ordering::Relaxed);
    while let Some(client) = clients.join_next().await {
        client??;
    }
    eprintln!("{who}: {count} clients: {rates:.0?}");
    values(&format!("writes-{count}"), who, "/s", rates.into_iter());
    values(&format!("writes-{count}-cpu"), who, "us", costs.into_iter());
    Ok(())
}
