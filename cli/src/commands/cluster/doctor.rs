//! The command `doctor`.

use std::io::IsTerminal as _;

use rswarm_api::pb;
use rswarm_api::pb::diagnose_progress::Progress;

use super::saved_firewall;
use crate::args::Doctor;
use crate::client::{Client, reference};
use crate::commands::docker_findings;
use crate::errors::{Error, Result};
use crate::inspect;
use crate::output::{draw, note, out};
use crate::patience::waits_for;
use crate::render;
use crate::view::NodeView;

pub async fn run(client: &Client, args: &Doctor) -> Result<()> {
    let node = match &args.node {
        Some(name) => Some(node_named(client, name).await?),
        None => None,
    };
    waits_for("checking the nodes");
    let shows_progress = std::io::stderr().is_terminal();
    let examined = |node: &pb::NodeExamined| {
        if shows_progress {
            draw(&render::doctor::progress(node));
        }
    };
    let diagnosis = examine(client, &examined).await;
    if shows_progress {
        draw(render::doctor::PROGRESS_END);
    }
    let mut diagnosis = diagnosis?;
    let saved = saved_firewall::findings(client).await.inspect_err(|error| note(&format!("warning: {error}\n")));
    for finding in docker_findings::all(client, None).await.into_iter().chain(saved.unwrap_or_default()) {
        diagnosis.checks.iter_mut().filter(|check| check.name == finding.check).for_each(|check| check.warnings += 1);
        diagnosis.findings.push(finding);
    }
    let diagnosis = match &node {
        Some(node) => render::doctor::only(diagnosis, node),
        None => diagnosis,
    };
    match args.format.as_deref() {
        None | Some("") => out(&render::doctor::text(&diagnosis))?,
        format => out(&inspect::text(vec![render::doctor::json(&diagnosis)], format)?)?,
    }
    match diagnosis.findings.iter().filter(|f| f.is_fault).count() {
        0 => Ok(()),
        1 => Err(Error::Failed("1 fault was found".into())),
        faults => Err(Error::Failed(format!("{faults} faults were found"))),
    }
}

/// Lets all nodes check themselves and the paths between them. Calls `examined` after each node.
///
/// # Errors
/// Returns an error if the manager does not answer, or if it is already checking the nodes for others.
pub async fn examine(client: &Client, examined: &dyn Fn(&pb::NodeExamined)) -> Result<pb::Diagnosis> {
    diagnose(client, pb::DiagnoseRequest::default(), examined).await
}

/// Checks only the links between nodes. In a large cluster, the manager selects a few nodes.
///
/// # Errors
/// See [`examine`].
pub async fn examine_links(client: &Client) -> Result<pb::Diagnosis> {
    diagnose(client, pb::DiagnoseRequest { only_links: true }, &|_| {}).await
}

async fn diagnose(
    client: &Client,
    request: pb::DiagnoseRequest,
    examined: &dyn Fn(&pb::NodeExamined),
) -> Result<pb::Diagnosis> {
    let mut progress = client.read(request, async |mut c, r| c.diagnose(r).await).await?;
    let mut diagnosis = None;
    while let Some(message) = progress.message().await.map_err(|status| client.explain(status))? {
        match message.progress {
            Some(Progress::Examined(node)) => examined(&node),
            Some(Progress::Diagnosis(found)) => diagnosis = Some(found),
            None => {}
        }
    }
    diagnosis.ok_or_else(|| Error::Failed("the manager stopped before it finished the checks".into()))
}

/// Returns a node's name as it appears in findings. `name` can be anything that identifies the node, such as its id.
async fn node_named(client: &Client, name: &str) -> Result<String> {
    let view = client.read(reference(name), async |mut c, r| c.get_node(r).await).await?;
    Ok(NodeView::read(view)?.node.display_name())
}
