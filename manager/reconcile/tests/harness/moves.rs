//! Plays the nodes while the volume of a running service moves.

use rswarm_types::command::Body;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{
    CopyId, CopyLabel, KeptCopy, Mark, MarkRole, Progress, Step, VolumeChange, VolumeGroup, VolumeReport, Work,
};
use rswarm_types::{NodeId, ServiceId};
use std::sync::Arc;
use std::time::Duration;

use super::{Fate, Lab};

pub const SOURCE: NodeId = NodeId(2);
pub const TARGET: NodeId = NodeId(3);
pub const DATA: &str = "pgdata";

/// Returns a cluster in which a service runs on [`SOURCE`], and [`TARGET`] is empty.
pub fn lab(spec: ServiceSpec) -> (Lab, ServiceId) {
    let mut lab = Lab::new(1);
    let service = lab.create(50, spec);
    lab.settle();
    lab.join(TARGET.0);
    (lab, service)
}

pub fn group(lab: &Lab, name: &str) -> Arc<VolumeGroup> {
    Arc::clone(lab.state.group_of_volume(name).expect("the volume is managed"))
}

pub fn report(lab: &mut Lab, node: NodeId, name: &str, report: VolumeReport) {
    let group = group(lab, name);
    let reports = vec![VolumeReport { group: group.id, seen: group.entry, ..report }];
    let change = VolumeChange::Report { node, epoch: lab.node(node).session_epoch, reports };
    lab.run(Body::Volume(Box::new(change))).expect("reports are never refused");
}

pub fn step(lab: &mut Lab, name: &str, step: Step) {
    let group = group(lab, name);
    let change = VolumeChange::Step { group: group.id, after: group.entry, step };
    lab.run(Body::Volume(Box::new(change))).unwrap_or_else(|refusal| panic!("{refusal}"));
}

/// Lets the owner report its mark.
pub fn mark(lab: &mut Lab, name: &str) {
    mark_with(lab, name, Vec::new());
}

/// Lets the owner report its mark and its kept copies.
pub fn mark_with(lab: &mut Lab, name: &str, kept: Vec<KeptCopy>) {
    let group = group(lab, name);
    let sent = CopyId { owned_since: group.owned_since, number: 0 };
    let mark = Mark { group: group.id, role: MarkRole::Owner, entry: group.entry, sent, ..Mark::default() };
    report(
        lab,
        group.owner.expect("an owner"),
        name,
        VolumeReport { mark: Some(mark), kept, ..VolumeReport::default() },
    );
    lab.settle();
}

/// Completes the drafts of a move, and lets the tasks stop.
pub fn stop(lab: &mut Lab, name: &str) {
    let work = Some((group(lab, name).entry, Work::Done(Progress::default())));
    for node in [SOURCE, TARGET] {
        report(lab, node, name, VolumeReport { work: work.clone(), ..VolumeReport::default() });
    }
    step(lab, name, Step::Stop);
    lab.settle();
}

/// Completes the last pass of a move. The reconcilers have not seen the result yet.
pub fn switch(lab: &mut Lab, name: &str) {
    let group = group(lab, name);
    let id = CopyId { owned_since: group.owned_since, number: 9 };
    let copy = Some(CopyLabel { id, seal: Some(group.entry), ..CopyLabel::default() });
    report(lab, group.target().expect("a move"), name, VolumeReport { copy, ..VolumeReport::default() });
    step(lab, name, Step::Switch);
}

pub fn crash(lab: &mut Lab, service: ServiceId) {
    let id = lab.running(service)[0].id;
    lab.fate = Box::new(move |task| if task.id == id { Fate::Ends(0, TaskState::Failed) } else { Fate::Runs });
    lab.run_for(10 * Duration::from_secs(1));
    assert!(lab.running(service).iter().all(|task| task.id != id));
}
