//! Handles `POST /build` and `POST /build/cancel`. The response has one JSON object on each line.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::StatusCode;
use http_body_util::BodyExt as _;
use rswarm_api::pb;
use rswarm_api::pb::build_output::Output;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::call::{self, Archive, Client, QUEUE_LENGTH};
use super::frontend::invalid;
use super::grpc;
use super::progress::{Trace, warning_text};
use super::query::{self, UPLOAD};
use crate::answer::{ApiError, Response, empty, stream as streamed};
use crate::docker_json::image_name;
use crate::json::{Json, Object};
use crate::request::Request;
use crate::server::Engine;

/// Number of digits in a short id.
const ID_LENGTH: usize = 12;
const USING_CACHE: &str = " ---> Using cache\n";

/// Handles `POST /build`.
pub async fn build(engine: &Engine, asked: Request) -> Result<Response, ApiError> {
    let id = asked.option("buildid").to_owned();
    if let Some(id) = id.strip_prefix(UPLOAD).and_then(|rest| rest.strip_prefix(':')) {
        let (archive, is_read) = archive(asked);
        let _registered = engine.builds.uploads.add(id, archive).ok_or_else(|| in_use(id))?;
        is_read.cancelled().await;
        return Ok(empty(StatusCode::OK));
    }
    let plan = query::plan(&asked)?;
    let mut printer = Printer::new(&asked, &plan.request.tags)?;
    let cancelled = engine.stop.child_token();
    let registered = match id.as_str() {
        "" => None,
        id => Some(engine.builds.running.add(id, cancelled.clone()).ok_or_else(|| in_use(id))?),
    };
    let config = asked.headers.get("x-registry-config");
    let credentials = config.map(|header| query::credentials(header.as_bytes())).unwrap_or_default();
    let session = match asked.option("session") {
        id if printer.trace.is_some() && !id.is_empty() => Some(engine.builds.session(id).await?),
        _ if !plan.exports.is_empty() => return Err(ApiError::invalid("outputs needs version=2 and a session")),
        _ => None,
    };
    let remote = asked.option("remote").to_owned();
    let (body, is_read) = archive(asked);
    let archive = match remote.as_str() {
        "" => body.clone(),
        UPLOAD => {
            engine.builds.uploads.wait(&id).await.ok_or_else(|| ApiError::invalid("the context has not arrived"))?
        }
        _ => Archive::default(),
    };
    drop(body);
    let mut client = Client { session, archive, credentials, ..Client::default() };
    let (events, mut received) = mpsc::channel(QUEUE_LENGTH);
    let (builds, socket) = (Arc::clone(&engine.builds), engine.socket.clone());
    engine.tasks.spawn(async move {
        let _registered = registered;
        let building = async {
            let request = plan.prepare(&builds, &mut client, &events).await.map_err(call::failure)?;
            call::run(&socket, request, client, &events).await
        };
        let outcome = tokio::select! {
            outcome = building => outcome,
            () = cancelled.cancelled() => Err(call::failure(Status::cancelled("the build was cancelled"))),
            () = events.closed() => return,
        };
        // A client that does not read must not keep the daemon from stopping.
        let last = events.send(outcome.map_or_else(Output::Failure, Output::Result));
        tokio::select! {
            biased;
            _ = last => {}
            () = cancelled.cancelled() => {}
        }
    });
    // Some clients do not read while they send. Until the first line, an error still gets a status code. Do not wait
    // longer for a quiet client: it can cancel only after it has the headers.
    let mut lines = Vec::new();
    while (lines.is_empty() && printer.held.is_empty()) || !is_read.is_cancelled() {
        match received.recv().await {
            Some(Output::Failure(failure)) if lines.is_empty() && printer.held.is_empty() => {
                let refuse = if failure.is_invalid { ApiError::invalid } else { ApiError::internal };
                return Err(refuse(failure_text(&failure)));
            }
            Some(event) => lines.extend(printer.print(event)),
            None => break,
        }
    }
    let rest = ReceiverStream::new(received).flat_map(move |event| stream::iter(printer.print(event)));
    let line = |object| Ok(Bytes::from(Json::from(object).compact() + "\r\n"));
    Ok(streamed("application/json", stream::iter(lines).chain(rest).map(line)))
}

/// Handles `POST /build/cancel`. As in Docker, an unknown build is not an error, because it may just have ended.
pub fn cancel(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    match asked.option("id") {
        "" => return Err(ApiError::invalid("build ID not provided")),
        id => engine.builds.running.get(id).inspect(CancellationToken::cancel),
    };
    Ok(empty(StatusCode::OK))
}

fn in_use(id: &str) -> ApiError {
    ApiError::conflict(format!("another build has the buildid {id:?}"))
}

/// Returns the body as a context, and a token that is cancelled when the body was read or dropped.
fn archive(asked: Request) -> (Archive, CancellationToken) {
    let is_read = CancellationToken::new();
    let guard = is_read.clone().drop_guard();
    let parts = asked.into_body().into_data_stream().map(move |part| {
        let _guard = &guard;
        part.map_err(|error| Status::aborted(format!("cannot read the context: {error}")))
    });
    (Archive::new(parts.boxed()), is_read)
}

/// Converts the events of a build to the lines of the response.
#[derive(Default)]
struct Printer {
    /// Present if the client wants BuildKit's progress (`version=2`).
    trace: Option<Trace>,
    tags: Vec<String>,
    is_quiet: bool,
    /// Lines that a quiet client only gets if the build fails.
    held: Vec<Object>,
    /// Start of a character whose rest has not arrived yet, by step and stream.
    incomplete: BTreeMap<(u32, bool), Vec<u8>>,
}

impl Printer {
    fn new(asked: &Request, tags: &[String]) -> Result<Self, Status> {
        let trace = match asked.option("version") {
            "" | "1" => None,
            "2" => Some(Trace::new()),
            other => return Err(invalid("version", other)),
        };
        Ok(Self { trace, tags: tags.to_vec(), is_quiet: asked.is("q"), ..Self::default() })
    }

    fn print(&mut self, event: Output) -> Vec<Object> {
        match event {
            Output::Result(result) => self.result(&result.id),
            Output::Failure(failure) => {
                let mut message = failure_text(&failure);
                if self.trace.is_none() && !failure.command.is_empty() {
                    // Scripts for the classic builder look for its wording, and those for BuildKit for the second line.
                    let (command, code) = (&failure.command, failure.exit_code);
                    message = format!("The command '{command}' returned a non-zero code: {code}\n{message}");
                }
                let detail = Object::new().with_some("code", failure.exit_code).with("message", &message);
                self.held.push(Object::new().with("errorDetail", detail).with("error", message));
                std::mem::take(&mut self.held)
            }
            event => {
                let is_cached = matches!(&event, Output::Instruction(line) if line.is_cached) && self.trace.is_none();
                let line = self.progress(event);
                self.held.extend(line.into_iter().chain(is_cached.then(|| text(USING_CACHE.to_owned()))));
                if self.is_quiet { Vec::new() } else { std::mem::take(&mut self.held) }
            }
        }
    }

    fn progress(&mut self, event: Output) -> Option<Object> {
        if let Some(trace) = &mut self.trace {
            let encoded = STANDARD.encode(grpc::encode(&trace.convert(event)?));
            return Some(Object::new().with("id", "moby.buildkit.trace").with("aux", encoded));
        }
        Some(text(match event {
            Output::Instruction(line) => format!("Step {}/{} : {}\n", line.number, line.total, line.text),
            Output::Step(step) if step.is_cached && step.completed != 0 && !step.title.contains("] FROM ") => {
                USING_CACHE.to_owned()
            }
            Output::Warning(warning) => format!("[Warning] {}\n", warning_text(&warning)),
            Output::Log(log) => {
                let pending = self.incomplete.entry((log.step, log.is_stderr)).or_default();
                pending.extend_from_slice(&log.data);
                let output = complete_text(pending);
                if log.is_stderr && !output.is_empty() { format!("\x1b[91m{output}\x1b[0m") } else { output }
            }
            Output::Transfer(transfer) => {
                let layer = transfer.name.strip_prefix("sha256:")?.get(..ID_LENGTH)?;
                let detail = Object::new().with_some("current", transfer.current).with_some("total", transfer.total);
                let (status, detail) =
                    if transfer.completed == 0 { ("Downloading", detail) } else { ("Pull complete", Object::new()) };
                return Some(Object::new().with("status", status).with("progressDetail", detail).with("id", layer));
            }
            _ => return None,
        }))
    }

    fn result(&self, id: &str) -> Vec<Object> {
        let aux = Object::new().with("ID", id);
        match id.strip_prefix("sha256:") {
            None => Vec::new(),
            Some(_) if self.is_quiet => vec![text(format!("{id}\n"))],
            Some(_) if self.trace.is_some() => vec![Object::new().with("id", "moby.image.id").with("aux", aux)],
            Some(digits) => {
                let built = text(format!("Successfully built {}\n", digits.get(..ID_LENGTH).unwrap_or(digits)));
                let tagged = self.tags.iter().map(|tag| text(format!("Successfully tagged {}\n", with_tag(tag))));
                [Object::new().with("aux", aux), built].into_iter().chain(tagged).collect()
            }
        }
    }
}

fn text(text: String) -> Object {
    Object::new().with("stream", text)
}

fn with_tag(name: &str) -> String {
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    image_name(&if has_tag { name.to_owned() } else { format!("{name}:latest") })
}

fn failure_text(failure: &pb::BuildFailure) -> String {
    match &failure.position {
        Some(position) => format!("{}:{}: {}", position.dockerfile_name, position.first_line, failure.message),
        None => failure.message.clone(),
    }
}

/// Takes all bytes as text, except for an incomplete character at the end.
fn complete_text(pending: &mut Vec<u8>) -> String {
    let last = pending.utf8_chunks().last().map(|chunk| chunk.invalid()).unwrap_or_default();
    let is_cut = std::str::from_utf8(last).is_err_and(|error| error.error_len().is_none());
    let rest = pending.split_off(pending.len() - if is_cut { last.len() } else { 0 });
    String::from_utf8_lossy(&std::mem::replace(pending, rest)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(printer: &mut Printer, event: Output) -> Vec<String> {
        printer.print(event).into_iter().map(|line| Json::from(line).compact()).collect()
    }

    fn log(data: &'static [u8]) -> Output {
        Output::Log(pb::BuildLog { data: data.into(), ..Default::default() })
    }

    #[test]
    fn a_character_that_arrives_in_two_parts_stays_whole() {
        let mut printer = Printer::default();
        assert_eq!(printed(&mut printer, log(b"a\xff\xc3")), ["{\"stream\":\"a\u{fffd}\"}"]);
        assert_eq!(printed(&mut printer, log(b"\xbc")), [r#"{"stream":"ü"}"#]);
    }

    #[test]
    fn errors_and_cached_instructions_look_like_those_of_the_classic_builder() {
        let mut printer = Printer::default();
        let oops = Output::Log(pb::BuildLog { data: "oops\n".into(), is_stderr: true, ..Default::default() });
        assert_eq!(printed(&mut printer, oops), [r#"{"stream":"\u001b[91moops\n\u001b[0m"}"#]);
        let line = pb::BuildInstruction { number: 2, total: 3, text: "ENV A=1".into(), step: 0, is_cached: true };
        let expected = [r#"{"stream":"Step 2/3 : ENV A=1\n"}"#, r#"{"stream":" ---> Using cache\n"}"#];
        assert_eq!(printed(&mut printer, Output::Instruction(line)), expected);
        let failure = pb::BuildFailure { command: "/bin/sh -c exit 1".into(), exit_code: 1, ..Default::default() };
        let error = printed(&mut printer, Output::Failure(failure)).concat();
        assert!(error.contains(r#""error":"The command '/bin/sh -c exit 1' returned a non-zero code: 1"#), "{error}");
    }

    #[test]
    fn a_quiet_client_gets_the_output_only_if_the_build_fails() {
        let mut printer = Printer { is_quiet: true, ..Printer::default() };
        assert!(printed(&mut printer, log(b"oh")).is_empty());
        let result = pb::BuildResult { id: "sha256:12".into(), ..Default::default() };
        assert_eq!(printed(&mut printer, Output::Result(result)), [r#"{"stream":"sha256:12\n"}"#]);
        let failure = pb::BuildFailure { message: "no".into(), exit_code: 3, ..Default::default() };
        let error = r#"{"errorDetail":{"code":3,"message":"no"},"error":"no"}"#;
        assert_eq!(printed(&mut printer, Output::Failure(failure)), [r#"{"stream":"oh"}"#, error]);
    }
}
