//! Findings about data that stays behind.

use rswarm_types::command::Body;
use rswarm_types::spec::{Availability, ServiceSpec};
use rswarm_types::volume::{DrainPolicy, KeptCopy, Step, VolumeChange};
use rswarm_types::{Bytes, KeptId, TimestampMs};
use std::time::Duration;

use crate::harness::moves::{DATA, SOURCE, crash, lab, mark, mark_with, step, stop, switch};
use crate::harness::{Lab, database};

#[test]
fn data_that_was_left_behind_stays_reported_while_the_new_volume_is_managed_and_moves() {
    let (mut lab, db) = lab(database(1));
    let advice = |lab: &Lab| {
        let found = crate::troubles::all(&lab.state, TimestampMs(lab.now));
        found.into_iter().find(|one| one.code.as_str() == "data-left-behind").map(|one| one.advice).unwrap_or_default()
    };
    lab.on_drain(DATA, DrainPolicy::Leave);
    lab.avail(SOURCE, Availability::Drain);
    lab.settle();
    lab.avail(SOURCE, Availability::Active);
    lab.on_drain(DATA, DrainPolicy::Move);
    lab.settle();
    mark(&mut lab, DATA);
    crash(&mut lab, db);
    assert!(advice(&lab).contains("volume move pgdata n2, then rswarm volume restore --kept"), "{}", advice(&lab));
    step(&mut lab, DATA, Step::Begin { to: SOURCE, limit: Bytes(0), is_drain: false });
    stop(&mut lab, DATA);
    switch(&mut lab, DATA);
    lab.settle();
    assert_eq!(lab.running_nodes(db), [SOURCE.0]);
    mark_with(&mut lab, DATA, vec![KeptCopy { id: KeptId(7), volumes: vec![DATA.into()], ..KeptCopy::default() }]);
    assert!(advice(&lab).contains("on n2: rswarm volume restore --kept ID pgdata"), "{}", advice(&lab));
    lab.run(Body::Volume(Box::new(VolumeChange::RemoveKept { id: KeptId(7) }))).expect("the copy exists");
    assert!(advice(&lab).starts_with("to accept the present data"), "{}", advice(&lab));
    lab.update(db, |spec| spec.task.force_update += 1);
    lab.run_for(Duration::from_secs(10));
    assert_eq!(advice(&lab), "");
}

#[test]
fn a_reader_that_is_created_again_follows_the_writer() {
    let mut lab = Lab::new(2);
    let db = lab.create(50, database(1));
    lab.settle();
    let home = lab.running_nodes(db);
    let mut reader = ServiceSpec { name: "reader".into(), ..database(1) };
    reader.task.container.mounts[0].read_only = true;
    let mut apart = reader.clone();
    apart.task.placement.constraints = vec![format!("node.hostname != n{}", home[0])];
    let first = lab.create(60, apart);
    lab.settle();
    lab.run(Body::RemoveService { id: first }).expect("removed");
    lab.run_for(Duration::from_secs(20));
    let second = lab.create(61, reader);
    lab.settle();
    assert_eq!(lab.running_nodes(second), home);
    assert!(crate::troubles::all(&lab.state, TimestampMs(lab.now)).is_empty());
}
