//! Sends the leader's heartbeats.
//!
//! The engine's own heartbeat timer would wake up an idle leader at other moments than its other regular work.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use crate::handle::Engine;
use crate::in_step::in_step;
use crate::pace::stretch;
use crate::status::until_own_vote;

/// Sends heartbeats whenever this member is the leader. Returns when the engine has ended.
pub(crate) async fn keep(engine: Engine) {
    let heartbeat = Duration::from_millis(engine.config().heartbeat_interval);
    let mut server = engine.server_metrics();
    loop {
        let leads = server.borrow_watched().state == ServerState::Leader;
        if leads {
            if engine.trigger().heartbeat().await.is_err() {
                return;
            }
            tokio::time::sleep(in_step(stretch(heartbeat))).await;
        } else {
            until_own_vote(&engine).await;
            if server.changed().await.is_err() {
                return;
            }
        }
    }
}
