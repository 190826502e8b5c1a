//! The options of [`HostAccess`] by the names of their flags, for the command line, compose files and lists of changes.

use crate::disk::{DiskLimit, DiskMeasure};
use crate::host_access::HostAccess;
use crate::parse::{ParseError, parse_bytes, parse_label};
use crate::spec::{Privileges, short_hash};
use crate::units::Bytes;

const MEASURES: [DiskMeasure; 6] = [
    DiskMeasure::Weight,
    DiskMeasure::DiskWeight,
    DiskMeasure::ReadBytes,
    DiskMeasure::WriteBytes,
    DiskMeasure::ReadOperations,
    DiskMeasure::WriteOperations,
];
const SECURITY_OPTIONS: &str = "apparmor=PROFILE, apparmor=unconfined, no-new-privileges, seccomp=FILE, seccomp=unconfined, systempaths=unconfined";

impl HostAccess {
    /// Applies one flag, whose name has no dashes in front. An empty value restores the default, also of a list.
    ///
    /// # Errors
    /// Returns an error if the flag does not allow this value.
    pub fn set(&mut self, flag: &str, value: &str, privileges: &mut Privileges) -> Result<(), ParseError> {
        let check = |is_good: bool, allowed: &str| match is_good {
            true => Ok(()),
            false => Err(ParseError::new(value, "it is not supported", allowed)),
        };
        match (flag, value) {
            ("annotation", "") => self.annotations.clear(),
            ("annotation", _) => self.annotations.extend([parse_label(value)?]),
            ("cgroup-parent", _) => value.clone_into(&mut self.cgroup_parent),
            ("cgroupns", "" | "private" | "host") => self.shares_cgroups = value == "host",
            ("cgroupns", _) => check(false, "private, host")?,
            ("cpu-shares", _) => {
                self.cpu_shares =
                    value.parse().map_err(|_| ParseError::new(value, "not a number", "2-262144, or 0"))?;
            }
            ("cpuset-cpus", _) => value.clone_into(&mut self.cpus),
            ("cpuset-mems", _) => value.clone_into(&mut self.memory_nodes),
            ("device-cgroup-rule", "") => self.device_rules.clear(),
            ("device-cgroup-rule", _) if self.device_rules.iter().any(|rule| rule == value) => {}
            ("device-cgroup-rule", _) => self.device_rules.push(value.to_owned()),
            ("domainname", _) => value.clone_into(&mut self.domain),
            ("ipc", _) => check(self.take_ipc(value), "private, shareable, none, host, container:NAME")?,
            ("oom-kill-disable", _) => self.keeps_out_of_memory = value == "true",
            ("pid", _) => check(self.take_pid(value), "host, container:NAME")?,
            ("privileged", _) => self.privileged = value == "true",
            ("security-opt", "") => {
                (self.masked_paths, self.read_only_paths, self.seccomp_profile) = Default::default();
                *privileges = Privileges { shares_users: privileges.shares_users, ..Privileges::default() };
            }
            ("security-opt", _) => check(self.take_security_option(value, privileges), SECURITY_OPTIONS)?,
            ("shm-size", "") => self.shared_memory = Bytes(0),
            ("shm-size", _) => self.shared_memory = parse_bytes(value)?,
            ("storage-opt", "") => self.disk_size = Bytes(0),
            ("storage-opt", _) => {
                let (name, size) = value.split_once('=').unwrap_or((value, ""));
                self.take_storage_option(name, size).map_err(|problem| ParseError::new(value, problem, "size=SIZE"))?;
            }
            ("uts", "" | "host") => self.shares_uts = value == "host",
            ("uts", _) => check(false, "host")?,
            _ => {
                let measure = MEASURES.into_iter().find(|measure| measure.to_string() == flag);
                let measure = measure.ok_or_else(|| ParseError::new(flag, "no such flag", "a flag of rswarm run"))?;
                let new = (!matches!(value, "" | "0")).then(|| DiskLimit::parse(measure, value)).transpose()?;
                self.disk_limits
                    .retain(|old| old.measure != measure || new.as_ref().is_some_and(|new| new.disk != old.disk));
                self.disk_limits.extend(new);
            }
        }
        Ok(())
    }

    /// Returns the options of a service that differ from their defaults, as `NAME` or `NAME=VALUE`. Each comes with
    /// whether it gives the container more rights.
    #[must_use]
    pub fn settings(&self) -> Vec<(String, bool)> {
        // The pattern names every field, so that a new one does not compile until somebody has decided about it.
        #[rustfmt::skip]
        let Self {
            privileged, device_rules, shares_pid, shares_ipc, shares_uts, shares_cgroups, shared_memory, domain,
            cpu_shares, cpu_period_us: _, cpu_quota_us: _, cpus, memory_nodes, volumes_from, volume_driver: _,
            exposed: _, links, disk_limits, masked_paths, read_only_paths, annotations, window: _, cgroup_parent,
            keeps_out_of_memory, disk_size, ipc, pid, seccomp_profile, leader, joins_network,
        } = self;
        let mut all = Vec::new();
        let mut add = |is_set: bool, widens: bool, text: std::fmt::Arguments<'_>| {
            all.extend(is_set.then(|| (text.to_string(), widens)));
        };
        add(*privileged, true, format_args!("privileged"));
        for (name, is_set) in
            [("pid", shares_pid), ("ipc", shares_ipc), ("uts", shares_uts), ("cgroupns", shares_cgroups)]
        {
            add(*is_set, true, format_args!("{name}=host"));
        }
        add(masked_paths.is_some() || read_only_paths.is_some(), true, format_args!("systempaths=unconfined"));
        add(*keeps_out_of_memory, true, format_args!("oom-kill-disable"));
        add(!cgroup_parent.is_empty(), true, format_args!("cgroup-parent={cgroup_parent}"));
        device_rules.iter().for_each(|rule| add(true, true, format_args!("device-cgroup-rule={rule}")));
        annotations.iter().for_each(|(key, value)| add(true, true, format_args!("annotation={key}={value}")));
        add(!seccomp_profile.is_empty(), true, format_args!("seccomp=profile-{}", short_hash(seccomp_profile)));
        add(shared_memory.0 > 0, false, format_args!("shm-size={shared_memory}"));
        add(disk_size.0 > 0, false, format_args!("storage-opt=size={disk_size}"));
        add(*cpu_shares > 0, false, format_args!("cpu-shares={cpu_shares}"));
        for DiskLimit { measure, disk, value } in disk_limits {
            add(true, false, format_args!("{measure}={disk}{}{value}", if disk.is_empty() { "" } else { ":" }));
        }
        let texts = [
            ("domainname", domain),
            ("cpuset-cpus", cpus),
            ("cpuset-mems", memory_nodes),
            ("leader", leader),
            ("ipc", ipc),
            ("pid", pid),
        ];
        let lists = volumes_from.iter().map(|one| ("volumes-from", one)).chain(links.iter().map(|one| ("link", one)));
        for (name, text) in texts.into_iter().chain(lists) {
            add(!text.is_empty(), false, format_args!("{name}={text}"));
        }
        add(*joins_network, false, format_args!("network=leader"));
        all
    }

    /// Returns the texts of [`Self::settings`].
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        self.settings().into_iter().map(|(text, _)| text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_value_undoes_a_flag() {
        let (mut host, mut privileges) = Default::default();
        for text in ["pid=host", "ipc=shareable", "cpuset-cpus=0", "device-cgroup-rule=c 1:3 r", "blkio-weight=300"] {
            let (flag, value) = text.split_once('=').unwrap();
            HostAccess::set(&mut host, flag, value, &mut privileges).unwrap();
            assert_eq!(host.words(), [text]);
            host.set(flag, "", &mut privileges).unwrap();
            assert!(host.is_empty(), "{text}");
        }
    }
}
