//! Checks each command that changes services, from any client. The check applies the command to a copy of the
//! state, and refuses the obstacles that this adds. Old obstacles block no command, because it may be their remedy.

pub(crate) mod concern;
pub mod kept_data;
pub mod project;
#[cfg(test)]
mod tests;
mod unsaved;
pub(crate) mod volume_options;

use std::time::Duration;

use rswarm_store::{HomeReason, Obstacle, State};
use rswarm_types::command::Body;
use rswarm_types::history::StackRollback;
use rswarm_types::service::Service;
use rswarm_types::service_data::Risk;
use rswarm_types::spec::{FOREVER, ServiceSpec};
use rswarm_types::stack::Meaning;
use rswarm_types::task::{Slot, Task};
use rswarm_types::volume::Writers;
use rswarm_types::{Refusal, TimestampMs};

use crate::troubles::left;
use rswarm_reconcile::orchestrate::gate::{guarded_twins, stops};

/// A service that has run for less than this may come from the file that Docker's client is still deploying.
const SAME_DEPLOY: Duration = Duration::from_secs(2);

/// Returns the command to propose. `now` is the cluster time.
///
/// # Errors
/// Returns the reason why rswarm would separate a service from its data, or start a second database on it.
pub fn admit(state: &State, mut body: Body, now: TimestampMs) -> Result<Body, Refusal> {
    if concerns_data(state, &body) {
        let before = state.clone().without_logs();
        let mut after = before.clone();
        let applied = after.try_out(body.clone(), TimestampMs(0));
        if let Body::DeployStack(change) = &body {
            project::check_name(&before, &after, change)?;
            project::check_folders(&before, &after, change)?;
            // The ports of a renamed project clash with those under its old name.
            if let (Err(Refusal::Conflict(why)), Some(advice)) =
                (&applied.result, project::renamed(&before, &after, change))
            {
                return Err(Refusal::Conflict(format!("{why}\n       {advice}")));
            }
        }
        // The log refuses the command for the same reason, and records that.
        if applied.result.is_ok() {
            let changed = applied.changed.services.iter().filter_map(|id| after.service(*id));
            // Servers come first, so that a refusal names the database, and not a tool with the same image.
            let (servers, others): (Vec<_>, Vec<_>) =
                changed.filter(|service| !service.removing).partition(|service| service.spec.is_database_server());
            let mut returned = Vec::new();
            for service in servers.into_iter().chain(others) {
                let admission = Admission { before: &before, after: &after, body: &body, service };
                admission.check(now)?;
                returned.extend(admission.returned_paths());
            }
            if let Body::DeployStack(change) = &body {
                project::check_shared_database(&before, &after, change)?;
                project::check_outer_folders(&before, &after, change)?;
            }
            if let Body::RollBackStack(rollback) = &body {
                unsaved::check(&before, &after, rollback)?;
            }
            if let Body::RollBackStack(StackRollback { accept_data, .. }) | Body::UpdateService { accept_data, .. } =
                &mut body
            {
                accept_data.extend(returned);
            }
        }
    }
    Ok(body)
}

/// Spares the many commands for services without stacks and mounts a second run.
fn concerns_data(state: &State, body: &Body) -> bool {
    let matters = |spec: &ServiceSpec| spec.stack().is_some() || !spec.task.container.mounts.is_empty();
    match body {
        Body::CreateService { spec, .. } => matters(spec),
        Body::UpdateService { id, spec, rollback, .. } => {
            *rollback || matters(spec) || state.service(*id).is_some_and(|old| matters(&old.spec))
        }
        Body::DeployStack(_) | Body::RollBackStack(_) | Body::EditStack(_) | Body::ReportImage(_) => true,
        _ => false,
    }
}

/// One service that a command creates or changes.
struct Admission<'a> {
    before: &'a State,
    after: &'a State,
    body: &'a Body,
    service: &'a Service,
}

impl Admission<'_> {
    fn check(&self, now: TimestampMs) -> Result<(), Refusal> {
        self.check_meaning()?;
        self.check_sidecars()?;
        self.check_node()?;
        self.check_obstacles()?;
        kept_data::check(self)?;
        if !matches!(self.body, Body::RollBackStack(_) | Body::UpdateService { rollback: true, .. }) {
            volume_options::check(self.before, self.service)?;
        }
        self.check_single_rename(now)
    }

    /// Returns the values of `--accept-data` that a typed rollback implies. Without them, the backups of a stopped
    /// service would follow the abandoned data.
    fn returned_paths(&self) -> Vec<String> {
        if !matches!(self.body, Body::RollBackStack(_) | Body::UpdateService { rollback: true, .. }) {
            return Vec::new();
        }
        // A consent covers every obstacle at its path, also one that the user has not seen.
        let mut others = self.after.obstacles(self.service);
        others.extend(self.after.twins(self.service).into_iter().map(|twin| twin.obstacle));
        let is_free = |path: &String| {
            let mut there = others.iter().filter(|other| other.consent.path == *path).peekable();
            there.peek().is_some() && !there.any(stops)
        };
        let paths = left::left_data(self.before, self.after, self.service).into_iter().map(|left| left.path);
        paths.filter(is_free).map(|path| format!("{}:{path}", self.service.spec.name)).collect()
    }

    fn old(&self) -> Option<&Service> {
        self.before.service(self.service.id).map(|old| &**old)
    }

    fn refuse(&self, problem: &str) -> Result<(), Refusal> {
        Err(Refusal::Conflict(format!("service {} {problem}", self.service.spec.name)))
    }

    /// Refuses to read the file of a running Compose project with Swarm's meaning.
    fn check_meaning(&self) -> Result<(), Refusal> {
        let spec = &self.service.spec;
        let was_compose = match self.body {
            Body::DeployStack(change) if change.services.iter().any(|new| new.spec.name == spec.name) => {
                self.before.members(&change.name).iter().any(|own| own.spec.is_compose())
            }
            Body::UpdateService { rollback: false, .. } => self.old().is_some_and(|old| old.spec.is_compose()),
            _ => false,
        };
        if !was_compose || spec.is_compose() {
            return Ok(());
        }
        self.refuse(
            "belongs to a stack that was deployed with --compose, so its file has another meaning for this client\n       \
             deploy it with rswarm up, or remove the stack first",
        )
    }

    fn check_sidecars(&self) -> Result<(), Refusal> {
        let spec = &self.service.spec;
        let has_further_tasks = spec.is_compose() && (spec.canary.is_some() || spec.autoscale.is_some());
        if has_further_tasks
            && self.after.sidecars_of(spec).iter().any(|own| own.spec.task.container.host.joins_network)
        {
            return self
                .refuse("cannot have canaries or autoscaling, because its further tasks would lack their sidecars");
        }
        Ok(())
    }

    /// Refuses new constraints that exclude the only node on which the tasks can run.
    fn check_node(&self) -> Result<(), Refusal> {
        let (state, spec) = (self.after, &self.service.spec);
        let constraints = &spec.task.placement.constraints;
        if !spec.is_compose() || self.old().is_some_and(|old| old.spec.task.placement.constraints == *constraints) {
            return Ok(());
        }
        let excluded = |id| state.node(id).filter(|node| !spec.allows(node)).map(|node| node.display_name());
        let home = state.stack_of(spec).and_then(|stack| stack.home).filter(|_| spec.is_at_home());
        let need = state.home_need(spec).unwrap_or_else(|| "its project's folders".to_owned());
        if let Some(node) = home.and_then(excluded) {
            return self.refuse(&format!(
                "needs {need} on node {node}, but its constraints exclude that node: {}\n       \
                 remove the constraint, or mount the folder with :ro, or use a volume",
                constraints.join(", ")
            ));
        }
        let (id, first) = (self.service.id, Slot::Number(1));
        let Some((owner, HomeReason::Owner)) = state.data_home(id, first, spec) else { return Ok(()) };
        let waits = spec.asked_wait() == Some(FOREVER) && !spec.mode.is_global();
        let Some(node) = excluded(owner).filter(|_| waits) else { return Ok(()) };
        let why = match home {
            Some(home) => format!("needs {need} on node {}", state.node_name(home)),
            None => "its constraints exclude that node".to_owned(),
        };
        let volume = state.groups_of(id, first, spec).into_iter().next().map(|(name, _)| name).unwrap_or_default();
        self.refuse(&format!(
            "has its data on node {node}, but {why}\n       \
             move the data first, while no constraint holds it: rswarm volume move {volume} NODE"
        ))
    }

    /// Refuses the obstacles at which the gate would stop the service's tasks.
    fn check_obstacles(&self) -> Result<(), Refusal> {
        let mut new = self.obstacles(self.after, self.service);
        if let Some(old) = self.old().filter(|_| !new.is_empty()) {
            let known = self.obstacles(self.before, old);
            new.retain(|obstacle| known.iter().all(|old| old.consent != obstacle.consent));
        }
        if new.is_empty() {
            return Ok(());
        }
        let name = &self.service.spec.name;
        let lines: Vec<String> =
            new.iter().map(|one| format!("service {name}: {}\n       {}", one.problem, one.remedy)).collect();
        let flags = new.iter().map(Obstacle::flag).collect::<Vec<_>>().join(" ");
        let are_writers = new.iter().all(|one| one.consent.risk == Risk::SecondWriter);
        let consent = match self.body {
            Body::CreateService { .. } if are_writers => {
                "to run both: rswarm volume update --writers many VOLUME".to_owned()
            }
            _ => self.way_to_go_on(&flags),
        };
        Err(Refusal::Conflict(format!("{}\n       {consent}", lines.join("\n       "))))
    }

    /// Says how the user gives the consents in these flags.
    fn way_to_go_on(&self, flags: &str) -> String {
        match self.body {
            Body::CreateService { .. } | Body::EditStack(_) => {
                format!("to go on anyway, deploy with rswarm, and add: {flags}")
            }
            // Docker's client and `service scale` send these commands too, and lack the flag.
            Body::UpdateService { rollback, .. } => {
                let verb = if *rollback { "rollback" } else { "update" };
                format!("to go on anyway, do this with rswarm service {verb}, and add: {flags}")
            }
            _ => format!("to go on anyway, add: {flags}"),
        }
    }

    fn obstacles(&self, state: &State, service: &Service) -> Vec<Obstacle> {
        // A deploy with Swarm's meaning ends the guard of a project that is down, but must pass it first.
        let was_compose = self.before.stack_of(&service.spec).is_some_and(|stack| stack.meaning == Meaning::Compose);
        let mut all =
            if was_compose || state.is_guarded(&service.spec) { state.obstacles(service) } else { Vec::new() };
        let mut twins = guarded_twins(state, service);
        twins.retain(|twin| stops(&twin.obstacle));
        // With Swarm's meaning, only another stack's database and a rename without `--prune` are refused.
        if twins.is_empty() {
            let is_foreign = |other: &ServiceSpec| service.spec.stack().zip(other.stack()).is_some_and(|(a, b)| a != b);
            twins = state.twins(service);
            twins.retain(|twin| twin.has_same_database && !twin.is_tolerated && is_foreign(&twin.service.spec));
        }
        if let Body::DeployStack(change) = self.body
            && self.old().is_none()
            && twins.is_empty()
        {
            let is_orphan = |other: &ServiceSpec| other.stack() == Some(&change.name) && !change.lists(&other.name);
            twins.extend(state.twins(service).into_iter().filter(|twin| is_orphan(&twin.service.spec)));
        }
        all.extend(twins.into_iter().map(|twin| twin.obstacle));
        all.retain(stops);
        all
    }

    /// Refuses the rename of a database by Docker's client. That client deploys a file service by service, so the record
    /// does not know whether the file lists both, and more of their settings must be equal.
    fn check_single_rename(&self, now: TimestampMs) -> Result<(), Refusal> {
        let (state, new, first) = (self.before, &self.service.spec, Slot::Number(1));
        let stack = new.stack().filter(|_| !new.is_one_off());
        let (Body::CreateService { id, .. }, Some(stack)) = (self.body, stack) else { return Ok(()) };
        let databases = new.volume_mounts().filter(|mount| new.may_have_database_in(mount));
        let names: Vec<String> = databases.filter_map(|mount| new.volume_name(mount, *id, first)).collect();
        let Some(volume) = names.iter().find(|name| state.writers(name) != Some(Writers::Many)) else { return Ok(()) };
        let runs = |task: &Task| task.is_live() && task.has_run() && now.since(task.running_since) >= SAME_DEPLOY;
        let is_same = |old: &Service| {
            let (was, is) = (&old.spec.task, &new.task);
            (&was.placement.constraints, &was.container.mounts, &was.container.env, &old.spec.endpoint.ports)
                == (&is.placement.constraints, &is.container.mounts, &is.container.env, &new.endpoint.ports)
                && old.spec.program() == new.program()
                && new.writes_with((*id, first), &old.spec, (old.id, first))
                && (old.spec.is_asleep() || state.tasks_of_service(old.id).any(|task| runs(task)))
        };
        let Some(old) = state.members(stack).into_iter().find(|old| is_same(old)) else { return Ok(()) };
        self.refuse(&format!(
            "would write the data of {}, which runs the same program\n       \
             to rename it, deploy with --prune; to run both: rswarm volume update --writers many {volume}",
            old.spec.name
        ))
    }
}
