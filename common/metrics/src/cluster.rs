//! Metrics of a cluster and of the node's place in it, with SwarmKit's names where it has them.

use crate::recorded::write_decisions;
use crate::text::{Labels, Text};
use crate::volume::{Backups, ManagedVolume, write_cluster_backups, write_volumes};

/// This node's ids, and its role in the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Member {
    pub cluster: String,
    pub node: String,
    pub hostname: String,
    /// Whether this manager is the leader. `None`: the node is a worker.
    pub leads: Option<bool>,
    /// Time at which the node's certificate expires, in seconds since 1970.
    pub certificate_end_s: f64,
}

/// Numbers of objects in a cluster, as its leader knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// By state. States without nodes are included.
    pub nodes: Vec<(String, usize)>,
    /// By state, including ended tasks that the cluster still remembers. States without tasks are included.
    pub tasks: Vec<(String, usize)>,
    pub networks: usize,
    pub secrets: usize,
    pub configs: usize,
    pub managers_reachable: usize,
    pub managers_unreachable: usize,
    pub services: Vec<ServiceTasks>,
    pub volumes: Vec<ManagedVolume>,
    /// Backups of the cluster itself, by backup target.
    pub backups: Vec<(String, Backups)>,
    /// Name and end of each certificate of the edge, in seconds since 1970.
    pub certificates: Vec<(String, u64)>,
}

/// Tasks of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceTasks {
    pub name: String,
    /// Number of tasks that are running on nodes that are up, and should run.
    pub running: u64,
    /// Number of tasks that should run. `None`: the service is a job, whose tasks end, or it is being removed.
    pub desired: Option<u64>,
    /// `None`: the service's tasks are not expected to end.
    pub last_runs: Option<LastRuns>,
}

/// Results of a job, or of another service whose tasks run to an end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastRuns {
    /// Time of the last success and of the last failure, in seconds since 1970. `None`: there was none.
    pub succeeded_s: Option<u64>,
    pub failed_s: Option<u64>,
    /// Whether a task has failed, and no later task of its slot has succeeded.
    pub is_failed: bool,
}

/// Writes the node's ids, its role and the expiry of its certificate. Like SwarmKit's metrics, these do not contain the
/// host name. The leader passes the cluster, because the certificates of its domains belong to the same metric.
pub fn write_member(text: &mut Text, member: &Member, cluster: Option<&Cluster>) {
    let info = Labels::new(&[("node_id", &member.node), ("swarm_id", &member.cluster)]);
    text.gauge("swarm_node_info", "Ids of this node and its cluster").add(&info, 1.0);
    let is_manager = f64::from(u8::from(member.leads.is_some()));
    text.gauge("swarm_node_manager", "1 if this node is a manager, and 0 if it is a worker").set(is_manager);
    let leads = member.leads.map(|leads| f64::from(u8::from(leads)));
    text.gauge("swarm_manager_leader", "1 if this manager is the leader, and 0 otherwise").set(leads);
    let help = "End of the certificate of this node and of each domain, as Unix time";
    let mut ends = text.gauge("rswarm_certificate_expiry_seconds", help);
    ends.add(&Labels::new(&[("name", "node")]), member.certificate_end_s);
    for (name, end_s) in cluster.into_iter().flat_map(|cluster| &cluster.certificates) {
        ends.add(&Labels::new(&[("kind", "domain"), ("name", name)]), *end_s as f64);
    }
    if leads.is_some() {
        write_decisions(text);
    }
}

/// Writes the numbers of objects. Only the leader does this, so that sums over all nodes are correct.
pub fn write_cluster(text: &mut Text, cluster: &Cluster) {
    let states = |text: &mut Text, name: &str, help: &str, counts: &[(String, usize)]| {
        let mut metric = text.gauge(name, help);
        counts.iter().for_each(|(state, count)| metric.add(&Labels::new(&[("state", state)]), *count as f64));
    };
    states(text, "swarm_manager_nodes", "Number of nodes in each state", &cluster.nodes);
    states(text, "swarm_manager_tasks_total", "Number of tasks in each state, including ended ones", &cluster.tasks);
    for (name, help, count) in [
        ("swarm_manager_services_total", "Number of services", cluster.services.len()),
        ("swarm_manager_networks_total", "Number of networks", cluster.networks),
        ("swarm_manager_secrets_total", "Number of secrets", cluster.secrets),
        ("swarm_manager_configs_total", "Number of configs", cluster.configs),
    ] {
        text.gauge(name, help).set(count as f64);
    }
    let managers = [("reachable", cluster.managers_reachable), ("unreachable", cluster.managers_unreachable)];
    let managers = managers.map(|(state, count)| (state.to_owned(), count));
    states(text, "rswarm_managers", "Number of managers that the leader can reach, or cannot", &managers);
    let mut running = text.gauge("rswarm_service_tasks", "Number of running tasks of each service");
    for service in &cluster.services {
        running.add(&Labels::new(&[("service", &service.name), ("state", "running")]), service.running as f64);
    }
    let mut desired = text.gauge("rswarm_service_desired", "Number of tasks of each service that should run");
    for service in &cluster.services {
        desired.add(&Labels::new(&[("service", &service.name)]), service.desired.map(|count| count as f64));
    }
    let mut of_jobs = |name: &str, help: &str, value: fn(LastRuns) -> Option<u64>| {
        let mut metric = text.gauge(name, help);
        for service in &cluster.services {
            let value = service.last_runs.and_then(value);
            metric.add(&Labels::new(&[("service", &service.name)]), value.map(|value| value as f64));
        }
    };
    let help = "End of the last successful run of each job, as Unix time";
    of_jobs("rswarm_job_last_success_timestamp_seconds", help, |runs| runs.succeeded_s);
    let help = "End of the last failed task of each job, as Unix time";
    of_jobs("rswarm_job_last_failure_timestamp_seconds", help, |runs| runs.failed_s);
    let help = "1 if a job has failed and has not succeeded since, and 0 otherwise";
    of_jobs("rswarm_job_failed", help, |runs| Some(runs.is_failed.into()));
    write_volumes(text, &cluster.volumes);
    write_cluster_backups(text, &cluster.backups);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(write: impl FnOnce(&mut Text)) -> String {
        let mut text = Text::default();
        write(&mut text);
        text.finish()
    }

    #[test]
    fn a_worker_exports_no_orchestration_metrics() {
        let member = Member { cluster: "c".into(), node: "n".into(), ..Member::default() };
        let worker = written(|text| write_member(text, &member, None));
        assert!(worker.contains("\nswarm_node_info{node_id=\"n\",swarm_id=\"c\"} 1\n"), "{worker}");
        assert!(worker.contains("\nswarm_node_manager 0\n") && !worker.contains("leader"), "{worker}");
        assert!(!worker.contains("swarm_raft"), "{worker}");
        let cluster = Cluster { certificates: vec![("a.org".into(), 7)], ..Cluster::default() };
        let leader = written(|text| write_member(text, &member, Some(&cluster)));
        assert!(leader.contains("\nrswarm_certificate_expiry_seconds{kind=\"domain\",name=\"a.org\"} 7\n"), "{leader}");
        let manager = written(|text| write_member(text, &Member { leads: Some(false), ..member }, None));
        assert!(manager.contains("\nswarm_manager_leader 0\n") && manager.contains("swarm_raft"), "{manager}");
    }

    #[test]
    fn a_service_without_running_tasks_reports_zero_and_a_job_has_no_desired_count() {
        let last_runs = Some(LastRuns { succeeded_s: None, failed_s: Some(7), is_failed: true });
        let services = vec![
            ServiceTasks { name: "web".into(), running: 0, desired: Some(2), last_runs: None },
            ServiceTasks { name: "backup".into(), running: 1, desired: None, last_runs },
        ];
        let text = written(|text| write_cluster(text, &Cluster { services, ..Cluster::default() }));
        let samples = text.lines().filter(|line| line.starts_with("rswarm_service") || line.starts_with("rswarm_job"));
        assert_eq!(
            samples.collect::<Vec<_>>(),
            [
                "rswarm_service_tasks{service=\"web\",state=\"running\"} 0",
                "rswarm_service_tasks{service=\"backup\",state=\"running\"} 1",
                "rswarm_service_desired{service=\"web\"} 2",
                "rswarm_job_last_failure_timestamp_seconds{service=\"backup\"} 7",
                "rswarm_job_failed{service=\"backup\"} 1",
            ]
        );
        assert!(text.contains("\nswarm_manager_services_total 2\n"), "{text}");
    }
}
