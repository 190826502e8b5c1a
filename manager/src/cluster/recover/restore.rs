//! Prepares a state from a backup target for its new machines.
//!
//! By default it becomes another cluster, with its own id and keys and without the saved nodes. It then neither calls
//! nor supersedes the original, which may still run.

use std::io;

use rswarm_store::State;
use rswarm_types::cluster::{GossipKeys, JoinTokens, RootCa};
use rswarm_types::command::{Body, NewPayload, Record};
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::spec::port_access::ALL_SITES;
use rswarm_types::stack::{Meaning, StackEdit, StackVerb};
use rswarm_types::volume::{BackupTarget, VolumeChange};
use rswarm_types::{ClusterId, NodeId, PayloadId, Refusal, TimestampMs, validate};

use crate::cluster::recover::{Heir, RecoverError, Saved};
use crate::cluster::trust::token;
use rswarm_reconcile::volumes::{stack_list, usage};

/// The place from which a state was restored.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// Name of the backup target in the state.
    pub target: String,
    pub url: String,
    /// Content of the file with the credentials; empty for a folder.
    pub credentials: Content,
    /// Image with restic; empty = the target's.
    pub image: String,
    /// The root certificate of the new cluster; `None` = the saved cluster continues with its nodes.
    pub root: Option<RootCa>,
}

impl Saved {
    /// Like [`Saved::led_by`], for a state from a backup target. All targets are paused afterwards.
    ///
    /// # Errors
    /// Returns an error if the state lacks the target, or rejects the new manager.
    pub fn revived(
        mut self,
        source: &Source,
        heir: &Heir,
        wall: TimestampMs,
        random: &dyn Fn() -> u128,
    ) -> Result<Self, RecoverError> {
        let former: Vec<NodeId> = self.state.nodes().map(|node| node.id).collect();
        // The saved nodes may run a release that does not know this mark.
        let holds_alerts = source.root.is_some() || self.state.level() >= SAFE_DEFAULTS_LEVEL;
        let changed = |record: Record| match (record, &source.root) {
            (Record::Cluster(mut cluster), Some(root)) => {
                let token = || token::make(&root.certificate, random());
                cluster.id = ClusterId(random());
                cluster.tokens = JoinTokens { worker: token(), manager: token() };
                (cluster.root, cluster.root_change, cluster.gossip) = (root.clone(), None, GossipKeys::default());
                cluster.addresses.iter_mut().for_each(|own| (own.holder, own.is_paused) = (None, true));
                Record::Cluster(cluster)
            }
            // No node has a lease of the new cluster, so a restore need not wait for its end.
            (Record::VolumeGroup(mut group), Some(_)) => {
                group.has_lease = false;
                Record::VolumeGroup(group)
            }
            (Record::BackupTarget(mut target), _) => {
                (target.is_paused, target.holds_alerts) = (true, holds_alerts);
                // The first backup in a repository was taken before the state knew of it.
                if target.name == source.target {
                    target.cluster.repositories = vec![target.name.clone()];
                }
                Record::BackupTarget(target)
            }
            (other, _) => other,
        };
        let records: Vec<Record> = self.state.records().map(changed).collect();
        self.state = State::from_records(records).map_err(|e| RecoverError::Records(io::Error::other(e)))?;
        let mut saved = self.led_by(heir, wall)?;
        saved.point_to(source, heir.node, wall, PayloadId(random()))?;
        if source.root.is_some() {
            for node in former {
                saved.apply(Body::RemoveNode { node, force: true }, wall)?;
            }
            saved.assign_homes(heir.node, wall)?;
        }
        Ok(saved)
    }

    /// Makes the only node the home of all projects.
    fn assign_homes(&mut self, node: NodeId, wall: TimestampMs) -> Result<(), Refusal> {
        let homeless = self.state.clone();
        for stack in homeless.stacks().filter(|stack| stack.home.is_some()) {
            let edit = StackEdit {
                stack: stack.name.clone(),
                verb: StackVerb::SetHome,
                node: Some(node),
                ..StackEdit::default()
            };
            self.apply(Body::EditStack(edit), wall)?;
        }
        Ok(())
    }

    /// Gives the target the address and credentials that have just worked on `node`.
    fn point_to(&mut self, source: &Source, node: NodeId, wall: TimestampMs, id: PayloadId) -> Result<(), Refusal> {
        let known = self.state.backup_target(&source.target);
        let mut target = BackupTarget::clone(known.ok_or_else(|| Refusal::not_found("backup target", &source.target))?);
        let was_shared = target.is_folder() && target.node.is_none();
        target.url.clone_from(&source.url);
        target.node = (target.is_folder() && !was_shared).then_some(node);
        if !source.image.is_empty() {
            target.image.clone_from(&source.image);
        }
        let variables = |content: &Content| validate::backup_credentials(&content.bytes).ok();
        let secret = self.state.find_payload(PayloadKind::Secret, &target.credentials).ok();
        let before = secret.and_then(|secret| variables(&secret.versions.last()?.content));
        if target.is_folder() {
            target.credentials.clear();
        } else if target.credentials.is_empty() || before != variables(&source.credentials) {
            // Services may use the saved secret too, so it stays as it is.
            target.credentials = format!("restored-credentials-{}", id.short());
            let spec =
                PayloadSpec { kind: PayloadKind::Secret, name: target.credentials.clone(), ..PayloadSpec::default() };
            let content = source.credentials.clone();
            self.apply(Body::CreatePayload(Box::new(NewPayload { id, spec, content })), wall)?;
        }
        self.apply(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target)))), wall)
    }
}

/// Returns what a user must know who restores this state without its nodes.
pub fn notes(state: &State) -> Vec<String> {
    let mut notes = Vec::new();
    for node in state.nodes().filter(|node| !node.spec.labels.is_empty()) {
        let labels: Vec<String> = node.spec.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        notes.push(format!("the former node {} had the labels {}", node.display_name(), labels.join(", ")));
    }
    for service in state.services().filter(|own| !own.removing && !own.spec.is_one_off()) {
        let (name, access) = (&service.spec.name, &service.spec.endpoint.access);
        if let Some(first) = access.sites.first().filter(|_| !access.opens_at(ALL_SITES)) {
            notes.push(format!(
                "service {name} opens its ports and private names only at site {}; \
                 for a node that is there: rswarm node update --site {first} NODE",
                access.sites.join(", ")
            ));
        }
    }
    let mut unmanaged = usage::named(state);
    for stack in state.stacks().filter(|stack| stack.meaning == Meaning::Compose) {
        for row in stack_list::rows(state, stack).into_iter().filter(|row| row.group.is_empty() && !row.node.is_empty())
        {
            let volume =
                if unmanaged.remove(&row.volume) { format!(" (volume {})", row.volume) } else { String::new() };
            notes.push(format!(
                "{}{volume} of stack {} is in no backup; rswarm status shows the tasks that wait for it",
                row.name, stack.name
            ));
        }
    }
    unmanaged.retain(|name| state.group_of_volume(name).is_none());
    notes.extend(unmanaged.iter().map(|name| format!("volume {name} is not managed, so its data is not restored")));
    for stack in state.stacks() {
        let groups = state.groups_of_stack(&stack.name);
        let is_latest = |snapshot: &str| {
            groups.iter().filter_map(|group| group.backup.last_success.as_ref()).any(|last| last.snapshot == snapshot)
        };
        if stack.save_points.last().is_some_and(|point| point.backups.iter().any(|saved| is_latest(&saved.snapshot))) {
            notes.push(format!(
                "the backups of stack {} may be from before its last change of an image; then run its migrations again",
                stack.name
            ));
        }
    }
    let groups = state
        .volume_groups()
        .filter(|group| !group.volumes.is_empty() && state.volume_settings(group).backup.is_none());
    notes.extend(groups.map(|group| {
        // A volume that has left a group is in that group's backups.
        let former = state.volume_groups().filter(|other| group.former_repositories().contains(&other.name));
        let targets: Vec<String> = former.chain([group]).flat_map(|one| one.backup.repositories.clone()).collect();
        without_backups(&group.volumes, &targets)
    }));
    notes
}

/// Describes a group whose backups are turned off. `targets` have its earlier backups.
fn without_backups(volumes: &[String], targets: &[String]) -> String {
    let (names, first) = (volumes.join(", "), volumes.first().map_or("", String::as_str));
    match targets.last() {
        Some(target) => format!(
            "the backups of volume {names} were turned off; to restore an earlier one: \
             rswarm volume restore --target {target} {first}"
        ),
        None => format!(
            "volume {names} has no backups; to start with an empty one: rswarm volume rm --cluster {}",
            volumes.join(" ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use rswarm_raft::{End, LogPosition};
    use rswarm_types::node::NodeDescription;
    use rswarm_types::volume::{Phase, RestoreSource, Step};
    use rswarm_types::{GroupId, MemberId};

    use super::*;
    use crate::cluster::trust::ca;
    use crate::harness::MANAGER;
    use crate::harness::with_database;

    const WALL: TimestampMs = TimestampMs(1_790_000_000_000);
    const NEW: NodeId = NodeId(99);

    /// Returns a cluster with a managed volume and a folder on its manager, and what a restore makes of it.
    fn restored(url: &str, root: Option<RootCa>) -> (State, Saved) {
        let (mut lab, home, _) = with_database();
        let target =
            BackupTarget { name: "spare".into(), url: "/old".into(), node: Some(MANAGER), ..BackupTarget::default() };
        let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: Some(home) };
        for change in [VolumeChange::SetTarget(Box::new(target)), adoption] {
            lab.run(Body::Volume(Box::new(change))).unwrap();
        }
        let bytes = b"AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n".as_slice().into();
        let credentials = Content { bytes, is_template: false };
        let source = Source { target: "spare".into(), url: url.into(), credentials, root, ..Source::default() };
        let description = NodeDescription { feature_range: (1, lab.state.level()), ..NodeDescription::default() };
        let heir = Heir { node: NEW, member: MemberId(7), description, newcomer: Some([9; 32]), availability: None };
        let end = End { at: LogPosition { term: 1, index: lab.state.index() }, term: 1 };
        let last = Cell::new(1_000_u128);
        let random = || last.replace(last.get() + 1);
        let saved = Saved { state: lab.state.clone(), end }.revived(&source, &heir, WALL, &random).unwrap();
        (lab.state.clone(), saved)
    }

    #[test]
    fn a_restored_cluster_shares_no_identity_and_no_node_with_the_original() {
        let (original, mut saved) = restored("/new", Some(ca::new_root(WALL).unwrap()));
        let (old, new) = (original.cluster().unwrap(), saved.state.cluster().unwrap());
        assert!(old.id != new.id && old.root != new.root && old.tokens.worker != new.tokens.worker);
        assert_eq!(saved.state.nodes().map(|node| node.id).collect::<Vec<_>>(), [NEW]);
        let target = saved.state.backup_target("spare").unwrap();
        assert_eq!((target.is_paused, target.url.as_str(), target.node), (true, "/new", Some(NEW)));
        let group = Arc::clone(saved.state.volume_group(GroupId(1)).unwrap());
        assert!(group.owner.is_none() && matches!(group.phase, Phase::Unconfirmed { .. }) && !group.may_start());
        let source =
            RestoreSource::Backup { target: "spare".into(), repository: "pgdata".into(), at: None, volume: None };
        let step =
            VolumeChange::Step { group: group.id, after: group.entry, step: Step::BeginRestore { to: NEW, source } };
        saved.apply(Body::Volume(Box::new(step)), WALL).unwrap();
    }

    #[test]
    fn a_restored_cluster_holds_its_alerts_until_a_target_is_resumed() {
        let (original, mut saved) = restored("/new", Some(ca::new_root(WALL).unwrap()));
        assert!(!original.are_alerts_held());
        // An ordinary pause holds no alerts.
        for (is_paused, are_held) in [(true, true), (false, false), (true, false)] {
            let target = BackupTarget { is_paused, ..BackupTarget::clone(saved.state.backup_target("spare").unwrap()) };
            saved.apply(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target)))), WALL).unwrap();
            assert_eq!(saved.state.are_alerts_held(), are_held);
        }
    }

    #[test]
    fn the_advice_for_a_group_without_backups_prefers_earlier_ones() {
        let volumes = ["db".to_owned(), "logs".to_owned()];
        assert!(without_backups(&volumes, &[]).ends_with("rswarm volume rm --cluster db logs"));
        assert!(without_backups(&volumes, &["offsite".to_owned()]).ends_with("restore --target offsite db"));
    }

    #[test]
    fn a_cluster_that_keeps_its_nodes_also_gets_the_new_address_and_credentials() {
        let (original, saved) = restored("s3:example.org/bucket", None);
        assert_eq!(saved.state.cluster().unwrap().id, original.cluster().unwrap().id);
        assert_eq!(saved.state.nodes().count(), original.nodes().count() + 1);
        let target = saved.state.backup_target("spare").unwrap();
        assert!(target.is_paused && target.node.is_none());
        let access = rswarm_reconcile::cluster_backup::access(
            &saved.state,
            target,
            rswarm_reconcile::cluster_backup::Repository::Cluster,
        )
        .unwrap();
        assert_eq!(access.credentials, ["AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b"]);
    }
}
