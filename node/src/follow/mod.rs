//! On the leader: polls the repositories that stacks follow, and the registries of services with `--auto-update`.

mod git;
mod images;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_manager::consensus::Consensus;
use rswarm_types::follow::DEPLOY_TIME_MAX;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::daemon::Daemon;

/// Time between two looks at the state.
const LOOK: Duration = Duration::from_secs(1);
/// Longest wait after a poll that failed, also for stacks that only have a webhook.
const RETRY: Duration = Duration::from_secs(60);
/// Maximum number of repositories that are polled or deployed at once.
const AT_ONCE: usize = 8;
/// Size of the end of a program's output that is kept, in bytes.
const OUTPUT_BYTES_MAX: usize = 4_096;

pub async fn run(daemon: Arc<Daemon>, stop: CancellationToken) {
    let leader = || daemon.membership.view().manager().map(|own| own.core().consensus.clone()).filter(Consensus::leads);
    let terms = async {
        loop {
            sleep(rswarm_manager::in_step(LOOK)).await;
            let Some(consensus) = leader() else { continue };
            let term = async {
                while leader().is_some_and(|now| crate::manager_role::is_same_run(&now, &consensus)) {
                    sleep(rswarm_manager::in_step(LOOK)).await;
                }
            };
            tokio::select! {
                () = term => {}
                () = repositories(&daemon, &consensus).boxed() => {}
                () = images::follow(&daemon, &consensus).boxed() => {}
            }
        }
    };
    let _: Option<()> = stop.run_until_cancelled(terms).await;
}

async fn repositories(daemon: &Daemon, consensus: &Consensus) {
    let (mut polled, mut busy, mut polls) =
        (BTreeMap::<String, Instant>::new(), BTreeSet::new(), FuturesUnordered::new());
    loop {
        let mut all: Vec<_> =
            consensus.peek(|now| now.state.follows().filter(|follow| follow.pause.is_empty()).cloned().collect());
        polled.retain(|stack, _| all.iter().any(|follow| follow.stack == *stack));
        all.sort_by_key(|follow| polled.get(&follow.stack).copied());
        for follow in all {
            let periods = [
                (!follow.spec.every.is_zero(), follow.spec.every),
                (!follow.poll_error.is_empty(), RETRY),
                (follow.asked > follow.answered || follow.attempt.is_some(), LOOK / 2),
            ];
            let is_due = polled
                .get(&follow.stack)
                .is_none_or(|at| periods.iter().any(|(applies, period)| *applies && at.elapsed() >= *period));
            if is_due && polls.len() < AT_ONCE && busy.insert(follow.stack.clone()) {
                polls.push(async move {
                    git::poll(daemon, consensus, &follow).await;
                    follow.stack.clone()
                });
            }
        }
        tokio::select! {
            () = sleep(rswarm_manager::in_step(LOOK)) => {}
            Some(stack) = polls.next() => {
                busy.remove(&stack);
                polled.insert(stack, Instant::now());
            }
        }
    }
}

/// Returns whether two errors have the same cause. Their numbers, such as times, differ in each attempt.
fn is_same_error(one: &str, other: &str) -> bool {
    let words = |text: &str| {
        text.split([' ', '/']).filter(|word| !word.contains(|c: char| c.is_ascii_digit())).collect::<String>()
    };
    words(one) == words(other)
}

/// Runs rswarm's command line on this node. Returns its exit code, and the end of its messages.
async fn command_line(daemon: &Daemon, arguments: &[String], token: Option<&str>) -> Result<(i32, String), String> {
    let mut command = Command::new("/proc/self/exe");
    let host = format!("unix://{}", daemon.settings.run_dir.join("rswarm.sock").display());
    command
        .arg0("rswarm")
        .args(arguments)
        .env_clear()
        .envs([("RSWARM_HOST", host.as_str()), ("HOME", "/nonexistent")])
        .envs(token.map(|token| ("RSWARM_TOKEN", token)));
    let running = async {
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut said = Vec::new();
        while let Some(messages) = &mut child.stderr
            && messages.read_buf(&mut said).await? > 0
        {
            said.drain(..said.len().saturating_sub(OUTPUT_BYTES_MAX));
        }
        let status = child.wait().await?;
        // SIGTERM comes with a shutdown. Other signals, as from a lack of memory, would come again.
        let signal =
            std::os::unix::process::ExitStatusExt::signal(&status).filter(|signal| *signal != nix::libc::SIGTERM);
        let code = status
            .code()
            .or(signal.map(|signal| 128 + signal))
            .ok_or_else(|| std::io::Error::other(status.to_string()))?;
        Ok((code, String::from_utf8_lossy(&said).trim().to_owned()))
    };
    match timeout(DEPLOY_TIME_MAX, running).await {
        Ok(ended) => ended.map_err(|error: std::io::Error| format!("rswarm did not finish: {error}")),
        Err(_) => Ok((1, format!("it took more than {} minutes", DEPLOY_TIME_MAX.as_secs() / 60))),
    }
}
