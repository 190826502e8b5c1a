//! Has the nodes write the tracked files of a deploy into the project's writable folders.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_api::Wire as _;
use rswarm_api::pb;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_types::command::Body;
use rswarm_types::service::Service;
use rswarm_types::service_data::accepted_paths;
use rswarm_types::shell::word;
use rswarm_types::spec::{FileRef, Mount};
use rswarm_types::task::Slot;
use rswarm_types::{NodeId, Refusal};
use tonic::Status;

use super::{Trial, nodes_of};
use crate::control::{ControlService, refuse};

/// Maximum time in which a node compares or writes the files of one path.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of files that a refusal names.
const NAMED_MAX: usize = 5;

/// The tracked files for one mounted path on one node.
pub(super) struct Delivery<'a> {
    node: NodeId,
    service: &'a Service,
    mount: &'a Mount,
    packed: &'a [u8],
    /// The user has typed `--accept-data` for one of the path's mounts.
    overwrites: bool,
}

/// Returns the deliveries of a deploy whose services get another version of their tracked files.
pub(super) fn deliveries<'a>(trial: &Trial<'a>, body: &Body) -> Result<Vec<Delivery<'a>>, Status> {
    let Body::DeployStack(change) = body else { return Ok(Vec::new()) };
    let (before, after) = (trial.before, trial.after);
    let mut all = BTreeMap::<(NodeId, String), Delivery<'a>>::new();
    for service in
        change.services.iter().filter_map(|new| after.service_named(&new.spec.name)).filter(|_| !change.is_run())
    {
        let (spec, old) = (&service.spec, before.service(service.id).map(|old| &old.spec.task.container.files));
        let is_new = |file: &&FileRef| old.is_none_or(|old| !old.contains(file));
        for file in spec.task.container.files.iter().filter(is_new) {
            let Some(mount) = file.updated_path().and_then(|path| spec.mount_at(path)) else { continue };
            let Some(version) = after.payload(file.id).and_then(|payload| payload.version(file.version)) else {
                continue;
            };
            let cannot = |why: String| {
                format!("cannot write the changed files at {} of service {}: {why}", mount.target, spec.name)
            };
            if !trial.is_admin && !spec.may_change(mount) {
                return Err(refuse(Refusal::Denied(cannot(
                    "only admins can change a read-only path of the host".into(),
                ))));
            }
            let nodes = nodes_of(after, service);
            let home = after.data_home(service.id, Slot::Number(1), spec).map(|(node, _)| node);
            if let Some(node) = home.filter(|_| nodes.is_empty() && before.payload(file.id).is_some()) {
                // The leader tries a commit again.
                return Err(Status::failed_precondition(cannot(format!(
                    "node {} is not ready",
                    after.node_name(node)
                ))));
            }
            let overwrites = accepted_paths(trial.accepted, spec).iter().any(|path| mount.is_at(path));
            for node in nodes {
                let new = Delivery { node, service, mount, packed: &version.content.bytes, overwrites };
                all.entry((node, mount.data_name())).or_insert(new).overwrites |= overwrites;
            }
        }
    }
    Ok(all.into_values().collect())
}

impl ControlService {
    /// Sends the files to their nodes. Without `writes`, only fails if a service has changed one of them too.
    pub(super) async fn deliver(&self, trial: &Trial<'_>, all: &[Delivery<'_>], writes: bool) -> Result<(), Status> {
        let mut problems = Vec::new();
        for Delivery { node, service, mount, packed, overwrites } in all {
            let (version, packed) = (trial.after.index(), packed.to_vec().into());
            let delivery =
                pb::Delivery { mount: Some(mount.to_pb()), packed, version, writes, overwrites: *overwrites };
            let paths = vec![pb::PathOrder { delivery: Some(delivery), ..Default::default() }];
            let order = pb::UpkeepOrder { verb: Verb::PreparePaths.into(), paths, ..Default::default() };
            let (name, target) = (&service.spec.name, &mount.target);
            let answer = self.order_upkeep(*node, order, DELIVERY_TIMEOUT).await.map_err(|why| {
                let node = trial.before.node_name(*node);
                Status::failed_precondition(format!(
                    "cannot write the changed files at {target} of service {name} on node {node}: {why}"
                ))
            })?;
            let conflicts: Vec<String> = answer.paths.into_iter().flat_map(|facts| facts.conflicts).collect();
            if !conflicts.is_empty() && !overwrites {
                problems.push(conflict(trial, service, target, &conflicts));
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(refuse(Refusal::Conflict(problems.join("\nerror: ")))) }
    }
}

fn conflict(trial: &Trial<'_>, service: &Service, target: &str, files: &[String]) -> String {
    let paths = files.iter().take(NAMED_MAX).map(|file| format!("{}/{file}", target.trim_end_matches('/')));
    let mut paths: Vec<String> = paths.map(|path| path.trim_end_matches('/').to_owned()).collect();
    paths.extend((files.len() > NAMED_MAX).then(|| format!("and {} more", files.len() - NAMED_MAX)));
    let (stack, target) = (service.spec.stack().unwrap_or_default(), word(target));
    let advice = match trial.before.follow(stack) {
        Some(_) => format!(
            "to replace what the service has: rswarm stack sync --accept-data {target} {stack}\n       \
             to keep it: rswarm stack sync --keep-data {target} {stack}"
        ),
        None => format!(
            "to replace what the service has, add: --accept-data {target}\n       to keep it, add: --keep-data {target}"
        ),
    };
    format!(
        "service {}: this deploy changes files that have also changed on the node: {}\n       {advice}",
        service.spec.name,
        paths.join(", ")
    )
}
