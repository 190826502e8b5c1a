//! Problems of stacks that follow a repository, and of services that follow their image's tag.

use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::follow::{Follow, SetWith, short_commit};
use rswarm_types::history::{Deploy, Origin};
use rswarm_types::service::Service;

use crate::diagnose::{Check, Finding};
use rswarm_reconcile::follow::{drift, is_orphan};

/// Returns the problem of a followed stack. Only its deployers get the reason for a refusal, which can quote its files.
pub fn of_stack(state: &State, follow: &Follow) -> Option<Finding> {
    let Follow { stack, pause, poll_error, refusal, commit, .. } = follow;
    if follow.is_only_tried() {
        return None;
    }
    let sync = format!("deploy the newest commit: rswarm stack sync {stack}");
    let look = format!("find out why: rswarm stack sync --show {stack}");
    let (code, is_fault, problem, advice) = if !pause.is_empty() {
        let advice = undone_variables(state, stack).unwrap_or(sync);
        (Code::GitPaused, false, format!("new commits are not deployed: {pause}"), advice)
    } else if is_orphan(state, follow) {
        // No poll may come to notice this, because the stack's webhook is refused too.
        let problem = format!("cannot follow its repository: {} may no longer deploy the stack", follow.author);
        (Code::GitUnreachable, true, problem, format!("see how to take it over: rswarm stack sync --show {stack}"))
    } else if !poll_error.is_empty() {
        (
            Code::GitUnreachable,
            true,
            format!("cannot follow its repository: {}", poll_error.lines().next().unwrap_or_default()),
            look,
        )
    } else if !refusal.is_empty() {
        (Code::GitCommitFailed, true, format!("commit {} cannot be deployed", short_commit(commit)), look)
    } else if let Some(changed) = Some(drift(state, stack)).filter(|names| !names.is_empty()) {
        (
            Code::GitDrift,
            false,
            format!("drift: {} changed by hand; the next commit undoes that", changed.join(", ")),
            sync,
        )
    } else {
        let names = Some(left_out(state, stack)).filter(|names| !names.is_empty())?.join(" ");
        (
            Code::GitServiceLeftOut,
            false,
            format!("commits no longer update {names}"),
            format!("add it to the repository's files, enable its profile, or: rswarm service rm {names}"),
        )
    };
    let object = format!("stack {stack}");
    Some(Finding {
        code,
        check: Check::Services,
        problem: format!("{object}: {problem}"),
        object,
        is_fault,
        nodes: Vec::new(),
        advice,
    })
}

pub fn of_service(service: &Service) -> Option<Finding> {
    let (spec, finding) = (&service.spec, crate::troubles::finding);
    let watch = service
        .image_watch
        .as_ref()
        .filter(|watch| watch.checked == spec.task.container.image && spec.auto_update().is_some())?;
    if !watch.error.is_empty() {
        let advice = "remove the cause; the cluster tries again at the next time of its schedule".into();
        return Some(finding(
            Code::ImageCheckFailed,
            false,
            service,
            &format!("cannot update its image: {}", watch.error),
            advice,
        ));
    }
    let advice = format!("rswarm service update --image {} {}", watch.available, spec.name);
    (!watch.available.is_empty())
        .then(|| finding(Code::ImageOutdated, false, service, "its tag has a newer image", advice))
}

/// Returns a warning if a rollback has undone values outside Git, because the next sync deploys them again.
pub(crate) fn undone_variables(state: &State, stack: &str) -> Option<String> {
    let follow = state.follow(stack).filter(|follow| !follow.pause.is_empty())?;
    let mut entries = state.deploys_of(stack);
    let rollback = entries.pop().filter(|latest| latest.origin == Origin::Rollback)?;
    entries.retain(|entry| entry.number > rollback.restores);
    let changed: Vec<&str> =
        entries.iter().flat_map(|entry| state.changed_variables(follow, rollback, entry)).collect();
    let mut names = Vec::new();
    for (name, value) in &follow.variables {
        let uses =
            |entry: &Deploy| entry.source.as_ref().is_some_and(|source| source.variables.get(name) == Some(value));
        if changed.contains(&name.as_str()) || !uses(rollback) && entries.iter().any(|entry| uses(entry)) {
            names.push(name.as_str());
        }
    }
    (!names.is_empty()).then(|| {
        format!(
            "the next sync brings back the values of {} that the rollback has undone; to deploy others: {}",
            names.join(", "),
            SetWith::Sync.advice(stack, &names)
        )
    })
}

/// Returns the services of a followed stack that run, although the files of its last commit do not enable them.
fn left_out<'a>(state: &'a State, stack: &str) -> Vec<&'a str> {
    let has_commit = state.deploys_of(stack).last().is_some_and(|latest| !latest.commit.is_empty());
    let Some(record) = state.stack(stack).filter(|record| has_commit && !record.services.is_empty()) else {
        return Vec::new();
    };
    let names = state.members(stack).into_iter().map(|member| member.spec.name.as_str());
    names.filter(|name| record.services.iter().all(|listed| listed.name != *name)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use rswarm_types::command::{Body, StackChange, StackService};
    use rswarm_types::follow::{FollowChange, GitOption, OneDeploy};
    use rswarm_types::history::StackRollback;
    use rswarm_types::service::RegistryAuth;
    use rswarm_types::source::StackSource;
    use rswarm_types::spec::{STACK_LABEL, ServiceSpec};
    use rswarm_types::{ServiceId, TimestampMs};

    use super::*;
    use crate::harness::Lab;
    use rswarm_reconcile::follow::handover;

    #[test]
    fn a_rollback_names_the_values_that_a_sync_would_bring_back() {
        let variables =
            |tag: &str| BTreeMap::from([("HOST".to_owned(), "db".to_owned()), ("TAG".to_owned(), tag.to_owned())]);
        let mut lab = Lab::new(1);
        for tag in ["good", "bad"] {
            let mut spec = ServiceSpec { name: "shop_web".into(), ..ServiceSpec::default() };
            spec.labels.insert(STACK_LABEL.into(), "shop".into());
            spec.task.container.image = format!("nginx:{tag}");
            let services =
                vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth: RegistryAuth::default() }];
            let source = Some(Arc::new(StackSource { variables: variables(tag), ..StackSource::default() }));
            let change = StackChange { name: "shop".into(), services, source, ..StackChange::default() };
            lab.run(Body::DeployStack(Box::new(change))).unwrap();
        }
        let once = Some(OneDeploy { variables: variables("bad"), ..OneDeploy::default() });
        let start = FollowChange { stack: "shop".into(), once, ..FollowChange::default() };
        lab.run(Body::Follow(Box::new(start))).unwrap();
        assert_eq!(undone_variables(&lab.state, "shop"), None);

        lab.run(Body::RollBackStack(StackRollback { name: "shop".into(), to: 1, ..StackRollback::default() })).unwrap();
        let advice = of_stack(&lab.state, lab.state.follow("shop").unwrap()).unwrap().advice;
        assert!(advice.ends_with("rswarm stack sync --set TAG=VALUE shop"), "{advice}");
    }

    #[test]
    fn a_lost_owner_is_reported_without_a_poll_and_the_advice_keeps_the_flags() {
        use rswarm_types::access::{Holder, Token};
        let owner = Some(Token {
            id: rswarm_types::TokenId(1),
            name: "alex".into(),
            hash: [0; 32],
            holder: Holder::User("alex".into()),
            created_by: String::new(),
            created_at: TimestampMs(0),
            expires_at: TimestampMs(0),
        });
        let mut follow = Follow { stack: "shop".into(), owner, ..Follow::default() };
        follow.spec.url = "git://ops#main".into();
        follow.spec.files = vec!["staging.yml".into()];
        follow.spec.flags = vec![GitOption::Prune, GitOption::FilesOfUp];
        assert!(of_stack(&Lab::new(0).state, &follow).is_some_and(|finding| finding.is_fault));
        assert!(handover(&follow).ends_with("--git 'git://ops#main' --every 0s -c staging.yml --prune shop"));
    }
}
