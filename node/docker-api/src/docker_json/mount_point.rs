//! Docker's `MountPoint` object, which describes a mount of an existing container.

use rswarm_api::container::MountPoint;
use rswarm_types::parse::mount::LOCAL_DRIVER;
use rswarm_types::spec::MountKind;

use crate::json::Object;

/// Returns whether the mount belongs in `Mounts`. Mounts of type tmpfs only appear in `HostConfig`.
pub fn is_listed(point: &MountPoint) -> bool {
    point.mount.kind != MountKind::Tmpfs
}

/// Returns a mount that was given with `--mount`. Docker then shows no mode, except `z` for volumes.
pub fn flag_mount_point(point: &MountPoint) -> Object {
    let mut shown = mount_point(point);
    let is_local_volume = point.mount.kind == MountKind::Volume && point.mount.volume.driver.is_empty();
    shown.replace("Mode", Some(if is_local_volume { "z" } else { "" }.into()));
    shown
}

pub fn mount_point(point: &MountPoint) -> Object {
    let MountPoint { mount, path } = point;
    let is_volume = mount.kind == MountKind::Volume;
    let (driver, mode) = match (mount.volume.driver.as_str(), mount.read_only) {
        _ if !is_volume => ("", if mount.read_only { "ro" } else { "" }),
        ("", true) => (LOCAL_DRIVER, "ro"),
        // Docker shows `z` for named volumes of the local driver.
        ("", false) => (LOCAL_DRIVER, if mount.is_anonymous() { "" } else { "z" }),
        (driver, is_read_only) => (driver, if is_read_only { "ro" } else { "" }),
    };
    let propagation = match mount.kind {
        MountKind::Bind if mount.bind.propagation.is_empty() => "rprivate",
        MountKind::Bind => &mount.bind.propagation,
        _ => "",
    };
    Object::new()
        .with("Type", format!("{:?}", mount.kind).to_ascii_lowercase())
        .with_some("Name", if is_volume || mount.kind == MountKind::Image { mount.source.as_str() } else { "" })
        .with("Source", path)
        .with("Destination", &mount.target)
        .with_some("Driver", driver)
        .with("Mode", mode)
        .with("RW", !mount.read_only)
        .with("Propagation", propagation)
}
