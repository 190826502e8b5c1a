//! Compares two specs setting by setting, with units and without defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use rswarm_stack::IMAGE_LABEL;
use rswarm_types::edge::domain;
use rswarm_types::parse::format_duration;
use rswarm_types::payload::PayloadKind;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{
    BindOptions, ContainerSpec, EndpointSpec, FileRef, Healthcheck, Mount, MountKind, NetworkAttachment, OnUpdate,
    Placement, Privileges, PublishMode, Resources, RestartPolicy, STACK_LABEL, ServiceMode, ServiceSpec, TaskSpec,
    TmpfsOptions, UpdateConfig, VolumeOptions, format_wait,
};
use rswarm_types::stack::ACCEPTED_FOLDER_LABEL;
use rswarm_types::volume::VolumeSettings;
use rswarm_types::{Bytes, NanoCpus};

use crate::deploy::BUILT_LABEL;
use crate::human::service_image;
use crate::shell;

/// Names of networks by their ids.
pub type NetworkNames = BTreeMap<String, String>;

/// A setting that differs. Items of a list that stay are left out. An empty side means that nothing is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The setting's name, such as `Reserved memory`.
    pub field: String,
    pub before: Vec<String>,
    pub after: Vec<String>,
}

/// Returns the differences between two specs. Without `before`, returns the settings that are not the default.
pub fn of_service(before: Option<&ServiceSpec>, after: &ServiceSpec, networks: &NetworkNames) -> Vec<Difference> {
    let old = Settings::of(before.unwrap_or(&ServiceSpec::default()), networks);
    let mut all = Vec::new();
    for ((field, old), (_, new)) in old.0.into_iter().zip(Settings::of(after, networks).0) {
        if old == new || before.is_none() && (field == "Stack" || new.is_empty()) {
            continue;
        }
        let old = if before.is_some() { old } else { Vec::new() };
        let (gone, added) = (without(&old, &new), without(&new, &old));
        // If only the order differs, the whole lists show that.
        let (before, after) = if gone.is_empty() && added.is_empty() { (old, new) } else { (gone, added) };
        all.push(Difference { field, before, after });
    }
    // The digest and the platforms follow from the image's name.
    if all.iter().any(|difference| difference.field == "Image") {
        all.retain(|difference| difference.field != "Image digest" && difference.field != "Platforms");
    }
    all
}

/// Returns the differences between the settings of a volume, with the keys of compose files.
pub fn of_volume(before: Option<&VolumeSettings>, after: Option<&VolumeSettings>) -> Vec<Difference> {
    let mut values: BTreeMap<String, [Vec<String>; 2]> = BTreeMap::new();
    for (side, settings) in [before, after].into_iter().enumerate() {
        for (key, value) in settings.map(VolumeSettings::listed).unwrap_or_default() {
            values.entry(key.to_owned()).or_default()[side].push(value);
        }
    }
    let changed = values.into_iter().filter(|(_, [before, after])| before != after);
    changed.map(|(field, [before, after])| Difference { field, before, after }).collect()
}

fn without(items: &[String], others: &[String]) -> Vec<String> {
    let others: BTreeSet<&String> = others.iter().collect_tree();
    items.iter().filter(|item| !others.contains(item)).cloned().collect()
}

/// All settings of a spec with their values. Every spec gives the same names in the same order.
///
/// The patterns name every field, so that a new one does not compile until plans show it.
#[derive(Default)]
struct Settings(Vec<(String, Vec<String>)>);

impl Settings {
    fn of(spec: &ServiceSpec, names: &NetworkNames) -> Self {
        #[rustfmt::skip]
        let ServiceSpec {
            name, labels, task, mode, autoscale, update, rollback, canary, endpoint, depends_on, schedule, is_stateful,
            starts_in_parallel, priority, as_given: _, shows_uname: _, compose: _, one_off: _,
        } = spec;
        let TaskSpec {
            container,
            resources,
            generic_resources,
            restart,
            placement,
            networks,
            log_driver,
            force_update,
        } = task;
        let mut all = Self::default();
        all.container(container);
        let (replicas, at_once) = match *mode {
            ServiceMode::Replicated { replicas } => (replicas.to_string(), 0),
            ServiceMode::ReplicatedJob { completions, max_concurrent } => (completions.to_string(), max_concurrent),
            ServiceMode::Global | ServiceMode::GlobalJob => (String::new(), 0),
        };
        all.one("Mode", mode);
        all.one("Replicas", &replicas);
        all.list("Autoscaling", autoscale.iter().map(ToString::to_string).collect());
        all.when("Concurrent tasks", at_once > 0, &at_once);
        all.when("Priority", !priority.is_empty(), priority);
        all.flag("Stateful", *is_stateful);
        all.flag("Parallel start", *starts_in_parallel);
        all.list(
            "Schedule",
            schedule.iter().map(|s| format!("{} {}", s.cron, s.time_zone).trim().to_owned()).collect(),
        );
        all.one("Overlapping runs", &schedule.as_ref().map(|schedule| schedule.overlap).unwrap_or_default());
        all.list("Depends on", depends_on.iter().map(|on| format!("{} ({})", on.service, on.condition)).collect());
        all.resources(resources);
        all.list(
            "Generic resources",
            generic_resources.iter().map(|(kind, count)| format!("{kind}={count}")).collect(),
        );
        all.placement(placement);
        all.list("Networks", networks.iter().map(|one| network(one, name, names)).collect());

        let EndpointSpec { mode, balance, ports, access } = endpoint;
        let host = |mode: PublishMode| if mode == PublishMode::Host { " (host)" } else { "" };
        all.list("Ports", ports.iter().map(|port| format!("{port}{}", host(port.mode))).collect());
        all.list("Allowed clients", access.allow.iter().map(ToString::to_string).collect());
        all.list("Sites of ports", access.sites.clone());
        all.one("Endpoint mode", mode);
        all.one("Affinity", &balance.affinity());
        all.one("Preferred tasks", &balance.prefer());
        let domains: BTreeMap<&String, &String> = domain::labels(labels).collect_tree();
        all.list("Domains", domains.values().map(|text| (*text).clone()).collect());
        let mut labels = labels.clone();
        labels.retain(|key, _| !domains.contains_key(key));
        all.list("Labels", own_labels(&labels));
        all.list("Stack", labels.get(STACK_LABEL).cloned().into_iter().collect());

        let RestartPolicy { condition, delay, max_attempts, window } = *restart;
        all.one("Restart condition", &condition);
        all.one("Restart delay", &format_duration(delay));
        all.when("Restart attempts", max_attempts > 0, &max_attempts);
        all.time("Restart window", Some(window).filter(|window| !window.is_zero()));
        all.rollout("Update", update.unwrap_or_default());
        all.list("Canaries", canary.iter().map(ToString::to_string).collect());
        all.rollout("Rollback", rollback.unwrap_or_default());
        all.one("Log driver", &log_driver.as_ref().map_or("", |driver| driver.name.as_str()));
        all.list("Log options", log_driver.as_ref().map(|driver| pairs(&driver.options)).unwrap_or_default());
        all.one("Forced restarts", force_update);
        all
    }

    fn container(&mut self, container: &ContainerSpec) {
        #[rustfmt::skip]
        let ContainerSpec {
            image, labels, command, args, env, hostname, dir, user, groups, privileges, tty, open_stdin, read_only,
            stop_signal, stop_grace, healthcheck, mounts, hosts, dns, init, sysctls, cap_add, cap_drop, ulimits,
            oom_score_adj, files, devices, host,
        } = container;
        self.one("Image", &service_image(image));
        self.one("Image digest", &image.split_once('@').map_or("", |(_, digest)| digest));
        self.one("Entrypoint", &line(command));
        self.one("Command", &line(args));
        self.list("Variables", env.clone());
        for (field, kind) in [("Secrets", PayloadKind::Secret), ("Configs", PayloadKind::Config)] {
            self.list(field, files.iter().filter(|one| one.kind == kind).map(file).collect());
        }
        self.list("Mounts", mounts.iter().map(mount).collect());
        self.one("Hostname", hostname);
        self.one("Working directory", dir);
        self.one("User", user);
        self.list("Groups", groups.clone());
        self.list("Container labels", own_labels(labels));

        let Healthcheck { test, interval, timeout, start_period, start_interval, retries } =
            healthcheck.clone().unwrap_or_default();
        self.one("Health check", &line(&test));
        self.time("Health interval", interval);
        self.time("Health timeout", timeout);
        self.time("Health start period", start_period);
        self.time("Health start interval", start_interval);
        self.when("Health retries", retries > 0, &retries);
        self.one("Stop signal", stop_signal);
        self.time("Stop grace period", *stop_grace);
        self.flag("Terminal", *tty);
        self.flag("Open input", *open_stdin);
        self.flag("Read-only root", *read_only);
        self.when("Init", init.is_some(), &if *init == Some(true) { "yes" } else { "no" });
        self.list("Extra hosts", hosts.iter().map(|host| format!("{}={}", host.name, host.address)).collect());
        self.list("DNS servers", dns.nameservers.iter().map(ToString::to_string).collect());
        self.list("DNS search", dns.search.clone());
        self.list("DNS options", dns.options.clone());

        let Privileges { no_new_privileges, seccomp_unconfined, selinux_disabled, apparmor, shares_users } = privileges;
        self.flag("No new privileges", *no_new_privileges);
        self.when("Seccomp", *seccomp_unconfined, &"unconfined");
        self.when("SELinux", *selinux_disabled, &"disabled");
        self.one("AppArmor", apparmor);
        self.when("User namespace", *shares_users, &"host");
        self.list("Added capabilities", cap_add.clone());
        self.list("Dropped capabilities", cap_drop.clone());
        self.list("Devices", devices.clone());
        self.list("Host options", host.words());
        self.list("Sysctls", pairs(sysctls));
        self.list(
            "Ulimits",
            ulimits.iter().map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard)).collect(),
        );
        self.when("OOM score", *oom_score_adj != 0, oom_score_adj);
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
        self.one("Swap limit", &limit_swap.map(swap).unwrap_or_default());
        self.when("Swappiness", swappiness.is_some(), &swappiness.unwrap_or_default());
        self.when("Process limit", *limit_pids > 0, limit_pids);
    }

    fn placement(&mut self, placement: &Placement) {
        let Placement { constraints, preferences, max_replicas_per_node, platforms, volume_wait } = placement;
        self.list("Constraints", constraints.clone());
        self.list("Spread over", preferences.iter().map(|preference| preference.descriptor.clone()).collect());
        self.when("Replicas per node", *max_replicas_per_node > 0, max_replicas_per_node);
        self.list("Platforms", platforms.iter().map(|one| format!("{}/{}", one.os, one.architecture)).collect());
        self.one("Volume wait", &volume_wait.map(format_wait).unwrap_or_default());
    }

    fn rollout(&mut self, kind: &str, config: UpdateConfig) {
        let UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order, progress_deadline } =
            config;
        self.one(&format!("{kind} parallelism"), &parallelism);
        self.one(&format!("{kind} delay"), &format_duration(delay));
        self.one(&format!("{kind} order"), &order);
        self.one(&format!("{kind} failure action"), &failure_action);
        self.one(&format!("{kind} monitor"), &format_duration(monitor));
        self.one(&format!("{kind} failure ratio"), &max_failure_ratio);
        self.time(&format!("{kind} progress deadline"), Some(progress_deadline).filter(|time| !time.is_zero()));
    }

    fn list(&mut self, field: &str, values: Vec<String>) {
        self.0.push((field.to_owned(), values));
    }

    fn when(&mut self, field: &str, is_set: bool, value: &dyn Display) {
        let value = value.to_string();
        self.list(field, if is_set && !value.is_empty() { vec![value] } else { Vec::new() });
    }

    fn one(&mut self, field: &str, value: &dyn Display) {
        self.when(field, true, value);
    }

    fn flag(&mut self, field: &str, is_on: bool) {
        self.one(field, &if is_on { "yes" } else { "no" });
    }

    fn time(&mut self, field: &str, time: Option<Duration>) {
        self.one(field, &time.map(format_duration).unwrap_or_default());
    }
}

fn line(words: &[String]) -> String {
    words.iter().map(|word| shell::word(word)).collect::<Vec<_>>().join(" ")
}

fn pairs(map: &BTreeMap<String, String>) -> Vec<String> {
    map.iter().map(|(key, value)| format!("{key}={value}")).collect()
}

/// Returns whether deploys add this label by themselves.
pub(crate) fn is_internal_label(key: &str) -> bool {
    [STACK_LABEL, IMAGE_LABEL, BUILT_LABEL, ACCEPTED_FOLDER_LABEL].contains(&key)
}

/// Returns the labels without those that every deploy adds.
fn own_labels(labels: &BTreeMap<String, String>) -> Vec<String> {
    let own = labels.iter().filter(|(key, _)| !is_internal_label(key));
    own.map(|(key, value)| format!("{key}={value}")).collect()
}

/// Appends the options that are set, and then `more`, in brackets.
fn with_options(text: String, options: &[(bool, String)], more: Vec<String>) -> String {
    let set = options.iter().filter(|(is_set, _)| *is_set).map(|(_, option)| option.clone());
    let all: Vec<String> = set.chain(more).collect();
    if all.is_empty() { text } else { format!("{text} ({})", all.join(", ")) }
}

fn network(attachment: &NetworkAttachment, service: &str, names: &NetworkNames) -> String {
    let NetworkAttachment { target, aliases, driver_opts } = attachment;
    // A deploy adds the service's name in the file as an alias.
    let alias = |alias: &String| (!service.ends_with(&format!("_{alias}")), format!("alias {alias}"));
    let aliases: Vec<(bool, String)> = aliases.iter().map(alias).collect();
    with_options(names.get(target).unwrap_or(target).clone(), &aliases, pairs(driver_opts))
}

fn file(file: &FileRef) -> String {
    let FileRef {
        kind: _,
        source,
        id: _,
        version,
        target: _,
        uid,
        gid,
        mode,
        on_update,
        is_archive: _,
        fills: _,
        original,
    } = file;
    let options = [
        (*version > 1, format!("version {version}")),
        ((*uid, *gid) != (0, 0), format!("owner {uid}:{gid}")),
        (*mode != 0o444, format!("mode {mode:04o}")),
        (*on_update != OnUpdate::Restart, format!("on update: {on_update}")),
        (original.is_some(), format!("from {}", original.as_ref().map_or("", |own| &own.path))),
    ];
    with_options(format!("{source}:{}", file.path()), &options, Vec::new())
}

fn mount(mount: &Mount) -> String {
    let Mount { kind, source, target, read_only, bind, volume, tmpfs } = mount;
    let BindOptions { propagation, non_recursive, create_source, writable_below, project_path: _, volume: _ } = bind;
    let VolumeOptions { no_copy, labels, subpath, driver, options: driver_options } = volume;
    let TmpfsOptions { size, mode, options: tmpfs_options } = tmpfs;
    let options = [
        (*kind == MountKind::Tmpfs, "tmpfs".to_owned()),
        (*read_only, "read-only".to_owned()),
        (!propagation.is_empty(), propagation.clone()),
        (*non_recursive, "not recursive".to_owned()),
        (*create_source, "creates the source".to_owned()),
        (*writable_below, "writable below".to_owned()),
        (*no_copy, "no copy".to_owned()),
        (!subpath.is_empty(), format!("subpath {subpath}")),
        (!driver.is_empty(), format!("driver {driver}")),
        (*size > Bytes(0), size.to_string()),
        (mode.is_some(), format!("mode {:04o}", mode.unwrap_or_default())),
    ];
    let more = [pairs(driver_options), own_labels(labels), tmpfs_options.clone()].concat();
    with_options(if source.is_empty() { target.clone() } else { format!("{source}:{target}") }, &options, more)
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::StandbySettings;

    use super::*;
    use rswarm_types::source::StackSource;

    fn spec(settings: &str) -> ServiceSpec {
        let compose = format!("services: {{web: {{{settings}}}}}\nvolumes: {{data: {{}}}}\n");
        let files = BTreeMap::from([("compose.yml".to_owned(), compose.into_bytes())]);
        let upload = StackSource { compose: vec!["compose.yml".into()], files, ..StackSource::default() };
        rswarm_stack::source::load("shop", &upload, None).unwrap().0.services.remove(0)
    }

    fn told(before: Option<&ServiceSpec>, after: &ServiceSpec) -> Vec<String> {
        let line = |one: Difference| format!("{}: {} > {}", one.field, one.before.join("|"), one.after.join("|"));
        of_service(before, after, &NetworkNames::new()).into_iter().map(line).collect()
    }

    #[test]
    fn a_new_service_shows_no_defaults() {
        let new = spec("image: 'nats:2.11', volumes: ['data:/data:ro']");
        let expected = ["Image:  > nats:2.11", "Mounts:  > shop_data:/data (read-only)", "Networks:  > shop_default"];
        assert_eq!(told(None, &new), expected);
    }

    #[test]
    fn a_change_shows_units_and_only_the_items_that_differ() {
        let before = spec("image: web, environment: [A=1, B=1], deploy: {resources: {reservations: {memory: 2G}}}");
        let after = spec(
            "image: web, environment: [A=1, B=2], \
             deploy: {resources: {reservations: {memory: 768M}}, update_config: {delay: 20s}}",
        );
        let expected = ["Variables: B=1 > B=2", "Reserved memory: 2GiB > 768MiB", "Update delay: 0s > 20s"];
        assert_eq!(told(Some(&before), &after), expected);
        assert_eq!(told(Some(&after), &after), [""; 0]);
        let mut reordered = before.clone();
        reordered.task.container.env.reverse();
        assert_eq!(told(Some(&before), &reordered), ["Variables: A=1|B=1 > B=1|A=1"]);
    }

    #[test]
    fn a_digest_is_shown_only_if_the_name_stays() {
        let with = |image: &str| {
            let mut spec = ServiceSpec::default();
            spec.task.container.image = image.into();
            spec
        };
        let old = with("web:1@sha256:a");
        assert_eq!(told(Some(&old), &with("web:2@sha256:b")), ["Image: web:1 > web:2"]);
        assert_eq!(told(Some(&old), &with("web:1@sha256:b")), ["Image digest: sha256:a > sha256:b"]);
    }

    #[test]
    fn a_volume_shows_only_the_settings_that_change() {
        let with = |copies| VolumeSettings { standby: Some(StandbySettings::new(copies)), ..VolumeSettings::default() };
        let expected = Difference { field: "standby.copies".into(), before: vec!["1".into()], after: vec!["2".into()] };
        assert_eq!(of_volume(Some(&with(1)), Some(&with(2))), [expected]);
    }
}
