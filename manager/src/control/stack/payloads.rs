//! Notices a secret or config that the files of two stacks define under one name. Pure.
//!
//! A stack that declares it as external expects its owner's new versions. A stack with its own file does not.

use rswarm_store::State;
use rswarm_types::command::{NewPayload, StackChange};
use rswarm_types::payload::Payload;
use rswarm_types::spec::STACK_LABEL;

/// Label with the other stack that has deployed the same content. Each deploy replaces the stack's own label.
const SHARED_LABEL: &str = "rswarm.stack.shared-with";

/// Remembers the other stack, until a deploy changes the content. That stack may have declared it as external since.
pub(in crate::control) fn mark_shared(state: &State, change: &mut StackChange) {
    for new in &mut change.payloads {
        let other = shared_with(state, new).filter(|(old, _)| !is_replaced(state, old, new));
        if let Some((_, stack)) = other {
            new.spec.labels.insert(SHARED_LABEL.to_owned(), stack.to_owned());
        }
    }
}

/// Returns a warning for each secret or config in which a deploy replaces the content from another stack's file.
pub(in crate::control) fn overwritten(state: &State, change: &StackChange) -> Vec<String> {
    let url = |stack: &str| state.follow(stack).map(|follow| follow.spec.url.clone());
    let told = |new: &NewPayload| {
        let (old, other) = shared_with(state, new)?;
        let is_used = state.services_with_payload(old.id).any(|own| !own.removing && own.spec.stack() == Some(other));
        let gets_same_commit = url(other).is_some() && url(other) == url(&change.name);
        (is_used && !gets_same_commit && is_replaced(state, old, new)).then(|| {
            format!(
                "the new content of {} {} also reaches stack {other}, whose file defines it too; \
                 give each stack its own name, or declare it as external in one",
                new.spec.kind, new.spec.name
            )
        })
    };
    change.payloads.iter().filter_map(told).collect()
}

/// Returns the existing secret or config, and the other stack that has deployed it.
fn shared_with<'a>(state: &'a State, new: &NewPayload) -> Option<(&'a Payload, &'a str)> {
    let old: &Payload = state.find_payload(new.spec.kind, &new.spec.name).ok()?;
    let own = new.spec.labels.get(STACK_LABEL).filter(|_| old.spec.name == new.spec.name)?;
    let mut stacks = [STACK_LABEL, SHARED_LABEL].into_iter().filter_map(|label| old.spec.labels.get(label));
    let other = stacks.find(|stack| *stack != own)?;
    Some((old, other.as_str()))
}

fn is_replaced(state: &State, old: &Payload, new: &NewPayload) -> bool {
    !state.keeps_updated_payload(new) && old.versions.last().is_some_and(|last| last.content != new.content)
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::{Body, StackService};
    use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
    use rswarm_types::spec::FileRef;
    use rswarm_types::{PayloadId, ServiceId};

    use super::*;
    use crate::orchestrate::harness::{Lab, replicated};

    /// Returns a deploy of a stack whose service has the config `app`. Without content, that config is external.
    fn file(stack: &str, content: Option<&str>) -> StackChange {
        let mut web = replicated(&format!("{stack}_web"), 1);
        web.labels.insert(STACK_LABEL.into(), stack.into());
        web.task.container.files = vec![FileRef::new(PayloadKind::Config, "app")];
        let defined = content.map(|text| NewPayload {
            id: PayloadId(30),
            spec: PayloadSpec { kind: PayloadKind::Config, name: "app".into(), labels: web.labels.clone() },
            content: Content { bytes: text.as_bytes().into(), is_template: false },
        });
        let id = ServiceId(if stack == "shop" { 50 } else { 60 });
        let services = vec![StackService { id, spec: web.into(), auth: Default::default() }];
        StackChange { name: stack.into(), services, payloads: defined.into_iter().collect(), ..StackChange::default() }
    }

    fn deploy(lab: &mut Lab, mut change: StackChange) {
        mark_shared(&lab.state, &mut change);
        lab.run(Body::DeployStack(Box::new(change))).unwrap();
    }

    #[test]
    fn new_content_is_reported_only_if_another_stack_defines_the_config_too() {
        let mut lab = Lab::new(1);
        let said = |lab: &Lab, stack: &str, text: &str| overwritten(&lab.state, &file(stack, Some(text))).concat();
        deploy(&mut lab, file("shop", Some("one")));
        deploy(&mut lab, file("staging", None));
        assert_eq!(said(&lab, "shop", "two"), "");
        for _ in 0..2 {
            deploy(&mut lab, file("staging", Some("one")));
            assert_eq!(said(&lab, "staging", "one"), "");
            assert!(said(&lab, "staging", "two").contains("config app also reaches stack shop"));
            assert!(said(&lab, "shop", "two").contains("config app also reaches stack staging"));
        }
    }
}
