//! The result of a deploy at a terminal: one line for each changed service, with the reason.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::{Wire as _, pb};
use rswarm_client::diff::{self, Difference, NetworkNames};
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;

use super::addresses::{self, Location};
use crate::args::service_flags::WaitFlags;
use crate::client::Client;
use crate::errors::Result;
use crate::output::{is_for_person, line};

/// Maximum number of settings that a reason names.
const SETTINGS_MAX: usize = 4;
/// Maximum number of unchanged services that are named.
const UNCHANGED_MAX: usize = 12;

const RUN_AGAIN: &str = "run again";

pub fn is_wanted(flags: &WaitFlags) -> bool {
    is_for_person() && !flags.quiet
}

#[derive(Debug, Default)]
pub struct Summary {
    /// The changed services by their names in the cluster.
    changed: BTreeMap<String, Change>,
    /// The names in the files.
    unchanged: Vec<String>,
}

#[derive(Debug)]
struct Change {
    /// The name in the files.
    key: String,
    verb: String,
    reason: String,
    is_removal: bool,
}

impl Summary {
    /// Describes the plan of a deploy with these services.
    pub fn of(plan: &pb::StackPlan, specs: &[ServiceSpec]) -> Result<Self> {
        Self::new(plan, specs, specs)
    }

    /// Describes the plan of a rollback of a stack that has these services.
    pub fn of_rollback(plan: &pb::StackPlan, specs: &[ServiceSpec]) -> Result<Self> {
        Self::new(plan, specs, &[])
    }

    fn new(plan: &pb::StackPlan, specs: &[ServiceSpec], sent: &[ServiceSpec]) -> Result<Self> {
        let mut changed = BTreeMap::new();
        for planned in &plan.services {
            let before = Option::<Service>::from_pb(planned.before.clone())?;
            let after = Option::<Service>::from_pb(planned.after.clone())?;
            let Some(spec) = after.as_ref().or(before.as_ref()).map(|service| &service.spec) else { continue };
            let (verb, reason) = match (&before, &after) {
                (Some(old), Some(new)) => {
                    let has_new_network = plan.on_replaced_networks.contains(&spec.name);
                    let sent = sent.iter().find(|sent| sent.name == spec.name);
                    let Some(update) = update(old, new, sent, has_new_network) else { continue };
                    update
                }
                (None, _) => ("created".to_owned(), String::new()),
                (_, None) => ("removed".to_owned(), String::new()),
            };
            // A new secret or config also changes the services of other stacks.
            let is_own = specs.first().is_none_or(|own| own.stack() == spec.stack());
            let key = if is_own { spec.key() } else { &spec.name }.to_owned();
            changed.insert(spec.name.clone(), Change { key, verb, reason, is_removal: after.is_none() });
        }
        let unchanged = specs.iter().filter(|spec| !changed.contains_key(&spec.name)).map(|spec| spec.key().to_owned());
        Ok(Self { unchanged: unchanged.collect::<BTreeSet<_>>().into_iter().collect(), changed })
    }

    /// Prints the summary after the wait for the services. After a success, it has the addresses of the changed ones.
    pub async fn print_after(&self, client: &Client, stack: &str, converged: &Result<bool>) -> Result<()> {
        if !matches!(converged, Ok(true)) {
            return self.print_unfinished();
        }
        let mut all = if self.changed.is_empty() { Vec::new() } else { addresses::locations(client, stack).await? };
        all.retain(|own| self.changed.contains_key(&own.service.spec.name));
        self.lines(&all, true).iter().try_for_each(|text| line(text))?;
        for Location { service, .. } in &all {
            addresses::note_reach(client, service).await?;
        }
        Ok(())
    }

    /// Prints the summary of a deploy whose services may not run yet.
    pub fn print_unfinished(&self) -> Result<()> {
        self.lines(&[], false).iter().try_for_each(|text| line(text))
    }

    fn lines(&self, locations: &[Location], is_done: bool) -> Vec<String> {
        let rows = self.changed.iter().map(|(name, Change { key, verb, reason, is_removal })| {
            let verb = if is_done || *is_removal || verb == RUN_AGAIN { verb } else { "deployed" };
            let what = if reason.is_empty() { verb.to_owned() } else { format!("{verb} ({reason})") };
            let location = locations.iter().find(|own| own.service.spec.name == *name);
            let node = location.filter(|own| own.is_away).map(|own| format!(" on {}", own.nodes));
            (key, what + &node.unwrap_or_default(), location.map_or("", |own| &own.addresses))
        });
        let rows: Vec<_> = rows.collect();
        let key_width = rows.iter().map(|(key, ..)| key.chars().count()).max().unwrap_or(0);
        let with_address = rows.iter().filter(|(.., addresses)| !addresses.is_empty());
        let width = with_address.map(|(_, what, _)| what.chars().count()).max().unwrap_or(0);
        let shown = rows.iter().map(|(key, what, addresses)| format!("{key:key_width$}  {what:width$}   {addresses}"));
        let unchanged = match self.unchanged.len() {
            0 => None,
            count if count > UNCHANGED_MAX => Some(format!("{count} services unchanged")),
            _ => Some(format!("{} unchanged", self.unchanged.join(", "))),
        };
        shown.map(|text| text.trim_end().to_owned()).chain(unchanged).collect()
    }
}

/// Returns what becomes of an existing service, and why. `None`: nothing.
fn update(old: &Service, new: &Service, sent: Option<&ServiceSpec>, has_new_network: bool) -> Option<(String, String)> {
    // The managers add a constraint for deployers, which is no change of the files.
    let is_added = |rule: &String| {
        let lacks_it = |spec: &ServiceSpec| !spec.task.placement.constraints.contains(rule);
        lacks_it(&old.spec) && sent.is_some_and(lacks_it)
    };
    let mut wanted = ServiceSpec::clone(&new.spec);
    wanted.task.placement.constraints.retain(|rule| !is_added(rule));
    let mut settings = changed_settings(&old.spec, &wanted);
    settings.extend(has_new_network.then(|| "network".to_owned()));
    let reason = match settings.len() {
        0 => String::new(),
        count if count > SETTINGS_MAX => {
            format!("{} and {} more changed", settings[..SETTINGS_MAX - 1].join(", "), count + 1 - SETTINGS_MAX)
        }
        _ => format!("{} changed", settings.join(", ")),
    };
    let (had, has) = (old.spec.tasks_at_most(), new.spec.tasks_at_most());
    let verb = match () {
        () if old.spec_version != new.spec_version && new.spec.mode.is_job() && reason.is_empty() => {
            RUN_AGAIN.to_owned()
        }
        () if old.spec_version != new.spec_version && had != has => format!("recreated, and scaled to {has}"),
        () if old.spec_version != new.spec_version => "recreated".to_owned(),
        () if old.is_stopped() && !new.is_stopped() => "started".to_owned(),
        () if has_new_network || old.run_state.restarted != new.run_state.restarted => "restarted".to_owned(),
        () if had != has => format!("scaled to {has}"),
        () if !reason.is_empty() => "updated".to_owned(),
        () if old.update.as_ref().map(|it| it.state) != new.update.as_ref().map(|it| it.state) => "resumed".to_owned(),
        () => return None,
    };
    Some((verb, reason))
}

/// Names the settings that differ, as the files do. Values may be secret, so there are none.
fn changed_settings(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut all = Vec::new();
    for Difference { field, before, after } in diff::of_service(Some(old), new, &NetworkNames::new()) {
        match field.as_str() {
            "Variables" => {
                all.extend(before.iter().chain(&after).filter_map(|text| text.split('=').next()).map(str::to_owned))
            }
            "Image digest" => all.push("image".to_owned()),
            // The verb says that, or another setting does.
            "Forced restarts" | "Platforms" | "Replicas" | "Secrets" | "Configs" | "File options" => {}
            _ => all.push(field.to_lowercase()),
        }
    }
    // The files of a project travel in secrets whose names the user has never seen.
    let (had, has) = (&old.task.container.files, &new.task.container.files);
    let files = had.iter().filter(|file| !has.contains(file)).chain(has.iter().filter(|file| !had.contains(file)));
    let path = |file: &rswarm_types::spec::FileRef| {
        if file.fills.is_empty() { Some(file.target.clone()) } else { file.updated_path().map(str::to_owned) }
    };
    all.extend(files.filter_map(path));
    let mut seen = BTreeSet::new();
    all.retain(|name| seen.insert(name.clone()));
    all
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rswarm_types::spec::{STACK_LABEL, ServiceMode};

    use super::*;

    fn service(key: &str, change: impl Fn(&mut ServiceSpec)) -> Service {
        let mut spec = ServiceSpec { name: format!("shop_{key}"), ..ServiceSpec::default() };
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        spec.task.container.image = "app:1@sha256:1".into();
        change(&mut spec);
        Service { spec: Arc::new(spec), ..Service::default() }
    }

    /// Returns the lines for a change of `web`, beside an unchanged `db`.
    fn lines(has_new_tasks: bool, change: impl Fn(&mut ServiceSpec)) -> Vec<String> {
        let (old, new) =
            (service("web", |_| {}), Service { spec_version: has_new_tasks.into(), ..service("web", change) });
        let planned = pb::PlannedService { before: Some(old.to_pb()), after: Some(new.to_pb()), ..Default::default() };
        let plan = pb::StackPlan { services: vec![planned], ..Default::default() };
        let specs = [new, service("db", |_| {})].map(|own| ServiceSpec::clone(&own.spec));
        Summary::of(&plan, &specs).unwrap().lines(&[], true)
    }

    #[test]
    fn each_change_has_one_line_with_its_reason_and_without_values() {
        assert_eq!(lines(false, |_| {}), ["db, web unchanged"]);
        let variable = lines(true, |spec| spec.task.container.env = vec!["PASSWORD=hunter2".into()]);
        assert_eq!(variable, ["web  recreated (PASSWORD changed)", "db unchanged"]);
        let digest = lines(true, |spec| spec.task.container.image = "app:1@sha256:2".into());
        assert_eq!(digest[0], "web  recreated (image changed)");
        assert_eq!(lines(true, |spec| spec.task.force_update = 1)[0], "web  recreated");
        assert_eq!(lines(false, |spec| spec.mode = ServiceMode::Replicated { replicas: 3 })[0], "web  scaled to 3");
        let many =
            lines(true, |spec| spec.task.container.env = "ABCDEF".chars().map(|name| format!("{name}=1")).collect());
        assert_eq!(many[0], "web  recreated (A, B, C and 3 more changed)");
    }
}
