//! Learns from a node's edge processes which services need a task.

use std::path::PathBuf;

use futures::stream::{self, BoxStream, StreamExt as _};
use rswarm_types::ServiceId;
use tokio::time::sleep;

use super::Supervisor;
use super::link::ask_once;
use crate::control::{self, Request, Response};
use crate::limits::WAKE_PERIOD;

/// The edge processes of a node at one moment. A replaced process can still hold requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Processes(Vec<PathBuf>);

impl Supervisor {
    pub fn processes(&self) -> Processes {
        Processes(self.links.iter().map(|link| control::socket(&self.launch.run_dir, link.number)).collect())
    }
}

impl Processes {
    /// Returns the services for which the processes hold requests, as soon as they do. The stream never ends. Dropping
    /// it loses nothing for long, because a process repeats its question.
    pub fn wakes(&self) -> BoxStream<'static, Vec<ServiceId>> {
        let of_process = |socket: &PathBuf| stream::repeat(socket.clone()).then(next_wakes).boxed();
        let all: Vec<_> = self.0.iter().map(of_process).collect();
        stream::select_all(all).chain(stream::pending()).boxed()
    }
}

/// Waits on a connection of its own, so that the supervisor can use its one meanwhile.
async fn next_wakes(socket: PathBuf) -> Vec<ServiceId> {
    loop {
        match ask_once(&socket, &Request::Wakes).await {
            Ok(Some(Response::Wakes(ids))) => return ids.iter().filter_map(|id| id.parse().ok()).collect(),
            // The process has ended.
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot ask the edge which services it needs; retrying"),
        }
        sleep(WAKE_PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use rswarm_netd::protocol::{read_frame, write_frame};
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn ended_and_silent_processes_do_not_hold_up_the_others() {
        let folder = tempfile::tempdir().unwrap();
        let [ended, silent, busy] = ["ended", "silent", "busy"].map(|name| folder.path().join(name));
        let (_silent, listener) = (UnixListener::bind(&silent).unwrap(), UnixListener::bind(&busy).unwrap());
        let mut wakes = Processes(vec![ended, silent, busy]).wakes();
        for service in [ServiceId(7), ServiceId(8)] {
            let process = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let request: Option<Request> = read_frame(&mut stream).await.unwrap();
                assert!(matches!(request, Some(Request::Wakes)));
                write_frame(&mut stream, &Response::Wakes(vec![service.to_string()])).await.unwrap();
            };
            assert_eq!(tokio::join!(wakes.next(), process).0, Some(vec![service]));
        }
        assert!(futures::poll!(Processes::default().wakes().next()).is_pending());
    }
}
