//! The steps that back up and restore, and the rows that each backup must contain.

use std::collections::{BTreeMap, BTreeSet};

use super::{Player, Verdict, fault};
use crate::sequences::permits::Permit;
use crate::sequences::rows::Loss;
use crate::sequences::{Action, Command, Deploy, File, Place, Protection, Store, Way};

/// The rows that were acknowledged before a backup began. A place is missing if its rows are unknown.
type Saved = BTreeMap<Place, BTreeSet<u64>>;

/// The user's knowledge of the database's backups.
#[derive(Clone, Default)]
pub(super) struct Backups {
    /// The stack certainly has a backup target.
    has_target: bool,
    /// The stack or one of its volumes has had a target.
    may_exist: bool,
    /// The latest backup of each [`File::volume`], which includes the other volumes of its task.
    latest: BTreeMap<String, Backup>,
    /// The stack's last change, if rswarm had to save the stack before it.
    pub upgrade: Option<Upgrade>,
}

#[derive(Clone, Default)]
struct Backup {
    rows: Saved,
    /// The backup is known to have succeeded.
    exists: bool,
}

/// A deploy that has changed nothing but the tag of the database's image.
#[derive(Clone)]
pub(super) struct Upgrade {
    before: File,
    rows: Saved,
    /// The number of the first row after the command.
    moment: u64,
    /// The new image has started, so its save point must be complete.
    has_run: bool,
}

impl Backups {
    /// A backup that rswarm makes by itself from now on lacks the lost rows.
    pub fn note_loss(&mut self, loss: &Loss) {
        for rows in self.latest.values_mut().filter_map(|backup| backup.rows.get_mut(&loss.place)) {
            rows.retain(|row| !loss.lost.contains(row));
        }
        self.upgrade = None;
    }

    pub fn forget_rows(&mut self) {
        self.latest.clear();
    }
}

/// Returns the later deploy, if a rollback offers the data of two, as after a downgrade or a failed attempt.
fn later_of_two_deploys(refusal: &str) -> Option<u64> {
    let numbers = refusal.split("--to ").skip(1).filter_map(|rest| rest.split_whitespace().next()?.parse().ok());
    let numbers: Vec<u64> = numbers.collect();
    numbers.iter().copied().max().filter(|_| numbers.len() == 2)
}

impl Player<'_> {
    /// Returns whether the database runs as asked, and has never had replicas with data on other nodes.
    pub(super) fn runs_one_database(&self) -> bool {
        let has_replicas = self.user.has_added_replicas || self.user.history.iter().any(|file| file.autoscales);
        self.runs_database() && !has_replicas
    }

    fn runs_database(&self) -> bool {
        self.is_running_as_asked() && self.user.asked.as_ref().is_some_and(|file| file.replicas != Some(0))
    }

    fn is_protected_by_stack(&self) -> bool {
        self.user.backups.has_target && self.user.file.has_own_data() && self.runs_one_database()
    }

    /// Returns whether the cluster is calm, and the database's volume has a backup target.
    fn is_protected(&self) -> bool {
        let has_own_target = self.user.file.protection == Protection::Backup && self.user.file.store.is_named();
        self.is_running_as_asked() && has_own_target || self.is_protected_by_stack()
    }

    /// Returns the rows that a backup must contain if it begins now.
    fn rows_to_save(&self) -> Saved {
        let (rows, user) = (self.rows(), &self.user);
        let database = rows.owner(Place::Orders).filter(|owner| owner.store == Some(user.file.store));
        // The rows are only known to be in the file's volumes while no change of data is under way.
        let is_known = |place: &Place| {
            let owner = rows.owner(*place).filter(|owner| !owner.is_fleeting(*place));
            owner.is_some() && owner == database && !user.permits.has_any(*place) && rows.incidents.is_empty()
        };
        Place::OF_DATABASE.into_iter().filter(is_known).map(|place| (place, rows.owed(place))).collect()
    }

    /// Returns the user's knowledge after a deploy that is about to be typed, if it succeeds.
    pub(super) fn backups_after(&self, Deploy { way, file, .. }: &Deploy) -> Backups {
        let (mut backups, rows) = (self.user.backups.clone(), self.rows_to_save());
        // The cluster may forget a removed stack without data.
        backups.has_target &= self.user.has_stack || self.has_compose_data();
        backups.has_target |= *way == Way::WithBackup;
        if !backups.may_exist && (backups.has_target || file.protection == Protection::Backup) {
            backups.may_exist = true;
            backups.latest.insert(self.user.file.volume(), Backup { rows: rows.clone(), exists: false });
        }
        let before = File { is_upgraded: !file.is_upgraded, ..file.clone() };
        let is_upgrade = self.is_protected_by_stack() && self.user.asked.as_ref() == Some(&before);
        backups.upgrade = is_upgrade.then(|| Upgrade { before, rows, moment: self.rows().now(), has_run: false });
        backups
    }

    /// Counts on the backup before an upgrade as soon as the new image runs.
    pub(super) fn note_save_point(&mut self) {
        let has_run = self.rows().owner(Place::Orders).is_some_and(|owner| owner.has_data_of(&self.user.file));
        let Backups { upgrade: Some(upgrade), latest, .. } = &mut self.user.backups else { return };
        if has_run && !std::mem::replace(&mut upgrade.has_run, true) {
            let backup = latest.entry(upgrade.before.volume()).or_default();
            backup.exists = true;
            // The user may have made a later backup meanwhile.
            for (place, rows) in &upgrade.rows {
                backup.rows.entry(*place).or_default().extend(rows);
            }
        }
    }

    /// Backs up the database's volume. Returns the rows that the backup must contain.
    pub(super) async fn back_up(&mut self) -> Option<Saved> {
        let (volume, mut rows) = (self.user.file.volume(), self.rows_to_save());
        self.administer(Command::BackUp(volume.clone())).await?;
        if !self.rows().incidents.is_empty() {
            rows.clear();
        }
        self.user.backups.latest.insert(volume, Backup { rows: rows.clone(), exists: true });
        Some(rows)
    }

    pub(super) async fn back_up_stack(&mut self) -> Verdict {
        let (rows, is_owed) = (self.rows_to_save(), self.is_protected_by_stack());
        match self.enter(&Command::BackUpStack.into()).await {
            Err(refusal) if is_owed => return fault("no backup", &refusal, "a calm stack with a target is backed up"),
            Ok(_) if self.user.backups.has_target => {
                self.user.backups.latest.insert(self.user.file.volume(), Backup { rows, exists: is_owed });
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) async fn restore(&mut self) -> Verdict {
        self.restore_latest(Command::Restore(self.user.file.volume()), self.is_protected()).await
    }

    pub(super) async fn restore_stack(&mut self) -> Verdict {
        self.restore_latest(Command::RestoreStack, self.is_protected_by_stack()).await
    }

    async fn restore_latest(&mut self, command: Command, is_protected: bool) -> Verdict {
        let backup = self.user.backups.latest.get(&self.user.file.volume()).cloned().unwrap_or_default();
        match self.enter(&command.into()).await {
            Ok(_) => self.allow_restore(&backup.rows),
            Err(refusal) if is_protected && backup.exists => {
                return fault("no restore", &refusal, "a backup that has succeeded can be restored");
            }
            // The command has only stopped waiting, for the data or for the tasks.
            Err(text) if text.contains("restore continues") || text.contains(", after ") => {
                self.allow_restore(&backup.rows);
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Lets each place of the database lose the rows after a backup, once.
    fn allow_restore(&mut self, saved: &Saved) {
        for place in Place::OF_DATABASE {
            self.user.permits.grant(&[place], &Permit::Restored(saved.get(&place).cloned().unwrap_or_default()));
        }
    }

    pub(super) async fn undo_upgrade(&mut self) -> Verdict {
        if self.user.backups.upgrade.is_none() {
            self.deploy_and_rest(Action::ProtectStack).await?;
            self.deploy_and_rest(Action::Upgrade).await?;
        }
        // A rest may end while the new image still waits for its backup.
        if !self.user.is_calm {
            self.rest().await?;
        }
        let upgrade = self.user.backups.upgrade.take().filter(|upgrade| upgrade.has_run && self.user.is_calm);
        // The command waits for all services, so the web server must be able to finish its update.
        let Some(upgrade) = upgrade.filter(|own| !own.before.is_broken && !own.before.has_canary) else {
            return Ok(());
        };
        let mut answer = self.enter(&Command::RollBackWithData(None).into()).await;
        if let Some(number) = answer.as_ref().err().and_then(|refusal| later_of_two_deploys(refusal)) {
            answer = self.enter(&Command::RollBackWithData(Some(number)).into()).await;
        }
        if let Err(refusal) = answer {
            return fault("no rollback", &refusal, "the stack was saved before its image changed");
        }
        self.allow_restore(&upgrade.rows);
        (self.user.asked, self.user.file) = (Some(upgrade.before.clone()), upgrade.before.clone());
        self.rest().await?;
        self.judge_undone(&upgrade)
    }

    async fn deploy_and_rest(&mut self, action: Action) -> Verdict {
        (self.step.action, self.step.is_deployer) = (action, false);
        self.edit_and_deploy().await?;
        self.rest().await
    }

    /// Checks that the old image has found no row of the new one.
    fn judge_undone(&self, upgrade: &Upgrade) -> Verdict {
        let rows = self.rows();
        for place in upgrade.rows.keys() {
            let mut writers = rows.owed(*place).split_off(&upgrade.moment).into_iter().map(|row| rows.writer(row));
            if let Some(new) = writers.find(|writer| !writer.has_data_of(&upgrade.before)) {
                let happened = format!("{} still has rows of {new}", place.path());
                return fault("upgrade not undone", &happened, "the data from before the new image started");
            }
        }
        Ok(())
    }

    pub(super) async fn lose_all(&mut self) -> Verdict {
        self.activate().await;
        self.rest().await?;
        let (file, is_running) = (self.user.file.clone(), self.runs_database());
        let saved = if is_running && self.is_protected() { self.back_up().await } else { None };
        let notes = self.administer(Command::LoseAll(self.user.nodes.clone())).await.unwrap_or_default();
        self.note_node_gone();
        let restored = self.enter(&Command::RestoreAll.into()).await;
        self.administer(Command::ResumeTarget).await;
        self.user.may_be_stuck |= saved.is_none() || file.has_folder || self.user.has_neighbour;
        if let Some(saved) = saved {
            for (place, rows) in saved {
                self.user.permits.expire(place);
                self.user.permits.grant(&[place], &Permit::Restored(rows));
            }
            // The command also fails for other volumes, which have no backups.
            if let Err(refusal) = restored
                && refusal.lines().any(|line| line.contains("error") && line.contains(&file.volume()))
            {
                return fault("no restore", &refusal, "the joins and volume restore --all bring the database back");
            }
        } else if is_running && !self.user.backups.may_exist {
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
