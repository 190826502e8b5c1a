//! Finds the managers again if none of the known addresses works: by their host name, or with the help of the user. The
//! node keeps its membership and its containers.

use std::sync::Arc;
use std::time::Duration;

use rswarm_manager::cluster::trust::token;
use rswarm_worker::Worker;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::address;
use crate::daemon::Daemon;
use crate::membership::{Join, MembershipError};
use crate::view::Member;

/// Maximum time until a reachable manager accepts the node.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(20);
const LOOK: Duration = Duration::from_millis(20);
/// Interval between lookups while no manager is reachable.
const LOOK_UP: Duration = Duration::from_secs(2);

/// Looks for managers at other addresses while none of the known ones is reachable, until `stop` is cancelled. Every
/// node looks up the manager's host name again. A manager also tries its own address and those of managers that called
/// from a new address, because both sides need each other's address.
pub async fn look_up_managers(daemon: Arc<Daemon>, stop: CancellationToken) {
    while stop.run_until_cancelled(sleep(rswarm_manager::in_step(LOOK_UP))).await.is_some() {
        let view = daemon.membership.view();
        let Some(member) = view.member.as_ref().filter(|member| has_no_session(member)) else { continue };
        let mut others = Vec::new();
        if let Some((manager, _)) = &member.manager {
            let callers = manager.core().consensus.engine().moved();
            others.extend(callers.iter().filter_map(|address| address.parse().ok()).chain([member.file.advertise]));
        }
        let name = member.file.given.as_ref().map(|given| given.manager.as_str()).unwrap_or_default();
        if !name.is_empty() {
            others.extend(address::remote(name).await.unwrap_or_default());
        }
        member.worker.hear_of(&others);
    }
}

fn has_no_session(member: &Member) -> bool {
    member.worker.connected().is_none() && member.worker.removed().is_none()
}

/// Handles `join` on a node that is in a cluster but cannot reach its managers. If the token belongs to the same cluster,
/// the given address helps to find them.
///
/// # Errors
///
/// If the token belongs to another cluster, or no manager accepts the node there.
pub async fn find_again(daemon: &Daemon, join: &Join) -> Result<(), MembershipError> {
    let view = daemon.membership.view();
    let member = view.member.as_ref().ok_or(MembershipError::NotIn)?;
    if token::check_root(&join.token, &member.credentials.root_pem()).is_err() {
        return Err(MembershipError::AlreadyIn);
    }
    let there = address::remote(&join.remote).await?;
    // Forget the known managers, because `--force-new-cluster` or `backup restore` may have replaced their cluster.
    let known = member.worker.follow_anew(there);
    if let Err(why) = accepted(&member.worker).await {
        member.worker.follow(known);
        return Err(MembershipError::Refused(format!("{} does not take this node back: {why}", join.remote)));
    }
    Ok(())
}

/// Waits until a manager has accepted the session, or returns the reason if none does.
async fn accepted(worker: &Worker) -> Result<(), String> {
    let deadline = Instant::now() + ACCEPTED_WITHIN;
    while worker.connected().is_none() {
        if let Some(why) = worker.removed() {
            return Err(format!("{why}; leave first with: rswarm leave --force"));
        }
        if Instant::now() >= deadline {
            return Err(worker.trouble().unwrap_or_else(|| "no answer".into()));
        }
        sleep(LOOK).await;
    }
    Ok(())
}
