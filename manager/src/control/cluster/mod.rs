//! API calls for the cluster's settings, its join tokens, its root certificate and its unlock key.

mod addresses;
pub(super) mod alerts;
pub(super) mod autolock;
pub(super) mod doctor;
mod encryption;
pub(super) mod nodes;
pub(super) mod sites;
pub(super) mod upkeep;

use rswarm_api::{Wire, pb, roots, status};
use rswarm_store::State;
use rswarm_types::access::audit::Note;
use rswarm_types::cluster::{JoinTokens, UnlockKey};
use rswarm_types::command::{Answer, Body};
use rswarm_types::spec::ClusterSpec;
use rswarm_types::{Refusal, validate};
use tonic::{Request, Status};

use super::access::authorize::Permit;
use super::edge::check_edge_settings;
use super::{ControlService, refuse, unexpected};
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::trust::ca::{self, CaError};
use crate::cluster::trust::root_change;
use crate::cluster::trust::token;
use crate::control::alerts::Webhook;

/// Returns the cluster as everybody may see it: without keys and tokens, and with only the names of the edge's rules,
/// whose headers may contain passwords.
pub(super) fn cluster_for(state: &State) -> Option<pb::Cluster> {
    let mut cluster = state.cluster()?.to_pb();
    cluster.tokens = Some(pb::JoinTokens::default());
    cluster.gossip = Some(pb::GossipKeys::default());
    (cluster.unlock_key, cluster.former_unlock_key) = (None, None);
    // A caller may not see the domains of all stacks.
    cluster.open_names.clear();
    let next = cluster.root_change.as_mut().and_then(|change| change.next.as_mut());
    cluster.root.as_mut().into_iter().chain(next).for_each(|root| root.key.clear());
    if let Some(edge) = cluster.spec.as_mut().and_then(|spec| spec.edge.as_mut()) {
        edge.rules.values_mut().for_each(String::clear);
    }
    Some(cluster)
}

impl ControlService {
    /// Returns the cluster without its secrets.
    pub(super) async fn cluster(&self, request: Request<pb::Empty>) -> Result<pb::Cluster, Status> {
        let permit = self.permit(&request, "GetCluster")?;
        let state = self.read().await?.state;
        let mut cluster = cluster_for(&state).ok_or_else(no_cluster)?;
        if permit.rights.is_admin() {
            cluster.spec = state.cluster().map(|cluster| cluster.spec.to_pb());
        }
        Ok(cluster)
    }

    pub(super) async fn change_cluster(&self, request: Request<pb::UpdateClusterRequest>) -> Result<pb::Empty, Status> {
        let ask = self.ask("UpdateCluster", &request)?;
        let message = request.into_inner();
        let spec = message.spec.ok_or_else(|| Status::invalid_argument("no spec"))?;
        // Clients leave out groups of settings that they do not change, as the dashboard of 0.7.0 does.
        let keeps_edge = spec.edge.is_none();
        let keeps_ui = spec.ui.is_none();
        let keeps_notify = spec.notify.is_none();
        let keeps_traffic = spec.traffic.is_none();
        let mut spec: ClusterSpec = Wire::from_pb(spec).map_err(status::from_wire)?;
        let violations = validate::cluster_spec(&spec);
        if !violations.is_empty() {
            return Err(refuse(Refusal::Invalid(violations)));
        }
        let environment = self.core.consensus.environment();
        let changed = self.change(ask, move |state| {
            let cluster = state.cluster().ok_or_else(no_cluster)?;
            if keeps_edge {
                spec.edge = cluster.spec.edge.clone();
            }
            check_edge_settings(state, &cluster.spec.edge, &spec.edge).map_err(refuse)?;
            if keeps_ui {
                spec.ui = cluster.spec.ui.clone();
            }
            super::access::sign_in::check_ui_settings(state, &cluster.spec.ui, &spec.ui).map_err(refuse)?;
            if spec.cleanup.is_empty() {
                spec.cleanup = cluster.spec.cleanup;
            }
            if keeps_traffic {
                spec.traffic = cluster.spec.traffic.clone();
            }
            if keeps_notify {
                spec.notify = cluster.spec.notify.clone();
            }
            if spec.notify != cluster.spec.notify && !spec.notify.secret.is_empty() {
                Webhook::of(state, &spec.notify).map_err(|why| refuse(Refusal::invalid("notify", why)))?;
            }
            let has_key = cluster.unlock_key.is_some();
            let is_new = spec.autolock && (message.rotate_unlock_key || !has_key);
            let unlock_key = is_new.then(|| UnlockKey(environment.random_key()));
            Ok(Body::UpdateCluster { version: message.version, spec, unlock_key })
        });
        changed.await?;
        Ok(pb::Empty {})
    }

    /// Returns the keys that unlock managers.
    pub(super) async fn unlock_key(&self, request: Request<pb::Empty>) -> Result<pb::UnlockKey, Status> {
        let permit = self.permit(&request, "GetUnlockKey")?;
        // The key is needed most when managers are locked and there is no leader.
        let snapshot = self.read_or_local().await?;
        let cluster = snapshot.state.cluster().ok_or_else(no_cluster)?;
        if cluster.unlock_key.is_some() || cluster.former_unlock_key.is_some() {
            self.note_reading(&permit, "cluster.read-unlock-key").await?;
        }
        let text = |key: Option<UnlockKey>| key.map(|key| key.text()).unwrap_or_default();
        Ok(pb::UnlockKey { text: text(cluster.unlock_key), former: text(cluster.former_unlock_key) })
    }

    /// Starts to replace the root certificate. The new root signs certificates immediately, and replaces the old one
    /// when every node has a certificate from it.
    pub(super) async fn change_root(&self, request: Request<pb::ChangeRootRequest>) -> Result<pb::Empty, Status> {
        let ask = self.ask("ChangeRoot", &request)?;
        let pb::ChangeRootRequest { certificate, key } = request.into_inner();
        let now = self.core.consensus.environment().wall();
        let unusable = |error: CaError| refuse(Refusal::invalid("root certificate", error.to_string()));
        let next = match certificate.is_empty() && key.is_empty() {
            true => ca::new_root(now),
            false => ca::given_root(&certificate, &key, now),
        };
        let next = next.map_err(unusable)?;
        let changed = self.change(ask, |state| {
            let root = &state.cluster().ok_or_else(no_cluster)?.root;
            root_change::check_settled(state).map_err(refuse)?;
            if roots::name(&next.certificate) == roots::name(&root.certificate) {
                return Err(refuse(Refusal::invalid("root certificate", "it has the same key as the current one")));
            }
            let cross = ca::cross_sign(root, &next, now).map_err(unusable)?;
            Ok(Body::ChangeRoot { next: Box::new(next), cross })
        });
        changed.await?;
        Ok(pb::Empty {})
    }

    /// Returns the join tokens.
    pub(super) async fn tokens(&self, request: Request<pb::Empty>) -> Result<pb::JoinTokens, Status> {
        let permit = self.permit(&request, "GetTokens")?;
        // Without a leader, a token cannot add nodes. But managers with new addresses can still use it to find this
        // manager.
        let snapshot = self.read_or_local().await?;
        self.note_reading(&permit, "cluster.read-join-tokens").await?;
        Ok(snapshot.state.cluster().ok_or_else(no_cluster)?.tokens.to_pb())
    }

    async fn note_reading(&self, permit: &Permit, action: &str) -> Result<(), Status> {
        self.note(permit, Note { action: action.into(), ..Note::default() }).await
    }

    /// Returns the latest state. Without a leader, returns this manager's own state, which may be behind.
    pub(super) async fn read_or_local(&self) -> Result<Snapshot, Status> {
        let local = self.core.consensus.local();
        self.read().await.or_else(|why| local.state.cluster().map(|_| local.clone()).ok_or(why))
    }

    pub(super) async fn rotate(&self, request: Request<pb::RotateTokensRequest>) -> Result<pb::JoinTokens, Status> {
        let ask = self.ask("RotateTokens", &request)?;
        let pb::RotateTokensRequest { worker, manager } = request.into_inner();
        let environment = self.core.consensus.environment();
        let answer = self.change(ask, |state| {
            let root = &state.cluster().ok_or_else(no_cluster)?.root.certificate;
            let secret = || token::make(root, environment.random());
            let tokens = JoinTokens { worker: secret(), manager: secret() };
            Ok(Body::RotateTokens { tokens, worker, manager })
        });
        match answer.await? {
            Answer::Tokens(tokens) => Ok(tokens.to_pb()),
            other => Err(unexpected(&other)),
        }
    }
}

fn no_cluster() -> Status {
    Status::unavailable("this manager does not have the cluster's state yet; try again in a moment")
}
