//! Deploys a commit in a process of its own, whose root is the checkout.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;

use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::pb::commit_outcome::Outcome as Answer;
use rswarm_stack::source::FOLDER;
use rswarm_types::follow::DEPLOY_TIME_MAX;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::daemon::Daemon;

/// Size of the end of a program's output that is kept, in bytes.
const OUTPUT_BYTES_MAX: usize = 4_096;
/// Size of the end of a plan that is kept, in bytes.
const PLAN_BYTES_MAX: usize = 64 << 10;

pub enum Outcome {
    /// A dry run has printed its plan.
    Deployed {
        notes: String,
        printed: String,
    },
    /// The commit is not to blame for this error.
    Retry(String),
    Refused(String),
}

/// Carries out an order with the rights of a token.
pub async fn deploy(daemon: &Daemon, order: &pb::CommitOrder, token: &str) -> Outcome {
    match timeout(DEPLOY_TIME_MAX, run(daemon, order, token)).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(error)) => Outcome::Retry(format!("rswarm did not finish: {error}")),
        Err(_) => Outcome::Refused(format!("it took more than {} minutes", DEPLOY_TIME_MAX.as_secs() / 60)),
    }
}

async fn run(daemon: &Daemon, order: &pb::CommitOrder, token: &str) -> io::Result<Outcome> {
    let (own, theirs) = std::os::unix::net::UnixStream::pair()?;
    own.set_nonblocking(true)?;
    let host = format!("unix://{}", daemon.settings.run_dir.join("rswarm.sock").display());
    let mut child = Command::new("/proc/self/exe")
        .arg0("rswarm")
        .args(["stack", "deploy-commit"])
        .env_clear()
        .envs([("RSWARM_HOST", host.as_str()), ("RSWARM_TOKEN", token), ("HOME", "/nonexistent")])
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let (answer, said, printed) = tokio::try_join!(
        exchange(UnixStream::from_std(own)?, order),
        end_of(child.stderr.take(), OUTPUT_BYTES_MAX),
        end_of(child.stdout.take(), PLAN_BYTES_MAX)
    )?;
    let (status, in_project) = (child.wait().await?, |text: String| text.replace(&format!("{FOLDER}/"), ""));
    Ok(match answer {
        Some(Answer::Deployed(_)) => Outcome::Deployed { notes: in_project(said), printed },
        Some(Answer::Retry(why)) => Outcome::Retry(in_project(why)),
        Some(Answer::Refused(_)) if !said.is_empty() => Outcome::Refused(in_project(said)),
        // SIGTERM comes with a shutdown. Other signals, as from a lack of memory, would come again.
        None if status.signal() == Some(nix::libc::SIGTERM) => Outcome::Retry("its deploy was stopped".into()),
        _ => Outcome::Refused(format!("{said}\nthe deploy ended with {status}").trim_start().to_owned()),
    })
}

/// Sends the order, and returns the answer. A process that has crashed gives none.
async fn exchange(mut socket: UnixStream, order: &pb::CommitOrder) -> io::Result<Option<Answer>> {
    socket.write_all(&order.encode_to_vec()).await?;
    socket.shutdown().await?;
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).await?;
    Ok(pb::CommitOutcome::decode(&bytes[..])?.outcome)
}

/// Reads a pipe to its end, and returns the last `bytes_max` of it.
async fn end_of(pipe: Option<impl AsyncRead + Unpin>, bytes_max: usize) -> io::Result<String> {
    let (Some(mut pipe), mut bytes) = (pipe, Vec::new()) else { return Ok(String::new()) };
    let mut is_cut = false;
    while pipe.read_buf(&mut bytes).await? > 0 {
        is_cut |= bytes.drain(..bytes.len().saturating_sub(bytes_max)).len() > 0;
    }
    Ok(format!("{}{}", if is_cut { "…" } else { "" }, String::from_utf8_lossy(&bytes).trim()))
}
