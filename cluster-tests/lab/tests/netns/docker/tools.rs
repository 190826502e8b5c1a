//! Behaviour of Docker on which tools such as Shepherd, Portainer and monitoring agents rely.

use rswarm_lab::Host;
use rswarm_lab::cluster::{BUSYBOX, Cluster, must, refused};

fn sh(host: &Host, line: &str) -> String {
    let all = ["env", "DOCKER_HOST=unix:///run/rswarm/docker.sock", "sh", "-ec", line];
    host.exec_and_await(&all).unwrap().text().unwrap().trim().to_owned()
}

#[test]
fn tools_find_what_they_expect_from_docker() {
    let cluster = Cluster::new(1, 1);
    services_look_as_in_docker(&cluster);
    containers_look_as_in_docker(cluster.host("m1"));
    settings_of_the_host_do_not_break_containers(cluster.host("w1"));
}

fn services_look_as_in_docker(cluster: &Cluster) {
    let (m1, w1) = (cluster.host("m1"), cluster.host("w1"));
    cluster.run("network create --driver overlay agents");
    let flags = "--network agents --constraint node.hostname==m1 --stop-grace-period 1s --update-monitor 1s";
    cluster.create(&format!("--name web {flags} {BUSYBOX} sleep 999"));
    cluster.run("service update --constraint-rm node.hostname==m1 --constraint-add node.hostname==w1 web");
    cluster.until("the task has moved", || {
        cluster.container("m1", "web").is_none() && cluster.nodes_of("web").contains("w1")
    });
    assert_eq!(sh(m1, "docker container inspect --format {{.State.Status}} web.1"), "running");
    assert_eq!(sh(w1, "docker network inspect --format {{.Scope}} agents"), "swarm");

    let short = &cluster.run("service ls --quiet")[..8];
    let tasks = format!(
        "curl -sg --unix-socket /run/rswarm/docker.sock 'http://docker/tasks?filters=%7B%22service%22:[%22{short}%22]%7D'"
    );
    assert!(sh(m1, &tasks).contains("running"));

    // Docker's client adds its defaults to the spec, so only its second update changes nothing.
    let update = "docker service update --no-resolve-image";
    sh(m1, &format!("{update} --detach --label-add a=new web; {update} --detach web"));
    assert_eq!(sh(m1, "docker service inspect --format {{.PreviousSpec.Labels.a}} web"), "new");

    let status = sh(m1, "docker service inspect --format '{{json .UpdateStatus}}' web");
    assert_eq!(status, "null", "the client would not wait for a change that replaces no task");

    let job = format!("--no-resolve-image --mode replicated-job --name job {BUSYBOX} true");
    sh(m1, &format!("docker service create -q {job}; {update} -q --env-add A=b job; docker service rollback -q job"));

    cluster.run("service update --update-canary for=15s web");
    sh(m1, &format!("{update} --hostname next web"));
    assert!(!cluster.run("service inspect --format {{.UpdateStatus.Message}} web").contains("trying canaries"));
}

fn containers_look_as_in_docker(host: &Host) {
    let id = sh(host, &format!("docker create --name app --network bridge {BUSYBOX} sleep 999"));
    sh(
        host,
        "docker network create back; docker network disconnect bridge app; docker network connect back app; docker start app",
    );
    assert_eq!(sh(host, "docker inspect --format {{.HostConfig.NetworkMode}} app"), "bridge");
    must(host, &format!("run --rm --network back {BUSYBOX} nslookup -type=a {}.", &id[..12]));
}

fn settings_of_the_host_do_not_break_containers(host: &Host) {
    let processors = || must(host, &format!("run --rm --init {BUSYBOX} grep Cpus_allowed_list /proc/self/status"));
    let all = processors();
    // taskset fails if one of the daemon's threads ends meanwhile.
    let pin = format!("taskset -apc 0 {}", host.daemon_pid().unwrap());
    sh(host, &format!("{pin} || {pin} || {pin}; mount -n -o remount,bind,noexec /var/lib/rswarm"));
    assert_eq!(processors(), all);

    sh(
        host,
        "mkdir /run/media; mount -n -t tmpfs t /run/media; mount -n --make-shared /run/media; mount -n --make-shared /",
    );
    must(host, &format!("run --detach --name agent --volume /:/host:ro {BUSYBOX} sleep 999"));
    sh(host, "cd /run/media; mkdir new; mount -n -t tmpfs t new; touch new/file");
    must(host, "exec agent ls /host/run/media/new/file");

    let settings = "hosts = ['tcp://127.0.0.1:2376']\ntlsverify = true\ntlscacert = '/no/ca'\ntlscert = '/no/cert'\ntlskey = '/no/key'\n";
    std::fs::write(host.log("settings"), settings).unwrap();
    assert!(
        refused(host, &format!("daemon --validate --config {}", host.log("settings").display())).text.contains("/no/")
    );
}
