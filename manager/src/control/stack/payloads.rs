//! Keeps a secret or config with the stack that created it, if the files of another stack define it too. Pure.

use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::access::confine::has_prefix;
use rswarm_types::command::{NewPayload, StackChange};
use rswarm_types::payload::{Content, Payload};
use rswarm_types::spec::STACK_LABEL;

/// Lets a deploy use the secrets and configs of others as if they were external.
pub(super) fn leave_out_borrowed(state: &State, change: &mut StackChange) -> Result<(), Refusal> {
    for new in std::mem::take(&mut change.payloads) {
        let old = state.find_payload(new.spec.kind, &new.spec.name).ok().filter(|old| old.spec.name == new.spec.name);
        if !old.map_or(Ok(false), |old| is_borrowed(state, old, &change.name, &new.content))? {
            change.payloads.push(new);
        }
    }
    Ok(())
}

/// Returns whether a stack's files repeat a secret or config that is not the stack's. One that was created by hand
/// belongs to the stack whose prefix it has.
///
/// # Errors
/// If the files give it other content.
pub(in crate::control) fn is_borrowed(
    state: &State,
    old: &Payload,
    stack: &str,
    content: &Content,
) -> Result<bool, Refusal> {
    let (kind, name, owner) = (old.spec.kind, &old.spec.name, old.spec.labels.get(STACK_LABEL));
    if owner.map_or(has_prefix(name, stack), |owner| owner == stack) {
        return Ok(false);
    }
    let new = NewPayload { id: old.id, spec: old.spec.clone(), content: content.clone() };
    if state.keeps_updated_payload(&new) || old.versions.last().is_some_and(|last| last.content == *content) {
        return Ok(true);
    }
    let origin =
        owner.map_or_else(|| "was created outside stacks".to_owned(), |owner| format!("belongs to stack {owner}"));
    Err(Refusal::Conflict(format!(
        "{kind} {name} {origin}, and the files of stack {stack} give it other content\n       \
         give it another name in these files, or declare it as external"
    )))
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::{Body, StackService};
    use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
    use rswarm_types::spec::FileRef;
    use rswarm_types::{PayloadId, ServiceId};

    use super::*;
    use crate::harness::{Lab, replicated};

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

    fn deploy(lab: &mut Lab, stack: &str, content: Option<&str>) -> Result<(), Refusal> {
        let mut change = file(stack, content);
        leave_out_borrowed(&lab.state, &mut change)?;
        lab.run(Body::DeployStack(Box::new(change))).map(drop)
    }

    #[test]
    fn only_the_stack_that_created_a_config_gives_it_new_content() {
        let mut lab = Lab::new(1);
        deploy(&mut lab, "shop", Some("one")).unwrap();
        for content in [None, Some("one"), Some("one")] {
            deploy(&mut lab, "staging", content).unwrap();
            let refusal = deploy(&mut lab, "staging", Some("two")).unwrap_err().to_string();
            assert!(refusal.starts_with("config app belongs to stack shop"), "{refusal}");
        }
        deploy(&mut lab, "shop", Some("two")).unwrap();
        assert_eq!(lab.state.payload(PayloadId(30)).unwrap().latest(), 2);
    }

    #[test]
    fn a_config_that_was_created_by_hand_belongs_only_to_the_stack_in_its_name() {
        for (name, is_replaced) in [("app", false), ("shop_app", true)] {
            let (mut lab, mut change) = (Lab::new(1), file("shop", Some("two")));
            let spec = PayloadSpec { kind: PayloadKind::Config, name: name.into(), labels: [].into() };
            let content = Content { bytes: [1].into(), is_template: false };
            lab.run(Body::CreatePayload(Box::new(NewPayload { id: PayloadId(31), spec, content }))).unwrap();
            change.payloads[0].spec.name = name.into();
            assert_eq!(leave_out_borrowed(&lab.state, &mut change).is_ok(), is_replaced, "{name}");
        }
    }
}
