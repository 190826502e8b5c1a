//! The steps that affect hosts, their volumes and their backups.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{LONG_WAIT, Player, SHORT_WAIT, Verdict, fault};
use crate::sequences::permits::Permit;
use crate::sequences::{Action, Command, Place, Protection, Store};

/// Time after which a task with Swarm's meaning has given up on its silent node.
const OUTAGE: Duration = Duration::from_secs(30);

fn is_manager(host: &str) -> bool {
    host.starts_with('m')
}

impl Player<'_> {
    /// Returns the node on which the database ran last, unless it was removed.
    pub(super) fn database_host(&self) -> Option<String> {
        self.rows().database_host().filter(|host| self.user.nodes.contains(host))
    }

    pub(super) async fn join(&mut self) {
        if let Some(spare) = self.user.spare.take() {
            self.administer(Command::Join(spare.clone())).await;
            self.user.nodes.push(spare);
        }
    }

    pub(super) async fn activate(&mut self) {
        for host in std::mem::take(&mut self.user.drained) {
            self.administer(Command::Activate(host)).await;
        }
    }

    /// Carries out the step's action on the database's host.
    pub(super) async fn disturb(&mut self) -> Verdict {
        let (action, Some(host)) = (self.step.action, self.database_host()) else { return Ok(()) };
        self.user.may_be_stuck |= matches!(action, Action::Move | Action::Drain | Action::FailOver | Action::FormSite);
        self.user.is_unsettled = true;
        if action == Action::Drain {
            self.user.drained.push(host.clone());
        }
        self.user.allow_leaving();
        match action {
            Action::Drain => drop(self.administer(Command::Drain(host)).await),
            Action::FormSite => drop(self.administer(Command::FormSite(host)).await),
            Action::Move => {
                if let Some(to) = self.user.nodes.iter().rfind(|other| **other != host).cloned() {
                    self.administer(Command::Move { volume: self.user.file.volume(), to }).await;
                }
            }
            Action::Rejoin | Action::RemoveAndRejoin => self.rejoin(host).await,
            Action::RemoveNode if is_manager(&host) => {}
            _ => return self.turn_off(host).await,
        }
        Ok(())
    }

    async fn rejoin(&mut self, host: String) {
        if !self.user.nodes.iter().any(|other| is_manager(other) && *other != host) {
            return;
        }
        let is_removed_first = self.step.action == Action::RemoveAndRejoin;
        if is_removed_first {
            self.note_node_gone();
        }
        self.allow_automatic_failover();
        self.user.drained.retain(|other| *other != host);
        self.administer(Command::Rejoin { host, is_removed_first }).await;
    }

    async fn turn_off(&mut self, host: String) -> Verdict {
        let action = self.step.action;
        if action == Action::Reboot {
            self.administer(Command::ShutDown(host.clone())).await;
        } else {
            self.allow_automatic_failover();
            self.administer(Command::PowerOff(host.clone())).await;
        }
        let time = if action == Action::Outage { OUTAGE } else { SHORT_WAIT };
        self.wait(if self.user.file.protection == Protection::Failover { LONG_WAIT } else { time }).await;
        if action == Action::FailOver && self.administer(Command::FailOver(self.user.file.volume())).await.is_some() {
            self.user.permits.grant(&Place::OF_DATABASE, &Permit::FailedOver);
        }
        if action == Action::RemoveNode {
            self.judge_incidents().await?;
            self.note_node_gone();
            self.user.may_be_stuck = true;
            self.user.nodes.retain(|other| *other != host);
            self.administer(Command::RemoveNode(host)).await;
        } else {
            self.administer(Command::PowerOn(host)).await;
        }
        Ok(())
    }

    fn allow_automatic_failover(&mut self) {
        if self.user.has_set(Protection::Failover) {
            self.user.permits.grant(&Place::OF_DATABASE, &Permit::FailedOver);
        }
    }

    /// The user cannot know what was on a removed node: any data may just have moved there.
    fn note_node_gone(&mut self) {
        self.user.may_lack_data = true;
        self.user.backups.clear();
        self.user.reported.clear();
        self.user.permits.grant(&Place::ALL, &Permit::NodeGone);
    }

    pub(super) async fn prune(&mut self) -> Verdict {
        if !self.user.has_stack {
            self.wait(SHORT_WAIT).await;
            self.user.may_lack_data = true;
        }
        self.judge_incidents().await?;
        let mut deleted = String::new();
        for host in self.user.nodes.clone() {
            let output = self.administer(Command::Prune(host)).await.unwrap_or_default();
            deleted.extend(output.lines().filter(|line| !line.starts_with("Kept")));
        }
        for place in Place::OF_DATABASE.into_iter().filter(|place| place.is_named_in(&deleted)) {
            let user = &mut self.user;
            let may_be_unmounted = user.has_rolled_back && user.history.iter().any(|file| !file.has(place));
            if !user.has_stack || !user.file.has(place) || may_be_unmounted {
                user.give_up(place, &Permit::Pruned);
            }
        }
        Ok(())
    }

    /// Backs up the database's volume. Returns the rows that the backup must contain.
    pub(super) async fn back_up(&mut self) -> Option<BTreeSet<u64>> {
        let (volume, mut rows) = (self.user.file.volume(), self.rows().owed(Place::Orders));
        // The rows are only known to be in this volume while no change of data is under way.
        let is_mounted = self.rows().owner(Place::Orders).is_some_and(|own| own.store == Some(self.user.file.store));
        self.administer(Command::BackUp(volume.clone())).await?;
        if !is_mounted || self.user.permits.has_any(Place::Orders) || !self.rows().incidents.is_empty() {
            rows.clear();
        }
        self.user.backups.insert(volume, rows.clone());
        Some(rows)
    }

    pub(super) async fn restore(&mut self) -> Verdict {
        let (user, volume) = (&self.user, self.user.file.volume());
        let saved = user.backups.get(&volume).cloned();
        let is_protected = user.asked.as_ref().is_some_and(|file| file.protection == Protection::Backup);
        let is_owed = user.is_calm && is_protected && saved.is_some();
        match self.enter(&Command::Restore(volume).into()).await {
            Ok(_) => {
                self.user.permits.grant(&[Place::Orders], &Permit::Restored(saved.unwrap_or_default()));
                // The volumes of one task are backed up and restored together.
                self.user.permits.grant(&[Place::Photos, Place::Pages], &Permit::Restored(BTreeSet::new()));
                Ok(())
            }
            Err(refusal) if is_owed => fault("no restore", &refusal, "a backup that has succeeded can be restored"),
            Err(_) => Ok(()),
        }
    }

    pub(super) async fn lose_all(&mut self) -> Verdict {
        self.activate().await;
        self.rest().await?;
        let file = self.user.file.clone();
        let is_running = self.user.is_calm && self.user.asked.as_ref().is_some_and(|file| file.replicas != Some(0));
        let is_protected = is_running && file.protection == Protection::Backup && file.store.is_named();
        let saved = if is_protected { self.back_up().await } else { None };
        let notes = self.administer(Command::LoseAll(self.user.nodes.clone())).await.unwrap_or_default();
        self.note_node_gone();
        let restored = self.enter(&Command::RestoreAll.into()).await;
        self.administer(Command::ResumeTarget).await;
        self.user.may_be_stuck |= saved.is_none() || file.has_folder || self.user.has_neighbour;
        if let Some(saved) = saved {
            self.user.permits.expire(Place::Orders);
            self.user.permits.grant(&[Place::Orders], &Permit::Restored(saved));
            // The command also fails for other volumes, which have no backups.
            if let Err(refusal) = restored
                && refusal.lines().any(|line| line.contains("error") && line.contains(&file.volume()))
            {
                return fault("no restore", &refusal, "the joins and volume restore --all bring the database back");
            }
        } else if is_running && !self.user.has_set(Protection::Backup) {
            return self.judge_notes_of_restore(&notes);
        }
        Ok(())
    }

    /// Checks that the restore of a cluster names the database's data, of which there is no backup.
    fn judge_notes_of_restore(&self, notes: &str) -> Verdict {
        for place in Place::OF_DATABASE.into_iter().filter(|place| self.user.file.has(*place)) {
            let Some(owner) = self.rows().owner(place) else { continue };
            let is_host_path = place == Place::Orders && owner.store == Some(Store::HostPath);
            if !is_host_path && !owner.is_fleeting(place) && !place.is_named_in(notes) {
                let happened = format!("{} of {owner} is gone, but the restore says only {notes:?}", place.path());
                return fault("loss not listed", &happened, "backup restore names all data without a backup");
            }
        }
        Ok(())
    }
}
