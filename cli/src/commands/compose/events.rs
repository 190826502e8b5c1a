//! The command `events`.

use std::collections::BTreeSet;

use rswarm_api::{Wire as _, pb};
use rswarm_client::EventStream;
use rswarm_client::lists::nodes_of;
use rswarm_types::TaskId;

use super::project::Project;
use crate::args::compose_containers::Events;
use crate::client::Client;
use crate::commands::docker_project::{ONE_OFF_LABEL, SERVICE_LABEL};
use crate::commands::events::moment;
use crate::commands::some_nodes;
use crate::commands::stack::home::PROJECT_LABEL;
use crate::errors::Result;
use crate::human::log_time;
use crate::json::{Json, Object};
use crate::output::{line, note};
use crate::patience::hush;
use crate::visible::visible;

pub async fn events(client: &Client, project: &Project, args: &Events) -> Result<()> {
    let (since, until) = (moment("--since", args.since.as_deref())?, moment("--until", args.until.as_deref())?);
    warn_of_other_nodes(client, project, &args.services).await?;
    let mut events = EventStream::new(client.daemon(), pb::EventsRequest { since, until });
    hush();
    while let Some((_, mut event)) = events.next().await.map_err(|status| client.explain(status))? {
        if event.missing > 0 {
            note(&format!("warning: {} events are missing, because there were too many\n", event.missing));
        }
        let label = |name: &str| event.attributes.get(name).cloned().unwrap_or_default();
        let service = label(SERVICE_LABEL);
        let is_own =
            event.kind == "container" && label(PROJECT_LABEL) == project.name && label(ONE_OFF_LABEL) != "True";
        if is_own && (args.services.is_empty() || args.services.contains(&service)) {
            let own_labels = ["com.docker.compose.", "com.docker.stack.", "com.docker.swarm.", "rswarm."];
            event.attributes.retain(|name, _| !own_labels.iter().any(|start| name.starts_with(start)));
            line(&text(&event, &service, args.json))?;
        }
    }
    Ok(())
}

/// Each node has only the events of its own containers.
async fn warn_of_other_nodes(client: &Client, project: &Project, keys: &[String]) -> Result<()> {
    let here = client.node(pb::Empty {}, async |mut c, r| c.info(r).await).await?.node;
    let tasks = project.containers(client, keys).await?.into_iter().filter_map(|container| container.task);
    let away: Vec<_> =
        tasks.filter(|task| task.is_active() && task.node.is_some_and(|node| node.to_pb() != here)).collect();
    if !away.is_empty() {
        let mut nodes = some_nodes(client, nodes_of(&away)).await?;
        nodes.retain(|view| view.node.id.to_pb() != here);
        let names =
            Vec::from_iter(nodes.iter().map(|view| view.node.display_name()).collect::<BTreeSet<_>>()).join(", ");
        note(&format!("warning: the events of the containers on {names} are missing; look there: rswarm events\n"));
    }
    Ok(())
}

fn text(event: &pb::Event, service: &str, is_json: bool) -> String {
    let id = event.id.parse::<TaskId>().map_or_else(|_| event.id.clone(), |id| id.container_id());
    if is_json {
        let object = Object::new().with("action", &event.action).with("attributes", &event.attributes).with("id", id);
        return Json::from(object.with("service", service).with("time", log_time(event.at)).with("type", "container"))
            .compact();
    }
    let attributes = Vec::from_iter(event.attributes.iter().map(|(key, value)| format!("{key}={value}"))).join(", ");
    visible(&format!("{} container {} {id} ({attributes})", log_time(event.at), event.action)).into_owned()
}
