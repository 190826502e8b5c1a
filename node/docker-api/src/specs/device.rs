//! Reads a container's devices: `Devices`, and `DeviceRequests` for GPUs and CDI device names.

use bollard_stubs::models::{DeviceMapping, DeviceRequest as GivenRequest};
use rswarm_types::device::{DeviceRequest, Wanted, check_capability};
use rswarm_types::spec::TaskSpec;

use super::{Read, later};
use crate::answer::ApiError;

/// Adds devices to a task's requirements.
///
/// # Errors
/// If a device request is invalid, or has options.
pub fn add(task: &mut TaskSpec, mappings: Option<Vec<DeviceMapping>>, requests: Option<Vec<GivenRequest>>) -> Read<()> {
    for DeviceMapping { path_on_host, path_in_container, cgroup_permissions } in mappings.unwrap_or_default() {
        let source = path_on_host.unwrap_or_default();
        let target = path_in_container.filter(|path| !path.is_empty()).unwrap_or_else(|| source.clone());
        let access = cgroup_permissions.filter(|access| !access.is_empty()).unwrap_or_else(|| "rwm".into());
        task.container.devices.push(format!("{source}:{target}:{access}"));
    }
    for GivenRequest { driver, count, device_ids, capabilities, options } in requests.unwrap_or_default() {
        let invalid = |problem: String| ApiError::invalid(format!("invalid DeviceRequests: {problem}"));
        capabilities.iter().flatten().flatten().try_for_each(|name| check_capability(name)).map_err(invalid)?;
        later(options.is_some_and(|options| !options.is_empty()), "DeviceRequests.Options")?;
        let wanted = match (device_ids.filter(|names| !names.is_empty()), count) {
            (Some(names), _) => Wanted::Named(names),
            (None, Some(count @ 0..)) => Wanted::Count(count.unsigned_abs()),
            (None, _) => Wanted::All,
        };
        let request = DeviceRequest { driver: driver.unwrap_or_default(), wanted };
        request.add_to(task).map_err(invalid)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_paths_names_and_numbers() {
        let mapping = DeviceMapping { path_on_host: Some("/dev/fuse".into()), ..DeviceMapping::default() };
        let gpus = GivenRequest { count: Some(2), ..GivenRequest::default() };
        let named =
            GivenRequest { driver: Some("cdi".into()), device_ids: Some(vec!["a.com/b=c".into()]), ..gpus.clone() };
        let mut task = TaskSpec::default();
        add(&mut task, Some(vec![mapping]), Some(vec![gpus, named])).unwrap();
        assert_eq!(task.container.devices, ["/dev/fuse:/dev/fuse:rwm", "a.com/b=c"]);
        assert_eq!(task.generic_resources["nvidia.com/gpu"], 2);
        let other = GivenRequest { driver: Some("other".into()), ..GivenRequest::default() };
        assert!(add(&mut task, None, Some(vec![other])).unwrap_err().text.contains("driver \"other\" is not known"));
    }
}
