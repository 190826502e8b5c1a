//! Remembers the settings that were edited in the cluster, so that a deploy of the user's own files can name the edits
//! that it undoes.

use std::collections::BTreeSet;

use rswarm_api::{Wire as _, pb};
use rswarm_stack::source::FOLDER;
use rswarm_types::command::Fate;
use rswarm_types::history::{Deploy, Origin};
use rswarm_types::source::StackSource;
use tonic::Status;

use super::{Meaning, Project, UndoneEdit};
use crate::daemon::{Daemon, reference, unreadable};
use crate::diff::NetworkNames;
use crate::plan::{self, Entry};
use crate::source::Opened;

/// Records the changes of an edit in its `source`. For other deploys, returns the edits that they undo.
pub(super) async fn track(
    daemon: &Daemon,
    project: &Project,
    meaning: Meaning,
    change: &pb::StackChange,
    kept: &Opened,
    source: Option<&mut StackSource>,
    notes: &mut Vec<String>,
) -> Result<Option<UndoneEdit>, Status> {
    let edited = edited(&kept.source);
    let (is_edit, can_undo) = match project {
        Project::Stored { .. } => (true, false),
        // The folder of the last deploy lacks an upload's changes too.
        Project::Upload(_) => (!kept.is_from_specs && !kept.source.folder.starts_with(FOLDER), true),
        Project::Folder(_) => (false, true),
    };
    // Users of Swarm expect a deploy to overwrite `service update`. Compose has no such command.
    let has_drift = can_undo && meaning == Meaning::Compose && !kept.drift.is_empty();
    if !is_edit && !has_drift && edited.is_empty() {
        return Ok(None);
    }
    let planned = daemon.read(change.clone(), |mut c, r| c.plan_stack(r)).await?;
    let mut entries = plan::entries(&planned, &NetworkNames::new()).map_err(unreadable)?;
    let changed = settings(&entries);
    entries.retain(|entry| entry.kind == "service" && entry.fate == Fate::Updated && kept.drift.contains(&entry.name));
    if has_drift && !entries.is_empty() {
        let restored = restored(daemon, &change.name, &planned).await?;
        entries.retain(|entry| !restored.contains(&entry.name));
    }
    let replaced = Vec::from_iter(settings(&entries)).join(", ");
    if has_drift && !replaced.is_empty() {
        notes.push(format!("warning: services were edited since the last deploy, and these files replace: {replaced}"));
    }
    let all: Vec<&str> = edited.union(&changed).map(String::as_str).collect();
    if let Some(source) = source
        && is_edit
        && !all.is_empty()
    {
        source.edited = all.into_iter().map(str::to_owned).collect();
    }
    let settings: Vec<String> = edited.intersection(&changed).cloned().collect();
    Ok((can_undo && !settings.is_empty()).then(|| UndoneEdit { stack: change.name.clone(), settings }))
}

/// Returns the planned services whose containers are as a rollback has left them. They differ from their files, because
/// they keep the earlier images and copies, but nobody has edited them.
async fn restored(daemon: &Daemon, stack: &str, plan: &pb::StackPlan) -> Result<Vec<String>, Status> {
    let history = daemon.read(reference(stack), |mut c, r| c.get_stack_history(r)).await?;
    let deploys = Vec::<Deploy>::from_pb(history.deploys).map_err(unreadable)?;
    let Some(rollback) = deploys.last().filter(|last| last.origin == Origin::Rollback) else { return Ok(Vec::new()) };
    let present = plan.services.iter().filter_map(|own| own.before.as_ref());
    let restored = present.filter(|service| service.spec_version <= rollback.index);
    Ok(restored.filter_map(|service| Some(service.spec.as_ref()?.name.clone())).collect())
}

fn edited(source: &StackSource) -> BTreeSet<String> {
    source.edited.iter().cloned().collect()
}

/// Names the settings that a plan changes, without their values.
fn settings(entries: &[Entry]) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for Entry { fate, kind, name, differences, .. } in entries {
        if *kind != "service" || *fate != Fate::Updated {
            all.insert(format!("{kind} {name}"));
            continue;
        }
        for difference in differences {
            match difference.field.as_str() {
                // These follow from other changes.
                "Forced restarts" | "Platforms" => {}
                "Variables" => {
                    for line in difference.before.iter().chain(&difference.after) {
                        all.insert(format!("variable {} of {name}", line.split('=').next().unwrap_or_default()));
                    }
                }
                field => {
                    all.insert(format!("{} of {name}", field.to_lowercase()));
                }
            }
        }
    }
    all
}
