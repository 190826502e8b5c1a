//! Handles `/networks`, for networks of the cluster and of this node.

use std::collections::BTreeSet;

use bollard_stubs::models::EndpointSettings;
use http::StatusCode;
use rswarm_api::{Reason, Wire, pb, status};
use rswarm_client::{lists, reference};
use rswarm_types::conflict::{NameInUse, NetworkInUse};
use rswarm_types::network::{DEFAULT_BRIDGE, LocalNetwork, Network, without_cluster};
use rswarm_types::parse::fits_name;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{NetworkAttachment, NetworkDriver};
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, Refusal};
use serde_json::Value;
use tonic::{Code, Status};

use super::containers::details;
use super::services::all as services;
use crate::answer::{ApiError, Response, empty, json, ok};
use crate::docker_json::{self, Attached};
use crate::filters::parse_filters;
use crate::folded::field;
use crate::json::{Json, Object, some_or_null};
use crate::request::{Request, typed};
use crate::server::Engine;
use crate::specs::{attachment, network_spec};

const FILTERS: [&str; 7] = ["id", "name", "label", "driver", "scope", "type", "dangling"];
const PRUNE_FILTERS: [&str; 3] = ["label", "label!", "until"];
/// Names of Docker's predefined networks.
const PREDEFINED: [&str; 3] = ["bridge", "host", "none"];

enum Found {
    Local(Box<LocalNetwork>),
    Cluster(Box<Network>),
}

async fn local(engine: &Engine) -> Result<Vec<LocalNetwork>, ApiError> {
    let list = engine.daemon.node(pb::Empty {}, |mut c, r| async move { c.list_networks(r).await }).await?;
    Ok(Wire::from_pb(list.networks)?)
}

/// Returns the networks of the cluster. A node that cannot list them has the predefined ones, and a worker also those
/// that it uses.
async fn of_cluster(engine: &Engine) -> Result<Vec<Network>, ApiError> {
    let list = engine
        .daemon
        .read(pb::ListNetworksRequest::default(), |mut c, r| async move { c.list_networks(r).await })
        .await;
    let is_worker = list.as_ref().err().and_then(Reason::of) == Some(Reason::WorkerDenied);
    match list.map_err(ApiError::from) {
        Ok(list) => {
            let networks: Vec<Network> = Wire::from_pb(list.networks)?;
            // Hide networks that are being removed with their last container.
            Ok(networks.into_iter().filter(|network| !network.removing).collect())
        }
        Err(refused) if refused.code == StatusCode::SERVICE_UNAVAILABLE && !is_worker => Ok(without_cluster().into()),
        Err(_) if is_worker => {
            let list = engine.daemon.node(pb::Empty {}, |mut c, r| async move { c.list_networks(r).await }).await?;
            let overlays: Vec<Network> = Wire::from_pb(list.overlays)?;
            Ok(without_cluster().into_iter().chain(overlays).collect())
        }
        Err(refused) => Err(refused),
    }
}

/// Finds a network by name, id, or a unique beginning of the id.
async fn find(engine: &Engine, name: &str, scope: &str) -> Result<Found, ApiError> {
    let local = if matches!(scope, "" | "local") { local(engine).await? } else { Vec::new() };
    // A whole name or id of this node needs no managers.
    let is_own = local.iter().any(|own| own.network.spec.name == name || own.network.id.to_string() == name);
    let of_cluster = if matches!(scope, "" | "swarm") && !is_own { of_cluster(engine).await? } else { Vec::new() };
    let all = || {
        let local = local.iter().map(|one| Found::Local(Box::new(one.clone())));
        local.chain(of_cluster.iter().map(|one| Found::Cluster(Box::new(one.clone()))))
    };
    let exact =
        all().find(|found| found.id() == name).or_else(|| all().find(|found| found.network().spec.name == name));
    if let Some(exact) = exact {
        return Ok(exact);
    }
    let mut begins = all().filter(|found| !name.is_empty() && found.id().starts_with(name));
    match (begins.next(), begins.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(ApiError::invalid(format!("network {name} is ambiguous (several ids begin so)"))),
        _ => Err(ApiError::not_found(format!("network {name} not found"))),
    }
}

impl Found {
    fn network(&self) -> &Network {
        match self {
            Self::Local(local) => &local.network,
            Self::Cluster(network) => network,
        }
    }

    fn id(&self) -> String {
        self.network().id.to_string()
    }
}

/// Returns the networks that services or containers use.
async fn used(engine: &Engine, local: &[LocalNetwork]) -> Result<BTreeSet<NetworkId>, ApiError> {
    let mut used: BTreeSet<NetworkId> =
        local.iter().filter(|one| !one.users.is_empty()).map(|one| one.network.id).collect_tree();
    let services = services(engine).await.unwrap_or_default();
    let targets = services.iter().flat_map(|view| &view.service.spec.task.networks);
    used.extend(targets.filter_map(|attachment| attachment.target.parse::<NetworkId>().ok()));
    Ok(used)
}

pub async fn list(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &FILTERS)?;
    let (local, mut of_cluster) = (local(engine).await?, of_cluster(engine).await?);
    engine.daemon.label_networks(&mut of_cluster).await;
    let dangling = filters.is("dangling")?;
    let used = if dangling.is_some() { used(engine, &local).await? } else { BTreeSet::new() };
    let passes = |network: &Network| {
        let spec = &network.spec;
        let is_custom = !spec.ingress && !PREDEFINED.contains(&spec.name.as_str());
        filters.prefix("id", &network.id.to_string())
            && filters.any("name", |pattern| fits_name(pattern, &spec.name))
            && filters.labels("label", &spec.labels)
            && filters.equals("driver", &spec.driver.to_string())
            && filters.equals("scope", docker_json::scope(spec))
            && filters.equals("type", if is_custom { "custom" } else { "builtin" })
            && dangling.is_none_or(|wanted| (is_custom && !used.contains(&network.id)) == wanted)
    };
    let local = local.iter().filter(|one| passes(&one.network)).map(|one| docker_json::local_network(one, &[]));
    let of_cluster = of_cluster.iter().filter(|one| passes(one)).map(|one| docker_json::network(one, &[], None));
    Ok(json(StatusCode::OK, &Json::List(local.chain(of_cluster).collect())))
}

pub async fn inspect(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    if (name, asked.option("scope")) == (DEFAULT_BRIDGE, "swarm")
        && let Found::Local(bridge) = find(engine, name, "local").await?
    {
        // Docker's client puts this id into a service's spec, where the name stands for the network of each task's node.
        let shown = docker_json::local_network(&bridge, &[]).changing(&["Id"], |_| DEFAULT_BRIDGE.into());
        return Ok(ok(shown.changing(&["Scope"], |_| "swarm".into())));
    }
    let found = find(engine, name, asked.option("scope")).await?;
    let containers =
        engine.daemon.list_containers(pb::ContainersRequest { all: false, size: false, ids: Vec::new() }).await?;
    let shown = match found {
        Found::Local(local) => docker_json::local_network(&local, &containers),
        Found::Cluster(mut network) => {
            engine.daemon.label_networks(std::slice::from_mut(&mut network)).await;
            let containers = docker_json::with_remote_containers(containers, &tasks(engine, &network).await?);
            let attached = if asked.is("verbose") { Some(attached(engine, &network).await?) } else { None };
            docker_json::network(&network, &containers, attached.as_deref())
        }
    };
    Ok(ok(shown.renaming(&["Containers"], docker_json::container_id)))
}

/// Returns the attachments of standalone containers on all nodes to a network.
async fn tasks(engine: &Engine, network: &Network) -> Result<Vec<Task>, ApiError> {
    if !network.spec.attachable {
        return Ok(Vec::new());
    }
    let request = pb::ListTasksRequest { attachments_of: network.id.to_string(), ..Default::default() };
    let list = engine.daemon.read(request, |mut c, r| async move { c.list_tasks(r).await }).await?;
    Ok(Wire::from_pb(list.tasks)?)
}

/// Returns the services on a network, for `verbose`.
async fn attached(engine: &Engine, network: &Network) -> Result<Vec<Attached>, ApiError> {
    let tasks = engine.daemon.tasks(lists::tasks_on(network)).await?;
    let (nodes, services) = (engine.daemon.nodes(lists::nodes_of(&tasks)).await?, services(engine).await?);
    Ok(Attached::all(network, &services, &tasks, &nodes))
}

pub async fn create(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let mut given = asked.value().await?;
    if field(&given, "Name").is_none()
        && let Some(given) = given.as_object_mut()
    {
        given.insert("Name".into(), Value::String(String::new()));
    }
    let spec = network_spec(typed(given)?)?;
    let taken = || ApiError::conflict(format!("network with name {} already exists", spec.name));
    if PREDEFINED.contains(&spec.name.as_str()) {
        let text = format!("operation is not permitted on predefined {} network", spec.name);
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    if local(engine).await?.iter().any(|one| one.network.spec.name == spec.name) {
        return Err(taken());
    }
    if spec.ingress
        && let Some(other) = of_cluster(engine).await?.iter().find(|network| network.spec.ingress)
    {
        let text = format!("rpc error: code = AlreadyExists desc = ingress network ({}) is already present", other.id);
        return Err(ApiError::conflict(text));
    }
    let exists = |status: Status| match status::to_refusal(&status) {
        Some(Refusal::Conflict(text)) if NameInUse::parse(&text).is_some() => taken(),
        _ => status.into(),
    };
    let id = if spec.is_of_node() {
        let made = engine.daemon.node(spec.to_pb(), |mut c, r| async move { c.create_network(r).await }).await;
        let id: NetworkId = Wire::from_pb(made.map_err(exists)?.id)?;
        id.to_string()
    } else {
        let made = engine.daemon.change(spec.to_pb(), |mut c, r| async move { c.create_network(r).await }).await;
        made.map_err(|status| match Reason::of(&status) {
            // Docker uses this status code for networks that only managers can create.
            Some(Reason::WorkerDenied | Reason::NotInSwarm) => {
                ApiError::new(StatusCode::FORBIDDEN, ApiError::from(status).text)
            }
            _ => exists(status),
        })?
        .name
    };
    let warning = engine.daemon.network_warnings(&spec).await.join("\n");
    Ok(json(StatusCode::CREATED, &Json::from(Object::new().with("Id", id).with("Warning", warning))))
}

async fn drop_one(engine: &Engine, found: &Found) -> Result<(), ApiError> {
    let id = reference(&found.id());
    match found {
        Found::Local(_) => engine.daemon.node(id, |mut c, r| async move { c.remove_network(r).await }).await?,
        Found::Cluster(_) => engine.daemon.change(id, |mut c, r| async move { c.remove_network(r).await }).await?,
    };
    Ok(())
}

/// Returns the service that uses a network, from the error about its removal.
fn service_on(text: &str) -> Option<&str> {
    let conflict = text.split_once(" desc = ").map_or(text, |(_, conflict)| conflict);
    NetworkInUse::parse(conflict).map(|conflict| conflict.service)
}

pub async fn remove(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    let found = find(engine, name, "").await?;
    if matches!(found.network().spec.driver, NetworkDriver::Host | NetworkDriver::Null) {
        let text = format!("{name} is a pre-defined network and cannot be removed");
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    let is_local = matches!(found, Found::Local(_));
    let is_ingress = found.network().spec.ingress;
    let refused = |refused: ApiError| match service_on(&refused.text).filter(|_| is_ingress) {
        Some(service) => ApiError::invalid(format!(
            "rpc error: code = FailedPrecondition desc = ingress network cannot be removed because service {service} depends \
             on it"
        )),
        None if is_local => refused.into_forbidden(),
        None => refused.into_invalid(),
    };
    drop_one(engine, &found).await.map_err(refused)?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn prune(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &PRUNE_FILTERS)?;
    let until = super::until(&filters)?;
    let (local, mut of_cluster) = (local(engine).await?, of_cluster(engine).await?);
    engine.daemon.label_networks(&mut of_cluster).await;
    let used = used(engine, &local).await?;
    let local = local.into_iter().map(|one| Found::Local(Box::new(one)));
    let mut gone = Vec::new();
    for found in local.chain(of_cluster.into_iter().map(|one| Found::Cluster(Box::new(one)))) {
        let network = found.network();
        let spec = &network.spec;
        let may_go = !spec.ingress
            && !PREDEFINED.contains(&spec.name.as_str())
            && !used.contains(&network.id)
            && filters.allows_prune(&spec.labels)
            && until.is_none_or(|until| network.meta.created_at.0 < until);
        // The removal fails if a container has joined the network in the meantime.
        if may_go && drop_one(engine, &found).await.is_ok() {
            gone.push(spec.name.clone());
        }
    }
    Ok(ok(Object::new().with("NetworksDeleted", some_or_null(&gone))))
}

fn container_of(given: &Value) -> String {
    field(given, "Container").and_then(Value::as_str).unwrap_or_default().to_owned()
}

pub async fn connect(engine: &Engine, mut asked: Request, network: &str) -> Result<Response, ApiError> {
    let given = asked.value().await?;
    let container = container_of(&given);
    let settings = field(&given, "EndpointConfig").filter(|settings| !settings.is_null());
    let settings: EndpointSettings = settings.cloned().map(typed).transpose()?.unwrap_or_default();
    let NetworkAttachment { target, aliases, driver_opts } = attachment(network.to_owned(), settings)?;
    let request = pb::ConnectNetworkRequest { network: target, container: container.clone(), aliases, driver_opts };
    let joined = engine.daemon.node(request, |mut c, r| async move { c.connect_network(r).await }).await;
    match joined.map_err(ApiError::from) {
        Err(refused) if refused.code == StatusCode::CONFLICT && is_on(engine, &container, network).await => {
            Err(ApiError::new(
                StatusCode::FORBIDDEN,
                format!("container {container} is already attached to network {network}"),
            ))
        }
        joined => joined.map(|_| empty(StatusCode::OK)).map_err(ApiError::into_forbidden),
    }
}

/// Returns whether a container is connected to a network. `network` may be its name, its id, or the beginning of the
/// id.
async fn is_on(engine: &Engine, container: &str, network: &str) -> bool {
    let Ok(details) = details(engine, container).await else { return false };
    let Ok(found) = find(engine, network, "").await else { return false };
    details.networks.iter().any(|joined| joined.name == found.network().spec.name)
}

pub async fn disconnect(engine: &Engine, mut asked: Request, network: &str) -> Result<Response, ApiError> {
    let given = asked.value().await?;
    let force = field(&given, "Force").and_then(Value::as_bool).unwrap_or_default();
    let request = pb::DisconnectNetworkRequest { network: network.to_owned(), container: container_of(&given), force };
    let done = engine.daemon.node(request, |mut c, r| async move { c.disconnect_network(r).await }).await;
    match done {
        Err(status) if force && status.code() == Code::NotFound => {}
        done => drop(done?),
    }
    Ok(empty(StatusCode::OK))
}
