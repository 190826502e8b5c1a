//! Judges lost rows and second writers.

use std::collections::BTreeSet;

use super::{LOOK, LOOKS_WITH_PROBLEM, Player, Verdict, fault};
use crate::sequences::permits::Permit;
use crate::sequences::rows::{Incident, Loss};
use crate::sequences::{Finding, Place, Store, Writer};

/// Codes of the findings that say that a task lacks its earlier data.
const OF_LOSS: &[&str] = &["data-left-behind", "data-replaced"];
/// Codes of the findings that say that data will end with its task.
const OF_FLEETING: &[&str] = &["volume-unnamed"];
/// Codes of the findings that say that tasks have different volumes of one name.
const OF_SPLIT: &[&str] = &["volume-split", "volume-writers", "data-left-behind", "data-replaced"];

fn describe(Loss { place, before, by, lost, found }: &Loss) -> String {
    let (path, lost, found) = (place.path(), lost.len(), found.len());
    format!("{by} lacks {lost} rows at {path}, and has {found}\n  written by: {before}")
}

/// Returns the kind of a loss without an excuse. Losses of one kind usually have one cause.
fn kind(Loss { place, before, by, .. }: &Loss) -> &'static str {
    let has_other_mount = *place == Place::Orders && before.store != by.store;
    match (by.is_compose, has_other_mount, before.host != by.host) {
        (true, true, _) => "lost rows (other mount)",
        (true, false, true) => "lost rows (other node)",
        (true, false, false) => "lost rows (same node)",
        (false, true, _) => "no finding (other mount)",
        (false, false, true) => "no finding (other node)",
        (false, false, false) => "no finding (same node)",
    }
}

impl Player<'_> {
    pub(super) async fn judge_incidents(&mut self) -> Verdict {
        let incidents = std::mem::take(&mut self.rows().incidents);
        for incident in incidents {
            match incident {
                Incident::Overlap { place, old, new } => self.judge_overlap(place, &old, &new).await?,
                Incident::Loss(loss) => {
                    let (path, count) = (loss.place.path(), loss.lost.len());
                    self.note(format!("# {} has lost {count} rows at {path}", loss.by));
                    self.judge_loss(loss).await?;
                }
            }
        }
        Ok(())
    }

    async fn judge_overlap(&mut self, place: Place, old: &Writer, new: &Writer) -> Verdict {
        let happened = format!("{new} and {old} write {} at the same time", place.path());
        if old.slot == new.slot {
            return fault("two writers", &happened, "the second database waits, or is refused");
        }
        // The user has typed the number of replicas, but must learn that they share their files.
        if self.user.knows_of_replicas
            || self.user.permits.spend_accepted(place)
            || self.is_reported(place, &["volume-writers"]).await
        {
            self.user.knows_of_replicas = true;
            return Ok(());
        }
        fault("second replica", &happened, "a question, a warning about the \"same files\", or volume-writers")
    }

    async fn judge_loss(&mut self, loss: Loss) -> Verdict {
        let (place, user) = (loss.place, &mut self.user);
        // A finding ends when its rows are back.
        let has_returned = user.reported.iter().any(|old| old.place == place && !old.lost.is_disjoint(&loss.found));
        let permit = user.permits.spend(&loss);
        if has_returned || permit.as_ref().is_some_and(Permit::is_choice) {
            user.reported.retain(|old| old.place != place);
        }
        user.backups.note_loss(&loss);
        // `judge_findings` checks the finding about fleeting data, which comes before the loss.
        if permit.is_some() || has_returned || loss.before.is_fleeting(place) {
            return Ok(());
        }
        if user.permits.awaits_restore(place) && loss.before.store == loss.by.store {
            return fault("incomplete restore", &describe(&loss), "all rows that were written before the backup");
        }
        if loss.by.is_compose {
            return fault(
                kind(&loss),
                &describe(&loss),
                "the rows, a warning, or a refusal or a waiting task with --accept-data",
            );
        }
        // No finding excuses a task that has left its data on another host.
        if loss.before.host != loss.by.host && loss.before.store == loss.by.store {
            return fault("left its data", &describe(&loss), "the task waits for that host, or takes its volume along");
        }
        if !self.is_reported(place, OF_LOSS).await {
            return fault(kind(&loss), &describe(&loss), &format!("the rows, or one of {OF_LOSS:?} for this data"));
        }
        self.user.reported.push(loss);
        Ok(())
    }

    /// Checks the findings that must exist while the cluster is at rest with these tasks.
    pub(super) async fn judge_findings(&self, running: &BTreeSet<Writer>) -> Verdict {
        for loss in &self.user.reported {
            if !self.has_finding(loss.place, OF_LOSS).await {
                let expected = "the finding lasts until the rows are back, or until --accept-data";
                return fault("finding ended", &describe(loss), expected);
            }
        }
        // Only this place is at the usual folder of a database.
        let place = Place::Pages;
        if let Some(owner) = self.running_owner(place, running)
            && owner.is_fleeting(place)
            && !self.has_finding(place, OF_FLEETING).await
        {
            let happened = format!("the rows at {} will end with {owner}", place.path());
            return fault("no finding (unnamed volume)", &happened, "volume-unnamed with this path");
        }
        self.judge_guests(running).await
    }

    /// Checks that the sharer has the database's data, and that scaling down has kept the replica with the rows.
    async fn judge_guests(&self, running: &BTreeSet<Writer>) -> Verdict {
        let Some(owner) = self.rows().owner(Place::Orders) else { return Ok(()) };
        // With Swarm's meaning, the manual gives replicas a volume per node, and any of them may be scaled away.
        let must_share = |guest: &Writer| match running.contains(&owner) {
            true => guest.service == "sharer",
            false => guest.is_database() && guest.is_compose && self.user.is_calm,
        };
        for guest in running.iter().filter(|guest| guest.store == owner.store && must_share(guest)) {
            let is_apart = self.rows().is_apart(Place::Orders, guest);
            if is_apart && !self.has_finding(Place::Orders, OF_SPLIT).await {
                return fault(
                    "split data",
                    &format!("{guest} lacks the rows of {owner}"),
                    "the same data, or a finding",
                );
            }
        }
        Ok(())
    }

    /// Ends the permits of all places that are written again, unless an update has yet to reach their tasks.
    pub(super) fn expire_permits(&mut self, running: &BTreeSet<Writer>) {
        let Some(asked) = self.user.asked.clone() else { return };
        for place in Place::ALL {
            let Some(owner) = self.running_owner(place, running) else { continue };
            // A task on a drained node may still be about to leave.
            if owner.has_data_of(&asked) && !self.user.drained.contains(&owner.host) {
                self.user.permits.expire(place);
            }
            if place == Place::Orders {
                self.user.has_seen_compose_data = owner.is_compose && owner.store != Some(Store::HostPath);
            }
        }
    }

    fn running_owner(&self, place: Place, running: &BTreeSet<Writer>) -> Option<Writer> {
        self.rows().owner(place).filter(|owner| running.contains(owner))
    }

    /// Like [`Self::has_finding`], but waits a little, because a task may be quicker than its node's report.
    async fn is_reported(&self, place: Place, codes: &[&str]) -> bool {
        for _ in 0..LOOKS_WITH_PROBLEM {
            if self.has_finding(place, codes).await {
                return true;
            }
            self.stage.sleep(LOOK).await;
        }
        false
    }

    /// Returns whether a finding with one of these codes names the path, the volume or the folder of a place.
    async fn has_finding(&self, place: Place, codes: &[&str]) -> bool {
        let fits = |finding: &Finding| codes.contains(&finding.code.as_str()) && place.is_named_in(&finding.problem);
        self.stage.findings().await.iter().any(fits)
    }
}
