//! Flags that give a container access to its node.

use rswarm_types::host_access::{HostAccess, is_usual_runtime};
use rswarm_types::network::Addresses;
use rswarm_types::parse::mount::driver_name;
use rswarm_types::parse::parse_publish;
use rswarm_types::seccomp;
use rswarm_types::spec::{NetworkAttachment, Privileges};
use rswarm_types::standalone::{ADDRESS_OPTION, MAC_OPTION, parse_mac};
use rswarm_types::validate;

use super::{Problems, Surroundings};
use crate::args::host_flags::{AccessFlags, HostFlags};

/// Returns the access to its node that the flags of `run` give a container. Some security options are stored in
/// `privileges`.
pub fn host_access(
    flags: &HostFlags,
    privileges: &mut Privileges,
    around: &Surroundings<'_>,
    problems: &mut Problems,
) -> HostAccess {
    match flags.userns.as_deref() {
        None | Some("" | "host") => privileges.shares_users = flags.userns.as_deref() == Some("host"),
        Some(text) => problems.add("--userns", format!("\"{text}\"\n       allowed: host")),
    }
    if let Some(name) = flags.runtime.as_ref().filter(|name| !is_usual_runtime(name)) {
        problems
            .add("--runtime", format!("\"{name}\": the runtime is set for the whole node: rswarm daemon --runtime"));
    }
    let exposed = problems.each("--expose", &flags.expose, parse_publish).concat();
    let mut host = HostAccess {
        cpu_period_us: flags.cpu_period.unwrap_or_default(),
        cpu_quota_us: flags.cpu_quota.unwrap_or_default().max(0).unsigned_abs(),
        volumes_from: flags.volumes_from.clone(),
        volume_driver: driver_name(flags.volume_driver.as_deref().unwrap_or_default()),
        exposed: exposed.iter().map(|port| format!("{}/{}", port.target, port.protocol)).collect(),
        links: flags.link.clone(),
        ..HostAccess::default()
    };
    apply(&flags.access, (&mut host, privileges), around, problems);
    problems.broken(validate::host_access(&host));
    host
}

/// Applies the flags that services and standalone containers share.
pub fn apply(
    flags: &AccessFlags,
    (host, privileges): (&mut HostAccess, &mut Privileges),
    around: &Surroundings<'_>,
    problems: &mut Problems,
) {
    macro_rules! given {
        ($from:expr, $($field:ident),*) => { [$((stringify!($field), $from.$field.iter().map(ToString::to_string).collect::<Vec<_>>())),*] };
    }
    let own = given!(
        flags,
        annotation,
        cgroup_parent,
        cgroupns,
        cpu_shares,
        cpuset_cpus,
        cpuset_mems,
        device_cgroup_rule,
        domainname,
        ipc,
        oom_kill_disable,
        pid,
        privileged,
        security_opt,
        shm_size,
        storage_opt,
        uts
    );
    let disks = given!(
        flags.disks,
        blkio_weight,
        blkio_weight_device,
        device_read_bps,
        device_write_bps,
        device_read_iops,
        device_write_iops
    );
    for (field, values) in own.into_iter().chain(disks) {
        let flag = format!("--{}", field.replace('_', "-"));
        for value in values {
            let read = |path: &str| (around.read)(path.as_ref());
            match if field == "security_opt" { seccomp::with_content(&value, read) } else { Ok(value.clone()) } {
                Ok(whole) => problems.take(&flag, host.set(&flag[2..], &whole, privileges)).unwrap_or_default(),
                Err(problem) => problems.add(&flag, format!("\"{value}\": {problem}")),
            }
        }
    }
}

/// Adds the requested addresses to the first network, or to the default network if there is none.
pub fn place(flags: &HostFlags, networks: &mut Vec<NetworkAttachment>, problems: &mut Problems) {
    let addresses = Addresses { v4: flags.ip, v6: flags.ip6 };
    let mac = flags.mac_address.as_ref().filter(|mac| {
        let is_good = parse_mac(mac).is_some();
        if !is_good {
            problems.add("--mac-address", format!("\"{mac}\"\n       allowed: six octets, e.g. 02:42:ac:11:00:0a"));
        }
        is_good
    });
    if addresses.is_empty() && mac.is_none() {
        return;
    }
    if networks.is_empty() {
        networks.push(NetworkAttachment { target: "bridge".into(), ..NetworkAttachment::default() });
    }
    let Some(first) = networks.first_mut() else { return };
    if !addresses.is_empty() {
        first.driver_opts.insert(ADDRESS_OPTION.into(), addresses.to_string());
    }
    if let Some(mac) = mac {
        first.driver_opts.insert(MAC_OPTION.into(), mac.clone());
    }
}
