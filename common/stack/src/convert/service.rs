//! Converts a service, and validates the resulting spec.

use std::time::Duration;

use rswarm_types::edge::domain;
use rswarm_types::host_access::is_usual_runtime;
use rswarm_types::parse::choice::{AffinityWord, PreferWord};
use rswarm_types::parse::format_duration;
use rswarm_types::spec::{
    Autoscale, Balance, Canary, EndpointSpec, LogDriver, Placement, PortAccess, Schedule, ServiceSpec, TaskSpec,
    parse_wait,
};
use rswarm_types::validate::{self, Violation};

use super::networks::Networks;
use super::payloads::{self, Names};
use super::volumes::{Volumes, mounts};
use super::{
    Context, EXTENSION, autoscale, build, canary, compose, container, deploy, devices, domains, environment, labels,
    ports,
};
use crate::IMAGE_LABEL;
use crate::keys;
use crate::report::{Report, is_extension};
use crate::tree::{Entry, Node, Position, Value};

/// Options of log drivers that have no visible effect. They concern the compression of files and the size of buffers.
const IGNORED_LOG_OPTIONS: [&str; 2] = ["compress", "max-buffer-size"];

/// The positions of values in the files, for errors that are only found in the complete spec.
#[derive(Default)]
pub struct Origins(Vec<(&'static str, String, Position)>);

impl Origins {
    /// Remembers the position of a value for `of`. A violation is about this value if its field starts with the
    /// word `kind`, and its field or message contains `detail`.
    pub fn add(&mut self, kind: &'static str, detail: &str, place: Position) {
        self.0.push((kind, detail.into(), place));
    }

    /// Returns the position of the value that caused a violation. If several values match, returns the last one,
    /// because it conflicts with the earlier ones.
    fn of(&self, violation: &Violation) -> Option<Position> {
        let (kind, _) = violation.parts();
        let is_about = |detail: &str| violation.field.contains(detail) || violation.message.contains(detail);
        self.0.iter().rev().find(|(k, detail, _)| *k == kind && is_about(detail)).map(|(_, _, place)| *place)
    }
}

/// Converts a service. Returns `None` if it is not a mapping. `env_files` gets the secrets with its encrypted variables.
pub fn service(
    context: &Context<'_>,
    entry: &Entry,
    networks: &mut Networks,
    volumes: &Volumes,
    (payloads, env_files): (&Names, &mut Vec<rswarm_types::command::NewPayload>),
    report: &mut Report<'_>,
) -> Option<ServiceSpec> {
    let path = format!("services.{}", entry.key);
    if !matches!(entry.value.value, Value::Map(_)) {
        report.any_map(&path, &entry.value);
        return None;
    }
    let (mut origins, is_compose) = (Origins::default(), context.compose.is_some());
    let mut spec = ServiceSpec { name: context.service_name(&entry.key), ..ServiceSpec::default() };
    let mut own = Extension::default();
    let TaskSpec { container: target, log_driver, .. } = &mut spec.task;
    for entry in report.any_map(&path, &entry.value) {
        let path = format!("{path}.{}", entry.key);
        if !(is_compose && compose::keys::check(&path, entry, report) || compose::keys::is_restriction(entry)) {
            check_key(&path, entry, report);
        }
        if entry.value.value == Value::Null {
            continue;
        }
        match entry.key.as_str() {
            "labels" => target.labels.extend(labels(&path, &entry.value, report)),
            "logging" => *log_driver = logging(&path, &entry.value, &mut origins, report),
            EXTENSION => own = extension(&path, &entry.value, payloads, report),
            "ports" => spec.endpoint.ports = ports::ports(&path, &entry.value, &mut origins, report),
            _ => container::key(&path, entry, target, &mut origins, report),
        }
    }
    if entry.value.get("image").is_none() && entry.value.get("build").is_some() {
        target.image = build::default_image(context, &entry.key);
    }
    container::settle_capabilities(target);
    for (name, value) in environment::label_files(entry, context, report) {
        target.labels.entry(name).or_insert(value);
    }
    target.labels = context.labelled(std::mem::take(&mut target.labels));
    let encrypted;
    (target.env, encrypted) = environment::environment(context, entry, &mut origins, report);
    target.mounts = mounts(context, entry, volumes, &mut origins, report);
    target.files = payloads::files(entry, payloads, report);
    for (secret, file) in encrypted.into_iter().map(|own| own.secret(context)) {
        env_files.extend(Some(secret).filter(|new| !env_files.contains(new)));
        target.files.push(file);
    }
    if compose::keys::network_mode(entry).is_none_or(|mode| !is_compose && mode.scalar() != Some("none")) {
        spec.task.networks = networks.of_service(entry, report);
    }

    let deploy = deploy::deploy(entry, is_compose, &mut origins, report);
    spec.labels = context.labelled(deploy.labels);
    spec.labels.insert(IMAGE_LABEL.into(), spec.task.container.image.clone());
    own.domains.iter().for_each(|text| domain::add(&mut spec.labels, text));
    rswarm_types::follow::set_auto_update(&mut spec.labels, own.auto_update.each_ref().map(Option::as_deref));
    spec.mode = deploy.mode;
    spec.autoscale = own.autoscale;
    spec.endpoint = EndpointSpec { mode: deploy.endpoint, balance: own.balance, access: own.access, ..spec.endpoint };
    spec.task.placement = Placement { volume_wait: own.volume_wait, ..deploy.placement };
    spec.task.resources = deploy.resources;
    spec.task.generic_resources = deploy.generic_resources;
    devices::devices(&path, entry, is_compose, &mut spec.task, report);
    spec.task.restart = deploy.restart;
    spec.update = deploy.update;
    spec.schedule = own.schedule;
    if let Some(progress_deadline) = own.progress_deadline {
        spec.update.get_or_insert_default().progress_deadline = progress_deadline;
    }
    spec.rollback = deploy.rollback;
    spec.canary = own.canary;
    spec.starts_in_parallel = own.starts_in_parallel;
    spec.priority = own.priority;
    if own.is_stateful {
        // Other services use the name within the stack.
        spec.make_stateful(&entry.key);
    }
    match context.compose {
        Some(compose) => compose::keys::apply(context, compose, entry, &mut spec, report),
        None => compose::keys::apply_restrictions(context, entry, &mut spec, report),
    }
    judge(&path, entry, &spec, &origins, report);
    Some(spec)
}

/// Reports keys that have no effect, that Docker forbids, that are not supported yet, or that are unknown.
fn check_key(path: &str, entry: &Entry, report: &mut Report<'_>) {
    let key = entry.key.as_str();
    let hint = if compose::keys::is_honoured(key) { ", or deploy with --compose" } else { "" };
    if keys::UNSUPPORTED.contains(&key) && !hint.is_empty() {
        report.needs_compose(path, entry.place);
    } else if keys::UNSUPPORTED.contains(&key) {
        report.ignore(path, entry.place);
    } else if let Some(reason) = keys::DEPRECATED.iter().find(|(name, _)| *name == key) {
        report.deprecated.insert(*reason);
        report.for_compose.extend((!hint.is_empty()).then(|| key.to_owned()));
    } else if let Some((_, advice)) = keys::FORBIDDEN.iter().find(|(name, _)| *name == key) {
        report.error(entry.place, format!("unsupported option {path}: {advice}{hint}"));
    } else if keys::LATER.contains(&key) {
        if !is_usual(entry) {
            let unless = if hint.is_empty() { "" } else { " without --compose" };
            report.error(entry.place, format!("{path} is not supported{unless}"));
        }
    } else if !keys::SERVICE.contains(&key) && !is_extension(key) {
        let parent = path.strip_suffix(&format!(".{key}")).unwrap_or(path);
        report.unknown(parent, entry, &keys::SERVICE);
    }
}

/// Returns whether an unsupported key only requests the default behaviour.
pub fn is_usual(entry: &Entry) -> bool {
    let Value::Text(text) = &entry.value.value else { return entry.value.value == Value::Null };
    entry.key == "runtime" && is_usual_runtime(text)
        || entry.key == "isolation" && ["", "default"].contains(&text.as_str())
}

/// The settings from [`EXTENSION`].
#[derive(Default)]
struct Extension {
    autoscale: Option<Autoscale>,
    balance: Balance,
    volume_wait: Option<Duration>,
    progress_deadline: Option<Duration>,
    canary: Option<Canary>,
    schedule: Option<Schedule>,
    is_stateful: bool,
    starts_in_parallel: bool,
    priority: rswarm_types::pressure::Priority,
    access: PortAccess,
    /// Texts for the labels with domains.
    domains: Vec<String>,
    /// The schedule, the mode and the time zone.
    auto_update: [Option<String>; 3],
}

/// Reads `{affinity: none|client-ip|cookie, prefer: any|local, volume_wait: DURATION|forever, progress_deadline: DURATION,
/// schedule: TIMES, time_zone: ZONE, schedule_overlap: wait|replace, stateful: BOOL, domain: DOMAINS,
/// drain: DURATION, autoscale: SETTINGS, canary: SETTINGS, parallel_start: BOOL, port_allow: LISTS,
/// port_site: SITES}`.
fn extension(path: &str, node: &Node, secrets: &Names, report: &mut Report<'_>) -> Extension {
    let mut own = Extension::default();
    let mut schedule = Schedule::default();
    let mut for_domains = Vec::new();
    for Entry { key, value, place } in report.map(path, node, keys::EXTENSION) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "affinity" if value.value == Value::Text("cookie".into()) => for_domains.push("affinity=cookie".into()),
            "drain" => {
                for_domains.extend(report.duration(&path, value).map(|d| format!("drain={}", format_duration(d))))
            }
            "affinity" => own.balance.by_client = report.choice(&path, value) == Some(AffinityWord::ClientIp),
            "auto_update" if value.scalar().is_some() => own.auto_update[0] = report.text(&path, value),
            "auto_update" => {
                let keys = ["schedule", "mode", "time_zone"];
                report.map(&path, value, &keys);
                own.auto_update = keys.map(|key| report.text(&format!("{path}.{key}"), value.get(key)?));
            }
            "autoscale" => own.autoscale = autoscale::autoscale(&path, value, report),
            "port_allow" => own.access.add(ports::port_allow(&path, value, report)),
            "port_site" => own.access.sites = ports::port_sites(&path, value, report),
            "prefer" => own.balance.set_prefer(report.choice(&path, value).unwrap_or(PreferWord::Site)),
            "progress_deadline" => own.progress_deadline = report.duration(&path, value),
            "canary" => own.canary = canary::canary(&path, value, report),
            "schedule" => schedule.cron = report.text(&path, value).unwrap_or_default(),
            "schedule_overlap" => schedule.overlap = report.choice(&path, value).unwrap_or_default(),
            "parallel_start" => own.starts_in_parallel = report.boolean(&path, value).unwrap_or_default(),
            "priority" => own.priority = report.choice(&path, value).unwrap_or_default(),
            "stateful" => own.is_stateful = report.boolean(&path, value).unwrap_or_default(),
            "time_zone" => schedule.time_zone = report.text(&path, value).unwrap_or_default(),
            "volume_wait" => {
                let text = report.text(&path, value);
                own.volume_wait = text.and_then(|text| report.accept(&path, value.place, parse_wait(&text)));
            }
            _ => {}
        }
        if node.get("schedule").is_none() && matches!(key.as_str(), "schedule_overlap" | "time_zone") {
            report.error(*place, format!("{path} has no effect without schedule"));
        }
    }
    match node.get("domain") {
        Some(value) => own.domains = domains::domains(&format!("{path}.domain"), value, &for_domains, secrets, report),
        None if for_domains.is_empty() => {}
        None => report.error(node.place, format!("{path}: drain and affinity: cookie have no effect without domain")),
    }
    own.schedule = node.get("schedule").map(|_| schedule);
    own
}

fn logging(path: &str, node: &Node, origins: &mut Origins, report: &mut Report<'_>) -> Option<LogDriver> {
    let mut driver = LogDriver::default();
    for Entry { key, value, .. } in report.map(path, node, &["driver", "options"]) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "driver" => {
                origins.add("log-driver", "", value.place);
                driver.name = report.text(&path, value).unwrap_or_default();
            }
            "options" => {
                for pair in report.pairs(&path, value) {
                    if IGNORED_LOG_OPTIONS.contains(&pair.key.as_str()) {
                        report.ignore(&format!("{path}.{}", pair.key), pair.place);
                        continue;
                    }
                    origins.add("log-opt", &pair.key, pair.place);
                    driver.options.insert(pair.key, pair.value.unwrap_or_default());
                }
            }
            _ => {}
        }
    }
    Some(driver)
}

/// Validates the spec, and reports each violation at the position of the value that caused it.
fn judge(path: &str, entry: &Entry, spec: &ServiceSpec, origins: &Origins, report: &mut Report<'_>) {
    for violation in validate::service_spec(spec) {
        if report.is_full() {
            return;
        }
        let (kind, _) = violation.parts();
        let keys = compose_key(kind);
        match entry.value.get("image").filter(|_| kind == "image") {
            Some(Node { value: Value::Text(text), place }) if text.is_empty() => {
                report.error(*place, format!("{path}.image is empty"));
                continue;
            }
            Some(Node { value: Value::Text(_), .. }) | None => {}
            Some(_) => continue, // Not a string, which has already been reported.
        }
        let place = origins.of(&violation).or_else(|| nearest_key(&entry.value, keys)).unwrap_or(entry.place);
        let field = if keys.is_empty() { String::new() } else { format!(".{}", keys.join(".")) };
        report.violation(&format!("{path}{field}"), place, &violation);
    }
}

/// Returns the position of the longest part of a key path that exists in the file.
fn nearest_key(node: &Node, keys: &[&str]) -> Option<Position> {
    let (first, rest) = keys.split_first()?;
    let place = node.key_place(first)?;
    node.get(first).and_then(|inner| nearest_key(inner, rest)).or(Some(place))
}

/// Returns the path of the compose key that corresponds to a command-line flag.
fn compose_key(kind: &str) -> &'static [&'static str] {
    match kind {
        "image" => &["image"],
        "label" => &["deploy", "labels"],
        "replicas" => &["deploy", "replicas"],
        "autoscale" => &[EXTENSION, "autoscale"],
        "auto-update" => &[EXTENSION, "auto_update"],
        "update-config" => &["deploy", "update_config"],
        "rollback-config" => &["deploy", "rollback_config"],
        "domain" => &[EXTENSION, "domain"],
        "schedule" => &[EXTENSION, "schedule"],
        "parallel-start" => &[EXTENSION, "parallel_start"],
        "stateful" => &[EXTENSION, "stateful"],
        "update-canary" => &[EXTENSION, "canary"],
        "update-order" => &["deploy", "update_config", "order"],
        "rollback-order" => &["deploy", "rollback_config", "order"],
        "device" => &["devices"],
        "cpu-shares" => &["cpu_shares"],
        "cpuset-cpus" => &["cpuset"],
        "device-cgroup-rule" => &["device_cgroup_rules"],
        "memory-swap" => &["memswap_limit"],
        "mac-address" => &["mac_address"],
        "ipc" => &["ipc"],
        "pid" => &["pid"],
        "constraint" => &["deploy", "placement", "constraints"],
        "placement-pref" => &["deploy", "placement", "preferences"],
        "limit-cpu" => &["deploy", "resources", "limits", "cpus"],
        "limit-memory" => &["deploy", "resources", "limits", "memory"],
        "limit-pids" => &["deploy", "resources", "limits", "pids"],
        "env" => &["environment"],
        "entrypoint" => &["entrypoint"],
        "args" => &["command"],
        "post_start" => &["post_start"],
        "pre_stop" => &["pre_stop"],
        "hostname" => &["hostname"],
        "workdir" => &["working_dir"],
        "user" => &["user"],
        "group" => &["group_add"],
        "stop-signal" => &["stop_signal"],
        "health-cmd" => &["healthcheck", "test"],
        "health-interval" => &["healthcheck", "interval"],
        "health-timeout" => &["healthcheck", "timeout"],
        "health-start-period" => &["healthcheck", "start_period"],
        "health-start-interval" => &["healthcheck", "start_interval"],
        "mount" => &["volumes"],
        "secret" => &["secrets"],
        "config" => &["configs"],
        "host" => &["extra_hosts"],
        "dns-search" => &["dns_search"],
        "dns-option" => &["dns_opt"],
        "sysctl" => &["sysctls"],
        "cap-add" => &["cap_add"],
        "cap-drop" => &["cap_drop"],
        "ulimit" => &["ulimits"],
        "oom-score-adj" => &["oom_score_adj"],
        "endpoint-affinity" => &[EXTENSION, "affinity"],
        "endpoint-prefer" => &[EXTENSION, "prefer"],
        "port-allow" => &[EXTENSION, "port_allow"],
        "port-site" => &[EXTENSION, "port_site"],
        "publish" => &["ports"],
        "network" => &["networks"],
        "generic-resource" => &["deploy", "resources"],
        "log-driver" => &["logging", "driver"],
        "log-opt" => &["logging", "options"],
        _ => &[],
    }
}
