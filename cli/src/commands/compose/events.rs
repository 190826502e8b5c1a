//! The command `events`.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::stream::{self, FuturesUnordered, StreamExt as _, TryStreamExt as _};
use rswarm_api::pb;
use rswarm_api::pb::project_order::Period;
use rswarm_client::EventStream;
use rswarm_types::{NodeId, TaskId};

use super::nodes;
use super::project::Project;
use crate::args::compose_containers::Events;
use crate::client::Client;
use crate::commands::docker_project::{ONE_OFF_LABEL, SERVICE_LABEL};
use crate::commands::events::moment;
use crate::commands::stack::home::PROJECT_LABEL;
use crate::errors::{Error, Result};
use crate::human::{log_time, now};
use crate::json::{Json, Object};
use crate::output::{line, note};
use crate::patience::hush;
use crate::visible::visible;

/// Time between two searches for further nodes with the project's containers. It also delays a new connection.
const NODES_PERIOD: Duration = Duration::from_secs(2);

pub async fn events(client: &Client, project: &Project, args: &Events) -> Result<()> {
    let (since, until) = (moment("--since", args.since.as_deref())?, moment("--until", args.until.as_deref())?);
    let others = nodes::others(client, &project.containers(client, &args.services).await?).await?;
    let mut events = EventStream::new(client.daemon(), pb::EventsRequest { since, until });
    hush();
    // A request that only has an end begins with the oldest known event.
    let since = if since > 0 || until > 0 { since.max(1) } else { now_ns() };
    let here = async {
        while let Some((_, event)) = events.next().await.map_err(|status| client.explain(status))? {
            show(event, project, args)?;
        }
        Ok(())
    };
    tokio::try_join!(here, follow_others(client, project, args, others, Period { since, until })).map(drop)
}

fn now_ns() -> u64 {
    now().0.saturating_mul(1_000_000)
}

/// Prints the events of other nodes, also of those to which a container moves meanwhile.
async fn follow_others(
    client: &Client,
    project: &Project,
    args: &Events,
    first: BTreeSet<NodeId>,
    period: Period,
) -> Result<()> {
    let follow = |node: &NodeId| follow_node(client, project, args, *node, period);
    let (mut readers, mut known) = (first.iter().map(follow).collect::<FuturesUnordered<_>>(), first);
    while period.until == 0 || now_ns() < period.until {
        // A reader keeps its state when the wait for it is cancelled.
        tokio::select! {
            Some(result) = readers.next() => result?,
            () = tokio::time::sleep(NODES_PERIOD) => {
                // Without managers, no container moves.
                let Ok(containers) = project.containers(client, &args.services).await else { continue };
                let found = nodes::others(client, &containers).await.unwrap_or_default();
                readers.extend(found.iter().filter(|node| known.insert(**node)).map(follow));
            }
        }
    }
    readers.try_collect().await
}

/// Prints the events of one node, and connects again while the period lasts.
async fn follow_node(
    client: &Client,
    project: &Project,
    args: &Events,
    node: NodeId,
    mut period: Period,
) -> Result<()> {
    let mut is_told = false;
    loop {
        let order = pb::ProjectOrder { project: project.name.clone(), events: Some(period), is_brief: false };
        let mut events = pin!(stream::once(nodes::ask::<pb::Event>(client, node, order)).try_flatten());
        let error = loop {
            match events.next().await {
                Some(Ok(event)) => {
                    (period.since, is_told) = (event.at + 1, false);
                    show(event, project, args)?;
                }
                Some(Err(error)) => break error,
                None if period.until > 0 => return Ok(()),
                None => break Error::Failed("its daemon has stopped".into()),
            }
        };
        if period.until > 0 && now_ns() >= period.until {
            return Err(Error::Failed(format!("the events of node {} are missing: {error}", node.short())));
        }
        if !std::mem::replace(&mut is_told, true) {
            note(&format!("warning: the events of node {} follow when it answers again: {error}\n", node.short()));
        }
        tokio::time::sleep(NODES_PERIOD).await;
    }
}

fn show(mut event: pb::Event, project: &Project, args: &Events) -> Result<()> {
    if event.missing > 0 {
        note(&format!("warning: {} events are missing, because there were too many\n", event.missing));
    }
    let label = |name: &str| event.attributes.get(name).cloned().unwrap_or_default();
    let service = label(SERVICE_LABEL);
    let is_own = event.kind == "container" && label(PROJECT_LABEL) == project.name && label(ONE_OFF_LABEL) != "True";
    if is_own && (args.services.is_empty() || args.services.contains(&service)) {
        let own_labels = ["com.docker.compose.", "com.docker.stack.", "com.docker.swarm.", "rswarm."];
        event.attributes.retain(|name, _| !own_labels.iter().any(|start| name.starts_with(start)));
        line(&text(&event, &service, args.json))?;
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
