//! Turns the choice of a stack's backups into the request that restores them.

mod choice;

use rswarm_api::Wire as _;
use rswarm_api::pb::change_volume_request::Restore;
use rswarm_api::pb::stack_data_request::{self as request, Action};
use rswarm_types::NodeId;
use rswarm_types::history::StackRollback;
use rswarm_types::stack::{SavePoint, SavedGroup};

pub use choice::Restores;

/// Returns the restores that bring a save point back, each with one of its volumes. The `skipped` volumes stay as they
/// are, and so does whatever else a snapshot contains.
#[must_use]
pub fn of_save_point(point: &SavePoint, skipped: &[String]) -> Vec<(String, Restore)> {
    let mut all = Vec::new();
    for SavedGroup { volumes, target, snapshot, .. } in &point.backups {
        let of_others =
            point.backups.iter().filter(|other| other.snapshot != *snapshot).flat_map(|other| &other.volumes);
        let skipped: Vec<String> = skipped.iter().chain(of_others).cloned().collect();
        // The volumes of one snapshot may be in several groups by now. The managers restore each group once.
        for volume in volumes.iter().filter(|volume| !skipped.contains(volume)) {
            let (target, snapshot, skipped) = (target.clone(), snapshot.clone(), skipped.clone());
            all.push((volume.clone(), Restore { target, snapshot, skipped, ..Restore::default() }));
        }
    }
    all
}

/// The host paths whose content a restore replaces, and those that it leaves alone.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    pub accept_data: Vec<String>,
    pub keep_data: Vec<String>,
}

/// Returns the request for these restores. `home` replaces a lost home.
#[must_use]
pub fn action(
    wanted: &[(String, Restore)],
    rollback: Option<&StackRollback>,
    home: Option<NodeId>,
    answers: &Answers,
) -> Action {
    let item = |(volume, restore): &(String, Restore)| request::Item {
        volume: volume.clone(),
        restore: Some(Restore { keeps_node: true, ..restore.clone() }),
    };
    let home = home.map(|node| node.to_string()).unwrap_or_default();
    Action::Restore(request::Restore {
        items: wanted.iter().map(item).collect(),
        rollback: rollback.map(|own| own.to_pb()),
        home,
        accept_data: answers.accept_data.clone(),
        keep_data: answers.keep_data.clone(),
    })
}
