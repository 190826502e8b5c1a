//! Polls one repository, and deploys a new commit with `rswarm stack deploy`.

use std::time::Duration;

use rswarm_client::token;
use rswarm_manager::consensus::Consensus;
use rswarm_stack::source::FOLDER;
use rswarm_types::TokenId;
use rswarm_types::access::audit::printable;
use rswarm_types::command::Body;
use rswarm_types::follow::{Attempt, Follow, FollowReport};
use tokio::time::timeout;

use crate::daemon::Daemon;

/// Maximum times to learn the newest commit, and to fetch it.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
const FETCH_TIMEOUT: Duration = Duration::from_secs(300);
/// Exit codes of a deploy that reached no leader, or got no answer. The commit is not to blame.
const INTERRUPTED: [i32; 2] = [5, 6];

/// Writes to the log only if there is a new commit, an open request, or a change between reachable and unreachable.
pub async fn poll(daemon: &Daemon, consensus: &Consensus, follow: &Follow) {
    let mut report = FollowReport { stack: follow.stack.clone(), version: follow.version, ..FollowReport::default() };
    let mut news = consensus.watch();
    let is_overtaken = |now: &rswarm_manager::Snapshot| {
        now.state.follow(&follow.stack).is_none_or(|now| now.version != follow.version)
    };
    let result = tokio::select! {
        result = deploy(daemon, consensus, follow, &mut report) => result,
        _ = news.wait_for(is_overtaken) => return,
    };
    (report.answered, report.poll_error) =
        (follow.asked, printable(&result.err().unwrap_or_default().replace(['\r', '\n'], " ")));
    let is_news = report.attempt.is_some()
        || follow.attempt.is_some()
        || follow.asked > follow.answered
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
    report: &mut FollowReport,
) -> Result<(), String> {
    let (spec, wall) = (&follow.spec, consensus.wall());
    let secret = |name| consensus.peek(|now| now.state.secret_of_follow(follow, name, wall)).map_err(text);
    let credentials = secret(&spec.webhook).and_then(|_| secret(&spec.credentials))?;
    let repository = daemon
        .builder
        .repository(&spec.url, &String::from_utf8_lossy(&credentials), &follow.host_keys)
        .map_err(text)?;
    if !follow.wants(&timeout(POLL_TIMEOUT, repository.head()).await.map_err(|_| "the server does not answer")??) {
        return Ok(());
    }
    let (commit, folder) =
        timeout(FETCH_TIMEOUT, repository.check_out(FOLDER)).await.map_err(|_| "fetching it takes too long")??;
    if !follow.wants(&commit) {
        return Ok(());
    }
    let (secret, attempt) =
        (token::generate().map_err(text)?, Some(Attempt { commit, token: TokenId(consensus.environment().random()) }));
    let (token_hash, host_keys) = (Some(token::hash(&secret)), repository.host_keys().map_err(text)?);
    let begin = FollowReport { attempt: attempt.clone(), token_hash, host_keys, ..report.clone() };
    consensus.propose_own(Body::ReportFollow(Box::new(begin))).await.map_err(text)?;
    report.attempt = attempt;
    let mut arguments = ["stack", "deploy", "--detach", "--quiet", "--rollback-on-failure"].map(str::to_owned).to_vec();
    arguments.extend([repository.root(), &folder].map(|path| format!("--checkout={}", path.display())));
    for (flag, values) in [("compose-file", &spec.files), ("env-file", &spec.env_files), ("profile", &spec.profiles)] {
        arguments.extend(values.iter().map(|value| format!("--{flag}={value}")));
    }
    arguments.extend(spec.flags.iter().map(|option| option.flag().to_owned()));
    if let Some(once) = &follow.once {
        // After an interrupted attempt, the branch may have a commit that the user has not seen.
        if follow.attempt.is_none() {
            arguments.extend(once.accept_data.iter().map(|path| format!("--accept-data={path}")));
        }
        arguments.extend((!once.backup.is_empty()).then(|| format!("--backup={}", once.backup)));
    }
    arguments.extend(["--".into(), follow.stack.clone()]);
    let (code, said) = super::command_line(daemon, &arguments, Some(&secret)).await?;
    match said.replace(&format!("{FOLDER}/"), "") {
        said if code == 0 => report.notes = said,
        said if INTERRUPTED.contains(&code) => {
            return Err(format!("the deploy was interrupted: {}", said.lines().last().unwrap_or_default()));
        }
        said if said.is_empty() => report.refusal = format!("the deploy ended with code {code}"),
        said => report.refusal = said,
    }
    Ok(())
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
