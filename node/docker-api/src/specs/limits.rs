//! Reads the resource limits of new and existing containers.

use bollard_stubs::models::{HostConfig, ThrottleDevice};
use rswarm_api::{Wire, pb};
use rswarm_types::disk::{DiskLimit, DiskMeasure};
use rswarm_types::spec::Resources;
use rswarm_types::{Bytes, NanoCpus};

use super::standalone::restart_rule;
use super::{Read, count, is_set, later};
use crate::answer::ApiError;

/// Rejects limits that rswarm does not support.
///
/// # Errors
/// Names the first one that is set.
pub fn refuse_unknown(host: &HostConfig) -> Read<()> {
    for (is_asked, what) in [
        (is_set(host.cpu_realtime_period.as_ref()), "CpuRealtimePeriod (--cpu-rt-period)"),
        (is_set(host.cpu_realtime_runtime.as_ref()), "CpuRealtimeRuntime (--cpu-rt-runtime)"),
    ] {
        later(is_asked, what)?;
    }
    for (given, what) in [
        (host.cpu_count, "CpuCount"),
        (host.cpu_percent, "CpuPercent"),
        (host.io_maximum_iops, "IOMaximumIOps"),
        (host.io_maximum_bandwidth, "IOMaximumBandwidth"),
    ] {
        if is_set(given.as_ref()) {
            return Err(ApiError::not_yet(&format!("{what} is for Windows only, and this node runs Linux")));
        }
    }
    Ok(())
}

/// Reads the CPU limit, given as a number of CPUs or as microseconds in each period. 0 means no limit.
///
/// # Errors
/// On numbers below 0.
fn cpu_limit(host: &HostConfig) -> Read<NanoCpus> {
    let quota = NanoCpus::of_quota(cpu_quota_us(host)?, count("CpuPeriod", host.cpu_period)?);
    Ok(NanoCpus(count("NanoCpus", host.nano_cpus)?).max(quota))
}

/// Reads the CPU quota. 0 means that there is none.
///
/// # Errors
/// If the limit is also given as a number of CPUs.
pub fn cpu_quota_us(host: &HostConfig) -> Read<u64> {
    let quota = host.cpu_quota.unwrap_or_default().max(0).unsigned_abs();
    if quota > 0 && is_set(host.nano_cpus.as_ref()) {
        return Err(ApiError::invalid("Conflicting options: Nano CPUs and CPU Quota cannot both be set"));
    }
    Ok(quota)
}

/// Reads the limits that services also support.
///
/// # Errors
/// On numbers that are not allowed.
pub fn resources(host: &HostConfig) -> Read<Resources> {
    let limit_memory = count("Memory", host.memory)?;
    let both = host.memory_swap.unwrap_or_default();
    let memory = i64::try_from(limit_memory).unwrap_or(i64::MAX);
    let limit_swap = match both {
        0 => None,
        -1 => Some(-1),
        _ if both < memory => {
            return Err(ApiError::invalid("Minimum memoryswap limit should be larger than memory limit, see usage"));
        }
        _ => Some(both - memory),
    };
    Ok(Resources {
        limit_cpu: cpu_limit(host)?,
        limit_memory: Bytes(limit_memory),
        limit_swap,
        swappiness: host.memory_swappiness.and_then(|percent| u32::try_from(percent).ok()),
        limit_pids: host.pids_limit.and_then(|pids| u64::try_from(pids).ok()).unwrap_or_default(),
        reserve_memory: Bytes(count("MemoryReservation", host.memory_reservation)?),
        ..Resources::default()
    })
}

/// Reads the disk limits.
///
/// # Errors
/// On numbers below 0.
pub fn disk_limits(host: &HostConfig) -> Read<Vec<DiskLimit>> {
    let mut limits = Vec::new();
    let mut add = |measure: DiskMeasure, disk: &Option<String>, value: u64| {
        if value > 0 {
            limits.push(DiskLimit { measure, disk: disk.clone().unwrap_or_default(), value });
        }
    };
    add(DiskMeasure::Weight, &None, host.blkio_weight.unwrap_or_default().into());
    for device in host.blkio_weight_device.iter().flatten() {
        add(DiskMeasure::DiskWeight, &device.path, device.weight.unwrap_or_default() as u64);
    }
    for (measure, devices) in [
        (DiskMeasure::ReadBytes, &host.blkio_device_read_bps),
        (DiskMeasure::WriteBytes, &host.blkio_device_write_bps),
        (DiskMeasure::ReadOperations, &host.blkio_device_read_iops),
        (DiskMeasure::WriteOperations, &host.blkio_device_write_iops),
    ] {
        for ThrottleDevice { path, rate } in devices.iter().flatten() {
            add(measure, path, count(&measure.to_string(), *rate)?);
        }
    }
    Ok(limits)
}

/// Reads the body of `POST /containers/NAME/update`, which contains a part of `HostConfig`. Clients send all fields.
/// Zero or empty means no change, except for `PidsLimit`, where zero removes the limit.
///
/// # Errors
/// Names a field that only a new container can have.
pub fn container_update(name: &str, given: HostConfig) -> Read<pb::UpdateContainerRequest> {
    refuse_unknown(&given)?;
    for (is_asked, what) in [
        (is_set(given.blkio_weight.as_ref()), "BlkioWeight"),
        (is_set(given.blkio_weight_device.as_ref()), "BlkioWeightDevice"),
        (is_set(given.blkio_device_read_bps.as_ref()), "BlkioDeviceReadBps"),
        (is_set(given.blkio_device_write_bps.as_ref()), "BlkioDeviceWriteBps"),
        (is_set(given.blkio_device_read_iops.as_ref()), "BlkioDeviceReadIOps"),
        (is_set(given.blkio_device_write_iops.as_ref()), "BlkioDeviceWriteIOps"),
        (is_set(given.cgroup_parent.as_ref()), "CgroupParent"),
        (is_set(given.oom_kill_disable.as_ref()), "OomKillDisable"),
        (is_set(given.devices.as_ref()), "Devices"),
        (is_set(given.device_cgroup_rules.as_ref()), "DeviceCgroupRules"),
        (is_set(given.device_requests.as_ref()), "DeviceRequests"),
        (given.memory_swappiness.is_some_and(|percent| percent > 0), "MemorySwappiness"),
        (is_set(given.init.as_ref()), "Init"),
        (is_set(given.ulimits.as_ref()), "Ulimits"),
    ] {
        later(is_asked, &format!("changing {what}"))?;
    }
    let number = |given: Option<i64>| given.filter(|number| *number != 0);
    let text = |given: Option<String>| given.filter(|text| !text.is_empty());
    let size = |given: Option<i64>| number(given).and_then(|number| u64::try_from(number).ok());
    let restart =
        given.restart_policy.clone().filter(|policy| policy.name.is_some_and(|name| !name.as_ref().is_empty()));
    Ok(pb::UpdateContainerRequest {
        name: name.to_owned(),
        cpu: Some(count("NanoCpus", given.nano_cpus)?).filter(|cpu| *cpu > 0),
        cpu_period_us: Some(count("CpuPeriod", given.cpu_period)?).filter(|period| *period > 0),
        // -1 removes the limit.
        cpu_quota_us: number(given.cpu_quota).and(Some(cpu_quota_us(&given)?)),
        memory: size(given.memory),
        memory_reservation: size(given.memory_reservation),
        swap: number(given.memory_swap),
        pids: given.pids_limit.map(|pids| u64::try_from(pids).unwrap_or_default()),
        restart: restart.map(|policy| restart_rule(Some(policy))).transpose()?.to_pb(),
        cpu_shares: size(given.cpu_shares),
        cpus: text(given.cpuset_cpus),
        memory_nodes: text(given.cpuset_mems),
    })
}
