//! Rows of the benchmark's table, with goals and with recorded results of other systems.

/// Row of the table.
pub struct Row {
    pub key: &'static str,
    pub title: &'static str,
    pub reach: &'static str,
    /// Results of other systems from an earlier run on a similar machine: the name and the median, in the row's unit.
    pub recorded: &'static [(&'static str, f64)],
    /// Key of a row that measures the limit of the machine. The result should come close to it.
    pub limit: Option<&'static str>,
}

const fn row(
    key: &'static str,
    title: &'static str,
    reach: &'static str,
    recorded: &'static [(&'static str, f64)],
) -> Row {
    Row { key, title, reach, recorded, limit: None }
}

/// Returns a row that is compared with the number of groups of writes that the disk can store.
const fn against_disk(key: &'static str, title: &'static str) -> Row {
    Row { limit: Some("disk-64"), ..row(key, title, ">= 0.8 x disk's groups", &[]) }
}

/// All rows, in the order of the table.
pub const ROWS: &[Row] = &[
    row("fdatasync", "disk: 4 KiB pwrite + fdatasync", "", &[]),
    row("create-1-host", "create 1 -> running, host network", "<= 1/5 of docker", &[("docker", 455.0)]),
    row("create-1-overlay", "create 1 -> running, overlay", "<= 1/5 of docker", &[("docker", 579.0)]),
    row("create-100-host", "create 100 -> all running, host network", "<= 1/5 of docker", &[("docker", 8_200.0)]),
    row("create-100-overlay", "create 100 -> all running, overlay", "<= 1/5 of docker", &[("docker", 26_600.0)]),
    row("update-stop-1", "update of 20 tasks, stop first, 1 at a time", "<= 1/5 of docker", &[]),
    row("update-stop-5", "the same, 5 at a time", "<= 1/5 of docker", &[]),
    row("update-stop-all", "the same, all at once", "<= 1/5 of docker", &[]),
    row("update-start-1", "update of 20 tasks, start first, 1 at a time", "<= 1/5 of docker", &[]),
    row("update-start-5", "the same, 5 at a time", "<= 1/5 of docker", &[]),
    row("update-start-all", "the same, all at once", "<= 1/5 of docker", &[]),
    row("stack", "a stack of 20 services -> all running", "", &[]),
    row("exec-here", "exec -> first output, container of this node", "", &[]),
    row("exec-there", "exec -> first output, container of another node", "", &[]),
    row("list-services", "service ls, of 1,000 services with 10,000 tasks", "<= 100 ms", &[]),
    row("list-tasks", "service ps, of one of them", "<= 100 ms", &[]),
    row("api-info", "Docker's API in that cluster: /info", "<= 100 ms", &[]),
    row("api-nodes", "/nodes", "<= 100 ms", &[]),
    row("api-networks", "/networks", "<= 100 ms", &[]),
    row("api-services", "/services, 1,000 of them", "", &[]),
    row("api-services-status", "the same with the numbers of tasks", "", &[]),
    row("api-service", "/services/NAME", "<= 100 ms", &[]),
    row("api-tasks", "/tasks, 10,000 of them", "", &[]),
    row("api-tasks-of-one", "/tasks of one service", "<= 100 ms", &[]),
    row("api-containers", "/containers/json", "<= 100 ms", &[]),
    row("build-steps", "docker build: ten small RUN steps", "<= 1/2 of docker", &[]),
    row("build-cached", "the same, everything cached", "<= 1/2 of docker", &[]),
    row("build-context", "docker build: COPY of 20,000 files, and a RUN", "<= 1/2 of docker", &[]),
    row("build-changed", "the same, one file changed", "<= 1/2 of docker", &[]),
    row("build-large", "docker build: a RUN that writes 400 MB, without dd", "<= 1/2 of docker", &[]),
    row("build-stages", "docker build: three stages, without their 2 s", "<= 1/2 of docker", &[]),
    row("density-first", "create 1 -> running, 2 overlays, among none", "", &[]),
    row("density-next", "the same among 500 containers", "<= 1 x among none", &[]),
    row("density-after", "the same after a restart of the daemon", "", &[]),
    row("density-start", "500 containers on 2 overlays, start of each", "", &[]),
    row("density-stop", "the same, stop of each", "", &[]),
    row("density-memory", "the same, memory of each", "2500 in 24 GiB: <= 9.8", &[]),
    row("density-idle", "the same, an idle daemon's processor time", "<= 1 % of a core", &[]),
    row("container", "/bin/true: create -> deleted", "<= 0.5 x crun", &[("runc", 48.0), ("crun", 25.0)]),
    row(
        "leader-kill",
        "leader SIGKILL -> write accepted",
        "p50 <= 300, p99 <= 500 ms",
        &[("docker", 13_200.0), ("etcd", 1_600.0)],
    ),
    row("node-kill", "node power cut -> 4 tasks replaced", "p99 < 5000 ms", &[("docker", 20_500.0)]),
    row("writes-1", "replicated writes, 1 client", ">= 1.5 x etcd", &[("etcd", 1_110.0)]),
    row("writes-64", "replicated writes, 64 clients", ">= 1.5 x etcd", &[("etcd", 7_490.0)]),
    row("writes-256", "replicated writes, 256 clients", ">= 1.5 x etcd", &[]),
    row("writes-1-cpu", "CPU time of three members for a write, 1 client", "", &[]),
    row("writes-64-cpu", "the same, 64 clients", "", &[]),
    row("writes-256-cpu", "the same, 256 clients", "", &[]),
    row("disk-64", "disk: groups of 64 KiB + fdatasync, as 1 KiB writes", "", &[]),
    row("raft-1", "raft alone, 3 members in a process, 1 client", "", &[]),
    row("raft-64", "raft alone, 64 clients", "", &[]),
    against_disk("raft-256", "raft alone, 256 clients"),
    row("idle-leader", "3 idle managers: CPU time of the leader", "<= 0.5 % of a core", &[]),
    row("idle-follower", "the same of the others", "", &[]),
    row("idle-memory", "the same, memory of each", "<= 49 MB", &[]),
    row("dns-known-1", "dns: a service's name, 1 client", "", &[]),
    row("dns-known-1-rate", "dns: a service's name, 1 client", "", &[]),
    row("dns-known-8", "dns: a service's name, 8 clients", "", &[]),
    row("dns-known-8-rate", "dns: a service's name, 8 clients", ">= 10,000 /s", &[]),
    row("dns-outside-1", "dns: a name outside, 1 client", "", &[]),
    row("dns-outside-1-rate", "dns: a name outside, 1 client", "", &[]),
    row("dns-outside-8", "dns: a name outside, 8 clients", "", &[]),
    row("dns-outside-8-rate", "dns: a name outside, 8 clients", ">= 10,000 /s", &[]),
    row("edge-http1", "edge: HTTP/1.1, TLS, 1 KiB, per CPU second", ">= 0.8 x nginx, 1.5 x traefik", &[]),
    row("edge-http2", "the same with HTTP/2", ">= 0.8 x nginx, 1.5 x traefik", &[]),
    row("edge-hop", "edge: added to the median request, 1 client", "<= 100 us", &[]),
    row("edge-memory", "edge: idle memory", "<= 25 MB", &[]),
];
