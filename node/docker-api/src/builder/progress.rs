//! Converts the progress, warnings and errors of a build to BuildKit's formats.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rswarm_api::pb;
use rswarm_api::pb::build_output::Output;
use rswarm_client::now_ns;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::grpc;
use super::messages::{
    Any, Attributes, Position, Progress, Range, RpcStatus, Source, Timestamp, Vertex, VertexLog, VertexStatus,
    VertexWarning,
};

/// Converts the events of one build.
pub struct Trace {
    /// Start of the digests of all steps. Bake shows the steps of several builds together, by their digests.
    prefix: u128,
    /// Latest step. Clients ignore a warning unless it belongs to a step that they know.
    step: Option<u32>,
}

impl Trace {
    pub fn new() -> Self {
        let random = || u128::from(getrandom::u64().unwrap_or_else(|_| now_ns()));
        Self { prefix: random() << 64 | random(), step: None }
    }

    fn digest(&self, step: u32) -> String {
        format!("sha256:{:032x}{step:032x}", self.prefix)
    }

    /// Returns `None` for an event that BuildKit's clients do not show.
    pub fn convert(&mut self, event: Output) -> Option<Progress> {
        let mut progress = Progress::default();
        match event {
            Output::Step(step) => {
                self.step = Some(step.id);
                progress.vertexes.push(Vertex {
                    digest: self.digest(step.id),
                    name: step.title,
                    is_cached: step.is_cached,
                    started: Timestamp::of(step.started),
                    completed: Timestamp::of(step.completed),
                    error: step.error,
                });
            }
            Output::Transfer(transfer) => progress.statuses.push(VertexStatus {
                id: transfer.name,
                vertex: self.digest(transfer.step),
                current: transfer.current,
                total: transfer.total,
                timestamp: Timestamp::of(now_ns()),
                started: Timestamp::of(transfer.started),
                completed: Timestamp::of(transfer.completed),
            }),
            Output::Log(log) => progress.logs.push(VertexLog {
                vertex: self.digest(log.step),
                timestamp: Timestamp::of(log.at),
                stream: if log.is_stderr { 2 } else { 1 },
                data: log.data,
            }),
            Output::Warning(warning) => {
                if self.step.is_none() {
                    // The daemon's steps count from 1.
                    let (title, now) = ("[internal] check the build".to_owned(), now_ns());
                    let step = pb::BuildStep { id: 0, title, started: now, completed: now, ..Default::default() };
                    progress = self.convert(Output::Step(step))?;
                }
                progress.warnings.push(VertexWarning {
                    vertex: self.digest(self.step?),
                    level: 1,
                    short: warning_text(&warning),
                    detail: Some(warning.description).into_iter().filter(|text| !text.is_empty()).collect(),
                    ranges: warning.position.iter().flat_map(lines).map(range).collect(),
                    source: warning.position.map(|position| Source {
                        filename: position.dockerfile_name,
                        data: position.dockerfile,
                        language: "Dockerfile".to_owned(),
                    }),
                });
            }
            _ => return None,
        }
        Some(progress)
    }
}

/// Returns a warning as one line.
pub fn warning_text(warning: &pb::BuildWarning) -> String {
    let rule = if warning.rule.is_empty() { String::new() } else { format!("{}: ", warning.rule) };
    let line = warning.position.as_ref().map(|position| format!(" (line {})", position.first_line));
    format!("{rule}{}{}", warning.message, line.unwrap_or_default())
}

fn lines(position: &pb::BuildPosition) -> impl Iterator<Item = u32> + use<> {
    position.first_line..=position.last_line.max(position.first_line)
}

fn range(line: u32) -> Range {
    Range { start: Some(Position { line }), end: Some(Position { line }) }
}

fn source_json(position: &pb::BuildPosition) -> Value {
    let data = STANDARD.encode(&position.dockerfile);
    json!({ "filename": position.dockerfile_name, "data": data, "language": "Dockerfile" })
}

fn ranges_json(position: &pb::BuildPosition) -> Value {
    lines(position).map(|line| json!({ "start": { "line": line }, "end": { "line": line } })).collect()
}

/// Converts a failure to an error from which clients print the failing line among its neighbours.
pub fn status(failure: pb::BuildFailure) -> Status {
    let source = failure.position.map(|position| Any {
        type_url: "github.com/moby/buildkit/errdefs.Source+json".to_owned(),
        value: json!({ "info": source_json(&position), "ranges": ranges_json(&position) }).to_string().into(),
    });
    let (code, message) = (Code::Unknown, failure.message);
    let details = RpcStatus { code: code.into(), message: message.clone(), details: source.into_iter().collect() };
    Status::with_details(code, message, grpc::encode(&details))
}

/// Returns the result of `--check`.
pub fn checked(warnings: &[pb::BuildWarning], failure: Option<&pb::BuildFailure>) -> Attributes {
    let location = |position: &Option<pb::BuildPosition>| match position {
        Some(position) => json!({ "sourceIndex": 0, "ranges": ranges_json(position) }),
        None => json!({ "sourceIndex": -1 }),
    };
    let shown = |warning: &pb::BuildWarning| {
        let pb::BuildWarning { rule, description, message, position } = warning;
        json!({ "ruleName": rule, "description": description, "detail": message, "location": location(position) })
    };
    let positions = warnings.iter().map(|warning| &warning.position).chain(failure.map(|failure| &failure.position));
    let result = json!({
        "warnings": warnings.iter().map(shown).collect::<Value>(),
        "sources": positions.flatten().take(1).map(source_json).collect::<Value>(),
        "buildError": failure.map(|failure| json!({ "message": failure.message, "location": location(&failure.position) })),
    });
    let code = u8::from(!warnings.is_empty() || failure.is_some());
    [("result.json", format!("{result:#}")), ("result.statuscode", code.to_string()), ("version", "1.0.0".to_owned())]
        .map(|(key, value)| (key.to_owned(), value))
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_always_belongs_to_a_step_that_the_client_knows() {
        let warning = || Output::Warning(pb::BuildWarning { message: "oh".into(), ..Default::default() });
        let mut trace = Trace::new();
        let first = trace.convert(warning()).unwrap();
        assert_eq!(first.warnings[0].vertex, first.vertexes[0].digest);
        assert_eq!(first.warnings[0].vertex.len(), "sha256:".len() + 64);
        let second = trace.convert(warning()).unwrap();
        assert!(second.vertexes.is_empty() && second.warnings == first.warnings);
        assert_ne!(Trace::new().digest(1), trace.digest(1));
    }
}
