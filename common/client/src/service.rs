//! Reads the cluster's objects, and scales, restarts, promotes and rolls back services.

use rswarm_api::{Wire, pb};
use rswarm_types::network::Network;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::Task;
use tonic::{Code, Status};

use crate::daemon::{Daemon, reference, unreadable};
use crate::diff::NetworkNames;
use crate::retry::STALE_TRIES;
use crate::view::{NodeView, ServiceView};
use crate::{lists, shell};

/// A change of a service that needs no new spec from the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sets the number of replicas, or the completions of a job.
    Scale(u64),
    /// Replaces all tasks.
    Restart,
    /// Returns to the revision with this number; 0 = the spec before the last change.
    Rollback(u64),
    /// Sets the canaries' share of the requests, in percent.
    Share(u8),
}

impl Action {
    /// Returns the request that applies the action to this version of a service.
    ///
    /// # Errors
    /// Returns the message for the user if a service is scaled that is global or scales automatically.
    pub fn request(self, service: &Service) -> Result<pb::UpdateServiceRequest, String> {
        if let (Self::Scale(_), Some(why)) = (self, service.spec.objection_to_scaling()) {
            return Err(why);
        }
        let mut spec = service.spec.as_ref().clone();
        let mut revision = None;
        match self {
            Self::Scale(wanted) => match &mut spec.mode {
                ServiceMode::Replicated { replicas } | ServiceMode::ReplicatedJob { completions: replicas, .. } => {
                    *replicas = wanted;
                }
                ServiceMode::Global | ServiceMode::GlobalJob => {
                    let why = "a global service has one task on each node";
                    return Err(format!("service \"{}\" cannot be scaled: {why}", spec.name));
                }
            },
            Self::Restart => spec.task.force_update = spec.task.force_update.wrapping_add(1),
            Self::Rollback(number) => revision = Some(number),
            Self::Share(percent) => {
                spec.canary.as_mut().ok_or("the service has no canaries")?.traffic_percent = Some(percent)
            }
        }
        Ok(pb::UpdateServiceRequest {
            name: service.id.to_string(),
            version: service.meta.version,
            spec: Some(spec.to_pb()),
            registry_auth: None,
            rollback: revision.is_some(),
            revision: revision.unwrap_or_default(),
            accept_data: Vec::new(),
        })
    }

    /// Returns the command line that does the same.
    pub fn command(self, service: &str) -> String {
        match self {
            Self::Scale(replicas) => shell::command(&["service", "scale", &format!("{service}={replicas}")]),
            Self::Restart => shell::command(&["service", "update", "--force", service]),
            Self::Share(percent) => {
                shell::command(&["service", "update", "--update-canary", &format!("traffic={percent}%"), service])
            }
            Self::Rollback(0) => shell::command(&["service", "rollback", service]),
            Self::Rollback(number) => shell::command(&["service", "rollback", "--to", &number.to_string(), service]),
        }
    }
}

/// Returns the command line that does the same as [`Daemon::promote_service`].
pub fn promote_command(service: &str) -> String {
    shell::command(&["service", "promote", service])
}

impl Daemon {
    /// Applies an action to a service, and retries if somebody else changes the service at the same time.
    ///
    /// # Errors
    /// Returns the reason why the cluster refuses the change or cannot answer.
    pub async fn change_service(&self, name: &str, action: Action) -> Result<pb::ServiceAnswer, Status> {
        let mut tries = 1;
        loop {
            let request = self.request_for(name, action).await?;
            match self.change(request, |mut c, r| async move { c.update_service(r).await }).await {
                Err(status) if status.code() == Code::Aborted && tries < STALE_TRIES => tries += 1,
                answer => return answer,
            }
        }
    }

    /// Continues an update that tries canaries. `revision` is the one that the user has seen; 0 = the current one.
    ///
    /// # Errors
    /// Returns the reason why the cluster refuses the promotion or cannot answer.
    pub async fn promote_service(&self, name: &str, revision: u64) -> Result<pb::ServiceAnswer, Status> {
        let request = pb::PromoteServiceRequest { name: name.to_owned(), revision };
        self.change(request, |mut c, r| async move { c.promote_service(r).await }).await
    }

    /// Returns what [`Self::change_service`] would do.
    ///
    /// # Errors
    /// Returns the reason why the change would fail.
    pub async fn plan_service(&self, name: &str, action: Action) -> Result<pb::PlannedService, Status> {
        let request = self.request_for(name, action).await?;
        self.read(request, |mut c, r| async move { c.plan_service(r).await }).await
    }

    /// Returns why a service has its number of tasks. `None`: it does not scale automatically.
    ///
    /// # Errors
    /// If the service does not exist, or the managers do not answer.
    pub async fn explain_scaling(&self, name: &str) -> Result<Option<pb::Explanation>, Status> {
        let request = pb::ListTasksRequest { service: name.to_owned(), ..Default::default() };
        let mut list = self.read(request, |mut c, r| async move { c.explain_tasks(r).await }).await?;
        Ok(list.scaling.pop())
    }

    async fn request_for(&self, name: &str, action: Action) -> Result<pb::UpdateServiceRequest, Status> {
        action.request(&self.service(name).await?.service).map_err(Status::invalid_argument)
    }

    /// Returns the service with this name or id, with its revisions.
    ///
    /// # Errors
    /// If the service does not exist, or the managers do not answer.
    pub async fn service(&self, name: &str) -> Result<ServiceView, Status> {
        let view = self.read(reference(name), |mut c, r| async move { c.get_service(r).await }).await?;
        ServiceView::read(view).map_err(unreadable)
    }

    /// Returns all services that the caller may see.
    ///
    /// # Errors
    /// If the managers do not answer.
    pub async fn services(&self) -> Result<Vec<ServiceView>, Status> {
        self.read(pb::ListServicesRequest::default(), lists::services).await
    }

    /// Returns the services with a stack's label.
    ///
    /// # Errors
    /// If the managers do not answer.
    pub async fn services_of_stack(&self, stack: &str) -> Result<Vec<ServiceView>, Status> {
        self.read(lists::of_stack(stack), lists::services).await
    }

    /// Returns the nodes that a request selects, without their images.
    ///
    /// # Errors
    /// If the managers do not answer.
    pub async fn nodes(&self, request: pb::ListNodesRequest) -> Result<Vec<NodeView>, Status> {
        self.read(request, lists::nodes).await
    }

    /// Returns the tasks that a request selects.
    ///
    /// # Errors
    /// If the request names an object that does not exist, or the managers do not answer.
    pub async fn tasks(&self, request: pb::ListTasksRequest) -> Result<Vec<Task>, Status> {
        self.read(request, lists::tasks).await
    }

    /// Returns the names of the networks that the caller may see.
    ///
    /// # Errors
    /// If the managers do not answer.
    pub async fn network_names(&self) -> Result<NetworkNames, Status> {
        let list =
            self.read(pb::ListNetworksRequest::default(), |mut c, r| async move { c.list_networks(r).await }).await?;
        let networks: Vec<Network> = Wire::from_pb(list.networks).map_err(unreadable)?;
        Ok(networks.into_iter().map(|network| (network.id.to_string(), network.spec.name)).collect_tree())
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::ServiceSpec;

    use super::*;

    #[test]
    fn an_action_changes_only_its_own_setting() {
        let spec = |mode| ServiceSpec { name: "web".into(), mode, ..ServiceSpec::default() };
        let service = |mode| Service { spec: spec(mode).into(), ..Service::default() };
        let job = |completions| ServiceMode::ReplicatedJob { completions, max_concurrent: 2 };
        assert_eq!(Action::Scale(7).request(&service(job(3))).unwrap().spec, Some(spec(job(7)).to_pb()));
        let global = service(ServiceMode::Global);
        assert!(Action::Scale(7).request(&global).unwrap_err().contains("\"web\" cannot be scaled"));

        let mut forced = spec(ServiceMode::Global);
        forced.task.force_update = 1;
        let restart = Action::Restart.request(&global).unwrap();
        assert_eq!((restart.spec, restart.rollback), (Some(forced.to_pb()), false));
        let rollback = Action::Rollback(13).request(&global).unwrap();
        assert_eq!((rollback.rollback, rollback.revision), (true, 13));
        assert_eq!(Action::Rollback(13).command("web"), "rswarm service rollback --to 13 web");
    }
}
