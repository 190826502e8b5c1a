//! `inspect`: shows objects of any kind by name or id.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use rswarm_api::container::ContainerView;
use rswarm_api::{Wire, pb};
use rswarm_client::CALLS_AT_ONCE;
use rswarm_client::lists::networks_of;
use rswarm_types::TaskId;
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::payload::PayloadKind;
use rswarm_types::task::Task;

use super::{container, image, network, node, payload, service_named, some_networks};
use crate::args::container::{Inspect, InspectContainers};
use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::json::{Json, Object};
use crate::{docker_json, inspect as inspection};

/// Kinds of objects, in the order in which Docker looks for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Container,
    Image,
    Network,
    Volume,
    Service,
    Task,
    Node,
    Secret,
    Config,
}

impl Kind {
    /// Returns whether only the managers know objects of this kind.
    fn is_of_cluster(self) -> bool {
        matches!(self, Self::Service | Self::Task | Self::Node | Self::Secret | Self::Config)
    }
}

const KINDS: [(&str, Kind); 9] = [
    ("container", Kind::Container),
    ("image", Kind::Image),
    ("network", Kind::Network),
    ("volume", Kind::Volume),
    ("service", Kind::Service),
    ("task", Kind::Task),
    ("node", Kind::Node),
    ("secret", Kind::Secret),
    ("config", Kind::Config),
];

/// Maximum time to wait for the managers' data about a container of this node. After that, `inspect` shows the
/// container without it.
const TASK_PATIENCE: Duration = Duration::from_secs(1);
/// Maximum time to look for a name after a word has matched the beginning of an id. After that, it means the id.
const NAME_PATIENCE: Duration = Duration::from_secs(5);

/// Returns the kinds that `--type` allows.
fn wanted(kind: Option<&str>) -> Result<Vec<Kind>> {
    let Some(text) = kind else { return Ok(KINDS.map(|(_, kind)| kind).to_vec()) };
    let named = KINDS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    named.map(|(_, kind)| vec![*kind]).ok_or_else(|| {
        let is_later = text == "plugin";
        let why = if is_later { "not supported" } else { "unknown type" };
        let allowed = KINDS.map(|(name, _)| name).join(", ");
        Error::Usage(format!("invalid --type \"{text}\": {why}\n       allowed: {allowed}"))
    })
}

pub async fn run(client: &Client, args: Inspect) -> Result<()> {
    let kinds = wanted(args.kind.as_deref())?;
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    let mut answers = stream::iter(&args.names).map(|name| find(client, name, &kinds)).buffered(CALLS_AT_ONCE);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(json) => found.push(json),
            Err(error) => missing.push(error),
        }
    }
    if args.size {
        found = with_sizes(client, found).await?;
    }
    inspection::print(found, missing, args.format.as_deref())
}

/// Adds Docker's size fields to containers: the data that a container has written, and the same plus its image.
async fn with_sizes(client: &Client, found: Vec<Json>) -> Result<Vec<Json>> {
    let id = |json: &Json| match json {
        Json::Object(object) => {
            if let Some(Json::Text(id)) = object.get("Id") {
                id.clone()
            } else {
                String::new()
            }
        }
        _ => String::new(),
    };
    let request = pb::ContainersRequest { all: true, size: true, ids: found.iter().map(id).collect() };
    let containers = client.list_containers(request).await?;
    let sized = |json: Json| {
        let own = id(&json);
        let is_it = |container: &&ContainerView| container.id.to_string() == own;
        let Some(container) = containers.iter().find(is_it) else { return json };
        let sizes = Object::new().with("SizeRw", container.size_written).with("SizeRootFs", container.size_whole);
        json.and(sizes.into())
    };
    Ok(found.into_iter().map(sized).collect())
}

pub async fn containers(client: &Client, args: InspectContainers) -> Result<()> {
    let InspectContainers { format, size, containers: names } = args;
    run(client, Inspect { format, size, names, kind: Some("container".into()) }).await
}

/// Returns the first object with this name, in the order of `kinds`. A whole name wins over the beginning of an id.
async fn find(client: &Client, name: &str, kinds: &[Kind]) -> Result<Json> {
    let (first, later) = first_match(client, name, kinds).await?;
    if !is_only_id_prefix(&first, name) {
        return Ok(first);
    }
    let named = async {
        for kind in later {
            match one(client, name, *kind, true).await {
                Ok(json) if !is_only_id_prefix(&json, name) => return Some(json),
                Err(Error::NoManager(_)) if kind.is_of_cluster() => break,
                // The user already has an answer, so other errors only mean that this kind has no better one.
                Ok(_) | Err(_) => {}
            }
        }
        None
    };
    Ok(tokio::time::timeout(NAME_PATIENCE, named).await.ok().flatten().unwrap_or(first))
}

/// Returns whether a word begins an object's id, and is not its name. Nobody means a name by a whole short id.
fn is_only_id_prefix(object: &Json, word: &str) -> bool {
    let Json::Object(object) = object else { return false };
    let text = |path: &str| match object.printed(path) {
        Some(Json::Text(text)) => text.trim_start_matches('/').trim_start_matches("sha256:"),
        _ => "",
    };
    let is_tag = |tag: &Json| *tag == Json::from(format!("{word}:latest"));
    let is_named = ["Name", "Spec/Name", "Description/Hostname"].map(text).contains(&word)
        || matches!(object.get("RepoTags"), Some(Json::List(tags)) if tags.iter().any(is_tag));
    // A container also answers to the beginning of its id in Docker's form.
    let begins = |id: &str| id.starts_with(word) || id.parse().is_ok_and(|id: TaskId| id.starts_with(word));
    word.len() < SHORT_ID_LENGTH && !is_named && ["Id", "ID"].map(text).into_iter().any(begins)
}

/// Returns the first object that a name or the beginning of an id matches, and the kinds that were not tried.
async fn first_match<'k>(client: &Client, name: &str, kinds: &'k [Kind]) -> Result<(Json, &'k [Kind])> {
    let (mut problem, mut is_alone) = (None, false);
    for (at, kind) in kinds.iter().enumerate() {
        if is_alone && kind.is_of_cluster() {
            continue;
        }
        match one(client, name, *kind, kinds.len() > 1).await {
            Ok(json) => return Ok((json, &kinds[at + 1..])),
            Err(Error::NotFound(why)) if kinds.len() == 1 => return Err(Error::NotFound(why)),
            Err(Error::NotFound(_)) => {}
            // Only admins inspect images, which must not turn "not found" into a refusal for other roles.
            Err(Error::Denied(_)) if *kind == Kind::Image && kinds.len() > 1 && client.daemon().is_limited() => {}
            Err(error) => {
                is_alone |= matches!(error, Error::NoManager(_));
                problem.get_or_insert(error);
            }
        }
    }
    match problem {
        // Outside a cluster, only this node can have the object, and it does not.
        Some(Error::NoManager(_)) if !network::local::is_in_swarm(client).await? => {}
        Some(error) => return Err(error),
        None => {}
    }
    Err(Error::NotFound(format!("no such object: \"{name}\"")))
}

/// Returns the object of this kind. With `has_both`, a service's container also gets the fields of its task.
async fn one(client: &Client, name: &str, kind: Kind, has_both: bool) -> Result<Json> {
    match kind {
        Kind::Container if has_both => whole_container(client, name).await,
        Kind::Container => Ok(container::details(client, name).await?.0),
        Kind::Image => Ok(image::store::document(&image::store::details(client, name).await?)),
        Kind::Network => network::shown(client, &network::local::find(client, name).await?, false).await,
        Kind::Volume => {
            // Without `--type`, a volume on another node must not hide a service of the same name.
            if has_both {
                client.node(reference(name), async |mut c, r| c.get_volume(r).await).await?;
            }
            super::volume::inspected(client, name).await
        }
        Kind::Service => {
            let view = service_named(client, name).await?;
            let networks = some_networks(client, networks_of(std::slice::from_ref(&view), &[])).await?;
            Ok(docker_json::service(&view.service, &networks))
        }
        Kind::Task => task(client, name).await,
        Kind::Secret => Ok(docker_json::payload(&payload::named(client, PayloadKind::Secret, name).await?)),
        Kind::Config => Ok(docker_json::payload(&payload::named(client, PayloadKind::Config, name).await?)),
        Kind::Node => {
            let view = node::node_named(client, name).await?;
            Ok(docker_json::node(&view, node::trusts(client).await.as_ref()))
        }
    }
}

async fn task(client: &Client, name: &str) -> Result<Json> {
    let task = client.read(reference(name), async |mut c, r| c.get_task(r).await).await?;
    let task: Task = Wire::from_pb(task)?;
    let networks = some_networks(client, networks_of(&[], std::slice::from_ref(&task))).await?;
    Ok(docker_json::task(&task, &networks))
}

/// Returns a container of this node. A service's container also gets the fields of its task, which has the same id.
async fn whole_container(client: &Client, name: &str) -> Result<Json> {
    let (json, task_id) = container::details(client, name).await?;
    let Some(id) = task_id else { return Ok(json) };
    match tokio::time::timeout(TASK_PATIENCE, task(client, &id)).await {
        Ok(Ok(task)) => Ok(json.and(task)),
        _ => Ok(json),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inspect_accepts_only_known_types() {
        assert_eq!(wanted(None).unwrap().len(), KINDS.len());
        assert_eq!(wanted(Some("task")).unwrap(), [Kind::Task]);
        assert!(wanted(Some("plugin")).unwrap_err().to_string().contains("not supported"));
        let text = wanted(Some("pod")).unwrap_err().to_string();
        assert!(text.contains("\"pod\"") && text.contains("container, image, network"), "{text}");
    }
}
