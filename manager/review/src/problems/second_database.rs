//! Two database servers write one folder.

use rswarm_reconcile::orchestrate::gate::{guarded_twins, stops};
use rswarm_store::{State, Twin};
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;

use super::{Problem, accept_command, new_problems};
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    new_problems(&change.before, &change.after, service, &|state, service| {
        let obstacles = refused_twins(change, state, service).into_iter().map(|twin| twin.obstacle);
        obstacles.filter(stops).map(|obstacle| Problem::of_obstacle(service, obstacle)).collect()
    })
}

/// Reports the other databases that a new or changed service meets, if no guard refuses that.
pub(super) fn without_guard(change: &Change, service: &Service) -> Vec<Problem> {
    let is_changed = change.old_version(service).is_none_or(|old| old.spec != service.spec);
    if is_changed { new_problems(&change.before, &change.after, service, &in_state) } else { Vec::new() }
}

/// Reports the other databases on a service's data. `shared_volume` reports the service's own replicas.
pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let twins = if state.stack_of(&service.spec).is_some() { state.twins(service) } else { Vec::new() };
    let describe = |Twin { obstacle, .. }| {
        let remedy =
            format!("{}; if this is intended: {}", obstacle.remedy, accept_command(service, &obstacle.consent.path));
        Problem::of_obstacle(service, obstacle).with_remedy(remedy)
    };
    twins.into_iter().filter(|twin| twin.service.id != service.id && stops(&twin.obstacle)).map(describe).collect()
}

/// Returns the twins at which the gate would hold a task. Without a guard, returns only the database of another stack,
/// and the predecessor after a rename without `--prune`.
fn refused_twins<'a>(change: &Change, state: &'a State, service: &Service) -> Vec<Twin<'a>> {
    let mut twins = guarded_twins(state, service);
    twins.retain(|twin| stops(&twin.obstacle));
    if twins.is_empty() {
        let is_foreign = |other: &ServiceSpec| service.spec.stack().zip(other.stack()).is_some_and(|(a, b)| a != b);
        twins = state.twins(service);
        twins.retain(|twin| twin.has_same_database && !twin.is_tolerated && is_foreign(&twin.service.spec));
    }
    if let Some(deploy) = change.deploy().filter(|_| change.old_version(service).is_none() && twins.is_empty()) {
        let is_orphan = |other: &ServiceSpec| other.stack() == Some(&deploy.name) && !deploy.lists(&other.name);
        twins.extend(state.twins(service).into_iter().filter(|twin| is_orphan(&twin.service.spec)));
    }
    twins
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::{Body, StackChange, StackService};

    use rswarm_types::spec::{STACK_LABEL, ServiceMode};

    use rswarm_types::ServiceId;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn services_of_one_file_share_a_volume_unless_they_are_databases() {
        for (path, tasks) in [("/uploads", 2), (PATH, 1)] {
            let (mut lab, both) =
                (Lab::new(1), deploy(&[service("db", "shared", path), service("worker", "shared", path)], &[]));
            assert_eq!(admits(&lab, both.clone()), tasks == 2);
            force(&mut lab, both);
            assert_eq!(lab.running(DB).len() + lab.running(ServiceId(51)).len(), tasks);
        }
    }

    #[test]
    fn a_second_database_in_a_swarm_stack_gets_a_question() {
        let of_swarm = |name| {
            let mut spec = service(name, "rows", PATH);
            spec.labels = [(STACK_LABEL.into(), "shop".into())].into();
            spec
        };
        let (lab, both) = (running(of_swarm("db")), [of_swarm("db"), of_swarm("second")]);
        assert!(warnings(&lab, deploy(&both, &[])).contains("two writers"));
        assert!(objection(&lab, deploy(&both, &[])).contains("two writers"));
        assert_eq!(try_out(&lab, deploy(&both, &[])).questions().len(), 1);
        assert!(!warnings(&lab, deploy(&both, &[PATH])).contains("two writers"));
    }

    #[test]
    fn swarm_stacks_share_a_volume_unless_two_database_servers_have_their_files_in_it() {
        let file = |stack: &str, id: u128, image: &str, path: &str, env: &[&str]| {
            let mut spec = service("db", "rows", path);
            spec.name = format!("{stack}_db");
            spec.labels = [(STACK_LABEL.into(), stack.into())].into();
            spec.task.container.image = image.into();
            spec.task.container.env = env.iter().map(|entry| (*entry).to_owned()).collect();
            let services =
                vec![StackService { id: ServiceId(id), spec: std::sync::Arc::new(spec), auth: Default::default() }];
            StackChange { name: stack.into(), services, ..StackChange::default() }
        };
        let body = |change: StackChange| Body::DeployStack(Box::new(change));
        let cases: [(&str, &str, &[&str], bool); 5] = [
            ("postgres:15", PATH, &[], false),
            ("redis:7", "/data", &[], false),
            ("postgres:15", PATH, &["PGDATA=/var/lib/postgresql/data/staging"], true),
            ("postgres:15", "/var/lib/postgresql/dumps", &[], true),
            ("nginx:1.27", "/uploads", &[], true),
        ];
        for (image, path, env, is_admitted) in cases {
            let mut lab = Lab::new(1);
            force(&mut lab, body(file("shop", 50, image, path, &[])));
            let staging = file("staging", 60, image, path, env);
            assert_eq!(admits(&lab, body(staging.clone())), is_admitted, "{image} at {path} with {env:?}");
            assert!(admits(&lab, body(StackChange { accept_data: vec![path.into()], ..staging.clone() })));
            // Stacks that already run in this way can still be updated.
            force(&mut lab, body(staging));
            assert!(admits(&lab, body(file("staging", 60, &format!("{image}.1"), path, env))));
        }
    }

    #[test]
    fn the_refusal_of_a_second_database_names_the_server_and_not_its_tool() {
        let mut specs = [service("dump", "/mnt/dumps", "/dumps"), service("db", "/mnt/db", PATH)];
        specs[0].task.container.command = vec!["sh".into()];
        specs.iter_mut().for_each(|spec| spec.task.container.image = "postgres:16".into());
        let mut lab = Lab::new(1);
        force(&mut lab, Body::DeployStack(Box::new(project_in("shop", &specs, 50, &[]))));
        let second = Body::DeployStack(Box::new(project_in("other", &specs, 60, &[])));
        let said = refusal(&lab, second);
        assert!(said.contains("service other_db"), "{said}");
    }

    #[test]
    fn the_refusal_of_an_update_names_the_command_that_has_the_flag() {
        let lab = running(service("db", "rows", PATH));
        let said = refusal(&lab, update(&lab, DB, |spec| spec.mode = ServiceMode::Replicated { replicas: 2 }));
        assert!(said.contains(&format!("with rswarm service update, and add: --accept-data {PATH}")), "{said}");
    }
}
