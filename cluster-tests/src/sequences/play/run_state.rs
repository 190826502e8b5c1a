//! The steps that stop and start the stack.

use std::collections::BTreeSet;

use rswarm_types::stack::StackVerb;

use super::{Player, SHORT_WAIT, Verdict, fault};
use crate::sequences::{Command, STACK, Way, Writer};

/// The services that the user has stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stopped {
    #[default]
    None,
    /// Some may be stopped, and others not.
    Unknown,
    All,
}

impl Stopped {
    /// Returns the state after a command has succeeded.
    pub(super) fn after(self, command: &Command) -> Self {
        match command {
            Command::Switch(StackVerb::Stop) => Self::All,
            Command::Switch(_) | Command::RemoveStack(STACK) | Command::Down(STACK) => Self::None,
            Command::Deploy(deploy) if deploy.stack() == STACK => match deploy.way {
                Way::Edit | Way::Upload | Way::Follow | Way::Sync => self.with_new_services(),
                _ => Self::None,
            },
            Command::RollBackStack | Command::RollBackWithData(_) | Command::RestoreStack => self.with_new_services(),
            _ => self,
        }
    }

    /// A service that a command creates runs, also beside stopped ones.
    fn with_new_services(self) -> Self {
        if self == Self::None { self } else { Self::Unknown }
    }
}

impl Player<'_> {
    pub(super) async fn switch(&mut self, verb: StackVerb) {
        // A stop rolls back canaries that wait, and any of these commands may end the report of a rollback.
        if self.user.on_trial.is_some() || self.user.file.is_broken {
            self.user.asked = None;
        }
        // On real hosts, a command that gives up waiting has still changed the services.
        if self.run(Command::Switch(verb)).await.is_none() && self.user.has_stack {
            self.user.stopped = Stopped::Unknown;
        }
        // An update of a stopped service has no canaries.
        (self.user.has_stopped_web, self.user.may_lack_web) = (true, true);
        self.wait(SHORT_WAIT).await;
    }

    pub(super) fn judge_stopped(&self, running: &BTreeSet<Writer>) -> Verdict {
        match running.iter().find(|task| task.is_database() || task.service == "web") {
            Some(task) if self.user.stopped == Stopped::All => fault("not stopped", &task.to_string(), "no task"),
            _ => Ok(()),
        }
    }
}
