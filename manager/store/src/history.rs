//! Reads the history of stacks.

use std::sync::Arc;

use rswarm_types::history::{Deploy, DeployState, Origin};
use rswarm_types::stack::Meaning;
use rswarm_types::{PayloadId, Refusal};

use crate::state::State;

impl State {
    /// Returns the entries of all stacks, ordered by stack and number.
    pub fn deploys(&self) -> impl Iterator<Item = &Arc<Deploy>> {
        self.deploys.values().map(|row| &row.record)
    }

    /// Returns a stack's history, oldest first.
    pub fn deploys_of(&self, stack: &str) -> Vec<&Arc<Deploy>> {
        let range = (stack.to_owned(), 0)..=(stack.to_owned(), u64::MAX);
        self.deploys.range(range).map(|(_, row)| &row.record).collect()
    }

    pub fn deploy(&self, stack: &str, number: u64) -> Option<&Arc<Deploy>> {
        self.deploys.get(&(stack.to_owned(), number)).map(|row| &row.record)
    }

    /// Returns the entry that a rollback to `number` restores. 0 stands for the newest entry that differs from the
    /// latest one, and was neither rolled back after a failure nor replaced before it was complete.
    ///
    /// # Errors
    /// Returns an error that lists the entries that exist.
    pub fn rollback_target(&self, stack: &str, number: u64) -> Result<&Arc<Deploy>, Refusal> {
        let all = self.deploys_of(stack);
        let Some(latest) = all.last().copied() else {
            return Err(Refusal::Conflict(format!(
                "stack \"{stack}\" has no history yet; it begins with the next: rswarm stack deploy"
            )));
        };
        let is_wanted = |deploy: &&Arc<Deploy>| match number {
            0 => !matches!(deploy.state, DeployState::RolledBack | DeployState::Replaced) && !deploy.is_like(latest),
            _ => deploy.number == number,
        };
        all.iter().copied().rfind(is_wanted).ok_or_else(|| {
            let wanted = if number == 0 { "earlier deploy to return to".into() } else { format!("deploy {number}") };
            let kept: Vec<String> = all.iter().map(|deploy| deploy.number.to_string()).collect();
            Refusal::Conflict(format!(
                "stack \"{stack}\" has no {wanted}; its history has {}\n       \
                 choose one with --to, from: rswarm stack history {stack}",
                kept.join(", ")
            ))
        })
    }

    /// Returns the entry to which the leader would roll a stack back if its running deploy failed now.
    pub fn pending_rollback(&self, stack: &str) -> Option<&Arc<Deploy>> {
        let watched = self.deploys_of(stack).pop().filter(|latest| latest.state == DeployState::Watched)?;
        self.deploy(stack, watched.restores)
    }

    /// Returns a failed deploy and the rollback that has undone it, if they are the stack's latest entries. Later
    /// automatic updates do not count after a user's deploy, because the user has yet to see its failure.
    pub fn undone_deploy(&self, stack: &str) -> Option<(&Arc<Deploy>, &Arc<Deploy>)> {
        let mut all = self.deploys_of(stack);
        let is_superseded = all.last()?.is_auto_update;
        while self.level() >= rswarm_types::level::stored::GENERATED_LEVEL && all.last()?.is_auto_update {
            all.pop();
        }
        let (latest, failed) = (all.pop()?, all.pop()?);
        let is_undone = failed.state == DeployState::RolledBack && latest.origin == Origin::Rollback;
        (is_undone && !(is_superseded && failed.is_auto_update)).then_some((failed, latest))
    }

    /// Returns whether a stack's history outlives its services. Many projects upgrade with `down`, `pull` and `up`, and
    /// a rollback needs the deploy from before. A stack from Git starts anew, without its earlier commits.
    pub(crate) fn keeps_history(&self, stack: &str) -> bool {
        let Some(own) = self.stack(stack) else { return false };
        own.meaning == Meaning::Compose
            && (self.level() >= rswarm_types::level::stored::HOME_LEVEL || !own.backup.is_empty())
            && !(own.last_backups.is_empty() && self.data_of_stack(stack).is_empty())
            && self.deploys_of(stack).iter().all(|deploy| deploy.commit.is_empty())
    }

    /// Returns whether the history of a stack names this version of a secret or config.
    pub(crate) fn is_in_history(&self, id: PayloadId, version: u64) -> bool {
        let mut files = self.deploys().flat_map(|deploy| deploy.specs()).flat_map(|spec| &spec.task.container.files);
        files.any(|file| (file.id, file.version) == (id, version))
    }
}
