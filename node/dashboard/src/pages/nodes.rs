//! The page `/nodes`.

use rswarm_types::node::NodeState;
use serde::Serialize;

use super::map::{self, Head, Map};
use crate::mirror::{Mirror, NodeRow};
use crate::scene::Scene;
use crate::view::{Blank, Fact, Rows, count, grouped, text};

#[derive(Debug, Serialize)]
pub struct View {
    title: String,
    facts: Vec<Fact>,
    is_admin: bool,
    /// Only for a large cluster, whose table is too long to find a problem in.
    map: Option<Map>,
    nodes: Rows<Row>,
    load_error: Option<String>,
}

#[derive(Debug, Serialize)]
struct Row {
    id: String,
    node: Head,
    tasks: usize,
    version: String,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let (mirror, marks, latest) = (scene.mirror, map::marks(scene), map::latest(scene));
    let loads = map::by_node(latest.get());
    let mut shown = mirror.sorted_nodes();
    shown.retain(|row| {
        let id = row.view.node.id;
        let has_problem = || map::has_problem(mirror, row, loads.get(&id).copied(), map::on(&marks, Some(id)));
        (scene.query("show") != "problems" || has_problem()) && is_found(scene, row)
    });
    let nodes = scene.rows("page", &shown, |row| {
        let node = &row.view.node;
        Row {
            id: node.id.to_string(),
            node: map::head(mirror, row, loads.get(&node.id).copied()),
            tasks: map::on(&marks, Some(node.id)).len(),
            version: node.description.engine_version.clone(),
        }
    });
    let tasks: u64 = mirror.services.values().map(|view| view.running).sum();
    Ok(View {
        title: format!("{}, {}", count(mirror.nodes.len() as u64, "node"), count(tasks, "task")),
        facts: facts(mirror),
        is_admin: mirror.rights.is_admin(),
        map: map::is_large(&marks).then(|| map::view(scene, &marks)),
        nodes,
        load_error: latest.error.clone(),
    })
}

/// Returns whether the search finds a node's name, address, role, state or labels.
fn is_found(scene: &Scene<'_>, row: &NodeRow) -> bool {
    if scene.query("q").is_empty() {
        return true;
    }
    let node = &row.view.node;
    let mut texts = vec![node.display_name(), node.spec.role.to_string(), map::role(row).text, map::state(row).text];
    texts.push(map::address(node));
    texts.extend(node.spec.labels.iter().map(|(key, value)| format!("{key}={value}")));
    scene.matches(&texts.iter().map(String::as_str).collect::<Vec<&str>>())
}

/// Returns how many nodes are ready, and how many tasks run.
pub fn facts(mirror: &Mirror) -> Vec<Fact> {
    let ready = mirror.nodes.values().filter(|row| row.view.node.status.state == NodeState::Ready).count();
    let (mut running, mut desired) = (0, 0);
    for view in mirror.services.values() {
        // Tasks that are meant to end are not missing afterwards.
        let wanted = if view.service.spec.runs_to_an_end() { view.running } else { view.desired };
        running += view.running.min(wanted);
        desired += wanted;
    }
    vec![
        Fact { icon: "node", text: text(format!("{ready} of {} ready", count(mirror.nodes.len() as u64, "node"))) },
        Fact { icon: "service", text: text(format!("{} of {} running", grouped(running), count(desired, "task"))) },
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn the_filters_select_nodes_by_their_words_and_by_their_problems() {
        let names = |url: &str| -> Vec<String> {
            let rows = Example::default().at(url, view).unwrap().nodes.rows;
            rows.iter().map(|row| json!(row.node)["name"].as_str().unwrap().to_owned()).collect()
        };
        assert_eq!(names("/nodes?q=manager"), ["m1", "m2", "m3"]);
        assert_eq!(names("/nodes?q=10.1.0.15"), ["w2"]);
        assert_eq!(names("/nodes?show=problems"), ["m3", "w3"]);
    }

    #[test]
    fn only_a_large_cluster_has_a_map_above_its_table() {
        let small = Example::default().at("/nodes", view).unwrap();
        let large = Example::of(example::large()).at("/nodes?q=w100", view).unwrap();
        assert_eq!((small.map.is_some(), large.map.is_some()), (false, true));
        assert_eq!(large.title, "100 nodes, 5,000 tasks");
        example::write("nodes", "nodes", "View", &[small, large]);
    }
}
