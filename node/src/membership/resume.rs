//! Reads this node's identity after a start, and follows the host's addresses.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use rswarm_api::tls::Credentials;
use rswarm_manager::Environment;
use rswarm_types::TimestampMs;
use rswarm_worker::{AddressNews, Worker};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::address::{local_addresses, toward};
use crate::address_change::{Here, interface_of, whereabouts};
use crate::daemon::Daemon;
use crate::errors::chain;
use crate::files::{FilesError, NodeFile};
use crate::life::Certificate;
use crate::membership::MembershipError;
use crate::membership::renewal;
use crate::membership::requests::Message;

/// Time to wait for further changes after an address has changed, because a new configuration is often applied in
/// several steps.
const SETTLED_AFTER: Duration = Duration::from_millis(300);
/// Interval of address checks in case the kernel's notifications were missed.
const LOOK: Duration = Duration::from_secs(60);

/// This node's identity in its cluster.
pub struct Identity {
    pub file: NodeFile,
    pub credentials: Credentials,
    /// Time at which to renew the certificate.
    renew_at: TimestampMs,
}

impl Identity {
    /// Reads the node's identity and certificate, and updates its addresses. `address_trouble` is the reason if an address
    /// is gone.
    ///
    /// # Errors
    ///
    /// If the files cannot be used.
    pub fn open(daemon: &Daemon, address_trouble: &mut Option<String>) -> Result<Self, MembershipError> {
        let stored = daemon.data.node()?.ok_or(MembershipError::NotIn)?;
        let mut file = current_addresses(daemon, &stored, address_trouble).unwrap_or_else(|| stored.clone());
        if file.advertise != stored.advertise {
            tracing::info!(was = %stored.advertise, now = %file.advertise, "this node has another address");
        }
        if let Some(given) = file.given.as_mut().filter(|given| given.interface.is_empty() && !given.is_translated) {
            given.interface = interface_of(file.advertise.ip(), &local_addresses());
        }
        if file != stored {
            match daemon.data.save_node(&file) {
                // The next start finds the addresses again. Only a running node cleans its disk and reports it.
                Err(FilesError::Io { source, .. }) if source.kind() == std::io::ErrorKind::StorageFull => {
                    tracing::warn!(error = %source, "cannot store this node's new addresses");
                }
                saved => saved?,
            }
        }
        // An older version or `init --force-new-cluster` leaves no current copy. A full disk must not stop the node.
        if let Err(error) = daemon.data.copy_node(&file) {
            tracing::warn!(error = chain(&error), "cannot store a copy of node.json");
        }
        let damaged = |reason: &str| daemon.data.damaged_certificate("certificates", reason);
        let files = daemon.data.certificates()?.ok_or_else(|| damaged("a file is missing"))?;
        let credentials = files.credentials().map_err(|error| damaged(&chain(&error)))?;
        // Loading verifies no signatures. Without checksums, later damage would only show as failed connections.
        if let Err(error) = daemon.data.repair_checksums() {
            tracing::warn!(error = chain(&error), "cannot store the checksums of the certificates");
        }
        let mut identity = Self { file, credentials, renew_at: TimestampMs(0) };
        identity.plan_renewal(&daemon.environment);
        Ok(identity)
    }

    /// Chooses the time for renewing the current certificate.
    pub fn plan_renewal(&mut self, environment: &Environment) {
        self.renew_at = renewal::due(&self.credentials, environment.random());
    }

    /// Returns what the core must know about the certificate.
    pub fn certificate(&self, environment: &Environment, worker: Option<&Worker>) -> Certificate {
        let now = environment.wall();
        Certificate {
            role: self.credentials.identity().role,
            has_expired: self.credentials.validity().to <= now,
            is_due: self.renew_at <= now,
            lacks_root: worker.is_some_and(Worker::lacks_root),
        }
    }
}

/// Returns the node's identity with its current addresses, or `None` if they are gone and no replacement is known. In that
/// case, `trouble` contains the reason.
pub fn current_addresses(daemon: &Daemon, file: &NodeFile, trouble: &mut Option<String>) -> Option<NodeFile> {
    let (setting, there) = (daemon.settings.advertise_addr.as_deref(), local_addresses());
    let here = Here {
        there: &there,
        toward: &|others| toward(others, &there),
        // Ignore members of a bridge or bond, because the address belongs to the bridge or bond.
        has_interface: &|name| {
            if_nametoindex(name).is_ok() && !Path::new("/sys/class/net").join(name).join("master").exists()
        },
    };
    let now = whereabouts(file, setting, &here);
    *trouble = now.as_ref().err().map(|error| chain(error));
    now.ok()
}

/// Reports changes of the host's addresses until `stop` is cancelled.
pub async fn watch_addresses(daemon: Arc<Daemon>, stop: CancellationToken) {
    let news =
        AddressNews::listen().inspect_err(|error| tracing::warn!(%error, "cannot watch the host's addresses")).ok();
    loop {
        let changed = async {
            match &news {
                Some(news) if news.changed().await.is_ok() => sleep(SETTLED_AFTER).await,
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = changed => {}
            () = sleep(LOOK) => {}
        }
        daemon.membership.tell(Message::AddressesChanged).await;
    }
}
