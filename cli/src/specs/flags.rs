//! Applies the flags that `service create`, `service update` and `run` share.

use std::time::Duration;

use rswarm_types::device::{is_class, parse_gpus};
use rswarm_types::parse::choice::{AffinityWord, PreferWord};
use rswarm_types::parse::{
    ParseError, parse_autoscale, parse_bytes, parse_canary, parse_cpus, parse_duration, parse_label, parse_ratio,
    parse_user, split_words,
};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{
    Healthcheck, LogDriver, Schedule, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig, no_entrypoint, parse_wait,
};

use super::{Problems, choice};
use crate::args::service_flags::{RollbackFlags, SpecFlags, UpdateFlags};

/// Sets `$place` if the flag was given and is valid.
macro_rules! set {
    ($place:expr, $value:expr) => {
        if let Some(value) = $value {
            $place = value;
        }
    };
}

/// Applies the flags to a spec.
pub fn apply(flags: &SpecFlags, spec: &mut ServiceSpec, problems: &mut Problems) {
    container(flags, spec, problems);
    capabilities(flags, spec, problems);
    health(flags, spec, problems);
    spec.compose.iter_mut().for_each(|own| own.runs_once &= flags.restart_condition.is_none());
    let task = &mut spec.task;
    let resources = &mut task.resources;
    set!(resources.limit_cpu, problems.read("--limit-cpu", flags.limit_cpu.as_ref(), parse_cpus));
    set!(resources.limit_memory, problems.read("--limit-memory", flags.limit_memory.as_ref(), parse_bytes));
    set!(resources.limit_swap, problems.read("--memory-swap", flags.memory_swap.as_ref(), swap).map(Some));
    set!(resources.swappiness, problems.read("--memory-swappiness", flags.memory_swappiness.as_ref(), swappiness));
    // As in Docker, -1 also means no limit.
    set!(resources.limit_pids, flags.limit_pids.map(|n| u64::try_from(n).unwrap_or(0)));
    set!(resources.reserve_cpu, problems.read("--reserve-cpu", flags.reserve_cpu.as_ref(), parse_cpus));
    set!(resources.reserve_memory, problems.read("--reserve-memory", flags.reserve_memory.as_ref(), parse_bytes));
    let restart = &mut task.restart;
    set!(restart.condition, problems.read("--restart-condition", flags.restart_condition.as_ref(), choice));
    set!(restart.delay, problems.read("--restart-delay", flags.restart_delay.as_ref(), parse_duration));
    set!(restart.max_attempts, flags.restart_max_attempts);
    set!(restart.window, problems.read("--restart-window", flags.restart_window.as_ref(), parse_duration));
    set!(task.placement.max_replicas_per_node, flags.replicas_max_per_node);
    set!(task.placement.volume_wait, problems.read("--volume-wait", flags.volume_wait.as_ref(), volume_wait));
    log_driver(flags, spec, problems);
    if let Some(text) = &flags.gpus {
        gpus(text, &mut spec.task, problems);
    }
    if let Some(other) = flags.isolation.as_deref().filter(|word| !matches!(*word, "" | "default")) {
        problems.add("--isolation", format!("\"{other}\": only Windows has other values; allowed: default"));
    }
    set!(spec.endpoint.mode, problems.read("--endpoint-mode", flags.endpoint_mode.as_ref(), choice));
    let affinity = problems.read("--endpoint-affinity", flags.endpoint_affinity.as_ref(), choice::<AffinityWord>);
    set!(spec.endpoint.balance.by_client, affinity.map(|word| word == AffinityWord::ClientIp));
    spec.priority = problems.read("--priority", flags.priority.as_ref(), choice).unwrap_or(spec.priority);
    let prefer = problems.read("--endpoint-prefer", flags.endpoint_prefer.as_ref(), choice::<PreferWord>);
    if let Some(word) = prefer {
        spec.endpoint.balance.set_prefer(word);
    }
    if !flags.port_site.is_empty() {
        let named: Vec<String> = flags.port_site.iter().filter(|name| !name.is_empty()).cloned().collect();
        spec.endpoint.access.sites =
            problems.each("--port-site", &named, rswarm_types::spec::port_access::parse_port_site);
    }
    set!(spec.autoscale, problems.read("--autoscale", flags.autoscale.as_ref(), parse_autoscale));
    counts(flags, &mut spec.mode, problems);
    schedule(flags, &mut spec.schedule, problems);
    update(&flags.update, &mut spec.update, problems);
    rollback(&flags.rollback, &mut spec.rollback, problems);
    let automatic = [&flags.update.auto_update, &flags.update.auto_update_mode, &flags.update.auto_update_time_zone];
    rswarm_types::follow::set_auto_update(&mut spec.labels, automatic.map(Option::as_deref));
    set!(spec.canary, problems.read("--update-canary", flags.update.update_canary.as_ref(), parse_canary));
}

/// Replaces the GPUs of a service. An empty value removes them.
fn gpus(text: &str, task: &mut TaskSpec, problems: &mut Problems) {
    let is_gpu = |name: &str| name.split('=').next().is_some_and(|class| class.ends_with("/gpu") && is_class(class));
    task.generic_resources.retain(|kind, _| !is_gpu(kind));
    task.container.devices.retain(|device| !is_gpu(device));
    if !text.is_empty()
        && let Some(request) = problems.take("--gpus", parse_gpus(text))
        && let Err(problem) = request.add_to(task)
    {
        problems.add("--gpus", format!("\"{text}\": {problem}"));
    }
}

fn counts(flags: &SpecFlags, mode: &mut ServiceMode, problems: &mut Problems) {
    let is_global = mode.is_global();
    match (flags.replicas, &mut *mode) {
        (Some(wanted), ServiceMode::Replicated { replicas: n } | ServiceMode::ReplicatedJob { completions: n, .. }) => {
            *n = wanted;
        }
        (Some(_), _) if is_global => {
            problems.say("invalid --replicas: a global service has one task on each node; leave --replicas out");
        }
        _ => {}
    }
    match (flags.max_concurrent, mode) {
        (Some(wanted), ServiceMode::ReplicatedJob { max_concurrent, .. }) => *max_concurrent = wanted,
        (Some(_), mode) => {
            problems.say(format!("invalid --max-concurrent: only replicated jobs have it, and this service is {mode}"));
        }
        (None, _) => {}
    }
}

fn schedule(flags: &SpecFlags, schedule: &mut Option<Schedule>, problems: &mut Problems) {
    match flags.schedule.as_deref() {
        Some("") => *schedule = None,
        Some(cron) => schedule.get_or_insert_default().cron = cron.into(),
        None => {}
    }
    let overlap = problems.read("--schedule-overlap", flags.schedule_overlap.as_ref(), choice);
    let Some(schedule) = schedule else {
        if overlap.is_some() || flags.time_zone.is_some() {
            problems.say("--schedule-overlap and --time-zone need --schedule");
        }
        return;
    };
    set!(schedule.overlap, overlap);
    set!(schedule.time_zone, flags.time_zone.clone());
}

/// Parses a size. -1 means no limit.
pub fn swap(text: &str) -> std::result::Result<i64, ParseError> {
    if text == "-1" { Ok(-1) } else { parse_bytes(text).map(|size| i64::try_from(size.0).unwrap_or(i64::MAX)) }
}

/// Parses a percentage. -1 means the default.
fn swappiness(text: &str) -> std::result::Result<Option<u32>, ParseError> {
    match text.parse::<i32>() {
        Ok(-1) => Ok(None),
        Ok(percent @ 0..=100) => Ok(u32::try_from(percent).ok()),
        _ => Err(ParseError::new(text, "no such share", "0 to 100, and -1 for what the host does")),
    }
}

/// Parses `--userns`. An empty value means the node's setting.
fn shares_users(text: &str) -> std::result::Result<bool, ParseError> {
    match text {
        "" | "host" => Ok(text == "host"),
        _ => Err(ParseError::new(text, "no such mode", "host, or an empty value for the node's setting")),
    }
}

/// Parses a duration. An empty value means the default.
fn volume_wait(text: &str) -> std::result::Result<Option<Duration>, ParseError> {
    if text.is_empty() { Ok(None) } else { parse_wait(text).map(Some) }
}

/// Parses the words of a command. An empty value clears the image's entrypoint.
fn entrypoint(text: &str) -> std::result::Result<Vec<String>, ParseError> {
    split_words(text).map(|words| if words.is_empty() { no_entrypoint() } else { words })
}

fn container(flags: &SpecFlags, spec: &mut ServiceSpec, problems: &mut Problems) {
    let container = &mut spec.task.container;
    set!(container.command, problems.read("--entrypoint", flags.entrypoint.as_ref(), entrypoint));
    set!(container.hostname, flags.hostname.clone());
    set!(container.dir, flags.workdir.clone());
    set!(
        container.user,
        problems.read("--user", flags.user.as_ref(), |text| if text.is_empty() {
            Ok(String::new())
        } else {
            parse_user(text)
        })
    );
    if flags.init.is_some() {
        container.init = flags.init;
    }
    set!(container.privileges.no_new_privileges, flags.no_new_privileges);
    set!(container.privileges.shares_users, problems.read("--userns", flags.userns.as_ref(), shares_users));
    set!(container.read_only, flags.read_only);
    set!(container.tty, flags.tty);
    set!(container.oom_score_adj, flags.oom_score_adj);
    set!(container.stop_signal, flags.stop_signal.clone());
    let grace = problems.read("--stop-grace-period", flags.stop_grace_period.as_ref(), parse_duration);
    if grace.is_some() {
        container.stop_grace = grace;
    }
}

/// Adds and drops capabilities. If a capability was in the other list, removes it from there.
fn capabilities(flags: &SpecFlags, spec: &mut ServiceSpec, problems: &mut Problems) {
    let container = &mut spec.task.container;
    let (added, dropped) = (names(&flags.caps.cap_add), names(&flags.caps.cap_drop));
    for name in added.iter().filter(|name| dropped.contains(name) && *name != "ALL") {
        problems.say(format!("capability {name} is in both --cap-add and --cap-drop"));
    }
    container.cap_add.retain(|name| !dropped.contains(name));
    container.cap_drop.retain(|name| !added.contains(name));
    for (names, list) in [(added, &mut container.cap_add), (dropped, &mut container.cap_drop)] {
        list.extend(names);
        list.order();
        list.dedup();
    }
}

/// Converts names to the form that specs use: upper case, without the prefix `CAP_`.
fn names(flags: &[String]) -> Vec<String> {
    flags
        .iter()
        .map(|name| name.trim().to_ascii_uppercase())
        .map(|name| name.strip_prefix("CAP_").map_or(name.clone(), str::to_owned))
        .collect()
}

fn health(flags: &SpecFlags, spec: &mut ServiceSpec, problems: &mut Problems) {
    let check = Healthcheck {
        test: flags.health_cmd.iter().flat_map(|cmd| ["CMD-SHELL".to_owned(), cmd.clone()]).collect(),
        interval: problems.read("--health-interval", flags.health.health_interval.as_ref(), parse_duration),
        timeout: problems.read("--health-timeout", flags.health.health_timeout.as_ref(), parse_duration),
        start_period: problems.read("--health-start-period", flags.health.health_start_period.as_ref(), parse_duration),
        start_interval: problems.read(
            "--health-start-interval",
            flags.health.health_start_interval.as_ref(),
            parse_duration,
        ),
        retries: flags.health.health_retries.unwrap_or(0),
    };
    let is_given = check != Healthcheck::default() || flags.health.health_retries.is_some();
    if flags.health.no_healthcheck {
        if is_given {
            problems.say("--no-healthcheck cannot be combined with other --health flags");
        }
        spec.task.container.healthcheck = Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() });
        return;
    }
    if !is_given {
        return;
    }
    let kept = spec.task.container.healthcheck.take().unwrap_or_default();
    let test = match (check.test.is_empty(), kept.is_disabled()) {
        (false, _) => check.test,
        // Other health flags enable a disabled health check again, with the command from the image.
        (true, true) => Vec::new(),
        (true, false) => kept.test,
    };
    spec.task.container.healthcheck = Some(Healthcheck {
        test,
        interval: check.interval.or(kept.interval),
        timeout: check.timeout.or(kept.timeout),
        start_period: check.start_period.or(kept.start_period),
        start_interval: check.start_interval.or(kept.start_interval),
        retries: flags.health.health_retries.unwrap_or(kept.retries),
    });
}

fn log_driver(flags: &SpecFlags, spec: &mut ServiceSpec, problems: &mut Problems) {
    if flags.log.log_driver.is_none() && flags.log.log_opt.is_empty() {
        return;
    }
    let options = problems.each("--log-opt", &flags.log.log_opt, parse_label).into_iter().collect();
    spec.task.log_driver = Some(match &flags.log.log_driver {
        Some(name) => LogDriver { name: name.clone(), options },
        None => {
            let mut driver = spec.task.log_driver.take().unwrap_or_default();
            driver.options.extend(options);
            driver
        }
    });
}

fn update(flags: &UpdateFlags, config: &mut Option<UpdateConfig>, problems: &mut Problems) {
    rollout(
        config,
        &Rollout {
            name: "update",
            parallelism: flags.update_parallelism,
            delay: flags.update_delay.as_ref(),
            failure_action: flags.update_failure_action.as_ref(),
            ratio: flags.update_max_failure_ratio.as_ref(),
            monitor: flags.update_monitor.as_ref(),
            order: flags.update_order.as_ref(),
            progress_deadline: flags.update_progress_deadline.as_ref(),
        },
        problems,
    );
}

fn rollback(flags: &RollbackFlags, config: &mut Option<UpdateConfig>, problems: &mut Problems) {
    rollout(
        config,
        &Rollout {
            name: "rollback",
            parallelism: flags.rollback_parallelism,
            delay: flags.rollback_delay.as_ref(),
            failure_action: flags.rollback_failure_action.as_ref(),
            ratio: flags.rollback_max_failure_ratio.as_ref(),
            monitor: flags.rollback_monitor.as_ref(),
            order: flags.rollback_order.as_ref(),
            progress_deadline: flags.rollback_progress_deadline.as_ref(),
        },
        problems,
    );
}

/// The flags of an update or of a rollback.
struct Rollout<'a> {
    name: &'a str,
    parallelism: Option<u64>,
    delay: Option<&'a String>,
    failure_action: Option<&'a String>,
    ratio: Option<&'a String>,
    monitor: Option<&'a String>,
    order: Option<&'a String>,
    progress_deadline: Option<&'a String>,
}

fn rollout(config: &mut Option<UpdateConfig>, flags: &Rollout<'_>, problems: &mut Problems) {
    let Rollout { name, parallelism, delay, failure_action, ratio, monitor, order, progress_deadline } = flags;
    let flag = |end: &str| format!("--{name}-{end}");
    let delay = problems.read(&flag("delay"), *delay, parse_duration);
    let failure_action = problems.read(&flag("failure-action"), *failure_action, choice);
    let monitor = problems.read(&flag("monitor"), *monitor, parse_duration);
    let ratio = problems.read(&flag("max-failure-ratio"), *ratio, parse_ratio);
    let order = problems.read(&flag("order"), *order, choice);
    let progress_deadline = problems.read(&flag("progress-deadline"), *progress_deadline, parse_duration);
    let old = config.unwrap_or_default();
    let new = UpdateConfig {
        parallelism: parallelism.unwrap_or(old.parallelism),
        delay: delay.unwrap_or(old.delay),
        failure_action: failure_action.unwrap_or(old.failure_action),
        // As in Docker, 0 means the default period.
        monitor: match monitor {
            Some(time) if time.is_zero() => UpdateConfig::default().monitor,
            time => time.unwrap_or(old.monitor),
        },
        max_failure_ratio: ratio.unwrap_or(old.max_failure_ratio),
        order: order.unwrap_or(old.order),
        progress_deadline: progress_deadline.unwrap_or(old.progress_deadline),
    };
    if config.is_some() || new != UpdateConfig::default() {
        *config = Some(new);
    }
}

/// Replaces the lists whose flags are given.
pub(super) fn firewall((allow_from, egress): (&[String], &[String]), spec: &mut ServiceSpec, problems: &mut Problems) {
    use rswarm_types::spec::firewall::parse_list;
    let entries = |given: &[String]| if given == [""] { Vec::new() } else { given.to_vec() };
    if !allow_from.is_empty() {
        spec.allow_from = problems.each("--allow-from", &entries(allow_from), parse_list).concat();
    }
    if !egress.is_empty() {
        spec.egress = problems.each("--egress", &entries(egress), parse_list).concat();
    }
}
