//! A machine that is in no swarm: its containers need no managers, and keep running when the machine joins and leaves a
//! cluster. Also tests the migration from Docker Swarm.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, HTTPD, load, must, refused, rswarm, start};
use rswarm_lab::{Host, Lab, docker, image, page, until};

const PATIENCE: Duration = Duration::from_secs(60);
const MOVING: &str = include_str!("../../../../docs/start/migrate-from-swarm.md");

fn sh(host: &Host, line: &str) -> String {
    host.exec_and_await(&["sh", "-c", line]).unwrap().text().unwrap()
}

#[test]
fn standalone_containers_need_no_swarm_and_survive_join_and_leave() {
    let lab = Lab::builder().hosts(["m1", "w1"]).build().unwrap();
    let (manager, host) = (lab.host("m1"), lab.host("w1"));
    for one in [manager, host] {
        start(one).unwrap();
        load(one, "busybox").unwrap();
    }
    let visit = || {
        let url = format!("http://{}:8080/cgi-bin/hostname", host.address());
        lab.client().exec(&["curl", "--silent", "--fail", "--max-time", "1", &url]).unwrap().is_success()
    };
    must(host, &format!("run -d --name web -p 8080:80 -v kept:/kept {BUSYBOX} {HTTPD}"));
    until("it is visited", PATIENCE, visit).unwrap();
    let before = host.container_processes("httpd");
    assert_eq!(must(host, "exec web cat /etc/hostname").trim().len(), 12);
    must(host, "network create own");
    assert_eq!(must(host, "network ls --format '{{.Name}}'"), "bridge\nhost\nnone\nown\n");
    for network in ["own", "host", "none"] {
        must(host, &format!("run --rm --network {network} {BUSYBOX} true"));
    }
    refused(host, &format!("run --network back {BUSYBOX} true")).says(125, &["network \"back\" not found"]);
    refused(host, "exec nothing true").says(3, &["no such container: nothing"]);
    refused(host, "service ls").says(5, &["not part of a swarm"]);
    // One container that was created but not started, and one that could not start.
    assert_eq!(must(host, &format!("create --name made {BUSYBOX} true")).trim().len(), 25);
    assert_eq!(rswarm(host, &format!("run --name failed {BUSYBOX} /none")).status.code(), Some(127));

    let docker = format!("{} -H unix:///run/rswarm/docker.sock", rswarm_lab::docker::cli().unwrap());
    sh(host, &format!("{docker} create -i --name reader --network none {BUSYBOX} cat"));

    let events = || must(host, "events --since 1h --until 0s --filter type=network");
    let told = events();
    host.restart().unwrap();
    host.await_socket(PATIENCE).unwrap();
    until("it is visited after a restart of the daemon", PATIENCE, visit).unwrap();
    // The killed daemon may not have saved its last events.
    let after = events();
    assert!(!after.is_empty() && told.starts_with(&after), "who is on a network is no news to a new daemon: {after}");
    let state = "inspect --format '{{.State.Status}} {{.State.ExitCode}}'";
    let codes = || must(host, &format!("{state} made failed"));
    assert_eq!(codes(), "created 0\ncreated 127\n");
    // The new daemon still closes the container's input, so `cat` ends.
    assert_eq!(sh(host, &format!("echo hello | {docker} start -ai reader")).trim(), "hello");
    must(host, "rm reader");

    must(manager, &format!("init --advertise-addr {}", manager.address()));
    must(
        manager,
        &format!(
            "service create --detach --no-resolve-image --stop-grace-period 2s --name all --mode global {BUSYBOX} sleep 100000"
        ),
    );
    let token = must(manager, "join-token --quiet worker");
    let join = format!("join --token {} --advertise-addr {} {}:2377", token.trim(), host.address(), manager.address());
    must(host, &join);
    until("the swarm's task runs too", PATIENCE, || host.container_processes("sleep").len() == 1).unwrap();
    until("it is visited in a swarm", PATIENCE, visit).unwrap();
    assert_eq!(codes(), "created 0\ncreated 127\n");

    must(manager, "network create --driver overlay --attachable back");
    must(host, &format!("run -d --name guest --network back {BUSYBOX} sleep 100000"));
    refused(host, "leave").says(4, &["networks of the swarm", "guest"]);
    must(host, "network disconnect back guest");
    // The node leaves even if the client that requested it has disconnected. A second request waits until it has left.
    let swarm = "rswarm info --format '{{.Swarm.LocalNodeState}}'";
    assert_eq!(
        sh(host, &format!("timeout 1 rswarm leave; rswarm leave && {swarm}")),
        "Node left the swarm.\ninactive\n"
    );
    assert_eq!(must(host, "ps --format '{{.Names}}'"), "guest\nweb\n", "the list is complete at once");
    until("it is visited out of the swarm", PATIENCE, visit).unwrap();
    assert_eq!(host.container_processes("httpd"), before, "it was never restarted");
    assert_eq!(host.container_processes("sleep").len(), 1, "the service's is gone");
    must(host, "rm --force web guest made failed");
    must(host, &join);
}

/// Connects two sockets. This replaces the ssh tunnel, because the lab's hosts have no ssh.
fn join_sockets(near: &Path, far: &Path) {
    let (listener, far) = (UnixListener::bind(near).unwrap(), far.to_owned());
    std::thread::spawn(move || {
        for mut near in listener.incoming().flatten() {
            let mut far = UnixStream::connect(&far).unwrap();
            let (mut asked, mut asks) = (far.try_clone().unwrap(), near.try_clone().unwrap());
            std::thread::spawn(move || io::copy(&mut asks, &mut asked));
            // The client may have disconnected without waiting for the answer.
            let _ = io::copy(&mut far, &mut near);
            let _ = near.shutdown(std::net::Shutdown::Both);
        }
    });
}

#[test]
fn a_docker_swarm_is_migrated_with_its_volume_as_documented() {
    let lab = Lab::builder().hosts(["old", "new"]).build().unwrap();
    let (old, new) = (lab.host("old"), lab.host("new"));
    let far = old.start_docker().unwrap();
    start(new).unwrap();
    load(new, "busybox").unwrap();
    // Some programs always initialise a swarm with this flag, whether or not there is one.
    let init = format!("docker swarm init --force-new-cluster --advertise-addr {}", new.address());
    sh(new, &format!("DOCKER_HOST=unix:///run/rswarm/docker.sock {init}"));
    sh(old, &format!("docker load --quiet --input {}", image("busybox").unwrap().display()));
    sh(old, &format!("docker swarm init --advertise-addr {}", old.address()));
    // Use the image's id and do not resolve it, because there is no registry.
    let id = sh(old, "docker image inspect --format '{{.Id}}' busybox:1.35");
    for line in [
        "docker network create --driver overlay --attachable --label a=b back",
        "echo hunter2 | docker secret create password -",
        "echo colour=red | docker config create settings -",
        &format!(
            "docker service create --detach --no-resolve-image --name db --network back --secret password --config source=settings,target=/settings \
             --mount type=volume,source=data,target=/data --publish 8080:80 --env A=b {} sh -c 'cat /data/file /settings; sleep 100000'",
            id.trim()
        ),
        "docker run --rm -v data:/data busybox:1.35 sh -c 'echo precious > /data/file'",
    ] {
        sh(old, line);
    }

    let section = page::blocks(MOVING, "Import a swarm");
    let [look, secrets, volumes, make] = &section[..] else { panic!("four blocks are expected: {section:?}") };
    assert!(look[0].starts_with("ssh -fnNT -L /run/old.sock:/var/run/docker.sock "), "{look:?}");
    join_sockets(&new.socket().with_file_name("old.sock"), &far);
    // The documented command creates /run/old.sock on the host. From outside of the host, the test can create files
    // only in /run/rswarm.
    sh(new, "ln -s /run/rswarm/old.sock /run/old.sock");
    let dry = sh(new, look[1]);
    for words in ["+ network back", "+ config settings", "+ service db", "secret create password", "data (db)"] {
        assert!(dry.contains(words), "{words}: {dry}");
    }
    refused(new, "import --from unix:///run/old.sock").says(1, &["nothing was made", "secret create password"]);
    assert_eq!(must(new, "network ls --quiet --filter name=back"), "");
    sh(new, &format!("cd /run && echo hunter2 > password.txt && {}", secrets[0]));

    let [scale, wait, copy] = &volumes[..] else { panic!("three lines are expected: {volumes:?}") };
    sh(old, scale);
    sh(old, wait);
    let (send, receive) = copy.split_once(" | ssh root@NEW ").unwrap();
    let archive = tempfile::tempdir().unwrap();
    let file = archive.path().join("data.tar").display().to_string();
    sh(old, &format!("{send} > {file}"));
    sh(new, &format!("{receive} < {file}"));
    let made = sh(new, make[0]);
    assert!(made.contains("Creating service db") && made.contains("Creating network back"), "{made}");
    assert!(sh(new, make[1]).contains("db"));
    until("the service has its files", PATIENCE, || must(new, "service logs --raw db").contains("colour=red")).unwrap();
    assert!(must(new, "service logs --raw db").contains("precious"));
    assert_eq!(must(new, "exec db cat /run/secrets/password"), "hunter2\n");
    let again = rswarm(new, "import --from unix:///run/old.sock");
    assert_eq!((again.stdout.as_str(), again.is_success()), ("Nothing to import\n", true));
    old.kill(docker::PROCESS).unwrap();
}
