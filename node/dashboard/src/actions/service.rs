//! The actions `service.VERB`.

use rswarm_api::status;
use rswarm_client::human::{capital, tasks};
use rswarm_client::service::{Action, promote_command};
use rswarm_client::{plan as words, reference, shell};
use rswarm_types::spec::ServiceMode;
use tonic::Status;

use super::{Dialog, Done, Run, unknown};
use crate::Context;
use crate::mirror::{Mirror, ServiceView, stack_of};
use crate::pages::service::{changes, network_names};
use crate::pages::stack::{members, volumes};
use crate::view::{href, text};

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, name) = (context.mirror()?, dialog.object.clone());
    let view = mirror.service(&name).ok_or_else(|| Status::not_found(format!("service {name} not found")))?;
    // The id keeps the action away from a new service that has taken the name.
    let (daemon, id) = (context.daemon.clone(), view.service.id.to_string());
    match verb {
        "promote" => {
            let revision = describe_promotion(&mirror, view, dialog)?;
            Ok(Box::pin(async move {
                let answer = daemon.promote_service(&id, revision).await?;
                Ok(Done::new(format!("Promoted the canaries of {name}")).with_warnings(answer.warnings))
            }))
        }
        "remove" => {
            let next = describe_removal(&mirror, view, dialog)?;
            Ok(Box::pin(async move {
                daemon.change(reference(&id), |mut c, r| async move { c.remove_service(r).await }).await?;
                Ok(Done::new(format!("Removed {name}")).then_open(next))
            }))
        }
        _ => {
            let (action, done) = describe_change(&mirror, view, verb, dialog)?;
            let planned = daemon.plan_service(&id, action).await?;
            let entry = words::of_service(&planned, &network_names(&mirror)).map_err(status::from_wire)?;
            dialog.summary = text(if entry.effect.is_empty() { String::new() } else { format!("{}.", entry.effect) });
            dialog.warnings.extend(entry.warnings.iter().map(|warning| capital(warning)));
            if let Action::Rollback(_) = action {
                // The result of a rollback depends on the change before it.
                let version = planned.before.and_then(|before| before.meta).map(|meta| meta.version);
                dialog.basis = format!("{id} {}", version.unwrap_or_default());
                dialog.changes = changes(entry.differences);
            }
            Ok(Box::pin(async move {
                let answer = daemon.change_service(&id, action).await?;
                Ok(Done::new(done).with_warnings(answer.warnings))
            }))
        }
    }
}

fn check_role(mirror: &Mirror, view: &ServiceView) -> Result<(), Status> {
    let spec = &view.service.spec;
    match mirror.can_change(&spec.name, &spec.labels) {
        true => Ok(()),
        false => Err(Status::permission_denied(format!(
            "only admins and the deployers of its stack can change service {}",
            spec.name
        ))),
    }
}

/// Returns the action, and the message after it.
fn describe_change(
    mirror: &Mirror,
    view: &ServiceView,
    verb: &str,
    dialog: &mut Dialog,
) -> Result<(Action, String), Status> {
    let (spec, name) = (&view.service.spec, &view.service.spec.name);
    let (action, done) = match verb {
        "scale" => {
            dialog.ask(format!("Scale {name}?"), "Scale");
            let wanted = match spec.mode {
                ServiceMode::Replicated { replicas } => dialog.number("replicas", "Replicas", replicas)?,
                ServiceMode::ReplicatedJob { completions, .. } => {
                    dialog.number("replicas", "Completions", completions)?
                }
                // The request refuses these modes, and says why.
                ServiceMode::Global | ServiceMode::GlobalJob => 0,
            };
            (Action::Scale(wanted), format!("Scaling {name} to {}", tasks(wanted)))
        }
        "restart" if spec.mode.is_job() => {
            dialog.ask(format!("Run {name} again?"), "Run");
            (Action::Restart, format!("Running {name}"))
        }
        "restart" => {
            dialog.ask(format!("Restart {name}?"), "Restart");
            (Action::Restart, format!("Restarting {name}"))
        }
        "share" => {
            dialog.ask(format!("Change the share of the canaries of {name}?"), "Change");
            let now = spec.canary.as_ref().and_then(|canary| canary.percent()).unwrap_or(10);
            let percent =
                u8::try_from(dialog.number("percent", "Percent", now.into())?).ok().filter(|percent| *percent <= 100);
            let percent = percent.ok_or_else(|| dialog.needs("Enter a number from 0 to 100."))?;
            (Action::Share(percent), format!("The canaries of {name} get {percent}% of the requests"))
        }
        "rollback" => {
            let revision = dialog.given::<Option<u64>>("revision")?.unwrap_or_default();
            let target = if revision > 0 { format!(" to revision {revision}") } else { String::new() };
            dialog.ask(format!("Roll {name} back{target}?"), "Roll back");
            (Action::Rollback(revision), format!("Rolling {name} back{target}"))
        }
        _ => return Err(unknown(verb)),
    };
    check_role(mirror, view)?;
    action.request(&view.service).map_err(Status::invalid_argument)?;
    dialog.command = action.command(name);
    // The flag replaces all settings of the canaries.
    if let (Action::Share(percent), Some(mut canary)) = (action, spec.canary.clone()) {
        canary.traffic_percent = Some(percent);
        dialog.command = shell::command(&["service", "update", "--update-canary", &canary.to_string(), name]);
    }
    Ok((action, done))
}

/// Returns the revision of the canaries.
fn describe_promotion(mirror: &Mirror, view: &ServiceView, dialog: &mut Dialog) -> Result<u64, Status> {
    let (service, name) = (&view.service, &view.service.spec.name);
    dialog.ask(format!("Promote the canaries of {name}?"), "Promote");
    dialog.command = promote_command(name);
    check_role(mirror, view)?;
    let no_canaries = || Status::failed_precondition(format!("service {name} has no canaries to promote"));
    let (_, trial) = service.trial().ok_or_else(no_canaries)?;
    dialog.summary = text(format!("The update replaces the old tasks with revision {}.", service.revision));
    dialog.notes.push(format!("{}.", trial.evidence()));
    dialog.basis = format!("{} {}", service.id, service.revision);
    Ok(service.revision)
}

/// Returns the page to open afterwards.
fn describe_removal(mirror: &Mirror, view: &ServiceView, dialog: &mut Dialog) -> Result<String, Status> {
    let (service, name) = (&view.service, &view.service.spec.name);
    dialog.ask(format!("Remove {name}?"), "Remove");
    dialog.is_dangerous = true;
    dialog.summary =
        text(format!("Stops {}, and deletes the service with its revisions and logs.", tasks(view.running)));
    dialog.command = shell::command(&["service", "rm", name]);
    dialog.basis = service.id.to_string();
    describe_losses(mirror, &[view], dialog);
    check_role(mirror, view)?;
    let has_others = |stack: &&str| members(mirror, stack).len() > 1;
    Ok(stack_of(&service.spec.labels)
        .filter(has_others)
        .map_or_else(|| "/services".into(), |stack| href("stacks", stack)))
}

/// Says which domains stop answering without these services, and which volumes stay.
pub(super) fn describe_losses(mirror: &Mirror, services: &[&ServiceView], dialog: &mut Dialog) {
    let is_removed = |service: &str| services.iter().any(|view| view.service.spec.name == service);
    let domains = mirror.domains.domains.iter().filter(|domain| is_removed(&domain.service));
    let domains: Vec<&str> = domains.map(|domain| domain.name.as_str()).collect();
    if !domains.is_empty() {
        dialog.warnings.push(format!("These domains stop answering: {}", domains.join(", ")));
    }
    let kept = volumes(services);
    if !kept.is_empty() {
        dialog.notes.push(format!("These volumes keep their data: {}", kept.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::example::{self, Example};

    fn command(mirror: &Mirror, verb: &str, name: &str, values: Value) -> Result<String, String> {
        let mut dialog = Dialog::new(name.into(), values.as_object().unwrap().clone());
        let described = describe_change(mirror, mirror.service(name).unwrap(), verb, &mut dialog);
        described.map(|_| dialog.command).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn each_change_has_its_command() {
        let mirror = example::cluster();
        for (verb, values, expected) in [
            ("scale", json!({}), "rswarm service scale shop_web=6"),
            ("scale", json!({ "replicas": ["0"] }), "rswarm service scale shop_web=0"),
            ("restart", json!({}), "rswarm service update --force shop_web"),
            ("rollback", json!({}), "rswarm service rollback shop_web"),
            ("rollback", json!({ "revision": 12 }), "rswarm service rollback --to 12 shop_web"),
        ] {
            assert_eq!(command(&mirror, verb, "shop_web", values).unwrap(), expected);
        }
    }

    #[test]
    fn impossible_changes_are_refused_with_the_reason() {
        let mirror = Example::default().with_grants(&["viewer", "deployer:monitor"]).mirror;
        assert!(command(&mirror, "scale", "monitor_agent", json!({})).unwrap_err().contains("cannot be scaled"));
        assert!(command(&mirror, "restart", "shop_web", json!({})).unwrap_err().contains("deployers of its stack"));
        let refusal = describe_promotion(&mirror, mirror.service("monitor_agent").unwrap(), &mut Dialog::default());
        assert_eq!(refusal.unwrap_err().message(), "service monitor_agent has no canaries to promote");
    }

    #[test]
    fn a_removal_names_the_domains_that_go_and_the_volumes_that_stay() {
        let mirror = example::cluster();
        let told = |name: &str| {
            let mut dialog = Dialog::default();
            let next = describe_removal(&mirror, mirror.service(name).unwrap(), &mut dialog).unwrap();
            [next, dialog.warnings.concat(), dialog.notes.concat()]
        };
        assert_eq!(told("blog_app"), ["/stacks/blog", "These domains stop answering: blog.example.org", ""]);
        assert_eq!(told("blog_db")[2], "These volumes keep their data: blog_data");
    }
}
