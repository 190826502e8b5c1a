//! The actions `alert.set` and `alert.test`.

use rswarm_api::{Wire, pb, status};
use rswarm_client::{Daemon, shell};
use rswarm_types::alert::{NotifyFormat, NotifySpec};
use rswarm_types::payload::PayloadKind;
use tonic::Status;

use super::{Dialog, Done, Run, unknown};
use crate::Context;
use crate::mirror::Mirror;
use crate::view::text;

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, daemon) = (context.mirror()?, context.daemon.clone());
    if !mirror.rights.is_admin() {
        return Err(Status::permission_denied("only admins change and test alerts"));
    }
    match verb {
        "set" => {
            let (secret, format) = webhook(&mirror, dialog)?;
            Ok(Box::pin(set(daemon, secret, format)))
        }
        "test" => {
            dialog.ask("Send a test message?", "Send");
            dialog.summary =
                text("It goes to the webhook in the secret ").bold(&mirror.cluster.notify.secret).plain(".");
            dialog.command = "rswarm swarm update --notify-test".into();
            Ok(Box::pin(async move { daemon.test_alerts().await.map(Done::new) }))
        }
        _ => Err(unknown(verb)),
    }
}

/// Returns the name of the secret, which is empty to turn alerts off, and the format.
fn webhook(mirror: &Mirror, dialog: &mut Dialog) -> Result<(String, NotifyFormat), Status> {
    let present = &mirror.cluster.notify;
    dialog.ask("Where should alerts go?", "Save");
    dialog.summary = text("Name a secret that contains the URL of a webhook, such as one of Slack, Discord or ntfy.");
    let secret = dialog.text("secret", "Secret", &present.secret);
    let formats = NotifyFormat::ALL.map(|format| (format.name(), format.name()));
    let format = dialog.choice("format", "Format", &formats, present.format.name())?;
    dialog.command = format!("rswarm swarm update {} --notify-format {format}", shell::flag("notify", &secret));
    let mut secrets = mirror.payloads.values().filter(|payload| payload.spec.kind == PayloadKind::Secret);
    if secret.is_empty() && present.secret.is_empty() {
        return Err(dialog.needs("Enter the name of a secret."));
    } else if secret.is_empty() {
        dialog.warnings.push("Without a secret, the cluster sends no alerts.".into());
        (dialog.button, dialog.is_dangerous) = ("Turn alerts off".into(), true);
    } else if !secrets.any(|payload| payload.spec.name == secret) {
        // Users may paste the URL itself, so the hint and the command do not repeat the text.
        dialog.command.clear();
        return Err(dialog.needs("There is no secret with this name. Create it under \"Secrets and configs\" first."));
    }
    let format = format.parse::<NotifyFormat>().map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok((secret, format))
}

async fn set(daemon: Daemon, secret: String, format: NotifyFormat) -> Result<Done, Status> {
    let done =
        Done::new(if secret.is_empty() { "Turned alerts off" } else { "Saved. Send a test to try the webhook." });
    let cluster = daemon.read(pb::Empty {}, |mut c, r| c.get_cluster(r)).await?;
    let mut spec = cluster.spec.unwrap_or_default();
    let present = NotifySpec::from_pb(spec.notify.take()).map_err(status::from_wire)?;
    // Managers keep the groups of settings that a request lacks, so the default must be sent too.
    spec.notify = Some(NotifySpec { secret, format, ..present }.to_pb().unwrap_or_default());
    (spec.edge, spec.ui) = (None, None);
    let version = cluster.meta.unwrap_or_default().version;
    let request = pb::UpdateClusterRequest { version, spec: Some(spec), rotate_unlock_key: false };
    daemon.change(request, |mut c, r| c.update_cluster(r)).await.map(|_| done)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pages::alerts::tests::with_alerts;

    fn planned(mirror: &Mirror, secret: &str) -> (Dialog, Option<String>) {
        let mut dialog = Dialog::new(String::new(), json!({ "secret": secret }).as_object().unwrap().clone());
        let result = webhook(mirror, &mut dialog);
        (dialog, result.ok().map(|(secret, _)| secret))
    }

    #[test]
    fn only_an_existing_secret_turns_alerts_on() {
        let off = crate::example::cluster();
        let (dialog, secret) = planned(&off, "mail_password");
        assert_eq!(dialog.command, "rswarm swarm update --notify mail_password --notify-format auto");
        assert!(secret.is_some());
        for other in ["", "monitor_rules", "https://example.org/horse"] {
            let (dialog, secret) = planned(&off, other);
            assert!(secret.is_none() && !json!(dialog).to_string().contains("horse"), "{other}");
        }
    }

    #[test]
    fn an_empty_name_turns_alerts_off_after_a_warning() {
        let (dialog, secret) = planned(&with_alerts().mirror, "");
        assert_eq!((secret.as_deref(), dialog.warnings.len()), (Some(""), 1));
    }
}
