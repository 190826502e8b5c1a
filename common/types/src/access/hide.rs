//! Removes the values that viewers may not see from specs, services and tasks.
//!
//! Every struct is taken apart without `..`, so a new field does not compile until somebody decides about it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::audit::FieldChange;
use crate::edge::{domain, rule};
use crate::service::{RegistryAuth, Revision, Service};
use crate::spec::{ContainerSpec, Healthcheck, LogDriver, Mount, ServiceSpec, TaskSpec, VolumeOptions, no_entrypoint};
use crate::task::Task;

/// Text in place of a hidden value.
pub const HIDDEN: &str = "<hidden>";
/// Minimum length of an option's value that is removed from error messages. Shorter ones, such as `nfs`, are also
/// ordinary words.
const QUOTED_LENGTH_MIN: usize = 6;
/// Namespaces of the labels that rswarm, Docker and Compose set.
const PUBLIC_LABELS: [&str; 2] = ["rswarm.", "com.docker."];
/// Start of the error of a failed health check. The exit code follows, and then a colon and the last line of output.
pub const CHECK_EXITED: &str = "the health check exited with";
/// Like [`CHECK_EXITED`], for a hook.
pub const HOOK_EXITED: &str = "the hook exited with";

/// Returns a spec for a viewer. The names of variables, labels and options stay.
pub fn spec(spec: &ServiceSpec) -> ServiceSpec {
    hidden_spec(spec, true)
}

/// Returns a service for a viewer, with its earlier specs.
pub fn service(service: &Service) -> Service {
    hidden_service(service, true)
}

/// Returns a task for a viewer.
pub fn task(task: &Task) -> Task {
    hidden_task(task, true)
}

/// Hides the values of an object's labels, except for those that rswarm, Docker and Compose set.
pub fn labels(labels: &mut BTreeMap<String, String>) {
    labels.iter_mut().for_each(|(key, value)| label(key, value));
}

/// Returns whether viewers see the value of a label, apart from the credentials in a domain.
pub fn is_public_label(key: &str) -> bool {
    PUBLIC_LABELS.iter().any(|namespace| key.starts_with(namespace))
}

/// Removes the values of a label from a change that was recorded below feature level 8.
pub fn recorded_label(change: &mut FieldChange) {
    let key = ["Label ", "Container label "].iter().find_map(|kind| change.field.strip_prefix(kind));
    if key.is_some_and(|key| !is_public_label(key)) {
        (change.before, change.after) = Default::default();
    }
}

/// Like [`service`], for proxies on the read-only socket, which need the credentials in their labels.
pub fn service_except_labels(service: &Service) -> Service {
    let mut shown = hidden_service(service, false);
    if let Some(update) = &mut shown.update {
        hide_check_output(&mut update.message);
    }
    shown
}

/// Like [`task`], for proxies on the read-only socket.
pub fn task_except_labels(task: &Task) -> Task {
    let mut shown = hidden_task(task, false);
    hide_check_output(&mut shown.status.error);
    shown
}

/// Removes the output of a health check or a hook from an error. The read-only socket gives no access to a container's
/// output.
fn hide_check_output(message: &mut String) {
    for start in [CHECK_EXITED, HOOK_EXITED] {
        if let Some((before, rest)) = message.split_once(start)
            && let Some((code, _)) = rest.split_once(": ")
        {
            *message = format!("{before}{start}{code}: {HIDDEN}");
        }
    }
}

fn hidden_service(service: &Service, hides_labels: bool) -> Service {
    let mut shown = service.clone();
    #[rustfmt::skip]
    let Service {
        id: _, meta: _, spec, previous, spec_version: _, revision: _, author: _, revisions, last_run: _,
        scalings: _, ports: _, vips: _, image_port: _, update, rebalance: _, removing: _, registry_auth,
        skips_run: _, is_unchanged: _, login_registries: _, kept_addresses: _, image_watch: _, run_state: _,
    } = &mut shown;
    let earlier = revisions.iter_mut().map(|Revision { number: _, spec, replaced_at: _, was_up: _, author: _ }| spec);
    for spec in earlier.chain(previous).chain([spec]) {
        if let Some(update) = update {
            hide_quotes(&mut update.message, spec);
        }
        *spec = Arc::new(hidden_spec(spec, hides_labels));
    }
    *registry_auth = RegistryAuth::default();
    shown
}

/// Returns whether [`task`] and [`task_except_labels`] leave everything of this task as it is, except its spec.
pub fn changes_only_spec(task: &Task) -> bool {
    task.status.error.is_empty()
}

/// [`changes_only_spec`] must know each field that this function changes.
fn hidden_task(task: &Task, hides_labels: bool) -> Task {
    let mut shown = task.clone();
    #[rustfmt::skip]
    let Task {
        id: _, meta: _, service: _, slot: _, node: _, spec, spec_version: _, status, desired: _, desired_reason: _,
        reason_kind: _, cause_kind: _, failover: _,
        stop_at: _, attachments: _, ingress: _, allocated: _, start_after: _, replaces: _, cause: _, leader: _,
        created: _, running_since: _,
    } = &mut shown;
    hide_quotes(&mut status.error, spec);
    *spec = Arc::new(hidden_spec(spec, hides_labels));
    shown
}

/// Returns the parts of a spec that errors may repeat: options of volumes and log drivers, and a command in one word.
pub fn quotes(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let of_volumes = spec.task.container.mounts.iter().flat_map(|mount| mount.volume.options.values());
    let of_logs = spec.task.log_driver.iter().flat_map(|driver| driver.options.values());
    // A message may contain only some parts of the option `o`.
    let parts = of_volumes.chain(of_logs).flat_map(|value| value.split(','));
    let container = &spec.task.container;
    let commands =
        [&container.command, &container.args].into_iter().chain(container.hooks.iter().map(|it| &it.command));
    let programs = commands.filter_map(|words| words.first()).map(String::as_str);
    let lines = programs.filter(|word| word.contains([' ', '\n', '=', '@']));
    // runc escapes these characters in its message.
    parts
        .chain(lines.flat_map(|line| std::iter::once(line).chain(line.split(['"', '\\', '\n', '\t']))))
        .filter(|part| part.len() >= QUOTED_LENGTH_MIN && !HIDDEN.contains(*part))
}

fn hide_quotes(message: &mut String, spec: &ServiceSpec) {
    for part in quotes(spec) {
        if message.contains(part) {
            *message = message.replace(part, HIDDEN);
        }
    }
}

pub(super) fn hidden_spec(spec: &ServiceSpec, hides_labels: bool) -> ServiceSpec {
    let mut shown = spec.clone();
    #[rustfmt::skip]
    let ServiceSpec {
        name: _, labels, task, mode: _, autoscale: _, update: _, rollback: _, canary, endpoint: _, depends_on: _,
        schedule: _, is_stateful: _, starts_in_parallel: _, priority: _, as_given, shows_uname: _, compose: _, one_off: _,
        allow_from: _, egress: _,
    } = &mut shown;
    #[rustfmt::skip]
    let TaskSpec {
        container, resources: _, generic_resources: _, restart: _, placement: _, networks: _, log_driver,
        force_update: _,
    } = task;
    #[rustfmt::skip]
    let ContainerSpec {
        image: _, labels: container_labels, command, args, env, hostname: _, dir: _, user: _, groups: _, privileges: _,
        tty: _, open_stdin: _, read_only: _, stop_signal: _, stop_grace: _, healthcheck, mounts, hosts: _, dns: _,
        init: _, sysctls: _, cap_add: _, cap_drop: _, ulimits: _, oom_score_adj: _, files: _, devices: _, host: _,
        hooks,
    } = container;
    as_given.clear();
    if let Some(canary) = canary {
        // These values let anybody reach a version that is not public yet.
        canary.header.iter_mut().chain(&mut canary.cookie).for_each(|(_, value)| *value = HIDDEN.to_owned());
    }
    if hides_labels {
        let of_volumes = mounts.iter_mut().map(|mount| &mut mount.volume.labels);
        [labels, container_labels].into_iter().chain(of_volumes).for_each(self::labels);
    }
    if *command != no_entrypoint() {
        hide_words(command, 0);
    }
    hide_words(args, 0);
    hooks.iter_mut().for_each(|hook| hide_words(&mut hook.command, 0));
    for variable in env.iter_mut().chain(hooks.iter_mut().flat_map(|hook| &mut hook.env)) {
        if let Some((name, _)) = variable.split_once('=') {
            *variable = format!("{name}={HIDDEN}");
        }
    }
    if let Some(check) = healthcheck {
        let Healthcheck { test, interval: _, timeout: _, start_period: _, start_interval: _, retries: _ } = check;
        // The first word is the kind of the check.
        hide_words(test, 1);
    }
    for Mount { kind: _, source: _, target: _, read_only: _, bind: _, volume, tmpfs: _, image_subpath: _ } in mounts {
        let VolumeOptions { no_copy: _, labels: _, subpath: _, driver: _, options } = volume;
        options.values_mut().for_each(|value| *value = HIDDEN.to_owned());
    }
    if let Some(LogDriver { name: _, options }) = log_driver {
        options.values_mut().for_each(|value| *value = HIDDEN.to_owned());
    }
    shown
}

fn hide_words(words: &mut Vec<String>, kept: usize) {
    if words.len() > kept {
        words.truncate(kept);
        words.push(HIDDEN.to_owned());
    }
}

pub(super) fn label(key: &str, value: &mut String) {
    if key.starts_with(domain::LABEL) {
        hide_in_domain(value);
    } else if !is_public_label(key) {
        *value = HIDDEN.to_owned();
    }
}

fn hide_in_domain(text: &mut String) {
    let Ok(fields) = rule::fields(text) else {
        *text = HIDDEN.to_owned();
        return;
    };
    let hidden = |field: &String| match rule::option(field) {
        Some((key, header)) if key == "request_header" => {
            format!("{key}={}:{HIDDEN}", header.split_once(':').map_or("", |(name, _)| name))
        }
        Some((key, url)) if key == "forward_auth" => format!("{key}={}", hidden_url(url)),
        _ => field.clone(),
    };
    let shown: Vec<String> = fields.iter().map(hidden).collect();
    if shown != fields {
        *text = rule::join(shown);
    }
}

/// Removes the user and hides the query of a URL.
pub(super) fn hidden_url(url: &str) -> String {
    let (place, query) = url.split_once('?').map_or((url, String::new()), |(place, _)| (place, format!("?{HIDDEN}")));
    match place.split_once("://").zip(place.rsplit_once('@')) {
        Some(((scheme, _), (_, host))) => format!("{scheme}://{host}{query}"),
        None => format!("{place}{query}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::UpdateStatus;

    const PASSWORD: &str = "hunter2";

    fn planted() -> Arc<ServiceSpec> {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let map = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        let labels = map(&[
            (
                "rswarm.domain",
                "a.org,Request-Header=X-Key: hunter2,forward_auth=https://me:hunter2@b.org/c?key=hunter2",
            ),
            ("rswarm.domain.2", "\"hunter2"),
            ("traefik.http.middlewares.a.BasicAuth.users", "me:hunter2"),
            ("widget.key", PASSWORD),
            ("com.docker.compose.project", "shop"),
        ]);
        let options = map(&[("o", "user=me,pass=hunter2")]);
        let volume = VolumeOptions { options, labels: labels.clone(), ..VolumeOptions::default() };
        let container = ContainerSpec {
            labels: labels.clone(),
            command: words(&["sh", "-c", PASSWORD]),
            args: words(&[PASSWORD]),
            env: words(&["KEY=a=hunter2", "UNSET"]),
            healthcheck: Some(Healthcheck { test: words(&["CMD", "check", PASSWORD]), ..Healthcheck::default() }),
            mounts: vec![Mount { volume, ..Mount::default() }],
            ..ContainerSpec::default()
        };
        let log_driver = Some(LogDriver { name: "gelf".into(), options: map(&[("tag", PASSWORD)]) });
        let task = TaskSpec { container, log_driver, ..TaskSpec::default() };
        Arc::new(ServiceSpec { labels, task, as_given: PASSWORD.into(), ..ServiceSpec::default() })
    }

    #[test]
    fn an_error_hides_a_command_that_was_written_as_one_word() {
        let mut failed = Task::default();
        Arc::make_mut(&mut failed.spec).task.container.args = vec!["server --password planted".into()];
        failed.status.error = "exec: \"server --password planted\": not found".into();
        assert_eq!(task(&failed).status.error, format!("exec: \"{HIDDEN}\": not found"));
    }

    #[test]
    fn no_spec_of_a_service_or_task_keeps_a_password() {
        let error = "cannot mount with user=me,pass=hunter2";
        let shown = service(&Service {
            spec: planted(),
            previous: Some(planted()),
            revisions: vec![Revision { spec: planted(), ..Revision::default() }],
            update: Some(UpdateStatus { message: error.into(), ..UpdateStatus::default() }),
            registry_auth: RegistryAuth(PASSWORD.into()),
            ..Service::default()
        });
        assert!(!format!("{shown:?}").contains(PASSWORD), "{shown:?}");
        assert_eq!(shown.registry_auth.0, "");
        let mut failed = Task { spec: planted(), ..Task::default() };
        failed.status.error = error.into();
        assert!(!format!("{:?}", task(&failed)).contains(PASSWORD));
    }

    #[test]
    fn names_and_routes_stay_readable() {
        let shown = spec(&planted());
        assert_eq!(shown.task.container.env, ["KEY=<hidden>", "UNSET"]);
        assert_eq!(shown.task.container.healthcheck.unwrap().test, ["CMD", HIDDEN]);
        assert_eq!([&shown.labels["com.docker.compose.project"], &shown.labels["widget.key"]], ["shop", HIDDEN]);
        let domains = domain::parse(&shown.labels[domain::LABEL]).unwrap();
        assert_eq!(domains[0].own.forward_auth, "https://b.org/c?<hidden>");
        assert_eq!(spec(&ServiceSpec::default()), ServiceSpec::default());
    }

    #[test]
    fn proxies_do_not_get_the_output_of_health_checks() {
        let error = "unhealthy container: the health check exited with 1: login: hunter2";
        let mut failed = Task::default();
        failed.status.error = error.into();
        let shown = task_except_labels(&failed).status.error;
        assert_eq!(shown, "unhealthy container: the health check exited with 1: <hidden>");
        assert_eq!(task(&failed).status.error, error);
        let update = Some(UpdateStatus { message: error.into(), ..UpdateStatus::default() });
        assert_eq!(service_except_labels(&Service { update, ..Service::default() }).update.unwrap().message, shown);
    }

    #[test]
    fn proxies_keep_only_the_labels() {
        let shown = task_except_labels(&Task { spec: planted(), ..Task::default() }).spec;
        assert_eq!((&shown.labels, &shown.task.container.env[0][..]), (&planted().labels, "KEY=<hidden>"));
    }
}
