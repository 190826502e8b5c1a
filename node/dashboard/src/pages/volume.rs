//! The page `/volumes/shop_data`: where a volume is, and its backups and copies.

use rswarm_api::pb;
use rswarm_client::volume::{ClusterVolume, measured};
use rswarm_client::{human, shell};
use rswarm_types::volume::{Phase, Purpose, VolumeGroup};
use serde::Serialize;

use super::volumes::{self, Known, Progress};
use crate::calls::Call;
use crate::mirror::Mirror;
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Later, Rows, Text, Tone, count, href, text};

/// Starts restic, so the page repeats it early only after a new backup.
const BACKUPS: Call<pb::ListBackupsRequest, pb::StoredBackupList> = Call::costly("backups", 600, |daemon, question| {
    Box::pin(async move { daemon.read(question, |mut c, r| c.list_backups(r)).await })
});

/// Number of digits of a backup's id that restic shows.
const ID_DIGITS: usize = 8;

#[derive(Debug, Serialize)]
pub struct View {
    name: String,
    volume: Later<Volume>,
}

#[derive(Debug, Serialize)]
struct Volume {
    state: Badge,
    facts: Vec<Fact>,
    /// The verbs of the actions that the caller can use now.
    actions: Vec<&'static str>,
    notices: Vec<Notice>,
    progress: Option<Progress>,
    copies: Vec<Place>,
    settings: Vec<(&'static str, String)>,
    last_backup: String,
    backup_tone: Tone,
    /// The command that turns backups on; empty = they are on.
    backup_command: String,
    /// Only admins can list them.
    backups: Option<Later<Rows<Backup>>>,
}

#[derive(Debug, Serialize)]
struct Notice {
    tone: Tone,
    text: String,
}

/// Data of the volume on one node.
#[derive(Debug, Serialize)]
struct Place {
    node: Text,
    badge: Badge,
    note: Text,
    /// The id of a kept copy that the caller can restore or remove.
    kept: Option<String>,
}

#[derive(Debug, Serialize)]
struct Backup {
    id: String,
    short_id: String,
    at: u64,
    size: String,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let Known { volumes, warnings, is_measuring } = volumes::known(scene, Some(&scene.name));
    let value = match volumes.value.as_deref() {
        Some([]) if !is_measuring => return Err(Blank::not_found("volume", &scene.name)),
        Some(all @ [first, ..]) => Some(volume(scene, first, all, warnings)),
        _ => None,
    };
    Ok(View { name: scene.name.clone(), volume: Later { value, error: volumes.error } })
}

/// `all` has an entry for each node with an unmanaged volume of this name, and starts with `volume`.
fn volume(scene: &Scene<'_>, volume: &ClusterVolume, all: &[ClusterVolume], warnings: Vec<String>) -> Volume {
    let is_admin = scene.mirror.rights.is_admin();
    let mut notices = notices(volume);
    notices.extend(warnings.into_iter().map(|text| Notice { tone: Tone::Warning, text }));
    let has_backups = volume.settings.backup.is_some();
    let turn_on = shell::command(&["volume", "update", "--backup", "TARGET", &volume.view.name]);
    Volume {
        state: volumes::state(volume),
        facts: facts(scene.mirror, volume, all),
        actions: if is_admin { actions(volume) } else { Vec::new() },
        notices,
        progress: volumes::progress(volume),
        copies: copies(scene.mirror, volume, all),
        settings: volume.settings.listed(),
        last_backup: volume.backup(),
        backup_tone: volumes::backup_tone(volume),
        backup_command: if has_backups { String::new() } else { turn_on },
        backups: (is_admin && has_backups).then(|| backups(scene, volume)),
    }
}

fn facts(mirror: &Mirror, volume: &ClusterVolume, all: &[ClusterVolume]) -> Vec<Fact> {
    let view = &volume.view;
    let place = match all.len() {
        1 if view.node.is_empty() => text("On no node"),
        1 => text("On ").then(volumes::node(mirror, &view.node)),
        nodes => text(format!("Separate data on {}", count(nodes as u64, "node"))),
    };
    let mut facts = vec![Fact { icon: "node", text: place }];
    let size: Option<u64> = all.iter().map(|volume| volume.view.size).sum();
    facts.extend(size.map(|size| Fact { icon: "volume", text: text(human::size(size)) }));
    let mut users: Vec<String> = Vec::new();
    for name in all.iter().flat_map(|volume| &volume.view.users) {
        if !users.contains(name) {
            users.push(name.clone());
        }
    }
    let used =
        if users.is_empty() { text("Unused") } else { text("Used by ").then(volumes::users(mirror, &users, 10)) };
    facts.push(Fact { icon: "service", text: used });
    let others = volume.group.iter().flat_map(|group| &group.volumes).filter(|name| **name != view.name);
    facts
        .extend(others.map(|name| Fact { icon: "stack", text: text("Moves with ").link(name, href("volumes", name)) }));
    facts
}

fn actions(volume: &ClusterVolume) -> Vec<&'static str> {
    let Some(group) = &volume.group else { return if volume.view.node.is_empty() { vec![] } else { vec!["move"] } };
    if group.target().is_some() {
        return vec!["cancel"];
    }
    let (is_ready, stays) =
        (group.phase == Phase::Ready && group.owner.is_some(), !matches!(group.phase, Phase::Releasing { .. }));
    let backs_up = is_ready && volume.settings.backup.is_some() && group.backup.running.is_none();
    let all = [("move", is_ready), ("backup", backs_up), ("restore", stays), ("remove", stays)];
    all.into_iter().filter_map(|(verb, is_offered)| is_offered.then_some(verb)).collect()
}

fn notices(volume: &ClusterVolume) -> Vec<Notice> {
    let (view, mut all) = (&volume.view, Vec::new());
    let mut add = |tone: Tone, start: &str, why: &str| {
        if !why.is_empty() {
            all.push(Notice { tone, text: human::capital(&format!("{start}{why}")) });
        }
    };
    let Some(group) = &volume.group else {
        let why = "Its data stays on its node, without copies. A move, backups or standby copies make it managed.";
        add(Tone::Neutral, "This volume is not managed. ", why);
        return all;
    };
    if let Phase::Unconfirmed { reason, .. } = &group.phase {
        add(Tone::Fault, "No task starts until the volume's node is confirmed: ", reason);
    }
    // During a move, restore or failover, the progress has these.
    if group.target().is_none() {
        add(Tone::Fault, "", &group.problem);
        add(Tone::Warning, "", &view.obstacle);
        match &group.outcome {
            Some(outcome) if outcome.is_success => add(Tone::Ok, "The last operation has ended: ", &outcome.message),
            Some(outcome) => add(Tone::Warning, "The last operation has failed: ", &outcome.message),
            None => {}
        }
        if volume.is_only_a_record() && group.phase == Phase::Ready && group.replicas.is_empty() {
            add(Tone::Fault, "No node has this volume's data. ", "Restore it or remove it, so that tasks can start.");
        }
        if view.is_node_down && group.replicas.iter().any(|replica| group.usable_copy(replica.node).is_some()) {
            let command = shell::command(&["volume", "failover", "--dry-run", &view.name]);
            add(Tone::Warning, "Another node has a copy. To see what a failover would lose: ", &command);
        }
    }
    if let Some(last) = group.backup.last.as_ref().filter(|_| volume.settings.backup.is_some()) {
        add(Tone::Fault, "The last backup has failed: ", &last.error);
    }
    for damage in &group.backup.damage {
        add(Tone::Fault, &format!("The backups in {} are damaged: ", damage.target), &damage.message);
    }
    add(Tone::Warning, "", &view.overdue);
    all
}

fn copies(mirror: &Mirror, volume: &ClusterVolume, all: &[ClusterVolume]) -> Vec<Place> {
    let place = |node: &str, tone: Tone, role: &str, note: Text| Place {
        node: volumes::node(mirror, node),
        badge: Badge::new(tone, role),
        note,
        kept: None,
    };
    let size = |bytes: Option<u64>| bytes.map_or_else(|| "Size unknown".into(), human::size);
    let mut places = Vec::new();
    for view in all.iter().map(|volume| &volume.view).filter(|view| !view.node.is_empty()) {
        let (tone, role) = match view.is_node_down {
            true => (Tone::Fault, "Node down"),
            false if volume.group.is_some() => (Tone::Ok, "Owner"),
            false => (Tone::Neutral, "Folder"),
        };
        places.push(place(&view.node, tone, role, text(size(view.size))));
    }
    let none = VolumeGroup::default();
    let group = volume.group.as_ref().unwrap_or(&none);
    for replica in &group.replicas {
        let role = match replica.purpose {
            Purpose::Standby => "Standby",
            Purpose::Move => "Target of the move",
            Purpose::Backup => "Copy for backups",
            Purpose::Former { .. } => "Former copy",
        };
        let note = group
            .usable_copy(replica.node)
            .map_or_else(|| text("No complete copy"), |copy| text("Copied ").ago(copy.wall));
        let (tone, note) = match replica.problem.as_str() {
            "" => (Tone::Accent, note),
            problem => (Tone::Warning, note.plain(format!("; the last transfer has failed: {problem}"))),
        };
        places.push(place(&volume.node(replica.node), tone, role, note));
    }
    for kept in &group.kept {
        let note =
            text(format!("{}, kept ", human::size(kept.size.0))).ago(kept.wall).plain(format!(": {}", kept.reason));
        let role = if kept.is_removing { "Kept copy, being removed" } else { "Kept copy" };
        let id = (mirror.rights.is_admin() && !kept.is_removing).then(|| kept.id.to_string());
        places.push(Place { kept: id, ..place(&volume.node(kept.node), Tone::Neutral, role, note) });
    }
    for left in all.iter().flat_map(|volume| &volume.view.leftovers) {
        let note = text(format!("{}; a folder with this name that no task uses", measured(left.size)));
        places.push(place(&left.node, Tone::Neutral, "Leftover", note));
    }
    places
}

fn backups(scene: &Scene<'_>, volume: &ClusterVolume) -> Later<Rows<Backup>> {
    let last = volume.group.as_ref().and_then(|group| group.backup.last.as_ref());
    let target = volume.settings.backup.as_ref().map(|backup| backup.target.clone()).unwrap_or_default();
    let question = pb::ListBackupsRequest { volume: volume.view.name.clone(), target, verifies: false };
    scene.ask_for_version(&BACKUPS, question, last.map_or(0, |last| last.entry.index)).show(|list| {
        let newest_first: Vec<&pb::StoredBackup> = list
            .backups
            .iter()
            .rev()
            .filter(|backup| backup.at <= scene.query("until").parse().unwrap_or(u64::MAX))
            .collect();
        scene.rows("page", &newest_first, |backup| Backup {
            id: backup.id.clone(),
            short_id: backup.id.chars().take(ID_DIGITS).collect(),
            at: backup.at,
            size: human::size(backup.size),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{self, Example, NOW};
    use crate::pages::volumes::tests::{moving, with_volumes};

    fn with_backups() -> Example {
        let backup = |id: &str| pb::StoredBackup { id: id.into(), at: NOW.0, ..Default::default() };
        let backups = vec![backup("0123456789"), backup("abcdefabcd")];
        with_volumes().answer(&BACKUPS, pb::StoredBackupList { backups, ..Default::default() })
    }

    fn shown(example: &Example, name: &str) -> Volume {
        example.at(&href("volumes", name), view).unwrap().volume.value.unwrap()
    }

    #[test]
    fn a_volume_shows_its_copies_its_failed_backup_and_the_newest_backup_first() {
        let volume = shown(&with_backups(), "shop_data");
        let roles: Vec<&str> = volume.copies.iter().map(|place| place.badge.text.as_str()).collect();
        assert_eq!(roles, ["Owner", "Standby", "Kept copy"]);
        assert_eq!(volume.notices[0].text, "The last backup has failed: disk full");
        assert_eq!(volume.backups.unwrap().value.unwrap().rows[0].short_id, "abcdefab");
        assert_eq!(shown(&with_backups(), "search_data").copies.len(), 2);
    }

    #[test]
    fn the_actions_follow_the_phase() {
        let mut volume = moving();
        assert_eq!(actions(&volume), ["cancel"]);
        volume.group.as_mut().unwrap().phase = Phase::Ready;
        assert_eq!(actions(&volume), ["move", "backup", "restore", "remove"]);
        volume.group.as_mut().unwrap().owner = None;
        assert_eq!(actions(&volume), ["restore", "remove"]);
    }

    #[test]
    fn only_admins_get_actions_and_the_list_of_backups() {
        let volume = shown(&with_backups().with_grants(&["deployer:shop"]), "shop_data");
        assert!(volume.actions.is_empty() && volume.backups.is_none());
        assert!(volume.copies.iter().all(|place| place.kept.is_none()));
    }

    #[test]
    fn a_volume_is_missing_only_after_the_nodes_have_answered() {
        assert_eq!(with_volumes().at("/volumes/x", view).unwrap_err().title, "There is no volume x");
        let waiting = Example::default().answer(&volumes::RECORDED, volumes::Listed::default());
        assert!(waiting.at("/volumes/x", view).unwrap().volume.value.is_none());
    }

    #[test]
    fn the_example_of_the_view_is_current() {
        let all = ["/volumes/shop_data", "/volumes/search_data"].map(|url| with_backups().at(url, view).unwrap());
        example::write("volume", "volume", "View", &all);
    }
}
