//! Writes a compose file for services whose files the cluster does not have.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use rswarm_types::parse::{ImageName, format_duration};
use rswarm_types::payload::PayloadKind;
use rswarm_types::source::StackSource;
use rswarm_types::spec::{
    ContainerSpec, FileRef, Mount, MountKind, NetworkAttachment, NetworkSpec, RestartPolicy, STACK_LABEL, ServiceMode,
    ServiceSpec, SubnetSpec, UpdateConfig, format_wait,
};
use rswarm_types::volume::{Hook, Retention, VolumePolicy, VolumeSettings};

use crate::IMAGE_LABEL;
use crate::config::{escape, list, map, mount, number, port, text_value, write};
use crate::tree::{Node, Value};

/// Returns a source that deploys these specs. `network` finds a network by its id. Secrets and configs are external.
pub fn of_specs(
    stack: &str,
    specs: &[&ServiceSpec],
    network: &dyn Fn(&str) -> Option<NetworkSpec>,
    policies: &[&VolumePolicy],
) -> StackSource {
    let mut file = File { stack, network, policies, sections: BTreeMap::new() };
    let services: BTreeMap<String, Value> =
        specs.iter().map(|spec| (file.short(&spec.name), file.service(spec))).collect();
    for policy in policies
        .iter()
        .filter(|policy| !specs.iter().flat_map(|spec| spec.named_volumes()).any(|own| own.source == policy.name))
    {
        file.mount(Mount { kind: MountKind::Volume, source: policy.name.clone(), ..Mount::default() });
    }
    let sections = [("services", services)].into_iter().chain(file.sections);
    let mut tree = Node { place: Default::default(), value: map(sections.map(|(name, all)| (name, map(all)))) };
    let (name, mut text) = ("compose.yml".to_owned(), String::new());
    escape(&mut tree);
    write::mapping(&tree, 0, &mut text);
    StackSource { compose: vec![name.clone()], files: [(name, text.into_bytes())].into(), ..StackSource::default() }
}

/// Returns a mapping without the keys that have no value.
fn keys<'a>(entries: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    let empty = [Value::Null, Value::List(Vec::new()), Value::Map(Vec::new())];
    map(entries.into_iter().filter(|(_, value)| !empty.contains(value)))
}

fn some<T>(value: Option<T>, write: impl FnOnce(T) -> Value) -> Value {
    value.map_or(Value::Null, write)
}

/// Writes a value unless it is its type's default.
fn unusual<T: Default + PartialEq + Clone>(value: &T, write: impl FnOnce(T) -> Value) -> Value {
    some((*value != T::default()).then(|| value.clone()), write)
}

fn word<T: Default + PartialEq + Clone + Display>(value: &T) -> Value {
    unusual(value, text_value)
}

fn flag(is_set: bool) -> Value {
    unusual(&is_set, Value::Bool)
}

fn time(time: Duration) -> Value {
    Value::Text(format_duration(time))
}

fn pairs(all: &BTreeMap<String, impl Display>) -> Value {
    map(all
        .iter()
        .filter(|(key, _)| ![STACK_LABEL, IMAGE_LABEL].contains(&key.as_str()))
        .map(|(key, value)| (key.as_str(), text_value(value))))
}

struct File<'a> {
    stack: &'a str,
    network: &'a dyn Fn(&str) -> Option<NetworkSpec>,
    policies: &'a [&'a VolumePolicy],
    sections: BTreeMap<&'static str, BTreeMap<String, Value>>,
}

impl File<'_> {
    fn short(&self, name: &str) -> String {
        name.strip_prefix(self.stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name).to_owned()
    }

    fn owns(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.get(STACK_LABEL).is_some_and(|stack| stack == self.stack)
    }

    /// Adds an object to a top-level section, and returns its key. Without `own` settings, it is external.
    fn declare(
        &mut self,
        section: &'static str,
        name: &str,
        own: Option<Vec<(&str, Value)>>,
        extension: Value,
    ) -> String {
        let short = self.short(name);
        let mut key = short.replace(['{', '}', ' '], "");
        let mut entries = own.clone().unwrap_or_else(|| vec![("external", Value::Bool(true))]);
        entries.push(("x-rswarm", extension));
        let is_implied = |key: &str| own.is_some() && short != name && key == short;
        let value = |key: &str| {
            keys([("name", some((!is_implied(key)).then_some(name), text_value))].into_iter().chain(entries.clone()))
        };
        let all = self.sections.entry(section).or_default();
        while *all.entry(key.clone()).or_insert_with(|| value(&key)) != value(&key) {
            key.push('_');
        }
        key
    }

    fn mount(&mut self, mut own: Mount) -> Value {
        if own.kind == MountKind::Volume && !own.source.is_empty() {
            let settings = self
                .owns(&own.volume.labels)
                .then(|| vec![("driver", word(&own.volume.driver)), ("driver_opts", pairs(&own.volume.options))]);
            let extension = some(self.policies.iter().find(|policy| policy.name == own.source), |policy| {
                self.settings(&policy.settings)
            });
            own.volume.labels.retain(|key, _| key != STACK_LABEL || settings.is_none());
            own.source = self.declare("volumes", &own.source, settings, extension);
        }
        mount(own, false)
    }

    fn settings(
        &self,
        VolumeSettings { drain, max_pause, backup, standby, failover, writers }: &VolumeSettings,
    ) -> Value {
        let hook = |hook: &Hook| {
            keys([
                ("service", word(&self.short(&hook.service))),
                ("command", list(&hook.command, text_value)),
                ("timeout", time(hook.timeout)),
            ])
        };
        let backup = some(backup.as_ref(), |own| {
            keys([
                ("target", word(&own.target)),
                ("schedule", word(&own.schedule.cron)),
                ("time_zone", word(&own.schedule.time_zone)),
                ("keep", keys(Retention::KEYS.into_iter().zip(own.keep.counts().map(|count| unusual(&count, number))))),
                ("consistency", word(&own.consistency)),
                ("paths", list(&own.paths, text_value)),
                ("before", some(own.before.as_ref(), hook)),
                ("after", some(own.after.as_ref(), hook)),
            ])
        });
        let standby = some(standby.as_ref(), |own| {
            keys([
                ("copies", number(own.copies)),
                ("every", time(own.every)),
                ("constraints", list(&own.constraints, text_value)),
            ])
        });
        let failover = some(failover.as_ref(), |own| keys([("auto", flag(true)), ("max_loss", time(own.max_loss))]));
        keys([
            ("writers", some(*writers, text_value)),
            ("drain", some(*drain, text_value)),
            ("max_pause", some(*max_pause, time)),
            ("backup", backup),
            ("standby", standby),
            ("failover", failover),
        ])
    }

    fn attachment(&mut self, service: &str, own: &NetworkAttachment) -> (String, Value) {
        let spec = (self.network)(&own.target)
            .unwrap_or_else(|| NetworkSpec { name: own.target.clone(), ..NetworkSpec::default() });
        let subnet = |own: &SubnetSpec| {
            keys([
                ("subnet", text_value(own.subnet)),
                ("gateway", some(own.gateway, text_value)),
                ("ip_range", some(own.range, text_value)),
                ("aux_addresses", pairs(&own.aux_addresses)),
            ])
        };
        let settings = self.owns(&spec.labels).then(|| {
            vec![
                ("driver_opts", pairs(&spec.driver_opts)),
                ("enable_ipv6", flag(spec.ipv6)),
                ("internal", flag(spec.internal)),
                ("attachable", flag(spec.attachable)),
                ("labels", pairs(&spec.labels)),
                ("ipam", keys([("config", list(&spec.ipam.subnets, subnet)), ("options", pairs(&spec.ipam.options))])),
            ]
        });
        let aliases = own.aliases.strip_suffix(&[self.short(service)]).unwrap_or(&own.aliases);
        (
            self.declare("networks", &spec.name, settings, Value::Null),
            keys([("aliases", list(aliases, text_value)), ("driver_opts", pairs(&own.driver_opts))]),
        )
    }

    fn files(&mut self, section: &'static str, kind: PayloadKind, all: &[FileRef]) -> (&'static str, Value) {
        let file = |own: &FileRef| {
            keys([
                ("source", Value::Text(self.declare(section, &own.source, None, Value::Null))),
                ("target", word(&own.target)),
                ("uid", word(&own.uid)),
                ("gid", word(&own.gid)),
                ("mode", number(format!("0{:o}", own.mode))),
                (
                    "x-rswarm",
                    keys([
                        ("on_update", word(&own.on_update)),
                        ("env", some(own.env.as_ref(), |env| Value::Text(env.to_string()))),
                    ]),
                ),
            ])
        };
        (section, list(all.iter().filter(|own| own.kind == kind), file))
    }

    fn service(&mut self, spec: &ServiceSpec) -> Value {
        let own = &spec.task.container;
        let written = spec.labels.get(IMAGE_LABEL).filter(|name| {
            let (written, real) = (ImageName::of(name), ImageName::of(&own.image));
            written == real || written == ImageName { digest: None, ..real }
        });
        // Only the short form of a tmpfs takes options, and such mounts come last.
        let (mounts, tmpfs) =
            own.mounts.split_at(own.mounts.iter().rposition(|one| one.kind != MountKind::Tmpfs).map_or(0, |at| at + 1));
        let waits =
            spec.depends_on.iter().map(|on| (self.short(&on.service), keys([("condition", text_value(on.condition))])));
        let rest = [
            ("depends_on", map(waits)),
            ("ports", list(spec.endpoint.ports.clone(), port)),
            ("networks", map(spec.task.networks.iter().map(|one| self.attachment(&spec.name, one)))),
            ("volumes", list(mounts.to_vec(), |one| self.mount(one))),
            ("tmpfs", list(tmpfs, short_tmpfs)),
            self.files("secrets", PayloadKind::Secret, &own.files),
            self.files("configs", PayloadKind::Config, &own.files),
            (
                "logging",
                some(spec.task.log_driver.as_ref(), |log| {
                    keys([("driver", text_value(&log.name)), ("options", pairs(&log.options))])
                }),
            ),
            ("deploy", deploy(spec)),
            ("x-rswarm", extension(spec)),
        ];
        keys([("image", text_value(written.unwrap_or(&own.image)))].into_iter().chain(container(own)).chain(rest))
    }
}

fn short_tmpfs(own: &Mount) -> Value {
    let mut options = own.tmpfs.options.clone();
    options.extend(own.read_only.then(|| "ro".to_owned()));
    options.extend((own.tmpfs.size.0 > 0).then(|| format!("size={}", own.tmpfs.size.0)));
    options.extend(own.tmpfs.mode.map(|mode| format!("mode={mode:o}")));
    text_value(format!("{}:{}", own.target, options.join(",")).trim_end_matches(':'))
}

fn container(own: &ContainerSpec) -> Vec<(&'static str, Value)> {
    let variable = |line: &String| {
        line.split_once('=').map_or((line.clone(), Value::Null), |(name, value)| (name.to_owned(), text_value(value)))
    };
    let health = some(own.healthcheck.as_ref(), |check| {
        keys([
            ("test", list(&check.test, text_value)),
            ("interval", some(check.interval, time)),
            ("timeout", some(check.timeout, time)),
            ("start_period", some(check.start_period, time)),
            ("start_interval", some(check.start_interval, time)),
            ("retries", unusual(&check.retries, number)),
        ])
    });
    let ulimits = own
        .ulimits
        .iter()
        .map(|one| (one.name.as_str(), keys([("soft", number(one.soft)), ("hard", number(one.hard))])));
    let restrictions = [
        own.privileges.no_new_privileges.then(|| "no-new-privileges".to_owned()),
        own.privileges.seccomp_unconfined.then(|| "seccomp=unconfined".to_owned()),
        (!own.privileges.apparmor.is_empty()).then(|| format!("apparmor={}", own.privileges.apparmor)),
    ];
    vec![
        ("entrypoint", list(&own.command, text_value)),
        ("command", list(&own.args, text_value)),
        ("environment", map(own.env.iter().map(variable))),
        ("labels", pairs(&own.labels)),
        ("hostname", word(&own.hostname)),
        ("working_dir", word(&own.dir)),
        ("user", word(&own.user)),
        ("group_add", list(&own.groups, text_value)),
        ("init", some(own.init, Value::Bool)),
        ("tty", flag(own.tty)),
        ("stdin_open", flag(own.open_stdin)),
        ("read_only", flag(own.read_only)),
        ("userns_mode", some(own.privileges.shares_users.then_some("host"), text_value)),
        ("security_opt", list(restrictions.into_iter().flatten(), text_value)),
        ("stop_signal", word(&own.stop_signal)),
        ("stop_grace_period", some(own.stop_grace, time)),
        ("healthcheck", health),
        ("extra_hosts", list(&own.hosts, |host| text_value(format!("{}={}", host.name, host.address)))),
        ("dns", list(&own.dns.nameservers, text_value)),
        ("dns_search", list(&own.dns.search, text_value)),
        ("dns_opt", list(&own.dns.options, text_value)),
        ("cap_add", list(&own.cap_add, text_value)),
        ("cap_drop", list(&own.cap_drop, text_value)),
        ("sysctls", pairs(&own.sysctls)),
        ("ulimits", map(ulimits)),
        ("oom_score_adj", unusual(&own.oom_score_adj, number)),
        ("devices", list(&own.devices, text_value)),
    ]
}

fn deploy(spec: &ServiceSpec) -> Value {
    let (resources, placement) = (&spec.task.resources, &spec.task.placement);
    let replicas = match spec.mode {
        ServiceMode::Replicated { replicas } | ServiceMode::ReplicatedJob { completions: replicas, .. } => {
            number(replicas)
        }
        ServiceMode::Global | ServiceMode::GlobalJob => Value::Null,
    };
    let update = |own: UpdateConfig| {
        keys([
            ("parallelism", number(own.parallelism)),
            ("delay", unusual(&own.delay, time)),
            ("failure_action", word(&own.failure_action)),
            ("monitor", time(own.monitor)),
            ("max_failure_ratio", unusual(&own.max_failure_ratio, number)),
            ("order", word(&own.order)),
        ])
    };
    let restart = |own: RestartPolicy| {
        keys([
            ("condition", text_value(own.condition)),
            ("delay", time(own.delay)),
            ("max_attempts", unusual(&own.max_attempts, number)),
            ("window", unusual(&own.window, time)),
        ])
    };
    let generic = list(&spec.task.generic_resources, |(kind, count)| {
        keys([("discrete_resource_spec", keys([("kind", word(kind)), ("value", number(count))]))])
    });
    let limits = keys([
        ("cpus", word(&resources.limit_cpu)),
        ("memory", word(&resources.limit_memory.0)),
        ("pids", unusual(&resources.limit_pids, number)),
    ]);
    let reservations = keys([
        ("cpus", word(&resources.reserve_cpu)),
        ("memory", word(&resources.reserve_memory.0)),
        ("generic_resources", generic),
    ]);
    let placement = keys([
        ("constraints", list(&placement.constraints, text_value)),
        ("preferences", list(&placement.preferences, |one| keys([("spread", word(&one.descriptor))]))),
        ("max_replicas_per_node", unusual(&placement.max_replicas_per_node, number)),
    ]);
    keys([
        ("mode", text_value(spec.mode)),
        ("replicas", replicas),
        ("labels", pairs(&spec.labels)),
        ("endpoint_mode", word(&spec.endpoint.mode)),
        ("placement", placement),
        ("resources", keys([("limits", limits), ("reservations", reservations)])),
        ("restart_policy", unusual(&spec.task.restart, restart)),
        ("update_config", some(spec.update, update)),
        ("rollback_config", some(spec.rollback, update)),
    ])
}

fn extension(spec: &ServiceSpec) -> Value {
    let (balance, schedule) = (spec.endpoint.balance, spec.schedule.clone().unwrap_or_default());
    keys([
        ("affinity", some(balance.by_client.then_some("client-ip"), text_value)),
        (
            "prefer",
            some(balance.prefers_local.then_some("local").or(balance.ignores_sites.then_some("any")), text_value),
        ),
        ("port_allow", list(spec.endpoint.access.allow.clone(), text_value)),
        ("allow_from", list(&spec.allow_from, text_value)),
        ("egress", list(&spec.egress, text_value)),
        ("port_site", list(spec.endpoint.access.sites.clone(), text_value)),
        ("autoscale", some(spec.autoscale.as_ref(), text_value)),
        ("canary", some(spec.canary.as_ref(), text_value)),
        ("progress_deadline", unusual(&spec.update.unwrap_or_default().progress_deadline, time)),
        ("schedule", word(&schedule.cron)),
        ("schedule_overlap", word(&schedule.overlap)),
        ("time_zone", word(&schedule.time_zone)),
        ("priority", unusual(&spec.priority, text_value)),
        ("stateful", flag(spec.is_stateful)),
        ("parallel_start", flag(spec.starts_in_parallel)),
        ("volume_wait", some(spec.task.placement.volume_wait.map(format_wait), Value::Text)),
    ])
}
