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
use rswarm_manager::follow::awaits_migration;
use rswarm_types::follow::{DEPLOY_TIME_MAX, Follow};
use tokio::io::{AsyncRead, AsyncReadExt as _};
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
/// Size of the end of a plan that is kept, in bytes.
const PLAN_BYTES_MAX: usize = 64 << 10;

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
    let mut retries = BTreeMap::<String, git::Retries>::new();
    loop {
        let mut all: Vec<_> =
            consensus.peek(|now| now.state.follows().filter(|follow| follow.pause.is_empty()).cloned().collect());
        polled.retain(|stack, _| all.iter().any(|follow| follow.stack == *stack));
        retries.retain(|stack, _| polled.contains_key(stack));
        let wall = consensus.wall();
        all.retain(|follow| !consensus.peek(|now| awaits_migration(&now.state, follow, wall)));
        all.sort_by_key(|follow| polled.get(&follow.stack).copied());
        for follow in all {
            let since = polled.get(&follow.stack).map(Instant::elapsed);
            if is_due(&follow, since) && polls.len() < AT_ONCE && busy.insert(follow.stack.clone()) {
                let mut own = retries.remove(&follow.stack).unwrap_or_default();
                polls.push(async move {
                    git::poll(daemon, consensus, &follow, &mut own).await;
                    (follow.stack.clone(), own)
                });
            }
        }
        tokio::select! {
            () = sleep(rswarm_manager::in_step(LOOK)) => {}
            Some((stack, own)) = polls.next() => {
                retries.insert(stack.clone(), own);
                busy.remove(&stack);
                polled.insert(stack, Instant::now());
            }
        }
    }
}

/// Returns whether to poll a repository now. `since` is the time since this leader's last poll, if it has made one.
fn is_due(follow: &Follow, since: Option<Duration>) -> bool {
    let periods = [
        (!follow.spec.every.is_zero(), follow.spec.every),
        (!follow.poll_error.is_empty(), RETRY),
        (follow.asked > follow.answered || follow.attempt.is_some(), LOOK / 2),
    ];
    periods.into_iter().any(|(applies, period)| applies && since.is_none_or(|since| since >= period))
}

/// Returns whether two errors have the same cause. Their numbers, such as times, differ in each attempt.
fn is_same_error(one: &str, other: &str) -> bool {
    let words = |text: &str| {
        text.split([' ', '/']).filter(|word| !word.contains(|c: char| c.is_ascii_digit())).collect::<String>()
    };
    words(one) == words(other)
}

/// The result of a command.
struct Ended {
    code: i32,
    /// The end of its messages, and the end of its output.
    said: String,
    printed: String,
}

/// Reads a pipe to its end, and returns the last `bytes_max` of it.
async fn end_of(pipe: Option<impl AsyncRead + Unpin>, bytes_max: usize) -> std::io::Result<String> {
    let (Some(mut pipe), mut bytes) = (pipe, Vec::new()) else { return Ok(String::new()) };
    let mut is_cut = false;
    while pipe.read_buf(&mut bytes).await? > 0 {
        is_cut |= bytes.drain(..bytes.len().saturating_sub(bytes_max)).len() > 0;
    }
    Ok(format!("{}{}", if is_cut { "…" } else { "" }, String::from_utf8_lossy(&bytes).trim()))
}

/// Runs rswarm's command line on this node, with these further variables.
async fn command_line(
    daemon: &Daemon,
    arguments: &[String],
    variables: Vec<(String, String)>,
) -> Result<Ended, String> {
    let mut command = Command::new("/proc/self/exe");
    let host = format!("unix://{}", daemon.settings.run_dir.join("rswarm.sock").display());
    command
        .arg0("rswarm")
        .args(arguments)
        .env_clear()
        .envs([("RSWARM_HOST", host.as_str()), ("HOME", "/nonexistent")])
        .envs(variables);
    let running = async {
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        let (said, printed) = tokio::try_join!(
            end_of(child.stderr.take(), OUTPUT_BYTES_MAX),
            end_of(child.stdout.take(), PLAN_BYTES_MAX)
        )?;
        let status = child.wait().await?;
        // SIGTERM comes with a shutdown. Other signals, as from a lack of memory, would come again.
        let signal =
            std::os::unix::process::ExitStatusExt::signal(&status).filter(|signal| *signal != nix::libc::SIGTERM);
        let code = status
            .code()
            .or(signal.map(|signal| 128 + signal))
            .ok_or_else(|| std::io::Error::other(status.to_string()))?;
        Ok(Ended { code, said, printed })
    };
    match timeout(DEPLOY_TIME_MAX, running).await {
        Ok(ended) => ended.map_err(|error: std::io::Error| format!("rswarm did not finish: {error}")),
        Err(_) => {
            let said = format!("it took more than {} minutes", DEPLOY_TIME_MAX.as_secs() / 60);
            Ok(Ended { code: 1, said, printed: String::new() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_fetches_a_stack_without_polls_only_on_request() {
        let mut follow = Follow::default();
        assert!(!is_due(&follow, None));
        assert!(is_due(&Follow { asked: 1, ..follow.clone() }, None));
        follow.spec.every = Duration::from_secs(10);
        assert!(is_due(&follow, None) && !is_due(&follow, Some(LOOK)));
    }
}
