//! Several replicas of a Compose project write the folder of a database.

use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::spec::Mount;

use super::Problem;

pub(super) fn in_state(_: &State, service: &Service) -> Vec<Problem> {
    let spec = &service.spec;
    if spec.tasks_at_most() < 2 {
        return Vec::new();
    }
    let is_of_host = |mount: &Mount| spec.is_compose() && spec.written_folders().any(|path| path == mount.source);
    let databases = spec.task.container.mounts.iter().filter(|mount| spec.may_have_database_in(mount));
    let written = databases.filter_map(|mount| match mount.bind.project_path.as_str() {
        "" => is_of_host(mount).then_some(mount.source.as_str()),
        path => (!mount.read_only).then_some(path),
    });
    let describe = |path: &str| {
        let text = format!("its replicas write the same files in {path}, which destroys most databases");
        Problem::of_service(service, &text).with_subject(path)
    };
    written.map(describe).collect()
}

#[cfg(test)]
mod tests {

    use rswarm_types::spec::ServiceMode;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_second_replica_on_a_databases_folder_gets_one_warning() {
        let mut spec = service("db", "/srv/db", "/rows");
        spec.task.container.env.push("PGDATA=/rows".into());
        let mut lab = running(spec);
        let scale = |lab: &Lab, replicas| update(lab, DB, |spec| spec.mode = ServiceMode::Replicated { replicas });
        let body = scale(&lab, 2);
        assert!(warnings(&lab, body.clone()).contains("its replicas write the same files in /srv/db"));
        force(&mut lab, body);
        assert_eq!(warnings(&lab, scale(&lab, 3)), "");
    }
}
