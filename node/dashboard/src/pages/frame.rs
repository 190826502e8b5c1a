//! The contents of the menu and the top bar of every page.

use rswarm_types::access::{AccessRole, Rights};
use serde::Serialize;

use super::problems;
use crate::scene::Scene;
use crate::view::Tone;

#[derive(Debug, Serialize)]
pub struct Frame {
    cluster: String,
    version: &'static str,
    caller: String,
    role: String,
    can_deploy: bool,
    is_admin: bool,
    services: usize,
    nodes: usize,
    problems: usize,
    problems_tone: Tone,
    no_leader: String,
}

pub fn view(scene: &Scene<'_>) -> Frame {
    let mirror = scene.mirror;
    let (problems, problems_tone) = problems::badge(scene);
    Frame {
        cluster: mirror.cluster.name.clone(),
        version: env!("CARGO_PKG_VERSION"),
        caller: mirror.caller.name.clone(),
        role: role(&mirror.rights),
        can_deploy: mirror.can_deploy(),
        is_admin: mirror.rights.is_admin(),
        services: mirror.services.len(),
        nodes: mirror.nodes.len(),
        problems,
        problems_tone,
        no_leader: mirror.no_leader.clone(),
    }
}

/// Returns the caller's roles in words, without those that a role for the cluster includes.
pub fn role(rights: &Rights) -> String {
    let mut parts = Vec::new();
    for role in [AccessRole::Admin, AccessRole::Deployer, AccessRole::Viewer] {
        if rights.role(None) == Some(role) {
            parts.push(format!("{role} of the cluster"));
            break;
        }
        let stacks = rights.grants.iter().filter(|grant| grant.role == role).filter_map(|grant| grant.stack.as_deref());
        let stacks: Vec<&str> = stacks.filter(|&stack| rights.role(Some(stack)) == Some(role)).collect();
        if !stacks.is_empty() {
            parts.push(format!("{role} of {}", stacks.join(", ")));
        }
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chart::{self, Measure};
    use crate::example::{self, Example};

    #[test]
    fn roles_are_described_from_the_highest_down() {
        for (grants, expected) in [
            ("admin viewer:shop", "admin of the cluster"),
            ("viewer deployer:shop deployer:blog", "deployer of shop, blog; viewer of the cluster"),
            ("viewer:shop deployer:shop viewer:mail", "deployer of shop; viewer of mail"),
        ] {
            let rights = Rights::new(grants.split(' ').map(|grant| grant.parse().unwrap()).collect());
            assert_eq!(role(&rights), expected);
        }
    }

    #[test]
    fn the_example_of_the_frame_is_current() {
        example::write("frame", "frame", "Frame", &[Example::default().at("/", view)]);
    }

    #[test]
    fn the_example_of_charts_is_current() {
        let (cpu, memory) = (Measure::Cpu(Default::default()), Measure::Memory(Default::default(), ""));
        let measures = [Measure::Requests, Measure::Errors, Measure::ResponseTime, cpu, memory];
        example::write("charts", "frame", "Charts", &[chart::charts(&example::load(&example::cluster()), &measures)]);
    }
}
