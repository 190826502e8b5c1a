//! Handles `/nodes`.

use http::StatusCode;
use rswarm_api::lists::{first_page, turn_page};
use rswarm_api::{Wire, pb};
use rswarm_client::{Daemon, reference};
use rswarm_types::spec::{Control, Role};

use crate::answer::{ApiError, Response, empty, ok};
use crate::docker_json::node;
use crate::filters::{Filters, parse_filters};
use crate::json::Json;
use crate::pages::{List, Pages, respond};
use crate::request::Request;
use crate::server::Engine;
use crate::specs::node_spec;
use crate::trust::Trusts;
use crate::view::NodeView;

const FILTERS: [&str; 6] = ["id", "name", "label", "node.label", "role", "membership"];
const LAST_MANAGER: &str = "attempting to demote the last manager of the swarm";

/// Returns the root certificates of the cluster, or `None` on an error, because nodes can be shown without them.
async fn trusts(engine: &Engine) -> Option<Trusts> {
    let cluster = engine.daemon.read(pb::Empty {}, |mut c, r| async move { c.get_cluster(r).await }).await.ok()?;
    Trusts::told(cluster)
}

/// Returns a node in Docker's format. Hides `Control`, a field that only rswarm has, while it has its default value,
/// because some clients compare the spec with the one that they sent.
fn shown(view: &NodeView, trusts: Option<&Trusts>) -> Json {
    let told = node(view, trusts);
    if view.node.spec.control == Control::default() { told.hiding("Spec", "Control") } else { told }
}

pub async fn named(engine: &Engine, name: &str) -> Result<NodeView, ApiError> {
    let view = engine.daemon.read(reference(name), |mut c, r| async move { c.get_node(r).await }).await?;
    Ok(NodeView::read(view)?)
}

pub async fn list(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &FILTERS)?;
    let request = pb::ListNodesRequest { without_images: true, from: first_page(), ..Default::default() };
    respond(Listing { daemon: engine.daemon.clone(), trusts: trusts(engine).await, filters, request }).await
}

struct Listing {
    daemon: Daemon,
    trusts: Option<Trusts>,
    filters: Filters,
    request: pb::ListNodesRequest,
}

impl Pages for Listing {
    async fn write_page(&mut self, list: &mut List) -> Result<bool, ApiError> {
        let page = self.daemon.read(self.request.clone(), |mut c, r| async move { c.list_nodes(r).await }).await?;
        let has_more = turn_page(&mut self.request.from, page.next);
        for view in page.nodes {
            let view = NodeView::read(view)?;
            if passes(&self.filters, &view) {
                let out = list.item().await;
                shown(&view, self.trusts.as_ref()).write(out);
            }
        }
        Ok(has_more)
    }
}

fn passes(filters: &Filters, view: &NodeView) -> bool {
    let node = &view.node;
    filters.prefix("id", &node.id.to_string())
        && filters.prefix("name", &node.description.hostname)
        && filters.labels("label", &node.description.engine_labels)
        && filters.labels("node.label", &node.spec.labels)
        && filters.equals("role", &node.spec.role.to_string())
        // All known nodes have been accepted.
        && filters.equals("membership", "accepted")
}

pub async fn inspect(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    let view = named(engine, name).await?;
    Ok(ok(shown(&view, trusts(engine).await.as_ref())))
}

pub async fn update(engine: &Engine, mut asked: Request, name: &str) -> Result<Response, ApiError> {
    let version = asked.object_version("node")?;
    let given = asked.object().await?;
    let view = named(engine, name).await?;
    let spec = node_spec(given, &view.node.spec)?;
    let is_demotion = view.node.spec.role == Role::Manager && spec.role == Role::Worker;
    let request =
        pb::UpdateNodeRequest { name: view.node.id.to_string(), version, spec: Some(spec.to_pb()), site: None };
    let changed = engine.daemon.change(request, |mut c, r| async move { c.update_node(r).await }).await;
    changed.map_err(|status| {
        let mut refused = ApiError::from(status);
        // Ansible looks for Docker's words.
        refused.text = refused.text.replacen("it can't be demoted", LAST_MANAGER, 1);
        if is_demotion { refused.into_invalid() } else { refused }
    })?;
    Ok(empty(StatusCode::OK))
}

pub async fn remove(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let view = named(engine, name).await?;
    let request = pb::RemoveNodeRequest { name: view.node.id.to_string(), force: asked.is("force") };
    let removed = engine.daemon.change(request, |mut c, r| async move { c.remove_node(r).await }).await;
    removed.map_err(|status| ApiError::from(status).into_invalid())?;
    Ok(empty(StatusCode::OK))
}
