//! Docker's `ContainerSpec` object.

use rswarm_types::parse::mount::LOCAL_DRIVER;
use rswarm_types::payload::PayloadKind;
use rswarm_types::spec::container::{DnsConfig, UNCONFINED};
use rswarm_types::spec::{ContainerSpec, Healthcheck, Mount, Privileges, VolumeOptions};

use super::nanos;
use super::payload::references;
use super::service::Defaults;
use crate::json::{Json, Object, list};

pub fn container(spec: &ContainerSpec, defaults: Defaults) -> Object {
    let ContainerSpec {
        image,
        labels,
        command,
        args,
        env,
        hostname,
        dir,
        user,
        groups,
        privileges,
        tty,
        open_stdin,
        read_only,
        stop_signal,
        stop_grace,
        healthcheck,
        mounts,
        hosts,
        dns,
        init,
        sysctls,
        cap_add,
        cap_drop,
        ulimits,
        oom_score_adj,
        files,
        devices,
        host,
        hooks,
    } = spec;
    Object::new()
        .with("Image", image)
        .with_some("Labels", labels)
        .with_some("Command", command)
        .with_some("Args", args)
        .with_some("Hostname", hostname)
        .with_some("Env", env)
        .with_some("Dir", dir)
        .with_some("User", user)
        .with_some("Groups", groups)
        .with_some("Privileges", shown_privileges(privileges))
        .with_given("Init", *init)
        .with_some("StopSignal", stop_signal)
        .with_some("TTY", *tty)
        .with_some("OpenStdin", *open_stdin)
        .with_some("ReadOnly", *read_only)
        .with_some("Mounts", list(mounts, mount))
        .with_given("StopGracePeriod", stop_grace.map(nanos))
        .with_some("Healthcheck", healthcheck.as_ref().map(health))
        // Docker puts the address first, as in `/etc/hosts`.
        .with_some("Hosts", list(hosts, |host| format!("{} {}", host.address, host.name)))
        .with_some("DNSConfig", dns_config(dns))
        .with_some("Secrets", references(files, PayloadKind::Secret, defaults))
        .with_some("Configs", references(files, PayloadKind::Config, defaults))
        .with("Isolation", "default")
        .with_some("Sysctls", sysctls)
        .with_some("CapabilityAdd", capabilities(cap_add))
        .with_some("CapabilityDrop", capabilities(cap_drop))
        .with_some(
            "Ulimits",
            list(ulimits, |limit| {
                Object::new().with("Name", &limit.name).with("Hard", limit.hard).with("Soft", limit.soft)
            }),
        )
        .with_some("OomScoreAdj", *oom_score_adj)
        .with_some("Devices", devices)
        .with_some("HostOptions", &host.words())
        .with_some("Hooks", list(hooks, ToString::to_string))
}

/// Adds the prefix `CAP_`, as Docker does.
fn capabilities(names: &[String]) -> Json {
    list(names, |name| if name == "ALL" { name.clone() } else { format!("CAP_{name}") })
}

fn shown_privileges(privileges: &Privileges) -> Object {
    let seccomp = privileges.seccomp_unconfined.then(|| Object::new().with("Mode", "unconfined"));
    let armor = (privileges.apparmor == UNCONFINED).then(|| Object::new().with("Mode", "disabled"));
    let label = privileges.selinux_disabled.then(|| Object::new().with("Disable", true));
    Object::new()
        .with_some("NoNewPrivileges", privileges.no_new_privileges)
        .with_some("SELinuxContext", label)
        .with_some("Seccomp", seccomp)
        .with_some("AppArmor", armor)
        .with_some("UsernsMode", privileges.shares_users.then_some("host"))
}

pub fn health(check: &Healthcheck) -> Object {
    Object::new()
        .with_some("Test", &check.test)
        .with_some("Interval", check.interval.map(nanos))
        .with_some("Timeout", check.timeout.map(nanos))
        .with_some("StartPeriod", check.start_period.map(nanos))
        .with_some("StartInterval", check.start_interval.map(nanos))
        .with_some("Retries", check.retries)
}

fn dns_config(dns: &DnsConfig) -> Object {
    Object::new()
        .with_some("Nameservers", list(&dns.nameservers, ToString::to_string))
        .with_some("Search", &dns.search)
        .with_some("Options", &dns.options)
}

/// Names the local driver only if the volume has options, as Docker's client does.
fn driver_config(volume: &VolumeOptions) -> Object {
    let is_plain = volume.driver.is_empty() && volume.options.is_empty();
    let name = if volume.driver.is_empty() { LOCAL_DRIVER } else { &volume.driver };
    Object::new().with_some("Name", if is_plain { "" } else { name }).with_some("Options", &volume.options)
}

pub(super) fn mount(mount: &Mount) -> Object {
    let Mount { bind, volume, tmpfs, .. } = mount;
    Object::new()
        .with("Type", mount.kind.to_string())
        .with_some("Source", &mount.source)
        .with("Target", &mount.target)
        .with_some("ReadOnly", mount.read_only)
        .with_some(
            "BindOptions",
            Object::new()
                .with_some("Propagation", &bind.propagation)
                .with_some("NonRecursive", bind.non_recursive)
                .with_some("ReadOnlyNonRecursive", bind.writable_below)
                .with_some("CreateMountpoint", bind.create_source),
        )
        .with_some(
            "VolumeOptions",
            Object::new()
                .with_some("NoCopy", volume.no_copy)
                .with_some("Labels", &volume.labels)
                .with_some("DriverConfig", driver_config(volume))
                .with_some("Subpath", &volume.subpath),
        )
        .with_some(
            "TmpfsOptions",
            Object::new()
                .with_some("SizeBytes", tmpfs.size.0)
                .with_some("Mode", tmpfs.mode)
                .with_some("Options", list(&tmpfs.options, |option| tmpfs_option(option))),
        )
        .with_some("ImageOptions", Object::new().with_some("Subpath", &mount.image_subpath))
}

/// Returns an option of a tmpfs mount as `["WORD"]` or `["NAME", "VALUE"]`.
fn tmpfs_option(option: &str) -> Json {
    list(option.splitn(2, '='), |part| part)
}
