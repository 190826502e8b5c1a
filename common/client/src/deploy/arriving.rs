//! Lets a takeover deploy a project as Docker runs it, where the files alone would give something else.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_stack::Stack;
use rswarm_types::spec::DependencyCondition;
use rswarm_types::spec::port_access::PortRule;

use super::Images;
use crate::resolve::{Held, Resolution};

#[derive(Clone, Debug, Default)]
pub struct Arriving {
    /// The image of each service's container, by the service's name.
    pub images: BTreeMap<String, Held>,
    /// The lists of clients from `--port-allow`, which replace the files' lists for the same ports.
    pub port_allow: Vec<PortRule>,
    /// The services that are unhealthy or crash under Docker. Their dependents run there all the same.
    pub ailing: BTreeSet<String>,
    /// Docker still runs the project, and the deploy starts nothing.
    pub is_early: bool,
}

impl Arriving {
    /// Returns a version for each image in the files, so that the deploy looks none up.
    pub(super) fn versions(&self, stack: &Stack) -> Images {
        let version = |name, image: &String| Some((image.clone(), Resolution::Held(self.images.get(name)?.clone())));
        stack.services.iter().filter_map(|spec| version(&spec.name, &spec.task.container.image)).collect()
    }

    /// Changes the services after their images are settled. Two of them may run different versions of one tag.
    pub(super) fn apply(&self, stack: &mut Stack) {
        for spec in &mut stack.services {
            if let Some(held) = self.images.get(&spec.name) {
                spec.task.container.image.clone_from(&held.reference);
                spec.task.placement.platforms.clone_from(&held.platforms);
            }
            spec.endpoint.access.overrule(&self.port_allow, &spec.endpoint.ports);
            spec.depends_on
                .retain(|on| !self.ailing.contains(&on.service) || on.condition == DependencyCondition::Started);
        }
    }
}
