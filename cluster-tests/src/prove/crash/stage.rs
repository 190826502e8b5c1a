//! A host that plays one scene, with or without a fault.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};

use super::calls::without_ids;
use super::injector::{Fault, Injector, Point};
use super::script::{INVENTORY, OF_TIMERS, RESTART, Scene, Step};
use crate::prove::Counts;
use rswarm_lab::{self as lab, Host, Lab, Output, until};

const DATA_DIR: &str = "/var/lib/rswarm";
/// Folder for the script's own files.
const WORK_DIR: &str = "/run/lab/crash";
/// Folder with the script's projects, on another file system than the data folder. Nothing below `/run` counts as data.
const USERS_DISK: &str = "/srv";
/// Limit for each wait.
const DEADLINE: Duration = Duration::from_secs(45);
/// A command's work in the background counts as finished after this time without a change.
const QUIET: Duration = Duration::from_millis(100);
/// Time for which a command that has ended may still reach its point.
const LATE: Duration = Duration::from_secs(1);
/// Time between a stopped call and SIGKILL. A daemon that answers before it has written can do so in this time.
const BEFORE_KILL: Duration = Duration::from_millis(50);
/// Time after which a full disk gets space, for commands that wait for it.
const FULL_MAX: Duration = Duration::from_millis(300);

/// Files, mounts, interfaces, cgroups and processes, each with its number.
pub type Inventory = BTreeMap<String, usize>;

/// The record of a scene that ran without faults. Runs with faults are compared with it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Recording {
    /// Changes of each step.
    pub points: Vec<Vec<Point>>,
    /// Inventory before the first step and after each step.
    pub inventories: Vec<Inventory>,
}

pub struct Stage<'a> {
    host: &'a Host,
    scene: &'static Scene,
    injector: Injector,
}

impl<'a> Stage<'a> {
    /// Starts the daemon on the lab's first host, and runs the scene's setup.
    pub fn new(lab: &'a Lab, scene: &'static Scene) -> Result<Stage<'a>> {
        let stage = Stage { host: &lab.hosts()[0], scene, injector: Injector::new(&[DATA_DIR, USERS_DISK]) };
        // SIGKILL leaves the same files on every file system, and in memory no sync waits for other programs' data.
        let prepare = format!("mount -t tmpfs -o mode=700 crash {DATA_DIR}; mkdir {WORK_DIR}");
        stage.host.exec(&["sh", "-ec", &prepare])?.text()?;
        if let Some(setup) = scene.setup {
            stage.restart()?;
            stage.sh(setup)?.text().context("the setup has failed")?;
            stage.await_view(&[scene.first])?;
        }
        Ok(stage)
    }

    /// Plays the scene without faults.
    pub fn record(&self) -> Result<Recording> {
        let mut recording = Recording { points: Vec::new(), inventories: vec![self.inventory()?] };
        for step in self.scene.steps {
            self.await_quiet()?;
            self.injector.begin(None);
            self.perform(step)?;
            self.await_quiet()?;
            let points = self.injector.end();
            ensure!(!points.is_empty(), "`{}` has changed no file", step.command);
            ensure_flushed_before_deleting(&points)?;
            recording.points.push(points);
            self.await_view(&[step.then])?;
            recording.inventories.push(self.inventory()?);
        }
        Ok(recording)
    }

    /// Plays the scene with a fault in one step, and checks the promises.
    pub fn play(&self, recording: &Recording, index: usize, fault: Fault, point: &Point) -> Result<Counts> {
        let (steps, mut counts) = (self.scene.steps, Counts::default());
        steps[..index].iter().try_for_each(|step| self.complete(step))?;
        let (step, before) = (&steps[index], index.checked_sub(1).map_or(self.scene.first, |last| steps[last].then));
        self.await_quiet()?;
        let (has_struck, answer) = self.interrupt(step, fault, point)?;
        if has_struck {
            counts.add(fault.plural(), 1);
            counts.add(&format!("points in {}", self.scene.name), 1);
            eprintln!("the interrupted command: {answer:?}");
        } else {
            counts.add("points not reached", 1);
            answer.as_ref().map_err(|error| anyhow!("the command has failed without a fault: {error:#}"))?;
        }

        let allowed = if answer.is_ok() || step.command == RESTART { vec![step.then] } else { vec![step.then, before] };
        if step.command == RESTART {
            self.restart()?;
        } else if fault != Fault::Kill {
            self.await_view(&allowed).context("before the restart")?;
            self.restart()?;
        }
        // The last inventory has the folders that stay after their first use.
        let (last, mut is_complete) = (&recording.inventories[steps.len()], false);
        // Check both together, because the daemon may still be finishing the command.
        let is_whole = || {
            let view = self.view_among(&allowed)?;
            is_complete = view == step.then;
            let expected = &recording.inventories[index + usize::from(is_complete || !step.may_keep.is_empty())];
            let mut found = self.inventory()?;
            found.retain(|thing, _| !step.may_keep.iter().any(|start| thing.starts_with(start)));
            ensure_no_more(&found, &[expected, last])
        };
        eventually("the command is complete or absent", is_whole).context("after the restart")?;
        // A complete command may also leave things for its next run, which must remove them.
        let has_kept = !step.may_keep.is_empty()
            && ensure_no_more(&self.inventory()?, &[&recording.inventories[index + 1], last]).is_err();
        if !is_complete || has_kept {
            self.complete(step).context("the command cannot be repeated")?;
            counts.add("commands repeated", 1);
        }

        steps[index + 1..].iter().try_for_each(|step| self.complete(step)).context("in a later step")?;
        eventually("the scene leaves nothing", || ensure_no_more(&self.inventory()?, &[last]))?;
        let log = std::fs::read_to_string(self.host.log("daemon"))?;
        // The worker catches the panic with which sled answers a failed `fsync` while it closes.
        let caught = log.matches("cannot flush the ledger while closing it").count();
        ensure!(log.matches("panicked at").count() <= caught, "the daemon has panicked");
        Ok(counts)
    }

    /// Runs a step with a fault. Returns whether the fault has happened, and the command's result.
    fn interrupt(&self, step: &Step, fault: Fault, point: &Point) -> Result<(bool, Result<()>)> {
        self.injector.begin(Some((fault, point.clone())));
        std::thread::scope(|scope| {
            let command = scope.spawn(|| self.perform(step));
            let mut running = Instant::now();
            while !self.injector.has_struck() && running.elapsed() < LATE {
                if !command.is_finished() {
                    running = Instant::now();
                }
                std::thread::sleep(Duration::from_millis(2));
            }
            let struck = Instant::now();
            let (is_killed, mut result) = (fault == Fault::Kill && self.injector.has_struck(), Ok(()));
            if is_killed {
                std::thread::sleep(BEFORE_KILL);
                result = self.host.sigkill_daemon();
            }
            while fault == Fault::FullDisk && !command.is_finished() && struck.elapsed() < FULL_MAX {
                std::thread::sleep(Duration::from_millis(2));
            }
            self.injector.end();
            if is_killed && step.command != RESTART {
                // Like systemd. Some commands wait for the daemon, and then continue.
                result = result.and_then(|()| self.restart());
            }
            let answer = command.join().map_err(|_| anyhow!("the command has panicked"))?;
            result.map(|()| (if fault == Fault::Kill { is_killed } else { self.injector.has_struck() }, answer))
        })
    }

    fn complete(&self, step: &Step) -> Result<()> {
        self.perform(step)?;
        self.await_view(&[step.then])
    }

    fn perform(&self, step: &Step) -> Result<()> {
        if step.command == RESTART { self.restart() } else { self.sh(step.command)?.text().map(drop) }
    }

    /// Kills the daemon if it runs, starts it, and waits until it answers.
    fn restart(&self) -> Result<()> {
        self.injector.supervise(|| self.host.restart())?;
        let answers = || self.host.rswarm(&["ps"]).is_ok_and(|output| output.is_success());
        until("the daemon answers", DEADLINE, || !self.host.is_daemon_running() || answers())?;
        ensure!(self.host.is_daemon_running(), "the daemon has ended at its start");
        Ok(())
    }

    fn sh(&self, script: &str) -> Result<Output> {
        let (image, restic) = (lab::image("busybox")?, lab::backup::restic().unwrap_or_default());
        let (image, restic, cgroup) = (image.to_string_lossy(), restic.to_string_lossy(), self.host.cgroup_parent());
        let whole = format!("cd {WORK_DIR}; archive=$1 restic=$2 cgroup=$3; {script}");
        let output = self.host.exec(&["sh", "-ec", &whole, "sh", &image, &restic, &cgroup])?;
        Ok(Output { line: script.trim().lines().next().unwrap_or_default().to_owned(), ..output })
    }

    fn await_quiet(&self) -> Result<()> {
        let began = Instant::now();
        let is_quiet = || began.elapsed() >= QUIET && self.injector.is_quiet_for(QUIET);
        until("no file changes", DEADLINE, is_quiet).map(drop)
    }

    fn await_view(&self, allowed: &[&str]) -> Result<()> {
        eventually("the state is right", || self.view_among(allowed).map(drop))
    }

    /// Returns the scene's view, which must be one of these.
    fn view_among(&self, allowed: &[&str]) -> Result<String> {
        let view = self.sh(self.scene.view)?.text()?.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(allowed.contains(&view.as_str()), "the state is {view:?} instead of one of {allowed:?}");
        Ok(view)
    }

    fn inventory(&self) -> Result<Inventory> {
        let mut found = Inventory::new();
        for line in self.sh(INVENTORY)?.text()?.lines() {
            *found.entry(without_ids(line)).or_default() += 1;
        }
        found.insert("process sleep".to_owned(), self.host.container_processes("sleep").len());
        Ok(found)
    }
}

/// Repeats a check until it passes. The error is that of its last attempt.
fn eventually(what: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let mut last = Ok(());
    let waited = until(what, DEADLINE, || {
        last = check();
        last.is_ok()
    });
    waited.map(drop).or_else(|timeout| last.context(timeout))
}

/// Fails if a volume loses files before its removal is on the disk. A power failure could then bring back the rest.
fn ensure_flushed_before_deleting(points: &[Point]) -> Result<()> {
    let mut is_flushed = true;
    for point in points {
        let is_aside = point.change.path.contains(".removed.");
        match point.change.call.as_str() {
            "rename" if is_aside => is_flushed = false,
            "fsync" if point.change.path == "volumes" => is_flushed = true,
            "unlink" if is_aside => ensure!(is_flushed, "{point} comes before the fsync of the volumes' folder"),
            _ => {}
        }
    }
    Ok(())
}

/// Fails if `found` has more of a thing than each of the expected inventories.
fn ensure_no_more(found: &Inventory, expected: &[&Inventory]) -> Result<()> {
    let recorded = |thing: &str| expected.iter().filter_map(|one| one.get(thing).copied()).max();
    let most = |thing: &str| recorded(thing).unwrap_or(usize::from(OF_TIMERS.contains(&thing)));
    let surplus = found.iter().filter(|(thing, count)| **count > most(thing));
    let left: Vec<&str> = surplus.map(|(thing, _)| thing.as_str()).collect();
    ensure!(left.is_empty(), "left over: {}", left.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_thing_and_one_too_many_are_left_over() {
        let inventory = |things: &[(&str, usize)]| -> Inventory {
            things.iter().map(|(thing, count)| ((*thing).to_owned(), *count)).collect()
        };
        let (step, last) = (inventory(&[("layers/*", 2), ("lock", 1)]), inventory(&[("layers/*", 1), ("tmp", 1)]));
        ensure_no_more(&inventory(&[("layers/*", 2), ("tmp", 1)]), &[&step, &last]).unwrap();
        let error = ensure_no_more(&inventory(&[("a.tmp", 1), ("layers/*", 3)]), &[&step, &last]).unwrap_err();
        assert_eq!(error.to_string(), "left over: a.tmp, layers/*");

        let of_history = inventory(&[("file history/load", 1), ("file history/load.new", 1)]);
        assert_eq!(ensure_no_more(&of_history, &[&last]).unwrap_err().to_string(), "left over: file history/load.new");
    }
}
