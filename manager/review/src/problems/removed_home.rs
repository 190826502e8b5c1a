//! A user removes a node that is down, while a service waits for its data there.

use std::sync::Arc;

use rswarm_reconcile::orchestrate::home;
use rswarm_types::command::Body;
use rswarm_types::task::Task;

use super::Problem;
use crate::Change;

pub(super) fn in_removal(change: &Change) -> Vec<Problem> {
    let (state, Body::RemoveNode { node, force: false }) = (&change.before, &change.body) else { return Vec::new() };
    let Some(name) = state.node(*node).filter(|node| node.is_lost()).map(|node| node.display_name()) else {
        return Vec::new();
    };
    let describe = |task: &Arc<Task>| {
        let service = state.service(task.service).filter(|service| !service.removing && !service.spec.is_compose());
        let service = service.filter(|service| home::waits_without_limit(state, service, task.slot))?;
        let tether = home::tether(state, service, task.slot).filter(|tether| tether.node == *node)?;
        let remedy = format!("bring the node back; or start empty on another node: rswarm node rm --force {name}");
        Some(
            Problem::new(format!("node {name} has the data of {} in {}", task.short_name(), tether.name))
                .with_remedy(remedy),
        )
    };
    Vec::from_iter(state.tasks_on_node(*node).find_map(describe))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::Body;

    use rswarm_types::NodeId;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn only_data_on_the_nodes_own_disk_needs_force() {
        for (mount, is_refused) in [
            ("src=rows,dst=/data", true),
            ("type=bind,src=/srv/db,dst=/data", true),
            ("src=rows,dst=/data,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/srv/db", true),
            ("type=bind,src=/srv/db,dst=/data,readonly", false),
            ("type=bind,src=/var/run/docker.sock,dst=/data", false),
            ("src=rows,dst=/data,volume-opt=type=nfs,volume-opt=device=:/db,volume-opt=o=addr=nas", false),
        ] {
            let mut lab = Lab::new(2);
            let db = lab.create(50, with_mount(mount));
            lab.settle();
            let node = NodeId(lab.running_nodes(db)[0]);
            lab.lose(node);
            lab.run_for(Duration::from_secs(3_600));
            let said = refusal(&lab, Body::RemoveNode { node, force: false });
            assert_eq!(said.contains("has the data of db.1"), is_refused, "{mount}: {said}");
            assert!(admits(&lab, Body::RemoveNode { node, force: true }));
        }
    }
}
