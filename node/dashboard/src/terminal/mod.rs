//! A terminal in a container, on the socket `/api/terminal`. `web/terminal.js` is the other end.

mod screen;

use std::collections::VecDeque;

use bytes::Bytes;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::{self, EnterFailure};
use rswarm_client::{ContainerStream, INPUT_BYTES};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Status};

use crate::Context;
use crate::calls::explain;
use crate::feed::too_slow;
use crate::limits::{FRAME_GAP, FRAME_ROW_GAP, TERMINAL_INPUT_BYTES_MAX, TERMINAL_SLICE, TRANSFER_TIMEOUT};
use crate::socket::Socket;
use screen::Screen;

/// The audit log has an entry for each attempt, so `sh` looks for `bash` itself.
const SHELLS: [&[&str]; 2] = [&["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"], &["bash"]];
const NO_SHELL: &str = "the image has no shell: neither bash nor sh can be started";
const BROKEN: &str = "the connection to the container broke";
/// Output between two looks at the clock. Two bytes can erase the whole screen.
const PIECE_BYTES: usize = 64;
/// Bytes that a waiting message costs in addition to its input.
const MESSAGE_COST: usize = 256;

/// The browser's first message.
#[derive(Deserialize)]
struct Open {
    container: String,
    columns: usize,
    rows: usize,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Order {
    Input { text: String },
    Paste { text: String },
    Resize { columns: usize, rows: usize },
}

/// Serves a socket whose user the server has checked. The server drops this future when the user's token ends.
///
/// The shell ends with the future, because its node hangs up when the stream to the container is dropped.
pub async fn serve(context: Context, mut socket: Socket) {
    let Ok(Some(first)) = timeout(TRANSFER_TIMEOUT, socket.receive()).await else { return };
    let Ok(Open { container, columns, rows }) = serde_json::from_value(first) else { return };
    let Some(mut screen) = Screen::new(columns, rows) else { return };
    let started = timeout(TRANSFER_TIMEOUT, start(&context, &container, window(&screen))).await;
    let ended = match started.unwrap_or_else(|_| Err(too_slow())) {
        Ok((shell, stream)) => run(&mut socket, &mut screen, shell, stream).await,
        Err(status) => Some(Err(explain(&status))),
    };
    let end = match ended {
        Some(Ok(code)) => json!({ "type": "end", "code": code, "error": null }),
        Some(Err(error)) => json!({ "type": "end", "code": null, "error": error }),
        None => return,
    };
    // Closing a socket with unread keys could discard the last messages, so the browser closes it.
    if socket.send(end).await.is_some() {
        let _ = timeout(TRANSFER_TIMEOUT, async { while socket.receive().await.is_some() {} }).await;
    }
}

/// Starts the first shell that the container has.
async fn start(
    context: &Context,
    container: &str,
    window: pb::WindowSize,
) -> Result<(&'static str, ContainerStream), Status> {
    for argv in SHELLS {
        let shell = argv[0];
        let what = What::Exec(pb::ExecOrder {
            argv: argv.iter().map(ToString::to_string).collect(),
            env: vec!["TERM=xterm-256color".to_owned()],
            tty: true,
            has_input: true,
            window: Some(window),
            ..Default::default()
        });
        // The managers come first, because they write the audit log. They do not know all standalone containers.
        let mut stream = match ContainerStream::open_in_cluster(&context.daemon, container, what.clone()).await {
            Err(status) if status.code() == Code::NotFound => {
                ContainerStream::open(&context.daemon, container, what).await?
            }
            opened => opened?,
        };
        match stream.next().await? {
            Some(Message::Started(_)) => return Ok((shell, stream)),
            Some(Message::End(end)) => match end.failure() {
                EnterFailure::CommandNotFound | EnterFailure::NotExecutable if end.error.contains(shell) => {}
                _ => return Err(Status::failed_precondition(end.error)),
            },
            _ => return Err(Status::unavailable(BROKEN)),
        }
    }
    Err(Status::failed_precondition(NO_SHELL))
}

/// Connects the browser to a shell. Returns its exit code or an error, or `None` if the browser is gone.
async fn run(
    socket: &mut Socket,
    screen: &mut Screen,
    shell: &str,
    mut stream: ContainerStream,
) -> Option<Result<i32, String>> {
    socket.send(json!({ "type": "started", "shell": shell })).await?;
    let sender = stream.sender.clone();
    let (mut input, mut output) = (Input::default(), Bytes::new());
    let (mut feed_at, mut frame_at) = (Instant::now(), Instant::now());
    let (mut is_changed, mut size) = (true, None);
    let ended = loop {
        tokio::select! {
            message = socket.receive() => {
                let text = match serde_json::from_value::<Order>(message?).ok()? {
                    Order::Input { text } => text,
                    Order::Paste { text } => screen.paste(&text),
                    Order::Resize { columns, rows } => {
                        (is_changed, size) = (true, Some((columns, rows)));
                        continue;
                    }
                };
                if !input.add(text) {
                    socket.send(json!({ "type": "refused" })).await?;
                }
            }
            Ok(place) = sender.reserve(), if input.is_waiting() => {
                if let Some(message) = input.take() {
                    place.send(rswarm_client::message(message));
                }
            }
            message = stream.next(), if output.is_empty() => match message {
                Ok(Some(Message::Output(bytes) | Message::Errors(bytes))) => output = bytes,
                Ok(Some(Message::End(end))) if end.error.is_empty() => break Ok(end.code),
                Ok(Some(Message::End(end))) => break Err(end.error),
                Ok(Some(_)) => {}
                Ok(None) => break Err(BROKEN.to_owned()),
                Err(status) => break Err(explain(&status)),
            },
            () = sleep_until(feed_at), if !output.is_empty() => {
                let began = Instant::now();
                while !output.is_empty() && began.elapsed() < TERMINAL_SLICE {
                    let piece = output.split_to(output.len().min(PIECE_BYTES));
                    // A program that asks but never reads gets no further answers.
                    input.add(screen.feed(&piece));
                }
                (is_changed, feed_at) = (true, Instant::now() + 3 * began.elapsed());
            }
            () = sleep_until(frame_at), if is_changed => {
                if let Some((columns, rows)) = size.take() {
                    screen.resize(columns, rows);
                    input.window = Some(window(screen));
                }
                let frame = screen.frame();
                socket.send(json!({ "type": "frame", "frame": frame })).await?;
                (is_changed, frame_at) = (false, Instant::now() + FRAME_GAP + FRAME_ROW_GAP * frame.cost() as u32);
            }
        }
    };
    socket.send(json!({ "type": "frame", "frame": screen.frame() })).await?;
    Some(ended)
}

fn window(screen: &Screen) -> pb::WindowSize {
    let (columns, rows) = screen.size();
    pb::WindowSize { rows: rows as u32, columns: columns as u32 }
}

/// Messages that wait for the container. Waiting for it instead would hide its output, and that the tab has closed.
#[derive(Default)]
struct Input {
    window: Option<pb::WindowSize>,
    pieces: VecDeque<Bytes>,
    bytes: usize,
}

impl Input {
    /// Adds all of a text or nothing, and returns which.
    fn add(&mut self, text: String) -> bool {
        if self.bytes + self.pieces.len() * MESSAGE_COST + text.len() > TERMINAL_INPUT_BYTES_MAX {
            return false;
        }
        self.bytes += text.len();
        self.pieces.extend(text.as_bytes().chunks(INPUT_BYTES).map(Bytes::copy_from_slice));
        true
    }

    fn is_waiting(&self) -> bool {
        self.window.is_some() || !self.pieces.is_empty()
    }

    fn take(&mut self) -> Option<Message> {
        if let Some(window) = self.window.take() {
            return Some(Message::Window(window));
        }
        let piece = self.pieces.pop_front()?;
        self.bytes -= piece.len();
        Some(Message::Input(piece))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_that_does_not_fit_is_refused_as_a_whole() {
        let mut input = Input::default();
        let text = "x".repeat(TERMINAL_INPUT_BYTES_MAX / 2 + 1);
        assert!(input.add(text.clone()) && !input.add(text.clone()));
        let mut sent = 0;
        while let Some(Message::Input(piece)) = input.take() {
            assert!(piece.len() <= INPUT_BYTES);
            sent += piece.len();
        }
        assert_eq!(sent, text.len());
        assert!(!input.is_waiting() && input.add(text));
    }
}
