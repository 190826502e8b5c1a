//! A stack asks for backups or copies of data that the cluster cannot manage.

use rswarm_types::volume::VolumePolicy;

use rswarm_reconcile::volumes::usage;
use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::volume::{VolumeSettings, Writers};

use super::Problem;
use crate::Change;

pub(super) fn in_deploy(change: &Change) -> Vec<Problem> {
    let needs_group = |policy: &&VolumePolicy| {
        let VolumeSettings { backup, standby, writers, .. } = &policy.settings;
        let is_managed = change.before.group_of_volume(&policy.name).is_some();
        (backup.is_some() || standby.is_some() || *writers == Some(Writers::One)) && !is_managed
    };
    let describe = |VolumePolicy { name, .. }: &VolumePolicy| {
        let why = usage::unmanaged(&change.after, name).err()?;
        Some(Problem::new(format!("volume {name} cannot have backups or standby copies, or a single writer: {why}")))
    };
    change.deploy().into_iter().flat_map(|deploy| &deploy.volumes).filter(needs_group).filter_map(describe).collect()
}

/// Reports the folders that a service writes, and that its stack's backup target cannot cover.
pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let Some(stack) = state.stack_of(&service.spec).filter(|stack| !stack.backup.is_empty()) else { return Vec::new() };
    let mut found = Vec::new();
    for path in state.data_of(&service.spec).into_iter().flat_map(|data| &data.paths) {
        let bind = &path.mount.bind;
        if bind.volume.is_empty()
            && let Some(folder) = stack.folders.iter().find(|folder| folder.path == bind.project_path)
            && let Some(why) = state.why_unmanageable(stack, folder)
        {
            let problem = Problem::of_service(service, &format!("{} has no backup: {why}", folder.path));
            found.push(problem.with_remedy("mount separate folders or volumes instead, or back it up yourself"));
        }
    }
    found
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::StackChange;

    use rswarm_types::spec::ServiceMode;
    use rswarm_types::volume::{StandbySettings, VolumePolicy, VolumeSettings};

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_volume_of_a_global_service_cannot_have_standby_copies() {
        let settings = VolumeSettings { standby: Some(StandbySettings::new(1)), ..VolumeSettings::default() };
        let volumes = vec![VolumePolicy { name: "pgdata".into(), stack: "shop".into(), settings }];
        let with_mode =
            |mode| refusal(&Lab::new(2), StackChange { volumes: volumes.clone(), ..shop(|spec| spec.mode = mode) });
        assert!(with_mode(ServiceMode::Global).starts_with("volume pgdata cannot have backups or standby copies"));
        assert_eq!(with_mode(ServiceMode::Replicated { replicas: 1 }), "");
    }
}
