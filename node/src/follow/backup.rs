//! Backs up a volume before an automatic update.

use rswarm_api::pb;
use rswarm_api::pb::change_volume_request::{Action, Plain};
use rswarm_manager::Snapshot;
use rswarm_manager::cluster::consensus::Consensus;
use rswarm_types::follow::DEPLOY_TIME_MAX;
use rswarm_types::volume::BackupResult;
use tokio::time::timeout;

use crate::daemon::Daemon;

/// Waits for a backup that begins after this call.
pub async fn back_up(daemon: &Daemon, consensus: &Consensus, volume: &str) -> Result<(), String> {
    let saving = async {
        let before = last_result(consensus, volume).await?;
        let api =
            rswarm_client::Daemon::new(rswarm_client::socket_channel(&daemon.settings.run_dir.join("rswarm.sock")));
        let action = Some(Action::Backup(Plain {}));
        let request = pb::ChangeVolumeRequest { name: volume.to_owned(), action, ..Default::default() };
        // The schedule may have just started a backup. The request then fails, and that one is new enough.
        let ask = || api.change(request.clone(), |mut c, r| c.change_volume(r));
        let mut asked = ask().await;
        for _ in 1..rswarm_client::STALE_TRIES {
            if asked.as_ref().is_err_and(|status| status.code() == tonic::Code::Aborted) {
                asked = ask().await;
            }
        }
        match last_result(consensus, volume).await?.filter(|last| Some(last) != before.as_ref()) {
            Some(last) if last.error.is_empty() => Ok(()),
            Some(last) => Err(last.error),
            None => {
                Err(asked.err().map_or_else(|| "it ended without a result".into(), |status| status.message().into()))
            }
        }
    };
    let late = |_| Err(format!("it took more than {} minutes", DEPLOY_TIME_MAX.as_secs() / 60));
    timeout(DEPLOY_TIME_MAX, saving).await.unwrap_or_else(late)
}

/// Returns the result of a volume's last backup, as soon as none runs.
async fn last_result(consensus: &Consensus, volume: &str) -> Result<Option<BackupResult>, String> {
    let mut news = consensus.watch();
    let is_idle = |now: &Snapshot| now.state.group_of_volume(volume).is_none_or(|group| group.backup.running.is_none());
    let now = news.wait_for(is_idle).await.map_err(|_| "the manager has stopped")?;
    Ok(now.state.group_of_volume(volume).and_then(|group| group.backup.last.clone()))
}
