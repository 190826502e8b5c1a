//! Managers die and come back while containers keep running.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, Node, must, refused, rswarm, start};
use rswarm_lab::until;

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
/// Maximum time for an election and the following recovery.
const DEADLINE: Duration = Duration::from_secs(60);

#[test]
fn a_killed_leader_costs_no_write_and_no_container_and_catches_up_when_it_is_back() {
    let cluster = Cluster::new(3, 2);
    cluster
        .create(&format!("--name web --replicas 4 --publish 8080:80 --constraint node.role==worker {BUSYBOX} {HTTPD}"));
    let before = cluster.processes("httpd");
    assert_eq!(before.len(), 4);
    let leader = cluster.leader().unwrap();
    let others: Vec<&str> = MANAGERS.into_iter().filter(|name| *name != leader).collect();
    cluster.host(&leader).sigkill_daemon().unwrap();
    // The next command waits for the new leader instead of failing.
    must(cluster.host(others[0]), "service update --label-add round=1 --detach web");
    must(
        cluster.host(others[1]),
        &format!("service create --name late --constraint node.role==worker {BUSYBOX} sleep 100000"),
    );
    let next = cluster.leader().unwrap();
    assert_ne!(next, leader);
    let has_noticed = |name: &&str| {
        std::fs::read_to_string(cluster.host(name).log("daemon")).unwrap().contains("the leader's daemon has stopped")
    };
    cluster.until("a manager notices the closed port of the leader", || others.iter().any(has_noticed));
    cluster.until("the old leader is Down", || cluster.is_down(&leader));
    assert_eq!(cluster.node(&leader).unwrap().manager, "Unreachable");
    assert_eq!(cluster.processes("httpd"), before, "no container was restarted");
    for host in others.iter().copied().chain(["w1", "w2"]) {
        cluster.until(&format!("{host} answers"), || cluster.visit(host, 8080, "").is_some());
    }

    // A follower dies too. Without a majority, nothing can be changed, but containers keep running. Changes work again
    // after one manager has returned.
    let follower = *others.iter().find(|name| **name != next).unwrap();
    cluster.host(follower).sigkill_daemon().unwrap();
    // The leader may accept changes before it notices that the majority is lost. These must fail too.
    let left = cluster.host(&next);
    std::thread::scope(|scope| {
        let lines = ["network create --driver overlay alone", "service update --label-add round=2 --detach web"];
        let asked = lines.map(|line| scope.spawn(move || (line, rswarm(left, line))));
        for (line, alone) in asked.map(|asked| asked.join().unwrap()) {
            let code = alone.status.code();
            assert!(code == Some(5) || code == Some(6), "{line}: {code:?} {}{}", alone.stdout, alone.stderr);
            assert!(alone.stderr.contains("2 of 3 managers do not answer"), "{line}: {}", alone.stderr);
        }
    });
    assert_eq!(cluster.processes("httpd"), before);
    assert!(cluster.visit("w1", 8080, "").is_some());
    cluster.host(&leader).restart().unwrap();
    until("there is a leader again", DEADLINE, || {
        rswarm(cluster.host(&next), "service update --label-add round=3 --detach web").is_success()
    })
    .unwrap();
    cluster.host(follower).restart().unwrap();
    cluster.until("all are back", || {
        MANAGERS.iter().all(|name| {
            cluster
                .node(name)
                .is_some_and(|n| n.status == "Ready" && (n.manager == "Reachable" || n.manager == "Leader"))
        })
    });
    // The manager that was away the longest has received all changes.
    let labels = must(cluster.host(&leader), "service inspect --format '{{json .Spec.Labels}}' web");
    assert!(labels.contains("\"round\":\"3\""), "{labels}");
    assert_eq!(must(cluster.host(&leader), "service ls --format '{{.Name}} {{.Replicas}}'"), "late 1/1\nweb 4/4\n");
    assert_eq!(cluster.processes("httpd"), before, "no container was restarted");
    assert_eq!(cluster.tasks("web").len(), 4, "no task was replaced");

    // This manager can become the leader again if the others stop one after the other.
    for name in others {
        cluster.host(name).sigkill_daemon().unwrap();
        cluster.until("writes are accepted", || {
            rswarm(cluster.host(&leader), &format!("service update --label-add gone={name} --detach web")).is_success()
        });
        cluster.host(name).restart().unwrap();
        cluster.until(&format!("{name} is back"), || cluster.node(name).is_some_and(|n| n.manager == "Reachable"));
    }
    assert_eq!(cluster.processes("httpd"), before);
}

#[test]
fn a_partitioned_or_paused_leader_steps_down_and_rejoins_as_a_follower() {
    let cluster = Cluster::new(3, 0);
    cluster.create(&format!("--name web --replicas 3 {BUSYBOX} {HTTPD}"));
    let before = cluster.processes("httpd");
    let first = cluster.leader().unwrap();
    let others: Vec<&str> = MANAGERS.into_iter().filter(|name| *name != first).collect();
    let kept: Vec<_> = before.iter().filter(|(host, _)| *host != first).cloned().collect();
    for other in &others {
        cluster.lab.cut(&first, other).unwrap();
    }
    until("the others have a leader", DEADLINE, || {
        cluster.nodes_as_seen_by(others[0]).iter().any(|n| n.manager == "Leader" && n.name != first)
    })
    .unwrap();
    must(cluster.host(others[0]), "service update --label-add side=many --detach web");
    let cut_off = rswarm(cluster.host(&first), "service update --label-add side=one --detach web");
    assert!(!cut_off.is_success(), "without a majority nothing is written");
    // Wait until lost tasks are replaced. Tasks that are wrongly considered lost would also be replaced in this time.
    until("the one cut off is Down", DEADLINE, || {
        cluster.nodes_as_seen_by(others[0]).iter().any(|n| n.name == first && n.status == "Down")
    })
    .unwrap();
    std::thread::sleep(Duration::from_secs(2));
    cluster.lab.heal().unwrap();
    until("the first leader follows", DEADLINE, || {
        let nodes = cluster.nodes_as_seen_by(&first);
        nodes.iter().any(|n| n.name == first && n.manager == "Reachable" && n.status == "Ready")
    })
    .unwrap();
    let labels = must(cluster.host(&first), "service inspect --format '{{json .Spec.Labels}}' web");
    assert!(labels.contains("\"side\":\"many\""), "{labels}");
    cluster.await_running("web", 3);
    let after = cluster.processes("httpd");
    assert!(kept.iter().all(|process| after.contains(process)), "who was in touch kept its containers");

    let leader = cluster.nodes_as_seen_by(&first).into_iter().find(|n| n.manager == "Leader").unwrap().name;
    cluster.host(&leader).pause().unwrap();
    let awake = MANAGERS.into_iter().find(|name| *name != leader).unwrap();
    must(cluster.host(awake), "service update --label-add side=awake --detach web");
    cluster.host(&leader).resume().unwrap();
    let labels = must(cluster.host(&leader), "service inspect --format '{{json .Spec.Labels}}' web");
    assert!(labels.contains("\"side\":\"awake\""), "a read on one that slept sees what was written: {labels}");
    cluster.await_running("web", 3);
    a_manager_that_does_not_reach_the_leader_asks_another_one(&cluster);
    a_manager_moves_to_another_address(&cluster);
}

fn a_manager_that_does_not_reach_the_leader_asks_another_one(cluster: &Cluster) {
    let leader = cluster.nodes_as_seen_by("m1").into_iter().find(|n| n.manager == "Leader").unwrap().name;
    let apart = MANAGERS.into_iter().find(|name| *name != leader).unwrap();
    cluster.lab.cut(&leader, apart).unwrap();
    let host = cluster.host(apart);
    cluster.until("its people reach the cluster all the same", || {
        rswarm(host, "service update --label-add way=around --detach web").is_success()
    });
    refused(host, "init --force-new-cluster").says(4, &["there is nothing to force"]);
    cluster.lab.heal().unwrap();
    await_managers(cluster, apart, &MANAGERS);
}

fn a_manager_moves_to_another_address(cluster: &Cluster) {
    cluster.create(&format!("--name far --publish 8080:80 --constraint node.hostname==m3 {BUSYBOX} {HTTPD}"));
    let m3 = cluster.host("m3");
    let given = m3.address();
    let other = format!("{}.103", given.rsplit_once('.').unwrap().0);

    // A user has set the advertised address of this node. The node therefore does not change it, but says how to set
    // the new one.
    let script = format!("ip address del {given}/24 dev eth0 && ip address add {other}/24 dev eth0");
    m3.exec(&["sh", "-c", &script]).unwrap().text().unwrap();
    cluster.until("it says what to do", || {
        let text = rswarm(m3, "info").stdout;
        text.contains(&format!("others know this node by {given}")) && text.contains("advertise-addr = ")
    });
    m3.sigkill_daemon().unwrap();
    m3.start_daemon(&["--advertise-addr", "eth0"]).unwrap();
    cluster.until("it is a manager at the other address", || {
        let own = rswarm(m3, "info --format '{{.Swarm.NodeAddr}}'").stdout;
        let seen = cluster.nodes_as_seen_by("m1");
        let is_manager = |n: &Node| n.name == "m3" && (n.manager == "Reachable" || n.manager == "Leader");
        own.contains(&other) && seen.iter().any(is_manager)
    });
    must(m3, "service update --detach --label-add moved=yes web");
    cluster.until("frames find it", || cluster.visit("m1", 8080, "").is_some());
}

/// Joins a host, which is in no cluster, as a manager.
#[track_caller]
fn join_as_manager(cluster: &Cluster, host: &str, by: &str) {
    let token = must(cluster.host(by), "join-token --quiet manager");
    must(cluster.host(host), &format!("join --token {} {}:2377", token.trim(), cluster.host(by).address()));
}

/// Waits until exactly these nodes are managers, and all of them are reachable.
#[track_caller]
fn await_managers(cluster: &Cluster, by: &str, wanted: &[&str]) {
    cluster.until(&format!("{wanted:?} are the managers"), || {
        let nodes = cluster.nodes_as_seen_by(by);
        let in_touch = |n: &&Node| n.manager == "Leader" || n.manager == "Reachable";
        let managers: BTreeSet<&str> = nodes.iter().filter(in_touch).map(|n| n.name.as_str()).collect();
        managers == wanted.iter().copied().collect()
            && nodes.iter().filter(|n| !n.manager.is_empty()).count() == wanted.len()
    });
}

#[test]
fn managers_are_lost_replaced_promoted_and_demoted_in_every_order() {
    let cluster = Cluster::new(3, 2);
    let write = |by: &str, text: &str| must(cluster.host(by), &format!("node update --label-add said={text} w2"));
    for n in 0..300 {
        write("m1", &n.to_string());
    }
    // Make the newest manager the leader, because it is the last one to learn about new members.
    while let Some(leader) = cluster.leader().filter(|leader| leader != "m3") {
        cluster.host(&leader).sigkill_daemon().unwrap();
        cluster.until("another one leads", || cluster.leader().is_some_and(|next| next != leader));
        cluster.host(&leader).restart().unwrap();
        await_managers(&cluster, "m3", &MANAGERS);
    }

    // A dead manager is replaced.
    cluster.host("m1").power_off().unwrap();
    must(cluster.host("w1"), "leave");
    must(cluster.host("m3"), "node rm --force w1");
    join_as_manager(&cluster, "w1", "m3");
    write("w1", "joined");
    // Like `docker node demote`, this command does not wait, so the removal must.
    must(cluster.host("m3"), "node update --role worker m1");
    must(cluster.host("m3"), "node rm --force m1");
    await_managers(&cluster, "m3", &["m2", "m3", "w1"]);
    // The new manager has a vote, so another one may be lost.
    cluster.host("m2").sigkill_daemon().unwrap();
    write("w1", "without-m2");
    cluster.host("m2").restart().unwrap();

    // Replace all managers, then promote two of the old ones again.
    must(cluster.host("m3"), "node promote w2");
    must(cluster.host("w2"), "node demote m2 m3 w1");
    await_managers(&cluster, "w2", &["w2"]);
    must(cluster.host("w2"), "node promote m2 m3");
    await_managers(&cluster, "w2", &["w2", "m2", "m3"]);

    // A demotion that would cost the majority waits. A promotion that restores the majority is possible.
    cluster.host("m2").power_off().unwrap();
    must(cluster.host("w2"), "node demote m3");
    must(cluster.host("w2"), "node promote w1");
    cluster.until("the demotion follows", || {
        cluster.nodes_as_seen_by("w2").iter().any(|n| n.name == "m3" && n.manager.is_empty())
    });
    write("w1", "promoted");

    // A manager that leaves is demoted first, because the other managers then have a majority without it.
    cluster.host("m2").power_on().unwrap();
    start(cluster.host("m2")).unwrap();
    await_managers(&cluster, "w2", &["w2", "w1", "m2"]);
    must(cluster.host("w1"), "leave --force");
    await_managers(&cluster, "w2", &["w2", "m2"]);
    write("m2", "left");

    // A manager that was removed while it was off is refused, and can join again as a new node.
    cluster.host("m1").power_on().unwrap();
    start(cluster.host("m1")).unwrap();
    // m1 still has a very old state, from which it must not create a new cluster.
    refused(cluster.host("m1"), "init --force-new-cluster").says(4, &["rswarm"]);
    cluster.until("the removed one knows it", || {
        rswarm(cluster.host("m1"), "node ls").stderr.contains("removed from the cluster")
    });
    let log = std::fs::read_to_string(cluster.host("m1").log("daemon")).unwrap();
    assert!(
        !log.contains("manager tasks still running after the stop timeout"),
        "who asks a manager that stops is answered: {log}"
    );
    must(cluster.host("m1"), "leave --force");
    join_as_manager(&cluster, "m1", "m2");
    cluster.until("all see three managers", || {
        cluster.nodes_as_seen_by("m1").iter().filter(|n| n.manager == "Leader" || n.manager == "Reachable").count() == 3
    });
}
