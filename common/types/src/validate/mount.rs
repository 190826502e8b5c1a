//! Validation of mounts.

use super::{Found, duplicates, volume_driver};
use crate::limits;
use crate::parse::mount::PROPAGATIONS;
use crate::spec::{Mount, MountKind};

/// Files in `/proc` that a mount may replace, e.g. to show a container its own resource usage (runc's list).
const PROC_FILES: [&str; 10] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/sys/crypto/fips_enabled",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/uptime",
];

pub(super) fn mounts(found: &mut Found, mounts: &[Mount]) {
    for mount in mounts {
        let field = format!("mount {}", if mount.target.is_empty() { "without target" } else { &mount.target });
        for problem in mount_problems(mount) {
            found.add(field.clone(), problem);
        }
    }
    for target in duplicates(mounts.iter().filter_map(|mount| container_path(&mount.target))) {
        found.add(format!("mount {target}"), "another mount has the same target");
    }
}

/// Normalises an absolute path in a container: removes empty and `.` parts, as Docker does before it compares targets.
///
/// Returns `None` if the path is relative or contains `..`.
#[must_use]
pub fn container_path(path: &str) -> Option<String> {
    let parts: Vec<&str> = path.strip_prefix('/')?.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    (!parts.contains(&"..")).then(|| format!("/{}", parts.join("/")))
}

fn mount_problems(mount: &Mount) -> Vec<String> {
    let mut problems = Vec::new();
    let mut check = |holds: bool, problem: String| {
        if !holds {
            problems.push(problem);
        }
    };
    check(mount.target.starts_with('/'), format!("target \"{}\" is not an absolute path", mount.target));
    let target = container_path(&mount.target).unwrap_or_default();
    check(target != "/", "target \"/\" would hide the whole image; mount below it".into());
    check(
        !target.starts_with("/proc/") || PROC_FILES.contains(&target.as_str()),
        format!("/proc belongs to the kernel; allowed targets are /proc itself and {}", PROC_FILES.join(", ")),
    );
    check(target != "/proc" || mount.kind == MountKind::Bind, "only a bind mount is allowed at /proc".into());
    check(!mount.target.split('/').any(|part| part == ".."), format!("target \"{}\" contains \"..\"", mount.target));
    for value in [&mount.source, &mount.target, &mount.image_subpath] {
        check(!value.contains('\0'), "a path contains a NUL character".into());
    }
    let (is_bind, is_volume, is_tmpfs) =
        (mount.kind == MountKind::Bind, mount.kind == MountKind::Volume, mount.kind == MountKind::Tmpfs);
    match mount.kind {
        MountKind::Bind => {
            check(mount.source.starts_with('/'), format!("source \"{}\" is not an absolute path", mount.source))
        }
        MountKind::Volume if mount.source.is_empty() => {}
        MountKind::Volume => {
            let problem = volume_name(&mount.source);
            check(
                problem.is_none(),
                format!("volume name {}; for a path on the host, use type=bind", problem.unwrap_or_default()),
            );
        }
        MountKind::Tmpfs => {
            check(mount.source.is_empty(), format!("a tmpfs has no source; remove \"{}\"", mount.source))
        }
        MountKind::Image => {
            if let Some(violation) = super::image_reference(&mount.source) {
                check(false, violation.to_string());
            }
            check(mount.read_only, "an image can only be mounted read-only".into());
        }
    }
    let propagation = mount.bind.propagation.as_str();
    check(
        propagation.is_empty() || PROPAGATIONS.contains(&propagation),
        format!("bind-propagation is \"{propagation}\"; must be one of {}", PROPAGATIONS.join(", ")),
    );
    check(is_bind || mount.bind == Default::default(), "bind options need type=bind".into());
    check(is_volume || mount.volume == Default::default(), "volume options need type=volume".into());
    check(is_tmpfs || mount.tmpfs == Default::default(), "tmpfs options need type=tmpfs".into());
    check(mount.kind == MountKind::Image || mount.image_subpath.is_empty(), "image-subpath needs type=image".into());
    for (kind, subpath) in [("volume", &mount.volume.subpath), ("image", &mount.image_subpath)] {
        check(
            !subpath.starts_with('/') && !subpath.split('/').any(|part| part == ".."),
            format!("{kind}-subpath is \"{subpath}\"; must be a relative path without \"..\""),
        );
    }
    check(mount.volume.subpath.is_empty() || !mount.source.is_empty(), "volume-subpath needs a named volume".into());
    check(mount.tmpfs.mode.is_none_or(|mode| mode <= 0o7777), "tmpfs-mode is above the maximum of 7777".into());
    problems.extend(volume_driver(&mount.volume.driver, &mount.volume.options));
    problems
}

/// Returns the problem with a volume name, if any. The rules are Docker's, and names must be valid as folder names.
#[must_use]
pub fn volume_name(name: &str) -> Option<String> {
    let max = limits::VOLUME_NAME_LENGTH_MAX;
    let is_good = (2..=max).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'));
    let shown: String = name.chars().take(max).collect();
    (!is_good).then(|| {
        format!("\"{shown}\": must be 2-{max} letters, digits, \"_\", \".\" and \"-\", starting with a letter or digit")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_mount;

    fn problems(text: &str) -> String {
        mount_problems(&parse_mount(text).unwrap()).join("; ")
    }

    #[test]
    fn mounts_of_monitoring_programs_are_taken() {
        for text in [
            "type=bind,src=/sys,dst=/sys,readonly",
            "type=bind,src=/sys/fs/cgroup,dst=/sys/fs/cgroup",
            "type=bind,src=/proc,dst=/proc/",
            "type=bind,src=/var/lib/lxcfs/proc/meminfo,dst=/proc/meminfo",
            "type=bind,src=/dev,dst=/dev",
            "type=bind,src=/,dst=/rootfs,readonly,bind-propagation=rslave",
            "type=bind,src=/mnt,dst=/mnt,bind-propagation=rshared",
            "type=tmpfs,dst=/dev/shm",
        ] {
            assert_eq!(problems(text), "", "{text}");
        }
    }

    #[test]
    fn mounts_over_proc_are_refused() {
        for text in ["type=bind,src=/x,dst=/proc/sys", "type=tmpfs,dst=/proc/./self", "src=data,dst=/proc/1/maps"] {
            assert!(problems(text).contains("/proc belongs to the kernel"), "{text}");
        }
        assert!(problems("type=tmpfs,dst=/proc").contains("only a bind mount"));
    }

    #[test]
    fn volume_names_follow_dockers_rules() {
        for good in ["ab", "web_data", "a.b-c", "0x"] {
            assert_eq!(volume_name(good), None, "{good}");
        }
        for bad in ["", "a", ".ab", "a/b", "..", "-ab", "a b", "é1", &"x".repeat(300)] {
            assert!(volume_name(bad).is_some(), "{bad}");
        }
    }
}
