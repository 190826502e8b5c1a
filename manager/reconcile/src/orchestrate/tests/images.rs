//! Tests of updates that wait for their images.

use std::time::Duration;

use rswarm_types::image_fetch::FetchState;
use rswarm_types::service::UpdateState;
use rswarm_types::spec::{FailureAction, PortConfig, PublishMode, UpdateConfig};
use rswarm_types::task_state::TaskState;
use rswarm_types::{ServiceId, TaskId};

use super::MINUTE;
use super::update::{lab, with_update};
use crate::harness::{Fate, Lab};

const NEW: &str = "nginx:2";

/// Starts an update whose download has this result. Returns the tasks that ran before.
fn update(config: UpdateConfig, result: Option<FetchState>) -> (Lab, ServiceId, Vec<TaskId>) {
    let (mut lab, web) = lab(with_update(2, config));
    let old = running(&lab, web);
    lab.fetches.insert(NEW.into(), result);
    lab.update(web, |spec| spec.task.container.image = NEW.into());
    lab.run_for(10 * MINUTE);
    (lab, web, old)
}

fn running(lab: &Lab, id: ServiceId) -> Vec<TaskId> {
    lab.running(id).iter().map(|task| task.id).collect()
}

#[test]
fn an_old_task_runs_until_its_node_has_the_image_and_its_successor_starts_there() {
    for result in [None, Some(FetchState::Retrying)] {
        let (mut lab, web, old) = update(UpdateConfig::default(), result);
        assert_eq!((lab.status(web).state, running(&lab, web)), (UpdateState::Updating, old));
        let nodes = lab.running_nodes(web);
        lab.fetches.clear();
        lab.run_for(MINUTE);
        assert_eq!((lab.status(web).state, lab.running_nodes(web)), (UpdateState::Completed, nodes));
        assert!(lab.running(web).iter().all(|task| task.spec.task.container.image == NEW));
    }
}

#[test]
fn an_image_that_does_not_arrive_fails_the_update_and_stops_no_task() {
    let actions =
        [(FailureAction::Pause, UpdateState::Paused), (FailureAction::Rollback, UpdateState::RollbackCompleted)];
    for (failure_action, state) in actions {
        for result in [FetchState::Undelivered, FetchState::Unusable] {
            let (lab, web, old) = update(UpdateConfig { failure_action, ..UpdateConfig::default() }, Some(result));
            assert_eq!((lab.status(web).state, running(&lab, web)), (state, old));
        }
    }
}

#[test]
fn a_paused_update_names_the_registrys_error_and_downloads_again_when_it_is_resumed() {
    let (mut lab, web, _) = update(UpdateConfig::default(), Some(FetchState::Undelivered));
    assert!(lab.status(web).message.contains("the registry says no"), "{:?}", lab.status(web));
    lab.fetches.clear();
    lab.update(web, |_| {});
    lab.run_for(MINUTE);
    assert_eq!(lab.status(web).state, UpdateState::Completed);
}

#[test]
fn a_download_without_an_end_misses_the_progress_deadline() {
    let (lab, web, old) =
        update(UpdateConfig { progress_deadline: Duration::from_secs(90), ..Default::default() }, None);
    assert_eq!((lab.status(web).state, running(&lab, web)), (UpdateState::Paused, old));
    assert!(lab.status(web).message.contains("missed by the download of nginx:2"), "{:?}", lab.status(web));
}

#[test]
fn the_successor_waits_for_the_room_that_the_old_task_has_on_the_node_with_the_image() {
    let mut spec = with_update(1, UpdateConfig::default());
    spec.endpoint.ports =
        vec![PortConfig { target: 80, published: 80, mode: PublishMode::Host, ..PortConfig::default() }];
    let (mut lab, web) = lab(spec);
    let nodes = lab.running_nodes(web);
    lab.update(web, |spec| spec.task.container.image = NEW.into());
    lab.run_for(MINUTE);
    assert_eq!((lab.status(web).state, lab.running_nodes(web)), (UpdateState::Completed, nodes));
}

#[test]
fn a_task_that_crashes_during_the_download_returns_with_its_old_image() {
    for replicas in [1, 2] {
        let (mut lab, web) = lab(with_update(replicas, UpdateConfig::default()));
        let first = running(&lab, web)[0];
        lab.fetches.insert(NEW.into(), None);
        lab.update(web, |spec| spec.task.container.image = NEW.into());
        lab.run_for(MINUTE);
        lab.fate = Box::new(move |task| if task.id == first { Fate::Ends(0, TaskState::Failed) } else { Fate::Runs });
        lab.run_for(MINUTE);
        let old = lab.running(web).iter().filter(|task| task.spec.task.container.image != NEW).count();
        assert_eq!(old as u64, replicas);
        lab.fetches.clear();
        lab.run_for(MINUTE);
        assert_eq!(lab.status(web).state, UpdateState::Completed);
    }
}

#[test]
fn an_update_that_has_continued_without_its_image_can_be_resumed() {
    let config = UpdateConfig { failure_action: FailureAction::Continue, ..UpdateConfig::default() };
    let (mut lab, web, old) = update(config, Some(FetchState::Undelivered));
    assert_eq!(running(&lab, web), old);
    let started = lab.status(web).started;
    lab.update(web, |_| {});
    assert!(lab.status(web).started > started, "the nodes try again");
    lab.fetches.clear();
    lab.run_for(MINUTE);
    assert!(lab.running(web).iter().all(|task| task.spec.task.container.image == NEW));
}

#[test]
fn an_image_whose_program_exits_is_not_excused_while_its_next_task_is_prepared() {
    let (mut lab, web) = lab(with_update(1, UpdateConfig::default()));
    lab.fate = Box::new(|task| match task.spec.task.container.image.as_str() {
        NEW => Fate::Ends(1_000, TaskState::Complete),
        _ => Fate::Runs,
    });
    let has_seen_it = std::rc::Rc::new(std::cell::Cell::new(false));
    let seen = std::rc::Rc::clone(&has_seen_it);
    lab.watcher = Some(Box::new(move |state, _| {
        let has = |wanted| state.tasks_of_service(web).any(|task| task.status.state == wanted);
        if has(TaskState::Complete) && has(TaskState::Preparing) {
            assert!(!state.lacked_images([&state.service(web).unwrap().spec].into_iter()));
            seen.set(true);
        }
    }));
    lab.update(web, |spec| spec.task.container.image = NEW.into());
    lab.run_for(MINUTE);
    assert!(has_seen_it.get());
}
