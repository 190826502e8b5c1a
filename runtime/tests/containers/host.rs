//! Tests what a container shares with its host and with other containers, and what is isolated: groups, keys, streams,
//! swap, mounts.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::Lab;
use rswarm_runtime::{PlannedDevice, PlannedHook};
use rswarm_types::spec::{Mount, MountKind};
use rswarm_types::units::Bytes;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};

macro_rules! on_both {
    ($($name:ident)*) => {
        mod embedded {
            $(#[tokio::test(flavor = "multi_thread")] async fn $name() { super::$name(super::Lab::embedded()).await; })*
        }
        mod runc {
            $(#[tokio::test(flavor = "multi_thread")] async fn $name() {
                super::$name(super::Lab::runc()).await;
            })*
        }
    };
}

on_both! {
    groups_of_the_daemon_are_not_inherited
    any_user_can_open_the_standard_streams_by_path
    swap_is_limited_with_memory
    a_device_needs_a_rule
    a_device_can_replace_a_standard_one
    cgroups_are_read_only
    sysctls_of_the_host_are_refused
    hooks_run_in_their_order
    a_mount_target_can_be_a_dangling_symlink
    the_working_directory_and_the_home_come_from_the_mounts
    a_container_has_the_files_that_docker_provides
    the_umask_of_the_daemon_is_not_inherited
    a_file_can_be_mounted_in_the_root_folder
    a_file_cannot_be_mounted_over_a_folder
    system_folders_of_the_host_can_be_mounted
    a_dev_folder_that_the_user_mounts_is_left_unchanged
    a_tmpfs_has_the_mode_of_the_folder_that_it_covers
    mounts_below_a_shared_folder_appear_on_both_sides
}

fn mount(kind: MountKind, source: &Path, target: &str) -> Mount {
    Mount { kind, source: source.display().to_string(), target: target.to_owned(), ..Mount::default() }
}

async fn groups_of_the_daemon_are_not_inherited(lab: Lab) {
    nix::unistd::setgroups(&[6, 27].map(nix::unistd::Gid::from_raw)).unwrap();
    for (id, user, groups) in [("a", "1000:1000", "1000"), ("b", "1000", "0"), ("c", "web", "34 4")] {
        let ended = lab.shell(id, "id -G", |service| service.task.container.user = user.to_owned()).await;
        assert_eq!(ended.stdout, [groups], "{user}");
    }
    lab.runtime().start(lab.plan("d", &["sleep", "600"])).await.unwrap();
    let argv = ["id", "-G"].map(str::to_owned).to_vec();
    let added = lab.runtime().exec("d", argv, Vec::new(), Some("1000:1000".into()), Duration::from_secs(30)).await;
    assert_eq!(String::from_utf8(added.unwrap().output).unwrap(), "1000\n");
}

async fn any_user_can_open_the_standard_streams_by_path(lab: Lab) {
    let line = "echo out > /dev/stdout; echo err > /dev/stderr";
    for (id, tty) in [("pipes", false), ("terminal", true)] {
        let ended = lab
            .shell(id, line, |service| {
                service.task.container.user = "1000".to_owned();
                service.task.container.tty = tty;
            })
            .await;
        let mut said: Vec<&str> = ended.stdout.iter().chain(&ended.stderr).map(|l| l.trim_end()).collect();
        said.sort_unstable();
        assert_eq!(said, ["err", "out"], "{id}");
    }
    lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
    let argv = ["sh", "-c", line].map(str::to_owned).to_vec();
    let added = lab.runtime().exec("t", argv, Vec::new(), Some("1000".into()), Duration::from_secs(30)).await.unwrap();
    assert_eq!((added.code, added.output.len()), (Some(0), "out\nerr\n".len()), "{added:?}");
}

async fn swap_is_limited_with_memory(lab: Lab) {
    // Version 2 limits swap separately, and has no swappiness.
    let (line, count) = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        ("cd /sys/fs/cgroup; cat memory.max; echo $(($(cat memory.max) + $(cat memory.swap.max)))", 2)
    } else {
        ("cd /sys/fs/cgroup/memory; cat memory.limit_in_bytes memory.memsw.limit_in_bytes memory.swappiness", 3)
    };
    for (id, swap, both) in [("a", None, "134217728"), ("b", Some(0), "67108864"), ("c", Some(4 << 20), "71303168")] {
        let ended = lab
            .shell(id, line, |service| {
                service.task.resources.limit_memory = Bytes(64 << 20);
                service.task.resources.limit_swap = swap;
                service.task.resources.swappiness = Some(7);
            })
            .await;
        assert_eq!(ended.stdout, ["67108864", both, "7"][..count], "{swap:?}: {:?}", ended.stderr);
    }
}

async fn a_device_needs_a_rule(lab: Lab) {
    // These numbers are reserved for local use. Without a driver, a permitted open fails with another error.
    for (id, rules, error) in [("a", &[][..], "not permitted"), ("b", &["c 60:* r"], "No such device")] {
        let mut plan = lab.plan(id, &["sh", "-c", "busybox mknod /dev/local c 60 5 && cat /dev/local"]);
        plan.capabilities.push("MKNOD".to_owned());
        plan.host.device_rules = rules.iter().map(|rule| (*rule).to_owned()).collect();
        let said = lab.run(plan).await.stderr.concat();
        assert!(said.starts_with("cat:") && said.contains(error), "{id}: {said}");
    }
}

async fn a_device_can_replace_a_standard_one(lab: Lab) {
    let mut plan = lab.plan("t", &["stat", "-c", "%t:%T", "/dev/random"]);
    plan.devices = vec![PlannedDevice {
        path: "/dev/random".to_owned(),
        is_block: false,
        is_fifo: false,
        major: 1,
        minor: 9,
        mode: 0o666,
        uid: None,
        gid: None,
        access: "rwm".to_owned(),
    }];
    let ended = lab.run(plan).await;
    assert_eq!(ended.stdout, ["1:9"], "{:?}", ended.stderr);
}

async fn cgroups_are_read_only(lab: Lab) {
    let line = "cd /sys/fs/cgroup; mkdir new; cd pids 2>/dev/null; cat pids.max; echo max > pids.max";
    let mut plan = lab.plan("t", &["sh", "-c", line]);
    plan.resources.processes = 17;
    let ended = lab.run(plan).await;
    assert_eq!(ended.stdout, ["17"], "{:?}", ended.stderr);
    assert_eq!(ended.stderr.iter().filter(|line| line.contains("Read-only")).count(), 2, "{:?}", ended.stderr);
}

async fn sysctls_of_the_host_are_refused(lab: Lab) {
    // With the host's own value, nothing changes even if the test fails.
    let value = fs::read_to_string("/proc/sys/kernel/msgmax").unwrap();
    let mut plan = lab.plan("t", &["true"]);
    plan.host.shares_ipc = true;
    plan.sysctls.insert("kernel.msgmax".to_owned(), value.trim().to_owned());
    let error = lab.runtime().start(plan).await.unwrap_err();
    assert!(error.text.contains("kernel.msgmax"), "{error}");
}

async fn hooks_run_in_their_order(lab: Lab) {
    let log = lab.dir.path().join("hooks");
    let hook = |name: &str, line: String| PlannedHook {
        name: name.to_owned(),
        path: "/bin/sh".to_owned(),
        args: vec!["sh".to_owned(), "-c".to_owned(), line],
        env: vec!["PATH=/usr/bin:/bin".to_owned()],
        timeout_seconds: None,
    };
    let names = ["prestart", "createRuntime", "createContainer", "poststart", "poststop"];
    let mut plan = lab.plan("t", &["cat", "/tmp/inside"]);
    let note = |name| hook(name, format!("grep -q bundle && echo {name} >> {}", log.display()));
    plan.hooks = names.into_iter().rev().map(note).collect();
    plan.hooks.push(hook("startContainer", "echo ran > /tmp/inside".to_owned()));
    assert_eq!(lab.run(plan).await.stdout, ["ran"]);
    lab.runtime().delete("t", true).await.unwrap();
    assert_eq!(fs::read_to_string(&log).unwrap().lines().collect::<Vec<_>>(), names);

    let mut plan = lab.plan("f", &["true"]);
    plan.hooks.push(hook("createContainer", "exit 3".to_owned()));
    plan.hooks.extend([hook("poststop", "exit 4".to_owned()), note("poststop")]);
    let error = lab.runtime().start(plan).await.unwrap_err();
    assert!(error.text.contains("hook"), "{error}");
    assert_eq!(fs::read_to_string(&log).unwrap().matches("poststop").count(), 2);
}

async fn a_mount_target_can_be_a_dangling_symlink(lab: Lab) {
    let layer = lab.dir.path().join("layer");
    std::os::unix::fs::symlink("../run/resolve/stub.conf", layer.join("etc/resolv.conf")).unwrap();
    std::os::unix::fs::symlink("/new/place", layer.join("link")).unwrap();
    let mounts = vec![mount(MountKind::Tmpfs, Path::new(""), "/link")];
    let line = "cat /etc/resolv.conf; grep -c ' /new/place tmpfs' /proc/mounts";
    let ended = lab.shell("t", line, |service| service.task.container.mounts = mounts).await;
    assert_eq!(ended.stdout, ["nameserver 127.0.0.11", "1"], "{:?}", ended.stderr);
}

async fn the_working_directory_and_the_home_come_from_the_mounts(lab: Lab) {
    let passwd = lab.dir.path().join("passwd");
    fs::write(&passwd, "me:x:1234:1234::/home/me:/bin/sh\n").unwrap();
    let mounts = vec![mount(MountKind::Tmpfs, Path::new(""), "/app"), mount(MountKind::Bind, &passwd, "/etc/passwd")];
    let ended = lab.shell("t", "echo $PWD $HOME", |service| {
        let container = &mut service.task.container;
        (container.mounts, container.dir, container.user) = (mounts, "/app/build".into(), "1234".into());
    });
    assert_eq!(ended.await.stdout, ["/app/build /home/me"]);
}

async fn a_container_has_the_files_that_docker_provides(lab: Lab) {
    std::os::unix::fs::symlink("/var/a/b/stub.conf", lab.dir.path().join("layer/etc/resolv.conf")).unwrap();
    let line = "cat /.dockerenv /etc/resolv.conf && grep -c ' /proc ' /etc/mtab; (echo >> /etc/hosts) || echo refused";
    let ended = lab.shell("t", line, |service| {
        service.task.container.mounts = vec![mount(MountKind::Tmpfs, Path::new(""), "/var/a/b")];
        service.task.container.read_only = true;
    });
    assert_eq!(ended.await.stdout, ["nameserver 127.0.0.11", "1", "refused"]);
}

async fn the_umask_of_the_daemon_is_not_inherited(lab: Lab) {
    // All tests share the umask. A stricter one would hide their files from the users of containers.
    rustix::process::umask(rustix::fs::Mode::WOTH);
    lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
    let argv = ["sh", "-c", "umask"].map(str::to_owned).to_vec();
    let added = lab.runtime().exec("t", argv, Vec::new(), None, Duration::from_secs(30)).await;
    assert_eq!(String::from_utf8(added.unwrap().output).unwrap(), "0022\n");
}

async fn a_file_can_be_mounted_in_the_root_folder(lab: Lab) {
    let file = lab.dir.path().join("file");
    fs::write(&file, "of the host\n").unwrap();
    let mounts = vec![mount(MountKind::Bind, &file, "/new")];
    let ended = lab.shell("t", "cat /new", |service| service.task.container.mounts = mounts).await;
    assert_eq!(ended.stdout, ["of the host"], "{:?}", ended.stderr);
}

async fn a_file_cannot_be_mounted_over_a_folder(lab: Lab) {
    let file = lab.dir.path().join("file");
    fs::write(&file, "").unwrap();
    let mut service = lab.service(&["true"]);
    service.task.container.mounts = vec![mount(MountKind::Bind, &file, "/data")];
    let error = lab.runtime().start(lab.plan_of("t", &service, rswarm_runtime::NetNs::None)).await.unwrap_err();
    assert!(error.text.contains("a directory"), "{error}");
}

async fn system_folders_of_the_host_can_be_mounted(lab: Lab) {
    let host = lab.dir.path().join("host");
    fs::create_dir_all(host.join("inner")).unwrap();
    fs::write(host.join("numbers"), "of its own\n").unwrap();
    let line = "grep -E ' /sys[ /]' /proc/mounts | grep -vc -E ' ro[ ,]'; ls /sys/fs/cgroup | grep -c pids; \
                ls /host/proc/1/comm; cat /proc/meminfo; touch /outer/no; touch /outer/inner/yes && echo written; \
                ls /all/etc/passwd";
    let ended = lab
        .shell("t", line, |service| {
            let read_only =
                |source: &str, target| Mount { read_only: true, ..mount(MountKind::Bind, Path::new(source), target) };
            service.task.container.mounts = vec![
                read_only("/sys", "/sys"),
                read_only("/proc", "/host/proc"),
                read_only("/", "/all"),
                mount(MountKind::Bind, &host.join("numbers"), "/proc/meminfo"),
                read_only(&host.display().to_string(), "/outer"),
                mount(MountKind::Bind, &host.join("inner"), "/outer/inner"),
            ];
        })
        .await;
    let expected = ["0", "1", "/host/proc/1/comm", "of its own", "written", "/all/etc/passwd"];
    assert_eq!(ended.stdout, expected, "{:?}", ended.stderr);
    assert!(!host.join("no").exists() && host.join("inner/yes").exists());
    // A bind mount of the host's `/proc` shows all of the host's processes.
    let ended = lab
        .shell("p", "test $(ls -d /proc/[0-9]* | wc -l) -gt 5", |service| {
            service.task.container.mounts = vec![mount(MountKind::Bind, Path::new("/proc"), "/proc")];
        })
        .await;
    assert_eq!(ended.exit.code, 0, "{:?}", ended.stderr);
}

async fn a_dev_folder_that_the_user_mounts_is_left_unchanged(lab: Lab) {
    let host = lab.dir.path().join("dev");
    fs::create_dir_all(host.join("shm")).unwrap();
    let null = nix::sys::stat::makedev(1, 3);
    let mode = nix::sys::stat::Mode::from_bits_truncate(0o666);
    nix::sys::stat::mknod(&host.join("null"), nix::sys::stat::SFlag::S_IFCHR, mode, null).unwrap();
    fs::set_permissions(host.join("null"), fs::Permissions::from_mode(0o666)).unwrap();
    fs::write(host.join("sensor"), "21\n").unwrap();
    let line = "ls /dev; cat /dev/sensor; echo x > /dev/null && grep -m 1 -o ' /dev/shm tmpfs' /proc/mounts; id -u; \
                mount -t tmpfs x /tmp || echo confined";
    for (id, user) in [("root", "0"), ("other", "1000")] {
        let ended = lab
            .shell(id, line, |service| {
                service.task.container.user = user.to_owned();
                service.task.container.privileges.no_new_privileges = user != "0";
                service.task.container.mounts =
                    vec![mount(MountKind::Bind, &host, "/dev"), mount(MountKind::Tmpfs, Path::new(""), "/dev/shm")];
            })
            .await;
        assert_eq!(
            ended.stdout,
            ["null", "sensor", "shm", "21", " /dev/shm tmpfs", user, "confined"],
            "{:?}",
            ended.stderr
        );
    }
    let mut left: Vec<_> = fs::read_dir(&host).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["null", "sensor", "shm"]);
}

async fn a_tmpfs_has_the_mode_of_the_folder_that_it_covers(lab: Lab) {
    let of = |path: &Path, mode| {
        fs::create_dir_all(path).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    };
    of(&lab.dir.path().join("layer/secret"), 0o700);
    of(&lab.dir.path().join("layer/dev/shm"), 0o700);
    of(&lab.dir.path().join("host/inner"), 0o2750);
    let targets = ["/secret", "/new", "/other", "/host/inner", "/dev/shm"];
    let ended = lab
        .shell("t", &format!("stat -c %a {}", targets.join(" ")), |service| {
            let tmpfs = targets.iter().map(|target| mount(MountKind::Tmpfs, Path::new(""), target));
            service.task.container.mounts = tmpfs.collect();
            service.task.container.mounts[2].tmpfs.mode = Some(0o711);
            service.task.container.mounts.push(mount(MountKind::Bind, &lab.dir.path().join("host"), "/host"));
        })
        .await;
    assert_eq!(ended.stdout, ["700", "1777", "711", "2750", "1777"], "{:?}", ended.stderr);
}

/// A mount that is removed at the end of the test.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.0, UnmountFlags::DETACH);
    }
}

async fn mounts_below_a_shared_folder_appear_on_both_sides(lab: Lab) {
    let host = lab.dir.path().join("host");
    fs::create_dir_all(&host).unwrap();
    let shared = |service: &mut rswarm_types::spec::ServiceSpec| {
        let mut mount = mount(MountKind::Bind, &host, "/m");
        mount.bind.propagation = "rshared".to_owned();
        service.task.container.mounts = vec![mount];
        service.task.container.cap_add = vec!["SYS_ADMIN".to_owned()];
    };
    rustix::mount::mount("tmpfs", &host, "tmpfs", MountFlags::empty(), None).unwrap();
    let _mounted = Mounted(host.clone());
    rustix::mount::mount_change(&host, MountPropagationFlags::PRIVATE).unwrap();
    let mut service = lab.service(&["true"]);
    shared(&mut service);
    let error = lab.runtime().start(lab.plan_of("p", &service, rswarm_runtime::NetNs::None)).await.unwrap_err();
    assert!(error.text.contains("is not on a shared mount"), "{error}");

    rustix::mount::mount_change(&host, MountPropagationFlags::SHARED).unwrap();
    let outside = fs::metadata(&host).unwrap().dev();
    let line = "mkdir /m/new && mount -t tmpfs x /m/new && touch /m/new/file && echo mounted";
    let ended = lab.shell("t", line, shared).await;
    assert_eq!(ended.stdout, ["mounted"], "{:?}", ended.stderr);
    let _new = Mounted(host.join("new"));
    assert!(host.join("new/file").exists());
    assert_ne!(fs::metadata(host.join("new")).unwrap().dev(), outside);
}
