//! The actions `payload.VERB`, for secrets and configs. The value of a secret only goes into the request.

use std::collections::BTreeMap;

use rswarm_api::{Wire, pb};
use rswarm_client::shell;
use rswarm_types::access::AccessRole;
use rswarm_types::command::NewPayload;
use rswarm_types::payload::{Content, Payload, PayloadKind, PayloadSpec};
use rswarm_types::sort::SortExt as _;
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::validate::{self, Violation};
use rswarm_types::{PayloadId, Refusal};
use tonic::Status;

use super::{Dialog, Done, Effect, Run, unknown};
use crate::Context;
use crate::mirror::Mirror;
use crate::pages::secrets::{CONFIG, can_change, reaction, uses};
use crate::view::{href_with, text};

const EXACT: &str =
    "The value is stored exactly as entered, including a final line break. Nobody can read it here again.";

/// The object of `create` is `secret` or `config`, and that of the other actions is an id.
pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, daemon) = (context.mirror()?, context.daemon.clone());
    match verb {
        "create" => {
            let new = create(&mirror, dialog)?;
            let PayloadSpec { kind, name, .. } = &new.spec;
            let done = Done::new(format!("Created the {kind} {name}")).then_open(href_with("secrets", &[("q", name)]));
            let request = new.to_pb();
            Ok(Box::pin(async move { daemon.change(request, |mut c, r| c.create_payload(r)).await.map(|_| done) }))
        }
        "update" => {
            let mut payload = own(&mirror, &dialog.object)?;
            if payload.spec.kind == PayloadKind::Config {
                payload = (CONFIG.run)(daemon.clone(), payload.id).await?;
            }
            let request = update(&mirror, &payload, dialog)?;
            let done = Done::new(format!("Updated the {} {}", payload.spec.kind, payload.spec.name));
            Ok(Box::pin(async move { daemon.change(request, |mut c, r| c.update_payload(r)).await.map(|_| done) }))
        }
        "remove" => {
            let payload = own(&mirror, &dialog.object)?;
            let request = remove(&mirror, &payload, dialog)?;
            let done = Done::new(format!("Removed the {} {}", payload.spec.kind, payload.spec.name));
            Ok(Box::pin(async move { daemon.change(request, |mut c, r| c.remove_payload(r)).await.map(|_| done) }))
        }
        _ => Err(unknown(verb)),
    }
}

fn own(mirror: &Mirror, id: &str) -> Result<Payload, Status> {
    let payload = id.parse::<PayloadId>().ok().and_then(|id| mirror.payloads.get(&id));
    let payload = payload.ok_or_else(|| Status::not_found(format!("there is no secret or config {id:?}")))?;
    if !can_change(mirror, payload) {
        return Err(Status::permission_denied(format!(
            "only admins and the deployers of its stack can change {}",
            payload.spec.name
        )));
    }
    Ok(Payload::clone(payload))
}

fn create(mirror: &Mirror, dialog: &mut Dialog) -> Result<NewPayload, Status> {
    let kind = match dialog.object.as_str() {
        "secret" => PayloadKind::Secret,
        "config" => PayloadKind::Config,
        other => return Err(unknown(other)),
    };
    dialog.ask(format!("New {kind}"), "Create");
    dialog.summary = text("Services get it as a file. For binary data, use the command.");
    let mut stacks = mirror.stacks();
    stacks.extend(mirror.rights.named_stacks(AccessRole::Deployer));
    stacks.retain(|stack| mirror.rights.has(AccessRole::Deployer, Some(*stack)));
    stacks.order();
    stacks.dedup();
    let mut options = if mirror.rights.is_admin() { vec![("", "none")] } else { Vec::new() };
    options.extend(stacks.into_iter().map(|stack| (stack, stack)));
    let Some((default, _)) = options.first().copied() else {
        return Err(Status::permission_denied(format!("only admins can create a {kind} outside a stack")));
    };
    let given = dialog.text("name", "Name", "");
    let stack = dialog.choice("stack", "Stack", &options, default)?;
    let bytes = value(kind, "", dialog);
    let is_template = dialog.check("template", "Expand it as a Go template for each task");

    let prefix =
        if stack.is_empty() || given.starts_with(&format!("{stack}_")) { String::new() } else { format!("{stack}_") };
    let name = format!("{prefix}{}", if given.is_empty() { "NAME" } else { given.as_str() });
    let (mut labels, mut line) = (BTreeMap::new(), format!("rswarm {kind} create"));
    if !stack.is_empty() {
        line = format!("{line} {}", shell::flag("label", &format!("{STACK_LABEL}={stack}")));
        dialog.notes.push(format!("Its full name is {name}. It belongs to the stack {stack}, and is removed with it."));
        labels.insert(STACK_LABEL.to_owned(), stack);
    }
    let driver = if is_template { " --template-driver golang" } else { "" };
    dialog.command = format!("{line}{driver} {} FILE", shell::word(&name));
    if given.is_empty() {
        return Err(dialog.needs("Enter a name."));
    }
    let (spec, content) = (PayloadSpec { kind, name, labels }, entered(bytes, is_template, dialog)?);
    refuse(validate::payload(&spec, &for_checks(kind, &content)))?;
    Ok(NewPayload { id: PayloadId::default(), spec, content })
}

/// A config must have its content. The page sends the `version` that the user began to edit.
fn update(mirror: &Mirror, payload: &Payload, dialog: &mut Dialog) -> Result<pb::UpdatePayloadRequest, Status> {
    let PayloadSpec { kind, name, labels } = &payload.spec;
    dialog.ask(format!("Update the {kind} {name}?"), "Update");
    dialog.summary = text(format!("This makes version {}.", payload.latest() + 1));
    dialog.command = shell::command(&[&kind.to_string(), "update", name, "FILE"]);
    let latest = payload.versions.last().map(|version| version.content.clone()).unwrap_or_default();
    let present = std::str::from_utf8(&latest.bytes).unwrap_or_default();
    let bytes = value(*kind, present, dialog);
    if present.contains('\r') {
        dialog
            .warnings
            .push("The browser replaces this config's carriage returns. To keep them, use the command.".into());
    }
    for (service, file) in uses(mirror).remove(&payload.id).unwrap_or_default() {
        dialog.effects.push(Effect { note: reaction(file).into(), ..Effect::new("service", service) });
    }
    if dialog.given::<Option<u64>>("version")?.is_some_and(|version| version != payload.latest()) {
        return Err(Status::aborted(format!(
            "somebody else has made version {} meanwhile; copy your text, and open this dialog again",
            payload.latest()
        )));
    }
    let content = entered(bytes, latest.is_template, dialog)?;
    if *kind == PayloadKind::Config && content == latest {
        return Err(dialog.needs("Change the content."));
    }
    refuse(validate::payload_content(*kind, &for_checks(*kind, &content)))?;
    Ok(pb::UpdatePayloadRequest {
        payload: Some(reference(payload)),
        version: payload.meta.version,
        labels: labels.clone(),
        content: Some(content.to_pb()),
        is_deploy: false,
    })
}

fn remove(mirror: &Mirror, payload: &Payload, dialog: &mut Dialog) -> Result<pb::PayloadRef, Status> {
    let PayloadSpec { kind, name, .. } = &payload.spec;
    dialog.ask(format!("Remove the {kind} {name}?"), "Remove");
    dialog.summary = text("This deletes all its versions.");
    (dialog.command, dialog.is_dangerous) = (shell::command(&[&kind.to_string(), "rm", name]), true);
    let uses = uses(mirror).remove(&payload.id).unwrap_or_default();
    for (service, file) in &uses {
        dialog
            .effects
            .push(Effect { note: format!("Uses it as {}.", file.target), ..Effect::new("service", *service) });
    }
    if let Some((service, _)) = uses.first() {
        let fix = shell::command(&["service", "update", &format!("--{kind}-rm"), name, service]);
        return Err(Status::failed_precondition(format!("{kind} {name} is in use\ntake it off first: {fix}")));
    }
    Ok(reference(payload))
}

/// Adds the field for the content. Only a config has a default.
fn value(kind: PayloadKind, present: &str, dialog: &mut Dialog) -> String {
    match kind {
        PayloadKind::Config => dialog.area("content", "Content", present),
        PayloadKind::Secret => {
            dialog.notes.push(EXACT.into());
            dialog.area("content", "Value", "")
        }
    }
}

fn entered(value: String, is_template: bool, dialog: &mut Dialog) -> Result<Content, Status> {
    if value.is_empty() {
        return Err(dialog.needs("Enter the content."));
    }
    Ok(Content { bytes: value.into_bytes().into(), is_template })
}

/// The message about an invalid template can quote it, so a preview does not check the template of a secret.
fn for_checks(kind: PayloadKind, content: &Content) -> Content {
    Content { bytes: content.bytes.clone(), is_template: content.is_template && kind == PayloadKind::Config }
}

fn refuse(violations: Vec<Violation>) -> Result<(), Status> {
    if violations.is_empty() { Ok(()) } else { Err(Status::invalid_argument(Refusal::Invalid(violations).to_string())) }
}

fn reference(payload: &Payload) -> pb::PayloadRef {
    pb::PayloadRef { kind: payload.spec.kind.to_pb(), name: payload.id.to_string() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::example::Example;
    use crate::pages::secrets::tests::{cluster, config, named};

    fn form(object: &str, values: Value) -> Dialog {
        Dialog::new(object.into(), values.as_object().unwrap().clone())
    }

    #[test]
    fn the_value_of_a_secret_is_only_in_the_request() {
        let (mirror, values) = (cluster(), json!({ "name": "key", "content": " {{horse\n", "template": true }));
        let mut dialog = form("secret", values.clone());
        assert_eq!(&create(&mirror, &mut dialog).unwrap().content.bytes[..], b" {{horse\n");
        assert_eq!(dialog.command, "rswarm secret create --template-driver golang key FILE");
        assert!(!json!(dialog).to_string().contains("horse"));

        let mut dialog = form("", values);
        assert!(update(&mirror, &named(&mirror, "mail_password"), &mut dialog).is_ok());
        assert_eq!(dialog.effects[0].title, "mail_relay");
        assert!(!json!(dialog).to_string().contains("horse"));
    }

    #[test]
    fn a_deployer_creates_only_in_the_own_stacks() {
        let mirror = Example::of(cluster()).with_grants(&["viewer", "deployer:shop"]).mirror;
        for name in ["key", "shop_key"] {
            let spec = create(&mirror, &mut form("config", json!({ "name": name, "content": "x" }))).unwrap().spec;
            assert_eq!((spec.name.as_str(), spec.labels[STACK_LABEL].as_str()), ("shop_key", "shop"));
        }
        for stack in ["", "mail"] {
            assert!(
                create(&mirror, &mut form("config", json!({ "name": "a", "content": "x", "stack": stack }))).is_err()
            );
        }
        assert!(own(&mirror, &named(&mirror, "mail_password").id.to_string()).is_err());
    }

    #[test]
    fn an_update_needs_a_change_and_does_not_overwrite_a_newer_version() {
        let updated = |values| update(&cluster(), &config(b"old"), &mut form("", values));
        assert_eq!(updated(json!({ "version": 3 })).unwrap_err().message(), "Change the content.");
        assert!(updated(json!({ "version": 2, "content": "new" })).unwrap_err().message().contains("version 3"));
        assert_eq!(updated(json!({ "version": 3, "content": "new" })).unwrap().labels[STACK_LABEL], "monitor");
    }

    #[test]
    fn a_secret_in_use_is_not_removed() {
        let mirror = cluster();
        let removed = |name: &str| remove(&mirror, &named(&mirror, name), &mut Dialog::default());
        assert!(removed("mail_password").unwrap_err().message().ends_with("--secret-rm mail_password mail_relay"));
        assert!(removed("monitor_rules").is_ok());
    }
}
