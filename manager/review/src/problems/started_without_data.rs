//! A task has started on another node than the one with its data.

use rswarm_reconcile::explain::name_of;
use rswarm_reconcile::jobs::runs;
use rswarm_reconcile::orchestrate::home::LeftBehind;
use rswarm_types::constraint::Constraint;

use rswarm_reconcile::orchestrate::home;
use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::shell;
use rswarm_types::sort::SortExt;
use rswarm_types::task::Slot;
use rswarm_types::volume::KeptCopy;

use super::Problem;
use crate::diagnose::shorten;

pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    Vec::from_iter(find_left_slots(state, service))
}

/// Describes with which data a slot runs, and where its previous data is.
pub fn describe_slot(state: &State, left: &LeftBehind) -> String {
    if left.home == left.runs_on {
        let (names, home) = (left.names.join(", "), name_of(state, Some(left.home)));
        return format!("has not got its earlier data ({names}) back: the volume that moved to {home} has replaced it");
    }
    let found = if left.has_older_data { "other data" } else { "an empty volume" };
    let home = match state.node(left.home) {
        Some(home) => format!("stayed on {}", home.display_name()),
        None => format!("was on the removed node {}", left.home.short()),
    };
    format!(
        "started on {} with {found}: its data ({}) {home}",
        name_of(state, Some(left.runs_on)),
        left.names.join(", ")
    )
}

fn find_left_slots(state: &State, service: &Service) -> Option<Problem> {
    service.spec.data().next()?;
    let name = &service.spec.name;
    let left = |slot: Slot| Some((slot, home::left_behind(state, service, slot)?));
    let mut slots: Vec<Slot> = runs::slots(state, service).into_iter().collect();
    slots.extend(slots.is_empty().then_some(Slot::Number(1)));
    let all: Vec<(Slot, LeftBehind)> = slots.into_iter().filter_map(left).collect();
    let home = state.node(all.first()?.1.home);
    let told: Vec<String> =
        all.iter().map(|(slot, left)| format!("{name}.{slot} {}", describe_slot(state, left))).collect();
    let back = home.filter(|_| all.len() == 1).map(|home| {
        let (host, id, left) = (home.display_name(), home.id, &all[0].1);
        // A managed volume takes the place of the old data, which then becomes a kept copy.
        let restore = |first: &str, volume: &str| {
            let restore = format!("rswarm volume restore --kept ID {volume} (rswarm volume ls --cluster shows the ID)");
            format!("to return to the data on {host}: {first}{restore}; ")
        };
        let mut managed = left.names.iter().filter_map(|name| Some((name, state.group_of_volume(name)?)));
        if left.runs_on == id {
            let is_kept = |kept: &KeptCopy| kept.node == id && !kept.is_removing;
            let kept = managed.find(|(_, group)| group.kept.iter().any(is_kept));
            return kept.map(|(volume, _)| restore("", volume)).unwrap_or_default();
        }
        if let Some((volume, _)) = managed.next() {
            return restore(&format!("rswarm volume move {volume} {host}, then "), volume);
        }
        // With a constraint that excludes this node, the new one would leave no node at all.
        let constraints = service.spec.task.placement.constraints.iter();
        let in_the_way = constraints.filter(|text| Constraint::parse(text).is_ok_and(|rule| !rule.matches(home)));
        let removals: Vec<String> =
            in_the_way.map(|text| format!("--constraint-rm {} ", shell::quoted(text))).collect();
        let removals = removals.concat();
        format!(
            "to return to the data on {host}: rswarm service update {removals}--constraint-add node.id=={id} {name}; "
        )
    });
    let advice =
        format!("{}to accept the present data: rswarm service update --force {name}", back.unwrap_or_default());
    let mut nodes: Vec<String> =
        all.iter().flat_map(|(_, left)| [left.runs_on, left.home]).map(|id| name_of(state, Some(id))).collect();
    nodes.order();
    nodes.dedup();
    Some(Problem { nodes, ..Problem::of_service(service, &shorten(&told)).with_remedy(advice) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::Body;

    use rswarm_types::NodeId;
    use rswarm_types::volume::HeldVolume;

    use crate::harness::{Fate, Lab, database};
    use crate::problems::tests::*;
    use rswarm_types::spec::Availability;
    use rswarm_types::task_state::TaskState;

    #[test]
    fn a_task_that_started_without_its_data_is_reported_until_the_service_is_updated() {
        let mut lab = Lab::new(1);
        let db = lab.create(50, crate::harness::cache());
        lab.settle();
        lab.join(3);
        assert_eq!(findings(&lab), "");
        lab.on_drain("pgdata", rswarm_types::volume::DrainPolicy::Leave);
        lab.avail(NodeId(2), Availability::Drain);
        lab.run_for(Duration::from_secs(20));
        let left =
            "data-left-behind service db: db.1 started on n3 with an empty volume: its data (pgdata) stayed on n2";
        assert_eq!(findings(&lab), left);
        let first = lab.running(db)[0].id;
        lab.fate = Box::new(move |task| if task.id == first { Fate::Ends(0, TaskState::Failed) } else { Fate::Runs });
        lab.run_for(Duration::from_secs(10));
        assert_eq!(findings(&lab), left, "a restart does not bring the data back");
        lab.update(db, |spec| spec.task.force_update += 1);
        lab.run_for(Duration::from_secs(10));
        assert_eq!(findings(&lab), "");
        let mut description = Box::new(lab.node(NodeId(2)).description.clone());
        description.volumes = Some(vec![HeldVolume { name: "pgdata".into(), ..Default::default() }]);
        lab.run(Body::DescribeNode { node: NodeId(2), description }).expect("described");
        lab.avail(NodeId(2), Availability::Active);
        lab.lose(NodeId(3));
        lab.run_for(Duration::from_secs(60));
        assert!(
            findings(&lab).ends_with("started on n2 with other data: its data (pgdata) stayed on n3"),
            "{:?}",
            findings(&lab)
        );
    }

    #[test]
    fn the_advice_to_return_to_the_data_removes_constraints_that_exclude_its_node() {
        let mut lab = Lab::new(1);
        let db = lab.create(50, database(1));
        lab.settle();
        lab.join(3);
        lab.on_drain("pgdata", rswarm_types::volume::DrainPolicy::Leave);
        lab.update(db, |spec| spec.task.placement.constraints = vec!["node.hostname==n3".into()]);
        lab.run_for(Duration::from_secs(10));
        let advice = crate::troubles::all(&lab.state, rswarm_types::TimestampMs(lab.now)).remove(0).advice;
        assert!(advice.contains("update --constraint-rm 'node.hostname==n3' --constraint-add node.id=="), "{advice}");
    }
}
