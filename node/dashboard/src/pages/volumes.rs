//! The page `/volumes`: the volumes of all nodes.

use std::collections::BTreeMap;

use rswarm_api::{pb, status};
use rswarm_client::volume::{self, ClusterVolume, Stage};
use rswarm_client::{Daemon, human};
use rswarm_types::volume::Phase;
use serde::Serialize;
use tonic::Status;

use crate::calls::{self, Call};
use crate::mirror::Mirror;
use crate::scene::Scene;
use crate::view::{Badge, Blank, Later, Rows, Text, Tone, href, text};

/// The managers' records, which show progress.
pub(super) const RECORDED: Call<(), Listed> = Call::new("volume-records", 2, |daemon, ()| Box::pin(list(daemon, true)));
/// Also has sizes, and volumes that no service uses. Every node walks its folders for it.
pub(super) const MEASURED: Call<(), Listed> = Call::new("volume-sizes", 60, |daemon, ()| Box::pin(list(daemon, false)));

/// Users of a volume in a row of the table.
const USERS_SHOWN: usize = 3;

#[derive(Default)]
pub(super) struct Listed {
    pub volumes: Vec<ClusterVolume>,
    pub warnings: Vec<String>,
}

/// Both lists, combined.
pub(super) struct Known {
    /// The volumes, ordered by name. A volume that is not managed has an entry for each node.
    pub volumes: Later<Vec<ClusterVolume>>,
    pub warnings: Vec<String>,
    /// Whether the nodes have not answered yet.
    pub is_measuring: bool,
}

#[derive(Debug, Serialize)]
pub struct View {
    rows: Later<Rows<Row>>,
    warnings: Vec<String>,
    is_measuring: bool,
}

#[derive(Debug, Serialize)]
struct Row {
    id: String,
    name: String,
    href: String,
    node: Text,
    state: Badge,
    progress: Option<Progress>,
    size: String,
    users: Text,
    backup: String,
    backup_tone: Tone,
    standby: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Progress {
    pub text: String,
    /// `None` = unknown.
    pub percent: Option<u8>,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let Known { volumes, warnings, is_measuring } = known(scene, None);
    let rows = volumes.value.map(|mut all| {
        all.retain(|volume| {
            let is_of_kind = match scene.query("kind") {
                "managed" => volume.group.is_some(),
                "unused" => volume.view.users.is_empty(),
                "problems" => state(volume).tone.max(backup_tone(volume)) >= Tone::Warning,
                _ => true,
            };
            let mut texts = vec![volume.view.name.as_str(), volume.view.node.as_str()];
            texts.extend(volume.view.users.iter().map(String::as_str));
            is_of_kind && scene.matches(&texts)
        });
        scene.rows("page", &all, |volume| row(scene.mirror, volume))
    });
    Ok(View { rows: Later { value: rows, error: volumes.error }, warnings, is_measuring })
}

async fn list(daemon: Daemon, skips_nodes: bool) -> Result<Listed, Status> {
    let list = (calls::VOLUMES.run)(daemon, pb::ListClusterVolumesRequest { skips_nodes }).await?;
    let volumes: Result<Vec<ClusterVolume>, _> = list.volumes.into_iter().map(ClusterVolume::read).collect();
    Ok(Listed { volumes: volumes.map_err(status::from_wire)?, warnings: list.warnings })
}

/// Returns all volumes, or those with one name.
pub(super) fn known(scene: &Scene<'_>, only: Option<&str>) -> Known {
    let (recorded, measured) = (scene.ask(&RECORDED, ()), scene.ask(&MEASURED, ()));
    let none = Listed::default();
    let seen = measured.get().unwrap_or(&none);
    let mut warnings = seen.warnings.clone();
    let error = measured.error.as_ref().filter(|_| recorded.error.is_none());
    warnings.extend(error.map(|error| format!("cannot ask the nodes for their volumes: {error}")));
    let volumes = recorded.show(|recorded| combined(&recorded.volumes, &seen.volumes, only));
    Known { volumes, warnings, is_measuring: measured.value.is_none() && measured.error.is_none() }
}

/// The records are newer, so they decide about managed volumes.
fn combined(recorded: &[ClusterVolume], measured: &[ClusterVolume], only: Option<&str>) -> Vec<ClusterVolume> {
    let mut by_name: BTreeMap<&str, [Vec<&ClusterVolume>; 2]> = BTreeMap::new();
    for (index, list) in [recorded, measured].into_iter().enumerate() {
        for volume in list.iter().filter(|volume| only.is_none_or(|name| name == volume.view.name)) {
            by_name.entry(volume.view.name.as_str()).or_default()[index].push(volume);
        }
    }
    let mut all = Vec::new();
    for [recorded, measured] in by_name.into_values() {
        for record in &recorded {
            let mut volume = ClusterVolume::clone(record);
            if let Some(seen) = measured.iter().find(|seen| seen.view.node == record.view.node) {
                volume.view.size = record.view.size.or(seen.view.size);
                volume.view.users.extend(seen.view.users.iter().filter(|it| !record.view.users.contains(it)).cloned());
                volume.view.leftovers.clone_from(&seen.view.leftovers);
            }
            // Only the nodes know where a volume is that no task uses now.
            if record.group.is_some() || !record.view.node.is_empty() || measured.iter().all(|it| !is_folder(it)) {
                all.push(volume);
            }
        }
        if recorded.iter().all(|record| record.group.is_none()) {
            let is_new = |seen: &&ClusterVolume| recorded.iter().all(|record| record.view.node != seen.view.node);
            all.extend(measured.into_iter().filter(|seen| is_folder(seen) && is_new(seen)).cloned());
        }
    }
    all
}

fn is_folder(volume: &ClusterVolume) -> bool {
    volume.group.is_none() && !volume.view.node.is_empty()
}

fn row(mirror: &Mirror, volume: &ClusterVolume) -> Row {
    let view = &volume.view;
    Row {
        id: format!("{} {}", view.name, view.node),
        name: view.name.clone(),
        href: href("volumes", &view.name),
        node: node(mirror, &view.node),
        state: state(volume),
        progress: progress(volume),
        size: volume::measured(view.size),
        users: users(mirror, &view.users, USERS_SHOWN),
        backup: volume.backup(),
        backup_tone: backup_tone(volume),
        standby: volume.standbys(),
    }
}

/// Returns a node's name, as a link if it identifies a node.
pub(super) fn node(mirror: &Mirror, name: &str) -> Text {
    match mirror.node(name) {
        Some(_) => Text::default().link(name, href("nodes", name)),
        None => text(if name.is_empty() { "-" } else { name }),
    }
}

/// Lists at most `limit` services and containers. The services are links.
pub(super) fn users(mirror: &Mirror, names: &[String], limit: usize) -> Text {
    let mut list = text(if names.is_empty() { "-" } else { "" });
    for (index, name) in names.iter().take(limit).enumerate() {
        list = list.plain(if index == 0 { "" } else { ", " });
        list = if mirror.service(name).is_some() { list.link(name, href("services", name)) } else { list.plain(name) };
    }
    if names.len() > limit { list.plain(format!(" and {} more", names.len() - limit)) } else { list }
}

pub(super) fn state(volume: &ClusterVolume) -> Badge {
    let tone = match &volume.group {
        None if volume.view.is_node_down => Tone::Warning,
        None => Tone::Neutral,
        Some(group) => match &group.phase {
            Phase::Unconfirmed { .. } => Tone::Fault,
            Phase::Ready if group.owner.is_none() || volume.view.is_node_down || !group.problem.is_empty() => {
                Tone::Fault
            }
            _ if !volume.view.obstacle.is_empty() => Tone::Warning,
            Phase::Ready => Tone::Ok,
            _ => Tone::Accent,
        },
    };
    let badge = Badge::new(tone, human::capital(&volume.state()));
    match tone {
        Tone::Fault => badge.with_icon("fault"),
        Tone::Warning => badge.with_icon("warning"),
        Tone::Accent => badge.with_icon("refresh"),
        Tone::Ok | Tone::Neutral => badge,
    }
}

pub(super) fn backup_tone(volume: &ClusterVolume) -> Tone {
    let Some(group) = volume.group.as_ref().filter(|_| volume.settings.backup.is_some()) else { return Tone::Neutral };
    match &group.backup.last {
        _ if !group.backup.damage.is_empty() => Tone::Fault,
        Some(last) if !last.error.is_empty() => Tone::Fault,
        _ if !volume.view.overdue.is_empty() => Tone::Warning,
        _ => Tone::Neutral,
    }
}

/// Describes the move, restore or failover that is under way, or else the running backup.
pub(super) fn progress(volume: &ClusterVolume) -> Option<Progress> {
    let group = volume.group.as_ref()?;
    let backup = || group.backup.running.as_ref().map(|run| volume::backup_stage(run, volume));
    let stage: Stage = volume::stage(group, volume).or_else(backup)?;
    let percent = stage.bytes.and_then(|_| u8::try_from(stage.percent()).ok());
    Some(Progress { text: human::capital(&stage.line()), percent })
}

#[cfg(test)]
pub mod tests {
    use rswarm_types::volume::{self as types, BackupResult, BackupSettings, KeptCopy, Move, Replica, VolumeGroup};
    use rswarm_types::{Bytes, NodeId};

    use super::*;
    use crate::example::{self, Example, NOW};

    fn folder(name: &str, node: &str, size: Option<u64>) -> ClusterVolume {
        let view = pb::VolumeView { name: name.into(), node: node.into(), size, wall: NOW.0, ..Default::default() };
        ClusterVolume { view, ..ClusterVolume::default() }
    }

    /// Returns `shop_data` while it moves from w1 to w2. Its last backup has failed.
    pub fn moving() -> ClusterVolume {
        let (w1, w2) = (NodeId(1), NodeId(2));
        let mut group = VolumeGroup {
            volumes: vec!["shop_data".into()],
            owner: Some(w1),
            phase: Phase::Copying(Move { to: w2, ..Move::default() }),
            progress: types::Progress { pass: 1, done: Bytes(250), total: Bytes(1_000), last_pass: None },
            replicas: vec![Replica { node: w2, ..Replica::default() }],
            kept: vec![KeptCopy { node: w1, wall: NOW, reason: "a restore replaced it".into(), ..KeptCopy::default() }],
            ..VolumeGroup::default()
        };
        group.backup.last = Some(BackupResult { wall: NOW, error: "disk full".into(), ..BackupResult::default() });
        let mut volume = ClusterVolume { group: Some(group), ..folder("shop_data", "w1", None) };
        volume.settings.backup = Some(BackupSettings::new("offsite".into()));
        volume.view.users.push("shop_db".into());
        volume.view.node_names.extend([(w1.to_string(), "w1".to_owned()), (w2.to_string(), "w2".to_owned())]);
        volume
    }

    pub fn with_volumes() -> Example {
        let recorded = vec![folder("blog_data", "", None), folder("search_data", "w1", None), moving()];
        let measured = vec![
            folder("blog_data", "m3", Some(1)),
            ClusterVolume { group: Some(VolumeGroup::default()), ..folder("removed", "w1", None) },
            folder("search_data", "w1", Some(2)),
            folder("search_data", "w2", Some(3)),
            folder("shop_data", "w1", Some(4)),
            folder("shop_data", "w3", Some(5)),
        ];
        let listed = |volumes| Listed { volumes, warnings: Vec::new() };
        Example::default().answer(&RECORDED, listed(recorded)).answer(&MEASURED, listed(measured))
    }

    fn rows(url: &str) -> Vec<Row> {
        with_volumes().at(url, view).unwrap().rows.value.unwrap().rows
    }

    #[test]
    fn records_decide_about_managed_volumes_and_nodes_add_sizes_and_folders() {
        let shown: Vec<String> = rows("/volumes").iter().map(|row| format!("{} {}", row.id, row.size)).collect();
        assert_eq!(shown, ["blog_data m3 1B", "search_data w1 2B", "search_data w2 3B", "shop_data w1 4B"]);
    }

    #[test]
    fn a_move_shows_its_progress_and_a_failed_backup_is_a_problem() {
        let rows = rows("/volumes?kind=problems&q=shop_db");
        assert_eq!((rows.len(), rows[0].state.text.as_str()), (1, "Moving to w2"));
        assert_eq!((rows[0].progress.as_ref().unwrap().percent, rows[0].backup_tone), (Some(25), Tone::Fault));
    }

    #[test]
    fn the_example_of_the_view_is_current() {
        let all = [with_volumes(), with_volumes().fail(&MEASURED, "too slow"), Example::default()];
        example::write("volumes", "volumes", "View", &all.map(|example| example.at("/volumes", view).unwrap()));
    }
}
