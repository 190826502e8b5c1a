//! `rswarm join`: gets a certificate from a manager with a token, and becomes a node of its cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_api::pb;
use rswarm_api::pb::control_api_client::ControlApiClient;
use rswarm_api::tls::Credentials;
use rswarm_runtime::Blocking;
use rswarm_types::level::{FLOOR, version_of};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Role;
use rswarm_worker::Narrow;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::site::{self, Findings};
use crate::address::{self, AddressError};
use crate::admission::{self, Admitted};
use crate::daemon::Daemon;
use crate::describe;
use crate::files::{NODE_FILE_VERSION, NodeFile};
use crate::kernel;
use crate::membership::init::given;
use crate::membership::{Join, MembershipError};
use crate::serve;

/// Maximum time to look up the manager's host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two lookups of a host name.
const LOOKUP_PAUSE: Duration = Duration::from_millis(500);
/// Maximum time to remove the node from the cluster after a failed join. If no manager does this in time, the cluster
/// removes the node by itself after a minute.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(10);
const WITHDRAW_PAUSE: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// What a join is waiting for, for status messages.
#[derive(Debug, Default)]
pub struct Joining {
    waits_for: Mutex<String>,
}

impl Joining {
    fn lock(&self) -> MutexGuard<'_, String> {
        self.waits_for.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns what the join is waiting for, or an empty string if there is no join.
    pub fn waits_for(&self) -> String {
        self.lock().clone()
    }

    pub fn say(&self, waits_for: &str) {
        waits_for.clone_into(&mut self.lock());
    }

    /// Marks the beginning of a join, which ends when the returned guard is dropped.
    #[must_use]
    pub fn begin(&self, waits_for: &str) -> UnderWay<'_> {
        self.say(waits_for);
        UnderWay(self)
    }
}

pub struct UnderWay<'a>(&'a Joining);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.say("");
    }
}

/// Resolves the manager to join. The lookup is retried, because name servers may not be available right after the host
/// has started.
///
/// # Errors
///
/// If the name does not exist, or if no name server answers in time.
async fn find_manager(daemon: &Daemon, name: &str) -> Result<Vec<SocketAddr>, AddressError> {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    loop {
        let found = address::remote(name).await;
        match &found {
            Err(AddressError::Name { host, may_pass: true, .. }) if Instant::now() < deadline => {
                daemon.membership.joining.say(&format!("a name server that knows {host}"));
                sleep(LOOKUP_PAUSE).await;
            }
            _ => return found,
        }
    }
}

/// A node that the cluster has admitted.
pub struct NewNode {
    file: NodeFile,
    admitted: Admitted,
    credentials: Credentials,
    findings: Findings,
}

/// Chooses the node's addresses, and gets it admitted to the cluster.
///
/// # Errors
///
/// See [`MembershipError`]. The cluster does not have this node then.
pub async fn prepare(daemon: &Daemon, join: Join) -> Result<NewNode, MembershipError> {
    kernel::ensure()?;
    describe::check_hostname()?;
    site::checked(join.site.as_deref())?;
    let there = address::local_addresses();
    let mut given = given(daemon, join.advertise, join.listen, join.data_path);
    let port = address::told_port(&given.listen);
    let advertise = match address::advertise(&given.advertise, port, &there) {
        // Use the source address of connections to the manager.
        Err(several @ AddressError::Ambiguous { .. }) => {
            let remotes = find_manager(daemon, &join.remote).await?;
            SocketAddr::new(address::toward(&remotes, &there).ok_or(several)?, port)
        }
        found => found?,
    };
    given.note(advertise.ip(), &there);
    let listen = address::listen(&given.listen, advertise.ip(), &there)?;
    let data_path = address::data_path(&given.data_path, advertise.ip(), &there)?;
    let mut remotes = find_manager(daemon, &join.remote).await?;
    for other in &join.other_remotes {
        // The addresses are guesses, such as a name from the client's SSH settings.
        let found = address::remote(other).await.unwrap_or_default();
        remotes.extend(found.into_iter().filter(|address| !remotes.contains(address)).collect::<Vec<_>>());
    }
    let is_itself =
        |remote: &SocketAddr| remote.port() == listen.port() && there.iter().any(|local| local.address == remote.ip());
    if remotes.iter().all(is_itself) {
        return Err(AddressError::Itself { text: join.remote }.into());
    }
    if !address::is_address(&join.remote) {
        given.manager.clone_from(&join.remote);
    }
    // Check now whether the port is free. Whether the node needs it depends on its role, which the manager's answer
    // contains.
    let port = serve::bind(listen).await.map(drop);
    daemon.membership.joining.say(&format!("manager {} to answer", join.remote));
    let level = daemon.settings.feature_level;
    let admitted = admission::join_any(&remotes, &join.token, data_path, join.availability, level).await?;
    let credentials = admitted.files.credentials().map_err(crate::files::FilesError::from)?;
    let file = NodeFile {
        version: NODE_FILE_VERSION,
        cluster: admitted.cluster.to_string(),
        node: admitted.node.to_string(),
        member: 0,
        listen,
        advertise,
        data_path,
        managers: admitted.managers.clone(),
        snapshot_interval: admitted.snapshot_interval.unwrap_or(rswarm_types::limits::SNAPSHOT_INTERVAL),
        entries_kept: admitted.entries_kept,
        given: Some(given),
    };
    let mut node = NewNode { file, admitted, credentials, findings: Findings::default() };
    // The answer names no feature level. Only managers up to 0.3.0 send neither a snapshot interval nor neighbours.
    // The worker recognises other clusters below the floor by their first orders.
    if node.admitted.snapshot_interval.is_none() && node.admitted.neighbours.is_empty() {
        node.withdraw().await;
        return Err(MembershipError::Refused(format!(
            "the cluster is below feature level {FLOOR}, which this node needs\n       \
             upgrade the cluster first: all its nodes need rswarm {} or newer",
            version_of(FLOOR)
        )));
    }
    match site::enter(daemon, &mut node.file, (&node.admitted, &node.credentials), join.site.as_deref()).await {
        Ok(findings) => node.findings = findings,
        Err(error) => {
            node.withdraw().await;
            return Err(error);
        }
    }
    match port {
        // Workers do not need the port.
        Err(error) if node.admitted.role == Role::Manager => {
            node.withdraw().await;
            Err(error.into())
        }
        _ => Ok(node),
    }
}

impl NewNode {
    /// Writes the node's files.
    ///
    /// # Errors
    ///
    /// If they cannot be written. The caller then removes them.
    pub fn write(&self, daemon: &Daemon) -> Result<(), MembershipError> {
        // With autolock, a manager's key must never be stored unencrypted.
        if let Some(key) = self.admitted.unlock_key {
            daemon.data.lock_by(key)?;
        }
        daemon.data.save_certificates(&self.admitted.files)?;
        daemon.data.save_node(&self.file)?;
        Ok(())
    }

    /// Returns warnings for the user. Checks whether the paths to the managers can carry packets of networks with the
    /// default MTU.
    pub fn warnings(&self) -> Blocking<Findings> {
        let (own, cluster, mut findings) = (self.file.data_path, self.admitted.cluster, self.findings.clone());
        let hosts: BTreeSet<IpAddr> = self
            .file
            .managers
            .iter()
            .map(SocketAddr::ip)
            .filter(|ip| *ip != own && findings.encrypted_port.is_none())
            .collect_tree();
        let known = self.admitted.warnings.iter().cloned().chain(self.file.translation_warning());
        let known: Vec<String> = known.collect();
        rswarm_runtime::blocking(move || {
            let narrow = rswarm_worker::narrow_paths_from(cluster, own, &hosts).unwrap_or_else(|error| {
                tracing::warn!(%error, "paths to managers not measured");
                Vec::new()
            });
            findings.warnings.extend(narrow.iter().map(|path| path_warning(own, path)).chain(known));
            findings
        })
    }

    /// Removes the node from the cluster again.
    pub async fn withdraw(&self) {
        let deadline = Instant::now() + WITHDRAW_TIMEOUT;
        while Instant::now() < deadline {
            for manager in &self.admitted.managers {
                if timeout(CALL_TIMEOUT, self.ask_for_removal(*manager)).await.unwrap_or(false) {
                    tracing::info!("the node was removed from the cluster again");
                    return;
                }
            }
            sleep(WITHDRAW_PAUSE).await;
        }
        tracing::warn!("no manager removes the node from the cluster; this happens automatically after a minute");
    }

    /// Asks a manager to remove the node, and returns whether it is gone.
    async fn ask_for_removal(&self, manager: SocketAddr) -> bool {
        let name = self.credentials.identity().node.to_string();
        let mut client = ControlApiClient::new(self.credentials.channel(manager));
        match client.remove_node(pb::RemoveNodeRequest { name: name.clone(), force: true }).await {
            Ok(_) => return true,
            Err(status) if matches!(status.code(), Code::NotFound | Code::PermissionDenied) => return true,
            Err(_) => {}
        }
        // Demote a manager before removing it.
        let Ok(view) = client.get_node(pb::Ref { name: name.clone() }).await else { return false };
        let Some(node) = view.into_inner().node else { return false };
        let (Some(mut spec), Some(meta)) = (node.spec, node.meta) else { return false };
        if spec.role() == pb::Role::Manager {
            spec.set_role(pb::Role::Worker);
            // Ignore errors: if the node has changed in the meantime, the next attempt uses the new version.
            let _ = client
                .update_node(pb::UpdateNodeRequest { name, version: meta.version, spec: Some(spec), site: None })
                .await;
        }
        false
    }
}

fn path_warning(own: IpAddr, path: &Narrow) -> String {
    let Narrow { to, carries, needed } = path;
    format!(
        "the path from {own} to {to} carries packets of {carries} octets, and networks need {needed}: a firewall or router between them may drop the rest\n         on this node networks get a smaller MTU by themselves; for all nodes: rswarm network create --opt com.docker.network.driver.mtu={} …",
        path.network_mtu()
    )
}
