//! The API on the daemon's own socket. It works with and without a cluster.

mod backup;
mod builds;
mod changes;
mod cleaner;
mod containers;
mod enter;
mod events;
mod image_names;
mod image_store;
mod images;
mod info;
mod lookup;
mod made_images;
mod mounts;
mod names;
mod networks;
mod project;
mod project_tasks;
mod reserve;
mod roles;
mod service;
mod upkeep;
mod visitor;
mod volumes;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use rswarm_api::{Reason, Wire, pb, status};
use rswarm_manager::cluster::trust::token::TokenError;
use rswarm_types::spec::ClusterSpec;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::admission::AdmissionError;
use crate::daemon::Daemon;
use crate::errors::chain;
use crate::files::FilesError;
use crate::membership::requests::Order;
use crate::membership::{Init, Join, MembershipError, port_warnings};

const NS_PER_MS: u64 = 1_000_000;
/// Maximum time to wait for the first session of a new cluster's node, and the interval of the checks.
const ACTIVE_MAX: Duration = Duration::from_secs(10);
const ACTIVE_LOOK: Duration = Duration::from_millis(5);

/// Serves `NodeApi`. Cheap to clone.
#[derive(Clone)]
pub struct LocalApi {
    daemon: Arc<Daemon>,
}

/// Converts an error to a status. The client derives its exit code from the status code.
fn refused(error: &MembershipError) -> Status {
    let code = match error {
        MembershipError::AlreadyIn => Code::AlreadyExists,
        MembershipError::NotIn | MembershipError::Files(FilesError::Sealed) => Code::FailedPrecondition,
        // The node is in a state that does not allow the command.
        MembershipError::Refused(_)
        | MembershipError::LastManager
        | MembershipError::Locked
        | MembershipError::NotLocked => Code::Aborted,
        MembershipError::Address(_) | MembershipError::Invalid(_) | MembershipError::NoUnlockKey => {
            Code::InvalidArgument
        }
        MembershipError::WrongUnlockKey => Code::Unauthenticated,
        MembershipError::Admission(AdmissionError::Token(TokenError::Malformed | TokenError::Cut { .. })) => {
            Code::InvalidArgument
        }
        MembershipError::Admission(AdmissionError::Token(_)) => Code::PermissionDenied,
        MembershipError::Admission(AdmissionError::Refused { .. }) => Code::PermissionDenied,
        MembershipError::Admission(AdmissionError::Unreachable { .. }) => Code::Unavailable,
        _ => Code::Internal,
    };
    let status = Status::new(code, chain(error));
    match error {
        MembershipError::NotIn => Reason::NotInSwarm.on(status),
        MembershipError::Locked | MembershipError::Files(FilesError::Sealed) => Reason::Locked.on(status),
        MembershipError::LastManager => Reason::LastManager.on(status),
        MembershipError::Admission(AdmissionError::Token(_) | AdmissionError::Refused { is_about_token: true, .. }) => {
            Reason::WrongToken.on(status)
        }
        _ => status,
    }
}

impl LocalApi {
    pub fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon }
    }

    /// Completes a call even if the client disconnects.
    async fn to_the_end<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        self.daemon.tasks.spawn(call.boxed()).await.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }

    async fn init(&self, request: pb::InitRequest) -> Result<pb::InitReply, Status> {
        let spec = match request.spec {
            Some(spec) => Wire::from_pb(spec).map_err(status::from_wire)?,
            None => ClusterSpec::default(),
        };
        let mut init = Init {
            advertise: request.advertise_address,
            listen: request.listen_address,
            data_path: request.data_path_address,
            availability: request.availability.map(Wire::from_pb).transpose().map_err(status::from_wire)?,
            spec,
            given: request.given,
            site: request.site,
        };
        if request.force_new_cluster {
            if init.site.is_some() {
                return Err(Status::invalid_argument(
                    "--site cannot be combined with --force-new-cluster; afterwards, run: rswarm node update --site",
                ));
            }
            return self.enter(Order::Force(init)).await;
        }
        init.spec.traffic.encrypts_public = true;
        let mut warnings = port_warnings(Some(init.spec.data_path_port)).await;
        warnings.extend(rswarm_runtime::apparmor_warning());
        warnings.extend(crate::membership::choose_encrypted_port(&mut init));
        let reply = self.enter(Order::Init(init)).await?;
        warnings.extend(reply.warnings);
        Ok(pb::InitReply { warnings, ..reply })
    }

    /// Creates or recovers a cluster.
    async fn enter(&self, order: Order) -> Result<pb::InitReply, Status> {
        let (member, tokens) = self.daemon.enter(order).await.map_err(|e| refused(&e))?;
        let identity = member.identity();
        // As in Docker, the node is active when the command returns.
        let connecting = async {
            while member.worker.connected().is_none() {
                sleep(ACTIVE_LOOK).await;
            }
        };
        // If this takes longer, `info` shows the reason.
        let _ = timeout(ACTIVE_MAX, connecting).await;
        Ok(pb::InitReply {
            node: identity.node.to_pb(),
            cluster: identity.cluster.to_pb(),
            worker_token: tokens.worker,
            manager_token: tokens.manager,
            address: member.file.advertise.to_string(),
            warnings: member.file.translation_warning().into_iter().collect(),
        })
    }

    async fn join(&self, request: pb::JoinRequest) -> Result<pb::JoinReply, Status> {
        let join = Join {
            remote: request.remote,
            token: request.token,
            site: request.site,
            other_remotes: request.other_remotes,
            advertise: request.advertise_address,
            listen: request.listen_address,
            data_path: request.data_path_address,
            availability: Wire::from_pb(request.availability).map_err(status::from_wire)?,
        };
        let joined = self.daemon.join(join).await.map_err(|e| refused(&e))?;
        Ok(pb::JoinReply {
            node: joined.node.to_pb(),
            role: joined.role.to_pb(),
            warnings: joined.warnings,
            site_note: joined.site_note,
        })
    }

    async fn unlock(&self, request: pb::UnlockKey) -> Result<pb::Empty, Status> {
        self.daemon.unlock(request.text).await.map_err(|e| refused(&e))?;
        Ok(pb::Empty {})
    }

    async fn leave(&self, request: pb::LeaveRequest) -> Result<pb::Empty, Status> {
        self.daemon.leave(request.force).await.map_err(|e| refused(&e))?;
        Ok(pb::Empty {})
    }
}
