//! The settings of a service.

use std::collections::BTreeMap;
use std::iter::once_with;

use super::{Selection, Settings, pairs, yes_or_no};
use crate::edge::domain;
use crate::parse::service_image;
use crate::payload::PayloadKind;
use crate::spec::container::DnsConfig;
use crate::spec::{
    BUILT_LABEL, BindOptions, ComposeService, ContainerSpec, EndpointSpec, FileRef, Healthcheck, IMAGE_LABEL, Mount,
    MountKind, NetworkAttachment, OnUpdate, Placement, Privileges, PublishMode, Resources, RestartPolicy, STACK_LABEL,
    ServiceMode, ServiceSpec, TaskSpec, TmpfsOptions, UpdateConfig, VolumeOptions, format_wait,
};
use crate::stack::ACCEPTED_FOLDER_LABEL;
use crate::{Bytes, NanoCpus, shell};

/// Returns the names of the settings of an [`UpdateConfig`].
macro_rules! rollout_names {
    ($kind:literal) => {
        [
            concat!($kind, " parallelism"),
            concat!($kind, " delay"),
            concat!($kind, " order"),
            concat!($kind, " failure action"),
            concat!($kind, " monitor"),
            concat!($kind, " failure ratio"),
            concat!($kind, " progress deadline"),
        ]
    };
}

/// Lists the settings of a spec, with their units. `network_name` returns the name for the id of a network.
pub fn of_service(spec: &ServiceSpec, network_name: &dyn Fn(&str) -> String, selects: Selection) -> Settings {
    #[rustfmt::skip]
    let ServiceSpec {
        name, labels, task, mode, autoscale, update, rollback, canary, endpoint, depends_on, schedule, is_stateful,
        starts_in_parallel, priority, compose, one_off, allow_from, egress, as_given: _, shows_uname: _,
    } = spec;
    #[rustfmt::skip]
    let TaskSpec {
        container, resources, generic_resources, restart, placement, networks, log_driver, force_update,
    } = task;
    let mut all = Settings::new(selects);
    all.container(container);
    let (replicas, at_once) = match *mode {
        ServiceMode::Replicated { replicas } => (Some(replicas), 0),
        ServiceMode::ReplicatedJob { completions, max_concurrent } => (Some(completions), max_concurrent),
        ServiceMode::Global | ServiceMode::GlobalJob => (None, 0),
    };
    all.one("Mode", mode);
    all.list("Replicas", replicas);
    all.list("Autoscaling", autoscale);
    all.when("Concurrent tasks", at_once > 0, &at_once);
    all.when("Priority", !priority.is_empty(), priority);
    all.flag("Stateful", *is_stateful);
    all.flag("Parallel start", *starts_in_parallel);
    all.list("Schedule", schedule.iter().map(|own| format!("{} {}", own.cron, own.time_zone).trim().to_owned()));
    all.one("Overlapping runs", &schedule.as_ref().map(|schedule| schedule.overlap).unwrap_or_default());
    all.list("Allowed callers", allow_from);
    all.list("Egress", egress);
    all.list("Depends on", depends_on.iter().map(|on| format!("{} ({})", on.service, on.condition)));

    let ComposeService { key, container_name, restarts_with, exposed, is_single, runs_once } =
        compose.clone().unwrap_or_default();
    all.flag("One container on one host", is_single);
    all.flag("Runs once for each up", runs_once);
    all.list("Restarts with", restarts_with);
    all.when("Name in the file", key != spec.name_in_stack(), &key);
    all.one("Container name", &container_name);
    all.list("Exposed ports", exposed);
    all.list("One-off job of", one_off.iter().map(|job| &job.service));

    all.resources(resources);
    all.list("Generic resources", pairs(generic_resources));
    all.placement(placement);
    all.list("Networks", networks.iter().map(|one| network_name(&one.target)));
    all.list("Network options", networks.iter().map(|one| network_options(one, name, network_name)));
    all.endpoint(endpoint);
    all.list("Domains", domain::labels(labels).map(|(_, text)| text));
    all.list("Labels", once_with(|| labels_without_domains(labels)).flatten());
    all.list("Stack", labels.get(STACK_LABEL));

    let RestartPolicy { condition, delay, max_attempts, window } = *restart;
    all.one("Restart condition", &condition);
    all.time("Restart delay", Some(delay));
    all.when("Restart attempts", max_attempts > 0, &max_attempts);
    all.time("Restart window", Some(window).filter(|window| !window.is_zero()));
    all.rollout(rollout_names!("Update"), update.unwrap_or_default());
    all.list("Canaries", canary);
    all.rollout(rollout_names!("Rollback"), rollback.unwrap_or_default());
    all.list("Log driver", log_driver.iter().map(|driver| &driver.name));
    all.list("Log options", log_driver.iter().flat_map(|driver| pairs(&driver.options)));
    all.one("Forced restarts", force_update);
    all
}

impl Settings {
    fn container(&mut self, container: &ContainerSpec) {
        #[rustfmt::skip]
        let ContainerSpec {
            image, labels, command, args, env, hostname, dir, user, groups, privileges, tty, open_stdin, read_only,
            stop_signal, stop_grace, healthcheck, mounts, hosts, dns, init, sysctls, cap_add, cap_drop, ulimits,
            oom_score_adj, files, devices, host, hooks,
        } = container;
        self.list("Image", once_with(|| service_image(image)));
        self.list("Image digest", image.split_once('@').map(|(_, digest)| digest));
        self.line("Entrypoint", command);
        self.line("Command", args);
        self.list("Variables", env);
        for (name, kind) in [("Secrets", PayloadKind::Secret), ("Configs", PayloadKind::Config)] {
            self.list(name, files.iter().filter(|one| one.kind == kind).map(file));
        }
        self.list("File options", files.iter().map(file_options));
        self.list("Mounts", mounts.iter().map(mount));
        self.list("Volume drivers", mounts.iter().map(volume_driver));
        self.list("Mount options", mounts.iter().map(mount_options));
        self.one("Hostname", hostname);
        self.one("Working directory", dir);
        self.one("User", user);
        self.list("Groups", groups);
        self.list("Container labels", own_labels(labels));

        self.health(healthcheck.as_ref().unwrap_or(&Healthcheck::default()));
        self.list("Hooks", hooks);
        self.one("Stop signal", stop_signal);
        self.time("Stop grace period", *stop_grace);
        self.flag("Terminal", *tty);
        self.flag("Open input", *open_stdin);
        self.flag("Read-only root", *read_only);
        self.list("Init", init.map(yes_or_no));
        self.list("Extra hosts", hosts.iter().map(|host| format!("{}={}", host.name, host.address)));
        let DnsConfig { nameservers, search, options } = dns;
        self.list("DNS servers", nameservers);
        self.list("DNS search", search);
        self.list("DNS options", options);

        let Privileges { no_new_privileges, seccomp_unconfined, selinux_disabled, apparmor, shares_users } = privileges;
        self.flag("No new privileges", *no_new_privileges);
        self.when("Seccomp", *seccomp_unconfined, &"unconfined");
        self.when("SELinux", *selinux_disabled, &"disabled");
        self.one("AppArmor", apparmor);
        self.when("User namespace", *shares_users, &"host");
        self.list("Added capabilities", cap_add);
        self.list("Dropped capabilities", cap_drop);
        self.list("Devices", devices);
        self.list("Host options", once_with(|| host.words()).flatten());
        self.list("Sysctls", pairs(sysctls));
        self.list("Ulimits", ulimits.iter().map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard)));
        self.when("OOM score", *oom_score_adj != 0, oom_score_adj);
    }

    fn health(&mut self, check: &Healthcheck) {
        let Healthcheck { test, interval, timeout, start_period, start_interval, retries } = check;
        self.line("Health check", test);
        self.time("Health interval", *interval);
        self.time("Health timeout", *timeout);
        self.time("Health start period", *start_period);
        self.time("Health start interval", *start_interval);
        self.when("Health retries", *retries > 0, retries);
    }

    fn resources(&mut self, resources: &Resources) {
        let Resources { limit_cpu, limit_memory, limit_swap, swappiness, limit_pids, reserve_cpu, reserve_memory } =
            resources;
        self.when("Reserved CPUs", *reserve_cpu > NanoCpus(0), reserve_cpu);
        self.when("Reserved memory", *reserve_memory > Bytes(0), reserve_memory);
        self.when("CPU limit", *limit_cpu > NanoCpus(0), limit_cpu);
        self.when("Memory limit", *limit_memory > Bytes(0), limit_memory);
        let swap =
            |bytes: i64| u64::try_from(bytes).map_or_else(|_| "unlimited".into(), |bytes| Bytes(bytes).to_string());
        self.list("Swap limit", limit_swap.map(swap));
        self.list("Swappiness", swappiness);
        self.when("Process limit", *limit_pids > 0, limit_pids);
    }

    fn placement(&mut self, placement: &Placement) {
        let Placement { constraints, preferences, max_replicas_per_node, platforms, volume_wait } = placement;
        self.list("Constraints", constraints);
        self.list("Spread over", preferences.iter().map(|preference| &preference.descriptor));
        self.when("Replicas per node", *max_replicas_per_node > 0, max_replicas_per_node);
        self.list("Platforms", platforms.iter().map(|one| format!("{}/{}", one.os, one.architecture)));
        self.list("Volume wait", volume_wait.map(format_wait));
    }

    fn endpoint(&mut self, endpoint: &EndpointSpec) {
        let EndpointSpec { mode, balance, ports, access } = endpoint;
        self.list("Ports", ports);
        self.list("Ports in host mode", ports.iter().filter(|port| port.mode == PublishMode::Host));
        self.list("Allowed clients", &access.allow);
        self.list("Sites of ports", &access.sites);
        self.one("Endpoint mode", mode);
        self.one("Affinity", &balance.affinity());
        self.one("Preferred tasks", &balance.prefer());
    }

    fn rollout(&mut self, names: [&'static str; 7], config: UpdateConfig) {
        let UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order, progress_deadline } =
            config;
        let [of_parallelism, of_delay, of_order, of_action, of_monitor, of_ratio, of_deadline] = names;
        self.one(of_parallelism, &parallelism);
        self.time(of_delay, Some(delay));
        self.one(of_order, &order);
        self.one(of_action, &failure_action);
        self.time(of_monitor, Some(monitor));
        self.one(of_ratio, &max_failure_ratio);
        self.time(of_deadline, Some(progress_deadline).filter(|time| !time.is_zero()));
    }

    fn line(&mut self, name: &'static str, words: &[String]) {
        self.list(name, once_with(|| words.iter().map(|word| shell::word(word)).collect::<Vec<_>>().join(" ")));
    }
}

/// Returns whether deploys add this label by themselves.
pub fn is_internal_label(key: &str) -> bool {
    [STACK_LABEL, IMAGE_LABEL, BUILT_LABEL, ACCEPTED_FOLDER_LABEL].contains(&key)
}

/// Returns the labels without those that every deploy adds.
pub(super) fn own_labels(labels: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    labels.iter().filter(|(key, _)| !is_internal_label(key)).map(|(key, value)| format!("{key}={value}"))
}

fn labels_without_domains(labels: &BTreeMap<String, String>) -> Vec<String> {
    let mut others = labels.clone();
    for (key, _) in domain::labels(labels) {
        others.remove(key);
    }
    own_labels(&others).collect()
}

/// Returns the subject with the options that are set, and then `more`, in brackets. Empty if there are none.
fn with_options(subject: &str, options: &[(bool, String)], more: Vec<String>) -> String {
    let set = options.iter().filter(|(is_set, _)| *is_set).map(|(_, option)| option.clone());
    let all: Vec<String> = set.chain(more).collect();
    if all.is_empty() { String::new() } else { format!("{subject} ({})", all.join(", ")) }
}

fn network_options(attachment: &NetworkAttachment, service: &str, network_name: &dyn Fn(&str) -> String) -> String {
    let NetworkAttachment { target, aliases, driver_opts } = attachment;
    // A deploy adds the service's name in the file as an alias.
    let alias = |alias: &String| (!service.ends_with(&format!("_{alias}")), format!("alias {alias}"));
    with_options(&network_name(target), &Vec::from_iter(aliases.iter().map(alias)), pairs(driver_opts).collect())
}

fn file(file: &FileRef) -> String {
    let version = if file.version > 1 { format!(" (version {})", file.version) } else { String::new() };
    format!("{}:{}{version}", file.source, file.path())
}

fn file_options(file: &FileRef) -> String {
    #[rustfmt::skip]
    let FileRef {
        uid, gid, mode, on_update, original, env,
        kind: _, source: _, id: _, version: _, target: _, is_archive: _, fills: _,
    } = file;
    let options = [
        ((*uid, *gid) != (0, 0), format!("owner {uid}:{gid}")),
        (*mode != 0o444, format!("mode {mode:04o}")),
        (*on_update != OnUpdate::Restart, format!("on update: {on_update}")),
        (env.is_some(), env.as_ref().map(|env| format!("env: {env}")).unwrap_or_default()),
        (original.is_some(), format!("from {}", original.as_ref().map_or("", |own| &own.path))),
        (original.as_ref().is_some_and(|own| own.is_writable), "writable".to_owned()),
    ];
    with_options(&file.path(), &options, Vec::new())
}

fn mount(mount: &Mount) -> String {
    let Mount { kind, source, target, read_only, bind: _, volume: _, tmpfs: _, image_subpath: _ } = mount;
    let options = match (kind, read_only) {
        (MountKind::Tmpfs, true) => " (tmpfs, read-only)",
        (MountKind::Tmpfs, false) => " (tmpfs)",
        (MountKind::Image, _) => " (image)",
        (_, true) => " (read-only)",
        (_, false) => "",
    };
    format!("{source}{}{target}{options}", if source.is_empty() { "" } else { ":" })
}

fn volume_driver(mount: &Mount) -> String {
    let VolumeOptions { driver, options, .. } = &mount.volume;
    with_options(&mount.target, &[(!driver.is_empty(), format!("driver {driver}"))], pairs(options).collect())
}

fn mount_options(mount: &Mount) -> String {
    let BindOptions { propagation, non_recursive, create_source, writable_below, project_path: _, volume: _ } =
        &mount.bind;
    let VolumeOptions { no_copy, labels, subpath, driver: _, options: _ } = &mount.volume;
    let TmpfsOptions { size, mode, options: of_tmpfs } = &mount.tmpfs;
    let options = [
        (!propagation.is_empty(), propagation.clone()),
        (*non_recursive, "not recursive".to_owned()),
        (*create_source, "creates the source".to_owned()),
        (*writable_below, "writable below".to_owned()),
        (*no_copy, "no copy".to_owned()),
        (!subpath.is_empty(), format!("subpath {subpath}")),
        (!mount.image_subpath.is_empty(), format!("subpath {}", mount.image_subpath)),
        (*size > Bytes(0), size.to_string()),
        (mode.is_some(), format!("mode {:04o}", mode.unwrap_or_default())),
    ];
    with_options(&mount.target, &options, own_labels(labels).chain(of_tmpfs.iter().cloned()).collect())
}
