//! The phases in which managers or nodes fail.

use std::time::{Duration, Instant};

use anyhow::Result;
use rswarm_cluster_tests::scale::Waited;
use rswarm_hollow::Counts;
use rswarm_lab::Host;

use super::{Run, count, figures, note, waited};

/// Time for which no session may end before all nodes count as back. Managers that have lost their leader close their
/// sessions only after a while.
const CALM: Duration = Duration::from_secs(10);
/// Like [`CALM`], for slow managers. Among 5,000 nodes, a worker needs up to 17 s to leave one that does not answer.
const STARVED_CALM: Duration = Duration::from_secs(30);
/// Limits of the waits: at least twice the targets, so that a miss still has a figure.
const RETURN_LIMIT: Duration = Duration::from_secs(120);
const STARVED_LIMIT: Duration = Duration::from_secs(300);
/// The leader waits longer for the silent nodes of a large cluster, and slows down if there are many.
const REPLACE_LIMIT: Duration = Duration::from_secs(600);
const STARVED_PERCENT: u32 = 20;

impl Run<'_> {
    pub(super) fn kill(&self) -> Result<()> {
        let before = self.scale.counts()?;
        let back = self.lose("kill", &[self.scale.busiest()?], false, CALM, RETURN_LIMIT)?;
        self.start_managers()?;
        self.count_replaced("kill", &before, back)
    }

    pub(super) fn restart(&self) -> Result<()> {
        let before = self.scale.counts()?;
        let back = self.lose("restart", &self.scale.managers(), true, CALM, RETURN_LIMIT)?;
        self.count_replaced("restart", &before, back)
    }

    pub(super) fn starve(&self) -> Result<()> {
        let (busiest, before) = (self.scale.busiest()?, self.scale.counts()?);
        self.scale.limit_managers(Some(STARVED_PERCENT))?;
        // The manager returns at once, because two that are this slow may be too few even for an idle cluster.
        let result = self.lose("starve", &[busiest], true, STARVED_CALM, STARVED_LIMIT);
        self.scale.limit_managers(None)?;
        result?;
        let back = self.scale.await_sessions(self.nodes, Instant::now(), CALM, RETURN_LIMIT)?;
        if !back.is_reached {
            note("the nodes did not return after the managers had all their CPU time again");
        }
        self.count_replaced("starve", &before, back)
    }

    /// Kills managers, and measures how the nodes return.
    fn lose(
        &self,
        key: &str,
        managers: &[&Host],
        is_restarted: bool,
        calm: Duration,
        limit: Duration,
    ) -> Result<Waited> {
        let scale = self.scale;
        self.peaks.note(scale);
        let (before, began) = (scale.counts()?, Instant::now());
        let missing = u64::from(self.nodes) - before.present();
        if missing > 0 {
            note(&format!("{missing} nodes had no session before the phase {key}"));
        }
        managers.iter().try_for_each(|host| host.sigkill_daemon())?;
        if is_restarted {
            self.start_managers()?;
        }
        let back = scale.await_sessions(self.nodes, began, calm, limit)?;
        waited(key, back);
        self.missing_nodes(key)?;
        let attempts = scale.counts()?.attempts - before.attempts;
        figures(&format!("{key}-attempts"), "/node", &[attempts as f64 / f64::from(self.nodes)]);
        Ok(back)
    }

    /// Counts the tasks that a fault has replaced. Waits for the managers first, because they may decide late.
    fn count_replaced(&self, key: &str, before: &Counts, back: Waited) -> Result<()> {
        if !back.is_reached {
            note(&format!("{key}-replaced has no figure, because nodes without a session get no orders"));
            return Ok(());
        }
        self.await_managers()?;
        self.await_services(before.running())?;
        // A replacement has a stop and a start, but only one of them may have happened yet.
        let after = self.scale.counts()?;
        let replaced = (after.started - before.started).max(after.stopped - before.stopped);
        count(&format!("{key}-replaced"), "tasks", replaced);
        Ok(())
    }

    /// Waits until every manager answers again, so that the next phase does not measure its start.
    fn await_managers(&self) -> Result<()> {
        for host in self.scale.managers() {
            host.await_socket(RETURN_LIMIT)?;
            let answers = || host.rswarm(&["node", "inspect", "self"]).is_ok_and(|output| output.is_success());
            rswarm_lab::until(&format!("{} is a manager", host.name()), RETURN_LIMIT, answers)?;
        }
        Ok(())
    }

    /// Waits until this many tasks run, and all services are complete.
    fn await_services(&self, tasks: u64) -> Result<()> {
        let scale = self.scale;
        if !scale.await_tasks(Instant::now(), RETURN_LIMIT, &|| Ok(scale.counts()?.running() == tasks))?.is_reached {
            note(&format!("{} tasks run instead of {tasks}, or services are incomplete", scale.counts()?.running()));
        }
        Ok(())
    }

    pub(super) fn cut(&self) -> Result<()> {
        let (scale, size) = (self.scale, self.nodes / 10);
        let (others, gone) = (0..self.nodes - size, self.nodes - size..self.nodes);
        let (tasks, before) = (scale.counts()?.running(), scale.counts_of(others.clone())?);
        // Tasks of the global service are not replaced.
        let global = if self.workload.is_some() { u64::from(size) } else { 0 };
        let began = Instant::now();
        scale.cut(gone.clone())?;
        let replaced = scale.await_tasks(began, REPLACE_LIMIT, &|| {
            let is_noticed = scale.counts_of(gone.clone())?.connected() == 0;
            let are_replaced = scale.counts_of(others.clone())?.running() + global >= tasks;
            Ok(is_noticed && are_replaced && scale.all_are_ready(self.nodes - size).is_ok())
        });
        let (attempts, began) = (scale.counts_of(gone.clone())?.attempts, Instant::now());
        scale.heal()?;
        waited("cut", replaced?);
        waited("return", scale.await_sessions(self.nodes, began, CALM, RETURN_LIMIT)?);
        self.missing_nodes("return")?;
        let attempts = scale.counts_of(gone)?.attempts - attempts;
        figures("return-attempts", "/node", &[attempts as f64 / f64::from(size)]);
        self.await_services(tasks)?;
        let after = scale.counts_of(others)?;
        count("others-sessions", "sessions", after.lost - before.lost);
        count("others-tasks", "tasks", after.stopped - before.stopped);
        Ok(())
    }
}
