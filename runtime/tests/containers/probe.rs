//! Runs one probe under the embedded runtime and under runc, with random settings, and compares what it sees.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use rswarm_runtime::{ContainerPlan, NetNs, PlannedUlimit};
use rswarm_types::parse::parse_mount;

use crate::support::Lab;

const SEEDS: u64 = 40;

/// Prints no ids of devices, mounts or processes, and no paths of the host. Each paragraph fits into the output of `exec`.
const PROBE: &str = r#"exec 2>&1
id; pwd; umask; hostname; env | busybox sort; ls /proc/self/fd; ip -o link | busybox cut -d: -f2,3
grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp:|Sig(Blk|Ign)|Cpus_allowed_list)' /proc/self/status
cat /proc/self/limits /proc/self/oom_score_adj /proc/sys/net/ipv4/ip_forward

busybox awk '{ split($0, half, " - "); split(half[2], type, " "); top[$5] = $6 " " type[1] }
    END { for (path in top) print path, top[path] }' /proc/self/mountinfo | busybox sort

stat -c '%N %F %a %u:%g %t,%T' . /* /dev/* /etc/* /data/*
busybox df /dev /dev/shm | busybox awk '{ print $2 }'
for folder in / /tmp /data /dev /dev/shm; do touch $folder/new && busybox rm $folder/new; done
cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes pids.max pids/pids.max cpu.max cpu/cpu.cfs_quota_us
echo end
"#;

const MOUNTS: [&str; 7] = [
    "type=tmpfs,dst=/tmp",
    "type=tmpfs,dst=/data/sub,tmpfs-size=1m",
    "type=tmpfs,dst=/cache,tmpfs-mode=0710",
    "type=bind,src=HOST,dst=/data",
    "type=bind,src=HOST,dst=/a/b,readonly",
    "type=bind,src=HOST/file,dst=/etc/notes",
    "type=tmpfs,dst=/run,readonly",
];

type Setting = (&'static str, fn(&mut ContainerPlan));

/// runc 1.1 ignores a domain name and the mode of a tmpfs over a folder, and sometimes raises the limit of open files.
const SETTINGS: &[Setting] = &[
    ("user", |plan| plan.user = "web".into()),
    ("unknown user", |plan| plan.user = "1234:567".into()),
    ("groups", |plan| plan.groups = vec!["logs".into(), "99".into()]),
    ("workdir", |plan| plan.cwd = "/data/work".into()),
    ("read-only", |plan| plan.read_only = true),
    ("tty", |plan| plan.tty = true),
    ("init", |plan| plan.init = true),
    ("few capabilities", |plan| plan.capabilities.truncate(2)),
    ("no new privileges", |plan| plan.no_new_privileges = true),
    ("no seccomp", |plan| plan.seccomp = false),
    ("sysctl", |plan| plan.sysctls.extend([("net.ipv4.ip_forward".into(), "1".into())])),
    ("ulimit", |plan| plan.ulimits = vec![PlannedUlimit { name: "CORE".into(), soft: 100, hard: 200 }]),
    ("oom score", |plan| plan.oom_score_adj = 300),
    ("memory", |plan| plan.resources.memory_bytes = 64 << 20),
    ("cpu", |plan| plan.resources.cpu_quota_us = 90_000),
    ("pids", |plan| plan.resources.processes = 100),
    ("cpuset", |plan| plan.host.cpus = "0".into()),
    ("shm", |plan| plan.host.shared_memory_bytes = 8 << 20),
    ("no masks", |plan| plan.host.masked_paths = Some(Vec::new())),
];

fn is_chosen(seed: u64, name: &str) -> bool {
    let mut hasher = DefaultHasher::new();
    (seed, name).hash(&mut hasher);
    hasher.finish().is_multiple_of(3)
}

/// Returns what the probe sees as the container's command, and then through `exec`.
async fn seen(lab: &Lab, seed: u64) -> Vec<String> {
    let (id, host) = (format!("c{seed}"), lab.dir.path().join(format!("host{seed}")));
    std::fs::create_dir(&host).unwrap();
    std::fs::write(host.join("file"), "").unwrap();
    let mut service = lab.service(&["sh", "-c", &format!("{PROBE} exec sleep 600")]);
    let mounts = MOUNTS.iter().filter(|mount| is_chosen(seed, mount));
    service.task.container.mounts =
        mounts.map(|mount| parse_mount(&mount.replace("HOST", host.to_str().unwrap())).unwrap()).collect();
    let mut plan = lab.plan_of(&id, &service, NetNs::None);
    SETTINGS.iter().filter(|(name, _)| is_chosen(seed, name)).for_each(|(_, change)| change(&mut plan));
    lab.runtime().start(plan).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    lab.until("the probe ends", async || lab.output(&id).await.0.last().is_some_and(|line| line.trim() == "end")).await;
    let mut lines = lab.output(&id).await.0;
    for part in PROBE.split("\n\n") {
        let argv = ["sh", "-c", &format!("exec 2>&1; {part}")].map(str::to_owned).to_vec();
        let added = lab.runtime().exec(&id, argv, Vec::new(), None, Duration::from_secs(60)).await.unwrap();
        lines.extend(String::from_utf8_lossy(&added.output).lines().map(|line| format!("exec: {line}")));
    }
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_looks_the_same_as_under_runc() {
    let (ours, runc) = (Lab::embedded(), Lab::runc());
    let mut differences = std::collections::BTreeMap::new();
    for seed in 0..SEEDS {
        let (ours, runc) = (seen(&ours, seed).await, seen(&runc, seed).await);
        assert!(ours.len() > 100, "{ours:#?}");
        for (side, own, other) in [("rswarm", &ours, &runc), ("runc", &runc, &ours)] {
            differences.extend(
                own.iter().filter(|line| !other.contains(line)).map(|line| (format!("only {side}: {line}"), seed)),
            );
        }
    }
    assert!(differences.is_empty(), "the lines that differ, each with a seed: {differences:#?}");
}
