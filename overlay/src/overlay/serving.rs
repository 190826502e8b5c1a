//! Configures netd: names, published ports and tunnels.

use std::collections::BTreeSet;

use imbl::OrdSet;
use rswarm_types::Table;
use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedService, AssignedTask, NodeOrders};
use tokio::sync::OwnedMutexGuard;

use super::{Converged, Overlay, OverlayError, State, blocking};
use crate::desired::Subject;
use crate::net::around::has_address;
use crate::ports;
use crate::shell::Round;
use rswarm_netd::PublishedPort;
use rswarm_netd::Reply;
use rswarm_netd::owners::Binder;

/// Maximum number of attempts to find a free number for a port in host mode.
const PORT_ATTEMPTS: usize = 8;

/// Input for the plan of published ports.
#[derive(PartialEq)]
pub(super) struct PortBasis {
    node: NodeOrders,
    services: Table<AssignedService>,
    tasks: Table<AssignedTask>,
    sandboxes: BTreeSet<TaskId>,
}

impl State {
    /// Plans the published ports, unless the input is unchanged. Ports in `refused` are in use by other programs.
    fn plan_ports(&mut self, refused: &BTreeSet<PublishedPort>) {
        let orders = &self.shell.assignments;
        let basis = PortBasis {
            node: orders.node.clone(),
            services: orders.services.clone(),
            tasks: orders.tasks.clone(),
            sandboxes: self.shell.sandboxes.clone(),
        };
        let is_planned = refused.is_empty() && self.plan.problems.is_empty() && self.planned.as_ref() == Some(&basis);
        // Store the input even if it is equal, because comparing it with the next one is faster if they share rows.
        self.planned = Some(basis);
        if is_planned {
            return;
        }
        let mut given = self.shell.facts.as_ref().map(|f| f.host_ports.clone()).unwrap_or_default();
        given.extend(std::mem::take(&mut self.plan.host_ports));
        self.plan = ports::plan(orders, &self.shell.tasks(), &given, refused, has_address);
    }
}

impl Overlay {
    /// Configures netd and then the parts of the kernel that depend on it. Also returns the total number of steps in
    /// both rounds.
    pub(super) async fn finish(
        &self,
        mut state: OwnedMutexGuard<State>,
        first: Round,
    ) -> Result<(Converged, usize), OverlayError> {
        let mut refused = BTreeSet::new();
        let mut reply = Reply::default();
        for _ in 0..PORT_ATTEMPTS {
            state.plan_ports(&refused);
            reply = self.serve(&mut state).await?;
            let before = refused.len();
            refused.extend(reply.refused.iter().map(|r| r.port).filter(|port| state.plan.is_chosen(*port)));
            if refused.len() == before {
                break;
            }
        }
        for refused in &reply.refused {
            state.plan.refuse(refused.port, refused.problem.clone());
        }
        let (state, round) = blocking(state, move |state| {
            let is_news = state.shell.take_reply(&reply, &state.plan.published, &state.plan.host_ports);
            let mut round = if is_news || !first.failures.is_empty() {
                let second = state.shell.converge()?;
                Round { steps: first.steps + second.steps, ..second }
            } else {
                first
            };
            let failures = reply.failures.iter();
            let failures = failures.map(|f| (Subject::Task(f.task), format!("DNS: {}", f.problem)));
            round.failures.extend(failures);
            Ok(round)
        })
        .await?;
        let (mut state, mut round) = (state, round);
        // Devices that were created above can only now be connected to netd, so the tunnels may have changed.
        let tunnels = state.shell.tunnels();
        if state.served.as_ref().is_none_or(|(table, _)| table.tunnels != tunnels) {
            self.serve(&mut state).await?;
        }
        let lost = state.served.iter().flat_map(|(_, reply)| &reply.network_failures);
        round.failures.extend(lost.map(|f| (Subject::Network(f.network), format!("tunnel: {}", f.problem))));
        let left = state.shell.haste.end();
        if left.is_none() {
            state.shell.remove_unused_hooks();
        }
        self.note_path(&state.shell);
        // Remaining steps that are not urgent wait until they are due.
        let is_whole = state.plan.problems.is_empty()
            && round.failures.is_empty()
            && state.served.iter().all(|(_, reply)| reply.shared.is_empty());
        if is_whole && left.is_none_or(|pause| !pause.is_zero()) {
            state.settled = Some((state.shell.assignments.clone(), state.shell.sandboxes.clone()));
        }
        let converged = Converged {
            index: state.shell.assignments.log_id.index,
            port_problems: state.plan.problems.clone(),
            failures: round.failures,
            sandboxes: state.shell.made(),
            left,
        };
        Ok((converged, round.steps))
    }

    /// Configures netd, without the ports that are left to other programs. The reply lists those as refused.
    async fn serve(&self, state: &mut OwnedMutexGuard<State>) -> Result<Reply, OverlayError> {
        let (owners, mut published) = (&self.inner.port_owners, state.plan.published.clone());
        let left = owners.claim(&published).await;
        for refused in &left {
            published.remove(&refused.port);
        }
        let mut reply = self.load(state, published.clone()).await?;
        let shared = reply.shared.iter().map(|port| port.on_loopback());
        let missed: Vec<_> = reply.refused.iter().map(|refused| refused.port).chain(shared).collect();
        owners.note(Binder::Netd, published, &missed);
        reply.refused.extend(left);
        Ok(reply)
    }

    /// Sends the current table to netd, unless it already has it.
    async fn load(
        &self,
        state: &mut OwnedMutexGuard<State>,
        published: OrdSet<PublishedPort>,
    ) -> Result<Reply, OverlayError> {
        let State { shell, names, .. } = &mut **state;
        let made = shell.made_tasks();
        let (netns, number) = (|task| shell.pin(task), |task| shell.number(task));
        let mut table = names.follow(&shell.assignments, shell.planner.names(), &made, published, netns, number);
        table.tunnels = shell.tunnels();
        table.relay = crate::tunnel_plan::relay(&shell.assignments, &shell.tunnel_keys);
        if let Some((served, reply)) = &state.served {
            table.version = served.version;
            let is_whole = reply.failures.is_empty()
                && reply.tunnel_problem.is_none()
                && reply.network_failures.is_empty()
                && reply.refused.is_empty()
                && reply.shared.is_empty();
            if *served == table && is_whole {
                return Ok(reply.clone());
            }
        }
        state.version += 1;
        table.version = state.version;
        state.served = None;
        let reply = self.inner.netd.load(&table).await?;
        state.served = Some((table, reply.clone()));
        Ok(reply)
    }
}
