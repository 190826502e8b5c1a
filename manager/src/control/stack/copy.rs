//! Asks nodes and repositories what a copy of another stack's data must know.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use rswarm_api::pb;
use rswarm_api::pb::change_volume_request::{Action, Restore};
use rswarm_reconcile::volumes::copy::{Copying, Facts, Item};
use rswarm_store::State;
use rswarm_types::command::{Body, StackChange};
use rswarm_types::volume::VolumeChange;
use rswarm_types::{NodeId, Refusal};
use tonic::{Request, Status};

use crate::cluster::environment::Environment;
use crate::control::access::authorize::Permit;
use crate::control::{Ask, ControlService, refuse};

impl ControlService {
    /// Returns the facts for the `--data-from` of a deploy, and the notes for its user.
    pub(super) async fn prepare_copy(
        &self,
        permit: &Permit,
        change: &StackChange,
    ) -> Result<(Facts, Vec<String>), Status> {
        if change.data_from.is_empty() {
            return Ok(Default::default());
        }
        let (before, mut change) = (self.read().await?.state, change.clone());
        let (is_admin, environment) = (permit.rights.is_admin(), self.core.consensus.environment());
        let replaceable = super::networks::replaceable(&before, &change, is_admin).map_err(refuse)?;
        change.replaced_networks = replaceable.into_iter().map(|own| own.name).collect();
        super::resolve(&before, &mut change, environment, is_admin, false)?;
        let tried = self.try_change(&before, Body::DeployStack(Box::new(change.clone())));
        // The log refuses such a deploy, and records that. No node may look at its paths.
        if tried.result.is_err() || permit.check_plan(&before, &tried.after, tried.wall, &tried.body).is_err() {
            return Ok(Default::default());
        }
        let copying = Copying { state: &tried.after, stack: &change.name, from: &change.data_from, replaces: false };
        let facts = self.facts(copying, None, permit.node).await?;
        let (_, notes) = copying.plan(&facts, &mut || environment.random()).map_err(refuse)?;
        Ok((facts, notes))
    }

    /// Carries out `stack restore --from`.
    pub(super) async fn refresh(
        &self,
        permit: Permit,
        request: Request<pb::StackDataRequest>,
        wanted: &pb::stack_data_request::Refresh,
    ) -> Result<pb::StackAnswer, Status> {
        let (request, environment) = (request.into_inner(), self.core.consensus.environment());
        let (stack, from) = (request.stack.as_str(), wanted.from.as_str());
        let state = self.read().await?.state;
        let asked = match state.members(stack).is_empty() {
            true => Err(refuse(Refusal::Conflict(format!(
                "stack {stack} has no services\n       deploy it with the data: rswarm stack deploy --data-from {from} {stack}"
            )))),
            false => self.facts(Copying { state: &state, stack, from, replaces: true }, wanted.at, permit.node).await,
        };
        let plan = |state: &State| {
            let copying = Copying { state, stack, from, replaces: true };
            let (new, notes) = copying.plan(&asked.clone()?, &mut || environment.random()).map_err(refuse)?;
            let nothing = || format!("stack {from} has no data for stack {stack}\n       {}", notes.join("\n       "));
            let new = new.ok_or_else(|| refuse(Refusal::Conflict(nothing().trim_end().to_owned())))?;
            Ok::<_, Status>((Body::Volume(Box::new(VolumeChange::BeginOperation(Box::new(new)))), notes))
        };
        let planned = plan(&state);
        if request.is_dry_run {
            let (body, notes) = planned?;
            self.try_change(&state, body).result.map_err(refuse)?;
            return Ok(pb::StackAnswer { notes, ..Default::default() });
        }
        drop(state);
        let ask = Ask::new(permit, "ChangeStackData", &request);
        let (version, _) = self.change_at(ask, |state| plan(state).map(|(body, _)| body)).await?;
        Ok(pb::StackAnswer {
            version,
            notes: planned.map(|(_, notes)| notes).unwrap_or_default(),
            ..Default::default()
        })
    }

    /// `at` is the latest wall time of the backups.
    async fn facts(&self, copying: Copying<'_>, at: Option<u64>, caller: NodeId) -> Result<Facts, Status> {
        let state = copying.state;
        let mut items = copying.items();
        items.retain(|item| copying.replaces || !copying.has_data(item));
        let names = Vec::from_iter(items.iter().map(|item| item.copy.volume.clone()));
        let mut facts = Facts { occupied: self.occupied_folders(copying, &items).await?, ..Facts::default() };
        if !names.is_empty() {
            facts.seen = self.ask_nodes(state, None, names, false).await;
        }
        let (chosen, _) = copying.choose(&facts).map_err(refuse)?;
        let by_group =
            chosen.iter().filter_map(|item| Some((state.group_of_volume(&item.copy.source)?.id, &item.copy)));
        let at = at.or_else(|| copying.last_whole_round().map(|time| time.0));
        let listed = by_group.collect::<BTreeMap<_, _>>().into_iter().map(async |(group, copy)| {
            let action = Some(Action::Restore(Restore { at, new_name: copy.volume.clone(), ..Restore::default() }));
            let request = pb::ChangeVolumeRequest { name: copy.source.clone(), is_dry_run: false, action };
            let (backup, _) = self.backup_to_restore(state, &request, caller).await?.ok_or_else(|| {
                Status::failed_precondition(format!("the node with the backups of {} was removed", copy.source))
            })?;
            Ok::<_, Status>((group, backup))
        });
        facts.backups = try_join_all(listed.collect::<Vec<_>>()).await?.into_iter().collect();
        Ok(facts)
    }

    async fn occupied_folders(&self, copying: Copying<'_>, items: &[Item]) -> Result<BTreeSet<String>, Status> {
        let state = copying.state;
        let folders =
            Vec::from_iter(items.iter().filter(|item| !copying.has_data(item)).filter_map(|item| item.folder.as_ref()));
        let home = state.stack(copying.stack).and_then(|own| state.host_of(own.home?));
        let Some(home) = home.filter(|_| !folders.is_empty()) else { return Ok(BTreeSet::new()) };
        let orders = folders.iter().map(|own| pb::PathOrder {
            path: own.source.clone(),
            asks_content: true,
            ..Default::default()
        });
        let facts = self.order_paths(home, orders.collect()).await.map_err(|why| {
            Status::failed_precondition(format!("cannot look at the folders on node {}: {why}", state.node_name(home)))
        })?;
        Ok(folders.iter().zip(facts).filter(|(_, facts)| facts.has_content).map(|(own, _)| own.path.clone()).collect())
    }
}

/// Adds the copy to a resolved deploy with `--data-from`, so that both are one log entry.
pub(super) fn add(
    state: &State,
    change: &mut StackChange,
    facts: &Facts,
    environment: &Environment,
) -> Result<(), Status> {
    if change.data_from.is_empty() {
        return Ok(());
    }
    let mut after = state.clone().without_logs();
    if after.try_out(Body::DeployStack(Box::new(change.clone())), environment.wall()).result.is_ok() {
        let copying = Copying { state: &after, stack: &change.name, from: &change.data_from, replaces: false };
        change.copy = copying.plan(facts, &mut || environment.random()).map_err(refuse)?.0;
    }
    Ok(())
}
