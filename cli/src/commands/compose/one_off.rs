//! The command `run`: starts a one-off job with a service's settings, and connects this terminal to it.

use std::path::Path;

use futures::StreamExt as _;
use rswarm_api::pb::enter_order::What;
use rswarm_api::{Wire, pb};
use rswarm_client::deploy::listed;
use rswarm_types::service::Service;
use rswarm_types::spec::{MountKind, ServiceSpec};
use rswarm_types::standalone::MAC_OPTION;
use rswarm_types::task::{Slot, Task};
use rswarm_types::{NodeId, ServiceId};

use super::project::{Project, no_such_service};
use super::remove::remove_quietly;
use crate::args::build::ProgressFlag;
use crate::args::compose_run::Run;
use crate::args::service_flags::WaitFlags;
use crate::args::up::{DeployFlags, ProjectFlags};
use crate::client::Client;
use crate::commands::stack::home::local_node;
use crate::commands::{list_tasks, service_named, stack};
use crate::enter::{AttachEnd, AttachOptions, ContainerCall, Signals, attach_terminal, result, window};
use crate::errors::{Error, Result};
use crate::files;
use crate::output::{line, note};
use crate::specs::{Surroundings, one_off_spec};
use crate::wait::{self, Awaited};

pub async fn run(client: &Client, project: &Project, args: &Run, progress: ProgressFlag) -> Result<()> {
    // The files of an ordinary stack have another meaning, so its running settings count.
    if !project.has_files() || project.services(client).await?.iter().any(|service| !service.spec.is_compose()) {
        return run_in_stack(client, &project.name, args).await;
    }
    let flags = DeployFlags {
        flags: ProjectFlags { pull: args.pull.clone(), ..ProjectFlags::default() },
        consent: args.consent.clone(),
        build: args.build,
        remove_orphans: args.remove_orphans,
        no_deps: args.no_deps,
        with_registry_auth: args.with_registry_auth,
        services: vec![args.service().to_owned()],
        ..DeployFlags::default()
    };
    let mut deployment =
        project.deployment(&flags, &progress, WaitFlags { quiet: args.quiet, ..WaitFlags::default() })?;
    deployment.options.is_run = true;
    // A build that the user has not asked for must not get into the command's output, which may be a dump.
    if args.build {
        deployment.style = deployment.style.as_in_compose();
    }
    let mut change = stack::prepare::folder(client, &deployment).await?.change;

    // The job takes its service's place in the deploy, and the service stays as it is.
    let specs = stack::specs_of(&change)?;
    let at =
        specs.iter().position(|spec| spec.key() == args.service()).ok_or_else(|| no_such_service(args.service()))?;
    let mut job = job(client, project, &specs[at], args).await?;
    // As in Compose, a command runs without the service's `pre_start`.
    let hooks = Vec::from_iter((0..specs.len()).filter(|at| specs[*at].hook_owner() == Some(args.service())));
    job.depends_on.retain(|on| hooks.iter().all(|at| specs[*at].name != on.service));
    change.services[at].spec = Some(job.to_pb());
    hooks.iter().rev().for_each(|at| drop(change.services.remove(*at)));
    for left_out in hooks.iter().chain([&at]).map(|at| &specs[*at]) {
        change.others.push(listed(left_out).to_pb());
        change.looked_up.retain(|name| *name != left_out.name);
    }
    if args.remove_orphans {
        remove_ended(client, project).await?;
    } else if !deployment.options.ignores_orphans && !args.quiet {
        note_ended(&ended(client, project).await?);
    }
    let client = &client.making(change.networks.iter().filter_map(|network| network.spec.as_ref()));
    let answer = client.change(change, async |mut c, r| c.deploy_stack(r).await).await?;
    answer.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    follow(client, service_named(client, &job.name).await?.service.id, &job, args).await
}

/// Returns the jobs that earlier runs without `--rm` have left behind. Compose counts them as orphans.
async fn ended(client: &Client, project: &Project) -> Result<Vec<Service>> {
    let mut jobs = project.services(client).await?;
    jobs.retain(|job| job.spec.one_off.as_ref().is_some_and(|own| !own.is_removed_at_end));
    let tasks = if jobs.is_empty() { Vec::new() } else { stack::tasks_of(client, &project.name).await? };
    jobs.retain(|job| tasks.iter().any(|task| task.service == job.id && task.status.state.is_terminal()));
    Ok(jobs)
}

pub async fn remove_ended(client: &Client, project: &Project) -> Result<()> {
    let jobs = ended(client, project).await?;
    super::run_state::tell("Removing", &Vec::from_iter(&jobs));
    remove_quietly(client, &Vec::from_iter(jobs.into_iter().map(|job| (job.id, job.spec.name.clone())))).await
}

fn note_ended(jobs: &[Service]) {
    let Some(job) = jobs.first() else { return };
    let more = if jobs.len() > 1 { format!(" and {} more", jobs.len() - 1) } else { String::new() };
    let name = job.spec.container_name(Slot::Number(1));
    note(&format!("warning: earlier runs have left {name}{more}; to remove such orphans, add --remove-orphans\n"));
}

/// Runs a command with the settings that a service has in the cluster. Starts no other service.
pub async fn run_in_stack(client: &Client, stack: &str, args: &Run) -> Result<()> {
    if args.build || args.pull.is_some() || args.remove_orphans {
        return Err(Error::Usage("--build, --pull and --remove-orphans need the files of a compose project".into()));
    }
    let project = Project::named(stack);
    let all = project.services(client).await?;
    let found = project.select(&all, &[args.service().to_owned()])?.into_iter().find(|own| !own.spec.is_one_off());
    let service = &found.ok_or_else(|| no_such_service(args.service()))?.spec;
    let mut job = job(client, &project, service, args).await?;
    job.depends_on.clear();
    let image = &job.task.container.image;
    let registry_auth =
        if args.with_registry_auth { crate::commands::image::credentials(image)? } else { String::new() };
    let request = pb::CreateServiceRequest { spec: Some(job.to_pb()), registry_auth };
    let answer = client.change(request, async |mut c, r| c.create_service(r).await).await?;
    answer.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    follow(client, Wire::from_pb(answer.id)?, &job, args).await
}

async fn job(client: &Client, project: &Project, service: &ServiceSpec, args: &Run) -> Result<ServiceSpec> {
    let random =
        rswarm_client::new_request_id().map_err(|error| Error::Failed(format!("no random numbers: {error}")))?;
    let around = Surroundings { env: &|name| project.variable(name), read: &files::read_text };
    let mut job = one_off_spec(service, &format!("{:012x}", random.0 & 0xffff_ffff_ffff), args, &around)?;
    crate::enter::check_terminal(args.process.has_input() && !args.process.detach, job.task.container.tty)?;
    // Two containers with one MAC address would take each other's packets.
    if job.has_mac_address() && is_running(client, project, service).await? {
        job.task.networks.iter_mut().for_each(|network| drop(network.driver_opts.remove(MAC_OPTION)));
    }
    let mounts = &mut job.task.container.mounts;
    let given = mounts.len().saturating_sub(args.volume.len());
    let mut uses_host = false;
    for mount in &mut mounts[given..] {
        if mount.kind == MountKind::Bind {
            uses_host = true;
            let absolute = std::path::absolute(Path::new(&mount.source));
            mount.source =
                absolute.map_err(|error| Error::Usage(format!("invalid --volume: {error}")))?.display().to_string();
        } else if let Ok(files) = project.files()
            && let Some(volume) = files.outline.volumes.iter().find(|volume| volume.key == mount.source)
        {
            mount.source.clone_from(&volume.name);
        }
    }
    if uses_host {
        let advice =
            "--volume with a path works only on a node, for an admin; use a named volume, or standard input and output";
        let node = NodeId::from_pb(local_node(client).await?.ok_or_else(|| Error::Usage(advice.into()))?.node)?;
        job.task.placement.constraints.push(format!("node.id=={node}"));
    }
    Ok(job)
}

async fn is_running(client: &Client, project: &Project, service: &ServiceSpec) -> Result<bool> {
    let Some(found) = project.services(client).await?.into_iter().find(|own| own.spec.name == service.name) else {
        return Ok(false);
    };
    let tasks = stack::tasks_of(client, &project.name).await?;
    Ok(tasks.iter().any(|task| task.service == found.id && !task.status.state.is_terminal()))
}

/// Waits for the job's container, and returns the result of its command.
async fn follow(client: &Client, id: ServiceId, job: &ServiceSpec, args: &Run) -> Result<()> {
    let removal = [(id, job.name.clone())];
    let awaited = [Awaited { id: id.to_string(), name: job.name.clone(), version: None }];
    let flags = WaitFlags { until: wait::STARTED, ..WaitFlags::default() };
    let mut signals = Signals::ends()?;
    let started = tokio::select! {
        biased;
        number = signals.next() => Err(Error::Ended { code: 128 + number, why: String::new() }),
        started = wait::converge(client, &awaited, &flags) => started,
    };
    if let Err(error) = started {
        // A job that stayed could still run its command later, when nobody expects it.
        let removed = remove_quietly(client, &removal).await;
        return Error::gather([error].into_iter().chain(removed.err()).collect());
    }
    if args.process.detach {
        return line(&job.container_name(Slot::Number(1)));
    }
    let end = attach(client, id, args).await?;
    if args.rm && end != AttachEnd::Left {
        remove_quietly(client, &removal).await?;
    }
    result(end)
}

async fn attach(client: &Client, id: ServiceId, args: &Run) -> Result<AttachEnd> {
    let tasks = list_tasks(client, pb::ListTasksRequest { service: id.to_string(), ..Default::default() }).await?;
    let task = tasks.into_iter().find(Task::has_started).ok_or_else(|| Error::Failed("the job was removed".into()))?;
    let has_input = args.process.has_input();
    let order = pb::AttachOrder { has_input, closes_input: true, window: Some(window()) };
    let options = AttachOptions { has_input, hands_signals: true, ..AttachOptions::default() };
    let attached = async {
        attach_terminal(ContainerCall::open(client, &task.id.to_string(), What::Attach(order)).await?, &options).await
    };
    match attached.await {
        // The container has not waited for this client any longer, so its output is in its log.
        Err(Error::Conflict(_)) => {
            let code = exit_code(client, id).await?;
            super::logs::replay(client, task.id).await?;
            Ok(AttachEnd::Ended(code))
        }
        ended => ended,
    }
}

async fn exit_code(client: &Client, id: ServiceId) -> Result<i32> {
    let mut messages = wait::messages(client.clone(), 0, id.to_string());
    let ending = async {
        while let Some((_, progress)) = messages.next().await {
            if let Some(task) = progress?.tasks.iter().find(|task| task.status.state.is_terminal()) {
                return task.status.exit_code.ok_or_else(|| Error::Failed(task.status.error.clone()));
            }
        }
        Err(Error::OutcomeUnknown("the job was removed".into()))
    };
    let late = |_| Error::OutcomeUnknown(format!("cannot reach the container; look at: rswarm service ps {id}"));
    tokio::time::timeout(std::time::Duration::from_secs(10), ending).await.map_err(late)?
}
