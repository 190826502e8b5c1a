//! Backups of the cluster's state, and clusters that are restored from them.

use rswarm_api::{Wire, pb};
use rswarm_manager::Snapshot;
use rswarm_manager::cluster::recover::{Heir, Saved, write_state};
use rswarm_manager::cluster::trust::ca;
use rswarm_types::cluster::JoinTokens;
use rswarm_types::spec::Role;
use rswarm_types::{MemberId, NodeId};

use super::still_running::refuse_if_running;
use super::{certify, given};
use crate::address;
use crate::daemon::Daemon;
use crate::describe::{self, VERSION};
use crate::files::{CertificateFiles, FilesError, NODE_FILE_VERSION, NodeFile};
use crate::membership::{MembershipError, Restore};
use crate::serve;

const NO_MANAGER: &str = "this node is no manager and has no state of the cluster\n       \
                          type it on a manager: rswarm backup save FILE";

impl Daemon {
    /// Returns the content of a backup: its description, and the records of the cluster's state.
    ///
    /// # Errors
    ///
    /// If this node is not a manager, or is locked.
    pub async fn backup(&self) -> Result<(pb::BackupManifest, Vec<u8>), MembershipError> {
        if self.data.is_locked() {
            return Err(FilesError::Sealed.into());
        }
        let view = self.membership.view();
        let manager = view.manager().ok_or_else(|| MembershipError::Refused(NO_MANAGER.into()))?;
        let consensus = &manager.core().consensus;
        // Without a majority, a backup is especially important. It then contains the state of this manager.
        let (snapshot, behind) = match consensus.read().await {
            Ok(snapshot) => (snapshot, String::new()),
            Err(error) => (consensus.local(), error.to_string()),
        };
        if snapshot.state.cluster().is_none() {
            return Err(MembershipError::Refused("this manager has not heard of its cluster yet; try again".into()));
        }
        let manifest = pb::BackupManifest { behind, ..self.manifest(&snapshot) };
        let state = snapshot.state;
        let written = rswarm_runtime::blocking(move || {
            let mut records = Vec::new();
            write_state(&state, &mut records).map(|()| records)
        });
        let unwritten = |why: String| MembershipError::Refused(format!("the state cannot be written: {why}"));
        let records = written.await.map_err(|e| unwritten(e.to_string()))?.map_err(|e| unwritten(e.to_string()))?;
        Ok((manifest, records))
    }

    fn manifest(&self, snapshot: &Snapshot) -> pb::BackupManifest {
        let state = &snapshot.state;
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        pb::BackupManifest {
            version: VERSION.into(),
            feature_level: state.level(),
            saved_at: self.environment.wall().0,
            saved_by: describe::hostname(),
            cluster: state.cluster().map(|cluster| cluster.id).unwrap_or_default().to_pb(),
            term: snapshot.at.term,
            index: snapshot.at.index,
            nodes: count(state.nodes().count()),
            managers: count(state.nodes().filter(|node| node.membership.role == Role::Manager).count()),
            services: count(state.services().filter(|service| !service.removing).count()),
            networks: count(state.networks().filter(|network| !network.removing).count()),
            tasks: count(state.task_count()),
            behind: String::new(),
        }
    }
}

/// A cluster that can be restored.
pub struct RestoredCluster {
    file: NodeFile,
    files: CertificateFiles,
    saved: Saved,
    heir: Heir,
}

/// Reads the backup, and makes this node the only manager in its state.
///
/// # Errors
///
/// If the backup cannot be used, or if the saved cluster is still running and `force` is not set.
pub async fn prepare(daemon: &Daemon, restore: Restore) -> Result<RestoredCluster, MembershipError> {
    let Restore { manifest, records, init, force, source } = restore;
    // The core has already refused nodes in a cluster. This also reports an identity file that cannot be read.
    if daemon.data.node()?.is_some() {
        return Err(MembershipError::AlreadyIn);
    }
    let there = address::local_addresses();
    let advertise = address::advertise(&init.advertise, address::told_port(&init.listen), &there)?;
    let listen = address::listen(&init.listen, advertise.ip(), &there)?;
    let data_path = address::data_path(&init.data_path, advertise.ip(), &there)?;
    // Report a port in use now, because the user can free it now.
    drop(serve::bind(listen).await?);
    let request = ca::request()?;
    let key_hash = ca::check_request(&request.csr)?.key_hash;
    let heir = Heir {
        node: NodeId(daemon.environment.random()),
        member: MemberId(u64::try_from(daemon.environment.random() >> 64).unwrap_or(1).max(1)),
        description: describe::describe(&daemon.settings, advertise, data_path),
        newcomer: Some(key_hash),
        availability: init.availability,
    };
    let saved = rswarm_runtime::blocking(move || Saved::of_records(&records, (manifest.term, manifest.index)));
    let saved = saved.await.map_err(|e| MembershipError::Refused(format!("the backup cannot be read: {e}")))??;
    // With its own root certificate, the restored cluster is no rival of the saved one.
    if !force && source.as_ref().is_none_or(|source| source.root.is_none()) {
        refuse_if_running(daemon, &saved, data_path).await?;
    }
    let (environment, led) = (daemon.environment.clone(), heir.clone());
    let saved = rswarm_runtime::blocking(move || match source {
        Some(source) => saved.revived(&source, &led, environment.wall(), &|| environment.random()),
        None => saved.led_by(&led, environment.wall()),
    });
    let saved = saved.await.map_err(|e| MembershipError::Refused(format!("the backup cannot be used: {e}")))??;
    let files = certify(daemon, &saved, heir.node, request)?;
    let cluster = saved.state.cluster().ok_or(MembershipError::NotIn)?;
    let file = NodeFile {
        version: NODE_FILE_VERSION,
        cluster: cluster.id.to_string(),
        node: heir.node.to_string(),
        member: heir.member.0,
        listen,
        advertise,
        data_path,
        managers: vec![advertise],
        snapshot_interval: cluster.spec.snapshot_interval,
        entries_kept: Some(cluster.spec.entries_kept()),
        given: Some(given(&init, advertise, &there)),
    };
    Ok(RestoredCluster { file, files, saved, heir })
}

impl RestoredCluster {
    /// Writes the files from which this node's manager starts.
    ///
    /// # Errors
    ///
    /// If they cannot be written. The caller then removes them.
    pub async fn write(self, daemon: &Daemon) -> Result<JoinTokens, MembershipError> {
        let Self { file, files, saved, heir } = self;
        let tokens = saved.state.cluster().ok_or(MembershipError::NotIn)?.tokens.clone();
        let raft = daemon.data.join("raft");
        let planted = rswarm_runtime::blocking(move || saved.plant(&raft, &heir, None));
        planted.await.map_err(|e| MembershipError::Refused(format!("the state cannot be written: {e}")))??;
        daemon.data.save_certificates(&files)?;
        // After a restart, the node is in the cluster if, and only if, this file exists.
        daemon.data.save_node(&file)?;
        tracing::warn!(cluster.id = file.cluster, "the cluster was restored from a backup");
        Ok(tokens)
    }
}
