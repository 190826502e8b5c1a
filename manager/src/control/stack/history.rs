//! API calls for the history of a stack, and for rollbacks to it.

use std::sync::Arc;

use rswarm_api::{Wire, pb, status};
use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::access::{AccessRole, hide};
use rswarm_types::command::Body;
use rswarm_types::history::{Deploy, DeployedService, StackRollback};
use rswarm_types::service::Service;
use rswarm_types::spec::{STACK_LABEL, ServiceSpec};
use rswarm_types::volume::Origin;
use tonic::{Request, Status};

use super::stack_answer;
use crate::control::access::authorize::Permit;
use crate::control::access::visible::has_prefix;
use crate::control::services::port_capacity;
use crate::control::{ControlService, Reviewed, refuse};

impl ControlService {
    pub(in crate::control) async fn stack_history(
        &self,
        request: Request<pb::Ref>,
    ) -> Result<pb::StackHistory, Status> {
        let permit = self.permit(&request, "GetStackHistory")?;
        let (state, name) = (self.read().await?.state, request.into_inner().name);
        check_stack(&permit, &state, &name)?;
        let deploys = state.deploys_of(&name).into_iter().map(|deploy| shown(&permit, deploy).to_pb()).collect();
        let previous = state.rollback_target(&name, 0).map_or(0, |target| target.number);
        Ok(pb::StackHistory { deploys, previous })
    }

    pub(in crate::control) async fn plan_rollback(
        &self,
        request: Request<pb::StackRollback>,
    ) -> Result<pb::StackPlan, Status> {
        let permit = self.permit(&request, "PlanStackRollback")?;
        let rollback = StackRollback::from_pb(request.into_inner()).map_err(status::from_wire)?;
        let before = self.read().await?.state;
        let restores = check_rollback(&permit, &before, &rollback)?;
        let body = Body::RollBackStack(rollback.clone());
        let plan = self.plan_of(&permit, &before, &rollback.name, body, None).await?;
        Ok(pb::StackPlan { restores, ..plan })
    }

    pub(in crate::control) async fn restore_stack(
        &self,
        request: Request<pb::StackRollback>,
    ) -> Result<pb::StackAnswer, Status> {
        let ask = self.ask("RollBackStack", &request)?;
        let rollback = StackRollback::from_pb(request.into_inner()).map_err(status::from_wire)?;
        let (permit, asked) = (ask.permit.clone(), rollback.clone());
        let answer = self.change_services(ask, None, move |state| {
            check_rollback(&permit, state, &rollback)?;
            Ok(Body::RollBackStack(rollback))
        });
        let Reviewed { index: version, answer, warnings } = answer.await?;
        let after = self.state_at(version).await;
        // The rollback's own entry is the last one with its index.
        let restores = after.deploys_of(&asked.name).into_iter().rfind(|deploy| deploy.index == version);
        let restores = restores.map_or(asked.to, |deploy| deploy.restores);
        Ok(pb::StackAnswer { warnings, version, restores, ..stack_answer(answer)? })
    }
}

fn is_of_stack(service: &Service, stack: &str) -> bool {
    !service.removing && service.spec.labels.get(STACK_LABEL).is_some_and(|name| name == stack)
}

/// Checks that the caller sees this stack.
fn check_stack(permit: &Permit, state: &State, stack: &str) -> Result<(), Status> {
    let exists = !state.deploys_of(stack).is_empty() || state.users_of_data(stack).next().is_some();
    match permit.sees(Some(stack)) && exists {
        true => Ok(()),
        false => Err(refuse(Refusal::not_found("stack", stack))),
    }
}

/// Checks what `apply` does not, and returns the number of the entry that the rollback restores.
pub(super) fn check_rollback(permit: &Permit, state: &State, rollback: &StackRollback) -> Result<u64, Status> {
    let stack = rollback.name.as_str();
    check_stack(permit, state, stack)?;
    permit.require("stack.rollback", AccessRole::Deployer, Some(stack))?;
    if state.members(stack).is_empty() {
        return Err(Status::not_found(format!("stack {stack} is down; to roll it back, first: rswarm up")));
    }
    let target = state.rollback_target(stack, rollback.to).map_err(refuse)?;
    let undone = rollback_with_data(state, stack).and_then(|latest| undone_job(latest, target));
    if let Some(job) = undone.filter(|_| rollback.to == 0) {
        return Err(refuse(Refusal::Conflict(format!(
            "the data of stack {stack} is from before deploy {0}, and a rollback would not run its job {job}\n       \
             deploy its files again; or to go on without the job, add: --to {0}",
            target.number
        ))));
    }
    let specs = target.specs().map(|spec| &**spec);
    port_capacity::check(state, specs, &|service| is_of_stack(service, stack)).map_err(refuse)?;
    Ok(target.number)
}

/// Returns a stack's latest entry, if it is a rollback after which data was restored.
fn rollback_with_data<'a>(state: &'a State, stack: &str) -> Option<&'a Arc<Deploy>> {
    let latest =
        state.deploys_of(stack).pop().filter(|latest| latest.origin == rswarm_types::history::Origin::Rollback)?;
    let is_saved = state.stack(stack)?.save_points.iter().any(|point| point.deploy == latest.restores);
    let mut restored =
        state.groups_of_stack(stack).into_iter().filter(|it| matches!(it.origin, Origin::Restored { .. }));
    (is_saved && restored.any(|group| group.owned_since.index >= latest.index)).then_some(latest)
}

/// Returns a job of `target` whose work a rollback with data has undone.
fn undone_job<'a>(rollback: &Deploy, target: &'a Deploy) -> Option<&'a str> {
    let job = target.specs().find(|spec| spec.mode.is_job() && spec.schedule.is_none() && !rollback.has(spec))?;
    (target.number > rollback.restores).then_some(job.name.as_str())
}

/// Returns an entry for a client. Its services have only their names and images, so it has no value that is hidden
/// from viewers.
fn shown(permit: &Permit, deploy: &Deploy) -> Deploy {
    // A service with the stack's label but without its prefix belongs to no stack.
    let sees = |name: &str| permit.sees(None) || name.is_empty() || has_prefix(name, &deploy.stack);
    let brief = |full: &Arc<ServiceSpec>| {
        let mut spec = ServiceSpec { name: full.name.clone(), ..ServiceSpec::default() };
        spec.task.container.image.clone_from(&full.task.container.image);
        DeployedService { spec: Arc::new(spec), ..DeployedService::default() }
    };
    let reason = permit.without_rollback_refusal(&deploy.reason);
    let mut changes = Vec::from_iter(deploy.changes.iter().filter(|change| sees(&change.object)).cloned());
    changes.iter_mut().for_each(hide::recorded_label);
    Deploy {
        reason: permit.without_others(reason.as_deref().unwrap_or(&deploy.reason)),
        services: deploy.specs().filter(|spec| sees(&spec.name)).map(brief).collect(),
        networks: Vec::new(),
        source: None,
        changes,
        ..deploy.clone()
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::ServiceId;
    use rswarm_types::command::{StackChange, StackService};
    use rswarm_types::service::RegistryAuth;
    use tonic::Code;

    use super::*;
    use crate::control::access::visible::tests::web_of;
    use crate::harness::Lab;

    /// Returns a cluster with two deploys of `shop`, which change a password. The service `agent` has the stack's label.
    fn deployed_twice() -> Lab {
        let mut lab = Lab::new(1);
        lab.create(51, ServiceSpec { name: "agent".into(), ..web_of("shop") });
        for password in ["planted-1", "planted-2"] {
            let mut spec = web_of("shop");
            spec.task.container.env = vec![format!("PASSWORD={password}")];
            let auth = RegistryAuth("planted".into());
            let services = vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth }];
            let change = StackChange { name: "shop".into(), services, ..StackChange::default() };
            lab.run(Body::DeployStack(Box::new(change))).unwrap();
        }
        lab
    }

    #[test]
    fn the_history_shows_no_values_and_no_services_outside_the_stack() {
        let lab = deployed_twice();
        let text = |grant: &str| {
            let all = lab.state.deploys_of("shop").into_iter();
            format!("{:?}", all.map(|deploy| shown(&Permit::with(&[grant]), deploy).to_pb()).collect::<Vec<_>>())
        };
        let (viewer, admin) = (text("viewer:shop"), text("admin"));
        assert!(viewer.contains("Variable PASSWORD") && viewer.contains("nginx:1.27"), "{viewer}");
        assert!(!viewer.contains("agent") && admin.contains("agent"));
        assert!(!viewer.contains("planted") && !admin.contains("planted"));
    }

    #[test]
    fn a_rollback_needs_a_deployer_and_other_stacks_are_not_found() {
        let lab = deployed_twice();
        let check = |grant: &str, name: &str| {
            let rollback = StackRollback { name: name.into(), ..StackRollback::default() };
            check_rollback(&Permit::with(&[grant]), &lab.state, &rollback).map_err(|status| status.code())
        };
        assert_eq!(check("deployer:shop", "shop"), Ok(2));
        assert_eq!(check("viewer:shop", "shop"), Err(Code::PermissionDenied));
        assert_eq!(check("deployer:blog", "shop"), Err(Code::NotFound));
        assert_eq!(check("admin", "blog"), Err(Code::NotFound));
    }

    #[test]
    fn restored_data_lacks_only_the_jobs_of_later_deploys() {
        let mode = rswarm_types::spec::ServiceMode::GlobalJob;
        let spec = Arc::new(ServiceSpec { name: "migrate".into(), mode, ..ServiceSpec::default() });
        let services = vec![DeployedService { spec, ..DeployedService::default() }];
        let target = Deploy { number: 2, services, ..Deploy::default() };
        assert_eq!(undone_job(&Deploy { restores: 1, ..Deploy::default() }, &target), Some("migrate"));
        assert_eq!(undone_job(&Deploy { restores: 3, ..Deploy::default() }, &target), None);
        assert_eq!(undone_job(&Deploy { restores: 1, ..target.clone() }, &target), None);
    }
}
