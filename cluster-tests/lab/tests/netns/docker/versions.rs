//! The oldest and the newest of Docker's clients.

use rswarm_lab::cluster::{BUSYBOX, Cluster, words};
use rswarm_lab::docker::{cli, newest_cli};

/// Commands, each with a part of its output.
const WORK: &[(&str, &str)] = &[
    ("info", "Swarm: active"),
    ("node update --label-add a=b m1", "m1"),
    ("node ls", "Leader"),
    ("network create --driver overlay --attachable back", ""),
    ("secret create key /etc/hosts", ""),
    ("service create -d --no-resolve-image --name web --network back --replicas 0 -e ROUND=1 IMAGE sleep 99", ""),
    ("service update -d --no-resolve-image --env-add ROUND=2 --secret-add key web", "web"),
    ("service inspect --pretty web", "ROUND=2"),
    ("service rollback -d web", "web"),
    ("service inspect --pretty web", "ROUND=1"),
    ("service scale -d web=0", "scaled to 0"),
    ("service ls", "0/0"),
    ("run -d --name box -p 8080:80 -v kept:/kept IMAGE sleep 99", ""),
    ("exec box sh -c 'echo four > /kept/file; echo done'", "done"),
    ("ps", "8080->80"),
    ("inspect --format {{.State.Status}} box", "running"),
    ("stats --no-stream box", "box"),
    ("events --since 0 --until 0s --filter container=box", "container start"),
    ("images", "busybox"),
    ("image inspect --format {{.Os}} IMAGE", "linux"),
    ("system df --format '{{.Type}} {{.TotalCount}} {{.Active}} {{.Reclaimable}}'", "Local Volumes 1 1 0B (0%)"),
    ("system df --verbose", "kept"),
    ("network inspect back", "overlay"),
    ("rm --force box", "box"),
    ("volume rm kept", "kept"),
    ("service rm web", "web"),
    ("secret rm key", "key"),
    ("network rm back", "back"),
];

#[test]
fn the_oldest_and_the_newest_client_do_the_daily_work() {
    for client in [cli().unwrap(), newest_cli().unwrap()] {
        let cluster = Cluster::new(1, 0);
        for (line, wanted) in WORK {
            let line = format!("'{client}' --host unix:///run/rswarm/docker.sock {}", line.replace("IMAGE", BUSYBOX));
            let words = words(&line);
            let output = cluster.manager().exec(&words.iter().map(String::as_str).collect::<Vec<_>>());
            let text = output.unwrap().text().unwrap();
            assert!(text.contains(wanted), "{line}: {text}");
        }
    }
}
