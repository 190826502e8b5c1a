//! Shows Compose's labels on the networks of projects.

use std::collections::BTreeSet;

use rswarm_api::pb;
use rswarm_types::network::Network;
use rswarm_types::spec::{STACK_LABEL, add_compose_labels};

use crate::daemon::Daemon;

impl Daemon {
    /// Gives the networks of projects the labels by which scripts find them. Never store them.
    pub async fn label_networks(&self, networks: &mut [Network]) {
        let stacks: BTreeSet<&String> = networks.iter().filter_map(|own| own.spec.labels.get(STACK_LABEL)).collect();
        if stacks.is_empty() {
            return;
        }
        let request = pb::LookupRequest { stacks: stacks.into_iter().cloned().collect(), ..Default::default() };
        // A caller who may not ask the node still gets the networks.
        let reply = self.node(request, |mut c, r| async move { c.look_up(r).await }).await.unwrap_or_default();
        let projects = reply.projects.into_iter().collect();
        for Network { spec, .. } in networks {
            add_compose_labels("network", &spec.name, &mut spec.labels, &projects);
        }
    }
}
