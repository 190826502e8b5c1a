//! Sends short Raft messages to another manager over a single stream. Separate calls would use several times as much
//! CPU time on both sides.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::FutureExt as _;
use rswarm_api::pb;
use rswarm_api::pb::managers_client::ManagersClient;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

/// The reply to a message, or the reason why the stream ended first.
type Answered = Result<Bytes, Status>;

/// The message stream to one manager. Clones share it.
#[derive(Clone)]
pub struct Line {
    turns: mpsc::UnboundedSender<pb::RaftTurn>,
    waiting: Arc<Mutex<Waiting>>,
}

/// Callers that wait for a reply, by message number.
#[derive(Default)]
struct Waiting {
    last: u64,
    callers: BTreeMap<u64, oneshot::Sender<Answered>>,
    is_over: bool,
}

impl Line {
    /// Opens the stream. A new task in `tasks` serves it until the connection is lost.
    pub fn open(client: ManagersClient<Channel>, tasks: &mut JoinSet<()>) -> Self {
        let (turns, sent) = mpsc::unbounded_channel();
        let waiting = Arc::<Mutex<Waiting>>::default();
        tasks.spawn(carry(client, sent, Arc::clone(&waiting)).boxed());
        Self { turns, waiting }
    }

    pub fn is_over(&self) -> bool {
        lock(&self.waiting).is_over
    }

    /// Sends a message and waits for the reply.
    pub async fn ask(&self, body: Bytes) -> Answered {
        let over = || Status::unavailable("the connection was closed");
        let answer = {
            let mut waiting = lock(&self.waiting);
            if waiting.is_over {
                return Err(over());
            }
            waiting.last += 1;
            let (caller, answer) = oneshot::channel();
            let number = waiting.last;
            waiting.callers.insert(number, caller);
            // If the stream has ended, `carry` notifies all waiting callers.
            let _ = self.turns.send(pb::RaftTurn { number, body });
            answer
        };
        answer.await.unwrap_or_else(|_| Err(over()))
    }
}

async fn carry(
    mut client: ManagersClient<Channel>,
    sent: mpsc::UnboundedReceiver<pb::RaftTurn>,
    waiting: Arc<Mutex<Waiting>>,
) {
    let pass = async {
        let mut answers = client.raft_stream(UnboundedReceiverStream::new(sent)).await?.into_inner();
        while let Some(pb::RaftTurn { number, body }) = answers.message().await? {
            let caller = lock(&waiting).callers.remove(&number);
            // Sending fails if the caller has stopped waiting.
            let _ = caller.map(|caller| caller.send(Ok(body)));
        }
        Ok(())
    };
    let why = pass.await.err().unwrap_or_else(|| Status::unavailable("the other manager stopped"));
    let callers = {
        let mut waiting = lock(&waiting);
        waiting.is_over = true;
        std::mem::take(&mut waiting.callers)
    };
    for caller in callers.into_values() {
        let _ = caller.send(Err(why.clone()));
    }
}

fn lock(waiting: &Mutex<Waiting>) -> MutexGuard<'_, Waiting> {
    waiting.lock().unwrap_or_else(PoisonError::into_inner)
}
