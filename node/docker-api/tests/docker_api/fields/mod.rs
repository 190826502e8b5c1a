//! Checks that the API ignores no field. Each one changes the calls to the daemon or the response, or is rejected by
//! name.
//!
//! The fields come from models that are generated from Docker's specification. If a later version adds a field, this
//! test fails until the API handles it.
#![expect(clippy::unwrap_used, reason = "tests")]

mod calls;
mod daemon;
mod model;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use calls::{BESIDE, Call, OPTIONS, VALUES, calls, replies};
use daemon::Daemon;
use model::{ITEM, VALUE};
use rswarm_docker_api::{Engine, serve};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The effects of a request.
#[derive(Debug, Default, PartialEq)]
struct Outcome {
    /// Names and messages of the calls to the daemon.
    asked: Vec<(String, String)>,
    code: u16,
    answer: String,
}

/// Docker's API in front of a mock of the daemon.
struct Api {
    socket: PathBuf,
    daemon: Arc<Daemon>,
}

impl Api {
    async fn send(&self, line: &str, body: &Value) -> (u16, String) {
        let mut stream = UnixStream::connect(&self.socket).await.unwrap();
        let body = if line.starts_with("POST") { body.to_string() } else { String::new() };
        let head = "HTTP/1.1\r\nHost: docker\r\nConnection: close\r\nContent-Type: application/json";
        let text = format!("{line} {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        let answer = String::from_utf8_lossy(&answer);
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    /// Sends all requests of a call. `line` and `object` replace those of the request that is changed.
    async fn outcome(&self, call: &Call, line: &str, object: &Value) -> Outcome {
        let (mut id, mut outcome) = (String::new(), Outcome::default());
        for (place, (usual_line, usual)) in call.requests.iter().enumerate() {
            let (line, object) = if place == call.changed { (line, object) } else { (*usual_line, usual) };
            let (code, answer) = self.send(&line.replace("/ID/", &format!("/{id}/")), object).await;
            if place == 0 {
                let made: Value = serde_json::from_str(&answer).unwrap_or_default();
                id = made["Id"].as_str().unwrap_or("ID").to_owned();
            }
            outcome.code = outcome.code.max(code);
            outcome.answer += &answer.replace(&id, "ID");
        }
        // The ids of commands are random.
        let without_id =
            |message: Bytes| message.iter().copied().map(char::from).collect::<String>().replace(&id, "ID");
        outcome.asked = self.daemon.take_asked().into_iter().map(|(call, said)| (call, without_id(said))).collect();
        outcome
    }
}

/// Returns the request line with another value for an option.
fn with_option(line: &str, name: &str, value: &str) -> String {
    let (path, options) = line.split_once('?').unwrap_or((line, ""));
    let others = options.split('&').filter(|option| !option.is_empty() && option.split('=').next() != Some(name));
    let value: String = value.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let all: Vec<String> = others.map(str::to_owned).chain([format!("{name}={value}")]).collect();
    format!("{path}?{}", all.join("&"))
}

/// Returns the path, followed by those of all objects that contain it.
fn upwards(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| path.rsplit_once('/').map(|(above, _)| above))
}

fn ends_with(path: &str, end: &str) -> bool {
    path.strip_suffix(end).is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
}

/// Returns the row for a field or, if it has none, for the innermost object that contains it. Also returns the path
/// that the row matches.
fn row<'a, 'b, T>(table: &'a [(&str, T)], path: &'b str) -> Option<(&'b str, &'a T)> {
    upwards(path).find_map(|path| table.iter().find(|(end, _)| ends_with(path, end)).map(|(_, row)| (path, row)))
}

/// Returns the value at a path, and creates it if it is missing. A list has one item. A map has one key, which stays.
fn place<'a>(object: &'a mut Value, path: &str) -> &'a mut Value {
    let (step, rest) = path.split_once('/').unwrap_or((path, ""));
    let inner = match step {
        "" => return object,
        ITEM => {
            if !object.is_array() {
                *object = json!([null]);
            }
            &mut object[0]
        }
        VALUE => {
            let key = object.as_object().and_then(|map| map.keys().next().cloned());
            &mut object[key.unwrap_or_else(|| VALUE.to_owned())]
        }
        name => &mut object[name],
    };
    place(inner, rest)
}

/// Returns the path of the object that contains the field.
fn owner(path: &str) -> &str {
    let mut names = upwards(path).filter(|path| ![ITEM, VALUE].contains(&path.rsplit('/').next().unwrap_or_default()));
    names.next().and_then(|name| name.rsplit_once('/')).map_or("", |(owner, _)| owner)
}

/// Returns whether an error names the field or an object that contains it.
fn is_named(error: &str, path: &str) -> bool {
    let plain = |text: &str| text.replace(|c: char| !c.is_ascii_alphanumeric(), "").to_ascii_lowercase();
    let error = plain(error);
    let mut names = path.split('/').filter(|step| ![ITEM, VALUE].contains(step));
    names.any(|name| error.contains(&plain(name)))
}

/// Returns how the API mishandles a field, or `None` if it does not.
async fn field_problem(api: &Api, call: &Call, path: &str, sample: &Value) -> Option<String> {
    let mut without = call.object().clone();
    if let Some((_, (of, beside))) = row(BESIDE, path) {
        let of = upwards(path).find(|path| ends_with(path, of)).unwrap_or_default();
        *place(&mut without, of) = serde_json::from_str(beside).unwrap();
    }
    let owner = place(&mut without, owner(path));
    if owner.is_null() {
        *owner = json!({});
    }
    let given = row(VALUES, path);
    let (at, value) = given.map_or((path, sample.clone()), |(at, text)| (at, serde_json::from_str(text).unwrap()));
    let mut with = without.clone();
    *place(&mut with, at) = value;
    let (before, after) = (api.outcome(call, call.line(), &without).await, api.outcome(call, call.line(), &with).await);
    if before.code >= 400 {
        // The API may reject the object that contains the field.
        let is_refused = before.code == 501 && is_named(&before.answer, path);
        return (!is_refused).then(|| format!("a request without it fails: {without} gives {}", before.answer));
    }
    let is_idle = row(&call.idle, path).is_some();
    match (after.code, after == before) {
        (_, true) if is_idle => None,
        (_, true) => Some(format!("it is ignored: {with}")),
        (_, false) if is_idle => Some(format!("it is said to change nothing, and does: {with} gives {}", after.answer)),
        (..400, _) => None,
        // A generated value may be rejected because it is invalid, which does not show that the API handles valid ones.
        (code, _) if is_named(&after.answer, path) && (code == 501 || given.is_some()) => None,
        // Errors of Swarm have the text that clients look for, which may not name the field.
        _ if after.answer.contains("rpc error: code = ") => None,
        (code, _) => Some(format!("{code} {}: is {with} right, and is the field named?", after.answer.trim())),
    }
}

/// Returns an error if the API rejects default values. Some clients send every field, including those that are not set.
async fn default_problem(api: &Api, call: &Call) -> Option<String> {
    let mut object = call.object().clone();
    for (path, sample) in &call.fields {
        let depth = if path.starts_with("HostConfig/") { 2 } else { 1 };
        let steps: Vec<&str> = path.split('/').collect();
        let unset = match (steps.get(depth), sample) {
            (Some(&ITEM), _) => json!([]),
            (Some(&VALUE), _) => json!({}),
            (Some(_), _) | (None, Value::Object(_)) => Value::Null,
            (None, Value::Bool(_)) => json!(false),
            (None, Value::Number(_)) => json!(0),
            (None, _) => json!(""),
        };
        let place = place(&mut object, &steps[..depth.min(steps.len())].join("/"));
        if place.is_null() {
            *place = unset;
        }
    }
    let outcome = api.outcome(call, call.line(), &object).await;
    (!call.fields.is_empty() && outcome.code >= 400)
        .then(|| format!("defaults are refused: {object} gives {}", outcome.answer))
}

async fn option_problem(api: &Api, call: &Call, name: &str) -> Option<String> {
    let is_set = call.line().contains(&format!("{name}=1"));
    let usual = if is_set { "0" } else { "1" };
    let value = OPTIONS.iter().find(|(of, _)| *of == name).map_or(usual, |(_, value)| value);
    let line = with_option(call.line(), name, value);
    let before = api.outcome(call, call.line(), call.object()).await;
    let after = api.outcome(call, &line, call.object()).await;
    let is_idle = call.idle.iter().any(|(idle, _)| idle.strip_prefix('?') == Some(name));
    match (before == after, is_idle) {
        (true, false) => Some(format!("it is ignored: {line} gives {} {}", after.code, after.answer)),
        (false, true) => Some(format!("it is said to change nothing, and does: {}", after.answer)),
        _ => None,
    }
}

/// Starts Docker's API with its sockets in a folder.
fn start(folder: &Path) -> Api {
    let (socket, behind) = (folder.join("docker.sock"), folder.join("rswarm.sock"));
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let daemon = Arc::new(Daemon::default());
    tokio::spawn(Arc::clone(&daemon).serve(UnixListener::bind(&behind).unwrap(), replies));
    let engine = Engine::new(&behind, tasks, stop);
    tokio::spawn(serve(engine, UnixListener::bind(&socket).unwrap()));
    Api { socket, daemon }
}

/// Testcontainers and cAdvisor refuse to work with a version of Docker that is too old.
#[tokio::test]
async fn clients_find_a_version_of_docker_and_long_ids() {
    let folder = tempfile::tempdir().unwrap();
    let api = start(folder.path());
    let get = async |line: &str| -> Value { serde_json::from_str(&api.send(line, &json!({})).await.1).unwrap() };
    let version = get("GET /version").await;
    assert_eq!((&version["Version"], &version["ApiVersion"]), (&json!("29.3.0"), &json!("1.54")));
    let components = version["Components"].as_array().unwrap();
    let told: Vec<_> = components.iter().map(|one| (one["Name"].as_str(), one["Version"].as_str())).collect();
    assert_eq!(told, [(Some("Engine"), Some("29.3.0")), (Some("rswarm"), Some("0.3.0"))]);
    let info = get("GET /info").await;
    assert_eq!((&info["ServerVersion"], &info["ID"]), (&json!("29.3.0"), &json!("e")));
    let id = "00000000000000000000000000000001".repeat(2);
    assert_eq!(get("GET /containers/box/json").await["Id"], json!(id));
    assert_eq!(get("GET /containers/box/stats?stream=0").await["id"], json!(id));
}

#[tokio::test]
async fn no_field_is_accepted_and_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let api = start(folder.path());
    let mut problems = Vec::new();
    for call in calls() {
        let problem = default_problem(&api, &call).await;
        problems.extend(problem.map(|problem| format!("{}: {problem}", call.line())));
        for (path, sample) in &call.fields {
            let problem = field_problem(&api, &call, path, sample).await;
            problems.extend(problem.map(|problem| format!("{}: {path}: {problem}", call.line())));
        }
        let is_there = |idle: &str| match idle.strip_prefix('?') {
            Some(option) => call.options.contains(&option),
            None => call.fields.iter().any(|(path, _)| upwards(path).any(|path| ends_with(path, idle))),
        };
        let gone = call.idle.iter().filter(|(idle, _)| !is_there(idle));
        problems.extend(gone.map(|(idle, _)| format!("{}: there is no {idle} any more", call.line())));
        for name in &call.options {
            let problem = option_problem(&api, &call, name).await;
            problems.extend(problem.map(|problem| format!("{}: ?{name}: {problem}", call.line())));
        }
    }
    assert!(problems.is_empty(), "{} fields:\n{}", problems.len(), problems.join("\n"));
}
