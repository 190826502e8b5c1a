//! Several replicas write one volume, and the user has not said that this is intended.

use rswarm_store::State;
use rswarm_types::service::Service;

use super::Problem;

pub(super) fn of_database(state: &State, service: &Service) -> Vec<Problem> {
    describe(state, service, service.spec.databases_of_replicas(service.id))
}

pub(super) fn of_other_program(state: &State, service: &Service) -> Vec<Problem> {
    let (mut names, databases) =
        (service.spec.written_by_replicas(service.id), service.spec.databases_of_replicas(service.id));
    names.retain(|name| !databases.contains(name));
    describe(state, service, names)
}

fn describe(state: &State, service: &Service, volumes: Vec<String>) -> Vec<Problem> {
    let describe_volume = |name: String| {
        let is_on_one_node = state.group_of_volume(&name).is_some() || service.spec.is_compose();
        let elsewhere = if is_on_one_node { "" } else { ", and other nodes start with an empty one" };
        let text = format!("several replicas write volume {name}: those on one node write the same files{elsewhere}");
        let remedy = format!(
            "a database needs one replica, or a volume for each; if this is intended: rswarm volume update --writers many {name}"
        );
        Problem::of_service(service, &text).with_remedy(remedy).with_subject(name)
    };
    volumes.into_iter().filter(|name| state.writers(name).is_none()).map(describe_volume).collect()
}

#[cfg(test)]
mod tests {

    use rswarm_types::spec::ServiceMode;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_client_asks_once_about_a_database_and_warns_with_each_change() {
        for (path, is_database) in [(PATH, true), ("/uploads", false)] {
            let mut lab = Lab::new(1);
            for (replicas, is_new) in [(2, true), (3, false)] {
                let deploy = shop(|spec| {
                    (spec.mode, spec.task.container.mounts[0].target) =
                        (ServiceMode::Replicated { replicas }, path.into())
                });
                assert_eq!(try_out(&lab, deploy.clone()).questions().len(), usize::from(is_database && is_new));
                assert!(warnings(&lab, deploy.clone()).contains("several replicas write volume pgdata"));
                assert_eq!(objection(&lab, deploy.clone()).contains("several replicas"), is_new);
                force(&mut lab, deploy);
            }
            assert_eq!(findings(&lab).starts_with("volume-writers"), is_database);
        }
    }
}
