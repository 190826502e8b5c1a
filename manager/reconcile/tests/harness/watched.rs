//! Deploys with `--rollback-on-failure`. The tag of a task's image decides what its container does.

use rswarm_reconcile::deploy_watch::ended;
use rswarm_types::ServiceId;
use rswarm_types::TimestampMs;
use rswarm_types::command::Body;
use rswarm_types::command::{StackChange, StackService};
use rswarm_types::history::{Deploy, DeployState};
use rswarm_types::service::RegistryAuth;
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::spec::{ServiceMode, ServiceSpec};
use rswarm_types::task_state::TaskState;
use std::sync::Arc;
use std::time::Duration;

use super::{Fate, Lab, replicated};

pub fn service(name: &str, tag: &str) -> ServiceSpec {
    let mut spec = replicated(&format!("shop_{name}"), 2);
    spec.labels.insert(STACK_LABEL.into(), "shop".into());
    spec.task.container.image = format!("app:{tag}");
    spec
}

pub fn job(tag: &str) -> ServiceSpec {
    ServiceSpec { mode: ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 1 }, ..service("migrate", tag) }
}

pub fn empty() -> Lab {
    let mut lab = Lab::new(2);
    lab.fate = Box::new(|task| match task.spec.task.container.image.as_str() {
        "app:crashes" => Fate::Ends(500, TaskState::Failed),
        "app:completes" => Fate::Ends(1_000, TaskState::Complete),
        "app:takes-a-minute" => Fate::Ends(60_000, TaskState::Complete),
        "app:takes-an-hour" => Fate::Ends(3_600_000, TaskState::Complete),
        _ => Fate::Runs,
    });
    lab
}

/// Returns a cluster whose first deploy has `shop_web` running.
pub fn running() -> Lab {
    let mut lab = empty();
    assert_eq!(outcome(&mut lab, vec![service("web", "1")]).0.state, DeployState::Succeeded);
    lab
}

pub fn deploy(lab: &mut Lab, specs: Vec<ServiceSpec>, rolls_back_on_failure: bool) {
    let first = u128::from(lab.state.index()) * 100;
    let services = specs.into_iter().zip(first..);
    let services =
        services.map(|(spec, id)| StackService { id: ServiceId(id), spec: spec.into(), auth: RegistryAuth::default() });
    let change = StackChange {
        name: "shop".into(),
        services: services.collect(),
        rolls_back_on_failure,
        ..StackChange::default()
    };
    lab.run(Body::DeployStack(Box::new(change))).unwrap();
}

/// Deploys the services, and runs the cluster until the verdict, with a new leader in each round. Returns the deploy,
/// and the number of seconds that it took.
pub fn outcome(lab: &mut Lab, specs: Vec<ServiceSpec>) -> (Arc<Deploy>, u64) {
    deploy(lab, specs, true);
    let (number, began) = (lab.state.deploys_of("shop").last().unwrap().number, lab.now);
    // The loop calls `ended` before the reconcilers run, because a leader may also judge a deploy without tasks.
    for _ in 0..4_000 {
        if let Some(body) = ended(&lab.state, TimestampMs(lab.now)).pop() {
            lab.run(body).unwrap();
            let seconds = (lab.now - began) / 1_000;
            lab.run_for(Duration::from_secs(30));
            return (Arc::clone(lab.state.deploy("shop", number).unwrap()), seconds);
        }
        lab.new_leader();
        lab.run_for(Duration::from_secs(1));
    }
    panic!("no verdict");
}
