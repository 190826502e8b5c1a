//! An entry of `allow_from` names no service, so the service that the user means is refused.

use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::spec::firewall::NOTHING;

use super::Problem;

pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let start = service.spec.stack().map(|stack| format!("{stack}_")).unwrap_or_default();
    let find = |name: &str| {
        state.service_named(name).filter(|own| start.is_empty() || own.spec.stack() == service.spec.stack())
    };
    let problem = |name: &String| {
        let in_stack = format!("{start}{name}");
        // Deployers must not learn which services other stacks have.
        let text = if name.starts_with(&start) {
            find(name).is_none().then(|| format!("allows {name}, but there is no such service"))
        } else {
            find(&in_stack).map(|_| format!("allows {name}, which is not {in_stack}; write the full name"))
        };
        Some(Problem { subject: name.clone(), ..Problem::of_subject(service, &text?) })
    };
    service
        .spec
        .allow_from
        .iter()
        .map(|caller| &caller.name)
        .filter(|name| *name != NOTHING)
        .filter_map(problem)
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_caller_needs_the_full_name_of_a_service() {
        let [api, mut db] = ["api", "db"].map(|name| service(name, "", ""));
        let mut warned = |caller: &str| {
            db.allow_from = vec![caller.parse().unwrap()];
            warnings(&Lab::new(1), deploy(&[api.clone(), db.clone()], &[]))
        };
        assert!(warned("api").contains(&format!("allows api, which is not {}", api.name)));
        assert!(warned(&format!("{}s", api.name)).contains("there is no such service"));
        assert!(!warned(&api.name).contains("allows") && !warned("other_api").contains("allows"));
    }
}
