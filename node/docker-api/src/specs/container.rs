//! Reads the parts that services and standalone containers have in common.

use std::time::Duration;

use bollard_stubs::models::{HealthConfig, Mount as GivenMount, ResourcesUlimits};
use rswarm_types::Bytes;
use rswarm_types::parse::mount::driver_name;
use rswarm_types::parse::parse_tmpfs;
use rswarm_types::spec::{BindOptions, Healthcheck, Mount, MountKind, TmpfsOptions, Ulimit, VolumeOptions};

use super::{Read, count, duration, map, word};
use crate::answer::ApiError;

/// Docker's minimum for durations in a health check.
const HEALTH_MIN: Duration = Duration::from_millis(1);

pub fn health(given: Option<HealthConfig>) -> Read<Option<Healthcheck>> {
    let Some(given) = given else { return Ok(None) };
    let time = |field: &str, given| match duration(field, given)? {
        Some(time) if time < HEALTH_MIN => {
            Err(ApiError::invalid(format!("{field} in Healthcheck cannot be less than 1ms")))
        }
        time => Ok(time),
    };
    let check = Healthcheck {
        test: given.test.unwrap_or_default(),
        interval: time("Interval", given.interval)?,
        timeout: time("Timeout", given.timeout)?,
        start_period: time("StartPeriod", given.start_period)?,
        start_interval: time("StartInterval", given.start_interval)?,
        retries: u32::try_from(count("Retries", given.retries)?).unwrap_or(u32::MAX),
    };
    // An empty object means that there is no health check.
    Ok((check != Healthcheck::default()).then_some(check))
}

/// Returns capabilities in capital letters, without their prefix.
pub fn capabilities(given: Option<Vec<String>>) -> Vec<String> {
    let bare = |name: String| {
        let name = name.to_ascii_uppercase();
        name.strip_prefix("CAP_").map(str::to_owned).unwrap_or(name)
    };
    given.unwrap_or_default().into_iter().map(bare).collect()
}

pub fn ulimits(given: Option<Vec<ResourcesUlimits>>) -> Vec<Ulimit> {
    let limit = |given: ResourcesUlimits| Ulimit {
        name: given.name.unwrap_or_default(),
        soft: given.soft.unwrap_or_default(),
        hard: given.hard.unwrap_or_default(),
    };
    given.unwrap_or_default().into_iter().map(limit).collect()
}

/// Rejects the isolation modes of Windows.
pub fn isolation(given: Option<impl AsRef<str>>) -> Read<()> {
    match given.as_ref().map_or("", AsRef::as_ref) {
        "" | "default" => Ok(()),
        other => Err(ApiError::invalid(format!("invalid Isolation \"{other}\": Linux only supports \"default\""))),
    }
}

pub fn mounts(given: Option<Vec<GivenMount>>) -> Read<Vec<Mount>> {
    given.unwrap_or_default().into_iter().map(mount).collect()
}

fn mount(given: GivenMount) -> Read<Mount> {
    let bind = given.bind_options.unwrap_or_default();
    let volume = given.volume_options.unwrap_or_default();
    let tmpfs = given.tmpfs_options.unwrap_or_default();
    let driver = volume.driver_config.unwrap_or_default();
    let subpath = volume.subpath.unwrap_or_default();
    if subpath.starts_with('/') || subpath.split('/').any(|part| part == "..") {
        return Err(ApiError::invalid(format!(
            "invalid mount config for type \"volume\": invalid Subpath \"{subpath}\": subpath must be a relative path within the \
             volume"
        )));
    }
    let kind = word::<MountKind>("mount type", given.typ.map(|kind| kind.to_string()))?;
    Ok(Mount {
        kind,
        image_subpath: given.image_options.and_then(|options| options.subpath).unwrap_or_default(),
        source: given.source.unwrap_or_default(),
        target: given.target.unwrap_or_default(),
        read_only: given.read_only.unwrap_or_default() || kind == MountKind::Image,
        bind: BindOptions {
            propagation: bind.propagation.map(|p| p.to_string()).unwrap_or_default(),
            non_recursive: bind.non_recursive.unwrap_or_default(),
            create_source: bind.create_mountpoint.unwrap_or_default(),
            writable_below: bind.read_only_non_recursive.unwrap_or_default(),
            project_path: String::new(),
            volume: Default::default(),
        },
        volume: VolumeOptions {
            no_copy: volume.no_copy.unwrap_or_default(),
            labels: map(volume.labels),
            subpath,
            driver: driver_name(&driver.name.unwrap_or_default()),
            options: map(driver.options),
        },
        tmpfs: TmpfsOptions {
            size: Bytes(count("SizeBytes", tmpfs.size_bytes)?),
            mode: tmpfs.mode.filter(|mode| *mode != 0).and_then(|mode| u32::try_from(mode).ok()),
            options: tmpfs_options(&tmpfs.options.unwrap_or_default())?,
        },
    })
}

/// Reads options for `mount(8)`. Each one is a word, or a name and a value.
fn tmpfs_options(given: &[Vec<String>]) -> Read<Vec<String>> {
    let all: Vec<String> = given.iter().map(|option| option.join("=")).collect();
    let read = parse_tmpfs(&format!("/:{}", all.join(",")));
    let read = read.map_err(|error| ApiError::invalid(format!("invalid TmpfsOptions.Options: {}", error.problem)))?;
    Ok(read.tmpfs.options)
}
