//! The `network` commands.

pub(super) mod edge;
pub(super) mod local;

use rswarm_api::{Wire, pb};
use rswarm_client::lists;
use rswarm_types::NetworkId;
use rswarm_types::conflict::NetworkInUse;
use rswarm_types::network::{Addresses, Network as NetworkNoun};
use rswarm_types::standalone::{ADDRESS_OPTION, PRIORITY_OPTION};
use rswarm_types::task::Task;

use super::{list_tasks, services, some_nodes};
use crate::args::network::{Create, Disconnect, Inspect, Ls, Network, Prune, Rm, Update};
use crate::client::{Client, is_missing, reference};
use crate::confirm::is_confirmed;
use crate::docker_json::{self, Attached};
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::json::Json;
use crate::output::{line, note, out};
use crate::view::ServiceView;
use crate::{inspect, render, specs};
use local::Found;

pub async fn run(client: &Client, command: Network) -> Result<()> {
    match command {
        Network::Connect(args) => {
            args.later.refuse()?;
            let aliases = args.alias.iter().map(|alias| alias.to_ascii_lowercase()).collect();
            let addresses = Addresses { v4: args.ip, v6: args.ip6 };
            let wanted = (!addresses.is_empty()).then(|| (ADDRESS_OPTION.to_owned(), addresses.to_string()));
            let priority = args.gw_priority.map(|priority| (PRIORITY_OPTION.to_owned(), priority.to_string()));
            let request = pb::ConnectNetworkRequest {
                network: args.network,
                container: args.container,
                aliases,
                driver_opts: wanted.into_iter().chain(priority).collect(),
            };
            client.node(request, async |mut c, r| c.connect_network(r).await).await.map(drop)
        }
        Network::Create(args) => create(client, *args).await,
        Network::Disconnect(args) => {
            let Disconnect { network, container, force } = args;
            let request = pb::DisconnectNetworkRequest { network, container, force };
            client.node(request, async |mut c, r| c.disconnect_network(r).await).await.map(drop)
        }
        Network::Ls(args) => ls(client, args).await,
        Network::Inspect(args) => inspect(client, args).await,
        Network::Rm(args) => rm(client, args).await,
        Network::Prune(args) => prune(client, args).await,
        Network::Update(args) => update(client, args).await,
    }
}

async fn update(client: &Client, Update { subnet, network }: Update) -> Result<()> {
    if subnet != "auto" && subnet.parse::<ipnet::IpNet>().is_err() {
        return Err(Error::Usage(format!(
            "invalid --subnet {subnet:?}: must be a CIDR such as 10.200.0.0/24, or auto"
        )));
    }
    let request =
        pb::UpdateNetworkRequest { name: network.clone(), subnet: Some(subnet).filter(|text| text != "auto") };
    let subnet = client.change(request, async |mut c, r| c.update_network(r).await).await?.name;
    line(&format!("Network {network} now has the subnet {subnet}."))
}

async fn create(client: &Client, args: Create) -> Result<()> {
    let spec = specs::network_spec(&args)?;
    let request = spec.to_pb();
    let id = if spec.is_of_node() {
        let made = client.node(request, async |mut c, r| c.create_network(r).await).await?;
        NetworkId::from_pb(made.id)?.to_string()
    } else {
        local::check_name(client, &spec.name).await?;
        let client = client.making([&request].into_iter());
        client.change(request, async |mut c, r| c.create_network(r).await).await?.name
    };
    for warning in client.daemon().network_warnings(&spec).await {
        note(&format!("warning: {warning}\n"));
    }
    line(&id)
}

/// Returns the cluster's services. Without an overlay network, returns none, because this node is then not in a
/// cluster.
async fn services_beside(client: &Client, networks: &[NetworkNoun]) -> Result<Vec<ServiceView>> {
    if networks.iter().any(|network| network.vni != 0) { services(client).await } else { Ok(Vec::new()) }
}

async fn ls(client: &Client, args: Ls) -> Result<()> {
    let filters = Filters::parse(&args.filter, &render::network::FILTERS)?;
    let local = local::all(client).await?;
    let mut of_cluster = match filters.any("scope", |scope| !scope.eq_ignore_ascii_case("local")) {
        true => local::of_cluster(client).await?,
        false => Vec::new(),
    };
    client.daemon().label_networks(&mut of_cluster).await;
    let services = services_beside(client, &of_cluster).await?;
    let held: Vec<NetworkId> = local.iter().filter(|l| !l.users.is_empty()).map(|l| l.network.id).collect();
    let is_used = |id: NetworkId| held.contains(&id) || services.iter().any(|view| is_on(view, id));
    let all = local.into_iter().map(|local| local.network).chain(of_cluster).collect();
    out(&render::network::listing(all, &filters, args.no_trunc, &is_used)?.show(&args.list)?)
}

fn is_on(view: &ServiceView, network: NetworkId) -> bool {
    view.service.spec.task.networks.iter().any(|attachment| attachment.target == network.to_string())
}

async fn inspect(client: &Client, args: Inspect) -> Result<()> {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in &args.networks {
        match local::find(client, name).await {
            Ok(network) => found.push(shown(client, &network, args.verbose).await?),
            Err(error) => missing.push(error),
        }
    }
    inspect::print(found, missing, args.format.as_deref())
}

/// Returns a network with its containers. With `is_verbose`, its services are included.
pub async fn shown(client: &Client, found: &Found, is_verbose: bool) -> Result<Json> {
    let containers = client.list_containers(pb::ContainersRequest { all: false, size: false, ids: Vec::new() }).await?;
    Ok(match found {
        Found::Local(local) => docker_json::local_network(local, &containers),
        Found::Cluster(network) => {
            let containers = docker_json::with_remote_containers(containers, &places(client, network).await?);
            let attached = if is_verbose { Some(attached(client, network).await?) } else { None };
            let mut labelled = [(**network).clone()];
            client.daemon().label_networks(&mut labelled).await;
            docker_json::network(&labelled[0], &containers, attached.as_deref())
        }
    })
}

/// Returns the attachments of standalone containers to a network, from all nodes.
async fn places(client: &Client, network: &NetworkNoun) -> Result<Vec<Task>> {
    if !network.spec.attachable {
        return Ok(Vec::new());
    }
    let request = pb::ListTasksRequest { attachments_of: network.id.to_string(), ..Default::default() };
    let list = client.read(request, async |mut c, r| c.list_tasks(r).await).await?;
    Ok(Wire::from_pb(list.tasks)?)
}

/// Returns the services on a network.
async fn attached(client: &Client, network: &NetworkNoun) -> Result<Vec<Attached>> {
    let tasks = list_tasks(client, lists::tasks_on(network)).await?;
    let nodes = some_nodes(client, lists::nodes_of(&tasks)).await?;
    Ok(Attached::all(network, &services(client).await?, &tasks, &nodes))
}

/// Asks for confirmation before the routing mesh's network is removed. Other networks need none.
fn may_remove(network: &NetworkNoun) -> Result<bool> {
    if !network.spec.ingress {
        return Ok(true);
    }
    let question = format!(
        "Network \"{}\" is the routing mesh: without it no service can publish ports in ingress mode, until another \
         is made with: rswarm network create --driver overlay --ingress NAME\nRemove it?",
        network.spec.name
    );
    is_confirmed(&question, "--force")
}

async fn rm(client: &Client, args: Rm) -> Result<()> {
    let mut failed = Vec::new();
    for name in &args.networks {
        match remove(client, name, args.force).await {
            Ok(true) => line(name)?,
            Ok(false) => {}
            Err(error) if args.force && is_missing(&error) => {}
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

/// If the error says that a service still uses the network, adds the command that disconnects the service.
fn with_way_off(error: Error, network: &str) -> Error {
    let Error::Conflict(why) = &error else { return error };
    match NetworkInUse::parse(why) {
        Some(NetworkInUse { service, .. }) => {
            Error::Conflict(format!("{why}, or take it off: rswarm service update --network-rm {network} {service}"))
        }
        None => error,
    }
}

/// Removes a network. Returns `false` if the user decided to keep it.
async fn remove(client: &Client, name: &str, is_forced: bool) -> Result<bool> {
    match local::find(client, name).await? {
        Found::Local(local) => remove_local(client, local.network.id).await?,
        Found::Cluster(network) if is_forced || may_remove(&network)? => {
            let removed = client.change(reference(name), async |mut c, r| c.remove_network(r).await).await;
            removed.map_err(|error| with_way_off(error, name))?;
        }
        Found::Cluster(_) => return Ok(false),
    }
    Ok(true)
}

async fn remove_local(client: &Client, id: NetworkId) -> Result<()> {
    client.node(reference(&id.to_string()), async |mut c, r| c.remove_network(r).await).await.map(drop)
}

async fn prune(client: &Client, args: Prune) -> Result<()> {
    let filters = Filters::parse(&args.filter, &render::network::PRUNE_FILTERS)?;
    let until = filters.values("until").last().map(|text| render::network::until(text, jiff::Timestamp::now()));
    let until = until.transpose()?;
    let question = "WARNING! This will remove all custom networks not used by at least one container.\n\
                    Are you sure you want to continue?";
    if !args.force && !is_confirmed(question, "--force")? {
        return Ok(());
    }
    let gone = remove_unused(client, &filters, until).await?;
    if gone.is_empty() {
        return Ok(());
    }
    out(&format!("Deleted Networks:\n{}\n\n", gone.join("\n")))
}

/// Removes unused networks that pass the filters, and returns their names. `until` is a time in Unix nanoseconds: newer
/// networks stay.
///
/// # Errors
/// Returns an error if a network cannot be removed, except if it is now in use or no longer exists.
pub async fn remove_unused(client: &Client, filters: &Filters, until: Option<u64>) -> Result<Vec<String>> {
    let may_go = |network: &NetworkNoun| render::network::may_prune(network, filters, until);
    let mut gone = Vec::new();
    for local in local::all(client).await?.iter().filter(|l| l.users.is_empty() && may_go(&l.network)) {
        gone.extend(pruned(remove_local(client, local.network.id).await, &local.network)?);
    }
    let mut of_cluster = local::of_cluster(client).await?;
    client.daemon().label_networks(&mut of_cluster).await;
    let services = services_beside(client, &of_cluster).await?;
    for network in of_cluster.iter().filter(|n| may_go(n) && !services.iter().any(|view| is_on(view, n.id))) {
        let id = network.id.to_string();
        let removed = client.change(reference(&id), async |mut c, r| c.remove_network(r).await).await;
        gone.extend(pruned(removed.map(drop), network)?);
    }
    Ok(gone)
}

/// Returns the name of a removed network. A network that is now in use stays, which is not an error.
fn pruned(removed: Result<()>, network: &NetworkNoun) -> Result<Option<String>> {
    match removed {
        Ok(()) => Ok(Some(network.spec.name.clone())),
        Err(Error::Conflict(_) | Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
