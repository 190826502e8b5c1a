//! The commands `init`, `join`, `join-token`, `swarm update` and `leave`.

pub(super) mod address;
pub(super) mod autolock;
pub(super) mod backup;
pub(super) mod doctor;
pub(super) mod root;
mod saved_firewall;
pub(super) mod status;

use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_types::NodeId;
use rswarm_types::access::ui::callback_url;
use rswarm_types::level::FLOOR;
use rswarm_types::spec::{Availability, ClusterSpec, PortRule, Role, STACK_LABEL};
use tokio::time::sleep;

use super::service::change::surroundings;
use crate::args::cluster::{Addresses, Init, Join, JoinToken, Leave, Update};
use crate::client::Client;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::output::{line, note, out};
use crate::render::status::OF_TWO_MANAGERS;
use crate::specs;

const FORCE_QUESTION: &str = "This node becomes the cluster's only manager. All other managers are removed, even if they are only unreachable, \
                              and changes that only they have are lost.\nContinue?";
/// Interval at which `join` asks the daemon for its progress.
const LOOK: Duration = Duration::from_secs(1);

pub fn availability(addresses: &Addresses) -> Result<i32> {
    let read = addresses.availability.as_ref().map_or(Ok(Availability::default()), |text| text.parse());
    match read {
        Ok(availability) => Ok(availability.to_pb()),
        Err(error) => Err(Error::Usage(format!("invalid --availability {error}"))),
    }
}

pub async fn init(client: &Client, args: Init) -> Result<()> {
    let (spec, availability) = specs::cluster_spec(&args)?;
    // Ask only in a terminal, because scripts written for Docker use --force-new-cluster without --force.
    let is_asked = args.force_new_cluster && !args.force && std::io::stdin().is_terminal();
    if is_asked && !is_confirmed(FORCE_QUESTION, "--force")? {
        return Ok(());
    }
    let request = pb::InitRequest {
        advertise_address: args.addresses.advertise_addr.clone(),
        listen_address: args.addresses.listen_addr.clone(),
        data_path_address: args.addresses.data_path_addr.clone(),
        availability: availability.map(|availability| availability.to_pb()),
        spec: Some(spec.to_pb()),
        force_new_cluster: args.force_new_cluster,
        given: specs::given_settings(&args),
        site: args.site.clone(),
    };
    let client = client.waiting_for("creating the swarm".into());
    let reply = client.node(request, async |mut c, r| c.init(r).await).await?;
    say_how_to_join("Swarm initialized", reply)?;
    if args.force_new_cluster {
        warn_of_frozen_tasks(&client).await;
    }
    if spec.autolock {
        out("\n")?;
        autolock::say_key(&client).await?;
    }
    // With `--force-new-cluster`, this manager's disk still has the previous autolock setting, so apply the new one.
    // The manager of a new cluster is locked from the start.
    match args.autolock {
        Some(is_locked) if args.force_new_cluster => autolock::apply(&client, is_locked).await,
        _ => Ok(()),
    }
}

/// Names the services that stay frozen in a recreated cluster, and how each one continues.
async fn warn_of_frozen_tasks(client: &Client) {
    match client.read(pb::TroublesRequest::default(), async |mut c, r| c.list_troubles(r).await).await {
        Ok(found) => {
            for frozen in found.troubles.iter().filter(|own| own.code == rswarm_types::finding::Code::TaskFrozen) {
                note(&format!("warning: {}\n         {}\n", frozen.problem, frozen.advice));
            }
        }
        Err(error) => {
            note(&format!("warning: cannot look for frozen services: {error}\n         try: rswarm status\n"))
        }
    }
}

/// Prints that this node is now the first manager of a cluster, and how other nodes join.
pub fn say_how_to_join(done: &str, reply: pb::InitReply) -> Result<()> {
    let node: NodeId = Wire::from_pb(reply.node)?;
    reply.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    out(&format!(
        "{done}: this node ({node}) is now a manager.\n\n\
         To add a worker to this swarm, run on it:\n\n    \
         rswarm join --token {} {}\n\n\
         To add a manager to this swarm, run here `rswarm join-token manager` and do what it says.\n",
        reply.worker_token, reply.address
    ))
}

pub async fn join(client: &Client, args: Join) -> Result<()> {
    let request = pb::JoinRequest {
        remote: args.remote.trim().to_owned(),
        // A token that was copied from a terminal may end with a line break.
        token: args.token.trim().to_owned(),
        advertise_address: args.addresses.advertise_addr.clone(),
        listen_address: args.addresses.listen_addr.clone(),
        data_path_address: args.addresses.data_path_addr.clone(),
        availability: availability(&args.addresses)?,
        site: args.site.clone(),
        other_remotes: Vec::new(),
    };
    let mut joining = pin!(client.node(request, async |mut c, r| c.join(r).await));
    let mut told = String::new();
    let reply = loop {
        let waits_for = if told.is_empty() { "joining the swarm" } else { &told };
        let client = client.waiting_for(waits_for.to_owned());
        tokio::select! {
            reply = &mut joining => break reply?,
            () = sleep(LOOK) => {}
        }
        // Ignore errors: the join does not need these progress messages.
        let info = client.info().await.unwrap_or_default();
        if !info.joining.is_empty() && info.joining != told {
            note(&format!("waiting for {}\n", info.joining));
            told = info.joining;
        }
    };
    let role: Role = Wire::from_pb(reply.role)?;
    for warning in &reply.warnings {
        note(&format!("warning: {warning}\n"));
    }
    if !reply.site_note.is_empty() {
        note(&format!("{}\n", reply.site_note));
    }
    line(&format!("This node joined a swarm as a {role}."))?;
    if role == Role::Manager {
        let info = client.info().await.unwrap_or_default();
        if info.manager_count == 2 {
            note(&format!("{OF_TWO_MANAGERS}\n"));
        }
    }
    Ok(())
}

pub async fn join_token(client: &Client, args: JoinToken) -> Result<()> {
    let role: Role = args.role.parse().map_err(|e| Error::Usage(format!("invalid ROLE {e}")))?;
    let is_manager = role == Role::Manager;
    let tokens = if args.rotate {
        let request = pb::RotateTokensRequest { worker: !is_manager, manager: is_manager };
        client.change(request, async |mut c, r| c.rotate_tokens(r).await).await?
    } else {
        client.read(pb::Empty {}, async |mut c, r| c.get_tokens(r).await).await?
    };
    let token = if is_manager { tokens.manager } else { tokens.worker };
    if args.quiet {
        return line(&token);
    }
    if args.rotate {
        note(&format!("Successfully rotated {role} join token.\n\n"));
    }
    let info = client.info().await?;
    let address = match (info.is_manager, info.managers.first()) {
        (false, Some(manager)) => manager.clone(),
        _ => info.advertise_address,
    };
    out(&format!("To add a {role} to this swarm, run on it:\n\n    rswarm join --token {token} {address}\n\n"))?;

    let own = super::node::node_named(client, "self").await.map(|view| view.node);
    if let Ok(own) = own.inspect_err(|error| note(&format!("warning: cannot look up the public address: {error}\n")))
        && let Some((public, control)) = own.public().zip(own.description.control_address)
        && info.is_manager
        && public != control.ip()
    {
        note(&format!(
            "At other sites, use the address {} instead.\n",
            std::net::SocketAddr::new(public, control.port())
        ));
    }
    Ok(())
}

pub async fn update(client: &Client, args: Update) -> Result<()> {
    let (version, mut spec) = settings(client).await?;
    let was_locked = spec.autolock;
    if !specs::change_cluster(&args, &mut spec, &surroundings())? {
        return test_alerts(client).await;
    }
    send_settings(client, version, &spec).await?;
    line("Swarm updated.")?;
    if !args.port_allow.is_empty() && !spec.traffic.port_allow.is_empty() {
        note("The list does not cover domains, or containers on host and macvlan networks.\n");
        let exceeds = |rule: &PortRule| !rule.clients.is_within(&spec.traffic.port_allow);
        for view in super::services(client).await? {
            let own = &view.service.spec;
            if own.endpoint.access.allow.iter().any(exceeds) {
                let deployers = own
                    .labels
                    .get(STACK_LABEL)
                    .map(|stack| format!("; its deployers now need: rswarm stack allow --port-allow CLIENTS {stack}"));
                note(&format!("Service {} keeps its own, wider list{}\n", own.name, deployers.unwrap_or_default()));
            }
        }
    }
    let domain = &spec.ui.domain;
    if args.ui.ui_domain.is_some() && !domain.is_empty() {
        note(&format!(
            "The dashboard is at https://{domain} once the name leads to a manager; check with: rswarm edge ls\n"
        ));
    }
    if args.ui.oidc_issuer.as_ref().is_some_and(|issuer| !issuer.is_empty()) {
        note(&match domain.as_str() {
            "" => "Sign-ins also need a domain: rswarm swarm update --ui-domain NAME\n".to_owned(),
            domain => format!("Register this redirect URL at the provider: {}\n", callback_url(domain)),
        });
    }
    if spec.autolock && !was_locked {
        autolock::say_key(client).await?;
    }
    // Apply the setting even if it has not changed, because an earlier command may have been interrupted.
    if args.autolock.is_some() {
        autolock::apply(client, spec.autolock).await?;
    }
    if args.notify_test { test_alerts(client).await } else { Ok(()) }
}

async fn test_alerts(client: &Client) -> Result<()> {
    line(&client.daemon().test_alerts().await.map_err(|status| client.explain(status))?)
}

/// Returns the version and the settings of the cluster.
pub async fn settings(client: &Client) -> Result<(u64, ClusterSpec)> {
    let cluster = client.read(pb::Empty {}, async |mut c, r| c.get_cluster(r).await).await?;
    Ok((cluster.meta.unwrap_or_default().version, Wire::from_pb(cluster.spec.unwrap_or_default())?))
}

/// Replaces the settings of the cluster, unless they have changed since `version`.
pub async fn send_settings(client: &Client, version: u64, spec: &ClusterSpec) -> Result<()> {
    if spec.needs_level() > FLOOR {
        client.daemon().check_upgraded().await.map_err(|status| client.explain(status))?;
    }
    let mut spec = spec.to_pb();
    // Without these fields, managers keep the current settings.
    spec.edge.get_or_insert_default();
    spec.ui.get_or_insert_default();
    spec.notify.get_or_insert_default();
    spec.traffic.get_or_insert_default();
    let request = pb::UpdateClusterRequest { version, spec: Some(spec), rotate_unlock_key: false };
    client.change(request, async |mut c, r| c.update_cluster(r).await).await.map(drop)
}

pub async fn leave(client: &Client, args: Leave) -> Result<()> {
    let client = client.waiting_for("leaving: the managers must agree, then this node's containers stop".into());
    client.node(pb::LeaveRequest { force: args.force }, async |mut c, r| c.leave(r).await).await?;
    line("Node left the swarm.")
}
