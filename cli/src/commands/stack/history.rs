//! The commands `stack history` and `stack rollback`, and the wait of `stack deploy --rollback-on-failure`.

use rswarm_api::Wire;
use rswarm_client::restore::{Answers, Restores};
use rswarm_types::history::{Deploy, DeployState, StackRollback};
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use tokio::time::Instant;

use super::deploy::awaited;
use super::restore;
use super::summary::{self, Summary};
use super::{diff, tell};
use crate::args::service_flags::WaitFlags;
use crate::args::stack::{History, Rollback};
use crate::client::{Client, reference};
use crate::commands::network::edge;
use crate::commands::services_of_stack;
use crate::confirm::can_ask;
use crate::errors::{Error, Result};
use crate::human::now;
use crate::output::{line, note, out};
use crate::questions::{ask_about_plan, unless_refused};
use crate::render;
use crate::visible::one_line;
use crate::wait::{Awaited, Deployed, UP_WATCHES, Until, converge, converge_tasks};
use crate::watch::{self, Look};

pub async fn history(client: &Client, args: History) -> Result<()> {
    let deploys = deploys(client, &args.stack).await?;
    if deploys.is_empty() {
        note(&format!("stack {} has no history yet; it begins with the next rswarm stack deploy\n", args.stack));
    }
    if args.details {
        return out(&render::stack_history::details(&deploys));
    }
    let is_whole = args.no_trunc || !args.list.is_table();
    out(&render::stack_history::listing(&deploys, is_whole, now()).show(&args.list)?)
}

pub async fn rollback(client: &Client, mut args: Rollback) -> Result<()> {
    args.wait.until = Until::Settled(UP_WATCHES, Vec::new());
    let mut skipped_volumes = args.skip_volume.clone();
    let mut restores = match args.with_data {
        true => Some(restore::of_deploy(client, &args.stack, args.to, &mut skipped_volumes).await?),
        false => None,
    };
    let to = restores.as_ref().map_or(args.to.unwrap_or(0), |restores| restores.point.deploy);
    let request = StackRollback {
        name: args.stack.clone(),
        to,
        basis: String::new(),
        accept_data: args.consent.accept_data.clone(),
        with_data: args.with_data,
        skipped_volumes,
    };
    if let Some(restores) = &mut restores {
        restores.answers = Answers { accept_data: request.accept_data.clone(), keep_data: args.keep_data.clone() };
        // A refusal must come before any task is held.
        client.read(request.to_pb(), async |mut c, r| c.plan_stack_rollback(r).await).await?;
        restore::check(client, restores, args.dry_run).await?;
    }
    if args.dry_run {
        let plan = client.daemon().plan_stack_rollback(&request).await.map_err(|status| client.explain(status))?;
        note(&format!("Stack {} would return to deploy {}\n", args.stack, plan.restores));
        return diff::print(client, plan).await.map(drop);
    }
    if let Some(restores) = &restores {
        return roll_back_with_data(client, restores, &request, &args.wait).await;
    }
    let mut summary = None;
    if can_ask() || summary::is_wanted(&args.wait) {
        let plan = client.read(request.to_pb(), async |mut c, r| c.plan_stack_rollback(r).await).await;
        if let Some(plan) = unless_refused(plan)? {
            if summary::is_wanted(&args.wait) {
                let mut specs = present(client, &args.stack).await?.1;
                specs.retain(|spec| !spec.is_one_off());
                summary = Some(Summary::of_rollback(&plan, &specs)?);
            }
            // The managers record the consent of a rollback themselves.
            ask_about_plan(plan.services, &request.accept_data)?;
        }
    }
    let answer = client.change(request.to_pb(), async |mut c, r| c.roll_back_stack(r).await).await?;
    answer.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    if answer.restores > 0 {
        line(&format!("Rolling back stack {} to deploy {}", args.stack, answer.restores))?;
    }
    let awaited = if summary.is_some() { awaited(&answer)? } else { tell(&answer)? };
    if args.wait.detach {
        return summary.map_or(Ok(()), |summary| summary.print_unfinished());
    }
    let deploy = Deployed { stack: args.stack.clone(), files: String::new(), suggests_rollback: false, is_brief: true };
    let flags = WaitFlags { deploy: summary.is_some().then_some(deploy), ..args.wait.clone() };
    let running =
        async { edge::converge(client, &awaited, &present(client, &args.stack).await?.1, &flags).await }.await;
    let mut errors = Vec::new();
    if let Some(summary) = summary {
        errors.extend(summary.print_after(client, &args.stack, &running).await.err());
    }
    errors.extend(running.err());
    Error::gather(errors)
}

/// Has the managers roll a stack back together with its data, and watches them.
async fn roll_back_with_data(
    client: &Client,
    restores: &Restores,
    request: &StackRollback,
    flags: &WaitFlags,
) -> Result<()> {
    let (stack, answer) = (&request.name, restore::begin(client, restores, Some(request)).await?);
    line(&format!("Rolling back stack {stack} to deploy {}", request.to))?;
    tell(&answer)?;
    let WaitFlags { detach, quiet, timeout, .. } = *flags;
    let wait = crate::args::cluster_volume::Waiting { detach, quiet, timeout };
    super::operation::finish(client, stack, answer.version, &wait).await?;
    if detach {
        return Ok(());
    }
    let (mut awaited, mut specs) = present(client, stack).await?;
    specs.retain(|spec| !spec.is_one_off());
    awaited.retain(|own| specs.iter().any(|spec| spec.name == own.name));
    let mut errors = match edge::converge(client, &awaited, &specs, flags).await {
        Ok(false) => return Ok(()),
        running => Vec::from_iter(running.err()),
    };
    // The latest backups may have the rejected data, also if a service has failed.
    if restores.has_target() {
        errors.extend(super::data::back_up_all(client, stack, answer.version, &wait).await.err());
    }
    Error::gather(errors)
}

pub async fn deploys(client: &Client, stack: &str) -> Result<Vec<Deploy>> {
    let history = client.read(reference(stack), async |mut c, r| c.get_stack_history(r).await).await?;
    Ok(Wire::from_pb(history.deploys)?)
}

/// Returns the services that a stack has now.
pub async fn present(client: &Client, stack: &str) -> Result<(Vec<Awaited>, Vec<ServiceSpec>)> {
    let all = services_of_stack(client, stack).await?;
    let own = all.iter().map(|view| &view.service);
    let awaited = own.clone().filter(|it| it.spec.schedule.is_none()).map(|it| Awaited {
        id: it.id.to_string(),
        name: it.spec.name.clone(),
        version: None,
    });
    Ok((awaited.collect(), own.map(|service| service.spec.as_ref().clone()).collect()))
}

/// Returns whether one of the awaited services tries canaries until a user promotes them.
fn awaits_promotion(service: &Service, awaited: &[Awaited]) -> bool {
    service.canary().is_some_and(|canary| canary.duration.is_none())
        && awaited.iter().any(|one| one.name == service.spec.name)
}

/// A deploy with `--rollback-on-failure`.
pub struct Watch {
    stack: String,
    /// The history before the deploy.
    earlier: Vec<Deploy>,
}

impl Watch {
    /// Reads the history before the deploy.
    pub async fn prepare(client: &Client, stack: &str) -> Result<Self> {
        let earlier = match deploys(client, stack).await {
            Err(Error::NotFound(_)) => Vec::new(),
            other => other?,
        };
        Ok(Self { stack: stack.to_owned(), earlier })
    }

    /// Waits for the leader's verdict on the deploy with this log index, and for the rollback after a failure.
    /// Returns `false` after Ctrl-C.
    pub async fn follow(
        &self,
        client: &Client,
        index: u64,
        awaited: &[Awaited],
        specs: &[ServiceSpec],
        flags: &WaitFlags,
    ) -> Result<bool> {
        let (stack, end) = (&self.stack, flags.timeout.map(|timeout| Instant::now() + timeout));
        let rest =
            || WaitFlags { timeout: end.map(|end| end.saturating_duration_since(Instant::now())), ..flags.clone() };
        let Some(number) = self.own(&deploys(client, stack).await?, index) else {
            note("note: this deploy changes no service, so there is nothing to roll back\n");
            return edge::converge(client, awaited, specs, flags).await;
        };
        // `converge_tasks` shows the progress, but only the leader's verdict counts.
        let problem = match converge_tasks(client, awaited, flags).await {
            Ok(false) => return Ok(false),
            Ok(true) => None,
            Err(error) => Some(error),
        };
        // As without the flag, the command must end, so that its script can try the canaries and promote them.
        let is_left_open = problem.is_none()
            && services_of_stack(client, stack).await?.iter().any(|view| awaits_promotion(&view.service, awaited));
        let latest = if is_left_open { Some(Instant::now()) } else { end };
        let deploy = tokio::select! {
            deploy = self.verdict(client, number, latest, problem.as_ref()) => deploy?,
            _ = tokio::signal::ctrl_c() => {
                note(&format!("\nOperation continuing in background.\nUse `rswarm stack history {stack}` to check progress.\n"));
                return Ok(false);
            }
        };
        let (reason, look) = (one_line(&deploy.reason), format!("look at: rswarm stack history --details {stack}"));
        let mut errors: Vec<Error> = problem.into_iter().collect();
        let failure = match deploy.state {
            DeployState::Succeeded | DeployState::Unwatched => {
                // A service may have recovered after this command gave up on it.
                let again: &[Awaited] = if errors.is_empty() { &[] } else { awaited };
                return edge::converge(client, again, specs, &rest()).await;
            }
            DeployState::RolledBack => {
                // Only this error has the failed task's exit code, which the log of a CI job needs.
                errors.drain(..).for_each(|cause| note(&format!("{cause}\n")));
                note(&format!("Deploy {number} failed; rolling back stack {stack} to deploy {}\n", deploy.restores));
                errors.extend(converge(client, &present(client, stack).await?.0, &rest()).await.err());
                format!(
                    "deploy {number} failed, and stack {stack} was rolled back to deploy {}: {reason}",
                    deploy.restores
                )
            }
            DeployState::Failed => format!("deploy {number} failed: {reason}"),
            DeployState::Replaced => {
                format!("another deploy or a rollback replaced deploy {number} before it finished")
            }
            DeployState::Watched if is_left_open => {
                note(&format!("note: deploy {number} waits for a promotion; the cluster rolls it back if it fails\n"));
                return edge::converge(client, &[], specs, &rest()).await;
            }
            DeployState::Watched => {
                format!("deploy {number} has not finished within --timeout; the cluster rolls it back if it fails")
            }
        };
        errors.push(Error::Failed(format!("{failure}\n       {look}")));
        Error::gather(errors).map(|()| true)
    }

    /// Returns the number of the watched entry for the deploy with this log index; index 0 = unknown. A deploy that
    /// changes nothing adds no entry, but joins an earlier one that is still in progress.
    fn own(&self, deploys: &[Deploy], index: u64) -> Option<u64> {
        let had_ended = |deploy: &Deploy| {
            self.earlier.iter().any(|old| {
                (old.number, old.index) == (deploy.number, deploy.index) && old.state != DeployState::Watched
            })
        };
        let own = deploys.iter().rfind(|deploy| {
            deploy.state != DeployState::Unwatched && (index == 0 || deploy.index <= index) && !had_ended(deploy)
        });
        own.map(|deploy| deploy.number)
    }

    /// Returns an entry as soon as it has a verdict, or at the time `end`. `problem` is what keeps the services from running.
    async fn verdict(
        &self,
        client: &Client,
        number: u64,
        end: Option<Instant>,
        problem: Option<&Error>,
    ) -> Result<Deploy> {
        let cause = problem.map(|error| format!("\n       {error}")).unwrap_or_default();
        let look = async || {
            let deploy = deploys(client, &self.stack).await?.into_iter().find(|deploy| deploy.number == number);
            let deploy = deploy.unwrap_or_else(|| Deploy { state: DeployState::Replaced, ..Deploy::default() });
            if deploy.state != DeployState::Watched || end.is_some_and(|end| end <= Instant::now()) {
                return Ok(Look::Done(deploy));
            }
            Ok(Look::Pending(format!("the managers have not decided yet whether deploy {number} has succeeded{cause}")))
        };
        watch::finish(None, look).await
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::parse::parse_canary;
    use rswarm_types::service::{Trial, UpdateStatus};

    use super::*;

    #[test]
    fn only_own_canaries_without_a_time_limit_end_the_wait() {
        let awaited = [Awaited { id: String::new(), name: "web".into(), version: None }];
        for (name, settings, is_promoted, expected) in [
            ("web", "tasks=1", false, true),
            ("web", "tasks=1", true, false),
            ("web", "for=5m", false, false),
            ("other", "tasks=1", false, false),
        ] {
            let spec =
                ServiceSpec { name: name.into(), canary: parse_canary(settings).unwrap(), ..ServiceSpec::default() };
            let update =
                UpdateStatus { trial: Some(Trial { is_promoted, ..Trial::default() }), ..UpdateStatus::default() };
            let service = Service { spec: spec.into(), update: Some(update), ..Service::default() };
            assert_eq!(awaits_promotion(&service, &awaited), expected, "{name} {settings}");
        }
    }

    #[test]
    fn a_deploy_follows_its_own_entry_or_one_that_was_still_in_progress() {
        use DeployState::{Replaced, RolledBack, Succeeded, Unwatched, Watched};
        let history = |states: &[DeployState]| -> Vec<Deploy> {
            let entry = |(number, state): (u64, &DeployState)| Deploy {
                number,
                index: number * 10,
                state: *state,
                ..Deploy::default()
            };
            (1..).zip(states).map(entry).collect()
        };
        let own = |before: &[DeployState], after: &[DeployState], index| {
            Watch { stack: "shop".into(), earlier: history(before) }.own(&history(after), index)
        };
        assert_eq!(own(&[Succeeded], &[Succeeded, RolledBack, Unwatched], 20), Some(2));
        assert_eq!(own(&[Succeeded], &[Succeeded, Replaced, Watched], 20), Some(2));
        assert_eq!(own(&[Succeeded], &[Succeeded, Watched], 0), Some(2));
        assert_eq!(own(&[Watched], &[Succeeded], 15), Some(1));
        assert_eq!(own(&[RolledBack, Unwatched], &[RolledBack, Unwatched], 25), None);
    }
}
