//! Changes that a CDI spec makes to a container, with the same effect as those of the reference implementation
//! (cncf-tags/container-device-interface).

use std::path::{Path, PathBuf};

use rswarm_types::sort::SortExt;
use serde::de::{Deserialize, Deserializer};
use serde_json::Value;

use super::{DeviceError, planned};
use crate::plan::{ContainerPlan, MountSource, PlannedDevice, PlannedHook, PlannedMount};

/// Hooks of the OCI runtime specification.
const HOOKS: [&str; 6] = ["prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"];
/// Value of `permissions` for a device that the container can see, but not use.
const NO_PERMISSIONS: &str = "none";
/// Mode of a device if the spec does not set it and the device does not exist on the host, as in runc.
const DEFAULT_MODE: u32 = 0o666;

/// Changes that a container needs in order to use a device.
#[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Edits {
    env: Vec<String>,
    device_nodes: Vec<Node>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
    net_devices: Vec<Value>,
}

#[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Node {
    path: String,
    host_path: String,
    /// Type of the device: `b` for a block device, `c` or `u` for a character device, `p` for a named pipe.
    #[serde(rename = "type")]
    kind: String,
    major: u32,
    minor: u32,
    file_mode: Option<u32>,
    permissions: String,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    options: Vec<String>,
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: String,
    #[serde(deserialize_with = "texts")]
    args: Vec<String>,
    env: Vec<String>,
    timeout: Option<i64>,
}

/// Reads a text. In YAML files, it may be a number without quotes, such as the device name `0`.
pub(super) fn text<'de, D: Deserializer<'de>>(source: D) -> Result<String, D::Error> {
    plain_text(Value::deserialize(source)?)
}

fn texts<'de, D: Deserializer<'de>>(source: D) -> Result<Vec<String>, D::Error> {
    Vec::deserialize(source)?.into_iter().map(plain_text).collect()
}

fn plain_text<E: serde::de::Error>(value: Value) -> Result<String, E> {
    match value {
        Value::String(text) => Ok(text),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        other => Err(E::custom(format!("expected a text instead of {other}"))),
    }
}

impl Edits {
    /// Changes a container. `name` is the device that the user requested, for errors.
    pub fn apply(&self, plan: &mut ContainerPlan, name: &str) -> Result<(), DeviceError> {
        let unusable = |problem: String| DeviceError::Unusable { name: name.to_owned(), problem };
        if !self.net_devices.is_empty() {
            return Err(unusable("it brings network interfaces, which is not supported".into()));
        }
        for node in &self.device_nodes {
            plan.devices.push(node.planned(name)?);
        }
        for mount in &self.mounts {
            plan.mounts.retain(|other| other.target != mount.container_path);
            plan.mounts.push(mount.planned().map_err(unusable)?);
        }
        plan.mounts.order_by_key(|mount| mount.target.matches('/').count());
        for hook in &self.hooks {
            if !HOOKS.contains(&hook.hook_name.as_str()) {
                return Err(unusable(format!("unknown hook \"{}\"", hook.hook_name)));
            }
            plan.hooks.push(hook.planned());
        }
        for variable in &self.env {
            let key = |text: &str| text.split('=').next().unwrap_or_default().to_owned();
            plan.env.retain(|known| key(known) != key(variable));
            plan.env.push(variable.clone());
        }
        // The specification ignores group 0, because the container would get the permissions of root.
        plan.groups.extend(self.additional_gids.iter().filter(|group| **group != 0).map(ToString::to_string));
        Ok(())
    }
}

impl Node {
    /// Returns the device for a container. If the spec contains its type and numbers, it does not have to exist on the
    /// host.
    fn planned(&self, name: &str) -> Result<PlannedDevice, DeviceError> {
        let unusable = |problem: String| DeviceError::Unusable { name: name.to_owned(), problem };
        let source = if self.host_path.is_empty() { &self.path } else { &self.host_path };
        let access = match self.permissions.as_str() {
            "" => "rwm",
            NO_PERMISSIONS => "",
            given if given.bytes().all(|letter| b"rwm".contains(&letter)) => given,
            given => return Err(unusable(format!("invalid permissions \"{given}\" for {}", self.path))),
        };
        let kind = match self.kind.as_str() {
            "" => None,
            "b" => Some((true, false)),
            "c" | "u" => Some((false, false)),
            "p" => Some((false, true)),
            given => return Err(unusable(format!("invalid type \"{given}\" for {}", self.path))),
        };
        let found = planned(Path::new(source), &self.path, access);
        let own_mode = self.file_mode.map(|mode| mode & 0o7777);
        if let Some((is_block, is_fifo)) = kind.filter(|(_, is_fifo)| *is_fifo || self.major != 0) {
            let mode = own_mode.or_else(|| Some(found.ok()??.mode)).unwrap_or(DEFAULT_MODE);
            let (path, access) = (self.path.clone(), access.to_owned());
            let (major, minor, uid, gid) = (self.major, self.minor, self.uid, self.gid);
            return Ok(PlannedDevice { path, is_block, is_fifo, major, minor, mode, uid, gid, access });
        }
        let found = found?.ok_or_else(|| unusable(format!("{source} is not a device")))?;
        if kind.is_some_and(|kind| kind != (found.is_block, found.is_fifo)) {
            return Err(unusable(format!("{source} does not have the type \"{}\"", self.kind)));
        }
        let (major, minor) = if self.major == 0 { (found.major, found.minor) } else { (self.major, self.minor) };
        // Without an owner, the device belongs to the container's user.
        let (mode, uid, gid) = (own_mode.unwrap_or(found.mode), self.uid, self.gid);
        Ok(PlannedDevice { major, minor, mode, uid, gid, ..found })
    }
}

impl Mount {
    fn planned(&self) -> Result<PlannedMount, String> {
        let Self { host_path, container_path, options, kind } = self;
        if !matches!(kind.as_str(), "" | "bind" | "none") {
            return Err(format!("it mounts a {kind} on {container_path}, which is not supported"));
        }
        let has = |names: &[&str]| options.iter().any(|option| names.contains(&option.as_str()));
        let is_other = |option: &&String| {
            let own = ["ro", "rw", "bind", "rbind"];
            !own.contains(&option.as_str()) && !["private", "slave", "shared"].iter().any(|end| option.ends_with(end))
        };
        let source = MountSource::Bind {
            path: PathBuf::from(host_path),
            recursive: has(&["rbind"]),
            create: false,
            follows_host: has(&["slave", "rslave"]),
            is_shared: has(&["shared", "rshared"]),
            writable_below: false,
            options: options.iter().filter(is_other).cloned().collect(),
        };
        Ok(PlannedMount { target: container_path.clone(), read_only: has(&["ro"]), source })
    }
}

impl Hook {
    fn planned(&self) -> PlannedHook {
        PlannedHook {
            name: self.hook_name.clone(),
            path: self.path.clone(),
            args: self.args.clone(),
            env: self.env.clone(),
            timeout_seconds: self.timeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::tests::plan;

    fn applied(edits: Value) -> Result<ContainerPlan, String> {
        let (edits, mut plan): (Edits, _) = (serde_json::from_value(edits).unwrap(), plan());
        edits.apply(&mut plan, "a.com/b=0").map(|()| plan).map_err(|error| error.to_string())
    }

    #[test]
    fn devices_have_the_values_of_the_spec_and_otherwise_those_of_the_host() {
        let device = |node: Value| {
            let plan = applied(json!({"deviceNodes": [node]}))?;
            let PlannedDevice { is_block, is_fifo, major, minor, mode, access, .. } = plan.devices[0].clone();
            Ok::<_, String>((is_block, is_fifo, major, minor, mode, access))
        };
        let null = |mode, access: &str| Ok((false, false, 1, 3, mode, access.to_owned()));
        assert_eq!(device(json!({"path": "/dev/null"})), null(0o666, "rwm"));
        assert_eq!(device(json!({"path": "/dev/x", "hostPath": "/dev/null", "fileMode": 0o20600})), null(0o600, "rwm"));
        assert_eq!(device(json!({"path": "/dev/null", "permissions": "none"})), null(0o666, ""));
        let lacking = json!({"path": "/dev/lacking", "type": "b", "major": 7, "minor": 9});
        assert_eq!(device(lacking), Ok((true, false, 7, 9, 0o666, "rwm".into())));
        assert_eq!(device(json!({"path": "/dev/pipe", "type": "p"})), Ok((false, true, 0, 0, 0o666, "rwm".into())));
        for (node, problem) in [
            (json!({"path": "/dev/lacking"}), "device /dev/lacking"),
            (json!({"path": "/dev/lacking", "type": "c"}), "device /dev/lacking"),
            (json!({"path": "/dev/null", "type": "b"}), "/dev/null does not have the type \"b\""),
            (json!({"path": "/dev/null", "permissions": "x"}), "invalid permissions \"x\""),
            (json!({"path": "/etc"}), "/etc is not a device"),
        ] {
            assert!(device(node).unwrap_err().contains(problem), "{problem}");
        }
    }

    #[test]
    fn group_0_is_ignored_and_mounts_keep_their_options() {
        let mount =
            json!({"hostPath": "/etc", "containerPath": "/x", "options": ["ro", "nosuid", "rbind", "rprivate"]});
        let plan = applied(json!({"additionalGids": [0, 44], "mounts": [mount, mount]})).unwrap();
        assert_eq!((plan.groups.as_slice(), plan.mounts.len()), (&["44".to_owned()][..], 1));
        let MountSource::Bind { recursive: true, options, .. } = &plan.mounts[0].source else { panic!("{plan:?}") };
        assert!(plan.mounts[0].read_only && *options == ["nosuid"], "{options:?}");
        let unknown = applied(json!({"hooks": [{"hookName": "later", "path": "/bin/true"}]})).unwrap_err();
        assert!(unknown.ends_with("unknown hook \"later\""), "{unknown}");
    }
}
