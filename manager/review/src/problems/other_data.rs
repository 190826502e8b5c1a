//! The store finds an obstacle that is the user's own choice, as in Docker. Not all of these have a warning.

use rswarm_reconcile::orchestrate::gate::stops;
use rswarm_store::{ObstacleKind, State};
use rswarm_types::service::Service;

use super::Problem;
use super::left_data::moves_with_image;

pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let mut obstacles = if service.spec.is_one_off() { Vec::new() } else { state.obstacles(service) };
    obstacles
        .retain(|it| it.kind != ObstacleKind::Replaced || !moves_with_image(state, &service.spec, &it.consent.path));
    let passable = obstacles.into_iter().filter(|obstacle| !state.is_guarded(&service.spec) || !stops(obstacle));
    passable.map(|obstacle| Problem::of_obstacle(service, obstacle).on_one_line()).collect()
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::Body;

    use crate::problems::tests::*;

    #[test]
    fn a_commit_cannot_rename_a_service_and_leave_its_folder() {
        let with_folder = |name: &str| {
            let mut spec = service(name, &format!("/shop/{name}"), "/uploads");
            spec.task.container.mounts[0].bind.project_path = format!("./{name}");
            spec
        };
        let mut lab = running(with_folder("db"));
        force(&mut lab, Body::RemoveStack { name: "shop".into() });
        let renamed = deploy(&[with_folder("web")], &[]);
        assert_eq!(warnings(&lab, renamed.clone()), "");
        assert!(objection(&lab, renamed).starts_with("service shop_web: shop_db had the data of /uploads"));
    }
}
