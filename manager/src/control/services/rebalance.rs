//! API call that moves tasks away from crowded nodes.

use std::collections::BTreeSet;

use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::command::{Body, Change};
use rswarm_types::service::Rebalance;
use rswarm_types::sort::CollectExt;
use rswarm_types::{NodeId, ServiceId, TimestampMs};
use tonic::{Request, Status};

use crate::control::{ControlService, found};
use rswarm_reconcile::orchestrate::rebalance::{self, Move};

impl ControlService {
    pub(in crate::control) async fn rebalance(
        &self,
        request: Request<pb::RebalanceRequest>,
    ) -> Result<pb::RebalancePlan, Status> {
        let ask = match request.get_ref().is_dry_run {
            true => {
                self.permit(&request, "RebalanceServices")?;
                None
            }
            false => Some(self.ask("RebalanceServices", &request)?),
        };
        let state = self.read().await?.state;
        let now = self.core.consensus.now();
        let plan = plan(&state, &request.into_inner().services, now)?;
        if let Some(ask) = ask.filter(|_| !plan.services.is_empty()) {
            let services = plan.services.clone();
            let begin = |state: &State| {
                let begun = services.iter().filter_map(|name| state.find_service(name).ok());
                let changes = begun.map(|service| Change::SetRebalance {
                    service: service.id,
                    version: service.meta.version,
                    rebalance: Rebalance { started: now, ..Rebalance::default() },
                });
                Ok(Body::Reconcile(changes.collect()))
            };
            self.change(ask, begin).await?;
        }
        Ok(plan)
    }
}

/// Returns the tasks to move, and the services that do not change. If `names` is empty, all services are considered.
fn plan(state: &State, names: &[String], now: TimestampMs) -> Result<pb::RebalancePlan, Status> {
    let named = names.iter().map(|name| found(state, state.find_service(name)).map(|service| service.id));
    let mut services: Vec<ServiceId> = named.collect::<Result<_, _>>()?;
    if names.is_empty() {
        services.extend(state.services().filter(|service| !service.removing).map(|service| service.id));
    }
    let moves = rebalance::plan(state, &services, now);
    let moved: BTreeSet<ServiceId> = moves.iter().map(|one| one.task.service).collect_tree();
    let stays = services.iter().filter(|id| !moved.contains(id)).filter_map(|id| state.service(*id));
    let stays = stays.map(|service| pb::RebalanceStay {
        service: service.spec.name.clone(),
        reason: rebalance::reason_to_stay(state, service).into(),
    });
    let node = |id: NodeId| state.node(id).map_or_else(|| id.short(), |node| node.display_name());
    let told = |Move { task, from, to }: &Move| pb::RebalanceMove {
        task: task.short_name(),
        from: node(*from),
        to: node(*to),
    };
    Ok(pb::RebalancePlan {
        moves: moves.iter().map(told).collect(),
        stays: stays.collect(),
        services: moved.iter().map(ToString::to_string).collect(),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::{StackChange, StackService};
    use rswarm_types::site::SiteChange;
    use rswarm_types::spec::{COMPOSE_LABEL, STACK_LABEL, UpdateConfig, UpdateOrder};
    use rswarm_types::task_state::{DesiredState, TaskState};

    use super::*;
    use crate::harness::{Fate, Lab, database, global, replicated};

    fn ask(lab: &mut Lab, names: &[&str]) -> pb::RebalancePlan {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let plan = plan(&lab.state, &names, TimestampMs(lab.now)).expect("the services exist");
        for id in &plan.services {
            let service = lab.state.find_service(id).expect("it is there").clone();
            let rebalance = Rebalance { started: TimestampMs(lab.now), ..Rebalance::default() };
            let change = Change::SetRebalance { service: service.id, version: service.meta.version, rebalance };
            lab.run(Body::Reconcile(vec![change])).expect("never refused");
        }
        plan
    }

    fn over(lab: &Lab, id: ServiceId) -> Option<(u64, String)> {
        let rebalance = lab.service(id).rebalance.clone()?;
        rebalance.is_over.then_some((rebalance.moved, rebalance.message))
    }

    #[test]
    fn tasks_move_to_a_new_node_in_update_order() {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            let mut lab = Lab::new(2);
            let mut spec = replicated("web", 6);
            let delay = Duration::from_secs(5);
            spec.update = Some(UpdateConfig { order, delay, ..UpdateConfig::default() });
            let web = lab.create(50, spec);
            lab.settle();
            lab.join(9);
            lab.settle();
            assert_eq!(lab.running_nodes(web), [2, 2, 2, 3, 3, 3]);
            let before: Vec<_> = lab.running(web).iter().map(|task| task.id).collect();
            let plan = ask(&mut lab, &["web"]);
            assert_eq!(plan.moves.iter().map(|one| one.to.as_str()).collect::<Vec<_>>(), ["n9", "n9"]);
            let (mut least, mut most, mut moved_at) = (6, 6, Vec::new());
            for _ in 0..3_000 {
                lab.pass();
                lab.agents();
                lab.now += 10;
                let running = lab.state.tasks_of_service(web).filter(|t| t.status.state == TaskState::Running).count();
                (least, most) = (least.min(running), most.max(running));
                if lab.running(web).iter().filter(|task| !before.contains(&task.id)).count() > moved_at.len() {
                    moved_at.push(lab.now);
                }
            }
            assert_eq!(lab.running_nodes(web), [2, 2, 3, 3, 9, 9], "{order}");
            assert_eq!((least, most), if order == UpdateOrder::StopFirst { (5, 6) } else { (6, 7) });
            assert!(moved_at[1] - moved_at[0] >= 5_000, "{moved_at:?}");
            assert_eq!(over(&lab, web), Some((2, String::new())));
            let stopped = lab.tasks(web).into_iter().filter(|task| task.desired == DesiredState::Shutdown);
            assert!(stopped.into_iter().all(|task| task.desired_reason == "moved to a node with fewer tasks"));
            lab.assert_converged();
            assert_eq!(ask(&mut lab, &[]).moves, []);
        }
    }

    #[test]
    fn a_task_that_cannot_move_is_reported_with_the_reason() {
        let mut lab = Lab::new(1);
        let all = [database(2), global("agent"), replicated("web", 1)];
        for (id, spec) in (50..).zip(all) {
            lab.create(id, spec);
        }
        lab.settle();
        lab.join(9);
        lab.settle();
        let plan = ask(&mut lab, &[]);
        let stays: Vec<String> = plan.stays.iter().map(|stay| format!("{}: {}", stay.service, stay.reason)).collect();
        assert_eq!(stays, ["db: its tasks must stay with their data", "agent: it has a task on each node"]);
        assert_eq!(plan.moves.len(), 1, "web leaves db alone");
        assert!(super::plan(&lab.state, &["none".into()], TimestampMs(lab.now)).is_err());
    }

    /// Returns a cluster with several sites, the home of its project, and the project's service.
    fn project_at_home(replicas: u64, port_sites: Vec<String>) -> (Lab, NodeId, ServiceId) {
        let mut lab = Lab::new(1);
        let (home, server, web) = (lab.join(30), lab.join(31), ServiceId(50));
        for (node, site) in [(home, "attic"), (server, "rented")] {
            lab.run(Body::SetSite(SiteChange { node, site: Some(site.into()), ..SiteChange::default() })).unwrap();
        }
        let mut spec = replicated("shop_web", replicas);
        spec.labels.extend([(STACK_LABEL.into(), "shop".into()), (COMPOSE_LABEL.into(), home.to_string())]);
        spec.endpoint.access.sites = port_sites;
        let services = vec![StackService { id: web, spec: spec.into(), auth: Default::default() }];
        let stack = StackChange { name: "shop".into(), services, ..Default::default() };
        lab.run(Body::DeployStack(Box::new(stack))).unwrap();
        lab.settle();
        (lab, home, web)
    }

    #[test]
    fn replicas_whose_ports_are_open_only_at_home_return_by_themselves() {
        for port_sites in [Vec::new(), vec!["attic".to_owned()]] {
            let returns = !port_sites.is_empty();
            let (mut lab, home, web) = project_at_home(2, port_sites);
            lab.lose(home);
            lab.run_for(Duration::from_secs(60));
            lab.connect(home);
            for (seconds, is_due) in [(10, false), (60, returns), (60, false)] {
                lab.run_for(Duration::from_secs(seconds));
                let changes = rebalance::due(&lab.state, TimestampMs(lab.now));
                assert_eq!(changes.len(), usize::from(is_due));
                lab.run(Body::Reconcile(changes)).unwrap();
            }
            assert_eq!(lab.running_nodes(web) == [30, 30], returns);
        }
    }

    #[test]
    fn replicas_that_an_outage_took_from_their_site_move_back() {
        let (mut lab, home, web) = project_at_home(2, Vec::new());

        lab.lose(home);
        lab.run_for(Duration::from_secs(60));
        assert!(ask(&mut lab, &[]).moves.is_empty());
        lab.connect(home);
        lab.run_for(Duration::from_secs(10));
        ask(&mut lab, &["shop_web"]);
        lab.run_for(Duration::from_secs(60));
        assert_eq!(over(&lab, web), Some((2, String::new())));
        assert!(lab.running(web).iter().all(|task| task.node == Some(home)));
        assert!(ask(&mut lab, &[]).moves.is_empty());
    }

    #[test]
    fn rebalancing_stops_when_a_task_fails_on_its_new_node() {
        let mut lab = Lab::new(1);
        let web = lab.create(50, replicated("web", 6));
        lab.settle();
        let new = lab.join(9);
        lab.settle();
        lab.fate = Box::new(move |task| if task.node == Some(new) { Fate::FailsAtOnce } else { Fate::Runs });
        ask(&mut lab, &["web"]);
        lab.run_for(Duration::from_secs(60));
        let (moved, message) = over(&lab, web).expect("it ended");
        assert!(moved == 1 && message.ends_with("failed on its new node"), "{moved} {message}");
        assert!(lab.running(web).len() >= 5);
    }

    #[test]
    fn automatic_rebalancing_is_opt_in_and_limited_per_hour() {
        let mut lab = Lab::new(1);
        let web = lab.create(50, replicated("web", 8));
        lab.settle();
        lab.join(9);
        let hours = |lab: &mut Lab, minutes: u64| {
            for _ in 0..minutes {
                lab.run_for(Duration::from_secs(60));
                let changes = rebalance::due(&lab.state, TimestampMs(lab.now));
                lab.run(Body::Reconcile(changes)).expect("never refused");
            }
            lab.running_nodes(web).into_iter().filter(|node| *node == 9).count()
        };
        assert_eq!(hours(&mut lab, 30), 0, "off, as in Docker");
        let cluster = lab.state.cluster().expect("there is one").clone();
        let spec = rswarm_types::spec::ClusterSpec { moves_per_hour: 3, ..cluster.spec.clone() };
        lab.run(Body::UpdateCluster { version: cluster.meta.version, spec, unlock_key: None }).expect("accepted");
        assert_eq!(hours(&mut lab, 30), 3);
        assert_eq!(hours(&mut lab, 60), 4, "the rest in the next hour, and then it is even");
        lab.assert_converged();
    }
}
