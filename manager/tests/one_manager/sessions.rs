//! Opens many sessions at once over TLS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::session::{CloseReason, Down, Open, Up};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;

use super::{described, join, listen, start_with_credentials};

/// Opens a session, sends three heartbeats and closes it. Returns the manager's messages, or `None` if it was busy.
async fn visit(worker: &Credentials, manager: SocketAddr) -> Option<Vec<Down>> {
    let received = Arc::new(AtomicU64::new(0));
    let channel = worker.session_channel(manager, Arc::clone(&received));
    let mut client = pb::dispatcher_client::DispatcherClient::new(channel);
    let (node, description) = (worker.identity().node, described(FEATURE_LEVEL));
    let open = Open { node, boot_id: "boot".into(), description, ..Open::default() };
    let (up, receiver) = mpsc::channel(4);
    for message in [Up::Open(Box::new(open)), Up::Heartbeat, Up::Heartbeat, Up::Heartbeat] {
        up.send(message.to_pb()).await.unwrap();
    }
    drop(up);
    let mut down = client.session(ReceiverStream::new(receiver)).await.ok()?.into_inner();
    let mut messages = Vec::new();
    while let Some(message) = down.message().await.unwrap() {
        messages.push(Down::from_pb(message).unwrap());
    }
    assert!(received.load(Ordering::Relaxed) > 0);
    let is_busy = matches!(messages[..], [Down::Closed { reason: CloseReason::Stale, .. }]);
    (!is_busy).then_some(messages)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crowd_gets_in_and_gets_answers_to_heartbeats() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens, credentials) = start_with_credentials(folder.path()).await;
    let tasks = TaskTracker::new();
    let address = listen(&manager, &credentials, &tasks).await;
    let workers = join_all((0..40).map(|_| join(&manager, &tokens))).await;
    let visits = workers.iter().map(|worker| async move {
        let messages = loop {
            if let Some(messages) = visit(worker, address).await {
                break messages;
            }
        };
        let answers = messages.iter().filter(|message| **message == Down::Heartbeat { size_factor: 1 }).count();
        let opened = messages.iter().find_map(|message| match message {
            Down::Opened { size_factor, .. } => Some(*size_factor),
            _ => None,
        });
        assert_eq!((opened, answers), (Some(1), 3), "{messages:?}");
    });
    tokio::time::timeout(Duration::from_secs(60), join_all(visits)).await.unwrap();
    manager.stop().await;
}
