//! State between the requests of one command: clients that wait to be attached, and commands in containers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_api::pb;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// A client holds this from the start of a container until it has the container's output.
pub type Attaching = mpsc::Sender<()>;

/// Maximum number of stored `exec` commands. The oldest finished one is removed first.
const EXECS_MAX: usize = 4_096;
/// Maximum number of stored commands for each token, whose holder must not be able to use up the daemon's memory.
const TOKEN_EXECS_MAX: usize = 128;
/// Time after its last use for which the state of a token is kept.
const TOKEN_IDLE_MAX: Duration = Duration::from_secs(3_600);

/// An `exec` command and its result.
#[derive(Clone, Debug, Default)]
pub struct Exec {
    /// Id of the container.
    pub container: String,
    pub order: pb::ExecOrder,
    pub stdout: bool,
    pub stderr: bool,
    /// Detach keys; empty means Docker's default.
    pub keys: String,
    pub is_started: bool,
    /// Exit code, or `None` if the command is running or was not started.
    pub code: Option<i32>,
    /// Sender for changes of the terminal's size.
    pub sender: Option<mpsc::Sender<pb::EnterMessage>>,
}

#[derive(Default)]
struct Known {
    /// Containers that a client is starting. The sender is dropped when the start has ended.
    starting: BTreeMap<String, watch::Receiver<()>>,
    /// Clients that attached to a container before its start.
    waiting: BTreeMap<String, Vec<oneshot::Sender<Attaching>>>,
    execs: BTreeMap<String, Exec>,
    /// Ids of the commands in `execs`, oldest first.
    order: Vec<String>,
    is_of_token: bool,
}

#[derive(Default)]
pub struct Sessions(Mutex<Known>);

/// Sessions with the time of their last use, by the token's hash.
type ByToken = BTreeMap<[u8; 32], (Arc<Sessions>, Instant)>;

/// Separate sessions for each token, so that no client can start, read or displace the commands of another one.
#[derive(Default)]
pub struct TokenSessions(Mutex<ByToken>);

impl TokenSessions {
    /// Returns the sessions of a valid token.
    pub fn sessions(&self, hash: [u8; 32]) -> Arc<Sessions> {
        let (mut all, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        let new = || (Arc::new(Sessions(Mutex::new(Known { is_of_token: true, ..Known::default() }))), now);
        let own = Arc::clone(&all.entry(hash).or_insert_with(new).0);
        all.retain(|_, (sessions, used)| {
            // Requests and running commands hold a reference.
            if Arc::strong_count(sessions) > 1 {
                *used = now;
            }
            now.duration_since(*used) < TOKEN_IDLE_MAX
        });
        own
    }
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, Known> {
        // Every change is a single operation, so the data is consistent even after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks a container as starting until the result is dropped.
    #[must_use]
    pub fn starting(&self, container: &str) -> watch::Sender<()> {
        let (sender, receiver) = watch::channel(());
        let mut known = self.lock();
        known.starting.retain(|_, other| other.has_changed().is_ok());
        known.starting.insert(container.to_owned(), receiver);
        sender
    }

    /// Waits until no start of the container is in progress.
    pub async fn await_start(&self, container: &str) {
        let Some(mut start) = self.lock().starting.get(container).cloned() else { return };
        // Nothing is ever sent, so this fails when the sender is dropped.
        let _ = start.changed().await;
    }

    /// Returns a receiver that is notified when the container was started. The sender is dropped if the start fails.
    pub fn wait(&self, container: &str) -> oneshot::Receiver<Attaching> {
        let (sender, receiver) = oneshot::channel();
        let mut known = self.lock();
        known.waiting.retain(|_, clients| {
            clients.retain(|client| !client.is_closed());
            !clients.is_empty()
        });
        known.waiting.entry(container.to_owned()).or_default().push(sender);
        receiver
    }

    /// Returns the clients that are still waiting for a container.
    pub fn take_waiting(&self, container: &str) -> Vec<oneshot::Sender<Attaching>> {
        let waiting = self.lock().waiting.remove(container).unwrap_or_default();
        waiting.into_iter().filter(|waiter| !waiter.is_closed()).collect()
    }

    /// Removes all state of a container.
    pub fn forget(&self, container: &str) {
        self.lock().waiting.remove(container);
    }

    pub fn add(&self, id: String, exec: Exec) {
        let mut known = self.lock();
        let most = if known.is_of_token { TOKEN_EXECS_MAX } else { EXECS_MAX };
        if known.order.len() >= most {
            let ended = known.order.iter().position(|id| known.execs.get(id).is_none_or(|exec| exec.code.is_some()));
            let oldest = known.order.remove(ended.unwrap_or(0));
            known.execs.remove(&oldest);
        }
        known.order.push(id.clone());
        known.execs.insert(id, exec);
    }

    /// Returns a command by its id.
    pub fn exec(&self, id: &str) -> Option<Exec> {
        self.lock().execs.get(id).cloned()
    }

    pub fn change(&self, id: &str, change: impl FnOnce(&mut Exec)) {
        self.lock().execs.get_mut(id).map(change);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn requests_wait_for_the_start_of_their_own_container() {
        let sessions = Sessions::default();
        let start = sessions.starting("a");
        assert_eq!(["a", "b"].map(|id| sessions.await_start(id).now_or_never()), [None, Some(())]);
        drop(start);
        assert_eq!(sessions.await_start("a").now_or_never(), Some(()));
    }

    #[test]
    fn the_oldest_finished_exec_is_forgotten_first() {
        let sessions = Sessions::default();
        for n in 0..EXECS_MAX {
            sessions.add(n.to_string(), Exec { code: (n == 7).then_some(0), ..Exec::default() });
        }
        sessions.add("new".into(), Exec::default());
        assert!(sessions.exec("7").is_none() && sessions.exec("0").is_some() && sessions.exec("new").is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_sees_only_its_own_execs_until_it_is_idle_for_long() {
        let tokens = TokenSessions::default();
        tokens.sessions([1; 32]).add("idle".into(), Exec::default());
        let running = tokens.sessions([2; 32]);
        running.add("running".into(), Exec::default());
        assert!(running.exec("idle").is_none() && tokens.sessions([1; 32]).exec("idle").is_some());
        tokio::time::advance(TOKEN_IDLE_MAX).await;
        tokens.sessions([3; 32]);
        assert!(tokens.sessions([1; 32]).exec("idle").is_none());
        assert!(tokens.sessions([2; 32]).exec("running").is_some());
    }

    #[test]
    fn a_disconnected_client_stops_waiting_for_its_container() {
        let sessions = Sessions::default();
        let gone = sessions.wait("a");
        drop(gone);
        let _stays = sessions.wait("a");
        assert_eq!(sessions.take_waiting("a").len(), 1);
        assert!(sessions.take_waiting("a").is_empty());
    }
}
