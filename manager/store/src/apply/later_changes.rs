//! Copies the changes that users make during an update or a deploy to the specs that its rollback restores. The
//! rollback thus undoes only that update, and not an allow list or a new password.

use std::sync::Arc;

use rswarm_types::edge::domain::{self, Domain};
use rswarm_types::edge::rule;
use rswarm_types::history::{Deploy, DeployedService};
use rswarm_types::spec::{ContainerSpec, FileRef, OnUpdate, Placement, ServiceSpec, TaskSpec};

/// Gives `target` the settings that differ between `old` and `new`, except those that need new tasks.
pub(super) fn copy_settings(target: &mut ServiceSpec, old: &ServiceSpec, new: &ServiceSpec) {
    #[rustfmt::skip]
    let ServiceSpec {
        name: _, labels: _, task, mode, autoscale, update, rollback, canary, endpoint, depends_on, schedule,
        is_stateful, starts_in_parallel, priority, as_given: _, shows_uname: _, compose: _, one_off: _,
        allow_from, egress,
    } = new;
    copy_labels(target, old, new);
    if old.endpoint.access != endpoint.access {
        target.endpoint.take_access_of(endpoint);
    }
    copy(&mut target.allow_from, &old.allow_from, allow_from);
    copy(&mut target.egress, &old.egress, egress);
    copy(&mut target.priority, &old.priority, priority);
    copy_items(&mut target.depends_on, &old.depends_on, depends_on);
    let Placement { constraints, preferences, max_replicas_per_node, platforms: _, volume_wait } = &task.placement;
    let (placement, former) = (&mut target.task.placement, &old.task.placement);
    copy_items(&mut placement.constraints, &former.constraints, constraints);
    copy(&mut placement.volume_wait, &former.volume_wait, volume_wait);
    // The remaining settings are not valid for every kind of service.
    if (target.mode.is_global(), target.mode.is_job()) != (mode.is_global(), mode.is_job()) {
        return;
    }
    copy_items(&mut placement.preferences, &former.preferences, preferences);
    copy(&mut placement.max_replicas_per_node, &former.max_replicas_per_node, max_replicas_per_node);
    copy(&mut target.schedule, &old.schedule, schedule);
    if autoscale.is_none() {
        copy(&mut target.mode, &old.mode, mode);
    }
    if target.is_stateful == *is_stateful {
        copy(&mut target.autoscale, &old.autoscale, autoscale);
        copy(&mut target.starts_in_parallel, &old.starts_in_parallel, starts_in_parallel);
        copy(&mut target.update, &old.update, update);
        copy(&mut target.rollback, &old.rollback, rollback);
    }
    if target.canary.is_some() {
        copy(&mut target.canary, &old.canary, canary);
    }
    if target.endpoint.mode == endpoint.mode {
        copy(&mut target.endpoint.balance, &old.endpoint.balance, &endpoint.balance);
    }
    // If the update has brought its own version of a file, further versions may not suit the old program either.
    for file in target.task.container.files.iter_mut().filter(|file| old.task.container.files.contains(file)) {
        file.version = version_in(new, file).unwrap_or(file.version);
    }
}

fn copy_labels(target: &mut ServiceSpec, old: &ServiceSpec, new: &ServiceSpec) {
    let (own, old, new) = (&mut target.labels, &old.labels, &new.labels);
    // The same key can stand for another domain in each version, so domains go by their names and paths.
    let has_others = domain::labels(own).ne(domain::labels(old));
    let apart: Vec<&String> = domain::labels(old).chain(domain::labels(new)).map(|(key, _)| key).collect();
    let is_apart = |key: &String| has_others && apart.contains(&key);
    own.retain(|key, _| new.contains_key(key) || !old.contains_key(key) || is_apart(key));
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(value) && !is_apart(key)) {
        own.insert(key.clone(), value.clone());
    }
    if has_others {
        let (was, is) = (domain::of_labels(old), domain::of_labels(new));
        let is_changed =
            |place: &Domain| was.iter().find(|one| one.meets(place)) != is.iter().find(|one| one.meets(place));
        domain::remove(own, is_changed);
        for (one, options) in domain::with_options(new).into_iter().filter(|(one, _)| is_changed(one)) {
            domain::add(own, &rule::join([one.to_string()].into_iter().chain(options)));
        }
    }
}

/// Gives `target` the labels and domains that a further deploy has changed without new tasks. They cannot have failed.
pub(super) fn copy_labels_to_entry(target: &mut Deploy, old: &Deploy, new: &Deploy) {
    for own in &mut target.services {
        let both = old.spec(&own.spec.name).zip(new.spec(&own.spec.name));
        if let Some((old, new)) = both.filter(|(old, new)| super::makes_same_tasks(old, new)) {
            copy_labels(Arc::make_mut(&mut own.spec), old, new);
        }
    }
}

/// Gives `target` the domains and Traefik's labels of `source`.
pub(super) fn copy_routes(target: &mut ServiceSpec, source: &ServiceSpec) {
    let routes = |spec: &ServiceSpec| -> Vec<String> {
        let of_traefik = spec.labels.keys().filter(|key| key.to_ascii_lowercase().starts_with("traefik.")).cloned();
        domain::labels(&spec.labels).map(|(key, _)| key.clone()).chain(of_traefik).collect()
    };
    let (old, new) = (routes(target), routes(source));
    target.labels.retain(|key, _| !old.contains(key));
    target.labels.extend(source.labels.clone().into_iter().filter(|(key, _)| new.contains(key)));
}

/// Gives `target` the changes of tasks between `old` and `new`, in the settings and variables that it shares with `old`.
fn copy_task(target: &mut ServiceSpec, old: &ServiceSpec, new: &ServiceSpec) {
    macro_rules! fields {
        ($($($field:ident).+),*) => { $(if target.$($field).+ == old.$($field).+ {
            target.$($field).+.clone_from(&new.$($field).+);
        })* };
    }
    macro_rules! of_container {
        ($($field:ident)*) => {
            let ContainerSpec { $($field: _,)* env: _ } = new.task.container;
            fields!($(task.container.$field),*);
        };
    }
    // A new field must not compile until it is copied here, or in `copy_settings`.
    #[rustfmt::skip]
    let TaskSpec {
        container: _, resources: _, generic_resources: _, restart: _, networks: _, log_driver: _, placement: _,
        force_update: _,
    } = new.task;
    of_container!(image labels command args hostname dir user groups privileges tty open_stdin read_only stop_signal stop_grace
        healthcheck mounts hosts dns init sysctls cap_add cap_drop ulimits oom_score_adj files devices host hooks);
    fields!(endpoint, task.resources, task.generic_resources, task.restart, task.networks, task.log_driver);
    let (own, old, new) = (&mut target.task.container.env, &old.task.container.env, &new.task.container.env);
    let is_for = |line: &str, other: &str| line.split('=').next() == other.split('=').next();
    let deployed: Vec<String> =
        own.iter().chain(old).filter(|line| own.contains(line) != old.contains(line)).cloned().collect();
    let others = |all: &[String]| -> Vec<String> {
        all.iter().filter(|line| !deployed.iter().any(|one| is_for(line, one))).cloned().collect()
    };
    copy_items(own, &others(old), &others(new));
}

/// Gives `target` this version of a secret or config, unless it keeps its version.
pub(super) fn copy_version(target: &mut ServiceSpec, new: &FileRef) {
    let follows = |file: &&mut FileRef| file.id == new.id && file.on_update != OnUpdate::Keep;
    target.task.container.files.iter_mut().filter(follows).for_each(|file| file.version = new.version);
}

/// Gives `target` the changes that other commands have made to a stack between `old` and `new`. `works` tells by its
/// name whether a service runs well with them.
pub(super) fn copy_to_entry(target: &mut Deploy, old: &Deploy, new: &Deploy, works: &dyn Fn(&str) -> bool) {
    target.services.retain(|own| new.spec(&own.spec.name).is_some() || old.spec(&own.spec.name).is_none());
    for service in &new.services {
        let is_same = |own: &DeployedService| own.spec.name == service.spec.name;
        let deployed = old.spec(&service.spec.name).filter(|spec| !target.has(spec));
        match (target.services.iter_mut().find(|own| is_same(own)), deployed) {
            (None, None) => target.services.push(service.clone()),
            (Some(own), None) => own.clone_from(service),
            (Some(own), Some(deployed)) => {
                let spec = Arc::make_mut(&mut own.spec);
                if works(&spec.name) {
                    copy_task(spec, deployed, &service.spec);
                }
                copy_settings(spec, deployed, &service.spec);
                let is_rotated = |file: &&FileRef| version_in(deployed, file).is_some_and(|was| was < file.version);
                service.spec.task.container.files.iter().filter(is_rotated).for_each(|file| copy_version(spec, file));
            }
            // The deploy has created this service.
            (None, Some(_)) => {}
        }
    }
}

fn version_in(spec: &ServiceSpec, file: &FileRef) -> Option<u64> {
    let mut files = spec.task.container.files.iter();
    files.find(|other| (other.id, &other.target) == (file.id, &file.target)).map(|other| other.version)
}

fn copy<T: Clone + PartialEq>(target: &mut T, old: &T, new: &T) {
    if old != new {
        target.clone_from(new);
    }
}

fn copy_items<T: Clone + PartialEq>(target: &mut Vec<T>, old: &[T], new: &[T]) {
    target.retain(|item| new.contains(item) || !old.contains(item));
    for item in new {
        if !old.contains(item) && !target.contains(item) {
            target.push(item.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_keeps_the_later_changes_of_tasks_that_its_deploy_has_not_touched() {
        let spec = |image: &str, user: &str, env: &str| {
            let mut spec = ServiceSpec::default();
            let container = &mut spec.task.container;
            (container.image, container.user, container.env) =
                (image.into(), user.into(), env.split(' ').map(Into::into).collect());
            spec
        };
        let mut target = spec("a:1", "root", "V=1 PASSWORD=old DEBUG=1");
        copy_task(
            &mut target,
            &spec("a:2", "root", "V=2 PASSWORD=old DEBUG=1"),
            &spec("a:3", "web", "V=3 PASSWORD=new"),
        );
        assert_eq!(target, spec("a:1", "web", "V=1 PASSWORD=new"));
    }
}
