//! Checks that a service keeps its list of clients, until the user removes the service.

use super::{Player, Verdict, fault};
use crate::sequences::{Command, STACK};

impl Player<'_> {
    pub(super) async fn limit_web(&mut self) {
        // Any update of a service also resumes a paused one, and restarts its canaries.
        let is_quiet = self.user.history.iter().all(|file| !file.has_canary) && self.user.asked.is_some();
        if is_quiet && self.run(Command::Limit(format!("{STACK}_web"))).await.is_some() {
            self.user.limited = self.lists_of_web().await.map(|(id, _)| id);
        }
    }

    pub(super) async fn judge_lists(&mut self) -> Verdict {
        let Some(limited) = self.user.limited.clone() else { return Ok(()) };
        match self.lists_of_web().await {
            Some((id, lists)) if id == limited && !lists.contains("private") => {
                fault("open port", &format!("{STACK}_web has lost its list of clients: {lists}"), "the list stays")
            }
            _ => Ok(()),
        }
    }

    async fn lists_of_web(&self) -> Option<(String, String)> {
        let shown = self.stage.run(&Command::ShowLists(format!("{STACK}_web")).into()).await.ok()?;
        let (id, lists) = shown.split_once(' ').unwrap_or((shown.trim(), ""));
        Some((id.to_owned(), lists.to_owned()))
    }
}
