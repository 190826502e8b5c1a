//! Maps requests to their handlers.

use rswarm_types::payload::PayloadKind;

use crate::answer::{ApiError, Response, ok};
use crate::handlers::{
    attach, containers, events, files, image_from, images, inspect_running, logs, networks, nodes, payloads, services,
    swarm, system, tasks, volumes,
};
use crate::json::Json;
use crate::request::Request;
use crate::server::Engine;
use crate::{builder, compose};

/// Returns Docker's error for an unknown path or method.
fn no_page() -> ApiError {
    ApiError::not_found("page not found")
}

/// Answers a request.
///
/// # Errors
/// Returns the reason why the request was rejected.
pub async fn route(engine: &Engine, asked: Request) -> Result<Response, ApiError> {
    let (method, path) = (asked.method.clone(), asked.path.clone());
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    // Only an import may name another platform, because it describes its archive.
    if matches!(path[..], ["containers" | "images", ..]) && asked.option("fromSrc").is_empty() {
        images::check_platforms(&asked)?;
    }
    if let ["containers", name, rest @ ..] = &path[..]
        && let Some(task) = compose::marked_task(name)
    {
        return Box::pin(compose::answer(engine, asked, task, rest)).await;
    }
    match (method.as_str(), &path[..]) {
        ("GET" | "HEAD", ["_ping"]) => system::ping(engine).await,
        ("GET", ["version"]) => system::version(engine).await,
        ("GET", ["info"]) => system::info(engine).await,
        ("GET", ["events"]) => events::events(engine, &asked).await,
        ("GET", ["system", "df"]) => system::disk_usage(engine, &asked).await,
        ("POST", ["auth"]) => system::auth(engine, asked).await,
        ("GET", ["distribution", name @ .., "json"]) => system::distribution(engine, &asked, &name.join("/")).await,

        ("GET", ["swarm"]) => swarm::inspect(engine).await,
        ("POST", ["swarm", "init"]) => swarm::init(engine, asked).await,
        ("POST", ["swarm", "join"]) => swarm::join(engine, asked).await,
        ("POST", ["swarm", "leave"]) => swarm::leave(engine, &asked).await,
        ("POST", ["swarm", "update"]) => swarm::update(engine, asked).await,
        ("GET", ["swarm", "unlockkey"]) => swarm::unlock_key(engine).await,
        ("POST", ["swarm", "unlock"]) => swarm::unlock(engine, asked).await,

        ("GET", ["nodes"]) => nodes::list(engine, &asked).await,
        ("GET", ["nodes", name]) => nodes::inspect(engine, name).await,
        ("DELETE", ["nodes", name]) => nodes::remove(engine, &asked, name).await,
        ("POST", ["nodes", name, "update"]) => nodes::update(engine, asked, name).await,

        ("GET", ["services"]) => services::list(engine, &asked).await,
        ("POST", ["services", "create"]) => services::create(engine, asked).await,
        ("GET", ["services", name]) => services::inspect(engine, &asked, name).await,
        ("DELETE", ["services", name]) => services::remove(engine, name).await,
        ("POST", ["services", name, "update"]) => services::update(engine, asked, name).await,
        ("GET", ["services", name, "logs"]) => logs::service(engine, &asked, name).await,
        ("GET", ["tasks"]) => tasks::list(engine, &asked).await,
        ("GET", ["tasks", name]) => tasks::inspect(engine, name).await,
        ("GET", ["tasks", name, "logs"]) => logs::task(engine, &asked, name).await,

        (_, ["secrets", rest @ ..]) => payload(engine, asked, PayloadKind::Secret, rest).await,
        (_, ["configs", rest @ ..]) => payload(engine, asked, PayloadKind::Config, rest).await,

        ("GET", ["networks"]) => networks::list(engine, &asked).await,
        ("POST", ["networks", "create"]) => networks::create(engine, asked).await,
        ("POST", ["networks", "prune"]) => networks::prune(engine, &asked).await,
        ("GET", ["networks", name]) => networks::inspect(engine, &asked, name).await,
        ("DELETE", ["networks", name]) => networks::remove(engine, name).await,
        ("POST", ["networks", name, "connect"]) => networks::connect(engine, asked, name).await,
        ("POST", ["networks", name, "disconnect"]) => networks::disconnect(engine, asked, name).await,

        ("GET", ["volumes"]) => volumes::list(engine, &asked).await,
        ("POST", ["volumes", "create"]) => volumes::create(engine, asked).await,
        ("POST", ["volumes", "prune"]) => volumes::prune(engine, &asked).await,
        ("GET", ["volumes", name]) => volumes::inspect(engine, name).await,
        ("DELETE", ["volumes", name]) => volumes::remove(engine, &asked, name).await,

        (_, ["containers", rest @ ..]) => container(engine, asked, rest).await,
        ("POST", ["exec", id, "start"]) => attach::start_exec(engine, asked, id).await,
        ("POST", ["exec", id, "resize"]) => attach::resize_exec(engine, &asked, id).await,
        ("GET", ["exec", id, "json"]) => attach::inspect_exec(engine, id).await,

        ("GET", ["images", "json"]) => images::list(engine, &asked).await,
        ("POST", ["images", "create"]) if !asked.option("fromSrc").is_empty() => {
            image_from::import(engine, asked).await
        }
        ("POST", ["images", "create"]) => images::create(engine, &asked).await,
        ("GET", ["images", "search"]) => image_from::search(engine, &asked).await,
        ("POST", ["commit"]) => image_from::commit(engine, asked).await,
        ("POST", ["images", "load"]) => images::load(engine, asked).await,
        ("GET", ["images", "get"]) => images::save(engine, asked.options("names").to_vec()).await,
        ("GET", ["images", name @ .., "get"]) => images::save(engine, vec![name.join("/")]).await,
        ("GET", ["images", name @ .., "history"]) => images::history(engine, &name.join("/")).await,
        ("POST", ["images", name @ .., "tag"]) => images::tag(engine, &asked, &name.join("/")).await,
        ("POST", ["images", "prune"]) => images::prune(engine, &asked).await,
        ("GET", ["images", name @ .., "json"]) => images::inspect(engine, &name.join("/")).await,
        ("POST", ["images", name @ .., "push"]) => images::push(engine, &asked, &name.join("/")).await,
        ("DELETE", ["images", name @ ..]) if !name.is_empty() => images::remove(engine, &asked, &name.join("/")).await,

        ("POST", ["build"]) => builder::classic::build(engine, asked).await,
        ("POST", ["build", "cancel"]) => builder::classic::cancel(engine, &asked),
        ("POST", ["build", "prune"]) => builder::cache::prune(engine, &asked).await,
        ("POST", ["session"]) => builder::session::open(engine, &asked),
        ("POST", ["grpc"]) => builder::control::open(engine, &asked),

        // rswarm has no managed plugins. Volume plugins are separate programs.
        ("GET", ["plugins"]) => Ok(ok(Json::List(Vec::new()))),
        ("GET", ["plugins", name @ .., "json"]) => {
            Err(ApiError::not_found(format!("plugin \"{}\" not found", name.join("/"))))
        }

        (method, path) => Err(later(method, path).unwrap_or_else(no_page)),
    }
}

pub(crate) async fn container(engine: &Engine, asked: Request, path: &[&str]) -> Result<Response, ApiError> {
    match (asked.method.clone().as_str(), path) {
        ("GET", ["json"]) => containers::list(engine, &asked).await,
        ("POST", ["create"]) => containers::create(engine, asked).await,
        ("POST", ["prune"]) => containers::prune(engine, &asked).await,
        ("DELETE", name) if !name.is_empty() => containers::remove(engine, &asked, &name.join("/")).await,
        ("GET", [name, "json"]) => containers::inspect(engine, &asked, name).await,
        ("POST", [name, "start"]) => containers::start(engine, &asked, name).await,
        ("POST", [name, "stop"]) => containers::stop(engine, &asked, name).await,
        ("POST", [name, "restart"]) => containers::restart(engine, &asked, name).await,
        ("POST", [name, "kill"]) => containers::kill(engine, &asked, name).await,
        ("POST", [name, "pause"]) => containers::pause(engine, name, true).await,
        ("POST", [name, "unpause"]) => containers::pause(engine, name, false).await,
        ("POST", [name, "rename"]) => containers::rename(engine, &asked, name).await,
        ("POST", [name, "update"]) => containers::update(engine, asked, name).await,
        ("POST", [name, "wait"]) => containers::wait(engine, &asked, name).await,
        ("POST", [name, "attach"]) => attach::attach(engine, asked, name).await,
        ("POST", [name, "resize"]) => attach::resize(engine, &asked, name).await,
        ("POST", [name, "exec"]) => attach::create_exec(engine, asked, name).await,
        ("GET", [name, "logs"]) => logs::container(engine, &asked, name).await,
        ("GET", [name, "top"]) => inspect_running::top(engine, &asked, name).await,
        ("GET", [name, "stats"]) => inspect_running::stats(engine, &asked, name).await,
        ("GET" | "HEAD", [name, "archive"]) => files::read(engine, &asked, name).await,
        ("PUT", [name, "archive"]) => files::write(engine, asked, name).await,
        ("GET", [name, "changes"]) => image_from::changes(engine, name).await,
        ("GET", [name, "export"]) => image_from::export(engine, name).await,
        ("GET", [name, "attach", "ws"]) => attach::attach_by_websocket(engine, asked, name).await,
        (_, [_, "checkpoints", ..]) => Err(ApiError::not_yet("checkpoints are not supported")),
        _ => Err(no_page()),
    }
}

async fn payload(engine: &Engine, asked: Request, kind: PayloadKind, path: &[&str]) -> Result<Response, ApiError> {
    match (asked.method.as_str(), path) {
        ("GET", []) => payloads::list(engine, &asked, kind).await,
        ("POST", ["create"]) => payloads::create(engine, asked, kind).await,
        ("GET", [name]) => payloads::inspect(engine, kind, name).await,
        ("DELETE", [name]) => payloads::remove(engine, kind, name).await,
        ("POST", [name, "update"]) => payloads::update(engine, asked, kind, name).await,
        _ => Err(no_page()),
    }
}

/// Returns an error for features of Docker that rswarm does not have yet.
fn later(method: &str, path: &[&str]) -> Option<ApiError> {
    let what = match (method, path) {
        ("PUT", ["volumes", _]) => "cluster volumes are not supported",
        (_, ["plugins", ..]) => "managed plugins are not supported; volume plugins work as separate programs",
        _ => return None,
    };
    Some(ApiError::not_yet(what))
}
