//! The commands `stack diff` and `stack deploy --dry-run`.

use std::io::IsTerminal as _;
use std::sync::Arc;

use rswarm_api::pb::stack_outcome::Outcome;
use rswarm_api::{Wire, pb};
use rswarm_client::deploy::Hidden;
use rswarm_client::diff::NetworkNames;
use rswarm_client::plan;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::volume::VolumeSettings;

use crate::client::Client;
use crate::commands::networks;
use crate::docker_json;
use crate::errors::Result;
use crate::output::{line, note, out};
use crate::render::cluster_volume::difference;
use crate::render::stack_diff::{effects, new_names, service_lines, words};
use crate::visible::visible;

/// Prints what a deploy would change, and says whether it would change anything.
///
/// # Errors
/// Returns the same errors as a deployment.
pub async fn show(client: &Client, change: pb::StackChange, hidden: &Hidden) -> Result<bool> {
    let client = &client.making(change.networks.iter().filter_map(|network| network.spec.as_ref()));
    let mut plan = client.read(change, async |mut c, r| c.plan_stack(r).await).await?;
    hidden.mask(&mut plan)?;
    print(client, plan).await
}

/// Prints a plan, and says whether it would change anything.
pub async fn print(client: &Client, plan: pb::StackPlan) -> Result<bool> {
    plan.notes.iter().for_each(|text| note(&format!("{text}\n")));
    plan.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    let networks = networks(client).await?;
    let mut names: Vec<(String, String)> =
        networks.values().map(|network| (network.id.to_string(), network.spec.name.clone())).collect();
    let entries = plan::entries(&plan, &names.iter().cloned().collect_tree::<NetworkNames>())?;
    let (of_stack, mut text) = (plan::of_stack(&plan)?, String::new());
    for outcome in plan.outcomes.iter().filter_map(|outcome| outcome.outcome.as_ref()) {
        match outcome {
            Outcome::NetworkCreated(named) => {
                let id: rswarm_types::NetworkId = Wire::from_pb(named.id.clone())?;
                names.push((id.to_string(), named.name.clone()));
                text.push_str(&format!("+ network {}\n", named.name));
            }
            Outcome::Payload(payload) => {
                let sign = plan::sign(Wire::from_pb(payload.fate)?);
                let kind: PayloadKind = Wire::from_pb(payload.kind)?;
                text.push_str(&format!("{sign} {kind} {}\n", payload.name));
            }
            _ => {}
        }
    }
    let read =
        |service: Option<pb::Service>| -> Result<Option<Service>> { Ok(service.map(Wire::from_pb).transpose()?) };
    let mut services = Vec::new();
    for planned in plan.services {
        let (before, after) = (read(planned.before)?, read(planned.after)?);
        let Some(name) = after.as_ref().or(before.as_ref()).map(|service| service.spec.name.clone()) else { continue };
        let spec = |service: Option<Service>| {
            let json = service.map(|mut service| {
                // `as_given` keeps the spelling of a client of Docker's API. Clear it, so that only real differences
                // are shown.
                Arc::make_mut(&mut service.spec).as_given.clear();
                docker_json::service(&service, &networks)
            });
            let value = json.and_then(|json| serde_json::to_value(json).ok());
            value.map(|mut value| new_names(value["Spec"].take(), &names))
        };
        services.push((name, spec(before), spec(after)));
    }
    services.order_by(|a, b| a.0.cmp(&b.0));
    for (name, before, after) in &services {
        let entry = entries.iter().find(|entry| entry.kind == "service" && entry.name == *name);
        text.push_str(&service_lines(name, before.as_ref(), after.as_ref(), entry.map_or(&[], |own| &own.differences)));
    }
    for volume in plan.volumes {
        let before = Option::<VolumeSettings>::from_pb(volume.before)?;
        let after = Option::<VolumeSettings>::from_pb(volume.after)?;
        for changed in difference(&volume.name, before.as_ref(), after.as_ref()) {
            text.push_str(&format!("{}\n", visible(&changed)));
        }
    }
    text.push_str(&words(of_stack.as_slice()));
    if text.is_empty() {
        line("Nothing would change")?;
        return Ok(false);
    }
    if std::io::stdout().is_terminal() && !entries.is_empty() {
        out(&words(&entries))?;
    } else {
        // Scripts read the keys, so the effects on tasks must not come between them.
        out(&text)?;
        note(&effects(&entries));
    }
    Ok(true)
}
