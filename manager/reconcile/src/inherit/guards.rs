//! Keeps a deploy from opening a domain that a user has protected with `service update`.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::command::StackChange;
use rswarm_types::edge::{domain, guards, rule};
use rswarm_types::service::Service;
use rswarm_types::shell;

/// Adds the allow lists and logins from `service update` to the domains of a deploy. Returns a warning for each domain.
pub fn inherit(state: &State, change: &mut StackChange) -> Vec<String> {
    let (Some(stack), Some(cluster)) = (state.stack(&change.name), state.cluster()) else { return Vec::new() };
    let mut warnings = Vec::new();
    for guard in &stack.typed_guards {
        let Some(place) = domain::places(&guard.place).pop() else { continue };
        let stays = |other: &&Arc<Service>| {
            let is_pruned = change.prune && other.spec.stack() == Some(&change.name);
            !other.removing && !is_pruned && change.services.iter().all(|new| new.spec.name != other.spec.name)
        };
        let mut taken = state.edge_services().filter(stays).flat_map(|other| domain::of_labels(&other.spec.labels));
        if taken.any(|one| one.meets(&place)) {
            continue;
        }
        let mut all = Vec::new();
        for (at, new) in change.services.iter().enumerate() {
            all.extend(domain::with_options(&new.spec.labels).into_iter().map(|(one, options)| (one, (options, at))));
        }
        let Some((serving, (options, at))) = guards::serving(&all, &place).cloned() else { continue };
        let undo = if serving.meets(&place) {
            let of_file = rule::join([place.to_string()].into_iter().chain(options.clone()));
            format!("--domain-add {}", shell::word(&of_file))
        } else {
            format!("--domain-rm {}", shell::word(&place.to_string()))
        };
        let Some(text) = guard.remedy(&(serving, options), &cluster.spec.edge.rules) else { continue };
        let spec = Arc::make_mut(&mut change.services[at].spec);
        domain::remove(&mut spec.labels, |one| one.meets(&place));
        // The label keeps its present text if that means the same, or the deploy would report a changed service.
        let mut present = state.service_named(&spec.name).into_iter().flat_map(|old| domain::labels(&old.spec.labels));
        let same = present.find(|(_, old)| domain::parse(old).ok() == domain::parse(&text).ok());
        domain::add(&mut spec.labels, same.map_or(&text, |(_, old)| old));
        warnings.push(format!(
            "domain {place} keeps its allow list or login from service update, which the compose file lacks\n         \
             write it into the file; or run this, and deploy again: rswarm service update {undo} {}",
            spec.name
        ));
    }
    warnings.dedup_by(|a, b| a.lines().next() == b.lines().next());
    warnings
}

#[cfg(test)]
mod tests {
    use rswarm_types::ServiceId;
    use rswarm_types::command::{Body, StackService};
    use rswarm_types::spec::{STACK_LABEL, ServiceSpec};

    use super::*;
    use crate::harness::{Lab, replicated};

    fn set_domains(spec: &mut ServiceSpec, texts: &str) {
        domain::remove(&mut spec.labels, |_| true);
        texts.split_whitespace().for_each(|text| domain::add(&mut spec.labels, text));
    }

    fn files(texts: &str) -> StackChange {
        let mut spec = replicated("shop_web", 1);
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        set_domains(&mut spec, texts);
        let services = vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth: Default::default() }];
        StackChange { name: "shop".into(), services, ..StackChange::default() }
    }

    /// Returns the service's domains after a deploy, and whether the deploy has warned.
    fn deploy(lab: &mut Lab, texts: &str) -> (String, bool) {
        let mut change = files(texts);
        let warnings = inherit(&lab.state, &mut change);
        lab.run(Body::DeployStack(Box::new(change))).unwrap();
        let labels = domain::labels(&lab.service(ServiceId(50)).spec.labels);
        (labels.map(|(_, text)| text.as_str()).collect::<Vec<_>>().join(" "), !warnings.is_empty())
    }

    #[test]
    fn a_deploy_keeps_the_lists_and_logins_of_updates_but_not_those_of_earlier_files() {
        for (first, typed, next, expected) in [
            ("a.org", "a.org,allow=1.0.0.1,auth=pw", "a.org", "a.org,allow=1.0.0.1,auth=pw"),
            ("a.org", "a.org,allow=1.0.0.1", "a.org:81,rate=5", "a.org,rate=5,port=81,allow=1.0.0.1"),
            ("a.org:81", "a.org:81,auth=pw", "a.org:81", "a.org:81,auth=pw"),
            ("a.org", "a.org a.org/admin,auth=pw", "a.org", "a.org a.org/admin,auth=pw"),
            ("a.org,auth=pw", "a.org,auth=pw,allow=1.0.0.1", "a.org", "a.org,allow=1.0.0.1"),
            ("a.org", "a.org,allow=1.0.0.1", "a.org,allow=1.0.0.2", "a.org,allow=1.0.0.2"),
            ("a.org,auth=pw", "a.org,auth=pw,rate=5", "a.org", "a.org"),
            ("a.org", "a.org,auth=pw", "b.org", "b.org"),
        ] {
            let mut lab = Lab::new(1);
            deploy(&mut lab, first);
            lab.update(ServiceId(50), |spec| set_domains(spec, typed));
            for _ in 0..2 {
                assert_eq!(deploy(&mut lab, next), (expected.into(), next != expected), "{typed}");
            }
        }
    }

    #[test]
    fn the_advice_repeats_the_port_and_options_of_the_file() {
        let mut lab = Lab::new(1);
        deploy(&mut lab, "a.org:81,rate=5");
        lab.update(ServiceId(50), |spec| set_domains(spec, "a.org:81,rate=5,auth=pw"));
        let said = inherit(&lab.state, &mut files("a.org:81,rate=5")).concat();
        assert!(said.ends_with("--domain-add a.org,rate=5,port=81 shop_web"), "{said}");
    }

    #[test]
    fn a_typed_login_outlives_its_domain_until_an_update_removes_it() {
        let mut lab = Lab::new(1);
        deploy(&mut lab, "a.org");
        lab.update(ServiceId(50), |spec| set_domains(spec, "a.org,auth=pw"));
        deploy(&mut lab, "");
        assert_eq!(deploy(&mut lab, "a.org").0, "a.org,auth=pw");
        lab.update(ServiceId(50), |spec| set_domains(spec, "a.org"));
        assert_eq!(deploy(&mut lab, "a.org").0, "a.org");
    }
}
