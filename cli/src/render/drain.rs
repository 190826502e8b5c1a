//! Describes what a drain does with the volumes and tasks on a node.

use rswarm_api::pb;
use rswarm_client::drain::{fate, moves, result, summary};
use rswarm_client::volume::measured;

use crate::human::size;
use crate::table;
use crate::visible::one_line;

/// Returns the output of `--dry-run`.
pub fn preview(groups: &[pb::DrainedVolumes], node: &str) -> String {
    if groups.is_empty() {
        return format!("No volume would move from {node}\n");
    }
    let row = |group: &pb::DrainedVolumes| {
        let cells = [group.volumes.join(", "), measured(group.size), group.services.join(", "), result(group)];
        cells.map(|cell| one_line(&cell)).join("\t")
    };
    let header = "VOLUME\tSIZE\tUSED BY\tRESULT".to_owned();
    let lines: Vec<String> = std::iter::once(header).chain(groups.iter().map(row)).collect();
    let moved = || groups.iter().filter(|group| moves(group));
    let at_least = if moved().any(|group| group.size.is_none()) { "at least " } else { "" };
    format!("{}Data to move: {at_least}{}\n", table::align(&lines), size(moved().filter_map(|group| group.size).sum()))
}

/// Returns what becomes of each task. The text is empty if the plan has no tasks.
pub fn tasks(tasks: &[pb::DrainedTask]) -> String {
    if tasks.is_empty() {
        return String::new();
    }
    let lines = tasks.iter().map(|task| format!("    {}\n", one_line(&format!("{} {}", task.task, fate(task)))));
    format!("{}\n{}", summary(tasks), lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use rswarm_api::pb::drained_volumes::Fate;
    use rswarm_client::drain::sentence;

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
            folders: Default::default(),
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
