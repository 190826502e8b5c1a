//! `rswarm init`: creates a cluster with this node as its first manager.

use std::time::Duration;

use rswarm_manager::InitRequest;
use rswarm_manager::cluster::trust::ca::{self, Grant};
use rswarm_types::assignment::LogId;
use rswarm_types::cluster::{JoinTokens, RootCa, UnlockKey};
use rswarm_types::spec::Role;
use rswarm_types::{ClusterId, MemberId, NodeId};
use tokio::net::TcpListener;

use crate::address;
use crate::daemon::Daemon;
use crate::describe;
use crate::files::{CertificateFiles, FilesError, Given, NODE_FILE_VERSION, NodeFile};
use crate::kernel;
use crate::manager_role::OwnManager;
use crate::membership::{Init, MembershipError};
use crate::serve;

/// A cluster that can be created.
pub struct NewCluster {
    init: Init,
    file: NodeFile,
    files: CertificateFiles,
    root: RootCa,
    key_hash: [u8; 32],
    listener: TcpListener,
}

/// Returns the addresses as the user specified them. The daemon's setting replaces a missing `--advertise-addr`.
pub fn given(daemon: &Daemon, advertise: String, listen: String, data_path: String) -> Given {
    let setting = || daemon.settings.advertise_addr.clone().unwrap_or_default();
    let advertise = if advertise.is_empty() { setting() } else { advertise };
    Given { advertise, listen, data_path, ..Given::default() }
}

/// Checks the settings, chooses the addresses and creates the certificates.
///
/// # Errors
///
/// See [`MembershipError`].
pub async fn prepare(daemon: &Daemon, mut init: Init) -> Result<NewCluster, MembershipError> {
    kernel::ensure()?;
    describe::check_hostname()?;
    let violations = rswarm_types::validate::cluster_spec(&init.spec);
    if !violations.is_empty() {
        return Err(MembershipError::invalid(violations));
    }
    init.site = super::site::checked(init.site.as_deref())?;
    let there = address::local_addresses();
    let network = rswarm_worker::host_network().unwrap_or_default();
    init.spec.address_pools = address::pools(std::mem::take(&mut init.spec.address_pools), &there, &network);
    let mut given = given(daemon, init.advertise.clone(), init.listen.clone(), init.data_path.clone());
    let advertise = address::advertise(&given.advertise, address::told_port(&given.listen), &there)?;
    given.note(advertise.ip(), &there);
    let listen = address::listen(&given.listen, advertise.ip(), &there)?;
    let data_path = address::data_path(&given.data_path, advertise.ip(), &there)?;
    let listener = serve::bind(listen).await?;

    let environment = &daemon.environment;
    let (cluster, node) = (ClusterId(environment.random()), NodeId(environment.random()));
    let member = MemberId(u64::try_from(environment.random() >> 64).unwrap_or(1).max(1));
    let root = ca::new_root(environment.wall())?;
    let request = ca::request()?;
    let checked = ca::check_request(&request.csr)?;
    let grant = Grant {
        cluster,
        node,
        role: Role::Manager,
        now: environment.wall(),
        life: init.spec.cert_expiry,
        serial: environment.random(),
        as_of: LogId::default(),
    };
    let chain = ca::sign(&root, &checked, grant)?;
    let files = CertificateFiles { root: root.certificate.clone(), chain, key: request.key };
    let file = NodeFile {
        version: NODE_FILE_VERSION,
        cluster: cluster.to_string(),
        node: node.to_string(),
        member: member.0,
        listen,
        advertise,
        data_path,
        managers: vec![advertise],
        snapshot_interval: init.spec.snapshot_interval,
        entries_kept: Some(init.spec.entries_kept()),
        given: Some(given),
    };
    Ok(NewCluster { init, file, files, root, key_hash: checked.key_hash, listener })
}

impl NewCluster {
    /// Creates the cluster and writes the node's files. Returns the running manager, which nobody can reach yet.
    ///
    /// # Errors
    ///
    /// If the files cannot be written. The caller then removes them.
    pub async fn write(self, daemon: &Daemon) -> Result<(OwnManager, JoinTokens), MembershipError> {
        let Self { init, file, files, root, key_hash, listener } = self;
        let credentials = files.credentials().map_err(FilesError::from)?;
        let unlock_key = init.spec.autolock.then(|| UnlockKey(daemon.environment.random_key()));
        if let Some(key) = unlock_key {
            daemon.data.lock_by(key)?;
        }
        let member = MemberId(file.member);
        let own = OwnManager::start(daemon, &file, member, &credentials, listener, Duration::ZERO).await?;
        let request = InitRequest {
            root,
            spec: init.spec,
            site: init.site.unwrap_or_default(),
            unlock_key,
            address: file.advertise,
            availability: init.availability.unwrap_or_default(),
            description: describe::describe(&daemon.settings, file.advertise, file.data_path),
            key_hash,
        };
        let written = async {
            let tokens = own.manager.init(request).await?;
            daemon.data.save_certificates(&files)?;
            // After a restart, the node is in the cluster if, and only if, this file exists.
            daemon.data.save_node(&file)?;
            Ok(tokens)
        };
        match written.await {
            Ok(tokens) => {
                tracing::info!(cluster.id = file.cluster, node.id = file.node, "cluster created");
                Ok((own, tokens))
            }
            Err(error) => {
                own.stop().await;
                Err(error)
            }
        }
    }
}
