//! Manages the slots of stateful services. Slots open one after another, starting with 1, when the tasks in all lower
//! slots are running. They close in reverse order, when the task in the slot above has stopped. With
//! `--parallel-start`, all slots open at once.
//!
//! This order only applies to new slots and to closing ones. If several tasks are lost together, they are replaced
//! together, because programs that need each other may not start one by one.

use std::collections::BTreeSet;

use rswarm_types::message::Reason;
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::task::Slot;
use rswarm_types::task_state::DesiredState;

use super::proposal::Proposal;
use super::slots::{SlotView, TaskView};

fn number(slot: &SlotView<'_>) -> u64 {
    match slot.slot {
        Slot::Number(number) => number,
        Slot::Node(_) => 0,
    }
}

/// Opens the next slot or closes the last one, if the other slots are ready for it.
pub(super) fn scale(p: &mut Proposal<'_>, service: &Service, replicas: u64, slots: &mut Vec<SlotView<'_>>) {
    let mut is_turn = true;
    for slot in slots.iter_mut().rev() {
        let is_surplus = number(slot) > replicas;
        slot.is_wanted = !is_surplus || slot.is_kept();
        slot.can_fill = !is_surplus;
        if is_surplus && is_turn && slot.is_kept() {
            slot.is_wanted = false;
            slot.views
                .iter_mut()
                .for_each(|view| p.stop(view, DesiredState::Remove, &Reason::other("the service was scaled down")));
        }
        is_turn &= !slot.is_stopping();
    }
    if service.spec.starts_in_parallel {
        let open: BTreeSet<Slot> = slots.iter().map(|slot| slot.slot).collect_tree();
        slots.extend((1..=replicas).map(Slot::Number).filter(|slot| !open.contains(slot)).map(SlotView::vacant));
        slots.order_by_key(|slot| slot.slot);
        return;
    }
    let next = slots.iter().fold(1, |next, slot| if number(slot) == next { next + 1 } else { next });
    if next <= replicas
        && slots.iter().filter(|slot| number(slot) < next).all(|slot| slot.live().any(TaskView::is_running))
    {
        slots.push(SlotView::vacant(Slot::Number(next)));
        slots.order_by_key(|slot| slot.slot);
    }
}

/// Keeps a replacement from getting a node until the slot's old task has released its addresses.
pub(super) fn await_addresses(p: &mut Proposal<'_>, slot: &SlotView<'_>) {
    let state = p.state;
    p.undecided.extend(slot.live().filter(|view| state.address_holder(view.task).is_some()).map(|view| view.task.id));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::service::UpdateState;
    use rswarm_types::spec::{Availability, NetworkAttachment, NetworkSpec, ServiceSpec};
    use rswarm_types::task_state::TaskState;
    use rswarm_types::{NodeId, ServiceId};

    use crate::harness::{Fate, Lab, database, replicated};

    fn stateful(replicas: u64) -> ServiceSpec {
        let mut spec = database(replicas);
        spec.make_stateful("db");
        spec
    }

    /// Runs the cluster until there is nothing left to do. Returns the slots in the order in which they started or
    /// stopped.
    fn turns(lab: &mut Lab, db: ServiceId) -> Vec<u64> {
        let (mut turns, mut before) = (Vec::new(), lab.running_slots(db));
        for _ in 0..400 {
            lab.pass();
            lab.agents();
            let now = lab.running_slots(db);
            let changed: Vec<u64> = (1..=9).filter(|slot| before.contains(slot) != now.contains(slot)).collect();
            assert!(changed.len() <= 1, "one after another: {before:?} to {now:?}");
            turns.extend(changed);
            before = now;
        }
        turns
    }

    #[test]
    fn parallel_replicas_do_not_wait_for_the_first() {
        let mut lab = Lab::new(3);
        let first = rswarm_types::task::Slot::Number(1);
        lab.fate = Box::new(move |task| if task.slot == first { Fate::FailsAtOnce } else { Fate::Runs });
        let db = lab.create(50, ServiceSpec { starts_in_parallel: true, ..stateful(3) });
        lab.run_for(Duration::from_secs(20));
        assert_eq!(lab.running_slots(db), [2, 3]);
    }

    #[test]
    fn replicas_keep_their_addresses_through_an_update_and_a_power_failure() {
        let (mut lab, mut spec) = (Lab::new(3), stateful(3));
        lab.network(9, NetworkSpec { name: "back".into(), ..NetworkSpec::default() });
        spec.task.networks = vec![NetworkAttachment { target: "back".into(), ..NetworkAttachment::default() }];
        let db = lab.create(50, spec);
        let addresses = |lab: &mut Lab| {
            lab.run_for(Duration::from_secs(60));
            lab.running(db).iter().map(|task| task.attachments[0].addresses).collect::<Vec<_>>()
        };
        let first = addresses(&mut lab);
        lab.update(db, |spec| spec.task.force_update = 1);
        assert_eq!((addresses(&mut lab), lab.status(db).state), (first.clone(), UpdateState::Completed));
        let old: Vec<_> = lab.running(db).iter().map(|task| task.id).collect();
        (2..5).for_each(|node| lab.lose(NodeId(node)));
        lab.run_for(Duration::from_secs(600));
        lab.fate =
            Box::new(move |task| if old.contains(&task.id) { Fate::Ends(0, TaskState::Failed) } else { Fate::Runs });
        (2..5).for_each(|node| lab.connect(NodeId(node)));
        assert_eq!(addresses(&mut lab), first);
    }

    #[test]
    fn replicas_start_in_order_and_stop_in_reverse_order() {
        let mut lab = Lab::new(3);
        let db = lab.create(50, stateful(3));
        assert_eq!(turns(&mut lab, db), [1, 2, 3]);
        lab.scale(db, 5);
        assert_eq!(turns(&mut lab, db), [4, 5]);
        lab.scale(db, 2);
        assert_eq!(turns(&mut lab, db), [5, 4, 3]);
        lab.assert_converged();
    }

    #[test]
    fn the_next_replica_waits_for_one_that_does_not_run() {
        let mut lab = Lab::new(3);
        let second = rswarm_types::task::Slot::Number(2);
        lab.fate = Box::new(move |task| if task.slot == second { Fate::FailsAtOnce } else { Fate::Runs });
        let db = lab.create(50, stateful(3));
        lab.run_for(Duration::from_secs(20));
        assert_eq!(lab.running_slots(db), [1]);
        lab.fate = Box::new(|_| Fate::Runs);
        lab.run_for(Duration::from_secs(20));
        assert_eq!(lab.running_slots(db), [1, 2, 3]);
    }

    #[test]
    fn an_update_goes_in_reverse_order_but_repairs_a_broken_replica_first() {
        let mut lab = Lab::new(3);
        let db = lab.create(50, stateful(3));
        lab.settle();
        let new_slots = |lab: &Lab| -> Vec<u64> {
            let new = lab.running(db).into_iter().filter(|task| task.spec.task.force_update == 2);
            new.map(|task| if let rswarm_types::task::Slot::Number(n) = task.slot { n } else { 0 }).collect()
        };
        // An update breaks the last replica and is paused. Another update repairs it.
        lab.fate = Box::new(|task| if task.spec.task.force_update == 1 { Fate::FailsAtOnce } else { Fate::Runs });
        lab.update(db, |spec| spec.task.force_update = 1);
        lab.run_for(Duration::from_secs(30));
        assert_eq!((lab.status(db).state, lab.running_slots(db)), (UpdateState::Paused, vec![1, 2]));
        lab.update(db, |spec| spec.task.force_update = 2);
        let mut seen = vec![new_slots(&lab)];
        for _ in 0..4_000 {
            lab.pass();
            lab.agents();
            lab.now += 10;
            let now = new_slots(&lab);
            if seen.last() != Some(&now) {
                seen.push(now);
            }
        }
        assert_eq!(seen, [vec![], vec![3], vec![2, 3], vec![1, 2, 3]]);
        assert_eq!(lab.status(db).state, UpdateState::Completed);
    }

    #[test]
    fn a_replica_waits_for_its_data_however_its_node_is_lost_and_others_do_not_wait_for_it() {
        let mut lab = Lab::new(3);
        let db = lab.create(50, stateful(3));
        lab.settle();
        let home = lab.running(db)[1].node.expect("it runs");
        lab.lose(home);
        lab.run_for(Duration::from_secs(3_600));
        assert_eq!(lab.running_slots(db), [1, 3]);
        lab.connect(home);
        lab.settle();
        assert_eq!((lab.running_slots(db).len(), lab.running(db)[1].node), (3, Some(home)));
        lab.avail(home, Availability::Drain);
        lab.run_for(Duration::from_secs(3_600));
        assert_eq!(lab.running_slots(db), [1, 3], "it does not begin with nothing elsewhere");
        lab.update(db, |spec| spec.task.placement.volume_wait = Some(Duration::ZERO));
        lab.run_for(Duration::from_secs(60));
        assert_eq!(lab.running_slots(db), [1, 2, 3], "unless it is told to");
        for node in 2..5 {
            lab.avail(NodeId(node), Availability::Active);
        }
        // All tasks fail together, as after a power failure.
        let all = lab.running(db).iter().map(|task| task.id).collect::<Vec<_>>();
        lab.fate = Box::new(move |task| match all.contains(&task.id) {
            true => Fate::Ends(0, TaskState::Failed),
            false => Fate::Runs,
        });
        lab.run_for(Duration::from_secs(10));
        assert_eq!(lab.running_slots(db), [1, 2, 3]);
    }

    #[test]
    fn the_name_of_a_replica_is_never_shared() {
        let mut lab = Lab::new(2);
        let mut spec = replicated("db", 2);
        spec.make_stateful("db");
        lab.create(50, spec);
        let refused = |lab: &mut Lab, id, name: &str, is_stateful| {
            let spec = ServiceSpec { is_stateful, ..replicated(name, 1) };
            let id = ServiceId(id);
            lab.run(rswarm_types::command::Body::CreateService { id, spec: spec.into(), auth: Default::default() })
                .err()
                .map(|refusal| refusal.to_string())
        };
        let told = refused(&mut lab, 60, "db-7", false).expect("it is taken");
        assert_eq!(told, "\"db-7\" is the name of a replica of stateful service \"db\" already");
        assert_eq!(refused(&mut lab, 61, "db-a", false), None);
        lab.create(62, replicated("web-1", 1));
        let told = refused(&mut lab, 63, "web", true);
        assert!(told.is_some_and(|told| told.contains("\"web-1\"")));
    }
}
