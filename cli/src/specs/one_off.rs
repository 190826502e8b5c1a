//! Converts the flags of `compose run` to the spec of a one-off job.

use rswarm_types::parse::{parse_publish, parse_volume, split_words};
use rswarm_types::spec::{MountKind, PortConfig, PublishMode, STACK_LABEL, ServiceSpec, no_entrypoint};

use super::create::{environment, last_of_each};
use super::{Problems, Surroundings};
use crate::args::compose_run::Run;
use crate::args::container_flags::EnvFlags;
use crate::errors::Result;

/// Returns the job that runs a command with a service's settings. The sources of `--volume` are as the user wrote them.
///
/// # Errors
/// Returns all problems with the flags.
pub fn one_off_spec(service: &ServiceSpec, suffix: &str, args: &Run, around: &Surroundings<'_>) -> Result<ServiceSpec> {
    let (mut job, mut problems, process) = (service.one_off_job(suffix), Problems::default(), &args.process);
    if service.is_stateful {
        problems.say(format!("each replica of {} has its own data; use exec to run a command there", service.key()));
    }
    job.one_off.iter_mut().for_each(|own| (own.is_removed_at_end, own.is_attached) = (args.rm, !process.detach));
    job.compose.iter_mut().for_each(|own| own.container_name = args.name.clone().unwrap_or_default());
    if args.no_deps {
        job.depends_on.clear();
    }
    if args.use_aliases {
        job.task
            .networks
            .iter_mut()
            .zip(&service.task.networks)
            .for_each(|(own, its)| own.aliases.clone_from(&its.aliases));
    }
    let published = problems.each("--publish", &args.publish, parse_publish).concat();
    let ports = if args.service_ports { &service.endpoint.ports } else { &published };
    job.endpoint.ports = ports.iter().map(|port| PortConfig { mode: PublishMode::Host, ..*port }).collect();
    job.endpoint.access.keep_only(&job.endpoint.ports);

    let container = &mut job.task.container;
    if let Some(words) = problems.read("--entrypoint", args.entrypoint.as_ref(), split_words) {
        container.command = if words.is_empty() { no_entrypoint() } else { words };
        container.args.clear();
    }
    if let Some(command @ [_, ..]) = args.service_and_command.get(1..) {
        container.args = command.to_vec();
    }
    let flags = EnvFlags { env: process.env.clone(), env_file: args.env_from_file.clone() };
    // A name without a value in the caller's environment leaves the service's value alone.
    let given = environment(&flags, around, &mut problems).into_iter().filter(|variable| variable.contains('='));
    container.env = last_of_each(
        container
            .env
            .drain(..)
            .chain(given.map(|variable| if service.is_compose() { variable } else { literal(variable) }))
            .collect(),
    );
    container.labels.extend(problems.labels("--label", &args.label));
    container.user = process.user.clone().unwrap_or(std::mem::take(&mut container.user));
    container.dir = process.workdir.clone().unwrap_or(std::mem::take(&mut container.dir));
    container.tty = process.has_terminal() || process.tty && process.no_tty.is_none();
    container.open_stdin = process.has_input();
    let [added, dropped] =
        [&args.cap_add, &args.cap_drop].map(|names| names.iter().map(capability).collect::<Vec<_>>());
    container.cap_add.retain(|name| !dropped.contains(name) && !added.contains(name));
    container.cap_drop.retain(|name| !dropped.contains(name) && !added.contains(name));
    container.cap_add.extend(added);
    container.cap_drop.extend(dropped);
    for volume in problems.each("--volume", &args.volume, parse_volume) {
        let mut mount = volume.mount;
        volume.unknown.iter().for_each(|option| problems.add("--volume", format!("has the unknown option {option}")));
        if mount.kind == MountKind::Volume {
            mount.volume.labels.extend(service.stack().map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())));
        }
        container.mounts.retain(|own| !own.is_at(&mount.target));
        container.files.retain(|file| !file.fills.is_empty() || !mount.is_at(&file.path()));
        container.mounts.push(mount);
    }
    problems.finish().map(|()| job)
}

fn capability(name: impl AsRef<str>) -> String {
    name.as_ref().to_ascii_uppercase().trim_start_matches("CAP_").to_owned()
}

/// Keeps a variable's value from being read as a template. Compose projects have no templates.
fn literal(variable: String) -> String {
    if variable.contains("{{") { variable.replace("{{", "{{\"{{\"}}") } else { variable }
}
