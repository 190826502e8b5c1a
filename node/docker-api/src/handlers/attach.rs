//! Handles `attach` and `exec`, which connect the client to the streams of a container.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use http::header::{CONNECTION, CONTENT_TYPE, SEC_WEBSOCKET_ACCEPT, UPGRADE};
use http::{HeaderValue, StatusCode};
use rswarm_api::container::ContainerState;
use rswarm_api::pb;
use rswarm_api::pb::EnterFailure;
use rswarm_api::pb::enter_message::{End, Message, Nothing};
use rswarm_api::pb::enter_order::What;
use rswarm_client::{Daemon, Keys, message, new_request_id};
use rswarm_types::access::AccessRole;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::oneshot;

use super::containers::{details, facts, started_details};
use super::logs::{Kind, content_type, frame};
use super::websocket;
use crate::answer::{ApiError, Response, empty, json, ok};
use crate::container_call::{ContainerCall, Streams, refusal};
use crate::docker_json::container_id;
use crate::folded::field;
use crate::hijack::{Duplex, Hijacked, hijack};
use crate::json::{Json, Object};
use crate::request::{Request, typed};
use crate::server::Engine;
use crate::sessions::{Attaching, Exec};

/// Maximum size of a token's command with its variables. The command stays in memory after it has ended.
const TOKEN_EXEC_BYTES_MAX: usize = 256 << 10;

/// The connection to the client, which is available after the client has read the response.
struct Client {
    connection: Hijacked,
    is_websocket: bool,
}

impl Client {
    async fn ready(self) -> Option<Box<dyn Duplex>> {
        let connection = self.connection.await.ok()?;
        Some(if self.is_websocket { Box::new(websocket::streams(connection).await) } else { connection })
    }
}

/// Returns the response that precedes the streams, and the connection for them.
async fn take_over(asked: &mut Request, tty: bool) -> Result<(Response, Client), ApiError> {
    asked.skip_body().await?;
    // Some clients do not send an `Upgrade` header, but still expect a raw stream after the response.
    let is_upgrade = asked.headers.contains_key(UPGRADE);
    let accepted = websocket::accepted(&asked.headers);
    let is_websocket = accepted.is_some();
    let mut answer = empty(if is_upgrade { StatusCode::SWITCHING_PROTOCOLS } else { StatusCode::OK });
    let headers = answer.headers_mut();
    if is_upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static(if is_websocket { "websocket" } else { "tcp" }));
    }
    match accepted {
        Some(accepted) => headers.insert(SEC_WEBSOCKET_ACCEPT, accepted),
        // As in Docker, only clients that request an upgrade get the content type for multiplexed streams.
        None => headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type(asked, tty || !is_upgrade))),
    };
    let connection = hijack(&mut answer);
    Ok((answer, Client { connection, is_websocket }))
}

/// Handles `GET /containers/NAME/attach/ws`. Like [`attach`], but sends websocket messages without Docker's frames.
pub async fn attach_by_websocket(engine: &Engine, asked: Request, name: &str) -> Result<Response, ApiError> {
    match websocket::accepted(&asked.headers) {
        Some(_) => attach(engine, asked, name).await,
        None => Err(ApiError::invalid("not websocket protocol")),
    }
}

/// Attaches to a container, which may not be running yet: `docker run` attaches before it starts the container.
pub async fn attach(engine: &Engine, mut asked: Request, name: &str) -> Result<Response, ApiError> {
    let details = details(engine, name).await?;
    let refused = match details.state() {
        ContainerState::Paused => "paused, unpause the container before attach",
        ContainerState::Restarting => "restarting, wait until the container is running",
        _ => "",
    };
    if !refused.is_empty() {
        return Err(ApiError::conflict(format!("container {name} is {refused}")));
    }
    let (id, tty) = facts(&details);
    publish(&engine.daemon, &id, "attach", BTreeMap::new()).await;
    let is_framed = !tty && websocket::accepted(&asked.headers).is_none();
    let streams = Streams {
        stdin: asked.is("stdin"),
        stdout: asked.is("stdout"),
        stderr: asked.is("stderr"),
        is_framed,
        keys: keys(&asked, tty)?,
    };
    if !asked.is("stream") {
        let past = if asked.is("logs") { super::logs::past(engine, &asked, id, is_framed).await? } else { Vec::new() };
        return send_past(engine, &mut asked, tty, past).await;
    }
    let is_once = details.record.as_ref().is_some_and(|record| record.closes_input);
    let order = pb::AttachOrder { has_input: streams.stdin, window: None, closes_input: streams.stdin && is_once };
    let what = What::Attach(order);
    let call = match details.state() {
        ContainerState::Running => call_to_running(engine, &id, what.clone(), name).await?,
        _ => None,
    };
    let runs = details.record.map_or(0, |record| record.runs);
    let waiting = call.is_none().then(|| engine.sessions.wait(&id));
    // Earlier output. A container that was not started has none.
    let past = match asked.is("logs") && call.is_some() {
        true => super::logs::past(engine, &asked, id.clone(), is_framed).await?,
        false => Vec::new(),
    };
    let (answer, client) = take_over(&mut asked, tty).await?;
    let (daemon, stop) = (engine.daemon.clone(), engine.stop.clone());
    engine.tasks.spawn(
        stop.run_until_cancelled_owned(async move {
            let Some(mut client) = client.ready().await else { return };
            if client.write_all(&past).await.is_err() {
                return;
            }
            let call = match (call, waiting) {
                (None, Some(started)) => call_when_started(&daemon, id.clone(), runs, what, started).await,
                (call, _) => call,
            };
            if let Some(call) = call
                && call.carry(client, streams, |_| ()).await
            {
                publish(&daemon, &id, "detach", BTreeMap::new()).await;
            }
        })
        .boxed(),
    );
    Ok(answer)
}

/// Publishes an event of a container, and waits until the node has it.
async fn publish(daemon: &Daemon, container: &str, action: &str, attributes: BTreeMap<String, String>) {
    let order = pb::EventOrder { action: action.to_owned(), attributes };
    // Ignore errors: the container may have been removed in the meantime.
    if let Ok(mut call) = ContainerCall::open(daemon, container, What::Event(order)).await {
        while !matches!(call.next().await, Message::End(_)) {}
    }
}

/// Sends earlier output to the client and disconnects it.
async fn send_past(engine: &Engine, asked: &mut Request, tty: bool, past: Vec<u8>) -> Result<Response, ApiError> {
    let (answer, client) = take_over(asked, tty).await?;
    let sending = async move {
        if let Some(mut client) = client.ready().await {
            // Ignore errors: the client may have disconnected.
            let _ = client.write_all(&past).await;
            let _ = client.shutdown().await;
        }
    };
    engine.tasks.spawn(sending.boxed());
    Ok(answer)
}

/// Waits until a client starts the container, and then connects to it. `runs` is the number of its earlier runs.
/// Returns `None` if the container is removed, does not start, or has already exited.
async fn call_when_started(
    daemon: &Daemon,
    id: String,
    runs: u64,
    what: What,
    started: oneshot::Receiver<Attaching>,
) -> Option<ContainerCall> {
    let ended = pb::WaitContainerRequest { name: id.clone(), runs, is_any: true, ..Default::default() };
    let _attaching = tokio::select! {
        biased;
        // The container was removed or never started, so there is no output.
        told = started => told.ok()?,
        // Another client has started the container, and it has already exited.
        _ = daemon.node(ended, |mut c, r| async move { c.wait_container(r).await }) => return None,
    };
    match ContainerCall::open(daemon, &id, what).await {
        Ok(mut call) => call.started().await.is_ok().then_some(call),
        Err(error) => {
            tracing::debug!(error = error.text, "container exited before a client could attach");
            None
        }
    }
}

/// Returns the keys that detach the client from a terminal.
fn keys(asked: &Request, tty: bool) -> Result<Option<Keys>, ApiError> {
    let named = Some(asked.option("detachKeys")).filter(|text| !text.is_empty());
    let keys = Keys::read(named).map_err(|wrong| ApiError::invalid(format!("invalid detach keys {wrong}")))?;
    Ok(tty.then_some(keys))
}

/// Connects to the streams of a running container. Returns `None` if it has just exited.
async fn call_to_running(engine: &Engine, id: &str, what: What, name: &str) -> Result<Option<ContainerCall>, ApiError> {
    let mut call = ContainerCall::open(&engine.daemon, id, what).await?;
    match call.started().await {
        Ok(_) => Ok(Some(call)),
        Err(end) if end.failure == i32::from(EnterFailure::NotRunning) => Ok(None),
        Err(end) => Err(refusal(&end, name)),
    }
}

async fn begun(mut call: ContainerCall, name: &str) -> Result<ContainerCall, ApiError> {
    call.started().await.map_err(|end| refusal(&end, name))?;
    Ok(call)
}

fn window(asked: &Request) -> pb::WindowSize {
    let number = |key: &str| asked.option(key).parse().unwrap_or_default();
    pb::WindowSize { rows: number("h"), columns: number("w") }
}

/// Changes the size of a container's terminal.
pub async fn resize(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let (id, _) = facts(&details(engine, name).await?);
    let order = pb::AttachOrder { has_input: false, window: Some(window(asked)), closes_input: false };
    let call = begun(ContainerCall::open(&engine.daemon, &id, What::Attach(order)).await?, name).await?;
    // Ignore errors: the connection is no longer needed.
    let _ = call.sender().send(message(Message::Leave(Nothing {}))).await;
    Ok(empty(StatusCode::OK))
}

pub async fn create_exec(engine: &Engine, mut asked: Request, name: &str) -> Result<Response, ApiError> {
    let given: bollard_stubs::models::ExecConfig = asked.object().await?;
    let details = started_details(engine, name).await?;
    let (container, _) = facts(&details);
    // The manager decides when the command starts, but Docker's client does not show the reason for a refusal then.
    if engine.token.as_ref().is_some_and(|rights| rights.grants.iter().all(|grant| grant.role < AccessRole::Deployer)) {
        return Err(ApiError::new(StatusCode::FORBIDDEN, "running a command in a container needs the role deployer"));
    }
    if details.state() != ContainerState::Running {
        let text = if details.state() == ContainerState::Paused {
            "paused, unpause the container before exec"
        } else {
            "not running"
        };
        return Err(ApiError::conflict(format!("Container {} is {text}", container_id(&container))));
    }
    let argv = given.cmd.unwrap_or_default();
    if argv.is_empty() {
        return Err(ApiError::invalid("No exec command specified"));
    }
    let window = given.console_size.and_then(|size| match size[..] {
        [rows, columns] if rows > 0 => {
            let number = |number| u32::try_from(number).unwrap_or_default();
            Some(pb::WindowSize { rows: number(rows), columns: number(columns) })
        }
        _ => None,
    });
    let chance =
        || new_request_id().map(|id| id.0).map_err(|e| ApiError::internal(format!("cannot get random bytes: {e}")));
    let id = format!("{:032x}{:032x}", chance()?, chance()?);
    let order = pb::ExecOrder {
        id: id.clone(),
        argv,
        env: given.env.unwrap_or_default(),
        user: given.user.unwrap_or_default(),
        dir: given.working_dir.unwrap_or_default(),
        tty: given.tty.unwrap_or_default(),
        has_input: given.attach_stdin.unwrap_or_default(),
        is_privileged: given.privileged.unwrap_or_default(),
        is_detached: false,
        window,
    };
    let (stdout, stderr) = (given.attach_stdout.unwrap_or_default(), given.attach_stderr.unwrap_or_default());
    let keys = given.detach_keys.unwrap_or_default();
    if engine.token.is_some() && prost::Message::encoded_len(&order) + keys.len() > TOKEN_EXEC_BYTES_MAX {
        let text = format!("the command is too long: with a token, it may have up to {TOKEN_EXEC_BYTES_MAX} bytes");
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    if let Err(wrong) = Keys::read(Some(&keys)) {
        return Err(ApiError::invalid(format!("invalid detach keys {wrong}")));
    }
    let (program, arguments) = order.argv.split_first().map_or(("", &[][..]), |(first, rest)| (first.as_str(), rest));
    // Docker also has the space if there are no arguments.
    let action = format!("exec_create: {program} {}", arguments.join(" "));
    publish(&engine.daemon, &container, &action, [("execID".to_owned(), id.clone())].into()).await;
    engine.sessions.add(id.clone(), Exec { container, order, stdout, stderr, keys, ..Exec::default() });
    Ok(json(StatusCode::CREATED, &Json::from(Object::new().with("Id", id))))
}

fn exec_named(engine: &Engine, id: &str) -> Result<Exec, ApiError> {
    engine.sessions.exec(id).ok_or_else(|| ApiError::not_found(format!("No such exec instance: {id}")))
}

pub async fn start_exec(engine: &Engine, mut asked: Request, id: &str) -> Result<Response, ApiError> {
    let given = asked.value().await?;
    let is = |key: &str| field(&given, key).and_then(Value::as_bool).unwrap_or_default();
    let exec = exec_named(engine, id)?;
    if exec.is_started {
        return Err(ApiError::conflict(format!("Error: Exec command {id} has already run")));
    }
    let mut order = exec.order.clone();
    if let Some(size) = field(&given, "ConsoleSize").cloned().filter(|size| !size.is_null()) {
        order.window = match typed::<Vec<u32>>(size)?[..] {
            [rows, columns] if rows > 0 => Some(pb::WindowSize { rows, columns }),
            _ => None,
        };
    }
    order.is_detached = is("Detach");
    let is_detached = order.is_detached;
    let mut call = ContainerCall::open(&engine.daemon, &exec.container, What::Exec(order)).await?;
    engine.sessions.change(id, |exec| {
        exec.is_started = true;
        exec.sender = Some(call.sender());
    });
    let started = call.started().await;
    let (sessions, stop, id) = (std::sync::Arc::clone(&engine.sessions), engine.stop.clone(), id.to_owned());
    let (daemon, attributes) = (engine.daemon.clone(), BTreeMap::from([("execID".to_owned(), id.clone())]));
    let over = move |end: Option<&End>| {
        sessions.change(&id, |exec| (exec.code, exec.sender) = (Some(end.map_or(0, exit_code)), None));
    };
    if is_detached {
        if let Err(end) = started {
            over(Some(&end));
            return Err(refusal(&end, &exec.container));
        }
        let ending = async move {
            loop {
                if let Message::End(end) = call.next().await {
                    return over(Some(&end));
                }
            }
        };
        engine.tasks.spawn(stop.run_until_cancelled_owned(ending).boxed());
        return Ok(empty(StatusCode::OK));
    }
    // A client can request frames even for the output of a terminal.
    let is_framed = !is("Tty");
    let (answer, client) = take_over(&mut asked, !is_framed).await?;
    let named = Some(exec.keys.as_str()).filter(|text| !text.is_empty());
    let streams = Streams {
        stdin: exec.order.has_input,
        stdout: exec.stdout,
        stderr: exec.stderr,
        is_framed,
        // The keys were already checked when the command was created.
        keys: Keys::read(named).ok().filter(|_| exec.order.tty),
    };
    engine.tasks.spawn(
        stop.run_until_cancelled_owned(async move {
            match (started, client.ready().await) {
                (Ok(_), Some(client)) => {
                    if call.carry(client, streams, over).await {
                        publish(&daemon, &exec.container, "exec_detach", attributes).await;
                    }
                }
                (Ok(_), None) => over(None),
                (Err(end), client) => {
                    over(Some(&end));
                    if let Some(mut client) = client {
                        let text = format!("{}\r\n", end.error);
                        let text = if is_framed { frame(Kind::Stderr, text.as_bytes()) } else { text.into() };
                        // Ignore errors: the client may have disconnected.
                        let _ = client.write_all(&text).await;
                        let _ = client.shutdown().await;
                    }
                }
            }
        })
        .boxed(),
    );
    Ok(answer)
}

/// Returns Docker's exit code for a command that could not be started.
fn exit_code(end: &End) -> i32 {
    match EnterFailure::try_from(end.failure).unwrap_or(EnterFailure::Other) {
        EnterFailure::None => end.code,
        EnterFailure::CommandNotFound => 127,
        _ => 126,
    }
}

pub async fn resize_exec(engine: &Engine, asked: &Request, id: &str) -> Result<Response, ApiError> {
    let exec = exec_named(engine, id)?;
    if let Some(sender) = exec.sender {
        // Ignore errors: the command may have exited.
        let _ = sender.send(message(Message::Window(window(asked)))).await;
    }
    Ok(empty(StatusCode::OK))
}

pub async fn inspect_exec(engine: &Engine, id: &str) -> Result<Response, ApiError> {
    let exec = exec_named(engine, id)?;
    let (first, rest) = exec.order.argv.split_first().map_or(("", &[][..]), |(first, rest)| (first.as_str(), rest));
    let process = Object::new()
        .with("tty", exec.order.tty)
        .with("entrypoint", first)
        .with("arguments", rest)
        .with("privileged", exec.order.is_privileged)
        .with("user", &exec.order.user);
    Ok(ok(Object::new()
        .with("ID", id)
        .with("Running", exec.is_started && exec.code.is_none())
        .with("ExitCode", exec.code.map_or(Json::Null, |code| Json::from(i64::from(code))))
        .with("ProcessConfig", process)
        .with("OpenStdin", exec.order.has_input)
        .with("OpenStderr", exec.stderr)
        .with("OpenStdout", exec.stdout)
        .with("CanRemove", false)
        .with("ContainerID", container_id(&exec.container))
        .with("DetachKeys", "")
        .with("Pid", 0u64)))
}
