//! Services that scale automatically. Steps down take minutes, so the simulator tests them.

use rswarm_lab::cluster::{Cluster, must, refused};

use super::{backend, curl, has, shows, step};

pub fn steps(cluster: &Cluster) {
    step(cluster, "scaling", follows_requests);
}

fn follows_requests(cluster: &Cluster) {
    let manager = cluster.manager();
    refused(manager, "service create --name busy --autoscale max=3,requests=1 busybox").says(2, &["a domain"]);
    let scaling = "--autoscale max=3,requests=1 --domain busy.test:80,tls=off";
    cluster.run(&format!("service create --detach --name busy {scaling} {}", backend()));
    cluster.await_running("busy", 1);
    cluster.until("the requests have added two tasks", || {
        for node in ["m1", "m2", "m3", "m1", "m2", "m3"] {
            curl(cluster, node, "http://busy.test/", &[]);
        }
        cluster.running("busy").len() == 3
    });
    // Two of the managers must ask the leader.
    for node in ["m1", "m2", "m3"] {
        let text = must(cluster.host(node), "service ps --explain busy");
        has(&text, &["busy scales from 1 to 3 tasks, and ", "of 1 requests per second and task", "ago, from 1 to "]);
        assert!(text.contains("and stays at") || text.contains("and goes to"), "{text}");
    }

    refused(manager, "service scale busy=1").says(2, &["scales automatically from 1 to 3 tasks"]);
    cluster.run("service update --detach --label-add colour=red busy");
    cluster.run("service rollback --detach busy");
    shows(cluster, "service ls --filter name=busy", &["3/3"]);

    cluster.run("service update --detach --autoscale 'max=4,at=* * * * *:4' busy");
    cluster.await_running("busy", 4);
    shows(cluster, "service ps --explain busy", &["from 3 to 4: the schedule sets a minimum of 4"]);
    cluster.run("service update --detach --autoscale none --replicas 1 busy");
    cluster.await_running("busy", 1);
    cluster.run("service rm busy");
}
