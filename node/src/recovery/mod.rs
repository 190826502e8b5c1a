//! Recovers a cluster that has lost its managers, with a remaining one or from a backup. Also helps the nodes of the old
//! cluster.
//!
//! docs/operations/recovery.md describes the commands.

pub mod backup;
pub mod finding;
pub mod force;
mod still_running;
pub mod target;

use std::net::SocketAddr;

use rswarm_manager::cluster::recover::{RecoverError, Saved};
use rswarm_manager::cluster::trust::ca::{self, Grant, Request};
use rswarm_types::NodeId;
use rswarm_types::assignment::LogId;
use rswarm_types::spec::Role;

use crate::address::Local;
use crate::daemon::Daemon;
use crate::files::{CertificateFiles, Given};
use crate::membership::{Init, MembershipError};

/// Issues a manager certificate with the certificate authority in the saved state.
fn certify(
    daemon: &Daemon,
    saved: &Saved,
    node: NodeId,
    request: Request,
) -> Result<CertificateFiles, MembershipError> {
    let cluster = saved.state.cluster().ok_or(RecoverError::NoCluster)?;
    let grant = Grant {
        cluster: cluster.id,
        node,
        role: Role::Manager,
        now: daemon.environment.wall(),
        life: cluster.spec.cert_expiry,
        serial: daemon.environment.random(),
        as_of: LogId { era: cluster.era, term: saved.end.term, index: saved.end.at.index },
    };
    let chain = ca::sign_for(cluster, &ca::check_request(&request.csr)?, grant)?;
    Ok(CertificateFiles { root: cluster.root.certificate.clone(), chain, key: request.key })
}

/// Returns the addresses as the user specified them, so that the node can find its address again after a change.
fn given(init: &Init, advertise: SocketAddr, there: &[Local]) -> Given {
    let mut given = Given {
        advertise: init.advertise.clone(),
        listen: init.listen.clone(),
        data_path: init.data_path.clone(),
        ..Given::default()
    };
    given.note(advertise.ip(), there);
    given
}

/// Returns the commands with which a removed node can join again.
pub fn way_back(role: Role, managers: &[SocketAddr]) -> String {
    let named: Vec<String> = managers.iter().map(ToString::to_string).collect();
    let there = if named.is_empty() { String::new() } else { format!(" (one is at {})", named.join(", ")) };
    format!(
        "to join again: rswarm leave --force, then the line that `rswarm join-token {role}` prints on a manager{there}"
    )
}
