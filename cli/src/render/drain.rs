//! Describes what a drain does with the volumes on a node.

use rswarm_api::pb;
use rswarm_api::pb::drained_volumes::Fate;

use super::cluster_volume::measured;
use crate::human::size;
use crate::table;
use crate::visible::one_line;

/// Returns whether the volumes leave the node together with their tasks.
pub fn moves(group: &pb::DrainedVolumes) -> bool {
    matches!(group.fate(), Fate::Moves | Fate::Moving)
}

/// Returns a sentence about a group of volumes on this node.
pub fn sentence(group: &pb::DrainedVolumes, node: &str) -> String {
    let (names, services) = (group.volumes.join(", "), group.services.join(", "));
    let (subject, s) = if group.volumes.len() == 1 { ("volume", "s") } else { ("volumes", "") };
    one_line(&match group.fate() {
        Fate::Moves | Fate::Moving => format!("{subject} {names} move{s} to {}", group.to),
        Fate::Waits if services.is_empty() => format!("{subject} {names} stay{s} on {node}"),
        Fate::Waits => format!("{subject} {names} stay{s} on {node}: the task of {services} waits for the node"),
        Fate::Leaves => format!("{subject} {names} stay{s} on {node}: {}", group.why),
        Fate::Impossible if services.is_empty() => format!("{subject} {names} cannot move: {}", group.why),
        Fate::Impossible => format!("{subject} {names} cannot move, so {services} stays on {node}: {}", group.why),
    })
}

/// Returns the output of `--dry-run`.
pub fn preview(groups: &[pb::DrainedVolumes], node: &str) -> String {
    if groups.is_empty() {
        return format!("No volume would move from {node}\n");
    }
    let row = |group: &pb::DrainedVolumes| {
        let result = match group.fate() {
            Fate::Moves => format!("moves to {}", group.to),
            Fate::Moving => format!("is moving to {}", group.to),
            Fate::Waits => "stays; its task waits".to_owned(),
            Fate::Leaves => format!("stays: {}", group.why),
            Fate::Impossible => format!("cannot move: {}", group.why),
        };
        let cells = [group.volumes.join(", "), measured(group.size), group.services.join(", "), result];
        cells.map(|cell| one_line(&cell)).join("\t")
    };
    let header = "VOLUME\tSIZE\tUSED BY\tRESULT".to_owned();
    let lines: Vec<String> = std::iter::once(header).chain(groups.iter().map(row)).collect();
    let moved = || groups.iter().filter(|group| moves(group));
    let at_least = if moved().any(|group| group.size.is_none()) { "at least " } else { "" };
    format!("{}Data to move: {at_least}{}\n", table::align(&lines), size(moved().filter_map(|group| group.size).sum()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preview_adds_up_only_the_data_that_moves() {
        let group = |fate: Fate, size| pb::DrainedVolumes {
            volumes: vec!["data".into()],
            services: vec!["db".into()],
            fate: fate.into(),
            to: "n3".into(),
            why: "no node fits".into(),
            size,
            is_managed: true,
        };
        let mut groups = vec![group(Fate::Moves, Some(2_000)), group(Fate::Impossible, Some(5_000))];
        let text = preview(&groups, "n2");
        assert!(
            text.contains("moves to n3") && text.ends_with("cannot move: no node fits\nData to move: 2kB\n"),
            "{text}"
        );
        groups.push(group(Fate::Moving, None));
        assert!(preview(&groups, "n2").ends_with("Data to move: at least 2kB\n"));
        assert_eq!(sentence(&groups[1], "n2"), "volume data cannot move, so db stays on n2: no node fits");
    }
}
