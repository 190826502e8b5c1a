//! Polls one repository, and deploys a new commit.

use std::time::Duration;

use rswarm_api::{Wire as _, pb};
use rswarm_build::CheckoutError;
use rswarm_client::token;
use rswarm_manager::cluster::consensus::Consensus;
use rswarm_stack::source::FOLDER;
use rswarm_types::access::audit::printable;
use rswarm_types::command::Body;
use rswarm_types::follow::{Attempt, Follow, FollowReport, short_commit};
use rswarm_types::{TokenId, backoff};
use tokio::time::{Instant, timeout};

use super::confined::{self, Outcome};
use crate::daemon::Daemon;

/// Maximum times to learn the newest commit, and to fetch it.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
const FETCH_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between attempts of one commit doubles from the first value to the second. That suits an image which CI
/// is still building. After [`QUICK_ATTEMPTS`], the third value applies.
const PAUSES: [Duration; 3] = [Duration::from_secs(5), Duration::from_secs(60), Duration::from_secs(600)];
const QUICK_ATTEMPTS: u32 = 30;
/// Number of fetches of one commit that may exceed [`FETCH_TIMEOUT`]. The commit is then too large for the link.
const TIMEOUTS_MAX: u32 = 3;

/// The leader's attempts to deploy the newest commit.
#[derive(Default)]
pub struct Retries {
    commit: String,
    attempts: u32,
    timeouts: u32,
    next: Option<Instant>,
}

impl Retries {
    /// Counts an attempt, unless it is too early for one. A user or a webhook never waits.
    fn begin(&mut self, commit: &str, is_asked: bool) -> bool {
        if is_asked || self.commit != commit {
            *self = Self { commit: commit.to_owned(), ..Self::default() };
        }
        if self.next.is_some_and(|next| Instant::now() < next) {
            return false;
        }
        let [first, quick, slow] = PAUSES;
        let pause = if self.attempts < QUICK_ATTEMPTS { backoff::nth(first, self.attempts, quick) } else { slow };
        (self.attempts, self.next) = (self.attempts.saturating_add(1), Some(Instant::now() + pause));
        true
    }
}

/// Writes to the log only if there is a new commit, an open request, or a change between reachable and unreachable.
pub async fn poll(daemon: &Daemon, consensus: &Consensus, follow: &Follow, retries: &mut Retries) {
    let mut report = FollowReport { stack: follow.stack.clone(), version: follow.version, ..FollowReport::default() };
    let mut news = consensus.watch();
    let is_overtaken = |now: &rswarm_manager::Snapshot| {
        now.state.follow(&follow.stack).is_none_or(|now| now.version != follow.version)
    };
    let result = tokio::select! {
        result = deploy(daemon, consensus, follow, retries, &mut report) => result,
        _ = news.wait_for(is_overtaken) => return,
    };
    (report.answered, report.poll_error) =
        (follow.asked, printable(&result.err().unwrap_or_default().replace(['\r', '\n'], " ")));
    let is_news = report.attempt.is_some()
        || follow.attempt.is_some()
        || follow.asked > follow.answered
        || !report.reference.is_empty()
        || !super::is_same_error(&report.poll_error, &follow.poll_error);
    if is_news && let Err(error) = consensus.propose_own(Body::ReportFollow(Box::new(report))).await {
        tracing::warn!(stack = follow.stack, %error, "cannot record the poll of a repository");
    }
}

/// Returns an error if the next poll must try again. A refusal of the commit goes into the report.
async fn deploy(
    daemon: &Daemon,
    consensus: &Consensus,
    follow: &Follow,
    retries: &mut Retries,
    report: &mut FollowReport,
) -> Result<(), String> {
    let (spec, wall) = (&follow.spec, consensus.wall());
    let secret = |name| consensus.peek(|now| now.state.secret_of_follow(follow, name, wall)).map_err(text);
    let credentials = secret(&spec.webhook).and_then(|_| secret(&spec.credentials))?;
    let repository = daemon
        .builder
        .repository(&spec.url, &String::from_utf8_lossy(&credentials), &follow.host_keys)
        .map_err(text)?;
    let head =
        timeout(POLL_TIMEOUT, repository.head(&follow.reference)).await.map_err(|_| "the server does not answer")??;
    if head.reference != follow.reference {
        report.reference.clone_from(&head.reference);
    }
    if !follow.wants(&head.commit) {
        return Ok(());
    }
    if !retries.begin(&head.commit, follow.asked > follow.answered || follow.attempt.is_some()) {
        return Err(follow.poll_error.clone());
    }
    let fetched = timeout(FETCH_TIMEOUT, repository.check_out(&head, FOLDER)).await;
    retries.timeouts += u32::from(fetched.is_err());
    let (commit, folder) = match fetched {
        Ok(Ok((commit, folder))) => (commit, Ok(folder)),
        Ok(Err(lasting @ CheckoutError::TooLarge)) => (head.commit, Err(text(lasting))),
        Ok(Err(passing)) => return Err(text(passing)),
        Err(_) if retries.timeouts < TIMEOUTS_MAX => return Err("fetching it takes too long".into()),
        Err(_) => (head.commit, Err(format!("fetching it has taken too long {TIMEOUTS_MAX} times"))),
    };
    if !follow.wants(&commit) {
        return Ok(());
    }
    let shown = short_commit(&commit).to_owned();
    let (secret, attempt) =
        (token::generate().map_err(text)?, Some(Attempt { commit, token: TokenId(consensus.environment().random()) }));
    let (token_hash, host_keys) = (Some(token::hash(&secret)), repository.host_keys().map_err(text)?);
    let begin = FollowReport { attempt: attempt.clone(), token_hash, host_keys, ..report.clone() };
    consensus.propose_own(Body::ReportFollow(Box::new(begin))).await.map_err(text)?;
    report.attempt = attempt;
    let folder = match folder {
        Ok(folder) => folder,
        Err(lasting) => {
            report.refusal = lasting;
            return Ok(());
        }
    };
    let order = pb::CommitOrder {
        follow: Some(follow.to_pb()),
        has_consent: consensus.peek(|now| now.state.has_commit_consent(follow)),
        root: repository.root().display().to_string(),
        folder: folder.display().to_string(),
    };
    match confined::deploy(daemon, &order, &secret).await {
        Outcome::Deployed { notes, printed } if follow.is_dry_run() => {
            format!("Commit {shown}:\n{printed}\n{notes}").trim_end().clone_into(&mut report.plan);
        }
        Outcome::Deployed { notes, .. } => report.notes = notes,
        Outcome::Retry(why) => return Err(format!("commit {shown} will be tried again: {why}")),
        Outcome::Refused(why) => report.refusal = why,
    }
    Ok(())
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_commit_is_tried_less_and_less_often_unless_somebody_asks() {
        let (mut retries, mut tried) = (Retries::default(), Vec::new());
        for second in 0..200 {
            tried.extend(retries.begin("a", false).then_some(second));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(tried, [0, 5, 15, 35, 75, 135, 195]);
        assert!(retries.begin("a", true) && retries.begin("b", false));
    }
}
