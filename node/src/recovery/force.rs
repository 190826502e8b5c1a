//! `init --force-new-cluster`: a manager that has lost the majority continues as the only one.

use std::net::SocketAddr;
use std::time::Duration;

use rswarm_manager::cluster::consensus::Consensus;
use rswarm_manager::cluster::recover::{Heir, RecoverError, Saved};
use rswarm_manager::cluster::trust::ca;
use rswarm_types::cluster::{JoinTokens, UnlockKey};
use rswarm_types::spec::ClusterSpec;
use rswarm_types::{ClusterId, MemberId, NodeId, validate};
use tokio::time::timeout;

use super::{certify, given};
use crate::address::{self, AddressError, Local};
use crate::daemon::Daemon;
use crate::describe;
use crate::files::NodeFile;
use crate::membership::{Init, MembershipError};

/// Maximum time for the other managers to elect a leader, if they are running.
const MAJORITY_WITHIN: Duration = Duration::from_secs(5);

const DISOWNED: &str = "the cluster goes on without this node, which was demoted or removed: forcing another one would undo \
                        all that was done since\n       \
                        to join again: rswarm leave --force, then the line that `rswarm join-token manager` prints on a manager";

/// A cluster that can be recreated with this node as its only manager.
pub struct ForcedCluster {
    init: Init,
    file: NodeFile,
}

/// Checks that the cluster has no majority, and chooses this node's addresses.
///
/// # Errors
///
/// If the cluster can elect a leader, or an address cannot be used.
pub async fn prepare(daemon: &Daemon, init: Init) -> Result<ForcedCluster, MembershipError> {
    let file = daemon.data.node()?.ok_or(MembershipError::NotIn)?;
    let view = daemon.membership.view();
    if let Some(member) = &view.member
        && let Some((manager, _)) = &member.manager
    {
        refuse_if_led(&manager.core().consensus, || member.worker.connected(), member.file.advertise).await?;
    }
    let old_port = file.listen.port();
    let file = at_addresses(file, &init, &address::local_addresses())?;
    // This node's manager still listens on the old port.
    if file.listen.port() != old_port {
        drop(crate::serve::bind(file.listen).await?);
    }
    Ok(ForcedCluster { init, file })
}

/// Checks that a manager cannot reach a leader. `session` returns the manager to which the node's worker is connected, and `own`
/// is the address of the node.
///
/// # Errors
///
/// If there is a leader.
pub async fn refuse_if_led(
    consensus: &Consensus,
    session: impl FnOnce() -> Option<SocketAddr>,
    own: SocketAddr,
) -> Result<(), MembershipError> {
    refuse_if_majority(consensus).await?;
    // If this manager leads or hears from a leader, the check above has covered that leader. Otherwise, a session of
    // the worker shows that another manager has a leader, because managers without one close their sessions.
    let is_led = consensus.hears_leader() || consensus.engine().status().is_leader();
    let elsewhere = session().filter(|address| !is_led && *address != own);
    let Some(other) = elsewhere else { return Ok(()) };
    Err(MembershipError::Refused(format!(
        "the manager at {other} has a leader: there is nothing to force\n       \
         it is the way from here to the leader that is closed: rswarm doctor says which"
    )))
}

impl ForcedCluster {
    /// Writes the files that the next start of the manager uses. Replacing the Raft folder is the last step: until then,
    /// the node is in the old cluster.
    ///
    /// # Errors
    ///
    /// If the state cannot be read, or the files cannot be written. The old cluster stays.
    pub async fn write(self, daemon: &Daemon) -> Result<JoinTokens, MembershipError> {
        let Self { init, file } = self;
        let damaged = |_| MembershipError::Refused("node.json does not contain a valid cluster id and node id".into());
        let (cluster, node): (ClusterId, NodeId) =
            (file.cluster.parse().map_err(damaged)?, file.node.parse().map_err(damaged)?);
        let heir = Heir {
            node,
            member: MemberId(file.member),
            description: describe::describe(&daemon.settings, file.advertise, file.data_path),
            newcomer: None,
            availability: init.availability,
        };
        let next = daemon.data.next_raft()?;
        let (raft, wall) = (daemon.data.join("raft"), daemon.environment.wall());
        let (wrap, unlock_key) = (daemon.data.wrap_key(), UnlockKey(daemon.environment.random_key()));
        let saved = rswarm_runtime::blocking(move || {
            let saved = Saved::of_manager(&raft, cluster, heir.member, wrap.as_ref())?;
            let settings = settings(&saved, &init)?;
            let saved = saved.led_by(&heir, wall)?.with_settings(settings, unlock_key, wall)?;
            saved.clone().plant(&next, &heir, wrap.as_ref())?;
            Ok::<_, MembershipError>(saved)
        });
        let saved = saved.await.map_err(|e| MembershipError::Refused(format!("the state cannot be read: {e}")))??;
        let cluster = saved.state.cluster().ok_or(RecoverError::NoCluster)?;
        let (snapshot_interval, entries_kept) = (cluster.spec.snapshot_interval, Some(cluster.spec.entries_kept()));
        let file = NodeFile { snapshot_interval, entries_kept, ..file };
        daemon.data.save_certificates(&certify(daemon, &saved, node, ca::request()?)?)?;
        daemon.data.save_node(&file)?;
        daemon.data.adopt_next_raft()?;
        tracing::warn!(advertise = %file.advertise, "the cluster was recreated with this node as its only manager");
        Ok(cluster.tokens.clone())
    }
}

/// Returns the cluster's settings with the changes from the command.
fn settings(saved: &Saved, init: &Init) -> Result<ClusterSpec, MembershipError> {
    let now = &saved.state.cluster().ok_or(RecoverError::NoCluster)?.spec;
    let next = now.with_given(&init.spec, &init.given).map_err(MembershipError::invalid)?;
    // Validate only if something changes, because stored settings may follow older rules.
    let violations = if next == *now { Vec::new() } else { validate::cluster_spec(&next) };
    if violations.is_empty() { Ok(next) } else { Err(MembershipError::invalid(violations)) }
}

async fn refuse_if_majority(consensus: &Consensus) -> Result<(), MembershipError> {
    if consensus.is_disowned().await {
        return Err(MembershipError::Refused(DISOWNED.into()));
    }
    let managers = consensus.local().membership.voters.len();
    // Below the floor, no read succeeds even with a leader.
    let is_led = || consensus.is_below_floor() && consensus.hears_leader();
    if managers < 2 || !(matches!(timeout(MAJORITY_WITHIN, consensus.read()).await, Ok(Ok(_))) || is_led()) {
        return Ok(());
    }
    Err(MembershipError::Refused(format!(
        "a majority of the cluster's {managers} managers answers: there is nothing to force\n       \
         a manager that is lost is replaced: rswarm node demote NODE, then rswarm node rm NODE, and join another"
    )))
}

/// Returns the node's identity with the addresses from the command. If the command contains none, keeps the old
/// addresses that this host still has.
fn at_addresses(file: NodeFile, init: &Init, there: &[Local]) -> Result<NodeFile, AddressError> {
    let is_here = |ip| there.iter().any(|local| local.address == ip);
    let was_here = is_here(file.data_path);
    // As with `init`, the port of `--listen-addr` is also the advertised one. A router may translate the old port.
    let listen_port = if init.listen.is_empty() { file.listen.port() } else { address::told_port(&init.listen) };
    let port = if listen_port == file.listen.port() { file.advertise.port() } else { listen_port };
    let advertise = if init.advertise.is_empty() && was_here {
        SocketAddr::new(file.advertise.ip(), port)
    } else {
        address::advertise(&init.advertise, port, there)?
    };
    let keeps_listening = init.listen.is_empty() && (file.listen.ip().is_unspecified() || is_here(file.listen.ip()));
    let listen = if keeps_listening { file.listen } else { address::listen(&init.listen, advertise.ip(), there)? };
    let listen = SocketAddr::new(listen.ip(), listen_port);
    // Keep a data path address that differs from the advertised address. Otherwise, change both together.
    let is_apart = file.data_path != file.advertise.ip() || advertise.ip() == file.advertise.ip();
    let data_path = if init.data_path.is_empty() && was_here && is_apart {
        file.data_path
    } else {
        address::data_path(&init.data_path, advertise.ip(), there)?
    };
    let mut given = if init.advertise.is_empty() { file.given.clone() } else { Some(given(init, advertise, there)) };
    if let Some(given) = given.as_mut().filter(|_| !init.listen.is_empty()) {
        given.listen.clone_from(&init.listen);
    }
    Ok(NodeFile { listen, advertise, data_path, managers: vec![advertise], given, ..file })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(advertise: [u8; 4], data_path: [u8; 4]) -> NodeFile {
        NodeFile {
            version: 1,
            cluster: String::new(),
            node: String::new(),
            member: 7,
            listen: ([0, 0, 0, 0], 2377).into(),
            advertise: (advertise, 2377).into(),
            data_path: data_path.into(),
            managers: Vec::new(),
            snapshot_interval: 10_000,
            entries_kept: None,
            given: None,
        }
    }

    #[test]
    fn existing_addresses_are_kept_and_others_follow_the_given_address() {
        let local = |address: [u8; 4]| Local { interface: "eth0".into(), address: address.into(), is_loopback: false };
        let (old, new, apart) = ([10, 99, 0, 1], [10, 99, 0, 7], [10, 98, 0, 1]);
        for (file, given, there, expected) in [
            (file(old, old), "", vec![old, new], (old, old)),
            (file(old, old), "", vec![new], (new, new)),
            (file(old, old), "10.99.0.7", vec![old, new], (new, new)),
            (file(old, apart), "10.99.0.7", vec![new, apart], (new, apart)),
            // A router translates the advertised address.
            (file([192, 0, 2, 1], old), "", vec![old], ([192, 0, 2, 1], old)),
        ] {
            let there: Vec<Local> = there.into_iter().map(local).collect();
            let init = Init {
                site: None,
                advertise: given.into(),
                listen: String::new(),
                data_path: String::new(),
                availability: None,
                spec: ClusterSpec::default(),
                given: Vec::new(),
            };
            let moved = at_addresses(file, &init, &there).expect("addresses");
            let (advertise, data_path) = expected;
            assert_eq!((moved.advertise, moved.data_path), ((advertise, 2377).into(), data_path.into()), "{given}");
        }
    }

    #[test]
    fn the_advertised_port_follows_the_listen_port() {
        let own = [10, 99, 0, 1];
        let there = [Local { interface: "eth0".into(), address: own.into(), is_loopback: false }];
        // Each row: the old ports (listening and advertised), the flags, and the new ports.
        for (old, listen, advertise, expected) in [
            ((2377, 2377), "10.99.0.1:2399", "", (2399, 2399)),
            ((2377, 2377), "0.0.0.0:2399", "10.99.0.1", (2399, 2399)),
            ((2377, 2377), "0.0.0.0:2399", "192.0.2.1:443", (2399, 443)),
            ((2399, 2399), "", "10.99.0.1", (2399, 2399)),
            ((2399, 2399), "0.0.0.0:2377", "", (2377, 2377)),
            ((2377, 443), "0.0.0.0:2377", "", (2377, 443)),
        ] {
            let file = NodeFile { listen: ([0; 4], old.0).into(), advertise: (own, old.1).into(), ..file(own, own) };
            let init = Init {
                site: None,
                advertise: advertise.into(),
                listen: listen.into(),
                data_path: String::new(),
                availability: None,
                spec: ClusterSpec::default(),
                given: Vec::new(),
            };
            let moved = at_addresses(file, &init, &there).expect("addresses");
            assert_eq!((moved.listen.port(), moved.advertise.port()), expected, "{listen} {advertise}");
        }
    }
}
