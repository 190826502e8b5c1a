//! The commands `up` and `create`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rswarm_client::deploy::with_dependencies;
use rswarm_client::service::Action;
use rswarm_types::TaskId;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::{StackVerb, Starting};
use rswarm_types::task::Task;
use rswarm_types::task_state::{DesiredState, TaskState};

use super::logs::Printer;
use super::project::Project;
use super::run_state::{kill_order, stop_services, switch, until_started};
use crate::args::build::ProgressFlag;
use crate::args::compose::{Create, Logs, Scale, Up};
use crate::args::service_flags::WaitFlags;
use crate::args::up::DeployFlags;
use crate::client::Client;
use crate::commands::service::change::act;
use crate::commands::stack::{self, Deployment};
use crate::enter::Signals;
use crate::errors::{Error, Result};
use crate::output::{line, note};
use crate::patience::{hush, waiting_for};
use crate::wait::{COMPOSE_WATCHES, STARTED, Until};
use crate::watch::{self, Look};

/// Time in which the managers create the successor of a task that has ended.
pub const REPLACED_WITHIN: Duration = Duration::from_millis(200);
/// Maximum wait for the end of a surplus container, in addition to its own grace period. Its node may be down.
const REMOVED_WITHIN: Duration = Duration::from_secs(15);
/// Exit code after Ctrl-C.
const INTERRUPTED: u8 = 130;

/// Deploys the selected services. With `--no-recreate`, also starts the existing ones, which the deploy leaves out.
pub async fn deploy(client: &Client, project: &Project, flags: &DeployFlags, deployment: Deployment) -> Result<()> {
    let all = if flags.no_recreate && !deployment.is_dry_run { project.services(client).await? } else { Vec::new() };
    let existing = selected(project, &all, flags)?;
    let existing = if deployment.options.starting == Starting::None { Vec::new() } else { existing };
    switch(client, project, StackVerb::Start, &existing, &Default::default()).await?;
    let wait = deployment.wait.clone();
    let (removes_orphans, is_dry_run) = (deployment.options.prune, deployment.is_dry_run);
    deployment.run(client).await?;
    if removes_orphans && !is_dry_run {
        super::one_off::remove_ended(client, project).await?;
    }
    if project.has_all_resources && !is_dry_run {
        super::volumes::create_unused(client, project).await?;
    }
    set_replicas(client, &Vec::from_iter(&all), &flags.scale).await?;
    if wait.detach {
        return Ok(());
    }
    until_started(client, &existing, wait.until, wait.timeout).await?;
    if is_dry_run { Ok(()) } else { until_scaled_down(client, project, &flags.scale).await }
}

/// Waits until the surplus containers of these services are gone, as they are when Compose returns.
async fn until_scaled_down(client: &Client, project: &Project, scales: &[(String, u64)]) -> Result<()> {
    if scales.is_empty() {
        return Ok(());
    }
    let surplus = async || {
        let mut tasks = stack::tasks_of(client, &project.name).await?;
        tasks.retain(|task| {
            task.desired == DesiredState::Remove && scales.iter().any(|(key, _)| key == task.spec.key())
        });
        Result::Ok(tasks)
    };
    let grace = surplus().await?.iter().map(|task| task.spec.task.container.stop_time()).max();
    let look = async || {
        let pending = |task: &Task| Look::Pending(format!("{} stops", task.spec.container_name(task.slot)));
        Ok(surplus().await?.first().map_or(Look::Done(()), pending))
    };
    watch::until(Some(grace.unwrap_or_default() + REMOVED_WITHIN), look).await.map(drop)
}

/// Scales existing services without any other change.
async fn set_replicas(client: &Client, services: &[&Service], scales: &[(String, u64)]) -> Result<()> {
    for (key, replicas) in scales {
        if let Some(service) = services.iter().find(|service| service.spec.key() == key && !service.spec.is_one_off()) {
            act(client, &service.spec.name, Action::Scale(*replicas), &[]).await?;
        }
    }
    Ok(())
}

/// As in Compose, deploys the services from their files. Without files, only their numbers change.
pub async fn scale(client: &Client, project: &Project, args: &Scale, progress: ProgressFlag) -> Result<()> {
    let services = args.services.iter().map(|(key, _)| key.clone()).collect();
    let (scale, consent) = (args.services.clone(), args.consent.clone());
    let flags = DeployFlags { scale, consent, no_deps: args.no_deps, services, ..DeployFlags::default() };
    if project.has_files() {
        let deployment = project.deployment(&flags, &progress, WaitFlags { until: STARTED, ..WaitFlags::default() })?;
        return deploy(client, project, &flags, deployment).await;
    }
    let all = project.services(client).await?;
    let services = selected(project, &all, &DeployFlags { no_deps: true, ..flags.clone() })?;
    set_replicas(client, &services, &flags.scale).await?;
    until_started(client, &services, STARTED, None).await?;
    until_scaled_down(client, project, &flags.scale).await
}

/// Returns the services that `up` starts.
pub(super) fn selected<'a>(project: &Project, all: &'a [Service], flags: &DeployFlags) -> Result<Vec<&'a Service>> {
    let mut named = project.select_with_hooks(all, &flags.services)?;
    named.retain(|service| !service.spec.is_one_off());
    if flags.no_deps {
        return Ok(named);
    }
    let specs: Vec<_> = all.iter().map(|service| &*service.spec).collect();
    let names = with_dependencies(&specs, named.iter().map(|service| service.spec.name.clone()).collect());
    Ok(all.iter().filter(|service| names.contains(&service.spec.name)).collect())
}

fn deployment(project: &Project, args: &Create, progress: ProgressFlag, wait: WaitFlags) -> Result<Deployment> {
    let progress = if args.quiet_build { ProgressFlag { progress: Some("quiet".into()) } } else { progress };
    let deployment = project.deployment(&args.deploy, &progress, wait)?;
    Ok(Deployment { style: deployment.style.as_in_compose(), ..deployment })
}

pub async fn create(
    client: &Client,
    project: &Project,
    args: &Create,
    progress: ProgressFlag,
    dry_run: bool,
) -> Result<()> {
    let mut deployment = deployment(project, args, progress, WaitFlags { detach: true, ..WaitFlags::default() })?;
    (deployment.options.starting, deployment.is_dry_run) = (Starting::None, dry_run);
    deploy(client, project, &args.deploy, deployment).await?;
    if dry_run { Ok(()) } else { super::until_created(client, project, &args.deploy).await }
}

pub async fn up(client: &Client, project: &Project, args: &Up, progress: ProgressFlag, dry_run: bool) -> Result<()> {
    if args.no_start {
        return create(client, project, &args.create, progress, dry_run).await;
    }
    let flags = &args.create.deploy;
    project.outlined(&[&args.attach[..], &args.no_attach, args.exit_code_from.as_slice()].concat())?;
    let is_attached = !args.detach && !args.wait && !dry_run;
    let wait = WaitFlags {
        detach: is_attached,
        timeout: crate::wait::compose_limit(args.wait_timeout),
        until: if args.wait { Until::Settled(COMPOSE_WATCHES, Vec::new()) } else { STARTED },
        ..WaitFlags::default()
    };
    let mut deployment = Deployment { is_dry_run: dry_run, ..deployment(project, &args.create, progress, wait)? };
    deployment.options.prune = project.removes_orphans(flags.remove_orphans);
    deployment.options.stop_grace = args.timeout.grace();
    if !is_attached {
        return deploy(client, project, flags, deployment).await;
    }
    let before = stack::tasks_of(client, &project.name).await?;
    let since = jiff::Timestamp::now();
    deploy(client, project, flags, deployment).await?;
    let all = project.services(client).await?;
    let ended: BTreeSet<TaskId> = before.iter().filter(|task| has_ended(task)).map(|task| task.id).collect();
    // A deploy leaves a job alone that has completed, but the user has asked to see this one run.
    let is_done = |job: &Service| {
        before
            .iter()
            .any(|task| task.service == job.id && task.spec_version == job.spec_version && ended.contains(&task.id))
    };
    let is_named = |job: &Service| flags.services.iter().chain(&args.exit_code_from).any(|key| key == job.spec.key());
    let jobs: Vec<&Service> =
        all.iter().filter(|own| own.spec.mode.is_job() && is_named(own) && is_done(own)).collect();
    switch(client, project, StackVerb::Restart, &jobs, &Default::default()).await?;
    let session = Session { client, project, args, services: selected(project, &all, flags)?, ended };
    session.follow(since).await
}

fn has_ended(task: &Task) -> bool {
    task.status.state.is_terminal()
}

/// An `up` without `--detach`, which shows the logs until the services end or the user stops them.
struct Session<'a> {
    client: &'a Client,
    project: &'a Project,
    args: &'a Up,
    services: Vec<&'a Service>,
    /// The tasks that had ended before the command.
    ended: BTreeSet<TaskId>,
}

impl Session<'_> {
    async fn follow(&self, since: jiff::Timestamp) -> Result<()> {
        let Up { style, timestamps, .. } = *self.args;
        let logs = Logs { since: Some(since.to_string()), tail: "all".into(), style, timestamps, ..Logs::default() };
        let mut printer = Printer::new(self.client, self.shown()?, &logs)?.with_stderr();
        let mut signals = Signals::ends()?;
        let result = tokio::select! {
            result = self.supervise(&mut signals) => result,
            Err(error) = printer.print(true) => return Err(error),
        };
        // The containers' last lines can arrive after their end, so the printer reads the logs once more.
        printer.print(false).await?;
        result
    }

    fn shown(&self) -> Result<Vec<Service>> {
        let Up { attach, no_attach, attach_dependencies, create, .. } = self.args;
        let named = if !attach.is_empty() {
            attach
        } else if *attach_dependencies {
            &Vec::new()
        } else {
            &create.deploy.services
        };
        let mut outlined = self.project.outlined_with_hooks(named)?;
        outlined.retain(|own| (own.is_attached || attach.contains(&own.key)) && !no_attach.contains(&own.key));
        Ok(self
            .services
            .iter()
            .copied()
            .filter(|it| outlined.iter().any(|own| own.name == it.spec.name))
            .cloned()
            .collect())
    }

    async fn supervise(&self, signals: &mut Signals) -> Result<()> {
        let code = tokio::select! {
            biased;
            _ = signals.next() => {
                note("Stopping; press Ctrl-C again to kill the containers\n");
                Some(INTERRUPTED.into())
            }
            aborted = async { tokio::try_join!(self.until_running(), self.until_over()) } => match aborted {
                Ok(((), code)) => code,
                Err(error) => return Err(error),
            },
        };
        let Some(code) = code else { return Ok(()) };
        // Other services may use the dependencies of the named ones.
        let (order, mut services) = (self.args.timeout.order(), self.services.clone());
        services.retain(|service| self.is_named(&service.spec));
        tokio::select! {
            stopped = stop_services(self.client, self.project, &services, &order) => stopped?,
            _ = signals.next() => stop_services(self.client, self.project, &services, &kill_order()).await?,
        }
        let code = match &self.args.exit_code_from {
            Some(key) if code != i32::from(INTERRUPTED) => self.exit_code_of(key).await?,
            _ => code,
        };
        crate::enter::result(crate::enter::AttachEnd::Ended(code))
    }

    async fn until_running(&self) -> Result<()> {
        // A container that fails is a result for these flags, and no error of the start.
        if !self.aborts() {
            until_started(self.client, &self.services, STARTED, crate::wait::compose_limit(self.args.wait_timeout))
                .await?;
        }
        hush();
        Ok(())
    }

    /// Returns whether the command line names a service, or none at all.
    fn is_named(&self, spec: &ServiceSpec) -> bool {
        let named = &self.args.create.deploy.services;
        named.is_empty() || named.iter().chain(&self.args.exit_code_from).any(|key| key == spec.key())
    }

    fn aborts(&self) -> bool {
        self.args.abort_on_container_exit || self.args.abort_on_container_failure || self.args.exit_code_from.is_some()
    }

    /// Waits until all services have ended. Returns the exit code of a container whose end stops the others.
    async fn until_over(&self) -> Result<Option<i32>> {
        let mut told = self.ended.clone();
        let mut idle_since = None;
        let look = async || {
            let tasks = self.tasks().await?;
            for task in tasks
                .iter()
                .filter(|task| has_ended(task) && task.status.state != TaskState::Shutdown && told.insert(task.id))
            {
                let code = task.status.exit_code.unwrap_or(1);
                let why = if task.has_started() { String::new() } else { format!(": {}", task.status.error) };
                line(&format!(
                    "{} exited with code {code}{why}",
                    super::containers::short_name(&task.spec, task.slot)
                ))?;
                if self.aborts() && (code != 0 || !self.args.abort_on_container_failure) {
                    note("Aborting on container exit...\n");
                    return Ok(Look::Done(Some(code)));
                }
            }
            let mut awaited = tasks.iter().filter(|task| self.is_named(&task.spec));
            let is_idle = awaited.clone().any(|task| !self.ended.contains(&task.id)) && awaited.all(has_ended);
            idle_since = is_idle.then(|| idle_since.unwrap_or_else(Instant::now));
            let is_over = idle_since.is_some_and(|since| since.elapsed() >= REPLACED_WITHIN);
            // The start of the services says what is pending.
            Ok(if is_over { Look::Done(None) } else { Look::Pending(waiting_for()) })
        };
        watch::finish(None, look).await
    }

    async fn tasks(&self) -> Result<Vec<Task>> {
        let mut tasks = stack::tasks_of(self.client, &self.project.name).await?;
        // The end of a hook is no end of its service, unless it has failed.
        tasks.retain(|task| task.spec.hook_owner().is_none() || task.status.state == TaskState::Failed);
        tasks.retain(|task| self.services.iter().any(|service| service.id == task.service));
        tasks.sort_by_key(|task| task.status.applied);
        Ok(tasks)
    }

    async fn exit_code_of(&self, key: &str) -> Result<i32> {
        let tasks = self.tasks().await?;
        let mut own = tasks.iter().filter(|task| task.spec.key() == key && !self.ended.contains(&task.id));
        own.find_map(|task| task.status.exit_code).ok_or_else(|| Error::Failed(format!("service {key} has not run")))
    }
}
