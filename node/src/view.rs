//! What the rest of the daemon sees of this node's membership. Only [`crate::membership::owner`] changes it.

use std::sync::Arc;

use rswarm_api::Reason;
use rswarm_api::identity::Identity;
use rswarm_api::tls::Credentials;
use rswarm_manager::Manager;
use rswarm_types::MemberId;
use rswarm_types::spec::Control;
use rswarm_worker::Worker;

use crate::files::NodeFile;
use crate::gateway::{Detour, Elsewhere, Target};
use crate::life::State;
use crate::recovery::way_back;

/// Error message for control calls on a node without a cluster.
pub const NOT_IN_A_SWARM: &str =
    "this node is not part of a swarm; make one with: rswarm init, or join one with: rswarm join";

/// The published state of this node.
#[derive(Clone, Default)]
pub struct View {
    pub state: State,
    /// Why the node cannot work in its cluster.
    pub trouble: Option<String>,
    /// Why the node cannot take on its assigned role.
    pub role_trouble: Option<String>,
    /// Problems with the node's address and certificate.
    pub notes: Vec<String>,
    /// The steps to recover, if this node is a manager without a log.
    pub lost_log: Option<String>,
    /// The roles of this node in its cluster.
    pub member: Option<Member>,
    /// The worker of a node without managers.
    pub own_worker: Option<Worker>,
}

/// This node in its cluster.
#[derive(Clone)]
pub struct Member {
    pub file: NodeFile,
    pub credentials: Credentials,
    pub worker: Worker,
    /// Whether the worker's first attempt to open a session has ended, with or without success.
    pub has_tried: bool,
    pub manager: Option<(Manager, MemberId)>,
    /// Which calls this node may forward to managers.
    pub control: Control,
}

impl Member {
    pub fn identity(&self) -> Identity {
        self.credentials.identity()
    }

    /// Returns the message for users if the cluster has removed this node.
    pub fn removal(&self) -> Option<String> {
        let why = self.worker.removed()?;
        let others = self.worker.managers().into_iter().filter(|manager| *manager != self.file.advertise);
        let advice = way_back(self.identity().role, &others.collect::<Vec<_>>());
        Some(format!("this node was removed from the cluster ({why})\n       {advice}"))
    }
}

/// The destination of control calls. Unlike [`Target`], it can be compared with the previous one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node's manager. The number distinguishes it from the one before a restart.
    Here(u64),
    There(std::net::SocketAddr),
    Nowhere(String, Option<Reason>),
}

impl View {
    pub fn worker(&self) -> Option<&Worker> {
        self.member.as_ref().map(|member| &member.worker).or(self.own_worker.as_ref())
    }

    /// Returns the running manager.
    pub fn manager(&self) -> Option<&Manager> {
        self.member.as_ref()?.manager.as_ref().map(|(manager, _)| manager)
    }

    /// Returns where control calls go. `number` identifies the running manager.
    pub fn route(&self, number: u64) -> Route {
        let Some(member) = &self.member else {
            return match (&self.state, &self.trouble) {
                (State::Locked, Some(trouble)) => Route::Nowhere(trouble.clone(), Some(Reason::Locked)),
                (_, Some(trouble)) => Route::Nowhere(format!("this node cannot work in its cluster: {trouble}"), None),
                (State::NoCluster, None) => Route::Nowhere(NOT_IN_A_SWARM.into(), Some(Reason::NotInSwarm)),
                _ => Route::Nowhere("this node's roles are starting; try again in a moment".into(), None),
            };
        };
        if let Some(removal) = member.removal() {
            return Route::Nowhere(removal, None);
        }
        match (&member.manager, member.worker.connected()) {
            (Some(_), _) => Route::Here(number),
            (None, Some(address)) => Route::There(address),
            (None, None) => Route::Nowhere(self.why_no_manager(member), None),
        }
    }

    fn why_no_manager(&self, member: &Member) -> String {
        if let Some(trouble) = &self.role_trouble {
            return format!("the manager of this node is not running; it will be restarted: {trouble}");
        }
        if self.state == State::Superseded {
            return "the cluster was recreated without this manager; this node is looking for the new managers".into();
        }
        if !member.has_tried {
            return "this node has no session with a manager yet; try again in a moment".into();
        }
        if let Some(lost) = &self.lost_log {
            return format!("no manager can be reached, and {lost}");
        }
        let tried: Vec<String> = member.worker.managers().iter().map(ToString::to_string).collect();
        let text = format!(
            "no manager can be reached (tried: {}); tasks on this node keep running\n       \
             if the cluster has gone on with others, say where one is: rswarm join --token TOKEN ADDRESS",
            tried.join(", ")
        );
        [vec![text], self.notes.clone()].concat().join("\n       ")
    }

    /// Returns the gateway's connection for a route.
    pub fn target(&self, route: &Route) -> Target {
        match (route, &self.member) {
            (Route::Here(_), Some(Member { manager: Some((manager, _)), worker, credentials, file, .. })) => {
                let detour = Detour {
                    consensus: manager.core().consensus.clone(),
                    worker: worker.clone(),
                    credentials: credentials.clone(),
                    address: file.advertise,
                };
                Target::Here(manager.control(), Some(Arc::new(detour)))
            }
            (Route::There(address), Some(member)) => Target::There(Elsewhere::new(&member.credentials, *address)),
            (Route::Nowhere(why, reason), _) => Target::Nowhere(why.clone(), *reason),
            _ => Target::Nowhere(NOT_IN_A_SWARM.into(), Some(Reason::NotInSwarm)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tower::ServiceExt as _;

    use super::*;
    use crate::gateway::Gateway;

    #[tokio::test]
    async fn a_node_that_is_locked_or_in_no_cluster_refuses_calls_with_that_reason() {
        for (state, trouble, reason) in
            [(State::Locked, Some("no key".into()), "locked"), (State::NoCluster, None, "not-in-swarm")]
        {
            let view = View { state, trouble, ..View::default() };
            let answer = Gateway::new(view.target(&view.route(0))).oneshot(http::Request::default()).await.unwrap();
            assert_eq!(answer.headers()["rswarm-reason"], reason);
        }
    }
}
