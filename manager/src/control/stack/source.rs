//! API calls for the files of a stack, and for the repository that it follows.

use std::sync::Arc;

use prost::Message as _;
use rswarm_api::{Wire, pb, status};
use rswarm_dockerfile::GitUrl;
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::command::Body;
use rswarm_types::follow::{EVERY_MIN, Follow, FollowChange, FollowVerb, GitSpec};
use rswarm_types::history::Deploy;
use rswarm_types::spec::{NetworkSpec, ServiceSpec};
use rswarm_types::{Refusal, validate};
use tonic::{Request, Status};

use super::webhook;
use crate::control::access::visible::has_prefix;
use crate::control::{ControlService, not_proposed, refuse};

/// Maximum size of the flags of `stack deploy --git`, in bytes.
const SPEC_BYTES_MAX: usize = 8 << 10;
/// Maximum size of the flags for a single deploy, such as `--set`, in bytes.
const ONCE_BYTES_MAX: usize = 64 << 10;

impl ControlService {
    pub(in crate::control) async fn stack_source(
        &self,
        request: Request<pb::StackSourceRequest>,
    ) -> Result<pb::StackSourceView, Status> {
        let permit = self.permit(&request, "GetStackSource")?;
        let pb::StackSourceRequest { name, number, from_specs } = request.into_inner();
        permit.require("stack.source", AccessRole::Deployer, Some(&name))?;
        let state = self.read().await?.state;
        let services = state.members(&name).into_iter();
        let mut specs: Vec<&ServiceSpec> = services.map(|service| &*service.spec).collect();
        if specs.is_empty() {
            return Err(refuse(Refusal::not_found("stack", &name)));
        }
        if !permit.rights.is_admin() {
            rules::check_unlocked(&state, &name).map_err(refuse)?;
        }
        let mut entry = state.deploys_of(&name).pop();
        if number > 0 {
            let old = state.deploy(&name, number).ok_or_else(|| {
                Status::not_found(format!("stack {name} has no deploy {number}; look at: rswarm stack history {name}"))
            })?;
            (entry, specs) = (Some(old), old.specs().map(|spec| &**spec).collect());
        }
        specs.retain(|spec| has_prefix(&spec.name, &name));
        let kept = entry.and_then(|entry| entry.source.clone()).filter(|_| !from_specs);
        let drift =
            entry.filter(|_| kept.is_some() && number == 0).map(|entry| state.drift(state.deploy_of_source(entry)));
        let is_from_specs = kept.is_none();
        let source = match kept {
            Some(source) => source.to_pb(),
            None => written(&state, &name, &specs, entry)?,
        };
        let follows = state.follow(&name).map(|follow| follow.spec.url.clone()).unwrap_or_default();
        Ok(pb::StackSourceView {
            source: Some(source),
            basis: state.stack_basis(&name),
            is_from_specs,
            drift: drift.unwrap_or_default(),
            follows,
            is_from_commit: entry.is_some_and(|entry| !entry.commit.is_empty()),
        })
    }

    pub(in crate::control) async fn change_follow(
        &self,
        request: Request<pb::FollowChange>,
    ) -> Result<pb::Empty, Status> {
        let ask = self.ask("FollowStack", &request)?;
        let change = FollowChange::from_pb(request.into_inner()).map_err(status::from_wire)?;
        ask.permit.require("stack.follow", AccessRole::Deployer, Some(&change.stack))?;
        if let Some(violation) = validate::stack_name(&change.stack) {
            return Err(refuse(Refusal::Invalid(vec![violation])));
        }
        if change.verb == FollowVerb::Start {
            check(&change.spec.clone().unwrap_or_default()).map_err(Status::invalid_argument)?;
        }
        if change.once.as_ref().is_some_and(|once| once.to_pb().encoded_len() > ONCE_BYTES_MAX) {
            return Err(Status::invalid_argument("the variables of this deploy have more than 64 KiB"));
        }
        self.change(ask, |_| Ok(Body::Follow(Box::new(change)))).await.map(|_| pb::Empty {})
    }

    pub(in crate::control) async fn follow_view(&self, request: Request<pb::Ref>) -> Result<pb::FollowView, Status> {
        let (permit, name) = (self.permit(&request, "GetFollow")?, request.into_inner().name);
        permit.require("stack.follow", AccessRole::Deployer, Some(&name))?;
        let state = self.read().await?.state;
        let follow = state.follow(&name).map(|follow| {
            let once = follow
                .is_only_tried()
                .then(|| rswarm_types::follow::OneDeploy { is_dry_run: true, ..Default::default() });
            let is_orphan = rswarm_reconcile::follow::is_orphan(&state, follow);
            Follow {
                poll_error: if is_orphan {
                    rswarm_reconcile::follow::handover(follow)
                } else {
                    follow.poll_error.clone()
                },
                owner: None,
                once,
                replaced: Vec::new(),
                variables: follow.variables.keys().map(|name| (name.clone(), String::new())).collect(),
                ..Follow::clone(follow)
            }
            .to_pb()
        });
        let running = state.deploys_of(&name).pop().map(|entry| entry.commit.clone()).unwrap_or_default();
        Ok(pb::FollowView { follow, drift: rswarm_reconcile::follow::drift(&state, &name), running })
    }

    /// Starts a poll after a signed webhook. All failures get the same answer, which reveals no stack.
    pub(in crate::control) async fn take_webhook(&self, request: Request<pb::Webhook>) -> Result<pb::Empty, Status> {
        self.permit(&request, "SendWebhook")?;
        let (hook, state) = (request.into_inner(), self.core.consensus.local().state);
        let secret = state
            .follow(&hook.stack)
            .and_then(|follow| state.secret_of_follow(follow, &follow.spec.webhook, self.core.consensus.wall()).ok());
        if !webhook::is_signed(&hook, secret.unwrap_or_default().trim_ascii(), self.core.consensus.wall()) {
            return Err(Status::not_found("no stack has a webhook with this name and secret"));
        }
        let change = FollowChange { stack: hook.stack, verb: FollowVerb::Poll, spec: None, once: None };
        self.core
            .consensus
            .propose_own(Body::Follow(Box::new(change)))
            .await
            .map(|_| pb::Empty {})
            .map_err(not_proposed)
    }
}

fn written(
    state: &State,
    name: &str,
    specs: &[&ServiceSpec],
    entry: Option<&Arc<Deploy>>,
) -> Result<pb::StackSource, Status> {
    if specs.iter().any(|spec| spec.is_compose()) {
        return Err(Status::failed_precondition(format!(
            "the services of stack {name} do not show the files of its project; deploy them with: rswarm up"
        )));
    }
    let network = |target: &str| -> Option<NetworkSpec> {
        let former = || entry?.networks.iter().find(|old| old.id.to_string() == target).map(|old| old.spec.clone());
        state.find_network(target).ok().map(|network| network.spec.clone()).or_else(former)
    };
    let policies: Vec<_> =
        state.volume_policies().filter(|policy| policy.stack == name).map(|policy| &**policy).collect();
    Ok(rswarm_stack::source::of_specs(name, specs, &network, &policies).to_pb())
}

fn check(spec: &GitSpec) -> Result<(), &'static str> {
    let url = GitUrl::of_repository(&spec.url)
        .ok_or("invalid --git: expected https://HOST/PATH or USER@HOST:PATH, and then optionally #BRANCH:FOLDER")?;
    let authority = url.remote.split_once("://").and_then(|(_, rest)| rest.split('/').next()).unwrap_or_default();
    let has_login =
        authority.rsplit_once('@').is_some_and(|(user, _)| url.remote.starts_with("http") || user.contains(':'));
    let rules = [
        (has_login, "invalid --git: others can read the address; put the login into a secret, and add --git-secret"),
        (!spec.every.is_zero() && spec.every < EVERY_MIN, "invalid --every: must be at least 1s, or 0s for no polls"),
        (
            spec.files.iter().chain(&spec.env_files).any(|path| path == "-" || path.starts_with('/')),
            "with --git, the paths of files start at the repository's folder",
        ),
        (spec.to_pb().encoded_len() > SPEC_BYTES_MAX, "the flags of this deploy have more than 8 KiB"),
    ];
    rules.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, why)| Err(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_no_password_and_names_no_local_file() {
        let is_valid = |url: &str| check(&GitSpec { url: url.into(), ..GitSpec::default() }).is_ok();
        assert!(
            is_valid("https://a.test/ops.git#main:shop")
                && is_valid("ssh://git@a.test:22/ops")
                && is_valid("https://a.test/team/_git/ops#main")
                && is_valid("git@a.test:ops")
        );
        assert!(
            !["https://token@a.test/ops.git", "file:///srv/ops.git", "/srv/ops.git", "ext::sh"]
                .into_iter()
                .any(is_valid)
        );
    }
}
