//! The code of each command, which sends requests to the daemon and prints the answers.

use rswarm_api::{Wire, pb};
use rswarm_client::lists;
use rswarm_types::network::Network;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Task;

pub(crate) use self::stack::data::has_save_point;
use crate::args::backup::Backup;
use crate::args::cluster::Swarm;
use crate::args::container::Container;
use crate::args::image::Image;
use crate::args::node::Node;
use crate::args::prune::System;
use crate::args::stack::Stack;
use crate::args::{Cli, Command, Lazy};
use crate::client::Client;
use crate::complete;
use crate::config;
use crate::docker_json::Networks;
use crate::errors::Result;
use crate::filter::Filters;
use crate::host::{DEFAULT_CONTEXT, Host, dial_stdio};
use crate::view::{NodeNames, NodeView, ServiceView, node_names};

mod access;
mod cluster;
pub mod compose;
mod container;
mod context;
mod df;
mod docker_call;
mod docker_findings;
mod docker_firewall;
mod docker_project;
mod docker_state;
mod events;
mod image;
mod info;
mod inspect;
mod network;
mod node;
mod payload;
mod prune;
mod service;
mod stack;
mod systemd;
mod takeover;
mod ui;
mod volume;

/// Runs a command that talks to the daemon.
///
/// # Errors
/// Returns the command's error.
pub async fn run(cli: Cli, daemon: &crate::Daemon) -> Result<()> {
    if let Some(folder) = &cli.config {
        config::keep_in(folder.clone());
    }
    if let Command::Context(Lazy(args)) = cli.command {
        return context::run(args);
    }
    if let Command::System(Lazy(System::DialStdio(_))) = cli.command {
        // An SSH client wants this machine's daemon, even if the user has selected another context here.
        return dial_stdio(&Host::of(Some(DEFAULT_CONTEXT), cli.to.host.as_deref(), &cli.to.proofs())?).await;
    }
    let command = match cli.command {
        // `sign-in` and `sign-out` can name their own host.
        Command::SignIn(args) => return access::sign_in::sign_in(&cli.to, args).await,
        Command::SignOut(args) => return access::sign_in::sign_out(&cli.to, &args).await,
        // Some of Compose's commands need no daemon, and work with a broken context.
        Command::Compose(Lazy(args)) => return Box::pin(compose::run(&cli.to, *args)).await,
        command => command,
    };
    let host = cli.to.host()?;
    match command {
        // The following commands also work without a daemon.
        Command::Version(args) => info::version(&host, &args).await,
        Command::Logout(args) => image::login::logout(&args),
        Command::Completion(args) => complete::print(&args),
        Command::Manual(args) => complete::write_manual(&args.folder),
        Command::Node(Lazy(Node::Add(args))) => Box::pin(node::add::run(&host, &args)).await,
        Command::Stack(Lazy(Stack::Config(args))) => stack::config(&args),
        Command::Stack(Lazy(Stack::DeployCommit)) => Box::pin(stack::commit::serve(&host)).await,
        Command::Backup(Lazy(Backup::Inspect(args))) => cluster::backup::inspect(&args),
        Command::Import(args) => match image::from::settings_file(&args) {
            Some(file) => crate::local_daemon::import_settings(daemon, &host, &file, &args),
            None => with_daemon(host, Command::Import(args)).await,
        },
        command => with_daemon(host, command).await,
    }
}

/// Runs a command with a connection to the daemon. Short forms such as `rswarm run` are the same as the long ones, such
/// as `rswarm container run`.
async fn with_daemon(host: Host, command: Command) -> Result<()> {
    let client = &Client::connect(&host).await?;
    match command {
        Command::Swarm(Lazy(args)) => on_swarm(client, args).await,
        Command::Init(args) => on_swarm(client, Swarm::Init(args)).await,
        Command::Join(args) => on_swarm(client, Swarm::Join(args)).await,
        Command::JoinToken(args) => on_swarm(client, Swarm::JoinToken(args)).await,
        Command::Leave(args) => on_swarm(client, Swarm::Leave(args)).await,
        Command::Unlock(args) => on_swarm(client, Swarm::Unlock(args)).await,
        Command::UnlockKey(args) => on_swarm(client, Swarm::UnlockKey(args)).await,
        Command::Ca(args) => on_swarm(client, Swarm::Ca(args)).await,
        Command::Backup(Lazy(args)) => on_backups(client, args).await,
        Command::BackupTarget(Lazy(args)) => volume::backup_target::run(client, args).await,
        Command::Node(Lazy(args)) => node::run(client, args).await,
        Command::Service(Lazy(args)) => service::run(client, *args).await,
        Command::Stack(Lazy(args)) => stack::run(client, args).await,
        Command::Up(Lazy(args)) => stack::up::up(client, *args).await,
        Command::Down(args) => stack::up::down(client, args).await,
        Command::Edge(Lazy(args)) => network::edge::run(client, args).await,
        Command::Ui(args) => ui::run(client, &args).await,
        Command::Audit(Lazy(args)) => access::audit::run(client, &args).await,
        Command::User(Lazy(args)) => access::users(client, args).await,
        Command::Token(Lazy(args)) => access::tokens(client, args).await,
        Command::Role(Lazy(args)) => access::roles(client, args).await,
        Command::Whoami(args) => access::whoami(client, &args).await,
        Command::Secret(Lazy(args)) => payload::secret(client, args).await,
        Command::Config(Lazy(args)) => payload::config(client, args).await,
        Command::Network(Lazy(args)) => network::run(client, args).await,
        Command::Volume(Lazy(args)) => volume::run(client, args).await,
        Command::Image(Lazy(args)) => image::run(client, args).await,
        Command::Build(Lazy(args)) => image::build::build(client, &args).await,
        Command::Builder(Lazy(args)) => image::build::run(client, args).await,
        Command::History(args) => image::run(client, Image::History(args)).await,
        Command::Images(args) => image::run(client, Image::Ls(args)).await,
        Command::Load(args) => image::run(client, Image::Load(args)).await,
        Command::Pull(args) => image::run(client, Image::Pull(args)).await,
        Command::Push(args) => image::run(client, Image::Push(args)).await,
        Command::Rmi(args) => image::run(client, Image::Rm(args)).await,
        Command::Save(args) => image::run(client, Image::Save(args)).await,
        Command::Tag(args) => image::run(client, Image::Tag(args)).await,
        Command::Container(Lazy(args)) => on_containers(client, args).await,
        Command::Attach(args) => on_containers(client, Container::Attach(args)).await,
        Command::Commit(args) => on_containers(client, Container::Commit(args)).await,
        Command::Cp(args) => on_containers(client, Container::Cp(args)).await,
        Command::Create(Lazy(args)) => on_containers(client, Container::Create(args)).await,
        Command::Diff(args) => on_containers(client, Container::Diff(args)).await,
        Command::Exec(args) => on_containers(client, Container::Exec(args)).await,
        Command::Export(args) => on_containers(client, Container::Export(args)).await,
        Command::Kill(args) => on_containers(client, Container::Kill(args)).await,
        Command::Logs(args) => on_containers(client, Container::Logs(args)).await,
        Command::Pause(args) => on_containers(client, Container::Pause(args)).await,
        Command::Port(args) => on_containers(client, Container::Port(args)).await,
        Command::Ps(args) => on_containers(client, Container::Ls(args)).await,
        Command::Rename(args) => on_containers(client, Container::Rename(args)).await,
        Command::Restart(args) => on_containers(client, Container::Restart(args)).await,
        Command::Rm(args) => on_containers(client, Container::Rm(args)).await,
        Command::Run(Lazy(args)) => on_containers(client, Container::Run(args)).await,
        Command::Start(args) => on_containers(client, Container::Start(args)).await,
        Command::Stats(args) => on_containers(client, Container::Stats(args)).await,
        Command::Stop(args) => on_containers(client, Container::Stop(args)).await,
        Command::Top(args) => on_containers(client, Container::Top(args)).await,
        Command::Unpause(args) => on_containers(client, Container::Unpause(args)).await,
        Command::Update(args) => on_containers(client, Container::Update(args)).await,
        Command::Wait(args) => on_containers(client, Container::Wait(args)).await,
        Command::System(Lazy(args)) => on_system(client, args).await,
        Command::Events(args) => on_system(client, System::Events(args)).await,
        Command::Info(args) => on_system(client, System::Info(args)).await,
        Command::Import(args) => image::from::import(client, args).await,
        Command::Takeover(args) => Box::pin(takeover::run(client, &args)).await,
        Command::Search(args) => image::from::search(client, args).await,
        Command::PortForward(args) => access::while_permitted(client, container::forward::run(client, args)).await,
        Command::Inspect(args) => inspect::run(client, args).await,
        Command::Login(args) => image::login::login(client, args).await,
        Command::Address(Lazy(args)) => cluster::address::run(client, args).await,
        Command::Status(args) => cluster::status::run(client, &args).await,
        Command::Doctor(args) => cluster::doctor::run(client, &args).await,
        // `crate::run` and `run` have already handled the commands that work without a daemon.
        Command::Daemon(_) | Command::Compose(_) | Command::Context(_) | Command::Version(_) => Ok(()),
        Command::Logout(_) | Command::Completion(_) | Command::Manual(_) => Ok(()),
        Command::SignIn(_) | Command::SignOut(_) => Ok(()),
    }
}

async fn on_swarm(client: &Client, command: Swarm) -> Result<()> {
    match command {
        Swarm::Init(args) => cluster::init(client, args).await,
        Swarm::Join(args) => cluster::join(client, args).await,
        Swarm::JoinToken(args) => cluster::join_token(client, args).await,
        Swarm::Leave(args) => cluster::leave(client, args).await,
        Swarm::Update(args) => cluster::update(client, args).await,
        Swarm::Unlock(args) => cluster::autolock::unlock(client, args).await,
        Swarm::UnlockKey(args) => cluster::autolock::unlock_key(client, args).await,
        Swarm::Ca(args) => cluster::root::ca(client, args).await,
    }
}

async fn on_backups(client: &Client, command: Backup) -> Result<()> {
    match command {
        Backup::Save(args) => cluster::backup::save(client, args).await,
        Backup::Restore(args) => cluster::backup::restore(client, *args).await,
        Backup::Inspect(args) => cluster::backup::inspect(&args),
    }
}

async fn on_containers(client: &Client, command: Container) -> Result<()> {
    match command {
        Container::Attach(args) => container::enter::attach(client, args).await,
        Container::Commit(args) => image::from::commit(client, args).await,
        Container::Cp(args) => container::copy::run(client, args).await,
        Container::Create(args) => image::from::create(client, *args).await,
        Container::Diff(args) => image::from::diff(client, args).await,
        Container::Export(args) => image::from::export(client, args).await,
        Container::Exec(args) => container::enter::exec(client, args).await,
        Container::Inspect(args) => inspect::containers(client, args).await,
        Container::Kill(args) => container::kill(client, args).await,
        Container::Logs(args) => container::logs(client, args).await,
        Container::Ls(args) => info::containers(client, &args).await,
        Container::Pause(args) => container::inspect_running::pause(client, args).await,
        Container::Port(args) => container::inspect_running::port(client, args).await,
        Container::Rename(args) => container::inspect_running::rename(client, args).await,
        Container::Stats(args) => {
            access::while_permitted(client, container::inspect_running::stats(client, args)).await
        }
        Container::Top(args) => container::inspect_running::top(client, args).await,
        Container::Unpause(args) => container::inspect_running::unpause(client, args).await,
        Container::Update(args) => container::inspect_running::update(client, args).await,
        Container::Prune(args) => prune::containers(client, args).await,
        Container::Restart(args) => container::restart(client, args).await,
        Container::Rm(args) => container::rm(client, args).await,
        Container::Run(args) => container::run(client, *args).await,
        Container::Start(args) => container::start(client, args).await,
        Container::Stop(args) => container::stop(client, args).await,
        Container::Wait(args) => container::wait(client, args).await,
    }
}

async fn on_system(client: &Client, command: System) -> Result<()> {
    match command {
        System::Df(args) => df::run(client, &args).await,
        System::Events(args) => events::run(client, args).await,
        System::Info(args) => info::info(client, &args).await,
        System::Prune(args) => prune::everything(client, args).await,
        System::DialStdio(_) => Ok(()),
    }
}

pub use access::list as access_list;
pub use container::copy::failed as copy_error;
pub use image::store::store_archive;
pub use network::local::is_in_swarm;
pub use volume::backup_target::targets as backup_targets;

/// Returns all nodes.
///
/// # Errors
/// Returns an error if the managers do not answer or deny access.
pub async fn nodes(client: &Client) -> Result<Vec<NodeView>> {
    some_nodes(client, pb::ListNodesRequest::default()).await
}

/// Returns the cluster's list for published ports without one of their own.
async fn default_clients(client: &Client) -> Result<Vec<rswarm_types::spec::Clients>> {
    let cluster = client.read(pb::Empty {}, async |mut c, r| c.get_cluster(r).await).await?;
    Ok(<rswarm_types::spec::ClusterSpec as rswarm_api::Wire>::from_pb(cluster.spec.unwrap_or_default())?
        .traffic
        .port_allow)
}

/// Returns the nodes that a request selects.
///
/// # Errors
/// See [`nodes`].
pub async fn some_nodes(client: &Client, request: pb::ListNodesRequest) -> Result<Vec<NodeView>> {
    client.read(request, lists::nodes).await
}

/// Returns the tasks that a request selects.
async fn list_tasks(client: &Client, request: pb::ListTasksRequest) -> Result<Vec<Task>> {
    client.read(request, lists::tasks).await
}

/// Checks that all nodes support these specs.
async fn check_support(client: &Client, specs: &[ServiceSpec]) -> Result<()> {
    client.daemon().check_support(specs).await.map_err(|status| client.explain(status))
}

/// Returns the display name of each node.
async fn names(client: &Client) -> Result<NodeNames> {
    Ok(node_names(&nodes(client).await?))
}

/// Returns the display names of the nodes that have these tasks.
async fn names_of(client: &Client, tasks: &[Task]) -> Result<NodeNames> {
    Ok(node_names(&some_nodes(client, lists::nodes_of(tasks)).await?))
}

/// Like [`names_of`]. Also returns the task filters with `self` replaced by the id of this node.
async fn names_for(client: &Client, tasks: &[Task], filters: &Filters, known: &[&str]) -> Result<(NodeNames, Filters)> {
    let nodes = some_nodes(client, lists::nodes_of(tasks)).await?;
    Ok((node_names(&nodes), filters.at_home(&nodes, known)))
}

/// Returns all services.
async fn services(client: &Client) -> Result<Vec<ServiceView>> {
    some_services(client, pb::ListServicesRequest::default()).await
}

/// Returns the services that a request selects.
async fn some_services(client: &Client, request: pb::ListServicesRequest) -> Result<Vec<ServiceView>> {
    client.read(request, lists::services).await
}

/// Returns the services of a stack.
async fn services_of_stack(client: &Client, stack: &str) -> Result<Vec<ServiceView>> {
    some_services(client, lists::of_stack(stack)).await
}

/// Returns the service with this name or id.
async fn service_named(client: &Client, name: &str) -> Result<ServiceView> {
    let name = crate::client::reference(name);
    let view = client.read(name, async |mut c, r| c.get_service(r).await).await?;
    Ok(ServiceView::read(view)?)
}

/// Returns all networks of the cluster.
async fn networks(client: &Client) -> Result<Networks> {
    some_networks(client, Some(pb::ListNetworksRequest::default())).await
}

/// Returns the networks that a request selects, or none without a request.
async fn some_networks(client: &Client, request: Option<pb::ListNetworksRequest>) -> Result<Networks> {
    let Some(request) = request else { return Ok(Networks::new()) };
    let list = client.read(request, async |mut c, r| c.list_networks(r).await).await?;
    let networks: Vec<Network> = Wire::from_pb(list.networks)?;
    Ok(networks.into_iter().map(|network| (network.id, network)).collect())
}
