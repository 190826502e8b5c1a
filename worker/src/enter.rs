//! Connects a client to a container of this node, either directly or through a manager.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb::enter_message::{End, Message, Nothing, Started};
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::{EnterFailure, PublishedPorts};
use rswarm_api::{Wire, pb};
use rswarm_runtime::{
    AttachOrder, EnterOrder, Entered, ExecError, ExecOrder, Inward, Outward, Runtime, WindowSize, WriteOrder,
};
use rswarm_types::TaskId;
use rswarm_types::assignment::AssignedTask;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;

use crate::agent::CallError;
use crate::host::Host;
use crate::look;
use crate::worker::Worker;

/// Maximum number of messages that wait for the client, each with up to 64 KiB.
pub const ENTER_QUEUE: usize = 4;
/// Size in bytes of the pieces in which images and layers are sent.
pub const PIECE_BYTES: usize = 256 << 10;

/// Returns the exit code of a command as soon as it has exited, even if its client has disconnected before. Returns
/// `None` if there was no command, or if the exit code is unknown.
pub type Ending = BoxFuture<'static, Option<i32>>;

pub(crate) fn no_ending() -> Ending {
    std::future::ready(None).boxed()
}

/// A connection to a client, in both directions.
pub struct Caller {
    /// Messages from the client. The stream ends when the client disconnects.
    pub says: BoxStream<'static, pb::EnterMessage>,
    pub hears: mpsc::Sender<pb::EnterMessage>,
}

/// A request from the build of another node, which a manager has allowed.
pub struct BuildOrder {
    pub what: What,
    pub caller: Caller,
}

impl Caller {
    /// Sends everything from a reader as output, and ends the connection.
    pub async fn send(mut self, mut content: impl AsyncRead + Unpin) {
        let send = async {
            loop {
                let mut piece = Vec::with_capacity(PIECE_BYTES);
                match content.read_buf(&mut piece).await {
                    Ok(0) => return Some(End::default()),
                    Ok(_) if !tell(&self.hears, Message::Output(piece.into())).await => return None,
                    Ok(_) => {}
                    Err(error) => return Some(End { error: error.to_string(), ..End::default() }),
                }
            }
        };
        let ended = tokio::select! {
            ended = send => ended,
            // The client has disconnected.
            () = async { while self.says.next().await.is_some() {} } => None,
        };
        if let Some(end) = ended {
            self.end(end).await;
        }
    }

    /// Ends the connection with an error.
    pub async fn refuse(self, failure: EnterFailure, error: String) {
        self.end(End { code: 0, error, failure: failure.into() }).await;
    }

    /// Sends the last message, and waits until the client disconnects. If this end disconnected first, messages that
    /// are on their way would be lost.
    pub async fn end(self, end: End) {
        let Self { mut says, hears } = self;
        // Ignore errors: the client may have disconnected.
        let _ = tell(&hears, Message::End(end)).await;
        drop(hears);
        while says.next().await.is_some() {}
    }

    /// Returns the client's order, which is its first message.
    pub async fn order(&mut self) -> Option<pb::EnterOrder> {
        match self.says.next().await?.message {
            Some(Message::Order(order)) => Some(order),
            _ => None,
        }
    }
}

/// Sends a message to the client. Returns `false` if the client has disconnected.
pub async fn tell(hears: &mpsc::Sender<pb::EnterMessage>, message: Message) -> bool {
    hears.send(pb::EnterMessage { message: Some(message) }).await.is_ok()
}

impl Worker {
    /// Carries out a client's order for a container, until it is finished or the client disconnects.
    ///
    /// # Cancel safety
    /// The container's input stays open. Drop the future when the daemon stops.
    pub async fn enter(&self, id: TaskId, order: pb::EnterOrder, caller: Caller) {
        // A container with `--rm` is not removed while a client is connected.
        let _held = self.hold(id);
        let changed = match &order.what {
            Some(what) => self.change(id, what).await,
            None => None,
        };
        match changed {
            None => match self.lay_out(id, &order).await {
                Ok(()) => self.serve(id, order, caller).await,
                Err((failure, why)) => caller.refuse(failure, why).await,
            },
            Some(Ok(ports)) => {
                if tell(&caller.hears, Message::Ports(PublishedPorts { ports: ports.to_pb() })).await {
                    caller.end(End::default()).await;
                }
            }
            Some(Err(error)) => caller.refuse(refusal(&error), error.to_string()).await,
        }
    }

    /// Carries out an order for the processes or files of a container, and publishes Docker's events for it.
    async fn serve(&self, id: TaskId, order: pb::EnterOrder, caller: Caller) {
        let command = match &order.what {
            Some(What::Exec(exec)) => self.publish_command(id, exec).await,
            _ => None,
        };
        let lists_processes = matches!(order.what, Some(What::Processes(_)));
        let ending = self.inner.host.enter(id, order, caller).await;
        if let Some(command) = command {
            let worker = self.clone();
            let publishing = async move {
                if let Some(code) = ending.await {
                    let attributes = [("execID", command), ("exitCode", code.to_string())];
                    worker.publish(id, "exec_die", attributes.map(|(key, value)| (key.to_owned(), value)).into()).await;
                }
            };
            let publishing = self.inner.stop.clone().run_until_cancelled_owned(publishing).map(drop);
            self.inner.tasks.spawn(publishing.boxed());
        } else if lists_processes && ending.await.is_some() {
            self.publish(id, "top", BTreeMap::new()).await;
        }
    }

    /// Publishes that a command starts in a running container, and returns the command's id.
    async fn publish_command(&self, id: TaskId, exec: &pb::ExecOrder) -> Option<String> {
        let is_running = self.standing(id).await?.container.is_some_and(|container| container.is_running());
        let (program, arguments) = exec.argv.split_first().filter(|_| is_running)?;
        let command = match exec.id.as_str() {
            "" => new_command_id(&*self.inner.host),
            known => known.to_owned(),
        };
        let is_new = exec.id.is_empty().then_some("exec_create");
        for action in is_new.into_iter().chain(["exec_start"]) {
            // As in Docker, the action ends with a space if there are no arguments.
            let action = format!("{action}: {program} {}", arguments.join(" "));
            self.publish(id, &action, [("execID".to_owned(), command.clone())].into()).await;
        }
        Some(command)
    }

    /// Creates the files of a standalone container that was never started, if the client wants to read or write files.
    ///
    /// # Errors
    ///
    /// If the client wants anything else, because that needs a running container.
    async fn lay_out(&self, id: TaskId, order: &pb::EnterOrder) -> Result<(), (EnterFailure, String)> {
        let standing = self.standings().get(&id).filter(|standing| standing.record.runs == 0).cloned();
        let Some(record) = standing.map(|standing| standing.record) else { return Ok(()) };
        if !matches!(order.what, Some(What::ReadFiles(_) | What::WriteFiles(_))) {
            return Err((EnterFailure::NotRunning, format!("container {id} is not running")));
        }
        let (spec, host) = (record.spec, record.host);
        let made = self.inner.host.lay_out(&AssignedTask { id, spec, host, ..AssignedTask::default() }).await;
        made.map_err(|why| (EnterFailure::Other, why))
    }

    /// Serves a client that reaches this node through a manager. Ends after the manager has received everything.
    pub(crate) async fn answer(&self, mut caller: Caller) {
        let Some(order) = caller.order().await else { return };
        match order.what.clone().filter(|_| order.container.is_empty()) {
            Some(What::ReadBlob(part)) => return self.inner.host.give_part(part, caller).await,
            // This order comes from a client, and only managers may name a receiver.
            Some(What::ReadBaseImage(part)) => {
                return self.inner.host.give_part(pb::ReadBlobOrder { receiver: None, ..part }, caller).await;
            }
            Some(What::Repository(order)) => return self.inner.host.use_repository(order, caller).await,
            Some(what @ (What::FindImage(_) | What::KeepImage(_) | What::ResolveImage(_))) => {
                return match (self.inner.host.cluster_images(), what) {
                    (Some(images), What::FindImage(order)) => images.answer_find(order, caller).await,
                    (Some(images), What::KeepImage(order)) => images.answer_keep(order, caller).await,
                    (Some(images), What::ResolveImage(order)) => images.answer_resolve(order, caller).await,
                    _ => caller.refuse(EnterFailure::Other, "this host has no images".to_owned()).await,
                };
            }
            Some(What::ReceiveVolumes(order)) => return self.inner.host.offer_volumes(order, caller).await,
            Some(What::ListVolumes(order)) => return self.answer_volumes(order, caller).await,
            Some(what @ (What::Build(_) | What::ReadBuildCache(_) | What::Upkeep(_) | What::Project(_))) => {
                return self.inner.host.order_build(BuildOrder { what, caller }).await;
            }
            _ => {}
        }
        match order.container.parse() {
            Ok(id) => drop(self.inner.stop.run_until_cancelled(self.enter(id, order, caller)).await),
            Err(_) => caller.refuse(EnterFailure::NoContainer, format!("no such container: {}", order.container)).await,
        }
    }
}

/// Returns an id for a command in a container, in the form of Docker's `execID`.
pub(crate) fn new_command_id(host: &dyn Host) -> String {
    format!("{:016x}{:016x}{:016x}{:016x}", host.random(), host.random(), host.random(), host.random())
}

fn refusal(error: &CallError) -> EnterFailure {
    match error {
        CallError::NotFound(_) => EnterFailure::NoContainer,
        CallError::Conflict(_) | CallError::Running(_) => EnterFailure::NotRunning,
        CallError::NotExecutable(_) => EnterFailure::NotExecutable,
        CallError::Invalid(_) => EnterFailure::Invalid,
        CallError::Unreachable(_) | CallError::Disk(_) => EnterFailure::Other,
    }
}

/// Carries out an order in a container of this runtime.
pub(crate) async fn serve(runtime: &Runtime, id: TaskId, order: pb::EnterOrder, caller: Caller) -> Ending {
    let name = id.to_string();
    // Only clients that send a command id want to know when a detached command exits. Others, such as `rswarm exec`,
    // wait until the connection is closed, so close it as soon as the command has started.
    let ends_at_start = matches!(&order.what, Some(What::Exec(exec)) if exec.is_detached && exec.id.is_empty());
    let entered = match order.what.ok_or_else(|| "nothing was asked for".to_owned()).and_then(question_of) {
        Err(why) => {
            caller.refuse(EnterFailure::Invalid, why).await;
            return no_ending();
        }
        Ok(Question::Processes(args)) => {
            let is_shown = look::processes(runtime, id, args, caller).await;
            return std::future::ready(is_shown.then_some(0)).boxed();
        }
        Ok(Question::Usage) => {
            look::usage(runtime, id, caller).await;
            return no_ending();
        }
        Ok(Question::Way(order)) => runtime.enter(&name, &order).await,
    };
    match entered {
        Ok(entered) => carry(entered, caller, ends_at_start).await,
        Err(error) => {
            caller.refuse(failure(&error), error.to_string()).await;
            no_ending()
        }
    }
}

/// Forwards messages between a client and an operation in a container until one side ends. With `ends_at_start`, the
/// client only learns that the command has started.
async fn carry(entered: Entered, caller: Caller, ends_at_start: bool) -> Ending {
    let Entered { mut inward, mut outward } = entered;
    let Caller { mut says, hears } = caller;
    let mut code = None;
    // Returns whether the client detaches, so that the command continues.
    let speak = async {
        let mut is_heard = true;
        while let Some(message) = says.next().await {
            let Some(message) = inward_of(message) else { continue };
            if is_heard {
                // A command that has exited accepts no more input, but its last output may still be on its way.
                is_heard = inward.send(&message).await.is_ok();
            }
            if message == Inward::Leave {
                return true;
            }
        }
        // Close the input, so that the command does not wait for more.
        let _ = inward.send(&Inward::InputEnd).await;
        false
    };
    let hear = async {
        loop {
            let (message, is_last) = match outward.next().await {
                Ok(Some(message)) => {
                    let is_last = match &message {
                        Outward::Started { .. } => ends_at_start,
                        Outward::Ended(ended) => {
                            code = Some(*ended);
                            true
                        }
                        _ => false,
                    };
                    (outward_of(&message), is_last)
                }
                Ok(None) => return,
                Err(error) => {
                    let (error, failure) = (error.to_string(), failure(&error).into());
                    (Message::End(End { code: 0, error, failure }), true)
                }
            };
            if !tell(&hears, message).await || is_last {
                return;
            }
        }
    };
    let is_left = tokio::select! {
        () = hear => None,
        is_left = speak => Some(is_left),
    };
    // Closing this side ends the command, unless the client has detached from it.
    drop(inward);
    if is_left != Some(false) {
        if is_left.is_some() {
            tell(&hears, Message::End(End::default())).await;
        }
        // All messages have been sent. The client receives them before it disconnects.
        drop(hears);
        while says.next().await.is_some() {}
    }
    let ending = async move {
        while code.is_none() {
            match outward.next().await {
                Ok(Some(Outward::Ended(ended))) => code = Some(ended),
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => return None,
            }
        }
        code
    };
    ending.boxed()
}

fn window(size: pb::WindowSize) -> WindowSize {
    let number = |value: u32| u16::try_from(value).unwrap_or(u16::MAX);
    WindowSize { rows: number(size.rows), columns: number(size.columns) }
}

/// A client's order. Each variant is carried out in a different way.
enum Question {
    Way(EnterOrder),
    Processes(Vec<String>),
    Usage,
}

fn question_of(what: What) -> Result<Question, String> {
    Ok(Question::Way(match what {
        What::Ports(_) | What::Event(_) | What::Pause(_) | What::Rename(_) | What::Update(_) | What::NewUpdate(_) => {
            return Err("this order does not concern the processes or files in a container".to_owned());
        }
        What::Repository(_) => return Err("a request about backups must not name a container".to_owned()),
        What::Project(_) => return Err("a request about a project must not name a container".to_owned()),
        What::Processes(pb::ProcessesOrder { ps_args }) => return Ok(Question::Processes(ps_args)),
        What::Usage(pb::UsageOrder {}) => return Ok(Question::Usage),
        What::ReadBlob(_) | What::FindImage(_) | What::KeepImage(_) | What::ResolveImage(_) | What::Upkeep(_) => {
            return Err("a request about an image must not name a container".to_owned());
        }
        What::Build(_) | What::ReadBuildCache(_) | What::ReadBaseImage(_) => {
            return Err("a request about builds must name a node, not a container".to_owned());
        }
        What::ListVolumes(_) | What::ReceiveVolumes(_) => {
            return Err("a request about volumes must not name a container".to_owned());
        }
        What::Exec(exec) => {
            if exec.argv.first().is_none_or(String::is_empty) {
                return Err("no command specified".to_owned());
            }
            let given = |text: String| Some(text).filter(|text| !text.is_empty());
            EnterOrder::Run(ExecOrder {
                argv: exec.argv,
                env: exec.env,
                user: given(exec.user),
                dir: given(exec.dir),
                terminal: exec.tty.then(|| window(exec.window.unwrap_or_default())),
                has_input: exec.has_input,
                is_privileged: exec.is_privileged,
                is_detached: exec.is_detached,
            })
        }
        What::Attach(pb::AttachOrder { has_input, closes_input, window: size }) => {
            EnterOrder::Attach(AttachOrder { has_input, closes_input, window: size.map(window) })
        }
        What::ReadFiles(pb::ReadFilesOrder { path, follows }) => EnterOrder::ReadFiles { path, follows },
        What::WriteFiles(pb::WriteFilesOrder { path, keeps_owner, is_whole, replaces_folders, is_for_user }) => {
            EnterOrder::WriteFiles(WriteOrder { path, keeps_owner, is_whole, replaces_folders, is_for_user })
        }
        What::Connect(pb::ConnectOrder { port }) => {
            EnterOrder::Connect { port: u16::try_from(port).map_err(|_| "invalid port; must be 1-65535")? }
        }
    }))
}

fn inward_of(message: pb::EnterMessage) -> Option<Inward> {
    Some(match message.message? {
        Message::Input(bytes) => Inward::Input(bytes.into()),
        Message::InputEnd(Nothing {}) => Inward::InputEnd,
        Message::Window(size) => Inward::Window(window(size)),
        Message::Signal(number) => Inward::Signal(i32::try_from(number).ok()?),
        Message::Leave(Nothing {}) => Inward::Leave,
        _ => return None,
    })
}

fn outward_of(message: &Outward) -> Message {
    match message {
        Outward::Started { tty } => Message::Started(Started { tty: *tty }),
        Outward::Output(bytes) => Message::Output(bytes.clone().into()),
        Outward::Errors(bytes) => Message::Errors(bytes.clone().into()),
        Outward::Ended(code) => Message::End(End { code: *code, ..End::default() }),
    }
}

fn failure(error: &ExecError) -> EnterFailure {
    match error {
        ExecError::NotFound(_) => EnterFailure::NoContainer,
        ExecError::NotRunning(_) => EnterFailure::NotRunning,
        ExecError::CommandNotFound(_) => EnterFailure::CommandNotFound,
        ExecError::CommandNotExecutable(_) => EnterFailure::NotExecutable,
        ExecError::Other(_) => EnterFailure::Other,
    }
}
