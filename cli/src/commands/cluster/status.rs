//! The command `status`.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_types::access::AccessRole;
use rswarm_types::node::NodeState;
use tokio::time::timeout;

use super::doctor;
use crate::args::Status;
use crate::client::Client;
use crate::commands::{access, docker_findings, list_tasks, nodes, services};
use crate::errors::{Error, Result};
use crate::logs::past_moment;
use crate::output::{is_coloured, line, note, out};
use crate::patience::waits_for;
use crate::render::status;
use crate::table;
use crate::visible::visible;

/// Maximum number of services for which the reason of missing tasks is looked up.
const EXPLAINED_MAX: usize = 10;
/// Maximum time to check the links between nodes. The rest of the output does not wait for this.
const LINKS_WITHIN: Duration = Duration::from_secs(7);

pub async fn run(client: &Client, args: &Status) -> Result<()> {
    if !args.without.is_empty() {
        return without(client, &args.without).await;
    }
    let since = args.since.as_deref().map(|text| past_moment("--since", text, jiff::Timestamp::now())).transpose()?;
    present(client).await?;
    let Some(since_ns) = since else { return Ok(()) };
    waits_for("asking the nodes what has happened");
    let request = pb::IncidentsRequest { since: since_ns / 1_000_000, service: String::new() };
    let list = client.read(request, async |mut c, r| c.list_incidents(r).await).await?;
    out(&status::history(&list, &jiff::Zoned::now()))
}

async fn without(client: &Client, names: &[String]) -> Result<()> {
    // The managers of 0.7.0 do not know the call.
    client.daemon().check_upgraded().await.map_err(|status| client.explain(status))?;
    let plan = client.read(pb::LossRequest { names: names.to_vec() }, async |mut c, r| c.plan_loss(r).await).await?;
    let lines = plan.rows.iter().map(|row| format!("{}\t{}\t{}", row.object, row.fate, visible(&row.detail)));
    match plan.rows.is_empty() {
        true => line("Nothing would stop or move.")?,
        false => out(&table::align(&Vec::from_iter(lines)))?,
    }
    if plan.is_estimate {
        note("warning: the preview could not place all tasks, so some that seem to stop may move\n");
    }
    match Vec::from_iter(plan.rows.iter().filter(|row| row.stops).map(|row| row.object.as_str()))[..] {
        [] => Ok(()),
        [only] => Err(Error::Failed(format!("{only} would not survive this loss"))),
        [first, ref others @ ..] => {
            Err(Error::Failed(format!("{first} and {} more would not survive this loss", others.len())))
        }
    }
}

async fn present(client: &Client) -> Result<()> {
    // Each call restores the message that it found, so both must find the same one.
    let before = waits_for(crate::client::NO_ANSWER);
    let (nodes, services) = tokio::join!(nodes(client), services(client));
    let (nodes, services) = (nodes?, services?);
    waits_for(before);
    let mut reasons = BTreeMap::new();
    for view in services.iter().filter(|view| status::is_short(view)).take(EXPLAINED_MAX) {
        let name = &view.service.spec.name;
        let of = pb::ListTasksRequest { service: name.clone(), ..Default::default() };
        let tasks = list_tasks(client, of).await?;
        reasons.extend(status::reason(&tasks).map(|reason| (name.clone(), reason)));
    }
    let found = client.read(pb::TroublesRequest::default(), async |mut c, r| c.list_troubles(r).await).await?;
    let (of_volumes, troubles): (Vec<_>, Vec<_>) = found.troubles.into_iter().partition(|one| one.check == "volumes");
    let (of_alerts, troubles): (Vec<_>, Vec<_>) = troubles.into_iter().partition(|one| one.code == "notify-failed");
    out(&status::text(&nodes, &services, &reasons, &troubles, is_coloured()))?;
    if !found.volumes.is_empty() || !of_volumes.is_empty() {
        let problems = of_volumes.into_iter().map(|finding| finding.problem).collect();
        out(&status::section("Volumes", &found.volumes, problems, is_coloured()))?;
    }
    if !found.alerts.is_empty() {
        let problems = of_alerts.into_iter().map(|finding| finding.problem).collect();
        out(&status::section("Alerts", &found.alerts, problems, is_coloured()))?;
    }
    let of_docker =
        Vec::from_iter(docker_findings::all(client, Some(&services)).await.into_iter().map(|own| own.problem));
    if !of_docker.is_empty() {
        out(&status::section("Docker", "on this host; rswarm doctor has advice", of_docker, is_coloured()))?;
    }
    if nodes.iter().filter(|view| view.node.status.state == NodeState::Ready).count() < 2 {
        return Ok(());
    }
    // The refusal of the check would be in the audit log each time.
    if !access::rights(client).await?.has(AccessRole::Viewer, None) {
        return Ok(());
    }
    waits_for("checking the links between the nodes");
    let unchecked = |why: &str| status::section("Links", &format!("not checked: {why}"), Vec::new(), false);
    out(&match timeout(LINKS_WITHIN, doctor::examine_links(client)).await {
        Ok(Ok(diagnosis)) => status::links(&diagnosis, is_coloured()),
        Ok(Err(error)) => unchecked(&error.to_string()),
        Err(_) => unchecked("the nodes did not answer in time"),
    })
}
