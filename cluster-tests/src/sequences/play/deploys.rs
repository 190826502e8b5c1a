//! The steps that change stacks and services.

use super::run_state::Stopped;
use super::{Answer, LONG_WAIT, Player, SHORT_WAIT, Verdict, fault};
use crate::invariants::Violation;
use crate::sequences::permits::{Permit, values_of};
use crate::sequences::{Action, Command, Deploy, File, Image, Place, Project, STACK, Store, Way};

/// The shop's folder, before and after it is renamed.
const FOLDERS: [&str; 2] = ["srv/shop", "srv/store"];

impl Player<'_> {
    /// Changes the file as the step says, and deploys it.
    pub(super) async fn edit_and_deploy(&mut self) -> Verdict {
        let (action, file) = (self.step.action, self.edited());
        if self.has_replicas_on_host_path(&file) || action == Action::ToVolume && file.store != Store::ProjectFolder {
            return Ok(());
        }
        if action == Action::Redeploy {
            self.remove_stack().await?;
        }
        // After a sync that a deployer may not start, a new leader would still find its commit.
        self.step.is_deployer &= action != Action::Sync;
        let folder = if action == Action::FromCopy { "ci/shop" } else { self.folder() };
        let must_work = action == Action::FromCopy && self.is_running_as_asked() && !self.user.expects_questions;
        match self.deploy(Deploy { way: self.way(&file), folder, file }).await? {
            Err(refusal) if must_work => return fault("copy refused", &refusal, "another copy of the project deploys"),
            Ok(_) if action == Action::Sleep && self.user.file.sleeps => self.wait(LONG_WAIT).await,
            _ => {}
        }
        Ok(())
    }

    fn edited(&self) -> File {
        let (number, mut file) = (self.played.steps as u64, self.user.file.clone());
        match self.step.action {
            Action::Deploy | Action::StackDeploy | Action::Redeploy | Action::ToVolume | Action::ProtectStack => {}
            Action::Up => file.is_compose = true,
            Action::UpdateDatabase
            | Action::FromCopy
            | Action::Upload
            | Action::Edit
            | Action::Follow
            | Action::Sync => {
                file.database_version = number;
            }
            Action::UpdateWeb => (file.web_version, file.is_broken) = (number, false),
            Action::BreakWeb => (file.web_version, file.is_broken) = (number, true),
            Action::Rename => file.is_renamed ^= true,
            Action::Mount(store) => {
                file.store = store;
                file.is_compose |= store == Store::ProjectFolder;
            }
            Action::Use(image) => file.image = image,
            Action::Upgrade => file.is_upgraded ^= true,
            Action::Localtime => file.has_localtime ^= true,
            Action::LimitWait => file.limits_wait ^= true,
            Action::Share => file.has_sharer ^= true,
            Action::AddVolume => file.has_second_volume ^= true,
            Action::AddFolder => file.has_folder ^= true,
            Action::Protect(protection) => file.protection = protection,
            Action::Pin if file.pinned_to.is_some() => file.pinned_to = None,
            Action::Pin => file.pinned_to = self.database_host(),
            Action::Autoscale => file.autoscales ^= true,
            Action::Sleep => file.sleeps ^= true,
            Action::Canary => (file.has_canary, file.web_version) = (!file.has_canary, number),
            other => unreachable!("{other:?} deploys no file, so it needs a line in `act`"),
        }
        file
    }

    /// With Swarm's meaning, replicas assume that a host path is shared. It is not, so the user avoids them.
    fn has_replicas_on_host_path(&self, file: &File) -> bool {
        let files = || self.user.history.iter().chain([file]);
        let has_replicas = files().any(|file| file.autoscales || file.replicas > Some(1));
        (has_replicas || self.user.has_added_replicas)
            && files().any(|file| file.store == Store::HostPath && !file.is_compose)
    }

    fn folder(&self) -> &'static str {
        FOLDERS[usize::from(self.user.has_renamed_folder)]
    }

    fn way(&self, file: &File) -> Way {
        // A removed stack keeps Compose's meaning only while it has data.
        let keeps_meaning = self.user.has_stack || self.has_compose_data();
        match self.step.action {
            Action::Edit => Way::Edit,
            Action::Upload => Way::Upload,
            Action::Follow => Way::Follow,
            Action::Sync => Way::Sync,
            Action::ProtectStack => Way::WithBackup,
            Action::ToVolume => Way::ToVolume,
            Action::StackDeploy if keeps_meaning && !self.may_have_changed_meaning() => Way::StackDeploy,
            _ if !file.is_compose => Way::StackDeploy,
            _ if self.user.has_renamed_folder => Way::UpAsShop,
            _ => Way::Up,
        }
    }

    /// Returns whether a rollback may have returned to a deploy from before the first `up`.
    fn may_have_changed_meaning(&self) -> bool {
        self.user.has_rolled_back && self.user.history.iter().any(|old| old.is_compose != self.user.file.is_compose)
    }

    pub(super) fn has_compose_data(&self) -> bool {
        !self.user.may_lack_data && self.user.has_seen_compose_data
    }

    pub(super) fn is_running_as_asked(&self) -> bool {
        self.user.is_calm && self.user.asked.is_some() && self.user.stopped == Stopped::None
    }

    /// Deploys the shop.
    async fn deploy(&mut self, mut deploy: Deploy) -> Result<Answer, Violation> {
        if [Way::Edit, Way::Sync].contains(&deploy.way) && self.may_have_changed_meaning() {
            deploy.way = Way::UpAsShop;
        }
        let file = deploy.file.clone();
        let changes_data = self.user.history.iter().any(|old| old.store != file.store)
            && (self.user.file.store != file.store || self.user.asked.is_none());
        let backups = self.backups_after(&deploy);
        let skips_canaries = self.is_web_still_down();
        let answer = self.insist(Command::Deploy(deploy)).await?;
        if answer.is_ok() {
            self.user.promoted.extend(skips_canaries.then_some(file.web_version));
            self.user.backups = backups;
            if changes_data && file.store.is_named() {
                self.user.permits.grant(&[Place::Orders], &Permit::Replaced(file.store));
            }
            // An earlier mount may have stayed on another node than the database's other data.
            self.user.may_be_stuck |= changes_data && self.user.history.iter().any(|old| old.store == file.store);
            self.note_deployed(file);
            // A finding about this change could end with the next one, before the user has seen it.
            if changes_data && !self.step.waits {
                self.rest().await?;
            }
        }
        Ok(answer)
    }

    /// Returns whether no task of the web server has run since it had 0 replicas, as when all nodes are drained.
    fn is_web_still_down(&self) -> bool {
        let has_run = |moment| self.rows().since(moment).iter().any(|task| task.service == "web");
        self.user.web_restarted.is_some_and(|moment| !has_run(moment))
    }

    fn note_deployed(&mut self, file: File) {
        let user = &mut self.user;
        if file.has_canary && user.has_stack && !file.sleeps {
            user.on_trial = Some(file.web_version);
            if user.may_lack_web || !user.has_waited {
                user.promoted.insert(file.web_version);
            }
        } else {
            user.on_trial = None;
            user.promoted.insert(file.web_version);
        }
        if !std::mem::replace(&mut user.has_stack, true) {
            (user.secret, user.has_waited) = (Some(0), false);
        }
        // A pin may name another node than that of the data, and a deployer's tasks may not run on managers.
        user.may_be_stuck |= self.step.is_deployer || file.pinned_to.is_some();
        user.is_unsettled |= user.may_be_stuck;
        user.reported.retain(|loss| file.has(loss.place));
        user.history.push(file.clone());
        (user.asked, user.file, user.has_rolled_back) = (Some(file.clone()), file, false);
        user.allow_leaving();
    }

    pub(super) async fn remove_stack(&mut self) -> Verdict {
        // `status` reports nothing about a stack that is gone, so the user reads it first.
        if self.user.is_unsettled && !self.user.file.is_compose {
            self.rest().await?;
        }
        let command = if self.user.file.is_compose { Command::Down } else { Command::RemoveStack };
        if self.run(command(STACK)).await.is_some() {
            (self.user.asked, self.user.has_stack) = (None, false);
            self.user.reported.clear();
        }
        Ok(())
    }

    /// Runs `up` in the shop's folder, so that the cluster knows that folder. Removes the stack again if it was down.
    /// Returns whether the shop has run without a problem.
    async fn run_from_own_folder(&mut self) -> Result<bool, Violation> {
        self.step.is_deployer = false;
        let was_down = !self.user.has_stack && !self.user.history.is_empty();
        let file = File { is_compose: true, ..self.user.file.clone() };
        if self.deploy(Deploy { way: self.way(&file), folder: self.folder(), file }).await?.is_err() {
            return Ok(false);
        }
        self.rest().await?;
        let has_run = self.is_running_as_asked();
        // A host path is not the stack's own data, so the cluster may forget a removed stack that has nothing else.
        if was_down && self.user.file.store != Store::HostPath {
            self.remove_stack().await?;
        }
        Ok(has_run)
    }

    pub(super) async fn rename_folder(&mut self) -> Verdict {
        if !self.run_from_own_folder().await? {
            return Ok(());
        }
        let from = self.folder();
        self.user.has_renamed_folder ^= true;
        self.administer(Command::RenameFolder { from, to: self.folder() }).await;
        let up = Deploy { way: Way::Up, folder: self.folder(), file: self.user.file.clone() };
        if up.stack() != STACK {
            self.deploy_under_new_name(up.clone()).await?;
        }
        // The data has moved with the folder, so there is nothing to accept.
        self.step.accepts = false;
        match self.deploy(Deploy { way: Way::UpAsShop, ..up }).await? {
            Ok(_) => Ok(()),
            Err(refusal) => fault("folder not followed", &refusal, "up -p shop works in the renamed folder"),
        }
    }

    async fn deploy_under_new_name(&mut self, up: Deploy) -> Verdict {
        let stack = up.stack();
        self.rows().has_second_stack = true;
        let answer = self.enter(&Command::Deploy(up).into()).await;
        let (Ok(text) | Err(text)) = &answer;
        if !values_of("-p", text).contains(STACK) {
            return fault("rename without advice", text, "the advice -p shop");
        }
        // The new stack may start empty, as in Docker, but never beside the old database.
        if answer.is_ok() {
            self.wait(SHORT_WAIT).await;
            self.judge_incidents().await?;
            self.administer(Command::Down(stack)).await;
            self.wait(SHORT_WAIT).await;
        }
        self.rows().has_second_stack = false;
        Ok(())
    }

    pub(super) async fn deploy_namesake(&mut self) -> Verdict {
        if !self.run_from_own_folder().await? {
            return Ok(());
        }
        let up = Deploy { way: Way::Up, folder: "other/shop", file: File::of(Project::Namesake) };
        match self.administer(Command::Deploy(up)).await {
            Some(_) => fault("taken over", "another project has replaced the stack shop", "a refusal"),
            None => Ok(()),
        }
    }

    pub(super) async fn deploy_neighbour(&mut self) -> Verdict {
        let up = Deploy { way: Way::Up, folder: "other/wiki", file: File::of(Project::Neighbour) };
        let is_first = !std::mem::replace(&mut self.user.has_neighbour, true);
        match self.enter(&Command::Deploy(up).into()).await {
            Err(refusal) if is_first => fault("neighbour refused", &refusal, "an unrelated project deploys"),
            _ => Ok(()),
        }
    }

    pub(super) async fn update_with_docker(&mut self) {
        let Some(asked) = self.user.asked.clone() else { return };
        let image = match asked.image {
            Image::WithVolume => Image::WithMovedVolume,
            Image::WithMovedVolume => Image::WithVolume,
            same => same,
        };
        // The service `files` has the database's version too, and this command does not update it.
        let version = if asked.has_folder { asked.database_version } else { self.played.steps as u64 };
        let file = File { image, database_version: version, ..asked };
        if self.administer(Command::DockerUpdate { service: self.user.database(), file: file.clone() }).await.is_some()
        {
            self.user.asked = Some(file);
        }
    }

    pub(super) async fn roll_back(&mut self, command: Command) -> Verdict {
        if self.insist(command).await?.is_err() {
            return Ok(());
        }
        let user = &mut self.user;
        (user.asked, user.secret, user.has_rolled_back) = (None, None, true);
        user.may_lack_web = user.has_stopped_web;
        user.allow_leaving();
        // The earlier file may not have the place.
        user.reported.retain(|loss| user.history.iter().all(|file| file.has(loss.place)));
        if user.history.iter().any(|old| old.store != user.file.store) {
            // Nobody knows which tasks are the right ones now, so a rest could end before the old ones do.
            self.wait(2 * SHORT_WAIT).await;
        }
        Ok(())
    }

    pub(super) async fn scale(&mut self, count: u64) {
        if self.has_replicas_on_host_path(&File { replicas: Some(count), ..self.user.file.clone() }) {
            return;
        }
        if self.run(Command::Scale(self.user.database(), count)).await.is_some() {
            self.user.has_added_replicas |= count > 1;
            self.user.asked.iter_mut().for_each(|asked| asked.replicas = Some(count));
        }
    }

    pub(super) async fn restart_web(&mut self) {
        // Scaling to 0 rolls back canaries that wait, so the file no longer says which version runs.
        (self.user.asked, self.user.has_stopped_web) = (None, true);
        for count in [0, 2] {
            let moment = self.rows().now();
            self.user.web_restarted = Some(moment);
            self.run(Command::Scale(format!("{STACK}_web"), count)).await;
            self.wait(SHORT_WAIT).await;
        }
    }

    pub(super) async fn promote(&mut self) {
        if self.run(Command::Promote).await.is_some() {
            self.user.promoted.extend(self.user.on_trial.take());
        }
    }

    pub(super) async fn rotate(&mut self) {
        let secret = self.played.steps as u64;
        // Like every update, a rotation ends the report of an earlier rollback.
        if self.stage.problems().await.iter().any(|problem| problem.contains("rolled back")) {
            self.user.asked = None;
        }
        if self.run(Command::Rotate(secret)).await.is_some() {
            self.user.secret = Some(secret);
        }
    }
}
