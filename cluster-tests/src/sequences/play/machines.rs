//! The steps that affect hosts and their volumes.

use std::time::Duration;

use super::{LONG_WAIT, Player, SHORT_WAIT, Verdict, fault};
use crate::sequences::permits::Permit;
use crate::sequences::{Action, Command, Place, Protection};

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
                if let Some(to) = self.other_node(&host) {
                    self.administer(Command::Move { volume: self.user.file.volume(), to }).await;
                }
            }
            Action::Rejoin | Action::RemoveAndRejoin => self.rejoin(host).await,
            Action::RemoveNode if is_manager(&host) => {}
            _ => return self.turn_off(host).await,
        }
        Ok(())
    }

    fn other_node(&self, host: &str) -> Option<String> {
        self.user.nodes.iter().rfind(|other| *other != host).cloned()
    }

    pub(super) async fn move_stack(&mut self) -> Verdict {
        let Some(to) = self.database_host().and_then(|host| self.other_node(&host)) else { return Ok(()) };
        let must_follow = self.runs_one_database() && self.user.file.has_own_data();
        self.user.is_unsettled = true;
        if self.administer(Command::MoveStack(to.clone())).await.is_none() || !must_follow || !self.step.waits {
            self.user.may_be_stuck = true;
            return Ok(());
        }
        self.rest().await?;
        // Data that a later file mounts may have stayed on the old node.
        self.user.may_be_stuck = true;
        match self.database_host() {
            Some(host) if host != to => fault("not moved", &format!("the database runs on {host}"), &to),
            _ => Ok(()),
        }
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
    pub(super) fn note_node_gone(&mut self) {
        self.user.may_lack_data = true;
        self.user.backups.forget_rows();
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
}
