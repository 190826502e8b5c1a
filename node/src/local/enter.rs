//! Connects clients to processes in containers of this node.

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_worker::{Caller, ENTER_QUEUE};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::LocalApi;
use super::visitor::Visitor;
use super::watch::Watch;

pub(super) type EnterStream = BoxStream<'static, Result<pb::EnterMessage, Status>>;

impl LocalApi {
    pub(super) async fn enter_one(
        &self,
        visitor: &Visitor,
        mut says: Streaming<pb::EnterMessage>,
    ) -> Result<EnterStream, Status> {
        let Some(Message::Order(order)) = says.message().await?.and_then(|message| message.message) else {
            return Err(Status::invalid_argument("the first message must say what is wanted"));
        };
        let says = says.take_while(|said| std::future::ready(said.is_ok())).filter_map(async |said| said.ok()).boxed();
        if let Some(team) = visitor.team.clone() {
            let is_local = visitor.rights.is_admin() && self.standalone(&order.container).await.is_ok();
            if !is_local {
                // The manager knows the stack's rules, writes the audit log, and ends the stream with the token.
                let first = stream::once(std::future::ready(rswarm_client::message(Message::Order(order))));
                let entering = team.control().enter(first.chain(says));
                let heard = entering.await?.into_inner().map(move |message| {
                    let _connection = &team;
                    message
                });
                return Ok(heard.boxed());
            }
        }
        match journal_name(order.what.as_ref()) {
            Some(call) => visitor.admit(call, &[order.container.as_str()]).await?,
            None => visitor.needs_admin("enter")?,
        }
        let (worker, id) = self.container(&order.container).await?;
        let (hears, receiver) = mpsc::channel(ENTER_QUEUE);
        // The input has its own check, because a client that does not read the output would stop the other one.
        let caller = Caller { says: says.take_until(visitor.revoked()).boxed(), hears };
        let mut watch = Watch::new(&self.daemon, worker.clone(), id);
        // After an error, the client sees a stream without its last message.
        self.daemon.tasks.spawn(async move { watch.during(worker.enter(id, order, caller)).await }.boxed());
        Ok(visitor.while_permitted(ReceiverStream::new(receiver).map(Ok).boxed()))
    }
}

/// Returns the name of an order in the journal, or `None` if it only asks how the container is doing.
fn journal_name(what: Option<&What>) -> Option<&'static str> {
    Some(match what? {
        What::Usage(_) | What::Ports(_) | What::Processes(_) | What::Event(_) => return None,
        What::Exec(_) => "exec",
        What::Attach(_) => "attach",
        What::ReadFiles(_) => "read_files",
        What::WriteFiles(_) => "write_files",
        What::Connect(_) => "connect",
        _ => "enter",
    })
}
