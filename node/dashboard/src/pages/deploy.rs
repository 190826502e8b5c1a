//! The page `/deploy`. The action `stack.deploy` makes its plan.

use rswarm_types::access::AccessRole;
use rswarm_types::sort::SortExt as _;
use serde::Serialize;

use crate::scene::Scene;
use crate::view::Blank;

#[derive(Debug, Serialize)]
pub struct View {
    /// The stacks that the caller may deploy: those that exist, and those that a grant names.
    stacks: Vec<String>,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    if !mirror.can_deploy() {
        return Err(Blank::denied("You cannot deploy stacks", "Ask an admin for the role deployer."));
    }
    let grants = mirror.rights.grants.iter().filter(|grant| grant.role >= AccessRole::Deployer);
    let mut stacks = mirror.stacks();
    stacks.retain(|stack| mirror.can_change_stack(stack));
    stacks.extend(grants.filter_map(|grant| grant.stack.as_deref()));
    stacks.order();
    stacks.dedup();
    Ok(View { stacks: stacks.into_iter().map(str::to_owned).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn the_page_offers_the_stacks_that_the_caller_may_deploy() {
        let shown = |grants: &[&str]| Example::default().with_grants(grants).at("/deploy", view);
        assert_eq!(shown(&["viewer", "deployer:shop", "deployer:new"]).unwrap().stacks, ["new", "shop"]);
        assert!(shown(&["viewer"]).is_err());
        example::write("deploy", "deploy", "View", &[shown(&["admin"]).unwrap()]);
    }
}
