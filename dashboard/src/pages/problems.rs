//! The problems that the overview lists, and that the menu counts on every page.

use rswarm_types::node::NodeState;

use crate::scene::Scene;
use crate::view::Tone;

/// Returns the number of problems, and the tone of the worst.
pub fn badge(scene: &Scene<'_>) -> (usize, Tone) {
    let troubles = &scene.mirror.troubles.troubles;
    let down = scene.mirror.nodes.values().filter(|row| row.view.node.status.state != NodeState::Ready).count();
    let is_fault = down > 0 || troubles.iter().any(|finding| finding.is_fault);
    (down + troubles.len(), if is_fault { Tone::Fault } else { Tone::Warning })
}
