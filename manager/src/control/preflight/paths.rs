//! Decides what a command does about a missing folder or disk. Pure.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_types::service::Service;
use rswarm_types::service_data::accepted_paths;
use rswarm_types::spec::{Mount, MountKind, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::{NodeId, Refusal, shell};

use super::{Trial, nodes_of};
use rswarm_review::problems::left_data::left_paths;

/// A path of a host that a command concerns.
pub(super) struct Start<'a> {
    spec: &'a ServiceSpec,
    mount: &'a Mount,
    /// The order that only asks about the path.
    pub order: pb::PathOrder,
    /// A task has run with this path, so the node does not create it.
    was_used: bool,
    /// The user has typed `--accept-data` for the mount.
    is_accepted: bool,
    /// The command changes the mount, so that consent means the change, and not the loss of a disk.
    is_changed: bool,
    /// The new task cannot just wait for the path: the command stops a running one, runs a one-off job, or leaves the
    /// path for a copy.
    pub cannot_wait: bool,
}

/// Returns the paths of the tasks that a command starts, by their nodes.
pub(super) fn starts<'a>(trial: &Trial<'a>, services: &[&'a Service]) -> BTreeMap<NodeId, Vec<Start<'a>>> {
    let (before, after) = (trial.before, trial.after);
    let mut all = BTreeMap::<NodeId, Vec<Start<'a>>>::new();
    for service in services.iter().filter(|service| service.spec.tasks_at_most() > 0) {
        let (spec, accepted) = (&*service.spec, accepted_paths(trial.accepted, &service.spec));
        let version = |own: &Service| (own.spec_version, own.run_state.restarted);
        let is_replaced = before.service(service.id).is_none_or(|old| version(old) != version(service));
        // `create` needs the paths too.
        if service.is_stopped() && !(is_replaced && service.wants_created_containers()) {
            continue;
        }
        let runs = before.tasks_of_service(service.id).any(|task| task.is_live() && task.has_started());
        if accepted.is_empty() && (!spec.is_compose() || runs && !is_replaced) {
            continue;
        }
        // In `after`, the command's own consents hide some of these paths.
        let (changed, nodes) = (left_paths(before, service), nodes_of(after, service));
        for mount in &spec.task.container.mounts {
            let Some(order) = question(service, mount) else { continue };
            let is_accepted = accepted.iter().any(|path| mount.is_at(path));
            let is_changed = changed.iter().any(|path| mount.is_at(path));
            let former = before.stack_of(spec).and_then(|stack| {
                stack
                    .folders
                    .iter()
                    .find(|old| old.is_written && old.path == mount.bind.project_path && old.source != mount.source)
            });
            for node in &nodes {
                let start = |order, was_used, cannot_wait| Start {
                    spec,
                    mount,
                    order,
                    was_used,
                    is_accepted,
                    is_changed,
                    cannot_wait,
                };
                let was_used = after.locations_of(&mount.source).any(|one| one.has_run && one.node == *node);
                let starts = all.entry(*node).or_default();
                starts.push(start(order.clone(), was_used, runs && is_replaced || spec.is_one_off()));
                // To the client, a project on a missing disk looks as if it had moved.
                starts.extend(
                    former.map(|old| start(pb::PathOrder { path: old.source.clone(), ..order.clone() }, false, true)),
                );
            }
        }
    }
    all
}

fn question(service: &Service, mount: &Mount) -> Option<pb::PathOrder> {
    let (path, volume) = match mount.kind {
        MountKind::Bind => (mount.source.clone(), String::new()),
        MountKind::Volume => {
            let name = service.spec.volume_name(mount, service.id, Slot::Number(1))?;
            (mount.volume.options.get("device").cloned().unwrap_or_default(), name)
        }
        MountKind::Tmpfs | MountKind::Image => return None,
    };
    let shares_users = service.spec.task.container.privileges.shares_users;
    Some(pb::PathOrder { path, volume, shares_users, ..Default::default() })
}

impl Start<'_> {
    /// Returns whether the command leaves this path for a copy of the project.
    pub fn is_abandoned(&self) -> bool {
        self.mount.kind == MountKind::Bind && self.order.path != self.mount.source
    }

    /// Returns the order that changes the node, if the path needs one.
    pub fn decide(
        &self,
        trial: &Trial<'_>,
        node: &str,
        facts: &pb::PathFacts,
        warnings: &mut Vec<String>,
    ) -> Result<Option<pb::PathOrder>, Refusal> {
        let (Self { spec, mount, .. }, disk, mut order) = (self, &facts.missing_disk, self.order.clone());
        let refusal = |problem: &str, advice: &str| Err(Refusal::Conflict(format!("{problem}\n       {advice}")));
        if !disk.is_empty() {
            // The record protects all stacks on the disk.
            order.gives_up_disk = self.is_accepted && !self.is_changed && trial.is_admin;
            if order.gives_up_disk {
                warnings.push(format!(
                    "node {node} has given up the disk at {disk}, so none of its tasks waits for it any more"
                ));
            } else if !mount.read_only && !mount.receives_mounts() && spec.needs_same_disk(mount) {
                let problem =
                    format!("service {} needs the disk at {disk} on node {node}, which is not mounted", spec.name);
                let first =
                    if self.is_changed && self.cannot_wait { "stop the service, deploy, and then " } else { "" };
                let advice = format!(
                    "mount it; if it is gone for good, an admin can {first}deploy with --accept-data {}",
                    shell::word(&mount.target)
                );
                if self.cannot_wait {
                    return refusal(&problem, &advice);
                }
                warnings.push(format!("{problem}, and waits\n         {advice}"));
            }
        }
        let is_lost = facts.is_missing && self.was_used && mount.bind.create_source && spec.is_compose();
        if is_lost && (disk.is_empty() || order.gives_up_disk) {
            let problem = format!("{} is missing on node {node}", order.path);
            let stack = trial
                .after
                .stack_of(spec)
                .filter(|own| own.folders.iter().any(|one| one.is_file && one.source == order.path));
            if let Some(stack) = stack {
                // The node would create a folder there.
                return refusal(
                    &problem,
                    &format!("put the file back, create an empty one, or: rswarm stack restore {}", stack.name),
                );
            } else if !trial.is_unattended {
                order.creates = true;
                warnings.push(format!("{problem}, and starts empty"));
            } else if self.cannot_wait {
                let stack = spec.stack().unwrap_or_default();
                let is_followed = trial.before.follows().any(|follow| follow.stack == stack);
                let typed =
                    if is_followed { format!("rswarm stack sync {stack}") } else { "rswarm up --pull always".into() };
                return refusal(&problem, &format!("put it back, or start empty: {typed}"));
            }
        }
        Ok((order != self.order).then_some(order))
    }
}

#[cfg(test)]
mod tests {
    use rswarm_store::State;
    use rswarm_types::spec::COMPOSE_LABEL;

    use super::*;
    use crate::harness::replicated;

    /// Returns what happens to a used folder that is missing, under the conditions that these words name.
    fn outcome(words: &str) -> &'static str {
        let has = |word| words.split(' ').any(|own| own == word);
        let spec = ServiceSpec { labels: [(COMPOSE_LABEL.into(), "1".into())].into(), ..replicated("db", 1) };
        let mut mount = Mount { kind: MountKind::Bind, ..Mount::default() };
        (mount.bind.create_source, mount.bind.propagation) = (true, if has("shared") { "rshared" } else { "" }.into());
        let (order, state) = (pb::PathOrder::default(), &State::empty());
        let start = Start {
            spec: &spec,
            mount: &mount,
            order,
            was_used: true,
            is_accepted: has("accepted"),
            is_changed: has("changed"),
            cannot_wait: has("runs"),
        };
        let trial = Trial {
            before: state,
            after: state,
            accepted: &[],
            is_admin: !has("deployer"),
            is_unattended: has("commit"),
        };
        let facts = pb::PathFacts {
            missing_disk: if has("unmounted") { "/mnt" } else { "" }.into(),
            is_missing: true,
            ..Default::default()
        };
        match start.decide(&trial, "n1", &facts, &mut Vec::new()) {
            Err(_) => "refused",
            Ok(None) => "untouched",
            Ok(Some(order)) if order.gives_up_disk && order.creates => "created without the disk",
            Ok(Some(_)) => "created",
        }
    }

    #[test]
    fn only_a_typed_command_creates_a_folder_and_only_an_admin_gives_up_a_disk() {
        for (words, expected) in [
            ("runs deployer", "created"),
            ("commit", "untouched"),
            ("commit runs", "refused"),
            ("unmounted", "untouched"),
            ("unmounted runs", "refused"),
            ("unmounted runs shared", "untouched"),
            ("unmounted runs accepted", "created without the disk"),
            ("unmounted accepted changed", "untouched"),
            ("unmounted accepted deployer", "untouched"),
        ] {
            assert_eq!(outcome(words), expected, "{words}");
        }
    }
}
