//! Tests containers on kernels before Linux 5.12, which cannot set mount attributes by descriptor.

use std::collections::BTreeMap;
use std::fs;

use crate::support::Lab;
use rswarm_types::spec::{Mount, MountKind, ServiceSpec};

/// Prints all mount points with their options.
const MOUNTS: &str = "cut -d ' ' -f 5,6 /proc/self/mountinfo";

async fn mounts(lab: &Lab, id: &str, change: impl FnOnce(&mut ServiceSpec)) -> BTreeMap<String, String> {
    let ended = lab.shell(id, MOUNTS, change).await;
    assert_eq!(ended.exit.code, 0, "{id}: {:?}", ended.stderr);
    // The last mount at a path covers the others. `relatime` is removed, because the two methods can set it
    // differently.
    let lines = ended.stdout.iter().filter_map(|line| line.split_once(' '));
    let all = lines.map(|(point, options)| (point.to_owned(), options.replace(",relatime", "")));
    // Masked files are covered by the null device, which needs no attributes.
    let is_masked = |point: &str, options: &str| point.starts_with("/proc/") && options.starts_with("rw");
    all.filter(|(point, options)| !is_masked(point, options)).collect()
}

type Change<'a> = dyn Fn(&mut ServiceSpec) + 'a;

#[tokio::test(flavor = "multi_thread")]
async fn mounts_are_as_restricted_as_on_newer_kernels() {
    let (older, newer) = (Lab::before_5_12().await, Lab::embedded());
    let shared = older.dir.path().join("shared folder");
    fs::create_dir_all(&shared).unwrap();
    let bind = |target: &str| Mount {
        kind: MountKind::Bind,
        source: shared.display().to_string(),
        target: target.to_owned(),
        read_only: true,
        ..Mount::default()
    };
    let changes: [(&str, &Change<'_>); 4] = [
        ("plain", &|_| {}),
        ("user", &|service| service.task.container.user = "1000".to_owned()),
        ("unconfined", &|service| service.task.container.privileges.seccomp_unconfined = true),
        ("mounts", &|service| {
            service.task.container.mounts = vec![bind("/data"), bind("/dev/data")];
            service.task.container.read_only = true;
        }),
    ];
    for (id, change) in changes {
        assert_eq!(mounts(&older, id, change).await, mounts(&newer, id, change).await, "{id}");
    }
}
