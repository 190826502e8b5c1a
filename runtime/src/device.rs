//! Selects the devices of this host for a container.

use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use serde_json::{Value, json};

use crate::cdi::planned;
use crate::plan::{ContainerPlan, DEV, PlannedDevice};

/// Character devices that the embedded runtime creates in every container, with their major and minor numbers.
pub(crate) const STANDARD: [(&str, u32, u32); 6] =
    [("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("tty", 5, 0), ("urandom", 1, 9), ("random", 1, 8)];
/// Devices that belong to the container's own terminals.
const OF_TERMINALS: [&str; 2] = ["console", "ptmx"];
/// Folders in `/dev` that every container has for itself.
const OWN_FOLDERS: [&str; 5] = ["fd", "hugepages", "mqueue", "pts", "shm"];

/// Parses a device rule `TYPE MAJOR:MINOR PERMISSIONS`, where `*` means any number. Returns `None` if no device can
/// have these numbers.
pub(crate) fn rule(text: &str) -> Option<Value> {
    let (kind, rest) = text.split_once(' ')?;
    let (numbers, permissions) = rest.split_once(' ')?;
    let (major, minor) = numbers.split_once(':')?;
    let mut rule = json!({"allow": true, "type": kind, "access": permissions});
    for (key, number) in [("major", major), ("minor", minor)] {
        if number != "*" {
            // Version 1 of cgroups reads the largest number as `*`.
            rule[key] = number.parse::<u32>().ok().filter(|number| *number != u32::MAX)?.into();
        }
    }
    Some(rule)
}

/// Returns the additional devices for a container. A privileged container gets all devices of the host.
pub(crate) fn all(plan: &ContainerPlan) -> Vec<PlannedDevice> {
    let mut found = Vec::new();
    if plan.host.is_privileged {
        walk(Path::new(DEV), DEV, &mut found);
    }
    for device in &plan.devices {
        found.retain(|other| other.path != device.path);
        found.push(device.clone());
    }
    found.retain(|device| !is_of_every(device));
    found
}

/// Returns whether every container already has this device. Another device at a standard path replaces the usual one,
/// as in `--device /dev/urandom:/dev/random`.
fn is_of_every(device: &PlannedDevice) -> bool {
    let name = device.path.strip_prefix(DEV).and_then(|name| name.strip_prefix('/'));
    let is_character = !device.is_block && !device.is_fifo;
    name.is_some_and(|name| {
        OF_TERMINALS.contains(&name) || is_character && STANDARD.contains(&(name, device.major, device.minor))
    })
}

/// Finds the devices in a folder and its subfolders. Devices that disappear in the meantime are ignored.
fn walk(folder: &Path, target: &str, found: &mut Vec<PlannedDevice>) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let (path, name) = (entry.path(), entry.file_name());
        let name = name.to_string_lossy();
        let target = format!("{target}/{name}");
        match entry.file_type() {
            Ok(kind) if kind.is_dir() && (folder != Path::new(DEV) || !OWN_FOLDERS.contains(&&*name)) => {
                walk(&path, &target, found);
            }
            Ok(kind) if kind.is_block_device() || kind.is_char_device() => {
                found.extend(planned(&path, &target, "rwm").ok().flatten());
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::plan;

    #[test]
    fn default_devices_are_not_created_twice() {
        let device = |path: &str| PlannedDevice {
            path: path.into(),
            is_block: false,
            is_fifo: false,
            major: 1,
            minor: 3,
            mode: 0o666,
            uid: None,
            gid: None,
            access: "r".into(),
        };
        let wanted = ContainerPlan {
            devices: ["/dev/null", "/dev/ptmx", "/dev/zero", "/dev/hole"].map(device).into(),
            ..plan()
        };
        assert_eq!(all(&wanted), [device("/dev/zero"), device("/dev/hole")]);
    }

    #[test]
    fn a_wildcard_number_is_omitted_from_a_device_rule() {
        assert_eq!(rule("c 7:* rwm"), Some(json!({"allow": true, "type": "c", "major": 7, "access": "rwm"})));
        assert_eq!(rule("c 7"), None);
    }

    #[test]
    fn a_number_that_is_too_large_is_not_a_wildcard() {
        assert_eq!([rule("b 4294967296:0 rwm"), rule("b 8:4294967295 rwm")], [None, None]);
    }
}
