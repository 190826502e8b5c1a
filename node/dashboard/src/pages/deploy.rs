//! The page `/deploy`. The action `stack.deploy` makes its plan.

use rswarm_client::source::Opened;
use rswarm_types::access::AccessRole;
use rswarm_types::sort::SortExt as _;
use serde::Serialize;

use crate::calls::Call;
use crate::scene::Scene;
use crate::view::{Blank, Later};

/// The second part of the question differs each time that a tab opens the files, so that it gets the newest ones.
const SOURCE: Call<(String, String), Opened> = Call::costly("stack source", 600, |daemon, (stack, _)| {
    Box::pin(async move { daemon.stack_source(&stack, 0, false).await })
});

#[derive(Debug, Serialize)]
pub struct View {
    /// The stacks that the caller may deploy: those that exist, and those that a grant names.
    stacks: Vec<String>,
    exists: bool,
    /// The files that the cluster keeps, while a tab asks for them.
    source: Option<Later<Source>>,
}

#[derive(Debug, Serialize)]
struct Source {
    request: String,
    basis: String,
    compose: Vec<String>,
    files: Vec<(String, String)>,
    variables: String,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    if !mirror.can_deploy() {
        return Err(Blank::denied("You cannot deploy stacks", "Ask an admin for the role deployer."));
    }
    let mut stacks = mirror.stacks();
    stacks.retain(|stack| mirror.can_change_stack(stack));
    stacks.extend(mirror.rights.named_stacks(AccessRole::Deployer));
    stacks.order();
    stacks.dedup();
    let (stack, request) = (scene.query("stack"), scene.query("open"));
    let shown = |Opened { source, basis, .. }: &Opened| Source {
        request: request.to_owned(),
        basis: basis.clone(),
        compose: source.compose.clone(),
        files: source
            .files
            .iter()
            .map(|(name, bytes)| (name.clone(), String::from_utf8_lossy(bytes).into_owned()))
            .collect(),
        variables: rswarm_stack::source::variables_text(&source.variables),
    };
    let source = (!request.is_empty()).then(|| scene.ask(&SOURCE, (stack.to_owned(), request.to_owned())).show(shown));
    Ok(View {
        source,
        exists: mirror.stacks().contains(&stack),
        stacks: stacks.into_iter().map(str::to_owned).collect(),
    })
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
