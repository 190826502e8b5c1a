//! The refusals and warnings that a client finds before it sends a deploy.

use rswarm_api::{pb, status};
use rswarm_stack::{Stack, StackNetwork};
use rswarm_types::Refusal;
use rswarm_types::level::{self, FLOOR, SAFE_DEFAULTS_LEVEL};
use rswarm_types::network::DEFAULT_BRIDGE;
use rswarm_types::spec::ServiceSpec;
use tonic::{Code, Status};

use super::members;
use crate::daemon::{Daemon, reference};
use crate::view::ServiceView;

impl Daemon {
    /// Returns an error for each external network that does not exist.
    pub(super) async fn missing_networks(&self, stack: &Stack) -> Result<Vec<Status>, Status> {
        let mut problems = Vec::new();
        for network in &stack.networks {
            let name = match network {
                // Every node has the default bridge network.
                StackNetwork::External { name } if name != DEFAULT_BRIDGE => name,
                _ => continue,
            };
            match self.read(reference(name), |mut c, r| c.get_network(r)).await {
                Ok(_) => {}
                Err(error) if error.code() == Code::NotFound && self.local_network(name).await?.is_some() => {
                    problems.push(only_on_this_node(name));
                }
                Err(error) if error.code() == Code::NotFound => {
                    let caller = self.read(pb::Empty {}, |mut c, r| c.get_caller(r)).await;
                    let is_admin = caller.ok().is_none_or(|caller| caller.grants.iter().any(|grant| grant == "admin"));
                    problems.push(missing_network(name, &stack.name, is_admin));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(problems)
    }

    /// Checks that no node runs 0.7.0, whose managers would drop the fields that they do not know.
    ///
    /// # Errors
    /// Names the nodes that need an upgrade. Also fails if the managers do not answer.
    pub async fn check_upgraded(&self) -> Result<(), Status> {
        self.check_level(SAFE_DEFAULTS_LEVEL).await
    }

    /// Like [`Self::check_upgraded`], for any feature level.
    pub(super) async fn check_level(&self, needed: u32) -> Result<(), Status> {
        let nodes = self.nodes(pb::ListNodesRequest { older_than: needed, ..Default::default() }).await?;
        let lacking = level::lacking(needed, nodes.iter().map(|view| &view.node));
        lacking.map_or(Ok(()), |refusal| Err(status::from_refusal(&refusal)))
    }

    /// Checks that all nodes support these specs.
    ///
    /// # Errors
    /// See [`Self::check_upgraded`].
    pub async fn check_support(&self, specs: &[ServiceSpec]) -> Result<(), Status> {
        // A cluster with 0.7.0 does without the new fields of `compose`.
        let is_new = |spec: &ServiceSpec| ServiceSpec { compose: None, ..spec.clone() }.needs_level() > FLOOR;
        if specs.iter().any(is_new) { self.check_upgraded().await } else { Ok(()) }
    }
}

/// Returns the error for an external network that the caller does not see. Deployers do not see those of other stacks.
fn missing_network(name: &str, stack: &str, is_admin: bool) -> Status {
    let advice = match is_admin {
        true => format!("create it with: rswarm network create --driver overlay {name}"),
        false => format!("if it exists, an admin can allow it: rswarm stack allow --network {name} {stack}"),
    };
    Status::not_found(format!("network \"{name}\" is declared as external, but could not be found\n       {advice}"))
}

fn only_on_this_node(name: &str) -> Status {
    conflict(format!(
        "network \"{name}\" exists only on this node, and services need a network of the cluster\n       \
         replace it: rswarm network rm {name} && rswarm network create --driver overlay --attachable {name}"
    ))
}

fn conflict(text: String) -> Status {
    status::from_refusal(&Refusal::Conflict(text))
}

/// Refuses to prune a service that is in the files, under a profile that is not enabled.
pub(super) fn check_profiles(stack: &Stack, present: &[ServiceView]) -> Result<(), Status> {
    match members(&stack.name, present).find(|spec| stack.skipped.contains(&spec.name)) {
        Some(ServiceSpec { name, .. }) => Err(conflict(format!(
            "service {name} would be removed, although it is in the files; enable its profile, or first: rswarm service rm {name}"
        ))),
        None => Ok(()),
    }
}

/// Warns of each service of the stack that is not in its files.
pub(super) fn note_orphans(stack: &Stack, present: &[ServiceView], is_compose_command: bool, notes: &mut Vec<String>) {
    for spec in members(&stack.name, present) {
        let (name, flag) = (&spec.name, if is_compose_command { "--remove-orphans" } else { "--prune" });
        if !stack.skipped.contains(name) && stack.services.iter().all(|listed| listed.name != *name) {
            notes.push(format!(
                "warning: service {name} is not in this deploy, and keeps running; to remove it, add {flag}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deployer_is_told_about_the_allowance_for_a_missing_network() {
        assert!(missing_network("front", "shop", false).message().ends_with("stack allow --network front shop"));
        assert!(missing_network("front", "shop", true).message().ends_with("network create --driver overlay front"));
    }
}
