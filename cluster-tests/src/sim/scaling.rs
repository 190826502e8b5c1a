//! The story of a service that follows its load while faults occur.

use std::sync::Arc;
use std::time::Duration;

use rswarm_api::{Wire as _, pb};
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::service::RegistryAuth;
use rswarm_types::spec::{Autoscale, ServiceSpec};
use rswarm_types::task_state::TaskState;
use rswarm_types::{ServiceId, TaskId};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use super::faults;
use crate::invariants::Violation;

const NAME: &str = "autoscaling";
const WEB: ServiceId = ServiceId(1);
/// Label with the number of processors that a service's tasks use together.
const LOAD_LABEL: &str = "cpus";
const MIN: u32 = 2;
/// The faults begin before the tasks have warmed up, and last until after the first steps.
const CALM_FOR: Duration = Duration::from_secs(25);
const HURT_FOR: Duration = Duration::from_secs(20);
const NO_STEP_DOWN_FOR: Duration = Duration::from_secs(300);
const ENDS_WITHIN: Duration = Duration::from_secs(1_500);
const LOOK: Duration = Duration::from_secs(1);

/// Returns the sample of a running container.
pub fn sample(state: &State, task: TaskId, service: ServiceId) -> Option<pb::TaskLoad> {
    let all: f32 = state.service(service)?.spec.labels.get(LOAD_LABEL)?.parse().ok()?;
    // A node that has left never reports the end of its tasks.
    let live = state.tasks_of_service(service).filter(|task| task.is_live());
    let running = live.filter(|task| task.status.state == TaskState::Running).count();
    let cpus = Some(all / running.max(1) as f32);
    Some(pb::TaskLoad { task: task.to_pb(), service: service.to_pb(), cpus, ..pb::TaskLoad::default() })
}

pub async fn play(cluster: &Arc<Cluster>) {
    cluster.form().await;
    let problem = match timeout(ENDS_WITHIN, rise_and_fall(cluster)).await {
        Ok(Ok(())) => return cluster.settle().await,
        Ok(Err(problem)) => problem,
        Err(_) => format!("the service has {} tasks after {ENDS_WITHIN:?}", tasks(cluster)),
    };
    cluster.witness.accuse(Violation::new(NAME, problem));
}

async fn rise_and_fall(cluster: &Arc<Cluster>) -> Result<(), String> {
    set_load(cluster, "3.5").await;
    sleep(CALM_FOR).await;
    faults::inflict(Arc::clone(cluster), cluster.dice.fork(), Instant::now() + HURT_FOR).await;
    cluster.heal().await;
    while tasks(cluster) != 7 {
        sleep(LOOK).await;
    }
    cluster.settle().await;

    // The old leader would scale down two minutes before the new one may.
    set_load(cluster, "0.1").await;
    sleep(Duration::from_secs(120)).await;
    let leader = cluster.managers().find(|host| host.serving().is_some_and(|serving| serving.core.consensus.leads()));
    let leader = leader.ok_or("no manager leads")?;
    leader.kill();
    let (killed, before) = (Instant::now(), tasks(cluster));
    leader.start().await;
    while tasks(cluster) != u64::from(MIN) {
        sleep(LOOK).await;
        if tasks(cluster) != before && killed.elapsed() < NO_STEP_DOWN_FOR {
            return Err(format!("a new leader went from {before} to {} after {:?}", tasks(cluster), killed.elapsed()));
        }
    }
    Ok(())
}

fn tasks(cluster: &Cluster) -> u64 {
    let state = cluster.witness.newest();
    state.service(WEB).and_then(|service| service.spec.autoscaled()).map_or(0, |(_, tasks)| tasks)
}

/// Deploys the service with this load. Like a compose file, the spec always has one replica.
async fn set_load(cluster: &Cluster, cpus: &str) {
    let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
    spec.autoscale = Some(Autoscale { min: MIN, max: 10, cpu: Some(50), ..Autoscale::default() });
    spec.labels.insert(LOAD_LABEL.into(), cpus.into());
    spec.task.container.image = "image:1".into();
    spec.task.container.stop_grace = Some(Duration::from_millis(300));
    spec.task.restart.delay = Duration::from_millis(300);
    let spec = Arc::new(spec);
    loop {
        let (id, state) = (WEB, cluster.witness.newest());
        let body = match state.service(id) {
            Some(service) if service.spec.labels == spec.labels => return,
            Some(service) => {
                let (version, spec) = (service.meta.version, Arc::clone(&spec));
                Body::UpdateService {
                    id,
                    version,
                    spec,
                    auth: None,
                    rollback: false,
                    revision: 0,
                    accept_data: Vec::new(),
                }
            }
            None => Body::CreateService { id, spec: Arc::clone(&spec), auth: RegistryAuth::default() },
        };
        if let Some(leader) = cluster.leader()
            && let Err(error) = leader.core.consensus.propose_own(body).await
        {
            cluster.network.trace().note(format!("the load stays: {error}"));
        }
        sleep(LOOK).await;
    }
}
