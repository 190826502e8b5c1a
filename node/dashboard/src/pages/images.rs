//! The pages `/images` and `/containers`, which show one node, and the cluster's registry logins.

use rswarm_api::container::{ContainerState, ContainerView, Health};
use rswarm_api::{Wire as _, pb};
use rswarm_client::human;
use rswarm_types::registry_login::RegistryLogin;
use rswarm_types::sort::SortExt as _;
use serde::Serialize;

use super::map;
use crate::calls::Call;
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Later, Rows, Tone, count, text};

const CONTENTS: Call<String, pb::NodeContents> = Call::new("node contents", 5, |daemon, node| {
    Box::pin(
        async move { daemon.read(pb::UpkeepOrder { node, ..Default::default() }, |mut c, r| c.keep_up_node(r)).await },
    )
});

#[derive(Debug, Serialize)]
pub struct View {
    node: String,
    nodes: Vec<String>,
    facts: Vec<Fact>,
    rows: Later<Rows<Row>>,
    logins: Rows<Login>,
}

/// An image or a container.
#[derive(Clone, Debug, Serialize)]
struct Row {
    id: String,
    name: String,
    note: String,
    badge: Badge,
    is_in_use: bool,
    /// The size of an image, or the ports of a container.
    detail: String,
}

#[derive(Debug, Serialize)]
struct Login {
    id: String,
    registry: String,
    user: String,
    stacks: String,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let (mirror, wanted) = (scene.mirror, scene.query("node"));
    if !mirror.rights.is_admin() {
        return Err(Blank::denied("Only admins see the images and containers of nodes", "Ask an admin."));
    }
    let nodes = mirror.sorted_nodes();
    let row = if wanted.is_empty() { nodes.first().copied() } else { mirror.node(wanted) };
    let id = row.ok_or_else(|| Blank::not_found("node", wanted))?.view.node.id;
    let (contents, latest) = (scene.ask(&CONTENTS, id.to_string()), map::latest(scene));
    let mut facts = Vec::from_iter(
        map::by_node(latest.get()).get(&id).map(|load| Fact { icon: "volume", text: text(map::disk_usage(load)) }),
    );
    facts.extend(contents.get().map(|own| {
        let (images, size) =
            (count(own.images.len() as u64, "image"), human::size(own.images.iter().map(|image| image.size).sum()));
        Fact {
            icon: "stack",
            text: text(format!("{images} with {size}; build cache {}", human::size(own.cache_bytes))),
        }
    }));
    let rows = contents.show(|own| {
        let mut all: Vec<Row> = match scene.section.as_str() {
            "images" => own.images.iter().map(|one| image(one, own.used_images.contains(&one.id))).collect(),
            _ => own.containers.iter().cloned().flat_map(ContainerView::from_pb).map(container_row).collect(),
        };
        all.retain(|row| scene.matches(&[&row.name, &row.note]));
        all.order_by(|a, b| a.name.cmp(&b.name));
        scene.rows("page", &all, Row::clone)
    });
    let logins: Vec<_> =
        mirror.payloads.values().filter_map(|secret| Some((secret.id, RegistryLogin::of(&secret.spec)?))).collect();
    let logins = scene.rows("logins_page", &logins, |(id, login)| Login {
        id: id.to_string(),
        registry: login.registry.into(),
        user: login.user.into(),
        stacks: login.stacks.replace(',', ", "),
    });
    let nodes = nodes.iter().map(|row| mirror.node_reference(row.view.node.id)).collect();
    Ok(View { node: mirror.node_reference(id), nodes, facts, rows, logins })
}

fn image(own: &pb::Image, is_in_use: bool) -> Row {
    let repository = own.digests.first().and_then(|name| name.split('@').next()).unwrap_or("No name");
    Row {
        id: own.id.clone(),
        name: if own.tags.is_empty() { repository.into() } else { own.tags.join(", ") },
        note: own.id.trim_start_matches("sha256:").chars().take(12).collect(),
        badge: if is_in_use { Badge::new(Tone::Ok, "In use") } else { Badge::new(Tone::Neutral, "Unused") },
        is_in_use,
        detail: human::size(own.size),
    }
}

fn container_row(container: ContainerView) -> Row {
    let is_in_use = !container.state.is_stopped();
    let tone = match container.state {
        _ if container.health == Health::Unhealthy && is_in_use => Tone::Fault,
        ContainerState::Running => Tone::Ok,
        _ if is_in_use => Tone::Warning,
        _ => Tone::Neutral,
    };
    Row {
        id: container.id.to_string(),
        name: container.name,
        note: format!("{}, {}", container.image, container.status),
        badge: Badge::new(tone, human::capital(container.state.as_str())),
        is_in_use,
        detail: human::ports(&container.ports, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn admins_see_which_images_of_a_node_are_in_use() {
        let images =
            ["a", "b"].map(|id| pb::Image { id: id.into(), tags: vec![id.into()], ..Default::default() }).to_vec();
        let shown = Example::default()
            .answer(&CONTENTS, pb::NodeContents { images, used_images: vec!["b".into()], ..Default::default() })
            .at("/images?node=w1", view)
            .unwrap();
        assert_eq!(
            shown.rows.value.iter().flat_map(|all| &all.rows).map(|row| row.is_in_use).collect::<Vec<_>>(),
            [false, true]
        );
        assert!(Example::default().with_grants(&["deployer"]).at("/images", view).is_err());
        example::write("images", "images", "View", &[shown]);
    }
}
