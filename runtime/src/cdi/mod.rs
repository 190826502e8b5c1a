//! Adds devices to containers, by their CDI names (Container Device Interface) or paths.
//!
//! Tools of the device vendors write specs to two folders on the node. `/var/run/cdi` has priority over `/etc/cdi`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use rswarm_types::device::{self, Device};
use rswarm_types::sort::SortExt;
use serde::Deserialize;

use crate::plan::{ContainerPlan, PlannedDevice};

mod document;
mod edits;

use edits::{Edits, text};

/// Folders with specs, in increasing priority.
const FOLDERS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// Maximum number of devices in a folder such as `--device /dev/snd`.
const FOLDER_DEVICES_MAX: usize = 256;

/// A device cannot be added to a container.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("this node has no device {0}")]
    Unknown(String),
    #[error("device {name}: {problem}")]
    Unusable { name: String, problem: String },
    #[error("device {}", path.display())]
    Path { path: PathBuf, source: io::Error },
}

/// The specs on this node. They are read again when a file has changed.
#[derive(Debug)]
pub struct DeviceSpecs {
    folders: Vec<PathBuf>,
    last: Mutex<(Vec<Stamp>, Arc<Devices>)>,
}

/// Identifies the version of a file by its path, time and size.
type Stamp = (PathBuf, Option<SystemTime>, u64);

/// All CDI devices, by class.
#[derive(Debug, Default)]
pub struct Devices(BTreeMap<String, BTreeMap<String, Vec<Edits>>>);

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    kind: String,
    devices: Vec<Named>,
    /// Changes that apply to every device of the spec.
    container_edits: Edits,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Named {
    #[serde(deserialize_with = "text")]
    name: String,
    container_edits: Edits,
}

impl Default for DeviceSpecs {
    fn default() -> Self {
        Self::in_folders(FOLDERS.map(PathBuf::from).to_vec())
    }
}

impl DeviceSpecs {
    /// Reads the specs in these folders, in increasing priority.
    pub fn in_folders(folders: Vec<PathBuf>) -> Self {
        Self { folders, last: Mutex::default() }
    }

    /// Returns the current devices.
    pub fn devices(&self) -> Arc<Devices> {
        let stamps: Vec<Stamp> = self.folders.iter().flat_map(|folder| stamps(folder)).collect();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0 != stamps {
            *last = (stamps.clone(), Arc::new(Devices::read(&stamps)));
        }
        Arc::clone(&last.1)
    }
}

fn stamps(folder: &Path) -> Vec<Stamp> {
    let is_spec = |path: &Path| path.extension().is_some_and(|end| end == "json" || end == "yaml" || end == "yml");
    let files = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut stamps: Vec<Stamp> = files
        .filter(|path| is_spec(path))
        .filter_map(|path| fs::metadata(&path).ok().map(|known| (path, known.modified().ok(), known.len())))
        .collect();
    stamps.order();
    stamps
}

impl Devices {
    fn read(files: &[Stamp]) -> Self {
        let mut all = Self::default();
        for (path, ..) in files {
            let spec = fs::read_to_string(path).map_err(|error| error.to_string()).and_then(|text| spec(&text));
            match spec {
                Ok(spec) => all.add(spec),
                Err(problem) => tracing::warn!(path = %path.display(), problem, "invalid device specification ignored"),
            }
        }
        all
    }

    fn add(&mut self, spec: Spec) {
        let Spec { kind, devices, container_edits } = spec;
        let class = self.0.entry(kind).or_default();
        for Named { name, container_edits: own } in devices {
            class.insert(name, vec![container_edits.clone(), own]);
        }
    }

    /// Returns the complete names, sorted. Each class also has a name for all its devices.
    pub fn names(&self) -> Vec<String> {
        let of_class = |(class, devices): (&String, &BTreeMap<String, Vec<Edits>>)| {
            let mut names: Vec<String> = devices.keys().map(|name| format!("{class}={name}")).collect();
            names.push(format!("{class}={}", device::ALL));
            names.order();
            names.dedup();
            names
        };
        self.0.iter().filter(|(_, devices)| !devices.is_empty()).flat_map(of_class).collect()
    }

    /// Returns the devices of each class with a single name each. Vendors provide several names for the same device,
    /// and one for all devices.
    pub fn distinct(&self) -> BTreeMap<String, Vec<String>> {
        let of_class = |devices: &BTreeMap<String, Vec<Edits>>| {
            let mut known: Vec<(&String, &Vec<Edits>)> = Vec::new();
            let mut all: Vec<_> = devices.iter().filter(|(name, _)| *name != device::ALL).collect();
            // Prefer the shortest name, which is usually the device's number.
            all.order_by_key(|(name, _)| (name.len(), *name));
            for (name, edits) in all {
                if known.iter().all(|(_, other)| *other != edits) {
                    known.push((name, edits));
                }
            }
            known.into_iter().map(|(name, _)| name.clone()).collect()
        };
        self.0.iter().map(|(class, devices)| (class.clone(), of_class(devices))).collect()
    }

    /// Adds devices to a container, named as in `--device`.
    ///
    /// # Errors
    ///
    /// Returns the first device that does not exist or cannot be added.
    pub fn give(&self, plan: &mut ContainerPlan, wanted: &[String]) -> Result<(), DeviceError> {
        let mut given: Vec<&Edits> = Vec::new();
        for text in wanted {
            let unknown = || DeviceError::Unknown(text.clone());
            match Device::read(text).map_err(|_| unknown())? {
                Device::Path { source, target, access } => add_path(plan, source, target, access)?,
                Device::Cdi { class, name } => {
                    let devices = self.0.get(class).ok_or_else(unknown)?;
                    let edits: Vec<&Edits> = match devices.get(name) {
                        Some(edits) => edits.iter().collect(),
                        None if name == device::ALL && !devices.is_empty() => devices.values().flatten().collect(),
                        None => return Err(unknown()),
                    };
                    for edits in edits {
                        // Apply changes only once if several devices share them.
                        if !given.contains(&edits) {
                            edits.apply(plan, text)?;
                            given.push(edits);
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

fn spec(text: &str) -> Result<Spec, String> {
    let spec: Spec = serde_json::from_value(document::read(text)?).map_err(|error| error.to_string())?;
    if !device::is_class(&spec.kind) {
        return Err(format!("kind \"{}\" does not have the form VENDOR/CLASS", spec.kind));
    }
    match spec.devices.iter().find(|named| !device::is_name(&named.name)) {
        Some(named) => Err(format!("\"{}\" is not a valid device name", named.name)),
        None => Ok(spec),
    }
}

/// Adds a device of the host, or all devices in a folder.
fn add_path(plan: &mut ContainerPlan, source: &str, target: &str, access: &str) -> Result<(), DeviceError> {
    let path = Path::new(source);
    if let Some(device) = planned(path, target, access)? {
        plan.devices.push(device);
        return Ok(());
    }
    let failed = |source: io::Error| DeviceError::Path { path: path.to_owned(), source };
    let mut names: Vec<String> = Vec::new();
    for entry in fs::read_dir(path).map_err(failed)? {
        names.push(entry.map_err(failed)?.file_name().to_string_lossy().into_owned());
    }
    names.order();
    let before = plan.devices.len();
    for name in names.iter().take(FOLDER_DEVICES_MAX) {
        plan.devices.extend(planned(&path.join(name), &format!("{target}/{name}"), access)?);
    }
    match plan.devices.len() - before {
        0 => Err(DeviceError::Unusable { name: source.to_owned(), problem: "the folder contains no devices".into() }),
        _ => Ok(()),
    }
}

/// Returns the container's device for a path on the host, or `None` if the path is not a device.
pub(crate) fn planned(source: &Path, target: &str, access: &str) -> Result<Option<PlannedDevice>, DeviceError> {
    let known = fs::metadata(source).map_err(|error| DeviceError::Path { path: source.to_owned(), source: error })?;
    let kind = known.file_type();
    if !kind.is_char_device() && !kind.is_block_device() && !kind.is_fifo() {
        return Ok(None);
    }
    Ok(Some(PlannedDevice {
        path: target.to_owned(),
        is_block: kind.is_block_device(),
        is_fifo: kind.is_fifo(),
        major: rustix::fs::major(known.rdev()),
        minor: rustix::fs::minor(known.rdev()),
        mode: known.mode() & 0o777,
        uid: Some(known.uid()),
        gid: Some(known.gid()),
        access: access.to_owned(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::plan;

    fn specs(files: &[(&str, &str)]) -> (tempfile::TempDir, DeviceSpecs) {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let specs = DeviceSpecs::in_folders(vec![folder.path().join("etc"), folder.path().join("run")]);
        (folder, specs)
    }

    const YAML: &str = "cdiVersion: 0.6.0
kind: example.com/null
containerEdits:
  env: [SHARED=1]
  mounts:
  - {hostPath: /etc, containerPath: /opt/etc, options: [ro, rbind]}
devices:
- name: '0'
  containerEdits:
    deviceNodes:
    - {path: /dev/nothing, hostPath: /dev/null, permissions: rw}
    hooks:
    - {hookName: createContainer, path: /bin/true, args: [\"true\"]}
- name: uuid-of-0
  containerEdits:
    deviceNodes:
    - {path: /dev/nothing, hostPath: /dev/null, permissions: rw}
    hooks:
    - {hookName: createContainer, path: /bin/true, args: [\"true\"]}
- name: '1'
  containerEdits:
    deviceNodes:
    - {path: /dev/zeros, hostPath: /dev/zero}
    additionalGids: [44]
";

    #[test]
    fn a_container_gets_the_edits_from_the_specs_of_its_devices() {
        let (_folder, specs) = specs(&[("etc/a.yaml", YAML), ("etc/broken.json", "{"), ("etc/notes.txt", "x")]);
        let devices = specs.devices();
        let names = ["0", "1", "all", "uuid-of-0"].map(|name| format!("example.com/null={name}"));
        assert_eq!(devices.names(), names);
        assert_eq!(devices.distinct()["example.com/null"], ["0", "1"], "each device once");
        let mut plan = plan();
        devices.give(&mut plan, &names[..2]).unwrap();
        let found: Vec<_> =
            plan.devices.iter().map(|d| (d.path.as_str(), d.major, d.minor, d.access.as_str())).collect();
        assert_eq!(found, [("/dev/nothing", 1, 3, "rw"), ("/dev/zeros", 1, 5, "rwm")]);
        assert_eq!(plan.mounts.len(), 1, "what they share is there once");
        assert!(plan.mounts[0].read_only && plan.env.contains(&"SHARED=1".to_owned()));
        assert_eq!((plan.hooks[0].name.as_str(), plan.groups.as_slice()), ("createContainer", &["44".to_owned()][..]));
    }

    #[test]
    fn a_changed_spec_is_read_again_and_the_later_folder_wins() {
        let (folder, specs) = specs(&[("etc/a.yaml", YAML)]);
        assert_eq!(specs.devices().names().len(), 4);
        fs::create_dir(folder.path().join("run")).unwrap();
        let other = r#"{"kind": "example.com/null", "devices": [{"name": "0", "containerEdits": {"env": ["RUN=1"]}}]}"#;
        fs::write(folder.path().join("run/b.json"), other).unwrap();
        let mut plan = plan();
        specs.devices().give(&mut plan, &["example.com/null=0".into()]).unwrap();
        assert!(plan.devices.is_empty() && plan.env.contains(&"RUN=1".to_owned()), "{plan:?}");
    }

    #[test]
    fn a_device_that_the_node_lacks_is_reported() {
        let (_folder, specs) = specs(&[]);
        for (wanted, words) in [
            ("example.com/null=0", "this node has no device example.com/null=0"),
            ("/dev/none", "device /dev/none"),
            ("/etc:/dev/etc", "the folder contains no devices"),
        ] {
            let error = specs.devices().give(&mut plan(), &[wanted.into()]).unwrap_err().to_string();
            assert!(error.contains(words), "{wanted}: {error}");
        }
        let mut plan = plan();
        specs.devices().give(&mut plan, &["/dev/null:/dev/nothing:r".into()]).unwrap();
        assert_eq!((plan.devices[0].path.as_str(), plan.devices[0].access.as_str()), ("/dev/nothing", "r"));
    }
}
