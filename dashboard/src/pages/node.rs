//! The page `/nodes/w1`.

use serde::Serialize;

use crate::scene::Scene;
use crate::view::Blank;

#[derive(Debug, Serialize)]
pub struct View {
    title: String,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    Ok(View { title: if scene.name.is_empty() { "Node".into() } else { scene.name.clone() } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn the_example_of_the_view_is_current() {
        example::write("node", "node", "View", &[Example::default().at("/nodes/w1", view).unwrap()]);
    }
}
