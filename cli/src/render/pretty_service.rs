//! The output of `service inspect --pretty`.

use std::fmt::Write;

use rswarm_types::parse::format_duration;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::{Revision, Service};
use rswarm_types::spec::FOREVER;
use rswarm_types::spec::{
    ContainerSpec, FileRef, Healthcheck, Schedule, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig, format_wait,
};
use rswarm_types::{Bytes, NanoCpus, settings};

use super::image_name;
use crate::docker_json::Networks;
use crate::human::{capital, duration};
use crate::view::ServiceView;
use crate::visible::visible;
use rswarm_types::TimestampMs;

/// Lines with names and values. Names of nested values are indented.
#[derive(Default)]
struct Page(String);

impl Page {
    fn line(&mut self, name: &str, value: impl std::fmt::Display) {
        // Writing to a String cannot fail.
        let _ = writeln!(self.0, "{}", visible(format!("{name:<16}{value}").trim_end()));
    }

    /// Adds a line, unless the value is empty.
    fn some(&mut self, name: &str, value: impl std::fmt::Display) {
        let value = value.to_string();
        if !value.is_empty() {
            self.line(name, value);
        }
    }
}

/// Formats a service for people.
pub fn text(view: &ServiceView, networks: &Networks, now: TimestampMs) -> String {
    let service = &view.service;
    let spec = &service.spec;
    let mut page = Page::default();
    page.line("ID:", service.id);
    page.line("Name:", &spec.name);
    if !spec.labels.is_empty() {
        page.line("Labels:", "");
        spec.labels.iter().for_each(|(key, value)| page.line(&format!(" {key}={value}"), ""));
    }
    mode(&mut page, service, now);
    update_status(&mut page, view, now);
    revisions(&mut page, service, now);
    placement(&mut page, spec);
    if !spec.mode.is_job() {
        rollout(&mut page, "UpdateConfig:", &spec.update.unwrap_or_default());
        if let Some(canary) = &spec.canary {
            page.line(" Canaries:", canary);
        }
        rollout(&mut page, "RollbackConfig:", &spec.rollback.unwrap_or_default());
    }
    container(&mut page, &spec.task.container);
    resources(&mut page, &spec.task);
    let network_name = |target: &str| {
        let known = target.parse().ok().and_then(|id| networks.get(&id));
        known.map_or(target, |network| &network.spec.name).to_owned()
    };
    let names: Vec<String> = spec.task.networks.iter().map(|attachment| network_name(&attachment.target)).collect();
    page.some("Networks:", names.join(" "));
    endpoint(&mut page, view);
    if let Some(check) = &spec.task.container.healthcheck {
        health(&mut page, check);
    }
    other_settings(&mut page, spec, &network_name);
    page.0
}

/// Adds the settings that have no line in Docker's layout, unless they have their default.
fn other_settings(page: &mut Page, spec: &ServiceSpec, network_name: &dyn Fn(&str) -> String) {
    let list = |spec: &ServiceSpec| settings::of_service(spec, network_name, |name| !has_line(name));
    let others = list(&ServiceSpec::default()).differences(list(spec));
    if !others.is_empty() {
        page.line("Other Settings:", "");
    }
    others.iter().for_each(|one| page.line(&format!(" {}: ", one.field), one.after.join(", ")));
}

/// Returns whether the fixed layout shows a setting. The platforms follow from the image.
#[rustfmt::skip]
fn has_line(setting: &str) -> bool {
    ["Update ", "Rollback ", "Health "].iter().any(|section| setting.starts_with(section)) || matches!(
        setting,
        "Image" | "Image digest" | "Platforms" | "Entrypoint" | "Command" | "Variables" | "Secrets" | "Configs"
        | "Mounts" | "Hostname" | "Working directory" | "User" | "Stop signal" | "Stop grace period" | "Init"
        | "Added capabilities" | "Dropped capabilities" | "Devices" | "Mode" | "Replicas" | "Autoscaling"
        | "Concurrent tasks" | "Priority" | "Stateful" | "Parallel start" | "Schedule" | "Overlapping runs"
        | "Depends on" | "Reserved CPUs" | "Reserved memory" | "CPU limit" | "Memory limit" | "Process limit"
        | "Generic resources" | "Constraints" | "Spread over" | "Replicas per node" | "Volume wait" | "Networks"
        | "Ports" | "Ports in host mode" | "Allowed clients" | "Sites of ports" | "Endpoint mode" | "Affinity"
        | "Preferred tasks" | "Domains" | "Labels" | "Stack" | "Canaries"
    )
}

/// Adds the service's mode, its schedule and its dependencies.
fn mode(page: &mut Page, service: &Service, now: TimestampMs) {
    let spec = &service.spec;
    match spec.mode {
        ServiceMode::Replicated { replicas } => {
            page.line("Service Mode:", "Replicated");
            page.line(" Replicas:", replicas);
            if let Some(autoscale) = &spec.autoscale {
                page.line(" Autoscaling:", autoscale);
            }
        }
        ServiceMode::Global => page.line("Service Mode:", "Global"),
        ServiceMode::ReplicatedJob { completions, max_concurrent } => {
            page.line("Service Mode:", "ReplicatedJob");
            page.line(" Max Concurrent:", if max_concurrent == 0 { completions } else { max_concurrent });
            page.line(" Total Completions:", format!(" {completions}"));
        }
        ServiceMode::GlobalJob => page.line("Service Mode:", "GlobalJob"),
    }
    if let Some(Schedule { cron, time_zone, overlap }) = &spec.schedule {
        let zone = if time_zone.is_empty() { "UTC" } else { time_zone };
        page.line(" Schedule:", format!("{cron} ({zone}, overlap {overlap})"));
        if service.last_run.0 > 0 {
            page.line(" Last Run:", format!("{} ago", duration(now.since(service.last_run)).to_lowercase()));
        }
    }
    if spec.is_stateful {
        page.line(" Stateful:", "each replica has its own name and data");
    }
    if spec.starts_in_parallel {
        page.line(" Start:", "in parallel");
    }
    if !spec.priority.is_empty() {
        page.line("Priority:", spec.priority);
    }
    let awaited = spec.depends_on.iter().map(|d| format!("{} ({})", d.service, d.condition));
    page.some("Depends On:", awaited.collect::<Vec<_>>().join(", "));
}

fn placement(page: &mut Page, spec: &ServiceSpec) {
    page.line("Placement:", "");
    let placement = &spec.task.placement;
    page.some(" Constraints:", placement.constraints.join(", "));
    let preferences: Vec<String> = placement.preferences.iter().map(|p| format!("spread={}", p.descriptor)).collect();
    page.some(" Preferences:", preferences.join(", "));
    if placement.max_replicas_per_node > 0 {
        page.line(" Max Replicas Per Node:", format!(" {}", placement.max_replicas_per_node));
    }
    if let Some(wait) = spec.task.placement.volume_wait.or(spec.own_data().next().map(|_| FOREVER)) {
        page.line(" Volume Wait:", format_wait(wait));
    }
}

/// Adds how clients reach the service.
fn endpoint(page: &mut Page, ServiceView { service, reach, .. }: &ServiceView) {
    let balance = service.spec.endpoint.balance;
    page.line("Endpoint Mode:", service.spec.endpoint.mode);
    if balance.by_client {
        page.line(" Affinity:", balance.affinity());
    }
    if balance.prefers_local || balance.ignores_sites {
        page.line(" Prefer:", balance.prefer());
    }
    if !service.ports.is_empty() {
        page.line("Ports:", "");
    }
    for port in &service.ports {
        page.line(" PublishedPort", format!("= {}", port.published));
        if let Some(address) = port.address {
            page.line("  HostIP", format!("= {address}"));
        }
        page.line("  Protocol", format!("= {}", port.protocol));
        page.line("  TargetPort", format!("= {}", port.target));
        page.line("  PublishMode", format!("= {}", port.mode));
    }
    page.some("Port Allow:", rswarm_types::access::fields::joined(&service.spec.endpoint.access.allow));
    page.some("Allow From:", rswarm_types::access::fields::joined(&service.spec.allow_from));
    page.some("Egress:", rswarm_types::access::fields::joined(&service.spec.egress));
    page.some("Port Sites:", service.spec.endpoint.access.sites.join(", "));
    reach.iter().for_each(|text| page.line("Reach:", text));
}

fn update_status(page: &mut Page, view: &ServiceView, now: TimestampMs) {
    let Some(status) = &view.service.update else { return };
    page.line("UpdateStatus:", "");
    page.line(" State:", status.state);
    let ago = |at: TimestampMs| format!("{} ago", duration(now.since(at)).to_lowercase());
    if status.started_at.0 > 0 {
        page.line(" Started:", ago(status.started_at));
    }
    if status.completed_at.0 > 0 {
        page.line(" Completed:", ago(status.completed_at));
    }
    page.some(" Message:", &status.message);
}

/// Lists the previous specs that `service rollback --to` can restore, newest first.
fn revisions(page: &mut Page, service: &Service, now: TimestampMs) {
    if service.revisions.is_empty() {
        return;
    }
    page.line("Revision:", service.revision);
    page.some("Author:", &service.author);
    for Revision { number, spec, replaced_at, author, .. } in service.revisions.iter().rev() {
        let image = image_name(&spec.task.container.image);
        let ago = duration(now.since(*replaced_at)).to_lowercase();
        let by = if author.is_empty() { String::new() } else { format!(", by {author}") };
        page.line(&format!(" {number}:"), format!("{image}, until {ago} ago{by}"));
    }
}

fn rollout(page: &mut Page, name: &str, config: &UpdateConfig) {
    page.line(name, "");
    page.line(" Parallelism:", config.parallelism);
    if !config.delay.is_zero() {
        page.line(" Delay:", format_duration(config.delay));
    }
    page.line(" On failure:", config.failure_action);
    page.line(" Monitoring Period:", format!(" {}", format_duration(config.monitor)));
    page.line(" Max failure ratio:", format!(" {}", config.max_failure_ratio));
    page.line(" Update order:", config.order);
    if !config.progress_deadline.is_zero() {
        page.line(" Progress deadline:", format!(" {}", format_duration(config.progress_deadline)));
    }
}

fn container(page: &mut Page, container: &ContainerSpec) {
    page.line("ContainerSpec:", "");
    page.line(" Image:", &container.image);
    page.some(" Command:", container.command.join(" "));
    page.some(" Args:", container.args.join(" "));
    page.some(" Env:", container.env.join(" "));
    page.some(" Dir:", &container.dir);
    page.some(" User:", &container.user);
    page.some(" Hostname:", &container.hostname);
    if let Some(init) = container.init {
        page.line(" Init:", init);
    }
    page.some(" CapabilityAdd:", container.cap_add.join(", "));
    page.some(" CapabilityDrop:", container.cap_drop.join(", "));
    page.some(" StopSignal:", &container.stop_signal);
    if let Some(grace) = container.stop_grace {
        page.line(" StopGracePeriod:", format!(" {}", format_duration(grace)));
    }
    if !container.mounts.is_empty() {
        page.line("Mounts:", "");
    }
    for mount in &container.mounts {
        page.line(" Target:", &mount.target);
        page.some("  Source:", &mount.source);
        page.line("  ReadOnly:", mount.read_only);
        page.line("  Type:", mount.kind);
    }
    files(page, "Configs:", &container.files, PayloadKind::Config);
    files(page, "Secrets:", &container.files, PayloadKind::Secret);
}

/// Lists the secrets or the configs of a service.
fn files(page: &mut Page, name: &str, files: &[FileRef], kind: PayloadKind) {
    let mut files = files.iter().filter(|file| file.kind == kind).peekable();
    if files.peek().is_some() {
        page.line(name, "");
    }
    for file in files {
        page.line(" Target:", if file.is_mounted() || file.env.is_none() { file.path() } else { "variables".into() });
        page.some("  Env:", file.env.as_ref().map(ToString::to_string).unwrap_or_default());
        page.line("  Source:", &file.source);
        page.line("  Version:", file.version);
    }
}

fn resources(page: &mut Page, task: &TaskSpec) {
    let resources = &task.resources;
    page.line("Resources:", "");
    page.some(" Devices:", task.container.devices.join(", "));
    let cpu = |cpu: NanoCpus| if cpu.0 == 0 { String::new() } else { cpu.to_string() };
    let memory = |memory: Bytes| if memory.0 == 0 { String::new() } else { memory.to_string() };
    if resources.reserve_cpu.0 > 0 || resources.reserve_memory.0 > 0 || !task.generic_resources.is_empty() {
        page.line(" Reservations:", "");
        page.some("  CPU:", cpu(resources.reserve_cpu));
        page.some("  Memory:", memory(resources.reserve_memory));
        for (kind, count) in &task.generic_resources {
            page.line(&format!("  {kind}:"), count);
        }
    }
    if resources.limit_cpu.0 > 0 || resources.limit_memory.0 > 0 || resources.limit_pids > 0 {
        page.line(" Limits:", "");
        page.some("  CPU:", cpu(resources.limit_cpu));
        page.some("  Memory:", memory(resources.limit_memory));
        if resources.limit_pids > 0 {
            page.line("  Pids:", resources.limit_pids);
        }
    }
}

fn health(page: &mut Page, check: &Healthcheck) {
    page.line("Healthcheck:", "");
    let times = [
        (" Interval", check.interval),
        (" Timeout", check.timeout),
        (" StartPeriod", check.start_period),
        (" StartInterval", check.start_interval),
    ];
    for (name, time) in times {
        if let Some(time) = time {
            page.line(name, format!("= {}", format_duration(time)));
        }
    }
    if check.retries > 0 {
        page.line(" Retries", format!("= {}", check.retries));
    }
    page.line(" Tests:", "");
    page.line(&format!("  {}", capital(&check.test.join(" "))), "");
}
