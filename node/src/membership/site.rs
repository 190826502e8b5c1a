//! Finds the site of a node that joins.

use std::net::IpAddr;

use rswarm_api::pb::ca_client::CaClient;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_netd::ping::{self, PROBE_TIMEOUT};
use rswarm_types::assignment::Peer;
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::site;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::MembershipError;
use crate::address::{self, Local};
use crate::admission::{Admitted, within};
use crate::daemon::Daemon;
use crate::describe;
use crate::files::NodeFile;

/// The result of a join, for the user.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    pub note: String,
    pub warnings: Vec<String>,
    /// The port of the tunnels, if a node at another site is ready.
    pub encrypted_port: Option<u16>,
}

/// Returns the stored form of `--site`.
pub fn checked(name: Option<&str>) -> Result<Option<String>, MembershipError> {
    name.map(site::parse_name).transpose().map_err(|why| MembershipError::Invalid(format!("invalid --site {why}")))
}

/// Gives a host with both IP versions the one of its manager, unless the user has chosen addresses.
fn follow_version(file: &mut NodeFile, manager: &Peer, there: &[Local]) {
    let Some(given) = file
        .given
        .as_mut()
        .filter(|given| [&given.advertise, &given.data_path, &given.listen].iter().all(|text| text.is_empty()))
    else {
        return;
    };
    let own = address::toward(&[(manager.address, GOSSIP_PORT).into()], there);
    if let Some(own) = own.filter(|own| own.is_ipv4() != file.data_path.is_ipv4()) {
        file.advertise.set_ip(own);
        file.data_path = own;
        given.note(own, there);
    }
}

/// Returns whether the manager sees the data path address `own` on a connection to its own data path address. Another
/// path, such as the one that the user has dialled, proves nothing about VXLAN frames.
async fn is_untranslated(credentials: &Credentials, manager: &Peer, port: u16, own: IpAddr) -> bool {
    let mut client = CaClient::new(credentials.channel((manager.address, port).into()));
    let reply = timeout(PROBE_TIMEOUT, client.get_root_ca(pb::GetRootCaRequest {})).await;
    matches!(reply, Ok(Ok(reply)) if reply.get_ref().source == Some(own.to_string()))
}

/// Puts an admitted node into the site `wanted`, or else into the one that it reaches, or else into a new one.
pub async fn enter(
    daemon: &Daemon,
    file: &mut NodeFile,
    (admitted, credentials): (&Admitted, &Credentials),
    wanted: Option<&str>,
) -> Result<Findings, MembershipError> {
    let there = address::local_addresses();
    let addresses: Vec<IpAddr> = there.iter().map(|own| own.address).collect();
    let router_of = |source: Option<String>| source?.parse().ok().filter(|one| site::is_translated(*one, &addresses));
    let Some(manager) = admitted.neighbours.first() else {
        if wanted.is_some() {
            return Err(MembershipError::Refused(
                "the manager names no site, so --site cannot be checked; try again, or join through another manager"
                    .into(),
            ));
        }
        let asked = timeout(
            PROBE_TIMEOUT,
            CaClient::new(credentials.channel(admitted.dialled)).get_root_ca(pb::GetRootCaRequest {}),
        )
        .await;
        let warning = router_of(asked.ok().and_then(|reply| reply.ok()?.into_inner().source)).map(|router| {
            format!(
                "this node is behind a router ({router}), so container traffic may not pass\n         \
                 give it its own site: rswarm node update --site NAME {}",
                describe::hostname()
            )
        });
        return Ok(Findings { warnings: warning.into_iter().collect(), ..Findings::default() });
    };
    let mut nodes: Vec<&Peer> =
        admitted.neighbours.iter().filter(|node| wanted.is_none_or(|name| name == site::shown(&node.site))).collect();
    let former = daemon.data.former_nodes();
    nodes.retain(|node| !former.contains(&node.id));
    let first = nodes.first().copied();
    first.inspect(|node| follow_version(file, node, &there));
    let own = file.data_path;
    nodes.retain(|node| node.address.is_ipv4() == own.is_ipv4() && node.address != own);
    if let Some((name, node)) = wanted.zip(first).filter(|_| nodes.is_empty()) {
        return Err(MembershipError::Refused(format!(
            "this host has the address {own}, and cannot reach {} at site {name}; choose another site",
            node.address
        )));
    }
    let addresses: Vec<_> = nodes.iter().map(|node| (node.id, node.address)).collect();
    let answer = ping::probe_site(admitted.cluster, own, &addresses)
        .await
        .map_err(|error| MembershipError::Refused(format!("cannot probe other nodes: {error}")))?;
    let (answered, seen) = (answer.neighbour.map(|at| nodes[at]), answer.router);
    if let Some((name, router)) = wanted.zip(seen).filter(|_| answered.is_none()) {
        return Err(MembershipError::Refused(format!(
            "a router ({router}) is between this host and site {name}; choose another site, or leave out --site"
        )));
    }
    let neighbour = match answered {
        // Only a firewall is in the way, which is no reason for another site.
        None if nodes.contains(&manager)
            && is_untranslated(credentials, manager, admitted.dialled.port(), own).await =>
        {
            Some(manager)
        }
        found => found,
    };
    if let Some((name, node)) = wanted.zip(nodes.first()).filter(|_| neighbour.is_none()) {
        return Err(MembershipError::Refused(format!(
            "{} at site {name} does not answer; start or remove node {}, open {GOSSIP_PORT}/udp between the nodes, or choose another site",
            node.address,
            node.id.short()
        )));
    }
    let request = pb::EnterSiteRequest {
        site: wanted.or(neighbour.map(|node| site::shown(&node.site))).map(str::to_owned),
        hostname: describe::hostname(),
        former: former.to_pb(),
        dialled: admitted.dialled.ip().to_string(),
        // A probe has checked a site that the user did not choose.
        data_path: wanted.map(|_| own.to_string()).unwrap_or_default(),
    };
    let reply =
        within(admitted.dialled, CaClient::new(credentials.channel(admitted.dialled)).enter_site(request)).await?;
    let router = router_of(reply.source.clone());
    // Raft tells managers apart by their advertised addresses.
    if let Some((router, given)) = router.zip(file.given.as_mut())
        && admitted.role == rswarm_types::spec::Role::Manager
        && admitted.managers.contains(&file.advertise)
    {
        file.advertise.set_ip(router);
        given.note(router, &there);
    }
    let (mut warnings, mut is_apart) = (Vec::new(), false);
    if let Some(other) = neighbour.filter(|node| node.site == reply.site).map(|node| node.address) {
        let is_public = site::is_public(other) || site::is_public(own);
        is_apart = is_public && reply.encrypts_public;
        // A netd that 0.4.0 has started answers no pings, and may outlive a jump.
        if answered.is_none()
            && !matches!(timeout(PROBE_TIMEOUT, TcpStream::connect((other, GOSSIP_PORT))).await, Ok(Ok(_)))
        {
            warnings.push(format!("{other} does not answer on port {GOSSIP_PORT}, so container traffic may not pass\n         open {GOSSIP_PORT}/tcp and {GOSSIP_PORT}/udp between the nodes; rswarm doctor checks the other ports"));
        }
        if is_public && !is_apart {
            warnings.push(format!("container traffic to {other} uses public addresses, and is not encrypted\n         to encrypt it, give this node its own site: rswarm node update --site NAME {}", describe::hostname()));
        }
    }
    let encrypted_port = u16::try_from(reply.encrypted_port).ok().filter(|_| reply.has_others || is_apart);
    let encrypted = if is_apart { " Container traffic between public addresses is encrypted." } else { "" };
    Ok(Findings { note: (note(&reply, router) + encrypted).trim_start().to_owned(), warnings, encrypted_port })
}

fn note(reply: &pb::EnterSiteReply, router: Option<IpAddr>) -> String {
    let rest = format!("{} the site \"{}\".", if reply.is_new { "forms" } else { "is at" }, site::shown(&reply.site));
    match router {
        _ if !reply.has_others && reply.site.is_empty() => String::new(),
        Some(router) => format!("This node is behind a router ({router}). It {rest}"),
        None => format!("This node {rest}"),
    }
}
