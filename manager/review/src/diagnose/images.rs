//! Finds services whose image is in no registry and on fewer than two nodes.

use std::collections::BTreeSet;

use rswarm_types::NodeId;
use rswarm_types::finding::Code;
use rswarm_types::sort::CollectExt;
use rswarm_types::task_state::TaskState;

use super::{Check, Diagnosis, Finding, Observed, shorten};

pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    for shortage in observed.images.iter().filter(|shortage| !shortage.users.is_empty()) {
        // Nodes do not list the images that an earlier release has copied for a task.
        let running = observed.tasks.iter().filter(|task| {
            task.status.state == TaskState::Running && task.spec.task.container.image.ends_with(&shortage.digest)
        });
        let running =
            running.filter_map(|task| task.node).filter(|id| observed.node(*id).is_some_and(|n| !n.is_lost()));
        let holders: BTreeSet<NodeId> = running.chain(shortage.holders.iter().copied()).collect_tree();
        let names = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|id| observed.name(*id)).collect::<Vec<_>>();
        let users = observed.services.iter().filter(|service| shortage.users.contains(&service.id));
        let users: Vec<String> = users.map(|service| service.spec.name.clone()).collect();
        let image = format!("image {} (for {}) is in no registry", shortage.name, shorten(&users));
        let finding = |code, is_fault, nodes, problem, advice| Finding {
            code,
            check: Check::Services,
            object: format!("image {}", shortage.name),
            is_fault,
            nodes,
            problem,
            advice,
        };
        diagnosis.findings.push(match &names(&holders)[..] {
            [] => {
                let lost = names(&shortage.lost);
                let problem = format!("{image}, and the nodes that have it are down: {}", shorten(&lost));
                let advice = "bring one of them back, or build or load the image again and update the service";
                finding(Code::ImageLost, true, lost, problem, advice.to_owned())
            }
            [only] => {
                let problem = format!("{image} and only on {only}; without that node, no task can start");
                let advice = "the leader copies it as soon as another node is ready and has the space, and logs each \
                              failure: journalctl -u rswarm";
                finding(Code::ImageOnOneNode, false, vec![only.clone()], problem, advice.to_owned())
            }
            _ => continue,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Lab, replicated};
    use crate::harness::{hold, image};
    use rswarm_reconcile::images::copies::shortages;

    #[test]
    fn an_image_on_one_node_is_a_warning_and_on_none_a_fault() {
        let mut lab = Lab::new(2);
        hold(&mut lab, 2, image("web:1", "a", 10));
        let mut spec = replicated("app", 0);
        spec.task.container.image = "web:1".into();
        lab.create(50, spec);
        let found = |lab: &Lab| {
            let nodes = lab.state.nodes().map(|node| (node.id, node.clone())).collect();
            let services = lab.state.services().cloned().collect();
            let mut diagnosis = Diagnosis::default();
            judge(&Observed { nodes, services, images: shortages(&lab.state), ..Observed::default() }, &mut diagnosis);
            diagnosis
                .findings
                .into_iter()
                .map(|it| (it.code.as_str(), it.is_fault, it.nodes.join(" ")))
                .collect::<Vec<_>>()
        };
        assert_eq!(found(&lab), [("image-on-one-node", false, "n2".to_owned())]);
        lab.lose(NodeId(2));
        assert_eq!(found(&lab), [("image-lost", true, "n2".to_owned())]);
    }
}
